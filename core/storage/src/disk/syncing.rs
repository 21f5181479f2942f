//! Measures the syncs of the log, to notice a disk that hangs or is too slow.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::engine::{HANG_TIMEOUT, SYNC_TIME_TTL};
use ringkeep_base::sync::Mutex;

/// A sync of more bytes may take long on a sound disk that is only busy.
const SMALL_SYNC_BYTES: usize = 8 << 20;

/// When the running sync began, and how long the last one took.
#[derive(Debug)]
pub(super) struct SyncTimer {
    origin: Instant,
    /// Milliseconds from `origin` to the start of the sync, plus 1; 0 if none is running.
    began: AtomicU64,
    /// The end and the duration of the last sync, if it was small.
    last: Mutex<Option<(Instant, Duration)>>,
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
            last: Mutex::default(),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    /// Runs a sync of so many bytes. There is only one at a time.
    pub(super) fn timed<T>(&self, bytes: usize, sync: impl FnOnce() -> T) -> T {
        self.began.store(self.now(), Ordering::Release);
        let synced = sync();
        *self.last.lock() = (bytes <= SMALL_SYNC_BYTES).then(|| (Instant::now(), self.running()));
        self.began.store(0, Ordering::Release);
        synced
    }

    /// How long the running sync has taken so far.
    fn running(&self) -> Duration {
        match self.began.load(Ordering::Acquire) {
            0 => Duration::ZERO,
            began => Duration::from_millis(self.now().saturating_sub(began)),
        }
    }

    /// Whether the running sync takes too long.
    pub(super) fn is_hanging(&self) -> bool {
        self.running() >= HANG_TIMEOUT
    }

    /// See `Engine::sync_time`.
    pub(super) fn sync_time(&self) -> Duration {
        let running = self.running();
        match *self.last.lock() {
            Some((ended, took)) if ended.elapsed() < SYNC_TIME_TTL => took.max(running),
            _ => running,
        }
    }
}
