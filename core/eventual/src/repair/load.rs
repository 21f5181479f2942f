//! Merges records of the archive into the copies of a shard that has lost a majority of its owners. The archive is one
//! more replica, so a record that arrives late or twice does no harm.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};

use super::exchange::Exchange;
use super::ingest::{BATCH_RECORDS, Batcher, Delivery};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{NodeNumber, TraceId};
use ringkeep_peers::{current, gone};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::{Ingest, Request, Response, Route};

/// A record in the archive.
#[derive(Debug)]
pub struct ArchivedRecord {
    /// Its key.
    pub key: Bytes,
    /// The encoded record.
    pub record: Bytes,
    /// Whether an earlier cluster has written it. This one has loaded its values under new versions, so it counts only
    /// if no owner has the key.
    pub is_inherited: bool,
}

impl Exchange {
    /// Stores records, in the order of their keys, on a majority of a shard's owners.
    ///
    /// # Errors
    /// `QuorumUnavailable` if too few owners answer, or if the owners change. It can be repeated.
    pub async fn load(&self, shard: ShardId, records: &[ArchivedRecord]) -> Result<()> {
        let topology = current(self.context.source.as_ref())?;
        let bucket = topology
            .buckets
            .get(&shard.bucket)
            .ok_or_else(|| gone(shard.bucket))?;
        let route = Route {
            bucket: shard.bucket,
            partition: shard.partition,
            epoch: topology.epoch,
            sloppy: false,
            trace: TraceId::default(),
        };
        let owners = topology.leaders(shard.partition, bucket);
        for chunk in records.chunks(BATCH_RECORDS) {
            let lookups = chunk
                .iter()
                .map(|archived| self.is_needed(archived, &owners, route));
            let needs = try_join_all(lookups).await?;
            let mut batcher = Batcher::default();
            let now = self.context.replica.clock.now();
            for (archived, _) in chunk.iter().zip(needs).filter(|(_, is_needed)| *is_needed) {
                if let Some(batch) =
                    batcher.add(route, now, archived.key.clone(), archived.record.clone())
                {
                    self.deliver_to_owners(&topology, bucket, batch).await?;
                }
            }
            if let Some(batch) = batcher.finish() {
                self.deliver_to_owners(&topology, bucket, batch).await?;
            }
        }
        // A new owner may have copied the shard before these records came.
        let now = current(self.context.source.as_ref())?;
        if now.changed_at(shard.partition) > topology.epoch {
            return Err(unavailable(route));
        }
        Ok(())
    }

    async fn is_needed(
        &self,
        archived: &ArchivedRecord,
        owners: &[NodeNumber],
        route: Route,
    ) -> Result<bool> {
        if !archived.is_inherited {
            return Ok(true);
        }
        for owner in owners {
            if self.has_key(*owner, route, &archived.key).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn has_key(&self, owner: NodeNumber, route: Route, key: &Bytes) -> Result<bool> {
        let replica = &self.context.replica;
        if owner == replica.number() {
            return Ok(replica.read(route.partition, route.bucket, key)?.is_some());
        }
        let fetch = Request::Fetch {
            route,
            key: key.clone(),
            full: false,
        };
        match self.call(owner, fetch).await? {
            Response::Digest { hash, .. } => Ok(hash.is_some()),
            _ => Err(Error::corrupt(
                "unexpected answer to a request for a digest",
            )),
        }
    }

    async fn deliver_to_owners(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        batch: Ingest,
    ) -> Result<()> {
        let route = batch.route;
        let mut owners = topology.owners(route.partition, bucket);
        owners.retain(|owner| !topology.is_removed(*owner));
        let deliveries = join_all(
            owners
                .iter()
                .map(|owner| self.deliver(*owner, batch.clone())),
        )
        .await;
        let mut stored = BTreeSet::new();
        for (owner, delivery) in owners.iter().zip(deliveries) {
            if let Ok(Delivery::Stored(_)) = delivery {
                stored.insert(*owner);
            }
        }
        let sets = topology.replica_set(route.partition, bucket).sets();
        let is_met = sets
            .iter()
            .all(|set| topology.is_met(set, &|owner| stored.contains(&owner)));
        if stored.is_empty() || !is_met {
            return Err(unavailable(route));
        }
        Ok(())
    }
}

fn unavailable(route: Route) -> Error {
    let text = format!(
        "the new owners of partition {} have not taken over yet",
        route.partition
    );
    Error::new(ErrorKind::QuorumUnavailable, text)
}
