//! The place of learners in the topology. As in etcd, a *learner* receives data, but does not count until its
//! *promotion* to a *full member*. Each new ephemeral member is one for `probation_ms`. It copies its share in the joint
//! stage, but that stage does not end. So the present owners keep all data, and any number of learners can die.

use std::collections::BTreeSet;

use super::level::COPIES_MIN;
use super::next_epoch::NextEpoch;
use super::placement::place;
use super::turnover::Turnover;
use super::{BucketSettings, Member, Replicas, Topology};
use ringkeep_base::{NodeNumber, PartitionId, Result};

impl Topology {
    /// See [`Learners`].
    #[must_use]
    #[inline]
    pub fn learners(&self) -> Learners<'_> {
        Learners { topology: self }
    }

    /// Corrects the target of a new epoch if learners have to stand aside, or no longer have to.
    #[must_use]
    pub fn with_learners_placed(self) -> Self {
        let placed = self.learners().placed_members();
        let is_misplaced = |member: &Member| {
            member.is_learner && placed.contains(&member) != self.target().lists_node(member.number)
        };
        if !self.members.values().any(is_misplaced) {
            return self;
        }
        let mut next = NextEpoch(self);
        next.replan();
        next.0
    }
}

/// The learners, and their place in the target.
#[derive(Clone, Copy, Debug)]
pub struct Learners<'a> {
    topology: &'a Topology,
}

impl<'a> Learners<'a> {
    /// Whether a member is a learner.
    #[must_use]
    pub fn contains(self, node: NodeNumber) -> bool {
        self.topology
            .members
            .get(&node)
            .is_some_and(|member| member.is_learner)
    }

    /// Whether a full member departs, or a partition has fewer owners than the full members could give it.
    pub(super) fn is_short_of_copies(self) -> bool {
        if self
            .topology
            .departing
            .keys()
            .any(|node| !self.contains(*node))
        {
            return true;
        }
        let full = self.topology.membership().full_members().len();
        let is_short = |partition: PartitionId, bucket: &BucketSettings| {
            let Replicas::Count(count) = bucket.n else {
                return false;
            };
            self.topology.replica_set(partition, bucket).present().len() < full.min(count.into())
        };
        self.topology.partition_ids().any(|partition| {
            self.topology
                .kinds(partition)
                .into_iter()
                .any(|bucket| is_short(partition, bucket))
        })
    }

    /// Returns the members of the target placement. Moves that restore copies must not wait for a promotion, so
    /// learners stand aside meanwhile.
    pub(super) fn placed_members(self) -> Vec<&'a Member> {
        let mut staying = self.topology.membership().staying_members();
        let Some(learner) = staying.iter().find(|member| member.is_learner) else {
            return staying;
        };
        if self.is_short_of_copies() {
            return self.topology.membership().full_members();
        }
        let predecessor = self.predecessor(learner);
        staying.retain(|member| Some(member.number) != predecessor);
        staying
    }

    /// The member whose places the only learner in a ring of three gets in the target. The learner then copies all
    /// partitions, so whichever member leaves during the probation has nothing to send.
    fn predecessor(self, learner: &Member) -> Option<NodeNumber> {
        let full = self.topology.membership().full_members();
        let is_fourth = full.len() == COPIES_MIN && self.topology.members.len() == COPIES_MIN + 1;
        let each_has_all = self
            .topology
            .buckets
            .values()
            .any(|bucket| bucket.n.total() == COPIES_MIN);
        if !is_fourth || !each_has_all {
            return None;
        }
        let is_alike = |member: &&Member| {
            member.ephemeral
                && member.capacity <= learner.capacity
                && member.location.data_centre() == learner.location.data_centre()
        };
        Some(full.into_iter().find(is_alike)?.number)
    }

    /// Whether the move of a partition cannot end before a promotion.
    #[must_use]
    pub fn delay_move(self, partition: PartitionId) -> bool {
        self.topology
            .move_plan()
            .copiers(partition)
            .into_iter()
            .any(|node| self.contains(node))
    }
}

impl NextEpoch {
    /// Returns the next epoch after promotions and a removal.
    ///
    /// # Errors
    /// The same as for `with_removal`.
    pub fn with_turnover(self, turnover: &Turnover) -> Result<Topology> {
        let mut next = self;
        next.promote(&turnover.promoted);
        // If it cannot leave, its own proposal gets the reason.
        if let Some(leaving) = turnover.leaving.and_then(|node| next.members.get(&node))
            && let Ok(left) = Self(next.0.clone()).with_leave(&leaving.id)
        {
            return Ok(left);
        }
        let Some(removed) = turnover
            .removed
            .and_then(|node| next.members.get(&node))
            .cloned()
        else {
            if next
                .membership()
                .full_members()
                .iter()
                .any(|member| !next.target().lists_node(member.number))
            {
                next.replan();
            }
            return Ok(next.0);
        };
        if !turnover.promoted.is_empty() {
            // The target so far takes places from members that answer.
            let mut others = next.membership().full_members();
            others.retain(|member| member.number != removed.number);
            let target = place(&next.placement, &others, next.partitions);
            next.set_target(&target);
        }
        next.with_removal(&removed.id)
    }

    pub(super) fn promote(&mut self, learners: &BTreeSet<NodeNumber>) {
        for member in self
            .members
            .values_mut()
            .filter(|member| learners.contains(&member.number))
        {
            member.is_learner = false;
        }
        self.choose_voters();
    }
}
