//! A histogram of durations with four steps per doubling, from 250 ns to about a minute. Recording takes two
//! atomic additions, without locks or allocations, so that every operation can afford it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Resolution. Shorter durations count in the first step.
const UNIT_NS: u64 = 250;
/// Steps per doubling. A quantile is too high by at most a quarter.
const FINE: usize = 4;
/// Covers 2^28 units, which are 67 s. Longer durations count in the last step.
const STEPS: usize = 27 * FINE;

/// A histogram that many threads can update.
#[derive(Debug)]
pub struct Histogram {
    counts: [AtomicU64; STEPS],
    sum_ns: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            counts: std::array::from_fn(|_| AtomicU64::new(0)),
            sum_ns: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    /// Records a duration.
    #[inline]
    pub fn note(&self, took: Duration) {
        let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        if let Some(count) = self.counts.get(step_of(ns / UNIT_NS)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// Returns the counts so far.
    #[must_use]
    pub fn read(&self) -> Distribution {
        Distribution {
            counts: self
                .counts
                .iter()
                .map(|count| count.load(Ordering::Relaxed))
                .collect(),
            sum: Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed)),
        }
    }
}

/// The first `FINE` steps are one unit wide. Above them, the highest bit selects the doubling, and the two bits
/// below it select one of its `FINE` steps.
fn step_of(units: u64) -> usize {
    if units < FINE as u64 {
        return usize::try_from(units).unwrap_or(0);
    }
    let doubling = units.ilog2() as usize;
    let fine = usize::try_from(units >> (doubling - 2)).unwrap_or(0) % FINE;
    ((doubling - 1) * FINE + fine).min(STEPS - 1)
}

/// The upper bound of a step, which itself belongs to the next one.
fn bound_of(step: usize) -> Duration {
    let doubling = step / FINE;
    let fine = (step % FINE) as u64;
    let units = if doubling == 0 {
        fine + 1
    } else {
        (FINE as u64 + fine + 1) << (doubling - 1)
    };
    Duration::from_nanos(units * UNIT_NS)
}

/// A snapshot of a histogram.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Distribution {
    counts: Vec<u64>,
    sum: Duration,
}

impl Distribution {
    /// Creates a distribution from counts received over the network. They are capped, so that their sum fits.
    #[must_use]
    pub fn from_counts(counts: &[u64]) -> Self {
        let most = u64::MAX / STEPS as u64;
        Self {
            counts: counts
                .iter()
                .take(STEPS)
                .map(|count| *count.min(&most))
                .collect(),
            sum: Duration::ZERO,
        }
    }

    /// The number of durations in each step.
    #[must_use]
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// The number of all durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all durations.
    #[must_use]
    pub fn sum(&self) -> Duration {
        self.sum
    }

    /// The durations that were recorded since an earlier snapshot of the same histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let before = earlier.counts.iter().copied().chain(std::iter::repeat(0));
        let counts = self
            .counts
            .iter()
            .zip(before)
            .map(|(now, before)| now.saturating_sub(before))
            .collect();
        Self {
            counts,
            sum: self.sum.saturating_sub(earlier.sum),
        }
    }

    /// The duration that a share (0 to 1) did not exceed, or `None` if the distribution is empty.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        clippy::cast_sign_loss,
        reason = "a rank among counts that no node reaches in its life"
    )]
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let rank = (self.count() as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        let step = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        })?;
        Some(bound_of(step))
    }

    /// The number of durations below each doubling of the resolution: buckets for monitoring systems.
    pub fn doublings(&self) -> impl Iterator<Item = (Duration, u64)> {
        let mut seen = 0;
        self.counts
            .chunks(FINE)
            .enumerate()
            .map(move |(doubling, counts)| {
                seen += counts.iter().sum::<u64>();
                (bound_of(doubling * FINE + FINE - 1), seen)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_lies_within_the_bounds_of_its_step() {
        for units in (0..70_000).chain([1 << 20, (1 << 20) + 1, (1 << 27) - 1]) {
            let step = step_of(units);
            let took = Duration::from_nanos(units * UNIT_NS);
            assert!(took < bound_of(step), "{units}");
            assert!(step == 0 || took >= bound_of(step - 1), "{units}");
        }
        assert_eq!(step_of(u64::MAX), STEPS - 1);
    }

    #[test]
    fn quantiles_are_too_long_by_a_quarter_at_the_most() {
        let histogram = Histogram::default();
        assert_eq!(histogram.read().quantile(0.5), None);
        for micros in 1..=1_000 {
            histogram.note(Duration::from_micros(micros));
        }
        let read = histogram.read();
        assert_eq!(
            (read.count(), read.sum()),
            (1_000, Duration::from_micros(500_500))
        );
        for (share, exact) in [(0.5, 500.0), (0.99, 990.0), (0.999, 999.0), (1.0, 1_000.0)] {
            let found = read.quantile(share).unwrap().as_secs_f64() * 1e6;
            assert!((exact..=exact * 1.25).contains(&found), "{share}: {found}");
        }
    }

    #[test]
    fn since_returns_only_the_new_samples() {
        let histogram = Histogram::default();
        histogram.note(Duration::from_secs(100));
        let before = histogram.read();
        histogram.note(Duration::from_millis(1));
        let since = histogram.read().since(&before);
        assert_eq!((since.count(), since.sum()), (1, Duration::from_millis(1)));
        assert_eq!(
            histogram.read().since(&Distribution::default()),
            histogram.read()
        );
        let doublings: Vec<_> = histogram.read().doublings().collect();
        assert!(
            doublings
                .windows(2)
                .all(|pair| pair[0].0 * 2 == pair[1].0 && pair[0].1 <= pair[1].1)
        );
        assert_eq!(doublings.last().map(|(_, seen)| *seen), Some(2));
    }
}
