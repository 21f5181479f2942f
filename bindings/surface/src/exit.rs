//! Closes nodes when the process ends, so that they hand over or archive their data. This includes
//! nodes that were dropped and are still closing. A forked child never closes those of its parent.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use crate::generations::Generations;
use ringkeep::{AdminOperation, Attached};
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Error, Result};
use ringkeep_platform::sigterm;
use ringkeep_store::{Store, driver_of};

use crate::scope::Scope;
use crate::store::Opened;
use crate::workers;

/// How long the exit waits beyond `timeouts.close_ms`. A close never ends if a signal handler has called `exit` on
/// one of the threads that it needs.
const CLOSE_MARGIN: Duration = Duration::from_secs(10);
/// How long an application may take to close its store after SIGTERM, before the node leaves by itself.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// Pause between such attempts to leave.
const LEAVE_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a success. A process that takes the node over joins again, and must leave during its probation.
const REJOIN_INTERVAL: Duration = Duration::from_secs(3);
/// How long the last message may take. Nobody may be reading the stream.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// The time for running jobs after SIGTERM, if no node has data to save. Most platforms kill a process after 30 s.
const JOB_TIME: Duration = Duration::from_secs(25);

#[derive(Clone)]
struct Remembered {
    scope: Arc<Scope>,
    store: Store,
    attached: Option<Attached>,
    /// Whether `from_env` has not returned it yet.
    is_starting: bool,
}

impl Remembered {
    fn close_timeout(&self) -> Duration {
        Duration::from_millis(driver_of(&self.store).settings().timeouts.close_ms)
    }

    /// Only such a node leaves its cluster when the process ends.
    fn is_ephemeral(&self) -> bool {
        driver_of(&self.store).settings().ephemeral
    }

    fn has_archive(&self) -> bool {
        driver_of(&self.store).settings().archive.is_some()
    }

    /// Notes that this process is about to end. Returns whether another one keeps the node in the cluster.
    fn withdraw_and_check_shared(&self) -> bool {
        self.attached
            .as_ref()
            .is_some_and(|attached| !attached.withdraw())
    }

    /// Lets the node leave, whichever process runs it. It then forwards the application's requests.
    async fn leave(&self) -> Result<()> {
        let node_id = self.attached.as_ref().and_then(Attached::node_id);
        let task = self
            .store
            .start_task(AdminOperation::Leave { node_id })
            .await?;
        task.wait(Some(self.close_timeout())).await
    }

    /// Hands over while the application is still draining. It may wait for a stream until the platform kills it.
    async fn leave_unless_closed(self) {
        self.store.env().sleep(DRAIN_TIME).await;
        if self.is_starting {
            // This ends the wait of `from_env`.
            let _logged = self.close().await;
            return;
        }
        while self.is_ephemeral() && !self.scope.is_closed() {
            let has_left =
                (is_process_1() || !self.withdraw_and_check_shared()) && self.leave().await.is_ok();
            self.store
                .env()
                .sleep(if has_left {
                    REJOIN_INTERVAL
                } else {
                    LEAVE_INTERVAL
                })
                .await;
        }
    }

    async fn close(self) -> Result<()> {
        if is_process_1()
            && self.is_ephemeral()
            && self.withdraw_and_check_shared()
            && let Some(attached) = &self.attached
        {
            attached.forbid_takeover();
            let _left = self.leave().await;
        }
        let closed = self.store.close_now(self.close_timeout()).await;
        forget(&self.scope);
        closed
    }
}

/// Whether the end of this process kills all others of its container.
fn is_process_1() -> bool {
    std::process::id() == 1
}

type Nodes = Mutex<Vec<Remembered>>;

static NODES: Generations<Nodes> = Generations::new();
static IS_TERMINATING: AtomicBool = AtomicBool::new(false);
static HAS_EXIT_HOOK: AtomicBool = AtomicBool::new(false);
/// The first close that could not write its archive, and had no caller. A later store may not have those writes.
static FAILURE: Generations<OnceLock<String>> = Generations::new();

fn failure() -> Option<&'static str> {
    FAILURE.get()?.get().map(String::as_str)
}

/// For C, and for hosts that skip the exit hooks of their language, such as the main process of uWSGI.
extern "C" fn close_at_exit() {
    let _logged = std::panic::catch_unwind(close_saving);
}

/// Whether this process has a node that must be closed before it ends, or whose close has failed.
#[must_use]
pub fn has_unsaved_nodes() -> bool {
    NODES.get().is_some_and(|nodes| !nodes.lock().is_empty()) || failure().is_some()
}

/// Remembers a store until [`forget`], if it saves its data when it closes.
pub(crate) fn remember(scope: &Arc<Scope>, opened: &Opened, is_starting: bool) {
    let store = opened.store();
    let attached = if let Opened::Attached(attached, _) = opened {
        Some(attached.clone())
    } else {
        None
    };
    forget(scope);
    if driver_of(store).settings().saves_at_close()
        && let Ok(nodes) = NODES.get_or_make(|| Ok(Nodes::default()), drop)
    {
        if !HAS_EXIT_HOOK.swap(true, Ordering::AcqRel) {
            sigterm::at_exit(close_at_exit);
        }
        nodes.lock().push(Remembered {
            scope: Arc::clone(scope),
            store: store.clone(),
            attached,
            is_starting,
        });
    }
}

