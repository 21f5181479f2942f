//! Encoding of the write-ahead log: segment headers, frames, and the operations in a frame. Pure. Each
//! checksum also covers the segment number, so a stale frame in a reused disk block is never accepted.
//! docs/internals/FORMATS.md describes the layout; tests/vectors/storage.json pins it.

use crc32fast::Hasher;
use std::borrow::Cow;

use crate::delta::common_start;
use crate::engine::Part;
use crate::engine::{Batch, Lsn, Operation};
use ringkeep_base::buffer;

/// Size of a segment header: magic, segment number, first LSN, crc32, padding.
pub(super) const HEADER_BYTES: usize = 32;
/// Size of a frame header: crc32 at offset 0, payload length at 4, LSN at 8, number of unsynced batches at 16.
const FRAME_BYTES: usize = 20;
/// Identifies the log format and its version.
const MAGIC: &[u8; 8] = b"RKLOG\0\0\x01";

/// Fills a segment after its last frame. It is not zero, so that blocks that a disk has zeroed count as damage.
pub(super) const FILLER: u8 = 0xa5;
/// A write is torn only at a multiple of this many bytes.
const SECTOR_BYTES: usize = 512;

const PUT: u8 = 0;
const DELETE: u8 = 1;
const DELTA: u8 = 2;

/// The change of a key in a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Logged<'a> {
    /// A put, or a delete.
    Whole(Option<&'a [u8]>),
    /// The base is the value before this frame. The same segment has it.
    Delta(&'a [u8]),
}

/// A decoded frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Frame<'a> {
    /// LSN of the batch.
    pub(super) lsn: Lsn,
    /// The last durable batch when this frame was written.
    pub(super) synced: Lsn,
    /// The encoded operations.
    pub(super) payload: &'a [u8],
}

impl Frame<'_> {
    /// Size on disk in bytes.
    pub(super) fn len(&self) -> usize {
        FRAME_BYTES + self.payload.len()
    }
}

/// Encodes and decodes the frames of one segment.
#[derive(Clone, Debug)]
pub(super) struct Framing {
    number: u64,
    seed: Hasher,
}

impl Framing {
    pub(super) fn new(number: u64) -> Self {
        let mut seed = Hasher::new();
        seed.update(&number.to_le_bytes());
        Self { number, seed }
    }

    fn checksum(&self, covered: &[u8]) -> u32 {
        let mut hasher = self.seed.clone();
        hasher.update(covered);
        hasher.finalize()
    }

