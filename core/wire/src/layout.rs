//! Derives the encoding of a message from a list of its fields. Lists and byte strings compile only with a limit, so
//! hostile input cannot make a decoder allocate much. No type contains itself, so no decoder recurses.
//!
//! Messages about keys have fixed numbers, and each value has exactly one encoding. Control messages are
//! `extensible`: they have varints, and a later release may add fields.
//!
//! A limit has the shape of its field: `()` for a type that needs none, a size for `Bytes`, `(most items, limit of an
//! item)` for a list, and `(most entries, limit of a key, limit of a value)` for a map.

pub(super) mod extensible;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};

use super::codec::Reader;
use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time, TraceId};

/// A value with fixed numbers that knows its own limits.
pub(super) trait Layout: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn read(reader: &mut Reader) -> Result<Self>;
}

/// A field of a message whose numbers have the width `W`. The message sets its limit: the most bytes of a string, or the
/// most items of a list with the limit of each item.
pub(super) trait Field<W>: Sized {
    type Limit: Copy;
    fn put_field(&self, out: &mut Vec<u8>);
    fn read_field(reader: &mut Reader, limit: Self::Limit) -> Result<Self>;
}

/// How a message writes its numbers, and with them its lengths.
pub(super) trait Width {
    fn put_length(out: &mut Vec<u8>, length: usize);
    fn read_length(reader: &mut Reader) -> Result<usize>;
}

/// Each number has all the bytes of its type.
pub(super) enum Fixed {}

impl Width for Fixed {
    fn put_length(out: &mut Vec<u8>, length: usize) {
        super::codec::put_count(out, length);
    }

    fn read_length(reader: &mut Reader) -> Result<usize> {
        Ok(reader.u32()? as usize)
    }
}

/// Implements `Layout`: the fields in the given order, each optionally with its limit. An enum starts with the
/// tag of its variant. A missing field or variant does not compile.
macro_rules! layout {
    ($name:ident { $($field:ident $(: $limit:expr)?),* $(,)? }) => {
        impl $crate::layout::Layout for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::layout::Field::<$crate::layout::Fixed>::put_field(&self.$field, out);)*
            }

            fn read(reader: &mut $crate::codec::Reader) -> ringkeep_base::Result<Self> {
                Ok(Self { $($field: $crate::layout::Field::<$crate::layout::Fixed>::read_field(reader, ($($limit)?))?),* })
            }
        }
    };
    (enum $name:ident { $($tag:literal => $variant:ident $({ $($field:ident $(: $limit:expr)?),* })?),* $(,)? }) => {
        impl $crate::layout::Layout for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        out.push($tag);
                        $($($crate::layout::Field::<$crate::layout::Fixed>::put_field($field, out);)*)?
                    })*
                }
            }

            fn read(reader: &mut $crate::codec::Reader) -> ringkeep_base::Result<Self> {
                match reader.u8()? {
                    $($tag => Ok(Self::$variant $({
                        $($field: $crate::layout::Field::<$crate::layout::Fixed>::read_field(reader, ($($limit)?))?),*
                    })?),)*
                    tag => Err(ringkeep_base::Error::corrupt(format!("{} has no tag {tag}", stringify!($name)))),
                }
            }
        }
    };
}
pub(super) use layout;

macro_rules! numbers {
    ($($name:ty: $read:ident, |$value:ident| $number:expr;)*) => {$(
        impl Layout for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let $value = *self;
                out.put_slice(&$number.to_le_bytes());
            }

            fn read(reader: &mut Reader) -> Result<Self> {
                reader.$read()
            }
        }
    )*};
}

numbers! {
    u8: u8, |value| value;
    u16: u16, |value| value;
    u32: u32, |value| value;
    u64: u64, |value| value;
    u128: u128, |value| value;
    bool: bool, |value| u8::from(value);
    Time: time, |value| value.0;
    TraceId: trace, |value| value.0;
    BucketId: bucket, |value| value.0;
    PartitionId: partition, |value| value.0;
    NodeNumber: node, |value| value.0;
}

