//! Sends transactions on strong buckets to the leaders of their shards. Those for the same node travel in one batch.
//! A transaction that this does not complete is retried by itself, until its outcome is known. Its id prevents that it
//! is executed twice.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use smallvec::{SmallVec, smallvec};
use tokio::sync::Semaphore;

use super::failures::Failures;
use super::request::Caller;
use super::retry::{self, Naming};
use super::router::{REFUSALS_MAX, Router, behind, gone, timeout_ms, unexpected, unreachable_member};
use super::source::current;
use ringkeep_base::Backoff;
use ringkeep_base::CollectMap;
use ringkeep_base::account::{self, Charge, Scope};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_base::planted;
use ringkeep_commands::{ARGUMENTS_MAX, CALLS_MAX, Call, Calls, Command, Outcome, REPLIES_TOO_LARGE};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::strong::{
    Answer, Answers, RequestId, Sender, Transact, Transacted, Transaction, Transactions,
};
use ringkeep_wire::{Request, Response};

/// A batch has at most this many commands, and bytes of arguments. A larger transaction has its own.
const BATCH: (usize, usize) = (512, 512 << 10);
/// The most batches of a request that are in flight to one node.
const IN_FLIGHT_MAX: usize = 8;
/// The replies to a client's write that the charge for its request covers, and those to a batch if its account has
/// room, in bytes. If a transaction needs more, it is repeated with `ROOM_GROWTH` times as much.
const ROOM: (u32, u32) = (4 << 10, 1 << 20);
const ROOM_GROWTH: u32 = 64;
/// No frame is larger.
const ROOM_MAX: u32 = 16 << 20;
/// How often a transaction looks whether its client's account has room.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Rounds over all owners before a transaction fails. An election fits into this time.
const ROUNDS: u32 = 8;
/// Pauses between rounds.
const BACKOFF: Backoff = Backoff::from_ms(20, 256);
/// Maximum number of nodes to ask in one round, because each may name another leader.
const HOPS: usize = 8;

/// Independent transactions on one bucket.
#[derive(Clone, Debug)]
pub struct TransactRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// At least one transaction. The router gives ids to those that write.
    pub transactions: Transactions,
    /// Whether this node forwards a client's transactions, which already have their ids.
    pub is_forwarded: bool,
    /// The name of the request that the only transaction repeats, from [`Error::request`].
    pub retry: Option<String>,
    /// The part of the request that its name covers.
    pub naming: Naming,
    /// The version at which the repeated request was canceled, if this one has other commands.
    pub canceled: Option<Time>,
    /// Whether any replica may answer, possibly without the latest writes. Only for reads.
    pub stale: bool,
    /// See [`Transact::reply_bytes_max`]. It applies to each batch.
    pub reply_bytes_max: u32,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
    /// Kind of the calling thread.
    pub caller: Caller,
    /// Trace id, passed to every node that takes part.
    pub trace: TraceId,
}

/// The end of each transaction of a request, in their order.
#[derive(Debug)]
pub struct TransactResults(pub SmallVec<[Result<Transacted>; 1]>);

impl TransactResults {
    /// The result of a request with one transaction.
    ///
    /// # Errors
    /// The error of the transaction.
    pub fn only(mut self) -> Result<Transacted> {
        self.0.pop().unwrap_or_else(|| Err(Error::new(ErrorKind::Internal, "a transaction has no result")))
    }

    /// Lets the whole request fail if its only transaction has, or if all have without any effect. Callers can then
    /// repeat it as a whole.
    ///
    /// # Errors
    /// The error of the last transaction.
    pub fn lift(self) -> Result<Self> {
        let is_void = |result: &Result<_>| result.as_ref().is_err_and(|error: &Error| !error.maybe_applied());
        match self.0.last() {
            Some(Err(error)) if self.0.len() == 1 || self.0.iter().all(is_void) => Err(error.clone()),
            _ => Ok(self),
        }
    }
}

