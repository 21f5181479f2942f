//! Compares a member's topology with the one that it takes next, which may come from another era. It finds the shards
//! whose data the member must save or doubt.

use std::collections::BTreeSet;

use crate::Topology;
use crate::shard::ShardId;
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::planted;

/// The step from one topology to a later one.
#[derive(Clone, Copy, Debug)]
pub struct Transition<'a> {
    before: &'a Topology,
    next: &'a Topology,
}

impl Topology {
    /// The step from an earlier topology to this one.
    #[must_use]
    pub fn since<'a>(&'a self, before: &'a Self) -> Transition<'a> {
        Transition { before, next: self }
    }
}

impl Transition<'_> {
    /// The shards of a topology that the era of `next` has given up, whose data a member would drop. It owned them, and their owners
    /// differ in `next`. Or their bucket is gone, of which it may also have copies as a fallback. Or they have forked.
    #[must_use]
    pub fn undone_shards(self, member: NodeNumber) -> BTreeSet<ShardId> {
        let Self { before, next } = self;
        if !next.eras().gave_up(before) {
            return BTreeSet::new();
        }
        let mut shards = before.shards_of(member);
        shards.retain(|shard| owners_of(next, *shard) != owners_of(before, *shard));
        shards.extend(self.forked_shards(member));
        for &bucket in before.buckets.keys() {
            if !next.buckets.contains_key(&bucket) {
                let partitions = before.partitions_with(bucket, b"");
                shards.extend(partitions.map(|partition| ShardId { partition, bucket }));
            }
        }
        shards
    }

    /// A member's strong shards that have gone on after a loss which the era of `next` undoes. Its replicas have later terms
    /// than those of the owners that it took for dead, but may have fewer writes. Caches are emptied anyway.
    #[must_use]
    pub fn forked_shards(self, member: NodeNumber) -> BTreeSet<ShardId> {
        let Self { before, next } = self;
        planted!(ForkedReplicasCount => return BTreeSet::new());
        if !next.eras().gave_up(before) {
            return BTreeSet::new();
        }
        let is_forked = |shard: &ShardId| {
            let loss = before.losses.get(shard);
            let is_undone = loss.is_some_and(|loss| next.eras().has_undone(*loss))
                || loss > next.losses.get(shard);
            let bucket = next.buckets.get(&shard.bucket);
            is_undone && bucket.is_some_and(|bucket| bucket.max_bytes.is_none())
        };
        let mut shards = next.shards_of(member);
        shards.retain(is_forked);
        shards
    }

    /// The shards of which the era of `next` makes a member a present owner again, by undoing a topology in which it is none. It
    /// may have dropped them. One that is loaded or emptied needs no old copy.
    #[must_use]
    pub fn regained_shards(self, member: NodeNumber) -> BTreeSet<ShardId> {
        let Self { before, next } = self;
        planted!(RegainedShardsCount => return BTreeSet::new());
        if !next.eras().gave_up(before) {
            return BTreeSet::new();
        }
        let is_regained = |shard: ShardId| {
            let owns = |topology: &Topology| {
                topology
                    .present_owners(shard)
                    .map(|owners| owners.contains(&member))
            };
            let is_gone = owns(before) == Some(false) || before.has_dropped(shard.bucket);
            owns(next) == Some(true) && is_gone && !next.loads().is_loading(shard)
        };
        let mut shards = next.shards_of(member);
        shards.retain(|shard| is_regained(*shard));
        shards
    }

    /// The shards that a member has under `before`, and that have only other owners in `next`.
    #[must_use]
    pub fn moved_shards(self, member: NodeNumber) -> BTreeSet<ShardId> {
        let Self { before, next } = self;
        let mut shards = before.shards_of(member);
        shards.retain(|shard| {
            owners_of(next, *shard).is_some_and(|owners| !owners.contains(&member))
        });
        shards
    }

    /// A member's shards that have lost their owners since `before`, and of which it may have more than they
    /// have now. Their next owners may have begun empty, and it may be one of them.
    #[must_use]
    pub fn lost_meanwhile(self, member: NodeNumber) -> BTreeSet<ShardId> {
        let Self { before, next } = self;
        if next.forced <= before.epoch {
            return BTreeSet::new();
        }
        // A recovery asks only the present owners that answer. In further epochs, a shard may have moved.
        let was_unheard = next.unheard.get(&member) > before.unheard.get(&member);
        let has_missed_epochs = next.forced.number > before.epoch.number + 1;
        let mut shards = before.shards_of(member);
        shards.retain(|shard| {
            let is_loaded = next.loaded.get(shard) > before.loaded.get(shard);
            let is_lost = is_loaded || next.lost.contains(&shard.partition);
            let is_next_owner = before
                .present_owners(*shard)
                .is_some_and(|owners| !owners.contains(&member));
            is_lost && (was_unheard || has_missed_epochs || is_next_owner)
        });
        shards
    }

    /// Whether a shard may lack writes that it has acknowledged under `before`.
    #[must_use]
    pub fn may_have_lost(self, shard: ShardId) -> bool {
        let Self { before, next } = self;
        next.cluster != before.cluster
            || next.eras().gave_up(before)
            || next.operator_era > before.epoch.era
            || next.losses.get(&shard) > Some(&before.epoch)
    }
}

/// `None` if the bucket is gone.
fn owners_of(topology: &Topology, shard: ShardId) -> Option<BTreeSet<NodeNumber>> {
    let bucket = topology.buckets.get(&shard.bucket)?;
    Some(BTreeSet::from_iter(
        topology.owners(shard.partition, bucket),
    ))
}
