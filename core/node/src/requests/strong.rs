//! Serves strong buckets: transactions of this process and of clients, and messages from
//! other owners.

use std::sync::Arc;
use std::time::Duration;

use super::feeds::name_changes;
use futures_util::FutureExt;
use ringkeep_ring::shard::Term;
use ringkeep_strong::{Progress, Updating};
use ringkeep_wire::Handled;
use ringkeep_wire::Hello;
use tracing::Span;

use super::responses::boxed;
use crate::NodeCore;
use crate::health::{Operation, Served};
use crate::lifecycle::OperationGuard;
use crate::lifecycle::Serving;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::settings::Durability;
use ringkeep_commands::{Call, Command, FoundValue, Outcome, Replies};
use ringkeep_engines::{bucket_for, check_kind};
use ringkeep_peers::{Caller, LocalReplica, TopologySource, TransactRequest, TransactResults};
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{BucketSettings, Kind, Topology};
use ringkeep_strong::{Shards, Strong};
use ringkeep_wire::strong::{Answer, Answers, Sender, Transact, Transacted, Transaction, Update};
use ringkeep_wire::{Connection, Request, Response, Role, Route};

/// A batch after its first step on this node.
enum Begun {
    Done(Answers),
    Waits(Box<Progress>, Arc<Topology>),
}

/// This node as an owner, for the router.
#[derive(Clone)]
pub(crate) struct Owner {
    core: Arc<NodeCore>,
    strong: Arc<Strong>,
    number: NodeNumber,
}

impl LocalReplica for Owner {
    fn boxed(&self) -> Box<dyn LocalReplica> {
        Box::new(self.clone())
    }

    fn number(&self) -> NodeNumber {
        self.number
    }

    fn now(&self) -> Time {
        trusted_time(&self.core)
    }

    fn leads(&self, shard: ShardId) -> bool {
        self.strong.replicas.leads(shard)
    }

    fn sender(&self, shard: ShardId) -> Option<Sender> {
        self.strong.receiver.sender(shard)
    }

    fn take_carried(&self, update: &Update) -> Result<()> {
        name_changes(&self.core, std::slice::from_ref(update));
        self.strong.receiver.take_carried(update)
    }

    fn await_batch(
        &self,
        shard: ShardId,
        position: Position,
        deadline: Deadline,
    ) -> Option<BoxFuture<'_, Result<()>>> {
        let receiver = &self.strong.receiver;
        if receiver.has_batch(shard, position) {
            return None;
        }
        Some(Box::pin(receiver.await_batch(shard, position, deadline)))
    }

    fn seal(&self, deadline: Deadline) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.core.agreement.seal(deadline))
    }

    fn answer(&self, batch: Transact) -> BoxFuture<'_, Result<Answers>> {
        Box::pin(async move {
            if self.core.topology.is_behind(batch.epoch) {
                return Err(Error::new(
                    ErrorKind::QuorumUnavailable,
                    "this node cannot store the new topology",
                ));
            }
            let (mut progress, topology) = match begin_here(&self.core, &batch)? {
                Begun::Done(answers) => return Ok(answers),
                Begun::Waits(progress, topology) => (progress, topology),
            };
            finish_here(
                &self.core,
                &batch,
                &topology,
                &mut progress,
                self.core.limit(batch.timeout_ms),
            )
            .await
        })
    }
}

impl NodeCore {
    /// Runs transactions that this node needs for a request or a task, at the leaders of their shards.
    pub(crate) async fn route(
        self: &Arc<Self>,
        request: &TransactRequest,
    ) -> Result<TransactResults> {
        let owner = owner(self)?;
        let topology = self.topology.newest();
        self.router.transact(request, topology, Some(&owner)).await
    }
}

/// This node as an owner, once it has joined.
pub(crate) fn owner(core: &Arc<NodeCore>) -> Result<Owner> {
    let Serving { strong, number, .. } = core.serving()?;
    Ok(Owner {
        core: Arc::clone(core),
        strong: Arc::clone(strong),
        number: *number,
    })
}

