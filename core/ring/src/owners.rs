//! Owners of a partition for a bucket, in each stage of a move. The current owners follow from the placement
//! and the current replica count, the next owners from the target placement and the configured replica count.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::bucket::{BucketSettings, Replicas};
use super::level::majority;
use super::moves::{Departure, Stage};
use super::placement::Placement;
use super::preference::Nodes;
use super::topology::Topology;
use ringkeep_base::{Epoch, NodeNumber, PartitionId};

/// Identifies the set of nodes that could hold a bucket's keys in a partition. If two epochs have equal
/// values and the partition is at rest, the set has not changed in between either.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HolderSet {
    /// Last change of the partition's owners or the bucket's settings. A new era changes everything.
    since: Epoch,
    /// Whether preference lists have changed since data exists. All members are possible holders then.
    moved: bool,
    /// Node numbers are never reused, so equal values here and in `members` mean the same members.
    next_node: u32,
    members: usize,
}

impl Topology {
    /// Returns the current owners: the first N nodes of the preference list, or all nodes if there are fewer.
    #[must_use]
    pub fn present(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        self.placement.owners(partition, bucket.n_at(partition))
    }

    /// Returns the owners that can lead a strong shard: the current ones, except members that were
    /// removed as dead. If none is left, the next owners take over.
    #[must_use]
    pub fn leaders(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        let alive = |mut owners: Nodes| {
            owners.retain(|node| !self.is_removed(*node));
            owners
        };
        let present = alive(self.present(partition, bucket));
        if present.is_empty() && self.is_joint(partition) {
            return alive(self.following(partition, bucket));
        }
        present
    }

    /// Returns the epoch that a node needs before it serves a request for a key. `changed` is that of
    /// `changed_for`. A node must sync a newer epoch to disk first, which would delay the request. After a
    /// member was declared lost, all requests need the current epoch, so that this member learns of it.
    #[must_use]
    pub fn required_epoch(&self, changed: Epoch) -> Epoch {
        let lost = self.departing.values().any(|departure| *departure == Departure::Removed);
        if lost { self.epoch } else { changed }
    }

    /// Returns the next owners, after the planned move.
    #[must_use]
    pub fn following(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        self.goal().owners(partition, &bucket.n)
    }

    /// Returns all nodes that writes go to: the current owners, followed by the next ones in the joint stage.
    #[must_use]
    pub fn owners(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        let mut owners = self.present(partition, bucket);
        if self.is_joint(partition) {
            for owner in self.following(partition, bucket) {
                if !owners.contains(&owner) {
                    owners.push(owner);
                }
            }
        }
        owners
    }

    /// Returns the sets of owners that each need a quorum: the current and, in the joint stage, the next one.
    #[must_use]
    pub fn sets(&self, partition: PartitionId, bucket: &BucketSettings) -> SmallVec<[Nodes; 1]> {
        let mut sets = smallvec::smallvec![self.present(partition, bucket)];
        if self.is_joint(partition) {
            sets.push(self.following(partition, bucket));
        }
        sets
    }

