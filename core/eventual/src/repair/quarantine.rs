//! Handles disk damage. Every copy that may have lost data is marked as recovering, on disk, before the
//! engine goes on without the lost data. A recovering copy counts in no quorum until it was repaired from
//! other owners. Without other owners the data is lost, and an event names it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::handoff_scheduler::HandoffScheduler;
use crate::Context;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::events::EventKind;
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_peers::current;
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_storage::Batch;
use ringkeep_storage::engine::{Lost, Older};
use ringkeep_storage::key::{
    Bounds, DATA, DATA_PREFIX_BYTES, bucket_bounds, copy_bounds, meta_key, split_data_key,
};

/// This meta key exists from damage that no other owner can repair, until an operator has run `repair`.
pub const DAMAGE_UNREPAIRED: &str = "node/damaged";
/// Pause before the next try if the disk refuses a write.
const PAUSE: Duration = Duration::from_secs(1);
/// Lost ranges named per log line, and in an event.
const NAMED_MAX: usize = 16;
/// Most bytes of a key shown in an event.
const SHOWN_BYTES_MAX: usize = 48;

/// Handles disk damage in the background.
#[derive(Debug)]
pub struct Quarantine {
    context: Context,
    scheduler: Arc<HandoffScheduler>,
    strong_damage: StrongDamageHandler,
    /// The damaged places whose replicas have been marked.
    marked: AtomicU64,
}

/// Handles lost ranges of engine keys that do not belong to an eventual bucket's copies. Returns
/// the ranges that no other node has. Is called again, without ranges, once the engine goes on without them.
type Handle = dyn Fn(&[Bounds]) -> Result<Vec<Bounds>> + Send + Sync;

/// The handler for lost data of strong buckets, which this crate does not know.
pub struct StrongDamageHandler(pub Box<Handle>);

impl std::fmt::Debug for StrongDamageHandler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StrongDamageHandler(…)")
    }
}

impl Quarantine {
    /// Creates the task; `run` starts it.
    pub(crate) fn new(
        context: Context,
        scheduler: Arc<HandoffScheduler>,
        strong_damage: StrongDamageHandler,
    ) -> Self {
        Self {
            context,
            scheduler,
            strong_damage,
            marked: AtomicU64::new(0),
        }
    }

    pub(crate) fn marked(&self) -> u64 {
        self.marked.load(Ordering::Acquire)
    }

    /// Runs until the environment stops.
    pub async fn run(self: Arc<Self>) {
        // The start has already marked all copies as recovering.
        let engine = self.context.replica.engine();
        let lost = engine.lost_at_opening();
        self.tell(&lost);
        while !lost.is_empty()
            && self
                .loss_batch()
                .and_then(|batch| engine.apply(batch))
                .is_err()
        {
            self.context.env.sleep(PAUSE).await;
        }
        self.marked.fetch_add(lost.len() as u64, Ordering::Release);
        loop {
            let lost = engine.damaged().await;
            while let Err(error) = self.accept(&lost).await {
                if error.kind() == ErrorKind::Closed {
                    return;
                }
                tracing::error!(
                    reason = error.message(),
                    "damaged data cannot be repaired yet"
                );
                self.context.env.sleep(PAUSE).await;
            }
            self.marked.fetch_add(lost.len() as u64, Ordering::Release);
            self.tell(&lost);
        }
    }

    async fn accept(&self, lost: &[Lost]) -> Result<()> {
        let replica = &self.context.replica;
        let ranges = lost.iter().flat_map(|lost| lost.ranges.clone());
        let ranges: Vec<Bounds> = ranges.collect();
        let doubted = loop {
            match replica.doubt_copies(&ranges) {
                Ok(doubted) => break doubted,
                Err(refusal) => self.context.lease.extend(refusal.lease()?).await?,
            }
        };
        for partition in &doubted {
            self.scheduler.has_met_nobody(*partition);
        }
        let StrongDamageHandler(handle_strong_damage) = &self.strong_damage;
        let alone = handle_strong_damage(&ranges)?;
        let barrier = replica.engine().apply(self.loss_batch()?)?;
        replica.engine().synced(barrier).await?;
        replica
            .engine()
            .accept_damage(self.older(&doubted, alone)?)
            .await?;
        handle_strong_damage(&[])?;
        // Writes confirmed until now may rest on data that is lost.
        replica.copies().note_loss();
        for partition in doubted {
            // Comparisons and tree scans made meanwhile may date from before the loss.
            replica.trees.doubt(partition);
            self.scheduler.has_met_nobody(partition);
            self.scheduler.begin_again(partition);
        }
        Ok(())
    }

