//! A memtable: the newest version of each key, hashed for lookups and sorted for scans and flushes. Deletes
//! are stored as tombstones, because older versions may be on disk. A writer locks the shards of its batch
//! before it appends to the log, so both have the same order of writes.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use hashbrown::HashTable;
use ringkeep_base::buffer;
use ringkeep_base::sync::{Mutex, MutexGuard};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::Batch;
use crate::engine::Part;
use crate::engine::{Lsn, Operation};
use crate::key::DATA;
use crate::tree_key::TreeKey;

/// Enough shards for little lock contention, few enough to keep an empty table small.
const SHARDS: usize = u32::BITS as usize;
/// New keys that are collected before they are sorted. Sorting in groups saves most writes a lookup in a tree
/// that does not fit the CPU cache. Scans sort the rest first.
const UNORDERED_MAX: usize = 256;
/// Estimated overhead of an entry: its slot, its key in the index, and an allocation.
const ENTRY_BYTES: usize = 144;
/// A value up to this size is stored after its key, and readers copy it. That takes less time than a reference
/// count, which is one more place in memory that the CPU has to fetch.
const INLINE_BYTES_MAX: usize = 256;
/// From this size on, a memtable shares a value with its writer and with the queues to other nodes. The value may keep
/// its message in memory, but little else is in a message with such a value.
const SHARED_BYTES_MIN: usize = 512 << 10;
/// Tombstones of each shard in a sample.
const SAMPLED: usize = 8;

/// A key with its value, or `None` for a tombstone.
pub(crate) type Entry = (Bytes, Option<Bytes>);

/// One page of entries in key order.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The entries. Keys removed during the read are missing, so a page may be short or empty before the end.
    pub(crate) entries: Vec<Entry>,
    /// The next page continues after this key. `None` at the end of the range.
    pub(crate) after: Option<Bytes>,
}

/// The newest version of a key.
#[derive(Debug)]
struct Slot {
    hash: u64,
    /// The key, followed by the value if that is small.
    bytes: Box<[u8]>,
    key_bytes: usize,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Tombstone,
    Inline,
    Large(Box<Bytes>),
    /// An edited value. It was not replayed, so it is in the segment of the log that this table writes to.
    Base(Box<Bytes>),
}

