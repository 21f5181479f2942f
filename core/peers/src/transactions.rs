//! Sends transactions on strong buckets to the leader of their shard. A request is retried until
//! its outcome is known. Its id prevents that it is executed twice.

use std::time::Duration;

use super::failures::Failures;
use super::request::Caller;
use super::retry;
use super::router::{REFUSALS_MAX, Router, behind, gone, timeout_ms, unexpected, unreachable_member};
use super::source::current;
use ringkeep_base::account;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Actor, BucketId, Dot, Epoch, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_base::planted;
use ringkeep_causality::{Payload, Record, Sibling};
use ringkeep_ring::Topology;
use ringkeep_ring::preference::Nodes;
use ringkeep_wire::strong::{FoundValue, Outcome, RequestId, STEPS_MAX, ShardId, Step};
use ringkeep_wire::{Request, Response, Route};

/// Rounds over all owners before a transaction fails. An election fits into this time.
const ROUNDS: u32 = 8;
/// The first and the longest pause between rounds. The pause doubles each time.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(256));
/// Maximum number of nodes to ask in one round, because each may name another leader.
const HOPS: usize = 8;

/// A transaction on keys of one shard.
#[derive(Clone, Debug)]
pub struct TransactRequest {
    /// The bucket.
    pub bucket: BucketId,
    /// The partition. `None` selects that of the first key. Required if there are no keys. The name of a
    /// request covers the partition, if it is given, instead of the steps. So a repeated `update` can
    /// have other steps.
    pub partition: Option<PartitionId>,
    /// The steps. All keys must be in one partition.
    pub steps: Vec<Step>,
    /// The client's request that this node forwards. `None` if the request starts here.
    pub origin: Option<Origin>,
    /// The name of the request that this one repeats, from [`Error::request`].
    pub retry: Option<String>,
    /// The version at which that request was canceled, if this one has other steps.
    pub canceled: Option<Time>,
    /// Whether any replica may answer, possibly without the latest writes. Only for reads.
    pub stale: bool,
    /// Deadline of the whole operation.
    pub deadline: Deadline,
    /// Kind of the calling thread.
    pub caller: Caller,
    /// Trace id, passed to every node that takes part.
    pub trace: TraceId,
}

impl TransactRequest {
    /// Creates a transaction that starts here, on a thread that may block on disk I/O.
    #[must_use]
    pub fn new(bucket: BucketId, steps: Vec<Step>, deadline: Deadline, trace: TraceId) -> Self {
        let (partition, origin, retry, canceled) = (None, None, None, None);
        let (stale, caller) = (false, Caller::Thread);
        Self { bucket, partition, steps, origin, retry, canceled, stale, deadline, caller, trace }
    }

    /// Creates a request that cancels an earlier one, unless that was executed. `name` is that of a
    /// request with a partition. The outcome has a version if the earlier request was canceled.
    #[must_use]
    pub fn cancel(bucket: BucketId, name: String, deadline: Deadline, trace: TraceId) -> Self {
        let partition = Some(retry::partition(&name));
        Self { partition, retry: Some(name), ..Self::new(bucket, vec![Step::Cancel], deadline, trace) }
    }

    /// Checks that the transaction fits into a message.
    ///
    /// # Errors
    /// `InvalidArgument` if it has too many steps.
    pub fn check_steps(&self) -> Result<()> {
        let count = self.steps.len();
        if count > STEPS_MAX {
            return Err(Error::invalid(format!(
                "the transaction has {count} steps; the limit is {STEPS_MAX}"
            )));
        }
        Ok(())
    }
}

/// Identifies a client's request that another node forwards, or that the client repeats.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The request id, which identifies retries.
    pub id: RequestId,
    /// Whether an earlier attempt may have been executed.
    pub again: bool,
    /// The cluster's time when the client first sent the request, or 0 if the client knew only a wrong one.
    pub seen: Time,
}

/// The result of a transaction.
#[derive(Clone, Debug)]
pub struct Transacted {
    /// The outcome.
    pub outcome: Outcome,
    /// The node that executed it.
    pub leader: NodeNumber,
    /// The leader's clock.
    pub now: Time,
}

/// The calling node, if it may be an owner of the keys.
pub struct LocalReplica<'a> {
    /// Its number.
    pub number: NodeNumber,
    /// Its clock, or 0 if that is wrong.
    pub now: Time,
    /// Executes a request on this node.
    pub answer: &'a (dyn Fn(Request) -> BoxFuture<'a, Result<Response>> + Send + Sync),
}