impl TransactRequest {
    /// Creates a request that starts here, on a thread that may block on disk I/O.
    #[must_use]
    pub fn of(bucket: BucketId, transactions: Transactions, deadline: Deadline, trace: TraceId) -> Self {
        Self {
            bucket,
            transactions,
            is_forwarded: false,
            retry: None,
            naming: Naming::Commands,
            canceled: None,
            stale: false,
            reply_bytes_max: u32::MAX,
            deadline,
            caller: Caller::Thread,
            trace,
        }
    }

    /// Like `of`, for one transaction.
    pub fn new(shard: ShardId, calls: impl Into<Calls>, deadline: Deadline, trace: TraceId) -> Self {
        Self::of(shard.bucket, smallvec![Transaction::new(shard.partition, calls)], deadline, trace)
    }

    /// Like `new`, in the shard of the first key.
    pub fn on_keys(
        topology: &Topology,
        bucket: BucketId,
        calls: impl Into<Calls>,
        deadline: Deadline,
        trace: TraceId,
    ) -> Self {
        let calls = calls.into();
        let partition =
            calls.first().map(|call| topology.partition_of(bucket, call.key())).unwrap_or_default();
        Self::new(ShardId { partition, bucket }, calls, deadline, trace)
    }

    /// Creates a request that cancels an earlier one, unless that was executed. `name` is that of a
    /// replaceable request. The outcome has a version if the earlier request was canceled.
    #[must_use]
    pub fn cancel(bucket: BucketId, name: String, deadline: Deadline, trace: TraceId) -> Self {
        let shard = ShardId { partition: retry::partition(&name), bucket };
        Self {
            retry: Some(name),
            naming: Naming::Partition,
            ..Self::new(shard, [Command::Cancel.call([])], deadline, trace)
        }
    }

    /// The commands of all transactions.
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.transactions.iter().flat_map(|transaction| transaction.calls.iter())
    }

    /// Whether the request may wait at the leader for most of its time.
    #[must_use]
    pub fn is_long_poll(&self) -> bool {
        self.calls().next().is_some_and(Call::is_long_poll) && self.calls().nth(1).is_none()
    }

    /// Whether the commands only share their transactions, so that the caller can also send them one by one.
    #[must_use]
    pub fn has_independent_calls(&self) -> bool {
        self.reply_bytes_max < ROOM_MAX
    }

    /// Checks that each transaction fits into a message.
    ///
    /// # Errors
    /// `InvalidArgument` if one has too many commands or arguments.
    pub fn check_size(&self) -> Result<()> {
        for Transaction { calls, .. } in &self.transactions {
            let arguments = calls.iter().map(|call| call.arguments.len()).sum();
            for (name, count, most) in
                [("commands", calls.len(), CALLS_MAX), ("arguments", arguments, ARGUMENTS_MAX)]
            {
                if count > most {
                    return Err(Error::invalid(format!(
                        "the transaction has {count} {name}, more than {most}: split it"
                    )));
                }
            }
        }
        Ok(())
    }

    /// The message with some of these transactions.
    #[must_use]
    pub fn batch(&self, transactions: Transactions, epoch: Epoch, timeout_ms: u32) -> Transact {
        let Self { bucket, trace, stale, reply_bytes_max, .. } = *self;
        Transact { bucket, epoch, trace, stale, forward: false, timeout_ms, reply_bytes_max, transactions }
    }

    fn shard(&self, partition: PartitionId) -> ShardId {
        ShardId { partition, bucket: self.bucket }
    }
}

/// The calling node, which may be an owner of the keys.
pub trait LocalReplica: Sync {
    /// Its number.
    fn number(&self) -> NodeNumber;
    /// Its clock, or 0 if that is wrong.
    fn now(&self) -> Time;
    /// Whether it leads a shard, as far as it knows.
    fn leads(&self, shard: ShardId) -> bool;
    /// This node as the sender of a transaction, if its replica counts.
    fn sender(&self, shard: ShardId) -> Option<Sender>;
    /// Waits until this node has stored the batch of an early answer.
    fn await_batch(
        &self,
        shard: ShardId,
        position: Position,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<()>>;
    /// Runs a batch on this node.
    fn answer(&self, batch: Transact) -> BoxFuture<'_, Result<Answers>>;
}

/// A request on its way, with the node that sends it.
#[derive(Clone, Copy)]
struct Sending<'a> {
    request: &'a TransactRequest,
    local: Option<&'a dyn LocalReplica>,
    /// The most bytes of the replies that another node may send. The answer to a write cannot be refused once it
    /// arrives, so a client's account must have room for it before.
    room: u32,
}

