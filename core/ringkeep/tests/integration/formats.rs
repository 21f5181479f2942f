//! Compatibility with the data of every release. The repository keeps a data directory, a backup and an archive of each
//! one. The tests open copies of them, and check every key. `UPDATE_VECTORS=1` creates those of this release, if there
//! are none yet. Another test restores the golden backup file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Env, Node, Settings};
use ringkeep_base::env::{SystemClock, WallClock};
use ringkeep_causality::{Payload, Record, decode};
use ringkeep_node::internal;
use ringkeep_ring::{BucketSettings, Consistency, Replicas, Resolver};
use ringkeep_storage::key::{DATA, HINTS, split_data_key};
use ringkeep_storage::{DiskEngine, DiskSettings, Engine};
use ringkeep_testing::{Cluster, ClusterOptions};
use serde::{Deserialize, Serialize};

const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// Long enough to never expire.
const AGES: Duration = Duration::from_secs(1_000 * 365 * 86_400);

/// The records and hints in a data directory, as hexadecimal digits.
#[derive(PartialEq, Debug, Default, Serialize, Deserialize)]
struct Contents {
    records: BTreeMap<String, String>,
    hints: BTreeSet<String>,
}

impl Contents {
    fn of(directory: &Path) -> Self {
        let engine = DiskEngine::open(directory, DiskSettings::new(&settings(), "")).unwrap();
        let scan = |space: u8| {
            engine
                .scan(&[space], &[space + 1], 100_000, usize::MAX)
                .unwrap()
                .items
        };
        let records = scan(DATA)
            .into_iter()
            .map(|(key, record)| (hex(&key), hex(&record)))
            .collect();
        let hints = scan(HINTS).into_iter().map(|(key, _)| hex(&key)).collect();
        engine.close().unwrap();
        Self { records, hints }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes_of(hex: &str) -> Bytes {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect()
}

/// The directory with the files of this release, in a folder of the vectors.
fn own(folder: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/vectors")
        .join(folder)
        .join(RELEASE)
}

fn is_wanted(own: &Path) -> bool {
    std::env::var_os("UPDATE_VECTORS").is_some() && !own.exists()
}

/// The directories of all releases.
fn all(own: &Path) -> Vec<PathBuf> {
    assert!(
        own.exists(),
        "{} is missing: create it with UPDATE_VECTORS=1",
        own.display()
    );
    std::fs::read_dir(own.parent().unwrap())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

/// The expected contents, as recorded when the release was made.
fn contents(release: &Path) -> Contents {
    serde_json::from_str(&std::fs::read_to_string(release.join("contents.json")).unwrap()).unwrap()
}

fn write_contents(release: &Path, contents: &Contents) {
    let text = serde_json::to_string_pretty(contents).unwrap() + "\n";
    std::fs::write(release.join("contents.json"), text).unwrap();
}

fn settings() -> Settings {
    let mut settings = Settings {
        partitions: 4,
        ..crate::eventual()
    };
    settings.memory_bytes = 1 << 20;
    settings
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else if entry.file_name() != "LOCK" {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Creates several buckets with siblings, and with values that expire or have expired.
async fn fill(node: &Node) {
    let carts = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("carts", Replicas::Count(3))
    };
    node.create_bucket(carts).await.unwrap();
    node.create_bucket(BucketSettings::eventual("sessions", Replicas::Count(3)))
        .await
        .unwrap();
    let plain = node.default_bucket();
    let carts = node.bucket("carts");
    let sessions = node.bucket("sessions");
    for number in 0..20 {
        plain
            .put(format!("key:{number:02}"), format!("value {number}"))
            .await
            .unwrap();
        carts
            .put(format!("cart:{}", number % 7), format!("apples {number}"))
            .await
            .unwrap();
    }
    // Enough data for a table, although only the last version remains.
    for number in 0..35_u8 {
        plain.put("often", vec![number; 4_000]).await.unwrap();
    }
    plain.put("often", "written").await.unwrap();
    sessions.put("long", "lived").ttl(AGES).await.unwrap();
    sessions
        .put("short", "lived")
        .ttl(Duration::from_millis(1))
        .await
        .unwrap();
}

/// Deletes some keys, and writes an empty value to a key that is not UTF-8.
async fn change(node: &Node) {
    node.default_bucket().delete("key:03").await.unwrap();
    node.bucket("carts").delete("cart:1").await.unwrap();
    node.default_bucket()
        .put(&b"\x00\xff"[..], Bytes::new())
        .await
        .unwrap();
}

/// Creates a data directory with everything that one can contain: several buckets, siblings, tombstones,
/// expiring and expired values, hints, tables and a log.
async fn make(directory: &Path) {
    let work = tempfile::tempdir().unwrap();
    let path = Some(work.path().to_owned());
    let cluster = Cluster::start(ClusterOptions {
        path,
        settings: settings(),
        ..crate::eventual_cluster()
    });
    let cluster = cluster.await.unwrap();
    let node = cluster.node(0).unwrap();
    fill(&node).await;
    cluster.settle(crate::TIMEOUT).await.unwrap();
    cluster.kill(2).await.unwrap();
    change(&node).await;
    cluster.close().await.unwrap();
    copy(&work.path().join("node-0"), &directory.join("node"));
    // These files have no content, and a node creates them again.
    for name in ["OWNER", "RESERVE"] {
        let _absent = std::fs::remove_file(directory.join("node").join(name));
    }
    write_contents(directory, &Contents::of(&work.path().join("node-0")));
}

/// The values that a reader sees.
fn values(record: &Record, resolver: Resolver, now: u64) -> Vec<Bytes> {
    let siblings: Vec<_> = match resolver {
        Resolver::Siblings => record.live(now).collect(),
        Resolver::Lww => record.shown(now).into_iter().collect(),
    };
    let value = |payload: &Payload| match payload {
        Payload::Value(value) => Some(value.clone()),
        Payload::Tombstone => None,
    };
    siblings
        .into_iter()
        .filter_map(|sibling| value(&sibling.payload))
        .collect()
}

async fn serves(directory: &Path, contents: &Contents) {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let path = Some(directory.to_owned());
    let listen = Some("127.0.0.1:0".to_owned());
    let node = Node::open(
        Settings {
            path,
            listen,
            ..settings()
        },
        env.clone(),
    )
    .await
    .unwrap();
    ringkeep_testing::joined(&node).await.unwrap();
    let topology = node.topology().unwrap();
    let mut shown = 0;
    let mut nothing = 0;
    for (key, record) in &contents.records {
        let key = split_data_key(&bytes_of(key)).unwrap();
        let bucket_settings = topology.buckets.get(&key.bucket).unwrap();
        let expected = values(
            &decode(&bytes_of(record)).unwrap(),
            bucket_settings.resolver,
            env.unix_ms(),
        );
        // The other members no longer exist, so read from this node alone.
        let read = node
            .bucket(&bucket_settings.name)
            .read(key.key.clone())
            .consistency(Consistency::One);
        let found = read.await.unwrap();
        let found: Vec<_> = found
            .siblings()
            .iter()
            .map(|value| value.bytes.clone())
            .collect();
        assert_eq!(found, expected, "{key:?}");
        shown += expected.len();
        nothing += usize::from(expected.is_empty());
    }
    assert!(
        shown > 30 && nothing >= 3,
        "{shown} values, {nothing} keys without one"
    );
    assert_eq!(internal::check_trees(&node).unwrap(), Vec::<String>::new());
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_every_release_is_read() {
    let own = own("data");
    if is_wanted(&own) {
        make(&own).await;
    }
    for release in all(&own) {
        let work = tempfile::tempdir().unwrap();
        let directory = work.path().join("node");
        copy(&release.join("node"), &directory);
        let contents = contents(&release);
        assert!(!contents.hints.is_empty());
        assert_eq!(Contents::of(&directory), contents, "{}", release.display());
        serves(&directory, &contents).await;
    }
}

/// A clock that is years behind. A machine with a later date must not create files that others find in their future.
#[derive(Debug)]
struct PastClock;

impl WallClock for PastClock {
    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms() - 5 * 365 * 86_400_000
    }
}

fn secret() -> ringkeep::Secret {
    ringkeep::Secret::new("the-secret-of-the-archives-in-the-vectors")
}

/// Opens a new cluster of one node, with its data and its archive in this directory.
async fn open_with_archive(work: &Path, env: Env) -> Node {
    let settings = Settings {
        path: Some(work.join("node")),
        listen: Some("127.0.0.1:0".to_owned()),
        create: true,
        partitions: 4,
        archive: Some(format!("file://{}/archive", work.display())),
        archive_secret: Some(secret()),
        ..crate::patient()
    };
    let node = Node::open(settings, env).await.unwrap();
    node.ready(Some(crate::TIMEOUT)).await.unwrap();
    node
}

/// Creates a backup and an archive. Both kinds of bucket have a deleted key, an expiry, and a binary key. The archive
/// has several runs, and a value of several frames.
async fn save(directory: &Path) {
    let work = tempfile::tempdir().unwrap();
    std::fs::create_dir(work.path().join("archive")).unwrap();
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let node = open_with_archive(work.path(), env.with_wall(Arc::new(PastClock))).await;
    let carts = BucketSettings::eventual("carts", Replicas::Count(3));
    node.create_bucket(carts).await.unwrap();
    for bucket in [node.default_bucket(), node.bucket("carts")] {
        bucket.put("deleted", "value").await.unwrap();
        bucket.put("long", "lived").ttl(AGES).await.unwrap();
        bucket.put(&b"\x00\xff"[..], Bytes::new()).await.unwrap();
        node.wait_archived(Some(crate::TIMEOUT)).await.unwrap();
        bucket.delete("deleted").await.unwrap();
    }
    let plain = node.default_bucket();
    plain.put("large", large_value()).await.unwrap();
    let file = work.path().join("backup");
    let backup = node
        .backup(ringkeep::BackupOptions::new(file.to_str().unwrap()))
        .await
        .unwrap();
    backup.wait(Some(crate::TIMEOUT)).await.unwrap();
    node.close(Some(crate::TIMEOUT)).await.unwrap();
    copy(&work.path().join("archive"), &directory.join("archive"));
    copy(&file, &directory.join("backup"));
}

fn large_value() -> String {
    "large ".repeat(11_000)
}

/// Checks that a node has the keys of `save`, and closes it.
async fn has_saved_keys(node: Node) {
    for bucket in [node.default_bucket(), node.bucket("carts")] {
        assert_eq!(bucket.get("deleted").await.unwrap(), None);
        let long = bucket.read("long").await.unwrap();
        let long = long.value().unwrap().unwrap();
        assert_eq!(long.bytes, "lived");
        assert!(long.expires.is_some());
        let empty = bucket.get(&b"\x00\xff"[..]).await.unwrap();
        assert_eq!(empty, Some(Bytes::new()));
    }
    let large = node.default_bucket().get("large").await.unwrap();
    assert_eq!(large.unwrap(), large_value());
    node.close(Some(crate::TIMEOUT)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_an_archive_of_every_release_are_restored() {
    let own = own("saved");
    if is_wanted(&own) {
        save(&own).await;
    }
    let env = || Env::system(tokio::runtime::Handle::current()).unwrap();
    for release in all(&own) {
        let node = Node::open(crate::patient(), env()).await.unwrap();
        let options = ringkeep::RestoreOptions {
            secret: Some(secret()),
            ..ringkeep::RestoreOptions::new(release.join("backup").to_str().unwrap())
        };
        let restore = node.restore(options).await.unwrap();
        restore.wait(Some(crate::TIMEOUT)).await.unwrap();
        has_saved_keys(node).await;

        for saved in ["archive", "backup"] {
            let work = tempfile::tempdir().unwrap();
            copy(&release.join(saved), &work.path().join("archive"));
            let node = open_with_archive(work.path(), env()).await;
            assert_eq!(node.topology().unwrap().generation, 2);
            has_saved_keys(node).await;
        }
    }
}
