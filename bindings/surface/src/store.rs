//! The store handle of all language bindings: a node or a client, opened, used and closed through [`Op`]s.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::generations::Generations;
use ringkeep::{Attached, Client, Node, StoreSettings, Variables};
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_gateway::Ports;
use ringkeep_node::attached::OpenNode;
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_store::{Store, driver_of, remote};

use crate::admin;
use crate::bucket::BucketHandle;
use crate::cluster::Running;
use crate::exit;
use crate::op::{Kind, Op, leak_if_forked};
use crate::options::ConnectOptions;
use crate::queue::{Queue, Wake};
use crate::scope::Scope;
use crate::task::TaskHandle;

/// A node in this process, or a client. Cheap to clone; dropping the last clone closes the store.
#[derive(Clone, Debug)]
pub struct StoreHandle(pub(crate) Arc<Inner>);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) scope: Arc<Scope>,
    // Taken by `drop`, which leaks it in a forked child.
    opened: Option<Opened>,
    queue: Mutex<Option<Arc<Queue>>>,
    /// The test cluster of this node or client. It runs as long as any of their handles exists.
    cluster: Option<Arc<Running>>,
    /// The settings with which a forked child opens the store again. `None` if it cannot.
    origin: Option<StoreSettings>,
    /// The store that a forked child has opened from the origin.
    heirs: Generations<StoreHandle>,
}

#[derive(Debug)]
pub(crate) enum Opened {
    /// A node, and the further ports that its settings enable.
    Node(Node, Ports),
    /// This process is the node of a shared directory or a client of it, and the role can change. The ports are
    /// served only while it is the node.
    Attached(Attached, Arc<Mutex<Ports>>),
    Client(Client),
}

impl Opened {
    pub(crate) fn store(&self) -> &Store {
        match self {
            Self::Node(node, _) => node,
            Self::Attached(attached, _) => attached,
            Self::Client(client) => client,
        }
    }
}

impl Inner {
    pub(crate) fn store(&self) -> Result<&Store> {
        let gone = || Error::new(ErrorKind::Internal, "the store is gone");
        self.opened.as_ref().map(Opened::store).ok_or_else(gone)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let Some(opened) = self.opened.take() else {
            return;
        };
        if self.scope.is_forked() {
            std::mem::forget(opened);
            leak_if_forked(&self.scope, self.queue.get_mut().take());
            return;
        }
        // A test cluster stops its nodes itself.
        if self.scope.is_closed() || self.cluster.is_some() && matches!(opened, Opened::Node(..)) {
            return;
        }
        // Close in the background, to release the directory and the port.
        self.scope.begin_close();
        let scope = Arc::clone(&self.scope);
        self.scope.handle().spawn(async move {
            exit::note_close(opened.store(), opened.store().close(None).await);
            exit::forget(&scope);
            scope.end().await;
        });
    }
}

/// An object of the core that all clones of a handle share.
#[derive(Debug)]
pub(crate) struct Shared<T> {
    pub(crate) inner: Arc<Inner>,
    // Taken by `drop`, which leaks it in a forked child.
    object: Option<T>,
}

impl<T> Shared<T> {
    pub(crate) fn new(inner: &Arc<Inner>, object: T) -> Arc<Self> {
        Arc::new(Self {
            inner: Arc::clone(inner),
            object: Some(object),
        })
    }

    pub(crate) fn object(&self) -> Result<&T> {
        self.object
            .as_ref()
            .ok_or_else(|| Error::new(ErrorKind::Internal, "the object is gone"))
    }

    /// Returns the object, unless the store is closed or this is a forked child.
    pub(crate) fn open(&self) -> Result<&T> {
        self.inner.scope.check()?;
        self.object()
    }
}

impl<T> Drop for Shared<T> {
    fn drop(&mut self) {
        leak_if_forked(&self.inner.scope, self.object.take());
    }
}

