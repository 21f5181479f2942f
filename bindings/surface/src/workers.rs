//! Counts the jobs that the worker loops of this process wait for or run. At SIGTERM, the loops end, and the process
//! waits for those jobs. A forked child has its own count.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ringkeep_base::Result;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::latch::Latch;
use ringkeep_base::sync::Mutex;
use ringkeep_host::Generations;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

static WORKERS: Generations<Arc<Workers>> = Generations::new();

#[derive(Default, Debug)]
struct Workers {
    jobs: AtomicUsize,
    stopping: Latch,
    /// The clock of the first store that had a worker.
    env: std::sync::OnceLock<Env>,
    /// When the time of the jobs is over. `None` unless the stop has found any.
    deadline: Mutex<Option<Deadline>>,
}

fn workers() -> Result<Arc<Workers>> {
    WORKERS
        .get_or_make(|| Ok(Arc::default()), drop)
        .map(Arc::clone)
}

/// Counts one job, from the wait for it until its end.
#[derive(Debug)]
pub(crate) struct Working(Arc<Workers>);

impl Working {
    pub(crate) fn begin(env: &Env) -> Result<Self> {
        let workers = workers()?;
        workers.env.get_or_init(|| env.clone());
        workers.jobs.fetch_add(1, Ordering::SeqCst);
        Ok(Self(workers))
    }

    /// Set once the worker must claim no more.
    pub(crate) fn stopping(&self) -> &Latch {
        &self.0.stopping
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        self.0.jobs.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Ends the loops, and gives their jobs this time.
pub(crate) fn stop(time: Duration) {
    let Ok(workers) = workers() else { return };
    let mut deadline = workers.deadline.lock();
    let count = || workers.jobs.load(Ordering::SeqCst);
    let before = count();
    workers.stopping.set();
    if deadline.is_none() && before + count() > 0 {
        *deadline = workers.env.get().map(|env| env.deadline(time));
    }
}

/// When the time of the jobs is over, if the termination of this process has stopped a worker.
pub(crate) fn deadline() -> Option<Deadline> {
    *WORKERS.get()?.deadline.lock()
}

/// Whether the termination of this process has stopped a worker.
#[must_use]
pub fn were_stopped() -> bool {
    deadline().is_some()
}

/// Whether a job of a stopped worker still runs, and has time left.
#[must_use]
pub fn are_finishing() -> bool {
    WORKERS.get().is_some_and(|workers| {
        let has_time = workers
            .deadline
            .lock()
            .is_some_and(|deadline| !deadline.passed());
        has_time && workers.jobs.load(Ordering::SeqCst) > 0
    })
}

/// Blocks while the workers [`are_finishing`].
pub fn wait() {
    while are_finishing() {
        std::thread::park_timeout(POLL_INTERVAL);
    }
}
