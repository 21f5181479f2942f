//! Membership changes: join, leave, removal, replacement, and changes of capacity or location. Each one
//! computes a new target placement. It applies at once without data, and through partition moves later.

use std::collections::BTreeSet;

use super::level::COPIES_MIN;
use super::location::Location;
use super::member::Member;
use super::membership::id_hash;
use super::moves::Departure;
use super::next_epoch::NextEpoch;
use super::placement::place;
use super::topology::{MEMBERS_MAX, Topology, check_data_centres};
use super::voters;
use ringkeep_base::{Epoch, Error, NodeNumber, PartitionId, Result};

/// Maximum number of former members whose ids are remembered and refused.
pub const DEPARTED_MAX: usize = 65_536;

impl NextEpoch {
    /// Returns the next epoch with a new member, and its number. Partition moves give it its share later.
    ///
    /// # Errors
    /// `InvalidArgument` for values out of range, the id of a current or former member, or too many members.
    pub fn with_member(self, member: Member) -> Result<(Topology, NodeNumber)> {
        // The first members of an empty cluster have nothing to lose.
        let may_have_data = self.sealed;
        let is_learner = member.ephemeral && (may_have_data || self.members.len() >= COPIES_MIN);
        let (mut next, number) = self.admitted(Member {
            is_learner,
            ..member
        })?;
        // Without the seal, a new placement applies at once, and the learner would own partitions before its promotion.
        next.sealed |= is_learner;
        // Moves that restore copies must not wait for a promotion. `with_learners_placed` adds the learner later.
        let stands_aside = is_learner && next.learners().is_short_of_copies();
        if !stands_aside {
            next.replan();
        }
        Ok((next.0, number))
    }

    /// Returns the next epoch with a new member that takes over the partitions of a dead one, and its number.
    /// If its zone or capacity differs, it gets only the partitions that fit.
    ///
    /// # Errors
    /// The same as for `with_member`, and if `lost` is no member or is in another data centre.
    pub fn with_replacement(self, member: Member, lost: &str) -> Result<(Topology, NodeNumber)> {
        let old = self.membership().known(lost)?;
        let from = old.location.data_centre();
        let to = member.location.data_centre();
        if from != to {
            return Err(Error::invalid(format!(
                "node {lost} is in data centre {from:?}, not in {to:?}: give the new node a location there, \
                or join it without replace"
            )));
        }
        let is_alike = old.location == member.location && old.capacity == member.capacity;
        let old = old.number;
        let (mut next, number) = self.admitted(Member {
            is_learner: false,
            ..member
        })?;
        let relocates = next.relocating.remove(&old).is_some();
        let departs = next.departing.insert(old, Departure::Removed).is_some() || relocates;
        next.excuse(old);
        next.note_dead(&BTreeSet::from([old]));
        next.forced = next.epoch;
        next.choose_voters();
        if departs {
            // Its partitions were already assigned to others, so treat the new member like any joining one.
            next.replan();
        } else {
            let mut target = next.target().with_replaced(old, number);
            if !is_alike {
                target = place(&target, &next.learners().placed_members(), next.partitions);
            }
            next.set_target(&target);
        }
        Ok((next.0, number))
    }

    /// Returns the next epoch, in which a member starts to hand over its data and leave.
    ///
    /// # Errors
    /// `InvalidArgument` if the member is unknown, already departing or the last one, or if a bucket's r or w
    /// could not be met without it.
    pub fn with_leave(self, id: &str) -> Result<Topology> {
        let number = self.membership().remaining(id)?;
        let mut next = self.without(number, Departure::Leaving)?;
        next.replan();
        Ok(next.0)
    }

    /// Returns the next epoch with a member's new setting `ephemeral`, or `None` if nothing changes. An ephemeral
    /// member that has started again no longer leaves.
    #[must_use]
    pub fn with_restart(self, id: &str, ephemeral: bool) -> Option<Topology> {
        let member = self.member_with_id(id)?.clone();
        let stays = ephemeral && self.membership().departure(id) == Some(Departure::Leaving);
        if !stays && member.ephemeral == ephemeral {
            return None;
        }
        let mut next = self;
        let is_learner = member.is_learner && ephemeral;
        next.members.insert(
            member.number,
            Member {
                ephemeral,
                is_learner,
                ..member.clone()
            },
        );
        if stays {
            next.departing.remove(&member.number);
        }
        if stays || member.is_learner {
            next.choose_voters();
            next.replan();
        }
        Some(next.0)
    }

