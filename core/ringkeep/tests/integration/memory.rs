//! Nodes without a disk at the limit of `memory_bytes`: they warn, refuse writes, and go on after deletes.

use ringkeep::{Bucket, ErrorKind, Node, Settings};
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_testing::{Cluster, ClusterOptions};

use crate::TIMEOUT;

const MEMORY_BYTES: u64 = 32 << 20;
const VALUE_BYTES: usize = 50_000;

fn small(settings: Settings) -> Settings {
    let timeout_ms = u64::try_from(TIMEOUT.as_millis()).unwrap();
    Settings {
        memory_bytes: MEMORY_BYTES,
        partitions: 8,
        timeout_ms,
        ..settings
    }
}

async fn cluster(size: usize, settings: Settings) -> Cluster {
    Cluster::start(ClusterOptions {
        size,
        n: 3,
        path: None,
        settings,
    })
    .await
    .unwrap()
}

async fn put(bucket: &Bucket, number: usize) -> ringkeep::Result<()> {
    bucket
        .put(format!("k{number}"), vec![7; VALUE_BYTES])
        .await
        .map(drop)
}

/// Writes until a write is refused. Returns the number of stored keys.
async fn fill(bucket: &Bucket, watched: &Node) -> usize {
    let mut warned = false;
    for number in 0..usize::try_from(MEMORY_BYTES).unwrap() / VALUE_BYTES {
        if let Err(error) = put(bucket, number).await {
            assert_eq!(
                (error.kind(), warned),
                (ErrorKind::StorageFull, true),
                "{error}"
            );
            return number;
        }
        warned |= watched.metrics()["problem_memory_low"] > 0.0;
    }
    panic!("the values alone exceed memory_bytes");
}

/// Checks that reads and deletes work, and writes afterwards.
async fn recover(bucket: &Bucket, stored: usize) {
    for number in 0..stored {
        assert!(bucket.get(format!("k{number}")).await.unwrap().is_some());
        bucket.delete(format!("k{number}")).await.unwrap();
    }
    for number in 0..stored / 2 {
        put(bucket, number).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_disk_warns_then_refuses_writes_until_keys_are_deleted() {
    for settings in [Settings::default(), crate::eventual()] {
        for size in [1, 3] {
            let cluster = cluster(size, small(settings.clone())).await;
            let node = cluster.node(0).unwrap();
            let client = cluster.client().await.unwrap();
            let stored = fill(&client.default_bucket(), &node).await;
            assert!(stored > 150, "{stored}");
            recover(&client.default_bucket(), stored).await;
        }
    }
}

/// The leader has room for writes that its followers cannot take.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_followers_do_not_block_the_deletes_of_a_larger_leader() {
    let mut cluster = cluster(
        1,
        Settings {
            memory_bytes: 8 * MEMORY_BYTES,
            ..small(Settings::default())
        },
    )
    .await;
    for _ in 0..2 {
        cluster.join(small(Settings::default())).await.unwrap();
    }
    cluster.settle(TIMEOUT).await.unwrap();
    let bucket = cluster.node(0).unwrap().default_bucket();
    let follower = cluster.node(1).unwrap();
    let stored = fill(&bucket, &follower).await;
    // Each shard gets further writes, also those that the large node leads.
    let mut refused = 0;
    for number in stored..stored + 100 {
        match put(&bucket, number).await {
            Ok(()) => {}
            Err(error) => refused += usize::from(error.kind() == ErrorKind::StorageFull),
        }
    }
    assert!(refused > 50, "{refused}");
    recover(&bucket, stored).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_empty_a_queue_that_has_filled_its_nodes() {
    for size in [1, 3] {
        let cluster = cluster(size, small(Settings::default())).await;
        let queue = cluster
            .client()
            .await
            .unwrap()
            .default_bucket()
            .strong()
            .queue("mail");
        let refusal = loop {
            let Err(error) = queue.push(vec![7; VALUE_BYTES]).await else {
                continue;
            };
            break error;
        };
        assert_eq!(refusal.kind(), ErrorKind::StorageFull, "{refusal}");
        let pushed = queue.stats().await.unwrap().waiting;
        queue
            .claim()
            .await
            .unwrap()
            .unwrap()
            .release(std::time::Duration::ZERO)
            .await
            .unwrap();
        for _ in 0..pushed {
            queue.claim().await.unwrap().unwrap().done().await.unwrap();
        }
        queue.push("more").await.unwrap();
    }
}

/// The new keys come first in the order of the catch-up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_catches_up_without_room_for_its_old_and_its_new_keys_together() {
    for partitions in [1, 8, 64] {
        let cluster = cluster(
            3,
            Settings {
                partitions,
                ..small(Settings::default())
            },
        )
        .await;
        let node = cluster.node(0).unwrap();
        let bucket = node.default_bucket();
        let stored = fill(&bucket, &node).await;
        cluster.kill(2).await.unwrap();
        bucket
            .clear(ringkeep::ScanOptions::default())
            .await
            .unwrap();
        for number in 0..stored * 2 / 3 {
            bucket
                .put(format!("a{number}"), vec![8; VALUE_BYTES])
                .await
                .unwrap();
        }
        cluster.restart(2).await.unwrap();
        cluster.settle(TIMEOUT).await.unwrap();
        cluster.kill(1).await.unwrap();
        let returned = cluster.node(2).unwrap().default_bucket();
        for number in 0..stored * 2 / 3 {
            assert!(returned.delete(format!("a{number}")).await.is_ok());
        }
        assert_eq!(
            returned
                .count(ringkeep::ScanOptions::default())
                .await
                .unwrap(),
            0
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_replica_catches_up_after_small_values_have_replaced_its_large_ones() {
    for partitions in [1, 64] {
        let settings = Settings {
            partitions,
            ..small(Settings::default())
        };
        let mut cluster = cluster(
            2,
            Settings {
                memory_bytes: 8 * MEMORY_BYTES,
                ..settings.clone()
            },
        )
        .await;
        cluster.join(settings).await.unwrap();
        cluster.settle(TIMEOUT).await.unwrap();
        let bucket = cluster.node(0).unwrap().default_bucket();
        let keys = usize::try_from(MEMORY_BYTES).unwrap() / VALUE_BYTES / 2;
        for number in 0..keys {
            put(&bucket, number).await.unwrap();
        }
        for number in 0..keys {
            bucket
                .put(format!("k{number}"), vec![8; VALUE_BYTES / 10])
                .await
                .unwrap();
        }
        cluster.settle(TIMEOUT).await.unwrap();
        cluster.kill(1).await.unwrap();
        put(&bucket, 0).await.unwrap();
    }
}

#[tokio::test]
async fn a_bucket_whose_shards_do_not_fit_into_the_memory_is_refused() {
    let settings = Settings {
        memory_bytes: 64 << 20,
        ..crate::patient()
    };
    let cluster = cluster(1, settings).await;
    let node = cluster.node(0).unwrap();
    let bucket = |number| BucketSettings::named(format!("b{number}"), Replicas::Count(3));
    for number in 1..10 {
        node.create_bucket(bucket(number)).await.unwrap();
    }
    let refused = node.create_bucket(bucket(10)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument);
    assert!(refused.message().contains("memory_bytes"), "{refused}");
    let colocated = BucketSettings {
        colocated: true,
        ..bucket(10)
    };
    node.create_bucket(colocated).await.unwrap();
}
