//! Answers the requests of other members for this node's copies of eventual buckets.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod merkle;
mod pages;
mod shipments;

use std::sync::Arc;

use bytes::Bytes;

use crate::Context;
use crate::repair::{Delivery, Exchange, GcParticipant, HandoffScheduler};
use crate::replica::{CopyId, CopyRole, Refusal, Replica};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Dot, Time};
use ringkeep_base::settings::Durability;
use ringkeep_causality::encoding;
use ringkeep_engines::{Rejections, RequestChecks, check_kind};
use ringkeep_peers::no_cluster;
use ringkeep_ring::{BucketSettings, Kind, Topology};
use ringkeep_storage::{Batch, Lsn};
use ringkeep_wire::{GcRequest, Ingest, Response, Route};

/// Serves this node's copies to other members. The caller has checked who may ask, and has fetched the topology
/// of the request.
#[derive(Debug)]
pub struct ReplicaService {
    pub(crate) context: Context,
    pub(crate) checks: Arc<RequestChecks>,
    pub(crate) rejections: Arc<Rejections>,
    pub(crate) exchange: Exchange,
    pub(crate) scheduler: Arc<HandoffScheduler>,
    pub(crate) gc_participant: Arc<GcParticipant>,
}

impl ReplicaService {
    /// Whether this node serves a key as an owner, as a fallback, or not at all.
    #[must_use]
    pub fn role(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        route: Route,
    ) -> Option<CopyRole> {
        CopyRole::of(
            self.context.replica.number(),
            topology,
            route.partition,
            bucket,
            route.sloppy,
        )
    }

    /// Finds the copy that serves a replica's request. The sender must have listed this node as an owner, or
    /// as a fallback for a sloppy request. The error is the response to send.
    fn held(&self, route: Route, key: &[u8]) -> Result<(&Arc<Replica>, CopyId), Response> {
        let topology = self.checks.current(route)?;
        let bucket = topology.buckets.get(&route.bucket);
        let Some(bucket) = bucket else {
            self.rejections.report(
                "unknown_bucket",
                None,
                &format!("bucket number {}", route.bucket),
            );
            return Err(Response::NotOwner {
                epoch: topology.epoch,
            });
        };
        check_kind(bucket, Kind::Eventual).map_err(Response::Failed)?;
        let Some(role) = self.role(&topology, bucket, route) else {
            return Err(Response::NotOwner {
                epoch: topology.epoch,
            });
        };
        check_partition(&topology, route, key).map_err(Response::Failed)?;
        Ok((
            &self.context.replica,
            CopyId {
                partition: route.partition,
                role,
            },
        ))
    }

    /// Merges a record into this node's copy, and waits until it may be acknowledged.
    pub async fn apply(
        &self,
        route: Route,
        key: &Bytes,
        captured: Time,
        record: &Bytes,
    ) -> Result<Response> {
        self.checks.key(key)?;
        self.checks.record(record)?;
        let (replica, copy) = match self.held(route, key) {
            Ok(held) => held,
            Err(response) => return Ok(response),
        };
        self.check_disk()?;
        replica.prefetch(copy, route.bucket, key).await;
        let merged = loop {
            match replica.merge(copy, route.bucket, key, record, captured) {
                Ok(merged) => break merged,
                Err(refusal @ Refusal::Stale { now, .. }) => {
                    let reason = refusal.lease().err().map(|error| error.to_string());
                    self.rejections
                        .report("stale_record", None, &reason.unwrap_or_default());
                    return Ok(Response::StaleRecord { now });
                }
                Err(refusal) => Box::pin(self.context.lease.extend(refusal.lease()?)).await?,
            }
        };
        self.stored(merged.lsn).await?;
        Ok(self.applied(route, merged.winner))
    }

    /// Waits until a merged record may be acknowledged. Records that arrive together share a write to the log.
    async fn stored(&self, lsn: Lsn) -> Result<()> {
        let replica = &self.context.replica;
        if self.context.replica.engine().durability() == Durability::Sync {
            return replica
                .unsynced
                .wait(Some(lsn))
                .await
                .map_err(|error| error.maybe_applied_if(true));
        }
        tokio::task::yield_now().await;
        replica.unsynced.write_log(lsn)
    }

    /// The response to a stored record. It does not count if its partition has entered a
    /// later stage of its move.
    fn applied(&self, route: Route, winner: Dot) -> Response {
        if let Err(stale) = self.checks.current(route) {
            // A node that has copied the partition since may lack the record. The sender must send it
            // again under the new epoch.
            return stale;
        }
        let now = self.context.replica.clock.now();
        let ahead_ms = winner.time.unix_ms().saturating_sub(now.unix_ms());
        if ahead_ms > self.context.settings.tuning.clock_skew_ms {
            // A write is never dropped (decision 0045), but its clock does not advance other clocks.
            let reason = format!(
                "a record's time is {ahead_ms} ms ahead of this node's clock; the record is kept"
            );
            // Names no node: the writer may have copied the time from another node.
            self.rejections.report("record_clock", None, &reason);
        }
        Response::Applied { winner, now }
    }

