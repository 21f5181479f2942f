//! Server process of a Ringkeep cluster: a member in memory, or on disk with either durability setting. Also
//! prepares a cluster for a measurement.

use std::io::BufRead;
use std::sync::Arc;

use bytes::Bytes;
use ringkeep::{Bucket, Client, Node, Settings};
use ringkeep_base::env::Env;
use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Kind, Replicas, Topology};
use tokio::task::JoinSet;

/// The strong bucket.
pub(crate) const STRONG: &str = "strong";
/// Concurrent writers that fill a cluster.
const WRITERS: u64 = 512;

/// Joins through the seed or creates a cluster, prints its address, and serves until standard input ends. A
/// member that will be restarted needs a fixed path and address. `BENCH_SETTINGS` contains extra settings as
/// `name=value&name=value`.
pub(crate) fn run(kind: &str, threads: usize, seed: &str, (path, listen): (&str, &str)) {
    let runtime = crate::runtime(threads);
    let directory = tempfile::tempdir().unwrap();
    let own = if path.is_empty() {
        directory.path().join("data")
    } else {
        path.into()
    };
    let settings = Settings {
        path: (kind != "memory").then_some(own),
        durability: if kind == "sync" {
            Durability::Sync
        } else {
            Durability::Interval
        },
        listen: Some(
            if listen.is_empty() {
                "127.0.0.1:0"
            } else {
                listen
            }
            .to_owned(),
        ),
        // The default bucket. `seal` makes a strong one.
        kind: Kind::Eventual,
        create: seed.is_empty(),
        seeds: if seed.is_empty() {
            Vec::new()
        } else {
            vec![seed.to_owned()]
        },
        ..Settings::from_pairs(&std::env::var("BENCH_SETTINGS").unwrap_or_default()).unwrap()
    };
    let env = Env::system(runtime.handle().clone()).unwrap();
    let node = runtime.block_on(async {
        let node = Node::open(settings, env).await.unwrap();
        node.ready(None).await.unwrap();
        node
    });
    println!("{}", node.address().unwrap());
    let _end = std::io::stdin().lock().lines().next();
    runtime.block_on(node.close(None)).unwrap();
}

/// Makes the first write, which seals the cluster, and waits until all members serve. Returns the topology.
pub(crate) async fn seal(address: &str, members: u8) -> Arc<Topology> {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let client = Client::connect(&format!("ringkeep://{address}"), env)
        .await
        .unwrap();
    client.default_bucket().put("first", "write").await.unwrap();
    // New members learn each other's addresses with the next gossip round.
    while let Err(error) = client
        .default_bucket()
        .put("second", "write")
        .w(members.into())
        .await
    {
        assert!(error.retryable(), "{error}");
    }
    client
        .create_bucket(BucketSettings::named(STRONG, Replicas::Count(3)))
        .await
        .unwrap();
    client.topology().unwrap()
}

/// Name of a key that `fill` writes.
pub(crate) fn key(number: u64) -> String {
    format!("key:{number:010}")
}

/// Writes this number of keys.
pub(crate) async fn fill(
    bucket: &Bucket,
    keys: u64,
    value: impl Fn(u64) -> Bytes + Clone + Send + Sync + 'static,
) {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let bucket = bucket.clone();
        let value = value.clone();
        writers.spawn(async move {
            for number in (writer..keys).step_by(usize::try_from(WRITERS).unwrap()) {
                while let Err(error) = bucket.put(key(number), value(number)).await {
                    assert!(error.retryable(), "{error}");
                }
            }
        });
    }
    while let Some(ended) = writers.join_next().await {
        ended.unwrap();
    }
}
