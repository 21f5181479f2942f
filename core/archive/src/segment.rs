//! The format of a segment: sealed frames with entries (docs/internals/FORMATS.md).
//! A frame opens only in its own segment and at its own offset. The head has the length of each segment.

use bytes::Bytes;

use crate::codec::{Decoder, Encode};
use crate::seal::{Cipher, SEAL_BYTES, decompress};
use ringkeep_base::error::{Error, Result};
use ringkeep_ring::shard::ShardId;

/// The directory of the segments.
pub(crate) const SEGMENTS: &str = "segments";
/// A frame ends once it has this many bytes before compression. A larger value gets frames of its own.
pub(crate) const FRAME_BYTES: usize = 64 << 10;
/// The limit of a frame, compressed or not: one that was almost full, a key and a value.
pub(crate) const FRAME_BYTES_MAX: usize = 4 * FRAME_BYTES;
/// The size of the length before each frame.
pub(crate) const LENGTH_BYTES: usize = 4;
pub(crate) const KEY_BYTES_MAX: usize = FRAME_BYTES;
/// A record has at most 16 MiB, but the merge of several may have more.
pub(crate) const VALUE_BYTES_MAX: usize = 256 << 20;

const TAG_SHARD: u8 = 0;
const TAG_CLEAR: u8 = 1;
const TAG_DELETE: u8 = 2;
const TAG_VALUE: u8 = 3;
const TAG_RECORD: u8 = 4;
const TAG_MERGE: u8 = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SegmentId {
    /// The archive's clock when the segment was begun.
    pub(crate) clock_ms: u64,
    pub(crate) random: u64,
}

impl SegmentId {
    pub(crate) fn name(self) -> String {
        format!("{SEGMENTS}/{:013}-{:016x}", self.clock_ms, self.random)
    }

    /// `None` for a name that `name` does not produce.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (clock_ms, random) = name.rsplit('/').next()?.split_once('-')?;
        let id = Self {
            clock_ms: clock_ms.parse().ok()?,
            random: u64::from_str_radix(random, 16).ok()?,
        };
        (id.name() == name).then_some(id)
    }
}

/// A segment as a run names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    /// The bytes that count. The object is longer if it ends with a discarded shard.
    pub(crate) bytes: u64,
    /// The shard of its first entry.
    pub(crate) first: ShardId,
}

/// The effect of an entry on its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Removes the key. An entry without a key removes all keys of its shard.
    Delete,
    /// Sets the value of a key in a strong bucket.
    Value { expires: Option<u64> },
    /// Replaces the record of a key in an eventual bucket. `generation` is that of the cluster that wrote it.
    Record { generation: u32 },
    /// Merges with an earlier record, and replaces anything else.
    Merge { generation: u32 },
}

/// The position of an entry in a run.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Place {
    pub(crate) shard: ShardId,
    /// `None` for the entry that clears the shard, which so comes first.
    pub(crate) key: Option<Bytes>,
}

/// The value of an entry.
#[derive(Clone, Debug)]
pub(crate) enum Stored {
    Inline(Bytes),
    /// In frames of this total size, directly after the frame that the entry ends.
    Apart(u64),
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) place: Place,
    pub(crate) action: Action,
    pub(crate) value: Stored,
}

/// Says to which shard the following entries of the frame belong.
pub(crate) fn put_shard(frame: &mut Vec<u8>, shard: ShardId) {
    frame.push(TAG_SHARD);
    frame.shard(shard);
}

pub(crate) fn put_clear(frame: &mut Vec<u8>) {
    frame.push(TAG_CLEAR);
}

pub(crate) fn put_entry(frame: &mut Vec<u8>, key: &[u8], action: Action, value: &Stored) {
    match action {
        Action::Delete => frame.push(TAG_DELETE),
        Action::Value { expires } => {
            frame.push(TAG_VALUE);
            frame.optional(expires);
        }
        Action::Record { generation } => {
            frame.push(TAG_RECORD);
            frame.number(generation);
        }
        Action::Merge { generation } => {
            frame.push(TAG_MERGE);
            frame.number(generation);
        }
    }
    frame.bytes(key);
    match value {
        Stored::Inline(bytes) => {
            frame.push(0);
            frame.bytes(bytes);
        }
        Stored::Apart(stored_bytes) => {
            frame.push(1);
            frame.number(*stored_bytes);
        }
    }
}

/// Reads the next entry of a frame. `shard` is that of the entry before it.
pub(crate) fn read_entry(input: &mut Decoder, mut shard: Option<ShardId>) -> Result<Entry> {
    let mut tag: u8 = input.number()?;
    if tag == TAG_SHARD {
        shard = Some(input.shard()?);
        tag = input.number()?;
    }
    let shard = shard.ok_or_else(|| Error::corrupt("an entry has no shard"))?;
    let action = match tag {
        TAG_CLEAR => {
            return Ok(Entry {
                place: Place { shard, key: None },
                action: Action::Delete,
                value: Stored::Inline(Bytes::new()),
            });
        }
        TAG_DELETE => Action::Delete,
        TAG_VALUE => Action::Value {
            expires: input.optional()?,
        },
        TAG_RECORD => Action::Record {
            generation: input.number()?,
        },
        TAG_MERGE => Action::Merge {
            generation: input.number()?,
        },
        _ => return Err(Error::corrupt(format!("the tag {tag} is unknown"))),
    };
    let key = Some(input.bytes()?);
    let value = if input.flag()? {
        let stored_bytes: usize = input.number()?;
        if stored_bytes > 2 * VALUE_BYTES_MAX || !input.is_empty() {
            return Err(Error::corrupt("a large value is out of bounds"));
        }
        Stored::Apart(stored_bytes as u64)
    } else {
        Stored::Inline(input.bytes()?)
    };
    Ok(Entry {
        place: Place { shard, key },
        action,
        value,
    })
}

/// The size that compressed bytes have as a frame.
pub(crate) fn frame_bytes(compressed: &[u8]) -> usize {
    LENGTH_BYTES + SEAL_BYTES + compressed.len()
}

/// Appends compressed bytes to a segment as a frame.
pub(crate) fn seal_frame(
    cipher: &Cipher,
    compressed: Vec<u8>,
    segment: &mut Vec<u8>,
) -> Result<()> {
    let offset = segment.len() as u64;
    let length = u32::try_from(SEAL_BYTES + compressed.len()).expect("a frame is small");
    segment.extend_from_slice(&length.to_le_bytes());
    cipher.seal(&offset.to_le_bytes(), compressed, segment)
}

/// The length of the sealed part of the frame that begins with these bytes.
pub(crate) fn sealed_length(start: &[u8]) -> Option<usize> {
    let length = u32::from_le_bytes(*start.first_chunk()?) as usize;
    (length <= FRAME_BYTES_MAX).then_some(length)
}

/// Opens the sealed part of the frame at this offset.
pub(crate) fn open_frame(cipher: &Cipher, offset: u64, sealed: &[u8]) -> Option<Vec<u8>> {
    let compressed = cipher.open(&offset.to_le_bytes(), sealed)?;
    decompress(&compressed, FRAME_BYTES_MAX)
}
