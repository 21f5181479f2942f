//! Costs follow the change, not the stored data: what replicas of strong buckets receive after an absence, after
//! damage, and in a move. Links are so slow that a copy of the shard outlasts every timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use ringkeep::{Bucket, BucketChanges, Replicas};
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_storage::Engine;
use ringkeep_storage::key::{EXPIRIES, STRONG};
use ringkeep_wire::{Kind, LinkQuality};

use super::strong::{create, owners};

/// The keys of the shard, and the size of each value.
const KEYS: usize = 4_000;
const VALUE_BYTES: usize = 2_000;
const SHARD_BYTES: usize = KEYS * VALUE_BYTES;

fn key(number: usize) -> String {
    format!("{{j}}{number:05}")
}

/// Runs a scene on three machines. One shard of the bucket `jobs` has `KEYS` keys, and takes 16 seconds to copy.
fn with_shard(n: u8, scene: impl AsyncFnOnce(&World, Vec<u32>)) {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        let cluster = &world.cluster;
        cluster.start_all().await.unwrap();
        let jobs = create(&cluster.node(0), "jobs", n).await;
        for number in 0..KEYS {
            jobs.put(key(number), vec![1; VALUE_BYTES]).await.unwrap();
        }
        world.settle().await;
        cluster.network().set_usual(LinkQuality {
            delay_per_mb: Duration::from_secs(2),
            ..LinkQuality::default()
        });
        cluster.network().record();
        scene(&world, owners(&cluster.node(0), "jobs", "{j}")).await;
    });
}

fn jobs(world: &World, machine: u32) -> Bucket {
    world.cluster.node(machine).bucket("jobs")
}

/// The bytes of the updates that each machine has received since the last call, and of its answers.
fn received(world: &World) -> [usize; 3] {
    let mut bytes = [0; 3];
    for frame in world
        .cluster
        .network()
        .take_log()
        .iter()
        .filter(|frame| frame.arrived)
    {
        let host = match frame.kind {
            Kind::Replicate => &frame.to,
            Kind::Replicated => &frame.from,
            _ => continue,
        };
        bytes[host[1..].parse::<usize>().unwrap()] += frame.bytes;
    }
    bytes
}

/// The entries of one part of all strong replicas on a machine, without their prefix.
fn stored(world: &World, machine: u32, part: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
    let page = world.cluster.engine(machine).unwrap().scan(
        &[STRONG],
        &[STRONG + 1],
        usize::MAX,
        usize::MAX,
    );
    let items = page
        .unwrap()
        .items
        .into_iter()
        .filter(|(key, _)| key[15] == part);
    items
        .map(|(key, value)| (key[16..].to_vec(), value.to_vec()))
        .collect()
}

const RECORDS: u8 = 1;
const CHANGED_KEYS: u8 = 6;

/// Waits until all replicas are up to date, and checks that they are equal.
async fn converge(world: &World) {
    world.settle().await;
    let records = [0, 1, 2].map(|machine| stored(world, machine, RECORDS));
    assert!(
        records[0] == records[1] && records[1] == records[2],
        "the replicas differ"
    );
}

async fn restart(world: &World, node: u32) {
    world.cluster.apply(&Fault::Kill { node });
    world.env.sleep(Duration::from_millis(100)).await;
    world.cluster.start(node).await.unwrap();
}

async fn is_healthy(world: &World, machine: u32) -> bool {
    world.cluster.node(machine).status().await.unwrap().health == "healthy"
}

/// A client that counts until it is stopped. No increment may fail.
struct Counter(Arc<(AtomicBool, AtomicI64)>);