    /// Returns the next epoch, in which a member is removed as dead. Nobody waits for it, and its id is
    /// refused from now on.
    ///
    /// # Errors
    /// The same as for `with_leave`, except that a leaving member can be removed.
    pub fn with_removal(self, id: &str) -> Result<Topology> {
        let number = self.membership().known(id)?.number;
        self.with_removals(&BTreeSet::from([number]))
    }

    pub(super) fn with_removals(self, dead: &BTreeSet<NodeNumber>) -> Result<Topology> {
        if dead.is_empty() {
            return Ok(self.0);
        }
        let mut next = self;
        for number in dead {
            next = next.without(*number, Departure::Removed)?;
            next.excuse(*number);
        }
        let is_lost = |partition: &PartitionId| {
            next.sealed
                && next.buckets_in(*partition).any(|bucket| {
                    let owners = next.replica_set(*partition, bucket).present();
                    // An earlier removal has either noted the loss, or has loaded the shard.
                    let is_affected = owners.iter().any(|owner| dead.contains(owner));
                    bucket.max_bytes.is_none()
                        && is_affected
                        && owners.iter().all(|owner| next.is_removed(*owner))
                })
        };
        let lost: Vec<_> = next.partition_ids().filter(is_lost).collect();
        next.lost.extend(lost);
        next.excuse_leavers_without_owners();
        next.note_dead(dead);
        next.replan();
        Ok(next.0)
    }

    /// Returns the next epoch with a member's new capacity or location, or with the start of its relocation.
    ///
    /// # Errors
    /// `InvalidArgument` for values out of range or an unknown member. For another data centre, also if a
    /// bucket's r or w could not be met during the move, or if no other node holds data.
    pub fn with_altered(
        self,
        id: &str,
        capacity: Option<f64>,
        location: Option<Location>,
    ) -> Result<Topology> {
        let number = self.membership().remaining(id)?;
        let mut next = self;
        if let Some(member) = next.members.get_mut(&number) {
            member.capacity = capacity.unwrap_or(member.capacity);
            member.validate()?;
        }
        if let Some(location) = location {
            next.relocate(number, location)?;
        }
        next.choose_voters();
        next.replan();
        Ok(next.0)
    }

    /// Changes a member's location. A move to another data centre must hand over all data first, like a leave
    /// and a join with the same id, because each copy counts towards the data centre of its node.
    fn relocate(&mut self, number: NodeNumber, location: Location) -> Result<()> {
        self.relocating.remove(&number);
        let Some(member) = self.0.members.get_mut(&number) else {
            return Ok(());
        };
        if !self.0.sealed || member.location.data_centre() == location.data_centre() {
            member.location = location;
            return check_data_centres(&self.members);
        }
        let mut relocated = self.members.clone();
        self.relocating.insert(number, location);
        for (node, location) in &self.relocating {
            if let Some(member) = relocated.get_mut(node) {
                member.location = location.clone();
            }
        }
        check_data_centres(&relocated)?;
        if self.membership().full_members().is_empty() {
            return Err(Error::invalid(format!(
                "n{number} is the last node that could store the data in the meantime: add another node \
                    first"
            )));
        }
        self.membership().check_levels()
    }

    /// Relocates members that have handed over all data. They then get their share at the new location.
    pub(super) fn arrive(&mut self) {
        let arrived: Vec<_> = self
            .relocating
            .keys()
            .copied()
            .filter(|node| !self.move_plan().lists(*node))
            .collect();
        for node in &arrived {
            if let (Some(location), Some(member)) =
                (self.0.relocating.remove(node), self.0.members.get_mut(node))
            {
                member.location = location;
            }
        }
        if !arrived.is_empty() {
            self.choose_voters();
            self.replan();
        }
    }