impl Router {
    /// Runs a transaction at the leader of its shard.
    ///
    /// # Errors
    /// `QuorumUnavailable` and `Timeout` with the reason of each owner. `maybe_applied` if the
    /// transaction may have been executed, with the name of the request. `InvalidArgument` if `retry`
    /// names another transaction. Other errors come from the leader.
    pub async fn transact(
        &self,
        request: &TransactRequest,
        local: Option<&LocalReplica<'_>>,
    ) -> Result<Transacted> {
        request.check_steps()?;
        let repeated = request.retry.as_deref().map(|name| retry::find(name, request));
        let given = request.origin.or(repeated.transpose()?);
        if let (Some(Origin { again: true, .. }), Some(_)) = (request.origin, local) {
            // An owner has just failed the sender, and may fail this node, too.
            let (_, _, owners) = self.leaders(request, &*current(self.source.as_ref())?)?;
            Box::pin(self.check(&owners, local, request.deadline)).await;
        }
        let known = self.session.time(self.env.now()).or(local.map(|local| local.now));
        let needs_time = given.is_none() && request.steps.iter().any(Step::writes);
        planted!(FirstWriteHasNoTime if known.is_none() => let needs_time = false);
        let mut seen = match known {
            _ if !needs_time => Time(0),
            Some(time) => time.max(self.floor(request)),
            None => Box::pin(self.ask_time(request)).await?.max(self.floor(request)),
        };
        loop {
            let mut origin = given.unwrap_or_else(|| Origin { id: self.session.begin(), again: false, seen });
            let ended = self.ask_leader(request, &mut origin, local).await;
            let ended = ended.and_then(|done| match done.outcome {
                Outcome::Unknown if origin.again || request.retry.is_some() => {
                    let text = "the key's leader does not know any more whether the request was carried out";
                    Err(Error::new(ErrorKind::Timeout, text))
                }
                _ => Ok(done),
            });
            let ended = ended.map_err(|error| {
                // An earlier attempt may have been executed, even if the last one was not.
                let maybe = error.maybe_applied() || origin.again && request.steps.iter().any(Step::writes);
                let name = maybe.then(|| retry::name(request, &origin));
                error.maybe_applied_if(maybe).with_request(name)
            });
            if let Some(done) = ended.as_ref().ok().filter(|done| done.outcome != Outcome::Unknown) {
                self.session.heard(done.now, self.env.now());
            }
            match &ended {
                // Another node, or an earlier call, has begun this request.
                _ if given.is_some() => {}
                Ok(done) => {
                    self.session.end(origin.id);
                    if done.outcome == Outcome::Unknown && done.now != seen {
                        // Nothing was executed. The leader accepts a new request if that comes with
                        // the clock of this answer.
                        seen = done.now;
                        self.session.floors.write().insert(self.shard(request)?, seen);
                        continue;
                    }
                }
                Err(error) if error.maybe_applied() => {}
                Err(_) => self.session.end(origin.id),
            }
            return ended;
        }
    }

    /// Asks any owner of the request's keys for the time.
    async fn ask_time(&self, request: &TransactRequest) -> Result<Time> {
        let partition = Some(self.shard(request)?.partition);
        let empty = TransactRequest::new(request.bucket, Vec::new(), request.deadline, request.trace);
        let mut origin = Origin { id: RequestId::default(), again: false, seen: Time(0) };
        let request = TransactRequest { partition, stale: true, ..empty };
        let answer = self.ask_leader(&request, &mut origin, None).await;
        let now = answer.map_err(|error| error.maybe_applied_if(false))?.now;
        self.session.heard(now, self.env.now());
        Ok(now)
    }

    /// The time that the leader of the request's shard has demanded, or 0.
    fn floor(&self, request: &TransactRequest) -> Time {
        if self.session.floors.read().is_empty() {
            return Time(0);
        }
        let floor = |shard| self.session.floors.read().get(&shard).copied();
        self.shard(request).ok().and_then(floor).unwrap_or_default()
    }

    fn shard(&self, request: &TransactRequest) -> Result<ShardId> {
        let topology = current(self.source.as_ref())?;
        Ok(ShardId { partition: partition_of(request, &topology), bucket: request.bucket })
    }

