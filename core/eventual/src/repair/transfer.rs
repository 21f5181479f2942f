//! Moves records between two copies in batches: pulls and stores them, or pushes them. Every batch carries the
//! time at which it was read. If the receiver of a push finds it stale, it is read and sent again.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::exchange::{Exchange, Exchanged, Position, RECORD_BYTES_MIN, too_slow};
use super::ingest::{Batcher, Delivery, LOOKUPS_MAX};
use crate::replica::Table;
use crate::replica::merkle::Region;
use crate::replica::{CopyId, PendingFetch};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_causality::{RecordHash, encoding};
use ringkeep_wire::merkle::MerkleRequest;
use ringkeep_wire::{Ingest, PageItem, Request, Response, Route};

/// Records per pull: few enough that reading them does not delay other requests.
const PULL_KEYS: usize = 64;
/// Most bytes of records in one response.
const PULL_BYTES: u32 = 1 << 20;

/// A key to push, with the hash of the peer's record if that is known.
type Push = (Position, Option<RecordHash>);

/// A key whose record may differ from the peer's.
pub(super) struct DifferingKey {
    pub(super) bucket: BucketId,
    pub(super) key: Bytes,
    /// Whether the peer has a record of the key.
    pub(super) is_at_peer: bool,
}

impl Exchange {
    /// Repairs keys whose records may differ.
    pub(super) async fn mend(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        keys: &[DifferingKey],
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        for keys in keys.chunks(PULL_KEYS) {
            let mut theirs = BTreeMap::new();
            for of_bucket in keys.chunk_by(|a, b| a.bucket == b.bucket) {
                let Some(first) = of_bucket.first() else {
                    continue;
                };
                let to_pull = of_bucket
                    .iter()
                    .filter(|item| item.is_at_peer)
                    .map(|item| item.key.clone())
                    .collect();
                theirs.extend(
                    self.pull(partition, peer, first.bucket, to_pull, exchanged)
                        .await?,
                );
            }
            let mut push = Vec::with_capacity(keys.len());
            for item in keys {
                let position = (item.bucket, item.key.clone());
                let their_hash = theirs.remove(&position);
                push.push((position, their_hash));
            }
            self.push(partition.into(), peer, &push, exchanged).await?;
        }
        Ok(())
    }

    /// Pulls and merges records that the peer has, and returns their hashes. The keys must be sorted.
    async fn pull(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        bucket: BucketId,
        mut keys: Vec<Bytes>,
        exchanged: &mut Exchanged,
    ) -> Result<BTreeMap<Position, RecordHash>> {
        let mut fetched = BTreeMap::new();
        while !keys.is_empty() {
            let epoch = self.topology()?.epoch;
            // Spends nothing, but waits for the bytes that `merge_all` has counted.
            self.wait_for_rate_limit(peer, 0).await;
            let pending = self
                .context
                .replica
                .locks
                .begin_fetches(self.context.replica.clock.now());
            let request = MerkleRequest::Records {
                epoch,
                partition,
                bucket,
                bytes_max: PULL_BYTES,
                keys: keys.clone(),
            };
            let reply = self.ask(peer, Request::Merkle(request), exchanged).await?;
            let Response::Page {
                items,
                more,
                counts,
                ..
            } = reply
            else {
                return Err(Error::corrupt("unexpected answer to a request for records"));
            };
            if !counts {
                exchanged.unsound += 1;
            }
            let asked_for = items
                .iter()
                .all(|item| item.bucket == bucket && keys.binary_search(&item.key).is_ok());
            let last = items.last().map(|item| item.key.clone());
            if !asked_for || (more && last.is_none()) {
                return Err(Error::corrupt("records that were not asked for"));
            }
            self.merge_all(partition, peer, &items, &pending, exchanged)
                .await?;
            for item in items {
                // A slice would keep the whole response in memory.
                let key = Bytes::copy_from_slice(&item.key);
                fetched.insert((bucket, key), encoding::hash_of(&item.content)?);
            }
            if more && let Some(last) = last {
                keys.retain(|key| *key > last);
            } else {
                keys.clear();
            }
        }
        Ok(fetched)
    }

    /// Pushes a whole bucket page by page, to a peer that has none of it.
    pub(super) async fn push_all(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        bucket: BucketId,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let everything = BTreeSet::from([Region::WHOLE]);
        let mut after = Bytes::new();
        loop {
            let page = self
                .context
                .replica
                .region_page(partition, bucket, &everything, &after)?;
            exchanged.compared += page.keys.len() as u64;
            let keys: Vec<_> = page
                .keys
                .into_iter()
                .map(|(key, _)| ((bucket, key), None))
                .collect();
            self.push(partition.into(), peer, &keys, exchanged).await?;
            match page.until {
                Some(last) => after = last,
                None => return Ok(()),
            }
        }
    }

