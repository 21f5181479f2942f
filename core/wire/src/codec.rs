//! Primitives for hand-written message layouts, all little-endian. Writers append to a buffer. `Reader`
//! returns slices of the body without copying, and checks every length before it reads.

use bytes::{BufMut, Bytes};
use smallvec::SmallVec;

use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{
    Actor, BucketId, CopyNumber, Dot, Epoch, NodeNumber, PartitionId, Time, TraceId,
};

/// Reads fields from the front of a message body.
pub(super) struct Reader {
    body: Bytes,
    at: usize,
}

impl Reader {
    pub(super) fn new(body: Bytes) -> Self {
        Self { body, at: 0 }
    }

    /// Number of unread bytes.
    pub(super) fn left(&self) -> usize {
        self.body.len() - self.at
    }

    /// Reads a value, and also returns its encoded bytes.
    pub(super) fn spanned<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, &[u8])> {
        let start = self.at;
        let value = read(self)?;
        Ok((value, self.body.get(start..self.at).unwrap_or_default()))
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N]> {
        let found = self.body.get(self.at..).and_then(<[u8]>::first_chunk::<N>);
        let found = *found.ok_or_else(|| self.short(N))?;
        self.at += N;
        Ok(found)
    }

    #[cold]
    fn too_long(&self, length: usize, bytes_max: usize) -> Error {
        let at = self.at;
        Error::corrupt(format!(
            "message has {length} bytes at {at}, over the limit of {bytes_max}"
        ))
    }

    #[cold]
    fn short(&self, wanted: usize) -> Error {
        let at = self.at;
        let left = self.left();
        Error::corrupt(format!(
            "message wants {wanted} bytes at {at}, where {left} are left"
        ))
    }

    pub(super) fn u8(&mut self) -> Result<u8> {
        self.fixed().map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self) -> Result<u16> {
        self.fixed().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32> {
        self.fixed().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64> {
        self.fixed().map(u64::from_le_bytes)
    }

    pub(super) fn u128(&mut self) -> Result<u128> {
        self.fixed().map(u128::from_le_bytes)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.fixed()
    }

    pub(super) fn bool(&mut self) -> Result<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(Error::corrupt(format!(
                "message has {other} instead of 0 or 1"
            ))),
        }
    }

    /// Reads a time. Values of 2^63 and above are invalid.
    pub(super) fn time(&mut self) -> Result<Time> {
        let time = Time(self.u64()?);
        if time >= Time::LIMIT {
            return Err(invalid_time(time));
        }
        Ok(time)
    }

    pub(super) fn dot(&mut self) -> Result<Dot> {
        let time = self.time()?;
        let node = NodeNumber(self.u32()?);
        let copy = CopyNumber(self.u64()?);
        Ok(Dot {
            time,
            actor: Actor { node, copy },
        })
    }

    pub(super) fn epoch(&mut self) -> Result<Epoch> {
        Ok(Epoch {
            era: self.u32()?,
            number: self.u64()?,
        })
    }

    pub(super) fn trace(&mut self) -> Result<TraceId> {
        self.u64().map(TraceId)
    }

    pub(super) fn node(&mut self) -> Result<NodeNumber> {
        self.u32().map(NodeNumber)
    }

    pub(super) fn bucket(&mut self) -> Result<BucketId> {
        self.u32().map(BucketId)
    }

    pub(super) fn partition(&mut self) -> Result<PartitionId> {
        self.u16().map(PartitionId)
    }

    /// Reads bytes with a 16-bit length prefix.
    pub(super) fn short_bytes(&mut self, bytes_max: usize) -> Result<Bytes> {
        let length = usize::from(self.u16()?);
        self.slice(length, bytes_max)
    }

    /// Reads bytes with a 32-bit length prefix.
    pub(super) fn long_bytes(&mut self, bytes_max: usize) -> Result<Bytes> {
        let length = self.u32()?;
        let length =
            usize::try_from(length).map_err(|_| Error::corrupt("length past the address space"))?;
        self.slice(length, bytes_max)
    }

    /// Reads UTF-8 text with a 16-bit length prefix.
    pub(super) fn text(&mut self, bytes_max: usize) -> Result<String> {
        let bytes = self.short_bytes(bytes_max)?;
        let text = std::str::from_utf8(&bytes)
            .map_err(|_| Error::corrupt("message has text that is not UTF-8"))?;
        Ok(text.to_owned())
    }

    /// Reads all remaining bytes. The last field of a message needs no length.
    pub(super) fn rest(&mut self, bytes_max: usize) -> Result<Bytes> {
        self.slice(self.left(), bytes_max)
    }

    /// Reads so many bytes.
    pub(super) fn slice(&mut self, length: usize, bytes_max: usize) -> Result<Bytes> {
        self.skip(length, bytes_max)?;
        Ok(self.body.slice(self.at - length..self.at))
    }

    /// Reads past so many bytes.
    #[inline]
    pub(super) fn skip(&mut self, length: usize, bytes_max: usize) -> Result<()> {
        if length > bytes_max {
            return Err(self.too_long(length, bytes_max));
        }
        if length > self.left() {
            return Err(self.short(length));
        }
        self.at += length;
        Ok(())
    }

    /// Checks that the whole message has been read.
    pub(super) fn end(&self) -> Result<()> {
        match self.left() {
            0 => Ok(()),
            left => Err(Error::corrupt(format!(
                "message has {left} bytes past its end"
            ))),
        }
    }
}

