//! Measures the running sync of the log, to notice a disk that hangs instead of failing.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use crate::engine::HANG_TIMEOUT;

/// When the running sync began.
#[derive(Debug)]
pub(super) struct SyncTimer {
    origin: Instant,
    /// Milliseconds from `origin` to the start of the sync, plus 1; 0 if none is running.
    began: AtomicU64,
}

#[expect(
    clippy::disallowed_methods,
    reason = "a simulation does not control how long a real disk takes"
)]
impl SyncTimer {
    pub(super) fn new() -> Self {
        Self {
            origin: Instant::now(),
            began: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    /// Runs a sync. There is only one at a time.
    pub(super) fn timed<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.began.store(self.now(), Ordering::Release);
        let synced = sync();
        self.began.store(0, Ordering::Release);
        synced
    }

    /// Whether the running sync takes too long.
    pub(super) fn is_hanging(&self) -> bool {
        let began = self.began.load(Ordering::Acquire);
        began > 0 && u128::from(self.now().saturating_sub(began)) >= HANG_TIMEOUT.as_millis()
    }
}
