//! The binary layout of records on disk and wire (docs/internals/FORMATS.md), pinned by tests/vectors/causality.json.
//! The header (clock, dots, kinds, expiry) precedes the payloads, so that hash and winner need no payload.
//! Decoding never reads past the input, shares its values, and accepts only what `encode` would write.

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use super::cursor::{Cursor, ENTRY_LEN, put_entry, put_varint, varint_len};
use super::siblings::{Payload, Record, RecordHash, Sibling, Siblings};
use super::version::Clock;
use ringkeep_base::buffer;
use ringkeep_base::{Dot, Error, Result};

/// Layout version that `encode` writes.
const VERSION: u8 = 1;
/// Flag in a sibling's kind: it has a value. Unset for a tombstone.
const KIND_VALUE: u8 = 1;
/// Flag in a sibling's kind: an expiry time follows.
const KIND_EXPIRES: u8 = 2;
/// Minimum length of a sibling's header: index of its actor, kind, time.
const SIBLING_LEN_MIN: usize = 10;

/// Encodes a record into one buffer of exactly its size.
#[must_use]
pub fn encode(record: &Record) -> Bytes {
    let mut out = buffer::with_capacity(encoded_len(record));
    encode_into(record, &mut out);
    Bytes::from(out)
}

/// Appends an encoded record to a buffer.
pub fn encode_into(record: &Record, out: &mut Vec<u8>) {
    out.push(VERSION);
    put_header(record, out);
    for value in values(record) {
        put_varint(out, value.len());
    }
    for value in values(record) {
        out.extend_from_slice(value);
    }
}

/// Length of the output of `encode`, in bytes.
#[must_use]
pub fn encoded_len(record: &Record) -> usize {
    let payloads: usize = values(record)
        .map(|value| varint_len(value.len()) + value.len())
        .sum();
    1 + header_len(record) + payloads
}

/// Decodes a record. Its values are slices of the input.
///
/// # Errors
/// `Corruption` for everything that `encode` would not write: another version, unsorted or repeated actors or
/// dots, a dot that the clock does not cover, times of 2^63 or more, and missing or surplus bytes.
pub fn decode(bytes: &Bytes) -> Result<Record> {
    let mut cursor = Cursor::new(bytes);
    let (clock, count) = read_clock(&mut cursor)?;
    let mut siblings = Siblings::with_capacity(count);
    read_siblings(&mut cursor, &clock, count, |dot, kind, expires| {
        // The value lengths follow the last header, so a second pass fills in the values.
        let payload = if kind & KIND_VALUE == 0 {
            Payload::Tombstone
        } else {
            Payload::Value(Bytes::new())
        };
        siblings.push(Sibling {
            dot,
            payload,
            expires,
        });
    })?;
    let mut lengths: SmallVec<usize, 4> = SmallVec::new();
    let mut total: usize = 0;
    for sibling in &siblings {
        if matches!(sibling.payload, Payload::Value(_)) {
            let length = cursor.varint("value length")?;
            total = total.saturating_add(length);
            lengths.push(length);
        }
    }
    if total != cursor.remaining() {
        return Err(Error::corrupt(format!(
            "values of {total} bytes, {} are left",
            cursor.remaining()
        )));
    }
    let mut at = bytes.len() - total;
    let mut lengths = lengths.into_iter();
    for sibling in &mut siblings {
        if let Payload::Value(value) = &mut sibling.payload {
            let end = at + lengths.next().unwrap_or_default();
            *value = bytes.slice(at..end);
            at = end;
        }
    }
    Ok(Record { clock, siblings })
}

/// Hash of an encoded record. Reads only the header.
///
/// # Errors
/// `Corruption` if the header is damaged, as in `decode`.
pub fn hash_of(bytes: &[u8]) -> Result<RecordHash> {
    let (header, _) = read_header(bytes)?;
    Ok(RecordHash(xxh3_128(header)))
}

/// The greatest dot of an encoded record. Reads only the header.
///
/// # Errors
/// `Corruption` if the header is damaged, as in `decode`.
pub fn winner_of(bytes: &[u8]) -> Result<Option<Dot>> {
    read_header(bytes).map(|(_, winner)| winner)
}

/// Result of merging an encoded record into a stored one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Merged {
    /// The record to store, or `None` if the stored one already contains the incoming one. It may share the
    /// incoming record's buffer.
    pub changed: Option<Bytes>,
    /// The greatest dot of the merged record. Replicas report it when they acknowledge a write.
    pub winner: Option<Dot>,
    /// The number of values in the merged record.
    pub siblings: usize,
}

/// Merges an encoded record into a stored one. Encodes again only if neither contains the other.
///
/// # Errors
/// `Corruption` if either is not a record.
pub fn merge(stored: Option<&Bytes>, incoming: &Bytes) -> Result<Merged> {
    let new = decode(incoming)?;
    let Some(stored) = stored else {
        let winner = new.winner().map(|winner| winner.dot);
        let siblings = new.values();
        return Ok(Merged {
            changed: Some(incoming.clone()),
            winner,
            siblings,
        });
    };
    let old = decode(stored)?;
    let (changed, result) = if new.contains(&old) {
        // Both contain each other only if they are equal.
        if old.contains(&new) {
            (None, old)
        } else {
            (Some(incoming.clone()), new)
        }
    } else if old.contains(&new) {
        (None, old)
    } else {
        let both = old.merge(&new);
        (Some(encode(&both)), both)
    };
    let winner = result.winner().map(|winner| winner.dot);
    Ok(Merged {
        changed,
        winner,
        siblings: result.values(),
    })
}

