//! Tombstone garbage collection. The first owner of a partition scans its copy for records without live
//! values and for long version vectors. All nodes that may hold a key must confirm its record, and older
//! records in flight must have expired. Only then do the owners remove or truncate it. See
//! docs/decisions/0018-settled.md.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::gc_participant::{GcParticipant, GcReplies, keep_confirmed};
use crate::Context;
use crate::replica::{PageQuery, ReplicaItem};
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time};
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_causality::{Collect, collectable, decode};
use ringkeep_peers::current;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::{BucketSettings, HolderSet, Resolver, Topology};
use ringkeep_wire::{Confirmation, GcRequest, Request, Response, SettledItem};

/// How often a node checks for records to collect.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Records read per page: few enough not to delay other requests.
const PAGE_ITEMS: usize = 128;
/// Most bytes of records read per page.
const PAGE_BYTES: usize = 256 << 10;
/// Keys confirmed together: enough to share one disk sync, few enough not to delay other requests.
const BATCH: usize = 256;
/// The shortest delay before unconfirmed keys are tried again.
const RETRY_MIN_MS: u64 = 1_000;
/// The longest such delay.
const RETRY_MAX_MS: u64 = 60_000;
/// Each byte that a scan finds to collect pays for this many that it reads.
const READ_FACTOR: u64 = 8;
/// The further bytes that the scans of a node may read in each millisecond.
const UNPAID_BYTES_PER_MS: u64 = 2_000;
/// The longest pause between two scans of a partition.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The work of a scan of one partition, and its result.
#[derive(Debug, Default)]
struct ScanCost {
    read_bytes: u64,
    found_bytes: u64,
}

impl ScanCost {
    /// The time until the next scan of the partition, on a node that scans this many. Without it, a few deletes in
    /// each round would make the node read all its data all the time.
    fn pause(&self, partitions: u64) -> Duration {
        let paid_bytes = READ_FACTOR * self.found_bytes;
        let unpaid_bytes = self.read_bytes.saturating_sub(paid_bytes);
        Duration::from_millis(unpaid_bytes * partitions / UNPAID_BYTES_PER_MS).min(PAUSE_MAX)
    }
}

/// Collects records in the partitions whose first owner is this node.
#[derive(Debug)]
pub struct Collector {
    context: Context,
    gc_participant: Arc<GcParticipant>,
    peer_timeout: Duration,
    clock_skew_max_ms: u64,
    retry_ms: u64,
    state: Mutex<State>,
}

/// Keys confirmed by every node that may hold them.
#[derive(Debug)]
struct Confirmed {
    /// The keys are collected once the clock has passed this time.
    past: Time,
    /// When they were confirmed, in Unix milliseconds.
    confirmed_ms: u64,
    /// The nodes that may hold the keys. If they change, the confirmations are void.
    holder_set: HolderSet,
    request: GcRequest,
    /// The memory of the keys.
    bytes: usize,
}

/// The last key that a scan has read.
type Cursor = (BucketId, Bytes);

#[derive(Debug, Default)]
struct State {
    /// Confirmed batches that wait for collection.
    pending: VecDeque<Confirmed>,
    /// The position where the scan of a partition stopped, and when the part before it has something to
    /// collect.
    stopped: BTreeMap<PartitionId, (Option<Cursor>, u64)>,
    /// When each partition may be scanned again.
    pauses: BTreeMap<PartitionId, Deadline>,
    /// Unavailable members, with the number of partitions where they block collection.
    waits_for: BTreeMap<NodeNumber, u32>,
    /// Keys that some owners have collected and others not yet.
    ordered: usize,
    /// The archive has all records before this time, in Unix milliseconds. `None` without an archive.
    archived_ms: Option<u64>,
    counts: Collected,
}

/// Totals since the start, as the first owner.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Collected {
    /// Records removed.
    pub removed: u64,
    /// Records whose version vectors were truncated.
    pub truncated: u64,
    /// Confirmed keys that wait until older records in flight have expired.
    pub pending: u64,
}

