//! The pages of trees. Each has a header, a table with the end of each slot, and the slots. Searches halve that table, and
//! changes work on the stored bytes, so a page is never unpacked.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use super::arguments::index;
use ringkeep_base::error::{Error, Result};

/// The most slots of a page.
pub(crate) const SLOTS_MAX: usize = 64;
/// The bytes at which a leaf is split. A larger entry has a page of its own.
const PAGE_BYTES: usize = 1 << 10;
/// The same for a root. That is stored in the *head* of its collection: the record under the user's key.
const ROOT_BYTES: usize = 4 << 10;
/// A tree needs at least 2^h insertions to reach the height h, so none is higher.
const HEIGHT_MAX: u8 = 64;
/// Larger counts are cut to this, which keeps all sums in range.
const COUNT_MAX: u64 = (1 << 48) - 1;
/// The height, the number of slots, and that of entries in six bytes.
const HEADER_BYTES: usize = 8;
/// The bytes of a slot in the table.
const END_BYTES: usize = 4;

/// A node of a tree.
#[derive(Clone, Default, Debug)]
pub(crate) struct Page {
    /// 0 for a leaf.
    pub(crate) height: u8,
    pub(crate) slot_count: usize,
    /// The number of entries in the tree below.
    pub(crate) len: u64,
    /// The page as it is stored. It may be empty if there are no slots.
    pub(crate) body: Bytes,
}

/// An entry of a leaf, or a child of an inner page.
#[derive(Clone, Default, Debug)]
pub(crate) struct Slot<'a> {
    /// For a child, no key below it is less. That of the first child does not count.
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) child: u64,
    /// The number of entries: 1 in a leaf.
    pub(crate) count: u64,
    /// Its index in its page.
    pub(crate) at: usize,
}

/// The place of an entry in a tree.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place<'a> {
    Rank(u64),
    Key(&'a [u8]),
}

pub(crate) fn damaged() -> Error {
    Error::invalid("the collection is damaged: delete its key")
}

/// Appends a number, seven bits in each byte.
#[inline]
pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Appends bytes after their length.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[inline]
pub(crate) fn take_number(rest: &mut &[u8]) -> Option<u64> {
    match **rest {
        [number @ ..0x80, ref later @ ..] => {
            *rest = later;
            Some(number.into())
        }
        _ => take_long_number(rest),
    }
}

#[inline(never)]
fn take_long_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = *rest.split_off_first()?;
        if shift >= 64 {
            return None;
        }
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}

#[inline]
fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = index(take_number(rest)?);
    rest.split_off(..length)
}

/// Reads the output of `put_number` and `put_bytes`.
pub(crate) struct Reader<'a> {
    whole: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(whole: &'a Bytes) -> Self {
        Self { whole, rest: whole }
    }

    pub(crate) fn number(&mut self) -> Result<u64> {
        take_number(&mut self.rest).ok_or_else(damaged)
    }

    #[inline]
    pub(crate) fn bytes(&mut self) -> Result<Bytes> {
        take_bytes(&mut self.rest)
            .map(|bytes| self.whole.slice_ref(bytes))
            .ok_or_else(damaged)
    }

    pub(crate) fn rest(&self) -> Bytes {
        self.whole.slice_ref(self.rest)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
}

/// Compares keys. Most differ early, where a call of `memcmp` would cost more than the comparison.
#[inline]
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let early = match (one.first_chunk(), other.first_chunk()) {
        (Some(one), Some(other)) => u64::from_be_bytes(*one).cmp(&u64::from_be_bytes(*other)),
        _ => one.first().cmp(&other.first()),
    };
    early.then_with(|| one.cmp(other))
}

/// Whether a page of this size can and should be split.
pub(crate) fn is_full(height: u8, slots: usize, bytes: usize) -> bool {
    // A split needs `least` slots: one for each new leaf, two for each new inner page.
    let (least, most) = if height == 0 {
        (2, PAGE_BYTES)
    } else {
        (4, 2 * PAGE_BYTES)
    };
    slots > SLOTS_MAX || slots >= least && bytes > most
}

impl<'a> Slot<'a> {
    /// A new entry.
    pub(crate) fn entry(key: &'a [u8], value: &'a [u8]) -> Self {
        Self {
            key,
            value,
            count: 1,
            ..Self::default()
        }
    }

