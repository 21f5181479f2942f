//! Disk corruption: flipped bits in log and table files, and files that are truncated or missing. The node
//! starts, never serves damaged data, and reports the damage. In a cluster, the copy recovers from other
//! owners. On a lone node, the rest stays readable and the lost keys are named.
//!
//! `RINGKEEP_FLIPS=N` flips N blocks in each test; `make soak` flips all.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::TIMEOUT;
use bytes::Bytes;
use ringkeep::{Env, ErrorKind, Node, Settings};
use ringkeep_base::BucketId;
use ringkeep_peers::EventsRequest;
use ringkeep_ring::{partition, token};
use ringkeep_testing::{Cluster, ClusterOptions};

const KEYS: u64 = 1_500;
const BLOCK: usize = 4_096;
const PARTITIONS: u32 = 4;

fn flips(usual: usize) -> usize {
    std::env::var("RINGKEEP_FLIPS")
        .ok()
        .and_then(|flips| flips.parse().ok())
        .unwrap_or(usual)
}

fn settings() -> Settings {
    let mut settings = Settings {
        partitions: PARTITIONS,
        ..crate::eventual()
    };
    settings.memory_bytes = 1 << 20;
    settings
}

fn key(number: u64) -> String {
    format!("key:{number:05}")
}

fn value(number: u64) -> Bytes {
    Bytes::from(format!("{number:0>200}"))
}

fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

fn metric(node: &Node, name: &str) -> f64 {
    node.metrics().get(name).copied().unwrap_or_default()
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = env().deadline(TIMEOUT);
    let env = env();
    while !holds() {
        assert!(!deadline.passed(), "timeout: {what}");
        env.sleep(Duration::from_millis(5)).await;
    }
}

/// The damage events of a node, once it has handled all damage that it found.
async fn damage_events(node: &Node) -> Vec<String> {
    let deadline = env().deadline(TIMEOUT);
    let env = env();
    loop {
        let request = EventsRequest {
            after: Some(0),
            max: 1_024,
            ..EventsRequest::default()
        };
        let events = node.events_page(request).await.unwrap().events.into_iter();
        let events: Vec<String> = events
            .filter(|event| event.kind == "replica_damaged")
            .map(|event| event.detail)
            .collect();
        if metric(node, "engine_damages") <= events.len() as f64 {
            return events;
        }
        assert!(
            !deadline.passed(),
            "the damage was found but not repaired: {events:?}"
        );
        env.sleep(Duration::from_millis(5)).await;
    }
}

/// All blocks of the log, of the tables and of the node's metadata.
fn blocks(directory: &Path) -> Vec<(PathBuf, usize)> {
    let mut files = Vec::new();
    for folder in ["log", "own", "tables", "tables/tables"] {
        files.extend(
            fs::read_dir(directory.join(folder))
                .unwrap()
                .map(|entry| entry.unwrap().path()),
        );
    }
    files.retain(|path| path.is_file());
    files.sort();
    let count = |path: &PathBuf| fs::read(path).unwrap().len().div_ceil(BLOCK);
    files
        .into_iter()
        .flat_map(|path| (0..count(&path)).map(move |at| (path.clone(), at)))
        .collect()
}

/// Flips a bit in the middle of a block.
fn flip(path: &Path, block: usize) {
    let mut bytes = fs::read(path).unwrap();
    let end = bytes.len().min((block + 1) * BLOCK);
    *bytes.get_mut(usize::midpoint(block * BLOCK, end)).unwrap() ^= 0x10;
    fs::write(path, bytes).unwrap();
}

