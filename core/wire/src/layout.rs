//! Derives the encoding of rare messages from a list of their fields. Each value has exactly one encoding.
//! Lists and byte strings compile only with a limit, so hostile input cannot make a decoder allocate much.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, put_count, put_long_bytes};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time, TraceId};

/// A value that knows its own limits.
pub(super) trait Layout: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn read(reader: &mut Reader) -> Result<Self>;
}

/// A field of a message. The message sets its limit: the most bytes of a string, or the most items of a list with the
/// limit of each item.
pub(super) trait Field: Sized {
    type Limit: Copy;
    fn put_field(&self, out: &mut Vec<u8>);
    fn read_field(reader: &mut Reader, limit: Self::Limit) -> Result<Self>;
}

/// Implements `Layout`: the fields in the given order, each optionally with its limit. An enum starts with the
/// tag of its variant. A missing field or variant does not compile.
macro_rules! layout {
    ($name:ident { $($field:ident $(: $limit:expr)?),* $(,)? }) => {
        impl $crate::layout::Layout for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::layout::Field::put_field(&self.$field, out);)*
            }

            fn read(reader: &mut $crate::codec::Reader) -> ringkeep_base::Result<Self> {
                Ok(Self { $($field: $crate::layout::Field::read_field(reader, ($($limit)?))?),* })
            }
        }
    };
    (enum $name:ident { $($tag:literal => $variant:ident $({ $($field:ident $(: $limit:expr)?),* })?),* $(,)? }) => {
        impl $crate::layout::Layout for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        out.push($tag);
                        $($($crate::layout::Field::put_field($field, out);)*)?
                    })*
                }
            }

            fn read(reader: &mut $crate::codec::Reader) -> ringkeep_base::Result<Self> {
                match reader.u8()? {
                    $($tag => Ok(Self::$variant $({
                        $($field: $crate::layout::Field::read_field(reader, ($($limit)?))?),*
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

impl<T: Layout> Field for T {
    type Limit = ();

    fn put_field(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    fn read_field(reader: &mut Reader, (): ()) -> Result<Self> {
        Self::read(reader)
    }
}

impl Field for Bytes {
    type Limit = usize;

    fn put_field(&self, out: &mut Vec<u8>) {
        put_long_bytes(out, self);
    }

    fn read_field(reader: &mut Reader, bytes_max: usize) -> Result<Self> {
        reader.long_bytes(bytes_max)
    }
}

impl<T: Field> Field for Vec<T> {
    type Limit = (usize, T::Limit);

    fn put_field(&self, out: &mut Vec<u8>) {
        put_count(out, self.len());
        for item in self {
            item.put_field(out);
        }
    }

    /// Grows with the items that it finds, not with the count that the message claims.
    fn read_field(reader: &mut Reader, (items_max, limit): Self::Limit) -> Result<Self> {
        let count = reader.u32()?;
        if count as usize > items_max {
            return Err(Error::corrupt(format!(
                "message has {count} items, more than {items_max}"
            )));
        }
        (0..count).map(|_| T::read_field(reader, limit)).collect()
    }
}

impl<T: Field> Field for Option<T> {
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

impl<A: Field, B: Field> Field for (A, B) {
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
