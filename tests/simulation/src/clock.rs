//! Wall clocks of simulated nodes: simulated time plus an offset set by faults.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringkeep_base::Env;
use ringkeep_base::env::WallClock;

/// Start of simulated time. A fixed date keeps logs identical.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// Measures simulated time.
#[derive(Clone, Debug)]
pub struct Stopwatch {
    env: Env,
    began: tokio::time::Instant,
}

impl Stopwatch {
    /// Starts a stopwatch on the clock of this environment.
    #[must_use]
    pub fn start(env: &Env) -> Self {
        Self {
            env: env.clone(),
            began: env.now(),
        }
    }

    /// Returns the elapsed time.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.env.now().saturating_duration_since(self.began)
    }

    /// Returns the elapsed time in whole milliseconds.
    #[must_use]
    pub fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The rate of a machine's uptime since a moment of simulated time, and the uptime at that moment.
#[derive(Debug, Default)]
struct Drift {
    since: Duration,
    uptime: Duration,
    per_million: i32,
}

impl Drift {
    fn uptime_at(&self, now: Duration) -> Duration {
        self.uptime
            + now.saturating_sub(self.since) * 1_000_000_u32.saturating_add_signed(self.per_million)
                / 1_000_000
    }
}

/// The wall clock and the uptime of one node.
#[derive(Debug)]
pub struct SkewedClock {
    stopwatch: Stopwatch,
    ahead_ms: AtomicI64,
    drift: Mutex<Drift>,
}

impl SkewedClock {
    /// Creates a clock without an offset.
    #[must_use]
    pub fn new(stopwatch: Stopwatch) -> Self {
        Self {
            stopwatch,
            ahead_ms: AtomicI64::new(0),
            drift: Mutex::default(),
        }
    }

    /// Lets the uptime run too fast from now on, or too slow if the value is negative.
    pub fn set_drift(&self, per_million: i32) {
        let since = self.stopwatch.elapsed();
        let mut drift = self.drift.lock();
        *drift = Drift {
            since,
            uptime: drift.uptime_at(since),
            per_million,
        };
    }

    /// Sets the offset. Negative values make the clock slow.
    pub fn set_ahead_ms(&self, ahead_ms: i64) {
        self.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }
}

impl WallClock for SkewedClock {
    fn unix_ms(&self) -> u64 {
        let right = EPOCH_MS + self.stopwatch.elapsed_ms();
        right.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }

    fn uptime(&self) -> Option<Duration> {
        Some(self.drift.lock().uptime_at(self.stopwatch.elapsed()))
    }
}
