//! The node's topology: stores the current one, fetches newer ones, and keeps the members' addresses.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use super::routing::Unstored;
use super::standing::Standing;
use crate::archive::ArchiveStatus;
use crate::health::NodeClock;
use crate::life::SetAside;
use crate::lifecycle::{NodeContext, Serving, engines};
use crate::notice;
use ringkeep_base::CollectMap;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::events::{EventKind, Events};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber};
use ringkeep_base::sync::Mutex;
use ringkeep_base::versions::Capabilities;
use ringkeep_base::watched::Watched;
use ringkeep_engines::Rejections;
use ringkeep_membership::chain::FIRST;
use ringkeep_membership::state::ADDRESS_BYTES_MAX;
use ringkeep_membership::{MemberState, Members};
use ringkeep_peers::{Peers, TopologySource, no_cluster};
use ringkeep_ring::Topology;
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::control::{self, Kind, decode_topology, encode_topology};
use ringkeep_wire::control::{FetchTopology, Peer, TopologyReply};
use ringkeep_wire::{Request, Response};

/// How long to ignore a member's claim of an epoch that no member could provide.
const IGNORE_CLAIM_TIME: Duration = Duration::from_secs(30);
/// How long to ignore requests with an epoch that no member could provide, or a later one.
const IGNORE_EPOCH_TIME: Duration = Duration::from_secs(1);
/// Time limit for fetching the topology from one member.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
/// No honest request is this many epochs ahead of its receiver.
const EPOCHS_AHEAD_MAX: u64 = 64;

const TOPOLOGY: &str = "topology/current";

/// Starts serving if the topology names this node.
pub(crate) type Activate = Box<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// The newest topology that this node has confirmed, and its gossip state.
pub(crate) struct NodeTopology {
    pub(super) env: Env,
    /// The stable id of this node.
    pub(super) id: String,
    pub(crate) standing: Standing,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) set_aside: Arc<SetAside>,
    archive_status: Arc<ArchiveStatus>,
    pub(super) peers: Arc<Peers>,
    events: Arc<Events>,
    rejections: Arc<Rejections>,
    clock: Arc<NodeClock>,
    pub(super) timeout: Duration,
    pub(super) peer_timeout: Duration,
    activate: OnceLock<Activate>,
    current: Arc<Watched<Option<Arc<Topology>>>>,
    pub(super) unstored: Unstored,
    /// The versions that this node supports. `outgrown` is set once the cluster uses a later one.
    capabilities: Capabilities,
    outgrown: OnceLock<Error>,
    /// The gossip state. `None` until this node is a member.
    members: Mutex<Option<Members>>,
    /// Addresses of joining nodes, by id, until the topology names them.
    pub(super) joiners: Mutex<BTreeMap<String, String>>,
    /// Epochs that members claimed but nobody could provide, each with the time until which it is ignored.
    disbelieved: Mutex<BTreeMap<NodeNumber, (Epoch, Deadline)>>,
    /// The lowest epoch that a recent request named but nobody could provide, and until when it is ignored.
    unheard_of: Mutex<Option<(Epoch, Deadline)>>,
    /// Lets one request at a time search for a newer epoch.
    catching_up: tokio::sync::Mutex<()>,
    /// The epoch of the latest background task of `hear`, while that runs.
    fetching: Mutex<Option<Epoch>>,
    /// `Topology::opening`, which each request checks.
    is_opening: AtomicBool,
    /// This node's number, once it is a member.
    number: OnceLock<NodeNumber>,
    /// Weak, because the engines hold the topology.
    pub(super) serving: Weak<OnceLock<Serving>>,
    /// Held while `confirm` stores a topology and makes it current.
    pub(crate) confirming: tokio::sync::Mutex<()>,
}

impl fmt::Debug for NodeTopology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTopology")
            .field("current", &self.current)
            .finish_non_exhaustive()
    }
}

