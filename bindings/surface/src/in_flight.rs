//! Tracks the operations that run on the runtime, so that closing a store or a queue can cancel them and wait
//! for their end.

use std::collections::BTreeMap;

use ringkeep_base::sync::{Condvar, Mutex};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// The running operations of one store or one queue.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    state: Mutex<State>,
    idle: Condvar,
    idle_for_tasks: Notify,
}

#[derive(Debug, Default)]
struct State {
    next: u64,
    // `None` between the reservation and the start of the task.
    open: BTreeMap<u64, Option<AbortHandle>>,
}

impl InFlight {
    /// Reserves an entry before the task starts, so that a task that ends at once finds it.
    pub(crate) fn begin(&self) -> u64 {
        let mut state = self.state.lock();
        let id = state.next;
        state.next += 1;
        state.open.insert(id, None);
        id
    }

    /// Registers the task's abort handle. The task may have ended already.
    pub(crate) fn register(&self, id: u64, abort: AbortHandle) {
        if let Some(place) = self.state.lock().open.get_mut(&id) {
            *place = Some(abort);
        }
    }

    /// Removes an operation whose task has ended and whose completion is queued.
    pub(crate) fn remove(&self, id: u64) {
        let mut state = self.state.lock();
        state.open.remove(&id);
        if state.open.is_empty() {
            self.idle.notify_all();
            self.idle_for_tasks.notify_waiters();
        }
    }

    /// Cancels all running operations.
    pub(crate) fn cancel(&self) {
        // Collect first, abort without the lock: an aborted task calls `remove`, which takes it.
        let open: Vec<_> = self.state.lock().open.values().flatten().cloned().collect();
        for abort in open {
            abort.abort();
        }
    }

    /// Blocks this thread until no operation is running.
    pub(crate) fn wait(&self) {
        let mut state = self.state.lock();
        while !state.open.is_empty() {
            state = self.idle.wait(state);
        }
    }

    /// Waits until no operation is running.
    pub(crate) async fn settled(&self) {
        loop {
            let idle = self.idle_for_tasks.notified();
            let mut idle = std::pin::pin!(idle);
            idle.as_mut().enable();
            if self.state.lock().open.is_empty() {
                return;
            }
            idle.await;
        }
    }
}
