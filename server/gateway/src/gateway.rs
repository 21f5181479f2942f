//! The listener of the Redis gateway: accepts and counts clients up to a limit. When it closes, clients still
//! get the replies to the commands that they have sent.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ringkeep::{Env, Error, Kind, Node, Result, Settings};
use ringkeep_admin::Page;
use ringkeep_base::AccessLevel;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::Pool;
use ringkeep_base::settings::{TlsSettings, is_loopback, parse_address};
use ringkeep_base::sync::Mutex;
use ringkeep_node as node;
use ringkeep_node::internal;
use ringkeep_platform::fork::close_in_children;
use ringkeep_platform::net::leaves_descriptors;
use ringkeep_ring::majority;
use ringkeep_wire::{
    ConnectionLimit, ConnectionPermit, Limits, SecurePort, Tokens, configure, principal_at,
};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::channels::Subscribers;
use super::connection::Connection;
use super::keyspace::Keyspace;
use super::reply::{self, Version};
use super::scripts::Scripts;
use super::server_info::server_lines;
use super::session::Session;

/// Pause after a failed `accept`. The process is short of file descriptors, which other connections will
/// free.
const PAUSE: Duration = Duration::from_millis(50);
/// Polling interval for remaining clients during shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Pause between attempts to tell the cluster that it has a Redis port.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The number of databases, as in Redis.
const DATABASES: usize = 16;
/// How long a process that takes over a shared node waits until the previous one has closed the port.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The servers that a node has besides its port for members and clients. They stop when the node closes.
#[derive(Default, Debug)]
pub struct Ports {
    /// The web server, if the setting `admin` has an address.
    pub page: Option<Page>,
    /// The Redis gateway, if `redis.listen` has one.
    pub gateway: Option<Gateway>,
}

/// Opens a node, and starts the servers that its settings ask for.
///
/// # Errors
/// The same as for `ringkeep_admin::open` and `Gateway::open`.
pub fn open(mut settings: Settings, env: Env) -> BoxFuture<'static, Result<(Node, Ports)>> {
    Box::pin(async move {
        settings.validate().map_err(|error| error.during("open"))?;
        let redis = std::mem::take(&mut settings.redis);
        let wanted = redis.listen.map(|listen| GatewaySettings {
            insecure: settings.insecure,
            bucket: redis.bucket,
            tokens: settings.tls.tokens.clone(),
            tls: redis.tls.then(|| settings.tls.clone()),
            clients_max: settings.limits.connections,
            clients_per_address_max: settings.connections_per_address(),
            handshake: settings.connect_timeout(),
            ..GatewaySettings::new(listen)
        });
        let (node, page) = ringkeep_admin::open(settings, env).await?;
        let Some(wanted) = wanted else {
            return Ok((
                node,
                Ports {
                    page,
                    gateway: None,
                },
            ));
        };
        match Gateway::open(&node, wanted).await {
            Ok(gateway) => Ok((
                node,
                Ports {
                    page,
                    gateway: Some(gateway),
                },
            )),
            Err(error) => {
                // Report the gateway's error, not one from closing the node.
                let _closed = node.close(None).await;
                Err(error.during("open"))
            }
        }
    })
}

/// Logs a warning for each port that the settings of an attached process ask for, and on which nothing listens.
pub async fn warn_of_closed_ports(settings: Settings, env: Env) {
    // The process of the node may still be opening its ports.
    env.sleep(TAKEOVER_TIMEOUT).await;
    for (setting, address) in [
        ("admin", settings.admin),
        ("redis.listen", settings.redis.listen),
    ] {
        let is_fixed = |address: &String| parse_address(address).is_ok_and(|(_, port)| port != 0);
        if let Some(address) = address.filter(is_fixed)
            && let Ok(Err(error)) = env
                .deadline(TAKEOVER_TIMEOUT)
                .limit(TcpStream::connect(&address))
                .await
            && error.kind() == ErrorKind::ConnectionRefused
        {
            tracing::warn!(
                setting,
                address,
                "the port is closed. Only the process that runs the node opens it: give the setting to all processes"
            );
        }
    }
}

async fn listen(env: &Env, address: &str) -> std::io::Result<TcpListener> {
    let deadline = env.deadline(TAKEOVER_TIMEOUT);
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && !deadline.passed() => {
                env.sleep(PAUSE).await;
            }
            bound => return bound.inspect(close_in_children),
        }
    }
}