/// A node and its answer to one transaction. The error is that of the connection.
type Asked = (NodeNumber, Result<Answer>);

impl Router {
    /// Runs transactions at the leaders of their shards.
    ///
    /// # Errors
    /// Those of a transaction are `QuorumUnavailable` and `Timeout` with the reason of each owner, or come from the
    /// leader. They have `maybe_applied` and the name of the request if it may have been executed. The whole request
    /// fails with `InvalidArgument` if it is too large or `retry` names another one, and as `lift` says.
    pub async fn transact(
        &self,
        request: &TransactRequest,
        local: Option<&dyn LocalReplica>,
    ) -> Result<TransactResults> {
        request.check_size()?;
        let is_charged = request.calls().any(Call::writes) && Scope::current().is_some();
        let room = request.reply_bytes_max.min(if is_charged { ROOM.0 } else { ROOM_MAX });
        let (sending, mut all) = (Sending { request, local, room }, request.transactions.clone());
        if let [one] = &mut *all
            && let Some(name) = &request.retry
        {
            retry::restore(name, request, one)?;
        } else if !request.is_forwarded {
            self.identify(sending, &mut all).await?;
        }
        if all.len() > 1 {
            // Boxed, so that the future of a single transaction stays small.
            return Box::pin(self.transact_all(sending, all)).await?.lift();
        }
        let one = all.pop().ok_or_else(|| Error::invalid("the request has no transaction"))?;
        if request.is_forwarded && one.again && local.is_some() {
            // An owner has just failed the sender, and may fail this node, too.
            Box::pin(self.check_owners(sending, one.partition)).await;
        }
        Ok(TransactResults(smallvec![Ok(self.complete(sending, one, None).await?)]))
    }

    /// Gives an id and a time to each transaction that writes.
    async fn identify(&self, sending: Sending<'_>, all: &mut [Transaction]) -> Result<()> {
        let Some(partition) = all.iter().find(|one| one.writes()).map(|one| one.partition) else {
            return Ok(());
        };
        let known = self.session.time(self.env.now()).or_else(|| sending.local.map(LocalReplica::now));
        planted!(FirstWriteHasNoTime => let known = known.or(Some(Time(0))));
        let time = match known {
            Some(time) => time,
            None => Box::pin(self.ask_time(sending.request, partition)).await?,
        };
        let floors = self.session.floors.read();
        for one in all.iter_mut().filter(|one| one.writes()) {
            let floor = floors.get(&sending.request.shard(one.partition)).copied().unwrap_or_default();
            (one.id, one.seen) = (self.session.begin(), time.max(floor));
        }
        Ok(())
    }

    /// Asks any owner of a partition for the time.
    async fn ask_time(&self, request: &TransactRequest, partition: PartitionId) -> Result<Time> {
        let empty = TransactRequest::new(request.shard(partition), [], request.deadline, request.trace);
        let sending = Sending { request: &TransactRequest { stale: true, ..empty }, local: None, room: 0 };
        let answer = self.ask_leader(sending, &mut Transaction::new(partition, []), None).await;
        let now = answer.map_err(|error| error.maybe_applied_if(false))?.now;
        self.session.heard(now, self.env.now());
        Ok(now)
    }

