//! Connects to members by number, and tracks which of them are healthy.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::oneshot;

use super::circuit::{Circuit, INITIAL_LATENCY};
use super::own_cluster::{OwnCluster, in_cluster};
use super::pool::{NoMember, Pool, closed};
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_base::sync::RwLock;
use ringkeep_wire::control::FetchTopology;
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{Connection, Done, Request, Response, WRITE_LATE_MAX};

/// Moves wait this long for a faulty disk. It may only be overloaded.
const FAULT_TOLERATED: Duration = Duration::from_secs(10);

/// Health of a member, as shown by one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealthObservation {
    /// The member answered, after earlier requests had failed.
    Answered,
    /// Nothing listens at its address, or another member does.
    Refused,
    /// The node at its address is in no cluster yet. It may be the member itself, just admitted.
    Stranger,
    /// The request timed out, or the connection broke.
    Unanswered,
}

impl HealthObservation {
    /// The health that a failed request shows.
    #[must_use]
    pub fn of(error: &Error) -> Self {
        if error.is_refused() {
            Self::Refused
        } else if is_no_member(error) {
            Self::Stranger
        } else {
            Self::Unanswered
        }
    }
}

/// The size of an eventual write, which its coordinator keeps until the answer. 0 for other requests.
fn applied_bytes(request: &Request) -> u64 {
    match request {
        Request::Apply { key, record, .. } => (key.len() + record.len()) as u64,
        _ => 0,
    }
}

/// Whether a request or its answer may carry a page of data.
fn is_transfer(request: &Request) -> bool {
    matches!(
        request,
        Request::Replicate { .. } | Request::Ingest(_) | Request::Page(_) | Request::Merkle(_)
    )
}

fn is_no_member(error: &Error) -> bool {
    std::error::Error::source(error)
        .is_some_and(|source| source.downcast_ref::<NoMember>().is_some())
}

/// Callback for health changes that requests reveal.
pub type Observer = Box<dyn Fn(NodeNumber, HealthObservation, Option<&Error>) + Send + Sync>;

/// Timeout of a health probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a coordinator may answer nothing before it is probed. With the time for the probe, the sender of a
/// write waits a second longer than `WRITE_LATE_MAX`: the coordinator may underestimate a delay by as much.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// Disables hedging: a relay is a single node, so a second request would only add load.
const NEVER: Duration = Duration::from_secs(86_400);

/// The members that this node or client can connect to.
pub struct Peers {
    env: Env,
    pool: Arc<Pool>,
    /// A node that forwards all requests, if there is one.
    relay: Option<Member>,
    cluster: OwnCluster,
    members: RwLock<BTreeMap<NodeNumber, Member>>,
    /// How often an address was set or changed.
    address_changes: AtomicU64,
    origin: tokio::time::Instant,
    down: RwLock<BTreeSet<NodeNumber>>,
    /// The members whose disks are faulty, each with the start of that.
    faulty: RwLock<BTreeMap<NodeNumber, tokio::time::Instant>>,
    observer: Arc<OnceLock<Observer>>,
    /// Connections that members have opened while this node could not reach them.
    inbound: RwLock<BTreeMap<NodeNumber, Weak<Connection>>>,
}

/// Address and circuit breaker of one member.
#[derive(Clone, Debug)]
struct Member {
    address: Arc<str>,
    circuit: Arc<Circuit>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers")
            .field("members", &self.members)
            .field("down", &self.down)
            .finish_non_exhaustive()
    }
}

impl Peers {
    /// Creates an empty set of members.
    #[must_use]
    pub fn new(env: Env, pool: Arc<Pool>) -> Self {
        let origin = env.now();
        Self {
            env,
            pool,
            relay: None,
            cluster: OwnCluster::default(),
            members: RwLock::default(),
            address_changes: AtomicU64::new(0),
            origin,
            down: RwLock::default(),
            faulty: RwLock::default(),
            observer: Arc::default(),
            inbound: RwLock::default(),
        }
    }

    /// Creates a set of members that are all reached through one relay, which forwards each request.
    #[must_use]
    pub fn through(env: Env, pool: Arc<Pool>, address: &str) -> Self {
        let relay = Some(Member {
            address: address.into(),
            circuit: Arc::default(),
        });
        Self {
            relay,
            ..Self::new(env, pool)
        }
    }

