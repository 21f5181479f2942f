//! Fetches the topology and addresses for a client from any member, and sends its admin requests.
//!
//! A source belongs to the cluster of its first topology. It asks a node of another one only for its topology, to find out
//! whether that is a later generation, and for its status while it is opening.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;

use crate::driver::replaced;
use crate::{MemberStatus, Readiness, Status};
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::histogram::Distribution;
use ringkeep_base::ids::{ClusterId, Epoch};
use ringkeep_base::sync::Mutex;
use ringkeep_base::watched::Watched;
use ringkeep_peers::{
    AdminOperation, EventsPage, EventsRequest, ExplainRequest, Explanation, Peers, Pool,
    TaskReport, TopologySource, task_report,
};
use ringkeep_ring::Topology;
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::control::{
    FetchTopology, Peer, StartTask, StatusReply, TaskReply, TopologyReply,
};
use ringkeep_wire::{Connection, Hello, Request, Response};

/// How long a new client waits for its further seeds, to compare their clusters, and how many it asks.
const COMPARISON_TIME: Duration = Duration::from_millis(250);
const COMPARED_MAX: usize = 16;
/// Pause between rounds over all addresses.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// Initial timeout per address, so that one hung member does not delay the client for long.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after an empty page of events. On busy connections, members do not wait for events.
const EVENTS_PAUSE: Duration = Duration::from_millis(100);

/// The kind of cluster that has answered last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Met {
    Own,
    /// It loads its archive. Only then is it known whether the client may follow it.
    Opening,
    Another,
}

/// A connection, and what may be sent over it.
enum Reached {
    /// Any control message.
    Member(Arc<Connection>),
    /// Only a request for the status.
    Opening(Arc<Connection>),
}

/// The topology that a node has sent, with the nonce of that node.
#[derive(Clone, Debug)]
pub(super) struct Introduction {
    reply: TopologyReply,
    nonce: u64,
}

fn opening() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "a new cluster is loading its archive: wait for ready",
    )
}

/// Sends a control message, and returns the response unless it is an error of the connection or the node.
async fn send(connection: &Arc<Connection>, kind: Kind, deadline: Deadline) -> Result<Response> {
    let request = Request::Control(control::encode(kind));
    Pool::call_over(connection, &request, deadline)
        .await?
        .into_result()
}

/// Asks a node for its topology, whichever cluster it has.
async fn any_topology(connection: &Arc<Connection>, deadline: Deadline) -> Result<TopologyReply> {
    let fetch = Kind::FetchTopology(FetchTopology {
        cluster: None,
        have: Epoch::default(),
    });
    if let Response::Control(bytes) = send(connection, fetch, deadline).await?
        && let Kind::TopologyReply(reply) = control::accept_reply(control::decode(&bytes)?)?
    {
        return Ok(reply);
    }
    Err(control::unexpected_reply("a request for the topology"))
}

fn another_cluster(ours: ClusterId) -> Error {
    Error::invalid(format!(
        "this client belongs to cluster {ours}, but its addresses now lead to another one: connect again"
    ))
}

/// The newest topology that a member has sent.
#[derive(Debug)]
pub(super) struct FetchedTopology {
    env: Env,
    peers: Arc<Peers>,
    seeds: Vec<String>,
    current: Watched<Option<Arc<Topology>>>,
    met: Mutex<Met>,
    successor: OnceLock<Introduction>,
    /// Whether to begin with the seeds. If all members are gone, the time may end before the last has been tried.
    prefers_seeds: AtomicBool,
    /// The error of the last fetch, if another cluster has answered it, and no member.
    refusal: Mutex<Option<Error>>,
}

/// Follows the reasons why no member answered.
const ADVICE: &str = ". Check the addresses, and that the nodes are running";
/// The last reason of a round that timed out.
const CUT_OFF: &str = "the deadline passed";

/// The last error that says more than that a round timed out.
#[derive(Default)]
struct Reason(Option<Error>);

impl Reason {
    fn add(&mut self, error: Error) {
        if self.0.is_none() || !error.message().trim_end_matches(ADVICE).ends_with(CUT_OFF) {
            self.0 = Some(error);
        }
    }