    /// Sends each transaction to its likely leader, in batches. No batch waits for the retries of another.
    async fn transact_all(&self, sending: Sending<'_>, all: Transactions) -> Result<TransactResults> {
        let (request, topology) = (sending.request, current(self.source.as_ref())?);
        let rules = (&*topology, topology.buckets.get(&request.bucket).ok_or_else(|| gone(request.bucket))?);
        let batches = self.batches(sending, rules, &all);
        let slots: BTreeMap<_, _> =
            batches.iter().map(|(node, _)| (*node, Semaphore::new(IN_FLIGHT_MAX))).collect_map();
        let run = |(node, indexes): &(Option<NodeNumber>, Vec<usize>)| {
            let transactions = indexes.iter().map(|index| all[*index].clone()).collect();
            self.run_batch(sending, rules, node.zip(slots.get(node)), transactions)
        };
        let mut results: Vec<_> = all.iter().map(|_| None).collect();
        for ((_, indexes), ended) in batches.iter().zip(join_all(batches.iter().map(run)).await) {
            for (index, result) in indexes.iter().zip(ended) {
                results[*index] = result;
            }
        }
        Ok(TransactResults(results.into_iter().flatten().collect()))
    }

    /// Sends a batch to a node, which has slots for the batches in flight. Then retries the transactions that are left,
    /// each by itself. Returns a result for each.
    async fn run_batch(
        &self,
        sending: Sending<'_>,
        rules: (&Topology, &BucketSettings),
        target: Option<(NodeNumber, &Semaphore)>,
        all: Transactions,
    ) -> Vec<Option<Result<Transacted>>> {
        let (request, mut answers) = (sending.request, None);
        if let Some((node, slots)) = target {
            let slot = slots.acquire().await;
            // An earlier batch may have failed meanwhile.
            if self.peers.reaches(node) {
                let wanted = request.reply_bytes_max.min(ROOM.1);
                let charge = if wanted > sending.room { reserve(wanted) } else { None };
                let room = if charge.is_some() { wanted } else { sending.room };
                let asked = self.ask(Sending { room, ..sending }, rules, node, all.clone(), false).await;
                drop((slot, charge));
                if let Some(first) = all.first().filter(|_| is_silence(&asked)) {
                    Box::pin(self.check_owners(sending, first.partition)).await;
                }
                answers = Some((node, asked.map(Answers::into_iter)));
            }
        }
        let (mut results, mut left, mut clock) = (Vec::with_capacity(all.len()), Vec::new(), Time(0));
        for one in all {
            let first = answers.as_mut().and_then(|(node, answers)| {
                Some((
                    *node,
                    answers.as_mut().map(Iterator::next).map_err(|error| error.clone()).transpose()?,
                ))
            });
            results.push(match first {
                Some((_, Ok(Answer::Transacted(done)))) if done.outcome != Outcome::Unknown => {
                    self.note_leader(request, one.partition, done.leader);
                    self.end(request, one.id);
                    clock = done.now;
                    Some(Ok(done))
                }
                first => {
                    left.push(Box::pin(self.complete(sending, one, first)));
                    None
                }
            });
        }
        self.session.heard(clock, self.env.now());
        let open = results.iter_mut().filter(|result| result.is_none());
        open.zip(join_all(left).await).for_each(|(place, result)| *place = Some(result));
        results
    }

    /// Groups transactions by the node to ask first. Returns their indexes. This node comes last, so that the others
    /// work meanwhile.
    fn batches(
        &self,
        sending: Sending<'_>,
        (topology, bucket): (&Topology, &BucketSettings),
        all: &[Transaction],
    ) -> Vec<(Option<NodeNumber>, Vec<usize>)> {
        let (mut batches, mut open) = (Vec::new(), BTreeMap::<_, (Vec<usize>, usize, usize)>::new());
        for (index, one) in all.iter().enumerate() {
            let owners = topology.leaders(one.partition, bucket);
            let leader = self.known_leader(sending, one.partition, &owners);
            let node = leader.or_else(|| self.nearest(topology, &owners, sending.local));
            let (indexes, calls, bytes) = open.entry(node).or_default();
            let size = (one.calls.len().max(1), one.calls.iter().map(Call::byte_len).sum::<usize>());
            if !indexes.is_empty() && (*calls + size.0 > BATCH.0 || *bytes + size.1 > BATCH.1) {
                batches.push((node, std::mem::take(indexes)));
                (*calls, *bytes) = (0, 0);
            }
            indexes.push(index);
            (*calls, *bytes) = (*calls + size.0, *bytes + size.1);
        }
        batches.extend(open.into_iter().map(|(node, (indexes, ..))| (node, indexes)));
        batches.sort_by_key(|(node, _)| sending.local.is_some_and(|local| Some(local.number()) == *node));
        batches
    }

