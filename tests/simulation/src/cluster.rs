//! The simulated machines. Each has a disk, a wall clock and a network address, and runs a real node. Machine
//! `m0` usually runs node `n1`.

use std::future::Future;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use ringkeep::{Client, Node, Result, Settings, Store};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::pause_switch::PauseSwitch;
use ringkeep_base::{Env, Error};
use ringkeep_node::{NodeParts, internal};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_store::remote::ConnectOptions;
use ringkeep_wire::{Limits, MemoryNetwork};

use crate::clock::{SkewedClock, Stopwatch};
use crate::disks::Disks;
use crate::next_release::{OLD, capabilities};
use crate::observed::{Listener, Observed};
pub use crate::plan::{PARTITIONS, Plan, data_centre};

/// A simulated machine.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disks: Mutex<Disks>,
    clock: Arc<SkewedClock>,
    pub(crate) running: Mutex<Running>,
    /// The newest version that its next process supports.
    newest_version: AtomicU8,
}

impl Machine {
    pub(crate) fn disk(&self) -> MemoryDisk {
        let disks = self.disks.lock();
        disks.inserted.as_ref().unwrap_or(&disks.own).clone()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Running {
    /// Whether the process is running or starting.
    pub(crate) is_up: bool,
    /// Incremented when a process starts or ends, to detect that a process has been replaced.
    session: u64,
    /// Incremented when the machine loses power.
    boot: u64,
    process: Option<Process>,
    /// Id of the last member that ran here.
    pub(crate) member: Option<String>,
    /// Pauses the process.
    pause_switch: PauseSwitch,
    /// Error of the last failed start.
    failure: Option<String>,
}

#[derive(Clone, Debug)]
struct Process {
    node: Node,
    env: Env,
    engine: Arc<MemoryEngine>,
}

/// The store that a client uses, and the process that contains the client.
#[derive(Clone, Debug)]
pub struct ClientHost {
    /// The machine. Clients outside the cluster use the number after the last machine.
    pub machine: u32,
    /// Session of the process.
    pub session: u64,
    /// The store.
    pub store: Store,
    /// Pauses the client together with its process.
    pub pause_switch: PauseSwitch,
}

/// All machines and the network between them. Clones share one cluster.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    plan: Plan,
    env: Env,
    stopwatch: Stopwatch,
    network: MemoryNetwork,
    listener: OnceLock<Arc<dyn Listener>>,
    machines: Vec<Machine>,
}

pub(crate) fn host(machine: u32) -> String {
    format!("m{machine}")
}

pub(crate) fn address(machine: u32) -> String {
    format!("m{machine}:7400")
}

/// Polls a future once and returns its result if it is ready.
fn at_once<T>(future: BoxFuture<'static, T>) -> Option<T> {
    match std::pin::pin!(future)
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

impl Cluster {
    /// Creates machines that are off, and a network without delays.
    #[must_use]
    pub fn new(plan: Plan, env: &Env, stopwatch: &Stopwatch) -> Self {
        let network = MemoryNetwork::new(env, plan.seed, Limits::default());
        let machine = |_| Machine {
            disks: Mutex::default(),
            clock: Arc::new(SkewedClock::new(stopwatch.clone())),
            running: Mutex::default(),
            newest_version: AtomicU8::new(OLD),
        };
        let machines = (0..plan.nodes).map(machine).collect();
        let env = env.clone();
        let stopwatch = stopwatch.clone();
        Self(Arc::new(Inner {
            plan,
            env,
            stopwatch,
            network,
            listener: OnceLock::new(),
            machines,
        }))
    }

    /// Sets the listener for nodes that start from now on. Only the first call has an effect.
    pub fn tell(&self, listener: Arc<dyn Listener>) {
        let _first = self.0.listener.set(listener);
    }

    pub(crate) fn plan(&self) -> &Plan {
        &self.0.plan
    }

    /// Returns the network.
    #[must_use]
    pub fn network(&self) -> &MemoryNetwork {
        &self.0.network
    }

    /// Returns the numbers of all machines.
    pub fn numbers(&self) -> impl Iterator<Item = u32> + use<> {
        0..self.0.plan.nodes
    }

    /// Returns the running node of a machine.
    #[must_use]
    pub fn live(&self, machine: u32) -> Option<Node> {
        self.machine(machine)
            .running
            .lock()
            .process
            .as_ref()
            .map(|process| process.node.clone())
    }

    /// Returns the node of a machine.
    ///
    /// # Panics
    /// If the machine is down.
    #[must_use]
    pub fn node(&self, machine: u32) -> Node {
        self.live(machine).expect("the machine runs")
    }

    /// Returns the storage engine of a running node.
    #[must_use]
    pub fn engine(&self, machine: u32) -> Option<Arc<MemoryEngine>> {
        self.machine(machine)
            .running
            .lock()
            .process
            .as_ref()
            .map(|process| Arc::clone(&process.engine))
    }

    /// Returns the host of a client inside a node's process.
    #[must_use]
    pub fn inside(&self, machine: u32) -> Option<ClientHost> {
        let running = self.machine(machine).running.lock();
        let store = running.process.as_ref()?.node.store().clone();
        Some(ClientHost {
            machine,
            session: running.session,
            store,
            pause_switch: running.pause_switch.clone(),
        })
    }

    /// Connects a client in a process of its own.
    ///
    /// # Errors
    /// No node accepts the connection.
    pub async fn outside(&self, client: u32) -> Result<ClientHost> {
        self.outside_near(client, 0).await
    }

    /// As `outside`, with the location of a machine.
    ///
    /// # Errors
    /// No node accepts the connection.
    pub async fn outside_near(&self, client: u32, machine: u32) -> Result<ClientHost> {
        let addresses: Vec<_> = self.numbers().map(address).collect();
        let options = ConnectOptions::parse(&format!("ringkeep://{}", addresses.join(",")))?;
        let options = ConnectOptions {
            location: self.location(machine),
            ..options
        };
        let transport = self.0.network.transport(&format!("c{client}"));
        // Closing a client stops its environment, so each client needs its own.
        let clock = Arc::new(SkewedClock::new(self.0.stopwatch.clone()));
        let seed = self.0.plan.seed.wrapping_add(u64::from(client));
        let env = Env::new(self.0.env.handle().clone(), clock, seed, String::new());
        let client = Client::connect_with(options, Settings::default(), env, transport).await?;
        let machine = self.0.plan.nodes;
        let store = client.store().clone();
        Ok(ClientHost {
            machine,
            session: 0,
            store,
            pause_switch: PauseSwitch::default(),
        })
    }

    /// Whether the process of this client has ended.
    #[must_use]
    pub fn has_ended(&self, host: &ClientHost) -> bool {
        host.machine < self.0.plan.nodes
            && self.machine(host.machine).running.lock().session != host.session
    }

    pub(crate) fn machine(&self, machine: u32) -> &Machine {
        let index = usize::try_from(machine).unwrap_or(usize::MAX);
        self.0
            .machines
            .get(index)
            .expect("machines are numbered from 0")
    }

    /// Starts the process of a machine. The first machine creates the cluster; the others join through it.
    ///
    /// # Errors
    /// The node cannot be opened.
    pub async fn start(&self, number: u32) -> Result<()> {
        let machine = self.machine(number);
        let (session, boot, pause_switch) = {
            let mut running = machine.running.lock();
            running.session += 1;
            running.is_up = true;
            (running.session, running.boot, running.pause_switch.clone())
        };
        let disk = machine.disk();
        let seed = self
            .0
            .plan
            .seed
            .wrapping_mul(31)
            .wrapping_add(u64::from(number))
            .wrapping_mul(31)
            .wrapping_add(session);
        let newest_version = machine.newest_version.load(Ordering::Relaxed);
        let clock = Arc::clone(&machine.clock);
        let env = Env::new(
            self.0.env.handle().clone(),
            clock,
            seed,
            format!("m{number} boot {boot}"),
        )
        .with_capabilities(capabilities(newest_version))
        .with_pause_switch(pause_switch.clone());
        let engine = Arc::new(MemoryEngine::open(&disk, self.0.plan.durability)?);
        let (damage, faults) = {
            let disks = machine.disks.lock();
            (disks.damage.clone(), Arc::clone(&disks.faults))
        };
        let parts = NodeParts {
            settings: self.settings(number),
            env: env.clone(),
            engine: Arc::new(Observed::new(
                Arc::clone(&engine),
                damage,
                faults,
                self.0.listener.get().cloned(),
            )),
            transport: self.0.network.transport(&host(number)),
            objects: None,
            set_aside: Some(ringkeep_archive::MemoryObjects::new(&env, 0)),
        };
        let opened = pause_switch.hold(internal::open_with(parts)).await;
        let mut running = machine.running.lock();
        if running.session != session {
            // The process was killed during its start.
            drop(running);
            env.stop();
            return opened.map(|node| node.kill());
        }
        match opened {
            Ok(node) => {
                running.member = Some(node.id());
                running.process = Some(Process { node, env, engine });
            }
            Err(error) => {
                drop(running);
                env.stop();
                disk.kill();
                return Err(error);
            }
        }
        Ok(())
    }

    fn settings(&self, number: u32) -> Settings {
        let (wiped, replace) = {
            let disks = self.machine(number).disks.lock();
            (!disks.gone.is_empty(), disks.replaces.clone())
        };
        let creates = number == 0 && !wiped;
        let others = self.numbers().filter(|other| *other != number && !creates);
        // A replacement must be in the data centre of the lost member, which may have moved.
        let lost = |other| {
            let topology = self.live(other)?.topology()?;
            Some(
                topology
                    .member_with_id(replace.as_deref()?)?
                    .location
                    .to_string(),
            )
        };
        let location = self
            .numbers()
            .find_map(lost)
            .unwrap_or_else(|| self.location(number));
        let mut settings = Settings {
            listen: Some(address(number)),
            seeds: others.map(address).collect(),
            replace,
            create: creates,
            durability: self.0.plan.durability,
            partitions: PARTITIONS,
            location,
            // The in-memory network needs no TLS.
            insecure: true,
            // The kind of the default bucket. Simulations of strong buckets create their own.
            kind: ringkeep_base::settings::Kind::Eventual,
            ..Settings::default()
        };
        settings.limits.record_age_ms = self.0.plan.record_age_max_ms;
        (self.0.plan.tune)(&mut settings);
        settings
    }

    /// The location of a machine. Empty if there is only one region.
    fn location(&self, number: u32) -> String {
        match self.0.plan.regions {
            0 | 1 => String::new(),
            regions => format!("{}/a", data_centre(number % regions)),
        }
    }

    /// Kills the process of a machine.
    pub(crate) fn end(&self, number: u32) {
        let machine = self.machine(number);
        let mut running = machine.running.lock();
        running.session += 1;
        running.is_up = false;
        let process = running.process.take();
        let pause_switch = std::mem::take(&mut running.pause_switch);
        drop(running);
        if let Some(process) = &process {
            process.node.kill();
            process.env.stop();
        }
        // Ends the pause: clients inside the process finish with an error instead of waiting forever.
        pause_switch.end();
        machine.disk().kill();
    }

    /// Starts the process of a machine in the background, unless it is running or starting.
    pub(crate) fn begin(&self, number: u32) {
        if std::mem::replace(&mut self.machine(number).running.lock().is_up, true) {
            return;
        }
        let cluster = self.clone();
        self.0.env.spawn(async move {
            // A failed start shows later, because the cluster does not settle.
            let failure = cluster
                .start(number)
                .await
                .err()
                .map(|error| error.to_string());
            let mut running = cluster.machine(number).running.lock();
            running.is_up &= failure.is_none();
            running.failure = failure;
        });
    }

    /// Cuts the power of a machine.
    pub(crate) fn crash(&self, number: u32, random: u64) {
        self.end(number);
        let machine = self.machine(number);
        machine.disk().crash(random);
        machine.disks.lock().damage.forget_writes();
        machine.running.lock().boot += 1;
    }

    /// Pauses the process of a machine.
    pub(crate) fn pause(&self, number: u32) {
        let running = self.machine(number).running.lock();
        if running.process.is_some() {
            running.pause_switch.begin();
        }
    }

    /// Resumes the process of a machine.
    pub(crate) fn resume(&self, number: u32) {
        let pause_switch = self.machine(number).running.lock().pause_switch.clone();
        pause_switch.end();
    }

    /// Sets the newest version that the next process of a machine supports.
    pub fn install(&self, number: u32, newest_version: u8) {
        self.machine(number)
            .newest_version
            .store(newest_version, Ordering::Relaxed);
    }

    /// Lets the uptime of a machine run too fast, or too slow if the value is negative.
    pub fn set_drift(&self, number: u32, per_million: i32) {
        self.machine(number).clock.set_drift(per_million);
    }

    /// Sets the wall clock of a machine.
    pub(crate) fn set_clock(&self, number: u32, ahead_ms: i64) {
        self.machine(number).clock.set_ahead_ms(ahead_ms);
    }

    /// Returns the id of the last member that ran on a machine.
    pub(crate) fn member(&self, number: u32) -> Option<String> {
        self.machine(number).running.lock().member.clone()
    }

    /// The environment of the simulation itself.
    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    /// The amount of work left at a node: repairs, moves and leaving members. Hints for members that are gone
    /// do not count, as they can never be delivered. `None` if the node is not a member yet.
    fn due(&self, node: &Node) -> Option<usize> {
        let status = at_once(node.status())?.ok()?;
        let gone = self.gone();
        let void = status
            .members
            .iter()
            .filter(|member| gone.contains(&member.id));
        let void = void
            .map(|member| usize::try_from(member.hints_pending).unwrap_or(0))
            .sum();
        // A leaving member may have handed over all its data and still be a member.
        let topology = node.topology()?;
        topology.member_with_id(&node.id())?;
        let leaving = topology.departing.len();
        let moving = node.moving().ok()? + leaving;
        (!status.members.is_empty()).then(|| node.unsettled().saturating_sub(void) + moving)
    }

    /// Whether every machine runs a member that has no repairs, hints or moves left.
    #[must_use]
    pub fn settled(&self) -> bool {
        self.numbers().all(|number| {
            self.live(number)
                .is_some_and(|node| self.due(&node) == Some(0))
        })
    }

    /// Describes why the cluster has not settled.
    #[must_use]
    pub fn unsettled(&self) -> String {
        let line = |number| match self.live(number) {
            Some(node) => {
                let metrics = node.metrics();
                let left = [
                    "hints_pending",
                    "comparisons_pending",
                    "fallback_replicas",
                    "partitions_moving",
                    "replicas_held",
                ];
                let left = left.map(|name| metrics.get(name).copied().unwrap_or_default());
                let moves = node
                    .topology()
                    .map(|topology| topology.moves.clone())
                    .unwrap_or_default();
                format!("m{number} owes {:?} {left:?} {moves:?}", self.due(&node))
            }
            None => format!(
                "m{number} is down ({:?})",
                self.machine(number).running.lock().failure
            ),
        };
        self.numbers().map(line).collect::<Vec<_>>().join(", ")
    }

    /// Kills all processes.
    pub fn end_all(&self) {
        for number in self.numbers() {
            self.end(number);
        }
    }

    /// Starts all machines one after the other and waits until each is a member.
    ///
    /// # Errors
    /// A node cannot start or join.
    pub async fn start_all(&self) -> Result<()> {
        for number in self.numbers() {
            self.start(number).await?;
            let node = self
                .live(number)
                .ok_or_else(|| Error::invalid(format!("m{number} did not start")))?;
            node.ready(Some(Duration::from_secs(60))).await?;
        }
        Ok(())
    }
}
