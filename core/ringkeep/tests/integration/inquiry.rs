//! `explain`, events and status of a cluster, also during and after a network partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::TIMEOUT;
use bytes::Bytes;
use ringkeep::{ClusterEvent, Error, ErrorKind, EventsRequest, Explanation, Result, Store};
use ringkeep_ring::{BucketSettings, Replicas, Resolver};
use ringkeep_store::EventsPage;
use ringkeep_testing::{Cluster, ClusterOptions, stranger};
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{Hello, Limits, Request, Response, Role, TcpTransport};

async fn cluster_with_carts() -> Cluster {
    let cluster = Cluster::start(crate::eventual_cluster())
        .await
        .expect("loopback is available");
    let settings = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("carts", Replicas::Count(3))
    };
    let node = cluster.node(0).expect("the node was just started");
    node.create_bucket(settings)
        .await
        .expect("all voters are up");
    cluster
}

/// The results of reads with r = 1, 2 and 3.
fn reads(explanation: &Explanation) -> Vec<&str> {
    explanation
        .reads
        .iter()
        .map(|read| read.answer.as_str())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_shows_what_each_owner_holds() {
    let cluster = cluster_with_carts().await;
    let client = cluster.client().await.unwrap();
    let carts = client.bucket("carts");
    let nothing = carts.explain("k").await.unwrap();
    assert_eq!(reads(&nothing), ["absent"; 3]);
    assert!(
        nothing
            .replicas
            .iter()
            .all(|replica| replica.reachable && replica.record.is_none())
    );
    for index in 0..2 {
        let node = cluster.node(index).unwrap();
        node.bucket("carts")
            .put("k", format!("from {index}"))
            .w(3)
            .await
            .unwrap();
    }
    for store in [
        client.store().clone(),
        cluster.node(2).unwrap().store().clone(),
    ] {
        let found = store.bucket("carts").explain("k").await.unwrap();
        assert_eq!(reads(&found), ["siblings"; 3]);
        assert_eq!(
            (
                found.bucket.as_str(),
                found.replicas.len(),
                found.reads[2].siblings
            ),
            ("carts", 3, 2)
        );
        let records: Vec<_> = found
            .replicas
            .iter()
            .map(|replica| replica.record.clone().unwrap())
            .collect();
        assert!(
            records
                .iter()
                .all(|record| record.values == 2 && record.clock_entries == 2)
        );
        assert!(records.iter().all(|record| record.hash == records[0].hash));
        assert!(
            found
                .replicas
                .iter()
                .all(|replica| replica.role == "owner" && replica.counts)
        );
    }
    let seen = carts.read("k").await.unwrap();
    carts
        .delete("k")
        .context(seen.context())
        .w(3)
        .await
        .unwrap();
    let gone = carts.explain("k").await.unwrap();
    assert_eq!(reads(&gone), ["absent"; 3]);
    assert!(
        gone.replicas
            .iter()
            .all(|replica| replica.record.as_ref().unwrap().tombstones == 1)
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_answers_a_client_for_a_large_value() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let bucket = cluster.client().await.unwrap().default_bucket();
    for size in [5_000, 1_000_000] {
        bucket.put("k", vec![0; size]).await.unwrap();
        assert_eq!(reads(&bucket.explain("k").await.unwrap()), ["value"]);
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_names_the_leader_of_a_strong_key() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.default_bucket().put("k", "v").await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    let found = client.default_bucket().explain("k").await.unwrap();
    assert_eq!((reads(&found), found.reads[0].r), (vec!["value"], 2));
    let mut roles: Vec<_> = found
        .replicas
        .iter()
        .map(|replica| replica.role.as_str())
        .collect();
    roles.sort_unstable();
    assert_eq!(roles, ["leader", "owner", "owner"]);
    let records: Vec<_> = found
        .replicas
        .iter()
        .map(|replica| replica.record.clone().unwrap())
        .collect();
    assert!(
        records
            .iter()
            .all(|record| record.values == 1 && record.hash == records[0].hash)
    );

    client.default_bucket().delete("k").await.unwrap();
    assert_eq!(
        reads(&client.default_bucket().explain("k").await.unwrap()),
        ["absent"]
    );
    let led = found
        .replicas
        .iter()
        .find(|replica| replica.role == "leader")
        .unwrap()
        .id
        .clone();
    let leads = |index: &usize| cluster.node(*index).unwrap().id() == led;
    let leader = (0..3).find(leads).unwrap();
    for other in (0..3).filter(|index| *index != leader) {
        cluster.kill(other).await.unwrap();
    }
    let found = cluster
        .node(leader)
        .unwrap()
        .default_bucket()
        .explain("k")
        .await
        .unwrap();
    assert_eq!(reads(&found), ["unavailable"]);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_shows_unreachable_owners_and_the_reads_that_fail() {
    let cluster = cluster_with_carts().await;
    let node = cluster.node(0).unwrap();
    node.bucket("carts").put("k", "v").w(3).await.unwrap();
    cluster.kill(1).await.unwrap();
    cluster.kill(2).await.unwrap();
    let found = node.bucket("carts").explain("k").await.unwrap();
    assert_eq!(reads(&found), ["value", "unavailable", "unavailable"]);
    let reason = found.reads[1].reason.as_deref().unwrap();
    assert!(
        reason.starts_with("r=2 needs 2 of 3 owners, 1 can answer"),
        "{reason}"
    );
    assert_eq!(
        found
            .replicas
            .iter()
            .filter(|replica| replica.reachable)
            .count(),
        1
    );
    let lost = found
        .replicas
        .iter()
        .find(|replica| !replica.reachable)
        .unwrap();
    assert!(
        lost.error.is_some() && !lost.counts && lost.record.is_none(),
        "{lost:?}"
    );
    assert_eq!(found.answered_by, node.id());
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_shows_pending_hints_for_an_unreachable_owner() {
    let cluster = cluster_with_carts().await;
    let node = cluster.node(0).unwrap();
    let carts = node.bucket("carts");
    carts.put("k", "v").w(3).await.unwrap();
    let owed = |found: &Explanation| {
        found
            .replicas
            .iter()
            .map(|replica| replica.hints_pending)
            .sum::<u64>()
    };
    assert_eq!(owed(&carts.explain("k").await.unwrap()), 0);
    let away = cluster.node(2).unwrap().id();
    cluster.kill(2).await.unwrap();
    carts.put("k", "w").await.unwrap();
    let deadline = node.env().deadline(TIMEOUT);
    while owed(&carts.explain("k").await.unwrap()) == 0 {
        assert!(
            !deadline.passed(),
            "the owner has no hints for the missed writes"
        );
    }
    for asked in [&node, &cluster.node(1).unwrap()] {
        // Every node reports the same hints for this key, and none for another key.
        let found = asked.bucket("carts").explain("k").await.unwrap();
        let lost = found
            .replicas
            .iter()
            .find(|replica| replica.id == away)
            .unwrap();
        assert!(lost.hints_pending == 1 && owed(&found) == 1, "{found:?}");
        assert_eq!(
            owed(&asked.bucket("carts").explain("other").await.unwrap()),
            0
        );
    }
    cluster.restart(2).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    assert_eq!(owed(&carts.explain("k").await.unwrap()), 0);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_shows_the_fallbacks_and_that_they_hold_nothing() {
    let cluster = Cluster::start(ClusterOptions {
        n: 1,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    let client = cluster.client().await.unwrap();
    let bucket = client.default_bucket();
    bucket.put("k", "v").await.unwrap();
    let found = bucket.explain("k").await.unwrap();
    let roles: Vec<_> = found
        .replicas
        .iter()
        .map(|replica| replica.role.as_str())
        .collect();
    assert_eq!(roles, ["owner", "fallback"]);
    assert!(found.replicas[0].record.is_some() && found.replicas[1].record.is_none());
    assert!(found.replicas[1].reachable && !found.replicas[1].counts);
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn explain_refuses_bad_keys_and_unknown_buckets() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    let node = cluster.node(0).unwrap();
    let kind = |result: Result<Explanation>| result.unwrap_err().kind();
    assert_eq!(
        kind(node.default_bucket().explain("").await),
        ErrorKind::InvalidArgument
    );
    assert_eq!(
        kind(node.default_bucket().explain(vec![7; 4_097]).await),
        ErrorKind::InvalidArgument
    );
    assert_eq!(
        kind(node.bucket("carts").explain("k").await),
        ErrorKind::NoSuchBucket
    );
    let one = node.default_bucket().explain("k").await.unwrap();
    assert_eq!(reads(&one), ["absent", "unavailable", "unavailable"]);
    cluster.close().await.unwrap();
}

/// Runs `make`, then reads events until one of this kind arrives.
async fn until(
    store: &Store,
    make: impl AsyncFnOnce() -> Result<()>,
    kind: &str,
) -> Result<ClusterEvent> {
    let mut events = store.events().await?;
    make().await?;
    let deadline = store.env().deadline(TIMEOUT);
    let found = deadline.limit(async {
        loop {
            let event = events.next().await?;
            if event.kind == kind {
                return Ok::<_, Error>(event);
            }
        }
    });
    found.await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_bucket_is_an_event_at_nodes_and_clients() {
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    let client = cluster.client().await.unwrap();
    let node = cluster.node(1).unwrap();
    for (store, name) in [(client.store(), "one"), (node.store(), "two")] {
        let create = async || {
            client
                .create_bucket(BucketSettings::eventual(name, Replicas::Count(3)))
                .await
        };
        let event = until(store, create, "topology_changed").await.unwrap();
        assert!(
            event.number > 0 && event.time_ms > 0 && event.detail.contains("buckets"),
            "{event:?}"
        );
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_continues_to_read_events_from_another_member() {
    for killed in [true, false] {
        let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
        let client = cluster.client().await.unwrap();
        let page = client.events_page(EventsRequest::default()).await.unwrap();
        let (id, _start) = page.source.rsplit_once('/').unwrap();
        let nodes = cluster.nodes();
        let asked = nodes
            .iter()
            .position(|node| node.as_ref().is_some_and(|node| node.id() == id))
            .unwrap();
        let mut events = client.events().await.unwrap();
        let deadline = client.env().deadline(TIMEOUT);
        let mut find = async |kind: &str| loop {
            let event = deadline.limit(events.next()).await.unwrap().unwrap();
            if event.kind == kind {
                return event;
            }
        };
        if killed {
            cluster.kill(asked).await.unwrap();
        } else {
            // The client waits at this node for the next event. Closing the node must not
            // end the client's stream.
            let (_changed, closed) = tokio::join!(
                find("source_changed"),
                cluster.node(asked).unwrap().close(None)
            );
            closed.unwrap();
        }
        let other = cluster.node((asked + 1) % 3).unwrap();
        other
            .create_bucket(BucketSettings::eventual("carts", Replicas::Count(3)))
            .await
            .unwrap();
        if killed {
            assert_eq!(find("source_changed").await.number, 0);
        }
        assert!(find("topology_changed").await.detail.contains("2 buckets"));
        cluster.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_for_events_ends_when_the_store_is_closed() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    let client = cluster.client().await.unwrap();
    let node = cluster.node(0).unwrap();
    for store in [client.store().clone(), node.store().clone()] {
        let mut events = store.events().await.unwrap();
        let (ended, closed) = tokio::join!(events.next(), store.close(None));
        assert_eq!(ended.unwrap_err().kind(), ErrorKind::Closed);
        closed.unwrap();
        assert_eq!(events.next().await.unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(store.events().await.unwrap_err().kind(), ErrorKind::Closed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_on_both_sides_of_a_split_become_siblings_after_it_heals() {
    let cluster = cluster_with_carts().await;
    let client = cluster.client().await.unwrap();
    // The first write of a cluster needs a majority. It fixes the owners.
    client.default_bucket().put("first", "write").await.unwrap();
    cluster.partition(&[vec![0]]).unwrap();
    let (alone, other) = (cluster.node(0).unwrap(), cluster.node(1).unwrap());
    let error = alone
        .bucket("carts")
        .put("k", "alone")
        .timeout(Duration::from_secs(5))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error.kind(),
            ErrorKind::QuorumUnavailable | ErrorKind::Timeout
        ),
        "{error}"
    );
    assert!(
        error.to_string().contains("cut") && error.maybe_applied(),
        "{error}"
    );
    let receipt = other.bucket("carts").put("k", "majority").await.unwrap();
    assert_eq!(receipt.owners(), 2);
    let seen = alone.bucket("carts").read("k").r(1).await.unwrap();
    assert_eq!(seen.siblings().len(), 1);
    // The partition does not affect clients.
    assert_eq!(client.status().await.unwrap().members.len(), 3);
    cluster.heal();
    cluster.settle(TIMEOUT).await.unwrap();
    for index in 0..3 {
        let entry = cluster
            .node(index)
            .unwrap()
            .bucket("carts")
            .read("k")
            .r(1)
            .await
            .unwrap();
        let mut values: Vec<_> = entry
            .siblings()
            .iter()
            .map(|value| value.bytes.clone())
            .collect();
        values.sort();
        assert_eq!(
            values,
            [Bytes::from("alone"), Bytes::from("majority")],
            "node {index}"
        );
    }
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn bad_groups_are_refused() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    for bad in [vec![vec![1]], vec![vec![0], vec![0]]] {
        let error = cluster.partition(&bad).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        assert!(error.to_string().contains("partition"), "{error}");
    }
    cluster.partition(&[]).unwrap();
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_distinguishes_healthy_from_available() {
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    let node = cluster.node(0).unwrap();
    crate::until_healthy(&node).await;
    assert!(node.status().await.unwrap().available);
    node.create_bucket(BucketSettings {
        w: ringkeep_ring::Level::Count(5),
        ..BucketSettings::eventual("wide", Replicas::Count(5))
    })
    .await
    .unwrap();
    let client = cluster.client().await.unwrap();
    let status = client.status().await.unwrap();
    assert_eq!(
        (status.health.as_str(), status.available),
        ("unavailable", false)
    );
    assert_eq!(status.partitions_available, 0);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_takes_little_memory_by_waiting_for_events() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    let node = cluster.node(0).unwrap();
    let transport = TcpTransport::new(node.env(), Limits::default());
    let hello = Hello {
        role: Role::Client,
        ..stranger::hello(&node).unwrap()
    };
    let connection = stranger::dial(node.env(), &transport, &node, hello)
        .await
        .unwrap();
    let deadline = node.env().deadline(TIMEOUT);
    let fetch = |source: String| {
        let after = Some(u64::MAX);
        let max = 1;
        let wait_ms = 10_000;
        let since_ms = 0;
        let fetch = control::EventsRequest {
            after,
            max,
            wait_ms,
            source,
            since_ms,
        };
        Request::Control(control::encode(Kind::FetchEvents(fetch)))
    };
    let refused = connection
        .call(&fetch("x".repeat(1 << 20)), deadline)
        .await
        .and_then(Response::into_result);
    let error = refused.unwrap_err();
    assert!(
        error.kind() == ErrorKind::InvalidArgument && error.message().contains("16384"),
        "{error}"
    );
    // While many requests wait, further ones are answered at once. The node may take them in any order.
    let (sender, mut responses) = tokio::sync::mpsc::unbounded_channel();
    for _ in 0..300 {
        let sender = sender.clone();
        let done = move |response| drop(sender.send(response));
        connection.submit(&fetch(String::new()), deadline, Box::new(done));
    }
    responses.recv().await.unwrap().unwrap();
    assert!(connection.waiting() > 200, "{}", connection.waiting());
    connection.close();
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn surplus_readers_of_events_poll_at_a_limited_rate() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::eventual_cluster()
    })
    .await
    .unwrap();
    let client = cluster.client().await.unwrap();
    let EventsPage { last, source, .. } =
        client.events_page(EventsRequest::default()).await.unwrap();
    let request = EventsRequest {
        after: Some(last),
        max: 64,
        wait_ms: 10_000,
        source,
        since_ms: 0,
    };
    let answers = Arc::new(AtomicU32::new(0));
    for _ in 0..300 {
        let store = client.store().clone();
        let answers = Arc::clone(&answers);
        let mut request = request.clone();
        client.env().spawn(async move {
            while let Ok(page) = store.events_page(request.clone()).await {
                request.after = Some(page.last);
                answers.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    client.env().sleep(Duration::from_secs(1)).await;
    let answers = answers.load(Ordering::Relaxed);
    assert!(answers < 3_000, "{answers}");
    cluster.close().await.unwrap();
}
