//! A memtable: the newest version of each key, hashed for lookups and sorted for scans and flushes. Deletes
//! are stored as tombstones, because older versions may be on disk. A writer locks the shards of its batch
//! before it appends to the log, so both have the same order of writes.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hashbrown::HashTable;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::{Lsn, Operation};
use crate::key::DATA;

/// Enough shards for little lock contention, few enough to keep an empty table small.
const SHARDS: usize = 32;
/// New keys that are collected before they are sorted. Sorting in groups saves most writes a lookup in a tree
/// that does not fit the CPU cache. Scans sort the rest first.
const UNORDERED_MAX: usize = 256;
/// Estimated overhead of an entry: two references to the key, the value's header, allocations.
const ENTRY_BYTES: usize = 112;

/// A key with its value, or `None` for a tombstone.
pub(super) type Entry = (Bytes, Option<Bytes>);

/// One page of entries in key order.
#[derive(Debug, Default)]
pub(super) struct Page {
    /// The entries. Keys removed during the read are missing, so a page may be short or empty before the end.
    pub(super) entries: Vec<Entry>,
    /// The next page continues after this key. `None` at the end of the range.
    pub(super) after: Option<Bytes>,
}

#[derive(Debug)]
struct Slot {
    key: Arc<[u8]>,
    value: Option<Bytes>,
}

type Shard = HashTable<Slot>;

#[derive(Debug, Default)]
struct Index {
    ordered: BTreeSet<Arc<[u8]>>,
    /// User data keys that are not in `ordered` yet.
    unordered: Vec<Arc<[u8]>>,
}

impl Index {
    fn add(&mut self, key: Arc<[u8]>) {
        // Metadata keys are few, and the node scans them right after it starts, so sort them at once.
        if *key < [DATA][..] {
            self.ordered.insert(key);
        } else {
            self.unordered.push(key);
        }
    }

    fn settle(&mut self) {
        self.ordered.extend(self.unordered.drain(..));
    }

    fn settle_before(&mut self, to: Bound<&[u8]>) {
        let below_data = matches!(to, Bound::Excluded(to) if to <= &[DATA][..]);
        if !below_data {
            self.settle();
        }
    }
}

/// Hash that selects the shard and the slot.
pub(super) fn hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

fn shard_of(hash: u64) -> usize {
    // The lowest and highest bits select the slot within the shard.
    usize::try_from(hash >> 40).unwrap_or_default() % SHARDS
}

/// A memtable.
#[derive(Debug)]
pub(super) struct MemoryTable {
    shards: [Mutex<Shard>; SHARDS],
    index: Mutex<Index>,
    bytes: AtomicU64,
    last: AtomicU64,
}

/// The locked shards of a batch.
pub(super) struct Locked<'a> {
    table: &'a MemoryTable,
    hashes: SmallVec<[u64; 4]>,
    guards: SmallVec<[(usize, MutexGuard<'a, Shard>); 4]>,
}

impl MemoryTable {
    pub(super) fn new() -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::new(Shard::new())),
            index: Mutex::default(),
            bytes: AtomicU64::new(0),
            last: AtomicU64::new(0),
        }
    }

    /// Approximate memory use in bytes, including overhead.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The last batch in this table.
    pub(super) fn last(&self) -> Lsn {
        Lsn(self.last.load(Ordering::Acquire))
    }

    /// Returns the value or tombstone of a key, or `None` if the table has neither.
    pub(super) fn get(&self, hash: u64, key: &[u8]) -> Option<Option<Bytes>> {
        let shard = self.shards.get(shard_of(hash))?.lock();
        shard.find(hash, |slot| *slot.key == *key).map(|slot| slot.value.clone())
    }

    /// Locks the shards of these operations, in ascending order to prevent deadlocks.
    pub(super) fn lock(&self, operations: &[Operation]) -> Locked<'_> {
        let hashes: SmallVec<[u64; 4]> = operations.iter().map(|operation| hash(&operation.key)).collect();
        let mut numbers: SmallVec<[usize; 4]> = hashes.iter().map(|hash| shard_of(*hash)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        let guards = numbers
            .into_iter()
            .filter_map(|number| Some((number, self.shards.get(number)?.lock())))
            .collect();
        Locked { table: self, hashes, guards }
    }

    /// Inserts a change from the log. Only for recovery, which is single-threaded.
    pub(super) fn replay(&self, lsn: Lsn, key: &[u8], value: Option<&[u8]>) {
        let hash = hash(key);
        if let Some(shard) = self.shards.get(shard_of(hash)) {
            self.insert(&mut shard.lock(), hash, key, value.map(Bytes::copy_from_slice));
        }
        self.last.fetch_max(lsn.0, Ordering::AcqRel);
    }

    /// Records that the table includes this batch, even if the batch changed nothing.
    pub(super) fn cover(&self, lsn: Lsn) {
        self.last.fetch_max(lsn.0, Ordering::AcqRel);
    }

    /// Inserts a version. Returns true if it is time to sort new keys.
    fn insert(&self, shard: &mut Shard, hash: u64, key: &[u8], value: Option<Bytes>) -> bool {
        let size = value.as_ref().map_or(0, Bytes::len) as u64;
        if let Some(slot) = shard.find_mut(hash, |slot| *slot.key == *key) {
            let before = slot.value.as_ref().map_or(0, Bytes::len) as u64;
            slot.value = value;
            self.bytes.fetch_add(size.wrapping_sub(before), Ordering::Relaxed);
            return false;
        }
        let key: Arc<[u8]> = Arc::from(key);
        self.bytes.fetch_add(size + (key.len() + ENTRY_BYTES) as u64, Ordering::Relaxed);
        shard.insert_unique(hash, Slot { key: key.clone(), value }, |slot| self::hash(&slot.key));
        let mut index = self.index.lock();
        index.add(key);
        index.unordered.len() % UNORDERED_MAX == UNORDERED_MAX - 1
    }

    /// Sorts up to `max` new keys. Returns false if none are left.
    pub(super) fn order_some(&self, max: usize) -> bool {
        let mut index = self.index.lock();
        let rest = index.unordered.len().saturating_sub(max);
        let some = index.unordered.split_off(rest);
        index.ordered.extend(some);
        rest > 0
    }

    /// Returns at most `max` entries between `from` and `to`.
    pub(super) fn page(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, max: usize) -> Page {
        // One copy of all keys. References to each would take longer, as they are spread over the memory.
        let (mut keys, mut ends) = (Vec::new(), Vec::new());
        {
            let mut index = self.index.lock();
            index.settle_before(to);
            for key in index.ordered.range::<[u8], _>((from, to)).take(max) {
                keys.extend_from_slice(key);
                ends.push(keys.len());
            }
        }
        let (keys, is_full, mut start) = (Bytes::from(keys), ends.len() == max, 0);
        let mut page = Page { entries: Vec::with_capacity(ends.len()), after: None };
        for end in ends {
            let key = keys.slice(start..end);
            start = end;
            if is_full && end == keys.len() {
                page.after = Some(key.clone());
            }
            if let Some(value) = self.get(hash(&key), &key) {
                page.entries.push((key, value));
            }
        }
        page
    }

    /// Removes all entries with `from <= key < to`, without tombstones.
    pub(super) fn remove_range(&self, from: &[u8], to: &[u8]) {
        let mut removed = 0;
        let keys: Vec<Arc<[u8]>> = {
            let mut index = self.index.lock();
            index.settle();
            let bounds = (Bound::Included(from), Bound::Excluded(to));
            let keys: Vec<_> = index.ordered.range::<[u8], _>(bounds).cloned().collect();
            for key in &keys {
                index.ordered.remove(key);
            }
            keys
        };
        for key in keys {
            let hash = hash(&key);
            let Some(shard) = self.shards.get(shard_of(hash)) else { continue };
            if let Ok(found) = shard.lock().find_entry(hash, |slot| slot.key == key) {
                let (slot, _) = found.remove();
                removed += (key.len() + ENTRY_BYTES + slot.value.map_or(0, |value| value.len())) as u64;
            }
        }
        self.bytes.fetch_sub(removed, Ordering::Relaxed);
    }
}

