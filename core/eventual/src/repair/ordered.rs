//! Exchange by ordered listing: both owners list their keys with record hashes, page by page. It works
//! without Merkle trees but costs as much as the copies hold. Also hands over whole copies, such as fallback
//! copies.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::exchange::{Exchange, Exchanged, Position};
use crate::replica::{CopyId, PageQuery};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, TraceId};
use ringkeep_causality::encoding;
use ringkeep_wire::{PageRequest, Request, Response, position};

/// Keys per page: enough to make the round trip worthwhile, few enough not to delay other requests.
const PAGE_ITEMS: u32 = 256;
/// Most bytes of records read for one page.
const PAGE_BYTES: u32 = 256 << 10;

/// Keys of a page with their record hashes.
type Hashes = BTreeMap<Position, u128>;

/// One side's page. `bound` is the last position that it covers, or `None` for the end.
struct Side {
    hashes: Hashes,
    bound: Option<Position>,
    counts: bool,
}

impl Exchange {
    pub(super) async fn by_order(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let mut from: Option<Position> = None;
        loop {
            let theirs = self.list_there((partition, None), peer, from.as_ref(), false, exchanged).await?;
            exchanged.unsound += u64::from(!theirs.counts);
            let began = self.context.env.now();
            let ours = self.list_here(partition.into(), None, from.as_ref())?;
            let bound = nearer(&theirs, &ours);
            let topology = self.topology()?;
            let shared = self.shared(&topology, partition, peer);
            let within = |position: &Position| bound.as_ref().is_none_or(|bound| position <= bound);
            let mut keys: Vec<Position> =
                theirs.hashes.keys().chain(ours.hashes.keys()).filter(|key| within(key)).cloned().collect();
            keys.sort();
            keys.dedup();
            exchanged.compared += keys.len() as u64;
            self.rest(began).await;
            keys.retain(|key| theirs.hashes.get(key) != ours.hashes.get(key) && shared.contains(&key.0));
            let differing =
                keys.into_iter().map(|key| (theirs.hashes.contains_key(&key), key)).collect::<Vec<_>>();
            self.mend(partition, peer, &differing, exchanged).await?;
            match bound {
                Some(bound) => from = Some(bound),
                None => return Ok(()),
            }
        }
    }

    /// Sends this node's fallback copy of a partition to an owner. On success the owner has confirmed every
    /// record that the copy held at the start. Returns the number of records sent.
    ///
    /// # Errors
    /// The error of the first request that failed. Records sent before it stay there.
    pub async fn hand_over(&self, partition: PartitionId, owner: NodeNumber) -> Result<u64> {
        self.hand_over_copy(CopyId::fallback(partition), None, owner).await
    }

    /// Like `hand_over`, for any copy, or for one bucket of it.
    ///
    /// # Errors
    /// See `hand_over`.
    pub async fn hand_over_copy(
        &self,
        copy: CopyId,
        bucket: Option<BucketId>,
        owner: NodeNumber,
    ) -> Result<u64> {
        let partition = copy.partition;
        let mut exchanged = Exchanged::default();
        let mut from: Option<Position> = None;
        loop {
            let began = self.context.env.now();
            let ours = self.list_here(copy, bucket, from.as_ref())?;
            self.rest(began).await;
            let Some(first) = ours.hashes.keys().next() else { return Ok(exchanged.pushed) };
            // Start at this copy's first key; earlier keys of the owner do not matter.
            let there = (partition, bucket);
            let theirs = self.list_there(there, owner, Some(first), true, &mut exchanged).await?;
            let bound = nearer(&theirs, &ours);
            let topology = self.topology()?;
            let within = |position: &Position| bound.as_ref().is_none_or(|bound| position <= bound);
            let lacking = ours.hashes.iter().filter(|(position, hash)| {
                let settings = topology.buckets.get(&position.0);
                let owns =
                    settings.is_some_and(|settings| topology.owners(partition, settings).contains(&owner));
                within(position) && owns && theirs.hashes.get(*position) != Some(*hash)
            });
            let lacking: Vec<_> = lacking.map(|(position, _)| (position.clone(), None)).collect();
            self.push(copy, owner, &lacking, &mut exchanged).await?;
            if exchanged.left_out > 0 {
                // The owner ignores this record during the collection. If the collection fails, it accepts
                // the record in a later round.
                let text = format!("n{owner} has just removed a deleted key that this node still stores");
                return Err(Error::new(ErrorKind::QuorumUnavailable, text));
            }
            match bound {
                Some(bound) => from = Some(bound),
                None => return Ok(exchanged.pushed),
            }
        }
    }

    fn list_here(&self, copy: CopyId, bucket: Option<BucketId>, from: Option<&Position>) -> Result<Side> {
        let query = PageQuery::of(copy, from.cloned(), PAGE_ITEMS as usize, PAGE_BYTES as usize);
        let query = PageQuery { bucket, ..query };
        let page = self.context.replica.page(&query)?;
        let last = page.items.last().map(|item| (item.bucket, item.key.clone()));
        let mut hashes = Hashes::new();
        for item in page.items {
            hashes.insert((item.bucket, item.key), encoding::hash_of(&item.record)?.0);
        }
        Ok(Side { hashes, bound: last.filter(|_| page.more), counts: self.context.replica.counts(copy) })
    }

    async fn list_there(
        &self,
        (partition, bucket): (PartitionId, Option<BucketId>),
        peer: NodeNumber,
        from: Option<&Position>,
        inclusive: bool,
        exchanged: &mut Exchanged,
    ) -> Result<Side> {
        let request = Request::Page(PageRequest {
            epoch: self.topology()?.epoch,
            trace: TraceId::default(),
            partition: Some(partition),
            bucket,
            after: from.map(|(bucket, key)| position(*bucket, key)).unwrap_or_default(),
            inclusive,
            end: Bytes::new(),
            prefix: Bytes::new(),
            items_max: PAGE_ITEMS,
            bytes_max: PAGE_BYTES,
            records: false,
            sloppy: false,
            counts: !inclusive && self.context.replica.counts(partition),
        });
        let Response::Page { items, more, counts, .. } = self.ask(peer, request, exchanged).await? else {
            return Err(Error::corrupt("unexpected answer to a request for a page"));
        };
        let last = items.last().map(|item| (item.bucket, item.key.clone()));
        let goes_on = |last: &Position| from.is_none_or(|from| last > from || (inclusive && last == from));
        if more && !last.as_ref().is_some_and(goes_on) {
            return Err(Error::corrupt("a page that makes no progress"));
        }
        let mut hashes = Hashes::new();
        for item in items {
            let hash: [u8; 16] = item
                .content
                .as_ref()
                .try_into()
                .map_err(|_| Error::corrupt(format!("a hash of {} bytes", item.content.len())))?;
            hashes.insert((item.bucket, item.key), u128::from_be_bytes(hash));
        }
        Ok(Side { hashes, bound: last.filter(|_| more), counts })
    }
}

/// The last position that both pages cover, or `None` for the end.
fn nearer(a: &Side, b: &Side) -> Option<Position> {
    match (&a.bound, &b.bound) {
        (Some(a), Some(b)) => Some(a.min(b).clone()),
        (Some(bound), None) | (None, Some(bound)) => Some(bound.clone()),
        (None, None) => None,
    }
}
