//! The keys of one copy that changed since the archive's polls, in memory. They change under the lock of the copy's
//! Merkle trees, so a checkpoint's root and keys always fit together. Nothing is tracked before the first poll.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::replica::merkle::Tree;
use crate::replica::trees::{Forest, RecordChange};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId};
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::control::CopyChanges;

/// The root of a tree without keys.
const EMPTY_ROOT: u128 = 0;

/// The memory for the keys of all checkpoints of a node.
#[derive(Debug)]
pub(in crate::replica) struct KeyBudget {
    free_bytes: AtomicU64,
}

impl KeyBudget {
    pub(in crate::replica) fn new(bytes: u64) -> Self {
        Self {
            free_bytes: AtomicU64::new(bytes),
        }
    }

    fn take(&self, bytes: u64) -> bool {
        let reduce = |free: u64| free.checked_sub(bytes);
        self.free_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, reduce)
            .is_ok()
    }

    fn release(&self, bytes: u64) {
        self.free_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// The root of a shard at a poll, and the keys that changed afterwards.
#[derive(Debug)]
struct Checkpoint {
    root: u128,
    /// For each key, whether its record was removed.
    keys: BTreeMap<Bytes, bool>,
    budget: Arc<KeyBudget>,
}

impl Checkpoint {
    fn new(root: u128, budget: &Arc<KeyBudget>) -> Self {
        Self {
            root,
            keys: BTreeMap::new(),
            budget: Arc::clone(budget),
        }
    }

    /// Returns false if the budget has no room for the key.
    fn add(&mut self, key: &[u8], is_removed: bool) -> bool {
        if let Some(was_removed) = self.keys.get_mut(key) {
            *was_removed |= is_removed;
            return true;
        }
        if !self.budget.take(charge(key)) {
            return false;
        }
        // Copied, because the key may be a slice of a large message.
        self.keys.insert(Bytes::copy_from_slice(key), is_removed);
        true
    }

    fn absorb(&mut self, mut later: Self) {
        for (key, is_removed) in std::mem::take(&mut later.keys) {
            if let Some(was_removed) = self.keys.get_mut(&key) {
                *was_removed |= is_removed;
                self.budget.release(charge(&key));
            } else {
                self.keys.insert(key, is_removed);
            }
        }
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        let bytes = self.keys.keys().map(|key| charge(key)).sum();
        self.budget.release(bytes);
    }
}

fn charge(key: &[u8]) -> u64 {
    (ITEM_BYTES + key.len()) as u64
}

/// The known changes of one shard.
#[derive(Debug)]
enum Tracked {
    Known {
        /// The newest checkpoint that was archived at the last poll, with the keys that changed until that poll.
        archived: Option<Checkpoint>,
        /// The checkpoint of the last poll.
        latest: Checkpoint,
    },
    /// The keys exceeded the budget.
    Overflowed,
    /// Records were removed because other nodes own them. The archive must not take that for a collection.
    HandedOver,
}

impl Tracked {
    /// The newest checkpoint with one of these roots, with all keys that changed since.
    fn into_newest_of(self, roots: &[u128]) -> Option<Checkpoint> {
        let Self::Known { archived, latest } = self else {
            return None;
        };
        if roots.contains(&latest.root) {
            return Some(latest);
        }
        let mut archived = archived.filter(|archived| roots.contains(&archived.root))?;
        archived.absorb(latest);
        Some(archived)
    }
}

/// The checkpoints of all shards in one partition.
#[derive(Debug, Default)]
pub(in crate::replica) struct Checkpoints {
    /// `None` while there is no copy.
    generation: Option<CopyNumber>,
    is_tracking: bool,
    /// Whether the copy may have lost records since the last poll.
    is_doubted: bool,
    /// While tracking, a shard without an entry has not changed since the last poll.
    shards: BTreeMap<BucketId, Tracked>,
    /// The shards that have lost nothing since a first page was read. A poll by another reader does not change this.
    listings: BTreeSet<BucketId>,
}

impl Checkpoints {
    /// Checks which copy the checkpoints describe. A first copy begins empty, so it continues those without a copy.
    pub(in crate::replica) fn meet(&mut self, generation: Option<CopyNumber>) {
        if self.generation.is_some() && self.generation != generation {
            self.doubt();
        }
        self.generation = generation;
    }

    /// Forgets all checkpoints, and fails all listings.
    pub(in crate::replica) fn doubt(&mut self) {
        *self = Self {
            generation: self.generation,
            is_doubted: true,
            ..Self::default()
        };
    }

    /// Like `doubt`, for one shard whose leftover records are being removed.
    pub(in crate::replica) fn hand_over(&mut self, bucket: BucketId) {
        self.shards.insert(bucket, Tracked::HandedOver);
        self.listings.remove(&bucket);
    }

    pub(in crate::replica) fn drop_bucket(&mut self, bucket: BucketId) {
        self.shards.remove(&bucket);
        self.listings.remove(&bucket);
    }

    /// Notes a change that `forest` does not include yet.
    pub(in crate::replica) fn note(
        &mut self,
        change: &RecordChange<'_>,
        forest: &Forest,
        budget: &Arc<KeyBudget>,
    ) {
        if !self.is_tracking {
            return;
        }
        let first_change = || Tracked::Known {
            archived: None,
            latest: Checkpoint::new(root_of(forest, change.bucket), budget),
        };
        let tracked = self
            .shards
            .entry(change.bucket)
            .or_insert_with(first_change);
        if let Tracked::Known { latest, .. } = tracked
            && !latest.add(change.key, change.after.is_none())
        {
            *tracked = Tracked::Overflowed;
        }
    }

    /// Starts a checkpoint in each owned shard, and returns those to archive. `None` if the trees are unknown.
    pub(super) fn poll(
        &mut self,
        partition: PartitionId,
        owned: &[BucketId],
        forest: Option<&Forest>,
        archived: &BTreeMap<ShardId, Vec<u128>>,
    ) -> Option<Vec<CopyChanges>> {
        self.is_tracking = forest.is_some() && !owned.is_empty();
        // A poll of owned shards ends the doubt, because their checkpoints begin anew.
        self.is_doubted &= owned.is_empty();
        let mut earlier = std::mem::take(&mut self.shards);
        let mut changed = Vec::new();
        for bucket in owned.iter().copied() {
            let tracked = earlier.remove(&bucket);
            let Some(forest) = forest else { continue };
            let shard = ShardId { partition, bucket };
            let root = root_of(forest, bucket);
            let roots = archived
                .get(&shard)
                .map_or(&[EMPTY_ROOT][..], Vec::as_slice);
            let base = tracked.and_then(|tracked| tracked.into_newest_of(roots));
            if let Some(base) = base.filter(|base| !base.keys.is_empty()) {
                let since = Some(base.root);
                changed.push(CopyChanges { shard, root, since });
                let latest = Checkpoint::new(root, &base.budget);
                let archived = Some(base);
                self.shards
                    .insert(bucket, Tracked::Known { archived, latest });
            } else if !roots.contains(&root) {
                let since = None;
                changed.push(CopyChanges { shard, root, since });
            }
        }
        // A reader may still rely on a poll from the time when this node owned them.
        earlier.retain(|_, tracked| matches!(tracked, Tracked::HandedOver));
        self.shards.append(&mut earlier);
        forest.map(|_| changed)
    }

    /// Call this before a first page is read.
    pub(super) fn begin_listing(&mut self, bucket: BucketId) {
        let is_handed_over = matches!(self.shards.get(&bucket), Some(Tracked::HandedOver));
        if !self.is_doubted && !is_handed_over {
            self.listings.insert(bucket);
        }
    }

    /// Whether the shard has lost nothing since the poll before its first page. Call this after a page was read.
    pub(super) fn is_intact(&self, bucket: BucketId) -> bool {
        self.listings.contains(&bucket)
    }

    /// The keys that changed since the archived checkpoint, if it has this root.
    pub(super) fn since(&self, bucket: BucketId, root: u128) -> Option<ChangedKeys<'_>> {
        match self.shards.get(&bucket)? {
            Tracked::Known {
                archived: Some(archived),
                latest,
            } if archived.root == root => Some(ChangedKeys([archived, latest])),
            _ => None,
        }
    }
}

/// The keys of both checkpoints of a shard.
pub(super) struct ChangedKeys<'a>([&'a Checkpoint; 2]);

impl ChangedKeys<'_> {
    /// The first `count` keys after a key, in order.
    pub(super) fn first(&self, after: Option<&Bytes>, count: usize) -> Vec<Bytes> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut keys = Vec::new();
        for checkpoint in self.0 {
            let following = checkpoint.keys.range::<Bytes, _>((from, Bound::Unbounded));
            keys.extend(following.take(count).map(|(key, _)| key.clone()));
        }
        keys.sort();
        keys.dedup();
        keys.truncate(count);
        keys
    }

    pub(super) fn was_removed(&self, key: &[u8]) -> bool {
        self.0
            .iter()
            .any(|checkpoint| checkpoint.keys.get(key) == Some(&true))
    }
}

fn root_of(forest: &Forest, bucket: BucketId) -> u128 {
    forest.get(&bucket).map_or(EMPTY_ROOT, Tree::total)
}