/// Opens a directory that several processes share. The process that is the node serves the further ports.
/// `is_heir` says that a forked child opens it in place of an inherited store.
async fn attach(settings: Settings, env: Env, is_heir: bool) -> Result<Opened> {
    let ports = Arc::<Mutex<Ports>>::default();
    let served_ports = Arc::clone(&ports);
    let open: OpenNode = Arc::new(move |settings, env| {
        let served_ports = Arc::clone(&served_ports);
        Box::pin(async move {
            // A parent may kill its children at any time, and they would not hand over.
            if is_heir && settings.ephemeral {
                let text = "a forked child does not run an ephemeral node in place of its parent: call from_env after the fork";
                return Err(Error::new(ErrorKind::Forked, text));
            }
            if is_heir && settings.saves_at_close() {
                exit::close_at_sigterm()?;
            }
            let (node, ports) = ringkeep_gateway::open(settings, env).await?;
            *served_ports.lock() = ports;
            Ok(node)
        })
    });
    let attached = Attached::open_by(settings.clone(), env.clone(), open, is_heir).await?;
    if attached.node().is_none() {
        env.spawn(ringkeep_gateway::warn_of_closed_ports(
            settings,
            env.clone(),
        ));
    }
    Ok(Opened::Attached(attached, ports))
}

impl StoreHandle {
    /// Opens a node: validates the settings, locks the directory and listens. With `attach`, it becomes a
    /// client instead if another process has the directory open.
    pub fn open(settings: Settings) -> Op<Self> {
        Self::open_node(
            Settings {
                wait_for_ready: false,
                ..settings
            },
            false,
        )
    }

    fn open_node(settings: Settings, is_heir: bool) -> Op<Self> {
        // The working directory may change before the task runs, or in a forked child.
        let settings = settings.with_absolute_paths();
        let scope = match Scope::new(settings.threads) {
            Ok(scope) => scope,
            Err(error) => return Op::ready(Err(error.during("open"))),
        };
        let store_scope = Arc::clone(&scope);
        Op::new(&scope, Kind::Lifecycle, async move {
            let env = Env::system(store_scope.handle().clone())?;
            ringkeep_node::check_reached_by_sigterm(&settings)?;
            // The parent of a forked child has waited already.
            let origin = settings.attach.then(|| {
                StoreSettings::Node(Box::new(Settings {
                    wait_for_ready: false,
                    ..settings.clone()
                }))
            });
            let opened = if settings.attach {
                attach(settings, env, is_heir).await?
            } else {
                let (node, ports) = ringkeep_gateway::open(settings, env).await?;
                Opened::Node(node, ports)
            };
            exit::wait_until_ready(&store_scope, &opened).await?;
            Ok(Self::over(store_scope, opened, origin))
        })
    }

    /// Connects a client by connection strings or addresses.
    pub fn connect(uris: &[String], options: ConnectOptions) -> Op<Self> {
        match crate::connect::merge(uris, options) {
            Ok(options) => Self::connect_by(options, Client::connect_by),
            Err(error) => Op::ready(Err(error.during("connect"))),
        }
    }

    /// Opens the node or connects the client that the variables describe. Waits until an ephemeral node is ready.
    pub fn from_env(path: Option<&str>, variables: &Variables) -> Op<Self> {
        match StoreSettings::new(path.map(Path::new), variables) {
            Ok(StoreSettings::Node(settings)) => Self::open_node(*settings, false),
            Ok(StoreSettings::Client(options)) => Self::connect_by(*options, Client::connect_by),
            Err(error) => Op::ready(Err(error.during("open"))),
        }
    }

    /// Whether `from_env` would open a node that saves its data when it closes.
    #[must_use]
    pub fn would_save_at_close(path: Option<&str>, variables: &Variables) -> bool {
        let settings = StoreSettings::new(path.map(Path::new), variables);
        matches!(settings, Ok(StoreSettings::Node(settings)) if settings.saves_at_close())
    }

    fn connect_by<F>(
        mut options: remote::ConnectOptions,
        connect: fn(remote::ConnectOptions, Env) -> F,
    ) -> Op<Self>
    where
        F: Future<Output = Result<Client>> + Send + 'static,
    {
        options.tls = options.tls.with_absolute_paths();
        let scope = match Scope::new(0) {
            Ok(scope) => scope,
            Err(error) => return Op::ready(Err(error.during("connect"))),
        };
        let store_scope = Arc::clone(&scope);
        Op::new(&scope, Kind::Lifecycle, async move {
            let env = Env::system(store_scope.handle().clone())?;
            let origin = Some(StoreSettings::Client(Box::new(options.clone())));
            let client = connect(options, env)
                .await
                .map_err(|error| error.during("connect"))?;
            Ok(Self::over(store_scope, Opened::Client(client), origin))
        })
    }

