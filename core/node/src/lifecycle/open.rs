//! Starts a node in this order: settings, engine, identity, clock, topology, copies, network, tasks.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::close::Shutdown;
use super::context::NodeContext;
use super::gate::ShutdownGate;
use super::host::Host;
use super::identity::Identity;
use super::serving::Serving;
use crate::administration::{Administration, AuditLog};
use crate::archive::ArchiveStatus;
use crate::attached::{LastSettings, Presence, dismiss_visitor, engine_after_visitors, socket_in};
use crate::ephemeral::{Arrival, Departures};
use crate::health::{Health, Latencies, NodeClock, ProblemMonitor};
use crate::life::{self, Incarnation, Incarnations, marks};
use crate::requests::Service;
use crate::topology::{
    AcceptorState, Activate, Agreement, FirstMembers, Gossip, Handshakes, Joining, Moves,
    NodeTopology, Paxos, Routing, UpgradeTimer, first_topology, founders, is_ephemeral, member,
};
use crate::{Node, NodeCore, NodeParts, archive};
use ringkeep_base::AccessLevel;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::events::Events;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::Epoch;
use ringkeep_base::settings::Settings;
use ringkeep_base::throttle::Throttle;
use ringkeep_engines::Rejections;
use ringkeep_engines::{Lease, RequestChecks, Sessions};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{Check, Introduce, Peers, Pool, Router, TopologySource};
use ringkeep_ring::{Departure, Location, Topology};
use ringkeep_storage::{DiskEngine, DiskSettings, Engine, MemoryDisk, MemoryEngine};
use ringkeep_store::{Defaults, Driver, Store, Target};
use ringkeep_wire::{Hello, Listener, Role, TcpTransport, Tokens, Transport, serve};

/// How often to check for problems.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn open(settings: Settings, env: Env) -> Result<Node> {
    settings.validate()?;
    let settings = settings.with_absolute_paths().sized_for_machine();
    let engine = engine_after_visitors(&settings, &env).await?;
    let Some(directory) = settings.path.clone() else {
        return open_on(engine, settings, env).await;
    };
    hide_from_tools(&directory);
    let node = open_on(engine, settings, env).await?;
    let settings = &node.incarnations.host.settings;
    LastSettings::new(&directory, settings).write();
    if settings.ephemeral {
        // Otherwise a process that attaches would take itself for the last one.
        *node.incarnations.presence.lock() = Presence::enter(&directory).unwrap_or_default();
    }
    // The mark of an earlier visitor would delay the next process that attaches.
    dismiss_visitor(&directory);
    Ok(node)
}

/// Lets Git ignore a data directory, and with it the tools that scan a project. Tailwind fails at the socket.
fn hide_from_tools(directory: &Path) {
    let path = directory.join(".gitignore");
    if !path.exists() && std::fs::write(&path, "*\n").is_ok() {
        ringkeep_platform::files::inherit_owner(&path);
    }
}

pub(crate) async fn open_on(engine: Arc<dyn Engine>, settings: Settings, env: Env) -> Result<Node> {
    let tls =
        ringkeep_wire::certificates(&settings.tls, settings.secret.as_ref(), AccessLevel::Member)?;
    let transport =
        TcpTransport::new(&env, ringkeep_wire::Limits::of(&settings)).secured_by(&tls)?;
    // Other processes find the node there, such as `ringkeep get --path`.
    let socket = settings.path.as_deref().map(socket_in);
    let needs_socket = settings.ephemeral;
    let node = open_with(NodeParts {
        settings,
        env,
        engine,
        transport: Arc::new(transport),
        objects: None,
        set_aside: None,
    })
    .await?;
    if let Some(socket) = socket {
        let served = async { node.incarnations.serve_at_socket(&socket?).await };
        // Some file systems have no sockets.
        if let Err(error) = served.await
            && needs_socket
        {
            node.kill();
            return Err(error);
        }
    }
    Ok(node)
}

/// Opens the engine: on disk if the settings have a path, else in memory.
pub(crate) fn engine(settings: &Settings, env: &Env) -> Result<Arc<dyn Engine>> {
    Ok(match &settings.path {
        Some(path) => {
            let mut disk = DiskSettings::new(settings, env.boot());
            disk.skipped_table_numbers = u32::try_from(env.random() >> 32).unwrap_or_default();
            Arc::new(DiskEngine::open(path, disk)?)
        }
        None => {
            let disk = MemoryDisk::faithful().limited_to(settings.memory().data);
            Arc::new(MemoryEngine::open(&disk, settings.durability)?)
        }
    })
}

