//! Lists records or hashes for peers, page by page: of one copy for a move, or
//! of all copies for a scan.

use bytes::Bytes;

use super::ReplicaService;
use crate::replica::{CopySet, PageQuery, ReplicaItem};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_causality::encoding;
use ringkeep_engines::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX};
use ringkeep_wire::{PageItem, PageRequest, Response};

impl ReplicaService {
    /// Answers a request for a page.
    pub async fn page(&self, request: PageRequest) -> Result<Response> {
        let PageRequest {
            epoch,
            partition,
            bucket,
            after,
            inclusive,
            end,
            prefix,
            ..
        } = request;
        let PageRequest {
            items_max,
            bytes_max,
            records,
            sloppy,
            ..
        } = request;
        if let Some(stale) = self.checks.stale(epoch, partition) {
            return Ok(stale);
        }
        if partition.is_some()
            && self
                .context
                .source
                .current()
                .is_some_and(|topology| topology.epoch < epoch)
        {
            // The sender relies on this node having confirmed its epoch.
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                format!("it is behind epoch {epoch}"),
            ));
        }
        let replica = &self.context.replica;
        let is_whole = || bucket.is_some_and(|bucket| !self.context.may_lack_writes(bucket));
        if partition.is_none() && !is_whole() {
            let text = "copies of this node are recovering and cannot be listed yet";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let copies = match partition {
            Some(partition) => CopySet::One(partition.into()),
            None => self.scanned(bucket, &prefix, sloppy),
        };
        let query = PageQuery {
            copies,
            bucket,
            after: split_position(&after)?,
            inclusive,
            prefix,
            end,
            items_max: items_max.clamp(1, PAGE_ITEMS_MAX) as usize,
            bytes_max: bytes_max.clamp(1, PAGE_BYTES_MAX) as usize,
        };
        // Read before the listing: if the copy recovers in between, it is reported as not recovered.
        let counts = match partition {
            Some(partition) => replica.counts(partition),
            None => true,
        };
        let began = self.context.env.now();
        let page = match partition {
            Some(_) => replica.page_in_pieces(&query).await?,
            None => replica.page_of_scan(&query, is_whole).await?,
        };
        if partition.is_some() {
            // Only repair lists a single partition.
            self.context.throttle.rest(began).await;
        } else {
            // Clients see these records, so they must be durable.
            replica.unsynced.wait(replica.unsynced.of_all()).await?;
        }
        if let Some(stale) = self.checks.stale(epoch, partition) {
            // The copy may have been dropped during the listing.
            return Ok(stale);
        }
        let items = page
            .items
            .into_iter()
            .map(|item| page_item(item, records))
            .collect::<Result<_>>()?;
        Ok(Response::Page {
            items,
            more: page.more,
            counts,
            now: replica.clock.now(),
        })
    }

    /// The copies that can have the keys of a scan.
    fn scanned(&self, bucket: Option<BucketId>, prefix: &[u8], sloppy: bool) -> CopySet {
        if sloppy {
            return CopySet::All;
        }
        let topology = self.context.source.current();
        match topology.and_then(|topology| topology.partition_of_prefix(bucket?, prefix)) {
            Some(partition) => CopySet::One(partition.into()),
            None => CopySet::Owned,
        }
    }
}

fn page_item(item: ReplicaItem, records: bool) -> Result<PageItem> {
    let content = if records {
        item.record
    } else {
        Bytes::copy_from_slice(&encoding::hash_of(&item.record)?.0.to_be_bytes())
    };
    Ok(PageItem {
        bucket: item.bucket,
        partition: item.partition,
        key: item.key,
        content,
    })
}

/// Parses a position in a copy: four bytes of bucket number, then the key. Empty means the beginning.
fn split_position(position: &Bytes) -> Result<Option<(BucketId, Bytes)>> {
    if position.is_empty() {
        return Ok(None);
    }
    match position.split_first_chunk::<4>() {
        Some((bucket, _)) => Ok(Some((
            BucketId(u32::from_be_bytes(*bucket)),
            position.slice(4..),
        ))),
        None => Err(Error::invalid("a position of fewer than 4 bytes")),
    }
}
