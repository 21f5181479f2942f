//! The waits of a request at the leader: for signals and room before its first step, and for commits and elections after
//! its last one. No answer leaves while a later leader could take it back.

use super::{Leader, Shards, Started, is_load};
use crate::Limits;
use crate::execute::Allowance;
use crate::settlement::{Settlement, Waiter};
use crate::shard::Shard;
use crate::waiters;
use futures_util::future::join_all;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_commands::Call;
use ringkeep_commands::{Calls, RESERVATION_MS_MAX};
use ringkeep_peers::{current, gone};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::strong::{Answer, Answers, Transact, Transaction, Transactions};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// The bytes of an answer besides its values, for each transaction, which may have an error. No transaction is executed
/// whose answer would not fit into a message.
const TRANSACTION_FRAMING_BYTES: usize = 256;
/// The same for each command.
const CALL_FRAMING_BYTES: usize = 24;
/// Other tasks get a turn after the transactions of a request have read and written this many bytes.
const TURN_BYTES: usize = 4 << 20;

/// A request between its steps.
#[derive(Debug)]
pub struct Progress {
    pub(super) shards: Shards,
    pub(super) room: Allowance,
    /// One for each transaction that has begun.
    pub(super) answers: Answers,
    /// The transactions that need an election, or another wait before they can run.
    pub(super) later: Vec<usize>,
    /// In the order of the waiters of `settlement`.
    waiting: SmallVec<Waiting, 1>,
    settlement: Option<Settlement>,
}

/// A transaction whose answer waits for other owners, or for the local disk.
#[derive(Debug)]
struct Waiting {
    /// Its index in the request.
    index: usize,
    shard: Arc<Shard>,
    version: Time,
}

impl Progress {
    pub(super) fn new(request: &Transact, limits: &Limits, shards: Shards) -> Self {
        let calls: usize = request
            .transactions
            .iter()
            .map(|transaction| transaction.calls.len())
            .sum();
        let framing = TRANSACTION_FRAMING_BYTES * (request.transactions.len() + 4)
            + CALL_FRAMING_BYTES * calls;
        let most = request.reply_bytes_max as usize;
        let room = Allowance {
            reply_bytes: limits.results_bytes_max.saturating_sub(framing).min(most),
            command_bytes: limits.command_bytes_max.min(most),
            is_limited: request.reply_bytes_max < u32::MAX,
            worked: 0,
        };
        Self {
            shards,
            room,
            answers: Answers::with_capacity(request.transactions.len()),
            later: Vec::new(),
            waiting: SmallVec::new(),
            settlement: None,
        }
    }

    /// Takes the answers, if the request needs no wait.
    pub fn take_answers(&mut self) -> Option<Answers> {
        let waits = self.answers.is_empty()
            || self.must_yield()
            || !self.waiting.is_empty()
            || !self.later.is_empty();
        (!waits).then(|| std::mem::take(&mut self.answers))
    }

    pub(super) fn must_yield(&self) -> bool {
        self.room.worked > TURN_BYTES
    }

    /// Holds back the answer of a transaction until the returned waiter ends.
    pub(super) fn wait(&mut self, index: usize, shard: &Arc<Shard>, version: Time) -> Waiter {
        self.waiting.push(Waiting {
            index,
            shard: Arc::clone(shard),
            version,
        });
        self.settlement.get_or_insert_default().waiter()
    }
}

/// The only command of a request and its shard, if that may wait for signals.
pub(super) fn long_poll(request: &Transact) -> Option<(ShardId, &Call)> {
    let [only] = &*request.transactions else {
        return None;
    };
    let [call] = &*only.calls else {
        return None;
    };
    call.is_long_poll().then_some((
        ShardId {
            partition: only.partition,
            bucket: request.bucket,
        },
        call,
    ))
}

pub(super) fn fills_cache(request: &Transact, bucket: &BucketSettings) -> bool {
    bucket.max_bytes.is_some() && request.transactions.iter().any(Transaction::writes)
}

impl Leader {
    /// Runs a request with `begin` and `finish`.
    pub async fn transact(
        self: &Arc<Self>,
        request: &Transact,
        place: (&Topology, &BucketSettings),
        shards: Shards,
        deadline: Deadline,
    ) -> Answers {
        // Boxed, so that the future of a local request stays small.
        let finishing = {
            let mut progress = self.begin(request, place, shards);
            if let Some(answers) = progress.take_answers() {
                return answers;
            }
            Box::pin(async move { self.finish(request, place, &mut progress, deadline).await })
        };
        finishing.await
    }

