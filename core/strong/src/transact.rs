//! Serves requests at the leader of a shard. The leader applies a transaction to its own replica,
//! then waits until a majority of the owners has stored it. A read waits until a majority has
//! confirmed the leader, so that it never returns an outdated value.
//!
//! One plain function, `step`, applies the transactions of a request. They share a write to the log, and a message to
//! each follower. Only a request that has to wait needs a future.

use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::Env;
use ringkeep_base::hlc::Reading;
use tokio::time::Instant;

use super::append::Appender;
use super::elect::Elections;
use crate::leading::Message;

use super::leading::Leading;
use super::local_reads::LocalReads;
use super::replicas::LocalReplicas;
use super::replicate::Replicator;
use super::shard::{Shard, State};
use super::snapshot::Snapshots;
use super::waiters;
use super::{Limits, StrongDeps};
use crate::ready::Ready;
use crate::transact::dispatch::Executed;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hlc::LeaseNeeded;
use ringkeep_base::ids::{BucketId, Time};
use ringkeep_base::sync::MutexGuard;
use ringkeep_commands::{Calls, Command, Outcome};

use ringkeep_peers::current;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::snapshot::SnapshotRequest;
use ringkeep_wire::strong::{Answer, Transact, Transacted, Transaction};

mod apply;
mod dispatch;
mod waits;

pub use waits::Progress;

/// The shards in which a node runs the transactions of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shards {
    /// Those that it leads or can be elected for.
    Owned,
    /// Only those that it already leads, without any other owner. There, a transaction needs no id, because no
    /// answer can get lost. Reads also run where it holds a lease. For the others, it names itself as the leader.
    Unshared,
}

/// One step of a request.
struct Run<'a> {
    request: &'a Transact,
    topology: &'a Topology,
    bucket: &'a BucketSettings,
    env: &'a Env,
    progress: &'a mut Progress,
    ready: Ready<'a>,
    now: Option<Instant>,
    reading: Option<Reading>,
    /// Whether it has waited long enough for keys that updates have reserved.
    ignores_reservations: bool,
}

