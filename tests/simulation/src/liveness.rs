//! Checks that strong buckets stay available. A seed draws a few partial partitions and quick reboots, one
//! after the other. During each, a key must work within five seconds if one of its owners reaches a majority.
//! If the links of several nodes fail at once, a request may wait for several in turn, so it has ten seconds.
//! After each, every replica must get its vote back without any request, and every key must work.

use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ringkeep::{BucketSettings, Kind, Replicas, Result, Store};
use ringkeep_base::settings::Durability;

use crate::World;
use crate::checkers::Violation;
use crate::cluster::{Cluster, Plan, host};
use crate::faults::Fault;

/// The promise that holds during a partition.
pub const WORKS: &str = "a key works if one of its owners reaches a majority";
/// The promise that holds after all faults.
pub const VOTES: &str = "every replica gets its vote back";

const BUCKET: &str = "strong";
const KEYS: u32 = 24;
const ROUNDS: usize = 3;
const WORKS_MS_MAX: u64 = 5_000;
const SEVERAL_MS_MAX: u64 = 10_000;
const VOTES_MS_MAX: u64 = 10_000;

/// Runs a seed on this thread, in simulated time. Returns the broken promises, and the log.
///
/// # Panics
/// If the cluster does not come up.
#[must_use]
pub fn run(seed: u64) -> (Vec<Violation>, Vec<String>) {
    let durability = if seed % 3 == 2 {
        Durability::Sync
    } else {
        Durability::Interval
    };
    World::run(
        Plan::new(seed, if seed.is_multiple_of(2) { 3 } else { 5 }, durability),
        async |world| {
            let mut random = SmallRng::seed_from_u64(seed ^ 0x11fe_11fe_11fe_11fe);
            let client = start(&world).await.expect("no fault is active");
            let mut violations = Vec::new();
            for _ in 0..ROUNDS {
                violations.extend(round(&world, &client, &mut random).await);
            }
            (violations, world.recorder.book().log)
        },
    )
}

/// Starts the cluster with some keys, and returns a client outside it.
async fn start(world: &World) -> Result<Store> {
    world.cluster.start_all().await?;
    let client = world.cluster.outside(0).await?.store;
    let settings = BucketSettings {
        kind: Kind::Strong,
        ..BucketSettings::named(BUCKET, Replicas::Count(3))
    };
    client.create_bucket(settings).await?;
    for key in 0..KEYS {
        client.bucket(BUCKET).put(key.to_string(), "v").await?;
    }
    world.settle().await;
    world.cluster.apply(&Fault::Links {
        delay_ms: 1,
        jitter_ms: 2,
        lost_per_million: 0,
        reorder: false,
    });
    Ok(client)
}

async fn round(world: &World, client: &Store, random: &mut SmallRng) -> Vec<Violation> {
    let World {
        cluster,
        env,
        recorder,
        plan,
        ..
    } = world;
    let mut violations = Vec::new();
    let (faults, within_ms) = draw(random, plan.nodes);
    for fault in &faults {
        recorder.note(&format!("fault {fault:?}"));
        cluster.apply(fault);
    }
    // The client outside reaches all machines. It is the caller after the last machine.
    let outside = plan.nodes;
    if !matches!(faults.last(), Some(Fault::Restart { .. })) {
        env.sleep(Duration::from_millis(random.random_range(0..3) * 1_500))
            .await;
        let calls = (0..6).map(|_| {
            (
                random.random_range(0..=outside),
                random.random_range(0..KEYS),
            )
        });
        let calls = calls.filter(|(caller, key)| must_work(cluster, client, *caller, *key));
        let calls = calls.map(|(caller, key)| write(world, client, caller, key, within_ms));
        let failed = join_all(calls).await.into_iter().flatten();
        violations.extend(failed.map(|found| Violation {
            promise: WORKS,
            found,
        }));
    }
    recorder.note("heal");
    cluster.apply(&Fault::Heal);
    violations.extend(votes_return(world).await);
    let calls = (0..KEYS).map(|key| write(world, client, outside, key, WORKS_MS_MAX));
    let failed = join_all(calls).await.into_iter().flatten();
    violations.extend(failed.map(|found| Violation {
        promise: "a healed cluster answers",
        found,
    }));
    // The nodes notice that the others are back.
    env.sleep(Duration::from_secs(5)).await;
    violations
}

