//! Dropped buckets: refuses late writes to them, and deletes their data.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use super::copies::{CopyId, CopyRole};
use super::store::Replica;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_base::sync::RwLock;
use ringkeep_ring::Topology;
use ringkeep_storage::key::bucket_bounds;

/// The dropped buckets.
#[derive(Debug, Default)]
pub(super) struct Retired {
    /// Whether there are any, so that the usual case costs one atomic load.
    any: AtomicBool,
    known: RwLock<KnownBuckets>,
}

/// The existing buckets, and the next free number. Lower numbers that do not exist were dropped.
#[derive(Debug, Default)]
struct KnownBuckets {
    alive: BTreeSet<BucketId>,
    next: u32,
}

impl Retired {
    fn learn(&self, topology: &Topology) {
        let mut known = self.known.write();
        if topology.next_bucket >= known.next {
            *known = KnownBuckets {
                alive: topology.buckets.keys().copied().collect(),
                next: topology.next_bucket,
            };
            self.any
                .store(topology.dropped_buckets() > 0, Ordering::Release);
        }
    }

    /// Refuses a dropped bucket with `NoSuchBucket`.
    pub(super) fn check(&self, bucket: BucketId) -> Result<()> {
        if !self.any.load(Ordering::Acquire) {
            return Ok(());
        }
        let known = self.known.read();
        if bucket.0 < known.next && !known.alive.contains(&bucket) {
            let text = format!(
                "bucket number {bucket} was dropped: create it again, or use another bucket"
            );
            return Err(Error::new(ErrorKind::NoSuchBucket, text));
        }
        Ok(())
    }
}

impl Replica {
    /// Learns the dropped buckets from a topology. After this returns, nothing is written to them any more.
    pub fn retire(&self, topology: &Topology) {
        self.retired.learn(topology);
        // Writes that passed the check earlier still hold their lock.
        self.locks.pass_all();
    }

    /// Deletes a copy's data of dropped buckets. Returns how many of these buckets had data.
    ///
    /// # Errors
    /// Errors of the engine. The next call deletes the rest.
    pub fn drop_retired(&self, topology: &Topology, copy: CopyId) -> Result<usize> {
        let Some(state) = self.state(copy) else {
            return Ok(0);
        };
        let mut dropped = 0;
        for bucket in self.buckets_in(copy)? {
            if topology.has_dropped(bucket) {
                let bounds = bucket_bounds(copy.partition, state.generation, bucket);
                match copy.role {
                    CopyRole::Owner => {
                        let remove = || self.engine.drop_range(&bounds.from, &bounds.to);
                        self.trees.drop_bucket(copy.partition, bucket, remove)?;
                    }
                    CopyRole::Fallback => {
                        let engine = self.engine.as_ref();
                        self.fallbacks.drop_part(
                            copy.partition,
                            state.generation,
                            &bounds,
                            engine,
                        )?;
                    }
                }
                dropped += 1;
            }
        }
        Ok(dropped)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::replica::{Basis, Limits, Mint, Minted, Refusal};
    use ringkeep_base::ClusterId;
    use ringkeep_base::env::{Env, SystemClock};
    use ringkeep_base::hlc::Hlc;
    use ringkeep_base::ids::{NodeNumber, PartitionId, Time};
    use ringkeep_base::settings::{Durability, Settings};
    use ringkeep_causality::Payload;
    use ringkeep_ring::{BucketSettings, Member, Replicas};
    use ringkeep_storage::{MemoryDisk, MemoryEngine};

    const PARTITION: PartitionId = PartitionId(0);

    fn open() -> Replica {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let env = Env::new(
            runtime.handle().clone(),
            Arc::new(SystemClock),
            1,
            String::new(),
        );
        let hlc = Arc::new(Hlc::above(Time(0)));
        hlc.extend(Time(u64::MAX >> 2));
        let engine = Arc::new(MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap());
        Replica::open(
            engine,
            env,
            hlc,
            NodeNumber(1),
            1,
            Limits::of(&Settings::default()),
        )
        .unwrap()
    }

    /// A topology with the buckets 0 and 2; bucket 1 was dropped.
    fn dropped() -> Topology {
        let member = Member::named("node");
        let named = |name: &str| BucketSettings::eventual(name, Replicas::Count(1));
        let cluster = ClusterId([1; 16]);
        let first =
            Topology::found(cluster, [2; 16], 1, named("default"), vec![member], true).unwrap();
        let both = first
            .next()
            .with_bucket(named("one"))
            .unwrap()
            .next()
            .with_bucket(named("two"))
            .unwrap();
        both.next().without_bucket(BucketId(1)).unwrap()
    }

    fn put(replica: &Replica, copy: CopyId, bucket: u32) -> Result<Minted, Refusal> {
        replica.mint(&Mint {
            copy,
            bucket: BucketId(bucket),
            key: Bytes::from_static(b"key"),
            payload: Payload::Value(Bytes::from_static(b"value")),
            expires: None,
            basis: Basis::Stored,
            floor: Time(0),
            is_restoring: false,
        })
    }

    fn is_refused<T>(result: Result<T, Refusal>) -> bool {
        matches!(result, Err(Refusal::Error(error)) if error.kind() == ErrorKind::NoSuchBucket)
    }

    #[test]
    fn a_dropped_bucket_is_deleted_everywhere_and_refuses_writes() {
        let replica = open();
        let topology = dropped();
        let own = CopyId::from(PARTITION);
        let stands_in = CopyId::fallback(PARTITION);
        let mut record = Bytes::new();
        for copy in [own, stands_in] {
            for bucket in 0..3 {
                record = put(&replica, copy, bucket).unwrap().record;
            }
        }
        let taken = replica.fallbacks().bytes();
        replica.retire(&topology);
        for copy in [own, stands_in] {
            assert!(is_refused(put(&replica, copy, 1)));
            assert!(is_refused(replica.merge(
                copy,
                BucketId(1),
                b"key",
                &record,
                replica.clock.now()
            )));
            assert_eq!(replica.drop_retired(&topology, copy).unwrap(), 1);
            assert_eq!(replica.drop_retired(&topology, copy).unwrap(), 0);
            assert_eq!(replica.read(copy, BucketId(1), b"key").unwrap(), None);
            for bucket in [0, 2] {
                assert!(
                    replica
                        .read(copy, BucketId(bucket), b"key")
                        .unwrap()
                        .is_some()
                );
                put(&replica, copy, bucket).unwrap();
            }
        }
        assert_eq!(
            replica
                .trees
                .root(PARTITION, |bucket| bucket == BucketId(1)),
            Some(0)
        );
        let kept = replica.fallbacks().bytes();
        assert!(kept < taken && kept > taken / 2, "{kept} of {taken}");
        // A number that this topology has not assigned may be a bucket that it does not know yet.
        put(&replica, own, 3).unwrap();
        replica.retire(&topology);
        assert_eq!(replica.drop_retired(&topology, own).unwrap(), 0);
    }
}
