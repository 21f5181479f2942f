//! Builds the topology of the next epoch. Only this type changes a topology, so every change gets an epoch of its
//! own. This file has the steps of partition moves; `members` and `buckets` have the other changes.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use super::moves::{MoveStep, Stage, alike};
use super::placement::Placement;
use super::shard::ShardId;
use super::topology::{RESTORES_MAX, Topology};
use super::{BucketSettings, Replicas};
use crate::admin::RestoreId;
use ringkeep_base::ids::Time;
use ringkeep_base::{BucketId, Error, NodeNumber, PartitionId, Result};

/// The topology of the next epoch, while it is changed. Each public method makes one change, and returns the result.
#[derive(Debug)]
pub struct NextEpoch(pub(super) Topology);

impl Deref for NextEpoch {
    type Target = Topology;

    fn deref(&self) -> &Topology {
        &self.0
    }
}

impl DerefMut for NextEpoch {
    fn deref_mut(&mut self) -> &mut Topology {
        &mut self.0
    }
}

impl NextEpoch {
    /// Returns the next epoch without a change.
    #[must_use]
    pub fn unchanged(self) -> Topology {
        self.0
    }

    /// Returns the next epoch, from which data may exist and owners change only through moves.
    #[must_use]
    pub fn with_seal(self) -> Topology {
        Topology {
            sealed: true,
            ..self.0
        }
    }

    /// Returns the next epoch, which reports that these partitions may lack data.
    #[must_use]
    pub fn with_loss_reported(mut self, partitions: &BTreeSet<PartitionId>) -> Topology {
        self.lost.extend(partitions);
        self.0
    }

    /// Returns the next epoch, which no longer reports the data that was lost before it.
    #[must_use]
    pub fn with_loss_accepted(self) -> Topology {
        Topology {
            lost: BTreeSet::new(),
            ..self.0
        }
    }

    /// Returns the next epoch, in which a restore has begun. It ends or stops earlier ones in its buckets.
    ///
    /// # Errors
    /// `InvalidArgument` if too many are unfinished.
    pub fn with_restore_begun(mut self, id: u64, floor: Time) -> Result<Topology> {
        let follow = |earlier: &u64| Some(RestoreId(id).follow(RestoreId(*earlier))?.0);
        self.restoring = self.restoring.iter().filter_map(follow).collect();
        if self.restoring.len() >= RESTORES_MAX {
            return Err(Error::invalid(format!(
                "{RESTORES_MAX} restores have not finished: give them up with \"ringkeep cluster repair\""
            )));
        }
        self.restoring.insert(id);
        self.version_floor = self.version_floor.max(floor);
        Ok(self.0)
    }

    /// Returns the next epoch, in which these restores have ended or are given up.
    #[must_use]
    pub fn with_restores_ended(mut self, ids: &BTreeSet<u64>, floor: Time) -> Topology {
        self.restoring.retain(|id| !ids.contains(id));
        self.version_floor = self.version_floor.max(floor);
        self.0
    }

    /// Returns the next epoch after this step, or `None` if the step is outdated or empty.
    #[must_use]
    pub fn with_advance(self, advance: &MoveStep) -> Option<Topology> {
        if (advance.base.era, advance.base.number.saturating_add(1))
            != (self.epoch.era, self.epoch.number)
            || advance.is_empty()
        {
            return None;
        }
        let mut next = self;
        for partition in &advance.abandon {
            next.abandon(*partition);
        }
        for member in next
            .0
            .members
            .values_mut()
            .filter(|member| advance.skipped.contains(&member.number))
        {
            member.skipped = next.0.epoch;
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
            if !next.moves.contains_key(partition) && next.move_plan().differs(*partition) {
                next.set_stage(*partition, Some(Stage::Joint));
            }
        }
        next.release(&advance.gone);
        Some(next.0)
    }

    /// Sets the stage of a partition; `None` means that it does not move. Requests with an older epoch become stale.
    fn set_stage(&mut self, partition: PartitionId, stage: Option<Stage>) {
        if let Some(stage) = stage {
            self.moves.insert(partition, stage);
        } else {
            self.moves.remove(&partition);
        }
        if let Some(changed) = self.0.changed.get_mut(usize::from(partition.0)) {
            *changed = self.0.epoch;
        }
    }

    /// Returns a joint partition to its present owners.
    fn abandon(&mut self, partition: PartitionId) {
        if self.moves.get(&partition) == Some(&Stage::Joint) {
            self.set_stage(partition, None);
        }
    }

    /// Lets the next owners take over. A node that loses ownership for one bucket has data to delete, even if
    /// it still owns the partition for another.
    fn finish(&mut self, partition: PartitionId) {
        if !self.is_joint(partition) {
            return;
        }
        let mut leavers = BTreeSet::new();
        for bucket in self.kinds(partition) {
            let replicas = self.replica_set(partition, bucket);
            let next = replicas.following();
            for node in replicas.present() {
                if !next.contains(&node) && !self.is_removed(node) {
                    leavers.insert(node);
                }
            }
        }
        self.adopt(partition);
        self.set_stage(
            partition,
            (!leavers.is_empty()).then_some(Stage::Dropping(leavers)),
        );
    }

