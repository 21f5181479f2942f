//! Owners of a partition for a bucket, in each stage of a move. The current owners follow from the placement
//! and the current replica count, the next owners from the target placement and the configured replica count.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::bucket::BucketSettings;
use super::level::majority;
use super::moves::{Departure, Stage};
use super::placement::Placement;
use super::preference::Nodes;
use super::replicas::Replicas;
use super::topology::Topology;
use ringkeep_base::{Epoch, Error, ErrorKind, NodeNumber, PartitionId, Result};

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
    /// See [`Quorums`].
    #[must_use]
    #[inline]
    pub fn quorums(&self) -> Quorums<'_> {
        Quorums { topology: self }
    }

    /// Returns the nodes that hold a bucket's keys in a partition.
    #[must_use]
    pub fn replica_set<'a>(
        &'a self,
        partition: PartitionId,
        bucket: &'a BucketSettings,
    ) -> ReplicaSet<'a> {
        ReplicaSet {
            topology: self,
            partition,
            bucket,
        }
    }

    /// Returns the owners that can lead a strong shard: the current ones, except members that were
    /// removed as dead. If none is left, the next owners take over.
    #[must_use]
    pub fn leaders(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        let alive = |mut owners: Nodes| {
            if !self.departing.is_empty() {
                owners.retain(|node| !self.is_removed(*node));
            }
            owners
        };
        let present = alive(self.replica_set(partition, bucket).present());
        if present.is_empty() && self.is_joint(partition) {
            return alive(self.replica_set(partition, bucket).following());
        }
        present
    }

    /// Returns the epoch that a node needs before it serves a request for a key. `changed` is that of
    /// `changed_for`. A node must sync a newer epoch to disk first, which would delay the request. After a
    /// member was declared lost, all requests need the current epoch, so that this member learns of it.
    #[must_use]
    pub fn required_epoch(&self, changed: Epoch) -> Epoch {
        let lost = self
            .departing
            .values()
            .any(|departure| *departure == Departure::Removed);
        if lost { self.epoch } else { changed }
    }

    /// Returns all nodes that writes go to: the current owners, followed by the next ones in the joint stage.
    #[must_use]
    pub fn owners(&self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        let mut owners = self.replica_set(partition, bucket).present();
        if self.is_joint(partition) {
            for owner in self.replica_set(partition, bucket).following() {
                if !owners.contains(&owner) {
                    owners.push(owner);
                }
            }
        }
        owners
    }

    /// Whether a node owns a partition for any bucket, in any stage.
    #[must_use]
    pub fn owns_any(&self, node: NodeNumber, partition: PartitionId) -> bool {
        self.buckets
            .values()
            .any(|bucket| self.owners(partition, bucket).contains(&node))
    }

    /// Returns one bucket for each distinct pair of current and next replica counts in a partition.
    #[must_use]
    pub fn kinds(&self, partition: PartitionId) -> Vec<&BucketSettings> {
        let mut kinds = BTreeMap::new();
        for bucket in self.buckets.values() {
            kinds
                .entry((bucket.n_at(partition), &bucket.n))
                .or_insert(bucket);
        }
        kinds.into_values().collect()
    }

    /// Whether all buckets have the same owners in every partition.
    #[must_use]
    pub fn is_uniform(&self) -> bool {
        let first = self.buckets.values().next().map(|bucket| &bucket.n);
        self.buckets
            .values()
            .all(|bucket| Some(&bucket.n) == first && bucket.earlier.is_empty())
    }

    /// Returns the current owners of a partition for any bucket.
    #[must_use]
    pub fn holders(&self, partition: PartitionId) -> BTreeSet<NodeNumber> {
        self.kinds(partition)
            .into_iter()
            .flat_map(|bucket| self.replica_set(partition, bucket).present())
            .collect()
    }

    /// Returns the placement after all planned moves.
    pub(super) fn target(&self) -> &Placement {
        self.target.as_ref().unwrap_or(&self.placement)
    }

    /// Whether a partition has present and next owners.
    #[must_use]
    pub fn is_joint(&self, partition: PartitionId) -> bool {
        self.moves.get(&partition) == Some(&Stage::Joint)
    }
}

