//! One node for several processes, such as the workers of a forking server. The first process that opens the
//! data directory runs the node. The others are its clients, over a socket in the directory. If the node's
//! process ends, another one takes over.

mod last_settings;
mod place;
mod presence;
mod socket;
mod succession;
mod visit;

pub use last_settings::LastSettings;
pub(crate) use presence::Presence;
pub use visit::Visitor;
pub(crate) use visit::{dismiss_visitor, engine_after_visitors};

pub use socket::socket_in;

use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use self::place::Place;
use crate::Node;
use crate::lifecycle::refuse_servers;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_base::watched::Watched;
use ringkeep_store::remote::Client;
use ringkeep_store::{Defaults, Driver, Store, Succession, Target, driver_of};

/// A file that exists while the process of the node has a Redis port.
const REDIS_PORT: &str = "attach.redis";
/// Pause between attempts to find or become the node. Short, so that a takeover takes far less than a second.
const PAUSE: Duration = Duration::from_millis(10);
/// Pause after a failure that a quick retry does not fix, such as a full disk or a port in use.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);
/// Time limit for the node's answer to a check that it is there.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the process of an ephemeral node waits for the others to end, before it leaves the node to them.
const OTHERS_END_TIME: Duration = Duration::from_secs(1);

/// Opens the node, in the process that takes over.
pub type OpenNode = Arc<dyn Fn(Settings, Env) -> BoxFuture<'static, Result<Node>> + Send + Sync>;

/// The store of one of several processes that share a data directory: the node itself, or a client of the
/// process that runs it. Derefs to [`Store`], which has the operations.
///
/// If the node's process ends, operations wait for the next node, within their own timeout. A write in progress to an
/// eventual bucket fails with `maybe_applied`.
#[derive(Clone, Debug)]
pub struct Attached {
    store: Store,
    core: Arc<AttachedCore>,
}

impl Attached {
    /// Opens the data directory, or connects to the process that has it open.
    ///
    /// # Errors
    /// The same as for `Node::open`. `Locked` if the process that has the directory lets no other attach within
    /// `timeout_ms`.
    pub fn open(settings: Settings, env: Env) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            // Otherwise this process could attach, but never take over.
            refuse_servers(&settings).map_err(|error| error.during("open"))?;
            Self::open_by(
                settings,
                env,
                Arc::new(|settings, env| Node::open(settings, env)),
                false,
            )
            .await
        })
    }

    /// Like `open`, with a custom function that opens the node. Each takeover attempt calls it again.
    /// A forked child does not keep an ephemeral node in the cluster: its parent may kill it without a signal.
    ///
    /// # Errors
    /// The same as for `open`.
    pub fn open_by(
        settings: Settings,
        env: Env,
        open: OpenNode,
        is_forked_child: bool,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let core =
                AttachedCore::new(settings, env, open).map_err(|error| error.during("open"))?;
            let entered = if is_forked_child {
                core.begin().await
            } else {
                core.enter().await
            };
            entered.map_err(|error| error.during("open"))?;
            let target = Target::Changing(Arc::clone(&core) as _);
            let driver = Driver::new(core.env.clone(), core.settings.clone(), target);
            Ok(Self {
                store: Store::over(driver, Defaults::default()),
                core,
            })
        })
    }

    /// The node, if it runs in this process. It then stays here.
    #[must_use]
    pub fn node(&self) -> Option<&Node> {
        self.core.node.get()
    }

    /// The node's stable id, whichever process runs it. `None` while there is no node.
    #[must_use]
    pub fn node_id(&self) -> Option<String> {
        let here = self.node().map(super::Node::id);
        here.or_else(|| {
            self.core
                .client
                .relay()
                .map(|hello| hello.id)
                .filter(|id| !id.is_empty())
        })
    }

    /// The node's address for other nodes. `None` if it has no port, or while there is no node.
    #[must_use]
    pub fn address(&self) -> Option<String> {
        match self.node() {
            Some(node) => node.address().map(str::to_owned),
            None => self
                .core
                .client
                .relay()
                .map(|hello| hello.address)
                .filter(|address| !address.is_empty()),
        }
    }

    /// Notes that this process is about to end. Returns whether all others that share an ephemeral node are, too.
    #[must_use]
    pub fn withdraw(&self) -> bool {
        self.core
            .presence
            .lock()
            .as_ref()
            .is_some_and(Presence::is_last)
    }

    /// Keeps the other processes from taking the node over until this one has ended. They would join the cluster again.
    pub fn forbid_takeover(&self) {
        presence::announce_end(self.core.directory());
    }

    /// Checks that the path still leads to the data directory that this store has opened.
    ///
    /// # Errors
    /// `Io` if that was deleted or moved.
    pub fn check_directory(&self) -> Result<()> {
        self.core.check_directory()
    }

    /// The store.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }
}

