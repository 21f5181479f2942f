//! An in-memory network for tests and the simulation. Links can delay, lose and reorder frames, and can be
//! cut in one direction. Time comes from the runtime and chance from a seed: on one thread with a paused
//! clock, a seed always gives the same deliveries. Frames lack only header and checksum.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use super::frame::Kind;
use super::limits::Limits;
use super::transport::{Duplex, Listener, Transport};
use port::{MemoryListener, Port};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;

mod pipe;
mod port;

/// The quality of one direction of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkQuality {
    /// The delay of every frame.
    pub delay: Duration,
    /// Maximum additional random delay.
    pub jitter: Duration,
    /// Lost frames per million.
    pub lost_per_million: u32,
    /// Whether frames of a connection may overtake each other.
    pub reorder: bool,
    /// Further delay for each megabyte of a frame.
    pub delay_per_mb: Duration,
}

/// The fate of one frame, for logs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// Time since the network was created.
    pub at: Duration,
    /// The sending host.
    pub from: String,
    /// The receiving host.
    pub to: String,
    /// The kind of the frame.
    pub kind: Kind,
    /// The request id.
    pub id: u64,
    /// Size of the body in bytes.
    pub bytes: usize,
    /// Whether the frame arrived.
    pub arrived: bool,
}

/// An in-memory network. Clones share the same network.
#[derive(Clone)]
pub struct MemoryNetwork(Arc<Net>);

struct Net {
    env: Env,
    limits: Limits,
    began: Instant,
    state: Mutex<State>,
}

struct State {
    random: SmallRng,
    usual: LinkQuality,
    links: BTreeMap<(String, String), LinkQuality>,
    cut: BTreeSet<(String, String)>,
    /// Hosts, each with one to which it cannot open connections.
    blocked: BTreeSet<(String, String)>,
    ports: BTreeMap<String, Arc<Port>>,
    /// Addresses that stand for others, as names in DNS do.
    names: BTreeMap<String, BTreeSet<String>>,
    port_next: u16,
    log: Option<Vec<Delivery>>,
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemoryNetwork")
    }
}

/// The outcome of sending a frame.
enum Fate {
    Lost,
    /// Arrives after a delay. May overtake others if `reorder` is set.
    Arrives {
        after: Duration,
        reorder: bool,
    },
}

impl MemoryNetwork {
    /// Creates a network on the clock of `env`. Links deliver immediately until their quality is changed.
    #[must_use]
    pub fn new(env: &Env, seed: u64, limits: Limits) -> Self {
        let state = State {
            random: SmallRng::seed_from_u64(seed),
            usual: LinkQuality::default(),
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            blocked: BTreeSet::new(),
            ports: BTreeMap::new(),
            names: BTreeMap::new(),
            port_next: 1_024,
            log: None,
        };
        Self(Arc::new(Net {
            env: env.clone(),
            limits,
            began: env.now(),
            state: Mutex::new(state),
        }))
    }

    /// Returns the transport of a host. Links are identified by the names of their two hosts.
    #[must_use]
    pub fn transport(&self, host: &str) -> Arc<MemoryTransport> {
        Arc::new(MemoryTransport {
            net: Arc::clone(&self.0),
            host: host_of(host).to_owned(),
        })
    }

    /// Lets `name:port` resolve to these addresses.
    pub fn set_name(&self, name: &str, addresses: BTreeSet<String>) {
        self.0.state.lock().names.insert(name.to_owned(), addresses);
    }

    /// Sets the default quality of all links.
    pub fn set_usual(&self, quality: LinkQuality) {
        self.0.state.lock().usual = quality;
    }

    /// Sets the quality of one direction of a link.
    pub fn set_link(&self, from: &str, to: &str, quality: LinkQuality) {
        self.0.state.lock().links.insert(link(from, to), quality);
    }

    /// Resets all links to the default quality.
    pub fn reset_links(&self) {
        self.0.state.lock().links.clear();
    }

    /// Cuts one direction. Frames on their way are lost, and new connections between the hosts fail.
    pub fn cut(&self, from: &str, to: &str) {
        self.0.state.lock().cut.insert(link(from, to));
    }

    /// Cuts both directions.
    pub fn cut_both(&self, one: &str, other: &str) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Drops everything that a host sends to another on connections that it opens or has opened, as a firewall
    /// may. Connections that the other host opens still work in both directions.
    pub fn block_dials(&self, from: &str, to: &str) {
        self.0.state.lock().blocked.insert(link(from, to));
    }

    /// Heals one direction.
    pub fn heal(&self, from: &str, to: &str) {
        self.0.state.lock().cut.remove(&link(from, to));
    }

    /// Heals both directions.
    pub fn heal_both(&self, one: &str, other: &str) {
        self.heal(one, other);
        self.heal(other, one);
    }