/// Runs a request on the bucket that `unshared` has returned. Routes only what this node cannot answer alone.
pub(crate) async fn transact_unshared(
    core: &Arc<NodeCore>,
    request: &TransactRequest,
    topology: &Topology,
    bucket: &BucketSettings,
) -> Result<TransactResults> {
    request.check_size()?;
    let batch = request.batch(request.transactions.clone(), Epoch::default(), 0);
    let leader = &core.serving()?.strong.leader;
    let answers = leader
        .transact(
            &batch,
            (topology, bucket),
            Shards::Unshared,
            request.deadline,
        )
        .await;
    let needs_routing = |answer: &Answer| matches!(answer, Answer::NotLeader(_));
    let mut routed = Vec::new();
    if answers.iter().any(needs_routing) {
        let refused = batch
            .transactions
            .into_iter()
            .zip(&answers)
            .filter(|(_, answer)| needs_routing(answer));
        let retry = TransactRequest {
            transactions: refused.map(|(transaction, _)| transaction).collect(),
            ..request.clone()
        };
        routed = match Box::pin(core.route(&retry)).await {
            Ok(results) => results.0.into_vec(),
            Err(error) => vec![Err(error); retry.transactions.len()],
        };
    }
    let mut routed = routed.into_iter();
    let result = |answer| match answer {
        Answer::Transacted(done) => Some(Ok(done)),
        Answer::Failed(error) => Some(Err(error)),
        Answer::NotLeader(_) | Answer::Moved(_) | Answer::Early(..) => routed.next(),
    };
    TransactResults(answers.into_iter().filter_map(result).collect()).lift()
}

/// The bucket of a request, if it may need neither another node nor an id. Writes that wait for the disk
/// need one: they may time out, and the caller then needs the id to repeat them.
pub(crate) fn unshared<'a>(
    core: &NodeCore,
    request: &TransactRequest,
    topology: &'a Topology,
) -> Option<&'a BucketSettings> {
    let writes = request.calls().any(Call::writes);
    let is_local =
        |bucket: &&BucketSettings| has_one_owner(topology, bucket) || bucket.local_reads && !writes;
    let bucket = topology.buckets.get(&request.bucket).filter(is_local)?;
    let waits = core.engine.durability() == Durability::Sync && writes;
    let is_plain = !request.is_forwarded && request.retry.is_none() && !request.stale;
    (bucket.kind == Kind::Strong && is_plain && !waits && request.calls().next().is_some())
        .then_some(bucket)
}

/// Records the latency of a request of this process.
pub(crate) fn note_latency(
    core: &NodeCore,
    request: &TransactRequest,
    ended: &Result<TransactResults>,
) {
    let took = request.deadline.age();
    // Commands that only share a transaction count one by one. An empty one only finds the leader.
    let calls_per_operation = if request.has_independent_calls {
        1
    } else {
        usize::MAX
    };
    for (index, transaction) in request.transactions.iter().enumerate() {
        let result = ended.as_ref().ok().and_then(|results| results.0.get(index));
        let has_succeeded = result.is_some_and(Result::is_ok);
        for calls in transaction.calls.chunks(calls_per_operation) {
            core.latencies
                .note(operation(calls.iter()), took, has_succeeded);
        }
    }
}

/// Reads a key of a strong bucket at once, if that needs no other node.
pub(crate) fn read_here(
    core: &NodeCore,
    topology: &Topology,
    bucket: &BucketSettings,
    key: &[u8],
    caller: Caller,
) -> Option<Option<FoundValue>> {
    if !(bucket.local_reads || has_one_owner(topology, bucket)) {
        return None;
    }
    let _guard = core.gate.enter().ok()?;
    let began = core.env.now();
    let shard = ShardId {
        partition: topology.partition_of(bucket.id, key),
        bucket: bucket.id,
    };
    topology
        .loads()
        .check_loaded(shard.partition, bucket.id)
        .ok()?;
    let strong = &core.serving().ok()?.strong;
    let found = if has_one_owner(topology, bucket) {
        let owner_since = topology.changed_for(shard.partition, bucket);
        strong
            .local_reads
            .read_now(shard, owner_since, key, caller)?
    } else {
        strong.local_reads.read_leased(shard, key, caller)?
    };
    if bucket.max_bytes.is_some() {
        strong
            .replicas
            .caches
            .note_read(bucket.id, key, found.is_some());
    }
    core.latencies.note(
        Operation::Read,
        core.env.now().saturating_duration_since(began),
        true,
    );
    Some(found)
}

