//! Range scans: merges memtables and on-disk tables in key order. The newest version of each key wins.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::runs::{Runs, into_entry};
use super::shared::Shared;
use super::table::{Entry, MemoryTable};
use crate::engine::{Cached, KeysSnapshot, ScanPage, Snapshot};
use crate::key::after;
use crate::merge::refill;
use ringkeep_base::error::Result;

/// Entries read from a memtable at first. Most entries of a short scan come from tables, so it needs few from
/// memtables.
const FIRST_CHUNK_ENTRIES: usize = 8;
/// The most entries read from a memtable at a time.
const CHUNK_ENTRIES_MAX: usize = 256;
/// Tombstones in a row that make a gap before the first item of a page.
const LEADING_GAP_TOMBSTONES: usize = 16;
/// Tombstones in a row that make a gap after the first item. A gap costs two seeks.
const INNER_GAP_TOMBSTONES: usize = 256;

/// The limits at which a page ends.
#[derive(Clone, Copy)]
pub(super) struct PageLimits {
    pub(super) items_max: usize,
    pub(super) bytes_max: usize,
    pub(super) value_bytes_max: usize,
}

/// A memtable that is read in chunks, to lock its index only briefly.
struct Source {
    table: Arc<MemoryTable>,
    chunk: VecDeque<Entry>,
    from: Bound<Bytes>,
    /// How many entries were read so far.
    read: usize,
    done: bool,
}

impl Source {
    /// The next entry. The page has `merged` items, and `room` for more.
    fn peek(&mut self, to: &[u8], merged: usize, room: usize) -> Option<&Entry> {
        while self.chunk.is_empty() && !self.done {
            let from = match &self.from {
                Bound::Included(key) => Bound::Included(&**key),
                Bound::Excluded(key) => Bound::Excluded(&**key),
                Bound::Unbounded => Bound::Unbounded,
            };
            let wanted = match self.read {
                0 => FIRST_CHUNK_ENTRIES.min(room.saturating_add(1)),
                // Deleted keys add nothing to the page. After many of them, read larger chunks.
                read => refill(read, merged, room)
                    .max(read.saturating_sub(merged))
                    .min(CHUNK_ENTRIES_MAX),
            };
            let page = self.table.page(from, Bound::Excluded(to), wanted);
            self.read += wanted;
            match page.after {
                Some(key) => self.from = Bound::Excluded(key),
                None => self.done = true,
            }
            self.chunk = page.entries.into();
        }
        self.chunk.front()
    }
}

/// Iterator over the merged entries of a range. Tombstones are returned as `None`.
pub(super) struct Merge<'a> {
    to: &'a [u8],
    /// Newest first.
    memory: Vec<Source>,
    /// The on-disk tables, older than all memtables.
    tables: Runs,
}

impl Merge<'_> {
    /// The next entry with its whole value.
    fn next(&mut self) -> Result<Option<Entry>> {
        let Some((key, start)) = self.next_start(0, 1)? else {
            return Ok(None);
        };
        let value = match start {
            Some(start) => Some(self.tables.complete(start)?),
            None => None,
        };
        Ok(Some((key, value)))
    }

    /// The next entry, perhaps with only the start of its value. The page has `merged` items, and `room` for more.
    pub(super) fn next_start(&mut self, merged: usize, room: usize) -> Result<Option<Entry>> {
        let mut least: Option<&Bytes> = None;
        for source in &mut self.memory {
            if let Some((key, _)) = source.peek(self.to, merged, room)
                && least.is_none_or(|least| key < least)
            {
                least = Some(key);
            }
        }
        #[cfg(test)]
        super::size_tests::ENTRIES_READ.with(|count| count.set(count.get() + 1));
        let Some(least) = least.cloned() else {
            return Ok(self.tables.next_start()?.map(into_entry));
        };
        match self.tables.peek()?.map(|key| key.cmp(&least[..])) {
            Some(std::cmp::Ordering::Less) => return Ok(self.tables.next_start()?.map(into_entry)),
            Some(std::cmp::Ordering::Equal) => self.tables.skip()?,
            _ => {}
        }
        let mut newest = None;
        for source in &mut self.memory {
            if source.chunk.front().is_some_and(|(key, _)| *key == least)
                && let Some((_, value)) = source.chunk.pop_front()
            {
                newest.get_or_insert(value);
            }
        }
        Ok(Some((least, newest.flatten())))
    }
}