    /// Asks the last known leader first, then each owner until one knows the leader. Starts over until a
    /// leader has answered.
    async fn ask_leader(
        &self,
        request: &TransactRequest,
        origin: &mut Origin,
        local: Option<&LocalReplica<'_>>,
    ) -> Result<Transacted> {
        let (mut failures, mut pause, mut rounds) = (Failures::default(), PAUSES.0, ROUNDS);
        loop {
            let topology = current(self.source.as_ref())?;
            let (route, known, mut owners) = self.leaders(request, &topology)?;
            let (mut next, mut forward) = (known, false);
            for _ in 0..HOPS {
                let leader = next.take();
                let Some(node) = leader.or_else(|| self.nearest(&topology, &owners, local)) else { break };
                owners.retain(|owner| *owner != node);
                let attempt = self.attempt(request.deadline, true);
                let (timeout_ms, steps) = (timeout_ms(attempt), request.steps.clone());
                let Origin { id, again, seen } = *origin;
                let message = Request::Transact { route, id, again, forward, seen, timeout_ms, steps };
                let answer = match local {
                    Some(local) if local.number == node => (local.answer)(message).await,
                    _ => self.peers.call(node, message, attempt).await,
                };
                forward = false;
                match answer {
                    Ok(Response::Transacted { outcome, leader, now }) => {
                        if !request.stale && known != Some(leader) {
                            self.session.leaders.write().insert(shard_of(route), leader);
                        }
                        return Ok(Transacted { outcome, leader, now });
                    }
                    Ok(Response::NotLeader { leader }) => {
                        forward = self.needs_detour(request, local, node, leader);
                        next = Some(if forward { node } else { leader });
                    }
                    Ok(Response::StaleEpoch { epoch } | Response::NotOwner { epoch }) => {
                        failures.leaves(node, behind(node, epoch), Some(epoch));
                    }
                    Ok(Response::Failed(error)) if has_wrong_time(&error, origin) => {
                        forget_time(request, origin, error)?;
                        next = Some(node);
                    }
                    refused => {
                        let is_silent = matches!(&refused, Err(error) if error.kind() == ErrorKind::Timeout);
                        let error = self.refusal(node, refused, origin)?;
                        let ends = leader.is_some() && speaks_for_all(&error, local);
                        failures.leaves(node, error, None);
                        if ends || failures.refusals >= REFUSALS_MAX {
                            break;
                        }
                        if is_silent && !request.deadline.passed() {
                            Box::pin(self.check(&owners, local, request.deadline)).await;
                        }
                    }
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

    /// Finds out which of these owners answer, after another one was silent. To wait as long for a second one
    /// would use up the caller's time.
    async fn check(&self, owners: &Nodes, local: Option<&LocalReplica<'_>>, deadline: Deadline) {
        let is_remote = |owner: &NodeNumber| local.is_none_or(|local| local.number != *owner);
        // A member that has failed already is not worth the wait.
        let unknown = owners.iter().copied().filter(is_remote).filter(|owner| self.peers.reaches(*owner));
        self.peers.check(unknown, deadline).await;
    }

    /// Whether this member should let the owner that has named the leader forward the request. A request that
    /// was forwarded already takes no detour, so that it cannot go round in circles.
    fn needs_detour(
        &self,
        request: &TransactRequest,
        local: Option<&LocalReplica<'_>>,
        owner: NodeNumber,
        leader: NodeNumber,
    ) -> bool {
        local.is_some_and(|local| ![owner, leader].contains(&local.number))
            && request.origin.is_none()
            && !self.answers(leader)
    }

    /// Whether a member has neither failed nor fallen silent.
    fn answers(&self, node: NodeNumber) -> bool {
        self.peers.reaches(node) && !self.peers.avoided(node)
    }

    /// The route of a transaction, the last known leader of its shard, and the owners that may lead it.
    fn leaders(
        &self,
        request: &TransactRequest,
        topology: &Topology,
    ) -> Result<(Route, Option<NodeNumber>, Nodes)> {
        let bucket = topology.buckets.get(&request.bucket).ok_or_else(|| gone(request.bucket))?;
        let partition = partition_of(request, topology);
        let route = Route {
            bucket: request.bucket,
            partition,
            epoch: topology.required_epoch(topology.changed_for(partition, bucket)),
            sloppy: request.stale,
            trace: request.trace,
        };
        let owners = topology.leaders(partition, bucket);
        if request.stale {
            return Ok((route, None, owners));
        }
        // Skip a leader that has not answered recently. If it is gone, the other owners elect a new one.
        let leads = |leader: &NodeNumber| owners.contains(leader) && self.answers(*leader);
        let known = self.session.leaders.read().get(&shard_of(route)).copied();
        Ok((route, known.filter(leads), owners))
    }

    /// The owner to ask if the leader is not known: one that has not failed recently, if possible in the same
    /// data centre.
    fn nearest(
        &self,
        topology: &Topology,
        owners: &Nodes,
        local: Option<&LocalReplica<'_>>,
    ) -> Option<NodeNumber> {
        let home =
            local.and_then(|local| topology.data_centre_of(local.number)).or(self.data_centre.as_deref());
        let owners = self.in_order(topology, owners.iter().copied(), home, true);
        owners.iter().find(|owner| self.peers.reaches(**owner)).or(owners.first()).copied()
    }

    /// Returns why an owner has not carried out a transaction.
    ///
    /// # Errors
    /// The error for the caller, if no other owner would do better.
    fn refusal(&self, node: NodeNumber, answer: Result<Response>, origin: &mut Origin) -> Result<Error> {
        match answer {
            Ok(Response::Failed(error)) if goes_elsewhere(&error) => {
                origin.again |= error.maybe_applied();
                Ok(self.member_error(node, error))
            }
            Ok(Response::Failed(error)) => Err(error),
            Ok(other) => Err(unexpected(&other).maybe_applied_if(true)),
            Err(error) if error.kind() == ErrorKind::Unauthorized && self.peers.pool().is_client() => {
                Err(error)
            }
            Err(error) => {
                origin.again |= error.maybe_applied();
                Ok(unreachable_member(node, &error))
            }
        }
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
        pause: &mut Duration,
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
        let repeated = request.origin.is_some() && newer.is_none();
        if request.deadline.passed() || *rounds == 0 || hopeless || repeated {
            return Err(std::mem::take(failures).into_error());
        }
        if let Some(newer) = newer {
            return self.source.refresh(newer, request.deadline).await;
        }
        let next = self.jittered(*pause);
        match overloaded {
            true => self.env.sleep(next.min(request.deadline.remaining())).await,
            false => self.pause(next, request.deadline).await,
        }
        *pause = (*pause * 2).min(PAUSES.1);
        Ok(())
    }
}

/// Whether the leader has refused the time that the request carries, because a wrong clock gave it.
fn has_wrong_time(error: &Error, origin: &Origin) -> bool {
    error.kind() == ErrorKind::ClockSkew && origin.seen > Time(0)
}

/// Prepares to repeat a request without its time.
///
/// # Errors
/// The leader's error at a forwarding node: all retries of a client must carry the same time.
fn forget_time(request: &TransactRequest, origin: &mut Origin, error: Error) -> Result<()> {
    if request.origin.is_some() {
        return Err(error);
    }
    origin.again |= error.maybe_applied();
    origin.seen = Time(0);
    Ok(())
}

fn partition_of(request: &TransactRequest, topology: &Topology) -> PartitionId {
    let of_key = |step: &Step| topology.partition_of(request.bucket, step.key());
    request.partition.or_else(|| request.steps.first().map(of_key)).unwrap_or_default()
}

fn shard_of(route: Route) -> ShardId {
    ShardId { partition: route.partition, bucket: route.bucket }
}

/// Whether another owner may succeed after this error.
pub(super) fn goes_elsewhere(error: &Error) -> bool {
    use ErrorKind::{ClockSkew, Closed, Corruption, Io, StorageFull};
    error.retryable() || [Closed, ClockSkew, StorageFull, Io, Corruption].contains(&error.kind())
}

/// Whether to stop after this error of the leader instead of asking other owners. An overloaded
/// leader needs a pause. A member that serves a client reports a full disk only after it has asked
/// the other owners.
fn speaks_for_all(error: &Error, local: Option<&LocalReplica<'_>>) -> bool {
    match error.kind() {
        ErrorKind::Overloaded => true,
        ErrorKind::StorageFull => local.is_none(),
        _ => false,
    }
}

/// Converts a value of a strong bucket to a record.
#[must_use]
pub fn record_of(found: FoundValue) -> Record {
    let FoundValue { version, expires, value } = found;
    let dot = Dot { time: version, actor: Actor::default() };
    Record::first(Sibling { dot, payload: Payload::Value(value), expires })
}
