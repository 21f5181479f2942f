//! Requests and records with an outdated or unknown epoch, member or time are rejected, and change nothing.

use crate::TIMEOUT;
use crate::hostile_gossip::{CENTURY_MS, Liar, counted, route_of, three};
use bytes::Bytes;
use ringkeep::ErrorKind;
use ringkeep_base::error::Detail;
use ringkeep_base::ids::{Actor, CopyNumber, Dot, Epoch, NodeNumber, Time};
use ringkeep_causality::{Clock, Payload};
use ringkeep_ring::{BucketSettings, Replicas, RequestedLevel, Topology};
use ringkeep_testing::stranger;
use ringkeep_wire::control::Kind;
use ringkeep_wire::merkle::MerkleRequest;
use ringkeep_wire::{
    Expiry, GcRequest, Hello, Ingest, PageRequest, Request, Response, Role, Route, ScanPageRequest,
    Shipment, ShippedBatch,
};

/// Requests for a key under an epoch: those that clients send, and those that members send.
fn asked_under(epoch: Epoch, topology: &Topology, now: Time) -> [Vec<Request>; 2] {
    let key = Bytes::from_static(b"k");
    let none = Bytes::new();
    let route = route_of(topology, epoch, &key);
    let Route {
        bucket,
        partition,
        trace,
        ..
    } = route;
    let need = RequestedLevel::Count(1);
    let timeout_ms = 5_000;
    let of_clients = vec![
        Request::Read {
            route,
            key: key.clone(),
            need,
            timeout_ms,
            reply_bytes_max: u32::MAX,
        },
        Request::Write {
            route,
            key: key.clone(),
            change: Payload::Value(Bytes::from_static(b"late")),
            expires: Expiry::Never,
            context: None,
            need,
            floor: now,
            timeout_ms,
        },
        Request::Scan(ScanPageRequest {
            bucket,
            epoch,
            trace,
            after: none.clone(),
            inclusive: true,
            end: none.clone(),
            prefix: none.clone(),
            items_max: 10,
            bytes_max: 1_000,
            need,
            timeout_ms,
            values: true,
            sloppy: false,
        }),
    ];
    let record = stranger::record(1, none.clone());
    let owners = vec![NodeNumber(1)];
    let batch = Ingest {
        route,
        captured: now,
        records: vec![(key.clone(), record.clone())],
    };
    let shipped = ShippedBatch {
        owners,
        batch: batch.clone(),
    };
    let of_members = vec![
        Request::Fetch {
            route,
            key: key.clone(),
            full: true,
        },
        Request::Ingest(batch),
        Request::Apply {
            route,
            key,
            captured: now,
            record,
        },
        Request::Page(PageRequest {
            epoch,
            trace,
            partition: Some(partition),
            bucket: None,
            after: none.clone(),
            inclusive: true,
            end: none.clone(),
            prefix: none,
            items_max: 10,
            bytes_max: 1_000,
            records: true,
            sloppy: false,
        }),
        Request::Merkle(MerkleRequest::Trees { epoch, partition }),
        Request::Collect(GcRequest {
            epoch,
            partition,
            bucket,
            confirmed: None,
            order: None,
            items: Vec::new(),
        }),
        Request::Ship(Shipment::pack(&[shipped]).unwrap()),
    ];
    [of_clients, of_members]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_with_an_old_epoch_gets_the_new_one() {
    let (cluster, env, node) = three().await;
    let member = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    let client = Hello {
        role: Role::Client,
        number: None,
        ..Liar::hello(&node)
    };
    let client = Liar::dial(&env, &node, client).await.unwrap();
    let now = client.clock(&node).await;
    let topology = node.topology().unwrap();
    for (from, requests) in
        [client, member]
            .into_iter()
            .zip(asked_under(Epoch::default(), &topology, now))
    {
        for request in requests {
            let answer = from
                .connection
                .call(&request, env.deadline(TIMEOUT))
                .await
                .unwrap();
            let is_stale =
                matches!(answer, Response::StaleEpoch { epoch } if epoch == topology.epoch);
            assert!(is_stale, "{:?}: {answer:?}", request.kind());
        }
    }
    assert_eq!(node.default_bucket().get("k").await.unwrap().unwrap(), "v");
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_from_a_clock_a_century_ahead_is_refused() {
    let (cluster, env, node) = three().await;
    let client = Hello {
        role: Role::Client,
        number: None,
        ..Liar::hello(&node)
    };
    let client = Liar::dial(&env, &node, client).await.unwrap();
    let now = client.clock(&node).await;
    let topology = node.topology().unwrap();
    let [requests, _] = asked_under(
        Epoch::default(),
        &topology,
        Time::from_unix_ms(now.unix_ms() + CENTURY_MS),
    );
    let ahead = requests.into_iter().find_map(|request| match request {
        Request::Write {
            route,
            key,
            change,
            expires,
            context,
            need,
            floor,
            timeout_ms,
        } => {
            let route = Route {
                epoch: topology.epoch,
                ..route
            };
            Some(Request::Write {
                route,
                key,
                change,
                expires,
                context,
                need,
                floor,
                timeout_ms,
            })
        }
        _ => None,
    });
    let answer = client
        .connection
        .call(&ahead.unwrap(), env.deadline(TIMEOUT))
        .await
        .unwrap();
    let error = answer.into_result().unwrap_err();
    assert!(
        error.kind() == ErrorKind::ClockSkew && !error.maybe_applied(),
        "{error}"
    );
    // If a context with a clock in the year 2126 were accepted, the key could never be written again.
    let actor = Actor {
        node: NodeNumber(2),
        copy: CopyNumber(1),
    };
    let mut seen = Clock::new();
    seen.observe(Dot {
        time: Time::from_unix_ms(now.unix_ms() + CENTURY_MS),
        actor,
    });
    let [requests, _] = asked_under(topology.epoch, &topology, now);
    let seen = requests.into_iter().find_map(|request| match request {
        Request::Write {
            route,
            key,
            change,
            expires,
            need,
            floor,
            timeout_ms,
            ..
        } => {
            let context = Some(seen.encode());
            Some(Request::Write {
                route,
                key,
                change,
                expires,
                context,
                need,
                floor,
                timeout_ms,
            })
        }
        _ => None,
    });
    let answer = client
        .connection
        .call(&seen.unwrap(), env.deadline(TIMEOUT))
        .await
        .unwrap();
    assert_eq!(
        answer.into_result().unwrap_err().kind(),
        ErrorKind::ClockSkew
    );
    assert!(counted(&node, "write_clock") >= 2.0);
    assert_eq!(node.default_bucket().get("k").await.unwrap().unwrap(), "v");
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_from_a_clock_a_century_ahead_does_not_change_other_clocks() {
    let (cluster, env, node) = three().await;
    let member = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    let now = member.clock(&node).await;
    let topology = node.topology().unwrap();
    let key = Bytes::from_static(b"k");
    let route = route_of(&topology, topology.epoch, &key);
    let record = stranger::record_at(now.unix_ms() + CENTURY_MS, Bytes::from_static(b"of 2126"));
    let apply = Request::Apply {
        route,
        key,
        captured: now,
        record,
    };
    let answer = member
        .connection
        .call(&apply, env.deadline(TIMEOUT))
        .await
        .unwrap();
    assert!(matches!(answer, Response::Applied { .. }), "{answer:?}");
    assert_eq!(counted(&node, "record_clock"), 1.0);
    assert!(member.clock(&node).await.unix_ms() < now.unix_ms() + 60_000);
    // Later writes of the key are visible, and other keys are not affected.
    node.default_bucket().put("k", "w").w(2).await.unwrap();
    assert_eq!(
        node.default_bucket().get("k").r(2).await.unwrap().unwrap(),
        "w"
    );
    node.default_bucket().put("other", "v").w(2).await.unwrap();
    let found = node.default_bucket().explain("other").await.unwrap();
    let times: Vec<u64> = found
        .replicas
        .iter()
        .filter_map(|of| of.record.as_ref())
        .map(|of| of.time_ms)
        .collect();
    assert!(
        !times.is_empty() && times.iter().all(|time| *time < now.unix_ms() + 60_000),
        "{times:?}"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unrelated_change_aborts_no_read_and_no_write_of_the_epoch_before() {
    let (cluster, env, node) = three().await;
    let member = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    let client = Hello {
        role: Role::Client,
        number: None,
        ..Liar::hello(&node)
    };
    let client = Liar::dial(&env, &node, client).await.unwrap();
    let now = client.clock(&node).await;
    let before = node.topology().unwrap();
    node.create_bucket(BucketSettings::eventual("other", Replicas::Count(3)))
        .await
        .unwrap();
    assert!(node.topology().unwrap().epoch > before.epoch);
    for (from, requests) in
        [client, member]
            .into_iter()
            .zip(asked_under(before.epoch, &before, now))
    {
        // Garbage collection is the exception: it needs one epoch throughout, and starts again.
        for request in requests
            .iter()
            .filter(|request| !matches!(request, Request::Collect { .. }))
        {
            let answer = from
                .connection
                .call(request, env.deadline(TIMEOUT))
                .await
                .unwrap();
            let stale = matches!(
                answer,
                Response::StaleEpoch { .. } | Response::NotOwner { .. }
            );
            assert!(!stale, "{:?}: {answer:?}", request.kind());
        }
    }
    assert_eq!(
        node.default_bucket().get("k").await.unwrap().unwrap(),
        "late"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_with_an_unknown_epoch_are_checked_only_once() {
    let (cluster, env, node) = three().await;
    let member = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    let now = member.clock(&node).await;
    let topology = node.topology().unwrap();
    let [_, requests] = asked_under(
        Epoch {
            era: 0,
            number: 1 << 40,
        },
        &topology,
        now,
    );
    let began = env.now();
    for request in &requests {
        member
            .connection
            .call(request, env.deadline(TIMEOUT))
            .await
            .unwrap();
    }
    // The node checks such an epoch again after a second.
    let checks = counted(&node, "request_epoch");
    let seconds = began.elapsed().as_secs_f64();
    assert!(
        (1.0..3.0 + seconds).contains(&checks),
        "{checks} checks in {seconds} s"
    );
    assert_eq!(node.topology().unwrap().epoch, topology.epoch);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_shipped_for_an_unknown_member_is_not_confirmed() {
    let (cluster, env, node) = three().await;
    let member = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    let now = member.clock(&node).await;
    let topology = node.topology().unwrap();
    let key = Bytes::from_static(b"k");
    let route = route_of(&topology, topology.epoch, &key);
    let owners = vec![NodeNumber(99)];
    let record = stranger::record(1, Bytes::from_static(b"foreign"));
    let shipped = ShippedBatch {
        owners,
        batch: Ingest {
            route,
            captured: now,
            records: vec![(key, record)],
        },
    };
    let ship = Request::Ship(Shipment::pack(&[shipped]).unwrap());
    let answer = member
        .connection
        .call(&ship, env.deadline(TIMEOUT))
        .await
        .unwrap();
    let Response::Shipped { confirmed, .. } = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(
        (confirmed, counted(&node, "unknown_member")),
        (vec![0], 1.0)
    );
    assert_eq!(node.default_bucket().get("k").await.unwrap().unwrap(), "v");
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_without_a_number_has_no_rights_of_members() {
    let (cluster, env, node) = three().await;
    let hello = Hello {
        role: Role::Joiner,
        number: None,
        ..Liar::hello(&node)
    };
    node.remove(&hello.id, true).await.unwrap();
    let removed = Liar::dial(&env, &node, hello).await.unwrap();
    let topology = node.topology().unwrap();
    let [_, requests] = asked_under(topology.epoch, &topology, Time::from_unix_ms(env.unix_ms()));
    for request in requests {
        let answer = removed
            .connection
            .call(&request, env.deadline(TIMEOUT))
            .await
            .unwrap();
        let error = answer.into_result().unwrap_err();
        assert_eq!(
            error.kind(),
            ErrorKind::InvalidArgument,
            "{:?}: {error}",
            request.kind()
        );
    }
    let Kind::Error(failure) = removed.tell(removed.gossip(|_| {})).await else {
        panic!("not refused")
    };
    // This stops a node that has connected during its start.
    assert!(
        matches!(failure.detail(), Detail::FormerMember),
        "{failure}"
    );
    assert_eq!(node.default_bucket().get("k").await.unwrap().unwrap(), "v");
    cluster.close().await.unwrap();
}