/// Settings of the Redis gateway.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewaySettings {
    /// Listen address, `host:port`. Port 0 selects a free port.
    pub listen: String,
    /// Allows other machines to connect without TLS.
    pub insecure: bool,
    /// The bucket of the only database. `None`: the databases are the colocated buckets `redis0` to `redis15`, which
    /// are created on first use.
    pub bucket: Option<String>,
    /// File with the tokens that clients must send as their password. `None`: no password is needed.
    pub tokens: Option<PathBuf>,
    /// Certificates for TLS. `None`: connections are not encrypted.
    pub tls: Option<TlsSettings>,
    /// Maximum number of clients, the same as in Redis. Each takes some kilobytes.
    pub clients_max: u32,
    /// Maximum number of clients from one IP address.
    pub clients_per_address_max: u32,
    /// How long a connection may wait for room in its quota, or read too slowly while memory is
    /// scarce. It is closed then.
    pub room_wait_max: Duration,
    /// Time limit for the TLS handshake and for authentication.
    pub handshake: Duration,
}

impl GatewaySettings {
    /// Default settings for a listen address.
    #[must_use]
    pub fn new(listen: impl Into<String>) -> Self {
        Self {
            listen: listen.into(),
            insecure: false,
            bucket: None,
            tokens: None,
            tls: None,
            clients_max: 10_000,
            clients_per_address_max: Limits::default().connections_per_address_max,
            // Longer than network problems delay a working client.
            room_wait_max: Duration::from_secs(10),
            handshake: Limits::default().handshake,
        }
    }

    /// Checks the address and that all certificate files are given.
    ///
    /// # Errors
    /// `InvalidArgument` if the address is invalid, or if other machines could connect without TLS and
    /// `insecure` is not set.
    pub fn validate(&self) -> Result<()> {
        let (host, _) = parse_address(&self.listen)?;
        if !self.insecure && self.tls.is_none() && !is_loopback(&host) {
            let text = format!(
                "redis on {host} accepts other machines without TLS; set insecure to allow it, or redis.tls"
            );
            return Err(Error::invalid(text));
        }
        self.tls.as_ref().map_or(Ok(()), TlsSettings::check)
    }
}

/// State shared by all connections.
#[derive(Debug)]
pub(super) struct Shared {
    node: Node,
    pub(super) tokens: Option<Arc<Tokens>>,
    secure: Option<SecurePort>,
    pub(super) room_wait_max: Duration,
    pub(super) handshake: Duration,
    /// The bucket of each database.
    pub(super) buckets: Vec<String>,
    pub(super) scripts: Scripts,
    pub(super) subscribers: Subscribers,
    /// The lines of `CLIENT LIST` by the id of their connection, each with the id of its client.
    pub(super) descriptions: Mutex<BTreeMap<u64, (u64, String)>>,
    pub(super) closing: CancellationToken,
    address: String,
    began_ms: u64,
    /// Whether the cluster has recorded that it uses the commands of Redis.
    is_registered: AtomicBool,
    clients: AtomicU64,
    accepted: AtomicU64,
    pub(super) commands: AtomicU64,
}

impl Shared {
    pub(super) fn id(&self) -> String {
        self.node.id()
    }

    pub(super) fn unix_ms(&self) -> u64 {
        self.node.env().unix_ms()
    }

    pub(super) fn pool(&self) -> &Arc<Pool> {
        internal::memory_pool(&self.node)
    }

    /// Fails if a member of the cluster was built without the commands of Redis.
    pub(super) fn check_members(&self) -> Result<()> {
        if self.is_registered.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.node.topology().map_or(Ok(()), |topology| {
            topology.compatibility().check_members_run_redis()
        })
    }

    pub(super) fn gateways(&self) -> Vec<node::Gateway> {
        self.node.gateways()
    }

    /// The number of owners besides the leader that have each confirmed write of a database.
    pub(super) fn confirming_replicas(&self, database: usize) -> usize {
        let count = || {
            let topology = self.node.topology()?;
            let bucket = topology
                .bucket_named(self.buckets.get(database)?)
                .filter(|bucket| bucket.kind == Kind::Strong)?;
            Some(majority(
                topology
                    .replica_set(topology.partition_of(bucket.id, b""), bucket)
                    .present()
                    .len(),
            ))
        };
        count().unwrap_or(0).saturating_sub(1)
    }

