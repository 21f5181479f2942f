//! Brings transactions on strong buckets to the leaders of their shards. `routing` decides on each step. This driver
//! carries it out: it calls the local leader, sends a frame, or waits.

mod batches;
mod cutting;
mod request;
mod routing;
mod sharing;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use smallvec::{SmallVec, smallvec};

use super::retry;
use super::router::{Router, gone, timeout_ms, unexpected};
use super::source::no_cluster;
pub use cutting::{BATCH_CALLS_MAX, Round, rounds};
pub use request::{TransactRequest, TransactResults};
use ringkeep_base::Backoff;
use ringkeep_base::budget;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_base::planted;
use ringkeep_commands::Outcome;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::strong::{
    Answer, Answers, Early, Sender, Transact, Transacted, Transaction, Transactions, Update,
};
use ringkeep_wire::{Request, Response};
use routing::{Origin, Routing, Step, Target, View, Wait};
use sharing::InFlight;
pub(crate) use sharing::Links;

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
    /// Waits until this node has stored the batch of an early answer, from the update in it or from a later message.
    fn await_batch(
        &self,
        shard: ShardId,
        position: Position,
        update: Option<Update>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<()>>;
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
        &self,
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
        if request.is_forwarded && transaction.again {
            // An owner has just failed the sender, and may fail this node, too.
            Box::pin(sending.probe(sending.owners(transaction.partition))).await;
        }
        let mut routing = sending.routing(transaction);
        let first = routing.next(&sending);
        let done = sending.drive(routing, first).await?;
        Ok(TransactResults(smallvec![Ok(done)]))
    }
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
    router: &'a Router,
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

    /// Carries out the steps of a transaction until it has ended.
    async fn drive(mut self, mut routing: Routing<'_>, mut step: Step) -> Result<Transacted> {
        loop {
            step = match step {
                Step::Ask(target) => {
                    let transactions = smallvec![routing.transaction.clone()];
                    let may_share = routing.is_first_attempt && self.may_share();
                    let answers = self.ask(target, transactions, may_share).await;
                    let answer = answers.map(|mut answers| answers.swap_remove(0));
                    routing.receive(target.node(), answer, &self)
                }
                // Boxed, because it is rare and would make the future of each request larger.
                Step::Wait(wait) => match Box::pin(self.wait(wait)).await {
                    Ok(()) => routing.next(&self),
                    Err(error) => routing.fail(error),
                },
                Step::Done(result) => return result.inspect(|done| self.note_time(done)),
            };
        }
    }

    /// Whether the request is an ordinary call of this process, which can share its frame with others.
    fn may_share(&self) -> bool {
        let request = self.request;
        let is_own = !request.is_forwarded && budget::client().is_none();
        let is_ordinary = !request.stale && !request.has_independent_calls;
        is_own && is_ordinary && request.retry.is_none()
    }

    /// Makes one attempt, and returns an answer for each transaction. The error is that of the connection.
    async fn ask(
        &self,
        target: Target,
        mut transactions: Transactions,
        may_share: bool,
    ) -> Result<Answers> {
        let request = self.request;
        let is_long_poll = request.is_long_poll();
        let in_flight = match (target, self.local) {
            (Target::Send(node), Some(_)) if !is_long_poll => {
                Some(InFlight::begin(self.router, node))
            }
            _ => None,
        };
        let mut senders = SmallVec::<[_; 1]>::new();
        let mut changed = Epoch::default();
        for transaction in &mut transactions {
            // This also removes what a client claims.
            transaction.sender = self.sender(target, transaction);
            if let Some(sender) = &mut transaction.sender {
                sender.takes_update = in_flight.as_ref().is_some_and(InFlight::is_alone);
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
        if let (Target::Here(_), Some(local)) = (target, self.local) {
            let answers = local.answer(batch).await;
            return Ok(answers.unwrap_or_else(|error| vec![Answer::Failed(error); count]));
        }
        batch.forward = matches!(target, Target::Forward(_));
        // A caller with little time left would shorten the attempt of all others.
        let may_share = may_share && deadline < request.deadline;
        let mut answers = match &in_flight {
            Some(in_flight) if may_share && in_flight.is_worth_sharing() => {
                vec![in_flight.share(batch, deadline).await?]
            }
            _ => {
                let message = Request::Transact(batch);
                let peers = &self.router.peers;
                let response = peers.call(target.node(), message, deadline).await?;
                answers_of(response, count)
            }
        };
        for (answer, (partition, sender)) in answers.iter_mut().zip(senders) {
            if let (Answer::Early(early), Some(sender)) = (&mut *answer, sender) {
                *answer = self
                    .commit_early(early, partition, sender.term, deadline)
                    .await;
            }
        }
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
        early: &mut Early,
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
        let is_asked_for = |update: &mut Update| update.shard == shard && update.term == term;
        let update = early.update.take_if(is_asked_for);
        match local.await_batch(shard, position, update, deadline).await {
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
        let Router { env, source, .. } = self.router;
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
        let Router { env, session, .. } = self.router;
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
        let mut routing = sending.routing(Transaction::new(partition, []));
        let first = routing.next(&sending);
        Ok(sending.drive(routing, first).await?.now)
    }

    fn note_time(&self, done: &Transacted) {
        if done.outcome != Outcome::Unknown {
            self.router.session.heard(done.now, self.router.env.now());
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
        self.router.peers.reaches(node) && !self.router.peers.avoided(node)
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
