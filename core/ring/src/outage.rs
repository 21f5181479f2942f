//! Works out what a cluster loses if some members never answer again.

use std::collections::{BTreeMap, BTreeSet};

use crate::moves::{Report, Reports};
use crate::preference::Nodes;
use crate::shard::ShardId;
use crate::{BucketSettings, Kind, Topology, copies_needed};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::planted;

static NO_REPORTS: Reports = Reports::new();

/// The worst state among some shards after the loss of members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum Cover {
    /// The remaining owners have every acknowledged write.
    #[default]
    Majority,
    /// An owner remains, but it may lack writes.
    Survivor,
    /// No owner remains that has kept its data.
    Nobody,
}

/// The consequences of the loss of some members.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct Loss {
    /// Whether the voters lack a majority.
    pub lacks_voters: bool,
    /// The state of the strong shards.
    pub strong: Cover,
    /// The state of the eventual shards.
    pub eventual: Cover,
}

impl Loss {
    /// Whether the cluster can remove the members without a recovery.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// A topology without some of its members.
#[derive(Clone, Copy, Debug)]
pub struct Outage<'a> {
    topology: &'a Topology,
    dead: &'a BTreeSet<NodeNumber>,
    reports: &'a Reports,
}

impl Topology {
    /// Supposes that these members are dead.
    #[must_use]
    pub fn without<'a>(&'a self, dead: &'a BTreeSet<NodeNumber>) -> Outage<'a> {
        Outage {
            topology: self,
            dead,
            reports: &NO_REPORTS,
        }
    }
}

impl<'a> Outage<'a> {
    /// Lets an owner count as no copy if it reports that it may lack data.
    #[must_use]
    pub fn given(self, reports: &'a Reports) -> Self {
        Self { reports, ..self }
    }

    /// The shards whose writes may have been only on the dead, each with its remaining owners. Caches are not
    /// among them: they start again empty.
    #[must_use]
    pub fn lost_shards(self) -> BTreeMap<ShardId, Nodes> {
        planted!(CachesNeedRecovery => return self.without_majority(|_| true));
        self.without_majority(|bucket| bucket.max_bytes.is_none())
    }

    /// Like `lost_shards`, for the caches.
    #[must_use]
    pub fn lost_cache_shards(self) -> BTreeMap<ShardId, Nodes> {
        self.without_majority(|bucket| bucket.max_bytes.is_some())
    }

    fn without_majority(self, is_meant: fn(&BucketSettings) -> bool) -> BTreeMap<ShardId, Nodes> {
        let Self {
            topology,
            dead,
            reports,
        } = self;
        let mut lost = BTreeMap::new();
        for bucket in topology.buckets.values().filter(|bucket| is_meant(bucket)) {
            for partition in topology.partitions_with(bucket.id, b"") {
                let mut owners = topology.replica_set(partition, bucket).present();

                let needed = copies_needed(owners.len());
                let is_affected = owners.iter().any(|owner| dead.contains(owner));
                owners.retain(|owner| !dead.contains(owner) && !topology.is_removed(*owner));
                let lacks = |report: &Report| report.lacks(partition, bucket.kind);
                let copies = owners
                    .iter()
                    .filter(|owner| !reports.get(owner).is_some_and(lacks));
                if is_affected && copies.count() < needed {
                    let bucket = bucket.id;
                    lost.insert(ShardId { partition, bucket }, owners);
                }
            }
        }
        lost
    }

    /// Sums up the consequences.
    #[must_use]
    pub fn loss(self) -> Loss {
        let Self {
            topology,
            dead,
            reports,
        } = self;
        let mut loss = Loss {
            lacks_voters: topology.membership().lacks_voters(dead),
            ..Loss::default()
        };
        for (shard, owners) in self.lost_shards() {
            let Some(bucket) = topology.buckets.get(&shard.bucket) else {
                continue;
            };
            let lacks = |report: &Report| report.lacks(shard.partition, bucket.kind);
            let cover = if owners
                .iter()
                .all(|owner| reports.get(owner).is_some_and(lacks))
            {
                Cover::Nobody
            } else {
                Cover::Survivor
            };
            match bucket.kind {
                Kind::Strong => loss.strong = loss.strong.max(cover),
                Kind::Eventual => loss.eventual = loss.eventual.max(cover),
            }
        }
        loss
    }
}