    /// Sends a batch to a node, which may be this one. The error is that of the connection.
    async fn ask(
        &self,
        Sending { request, local, room }: Sending<'_>,
        (topology, bucket): (&Topology, &BucketSettings),
        node: NodeNumber,
        mut transactions: Transactions,
        forward: bool,
    ) -> Result<Answers> {
        let owner = local.filter(|local| local.number() != node && !forward && !request.stale);
        let mut sent = SmallVec::<[_; 1]>::new();
        for one in &mut transactions {
            // This also removes what a client claims. An empty transaction has to reach all followers.
            let shard = request.shard(one.partition);
            one.sender = owner.filter(|_| !one.calls.is_empty()).and_then(|owner| owner.sender(shard));
            sent.push(one.sender.map(|sender| (shard, sender.term)));
        }
        let changed = transactions.iter().map(|one| topology.changed_for(one.partition, bucket)).max();
        let (epoch, count) = (topology.required_epoch(changed.unwrap_or_default()), transactions.len());
        let attempt = self.attempt(request.deadline, !request.is_long_poll());
        // A node answers a batch as a whole. It must give up on slow shards while the other answers still count.
        let timeout_ms = timeout_ms(attempt).div_ceil(if count > 1 { 2 } else { 1 });
        // This node charges its own replies before it changes anything.
        let here = local.filter(|local| local.number() == node);
        let reply_bytes_max = here.map_or(room, |_| room.max(request.reply_bytes_max));
        let batch = Transact { forward, reply_bytes_max, ..request.batch(transactions, epoch, timeout_ms) };
        let response = match here {
            Some(local) => local.answer(batch).await.map_or_else(Response::Failed, Response::Transacted),
            None => self.peers.call(node, Request::Transact(batch), attempt).await?,
        };
        let answer = match response {
            Response::Transacted(mut answers) if answers.len() == count => {
                for (answer, sent) in answers.iter_mut().zip(sent) {
                    let (Answer::Early(done, version), Some((owner, (shard, term)))) =
                        (&*answer, owner.zip(sent))
                    else {
                        continue;
                    };
                    let stored =
                        owner.await_batch(shard, Position { term, version: *version }, attempt).await;
                    *answer = stored.map_or_else(
                        |error| early_answer_failed(&error),
                        |()| Answer::Transacted(Transacted::clone(done)),
                    );
                }
                return Ok(answers);
            }
            Response::Failed(error) => Answer::Failed(error),
            other => Answer::Failed(unexpected(&other).maybe_applied_if(true)),
        };
        Ok(vec![answer; count])
    }

    /// Runs a transaction to its end. `first` is the answer to its attempt in a batch.
    async fn complete(
        &self,
        sending: Sending<'_>,
        mut one: Transaction,
        mut first: Option<Asked>,
    ) -> Result<Transacted> {
        let request = sending.request;
        loop {
            let ended = self.ask_with_room(sending, &mut one, first.take()).await.and_then(|done| match done
                .outcome
            {
                Outcome::Unknown if one.again || request.retry.is_some() => {
                    let text = "the key's leader does not know any more whether the request was carried \
                                out: read the key to find out";
                    Err(Error::new(ErrorKind::Timeout, text))
                }
                _ => Ok(done),
            });
            let done = ended.map_err(|error| {
                // An earlier attempt may have been executed, even if the last one was not.
                let maybe = (error.maybe_applied() || one.again) && one.writes();
                if !maybe {
                    self.end(request, one.id);
                }
                error.maybe_applied_if(maybe).with_request(maybe.then(|| retry::name(request, &one)))
            })?;
            self.end(request, one.id);
            if done.outcome != Outcome::Unknown {
                self.session.heard(done.now, self.env.now());
                return Ok(done);
            }
            if request.is_forwarded || done.now == one.seen {
                return Ok(done);
            }
            // Nothing was executed. The leader accepts a new request if that comes with the clock of this answer.
            self.session.floors.write().insert(request.shard(one.partition), done.now);
            (one.id, one.seen) = (self.session.begin(), done.now);
        }
    }