    /// Checks a new member, adds it under the next number, and chooses the voters. The placement stays.
    fn admitted(self, member: Member) -> Result<(Self, NodeNumber)> {
        member.validate()?;
        self.compatibility()
            .check_capabilities(member.capabilities)?;
        if self.member_with_id(&member.id).is_some() {
            return Err(Error::invalid(format!(
                "node {} is a member already",
                member.id
            )));
        }
        if self.departed.contains(&id_hash(&member.id)) {
            return Err(Error::invalid(format!(
                "node {} has left or was removed: start it on an empty directory, as a new node",
                member.id
            )));
        }
        if self.members.len() >= MEMBERS_MAX {
            return Err(Error::invalid(format!(
                "the cluster has {MEMBERS_MAX} members, which is the limit: remove some first"
            )));
        }
        let number = NodeNumber(self.next_node);
        let following = self.next_node.checked_add(1);
        let mut next = self;
        next.next_node =
            following.ok_or_else(|| Error::invalid("every node number has been used"))?;
        next.members.insert(
            number,
            Member {
                number,
                skipped: Epoch::default(),
                ..member
            },
        );
        check_data_centres(&next.members)?;
        next.choose_voters();
        Ok((next, number))
    }

    /// Marks a member as departing, and chooses the voters. Promotes the learners if no full member would stay.
    fn without(self, number: NodeNumber, departure: Departure) -> Result<Self> {
        if self.departing.get(&number) == Some(&departure) {
            return Err(Error::invalid(format!(
                "n{number} is already leaving: wait with `ringkeep wait`"
            )));
        }
        if self.departed.len() + self.departing.len() >= DEPARTED_MAX {
            return Err(Error::invalid(format!(
                "{DEPARTED_MAX} members have left, which is the limit: restore a backup into a new cluster"
            )));
        }
        let mut next = self;
        next.departing.insert(number, departure);
        next.relocating.remove(&number);
        if next.membership().remaining_members().is_empty() {
            return Err(Error::invalid(format!(
                "n{number} is the last node: add another node first, or just stop this one"
            )));
        }
        if next.membership().staying_members().is_empty() {
            // No other node could hold the data, so relocating members stay where they are.
            next.relocating.clear();
        }
        if next.membership().full_members().is_empty() {
            let learners = next.membership().remaining_members().into_keys().collect();
            next.promote(&learners);
        }
        if departure == Departure::Leaving {
            next.membership().check_levels()?;
        }
        next.choose_voters();
        Ok(next)
    }

    pub(super) fn choose_voters(&mut self) {
        self.voters = voters::choose(
            &self.voters,
            &self.membership().remaining_members(),
            &|_| true,
        );
    }

    /// Computes a new target placement, starting from the current target. The places of a learner that is left out
    /// return to their present owners, so that nothing has to be copied. So do those of a predecessor that stays.
    pub(super) fn replan(&mut self) {
        let placed = self.learners().placed_members();
        let is_left_out = |member: &Member| {
            member.is_learner
                && !placed.contains(&member)
                && self.target().lists_node(member.number)
        };
        let returns = |member: &&Member| {
            member.ephemeral
                && self.placement.lists_node(member.number)
                && !self.target().lists_node(member.number)
        };
        let previous = if self.members.values().any(is_left_out) || placed.iter().any(returns) {
            &self.placement
        } else {
            self.target()
        };
        let target = place(previous, &placed, self.partitions);
        self.set_target(&target);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::BucketSettings;
    use crate::Replicas;
    use ringkeep_base::ClusterId;

    fn in_zone(index: u32, zone: u32) -> Member {
        let location = Location::parse(&format!("dc/zone{zone}")).unwrap();
        Member {
            location,
            ..Member::named(format!("node{index}"))
        }
    }

    #[test]
    fn a_replacement_gets_partitions_that_fit_its_zone_and_capacity() {
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        let members = (1..=4).map(|index| in_zone(index, index)).collect();
        let before = Topology::found(
            ClusterId([1; 16]),
            [2; 16],
            16,
            bucket.clone(),
            members,
            true,
        )
        .unwrap();
        let (after, _) = before
            .next()
            .with_replacement(in_zone(5, 1), "node4")
            .unwrap();
        for partition in after.partition_ids() {
            let owners = after.replica_set(partition, &bucket).following();
            let zones: BTreeSet<_> = owners
                .iter()
                .map(|node| after.members[node].location.as_str())
                .collect();
            assert_eq!(zones.len(), 3, "{owners:?}");
        }
        let small = Member {
            capacity: 0.1,
            ..in_zone(5, 4)
        };
        let (after, new) = before.next().with_replacement(small, "node4").unwrap();
        let owned = after
            .partition_ids()
            .filter(|id| after.replica_set(*id, &bucket).following().contains(&new))
            .count();
        assert!(owned < 4, "{owned} of 16 partitions");
    }
}