    pub(super) fn header(&self, first: Lsn) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        let fields = [
            &MAGIC[..],
            &self.number.to_le_bytes(),
            &first.0.to_le_bytes(),
        ]
        .concat();
        let checksum = self.checksum(&fields).to_le_bytes();
        for (to, from) in header.iter_mut().zip(fields.iter().chain(&checksum)) {
            *to = *from;
        }
        header
    }

    /// Decodes a segment header. Returns the first LSN, or `None` if the header is damaged.
    pub(super) fn read_header(&self, bytes: &[u8]) -> Option<Lsn> {
        let header = bytes.first_chunk::<HEADER_BYTES>()?;
        let first = Lsn(read_u64(header, 16)?);
        (self.header(first) == *header).then_some(first)
    }

    /// Appends a batch to `buffer` as a frame.
    pub(super) fn write(&self, buffer: &mut Vec<u8>, lsn: Lsn, synced: Lsn, batch: &Batch) {
        let start = buffer.len();
        // Room for the checksum and the length, which are known at the end.
        buffer.extend_from_slice(&[0; 8]);
        buffer.extend_from_slice(&lsn.0.to_le_bytes());
        let unsynced = u32::try_from(lsn.0 - synced.0).unwrap_or(u32::MAX);
        buffer.extend_from_slice(&unsynced.to_le_bytes());
        encode(buffer, batch);
        let frame = buffer.get_mut(start..).unwrap_or_default();
        let length =
            u32::try_from(frame.len() - FRAME_BYTES).expect("a batch is bounded below 4 GiB");
        if let Some(field) = frame.get_mut(4..8) {
            field.copy_from_slice(&length.to_le_bytes());
        }
        let checksum = self.checksum(frame.get(4..).unwrap_or_default());
        if let Some(field) = frame.get_mut(..4) {
            field.copy_from_slice(&checksum.to_le_bytes());
        }
    }

    /// Decodes the frame at the start of `bytes`. Returns `None` if it is incomplete or damaged.
    pub(super) fn read<'a>(&self, bytes: &'a [u8]) -> Option<Frame<'a>> {
        let length = usize::try_from(read_u32(bytes, 4)?).ok()?;
        let end = FRAME_BYTES.checked_add(length)?;
        let covered = bytes.get(4..end)?;
        if self.checksum(covered) != read_u32(bytes, 0)? {
            return None;
        }
        let lsn = read_u64(bytes, 8)?;
        // The maximum stands for every greater distance, so the last durable batch is unknown.
        let synced = match read_u32(bytes, 16)? {
            u32::MAX => 0,
            unsynced => lsn.saturating_sub(unsynced.into()),
        };
        Some(Frame {
            lsn: Lsn(lsn),
            synced: Lsn(synced),
            payload: bytes.get(FRAME_BYTES..end)?,
        })
    }

    /// Finds the next valid frame after damage, with an LSN above `after`. It first tries the end that the
    /// damaged frame states, because a value may contain bytes that look like a frame.
    pub(super) fn find<'a>(&self, bytes: &'a [u8], after: Lsn) -> Option<(usize, Frame<'a>)> {
        // The gap cannot hold more frames than bytes. This rejects most offsets without computing a checksum.
        let limit = after.0.saturating_add(bytes.len() as u64);
        let at = |offset: usize| {
            let lsn = read_u64(bytes, offset.checked_add(8)?)?;
            if lsn <= after.0 || lsn > limit {
                return None;
            }
            Some((offset, self.read(bytes.get(offset..)?)?))
        };
        let behind =
            read_u32(bytes, 4).and_then(|length| FRAME_BYTES.checked_add(length.try_into().ok()?));
        if let Some(found) = at(0).or_else(|| at(behind?)) {
            return Some(found);
        }
        // The damaged frame is the last one, so anything that looks like a frame is a part of its values.
        if behind == Some(bytes.len()) || behind == Some(without_filler(bytes).len()) {
            return None;
        }
        (1..bytes.len().saturating_sub(FRAME_BYTES - 1)).find_map(at)
    }

    /// Whether the damaged frame at this offset of a segment was once written completely. A torn write is
    /// incomplete.
    pub(super) fn was_complete(&self, segment: &[u8], offset: usize) -> bool {
        let end = without_filler(segment).len();
        // The frame itself may end with bytes that look like filler.
        let ends = [end, end.next_multiple_of(SECTOR_BYTES).min(segment.len())];
        ends.into_iter()
            .any(|end| self.is_complete(segment.get(offset..end).unwrap_or_default()))
    }

    /// Whether the stated length of a damaged frame fits into these bytes, or only that length is damaged.
    fn is_complete(&self, bytes: &[u8]) -> bool {
        let Some(payload) = bytes.get(FRAME_BYTES..) else {
            return false;
        };
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        if read_u32(bytes, 4).is_some_and(|stated| stated <= length) {
            return true;
        }
        let mut corrected = self.seed.clone();
        corrected.update(&length.to_le_bytes());
        corrected.update(bytes.get(8..).unwrap_or_default());
        read_u32(bytes, 0) == Some(corrected.finalize())
    }
}

/// Removes the filler from the end of a segment.
pub(super) fn without_filler(bytes: &[u8]) -> &[u8] {
    let end = bytes
        .iter()
        .rposition(|byte| *byte != FILLER)
        .map_or(0, |last| last + 1);
    let (content, _filler) = bytes.split_at(end);
    content
}

/// Decodes the keys of a damaged frame. Returns `None` if its length is wrong, or if an operation cannot be
/// decoded.
pub(super) fn keys_in(frame: &[u8]) -> Option<Vec<Cow<'_, [u8]>>> {
    let length = usize::try_from(read_u32(frame, 4)?).ok()?;
    let payload = frame
        .get(FRAME_BYTES..)
        .filter(|payload| payload.len() == length)?;
    let mut keys = Vec::new();
    for operation in Operations::new(payload) {
        let (key, _) = operation?;
        // Zeros decode as operations with empty keys, which no batch contains.
        if key.is_empty() {
            return None;
        }
        keys.push(key);
    }
    Some(keys)
}