    /// Returns the error to report if the last round failed with `error`.
    fn after(mut self, error: Error) -> Error {
        self.add(error.clone());
        self.0.unwrap_or(error)
    }
}

impl FetchedTopology {
    pub(super) fn new(env: Env, peers: Arc<Peers>, seeds: Vec<String>) -> Self {
        Self {
            env,
            peers,
            seeds,
            current: Watched::new(None),
            met: Mutex::new(Met::Own),
            successor: OnceLock::new(),
            prefers_seeds: AtomicBool::new(false),
            refusal: Mutex::default(),
        }
    }

    /// Explains the error of a request that has reached no member, if an address leads to another cluster by now. It stays
    /// retryable: that cluster may only have taken over one address, while this one restarts.
    pub(super) fn with_cause(&self, error: Error) -> Error {
        match &*self.refusal.lock() {
            Some(refusal) if error.retryable() => {
                let text = format!("{}. If this lasts: {}", error.message(), refusal.message());
                Error::new(error.kind(), text)
                    .maybe_applied_if(error.maybe_applied())
                    .with_request(error.request().map(str::to_owned))
            }
            _ => error,
        }
    }

    /// Returns the cluster that has taken the place of this one, once it was found.
    pub(super) fn successor(&self) -> Option<&Introduction> {
        self.successor.get()
    }

    /// Whether only a cluster that loads its archive has answered lately.
    pub(super) fn is_opening(&self) -> bool {
        *self.met.lock() == Met::Opening
    }

    /// Whether there is a topology, and no sign that its cluster is being replaced.
    pub(super) fn can_route(&self) -> bool {
        self.current().is_some() && !self.is_opening()
    }

    /// Fails if another cluster has answered lately, which is no successor.
    fn check_met_no_other(&self) -> Result<()> {
        let has_met_another = *self.met.lock() == Met::Another && self.successor().is_none();
        match self.peers.cluster().id() {
            Some(ours) if has_met_another => Err(another_cluster(ours)),
            _ => Ok(()),
        }
    }

    /// Returns the hello of the relay node, if there is one and it is connected.
    pub(super) fn relay(&self) -> Option<Hello> {
        self.peers.pool().hello(self.peers.relay()?)
    }

    /// Waits until a connection has ended.
    pub(super) async fn lost(&self) {
        self.peers.pool().lost().await;
    }

    /// Returns the addresses to try: known members, healthy ones first, then the seeds.
    fn addresses(&self) -> Vec<String> {
        if let Some(relay) = self.peers.relay() {
            return vec![relay.to_owned()];
        }
        let known = self.peers.addresses();
        let mut known: Vec<_> = known
            .into_iter()
            .map(|(node, address)| (self.peers.avoided(node), address.to_string()))
            .collect();
        known.sort_by_key(|(avoided, _)| *avoided);
        let mut addresses: Vec<String> = known.into_iter().map(|(_, address)| address).collect();
        addresses.extend(
            self.seeds
                .iter()
                .filter(|seed| !addresses.contains(seed))
                .cloned()
                .collect::<Vec<_>>(),
        );
        if self.prefers_seeds.load(Ordering::Relaxed) {
            addresses.sort_by_key(|address| !self.seeds.contains(address));
        }
        addresses
    }

    /// Asks one address after another until one answers. The timeout per address starts low, and doubles in
    /// each round. Only for requests that can be repeated.
    async fn ask(&self, kind: &Kind, deadline: Deadline) -> Result<Kind> {
        let mut timeout = match kind {
            Kind::Explain(_) | Kind::AskLoss(_) => deadline.remaining() / 2,
            _ => FIRST_TIMEOUT,
        };
        let mut reason = Reason::default();
        loop {
            let began = self.env.now();
            let limit = || deadline.min(self.env.deadline(timeout));
            let answer = self.ask_each(self.addresses(), kind, limit).await;
            if answer.as_ref().is_err_and(Error::retryable) {
                self.check_met_no_other()?;
            }
            let nobody_was_late = self.env.now().saturating_duration_since(began) < timeout;
            match answer {
                Err(error) if error.retryable() && !nobody_was_late && !deadline.passed() => {
                    timeout *= 2;
                    reason.add(error);
                }
                answer => return answer.map_err(|error| reason.after(error)),
            }
        }
    }