/// Whether a request may have to wait for the disk: for a key that is not in memory, or
/// because the disk does not keep up with the writes.
pub(crate) fn may_wait_for_disk(core: &NodeCore, request: &TransactRequest) -> bool {
    let Ok(Serving { strong, .. }) = core.serving() else {
        return false;
    };
    let may_read_disk = |transaction: &Transaction| {
        let shard = ShardId {
            partition: transaction.partition,
            bucket: request.bucket,
        };
        let mut keys = transaction
            .calls
            .iter()
            .filter(|call| call.reads())
            .flat_map(Call::keys);
        transaction.calls.iter().any(Call::reads_inner_records)
            || keys.any(|key| strong.local_reads.may_read_disk(shard, key, request.stale))
    };
    // An engine without tables has all of its data in memory.
    core.engine.is_behind()
        || request.transactions.iter().any(may_read_disk) && core.engine.stats().tables > 0
}

/// This node's clock, or 0 if that is wrong.
fn trusted_time(core: &NodeCore) -> Time {
    core.clock.trusted(core.hlc.read(core.env.reading()))
}

/// Begins a batch as an owner of its keys.
fn begin_here(core: &NodeCore, batch: &Transact) -> Result<Begun> {
    let Transact {
        bucket,
        epoch,
        trace,
        ..
    } = *batch;
    let partition = batch
        .transactions
        .iter()
        .map(|transaction| transaction.partition)
        .max()
        .unwrap_or_default();
    let route = Route {
        bucket,
        partition,
        epoch,
        sloppy: false,
        trace,
    };
    let refuse = |response| match response {
        Response::StaleEpoch { epoch } | Response::NotOwner { epoch } => Ok(smallvec::from_elem(
            Answer::Moved(epoch),
            batch.transactions.len(),
        )),
        other => Response::into_result(other).map(|_| Answers::new()),
    };
    let topology = match core.checks.accept(route) {
        Ok(topology) => topology,
        Err(response) => return refuse(response).map(Begun::Done),
    };
    let bucket = match bucket_for(&topology, route, Kind::Strong) {
        Ok(bucket) => bucket,
        Err(response) => return refuse(response).map(Begun::Done),
    };
    let mut progress =
        core.serving()?
            .strong
            .leader
            .begin(batch, (&topology, bucket), Shards::Owned);
    Ok(match progress.take_answers() {
        Some(mut answers) => {
            complete(core, batch, &mut answers);
            Begun::Done(answers)
        }
        None => Begun::Waits(Box::new(progress), topology),
    })
}

async fn finish_here(
    core: &NodeCore,
    batch: &Transact,
    topology: &Topology,
    progress: &mut Progress,
    deadline: Deadline,
) -> Result<Answers> {
    let bucket = topology
        .buckets
        .get(&batch.bucket)
        .expect("the batch has begun in this topology");
    let mut answers = core
        .serving()?
        .strong
        .leader
        .finish(batch, (topology, bucket), progress, deadline)
        .await;
    complete(core, batch, &mut answers);
    Ok(answers)
}

/// Adds this node's time and epoch to the answers of a batch.
fn complete(core: &NodeCore, batch: &Transact, answers: &mut [Answer]) {
    let now = trusted_time(core);
    for (answer, transaction) in answers.iter_mut().zip(&batch.transactions) {
        match answer {
            Answer::Transacted(done) if done.outcome != Outcome::Unknown => done.now = now,
            Answer::Early(early) => early.done.now = now,
            // A client with an old topology may not know the leader's address.
            Answer::NotLeader(_) => {
                if let Some(Response::StaleEpoch { epoch }) =
                    core.checks.stale(batch.epoch, Some(transaction.partition))
                {
                    *answer = Answer::Moved(epoch);
                }
            }
            _ => {}
        }
    }
}