    fn over(scope: Arc<Scope>, opened: Opened, origin: Option<StoreSettings>) -> Self {
        exit::remember(&scope, &opened, false);
        Self(Arc::new(Inner {
            scope,
            opened: Some(opened),
            queue: Mutex::new(None),
            cluster: None,
            origin,
            heirs: Generations::new(),
        }))
    }

    /// Whether this process has inherited the store through a fork.
    #[must_use]
    pub fn is_inherited(&self) -> bool {
        self.0.scope.is_forked()
    }

    /// The store that `reopen` has opened in this process.
    #[must_use]
    pub fn heir(&self) -> Option<&Self> {
        self.0.heirs.get()
    }

    fn check_directory(&self) -> Result<()> {
        match &self.0.opened {
            Some(Opened::Attached(attached, _)) => attached.check_directory(),
            _ => Ok(()),
        }
    }

    /// Attaches or connects again in a forked child. The result is its `heir`.
    pub fn reopen(&self) -> Op<Self> {
        if self.is_closed() {
            return Op::ready(Err(crate::runtime::closed()));
        }
        if let Err(error) = self.check_directory() {
            return Op::ready(Err(error));
        }
        let opening = match &self.0.origin {
            Some(StoreSettings::Node(settings)) => Self::open_node(Settings::clone(settings), true),
            Some(StoreSettings::Client(options)) => {
                Self::connect_by(remote::ConnectOptions::clone(options), Client::reconnect)
            }
            None => {
                let text = "this node was inherited through fork, and belongs to the parent: give it a directory, and \
                    open it with from_env or with attach";
                return Op::ready(Err(Error::new(ErrorKind::Forked, text)));
            }
        };
        let inherited = self.clone();
        let adopting = async move {
            let heir = opening.into_future().await?;
            inherited.check_directory()?;
            inherited
                .0
                .heirs
                .get_or_make(|| Ok(heir.clone()), drop)
                .cloned()
        };
        match Scope::new(0) {
            Ok(scope) => Op::new(&scope, Kind::Lifecycle, adopting),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Creates the handle of a node or a client of a test cluster.
    pub(crate) fn in_cluster(cluster: &Arc<Running>, opened: Opened) -> Result<Self> {
        let scope = Scope::new(0)?;
        let cluster = Some(Arc::clone(cluster));
        Ok(Self(Arc::new(Inner {
            scope,
            opened: Some(opened),
            queue: Mutex::new(None),
            cluster,
            origin: None,
            heirs: Generations::new(),
        })))
    }

    /// Refuses new operations of all handles, for a node that was killed or inherited.
    pub fn mark_closed(&self) {
        self.0.scope.begin_close();
    }

    /// Whether the store is a client of other nodes.
    #[must_use]
    pub fn is_client(&self) -> bool {
        matches!(self.0.opened, Some(Opened::Client(_)))
    }

    /// Whether the store is a node that hands over or archives its data when it closes.
    #[must_use]
    pub fn saves_at_close(&self) -> bool {
        self.0
            .store()
            .is_ok_and(|store| driver_of(store).settings().saves_at_close())
    }

    /// The node's stable id; `None` for a client.
    #[must_use]
    pub fn node_id(&self) -> Option<String> {
        match &self.0.opened {
            Some(Opened::Node(node, _)) => Some(node.id().to_string()),
            Some(Opened::Attached(attached, _)) => attached.node_id(),
            _ => None,
        }
    }

    /// The node's listen address; `None` for a client or a node without a port.
    #[must_use]
    pub fn address(&self) -> Option<String> {
        match &self.0.opened {
            Some(Opened::Node(node, _)) => node.address().map(str::to_owned),
            Some(Opened::Attached(attached, _)) => attached.address(),
            _ => None,
        }
    }

    /// The address of the node's web page; `None` if it is disabled.
    #[must_use]
    pub fn page(&self) -> Option<String> {
        match &self.0.opened {
            Some(Opened::Node(_, ports)) => {
                ports.page.as_ref().map(|page| page.address().to_owned())
            }
            Some(Opened::Attached(_, ports)) => ports
                .lock()
                .page
                .as_ref()
                .map(|page| page.address().to_owned()),
            _ => None,
        }
    }

    /// Returns a bucket by name; `None` is the default bucket. Whether it exists is checked by each
    /// operation.
    ///
    /// # Errors
    /// `Closed`, `Forked`, `InvalidArgument` for an empty name.
    pub fn bucket(&self, name: Option<&str>) -> Result<BucketHandle> {
        let store = self.checked()?;
        let name = name.unwrap_or(BUCKET_DEFAULT);
        if name.is_empty() {
            return Err(Error::invalid(
                "the bucket's name is empty: give a name, such as \"default\"",
            ));
        }
        Ok(BucketHandle::new(&self.0, store.bucket(name)))
    }

    /// Checks that the store is open, and belongs to this process.
    ///
    /// # Errors
    /// `Closed`, `Forked`.
    pub fn check(&self) -> Result<()> {
        self.0.scope.check()
    }

    /// Waits until the store can serve operations, by default for up to a minute.
    pub fn ready(&self, timeout: Option<Duration>) -> Op<()> {
        match self.checked() {
            Ok(store) => Op::boxed(&self.0.scope, Kind::Read, store.ready(timeout)),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Closes the store. New operations fail at once, or after its claimed jobs have ended.
    /// Running ones may finish within the timeout; then they
    /// fail with `Closed`. The default timeout comes from the settings. Idempotent.
    pub fn close(&self, timeout: Option<Duration>) -> Op<()> {
        if let Err(error) = self.0.scope.check_process() {
            return Op::ready(Err(error));
        }
        // Work under a claim or a lock may still need the store, which then stays open until `drain` has returned.
        if !self.0.store().is_ok_and(Store::begin_close) {
            self.0.scope.begin_close();
        }
        let inner = Arc::clone(&self.0);
        Op::new(&self.0.scope, Kind::Lifecycle, async move {
            let store = inner.store()?;
            let half = Duration::from_millis(driver_of(store).settings().timeouts.close_ms / 2);
            let time_left = match (timeout, crate::workers::deadline()) {
                // The time of the jobs has begun with SIGTERM.
                (None, Some(deadline)) => deadline.limit(store.drain(None)).await.unwrap_or(half),
                _ => store.drain(timeout).await,
            };
            inner.scope.begin_close();
            let closed = store.close_now(time_left).await;
            exit::forget(&inner.scope);
            inner.scope.end().await;
            closed
        })
    }

    /// Takes the result of a close that has no caller. If an archive lacks writes, the exit code will say so.
    pub fn note_close(&self, closed: Result<()>) {
        if let Ok(store) = self.0.store() {
            exit::note_close(store, closed);
        }
    }

    /// Runs the remaining callbacks and stops the library's callback thread. Call it after `close`.
    pub fn end_delivery(&self) {
        if !self.0.scope.is_forked() {
            self.0.scope.end_delivery();
        }
    }

    /// Whether both handles refer to the same store.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether `close` has finished.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.scope.has_ended()
    }

    /// Whether `close` was called.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.scope.is_closed()
    }

    /// Runs an admin command: JSON in, JSON out.
    pub fn admin(&self, command: &str, json: &str) -> Op<String> {
        let is_remote = match &self.0.opened {
            Some(Opened::Attached(attached, _)) => attached.node().is_none(),
            _ => self.is_client(),
        };
        match self.checked() {
            Ok(store) => admin::run(&self.0.scope, store.clone(), is_remote, command, json),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Starts the task of an admin command, with JSON arguments.
    pub fn start_task(&self, command: &str, json: &str) -> Op<TaskHandle> {
        TaskHandle::start(&self.0, command, json)
    }

    /// Metrics: counters and gauges by name.
    ///
    /// # Errors
    /// `Closed`, `Forked`.
    pub fn metrics(&self) -> Result<BTreeMap<String, f64>> {
        Ok(self.checked()?.metrics())
    }

    /// The store's own completion queue with a file descriptor, created on first use.
    ///
    /// # Errors
    /// `Closed`, `Forked`, `Io` if no file descriptor is available.
    pub fn queue(&self) -> Result<Arc<Queue>> {
        self.0.scope.check()?;
        let mut queue = self.0.queue.lock();
        match &*queue {
            Some(made) => Ok(Arc::clone(made)),
            None => Ok(Arc::clone(queue.insert(Queue::new(Wake::EventFd)?))),
        }
    }

    /// The queue whose completions run one at a time on a thread of the library.
    ///
    /// # Errors
    /// `Closed`, `Forked`, `Io` if the thread cannot be started.
    pub fn delivery(&self) -> Result<Arc<Queue>> {
        self.0.scope.check()?;
        self.0.scope.delivery()
    }

    fn checked(&self) -> Result<&Store> {
        self.0.scope.check()?;
        self.0.store()
    }
}