    fn byte_len(&self, height: u8) -> usize {
        let number = |number: u64| number.max(1).ilog2() as usize / 7 + 1;
        let rest = if height == 0 {
            self.value.len()
        } else {
            number(self.child) + number(self.count)
        };
        number(self.key.len() as u64) + self.key.len() + rest
    }

    fn encode(&self, height: u8, out: &mut Vec<u8>) {
        put_bytes(out, self.key);
        if height == 0 {
            out.extend_from_slice(self.value);
        } else {
            put_number(out, self.child);
            put_number(out, self.count);
        }
    }
}

impl Page {
    /// Creates a page with these slots.
    pub(crate) fn new(height: u8, slots: &[Slot<'_>]) -> Self {
        let mut slots = slots.to_vec();
        if height > 0
            && let Some(first) = slots.first_mut()
        {
            first.key = &[];
        }
        Self {
            height,
            ..Self::default()
        }
        .splice(0..0, &slots)
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.height == 0
    }

    pub(crate) fn is_full(&self) -> bool {
        is_full(self.height, self.slot_count, self.body.len())
    }

    /// Whether the page can be a root.
    pub(crate) fn fits_into_head(&self) -> bool {
        self.slot_count <= SLOTS_MAX
            && (self.body.len() <= ROOT_BYTES || !self.is_leaf() && !self.is_full())
    }

    /// Whether the page can be the first or the last leaf of a Redis list. The head has these, for quick pushes and pops.
    pub(crate) fn fits_into_end(&self) -> bool {
        self.slot_count <= SLOTS_MAX && self.body.len() <= PAGE_BYTES
    }

    /// The size of a page with some of these slots.
    pub(crate) fn byte_len_of(&self, slots: &[Slot<'_>]) -> usize {
        let (ends, _) = self.parts();
        let first = slots.first().map_or(0, |slot| slot.at);
        HEADER_BYTES
            + END_BYTES * slots.len()
            + start_of(ends, first + slots.len()).saturating_sub(start_of(ends, first))
    }

    /// Reads the header. A damaged slot is noticed when it is used.
    #[inline]
    pub(crate) fn decode(body: Bytes) -> Result<Self> {
        let Some(header @ &[height, slot_count, ..]) = body.first_chunk::<HEADER_BYTES>() else {
            return if body.is_empty() {
                Ok(Self::default())
            } else {
                Err(damaged())
            };
        };
        let len = u64::from_le_bytes(*header) >> 16;
        let is_counted = height > 0 || len == u64::from(slot_count);
        let slot_count = usize::from(slot_count);
        if height > HEIGHT_MAX
            || slot_count > SLOTS_MAX
            || !is_counted
            || body.len() < HEADER_BYTES + END_BYTES * slot_count
        {
            return Err(damaged());
        }
        Ok(Self {
            height,
            slot_count,
            len,
            body,
        })
    }

    /// The table, and the bytes of the slots.
    #[inline]
    fn parts(&self) -> (&[[u8; END_BYTES]], &[u8]) {
        let rest = self.body.get(HEADER_BYTES..).unwrap_or_default();
        let (ends, slots) = rest
            .split_at_checked(END_BYTES * self.slot_count)
            .unwrap_or_default();
        (ends.as_chunks().0, slots)
    }

    /// The slot with this index. `None` if there is none, or if it is damaged.
    #[inline]
    pub(crate) fn slot(&self, at: usize) -> Option<Slot<'_>> {
        let (ends, slots) = self.parts();
        let mut rest = slots.get(start_of(ends, at)..offset(*ends.get(at)?))?;
        let key = take_bytes(&mut rest)?;
        if self.is_leaf() {
            return Some(Slot {
                at,
                ..Slot::entry(key, rest)
            });
        }
        Some(Slot {
            key,
            value: &[],
            child: take_number(&mut rest)?,
            count: take_number(&mut rest)?.min(COUNT_MAX),
            at,
        })
    }

    /// The slots, up to the first that is damaged.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot<'_>> {
        (0..self.slot_count).map_while(|at| self.slot(at))
    }