    /// The sections of `INFO`.
    pub(super) fn sections(&self) -> Vec<(&'static str, Vec<(&'static str, String)>)> {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed).to_string();
        let port = self
            .address
            .rsplit(':')
            .next()
            .unwrap_or_default()
            .to_owned();
        let up = self.unix_ms().saturating_sub(self.began_ms) / 1_000;
        let mut server = server_lines();
        server.extend([("tcp_port", port), ("uptime_in_seconds", up.to_string())]);
        server.push(("uptime_in_days", (up / 86_400).to_string()));
        vec![
            ("Server", server),
            ("Clients", vec![("connected_clients", count(&self.clients))]),
            (
                "Memory",
                vec![
                    ("maxmemory", "0".to_owned()),
                    ("maxmemory_policy", "noeviction".to_owned()),
                ],
            ),
            ("Persistence", vec![("loading", "0".to_owned())]),
            (
                "Stats",
                vec![
                    ("total_connections_received", count(&self.accepted)),
                    ("total_commands_processed", count(&self.commands)),
                ],
            ),
            (
                "Replication",
                vec![
                    ("role", "master".to_owned()),
                    ("connected_slaves", "0".to_owned()),
                ],
            ),
            ("Cluster", vec![("cluster_enabled", "0".to_owned())]),
        ]
    }
}

/// The Redis gateway of a node. Dropping it or closing the node closes its connections.
#[derive(Debug)]
pub struct Gateway {
    shared: Arc<Shared>,
    env: Env,
    connections: ConnectionLimit,
}

impl Gateway {
    /// Starts a gateway and announces its address to the other members.
    ///
    /// # Errors
    /// `InvalidArgument` if the settings or the token file are invalid, `Io` if it cannot listen.
    pub async fn open(node: &Node, settings: GatewaySettings) -> Result<Self> {
        settings.validate()?;
        let tokens = settings
            .tokens
            .as_deref()
            .map(Tokens::open)
            .transpose()?
            .map(Arc::new);
        let secure = settings.tls.as_ref().map(SecurePort::open).transpose()?;
        let fault = |error| {
            Error::io(
                format!("redis: cannot listen on {}", settings.listen),
                error,
            )
        };
        let listener = listen(node.env(), &settings.listen).await.map_err(fault)?;
        let (mut host, _) = parse_address(&settings.listen)?;
        if host
            .parse()
            .is_ok_and(|ip: std::net::IpAddr| ip.is_unspecified())
            && let Some(own) = node.address()
        {
            // It listens on all interfaces, so announce the host by which members reach this node.
            host = parse_address(own)?.0;
        }
        let port = listener.local_addr().map_err(fault)?.port();
        let address = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        node.announce_gateway(&address);
        let env = node.env().child();
        if let Some(tokens) = &tokens {
            env.spawn(Arc::clone(tokens).keep(env.clone()));
        }
        let shared = Arc::new(Shared {
            began_ms: node.env().unix_ms(),
            node: node.clone(),
            tokens,
            secure,
            room_wait_max: settings.room_wait_max,
            handshake: settings.handshake,
            buckets: settings.bucket.map_or_else(
                || {
                    (0..DATABASES)
                        .map(|index| format!("redis{index}"))
                        .collect()
                },
                |only| vec![only],
            ),
            scripts: Scripts::default(),
            subscribers: Subscribers::default(),
            descriptions: Mutex::default(),
            closing: CancellationToken::new(),
            address,
            is_registered: AtomicBool::new(false),
            clients: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            commands: AtomicU64::new(0),
        });
        env.spawn(register(Arc::clone(&shared)));
        let connections = ConnectionLimit::new(Limits {
            connections_max: settings.clients_max,
            connections_per_address_max: settings.clients_per_address_max,
            ..Limits::default()
        });
        let keyspace = Keyspace::new(node, &shared.buckets);
        let gateway = Self {
            shared,
            env,
            connections,
        };
        gateway.accept(listener, keyspace);
        Ok(gateway)
    }

