//! Five real nodes and three replicas: sloppy reads and writes while owners are down, and the
//! handoff to them afterwards.

use bytes::Bytes;
use five::{KEY, fallback_replicas, put_sloppy, strictly_everywhere};
use ringkeep::ErrorKind;

#[cfg(test)]
mod five {
    use bytes::Bytes;
    use ringkeep::{Bucket, Node, Receipt};
    use ringkeep_base::settings::Settings;
    use ringkeep_testing::{Cluster, ClusterOptions};

    pub(super) const KEY: &str = "basket:7";

    /// Starts five nodes. Returns their indexes in the order of the key's preference list, owners first.
    pub(super) async fn start(settings: Settings) -> (Cluster, Vec<usize>) {
        let options = ClusterOptions {
            size: 5,
            settings,
            ..crate::eventual_cluster()
        };
        let cluster = Cluster::start(options).await.unwrap();
        // The first write fixes the owners.
        cluster
            .node(0)
            .unwrap()
            .default_bucket()
            .put("first", "write")
            .await
            .unwrap();
        cluster.settle(crate::TIMEOUT).await.unwrap();
        let topology = cluster.node(0).unwrap().topology().unwrap();
        let bucket = topology.bucket_named("default").unwrap();
        let partition = topology.partition_of(bucket.id, KEY.as_bytes());
        let ids: Vec<String> = cluster
            .nodes()
            .iter()
            .map(|node| node.as_ref().unwrap().id())
            .collect();
        let index = |number| {
            let id = &topology.members[&number].id;
            ids.iter().position(|other| other == id).unwrap()
        };
        let order = topology
            .preference(partition)
            .into_iter()
            .map(index)
            .collect();
        (cluster, order)
    }

    /// A sloppy put after a kill. The first attempt may have reached the dead node, and such a write is
    /// not repeated automatically.
    pub(super) async fn put_sloppy(kv: &Bucket, value: &str, w: u32) -> Receipt {
        for _ in 0..100 {
            match kv.put(KEY, value.to_owned()).sloppy(true).w(w).await {
                Ok(receipt) => return receipt,
                Err(error) => assert!(error.maybe_applied(), "{error}"),
            }
        }
        panic!("a hundred sloppy puts failed");
    }

    pub(super) fn fallback_replicas(node: &Node) -> f64 {
        node.metrics()["fallback_replicas"]
    }

