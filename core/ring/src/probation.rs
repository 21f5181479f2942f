//! The place of newcomers in the topology. A *newcomer* is an ephemeral member on probation; all other members are
//! *full members*. A newcomer copies its share in the joint stage, but that stage does not end. So the present owners keep
//! all data, and any number of newcomers can die. See decision 0061.

use std::collections::BTreeSet;

use super::next_epoch::NextEpoch;
use super::placement::place;
use super::turnover::Turnover;
use super::{BucketSettings, Departure, Member, Replicas, Stage, Topology};
use ringkeep_base::{NodeNumber, PartitionId, Result};

/// The number of copies with which a majority survives a failure.
pub const COPIES_MIN: usize = 3;

impl Topology {
    /// Whether any member is ephemeral.
    #[must_use]
    pub fn has_ephemeral_members(&self) -> bool {
        self.members.values().any(|member| member.ephemeral)
    }

    /// Whether an ephemeral member hands over its data, for which it has only seconds.
    #[must_use]
    pub fn has_handover(&self) -> bool {
        self.departing
            .keys()
            .any(|node| self.is_handing_over(*node))
    }

    /// Whether a node is an ephemeral member that leaves.
    #[must_use]
    pub fn is_handing_over(&self, node: NodeNumber) -> bool {
        let is_ephemeral = self
            .members
            .get(&node)
            .is_some_and(|member| member.ephemeral);
        is_ephemeral && self.departing.get(&node) == Some(&Departure::Leaving)
    }

    /// Whether a member is a newcomer.
    #[must_use]
    pub fn is_on_probation(&self, node: NodeNumber) -> bool {
        self.members
            .get(&node)
            .is_some_and(|member| member.on_probation)
    }

    /// Returns the staying members, without newcomers.
    #[must_use]
    pub fn full_members(&self) -> Vec<&Member> {
        let mut members = self.staying_members();
        members.retain(|member| !member.on_probation);
        members
    }

    /// Whether there are exactly two full members. A third then helps if it lives, and does no harm if it dies.
    #[must_use]
    pub fn lacks_third_member(&self) -> bool {
        self.full_members().len() == COPIES_MIN - 1
    }

    /// Whether a full member departs, or a partition has fewer owners than the full members could give it.
    pub(super) fn is_short_of_copies(&self) -> bool {
        if self
            .departing
            .keys()
            .any(|node| !self.is_on_probation(*node))
        {
            return true;
        }
        let full = self.full_members().len();
        let is_short = |partition: PartitionId, bucket: &BucketSettings| {
            let Replicas::Count(count) = bucket.n else {
                return false;
            };
            self.replica_set(partition, bucket).present().len() < full.min(count.into())
        };
        self.partition_ids().any(|partition| {
            self.kinds(partition)
                .into_iter()
                .any(|bucket| is_short(partition, bucket))
        })
    }

    /// Returns the members of the target placement. Moves that restore copies must not wait for a probation, so
    /// newcomers stand aside meanwhile.
    pub(super) fn placed_members(&self) -> Vec<&Member> {
        let mut staying = self.staying_members();
        let Some(newcomer) = staying.iter().find(|member| member.on_probation) else {
            return staying;
        };
        if self.is_short_of_copies() {
            return self.full_members();
        }
        let predecessor = self.predecessor(newcomer);
        staying.retain(|member| Some(member.number) != predecessor);
        staying
    }

    /// The member whose places the only newcomer in a ring of three gets in the target. The newcomer then copies all
    /// partitions, so whichever member leaves during the probation has nothing to send.
    fn predecessor(&self, newcomer: &Member) -> Option<NodeNumber> {
        let full = self.full_members();
        let is_fourth = full.len() == COPIES_MIN && self.members.len() == COPIES_MIN + 1;
        let each_has_all = self
            .buckets
            .values()
            .any(|bucket| bucket.n.total() == COPIES_MIN);
        if !is_fourth || !each_has_all {
            return None;
        }
        let is_alike = |member: &&Member| {
            member.ephemeral
                && member.capacity <= newcomer.capacity
                && member.location.data_centre() == newcomer.location.data_centre()
        };
        Some(full.into_iter().find(is_alike)?.number)
    }

    /// Corrects the target of a new epoch if newcomers have to stand aside, or no longer have to.
    #[must_use]
    pub fn with_newcomers_placed(self) -> Self {
        let placed = self.placed_members();
        let is_misplaced = |member: &Member| {
            member.on_probation
                && placed.contains(&member) != self.target().lists_node(member.number)
        };
        if !self.members.values().any(is_misplaced) {
            return self;
        }
        let mut next = NextEpoch(self);
        next.replan();
        next.0
    }

    /// Whether the move of a partition cannot end before a probation does.
    #[must_use]
    pub fn awaits_probation(&self, partition: PartitionId) -> bool {
        self.copiers(partition)
            .into_iter()
            .any(|node| self.is_on_probation(node))
    }

    /// Whether a node keeps its copy of a partition that it does not own, because it may need it soon. So a change
    /// of the target does not undo what was copied.
    #[must_use]
    pub fn keeps_copy(&self, node: NodeNumber, partition: PartitionId) -> bool {
        let must_drop = matches!(self.moves.get(&partition), Some(Stage::Dropping(leavers)) if leavers.contains(&node));
        let is_ephemeral = self
            .members
            .get(&node)
            .is_some_and(|member| member.ephemeral);
        if must_drop || !is_ephemeral || self.departing.contains_key(&node) {
            return false;
        }
        self.is_on_probation(node) || self.copiers(partition).contains(&node)
    }

    /// Counts the owners of a partition that do not depart. The partitions with the fewest are copied first.
    #[must_use]
    pub fn staying_owners(&self, partition: PartitionId) -> usize {
        self.holders(partition)
            .iter()
            .filter(|owner| !self.departing.contains_key(owner))
            .count()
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
            let mut others = next.full_members();
            others.retain(|member| member.number != removed.number);
            let target = place(&next.placement, &others, next.partitions);
            next.set_target(&target);
        }
        next.with_removal(&removed.id)
    }

    pub(super) fn promote(&mut self, newcomers: &BTreeSet<NodeNumber>) {
        for member in self
            .members
            .values_mut()
            .filter(|member| newcomers.contains(&member.number))
        {
            member.on_probation = false;
        }
        self.choose_voters();
    }
}