impl NodeTopology {
    /// Loads the topology from the engine.
    ///
    /// # Errors
    /// `Corruption` if it is damaged, `VersionMismatch` if the cluster uses a version that this node does not
    /// support, and errors of the engine.
    pub(crate) fn stored(
        engine: &dyn Engine,
        capabilities: Capabilities,
    ) -> Result<Option<Topology>> {
        let damaged =
            |error: Error| Error::corrupt(format!("the stored topology: {}", error.message()));
        let stored = engine.get(&meta_key(TOPOLOGY))?;
        let stored = stored
            .map(|bytes| decode_topology(&bytes).map_err(damaged))
            .transpose()?;
        if let Some(topology) = &stored {
            topology.compatibility().check_capabilities(capabilities)?;
        }
        Ok(stored)
    }

    pub(crate) fn new(context: &NodeContext, stored: Option<Topology>) -> Arc<Self> {
        let settings = &context.settings;
        if let Some(topology) = &stored {
            context.clock.raise(topology.version_floor);
        }
        Arc::new(Self {
            env: context.env.clone(),
            id: context.identity.id.clone(),
            standing: Standing::load(context.engine.as_ref(), &context.life, context.env.now()),
            engine: Arc::clone(&context.engine),
            set_aside: Arc::clone(&context.set_aside),
            archive_status: Arc::clone(&context.archive_status),
            peers: Arc::clone(&context.peers),
            events: Arc::clone(&context.events),
            rejections: Arc::clone(&context.rejections),
            clock: Arc::clone(&context.clock),
            timeout: settings.timeout(),
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            activate: OnceLock::new(),
            is_opening: AtomicBool::new(stored.as_ref().is_some_and(|stored| stored.opening)),
            current: Arc::new(Watched::new(stored.map(Arc::new))),
            unstored: Unstored::default(),
            capabilities: crate::features::capabilities(&context.env),
            outgrown: OnceLock::new(),
            members: Mutex::default(),
            joiners: Mutex::default(),
            disbelieved: Mutex::default(),
            unheard_of: Mutex::default(),
            catching_up: tokio::sync::Mutex::default(),
            fetching: Mutex::default(),
            number: OnceLock::new(),
            serving: Arc::downgrade(&context.serving),
            confirming: tokio::sync::Mutex::default(),
        })
    }

    /// Stores a topology and makes it current, if it is newer than the current one.
    ///
    /// # Errors
    /// `InvalidArgument` if it is from another cluster, `VersionMismatch` if it uses a version that this node
    /// does not support, and errors of the engine.
    pub(crate) async fn confirm(&self, topology: Topology, peers: &[Peer]) -> Result<()> {
        let mut storing = Box::pin(self.store(topology.clone(), peers));
        tokio::select! {
            biased;
            stored = &mut storing => return stored,
            () = self.disk_stalls() => {}
        }
        // Requests must not go by the old topology meanwhile.
        if self.may_route_by(&topology) {
            self.keep_unstored(topology);
            peers.iter().for_each(|peer| self.take_peer(peer));
        }
        storing.await
    }

    /// Whether a topology of this node's cluster has this node and others, and only versions that it supports.
    fn may_route_by(&self, topology: &Topology) -> bool {
        let is_own = self
            .current()
            .is_some_and(|own| own.cluster == topology.cluster);
        let is_member = self
            .number()
            .is_some_and(|me| !topology.membership().is_gone(me));
        let supported = topology
            .compatibility()
            .check_capabilities(self.capabilities);
        is_own && is_member && topology.members.len() > 1 && supported.is_ok()
    }

