//! One owner is dead, and another has a damaged log.

use std::path::Path;
use std::time::Duration;

use crate::TIMEOUT;
use ringkeep::{AdminOperation, BucketSettings, ErrorKind, Kind, Node, Replicas, Secret};
use ringkeep_testing::{Cluster, ClusterOptions};

const DEAD: usize = 2;
const DAMAGED: usize = 1;
/// The partitions that move to this member wait while it is down.
const RECEIVER: usize = 4;
const NEW_VALUE: &[u8] = b"the new value";

fn keys() -> impl Iterator<Item = String> {
    (0..300).map(|number| format!("k{number}"))
}

/// Changes a byte of the new value in the logs in a directory. The last record stays, or the damage would pass for a torn write.
fn damage_logs(directory: &Path) {
    for file in std::fs::read_dir(directory.join("log")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let starts = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(NEW_VALUE));
        let mut starts = Vec::from_iter(starts);
        starts.pop();
        for at in starts {
            bytes[at] ^= 1;
        }
        std::fs::write(&path, bytes).unwrap();
    }
}

fn options(n: u8, directory: &Path) -> ClusterOptions {
    let mut options = ClusterOptions {
        n: n.into(),
        path: Some(directory.to_owned()),
        ..crate::strong_cluster()
    };
    std::fs::create_dir_all(directory.join("archive")).unwrap();
    options.settings.archive = Some(format!("file://{}/archive", directory.display()));
    options.settings.archive_secret =
        Some(Secret::new("the-secret-of-this-archive-is-long-enough"));
    options
}

/// Overwrites all keys. Then one member dies. Returns its id.
async fn lose_one(options: ClusterOptions) -> (Cluster, String) {
    let n = Replicas::Count(options.n.try_into().unwrap());
    let has_archive = options.settings.archive.is_some();
    let cluster = Cluster::start(options).await.unwrap();
    let node = cluster.node(0).unwrap();
    let cache = BucketSettings {
        max_bytes: Some(1 << 24),
        ..BucketSettings::named("cache", n.clone())
    };
    let eventual = BucketSettings {
        kind: Kind::Eventual,
        ..BucketSettings::named("eventual", n)
    };
    node.create_bucket(cache).await.unwrap();
    node.create_bucket(eventual).await.unwrap();
    for value in [b"old", NEW_VALUE] {
        for key in keys() {
            for bucket in ["cache", "eventual", "default"] {
                node.bucket(bucket).put(key.clone(), value).await.unwrap();
            }
        }
    }
    if has_archive {
        node.store().wait_archived(Some(TIMEOUT)).await.unwrap();
    }
    let dead = cluster.node(DEAD).unwrap().id();
    cluster.kill(DEAD).await.unwrap();
    (cluster, dead)
}

async fn kill_and_damage(cluster: &Cluster, directory: &Path) {
    cluster.kill(DAMAGED).await.unwrap();
    damage_logs(&directory.join(format!("node-{DAMAGED}")));
}

async fn lose_one_and_damage_one(options: ClusterOptions) -> (Cluster, String) {
    let directory = options.path.clone().unwrap();
    let (cluster, dead) = lose_one(options).await;
    kill_and_damage(&cluster, &directory).await;
    (cluster, dead)
}

/// Two replicas on five members, so that the voters outlive two of them.
fn two_of_five(directory: &Path) -> ClusterOptions {
    ClusterOptions {
        size: 5,
        ..options(2, directory)
    }
}

async fn restart_damaged(cluster: &Cluster) {
    cluster.restart(DAMAGED).await.unwrap();
    crate::lost::wait_for_note(&cluster.node(0).unwrap(), "lack a complete replica").await;
}

/// Waits until a key can be read.
async fn read(node: &Node, bucket: &str, key: &str) -> Option<Vec<u8>> {
    let deadline = node.env().deadline(TIMEOUT);
    loop {
        match node.bucket(bucket).get(key.to_owned()).await {
            Ok(value) => return value.map(|value| value.to_vec()),
            Err(error) => assert!(!deadline.passed(), "{bucket}/{key}: {error}"),
        }
        node.env().sleep(Duration::from_millis(50)).await;
    }
}

async fn assert_no_old_values(node: &Node) {
    for key in keys() {
        let cached = read(node, "cache", &key).await;
        assert!(cached.is_none_or(|value| value == NEW_VALUE), "{key}");
        for bucket in ["default", "eventual"] {
            let value = read(node, bucket, &key).await;
            assert_eq!(value.as_deref(), Some(NEW_VALUE), "{bucket}/{key}");
        }
    }
}

async fn plan_of_removal(node: &Node, id: &str) -> String {
    let plan = AdminOperation::PlanRemoval {
        node_id: Some(id.to_owned()),
        force: true,
    };
    let task = node.start_task(plan).await.unwrap();
    task.wait(Some(TIMEOUT)).await.unwrap();
    task.report().detail
}