/// Majorities among owners, in total and in each data centre.
#[derive(Clone, Copy, Debug)]
pub struct Quorums<'a> {
    topology: &'a Topology,
}

impl<'a> Quorums<'a> {
    /// Whether the nodes in `among` include a majority of a set of owners, in total and in each data centre.
    pub fn is_met(self, set: &Nodes, among: &dyn Fn(NodeNumber) -> bool) -> bool {
        let enough = |nodes: &Nodes| self.has_majority(nodes, among);
        enough(set)
            && (self.is_one_data_centre(set) || self.by_data_centre(set).values().all(enough))
    }

    /// The usual case, which needs no map. The planner asks about every moving partition many times a second.
    fn is_one_data_centre<'n>(self, nodes: impl IntoIterator<Item = &'n NodeNumber>) -> bool {
        let mut centres = nodes
            .into_iter()
            .map(|node| self.topology.data_centre_of(*node));
        let first = centres.next();
        centres.all(|centre| Some(centre) == first)
    }

    /// Whether the nodes in `among` include a majority of the owners. Removed owners cannot answer, so if
    /// fewer than a majority remain, all remaining owners suffice.
    pub(super) fn has_majority(self, owners: &Nodes, among: &dyn Fn(NodeNumber) -> bool) -> bool {
        let remaining = owners
            .iter()
            .filter(|node| !self.topology.is_removed(**node))
            .count();
        owners.iter().filter(|node| among(**node)).count() >= majority(owners.len()).min(remaining)
    }

    pub(super) fn by_data_centre(self, nodes: &Nodes) -> BTreeMap<&'a str, Nodes> {
        let mut centres: BTreeMap<&str, Nodes> = BTreeMap::new();
        for node in nodes {
            centres
                .entry(self.topology.data_centre_of(*node).unwrap_or(""))
                .or_default()
                .push(*node);
        }
        centres
    }
}

/// The nodes that hold a bucket's keys in a partition: now, after its move, and as fallbacks.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaSet<'a> {
    topology: &'a Topology,
    partition: PartitionId,
    bucket: &'a BucketSettings,
}

impl<'a> ReplicaSet<'a> {
    /// Returns the current owners: the first N nodes of the preference list, or all nodes if there are fewer.
    #[must_use]
    pub fn present(&self) -> Nodes {
        self.topology
            .placement
            .owners(self.partition, self.bucket.n_at(self.partition))
    }

    /// Returns the next owners, after the planned move.
    #[must_use]
    pub fn following(&self) -> Nodes {
        self.topology
            .target()
            .owners(self.partition, &self.bucket.n)
    }

    /// Returns the sets of owners that each need a quorum: the current and, in the joint stage, the next one.
    #[must_use]
    pub fn sets(&self) -> SmallVec<Nodes, 1> {
        let mut sets = SmallVec::from([self.present()]);
        if self.topology.is_joint(self.partition) {
            sets.push(self.following());
        }
        sets
    }