impl Shared {
    /// The entries with `from <= key < to`, including those of dropped ranges.
    pub(super) fn entries<'a>(
        &self,
        from: &[u8],
        to: &'a [u8],
        items_max: usize,
    ) -> Result<Merge<'a>> {
        let source = |table| Source {
            table,
            chunk: VecDeque::new(),
            from: Bound::Included(Bytes::copy_from_slice(from)),
            read: 0,
            done: false,
        };
        // Memory first: a memtable that is flushed in between is in the view taken afterwards.
        let mut memory: Vec<Source> = self.memory()?.into_iter().map(source).collect();
        let view = self.tables.view();
        if view.seeks.count(view.runs) {
            self.request_merge();
        }
        memory.retain_mut(|source| source.peek(to, 0, items_max).is_some());
        Ok(Merge {
            to,
            memory,
            tables: view.range(from, to)?,
        })
    }

    /// See `Engine::snapshot`. Tables never change, so only the entries of the memtables are copied.
    pub(super) fn snapshot(self: &Arc<Self>, from: &[u8], to: &[u8]) -> Result<Snapshot> {
        let dropped = self.dropped.within(from, to);
        let Merge {
            mut memory, tables, ..
        } = self.noting(self.entries(from, to, CHUNK_ENTRIES_MAX))?;
        let empty = Arc::new(MemoryTable::new());
        for source in &mut memory {
            let mut copy = VecDeque::new();
            while source.peek(to, 0, CHUNK_ENTRIES_MAX).is_some() {
                copy.append(&mut source.chunk);
            }
            // A flush can free the memtable.
            source.chunk = copy;
            source.table = Arc::clone(&empty);
        }
        let mut entries = Merge {
            to: &[],
            memory,
            tables,
        };
        let shared = Arc::downgrade(self);
        let next = move || {
            let entry = entries.next();
            match shared.upgrade() {
                Some(shared) => shared.noting(entry).transpose(),
                None => entry.transpose(),
            }
        };
        let values = std::iter::from_fn(next).filter_map(move |entry| match entry {
            Ok((key, Some(value))) if dropped.end_of(&key).is_none() => Some(Ok((key, value))),
            Ok(_) => None,
            Err(error) => Some(Err(error)),
        });
        Ok(Box::new(values))
    }

    /// See `Engine::snapshot_keys`.
    pub(super) fn snapshot_keys(self: &Arc<Self>, keys: Vec<Bytes>) -> Result<KeysSnapshot> {
        let cached: Vec<Cached> = keys.iter().map(|key| self.get_cached(key)).collect();
        // A closed engine calls all keys unknown, although its memtables may have them.
        self.check_open()?;
        // Memory first: a memtable that is flushed in between is in the view taken afterwards.
        let view = self.tables.view();
        let shared = Arc::downgrade(self);
        let entry = move |(key, cached): (Bytes, Cached)| {
            if let Cached::Hit(value) = cached {
                return Ok((key, value));
            }
            let read = view.get(&key).map(|value| (key, value));
            match shared.upgrade() {
                Some(shared) => shared.noting(read),
                None => read,
            }
        };
        Ok(Box::new(keys.into_iter().zip(cached).map(entry)))
    }

    /// Returns a page of a scan. If it ends before a value above `value_bytes_max`, returns that key, too.
    pub(super) fn page(
        &self,
        from: &[u8],
        to: &[u8],
        limits: PageLimits,
    ) -> Result<(ScanPage, Option<Bytes>)> {
        let PageLimits {
            items_max,
            bytes_max,
            value_bytes_max,
        } = limits;
        let mut page = ScanPage {
            items: Vec::with_capacity(items_max.min(CHUNK_ENTRIES_MAX)),
            more: false,
        };
        let mut bytes = 0;
        let mut jumped = None::<Bytes>;
        'seek: loop {
            // A new gap begins at `start`, so that it joins the one that is skipped here.
            let start = jumped.as_deref().unwrap_or(from);
            let skipped = self.gaps.skip(start);
            let from = skipped.as_deref().unwrap_or(start);
            if from >= to {
                return Ok((page, None));
            }
            // Before the entries: a range is forgotten once newer entries than these delete its keys.
            let dropped = self.dropped.within(from, to);
            let mut entries = self.entries(from, to, items_max - page.items.len())?;
            let mut tombstones = 0;
            while let Some((key, value)) =
                entries.next_start(page.items.len(), items_max - page.items.len())?
            {
                if let Some(end) = dropped.end_of(&key) {
                    jumped = Some(end.clone());
                    continue 'seek;
                }
                let Some(value) = value else {
                    tombstones += 1;
                    let gap_tombstones = if page.items.is_empty() {
                        LEADING_GAP_TOMBSTONES
                    } else {
                        INNER_GAP_TOMBSTONES
                    };
                    if tombstones < gap_tombstones {
                        continue;
                    }
                    let behind = page
                        .items
                        .last()
                        .map(|(last, _)| after(last))
                        .unwrap_or_default();
                    jumped = Some(self.pass_gap(start.max(&behind), to)?);
                    continue 'seek;
                };
                if page.items.len() >= items_max || (bytes >= bytes_max && !page.items.is_empty()) {
                    page.more = true;
                    break;
                }
                if value.len() + entries.tables.unread_bytes() > value_bytes_max {
                    page.more = true;
                    return Ok((page, Some(key)));
                }
                let value = entries.tables.complete(value)?;
                bytes += key.len() + value.len();
                tombstones = 0;
                page.items.push((key, value));
            }
            return Ok((page, None));
        }
    }

    /// Returns the first key of a range that has a value, or else its end. Remembers the tombstones before it.
    fn pass_gap(&self, from: &[u8], to: &[u8]) -> Result<Bytes> {
        let watch = self.gaps.watch(from, to);
        let active = self.stack.read().active.clone();
        active.wait_for_writers();
        let mut end = self
            .gaps
            .end_of(from)
            .unwrap_or_else(|| Bytes::copy_from_slice(from));
        let mut last = None;
        let mut found = None;
        'seek: while end < to {
            let mut entries = self.entries(&end, to, LEADING_GAP_TOMBSTONES)?;
            while let Some((key, value)) = entries.next_start(0, 1)? {
                if value.is_some() {
                    found = Some(key);
                    break;
                }
                if let Some(known) = self.gaps.end_of(&key) {
                    end = known;
                    last = None;
                    continue 'seek;
                }
                last = Some(key);
            }
            break;
        }
        let next = found.unwrap_or_else(|| Bytes::copy_from_slice(to));
        watch.found_gap(last.map_or(end, |key| after(&key)), &next);
        Ok(next)
    }
}
