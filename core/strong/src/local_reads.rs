//! Answers reads of a bucket with `local_reads` from this node's replica, and gets and grants the leases for that
//! (see `leases`). A node renews the leases of the shards that it has read recently, all in one message to each peer.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;

use super::execute::{Rules, execute};
use super::leases::GRANTED;
use super::record::Record;
use super::replicas::LocalReplicas;
use super::shard::{Shard, State};
use super::{Limits, StrongDeps};
use crate::execute::Allowance;
use ringkeep_base::error::{Error, ErrorKind};
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Call, Command, FoundValue, Outcome};
use ringkeep_peers::Caller;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_ring::{Topology, majority};
use ringkeep_wire::strong::{LEASED_SHARDS_MAX, LeaseAnswer, LeaseHolder, LeaseRequest};
use ringkeep_wire::{Request, Response};

/// How often a holder renews its leases. They have no gaps if a round trip takes at most 350 ms.
const RENEW_INTERVAL: Duration = Duration::from_millis(100);
/// How long a holder renews a lease after the last read of its shard.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing node waits for the grantors of its leases.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);
/// The leader answers for values that expire within this many milliseconds, because its clock decides.
const EXPIRY_MARGIN_MS: u64 = 1_000;
/// Stands for a holder's process if this node has forgotten it in a restart. No real process has this id.
const UNKNOWN_PROCESS: u64 = 0;

/// Answers reads from the replicas on this node, without a message.
#[derive(Debug)]
pub struct LocalReads {
    pub(crate) deps: Arc<StrongDeps>,
    limits: Limits,
    pub(crate) replicas: Arc<LocalReplicas>,
    /// See `LeaseRequest::process`.
    process: u64,
    /// The uptime at which all leases have ended that an earlier process of this node may have granted.
    forgotten_until: Duration,
    /// The shards whose leases this node renews.
    wanted: Mutex<BTreeSet<ShardId>>,
    added: Notify,
    /// The number of reads that were answered under a lease.
    answered: AtomicU64,
}

