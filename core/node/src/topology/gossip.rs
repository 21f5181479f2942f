//! Drives gossip and failure detection. Each round exchanges digests with a few neighbours. This node thereby
//! learns addresses, newer epochs, clock differences, and which members are down. The `membership` crate
//! makes the decisions.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::Notify;

use super::{Handshakes, NodeTopology};
use crate::health::{NodeClock, ProblemMonitor, shared_problems};
use crate::lifecycle::{NodeContext, Serving, ShutdownGate};
use ringkeep_base::env::Env;
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::events::{EventKind, Events};
use ringkeep_base::ids::{ClusterId, NodeNumber, Time};
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_base::versions::RELEASE;
use ringkeep_engines::Rejections;
use ringkeep_membership::gossip::Ack;
use ringkeep_membership::{Evidence, GossipState, MemberStateChange, Members, Refused, Timing};
use ringkeep_peers::{HealthObservation, Peers, TopologySource};
use ringkeep_ring::{Topology, majority};
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{Done, HELLO_BYTES_MAX, Hello, Request, Response, Role};

/// How often a member dials the addresses of its seeds that belong to no member, and tries one link with a large message.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Exchanges states with other members.
pub(crate) struct Gossip {
    env: Env,
    settings: Arc<Settings>,
    /// The number of this node's starts.
    start: u64,
    address: Arc<OnceLock<String>>,
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    serving: Arc<OnceLock<Serving>>,
    gate: Arc<ShutdownGate>,
    handshakes: Arc<Handshakes>,
    clock: Arc<NodeClock>,
    problems: Arc<ProblemMonitor>,
    events: Arc<Events>,
    rejections: Arc<Rejections>,
    /// Address of this node's Redis gateway. Empty if there is none.
    redis: Mutex<String>,
    /// Starts a round at once, for example after a new suspicion.
    suspecting: Notify,
    bytes_sent: AtomicU64,
}

