//! Transfers whole copies page by page: a new owner pulls them, and a former owner or a fallback hands them over.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;

use bytes::Bytes;

use super::exchange::{Exchange, Exchanged, Position};
use crate::replica::PendingFetch;
use crate::replica::Table;
use crate::replica::{CopyId, PageQuery};
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time};
use ringkeep_causality::encoding;
use ringkeep_peers::current;
use ringkeep_ring::Topology;
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::{PageItem, PageRequest, Request, Response, position};

/// Records per page.
const PAGE_ITEMS: u32 = 256;
/// Most bytes per page: enough to make the round trip worthwhile, few enough not to delay other requests.
const PAGE_BYTES: u32 = 128 << 10;

/// The records of a peer's page that this node owns.
struct PulledPage<'a> {
    items: Vec<PageItem>,
    /// Its last position, if more follow.
    last: Option<Position>,
    pending: PendingFetch<'a>,
}

impl Exchange {
    /// Copies a partition of which this node has little or nothing. Only one call for a partition may run at a time.
    ///
    /// # Errors
    /// The error of the first request that failed. Records that were stored before it stay.
    pub(super) async fn copy(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let pulled = self.pull_tables(partition, peer, exchanged).await;
        let has_tables = self.context.replica.end_tables(partition);
        pulled?;
        if has_tables {
            exchanged.add(self.run(partition, peer).await?);
        }
        Ok(())
    }

    async fn pull_tables(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let replica = &self.context.replica;
        let mut table = None::<Table>;
        let mut after = None;
        loop {
            let PulledPage {
                items,
                last,
                pending,
            } = self
                .pull_page(partition, peer, None, after, exchanged)
                .await?;
            for items in items.chunk_by(|a, b| a.bucket == b.bucket) {
                let Some(first) = items.first() else { continue };
                let goes_on = last
                    .as_ref()
                    .is_some_and(|(bucket, _)| *bucket == first.bucket);
                if table.is_none() && goes_on {
                    table = replica.begin_table(partition, first.bucket);
                }
                match &mut table {
                    Some(table) if table.bucket == first.bucket => {
                        self.extend_table(table, peer, items, &pending, exchanged)
                            .await?;
                    }
                    _ => {
                        self.merge_all(partition, peer, items, &pending, exchanged)
                            .await?;
                    }
                }
            }
            // Only between pages, because a page would become stale meanwhile.
            drop(pending);
            let has_ended = |table: &mut Table| {
                table.writer.is_full()
                    || last
                        .as_ref()
                        .is_none_or(|(bucket, _)| *bucket != table.bucket)
            };
            if let Some(table) = table.take_if(has_ended) {
                table.writer.finish().await?;
            }
            if last.is_none() {
                return Ok(());
            }
            after = last;
        }
    }

    /// Pulls and merges a peer's records of one bucket in a partition that this node owns.
    ///
    /// # Errors
    /// The error of the first request that failed. Records merged before it stay merged.
    pub(super) async fn pull_pages(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        bucket: BucketId,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let mut after = None;
        loop {
            let PulledPage {
                items,
                last,
                pending,
            } = self
                .pull_page(partition, peer, Some(bucket), after, exchanged)
                .await?;
            self.merge_all(partition, peer, &items, &pending, exchanged)
                .await?;
            if last.is_none() {
                return Ok(());
            }
            after = last;
        }
    }

