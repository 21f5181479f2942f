//! Eras: topologies that an operator rebuilds after a majority of the voters was lost permanently. Every
//! epoch of a new era is later than all epochs of earlier eras, even those that are still being decided.

use std::collections::BTreeSet;

use super::level::majority;
use super::moves::Departure;
use super::next_epoch::NextEpoch;
use super::recovery::Recovery;
use super::shard::ShardId;
use super::topology::Topology;
use super::voters::{self, VOTERS_MAX};
use ringkeep_base::{Epoch, Error, NodeNumber, Result};

/// The low bits of an era hold the node that started it, so that eras started concurrently differ.
const NODE_BITS: u32 = 20;
/// The most eras of a cluster, with its first one.
pub const ERAS_MAX: usize = 1 << (u32::BITS - NODE_BITS);

/// Node and bucket numbers that a new era skips, multiplied by the rank of the node that starts it. Nodes
/// that continue the old era may assign the skipped numbers.
const PASSED_OVER: u32 = 1_024;

impl Topology {
    /// See [`Eras`].
    #[must_use]
    #[inline]
    pub fn eras(&self) -> Eras<'_> {
        Eras { topology: self }
    }

    /// Notes in the first epoch of an era that an operator begins it. Under the epochs that it undoes, any shard may have
    /// had other owners. So all caches start empty. And a restore may have ended, so it must not be repeated over newer
    /// writes: it counts as a loss.
    pub fn note_operator(&mut self) {
        self.operator_era = self.epoch.era;
        if self.opening {
            return;
        }
        if !self.restoring.is_empty() {
            self.restoring.clear();
            self.lost = self.partition_ids().collect();
        }
        let mut shards = BTreeSet::new();
        for cache in self
            .buckets
            .values()
            .filter(|bucket| bucket.max_bytes.is_some())
        {
            let bucket = cache.id;
            let partitions = self.partitions_with(bucket, b"");
            shards.extend(partitions.map(|partition| ShardId { partition, bucket }));
        }
        self.emptying = shards;
    }

    /// Replaces the voters if they differ from `before` and no majority of them is likely to answer. Members
    /// that are up take the seats. If there are too few, the number of seats shrinks. Nodes that join with
    /// this topology count as up.
    #[must_use]
    pub fn with_voters_up(mut self, before: &Self, is_up: &dyn Fn(NodeNumber) -> bool) -> Self {
        let may_answer = |node: NodeNumber| !before.members.contains_key(&node) || is_up(node);
        // The number of further failures that leave a majority, or `None` if there is no majority now.
        let spare = |voters: &[NodeNumber]| {
            voters
                .iter()
                .filter(|voter| may_answer(**voter))
                .count()
                .checked_sub(majority(voters.len()))
        };
        if self.voters == before.voters || spare(&self.voters).is_some() {
            return self;
        }
        let mut remaining = self.membership().remaining_members();
        let all_seats = voters::choose(&before.voters, &remaining, &may_answer);
        remaining.retain(|node, _| may_answer(*node));
        let fewer_seats = voters::choose(&before.voters, &remaining, &may_answer);
        self.voters = if spare(&fewer_seats) > spare(&all_seats) {
            fewer_seats
        } else {
            all_seats
        };
        self
    }

    /// Returns the next epoch with empty voter seats filled by members that are up. `None` if none can be.
    #[must_use]
    pub fn with_seats_taken(&self, is_up: &dyn Fn(NodeNumber) -> bool) -> Option<Self> {
        if self.voters.len() == VOTERS_MAX {
            return None;
        }
        let mut next = self.next();
        next.choose_voters();
        let next = next.0.with_voters_up(self, is_up);
        (next.voters.len() > self.voters.len()).then_some(next)
    }
}

/// The epochs that eras have undone, and the beginning of a new era.
#[derive(Clone, Copy, Debug)]
pub struct Eras<'a> {
    topology: &'a Topology,
}

