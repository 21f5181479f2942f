//! Compares one partition's copy here with another owner's and repairs both: by Merkle trees where both sides
//! have them, else by listing all keys. Differing records are pulled, merged and pushed back; a fallback
//! copy is only pushed. Writes may continue meanwhile, as merging is always safe.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::pace::Pace;
use crate::Context;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};
use ringkeep_base::sync::Mutex;
use ringkeep_peers::current;
use ringkeep_ring::Topology;
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{HEADER_BYTES, Request, Response};

/// A position in a copy: bucket, then key.
pub(super) type Position = (BucketId, Bytes);

/// Least bytes that a record counts for in the rate limit between data centres, to cover its processing.
pub(super) const RECORD_BYTES_MIN: usize = 2 << 10;

/// A large record gets one usual timeout for this many bytes.
const BYTES_PER_TIMEOUT: usize = 256 << 10;
/// How long a transfer that was too slow is remembered. That outlasts the next attempt.
const SLOWNESS_LIFETIME: Duration = Duration::from_secs(300);
/// A member that is up gets this many peer timeouts for a sync. Otherwise, no move to a slow disk would end.
const SYNC_TIMEOUTS: u32 = 10;

/// Counters of one or more exchanges.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Exchanged {
    /// Keys compared.
    pub compared: u64,
    /// Records merged here.
    pub pulled: u64,
    /// Records sent to the peer.
    pub pushed: u64,
    /// Records that the peer ignored because it had just collected them. The copies may differ for some
    /// seconds.
    pub left_out: u64,
    /// Responses from a recovering copy, which may have lost writes and does not count in quorums.
    pub unsound: u64,
    /// Copies with equal roots, which needed no further requests.
    pub equal: u64,
    /// Bytes sent and received.
    pub bytes: u64,
}

impl Exchanged {
    /// Adds the counters of another exchange.
    pub fn add(&mut self, other: Self) {
        self.compared += other.compared;
        self.pulled += other.pulled;
        self.pushed += other.pushed;
        self.left_out += other.left_out;
        self.unsound += other.unsound;
        self.equal += other.equal;
        self.bytes += other.bytes;
    }
}

/// Compares copies with other owners and repairs differences.
#[derive(Clone, Debug)]
pub struct Exchange {
    pub(super) context: Context,
    peer_timeout: Duration,
    /// Rate limit shared by all exchanges with other data centres.
    remote_pace: Arc<Mutex<Pace>>,
    syncs: Arc<Mutex<BTreeMap<NodeNumber, Arc<Syncs>>>>,
    /// The members with which a recent request has outlived its records.
    slow: Arc<Mutex<BTreeMap<NodeNumber, Deadline>>>,
}

/// The requests to one member to sync its disk. There is one at a time, and the next one serves all tasks that
/// wait for it.
#[derive(Debug)]
struct Syncs {
    begun: AtomicU64,
    last: tokio::sync::Mutex<LastSync>,
}

/// The last request to sync that has ended.
#[derive(Debug)]
struct LastSync {
    number: u64,
    result: Result<Memory>,
}

impl Default for Syncs {
    fn default() -> Self {
        let last = LastSync {
            number: 0,
            result: Ok(Memory::default()),
        };
        Self {
            begun: AtomicU64::new(0),
            last: last.into(),
        }
    }
}

impl Syncs {
    /// Returns the result of a request that began after this call: of `ask`, or of another task's.
    async fn next(&self, ask: impl Future<Output = Result<Memory>>) -> Result<Memory> {
        let begun = self.begun.load(Ordering::Acquire);
        let mut last = self.last.lock().await;
        if last.number <= begun {
            let number = self.begun.fetch_add(1, Ordering::AcqRel) + 1;
            *last = LastSync {
                number,
                result: ask.await,
            };
        }
        last.result.clone()
    }
}

/// Detects lost writes: if a member reports equal values twice, it has kept everything that it confirmed in
/// between.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Memory {
    /// The member's start count.
    pub start: u64,
    /// How often it may have lost writes to disk damage since that start.
    pub losses: u64,
}

impl Exchange {
    /// Creates an exchange for this node's copies.
    pub(crate) fn new(context: Context) -> Self {
        let settings = Arc::clone(&context.settings);
        let remote_pace = Pace::new(
            settings.tuning.cross_dc_bytes_per_second_max,
            context.env.now(),
        );
        Self {
            syncs: Arc::default(),
            slow: Arc::default(),
            context,
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            remote_pace: Arc::new(Mutex::new(remote_pace)),
        }
    }

    /// Compares and repairs one partition with another owner.
    ///
    /// # Errors
    /// The error of the first request that failed. Records merged before it stay merged.
    pub async fn run(&self, partition: PartitionId, peer: NodeNumber) -> Result<Exchanged> {
        let mut exchanged = Exchanged::default();
        if !self.by_trees(partition, peer, &mut exchanged).await? {
            self.by_keys(partition, peer, &mut exchanged).await?;
        }
        Ok(exchanged)
    }

    /// The buckets that both this node and the peer own in a partition.
    pub(super) fn shared(
        &self,
        topology: &Topology,
        partition: PartitionId,
        peer: NodeNumber,
    ) -> BTreeSet<BucketId> {
        self.context
            .replica
            .shared_buckets(topology, partition, peer)
    }

    /// Sends a request and counts the bytes both ways.
    pub(super) async fn ask(
        &self,
        peer: NodeNumber,
        request: Request,
        exchanged: &mut Exchanged,
    ) -> Result<Response> {
        let mut scratch = Vec::new();
        let tail = request.encode(&mut scratch).len();
        let sent = HEADER_BYTES + scratch.len() + tail;
        let response = self.call(peer, request).await?;
        scratch.clear();
        let tail = response.encode(&mut scratch).len();
        exchanged.bytes += (sent + HEADER_BYTES + scratch.len() + tail) as u64;
        Ok(response)
    }