    /// Asks each address at most once, until one answers. `deadline` gives the time limit of each attempt.
    async fn ask_each(
        &self,
        addresses: Vec<String>,
        kind: &Kind,
        deadline: impl Fn() -> Deadline + Send + Sync,
    ) -> Result<Kind> {
        let is_change = matches!(kind, Kind::StartTask(_));
        let mut reasons = String::new();
        let mut maybe_applied = false;
        let mut tried = 0;
        let mut is_unauthorized = false;
        let mut of_other_clusters = 0;
        let mut opening_node = None;
        let mut addresses = VecDeque::from(addresses);
        let mut asked = BTreeSet::new();
        while self.successor().is_none()
            && let Some(address) = addresses.pop_front()
        {
            if maybe_applied || !reasons.is_empty() && is_change && deadline().passed() {
                // Do not repeat a change: it might undo what another client has done since.
                break;
            }
            if !asked.insert(address.clone()) {
                continue;
            }
            if self.seeds.contains(&address) {
                let found = self.peers.pool().expand(&address).await;
                if found.len() > 1 {
                    for address in found.into_iter().rev() {
                        addresses.push_front(address);
                    }
                    continue;
                }
            }
            tried += 1;
            let limit = deadline();
            let reply = match self.reach(&address, limit).await {
                Ok(Reached::Member(connection)) => send(&connection, kind.clone(), limit).await,
                Ok(Reached::Opening(connection)) => {
                    opening_node = Some(connection);
                    Err(opening())
                }
                Err(error) => Err(error),
            };
            match reply {
                Ok(Response::Control(bytes)) => {
                    match control::accept_reply(control::decode(&bytes)?) {
                        Err(error)
                            if error.retryable() || !is_change && self.is_elsewhere(&error) =>
                        {
                            maybe_applied |= is_change && error.maybe_applied();
                            reasons.push_str(&format!("; {address}: {error}"));
                        }
                        reply => return reply,
                    }
                }
                Ok(other) => {
                    reasons.push_str(&format!("; {address}: answered with {:?}", other.kind()));
                }
                Err(error) => {
                    maybe_applied |= is_change && error.maybe_applied();
                    is_unauthorized |= error.kind() == ErrorKind::Unauthorized;
                    if error.kind() == ErrorKind::InvalidArgument {
                        of_other_clusters += 1;
                    }
                    reasons.push_str(&format!("; {address}: {}", error.message()));
                }
            }
        }
        if self.successor().is_some() {
            return Err(replaced().maybe_applied_if(maybe_applied));
        }
        if let Some(connection) = opening_node {
            *self.met.lock() = Met::Opening;
            if matches!(kind, Kind::Status(_))
                && let Ok(Response::Control(bytes)) =
                    send(&connection, kind.clone(), deadline()).await
            {
                return control::accept_reply(control::decode(&bytes)?);
            }
        }
        // Another attempt would fail, too, if the token or the cluster name is wrong.
        let kind = if is_unauthorized {
            ErrorKind::Unauthorized
        } else if tried > 0 && of_other_clusters == tried {
            ErrorKind::InvalidArgument
        } else {
            ErrorKind::QuorumUnavailable
        };
        let error = Error::new(kind, format!("no member answered{reasons}{ADVICE}"));
        Err(error.maybe_applied_if(maybe_applied))
    }

    /// Connects to a node. If its hello does not show that it belongs to this client's cluster, its topology decides.
    async fn reach(&self, address: &str, deadline: Deadline) -> Result<Reached> {
        self.close_unchecked(address);
        let connection = self.peers.pool().connection(address, deadline).await?;
        let hello = connection.hello();
        let is_first = hello.cluster.is_some() && self.peers.cluster().id().is_none();
        if is_first || self.peers.cluster().includes(hello) {
            return Ok(Reached::Member(connection));
        }
        let reply = match any_topology(&connection, deadline).await {
            Ok(reply) => reply,
            // It still has no cluster.
            Err(error)
                if hello.cluster.is_none() && error.kind() == ErrorKind::QuorumUnavailable =>
            {
                return Ok(Reached::Member(connection));
            }
            Err(error) => return Err(error.maybe_applied_if(false)),
        };
        let Some(theirs) = reply.topology.clone() else {
            return Err(control::unexpected_reply("a request for the topology"));
        };
        let introduction = Introduction {
            reply,
            nonce: hello.nonce,
        };
        match self.current() {
            None if theirs.opening => Ok(Reached::Member(connection)),
            Some(_) if theirs.opening => Ok(Reached::Opening(connection)),
            Some(ours) if theirs.origin == ours.origin && theirs.generation > ours.generation => {
                self.successor.get_or_init(|| introduction);
                Err(replaced())
            }
            _ => {
                self.take_from(introduction)
                    .inspect_err(|_| connection.close())?;
                Ok(Reached::Member(connection))
            }
        }
    }