fn encode(buffer: &mut Vec<u8>, batch: &Batch) {
    let mut previous: &[u8] = &[];
    for Operation { key, value, part } in batch.operations() {
        let key_length = u16::try_from(key.len())
            .expect("keys are bounded when a batch is checked")
            .to_le_bytes();
        if let Some(Part::Delta(delta)) = part {
            // The keys of the pages of a collection are longer than most deltas, and differ only at their end.
            let common = u8::try_from(common_start(previous, key)).unwrap_or(u8::MAX);
            let delta_length = u16::try_from(delta.len()).expect("only small values have deltas");
            buffer.push(DELTA);
            buffer.extend_from_slice(&key_length);
            buffer.extend_from_slice(&delta_length.to_le_bytes());
            buffer.push(common);
            buffer.extend_from_slice(key.split_at(common.into()).1);
            buffer.extend_from_slice(delta);
        } else if let Some(value) = value {
            let value_length = u32::try_from(value.len())
                .expect("a batch is bounded below 4 GiB")
                .to_le_bytes();
            buffer.push(PUT);
            buffer.extend_from_slice(&key_length);
            buffer.extend_from_slice(&value_length);
            buffer.extend_from_slice(key);
            buffer::extend(buffer, value);
        } else {
            buffer.push(DELETE);
            buffer.extend_from_slice(&key_length);
            buffer.extend_from_slice(key);
        }
        previous = key;
    }
}

/// Decodes the operations of a payload in order. Yields `None` and ends at malformed bytes.
pub(super) struct Operations<'a> {
    rest: &'a [u8],
    previous_key: Cow<'a, [u8]>,
}

impl<'a> Operations<'a> {
    pub(super) fn new(payload: &'a [u8]) -> Self {
        Self {
            rest: payload,
            previous_key: Cow::default(),
        }
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(count)?;
        self.rest = rest;
        Some(taken)
    }

    fn operation(&mut self) -> Option<(Cow<'a, [u8]>, Logged<'a>)> {
        let kind = *self.take(1)?.first()?;
        let key_length = u16::from_le_bytes(*self.take(2)?.first_chunk()?);
        match kind {
            PUT => {
                let value_length = u32::from_le_bytes(*self.take(4)?.first_chunk()?);
                let key = self.take(key_length.into())?;
                let value = self.take(usize::try_from(value_length).ok()?)?;
                Some((key.into(), Logged::Whole(Some(value))))
            }
            DELETE => Some((self.take(key_length.into())?.into(), Logged::Whole(None))),
            DELTA => {
                let [delta_length @ .., common] = *self.take(3)?.first_chunk::<3>()?;
                let key_end = self.take(key_length.checked_sub(common.into())?.into())?;
                let key = [self.previous_key.get(..common.into())?, key_end].concat();
                let delta = self.take(u16::from_le_bytes(delta_length).into())?;
                Some((key.into(), Logged::Delta(delta)))
            }
            _ => None,
        }
    }
}

impl<'a> Iterator for Operations<'a> {
    type Item = Option<(Cow<'a, [u8]>, Logged<'a>)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let operation = self.operation();
        match &operation {
            Some((key, _)) => self.previous_key.clone_from(key),
            None => self.rest = &[],
        }
        Some(operation)
    }
}

/// Encodes a dropped key range as part of an engine key.
pub(super) fn encode_range(from: &[u8], to: &[u8]) -> Vec<u8> {
    let length = u32::try_from(from.len())
        .expect("keys are bounded")
        .to_le_bytes();
    [&length[..], from, to].concat()
}

/// Decodes a range written by `encode_range`.
pub(super) fn decode_range(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = usize::try_from(read_u32(bytes, 0)?).ok()?;
    bytes.get(4..)?.split_at_checked(length)
}

fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes
        .get(offset..)?
        .first_chunk()
        .map(|chunk| u32::from_le_bytes(*chunk))
}