    /// Returns the address of the relay, if there is one.
    #[must_use]
    pub fn relay(&self) -> Option<&str> {
        self.relay.as_ref().map(|relay| &*relay.address)
    }

    /// Returns the only cluster to which the requests of a client go.
    #[must_use]
    pub fn cluster(&self) -> &OwnCluster {
        &self.cluster
    }

    /// Sets the callback for health changes. Call it once, before the first request.
    pub fn observe(&self, observer: Observer) {
        // Only a bug could set a second observer. The first one stays.
        let _first = self.observer.set(observer);
    }

    /// Returns the connection pool.
    #[must_use]
    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Sets a member's address.
    pub fn locate(&self, node: NodeNumber, address: &str) {
        let known = self
            .members
            .read()
            .get(&node)
            .is_some_and(|known| *known.address == *address);
        if !known && !address.is_empty() {
            // A new address starts with a clean health record.
            let member = Member {
                address: address.into(),
                circuit: Arc::default(),
            };
            self.members.write().insert(node, member);
            self.address_changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Forgets the addresses of former members.
    pub fn retain(&self, keeps: impl Fn(NodeNumber) -> bool) {
        let mut members = self.members.write();
        let before = members.len();
        members.retain(|node, _| keeps(*node));
        let forgotten = before - members.len();
        self.address_changes
            .fetch_add(forgotten as u64, Ordering::Release);
        self.inbound.write().retain(|node, _| keeps(*node));
    }

    /// How often an address was set or changed so far.
    #[must_use]
    pub fn address_changes(&self) -> u64 {
        self.address_changes.load(Ordering::Acquire)
    }

    /// Returns a member's address if it is known.
    #[must_use]
    pub fn address(&self, node: NodeNumber) -> Option<Arc<str>> {
        self.members
            .read()
            .get(&node)
            .map(|member| Arc::clone(&member.address))
    }

    /// Returns all known addresses.
    #[must_use]
    pub fn addresses(&self) -> Vec<(NodeNumber, Arc<str>)> {
        let members = self.members.read();
        members
            .iter()
            .map(|(node, member)| (*node, Arc::clone(&member.address)))
            .collect()
    }

    /// Sets which members are down: suspected by this node and by enough others.
    pub fn set_down(&self, down: BTreeSet<NodeNumber>) {
        *self.down.write() = down;
    }

    /// Returns the members that are down.
    #[must_use]
    pub fn down(&self) -> BTreeSet<NodeNumber> {
        self.down.read().clone()
    }

    /// Whether a member is down. This affects where requests go, never who owns which data.
    #[must_use]
    pub fn is_down(&self, node: NodeNumber) -> bool {
        self.down.read().contains(&node)
    }

    /// Sets which members run on a faulty disk.
    pub fn set_faulty(&self, nodes: &BTreeSet<NodeNumber>) {
        let mut faulty = self.faulty.write();
        faulty.retain(|node, _| nodes.contains(node));
        for node in nodes {
            faulty.entry(*node).or_insert_with(|| self.env.now());
        }
    }

    /// Returns the members whose disks have been faulty for so long that they count as silent, each with the duration.
    #[must_use]
    pub fn silenced(&self) -> BTreeMap<NodeNumber, Duration> {
        let mut silenced = BTreeMap::new();
        for (node, since) in self.faulty.read().iter() {
            let time = self.env.now().saturating_duration_since(*since);
            if time >= FAULT_TOLERATED {
                silenced.insert(*node, time);
            }
        }
        silenced
    }

    /// Whether moves go on without a member if they can: it is down, or silenced. Requests still use a silenced one.
    #[must_use]
    pub fn is_left_out(&self, node: NodeNumber) -> bool {
        self.is_down(node) || self.silenced().contains_key(&node)
    }

    /// Whether a member is likely to do its part in a move.
    #[must_use]
    pub fn is_working(&self, node: NodeNumber) -> bool {
        self.is_healthy(node) && !self.is_left_out(node)
    }

    /// Whether a member is likely to answer: it is not down and has not failed recently.
    #[must_use]
    pub fn is_healthy(&self, node: NodeNumber) -> bool {
        !self.is_down(node) && !self.avoided(node)
    }

    /// The deadline of a request that copies data from or to a member. On a slow link, it gets more than the `usual` time.
    #[must_use]
    pub fn transfer_deadline(&self, node: NodeNumber, usual: Duration) -> Deadline {
        let timeout = self.member(node).map_or(usual, |member| {
            member.circuit.transfer_timeout(usual, self.nanos())
        });
        self.env.deadline(timeout)
    }

    /// Whether to ask other members first, because this one has failed recently or is unusually slow.
    #[must_use]
    pub fn avoided(&self, node: NodeNumber) -> bool {
        self.relay.is_none()
            && self.members.read().get(&node).is_some_and(|member| {
                !member.circuit.is_idle() && member.circuit.is_open(self.nanos())
            })
    }

    /// Whether a write sent to this member may get lost: its last request failed or was abandoned, or it lost
    /// a write recently. Probes a failed member occasionally, so that no user's write has to find out whether
    /// it is back.
    #[must_use]
    pub fn doubted(&self, node: NodeNumber) -> bool {
        let loses_writes = |member: &Member| member.circuit.loses_writes(self.nanos());
        !self.reaches(node) || self.members.read().get(&node).is_some_and(loses_writes)
    }

    /// Whether a member has answered since the last request to it that failed or was abandoned. If not, this
    /// probes it occasionally.
    #[must_use]
    pub fn reaches(&self, node: NodeNumber) -> bool {
        let probed = match self.members.read().get(&node) {
            Some(Member { circuit, .. }) if circuit.is_doubted() => circuit.is_probed(self.nanos()),
            _ => return true,
        };
        if probed {
            drop(self.probe(node, PROBE_TIMEOUT));
        }
        false
    }

    /// Returns the members for which `reaches` is false.
    #[must_use]
    pub fn unreached(&self) -> Vec<NodeNumber> {
        let is_doubted =
            |(node, member): (&NodeNumber, &Member)| member.circuit.is_doubted().then_some(*node);
        let mut doubted: Vec<_> = self.members.read().iter().filter_map(is_doubted).collect();
        doubted.retain(|node| !self.reaches(*node));
        doubted
    }

    /// Finds out which of these members answer, so that `reaches` is up to date.
    pub async fn check(&self, nodes: impl Iterator<Item = NodeNumber>, deadline: Deadline) {
        let probes: Vec<_> = nodes
            .map(|node| self.probe(node, PROBE_TIMEOUT.min(deadline.remaining())))
            .collect();
        for probe in probes {
            let _ended = probe.await;
        }
    }

    /// Sends a small request. Its answer shows that the member runs. The receiver completes when it has ended.
    fn probe(&self, node: NodeNumber, timeout: Duration) -> oneshot::Receiver<()> {
        // No topology is newer than this, so the reply contains none.
        let everything = Epoch {
            era: u32::MAX,
            number: u64::MAX,
        };
        let probe = FetchTopology {
            cluster: None,
            have: everything,
        };
        let probe = Request::Control(control::encode(Kind::FetchTopology(probe)));
        let (sender, ended) = oneshot::channel();
        self.submit(
            node,
            probe,
            self.env.deadline(timeout),
            Box::new(move |_| drop(sender)),
        );
        ended
    }

    /// How long to wait for these members before asking others too: the usual latency of the slowest one.
    #[must_use]
    pub fn hedge(&self, nodes: &[NodeNumber]) -> Duration {
        if self.relay.is_some() {
            return NEVER;
        }
        let members = self.members.read();
        let usual = nodes
            .iter()
            .filter_map(|node| members.get(node))
            .map(|member| member.circuit.hedge());
        usual.max().unwrap_or(INITIAL_LATENCY)
    }

    /// The usual round trip to a member. `None` if it has failed, or is unusually slow.
    #[must_use]
    pub fn latency(&self, node: NodeNumber) -> Option<Duration> {
        let members = self.members.read();
        let circuit = &members.get(&node)?.circuit;
        let answers = !circuit.is_doubted() && !circuit.is_overdue(|| self.nanos());
        answers.then(|| circuit.hedge())
    }

    /// The member that receives requests to this one: the relay if there is one, else itself.
    fn member(&self, node: NodeNumber) -> Option<Member> {
        self.relay
            .clone()
            .or_else(|| self.members.read().get(&node).cloned())
    }

    /// The current time as `Circuit` counts it: nanoseconds since `origin`.
    fn nanos(&self) -> u64 {
        u64::try_from(
            self.env
                .now()
                .saturating_duration_since(self.origin)
                .as_nanos(),
        )
        .unwrap_or(u64::MAX)
    }

    /// Sends a request to a member and waits for the reply.
    ///
    /// # Errors
    /// `Timeout`, `Overloaded`, `Closed` or `Io`, with `maybe_applied` once the request was sent.
    pub async fn call(
        &self,
        node: NodeNumber,
        request: Request,
        deadline: Deadline,
    ) -> Result<Response> {
        self.start_call(node, request, deadline)
            .await
            .unwrap_or_else(|_| Err(closed().maybe_applied_if(true)))
    }

    /// Like `call`, but it sends at once, and returns the slot for the reply.
    pub(super) fn start_call(
        &self,
        node: NodeNumber,
        request: Request,
        deadline: Deadline,
    ) -> oneshot::Receiver<Result<Response>> {
        let (sender, reply) = oneshot::channel();
        self.submit(
            node,
            request,
            deadline,
            Box::new(move |result| drop(sender.send(result))),
        );
        reply
    }

    /// Like `call`, for a request that the member may hold back. Its silence says nothing about the member's health.
    pub(super) async fn long_poll(
        &self,
        node: NodeNumber,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response> {
        let Some(Member { address, .. }) = self.member(node) else {
            return Err(no_address(node));
        };
        let connection = self.pool.connection(&address, deadline).await?;
        let connection = in_cluster(connection, self.cluster.check(), self.relay.is_some())?;
        Pool::call_over(&connection, request, deadline).await
    }

    /// Remembers a connection that a member has opened, if this node cannot reach the member itself.
    pub fn note_inbound(&self, node: NodeNumber, connection: &Arc<Connection>) {
        if !self.reaches(node) {
            self.inbound
                .write()
                .insert(node, Arc::downgrade(connection));
        }
    }

    /// Like `call`. But while this node cannot reach the member, it uses the connection from `note_inbound`.
    ///
    /// # Errors
    /// The same as for `call`.
    pub async fn call_either_way(
        &self,
        node: NodeNumber,
        request: Request,
        deadline: Deadline,
    ) -> Result<Response> {
        let inbound = self.inbound.read().get(&node).and_then(Weak::upgrade);
        let Some(inbound) = inbound.filter(|inbound| inbound.is_open() && !self.reaches(node))
        else {
            return self.call(node, request, deadline).await;
        };
        let began = self.nanos();
        let response = inbound.call(&request, deadline).await;
        if is_transfer(&request)
            && let Some(member) = self.member(node)
        {
            member.circuit.transferred(began, self.nanos());
        }
        response.inspect_err(|_| drop(self.inbound.write().remove(&node)))
    }

    /// Sends a request to a member. `done` runs exactly once: with the reply, or with an error, which comes at
    /// the deadline at the latest. Another member at its address is an error, too.
    pub fn submit(&self, node: NodeNumber, request: Request, deadline: Deadline, done: Done) {
        let Some(Member { address, circuit }) = self.member(node) else {
            return done(Err(no_address(node)));
        };
        // A quorum does not wait for a slow owner, so its records would pile up on both sides. It gets hints instead.
        if applied_bytes(&request) > 0
            && circuit.unconfirmed.load(Ordering::Relaxed) >= self.pool.peer_bytes_max()
        {
            let text = format!("n{node} has not confirmed many earlier writes: try again");
            return done(Err(Error::new(ErrorKind::Overloaded, text)));
        }
        let done = self.watched(node, circuit, &request, done);
        // The member that must be at the other end. A relay answers for all of them.
        let meant = if self.relay.is_some() {
            None
        } else {
            Some(node)
        };
        let cluster = self.cluster.check();

        self.pool.connect(&address, deadline, move |connected| {
            let connected =
                connected.and_then(|connection| in_cluster(connection, cluster, meant.is_none()));
            match connected.and_then(|connection| checked(connection, meant)) {
                Ok(connection) => {
                    connection.submit(&request, deadline, done);
                }
                Err(error) => done(Err(error)),
            }
        });
    }

    /// Lets the result of a request update the health of its member, before it goes to `done`.
    fn watched(
        &self,
        node: NodeNumber,
        circuit: Arc<Circuit>,
        request: &Request,
        done: Done,
    ) -> Done {
        let env = self.env.clone();
        let origin = self.origin;
        let began = self.nanos();
        circuit.begin(began);
        let bytes = applied_bytes(request);
        circuit.unconfirmed.fetch_add(bytes, Ordering::Relaxed);
        // The duration of control messages and shipments depends on the work, so it is no latency sample.
        let measured = if matches!(
            request,
            Request::Control(_) | Request::Ship(_) | Request::Ingest(_)
        ) {
            None
        } else {
            Some(began)
        };
        let is_transfer = is_transfer(request);
        let observer = Arc::clone(&self.observer);
        let tell = move |observation, error: Option<&Error>| {
            if let Some(observer) = observer.get() {
                observer(node, observation, error);
            }
        };
        Box::new(move |result: Result<Response>| {
            circuit.unconfirmed.fetch_sub(bytes, Ordering::Relaxed);
            let passed = env.now().saturating_duration_since(origin);
            let now = u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX);
            let was_sent = result.as_ref().err().is_none_or(Error::maybe_applied);
            if is_transfer && was_sent {
                circuit.transferred(began, now);
            }
            match &result {
                // The request was not sent for a local reason, which says nothing about the member.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Overloaded | ErrorKind::InvalidArgument
                    ) && !is_no_member(error) =>
                {
                    circuit.withdrawn();
                }
                // A caller with a short deadline proves nothing either.
                Err(error) if error.kind() == ErrorKind::Timeout && circuit.is_soon(began, now) => {
                    circuit.given_up(now);
                }
                Err(error) => {
                    circuit.failed(now);
                    tell(HealthObservation::of(error), Some(error));
                }
                Ok(_) if circuit.answered(now, measured) => tell(HealthObservation::Answered, None),
                Ok(_) => {}
            }
            done(result);
        })
    }

    /// Like `call`, but fails before the deadline if the member stops answering. For writes, which must not be
    /// repeated if the member may have applied them. Remembers whether their outcome is known.
    ///
    /// # Errors
    /// The same as for `call`, and `Io` with `maybe_applied` if the member has stopped answering.
    pub async fn call_coordinator(
        &self,
        node: NodeNumber,
        request: Request,
        deadline: Deadline,
    ) -> Result<Response> {
        let reply = tokio::select! {
            biased;
            reply = self.call(node, request, deadline) => reply,
            () = self.silence(node) => {
                Err(Error::new(ErrorKind::Io, "it has stopped answering").maybe_applied_if(true))
            }
        };
        if let Some(Member { circuit, .. }) = self.members.read().get(&node) {
            match &reply {
                Ok(Response::Failed(error)) | Err(error) if error.maybe_applied() => {
                    circuit.lost_write(self.nanos());
                }
                Ok(Response::Written { .. }) => circuit.wrote(),
                _ => {}
            }
        }
        reply
    }

    /// Waits until a member answers nothing any more, not even a probe. A request to it must be in flight.
    async fn silence(&self, node: NodeNumber) {
        let Some(Member { address, circuit }) = self.member(node) else {
            return;
        };
        let mut is_sent = self.pool.is_open(&address);
        loop {
            let began = self.nanos();
            self.env.sleep(PROBE_AFTER).await;
            // Without a connection, the request has not been sent yet. The dial has its own timeout.
            is_sent |= self.pool.is_open(&address);
            if circuit.has_answered_since(began) || !is_sent {
                continue;
            }
            drop(self.probe(node, WRITE_LATE_MAX));
            self.env.sleep(WRITE_LATE_MAX).await;
            if !circuit.has_answered_since(began) {
                return;
            }
        }
    }
}

fn no_address(node: NodeNumber) -> Error {
    Error::new(
        ErrorKind::Io,
        format!("the address of n{node} is not known"),
    )
}

/// Returns the connection if the expected member is at its other end.
fn checked(connection: Arc<Connection>, meant: Option<NodeNumber>) -> Result<Arc<Connection>> {
    let there = connection.hello().number;
    let Some(meant) = meant.filter(|meant| there != Some(*meant)) else {
        return Ok(connection);
    };
    // Redial if the peer had no member number yet, or if a newer member has taken over the address. Keep the
    // connection if the peer is newer than `meant`, since requests to the current member can use it.
    if there.is_none_or(|there| there < meant) {
        connection.close();
    }
    Err(match there {
        Some(number) => {
            let source = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
            Error::new(
                ErrorKind::Io,
                format!("another member answers at its address: n{number}"),
            )
            .with_source(source)
        }
        None => Error::new(ErrorKind::Io, "the process at its address is not a member")
            .with_source(NoMember),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use ringkeep_base::env::{BoxFuture, SystemClock};
    use ringkeep_base::ids::{BucketId, PartitionId, Time, TraceId};
    use ringkeep_wire::{Duplex, Hello, Limits, Listener, Route, Transport};

    /// A network without a route: no connection is ever made.
    #[derive(Debug)]
    struct Nowhere;

    impl Transport for Nowhere {
        fn dial<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, Result<Duplex>> {
            Box::pin(std::future::pending())
        }

        fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, Result<Box<dyn Listener>>> {
            Box::pin(std::future::pending())
        }
    }

    /// A member at an address that never answers.
    fn unreachable_member() -> (Env, Peers) {
        let env = Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        );
        let introduce = Arc::new(|| Hello::client(1));
        let check = Arc::new(|_: &Hello| Ok(()));
        let limits = Limits::default();
        let pool = Pool::new(
            env.clone(),
            Arc::new(Nowhere),
            introduce,
            check,
            None,
            limits,
            Duration::from_secs(9),
        );
        let peers = Peers::new(env.clone(), pool);
        peers.locate(NodeNumber(1), "n1:7400");
        (env, peers)
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_never_left_was_not_applied() {
        let (env, peers) = unreachable_member();
        let deadline = env.deadline(Duration::from_secs(1));
        let request = Request::Control(Bytes::from_static(b"x"));
        let error = peers
            .call(NodeNumber(1), request, deadline)
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), error.maybe_applied()),
            (ErrorKind::Timeout, false)
        );
        assert!(
            deadline.age() < Duration::from_secs(2),
            "it waited for the dial"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_waits_for_a_dial_ends_with_the_environment() {
        let (env, peers) = unreachable_member();
        let request = Request::Control(Bytes::from_static(b"x"));
        let call = peers.call(NodeNumber(1), request, env.deadline(Duration::from_secs(1)));
        let stop = async {
            tokio::task::yield_now().await;
            env.stop();
        };
        let (reply, ()) = tokio::join!(call, stop);
        assert_eq!(reply.unwrap_err().kind(), ErrorKind::Closed);
    }

    #[tokio::test(start_paused = true)]
    async fn records_that_wait_for_a_dial_have_a_memory_limit() {
        let (env, peers) = unreachable_member();
        let bytes = usize::try_from(peers.pool.peer_bytes_max()).unwrap();
        let apply = Request::Apply {
            route: Route {
                bucket: BucketId(0),
                partition: PartitionId(0),
                epoch: Epoch::default(),
                sloppy: false,
                trace: TraceId::default(),
            },
            key: Bytes::from("key"),
            captured: Time(0),
            record: vec![0; bytes / 2].into(),
        };
        let write = async || {
            let deadline = env.deadline(Duration::from_secs(1));
            let reply = peers.call(NodeNumber(1), apply.clone(), deadline).await;
            reply.unwrap_err().kind()
        };
        let (first, second, third) = tokio::join!(biased; write(), write(), write());
        assert_eq!([first, second], [ErrorKind::Timeout; 2]);
        assert_eq!(third, ErrorKind::Overloaded);
        // The pool drops the requests soon after their deadline.
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(write().await, ErrorKind::Timeout);
    }
}