/// Refuses the settings of servers that other crates start.
pub(crate) fn refuse_servers(settings: &Settings) -> Result<()> {
    if settings.admin.is_some() {
        let text = "admin: this function does not serve the admin page; open the node with \
            ringkeep_admin::open";
        return Err(Error::invalid(text));
    }
    if settings.redis.listen.is_some() {
        let text = "redis.listen: this function does not serve Redis clients; open the node with \
            ringkeep_gateway::open";
        return Err(Error::invalid(text));
    }
    Ok(())
}

pub(crate) async fn open_with(parts: NodeParts) -> Result<Node> {
    let NodeParts {
        settings,
        env,
        engine,
        transport,
        objects,
        set_aside,
    } = parts;
    settings.validate()?;
    refuse_servers(&settings)?;
    if settings.attach {
        let text = "attach: a server does not share its node in turns. Leave it out; applications can attach to it \
            anyway. In Rust, use Attached::open";
        return Err(Error::invalid(text));
    }
    let opened = async {
        let (host, listener) = Host::open(settings, env, transport, objects, set_aside).await?;
        Incarnations::open(host, Arc::clone(&engine), listener).await
    };
    // Return the error that prevented the start, not one of closing.
    let incarnations = opened.await.inspect_err(|_| drop(engine.close()))?;
    let host = &incarnations.host;
    let driver = if host.settings.ephemeral {
        Driver::new(
            host.env.clone(),
            host.settings.clone(),
            Target::Changing(Arc::clone(&incarnations) as _),
        )
    } else {
        let core = incarnations.current();
        Driver::new(
            core.env.clone(),
            Settings::clone(&core.settings),
            Target::Fixed(core),
        )
    };
    Ok(Node {
        store: Store::over(driver, Defaults::default()),
        incarnations,
    })
}

/// Starts one incarnation of a node.
pub(crate) async fn start(
    host: &Host,
    settings: Settings,
    engine: Arc<dyn Engine>,
    listener: Option<Box<dyn Listener>>,
    incarnation: Incarnation,
) -> Result<Arc<NodeCore>> {
    let env = if settings.ephemeral {
        host.env.child()
    } else {
        host.env.clone()
    };
    let started = async {
        let loaded = load(host, env.clone(), &engine, incarnation).await?;
        let tokens = Tokens::of(&settings.tls)?.map(Arc::new);
        let core = Arc::new_cyclic(|weak| {
            compose(
                weak,
                host,
                loaded.context(weak, host, settings, engine),
                loaded,
                tokens,
            )
        });
        core.start(host, listener).await.map(|()| core)
    };
    started.await.inspect_err(|_| env.stop())
}

/// The state that a node loads from its disk before it connects to others.
struct Loaded {
    env: Env,
    identity: Identity,
    incarnation: Incarnation,
    hlc: Arc<Hlc>,
    lease: Arc<Lease>,
    clock: Arc<NodeClock>,
    events: Arc<Events>,
    rejections: Arc<Rejections>,
    acceptor: AcceptorState,
    topology: Option<Topology>,
}

async fn load(
    host: &Host,
    env: Env,
    engine: &Arc<dyn Engine>,
    incarnation: Incarnation,
) -> Result<Loaded> {
    let issued = Lease::load(engine.as_ref())?;
    let settings = &host.settings;
    let trusted = Arc::clone(&host.clock);
    let has_peers = settings.listen.is_some();
    let hlc = Arc::new(Hlc::above(issued));
    hlc.absorb(issued, env.reading());
    let ahead = Duration::from_millis(settings.tuning.clock_lease_ms);
    let lease = Arc::new(Lease::new(
        Arc::clone(engine),
        Arc::clone(&hlc),
        env.clone(),
        ahead,
    ));
    lease.extend(hlc.read(env.reading()).next()).await?;
    let identity = Identity::start(engine.as_ref(), &env, &incarnation).await?;
    let acceptor = AcceptorState::load(engine.as_ref())?;
    let events = Arc::<Events>::default();
    let topology = NodeTopology::stored(engine.as_ref(), crate::features::capabilities(&env))?;
    let rejections = Arc::new(Rejections::new(env.clone(), Arc::clone(&events)));
    let reports = Arc::clone(&rejections);
    let skew_ms_max = settings.tuning.clock_skew_ms;
    let previous = (has_peers && topology.is_some()).then_some(issued);
    let clock = Arc::new(NodeClock::new(
        env.clone(),
        Arc::clone(&hlc),
        trusted,
        reports,
        skew_ms_max,
        previous,
    ));
    Ok(Loaded {
        env,
        identity,
        incarnation,
        hlc,
        lease,
        clock,
        events,
        rejections,
        acceptor,
        topology,
    })
}

