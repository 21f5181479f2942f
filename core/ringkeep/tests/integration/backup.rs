//! Backup, restore, export and import with real files. A cluster can be restored at another size, damaged
//! backups are reported, and a restore never overwrites data.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Client, Env, ErrorKind, Node, Result, ScanOptions, Settings};
use ringkeep_base::env::{SystemClock, WallClock, poll_once};
use ringkeep_node::Restored;
use ringkeep_ring::{BucketChanges, BucketSettings, Kind, Replicas, Resolver};
use ringkeep_testing::{Cluster, ClusterOptions};

const KEYS: u32 = 300;
const QUIET: &(dyn Fn(u64, u64) + Send + Sync) = &|_, _| {};
const SILENT: &(dyn Fn(u64) + Send + Sync) = &|_| {};

/// A small clock skew, so that a restore can soon follow a backup.
fn settings() -> Settings {
    let mut settings = Settings {
        partitions: 16,
        ..crate::eventual()
    };
    settings.limits.clock_skew_ms = 500;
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
    let (mut scan, mut found) = (node.bucket(bucket).scan(ScanOptions::default()), Vec::new());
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

async fn back_up(cluster: &Cluster, size: usize, to: &Path) -> Vec<PathBuf> {
    let mut directories = Vec::new();
    for index in 0..size {
        let directory = to.join(format!("backup-{index}"));
        let done = cluster
            .node(index)
            .unwrap()
            .backup(&directory, QUIET)
            .await
            .unwrap();
        assert!(done.files > 2 && done.bytes > 1_000, "{done:?}");
        directories.push(directory);
    }
    directories
}

async fn restore(node: &Node, backups: &[PathBuf]) -> Result<Restored> {
    restore_with(node, backups, QUIET).await
}

/// Restores backups. Retries until the clock is safely ahead of theirs.
async fn restore_with(
    node: &Node,
    backups: &[PathBuf],
    on_progress: &(dyn Fn(u64, u64) + Send + Sync),
) -> Result<Restored> {
    let env = Env::system(tokio::runtime::Handle::current())?;
    let deadline = env.deadline(crate::TIMEOUT);
    loop {
        match node.restore(backups, on_progress).await {
            Err(error) if error.kind() == ErrorKind::ClockSkew && !deadline.passed() => {
                env.sleep(Duration::from_millis(20)).await;
            }
            result => return result,
        }
    }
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
    let backups = back_up(&old, 3, directory.path()).await;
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
    let restored = restore(&node, &backups).await.unwrap();
    assert!(
        restored.records >= u64::from(KEYS) && restored.buckets == 1,
        "{restored:?}"
    );
    assert_eq!(restored.notes, Vec::<String>::new());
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
    let refused = restore(&node, &backups).await.unwrap_err();
    assert!(refused.message().contains("already has data"), "{refused}");
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_is_reported_and_can_be_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(1, &directory.path().join("old")).await;
    fill(&old).await;
    let before = contents(&old.node(0).unwrap(), "default").await;
    let other = back_up(&old, 1, &directory.path().join("old")).await;
    old.node(0)
        .unwrap()
        .default_bucket()
        .delete("key:0")
        .await
        .unwrap();
    let backups = back_up(&old, 1, directory.path()).await;
    old.close().await.unwrap();

    let new = cluster(2, &directory.path().join("new")).await;
    let (node, loaded) = (new.node(1).unwrap(), tokio::sync::Notify::new());
    let on_progress = |_, _| loaded.notify_one();
    tokio::select! {
        biased;
        () = loaded.notified() => {}
        ended = restore_with(&node, &backups, &on_progress) => panic!("{ended:?}"),
    }
    new.kill(1).await.unwrap();
    new.restart(1).await.unwrap();
    new.settle(crate::TIMEOUT).await.unwrap();
    let node = new.node(1).unwrap();
    let is_reported = async || {
        let status = node.status().await.unwrap();
        status.health != "healthy"
            && status
                .notes
                .iter()
                .any(|note| note.contains("restore has not finished"))
    };
    assert!(is_reported().await && contents(&node, "default").await.len() < before.len());
    let refused = restore(&node, &other).await.unwrap_err();
    assert!(
        refused.message().contains("with the same backups"),
        "{refused}"
    );
    restore(&node, &backups).await.unwrap();
    assert!(!is_reported().await && contents(&node, "default").await == before);
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_backups_restore_a_strong_bucket_with_its_latest_writes() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(3, &directory.path().join("old")).await;
    let node = old.node(0).unwrap();
    let bucket_settings = BucketSettings {
        kind: Kind::Strong,
        ..BucketSettings::named("accounts", Replicas::Count(3))
    };
    node.create_bucket(bucket_settings).await.unwrap();
    let accounts = node.bucket("accounts");
    for number in 0..KEYS {
        accounts
            .put(format!("key:{number}"), vec![7; 100])
            .await
            .unwrap();
    }
    accounts.incr("visits", 1).await.unwrap();
    accounts.queue("mail").push("job").await.unwrap();
    let backups = [0, 1].map(|index| directory.path().join(format!("backup-{index}")));
    old.settle(crate::TIMEOUT).await.unwrap();
    node.backup(&backups[0], QUIET).await.unwrap();
    // The first backup lacks these writes. There is none of the third node.
    accounts.delete("key:0").await.unwrap();
    accounts.incr("visits", 40).await.unwrap();
    old.settle(crate::TIMEOUT).await.unwrap();
    old.node(1)
        .unwrap()
        .backup(&backups[1], QUIET)
        .await
        .unwrap();
    old.close().await.unwrap();

    let new = cluster(3, &directory.path().join("new")).await;
    let restored = restore(&new.node(2).unwrap(), &backups).await.unwrap();
    assert_eq!(
        (restored.records, restored.notes),
        (u64::from(KEYS) + 2, Vec::new()),
        "a queue with one job has two"
    );
    let accounts = new.node(0).unwrap().bucket("accounts");
    assert_eq!(
        accounts
            .queue("mail")
            .claim()
            .await
            .unwrap()
            .unwrap()
            .value(),
        "job"
    );
    assert_eq!(accounts.get("key:0").await.unwrap(), None);
    assert_eq!(
        accounts.count(ScanOptions::default()).await.unwrap(),
        u64::from(KEYS)
    );
    assert_eq!(accounts.incr("visits", 1).await.unwrap(), 42);
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_while_clients_write_has_all_that_was_acknowledged_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(1, &directory.path().join("old")).await;
    let node = old.node(0).unwrap();
    let written = Arc::new(AtomicU32::new(0));
    let (bucket, count) = (node.default_bucket(), Arc::clone(&written));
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
    let backups = back_up(&old, 1, directory.path()).await;
    assert!(
        written.load(Ordering::Acquire) as usize > before,
        "the cluster accepted writes during the backup"
    );
    old.close().await.unwrap();

    let new = cluster(1, &directory.path().join("new")).await;
    let node = new.node(0).unwrap();
    restore(&node, &backups).await.unwrap();
    let keys: Vec<Bytes> = contents(&node, "default")
        .await
        .into_iter()
        .map(|(key, _)| key)
        .collect();
    assert!(keys.len() >= before, "{} of {before}", keys.len());
    // One client wrote the keys in order, so there can be no gaps.
    assert!(
        keys.iter()
            .enumerate()
            .all(|(number, key)| *key == format!("key:{number:06}"))
    );
    new.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backup_is_refused_with_what_is_wrong_and_nothing_is_loaded() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(1, &directory.path().join("old")).await;
    fill(&old).await;
    let backups = back_up(&old, 1, directory.path()).await;
    let backup = backups.first().unwrap();
    let full = old
        .node(0)
        .unwrap()
        .backup(backup, QUIET)
        .await
        .unwrap_err();
    assert!(
        full.kind() == ErrorKind::InvalidArgument && full.message().contains("not empty"),
        "{full}"
    );
    let same = old
        .node(0)
        .unwrap()
        .restore(&backups, QUIET)
        .await
        .unwrap_err();
    assert!(same.message().contains("backups of this cluster"), "{same}");
    old.close().await.unwrap();

    let new = cluster(1, &directory.path().join("new")).await;
    let node = new.node(0).unwrap();
    let table = std::fs::read_dir(backup.join("data/tables/tables"))
        .unwrap()
        .flatten()
        .next()
        .unwrap()
        .path();
    let whole = std::fs::read(&table).unwrap();
    let flipped: Vec<u8> = whole
        .iter()
        .enumerate()
        .map(|(at, byte)| if at == 9 { byte ^ 1 } else { *byte })
        .collect();
    let manifest = std::fs::read(backup.join("MANIFEST")).unwrap();
    let altered = String::from_utf8(manifest.clone())
        .unwrap()
        .replacen("\"node\": 1", "\"node\": 2", 1)
        .into_bytes();
    // Replace the file, because it may be a hard link that an engine still uses.
    let put = |path: &Path, bytes: Option<&[u8]>| {
        if path.exists() {
            std::fs::remove_file(path).unwrap();
        }
        if let Some(bytes) = bytes {
            std::fs::write(path, bytes).unwrap();
        }
    };
    let at_manifest = backup.join("MANIFEST");
    for (path, damage, sound, why) in [
        (&table, Some(&flipped[..]), &whole, "its checksum (xxh3) is"),
        (
            &table,
            Some(&whole[..whole.len() - 1]),
            &whole,
            "bytes; the backup had",
        ),
        (&table, None, &whole, "is missing from the backup"),
        (
            &at_manifest,
            Some(&altered[..]),
            &manifest,
            "its checksum differs",
        ),
        (
            &at_manifest,
            Some(&manifest[..manifest.len() / 2]),
            &manifest,
            "its checksum is missing",
        ),
        (&at_manifest, None, &manifest, "it has no MANIFEST"),
    ] {
        put(path, damage);
        let refused = node.restore(&backups, QUIET).await.unwrap_err();
        assert!(refused.message().contains(why), "{why}: {refused}");
        let named = path.file_name().unwrap().to_str().unwrap();
        assert!(refused.message().contains(named), "{named}: {refused}");
        put(path, Some(&sound[..]));
    }
    assert_eq!(contents(&node, "default").await, []);
    restore(&node, &backups).await.unwrap();
    assert_eq!(contents(&node, "default").await.len(), KEYS as usize - 1);
    new.close().await.unwrap();
}

/// The table files below a directory.
fn tables_under(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let (folders, files): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let own = files
        .into_iter()
        .filter(|_| directory.ends_with("tables/tables"));
    own.chain(folders.iter().flat_map(|folder| tables_under(folder)))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_disk_refuses_a_backup() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("old");
    let cluster = cluster(1, &data).await;
    fill(&cluster).await;
    back_up(&cluster, 1, &directory.path().join("sound")).await;
    let node = cluster.node(0).unwrap();
    let (mut to, mut refused) = (PathBuf::new(), None);
    for attempt in 0..20 {
        for table in tables_under(&data) {
            // Compaction may have deleted the table in the meantime, or may still be writing it.
            let Ok(file) = std::fs::File::options().read(true).write(true).open(&table) else {
                continue;
            };
            let mut byte = [0];
            if file.read_exact_at(&mut byte, 9).is_ok() {
                file.write_all_at(&byte.map(|byte| byte ^ 1), 9).unwrap();
            }
        }
        to = directory.path().join(format!("damaged-{attempt}"));
        refused = node.backup(&to, QUIET).await.err();
        if refused.is_some() {
            break;
        }
    }
    let refused = refused.unwrap();
    assert_eq!(refused.kind(), ErrorKind::Corruption, "{refused}");
    assert!(
        refused.message().contains("its disk is damaged"),
        "{refused}"
    );
    assert_eq!(
        std::fs::read_dir(&to).unwrap().count(),
        0,
        "a failed backup must leave no files"
    );
    cluster.close().await.unwrap();
}

#[test]
fn a_backup_runs_on_a_thread_of_its_own_and_leaves_no_files_if_it_is_canceled() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(1)
        .build();
    runtime.unwrap().block_on(cancel_a_backup());
}

