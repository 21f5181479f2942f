//! Brings transactions on strong buckets to the leaders of their shards. A call goes into the `queue` of its known leader.
//! If it does not end there, `routing` decides on each step. This driver carries it out: it calls the local leader, sends
//! a frame, or waits.

mod batches;
mod cutting;
mod queue;
mod request;
mod routing;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use smallvec::{SmallVec, smallvec};

use super::retry;
use super::router::{Router, gone, timeout_ms, unexpected};
use super::source::no_cluster;
pub use cutting::{BATCH_CALLS_MAX, Round, rounds};
use queue::InFlight;
pub(crate) use queue::Queues;
pub use queue::{cork, uncork};
pub use request::{TransactRequest, TransactResults};
use ringkeep_base::Backoff;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_base::planted;
use ringkeep_commands::{Call, Command, Outcome};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::strong::{
    Answer, Answers, Early, Sender, Transact, Transacted, Transaction, Transactions, Update,
};
use ringkeep_wire::{Request, Response};
use routing::{Origin, Routing, Step, Target, View, Wait};

/// The calling node, which may be an owner of the keys.
pub trait LocalReplica: Send + Sync {
    /// A copy for a task.
    fn boxed(&self) -> Box<dyn LocalReplica>;
    /// Its number.
    fn number(&self) -> NodeNumber;
    /// Its clock, or 0 if that is wrong.
    fn now(&self) -> Time;
    /// Whether it leads a shard, as far as it knows.
    fn leads(&self, shard: ShardId) -> bool;
    /// This node as the sender of a transaction, if its replica counts.
    fn sender(&self, shard: ShardId) -> Option<Sender>;
    /// Applies the update in an early answer.
    ///
    /// # Errors
    /// Errors from the storage engine.
    fn take_carried(&self, update: &Update) -> Result<()>;
    /// The wait until this node has stored the batch of an early answer. `None` if it has.
    fn await_batch(
        &self,
        shard: ShardId,
        position: Position,
        deadline: Deadline,
    ) -> Option<BoxFuture<'_, Result<()>>>;
    /// Seals the topology, so that partitions change their owners only by moves.
    fn seal(&self, deadline: Deadline) -> BoxFuture<'_, Result<()>>;
    /// Runs a batch on this node.
    fn answer(&self, batch: Transact) -> BoxFuture<'_, Result<Answers>>;
}

impl Router {
    /// Runs transactions at the leaders of their shards. The first attempts use the topology that the caller has fetched.
    ///
    /// # Errors
    /// Those of a transaction are `QuorumUnavailable` and `Timeout` with the reason of each owner, or come from the
    /// leader. They have `maybe_applied` and the name of the request if it may have been executed. The whole request
    /// fails with `InvalidArgument` if it is too large or `retry` names another one, and as `lift` says.
    pub async fn transact(
        self: &Arc<Self>,
        request: &TransactRequest,
        mut topology: Option<Arc<Topology>>,
        local: Option<&dyn LocalReplica>,
    ) -> Result<TransactResults> {
        request.check_size()?;
        let is_sealed = topology.as_ref().is_some_and(|topology| topology.sealed);
        if let Some(local) = local
            && !is_sealed
            && !request.stale
        {
            // This may be the first data of the cluster.
            local.seal(request.deadline).await?;
            topology = self.source.current();
        }
        // A client may have sent its transaction to another node before.
        let is_repeated = request.retry.is_some()
            || request
                .transactions
                .iter()
                .any(|transaction| transaction.again && transaction.writes());
        let topology = with_bucket(topology, request.bucket).map_err(|error| {
            error
                .maybe_applied_if(is_repeated)
                .with_request(request.retry.as_deref().map(str::to_owned))
        })?;
        let sending = Sending {
            router: self,
            request,
            local,
            topology,
        };
        let mut transactions = request.transactions.clone();
        if let [transaction] = &mut *transactions
            && let Some(name) = &request.retry
        {
            retry::restore(name, sending.topology.cluster, request, transaction)?;
        } else if !request.is_forwarded {
            sending.identify(&mut transactions).await?;
        }
        if transactions.len() > 1 {
            // Boxed, so that the future of a single transaction stays small.
            return Box::pin(sending.transact_all(&transactions)).await.lift();
        }
        let transaction = transactions
            .pop()
            .ok_or_else(|| Error::invalid("the request has no transaction"))?;
        let done = sending.transact_one(transaction).await?;
        Ok(TransactResults(smallvec![Ok(done)]))
    }
}

