//! Checks whether partition moves keep their quorums available, based on reports of all members. The view of
//! a single node is not enough: if it were cut off, it would revert moves that the others can continue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::moves::{Report, Reports, Stage};
use super::preference::Nodes;
use super::topology::Topology;
use super::{BucketSettings, Kind, majority};
use ringkeep_base::{NodeNumber, PartitionId};

/// Moves wait this long for a member that does not answer. It may only restart.
const DEAD_AFTER: Duration = Duration::from_secs(3);

/// Whether a member does not answer, and most of the others have missed it for a while.
pub(super) fn is_dead(node: NodeNumber, reports: &Reports) -> bool {
    let misses = |report: &&Report| report.missed.get(&node).is_some_and(|time| *time >= DEAD_AFTER);
    !reports.contains_key(&node) && reports.values().filter(misses).count() >= majority(reports.len()).max(1)
}

impl Topology {
    /// Whether the nodes in `among` include a majority of a set of owners, in total and in each data centre.
    pub fn is_met(&self, set: &Nodes, among: &dyn Fn(NodeNumber) -> bool) -> bool {
        let enough = |nodes: &Nodes| self.has_majority(nodes, among);
        enough(set) && self.by_data_centre(set).values().all(enough)
    }

    /// Whether the nodes in `among` include a majority of the owners. Removed owners cannot answer, so if
    /// fewer than a majority remain, all remaining owners suffice.
    pub(super) fn has_majority(&self, owners: &Nodes, among: &dyn Fn(NodeNumber) -> bool) -> bool {
        let there = owners.iter().filter(|node| !self.is_removed(**node)).count();
        owners.iter().filter(|node| among(**node)).count() >= majority(owners.len()).min(there)
    }

    /// Whether a next owner may take over a partition without copying it: it is dead, and a present owner departs.
    /// Other moves can wait, and would only lose a live replica.
    pub(super) fn may_skip(&self, node: NodeNumber, partition: PartitionId, reports: &Reports) -> bool {
        is_dead(node, reports)
            && self.holders(partition).iter().any(|owner| self.departing.contains_key(owner))
    }

    /// Returns the owners to which a node must hand over its data before it drops it. Those that are down are left
    /// out if the others are a majority: they compare their copies when they return.
    #[must_use]
    pub fn recipients(
        &self,
        partition: PartitionId,
        bucket: &BucketSettings,
        is_down: &dyn Fn(NodeNumber) -> bool,
    ) -> Nodes {
        let suffice = self
            .sets(partition, bucket)
            .iter()
            .all(|set| self.is_met(set, &|node| !self.is_removed(node) && !is_down(node)));
        let mut owners = self.owners(partition, bucket);
        owners.retain(|node| !(self.is_removed(*node) || suffice && is_down(*node)));
        owners
    }

    /// Returns the partitions of which the members in `reports` may lack data that `node` has. For eventual
    /// buckets, one copy counts as enough unless `by_majority` is set.
    #[must_use]
    pub fn lost_without(&self, node: NodeNumber, reports: &Reports, by_majority: bool) -> Vec<PartitionId> {
        let is_lost = |partition: PartitionId, bucket: &BucketSettings| {
            let (owners, is_strong) = (self.present(partition, bucket), bucket.kind == Kind::Strong);
            // Fewer owners may lack committed writes. So may a replica that has lost data.
            let needed = if is_strong || by_majority { owners.len() + 1 - majority(owners.len()) } else { 1 };
            let has_data = |owner: &&NodeNumber| {
                reports.get(*owner).filter(|_| !self.is_removed(**owner)).is_some_and(|report| {
                    let lacking = if is_strong { &report.incomplete } else { &report.recovering };
                    !lacking.contains(&partition)
                })
            };
            owners.contains(&node) && owners.iter().filter(has_data).count() < needed
        };
        let any = |partition: &PartitionId| self.buckets.values().any(|bucket| is_lost(*partition, bucket));
        self.partition_ids().filter(any).collect()
    }

