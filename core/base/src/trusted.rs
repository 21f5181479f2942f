//! The wall clock of a member. It shows the system clock as long as that agrees with the cluster's time, which
//! it learns from `follow`. Otherwise it shows the cluster's time, so a jump of the system clock has no effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::env::{Env, WallClock};
use super::ids::Time;
use crate::planted;

/// How far the system clock may be from the cluster's time, in milliseconds. Measurements are less exact.
pub const TOLERANCE_MS: u64 = 1_000;

/// Wraps the system clock.
#[derive(Debug)]
pub struct TrustedClock {
    /// Its wall clock is the system clock.
    system: Env,
    /// The cluster's time less the uptime, modulo 2^64. 0 while there are no peers to compare with.
    origin: AtomicU64,
}

impl TrustedClock {
    /// Creates a clock that shows the system clock of this environment.
    #[must_use]
    pub fn new(system: &Env) -> Arc<Self> {
        Arc::new(Self {
            system: system.clone(),
            origin: AtomicU64::new(0),
        })
    }

    /// Sets the cluster's time. With `None`, this clock shows the system clock, and each of its jumps at once.
    pub fn follow(&self, time: Option<Time>) {
        let uptime = Time::from_duration(self.system.uptime());
        self.origin.store(
            time.map_or(0, |time| time.0.wrapping_sub(uptime.0)),
            Ordering::Release,
        );
    }

    /// The system clock, even if it is wrong.
    #[must_use]
    pub fn system(&self) -> Time {
        self.system.time()
    }
}

impl WallClock for TrustedClock {
    fn unix_ms(&self) -> u64 {
        self.time().unix_ms()
    }

    fn time(&self) -> Time {
        self.time_at(self.system.uptime())
    }

    fn time_at(&self, uptime: Duration) -> Time {
        let origin = self.origin.load(Ordering::Acquire);
        let cluster = Time(origin.wrapping_add(Time::from_duration(uptime).0));
        let system = self.system.time();
        let agrees = system.unix_ms().abs_diff(cluster.unix_ms()) <= TOLERANCE_MS;
        planted!(JumpsBelieved => return system);
        if agrees || origin == 0 {
            system
        } else {
            cluster
        }
    }

    fn uptime(&self) -> Option<Duration> {
        self.system.wall().uptime()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Set(AtomicU64);

    impl WallClock for Set {
        fn unix_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_is_ignored_until_the_cluster_agrees() {
        for jumped_ms in [9_000_000, 100_000] {
            let set = Arc::new(Set(AtomicU64::new(1_000_000)));
            let env = Env::new(
                tokio::runtime::Handle::current(),
                Arc::clone(&set) as _,
                1,
                String::new(),
            );
            let clock = TrustedClock::new(&env);
            clock.follow(Some(env.time()));
            set.0.store(jumped_ms, Ordering::Relaxed);
            env.sleep(Duration::from_secs(5)).await;
            assert_eq!(
                (clock.unix_ms(), clock.system().unix_ms()),
                (1_005_000, jumped_ms)
            );
            clock.follow(Some(Time::from_unix_ms(jumped_ms + 20)));
            assert_eq!(clock.unix_ms(), jumped_ms);
        }
    }
}