    /// Closes a connection that dates from before its node had a cluster. The next handshake checks that cluster.
    fn close_unchecked(&self, address: &str) {
        if self.peers.relay().is_none() && self.peers.cluster().id().is_some() {
            self.peers
                .pool()
                .close_if(address, |hello| hello.cluster.is_none());
        }
    }

    /// Whether the error only means that this member is closing.
    fn is_elsewhere(&self, error: &Error) -> bool {
        error.kind() == ErrorKind::Closed && self.peers.relay().is_none()
    }

    /// Waits for the first topology, or for a cluster that is opening.
    pub(super) async fn find_cluster(&self, deadline: Deadline) -> Result<()> {
        let is_done = || self.current().is_some() || self.is_opening();
        self.fetch_until(is_done, deadline).await
    }

    async fn fetch_until(
        &self,
        is_done: impl Fn() -> bool + Send + Sync,
        deadline: Deadline,
    ) -> Result<()> {
        let mut reason = Reason::default();
        loop {
            let fetched = self.fetch(deadline).await;
            if is_done() {
                return Ok(());
            }
            let error = match fetched {
                Err(error) => error,
                Ok(()) if self.is_opening() => opening(),
                Ok(()) => Error::new(
                    ErrorKind::QuorumUnavailable,
                    "no member belongs to a cluster yet: wait until the first nodes have found each other",
                ),
            };
            // Wait only for errors that can pass, such as a starting member. A wrong address stays wrong.
            let can_pass = error.retryable() && self.successor().is_none();
            if deadline.remaining() <= ROUND_PAUSE || !can_pass {
                return Err(reason.after(error));
            }
            reason.add(error);
            self.env.sleep(ROUND_PAUSE).await;
        }
    }

    fn fetch_request(&self) -> FetchTopology {
        let ours = self.current();
        FetchTopology {
            cluster: ours.as_ref().map(|topology| topology.cluster),
            have: ours.map(|topology| topology.epoch).unwrap_or_default(),
        }
    }

    /// Fetches a newer topology. A member that has none asks the voters first.
    pub(super) async fn verify(&self, deadline: Deadline) -> Result<()> {
        let verify = Kind::VerifyTopology(self.fetch_request());
        match self.ask(&verify, deadline).await? {
            Kind::TopologyReply(reply) => self.take(reply),
            _ => Err(control::unexpected_reply("a request for the topology")),
        }
    }

    pub(super) async fn has_lost_keys(&self, deadline: Deadline) -> Result<bool> {
        let question = Kind::AskLoss(control::AskLoss { of_all: true });
        match self.ask(&question, deadline).await? {
            Kind::LossReply(reply) => Ok(reply.has_lost_keys),
            _ => Err(control::unexpected_reply("a question about lost keys")),
        }
    }

    /// Asks for a newer topology once.
    pub(super) async fn fetch(&self, deadline: Deadline) -> Result<()> {
        let fetch = Kind::FetchTopology(self.fetch_request());
        let answer = self.ask(&fetch, deadline).await;
        if answer.is_ok() {
            self.prefers_seeds.store(false, Ordering::Relaxed);
        } else if deadline.passed() {
            // Toggle it, so that seeds and members take turns at being first.
            self.prefers_seeds.fetch_not(Ordering::Relaxed);
        }
        *self.refusal.lock() = match &answer {
            Ok(_) => None,
            Err(_) => self.check_met_no_other().err(),
        };
        match answer? {
            Kind::TopologyReply(reply) => self.take(reply),
            _ => Err(control::unexpected_reply("a request for the topology")),
        }
    }