impl Collector {
    /// Creates a collector for this node's copies.
    pub(crate) fn new(context: Context, gc_participant: Arc<GcParticipant>) -> Self {
        let settings = &context.settings;
        Self {
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            clock_skew_max_ms: settings.tuning.clock_skew_ms,
            retry_ms: settings
                .limits
                .record_age_ms
                .clamp(RETRY_MIN_MS, RETRY_MAX_MS),
            state: Mutex::new(State {
                archived_ms: settings.archive.is_some().then_some(0),
                ..State::default()
            }),
            gc_participant,
            context,
        }
    }

    /// Tells up to which time the archive reaches. Later tombstones stay, because a member that closes uploads only
    /// the records that it has.
    pub fn set_archived_ms(&self, archived_ms: u64) {
        self.state.lock().archived_ms = Some(archived_ms);
    }

    /// Totals since the start.
    #[must_use]
    pub fn collected(&self) -> Collected {
        let state = self.state.lock();
        let pending = state
            .pending
            .iter()
            .map(|confirmed| confirmed.request.items.len() as u64)
            .sum();
        Collected {
            pending,
            ..state.counts
        }
    }

    /// Unavailable members, with the number of partitions where they block collection.
    #[must_use]
    pub fn waits_for(&self) -> BTreeMap<NodeNumber, u32> {
        self.state.lock().waits_for.clone()
    }

    /// Keys that some owners have collected and others not yet.
    #[must_use]
    pub fn ordered(&self) -> usize {
        self.state.lock().ordered
    }

    /// Runs until the environment stops.
    pub async fn run(self: Arc<Self>) {
        loop {
            if let Ok(topology) = current(self.context.source.as_ref()) {
                self.round(&topology).await;
            }
            self.context.env.sleep(POLL_INTERVAL).await;
        }
    }

    async fn round(&self, topology: &Topology) {
        let mut waits_for = BTreeMap::new();
        for partition in topology.partition_ids() {
            self.order_due().await;
            if !self.context.replica.gc_schedule.is_due(partition) {
                continue;
            }
            // Read again, as a round through much data outlasts epochs and other nodes answer only for the
            // current one.
            let Ok(topology) = current(self.context.source.as_ref()) else {
                continue;
            };
            if !topology.is_at_rest(partition) {
                continue;
            }
            let Some(nodes) = self.driven(&topology, partition) else {
                continue;
            };
            let away: Vec<_> = nodes
                .into_iter()
                .filter(|node| !self.is_reachable(*node))
                .collect();
            for node in &away {
                *waits_for.entry(*node).or_insert(0) += 1;
            }
            if away.is_empty() && !self.is_full() && !self.is_paused(partition) {
                self.look_through(&topology, partition, &mut waits_for)
                    .await;
            }
        }
        self.order_due().await;
        self.state.lock().waits_for = waits_for;
    }

    /// Whether the keys that wait for collection have used up their memory.
    fn is_full(&self) -> bool {
        let bytes: usize = self
            .state
            .lock()
            .pending
            .iter()
            .map(|confirmed| confirmed.bytes)
            .sum();
        bytes as u64 >= self.context.settings.memory().collection
    }

    fn is_paused(&self, partition: PartitionId) -> bool {
        // A full disk needs the space now.
        if self.context.replica.engine().stats().is_full {
            return false;
        }
        let state = self.state.lock();
        let pause = state.pauses.get(&partition);
        pause.is_some_and(|pause| !pause.passed())
    }

    fn is_reachable(&self, node: NodeNumber) -> bool {
        node == self.context.replica.number() || self.context.peers.is_healthy(node)
    }

    /// All nodes that must confirm keys of a partition, over the buckets whose first owner is this node. None
    /// if there is no such bucket.
    fn driven(&self, topology: &Topology, partition: PartitionId) -> Option<Nodes> {
        let mut nodes = Nodes::new();
        for bucket_settings in topology.buckets.values() {
            if self.drives(topology, partition, bucket_settings) {
                nodes.extend(self.confirmers(topology, partition, bucket_settings));
            }
        }
        nodes.sort_unstable();
        nodes.dedup();
        (!nodes.is_empty()).then_some(nodes)
    }

    /// Whether this node collects a bucket's keys in a partition, as their first owner.
    fn drives(
        &self,
        topology: &Topology,
        partition: PartitionId,
        bucket_settings: &BucketSettings,
    ) -> bool {
        topology.owners(partition, bucket_settings).first() == Some(&self.context.replica.number())
    }