impl Counter {
    async fn start(world: &World) -> Self {
        let jobs = world
            .cluster
            .outside(7)
            .await
            .unwrap()
            .store
            .bucket("jobs")
            .strong();
        let state = Arc::new((AtomicBool::new(true), AtomicI64::new(0)));
        let env = world.env.clone();
        let counter = Self(Arc::clone(&state));
        world.env.spawn(async move {
            for expected in (1..).take_while(|_| state.0.load(Ordering::Relaxed)) {
                if jobs.incr("{j}0count", 1).await.ok() != Some(expected) {
                    return state.1.store(-1, Ordering::Relaxed);
                }
                state.1.store(expected, Ordering::Relaxed);
                env.sleep(Duration::from_millis(20)).await;
            }
        });
        counter
    }

    fn stop(self) {
        self.0.0.store(false, Ordering::Relaxed);
        assert!(
            self.0.1.load(Ordering::Relaxed) > 0,
            "an increment has failed"
        );
    }
}

#[test]
fn a_replica_that_missed_a_hot_counter_receives_the_counter() {
    with_shard(3, async |world, owners| {
        world.cluster.apply(&Fault::Pause { node: owners[2] });
        for _ in 0..3_000 {
            jobs(world, owners[0])
                .strong()
                .incr("{j}count", 1)
                .await
                .unwrap();
        }
        assert!(
            stored(world, owners[1], CHANGED_KEYS).len() < 200,
            "a key is listed once"
        );
        received(world);
        world.cluster.apply(&Fault::Resume { node: owners[2] });
        converge(world).await;
        let bytes = received(world)[owners[2] as usize];
        assert!(bytes < 30_000, "{bytes}");
    });
}

#[test]
fn another_leader_sends_what_changed_and_then_forgets_it() {
    with_shard(3, async |world, owners| {
        let [first, second, third] = owners.try_into().unwrap();
        // Nobody else gets this write.
        world.cluster.apply(&Fault::Isolate { node: first });
        jobs(world, first)
            .put("{j}lost", "1")
            .timeout(Duration::from_secs(1))
            .await
            .unwrap_err();
        world.cluster.apply(&Fault::Kill { node: first });
        world.cluster.network().heal_all();
        for number in (0..KEYS).step_by(10) {
            jobs(world, second)
                .put(key(number), vec![2; VALUE_BYTES])
                .await
                .unwrap();
            jobs(world, second).delete(key(number + 1)).await.unwrap();
        }
        world.cluster.apply(&Fault::Kill { node: second });
        received(world);
        world.cluster.start(first).await.unwrap();
        jobs(world, third)
            .get("{j}lost")
            .timeout(Duration::from_secs(20))
            .await
            .unwrap();
        let bytes = received(world)[first as usize];
        assert!(
            (SHARD_BYTES / 10..SHARD_BYTES / 8).contains(&bytes),
            "{bytes}"
        );
        world.cluster.start(second).await.unwrap();
        converge(world).await;
        world.env.sleep(Duration::from_secs(30)).await;
        assert!((0..3).all(|machine| stored(world, machine, CHANGED_KEYS).is_empty()));
    });
}

#[test]
fn a_damaged_replica_receives_what_it_lost() {
    with_shard(3, async |world, owners| {
        world.cluster.apply(&Fault::Damage {
            node: owners[1],
            random: 1_000,
        });
        // A read finds the damage.
        for number in 800..1_000 {
            let _damaged = jobs(world, owners[1]).explain(key(number)).await;
        }
        converge(world).await;
        let bytes = received(world)[owners[1] as usize];
        assert!((VALUE_BYTES..SHARD_BYTES / 20).contains(&bytes), "{bytes}");
    });
}

/// Gives the shard three owners.
async fn grow(world: &World, machine: u32) {
    let changes = BucketChanges {
        n: Some(Replicas::Count(3)),
        ..BucketChanges::default()
    };
    world
        .cluster
        .node(machine)
        .alter_bucket("jobs", changes)
        .await
        .unwrap();
}

