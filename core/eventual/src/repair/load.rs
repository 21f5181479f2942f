//! Merges records of the archive into the copies of shards that do not serve. The archive is one more replica, so a
//! record that arrives late or twice does no harm. A majority gets each. Other owners must recover before they count.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};

use super::exchange::{Exchange, too_slow};
use super::ingest::{Batcher, Delivery};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, Time, TraceId};
use ringkeep_causality::limits::take_excess;
use ringkeep_causality::{Record, decode, encode};
use ringkeep_peers::gone;
use ringkeep_ring::{Resolver, Topology};
use ringkeep_wire::{Ingest, Route};

/// The batches that travel at a time.
const CONCURRENCY: usize = 8;
/// The attempts for one batch. Each timeout doubles the time of the next one.
const ATTEMPTS: usize = 5;
/// An owner that is not down is left out only after this many attempts.
const ATTEMPTS_FOR_ALL: usize = 3;

/// A record in the archive.
#[derive(Debug)]
pub struct ArchivedRecord {
    /// Its bucket.
    pub bucket: BucketId,
    /// Its key.
    pub key: Bytes,
    /// The encoded record.
    pub record: Bytes,
}

/// A load of eventual buckets.
#[derive(Debug)]
pub struct RecordLoad {
    exchange: Exchange,
}

impl RecordLoad {
    /// Begins a load.
    #[must_use]
    pub fn new(exchange: Exchange) -> Self {
        Self { exchange }
    }

    /// Stores records, in the order of the archive, on a majority of their owners. The caller must add the
    /// returned members to `Topology::left_out` before the records count as loaded.
    ///
    /// # Errors
    /// Those of `check_lease` and of the owners. `QuorumUnavailable` if the owners change. It can be repeated.
    pub async fn add(
        &self,
        records: Vec<ArchivedRecord>,
        check_lease: &(dyn Fn() -> Result<()> + Sync),
    ) -> Result<BTreeSet<NodeNumber>> {
        let topology = self.exchange.topology()?;
        let mut left_out = topology.left_out.clone();
        for batches in self.batches(&topology, records)?.chunks(CONCURRENCY) {
            let stores = batches
                .iter()
                .map(|batch| self.store(batch.clone(), &left_out, check_lease));
            let lacking = try_join_all(stores).await?;
            left_out.extend(lacking.into_iter().flatten());
        }
        Ok(&left_out - &topology.left_out)
    }

    fn batches(&self, topology: &Topology, records: Vec<ArchivedRecord>) -> Result<Vec<Ingest>> {
        let context = &self.exchange.context;
        let bytes_max = context.settings.tuning.record_bytes as usize;
        let route = |bucket, key: &Bytes| Route {
            bucket,
            partition: topology.partition_of(bucket, key),
            epoch: topology.epoch,
            sloppy: false,
            trace: TraceId::default(),
        };
        let mut batches = Vec::new();
        let mut batcher = Batcher::default();
        for ArchivedRecord {
            bucket,
            key,
            record: mut encoded,
        } in records
        {
            let settings = topology.buckets.get(&bucket).ok_or_else(|| gone(bucket))?;

            if encoded.len() > bytes_max {
                let mut record = decode(&encoded)?;
                for (key, sibling) in take_excess(&key, &mut record, bytes_max) {
                    if settings.resolver == Resolver::Siblings {
                        tracing::warn!(
                            bucket = settings.name,
                            "the siblings of a key exceed 16 MiB, so one of them is restored as {key:?}"
                        );
                        batches.push(Ingest {
                            route: route(bucket, &key),
                            captured: Time(0),
                            records: vec![(key, encode(&Record::first(sibling)))],
                        });
                    }
                }
                encoded = encode(&record);
            }
            batches.extend(batcher.add(route(bucket, &key), Time(0), key, encoded));
        }
        batches.extend(batcher.finish());
        Ok(batches)
    }

    /// Returns the owners that lack the batch. Those that are `left_out` get it only if the others fail.
    async fn store(
        &self,
        mut batch: Ingest,
        left_out: &BTreeSet<NodeNumber>,
        check_lease: &(dyn Fn() -> Result<()> + Sync),
    ) -> Result<Vec<NodeNumber>> {
        let context = &self.exchange.context;
        let Route {
            bucket, partition, ..
        } = batch.route;
        let topology = self.exchange.topology()?;
        batch.route.epoch = topology.epoch;
        let bucket = topology.buckets.get(&bucket).ok_or_else(|| gone(bucket))?;
        let sets = topology.replica_set(partition, bucket).sets();
        let unavailable = || {
            let text = format!("too few owners of partition {partition} take its data");
            Error::new(ErrorKind::QuorumUnavailable, text)
        };
        let mut lacking = topology.owners(partition, bucket);
        lacking.retain(|owner| !topology.is_removed(*owner));
        let mut stored = BTreeSet::new();
        let mut failure = None;
        let is_absent =
            |owner: &NodeNumber| left_out.contains(owner) || context.peers.is_down(*owner);
        for attempt in 1..=ATTEMPTS {
            // In this order, so that the owners refuse a batch that has outlived the lease for long.
            batch.captured = context.replica.clock.now();
            check_lease()?;
            let mut asked = lacking.clone();
            if attempt == 1 {
                asked.retain(|owner| !is_absent(owner));
            }
            let deliveries = asked
                .iter()
                .map(|owner| self.exchange.deliver(*owner, batch.clone()));
            for (owner, delivery) in asked.iter().zip(join_all(deliveries).await) {
                match delivery {
                    Ok(Delivery::Stored(_)) => drop(stored.insert(*owner)),
                    Ok(Delivery::Stale(_)) => failure = Some(too_slow(*owner)),
                    Err(error) => {
                        let text = format!("n{owner} has not stored a record: {}", error.message());
                        failure = Some(Error::new(error.kind(), text));
                    }
                }
            }
            // A new owner may have copied the shard before these records came.
            if self.exchange.topology()?.changed_at(partition) > topology.epoch {
                return Err(unavailable());
            }
            lacking.retain(|owner| !stored.contains(owner));
            let has_stored = |owner| stored.contains(&owner);
            let has_majority = sets
                .iter()
                .all(|set| topology.quorums().is_met(set, &has_stored));
            let is_hopeless = attempt > 1
                && lacking
                    .iter()
                    .all(|owner| self.exchange.is_too_slow(*owner));
            let has_waited =
                attempt >= ATTEMPTS_FOR_ALL || is_hopeless || lacking.iter().all(is_absent);
            if !stored.is_empty() && has_majority && has_waited {
                return Ok(lacking.to_vec());
            }
            if is_hopeless {
                break;
            }
        }
        let slow = lacking
            .into_iter()
            .find(|owner| self.exchange.is_too_slow(*owner));
        Err(slow.map(too_slow).or(failure).unwrap_or_else(unavailable))
    }
}
