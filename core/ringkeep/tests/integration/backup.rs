//! Backup, restore, export and import with real files. A cluster can be restored at another size, and a restore
//! overwrites data only with `replace`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Client, Env, ErrorKind, Node, RestoreOptions, Result, ScanOptions, Settings};
use ringkeep_base::env::{SystemClock, WallClock};
use ringkeep_ring::{BucketChanges, BucketSettings, Replicas, Resolver};
use ringkeep_testing::{Cluster, ClusterOptions};

const KEYS: u32 = 300;
const SILENT: &(dyn Fn(u64) + Send + Sync) = &|_| {};

fn settings() -> Settings {
    let mut settings = Settings {
        partitions: 16,
        ..crate::eventual()
    };
    settings.memory_bytes = 1 << 20;
    settings
}

async fn cluster(size: usize, path: &Path) -> Cluster {
    let path = Some(path.to_owned());
    Cluster::start(ClusterOptions {
        size,
        n: 3,
        path,
        settings: settings(),
    })
    .await
    .unwrap()
}

async fn fill(cluster: &Cluster) {
    let node = cluster.node(0).unwrap();
    let bucket_settings = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("both", Replicas::Count(2))
    };
    node.create_bucket(bucket_settings).await.unwrap();
    for number in 0..KEYS {
        let value = vec![u8::try_from(number % 256).unwrap(); 700];
        node.default_bucket()
            .put(format!("key:{number}"), value)
            .await
            .unwrap();
    }
    node.default_bucket().delete("key:0").await.unwrap();
    for value in ["one", "two"] {
        node.bucket("both")
            .put(&b"\xff\x00"[..], value)
            .await
            .unwrap();
    }
    let put = node
        .bucket("both")
        .put("short", "lived")
        .ttl(Duration::from_secs(3_600));
    put.await.unwrap();
}

/// All keys of a bucket with their values, and whether each value expires.
async fn contents(node: &Node, bucket: &str) -> Vec<(Bytes, Vec<(Bytes, bool)>)> {
    let mut scan = node.bucket(bucket).scan(ScanOptions::default());
    let mut found = Vec::new();
    while let Some(item) = scan.next().await.unwrap() {
        let values = item
            .entry
            .siblings()
            .iter()
            .map(|value| (value.bytes.clone(), value.expires.is_some()));
        found.push((item.key.clone(), values.collect()));
    }
    found
}

async fn back_up(cluster: &Cluster, directory: &Path) -> PathBuf {
    let file = directory.join("backup");
    let task = cluster
        .node(0)
        .unwrap()
        .backup(ringkeep::BackupOptions::new(file.to_str().unwrap()))
        .await
        .unwrap();
    task.wait(Some(crate::TIMEOUT)).await.unwrap();
    file
}

async fn restore(node: &Node, file: &Path) -> Result<()> {
    let task = node
        .restore(ringkeep::RestoreOptions::new(file.to_str().unwrap()))
        .await?;
    task.wait(Some(crate::TIMEOUT)).await
}

/// Backs up a cluster whose key `k` has these siblings.
async fn back_up_siblings(directory: &Path, values: &[&str]) -> PathBuf {
    let old = cluster(1, &directory.join("old")).await;
    let kv = old.node(0).unwrap().default_bucket();
    let nothing = kv.read("k").await.unwrap().context().clone();
    for value in values {
        kv.put("k", (*value).to_owned())
            .context(&nothing)
            .await
            .unwrap();
    }
    let backup = back_up(&old, directory).await;
    old.close().await.unwrap();
    backup
}

async fn siblings(node: &Node) -> Vec<Bytes> {
    let entry = node.default_bucket().read("k").await.unwrap();
    Vec::from_iter(entry.siblings().iter().map(|value| value.bytes.clone()))
}

async fn set_resolver(node: &Node, resolver: Resolver) {
    let changes = BucketChanges {
        resolver: Some(resolver),
        ..BucketChanges::default()
    };
    node.alter_bucket("default", changes).await.unwrap();
}

