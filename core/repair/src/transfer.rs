//! Moves records between two copies: pulls and merges them in batches, and pushes many at a time with a
//! confirmation for each. Every record carries the time at which it was read. If the receiver finds it stale,
//! it is read and sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::exchange::{Exchange, Exchanged, Position, RECORD_BYTES_MIN};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_replica::merkle::Region;
use ringkeep_replica::{CopyId, PendingFetch, Replica, is_left_out};
use ringkeep_wire::merkle::MerkleRequest;
use ringkeep_wire::{HEADER_BYTES, PageItem, Request, Response, Route};

/// Records per pull: few enough that reading them does not delay other requests.
const PULL_KEYS: usize = 64;
/// Most bytes of records in one response.
const PULL_BYTES: u32 = 1 << 20;
/// Records merged before other tasks get a turn.
const MERGED_MAX: usize = 48;
/// Bytes of an `Apply` request beside key and record.
const APPLY_BYTES: usize = HEADER_BYTES + 29;

/// State of the pushes in flight to one owner.
#[derive(Debug, Default)]
struct Pushed {
    sent: u64,
    stale: Vec<(Position, Option<Bytes>)>,
    /// The latest clock that the owner reported.
    heard: Time,
    failed: Option<Error>,
    /// Records that the owner ignored because it had just collected them.
    left_out: u64,
}

impl Exchange {
    /// Repairs keys whose records may differ. The flag says whether the peer has a record of the key.
    pub(super) async fn mend(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        keys: &[(bool, Position)],
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        for keys in keys.chunks(PULL_KEYS) {
            let mut theirs = BTreeMap::new();
            for one in keys.chunk_by(|(_, (a, _)), (_, (b, _))| a == b) {
                let Some((_, (bucket, _))) = one.first() else { continue };
                let there = one.iter().filter(|(there, _)| *there).map(|(_, (_, key))| key.clone()).collect();
                theirs.extend(self.pull(partition, peer, *bucket, there, exchanged).await?);
            }
            let push = keys.iter().map(|(_, position)| (position.clone(), theirs.remove(position))).collect();
            self.push(partition.into(), peer, push, exchanged).await?;
        }
        Ok(())
    }

