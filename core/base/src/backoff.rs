//! Exponential backoff: pauses that double up to a limit. The caller sleeps, so time stays with `Env`.

use std::time::Duration;

use super::env::Env;

/// A series of pauses. Declare it as a constant, and copy it for each series.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// A series from `first_ms` to `max_ms` milliseconds.
    #[must_use]
    pub const fn from_ms(first_ms: u64, max_ms: u64) -> Self {
        Self {
            next: Duration::from_millis(first_ms),
            max: Duration::from_millis(max_ms),
        }
    }

    /// Returns the next pause.
    pub fn pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).min(self.max);
        pause
    }

    /// Returns between half of the next pause and all of it, so that callers do not retry at the same time.
    pub fn jittered(&mut self, env: &Env) -> Duration {
        Self::jitter(self.pause(), env)
    }

    /// Returns between half of a pause and all of it.
    #[must_use]
    pub fn jitter(pause: Duration, env: &Env) -> Duration {
        let half = pause / 2;
        half + Duration::from_micros(
            env.random_below(u64::try_from(half.as_micros()).unwrap_or(u64::MAX).max(1)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pauses_double_up_to_their_limit_and_jitter_takes_off_at_most_half() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let mut plain = Backoff::from_ms(10, 50);
        let mut random = Backoff::from_ms(10, 50);
        for expected in [10, 20, 40, 50, 50].map(Duration::from_millis) {
            assert_eq!(plain.pause(), expected);
            assert!((expected / 2..expected).contains(&random.jittered(&env)));
        }
    }
}
