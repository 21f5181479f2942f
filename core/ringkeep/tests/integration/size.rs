//! Scans cost only what their keys need, and the status tells when full disks stop writes.

use std::time::Duration;

use ringkeep::{Bucket, BucketSettings, Node, Replicas, Result, ScanOptions, Settings};
use ringkeep_node::internal;
use ringkeep_storage::key::meta_bounds;
use ringkeep_testing::{Cluster, ClusterOptions};

use crate::TIMEOUT;

async fn ring() -> Cluster {
    let settings = Settings {
        partitions: 16,
        ..crate::patient()
    };
    Cluster::start(ClusterOptions {
        size: 3,
        n: 3,
        path: None,
        settings,
    })
    .await
    .unwrap()
}

async fn count(bucket: &Bucket, prefix: &str) -> Result<u64> {
    bucket
        .count(ScanOptions {
            prefix: prefix.to_owned().into(),
            ..ScanOptions::default()
        })
        .await
}

/// The number of strong shards of which a node stores anything.
fn shards(node: &Node) -> usize {
    let notes = meta_bounds("strong/");
    internal::engine_of(node)
        .scan(&notes.from, &notes.to, usize::MAX, usize::MAX)
        .unwrap()
        .items
        .len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_leaves_no_state_in_empty_shards() {
    let cluster = ring().await;
    let nodes = [0, 1, 2].map(|index| cluster.node(index).unwrap());
    cluster.settle(TIMEOUT).await.unwrap();
    nodes[0].default_bucket().put("k", "v").await.unwrap();
    for node in &nodes {
        assert_eq!(count(&node.default_bucket(), "").await.unwrap(), 1);
        assert_eq!(count(&node.default_bucket(), "{none}").await.unwrap(), 0);
    }
    assert!(
        nodes.iter().all(|node| shards(node) <= 1),
        "{:?}",
        nodes.each_ref().map(shards)
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_of_one_tag_needs_no_other_partition() {
    let cluster = ring().await;
    let node = cluster.node(0).unwrap();
    let once = || Replicas::Count(1);
    node.create_bucket(BucketSettings::named("strong", once()))
        .await
        .unwrap();
    node.create_bucket(BucketSettings::eventual("eventual", once()))
        .await
        .unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    let topology = node.topology().unwrap();
    let mut tags = Vec::new();
    let dead = topology
        .members
        .values()
        .find(|member| member.id == cluster.node(2).unwrap().id())
        .unwrap();
    for name in ["strong", "eventual"] {
        let bucket = topology.bucket_named(name).unwrap();
        for tag in (0..20).map(|number| format!("user:{{{number}}}")) {
            node.bucket(name)
                .put(format!("{tag}:a"), "v")
                .await
                .unwrap();
            node.bucket(name)
                .put(format!("{tag}:b"), "v")
                .await
                .unwrap();
            if topology.owners(topology.partition_of(bucket.id, tag.as_bytes()), bucket)[0]
                != dead.number
            {
                tags.push((name, tag));
            }
        }
        // An open tag can go on in any partition.
        assert_eq!(count(&node.bucket(name), "user:{1").await.unwrap(), 22);
    }
    cluster.kill(2).await.unwrap();
    assert!(tags.len() > 10);
    for (name, tag) in tags {
        assert_eq!(
            count(&node.bucket(name), &tag).await.unwrap(),
            2,
            "{tag} in {name}"
        );
    }
    cluster.close().await.unwrap();
}

#[test]
fn a_ring_is_unavailable_while_most_of_its_disks_are_full() {
    crate::anti_entropy::run(3_600_000, async |ring| {
        for (index, is_full, expected) in [
            (1, true, "degraded"),
            (2, true, "unavailable"),
            (1, false, "degraded"),
        ] {
            ring.disks[index].set_full(is_full);
            ring.env.sleep(Duration::from_secs(10)).await;
            for node in &ring.nodes {
                let status = node.status().await.unwrap();
                assert_eq!(
                    (&*status.health, status.available),
                    (expected, expected == "degraded")
                );
            }
        }
        ring.disks[2].set_full(false);
        ring.close().await;
    });
}