    /// Returns the members whose reports can advance the moves: departing ones, and the former, present and next
    /// owners of partitions that move or wait for it.
    #[must_use]
    pub fn members_in_moves(&self) -> BTreeSet<NodeNumber> {
        let mut members: BTreeSet<_> = self.departing.keys().copied().collect();
        for partition in self.moves.keys().copied().chain(self.waiting()) {
            if let Some(Stage::Dropping(leavers)) = self.moves.get(&partition) {
                members.extend(leavers);
            }
            for bucket in self.kinds(partition) {
                members.extend(self.present(partition, bucket));
                members.extend(self.following(partition, bucket));
            }
        }
        members
    }

    /// Whether a partition can start to move: a quorum of its next owners and all its copiers answer, unless they
    /// may be skipped.
    pub(super) fn may_start(&self, partition: PartitionId, reports: &Reports) -> bool {
        let answers = |node| reports.contains_key(&node);
        self.copiers(partition)
            .into_iter()
            .all(|node| answers(node) || self.may_skip(node, partition, reports))
            && self.kinds(partition).into_iter().all(|bucket| {
                let present = self.present(partition, bucket);
                let is_there = |node| answers(node) && !self.is_given_up(&present, reports, node);
                self.is_met(&self.following(partition, bucket), &is_there)
            })
    }

    /// Returns joint partitions that are unavailable because the next owners have no quorum for some bucket,
    /// although the current owners have one. They must return to the current owners.
    #[must_use]
    pub fn stranded(&self, reports: &Reports) -> BTreeSet<PartitionId> {
        let is_stranded = |partition: PartitionId, bucket: &BucketSettings| {
            let present = self.present(partition, bucket);
            let is_there = |node| !self.is_given_up(&present, reports, node);
            !self.is_met(&self.following(partition, bucket), &is_there) && self.is_met(&present, &is_there)
        };
        let joint = self.moves.iter().filter(|(_, stage)| **stage == Stage::Joint).map(|(p, _)| *p);
        joint.filter(|p| self.kinds(*p).into_iter().any(|bucket| is_stranded(*p, bucket))).collect()
    }

    /// Returns joint partitions that are blocked because a node must copy them, but does not answer and is
    /// down according to a majority of the current owners. Grouped by that node.
    #[must_use]
    pub fn held_up(&self, reports: &Reports) -> BTreeMap<NodeNumber, BTreeSet<PartitionId>> {
        let mut held_up: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        let joint = self.moves.iter().filter(|(_, stage)| **stage == Stage::Joint).map(|(p, _)| *p);
        for partition in joint {
            let is_awaited =
                |node: &NodeNumber| !reports.contains_key(node) && !self.may_skip(*node, partition, reports);
            for node in self.copiers(partition).into_iter().filter(is_awaited) {
                let is_down = |bucket: &&BucketSettings| {
                    self.is_given_up(&self.present(partition, bucket), reports, node)
                };
                if self.kinds(partition).iter().any(is_down) {
                    held_up.entry(node).or_default().insert(partition);
                }
            }
        }
        held_up
    }

    /// Whether every partition that has its quorums among the given nodes keeps them after all moves.
    #[must_use]
    pub fn keeps_quorums(&self, is_there: &dyn Fn(NodeNumber) -> bool) -> bool {
        self.partition_ids().all(|partition| {
            self.kinds(partition).into_iter().all(|bucket| {
                !self.is_met(&self.present(partition, bucket), is_there)
                    || self.is_met(&self.following(partition, bucket), is_there)
            })
        })
    }

    /// Whether a majority of a partition's current owners considers a node down.
    fn is_given_up(&self, present: &Nodes, reports: &Reports, node: NodeNumber) -> bool {
        let says = |owner| reports.get(&owner).is_some_and(|report| report.down.contains(&node));
        present.iter().any(|owner| says(*owner)) && self.has_majority(present, &says)
    }
}
