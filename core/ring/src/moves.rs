//! Partition moves: computes the stages that partitions can enter next, and the resulting topology. Pure. In
//! `Joint`, requests need quorums of both current and next owners. In `Dropping`, the next owners have taken
//! over and the former ones delete their copies. `Joint` can always return to the current owners.

use std::collections::{BTreeMap, BTreeSet};

use super::placement::Placement;
use super::preference::Nodes;
use super::reach::is_dead;
pub use super::report::{Report, Reports};
use super::topology::Topology;
use super::{BucketSettings, Kind, Replicas};
use ringkeep_base::{BucketId, Epoch, Error, NodeNumber, PartitionId, Result};

/// Maximum partitions that one node copies at once while any member has requests, for each 256 partitions. A
/// request waits if its partition has just changed its stage, so only few may do so together. Without requests,
/// all partitions move at once.
const TAKEN_AT_ONCE_MAX: u32 = 64;
/// Maximum partitions that start to move in one epoch while any member has requests, for each 256 partitions.
const STARTED_AT_ONCE_MAX: u32 = 64;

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
        partitions.iter().all(|some| some.is_empty()) && self.dropped.is_empty() && self.gone.is_empty()
    }
}

impl Topology {
    /// Computes the next step from the members' reports.
    #[must_use]
    pub fn advance(&self, reports: &Reports) -> MoveStep {
        let mut advance = MoveStep { base: self.epoch, ..MoveStep::default() };
        for (partition, stage) in &self.moves {
            match stage {
                Stage::Joint if self.may_finish(*partition, reports) => {
                    advance.finish.insert(*partition);
                    let copiers = self.copiers(*partition).into_iter();
                    advance.skipped.extend(copiers.filter(|node| !reports.contains_key(node)));
                }
                Stage::Joint => {}
                Stage::Dropping(leavers) => {
                    let since = self.changed_at(*partition);
                    for leaver in leavers {
                        let report = reports.get(leaver);
                        if report.and_then(|report| report.dropped.get(partition)) == Some(&since)
                            || is_dead(*leaver, reports)
                        {
                            advance.dropped.entry(*leaver).or_default().insert(*partition);
                        }
                    }
                }
            }
        }
        advance.start = self.startable(&advance.finish, reports);
        // A member that deletes its last copy in this step is in no list in the next epoch.
        let left = |node: &&NodeNumber| {
            let empty = |report: &Report| !report.keeps && report.epoch >= self.epoch;
            let dropped = advance.dropped.get(*node);
            let drops = |(partition, stage): (&PartitionId, &Stage)| {
                !matches!(stage, Stage::Dropping(leavers) if leavers.contains(*node))
                    || dropped.is_some_and(|dropped| dropped.contains(partition))
            };
            !self.prefers(**node) && self.moves.iter().all(drops) && reports.get(*node).is_some_and(empty)
        };
        let gone = self.departing.keys().filter(left).copied().collect();
        advance.gone = gone;
        advance
    }

    /// Whether the step advances every moving partition, so that there is nothing to wait for.
    #[must_use]
    pub fn is_whole(&self, advance: &MoveStep) -> bool {
        self.moves.iter().all(|(partition, stage)| match stage {
            Stage::Joint => advance.finish.contains(partition) || advance.abandon.contains(partition),
            Stage::Dropping(leavers) => {
                let dropped =
                    |leaver| advance.dropped.get(leaver).is_some_and(|done| done.contains(partition));
                leavers.iter().all(dropped)
            }
        })
    }

    /// Whether both sets of owners have confirmed stage `Joint`, and all required copies are complete.
    fn may_finish(&self, partition: PartitionId, reports: &Reports) -> bool {
        let since = self.changed_at(partition);
        let confirmed = |node| reports.get(&node).is_some_and(|report| report.epoch >= since);
        let copied = |node: &NodeNumber| {
            let report = reports.get(node);
            report.is_some_and(|report| report.copied.get(&partition) == Some(&since))
                || self.may_skip(*node, partition, reports)
        };
        let agreed = |report: &Report| report.agreed.get(&partition) == Some(&since);
        let is_strong = |bucket: &BucketSettings| bucket.kind == Kind::Strong;
        if self.buckets.values().any(is_strong) && !reports.values().any(agreed) {
            return false;
        }
        self.copiers(partition).iter().all(copied)
            && self.kinds(partition).into_iter().all(|bucket| {
                self.is_met(&self.present(partition, bucket), &confirmed)
                    && self.is_met(&self.following(partition, bucket), &confirmed)
            })
    }

