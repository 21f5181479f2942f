//! Tests `recover` after a network split, when an operator mistakes the other side for dead. The two sides
//! always merge into one cluster with all acknowledged writes.

use std::collections::BTreeMap;
use std::time::Duration;

use ringkeep::{ErrorKind, Node};
use ringkeep_base::Epoch;
use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketChanges, BucketSettings, Replicas};
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;

const KEYS: u32 = 40;

fn node(world: &World, machine: u32) -> Node {
    world.cluster.node(machine)
}

fn epochs(world: &World) -> Vec<Epoch> {
    let topology = |machine| {
        node(world, machine)
            .topology()
            .expect("the node is a member")
    };
    world
        .cluster
        .numbers()
        .map(|machine| topology(machine).epoch)
        .collect()
}

/// Writes through a machine and records the acknowledged values.
async fn write(world: &World, machine: u32, acked: &mut BTreeMap<String, String>) {
    let kv = node(world, machine).default_bucket();
    // Uses new keys each time, because a failed write may have been applied.
    let mut count = 0;
    let began = world.stopwatch.elapsed_ms();
    for number in 0..KEYS {
        let key = format!("m{machine}:{began}:{number}");
        let value = format!("value {number}");
        if kv
            .put(key.clone(), value.clone())
            .timeout(Duration::from_secs(1))
            .await
            .is_ok()
        {
            acked.insert(key, value);
            count += 1;
        }
    }
    assert!(count > 0, "m{machine} has acknowledged no write");
}

/// Heals the cluster and checks that all members agree on one epoch and that no acknowledged write is lost.
async fn is_one(world: &World, acked: &BTreeMap<String, String>) {
    world.cluster.apply(&Fault::Heal);
    world.env.sleep(Duration::from_secs(10)).await;
    world.settle().await;
    let epochs = epochs(world);
    assert!(
        epochs
            .iter()
            .all(|epoch| Some(epoch) == epochs.first() && epoch.era > 0),
        "{epochs:?}"
    );
    for (key, value) in acked {
        let found = node(world, 4)
            .default_bucket()
            .get(key.clone())
            .await
            .expect("all members are up");
        assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key}");
    }
}

#[test]
fn two_that_recover_on_both_sides_of_a_split_end_as_one_cluster() {
    World::run(Plan::new(1, 5, Durability::Sync), async |world| {
        world.start().await.expect("no fault is active");
        let mut acked = BTreeMap::new();
        write(&world, 0, &mut acked).await;
        world.cluster.apply(&Fault::Split {
            groups: vec![0, 0, 1, 1, 2],
        });
        world.env.sleep(Duration::from_secs(20)).await;
        for (machine, name) in [(0, "one"), (2, "two")] {
            node(&world, machine)
                .recover()
                .await
                .expect("three voters cannot be reached");
            let settings = BucketSettings::eventual(name, Replicas::Count(1));
            node(&world, machine)
                .create_bucket(settings)
                .await
                .expect("the new voters agree");
            write(&world, machine, &mut acked).await;
        }
        let both = epochs(&world);
        assert!(both[0].era != both[2].era && both[4].era == 0, "{both:?}");
        is_one(&world, &acked).await;
        let buckets = node(&world, 0).buckets().expect("the node is a member");
        let names: Vec<_> = buckets.iter().map(|bucket| bucket.name.as_str()).collect();
        assert!(
            names.contains(&"two") && !names.contains(&"one"),
            "{names:?}"
        );
    });
}

#[test]
fn writes_of_a_discarded_majority_are_merged() {
    World::run(Plan::new(2, 5, Durability::Sync), async |world| {
        world.start().await.expect("no fault is active");
        let mut acked = BTreeMap::new();
        write(&world, 0, &mut acked).await;
        world.cluster.apply(&Fault::Split {
            groups: vec![0, 0, 1, 1, 1],
        });
        world.env.sleep(Duration::from_secs(20)).await;
        let refused = node(&world, 2)
            .recover()
            .await
            .expect_err("three of five voters are a majority");
        assert_eq!(refused.kind(), ErrorKind::InvalidArgument, "{refused}");
        // The larger side moves partitions without the knowledge of the new era.
        let one = BucketChanges {
            n: Some(Replicas::Count(1)),
            ..BucketChanges::default()
        };
        node(&world, 2)
            .alter_bucket("default", one)
            .await
            .expect("a majority agrees");
        world.env.sleep(Duration::from_secs(20)).await;
        write(&world, 3, &mut acked).await;
        node(&world, 0)
            .recover()
            .await
            .expect("three voters cannot be reached");
        write(&world, 1, &mut acked).await;
        is_one(&world, &acked).await;
    });
}

/// Eras exist in every protocol version, so members of all versions can follow a recovery.
#[test]
fn a_ring_in_the_middle_of_an_upgrade_is_rebuilt_too() {
    World::run(Plan::new(3, 5, Durability::Sync), async |world| {
        [0, 2]
            .into_iter()
            .for_each(|machine| world.cluster.install(machine, 1));
        world.start().await.expect("no fault is active");
        let mut acked = BTreeMap::new();
        write(&world, 0, &mut acked).await;
        world.cluster.apply(&Fault::Split {
            groups: vec![0, 0, 1, 1, 1],
        });
        world.env.sleep(Duration::from_secs(20)).await;
        node(&world, 1)
            .recover()
            .await
            .expect("three voters cannot be reached");
        write(&world, 0, &mut acked).await;
        is_one(&world, &acked).await;
    });
}
