//! Going on without members that may have had the only copies of some writes. Their shards are loaded from the
//! archive if that has more than the survivors. All other shards serve throughout.

use std::collections::{BTreeMap, BTreeSet};

use super::next_epoch::NextEpoch;
use super::preference::Nodes;
use super::shard::ShardId;
use super::{Kind, Topology};
use ringkeep_base::ids::Time;
use ringkeep_base::{BucketId, Epoch, Error, ErrorKind, NodeNumber, PartitionId, Result, planted};

/// For how long a topology remembers that a shard was loaded. No request is repeated for so long.
const REMEMBERED_MS: u64 = 3_600_000;

/// The removal of dead members by force, or a waiver after it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Recovery {
    /// The members.
    pub dead: BTreeSet<NodeNumber>,
    /// The shards that may lack writes, each with the remaining owners that were compared with the archive.
    pub lost: BTreeMap<ShardId, Nodes>,
    /// The stranded shards that go on with what is left.
    pub waived: BTreeSet<ShardId>,
    /// The epoch in which their owners were asked. The waiver is void in any other, which may have revoked it.
    pub base: Epoch,
    /// The shards that get their data from the archive. `None` without an archive.
    pub loading: Option<BTreeSet<ShardId>>,
    /// Their owners that have not answered, and may have more than the archive.
    pub unheard: BTreeSet<NodeNumber>,
    /// Their owners that may have other writes than the archive, whose copy is from epochs that an era has undone.
    pub forked: BTreeSet<NodeNumber>,
    /// A time above all versions that the dead may have issued.
    pub floor: Time,
}

impl Recovery {
    /// Checks that the plan still covers all that a topology loses without the dead, and loads nothing else.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the owners have changed since, for example by another removal.
    pub fn check_fits(&self, topology: &Topology) -> Result<()> {
        planted!(OvertakenRemovalsApply => return Ok(()));
        let lost = topology.without(&self.dead).lost_shards();
        let is_examined = |(shard, owners)| self.lost.get(shard) == Some(owners);
        let is_needed = |shard: &ShardId| {
            let mut owners = topology.present_owners(*shard).unwrap_or_default();
            owners.retain(|owner| !self.dead.contains(owner) && !topology.is_removed(*owner));
            topology.loads().awaits_load(*shard) || self.lost.get(shard) == Some(&owners)
        };
        if lost.iter().all(is_examined) && self.loading.iter().flatten().all(is_needed) {
            return Ok(());
        }
        let text = "the members have changed since the plan was made: try again";
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }
}

impl Topology {
    /// See [`Loads`].
    #[must_use]
    #[inline]
    pub fn loads(&self) -> Loads<'_> {
        Loads { topology: self }
    }

    /// The shards that a member owns, or is about to.
    #[must_use]
    pub fn shards_of(&self, member: NodeNumber) -> BTreeSet<ShardId> {
        let mut shards = BTreeSet::new();
        for bucket in self.buckets.values() {
            for partition in self.partitions_with(bucket.id, b"") {
                if self.owners(partition, bucket).contains(&member) {
                    let bucket = bucket.id;
                    shards.insert(ShardId { partition, bucket });
                }
            }
        }
        shards
    }

    /// `None` for a shard that does not exist.
    #[must_use]
    pub fn present_owners(&self, shard: ShardId) -> Option<Nodes> {
        if u32::from(shard.partition.0) >= self.partitions {
            return None;
        }
        let bucket = self.buckets.get(&shard.bucket)?;
        Some(self.replica_set(shard.partition, bucket).present())
    }
}

/// The shards that take their keys from an archive or a backup.
#[derive(Clone, Copy, Debug)]
pub struct Loads<'a> {
    topology: &'a Topology,
}

impl Loads<'_> {
    /// Whether an earlier removal may still need the archive for a shard. A load of any other one needs a new plan,
    /// because it would undo writes.
    #[must_use]
    pub fn awaits_load(self, shard: ShardId) -> bool {
        self.is_loading(shard) || self.topology.waivers().needs_waiver(shard)
    }

    /// Whether a shard takes the keys of the archive, or is emptied. In a new cluster, all shards do the former.
    #[must_use]
    pub fn is_loading(self, shard: ShardId) -> bool {
        self.topology.opening
            || self.topology.loading.contains(&shard)
            || self.topology.emptying.contains(&shard)
    }

    /// Whether a shard takes restored keys: from the archive, or in an operator's restore.
    #[must_use]
    pub fn is_restoring(self, shard: ShardId) -> bool {
        !self.topology.restoring.is_empty() || self.is_loading(shard)
    }

    /// Whether this new cluster has still to take the buckets of its archive.
    #[must_use]
    pub fn may_inherit(self) -> bool {
        self.topology.opening && self.topology.generation <= 1
    }

    /// Whether any shard takes the keys of the archive.
    #[must_use]
    pub fn is_loading_any(self) -> bool {
        self.topology.opening || !self.topology.loading.is_empty()
    }

    /// Refuses the requests of applications while a shard is loaded or emptied after a loss.
    ///
    /// # Errors
    /// `QuorumUnavailable`.
    #[inline]
    pub fn check_loaded(self, partition: PartitionId, bucket: BucketId) -> Result<()> {
        let shard = ShardId { partition, bucket };
        if !self.topology.loading.contains(&shard) && !self.topology.emptying.contains(&shard) {
            return Ok(());
        }
        let text = format!(
            "partition {partition} has lost most of its owners, and is being restored: try again"
        );
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    /// Like `check_loaded`, for all keys with a prefix.
    ///
    /// # Errors
    /// `QuorumUnavailable`.
    pub fn check_range_loaded(self, bucket: BucketId, prefix: &[u8]) -> Result<()> {
        let mut partitions = self.topology.partitions_with(bucket, prefix);
        partitions.try_for_each(|partition| self.check_loaded(partition, bucket))
    }
}

