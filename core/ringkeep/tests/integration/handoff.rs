//! Hinted handoff in a cluster of real nodes: a killed owner gets every key that it missed. Records that are
//! too old or do not come from a member are rejected, and change nothing.

use std::sync::Arc;

use crate::{TIMEOUT, until};
use bytes::Bytes;
use ringkeep::{Env, ErrorKind, Node};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_ring::RequestedLevel;
use ringkeep_testing::{Cluster, stranger};
use ringkeep_wire::{
    Connection, Hello, Ingest, Limits, Request, Response, Role, Route, TcpTransport,
};

fn metric(node: &Node, name: &str) -> u64 {
    let value = node.metrics().get(name).copied().unwrap_or_default();
    format!("{value:.0}").parse().unwrap()
}

/// Starts three nodes that compare no copies unless a hint is missing.
async fn three() -> (Cluster, Env) {
    let mut options = crate::eventual_cluster();
    options.settings.tuning.anti_entropy_interval_ms = 0;
    let cluster = Cluster::start(options).await.unwrap();
    cluster
        .node(0)
        .unwrap()
        .default_bucket()
        .put("first", "write")
        .w(3)
        .await
        .unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    (
        cluster,
        Env::system(tokio::runtime::Handle::current()).unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_owner_gets_each_key_that_it_missed_by_a_hint() {
    const KEYS: u64 = 300;
    let (cluster, env) = three().await;
    let holder = cluster.node(0).unwrap();
    let third = cluster.node(2).unwrap().id();
    let compared = metric(&holder, "anti_entropy_compared");
    cluster.kill(2).await.unwrap();
    for number in 0..KEYS {
        holder
            .default_bucket()
            .put(format!("key:{number}"), format!("value {number}"))
            .await
            .unwrap();
    }
    until(&env, "every key has a hint", || {
        metric(&holder, "hints_pending") == KEYS
    })
    .await;
    assert_eq!(metric(&holder, "comparisons_pending"), 0);
    let status = holder.status().await.unwrap();
    let pending = status
        .members
        .iter()
        .map(|member| (member.id == third, member.hints_pending));
    assert_eq!(
        pending
            .filter(|(is_third, _)| *is_third)
            .collect::<Vec<_>>(),
        [(true, KEYS)]
    );
    cluster.restart(2).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    assert_eq!(
        (
            metric(&holder, "hints_delivered"),
            metric(&holder, "hints_pending")
        ),
        (KEYS, 0)
    );
    assert_eq!(
        metric(&holder, "anti_entropy_compared"),
        compared,
        "the holder compared no copy"
    );
    let back = cluster.node(2).unwrap();
    for number in 0..KEYS {
        let value = back
            .default_bucket()
            .get(format!("key:{number}"))
            .r(1)
            .await
            .unwrap();
        assert_eq!(value, Some(Bytes::from(format!("value {number}"))));
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overwritten_key_has_one_hint_which_delivers_the_latest_value() {
    let (cluster, env) = three().await;
    let holder = cluster.node(0).unwrap();
    cluster.kill(2).await.unwrap();
    for number in 0..20 {
        holder
            .default_bucket()
            .put("key", format!("value {number}"))
            .await
            .unwrap();
    }
    until(&env, "the key has a hint", || {
        metric(&holder, "hints_pending") == 1
    })
    .await;
    cluster.restart(2).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    assert_eq!(metric(&holder, "hints_delivered"), 1);
    let value = cluster
        .node(2)
        .unwrap()
        .default_bucket()
        .get("key")
        .r(1)
        .await
        .unwrap();
    assert_eq!(value, Some(Bytes::from("value 19")));
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_an_owner_refuses_does_not_hold_up_the_others_in_its_batch() {
    let mut options = crate::eventual_cluster();
    (
        options.size,
        options.settings.partitions,
        options.settings.tuning.anti_entropy_interval_ms,
    ) = (2, 1, 0);
    let mut strict = options.settings.clone();
    strict.tuning.key_bytes = 64;
    let mut cluster = Cluster::start(options).await.unwrap();
    let third = cluster.join(strict).await.unwrap();
    let holder = cluster.node(0).unwrap();
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    holder.default_bucket().put("first", "write").await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    let before = metric(&holder, "hints_delivered");
    cluster.kill(third).await.unwrap();
    for key in ["a", &"b".repeat(65), "c"] {
        holder
            .default_bucket()
            .put(key.to_owned(), "value")
            .await
            .unwrap();
    }
    until(&env, "every key has a hint", || {
        metric(&holder, "hints_pending") == 3
    })
    .await;
    cluster.restart(third).await.unwrap();
    until(&env, "the short keys are delivered", || {
        metric(&holder, "hints_delivered") == before + 2
    })
    .await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_settled_cluster_has_no_write_that_is_still_on_its_way() {
    let (cluster, _) = three().await;
    let [writer, reader] = [0, 2].map(|index| cluster.node(index).unwrap().default_bucket());
    for key in (0..20).map(|number| format!("key:{number}")) {
        writer.put(key.clone(), "value").w(1).await.unwrap();
        cluster.settle(TIMEOUT).await.unwrap();
        assert!(reader.get(key).r(1).await.unwrap().is_some());
    }
    cluster.close().await.unwrap();
}

/// A peer that speaks the protocol to a node.
struct Peer {
    env: Env,
    connection: Arc<Connection>,
}

impl Peer {
    async fn dial(env: &Env, node: &Node, role: Role, number: Option<u32>) -> Self {
        let number = number.map(NodeNumber);
        let hello = Hello {
            role,
            number,
            ..stranger::hello(node).unwrap()
        };
        let transport = TcpTransport::new(env, Limits::default());
        let connection = stranger::dial(env, &transport, node, hello).await.unwrap();
        Self {
            env: env.clone(),
            connection,
        }
    }

    async fn call(&self, request: Request) -> Response {
        self.connection
            .call(&request, self.env.deadline(TIMEOUT))
            .await
            .unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_records_and_records_from_strangers_are_refused() {
    let (cluster, env) = three().await;
    let node = cluster.node(0).unwrap();
    let topology = node.topology().unwrap();
    let route = |key: &[u8]| Route {
        bucket: BucketId(0),
        partition: topology.partition_of(BucketId(0), key),
        epoch: topology.epoch,
        sloppy: false,
        trace: TraceId(0),
    };
    let client = Peer::dial(&env, &node, Role::Client, None).await;
    // Like a node that connected before it joined. With a number, it would need the right start number too.
    let member = Peer::dial(&env, &node, Role::Joiner, None).await;
    let stranger = Peer::dial(&env, &node, Role::Member, Some(99)).await;
    let first = Bytes::from("first");
    let read = Request::Read {
        route: route(&first),
        key: first,
        need: RequestedLevel::Count(1),
        timeout_ms: 5_000,
        reply_bytes_max: u32::MAX,
    };
    let Response::Record {
        record: Some(record),
        now,
    } = client.call(read).await
    else {
        panic!("no record")
    };
    let key = Bytes::from("sent");
    let apply = |captured, route| Request::Apply {
        route,
        key: key.clone(),
        captured,
        record: record.clone(),
    };
    let held = || node.default_bucket().get("sent").r(1);
    let own = route(&key);

    let old = Time::from_unix_ms(now.unix_ms() - 31_000);
    let Response::StaleRecord { now } = member.call(apply(old, own)).await else {
        panic!("not refused")
    };
    let nowhere = Route {
        partition: PartitionId(9_999),
        ..own
    };
    let unknown = Route {
        bucket: BucketId(9),
        ..own
    };
    let refused = [
        member.call(apply(now, nowhere)).await,
        stranger.call(apply(now, own)).await,
        client.call(apply(now, own)).await,
    ];
    for response in refused {
        let error = response.into_result().unwrap_err();
        assert_eq!(
            (error.kind(), error.maybe_applied()),
            (ErrorKind::InvalidArgument, false),
            "{error}"
        );
    }
    assert!(matches!(
        member.call(apply(now, unknown)).await,
        Response::NotOwner { .. }
    ));
    assert_eq!(held().await.unwrap(), None);
    let counted = [
        "stale_record",
        "unknown_partition",
        "unknown_bucket",
        "unknown_member",
    ]
    .map(|what| metric(&node, &format!("refused_{what}")));
    assert_eq!(counted, [1, 1, 1, 2]);

    let batch = |captured, route, records: &[(&'static str, &Bytes)]| {
        let records = records
            .iter()
            .map(|(key, record)| (Bytes::from(*key), (*record).clone()))
            .collect();
        Request::Ingest(Ingest {
            route,
            captured,
            records,
        })
    };
    let (sound, invalid) = (("sent", &record), ("sent", &Bytes::from("no record")));
    assert!(matches!(
        member.call(batch(old, own, &[sound])).await,
        Response::StaleRecord { .. }
    ));
    assert!(matches!(
        member.call(batch(now, unknown, &[sound])).await,
        Response::NotOwner { .. }
    ));
    let refused = [
        member.call(batch(now, own, &[])).await,
        member.call(batch(now, own, &[invalid])).await,
        member
            .call(batch(now, own, &[sound, ("of another partition", &record)]))
            .await,
        member.call(batch(now, nowhere, &[sound])).await,
        stranger.call(batch(now, own, &[sound])).await,
        client.call(batch(now, own, &[sound])).await,
    ];
    assert!(
        refused
            .iter()
            .all(|response| matches!(response, Response::Failed(_))),
        "{refused:?}"
    );
    assert_eq!(held().await.unwrap(), None);

    // Measured by the clock in the rejection, the same record is recent enough.
    assert!(matches!(
        member.call(apply(now, own)).await,
        Response::Applied { .. }
    ));
    assert_eq!(held().await.unwrap(), Some(Bytes::from("write")));
    cluster.close().await.unwrap();
}
