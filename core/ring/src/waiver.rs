//! A removal relies on the remaining owners of a shard. One of them may prove to lack data before the shard has moved,
//! because its disk is damaged or has lost power. The shard is then *stranded*: such a replica does not count, and the
//! partition does not move. A *waiver* gives up the removed member's writes, after a comparison with the archive.
//! It relies on the owners as they were then, so one that starts again or finds damage first *revokes* it.

use std::collections::{BTreeMap, BTreeSet};

use super::moves::{Report, Reports};
use super::next_epoch::NextEpoch;
use super::preference::Nodes;
use super::shard::ShardId;
use super::{BucketSettings, Kind, Topology, copies_needed};
use ringkeep_base::PartitionId;

impl Topology {
    /// See [`Waivers`].
    #[must_use]
    #[inline]
    pub fn waivers(&self) -> Waivers<'_> {
        Waivers { topology: self }
    }
}

/// The shards that still have a removed owner, and whether they can go on.
#[derive(Clone, Copy, Debug)]
pub struct Waivers<'a> {
    topology: &'a Topology,
}

impl Waivers<'_> {
    /// Whether a shard has still to move away from a removed member.
    #[must_use]
    pub fn has_removed_owner(self, shard: ShardId) -> bool {
        let owners = self.topology.present_owners(shard);
        owners.is_some_and(|owners| owners.iter().any(|owner| self.topology.is_removed(*owner)))
    }

    /// Whether the replicas of a shard that may lack data need a waiver before they count again.
    #[must_use]
    pub fn needs_waiver(self, shard: ShardId) -> bool {
        !self.topology.departing.is_empty()
            && !self.topology.waived.contains(&shard)
            && self.has_removed_owner(shard)
    }

    /// Like `needs_waiver`, unless so many owners report a complete copy that the shard has all its writes.
    #[must_use]
    pub fn may_be_stranded(self, shard: ShardId, reports: &Reports) -> bool {
        let Some(bucket) = self.topology.buckets.get(&shard.bucket) else {
            return false;
        };
        if !self.needs_waiver(shard) {
            return false;
        }
        let owners = self.topology.replica_set(shard.partition, bucket).present();
        let answers = owners.iter().filter_map(|owner| reports.get(owner));
        let copies = answers.filter(|report| !report.lacks(shard.partition, bucket.kind));
        copies.count() < copies_needed(owners.len())
    }

    /// Like `needs_waiver`, for any shard of these partitions.
    pub fn needs_waiver_in(self, partitions: impl IntoIterator<Item = PartitionId>) -> bool {
        partitions.into_iter().any(|partition| {
            let mut buckets = self.topology.buckets.keys();
            buckets.any(|&bucket| self.needs_waiver(ShardId { partition, bucket }))
        })
    }

    /// The stranded shards of a partition, each with its remaining owners. All of those have answered.
    #[must_use]
    pub fn stranded_in(
        self,
        partition: PartitionId,
        reports: &Reports,
    ) -> BTreeMap<ShardId, Nodes> {
        let mut stranded = BTreeMap::new();
        for bucket in self.topology.buckets.values() {
            let shard = ShardId {
                partition,
                bucket: bucket.id,
            };
            if self.needs_waiver(shard) && self.is_stranded(shard, bucket, reports) {
                stranded.insert(shard, self.remaining_owners(partition, bucket));
            }
        }
        stranded
    }

    fn is_stranded(self, shard: ShardId, bucket: &BucketSettings, reports: &Reports) -> bool {
        let owners = self.remaining_owners(shard.partition, bucket);
        let answers = Vec::from_iter(owners.iter().filter_map(|owner| reports.get(owner)));
        if answers.len() < owners.len() {
            return false;
        }
        let lacks = |report: &Report| report.lacks(shard.partition, bucket.kind);
        match bucket.kind {
            // A replica that lacks data may be catching up with a leader, so an election must have failed. Even then,
            // the last leader may still repair it.
            Kind::Strong => {
                let has_failed = |report: &Report| report.stranded.contains(&shard);
                reports.values().any(has_failed) && reports.values().any(lacks)
            }
            Kind::Eventual => {
                let copies = answers.into_iter().filter(|report| !lacks(report)).count();
                let replicas = self
                    .topology
                    .replica_set(shard.partition, bucket)
                    .present()
                    .len();
                copies < owners.len() && copies < copies_needed(replicas)
            }
        }
    }

    /// The present owners that are not removed.
    #[must_use]
    pub fn remaining_owners(self, partition: PartitionId, bucket: &BucketSettings) -> Nodes {
        let mut owners = self.topology.replica_set(partition, bucket).present();
        owners.retain(|owner| !self.topology.is_removed(*owner));
        owners
    }

    /// Whether all present owners of a shard are removed.
    #[must_use]
    pub fn is_ownerless(self, shard: ShardId) -> bool {
        let owners = self.topology.present_owners(shard);
        owners.is_some_and(|owners| owners.iter().all(|owner| self.topology.is_removed(*owner)))
    }
}

impl NextEpoch {
    /// Returns the next epoch, in which these shards may need a waiver again.
    #[must_use]
    pub fn with_waivers_revoked(mut self, shards: &BTreeSet<ShardId>) -> Topology {
        self.waived.retain(|shard| !shards.contains(shard));
        self.0
    }

    /// Lets shards go on with what is left. Caches start empty, and the others count as lost.
    pub(super) fn waive(&mut self, shards: &BTreeSet<ShardId>) {
        for &shard in shards {
            let Some(bucket) = self.buckets.get(&shard.bucket) else {
                continue;
            };
            if bucket.max_bytes.is_some() {
                self.emptying.insert(shard);
            } else {
                self.lost.insert(shard.partition);
            }
            self.waived.insert(shard);
            self.note_loss(shard);
        }
    }
}