    /// The address that clients connect to.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// Stops accepting clients. Existing clients get the replies to commands that they have already sent,
    /// within the timeout.
    pub async fn close(&self, timeout: Duration) {
        self.shared.node.announce_gateway("");
        self.shared.closing.cancel();
        // After the timeout, the remaining connections are closed.
        let ended = async {
            while self.connections.open() > 0 {
                self.env.sleep(POLL_INTERVAL).await;
            }
        };
        let _done = self.env.deadline(timeout).limit(ended).await;
        self.env.stop();
    }

    fn accept(&self, listener: TcpListener, keyspace: Keyspace) {
        let shared = Arc::clone(&self.shared);
        let connections = self.connections.clone();
        let env = self.env.clone();
        let closing = self.shared.closing.clone();
        self.env.spawn(async move {
            while let Some(accepted) = closing.run_until_cancelled(listener.accept()).await {
                let (stream, peer) = match accepted {
                    Ok((stream, peer)) if leaves_descriptors(&stream) => (stream, peer),
                    _ => {
                        env.sleep(PAUSE).await;
                        continue;
                    }
                };
                match connections.take(Some(peer.ip().to_canonical())) {
                    Ok(permit) => {
                        let client = Client {
                            stream,
                            peer,
                            permit,
                        };
                        env.spawn(serve(
                            Arc::clone(&shared),
                            env.clone(),
                            client,
                            keyspace.clone(),
                        ));
                    }
                    Err(_) => env.spawn(refuse(stream)),
                }
            }
        });
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.env.stop();
    }
}

/// Tells the cluster that it has a Redis port. Retries until this node is a member, and all members run Redis commands.
async fn register(shared: Arc<Shared>) {
    let node = &shared.node;
    let mut has_warned = false;
    while let Err(error) = node.require_redis().await {
        if error.kind() == ringkeep::ErrorKind::VersionMismatch && !has_warned {
            tracing::warn!(
                "the Redis port refuses all commands, because {}",
                error.message()
            );
            has_warned = true;
        }
        node.env().sleep(RETRY_INTERVAL).await;
    }
    shared.is_registered.store(true, Ordering::Relaxed);
}

/// An accepted connection.
struct Client {
    stream: TcpStream,
    peer: SocketAddr,
    permit: ConnectionPermit,
}

async fn serve(shared: Arc<Shared>, env: Env, client: Client, keyspace: Keyspace) {
    let Client {
        stream,
        peer,
        permit,
    } = client;
    // Options such as `TCP_NODELAY` and keep-alive are optional: errors only cost latency or delay the
    // detection of dead clients.
    let _configured = configure(&stream);
    let local = stream
        .local_addr()
        .ok()
        .map(|address| address.ip().to_canonical());
    let address = peer.ip().to_canonical();
    let peer = peer.to_string();
    let (mut stream, certified) = match &shared.secure {
        // Without tokens and TLS, every client may read and write.
        None if shared.tokens.is_none() => (
            Either::Left(stream),
            Some((AccessLevel::Writer, principal_at(address))),
        ),
        None => (Either::Left(stream), None),
        Some(secure) => {
            let deadline = env.deadline(shared.handshake);
            let secured = tokio::select! {
                biased;
                // Another connection needs the slot.
                () = permit.evicted() => return,
                secured = deadline.limit(secure.accept(stream, &peer)) => secured,
            };
            // Disconnect without a reply if the handshake fails or takes too long, as on the members' port.
            let Ok(Ok((stream, grant))) = secured else {
                return;
            };
            (
                Either::Right(stream),
                (grant.level > AccessLevel::Nobody).then(|| (grant.level, grant.principal())),
            )
        }
    };
    let id = shared.accepted.fetch_add(1, Ordering::Relaxed) + 1;
    let session = match Session::new(Arc::clone(&shared), id, peer, local, certified) {
        Ok(session) => session,
        Err(refusal) => {
            let mut text = bytes::BytesMut::new();
            reply::write(&refusal, &mut text, Version::Resp2);
            let _told = env
                .deadline(shared.handshake)
                .limit(stream.write_all(&text))
                .await;
            return;
        }
    };
    shared.clients.fetch_add(1, Ordering::Relaxed);
    Connection::new(env, stream, session, keyspace, permit)
        .run()
        .await;
    shared.clients.fetch_sub(1, Ordering::Relaxed);
}

async fn refuse(mut stream: TcpStream) {
    let _told = stream
        .write_all(b"-ERR max number of clients reached\r\n")
        .await;
}
