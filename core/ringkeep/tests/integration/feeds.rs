//! Watches, mirrors and channels on real nodes. The simulation tests them under faults.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{
    Attached, Bucket, BucketSettings, Change, Env, ErrorKind, Message, MirrorOptions, Node,
    Replicas, Settings, Subscription, Watch, WatchOptions,
};
use ringkeep_testing::Cluster;
use tokio::runtime::Handle;

use crate::{TIMEOUT, until};

fn env() -> Env {
    Env::system(Handle::current()).unwrap()
}

async fn alone() -> Node {
    Node::open(crate::patient(), env()).await.unwrap()
}

async fn watch(db: &Bucket, prefix: &'static str) -> Watch {
    db.watch(WatchOptions {
        prefix: prefix.into(),
        ..WatchOptions::default()
    })
    .await
    .unwrap()
}

/// Checks the next change.
async fn expect(watch: &Watch, key: &str, value: Option<&str>) -> Change {
    let change = watch.next(Some(TIMEOUT)).await.unwrap().unwrap();
    assert_eq!(
        (&*change.key, change.value.as_deref()),
        (key.as_bytes(), value.map(str::as_bytes))
    );
    change
}

async fn next(subscription: &Subscription) -> Message {
    subscription.next(Some(TIMEOUT)).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_present_values_changes_deletes_and_expiries() {
    for (options, is_strong) in [
        (crate::strong_cluster(), true),
        (crate::eventual_cluster(), false),
    ] {
        let cluster = Cluster::start(options).await.unwrap();
        let db = cluster.node(0).unwrap().default_bucket();
        let client = cluster.client().await.unwrap();
        db.put("job:1", "old").await.unwrap();
        let jobs = watch(&client.default_bucket(), "job:").await;
        let one = WatchOptions {
            key: Some("job:1".into()),
            ..WatchOptions::default()
        };
        let one = cluster
            .node(1)
            .unwrap()
            .default_bucket()
            .watch(one)
            .await
            .unwrap();
        db.put("other", "x").await.unwrap();
        let receipt = db.put("job:1", "new").await.unwrap();
        for watch in [&jobs, &one] {
            expect(watch, "job:1", Some("old")).await;
            assert_eq!(
                expect(watch, "job:1", Some("new")).await.version,
                receipt.version()
            );
        }
        assert_eq!(receipt.version().is_some(), is_strong);
        cluster.kill(2).await.unwrap();
        db.put("job:12", "kept").await.unwrap();
        expect(&jobs, "job:12", Some("kept")).await;
        db.put("job:12", "short")
            .ttl(Duration::from_millis(300))
            .await
            .unwrap();
        // A slow machine may skip the value.
        while jobs
            .next(Some(TIMEOUT))
            .await
            .unwrap()
            .unwrap()
            .value
            .is_some()
        {}
        db.delete("job:1").await.unwrap();
        expect(&jobs, "job:1", None).await;
        expect(&one, "job:1", None).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_falls_far_behind_ends_equal_to_the_bucket() {
    let node = alone().await;
    let db = node.default_bucket();
    let key = |number: u32| format!("{number:0>4000}");
    db.put_many((0..1_500).map(|number| (key(number), "old")))
        .await;
    let slow = watch(&db, "").await;
    let mut seen = BTreeMap::new();
    // More names than a watcher keeps.
    db.put_many((1..3_000).map(|number| (key(number), "new")))
        .await;
    db.delete(key(0)).await.unwrap();
    let expected: BTreeMap<_, _> = (1..3_000)
        .map(|number| (Bytes::from(key(number)), Bytes::from("new")))
        .collect();
    while seen.len() != expected.len() || seen != expected {
        match slow.next(Some(TIMEOUT)).await.unwrap().unwrap() {
            Change {
                key,
                value: Some(value),
                ..
            } => seen.insert(key, value),
            Change { key, .. } => seen.remove(&key),
        };
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_has_each_write_after_sync_and_ages_without_the_cluster() {
    for options in [crate::strong_cluster(), crate::eventual_cluster()] {
        let cluster = Cluster::start(options).await.unwrap();
        let db = cluster.node(0).unwrap().default_bucket();
        let client = cluster.client().await.unwrap();
        db.put("flags:a", "0").await.unwrap();
        let options = MirrorOptions {
            prefix: "flags:".into(),
            timeout: Some(TIMEOUT),
            ..MirrorOptions::default()
        };
        let flags = client
            .default_bucket()
            .mirror(options.clone())
            .await
            .unwrap();
        assert_eq!(flags.items().unwrap(), [("flags:a".into(), "0".into())]);
        for value in 1..20 {
            let before = flags.generation().unwrap();
            db.put("flags:a", value.to_string()).await.unwrap();
            flags.sync(None).await.unwrap();
            assert_eq!(flags.get(b"flags:a").unwrap().unwrap(), value.to_string());
            assert!(flags.generation().unwrap() > before);
        }
        let strict = MirrorOptions {
            max_age: Some(Duration::from_secs(2)),
            ..options
        };
        let strict = client.default_bucket().mirror(strict).await.unwrap();
        cluster.kill(1).await.unwrap();
        cluster.kill(2).await.unwrap();
        until(client.env(), "an old mirror", || {
            flags.age() > Duration::from_secs(2) && strict.len().is_err()
        })
        .await;
        assert_eq!(flags.get(b"flags:a").unwrap().unwrap(), "19");
        cluster.restart(1).await.unwrap();
        until(client.env(), "a current mirror", || strict.len().is_ok()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_fails_and_names_the_setting_while_it_is_too_large() {
    let db = alone().await.default_bucket();
    let options = MirrorOptions {
        max_bytes: Some(1_000),
        ..MirrorOptions::default()
    };
    let mirror = db.mirror(options.clone()).await.unwrap();
    db.put("large", vec![0; 1_000]).await.unwrap();
    let errors = [
        mirror.sync(None).await.unwrap_err(),
        mirror.len().unwrap_err(),
        db.mirror(options).await.unwrap_err(),
    ];
    assert!(
        errors
            .iter()
            .all(|error| error.message().contains("max_bytes")),
        "{errors:?}"
    );
    db.put("small", "v").await.unwrap();
    db.delete("large").await.unwrap();
    while mirror.sync(None).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(mirror.keys().unwrap(), ["small"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_reach_nodes_and_clients_once_and_in_order() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let node = cluster.node(0).unwrap();
    let client = cluster.client().await.unwrap();
    let (here, there) = (node.default_bucket(), client.default_bucket());
    let room = there.subscribe("room:1").await.unwrap();
    let rooms = [
        here.subscribe_prefix("room:").await.unwrap(),
        there.subscribe_prefix("room:").await.unwrap(),
    ];
    for publisher in [&there, &cluster.node(1).unwrap().default_bucket()] {
        publisher.publish("other", "x").await.unwrap();
        for number in 0..100 {
            publisher
                .publish(format!("room:{}", number % 2), number.to_string())
                .await
                .unwrap();
        }
        for number in 0..100 {
            let channel = format!("room:{}", number % 2).into();
            let value = number.to_string().into();
            let expected = Message {
                channel,
                value,
                missed: false,
            };
            for subscription in rooms.iter().chain((number % 2 == 1).then_some(&room)) {
                assert_eq!(next(subscription).await, expected);
            }
        }
    }
    assert_eq!(
        room.next(Some(Duration::from_millis(10))).await.unwrap(),
        None
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_subscriber_is_told_of_each_gap() {
    let db = alone().await.default_bucket();
    let slow = db.subscribe("big").await.unwrap();
    for number in 0..100_u8 {
        db.publish("big", vec![number; 1 << 20]).await.unwrap();
    }
    let mut expected = 0;
    let mut gaps = 0;
    while expected < 100 {
        let message = next(&slow).await;
        assert!(message.value[0] == expected || message.value[0] > expected && message.missed);
        gaps += usize::from(message.missed);
        expected = message.value[0] + 1;
    }
    assert!(gaps > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_end_when_the_handle_or_the_store_closes_or_the_bucket_is_dropped() {
    let node = alone().await;
    node.create_bucket(BucketSettings::named("short", Replicas::Count(1)))
        .await
        .unwrap();
    let db = node.default_bucket();
    let dropped = watch(&node.bucket("short"), "").await;
    let own = watch(&db, "").await;
    let other = watch(&db, "").await;
    let channel = db.subscribe("c").await.unwrap();
    let (ended, ()) = tokio::join!(own.next(None), async { own.close() });
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::Closed);
    node.drop_bucket("short").await.unwrap();
    assert_eq!(
        dropped.next(None).await.unwrap_err().kind(),
        ErrorKind::NoSuchBucket
    );
    let (change, message, closed) =
        tokio::join!(other.next(None), channel.next(None), node.close(None));
    closed.unwrap();
    let later = [
        db.publish("c", "x").await.unwrap_err(),
        db.subscribe("c").await.unwrap_err(),
    ];
    for error in later
        .into_iter()
        .chain([change.unwrap_err(), message.unwrap_err()])
    {
        assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_arguments_are_refused() {
    let db = alone().await.default_bucket();
    let both = WatchOptions {
        key: Some("a".into()),
        prefix: "a".into(),
        timeout: None,
    };
    let young = MirrorOptions {
        max_age: Some(Duration::from_secs(1)),
        ..MirrorOptions::default()
    };
    for error in [
        db.watch(both).await.unwrap_err(),
        db.watch(WatchOptions {
            key: Some("".into()),
            ..WatchOptions::default()
        })
        .await
        .unwrap_err(),
        db.mirror(young).await.unwrap_err(),
        db.subscribe("").await.unwrap_err(),
        db.subscribe_prefix(vec![0; 5_000]).await.unwrap_err(),
        db.subscribe("c").timeout(Duration::ZERO).await.unwrap_err(),
        db.publish("", "x").await.unwrap_err(),
        db.publish("c", vec![0; (1 << 20) + 1]).await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attached_process_follows_the_whole_ring_also_after_a_takeover() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let far = cluster.node(0).unwrap();
    let seeds = vec![far.address().unwrap().to_owned()];
    let listen = Some("127.0.0.1:0".to_owned());
    let settings = Settings {
        path: Some(directory.path().to_owned()),
        seeds,
        listen,
        ..crate::patient()
    };
    let first = Attached::open(settings.clone(), env()).await.unwrap();
    first.ready(Some(TIMEOUT)).await.unwrap();
    let second = Attached::open(settings, env()).await.unwrap();
    let db = second.default_bucket();
    let far = far.default_bucket();
    let keys = watch(&db, "").await;
    let channel = db.subscribe("c").await.unwrap();
    for publisher in [&far, &db] {
        publisher.publish("c", "hello").await.unwrap();
        assert_eq!(next(&channel).await.value, "hello");
    }
    far.put("k", "1").await.unwrap();
    expect(&keys, "k", Some("1")).await;
    first.close(None).await.unwrap();
    far.put("k", "2").await.unwrap();
    expect(&keys, "k", Some("2")).await;
}