    /// Like `ask_leader`, but repeats a transaction with more room until its replies fit. Commands that only share it
    /// are left to the caller, unless they may have been executed.
    async fn ask_with_room(
        &self,
        mut sending: Sending<'_>,
        one: &mut Transaction,
        mut first: Option<Asked>,
    ) -> Result<Transacted> {
        let (request, mut _charge) = (sending.request, None);
        loop {
            let error = match self.ask_leader(sending, one, first.take()).await {
                Err(error) if error.message() == REPLIES_TOO_LARGE && sending.room < ROOM_MAX => error,
                ended => return ended,
            };
            one.again |= error.maybe_applied();
            if request.has_independent_calls() && !one.again {
                return Err(error);
            }
            (_charge, sending.room) =
                (None, sending.room.max(ROOM.0).saturating_mul(ROOM_GROWTH).min(ROOM_MAX));
            while let Some(scope) = Scope::current() {
                _charge = reserve(sending.room);
                if _charge.is_some() {
                    break;
                } else if request.deadline.passed() {
                    return Err(scope.account().refusal());
                }
                Box::pin(self.env.sleep(POLL_INTERVAL)).await;
            }
        }
    }

    /// Frees the slot of a transaction, unless another node or an earlier call has begun it.
    fn end(&self, request: &TransactRequest, id: RequestId) {
        if id != RequestId::default() && !request.is_forwarded && request.retry.is_none() {
            self.session.end(id);
        }
    }

    fn note_leader(&self, request: &TransactRequest, partition: PartitionId, leader: NodeNumber) {
        let shard = request.shard(partition);
        if !request.stale && self.session.leaders.read().get(&shard) != Some(&leader) {
            self.session.leaders.write().insert(shard, leader);
        }
    }

    /// Asks the last known leader first, then each owner until one knows the leader. Starts over until a
    /// leader has answered.
    async fn ask_leader(
        &self,
        sending: Sending<'_>,
        one: &mut Transaction,
        mut first: Option<Asked>,
    ) -> Result<Transacted> {
        let Sending { request, local, .. } = sending;
        let (mut failures, mut pause, mut rounds) = (Failures::default(), BACKOFF, ROUNDS);
        loop {
            let topology = current(self.source.as_ref())?;
            let bucket = topology.buckets.get(&request.bucket).ok_or_else(|| gone(request.bucket))?;
            let mut owners = topology.leaders(one.partition, bucket);
            let (mut next, mut forward) = (self.known_leader(sending, one.partition, &owners), false);
            for _ in 0..HOPS {
                let asked = first.as_ref().map(|(node, _)| *node);
                let Some(node) = asked.or(next).or_else(|| self.nearest(&topology, &owners, local)) else {
                    break;
                };
                let is_leader = next.take_if(|next| *next == node).is_some();
                owners.retain(|owner| *owner != node);
                let answer = match first.take() {
                    Some((_, answer)) => answer,
                    None => {
                        let asking =
                            self.ask(sending, (&topology, bucket), node, smallvec![one.clone()], forward);
                        asking.await.map(|mut answers| answers.swap_remove(0))
                    }
                };
                let is_silent = asked.is_none() && is_silence(&answer);
                forward = false;
                match answer {
                    Ok(Answer::Transacted(done)) => {
                        self.note_leader(request, one.partition, done.leader);
                        return Ok(done);
                    }
                    Ok(Answer::NotLeader(leader)) => {
                        forward = self.needs_detour(request, local, node, leader);
                        next = Some(if forward { node } else { leader });
                    }
                    Ok(Answer::Moved(epoch)) => failures.leaves(node, behind(node, epoch), Some(epoch)),
                    Ok(Answer::Failed(error)) if has_wrong_time(&error, one) => {
                        forget_time(request, one, error)?;
                        next = Some(node);
                    }
                    refused => {
                        let error = self.refusal(node, refused, one)?;
                        let ends = is_leader && speaks_for_all(&error, local);
                        failures.leaves(node, error, None);
                        if ends || failures.refusals >= REFUSALS_MAX {
                            break;
                        }
                    }
                }
                if is_silent && !request.deadline.passed() {
                    Box::pin(self.check(&owners, local, request.deadline)).await;
                }
                if request.deadline.passed() {
                    break;
                }
            }
            if let Some(leader) = next {
                let text = format!("n{leader} does not lead the key yet");
                failures.leaves(leader, Error::new(ErrorKind::QuorumUnavailable, text), None);
            }
            // Boxed, because it is rare and would make the future of each request too large.
            Box::pin(self.wait_for_leader(request, topology.epoch, &mut failures, &mut pause, &mut rounds))
                .await?;
        }
    }