    /// Heals all links. Their qualities do not change.
    pub fn heal_all(&self) {
        let mut state = self.0.state.lock();
        state.cut.clear();
        state.blocked.clear();
    }

    /// Whether a direction is cut.
    #[must_use]
    pub fn is_cut(&self, from: &str, to: &str) -> bool {
        self.0.is_cut(host_of(from), host_of(to))
    }

    /// Whether a host can open a connection to another, and get answers.
    #[must_use]
    pub fn reaches(&self, from: &str, to: &str) -> bool {
        !self.is_cut(from, to)
            && !self.is_cut(to, from)
            && !self.0.state.lock().blocked.contains(&link(from, to))
    }

    /// Starts a new log of deliveries.
    pub fn record(&self) {
        self.0.state.lock().log = Some(Vec::new());
    }

    /// Returns the deliveries since `record` or the last call.
    #[must_use]
    pub fn take_log(&self) -> Vec<Delivery> {
        self.0
            .state
            .lock()
            .log
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }
}

impl Net {
    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.state.lock().cut.contains(&link(from, to))
    }

    /// Decides the fate of a frame between two hosts. `dialed` says whether the sender opens the connection.
    fn fate(&self, from: &str, to: &str, dialed: bool, bytes: usize) -> Fate {
        let mut state = self.state.lock();
        let link = link(from, to);
        if state.cut.contains(&link) || dialed && state.blocked.contains(&link) {
            return Fate::Lost;
        }
        let quality = state.links.get(&link).copied().unwrap_or(state.usual);
        if quality.lost_per_million > 0
            && state.random.next_u64() % 1_000_000 < u64::from(quality.lost_per_million)
        {
            return Fate::Lost;
        }
        let jitter = u64::try_from(quality.jitter.as_nanos()).unwrap_or(u64::MAX);
        let jitter = if jitter == 0 {
            0
        } else {
            state.random.next_u64() % jitter
        };
        let transfer = quality.delay_per_mb * u32::try_from(bytes).unwrap_or(u32::MAX) / 1_000_000;
        Fate::Arrives {
            after: quality.delay + transfer + Duration::from_nanos(jitter),
            reorder: quality.reorder,
        }
    }

    fn log(&self, delivery: impl FnOnce() -> Delivery) {
        if let Some(log) = &mut self.state.lock().log {
            log.push(delivery());
        }
    }

    fn since_began(&self) -> Duration {
        self.env.now().saturating_duration_since(self.began)
    }
}

fn link(from: &str, to: &str) -> (String, String) {
    (host_of(from).to_owned(), host_of(to).to_owned())
}

/// The host of `host:port`, or the whole name if it has no port.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The transport of one host in a `MemoryNetwork`.
pub struct MemoryTransport {
    net: Arc<Net>,
    host: String,
}

impl fmt::Debug for MemoryTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryTransport({})", self.host)
    }
}

impl MemoryTransport {
    /// Waits while one packet of a connection attempt travels between two hosts.
    async fn cross(&self, from: &str, to: &str) {
        match self.net.fate(from, to, from == self.host, 0) {
            // Nobody answers. The caller's deadline ends the attempt.
            Fate::Lost => std::future::pending().await,
            Fate::Arrives { after, .. } if after.is_zero() => {}
            Fate::Arrives { after, .. } => self.net.env.sleep(after).await,
        }
    }
}

impl Transport for MemoryTransport {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<String>> {
        let named = self.net.state.lock().names.get(address).cloned();
        Box::pin(std::future::ready(
            named.map_or_else(|| vec![address.to_owned()], Vec::from_iter),
        ))
    }

    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Duplex>> {
        Box::pin(async move {
            let found = self.resolve(address).await;
            let address = found.first().map_or(address, String::as_str);
            let there = host_of(address);
            self.cross(&self.host, there).await;
            let port = self.net.state.lock().ports.get(address).cloned();
            self.cross(there, &self.host).await;
            let refused = || {
                let source = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
                Error::io(format!("dialing {address}"), source)
            };
            let (near, far) = pipe::duplexes(&self.net, &self.host, there);
            port.ok_or_else(refused)?
                .arrive(far)
                .map_err(|_closed| refused())?;
            Ok(near)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let mut state = self.net.state.lock();
            let mut address = address.to_owned();
            if let Some(host) = address.strip_suffix(":0") {
                address = format!("{host}:{}", state.port_next);
                state.port_next = state.port_next.wrapping_add(1).max(1_024);
            }
            if host_of(&address) != self.host || state.ports.contains_key(&address) {
                let text = format!(
                    "listening on {address} at {}: address in use or not local",
                    self.host
                );
                return Err(Error::new(ErrorKind::Io, text));
            }
            let port = Arc::new(Port::default());
            state.ports.insert(address.clone(), Arc::clone(&port));
            let net = Arc::clone(&self.net);
            Ok(Box::new(MemoryListener { net, address, port }) as Box<dyn Listener>)
        })
    }
}
