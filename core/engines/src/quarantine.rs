//! Handles disk damage. Every copy that may have lost data is marked as recovering, on disk, before the
//! engine goes on without the lost data. A recovering copy counts in no quorum until it was repaired from
//! other owners. Without other owners the data is lost, and an event names it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use crate::BucketEngine;
use ringkeep_base::Env;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::events::{EventKind, Events};
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_peers::{TopologySource, current};
use ringkeep_ring::Topology;
use ringkeep_storage::engine::{Lost, Older};
use ringkeep_storage::key::{Bounds, DATA, DATA_PREFIX_BYTES, meta_key, split_data_key};
use ringkeep_storage::{Batch, Engine};

/// This meta key exists from damage that no other owner can repair, until an operator has run `repair`.
pub const DAMAGE_UNREPAIRED: &str = "node/damaged";
/// This meta key exists from any damage until no replica is recovering, so that a restart does not forget the cause.
const DAMAGE_PENDING: &str = "node/repairing";
/// How often a node with pending damage checks whether its replicas have recovered.
const REPAIR_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before the next try if the disk refuses a write.
const PAUSE: Duration = Duration::from_secs(1);
/// Lost ranges named per log line, and in an event.
const NAMED_MAX: usize = 16;
/// Most bytes of a key shown in an event.
const SHOWN_BYTES_MAX: usize = 48;

/// A batch that writes [`DAMAGE_UNREPAIRED`].
#[must_use]
pub fn lost_data_batch() -> Batch {
    let mut batch = Batch::new();
    batch.put(meta_key(DAMAGE_UNREPAIRED), Bytes::from_static(b"1"));
    batch.freeing_space()
}

/// A batch that notes new damage. It writes [`DAMAGE_UNREPAIRED`] if this node is the only owner of anything but a cache.
/// Next owners do not count, because they copy from this node.
#[must_use]
pub fn damage_batch(topology: &Topology, me: NodeNumber) -> Batch {
    let is_alone = |partition| {
        topology
            .buckets
            .values()
            .filter(|bucket| bucket.max_bytes.is_none())
            .any(|bucket| *topology.replica_set(partition, bucket).present() == [me])
    };
    let mut batch = if topology.partition_ids().any(is_alone) {
        lost_data_batch()
    } else {
        Batch::new()
    };
    batch.put(meta_key(DAMAGE_PENDING), Bytes::from_static(b"1"));
    batch.freeing_space()
}

/// Whether [`DAMAGE_UNREPAIRED`] exists.
pub fn has_lost_data(engine: &dyn Engine) -> bool {
    matches!(engine.get(&meta_key(DAMAGE_UNREPAIRED)), Ok(Some(_)))
}

/// Whether replicas still recover from damage, which an earlier process may have found.
pub fn has_pending_damage(engine: &dyn Engine) -> bool {
    matches!(engine.get(&meta_key(DAMAGE_PENDING)), Ok(Some(_)))
}

/// Notes the end of the repair, unless a replica is still recovering.
///
/// # Errors
/// Those of the disk.
pub fn end_pending_damage(
    engine: &dyn Engine,
    bucket_engines: &[Arc<dyn BucketEngine>],
) -> Result<()> {
    if bucket_engines.iter().all(|one| one.recovering().is_empty()) {
        let mut batch = Batch::new();
        batch.delete(meta_key(DAMAGE_PENDING));
        engine.apply(batch.freeing_space())?;
    }
    Ok(())
}

/// Whether this process has found damage, or repairs that of an earlier one.
pub fn knows_damage(engine: &dyn Engine) -> bool {
    engine.stats().damages > 0 || has_pending_damage(engine)
}

/// The replicas of one engine that may have lost data.
#[derive(Default, Debug)]
pub struct Doubted {
    /// The partitions that the engine has to look at again once the data is gone.
    pub partitions: BTreeSet<PartitionId>,
    /// Whether older versions below a lost one must be removed, so that a deleted key does not return.
    pub removes_older: bool,
    /// The ranges that no other owner can restore. Their older versions are shown in any case.
    pub alone: Vec<Bounds>,
}