fn copy_all(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

async fn filled_cluster(directory: &Path, keys: u64) -> Cluster {
    let cluster = Cluster::start(ClusterOptions {
        path: Some(directory.to_owned()),
        settings: settings(),
        ..crate::eventual_cluster()
    });
    let cluster = cluster.await.unwrap();
    let bucket = cluster.node(0).unwrap().default_bucket();
    for number in 0..keys {
        bucket.put(key(number), value(number)).w(3).await.unwrap();
    }
    cluster.settle(TIMEOUT).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_copy_is_never_served_and_whole_again_by_itself() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = filled_cluster(directory.path(), KEYS).await;
    let mut damages = 0.0;
    let mut round = 0;
    let mut of = usize::MAX;
    while round < flips(6).min(of) {
        // Every start has a new number, so that no older copy of the node's files passes for the current one.
        cluster.kill(2).await.unwrap();
        let all = blocks(&directory.path().join("node-2"));
        of = of.min(all.len());
        let (file, block) = all.get(round * all.len() / flips(6).min(of)).unwrap();
        flip(file, *block);
        let at = format!("block {block} of {}", file.display());
        cluster
            .restart(2)
            .await
            .unwrap_or_else(|error| panic!("{error}, {at}"));
        let node = cluster.node(2).unwrap();
        for number in (0..KEYS).step_by(10) {
            // If the node cannot read its own record, another owner takes the write.
            let written = node.default_bucket().put(key(number), value(number)).await;
            written.unwrap_or_else(|error| panic!("{error}, key {number}, {at}"));
        }
        for number in 0..KEYS {
            let found = node.default_bucket().get(key(number)).await.unwrap();
            assert_eq!(found, Some(value(number)), "key {number}, {at}");
        }
        damage_events(&node).await;
        cluster
            .settle(TIMEOUT)
            .await
            .unwrap_or_else(|error| panic!("{error}, {at}"));
        until("no copy is in doubt", || {
            metric(&node, "replicas_out_of_sync") == 0.0
        })
        .await;
        for number in 0..KEYS {
            let own = node.default_bucket().get(key(number)).r(1).await.unwrap();
            assert_eq!(
                own,
                Some(value(number)),
                "key {number} of the copy itself, {at}"
            );
        }
        assert_eq!(
            damage_events(&node).await.len() as f64,
            metric(&node, "engine_damages"),
            "{at}"
        );
        until("the repair ends the problem", || {
            metric(&node, "problem_disk_damaged") == 0.0
        })
        .await;
        damages += metric(&node, "engine_damages");
        round += 1;
    }
    assert!(damages > 0.0, "no block in use was damaged");
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_damage_of_one_leader_fails_no_read_for_good() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = crate::strong_cluster();
    options.path = Some(directory.path().to_owned());
    options.settings.partitions = 16;
    options.settings.storage.memtable_bytes = 64 << 10;
    let cluster = Cluster::start(options).await.unwrap();
    let bucket = cluster.node(0).unwrap().default_bucket();
    for number in 0..3 * KEYS {
        bucket.put(key(number), value(number)).await.unwrap();
    }
    for table in fs::read_dir(directory.path().join("node-0/tables/tables")).unwrap() {
        // A compaction may just have deleted it.
        if let Ok(mut file) = fs::File::options().write(true).open(table.unwrap().path()) {
            let half = file.metadata().unwrap().len() / 2;
            std::io::copy(&mut std::io::repeat(0).take(half), &mut file).unwrap();
        }
    }
    let deadline = env().deadline(TIMEOUT);
    for number in 0..KEYS {
        let found = loop {
            match bucket.get(key(number)).await {
                Ok(found) => break found,
                Err(error) => assert!(error.retryable() && !deadline.passed(), "{error:?}"),
            }
        };
        assert_eq!(found, Some(value(number)));
    }
    let node = cluster.node(0).unwrap();
    until("damage is found", || metric(&node, "engine_damages") > 0.0).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_a_problem_until_other_members_have_repaired_it() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = filled_cluster(directory.path(), 100).await;
    cluster.kill(2).await.unwrap();
    let all = blocks(&directory.path().join("node-2"));
    let (log, _) = all.first().unwrap();
    flip(log, 1);
    cluster.partition(&[vec![2]]).unwrap();
    cluster.restart(2).await.unwrap();
    let node = cluster.node(2).unwrap();
    assert!(!damage_events(&node).await.is_empty());
    assert!(metric(&node, "problem_disk_damaged") > 0.0);
    cluster.heal();
    crate::until_healthy(&node).await;
    assert!(metric(&node, "engine_damages") > 0.0);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_on_all_owners_stays_a_problem_if_they_restart_before_they_meet() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = filled_cluster(directory.path(), 100).await;
    cluster.partition(&[vec![1], vec![2]]).unwrap();
    for index in 0..3 {
        cluster.kill(index).await.unwrap();
        let all = blocks(&directory.path().join(format!("node-{index}")));
        flip(&all.first().unwrap().0, 1);
        cluster.restart(index).await.unwrap();
        let node = cluster.node(index).unwrap();
        assert!(!damage_events(&node).await.is_empty());
        cluster.kill(index).await.unwrap();
        cluster.restart(index).await.unwrap();
    }
    cluster.heal();
    cluster.settle(TIMEOUT).await.unwrap();
    let nodes = [0, 1, 2].map(|index| cluster.node(index).unwrap());
    // A problem that only lasts during the repair has ended by then.
    env().sleep(Duration::from_secs(1)).await;
    let has_problem = |node: &Node| metric(node, "problem_disk_damaged") > 0.0;
    assert!(nodes.iter().any(has_problem));
    cluster.close().await.unwrap();
}

/// The data directory of a lone node. Each case gets a copy.
struct Lone {
    _directory: tempfile::TempDir,
    whole: PathBuf,
    used: PathBuf,
}

impl Lone {
    async fn filled() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let whole = directory.path().join("whole");
        let used = directory.path().join("used");
        let node = open(&whole).await;
        for number in 0..KEYS {
            node.default_bucket()
                .put(key(number), value(number))
                .await
                .unwrap();
        }
        node.close(None).await.unwrap();
        Self {
            _directory: directory,
            whole,
            used,
        }
    }

    /// Starts a node on a copy with one damaged file, reads all keys, and returns how many are lost.
    async fn lost_by(&self, file: &Path, damage: impl FnOnce(&Path), at: &str) -> usize {
        copy_all(&self.whole, &self.used);
        damage(&self.used.join(file.strip_prefix(&self.whole).unwrap()));
        let node = open(&self.used).await;
        let mut lost = Vec::new();
        for number in 0..KEYS {
            match read(&node, number, at).await {
                Some(found) => assert_eq!(found, value(number), "{at}"),
                None => lost.push(key(number)),
            }
        }
        let events = damage_events(&node).await;
        // Damaged log frames name their keys as far as these can be recognized. A missing file
        // is reported by its name.
        let by_place = events
            .iter()
            .any(|event| event.contains("log ") || event.contains("cannot be opened"));
        for lost in &lost {
            assert!(
                by_place || events.iter().any(|event| names(event, lost)),
                "no event names {lost}, which is lost: {events:?}, {at}"
            );
        }
        node.close(None).await.unwrap();
        let again = open(&self.used).await;
        assert_eq!(
            damage_events(&again).await,
            Vec::<String>::new(),
            "{at}, after a restart"
        );
        again.close(None).await.unwrap();
        fs::remove_dir_all(&self.used).unwrap();
        lost.len()
    }
}

