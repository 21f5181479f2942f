//! Strong buckets on one node and on a ring of three: conditions, counters, transactions, and leaders that die.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{
    BucketSettings, Consistency, Detail, Env, ErrorKind, Kind, Node, Replicas, ScanOptions,
    Settings, Store, StrongBucket,
};
use ringkeep_base::env::{SystemClock, WallClock, poll_once};
use ringkeep_testing::{Cluster, ClusterOptions};

fn bucket_settings(name: &str) -> BucketSettings {
    BucketSettings {
        kind: Kind::Strong,
        ..BucketSettings::named(name, Replicas::Count(3))
    }
}

async fn create(store: &Store) -> StrongBucket {
    store
        .create_bucket(bucket_settings("accounts"))
        .await
        .unwrap();
    store.bucket("accounts").strong()
}

async fn alone() -> (Node, StrongBucket) {
    alone_in(Env::system(tokio::runtime::Handle::current()).unwrap()).await
}

async fn alone_in(env: Env) -> (Node, StrongBucket) {
    let node = Node::open(Settings::default(), env).await.unwrap();
    let bucket = create(&node).await;
    (node, bucket)
}

/// A wall clock that advances with the runtime's clock. If that is paused, a busy machine does not let
/// anything expire early.
#[derive(Debug)]
pub(super) struct Paced(tokio::time::Instant);

impl Paced {
    pub(super) fn env() -> Env {
        let clock = Self(tokio::time::Instant::now());
        Env::system(tokio::runtime::Handle::current())
            .unwrap()
            .with_wall(Arc::new(clock))
    }
}

impl WallClock for Paced {
    fn unix_ms(&self) -> u64 {
        1_700_000_000_000 + u64::try_from(self.0.elapsed().as_millis()).unwrap()
    }
}

fn text(value: &str) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(value.as_bytes()))
}

#[tokio::test]
async fn a_condition_decides_whether_a_write_takes_effect() {
    let (_node, seats) = alone().await;
    let first = seats
        .put("12", "Ada")
        .if_absent()
        .await
        .unwrap()
        .version()
        .unwrap();
    let error = seats.put("12", "Bob").if_absent().await.unwrap_err();
    assert_eq!(
        (error.kind(), error.maybe_applied()),
        (ErrorKind::ConditionFailed, false)
    );
    assert!(matches!(
        error.detail(),
        Detail::ConditionFailed { found: Some((value, version)), .. }
            if value == "Ada" && *version == first.number()
    ));
    let entry = seats.read("12").await.unwrap();
    assert_eq!(entry.version(), Some(first));
    let second = seats
        .put("12", "Bob")
        .if_match(first)
        .await
        .unwrap()
        .version()
        .unwrap();
    assert!(second > first);
    assert_eq!(
        seats.delete("12").if_match(first).await.unwrap_err().kind(),
        ErrorKind::ConditionFailed
    );
    seats.delete("12").if_match(second).await.unwrap();
    assert_eq!(seats.get("12").await.unwrap(), None);
    assert_eq!(
        seats
            .put("12", "Eve")
            .if_present()
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::ConditionFailed
    );
    assert!(
        seats.put("12", "Eve").await.unwrap().version().unwrap() > second,
        "versions rise across deletes"
    );
}

