//! The completion queue: finished operations wait here until the caller's own thread drains them. The owner
//! is woken once when the queue becomes non-empty, not once per completion.

use std::collections::VecDeque;
use std::ffi::c_int;
use std::fmt;
use std::sync::Arc;
use std::thread::ThreadId;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::{Condvar, Mutex};
use ringkeep_platform::signal::SignalFd;

use crate::fork;
use crate::in_flight::InFlight;

/// A completion: the user's callback with its result.
pub(crate) type Completion = Box<dyn FnOnce() + Send>;

/// How the queue notifies its owner of new completions.
pub enum Wake {
    /// A file descriptor that is readable while completions wait. On Windows, it is a socket.
    EventFd,
    /// A callback that runs on any thread when the queue becomes non-empty, and after a `drain` that leaves
    /// completions.
    Callback(Box<dyn Fn() + Send + Sync>),
}

impl fmt::Debug for Wake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::EventFd => "EventFd",
            Self::Callback(_) => "Callback",
        })
    }
}

enum Notifier {
    Fd(SignalFd),
    Callback(Box<dyn Fn() + Send + Sync>),
}

/// Completions that wait for the thread that drains them.
pub struct Queue {
    pid: u32,
    notifier: Notifier,
    state: Mutex<State>,
    drained: Condvar,
    pub(crate) in_flight: InFlight,
}

#[derive(Default)]
struct State {
    ready: VecDeque<Completion>,
    drains: Vec<ThreadId>,
    closed: bool,
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue")
            .field("pid", &self.pid)
            .finish_non_exhaustive()
    }
}

impl Queue {
    /// Creates an empty queue.
    ///
    /// # Errors
    /// `Io` if the operating system provides no file descriptor.
    pub fn new(wake: Wake) -> Result<Arc<Self>> {
        let notifier = match wake {
            Wake::EventFd => {
                let refused =
                    |error| Error::io("the completion queue has no file descriptor", error);
                Notifier::Fd(SignalFd::new().map_err(refused)?)
            }
            Wake::Callback(callback) => Notifier::Callback(callback),
        };
        Ok(Arc::new(Self {
            pid: fork::pid(),
            notifier,
            state: Mutex::default(),
            drained: Condvar::default(),
            in_flight: InFlight::default(),
        }))
    }

    /// The descriptor to poll for reading; `None` with a callback. Do not read from it: `drain` does that.
    #[must_use]
    pub fn fd(&self) -> Option<c_int> {
        match &self.notifier {
            Notifier::Fd(signal) => Some(signal.raw()),
            Notifier::Callback(_) => None,
        }
    }

    /// Runs at most `max` completions on this thread and returns how many it ran. Always 0 in a forked child.
    pub fn drain(&self, max: usize) -> usize {
        if self.is_forked() || max == 0 {
            return 0;
        }
        let this = std::thread::current().id();
        let mut ran = 0;
        self.state.lock().drains.push(this);
        let _done = Drained {
            queue: self,
            thread: this,
        };
        // Each completion runs without the lock, because it may drain, start operations or close the queue.
        while ran < max {
            let Some(completion) = self.pop() else {
                return ran;
            };
            completion();
            ran += 1;
        }
        if let Notifier::Callback(callback) = &self.notifier
            && !self.state.lock().ready.is_empty()
        {
            callback();
        }
        ran
    }

    /// Cancels the pending operations of this queue, waits until they have ended, and runs all completions on
    /// this thread.
    pub fn cancel_and_drain(&self) {
        if self.is_forked() {
            return;
        }
        self.in_flight.cancel();
        self.in_flight.wait();
        self.drain(usize::MAX);
    }

    /// Waits for the pending operations of this queue and runs their completions on this thread.
    pub fn finish(&self) {
        if !self.is_forked() {
            self.in_flight.wait();
            self.drain(usize::MAX);
        }
    }

    /// Waits until no other thread is in `drain`.
    pub fn wait_for_drains(&self) {
        if self.is_forked() {
            return;
        }
        let this = std::thread::current().id();
        let mut state = self.state.lock();
        while state.drains.iter().any(|thread| *thread != this) {
            state = self.drained.wait(state);
        }
    }

    /// Closes the queue: cancels pending operations and drops waiting completions. No completion runs
    /// afterwards. Idempotent.
    pub fn close(&self) {
        if self.is_forked() {
            return;
        }
        let dropped = {
            let mut state = self.state.lock();
            state.closed = true;
            self.clear_signal();
            std::mem::take(&mut state.ready)
        };
        // Drop without the lock: a completion may own a handle whose drop closes something else.
        drop(dropped);
        self.in_flight.cancel();
    }

    /// Whether `close` was called.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    #[cfg(test)]
    pub(crate) fn is_raised(&self) -> bool {
        match &self.notifier {
            Notifier::Fd(signal) => signal.is_raised(),
            Notifier::Callback(_) => false,
        }
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.pid != fork::pid()
    }

    /// Adds a completion and wakes the owner if the queue was empty. A closed queue drops the completion.
    pub(crate) fn push(&self, completion: Completion) {
        let mut state = self.state.lock();
        if state.closed {
            drop(state);
            drop(completion);
            return;
        }
        let first = state.ready.is_empty();
        state.ready.push_back(completion);
        if !first {
            return;
        }
        match &self.notifier {
            // Raised under the lock, so that the descriptor always matches the state of the queue.
            Notifier::Fd(signal) => signal.raise(),
            Notifier::Callback(callback) => {
                drop(state);
                callback();
            }
        }
    }

    fn pop(&self) -> Option<Completion> {
        let mut state = self.state.lock();
        let completion = state.ready.pop_front()?;
        if state.ready.is_empty() {
            self.clear_signal();
        }
        Some(completion)
    }

    fn clear_signal(&self) {
        if let Notifier::Fd(signal) = &self.notifier {
            signal.clear();
        }
    }
}

/// Unregisters a draining thread, even if a completion panics.
struct Drained<'a> {
    queue: &'a Queue,
    thread: ThreadId,
}

impl Drop for Drained<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        if let Some(index) = state
            .drains
            .iter()
            .position(|thread| *thread == self.thread)
        {
            state.drains.swap_remove(index);
        }
        self.queue.drained.notify_all();
    }
}