    /// Pulls and merges records that the peer has, and returns them. The keys must be sorted.
    async fn pull(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        bucket: BucketId,
        mut keys: Vec<Bytes>,
        exchanged: &mut Exchanged,
    ) -> Result<BTreeMap<Position, Bytes>> {
        let mut fetched = BTreeMap::new();
        while !keys.is_empty() {
            let epoch = self.topology()?.epoch;
            self.wait_for_rate_limit(peer, 0).await;
            let pending = self.context.replica.begin_fetches();
            let request = MerkleRequest::Records {
                epoch,
                partition,
                bucket,
                bytes_max: PULL_BYTES,
                keys: keys.clone(),
            };
            let reply = self.ask(peer, Request::Merkle(request), exchanged).await?;
            let Response::Page { items, more, counts, .. } = reply else {
                return Err(Error::corrupt("unexpected answer to a request for records"));
            };
            exchanged.unsound += u64::from(!counts);
            let asked_for =
                items.iter().all(|item| item.bucket == bucket && keys.binary_search(&item.key).is_ok());
            let last = items.last().map(|item| item.key.clone());
            if !asked_for || (more && last.is_none()) {
                return Err(Error::corrupt("records that were not asked for"));
            }
            self.merge_all(partition, peer, &items, &pending, exchanged).await?;
            fetched.extend(items.into_iter().map(|item| ((bucket, item.key), item.content)));
            match last.filter(|_| more) {
                Some(last) => keys.retain(|key| *key > last),
                None => keys.clear(),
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
        let (everything, mut after) = (BTreeSet::from([Region::WHOLE]), Bytes::new());
        loop {
            let page = self.context.replica.region_page(partition, bucket, &everything, &after)?;
            exchanged.compared += page.keys.len() as u64;
            let keys = page.keys.into_iter().map(|(key, _)| ((bucket, key), None)).collect();
            self.push(partition.into(), peer, keys, exchanged).await?;
            match page.until {
                Some(last) => after = last,
                None => return Ok(()),
            }
        }
    }

    /// Merges records from a peer within the rate limits.
    pub(super) async fn merge_all(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        items: &[PageItem],
        pending: &PendingFetch<'_>,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let replica = &self.context.replica;
        for items in items.chunks(MERGED_MAX) {
            let began = self.context.env.now();
            while let Err(refusal) = replica.merge_all_fetched(partition, items, pending) {
                self.context.lease.extend(refusal.lease()?).await?;
            }
            exchanged.pulled += items.len() as u64;
            let size = |item: &PageItem| (item.key.len() + item.content.len()).max(RECORD_BYTES_MIN);
            let bytes = items.iter().map(size).sum();
            // Between data centres only the next request waits. If merging waited, the fetched records would
            // become stale.
            let _before_the_next = self.spend_with(peer, bytes);
            self.rest(began).await;
        }
        Ok(())
    }

    /// Pushes a copy's records of these keys to an owner, which merges them. Each key comes with the peer's
    /// record if it is known; equal records are skipped. On success the owner has confirmed all others,
    /// except those counted as `left_out`.
    pub(super) async fn push(
        &self,
        copy: CopyId,
        peer: NodeNumber,
        mut keys: Vec<(Position, Option<Bytes>)>,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let mut heard = Time::default();
        while !keys.is_empty() {
            let pushed = Arc::new(Mutex::new(Pushed { heard, ..Pushed::default() }));
            let window = Arc::new(Semaphore::new(self.window as usize));
            let sent = self.push_once(copy, peer, keys, &window, &pushed, exchanged).await;
            // Wait for all answers: each one returns its permit.
            let _landed = window.acquire_many(self.window).await;
            let mut pushed = std::mem::take(&mut *pushed.lock());
            exchanged.pushed += pushed.sent;
            exchanged.left_out += pushed.left_out;
            if let Some(error) = sent.err().or(pushed.failed.take()) {
                return Err(error);
            }
            if !pushed.stale.is_empty() && pushed.heard <= heard {
                return Err(Error::corrupt("a member refused a record as too old, against its own clock"));
            }
            (keys, heard) = (pushed.stale, pushed.heard);
        }
        Ok(())
    }

    async fn push_once(
        &self,
        copy: CopyId,
        peer: NodeNumber,
        keys: Vec<(Position, Option<Bytes>)>,
        window: &Arc<Semaphore>,
        pushed: &Arc<Mutex<Pushed>>,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let epoch = self.topology()?.epoch;
        for ((bucket, key), theirs) in keys {
            let Ok(permit) = Arc::clone(window).acquire_owned().await else { break };
            let heard = {
                let pushed = pushed.lock();
                if pushed.failed.is_some() {
                    break;
                }
                pushed.heard
            };
            let began = self.context.env.now();
            // Read right before sending, so that the record is as recent as its timestamp says.
            let captured = self.context.replica.capture(heard);
            let Some(ours) = self.context.replica.read(copy, bucket, &key)? else { continue };
            if theirs.as_ref() == Some(&ours) {
                continue;
            }
            let bytes = key.len() + ours.len();
            exchanged.bytes += (bytes + APPLY_BYTES) as u64;
            let route =
                Route { bucket, partition: copy.partition, epoch, sloppy: false, trace: TraceId::default() };
            let apply = Request::Apply { route, key: key.clone(), captured, record: ours.clone() };
            let (pushed, replica) = (Arc::clone(pushed), Arc::clone(&self.context.replica));
            let done = Box::new(move |reply| {
                pushed.lock().take(&replica, ((bucket, key), theirs), &ours, reply);
                drop(permit);
            });
            self.context.peers.submit(peer, apply, self.context.env.deadline(self.peer_timeout), done);
            self.rest(began).await;
            self.wait_for_rate_limit(peer, bytes.max(RECORD_BYTES_MIN)).await;
        }
        Ok(())
    }
}

impl Pushed {
    fn take(
        &mut self,
        replica: &Replica,
        key: (Position, Option<Bytes>),
        ours: &Bytes,
        reply: Result<Response>,
    ) {
        match reply {
            Ok(Response::Applied { winner, .. }) if is_left_out(winner, ours) => self.left_out += 1,
            Ok(Response::Applied { .. }) => self.sent += 1,
            Ok(Response::StaleRecord { now }) => {
                replica.absorb(now);
                self.heard = self.heard.max(now);
                self.stale.push(key);
            }
            Ok(Response::Failed(error)) | Err(error) => self.failed = Some(error),
            Ok(_) => self.failed = Some(Error::corrupt("unexpected answer to a record")),
        }
    }
}