/// Stores the updates of a leader.
pub(crate) fn follow(core: &NodeCore, updates: &[Update], leader: &Hello) -> Result<Handled> {
    check_leader(core, leader)?;
    name_changes(core, updates);
    Ok(match core.serving()?.strong.receiver.step(updates)? {
        Updating::Done(answers) => Handled::Now(Response::Replicated(answers)),
        Updating::Waits(answers) => Handled::later(async move {
            answers
                .await
                .map_or_else(Response::Failed, Response::Replicated)
        }),
    })
}

/// Whether this node still follows a leader in these terms.
pub(crate) fn confirm(core: &NodeCore, terms: &[(ShardId, Term)], leader: &Hello) -> Result<bool> {
    check_leader(core, leader)?;
    Ok(core.serving()?.strong.receiver.follows(terms))
}

/// Checks that this node may acknowledge something to a peer.
fn check_leader(core: &NodeCore, leader: &Hello) -> Result<()> {
    // The last upload of a node that closes must have all that it has acknowledged.
    drop(core.gate.enter()?);
    core.handshakes
        .check_sender(leader.role != Role::Client, core.handshakes.speaker(leader))
}

/// Answers the rare requests of other owners of a strong bucket: ballots, leases and listings.
pub(crate) async fn answer_strong(
    core: &Arc<NodeCore>,
    request: Request,
    peer: &Arc<Connection>,
) -> Result<Response> {
    let hello = peer.hello();
    let from_member = hello.role != Role::Client;
    match request {
        Request::Ballot(ballot) => {
            core.topology.catch_up_or_refuse(ballot.epoch).await?;
            core.handshakes
                .check_sender(from_member, core.handshakes.speaker(hello))?;
            if let Some(sender) = core.handshakes.speaker(hello) {
                // If only this node has the latest batches, it must lead even if it cannot open connections.
                core.peers.note_inbound(sender, peer);
            }
            Box::pin(core.serving()?.strong.elections.vote(&ballot))
                .await
                .map(Response::Vote)
        }
        Request::Lease(request) => {
            let holder = core.handshakes.speaker(hello);
            let strong = &core.serving()?.strong;
            core.handshakes.check_sender(from_member, holder)?;
            Ok(Response::Leased(
                holder
                    .map(|node| strong.local_reads.answer_lease(node, &request))
                    .unwrap_or_default(),
            ))
        }
        Request::List(listing) => {
            core.topology.catch_up(listing.epoch).await;
            core.handshakes.check_asker(hello)?;
            let limit = core
                .env
                .deadline(Duration::from_millis(core.settings.timeouts.peer_ms));
            let strong = &core.serving()?.strong;
            let listed = Box::pin(strong.leader.list(&listing, limit)).await?;
            Ok(Response::Listed(listed))
        }
        _ => Err(Error::invalid(
            "not a request to a replica of a strong bucket",
        )),
    }
}

/// Answers a batch. A member has chosen this node as an owner. A client may ask any node, which then finds the
/// leaders, unless the batch is shared.
pub(crate) fn answer_batch(
    core: &Arc<NodeCore>,
    batch: Transact,
    from_member: bool,
) -> Result<Handled> {
    let _guard = core.gate.enter()?;
    if !from_member {
        core.check_opened()?;
    }
    if batch.stale && batch.calls().next().is_none() {
        // A client asks for the time.
        let outcome = Outcome::Done {
            version: None,
            replies: Replies::new(),
        };
        let time = Transacted {
            outcome,
            leader: core.serving()?.number,
            now: trusted_time(core),
        };
        return Ok(Handled::Now(Response::Transacted(smallvec::from_elem(
            Answer::Transacted(time),
            batch.transactions.len(),
        ))));
    }
    if batch.forward || !from_member && !batch.is_shared {
        let core = Arc::clone(core);
        let deadline = core.limit(batch.timeout_ms);
        return Ok(later(async move {
            let _guard = delay_close(&core, &batch)?;
            forward(&core, batch, deadline, from_member).await
        }));
    }
    // A member measures its own requests.
    let measured = (!from_member).then(|| core.limit(batch.timeout_ms));
    Ok(match begin_here(core, &batch)? {
        Begun::Done(answers) => {
            note_served(core, &batch, &answers, measured);
            Handled::Now(Response::Transacted(answers))
        }
        Begun::Waits(mut progress, topology) => {
            let core = Arc::clone(core);
            let deadline = core.limit(batch.timeout_ms);
            later(async move {
                let _guard =
                    delay_close(&core, &batch).map_err(|error| error.maybe_applied_if(true))?;
                let answers =
                    finish_here(&core, &batch, &topology, &mut progress, deadline).await?;
                note_served(&core, &batch, &answers, measured);
                Ok(answers)
            })
        }
    })
}