/// Returns the counts of the changes.
async fn replace(node: &Node, file: &Path) -> String {
    let options = RestoreOptions {
        replace: true,
        ..RestoreOptions::new(file.to_str().unwrap())
    };
    let task = node.restore(options).await.unwrap();
    task.wait(Some(crate::TIMEOUT)).await.unwrap();
    task.report().detail
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_three_comes_back_as_one_of_two_with_new_actors() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(3, &directory.path().join("old")).await;
    fill(&old).await;
    let before = [
        contents(&old.node(0).unwrap(), "default").await,
        contents(&old.node(0).unwrap(), "both").await,
    ];
    assert_eq!(before.each_ref().map(Vec::len), [KEYS as usize - 1, 2]);
    let backup = back_up(&old, directory.path()).await;
    let seen = old
        .node(0)
        .unwrap()
        .default_bucket()
        .read("key:1")
        .await
        .unwrap()
        .context()
        .clone();
    old.close().await.unwrap();

    let new = cluster(2, &directory.path().join("new")).await;
    let node = new.node(1).unwrap();
    restore(&node, &backup).await.unwrap();
    for index in 0..2 {
        let node = new.node(index).unwrap();
        let after = [
            contents(&node, "default").await,
            contents(&node, "both").await,
        ];
        assert_eq!(after, before, "at node {index}");
    }
    // New writes supersede restored values, and contexts of the old cluster are rejected.
    node.default_bucket().put("key:1", "new").await.unwrap();
    let value = new
        .node(0)
        .unwrap()
        .default_bucket()
        .get("key:1")
        .await
        .unwrap();
    assert_eq!(value, Some(Bytes::from("new")));
    let refused = node
        .default_bucket()
        .put("key:1", "stale")
        .context(&seen)
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument, "{refused}");
    // The cluster has data now, so another restore is rejected.
    let refused = restore(&node, &backup).await.unwrap_err();
    assert!(refused.message().contains("already has data"), "{refused}");
    assert!(!refused.maybe_applied());
    let options = RestoreOptions::new(backup.to_str().unwrap());
    let task = node.restore(options).await.unwrap();
    task.cancel().await.unwrap();
    let ended = task.wait(None).await.unwrap_err();
    assert_eq!(ended.maybe_applied(), ended.kind() == ErrorKind::Canceled);
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_while_clients_write_has_all_that_was_acknowledged_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(1, &directory.path().join("old")).await;
    let node = old.node(0).unwrap();
    let written = Arc::new(AtomicU32::new(0));
    let bucket = node.default_bucket();
    let count = Arc::clone(&written);
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    env.spawn(async move {
        for number in 0.. {
            if bucket
                .put(format!("key:{number:06}"), vec![7; 500])
                .await
                .is_err()
            {
                return;
            }
            count.store(number + 1, Ordering::Release);
        }
    });
    while written.load(Ordering::Acquire) < 500 {
        tokio::task::yield_now().await;
    }
    let before = written.load(Ordering::Acquire) as usize;
    let backup = back_up(&old, directory.path()).await;
    old.close().await.unwrap();

    let new = cluster(1, &directory.path().join("new")).await;
    let node = new.node(0).unwrap();
    restore(&node, &backup).await.unwrap();
    let keys: Vec<Bytes> = contents(&node, "default")
        .await
        .into_iter()
        .map(|(key, _)| key)
        .collect();
    assert!(keys.len() >= before, "{} of {before}", keys.len());
    // One client wrote the keys in order.
    assert!(
        keys.iter()
            .take(before)
            .enumerate()
            .all(|(number, key)| *key == format!("key:{number:06}"))
    );
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn siblings_that_lww_hides_come_back_behind_the_same_value() {
    let directory = tempfile::tempdir().unwrap();
    let backup = back_up_siblings(directory.path(), &["hidden", "also hidden", "shown"]).await;
    let new = cluster(3, &directory.path().join("new")).await;
    let node = new.node(0).unwrap();
    let kv = node.default_bucket();
    restore(&node, &backup).await.unwrap();
    assert_eq!(siblings(&node).await, ["hidden", "also hidden", "shown"]);
    assert_eq!(kv.get("k").await.unwrap().unwrap(), "shown");

    for resolver in [Resolver::Lww, Resolver::Siblings] {
        set_resolver(&node, resolver).await;
        kv.put("k", "wrong").await.unwrap();
        assert!(replace(&node, &backup).await.contains("1 changed"));
        assert!(replace(&node, &backup).await.contains("1 unchanged"));
        assert_eq!(siblings(&node).await, ["hidden", "also hidden", "shown"]);
    }
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_writes_only_what_differs_and_a_lock_stays_with_its_holder() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let node = cluster.node(0).unwrap();
    let kv = node.default_bucket().strong();
    for key in ["changed", "deleted", "same"] {
        kv.put(key, "good").await.unwrap();
    }
    let backup = back_up(&cluster, directory.path()).await;
    kv.put("changed", "wrong").await.unwrap();
    kv.put("added", "wrong").await.unwrap();
    kv.delete("deleted").await.unwrap();
    let lock = kv.lock("lock").await.unwrap();
    let version = async |key: &'static str| kv.read(key).await.unwrap().version().unwrap();
    let before = [version("changed").await, version("same").await];

    let counts = replace(&node, &backup).await;
    assert!(
        counts.starts_with("1 keys added, 1 changed, 1 deleted, 1 unchanged, 1 kept"),
        "{counts}"
    );
    assert!(version("changed").await > before[0]);
    assert_eq!(version("same").await, before[1]);
    assert_eq!(kv.get("changed").await.unwrap().unwrap(), "good");
    assert_eq!(kv.get("added").await.unwrap(), None);
    assert!(kv.get("lock").await.unwrap().is_some());
    drop(lock);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_deletes_keys_that_resemble_those_of_another_bucket() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(crate::strong_cluster()).await.unwrap();
    let node = cluster.node(0).unwrap();
    node.create_bucket(BucketSettings::named("other", Replicas::Count(3)))
        .await
        .unwrap();
    let keys = |first: u32| (first..first + 100).map(|number| (number.to_string(), "v"));
    assert!(
        node.default_bucket()
            .put_many(keys(20_000))
            .await
            .iter()
            .all(Result::is_ok)
    );
    let backup = back_up(&cluster, directory.path()).await;
    let other = node.bucket("other");
    for _ in 0..8 {
        assert!(
            other
                .put_many(keys(20_000).chain(keys(30_000)))
                .await
                .iter()
                .all(Result::is_ok)
        );
        assert!(replace(&node, &backup).await.contains("200 deleted"));
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_beyond_the_limits_of_a_put_does_not_stop_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let large = "large".repeat(200);
    let backup = back_up_siblings(directory.path(), &[&large, "a", "b", "c"]).await;
    let mut settings = settings();
    settings.tuning.siblings = 2;
    settings.tuning.record_bytes = 1_024;
    settings.limits.value_bytes = 1_000;
    let options = ClusterOptions {
        size: 1,
        n: 1,
        path: None,
        settings,
    };
    let new = Cluster::start(options).await.unwrap();
    let node = new.node(0).unwrap();
    restore(&node, &backup).await.unwrap();
    assert_eq!(siblings(&node).await, ["a", "b", "c"]);
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn siblings_that_exceed_a_frame_together_are_read_and_backed_up() {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = Settings {
        partitions: 4,
        ..crate::eventual()
    };
    settings.tuning.frame_bytes = 1 << 20;
    settings.tuning.record_bytes = 1 << 19;
    settings.limits.value_bytes = 480 << 10;
    let options = ClusterOptions {
        size: 3,
        n: 3,
        path: None,
        settings,
    };
    let old = Cluster::start(options).await.unwrap();
    let bucket = |index| old.node(index).unwrap().default_bucket();
    let first = bucket(0).put("k", "first").w(3).await.unwrap();
    old.partition(&[vec![0], vec![1]]).unwrap();
    for (index, byte) in (0..3).zip(0_u8..) {
        let put = bucket(index).put("k", vec![byte; 450 << 10]);
        put.context(first.context()).w(1).await.unwrap();
    }
    old.heal();
    old.settle(crate::TIMEOUT).await.unwrap();
    let client = old.client().await.unwrap();
    let entry = client.default_bucket().read("k").r(3).await.unwrap();
    assert_eq!(entry.siblings().len(), 3);
    set_resolver(&old.node(0).unwrap(), Resolver::Siblings).await;
    let backup = back_up(&old, directory.path()).await;
    old.close().await.unwrap();

    let new = cluster(1, &directory.path().join("new")).await;
    let node = new.node(0).unwrap();
    restore(&node, &backup).await.unwrap();
    assert_eq!(siblings(&node).await.len(), 3);
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rules_of_the_default_bucket_come_back_with_its_values() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(1, &directory.path().join("old")).await;
    let node = old.node(0).unwrap();
    let changes = BucketChanges::default();
    let changes = BucketChanges {
        resolver: Some(Resolver::Siblings),
        ttl_ms: Some(3_600_000),
        ..changes
    };
    node.alter_bucket("default", changes).await.unwrap();
    let kv = node.default_bucket();
    // This delete has not seen the second value, so both remain as siblings.
    let seen = kv.put("k", "first").await.unwrap().context().clone();
    kv.put("k", "second").context(&seen).await.unwrap();
    kv.delete("k").context(&seen).await.unwrap();
    assert_eq!(kv.get("k").await.unwrap().unwrap(), "second");
    let backup = back_up(&old, directory.path()).await;
    old.close().await.unwrap();

    let new = cluster(1, &directory.path().join("new")).await;
    let node = new.node(0).unwrap();
    restore(&node, &backup).await.unwrap();
    assert_eq!(
        node.default_bucket().get("k").await.unwrap().unwrap(),
        "second"
    );
    let rules = node
        .topology()
        .unwrap()
        .bucket_named("default")
        .unwrap()
        .clone();
    assert_eq!(
        (rules.resolver, rules.ttl_ms),
        (Resolver::Siblings, Some(3_600_000))
    );
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_key_is_in_no_scan_and_no_export() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(1, &directory.path().join("data")).await;
    let node = cluster.node(0).unwrap();
    let kv = node.default_bucket();
    let seen = kv.put("k", "first").await.unwrap().context().clone();
    kv.put("k", "second").context(&seen).await.unwrap();
    // This delete has seen only the first value. But it is the last write, so `lww` shows nothing.
    kv.delete("k").context(&seen).await.unwrap();
    kv.put("kept", "value").await.unwrap();
    // The same, with a value that hides the other one only until it expires.
    let seen = kv.put("later", "first").await.unwrap().context().clone();
    kv.put("later", "second").context(&seen).await.unwrap();
    kv.put("later", "third")
        .context(&seen)
        .ttl(Duration::from_secs(3_600))
        .await
        .unwrap();
    let mut lines = Vec::new();
    assert_eq!(kv.export(&mut lines, SILENT).await.unwrap(), 2);
    let lines = String::from_utf8(lines).unwrap();
    assert!(
        lines.contains("third") && !lines.contains("second"),
        "{lines}"
    );
    kv.delete("later").await.unwrap();
    assert_eq!(kv.get("k").await.unwrap(), None);
    assert_eq!(kv.count(ScanOptions::default()).await.unwrap(), 1);
    let mut text = Vec::new();
    assert_eq!(kv.export(&mut text, SILENT).await.unwrap(), 1);
    let short = BucketSettings {
        ttl_ms: Some(60_000),
        ..BucketSettings::eventual("short", Replicas::Count(1))
    };
    node.create_bucket(short).await.unwrap();
    node.bucket("short")
        .import(&mut &text[..], SILENT)
        .await
        .unwrap();
    let expected = vec![(Bytes::from("kept"), vec![(Bytes::from("value"), false)])];
    assert_eq!(
        contents(&node, "short").await,
        expected,
        "the value has no expiry"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_goes_out_as_json_lines_and_comes_into_a_living_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(1, &directory.path().join("old")).await;
    fill(&old).await;
    let mut text = Vec::new();
    let node = old.node(0).unwrap();
    assert_eq!(
        node.bucket("both").export(&mut text, SILENT).await.unwrap(),
        2
    );
    let lines = String::from_utf8(text.clone()).unwrap();
    assert!(
        lines.contains("{\"key64\":\"/wA=\",\"values\":[{\"value\":\"one\"},{\"value\":\"two\"}]}"),
        "{lines}"
    );

    let new = cluster(1, &directory.path().join("new")).await;
    let there = new.node(0).unwrap();
    let bucket_settings = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("both", Replicas::Count(1))
    };
    there.create_bucket(bucket_settings).await.unwrap();
    there.bucket("both").put("own", "value").await.unwrap();
    let imported = there
        .bucket("both")
        .import(&mut &text[..], SILENT)
        .await
        .unwrap();
    assert_eq!(
        (imported.keys, imported.values, imported.expired),
        (2, 3, 0)
    );
    // A second import, as after a failure, adds nothing.
    let again = there
        .bucket("both")
        .import(&mut &text[..], SILENT)
        .await
        .unwrap();
    assert_eq!((again.keys, again.values, again.expired), (0, 0, 0));
    let mut expected = contents(&node, "both").await;
    expected.push((Bytes::from("own"), vec![(Bytes::from("value"), false)]));
    expected.sort();
    assert_eq!(contents(&there, "both").await, expected);
    let refused = there
        .bucket("both")
        .import(&mut &b"\n{\"key\":1}\n"[..], SILENT)
        .await
        .unwrap_err();
    assert!(refused.message().contains("line 2"), "{refused}");
    old.close().await.unwrap();
    new.close().await.unwrap();
}

/// A clock that is a day ahead.
#[derive(Debug)]
struct DayAhead;

impl WallClock for DayAhead {
    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms() + 86_400_000
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_by_a_client_with_a_wrong_clock_keeps_unexpired_values() {
    let cluster = Cluster::start(ClusterOptions {
        size: 1,
        ..crate::strong_cluster()
    })
    .await
    .unwrap();
    let node = cluster.node(0).unwrap();
    node.create_bucket(BucketSettings::eventual("eventual", Replicas::Count(1)))
        .await
        .unwrap();
    let env = Env::system(tokio::runtime::Handle::current())
        .unwrap()
        .with_wall(Arc::new(DayAhead));
    let client = Client::connect(&format!("ringkeep://{}", node.address().unwrap()), env)
        .await
        .unwrap();
    let (in_an_hour, an_hour_ago) = (
        SystemClock.unix_ms() + 3_600_000,
        SystemClock.unix_ms() - 3_600_000,
    );
    let values = format!(
        "{{\"value\":\"new\",\"expires\":{in_an_hour}}},{{\"value\":\"old\",\"expires\":{an_hour_ago}}}"
    );
    let line = format!("{{\"key\":\"k\",\"values\":[{values}]}}\n");
    for bucket in ["default", "eventual"] {
        let imported = client
            .bucket(bucket)
            .import(&mut line.as_bytes(), SILENT)
            .await
            .unwrap();
        assert_eq!((imported.values, imported.expired), (1, 1), "{bucket}");
        let entry = node.bucket(bucket).read("k").await.unwrap();
        let expires = entry.siblings()[0].expires.unwrap();
        assert!(
            expires.abs_diff(in_an_hour) < 60_000,
            "{bucket}: {expires}, not {in_an_hour}"
        );
    }
    cluster.close().await.unwrap();
}
