//! Copies a whole partition, or a bucket of it, page by page. For a new copy, where a comparison would list
//! every key anyway.

use bytes::Bytes;

use super::exchange::{Exchange, Exchanged, Position};
use crate::replica::{CopyId, PageQuery};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_peers::current;
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::{PageRequest, Request, Response, position};

/// Records per page.
const PAGE_ITEMS: u32 = 256;
/// Most bytes per page: enough to make the round trip worthwhile, few enough not to delay other requests.
const PAGE_BYTES: u32 = 128 << 10;

impl Exchange {
    /// Pulls and merges a peer's records of a partition that this node owns: those of one bucket, or of all.
    ///
    /// # Errors
    /// The error of the first request that failed. Records merged before it stay merged.
    pub(super) async fn pull_pages(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        bucket: Option<BucketId>,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let mut after: Option<Position> = None;
        loop {
            let topology = self.topology()?;
            self.wait_for_rate_limit(peer, 0).await;
            let pending = self.context.replica.begin_fetches();
            let request = Request::Page(PageRequest {
                epoch: topology.epoch,
                trace: TraceId::default(),
                partition: Some(partition),
                bucket,
                after: after.as_ref().map(|(bucket, key)| position(*bucket, key)).unwrap_or_default(),
                inclusive: false,
                end: Bytes::new(),
                prefix: Bytes::new(),
                items_max: PAGE_ITEMS,
                bytes_max: PAGE_BYTES,
                records: true,
                sloppy: false,
                counts: false,
            });
            let Response::Page { mut items, more, counts, .. } = self.ask(peer, request, exchanged).await?
            else {
                return Err(Error::corrupt("unexpected answer to a request for a page"));
            };
            exchanged.unsound += u64::from(!counts);
            let last = items.last().map(|item| (item.bucket, item.key.clone()));
            if more && (last.is_none() || last <= after) {
                return Err(Error::corrupt("a page that makes no progress"));
            }
            exchanged.compared += items.len() as u64;
            let owned = self.shared(&topology, partition, self.context.replica.number());
            items.retain(|item| {
                owned.contains(&item.bucket) && topology.partition_of(item.bucket, &item.key) == partition
            });
            self.merge_all(partition, peer, &items, &pending, exchanged).await?;
            if !more {
                return Ok(());
            }
            after = last;
        }
    }

    /// Merges this node's fallback copy of a partition into its own copy and syncs it to disk. Used when a
    /// fallback node becomes an owner. Returns the number of records merged.
    ///
    /// # Errors
    /// Errors of the engine.
    pub async fn keep(&self, partition: PartitionId) -> Result<u64> {
        let (mut kept, mut after) = (0, None);
        loop {
            let topology = current(self.context.source.as_ref())?;
            let read = self.context.replica.now();
            let copy = CopyId::fallback(partition);
            let query = PageQuery::of(copy, after, PAGE_ITEMS as usize, PAGE_BYTES as usize);
            let page = self.context.replica.page(&query)?;
            after = page.items.last().map(|item| (item.bucket, item.key.clone()));
            for item in page.items {
                let owns = topology.buckets.get(&item.bucket).is_some_and(|settings| {
                    topology.owners(partition, settings).contains(&self.context.replica.number())
                });
                if owns {
                    self.take_over(partition, item.bucket, &item.key, &item.record, read).await?;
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

    async fn take_over(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        key: &[u8],
        record: &Bytes,
        since: Time,
    ) -> Result<()> {
        loop {
            match self.context.replica.merge(partition, bucket, key, record, since) {
                Ok(_) => return Ok(()),
                Err(refusal) => self.context.lease.extend(refusal.lease()?).await?,
            }
        }
    }
}