    /// Ends a request that has to wait. The arguments are those of its `begin`.
    pub async fn finish(
        self: &Arc<Self>,
        request: &Transact,
        (topology, bucket): (&Topology, &BucketSettings),
        progress: &mut Progress,
        deadline: Deadline,
    ) -> Answers {
        if let Some((id, poll)) = long_poll(request)
            && let Some(shard) = self.replicas.owned(id)
        {
            if progress.shards == Shards::Unshared {
                // It could be passed on after its wait.
                return [Answer::NotLeader(self.deps.number)].into();
            }
            Box::pin(waiters::await_signals(
                &self.deps.env,
                &shard,
                poll,
                deadline,
            ))
            .await;
        }
        if fills_cache(request, bucket) {
            Box::pin(self.replicas.caches.wait_for_room(bucket.id, deadline)).await;
        }
        loop {
            if progress.must_yield() {
                tokio::task::yield_now().await;
                progress.room.worked = 0;
                if deadline.passed() {
                    let late = Error::new(ErrorKind::Timeout, "the deadline passed");
                    progress
                        .answers
                        .resize(request.transactions.len(), Answer::Failed(late));
                }
            }
            if progress.answers.len() == request.transactions.len() {
                break;
            }
            self.step(self.run(request, topology, bucket, progress));
        }
        self.settle(request, progress, deadline).await;
        if !progress.later.is_empty() {
            Box::pin(self.elect_for(request, bucket, progress, deadline)).await;
        }
        std::mem::take(&mut progress.answers)
    }

    /// Waits until the transactions of a request are committed, and their leaders are confirmed. Replaces the
    /// answers of those that fail.
    async fn settle(&self, request: &Transact, progress: &mut Progress, deadline: Deadline) {
        let Some(settlement) = progress.settlement.take() else {
            return;
        };
        let _in_time = deadline.limit(settlement.ended()).await;
        for (waiting, result) in progress.waiting.iter().zip(settlement.into_results()) {
            if let Err(error) = result.unwrap_or_else(|| Err(self.give_up(waiting))) {
                let writes = request.transactions[waiting.index].writes();
                progress.answers[waiting.index] = Answer::Failed(error.maybe_applied_if(writes));
            }
        }
    }

    /// Returns the error for a late transaction. A leader that is stuck steps down, because another owner may reach a majority.
    fn give_up(&self, waiting: &Waiting) -> Error {
        let leading = &mut waiting.shard.state.lock().leading;
        if leading
            .as_ref()
            .is_some_and(|leading| !leading.has_stored(waiting.version))
        {
            return Error::new(
                ErrorKind::Timeout,
                "the deadline passed while the key's leader waited for its disk",
            );
        }
        leading.take_if(|leading| leading.is_stuck(self.deps.env.now(), self.limits.peer_timeout));
        let text = "no majority of the key's owners answered in time. Check the members with `ringkeep status`, or \
                    raise the timeout";
        Error::new(ErrorKind::Timeout, text)
    }

    /// Runs some transactions of a request whose shards need an election or a longer lease first.
    async fn elect_for(
        self: &Arc<Self>,
        request: &Transact,
        bucket: &BucketSettings,
        progress: &mut Progress,
        deadline: Deadline,
    ) {
        let Progress {
            later,
            answers,
            room,
            ..
        } = progress;
        let reply_bytes_max = match request.transactions.len() {
            1 => request.reply_bytes_max,
            _ => u32::try_from(room.reply_bytes / later.len()).unwrap_or(u32::MAX),
        };
        let alone = |index: &usize| {
            let transactions = [request.transactions[*index].clone()].into();
            self.lead_and_transact(
                Transact {
                    reply_bytes_max,
                    transactions,
                    ..*request
                },
                deadline,
            )
        };
        for (index, answer) in later.iter().zip(join_all(later.iter().map(alone)).await) {
            answers[*index] = answer.unwrap_or_else(Answer::Failed);
            self.note_reads(bucket, &request.transactions[*index], &answers[*index]);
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
                    topology
                        .loads()
                        .check_loaded(transaction.partition, bucket.id)?;
                }
                let mut progress = Progress::new(&request, &self.limits, Shards::Owned);
                let started = {
                    let mut run = self.run(&request, &topology, bucket, &mut progress);
                    run.ignores_reservations = patience.passed();
                    self.start(&mut run, 0, transaction)
                        .map_err(|error| self.as_outage(error, bucket.id))?
                };
                match started {
                    Started::Answered(answer) => {
                        progress.answers.push(answer);
                        self.settle(&request, &mut progress, deadline).await;
                        return match progress.answers.swap_remove(0) {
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
            current(self.deps.source.as_ref())?
                .loads()
                .check_loaded(shard.partition, shard.bucket)?;
        }
        let transactions: Transactions = [Transaction::new(shard.partition, calls)].into();
        self.lead_and_transact(
            Transact::new(shard.bucket, Default::default(), 0, transactions),
            deadline,
        )
        .await
    }
}
