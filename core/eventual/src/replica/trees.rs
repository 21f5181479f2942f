//! The Merkle trees of the copies that this node holds as an owner, one per bucket. They follow every write
//! and are stored when the node closes. Missing or doubtful trees are rebuilt by a scan, page by page, while
//! writes continue. Until then the copy's hashes are unknown.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;

use super::changes::Checkpoints;
use super::copies::Copies;
use super::copies::CopyState;
use super::limits::Limits;
use super::merkle::{BITS_MAX, BITS_MIN, Forest, RecordChange, Region, Tree, short};
use super::page::PageQuery;
use super::store::Replica;
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId};
use ringkeep_base::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use ringkeep_causality::{RecordHash, encoding};
use ringkeep_engines::KeyBudget;
use std::sync::Arc;

/// Keys read per step of a build; writers of the copy wait that long.
const STEP_ITEMS: usize = 256;
/// Bytes of one step of a build.
const STEP_BYTES: usize = 256 << 10;
/// Depth of a tree under construction for a copy of unknown size: enough for 65,536 keys.
const BUILD_BITS: u8 = 12;

/// The trees of a node, by partition.
#[derive(Debug)]
pub struct Trees {
    copies: Arc<Copies>,
    slots: Vec<Slot>,
    /// Trees grow no deeper. Their leaves then get more keys.
    bits_max: u8,
    key_budget: Arc<KeyBudget>,
    /// Set when the trees are stored. Later writes are refused, as the stored trees would miss them.
    sealed: AtomicBool,
    built: AtomicU64,
    wanted: Notify,
}

#[derive(Debug, Default)]
struct Slot {
    /// Held shared by a writer until the trees include its record, and exclusively by a step of a build.
    gate: RwLock<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// How often the trees were discarded.
    doubts: u64,
    /// The copy that the trees describe. A copy with another generation was started later, and began empty.
    generation: CopyNumber,
    /// `None` if the trees are unknown.
    ready: Option<Forest>,
    build: Option<Build>,
    /// Whether the copy is getting tables, whose records the trees lack.
    lacks_tables: bool,
    checkpoints: Checkpoints,
}

/// A build in progress. Keys up to the cursor are counted, and writes to them update the count.
#[derive(Debug, Default)]
struct Build {
    cursor: Option<(BucketId, Bytes)>,
    forest: Forest,
}

/// The final trees of one copy.
pub(super) struct SealedForest {
    pub(super) partition: PartitionId,
    pub(super) generation: CopyNumber,
    pub(super) forest: Forest,
}

/// A summary of one bucket's tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TreeSummary {
    /// The bucket.
    pub bucket: BucketId,
    /// The tree's depth, in bits.
    pub bits: u8,
    /// The number of keys.
    pub keys: u64,
    /// The root hash.
    pub total: u128,
}

impl Trees {
    /// Creates the trees of existing copies from those that were stored. The others are unknown.
    pub(super) fn new(
        partitions: u32,
        limits: &Limits,
        copies: Arc<Copies>,
        mut stored: BTreeMap<PartitionId, (CopyNumber, Forest)>,
    ) -> Self {
        let slots: Vec<Slot> = (0..partitions).map(|_| Slot::default()).collect();
        for (partition, copy) in &copies.all() {
            if let Some(slot) = slots.get(usize::from(partition.0)) {
                let known = stored
                    .remove(partition)
                    .filter(|(generation, _)| *generation == copy.generation);
                let ready = known.map(|(_, forest)| forest);
                *slot.state.lock() = State {
                    generation: copy.generation,
                    ready,
                    ..State::default()
                };
            }
        }
        Self {
            copies,
            slots,
            bits_max: Tree::bits_within(limits.tree_bytes_max / u64::from(partitions.max(1))),
            key_budget: KeyBudget::new(
                usize::try_from(limits.unarchived_bytes_max).unwrap_or(usize::MAX),
            ),
            sealed: AtomicBool::new(false),
            built: AtomicU64::new(0),
            wanted: Notify::new(),
        }
    }