    /// Scans a copy and has candidates for collection confirmed.
    async fn look_through(
        &self,
        topology: &Topology,
        partition: PartitionId,
        waits_for: &mut BTreeMap<NodeNumber, u32>,
    ) {
        self.context.replica.gc_schedule.take_due(partition);
        let (mut after, mut due_ms) = self
            .state
            .lock()
            .stopped
            .remove(&partition)
            .unwrap_or((None, u64::MAX));
        let mut stopped = false;
        let mut cost = ScanCost::default();
        loop {
            let began = self.context.env.now();
            let Ok(page) = self.context.replica.page(&PageQuery::of(
                partition,
                after.clone(),
                PAGE_ITEMS,
                PAGE_BYTES,
            )) else {
                // The copy is damaged or the engine closed; try again much later.
                due_ms = due_ms.min(self.context.env.unix_ms() + RETRY_MAX_MS);
                break;
            };
            let found = self.candidates(topology, partition, &page.items, &mut due_ms, &mut cost);
            self.context.throttle.rest(began).await;
            for (bucket, items) in found {
                if let Err(node) = self
                    .confirm(topology, partition, bucket, items, &mut due_ms)
                    .await
                {
                    // A member that does not answer now would not answer for the next batch either.
                    stopped = true;
                    *waits_for.entry(node).or_insert(0) += 1;
                    break;
                }
            }
            if stopped {
                due_ms = due_ms.min(self.context.env.unix_ms() + self.retry_ms);
                self.state.lock().stopped.insert(partition, (after, due_ms));
                break;
            }
            after = page
                .items
                .last()
                .map(|item| (item.bucket, Bytes::copy_from_slice(&item.key)));
            if !page.more || after.is_none() {
                break;
            }
            if self.is_full() {
                self.state.lock().stopped.insert(partition, (after, due_ms));
                due_ms = self.context.env.unix_ms();
                break;
            }
        }
        // This node scans only the partitions whose first owner it is: about an equal share.
        let partitions = u64::from(topology.partitions).div_ceil(topology.members.len() as u64);
        let pause = self.context.env.deadline(cost.pause(partitions));
        self.state.lock().pauses.insert(partition, pause);
        if due_ms < u64::MAX {
            self.context
                .replica
                .gc_schedule
                .expect_due(partition, due_ms);
        }
    }

    /// The records of a page that may be collected, in batches per bucket. Lowers `due_ms` to the time when
    /// others may be.
    fn candidates(
        &self,
        topology: &Topology,
        partition: PartitionId,
        items: &[ReplicaItem],
        due_ms: &mut u64,
        cost: &mut ScanCost,
    ) -> Vec<(BucketId, Vec<SettledItem>)> {
        let mut found: Vec<(BucketId, Vec<SettledItem>)> = Vec::new();
        let now = self.context.replica.clock.now();
        let now_ms = self.context.env.unix_ms();
        for item in items {
            let bytes = (item.key.len() + item.record.len()) as u64;
            cost.read_bytes += bytes;
            let Some(bucket_settings) = topology.buckets.get(&item.bucket) else {
                continue;
            };
            // Reads report damaged records; skip them here.
            let Ok(record) = decode(&item.record) else {
                continue;
            };
            if !self.drives(topology, partition, bucket_settings) {
                continue;
            }
            let Some(collect) =
                collectable(&record, bucket_settings.resolver == Resolver::Lww, now_ms)
            else {
                let expiries = record.siblings.iter().filter_map(|sibling| sibling.expires);
                if let Some(next_expiry) = expiries.filter(|expires| *expires > now_ms).min() {
                    *due_ms = next_expiry.min(*due_ms);
                }
                continue;
            };
            // The record has a time in the future, which must pass first.
            if record.clock.greatest() > now {
                let ahead_ms = record.clock.greatest().unix_ms() - now.unix_ms();
                *due_ms = now_ms.saturating_add(ahead_ms).min(*due_ms);
                continue;
            }
            cost.found_bytes += bytes;
            // A slice would keep its whole page in memory.
            let key = Bytes::copy_from_slice(&item.key);
            let settled = SettledItem {
                key,
                hash: record.hash().0,
                truncate: collect == Collect::Truncate,
            };
            if let Some((bucket, batch)) = found.last_mut()
                && *bucket == item.bucket
                && batch.len() < BATCH
            {
                batch.push(settled);
            } else {
                found.push((item.bucket, vec![settled]));
            }
        }
        found
    }

