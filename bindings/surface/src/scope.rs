//! State that all handles of one store share: the process that opened it, the runtime, whether it is closed,
//! and its running operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use ringkeep_base::error::Result;
use ringkeep_base::sync::Mutex;
use tokio::runtime::Handle;

use crate::delivery::Delivery;
use crate::in_flight::InFlight;
use crate::lazy_task::Runner;
use crate::queue::Queue;
use crate::{fork, runtime};

const OPEN: u8 = 0;
const CLOSING: u8 = 1;
const ENDED: u8 = 2;

/// Lifecycle of one store in this process.
#[derive(Debug)]
pub(crate) struct Scope {
    pid: u32,
    pub(crate) runner: Arc<Runner>,
    state: AtomicU8,
    pub(crate) in_flight: InFlight,
    delivery: Mutex<Option<Delivery>>,
    /// Held while the callback thread ends, so that a concurrent `end_delivery` also returns after the last
    /// callback.
    ending: Mutex<()>,
}

impl Scope {
    /// Creates a scope on this process's runtime. `threads` only counts if this starts the runtime; 0 is the default.
    pub(crate) fn new(threads: u32) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            pid: fork::pid(),
            runner: Runner::new(runtime::handle(threads)?),
            state: AtomicU8::new(OPEN),
            in_flight: InFlight::default(),
            delivery: Mutex::new(None),
            ending: Mutex::new(()),
        }))
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.runner.runtime
    }

    /// Whether this is a forked child of the process that opened the store.
    pub(crate) fn is_forked(&self) -> bool {
        self.pid != fork::pid()
    }

    /// Whether `close` was called.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.load(Ordering::Acquire) != OPEN
    }

    /// Whether `close` has finished. Operations that still wait must give up.
    pub(crate) fn has_ended(&self) -> bool {
        self.state.load(Ordering::Acquire) == ENDED
    }

    /// Fails in a forked child.
    pub(crate) fn check_process(&self) -> Result<()> {
        if self.is_forked() {
            Err(runtime::forked())
        } else {
            Ok(())
        }
    }

    /// Fails in a forked child and after `close`.
    pub(crate) fn check(&self) -> Result<()> {
        self.check_process()?;
        if self.is_closed() {
            Err(runtime::closed())
        } else {
            Ok(())
        }
    }

    /// Refuses new operations from now on.
    pub(crate) fn begin_close(&self) {
        self.state.fetch_max(CLOSING, Ordering::AcqRel);
    }

    /// Cancels the remaining operations and waits until each has completed with an error.
    pub(crate) async fn end(&self) {
        self.state.fetch_max(ENDED, Ordering::AcqRel);
        self.in_flight.cancel();
        self.in_flight.settled().await;
    }

    /// The queue whose completions run on a thread of the library. The thread starts on first use.
    pub(crate) fn delivery(&self) -> Result<Arc<Queue>> {
        let mut delivery = self.delivery.lock();
        match &*delivery {
            Some(started) => Ok(Arc::clone(started.queue())),
            None => {
                let started = delivery.insert(Delivery::start()?);
                Ok(Arc::clone(started.queue()))
            }
        }
    }

    /// Runs the remaining callbacks and ends the library's callback thread.
    pub(crate) fn end_delivery(&self) {
        let _turn = self.ending.lock();
        let delivery = self.delivery.lock().take();
        if let Some(delivery) = delivery {
            delivery.end();
        }
    }
}
