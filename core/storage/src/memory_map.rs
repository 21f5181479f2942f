//! The map in which an engine in memory keeps its data, and the changes to it. It is a memtable without tombstones.

use std::ops::Bound;

use bytes::Bytes;

use super::engine::Batch;
use crate::disk::table::{MemoryTable, hash};

/// The most entries that are read from the table at a time.
const PAGE_ITEMS_MAX: usize = 64;
/// The memory of an entry beyond the estimate of its table, whose slots are half empty after they have doubled.
const SPARE_BYTES: u64 = 16;

#[derive(Clone, Debug)]
pub(super) enum PendingWrite {
    Batch(Batch),
    Drop(Bytes, Bytes),
}

#[derive(Debug)]
pub(super) struct Map {
    table: Box<MemoryTable>,
    count: u64,
    /// The size of all keys and values.
    pub(super) bytes: u64,
}

impl Map {
    pub(super) fn new() -> Self {
        Self {
            table: Box::new(MemoryTable::new()),
            count: 0,
            bytes: 0,
        }
    }

    /// The approximate memory of all entries.
    pub(super) fn memory(&self) -> u64 {
        self.table.bytes() + self.count * SPARE_BYTES
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.table.get(hash(key), key)?
    }

    /// The entries from a key on, in order. The caller expects to need this many.
    pub(super) fn range<'a>(
        &'a self,
        from: &[u8],
        to: Bound<&'a [u8]>,
        expected: usize,
    ) -> impl Iterator<Item = (Bytes, Bytes)> + use<'a> {
        let items = expected.clamp(1, PAGE_ITEMS_MAX);
        let mut next = Some(Bound::Included(Bytes::copy_from_slice(from)));
        let pages = std::iter::from_fn(move || {
            let page = self
                .table
                .page(next.take()?.as_ref().map(|key| &**key), to, items);
            next = page.after.map(Bound::Excluded);
            Some(page.entries)
        });
        pages
            .flatten()
            .filter_map(|(key, value)| Some((key, value?)))
    }

    pub(super) fn apply(&mut self, write: &PendingWrite) {
        match write {
            PendingWrite::Batch(batch) => {
                for operation in batch.operations() {
                    self.change(operation.key, operation.value);
                }
            }
            PendingWrite::Drop(from, to) => {
                let keys: Vec<_> = self
                    .range(from, Bound::Excluded(to), usize::MAX)
                    .map(|(key, _)| key)
                    .collect();
                for key in &keys {
                    self.change(key, None);
                }
            }
        }
    }

    fn change(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let Some(value) = value {
            self.count += 1;
            self.bytes += (key.len() + value.len()) as u64;
        }
        if let Some(former) = self.table.replace(key, value) {
            self.count -= 1;
            self.bytes -= (key.len() + former) as u64;
        }
    }
}

impl Clone for Map {
    fn clone(&self) -> Self {
        let mut copy = Self::new();
        for (key, value) in self.range(&[], Bound::Unbounded, usize::MAX) {
            copy.change(&key, Some(&value));
        }
        copy
    }
}