    /// Asks all nodes that may hold these keys to confirm them. Keys that all confirm wait for collection.
    ///
    /// # Errors
    /// The node that did not answer, or whose clock is too far off.
    async fn confirm(
        &self,
        topology: &Topology,
        partition: PartitionId,
        bucket: BucketId,
        items: Vec<SettledItem>,
        due_ms: &mut u64,
    ) -> Result<(), NodeNumber> {
        let Some(bucket_settings) = topology.buckets.get(&bucket) else {
            return Ok(());
        };
        let mut request = GcRequest {
            epoch: topology.epoch,
            partition,
            bucket,
            confirmed: None,
            order: None,
            items,
        };
        let mut latest = Time::default();
        let mut behind_ms = 0;
        for node in self.confirmers(topology, partition, bucket_settings) {
            let asked_ms = self.context.replica.clock.now().unix_ms();
            let GcReplies { answers, now } = self.ask(node, &request).await.map_err(|_| node)?;
            let ahead_ms = now
                .unix_ms()
                .saturating_sub(self.context.replica.clock.now().unix_ms());
            behind_ms = asked_ms.saturating_sub(now.unix_ms()).max(behind_ms);
            if ahead_ms.max(behind_ms) > self.clock_skew_max_ms {
                return Err(node);
            }
            self.context.replica.clock.absorb(now);
            latest = latest.max(now);
            // The records differ, so one side lacks a write. Add a hint, so that the node gets this node's
            // record.
            self.add_hints(&request, &answers, Confirmation::Differs, &[node]);
            if keep_confirmed(&mut request, &answers) > 0 {
                // Written meanwhile, or a write is in flight: try again later.
                *due_ms = (*due_ms).min(self.context.env.unix_ms() + self.retry_ms);
            }
            if request.items.is_empty() {
                return Ok(());
            }
        }
        request.confirmed = Some(latest);
        // Also wait for the node whose clock is furthest behind. Otherwise it refuses to collect, and the
        // others need the record back.
        let past = self.context.replica.clock.past(latest);
        let past = Time::from_unix_ms(past.unix_ms().saturating_add(behind_ms));
        planted!(CollectWithoutWaiting => let past = Time::default());
        let holder_set = topology
            .replica_set(partition, bucket_settings)
            .holder_set();
        let bytes = request
            .items
            .iter()
            .map(|item| 2 * size_of::<SettledItem>() + item.key.len())
            .sum();
        self.state.lock().pending.push_back(Confirmed {
            past,
            confirmed_ms: self.context.env.unix_ms(),
            holder_set,
            request,
            bytes,
        });
        Ok(())
    }

    fn confirmers(
        &self,
        topology: &Topology,
        partition: PartitionId,
        bucket_settings: &BucketSettings,
    ) -> Nodes {
        planted!(CollectWithoutFallbacks => return topology.owners(partition, bucket_settings));
        topology.replica_set(partition, bucket_settings).may_hold()
    }

    async fn ask(&self, node: NodeNumber, request: &GcRequest) -> Result<GcReplies> {
        let response = if node == self.context.replica.number() {
            self.gc_participant.answer(request).await?
        } else {
            let deadline = self.context.env.deadline(self.peer_timeout);
            self.context
                .peers
                .call(node, Request::Collect(request.clone()), deadline)
                .await?
                .into_result()?
        };
        match response {
            Response::Collected { answers, now } if answers.len() == request.items.len() => {
                Ok(GcReplies { answers, now })
            }
            Response::StaleEpoch { .. } | Response::NotOwner { .. } => Err(Error::new(
                ErrorKind::QuorumUnavailable,
                format!("n{node} is at another epoch"),
            )),
            _ => Err(Error::corrupt(
                "unexpected answer to a request to collect deleted keys",
            )),
        }
    }

