//! Three real nodes on loopback: quorums, a killed node that catches up after its restart,
//! and clients that continue. Also the founding of a cluster, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{
    BucketSettings, Client, Env, ErrorKind, Node, Replicas, Resolver, ScanOptions, Settings,
};
use ringkeep_base::env::SystemClock;
use ringkeep_node::{NodeParts, internal};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_store::driver_of;
use ringkeep_store::remote::ConnectOptions;
use ringkeep_testing::Cluster;
use ringkeep_wire::{Limits, LinkQuality, MemoryNetwork};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_three_continues_without_one_node_and_readmits_it() {
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    let client = cluster.client().await.unwrap();
    let kv = client.default_bucket();
    for number in 0..200 {
        let receipt = kv
            .put(format!("key:{number:03}"), format!("value {number}"))
            .await
            .unwrap();
        assert!(receipt.owners() >= 2);
    }
    assert_eq!(kv.put("all", "three").w(3).await.unwrap().owners(), 3);
    cluster.kill(0).await.unwrap();
    for number in 0..200 {
        let value = kv.get(format!("key:{number:03}")).await.unwrap();
        assert_eq!(value, Some(Bytes::from(format!("value {number}"))));
    }
    kv.put("while away", "x").await.unwrap();
    let error = kv.put("all", "again").w(3).await.unwrap_err();
    assert!(
        matches!(
            error.kind(),
            ErrorKind::QuorumUnavailable | ErrorKind::Timeout
        ),
        "{error}"
    );
    assert!(error.maybe_applied());
    cluster.restart(0).await.unwrap();
    cluster.settle(crate::TIMEOUT).await.unwrap();
    let back = cluster.node(0).unwrap();
    let value = back.default_bucket().get("while away").r(1).await.unwrap();
    assert_eq!(value, Some(Bytes::from("x")));
    assert_eq!(
        client
            .default_bucket()
            .count(ScanOptions::default())
            .await
            .unwrap(),
        202
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_created_through_a_client_is_known_to_every_node() {
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    let client = cluster.client().await.unwrap();
    let bucket_settings = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("carts", Replicas::Count(3))
    };
    client.create_bucket(bucket_settings).await.unwrap();
    for index in 0..3 {
        let carts = cluster.node(index).unwrap().bucket("carts");
        carts.put("c", format!("from {index}")).await.unwrap();
    }
    let entry = client.bucket("carts").read("c").await.unwrap();
    assert_eq!(entry.siblings().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_all_come_back_at_other_addresses_find_each_other() {
    let folder = tempfile::tempdir().unwrap();
    // One environment per node, because it ends with the node.
    let env = || Env::system(tokio::runtime::Handle::current()).unwrap();
    let open = async |index: usize, seed: Option<&Node>| {
        let settings = Settings {
            path: Some(folder.path().join(index.to_string())),
            listen: Some("127.0.0.1:0".to_owned()),
            create: seed.is_none(),
            seeds: seed
                .and_then(Node::address)
                .map(str::to_owned)
                .into_iter()
                .collect(),
            ..crate::eventual()
        };
        Node::open(settings, env()).await.unwrap()
    };
    let mut addresses = Vec::new();
    for value in ["before", "after"] {
        let first = open(0, None).await;
        let others = [open(1, Some(&first)).await, open(2, Some(&first)).await];
        let nodes = [&first, &others[0], &others[1]];
        for node in nodes {
            node.ready(None).await.unwrap();
            addresses.push(node.address().unwrap().to_owned());
        }
        let patience = env().deadline(crate::TIMEOUT);
        while let Err(error) = first.default_bucket().put("k", value).w(3).await {
            assert!(!patience.passed(), "{error}");
        }
        for node in nodes {
            let found = loop {
                match node.default_bucket().get("k").r(3).await {
                    Err(error) => assert!(!patience.passed(), "{error}"),
                    Ok(found) => break found,
                }
            };
            assert_eq!(found.unwrap(), value);
        }
        for node in nodes {
            node.close(None).await.unwrap();
        }
    }
    addresses.sort();
    addresses.dedup();
    // A port can be selected twice, but hardly all three.
    assert!(
        addresses.len() > 3,
        "no node has another address: {addresses:?}"
    );
}

/// The addresses of three nodes that found a cluster together.
fn founders() -> Vec<String> {
    (0..3)
        .map(|number| format!("10.0.0.{number}:7400"))
        .collect()
}

#[tokio::test]
async fn a_client_that_closes_waits_for_its_writes() {
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    let client = cluster.client().await.unwrap();
    let kv = client.default_bucket();
    kv.put("key", "first").await.unwrap();
    let patience = Some(Duration::from_secs(600));
    let put = kv.put("key", "second").into_future();
    let (written, closed) = tokio::join!(biased; put, client.close(patience));
    written.unwrap();
    closed.unwrap();
}

#[tokio::test]
async fn closing_a_node_that_has_not_joined_ends_the_wait_for_it() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = Settings {
        listen: Some("127.0.0.1:0".to_owned()),
        seeds: vec![silent.local_addr().unwrap().to_string()],
        ..Settings::default()
    };
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = Node::open(settings, env).await.unwrap();
    let (ready, closed) = tokio::join!(biased; driver_of(&node).ready(), node.close(None));
    closed.unwrap();
    assert_eq!(ready.unwrap_err().kind(), ErrorKind::Closed);
}

/// Opens a founder, and creates a bucket as soon as it is ready.
async fn founder(number: usize, network: &MemoryNetwork, env: Env) -> Node {
    let seeds = founders();
    let listen = Some(seeds[number].clone());
    let settings = Settings {
        listen,
        seeds,
        insecure: true,
        ..Settings::default()
    };
    let engine =
        Arc::new(MemoryEngine::open(&MemoryDisk::faithful(), settings.durability).unwrap());
    let transport = network.transport(&format!("10.0.0.{number}"));
    let node = internal::open_with(NodeParts {
        settings,
        env,
        engine,
        transport,
        objects: None,
        set_aside: None,
    })
    .await
    .unwrap();
    node.ready(None).await.unwrap();
    node.create_bucket(BucketSettings::eventual("carts", Replicas::Count(3)))
        .await
        .unwrap();
    node
}

/// Runs a test with founders and a client in virtual time, with different schedules.
fn found<Test: Future<Output = ()>>(test: impl Fn(MemoryNetwork, [Env; 4], u64) -> Test) {
    for seed in 0..16 {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        let env = |number| {
            Env::new(
                runtime.handle().clone(),
                Arc::new(SystemClock),
                seed * 8 + number,
                String::new(),
            )
        };
        let network = MemoryNetwork::new(&env(4), seed, Limits::default());
        network.set_usual(LinkQuality {
            jitter: Duration::from_millis(20),
            ..LinkQuality::default()
        });
        runtime.block_on(test(network, [env(0), env(1), env(2), env(3)], seed));
    }
}

#[test]
fn founders_can_create_a_bucket_as_soon_as_they_are_ready() {
    found(async |network, [first, second, third, _], seed| {
        let nodes = tokio::join!(
            founder(0, &network, first),
            founder(1, &network, second),
            founder(2, &network, third)
        );
        let nodes: [Node; 3] = nodes.into();
        for node in &nodes {
            node.bucket("carts").put("cart", "milk").await.unwrap();
            // Founders learn of the new cluster one after another.
            assert_eq!(
                node.metrics().get("problem_two_clusters"),
                Some(&0.0),
                "seed {seed}"
            );
        }
        for node in &nodes {
            node.close(None).await.unwrap();
        }
    });
}

#[test]
fn ready_waits_for_a_machine_that_starts_half_a_minute_later() {
    found(async |network, [first, second, ..], _seed| {
        let later = async {
            second.sleep(Duration::from_secs(30)).await;
            founder(1, &network, second).await
        };
        let (first, second) = tokio::join!(founder(0, &network, first), later);
        for node in [first, second] {
            node.close(None).await.unwrap();
        }
    });
}

/// The first member that answers may not know the addresses of the others yet.
#[test]
fn a_client_that_connects_while_a_cluster_is_founded_can_lose_any_member() {
    found(async |network, [first, second, third, client], seed| {
        let options = ConnectOptions {
            addresses: founders(),
            ..ConnectOptions::default()
        };
        let transport = network.transport("10.0.0.9");
        let (client, first, second, third) = tokio::join!(
            Client::connect_with(options, Settings::default(), client, transport),
            founder(0, &network, first),
            founder(1, &network, second),
            founder(2, &network, third)
        );
        let client = client.unwrap();
        let nodes = [first, second, third];
        client.default_bucket().put("strong", "1").await.unwrap();
        let lost = usize::try_from(seed).unwrap() % 3;
        nodes[lost].close(None).await.unwrap();
        assert_eq!(
            client
                .default_bucket()
                .get("strong")
                .await
                .unwrap()
                .unwrap(),
            "1",
            "seed {seed}"
        );
        client.bucket("carts").put("cart", "milk").await.unwrap();
        for node in &nodes {
            node.close(None).await.unwrap();
        }
    });
}