impl Deref for Attached {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

struct AttachedCore {
    env: Env,
    settings: Settings,
    last_settings: LastSettings,
    socket: String,
    place: Place,
    open: OpenNode,
    client: Client,
    node: OnceLock<Node>,
    /// Whether this process knows of a running node.
    found: Watched<bool>,
    /// Why this process could not become the node when there was none.
    failed: Mutex<Option<Error>>,
    /// Held while this process tries to become the node.
    turn: tokio::sync::Mutex<()>,
    closed: AtomicBool,
    /// Set if the node is ephemeral.
    presence: Mutex<Option<Presence>>,
}

impl std::fmt::Debug for AttachedCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AttachedCore")
            .field("socket", &self.socket)
            .finish_non_exhaustive()
    }
}

/// Whether another process may run the node: it has the directory or the node's port, or is this one's parent.
fn is_elsewhere(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Locked | ErrorKind::Forked) || error.is_taken()
}

/// Gives an error what another one knows about the outcome of its operation.
fn in_place_of(former: &Error, error: Error) -> Error {
    error
        .maybe_applied_if(former.maybe_applied())
        .with_request(former.request().map(str::to_owned))
}

fn directory_of(socket: &str) -> &Path {
    Path::new(socket).parent().unwrap_or(Path::new(""))
}

impl AttachedCore {
    fn new(settings: Settings, env: Env, open: OpenNode) -> Result<Arc<Self>> {
        let settings = Settings {
            attach: true,
            ..settings.with_absolute_paths()
        };
        // Validated with `attach` for its rules. The node itself is opened without it.
        settings.validate()?;
        let socket = socket_in(settings.path.as_deref().unwrap_or(Path::new("")))?;
        let last_settings = LastSettings::new(directory_of(&socket), &settings);
        let settings = Settings {
            attach: false,
            ..settings
        };
        let client = Client::at_socket(
            &socket,
            settings.clone(),
            Env::system(env.handle().clone())?,
        )?;
        Ok(Arc::new(Self {
            env,
            settings,
            last_settings,
            socket,
            place: Place::default(),
            open,
            client,
            node: OnceLock::new(),
            found: Watched::new(false),
            failed: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            closed: AtomicBool::new(false),
            presence: Mutex::default(),
        }))
    }

    fn directory(&self) -> &Path {
        directory_of(&self.socket)
    }

    fn check_directory(&self) -> Result<()> {
        self.place.check(self.directory())
    }

    /// Like `begin`. If the node is ephemeral, this process also counts as one of those that keep it in the cluster.
    async fn enter(self: &Arc<Self>) -> Result<()> {
        if !self.settings.ephemeral {
            return self.begin().await;
        }
        // Before `begin` if possible, so that the node does not leave in between. A new directory must stay empty.
        let directory = self.directory();
        if Path::new(&self.socket).exists() {
            self.become_present(directory).await?;
        }
        self.begin().await?;
        if self.lacks_settings() {
            // The others must not leave the handover to this process.
            self.presence.lock().take();
            return Ok(());
        }
        self.become_present(directory)
            .await
            .inspect_err(|_| self.abandon())
    }

    async fn become_present(&self, directory: &Path) -> Result<()> {
        let deadline = self.env.deadline(self.settings.timeout());
        while self.presence.lock().is_none() {
            match Presence::enter(directory)? {
                None if deadline.passed() => {
                    return Err(Error::new(
                        ErrorKind::Locked,
                        "another process is still closing this directory: try again when it has ended",
                    ));
                }
                None => self.env.sleep(PAUSE).await,
                presence => *self.presence.lock() = presence,
            }
        }
        Ok(())
    }

    /// Ends this process's presence, and returns it if it was the last. The process of the node first waits for the
    /// others: workers end together, and a takeover would cost the handover seconds.
    async fn outlast_others(&self, time: Duration) -> Option<Presence> {
        let presence = self.presence.lock().take()?;
        let deadline = self.env.deadline(time);
        while !presence.is_last() {
            if self.node.get().is_none() || deadline.passed() {
                return None;
            }
            presence.resume();
            self.env.sleep(PAUSE).await;
        }
        Some(presence)
    }