/// A change on its way into a slot.
#[derive(Clone, Copy)]
enum Change<'a> {
    Delete,
    /// The value may be a slice of a much larger buffer.
    Copy(&'a [u8]),
    Share(&'a Bytes),
    Edit(&'a [u8]),
}

impl<'a> Change<'a> {
    fn of(operation: Operation<'a>) -> Self {
        match (operation.value, operation.part) {
            (None, _) => Self::Delete,
            (_, Some(Part::Edited(value))) => Self::Edit(value),
            (_, Some(Part::Shared(value))) if value.len() >= SHARED_BYTES_MIN => Self::Share(value),
            (Some(value), _) => Self::Copy(value),
        }
    }
}

impl Slot {
    fn new(hash: u64, key: &[u8], change: Change<'_>) -> Self {
        let (value, inline) = match change {
            Change::Delete => (Value::Tombstone, &[][..]),
            Change::Copy(value) if value.len() <= INLINE_BYTES_MAX => (Value::Inline, value),
            Change::Copy(value) => (Value::Large(Box::new(buffer::copy(value))), &[][..]),
            Change::Edit(value) => (Value::Base(Box::new(buffer::copy(value))), &[][..]),
            Change::Share(value) => (Value::Large(Box::new(value.clone())), &[][..]),
        };
        Self {
            hash,
            bytes: [key, inline].concat().into(),
            key_bytes: key.len(),
            value,
        }
    }

    fn has_key(&self, hash: u64, key: &[u8]) -> bool {
        self.hash == hash && self.key() == key
    }

    fn key(&self) -> &[u8] {
        let (key, _) = self.bytes.split_at(self.key_bytes);
        key
    }

    fn inline(&self) -> &[u8] {
        let (_, inline) = self.bytes.split_at(self.key_bytes);
        inline
    }

    fn value(&self) -> Option<Bytes> {
        match &self.value {
            Value::Tombstone => None,
            Value::Inline => Some(Bytes::copy_from_slice(self.inline())),
            Value::Large(value) | Value::Base(value) => Some(Bytes::clone(value)),
        }
    }

    /// Replaces the value, in place if its size stays the same.
    fn replace(&mut self, key: &[u8], change: Change<'_>) {
        let (_, inline) = self.bytes.split_at_mut(self.key_bytes);
        match (&mut self.value, change) {
            (Value::Inline, Change::Copy(value)) if value.len() == inline.len() => {
                inline.copy_from_slice(value);
            }
            (Value::Base(old), Change::Edit(value)) => **old = buffer::copy(value),
            (Value::Large(old), Change::Copy(value)) if value.len() > INLINE_BYTES_MAX => {
                **old = buffer::copy(value);
            }
            _ => *self = Self::new(self.hash, key, change),
        }
    }

    fn value_bytes(&self) -> usize {
        match &self.value {
            Value::Large(value) | Value::Base(value) => value.len(),
            _ => self.bytes.len() - self.key_bytes,
        }
    }

    /// Approximate memory use in bytes.
    fn size(&self) -> u64 {
        let indexed = if self.key_bytes > TreeKey::INLINE_BYTES {
            self.key_bytes
        } else {
            0
        };
        (ENTRY_BYTES + self.key_bytes + self.value_bytes() + indexed) as u64
    }
}

type Shard = HashTable<Slot>;

#[derive(Debug, Default)]
struct Index {
    ordered: BTreeSet<TreeKey>,
    /// User data keys that are not in `ordered` yet.
    unordered: Vec<TreeKey>,
}

impl Index {
    fn add(&mut self, key: &[u8]) {
        // Metadata keys are few, and the node scans them right after it starts, so sort them at once.
        if key < &[DATA][..] {
            self.ordered.insert(TreeKey::new(key));
        } else {
            self.unordered.push(TreeKey::new(key));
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
pub(crate) fn hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

fn shard_of(hash: u64) -> usize {
    // The lowest and highest bits select the slot within the shard.
    usize::try_from(hash >> 40).unwrap_or_default() % SHARDS
}

/// A memtable.
#[derive(Debug)]
pub(crate) struct MemoryTable {
    shards: [Mutex<Shard>; SHARDS],
    index: Mutex<Index>,

    bytes: AtomicU64,
    /// The number of deletes so far, and the bytes of this table that they have freed. The log still has those.
    deletes: AtomicU64,
    freed: AtomicU64,
    /// Whether a range was dropped while this table was active.
    pub(super) has_dropped: AtomicBool,
    last: AtomicU64,
}

/// The locked shards of a batch.
pub(super) struct Locked<'a> {
    table: &'a MemoryTable,
    hashes: SmallVec<u64, 4>,
    /// One bit for each locked shard.
    numbers: u32,
    /// In the order of the shards.
    guards: SmallVec<MutexGuard<'a, Shard>, 4>,
}

impl MemoryTable {
    pub(crate) fn new() -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::new(Shard::new())),
            index: Mutex::default(),
            bytes: AtomicU64::new(0),
            deletes: AtomicU64::new(0),
            freed: AtomicU64::new(0),
            has_dropped: AtomicBool::new(false),
            last: AtomicU64::new(0),
        }
    }

    /// Approximate memory use in bytes, including overhead.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The number of deletes and dropped ranges so far.
    pub(super) fn deletes(&self) -> u64 {
        self.deletes.load(Ordering::Relaxed)
    }

    /// The size of the values that were first put into this table, and then deleted.
    pub(super) fn freed_bytes(&self) -> u64 {
        self.freed.load(Ordering::Relaxed)
    }

    /// The keys of some tombstones, chosen by their hashes, each with the number that it stands for.
    pub(super) fn sample_tombstones(&self) -> Vec<(Bytes, u64)> {
        let mut sample = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let tombstones = || {
                shard
                    .iter()
                    .filter(|slot| matches!(slot.value, Value::Tombstone))
            };
            let weight = tombstones().count().div_ceil(SAMPLED).max(1);
            let keys = tombstones()
                .step_by(weight)
                .map(|slot| Bytes::copy_from_slice(&slot.bytes));
            sample.extend(keys.map(|key| (key, weight as u64)));
        }
        sample
    }

    /// Returns once the writers that have locked their shards have inserted their batches.
    pub(super) fn wait_for_writers(&self) {
        for shard in &self.shards {
            drop(shard.lock());
        }
    }

    /// The last batch in this table.
    pub(super) fn last(&self) -> Lsn {
        Lsn(self.last.load(Ordering::Acquire))
    }

    /// Returns the value or tombstone of a key, or `None` if the table has neither.
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<Option<Bytes>> {
        self.look(hash, key, Slot::value)
    }

    fn look<T>(&self, hash: u64, key: &[u8], look: impl FnOnce(&Slot) -> T) -> Option<T> {
        let shard = self.shards.get(shard_of(hash))?.lock();
        shard.find(hash, |slot| slot.has_key(hash, key)).map(look)
    }

    /// Locks the shards of a batch, in ascending order to prevent deadlocks.
    pub(super) fn lock(&self, batch: &Batch) -> Locked<'_> {
        let mut hashes = SmallVec::with_capacity(batch.len());
        let mut numbers = 0_u32;
        for operation in batch.operations() {
            let hash = hash(operation.key);
            hashes.push(hash);
            numbers |= 1 << shard_of(hash);
        }
        let mut guards = SmallVec::with_capacity(batch.len().min(SHARDS));
        let mut left = numbers;
        while let Some(shard) = self.shards.get(left.trailing_zeros() as usize) {
            guards.push(shard.lock());
            // Clears the lowest bit.
            left &= left - 1;
        }
        Locked {
            table: self,
            hashes,
            numbers,
            guards,
        }
    }

    /// Applies a change to a table that has all data, so that a delete needs no tombstone. Returns the size of the former value.
    pub(crate) fn replace(&self, key: &[u8], value: Option<&[u8]>) -> Option<usize> {
        let hash = hash(key);
        let mut shard = self.shards.get(shard_of(hash))?.lock();
        if let Some(value) = value {
            // A shared value could keep the rest of its message in memory for good.
            let change = Change::Copy(value);
            let former = shard
                .find(hash, |slot| slot.has_key(hash, key))
                .map(Slot::value_bytes);
            if self.insert(&mut shard, hash, key, change) {
                self.index.lock().settle();
            }
            return former;
        }
        let (former, _) = shard
            .find_entry(hash, |slot| slot.has_key(hash, key))
            .ok()?
            .remove();
        if shard.len() < shard.capacity() / 8 {
            shard.shrink_to_fit(|slot| slot.hash);
        }
        self.bytes.fetch_sub(former.size(), Ordering::Relaxed);
        let mut index = self.index.lock();
        index.settle();
        index.ordered.remove(&TreeKey::new(key));
        Some(former.value_bytes())
    }

    /// Inserts a change from the log. Only for recovery, which is single-threaded.
    pub(super) fn replay(&self, lsn: Lsn, key: &[u8], value: Option<&[u8]>) {
        let hash = hash(key);
        if let Some(shard) = self.shards.get(shard_of(hash)) {
            let change = value.map_or(Change::Delete, Change::Copy);
            self.insert(&mut shard.lock(), hash, key, change);
        }
        self.last.fetch_max(lsn.0, Ordering::AcqRel);
    }

    /// Records that the table includes this batch, even if the batch changed nothing.
    pub(super) fn cover(&self, lsn: Lsn) {
        self.last.fetch_max(lsn.0, Ordering::AcqRel);
    }

    /// Inserts a version. Returns true if it is time to sort new keys.
    fn insert(&self, shard: &mut Shard, hash: u64, key: &[u8], change: Change<'_>) -> bool {
        let is_delete = matches!(change, Change::Delete);
        if is_delete {
            self.deletes.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(slot) = shard.find_mut(hash, |slot| slot.has_key(hash, key)) {
            let before = slot.size();
            slot.replace(key, change);
            if is_delete {
                self.freed
                    .fetch_add(before - slot.size(), Ordering::Relaxed);
            }
            self.bytes
                // For a smaller slot, the addition wraps around and subtracts.
                .fetch_add(slot.size().wrapping_sub(before), Ordering::Relaxed);
            return false;
        }
        let slot = Slot::new(hash, key, change);
        self.bytes.fetch_add(slot.size(), Ordering::Relaxed);
        shard.insert_unique(hash, slot, |slot| slot.hash);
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
    pub(crate) fn page(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, max: usize) -> Page {
        // One copy of all keys. References to each would take longer, as they are spread over the memory.
        let mut keys = Vec::new();
        let mut ends = Vec::new();
        {
            let mut index = self.index.lock();
            index.settle_before(to);
            for key in index.ordered.range::<[u8], _>((from, to)).take(max) {
                keys.extend_from_slice(key.bytes());
                ends.push(keys.len());
            }
        }
        let keys = Bytes::from(keys);
        let mut page = Page {
            entries: Vec::with_capacity(ends.len()),
            after: None,
        };
        // Small values share allocations, too.
        let mut space = BytesMut::new();
        let mut start = 0;
        for (index, &end) in ends.iter().enumerate() {
            let key = keys.slice(start..end);
            start = end;
            let remaining = ends.len() - index;
            if remaining == 1 && ends.len() == max {
                page.after = Some(key.clone());
            }
            let value = self.look(hash(&key), &key, |slot| {
                let Value::Inline = slot.value else {
                    return slot.value();
                };
                if space.capacity() < slot.inline().len() {
                    space = BytesMut::with_capacity(slot.inline().len() * remaining);
                }
                space.extend_from_slice(slot.inline());
                Some(space.split().freeze())
            });
            if let Some(value) = value {
                page.entries.push((key, value));
            }
        }
        page
    }

    /// Frees the entries of a dropped range.
    pub(super) fn remove_range(&self, from: &[u8], to: &[u8]) {
        let mut removed = 0;
        let keys: Vec<TreeKey> = {
            let mut index = self.index.lock();
            index.settle();
            let bounds = (Bound::Included(from), Bound::Excluded(to));
            let keys = index.ordered.range::<[u8], _>(bounds).cloned();
            let keys: Vec<_> = keys.collect();
            for key in &keys {
                index.ordered.remove(key);
            }
            keys
        };
        for key in &keys {
            let hash = hash(key.bytes());
            let Some(shard) = self.shards.get(shard_of(hash)) else {
                continue;
            };
            if let Ok(found) = shard
                .lock()
                .find_entry(hash, |slot| slot.has_key(hash, key.bytes()))
            {
                let (slot, _) = found.remove();
                removed += slot.size();
            }
        }
        self.bytes.fetch_sub(removed, Ordering::Relaxed);
        self.freed.fetch_add(removed, Ordering::Relaxed);
        self.has_dropped.store(true, Ordering::Relaxed);
        self.deletes.fetch_add(1, Ordering::Relaxed);
    }
}

impl Locked<'_> {
    /// Inserts a batch that the log has accepted as `lsn`, which makes it visible.
    pub(super) fn insert(mut self, lsn: Lsn, batch: &Batch) {
        let mut should_sort = false;
        for (operation, hash) in batch.operations().zip(&self.hashes) {
            let guard = self.guard_of(*hash);
            let Some(shard) = self.guards.get_mut(guard) else {
                unreachable!("lock took the shard of every operation");
            };
            should_sort |= self
                .table
                .insert(shard, *hash, operation.key, Change::of(operation));
        }
        if should_sort {
            // Sort twice as many keys as were added, to reduce the backlog from recovery.
            self.table.order_some(2 * UNORDERED_MAX);
        }
        self.table.last.fetch_max(lsn.0, Ordering::AcqRel);
    }

    /// The value of a key of the batch, if a delta may refer to it.
    pub(super) fn base_of(&self, key: &[u8]) -> Option<&Bytes> {
        let hash = hash(key);
        let shard = self.guards.get(self.guard_of(hash))?;
        match &shard.find(hash, |slot| slot.has_key(hash, key))?.value {
            Value::Base(value) => Some(value),
            _ => None,
        }
    }

    fn guard_of(&self, hash: u64) -> usize {
        let earlier = self.numbers & ((1 << shard_of(hash)) - 1);
        earlier.count_ones() as usize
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
        let page = table
            .page(Bound::Excluded(&3_u32.to_be_bytes()), Bound::Unbounded, 3)
            .entries;
        let keys: Vec<_> = page.iter().map(|(key, _)| key.to_vec()).collect();
        assert_eq!(
            keys,
            [4_u32, 5, 6].map(|number| number.to_be_bytes().to_vec())
        );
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
        assert_eq!(
            table
                .page(Bound::Unbounded, Bound::Unbounded, 1_000)
                .entries
                .len(),
            50
        );
        assert_eq!(
            table.get(hash(&10_u32.to_be_bytes()), &10_u32.to_be_bytes()),
            None
        );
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

    #[test]
    fn a_large_value_is_shared_and_a_small_slice_of_it_is_copied() {
        let large = Bytes::from(vec![7; 1_000_000]);
        for (value, is_shared) in [(large.clone(), true), (large.slice(..10_000), false)] {
            let table = MemoryTable::new();
            let mut puts = Batch::new();
            puts.put(Bytes::from("key"), value);
            table.lock(&puts).insert(Lsn(1), &puts);
            let stored = table.get(hash(b"key"), b"key").unwrap().unwrap();
            assert_eq!(stored.as_ptr() == large.as_ptr(), is_shared);
        }
    }
}
