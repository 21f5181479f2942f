//! A counted B+ tree whose pages are records. Each inner page knows how many entries lie below each child, so an
//! entry is found by its key or by its rank with one lookup for each level. Nothing scans, so deleted records cost
//! nothing. Pages are freed when they are empty, and never merged (Johnson and Shasha, 1993).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::arguments::index;
use ringkeep_base::account::{self, ITEM_BYTES};
use ringkeep_base::error::{Error, Result};
use ringkeep_commands::collections::Pages;
use ringkeep_commands::{Expiry, View};

/// The most slots of a page.
const SLOTS_MAX: usize = 64;
/// The bytes at which a page is split. A larger entry has a page of its own.
const PAGE_BYTES: usize = 1 << 10;
/// The same for a root, which lies in the head of its collection.
const ROOT_BYTES: usize = 4 << 10;
/// No tree is higher, because each level at least doubles the number of insertions.
const HEIGHT_MAX: u8 = 64;
/// The work of reading an entry, apart from its bytes.
pub(crate) const ENTRY_WORK: usize = 96;

/// A key and a value. In a list, all keys are empty.
pub(crate) type Entry = (Bytes, Bytes);

/// An entry of a leaf, or a child of an inner page.
#[derive(Default, Debug)]
struct Slot {
    /// For a child, no key below it is less. That of the first child does not count.
    key: Bytes,
    value: Bytes,
    child: u64,
    /// The number of entries: 1 in a leaf.
    count: u64,
}

/// A node of a tree.
#[derive(Default, Debug)]
pub(crate) struct Page {
    /// 0 for a leaf.
    height: u8,
    slots: Vec<Slot>,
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
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.rest.split_off_first().ok_or_else(damaged)?;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(damaged())
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes> {
        let length = index(self.number()?);
        Ok(self.whole.slice_ref(self.rest.split_off(..length).ok_or_else(damaged)?))
    }

    pub(crate) fn rest(&self) -> Bytes {
        self.whole.slice_ref(self.rest)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
}

impl Page {
    /// The number of entries in the tree below.
    pub(crate) fn len(&self) -> u64 {
        self.slots.iter().map(|slot| slot.count).sum()
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.height == 0
    }

    fn byte_len(&self) -> usize {
        self.slots.iter().map(|slot| slot.key.len() + slot.value.len()).sum()
    }

    /// Whether the page can and should be split.
    fn is_full(&self) -> bool {
        let (least, bytes) = if self.is_leaf() { (2, PAGE_BYTES) } else { (4, 2 * PAGE_BYTES) };
        self.slots.len() > SLOTS_MAX || self.slots.len() >= least && self.byte_len() > bytes
    }

