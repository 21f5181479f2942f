//! One node without a port: every operation finishes at its first poll, on the caller's thread. Slow
//! operations are logged, also at another node that coordinates them.

use std::future::{Future, IntoFuture};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Env, ErrorKind, Node, ReadOptions, ScanOptions, Settings, WriteOptions};
use ringkeep_base::BucketId;
use ringkeep_base::env::{SystemClock, WallClock};
use ringkeep_node::{NodeParts, internal};
use ringkeep_ring::{BucketSettings, Replicas, Resolver};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_store::driver_of;
use ringkeep_testing::Logged;
use ringkeep_wire::{Limits, TcpTransport};

fn at_once<F: IntoFuture>(operation: F) -> F::Output {
    let mut future = pin!(operation.into_future());
    match future
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("a local operation was not ready at its first poll"),
    }
}

async fn node() -> Node {
    let env = Env::system(tokio::runtime::Handle::current())
        .expect("the operating system gives randomness");
    Node::open(crate::eventual(), env)
        .await
        .expect("a node in memory opens")
}

#[tokio::test]
async fn local_operations_finish_on_the_callers_thread() {
    let node = node().await;
    let db = node.default_bucket();
    let receipt = at_once(db.put("user:1", "Ada")).unwrap();
    assert_eq!(receipt.owners(), 1);
    assert_eq!(at_once(db.get("user:1")).unwrap(), Some(Bytes::from("Ada")));
    assert_eq!(at_once(db.get("nobody")).unwrap(), None);
    at_once(db.delete("user:1")).unwrap();
    assert_eq!(at_once(db.get("user:1")).unwrap(), None);
    let merged = at_once(db.eventual().merge("n", |siblings| {
        assert!(siblings.is_empty());
        Ok(Some(Bytes::from("1")))
    }));
    assert_eq!(merged.unwrap(), Some(Bytes::from("1")));
    at_once(node.close(None)).unwrap();
    assert_eq!(at_once(db.get("n")).unwrap_err().kind(), ErrorKind::Closed);
    at_once(node.close(None)).unwrap();
}

#[tokio::test]
async fn other_tasks_run_while_local_operations_follow_each_other() {
    let node = node().await;
    let db = node.default_bucket();
    let turns = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&turns);
    node.env().spawn(async move {
        loop {
            counted.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
    });
    let turns = || turns.swap(0, Ordering::Relaxed);
    for number in 0..10_000 {
        db.put(format!("{number}"), "v").await.unwrap();
    }
    assert!(turns() > 50);
    for _ in 0..10 {
        assert_eq!(db.count(ScanOptions::default()).await.unwrap(), 10_000);
    }
    assert!(turns() > 5);
}

#[tokio::test]
async fn operations_on_a_strong_bucket_finish_on_an_event_loops_thread() {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = Node::open(Settings::default(), env).await.unwrap();
    let db = node.default_bucket().strong();
    let read = ReadOptions {
        event_loop: true,
        ..ReadOptions::default()
    };
    let write = WriteOptions {
        event_loop: true,
        ..WriteOptions::default()
    };
    let receipt = at_once(db.put("user:1", "Ada").options(write.clone())).unwrap();
    assert_eq!(receipt.owners(), 1);
    assert_eq!(
        at_once(db.get("user:1").options(read.clone())).unwrap(),
        Some(Bytes::from("Ada"))
    );
    assert_eq!(at_once(db.get("nobody").options(read)).unwrap(), None);
    let updated = at_once(db.update("user:1", |_| Ok(Some(Bytes::from("Bob")))));
    assert_eq!(updated.unwrap(), Some(Bytes::from("Bob")));
    at_once(db.delete("user:1").options(write)).unwrap();
    assert_eq!(at_once(db.incr("visits", 1)).unwrap(), 1);
}

#[tokio::test]
async fn siblings_stay_until_a_context_covers_them() {
    let node = node().await;
    let bucket_settings = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("carts", Replicas::Count(3))
    };
    node.create_bucket(bucket_settings).await.unwrap();
    let carts = node.bucket("carts");
    carts.put("c", "milk").await.unwrap();
    carts.put("c", "eggs").await.unwrap();
    assert_eq!(
        carts.get("c").await.unwrap_err().kind(),
        ErrorKind::Conflict
    );
    let entry = carts.read("c").await.unwrap();
    assert_eq!(entry.siblings().len(), 2);
    carts
        .put("c", "both")
        .context(entry.context())
        .await
        .unwrap();
    assert_eq!(carts.get("c").await.unwrap(), Some(Bytes::from("both")));
    let other = carts
        .put("d", "x")
        .context(entry.context())
        .await
        .unwrap_err();
    assert_eq!(other.kind(), ErrorKind::InvalidArgument);
    assert_eq!(
        node.bucket("none").get("k").await.unwrap_err().kind(),
        ErrorKind::NoSuchBucket
    );
}

