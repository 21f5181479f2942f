//! Brings transactions on strong buckets to the leaders of their shards. A call goes into the `queue` of its known leader.
//! If it does not end there, `routing` decides on each step. This driver carries it out: it calls the local leader, sends
//! a frame, or waits.

mod attempt;
mod batches;
mod cutting;
mod queue;
mod request;
mod routing;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use tokio::time::Instant;

use super::retry;
use super::router::{Router, gone};
use super::source::no_cluster;
use attempt::Attempt;
pub use cutting::{BATCH_CALLS_MAX, Round, rounds};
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
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::strong::{Answer, Answers, Sender, Transact, Transacted, Transaction, Update};
use routing::{Origin, Routing, Step, View, Wait};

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
        topology: Option<Arc<Topology>>,
        local: Option<&dyn LocalReplica>,
    ) -> Result<TransactResults> {
        request.check_size()?;
        // The rare ways are boxed, so that the future of a usual call stays small.
        let sending = match topology {
            Some(topology)
                if (topology.sealed || local.is_none())
                    && topology.buckets.contains_key(&request.bucket) =>
            {
                Sending {
                    router: self,
                    request,
                    local,
                    topology,
                }
            }
            other => Box::pin(self.prepare(request, other, local)).await?,
        };
        let Some((leader, transaction, mut attempt)) = sending.start_call() else {
            return Box::pin(sending.transact_any()).await;
        };
        let rest = match sending
            .finish(&mut attempt)
            .await
            .map(|mut answers| answers.swap_remove(0))
        {
            Ok(Answer::Transacted(done)) if is_final(&done, leader) => {
                request.free_id(transaction.id, &self.session);
                return Ok(TransactResults([Ok(done)].into()));
            }
            answer => {
                let mut routing = sending.routing(transaction);
                let step = sending.receive_first(&mut routing, leader, answer, &attempt);
                Box::pin(sending.clone().drive(routing, step))
            }
        };
        Ok(TransactResults([Ok(rest.await?)].into()))
    }

    /// Gets a sealed topology with the bucket of a request.
    async fn prepare<'a>(
        self: &'a Arc<Self>,
        request: &'a TransactRequest,
        mut topology: Option<Arc<Topology>>,
        local: Option<&'a dyn LocalReplica>,
    ) -> Result<Sending<'a>> {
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
        Ok(Sending {
            router: self,
            request,
            local,
            topology,
        })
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

    /// Queues a request with one ordinary transaction for its known leader.
    fn start_call(&self) -> Option<(NodeNumber, Transaction, Attempt<'a>)> {
        let [transaction] = &*self.request.transactions else {
            return None;
        };

        let leader =
            self.known_leader(transaction.partition, &self.owners(transaction.partition))?;
        if !self.may_share(transaction, leader) {
            return None;
        }
        let limit = self.attempt_limit();
        let mut transaction = transaction.clone();
        if transaction.writes() {
            self.give_ids(
                std::slice::from_mut(&mut transaction),
                self.known_time(limit.made())?,
            );
        }
        let attempt = self.enqueue(leader, [transaction.clone()].into(), limit);
        Some((leader, transaction, attempt))
    }

    /// Runs a request that `start_call` does not take.
    async fn transact_any(&self) -> Result<TransactResults> {
        let request = self.request;
        let mut transactions = request.transactions.clone();
        if let [transaction] = &mut *transactions
            && let Some(name) = &request.retry
        {
            retry::restore(name, self.topology.cluster, request, transaction)?;
        } else if !request.is_forwarded {
            self.identify(&mut transactions).await?;
        }
        if transactions.len() > 1 {
            return Box::pin(self.transact_all(&transactions)).await.lift();
        }
        let transaction = transactions
            .pop()
            .ok_or_else(|| Error::invalid("the request has no transaction"))?;
        if request.is_forwarded && transaction.again {
            // An owner has just failed the sender, and may fail this node, too.
            Box::pin(self.probe(self.owners(transaction.partition))).await;
        }
        Ok(TransactResults(
            [Ok(Box::pin(self.route(transaction)).await?)].into(),
        ))
    }

    /// Searches for the leader.
    fn route(&self, transaction: Transaction) -> impl Future<Output = Result<Transacted>> {
        let mut routing = self.routing(transaction);
        let step = routing.next(self);
        self.clone().drive(routing, step)
    }

    /// Passes the answer to the first attempt of a transaction to its routing.
    fn receive_first(
        &self,
        routing: &mut Routing<'_>,
        node: NodeNumber,
        mut answer: Result<Answer>,
        attempt: &Attempt<'_>,
    ) -> Step {
        // The leader gives a batch only half of the time, so the call asks it again.
        if let Ok(Answer::Failed(error)) = &answer
            && error.kind() == ErrorKind::Timeout
            && matches!(attempt, Attempt::Queued(_))
            && !self.is_late()
        {
            routing.transaction.again |= error.maybe_applied();
            answer = Ok(Answer::NotLeader(node));
        }
        routing.receive(node, answer, self)
    }

    /// Carries out the steps of a transaction until it has ended.
    async fn drive(mut self, mut routing: Routing<'_>, mut step: Step) -> Result<Transacted> {
        loop {
            step = match step {
                Step::Ask(target) => {
                    let mut attempt = self.ask(target, [routing.transaction.clone()].into());
                    let answers = self.finish(&mut attempt).await;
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
    fn may_share(&self, transaction: &Transaction, leader: NodeNumber) -> bool {
        let request = self.request;
        let is_ordinary = !request.is_forwarded && !request.stale && request.retry.is_none();
        let is_slow = |call: &Call| {
            // At their leader, the queue keeps scripts from taking all threads.
            let is_sent_script = call.is_script() && self.origin() != Origin::Member(leader);
            is_sent_script || matches!(call.command, Command::Poll | Command::Snapshot)
        };
        let calls = &transaction.calls;
        is_ordinary
            && !calls.is_empty()
            && !calls.iter().any(is_slow)
            && self.origin() != Origin::Attached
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
        let Some(first) = transactions.iter().find(|transaction| transaction.writes()) else {
            return Ok(());
        };
        let time = match self.known_time(self.router.env.now()) {
            Some(time) => time,
            None => Box::pin(self.ask_time(first.partition)).await?,
        };
        self.give_ids(transactions, time);
        Ok(())
    }

    fn known_time(&self, now: Instant) -> Option<Time> {
        let known = self
            .router
            .session
            .time(now)
            .or_else(|| self.local.map(LocalReplica::now));
        planted!(FirstWriteHasNoTime => return known.or(Some(Time(0))));
        known
    }

    fn give_ids(&self, transactions: &mut [Transaction], time: Time) {
        let session = &self.router.session;
        let floors = session.floors.read();
        for transaction in transactions
            .iter_mut()
            .filter(|transaction| transaction.writes())
        {
            let floor = floors.get(&self.request.shard(transaction.partition));
            transaction.id = session.begin();
            transaction.seen = time.max(floor.copied().unwrap_or_default());
        }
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
        Ok(sending.route(Transaction::new(partition, [])).await?.now)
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