    /// Takes a topology that a node has sent on request. If that node is the relay, it gets data requests from now on.
    pub(super) fn take_from(&self, Introduction { reply, nonce }: Introduction) -> Result<()> {
        self.take(reply)?;
        if self.peers.relay().is_some() {
            self.peers.cluster().accept_relay(nonce);
        }
        Ok(())
    }

    /// Takes the addresses in a reply, and its topology unless that is opening. Fails for another cluster.
    fn take(&self, reply: TopologyReply) -> Result<()> {
        match reply.topology {
            Some(topology) if topology.opening && self.current().is_some() => return Ok(()),
            Some(topology) if topology.opening => *self.met.lock() = Met::Opening,
            Some(topology) => self.adopt(topology)?,
            None if self.current().is_some() => *self.met.lock() = Met::Own,
            None => {}
        }
        for Peer {
            number, address, ..
        } in reply.peers
        {
            self.peers.locate(number, &address);
        }
        if let Some(topology) = self.current() {
            self.peers
                .retain(|node| !topology.membership().is_former(node));
        }
        Ok(())
    }

    fn adopt(&self, topology: Arc<Topology>) -> Result<()> {
        let ours = self.peers.cluster().adopt(topology.cluster);
        if ours != topology.cluster {
            *self.met.lock() = Met::Another;
            return Err(another_cluster(ours));
        }
        self.current.change(|current| {
            if current
                .as_ref()
                .is_none_or(|current| current.epoch < topology.epoch)
            {
                *current = Some(topology);
            }
        });
        *self.met.lock() = Met::Own;
        Ok(())
    }

    fn epoch(&self) -> Option<Epoch> {
        self.current().map(|topology| topology.epoch)
    }

    /// Starts an admin operation at a member.
    pub(super) async fn start_task(
        &self,
        operation: &AdminOperation,
        deadline: Deadline,
    ) -> Result<TaskReport> {
        let start = StartTask {
            epoch: self.epoch(),
            ..operation.try_into()?
        };
        let mut addresses = self.addresses();
        match operation {
            // In a network partition, the operator chooses the side on which the new era starts.
            AdminOperation::Recover {} | AdminOperation::PlanRemoval { node_id: None, .. }
                if self.peers.relay().is_none() =>
            {
                addresses.clone_from(&self.seeds);
            }
            AdminOperation::Leave { node_id: Some(id) }
            | AdminOperation::PlanRemoval {
                node_id: Some(id), ..
            }
            | AdminOperation::Remove { node_id: id, .. } => {
                // Asked last, because the task would end with this member.
                let departing = self.address_of_member(id);
                addresses.sort_by_key(|address| departing.as_ref() == Some(address));
            }
            _ => {}
        }
        let mut reply = self
            .ask_each(addresses, &Kind::StartTask(start), || deadline)
            .await?;
        if let Kind::TaskReply(TaskReply { topology, .. }) = &mut reply {
            self.take(TopologyReply {
                topology: topology.take(),
                ..TopologyReply::default()
            })?;
        }
        task_report(reply)
    }

    pub(super) async fn explain(&self, request: &ExplainRequest) -> Result<Explanation> {
        let explain = Kind::Explain(control::Explain {
            bucket: request.bucket,
            key: request.key.clone(),
            epoch: self.epoch().unwrap_or_default(),
            // The member asks other nodes in turn. Leave enough time for a second attempt.
            timeout_ms: u32::try_from(request.deadline.remaining().as_millis() / 3)
                .unwrap_or(u32::MAX),
        });
        match self.ask(&explain, request.deadline).await? {
            Kind::ExplainReply(reply) => Ok(reply),
            _ => Err(control::unexpected_reply("a request to explain")),
        }
    }

