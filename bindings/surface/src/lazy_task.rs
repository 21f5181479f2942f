//! A task that the runtime gets only at its first wake-up. An operation that has sent its request from the caller's
//! thread then wakes no other thread before the answer arrives.

use std::fmt;
use std::sync::Arc;
use std::task::Wake;

use ringkeep_base::env::BoxFuture;
use ringkeep_base::sync::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// The waker of an operation's first poll, and the handle that cancels it.
pub(crate) struct LazyTask {
    runtime: Handle,
    state: Mutex<State>,
}

/// In the first three states, the caller's thread still has the future.
enum State {
    New,
    Woken,
    Canceled,
    Waiting(BoxFuture<'static, ()>),
    Spawned(AbortHandle),
}

impl fmt::Debug for LazyTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LazyTask")
    }
}

impl LazyTask {
    pub(crate) fn new(runtime: &Handle) -> Arc<Self> {
        Arc::new(Self {
            runtime: runtime.clone(),
            state: Mutex::new(State::New),
        })
    }

    /// A task that runs as soon as it has its future.
    pub(crate) fn woken(runtime: &Handle) -> Arc<Self> {
        let task = Self::new(runtime);
        task.wake_by_ref();
        task
    }

    /// Takes the future over from the caller's thread.
    pub(crate) fn start(&self, future: BoxFuture<'static, ()>) {
        let mut state = self.state.lock();
        if let State::New = *state {
            *state = State::Waiting(future);
            return;
        }
        let spawned = self.runtime.spawn(future).abort_handle();
        if let State::Canceled = *state {
            spawned.abort();
        }
        *state = State::Spawned(spawned);
    }

    /// Lets the runtime drop the future.
    pub(crate) fn cancel(&self) {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Canceled) {
            State::New | State::Woken | State::Canceled => {}
            State::Waiting(future) => self.runtime.spawn(future).abort(),
            State::Spawned(spawned) => spawned.abort(),
        }
    }
}

impl Wake for LazyTask {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.state.lock();
        *state = match std::mem::replace(&mut *state, State::Woken) {
            State::New => State::Woken,
            State::Waiting(future) => State::Spawned(self.runtime.spawn(future).abort_handle()),
            unchanged => unchanged,
        };
    }
}
