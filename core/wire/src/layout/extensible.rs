//! Layouts to which a later release can add fields. A struct starts with its length. A reader skips the fields at its
//! end that it does not know, and gives default values to added fields that the writer did not know.

use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;

use super::{Field, Width};
use crate::codec::Reader;
use crate::failure;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, ClusterId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_ring::shard::{Position, ShardId, Term};

/// Each number has seven bits in a byte, the lowest first (LEB128). Topologies and gossip consist of small numbers.
pub(crate) enum Varint {}

impl Width for Varint {
    fn put_length(out: &mut Vec<u8>, length: usize) {
        put(&(length as u64), out);
    }

    fn read_length(reader: &mut Reader) -> Result<usize> {
        narrowed(read_varint(reader)?)
    }
}

pub(crate) fn put<T: Field<Varint>>(value: &T, out: &mut Vec<u8>) {
    value.put_field(out);
}

pub(crate) fn read<T: Field<Varint>>(reader: &mut Reader, limit: T::Limit) -> Result<T> {
    T::read_field(reader, limit)
}

/// Implements `Field` for a type of another crate.
///
/// A struct lists its fields in their order, each optionally with its limit. Fields of later versions follow in
/// `added`. `check` validates a value that was read. An enum lists its variants with their tags; a reader refuses a tag
/// that it does not know. A missing field or variant does not compile.
macro_rules! extensible {
    (enum $name:ident { $($tag:literal => $variant:ident $(($value:ident $(: $limit:expr)?))?),* $(,)? }) => {
        impl $crate::layout::Field<$crate::layout::extensible::Varint> for $name {
            type Limit = ();

            fn put_field(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($value))? => {
                        out.push($tag);
                        $($crate::layout::extensible::put($value, out);)?
                    })*
                }
            }

            fn read_field(reader: &mut $crate::codec::Reader, (): ()) -> ringkeep_base::Result<Self> {
                match reader.u8()? {
                    $($tag => {
                        $(let $value = $crate::layout::extensible::read(reader, ($($limit)?))?;)?
                        Ok(Self::$variant $(($value))?)
                    })*
                    tag => Err(ringkeep_base::Error::corrupt(format!("{} has no tag {tag}", stringify!($name)))),
                }
            }
        }
    };
    (
        $name:ident { $($field:ident $(: $limit:expr)?),* $(,)? }
        $(added { $($added:ident $(: $added_limit:expr)?),* $(,)? })?
        $(check $check:path)?
    ) => {
        impl $crate::layout::Field<$crate::layout::extensible::Varint> for $name {
            type Limit = ();

            fn put_field(&self, out: &mut Vec<u8>) {
                $crate::layout::extensible::put_fields(out, |_fields| {
                    $($crate::layout::extensible::put(&self.$field, _fields);)*
                    $($($crate::layout::extensible::put(&self.$added, _fields);)*)?
                });
            }

            fn read_field(reader: &mut $crate::codec::Reader, (): ()) -> ringkeep_base::Result<Self> {
                let _fields = &mut $crate::layout::extensible::read_fields(reader)?;
                let value = Self {
                    $($field: $crate::layout::extensible::read(_fields, ($($limit)?))?,)*
                    $($($added: match _fields.left() {
                        0 => Default::default(),
                        _ => $crate::layout::extensible::read(_fields, ($($added_limit)?))?,
                    },)*)?
                };
                $($check(&value)?;)?
                Ok(value)
            }
        }
    };
}
pub(crate) use extensible;