impl Run<'_> {
    /// Reads the clocks once for all transactions.
    fn reading(&mut self) -> Reading {
        *self.reading.get_or_insert_with(|| self.env.reading())
    }

    /// Holds back an answer until a version is committed, and the latest read of the shard is confirmed.
    fn wait(&mut self, index: usize, shard: &Arc<Shard>, leading: &mut Leading, version: Time) {
        let waiter = self.progress.wait(index, shard, version);
        leading.wait(version, self.now(), waiter);
    }

    fn now(&mut self) -> Instant {
        *self.now.get_or_insert_with(|| self.env.now())
    }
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

    /// Begins the transactions of a request on a strong bucket of `topology`. Unless that has ended them, the caller must
    /// pass the result to `finish`. The answers have no time, except with the outcome `Unknown`.
    ///
    /// A transaction fails with `QuorumUnavailable` if no majority of the owners answers, with `Timeout`,
    /// `InvalidArgument`, or an error of the storage engine.
    #[must_use]
    pub fn begin(
        self: &Arc<Self>,
        request: &Transact,
        (topology, bucket): (&Topology, &BucketSettings),
        shards: Shards,
    ) -> Progress {
        let mut progress = Progress::new(request, &self.limits, shards);
        if waits::long_poll(request).is_none() && !waits::fills_cache(request, bucket) {
            self.step(self.run(request, topology, bucket, &mut progress));
        }
        progress
    }

    /// Executes the next transactions of a request, until it is the turn of other tasks.
    fn step(self: &Arc<Self>, mut run: Run<'_>) {
        let request = run.request;
        for (index, transaction) in request
            .transactions
            .iter()
            .enumerate()
            .skip(run.progress.answers.len())
        {
            let started = match self.admit(&mut run, transaction) {
                Ok(None) => self.start(&mut run, index, transaction),
                Ok(Some(answer)) => Ok(Started::Answered(answer)),
                Err(error) => Err(error),
            };
            let answer = match started {
                Ok(Started::Answered(answer)) => answer,
                Ok(
                    Started::Lease(_) | Started::Reserved(..) | Started::Full(_) | Started::Follows,
                ) => {
                    // `elect_for` replaces the answer. Otherwise it tells the sender to repeat the transaction.
                    if run.progress.shards == Shards::Owned && !request.is_shared {
                        run.progress.later.push(index);
                    }
                    Answer::NotLeader(self.deps.number)
                }
                Err(error) => Answer::Failed(self.as_outage(error, run.bucket.id)),
            };
            self.note_reads(run.bucket, transaction, &answer);
            run.progress.answers.push(answer);
            if run.progress.must_yield() {
                return;
            }
        }
    }

    /// Makes a failed read of this node's tables retryable if the bucket has other owners: one of them takes over.
    pub(crate) fn as_outage(&self, error: Error, bucket: BucketId) -> Error {
        let is_shared = |topology: Arc<Topology>| {
            let settings = topology.buckets.get(&bucket);
            topology.members.len() > 1 && settings.is_some_and(|settings| settings.n.total() > 1)
        };
        let is_passing = matches!(error.kind(), ErrorKind::Io | ErrorKind::Corruption)
            && self.deps.engine().stats().suspects_damage
            && current(self.deps.source.as_ref()).is_ok_and(is_shared);
        if !is_passing {
            return error;
        }
        let text = format!(
            "the key's leader cannot read its replica: {}",
            error.message()
        );
        Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(error.maybe_applied())
    }

    fn note_reads(&self, bucket: &BucketSettings, transaction: &Transaction, answer: &Answer) {
        if bucket.max_bytes.is_some()
            && let Answer::Transacted(Transacted {
                outcome: Outcome::Done { replies, .. },
                ..
            }) = answer
        {
            self.replicas
                .caches
                .note_reads(bucket.id, &transaction.calls, replies);
        }
    }

    fn run<'a>(
        &'a self,
        request: &'a Transact,
        topology: &'a Topology,
        bucket: &'a BucketSettings,
        progress: &'a mut Progress,
    ) -> Run<'a> {
        Run {
            request,
            topology,
            bucket,
            env: &self.deps.env,
            progress,
            ready: Ready::new(&self.replicator, &self.appender),
            now: None,
            reading: None,
            ignores_reservations: false,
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
        let has_all_keys = bucket.colocated && topology.partition_of(bucket.id, &[]) == *partition;
        for call in calls.iter() {
            call.validate(self.limits.key_bytes_max)?;
            if !has_all_keys
                && call
                    .keys()
                    .any(|key| topology.partition_of(bucket.id, key) != *partition)
            {
                return Err(Error::invalid(
                    "the keys of the transaction are in different partitions: give them the same {tag}",
                ));
            }
        }
        if run.progress.shards == Shards::Owned
            && !topology
                .leaders(*partition, bucket)
                .contains(&self.deps.number)
        {
            return Ok(Some(Answer::Moved(topology.epoch)));
        }
        if !is_load(calls) {
            topology.loads().check_loaded(*partition, bucket.id)?;
        }
        // After replies that were too large, nothing more is read in vain.
        if run.progress.room.reply_bytes == 0 && calls.iter().any(ringkeep_commands::Call::reads) {
            return Err(ringkeep_commands::replies_too_large());
        }
        let shard = ShardId {
            partition: *partition,
            bucket: bucket.id,
        };
        if !run.request.stale {
            // Other nodes take the one that answers for the leader.
            let may_read = bucket.local_reads
                && (run.progress.shards == Shards::Unshared || self.replicas.leads(shard));
            if !may_read {
                return Ok(None);
            }
            let rules = self.limits.rules(bucket);
            let outcome =
                self.local_reads
                    .execute_leased(shard, calls, rules, &mut run.progress.room);
            return Ok(outcome.map(|outcome| self.answer(outcome)));
        }
        Ok(self
            .local_reads
            .read_stale(
                shard,
                calls,
                self.limits.rules(bucket),
                &mut run.progress.room,
            )?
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
                && (run.progress.shards == Shards::Owned || leading.is_only_owner(epoch))
        };
        let Some(leading) = state.leading.as_mut().filter(leads) else {
            return Ok(Started::Follows);
        };
        if let Some(sender) = transaction.sender {
            leading.step(Message::Heard(sender));
        }
        self.check_clock(run, transaction, latest)?;
        if leading.advanced.is_some()
            && leading.awaits_catch_up(run.now(), self.limits.peer_timeout)
        {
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
                    leading.step(Message::Read(None));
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
                run.ready.confirm(&shard, leading);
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
        leading.step(Message::Read(transaction.sender));
        if !leading.is_settled(version) {
            self.replicator.notify(shard, leading);
            run.wait(index, shard, leading, version);
        }
        drop(state);
        let outcome = match reading {
            Some(reading) => {
                self.snapshots
                    .read(reading, &mut run.progress.room, &self.deps.env)?
            }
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
        let now = self.deps.hlc.read(run.reading());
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