    /// Writes [`DAMAGE_UNREPAIRED`] if this node is the only owner of anything.
    fn loss_batch(&self) -> Result<Batch> {
        let topology = current(self.context.source.as_ref())?;
        let me = self.context.replica.number();
        let is_alone = |partition| {
            topology
                .buckets
                .values()
                .any(|bucket| *topology.owners(partition, bucket) == [me])
        };
        let mut batch = Batch::new();
        if topology.partition_ids().any(is_alone) {
            batch.put(meta_key(DAMAGE_UNREPAIRED), Bytes::from_static(b"1"));
        }
        Ok(batch.freeing_space())
    }

    /// Decides about older versions below a lost one. The engine removes them where another owner can restore
    /// the newest, as a deleted key must not return. Elsewhere, and in fallback copies, it shows them.
    fn older(&self, copies: &BTreeSet<PartitionId>, strong_damage: Vec<Bounds>) -> Result<Older> {
        let topology = current(self.context.source.as_ref())?;
        let replica = &self.context.replica;
        let mut elsewhere = false;
        let fallbacks = replica.fallbacks().all().into_iter();
        let mut alone = strong_damage;
        alone.extend(fallbacks.map(|(partition, copy)| copy_bounds(partition, copy.generation)));
        for partition in copies.iter().copied() {
            let Some(copy) = replica.copies().get(partition) else {
                continue;
            };
            for bucket in topology.buckets.values() {
                if is_elsewhere(&topology, partition, bucket, replica.number()) {
                    elsewhere = true;
                } else {
                    alone.push(bucket_bounds(partition, copy.generation, bucket.id));
                }
            }
        }
        Ok(if elsewhere {
            Older::Removed(alone)
        } else {
            Older::Shown
        })
    }

    fn tell(&self, lost: &[Lost]) {
        for Lost { place, ranges } in lost {
            tracing::error!(place, ranges = ranges.len(), "found damaged data");
            for lost in named(ranges) {
                tracing::error!(
                    place,
                    lost,
                    "data lost on this node; it is restored from other owners, if there are any"
                );
            }
            let mut detail = place.clone();
            if let Some(named) = named(ranges).next() {
                let more = ranges.len().saturating_sub(NAMED_MAX);
                let more = if more > 0 {
                    format!(" and {more} more ranges")
                } else {
                    String::new()
                };
                detail += &format!(
                    "; data {named}{more} is restored from other owners, if there are any"
                );
            }
            let me = Some(self.context.replica.number());
            self.context.events.publish(
                self.context.env.unix_ms(),
                EventKind::ReplicaDamaged,
                me,
                detail,
            );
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

/// Describes lost ranges, several per line.
fn named(ranges: &[Bounds]) -> impl Iterator<Item = String> {
    let line = |ranges: &[Bounds]| ranges.iter().map(range).collect::<Vec<_>>().join(", ");
    ranges.chunks(NAMED_MAX).map(line)
}

/// Describes a range of engine keys: partition, bucket and key of both ends.
fn range(bounds: &Bounds) -> String {
    let end = |key: &bytes::Bytes| match split_data_key(key) {
        Ok(parts) if key.len() > DATA_PREFIX_BYTES => {
            let shown = parts
                .key
                .get(..parts.key.len().min(SHOWN_BYTES_MAX))
                .unwrap_or_default();
            let shown = shown.strip_suffix(&[0]).unwrap_or(shown).escape_ascii();
            format!(
                "partition {} bucket {} key \"{shown}\"",
                parts.partition, parts.bucket
            )
        }
        _ if key.first().is_none_or(|space| *space < DATA) => "the first key".to_owned(),
        _ => "the last key".to_owned(),
    };
    format!("from {} to {}", end(&bounds.from), end(&bounds.to))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use ringkeep_base::ids::{BucketId, ClusterId, CopyNumber};
    use ringkeep_ring::moves::Report;
    use ringkeep_ring::{Member, Replicas};
    use ringkeep_storage::key::{after, data_key};

    #[test]
    fn every_lost_range_is_named_however_many_there_are() {
        let key =
            |name: &String| data_key(PartitionId(3), CopyNumber(1), BucketId(0), name.as_bytes());
        let names: Vec<String> = (0..40).map(|number| format!("k{number:02}")).collect();
        let ranges: Vec<Bounds> = names
            .iter()
            .map(|name| Bounds {
                from: key(name),
                to: after(&key(name)),
            })
            .collect();
        let lines: Vec<String> = named(&ranges).collect();
        assert_eq!(lines.len(), 3);
        for name in &names {
            let end = format!("from partition 3 bucket 0 key \"{name}\"");
            assert_eq!(
                lines.iter().filter(|line| line.contains(&end)).count(),
                1,
                "{name}"
            );
        }
        let all = Bounds {
            from: Bytes::new(),
            to: Bytes::from_static(&[0xff]),
        };
        assert_eq!(range(&all), "from the first key to the last key");
    }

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