#[cold]
fn invalid_time(time: Time) -> Error {
    Error::corrupt(format!("time {time} is not below 2^63"))
}

pub(super) fn put_epoch(out: &mut Vec<u8>, epoch: Epoch) {
    out.put_u32_le(epoch.era);
    out.put_u64_le(epoch.number);
}

pub(super) fn put_dot(out: &mut Vec<u8>, dot: Dot) {
    out.put_u64_le(dot.time.0);
    out.put_u32_le(dot.actor.node.0);
    out.put_u64_le(dot.actor.copy.0);
}

/// Writes bytes with a 16-bit length prefix. The limits of the API keep all such fields below 64 KiB.
pub(super) fn put_short_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u16_le(u16::try_from(bytes.len()).expect("keys and names are below 64 KiB"));
    out.put_slice(bytes);
}

/// Writes bytes with a 32-bit length prefix. The frame limit keeps all such fields below 4 GiB.
pub(super) fn put_long_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes);
    buffer::extend(out, bytes);
}

/// Truncates a text to at most `bytes_max` bytes, at a character boundary.
pub(super) fn clipped(text: &str, bytes_max: usize) -> &str {
    let end = (0..=bytes_max.min(text.len()))
        .rev()
        .find(|end| text.is_char_boundary(*end))
        .unwrap_or(0);
    text.get(..end).unwrap_or_default()
}

pub(super) fn flag(set: bool, bit: u8) -> u8 {
    if set { bit } else { 0 }
}

pub(super) fn read_flags(reader: &mut Reader, known: u8) -> Result<u8> {
    match reader.u8()? {
        flags if flags & !known == 0 => Ok(flags),
        flags => Err(Error::corrupt(format!(
            "message has unknown flags {flags:#010b}"
        ))),
    }
}

/// The length of bytes that follow, as `put_long_bytes` writes it.
pub(super) fn put_length(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("contents are below 4 GiB"));
}

pub(super) fn put_count(head: &mut Vec<u8>, count: usize) {
    head.put_u32_le(u32::try_from(count).expect("a frame holds fewer than 2^32 items"));
}

/// Reads a list with a length prefix. Rejects a length that cannot fit into the message before it allocates.
pub(super) fn read_list<T>(
    reader: &mut Reader,
    items_max: usize,
    item_bytes_min: usize,
    mut item: impl FnMut(&mut Reader) -> Result<T>,
) -> Result<Vec<T>> {
    let count = read_length(reader, items_max, item_bytes_min)?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(item(reader)?);
    }
    Ok(items)
}

/// Like `read_list`, for a list that mostly has one item.
pub(super) fn read_short_list<T>(
    reader: &mut Reader,
    items_max: usize,
    item_bytes_min: usize,
    mut item: impl FnMut(&mut Reader) -> Result<T>,
) -> Result<SmallVec<T, 1>> {
    let count = read_length(reader, items_max, item_bytes_min)?;
    if count == 1 {
        return Ok(SmallVec::from([item(reader)?]));
    }
    let mut items = SmallVec::with_capacity(count);
    for _ in 0..count {
        items.push(item(reader)?);
    }
    Ok(items)
}

fn read_length(reader: &mut Reader, items_max: usize, item_bytes_min: usize) -> Result<usize> {
    let count = reader.u32()? as usize;
    let most = items_max.min(reader.left() / item_bytes_min);
    if count > most {
        return Err(Error::corrupt(format!(
            "message has {count} items, more than {most}"
        )));
    }
    Ok(count)
}
