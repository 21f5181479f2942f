//! Decides the next step of the partition moves from the reports of all members. The view of a single node is not
//! enough: if it were cut off, it would revert moves that the others can continue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::moves::{MoveStep, Report, Reports, Stage};
use super::preference::Nodes;
use super::topology::Topology;
use super::{BucketSettings, Kind, copies_needed, majority};
use ringkeep_base::{NodeNumber, PartitionId};

/// Maximum partitions that one node copies at once while any member has requests, for each 256 partitions. A
/// request waits if its partition has just changed its stage, so only few may do so together. Without requests,
/// all partitions move at once.
pub(super) const TAKEN_AT_ONCE_MAX: u32 = 64;
/// Maximum partitions that start to move in one epoch while any member has requests, for each 256 partitions.
const STARTED_AT_ONCE_MAX: u32 = 64;

/// Moves wait this long for a member that does not answer. It may only restart.
pub const DEAD_AFTER: Duration = Duration::from_secs(3);

/// Whether a member does not answer, and most of the others have missed it for a while.
fn is_dead(node: NodeNumber, reports: &Reports) -> bool {
    let misses = |report: &&Report| {
        report
            .missed
            .get(&node)
            .is_some_and(|time| *time >= DEAD_AFTER)
    };
    !reports.contains_key(&node)
        && reports.values().filter(misses).count() >= majority(reports.len()).max(1)
}

/// A topology, and what its members report about their moves.
#[derive(Clone, Copy, Debug)]
pub struct MovePlanner<'a> {
    topology: &'a Topology,
    reports: &'a Reports,
}

impl<'a> MovePlanner<'a> {
    /// Plans with these reports. A member without one has not answered.
    #[must_use]
    pub fn new(topology: &'a Topology, reports: &'a Reports) -> Self {
        Self { topology, reports }
    }

    /// Computes the next step from the members' reports.
    #[must_use]
    pub fn advance(&self) -> MoveStep {
        let mut advance = MoveStep {
            base: self.topology.epoch,
            ..MoveStep::default()
        };
        for (partition, stage) in &self.topology.moves {
            match stage {
                Stage::Joint if self.may_finish(*partition) => {
                    advance.finish.insert(*partition);
                    let copiers = self.topology.move_plan().copiers(*partition).into_iter();
                    advance
                        .skipped
                        .extend(copiers.filter(|node| !self.reports.contains_key(node)));
                }
                Stage::Joint => {}
                Stage::Dropping(leavers) => {
                    let since = self.topology.changed_at(*partition);
                    for leaver in leavers {
                        let report = self.reports.get(leaver);
                        if report.and_then(|report| report.dropped.get(partition)) == Some(&since)
                            || is_dead(*leaver, self.reports)
                        {
                            advance
                                .dropped
                                .entry(*leaver)
                                .or_default()
                                .insert(*partition);
                        }
                    }
                }
            }
        }
        advance.start = self.startable(&advance.finish);
        // A member that deletes its last copy in this step is in no list in the next epoch.
        let is_gone = |node: &&NodeNumber| {
            let empty = |report: &Report| !report.keeps && report.epoch >= self.topology.epoch;
            let dropped = advance.dropped.get(*node);
            let drops = |(partition, stage): (&PartitionId, &Stage)| {
                !matches!(stage, Stage::Dropping(leavers) if leavers.contains(*node))
                    || dropped.is_some_and(|dropped| dropped.contains(partition))
            };
            !self.topology.move_plan().prefers(**node)
                && self.topology.moves.iter().all(drops)
                && self.reports.get(*node).is_some_and(empty)
        };
        let gone = self
            .topology
            .departing
            .keys()
            .filter(is_gone)
            .copied()
            .collect();
        advance.gone = gone;
        advance
    }

    fn joint_partitions(&self) -> impl Iterator<Item = PartitionId> {
        let joint = self
            .topology
            .moves
            .iter()
            .filter(|(_, stage)| **stage == Stage::Joint);
        joint.map(|(partition, _)| *partition)
    }

    fn may_finish(&self, partition: PartitionId) -> bool {
        !self.topology.learners().delay_move(partition)
            && !self.goes_to_closing(partition)
            && !self.goes_to_unreadable(partition)
            && self.is_copied(partition)
            && self
                .topology
                .waivers()
                .stranded_in(partition, self.reports)
                .is_empty()
    }

    fn goes_to_closing(&self, partition: PartitionId) -> bool {
        let is_closing = |node| self.reports.get(&node).is_some_and(|report| report.closing);
        self.topology
            .move_plan()
            .copiers(partition)
            .into_iter()
            .any(is_closing)
    }