#[tokio::test(start_paused = true)]
async fn a_value_expires_and_counts_as_absent() {
    let (_node, locks) = alone_in(Paced::env()).await;
    locks
        .put("job", "worker 1")
        .if_absent()
        .ttl(Duration::from_secs(10))
        .await
        .unwrap();
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert!(locks.put("job", "worker 2").if_absent().await.is_err());
    tokio::time::timeout(Duration::from_secs(20), async {
        while locks.put("job", "worker 2").if_absent().await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await
    .unwrap();
    assert_eq!(locks.get("job").await.unwrap(), text("worker 2"));
}

#[tokio::test]
async fn each_kind_of_bucket_refuses_the_options_of_the_other() {
    let (node, strong) = alone().await;
    let error = strong.put("a", "1").w(1).await.unwrap_err();
    assert!(error.message().contains("this one is strong"), "{error}");
    assert!(
        strong
            .get("a")
            .r(1)
            .await
            .unwrap_err()
            .message()
            .contains("this one is strong")
    );
    node.create_bucket(BucketSettings::eventual("carts", Replicas::Count(3)))
        .await
        .unwrap();
    let eventual = node.bucket("carts").strong();
    for error in [
        eventual.put("a", "1").if_absent().await.unwrap_err(),
        eventual.get("a").await.unwrap_err(),
        eventual.incr("a", 1).await.unwrap_err(),
        eventual
            .strong()
            .update("a", |_| Ok(None))
            .await
            .unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        assert!(error.message().contains("this one is eventual"), "{error}");
    }
    let mixed = BucketSettings {
        sloppy: true,
        ..bucket_settings("mixed")
    };
    assert_eq!(
        node.create_bucket(mixed).await.unwrap_err().kind(),
        ErrorKind::InvalidArgument
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_answers_reads_that_may_be_out_of_date() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let client = cluster.client().await.unwrap();
    let node = cluster.node(0).unwrap();
    let bucket = client.default_bucket();
    bucket.put("k", "v").await.unwrap();
    cluster.settle(crate::TIMEOUT).await.unwrap();
    cluster.kill(1).await.unwrap();
    cluster.kill(2).await.unwrap();
    let error = bucket
        .get("k")
        .timeout(Duration::from_millis(300))
        .await
        .unwrap_err();
    assert!(error.retryable(), "{error}");
    for bucket in [bucket, node.default_bucket()] {
        let found = bucket.get("k").consistency(Consistency::One).await.unwrap();
        assert_eq!(found.as_deref(), Some(&b"v"[..]));
    }
    cluster.close().await.unwrap();
}

async fn transfer(bank: &StrongBucket, from: &'static str, to: &'static str, amount: i64) {
    let balance = |value: Option<Bytes>| -> i64 {
        value.map_or(0, |value| {
            std::str::from_utf8(&value).unwrap().parse().unwrap()
        })
    };
    bank.transaction(async |t| {
        let (paying, receiving) = (balance(t.get(from).await?), balance(t.get(to).await?));
        t.put(from, (paying - amount).to_string());
        t.put(to, (receiving + amount).to_string());
        Ok(())
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_transactions_lose_no_update() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    create(&cluster.node(0).unwrap()).await;
    let mut workers = Vec::new();
    for index in 0..6 {
        let bank = cluster.node(index % 3).unwrap().bucket("accounts").strong();
        workers.push(async move {
            for _ in 0..10 {
                transfer(&bank, "{bank}:ada", "{bank}:bob", 1).await;
                bank.update("{bank}:count", |count| {
                    let count: u64 = count.map_or(0, |count| {
                        std::str::from_utf8(count).unwrap().parse().unwrap()
                    });
                    Ok(Some((count + 1).to_string().into()))
                })
                .await
                .unwrap();
            }
        });
    }
    futures_util::future::join_all(workers).await;
    let bank = cluster.node(1).unwrap().bucket("accounts").strong();
    assert_eq!(bank.get("{bank}:ada").await.unwrap(), text("-60"));
    assert_eq!(bank.get("{bank}:bob").await.unwrap(), text("60"));
    assert_eq!(bank.get("{bank}:count").await.unwrap(), text("60"));
    let error = bank.transaction(async |t| {
        t.put("a", "1");
        t.put("b", "1");
        Ok(())
    });
    assert!(error.await.unwrap_err().message().contains("{tag}"));
}

#[tokio::test]
async fn a_transaction_ends_with_its_commit() {
    let (_node, bank) = alone().await;
    let failed = bank.begin(None).unwrap();
    for key in 0..8 {
        failed.put(format!("key {key}"), "1");
    }
    assert!(
        failed
            .commit()
            .await
            .unwrap_err()
            .message()
            .contains("{tag}")
    );
    let committed = bank.begin(None).unwrap();
    committed.put("k", "1");
    assert!(committed.commit().await.unwrap());
    for ended in [failed, committed] {
        for error in [
            ended.commit().await.unwrap_err(),
            ended.get("k").await.unwrap_err(),
        ] {
            assert!(
                error.message().contains("begin a new transaction"),
                "{error}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_with_too_many_keys_is_refused() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        n: 1,
        ..crate::strong_cluster()
    })
    .await
    .unwrap();
    let client = cluster.client().await.unwrap();
    for bucket in [
        cluster.node(0).unwrap().default_bucket(),
        client.default_bucket(),
    ] {
        for (count, fits) in [(1_024, true), (1_025, false)] {
            let transaction = bucket.strong().begin(None).unwrap();
            for number in 0..count {
                transaction.put(format!("{{batch}}{number}"), "v");
            }
            match transaction.commit().await {
                Ok(committed) => assert!(committed && fits),
                Err(error) => {
                    assert_eq!(
                        (error.kind(), fits),
                        (ErrorKind::InvalidArgument, false),
                        "{error}"
                    );
                    assert!(
                        error.message().contains("changes more than 1024 keys"),
                        "{error}"
                    );
                }
            }
        }
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_count_every_increment_once_while_nodes_are_killed() {
    let cluster = Arc::new(Cluster::start(crate::strong_cluster()).await.unwrap());
    create(&cluster.node(0).unwrap()).await;
    let client = cluster.client().await.unwrap();
    let counters = client.bucket("accounts").strong();
    let names: Vec<String> = (0..8).map(|number| format!("counter {number}")).collect();
    let count = |name: String| {
        let counters = counters.clone();
        async move {
            let (mut sure, mut unsure) = (0, 0);
            for _ in 0..150 {
                match counters.incr(name.clone(), 1).await {
                    Ok(_) => sure += 1,
                    Err(error) if error.maybe_applied() => unsure += 1,
                    Err(_) => {}
                }
            }
            (name, sure, unsure)
        }
    };
    let kill = async {
        for index in [0, 1, 2] {
            tokio::time::sleep(Duration::from_millis(100)).await;
            cluster.kill(index).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
            cluster.restart(index).await.unwrap();
        }
    };
    let (counted, ()) = tokio::join!(
        futures_util::future::join_all(names.into_iter().map(count)),
        kill
    );
    for (name, sure, unsure) in counted {
        let value = counters.get(name.clone()).await.unwrap().unwrap();
        let value: i64 = std::str::from_utf8(&value).unwrap().parse().unwrap();
        assert!(
            (sure..=sure + unsure).contains(&value),
            "{name}: {value}, but {sure} to {}",
            sure + unsure
        );
        assert!(sure > 100, "{name}: only {sure} of 150 were acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_lists_every_key_in_order() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let keys = create(&cluster.node(0).unwrap()).await;
    let names: Vec<String> = (0..500).map(|number| format!("key:{number:03}")).collect();
    for result in keys
        .put_many(names.iter().map(|name| (name.clone(), name.clone())))
        .await
    {
        result.unwrap();
    }
    keys.delete("key:007").await.unwrap();
    let client = cluster.client().await.unwrap();
    for store in [client.store(), cluster.node(2).unwrap().store()] {
        let bucket = store.bucket("accounts");
        assert_eq!(bucket.count(ScanOptions::default()).await.unwrap(), 499);
        let mut scan = bucket.scan(ScanOptions {
            prefix: "key:00".into(),
            ..ScanOptions::default()
        });
        let mut found = Vec::new();
        while let Some(item) = scan.next().await.unwrap() {
            assert_eq!(item.entry.value().unwrap().unwrap().bytes, item.key);
            found.push(item.key);
        }
        assert_eq!(found.len(), 9);
        assert!(found.is_sorted());
    }
    cluster.kill(0).await.unwrap();
    assert_eq!(
        client
            .bucket("accounts")
            .count(ScanOptions::default())
            .await
            .unwrap(),
        499
    );
}

#[tokio::test(start_paused = true)]
async fn a_lock_has_one_holder_and_its_fence_rises() {
    let (_node, jobs) = alone_in(Paced::env()).await;
    let ttl = Duration::from_millis(300);
    let first = jobs.lock("report").ttl(ttl).await.unwrap();
    let error = jobs
        .lock("report")
        .ttl(ttl)
        .wait(Duration::ZERO)
        .await
        .unwrap_err();
    assert!(
        error.kind() == ErrorKind::ConditionFailed && error.message().contains("holds the lock"),
        "{error}"
    );
    // The holder renews the lock until it releases it.
    assert!(jobs.lock("report").ttl(ttl).wait(ttl * 3).await.is_err());
    first.check().unwrap();
    let fence = first.fence();
    first.release().await.unwrap();
    let second = jobs.lock("report").ttl(ttl).await.unwrap();
    assert!(second.fence() > fence);
    // If someone deletes the key, the holder must notice that it has lost the lock.
    jobs.delete("report").await.unwrap();
    tokio::time::timeout(Duration::from_secs(20), async {
        while second.check().is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await
    .unwrap();
    assert_eq!(
        second.release().await.unwrap_err().kind(),
        ErrorKind::ConditionFailed
    );
    drop(jobs.lock("report").ttl(ttl).await.unwrap());
    jobs.lock("report")
        .ttl(ttl)
        .wait(Duration::from_secs(20))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_becomes_free_if_its_caller_gives_up_while_it_is_taken() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let jobs = create(&cluster.node(0).unwrap()).await;
    jobs.lock("report").await.unwrap().release().await.unwrap();
    for polls in 1..10 {
        let mut taking = jobs
            .lock("report")
            .ttl(Duration::from_secs(3_600))
            .into_future();
        for _ in 0..polls {
            if poll_once(Pin::new(&mut taking)).await.is_some() {
                break;
            }
            tokio::task::yield_now().await;
        }
        drop(taking);
        let next = jobs.lock("report").wait(crate::TIMEOUT).await.unwrap();
        next.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_release_of_a_lock_can_be_repeated() {
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let jobs = create(&cluster.node(0).unwrap()).await;
    let mut interrupted = false;
    while !interrupted {
        let lock = jobs.lock("report").await.unwrap();
        let mut releasing = Box::pin(lock.release());
        // The other owners may answer before the first poll ends.
        interrupted = poll_once(releasing.as_mut()).await.is_none();
        drop(releasing);
        assert!(lock.check().is_err(), "the lock may be free");
        lock.release().await.unwrap();
        jobs.lock("report")
            .wait(Duration::ZERO)
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
        lock.release().await.unwrap();
    }
}

/// A machine that sleeps. Its uptime goes on meanwhile, unlike the runtime's clock.
#[derive(Debug, Default)]
struct Sleeping {
    slept_ms: AtomicU64,
}

impl WallClock for Sleeping {
    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms()
    }

    fn uptime(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.slept_ms.load(Ordering::Relaxed)))
    }
}

#[tokio::test]
async fn a_lock_is_lost_if_its_machine_sleeps_for_longer_than_the_ttl() {
    let clock = Arc::<Sleeping>::default();
    let env = Env::system(tokio::runtime::Handle::current())
        .unwrap()
        .with_wall(Arc::clone(&clock) as _);
    let node = Node::open(Settings::default(), env).await.unwrap();
    let lock = node.default_bucket().strong().lock("report").await.unwrap();
    lock.check().unwrap();
    clock.slept_ms.store(10_000, Ordering::Relaxed);
    assert_eq!(lock.check().unwrap_err().kind(), ErrorKind::ConditionFailed);
}

#[tokio::test]
async fn a_restored_backup_has_every_value_and_greater_fences() {
    let folder = tempfile::tempdir().unwrap();
    let open = async |name: &str| {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let path = Some(folder.path().join(name));
        let mut settings = Settings {
            path,
            ..Settings::default()
        };
        settings.tuning.clock_skew_ms = 1;
        Node::open(settings, env).await.unwrap()
    };
    let old = open("old").await;
    let accounts = create(&old).await;
    for number in 0..300 {
        old.default_bucket()
            .put(format!("key:{number}"), format!("value {number}"))
            .await
            .unwrap();
    }
    old.default_bucket().delete("key:7").await.unwrap();
    accounts.incr("visits", 42).await.unwrap();
    accounts
        .put("session", "x")
        .ttl(Duration::from_secs(3_600))
        .await
        .unwrap();
    let backup = folder.path().join("backup");
    let task = old
        .backup(ringkeep::BackupOptions::new(backup.to_str().unwrap()))
        .await
        .unwrap();
    task.wait(Some(crate::TIMEOUT)).await.unwrap();
    accounts.incr("visits", 1).await.unwrap();
    // After a restart, versions are ahead of the clock.
    old.close(None).await.unwrap();
    let old = open("old").await;
    let fence = old
        .default_bucket()
        .strong()
        .lock("report")
        .await
        .unwrap()
        .fence();
    let new = open("new").await;
    let task = new
        .restore(ringkeep::RestoreOptions::new(backup.to_str().unwrap()))
        .await
        .unwrap();
    task.wait(Some(crate::TIMEOUT)).await.unwrap();
    assert_eq!(
        new.default_bucket()
            .count(ScanOptions::default())
            .await
            .unwrap(),
        299
    );
    assert_eq!(
        new.default_bucket().get("key:299").await.unwrap(),
        text("value 299")
    );
    assert_eq!(
        new.bucket("accounts")
            .strong()
            .incr("visits", 1)
            .await
            .unwrap(),
        43
    );
    let session = new.bucket("accounts").read("session").await.unwrap();
    assert!(session.value().unwrap().unwrap().expires.is_some());
    assert!(
        new.default_bucket()
            .strong()
            .lock("report")
            .await
            .unwrap()
            .fence()
            > fence
    );
}