    /// Stores records from a peer within the rate limits.
    pub(super) async fn merge_all(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        items: &[PageItem],
        pending: &PendingFetch<'_>,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        for items in items.chunk_by(|a, b| a.bucket == b.bucket) {
            let Some(first) = items.first() else { continue };
            let records = items
                .iter()
                .map(|item| (item.key.clone(), item.content.clone()))
                .collect();
            let route = route(partition, first.bucket, Epoch::default());
            let batch = Ingest {
                route,
                captured: pending.since(),
                records,
            };
            if let Delivery::Stale(_) = self.ingest(&batch).await? {
                return Err(too_slow(peer));
            }
            exchanged.pulled += items.len() as u64;
            // Between data centres only the next request waits. If merging waited, the fetched records would
            // become stale.
            let _before_the_next = self.spend_with(peer, cost_of(&batch.records));
        }
        Ok(())
    }

    /// Like `merge_all`, into a table.
    pub(super) async fn extend_table(
        &self,
        table: &mut Table,
        peer: NodeNumber,
        items: &[PageItem],
        pending: &PendingFetch<'_>,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let began = self.context.env.now();
        let records: Vec<_> = items
            .iter()
            .map(|item| (item.key.clone(), item.content.clone()))
            .collect();
        let _before_the_next = self.spend_with(peer, cost_of(&records));
        if !self
            .context
            .replica
            .extend_table(table, records, pending.since())?
        {
            return Err(too_slow(peer));
        }
        exchanged.pulled += items.len() as u64;
        self.rest(began).await;
        Ok(())
    }

    /// Pushes a copy's records of these keys to an owner. Records that equal the peer's are skipped. On success
    /// the owner has confirmed all others, except those counted as `left_out`.
    pub(super) async fn push(
        &self,
        copy: CopyId,
        peer: NodeNumber,
        mut keys: &[Push],
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let mut heard = Time::default();
        let mut is_repeated = false;
        while let Some((batch, rest)) = self.read_batch(copy, keys, heard).await? {
            let cost = cost_of(&batch.records);
            exchanged.bytes += batch
                .records
                .iter()
                .map(|(key, record)| key.len() + record.len())
                .sum::<usize>() as u64;
            match self.deliver(peer, batch).await? {
                Delivery::Stored(confirmed) => {
                    exchanged.pushed += confirmed.iter().filter(|has| **has).count() as u64;
                    exchanged.left_out += confirmed.iter().filter(|has| !**has).count() as u64;
                    keys = rest;
                    is_repeated = false;
                }
                Delivery::Stale(_) if is_repeated => return Err(too_slow(peer)),
                // The peer's clock may be ahead. Read the records again, and stamp them with its time.
                Delivery::Stale(now) => {
                    heard = now;
                    is_repeated = true;
                }
            }
            self.wait_for_rate_limit(peer, cost).await;
        }
        Ok(())
    }

    /// Reads the records of the first keys. Returns them with the remaining keys, or `None` if none is to be sent.
    async fn read_batch<'a>(
        &self,
        copy: CopyId,
        keys: &'a [Push],
        heard: Time,
    ) -> Result<Option<(Ingest, &'a [Push])>> {
        let epoch = self.topology()?.epoch;
        let replica = &self.context.replica;
        let mut batcher = Batcher::default();
        let mut began = self.context.env.now();
        for (index, ((bucket, key), theirs)) in keys.iter().enumerate() {
            // The time must be earlier than the read.
            let captured = replica.clock.capture(heard);
            let differs =
                |ours: &Bytes| theirs.is_none() || *theirs != encoding::hash_of(ours).ok();
            let ours = replica.read(copy, *bucket, key)?.filter(differs);
            let route = route(copy.partition, *bucket, epoch);
            if let Some(ours) = ours
                && let Some(batch) = batcher.add(route, captured, key.clone(), ours)
            {
                let (_, remaining) = keys.split_at(index);
                return Ok(Some((batch, remaining)));
            }
            if batcher.is_full() {
                let (_, remaining) = keys.split_at(index + 1);
                return Ok(batcher.finish().map(|batch| (batch, remaining)));
            }
            if (index + 1) % LOOKUPS_MAX == 0 {
                self.rest(began).await;
                began = self.context.env.now();
            }
        }
        Ok(batcher.finish().map(|batch| (batch, &[][..])))
    }
}

fn route(partition: PartitionId, bucket: BucketId, epoch: Epoch) -> Route {
    Route {
        bucket,
        partition,
        epoch,
        sloppy: false,
        trace: TraceId::default(),
    }
}

/// The bytes that a batch counts for in the rate limit between data centres.
fn cost_of(records: &[(Bytes, Bytes)]) -> usize {
    records
        .iter()
        .map(|(key, record)| (key.len() + record.len()).max(RECORD_BYTES_MIN))
        .sum()
}