impl Eras<'_> {
    /// Returns the first epoch of a new era, started by node `by`. Only members in `reached` become voters.
    ///
    /// # Errors
    /// `InvalidArgument` if a majority of the voters can be reached, and after 4,095 eras.
    pub fn with_era(self, by: NodeNumber, reached: &BTreeSet<NodeNumber>) -> Result<Topology> {
        let voters = self.topology.voters.len();
        let reachable = self
            .topology
            .voters
            .iter()
            .filter(|node| reached.contains(node))
            .count();
        if reachable >= majority(voters) {
            return Err(Error::invalid(format!(
                "{reachable} of {voters} voters can be reached, which is a majority: no recovery is needed. To \
                remove a dead member, use remove"
            )));
        }
        self.with_any_era(by, reached, self.topology.epoch)
    }

    /// Like `with_era`, whether or not the voters have a majority. It also comes after the era of `above`.
    pub(super) fn with_any_era(
        self,
        by: NodeNumber,
        reached: &BTreeSet<NodeNumber>,
        above: Epoch,
    ) -> Result<Topology> {
        let begun = (self.topology.epoch.max(above).era >> NODE_BITS) + 1;
        if begun as usize >= ERAS_MAX {
            return Err(Error::invalid(
                "this cluster cannot be recovered again: the maximum number of recoveries is reached. \
                    Restore a backup into a new cluster",
            ));
        }
        let era = begun << NODE_BITS | (by.0 & ((1 << NODE_BITS) - 1));
        let epoch = Epoch {
            era,
            number: self.topology.epoch.number + 1,
        };
        // Each member skips a different amount, so that eras started concurrently assign different numbers.
        let place = self
            .topology
            .members
            .keys()
            .take_while(|member| **member <= by)
            .count();
        let passed = u32::try_from(place)
            .unwrap_or(u32::MAX)
            .saturating_mul(PASSED_OVER);
        let next_node = self.topology.next_node.checked_add(passed);
        // The numbers of the archive's buckets must not look dropped.
        let next_bucket =
            self.topology
                .next_bucket
                .checked_add(if self.topology.loads().may_inherit() {
                    0
                } else {
                    passed
                });
        let (Some(next_node), Some(next_bucket)) = (next_node, next_bucket) else {
            return Err(Error::invalid(
                "every number of a node or bucket has been used",
            ));
        };
        // The undone epochs may have sealed the topology, and have had writes. If a cluster of ephemeral
        // members is still opening, those that have gone on are removed, and set their writes aside.
        let is_new = self.topology.opening
            && self
                .topology
                .members
                .values()
                .all(|member| member.ephemeral);
        let mut next = Topology {
            epoch,
            sealed: self.topology.sealed || !is_new,
            next_node,
            next_bucket,
            ..self.topology.clone()
        };
        next.rebuilt_from.insert(self.topology.epoch);
        if !self
            .topology
            .membership()
            .remaining_members()
            .keys()
            .any(|node| reached.contains(node))
        {
            // Nobody could take their data, and no node can join without them.
            next.departing.retain(|node, departure| {
                *departure != Departure::Leaving || !reached.contains(node)
            });
            let mut staying = NextEpoch(next);
            staying.replan();
            next = staying.0;
        }
        let mut remaining = next.membership().remaining_members();
        remaining.retain(|node, _| reached.contains(node));
        next.voters = voters::choose(&self.topology.voters, &remaining, &|_| true);
        if next.voters.is_empty() {
            return Err(Error::invalid(
                "this node is no member any more: recover through one that is",
            ));
        }
        // Requests with an epoch of an older era are stale, however high its number.
        next.changed.fill(epoch);
        Ok(next)
    }

    /// Returns the first epoch of a new era without the dead. `by` starts it, and only members in `reached` vote.
    /// It also comes after the era of `above`.
    ///
    /// # Errors
    /// Those of `with_era` and `with_recovery`.
    pub fn with_era_after(
        self,
        recovery: &Recovery,
        by: NodeNumber,
        reached: &BTreeSet<NodeNumber>,
        above: Epoch,
    ) -> Result<Topology> {
        let mut next = NextEpoch(self.with_any_era(by, reached, above)?).with_recovery(recovery)?;
        // The era lacks the members that have joined in the epochs which it undoes.
        next.forced = next.epoch;
        let mut remaining = next.membership().remaining_members();
        remaining.retain(|node, _| reached.contains(node));
        next.voters = voters::choose(&next.voters, &remaining, &|_| true);
        Ok(next.with_upgrade_wait_checked().with_learners_placed())
    }

    /// Whether an epoch belongs to this era, or has led to it.
    fn keeps(self, epoch: Epoch) -> bool {
        let last_kept = self.topology.rebuilt_from.range(epoch..).next();
        epoch.era == self.topology.epoch.era || last_kept.is_some_and(|last| last.era == epoch.era)
    }

    /// Whether this era or one before it has discarded an epoch.
    #[must_use]
    pub fn has_undone(self, epoch: Epoch) -> bool {
        epoch.era < self.topology.epoch.era && !self.keeps(epoch)
    }

    /// Whether a node with topology `before` may have acted on epochs that this era discarded. Its data may
    /// then not match this topology.
    #[must_use]
    pub fn gave_up(self, before: &Topology) -> bool {
        !self.keeps(before.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BucketSettings, Member, Replicas};
    use ringkeep_base::{ClusterId, Time};

    fn five() -> Topology {
        let member = |index: u32| Member::named(format!("node{index}"));
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        Topology::found(
            ClusterId([1; 16]),
            [2; 16],
            8,
            bucket,
            (1..=5).map(member).collect(),
            true,
        )
        .unwrap()
    }

    fn nodes(numbers: &[u32]) -> BTreeSet<NodeNumber> {
        numbers.iter().map(|number| NodeNumber(*number)).collect()
    }

    #[test]
    fn a_new_era_moves_the_writes_that_its_first_member_has_missed() {
        let mut before = five();
        before.sealed = false;
        let after = before
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 4]))
            .unwrap();
        let keeps_owners = |mut topology: Topology| {
            for id in ["node6", "node7", "node8"] {
                topology = topology.next().with_member(Member::named(id)).unwrap().0;
            }
            let mut shards = before.shards_of(NodeNumber(1)).into_iter();
            shards.all(|shard| topology.present_owners(shard) == before.present_owners(shard))
        };
        assert!(keeps_owners(after));
        assert!(!keeps_owners(before.clone()));
    }

    #[test]
    fn a_new_era_needs_a_lost_majority_and_uses_the_reached_voters() {
        let before = five();
        let refused = before
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 2, 3]))
            .unwrap_err();
        assert!(refused.message().contains("3 of 5"), "{refused}");
        let after = before
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 4]))
            .unwrap();
        after.validate().unwrap();
        assert_eq!(
            after.voters,
            [NodeNumber(1)],
            "with two members, a single voter can decide alone"
        );
        assert_eq!(
            (after.members.len(), after.placement.clone()),
            (5, before.placement.clone())
        );
        assert!(
            after.epoch
                > Epoch {
                    number: u64::MAX,
                    ..before.epoch
                }
        );
        assert!(after.changed.iter().all(|changed| *changed == after.epoch));
        // Changes continue in the new era, and the next era is later still.
        let without = after.next().with_removal("node2").unwrap();
        assert_eq!(without.epoch.era, after.epoch.era);
        assert!(
            without
                .eras()
                .with_era(NodeNumber(4), &nodes(&[4]))
                .unwrap()
                .epoch
                > without.epoch
        );
    }

    #[test]
    fn voters_are_chosen_so_that_a_majority_can_answer() {
        let before = five()
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 4]))
            .unwrap();
        let after = before.next().with_removal("node2").unwrap();
        assert_eq!(after.voters.len(), 3, "only four members remain");
        let up = |node: NodeNumber| [1, 4].contains(&node.0);
        assert_eq!(
            after.clone().with_voters_up(&before, &up),
            after,
            "two of three can answer"
        );
        let alone = |node: NodeNumber| node.0 == 1;
        assert_eq!(
            after.with_voters_up(&before, &alone).voters,
            [NodeNumber(1)]
        );
        assert_eq!(before.with_seats_taken(&up), None);
        let back = before.with_seats_taken(&|_| true).unwrap();
        assert_eq!(
            (back.voters.len(), back.with_seats_taken(&|_| true)),
            (5, None)
        );
        let joiner = Member {
            id: "new".to_owned(),
            ..before.members[&NodeNumber(1)].clone()
        };
        let joined = before
            .next()
            .with_member(joiner)
            .unwrap()
            .0
            .with_voters_up(&before, &up);
        assert_eq!(
            (joined.voters.len(), joined.voters[..2].to_vec()),
            (3, vec![NodeNumber(1), NodeNumber(4)])
        );
    }

    #[test]
    fn a_leaving_voter_is_replaced_by_a_reachable_member() {
        let up = |node: NodeNumber| node.0 > 2;
        let before = five();
        let after = before
            .next()
            .with_leave("node5")
            .unwrap()
            .with_voters_up(&before, &up);
        assert_eq!(after.voters, [1, 3, 4].map(NodeNumber));
        let three = Topology {
            voters: vec![NodeNumber(2), NodeNumber(3)],
            ..five()
        };
        let after = three
            .next()
            .with_leave("node3")
            .unwrap()
            .with_voters_up(&three, &up);
        assert!(after.voters.iter().filter(|voter| up(**voter)).count() * 2 > after.voters.len());
    }

    #[test]
    fn two_eras_that_begin_at_once_are_two() {
        let before = five();
        let one = before
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 4]))
            .unwrap();
        let other = before
            .eras()
            .with_era(NodeNumber(4), &nodes(&[1, 4]))
            .unwrap();
        assert!(one.epoch < other.epoch);
        assert!(
            other.eras().gave_up(&one),
            "decisions of the smaller era are discarded"
        );
        let bucket = |topology: &Topology| {
            let settings = BucketSettings::eventual("new", Replicas::Count(3));
            topology
                .next()
                .with_bucket(settings)
                .unwrap()
                .bucket_named("new")
                .unwrap()
                .id
        };
        assert!(bucket(&before) != bucket(&one) && bucket(&one) != bucket(&other));
        assert!(
            other.has_dropped(bucket(&one)),
            "buckets of a discarded era do not exist"
        );
    }

    #[test]
    fn an_era_gives_back_a_bucket_whose_drop_it_undoes() {
        let bucket = BucketSettings::eventual("other", Replicas::Count(5));
        let before = five().next().with_bucket(bucket).unwrap();
        let id = before.bucket_named("other").unwrap().id;
        let dropped = before.next().without_bucket(id).unwrap();
        let after = before
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 4]))
            .unwrap();
        let regained = after.since(&dropped).regained_shards(NodeNumber(2));
        let shard = *regained.first().unwrap();
        assert!(after.since(&dropped).may_have_lost(shard));
        assert!(!after.since(&before).may_have_lost(shard));
        let mut ordered = after.clone();
        ordered.note_operator();
        assert!(ordered.since(&before).may_have_lost(shard));
        assert!(
            after
                .since(&before)
                .regained_shards(NodeNumber(2))
                .is_empty()
        );
    }

    #[test]
    fn a_node_of_a_discarded_era_detects_that() {
        let before = five();
        let after = before
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 4]))
            .unwrap();
        assert!(
            !after.eras().gave_up(&before)
                && !after
                    .next()
                    .with_removal("node2")
                    .unwrap()
                    .eras()
                    .gave_up(&before)
        );
        assert!(
            after
                .eras()
                .gave_up(&before.next().with_removal("node1").unwrap())
        );
        assert!(
            !after
                .next()
                .with_removal("node2")
                .unwrap()
                .eras()
                .gave_up(&after)
        );
        let second = after.eras().with_era(NodeNumber(4), &nodes(&[4])).unwrap();
        let undone = before.next().with_removal("node1").unwrap();
        assert!(!second.eras().gave_up(&before) && !second.eras().has_undone(before.epoch));
        assert!(second.eras().gave_up(&undone) && second.eras().has_undone(undone.epoch));
    }

    #[test]
    fn an_operators_era_lets_no_restore_be_repeated() {
        let before = five().next().with_restore_begun(7, Time(0)).unwrap();
        let mut after = before
            .eras()
            .with_era(NodeNumber(1), &nodes(&[1, 4]))
            .unwrap();
        after.note_operator();
        after.validate().unwrap();
        assert!(after.restoring.is_empty());
        assert_eq!(after.lost.len(), 8);
    }
}
