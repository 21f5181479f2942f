//! Marks the copies that may have lost data on a damaged disk, and has them repaired from other owners.

use super::gc_participant::has_confirmed;
use crate::Eventual;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_engines::Doubted;
use ringkeep_peers::current;
use ringkeep_ring::{BucketSettings, Kind, Topology};
use ringkeep_storage::engine::{Engine, Lost};
use ringkeep_storage::key::{Bounds, bucket_bounds, copy_bounds};

impl Eventual {
    /// The damage at this start that may have uncovered deleted records, which a repair would spread. Once their
    /// tombstones are collected, nothing tells them from writes that only this node has.
    ///
    /// # Errors
    /// Errors of the engine.
    pub fn reviving_loss(engine: &dyn Engine, topology: &Topology) -> Result<Option<Lost>> {
        let mut damages = engine.lost_at_opening().into_iter();
        let Some(lost) = damages.find(|lost| !lost.ranges.is_empty()) else {
            return Ok(None);
        };
        let is_replicated = |bucket: &BucketSettings| {
            let mut partitions = topology.partition_ids();
            partitions.any(|partition| topology.owners(partition, bucket).len() > 1)
        };
        let buckets = topology.buckets.values();
        let can_spread = buckets
            .filter(|bucket| bucket.kind == Kind::Eventual)
            .any(is_replicated);
        Ok((can_spread && has_confirmed(engine)?).then_some(lost))
    }

    /// Marks the copies with data in these damaged ranges as recovering.
    ///
    /// The disk may still have older versions of the lost records. The result asks to remove them where another
    /// owner can restore the newest. Elsewhere, and in fallback copies, they are all that is left, so they stay.
    pub(crate) async fn doubt_copies(&self, ranges: &[Bounds]) -> Result<Doubted> {
        let replica = &self.replica;
        // Each doubted copy gets a new actor number from the clock, whose lease may be used up.
        let partitions = loop {
            match replica.doubt_copies(ranges) {
                Ok(partitions) => break partitions,
                Err(refusal) => self.context.lease.extend(refusal.lease()?).await?,
            }
        };
        for partition in &partitions {
            self.scheduler.forget_comparisons(*partition);
        }
        let topology = current(self.context.source.as_ref())?;
        let mut removes_older = false;
        let mut alone = Vec::new();
        for (partition, copy) in replica.fallbacks().all() {
            alone.push(copy_bounds(partition, copy.generation));
        }
        for partition in partitions.iter().copied() {
            let Some(copy) = replica.copies().get(partition) else {
                continue;
            };
            for bucket in topology.buckets.values() {
                if is_elsewhere(&topology, partition, bucket, replica.number()) {
                    removes_older = true;
                } else {
                    alone.push(bucket_bounds(partition, copy.generation, bucket.id));
                }
            }
        }
        Ok(Doubted {
            partitions,
            removes_older,
            alone,
        })
    }

    /// Compares the doubted copies with their other owners.
    pub(crate) fn repair_copies(&self, doubted: &Doubted) {
        // Writes confirmed until now may rest on data that is lost.
        self.replica.copies().note_loss();
        for partition in doubted.partitions.iter().copied() {
            // Comparisons and tree scans made meanwhile may date from before the loss.
            self.replica.trees.doubt(partition);
            self.scheduler.forget_comparisons(partition);
            self.scheduler.schedule_comparisons(partition);
        }
    }
}

/// Whether another present owner holds the bucket's part of a partition. New owners do not count, as they may
/// not have copied anything yet.
fn is_elsewhere(
    topology: &Topology,
    partition: PartitionId,
    bucket: &BucketSettings,
    me: NodeNumber,
) -> bool {
    topology
        .replica_set(partition, bucket)
        .present()
        .into_iter()
        .any(|owner| owner != me)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::ClusterId;
    use ringkeep_ring::moves::Report;
    use ringkeep_ring::{Member, Replicas};

    #[test]
    fn a_new_owner_holds_nothing_before_it_has_copied() {
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        let alone = vec![Member::named("one")];
        let founded = Topology::found(ClusterId([1; 16]), [2; 16], 8, bucket, alone, true).unwrap();
        let (joined, _) = founded.next().with_member(Member::named("two")).unwrap();
        let joint = joined
            .next()
            .with_advance(
                &ringkeep_ring::MovePlanner::new(
                    &joined,
                    &joined
                        .members
                        .keys()
                        .map(|node| (*node, Report::default()))
                        .collect(),
                )
                .advance(),
            )
            .unwrap();
        let bucket = joint.buckets.values().next().unwrap();
        let is_joint =
            |partition: &PartitionId| joint.replica_set(*partition, bucket).sets().len() == 2;
        let moving = joint.moves.keys().copied().find(is_joint).unwrap();
        assert_eq!(joint.owners(moving, bucket).len(), 2);
        let old = NodeNumber(1);
        let new = NodeNumber(2);
        assert!(
            !is_elsewhere(&joint, moving, bucket, old) && is_elsewhere(&joint, moving, bucket, new)
        );
    }
}