layout!(Epoch { era, number });

impl<T: Layout> Field<Fixed> for T {
    type Limit = ();

    fn put_field(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    fn read_field(reader: &mut Reader, (): ()) -> Result<Self> {
        Self::read(reader)
    }
}

impl<W: Width> Field<W> for Bytes {
    type Limit = usize;

    fn put_field(&self, out: &mut Vec<u8>) {
        W::put_length(out, self.len());
        buffer::extend(out, self);
    }

    fn read_field(reader: &mut Reader, bytes_max: usize) -> Result<Self> {
        let length = W::read_length(reader)?;
        reader.slice(length, bytes_max)
    }
}

impl<W: Width, T: Field<W>> Field<W> for Vec<T> {
    type Limit = (usize, T::Limit);

    fn put_field(&self, out: &mut Vec<u8>) {
        W::put_length(out, self.len());
        for item in self {
            item.put_field(out);
        }
    }

    /// Grows with the items that it finds, not with the count that the message claims.
    fn read_field(reader: &mut Reader, (items_max, limit): Self::Limit) -> Result<Self> {
        let count = W::read_length(reader)?;
        if count > items_max {
            return Err(Error::corrupt(format!(
                "message has {count} items, more than {items_max}"
            )));
        }
        (0..count).map(|_| T::read_field(reader, limit)).collect()
    }
}

impl<W: Width, T: Field<W> + Ord> Field<W> for BTreeSet<T> {
    type Limit = (usize, T::Limit);

    fn put_field(&self, out: &mut Vec<u8>) {
        W::put_length(out, self.len());
        for item in self {
            item.put_field(out);
        }
    }

    fn read_field(reader: &mut Reader, limit: Self::Limit) -> Result<Self> {
        let items = <Vec<T> as Field<W>>::read_field(reader, limit)?;
        check_ascending(items.iter())?;
        Ok(items.into_iter().collect())
    }
}

/// The limit has the most entries, and the limits of a key and of a value.
impl<W: Width, K: Field<W> + Ord, V: Field<W>> Field<W> for BTreeMap<K, V> {
    type Limit = (usize, K::Limit, V::Limit);

    fn put_field(&self, out: &mut Vec<u8>) {
        W::put_length(out, self.len());
        for (key, value) in self {
            key.put_field(out);
            value.put_field(out);
        }
    }

    fn read_field(reader: &mut Reader, (entries_max, key, value): Self::Limit) -> Result<Self> {
        let entries = <Vec<(K, V)> as Field<W>>::read_field(reader, (entries_max, (key, value)))?;
        check_ascending(entries.iter().map(|(key, _)| key))?;
        Ok(entries.into_iter().collect())
    }
}

fn check_ascending<T: Ord>(keys: impl Iterator<Item = T>) -> Result<()> {
    if keys.is_sorted_by(|earlier, later| earlier < later) {
        return Ok(());
    }
    Err(Error::corrupt("message has a key twice, or out of order"))
}

impl<W, T: Field<W>> Field<W> for Option<T> {
    type Limit = T::Limit;

    fn put_field(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put_field(out);
        }
    }

    fn read_field(reader: &mut Reader, limit: T::Limit) -> Result<Self> {
        reader
            .bool()?
            .then(|| T::read_field(reader, limit))
            .transpose()
    }
}

impl<W, A: Field<W>, B: Field<W>> Field<W> for (A, B) {
    type Limit = (A::Limit, B::Limit);

    fn put_field(&self, out: &mut Vec<u8>) {
        self.0.put_field(out);
        self.1.put_field(out);
    }

    fn read_field(reader: &mut Reader, (first, second): Self::Limit) -> Result<Self> {
        Ok((
            A::read_field(reader, first)?,
            B::read_field(reader, second)?,
        ))
    }
}
