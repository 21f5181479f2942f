//! Load generator with a fixed rate (open loop): a pause of the store delays every request that arrives
//! during it. Compares the tail latencies of an idle and a busy store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringkeep::Result;
use tokio::task::JoinSet;

/// Interval at which due requests are sent.
const TICK: Duration = Duration::from_millis(1);

/// Latencies and errors of the requests.
#[derive(Default)]
pub(crate) struct Felt {
    times_us: Mutex<Vec<u32>>,
    failed: Mutex<BTreeMap<String, u64>>,
}

impl Felt {
    fn take(&self, began: Instant, answer: Result<()>) {
        match answer {
            Ok(()) => self
                .times_us
                .lock()
                .push(u32::try_from(began.elapsed().as_micros()).unwrap()),
            Err(error) => *self.failed.lock().entry(error.to_string()).or_default() += 1,
        }
    }

    fn sorted_us(&self) -> Vec<u32> {
        let mut times_us = self.times_us.lock().clone();
        times_us.sort_unstable();
        times_us
    }
}

/// Sends requests at a fixed rate until `meanwhile` completes, then waits for all answers.
pub(crate) async fn ask<T, A>(
    felt: &Arc<Felt>,
    per_second: u64,
    request: impl Fn(u64) -> A,
    meanwhile: impl Future<Output = T>,
) -> T
where
    A: Future<Output = Result<()>> + Send + 'static,
{
    let mut meanwhile = std::pin::pin!(meanwhile);
    let began = Instant::now();
    let mut sent = 0;
    let mut asked = JoinSet::new();
    let done = loop {
        let due = u64::try_from(began.elapsed().as_micros()).unwrap() * per_second / 1_000_000;
        for number in sent..due {
            let felt = Arc::clone(felt);
            let request = request(number);
            asked.spawn(async move {
                let began = Instant::now();
                felt.take(began, request.await);
            });
        }
        sent = due;
        while asked.try_join_next().is_some() {}
        tokio::select! {
            biased;
            done = &mut meanwhile => break done,
            () = tokio::time::sleep(TICK) => {}
        }
    };
    while asked.join_next().await.is_some() {}
    done
}

/// Prints the latencies of both measurements, their ratio, and all errors.
pub(crate) fn compare(quiet: &Felt, busy: &Felt, while_what: &str, ratio_max: f64) {
    let (quiet_us, busy_us) = (quiet.sorted_us(), busy.sorted_us());
    for (name, thousandths) in [("p50", 500), ("p99", 990), ("p99.9", 999)] {
        let at = |times_us: &[u32]| {
            f64::from(
                times_us
                    .get(times_us.len() * thousandths / 1_000)
                    .copied()
                    .unwrap_or_default(),
            )
        };
        let (quiet, busy) = (at(&quiet_us), at(&busy_us));
        let ratio = busy / quiet;
        let verdict = match (name, ratio <= ratio_max) {
            ("p99", true) => format!(", at most {ratio_max} (met)"),
            ("p99", false) => format!(", at most {ratio_max} (missed)"),
            _ => String::new(),
        };
        println!(
            "{name:>6}: {quiet:>6.0} µs at rest, {busy:>6.0} µs {while_what}: {ratio:.2} times{verdict}"
        );
    }
    let failed: Vec<(String, u64)> = [quiet, busy]
        .iter()
        .flat_map(|felt| std::mem::take(&mut *felt.failed.lock()))
        .collect();
    let count: u64 = failed.iter().map(|(_, count)| count).sum();
    let verdict = if count == 0 { "met" } else { "missed" };
    println!(
        "{count} of {} requests failed, at most 0 ({verdict})",
        quiet_us.len() + busy_us.len()
    );
    for (why, count) in failed {
        println!("  {count:>8} × {why}");
    }
}
