//! Measures the CPU time for each key when a program reads all keys of a bucket, with 256 partitions and with
//! one, on one node and on three. The nodes run in this process and store their data on disk.
//! Usage: `scan [keys] [rounds]`.

#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]
#![expect(clippy::unwrap_used, reason = "a benchmark ends at the first surprise")]

use ringkeep::{Bucket, Kind, ScanOptions, Settings};
use ringkeep_testing::{Cluster, ClusterOptions};

#[path = "support/cpu.rs"]
mod cpu;

/// Partitions of the compared clusters.
const PARTITIONS: [u32; 2] = [256, 1];
/// Keys written or read by one call.
const CONCURRENCY: u64 = 1_000;

fn main() {
    let argument = |at| std::env::args().nth(at);
    let keys = argument(1).map_or(200_000, |text| text.parse().unwrap());
    let rounds = argument(2).map_or(3, |text| text.parse().unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    println!(
        "{keys} keys of 100 bytes; CPU time of all nodes for each key in µs, medians of {rounds} rounds\n"
    );
    println!(
        "{:<10} {:>5} {:>14} {:>13} {:>7} {:>12}",
        "bucket", "nodes", "256 partitions", "1 partition", "ratio", "random gets"
    );
    for kind in [Kind::Strong, Kind::Eventual] {
        for nodes in [1, 3] {
            let [(many, gets), (one, _)] = PARTITIONS
                .map(|partitions| runtime.block_on(measure(kind, nodes, partitions, keys, rounds)));
            let name = format!("{kind:?}").to_lowercase();
            println!(
                "{name:<10} {nodes:>5} {many:>14.2} {one:>13.2} {:>7.2} {gets:>12.2}",
                many / one
            );
        }
    }
}

/// The CPU time for each key of a whole scan, and of random gets.
async fn measure(
    kind: Kind,
    nodes: usize,
    partitions: u32,
    keys: u64,
    rounds: usize,
) -> (f64, f64) {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings {
        kind,
        partitions,
        ..Settings::default()
    };
    let path = Some(directory.path().to_owned());
    let n = u32::try_from(nodes).unwrap();
    let cluster = Cluster::start(ClusterOptions {
        size: nodes,
        n,
        path,
        settings,
    })
    .await
    .unwrap();
    let bucket = cluster.node(0).unwrap().default_bucket();
    for from in (0..keys).step_by(usize::try_from(CONCURRENCY).unwrap()) {
        let items = (from..from + CONCURRENCY).map(|number| (key(number), vec![b'v'; 100]));
        for stored in bucket.put_many(items).await {
            stored.unwrap();
        }
    }
    let mut scans = Vec::new();
    let mut gets = Vec::new();
    for _ in 0..rounds {
        scans.push(cost(keys, scan(&bucket, keys)).await);
        gets.push(cost(keys, get(&bucket, keys)).await);
    }
    cluster.close().await.unwrap();
    (median(scans), median(gets))
}

async fn scan(bucket: &Bucket, keys: u64) {
    let mut scan = bucket.scan(ScanOptions::default());
    let mut found = 0;
    while scan.next().await.unwrap().is_some() {
        found += 1;
    }
    assert_eq!(found, keys);
}

async fn get(bucket: &Bucket, keys: u64) {
    for from in (0..keys).step_by(usize::try_from(CONCURRENCY).unwrap()) {
        for found in bucket
            .get_many((from..from + CONCURRENCY).map(|number| key(number * 104_729 % keys)))
            .await
        {
            assert!(found.unwrap().is_some());
        }
    }
}

fn key(number: u64) -> String {
    format!("key:{number:010}")
}

async fn cost(keys: u64, work: impl Future<Output = ()>) -> f64 {
    let before = cpu::cpu_us(std::process::id());
    work.await;
    (cpu::cpu_us(std::process::id()) - before) / keys as f64
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap()
}