async fn cancel_a_backup() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(1, &directory.path().join("old")).await;
    fill(&cluster).await;
    let (node, to) = (cluster.node(0).unwrap(), directory.path().join("canceled"));
    let (start, started) = std::sync::mpsc::channel();
    let mut backup = Box::pin(node.backup(&to, QUIET));
    // The backup waits for the only thread that may block. So the first poll cannot finish it.
    let blocker = tokio::runtime::Handle::current().spawn_blocking(move || started.recv());
    let files = || std::fs::read_dir(&to).map_or(0, Iterator::count);
    assert!(poll_once(backup.as_mut()).await.is_none() && files() == 0);
    start.send(()).unwrap();
    // Nothing polls the backup or any other task, so its files come from another thread.
    let deadline = Env::system(tokio::runtime::Handle::current())
        .unwrap()
        .deadline(crate::TIMEOUT);
    while files() == 0 {
        assert!(
            !deadline.passed(),
            "the backup needs the thread that serves requests"
        );
        std::thread::yield_now();
    }
    drop((backup, blocker));
    while files() > 0 {
        assert!(!deadline.passed(), "the files of the backup stay");
        std::thread::yield_now();
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rules_of_the_default_bucket_come_back_with_its_values() {
    let directory = tempfile::tempdir().unwrap();
    let old = cluster(1, &directory.path().join("old")).await;
    let (node, changes) = (old.node(0).unwrap(), BucketChanges::default());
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
    let backups = back_up(&old, 1, directory.path()).await;
    old.close().await.unwrap();

    let new = cluster(1, &directory.path().join("new")).await;
    let node = new.node(0).unwrap();
    restore(&node, &backups).await.unwrap();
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
