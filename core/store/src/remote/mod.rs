//! The client: a store without data of its own. It learns the topology from any member, sends each operation
//! to an owner of the key and fails over to another owner. It follows its cluster through a restore from the archive, and
//! refuses all other clusters.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod generations;
mod source;
mod uri;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::RwLock;

use crate::{Backend, Control, Defaults, Driver, MemberStatus, Readiness, Status, Store, Target};
use generations::Generations;
use ringkeep_base::AccessLevel;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber, Time};
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::Call;
use ringkeep_peers::{
    AdminOperation, EventsPage, EventsRequest, ExplainRequest, Explanation, Introduce, KeyRequest,
    Peers, Pool, ReadRequest, Router, ScanRequest, Scanned, TaskId, TaskWatch, TopologySource,
    TransactRequest, TransactResults, WriteRequest, Written, cancel_task, find_task, follow,
};
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_ring::{Kind, Location, Topology};
use ringkeep_wire::feed::{FeedPage, FeedRequest};
use ringkeep_wire::{Hello, Limits, LocalTransport, TcpTransport, Transport};
use source::FetchedTopology;
pub use uri::ConnectOptions;

/// How long `reconnect` waits for the topology.
const RECONNECT_TIME: Duration = Duration::from_secs(1);

/// A client of a cluster. Derefs to [`Store`], which has the operations.
#[derive(Clone, Debug)]
pub struct Client {
    store: Store,
    generations: Arc<Generations>,
}