    pub(super) async fn strictly_everywhere(
        cluster: &Cluster,
        owners: &[usize],
        key: &str,
        value: &str,
    ) {
        for owner in owners {
            let kv = cluster.node(*owner).unwrap().default_bucket();
            assert_eq!(
                kv.get(key.to_owned()).r(1).await.unwrap(),
                Some(Bytes::from(value.to_owned())),
                "{owner}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sloppy_write_is_taken_while_owners_are_away_and_reaches_them_all() {
    let (cluster, order) = five::start(crate::eventual()).await;
    cluster.kill(order[1]).await.unwrap();
    cluster.kill(order[2]).await.unwrap();
    let coordinator = cluster.node(order[0]).unwrap();
    let kv = coordinator.default_bucket();
    let error = kv.put(KEY, "strict").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::QuorumUnavailable, "{error}");
    let receipt = put_sloppy(&kv, "sloppy", 2).await;
    assert_eq!(receipt.owners(), 1);
    assert!(receipt.fallbacks() >= 1, "{receipt:?}");
    for index in [order[0], order[3], order[4]] {
        let kv = cluster.node(index).unwrap().default_bucket();
        let value = kv.get(KEY).sloppy(true).r(2).await.unwrap();
        assert_eq!(value, Some(Bytes::from("sloppy")));
        assert_eq!(
            kv.get(KEY).await.unwrap_err().kind(),
            ErrorKind::QuorumUnavailable
        );
    }
    // Fallbacks show their fallback copies, as they do not own the key.
    let explained = kv.explain(KEY).await.unwrap();
    let fallbacks = explained
        .replicas
        .iter()
        .filter(|replica| replica.role == "fallback");
    assert!(
        fallbacks.filter(|replica| replica.record.is_some()).count() >= 1,
        "{explained:?}"
    );
    let client = cluster.client().await.unwrap();
    let through_client = put_sloppy(&client.default_bucket(), "by a client", 3).await;
    assert_eq!(
        (through_client.owners(), through_client.fallbacks()),
        (1, 2)
    );
    cluster.restart(order[1]).await.unwrap();
    cluster.restart(order[2]).await.unwrap();
    cluster.settle(crate::TIMEOUT).await.unwrap();
    strictly_everywhere(&cluster, &order[..3], KEY, "by a client").await;
    for index in [order[3], order[4]] {
        let node = cluster.node(index).unwrap();
        assert_eq!(fallback_replicas(&node), 0.0);
        assert_eq!(node.metrics()["fallback_bytes"], 0.0);
        // One event for the start of its fallback copy, and one for the delivery.
        assert!(node.metrics()["events"] >= 2.0);
    }
    let drained: f64 = order[3..]
        .iter()
        .map(|index| cluster.node(*index).unwrap().metrics()["fallback_drained"])
        .sum();
    assert!(drained >= 1.0);
    assert_eq!(
        client.default_bucket().get(KEY).await.unwrap(),
        Some(Bytes::from("by a client"))
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fallback_coordinates_when_every_owner_is_away() {
    let (cluster, order) = five::start(crate::eventual()).await;
    for owner in &order[..3] {
        cluster.kill(*owner).await.unwrap();
    }
    let fallback = cluster.node(order[4]).unwrap();
    let receipt = put_sloppy(&fallback.default_bucket(), "kept", 2).await;
    assert_eq!((receipt.owners(), receipt.fallbacks()), (0, 2));
    let client = cluster.client().await.unwrap();
    let kv = client.default_bucket();
    assert_eq!(
        kv.get(KEY).sloppy(true).r(2).await.unwrap(),
        Some(Bytes::from("kept"))
    );
    assert_eq!(put_sloppy(&kv, "newer", 1).await.owners(), 0);
    let three = kv.put(KEY, "three").sloppy(true).w(3).await.unwrap_err();
    assert_eq!(three.kind(), ErrorKind::QuorumUnavailable, "{three}");
    assert!(three.maybe_applied());
    put_sloppy(&kv, "last", 2).await;
    for owner in &order[..3] {
        cluster.restart(*owner).await.unwrap();
    }
    cluster.settle(crate::TIMEOUT).await.unwrap();
    strictly_everywhere(&cluster, &order[..3], KEY, "last").await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fallback_killed_while_it_drains_loses_nothing() {
    let (cluster, order) = five::start(crate::eventual()).await;
    for owner in &order[..3] {
        cluster.kill(*owner).await.unwrap();
    }
    let kv = cluster.node(order[3]).unwrap().default_bucket();
    put_sloppy(&kv, "kept", 2).await;
    // With only one owner back, the delivery has started but cannot finish.
    cluster.restart(order[0]).await.unwrap();
    let first = cluster.node(order[0]).unwrap().default_bucket();
    while first.get(KEY).r(1).await.unwrap().is_none() {
        tokio::task::yield_now().await;
    }
    cluster.kill(order[3]).await.unwrap();
    cluster.kill(order[4]).await.unwrap();
    cluster.kill(order[0]).await.unwrap();
    for node in &order {
        cluster.restart(*node).await.unwrap();
    }
    cluster.settle(crate::TIMEOUT).await.unwrap();
    strictly_everywhere(&cluster, &order[..3], KEY, "kept").await;
    assert_eq!(fallback_replicas(&cluster.node(order[3]).unwrap()), 0.0);
    // A later write to the fallback starts a new copy, without data of the old one.
    cluster.kill(order[1]).await.unwrap();
    cluster.kill(order[2]).await.unwrap();
    let kv = cluster.node(order[3]).unwrap().default_bucket();
    put_sloppy(&kv, "again", 3).await;
    assert_eq!(
        kv.get(KEY).sloppy(true).r(3).await.unwrap(),
        Some(Bytes::from("again"))
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_fallback_refuses_sloppy_writes_and_no_others() {
    let mut settings = crate::eventual();
    settings.tuning.fallback_bytes = 300;
    let (cluster, order) = five::start(settings).await;
    for owner in &order[1..3] {
        cluster.kill(*owner).await.unwrap();
    }
    let kv = cluster.node(order[0]).unwrap().default_bucket();
    let large = "x".repeat(400);
    put_sloppy(&kv, "small", 3).await;
    let refused = kv
        .put(KEY, large.clone())
        .sloppy(true)
        .w(2)
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::StorageFull, "{refused}");
    // The owner that coordinated the write has stored it.
    assert!(
        refused.maybe_applied() && refused.message().contains("limit of 300"),
        "{refused}"
    );
    cluster.kill(order[0]).await.unwrap();
    let fallback = cluster.node(order[3]).unwrap().default_bucket();
    // The first attempts may go to the owner that was just killed, until its closed connections are noticed.
    let mut refused = fallback
        .put(KEY, large.clone())
        .sloppy(true)
        .w(1)
        .await
        .unwrap_err();
    for _ in 0..1_000 {
        if refused.maybe_applied() {
            refused = fallback
                .put(KEY, large.clone())
                .sloppy(true)
                .w(1)
                .await
                .unwrap_err();
        }
    }
    assert_eq!(refused.kind(), ErrorKind::StorageFull, "{refused}");
    assert!(!refused.maybe_applied(), "{refused}");
    for owner in &order[..3] {
        cluster.restart(*owner).await.unwrap();
    }
    fallback.put(KEY, large.clone()).await.unwrap();
    cluster.settle(crate::TIMEOUT).await.unwrap();
    strictly_everywhere(&cluster, &order[..3], KEY, &large).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sloppy_scan_lists_what_fallbacks_hold_and_a_strict_one_does_not() {
    use ringkeep::{ReadOptions, ScanOptions};
    let (cluster, order) = five::start(crate::eventual()).await;
    let kv = cluster.node(order[3]).unwrap().default_bucket();
    for owner in &order[..3] {
        cluster.kill(*owner).await.unwrap();
    }
    put_sloppy(&kv, "kept", 2).await;
    let read = ReadOptions {
        sloppy: Some(true),
        r: Some(1),
        ..ReadOptions::default()
    };
    let sloppy = ScanOptions {
        prefix: Bytes::from(KEY),
        read,
        ..ScanOptions::default()
    };
    assert_eq!(kv.count(sloppy.clone()).await.unwrap(), 1);
    for owner in &order[..3] {
        cluster.restart(*owner).await.unwrap();
    }
    cluster.settle(crate::TIMEOUT).await.unwrap();
    let strict = ScanOptions {
        prefix: Bytes::from(KEY),
        ..ScanOptions::default()
    };
    assert_eq!(kv.count(strict).await.unwrap(), 1);
    assert_eq!(kv.count(sloppy).await.unwrap(), 1);
    cluster.close().await.unwrap();
}