    /// Applies the target row and the configured replica counts to a partition.
    fn adopt(&mut self, partition: PartitionId) {
        if let Some(target) = &self.0.target {
            self.0.placement.adopt(target, partition);
        }
        for bucket in self
            .buckets
            .values_mut()
            .filter(|bucket| !bucket.earlier.is_empty())
        {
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

    /// Sets the target placement. Before the seal no data exists, so the target applies at once.
    pub(super) fn set_target(&mut self, target: &Placement) {
        if !self.sealed {
            let before = std::mem::replace(&mut self.placement, target.clone());
            return self.mark_changed(|now, partition, bucket| {
                before.owners(partition, &bucket.n) == now.replica_set(partition, bucket).present()
            });
        }
        self.moved = true;
        let before = self
            .target
            .replace(target.clone())
            .unwrap_or_else(|| self.placement.clone());
        self.align();
        self.redirect(|now, partition, bucket| {
            alike(
                &before.owners(partition, &bucket.n),
                &now.replica_set(partition, bucket).following(),
            )
        });
    }

    /// Gives the placement and the target the same data centres: those that have nodes in either.
    fn align(&mut self) {
        let Some(target) = &mut self.0.target else {
            return;
        };
        let now = self.0.placement.narrowed();
        let next = target.narrowed();
        let names = &now.names() | &next.names();
        self.0.placement = now.widened(&names);
        *target = next.widened(&names);
    }

    /// Changes the replica count of a bucket. Its partitions get their new owners through moves.
    pub(super) fn resize(&mut self, bucket: BucketId, n: &Replicas) {
        let partitions: BTreeSet<PartitionId> = self.partition_ids().collect();
        let goal = self.target().clone();
        let sealed = self.sealed;
        let Some(settings) = self.0.buckets.get_mut(&bucket).filter(|old| old.n != *n) else {
            return;
        };
        let before = std::mem::replace(&mut settings.n, n.clone());
        let same = |now: &Topology, partition, next: &BucketSettings| {
            next.id != bucket
                || alike(
                    &goal.owners(partition, &before),
                    &now.replica_set(partition, next).following(),
                )
        };
        if !sealed {
            return self.mark_changed(same);
        }
        // `earlier` has the partitions that still follow an older count. All others follow `before`, and keep it
        // until they have moved. Partitions that still follow `n` need no move any more.
        let following_before = settings
            .earlier
            .values()
            .fold(partitions, |rest, behind| &rest - behind);
        settings.earlier.remove(n);
        if !following_before.is_empty() {
            settings.earlier.insert(before.clone(), following_before);
        }
        self.moved = true;
        self.redirect(same);
    }

    /// Changes owners at once, while there is no data, and marks the partitions for which `same` is false.
    fn mark_changed(&mut self, same: impl Fn(&Topology, PartitionId, &BucketSettings) -> bool) {
        for partition in self.partition_ids() {
            if !self
                .buckets
                .values()
                .all(|bucket| same(self, partition, bucket))
            {
                self.set_stage(partition, None);
            }
        }
        self.release(&BTreeSet::new());
    }

    /// Applies a new target: joint partitions whose next owners have changed return to their current owners.
    /// `same` returns whether a bucket's next owners are unchanged.
    fn redirect(&mut self, same: impl Fn(&Topology, PartitionId, &BucketSettings) -> bool) {
        let joint: Vec<_> = self
            .moves
            .keys()
            .copied()
            .filter(|partition| self.is_joint(*partition))
            .collect();
        for partition in joint {
            if !self
                .buckets
                .values()
                .all(|bucket| same(self, partition, bucket))
            {
                self.abandon(partition);
            }
        }
        self.take_over();
    }

    /// Applies rows and replica counts at once if a partition's owners stay the same, as no data has to move.
    pub(super) fn take_over(&mut self) {
        if self.move_plan().is_moving() {
            for partition in self.partition_ids() {
                if !self.move_plan().differs(partition) {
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

    /// Stops waiting for former owners that keep their copies because no present owner is left. Otherwise those partitions
    /// could never move on. They hand their copies to the next owners.
    pub(super) fn excuse_leavers_without_owners(&mut self) {
        for partition in Vec::from_iter(self.moves.keys().copied()) {
            let is_ownerless = |bucket: &BucketId| {
                self.waivers().is_ownerless(ShardId {
                    partition,
                    bucket: *bucket,
                })
            };
            if !self.is_joint(partition) && self.buckets.keys().any(is_ownerless) {
                self.moves.remove(&partition);
            }
        }
    }

    /// Completes finished changes: clears a reached target, and removes departing members that are in no
    /// list. Members that leave must also be in `emptied`, because they may still hold fallback copies.
    fn release(&mut self, emptied: &BTreeSet<NodeNumber>) {
        if self
            .target
            .as_ref()
            .is_some_and(|target| *target == self.placement)
        {
            self.placement = self.placement.narrowed();
            self.target = None;
        }
        let may_go =
            |node: &NodeNumber| !self.sealed || self.is_removed(*node) || emptied.contains(node);
        let gone = self
            .departing
            .keys()
            .copied()
            .filter(|node| may_go(node) && !self.move_plan().lists(*node));
        let gone: Vec<_> = gone.collect();
        if !gone.is_empty() {
            self.align();
        }
        for node in gone {
            self.departing.remove(&node);
            if let Some(member) = self.members.remove(&node)
                && !member.ephemeral
            {
                self.departed.insert(super::membership::id_hash(&member.id));
            }
        }
        self.arrive();
    }
}
