//! Tests of clusters with so many members that most of them are not neighbours.

use std::time::Duration;

use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::{Scale, World, run, scenes};
use ringkeep_wire::Kind;
use ringkeep_wire::control::encode_topology;

use super::seeds::{on_all_threads, seeds};

const NODES: u32 = 40;

/// Creates a bucket. Returns the machines that do not know it after this time.
async fn lacking(world: &World, name: &str, after: Duration) -> Vec<u32> {
    let bucket = BucketSettings::eventual(name, Replicas::Count(3));
    world.cluster.node(0).create_bucket(bucket).await.unwrap();
    world.env.sleep(after).await;
    let lacks = |machine: &u32| {
        world
            .cluster
            .node(*machine)
            .topology()
            .unwrap()
            .bucket_named(name)
            .is_none()
    };
    (0..NODES).filter(lacks).collect()
}

#[test]
fn a_new_topology_reaches_all_members_at_once_and_passes_those_that_hang() {
    scenes::play(Plan::new(1, NODES, Durability::Interval), async |world| {
        // Gossip could not spread it in so short a time.
        assert_eq!(
            lacking(world, "first", Duration::from_millis(50)).await,
            [0; 0]
        );
        // Pause every second member except the voters. Some of them have to pass the topology on.
        let topology = world.cluster.node(0).topology().unwrap();
        let votes = |machine| {
            topology.voters.contains(
                &topology
                    .member_with_id(&world.cluster.node(machine).id())
                    .unwrap()
                    .number,
            )
        };
        let paused: Vec<u32> = (1..NODES)
            .step_by(2)
            .filter(|machine| !votes(*machine))
            .collect();
        paused
            .iter()
            .for_each(|node| world.cluster.apply(&Fault::Pause { node: *node }));
        assert_eq!(
            lacking(world, "second", Duration::from_secs(3)).await,
            paused
        );
    });
}

#[test]
fn members_receive_a_patch_unless_they_lack_the_previous_topology() {
    scenes::play(Plan::new(1, NODES, Durability::Interval), async |world| {
        let network = world.cluster.network();
        let soon = Duration::from_millis(50);
        let whole = encode_topology(&world.cluster.node(0).topology().unwrap()).len();
        let large_frames = || {
            let frames = network
                .take_log()
                .into_iter()
                .filter(|frame| frame.to == "m39" && frame.arrived);
            frames
                .filter(|frame| frame.bytes > whole * 3 / 4)
                .map(|frame| frame.kind)
                .collect::<Vec<_>>()
        };
        network.record();
        assert_eq!(lacking(world, "first", soon).await, [0; 0]);
        assert_eq!(large_frames(), []);
        // This member cannot store the second topology.
        world.cluster.break_disk(39, true);
        lacking(world, "second", soon).await;
        world.cluster.break_disk(39, false);
        network.record();
        assert_eq!(lacking(world, "third", soon).await, [0; 0]);
        assert_eq!(large_frames(), [Kind::ControlRequest]);
    });
}

#[test]
fn a_large_cluster_keeps_its_promises() {
    // One run costs as much as 50 of a small cluster.
    let small = seeds(50, 300);
    let seeds = small.start..small.start + (small.end - small.start).div_ceil(50);
    let failures = on_all_threads(seeds, |seed| {
        run(
            seed,
            Scale {
                nodes: 24,
                ..Scale::default()
            },
        )
        .failure()
    });
    let failures: Vec<String> = failures.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