impl LocalReads {
    pub(crate) fn new(replicas: &Arc<LocalReplicas>) -> Arc<Self> {
        let now = replicas.deps.env.uptime();
        // `timer` identifies the node and the boot of its machine. The uptime tells the processes of one boot apart.
        let process = replicas.timer ^ u64::try_from(now.as_nanos()).unwrap_or(0);
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            limits: replicas.limits,
            replicas: Arc::clone(replicas),
            process: process.max(UNKNOWN_PROCESS + 1),
            forgotten_until: now + GRANTED,
            wanted: Mutex::default(),
            added: Notify::new(),
            answered: AtomicU64::new(0),
        })
    }

    pub(crate) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Notes that a shard was read, so that its lease is renewed.
    fn note_read(&self, id: ShardId, state: &mut State, now: Duration) {
        if state.lease.last_read.is_none() {
            let mut wanted = self.wanted.lock();
            if wanted.len() >= LEASED_SHARDS_MAX {
                return;
            }
            wanted.insert(id);
            self.added.notify_one();
        }
        state.lease.last_read = Some(now);
    }

    /// The holders that a replica names in its votes.
    pub(crate) fn holders(
        &self,
        id: ShardId,
        state: &State,
        topology: &Topology,
        now: Duration,
    ) -> Vec<LeaseHolder> {
        let mut holders = state.granted.clone();
        planted!(RestartForgetsLeases => return holders.named(now));
        if let Some(bucket) = topology
            .buckets
            .get(&id.bucket)
            .filter(|bucket| bucket.has_had_local_reads)
        {
            // Grants are not stored, so any owner may still hold one from before this node's restart.
            for owner in topology.replica_set(id.partition, bucket).present() {
                holders.add(owner, UNKNOWN_PROCESS, self.forgotten_until);
            }
        }
        holders.named(now)
    }

    /// Reads a key of a bucket with `local_reads` from this node's replica, if that is linearizable and does not
    /// block an event loop. Otherwise returns `None`. The node then asks for a lease in the background.
    #[must_use]
    pub fn read_leased(
        &self,
        id: ShardId,
        key: &[u8],
        caller: Caller,
    ) -> Option<Option<FoundValue>> {
        let shard = self.replicas.get(id)?;
        self.under_lease(&shard, |state| {
            let record = state.read_for(caller, id, key, self.deps.engine())?;
            self.is_final(state, key, record.as_ref())
                .then(|| record.map(Record::into_found))
        })
    }

    /// Like `read_leased`, for commands. `None` also if they may write, or fail: the leader reports that.
    pub(crate) fn execute_leased(
        &self,
        id: ShardId,
        calls: &[Call],
        rules: Rules,
        room: &mut Allowance,
    ) -> Option<Outcome> {
        let needs_leader =
            |call: &Call| matches!(call.command, Command::Snapshot | Command::GetLatest);
        if calls.is_empty() || calls.iter().any(|call| call.writes() || needs_leader(call)) {
            return None;
        }
        self.under_lease(&*self.replicas.owned(id)?, |state| {
            let mut read = |key: &[u8]| match state.read(id, key, self.deps.engine())? {
                record if self.is_final(state, key, record.as_ref()) => Ok(record),
                _ => Err(Error::new(
                    ErrorKind::QuorumUnavailable,
                    "only the leader knows this key",
                )),
            };
            let mut room_left = *room;
            // The policy needs no time of an election: only locks depend on it, and `is_final` refuses those.
            let (outcome, _) = execute(
                calls,
                &|| self.replicas.expiry_policy(0),
                rules,
                &mut room_left,
                &mut read,
            )
            .ok()?;
            *room = room_left;
            Some(outcome)
        })
    }

    /// Reads a replica if it has a valid lease.
    fn under_lease<T>(&self, shard: &Shard, read: impl FnOnce(&State) -> Option<T>) -> Option<T> {
        let mut state = shard.writable().ok()?;
        // The replica cannot change under the lock. So the read takes effect now, even if the process pauses next.
        let now = self.deps.env.uptime();
        self.note_read(shard.id, &mut state, now);
        let has_lease =
            state
                .lease
                .is_valid(state.hard_state.current_term, state.backlog.position(), now);
        if !has_lease || !state.is_consistent() || self.replicas.is_closing() {
            return None;
        }
        let found = read(&state)?;
        self.answered.fetch_add(1, Ordering::Relaxed);
        Some(found)
    }

    /// Whether the leader would find the same record.
    fn is_final(&self, state: &State, key: &[u8], record: Option<&Record>) -> bool {
        state.has_committed(key) && !record.is_some_and(|record| self.may_end(record))
    }

    /// Whether the leader may find that a value or a lock has expired.
    fn may_end(&self, record: &Record) -> bool {
        record.expiry.is_some_and(|expiry| {
            expiry.countdown.is_some()
                || self.deps.has_wrong_clock()
                || expiry.at_ms <= self.deps.env.unix_ms().saturating_add(EXPIRY_MARGIN_MS)
        })
    }

    /// Renews leases until the node closes.
    pub(crate) async fn renew_leases(self: Arc<Self>) {
        while !self.replicas.is_closing() {
            if self.wanted.lock().is_empty() {
                self.added.notified().await;
                continue;
            }
            // A task of its own, so that a peer that does not answer delays no later round.
            self.deps.env.spawn(Arc::clone(&self).renew_once());
            self.deps.env.sleep(RENEW_INTERVAL).await;
        }
    }

    async fn renew_once(self: Arc<Self>) {
        let Some(topology) = self.deps.source.current() else {
            return;
        };
        let asked = self.deps.env.uptime();
        let wanted = self.wanted.lock().clone();
        let mut renewals: Vec<_> = wanted
            .into_iter()
            .filter_map(|id| self.begin_renewal(id, &topology, asked))
            .collect();
        let mut shards = BTreeMap::<NodeNumber, Vec<_>>::new();
        for Renewal {
            shard,
            term,
            grantors,
            ..
        } in &renewals
        {
            for node in grantors {
                shards.entry(*node).or_default().push((shard.id, *term));
            }
        }
        let ask = |(node, shards)| self.ask_grantor(node, shards, false, self.limits.peer_timeout);
        let mut calls: FuturesUnordered<_> = shards.into_iter().map(ask).collect();
        while let Some((node, answers)) = calls.next().await {
            let of_node = renewals
                .iter_mut()
                .filter(|renewal| renewal.grantors.contains(&node));
            for (renewal, answer) in of_node.zip(answers) {
                renewal.count(answer, asked);
            }
        }
    }

    /// Prepares the request for one shard, and counts this node's own grant. `None` if there can be no lease now.
    fn begin_renewal(&self, id: ShardId, topology: &Topology, now: Duration) -> Option<Renewal> {
        let me = self.deps.number;
        let bucket = topology
            .buckets
            .get(&id.bucket)
            .filter(|bucket| bucket.local_reads);
        let shard = self.replicas.get(id);
        let mut state = shard.as_ref().map(|shard| shard.state.lock());
        let is_read = |state: &State| {
            state
                .lease
                .last_read
                .is_some_and(|at| now < at + IDLE_TIMEOUT)
        };
        if bucket.is_none() || !state.as_deref().is_some_and(is_read) {
            if let Some(state) = &mut state {
                state.lease.last_read = None;
            }
            self.wanted.lock().remove(&id);
            return None;
        }
        let bucket = bucket?;
        let state = state?;
        let shard = Arc::clone(shard.as_ref()?);
        shard.used.store(true, Ordering::Relaxed);
        let term = state.hard_state.current_term;
        let version = state.backlog.position().version;
        let own = if state.leading.is_some() {
            LeaseAnswer::Leads { version }
        } else {
            LeaseAnswer::Follows
        };
        drop(state);
        let mut grantors = topology.replica_set(id.partition, bucket).present();
        // The next owners take over without a further commit once a joint term has had one. They know of no lease.
        let is_joint = term.round >= Term::JOINT_ROUND;
        if is_joint
            || term.epoch != topology.changed_for(id.partition, bucket)
            || !grantors.contains(&me)
        {
            return None;
        }
        let missing = majority(grantors.len());
        // The majority must include this node and the leader. If these two are enough, a follower asks nobody else.
        let needs_other_followers = missing > 2 || term.leader == me;
        let is_needed = |node| needs_other_followers || term.leader == node;
        grantors.retain(|node| *node != me && is_needed(*node) && !topology.is_removed(*node));
        let mut renewal = Renewal {
            shard,
            term,
            grantors,
            missing,
            version: None,
        };
        renewal.count(own, now);
        Some(renewal)
    }

    /// Returns the node with its answers. There are none if the request fails. With `releases`, it returns the
    /// leases instead of asking for them.
    async fn ask_grantor(
        &self,
        node: NodeNumber,
        shards: Vec<(ShardId, Term)>,
        releases: bool,
        timeout: Duration,
    ) -> (NodeNumber, Vec<LeaseAnswer>) {
        let request = Request::Lease(LeaseRequest {
            process: self.process,
            releases,
            shards,
        });
        match self
            .deps
            .peers
            .call(node, request, self.deps.env.deadline(timeout))
            .await
        {
            Ok(Response::Leased(answers)) => (node, answers),
            _ => (node, Vec::new()),
        }
    }

    /// Returns all leases, so that no write waits for this node once it is gone. Call `begin_closing` first.
    pub(crate) async fn release_leases(&self) {
        let Some(topology) = self.deps.source.current() else {
            return;
        };
        let mut shards = BTreeMap::<NodeNumber, Vec<_>>::new();
        for id in self.wanted.lock().iter() {
            let Some(bucket) = topology.buckets.get(&id.bucket) else {
                continue;
            };
            for node in topology.leaders(id.partition, bucket) {
                if node != self.deps.number {
                    shards.entry(node).or_default().push((*id, Term::default()));
                }
            }
        }
        let release = |(node, shards)| self.ask_grantor(node, shards, true, RELEASE_TIMEOUT);
        join_all(shards.into_iter().map(release)).await;
    }

    /// Answers a request of another owner, which asks for leases or returns them.
    #[must_use]
    pub fn answer_lease(&self, holder: NodeNumber, request: &LeaseRequest) -> Vec<LeaseAnswer> {
        let Some(topology) = self.deps.source.current() else {
            return Vec::new();
        };
        let answer = |&(id, term): &(ShardId, Term)| {
            let bucket = topology
                .buckets
                .get(&id.bucket)
                .filter(|bucket| bucket.local_reads)?;
            let owners = topology.leaders(id.partition, bucket);
            let are_owners = owners.contains(&holder) && owners.contains(&self.deps.number);
            if !are_owners {
                return None;
            }
            let shard = self.replicas.shard(id).ok()?;
            let mut state = shard.writable().ok()?;
            if request.releases {
                state.granted.release(holder, request.process);
                state
                    .leading
                    .as_mut()?
                    .release_lease(holder, request.process);
                return None;
            }
            state.grant(holder, request.process, term, self.deps.env.uptime())
        };
        request
            .shards
            .iter()
            .map(|shard| answer(shard).unwrap_or(LeaseAnswer::Refused))
            .collect()
    }
}