#[tokio::test]
async fn a_scan_gives_all_keys_in_order() {
    let node = node().await;
    let db = node.default_bucket();
    let keys: Vec<String> = (0..500).map(|number| format!("key:{number:04}")).collect();
    for result in db.put_many(keys.iter().map(|key| (key.clone(), "v"))).await {
        result.unwrap();
    }
    db.put("other", "x").await.unwrap();
    let mut scan = db.scan(ScanOptions {
        prefix: Bytes::from("key:"),
        ..ScanOptions::default()
    });
    let mut seen = Vec::new();
    while let Some(item) = scan.next().await.unwrap() {
        seen.push(String::from_utf8(item.key.to_vec()).unwrap());
    }
    assert_eq!(seen, keys);
    assert_eq!(db.count(ScanOptions::default()).await.unwrap(), 501);
    let range = ScanOptions {
        start: "key:0010".into(),
        end: "key:0020".into(),
        ..ScanOptions::default()
    };
    assert_eq!(db.count(range.clone()).await.unwrap(), 10);
    assert_eq!(
        db.count(ScanOptions {
            limit: Some(3),
            ..range
        })
        .await
        .unwrap(),
        3
    );
}

#[tokio::test]
async fn quorum_sizes_are_checked_before_anything_is_stored() {
    let node = node().await;
    let db = node.default_bucket();
    for w in [0, 4] {
        assert_eq!(
            db.put("k", "v").w(w).await.unwrap_err().kind(),
            ErrorKind::InvalidArgument,
            "w={w}"
        );
    }
    let error = db.put("k", "v").w(2).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::QuorumUnavailable);
    assert!(!error.maybe_applied());
    assert_eq!(db.get("k").await.unwrap(), None);
    assert_eq!(
        db.put("", "v").await.unwrap_err().kind(),
        ErrorKind::InvalidArgument
    );
    assert_eq!(
        db.put(vec![0; 4097], "v").await.unwrap_err().kind(),
        ErrorKind::InvalidArgument
    );
    assert_eq!(
        db.put("k", vec![0; (8 << 20) + 1])
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::InvalidArgument
    );
}

#[tokio::test]
async fn a_directory_keeps_what_was_written_and_locks_out_a_second_open() {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings {
        path: Some(directory.path().join("data")),
        ..crate::eventual()
    };
    let open = || async {
        Node::open(
            settings.clone(),
            Env::system(tokio::runtime::Handle::current()).unwrap(),
        )
        .await
    };
    let node = open().await.unwrap();
    at_once(node.default_bucket().put("k", "v")).unwrap();
    assert_eq!(open().await.unwrap_err().kind(), ErrorKind::Locked);
    let id = node.id();
    node.close(None).await.unwrap();
    let again = open().await.unwrap();
    assert_eq!(again.id(), id);
    assert_eq!(
        at_once(again.default_bucket().get("k")).unwrap(),
        Some(Bytes::from("v"))
    );
}

#[tokio::test]
async fn a_full_disk_is_logged_and_published_without_a_port() {
    let logged = Logged::here();
    let disk = MemoryDisk::faithful();
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let settings = crate::eventual();
    let engine = Arc::new(MemoryEngine::open(&disk, settings.durability).unwrap());
    let transport = Arc::new(TcpTransport::new(&env, Limits::of(&settings)));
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
    let mut events = node.events().await.unwrap();
    for (is_full, kind) in [(true, "problem_began"), (false, "problem_ended")] {
        disk.set_full(is_full);
        let event = events.next().await.unwrap();
        assert!(
            event.kind == kind && event.detail.starts_with("disk_full"),
            "{event:?}"
        );
        assert_eq!(node.metrics()["problem_disk_full"] > 0.0, is_full);
    }
    let lines = logged.with("ringkeep::problems");
    assert!(
        lines.len() == 2 && lines[0].contains("the disk is full"),
        "{lines:?}"
    );
}

/// A clock that can block its readers, as a slow disk would.
#[derive(Debug, Default)]
struct Stalling(AtomicBool);