impl Client {
    /// Connects to a cluster. Returns once a member has sent the topology. If the cluster still loads its archive,
    /// the operations wait for that.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid connection string, and for `consistency` or `sloppy` if the default
    /// bucket is strong. `QuorumUnavailable` with a reason per address, or if they lead to different clusters.
    pub fn connect(uri: &str, env: Env) -> BoxFuture<'static, Result<Self>> {
        let options = ConnectOptions::parse(uri);
        Box::pin(async move {
            match options {
                Ok(options) => Self::connect_by(options, env).await,
                Err(error) => Err(error),
            }
            .map_err(|error| error.during("connect"))
        })
    }

    /// Connects over TCP, with TLS if the options have a secret or certificates.
    ///
    /// # Errors
    /// The same as for `connect`.
    pub async fn connect_by(options: ConnectOptions, env: Env) -> Result<Self> {
        let (settings, transport) = Self::tcp(&options, &env)?;
        let client = Self::connect_with(options, settings, env, transport).await?;
        client.source().check_one_cluster().await?;
        Ok(client)
    }

    /// Like `connect_by`, for options that have worked before. During an outage it returns soon, and leaves the
    /// waiting to the operations. Use it after a fork.
    pub async fn reconnect(options: ConnectOptions, env: Env) -> Result<Self> {
        let (settings, transport) = Self::tcp(&options, &env)?;
        let client = Self::over(options, settings, env.clone(), transport, None)?;
        match client
            .source()
            .find_cluster(env.deadline(RECONNECT_TIME))
            .await
        {
            Err(error) if !error.retryable() => return Err(error),
            _ => {}
        }
        env.spawn(client.follow());
        Ok(client)
    }

    fn tcp(options: &ConnectOptions, env: &Env) -> Result<(Settings, Arc<dyn Transport>)> {
        if options.secret.is_some() && options.token.is_some() {
            return Err(Error::invalid(
                "a secret gives all rights, and a token fewer: set only one of them",
            ));
        }
        let tls =
            ringkeep_wire::certificates(&options.tls, options.secret.as_ref(), AccessLevel::Admin)?;
        tls.check_client(options.token.is_some())?;
        let mut settings = Settings {
            archive_secret: options
                .archive_secret
                .clone()
                .or_else(|| options.secret.clone()),
            cluster_name: Some(options.cluster_name.clone()).filter(|name| !name.is_empty()),
            ..Settings::default()
        };
        settings.timeouts.close_ms = options.close_ms.unwrap_or(settings.timeouts.close_ms);
        let transport = TcpTransport::new(env, Limits::of(&settings)).secured_by(&tls)?;
        Ok((settings, Arc::new(transport)))
    }

    /// Connects over the given transport.
    ///
    /// # Errors
    /// The same as for `connect`.
    pub fn connect_with(
        options: ConnectOptions,
        settings: Settings,
        env: Env,
        transport: Arc<dyn Transport>,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let deadline = env.deadline(options.defaults.timeout.unwrap_or(settings.timeout()));
            let client = Self::over(options, settings, env, transport, None)?;
            client.source().find_cluster(deadline).await?;
            client.check_defaults()?;
            client.store.env().spawn(client.follow());
            Ok(client)
        })
    }

    /// Rejects defaults that would have no effect. They apply to the default bucket, and only if that is
    /// eventual.
    fn check_defaults(&self) -> Result<()> {
        let Defaults {
            consistency,
            sloppy,
            ..
        } = self.store.0.defaults;
        let topology = self.store.topology();
        let bucket = topology
            .as_ref()
            .and_then(|topology| topology.bucket_named(BUCKET_DEFAULT));
        let strong = bucket.is_some_and(|bucket| bucket.kind == Kind::Strong);
        if strong && (consistency.is_some() || sloppy.is_some()) {
            return Err(Error::invalid(
                "consistency and sloppy apply to the default bucket, which is strong here: set r, w and \
                sloppy of an eventual bucket instead",
            ));
        }
        Ok(())
    }

    /// Creates a client that sends all requests through the node at a local socket. Does not connect yet.
    ///
    /// # Errors
    /// `InvalidArgument` for invalid options.
    pub fn at_socket(path: &str, settings: Settings, env: Env) -> Result<Self> {
        let transport = Arc::new(LocalTransport::new(&env, Limits::of(&settings)));
        Self::over(
            ConnectOptions::default(),
            settings,
            env,
            transport,
            Some(path),
        )
    }

    fn over(
        options: ConnectOptions,
        settings: Settings,
        env: Env,
        transport: Arc<dyn Transport>,
        relay: Option<&str>,
    ) -> Result<Self> {
        let data_centre = match options.location.as_str() {
            "" => None,
            path => Some(Location::parse(path)?.data_centre().to_owned()),
        };
        let cluster_name = options.cluster_name;
        let hello = Hello {
            versions: env.capabilities().versions,
            token: options.token,
            cluster_name: cluster_name.clone(),
            ..Hello::client(env.random())
        };
        let introduce: Introduce = Arc::new(move || hello.clone());
        let connect_timeout = settings.connect_timeout();
        let limits = Limits::of(&settings);
        let check = Arc::new(move |theirs: &Hello| theirs.check_cluster_name(&cluster_name));
        let pool = Pool::new(
            env.clone(),
            transport,
            introduce,
            check,
            None,
            limits,
            connect_timeout,
        );
        let shared = Arc::new(Shared {
            env: env.clone(),
            settings: settings.clone(),
            pool,
            relay: relay.map(str::to_owned),
            seeds: options.addresses,
            data_centre,
            closed: AtomicBool::new(false),
            writing: RwLock::new(()),
        });
        let generations = Generations::new(ClientCore::new(shared, 0));
        let target = Target::Changing(Arc::clone(&generations) as _);
        Ok(Self {
            store: Store::over(Driver::new(env, settings, target), options.defaults),
            generations,
        })
    }

    /// Asks one member for its view of the cluster and its own statistics.
    ///
    /// # Errors
    /// `InvalidArgument` if the member is unknown, `QuorumUnavailable` if it does not answer.
    pub async fn member_status(&self, id: &str, timeout: Duration) -> Result<MemberStatus> {
        let source = self.source();
        let asked = source.member_status(id, self.store.env().deadline(timeout));
        asked.await.map_err(|error| error.during("status"))
    }

    /// Returns the hello of the node at the socket, or `None` if there is no connection.
    pub fn relay(&self) -> Option<Hello> {
        self.source().relay()
    }

    /// Keeps the topology current until the client is dropped. For a client at a socket, the caller runs this.
    pub fn follow(&self) -> impl Future<Output = ()> + Send + use<> {
        Generations::follow(Arc::downgrade(&self.generations), self.store.env().clone())
    }

    /// Waits until the connection to the node at the socket has ended.
    pub async fn lost(&self) {
        self.source().lost().await;
    }

    fn source(&self) -> Arc<FetchedTopology> {
        Arc::clone(&self.generations.current().source)
    }

    /// Returns the store.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }
}

impl Deref for Client {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

/// The parts of a client that outlast a cluster.
#[derive(Debug)]
struct Shared {
    env: Env,
    settings: Settings,
    pool: Arc<Pool>,
    relay: Option<String>,
    seeds: Vec<String>,
    data_centre: Option<String>,
    closed: AtomicBool,
    /// Each write in progress shares this lock, so that `close` can wait for all of them.
    writing: RwLock<()>,
}

/// The backend of a client, for one cluster.
#[derive(Debug)]
struct ClientCore {
    shared: Arc<Shared>,
    /// The number of clusters that the client has had before.
    predecessors: u64,
    peers: Arc<Peers>,
    source: Arc<FetchedTopology>,
    router: Arc<Router>,
    /// The obstacle that the last wait for `ready` has found.
    unready: Mutex<Option<String>>,
}

impl ClientCore {
    fn new(shared: Arc<Shared>, predecessors: u64) -> Self {
        let env = &shared.env;
        let pool = Arc::clone(&shared.pool);
        let peers = Arc::new(match &shared.relay {
            Some(address) => Peers::through(env.clone(), pool, address),
            None => Peers::new(env.clone(), pool),
        });
        let source = Arc::new(FetchedTopology::new(
            env.clone(),
            Arc::clone(&peers),
            shared.seeds.clone(),
        ));
        let router = Router::new(
            env.clone(),
            Arc::clone(&peers),
            Arc::clone(&source) as Arc<dyn TopologySource>,
            shared.data_centre.clone(),
            Duration::from_millis(shared.settings.timeouts.peer_ms),
        );
        Self {
            shared,
            predecessors,
            peers,
            source,
            router,
            unready: Mutex::default(),
        }
    }

