//! Deltas: a value, encoded as its differences from an earlier one, its *base*. The log and the followers get a changed
//! page of a collection in this form. A delta has the checksum of its result, so a wrong base is noticed.
//!
//! The encoder takes the common start and end, looks for a piece of the rest in the base, and repeats this on both sides.

use std::ops::{Range, RangeInclusive};

use smallvec::SmallVec;

/// The sizes of the values that are worth a delta.
pub const VALUE_BYTES: RangeInclusive<usize> = 128..=16 << 10;
/// A shorter match takes more bytes than it saves.
const MATCH_BYTES_MIN: usize = 4;
/// The most bytes of the piece that is looked for.
const PIECE_BYTES_MAX: usize = 24;
/// How far from its own place it is looked for.
const DISTANCE_MAX: usize = 64;

/// Bytes that are the same in both values.
#[derive(Clone, Copy)]
struct Match {
    in_base: usize,
    in_value: usize,
    length: usize,
}

struct Matcher<'a> {
    base: &'a [u8],
    value: &'a [u8],
    /// In the order of both values.
    matches: SmallVec<Match, 16>,
}

/// Encodes a value. `None` unless that saves at least a quarter.
#[must_use]
pub fn encode(base: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    if !VALUE_BYTES.contains(&base.len()) || !VALUE_BYTES.contains(&value.len()) {
        return None;
    }
    let mut matcher = Matcher {
        base,
        value,
        matches: SmallVec::new(),
    };
    matcher.compare(0..base.len(), 0..value.len())?;
    let mut delta = Vec::with_capacity(*VALUE_BYTES.start());
    delta.extend_from_slice(&crc32fast::hash(value).to_le_bytes());
    let mut in_base = 0;
    let mut in_value = 0;
    for found in matcher
        .matches
        .iter()
        .filter(|found| found.length >= MATCH_BYTES_MIN)
    {
        put_literal(&mut delta, value.get(in_value..found.in_value)?);
        put_length(&mut delta, found.in_base - in_base);
        put_length(&mut delta, found.length);
        in_base = found.in_base + found.length;
        in_value = found.in_value + found.length;
    }
    put_literal(&mut delta, value.get(in_value..)?);
    (delta.len() <= value.len() / 4 * 3).then_some(delta)
}

/// Returns the value. `None` if the delta is damaged, or has another base.
#[must_use]
pub fn decode(mut base: &[u8], delta: &[u8]) -> Option<Vec<u8>> {
    let (checksum, mut rest) = delta.split_first_chunk()?;
    let mut value = Vec::with_capacity(base.len() + rest.len());
    loop {
        let literal_bytes = take_length(&mut rest)?;
        value.extend_from_slice(rest.split_off(..literal_bytes)?);
        if rest.is_empty() {
            return (crc32fast::hash(&value).to_le_bytes() == *checksum).then_some(value);
        }
        let _skipped = base.split_off(..take_length(&mut rest)?)?;
        value.extend_from_slice(base.split_off(..take_length(&mut rest)?)?);
    }
}

impl Matcher<'_> {
    /// Adds the matches between two parts. `None` if these are out of range.
    fn compare(&mut self, in_base: Range<usize>, in_value: Range<usize>) -> Option<()> {
        let base = self.base.get(in_base.clone())?;
        let value = self.value.get(in_value.clone())?;
        let start = common_start(base, value);
        let end = common_end(base.get(start..)?, value.get(start..)?);
        self.add(in_base.start, in_value.start, start);
        let in_base = in_base.start + start..in_base.end - end;
        let in_value = in_value.start + start..in_value.end - end;
        if let Some(piece) = find_piece(
            self.base.get(in_base.clone())?,
            self.value.get(in_value.clone())?,
        ) {
            let base_cut = in_base.start + piece.in_base;
            let value_cut = in_value.start + piece.in_value;
            self.compare(in_base.start..base_cut, in_value.start..value_cut)?;
            self.compare(base_cut..in_base.end, value_cut..in_value.end)?;
        }
        self.add(in_base.end, in_value.end, end);
        Some(())
    }

    fn add(&mut self, in_base: usize, in_value: usize, length: usize) {
        match self.matches.last_mut() {
            Some(last)
                if last.in_base + last.length == in_base
                    && last.in_value + last.length == in_value =>
            {
                last.length += length;
            }
            _ => self.matches.push(Match {
                in_base,
                in_value,
                length,
            }),
        }
    }
}