/// Whether the known leader has ended a transaction, so that it needs no routing.
fn is_final(done: &Transacted, known_leader: NodeNumber) -> bool {
    done.leader == known_leader && done.outcome != Outcome::Unknown
}

/// Checks that there is a topology, and that it has a bucket.
fn with_bucket(topology: Option<Arc<Topology>>, bucket: BucketId) -> Result<Arc<Topology>> {
    let topology = topology.ok_or_else(no_cluster)?;
    if !topology.buckets.contains_key(&bucket) {
        return Err(gone(bucket));
    }
    Ok(topology)
}

/// A request on its way.
#[derive(Clone)]
struct Sending<'a> {
    router: &'a Arc<Router>,
    request: &'a TransactRequest,
    local: Option<&'a dyn LocalReplica>,
    /// It has the request's bucket, and is fetched again between rounds.
    topology: Arc<Topology>,
}

impl<'a> Sending<'a> {
    fn bucket(&self) -> &BucketSettings {
        &self.topology.buckets[&self.request.bucket]
    }

    fn routing(&self, transaction: Transaction) -> Routing<'a> {
        Routing::new(
            self.topology.cluster,
            self.request,
            &self.router.session,
            transaction,
        )
    }

    async fn transact_one(&self, mut transaction: Transaction) -> Result<Transacted> {
        let partition = transaction.partition;
        if self.request.is_forwarded && transaction.again {
            // An owner has just failed the sender, and may fail this node, too.
            Box::pin(self.probe(self.owners(partition))).await;
        }
        let mut asked = None;
        if self.may_share(&transaction)
            && let Some(leader) = self.known_leader(partition, &self.owners(partition))
        {
            match self.ask_in_turn(leader, &mut transaction).await {
                Ok(Answer::Transacted(done)) if is_final(&done, leader) => {
                    self.request.free_id(transaction.id, &self.router.session);
                    return Ok(done);
                }
                answer => asked = Some((leader, answer)),
            }
        }
        Box::pin(self.route(transaction, asked)).await
    }

    /// Searches for the leader. `asked` has the node and the answer of the first attempt, if there was one.
    async fn route(
        &self,
        transaction: Transaction,
        asked: Option<(NodeNumber, Result<Answer>)>,
    ) -> Result<Transacted> {
        let mut routing = self.routing(transaction);
        let step = match asked {
            Some((node, answer)) => routing.receive(node, answer, self),
            None => routing.next(self),
        };
        self.clone().drive(routing, step).await
    }

    /// Carries out the steps of a transaction until it has ended.
    async fn drive(mut self, mut routing: Routing<'_>, mut step: Step) -> Result<Transacted> {
        loop {
            step = match step {
                Step::Ask(target) => {
                    let transactions = smallvec![routing.transaction.clone()];

                    let answers = self.ask(target, transactions).await;
                    let answer = answers.map(|mut answers| answers.swap_remove(0));
                    routing.receive(target.node(), answer, &self)
                }
                // Boxed, because it is rare and would make the future of each request larger.
                Step::Wait(wait) => match Box::pin(self.wait(wait)).await {
                    Ok(()) => routing.next(&self),
                    Err(error) => routing.fail(error),
                },
                Step::Done(result) => return result,
            };
        }
    }

    /// Whether the request is an ordinary call of this process, which can share its frame with others.
    fn may_share(&self, transaction: &Transaction) -> bool {
        let request = self.request;
        let is_own = !request.is_forwarded && request.reply_bytes_max == u32::MAX;
        let is_ordinary =
            !request.stale && !request.has_independent_calls && request.retry.is_none();
        let is_quick = |call: &Call| !matches!(call.command, Command::Poll | Command::Snapshot);
        is_own
            && is_ordinary
            && transaction.calls.first().is_some_and(is_quick)
            && self.origin() != Origin::Attached
    }

    /// Makes one attempt, and returns an answer for each transaction. The error is that of the connection.
    fn ask(
        &self,
        target: Target,
        transactions: Transactions,
    ) -> impl Future<Output = Result<Answers>> {
        let frame = match target {
            Target::Send(node) if !self.request.is_long_poll() => {
                Some(self.router.queues.begin(node, self.request.bucket))
            }
            _ => None,
        };
        self.ask_in(frame, target, transactions)
    }

    /// Like `ask`, in a frame that its queue has counted.
    async fn ask_in(
        &self,
        frame: Option<InFlight>,
        target: Target,
        mut transactions: Transactions,
    ) -> Result<Answers> {
        let request = self.request;
        let is_long_poll = request.is_long_poll();
        let mut senders = SmallVec::<[_; 1]>::with_capacity(transactions.len());
        let mut changed = Epoch::default();
        for transaction in &mut transactions {
            // This also removes what a client claims.
            transaction.sender = self.sender(target, transaction);
            if let Some(sender) = &mut transaction.sender {
                sender.takes_update = frame.as_ref().is_some_and(|frame| frame.is_alone);
            }
            senders.push((transaction.partition, transaction.sender));
            changed = changed.max(
                self.topology
                    .changed_for(transaction.partition, self.bucket()),
            );
        }
        let count = transactions.len();
        let deadline = self.router.attempt(request.deadline, !is_long_poll);
        // A node answers a batch as a whole. It must give up on slow shards while the other answers still count.
        let timeout_ms = timeout_ms(deadline).div_ceil(if count > 1 { 2 } else { 1 });
        let mut batch = request.batch(
            transactions,
            self.topology.required_epoch(changed),
            timeout_ms,
        );
        batch.is_shared = frame.as_ref().is_some_and(|frame| frame.is_shared);
        if batch.is_shared && count > 1 {
            batch.reply_bytes_max = batch.reply_bytes_max.min(queue::REPLY_BYTES_MAX);
        }
        batch.forward = matches!(target, Target::Forward(_));
        let mut answers = if let (Target::Here(_), Some(local)) = (target, self.local) {
            let answers = local.answer(batch).await;
            answers.unwrap_or_else(|error| vec![Answer::Failed(error); count])
        } else {
            let asking =
                self.router
                    .peers
                    .start_call(target.node(), Request::Transact(batch), deadline);
            answers_of(asking.await?, count)
        };
        for (answer, (partition, sender)) in answers.iter_mut().zip(senders) {
            if let (Answer::Early(early), Some(sender)) = (&*answer, sender) {
                *answer = self
                    .commit_early(early, partition, sender.term, deadline)
                    .await;
            }
        }
        self.note_time(&answers);
        Ok(answers)
    }

    /// This node as the sender of a transaction, if its replica counts. An empty one has to reach all followers.
    fn sender(&self, target: Target, transaction: &Transaction) -> Option<Sender> {
        if !matches!(target, Target::Send(_)) || self.request.stale || transaction.calls.is_empty()
        {
            return None;
        }
        self.local?
            .sender(self.request.shard(transaction.partition))
    }

    /// Makes an early answer final, once this node has stored its batch.
    async fn commit_early(
        &self,
        early: &Early,
        partition: PartitionId,
        term: Term,
        deadline: Deadline,
    ) -> Answer {
        let local = self.local.expect("only an owner is a sender");
        let shard = self.request.shard(partition);
        let position = Position {
            term,
            version: early.version,
        };
        let is_asked_for = |update: &&Update| update.shard == shard && update.term == term;
        let carried = early.update.as_ref().filter(is_asked_for);
        let mut stored = carried.map_or(Ok(()), |update| local.take_carried(update));
        if stored.is_ok()
            && let Some(arrival) = local.await_batch(shard, position, deadline)
        {
            stored = arrival.await;
        }
        match stored {
            Ok(()) => Answer::Transacted(early.done.clone()),
            Err(error) => {
                let text = format!("this node has not stored the write: {}", error.message());
                Answer::Failed(
                    Error::new(ErrorKind::QuorumUnavailable, text).maybe_applied_if(true),
                )
            }
        }
    }

    async fn wait(&mut self, wait: Wait) -> Result<()> {
        let Router { env, source, .. } = &**self.router;
        let deadline = self.request.deadline;
        match wait {
            Wait::Probes(owners) => {
                self.probe(owners).await;
                return Ok(());
            }
            Wait::Topology(epoch) => source.refresh(epoch, deadline).await?,
            Wait::Election(pause) => {
                self.router
                    .pause(Backoff::jitter(pause, env), deadline)
                    .await;
            }
            Wait::Overload(pause) => {
                env.sleep(Backoff::jitter(pause, env).min(deadline.remaining()))
                    .await;
            }
        }
        self.topology = with_bucket(source.current(), self.request.bucket)?;
        Ok(())
    }

    /// Finds out which of these owners answer. One that has failed already is not worth the wait.
    async fn probe(&self, mut owners: Nodes) {
        if !self.is_late() {
            let peers = &self.router.peers;
            owners.retain(|owner| self.origin() != Origin::Member(*owner) && peers.reaches(*owner));
            peers.check(owners.into_iter(), self.request.deadline).await;
        }
    }

    /// Gives an id and a time to each transaction that writes.
    async fn identify(&self, transactions: &mut [Transaction]) -> Result<()> {
        let Router { env, session, .. } = &**self.router;
        let Some(first) = transactions.iter().find(|transaction| transaction.writes()) else {
            return Ok(());
        };
        let known = session
            .time(env.now())
            .or_else(|| self.local.map(LocalReplica::now));
        planted!(FirstWriteHasNoTime => let known = known.or(Some(Time(0))));
        let time = match known {
            Some(time) => time,
            None => Box::pin(self.ask_time(first.partition)).await?,
        };
        let floors = session.floors.read();
        for transaction in transactions
            .iter_mut()
            .filter(|transaction| transaction.writes())
        {
            let floor = floors.get(&self.request.shard(transaction.partition));
            transaction.id = session.begin();
            transaction.seen = time.max(floor.copied().unwrap_or_default());
        }
        Ok(())
    }

    /// Asks any owner of a partition for the time.
    async fn ask_time(&self, partition: PartitionId) -> Result<Time> {
        let shard = self.request.shard(partition);
        let mut request =
            TransactRequest::new(shard, [], self.request.deadline, self.request.trace);
        request.stale = true;
        let sending = Sending {
            request: &request,
            ..self.clone()
        };
        Ok(sending
            .route(Transaction::new(partition, []), None)
            .await?
            .now)
    }

    fn note_time(&self, answers: &[Answer]) {
        for answer in answers.iter().rev() {
            if let Answer::Transacted(done) = answer
                && done.outcome != Outcome::Unknown
            {
                return self.router.session.heard(done.now, self.router.env.now());
            }
        }
    }
}

