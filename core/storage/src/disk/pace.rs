//! Paces flushes and compactions by the node's throttle, so that they do not hold a core for tens of
//! milliseconds while requests wait. They run at full speed if they fall behind or the disk is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::shared::Shared;
use ringkeep_base::sync::Mutex;
use ringkeep_base::throttle::Throttle;

/// Level-0 runs at which compactions no longer rest. They begin at four.
pub(super) const RUNS_URGENT: usize = 6;
/// The work between two rests.
const UNIT: Duration = Duration::from_micros(200);

/// The pace of one background thread.
#[derive(Debug, Default)]
pub(super) struct Pace {
    throttle: Mutex<Option<Arc<Throttle>>>,
    is_urgent: AtomicBool,
}

impl Pace {
    /// Sets the throttle. The thread never rests without one.
    fn set_throttle(&self, throttle: Option<Arc<Throttle>>) {
        *self.throttle.lock() = throttle;
    }

    /// Urgent work never rests.
    fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Ordering::Release);
    }

    /// Returns a function that the thread calls for each entry. It sleeps after each unit of work.
    #[expect(
        clippy::disallowed_methods,
        reason = "a simulation has no disk engine and no threads"
    )]
    pub(super) fn start(self: &Arc<Self>) -> impl FnMut() + Send + 'static {
        let pace = Arc::clone(self);
        let mut began = Instant::now();
        move || {
            let took = began.elapsed();
            if took >= UNIT {
                std::thread::sleep(pace.rest_after(took));
                began = Instant::now();
            }
        }
    }

    fn rest_after(&self, took: Duration) -> Duration {
        match &*self.throttle.lock() {
            Some(throttle) if !self.is_urgent.load(Ordering::Acquire) => {
                throttle.rest_of_thread(took)
            }
            _ => Duration::ZERO,
        }
    }
}

impl Shared {
    pub(super) fn set_throttle(&self, throttle: Option<Arc<Throttle>>) {
        self.flush_pace.set_throttle(throttle.clone());
        self.merge_pace.set_throttle(throttle);
    }

    /// Decides whether flushes and compactions are urgent. On a full disk they are, because they free space.
    pub(super) fn adjust_pace(&self) {
        let is_full = self.log.reserve.is_spent();
        self.flush_pace
            .set_urgent(is_full || self.sealed.load(Ordering::Acquire) > 1);
        self.merge_pace.set_urgent(
            is_full || self.tables.view().runs >= RUNS_URGENT || self.ingests.is_waiting(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::Env;

    #[tokio::test(start_paused = true)]
    async fn a_thread_rests_only_while_there_are_requests_and_it_keeps_up() {
        let throttle = Arc::new(Throttle::new(
            Env::system(tokio::runtime::Handle::current()).unwrap(),
        ));
        let pace = Pace::default();
        pace.set_throttle(Some(Arc::clone(&throttle)));
        assert_eq!(pace.rest_after(UNIT), Duration::ZERO);
        throttle.note_request();
        assert_eq!(pace.rest_after(UNIT), UNIT * 4);
        pace.set_urgent(true);
        assert_eq!(pace.rest_after(UNIT), Duration::ZERO);
    }
}
