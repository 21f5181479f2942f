//! A signal that is set once, such as the stop of a node. Tasks poll it each time they wake up for something
//! else. That costs only an atomic load here, but two locks with tokio's `CancellationToken`.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use tokio::sync::Notify;

/// A flag that tasks can wait for. Once set, it stays set.
#[derive(Debug, Default)]
pub struct Latch {
    is_set: AtomicBool,
    waiters: Notify,
}

impl Latch {
    /// Sets the flag and wakes all waiters.
    pub fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        self.waiters.notify_waiters();
    }

    /// Whether the flag is set.
    #[must_use]
    #[inline]
    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Waits until the flag is set.
    pub async fn wait(&self) {
        let mut notified = pin!(self.waiters.notified());
        let mut registered: Option<Waker> = None;
        poll_fn(|context| {
            if self.is_set() {
                return Poll::Ready(());
            }
            if registered
                .as_ref()
                .is_some_and(|waker| waker.will_wake(context.waker()))
            {
                return Poll::Pending;
            }
            registered = Some(context.waker().clone());
            notified.as_mut().poll(context)
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_latch_wakes_the_task_that_polled_last() {
        let latch = Latch::default();
        let woken = Arc::new(Woken::default());
        let mut waiting = pin!(latch.wait());
        let waker = Waker::from(Arc::clone(&woken));
        for waker in [Waker::noop(), &waker, &waker] {
            assert!(
                waiting
                    .as_mut()
                    .poll(&mut Context::from_waker(waker))
                    .is_pending()
            );
        }
        latch.set();
        assert!(woken.0.load(Ordering::SeqCst));
        assert!(waiting.poll(&mut Context::from_waker(&waker)).is_ready());
        assert!(
            pin!(latch.wait())
                .poll(&mut Context::from_waker(&waker))
                .is_ready()
        );
    }
}