#[test]
fn no_request_fails_while_new_owners_copy() {
    with_shard(1, async |world, owners| {
        let counter = Counter::start(world).await;
        grow(world, owners[0]).await;
        world.env.sleep(Duration::from_secs(10)).await;
        assert!(!is_healthy(world, owners[0]).await);
        while world.cluster.node(0).moving().unwrap() > 0 {
            world.env.sleep(Duration::from_secs(1)).await;
            assert!(
                world.stopwatch.elapsed_ms() < 300_000,
                "the move does not end"
            );
        }
        counter.stop();
        converge(world).await;
        assert!(
            received(world)
                .iter()
                .all(|bytes| *bytes < SHARD_BYTES * 12 / 10)
        );
    });
}

#[test]
fn a_copy_to_slow_disks_ends_and_no_request_fails() {
    with_shard(1, async |world, owners| {
        world.cluster.network().set_usual(LinkQuality::default());
        (0..3).for_each(|machine| world.cluster.slow_disk(machine, 4_000));
        let counter = Counter::start(world).await;
        let began_ms = world.stopwatch.elapsed_ms();
        grow(world, owners[0]).await;
        while world.cluster.node(owners[0]).moving().unwrap() > 0 {
            world.env.sleep(Duration::from_secs(1)).await;
            assert!(
                world.stopwatch.elapsed_ms() < began_ms + 300_000,
                "the move does not end"
            );
        }
        assert!(
            world.stopwatch.elapsed_ms() > began_ms + 30_000,
            "the disks are not slow"
        );
        counter.stop();
        converge(world).await;
        assert!(
            received(world)
                .iter()
                .all(|bytes| *bytes < SHARD_BYTES * 12 / 10)
        );
    });
}

#[test]
fn a_copy_continues_after_restarts() {
    with_shard(1, async |world, owners| {
        grow(world, owners[0]).await;
        for machine in [0, 1, 2, 0] {
            world.env.sleep(Duration::from_secs(4)).await;
            restart(world, machine).await;
        }
        converge(world).await;
        let bytes = received(world);
        assert!(
            bytes.iter().all(|bytes| *bytes < SHARD_BYTES * 12 / 10),
            "{bytes:?}"
        );
    });
}

/// Lets the last owner miss a change of every key, and starts it again.
async fn fall_behind(world: &World, owners: &[u32]) {
    world.cluster.apply(&Fault::Kill { node: owners[2] });
    for number in 0..KEYS {
        jobs(world, owners[0])
            .put(key(number), vec![2; VALUE_BYTES])
            .await
            .unwrap();
    }
    world.cluster.start(owners[2]).await.unwrap();
}

#[test]
fn a_catch_up_that_commits_wait_for_ends() {
    with_shard(3, async |world, owners| {
        fall_behind(world, &owners).await;
        world.cluster.apply(&Fault::Kill { node: owners[0] });
        received(world);
        let began_ms = world.stopwatch.elapsed_ms();
        while jobs(world, owners[1]).put("{j}x", "1").await.is_err() {
            assert!(
                world.stopwatch.elapsed_ms() < began_ms + 60_000,
                "the shard stays down"
            );
        }
        assert!(received(world)[owners[2] as usize] < SHARD_BYTES * 12 / 10);
    });
}

#[test]
fn a_move_waits_for_a_new_owner_whose_link_is_busy_with_one_large_value() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        let cluster = &world.cluster;
        cluster.start_all().await.unwrap();
        let node = cluster.node(0);
        create(&node, "jobs", 2).await;
        jobs(&world, 0).put(key(0), vec![1; 4 << 20]).await.unwrap();
        cluster.network().set_usual(LinkQuality {
            delay_per_mb: Duration::from_secs(10),
            ..LinkQuality::default()
        });
        let changes = ringkeep_ring::BucketChanges {
            n: Some(Replicas::Count(3)),
            ..Default::default()
        };
        node.alter_bucket("jobs", changes).await.unwrap();
        let deadline = world.env.deadline(Duration::from_secs(600));
        while node.topology().unwrap().move_plan().is_moving() {
            assert!(!deadline.passed());
            world.env.sleep(Duration::from_millis(100)).await;
        }
        for machine in 0..3 {
            let page = cluster.engine(machine).unwrap().scan(
                &[STRONG],
                &[STRONG + 1],
                usize::MAX,
                usize::MAX,
            );
            assert!(
                page.unwrap()
                    .items
                    .iter()
                    .any(|(_, record)| record.len() > 4 << 20),
                "m{machine}"
            );
        }
    });
}

