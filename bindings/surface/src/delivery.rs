//! The thread that runs callbacks for callers that drain no queue. The first such operation of a store starts
//! it, and closing the store ends it. Callbacks run one at a time, in the order in which operations
//! completed.

use std::sync::Arc;
use std::thread::JoinHandle;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::{Condvar, Mutex};

use crate::queue::{Queue, Wake};

/// The queue and the thread that drains it.
#[derive(Debug)]
pub(crate) struct Delivery {
    queue: Arc<Queue>,
    signal: Arc<Signal>,
    thread: JoinHandle<()>,
}

#[derive(Debug, Default)]
struct Signal {
    state: Mutex<Posted>,
    posted: Condvar,
}

#[derive(Debug, Default)]
struct Posted {
    ready: bool,
    end: bool,
}

impl Delivery {
    pub(crate) fn start() -> Result<Self> {
        let signal = Arc::new(Signal::default());
        let waker = Arc::clone(&signal);
        let queue = Queue::new(Wake::Callback(Box::new(move || waker.post(false))))?;
        let queue_of_thread = Arc::clone(&queue);
        let signal_of_thread = Arc::clone(&signal);
        let thread = std::thread::Builder::new()
            .name("ringkeep-calls".to_owned())
            .spawn(move || {
                ringkeep_platform::signal::leave_to_application();
                signal_of_thread.run(&queue_of_thread);
            })
            .map_err(|error| Error::io("the thread for callbacks could not be started", error))?;
        Ok(Self {
            queue,
            signal,
            thread,
        })
    }

    pub(crate) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Runs the queued completions, then ends the thread and joins it, unless the caller is that thread.
    pub(crate) fn end(self) {
        self.signal.post(true);
        if self.thread.thread().id() != std::thread::current().id() {
            // The join fails only if a completion panicked and ended the thread early.
            let _ended = self.thread.join();
        }
        self.queue.close();
    }
}

impl Signal {
    /// Wakes the thread. With `end`, it exits after it has drained the queue.
    fn post(&self, end: bool) {
        let mut state = self.state.lock();
        state.ready = true;
        state.end |= end;
        self.posted.notify_one();
    }

    fn run(&self, queue: &Queue) {
        loop {
            let end = {
                let mut state = self.state.lock();
                while !state.ready {
                    state = self.posted.wait(state);
                }
                state.ready = false;
                state.end
            };
            queue.drain(usize::MAX);
            if end {
                return;
            }
        }
    }
}