    async fn store(&self, topology: Topology, peers: &[Peer]) -> Result<()> {
        // One at a time: an older topology must not overwrite a newer one on disk. Otherwise an acceptor
        // could restart behind the epochs that it voted on.
        let _turn = self.confirming.lock().await;
        if let Some(current) = self.current() {
            if current.cluster != topology.cluster {
                let text = format!(
                    "this node belongs to cluster {}, not {}",
                    current.cluster, topology.cluster
                );
                return Err(Error::invalid(text));
            }
            if current.epoch >= topology.epoch {
                return Ok(());
            }
        }
        if let Err(error) = topology
            .compatibility()
            .check_capabilities(self.capabilities)
        {
            return Err(self.outgrown.get_or_init(|| error).clone());
        }
        let mut batch = Batch::new();
        batch.put(meta_key(TOPOLOGY), encode_topology(&topology));
        self.note_departure(&topology, &mut batch)?;
        self.note_regained(&topology, &mut batch)?;
        self.save_moved_shards(&topology, peers).await?;
        self.save_undone_shards(&topology).await?;
        let stored = async {
            if let (Some(current), Some(serving)) = (self.current(), self.serving.upgrade()) {
                for engine in engines(&serving) {
                    engine.prepare(&current, &topology).await?;
                }
            }
            self.engine.synced(self.engine.apply(batch)?).await
        };
        if let Err(error) = self.stored_in_time(Box::pin(stored)).await {
            self.keep_unstored(topology);
            let text = format!(
                "this node cannot store the new topology: {}",
                error.message()
            );
            return Err(Error::new(error.kind(), text));
        }
        self.clock.raise(topology.version_floor);
        let now = self.env.now();
        // First, because a new member gossips as soon as it is one, and must not be rejected as unknown.
        self.with_members(|members| {
            members.admit(topology.epoch, topology.members.keys().copied(), now);
        });
        // No request may find a topology that is opening without the flag.
        let is_opening = topology.opening;
        self.is_opening.fetch_or(is_opening, Ordering::AcqRel);
        let before = self.current.replace(Some(Arc::new(topology)));
        self.is_opening.store(is_opening, Ordering::Release);
        self.standing.is_saving.store(false, Ordering::Release);
        self.unstored.update(|unstored| {
            unstored.take_if(|unstored| !self.is_behind(unstored.epoch));
        });
        // By the previous topology, because members that are gone in this epoch still have to hear of it.
        self.peers.retain(|node| {
            before
                .as_ref()
                .is_none_or(|before| !before.membership().is_former(node))
        });
        self.publish_change(before.as_deref());
        self.standing.life.wake();
        Ok(())
    }

    /// Publishes events for what a new topology changes.
    fn publish_change(&self, before: Option<&Topology>) {
        let Some(topology) = self.current() else {
            return;
        };
        if topology.epoch == FIRST
            && !topology.opening
            && topology
                .member_with_id(&self.id)
                .is_some_and(|me| me.ephemeral)
        {
            notice::warn(&format!(
                "a new, empty cluster was created ({}). It has no archive, so all its data is lost when its replicas \
                stop together or lose a majority: set RINGKEEP_ARCHIVE. If replicas have run before, their data is \
                gone: load a backup with \"ringkeep cluster restore\"",
                topology.cluster
            ));
        }
        let now = self.env.unix_ms();
        for (number, member) in &topology.members {
            if before.is_none_or(|before| !before.members.contains_key(number)) {
                self.events.publish(
                    now,
                    EventKind::MemberJoined,
                    Some(*number),
                    member.id.clone(),
                );
            }
        }
        let members = topology.members.len();
        let buckets = topology.buckets.len();
        let detail = format!(
            "epoch {}: {members} members, {buckets} buckets",
            topology.epoch
        );
        self.events
            .publish(now, EventKind::TopologyChanged, None, detail);
    }

    /// The current topology, for tasks that wait for the next one.
    pub(crate) fn watched(&self) -> Arc<Watched<Option<Arc<Topology>>>> {
        Arc::clone(&self.current)
    }

    /// Waits for a topology after this epoch.
    pub(crate) async fn newer_than(&self, epoch: Epoch) -> Arc<Topology> {
        self.current
            .wait(|current| current.clone().filter(|current| current.epoch > epoch))
            .await
    }