/// Declares structs together with their `extensible!` layout. A limit follows the type of its field, after `=`.
macro_rules! messages {
    ($(
        $(#[$attribute:meta])*
        pub struct $name:ident { $($(#[$about:meta])* $field:ident: $type:ty $(= $limit:expr)?,)* }
        $(added { $($(#[$added_about:meta])* $added:ident: $added_type:ty $(= $added_limit:expr)?,)* })?
        $(check $check:path;)?
    )*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug)]
        pub struct $name {
            $($(#[$about])* pub $field: $type,)*
            $($($(#[$added_about])* pub $added: $added_type,)*)?
        }

        $crate::layout::extensible::extensible! {
            $name { $($field $(: $limit)?),* }
            $(added { $($added $(: $added_limit)?),* })?
            $(check $check)?
        }
    )*};
}
pub(crate) use messages;

/// Writes the fields of a struct after their length.
pub(crate) fn put_fields(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let mut fields = Vec::new();
    write(&mut fields);
    Varint::put_length(out, fields.len());
    out.put_slice(&fields);
}

/// Passes over a struct, and returns a reader for its fields.
pub(crate) fn read_fields(reader: &mut Reader) -> Result<Reader> {
    let length = Varint::read_length(reader)?;
    reader.slice(length, usize::MAX).map(Reader::new)
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

fn read_varint(reader: &mut Reader) -> Result<u64> {
    let mut number = 0_u128;
    for shift in (0..64).step_by(7) {
        let byte = reader.u8()?;
        number |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return u64::try_from(number).map_err(|_| out_of_range());
        }
    }
    Err(out_of_range())
}

fn narrowed<T: TryFrom<u64>>(number: u64) -> Result<T> {
    T::try_from(number).map_err(|_| out_of_range())
}

fn out_of_range() -> Error {
    Error::corrupt("message has a number that is out of range")
}

/// Implements `Field` for types without a limit, from an expression that writes one and an expression that reads one.
macro_rules! values {
    ($($name:ty: |$value:ident, $out:ident| $put:expr, |$reader:ident| $read:expr;)*) => {$(
        impl $crate::layout::Field<$crate::layout::extensible::Varint> for $name {
            type Limit = ();

            fn put_field(&self, $out: &mut Vec<u8>) {
                let $value = self;
                $put;
            }

            fn read_field($reader: &mut $crate::codec::Reader, (): ()) -> ringkeep_base::Result<Self> {
                $read
            }
        }
    )*};
}
pub(crate) use values;

values! {
    bool: |flag, out| out.push(u8::from(*flag)), |reader| reader.bool();
    u8: |number, out| out.push(*number), |reader| reader.u8();
    u16: |number, out| put_varint(out, (*number).into()), |reader| narrowed(read_varint(reader)?);
    u32: |number, out| put_varint(out, (*number).into()), |reader| narrowed(read_varint(reader)?);
    u64: |number, out| put_varint(out, *number), |reader| read_varint(reader);
    u128: |hash, out| out.put_u128_le(*hash), |reader| reader.u128();
    f64: |number, out| out.put_f64_le(*number), |reader| reader.array().map(f64::from_le_bytes);
    [u8; 16]: |bytes, out| out.put_slice(bytes), |reader| reader.array();
    ClusterId: |id, out| put(&id.0, out), |reader| read(reader, ()).map(ClusterId);
    NodeNumber: |id, out| put(&id.0, out), |reader| read(reader, ()).map(NodeNumber);
    PartitionId: |id, out| put(&id.0, out), |reader| read(reader, ()).map(PartitionId);
    BucketId: |id, out| put(&id.0, out), |reader| read(reader, ()).map(BucketId);
    Time: |time, out| out.put_u64_le(time.0), |reader| reader.time();
    Epoch: |epoch, out| put(&(epoch.era, epoch.number), out), |reader| read_epoch(reader);
    Duration: |time, out| put(&u32::try_from(time.as_millis()).unwrap_or(u32::MAX), out),
        |reader| read::<u32>(reader, ()).map(|ms| Duration::from_millis(ms.into()));
    String: |text, out| put_fields(out, |bytes| bytes.put_slice(text.as_bytes())), |reader| read_text(reader);
    Error: |error, out| failure::encode(out, error), |reader| failure::decode(reader);
    Result<()>: |outcome, out| put(&outcome.clone().err(), out),
        |reader| read::<Option<Error>>(reader, ()).map(|error| error.map_or(Ok(()), Err));
}

extensible!(ShardId { partition, bucket });
extensible!(Term {
    epoch,
    round,
    leader
});
extensible!(Position { term, version });

fn read_epoch(reader: &mut Reader) -> Result<Epoch> {
    let era = read(reader, ())?;
    let number = read(reader, ())?;
    Ok(Epoch { era, number })
}

/// A text needs no limit, because it takes as much memory as it has bytes in the message.
fn read_text(reader: &mut Reader) -> Result<String> {
    let length = Varint::read_length(reader)?;
    let bytes = reader.slice(length, usize::MAX)?;
    String::from_utf8(bytes.to_vec())
        .map_err(|_| Error::corrupt("message has text that is not UTF-8"))
}

impl<T: Field<Varint>> Field<Varint> for Arc<T> {
    type Limit = T::Limit;

    fn put_field(&self, out: &mut Vec<u8>) {
        put::<T>(self, out);
    }

    fn read_field(reader: &mut Reader, limit: T::Limit) -> Result<Self> {
        read(reader, limit).map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    #![allow(unreachable_pub, reason = "`messages!` declares public structs")]

    use super::*;

    messages! {
        #[derive(PartialEq)]
        pub struct Earlier {
            name: String,
        }

        #[derive(PartialEq)]
        pub struct Later {
            name: String,
        } added {
            sizes: Vec<u32> = (8, ()),
            label: Option<String>,
        }
    }

    fn encoded<T: Field<Varint>>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        put(value, &mut bytes);
        bytes
    }

    fn decoded<T: Field<Varint>>(bytes: Vec<u8>, limit: T::Limit) -> Result<T> {
        let mut reader = Reader::new(bytes.into());
        let value = read(&mut reader, limit)?;
        reader.end().map(|()| value)
    }

    #[test]
    fn two_releases_read_each_other_although_one_has_added_fields() {
        let earlier = |name: &str| Earlier { name: name.into() };
        let later = |name: &str, sizes: &[u32]| Later {
            name: name.into(),
            sizes: sizes.to_vec(),
            label: sizes.first().map(u32::to_string),
        };
        let new = encoded(&vec![later("a", &[1, 300]), later("b", &[2])]);
        let skipped: Vec<Earlier> = decoded(new.clone(), (2, ())).unwrap();
        assert_eq!(skipped, [earlier("a"), earlier("b")]);
        let whole: Vec<Later> = decoded(new, (2, ())).unwrap();
        assert_eq!(whole, [later("a", &[1, 300]), later("b", &[2])]);
        let defaults: Vec<Later> = decoded(encoded(&skipped), (2, ())).unwrap();
        assert_eq!(defaults, [later("a", &[]), later("b", &[])]);
    }

    #[test]
    fn a_struct_without_its_first_fields_is_refused() {
        assert!(decoded::<Later>(vec![0], ()).is_err());
    }

    #[test]
    fn numbers_keep_their_value_and_too_large_ones_are_refused() {
        for number in [0, 127, 128, 16_383, 16_384, u64::MAX] {
            assert_eq!(decoded::<u64>(encoded(&number), ()).unwrap(), number);
        }
        assert!(decoded::<u16>(encoded(&65_536_u32), ()).is_err());
        let above_64_bits = [[0xff; 9].as_slice(), &[0x02]].concat();
        assert!(decoded::<u64>(above_64_bits, ()).is_err());
        assert!(decoded::<u64>(vec![0x80; 11], ()).is_err());
    }

    #[test]
    fn a_claimed_length_allocates_nothing() {
        let claim = || encoded(&(1_u64 << 60));
        assert!(decoded::<Vec<u64>>(claim(), (usize::MAX, ())).is_err());
        assert!(decoded::<String>(claim(), ()).is_err());
        assert!(decoded::<Later>(claim(), ()).is_err());
    }

    #[test]
    fn a_map_with_a_key_twice_is_refused() {
        let entries = |keys: [u32; 2]| encoded(&keys.map(|key| (key, true)).to_vec());
        let map =
            |keys| decoded::<std::collections::BTreeMap<u32, bool>>(entries(keys), (2, (), ()));
        assert_eq!(map([1, 2]).unwrap().len(), 2);
        assert!(map([1, 1]).is_err() && map([2, 1]).is_err());
    }
}
