//! Tasks in a cluster of real nodes: started at one node and followed from another, cancelled, and lost with
//! the node that runs them.

use std::time::Duration;

use crate::TIMEOUT;
use bytes::Bytes;
use ringkeep::{ErrorKind, Node, Settings};
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_store::{AdminOperation, Task};
use ringkeep_testing::{Cluster, ClusterOptions};

/// Number of keys that `four` writes.
const KEYS: u32 = 64;

async fn three() -> Cluster {
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    cluster
        .node(0)
        .unwrap()
        .default_bucket()
        .put("first", "write")
        .w(3)
        .await
        .unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    cluster
}

async fn detail_with(task: &Task, text: &str) {
    // A member that is down keeps the task open, so the expected report comes before the end.
    for _ in 0..10_000 {
        if task.report().detail.contains(text) {
            return;
        }
        assert!(task.report().outcome.is_none(), "{:?}", task.report());
        let ended = task.wait(Some(Duration::from_millis(20))).await;
        assert_eq!(ended.unwrap_err().kind(), ErrorKind::Timeout);
    }
    panic!("{:?} does not contain {text:?}", task.report());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_compares_at_every_member_and_ends_whole() {
    let cluster = three().await;
    let compared = |index: usize| {
        cluster
            .node(index)
            .unwrap()
            .metrics()
            .get("anti_entropy_bytes")
            .copied()
            .unwrap()
    };
    let before: Vec<f64> = (0..3).map(compared).collect();
    for store in [
        cluster.node(1).unwrap().store().clone(),
        cluster.client().await.unwrap().store().clone(),
    ] {
        let task = store.repair(None).await.unwrap();
        assert_eq!(task.report().kind, "repair");
        task.wait(Some(TIMEOUT)).await.unwrap();
        assert!((task.progress() - 1.0).abs() < f64::EPSILON);
        // A finished task keeps its outcome.
        task.cancel().await.unwrap();
        let again = store.task(task.id()).await.unwrap();
        again.wait(Some(TIMEOUT)).await.unwrap();
    }
    for (index, before) in before.into_iter().enumerate() {
        assert!(compared(index) > before, "node {index} compared nothing");
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_operation_has_ended_when_its_task_is_returned() {
    let cluster = three().await;
    let node = cluster.node(1).unwrap();
    let client = cluster.client().await.unwrap();
    for (store, name) in [(node.store(), "one"), (client.store(), "two")] {
        let bucket_settings = BucketSettings::named(name, Replicas::Count(3));
        let task = store
            .start_task(AdminOperation::CreateBucket(bucket_settings))
            .await
            .unwrap();
        assert!(
            matches!(task.report().outcome, Some(Ok(()))),
            "{:?}",
            task.report()
        );
        assert!(
            store.topology().unwrap().bucket_named(name).is_some(),
            "the store knows the bucket at once"
        );
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_has_a_member_leave_and_follows_it_to_the_end() {
    let cluster = four().await;
    let leaver = cluster.node(3).unwrap();
    let operation = AdminOperation::Leave {
        node_id: Some(leaver.id()),
    };
    let task = cluster
        .client()
        .await
        .unwrap()
        .start_task(operation)
        .await
        .unwrap();
    assert_eq!(task.report().kind, "leave");
    task.wait(Some(TIMEOUT)).await.unwrap();
    cluster.kill(3).await.unwrap();
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_waits_for_a_member_that_is_away_and_says_so() {
    let cluster = three().await;
    let client = cluster.client().await.unwrap();
    cluster.kill(2).await.unwrap();
    cluster
        .node(0)
        .unwrap()
        .default_bucket()
        .put("while away", "x")
        .await
        .unwrap();
    let task = client.repair(Some("default")).await.unwrap();
    detail_with(&task, "does not answer").await;
    assert!(task.progress() < 1.0);
    cluster.restart(2).await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    let back = cluster.node(2).unwrap();
    let value = back.default_bucket().get("while away").r(1).await.unwrap();
    assert_eq!(
        value,
        Some(Bytes::from("x")),
        "the repair has not restored the value"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_is_canceled_ends_for_everyone_who_watches_it() {
    let cluster = three().await;
    let client = cluster.client().await.unwrap();
    let node = cluster.node(0).unwrap();
    cluster.kill(2).await.unwrap();
    for starter in [client.store(), node.store()] {
        let task = starter.repair(None).await.unwrap();
        let watched = client.task(task.id()).await.unwrap();
        watched.cancel().await.unwrap();
        for task in [task, watched] {
            let ended = task.wait(Some(TIMEOUT)).await.unwrap_err();
            assert_eq!(ended.kind(), ErrorKind::Canceled, "{ended}");
        }
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_impossible_task_is_refused_at_once() {
    let cluster = three().await;
    let client = cluster.client().await.unwrap();
    for store in [
        cluster.node(0).unwrap().store().clone(),
        client.store().clone(),
    ] {
        let unknown = store.repair(Some("nowhere")).await.unwrap_err();
        assert_eq!(unknown.kind(), ErrorKind::NoSuchBucket, "{unknown}");
        let unknown = store.drop_bucket("nowhere").await.unwrap_err();
        assert_eq!(unknown.kind(), ErrorKind::NoSuchBucket, "{unknown}");
        let own = store.drop_bucket("default").await.unwrap_err();
        assert_eq!(own.kind(), ErrorKind::InvalidArgument, "{own}");
        let nobody = store
            .task("n1/00000000000000ff".parse().unwrap())
            .await
            .unwrap_err();
        assert_eq!(nobody.kind(), ErrorKind::InvalidArgument, "{nobody}");
        let nowhere = store.task("n99/00000000000000ff".parse().unwrap()).await;
        assert!(nowhere.is_err());
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_lost_with_its_member_and_the_wait_names_it() {
    let cluster = three().await;
    cluster.kill(2).await.unwrap();
    let runner = cluster.node(1).unwrap();
    let started = runner
        .start_task(AdminOperation::Repair { bucket: None })
        .await
        .unwrap();
    let client = cluster.client().await.unwrap();
    let task = client.task(started.id()).await.unwrap();
    let name = format!("n{}", task.id().node);
    cluster.kill(1).await.unwrap();
    let own = started.wait(Some(TIMEOUT)).await.unwrap_err();
    assert_eq!(own.kind(), ErrorKind::Closed, "{own}");
    let lost = task.wait(Some(TIMEOUT)).await.unwrap_err();
    assert_eq!(
        (lost.kind(), lost.maybe_applied()),
        (ErrorKind::QuorumUnavailable, true),
        "{lost}"
    );
    assert!(lost.message().contains(&name), "{lost}");
    // After a restart, the node has forgotten the tasks of its previous run.
    cluster.restart(1).await.unwrap();
    let forgotten = client.task(task.id()).await.unwrap_err();
    assert!(
        matches!(forgotten.kind(), ErrorKind::InvalidArgument | ErrorKind::Io),
        "{forgotten}"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_ends_with_its_store_and_the_task_goes_on_without_its_handle() {
    let cluster = three().await;
    cluster.kill(2).await.unwrap();
    let client = cluster.client().await.unwrap();
    let task = client.repair(None).await.unwrap();
    let id = task.id();
    let wait = task.wait(None);
    client.close(None).await.unwrap();
    assert_eq!(wait.await.unwrap_err().kind(), ErrorKind::Closed);
    cluster.restart(2).await.unwrap();
    let other = cluster.client().await.unwrap();
    other
        .task(id)
        .await
        .unwrap()
        .wait(Some(TIMEOUT))
        .await
        .unwrap();
    cluster.close().await.unwrap();
}

/// Starts four nodes with few partitions, and writes to them. On disk if there is a path.
async fn four() -> Cluster {
    let settings = Settings {
        partitions: 16,
        ..crate::eventual()
    };
    let options = ClusterOptions {
        size: 4,
        n: 3,
        path: None,
        settings,
    };
    let cluster = Cluster::start(options).await.unwrap();
    for key in 0..KEYS {
        cluster
            .node(0)
            .unwrap()
            .default_bucket()
            .put(format!("key:{key}"), "value")
            .w(3)
            .await
            .unwrap();
    }
    cluster.settle(TIMEOUT).await.unwrap();
    cluster
}

/// Checks that every owner has all keys of `four`, and that `gone` is no longer a member.
async fn served_without(node: &Node, gone: &str) {
    for key in 0..KEYS {
        let found = node
            .default_bucket()
            .get(format!("key:{key}"))
            .r(3)
            .await
            .unwrap();
        assert_eq!(found, Some(Bytes::from("value")), "key:{key}");
    }
    let topology = node.topology().unwrap();
    assert!(topology.member_with_id(gone).is_none() && topology.members.len() == 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leave_ends_once_all_data_is_handed_over() {
    let cluster = four().await;
    let client = cluster.client().await.unwrap();
    let refused = client
        .start_task(AdminOperation::Leave { node_id: None })
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument, "{refused}");
    let leaver = cluster.node(3).unwrap();
    let task = leaver
        .start_task(AdminOperation::Leave { node_id: None })
        .await
        .unwrap();
    assert_eq!(task.report().kind, "leave");
    let again = leaver
        .start_task(AdminOperation::Leave { node_id: None })
        .await
        .unwrap_err();
    assert!(
        matches!(again.kind(), ErrorKind::InvalidArgument | ErrorKind::Closed),
        "{again}"
    );
    task.wait(Some(TIMEOUT)).await.unwrap();
    assert!((task.progress() - 1.0).abs() < f64::EPSILON);
    assert_eq!(
        leaver
            .default_bucket()
            .get("key:0")
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Closed
    );
    let stays = cluster.node(0).unwrap();
    stays.moved(TIMEOUT).await.unwrap();
    cluster.kill(3).await.unwrap();
    served_without(&stays, &leaver.id()).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remove_ends_once_others_have_taken_over_the_partitions() {
    let cluster = four().await;
    let lost = cluster.node(2).unwrap().id();
    let node = cluster.node(0).unwrap();
    let client = cluster.client().await.unwrap();
    cluster.kill(2).await.unwrap();
    for store in [node.store(), client.store()] {
        let unknown = store.remove("nobody", false).await.unwrap_err();
        assert_eq!(unknown.kind(), ErrorKind::InvalidArgument, "{unknown}");
    }
    let itself = node.remove(&node.id(), false).await.unwrap_err();
    assert_eq!(itself.kind(), ErrorKind::InvalidArgument, "{itself}");
    let task = client.remove(&lost, false).await.unwrap();
    assert_eq!(task.report().kind, "remove");
    let again = node.remove(&lost, false).await.unwrap_err();
    assert_eq!(again.kind(), ErrorKind::InvalidArgument, "{again}");
    task.wait(Some(TIMEOUT)).await.unwrap();
    assert!((task.progress() - 1.0).abs() < f64::EPSILON);
    node.moved(TIMEOUT).await.unwrap();
    served_without(&node, &lost).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remove_that_is_canceled_stops_waiting_and_the_member_stays_removed() {
    let cluster = four().await;
    let node = cluster.node(0).unwrap();
    let topology = node.topology().unwrap();
    let votes = |index: &usize| {
        let member = topology
            .member_with_id(&cluster.node(*index).unwrap().id())
            .unwrap();
        topology.voters.contains(&member.number)
    };
    // Three of the four nodes are voters. The fourth takes over no data while it is
    // down, so the task stays open.
    let away = (1..4).find(|index| !votes(index)).unwrap();
    let victim = if away == 1 { 2 } else { 1 };
    let lost = cluster.node(victim).unwrap().id();
    cluster.kill(victim).await.unwrap();
    cluster.kill(away).await.unwrap();
    let task = node.remove(&lost, false).await.unwrap();
    task.cancel().await.unwrap();
    assert_eq!(
        task.wait(Some(TIMEOUT)).await.unwrap_err().kind(),
        ErrorKind::Canceled
    );
    assert!(task.progress() < 1.0);
    cluster.restart(away).await.unwrap();
    node.moved(TIMEOUT).await.unwrap();
    served_without(&node, &lost).await;
    cluster.close().await.unwrap();
}