/// Reads a key until its copy counts again. Until then, reads can fail.
async fn read(node: &Node, number: u64, at: &str) -> Option<Bytes> {
    let deadline = env().deadline(TIMEOUT);
    let env = env();
    loop {
        match node.default_bucket().get(key(number)).await {
            Ok(found) => return found,
            Err(error) => {
                let known = matches!(
                    error.kind(),
                    ErrorKind::Corruption | ErrorKind::QuorumUnavailable
                );
                assert!(known && !deadline.passed(), "{error}, {at}");
            }
        }
        env.sleep(Duration::from_millis(5)).await;
    }
}

async fn open(path: &Path) -> Node {
    let settings = Settings {
        path: Some(path.to_owned()),
        n: 1,
        ..settings()
    };
    Node::open(settings, env()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_a_lone_node_the_rest_stays_readable_and_the_loss_is_named() {
    let lone = Lone::filled().await;
    let all = blocks(&lone.whole);
    assert!(all.len() > 20, "{} blocks", all.len());
    let step = (all.len() / flips(12).min(all.len())).max(1);
    let mut losses = 0;
    for (file, block) in all.iter().step_by(step) {
        let at = format!("block {block} of {}", file.display());
        let lost = lone.lost_by(file, |file| flip(file, *block), &at).await;
        assert!(lost < 64, "{lost} keys are more than one block, {at}");
        losses += lost;
    }
    println!(
        "{losses} keys lost by flips in {} blocks",
        all.len().div_ceil(step)
    );
    assert!(losses > 0, "no block in use was damaged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_is_cut_or_gone_keeps_no_node_from_starting() {
    let lone = Lone::filled().await;
    let mut files: Vec<PathBuf> = blocks(&lone.whole)
        .into_iter()
        .map(|(file, _)| file)
        .collect();
    files.dedup();
    let step = (files.len() / flips(6).min(files.len())).max(1);
    for file in files.iter().step_by(step) {
        let half = |file: &Path| {
            let bytes = fs::read(file).unwrap();
            fs::write(file, bytes.get(..bytes.len() / 2).unwrap()).unwrap();
        };
        lone.lost_by(file, half, &format!("half of {}", file.display()))
            .await;
        let gone = |file: &Path| fs::remove_file(file).unwrap();
        lone.lost_by(file, gone, &format!("without {}", file.display()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tables_of_two_nodes_have_different_names() {
    let one = Lone::filled().await;
    let other = Lone::filled().await;
    let tables = fs::read_dir(one.whole.join("tables/tables")).unwrap();
    let names: Vec<_> = tables.map(|entry| entry.unwrap().file_name()).collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(!other.whole.join("tables/tables").join(name).exists());
    }
}

/// Whether an event names a range that contains the key.
fn names(event: &str, key: &str) -> bool {
    let place = (
        u32::from(partition(token(BucketId(0), key.as_bytes()), PARTITIONS).0),
        key.to_owned(),
    );
    let end = |end: &str| {
        let partition = end
            .strip_prefix("partition ")?
            .split(' ')
            .next()?
            .parse()
            .ok()?;
        Some((partition, end.split('"').nth(1)?.to_owned()))
    };
    let mut ranges = event
        .split("from ")
        .skip(1)
        .filter_map(|range| range.split_once(" to "));
    ranges.any(|(from, to)| {
        end(from).is_none_or(|from: (u32, String)| from <= place)
            && end(to).is_none_or(|to| place <= to)
    })
}
