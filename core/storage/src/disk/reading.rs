//! Measures recent table reads: a few microseconds from the page cache, far longer from a busy disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Mean above which threads that serve other requests should delegate reads. Delegating costs about 20 µs.
const SLOW_READ: Duration = Duration::from_micros(400);
/// Limit for one sample, so that a single slow read delegates about a dozen later reads, not hundreds.
const COUNTED_MAX: Duration = Duration::from_millis(20);
/// While sample and mean are below this many nanoseconds, nothing is stored: fast reads must not contend.
const FAST_READ_NS: u64 = 50_000;
/// Each sample has a weight of 1/8.
const PART: u64 = 8;

/// Exponential moving average of read times, in nanoseconds.
#[derive(Debug, Default)]
pub(super) struct Reading(AtomicU64);

impl Reading {
    pub(super) fn is_slow(&self) -> bool {
        u128::from(self.0.load(Ordering::Relaxed)) > SLOW_READ.as_nanos()
    }

    /// Runs a read and records its duration.
    #[expect(
        clippy::disallowed_methods,
        reason = "a simulation does not control how long a real disk takes"
    )]
    pub(super) fn timed<T>(&self, read: impl FnOnce() -> T) -> T {
        let began = std::time::Instant::now();
        let read = read();
        let took = began.elapsed();
        self.note(took);

        read
    }

    fn note(&self, took: Duration) {
        let took = u64::try_from(took.min(COUNTED_MAX).as_nanos()).unwrap_or(u64::MAX);
        // Concurrent updates may lose a sample, which is harmless.
        let mean = self.0.load(Ordering::Relaxed);
        if mean.max(took) < FAST_READ_NS {
            return;
        }
        self.0
            .store(mean - mean / PART + took / PART, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_read_makes_a_slow_disk_until_some_were_quick() {
        let reading = Reading::default();
        let quick = Duration::from_micros(100);
        for _ in 0..100 {
            reading.note(quick);
        }
        assert!(!reading.is_slow());
        reading.note(Duration::from_secs(5));
        for _ in 0..10 {
            assert!(reading.is_slow());
            reading.note(quick);
        }
        for _ in 0..10 {
            reading.note(quick);
        }
        assert!(!reading.is_slow());
        // After a slow read on another thread, the caller repeats the read from memory.
        for _ in 0..20 {
            reading.note(Duration::from_millis(1));
            reading.note(Duration::from_micros(5));
        }
        assert!(reading.is_slow());
    }
}
