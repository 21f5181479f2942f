//! Serves requests at the leader of a shard. The leader applies a transaction to its own replica,
//! then waits until a majority of the owners has stored it. A read waits until a majority has
//! confirmed the leader, so that it never returns an outdated value.
//!
//! The transactions of a request are all applied first. So they share a write to the log, and a message to each
//! follower.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ringkeep_base::Env;
use ringkeep_base::hlc::Reading;
use smallvec::{SmallVec, smallvec};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::append::{Appender, Unstored};
use super::elect::Elections;
use crate::execute::Allowance;

use super::leading::Leading;
use super::local_reads::LocalReads;
use super::replicas::LocalReplicas;
use super::replicate::Replicator;
use super::shard::{Shard, State};
use super::snapshot::Snapshots;
use super::waiters;
use super::{Limits, StrongDeps};
use crate::confirm::Confirmations;
use crate::transact::dispatch::Executed;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hlc::LeaseNeeded;
use ringkeep_base::ids::Time;
use ringkeep_base::sync::MutexGuard;
use ringkeep_commands::{Calls, Command, Outcome, RESERVATION_MS_MAX};
use ringkeep_peers::{current, gone};

use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::snapshot::SnapshotRequest;
use ringkeep_wire::strong::{Answer, Answers, Transact, Transacted, Transaction, Transactions};

mod apply;
mod dispatch;
mod settle;

/// The bytes of an answer besides its values, for each transaction, which may have an error. No transaction is executed
/// whose answer would not fit into a message.
const TRANSACTION_FRAMING_BYTES: usize = 256;
/// The same for each command.
const CALL_FRAMING_BYTES: usize = 24;
/// Other tasks get a turn after the transactions of a request have read and written this many bytes.
const TURN_BYTES: usize = 4 << 20;

/// The shards in which a node runs the transactions of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shards {
    /// Those that it leads or can be elected for.
    Owned,
    /// Only those that it already leads, without any other owner. There, a transaction needs no id, because no
    /// answer can get lost. Reads also run where it holds a lease. For the others, it names itself as the leader.
    Unshared,
}

/// A request at the leader.
struct Run<'a> {
    request: &'a Transact,
    topology: &'a Topology,
    bucket: &'a BucketSettings,
    shards: Shards,
    arrived: Instant,
    reading: Option<Reading>,
    /// Whether it has waited long enough for keys that updates have reserved.
    ignores_reservations: bool,
    room: Allowance,
    waiting: SmallVec<[Waiting; 1]>,
    confirmations: Confirmations,
    unstored: Unstored<'a>,
}

impl Run<'_> {
    /// Reads the clocks once for all transactions.
    fn reading(&mut self, env: &Env) -> Reading {
        *self.reading.get_or_insert_with(|| env.reading())
    }

    /// Holds back an answer until a version is committed, and the latest read of the shard is confirmed.
    fn wait(&mut self, index: usize, shard: &Arc<Shard>, leading: &mut Leading, version: Time) {
        self.waiting.push(Waiting {
            index,
            shard: Arc::clone(shard),
            settled: leading.wait(version, self.arrived),
        });
    }
}

/// A transaction whose answer waits for other owners, or for the local disk.
struct Waiting {
    /// Its index in the request.
    index: usize,
    shard: Arc<Shard>,
    settled: oneshot::Receiver<()>,
}

/// The state of a transaction after the leader has tried it on its own replica.
enum Started {
    /// It has this answer, once the request no longer waits.
    Answered(Answer),
    /// The clock's lease must first be extended to this time.
    Lease(Time),
    /// An update has reserved one of its keys for this long.
    Reserved(Arc<Shard>, Duration),
    /// The disk has no room for the values of a cache.
    Full(Error),
    /// This node is not the leader.
    Follows,
}

/// Serves transactions and scans in the shards that this node leads.
#[derive(Debug)]
pub struct Leader {
    pub(crate) deps: Arc<StrongDeps>,
    pub(crate) limits: Limits,
    pub(crate) replicas: Arc<LocalReplicas>,
    elections: Arc<Elections>,
    appender: Arc<Appender>,
    pub(crate) replicator: Arc<Replicator>,
    local_reads: Arc<LocalReads>,
    pub(crate) snapshots: Snapshots,
}