    fn slot(&self, partition: PartitionId) -> Option<&Slot> {
        self.slots.get(usize::from(partition.0))
    }

    /// Lets a writer in until it drops the guard.
    pub(super) fn enter(&self, partition: PartitionId) -> Result<Option<RwLockReadGuard<'_, ()>>> {
        let gate = self.slot(partition).map(|slot| slot.gate.read());
        if self.sealed.load(Ordering::Acquire) {
            return Err(Error::new(ErrorKind::Closed, "the node is closed"));
        }
        Ok(gate)
    }

    /// Like `enter`, but returns `None` instead of waiting or failing.
    pub(super) fn try_enter(&self, partition: PartitionId) -> Option<RwLockReadGuard<'_, ()>> {
        let gate = self.slot(partition)?.gate.try_read()?;
        if self.sealed.load(Ordering::Acquire) {
            return None;
        }
        Some(gate)
    }

    /// Updates the trees with a change that the engine has applied.
    pub(super) fn record_changed(&self, change: &RecordChange<'_>) {
        let Some(slot) = self.slot(change.partition) else {
            return;
        };
        let mut state = slot.state.lock();
        state.meet(change.generation);
        let followed = state.follow(change, &self.key_budget).unwrap_or(false);
        let tree = state
            .ready
            .as_ref()
            .and_then(|ready| ready.get(&change.bucket));
        let crowded = tree.is_some_and(|tree| tree.crowded(self.bits_max));
        if !followed {
            state.doubt();
        }
        if !followed || crowded {
            self.wanted.notify_one();
        }
    }

    /// Notes that records will enter a copy past its trees. These are not stored until `end_tables` has discarded them.
    pub(super) fn begin_tables(
        &self,
        partition: PartitionId,
        generation: CopyNumber,
    ) -> Result<()> {
        let _entered = self.enter(partition)?;
        if let Some(slot) = self.slot(partition) {
            let mut state = slot.state.lock();
            state.meet(generation);
            state.lacks_tables = true;
        }
        Ok(())
    }

    /// Returns false if the copy has got no table.
    pub(super) fn end_tables(&self, partition: PartitionId) -> bool {
        let Some(slot) = self.slot(partition) else {
            return false;
        };
        let mut state = slot.state.lock();
        if !state.lacks_tables {
            return false;
        }
        state.lacks_tables = false;
        state.doubt();
        self.wanted.notify_one();
        true
    }

    /// Discards a copy's trees because they may be wrong. They are rebuilt.
    pub fn doubt(&self, partition: PartitionId) {
        if let Some(slot) = self.slot(partition) {
            slot.state.lock().doubt();
        }
        self.wanted.notify_one();
    }

    /// Calls `look` with a partition's checkpoints, and with its trees if they are known. Writes to the copy wait
    /// meanwhile. Returns `None` if there is no such partition.
    pub(super) fn with_checkpoints<T>(
        &self,
        partition: PartitionId,
        look: impl FnOnce(&mut Checkpoints, Option<&Forest>) -> T,
    ) -> Option<T> {
        let held = self.held(partition)?;
        let state = &mut *self.slot(partition)?.state.lock();
        let Some(copy) = *held else {
            state.checkpoints.meet(None);
            return Some(look(&mut state.checkpoints, Some(&Forest::new())));
        };
        state.meet(copy.generation);
        Some(look(&mut state.checkpoints, state.ready.as_ref()))
    }

    /// Discards the checkpoints of a bucket whose records belong to other nodes.
    pub(super) fn hand_over(&self, partition: PartitionId, bucket: BucketId) {
        if let Some(slot) = self.slot(partition) {
            slot.state.lock().checkpoints.hand_over(bucket);
        }
    }

    /// Locks a copy's trees, if they are known.
    fn ready(&self, partition: PartitionId, copy: CopyState) -> Option<MutexGuard<'_, State>> {
        let mut state = self.slot(partition)?.state.lock();
        state.meet(copy.generation);
        state.ready.is_some().then_some(state)
    }

    /// Removes a bucket and its tree from a copy. There must be no more writes to the bucket.
    pub(super) fn drop_bucket(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        remove: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let Some(slot) = self.slot(partition) else {
            return remove();
        };
        // Exclusive, as a build may be reading this bucket.
        let _alone = slot.gate.write();
        remove()?;
        let mut state = slot.state.lock();
        if let Some(ready) = &mut state.ready {
            ready.remove(&bucket);
        }
        if let Some(build) = &mut state.build {
            build.forest.remove(&bucket);
        }
        state.checkpoints.drop_bucket(bucket);
        Ok(())
    }

    /// Refuses all further writes and returns the final trees.
    pub(super) fn seal(&self) -> Vec<SealedForest> {
        self.sealed.store(true, Ordering::Release);
        let mut sealed = Vec::new();
        for (number, slot) in (0..=u16::MAX).zip(&self.slots) {
            let _alone = slot.gate.write();
            let mut state = slot.state.lock();
            if let Some(forest) = state.ready.take()
                && !state.lacks_tables
            {
                let partition = PartitionId(number);
                sealed.push(SealedForest {
                    partition,
                    generation: state.generation,
                    forest,
                });
            }
        }
        sealed
    }

    /// Locks a copy's state, so that its generation cannot change.
    fn held(&self, partition: PartitionId) -> Option<RwLockReadGuard<'_, Option<CopyState>>> {
        self.copies.hold(partition).ok()
    }

    /// The root hash over some buckets of a copy. 0 if there is no copy, `None` if the trees are unknown.
    #[must_use]
    pub fn root(&self, partition: PartitionId, buckets: impl Fn(BucketId) -> bool) -> Option<u128> {
        let Some(held) = self.held(partition) else {
            return Some(0);
        };
        let Some(copy) = *held else { return Some(0) };
        let state = self.ready(partition, copy)?;
        let trees = state
            .ready
            .iter()
            .flatten()
            .filter(|(bucket, _)| buckets(**bucket));
        Some(trees.fold(0, |sum: u128, (_, tree)| sum.wrapping_add(tree.total())))
    }

    /// Summaries of a copy's trees for some buckets; `None` if the trees are unknown.
    #[must_use]
    pub fn summaries(
        &self,
        partition: PartitionId,
        buckets: impl Fn(BucketId) -> bool,
    ) -> Option<Vec<TreeSummary>> {
        let Some(held) = self.held(partition) else {
            return Some(Vec::new());
        };
        let Some(copy) = *held else {
            return Some(Vec::new());
        };
        let state = self.ready(partition, copy)?;
        let trees = state
            .ready
            .iter()
            .flatten()
            .filter(|(bucket, tree)| tree.keys() > 0 && buckets(**bucket));
        let summary = |(bucket, tree): (&BucketId, &Tree)| TreeSummary {
            bucket: *bucket,
            bits: tree.bits(),
            keys: tree.keys(),
            total: tree.total(),
        };
        Some(trees.map(summary).collect())
    }

    /// Calls `look` with a bucket's tree, which is empty if there are no keys. Returns `None` if the trees
    /// are unknown. Writes to the copy wait meanwhile.
    pub fn with_tree<T>(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        look: impl FnOnce(&Tree) -> T,
    ) -> Option<T> {
        let empty = || Tree::new(BITS_MIN);
        let Some(held) = self.held(partition) else {
            return Some(look(&empty()));
        };
        let Some(copy) = *held else {
            return Some(look(&empty()));
        };
        let state = self.ready(partition, copy)?;
        match state.ready.as_ref()?.get(&bucket) {
            Some(tree) => Some(look(tree)),
            None => Some(look(&empty())),
        }
    }

    /// The short hashes of all children of some regions, in order. `None` if the trees are unknown or not
    /// deep enough.
    #[must_use]
    pub fn sums(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        regions: &[Region],
        bits: u8,
    ) -> Option<Vec<u64>> {
        let sums = |tree: &Tree| {
            let parts = regions.iter().flat_map(|region| region.parts(bits));
            (bits <= tree.bits()).then(|| parts.map(|part| short(tree.sum(part))).collect())
        };
        self.with_tree(partition, bucket, sums)?
    }

    /// Copies whose trees are unknown or have too few leaves.
    #[must_use]
    pub fn wanted(&self) -> Vec<PartitionId> {
        let wanted = |(partition, _): &(PartitionId, CopyState)| {
            let Some(held) = self.held(*partition) else {
                return false;
            };
            let (Some(copy), Some(slot)) = (*held, self.slot(*partition)) else {
                return false;
            };
            let mut state = slot.state.lock();
            state.meet(copy.generation);
            state
                .ready
                .as_ref()
                .is_none_or(|ready| ready.values().any(|tree| tree.crowded(self.bits_max)))
        };
        self.copies
            .all()
            .into_iter()
            .filter(wanted)
            .map(|(partition, _)| partition)
            .collect()
    }

    /// Waits until more trees need to be built.
    pub async fn wait_until_wanted(&self) {
        self.wanted.notified().await;
    }

    /// How often a copy's trees were built since the start.
    #[must_use]
    pub fn built(&self) -> u64 {
        self.built.load(Ordering::Relaxed)
    }
}

