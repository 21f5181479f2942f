//! A node's hybrid logical clock, after Kulkarni et al., "Logical Physical Clocks" (2014). Times never repeat
//! or go back. They never exceed a lease on disk, which keeps this true across crashes and clock jumps.
//! The clock can be far ahead of the wall clock, so it orders writes, but never decides when a value expires.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::ids::Time;

/// While the clock is ahead of the wall clock, it runs this many times slower, so that the wall clock catches
/// up. It must not stand still, because writes on different nodes would then lose their order.
const SLOWDOWN: u64 = 8;

/// A clock that issues each time once. The owner persists a lease before the clock issues times up to it.
#[derive(Debug)]
pub struct Hlc {
    last: AtomicU64,
    /// The latest absorbed time, less `Reading::slow` at that moment. 0 if there is none.
    origin: AtomicU64,
    lease: AtomicU64,
}

/// The physical clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The wall clock.
    pub wall: Time,
    /// Elapsed time since any fixed moment.
    pub uptime: Duration,
}

impl Reading {
    /// The uptime in the units of `Time`, on a clock that runs `SLOWDOWN` times slower.
    fn slow(self) -> u64 {
        Time::from_duration(self.uptime).0 / SLOWDOWN
    }
}

/// This time is above the lease and must not be issued yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseNeeded(pub Time);

impl Hlc {
    /// Creates a clock that starts above the lease of an earlier run, which may have used all of it.
    #[must_use]
    pub fn above(lease: Time) -> Self {
        Self {
            last: AtomicU64::new(lease.0),
            origin: AtomicU64::new(0),
            lease: AtomicU64::new(lease.0),
        }
    }

    /// Issues a time above `floor` and all times issued or absorbed before, and not behind the wall clock.
    ///
    /// # Errors
    /// `LeaseNeeded` if that time is above the lease. Persist a longer lease, call `extend`, then retry.
    pub fn mint(&self, now: Reading, floor: Time) -> Result<Time, LeaseNeeded> {
        let least = self.read(now).0.max(floor.0.saturating_add(1));
        let mut last = self.last.load(Ordering::Acquire);
        loop {
            let next = least.max(last.saturating_add(1));
            if next > self.lease.load(Ordering::Acquire) {
                return Err(LeaseNeeded(Time(next)));
            }
            match self
                .last
                .compare_exchange_weak(last, next, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => return Ok(Time(next)),
                Err(seen) => last = seen,
            }
        }
    }

    /// The current time: not behind the wall clock, or any time issued or absorbed. Issues nothing.
    #[must_use]
    #[inline]
    pub fn read(&self, now: Reading) -> Time {
        let origin = self.origin.load(Ordering::Acquire);
        // The latest absorbed time, advanced by the slow clock since then.
        let running = if origin == 0 { 0 } else { origin + now.slow() };
        Time(
            now.wall
                .0
                .max(running)
                .max(self.last.load(Ordering::Acquire)),
        )
    }

    /// Raises the clock to a time from a peer or a handle. The caller has checked it for clock skew.
    pub fn absorb(&self, heard: Time, now: Reading) {
        self.last.fetch_max(heard.0, Ordering::AcqRel);
        self.origin
            .fetch_max(heard.0.saturating_sub(now.slow()), Ordering::AcqRel);
    }

    /// Raises the clock to a peer's time, unless that is more than `skew_max_ms` ahead of the wall clock.
    pub fn absorb_believable(&self, heard: Time, now: Reading, skew_max_ms: u64) {
        if heard.unix_ms() <= now.wall.unix_ms().saturating_add(skew_max_ms) {
            self.absorb(heard, now);
        }
    }

    /// Confirms that a lease up to this time is on disk.
    pub fn extend(&self, lease: Time) {
        self.lease.fetch_max(lease.0, Ordering::AcqRel);
    }

    /// The lease that is on disk.
    #[must_use]
    pub fn lease(&self) -> Time {
        Time(self.lease.load(Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(unix_ms: u64) -> Reading {
        Reading {
            wall: Time::from_unix_ms(unix_ms),
            uptime: Duration::ZERO,
        }
    }

    #[test]
    fn a_clock_that_is_ahead_runs_slowly_until_the_wall_clock_has_caught_up() {
        let hlc = Hlc::above(Time(0));
        hlc.absorb(Time::from_unix_ms(8_000), at(1_000));
        let after = |ms| {
            hlc.read(Reading {
                uptime: Duration::from_millis(ms),
                ..at(1_000 + ms)
            })
            .unix_ms()
        };
        assert_eq!(
            [after(800), after(8_000), after(9_000)],
            [8_100, 9_000, 10_000]
        );
    }

    #[test]
    fn issued_times_increase_even_if_the_wall_clock_goes_back() {
        let hlc = Hlc::above(Time(0));
        hlc.extend(Time::from_unix_ms(10_000));
        let first = hlc.mint(at(5_000), Time(0)).unwrap();
        let second = hlc.mint(at(1), Time(0)).unwrap();
        let third = hlc.mint(at(1), Time::from_unix_ms(6_000)).unwrap();
        assert!(first < second && second < third);
        assert!(third > Time::from_unix_ms(6_000));
    }

    #[test]
    fn nothing_is_minted_past_the_lease() {
        let hlc = Hlc::above(Time::from_unix_ms(10));
        let LeaseNeeded(needed) = hlc.mint(at(20), Time(0)).unwrap_err();
        assert_eq!(needed, Time::from_unix_ms(20));
        hlc.extend(needed);
        assert_eq!(hlc.mint(at(20), Time(0)), Ok(needed));
    }

    #[test]
    fn a_clock_far_ahead_is_not_believed() {
        let hlc = Hlc::above(Time(0));
        hlc.absorb_believable(Time::from_unix_ms(1_501), at(1_000), 500);
        assert_eq!(hlc.read(at(1_000)), Time::from_unix_ms(1_000));
        hlc.absorb_believable(Time::from_unix_ms(1_500), at(1_000), 500);
        assert_eq!(hlc.read(at(1_000)), Time::from_unix_ms(1_500));
    }

    #[test]
    fn a_restarted_clock_starts_above_its_lease() {
        let hlc = Hlc::above(Time::from_unix_ms(1_000));
        hlc.extend(Time::from_unix_ms(9_000));
        assert!(hlc.mint(at(5), Time(0)).unwrap() > Time::from_unix_ms(1_000));
    }
}