    /// The error that stops this node if the cluster uses a version that it does not support.
    pub(crate) fn outgrown(&self) -> Option<&Error> {
        self.outgrown.get()
    }

    /// Whether the cluster has still to load its archive.
    pub(crate) fn is_opening(&self) -> bool {
        self.is_opening.load(Ordering::Acquire)
    }

    /// The reason why shards are still loading. It names the way out if a recovery has met damage.
    pub(crate) fn load_obstacle(&self) -> Error {
        let obstacle = self.archive_status.load_obstacle();
        if self.is_opening() || obstacle.kind() != ErrorKind::Corruption {
            return obstacle;
        }
        let text = format!(
            "{}. To go on with the keys that the members have, run \"ringkeep cluster recover\"",
            obstacle.message()
        );
        Error::new(obstacle.kind(), text)
    }

    /// Refuses the requests of applications until the cluster has loaded its archive.
    ///
    /// # Errors
    /// The reason why it has not.
    pub(crate) fn check_opened(&self) -> Result<()> {
        if self.is_opening() {
            return Err(self.archive_status.load_obstacle());
        }
        Ok(())
    }

    /// Waits until it has.
    pub(crate) async fn opened(&self) {
        let has_opened =
            |current: &Option<Arc<Topology>>| current.as_ref().is_some_and(|known| !known.opening);
        self.current
            .wait(|current| has_opened(current).then_some(()))
            .await;
    }

    /// The topology by which this node serves applications. `None` while it serves none.
    pub(crate) fn served(&self) -> Option<Arc<Topology>> {
        if self.is_opening() {
            None
        } else {
            self.newest()
        }
    }

    pub(crate) fn sealed(&self) -> bool {
        self.current
            .look(|current| current.as_ref().is_some_and(|topology| topology.sealed))
    }

    /// Whether a bucket is strong. False for unknown buckets.
    pub(crate) fn is_strong(&self, bucket: BucketId) -> bool {
        let kind = |topology: &Topology| Some(topology.buckets.get(&bucket)?.kind);
        self.current
            .look(|current| current.as_deref().and_then(kind))
            == Some(ringkeep_ring::Kind::Strong)
    }

    /// Starts the gossip state. `starts` are the start numbers that members showed to earlier runs.
    pub(crate) fn meet(
        &self,
        me: NodeNumber,
        mut members: Members,
        topology: &Topology,
        starts: Vec<(NodeNumber, u64)>,
    ) {
        let now = self.env.now();
        members.admit(topology.epoch, topology.members.keys().copied(), now);
        for (node, start) in starts {
            members.recall(node, start, now);
        }
        *self.members.lock() = Some(members);
        // Set only once, because a node starts serving once.
        let _first = self.number.set(me);
    }

    /// This node's number. `None` until it is a member.
    pub(crate) fn number(&self) -> Option<NodeNumber> {
        self.number.get().copied()
    }

    /// The state of a member, as gossip knows it. This node is always up.
    pub(crate) fn member_state(&self, number: NodeNumber) -> MemberState {
        if self.number() == Some(number) {
            return MemberState::Up;
        }
        self.with_members(|members| members.member_state(number))
            .unwrap_or(MemberState::Unheard)
    }

