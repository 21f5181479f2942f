//! Ephemeral members with real directories and sockets. Deployments under faults are in the simulation.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringkeep::{Attached, Client, Env, Kind, Node, Settings};
use ringkeep_node::{NodeParts, internal};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_store::driver_of;
use ringkeep_store::remote::ConnectOptions;
use ringkeep_wire::{Limits, MemoryNetwork};

use crate::{TIMEOUT, patient, until};

fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

fn settings(path: &Path, seed: Option<&Node>) -> Settings {
    let seeds = Vec::from_iter(seed.map(|seed| seed.address().unwrap().to_owned()));
    let path = Some(path.to_owned());
    let listen = Some("127.0.0.1:0".to_owned());
    Settings {
        path,
        listen,
        create: seeds.is_empty(),
        seeds,
        ephemeral: true,
        probation_ms: 500,
        partitions: 8,
        ..patient()
    }
}

fn ids(node: &Node) -> Vec<String> {
    node.topology()
        .unwrap()
        .members
        .values()
        .map(|member| member.id.clone())
        .collect()
}

/// A node with a key, and the folder of all directories.
async fn first_node() -> (Node, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let first = Node::open(settings(&folder.path().join("first"), None), env())
        .await
        .unwrap();
    first.default_bucket().put("key", "value").await.unwrap();
    (first, folder)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_leaves_with_the_last_attached_process_and_joins_again_at_the_next_start() {
    let (first, folder) = first_node().await;
    let attach = async || {
        Attached::open(settings(&folder.path().join("shared"), Some(&first)), env())
            .await
            .unwrap()
    };
    let workers = [attach().await, attach().await, attach().await];
    workers[2].ready(Some(TIMEOUT)).await.unwrap();
    let both = vec![first.id(), workers[0].node_id().unwrap()];
    workers[0].close(Some(TIMEOUT)).await.unwrap();
    workers[1].ready(Some(TIMEOUT)).await.unwrap();
    assert_eq!(
        ids(&first),
        both,
        "a recycled worker must not end the membership"
    );
    let closed = tokio::join!(
        workers[1].close(Some(TIMEOUT)),
        workers[2].close(Some(TIMEOUT))
    );
    closed.0.and(closed.1).unwrap();
    until(first.env(), "the node has left", || {
        ids(&first) == [first.id()]
    })
    .await;

    let again = attach().await;
    again.ready(Some(TIMEOUT)).await.unwrap();
    assert!(!both.contains(&again.node_id().unwrap()) && ids(&first).len() == 2);
    first.close(Some(TIMEOUT)).await.unwrap();
    assert_eq!(
        again.default_bucket().get("key").await.unwrap().unwrap(),
        "value"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_joins_again_while_its_processes_keep_their_handles() {
    let (first, folder) = first_node().await;
    let attach = async || {
        Attached::open(settings(&folder.path().join("shared"), Some(&first)), env())
            .await
            .unwrap()
    };
    let workers = [attach().await, attach().await];
    workers[1].ready(Some(TIMEOUT)).await.unwrap();
    let id = workers[0].node_id().unwrap();
    let address = workers[0].address();
    first
        .remove(&id, true)
        .await
        .unwrap()
        .wait(Some(TIMEOUT))
        .await
        .unwrap();
    until(first.env(), "it has joined again", || {
        ids(&first).len() == 2 && !ids(&first).contains(&id)
    })
    .await;
    for worker in &workers {
        worker.ready(Some(TIMEOUT)).await.unwrap();
        worker
            .default_bucket()
            .strong()
            .incr("count", 1)
            .await
            .unwrap();
    }
    assert!(
        workers[1].node().is_none(),
        "the directory must stay locked"
    );
    assert_eq!(workers[0].address(), address);
    first.close(Some(TIMEOUT)).await.unwrap();
    assert_eq!(
        workers[1]
            .default_bucket()
            .strong()
            .incr("count", 1)
            .await
            .unwrap(),
        3
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_all_addresses_takes_the_one_from_which_it_reaches_its_seeds() {
    let (first, folder) = first_node().await;
    let listen = Some("0.0.0.0:0".to_owned());
    let settings = Settings {
        listen,
        insecure: true,
        ..settings(&folder.path().join("second"), Some(&first))
    };
    let second = Node::open(settings, env()).await.unwrap();
    second.ready(Some(TIMEOUT)).await.unwrap();
    assert!(second.address().unwrap().starts_with("127.0.0.1:"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_refuses_the_directory_of_a_single_node() {
    let (first, folder) = first_node().await;
    let path = folder.path().join("image");
    let alone = Node::open(
        Settings {
            path: Some(path.clone()),
            ..patient()
        },
        env(),
    )
    .await
    .unwrap();
    alone.close(None).await.unwrap();
    let seeds = vec!["127.0.0.1:1".to_owned()];
    let refused = Node::open(
        Settings {
            seeds,
            ..settings(&path, Some(&first))
        },
        env(),
    )
    .await
    .unwrap_err();
    assert!(
        refused.message().contains("also from the image"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_attaches_while_the_last_one_closes_keeps_the_node_in_the_cluster() {
    let (first, folder) = first_node().await;
    let path = folder.path().join("shared");
    let attach = async || {
        Attached::open(settings(&path, Some(&first)), env())
            .await
            .unwrap()
    };
    let old = attach().await;
    old.ready(Some(TIMEOUT)).await.unwrap();
    let id = old.node_id();
    // Each future takes or drops its lock when it is first polled.
    let (closed, new) = tokio::join!(biased; old.close(Some(TIMEOUT)), attach());
    closed.unwrap();
    new.ready(Some(TIMEOUT)).await.unwrap();
    assert_eq!(new.node_id(), id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_does_not_take_another_cluster_at_its_address_for_its_own() {
    let (first, folder) = first_node().await;
    let listen = first.address().map(str::to_owned);
    let uri = format!("ringkeep://{}?timeout=60s", first.address().unwrap());
    let client = Client::connect(&uri, env()).await.unwrap();
    first.close(None).await.unwrap();
    let other = Settings {
        listen,
        ..settings(&folder.path().join("other"), None)
    };
    let deadline = client.env().deadline(TIMEOUT);
    let _other = loop {
        match Node::open(other.clone(), env()).await {
            Ok(node) => break node,
            Err(error) => assert!(!deadline.passed(), "{error}"),
        }
        client.env().sleep(Duration::from_millis(10)).await;
    };
    let refused = client.ready(Some(TIMEOUT)).await.unwrap_err();
    assert!(
        refused.message().contains("now lead to another one"),
        "{refused}"
    );
}

/// Creates a cluster of one node, to which the name `app` then leads.
async fn new_cluster(network: &MemoryNetwork, host: &str, kind: Kind) -> Node {
    let address = format!("{host}:7400");
    network.set_name("app:7400", [address.clone()].into());
    let settings = Settings {
        listen: Some(address),
        create: true,
        insecure: true,
        partitions: 8,
        kind,
        ..Settings::default()
    };
    let engine = MemoryEngine::open(&MemoryDisk::new(), settings.durability).unwrap();
    let parts = NodeParts {
        settings,
        env: env(),
        engine: Arc::new(engine),
        transport: network.transport(host),
        objects: None,
        set_aside: None,
    };
    internal::open_with(parts).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_client_sends_no_request_to_a_new_cluster_and_says_why() {
    for kind in [Kind::Strong, Kind::Eventual] {
        for next_host in ["10.0.0.1", "10.0.0.2"] {
            let network = MemoryNetwork::new(&env(), 1, Limits::default());
            let old = new_cluster(&network, "10.0.0.1", kind).await;
            let options = ConnectOptions::parse("ringkeep://app:7400").unwrap();
            let transport = network.transport("10.0.0.9");
            let client = Client::connect_with(options, Settings::default(), env(), transport);
            let client = client.await.unwrap();
            old.close(None).await.unwrap();
            client.env().sleep(Duration::from_secs(1)).await;
            let new = new_cluster(&network, next_host, kind).await;
            new.default_bucket().put("own", "v").await.unwrap();
            client.env().sleep(Duration::from_secs(10)).await;
            let refused = client.default_bucket().put("k", "v").await.unwrap_err();
            assert!(refused.retryable(), "its own cluster may return: {refused}");
            assert!(
                refused.message().contains("now lead to another one"),
                "{refused}"
            );
            assert_eq!(new.default_bucket().get("k").await.unwrap(), None);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_seeds_lead_to_two_clusters_waits_and_names_both() {
    let (staging, folder) = first_node().await;
    let (production, _folder) = first_node().await;
    let mut settings = settings(&folder.path().join("new"), Some(&production));
    settings.seeds.push(staging.address().unwrap().to_owned());
    let new = Node::open(settings, env()).await.unwrap();
    let is_named = |node: &Node| {
        driver_of(&new)
            .unready()
            .contains(&node.topology().unwrap().cluster.to_string())
    };
    until(new.env(), "both clusters are named", || {
        is_named(&staging) && is_named(&production)
    })
    .await;
    assert!(new.topology().is_none());

    // A client does not wait long for its further addresses, so a busy machine may need several attempts.
    let uri = format!(
        "ringkeep://{},{}",
        staging.address().unwrap(),
        production.address().unwrap()
    );
    let deadline = new.env().deadline(TIMEOUT);
    while !Client::connect(&uri, env())
        .await
        .is_err_and(|error| error.message().contains("different clusters"))
    {
        assert!(!deadline.passed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_warns_of_a_handover_that_would_not_fit_and_of_a_single_machine() {
    let (first, folder) = first_node().await;
    let mut settings = settings(&folder.path().join("second"), Some(&first));
    settings.timeouts.close_ms = 1_100;
    let second = Node::open(settings, env()).await.unwrap();
    second.ready(Some(TIMEOUT)).await.unwrap();
    let warns = async |text: &str| {
        second
            .status()
            .await
            .unwrap()
            .notes
            .iter()
            .any(|note| note.contains(text))
    };
    assert!(warns("one machine holds a majority of 8 partitions").await);
    assert!(!warns("timeouts.close_ms").await);
    let value: Vec<u8> = (0..500_000)
        .flat_map(|_| second.env().random().to_le_bytes())
        .collect();
    second.default_bucket().put("large", value).await.unwrap();
    assert!(warns("timeouts.close_ms is 1100").await);
}
