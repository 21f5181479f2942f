//! A counted B+ tree whose pages are records. Each inner page knows how many entries lie below each child, so an
//! entry is found by its key or by its rank with one lookup for each level. Nothing scans, so deleted records cost
//! nothing. Pages are freed when they are empty, and never merged (Johnson and Shasha, 1993).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::arguments::index;
use super::page::{Page, Place, SLOTS_MAX, Slot, damaged, is_full};
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Pages;
use ringkeep_commands::{Expiry, View};

/// The work of returning an entry, apart from its bytes.
pub(crate) const ENTRY_WORK: usize = 256;
/// The work of passing a slot.
const SLOT_WORK: usize = 16;

/// A key and a value. In a list, all keys are empty.
pub(crate) type Entry = (Bytes, Bytes);
/// Receives an entry with its leaf.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&Page, Slot<'_>) -> Result<()>;

/// Whether a place is before all entries of its tree, and whether it is after all.
#[derive(Clone, Copy)]
struct Ends {
    is_first: bool,
    is_last: bool,
}

/// The part of a range that lies among the `count` entries from `start` on, counted from there.
pub(crate) fn overlap(range: &Range<u64>, start: u64, count: u64) -> Range<u64> {
    range.start.saturating_sub(start)..range.end.saturating_sub(start).min(count)
}

/// A place in a tree with the path to it. It is valid until that tree changes.
pub(crate) struct Cursor {
    /// The inner pages from the root on, each with the index of the next page.
    path: SmallVec<(Page, usize), 2>,
    pub(crate) leaf: Page,
    /// The slot with the key that was searched, or the empty range where the entry belongs.
    slots: Range<usize>,
}

impl Cursor {
    /// The value of the key that was searched.
    pub(crate) fn value(&self) -> Option<&[u8]> {
        Some(self.leaf.slot(self.slots.clone().next()?)?.value)
    }

    /// The same, for a reply.
    pub(crate) fn shared_value(&self) -> Option<Bytes> {
        self.value().map(|value| self.leaf.body.slice_ref(value))
    }

    /// The number of entries before the leaf.
    pub(crate) fn rank_of_leaf(&self) -> u64 {
        let earlier = self
            .path
            .iter()
            .flat_map(|(page, at)| page.slots().take(*at));
        earlier.map(|slot| slot.count).sum()
    }

    /// The number of entries before the place.
    pub(crate) fn rank(&self) -> u64 {
        self.rank_of_leaf() + self.slots.start as u64
    }

    fn ends(&self) -> Ends {
        Ends {
            is_first: self.slots.start == 0 && self.path.iter().all(|(_, at)| *at == 0),
            is_last: self.slots.end == self.leaf.slot_count
                && self.path.iter().all(|(page, at)| at + 1 == page.slot_count),
        }
    }
}

/// A page during a command.
#[derive(Debug)]
enum Cached {
    Read(Page),
    Changed(Page),
    Freed,
}

/// The pages of one collection during one command. Changes stay here until `store`.
#[derive(Default, Debug)]
pub(crate) struct Pager {
    /// `None` until the collection first has pages.
    pub(crate) pages: Option<Pages>,
    /// The highest number of a page so far.
    pub(crate) last: u64,
    cache: BTreeMap<u64, Cached>,
    /// The roots of large subtrees that were removed. They are freed later.
    detached: Vec<u64>,
}

impl Pager {
    pub(crate) fn new(pages: Option<Pages>, last: u64) -> Self {
        Self {
            pages,
            // A damaged head must not make `allocate` overflow.
            last: last.min(1 << 62),
            ..Self::default()
        }
    }

    /// Returns the child in a slot of a page. With `keeps`, it stays in the cache.
    fn child(
        &mut self,
        view: &mut dyn View,
        parent: &Page,
        slot: &Slot<'_>,
        keeps: bool,
    ) -> Result<Page> {
        let page = match self.cache.get(&slot.child) {
            Some(Cached::Read(page) | Cached::Changed(page)) => page.clone(),
            _ => {
                let key = self.pages.as_ref().ok_or_else(damaged)?.page(slot.child)?;
                let found = view.get(&key)?.ok_or_else(damaged)?;
                let page = Page::decode(found.value)?;
                if keeps && view.may_cache(page.body.len()) {
                    self.cache.insert(slot.child, Cached::Read(page.clone()));
                }
                page
            }
        };
        view.work(SLOT_WORK * parent.slot_count)?;
        if page.height + 1 == parent.height && page.len == slot.count {
            Ok(page)
        } else {
            Err(damaged())
        }
    }