/// Finds a piece from the middle of a value in the base, or else one from its first or last half.
fn find_piece(base: &[u8], value: &[u8]) -> Option<Match> {
    let length = PIECE_BYTES_MAX.min(value.len().min(base.len()) / 2);
    if length < 2 * MATCH_BYTES_MIN {
        return None;
    }
    [4, 1, 7].into_iter().find_map(|eighths| {
        let in_value = (value.len() - length) * eighths / 8;
        let piece = value.get(in_value..in_value + length)?;
        let is_there = |at: &usize| {
            base.get(*at..at + length).is_some_and(|other| {
                other.first_chunk::<8>() == piece.first_chunk() && other == piece
            })
        };
        let from_end = (in_value + base.len()).saturating_sub(value.len());
        let nearby = (1..DISTANCE_MAX.min(base.len()))
            .flat_map(|distance| [in_value.saturating_sub(distance), in_value + distance]);
        let in_base = [in_value, from_end]
            .into_iter()
            .chain(nearby)
            .find(is_there)?;
        Some(Match {
            in_base,
            in_value,
            length,
        })
    })
}

fn count_equal<T: PartialEq>(
    one: impl Iterator<Item = T>,
    other: impl Iterator<Item = T>,
) -> usize {
    one.zip(other)
        .take_while(|(one, other)| one == other)
        .count()
}

/// The number of equal bytes at the start of both.
pub(crate) fn common_start(one: &[u8], other: &[u8]) -> usize {
    let whole = 16 * count_equal(one.as_chunks::<16>().0.iter(), other.as_chunks().0.iter());
    whole + count_equal(one.split_at(whole).1.iter(), other.split_at(whole).1.iter())
}

fn common_end(one: &[u8], other: &[u8]) -> usize {
    let whole = 16
        * count_equal(
            one.as_rchunks::<16>().1.iter().rev(),
            other.as_rchunks().1.iter().rev(),
        );
    whole + count_equal(one.iter().rev().skip(whole), other.iter().rev().skip(whole))
}

fn put_literal(delta: &mut Vec<u8>, bytes: &[u8]) {
    put_length(delta, bytes.len());
    delta.extend_from_slice(bytes);
}

/// Appends a number below 2^15: one byte, or two of which the first has its highest bit set.
fn put_length(delta: &mut Vec<u8>, length: usize) {
    let [low, high, ..] = length.to_le_bytes();
    if length >= 0x80 {
        delta.push(high | 0x80);
    }
    delta.push(low);
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    match *rest.split_off_first()? {
        low @ ..0x80 => Some(low.into()),
        high => Some(u16::from_be_bytes([high & 0x7F, *rest.split_off_first()?]).into()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_delta_has_about_the_size_of_its_changes_and_needs_its_base() {
        let mut base: Vec<u8> = (0..500_u16)
            .flat_map(|number| (number * 101).to_le_bytes())
            .collect();
        let mut value = base.clone();
        value.splice(700..700, [1; 30]);
        value.splice(100..100, [2; 4]);
        value.splice(1..4, [3; 3]);
        let delta = encode(&base, &value).unwrap();
        assert!(delta.len() < 60, "{}", delta.len());
        assert_eq!(decode(&base, &delta), Some(value));
        base.swap(500, 502);
        assert_eq!(decode(&base, &delta), None);
    }

    proptest! {
        #[test]
        fn a_delta_restores_its_value(
            base in vec(0..3_u8, 0..3_000),
            edits in vec((0..3_000_usize, 0..200_usize, vec(0..3_u8, 0..200)), 0..6),
        ) {
            let mut value = base.clone();
            for (at, removed, added) in edits {
                let _never_panics = decode(&base, &added);
                value.splice(at.min(value.len())..value.len().min(at + removed), added);
            }
            if let Some(delta) = encode(&base, &value) {
                prop_assert_eq!(decode(&base, &delta), Some(value));
            }
        }
    }
}