/// Lets a node that closes wait for a batch, unless that is a long poll.
fn delay_close<'a>(core: &'a NodeCore, batch: &Transact) -> Result<Option<OperationGuard<'a>>> {
    let guard = core.gate.enter()?;
    let is_poll =
        batch.calls().next().is_some_and(Call::is_long_poll) && batch.calls().nth(1).is_none();
    Ok((!is_poll).then_some(guard))
}

/// Measures each call of a client's shared batch that has ended here.
fn note_served(core: &NodeCore, batch: &Transact, answers: &[Answer], measured: Option<Deadline>) {
    let Some(deadline) = measured else {
        return;
    };
    for (transaction, answer) in batch.transactions.iter().zip(answers) {
        let ended = match answer {
            Answer::Transacted(_) => Ok(()),
            Answer::Failed(error) => Err(error.clone()),
            _ => continue,
        };
        let served = Served {
            operation: operation(transaction.calls.iter()),
            bucket: batch.bucket,
            trace: batch.trace,
            from_member: false,
        };
        let _noted = core.latencies.served(&served, deadline, ended);
    }
}

/// Brings the transactions of a batch to their leaders.
async fn forward(
    core: &Arc<NodeCore>,
    batch: Transact,
    deadline: Deadline,
    from_member: bool,
) -> Result<Answers> {
    let Transact {
        bucket,
        trace,
        stale,
        reply_bytes_max,
        transactions,
        ..
    } = batch;
    let topology = core.topology.current();
    if let Some(known) = topology
        .as_ref()
        .and_then(|topology| topology.buckets.get(&bucket))
    {
        check_kind(known, Kind::Strong)?;
    }
    let new = TransactRequest::of(bucket, transactions, deadline, trace);
    let request = TransactRequest {
        is_forwarded: true,
        stale,
        reply_bytes_max,
        ..new
    };
    let mut ended = core.route(&request).await;
    // An empty transaction only finds the leader, and a member measures its own requests.
    if request.calls().next().is_some() && !request.is_long_poll() && !from_member {
        let served = Served {
            operation: operation(request.calls()),
            bucket,
            trace,
            from_member,
        };
        ended = core.latencies.served(&served, deadline, ended);
    }
    Ok(ended?
        .0
        .into_iter()
        .map(|result| result.map_or_else(Answer::Failed, Answer::Transacted))
        .collect())
}

/// Boxes the rest of a batch, in the span of its request.
fn later(answers: impl Future<Output = Result<Answers>> + Send + 'static) -> Handled {
    boxed(
        answers.map(|answers| answers.map_or_else(Response::Failed, Response::Transacted)),
        Span::current(),
    )
}

fn has_one_owner(topology: &Topology, bucket: &BucketSettings) -> bool {
    topology.members.len() == 1 || bucket.n.total() == 1
}

/// The kind of operation under which commands are measured. Those that store and delete count as a put.
fn operation<'a>(calls: impl Iterator<Item = &'a Call>) -> Operation {
    let mut operation = Operation::Read;
    for call in calls.filter(|call| call.writes()) {
        if !matches!(
            call.command,
            Command::Del | Command::Delete | Command::Unlink | Command::GetDel
        ) {
            return Operation::Put;
        }
        operation = Operation::Delete;
    }
    operation
}

#[cfg(test)]
mod tests {
    use ringkeep_commands::Expiry;

    use super::*;

    #[test]
    fn a_transaction_counts_as_what_it_does() {
        let get = Call::get("k");
        let put = Call::put("k", "", Expiry::Never);
        let delete = Call::delete("k");
        for (calls, expected) in [
            (vec![&get], Operation::Read),
            (vec![&get, &delete], Operation::Delete),
            (vec![&delete, &put], Operation::Put),
        ] {
            assert_eq!(operation(calls.iter().copied()), expected, "{calls:?}");
        }
    }
}