impl Leader {
    pub(crate) fn new(
        replicas: &Arc<LocalReplicas>,
        elections: &Arc<Elections>,
        appender: &Arc<Appender>,
        replicator: &Arc<Replicator>,
        local_reads: &Arc<LocalReads>,
    ) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            limits: replicas.limits,
            replicas: Arc::clone(replicas),
            elections: Arc::clone(elections),
            appender: Arc::clone(appender),
            replicator: Arc::clone(replicator),
            local_reads: Arc::clone(local_reads),
            snapshots: Snapshots::default(),
        })
    }

    /// Runs the transactions of a request on a strong bucket of `topology`, each if this node leads its shard or
    /// can be elected. The answers have no time, except with the outcome `Unknown`.
    ///
    /// A transaction fails with `QuorumUnavailable` if no majority of the owners answers, with `Timeout`,
    /// `InvalidArgument`, or an error of the storage engine.
    pub async fn transact(
        self: &Arc<Self>,
        request: &Transact,
        (topology, bucket): (&Topology, &BucketSettings),
        shards: Shards,
        deadline: Deadline,
    ) -> Answers {
        if let [only] = &*request.transactions
            && let [poll] = &*only.calls
            && poll.is_long_poll()
            && let Some(shard) = self.replicas.owned(ShardId {
                partition: only.partition,
                bucket: bucket.id,
            })
        {
            if shards == Shards::Unshared {
                // It could be passed on after its wait.
                return vec![Answer::NotLeader(self.deps.number)];
            }
            Box::pin(waiters::await_signals(
                &self.deps.env,
                &shard,
                poll,
                deadline,
            ))
            .await;
        }
        if bucket.max_bytes.is_some() && request.transactions.iter().any(Transaction::writes) {
            Box::pin(self.replicas.caches.wait_for_room(bucket.id, deadline)).await;
        }
        let mut run = self.run(request, topology, bucket, shards);
        let mut answers = Answers::with_capacity(request.transactions.len());
        let mut later = Vec::new();
        for (index, transaction) in request.transactions.iter().enumerate() {
            if run.room.worked > TURN_BYTES {
                tokio::task::yield_now().await;
                run.room.worked = 0;
                run.reading = None;
            }
            let started = match self.admit(&mut run, transaction) {
                Ok(None) => self.start(&mut run, index, transaction),
                Ok(Some(answer)) => Ok(Started::Answered(answer)),
                Err(error) => Err(error),
            };
            answers.push(match started {
                Ok(Started::Answered(answer)) => answer,
                Ok(
                    Started::Lease(_) | Started::Reserved(..) | Started::Full(_) | Started::Follows,
                ) => {
                    // `elect_for` replaces the answer. Otherwise it tells the sender to repeat the transaction.
                    if shards == Shards::Owned && !request.is_shared {
                        later.push((index, transaction));
                    }
                    Answer::NotLeader(self.deps.number)
                }
                Err(error) => Answer::Failed(error),
            });
        }
        if !run.waiting.is_empty() {
            // Waits are boxed. They would make the future of a local request too large for the allocator's fast path.
            Box::pin(self.settle(&mut run, &mut answers, deadline)).await;
        }
        if !later.is_empty() {
            Box::pin(self.elect_for(
                request,
                &later,
                run.room.reply_bytes,
                &mut answers,
                deadline,
            ))
            .await;
        }
        if bucket.max_bytes.is_some() {
            for (transaction, answer) in request.transactions.iter().zip(&answers) {
                if let Answer::Transacted(Transacted {
                    outcome: Outcome::Done { replies, .. },
                    ..
                }) = answer
                {
                    self.replicas
                        .caches
                        .note_reads(bucket.id, &transaction.calls, replies);
                }
            }
        }
        answers
    }

    /// Runs some transactions of a request whose shards need an election or a longer lease first.
    async fn elect_for(
        self: &Arc<Self>,
        request: &Transact,
        later: &[(usize, &Transaction)],
        room: usize,
        answers: &mut [Answer],
        deadline: Deadline,
    ) {
        let reply_bytes_max = u32::try_from(room / later.len()).unwrap_or(u32::MAX);
        let alone = |(_, transaction): &(usize, &Transaction)| {
            let transactions = smallvec![Transaction::clone(transaction)];
            self.lead_and_transact(
                Transact {
                    reply_bytes_max,
                    transactions,
                    ..*request
                },
                deadline,
            )
        };
        for ((index, _), answer) in later.iter().zip(join_all(later.iter().map(alone)).await) {
            answers[*index] = answer.unwrap_or_else(Answer::Failed);
        }
    }

    /// Runs a request with one transaction, after an election if that is necessary.
    fn lead_and_transact(
        self: &Arc<Self>,
        request: Transact,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Answer>> {
        Box::pin(async move {
            let transaction = request
                .transactions
                .first()
                .ok_or_else(|| Error::invalid("no transaction"))?;
            let patience = self
                .deps
                .env
                .deadline(Duration::from_millis(RESERVATION_MS_MAX).min(deadline.remaining() / 2));
            let disk_patience = self.deps.env.deadline(deadline.remaining() / 2);
            loop {
                let topology = current(self.deps.source.as_ref())?;
                let bucket = topology
                    .buckets
                    .get(&request.bucket)
                    .ok_or_else(|| gone(request.bucket))?;
                if !is_load(&transaction.calls) {
                    topology.check_loaded(transaction.partition, bucket.id)?;
                }
                let mut run = self.run(&request, &topology, bucket, Shards::Owned);
                run.ignores_reservations = patience.passed();
                match self.start(&mut run, 0, transaction)? {
                    Started::Answered(answer) => {
                        let mut answers = vec![answer];
                        self.settle(&mut run, &mut answers, deadline).await;
                        return match answers.swap_remove(0) {
                            Answer::Failed(error) => Err(error),
                            answer => Ok(answer),
                        };
                    }
                    Started::Lease(needed) => {
                        deadline.limit(self.deps.lease.extend(needed)).await??;
                    }
                    Started::Reserved(shard, time_left) => {
                        let longest = time_left.min(patience.remaining());
                        waiters::await_reservations(
                            &self.deps.env,
                            &shard,
                            &transaction.calls,
                            longest,
                        )
                        .await;
                    }
                    Started::Full(error) if disk_patience.passed() => {
                        self.replicas.caches.note_refusal();
                        return Err(error);
                    }
                    Started::Full(_) => self.replicas.caches.wait_for_disk(disk_patience).await,
                    Started::Follows => {
                        let shard = self.replicas.shard(ShardId {
                            partition: transaction.partition,
                            bucket: bucket.id,
                        })?;
                        if let Some(leader) = self.elections.lead(&shard, deadline).await? {
                            return Ok(Answer::NotLeader(leader));
                        }
                    }
                }
            }
        })
    }

    /// Runs a transaction for this node's own maintenance. The answer is `Transacted` or `NotLeader`.
    pub(crate) async fn transact_own(
        self: &Arc<Self>,
        shard: ShardId,
        calls: impl Into<Calls>,
        deadline: Deadline,
    ) -> Result<Answer> {
        let calls = calls.into();
        if !calls.is_empty() {
            // The sweep would free the pages of a collection whose head is not loaded yet.
            current(self.deps.source.as_ref())?.check_loaded(shard.partition, shard.bucket)?;
        }
        let transactions: Transactions = smallvec![Transaction::new(shard.partition, calls)];
        self.lead_and_transact(
            Transact::new(shard.bucket, Default::default(), 0, transactions),
            deadline,
        )
        .await
    }

    fn run<'a>(
        self: &'a Arc<Self>,
        request: &'a Transact,
        topology: &'a Topology,
        bucket: &'a BucketSettings,
        shards: Shards,
    ) -> Run<'a> {
        let framing = TRANSACTION_FRAMING_BYTES * (request.transactions.len() + 4)
            + CALL_FRAMING_BYTES * request.calls().count();
        let room = self
            .limits
            .results_bytes_max
            .saturating_sub(framing)
            .min(request.reply_bytes_max as usize);
        let room = Allowance {
            command_bytes: self
                .limits
                .command_bytes_max
                .min(request.reply_bytes_max as usize),
            ..Allowance::new(room)
        };
        let arrived = self.deps.env.now();
        let unstored = Unstored::new(&self.appender);
        Run {
            request,
            topology,
            bucket,
            shards,
            arrived,
            reading: None,
            ignores_reservations: false,
            room,
            waiting: SmallVec::new(),
            confirmations: Confirmations::default(),
            unstored,
        }
    }

    /// Checks a transaction. Returns its answer if the leader is not needed for it.
    fn admit(&self, run: &mut Run<'_>, transaction: &Transaction) -> Result<Option<Answer>> {
        let Run {
            topology, bucket, ..
        } = *run;
        let Transaction {
            partition, calls, ..
        } = transaction;
        for call in calls.iter() {
            call.validate(self.limits.key_bytes_max)?;
            if call
                .keys()
                .any(|key| topology.partition_of(bucket.id, key) != *partition)
            {
                return Err(Error::invalid(
                    "the keys of the transaction are in different partitions: give them the same {tag}",
                ));
            }
        }
        if run.shards == Shards::Owned
            && !topology
                .leaders(*partition, bucket)
                .contains(&self.deps.number)
        {
            return Ok(Some(Answer::Moved(topology.epoch)));
        }
        if !is_load(calls) {
            topology.check_loaded(*partition, bucket.id)?;
        }
        // After replies that were too large, nothing more is read in vain.
        if run.room.reply_bytes == 0 && calls.iter().any(ringkeep_commands::Call::reads) {
            return Err(ringkeep_commands::replies_too_large());
        }
        let shard = ShardId {
            partition: *partition,
            bucket: bucket.id,
        };
        if !run.request.stale {
            // Other nodes take the one that answers for the leader.
            let may_read = bucket.local_reads
                && (run.shards == Shards::Unshared || self.replicas.leads(shard));
            if !may_read {
                return Ok(None);
            }
            let rules = self.limits.rules(bucket);
            let outcome = self
                .local_reads
                .execute_leased(shard, calls, rules, &mut run.room);
            return Ok(outcome.map(|outcome| self.answer(outcome)));
        }
        Ok(self
            .local_reads
            .read_stale(shard, calls, self.limits.rules(bucket), &mut run.room)?
            .map(|outcome| self.answer(outcome)))
    }

    /// Executes a transaction on the leader's replica.
    fn start(
        self: &Arc<Self>,
        run: &mut Run<'_>,
        index: usize,
        transaction: &Transaction,
    ) -> Result<Started> {
        let shard = self.replicas.shard(ShardId {
            partition: transaction.partition,
            bucket: run.bucket.id,
        })?;
        let mut guard = shard.state.lock();
        let state = &mut *guard;
        let latest = state.backlog.position().version;
        // After a change of the owners, the present leader serves requests until the next one is elected.
        // Only an empty transaction, with which `Maintenance` starts the election, needs the next one.
        let epoch = run.topology.changed_for(shard.id.partition, run.bucket);
        let is_empty = transaction.calls.is_empty();
        let leads = |leading: &&mut Leading| {
            !leading.is_paused
                && (!is_empty || self.elections.stays(leading, epoch))
                && (run.shards == Shards::Owned || leading.is_only_owner(epoch))
        };
        let Some(leading) = state.leading.as_mut().filter(leads) else {
            return Ok(Started::Follows);
        };
        if let Some(sender) = transaction.sender {
            leading.hear(sender);
        }
        self.check_clock(run, transaction, latest)?;
        if leading.awaits_catch_up(run.arrived, self.limits.peer_timeout) {
            let text = "most owners of the key are down or catching up: it works again once one has caught up";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        if leading.outruns_catch_up() && transaction.writes() {
            let text = "the key's shard changes faster than one of its replicas catches up: try again, and write less";
            return Err(Error::new(ErrorKind::Overloaded, text));
        }
        if is_only(transaction, Command::Snapshot) {
            return self.start_snapshot(run, index, transaction, &shard, guard);
        }
        if is_empty {
            leading.probe();
        }
        if !run.ignores_reservations
            && let Some(time_left) =
                waiters::reservation(&self.deps.env, leading, &transaction.calls)
        {
            return Ok(Started::Reserved(Arc::clone(&shard), time_left));
        }
        let elected_ms = leading.elected_ms;
        let read_index = leading.read_index();
        let before = state.backlog.position();
        let answer = match self.apply_transaction(run, &shard, state, transaction, elected_ms) {
            Ok(Ok(Outcome::Unknown)) => self.answer_unknown(state),
            Ok(Ok(outcome)) => self.answer(outcome),
            Ok(Err(LeaseNeeded(needed))) => return Ok(Started::Lease(needed)),
            // The error depends on what was read, so it needs the same confirmation as a read.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && !error.maybe_applied() => {
                if let Some(leading) = &mut state.leading {
                    leading.next_read_index();
                }
                Answer::Failed(error)
            }
            Err(error)
                if error.kind() == ErrorKind::StorageFull && run.bucket.max_bytes.is_some() =>
            {
                return Ok(Started::Full(error));
            }
            Err(error) => return Err(error),
        };
        let version = state.backlog.position().version;
        let Some(leading) = &mut state.leading else {
            return Ok(Started::Follows);
        };
        if leading.is_settled(version) {
            return Ok(Started::Answered(answer));
        }
        if !is_empty && leading.committed() >= version {
            // Without a read index of its own, it does not wait for the confirmation of other reads.
            if leading.read_index() > read_index {
                run.confirmations.add(&self.replicator, &shard, leading);
                run.wait(index, &shard, leading, version);
            }
            return Ok(Started::Answered(answer));
        }
        let executed = Executed {
            index,
            transaction,
            before,
            answer,
        };
        Ok(Started::Answered(
            self.dispatch(run, &shard, guard, executed),
        ))
    }

    /// Runs `Command::Snapshot` as a read. It releases the lock of the shard before it reads the page.
    fn start_snapshot(
        &self,
        run: &mut Run<'_>,
        index: usize,
        transaction: &Transaction,
        shard: &Arc<Shard>,
        mut state: MutexGuard<'_, State>,
    ) -> Result<Started> {
        let request = SnapshotRequest::of(&transaction.calls[0])?;
        let version = state.backlog.position().version;
        let reading = self.snapshots.find(shard.id, &state, request, &self.deps)?;
        let Some(leading) = &mut state.leading else {
            return Ok(Started::Follows);
        };
        leading.begin_read(transaction.sender);
        if !leading.is_settled(version) {
            self.replicator.notify(shard, leading);
            run.wait(index, shard, leading, version);
        }
        drop(state);
        let outcome = match reading {
            Some(reading) => self
                .snapshots
                .read(reading, &mut run.room, &self.deps.env)?,
            // The snapshot was lost, so the client has to begin again.
            None => Outcome::Refused {
                index: 0,
                found: None,
            },
        };
        Ok(Started::Answered(self.answer(outcome)))
    }

    /// The answer to a request whose earlier attempts the shard has forgotten.
    fn answer_unknown(&self, state: &State) -> Answer {
        // It is later than all versions in the shard. Some may come from a leader with a wrong clock, so only a client
        // that has to repeat its request gets it.
        let now = self
            .deps
            .hlc
            .read(self.deps.env.reading())
            .max(state.backlog.position().version);
        Answer::Transacted(Transacted {
            outcome: Outcome::Unknown,
            leader: self.deps.number,
            now,
        })
    }

    fn answer(&self, outcome: Outcome) -> Answer {
        Answer::Transacted(Transacted {
            outcome,
            leader: self.deps.number,
            now: Time(0),
        })
    }

    /// Refuses a client whose clock is far ahead. It may have seen a version that an earlier leader issued with a
    /// wrong clock, which is allowed. Only the leader can tell: a follower may lack the `latest` version of the shard.
    fn check_clock(
        &self,
        run: &mut Run<'_>,
        transaction: &Transaction,
        latest: Time,
    ) -> Result<()> {
        if transaction.seen <= latest {
            return Ok(());
        }
        let now = self.deps.hlc.read(run.reading(&self.deps.env));
        let ahead_ms = transaction.seen.unix_ms().saturating_sub(now.unix_ms());
        if ahead_ms > self.limits.clock_skew_max_ms {
            let text =
                format!("the client's clock is {ahead_ms} ms ahead of this node's. Check NTP");
            return Err(Error::new(ErrorKind::ClockSkew, text));
        }
        Ok(())
    }
}

/// Whether a shard may run these commands while it is loaded from the archive. An empty transaction only finds the leader.
fn is_load(calls: &Calls) -> bool {
    calls.iter().all(|call| {
        matches!(
            call.command,
            Command::Restore | Command::Discard | Command::Collect
        )
    })
}

fn is_only(transaction: &Transaction, command: Command) -> bool {
    matches!(&*transaction.calls, [call] if call.command == command)
}