    /// Refuses records while the disk hangs, because they would only fill the memory. Their sender keeps hints.
    fn check_disk(&self) -> Result<()> {
        let waits = || {
            self.context.replica.engine().durability() == Durability::Sync
                || self.context.replica.engine().is_behind()
        };
        if self.context.replica.engine().is_hanging() && waits() {
            return Err(Error::new(
                ErrorKind::Overloaded,
                "the disk does not answer",
            ));
        }
        Ok(())
    }

    /// Stores a batch of records in this node's copy as an owner.
    pub async fn ingest(&self, batch: &Ingest) -> Result<Response> {
        let route = Route {
            sloppy: false,
            ..batch.route
        };
        let Some((first, _)) = batch.records.first() else {
            return Err(Error::invalid("a batch without records"));
        };
        if let Err(response) = self.held(route, first) {
            return Ok(response);
        }
        let topology = self.context.source.current().ok_or_else(no_cluster)?;
        for (key, _) in &batch.records {
            self.checks.key(key)?;
            check_partition(&topology, route, key)?;
        }
        self.check_disk()?;
        // Leave the task that reads the connection, so that other requests do not wait for this one.
        tokio::task::yield_now().await;
        let confirmed = match self.exchange.ingest(batch).await? {
            Delivery::Stored(confirmed) => confirmed.into_iter().map(u8::from).collect(),
            Delivery::Stale(now) => {
                self.rejections.report(
                    "stale_record",
                    None,
                    "a batch of records was captured too long ago",
                );
                return Ok(Response::StaleRecord { now });
            }
        };
        let barrier = self
            .context
            .replica
            .engine()
            .apply(Batch::new().buffered())?;
        self.stored(barrier).await?;
        // A node that has copied the partition since may lack the records.
        Ok(match self.checks.current(route) {
            Ok(topology) => Response::Shipped {
                confirmed,
                epoch: topology.epoch,
                now: self.context.replica.clock.now(),
            },
            Err(stale) => stale,
        })
    }

    /// Reads a record, or only its hash unless it is wanted in `full`.
    pub async fn fetch(&self, route: Route, key: &Bytes, full: bool) -> Result<Response> {
        self.checks.key(key)?;
        let (replica, copy) = match self.held(route, key) {
            Ok(held) => held,
            Err(response) => return Ok(response),
        };
        replica.prefetch(copy, route.bucket, key).await;
        if !self.counts(replica, copy, route) {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "its copy is recovering: it may lack writes and is being compared with other owners",
            ));
        }
        // The capture time must be earlier than the read, however long this thread is paused in between.
        let now = replica.clock.now();
        let response = match replica.read(copy, route.bucket, key)? {
            record if full => Response::Record { record, now },
            record => {
                let hash = record
                    .map(|bytes| encoding::hash_of(&bytes))
                    .transpose()?
                    .map(|hash| hash.0);
                Response::Digest { hash, now }
            }
        };
        replica
            .unsynced
            .wait(replica.unsynced.of_key(route.bucket, key))
            .await?;
        if !self.counts(replica, copy, route) {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "its copy was damaged and is being replaced",
            ));
        }
        if let Err(stale) = self.checks.current(route) {
            // The copy may have been dropped in the meantime.
            return Ok(stale);
        }
        Ok(response)
    }

    /// Whether a copy counts towards read quorums. See `Coordinator::counts`.
    fn counts(&self, replica: &Replica, copy: CopyId, route: Route) -> bool {
        let topology = self.context.source.current();
        if replica.counts(copy) {
            return true;
        }
        let Some(topology) = topology else {
            return false;
        };
        let Some(settings) = topology.buckets.get(&route.bucket) else {
            return false;
        };
        copy.role == CopyRole::Owner
            && topology
                .replica_set(copy.partition, settings)
                .is_incoming(replica.number())
    }

    /// Answers a request to confirm settled keys, or carries out an order to collect them.
    pub async fn collect(&self, request: GcRequest) -> Result<Response> {
        self.gc_participant.answer(&request).await
    }
}

fn check_partition(topology: &Topology, route: Route, key: &[u8]) -> Result<()> {
    if topology.partition_of(route.bucket, key) != route.partition {
        return Err(Error::invalid(format!(
            "the key does not lie in partition {}",
            route.partition
        )));
    }
    Ok(())
}