    /// Fetches events, preferably from the source of the last page. `patience` is added to the time to wait
    /// for an event.
    pub(super) async fn events(
        &self,
        request: &EventsRequest,
        patience: Duration,
    ) -> Result<EventsPage> {
        let began = self.env.now();
        let wait = Duration::from_millis(request.wait_ms.into());
        let fetch = Kind::FetchEvents(request.clone());
        let mut addresses = self.addresses();
        if let Some(same) = self.address_of(&request.source) {
            addresses.retain(|address| *address != same);
            addresses.insert(0, same);
        }
        let reply = self
            .ask_each(addresses, &fetch, || self.env.deadline(wait + patience))
            .await?;
        let Kind::EventsReply(page) = reply else {
            return Err(control::unexpected_reply("a request for events"));
        };
        if request.after.is_some() && page.events.is_empty() {
            // The reader will ask again immediately.
            let left = wait.saturating_sub(self.env.now().saturating_duration_since(began));
            self.env.sleep(left.min(EVENTS_PAUSE)).await;
        }
        Ok(page)
    }

    /// Returns the address of the member that is the source of an events page.
    fn address_of(&self, source: &str) -> Option<String> {
        let (id, _start) = source.rsplit_once('/')?;
        self.address_of_member(id)
    }

    fn address_of_member(&self, id: &str) -> Option<String> {
        if self.peers.relay().is_some() {
            return None;
        }
        let address = self
            .peers
            .address(self.current()?.member_with_id(id)?.number)?;
        Some(address.to_string())
    }

    pub(super) async fn status(&self, deadline: Deadline) -> Result<Status> {
        match self
            .ask(&Kind::Status(control::AskStatus::default()), deadline)
            .await?
        {
            Kind::StatusReply(reply) => self.check_cluster(&reply).map(|()| reply.status),
            _ => Err(control::unexpected_reply("a request for status")),
        }
    }

    /// Rejects the status of another cluster that is available. It was opening, or its node had none, a moment ago.
    fn check_cluster(&self, reply: &StatusReply) -> Result<()> {
        let ours = self.peers.cluster().id();
        if reply.status.available && ours.is_some() && reply.cluster != ours {
            let text = "another cluster has just opened at this address: try again";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Fails if the seeds lead to several clusters. Another environment may have taken over one of their addresses.
    pub(super) async fn check_one_cluster(&self) -> Result<()> {
        let pool = self.peers.pool();
        let deadline = self.env.deadline(COMPARISON_TIME);
        let expanded = deadline
            .limit(join_all(self.seeds.iter().map(|seed| pool.expand(seed))))
            .await;
        let mut addresses = expanded.unwrap_or_default().concat();
        addresses.truncate(COMPARED_MAX);
        join_all(
            addresses
                .iter()
                .map(|address| pool.connection(address, deadline)),
        )
        .await;
        pool.check_one_cluster(&addresses)
    }

    /// Returns why the relay is not ready. Empty if it is.
    pub(super) async fn unready(&self, readiness: Readiness, deadline: Deadline) -> Result<String> {
        let status = Kind::Status(control::AskStatus {
            ready: true,
            once: readiness == Readiness::Once,
        });
        match self
            .ask_each(self.addresses(), &status, || deadline)
            .await?
        {
            Kind::StatusReply(reply) => Ok(reply.unready),
            _ => Err(control::unexpected_reply("a request for status")),
        }
    }

    /// Asks only this member for its status.
    pub(super) async fn member_status(&self, id: &str, deadline: Deadline) -> Result<MemberStatus> {
        let unknown = || {
            Error::invalid(format!(
                "no member {id:?} has an address: `ringkeep status` shows the ids"
            ))
        };
        let address = self.address_of_member(id).ok_or_else(unknown)?;
        let status = Kind::Status(control::AskStatus::default());
        match self.ask_each(vec![address], &status, || deadline).await? {
            Kind::StatusReply(reply) => Ok(MemberStatus {
                done: Distribution::from_counts(&reply.operations_done),
                unsettled: reply.unsettled,
                failed: reply.operations_failed,
                cluster: reply.status,
            }),
            _ => Err(control::unexpected_reply("a request for status")),
        }
    }
}

impl TopologySource for FetchedTopology {
    fn current(&self) -> Option<Arc<Topology>> {
        self.current.get()
    }

    fn refresh(&self, least: Epoch, deadline: Deadline) -> BoxFuture<'_, Result<()>> {
        let is_done = move || self.epoch().is_some_and(|epoch| epoch >= least);
        Box::pin(self.fetch_until(is_done, deadline))
    }
}