/// Waits as `from_env` does. A node whose wait is interrupted stops, but stays a member: gunicorn aborts a worker after
/// 30 seconds, and the next one continues its copy.
pub(crate) async fn wait_until_ready(scope: &Arc<Scope>, opened: &Opened) -> Result<()> {
    /// Stops the store unless it was taken out.
    struct Waiting<'a> {
        scope: &'a Arc<Scope>,
        store: Option<&'a Store>,
    }

    impl Drop for Waiting<'_> {
        fn drop(&mut self) {
            if let Some(store) = self.store
                && !is_terminating()
            {
                forget(self.scope);
                driver_of(store).abandon();
            }
        }
    }

    remember(scope, opened, true);
    let store = opened.store();
    let mut waiting = Waiting {
        scope,
        store: Some(store),
    };
    store.ready_once().await?;
    waiting.store.take();
    Ok(())
}

/// Notes that the platform ends this process. Its workers stop, and its nodes leave soon, also those that are still
/// starting.
pub fn begin_termination() {
    if IS_TERMINATING.swap(true, Ordering::AcqRel) {
        return;
    }
    stop_workers();
    let Some(nodes) = NODES.get() else { return };
    for node in nodes.lock().iter() {
        node.scope
            .handle()
            .spawn(node.clone().leave_unless_closed());
    }
}

/// Ends the worker loops of this process. Their jobs get half of the time in which its nodes must save their data.
pub fn stop_workers() {
    let shortest = NODES
        .get()
        .and_then(|nodes| nodes.lock().iter().map(Remembered::close_timeout).min());
    workers::stop(shortest.map_or(JOB_TIME, |time| time / 2));
}

/// Whether [`begin_termination`] was called.
fn is_terminating() -> bool {
    IS_TERMINATING.load(Ordering::Acquire)
}

/// See [`StoreHandle::note_close`](crate::StoreHandle::note_close).
pub(crate) fn note_close(store: &Store, closed: Result<()>) {
    if let Err(error) = closed
        && driver_of(store).settings().archive.is_some()
        && let Ok(failure) = FAILURE.get_or_make(|| Ok(OnceLock::new()), drop)
    {
        failure.get_or_init(|| error.to_string());
    }
}

/// Forgets a store that has closed.
pub(crate) fn forget(scope: &Arc<Scope>) {
    if let Some(nodes) = NODES.get() {
        nodes.lock().retain(|node| !Arc::ptr_eq(&node.scope, scope));
    }
}

/// Closes all remembered nodes of this process at once, and waits for them. Returns whether all with an archive have
/// succeeded, also in earlier calls. The calling thread polls nothing: in `atexit`, its thread-local values are gone.
#[must_use]
pub fn close_saving() -> bool {
    let (closing, closed) = channel::<()>();
    // Their jobs then return without an attempt.
    for store in workers::unfinished() {
        if !driver_of(&store).settings().saves_at_close() {
            let close = store.close_now(DRAIN_TIME);
            let closing = closing.clone();
            store.env().handle().spawn(async move {
                let _at_worst_an_attempt = close.await;
                drop(closing);
            });
        }
    }
    let unsaved = Arc::new(AtomicUsize::new(0));
    let mut longest = Duration::ZERO;
    // They stay in the list, so that a second caller waits for them, too.
    let nodes = NODES
        .get()
        .map(|nodes| nodes.lock().clone())
        .unwrap_or_default();
    for node in nodes {
        if node.is_starting && !is_terminating() {
            continue;
        }
        longest = longest.max(node.close_timeout());
        node.scope.begin_close();
        let archives = usize::from(node.has_archive());
        unsaved.fetch_add(archives, Ordering::AcqRel);
        let closing = closing.clone();
        let unsaved = Arc::clone(&unsaved);
        node.scope.handle().clone().spawn(async move {
            let store = node.store.clone();
            note_close(&store, node.close().await);
            unsaved.fetch_sub(archives, Ordering::AcqRel);
            drop(closing);
        });
    }
    drop(closing);
    // Ends when the last sender is dropped.
    let _ended = closed.recv_timeout(longest + CLOSE_MARGIN);
    unsaved.load(Ordering::Acquire) == 0 && failure().is_none()
}

/// Lets SIGTERM and SIGINT close the nodes before they end the process, unless the application handles them. This is for
/// threads and forked children in which the language cannot.
///
/// # Errors
/// `Io` if no thread can start.
pub fn close_at_sigterm() -> Result<()> {
    sigterm::replace_default(terminate).map_err(|error| Error::io("a thread for SIGTERM", error))
}

/// Lets the process exit with 1 if an archive lacks writes. This does nothing on Windows.
pub fn fail_exit_unless_saved() {
    static HOOK: Once = Once::new();
    extern "C" fn check() {
        if matches!(std::panic::catch_unwind(close_saving), Ok(false)) {
            sigterm::exit_with(1);
        }
    }
    HOOK.call_once(|| sigterm::at_exit(check));
}

/// Waits for running jobs, closes the nodes, and ends the process as if by the signal. If an archive lacks writes, it
/// exits with 1.
pub fn terminate() {
    begin_termination();
    workers::wait();
    if close_saving() {
        sigterm::exit()
    }
    report_failure();
    sigterm::exit_with(1)
}

/// Writes to standard error, because the log needs the interpreter, which may be stuck.
fn report_failure() {
    let cause = failure().unwrap_or("the close has not ended in time");
    let line =
        format!("ERROR ringkeep: a close has failed, so the archive may lack writes: {cause}\n");
    let (writing, written) = channel::<()>();
    let _at_worst_silent = std::thread::Builder::new().spawn(move || {
        let _nobody_else_to_tell = std::io::stderr().write_all(line.as_bytes());
        drop(writing);
    });
    let _ended = written.recv_timeout(REPORT_TIME);
}
