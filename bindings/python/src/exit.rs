//! Interpreter shutdown: closes open stores from `atexit`, while Python still runs. Afterwards no thread may
//! request the GIL, because Python would then terminate that thread inside native code.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{Error, ErrorKind, Result, StoreHandle, workers};

/// How long running operations may take at exit. Nodes that save their data have their configured time.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many milliseconds to wait for threads that need the GIL back. They notice the exit within 50 ms; the
/// rest is reserve for a loaded machine.
const THREAD_WAIT_MS: u32 = 1_000;

/// Python gets this time after SIGTERM to begin the close. Its own timer fires after three seconds.
const SIGTERM_PATIENCE: Duration = Duration::from_millis(3_750);

/// After its last job, Python first gives the process this time to end by itself.
const RETURN_TIME: Duration = Duration::from_secs(2);

/// The time between two looks at `HAS_CLOSED`.
const CLOSE_INTERVAL: Duration = Duration::from_millis(250);

/// Whether `close_all` has begun, and whether it has ended.
static EXITING: AtomicBool = AtomicBool::new(false);
static HAS_CLOSED: AtomicBool = AtomicBool::new(false);
/// The process in which `end_unless_python_does` runs. A forked child does not inherit its thread.
static WATCHED_PROCESS: AtomicU32 = AtomicU32::new(0);
/// The process in which `close_all` has failed.
static FAILED_PROCESS: AtomicU32 = AtomicU32::new(0);
static WAITING: AtomicUsize = AtomicUsize::new(0);
static NEXT: AtomicU64 = AtomicU64::new(0);
// Locked only while the GIL is held, and never across a release of it. So a fork always finds it unlocked.
static OPEN: Mutex<BTreeMap<u64, StoreHandle>> = Mutex::new(BTreeMap::new());

/// Registers a store to be closed at exit. Dropping this unregisters it.
pub(crate) struct Registered(u64);

impl Registered {
    pub(crate) fn new(store: &StoreHandle) -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        OPEN.lock().insert(number, store.clone());
        Self(number)
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let store = OPEN.lock().remove(&self.0);
        drop(store);
    }
}

/// Counts a thread that has released the GIL and will request it again.
pub(crate) struct Waiting(());