    fn fits_into_head(&self) -> bool {
        let is_short = self.byte_len() <= ROOT_BYTES || !self.is_leaf() && !self.is_full();
        self.slots.len() <= SLOTS_MAX && is_short
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.byte_len() + self.slots.len() * if self.is_leaf() { 4 } else { 8 } + 8);
        out.put_u8(self.height);
        put_number(out, self.slots.len() as u64);
        for slot in &self.slots {
            put_bytes(out, &slot.key);
            if self.is_leaf() {
                put_bytes(out, &slot.value);
            } else {
                put_number(out, slot.child);
                put_number(out, slot.count);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self> {
        let height = u8::try_from(reader.number()?).ok().filter(|height| *height <= HEIGHT_MAX);
        let count = Some(index(reader.number()?)).filter(|count| *count <= SLOTS_MAX);
        let (height, count) = height.zip(count).ok_or_else(damaged)?;
        let mut slots = Vec::with_capacity(count + 1);
        for _ in 0..count {
            let key = reader.bytes()?;
            slots.push(match height {
                0 => Slot { key, value: reader.bytes()?, child: 0, count: 1 },
                // The limit keeps all sums in range.
                _ => Slot {
                    key,
                    value: Bytes::new(),
                    child: reader.number()?,
                    count: reader.number()?.min(1 << 48),
                },
            });
        }
        Ok(Self { height, slots })
    }

    /// The index of the child that has a key, or would have it.
    fn child_for(&self, key: &[u8]) -> usize {
        self.slots.get(1..).unwrap_or_default().partition_point(|slot| *slot.key <= *key)
    }

    /// The index of the child that has a rank, or would have it, and the rank within that child.
    fn child_at(&self, mut rank: u64) -> (usize, u64) {
        let mut at = 0;
        for slot in self.slots.split_last().map(|(_, others)| others).unwrap_or_default() {
            let Some(later) = rank.checked_sub(slot.count) else { break };
            (at, rank) = (at + 1, later);
        }
        (at, rank)
    }
}

/// The part of a range that lies among the `count` entries from `start` on, counted from there.
fn overlap(range: &Range<u64>, start: u64, count: u64) -> Range<u64> {
    range.start.saturating_sub(start)..range.end.saturating_sub(start).min(count)
}

/// The pages of one collection during one command. Changes stay here until `store`.
#[derive(Default, Debug)]
pub(crate) struct Pager {
    /// `None` until the collection first has pages.
    pub(crate) pages: Option<Pages>,
    /// The highest number of a page so far.
    pub(crate) last: u64,
    loaded: BTreeMap<u64, Page>,
    changed: BTreeSet<u64>,
    /// The roots of large subtrees that were removed. They are freed later.
    detached: Vec<u64>,
}

impl Pager {
    pub(crate) fn new(pages: Option<Pages>, last: u64) -> Self {
        Self { pages, last: last.min(1 << 62), ..Self::default() }
    }

    /// Takes a child of a page with this height out of the cache, or reads it.
    fn take(&mut self, view: &mut dyn View, number: u64, height: u8) -> Result<Page> {
        let page = match self.loaded.remove(&number) {
            Some(page) => page,
            None => {
                let key = self.pages.as_ref().ok_or_else(damaged)?.page(number)?;
                Page::decode(&mut Reader::new(&view.get(&key)?.ok_or_else(damaged)?.value))?
            }
        };
        if page.height + 1 == height { Ok(page) } else { Err(damaged()) }
    }

    fn put(&mut self, number: u64, page: Page) {
        self.changed.insert(number);
        self.loaded.insert(number, page);
    }

    fn free(&mut self, number: u64) {
        self.changed.insert(number);
        self.loaded.remove(&number);
    }

    fn allocate(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// The number of entries whose keys are less, and the value of the key.
    pub(crate) fn find(
        &mut self,
        view: &mut dyn View,
        page: &Page,
        key: &[u8],
    ) -> Result<(u64, Option<Bytes>)> {
        if page.is_leaf() {
            let at = page.slots.partition_point(|slot| *slot.key < *key);
            let found = page.slots.get(at).filter(|slot| slot.key == key);
            return Ok((at as u64, found.map(|slot| slot.value.clone())));
        }
        let at = page.child_for(key);
        let number = page.slots.get(at).ok_or_else(damaged)?.child;
        let child = self.take(view, number, page.height)?;
        let (rank, value) = self.find(view, &child, key)?;
        self.loaded.insert(number, child);
        Ok((page.slots.iter().take(at).map(|slot| slot.count).sum::<u64>() + rank, value))
    }

    /// Appends the entries with these ranks.
    pub(crate) fn read(
        &mut self,
        view: &mut dyn View,
        page: &Page,
        range: &Range<u64>,
        out: &mut Vec<Entry>,
    ) -> Result<()> {
        view.work(ENTRY_WORK)?;
        if page.is_leaf() {
            let slots = page.slots.iter().take(index(range.end)).skip(index(range.start));
            view.work(slots.len() * ENTRY_WORK)?;
            // The entries keep their page in memory.
            account::hold(slots.len() * ITEM_BYTES + page.byte_len())?;
            out.extend(slots.map(|slot| (slot.key.clone(), slot.value.clone())));
            return Ok(());
        }
        let mut start = 0;
        for slot in &page.slots {
            let part = overlap(range, start, slot.count);
            start += slot.count;
            if !part.is_empty() {
                let child = self.take(view, slot.child, page.height)?;
                self.read(view, &child, &part, out)?;
                // A long read does not come back to the leaves that it has passed.
                if part.end - part.start < slot.count
                    || !child.is_leaf()
                    || self.changed.contains(&slot.child)
                {
                    self.loaded.insert(slot.child, child);
                }
            }
        }
        Ok(())
    }

    /// Inserts an entry at a rank. Without one, it goes to the place of its key, and replaces an entry with that key.
    pub(crate) fn insert(
        &mut self,
        view: &mut dyn View,
        root: &mut Page,
        rank: Option<u64>,
        entry: Entry,
    ) -> Result<()> {
        self.insert_below(view, root, rank, entry)?;
        while !root.fits_into_head() {
            let (page, child) = (std::mem::take(root), self.allocate());
            root.height = page.height + 1;
            self.split(page, Slot { child, ..Slot::default() }, &mut root.slots);
        }
        Ok(())
    }

    fn insert_below(
        &mut self,
        view: &mut dyn View,
        page: &mut Page,
        rank: Option<u64>,
        entry: Entry,
    ) -> Result<()> {
        if page.is_leaf() {
            let (key, value) = entry;
            let at = rank.map_or_else(|| page.slots.partition_point(|slot| slot.key < key), index);
            match page.slots.get_mut(at).filter(|slot| rank.is_none() && slot.key == key) {
                Some(slot) => slot.value = value,
                None => page.slots.insert(at.min(page.slots.len()), Slot { key, value, child: 0, count: 1 }),
            }
            return Ok(());
        }
        let (at, within) = rank.map_or_else(|| (page.child_for(&entry.0), 0), |rank| page.child_at(rank));
        let slot = std::mem::take(page.slots.get_mut(at).ok_or_else(damaged)?);
        let (mut child, mut parts) = (self.take(view, slot.child, page.height)?, Vec::new());
        self.insert_below(view, &mut child, rank.map(|_| within), entry)?;
        self.split(child, slot, &mut parts);
        page.slots.splice(at..=at, parts);
        Ok(())
    }

    /// Stores a page as the child of a slot, in several parts if it is full. Appends the slots of all parts.
    fn split(&mut self, mut page: Page, slot: Slot, parts: &mut Vec<Slot>) {
        if !page.is_full() {
            let (child, count) = (slot.child, page.len());
            parts.push(Slot { count, ..slot });
            return self.put(child, page);
        }
        let mut later = Page { height: page.height, slots: page.slots.split_off(page.slots.len() / 2) };
        let key = match (page.slots.last(), later.slots.first_mut()) {
            (Some(last), Some(first)) if page.is_leaf() => {
                // The shortest start that tells the pages apart.
                let common = last.key.iter().zip(&first.key).take_while(|(one, other)| one == other).count();
                first.key.slice(..first.key.len().min(common + 1))
            }
            (_, first) => first.map(|first| std::mem::take(&mut first.key)).unwrap_or_default(),
        };
        self.split(page, slot, parts);
        let child = self.allocate();
        self.split(later, Slot { key, child, ..Slot::default() }, parts);
    }

    /// Removes the entries with these ranks.
    pub(crate) fn remove(&mut self, view: &mut dyn View, root: &mut Page, range: &Range<u64>) -> Result<()> {
        self.remove_below(view, root, range)?;
        while let ([only], false) = (&root.slots[..], root.is_leaf()) {
            let number = only.child;
            let child = self.take(view, number, root.height)?;
            if !child.fits_into_head() {
                self.loaded.insert(number, child);
                break;
            }
            self.free(number);
            *root = child;
        }
        if root.slots.is_empty() {
            root.height = 0;
        }
        Ok(())
    }

    fn remove_below(&mut self, view: &mut dyn View, page: &mut Page, range: &Range<u64>) -> Result<()> {
        view.work(ENTRY_WORK)?;
        let (mut start, height) = (0, page.height);
        for slot in &mut page.slots {
            let part = overlap(range, start, slot.count);
            start += slot.count;
            if part.is_empty() {
                continue;
            }
            let removed = part.end - part.start;
            slot.count -= removed;
            match (height, slot.count) {
                (0, _) => {}
                (1, 0) => self.free(slot.child),
                (_, 0) if index(removed) > SLOTS_MAX => self.detached.push(slot.child),
                (_, left) => {
                    let mut child = self.take(view, slot.child, height)?;
                    self.remove_below(view, &mut child, &part)?;
                    if left == 0 { self.free(slot.child) } else { self.put(slot.child, child) }
                }
            }
        }
        page.slots.retain(|slot| slot.count > 0);
        Ok(())
    }

    /// Writes the changed pages.
    pub(crate) fn store(&mut self, view: &mut dyn View, pages: &Pages) -> Result<()> {
        for number in std::mem::take(&mut self.changed) {
            let Some(page) = self.loaded.get(&number) else {
                view.delete(&pages.page(number)?)?;
                continue;
            };
            let mut bytes = Vec::new();
            page.encode(&mut bytes);
            view.put(&pages.page(number)?, bytes.into(), Expiry::Never)?;
        }
        for number in self.detached.drain(..) {
            let now_ms = view.now_ms();
            pages.put_anchor(view, number, now_ms, b"")?;
        }
        Ok(())
    }

    /// Frees an inner page that was detached. Its children are freed or detached in turn.
    pub(crate) fn free_detached(view: &mut dyn View, pages: &Pages, number: u64) -> Result<()> {
        let mut pager = Self::default();
        let found = view.get(&pages.page(number)?)?;
        let page =
            found.and_then(|found| Page::decode(&mut Reader::new(&found.value)).ok()).unwrap_or_default();
        for slot in &page.slots {
            match page.height {
                0 => {}
                1 => pager.free(slot.child),
                _ => pager.detached.push(slot.child),
            }
        }
        pager.free(number);
        pager.store(view, pages)
    }
}