    /// Returns the partitions that can start to move, given that those in `ending` finish now.
    fn startable(&self, ending: &BTreeSet<PartitionId>, reports: &Reports) -> BTreeSet<PartitionId> {
        let scale = (self.partitions / 256).max(1);
        let (taken_max, started_max) = match reports.values().any(|report| report.busy) {
            true => (TAKEN_AT_ONCE_MAX * scale, STARTED_AT_ONCE_MAX * scale),
            false => (u32::MAX, u32::MAX),
        };
        let waiting: Vec<_> = self.waiting().collect();
        if waiting.is_empty() {
            return BTreeSet::new();
        }
        let mut taken: BTreeMap<NodeNumber, u32> = BTreeMap::new();
        let joint = self.moves.iter().filter(|(_, stage)| **stage == Stage::Joint).map(|(p, _)| *p);
        for partition in joint.filter(|partition| !ending.contains(partition)) {
            for node in self.copiers(partition) {
                *taken.entry(node).or_default() += 1;
            }
        }
        let mut start = BTreeSet::new();
        for partition in waiting {
            let copiers = self.copiers(partition);
            let full = |node: &NodeNumber| taken.get(node).is_some_and(|count| *count >= taken_max);
            if start.len() >= started_max as usize {
                break;
            }
            if copiers.iter().any(full) || !self.may_start(partition, reports) {
                continue;
            }
            for node in copiers {
                *taken.entry(node).or_default() += 1;
            }
            start.insert(partition);
        }
        start
    }

    /// Returns the partitions whose owners will change but whose moves have not started.
    pub(super) fn waiting(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partition_ids()
            .filter(|partition| !self.moves.contains_key(partition) && self.differs(*partition))
    }

    /// Returns the nodes that must copy a partition, for any bucket, before its next owners take over.
    #[must_use]
    pub fn copiers(&self, partition: PartitionId) -> BTreeSet<NodeNumber> {
        let of = |bucket| {
            let next = self.following(partition, bucket).into_iter();
            next.filter(move |node| self.must_copy(*node, partition, bucket))
        };
        self.kinds(partition).into_iter().flat_map(of).collect()
    }

