//! A cluster member. A node is also a store: its operations run on the caller's thread until they need the
//! network. `NodeCore` connects the parts of a node, which own their state:
//!
//! - `lifecycle` opens and closes the node.
//! - `requests` handles requests of the application, of clients and of other members.
//! - `topology` agrees with other members on the topology, and follows it.
//! - `life` takes it through its phases. `ephemeral` has the work of arriving and leaving.
//! - `administration` runs admin operations as tasks.
//! - `archive` keeps the data in object storage, and loads it into a new cluster.
//! - `health` watches the clock, latencies and problems, and reports them.

mod administration;
mod archive;
pub mod attached;
mod backend;
mod ephemeral;
mod features;
mod gateways;
mod health;
pub mod internal;
mod life;
mod lifecycle;
mod notice;
mod requests;
mod topology;

pub use ephemeral::check_reached_by_sigterm;
pub use gateways::Gateway;
pub use health::{Operation, OperationLatency, PeerLoad};

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use administration::{Administration, AuditLog};
use archive::ArchiveStatus;
use ephemeral::{Arrival, Departures};
use health::{Health, Latencies, NodeClock, ProblemMonitor};
use life::{Incarnation, Incarnations, SharedLife};
use lifecycle::{Identity, Serving, Shutdown, ShutdownGate};
use requests::Service;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::events::Events;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::quota::Pool;
use ringkeep_base::settings::Settings;
use ringkeep_base::throttle::Throttle;
use ringkeep_engines::Rejections;
use ringkeep_engines::{Lease, RequestChecks, Sessions};
use ringkeep_peers::{Peers, Router};
use ringkeep_storage::Engine;
use ringkeep_store::Store;
use ringkeep_wire::{Limits, LocalTransport, Tokens, Transport, serve};
use topology::{Agreement, Gossip, Handshakes, Joining, Moves, NodeTopology, Paxos};

/// A cluster member in this process. Derefs to [`Store`], which has the operations.
#[derive(Clone, Debug)]
pub struct Node {
    store: Store,
    incarnations: Arc<Incarnations>,
}

/// The dependencies of a node: real ones for applications, simulated ones for tests.
#[derive(Debug)]
pub struct NodeParts {
    /// The settings. `open_with` validates them.
    pub settings: Settings,
    /// Time, randomness, tasks.
    pub env: Env,
    /// The disk.
    pub engine: Arc<dyn Engine>,
    /// The network.
    pub transport: Arc<dyn Transport>,
    /// The objects of the archive, in place of those that the setting `archive` names.
    pub objects: Option<Arc<dyn ringkeep_archive::Objects>>,
    /// The objects for writes that are set aside, in place of a folder in the data directory.
    pub set_aside: Option<Arc<dyn ringkeep_archive::Objects>>,
}

impl Node {
    /// Opens a node: on disk if the settings have a path, else in memory; on the network if they have
    /// `listen`. Returns once the node listens. Operations wait until the node belongs to a cluster, as
    /// `ready` does.
    ///
    /// # Errors
    /// `InvalidArgument` lists every invalid setting. `Locked`, `Io` or `Corruption` for the data directory,
    /// `Io` for the port.
    pub fn open(settings: Settings, env: Env) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            lifecycle::open(settings, env)
                .await
                .map_err(|error| error.during("open"))
        })
    }

    /// The stable id of the node. An ephemeral node gets a new one when it joins again.
    #[must_use]
    pub fn id(&self) -> String {
        self.core().identity.id.clone()
    }

    /// The address for other nodes. `None` if the node has no port, or has not found its address yet.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.incarnations.host.address.get().map(String::as_str)
    }

    /// The store.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    fn core(&self) -> Arc<NodeCore> {
        self.incarnations.current()
    }

    /// Repairs and moves in progress, plus pending hints and fallback copies. 0 if all is settled.
    #[must_use]
    pub fn unsettled(&self) -> usize {
        self.core().health.unsettled()
    }

    /// Stops the node as `kill -9` would: no flush, no graceful disconnect.
    pub fn kill(&self) {
        self.incarnations.stop();
    }
}

impl Deref for Node {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

/// The parts of a node.
pub(crate) struct NodeCore {
    env: Env,
    settings: Arc<Settings>,
    engine: Arc<dyn Engine>,
    identity: Identity,
    hlc: Arc<Hlc>,
    lease: Arc<Lease>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    events: Arc<Events>,
    sessions: Arc<Sessions>,
    /// The address for other nodes. Empty until this node listens.
    address: Arc<OnceLock<String>>,

    // Lifecycle.
    gate: Arc<ShutdownGate>,
    incarnation: Incarnation,
    life: Arc<SharedLife>,
    /// Empty until this node is a member.
    serving: Arc<OnceLock<Serving>>,
    shutdown: Shutdown,

    // Requests.
    checks: Arc<RequestChecks>,
    pool: Arc<Pool>,
    tokens: Option<Arc<Tokens>>,

    // Topology.
    topology: Arc<NodeTopology>,
    paxos: Arc<Paxos>,
    agreement: Arc<Agreement>,
    handshakes: Arc<Handshakes>,
    gossip: Arc<Gossip>,
    joining: Arc<Joining>,
    moves: Arc<Moves>,
    arrival: Arc<Arrival>,
    departures: Arc<Departures>,

    // Administration.
    administration: Arc<Administration>,
    audit: Arc<AuditLog>,
    archive_status: Arc<ArchiveStatus>,

    // Health.
    clock: Arc<NodeClock>,
    rejections: Arc<Rejections>,
    latencies: Latencies,
    /// Sets the pace of all background work.
    throttle: Arc<Throttle>,
    problems: Arc<ProblemMonitor>,
    health: Health,
}

impl std::fmt::Debug for NodeCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeCore")
            .field("id", &self.identity.id)
            .finish_non_exhaustive()
    }
}

impl NodeCore {
    /// Serves other processes on this machine through a socket that only its owner can open.
    async fn serve_at_socket(self: &Arc<Self>, path: &str) -> Result<()> {
        let limits = Limits::of(&self.settings);
        let listener = LocalTransport::new(&self.env, limits).listen(path).await?;
        self.shutdown
            .keep(serve(&self.env, listener, Service::of(self), limits));
        self.shutdown.note_socket(path);
        Ok(())
    }

    /// Refuses the requests of applications until the cluster has loaded its archive.
    fn check_opened(&self) -> Result<()> {
        let retryable =
            |obstacle: Error| Error::new(ErrorKind::QuorumUnavailable, obstacle.message());
        self.topology.check_opened().map_err(retryable)
    }

    fn serving(&self) -> Result<&Serving> {
        self.serving.get().ok_or_else(ringkeep_peers::no_cluster)
    }
}
