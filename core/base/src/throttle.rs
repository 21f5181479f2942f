//! Sets the pace of all background work of a node: repair, handoff, tombstone collection, copies of partitions
//! that move, flushes and compactions.
//!
//! Background work is done in short units, so that requests wait for at most one of them. While the node has
//! requests, it rests after each unit for several times as long as the unit took. It rests longer if the p99
//! latency of its requests rises, and less if it stays low. Both nodes of a transfer rest, and the slower one
//! sets the pace. A node without requests never rests.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::sync::Mutex;
use tokio::time::Instant;

use super::env::Env;
use super::histogram::Distribution;

/// The rest factor of a new node. A rest lasts this many times as long as the work before it.
const FACTOR_FIRST: f64 = 4.0;
const FACTOR_MIN: f64 = 1.0;
/// Background work must go on even if requests are slow for other reasons.
const FACTOR_MAX: f64 = 16.0;
/// One adjustment multiplies the rest factor by a number between these two. They cancel out, so that
/// single slow seconds do not drive the factor to its maximum.
const STEP_MIN: f64 = 0.5;
const STEP_MAX: f64 = 2.0;
/// The target for the p99 latency, as a multiple of the baseline. It leaves room below the limit of 2.
const SLOWDOWN: f64 = 1.4;
/// A p99 needs at least this many requests.
const REQUESTS_MIN: u64 = 100;
/// A period with less background work than this gives a sample of the baseline.
const WORK_MIN: Duration = Duration::from_millis(2);
/// The baseline is the median of this many samples.
const BASELINE_SAMPLES: usize = 15;
/// A unit of work counts as at least this long. Queuing or merging one record takes only a few microseconds. Its
/// message costs far more, but other tasks and the kernel do that work, so the throttle cannot measure it.
const UNIT_MIN: Duration = Duration::from_micros(50);
/// A node without requests for this time has nothing to protect. So single requests cost background work little,
/// and a steady load of a hundred a second limits it.
const IDLE_AFTER: Duration = Duration::from_millis(10);
/// Shorter rests are added to the next one, as timers are no finer.
const REST_MIN: Duration = Duration::from_millis(1);
/// The longest rest. Peers wait for answers meanwhile, so it must be far below their timeouts.
const REST_MAX: Duration = Duration::from_millis(100);

/// Limits the background work of a node to what its requests leave.
#[derive(Debug)]
pub struct Throttle {
    env: Env,
    /// The number of requests so far.
    requests: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The number of requests at the last `update_quiet`.
    seen: u64,
    /// When the node counts as quiet, unless there are further requests.
    quiet_at: Instant,
    /// Whether background work comes before requests.
    is_urgent: bool,
    /// When all units so far have been rested for.
    free_at: Instant,
    /// Time to rest for each unit of work, as a multiple of its duration.
    factor: f64,
    /// The latencies at the last adjustment.
    latencies: Distribution,
    /// The duration of all units of work since then.
    worked: Duration,
    /// The latest p99 latencies without background work. Their median is the baseline.
    samples: VecDeque<Duration>,
}