/// Hash of a record: 128-bit xxh3 over its header, without the version byte.
pub(super) fn hash(record: &Record) -> RecordHash {
    let mut header = Vec::with_capacity(header_len(record));
    put_header(record, &mut header);
    RecordHash(xxh3_128(&header))
}

fn values(record: &Record) -> impl Iterator<Item = &Bytes> {
    record
        .siblings
        .iter()
        .filter_map(|sibling| match &sibling.payload {
            Payload::Value(value) => Some(value),
            Payload::Tombstone => None,
        })
}

fn actor_index(record: &Record, sibling: &Sibling) -> usize {
    record
        .clock
        .index_of(sibling.dot.actor)
        .expect("a record's clock covers its siblings")
}

fn header_len(record: &Record) -> usize {
    let siblings: usize = record
        .siblings
        .iter()
        .map(|sibling| {
            // The kind has 1 byte, the time 8, and an expiry time 8 more.
            varint_len(actor_index(record, sibling))
                + if sibling.expires.is_some() { 17 } else { 9 }
        })
        .sum();
    let entries = record.clock.len();
    let count = record.siblings.len();
    varint_len(entries) + varint_len(count) + entries * ENTRY_LEN + siblings
}

fn put_header(record: &Record, out: &mut Vec<u8>) {
    put_varint(out, record.clock.len());
    put_varint(out, record.siblings.len());
    for (actor, time) in record.clock.iter() {
        put_entry(out, actor, time);
    }
    for sibling in &record.siblings {
        put_varint(out, actor_index(record, sibling));
        let mut kind = 0;
        if matches!(sibling.payload, Payload::Value(_)) {
            kind |= KIND_VALUE;
        }
        if sibling.expires.is_some() {
            kind |= KIND_EXPIRES;
        }
        out.push(kind);
        out.extend_from_slice(&sibling.dot.time.0.to_le_bytes());
        if let Some(expires) = sibling.expires {
            out.extend_from_slice(&expires.to_le_bytes());
        }
    }
}

/// Returns the header's bytes without the version, and the greatest dot.
fn read_header(bytes: &[u8]) -> Result<(&[u8], Option<Dot>)> {
    let mut cursor = Cursor::new(bytes);
    let (clock, count) = read_clock(&mut cursor)?;
    let mut winner = None;
    // Siblings are sorted by dot, so the last one wins.
    read_siblings(&mut cursor, &clock, count, |dot, _, _| winner = Some(dot))?;
    let header = bytes
        .get(1..bytes.len() - cursor.remaining())
        .unwrap_or_default();
    Ok((header, winner))
}

/// Reads the clock and the number of siblings that follow it.
fn read_clock(cursor: &mut Cursor<'_>) -> Result<(Clock, usize)> {
    let version = cursor.u8("record version")?;
    if version != VERSION {
        return Err(Error::corrupt(format!(
            "record version {version} is not {VERSION}"
        )));
    }
    let entries = cursor.varint("clock entries")?;
    let count = cursor.varint("siblings")?;
    let clock = Clock::read(cursor, entries)?;
    if count
        .checked_mul(SIBLING_LEN_MIN)
        .is_none_or(|needed| needed > cursor.remaining())
    {
        let left = cursor.remaining();
        return Err(Error::corrupt(format!(
            "{count} siblings do not fit the {left} bytes that are left"
        )));
    }
    Ok((clock, count))
}

fn read_siblings(
    cursor: &mut Cursor<'_>,
    clock: &Clock,
    count: usize,
    mut visit: impl FnMut(Dot, u8, Option<u64>),
) -> Result<()> {
    let mut last: Option<Dot> = None;
    for _ in 0..count {
        let actor_index = cursor.varint("sibling actor")?;
        let kind = cursor.u8("sibling kind")?;
        if kind & !(KIND_VALUE | KIND_EXPIRES) != 0 {
            return Err(Error::corrupt(format!("sibling kind {kind} is unknown")));
        }
        let time = cursor.time("sibling time")?;
        let Some((actor, covered)) = clock.entry_at(actor_index) else {
            return Err(Error::corrupt(format!(
                "sibling actor {actor_index} of {} clock entries",
                clock.len()
            )));
        };
        let dot = Dot { time, actor };
        if covered < time {
            return Err(Error::corrupt(format!(
                "the clock covers {actor} to {covered}, not to {time}"
            )));
        }
        if last.is_some_and(|last| last >= dot) {
            return Err(Error::corrupt(format!(
                "sibling {actor}@{time} is out of order"
            )));
        }
        last = Some(dot);
        let expires = if kind & KIND_EXPIRES == 0 {
            None
        } else {
            Some(cursor.u64("sibling expiry")?)
        };
        visit(dot, kind, expires);
    }
    Ok(())
}
