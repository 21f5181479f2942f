//! Parks a calling thread while its operation waits. The thread also wakes at short intervals, so that the
//! caller can check for signals.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

/// The longest sleep between two checks for an interrupt. People notice delays from about twice this.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The waker that unparks one thread.
pub(crate) struct Parker {
    thread: Thread,
    woken: AtomicBool,
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.thread.unpark();
        }
    }
}

thread_local! {
    static PARKER: OnceCell<(Arc<Parker>, Waker)> = const { OnceCell::new() };
}

impl Parker {
    /// Calls `run` with this thread's parker and waker. Both outlive the call, so a late wake-up costs only
    /// one needless poll.
    pub(crate) fn of_this_thread<R>(run: impl FnOnce(&Self, &Waker) -> R) -> R {
        PARKER.with(|cell| {
            let (parker, waker) = cell.get_or_init(|| {
                let parker = Arc::new(Self {
                    thread: std::thread::current(),
                    woken: AtomicBool::new(false),
                });
                (Arc::clone(&parker), Waker::from(parker))
            });
            run(parker, waker)
        })
    }

    /// Sleeps until woken or until the slice is over. Returns whether it was woken.
    pub(crate) fn park(&self) -> bool {
        if !self.woken.load(Ordering::Acquire) {
            std::thread::park_timeout(INTERRUPT_POLL_INTERVAL);
        }
        self.woken.swap(false, Ordering::AcqRel)
    }
}
