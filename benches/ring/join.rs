//! Measures the latency of requests while a fourth member joins a full cluster, compared with the same
//! requests before and after, and the speed of the move. No request may fail.
//!
//! Requests arrive at a fixed rate, far below the capacity of the cluster. A pause therefore delays every
//! request that arrives during it, not only one.
//! Usage: `ring join [megabytes] [requests a second] [threads] [bucket]`, with the bucket `strong` or `default`,
//! which is eventual.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringkeep::{Bucket, Client, Result};
use ringkeep_base::env::Env;

use crate::paced::Felt;
use crate::process::Server;
use crate::{node, paced};

const VALUE_BYTES: u64 = 1_000;
/// Size of the random data from which all values are cut. They cannot be compressed.
const NOISE_BYTES: u64 = 1 << 20;
/// Duration of the measurement at rest, before and after the join.
const QUIET: Duration = Duration::from_secs(10);
/// The servers count as idle below this CPU usage, in cores. Background work of the writes is then done.
const REST: f64 = 0.1;
/// Highest allowed increase of the p99 latency.
const RATIO_MAX: f64 = 2.0;

/// The client, and the parameters of its requests.
struct Asker {
    client: Client,
    bucket: Bucket,
    noise: Bytes,
    keys: u64,
    per_second: u64,
}

pub(crate) fn run(megabytes: u64, per_second: u64, threads: usize, bucket: &str) {
    let runtime = crate::runtime(threads);
    let directory = tempfile::tempdir().unwrap();
    let start = |index: usize, seed: &str| {
        let path = directory
            .path()
            .join(format!("n{index}"))
            .display()
            .to_string();
        let arguments =
            ["node", "interval", &threads.to_string(), seed, &path, ""].map(str::to_owned);
        move || Server::start(&arguments.each_ref().map(String::as_str))
    };
    let first = start(0, "")();
    let seed = first.address.clone();
    let mut servers = vec![first, start(1, &seed)(), start(2, &seed)()];
    let (quiet, joining) = (Arc::new(Felt::default()), Arc::new(Felt::default()));
    let (moved, took) = runtime.block_on(async {
        node::seal(&seed, 3).await;
        let asker = Asker::new(
            &servers,
            bucket,
            megabytes * 1_000_000 / VALUE_BYTES,
            per_second,
        )
        .await;
        let filler = Arc::clone(&asker);
        node::fill(&asker.bucket, asker.keys, move |number| {
            filler.value(number)
        })
        .await;
        rest(&servers).await;
        asker.ask(&quiet, tokio::time::sleep(QUIET)).await;
        let began = Instant::now();
        let share = asker.ask(&joining, async {
            servers.push(tokio::task::spawn_blocking(start(3, &seed)).await.unwrap());
            asker.moved().await
        });
        let moved = share.await * f64::from(u32::try_from(megabytes).unwrap());
        let took = began.elapsed().as_secs_f64();
        rest(&servers).await;
        asker.ask(&quiet, tokio::time::sleep(QUIET)).await;
        (moved, took)
    });
    println!(
        "join ({bucket}): {moved:.0} of {megabytes} MB went to a fourth member in {took:.1} s, {:.1} MB/s, \
         beside {per_second} requests a second",
        moved / took
    );
    if per_second > 0 {
        paced::compare(&quiet, &joining, "while it joins", RATIO_MAX);
    }
}

/// Waits until the servers are idle.
async fn rest(servers: &[Server]) {
    let used_us = || servers.iter().map(Server::cpu_us).sum::<f64>();
    let mut before = used_us();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = used_us();
        if now - before < REST * 1e6 {
            return;
        }
        before = now;
    }
}

impl Asker {
    async fn new(servers: &[Server], bucket: &str, keys: u64, per_second: u64) -> Arc<Self> {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let noise: Vec<u8> = (0..NOISE_BYTES / 8)
            .flat_map(|_| env.random().to_le_bytes())
            .collect();
        let addresses: Vec<&str> = servers
            .iter()
            .map(|server| server.address.as_str())
            .collect();
        let client = Client::connect(&format!("ringkeep://{}", addresses.join(",")), env)
            .await
            .unwrap();
        let bucket = client.bucket(bucket);
        Arc::new(Self {
            client,
            bucket,
            noise: noise.into(),
            keys,
            per_second,
        })
    }

    /// Returns a value for a key. Different numbers give different values.
    fn value(&self, number: u64) -> Bytes {
        let at = usize::try_from(number * 7_919 % (NOISE_BYTES - VALUE_BYTES)).unwrap();
        self.noise
            .slice(at..at + usize::try_from(VALUE_BYTES).unwrap())
    }

    async fn put(&self, number: u64, value: Bytes) -> Result<()> {
        self.bucket
            .put(node::key(number % self.keys), value)
            .await
            .map(drop)
    }

    /// Sends puts and gets at the fixed rate until `meanwhile` completes.
    async fn ask<T>(self: &Arc<Self>, felt: &Arc<Felt>, meanwhile: impl Future<Output = T>) -> T {
        let request = |number| {
            let asker = Arc::clone(self);
            async move { asker.ask_one(number).await }
        };
        paced::ask(felt, self.per_second, request, meanwhile).await
    }

    async fn ask_one(&self, number: u64) -> Result<()> {
        // Spreads consecutive requests over the key space and eventually reaches every key.
        let key = number * 104_729 % self.keys;
        if number.is_multiple_of(2) {
            return self.put(key, self.value(number)).await;
        }
        let value = self.bucket.get(node::key(key)).await?;
        assert!(value.is_some(), "key {key} is lost");
        Ok(())
    }

    /// Waits until no partition is moving. Returns the share of all keys that the new member holds.
    async fn moved(&self) -> f64 {
        loop {
            let status = self.client.status().await.unwrap();
            if let Some(newcomer) = status.members.get(3)
                && newcomer.owns > 0.0
                && status.partitions_moving == 0
            {
                // `owns` is a share of all replicas, and each key has three.
                return newcomer.owns * 3.0;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