impl Loaded {
    fn context(
        &self,
        weak: &Weak<NodeCore>,
        host: &Host,
        settings: Settings,
        engine: Arc<dyn Engine>,
    ) -> NodeContext {
        NodeContext {
            core: weak.clone(),
            env: self.env.clone(),
            peers: reach(weak, &settings, &self.env, Arc::clone(&host.transport)),
            sessions: Sessions::new(&self.env, &settings),
            archive_status: ArchiveStatus::new(
                &self.env,
                &settings,
                host.archive.clone(),
                &host.life,
            ),
            life: Arc::clone(&host.life),
            set_aside: Arc::clone(&host.set_aside),
            settings: Arc::new(settings),
            engine,
            identity: self.identity.clone(),
            incarnation: self.incarnation.clone(),
            address: Arc::clone(&host.address),
            events: Arc::clone(&self.events),
            rejections: Arc::clone(&self.rejections),
            clock: Arc::clone(&self.clock),
            serving: Arc::default(),
        }
    }
}

/// Connects the parts of a node.
fn compose(
    weak: &Weak<NodeCore>,
    host: &Host,
    context: NodeContext,
    loaded: Loaded,
    tokens: Option<Arc<Tokens>>,
) -> NodeCore {
    let Loaded {
        hlc,
        lease,
        acceptor,
        topology,
        ..
    } = loaded;
    let topology = NodeTopology::new(&context, topology);
    topology.on_change(activation(weak.clone()));
    let problems = Arc::new(ProblemMonitor::new(&context, &topology));
    let handshakes = Arc::new(Handshakes::new(&context, &topology, &problems));
    let paxos = Paxos::new(
        &context,
        &topology,
        founders(&context.settings).as_ref(),
        acceptor,
    );
    let agreement = Agreement::new(&context, &topology, &paxos);
    let gate = ShutdownGate::new(&context, &topology);
    let joining = Joining::new(&context, &topology, &agreement, &paxos, &gate);
    let gossip = Gossip::new(&context, &topology, &gate, &handshakes, &problems);
    let throttle = Arc::new(Throttle::new(context.env.clone()));
    context.engine.set_throttle(Arc::clone(&throttle));
    let settings = Arc::clone(&context.settings);
    let rejections = Arc::clone(&context.rejections);
    let checks = Arc::new(RequestChecks::new(
        settings,
        Arc::clone(&topology) as _,
        rejections,
        Arc::clone(&throttle),
    ));
    let slow = Duration::from_millis(context.settings.tuning.slow_log_ms);
    let moves = Moves::new(&context, &topology, &agreement, &gate);
    let audit = AuditLog::new(&context.identity.id);
    let departures = Departures::new(&context, &topology, &agreement, &moves);
    let arrival = Arrival::new(&context, &topology, &joining, &departures);
    let administration = Administration::new(
        &context,
        &topology,
        &agreement,
        &moves,
        &departures,
        &gate,
        &audit,
    );
    NodeCore {
        health: Health::new(&context, &topology, &problems, &joining, &arrival),
        shutdown: Shutdown::new(&context, &topology, &gate, &departures),
        router: router(&context, &topology),
        latencies: Latencies::new(Arc::clone(&topology), slow, &throttle),
        checks,
        throttle,
        pool: Arc::clone(&host.pool),
        env: context.env,
        settings: context.settings,
        engine: context.engine,
        identity: context.identity,
        incarnation: context.incarnation,
        life: context.life,
        arrival,
        departures,
        hlc,
        lease,
        topology,
        peers: context.peers,
        events: context.events,
        sessions: context.sessions,
        clock: context.clock,
        rejections: context.rejections,
        problems,
        handshakes,
        gossip,
        paxos,
        agreement,
        joining,
        moves,
        serving: context.serving,
        address: context.address,
        gate,
        administration,
        audit,
        archive_status: context.archive_status,
        tokens,
    }
}

fn router(context: &NodeContext, topology: &Arc<NodeTopology>) -> Arc<Router> {
    let settings = &context.settings;
    let source = Arc::new(Routing(Arc::clone(topology)));
    let data_centre = Location::parse(&settings.location)
        .ok()
        .map(|l| l.data_centre().to_owned());
    let peer_timeout = Duration::from_millis(settings.timeouts.peer_ms);
    Router::new(
        context.env.clone(),
        Arc::clone(&context.peers),
        source,
        data_centre,
        peer_timeout,
    )
}

