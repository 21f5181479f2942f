//! Real nodes on loopback that can be killed and restarted. A kill has the effect of `kill -9`: applied
//! writes survive, because the operating system has them, but operations in progress are lost.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::{Kind, Settings};
use ringkeep_base::sync::Mutex;
use ringkeep_node::{Node, NodeParts, internal};
use ringkeep_storage::{Engine, MemoryDisk, MemoryEngine};
use ringkeep_store::remote::Client;
use ringkeep_wire::{Limits, TcpTransport};

use super::gate::Switchboard;

/// Polling interval for all waits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time limit for a node to start and for a cluster to form. Both take well under a second, but much longer
/// on a busy machine.
const START: Duration = Duration::from_secs(120);
/// Maximum number of nodes, as all share one machine.
const NODES_MAX: usize = 32;

/// Options of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Number of nodes, 1 to 32.
    pub size: usize,
    /// Replicas of the default bucket.
    pub n: u32,
    /// Directory for the nodes' data. Without one, each disk is in memory.
    pub path: Option<PathBuf>,
    /// Further settings for every node.
    pub settings: Settings,
}

impl ClusterOptions {
    /// A cluster whose requests may take a minute, so that a busy machine does not fail them.
    #[must_use]
    pub fn patient() -> Self {
        let mut options = Self::default();
        options.settings.timeout_ms = 60_000;
        options.settings.tuning.connect_ms = Some(10_000);
        options
    }

    /// A cluster whose default bucket is eventual.
    #[must_use]
    pub fn eventual() -> Self {
        let options = Self::default();
        Self {
            settings: Settings {
                kind: Kind::Eventual,
                ..options.settings
            },
            ..options
        }
    }
}

impl Default for ClusterOptions {
    fn default() -> Self {
        let mut settings = Settings::default();
        settings.tuning.gossip_interval_ms = 100;
        Self {
            size: 3,
            n: 3,
            path: None,
            settings,
        }
    }
}

/// A cluster in this process. Dropping it kills its nodes.
#[derive(Debug)]
pub struct Cluster {
    handle: tokio::runtime::Handle,
    board: Switchboard,
    slots: Vec<Mutex<Slot>>,
}

#[derive(Debug)]
struct Slot {
    settings: Settings,
    disk: Option<MemoryDisk>,
    node: Option<Node>,
}

/// Waits until a node belongs to a cluster, even if too few members are reachable to serve.
///
/// # Errors
/// `Timeout` after two minutes, or the error that keeps the node out.
pub async fn joined(node: &Node) -> Result<()> {
    let deadline = node.env().deadline(START);
    loop {
        if node.topology().is_some() {
            return Ok(());
        }
        match node.ready(Some(POLL_INTERVAL)).await {
            Err(error) if error.kind() == ErrorKind::Timeout && !deadline.passed() => {}
            ended => return ended,
        }
    }
}

/// The disk of a node without a path. It outlives the node.
fn memory_disk(settings: &Settings) -> Option<MemoryDisk> {
    settings
        .path
        .is_none()
        .then(|| MemoryDisk::faithful().limited_to(settings.memory().data))
}

