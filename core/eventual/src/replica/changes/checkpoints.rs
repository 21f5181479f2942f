//! The keys of one copy that changed since the archive's polls, in memory. They change under the lock of the copy's
//! Merkle trees, so a checkpoint's root and keys always fit together. Nothing is tracked before the first poll.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::replica::merkle::Tree;
use crate::replica::merkle::{Forest, RecordChange};
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId};
use ringkeep_engines::{DirtyKeys, KeyBudget};
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::control::CopyChanges;

/// The root of a tree without keys.
const EMPTY_ROOT: u128 = 0;

/// The root of a shard at a poll, and the keys that changed afterwards.
#[derive(Debug)]
struct Checkpoint {
    root: u128,
    /// For each key, whether its record was removed.
    keys: DirtyKeys<bool>,
}

impl Checkpoint {
    fn new(root: u128, budget: &Arc<KeyBudget>) -> Self {
        Self {
            root,
            keys: DirtyKeys::new(budget),
        }
    }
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
        archived.keys.absorb(latest.keys);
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
            && !latest.keys.add(change.key, change.after.is_none())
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
                let latest = Checkpoint::new(root, base.keys.budget());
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
        let mut keys = Vec::new();
        for checkpoint in self.0 {
            let following = checkpoint.keys.after(after.map(|key| &key[..]));
            keys.extend(
                following
                    .take(count)
                    .map(|(key, _)| Bytes::copy_from_slice(key)),
            );
        }
        keys.sort();
        keys.dedup();
        keys.truncate(count);
        keys
    }

    pub(super) fn was_removed(&self, key: &[u8]) -> bool {
        self.0
            .iter()
            .any(|checkpoint| checkpoint.keys.get(key) == Some(true))
    }
}

fn root_of(forest: &Forest, bucket: BucketId) -> u128 {
    forest.get(&bucket).map_or(EMPTY_ROOT, Tree::total)
}