impl View for Sending<'_> {
    fn origin(&self) -> Origin {
        match self.local {
            Some(local) => Origin::Member(local.number()),
            None if self.router.peers.relay().is_some() => Origin::Attached,
            None => Origin::Client,
        }
    }

    fn epoch(&self) -> Epoch {
        self.topology.epoch
    }

    fn owners(&self, partition: PartitionId) -> Nodes {
        self.topology.leaders(partition, self.bucket())
    }

    /// Skips a leader that has not answered recently: if it is gone, the other owners elect a new one.
    fn known_leader(&self, partition: PartitionId, owners: &Nodes) -> Option<NodeNumber> {
        let shard = self.request.shard(partition);
        if self.request.is_forwarded
            && let Some(local) = self.local
            && local.leads(shard)
        {
            return Some(local.number());
        }
        let leader = self.router.session.leader(shard)?;
        let is_usable = !self.request.stale && owners.contains(&leader) && self.answers(leader);
        is_usable.then_some(leader)
    }

    /// One that has not failed recently, if possible in the same data centre.
    fn nearest(&self, owners: &Nodes) -> Option<NodeNumber> {
        let own = self
            .local
            .and_then(|local| self.topology.data_centre_of(local.number()));
        let home = own.or(self.router.data_centre.as_deref());
        // All attempts have the same id, so even a write is repeatable.
        let repeatable = true;
        let owners = self
            .router
            .in_order(&self.topology, owners.iter().copied(), home, repeatable);
        let reached = owners
            .iter()
            .find(|owner| self.router.peers.reaches(**owner));
        reached.or(owners.first()).copied()
    }

    fn answers(&self, node: NodeNumber) -> bool {
        self.origin() == Origin::Member(node)
            || self.router.peers.reaches(node) && !self.router.peers.avoided(node)
    }

    fn is_late(&self) -> bool {
        self.request.deadline.passed()
    }
}

/// The answer to each transaction of a batch.
fn answers_of(response: Response, count: usize) -> Answers {
    match response {
        Response::Transacted(answers) if answers.len() == count => answers,
        Response::Failed(error) => vec![Answer::Failed(error); count],
        other => vec![Answer::Failed(unexpected(&other).maybe_applied_if(true)); count],
    }
}