impl State {
    /// Switches to the copy with this generation. A new one was started during this run, so its trees begin empty.
    fn meet(&mut self, generation: CopyNumber) {
        if self.generation != generation {
            self.generation = generation;
            self.ready = Some(Forest::new());
            self.build = None;
        }
        self.checkpoints.meet(Some(generation));
    }

    fn doubt(&mut self) {
        self.ready = None;
        self.build = None;
        self.doubts += 1;
        self.checkpoints.doubt();
    }

    /// Updates the trees and the checkpoints. Returns false if the trees must be wrong.
    fn follow(&mut self, change: &RecordChange<'_>, budget: &Arc<KeyBudget>) -> Result<bool> {
        let hash =
            |record: Option<&Bytes>| record.map(|bytes| encoding::hash_of(bytes)).transpose();
        let before = hash(change.before)?;
        let after = hash(change.after)?;
        let mut right = true;
        if let Some(ready) = &mut self.ready {
            self.checkpoints.note(change, ready, budget);
            right &= count(ready, change.bucket, change.key, before, after);
        }
        if let Some(build) = &mut self.build
            && let Some((bucket, key)) = &build.cursor
            && (change.bucket, change.key) <= (*bucket, key)
        {
            right &= count(&mut build.forest, change.bucket, change.key, before, after);
        }
        Ok(right)
    }
}

