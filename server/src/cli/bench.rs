//! `ringkeep bench`: an open-loop load generator. Requests start on schedule, even if earlier ones are still
//! running. Latency is measured from the scheduled start, which avoids coordinated omission: a stall counts
//! for all requests that it delays.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use ringkeep::{Bucket, Client, Env, Error, ReadOptions, Result, WriteOptions};
use ringkeep_base::sync::Mutex;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::arguments::Bench;
use super::keys::{read_options, write_options};
use super::outcome::{Failure, Outcome};
use super::output::{Output, Progress};

/// Maximum number of concurrent requests. Later ones wait, and the wait counts as latency.
const IN_FLIGHT_MAX: u32 = 10_000;
/// Concurrent writes during the initial load of the keys.
const FILL_CONCURRENCY: usize = 64;
/// Precision of the histogram in significant digits.
const DIGITS: u8 = 3;
const PERCENTILES: [(&str, f64); 4] = [
    ("p50_ms", 50.0),
    ("p90_ms", 90.0),
    ("p99_ms", 99.0),
    ("p99_9_ms", 99.9),
];
/// Width of the longest histogram bar.
const BAR: u64 = 50;

/// Results of one kind of request: latency in microseconds, and failures by error code.
struct Seen {
    micros: Histogram<u64>,
    failed: BTreeMap<&'static str, u64>,
}

struct Load {
    env: Env,
    bucket: Bucket,
    read: ReadOptions,
    write: WriteOptions,
    value: Vec<u8>,
    wanted: Bench,
    reads: Mutex<Seen>,
    writes: Mutex<Seen>,
    last_error: Mutex<Option<Error>>,
}

pub(super) async fn run(client: Client, out: Output, wanted: Bench) -> Outcome {
    let seen = || -> std::result::Result<_, Failure> {
        let micros = Histogram::new(DIGITS).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Mutex::new(Seen {
            micros,
            failed: BTreeMap::new(),
        }))
    };
    let load = Arc::new(Load {
        env: client.env().clone(),
        bucket: client.bucket(&wanted.level.bucket),
        read: read_options(&wanted.level)?,
        write: write_options(&wanted.level)?,
        value: vec![b'x'; wanted.size],
        reads: seen()?,
        writes: seen()?,
        last_error: Mutex::default(),
        wanted,
    });
    let mut progress = Progress::new(out);
    let keys = load.wanted.keys;
    let mut storing = stream::iter(0..keys)
        .map(|key| load.store(key))
        .buffer_unordered(FILL_CONCURRENCY);
    let mut stored: u64 = 0;
    while storing.try_next().await?.is_some() {
        stored += 1;
        if stored.is_multiple_of(FILL_CONCURRENCY as u64) {
            progress.show(Some(stored as f64 / keys as f64), "storing the keys");
        }
    }
    let took = send(&load, &mut progress).await;
    progress.end();
    let reads = load.reads.lock();
    let writes = load.writes.lock();
    if reads.micros.is_empty()
        && writes.micros.is_empty()
        && let Some(error) = load.last_error.lock().take()
    {
        return Err(error.into());
    }
    if out.json {
        out.value(
            &json!({ "seconds": took.as_secs_f64(), "reads": reads.json(took), "writes": writes.json(took) }),
        )?;
        return Ok(());
    }
    let heads = [
        "", "done", "a second", "failed", "50%", "90%", "99%", "99.9%", "max",
    ]
    .map(str::to_owned);
    out.table(&[heads, reads.row("reads", took), writes.row("writes", took)])?;
    let mut latencies = reads.micros.clone();
    latencies
        .add(&writes.micros)
        .map_err(|error| Error::invalid(error.to_string()))?;
    for line in bars(&latencies) {
        out.line(line)?;
    }
    for (code, count) in reads.failed.iter().chain(&writes.failed) {
        out.line(format!("{count} failed with {code}"))?;
    }
    Ok(())
}