    fn allocate(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Finds a place in a tree.
    pub(crate) fn seek(
        &mut self,
        view: &mut dyn View,
        root: &Page,
        mut place: Place<'_>,
    ) -> Result<Cursor> {
        let mut path = SmallVec::new();
        let mut page = root.clone();
        while !page.is_leaf() {
            let (slot, within) = page.child(place)?;
            let child = self.child(view, &page, &slot, true)?;
            let at = slot.at;
            path.push((page, at));
            page = child;
            place = within;
        }
        view.work(SLOT_WORK * page.slot_count)?;
        let found = match place {
            Place::Key(key) => page.search(0, key),
            Place::Rank(rank) => Err(index(rank).min(page.slot_count)),
        };
        let slots = match found {
            Ok(at) => at..at + 1,
            Err(at) => at..at,
        };
        Ok(Cursor {
            path,
            leaf: page,
            slots,
        })
    }

    /// Visits the entries with these ranks.
    pub(crate) fn visit(
        &mut self,
        view: &mut dyn View,
        page: &Page,
        range: &Range<u64>,
        visitor: Visitor<'_>,
    ) -> Result<()> {
        view.work(SLOT_WORK * page.slot_count)?;
        let mut passed = range.start;
        for (before, slot) in page.slots_of(range.clone()) {
            let part = overlap(range, before, slot.count);
            passed = before + slot.count;
            if part.is_empty() {
                continue;
            } else if page.is_leaf() {
                visitor(page, slot)?;
            } else {
                // A long read does not come back to the pages that it has passed.
                let child = self.child(view, page, &slot, part != (0..slot.count))?;
                self.visit(view, &child, &part, visitor)?;
            }
        }
        if passed < range.end.min(page.len) {
            Err(damaged())
        } else {
            Ok(())
        }
    }

    /// Inserts entries at a place. One with the key of the place is replaced.
    pub(crate) fn insert(
        &mut self,
        view: &mut dyn View,
        root: &mut Page,
        place: Place<'_>,
        entries: &[Slot<'_>],
    ) -> Result<()> {
        let cursor = self.seek(view, root, place)?;
        self.replace(view, root, &cursor, entries)
    }

    /// Puts entries at a cursor, in place of the one that it has found. Without entries, that is removed.
    pub(crate) fn replace(
        &mut self,
        view: &mut dyn View,
        root: &mut Page,
        cursor: &Cursor,
        entries: &[Slot<'_>],
    ) -> Result<()> {
        if matches!(entries, [entry] if cursor.value() == Some(entry.value)) {
            return Ok(());
        }
        let mut old = &cursor.leaf;
        view.work(old.body.len() / 4)?;
        let mut page = old.splice(cursor.slots.clone(), entries);
        for (parent, at) in cursor.path.iter().rev() {
            view.work(parent.body.len() / 4)?;
            let slot = parent.slot(*at).ok_or_else(damaged)?;
            let replaced = *at..at + 1;
            let count = page.len;
            page = if count == 0 {
                self.cache.insert(slot.child, Cached::Freed);
                parent.splice(replaced, &[])
            } else if page.is_full() {
                parent.splice(replaced, &self.split(&page, &slot, old, cursor.ends()))
            } else {
                self.cache.insert(slot.child, Cached::Changed(page));
                if count == slot.count {
                    return Ok(());
                }
                parent.splice(replaced, &[Slot { count, ..slot }])
            };
            old = parent;
        }
        while !page.fits_into_head() {
            // A root has no slot and no record, so all its parts get new pages.
            let parts = self.split(&page, &Slot::default(), &Page::default(), cursor.ends());
            page = Page::new(page.height + 1, &parts);
        }
        *root = page;
        if entries.is_empty() {
            self.shrink(view, root)?;
        }
        Ok(())
    }

    /// Stores a page in place of the `old` child of a slot, in parts that are not full. Returns their slots.
    fn split<'a>(
        &mut self,
        page: &'a Page,
        slot: &Slot<'a>,
        old: &Page,
        ends: Ends,
    ) -> Vec<Slot<'a>> {
        let parts = Self::cut(page, slot.key, ends);
        // A large element stays in its page if it only gets a neighbour.
        let same = parts.iter().position(|(_, part)| part.body == old.body);
        let mut slots = Vec::with_capacity(parts.len());
        for (at, (key, part)) in parts.into_iter().enumerate() {
            let child = if at == same.unwrap_or(0) && slot.child > 0 {
                slot.child
            } else {
                self.allocate()
            };
            let count = part.len;
            if Some(at) != same {
                self.cache.insert(child, Cached::Changed(part));
            }
            slots.push(Slot {
                key,
                child,
                count,
                ..Slot::default()
            });
        }
        slots
    }

    /// Cuts a page with this key into parts that are not full, each with its key.
    fn cut<'a>(page: &'a Page, key: &'a [u8], ends: Ends) -> Vec<(&'a [u8], Page)> {
        let fits = |slots: &[Slot<'_>]| !is_full(page.height, slots.len(), page.byte_len_of(slots));
        let slots: Vec<_> = page.slots().collect();
        let mut parts = Vec::new();
        let mut uncut = vec![(key, &slots[..])];
        while let Some((key, slots)) = uncut.pop() {
            if fits(slots) {
                parts.push((key, Page::new(page.height, slots)));
                continue;
            }
            // A tree that grows at an end leaves full pages behind.
            let mut cuts = (1..slots.len()).map(|at| slots.split_at(at));
            let cut = if ends.is_last {
                cuts.rfind(|(earlier, _)| fits(earlier))
            } else if ends.is_first {
                cuts.find(|(_, later)| fits(later))
            } else {
                None
            };
            let (earlier, later) = cut.unwrap_or_else(|| slots.split_at(slots.len() / 2));
            let last = earlier.last().map(|slot| slot.key).unwrap_or_default();
            let first = later.first().map(|slot| slot.key).unwrap_or_default();
            // Between leaves, the shortest start that tells them apart is enough.
            let common = last
                .iter()
                .zip(first)
                .take_while(|(one, other)| one == other)
                .count();
            let border = if page.is_leaf() {
                first.get(..=common).unwrap_or(first)
            } else {
                first
            };
            uncut.extend([(border, later), (key, earlier)]);
        }
        parts
    }

    /// Removes the entries with these ranks.
    pub(crate) fn remove(
        &mut self,
        view: &mut dyn View,
        root: &mut Page,
        range: &Range<u64>,
    ) -> Result<()> {
        *root = self.remove_below(view, root, range)?;
        self.shrink(view, root)
    }

    /// Replaces a root by its only child, as long as that fits.
    fn shrink(&mut self, view: &mut dyn View, root: &mut Page) -> Result<()> {
        while root.slot_count == 1 && !root.is_leaf() {
            let (only, _) = root.child(Place::Rank(0))?;
            let child = self.child(view, root, &only, true)?;
            if !child.fits_into_head() {
                break;
            }
            self.cache.insert(only.child, Cached::Freed);
            *root = child;
        }
        if root.slot_count == 0 {
            *root = Page::default();
        }
        Ok(())
    }

    fn remove_below(
        &mut self,
        view: &mut dyn View,
        page: &Page,
        range: &Range<u64>,
    ) -> Result<Page> {
        view.work(SLOT_WORK * page.slot_count + page.body.len() / 4)?;
        let mut touched = None::<Range<usize>>;
        let mut kept = Vec::new();
        for (before, slot) in page.slots_of(range.clone()) {
            let part = overlap(range, before, slot.count);
            touched.get_or_insert(slot.at..slot.at).end += 1;
            let child = match (page.height, part == (0..slot.count)) {
                // An entry of a leaf.
                (0, _) => continue,
                // A whole leaf is freed without being read.
                (1, true) => Page::default(),
                // A large subtree is freed later, so that this command stays short.
                (_, true) if index(slot.count) > SLOTS_MAX => {
                    self.detached.push(slot.child);
                    continue;
                }
                _ => {
                    let old = self.child(view, page, &slot, false)?;
                    self.remove_below(view, &old, &part)?
                }
            };
            if child.len > 0 {
                kept.push(Slot {
                    count: child.len,
                    ..slot.clone()
                });
                self.cache.insert(slot.child, Cached::Changed(child));
            } else {
                self.cache.insert(slot.child, Cached::Freed);
            }
        }
        Ok(page.splice(touched.ok_or_else(damaged)?, &kept))
    }

    /// Writes the changed pages.
    pub(crate) fn store(&mut self, view: &mut dyn View, pages: &Pages) -> Result<()> {
        for (number, cached) in std::mem::take(&mut self.cache) {
            match cached {
                Cached::Read(_) => {}
                Cached::Changed(page) => {
                    view.put(&pages.page(number)?, page.body, Expiry::Never)?;
                }
                Cached::Freed => view.delete(&pages.page(number)?)?,
            }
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
        let page = found
            .and_then(|found| Page::decode(found.value).ok())
            .unwrap_or_default();
        for slot in page.slots() {
            match page.height {
                0 => {}
                1 => {
                    pager.cache.insert(slot.child, Cached::Freed);
                }
                _ => pager.detached.push(slot.child),
            }
        }
        pager.cache.insert(number, Cached::Freed);
        pager.store(view, pages)
    }
}