    /// Whether an owner would delete data that only next owners with unreadable disks may have.
    fn goes_to_unreadable(&self, partition: PartitionId) -> bool {
        let is_readable = |node: &&NodeNumber| {
            let report = self.reports.get(*node);
            report.is_none_or(|report| !report.unreadable)
        };
        self.topology.kinds(partition).into_iter().any(|bucket| {
            let replicas = self.topology.replica_set(partition, bucket);
            let next = replicas.following();
            let deletes =
                |owner: &NodeNumber| !next.contains(owner) && !self.topology.is_removed(*owner);
            let readable = next.iter().filter(is_readable).count();
            readable < next.len()
                && readable < copies_needed(next.len())
                && replicas.present().iter().any(deletes)
        })
    }

    /// Counts the partitions that must move before a member is ready. A learner only has to copy its own.
    #[must_use]
    pub fn pending(&self, node: NodeNumber) -> usize {
        let is_pending = |partition: &PartitionId| {
            if !self.topology.learners().delay_move(*partition) {
                return true;
            }
            let is_copied = self.topology.is_joint(*partition) && self.is_copied(*partition);
            self.topology.learners().contains(node)
                && self
                    .topology
                    .move_plan()
                    .copiers(*partition)
                    .contains(&node)
                && !is_copied
        };
        self.topology
            .moves
            .keys()
            .copied()
            .chain(self.topology.move_plan().waiting())
            .filter(is_pending)
            .count()
    }

    /// Whether both sets of owners have confirmed stage `Joint`, and all required copies are complete.
    fn is_copied(&self, partition: PartitionId) -> bool {
        let since = self.topology.changed_at(partition);
        let confirmed = |node| {
            self.reports
                .get(&node)
                .is_some_and(|report| report.epoch >= since)
        };
        let copied = |node: &NodeNumber| {
            let report = self.reports.get(node);
            report.is_some_and(|report| report.copied.get(&partition) == Some(&since))
                || self.may_skip(*node, partition)
        };
        let agreed = |report: &Report| report.agreed.get(&partition) == Some(&since);
        let is_strong = |bucket: &BucketSettings| bucket.kind == Kind::Strong;
        if self.topology.buckets.values().any(is_strong) && !self.reports.values().any(agreed) {
            return false;
        }
        self.topology
            .move_plan()
            .copiers(partition)
            .iter()
            .all(copied)
            && self.topology.kinds(partition).into_iter().all(|bucket| {
                let replicas = self.topology.replica_set(partition, bucket);
                self.topology
                    .quorums()
                    .is_met(&replicas.present(), &confirmed)
                    && self
                        .topology
                        .quorums()
                        .is_met(&replicas.following(), &confirmed)
            })
    }

    /// Whether the moves leave room for requests. Ephemeral members have only seconds to come and go.
    #[must_use]
    pub fn is_paced(&self) -> bool {
        !self.topology.membership().has_ephemeral_members()
            && self.reports.values().any(|report| report.busy)
    }

    /// Returns the partitions that can start to move, given that those in `ending` finish now.
    fn startable(&self, ending: &BTreeSet<PartitionId>) -> BTreeSet<PartitionId> {
        let scale = (self.topology.partitions / 256).max(1);
        let is_paced = self.is_paced();
        let taken_max = if is_paced {
            TAKEN_AT_ONCE_MAX * scale
        } else {
            u32::MAX
        };
        let started_max = if is_paced {
            STARTED_AT_ONCE_MAX * scale
        } else {
            u32::MAX
        };
        let waiting: Vec<_> = self.topology.move_plan().waiting().collect();
        if waiting.is_empty() {
            return BTreeSet::new();
        }
        let mut taken: BTreeMap<NodeNumber, u32> = BTreeMap::new();
        for partition in self
            .joint_partitions()
            .filter(|partition| !ending.contains(partition))
        {
            for node in self.topology.move_plan().copiers(partition) {
                *taken.entry(node).or_default() += 1;
            }
        }
        let mut start = BTreeSet::new();
        for partition in waiting {
            let copiers = self.topology.move_plan().copiers(partition);
            let full = |node: &NodeNumber| taken.get(node).is_some_and(|count| *count >= taken_max);
            if start.len() >= started_max as usize {
                break;
            }
            if copiers.iter().any(full) || !self.may_start(partition) {
                continue;
            }
            for node in copiers {
                *taken.entry(node).or_default() += 1;
            }
            start.insert(partition);
        }
        start
    }

    /// Whether a next owner may take over a partition without copying it: it is dead, and a present owner departs.
    /// Other moves can wait, and would only lose a live replica.
    fn may_skip(&self, node: NodeNumber, partition: PartitionId) -> bool {
        let departs = |owner: &NodeNumber| self.topology.departing.contains_key(owner);
        is_dead(node, self.reports) && self.topology.holders(partition).iter().any(departs)
    }

