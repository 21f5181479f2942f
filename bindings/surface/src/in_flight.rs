//! Tracks the operations that run on the runtime, so that closing a store or a queue can cancel them and wait
//! for their end.

use std::sync::Arc;

use ringkeep_base::sync::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::lazy_task::LazyTask;

/// The running operations of one store or one queue.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    state: Mutex<State>,
    idle: Condvar,
    idle_for_tasks: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// An operation has no task during its first poll.
    entries: Vec<Option<Arc<LazyTask>>>,
    /// The indexes of the unused entries.
    free: Vec<usize>,
}

impl State {
    fn entry(&mut self, id: usize) -> &mut Option<Arc<LazyTask>> {
        self.entries
            .get_mut(id)
            .expect("`begin` has returned the id")
    }

    fn is_idle(&self) -> bool {
        self.free.len() == self.entries.len()
    }
}

impl InFlight {
    /// Reserves an entry before the task starts, so that a task that ends at once finds it.
    pub(crate) fn begin(&self, task: Option<&Arc<LazyTask>>) -> usize {
        let mut state = self.state.lock();
        let Some(id) = state.free.pop() else {
            state.entries.push(task.cloned());
            return state.entries.len() - 1;
        };
        *state.entry(id) = task.cloned();
        id
    }

    /// Removes an operation whose task has ended and whose completion is queued.
    pub(crate) fn remove(&self, id: usize) {
        let mut state = self.state.lock();
        *state.entry(id) = None;
        state.free.push(id);
        if state.is_idle() {
            self.idle.notify_all();
            self.idle_for_tasks.notify_waiters();
        }
    }

    /// Cancels all running operations.
    pub(crate) fn cancel(&self) {
        // Collect first, abort without the lock: an aborted task calls `remove`, which takes it.
        let open: Vec<_> = self
            .state
            .lock()
            .entries
            .iter()
            .flatten()
            .cloned()
            .collect();
        for task in open {
            task.cancel();
        }
    }

    /// Blocks this thread until no operation is running.
    pub(crate) fn wait(&self) {
        let mut state = self.state.lock();
        while !state.is_idle() {
            state = self.idle.wait(state);
        }
    }

    /// Waits until no operation is running.
    pub(crate) async fn settled(&self) {
        loop {
            let idle = self.idle_for_tasks.notified();
            let mut idle = std::pin::pin!(idle);
            idle.as_mut().enable();
            if self.state.lock().is_idle() {
                return;
            }
            idle.await;
        }
    }
}