    /// Returns why an owner has not carried out a transaction.
    ///
    /// # Errors
    /// The error for the caller, if no other owner would do better.
    fn refusal(&self, node: NodeNumber, answer: Result<Answer>, one: &mut Transaction) -> Result<Error> {
        match answer {
            Ok(Answer::Failed(error)) if goes_elsewhere(&error) => {
                one.again |= error.maybe_applied();
                Ok(self.member_error(node, error))
            }
            Ok(Answer::Failed(error)) => Err(error),
            Ok(_) => Err(Error::corrupt("an early answer was not asked for").maybe_applied_if(true)),
            Err(error) if error.kind() == ErrorKind::Unauthorized && self.peers.pool().is_client() => {
                Err(error)
            }
            Err(error) => {
                one.again |= error.maybe_applied();
                Ok(unreachable_member(node, &error))
            }
        }
    }

    /// Like `check`, for all owners of a partition.
    async fn check_owners(&self, Sending { request, local, .. }: Sending<'_>, partition: PartitionId) {
        let topology = self.source.current().filter(|_| !request.deadline.passed());
        let owners =
            topology.and_then(|known| Some(known.leaders(partition, known.buckets.get(&request.bucket)?)));
        self.check(&owners.unwrap_or_default(), local, request.deadline).await;
    }

    /// Finds out which of these owners answer, after another one was silent. To wait as long for a second one
    /// would use up the caller's time.
    async fn check(&self, owners: &Nodes, local: Option<&dyn LocalReplica>, deadline: Deadline) {
        let is_remote = |owner: &NodeNumber| local.is_none_or(|local| local.number() != *owner);
        // A member that has failed already is not worth the wait.
        let unknown = owners.iter().copied().filter(is_remote).filter(|owner| self.peers.reaches(*owner));
        self.peers.check(unknown, deadline).await;
    }

    /// Whether this member should let the owner that has named the leader forward the request. A request that
    /// was forwarded already takes no detour, so that it cannot go round in circles.
    fn needs_detour(
        &self,
        request: &TransactRequest,
        local: Option<&dyn LocalReplica>,
        owner: NodeNumber,
        leader: NodeNumber,
    ) -> bool {
        local.is_some_and(|local| ![owner, leader].contains(&local.number()))
            && !request.is_forwarded
            && !self.answers(leader)
    }

    /// Whether a member has neither failed nor fallen silent.
    fn answers(&self, node: NodeNumber) -> bool {
        self.peers.reaches(node) && !self.peers.avoided(node)
    }

    /// The last known leader of a shard. Skips one that has not answered recently: if it is gone, the other owners
    /// elect a new one.
    fn known_leader(
        &self,
        Sending { request, local, .. }: Sending<'_>,
        partition: PartitionId,
        owners: &Nodes,
    ) -> Option<NodeNumber> {
        let shard = request.shard(partition);
        if let Some(local) = local.filter(|local| request.is_forwarded && local.leads(shard)) {
            return Some(local.number());
        }
        let known = self.session.leaders.read().get(&shard).copied();
        known.filter(|leader| !request.stale && owners.contains(leader) && self.answers(*leader))
    }

