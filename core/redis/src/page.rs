//! The pages of trees. Searches and changes work on the stored bytes, so a page is never unpacked.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::{BufMut, Bytes};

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
const COUNT_MAX: u64 = 1 << 48;

/// A node of a tree.
#[derive(Clone, Default, Debug)]
pub(crate) struct Page {
    /// 0 for a leaf.
    pub(crate) height: u8,
    pub(crate) slot_count: usize,
    /// The number of entries in the tree below.
    pub(crate) len: u64,
    /// The slots.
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
    /// The number of entries in the earlier slots of its page.
    pub(crate) before: u64,
    /// Its place in the body of its page.
    pub(crate) bytes: Range<usize>,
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
pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.put_u8(number.to_le_bytes()[0]);
}

/// Appends bytes after their length.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.put_slice(bytes);
}

#[inline]
fn take_number(rest: &mut &[u8]) -> Option<u64> {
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
}

impl Page {
    /// Creates a page with these slots.
    pub(crate) fn new(height: u8, slots: &[Slot<'_>]) -> Self {
        Self {
            height,
            ..Self::default()
        }
        .splice(0..0, 0, 0, slots)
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

    /// The size of the page when it is encoded, or a little more.
    pub(crate) fn byte_len(&self) -> usize {
        self.body.len() + 16
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.height);
        put_number(out, self.slot_count as u64);
        put_number(out, self.len);
        put_bytes(out, &self.body);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self> {
        let height = reader.number()?;
        let slot_count = index(reader.number()?);
        let height = u8::try_from(height).map_err(|_| damaged())?;
        if height > HEIGHT_MAX || slot_count > SLOTS_MAX {
            return Err(damaged());
        }
        Ok(Self {
            height,
            slot_count,
            len: reader.number()?.min(COUNT_MAX),
            body: reader.bytes()?,
        })
    }

    /// The slots, up to the first that is damaged.
    #[inline]
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot<'_>> {
        let mut rest = &self.body[..];
        let mut entries = 0;
        (0..self.slot_count).map_while(move |_| {
            let start = self.body.len() - rest.len();
            let key = take_bytes(&mut rest)?;
            let (value, child, count) = match self.height {
                0 => (take_bytes(&mut rest)?, 0, 1),
                _ => (
                    &[][..],
                    take_number(&mut rest)?,
                    take_number(&mut rest)?.min(COUNT_MAX),
                ),
            };
            entries += count;
            let bytes = start..self.body.len() - rest.len();
            Some(Slot {
                key,
                value,
                child,
                count,
                before: entries - count,
                bytes,
            })
        })
    }

    /// The child of an inner page that has a place, and the place within that child.
    pub(crate) fn child<'p>(&self, place: Place<'p>) -> Result<(Slot<'_>, Place<'p>)> {
        let mut slots = self.slots();
        let mut found = slots.next().ok_or_else(damaged)?;
        for slot in slots {
            match place {
                Place::Rank(rank) if slot.before > rank => break,
                Place::Key(key) if compare(slot.key, key).is_gt() => break,
                _ => found = slot,
            }
        }
        let within = if let Place::Rank(rank) = place {
            Place::Rank(rank - found.before)
        } else {
            place
        };
        Ok((found, within))
    }

    /// The entry of a leaf with a key. For another key or a rank, the gap where it belongs: a slot without entries.
    pub(crate) fn entry(&self, place: Place<'_>) -> Slot<'_> {
        let gap = |before, at| Slot {
            before,
            bytes: at..at,
            ..Slot::default()
        };
        for slot in self.slots() {
            match place {
                Place::Rank(rank) if slot.before < rank => {}
                Place::Rank(_) => return gap(slot.before, slot.bytes.start),
                Place::Key(key) => match compare(slot.key, key) {
                    Ordering::Less => {}
                    Ordering::Equal => return slot,
                    Ordering::Greater => return gap(slot.before, slot.bytes.start),
                },
            }
        }
        gap(self.len, self.body.len())
    }

    /// Returns the page with other slots in place of one, or of a gap.
    pub(crate) fn replace(&self, old: &Slot<'_>, new: &[Slot<'_>]) -> Self {
        let old_slots = usize::from(!old.bytes.is_empty());
        self.splice(old.bytes.clone(), old_slots, old.count, new)
    }

    /// Returns the page with other slots in place of some bytes, which have this many slots and entries.
    pub(crate) fn splice(
        &self,
        bytes: Range<usize>,
        slots: usize,
        entries: u64,
        new: &[Slot<'_>],
    ) -> Self {
        let added: usize = new
            .iter()
            .map(|slot| slot.key.len() + slot.value.len() + 16)
            .sum();
        let mut body = Vec::with_capacity(self.body.len() - bytes.len() + added);
        body.put_slice(self.body.get(..bytes.start).unwrap_or_default());
        for slot in new {
            if self.is_leaf() {
                put_bytes(&mut body, slot.key);
                put_bytes(&mut body, slot.value);
            } else {
                // The key of the first child does not count, so it is not stored.
                let key = if body.is_empty() { &[] } else { slot.key };
                put_bytes(&mut body, key);
                put_number(&mut body, slot.child);
                put_number(&mut body, slot.count);
            }
        }
        body.put_slice(self.body.get(bytes.end..).unwrap_or_default());
        Self {
            height: self.height,
            slot_count: self.slot_count.saturating_sub(slots) + new.len(),
            len: self.len.saturating_sub(entries) + new.iter().map(|slot| slot.count).sum::<u64>(),
            body: body.into(),
        }
    }
}
