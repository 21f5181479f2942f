//! Range scans: merges memtables and on-disk tables in key order. The newest version of each key wins.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::dropped::Drop;
use super::runs::{LARGE_BYTES, Runs};
use super::table::{Entry, MemoryTable};
use super::tables::View;
use crate::engine::ScanPage;
use crate::merge::refill;
use ringkeep_base::error::Result;

/// Entries read from a memtable at first, and at most at a time. Most entries of a short scan come from
/// tables, so it needs few from memtables.
const CHUNK: (usize, usize) = (8, 256);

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
    /// The next entry. The page has `merged` items, and room for `left` more.
    fn peek(&mut self, to: &[u8], (merged, left): (usize, usize)) -> Option<&Entry> {
        while self.chunk.is_empty() && !self.done {
            let from = match &self.from {
                Bound::Included(key) => Bound::Included(&**key),
                Bound::Excluded(key) => Bound::Excluded(&**key),
                Bound::Unbounded => Bound::Unbounded,
            };
            let wanted = match self.read {
                0 => CHUNK.0.min(left.saturating_add(1)),
                // Deleted keys add nothing to the page. After many of them, read larger chunks.
                read => refill(read, merged, left).max(read.saturating_sub(merged)).min(CHUNK.1),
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
struct Merge<'a> {
    to: &'a [u8],
    /// Newest first.
    memory: Vec<Source>,
    /// The on-disk tables, older than all memtables.
    tables: Runs,
}

impl Merge<'_> {
    fn next(&mut self, filled: (usize, usize)) -> Result<Option<(Bytes, Option<Bytes>)>> {
        let mut least: Option<&Bytes> = None;
        for source in &mut self.memory {
            if let Some((key, _)) = source.peek(self.to, filled)
                && least.is_none_or(|least| key < least)
            {
                least = Some(key);
            }
        }
        let Some(least) = least.cloned() else { return self.tables.next() };
        match self.tables.peek()?.map(|key| key.cmp(&least[..])) {
            Some(std::cmp::Ordering::Less) => return self.tables.next(),
            Some(std::cmp::Ordering::Equal) => drop(self.tables.next()?),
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

/// Returns a page of a scan. The caller must take `dropped` first, then `memory` (newest first), then `view`.
/// In another order, the page may lack entries that were just flushed, or show data of a dropped range.
pub(super) fn page(
    memory: Vec<Arc<MemoryTable>>,
    view: &View,
    dropped: &[Drop],
    (from, to): (&[u8], &[u8]),
    (items_max, bytes_max): (usize, usize),
) -> Result<ScanPage> {
    let source = |table| Source {
        table,
        chunk: VecDeque::new(),
        from: Bound::Included(Bytes::copy_from_slice(from)),
        read: 0,
        done: false,
    };
    let mut memory: Vec<Source> = memory.into_iter().map(source).collect();
    memory.retain_mut(|source| source.peek(to, (0, items_max)).is_some());
    let mut merge = Merge { to, memory, tables: view.range(from, to)? };
    let mut page = ScanPage { items: Vec::with_capacity(items_max.min(CHUNK.1)), more: false };
    let mut bytes = 0;
    while let Some((key, value)) = merge.next((page.items.len(), items_max - page.items.len()))? {
        let Some(value) = value else { continue };
        if dropped.iter().any(|range| range.covers(&key)) {
            continue;
        }
        if page.items.len() >= items_max || (bytes >= bytes_max && !page.items.is_empty()) {
            page.more = true;
            break;
        }
        bytes += key.len() + value.len();
        page.more = value.len() >= LARGE_BYTES && (bytes >= bytes_max || page.items.len() + 1 >= items_max);
        page.items.push((key, value));
        if page.more {
            break;
        }
    }
    Ok(page)
}