/// With two replicas, only the archive has the new values. With three, the intact member has them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_by_force_names_the_risk_and_keeps_what_is_left() {
    for n in [2, 3] {
        let directory = tempfile::tempdir().unwrap();
        let (cluster, dead) = lose_one_and_damage_one(options(n, directory.path())).await;
        restart_damaged(&cluster).await;
        let node = cluster.node(0).unwrap();
        let plan = plan_of_removal(&node, &dead).await;
        assert!(plan.contains("may lose writes since"), "n={n}: {plan}");
        assert!(plan.contains("of caches start empty"), "n={n}: {plan}");
        let removal = node.remove(&dead, true).await.unwrap();
        removal.wait(Some(TIMEOUT)).await.unwrap();
        assert_no_old_values(&node).await;
        cluster.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_shows_after_the_removal_is_repaired_from_the_archive() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, dead) = lose_one_and_damage_one(two_of_five(directory.path())).await;
    let node = cluster.node(0).unwrap();
    let removal = node.remove(&dead, true).await.unwrap();
    cluster.restart(DAMAGED).await.unwrap();
    removal.wait(Some(TIMEOUT)).await.unwrap();
    assert_no_old_values(&node).await;
    assert!(!node.topology().unwrap().loaded.is_empty());
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_of_the_last_owner_during_the_move_is_repaired_from_the_archive() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, dead) = lose_one(two_of_five(directory.path())).await;
    let last = cluster.node(DAMAGED).unwrap();
    cluster.kill(RECEIVER).await.unwrap();
    last.remove(&dead, true).await.unwrap();
    drop(last);
    kill_and_damage(&cluster, directory.path()).await;
    cluster.restart(DAMAGED).await.unwrap();
    cluster.restart(RECEIVER).await.unwrap();
    assert_no_old_values(&cluster.node(0).unwrap()).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_damaged_archive_the_cluster_goes_on_and_reports_the_loss() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, dead) = lose_one_and_damage_one(two_of_five(directory.path())).await;
    for segment in std::fs::read_dir(directory.path().join("archive/segments")).unwrap() {
        std::fs::write(segment.unwrap().path(), b"damaged").unwrap();
    }
    let node = cluster.node(0).unwrap();
    let removal = node.remove(&dead, true).await.unwrap();
    cluster.restart(DAMAGED).await.unwrap();
    removal.wait(Some(TIMEOUT)).await.unwrap();
    crate::lost::wait_for_note(&node, "had incomplete ones").await;
    for key in keys() {
        read(&node, "default", &key).await;
    }
    // The cluster uploads its data again. Until then, a wait fails.
    while let Err(error) = node
        .store()
        .wait_archived_since(node.env().unix_ms(), Some(TIMEOUT))
        .await
    {
        assert_eq!(error.kind(), ErrorKind::Corruption);
        node.default_bucket().put("later", "value").await.unwrap();
    }
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_archive_the_loss_is_reported_and_the_damaged_replica_is_set_aside() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = options(3, directory.path());
    options.settings.archive = None;
    let (cluster, dead) = lose_one_and_damage_one(options).await;
    restart_damaged(&cluster).await;
    let node = cluster.node(0).unwrap();
    let removal = node.remove(&dead, true).await.unwrap();
    removal.wait(Some(TIMEOUT)).await.unwrap();
    crate::lost::wait_for_note(&node, "had incomplete ones").await;
    crate::lost::wait_for_note(&cluster.node(DAMAGED).unwrap(), "set aside").await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, dead) = lose_one_and_damage_one(options(2, directory.path())).await;
    restart_damaged(&cluster).await;
    let seed = cluster.node(0).unwrap();
    let settings = ringkeep::Settings {
        path: Some(directory.path().join("new")),
        listen: Some("127.0.0.1:0".to_owned()),
        seeds: Vec::from_iter(seed.address().map(str::to_owned)),
        create: false,
        replace: Some(dead),
        ..options(2, directory.path()).settings
    };
    let env = ringkeep::Env::system(tokio::runtime::Handle::current()).unwrap();
    let new = Node::open(settings, env).await.unwrap();
    let is_refused = async {
        loop {
            let error = new
                .ready(Some(Duration::from_millis(100)))
                .await
                .unwrap_err();
            if error.message().contains("damaged members") {
                return;
            }
        }
    };
    assert!(new.env().deadline(TIMEOUT).limit(is_refused).await.is_ok());
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_fails_if_another_member_has_lost_the_only_copy() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = options(1, directory.path());
    options.settings.archive = None;
    options.settings.archive_secret = None;
    let cluster = Cluster::start(options).await.unwrap();
    let node = cluster.node(0).unwrap();
    let bucket = node.default_bucket();
    for key in keys() {
        bucket.put(key, NEW_VALUE).await.unwrap();
    }
    let export = async || bucket.export(&mut std::io::sink(), &drop).await;
    assert_eq!(export().await.unwrap(), 300);

    kill_and_damage(&cluster, directory.path()).await;
    cluster.restart(DAMAGED).await.unwrap();
    for key in keys() {
        read(&node, "default", &key).await;
    }
    assert_eq!(export().await.unwrap_err().kind(), ErrorKind::Corruption);

    let damaged = cluster.node(DAMAGED).unwrap();
    let leave = damaged.start_task(AdminOperation::Leave { node_id: None });
    leave.await.unwrap().wait(Some(TIMEOUT)).await.unwrap();
    crate::lost::wait_for_note(&node, "lost all replicas").await;
    assert_eq!(export().await.unwrap_err().kind(), ErrorKind::Corruption);
}