    /// Whether any partition is moving or will move, or any member is departing or relocating.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.is_aimed() || !self.moves.is_empty() || !self.departing.is_empty() || !self.relocating.is_empty()
    }

    /// Whether any partition will get another row, or any bucket another replica count.
    fn is_aimed(&self) -> bool {
        self.target.is_some() || self.buckets.values().any(|bucket| !bucket.earlier.is_empty())
    }

    /// Returns the number of partitions that will change owners or have former owners with undeleted copies.
    #[must_use]
    pub fn moving(&self) -> usize {
        self.moves.len() + self.waiting().count()
    }

    /// Returns the number of partitions that a member owns for any bucket or has not deleted yet.
    #[must_use]
    pub fn held_by(&self, node: NodeNumber) -> usize {
        let keeps = |partition: &PartitionId| matches!(self.moves.get(partition), Some(Stage::Dropping(leavers)) if leavers.contains(&node));
        let held = |partition: &PartitionId| keeps(partition) || self.holders(*partition).contains(&node);
        self.partition_ids().filter(held).count()
    }

    /// Whether a partition's owners will change for any bucket.
    fn differs(&self, partition: PartitionId) -> bool {
        let changes = |bucket| !alike(&self.present(partition, bucket), &self.following(partition, bucket));
        self.is_aimed() && self.kinds(partition).into_iter().any(changes)
    }

    /// Returns the epoch in which a partition last changed its stage.
    #[must_use]
    pub fn changed_at(&self, partition: PartitionId) -> Epoch {
        self.changed.get(usize::from(partition.0)).copied().unwrap_or_default()
    }

    /// Returns the last epoch that changed a partition's owners or a bucket's settings.
    #[must_use]
    pub fn changed_for(&self, partition: PartitionId, bucket: &BucketSettings) -> Epoch {
        self.changed_at(partition).max(bucket.changed)
    }

    /// Whether a member was removed as dead.
    #[must_use]
    pub fn is_removed(&self, node: NodeNumber) -> bool {
        self.departing.get(&node) == Some(&Departure::Removed)
    }

    /// Returns the next epoch after this step, or `None` if the step is outdated or empty.
    #[must_use]
    pub fn with_advance(&self, advance: &MoveStep) -> Option<Self> {
        if advance.base != self.epoch || advance.is_empty() {
            return None;
        }
        let mut next = self.next();
        for partition in &advance.abandon {
            next.abandon(*partition);
        }
        for member in next.members.values_mut().filter(|member| advance.skipped.contains(&member.number)) {
            member.skipped = next.epoch;
        }
        for partition in &advance.finish {
            next.finish(*partition);
        }
        for (node, partitions) in &advance.dropped {
            for partition in partitions {
                next.drop_copy(*node, *partition);
            }
        }
        for partition in &advance.start {
            if !next.moves.contains_key(partition) && next.differs(*partition) {
                next.enter(*partition, Some(Stage::Joint));
            }
        }
        next.release(&advance.gone);
        Some(next)
    }

    fn enter(&mut self, partition: PartitionId, stage: Option<Stage>) {
        match stage {
            Some(stage) => drop(self.moves.insert(partition, stage)),
            None => drop(self.moves.remove(&partition)),
        }
        if let Some(changed) = self.changed.get_mut(usize::from(partition.0)) {
            *changed = self.epoch;
        }
    }

    fn abandon(&mut self, partition: PartitionId) {
        if self.moves.get(&partition) == Some(&Stage::Joint) {
            self.enter(partition, None);
        }
    }

    /// Lets the next owners take over. A node that loses ownership for one bucket has data to delete, even if
    /// it still owns the partition for another.
    fn finish(&mut self, partition: PartitionId) {
        if !self.is_joint(partition) {
            return;
        }
        let left = |bucket| {
            let next = self.following(partition, bucket);
            self.present(partition, bucket).into_iter().filter(move |node| !next.contains(node))
        };
        let leavers = self.kinds(partition).into_iter().flat_map(left);
        let leavers: BTreeSet<_> = leavers.filter(|node| !self.is_removed(*node)).collect();
        self.adopt(partition);
        self.enter(partition, (!leavers.is_empty()).then_some(Stage::Dropping(leavers)));
    }

    /// Applies the target row and the configured replica counts to a partition.
    fn adopt(&mut self, partition: PartitionId) {
        if let Some(target) = &self.target {
            self.placement.adopt(target, partition);
        }
        for bucket in self.buckets.values_mut().filter(|bucket| !bucket.earlier.is_empty()) {
            bucket.earlier.retain(|_, partitions| {
                partitions.remove(&partition);
                !partitions.is_empty()
            });
        }
    }

    /// Records a deleted copy. This changes no owners, so requests with the previous epoch stay valid.
    fn drop_copy(&mut self, node: NodeNumber, partition: PartitionId) {
        if let Some(Stage::Dropping(leavers)) = self.moves.get_mut(&partition) {
            leavers.remove(&node);
            if leavers.is_empty() {
                self.moves.remove(&partition);
            }
        }
    }

    /// Sets the target placement.
    pub(super) fn aim(&mut self, target: &Placement) {
        if !self.sealed {
            let before = std::mem::replace(&mut self.placement, target.clone());
            return self.enter_changed(|now, partition, bucket| {
                before.owners(partition, &bucket.n) == now.present(partition, bucket)
            });
        }
        self.moved = true;
        let before = self.target.replace(target.clone()).unwrap_or_else(|| self.placement.clone());
        self.align();
        self.redirect(|now, partition, bucket| {
            alike(&before.owners(partition, &bucket.n), &now.following(partition, bucket))
        });
    }

    /// Gives the placement and the target the same data centres: those that have nodes in either.
    fn align(&mut self) {
        let Some(target) = &mut self.target else { return };
        let (now, next) = (self.placement.narrowed(), target.narrowed());
        let names = &now.names() | &next.names();
        (self.placement, *target) = (now.widened(&names), next.widened(&names));
    }

    /// Changes the replica count of a bucket. Its partitions get their new owners through moves.
    pub(super) fn resize(&mut self, bucket: BucketId, n: &Replicas) {
        let partitions: BTreeSet<PartitionId> = self.partition_ids().collect();
        let (goal, sealed) = (self.goal().clone(), self.sealed);
        let Some(settings) = self.buckets.get_mut(&bucket).filter(|old| old.n != *n) else { return };
        let before = std::mem::replace(&mut settings.n, n.clone());
        let same = |now: &Self, partition, next: &BucketSettings| {
            next.id != bucket || alike(&goal.owners(partition, &before), &now.following(partition, next))
        };
        if !sealed {
            return self.enter_changed(same);
        }
        let resting = settings.earlier.values().fold(partitions, |rest, moving| &rest - moving);
        settings.earlier.remove(n);
        if !resting.is_empty() {
            settings.earlier.insert(before.clone(), resting);
        }
        self.moved = true;
        self.redirect(same);
    }

    /// Changes owners at once, while there is no data, and marks the partitions for which `same` is false.
    fn enter_changed(&mut self, same: impl Fn(&Self, PartitionId, &BucketSettings) -> bool) {
        for partition in self.partition_ids() {
            if !self.buckets.values().all(|bucket| same(self, partition, bucket)) {
                self.enter(partition, None);
            }
        }
        self.release(&BTreeSet::new());
    }

    /// Applies a new target: joint partitions whose next owners have changed return to their current owners.
    /// `same` returns whether a bucket's next owners are unchanged.
    fn redirect(&mut self, same: impl Fn(&Self, PartitionId, &BucketSettings) -> bool) {
        let joint: Vec<_> =
            self.moves.keys().copied().filter(|partition| self.is_joint(*partition)).collect();
        for partition in joint {
            if !self.buckets.values().all(|bucket| same(self, partition, bucket)) {
                self.abandon(partition);
            }
        }
        self.take_over();
    }

    /// Applies rows and replica counts at once if a partition's owners stay the same, as no data has to move.
    pub(super) fn take_over(&mut self) {
        if self.is_moving() {
            for partition in self.partition_ids() {
                if !self.differs(partition) {
                    self.abandon(partition);
                    self.adopt(partition);
                }
            }
        }
        self.release(&BTreeSet::new());
    }

    /// Stops waiting for a removed member to delete its copies.
    pub(super) fn excuse(&mut self, node: NodeNumber) {
        let partitions: Vec<_> = self.moves.keys().copied().collect();
        for partition in partitions {
            self.drop_copy(node, partition);
        }
    }

    /// Whether a member is in any current or next preference list, or has a copy to delete.
    #[must_use]
    pub fn lists(&self, node: NodeNumber) -> bool {
        let holds = |stage: &Stage| matches!(stage, Stage::Dropping(leavers) if leavers.contains(&node));
        self.prefers(node) || self.moves.values().any(holds)
    }

    fn prefers(&self, node: NodeNumber) -> bool {
        self.placement.lists_node(node) || self.target.as_ref().is_some_and(|target| target.lists_node(node))
    }

    /// Completes finished changes: clears a reached target, and removes departing members that are in no
    /// list. Members that leave must also be in `empty`, because they may still hold fallback copies.
    fn release(&mut self, empty: &BTreeSet<NodeNumber>) {
        if self.target.as_ref().is_some_and(|target| *target == self.placement) {
            self.placement = self.placement.narrowed();
            self.target = None;
        }
        let may_go = |node: &NodeNumber| !self.sealed || self.is_removed(*node) || empty.contains(node);
        let gone = self.departing.keys().copied().filter(|node| may_go(node) && !self.lists(*node));
        let gone: Vec<_> = gone.collect();
        if !gone.is_empty() {
            self.align();
        }
        for node in gone {
            self.departing.remove(&node);
            if let Some(member) = self.members.remove(&node).filter(|member| !member.ephemeral) {
                self.departed.insert(super::members::id_hash(&member.id));
            }
        }
        self.arrive();
    }

    /// Checks the moves of a record from a peer or from disk.
    pub(super) fn check_moves(&self, partitions: usize) -> Result<()> {
        if let Some(target) = &self.target {
            self.check_placement(target, partitions)?;
            if target.names() != self.placement.names() {
                return Err(Error::invalid("the target has other data centres than the placement"));
            }
        }
        for (partition, stage) in &self.moves {
            let fits = match stage {
                Stage::Joint => self.target.is_some() || self.differs(*partition),
                Stage::Dropping(leavers) => {
                    !leavers.is_empty() && leavers.iter().all(|node| self.members.contains_key(node))
                }
            };
            if usize::from(partition.0) >= partitions || !fits {
                return Err(Error::invalid(format!("the move of partition {partition} does not fit")));
            }
        }
        let mut going = self.departing.keys().chain(self.relocating.keys());
        let known = going.all(|node| self.members.contains_key(node));
        if !known || self.staying_members().is_empty() {
            return Err(Error::invalid("a leaving node is not a member, or no member would remain"));
        }
        Ok(())
    }
}

/// Whether two sets contain the same nodes, in any order.
fn alike(a: &Nodes, b: &Nodes) -> bool {
    a.len() == b.len() && a.iter().all(|node| b.contains(node))
}

#[cfg(test)]
#[path = "moves_tests.rs"]
mod tests;
