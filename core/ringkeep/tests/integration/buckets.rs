//! Altering, clearing and dropping buckets in a cluster of real nodes. Data of a dropped bucket never comes
//! back, even if a node was down.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::TIMEOUT;
use bytes::Bytes;
use ringkeep::{Env, Error, ErrorKind, Node, ScanOptions, Store};
use ringkeep_ring::{BucketChanges, BucketSettings, Level, Replicas, Resolver};
use ringkeep_store::driver_of;
use ringkeep_testing::{Cluster, ClusterOptions};

const KEYS: u64 = 200;

fn carts() -> BucketSettings {
    BucketSettings::eventual("carts", Replicas::Count(3))
}

fn metric(node: &Node, name: &str) -> f64 {
    node.metrics().get(name).copied().unwrap()
}

async fn fill(store: &Store, value: &str) {
    let items = (0..KEYS).map(|number| (format!("key:{number:03}"), value.to_owned()));
    for stored in store.bucket("carts").put_many(items).await {
        stored.unwrap();
    }
}

async fn shown(store: &Store) -> u64 {
    store
        .bucket("carts")
        .count(ScanOptions::default())
        .await
        .unwrap()
}

async fn with_carts(size: usize, path: Option<std::path::PathBuf>) -> Cluster {
    let options = ClusterOptions {
        size,
        path,
        ..crate::eventual_cluster()
    };
    let cluster = Cluster::start(options).await.unwrap();
    let node = cluster.node(0).unwrap();
    node.create_bucket(carts()).await.unwrap();
    fill(node.store(), "old").await;
    cluster.settle(TIMEOUT).await.unwrap();
    cluster
}

fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    result.unwrap_err().kind()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_bucket_is_gone_for_everyone_and_a_new_one_starts_empty() {
    let cluster = with_carts(3, None).await;
    let client = cluster.client().await.unwrap();
    let late = cluster.client().await.unwrap();
    let token = late
        .bucket("carts")
        .read("key:001")
        .await
        .unwrap()
        .context()
        .clone();
    let held: Vec<f64> = (0..3)
        .map(|index| bytes_of(&cluster.node(index).unwrap()))
        .collect();
    let task = client.drop_bucket("carts").await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    assert!((task.progress() - 1.0).abs() < f64::EPSILON);
    for (index, held) in held.into_iter().enumerate() {
        let node = cluster.node(index).unwrap();
        assert_eq!(
            kind(node.bucket("carts").get("key:001").await),
            ErrorKind::NoSuchBucket
        );
        assert_eq!(
            kind(node.bucket("carts").put("key:001", "x").await),
            ErrorKind::NoSuchBucket
        );
        assert!(
            bytes_of(&node) < held,
            "node {index} has not freed the space"
        );
    }
    // This client has not heard of the drop, and learns it from the error.
    assert_eq!(
        kind(late.bucket("carts").put("key:001", "x").await),
        ErrorKind::NoSuchBucket
    );
    assert_eq!(
        kind(late.bucket("carts").count(ScanOptions::default()).await),
        ErrorKind::NoSuchBucket
    );
    assert_eq!(
        kind(late.drop_bucket("carts").await),
        ErrorKind::NoSuchBucket
    );
    assert_eq!(
        kind(late.alter_bucket("carts", BucketChanges::default()).await),
        ErrorKind::NoSuchBucket
    );
    client
        .create_bucket(BucketSettings {
            resolver: Resolver::Siblings,
            ..carts()
        })
        .await
        .unwrap();
    assert_eq!(shown(&client).await, 0);
    let foreign = client
        .bucket("carts")
        .put("key:001", "x")
        .context(&token)
        .await;
    assert_eq!(
        kind(foreign),
        ErrorKind::InvalidArgument,
        "the context belongs to the dropped bucket"
    );
    fill(&client, "new").await;
    assert_eq!(shown(&late).await, KEYS);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_drop_of_the_last_strong_bucket_ends_once_its_data_is_deleted() {
    const VALUE_BYTES: u32 = 100_000;
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    let node = cluster.node(0).unwrap();
    let strong = BucketSettings::named("accounts", Replicas::Count(3));
    node.create_bucket(strong).await.unwrap();
    let value = vec![7; VALUE_BYTES as usize];
    node.bucket("accounts").put("large", value).await.unwrap();
    let bytes_at = |index| bytes_of(&cluster.node(index).unwrap());
    crate::until(node.env(), "every owner has the value", || {
        (0..3).all(|index| bytes_at(index) > f64::from(VALUE_BYTES))
    })
    .await;
    let task = node.drop_bucket("accounts").await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    for index in 0..3 {
        assert!(bytes_at(index) < f64::from(VALUE_BYTES), "node {index}");
    }
    cluster.close().await.unwrap();
}

fn bytes_of(node: &Node) -> f64 {
    metric(node, "engine_memory_bytes")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_removes_what_it_held_and_brings_nothing_back() {
    let cluster = with_carts(3, None).await;
    let node = cluster.node(0).unwrap();
    cluster.kill(2).await.unwrap();
    // It misses these writes. Their hints are deleted with the bucket.
    for number in 0..20 {
        node.bucket("carts")
            .put(format!("missed:{number}"), "old")
            .await
            .unwrap();
    }
    let task = node.drop_bucket("carts").await.unwrap();
    let open = task
        .wait(Some(Duration::from_millis(300)))
        .await
        .unwrap_err();
    assert_eq!(open.kind(), ErrorKind::Timeout, "{open}");
    assert!(
        task.progress() < 1.0,
        "the absent member still has the bucket"
    );
    node.create_bucket(carts()).await.unwrap();
    assert_eq!(shown(node.store()).await, 0);
    node.bucket("carts").put("new", "one").await.unwrap();
    cluster.restart(2).await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    for index in 0..3 {
        let node = cluster.node(index).unwrap();
        assert_eq!(shown(node.store()).await, 1, "node {index}");
        let own = node.bucket("carts").get("key:001").r(1).await.unwrap();
        assert_eq!(own, None, "node {index}");
        assert!(metric(&node, "hints_pending") < 1.0, "node {index}");
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceling_a_drop_ends_the_wait_and_not_the_drop() {
    let cluster = with_carts(3, None).await;
    let node = cluster.node(0).unwrap();
    cluster.kill(2).await.unwrap();
    let task = node.drop_bucket("carts").await.unwrap();
    task.cancel().await.unwrap();
    assert_eq!(kind(task.wait(Some(TIMEOUT)).await), ErrorKind::Canceled);
    assert_eq!(
        kind(node.bucket("carts").get("key:001").await),
        ErrorKind::NoSuchBucket
    );
    cluster.restart(2).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    let back = cluster.node(2).unwrap();
    assert_eq!(
        kind(back.bucket("carts").get("key:001").await),
        ErrorKind::NoSuchBucket
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fallbacks_free_the_space_of_a_dropped_bucket() {
    let cluster = with_carts(5, None).await;
    cluster.kill(4).await.unwrap();
    let first = cluster.node(0).unwrap();
    let nodes: Vec<Node> = (0..4).map(|index| cluster.node(index).unwrap()).collect();
    let taken = |nodes: &[Node]| {
        nodes
            .iter()
            .map(|node| metric(node, "fallback_bytes"))
            .sum::<f64>()
    };
    let mut number = 0;
    while taken(&nodes) < 1_000.0 {
        number += 1;
        assert!(number < 5_000, "no fallback received a write");
        // A write that may have reached the dead node is not repeated, so it can fail.
        let _stored = first
            .bucket("carts")
            .put(format!("sloppy:{number}"), "x")
            .sloppy(true)
            .w(3)
            .await;
    }
    let task = first.drop_bucket("carts").await.unwrap();
    // The dead member keeps the task open. The others delete its fallback copies anyway.
    while taken(&nodes) >= 1.0 {
        assert_eq!(
            kind(task.wait(Some(Duration::from_millis(20))).await),
            ErrorKind::Timeout
        );
    }
    cluster.restart(4).await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_settings_of_a_bucket_apply_even_to_stale_clients() {
    let cluster = with_carts(3, None).await;
    let client = cluster.client().await.unwrap();
    let late = cluster.client().await.unwrap();
    let all = BucketChanges {
        w: Some(Level::Count(3)),
        ttl_ms: Some(3_600_000),
        ..BucketChanges::default()
    };
    // This client uses the old rules until a node tells it that they are outdated.
    let epoch = late.topology().unwrap().epoch;
    client.alter_bucket("carts", all).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    let receipt = late.bucket("carts").put("altered", "x").await.unwrap();
    assert_eq!(receipt.owners(), 3);
    assert!(late.topology().unwrap().epoch > epoch);
    let entry = late.bucket("carts").read("altered").await.unwrap();
    assert!(
        entry
            .siblings()
            .iter()
            .all(|sibling| sibling.expires.is_some())
    );
    assert_eq!(shown(&late).await, KEYS + 1, "existing keys stay");
    let buckets = late.buckets().unwrap();
    let carts = buckets
        .iter()
        .find(|bucket| bucket.name == "carts")
        .unwrap();
    assert_eq!((carts.w, carts.ttl_ms), (Level::Count(3), Some(3_600_000)));
    let four = BucketChanges {
        w: Some(Level::Count(4)),
        ..BucketChanges::default()
    };
    let refused = late.alter_bucket("carts", four).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument);
    assert!(refused.message().contains("owners"), "{refused}");
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clear_deletes_the_scanned_keys_and_counts_them() {
    let cluster = with_carts(3, None).await;
    let client = cluster.client().await.unwrap();
    let carts = client.bucket("carts");
    let prefix = ScanOptions {
        prefix: Bytes::from("key:00"),
        ..ScanOptions::default()
    };
    assert_eq!(carts.clear(prefix.clone()).await.unwrap(), 10);
    assert_eq!(carts.clear(prefix).await.unwrap(), 0);
    assert_eq!(shown(&client).await, KEYS - 10);
    let calls = AtomicU64::new(0);
    let advance = |keys: u64| assert_eq!(calls.fetch_add(1, Ordering::Relaxed) + 1, keys);
    assert_eq!(
        carts
            .clear(ScanOptions::default())
            .telling(&advance)
            .await
            .unwrap(),
        KEYS - 10
    );
    assert_eq!(calls.load(Ordering::Relaxed), KEYS - 10);
    assert_eq!(shown(&client).await, 0);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_disk_a_start_finishes_what_a_drop_began_and_the_space_comes_back() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = with_carts(3, Some(directory.path().to_owned())).await;
    let node = cluster.node(0).unwrap();
    fill(node.store(), &"x".repeat(10_000)).await;
    cluster.settle(TIMEOUT).await.unwrap();
    cluster.kill(2).await.unwrap();
    let full: Vec<f64> = (0..2)
        .map(|index| disk_of(&cluster.node(index).unwrap()))
        .collect();
    let task = node.drop_bucket("carts").await.unwrap();
    // During the cleanup or just after it: in both cases the next start finishes the task.
    cluster.kill(1).await.unwrap();
    cluster.restart(1).await.unwrap();
    cluster.restart(2).await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    node.create_bucket(carts()).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    for index in 0..3 {
        assert_eq!(
            shown(cluster.node(index).unwrap().store()).await,
            0,
            "node {index}"
        );
    }
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let deadline = env.deadline(TIMEOUT);
    for (index, full) in full.into_iter().enumerate() {
        while disk_of(&cluster.node(index).unwrap()) > full / 4.0 {
            assert!(
                !deadline.passed(),
                "node {index} has not freed its disk space"
            );
            env.sleep(Duration::from_millis(5)).await;
        }
    }
    cluster.close().await.unwrap();
}

fn disk_of(node: &Node) -> f64 {
    metric(node, "engine_log_bytes") + metric(node, "engine_table_bytes")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_can_scan_after_another_has_changed_the_bucket() {
    let cluster = with_carts(1, None).await;
    let client = cluster.client().await.unwrap();
    let other = cluster.client().await.unwrap();
    assert_eq!(shown(&client).await, KEYS);
    let changes = BucketChanges {
        ttl_ms: Some(3_600_000),
        ..BucketChanges::default()
    };
    other.alter_bucket("carts", changes).await.unwrap();
    assert_eq!(shown(&client).await, KEYS);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_in_a_bucket_that_is_gone_may_still_have_been_applied() {
    let options = ringkeep_testing::ClusterOptions {
        size: 1,
        ..crate::strong_cluster()
    };
    let cluster = Cluster::start(options).await.unwrap();
    let client = cluster.client().await.unwrap();
    let shard = ringkeep_ring::shard::ShardId {
        partition: ringkeep_base::PartitionId(0),
        bucket: ringkeep_base::BucketId(99),
    };
    let calls = [ringkeep_commands::Call::delete("k")];
    let deadline = client.env().deadline(crate::TIMEOUT);
    let mut request =
        ringkeep_peers::TransactRequest::new(shard, calls, deadline, client.env().trace());
    request.retry = Some("name".into());
    let error = driver_of(&client).transact(request).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoSuchBucket);
    assert!(
        error.maybe_applied() && error.request() == Some("name"),
        "{error:?}"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_majority_of_the_voters_denies_a_bucket() {
    let cluster = with_carts(3, None).await;
    let node = cluster.node(0).unwrap();
    let client = cluster.client().await.unwrap();
    cluster.kill(2).await.unwrap();
    for store in [node.store(), client.store()] {
        assert_eq!(
            kind(store.bucket("unknown").get("key").await),
            ErrorKind::NoSuchBucket
        );
    }
    cluster.kill(1).await.unwrap();
    for store in [node.store(), client.store()] {
        let get = store
            .bucket("unknown")
            .get("key")
            .timeout(Duration::from_secs(1));
        assert_eq!(kind(get.await), ErrorKind::QuorumUnavailable);
        store.create_bucket(carts()).await.unwrap();
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_error_tells_a_client_that_a_bucket_was_created_again() {
    let cluster = with_carts(3, None).await;
    let node = cluster.node(0).unwrap();
    let settings = BucketSettings {
        name: "orders".to_owned(),
        ..BucketSettings::default()
    };
    node.create_bucket(settings.clone()).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.bucket("orders").put("key", "old").await.unwrap();
    let task = node.drop_bucket("orders").await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    node.create_bucket(settings).await.unwrap();
    let _may_mean_the_dropped_one = client.bucket("orders").get("key").await;
    assert_eq!(client.bucket("orders").get("key").await.unwrap(), None);
    cluster.close().await.unwrap();
}