/// Starts all requests on schedule and waits for the last one. Returns the total time.
async fn send(load: &Arc<Load>, progress: &mut Progress) -> Duration {
    let rate = load.wanted.rate;
    let lasting = load.wanted.lasting;
    let requests = lasting.as_nanos() * u128::from(rate) / 1_000_000_000;
    let requests = u64::try_from(requests).unwrap_or(u64::MAX).max(1);
    let after = |number: u64| lasting.mul_f64(number as f64 / requests as f64);
    let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize));
    let began = load.env.now();
    for number in 0..requests {
        let mut due = began + after(number);
        let early = due.saturating_duration_since(load.env.now());
        if !early.is_zero() {
            let passed = Duration::from_secs((due - began).as_secs());
            progress.show(
                Some(passed.div_duration_f64(lasting)),
                &format!("{} of {lasting:?}", passed.as_secs()),
            );
            // Block this thread: it runs no request and wakes up within 0.1 ms, while the runtime's timer has
            // a resolution of 1 ms. Oversleeping does not count as latency of this request, but requests that
            // became due meanwhile are measured from their schedule.
            std::thread::sleep(early);
            due = load.env.now();
            // Lets the caller check for an interrupt.
            tokio::task::yield_now().await;
        }
        let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else {
            break;
        };
        load.env.spawn(request(Arc::clone(load), due, permit));
    }
    // All permits are available once every request has ended.
    let _ended = in_flight.acquire_many(IN_FLIGHT_MAX).await;
    began.elapsed()
}

async fn request(load: Arc<Load>, due: tokio::time::Instant, _permit: OwnedSemaphorePermit) {
    let key = load.env.random_below(load.wanted.keys);
    let (seen, done) = if load.env.random_below(100) < load.wanted.reads.into() {
        (
            &load.reads,
            load.bucket
                .get(name(key))
                .options(load.read.clone())
                .await
                .map(drop),
        )
    } else {
        (&load.writes, load.store(key).await)
    };
    let micros = u64::try_from(due.elapsed().as_micros()).unwrap_or(u64::MAX);
    let mut seen = seen.lock();
    match done {
        Ok(()) => {
            // The histogram resizes itself, so this cannot fail.
            let _recorded = seen.micros.record(micros);
        }
        Err(error) => {
            *seen.failed.entry(error.kind().code()).or_default() += 1;
            *load.last_error.lock() = Some(error);
        }
    }
}

fn name(key: u64) -> String {
    format!("bench:{key}")
}

impl Load {
    async fn store(&self, key: u64) -> Result<()> {
        self.bucket
            .put(name(key), self.value.clone())
            .options(self.write.clone())
            .await
            .map(drop)
    }
}

fn ms(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64() * 1e3
}

impl Seen {
    fn a_second(&self, took: Duration) -> f64 {
        self.micros.len() as f64 / took.as_secs_f64()
    }

    fn json(&self, took: Duration) -> Value {
        let percentiles = PERCENTILES
            .map(|(name, part)| (name, json!(ms(self.micros.value_at_percentile(part)))));
        let others = [
            ("done", json!(self.micros.len())),
            ("a_second", json!(self.a_second(took))),
            ("failed", json!(self.failed)),
            ("max_ms", json!(ms(self.micros.max()))),
        ];
        percentiles
            .into_iter()
            .chain(others)
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }

    fn row(&self, name: &str, took: Duration) -> [String; 9] {
        let [p50, p90, p99, p99_9] = PERCENTILES.map(|(_, percentile)| {
            format!("{:.2} ms", ms(self.micros.value_at_percentile(percentile)))
        });
        let done = self.micros.len().to_string();
        let a_second = format!("{:.0}", self.a_second(took));
        let failed = self.failed.values().sum::<u64>().to_string();
        let max = format!("{:.2} ms", ms(self.micros.max()));
        [
            name.to_owned(),
            done,
            a_second,
            failed,
            p50,
            p90,
            p99,
            p99_9,
            max,
        ]
    }
}

/// Draws the latency distribution. Each line covers up to twice the latency of the line before.
fn bars(micros: &Histogram<u64>) -> Vec<String> {
    let steps: Vec<_> = micros
        // The first line ends at 64 microseconds.
        .iter_log(64, 2.0)
        .map(|step| (step.value_iterated_to(), step.count_since_last_iteration()))
        .collect();
    let most = steps
        .iter()
        .map(|(_, count)| *count)
        .max()
        .unwrap_or_default()
        .max(1);
    let used = steps.into_iter().skip_while(|(_, count)| *count == 0);
    used.map(|(to, count)| {
        let bar = "#".repeat(usize::try_from((count * BAR).div_ceil(most)).unwrap_or_default());
        format!("{:>9.2} ms  {bar} {count}", ms(to + 1))
            .trim_end()
            .to_owned()
    })
    .collect()
}