impl Gossip {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        gate: &Arc<ShutdownGate>,
        handshakes: &Arc<Handshakes>,
        problems: &Arc<ProblemMonitor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            start: context.identity.start,
            address: Arc::clone(&context.address),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            serving: Arc::clone(&context.serving),
            gate: Arc::clone(gate),
            handshakes: Arc::clone(handshakes),
            clock: Arc::clone(&context.clock),
            problems: Arc::clone(problems),
            events: Arc::clone(&context.events),
            rejections: Arc::clone(&context.rejections),
            redis: Mutex::default(),
            suspecting: Notify::new(),
            bytes_sent: AtomicU64::new(0),
        })
    }

    /// Starts a round at once.
    pub(crate) fn hurry(&self) {
        self.suspecting.notify_one();
    }

    /// Announces this node's Redis gateway to the other members. An empty address withdraws it.
    pub(crate) fn announce_gateway(&self, address: &str) {
        address.clone_into(&mut self.redis.lock());
        self.topology
            .with_members(|members| members.speak_redis_at(address));
    }

    /// The address of this node's Redis gateway. Empty if there is none.
    pub(crate) fn gateway(&self) -> String {
        self.redis.lock().clone()
    }

    /// Number of bytes that this node has sent.
    pub(crate) fn bytes_sent(&self) -> u64 {
        self.bytes_sent.load(Ordering::Relaxed)
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.settings.tuning.gossip_interval_ms)
    }

    /// Gossips until this node closes.
    pub(crate) async fn run(self: Arc<Self>) {
        let interval = self.interval();
        let mut checks_due = self.env.deadline(CHECK_INTERVAL);
        let mut checks = 0;
        while !self.gate.is_closed() && !self.topology.standing.has_left() {
            if checks_due.passed() {
                self.ask_strangers();
                self.try_link(checks);
                checks += 1;
                checks_due = self.env.deadline(CHECK_INTERVAL);
            }
            let neighbours = self
                .topology
                .with_members(|members| members.neighbours().clone());
            self.clock
                .compare(neighbours.as_ref(), self.topology.number());
            self.round();
            // If this fails, a later round stores them. A disk that hangs must not stop the gossip.
            let _stored = self
                .env
                .deadline(interval)
                .limit(self.handshakes.store())
                .await;
            // Up to 10 % of jitter, so that nodes which started together do not send at the same time.
            let jitter = self
                .env
                .random_below(self.settings.tuning.gossip_interval_ms / 10 + 1);
            self.wait_for_round(interval + Duration::from_millis(jitter))
                .await;
        }
    }

    /// Waits for the next round. If a connection breaks meanwhile, its member is contacted at once, as it may
    /// have died. At most once per round, because a member that rejects this node closes every connection.
    async fn wait_for_round(self: &Arc<Self>, pause: Duration) {
        let deadline = self.env.deadline(pause);
        let mut looked = BTreeSet::new();
        loop {
            let lost = tokio::select! {
                biased;
                lost = self.peers.pool().lost() => lost,
                () = self.suspecting.notified() => {
                    self.round();
                    continue;
                }
                () = self.env.sleep(deadline.remaining()) => return,
            };
            let located = self.peers.addresses();
            for (node, _) in located
                .iter()
                .filter(|(_, address)| lost.contains(&**address))
            {
                if looked.insert(*node) {
                    self.gossip_with(*node);
                }
            }
        }
    }

    fn round(self: &Arc<Self>) {
        let (Some(topology), Some(address)) = (self.topology.current(), self.address.get()) else {
            return;
        };
        let now = self.env.now();
        let load = self.gate.workload();
        let recovering = self
            .serving
            .get()
            .map(Serving::recovering)
            .unwrap_or_default();
        let problems = shared_problems(self.problems.current());
        let life = self.problems.life();
        let own = self
            .topology
            .number()
            .and_then(|me| topology.members.get(&me));
        let peers = self.topology.with_members(|members| {
            if let Some(own) = own {
                members.announce_epoch(own.skipped);
            }
            members.admit(topology.epoch, topology.members.keys().copied(), now);
            members.beat(topology.epoch, address, load, recovering, problems);
            members.report_life(life);
            members.judge(now);
            members.peers(now, |bound| self.env.random_below(bound))
        });
        self.act_on_judgement();
        self.topology.note_faulty_disks(&topology);
        for node in peers.iter().flatten() {
            self.gossip_with(*node);
        }
        self.ask_seeds(&topology, address);
    }

    /// Contacts seeds, so that members find each other again after a power failure or a change of all
    /// addresses. While most members are up, only an occasional request goes to one seed. That keeps the load
    /// on the seeds of a large cluster low.
    fn ask_seeds(self: &Arc<Self>, topology: &Topology, address: &str) {
        let Some(absent) = self.topology.with_members(|members| members.absent()) else {
            return;
        };
        let size = topology.members.len();
        // A cluster of one may have been founded by mistake, next to the cluster of its seeds.
        if absent.is_empty() && size > 1 {
            return;
        }
        let listen = self.settings.listen.as_deref().unwrap_or_default();
        let seeds = self
            .settings
            .seeds
            .iter()
            .filter(|seed| **seed != address && **seed != listen);
        let seeds: Vec<_> = seeds.collect();
        let lacks_address = |node: &NodeNumber| self.peers.address(*node).is_none();
        if size.saturating_sub(absent.len()) < majority(size) || absent.iter().any(lacks_address) {
            seeds
                .into_iter()
                .for_each(|seed| self.gossip_at(seed, true));
        } else if self.env.random_below(size as u64) == 0 {
            // With a chance of one in `size`, the whole cluster sends about one such request per round.
            let at = self.env.random_below(seeds.len().max(1) as u64);
            if let Some(seed) = usize::try_from(at).ok().and_then(|at| seeds.get(at)) {
                self.gossip_at(seed, false);
            }
        }
    }

    /// Asks the nodes under the seeds that are no members whether they have gone on without this one. A member that
    /// was removed during a split may have begun a later era with `recover`, or a new cluster may have replaced this
    /// one. Nobody else would dial them.
    fn ask_strangers(self: &Arc<Self>) {
        for seed in self.settings.seeds.clone() {
            let gossip = Arc::clone(self);
            self.env.spawn(async move {
                let mut strangers = gossip.peers.pool().expand(&seed).await;
                let mut members = gossip.topology.known_peers();
                members.retain(|member| gossip.has_member(member.number));
                strangers.retain(|address| members.iter().all(|member| member.address != *address));
                join_all(strangers.iter().map(|address| gossip.ask_stranger(address))).await;
            });
        }
    }

    /// Sends a large message to the neighbour whose turn it is. Gossip alone would not notice a link that has begun to drop
    /// large packets. The connection then stalls, and no new one opens, because its hello will be as large.
    fn try_link(&self, turn: usize) {
        let choose = |members: &mut Members| {
            let neighbours = members.neighbours();
            let at = turn.checked_rem(neighbours.len())?;
            neighbours.iter().nth(at).copied()
        };
        let chosen = self.topology.with_members(choose).flatten();
        let Some(node) = chosen.filter(|node| !self.peers.is_down(*node)) else {
            return;
        };
        let Some(address) = self.peers.address(node) else {
            return;
        };
        let pool = Arc::clone(self.peers.pool());
        let done = move |reply: Result<Response>| {
            if reply.is_err() {
                pool.doubt_link(&address);
            }
        };
        let padding = Bytes::from_static(&[0; HELLO_BYTES_MAX]);
        self.send_delta(node, Vec::new(), padding, Box::new(done));
    }

    fn has_member(&self, node: NodeNumber) -> bool {
        self.topology
            .current()
            .is_some_and(|topology| !topology.membership().is_gone(node))
    }

    async fn ask_stranger(&self, address: &str) {
        let deadline = self.env.deadline(self.settings.timeout());
        match self.peers.pool().connection(address, deadline).await {
            Ok(connection) => {
                // Only a new handshake says anything.
                let number = connection.hello().number;
                if !number.is_some_and(|node| self.has_member(node)) {
                    connection.close();
                }
            }
            Err(error) => self.note_refusal(address.to_owned(), &error),
        }
    }

    /// Acts on the reason why the node at an address of a seed has refused this one.
    fn note_refusal(&self, address: String, error: &Error) {
        match error.detail() {
            Detail::ForeignCluster => self.problems.meet_foreign(address),
            // All members that this node knew may be gone.
            Detail::FormerMember => self.gate.depart(error),
            _ => {}
        }
    }

    /// Updates the failure detector after news. A new suspicion is gossiped at once.
    fn judge(self: &Arc<Self>) {
        let now = self.env.now();
        let judge = |members: &mut Members| members.is_unjudged().then(|| members.judge(now));
        let Some(changed) = self.topology.with_members(judge).flatten() else {
            return;
        };
        self.act_on_judgement();
        if changed {
            self.suspecting.notify_one();
        }
    }

    /// Tells `peers` which members are down, and publishes an event for each change of state.
    fn act_on_judgement(&self) {
        let judged = self
            .topology
            .with_members(|members| (members.down(), members.take_changes()));
        let Some((down, changes)) = judged else {
            return;
        };
        self.peers.set_down(down);
        for (node, change) in changes {
            let (kind, detail) = match change {
                MemberStateChange::Up => (EventKind::MemberUp, "heard"),
                MemberStateChange::Suspected => {
                    (EventKind::MemberSuspected, "silent, or its port is closed")
                }
                MemberStateChange::Down => (EventKind::MemberDown, "enough members suspect it"),
                MemberStateChange::Restarted => (EventKind::MemberRestarted, "it was restarted"),
            };
            self.events
                .publish(self.env.unix_ms(), kind, Some(node), detail);
        }
    }

    fn gossip_with(self: &Arc<Self>, node: NodeNumber) {
        let Some((request, bytes)) = self.syn() else {
            return;
        };
        self.bytes_sent.fetch_add(bytes, Ordering::Relaxed);
        let deadline = self.env.deadline(self.interval() * 2);
        let gossip = Arc::downgrade(self);
        let sent = self.env.uptime();
        let done = Box::new(move |reply: Result<Response>| {
            let (Some(gossip), Ok(Response::Control(bytes))) = (gossip.upgrade(), reply) else {
                return;
            };
            match control::decode(&bytes).and_then(control::accept_reply) {
                Ok(Kind::GossipReply(reply)) => gossip.take_reply(Some(node), reply, sent),
                Err(error) if matches!(error.detail(), Detail::FormerMember) => {
                    gossip.gate.depart(&error);
                }
                _ => {}
            }
        });
        self.peers.submit(node, request, deadline, done);
    }

    /// Gossips with the nodes for which a seed stands: with all of them, or with any one.
    fn gossip_at(self: &Arc<Self>, seed: &str, with_all: bool) {
        let Some((request, _)) = self.syn() else {
            return;
        };
        let gossip = Arc::clone(self);
        let seed = seed.to_owned();
        self.env.spawn(async move {
            let mut addresses = gossip.peers.pool().expand(&seed).await;
            addresses.retain(|address| gossip.address.get() != Some(address));
            if !with_all && addresses.len() > 1 {
                let at = gossip.env.random_below(addresses.len() as u64);
                addresses = vec![addresses.swap_remove(usize::try_from(at).unwrap_or(0))];
            }
            join_all(
                addresses
                    .into_iter()
                    .map(|address| gossip.call_seed(address, &request)),
            )
            .await;
        });
    }

    async fn call_seed(self: &Arc<Self>, address: String, request: &Request) {
        let deadline = self.env.deadline(self.interval() * 2);
        let sent = self.env.uptime();
        let reply = match self.peers.pool().call(&address, request, deadline).await {
            Ok(Response::Control(bytes)) => control::decode(&bytes).and_then(control::accept_reply),
            Ok(_) => return,
            Err(error) => Err(error),
        };
        match reply {
            Ok(Kind::GossipReply(reply)) => self.take_reply(None, reply, sent),
            Ok(_) => {}
            Err(error) => self.note_refusal(address, &error),
        }
    }

    /// Returns the request that opens an exchange, and its size in bytes.
    fn syn(&self) -> Option<(Request, u64)> {
        let cluster = self.topology.current()?.cluster;
        let random = |bound| self.env.random_below(bound);
        let mut syn = self.topology.with_members(|members| members.syn(random))?;
        self.add_clocks(&mut syn.own);
        let gossip = Kind::Gossip(control::Gossip { cluster, syn });
        let bytes = control::encode(gossip);
        let length = bytes.len() as u64;
        Some((Request::Control(bytes), length))
    }

    /// Answers a member's gossip. `hello` is the handshake of the connection.
    pub(crate) fn answer(self: &Arc<Self>, gossip: control::Gossip, hello: &Hello) -> Result<Kind> {
        let control::Gossip { cluster, syn } = gossip;
        self.check_cluster(cluster).inspect_err(|error| {
            // The handshake cannot detect this if one side joined its cluster later.
            if matches!(error.detail(), Detail::ForeignCluster) {
                self.problems.meet_foreign(hello.address.clone());
            }
        })?;
        self.handshakes.note_twin(hello);
        // A node that joins or starts has connected without a number, so no handshake tells it of its removal.
        if let Some(topology) = self.topology.current()
            && hello.number.is_none()
            && topology.membership().is_gone(syn.own.number)
        {
            let text = format!("n{} has left the cluster or was removed", syn.own.number);
            if topology.epoch.era < syn.own.epoch.era {
                // It has recovered without this node. If both sides gave way, nobody would be left.
                return Err(Error::new(ErrorKind::QuorumUnavailable, text));
            }
            return Err(Error::new(ErrorKind::Locked, text).with_detail(Detail::FormerMember));
        }
        self.check_sender(&syn.own, hello)?;
        self.take_sender_state(&syn.own, None);
        let now = self.env.now();
        let random = |bound| self.env.random_below(bound);
        let mut ack = self
            .topology
            .with_members(|members| {
                members.ack(syn, now, random, &mut |node, why| self.refuse(node, why))
            })
            .ok_or_else(ringkeep_peers::no_cluster)?;
        self.locate_members();
        self.judge();
        self.add_clocks(&mut ack.own);
        Ok(Kind::GossipReply(ack))
    }

    /// Merges the states that this node asked for.
    pub(crate) fn answer_delta(self: &Arc<Self>, delta: control::GossipDelta) -> Result<Kind> {
        self.check_cluster(delta.cluster)?;
        self.take_states(delta.states);
        Ok(Kind::GossipDeltaReply(control::GossipDeltaReply {}))
    }

    /// Takes the reply to gossip that was sent at this uptime.
    fn take_reply(self: &Arc<Self>, from: Option<NodeNumber>, ack: Ack, sent: Duration) {
        let own = &ack.own;
        if self.topology.number() == Some(own.number) {
            // The address of a seed can lead back to this node.
            return;
        }
        if from.is_some_and(|from| from != own.number) {
            return self.refuse(own.number, Refused::Unsound);
        }
        self.take_sender_state(own, Some(self.env.uptime().saturating_sub(sent)));
        let now = self.env.now();
        let node = ack.own.number;
        let lacking = self.topology.with_members(|members| {
            members.take_ack(ack, now, &mut |node, why| self.refuse(node, why))
        });
        self.locate_members();
        self.judge();
        if let Some(states) = lacking.filter(|states| !states.is_empty()) {
            // If this is lost, a later round sends it again.
            self.send_delta(node, states, Bytes::new(), Box::new(drop));
        }
    }

    fn send_delta(&self, node: NodeNumber, states: Vec<GossipState>, padding: Bytes, done: Done) {
        let Some(topology) = self.topology.current() else {
            return;
        };
        let bytes = control::encode(Kind::GossipDelta(control::GossipDelta {
            cluster: topology.cluster,
            states,
            padding,
        }));
        self.bytes_sent
            .fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let deadline = self.env.deadline(self.interval() * 2);
        self.peers
            .submit(node, Request::Control(bytes), deadline, done);
    }

    fn take_states(self: &Arc<Self>, states: Vec<GossipState>) {
        let now = self.env.now();
        self.topology.with_members(|members| {
            members.take_states(states, now, &mut |node, why| self.refuse(node, why));
        });
        self.locate_members();
        self.judge();
    }

    /// Passes the outcome of a request to the failure detector.
    pub(crate) fn observe(self: &Arc<Self>, node: NodeNumber, observation: HealthObservation) {
        let evidence = match observation {
            HealthObservation::Answered => Evidence::Answered,
            HealthObservation::Refused => Evidence::Refused,
            HealthObservation::Stranger => Evidence::Stranger,
            HealthObservation::Unanswered => Evidence::Unanswered,
        };
        self.topology
            .with_members(|members| members.see(node, evidence, self.env.now()));
        if evidence != Evidence::Unanswered {
            self.judge();
        }
    }

    /// Checks that the sender of a gossip message matches the handshake of its connection.
    fn check_sender(&self, own: &GossipState, hello: &Hello) -> Result<()> {
        // A node that connected before it joined gave no number. Its id is in the topology by now.
        let named = || {
            if hello.role == Role::Client {
                return None;
            }
            let topology = self.topology.current()?;
            let member = topology.member_with_id(&hello.id)?;
            self.handshakes
                .judge_hello(member.number, hello)
                .is_ok()
                .then_some(member.number)
        };
        let speaker = hello.number.or_else(named);
        let fits = speaker == Some(own.number) && hello.start == own.start;
        if !fits {
            let reason = format!(
                "gossip of n{} with start number {} on a connection with start number {}",
                own.number, own.start, hello.start
            );
            if speaker.is_none() && hello.role == Role::Joiner {
                // Its member has just joined or left.
                self.rejections.count_quietly(Refused::Stranger.name());
            } else {
                self.rejections
                    .report("gossip_impostor", Some(own.number), &reason);
            }
            return Err(Error::invalid(reason));
        }
        Ok(())
    }

    /// Takes over the sender's epoch and clock, if they are plausible. Only a reply has a `round_trip`.
    fn take_sender_state(self: &Arc<Self>, own: &GossipState, round_trip: Option<Duration>) {
        // Ignore nodes that are not members, and this node itself, reached through a seed's address.
        if self.topology.number() == Some(own.number) {
            return;
        }
        if self
            .topology
            .current()
            .is_none_or(|topology| !topology.members.contains_key(&own.number))
        {
            return;
        }
        self.topology.hear(own.epoch, Some(own.number));
        if let Some(round_trip) = round_trip {
            self.clock.measure(own.number, own.system_ms, round_trip);
        }
        self.clock.hear(own.number, own.now, own.system_ms);
    }

    fn check_cluster(&self, cluster: ClusterId) -> Result<()> {
        let topology = self
            .topology
            .current()
            .ok_or_else(ringkeep_peers::no_cluster)?;
        if cluster != topology.cluster {
            let reason = format!("this node belongs to cluster {}", topology.cluster);
            self.rejections
                .report("gossip_foreign_cluster", None, &reason);
            return Err(Error::invalid(reason).with_detail(Detail::ForeignCluster));
        }
        Ok(())
    }

    fn refuse(&self, node: NodeNumber, why: Refused) {
        let reason = match why {
            // Gossip about a join or a leave often overtakes its topology.
            Refused::Stranger => return self.rejections.count_quietly(why.name()),
            Refused::OldStart => {
                format!(
                    "n{node} has a lower start number than before: its disk is a copy or was rolled back"
                )
            }
            Refused::ForgedStart => {
                format!("other members report a start number of n{node} far above its own")
            }
            Refused::Unsound => format!("the reported state of n{node} exceeds a limit"),
        };
        self.rejections.report(why.name(), Some(node), &reason);
    }

    fn locate_members(&self) {
        for (node, address) in self
            .topology
            .with_members(Members::take_addresses)
            .unwrap_or_default()
        {
            self.peers.locate(node, &address);
        }
    }

    /// Adds this node's current clocks to its own state.
    fn add_clocks(&self, own: &mut GossipState) {
        own.now = self.clock.now();
        // The system clock, even if this node distrusts it. If all clocks jump together, as after one machine
        // slept, the median follows.
        own.system_ms = self.clock.system_ms();
    }

    /// Creates the gossip state of this node when it becomes the member `number`.
    pub(crate) fn members(&self, number: NodeNumber) -> Members {
        let own = GossipState {
            number,
            address: self.address.get().cloned().unwrap_or_default(),
            start: self.start,
            heartbeat: 0,
            version: 1,
            epoch: self
                .topology
                .current()
                .map(|topology| topology.epoch)
                .unwrap_or_default(),
            load: 0,
            redis: self.redis.lock().clone(),
            release: RELEASE.to_owned(),
            recovering: BTreeSet::new(),
            problems: Vec::new(),
            life: self.problems.life(),
            system_ms: 0,
            suspects: BTreeSet::new(),
            now: Time(0),
        };
        Members::new(
            own,
            Timing {
                interval: self.interval(),
            },
        )
    }
}
