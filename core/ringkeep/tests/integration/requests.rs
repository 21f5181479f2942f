//! Requests that only a wrong or unusual client sends: for the other kind of bucket, or larger than the
//! node allows.

use std::sync::Arc;

use ringkeep::{ErrorKind, Node, ScanOptions};
use ringkeep_base::ids::{Time, TraceId};
use ringkeep_causality::Payload;
use ringkeep_commands::Call;
use ringkeep_ring::{BucketSettings, Replicas, RequestedLevel};
use ringkeep_testing::{Cluster, ClusterOptions, stranger};
use ringkeep_wire::strong::{Transact, Transaction};
use ringkeep_wire::{Connection, Expiry, Hello, Limits, Request, Role, Route, TcpTransport};

use crate::TIMEOUT;

async fn dial(node: &Node, role: Role) -> Arc<Connection> {
    let transport = TcpTransport::new(node.env(), Limits::default());
    stranger::dial(
        node.env(),
        &transport,
        node,
        Hello {
            role,
            ..stranger::hello(node).unwrap()
        },
    )
    .await
    .unwrap()
}

fn route(node: &Node, bucket: &str) -> Route {
    let topology = node.topology().unwrap();
    let bucket = topology.bucket_named(bucket).unwrap().id;
    let partition = topology.partition_of(bucket, b"k");
    Route {
        bucket,
        partition,
        epoch: topology.epoch,
        sloppy: false,
        trace: TraceId(1),
    }
}

fn transact(route: Route, call: Call) -> Request {
    let transactions = [Transaction::new(route.partition, [call])].into();
    Request::Transact(Transact::new(
        route.bucket,
        route.epoch,
        600_000,
        transactions,
    ))
}

#[tokio::test]
async fn a_request_for_the_other_kind_of_bucket_is_refused() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::strong_cluster()
    })
    .await
    .unwrap();
    let node = cluster.node(0).unwrap();
    node.create_bucket(BucketSettings::eventual("carts", Replicas::Count(1)))
        .await
        .unwrap();
    let strong = route(&node, "default");
    let key = bytes::Bytes::from("k");
    let need = RequestedLevel::Default;
    let value = bytes::Bytes::from("hidden");
    let expires = Expiry::Never;
    let timeout_ms = 60_000;
    let change = Payload::Value(value.clone());
    let floor = Time(0);
    let record = stranger::record(1, value.clone());
    let captured = Time::from_unix_ms(node.env().unix_ms());
    let put = transact(
        route(&node, "carts"),
        Call::put(key.clone(), value, expires),
    );
    let write = Request::Write {
        route: strong,
        key: key.clone(),
        change,
        expires,
        context: None,
        need,
        floor,
        timeout_ms,
    };
    let read = Request::Read {
        route: strong,
        key: key.clone(),
        need,
        timeout_ms,
        reply_bytes_max: u32::MAX,
    };
    let apply = Request::Apply {
        route: strong,
        key,
        captured,
        record,
    };
    for (role, requests) in [
        (Role::Client, vec![&put, &write, &read]),
        (Role::Member, vec![&put, &write, &apply]),
    ] {
        let connection = dial(&node, role).await;
        for request in requests {
            let answer = connection
                .call(request, node.env().deadline(TIMEOUT))
                .await
                .unwrap();
            let error = answer.into_result().unwrap_err();
            assert_eq!(
                (error.kind(), error.maybe_applied()),
                (ErrorKind::InvalidArgument, false),
                "{error}"
            );
            assert!(error.message().contains("this request needs"), "{error}");
        }
    }
    cluster.close().await.unwrap();
}

#[tokio::test]
async fn a_request_above_a_limit_of_the_node_fails_with_this_limit() {
    let mut options = ClusterOptions {
        size: 1,
        ..crate::strong_cluster()
    };
    options.settings.tuning.frame_bytes = 1 << 20;
    options.settings.tuning.record_bytes = 1 << 19;
    options.settings.limits.value_bytes = 1 << 18;
    let cluster = Cluster::start(options).await.unwrap();
    let node = cluster.node(0).unwrap();
    let connection = dial(&node, Role::Client).await;
    let put = Call::put("k", vec![0; 2 << 20], Expiry::Never);
    let answer = connection
        .call(
            &transact(route(&node, "default"), put),
            node.env().deadline(TIMEOUT),
        )
        .await;
    let error = answer.unwrap().into_result().unwrap_err();
    assert!(
        error.kind() == ErrorKind::InvalidArgument && error.message().contains("a message"),
        "{error}"
    );
    let client = cluster.client().await.unwrap();
    let scan = ScanOptions {
        prefix: vec![0; 5_000].into(),
        ..ScanOptions::default()
    };
    assert_eq!(
        client
            .default_bucket()
            .count(scan)
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::InvalidArgument
    );
    for key in [vec![1; 4_096], vec![2]] {
        client.default_bucket().put(key, "v").await.unwrap();
    }
    let scan = ScanOptions {
        start: vec![1; 5_000].into(),
        ..ScanOptions::default()
    };
    assert_eq!(client.default_bucket().count(scan).await.unwrap(), 1);
    cluster.close().await.unwrap();
}