    /// Creates the backend for the cluster that has taken the place of this one, if one was found.
    fn next(&self) -> Option<Self> {
        let successor = self.source.successor()?;
        let next = Self::new(Arc::clone(&self.shared), self.predecessors + 1);
        next.source
            .take_from(successor.clone())
            .expect("a new source takes any cluster");
        Some(next)
    }

    fn deadline(&self) -> Deadline {
        self.shared.env.deadline(self.shared.settings.timeout())
    }

    /// Asks once whether operations can be served, and notes the obstacle.
    async fn is_ready(&self) -> Result<bool> {
        self.open()?;
        let deadline = self.deadline();
        if !self.source.can_route()
            && let Err(error) = self.source.fetch(deadline).await
            && !error.retryable()
        {
            return Err(error);
        }
        let status = match self.source.status(deadline).await {
            // Clients without permission to read the status can still read and write.
            Err(error) if error.kind() == ErrorKind::Unauthorized => {
                return Ok(self.source.can_route());
            }
            status => status?,
        };
        if self.source.is_opening() {
            // Only this answer has the error of a cluster that can never load its archive.
            let reason = self.source.unready(Readiness::Now, deadline).await?;
            if !reason.is_empty() {
                *self.unready.lock() = Some(reason);
                return Ok(false);
            }
        }
        if !status.available {
            *self.unready.lock() = status.notes.into_iter().next();
        }
        Ok(status.available && self.source.can_route())
    }

    /// Fails if the client is closed. Also if this backend has a successor, with which the driver then goes on.
    fn open(&self) -> Result<()> {
        if self.shared.closed.load(Ordering::Acquire) || self.source.successor().is_some() {
            return Err(Error::new(
                ErrorKind::Closed,
                "the store was closed: open it again",
            ));
        }
        Ok(())
    }
}

/// Poll interval of `ready`.
const READY_INTERVAL: Duration = Duration::from_millis(100);

impl ClientCore {
    /// Lets a member coordinate a request to an eventual bucket.
    async fn coordinate<R: KeyRequest>(&self, request: &R) -> Result<R::Answer> {
        let me = None;
        let except = None;
        let answer = self.router.coordinate(request, me, except).await;
        let answer = answer.map_err(|error| self.source.with_cause(error))?;
        Ok(answer.expect("a client never coordinates a request itself"))
    }
}

impl Backend for ClientCore {
    fn topology(&self) -> Option<Arc<Topology>> {
        self.source.current()
    }

    fn transact(
        self: Arc<Self>,
        request: TransactRequest,
    ) -> BoxFuture<'static, Result<TransactResults>> {
        Box::pin(async move {
            let writes = request.calls().any(Call::writes) && !request.is_long_poll();
            // This fails only during the close, which `open` then reports.
            let _writing = writes.then(|| self.shared.writing.try_read());
            self.open()?;
            let with_cause = |error| self.source.with_cause(error);
            let topology = self.source.current();
            let transacted = self.router.transact(&request, topology, None).await;
            let mut results = transacted.map_err(with_cause)?;
            for result in &mut results.0 {
                if let Err(error) = result {
                    *error = with_cause(error.clone());
                }
            }
            Ok(results)
        })
    }

    fn read(
        self: Arc<Self>,
        request: ReadRequest,
    ) -> BoxFuture<'static, Result<(Option<Bytes>, Time)>> {
        Box::pin(async move {
            self.open()?;
            self.coordinate(&request).await
        })
    }

    fn write(self: Arc<Self>, request: WriteRequest) -> BoxFuture<'static, Result<Written>> {
        Box::pin(async move {
            let _writing = self.shared.writing.try_read();
            self.open()?;
            self.coordinate(&request).await
        })
    }

    fn scan(self: Arc<Self>, request: ScanRequest) -> BoxFuture<'static, Result<Scanned>> {
        Box::pin(async move {
            self.open()?;
            let page = self.router.scan(&request).await;
            page.map_err(|error| self.source.with_cause(error))
        })
    }

    fn feed(
        self: Arc<Self>,
        request: FeedRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<FeedPage>> {
        Box::pin(async move {
            self.open()?;
            let page = self.peers.feed(request, deadline).await;
            page.map_err(|error| self.source.with_cause(error))
        })
    }

    fn control(self: Arc<Self>) -> Arc<dyn Control> {
        self
    }
}

