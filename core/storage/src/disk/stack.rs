//! The memtables of an engine: the active one, and sealed ones that wait for a flush.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::table::{MemoryTable, hash};

/// The size of a memtable with the smallest `memory_bytes` that is a bound.
const WEIGHED_BYTES_MIN: u64 = 4 << 20;

/// All memtables.
#[derive(Debug)]
pub(super) struct Stack {
    pub(super) active: Arc<MemoryTable>,
    /// Oldest first.
    pub(super) sealed: VecDeque<Arc<MemoryTable>>,
}

impl Stack {
    pub(super) fn new() -> Self {
        Self {
            active: Arc::new(MemoryTable::new()),
            sealed: VecDeque::new(),
        }
    }

    /// Returns the newest value or tombstone of a key, or `None` if no memtable has one.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let hash = hash(key);
        self.active.get(hash, key).or_else(|| {
            self.sealed
                .iter()
                .rev()
                .find_map(|table| table.get(hash, key))
        })
    }

    /// All memtables, newest first.
    pub(super) fn newest_first(&self) -> impl Iterator<Item = &Arc<MemoryTable>> {
        std::iter::once(&self.active).chain(self.sealed.iter().rev())
    }

    /// Seals the active memtable and starts a new one.
    pub(super) fn seal(&mut self) {
        let sealed = std::mem::replace(&mut self.active, Arc::new(MemoryTable::new()));
        self.sealed.push_back(sealed);
    }

    /// The number of sealed memtables. One that a large batch has overfilled counts as several.
    pub(super) fn sealed_weight(&self, memtable_bytes: u64) -> usize {
        let unit = memtable_bytes.max(WEIGHED_BYTES_MIN);
        let weight: u64 = self
            .sealed
            .iter()
            .map(|table| (table.bytes() / unit).max(1))
            .sum();
        usize::try_from(weight).unwrap_or(usize::MAX)
    }

    /// Total memory use in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.newest_first().map(|table| table.bytes()).sum()
    }
}
