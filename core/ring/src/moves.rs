//! The stages of partition moves, and which partitions move. In
//! `Joint`, requests need quorums of both current and next owners. In `Dropping`, the next owners have taken
//! over and the former ones delete their copies. `Joint` can always return to the current owners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::preference::Nodes;
use super::shard::ShardId;
use super::topology::Topology;
use super::{BucketSettings, Kind};
use ringkeep_base::{Epoch, NodeNumber, PartitionId};

/// Stage of a partition's change of owners.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Reads and writes need a quorum of the current owners and one of the next owners.
    Joint,
    /// The next owners have taken over. These former owners have not confirmed the deletion of their copies.
    Dropping(BTreeSet<NodeNumber>),
}

/// Why a member is departing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Departure {
    /// It hands over its data, then leaves.
    Leaving,
    /// It was removed as dead.
    Removed,
}

/// One step of the moves. Valid only for the epoch under which it was computed.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MoveStep {
    /// Epoch under which the step was computed.
    pub base: Epoch,
    /// Partitions that become joint.
    pub start: BTreeSet<PartitionId>,
    /// Joint partitions whose next owners take over.
    pub finish: BTreeSet<PartitionId>,
    /// Joint partitions that return to their current owners.
    pub abandon: BTreeSet<PartitionId>,
    /// Dead members among the next owners in `finish` that have not copied their partitions.
    pub skipped: BTreeSet<NodeNumber>,
    /// Partitions whose copies were deleted, by former owner. A dead one deletes them when it returns.
    pub dropped: BTreeMap<NodeNumber, BTreeSet<PartitionId>>,
    /// Departing members that own and hold nothing any more, so that they can be removed from the topology.
    pub gone: BTreeSet<NodeNumber>,
}

impl MoveStep {
    /// Whether the step changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let partitions = [&self.start, &self.finish, &self.abandon];
        partitions.iter().all(|some| some.is_empty())
            && self.dropped.is_empty()
            && self.gone.is_empty()
    }
}

impl Topology {
    /// See [`MovePlan`].
    #[must_use]
    #[inline]
    pub fn move_plan(&self) -> MovePlan<'_> {
        MovePlan { topology: self }
    }

    /// Returns the epoch in which a partition last changed its stage.
    #[must_use]
    pub fn changed_at(&self, partition: PartitionId) -> Epoch {
        self.changed
            .get(usize::from(partition.0))
            .copied()
            .unwrap_or_default()
    }

    /// Returns the last epoch that changed a partition's owners or a bucket's settings.
    #[must_use]
    #[inline]
    pub fn changed_for(&self, partition: PartitionId, bucket: &BucketSettings) -> Epoch {
        self.changed_at(partition).max(bucket.changed)
    }

    /// Whether a member was removed as dead.
    #[must_use]
    pub fn is_removed(&self, node: NodeNumber) -> bool {
        self.departing.get(&node) == Some(&Departure::Removed)
    }
}

/// The moves that have begun or are planned, and the part of each member in them.
#[derive(Clone, Copy, Debug)]
pub struct MovePlan<'a> {
    topology: &'a Topology,
}

impl<'a> MovePlan<'a> {
    /// Whether the step advances every moving partition, so that there is nothing to wait for.
    #[must_use]
    pub fn is_whole(self, advance: &MoveStep) -> bool {
        self.topology
            .moves
            .iter()
            .all(|(partition, stage)| match stage {
                Stage::Joint => {
                    advance.finish.contains(partition) || advance.abandon.contains(partition)
                }
                Stage::Dropping(leavers) => {
                    let dropped = |leaver| {
                        advance
                            .dropped
                            .get(leaver)
                            .is_some_and(|done| done.contains(partition))
                    };
                    leavers.iter().all(dropped)
                }
            })
    }

