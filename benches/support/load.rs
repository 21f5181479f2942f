//! Records latencies and errors of a running load. Errors are counted by message and do not stop the load;
//! the client continues after a pause.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Number of keys in use.
pub(crate) const KEYS: u64 = 10_000;
/// Pause after an error.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);
/// Warm-up time, which is not measured.
const WARM: Duration = Duration::from_millis(150);
/// Maximum length of a recorded error message.
const ERROR_CHARS: usize = 160;

/// A closed-loop load: number of connections, and requests in flight per connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) connections: usize,
    pub(crate) depth: usize,
}

/// Result of a load.
#[derive(Default)]
pub(crate) struct LoadResult {
    pub(crate) per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// CPU time of the servers per operation.
    pub(crate) cpu_us: f64,
    pub(crate) errors: BTreeMap<String, u64>,
}

/// Records of one connection.
#[derive(Default)]
pub(crate) struct Lane {
    stop: AtomicBool,
    latencies_us: Mutex<Vec<u32>>,
    errors: Mutex<BTreeMap<String, u64>>,
    /// Refused requests. Counted separately, because formatting an error message would cost more than the
    /// refusal.
    refused: AtomicU64,
}

impl Lane {
    pub(crate) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(crate) fn succeeded(&self, began: Instant) {
        let took = u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX);
        self.latencies_us.lock().push(took);
    }

    pub(crate) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn failed(&self, why: &str) {
        let why = why.chars().take(ERROR_CHARS).collect();
        *self.errors.lock().entry(why).or_default() += 1;
    }
}

/// The key of a connection's next operation. 64 connections together go through all keys evenly.
pub(crate) fn key(lane: usize, operation: u64) -> String {
    let lane = u64::try_from(lane).unwrap();
    format!("key:{:08}", (lane + operation * 64) * 7_919 % KEYS)
}

/// Measures for the given time after a warm-up, then stops the load. `cpu_us` returns the CPU time that the
/// servers have used so far.
pub(crate) async fn observe(
    lanes: &[Arc<Lane>],
    seconds: Duration,
    cpu_us: impl Fn() -> f64,
) -> LoadResult {
    tokio::time::sleep(WARM).await;
    for lane in lanes {
        lane.latencies_us.lock().clear();
        lane.errors.lock().clear();
        lane.refused.store(0, Ordering::Relaxed);
    }
    let began = Instant::now();
    let cpu_before = cpu_us();
    tokio::time::sleep(seconds).await;
    let mut latencies_us: Vec<u32> = Vec::new();
    let mut errors = BTreeMap::new();
    let mut refused = 0;
    for lane in lanes {
        latencies_us.append(&mut lane.latencies_us.lock());
    }
    let took = began.elapsed().as_secs_f64();
    let cpu_after = cpu_us();
    for lane in lanes {
        lane.stop.store(true, Ordering::Relaxed);
        for (why, count) in std::mem::take(&mut *lane.errors.lock()) {
            *errors.entry(why).or_default() += count;
        }
        refused += lane.refused.load(Ordering::Relaxed);
    }
    if refused > 0 {
        errors.insert("refused as too many".to_owned(), refused);
    }
    latencies_us.sort_unstable();
    let operations = f64::from(u32::try_from(latencies_us.len()).unwrap());
    let at = |part: usize| {
        latencies_us
            .get(latencies_us.len() * part / 100)
            .copied()
            .unwrap_or_default()
    };
    LoadResult {
        per_second: operations / took,
        p50_us: f64::from(at(50)),
        p99_us: f64::from(at(99)),
        cpu_us: (cpu_after - cpu_before) / operations,
        errors,
    }
}