#[test]
fn a_catch_up_ends_although_writers_are_faster_than_its_link() {
    const LARGE_KEYS: usize = 200;
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        let cluster = &world.cluster;
        cluster.start_all().await.unwrap();
        create(&cluster.node(0), "jobs", 3).await;
        let [leader, _, slow] = owners(&cluster.node(0), "jobs", "{j}").try_into().unwrap();
        let jobs = jobs(&world, leader);
        let value = bytes::Bytes::from(vec![1; 100_000]);
        jobs.put(key(0), "1").await.unwrap();
        world.settle().await;
        cluster.apply(&Fault::Kill { node: slow });
        for number in 0..LARGE_KEYS {
            jobs.put(key(number), value.clone()).await.unwrap();
        }
        let link = LinkQuality {
            delay_per_mb: Duration::from_millis(100),
            ..LinkQuality::default()
        };
        cluster
            .network()
            .set_link(&format!("m{leader}"), &format!("m{slow}"), link);
        cluster.start(slow).await.unwrap();
        let copied = || {
            let engine = cluster.engine(slow).unwrap();
            let page = engine.scan(&[STRONG], &[STRONG + 1], usize::MAX, usize::MAX);
            let items = page.unwrap().items;
            items.iter().filter(|(key, _)| key[15] == RECORDS).count()
        };
        // From here on, the keys that it already has are more than one message.
        while copied() < LARGE_KEYS / 2 {
            world.env.sleep(Duration::from_millis(10)).await;
        }
        let mut writes = 0;
        while copied() < LARGE_KEYS {
            assert!(writes < 3 * LARGE_KEYS, "it has {} keys", copied());
            let number = writes % (LARGE_KEYS / 2);
            jobs.put(key(number), value.clone()).await.unwrap();
            world.env.sleep(Duration::from_millis(2)).await;
            writes += 1;
        }
        converge(&world).await;
    });
}

#[test]
fn no_member_is_healthy_while_a_replica_catches_up() {
    with_shard(3, async |world, owners| {
        fall_behind(world, &owners).await;
        let is_behind = || {
            stored(world, owners[2], RECORDS)
                .last()
                .unwrap()
                .1
                .ends_with(&[1])
        };
        let began_ms = world.stopwatch.elapsed_ms();
        while is_behind() {
            for machine in 0..3 {
                assert!(!is_healthy(world, machine).await, "m{machine}");
            }
            world.env.sleep(Duration::from_millis(100)).await;
        }
        assert!(world.stopwatch.elapsed_ms() > began_ms + 10_000);
        world.env.sleep(Duration::from_secs(5)).await;
        for machine in 0..3 {
            assert!(is_healthy(world, machine).await, "m{machine}");
        }
    });
}

#[test]
fn a_restarted_node_gets_its_shards_back_and_no_request_fails() {
    with_shard(3, async |world, owners| {
        for number in 0..200 {
            jobs(world, 0).put(format!("k{number}"), "1").await.unwrap();
        }
        let led = || {
            [0, 1, 2].map(|machine| world.cluster.node(machine).metrics()["shards_led"].to_string())
        };
        let before = led();
        world.cluster.apply(&Fault::Kill { node: owners[0] });
        world.env.sleep(Duration::from_secs(20)).await;
        let counter = Counter::start(world).await;
        world.cluster.start(owners[0]).await.unwrap();
        world.env.sleep(Duration::from_secs(30)).await;
        counter.stop();
        assert_eq!(led(), before);
    });
}

