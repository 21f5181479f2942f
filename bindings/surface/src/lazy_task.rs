//! A task that the runtime gets only at its first wake-up. An operation that has sent its request from the caller's
//! thread then wakes no other thread before the answer arrives. Operations whose answers arrive together end in one task.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::task::Wake;
use std::task::{Context, Poll, Waker};

use ringkeep_base::env::BoxFuture;
use ringkeep_base::sync::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// The waker of an operation's first poll, and the handle that cancels it.
pub(crate) struct LazyTask {
    runner: Arc<Runner>,
    state: Mutex<State>,
}

/// In the first three states, the caller's thread or the runner has the future.
enum State {
    New,
    Woken,
    Canceled,
    Waiting(BoxFuture<'static, ()>),
    Spawned(AbortHandle, Weak<Resting>),
}

/// The future of a spawned task between its polls, where `cancel_now` can take it.
type Resting = Mutex<Option<BoxFuture<'static, ()>>>;

fn poll_resting(resting: &Resting, context: &mut Context<'_>) -> Poll<()> {
    let Some(mut future) = resting.lock().take() else {
        return Poll::Ready(());
    };
    let polled = future.as_mut().poll(context);
    if polled.is_pending() {
        *resting.lock() = Some(future);
    }
    polled
}

impl fmt::Debug for LazyTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LazyTask")
    }
}

impl LazyTask {
    pub(crate) fn new(runner: &Arc<Runner>) -> Arc<Self> {
        Arc::new(Self {
            runner: Arc::clone(runner),
            state: Mutex::new(State::New),
        })
    }

    /// A task that runs as soon as it has its future.
    pub(crate) fn woken(runner: &Arc<Runner>) -> Arc<Self> {
        let task = Self::new(runner);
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
        let resting = Arc::new(Mutex::new(Some(future)));
        let weak = Arc::downgrade(&resting);
        let polls = std::future::poll_fn(move |context| poll_resting(&resting, context));
        let spawned = self.runner.runtime.spawn(polls).abort_handle();
        if let State::Canceled = *state {
            spawned.abort();
        }
        *state = State::Spawned(spawned, weak);
    }

    /// Drops a waiting future on this thread, so that its call has left its queue before the caller makes the next.
    pub(crate) fn cancel_now(&self) {
        let _inside = self.runner.runtime.enter();
        let former = std::mem::replace(&mut *self.state.lock(), State::Canceled);
        if let State::Spawned(spawned, resting) = former {
            drop(resting.upgrade().and_then(|resting| resting.lock().take()));
            spawned.abort();
        }
    }

    /// Lets the runtime drop the future.
    pub(crate) fn cancel(&self) {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Canceled) {
            State::New | State::Woken | State::Canceled => {}
            State::Waiting(future) => self.runner.runtime.spawn(future).abort(),
            State::Spawned(spawned, _) => spawned.abort(),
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
            State::Waiting(future) => {
                self.runner.push(Arc::clone(self), future);
                State::Woken
            }
            unchanged => unchanged,
        };
    }
}

/// Polls operations once after their first wake-up. Those that do not end then get a task of their own.
pub(crate) struct Runner {
    pub(crate) runtime: Handle,
    woken: Mutex<Vec<(Arc<LazyTask>, BoxFuture<'static, ()>)>>,
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Runner")
    }
}

impl Runner {
    pub(crate) fn new(runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            runtime,
            woken: Mutex::default(),
        })
    }

    fn push(self: &Arc<Self>, task: Arc<LazyTask>, future: BoxFuture<'static, ()>) {
        let mut woken = self.woken.lock();
        if woken.is_empty() {
            let runner = Arc::clone(self);
            self.runtime.spawn(async move { runner.run() });
        }
        woken.push((task, future));
    }

    fn run(&self) {
        let woken = std::mem::take(&mut *self.woken.lock());
        for (task, mut future) in woken {
            if matches!(*task.state.lock(), State::Canceled) {
                continue;
            }
            // The future reports its own panic when it is dropped.
            let _panicked = catch_unwind(AssertUnwindSafe(move || {
                if future
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
                {
                    task.start(future);
                }
            }));
        }
    }
}