    /// Returns the partitions whose owners will change but whose moves have not started.
    pub(super) fn waiting(self) -> impl Iterator<Item = PartitionId> + 'a {
        self.topology.partition_ids().filter(move |partition| {
            !self.topology.moves.contains_key(partition) && self.differs(*partition)
        })
    }

    /// Returns the nodes that must copy a partition, for any bucket, before its next owners take over.
    #[must_use]
    pub fn copiers(self, partition: PartitionId) -> BTreeSet<NodeNumber> {
        let mut copiers = BTreeSet::new();
        for bucket in self.topology.kinds(partition) {
            let replicas = self.topology.replica_set(partition, bucket);
            copiers.extend(
                replicas
                    .following()
                    .into_iter()
                    .filter(|node| replicas.must_copy(*node)),
            );
        }
        copiers
    }

    /// Whether a node has yet to receive a partition that moves, or waits for its move.
    #[must_use]
    pub fn awaits_copies_by(self, node: NodeNumber) -> bool {
        let mut partitions = self.topology.moves.keys().copied().chain(self.waiting());
        partitions.any(|partition| self.copiers(partition).contains(&node))
    }

    /// Whether any partition is moving or will move, or any member is departing or relocating.
    #[must_use]
    pub fn is_moving(self) -> bool {
        self.has_planned_change()
            || !self.topology.moves.is_empty()
            || !self.topology.departing.is_empty()
            || !self.topology.relocating.is_empty()
    }

    /// Whether any partition will get another preference list, or any bucket another replica count.
    fn has_planned_change(self) -> bool {
        self.topology.target.is_some()
            || self
                .topology
                .buckets
                .values()
                .any(|bucket| !bucket.earlier.is_empty())
    }

    /// Returns the number of partitions that will change owners or have former owners with undeleted copies.
    #[must_use]
    pub fn moving(self) -> usize {
        self.topology.moves.len() + self.waiting().count()
    }

    /// Returns the number of partitions that a member owns for any bucket or has not deleted yet.
    #[must_use]
    pub fn held_by(self, node: NodeNumber) -> usize {
        let keeps = |partition: &PartitionId| matches!(self.topology.moves.get(partition), Some(Stage::Dropping(leavers)) if leavers.contains(&node));
        let held = |partition: &PartitionId| {
            keeps(partition) || self.topology.holders(*partition).contains(&node)
        };
        self.topology.partition_ids().filter(held).count()
    }

    /// Whether a partition's owners will change for any bucket.
    pub(super) fn differs(self, partition: PartitionId) -> bool {
        let changes = |bucket| {
            let replicas = self.topology.replica_set(partition, bucket);
            !alike(&replicas.present(), &replicas.following())
        };
        self.has_planned_change() && self.topology.kinds(partition).into_iter().any(changes)
    }

    /// Whether a member is in any current or next preference list, or has a copy to delete.
    #[must_use]
    pub fn lists(self, node: NodeNumber) -> bool {
        let holds =
            |stage: &Stage| matches!(stage, Stage::Dropping(leavers) if leavers.contains(&node));
        self.prefers(node) || self.topology.moves.values().any(holds)
    }

    /// Whether a member is in any current or next preference list.
    pub(super) fn prefers(self, node: NodeNumber) -> bool {
        self.topology.placement.lists_node(node)
            || self
                .topology
                .target
                .as_ref()
                .is_some_and(|target| target.lists_node(node))
    }

    /// Returns the members whose reports can advance the moves: departing ones, and the former, present and next
    /// owners of partitions that move or wait for it.
    #[must_use]
    pub fn members_in_moves(self) -> BTreeSet<NodeNumber> {
        let mut members: BTreeSet<_> = self.topology.departing.keys().copied().collect();
        for partition in self.topology.moves.keys().copied().chain(self.waiting()) {
            if let Some(Stage::Dropping(leavers)) = self.topology.moves.get(&partition) {
                members.extend(leavers);
            }
            for bucket in self.topology.kinds(partition) {
                members.extend(self.topology.replica_set(partition, bucket).present());
                members.extend(self.topology.replica_set(partition, bucket).following());
            }
        }
        members
    }

    /// Whether every partition that has its quorums among the given nodes keeps them after all moves.
    #[must_use]
    pub fn keeps_quorums(self, is_there: &dyn Fn(NodeNumber) -> bool) -> bool {
        self.topology.partition_ids().all(|partition| {
            self.topology.kinds(partition).into_iter().all(|bucket| {
                !self.topology.quorums().is_met(
                    &self.topology.replica_set(partition, bucket).present(),
                    is_there,
                ) || self.topology.quorums().is_met(
                    &self.topology.replica_set(partition, bucket).following(),
                    is_there,
                )
            })
        })
    }

    /// Whether a node keeps its copy of a partition that it does not own, because it may need it soon. So a change
    /// of the target does not undo what was copied.
    #[must_use]
    pub fn keeps_copy(self, node: NodeNumber, partition: PartitionId) -> bool {
        let must_drop = matches!(self.topology.moves.get(&partition), Some(Stage::Dropping(leavers)) if leavers.contains(&node));
        let is_ephemeral = self
            .topology
            .members
            .get(&node)
            .is_some_and(|member| member.ephemeral);
        if must_drop || !is_ephemeral || self.topology.departing.contains_key(&node) {
            return false;
        }
        self.topology.learners().contains(node) || self.copiers(partition).contains(&node)
    }

    /// Counts the owners of a partition that do not depart. The partitions with the fewest are copied first.
    #[must_use]
    pub fn staying_owners(self, partition: PartitionId) -> usize {
        self.topology
            .holders(partition)
            .iter()
            .filter(|owner| !self.topology.departing.contains_key(owner))
            .count()
    }
}

