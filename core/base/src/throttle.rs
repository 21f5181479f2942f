//! Sets the pace of all background work of a node: repair, handoff, tombstone collection, and copies of
//! partitions that move.
//!
//! Background work is done in short units, so that requests wait for at most one of them. While the node has
//! requests, it rests after each unit for several times as long as the unit took. This gives background work a
//! fixed share of the node's time. On a busy machine the units take longer, so there is less work. Both nodes
//! of a transfer rest, and the slower one sets the pace. A node without requests never rests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::env::Env;

/// Time to rest for each unit of work, as a multiple of its duration.
const REST: u32 = 4;
/// A node without requests for this time has nothing to protect. So single requests cost background work little,
/// and a steady load of a hundred a second limits it.
const QUIET: Duration = Duration::from_millis(10);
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
    /// The number of requests at the last look.
    seen: u64,
    /// When the node counts as quiet, unless there are further requests.
    quiet_at: Instant,
    /// When all units so far have been rested for.
    free_at: Instant,
}

impl Throttle {
    /// Creates the throttle of a node.
    #[must_use]
    pub fn new(env: Env) -> Self {
        let now = env.now();
        let state = Mutex::new(State { seen: 0, quiet_at: now, free_at: now });
        Self { env, requests: AtomicU64::new(0), state }
    }

    /// Counts a request that background work must not delay.
    pub fn note_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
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

    /// Whether the node has had no requests for a moment.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.look(&mut self.state.lock(), self.env.now())
    }

    /// Notices new requests. Returns whether the node is quiet.
    fn look(&self, state: &mut State, now: Instant) -> bool {
        let requests = self.requests.load(Ordering::Relaxed);
        if state.seen != requests {
            (state.seen, state.quiet_at) = (requests, now + QUIET);
        }
        state.quiet_at <= now
    }

    /// Counts a unit of work. Returns how long to rest.
    fn spend(&self, began: Instant, now: Instant) -> Duration {
        let mut state = self.state.lock();
        if self.look(&mut state, now) {
            return Duration::ZERO;
        }
        let rest = now.saturating_duration_since(began) * REST;
        state.free_at = (state.free_at.max(now) + rest).min(now + REST_MAX);
        state.free_at - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: Duration = Duration::from_millis(2);

    #[tokio::test]
    async fn background_work_gets_a_fixed_share_while_there_are_requests() {
        let throttle = Throttle::new(Env::system(tokio::runtime::Handle::current()).unwrap());
        let began = throttle.env.now();
        let (mut now, mut worked) = (began, Duration::ZERO);
        for _ in 0..100 {
            throttle.note_request();
            now += UNIT;
            worked += UNIT;
            now += throttle.spend(now - UNIT, now);
        }
        assert_eq!(now - began, worked * (REST + 1));
        // Tasks that work at the same time share the rest.
        let rest = throttle.spend(now - UNIT, now);
        assert_eq!(throttle.spend(now - UNIT, now), rest * 2);
    }

    #[tokio::test]
    async fn a_node_without_requests_never_rests() {
        let throttle = Throttle::new(Env::system(tokio::runtime::Handle::current()).unwrap());
        let began = throttle.env.now();
        let later = began + UNIT;
        assert_eq!(throttle.spend(began, later), Duration::ZERO);
        throttle.note_request();
        assert_eq!(throttle.spend(began, later), UNIT * REST);
        assert_eq!(throttle.spend(later + QUIET - UNIT, later + QUIET), Duration::ZERO);
    }
}