impl Locked<'_> {
    /// Inserts a batch that the log has accepted as `lsn`, which makes it visible.
    pub(super) fn insert(mut self, lsn: Lsn, operations: &[Operation]) {
        let mut crowded = false;
        for (operation, hash) in operations.iter().zip(&self.hashes) {
            let number = shard_of(*hash);
            let Some((_, shard)) = self.guards.iter_mut().find(|(locked, _)| *locked == number) else {
                unreachable!("lock took the shard of every operation");
            };
            // Copy: the value may be a slice of a much larger network buffer.
            let value = operation.value.as_ref().map(|value| Bytes::copy_from_slice(value));
            crowded |= self.table.insert(shard, *hash, &operation.key, value);
        }
        if crowded {
            // Sort twice as many keys as were added, to reduce the backlog from recovery.
            self.table.order_some(2 * UNORDERED_MAX);
        }
        self.table.last.fetch_max(lsn.0, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(count: u32) -> MemoryTable {
        let table = MemoryTable::new();
        for number in (0..count).rev() {
            table.replay(Lsn(1), &number.to_be_bytes(), Some(b"value"));
        }
        table
    }

    #[test]
    fn pages_are_in_key_order_and_see_the_newest_value() {
        let table = filled(1_000);
        table.replay(Lsn(2), &5_u32.to_be_bytes(), None);
        table.replay(Lsn(3), &6_u32.to_be_bytes(), Some(b"new"));
        let page = table.page(Bound::Excluded(&3_u32.to_be_bytes()), Bound::Unbounded, 3).entries;
        let keys: Vec<_> = page.iter().map(|(key, _)| key.to_vec()).collect();
        assert_eq!(keys, [4_u32, 5, 6].map(|number| number.to_be_bytes().to_vec()));
        assert_eq!(page[1].1, None);
        assert_eq!(page[2].1.as_deref(), Some(&b"new"[..]));
        assert_eq!(table.last(), Lsn(3));
    }

    #[test]
    fn a_removed_range_leaves_nothing_and_gives_its_bytes_back() {
        let table = filled(100);
        let before = table.bytes();
        table.remove_range(&10_u32.to_be_bytes(), &60_u32.to_be_bytes());
        assert_eq!(table.bytes(), before / 2);
        assert_eq!(table.page(Bound::Unbounded, Bound::Unbounded, 1_000).entries.len(), 50);
        assert_eq!(table.get(hash(&10_u32.to_be_bytes()), &10_u32.to_be_bytes()), None);
    }

    #[test]
    fn overwriting_does_not_grow_the_table() {
        let table = filled(10);
        let before = table.bytes();
        for _ in 0..100 {
            table.replay(Lsn(9), &3_u32.to_be_bytes(), Some(b"other"));
        }
        assert_eq!(table.bytes(), before);
    }
}
