//! The entries of a sealed memtable in key order, as a flush writes them. Values in dropped ranges are left out.

use std::cell::Cell;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::dropped::Dropped;
use super::table::{Entry, MemoryTable, hash};

/// Entries read from the memtable at a time.
const CHUNK: usize = 256;

/// Iterator over the entries to flush.
pub(super) struct Entries<'a> {
    table: &'a MemoryTable,
    /// Newer memtables, only on a full disk. Keys that they contain are skipped: the newer versions are still in the log.
    newer: Vec<Arc<MemoryTable>>,
    dropped: &'a Dropped,
    /// Set once an entry was left out.
    has_skipped: &'a Cell<bool>,
    chunk: std::vec::IntoIter<Entry>,
    after: Option<Bytes>,
    done: bool,
}

impl<'a> Entries<'a> {
    pub(super) fn of(
        table: &'a MemoryTable,
        mut newer: Vec<Arc<MemoryTable>>,
        dropped: &'a Dropped,
        has_skipped: &'a Cell<bool>,
    ) -> Self {
        newer.retain(|other| !std::ptr::eq(&raw const **other, table));
        Self {
            table,
            newer,
            dropped,
            has_skipped,
            chunk: Vec::new().into_iter(),
            after: None,
            done: false,
        }
    }
}

impl Iterator for Entries<'_> {
    type Item = (Bytes, Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.chunk.next() {
                let is_replaced = || {
                    let hash = hash(&key);
                    self.newer
                        .iter()
                        .any(|newer| newer.get(hash, &key).is_some())
                };
                let is_dropped = value.is_some() && self.dropped.covers(&key);
                if is_dropped || (!self.newer.is_empty() && is_replaced()) {
                    self.has_skipped.set(true);
                    continue;
                }
                return Some((key, value));
            }
            if self.done {
                return None;
            }
            let from = self
                .after
                .as_deref()
                .map_or(Bound::Unbounded, Bound::Excluded);
            let page = self.table.page(from, Bound::Unbounded, CHUNK);
            self.done = page.after.is_none();
            self.after = page.after;
            self.chunk = page.entries.into_iter();
        }
    }
}