impl Control for ClientCore {
    fn cluster(&self) -> Option<ClusterId> {
        self.peers.cluster().id()
    }

    fn unready(&self) -> String {
        let unknown =
            || "no member can read and write every key yet: run `ringkeep status`".to_owned();
        self.unready.lock().clone().unwrap_or_else(unknown)
    }

    fn started(self: Arc<Self>, readiness: Readiness) -> BoxFuture<'static, Result<()>> {
        if self.peers.relay().is_none() {
            return self.ready();
        }
        Box::pin(async move {
            loop {
                self.open()?;
                let unready = self.source.unready(readiness, self.deadline()).await;
                // The node has a new cluster, which the next attempt follows.
                let is_outdated = self.source.is_opening() && self.source.current().is_some();
                match unready {
                    Ok(reason) if reason.is_empty() && is_outdated => {}
                    Ok(reason) if reason.is_empty() => return Ok(()),
                    Ok(reason) => *self.unready.lock() = Some(reason),
                    Err(error) if error.retryable() => {}
                    Err(error) => return Err(error),
                }
                self.shared.env.sleep(READY_INTERVAL).await;
            }
        })
    }

    fn ready(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            loop {
                match self.is_ready().await {
                    Ok(true) => return Ok(()),
                    Err(error) if !error.retryable() => return Err(error),
                    // Try again: another member may answer, or this one later.
                    _ => {}
                }
                self.shared.env.sleep(READY_INTERVAL).await;
            }
        })
    }

    fn refresh(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.open()?;
            self.source.refresh(Epoch::default(), deadline).await
        })
    }

    fn verify(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.open()?;
            self.source.verify(deadline).await
        })
    }

    fn status(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<Status>> {
        Box::pin(async move {
            self.open()?;
            self.source.status(deadline).await
        })
    }

    fn has_lost_keys(self: Arc<Self>, deadline: Deadline) -> BoxFuture<'static, Result<bool>> {
        Box::pin(async move {
            self.open()?;
            self.source.has_lost_keys(deadline).await
        })
    }

    fn explain(
        self: Arc<Self>,
        request: ExplainRequest,
    ) -> BoxFuture<'static, Result<Explanation>> {
        Box::pin(async move {
            self.open()?;
            self.source.explain(&request).await
        })
    }

    fn events(self: Arc<Self>, request: EventsRequest) -> BoxFuture<'static, Result<EventsPage>> {
        Box::pin(async move {
            self.open()?;
            let patience = self.shared.settings.timeout();
            tokio::select! {
                biased;
                () = self.shared.env.stopping() => Err(Error::new(ErrorKind::Closed, "the store was closed: open it again")),
                // `close` ends the connections first, so report `Closed` instead of their error.
                page = self.source.events(&request, patience) => page.or_else(|error| self.open().and(Err(error))),
            }
        })
    }

    fn start_task(
        self: Arc<Self>,
        operation: AdminOperation,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>> {
        Box::pin(async move {
            self.open()?;
            let report = self.source.start_task(&operation, deadline).await;
            let report = report.map_err(|error| self.source.with_cause(error))?;
            Ok(follow(&self.shared.env, &self.peers, report))
        })
    }

    fn watch_task(
        self: Arc<Self>,
        id: TaskId,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<TaskWatch>> {
        Box::pin(async move {
            self.open()?;
            find_task(&self.shared.env, &self.peers, id, deadline).await
        })
    }

    fn cancel_task(
        self: Arc<Self>,
        id: TaskId,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.open()?;
            cancel_task(&self.peers, id, deadline).await
        })
    }

    fn home(&self) -> Option<NodeNumber> {
        self.source.relay()?.number
    }

    fn metrics(&self) -> Vec<(String, f64)> {
        #[expect(clippy::cast_precision_loss, reason = "an epoch is far below 2^53")]
        let epoch = self
            .source
            .current()
            .map_or(0.0, |topology| topology.epoch.number as f64);
        vec![("topology_epoch".to_owned(), epoch)]
    }

    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            if !self.shared.closed.swap(true, Ordering::AcqRel) {
                let deadline = self.shared.env.deadline(timeout);
                let _written = deadline.limit(self.shared.writing.write()).await;
                self.peers.pool().close();
                self.shared.env.stop();
            }
            Ok(())
        })
    }

    fn abandon(&self) {
        self.shared.closed.store(true, Ordering::Release);
        self.shared.env.stop();
    }
}