    /// Returns the replica count of each set in `sets`.
    #[must_use]
    pub fn counts<'a>(
        &self,
        partition: PartitionId,
        bucket: &'a BucketSettings,
    ) -> SmallVec<[&'a Replicas; 2]> {
        let mut counts = smallvec::smallvec![bucket.n_at(partition)];
        if self.is_joint(partition) {
            counts.push(&bucket.n);
        }
        counts
    }

    /// Returns the fallbacks for each set in `sets`: the next N nodes of its preference list.
    #[must_use]
    pub fn fallback_sets(&self, partition: PartitionId, bucket: &BucketSettings) -> SmallVec<[Nodes; 1]> {
        let mut sets = smallvec::smallvec![self.placement.fallbacks(partition, bucket.n_at(partition))];
        if self.is_joint(partition) {
            sets.push(self.goal().fallbacks(partition, &bucket.n));
        }
        sets
    }

    /// Returns all fallbacks that are not owners themselves.
    #[must_use]
    pub fn fallbacks(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        let owners = self.owners(partition, bucket);
        let mut fallbacks = Nodes::new();
        for node in self.fallback_sets(partition, bucket).into_iter().flatten() {
            if !owners.contains(&node) && !fallbacks.contains(&node) {
                fallbacks.push(node);
            }
        }
        fallbacks
    }

    /// Returns all nodes that may hold a record of a partition, owners first. Tombstone collection asks all
    /// of them. After changes of preference lists, these are all members: any may hold fallback copies.
    #[must_use]
    pub fn may_hold(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        let mut nodes = self.owners(partition, bucket);
        if self.moved {
            let others = self.members.keys().filter(|node| !nodes.contains(node));
            let others: Nodes = others.copied().collect();
            nodes.extend(others);
        } else {
            nodes.extend(self.fallbacks(partition, bucket));
        }
        nodes
    }

    /// Returns a value that differs whenever `may_hold` has changed, even if it has changed back since.
    #[must_use]
    pub fn holder_set(&self, partition: PartitionId, bucket: &BucketSettings) -> HolderSet {
        HolderSet {
            since: self.changed_for(partition, bucket),
            moved: self.moved,
            next_node: self.next_node,
            members: self.members.len(),
        }
    }

    /// Whether a node owns a partition for any bucket, in any stage.
    #[must_use]
    pub fn owns_any(&self, node: NodeNumber, partition: PartitionId) -> bool {
        self.buckets.values().any(|bucket| self.owners(partition, bucket).contains(&node))
    }

    /// Whether a node is only among the next owners. Its answers count there even if its copy is incomplete:
    /// they show that it knows of no later stage, and a quorum of the current owners has the missing data.
    #[must_use]
    pub fn is_newcomer(&self, node: NodeNumber, partition: PartitionId, bucket: &BucketSettings) -> bool {
        self.is_joint(partition)
            && self.following(partition, bucket).contains(&node)
            && !self.present(partition, bucket).contains(&node)
    }

    /// Whether a node must copy a partition from a majority of the current owners before the next owners take
    /// over. New owners must. If the next set is much smaller, all of its nodes must, since a majority of
    /// them may have missed acknowledged writes.
    #[must_use]
    pub fn must_copy(&self, node: NodeNumber, partition: PartitionId, bucket: &BucketSettings) -> bool {
        let (present, next) = (self.present(partition, bucket), self.following(partition, bucket));
        next.contains(&node) && (!present.contains(&node) || self.may_miss(&present, &next))
    }

    fn may_miss(&self, present: &Nodes, next: &Nodes) -> bool {
        let (before, after) = (self.by_data_centre(present), self.by_data_centre(next));
        let apart = |before: usize, after: usize| majority(before) + majority(after) <= before;
        let in_one = |(name, nodes): (&&str, &Nodes)| {
            before.get(name).is_some_and(|before| apart(before.len(), nodes.len()))
        };
        apart(present.len(), next.len()) || after.iter().any(in_one)
    }

    pub(super) fn by_data_centre(&self, nodes: &Nodes) -> BTreeMap<&str, Nodes> {
        let mut centres: BTreeMap<&str, Nodes> = BTreeMap::new();
        for node in nodes {
            centres.entry(self.data_centre_of(*node).unwrap_or("")).or_default().push(*node);
        }
        centres
    }

    /// Returns one bucket for each distinct pair of current and next replica counts in a partition.
    #[must_use]
    pub fn kinds(&self, partition: PartitionId) -> Vec<&BucketSettings> {
        let mut kinds = BTreeMap::new();
        for bucket in self.buckets.values() {
            kinds.entry((bucket.n_at(partition), &bucket.n)).or_insert(bucket);
        }
        kinds.into_values().collect()
    }

    /// Whether all buckets have the same owners in every partition.
    #[must_use]
    pub fn is_uniform(&self) -> bool {
        let first = self.buckets.values().next().map(|bucket| &bucket.n);
        self.buckets.values().all(|bucket| Some(&bucket.n) == first && bucket.earlier.is_empty())
    }

    /// Returns the current owners of a partition for any bucket.
    #[must_use]
    pub fn holders(&self, partition: PartitionId) -> BTreeSet<NodeNumber> {
        self.kinds(partition).into_iter().flat_map(|bucket| self.present(partition, bucket)).collect()
    }

    /// Returns the placement after all planned moves.
    pub(super) fn goal(&self) -> &Placement {
        self.target.as_ref().unwrap_or(&self.placement)
    }

    pub(super) fn is_joint(&self, partition: PartitionId) -> bool {
        self.moves.get(&partition) == Some(&Stage::Joint)
    }
}