/// Starts serving once the topology names this node.
fn activation(weak: Weak<NodeCore>) -> Activate {
    Box::new(move || {
        let core = weak.upgrade();
        Box::pin(async move {
            match core {
                Some(core) => core.activate().await,
                None => Ok(()),
            }
        })
    })
}

/// Creates the connections to other members: how this node introduces itself, which peers it rejects, and how
/// it learns from failed requests.
fn reach(
    weak: &Weak<NodeCore>,
    settings: &Settings,
    env: &Env,
    transport: Arc<dyn Transport>,
) -> Arc<Peers> {
    let me = weak.clone();
    let introduce: Introduce = Arc::new(move || {
        me.upgrade()
            .map_or_else(|| Hello::client(0), |core| core.introduce())
    });
    let me = weak.clone();
    // Not `Locked`: that kind means that a peer rejected this node, which would stop it.
    let foreign = |error: Error| Error::new(ErrorKind::Io, error.message().to_owned());
    let check: Check = Arc::new(move |hello| {
        me.upgrade().map_or(Ok(()), |core| {
            core.handshakes.check_hello(hello).map_err(foreign)
        })
    });
    let pool = Pool::new(
        env.clone(),
        transport,
        introduce,
        check,
        Some(Arc::new(Service {
            core: weak.clone(),
            pool: None,
        })),
        ringkeep_wire::Limits::of(settings),
        settings.connect_timeout(),
    );
    let peers = Arc::new(Peers::new(env.clone(), pool));
    let me = weak.clone();
    peers.observe(Box::new(move |node, observation, error| {
        if let Some(core) = me.upgrade() {
            core.gossip.observe(node, observation);
            // A member rejected this node: it is no longer a member, or another process has its identity.
            match error {
                Some(error) if error.kind() == ErrorKind::Locked => match error.detail() {
                    Detail::FormerMember => core.gate.depart(error),
                    _ => core.gate.fence(error),
                },
                // A node of another cluster answered at this member's address.
                Some(error) if matches!(error.detail(), Detail::ForeignCluster) => {
                    let address = core.peers.address(node).map(|address| address.to_string());
                    core.problems.meet_foreign(address.unwrap_or_default());
                }
                _ => {}
            }
        }
    }));
    peers
}

impl NodeCore {
    async fn start(
        self: &Arc<Self>,
        host: &Host,
        listener: Option<Box<dyn Listener>>,
    ) -> Result<()> {
        if let Some(listener) = listener {
            let service = Service::of(self);
            let listener = serve(
                &self.env,
                listener,
                service,
                ringkeep_wire::Limits::of(&self.settings),
            );
            self.shutdown.keep(listener);
        }
        self.env.spawn(Arc::clone(&self.lease).keep());
        if let Some(tokens) = &self.tokens {
            self.env.spawn(Arc::clone(tokens).keep(self.env.clone()));
        }
        let alone = self.settings.create || self.settings.listen.is_none();
        if self.topology.current().is_none() {
            if alone {
                // Without a port, nobody can join, so the owners are fixed from the start.
                let sealed = self.settings.listen.is_none();
                let me = member(&self.env, &self.settings, &self.identity.id)?;
                let founders = FirstMembers {
                    members: vec![me],
                    has_archive: self.settings.archive.is_some(),
                };
                let first = first_topology(&self.env, &self.settings, founders, sealed)?;
                self.topology.confirm(first, &[]).await?;
            } else if self.settings.seeds.is_empty() {
                return Err(Error::invalid(
                    "this directory belongs to no cluster: set create to start a new one, or seeds to join \
                    one",
                ));
            }
        }
        self.joining.check_origin()?;
        self.handshakes.load()?;
        self.joining.check_seeds().await?;
        life::begin(self).await?;
        self.activate().await?;
        // The only voter does so before it serves.
        Box::pin(self.agreement.conclude_vote()).await;
        self.env
            .spawn(Arc::clone(&self.agreement).conclude_abandoned_votes());
        archive::start_archiving(self);
        self.env.spawn(Arc::clone(self).watch_health());
        if self.settings.listen.is_some() {
            self.env.spawn(Arc::clone(&self.gossip).run());
            self.env.spawn(Arc::clone(&self.moves).run());

            self.env.spawn(Arc::clone(self).follow_topologies());
            self.env
                .spawn(host.clone().find_address(Arc::clone(&self.peers)));
        }
        if self.serving.get().is_none() {
            self.env.spawn(Arc::clone(&self.joining).run());
        }
        Ok(())
    }