    /// Pulls the records after a position: those of one bucket, or of all.
    async fn pull_page(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        bucket: Option<BucketId>,
        after: Option<Position>,
        exchanged: &mut Exchanged,
    ) -> Result<PulledPage<'_>> {
        let topology = self.topology()?;
        // Spends nothing, but waits for the bytes of the last page.
        self.wait_for_rate_limit(peer, 0).await;
        let pending = self
            .context
            .replica
            .locks
            .begin_fetches(self.context.replica.clock.now());
        let request = PageRequest {
            bucket,
            records: true,
            ..page_request(&topology, partition, after.as_ref())
        };
        let (mut items, last) = self.ask_page(peer, request, exchanged).await?;
        exchanged.compared += items.len() as u64;
        let owned = self.shared(&topology, partition, self.context.replica.number());
        items.retain(|item| {
            owned.contains(&item.bucket)
                && topology.partition_of(item.bucket, &item.key) == partition
        });
        Ok(PulledPage {
            items,
            last,
            pending,
        })
    }

    /// Sends a copy of this node, or one bucket of it, to an owner. Records that the owner has are skipped. On
    /// success the owner has confirmed every record that the copy held at the start. Returns the number of
    /// records sent.
    ///
    /// # Errors
    /// The error of the first request that failed. Records sent before it stay there.
    pub async fn hand_over(
        &self,
        copy: CopyId,
        bucket: Option<BucketId>,
        owner: NodeNumber,
    ) -> Result<u64> {
        let mut exchanged = Exchanged::default();
        let mut after = None;
        loop {
            let began = self.context.env.now();
            let query = PageQuery {
                bucket,
                ..PageQuery::of(copy, after, PAGE_ITEMS as usize, PAGE_BYTES as usize)
            };
            let page = self.context.replica.page(&query)?;
            let mut ours = Vec::with_capacity(page.items.len());
            for item in page.items {
                let hash = encoding::hash_of(&item.record)?;
                ours.push(((item.bucket, item.key), hash.0.to_be_bytes()));
            }
            self.rest(began).await;
            let Some((first, _)) = ours.first() else {
                return Ok(exchanged.pushed);
            };
            // Start at this copy's first key; earlier keys of the owner do not matter.
            let request = page_request(&*self.topology()?, copy.partition, Some(first));
            let request = PageRequest {
                bucket,
                inclusive: true,
                ..request
            };
            let (theirs, their_last) = self.ask_page(owner, request, &mut exchanged).await?;
            let theirs: BTreeMap<Position, Bytes> = theirs
                .into_iter()
                .map(|item| ((item.bucket, item.key), item.content))
                .collect_map();
            // The last position that both pages cover, or `None` for the end.
            let our_last = if page.more {
                ours.last().map(|(last, _)| last.clone())
            } else {
                None
            };
            after = match (our_last, their_last) {
                (Some(our_last), Some(their_last)) => Some(our_last.min(their_last)),
                (last, None) | (None, last) => last,
            };
            let topology = self.topology()?;
            let is_lacking = |(position, hash): &(Position, [u8; 16])| {
                let (bucket, _) = position;
                let owns = |settings| topology.owners(copy.partition, settings).contains(&owner);
                after.as_ref().is_none_or(|last| position <= last)
                    && topology.buckets.get(bucket).is_some_and(owns)
                    && theirs
                        .get(position)
                        .is_none_or(|theirs| theirs[..] != hash[..])
            };
            // `None` passes no hash of the owner's record to `push`, because the filter has already compared them.
            let lacking: Vec<_> = ours
                .into_iter()
                .filter(is_lacking)
                .map(|(position, _)| (position, None))
                .collect();
            self.push(copy, owner, &lacking, &mut exchanged).await?;
            if exchanged.left_out > 0 {
                // The owner ignores this record during the collection. If the collection fails, it accepts
                // the record in a later round.
                let text =
                    format!("n{owner} has just removed a deleted key that this node still stores");
                return Err(Error::new(ErrorKind::QuorumUnavailable, text));
            }
            if after.is_none() {
                return Ok(exchanged.pushed);
            }
        }
    }

    /// Returns the items of a peer's page, and its last position if more follow.
    async fn ask_page(
        &self,
        peer: NodeNumber,
        request: PageRequest,
        exchanged: &mut Exchanged,
    ) -> Result<(Vec<PageItem>, Option<Position>)> {
        let from = request.after.clone();
        let inclusive = request.inclusive;
        let Response::Page {
            items,
            more,
            counts: counts_in_quorums,
            ..
        } = self.ask(peer, Request::Page(request), exchanged).await?
        else {
            return Err(Error::corrupt("unexpected answer to a request for a page"));
        };
        if !counts_in_quorums {
            exchanged.unsound += 1;
        }
        let last = if more {
            items.last().map(|item| (item.bucket, item.key.clone()))
        } else {
            None
        };
        let reached = last.as_ref().map(|(bucket, key)| position(*bucket, key));
        if more && !reached.is_some_and(|reached| reached > from || inclusive && reached == from) {
            return Err(Error::corrupt("a page that makes no progress"));
        }
        Ok((items, last))
    }

    /// Merges this node's fallback copy of a partition into its own copy and syncs it to disk. Used when a
    /// fallback node becomes an owner. Returns the number of records merged.
    ///
    /// # Errors
    /// Errors of the engine.
    pub async fn keep(&self, partition: PartitionId) -> Result<u64> {
        let mut kept = 0;
        let mut after = None;
        loop {
            let topology = current(self.context.source.as_ref())?;
            let read = self.context.replica.clock.now();
            let copy = CopyId::fallback(partition);
            let query = PageQuery::of(copy, after, PAGE_ITEMS as usize, PAGE_BYTES as usize);
            let page = self.context.replica.page(&query)?;
            after = page
                .items
                .last()
                .map(|item| (item.bucket, item.key.clone()));
            for item in page.items {
                let owns = topology.buckets.get(&item.bucket).is_some_and(|settings| {
                    topology
                        .owners(partition, settings)
                        .contains(&self.context.replica.number())
                });
                if owns {
                    self.take_over(partition, item.bucket, &item.key, &item.record, read)
                        .await?;
                    kept += 1;
                }
            }
            if !page.more {
                let engine: &dyn Engine = self.context.replica.engine().as_ref();
                let barrier = engine.apply(Batch::new())?;
                engine.synced(barrier).await?;
                return Ok(kept);
            }
        }
    }

    /// Merges one record into this node's own copy. Extends the lease of the clock if the merge needs that.
    /// Fails if `since`, the time at which the record was read, is too long ago.
    async fn take_over(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        key: &[u8],
        record: &Bytes,
        since: Time,
    ) -> Result<()> {
        loop {
            match self
                .context
                .replica
                .merge(partition, bucket, key, record, since)
            {
                Ok(_) => return Ok(()),
                Err(refusal) => self.context.lease.extend(refusal.lease()?).await?,
            }
        }
    }
}

/// Asks for the hashes of all buckets of a partition, after a position.
fn page_request(
    topology: &Topology,
    partition: PartitionId,
    after: Option<&Position>,
) -> PageRequest {
    PageRequest {
        epoch: topology.epoch,
        partition: Some(partition),
        after: after
            .map(|(bucket, key)| position(*bucket, key))
            .unwrap_or_default(),
        items_max: PAGE_ITEMS,
        bytes_max: PAGE_BYTES,
        ..PageRequest::default()
    }
}