    /// Collects all batches that have waited long enough.
    async fn order_due(&self) {
        loop {
            let confirmed = {
                let mut state = self.state.lock();
                let now = self.context.replica.clock.now();
                let archived_ms = state.archived_ms.unwrap_or(u64::MAX);
                let is_due = |confirmed: &Confirmed| {
                    confirmed.past <= now && confirmed.confirmed_ms < archived_ms
                };
                let due = state.pending.iter().position(is_due);
                let Some(confirmed) = due.and_then(|at| state.pending.remove(at)) else {
                    return;
                };
                state.ordered += confirmed.request.items.len();
                confirmed
            };
            let partition = confirmed.request.partition;
            let keys = confirmed.request.items.len();
            if !self.order(confirmed).await {
                let retry_at_ms = self.context.env.unix_ms() + self.retry_ms;
                self.context
                    .replica
                    .gc_schedule
                    .expect_due(partition, retry_at_ms);
            }
            self.state.lock().ordered -= keys;
        }
    }

    /// Tells the owners to collect keys, this node last. While it still has a record, it can restore it to
    /// the others if one owner refuses. Returns whether all keys were collected.
    async fn order(&self, confirmed: Confirmed) -> bool {
        let Confirmed {
            mut request,
            holder_set,
            ..
        } = confirmed;
        let Ok(topology) = current(self.context.source.as_ref()) else {
            return false;
        };
        let Some(bucket_settings) = topology.buckets.get(&request.bucket) else {
            return true;
        };
        if topology
            .replica_set(request.partition, bucket_settings)
            .holder_set()
            != holder_set
            || !self.drives(&topology, request.partition, bucket_settings)
        {
            return false;
        }
        // Later epochs did not change these owners. Nodes at another epoch refuse to answer.
        request.epoch = topology.epoch;
        let me = self.context.replica.number();
        let asked = request.items.len();
        let owners = topology.owners(request.partition, bucket_settings);
        // A down owner would keep its record, and the others would need theirs back.
        if owners
            .iter()
            .any(|owner| self.context.peers.is_down(*owner))
        {
            return false;
        }
        // Fallback nodes confirm once more. Only when their own clocks have passed the wait can no older
        // record reach them.
        for node in self.confirmers(&topology, request.partition, bucket_settings) {
            if owners.contains(&node) {
                continue;
            }
            let Ok(GcReplies { answers, .. }) = self.ask(node, &request).await else {
                return false;
            };
            keep_confirmed(&mut request, &answers);
        }
        let mut collected = Nodes::new();
        let until = self
            .context
            .replica
            .clock
            .now()
            .unix_ms()
            .saturating_add(self.peer_timeout_ms());
        request.order = Some(Time::from_unix_ms(until));
        for owner in owners
            .iter()
            .copied()
            .filter(|owner| *owner != me)
            .chain([me])
        {
            if request.items.is_empty() {
                return false;
            }
            let answers = match self.ask(owner, &request).await {
                Ok(GcReplies { answers, .. }) => answers,
                Err(_) => {
                    // The order may have been executed although the answer was lost.
                    collected.push(owner);
                    vec![Confirmation::No; request.items.len()]
                }
            };
            // The owners that have collected a key which this one keeps need its record back.
            self.add_hints(&request, &answers, Confirmation::No, &collected);
            keep_confirmed(&mut request, &answers);
            collected.push(owner);
        }
        let mut state = self.state.lock();
        let truncated = request.items.iter().filter(|item| item.truncate).count();
        state.counts.truncated += truncated as u64;
        state.counts.removed += (request.items.len() - truncated) as u64;
        request.items.len() == asked
    }

    /// Adds hints for the keys that got this answer, so that the given nodes receive this node's record.
    fn add_hints(
        &self,
        request: &GcRequest,
        answers: &[Confirmation],
        of: Confirmation,
        to: &[NodeNumber],
    ) {
        let keys = request
            .items
            .iter()
            .zip(answers)
            .filter(|(_, answer)| **answer == of);
        for (item, _) in keys {
            for node in to
                .iter()
                .filter(|node| **node != self.context.replica.number())
            {
                self.context
                    .hints
                    .note(*node, request.partition, request.bucket, &item.key);
            }
        }
    }

    fn peer_timeout_ms(&self) -> u64 {
        u64::try_from(self.peer_timeout.as_millis()).unwrap_or(u64::MAX)
    }
}
