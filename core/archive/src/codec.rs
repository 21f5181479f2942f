//! Numbers and byte strings, from which heads and frames are built. Decoding never reads past its input.

use bytes::{Buf, Bytes};

use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, PartitionId};
use ringkeep_ring::shard::ShardId;

/// Appends fields to a buffer.
pub(crate) trait Encode {
    /// Appends a number as LEB128.
    fn number(&mut self, number: impl Into<u64>);

    /// Appends bytes after their length.
    fn bytes(&mut self, bytes: &[u8]);

    fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    fn optional(&mut self, number: Option<u64>) {
        self.number(number.is_some());
        if let Some(number) = number {
            self.number(number);
        }
    }

    fn shard(&mut self, shard: ShardId) {
        self.number(shard.partition.0);
        self.number(shard.bucket.0);
    }
}

impl Encode for Vec<u8> {
    fn number(&mut self, number: impl Into<u64>) {
        let mut rest = number.into();
        while rest >= 0x80 {
            self.push((rest & 0x7f) as u8 | 0x80);
            rest >>= 7;
        }
        self.push((rest & 0x7f) as u8);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.extend_from_slice(bytes);
    }
}

/// Reads what `Encode` has written. All errors are `Corruption`.
#[derive(Clone, Default, Debug)]
pub(crate) struct Decoder(pub(crate) Bytes);

impl Decoder {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn number<T: TryFrom<u64>>(&mut self) -> Result<T> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.0.try_get_u8().map_err(|_| ends_early())?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return T::try_from(number)
                    .map_err(|_| Error::corrupt(format!("the number {number} is too large")));
            }
        }
        Err(Error::corrupt("a number has no end"))
    }

    pub(crate) fn flag(&mut self) -> Result<bool> {
        Ok(self.number::<u8>()? != 0)
    }

    pub(crate) fn optional(&mut self) -> Result<Option<u64>> {
        self.flag()?.then(|| self.number()).transpose()
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes> {
        let length: usize = self.number()?;
        if length > self.0.len() {
            return Err(ends_early());
        }
        Ok(self.0.split_to(length))
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let bytes = self.bytes()?;
        <[u8; N]>::try_from(bytes.as_ref())
            .map_err(|_| Error::corrupt(format!("a field has {} bytes, not {N}", bytes.len())))
    }

    pub(crate) fn text(&mut self) -> Result<String> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| Error::corrupt("a text is not UTF-8"))
    }

    pub(crate) fn shard(&mut self) -> Result<ShardId> {
        Ok(ShardId {
            partition: PartitionId(self.number()?),
            bucket: BucketId(self.number()?),
        })
    }

    /// Reads a count, and as many items. Memory grows only with the items that are really there.
    pub(crate) fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let count: usize = self.number()?;
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }
}

fn ends_early() -> Error {
    Error::corrupt("it ends within a field")
}
