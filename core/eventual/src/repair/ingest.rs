//! The path of all bulk transfers of records: moves, anti-entropy, hinted handoff, shipments and restore. Records
//! travel in sorted batches. The receiver stores those of new keys as one engine batch, and merges only the others.

use bytes::Bytes;
use futures_util::future::join_all;

use super::exchange::Exchange;
use crate::replica::{Refusal, is_left_out};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_storage::Lsn;
use ringkeep_wire::{Ingest, Request, Response, Route};

/// The most records in a batch.
pub(super) const BATCH_RECORDS: usize = 128;
/// The most bytes in a batch, unless a single record is larger.
const BATCH_BYTES: usize = 128 << 10;
/// Records that are looked up one by one between two rests.
pub(super) const LOOKUPS_MAX: usize = 32;

/// Collects records into batches.
#[derive(Debug, Default)]
pub(super) struct Batcher {
    open: Option<Ingest>,
    bytes: usize,
}

impl Batcher {
    /// Adds a record that was read at `captured`. Returns the previous batch if the record begins a new one.
    /// A batch has the time of its first record.
    pub(super) fn add(
        &mut self,
        route: Route,
        captured: Time,
        key: Bytes,
        record: Bytes,
    ) -> Option<Ingest> {
        let size = key.len() + record.len();
        let is_full = self.bytes + size > BATCH_BYTES;
        let full = self
            .open
            .take_if(|open| is_full || open.records.len() >= BATCH_RECORDS || open.route != route);
        self.bytes = if self.open.is_some() {
            self.bytes + size
        } else {
            size
        };
        let open = self.open.get_or_insert_with(|| Ingest {
            route,
            captured,
            records: Vec::new(),
        });
        open.records.push((key, record));
        full
    }

    /// Whether the open batch has no room for any record. Send it before the next one is read, which may be large.
    #[must_use]
    pub(super) fn is_full(&self) -> bool {
        self.open.is_some() && self.bytes >= BATCH_BYTES
    }

    /// Returns the last batch.
    pub(super) fn finish(&mut self) -> Option<Ingest> {
        self.open.take()
    }
}

/// An owner's answer to a batch.
#[derive(Debug)]
pub(crate) enum Delivery {
    /// For each record, whether the owner has it. An owner ignores a record that it has just collected.
    Stored(Vec<bool>),
    /// The records were read too long ago. This is the owner's clock.
    Stale(Time),
}

impl Exchange {
    /// Stores a batch in this node's copy, at the pace of the throttle. Does not wait for a sync.
    ///
    /// # Errors
    /// `Corruption` for an invalid record, and errors of the engine. Some of the records may be stored then.
    pub(crate) async fn ingest(&self, batch: &Ingest) -> Result<Delivery> {
        loop {
            match self.store(batch).await {
                Ok(confirmed) => return Ok(Delivery::Stored(confirmed)),
                Err(Refusal::Stale { now, .. }) => return Ok(Delivery::Stale(now)),
                Err(Refusal::Lease(needed)) => self.context.lease.extend(needed).await?,
                Err(Refusal::Error(error)) => return Err(error),
            }
        }
    }

    async fn store(&self, batch: &Ingest) -> Result<Vec<bool>, Refusal> {
        let Ingest {
            route: Route {
                partition, bucket, ..
            },
            captured,
            ref records,
        } = *batch;
        let replica = &self.context.replica;
        let mut began = self.context.env.now();
        // This stores the records of new keys, and writes them to the log.
        let to_merge = replica.ingest(partition, bucket, records, captured)?;
        let mut confirmed = vec![true; records.len()];
        let mut last_merge = Lsn::default();
        for (number, indexes) in to_merge.chunks(LOOKUPS_MAX).enumerate() {
            if number > 0 {
                self.rest(began).await;
                began = self.context.env.now();
            }
            let chunk = || indexes.iter().map(|index| (*index, &records[*index]));
            if replica.engine().is_slow() {
                join_all(
                    chunk().map(|(_, (key, _))| replica.prefetch(partition.into(), bucket, key)),
                )
                .await;
            }
            for (index, (key, record)) in chunk() {
                let merged = replica.merge(partition, bucket, key, record, captured)?;
                confirmed[index] = !is_left_out(merged.winner, record);
                last_merge = merged.lsn;
            }
        }
        replica.unsynced.write_log(last_merge)?;
        self.rest(began).await;
        Ok(confirmed)
    }

    /// Sends a batch to an owner, which may be this node.
    ///
    /// # Errors
    /// Errors of the request and of the owner. `QuorumUnavailable` if the owners have changed.
    pub(crate) async fn deliver(&self, owner: NodeNumber, batch: Ingest) -> Result<Delivery> {
        if owner == self.context.replica.number() {
            return self.ingest(&batch).await;
        }
        let count = batch.records.len();
        match self.call(owner, Request::Ingest(batch)).await? {
            Response::Shipped { confirmed, .. } if confirmed.len() == count => {
                // Each mask has a bit for each owner that got the record. Here that is only the receiver.
                let stored = confirmed.into_iter().map(|mask| mask != 0).collect();
                Ok(Delivery::Stored(stored))
            }
            Response::StaleRecord { now } => {
                self.context.replica.clock.absorb(now);
                Ok(Delivery::Stale(now))
            }
            _ => Err(Error::corrupt("unexpected answer to a batch of records")),
        }
    }
}