impl Cluster {
    /// Starts a cluster. Returns once every node serves and knows all others.
    ///
    /// # Errors
    /// `InvalidArgument` if the size is not 1 to 32, and errors of opening a node.
    pub fn start(options: ClusterOptions) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            if options.size == 0 || options.size > NODES_MAX {
                return Err(Error::invalid(format!(
                    "size={} is not between 1 and {NODES_MAX}",
                    options.size
                )));
            }
            let handle = tokio::runtime::Handle::current();
            let board = Switchboard::new(options.size);
            let mut cluster = Self {
                handle,
                board,
                slots: Vec::new(),
            };
            let mut first = None;
            for index in 0..options.size {
                let mut settings = options.settings.clone();
                settings.n = options.n;
                settings.path = options
                    .path
                    .as_ref()
                    .map(|path| path.join(format!("node-{index}")));
                settings.listen = Some("127.0.0.1:0".to_owned());
                settings.create = first.is_none();
                settings.seeds = first.iter().cloned().collect();
                let disk = memory_disk(&settings);
                let mut slot = Slot {
                    settings,
                    disk,
                    node: None,
                };
                let node = cluster.open(index, &slot).await?;
                node.ready(Some(START)).await?;
                let address = node.address().unwrap_or_default().to_owned();
                // A restarted node uses the same address.
                slot.settings.listen = Some(address.clone());
                first.get_or_insert(address);
                slot.node = Some(node);
                cluster.slots.push(Mutex::new(slot));
            }
            cluster.agree().await?;
            Ok(cluster)
        })
    }

    /// Starts one more node, which joins through the running ones. Its addresses in `settings` are
    /// ignored. Returns its index.
    ///
    /// # Errors
    /// `InvalidArgument` if there are too many nodes, and errors of opening a node.
    pub async fn join(&mut self, settings: Settings) -> Result<usize> {
        let index = self.slots.len();
        if index >= NODES_MAX {
            return Err(Error::invalid(format!(
                "a test cluster has at most {NODES_MAX} nodes"
            )));
        }
        let running = self.nodes().into_iter().flatten();
        let seeds = running
            .filter_map(|node| node.address().map(str::to_owned))
            .collect();
        let listen = Some("127.0.0.1:0".to_owned());
        let settings = Settings {
            seeds,
            listen,
            create: false,
            ..settings
        };
        let disk = memory_disk(&settings);
        self.board.grow();
        let mut slot = Slot {
            settings,
            disk,
            node: None,
        };
        let node = self.open(index, &slot).await?;
        joined(&node).await?;
        slot.settings.listen = node.address().map(str::to_owned);
        slot.node = Some(node);
        self.slots.push(Mutex::new(slot));
        Ok(index)
    }

    /// The running nodes by index. `None` for a node that was killed.
    #[must_use]
    pub fn nodes(&self) -> Vec<Option<Node>> {
        self.slots
            .iter()
            .map(|slot| slot.lock().node.clone())
            .collect()
    }

    /// Returns a running node.
    ///
    /// # Errors
    /// `InvalidArgument` if the index is out of range or the node was killed.
    pub fn node(&self, index: usize) -> Result<Node> {
        let node = self.slot(index)?.lock().node.clone();
        node.ok_or_else(|| Error::invalid(format!("node {index} was killed")))
    }

    /// Connects a client that knows every node. Its default timeout is that of the nodes.
    ///
    /// # Errors
    /// The same as for `Client::connect`.
    pub async fn client(&self) -> Result<Client> {
        let addresses: Vec<_> = self
            .slots
            .iter()
            .filter_map(|slot| slot.lock().settings.listen.clone())
            .collect();
        let timeout_ms = self
            .slots
            .iter()
            .map(|slot| slot.lock().settings.timeout_ms)
            .max()
            .unwrap_or_default();
        let env = Env::system(self.handle.clone())?;
        Client::connect(
            &format!("ringkeep://{}?timeout={timeout_ms}ms", addresses.join(",")),
            env,
        )
        .await
    }

    /// Kills a node as `kill -9` would. Does nothing if the node is dead.
    ///
    /// # Errors
    /// `InvalidArgument` if the index is out of range.
    pub async fn kill(&self, index: usize) -> Result<()> {
        let (node, disk) = {
            let mut slot = self.slot(index)?.lock();
            (slot.node.take(), slot.disk.clone())
        };
        if let Some(node) = node {
            node.kill();
            node.env().drained().await;
            match disk {
                Some(disk) => disk.kill(),
                // The operating system has all applied writes, so closing the files has the same
                // effect as a kill. It also releases the directory while the application still has
                // handles of the dead node.
                None => internal::engine_of(&node).close()?,
            }
        }
        Ok(())
    }

    /// Restarts a killed node as the same member. Does nothing if the node is running.
    ///
    /// # Errors
    /// Errors of opening the node.
    pub fn restart(&self, index: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let slot = {
                let slot = self.slot(index)?.lock();
                if slot.node.is_some() {
                    return Ok(());
                }
                Slot {
                    settings: slot.settings.clone(),
                    disk: slot.disk.clone(),
                    node: None,
                }
            };
            let env = Env::system(self.handle.clone())?;
            let deadline = env.deadline(START);
            let node = loop {
                match self.open(index, &slot).await {
                    // Another process may have this port for a moment.
                    Err(error) if error.is_taken() && !deadline.passed() => {}
                    opened => break opened?,
                }
                env.sleep(POLL_INTERVAL * 10).await;
            };
            joined(&node).await?;
            self.slot(index)?.lock().node = Some(node);
            Ok(())
        })
    }

    /// Partitions the network into groups of nodes, given by index. Nodes in different groups cannot reach
    /// each other until `heal`. Nodes in no group form one more group. Clients still reach every node. Each
    /// call replaces the previous partition. Restarted nodes stay in their group.
    ///
    /// # Errors
    /// `InvalidArgument` if an index is out of range or occurs twice. Nothing changes then.
    pub fn partition(&self, groups: &[Vec<usize>]) -> Result<()> {
        self.board
            .partition(groups)
            .map_err(|error| error.during("partition"))
    }

    /// Ends the network partition. Nodes then exchange missed writes in the background;
    /// `settle` waits for that.
    pub fn heal(&self) {
        self.board.heal();
    }

    /// Waits until the running nodes have the same topology, and no write, repair, move or hint is left.
    ///
    /// # Errors
    /// `Timeout`, with the amount of work that is left.
    pub fn settle(&self, timeout: Duration) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let env = Env::system(self.handle.clone())?;
            let deadline = env.deadline(timeout);
            loop {
                let nodes: Vec<Node> = self.nodes().into_iter().flatten().collect();
                // In this order, because a write that ends may leave a hint.
                let left: usize = nodes
                    .iter()
                    .map(|node| internal::writes_in_flight(node) + node.unsettled())
                    .sum();
                if left == 0 && same_epoch(&nodes) {
                    return Ok(());
                }
                if deadline.passed() {
                    let text = format!("{left} writes, hints or copies are not settled yet");
                    return Err(Error::new(ErrorKind::Timeout, text).during("settle"));
                }
                env.sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Shuts down every node gracefully, one after the other.
    ///
    /// # Errors
    /// The error of the first node that failed to close.
    pub async fn close(&self) -> Result<()> {
        let mut result = Ok(());
        for slot in &self.slots {
            let node = slot.lock().node.take();
            if let Some(node) = node {
                result = result.and(node.close(None).await);
            }
        }
        result
    }

    fn slot(&self, index: usize) -> Result<&Mutex<Slot>> {
        let size = self.slots.len();
        self.slots
            .get(index)
            .ok_or_else(|| Error::invalid(format!("there is no node {index} of {size}")))
    }

    async fn open(&self, index: usize, slot: &Slot) -> Result<Node> {
        // Before the engine creates a directory.
        slot.settings.validate()?;
        let env = Env::system(self.handle.clone())?;
        let engine: Arc<dyn Engine> = match &slot.disk {
            Some(disk) => Arc::new(MemoryEngine::open(disk, slot.settings.durability)?),
            None => internal::open_engine(&slot.settings, &env)?,
        };
        let transport = Arc::new(TcpTransport::new(&env, Limits::of(&slot.settings)));
        let transport = self.board.gate(index, transport);
        internal::open_with(NodeParts {
            settings: slot.settings.clone(),
            env,
            engine,
            transport,
            objects: None,
            set_aside: None,
        })
        .await
    }

    async fn agree(&self) -> Result<()> {
        let env = Env::system(self.handle.clone())?;
        let deadline = env.deadline(START);
        loop {
            let nodes: Vec<Node> = self.nodes().into_iter().flatten().collect();
            let mut agreed = same_epoch(&nodes);
            for node in &nodes {
                let status = node.status().await?;
                agreed &= status.members.len() == nodes.len() && status.health == "healthy";
            }
            if agreed {
                return Ok(());
            }
            if deadline.passed() {
                return Err(
                    Error::new(ErrorKind::Timeout, "the nodes did not come together")
                        .during("start"),
                );
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }
}

fn same_epoch(nodes: &[Node]) -> bool {
    let epochs: Vec<_> = nodes
        .iter()
        .map(|node| node.metrics().get("topology_epoch").copied())
        .collect();
    epochs.windows(2).all(|pair| pair.first() == pair.last())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for slot in &self.slots {
            if let Some(node) = slot.lock().node.take() {
                node.kill();
            }
        }
    }
}
