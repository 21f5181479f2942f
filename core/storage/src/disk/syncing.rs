//! Measures the syncs of the log, to notice a disk that hangs or is too slow.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::engine::{HANG_TIMEOUT, SYNC_TIME_TTL, SyncTimes};
use ringkeep_base::sync::Mutex;

/// A sync of more bytes may take long on a sound disk that is only busy.
const SMALL_SYNC_BYTES: usize = 8 << 20;

/// When the running sync began, and how long the last ones took.
#[derive(Debug)]
pub(super) struct SyncTimer {
    origin: Instant,
    /// Milliseconds from `origin` to the start of the sync, plus 1; 0 if none is running.
    began: AtomicU64,
    /// The end of the last sync, and the durations of the last two. Those of large ones count as zero.
    last: Mutex<(Instant, [Duration; 2])>,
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
            last: Mutex::new((Instant::now(), [Duration::ZERO; 2])),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    /// Runs a sync of so many bytes. There is only one at a time.
    pub(super) fn timed<T>(&self, bytes: usize, sync: impl FnOnce() -> T) -> T {
        self.began.store(self.now(), Ordering::Release);
        let synced = sync();
        let took = if bytes <= SMALL_SYNC_BYTES {
            self.running()
        } else {
            Duration::ZERO
        };
        let mut last = self.last.lock();
        let (_, [_, before]) = *last;
        *last = (Instant::now(), [before, took]);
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

    /// See `Engine::sync_times`.
    pub(super) fn sync_times(&self) -> SyncTimes {
        let (ended, [before, last]) = *self.last.lock();
        let is_recent = ended.elapsed() < SYNC_TIME_TTL;
        SyncTimes {
            running: self.running(),
            usual: if is_recent {
                before.min(last)
            } else {
                Duration::ZERO
            },
        }
    }
}