    /// The slots that have entries with these ranks, each with the number of entries before it.
    pub(crate) fn slots_of(&self, ranks: Range<u64>) -> impl Iterator<Item = (u64, Slot<'_>)> {
        let mut passed = if self.is_leaf() { ranks.start } else { 0 };
        let slots = (index(passed)..self.slot_count).map_while(move |at| {
            let before = passed;
            if before >= ranks.end {
                return None;
            }
            let slot = self.slot(at)?;
            passed += slot.count;
            Some((before, slot))
        });
        slots.skip_while(move |(before, slot)| before + slot.count <= ranks.start)
    }

    /// Searches the slots from an index on, as `binary_search` does.
    pub(crate) fn search(&self, mut low: usize, key: &[u8]) -> Result<usize, usize> {
        let (ends, slots) = self.parts();
        let mut high = ends.len();
        while low < high {
            let middle = low.midpoint(high);
            let mut slot = slots.get(start_of(ends, middle)..).unwrap_or_default();
            match compare(take_bytes(&mut slot).unwrap_or_default(), key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// The child of an inner page that has a place, and the place within that child.
    pub(crate) fn child<'p>(&self, place: Place<'p>) -> Result<(Slot<'_>, Place<'p>)> {
        match place {
            Place::Key(key) => {
                let at = self.search(1, key).unwrap_or_else(|next| next - 1);
                Ok((self.slot(at).ok_or_else(damaged)?, place))
            }
            Place::Rank(rank) => {
                // The last child also has the place after all entries.
                let last = self
                    .slot(self.slot_count.saturating_sub(1))
                    .ok_or_else(damaged)?;
                let (before, slot) = match self.len.saturating_sub(last.count) {
                    before if before <= rank => (before, last),
                    _ => self.slots_of(rank..rank + 1).next().ok_or_else(damaged)?,
                };
                Ok((slot, Place::Rank(rank - before)))
            }
        }
    }

    /// Returns the page with other slots in place of those with these indexes.
    pub(crate) fn splice(&self, old: Range<usize>, new: &[Slot<'_>]) -> Self {
        let (ends, slots) = self.parts();
        let earlier_ends = ends.get(..old.start).unwrap_or(ends);
        let later_ends = ends.get(old.end..).unwrap_or_default();
        let earlier = slots
            .get(..start_of(ends, earlier_ends.len()))
            .unwrap_or_default();
        let later = slots
            .get(start_of(ends, old.end.min(ends.len())).max(earlier.len())..)
            .unwrap_or_default();
        let slot_count = earlier_ends.len() + new.len() + later_ends.len();
        let removed: u64 = old
            .map_while(|at| self.slot(at))
            .map(|slot| slot.count)
            .sum();
        let len = COUNT_MAX
            .min(self.len.saturating_sub(removed) + new.iter().map(|slot| slot.count).sum::<u64>());
        let added: usize = new.iter().map(|slot| slot.byte_len(self.height)).sum();

        let mut body = Vec::with_capacity(
            HEADER_BYTES + END_BYTES * slot_count + earlier.len() + added + later.len(),
        );
        body.extend_from_slice(
            &(len << 16 | (slot_count as u64 & 0xFF) << 8 | u64::from(self.height)).to_le_bytes(),
        );
        body.extend_from_slice(earlier_ends.as_flattened());
        let mut end = earlier.len();
        for slot in new {
            end += slot.byte_len(self.height);
            body.extend_from_slice(&narrow(end).to_le_bytes());
        }
        let shift = narrow(end).wrapping_sub(narrow(slots.len() - later.len()));
        body.extend_from_slice(later_ends.as_flattened());
        for end in body.as_chunks_mut().0.iter_mut().rev().take(if shift == 0 {
            0
        } else {
            later_ends.len()
        }) {
            *end = u32::from_le_bytes(*end).wrapping_add(shift).to_le_bytes();
        }
        body.extend_from_slice(earlier);
        for slot in new {
            slot.encode(self.height, &mut body);
        }
        body.extend_from_slice(later);
        Self {
            height: self.height,
            slot_count,
            len,
            body: body.into(),
        }
    }
}

fn narrow(offset: usize) -> u32 {
    u32::try_from(offset).unwrap_or(u32::MAX)
}

#[inline]
fn offset(end: [u8; END_BYTES]) -> usize {
    u32::from_le_bytes(end) as usize
}

/// The offset of the slot with this index, which is the end of the one before it.
#[inline]
fn start_of(ends: &[[u8; END_BYTES]], at: usize) -> usize {
    ends.get(at.wrapping_sub(1)).map_or(0, |end| offset(*end))
}