#[test]
fn a_leader_is_not_healthy_while_a_follower_lags() {
    with_shard(3, async |world, owners| {
        let (leader, quick) = (format!("m{}", owners[0]), format!("m{}", owners[1]));
        world
            .cluster
            .network()
            .set_link(&leader, &quick, LinkQuality::default());
        for number in 0..100 {
            jobs(world, owners[0])
                .put(key(number), vec![2; 100_000])
                .await
                .unwrap();
        }
        assert!(!is_healthy(world, owners[0]).await);
        world.env.sleep(Duration::from_secs(16)).await;
        assert!(
            !is_healthy(world, owners[0]).await,
            "less than 4 MiB are left"
        );
        converge(world).await;
        assert!(is_healthy(world, owners[0]).await);
    });
}

#[test]
fn reads_and_deletes_work_if_all_disks_fill_up_before_a_commit() {
    with_shard(3, async |world, owners| {
        world.cluster.fill(owners[1], true);
        world.cluster.fill(owners[2], true);
        let jobs = jobs(world, owners[0]);
        jobs.put(key(999_999), "2")
            .timeout(Duration::from_millis(100))
            .await
            .unwrap_err();
        world.cluster.fill(owners[0], true);
        world.env.sleep(Duration::from_secs(5)).await;
        assert!(jobs.get(key(1)).await.unwrap().is_some());
        jobs.delete(key(1)).await.unwrap();
    });
}

#[test]
fn a_deleted_key_leaves_the_index_by_time() {
    with_shard(3, async |world, owners| {
        let entries = |machine| {
            let engine = world.cluster.engine(machine).unwrap();
            engine
                .scan(&[EXPIRIES], &[EXPIRIES + 1], usize::MAX, usize::MAX)
                .unwrap()
                .items
                .len()
        };
        jobs(world, owners[0])
            .put(key(0), "1")
            .ttl(Duration::from_secs(86_400))
            .await
            .unwrap();
        world.settle().await;
        assert_eq!([0, 1, 2].map(entries), [1; 3]);
        jobs(world, owners[0]).delete(key(0)).await.unwrap();
        world.settle().await;
        assert_eq!([0, 1, 2].map(entries), [0; 3]);
    });
}

#[test]
fn a_full_replica_is_offered_few_pages() {
    with_shard(3, async |world, owners| {
        let (leader, full) = (owners[0], owners[2]);
        world.cluster.network().set_usual(LinkQuality::default());
        world.cluster.apply(&Fault::Kill { node: full });
        for number in 0..KEYS {
            jobs(world, leader)
                .put(key(number), vec![2; VALUE_BYTES])
                .await
                .unwrap();
        }
        world.cluster.apply(&Fault::Restart { node: full });
        world.cluster.apply(&Fault::Fill {
            node: full,
            full: true,
        });
        world.env.sleep(Duration::from_secs(20)).await;
        received(world);
        world.env.sleep(Duration::from_secs(20)).await;
        let bytes = received(world)[full as usize];
        assert!((1..SHARD_BYTES).contains(&bytes), "{bytes}");
    });
}

#[test]
fn scans_wait_only_once_for_a_member_that_hangs() {
    with_shard(3, async |world, owners| {
        world.cluster.network().set_usual(LinkQuality::default());
        world.cluster.apply(&Fault::Pause { node: owners[0] });
        let db = jobs(world, owners[1]);
        let options = ringkeep::ScanOptions::default;
        let _first = db.scan(options()).next().await;
        let began_ms = world.stopwatch.elapsed_ms();
        let mut scan = db.scan(options());
        let mut count = 0;
        while scan.next().await.unwrap().is_some() {
            count += 1;
        }
        assert_eq!(count, KEYS);
        assert!(world.stopwatch.elapsed_ms() - began_ms < 1_000);
    });
}