    /// Starts serving once the topology names this node.
    pub(crate) async fn activate(self: &Arc<Self>) -> Result<()> {
        if self.serving.get().is_some() {
            return Ok(());
        }
        // A newer topology must find the copies open, because it may have to mark them.
        let _turn = self.topology.confirming.lock().await;
        let current = self.topology.current();
        if self.serving.get().is_some() {
            return Ok(());
        }
        let Some(topology) = current.as_deref() else {
            return Ok(());
        };
        let Some(member) = topology.member_with_id(&self.identity.id) else {
            return Ok(());
        };
        if !self.gate.is_closed() {
            // From now on, the replicas may get writes that the archive lacks.
            marks::clear(self.engine.as_ref(), marks::UPLOADED).await?;
        }
        let serving = Serving::open(self, topology, member.number).await?;
        self.topology.meet(
            member.number,
            self.gossip.members(member.number),
            topology,
            self.handshakes.starts(),
        );
        // Set only once: activations run one at a time.
        let _first = self.serving.set(serving);
        self.gate.open();
        let upgrade_timer = UpgradeTimer {
            env: self.env.clone(),
            settings: Arc::clone(&self.settings),
            topology: Arc::clone(&self.topology),
            agreement: Arc::clone(&self.agreement),
        };
        self.env.spawn(upgrade_timer.run());
        let id = &member.id;
        let ephemeral = is_ephemeral(&self.settings);
        let capabilities = crate::features::capabilities(&self.env);
        if member.capabilities != capabilities {
            self.env.spawn(
                Arc::clone(&self.joining).tell(TopologyChange::Upgrade(id.clone(), capabilities)),
            );
        }
        if topology.next().with_restart(id, ephemeral).is_some() {
            self.env.spawn(
                Arc::clone(&self.joining).tell(TopologyChange::Restart(id.clone(), ephemeral)),
            );
        } else if topology.membership().departure(id) == Some(Departure::Leaving) {
            self.life.tell(ringkeep_life::Event::LeaveBegan);
        }
        // Announce this node to the others at once.
        self.gossip.hurry();
        life::look(self);
        Ok(())
    }

    /// Publishes problems and adjusts the throttle until this node closes, also on a node without a port. This task
    /// keeps the node running if the application drops its last handle without closing it.
    async fn watch_health(self: Arc<Self>) {
        while !self.gate.is_closed() {
            self.problems.publish_changes();
            self.health.announce_losses();
            self.latencies.adjust_throttle();
            self.env.sleep(HEALTH_INTERVAL).await;
        }
    }

    /// Lifts the throttle while an ephemeral member leaves, and lets watchers read again after a recovery.
    async fn follow_topologies(self: Arc<Self>) {
        let mut before = self.topology.newer_than(Epoch::default()).await;
        loop {
            self.throttle.set_urgent(before.membership().has_handover());
            let topology = self.topology.newer_than(before.epoch).await;
            let was_restored =
                topology.loading != before.loading || topology.emptying != before.emptying;
            if topology.forced != before.forced || was_restored {
                for bucket in topology.buckets.keys() {
                    self.sessions.changed_unnamed(*bucket);
                }
            }
            before = topology;
        }
    }

    /// Describes this node to a peer.
    pub(crate) fn introduce(&self) -> Hello {
        let cluster_name = self.settings.cluster_name.clone().unwrap_or_default();
        if self.topology.standing.has_left() {
            return Hello {
                versions: self.env.capabilities().versions,
                cluster_name,
                ..Hello::client(self.identity.nonce)
            };
        }
        let topology = self.topology.current();
        let number = self.serving.get().map(|serving| serving.number);
        Hello {
            versions: self.env.capabilities().versions,
            role: if number.is_some() {
                Role::Member
            } else {
                Role::Joiner
            },
            cluster: topology.as_ref().map(|topology| topology.cluster),
            number,
            start: self.identity.start,
            nonce: self.identity.nonce,
            address: self.address.get().cloned().unwrap_or_default(),
            epoch: topology.map(|topology| topology.epoch).unwrap_or_default(),
            now: self.clock.now(),
            id: self.identity.id.clone(),
            token: None,
            cluster_name,
            is_large: false,
        }
    }
}
