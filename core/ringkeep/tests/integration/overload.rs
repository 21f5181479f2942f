//! Overload: a node rejects excess requests as `Overloaded` with nothing applied, and answers those that it
//! admitted. Clients retry until their deadline.

use std::sync::Arc;
use std::time::Duration;

use ringkeep::{Env, ErrorKind, Node, Settings};
use ringkeep_base::env::SystemClock;
use ringkeep_base::pause_switch::PauseSwitch;
use ringkeep_base::settings::Durability;
use ringkeep_testing::{Cluster, ClusterOptions};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_over_the_limit_are_repeated_until_their_deadline() {
    // Each write waits for the disk, so that many are in progress at once.
    let mut settings = Settings {
        durability: Durability::Sync,
        ..crate::eventual()
    };
    settings.tuning.client_requests = 4;
    let directory = tempfile::tempdir().unwrap();
    let path = Some(directory.path().to_owned());
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        n: 1,
        settings,
        path,
    })
    .await
    .unwrap();
    let client = cluster.client().await.unwrap();
    client.default_bucket().put("first", "write").await.unwrap();
    let mut writes = tokio::task::JoinSet::new();
    for number in 0..300 {
        let client = client.clone();
        let patient = number % 3 > 0;
        writes.spawn(async move {
            let write = client
                .default_bucket()
                .put(format!("k{number}"), vec![7; 100_000]);
            let timeout = if patient {
                Duration::from_secs(120)
            } else {
                Duration::from_millis(2)
            };
            (number, patient, write.timeout(timeout).await)
        });
    }
    let mut refused = Vec::new();
    while let Some(result) = writes.join_next().await {
        match result.unwrap() {
            (_, _, Ok(_)) => {}
            (number, patient, Err(error)) => {
                assert!(
                    !patient,
                    "k{number} failed although it had a long timeout: {error}"
                );
                if error.kind() == ErrorKind::Overloaded {
                    assert!(!error.maybe_applied(), "{error}");
                    refused.push(number);
                }
            }
        }
    }
    for number in (0..300).filter(|number| number % 3 > 0) {
        assert!(
            client
                .default_bucket()
                .get(format!("k{number}"))
                .await
                .unwrap()
                .is_some(),
            "k{number}"
        );
    }
    for number in refused {
        assert_eq!(
            client
                .default_bucket()
                .get(format!("k{number}"))
                .await
                .unwrap(),
            None,
            "k{number}"
        );
    }
    let refused = cluster
        .node(0)
        .unwrap()
        .metrics()
        .get("requests_refused_overloaded")
        .copied();
    assert!(refused > Some(0.0), "no request exceeded the limit");
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_many_writes_at_once_are_slowed_down_and_do_not_fail() {
    let mut options = crate::eventual_cluster();
    options.settings.tuning.requests_in_flight = 64;
    let cluster = Cluster::start(options).await.unwrap();
    let bucket = cluster.node(0).unwrap().default_bucket();
    let mut writes = tokio::task::JoinSet::new();
    for number in 0..1000 {
        let write = bucket
            .put(format!("k{number}"), "v")
            .w(3)
            .timeout(Duration::from_secs(120));
        writes.spawn(async move { write.await });
    }
    while let Some(result) = writes.join_next().await {
        result.unwrap().unwrap();
    }
    cluster.close().await.unwrap();
}

/// Opens a member that a test can pause. The first one creates the cluster.
async fn member(first: Option<&Node>, pause_switch: &PauseSwitch) -> Node {
    let seeds: Vec<String> = first
        .and_then(Node::address)
        .map(str::to_owned)
        .into_iter()
        .collect();
    let mut settings = Settings {
        listen: Some("127.0.0.1:0".to_owned()),
        create: seeds.is_empty(),
        seeds,
        n: 2,
        ..crate::eventual()
    };
    // A sixteenth of it is for requests to other members.
    settings.memory_bytes = 128 << 20;
    let clock = Arc::new(SystemClock);
    let seed = u64::from(first.is_none());
    let env = Env::new(
        tokio::runtime::Handle::current(),
        clock,
        seed,
        String::new(),
    );
    let node = Node::open(settings, env.with_pause_switch(pause_switch.clone()))
        .await
        .unwrap();
    node.ready(Some(crate::TIMEOUT)).await.unwrap();
    node
}

#[tokio::test]
async fn large_records_that_wait_for_other_owners_have_a_memory_limit() {
    let paused = PauseSwitch::default();
    let first = member(None, &PauseSwitch::default()).await;
    let _second = member(Some(&first), &paused).await;
    let db = first.default_bucket();
    db.put("large", vec![7; 5_000_000])
        .w(2)
        .timeout(crate::TIMEOUT)
        .await
        .unwrap();
    paused.begin();
    let read = |ms| {
        db.get("large")
            .r(2)
            .timeout(Duration::from_millis(ms))
            .into_future()
    };
    let refused = async {
        let refused = read(200).await;
        paused.end();
        refused.unwrap_err()
    };
    let (waits, refused) = tokio::join!(read(60_000), refused);
    assert_eq!(refused.kind(), ErrorKind::Overloaded);
    let reads = tokio::join!(read(60_000), read(60_000), read(60_000));
    for found in [waits, reads.0, reads.1, reads.2] {
        assert_eq!(found.unwrap().unwrap().len(), 5_000_000);
    }
}