/// A request for the lease of one shard, while its answers arrive.
struct Renewal {
    shard: Arc<Shard>,
    term: Term,
    /// The other owners to ask.
    grantors: Nodes,
    /// The number of grants that a majority still lacks.
    missing: usize,
    /// The version in the leader's grant.
    version: Option<Time>,
}

impl Renewal {
    /// Counts an answer. `asked` is a time before any owner got the request.
    fn count(&mut self, answer: LeaseAnswer, asked: Duration) {
        match answer {
            LeaseAnswer::Refused => return,
            LeaseAnswer::Follows => {}
            LeaseAnswer::Leads { version } => self.version = Some(version),
        }
        self.missing = self.missing.saturating_sub(1);
        planted!(LeaderAloneGrants => self.missing = 0);
        if self.missing == 0
            && let Some(version) = self.version.take()
        {
            self.shard
                .state
                .lock()
                .lease
                .renew(self.term, version, asked);
        }
    }
}

impl State {
    /// Grants a lease, unless the holder follows another term or does not keep up.
    fn grant(
        &mut self,
        holder: NodeNumber,
        process: u64,
        term: Term,
        now: Duration,
    ) -> Option<LeaseAnswer> {
        self.granted.expire(now);
        planted!(GrantsInLaterTerms => let term = term.max(self.hard_state.current_term));
        // A replica without batches may confirm that the shard is unused. It then moves without a commit.
        let is_unused = self.backlog.position() == Position::default();
        if term != self.hard_state.current_term || is_unused || !self.granted.has_room() {
            return None;
        }
        let version = self.backlog.position().version;
        let answer = match &mut self.leading {
            Some(leading) => {
                if !leading.grant_lease(holder, process, version, now) {
                    return None;
                }
                LeaseAnswer::Leads { version }
            }
            None => LeaseAnswer::Follows,
        };
        self.granted.add(holder, process, now + GRANTED);
        Some(answer)
    }
}