fn read_u64(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes
        .get(offset..)?
        .first_chunk()
        .map(|chunk| u64::from_le_bytes(*chunk))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn batch() -> Batch {
        let mut batch = Batch::new();
        batch.put(Bytes::from_static(b"\0key"), Bytes::from_static(b"value"));
        batch.delete(Bytes::from_static(b"\0gone"));
        batch
    }

    #[test]
    fn a_frame_reads_back_only_in_its_own_segment() {
        let framing = Framing::new(7);
        let mut bytes = Vec::new();
        framing.write(&mut bytes, Lsn(10), Lsn(8), &batch());
        let frame = framing.read(&bytes).unwrap();
        assert_eq!(
            (frame.lsn, frame.synced, frame.len()),
            (Lsn(10), Lsn(8), bytes.len())
        );
        let operations: Vec<_> = Operations::new(frame.payload).map(Option::unwrap).collect();
        assert_eq!(
            operations,
            [
                (b"\0key".into(), Logged::Whole(Some(b"value"))),
                (b"\0gone".into(), Logged::Whole(None))
            ]
        );
        assert_eq!(Framing::new(8).read(&bytes), None);
        assert_eq!(framing.read_header(&framing.header(Lsn(3))), Some(Lsn(3)));
        assert_eq!(Framing::new(8).read_header(&framing.header(Lsn(3))), None);
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_seen() {
        let framing = Framing::new(1);
        let mut bytes = Vec::new();
        framing.write(&mut bytes, Lsn(5), Lsn(0), &batch());
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(framing.read(&damaged), None, "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert_eq!(framing.read(&bytes[..length]), None, "cut at {length}");
        }
    }

    #[test]
    fn a_damaged_frame_is_complete_and_a_cut_one_is_not() {
        let framing = Framing::new(1);
        let mut bytes = Vec::new();
        framing.write(&mut bytes, Lsn(5), Lsn(0), &batch());
        for offset in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[offset] ^= 0x80;
            assert!(framing.is_complete(&damaged), "byte {offset}");
        }
        // One of the cuts is between the two operations.
        for length in 0..bytes.len() {
            assert!(!framing.is_complete(&bytes[..length]), "cut at {length}");
        }
    }

    #[test]
    fn keys_of_a_damaged_frame_are_known_only_if_it_decodes_completely() {
        let mut bytes = Vec::new();
        Framing::new(1).write(&mut bytes, Lsn(5), Lsn(0), &batch());
        let keys = Some(vec![b"\0key".into(), b"\0gone".into()]);
        assert_eq!(keys_in(&bytes), keys);
        // A damaged checksum or value hides no key.
        for offset in [0, FRAME_BYTES + 12] {
            let mut damaged = bytes.clone();
            damaged[offset] ^= 0x80;
            assert_eq!(keys_in(&damaged), keys, "byte {offset}");
        }
        for length in 0..bytes.len() {
            assert_eq!(keys_in(&bytes[..length]), None, "cut at {length}");
        }
        let mut zeros = vec![0; FRAME_BYTES + 7];
        zeros[4] = 7;
        assert_eq!(keys_in(&zeros), None);
    }

    #[test]
    fn a_frame_after_damage_is_found() {
        let framing = Framing::new(1);
        let mut bytes = vec![0xa5; 333];
        let mut frame = Vec::new();
        framing.write(&mut frame, Lsn(6), Lsn(5), &batch());
        bytes.extend_from_slice(&frame);
        let (offset, found) = framing.find(&bytes, Lsn(4)).unwrap();
        assert_eq!((offset, found.lsn), (333, Lsn(6)));
        assert_eq!(framing.find(&bytes, Lsn(6)), None);
    }

    #[test]
    fn bytes_that_are_no_operations_are_refused() {
        for payload in [
            &[9, 0, 0][..],
            &[PUT, 1],
            &[PUT, 1, 0, 5, 0, 0, 0, b'k'],
            &[DELETE, 4, 0, b'k'],
        ] {
            assert!(
                Operations::new(payload).any(|operation| operation.is_none()),
                "{payload:?}"
            );
        }
        let range = encode_range(b"from", b"to");
        assert_eq!(decode_range(&range), Some((&b"from"[..], &b"to"[..])));
        assert_eq!(decode_range(&range[..6]), None);
    }
}
