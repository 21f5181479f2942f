//! Tests of rolling upgrades under load. The cluster uses the new version once every member has supported it for
//! a while, or on command. Until then, members can be downgraded.

use std::time::Duration;

use ringkeep::ErrorKind;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::checkers::check;
use ringkeep_simulation::client::Client;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::next_release::{NEW, OLD};
use ringkeep_simulation::workload::{Shape, Workload};

use super::seeds::seeds;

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

async fn wait(world: &World, seconds: u64) {
    world.env.sleep(Duration::from_secs(seconds)).await;
}

async fn finish_upgrade(world: &World) -> Result<(), ErrorKind> {
    let finished = world.cluster.node(0).finish_upgrade().await;
    finished.map_err(|error| error.kind())?;
    pause(world).await;
    Ok(())
}

async fn assert_note(world: &World, text: &str) {
    let status = world.cluster.node(0).status().await;
    let notes = status.expect("the node runs").notes;
    assert!(notes.iter().any(|note| note.contains(text)), "{notes:?}");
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
            work(&world, world.stopwatch.elapsed_ms() + 70_000);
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
            assert_eq!(
                finish_upgrade(&world).await,
                Err(ErrorKind::VersionMismatch)
            );
            replace(&world, 1, NEW)
                .await
                .expect("both versions run in one ring");
            assert_eq!(in_use(&world), [OLD; 5], "the upgrade is not finished");
            for version in [OLD, NEW] {
                replace(&world, 3, version)
                    .await
                    .expect("the later version is not in use yet");
            }
            assert_eq!(finish_upgrade(&world).await, Ok(()));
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
        assert_eq!(finish_upgrade(&world).await, Ok(()));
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
        assert_eq!(finish_upgrade(&world).await, Ok(()));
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

#[test]
fn an_upgrade_finishes_once_all_members_have_run_it_for_the_whole_wait() {
    let plan = Plan {
        tune: |settings| settings.finish_upgrade_after_ms = 120_000,
        ..Plan::new(1, 3, Durability::Interval)
    };
    World::run(plan, async |world| {
        (1..3).for_each(|machine| world.cluster.install(machine, NEW));
        world.start().await.expect("no fault is active");
        for version in [NEW, OLD, NEW] {
            replace(&world, 0, version)
                .await
                .expect("the later version is not in use yet");
            wait(&world, 75).await;
            assert_eq!(in_use(&world), [OLD; 3], "a rollback restarts the wait");
            let note = if version == NEW {
                "version 2 is pending"
            } else {
                "version 1 stays in use until these are upgraded"
            };
            assert_note(&world, note).await;
        }
        world.cluster.apply(&Fault::Kill { node: 2 });
        wait(&world, 120).await;
        assert_eq!(in_use(&world), [OLD; 2], "a member is down");
        world.cluster.start(2).await.expect("no fault is active");
        wait(&world, 90).await;
        assert_eq!(in_use(&world), [NEW; 3], "the earlier time still counts");
    });
}

#[test]
fn wrong_clocks_do_not_finish_an_upgrade() {
    World::run(Plan::new(1, 3, Durability::Interval), async |world| {
        (0..3).for_each(|machine| world.cluster.install(machine, NEW));
        world.start().await.expect("no fault is active");
        let ahead_ms = 30 * 86_400_000;
        (0..3).for_each(|node| world.cluster.apply(&Fault::Skew { node, ahead_ms }));
        wait(&world, 30).await;
        assert_eq!(in_use(&world), [OLD; 3]);
    });
}

#[test]
fn a_setting_holds_an_upgrade_until_the_command() {
    let plan = Plan {
        tune: |settings| settings.finish_upgrade_after_ms = 0,
        ..Plan::new(1, 3, Durability::Interval)
    };
    World::run(plan, async |world| {
        (0..3).for_each(|machine| world.cluster.install(machine, NEW));
        world.start().await.expect("no fault is active");
        wait(&world, 60).await;
        assert_eq!(in_use(&world), [OLD; 3]);
        assert_note(&world, "rolled back until you run").await;
        assert_eq!(finish_upgrade(&world).await, Ok(()));
        assert_eq!(in_use(&world), [NEW; 3]);
    });
}