    /// The state of a member, as `status` shows it.
    pub(crate) fn state_of(&self, number: NodeNumber) -> &'static str {
        match self.member_state(number) {
            MemberState::Unheard => "joining",
            MemberState::Up => "up",
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
        }
    }

    /// Runs a function on the gossip state. `None` if this node is not a member yet.
    pub(crate) fn with_members<T>(&self, act: impl FnOnce(&mut Members) -> T) -> Option<T> {
        self.members.lock().as_mut().map(act)
    }

    /// Replies with this node's epoch, all known addresses, and the topology if it is newer than `have`.
    pub(crate) fn reply(&self, have: Epoch) -> Kind {
        self.reply_with(self.current(), have)
    }

    fn reply_with(&self, topology: Option<Arc<Topology>>, have: Epoch) -> Kind {
        let epoch = topology
            .as_ref()
            .map(|topology| topology.epoch)
            .unwrap_or_default();
        let newer = topology.filter(|topology| topology.epoch > have);
        Kind::TopologyReply(TopologyReply {
            epoch: Some(epoch),
            topology: newer,
            peers: self.known_peers(),
        })
    }

    /// Answers a request for the topology. A client also gets one that the disk has refused.
    pub(crate) fn answer_fetch(&self, fetch: &FetchTopology, from_member: bool) -> Result<Kind> {
        let topology = self.current().ok_or_else(no_cluster)?;
        if fetch
            .cluster
            .is_some_and(|cluster| cluster != topology.cluster)
        {
            return Err(Error::invalid(format!(
                "this node belongs to cluster {}",
                topology.cluster
            )));
        }
        match self.unstored.get() {
            Some(unstored) if !from_member => Ok(self.reply_with(Some(unstored), fetch.have)),
            _ => Ok(self.reply(fetch.have)),
        }
    }

    async fn fetch_from(&self, address: &str, deadline: Deadline) -> Result<()> {
        let ours = self.current();
        let fetch = Kind::FetchTopology(FetchTopology {
            cluster: ours.as_ref().map(|topology| topology.cluster),
            have: ours.map(|topology| topology.epoch).unwrap_or_default(),
        });
        let request = Request::Control(control::encode(fetch));
        match self
            .peers
            .pool()
            .call(address, &request, deadline)
            .await
            .and_then(Response::into_result)?
        {
            Response::Control(bytes) => match control::accept_reply(control::decode(&bytes)?)? {
                Kind::TopologyReply(reply) => self.take_reply(reply).await,
                _ => Err(control::unexpected_reply("a request for the topology")),
            },
            _ => Err(control::unexpected_reply("a request for the topology")),
        }
    }

    pub(crate) async fn take_reply(&self, reply: TopologyReply) -> Result<()> {
        let confirmed = match reply.topology {
            Some(topology) => {
                self.confirm(Arc::unwrap_or_clone(topology), &reply.peers)
                    .await
            }
            None => Ok(()),
        };
        // A node with a broken disk needs the addresses, too: it forwards requests to these members.
        if confirmed
            .as_ref()
            .err()
            .is_none_or(|error| error.kind() == ErrorKind::Io)
        {
            for peer in &reply.peers {
                self.take_peer(peer);
            }
        }
        confirmed
    }

    /// Sets the function that lets this node serve once a topology names it.
    pub(crate) fn on_change(&self, activate: Activate) {
        // Set only once, when the node is built.
        let _first = self.activate.set(activate);
    }

    /// Confirms a newer topology. Starts serving if it names this node.
    pub(crate) async fn learn(&self, topology: Topology) -> Result<()> {
        self.confirm(topology, &[]).await?;
        self.activate().await
    }

    /// Starts serving if the current topology names this node.
    pub(super) async fn activate(&self) -> Result<()> {
        match self.activate.get() {
            Some(activate) => activate().await,
            None => Ok(()),
        }
    }

    /// Fetches an epoch that a peer mentioned in the background, if it is newer. A claim that no member can
    /// confirm is ignored for a while.
    pub(crate) fn hear(self: &Arc<Self>, epoch: Epoch, from: Option<NodeNumber>) {
        let newer = self.current().is_none_or(|topology| topology.epoch < epoch);
        let disbelieved = from.is_some_and(|from| {
            let claims = self.disbelieved.lock();
            claims
                .get(&from)
                .is_some_and(|(claimed, until)| *claimed == epoch && !until.passed())
        });
        if !newer || disbelieved || !self.begin_fetch(epoch) {
            return;
        }
        let topology = Arc::clone(self);
        self.env.spawn(async move {
            let deadline = topology.env.deadline(topology.timeout);
            if let Some(address) = from.and_then(|from| topology.peers.address(from)) {
                // If it fails, the other members are asked.
                let _fetched = topology
                    .fetch_from(&address, topology.env.deadline(FETCH_TIMEOUT))
                    .await;
            }
            // No member that has it may be reachable. The next gossip tries again.
            let _fetched = topology.refresh(epoch, deadline).await;
            topology.fetching.lock().take_if(|own| *own == epoch);
            let behind = topology
                .newest()
                .is_none_or(|current| current.epoch < epoch);
            if behind && let Some(from) = from {
                let until = topology.env.deadline(IGNORE_CLAIM_TIME);
                let mut disbelieved = topology.disbelieved.lock();
                disbelieved.retain(|_, (_, until)| !until.passed());
                disbelieved.insert(from, (epoch, until));
                drop(disbelieved);
                topology.rejections.report(
                    "gossip_epoch",
                    Some(from),
                    &format!("n{from} reports epoch {epoch}, which no member has"),
                );
            }
            let _activated = topology.activate().await;
        });
    }

    /// Lets `hear` fetch one epoch at a time. A fetch that only waits for the disk holds up no later epoch.
    fn begin_fetch(&self, epoch: Epoch) -> bool {
        let unstored = self.unstored.get().map(|unstored| unstored.epoch);
        let mut fetching = self.fetching.lock();
        let is_next = |busy| unstored.is_some_and(|known| busy <= known && known < epoch);
        let may_begin = fetching.is_none_or(is_next);
        if may_begin {
            *fetching = Some(epoch);
        }
        may_begin
    }

    /// Fetches the topology that a request was made under before the request is served. If that fails, the
    /// request is judged by the current one.
    pub(crate) async fn catch_up(&self, epoch: Epoch) {
        if self.is_behind(epoch) {
            Box::pin(self.look_for(epoch)).await;
        }
    }

    /// Like `catch_up`, for requests whose answer under an older topology could cost a strong bucket committed
    /// writes.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the topology could not be fetched.
    pub(crate) async fn catch_up_or_refuse(&self, epoch: Epoch) -> Result<()> {
        if !self.is_behind(epoch) {
            return Ok(());
        }
        Box::pin(self.look_for(epoch)).await;
        if self.is_behind(epoch) {
            let text = "this node could not fetch the latest topology yet";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Whether the current topology is older than this epoch.
    pub(crate) fn is_behind(&self, epoch: Epoch) -> bool {
        self.current.look(|current| {
            current
                .as_ref()
                .is_some_and(|topology| topology.epoch < epoch)
        })
    }

    /// Tries to fetch an epoch from the members. If none has it, requests skip this search for a while.
    async fn look_for(&self, epoch: Epoch) {
        let patience = || self.env.deadline(self.peer_timeout);
        // One request fetches it. The others continue as soon as the topology arrives, in whatever way.
        let watched = self.watched();
        let comes = watched.wait(|current| {
            current
                .as_ref()
                .filter(|current| current.epoch >= epoch)
                .map(drop)
        });
        let _turn = tokio::select! {
            biased;
            () = comes => return,
            turn = patience().limit(self.catching_up.lock()) => turn,
        };
        let is_doubted = |(least, until): (Epoch, Deadline)| epoch >= least && !until.passed();
        if !self.is_behind(epoch) || self.unheard_of.lock().is_some_and(is_doubted) {
            return;
        }
        let _fetched = self.refresh(epoch, patience()).await;
        let Some(current) = self.current().filter(|current| current.epoch < epoch) else {
            return;
        };
        // A hostile peer could name a lower epoch each time, so all distant epochs are treated alike.
        let far = Epoch {
            number: current.epoch.number.saturating_add(EPOCHS_AHEAD_MAX),
            ..current.epoch
        };
        *self.unheard_of.lock() = Some((epoch.min(far), self.env.deadline(IGNORE_EPOCH_TIME)));
        self.rejections.report(
            "request_epoch",
            None,
            &format!("a request has epoch {epoch}, which no member has"),
        );
    }

    /// Stores a member's address that others reported, unless the member itself reported a newer
    /// one.
    pub(crate) fn take_peer(&self, peer: &Peer) {
        let node = peer.number;
        let known = self
            .newest()
            .is_some_and(|topology| topology.members.contains_key(&node));
        if !known || peer.address.is_empty() || peer.address.len() > ADDRESS_BYTES_MAX {
            return;
        }
        // This node knows better: it is that member, or gossip has its state from the same start or a later one.
        let heard = self.with_members(|members| {
            members.own().number == node
                || members
                    .state(node)
                    .is_some_and(|state| state.start >= peer.start)
        });
        if heard != Some(true) || self.peers.address(node).is_none() {
            self.peers.locate(node, &peer.address);
        }
    }

    /// The known addresses of all members, including this node, with their start numbers.
    pub(crate) fn known_peers(&self) -> Vec<Peer> {
        let addresses = self.peers.addresses();
        let (starts, own) = self
            .with_members(|members| {
                let starts = members.states().map(|state| (state.number, state.start));
                let own = members.own();
                let own = Peer {
                    number: own.number,
                    address: own.address.clone(),
                    start: own.start,
                };
                (starts.collect_map(), Some(own))
            })
            .unwrap_or_default();
        let others = addresses.into_iter().map(|(node, address)| Peer {
            number: node,
            address: address.to_string(),
            start: starts.get(&node).copied().unwrap_or(0),
        });
        // A node without a port has no address.
        others
            .chain(own.filter(|own| !own.address.is_empty()))
            .collect()
    }

    /// Remembers the address of a joining node until the topology names it. Above a limit, nodes are located
    /// by gossip.
    pub(crate) fn expect_joiner(&self, id: &str, address: String) {
        let mut joiners = self.joiners.lock();
        if joiners.len() < JOINERS_MAX {
            joiners.insert(id.to_owned(), address);
        }
    }

    /// Forgets a joining node that was admitted or rejected.
    pub(crate) fn forget_joiner(&self, id: &str) {
        self.joiners.lock().remove(id);
    }

    /// Stores the addresses of joining nodes that have become members.
    pub(crate) fn locate_joiners(&self, topology: &Topology) {
        let mut members = Vec::new();
        self.joiners.lock().retain(|id, address| {
            let Some(member) = topology.member_with_id(id) else {
                return true;
            };
            members.push(Peer {
                number: member.number,
                address: std::mem::take(address),
                start: 0,
            });
            false
        });
        for member in &members {
            self.take_peer(member);
        }
    }
}

impl TopologySource for NodeTopology {
    fn current(&self) -> Option<Arc<Topology>> {
        self.current.get()
    }

    fn trusts_waivers(&self) -> bool {
        let known = *self.standing.damages_declared.lock();
        known >= Some(self.engine.stats().damages)
    }

    fn refresh(&self, least: Epoch, deadline: Deadline) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut last_error = None;
            let mut addresses = self.peers.addresses();
            let known = self.current();
            addresses.retain(|(node, _)| {
                known
                    .as_ref()
                    .is_none_or(|known| !known.membership().is_former(*node))
            });
            addresses.sort_by_key(|(node, _)| self.peers.is_down(*node));
            for (_, address) in addresses {
                if least > Epoch::default()
                    && self
                        .current()
                        .is_some_and(|topology| topology.epoch >= least)
                {
                    return Ok(());
                }
                let attempt = deadline.min(self.env.deadline(FETCH_TIMEOUT));
                let fetch = Box::pin(self.fetch_from(&address, attempt));
                if let Err(error) = self.unless_disk_hangs(deadline, fetch).await {
                    last_error = Some(error);
                }
            }
            match last_error {
                Some(error) if self.current().is_none_or(|topology| topology.epoch < least) => {
                    Err(error)
                }
                _ => Ok(()),
            }
        })
    }
}

/// Maximum number of joining nodes whose address is remembered.
const JOINERS_MAX: usize = 256;
