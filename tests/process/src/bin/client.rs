//! Client process: `client URI`. Creates the bucket `EVENTUAL` and writes new keys from several tasks until
//! `verify`.
//!
//! Answers each line of input: `acked`, `some N`, `progress N`, `read N`, `verify FIRST`, `remove ID`.

use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringkeep::{Bucket, Client, Env};
use ringkeep_process::{EVENTUAL, Failure, VERIFIED_KEYS, value_of};
use ringkeep_ring::{BucketSettings, Replicas};

/// Concurrent writer tasks.
const WRITERS: u64 = 8;
/// Maximum number of concurrent reader tasks.
const READERS: usize = 32;
/// Pause of a writer after each write. It keeps the number of keys small enough to read all of them in
/// seconds.
const PAUSE: Duration = Duration::from_millis(10);
/// Polling interval of `progress`.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of a write. Longer than members need to detect a failed member.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Number of polls before `progress` fails.
const PROGRESS_LOOKS_MAX: u32 = 3_000;

/// State shared by all tasks.
struct Work {
    env: Env,
    client: Client,
    bucket: Bucket,
    acked: Mutex<Vec<String>>,
    /// Error message of the last failed write.
    failed: Mutex<String>,
    stop: AtomicBool,
}

async fn write(work: Arc<Work>, writer: u64) {
    for number in 0_u64.. {
        if work.stop.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("{writer}-{number}");
        match work
            .bucket
            .put(key.clone(), value_of(&key))
            .timeout(TIMEOUT)
            .await
        {
            Ok(_) => work.acked.lock().push(key),
            Err(error) => *work.failed.lock() = error.to_string(),
        }
        work.env.sleep(PAUSE).await;
    }
}

impl Work {
    fn count(&self) -> usize {
        self.acked.lock().len()
    }

    fn some(&self, count: u64) -> Vec<String> {
        let acked = self.acked.lock();
        let pick = |_| {
            let at = self
                .env
                .random_below(u64::try_from(acked.len()).unwrap_or(0));
            acked.get(usize::try_from(at).unwrap_or(0)).cloned()
        };
        (0..count).filter_map(pick).collect()
    }

    async fn progress(&self, count: usize) -> String {
        let goal = self.count() + count;
        for _ in 0..PROGRESS_LOOKS_MAX {
            if self.count() >= goal {
                return "progressed".to_owned();
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
        format!(
            "{} of {goal} writes were acknowledged; the last failure: {}",
            self.count(),
            self.failed.lock()
        )
    }

    /// Reads keys and checks their values.
    async fn read(&self, keys: Vec<String>) -> Result<(), String> {
        for key in keys {
            match self.bucket.get(key.clone()).await {
                Ok(Some(value)) if *value == *value_of(&key).as_bytes() => {}
                Ok(Some(_)) => return Err(format!("key {key} has another value")),
                Ok(None) => return Err(format!("key {key} was acknowledged and is not there")),
                Err(error) => return Err(format!("key {key} cannot be read: {error}")),
            }
        }
        Ok(())
    }

    /// Stops writing and reads a page of the acknowledged keys, with many tasks at once.
    async fn verify(self: &Arc<Self>, first: usize) -> Result<(), String> {
        self.stop.store(true, Ordering::Relaxed);
        let keys = Vec::from_iter(
            self.acked
                .lock()
                .iter()
                .skip(first)
                .take(VERIFIED_KEYS)
                .cloned(),
        );
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        for part in keys
            .chunks(keys.len() / READERS + 1)
            .map(<[String]>::to_vec)
        {
            let work = Arc::clone(self);
            let sender = sender.clone();
            // Sending fails only if another part has failed, which ends `verify`.
            self.env
                .spawn(async move { drop(sender.send(work.read(part).await)) });
        }
        drop(sender);
        while let Some(result) = receiver.recv().await {
            result?;
        }
        Ok(())
    }
}

async fn answer(work: &Arc<Work>, line: &str) -> Result<String, Failure> {
    let outcome =
        |result: Result<(), String>, well: &str| result.err().unwrap_or_else(|| well.to_owned());
    let (request, rest) = line.split_once(' ').unwrap_or((line, "0"));
    if request == "remove" {
        let removed = work.client.remove(rest, true).await;
        return Ok(outcome(
            removed.map(drop).map_err(|error| error.to_string()),
            "removed",
        ));
    }
    let count: u64 = rest.parse()?;
    Ok(match request {
        "acked" => work.count().to_string(),
        "some" => work.some(count).join(" "),
        "progress" => work.progress(usize::try_from(count)?).await,
        "read" => outcome(work.read(work.some(count)).await, "read"),
        "verify" => outcome(work.verify(usize::try_from(count)?).await, "verified"),
        other => return Err(format!("the request {other:?} is not known").into()),
    })
}

fn main() -> Result<(), Failure> {
    let uri = std::env::args().nth(1).ok_or("usage: client URI")?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let env = Env::system(runtime.handle().clone())?;
    let client = runtime.block_on(Client::connect(&uri, env.clone()))?;
    runtime
        .block_on(client.create_bucket(BucketSettings::eventual(EVENTUAL, Replicas::Count(3))))?;
    let work = Arc::new(Work {
        env: env.clone(),
        bucket: client.bucket(EVENTUAL),
        client,
        acked: Mutex::default(),
        failed: Mutex::default(),
        stop: AtomicBool::new(false),
    });
    for writer in 0..WRITERS {
        env.spawn(write(Arc::clone(&work), writer));
    }
    println!("ready");
    for line in std::io::stdin().lock().lines() {
        println!("{}", runtime.block_on(answer(&work, &line?))?);
    }
    Ok(())
}
