//! Checks whether partition moves keep their quorums available, based on reports of all members. The view of
//! a single node is not enough: if it were cut off, it would revert moves that the others can continue.

use std::collections::{BTreeMap, BTreeSet};

use super::BucketSettings;
use super::moves::{Reports, Stage};
use super::preference::Nodes;
use super::topology::Topology;
use ringkeep_base::{NodeNumber, PartitionId};

impl Topology {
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

    /// Whether a partition can start to move: a quorum of its next owners and all its copiers answer.
    pub(super) fn may_start(&self, partition: PartitionId, reports: &Reports) -> bool {
        let answers = |node| reports.contains_key(&node);
        self.copiers(partition).into_iter().all(answers)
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
            for node in self.copiers(partition).into_iter().filter(|node| !reports.contains_key(node)) {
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