    /// Whether a partition can start to move: a quorum of its next owners and all its copiers answer, unless they
    /// may be skipped.
    fn may_start(&self, partition: PartitionId) -> bool {
        let answers = |node| self.reports.contains_key(&node);
        // Beside a silent owner, requests would depend on the learner.
        let needs_learner = self.topology.learners().delay_move(partition)
            && !self.topology.holders(partition).into_iter().all(answers);
        if needs_learner || self.goes_to_closing(partition) || self.goes_to_unreadable(partition) {
            return false;
        }
        let copiers = self.topology.move_plan().copiers(partition);
        let has_copiers = copiers
            .into_iter()
            .all(|node| answers(node) || self.may_skip(node, partition));
        has_copiers
            && self.topology.kinds(partition).into_iter().all(|bucket| {
                let present = self.topology.replica_set(partition, bucket).present();
                let is_there = |node| answers(node) && !self.is_given_up(&present, node);
                self.topology.quorums().is_met(
                    &self.topology.replica_set(partition, bucket).following(),
                    &is_there,
                )
            })
    }

    /// Returns joint partitions that are unavailable because the next owners have no quorum for some bucket,
    /// although the current owners have one. They must return to the current owners.
    #[must_use]
    pub fn unservable(&self) -> BTreeSet<PartitionId> {
        let is_unservable = |partition: PartitionId, bucket: &BucketSettings| {
            let present = self.topology.replica_set(partition, bucket).present();
            let is_there = |node| !self.is_given_up(&present, node);
            !self.topology.quorums().is_met(
                &self.topology.replica_set(partition, bucket).following(),
                &is_there,
            ) && self.topology.quorums().is_met(&present, &is_there)
        };
        self.joint_partitions()
            .filter(|p| {
                self.topology
                    .kinds(*p)
                    .into_iter()
                    .any(|bucket| is_unservable(*p, bucket))
            })
            .collect()
    }

    /// Returns joint partitions that are blocked because a node must copy them, but does not answer and is
    /// down according to a majority of the current owners. Grouped by that node.
    #[must_use]
    pub fn held_up(&self) -> BTreeMap<NodeNumber, BTreeSet<PartitionId>> {
        let mut held_up: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for partition in self.joint_partitions() {
            let is_awaited = |node: &NodeNumber| {
                !self.reports.contains_key(node) && !self.may_skip(*node, partition)
            };
            for node in self
                .topology
                .move_plan()
                .copiers(partition)
                .into_iter()
                .filter(is_awaited)
            {
                let is_down = |bucket: &&BucketSettings| {
                    self.is_given_up(
                        &self.topology.replica_set(partition, bucket).present(),
                        node,
                    )
                };
                if self.topology.kinds(partition).iter().any(is_down) {
                    held_up.entry(node).or_default().insert(partition);
                }
            }
        }
        held_up
    }

    /// Returns the partitions of which the members in `reports` may lack data that `node` has. For eventual
    /// buckets, one copy counts as enough unless `by_majority` is set.
    #[must_use]
    pub fn lost_without(&self, node: NodeNumber, by_majority: bool) -> Vec<PartitionId> {
        let is_lost = |partition: PartitionId, bucket: &BucketSettings| {
            let owners = self.topology.replica_set(partition, bucket).present();
            let is_strong = bucket.kind == Kind::Strong;

            let needed = if is_strong || by_majority {
                copies_needed(owners.len())
            } else {
                1
            };
            let has_data = |owner: &&NodeNumber| {
                let Some(report) = self.reports.get(*owner) else {
                    return false;
                };
                !self.topology.is_removed(**owner)
                    && !report.unreadable
                    && !report.lacks(partition, bucket.kind)
            };
            // A cache that has lost its majority starts again empty.
            owners.contains(&node)
                && bucket.max_bytes.is_none()
                && owners.iter().filter(has_data).count() < needed
        };
        let loses_data = |partition: &PartitionId| {
            self.topology
                .buckets_in(*partition)
                .any(|bucket| is_lost(*partition, bucket))
        };
        self.topology.partition_ids().filter(loses_data).collect()
    }

    /// Whether a majority of a partition's current owners considers a node down.
    fn is_given_up(&self, present: &Nodes, node: NodeNumber) -> bool {
        let says = |owner| {
            self.reports
                .get(&owner)
                .is_some_and(|report| report.down.contains(&node))
        };
        present.iter().any(|owner| says(*owner))
            && self.topology.quorums().has_majority(present, &says)
    }
}