    /// The owner to ask if the leader is not known: one that has not failed recently, if possible in the same
    /// data centre.
    fn nearest(
        &self,
        topology: &Topology,
        owners: &Nodes,
        local: Option<&dyn LocalReplica>,
    ) -> Option<NodeNumber> {
        let home =
            local.and_then(|local| topology.data_centre_of(local.number())).or(self.data_centre.as_deref());
        let owners = self.in_order(topology, owners.iter().copied(), home, true);
        owners.iter().find(|owner| self.peers.reaches(**owner)).or(owners.first()).copied()
    }

    /// Waits before all owners are asked again, or fetches the newer topology that one of them has.
    ///
    /// # Errors
    /// The reasons of all owners, if there is no point in asking them again.
    async fn wait_for_leader(
        &self,
        request: &TransactRequest,
        known: Epoch,
        failures: &mut Failures,
        pause: &mut Backoff,
        rounds: &mut u32,
    ) -> Result<()> {
        // If the account of a client lacks room, the operation waits in its queue instead.
        account::check_room()?;
        let newer = failures.newer.take().filter(|newer| *newer > known);
        // An overload applies nothing and passes, so it uses up no round.
        let overloaded = std::mem::take(&mut failures.refusals) > 0 && newer.is_none();
        *rounds -= u32::from(!overloaded);
        let hopeless = failures.hopeless.take() == Some(true);
        // The client repeats a request that it has sent to this node.
        let repeated = request.is_forwarded && newer.is_none();
        if request.deadline.passed() || *rounds == 0 || hopeless || repeated {
            return Err(std::mem::take(failures).into_error());
        }
        if let Some(newer) = newer {
            return self.source.refresh(newer, request.deadline).await;
        }
        let next = pause.jittered(&self.env);
        match overloaded {
            true => self.env.sleep(next.min(request.deadline.remaining())).await,
            false => self.pause(next, request.deadline).await,
        }
        Ok(())
    }
}

/// Charges replies to the client of the running request, if there is one and its account has room.
fn reserve(bytes: u32) -> Option<Charge> {
    let mut charge = Scope::current()?.account().results();
    charge.try_set(bytes as usize).then_some(charge)
}

/// Whether a node has not answered in time.
fn is_silence<T>(answer: &Result<T>) -> bool {
    answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::Timeout)
}

/// The answer if the sender could not commit an early one. The transaction is then repeated.
fn early_answer_failed(error: &Error) -> Answer {
    let text = format!("this node has not stored the write: {}", error.message());
    Answer::Failed(Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(true))
}

/// Whether the leader has refused the time that the transaction carries, because a wrong clock gave it.
fn has_wrong_time(error: &Error, one: &Transaction) -> bool {
    error.kind() == ErrorKind::ClockSkew && one.seen > Time(0)
}

/// Prepares to repeat a transaction without its time.
///
/// # Errors
/// The leader's error at a forwarding node: all retries of a client must carry the same time.
fn forget_time(request: &TransactRequest, one: &mut Transaction, error: Error) -> Result<()> {
    if request.is_forwarded {
        return Err(error);
    }
    one.again |= error.maybe_applied();
    one.seen = Time(0);
    Ok(())
}

/// Whether another owner may succeed after this error.
pub(super) fn goes_elsewhere(error: &Error) -> bool {
    use ErrorKind::{ClockSkew, Closed, Corruption, Io, StorageFull};
    error.retryable() || [Closed, ClockSkew, StorageFull, Io, Corruption].contains(&error.kind())
}

/// Whether to stop after this error of the leader instead of asking other owners. An overloaded
/// leader needs a pause. A member that serves a client reports a full disk only after it has asked
/// the other owners.
fn speaks_for_all(error: &Error, local: Option<&dyn LocalReplica>) -> bool {
    match error.kind() {
        ErrorKind::Overloaded => true,
        ErrorKind::StorageFull => local.is_none(),
        _ => false,
    }
}
