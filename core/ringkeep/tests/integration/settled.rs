//! Tombstone garbage collection on real disks returns the space of deleted keys.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::{TIMEOUT, until};
use ringkeep::{Env, Node, Receipt, Result, Settings};
use ringkeep_node::{NodeParts, internal};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_testing::{Cluster, ClusterOptions};
use ringkeep_wire::{Limits, TcpTransport};

const KEYS: u32 = 6_000;
const KEPT: u32 = KEYS / 10;

fn metric(node: &Node, name: &str) -> f64 {
    node.metrics().get(name).copied().unwrap()
}

/// Total size of all files below a directory.
fn bytes_below(directory: &Path) -> u64 {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory).unwrap().flatten() {
        // Not counted: the space that is reserved for a full disk.
        if entry.file_name() == "RESERVE" {
            continue;
        }
        // A file may be deleted in the meantime.
        let Ok(kind) = entry.metadata() else { continue };
        bytes += if kind.is_dir() {
            bytes_below(&entry.path())
        } else {
            kind.len()
        };
    }
    bytes
}

/// Repeats a write until all owners have stored it. They refuse records that are older than a second, so a
/// write fails if the machine stands still for that long.
async fn stored<W: IntoFuture<Output = Result<Receipt>>>(env: &Env, write: impl Fn() -> W) {
    let deadline = env.deadline(TIMEOUT);
    while let Err(error) = write().await {
        assert!(!deadline.passed(), "{error}");
    }
}

/// Three nodes that collect tombstones after a second.
async fn collecting_cluster(directory: &Path) -> Cluster {
    let mut settings = Settings {
        partitions: 16,
        ..crate::eventual()
    };
    settings.limits.record_age_ms = 1_000;
    settings.timeouts.peer_ms = 2_000;
    settings.memory_bytes = 4 << 20;
    let options = ClusterOptions {
        size: 3,
        n: 3,
        path: Some(directory.to_owned()),
        settings,
    };
    Cluster::start(options).await.unwrap()
}

/// Kills a node, and deletes its tables and its log.
async fn lose_data(cluster: &Cluster, directory: &Path, index: usize) {
    cluster.kill(index).await.unwrap();
    for folder in ["tables/tables", "log"] {
        let folder = directory.join(format!("node-{index}")).join(folder);
        for entry in std::fs::read_dir(folder).unwrap() {
            std::fs::remove_file(entry.unwrap().path()).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loss_that_could_bring_deleted_keys_back_needs_an_operator() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = collecting_cluster(directory.path()).await;
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = cluster.node(0).unwrap();
    let bucket = node.default_bucket();
    stored(&env, || bucket.put("key", "value").w(3)).await;
    // Before any collection, the node is repaired by itself.
    lose_data(&cluster, directory.path(), 2).await;
    cluster.restart(2).await.unwrap();
    crate::until_healthy(&node).await;

    stored(&env, || bucket.delete("key").w(3)).await;
    let is_removed = |node: &Node| metric(node, "tombstone_gc_removed") > 0.0;
    until(&env, "the tombstone is collected", || {
        cluster.nodes().iter().flatten().any(is_removed)
    })
    .await;
    // A consent that a start did not need is gone.
    let consent = directory.path().join("node-2/ACCEPT_LOSS");
    cluster.kill(2).await.unwrap();
    std::fs::write(&consent, "").unwrap();
    cluster.restart(2).await.unwrap();
    lose_data(&cluster, directory.path(), 2).await;
    for _ in 0..2 {
        let refused = cluster.restart(2).await.unwrap_err();
        assert!(refused.message().contains("ACCEPT_LOSS"), "{refused}");
    }

    std::fs::write(&consent, "").unwrap();
    cluster.restart(2).await.unwrap();
    assert!(!consent.exists());
    crate::until_healthy(&node).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_space_of_deleted_keys_comes_back() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = collecting_cluster(directory.path()).await;
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let bucket = cluster.node(0).unwrap().default_bucket();
    for number in 0..KEYS {
        // Random bytes, which do not compress.
        let mut state = u64::from(number) + 1;
        let value: Vec<u8> = std::iter::repeat_with(|| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 56) as u8
        })
        .take(2_048)
        .collect();
        stored(&env, || {
            bucket.put(format!("key:{number}"), value.clone()).w(3)
        })
        .await;
    }
    let before = bytes_below(directory.path());
    assert!(before > u64::from(KEYS) * 2_048 * 3, "{before} bytes");
    for number in KEPT..KEYS {
        stored(&env, || bucket.delete(format!("key:{number}")).w(3)).await;
    }
    let removed = || {
        (0..3)
            .map(|index| metric(&cluster.node(index).unwrap(), "tombstone_gc_removed"))
            .sum::<f64>()
    };
    until(&env, "every deleted key is collected", || {
        removed() >= f64::from(KEYS - KEPT)
    })
    .await;
    until(&env, "four fifths of the space are back", || {
        bytes_below(directory.path()) < before / 5
    })
    .await;
    for number in [0, KEPT - 1] {
        let value = cluster
            .node(1)
            .unwrap()
            .default_bucket()
            .get(format!("key:{number}"))
            .await
            .unwrap();
        assert_eq!(value.map(|value| value.len()), Some(2_048));
    }
    cluster.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_few_deletes_do_not_make_a_node_read_all_its_data_again_and_again() {
    const VALUES: u64 = 200;
    const VALUE_BYTES: usize = 100_000;
    let mut settings = Settings {
        partitions: 8,
        ..crate::eventual()
    };
    settings.limits.record_age_ms = 1_000;
    let env = crate::strong::Paced::env();
    let disk = MemoryDisk::faithful();
    let parts = NodeParts {
        engine: Arc::new(MemoryEngine::open(&disk, settings.durability).unwrap()),
        transport: Arc::new(TcpTransport::new(&env, Limits::of(&settings))),
        env: env.clone(),
        settings,
        objects: None,
        set_aside: None,
    };
    let node = internal::open_with(parts).await.unwrap();
    let bucket = node.default_bucket();
    for number in 0..VALUES {
        let value = vec![7; VALUE_BYTES];
        bucket.put(format!("kept:{number}"), value).await.unwrap();
    }
    let before = disk.bytes_read();
    for number in 0..400 {
        bucket.delete(format!("gone:{number}")).await.unwrap();
        env.sleep(Duration::from_millis(50)).await;
    }
    let passes = (disk.bytes_read() - before) / (VALUES * VALUE_BYTES as u64);
    assert!(passes < 8, "all data was read {passes} times");
    env.sleep(Duration::from_secs(30)).await;
    assert!(metric(&node, "tombstone_gc_removed") > 399.0);
}
