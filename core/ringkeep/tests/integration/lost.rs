//! Members that are lost for good, and what the other members report about them.

use std::time::Duration;

use crate::TIMEOUT;
use ringkeep::{Env, ErrorKind, EventsRequest, Node, Settings};
use ringkeep_testing::{Cluster, ClusterOptions};

/// Waits until a note in the node's status contains a text.
pub(crate) async fn wait_for_note(node: &Node, text: &str) {
    let looked = async {
        while !node
            .status()
            .await
            .unwrap()
            .notes
            .iter()
            .any(|note| note.contains(text))
        {
            node.env().sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(
        node.env().deadline(TIMEOUT).limit(looked).await.is_ok(),
        "{:?}",
        node.status().await
    );
}

/// Waits until a node has published an event of this kind whose detail starts with a text.
async fn until_published(node: &Node, kind: &str, text: &str) {
    let request = EventsRequest {
        after: Some(0),
        max: 256,
        ..EventsRequest::default()
    };
    let looked = async {
        loop {
            let events = node.events_page(request.clone()).await.unwrap().events;
            if events
                .iter()
                .any(|event| event.kind == kind && event.detail.starts_with(text))
            {
                return;
            }
            node.env().sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(
        node.env().deadline(TIMEOUT).limit(looked).await.is_ok(),
        "no event {kind} {text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_replica_is_given_up_only_with_force() {
    let options = ClusterOptions {
        size: 3,
        n: 1,
        ..crate::eventual_cluster()
    };
    let cluster = Cluster::start(options).await.unwrap();
    let node = cluster.node(0).unwrap();
    let lost = cluster.node(2).unwrap().id();
    node.default_bucket().put("k", "v").await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();

    let error = node.remove(&lost, false).await.unwrap_err();
    assert!(error.message().contains("is running"), "{error}");
    cluster.kill(2).await.unwrap();
    let error = node.remove(&lost, false).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
    assert!(
        error
            .message()
            .contains("the reachable members may lack data"),
        "{error}"
    );

    node.remove(&lost, true)
        .await
        .unwrap()
        .wait(Some(TIMEOUT))
        .await
        .unwrap();
    wait_for_note(&node, "lost all replicas").await;
    assert!(node.metrics().get("partitions_lost").copied() > Some(0.0));
    node.moved(TIMEOUT).await.unwrap();
    let is_reported = || node.metrics().get("problem_data_lost").copied() == Some(1.0);
    assert!(is_reported());
    assert_eq!(node.status().await.unwrap().health, "degraded");
    until_published(&node, "problem_began", "data_lost").await;
    let export = async || {
        node.default_bucket()
            .export(&mut std::io::sink(), &|_| ())
            .await
    };
    assert_eq!(export().await.unwrap_err().kind(), ErrorKind::Corruption);

    // The operator has dealt with the loss once everything that is left was repaired.
    node.repair(Some("default"))
        .await
        .unwrap()
        .wait(Some(TIMEOUT))
        .await
        .unwrap();
    assert!(is_reported());
    node.repair(None)
        .await
        .unwrap()
        .wait(Some(TIMEOUT))
        .await
        .unwrap();
    assert!(!is_reported());
    export().await.unwrap();
    crate::until_healthy(&node).await;
    until_published(&node, "problem_ended", "data_lost").await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strong_bucket_outlives_its_majority_once_that_is_removed_by_force() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let node = cluster.node(0).unwrap();
    let lost = [1, 2].map(|index| cluster.node(index).unwrap().id());
    node.default_bucket().put("k", "v").await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    cluster.kill(1).await.unwrap();
    cluster.kill(2).await.unwrap();
    node.recover().await.unwrap();
    let error = node.remove(&lost[0], false).await.unwrap_err();
    assert!(
        error
            .message()
            .contains("the reachable members may lack data"),
        "{error}"
    );
    let error = node
        .default_bucket()
        .get("k")
        .timeout(Duration::from_millis(300))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error.kind(),
            ErrorKind::QuorumUnavailable | ErrorKind::Timeout
        ),
        "{error}"
    );

    for lost in &lost {
        node.remove(lost, true).await.unwrap();
    }
    let left = async {
        while node.status().await.unwrap().members.len() > 1 {
            node.env().sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(
        node.env().deadline(TIMEOUT).limit(left).await.is_ok(),
        "{:?}",
        node.status().await
    );
    assert_eq!(
        node.default_bucket().get("k").await.unwrap().as_deref(),
        Some(&b"v"[..])
    );
    node.default_bucket().put("k", "w").await.unwrap();
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_does_not_count_as_the_last_copy() {
    for options in [crate::strong_cluster(), crate::eventual_cluster()] {
        let directory = tempfile::tempdir().unwrap();
        let path = Some(directory.path().to_owned());
        let cluster = Cluster::start(ClusterOptions {
            n: 2,
            path,
            ..options
        })
        .await
        .unwrap();
        for number in 0..50 {
            cluster
                .node(0)
                .unwrap()
                .default_bucket()
                .put(format!("k{number}"), "v")
                .await
                .unwrap();
        }
        cluster.settle(TIMEOUT).await.unwrap();
        let lost = cluster.node(1).unwrap().id();
        cluster.kill(1).await.unwrap();
        cluster.kill(0).await.unwrap();
        for file in std::fs::read_dir(directory.path().join("node-0").join("log")).unwrap() {
            std::fs::remove_file(file.unwrap().path()).unwrap();
        }
        cluster.restart(0).await.unwrap();
        let error = cluster
            .node(0)
            .unwrap()
            .remove(&lost, false)
            .await
            .unwrap_err();
        assert!(
            error
                .message()
                .contains("the reachable members may lack data"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strong_keys_that_lost_every_copy_can_be_written_again() {
    let cluster = Cluster::start(ClusterOptions {
        n: 1,
        ..crate::strong_cluster()
    })
    .await
    .unwrap();
    let node = cluster.node(0).unwrap();
    let lost = cluster.node(2).unwrap().id();
    let keys: Vec<_> = (0..50).map(|number| format!("k{number}")).collect();
    for key in &keys {
        node.default_bucket().put(key.clone(), "v").await.unwrap();
    }
    cluster.kill(2).await.unwrap();
    node.remove(&lost, true)
        .await
        .unwrap()
        .wait(Some(TIMEOUT))
        .await
        .unwrap();
    let mut kept = 0;
    for key in keys {
        kept += usize::from(
            node.default_bucket()
                .get(key.clone())
                .await
                .unwrap()
                .is_some(),
        );
        node.default_bucket().put(key, "w").await.unwrap();
    }
    assert!(0 < kept && kept < 50, "{kept} keys remain");
    cluster.close().await.unwrap();
}

fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

fn listen(address: &str) -> Settings {
    Settings {
        listen: Some(address.to_owned()),
        ..crate::eventual()
    }
}

/// Opens a node that creates a cluster. If its port was in use before, a connection of another process may
/// have it for a moment.
async fn create(settings: Settings) -> Node {
    let settings = Settings {
        create: true,
        ..settings
    };
    let deadline = env().deadline(TIMEOUT);
    loop {
        match Node::open(settings.clone(), env()).await {
            Err(error) if error.is_taken() && !deadline.passed() => {}
            opened => return opened.unwrap(),
        }
        env().sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_creates_a_second_cluster_is_reported() {
    let founder = create(listen("127.0.0.1:0")).await;
    let address = founder.address().unwrap().to_owned();
    let other = Node::open(
        Settings {
            seeds: vec![address.clone()],
            ..listen("127.0.0.1:0")
        },
        env(),
    )
    .await
    .unwrap();
    other.ready(Some(TIMEOUT)).await.unwrap();
    founder.close(None).await.unwrap();

    // A service manager restarts it with the same settings. It was in memory, so its data is gone.
    let again = create(listen(&address)).await;
    wait_for_note(&other, "belongs to another cluster").await;
    wait_for_note(&again, "belongs to another cluster").await;
    assert_eq!(other.metrics().get("problem_two_clusters"), Some(&1.0));
    again.close(None).await.unwrap();
    other.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seed_of_another_cluster_is_reported_even_if_it_starts_later() {
    let seed = create(listen("127.0.0.1:0")).await;
    let address = seed.address().unwrap().to_owned();
    seed.close(None).await.unwrap();

    // The node was once opened alone, so it has a cluster of its own.
    let directory = tempfile::tempdir().unwrap();
    let on_disk = || Settings {
        path: Some(directory.path().to_owned()),
        ..listen("127.0.0.1:0")
    };
    create(on_disk()).await.close(None).await.unwrap();
    let node = Node::open(
        Settings {
            seeds: vec![address.clone()],
            ..on_disk()
        },
        env(),
    )
    .await
    .unwrap();
    let seed = create(listen(&address)).await;
    wait_for_note(&node, "belongs to another cluster").await;
    wait_for_note(&seed, "belongs to another cluster").await;
    seed.close(None).await.unwrap();
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_copies_are_a_problem_until_they_are_there() {
    let mut cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    let node = cluster.node(0).unwrap();
    for number in 0..500 {
        node.default_bucket()
            .put(format!("k{number}"), vec![7; 10_000])
            .await
            .unwrap();
    }
    let missing = || node.metrics().get("problem_replicas_missing").copied() == Some(1.0);
    assert!(!missing(), "with one member, no copy is missing");
    cluster.join(crate::eventual()).await.unwrap();
    assert!(missing());
    cluster.settle(TIMEOUT).await.unwrap();
    node.moved(TIMEOUT).await.unwrap();
    assert!(!missing());
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_ready_once_it_reaches_a_quorum_for_every_key() {
    let directory = tempfile::tempdir().unwrap();
    let path = Some(directory.path().to_owned());
    let cluster = Cluster::start(ClusterOptions {
        path,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    for index in 0..3 {
        cluster.kill(index).await.unwrap();
    }
    cluster.restart(0).await.unwrap();
    let first = cluster.node(0).unwrap();
    let error = first
        .ready(Some(Duration::from_millis(200)))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    cluster.restart(1).await.unwrap();
    first.ready(Some(TIMEOUT)).await.unwrap();
    first.default_bucket().put("k", "v").await.unwrap();
    cluster.close().await.unwrap();
}