    /// Returns the replica count of each set in `sets`.
    #[must_use]
    pub fn counts(&self) -> SmallVec<&'a Replicas, 2> {
        let mut counts = SmallVec::from([self.bucket.n_at(self.partition)]);
        if self.topology.is_joint(self.partition) {
            counts.push(&self.bucket.n);
        }
        counts
    }

    /// Returns the fallbacks for each set in `sets`: the next N nodes of its preference list.
    #[must_use]
    pub fn fallback_sets(&self) -> SmallVec<Nodes, 1> {
        let count = self.bucket.n_at(self.partition);
        let present = self.topology.placement.fallbacks(self.partition, count);
        let mut sets = SmallVec::from([present]);
        if self.topology.is_joint(self.partition) {
            sets.push(
                self.topology
                    .target()
                    .fallbacks(self.partition, &self.bucket.n),
            );
        }
        sets
    }

    /// Returns all fallbacks that are not owners themselves.
    #[must_use]
    pub fn fallbacks(&self) -> Nodes {
        let owners = self.topology.owners(self.partition, self.bucket);
        let mut fallbacks = Nodes::new();
        for node in self.fallback_sets().into_iter().flatten() {
            if !owners.contains(&node) && !fallbacks.contains(&node) {
                fallbacks.push(node);
            }
        }
        fallbacks
    }

    /// Returns all nodes that may hold a record of a partition, owners first. Tombstone collection asks all
    /// of them. After changes of preference lists, these are all members: any may hold fallback copies.
    #[must_use]
    pub fn may_hold(&self) -> Nodes {
        let mut nodes = self.topology.owners(self.partition, self.bucket);
        if self.topology.moved {
            let others = self
                .topology
                .members
                .keys()
                .filter(|node| !nodes.contains(node));
            let others: Nodes = others.copied().collect();
            nodes.extend(others);
        } else {
            nodes.extend(self.fallbacks());
        }
        nodes
    }

    /// Returns a value that differs whenever `may_hold` has changed, even if it has changed back since.
    #[must_use]
    pub fn holder_set(&self) -> HolderSet {
        HolderSet {
            since: self.topology.changed_for(self.partition, self.bucket),
            moved: self.topology.moved,
            next_node: self.topology.next_node,
            members: self.topology.members.len(),
        }
    }

    /// Whether a node is only among the next owners. Its answers count there even if its copy is incomplete:
    /// they show that it knows of no later stage, and a quorum of the current owners has the missing data.
    #[must_use]
    pub fn is_incoming(&self, node: NodeNumber) -> bool {
        self.topology.is_joint(self.partition)
            && self.following().contains(&node)
            && !self.present().contains(&node)
    }

    /// Whether a node must copy a partition from a majority of the current owners before the next owners take
    /// over. New owners must. If the next set is much smaller, all of its nodes must, since a majority of
    /// them may have missed acknowledged writes.
    #[must_use]
    pub fn must_copy(&self, node: NodeNumber) -> bool {
        let present = self.present();
        let next = self.following();
        next.contains(&node) && (!present.contains(&node) || self.may_miss(&present, &next))
    }

    /// Whether a majority of `next` may lie outside a majority of `present`, in total or in one data centre.
    fn may_miss(&self, present: &Nodes, next: &Nodes) -> bool {
        let apart = |before: usize, after: usize| majority(before) + majority(after) <= before;
        if self
            .topology
            .quorums()
            .is_one_data_centre(present.iter().chain(next))
        {
            return apart(present.len(), next.len());
        }
        let before = self.topology.quorums().by_data_centre(present);
        let after = self.topology.quorums().by_data_centre(next);
        let in_one = |(name, nodes): (&&str, &Nodes)| {
            before
                .get(name)
                .is_some_and(|before| apart(before.len(), nodes.len()))
        };
        apart(present.len(), next.len()) || after.iter().any(in_one)
    }

    /// Returns the owners to which a node must hand over its data before it drops it. Those that are down are left
    /// out if the others are a majority: they compare their copies when they return.
    ///
    /// # Errors
    /// `QuorumUnavailable` if all owners are removed. The node may then have the only copy, and must wait for the next ones.
    pub fn recipients(&self, is_down: &dyn Fn(NodeNumber) -> bool) -> Result<Nodes> {
        let is_up = |node: NodeNumber| !self.topology.is_removed(node) && !is_down(node);
        let suffice = self
            .sets()
            .iter()
            .all(|set| self.topology.quorums().is_met(set, &is_up));
        let mut owners = self.topology.owners(self.partition, self.bucket);
        if !owners.is_empty() && owners.iter().all(|node| self.topology.is_removed(*node)) {
            let text = format!("partition {} has no owner left", self.partition);
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        owners.retain(|node| !(self.topology.is_removed(*node) || suffice && is_down(*node)));
        Ok(owners)
    }
}