impl WallClock for Stalling {
    fn unix_ms(&self) -> u64 {
        if self.0.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
        }
        SystemClock.unix_ms()
    }
}

#[tokio::test]
async fn an_operation_that_blocks_its_caller_is_in_the_log_of_slow_ones() {
    let logged = Logged::here();
    let clock = Arc::<Stalling>::default();
    let env = Env::new(
        tokio::runtime::Handle::current(),
        Arc::clone(&clock) as _,
        1,
        String::new(),
    );
    let node = Node::open(
        Settings {
            tuning: ringkeep::Tuning {
                slow_log_ms: 10,
                ..Default::default()
            },
            ..crate::eventual()
        },
        env,
    )
    .await
    .unwrap();
    let before = logged.with("ringkeep::slow").len();
    clock.0.store(true, Ordering::Relaxed);
    at_once(node.default_bucket().put("k", "v")).unwrap();
    clock.0.store(false, Ordering::Relaxed);
    assert_eq!(logged.with("ringkeep::slow").len(), before + 1);
}

/// A member on loopback that logs operations of 10 ms or more. The first one creates the cluster.
async fn member(first: Option<&Node>, clock: Arc<dyn WallClock>) -> Node {
    let seeds: Vec<String> = first
        .and_then(Node::address)
        .map(str::to_owned)
        .into_iter()
        .collect();
    let settings = Settings {
        listen: Some("127.0.0.1:0".to_owned()),
        create: seeds.is_empty(),
        seeds,
        n: 1,
        tuning: ringkeep::Tuning {
            slow_log_ms: 10,
            ..Default::default()
        },
        ..crate::eventual()
    };
    let env = Env::system(tokio::runtime::Handle::current())
        .expect("the operating system gives randomness");
    let node = Node::open(settings, env.with_wall(clock))
        .await
        .expect("a node in memory opens");
    node.ready(Some(Duration::from_secs(60)))
        .await
        .expect("the first node accepts the second");
    node
}

#[tokio::test]
async fn a_slow_forwarded_request_is_logged_by_both_members_with_one_id() {
    let logged = Logged::here();
    let clock = Arc::<Stalling>::default();
    let first = member(None, Arc::new(SystemClock)).await;
    let second = member(Some(&first), Arc::clone(&clock) as _).await;
    let topology = first.topology().unwrap();
    let owner = topology.member_with_id(&second.id()).unwrap().number;
    let is_there = |key: &String| {
        let partition = topology.partition_of(BucketId(0), key.as_bytes());
        topology
            .owners(partition, &topology.buckets[&BucketId(0)])
            .contains(&owner)
    };
    let key = (0..1_000)
        .map(|number| format!("key:{number}"))
        .find(is_there)
        .unwrap();
    let db = first.default_bucket();
    // The first write of a cluster needs an agreement, which takes time.
    db.put(key.clone(), "v").sloppy(false).await.unwrap();
    let before = logged.with("ringkeep::slow").len();
    clock.0.store(true, Ordering::Relaxed);
    db.put(key, "w").sloppy(false).await.unwrap();
    clock.0.store(false, Ordering::Relaxed);
    let lines = logged.with("ringkeep::slow").split_off(before);
    let id = |line: &String| {
        line.split("trace=")
            .nth(1)?
            .split(' ')
            .next()
            .map(str::to_owned)
    };
    assert!(
        lines.len() == 2 && lines[0].contains("coordinated by this node"),
        "{lines:?}"
    );
    assert!(
        id(&lines[0]).is_some() && id(&lines[0]) == id(&lines[1]),
        "{lines:?}"
    );
}

/// From a kilobyte on, glibc takes its slow path, and first merges all small blocks that are free.
#[tokio::test]
async fn the_futures_of_frequent_operations_are_small() {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = Node::open(Settings::default(), env.clone()).await.unwrap();
    let bucket = node.default_bucket().strong();
    let deadline = env.deadline(Duration::from_secs(1));
    let request = ringkeep_peers::TransactRequest::on_keys(
        &node.topology().unwrap(),
        BucketId(0),
        [],
        deadline,
        env.trace(),
    );
    let sizes = [
        size_of_val(&*bucket.get("k").into_future()),
        size_of_val(&*bucket.put("k", "v").into_future()),
        size_of_val(&*bucket.incr("k", 1).into_future()),
        size_of_val(&*driver_of(&node).transact(request)),
    ];
    assert!(sizes.iter().all(|bytes| *bytes <= 1_000), "{sizes:?}");
}