impl NextEpoch {
    /// Returns the next epoch, in which the dead are removed, and their shards wait for the archive.
    ///
    /// # Errors
    /// The same as for `with_removal`.
    pub fn with_recovery(self, recovery: &Recovery) -> Result<Topology> {
        let lost_before = self.lost.clone();
        let mut next = NextEpoch(self.with_removals(&recovery.dead)?);
        next.waive(&recovery.waived);
        if !recovery.dead.is_empty() || !recovery.waived.is_empty() {
            next.forced = next.epoch;
        }
        next.version_floor = next.version_floor.max(recovery.floor);
        let Some(loading) = &recovery.loading else {
            return Ok(next.0);
        };
        next.load_floor = next.load_floor.max(recovery.floor);
        next.lost = lost_before;
        if next.opening || loading.is_empty() {
            return Ok(next.0);
        }
        // Data may exist from now on.
        next.sealed = true;
        next.loading.extend(loading);
        next.note_unheard(&(&recovery.unheard | &recovery.forked));
        let floor_ms = recovery.floor.unix_ms();
        next.loaded
            .retain(|_, floor| floor.unix_ms().saturating_add(REMEMBERED_MS) > floor_ms);
        for shard in next.loading.clone() {
            next.loaded.insert(shard, recovery.floor);
            next.note_loss(shard);
            // Requests must know that the shard is loading.
            let epoch = next.epoch;
            if let Some(changed) = next.changed.get_mut(usize::from(shard.partition.0)) {
                *changed = epoch;
            }
        }
        Ok(next.0)
    }

    fn note_unheard(&mut self, owners: &BTreeSet<NodeNumber>) {
        let Topology {
            unheard,
            members,
            epoch,
            ..
        } = &mut self.0;
        unheard.extend(owners.iter().map(|owner| (*owner, *epoch)));
        unheard.retain(|owner, _| members.contains_key(owner));
    }

    /// Notes the shards that may lack writes without the dead. Those of caches must be emptied, because their remaining
    /// or next owners may have replaced values.
    pub(super) fn note_dead(&mut self, dead: &BTreeSet<NodeNumber>) {
        if self.sealed {
            let caches = self.without(dead).lost_cache_shards();
            for shard in self.without(dead).lost_shards().keys().chain(caches.keys()) {
                self.note_loss(*shard);
            }
            self.emptying.extend(caches.into_keys());
        }
    }

    pub(super) fn note_loss(&mut self, shard: ShardId) {
        let bucket = self.buckets.get(&shard.bucket);
        if bucket.is_some_and(|bucket| bucket.kind == Kind::Strong) {
            self.0.losses.insert(shard, self.0.epoch);
        }
    }

    /// Returns the next epoch, in which these shards of caches serve again.
    #[must_use]
    pub fn with_emptied(mut self, shards: &BTreeSet<ShardId>) -> Topology {
        self.emptying.retain(|shard| !shards.contains(shard));
        self.0
    }

    /// Returns the next epoch, in which the shards that were to be loaded serve, and count as lost.
    #[must_use]
    pub fn with_loading_abandoned(mut self) -> Topology {
        let partitions = Vec::from_iter(self.loading.iter().map(|shard| shard.partition));
        self.lost.extend(partitions);
        self.with_loading_ended()
    }

    /// Returns the next epoch, in which these members have missed records of the load.
    #[must_use]
    pub fn with_left_out(mut self, members: &BTreeSet<NodeNumber>) -> Topology {
        self.left_out = &(&self.left_out | members) & &self.members.keys().copied().collect();
        self.0
    }

    /// Returns the next epoch, in which the loaded shards serve.
    #[must_use]
    pub fn with_loading_ended(mut self) -> Topology {
        for number in std::mem::take(&mut self.left_out) {
            if let Some(member) = self.0.members.get_mut(&number) {
                member.skipped = self.0.epoch;
            }
        }
        Topology {
            opening: false,
            loading: BTreeSet::new(),
            ..self.0
        }
    }
}