/// Applies a record's change to its bucket's tree. Returns false if the tree must be wrong.
fn count(
    forest: &mut Forest,
    bucket: BucketId,
    key: &[u8],
    before: Option<RecordHash>,
    after: Option<RecordHash>,
) -> bool {
    forest
        .entry(bucket)
        .or_insert_with(|| Tree::new(BITS_MIN))
        .change(bucket, key, before, after)
}

impl Replica {
    /// Sizes the tree of an empty bucket for this many keys, so that it need not be rebuilt while they arrive.
    pub fn presize_tree(&self, partition: PartitionId, bucket: BucketId, keys: u64) {
        // The first write reports the error.
        let Ok(open) = self.open_copy(partition.into()) else {
            return;
        };
        if let Some(mut state) = self.trees.ready(partition, open.state)
            && let Some(forest) = &mut state.ready
        {
            let bits = Tree::bits_for(keys)
                .min(BUILD_BITS)
                .min(self.trees.bits_max);
            forest.entry(bucket).or_insert_with(|| Tree::new(bits));
        }
    }

    /// Continues to build a copy's trees by one page. Returns the bytes read, or `None` when done.
    ///
    /// # Errors
    /// Errors of the engine, and damaged records. The next call starts over.
    pub fn build_trees(&self, partition: PartitionId) -> Result<Option<u64>> {
        let Some(held) = self.trees.held(partition) else {
            return Ok(None);
        };
        let (Some(copy), Some(slot)) = (*held, self.trees.slot(partition)) else {
            return Ok(None);
        };
        let _alone = slot.gate.write();
        let mut state = slot.state.lock();
        state.meet(copy.generation);
        let doubts_before = state.doubts;
        let mut build = state.build.take().unwrap_or_default();
        drop(state);
        // Writers wait at the gate, so the build can be taken out of its slot.
        let page = self.page(&PageQuery::of(
            partition,
            build.cursor.clone(),
            STEP_ITEMS,
            STEP_BYTES,
        ))?;
        let mut state = slot.state.lock();
        if state.doubts != doubts_before {
            // The build may have counted records that the disk has lost meanwhile.
            return Ok(Some(0));
        }
        let mut bytes = 0;
        for item in page.items {
            bytes += (item.key.len() + item.record.len()) as u64;
            let hash = encoding::hash_of(&item.record)?;
            build.add(item.bucket, item.key, hash, state.ready.as_ref());
        }
        if page.more {
            state.build = Some(build);
            return Ok(Some(bytes));
        }
        for tree in build.forest.values_mut() {
            tree.fit(self.trees.bits_max);
        }
        state.ready = Some(build.forest);
        self.trees.built.fetch_add(1, Ordering::Relaxed);
        Ok(None)
    }