    pub(super) async fn call(&self, peer: NodeNumber, request: Request) -> Result<Response> {
        let Context {
            env,
            peers,
            settings,
            ..
        } = &self.context;
        let bytes: usize = match &request {
            Request::Ingest(batch) => batch.records.iter().map(|(_, record)| record.len()).sum(),
            _ => 0,
        };
        let timeouts = u32::try_from(bytes / BYTES_PER_TIMEOUT).unwrap_or(u32::MAX);
        let deadline = peers.transfer_deadline(peer, self.peer_timeout * timeouts.max(1));
        let began = env.now();
        let response = peers.call(peer, request, deadline).await;
        if env.now() - began >= Duration::from_millis(settings.limits.record_age_ms) {
            let mut slow = self.slow.lock();
            slow.retain(|_, until| !until.passed());
            slow.insert(peer, env.deadline(SLOWNESS_LIFETIME));
        }
        match response.and_then(Response::into_result)? {
            Response::StaleEpoch { epoch } | Response::NotOwner { epoch } => {
                // Perhaps no reachable member has that epoch yet; the next try asks again.
                let _fetched = self
                    .context
                    .source
                    .refresh(epoch, self.context.env.deadline(self.peer_timeout))
                    .await;
                Err(Error::new(
                    ErrorKind::QuorumUnavailable,
                    format!("{peer} is at epoch {epoch:?}"),
                ))
            }
            response => Ok(response),
        }
    }

    /// Whether a recent request to a member took so long that its records were refused.
    pub(crate) fn is_too_slow(&self, peer: NodeNumber) -> bool {
        self.slow
            .lock()
            .get(&peer)
            .is_some_and(|until| !until.passed())
    }

    /// Has a member sync everything that it has confirmed to disk.
    ///
    /// # Errors
    /// Errors of the request and of the member's disk.
    pub async fn persist(&self, peer: NodeNumber) -> Result<Memory> {
        let syncs = {
            let mut of_members = self.syncs.lock();
            // Removes the entries that no task uses, so that those of former members do not pile up.
            of_members.retain(|_, syncs| Arc::strong_count(syncs) > 1);
            Arc::clone(of_members.entry(peer).or_default())
        };
        syncs.next(self.ask_to_sync(peer)).await
    }

    async fn ask_to_sync(&self, peer: NodeNumber) -> Result<Memory> {
        let request = Request::Control(control::encode(Kind::Persist(control::Persist {})));
        let Context { env, peers, .. } = &self.context;
        let deadline = env.deadline(self.peer_timeout * SYNC_TIMEOUTS);
        let left_out = async {
            loop {
                env.sleep(self.peer_timeout).await;
                if peers.is_left_out(peer) {
                    let text = format!("n{peer} has not synced its disk");
                    return Error::new(ErrorKind::Timeout, text);
                }
            }
        };
        let response = tokio::select! {
            biased;
            response = peers.call(peer, request, deadline) => response?,
            error = left_out => return Err(error),
        };
        let Response::Control(bytes) = response.into_result()? else {
            return Err(control::unexpected_reply("a request to sync its disk"));
        };
        match control::accept_reply(control::decode(&bytes)?)? {
            Kind::PersistReply(reply) => Ok(Memory {
                start: reply.start,
                losses: reply.losses,
            }),
            _ => Err(control::unexpected_reply("a request to sync its disk")),
        }
    }

    /// Rests after a unit of work that began at this time. See [`Throttle`](ringkeep_base::Throttle).
    pub(super) async fn rest(&self, began: Instant) {
        self.context.throttle.rest(began).await;
    }

    /// Counts bytes exchanged with a member. Returns how long to wait before the next request to it.
    pub(super) fn spend_with(&self, peer: NodeNumber, bytes: usize) -> Duration {
        if self.is_remote(peer) {
            self.remote_pace.lock().spend(bytes, self.context.env.now())
        } else {
            Duration::ZERO
        }
    }

    /// Whether a member is in another data centre.
    pub(super) fn is_remote(&self, peer: NodeNumber) -> bool {
        let me = self.context.replica.number();
        self.topology()
            .is_ok_and(|topology| topology.data_centre_of(peer) != topology.data_centre_of(me))
    }

    /// Counts bytes exchanged with a member, and waits until the rate limit allows the next request to it.
    pub(super) async fn wait_for_rate_limit(&self, peer: NodeNumber, bytes: usize) {
        let wait = self.spend_with(peer, bytes);
        // Even a sleep of no length waits for the next tick of the timer, up to a millisecond.
        if !wait.is_zero() {
            self.context.env.sleep(wait).await;
        }
    }

    pub(super) fn topology(&self) -> Result<Arc<Topology>> {
        current(self.context.source.as_ref())
    }
}

pub(crate) fn too_slow(peer: NodeNumber) -> Error {
    let text = format!(
        "records to or from n{peer} are refused, because they travel too long: if the link is that slow, raise \
         limits.record_age_ms and timeouts.peer_ms on all members"
    );
    Error::new(ErrorKind::Timeout, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_tasks_share_the_next_request_to_sync() {
        let syncs = Syncs::default();
        let asked = AtomicU64::new(0);
        let next = || {
            syncs.next(async {
                let start = asked.fetch_add(1, Ordering::Relaxed) + 1;
                tokio::task::yield_now().await;
                Ok(Memory { start, losses: 0 })
            })
        };
        // The second and third call begin during the first request, which may not cover their writes.
        let (first, second, third) = tokio::join!(biased; next(), next(), next());
        assert_eq!(
            [first, second, third].map(|memory| memory.unwrap().start),
            [1, 2, 2]
        );
    }
}
