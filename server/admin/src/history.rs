//! Throughput and latency of the last 15 minutes, for the dashboard. For longer periods, use a monitoring
//! system.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringkeep_base::Distribution;
use ringkeep_base::sync::Mutex;
use ringkeep_node::{Operation, OperationLatency};
use serde::Serialize;

/// Interval between two points.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);
/// Number of points, for 15 minutes.
const POINTS: usize = 180;

/// Statistics of one interval.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) struct Point {
    pub(super) time_ms: u64,
    /// Statistics by operation. Operations that did not occur are omitted.
    operations: BTreeMap<&'static str, Pace>,
}

/// Statistics of one kind of operation.
#[derive(Clone, PartialEq, Debug, Serialize)]
struct Pace {
    per_second: f64,
    failed_per_second: f64,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    p999_ms: Option<f64>,
}

#[derive(Debug, Default)]
pub(super) struct History(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    points: VecDeque<Point>,
    last: BTreeMap<Operation, OperationLatency>,
}

impl History {
    /// Adds a point: the difference between `now` and the previous totals, which are `elapsed` old.
    pub(super) fn add(
        &self,
        time_ms: u64,
        elapsed: Duration,
        now: Vec<(Operation, OperationLatency)>,
    ) {
        let kept = &mut *self.0.lock();
        let mut operations = BTreeMap::new();
        for (operation, latency) in now {
            let last = kept.last.entry(operation).or_default();
            let done = latency.done.since(&last.done);
            let failed = latency.failed.since(&last.failed);
            if done.count() + failed.count() > 0 {
                operations.insert(operation.name(), Pace::of(&done, &failed, elapsed));
            }
            *last = latency;
        }
        if kept.points.len() == POINTS {
            kept.points.pop_front();
        }
        kept.points.push_back(Point {
            time_ms,
            operations,
        });
    }

    /// Returns the points after a Unix time in milliseconds.
    pub(super) fn after(&self, time_ms: u64) -> Vec<Point> {
        self.0
            .lock()
            .points
            .iter()
            .filter(|point| point.time_ms > time_ms)
            .cloned()
            .collect()
    }
}

impl Pace {
    #[expect(clippy::cast_precision_loss, reason = "counts of some seconds")]
    fn of(done: &Distribution, failed: &Distribution, elapsed: Duration) -> Self {
        let per_second = |count: u64| count as f64 / elapsed.as_secs_f64().max(0.001);
        let quantile = |share| done.quantile(share).map(|took| took.as_secs_f64() * 1e3);
        Self {
            per_second: per_second(done.count()),
            failed_per_second: per_second(failed.count()),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            p999_ms: quantile(0.999),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::Histogram;

    use super::*;

    #[test]
    fn each_point_covers_one_interval_and_the_oldest_are_dropped() {
        let history = History::default();
        let reads = Histogram::default();
        let latency = || {
            vec![(
                Operation::Read,
                OperationLatency {
                    done: reads.read(),
                    ..OperationLatency::default()
                },
            )]
        };
        for time_ms in 1..=200 {
            for _ in 0..10 {
                reads.note(Duration::from_micros(900));
            }
            history.add(time_ms, INTERVAL, latency());
        }
        history.add(201, INTERVAL, latency());
        let points = history.after(0);
        assert_eq!((points.len(), points[0].time_ms), (POINTS, 22));
        assert!(points[POINTS - 1].operations.is_empty());
        let pace = &points[0].operations["read"];
        assert_eq!((pace.per_second, pace.failed_per_second), (2.0, 0.0));
        assert!((0.9..1.2).contains(&pace.p999_ms.unwrap()), "{pace:?}");
        assert_eq!(history.after(200).len(), 1);
    }
}
