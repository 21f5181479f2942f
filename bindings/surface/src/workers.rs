//! Counts the jobs that the worker loops of this process wait for or run. At SIGTERM, the loops end, and the process
//! waits for those jobs. A forked child has its own count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::generations::Generations;
use ringkeep_base::Result;
use ringkeep_base::env::Deadline;
use ringkeep_base::latch::Latch;
use ringkeep_base::sync::Mutex;
use ringkeep_store::Store;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

static WORKERS: Generations<Arc<Workers>> = Generations::new();

#[derive(Default, Debug)]
struct Workers {
    /// The store of each job, by a number.
    jobs: Mutex<BTreeMap<u64, Store>>,
    stopping: Latch,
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
pub(crate) struct Working {
    workers: Arc<Workers>,
    number: u64,
}

impl Working {
    pub(crate) fn begin(store: &Store) -> Result<Self> {
        let workers = workers()?;
        let mut jobs = workers.jobs.lock();
        let number = jobs.last_key_value().map_or(0, |(last, _)| last + 1);
        jobs.insert(number, store.clone());
        drop(jobs);
        Ok(Self { workers, number })
    }

    /// Set once the worker must claim no more.
    pub(crate) fn stopping(&self) -> &Latch {
        &self.workers.stopping
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        let _dropped_without_the_lock = self.workers.jobs.lock().remove(&self.number);
    }
}

/// Ends the loops, and gives their jobs this time.
pub(crate) fn stop(time: Duration) {
    let Ok(workers) = workers() else { return };
    let mut deadline = workers.deadline.lock();
    let jobs = workers.jobs.lock();
    if let Some(store) = jobs.values().next() {
        deadline.get_or_insert_with(|| store.env().deadline(time));
    }
    workers.stopping.set();
}

/// The stores of the jobs that stopped workers still run.
pub(crate) fn unfinished() -> Vec<Store> {
    let stopped = WORKERS.get().filter(|workers| workers.stopping.is_set());
    stopped
        .map(|workers| workers.jobs.lock().values().cloned().collect())
        .unwrap_or_default()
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
        has_time && !workers.jobs.lock().is_empty()
    })
}

/// Blocks while the workers [`are_finishing`].
pub fn wait() {
    while are_finishing() {
        std::thread::park_timeout(POLL_INTERVAL);
    }
}