impl Waiting {
    /// Fails if the interpreter is exiting, because this thread might never get the GIL back.
    pub(crate) fn begin() -> Result<Self> {
        WAITING.fetch_add(1, Ordering::AcqRel);
        let waiting = Self(());
        check()?;
        Ok(waiting)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Installs the fork hooks. A child has none of the parent's threads, so it resets their count.
pub(crate) fn watch_forks() {
    extern "C" fn in_child() {
        WAITING.store(0, Ordering::Release);
    }
    ringkeep_surface::fork::watch();
    // Without this hook, a child only takes longer to exit.
    let _installed = ringkeep_platform::fork::on_fork(in_child);
}

/// Fails if the interpreter is exiting.
pub(crate) fn check() -> Result<()> {
    if EXITING.load(Ordering::Acquire) {
        return Err(Error::new(
            ErrorKind::Closed,
            "the interpreter is exiting: join threads that use the store before that",
        ));
    }
    Ok(())
}

/// Notes that the process ends because of SIGTERM. Returns whether that has stopped a worker.
#[pyfunction]
pub(crate) fn begin_termination() -> bool {
    ringkeep_surface::exit::begin_termination();
    workers::were_stopped()
}

/// Ends the worker loops of this process.
#[pyfunction]
pub(crate) fn stop_workers() {
    ringkeep_surface::exit::stop_workers();
}

/// Whether a job of such a worker still runs, and has time left.
#[pyfunction]
pub(crate) fn are_workers_finishing() -> bool {
    workers::are_finishing()
}

/// Hands over at SIGTERM even if Python is stuck. It runs the handler that `signal.signal` has just installed only in the
/// main thread, between two instructions. That thread may be in a long native call.
#[pyfunction]
pub(crate) fn watch_sigterm() -> PyResult<()> {
    Ok(ringkeep_platform::sigterm::follow_handler(
        end_unless_python_does,
    )?)
}

/// The same for a SIGTERM that has come already. `watch_sigterm` misses it if a server has had its own handler meanwhile.
#[pyfunction]
pub(crate) fn start_watchdog() -> PyResult<()> {
    let thread = std::thread::Builder::new().name("ringkeep-sigterm".to_owned());
    thread.spawn(|| {
        ringkeep_platform::signal::leave_to_application();
        end_unless_python_does();
    })?;
    Ok(())
}

/// Needs no GIL, which another thread may hold.
fn end_unless_python_does() {
    let process = std::process::id();
    if WATCHED_PROCESS.swap(process, Ordering::AcqRel) == process {
        return;
    }
    std::thread::park_timeout(SIGTERM_PATIENCE);
    if workers::were_stopped() {
        workers::wait();
        std::thread::park_timeout(RETURN_TIME + SIGTERM_PATIENCE);
    }
    if EXITING.load(Ordering::Acquire) {
        while !HAS_CLOSED.load(Ordering::Acquire) {
            std::thread::park_timeout(CLOSE_INTERVAL);
        }
        // For the remaining functions of `atexit`.
        std::thread::park_timeout(SIGTERM_PATIENCE);
    }
    ringkeep_surface::exit::terminate();
}

/// Hands over at SIGTERM without a handler in Python, which only the main thread can install.
#[pyfunction]
pub(crate) fn close_at_sigterm(py: Python<'_>) -> PyResult<()> {
    crate::call::or_raise(py, ringkeep_surface::exit::close_at_sigterm())
}

/// Lets the process exit with 1 once the interpreter has ended. No function of `atexit` can change the code.
#[expect(unsafe_code, reason = "PyO3 does not wrap Py_AtExit")]
fn fail_exit(_has_the_gil: Python<'_>) {
    extern "C" fn fail() {
        std::process::exit(1);
    }
    // SAFETY: the call only stores the pointer to a safe function, and this thread has the GIL.
    unsafe { pyo3::ffi::Py_AtExit(Some(fail)) };
}

/// Whether this process has a node that must be closed before it ends, or whose close has failed.
#[pyfunction]
pub(crate) fn has_unsaved_nodes() -> bool {
    ringkeep_surface::exit::has_unsaved_nodes()
}

/// Calls `os._exit`, which skips `fail_exit`. A signal could raise between two calls in Python, and prevent the exit.
#[pyfunction]
pub(crate) fn exit_through(exit: &Bound<'_, PyAny>, code: i32) -> PyResult<()> {
    let has_failed = FAILED_PROCESS.load(Ordering::Acquire) == std::process::id();
    exit.call1((if has_failed { 1 } else { code },))?;
    Ok(())
}

/// Closes all stores, because the process ends. If one with an archive fails, the exit code will be 1. The caller could
/// not see to that: a Ctrl-C during the close raises as soon as this returns.
#[pyfunction]
pub(crate) fn close_all(py: Python<'_>) {
    EXITING.store(true, Ordering::Release);
    let open = std::mem::take(&mut *OPEN.lock());
    let is_saved = py.detach(|| {
        let is_saved = ringkeep_surface::exit::close_saving();
        // All stores refuse new work before the first wait. Stores inherited through a fork only return an error.
        let closing: Vec<_> = open
            .values()
            .map(|store| store.close(Some(CLOSE_TIMEOUT)))
            .collect();
        for close in closing {
            // No caller is left to receive the error. The next open recovers from an incomplete flush.
            let _ignored = close.wait(|| Ok(()));
        }
        for _ in 0..THREAD_WAIT_MS {
            if WAITING.load(Ordering::Acquire) == 0 {
                break;
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
        drop(open);
        HAS_CLOSED.store(true, Ordering::Release);
        is_saved
    });
    if !is_saved {
        FAILED_PROCESS.store(std::process::id(), Ordering::Release);
        fail_exit(py);
    }
}