/// Handles disk damage in the background, for both engines.
pub struct Quarantine {
    /// Time and tasks.
    pub env: Env,
    /// The disk.
    pub engine: Arc<dyn Engine>,
    /// The topology.
    pub source: Arc<dyn TopologySource>,
    /// The node's number.
    pub number: NodeNumber,
    /// Publishes the node's events.
    pub events: Arc<Events>,
    /// The engines whose replicas are on the disk.
    pub bucket_engines: [Arc<dyn BucketEngine>; 2],
    /// Counts the damaged places for which both engines have marked their replicas as recovering.
    pub marked: Arc<AtomicU64>,
}

impl std::fmt::Debug for Quarantine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Quarantine").finish_non_exhaustive()
    }
}

impl Quarantine {
    /// Runs until the environment stops.
    pub async fn run(self) {
        // The start has already marked all copies as recovering, and written the `damage_batch`.
        let engine = &self.engine;
        let lost = engine.lost_at_opening();
        self.report(&lost);
        self.marked.fetch_add(lost.len() as u64, Ordering::Release);
        loop {
            let lost = self.next_damage().await;
            while let Err(error) = self.accept(&lost).await {
                if error.kind() == ErrorKind::Closed {
                    return;
                }
                tracing::error!(
                    reason = error.message(),
                    "damaged data cannot be repaired yet"
                );
                self.env.sleep(PAUSE).await;
            }
            self.marked.fetch_add(lost.len() as u64, Ordering::Release);
            self.report(&lost);
        }
    }

    /// Waits for further damage. Meanwhile, it notes the end of the last repair.
    async fn next_damage(&self) -> Vec<Lost> {
        let mut damaged = self.engine.damaged();
        while has_pending_damage(self.engine.as_ref()) {
            let pause = self.env.deadline(REPAIR_INTERVAL);
            if let Ok(lost) = pause.limit(&mut damaged).await {
                return lost;
            }
            let _tried_again = end_pending_damage(self.engine.as_ref(), &self.bucket_engines);
        }
        damaged.await
    }

    /// Marks the affected replicas on disk, lets the engine go on without the lost data, and begins the repair.
    async fn accept(&self, lost: &[Lost]) -> Result<()> {
        let ranges = lost.iter().flat_map(|lost| lost.ranges.clone());
        let ranges: Vec<Bounds> = ranges.collect();
        let mut doubts = Vec::new();
        for bucket_engine in &self.bucket_engines {
            doubts.push(bucket_engine.doubt(&ranges).await?);
        }
        let topology = current(self.source.as_ref())?;
        let barrier = self.engine.apply(damage_batch(&topology, self.number))?;
        self.engine.synced(barrier).await?;
        self.engine.accept_damage(older(&doubts)).await?;
        for (bucket_engine, doubted) in self.bucket_engines.iter().zip(&doubts) {
            bucket_engine.begin_repair(doubted);
        }
        Ok(())
    }

    fn report(&self, lost: &[Lost]) {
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
            let me = Some(self.number);
            self.events
                .publish(self.env.unix_ms(), EventKind::ReplicaDamaged, me, detail);
        }
    }
}

/// Decides about the older versions below a lost one.
fn older(doubts: &[Doubted]) -> Older {
    if !doubts.iter().any(|doubted| doubted.removes_older) {
        return Older::Shown;
    }
    let alone = doubts.iter().flat_map(|doubted| doubted.alone.clone());
    Older::Removed(alone.collect())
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
            // A bound just after a key is that key with a zero byte.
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
    use ringkeep_ring::{BucketSettings, Member, Replicas, Stage};
    use ringkeep_storage::key::{after, data_key};

    #[test]
    fn damage_is_a_loss_while_the_only_owner_hands_over() {
        let bucket = BucketSettings::named("default", Replicas::Count(1));
        let members = vec![Member::named("a"), Member::named("b")];
        let before =
            Topology::found(ClusterId([1; 16]), [1; 16], 1, bucket, members, true).unwrap();
        let [owner, other] = before.preference(PartitionId(0))[..] else {
            panic!("there are two members")
        };
        let mut moving = before
            .next()
            .with_leave(&before.members[&owner].id)
            .unwrap();
        moving.moves.insert(PartitionId(0), Stage::Joint);
        let is_loss = |node| damage_batch(&moving, node).len() > 1;
        assert!(is_loss(owner));
        assert!(!is_loss(other));
    }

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
}