    /// Compares the trees of every copy with a new count of its records. Returns the differences. The new
    /// count replaces the trees, and the archive's checkpoints are lost.
    ///
    /// # Errors
    /// Errors of the engine.
    pub fn check_trees(&self) -> Result<Vec<String>> {
        let mut wrong = Vec::new();
        for (partition, copy) in self.copies.all() {
            let Some(found) = self
                .trees
                .ready(partition, copy)
                .and_then(|state| state.ready.clone())
            else {
                continue;
            };
            self.trees.doubt(partition);
            while self.build_trees(partition)?.is_some() {}
            let counted = self
                .trees
                .summaries(partition, |_| true)
                .unwrap_or_default();
            let found: BTreeMap<_, _> = found
                .iter()
                .filter(|(_, tree)| tree.keys() > 0)
                .collect_map();
            for summary in &counted {
                let tree = found.get(&summary.bucket);
                let (keys, total) = tree.map_or((0, 0), |tree| (tree.keys(), tree.total()));
                if (keys, total) != (summary.keys, summary.total) {
                    wrong.push(format!(
                        "partition {partition}: {keys} keys in the tree, {} counted",
                        summary.keys
                    ));
                }
            }
            if counted.len() != found.len() {
                wrong.push(format!(
                    "partition {partition}: a tree of a bucket without keys"
                ));
            }
        }
        Ok(wrong)
    }
}

impl Build {
    /// Adds a scanned key. The previous tree, if known, tells how large the new one must be.
    fn add(&mut self, bucket: BucketId, key: Bytes, hash: RecordHash, known: Option<&Forest>) {
        if let Some((last_bucket, _)) = &self.cursor
            && *last_bucket != bucket
            && let Some(done) = self.forest.get_mut(last_bucket)
        {
            done.fit(BITS_MAX);
        }
        let tree = self.forest.entry(bucket).or_insert_with(|| {
            let keys = known
                .and_then(|known| known.get(&bucket))
                .map_or(0, Tree::keys);
            Tree::new(BUILD_BITS.max(Tree::bits_for(keys)))
        });
        // Adding a key never fails.
        let _right = tree.change(bucket, &key, None, Some(hash));
        self.cursor = Some((bucket, key));
    }
}

#[cfg(test)]
mod tests;
