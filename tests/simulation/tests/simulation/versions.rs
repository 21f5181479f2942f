//! Tests of rolling upgrades under load. The cluster uses the new version once every member supports it.
//! Until then, members can be downgraded.

use std::time::Duration;

use ringkeep::ErrorKind;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::checkers::check;
use ringkeep_simulation::client::Client;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::workload::{Shape, Workload};

use super::seeds::seeds;

const OLD: u8 = 1;
/// Stands for the next release. It differs only in its number.
const NEW: u8 = 2;
const NODES: u32 = 5;

/// The version in use according to each running node.
fn in_use(world: &World) -> Vec<u8> {
    let running = world
        .cluster
        .numbers()
        .filter_map(|machine| world.cluster.live(machine));
    running
        .filter_map(|node| Some(node.topology()?.version))
        .collect()
}

async fn pause(world: &World) {
    world.env.sleep(Duration::from_secs(5)).await;
}

/// Restarts a machine with a program that supports another version.
async fn replace(world: &World, machine: u32, version: u8) -> Result<(), ErrorKind> {
    world
        .recorder
        .note(&format!("m{machine} gets a program of version {version}"));
    world.cluster.apply(&Fault::Kill { node: machine });
    world.env.sleep(Duration::from_millis(500)).await;
    world.cluster.install(machine, version);
    let started = world
        .cluster
        .start(machine)
        .await
        .map_err(|error| error.kind());
    pause(world).await;
    started
}

fn work(world: &World, until_ms: u64) {
    for number in 0..NODES + 2 {
        let client = Client::new(number, world.cluster.clone(), world.recorder.clone());
        let workload = Workload::new(
            world.plan.seed,
            number,
            Shape {
                keys: 4,
                pause_ms_max: 100,
            },
        );
        let stopwatch = world.stopwatch.clone();
        world.env.spawn(client.work(
            world.env.clone(),
            workload,
            stopwatch,
            until_ms,
            number >= NODES,
        ));
    }
}

fn upgraded(seed: u64) {
    World::run(
        Plan::new(seed, NODES, Durability::Interval),
        async |world| {
            world
                .cluster
                .numbers()
                .for_each(|machine| world.cluster.install(machine, OLD));
            world.start().await.expect("no fault is active");
            work(&world, world.stopwatch.elapsed_ms() + 50_000);
            for machine in 0..NODES - 1 {
                replace(&world, machine, NEW)
                    .await
                    .expect("both versions run in one ring");
            }
            replace(&world, 1, OLD)
                .await
                .expect("the later version is not in use yet");
            world.cluster.apply(&Fault::Kill { node: 1 });
            replace(&world, NODES - 1, NEW)
                .await
                .expect("both versions run in one ring");
            assert_eq!(
                in_use(&world),
                [OLD; 4],
                "an absent member may not support the new version"
            );
            replace(&world, 1, NEW)
                .await
                .expect("both versions run in one ring");
            assert_eq!(
                in_use(&world),
                [NEW; 5],
                "every member supports the new version"
            );
            assert_eq!(
                replace(&world, 2, OLD).await,
                Err(ErrorKind::VersionMismatch),
                "a downgrade is impossible"
            );
            replace(&world, 2, NEW)
                .await
                .expect("the disk is unchanged");
            pause(&world).await;
            world.settle().await;
            let history = world.recorder.book().history;
            let broken = check(&history);
            assert!(broken.is_empty(), "seed {seed}: {broken:?}");
            let operations = history.operations();
            let served = operations
                .iter()
                .filter(|one| one.acked() || one.shown().is_some())
                .count();
            assert!(
                served * 10 > operations.len() * 9,
                "seed {seed}: {served} of {}",
                operations.len()
            );
        },
    );
}

#[test]
fn a_ring_is_upgraded_member_by_member_under_load_and_one_is_put_back() {
    seeds(1, 6).for_each(upgraded);
}

/// The member was downgraded while it was isolated. Meanwhile the others started to use the new version,
/// which it supported according to the topology.
#[test]
fn a_member_that_is_downgraded_too_late_stops_with_a_clear_error() {
    World::run(Plan::new(1, 3, Durability::Interval), async |world| {
        (1..3).for_each(|machine| world.cluster.install(machine, NEW));
        world.start().await.expect("no fault is active");
        world.cluster.apply(&Fault::Isolate { node: 2 });
        replace(&world, 2, OLD)
            .await
            .expect("the isolated member does not know the new version");
        replace(&world, 0, NEW)
            .await
            .expect("both versions run in one ring");
        assert_eq!(in_use(&world), [NEW, NEW, OLD]);
        world.cluster.apply(&Fault::Heal);
        pause(&world).await;
        let node = world.cluster.node(2);
        let error = node
            .default_bucket()
            .get("key")
            .await
            .expect_err("the node must stop");
        assert_eq!(error.kind(), ErrorKind::VersionMismatch, "{error}");
        assert!(
            error
                .message()
                .contains("the cluster uses version 2, this node can use 1 to 1"),
            "{error}"
        );
    });
}

#[test]
fn a_node_without_the_current_version_cannot_join() {
    World::run(Plan::new(1, 3, Durability::Interval), async |world| {
        for machine in 0..2 {
            world.cluster.install(machine, NEW);
            world
                .cluster
                .start(machine)
                .await
                .expect("no fault is active");
            pause(&world).await;
        }
        let join = async |version| {
            world.cluster.install(2, version);
            world
                .cluster
                .start(2)
                .await
                .expect("a node opens before it joins");
            let node = world.cluster.node(2);
            node.ready(Some(Duration::from_secs(30)))
                .await
                .map_err(|error| error.kind())
        };
        assert_eq!(join(OLD).await, Err(ErrorKind::VersionMismatch));
        assert_eq!(
            in_use(&world),
            [NEW; 2],
            "the members keep the current version"
        );
        world.cluster.apply(&Fault::Kill { node: 2 });
        pause(&world).await;
        assert_eq!(join(NEW).await, Ok(()));
    });
}