/// Whether two sets contain the same nodes, in any order.
pub(super) fn alike(a: &Nodes, b: &Nodes) -> bool {
    a.len() == b.len() && a.iter().all(|node| b.contains(node))
}

/// A member's report about the partition moves that concern it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Report {
    /// Latest epoch that the member has confirmed.
    pub epoch: Epoch,
    /// Joint partitions that it has copied completely, with the epoch in which each became joint.
    pub copied: BTreeMap<PartitionId, Epoch>,
    /// Joint partitions whose strong shards commit by a majority of both sets of owners, with the same epoch.
    pub agreed: BTreeMap<PartitionId, Epoch>,
    /// Partitions that it does not own and has no data of, with the epoch in which it lost each.
    pub dropped: BTreeMap<PartitionId, Epoch>,
    /// Whether it is departing, and still holds data for other owners.
    pub keeps: bool,
    /// Members that it considers down.
    pub down: BTreeSet<NodeNumber>,
    /// Partitions in which its replica of a strong bucket may lack data.
    pub incomplete: BTreeSet<PartitionId>,
    /// Strong shards in which its election has failed for want of a waiver.
    pub stranded: BTreeSet<ShardId>,
    /// Partitions in which its copy of the eventual buckets may lack data.
    pub recovering: BTreeSet<PartitionId>,
    /// Whether it has requests that moves must not delay.
    pub busy: bool,
    /// Members that it has not heard of lately, each with the duration.
    pub missed: BTreeMap<NodeNumber, Duration>,
    /// Whether it is about to close or leave.
    pub closing: bool,
    /// Whether it has the setting `archive`.
    pub has_archive: bool,
    /// The size of its data in bytes.
    pub stored_bytes: u64,
    /// Whether its disk fails to read a table, so that it cannot serve all of its data.
    pub unreadable: bool,
}

impl Report {
    /// The report of a member as far as gossip tells it, which does not distinguish the kinds of buckets.
    #[must_use]
    pub fn lacking(partitions: BTreeSet<PartitionId>) -> Self {
        Self {
            incomplete: partitions.clone(),
            recovering: partitions,
            ..Self::default()
        }
    }

    /// Whether the member may lack data that it has acknowledged.
    #[must_use]
    pub fn lacks(&self, partition: PartitionId, kind: Kind) -> bool {
        match kind {
            Kind::Strong => self.incomplete.contains(&partition),
            Kind::Eventual => self.recovering.contains(&partition),
        }
    }
}

/// Reports by member. Members that did not answer are missing.
pub type Reports = BTreeMap<NodeNumber, Report>;

#[cfg(test)]
#[path = "moves_tests.rs"]
mod tests;
