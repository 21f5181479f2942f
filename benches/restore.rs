//! Measures how fast a cluster of three restores the backup of another one. The nodes run in this process and
//! store their data on disk. Usage: `restore [megabytes]`.

#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads real clocks")]
#![expect(clippy::unwrap_used, reason = "a benchmark ends at the first surprise")]

use std::path::Path;
use std::time::{Duration, Instant};

use ringkeep::{Kind, ScanOptions, Settings};
use ringkeep_testing::{Cluster, ClusterOptions};

const NODES: usize = 3;
const VALUE_BYTES: usize = 1_000;
/// Values in a megabyte, which one call writes.
const CONCURRENCY: u32 = 1_000;

fn main() {
    let megabytes = std::env::args()
        .nth(1)
        .map_or(200, |text| text.parse().unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    for kind in [Kind::Strong, Kind::Eventual] {
        let seconds = runtime.block_on(measure(kind, megabytes)).as_secs_f64();
        let name = format!("{kind:?}").to_lowercase();
        let rate = f64::from(megabytes) / seconds;
        println!(
            "{name}: {megabytes} MB restored to {NODES} replicas in {seconds:.1} s, {rate:.0} MB/s each"
        );
    }
}

async fn cluster(kind: Kind, path: &Path) -> Cluster {
    let settings = Settings {
        kind,
        ..Settings::default()
    };
    Cluster::start(ClusterOptions {
        size: NODES,
        n: 3,
        path: Some(path.to_owned()),
        settings,
    })
    .await
    .unwrap()
}

async fn measure(kind: Kind, megabytes: u32) -> Duration {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(kind, &directory.path().join("old")).await;
    let bucket = old.node(0).unwrap().default_bucket();
    for megabyte in 0..megabytes {
        let item = |number| (format!("key:{megabyte}:{number}"), vec![b'v'; VALUE_BYTES]);
        for stored in bucket.put_many((0..CONCURRENCY).map(item)).await {
            stored.unwrap();
        }
    }
    let file = directory.path().join("backup");
    let backup = old
        .node(0)
        .unwrap()
        .backup(ringkeep::BackupOptions::new(file.to_str().unwrap()))
        .await
        .unwrap();
    backup.wait(None).await.unwrap();
    old.close().await.unwrap();

    let new = cluster(kind, &directory.path().join("new")).await;
    let began = Instant::now();
    let node = new.node(0).unwrap();
    let restore = node
        .restore(ringkeep::RestoreOptions::new(file.to_str().unwrap()))
        .await
        .unwrap();
    restore.wait(None).await.unwrap();
    let took = began.elapsed();
    let keys = node.default_bucket().count(ScanOptions::default()).await;
    assert_eq!(keys.unwrap(), u64::from(megabytes * CONCURRENCY));
    new.close().await.unwrap();
    took
}