impl Throttle {
    /// Creates the throttle of a node.
    #[must_use]
    pub fn new(env: Env) -> Self {
        let state = State {
            seen: 0,
            is_urgent: false,
            quiet_at: env.now(),
            free_at: env.now(),
            factor: FACTOR_FIRST,
            latencies: Distribution::default(),
            worked: Duration::ZERO,
            samples: VecDeque::new(),
        };
        Self {
            env,
            requests: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    /// Counts a request that background work must not delay.
    pub fn note_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    /// Lets background work run as if there were no requests, because data is lost unless it ends in time.
    pub fn set_urgent(&self, is_urgent: bool) {
        self.state.lock().is_urgent = is_urgent;
    }

    /// Adjusts the pace to the latencies of all requests since the start. Call it about once a second.
    pub fn adjust(&self, latencies: Distribution) {
        let mut state = self.state.lock();
        let recent = latencies.since(&state.latencies);
        let p99 = if recent.count() >= REQUESTS_MIN {
            recent.quantile(0.99)
        } else {
            None
        };
        let Some(p99) = p99 else {
            // Only a few requests can be delayed, so a slow pace is not worth it.
            state.factor = state.factor.min(FACTOR_FIRST);
            return;
        };
        state.latencies = latencies;
        if std::mem::take(&mut state.worked) < WORK_MIN {
            state.samples.truncate(BASELINE_SAMPLES - 1);
            state.samples.push_front(p99);
            return;
        }
        let mut samples = Vec::from(state.samples.clone());
        samples.sort_unstable();
        if let Some(baseline) = samples.get(samples.len() / 2) {
            let step = (p99.div_duration_f64(*baseline) / SLOWDOWN).clamp(STEP_MIN, STEP_MAX);
            state.factor = (state.factor * step).clamp(FACTOR_MIN, FACTOR_MAX);
        }
    }

    /// The share of its time that the node gives to background work while it has requests, from 0 to 1.
    #[must_use]
    pub fn share(&self) -> f64 {
        1.0 / (1.0 + self.state.lock().factor)
    }

    /// Rests after a unit of background work that began at this time. Call it after at most half a millisecond
    /// of work.
    pub async fn rest(&self, began: Instant) {
        let rest = self.spend(began, self.env.now());
        if rest < REST_MIN {
            tokio::task::yield_now().await;
        } else {
            self.env.sleep(rest).await;
        }
    }

    /// How long a thread of the engine rests after it has worked for this time. Its work is a result of the writes,
    /// so it does not count against the share of other background work.
    #[must_use]
    pub fn rest_of_thread(&self, took: Duration) -> Duration {
        let mut state = self.state.lock();
        let factor = if self.update_quiet(&mut state, self.env.now()) {
            0.0
        } else {
            state.factor
        };
        took.mul_f64(factor).min(REST_MAX)
    }

    /// Whether the node has had no requests for a moment.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.update_quiet(&mut self.state.lock(), self.env.now())
    }

    /// Whether the node had a request within about this time.
    #[must_use]
    pub fn had_requests(&self, within: Duration) -> bool {
        let mut state = self.state.lock();
        let now = self.env.now();
        self.update_quiet(&mut state, now);
        !state.is_urgent && state.seen > 0 && now < state.quiet_at + within
    }

    /// Notices new requests. Returns whether the node is quiet.
    fn update_quiet(&self, state: &mut State, now: Instant) -> bool {
        let requests = self.requests.load(Ordering::Relaxed);
        if state.seen != requests {
            state.seen = requests;
            state.quiet_at = now + IDLE_AFTER;
        }
        state.is_urgent || state.quiet_at <= now
    }

    /// Counts a unit of work. Returns how long to rest.
    fn spend(&self, began: Instant, now: Instant) -> Duration {
        let mut state = self.state.lock();
        let took = now.saturating_duration_since(began).max(UNIT_MIN);
        state.worked += took;
        if self.update_quiet(&mut state, now) {
            return Duration::ZERO;
        }
        state.free_at = (state.free_at.max(now) + took.mul_f64(state.factor)).min(now + REST_MAX);
        state.free_at - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram::Histogram;

    const UNIT: Duration = Duration::from_millis(2);

    fn throttle() -> Throttle {
        Throttle::new(Env::system(tokio::runtime::Handle::current()).unwrap())
    }

    /// Simulates some seconds with 200 requests each. If `works` is set, background work runs as well.
    fn serve(
        throttle: &Throttle,
        histogram: &Histogram,
        seconds: u32,
        latency_us: u64,
        works: bool,
    ) {
        for _ in 0..seconds {
            (0..200).for_each(|_| histogram.note(Duration::from_micros(latency_us)));
            let now = throttle.env.now();
            throttle.spend(now, if works { now + UNIT } else { now });
            throttle.adjust(histogram.read());
        }
    }

    #[tokio::test]
    async fn background_work_gets_its_share_while_there_are_requests() {
        let throttle = throttle();
        let began = throttle.env.now();
        let mut now = began;
        let mut worked = Duration::ZERO;
        for _ in 0..100 {
            throttle.note_request();
            now += UNIT;
            worked += UNIT;
            now += throttle.spend(now - UNIT, now);
        }
        assert_eq!(now - began, worked * 5);
        // Tasks that work at the same time share the rest.
        let rest = throttle.spend(now - UNIT, now);
        assert_eq!(throttle.spend(now - UNIT, now), rest * 2);
    }

    #[tokio::test]
    async fn a_tiny_unit_counts_with_the_cost_of_its_message() {
        let throttle = throttle();
        let now = throttle.env.now();
        throttle.note_request();
        assert_eq!(
            throttle.spend(now, now + Duration::from_micros(3)),
            UNIT_MIN * 4
        );
    }

    #[tokio::test]
    async fn a_node_without_requests_never_rests() {
        let throttle = throttle();
        let began = throttle.env.now();
        let later = began + UNIT;
        assert_eq!(throttle.spend(began, later), Duration::ZERO);
        throttle.note_request();
        assert_eq!(throttle.spend(began, later), UNIT * 4);
        assert_eq!(
            throttle.spend(later + IDLE_AFTER - UNIT, later + IDLE_AFTER),
            Duration::ZERO
        );
    }

    #[tokio::test]
    async fn the_share_follows_the_latency_of_requests_within_limits() {
        let throttle = throttle();
        let histogram = Histogram::default();
        serve(&throttle, &histogram, 5, 500, false);
        serve(&throttle, &histogram, 1, 1_000, true);
        assert!(throttle.share() < 0.2, "requests take twice as long");
        serve(&throttle, &histogram, 20, 5_000, true);
        assert_eq!(throttle.share(), 1.0 / 17.0);
        serve(&throttle, &histogram, 20, 500, true);
        assert_eq!(throttle.share(), 0.5);
    }

    #[tokio::test]
    async fn slow_requests_without_background_work_do_not_lower_the_share() {
        let throttle = throttle();
        let histogram = Histogram::default();
        serve(&throttle, &histogram, 15, 500, false);
        serve(&throttle, &histogram, 15, 5_000, false);
        serve(&throttle, &histogram, 5, 5_000, true);
        assert!(throttle.share() > 0.2, "{}", throttle.share());
    }
}