    /// Closes the node if it runs here. The last process of an ephemeral node also lets it leave the cluster. It
    /// takes the node over for that, if another process has just closed it. If a new process attaches meanwhile,
    /// the node stays.
    async fn close_node(&self, timeout: Duration) -> Result<()> {
        let deadline = self.env.deadline(timeout);
        let last = self.outlast_others(OTHERS_END_TIME.min(timeout / 8)).await;
        let mut node = self.node.get().cloned();
        while node.is_none() && last.is_some() && !deadline.passed() {
            self.check_directory()?;
            self.last_settings.check_takeover()?;
            match (self.open)(
                self.settings.clone(),
                Env::system(self.env.handle().clone())?,
            )
            .await
            {
                Ok(opened) => {
                    opened.incarnations.presence.lock().take();
                    node = Some(opened);
                }
                Err(error) if is_elsewhere(&error) => self.env.sleep(PAUSE).await,
                Err(error) => return Err(error),
            }
        }
        let Some(node) = node else {
            if last.is_some() {
                let text = "a process without the setting ephemeral runs this node, so it has not handed over its data: \
                    end that process, and start the application again";
                return Err(Error::new(ErrorKind::Locked, text));
            }
            return self.check_archive();
        };
        let env = node.env().clone();
        // This future ends when another process attaches. The node then gives up leaving.
        let leaves = last.map(|last| -> BoxFuture<'static, ()> {
            Box::pin(async move {
                while last.is_last() {
                    env.sleep(PAUSE * 5).await;
                }
            })
        });
        Arc::clone(&node.incarnations)
            .shut_down(deadline.remaining(), leaves)
            .await
    }

    /// Becomes the node, or finds it.
    async fn begin(self: &Arc<Self>) -> Result<()> {
        let deadline = self.env.deadline(self.settings.timeout());
        loop {
            match self.take_over().await {
                Ok(()) => {
                    self.place.enter(self.directory());
                    return Ok(());
                }
                Err(error) if !is_elsewhere(&error) && !self.lacks_settings() => return Err(error),
                Err(_) if self.client_answers().await => match self.last_settings.check_seeds() {
                    Ok(()) => {
                        self.place.enter(self.directory());
                        self.warn_of_other_settings();
                        self.env.spawn(Arc::clone(self).stand_by());
                        return Ok(());
                    }
                    Err(error) if deadline.passed() => return Err(error),
                    // That process may be about to end, as in a reload.
                    Err(_) => self.env.sleep(FAILURE_PAUSE).await,
                },
                Err(error)
                    if deadline.passed()
                        && (error.is_taken() || error.kind() != ErrorKind::Locked) =>
                {
                    return Err(error);
                }
                Err(error) if deadline.passed() => {
                    let text = format!(
                        "{}; that process does not answer: it is paused, or still starts or closes",
                        error.message()
                    );
                    return Err(
                        Error::new(ErrorKind::Locked, text).with_detail(error.detail().clone())
                    );
                }
                // Another program may have the port. Pause longer, because each attempt opens the directory.
                Err(error) => {
                    self.env
                        .sleep(if error.is_taken() {
                            FAILURE_PAUSE
                        } else {
                            PAUSE
                        })
                        .await;
                }
            }
        }
    }

    /// The settings of this process that have no effect, because another one runs the node.
    fn other_settings(&self) -> impl Iterator<Item = Error> {
        let checks = [LastSettings::check_archive, LastSettings::check_durability];
        let checks = checks.into_iter().filter(|_| self.node.get().is_none());
        checks.filter_map(|check| check(&self.last_settings).err())
    }

    fn warn_of_other_settings(&self) {
        for error in self.other_settings() {
            crate::notice::warn(error.message());
        }
    }

    /// Whether this process can only be a client of the node.
    fn lacks_settings(&self) -> bool {
        self.last_settings.check_takeover().is_err()
    }

    /// Takes over from the process to which this one has attached.
    async fn succeed(&self) -> Result<()> {
        self.take_over().await?;
        // This process has no presence yet if it has lacked a setting that the directory has since given up.
        if self.settings.ephemeral
            && !self.closed()
            && let Err(error) = self.become_present(self.directory()).await
        {
            tracing::warn!(%error, "this process will not hand over the data of its node");
        }
        Ok(())
    }

    /// Opens the node here, unless another process runs it.
    async fn take_over(&self) -> Result<()> {
        let _turn = self.turn.lock().await;
        self.check_open()?;
        self.check_directory()?;
        // See `forbid_takeover`.
        if presence::is_ending(self.directory()) {
            return Err(Error::new(
                ErrorKind::Locked,
                "process 1 of this container is ending",
            ));
        }
        self.last_settings.check_takeover()?;
        let env = Env::system(self.env.handle().clone())?;
        let node = (self.open)(self.settings.clone(), env).await?;
        // The presence of this process counts instead.
        node.incarnations.presence.lock().take();
        // If the directory was deleted meanwhile, the node has created a new store.
        let served = match self.check_open().and_then(|()| self.check_directory()) {
            Ok(()) => node.incarnations.serve_at_socket(&self.socket).await,
            closed => closed,
        };
        if let Err(error) = served {
            // Return the error that prevented the takeover, not one of closing.
            let _closed = Arc::clone(&node.incarnations)
                .shut_down(PROBE_TIMEOUT, None)
                .await;
            return Err(error);
        }
        self.note_redis_port();
        // Set only once: no takeover follows a successful one.
        let _first = self.node.set(node);
        self.found.replace(true);
        Ok(())
    }

    /// Warns if the last process of the node had a Redis port, and this one has none.
    fn note_redis_port(&self) {
        let path = self.directory().join(REDIS_PORT);
        if self.settings.redis.listen.is_some() {
            let _only_for_the_warning = std::fs::write(path, "");
        } else if std::fs::remove_file(path).is_ok() {
            crate::notice::warn(
                "the Redis port is closed, because this process runs the node now: give the option redis to all processes",
            );
        }
    }

    /// Whether another process runs the node. If so, this also fetches the topology and sets `found`.
    async fn client_answers(&self) -> bool {
        let answered = driver_of(&self.client)
            .status(self.env.deadline(PROBE_TIMEOUT))
            .await
            .is_ok();
        if answered {
            // Without a cluster, the node has no topology yet. `ready` waits for it.
            let _met = self.meet(self.env.deadline(PROBE_TIMEOUT)).await;
            self.found.replace(true);
        }
        answered
    }

    /// Runs while this process is a client. Tries to take over when the node's process ends.
    async fn stand_by(self: Arc<Self>) {
        while !self.closed() {
            tokio::select! {
                biased;
                () = self.client.env().stopping() => return,
                () = self.client.lost() => {}
                () = self.client.follow() => {}
            }
            self.found.replace(false);
            while !self.closed() {
                let Err(error) = self.succeed().await else {
                    tracing::info!(
                        socket = self.socket,
                        "the process that ran the node has ended; this process runs it now"
                    );
                    return;
                };
                if let Err(error) = self.check_directory() {
                    tracing::warn!(%error, "this process does not take the node over");
                    // The socket may belong to another store by now.
                    return driver_of(&self.client).abandon();
                }
                if self.client_answers().await {
                    self.warn_of_other_settings();
                    break;
                }
                match error.kind() {
                    ErrorKind::Locked => self.env.sleep(PAUSE).await,
                    _ => self.note_failure(error).await,
                }
            }
        }
    }

    /// Logs a failed takeover once per reason, then waits longer before the next attempt.
    async fn note_failure(&self, error: Error) {
        let before = self.failed.lock().replace(error.clone());
        if before.is_none_or(|before| before.message() != error.message()) {
            tracing::warn!(%error, "no process runs the node, and this process cannot take it over");
        }
        self.env.sleep(FAILURE_PAUSE).await;
    }

    fn closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    fn check_open(&self) -> Result<()> {
        if self.closed() {
            Err(Error::new(
                ErrorKind::Closed,
                "the store was closed: open it again",
            ))
        } else {
            Ok(())
        }
    }

    /// Fetches the topology that requests need, if this client has none yet.
    async fn meet(&self, deadline: Deadline) -> Result<()> {
        if self.node.get().is_some() || self.client.topology().is_some() {
            return Ok(());
        }
        driver_of(&self.client).refresh(deadline).await
    }

    /// Adds to an error why there is no node.
    fn explain(&self, error: Error) -> Error {
        let failed = self.failed.lock().clone();
        match failed {
            Some(reason) if !self.found.get() => {
                let text = format!(
                    "{}; no process could open the node again: {reason}",
                    error.message()
                );
                in_place_of(&error, Error::new(error.kind(), text))
            }
            _ => error,
        }
    }
}
