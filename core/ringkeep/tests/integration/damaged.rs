//! One owner is dead, and another has a damaged log.

use std::path::Path;
use std::time::Duration;

use crate::TIMEOUT;
use ringkeep::{AdminOperation, Node, Secret};
use ringkeep_testing::{Cluster, ClusterOptions};

const DEAD: usize = 2;
const DAMAGED: usize = 1;
const NEW_VALUE: &[u8] = b"the new value";

fn keys() -> impl Iterator<Item = String> {
    (0..50).map(|number| format!("k{number}"))
}

/// Changes a byte of the new value wherever the logs in a directory have it, but for the last time.
fn damage_logs(directory: &Path) {
    for file in std::fs::read_dir(directory.join("log")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let starts = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(NEW_VALUE));
        for at in Vec::from_iter(starts).into_iter().rev().skip(1) {
            bytes[at] ^= 1;
        }
        std::fs::write(&path, bytes).unwrap();
    }
}

fn options(n: u32, directory: &Path) -> ClusterOptions {
    let mut options = ClusterOptions {
        n,
        path: Some(directory.to_owned()),
        ..crate::strong_cluster()
    };
    std::fs::create_dir_all(directory.join("archive")).unwrap();
    options.settings.archive = Some(format!("file://{}/archive", directory.display()));
    options.settings.archive_secret =
        Some(Secret::new("the-secret-of-this-archive-is-long-enough"));
    options
}

/// Starts three members with an archive, and overwrites all keys. Then one dies, and one is damaged. Returns the id of
/// the dead one.
async fn lose_one_and_damage_one(n: u32, directory: &Path) -> (Cluster, String) {
    let cluster = Cluster::start(options(n, directory)).await.unwrap();
    let node = cluster.node(0).unwrap();
    for value in [b"old", NEW_VALUE] {
        for key in keys() {
            node.default_bucket().put(key, value).await.unwrap();
        }
    }
    node.store().wait_archived(Some(TIMEOUT)).await.unwrap();
    let dead = cluster.node(DEAD).unwrap().id();
    cluster.kill(DEAD).await.unwrap();
    cluster.kill(DAMAGED).await.unwrap();
    damage_logs(&directory.join(format!("node-{DAMAGED}")));
    cluster.restart(DAMAGED).await.unwrap();
    crate::lost::wait_for_note(&node, "lack a complete replica").await;
    (cluster, dead)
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
        let (cluster, dead) = lose_one_and_damage_one(n, directory.path()).await;
        let node = cluster.node(0).unwrap();
        let plan = plan_of_removal(&node, &dead).await;
        assert!(plan.contains("may lose writes since"), "n={n}: {plan}");
        let removal = node.remove(&dead, true).await.unwrap();
        removal.wait(Some(TIMEOUT)).await.unwrap();
        for key in keys() {
            let value = node.default_bucket().get(key).timeout(TIMEOUT).await;
            assert_eq!(value.unwrap().as_deref(), Some(NEW_VALUE), "n={n}");
        }
        crate::lost::wait_for_note(&node, "had damaged ones").await;
        cluster.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, dead) = lose_one_and_damage_one(2, directory.path()).await;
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