/// Draws faults that happen at once. Also returns the time within which keys must work.
fn draw(random: &mut SmallRng, nodes: u32) -> (Vec<Fault>, u64) {
    let node = random.random_range(0..nodes);
    let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    let links = links.filter(|(from, to)| from != to);
    let block = |(from, to)| Fault::BlockDials { from, to };
    let cannot_dial = links.clone().filter(|(from, _)| *from == node).map(block);
    let next = (node + 1) % nodes;
    match random.random_range(0..8) {
        // The machine is back before the others notice.
        0 => (
            vec![
                Fault::Crash {
                    node,
                    random: random.random(),
                },
                Fault::Restart { node },
            ],
            WORKS_MS_MAX,
        ),
        1 => (cannot_dial.collect(), WORKS_MS_MAX),
        2 => (
            links.filter(|(_, to)| *to == node).map(block).collect(),
            WORKS_MS_MAX,
        ),
        3 => (
            vec![Fault::OneWay {
                node,
                hears: random.random(),
            }],
            WORKS_MS_MAX,
        ),
        4 => (
            vec![Fault::Cut {
                from: node,
                to: next,
            }],
            WORKS_MS_MAX,
        ),
        // The owner that reaches a majority may lack batches that only the blocked one has.
        5 => (
            cannot_dial.chain([Fault::Isolate { node: next }]).collect(),
            SEVERAL_MS_MAX,
        ),
        _ => {
            let fault = |(from, to)| match random.random_range(0..10) {
                0 => Some(Fault::Cut { from, to }),
                1 | 2 => Some(block((from, to))),
                _ => None,
            };
            (links.filter_map(fault).collect(), SEVERAL_MS_MAX)
        }
    }
}

/// Whether one of a key's three owners reaches another, and the caller can get to the leader. A request is
/// forwarded only once.
fn must_work(cluster: &Cluster, client: &Store, caller: u32, key: u32) -> bool {
    let topology = client.topology().expect("the client has written keys");
    let bucket = topology
        .bucket_named(BUCKET)
        .expect("the client has created the bucket");
    let owners = topology
        .replica_set(
            topology.partition_of(bucket.id, key.to_string().as_bytes()),
            bucket,
        )
        .present();
    let owners = || owners.iter().map(|owner| owner.0 - 1);
    let reaches = |from: u32, to: u32| cluster.network().reaches(&host(from), &host(to));
    let reached = |from: u32| owners().filter(|owner| reaches(from, *owner)).count();
    owners().any(|owner| match reached(owner) {
        3 => reaches(caller, owner),
        2 => caller == owner || reached(caller) == 3,
        _ => false,
    })
}

/// Writes a key as an application does, which repeats a call after an error. Returns the last error if the key
/// does not work in time.
async fn write(
    world: &World,
    client: &Store,
    caller: u32,
    key: u32,
    within_ms: u64,
) -> Option<String> {
    let node = (caller < world.plan.nodes).then(|| world.cluster.node(caller));
    let bucket = node
        .as_ref()
        .map_or(client, |node| node.store())
        .bucket(BUCKET);
    let deadline = world.env.deadline(Duration::from_millis(within_ms));
    let mut last = String::new();
    while !deadline.passed() {
        let timeout = deadline
            .remaining()
            .clamp(Duration::from_millis(1), Duration::from_secs(5));
        let error = bucket
            .put(key.to_string(), "w")
            .timeout(timeout)
            .await
            .err()?;
        last = format!("key {key} at m{caller}, within {within_ms} ms: {error}");
        world.recorder.note(&last);
        world.env.sleep(Duration::from_millis(50)).await;
    }
    Some(last)
}

/// Waits until all machines run, and no replica lacks its vote. Call it after the faults, and before any request.
pub(crate) async fn votes_return(world: &World) -> Option<Violation> {
    let World {
        cluster,
        env,
        stopwatch,
        ..
    } = world;
    let has_votes = |machine: &u32| {
        let node = cluster.live(*machine);
        node.is_some_and(|node| node.metrics().get("problem_replicas_missing") == Some(&0.0))
    };
    let began_ms = stopwatch.elapsed_ms();
    loop {
        env.sleep(Duration::from_millis(500)).await;
        let machine = cluster.numbers().find(|machine| !has_votes(machine))?;
        if stopwatch.elapsed_ms() > began_ms + VOTES_MS_MAX {
            return Some(Violation {
                promise: VOTES,
                found: format!("m{machine} misses a replica"),
            });
        }
    }
}
