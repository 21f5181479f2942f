//! Tests that records share messages and writes to the log, and that their number is bounded.

use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::Consistency;
use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::scenes::play;
use ringkeep_storage::Engine;
use ringkeep_wire::Kind;

fn pairs(count: usize) -> impl Iterator<Item = (String, &'static str)> {
    (0..count).map(|number| (format!("key{number}"), "value"))
}

/// The number of batches that a machine has written to its log.
fn log_writes(world: &World, machine: u32) -> u64 {
    world.cluster.engine(machine).unwrap().stats().applied.0
}

#[test]
fn a_coordinator_stores_concurrent_puts_together() {
    play(Plan::new(1, 3, Durability::Interval), async |world| {
        let bucket = world.cluster.node(0).bucket("sets");
        // The first writes also create the copies.
        assert!(bucket.put_many(pairs(400)).await.iter().all(Result::is_ok));
        let before = log_writes(world, 0);
        assert!(bucket.put_many(pairs(400)).await.iter().all(Result::is_ok));
        let writes = log_writes(world, 0) - before;
        assert!(writes < 100, "{writes} writes for 400 puts");
    });
}

#[test]
fn concurrent_puts_fail_over_when_the_disk_of_their_coordinator_breaks() {
    play(Plan::new(1, 3, Durability::Interval), async |world| {
        let bucket = world.cluster.outside(7).await.unwrap().store.bucket("sets");
        assert!(bucket.put_many(pairs(400)).await.iter().all(Result::is_ok));
        world.cluster.break_disk(0, true);
        for stored in bucket.put_many(pairs(400)).await {
            stored.unwrap();
        }
    });
}

#[test]
fn a_member_that_was_down_receives_its_records_in_batches() {
    play(Plan::new(1, 3, Durability::Interval), async |world| {
        world.cluster.apply(&Fault::Kill { node: 1 });
        let stored = world
            .cluster
            .node(0)
            .bucket("sets")
            .put_many(pairs(5_000))
            .await;
        assert!(stored.iter().all(Result::is_ok));
        world.cluster.network().record();
        world.cluster.start(1).await.unwrap();
        world.settle().await;
        let log = world.cluster.network().take_log();
        let count = |kind| log.iter().filter(|frame| frame.kind == kind).count();
        let batches = count(Kind::Ingest);
        assert_eq!(count(Kind::Apply), 0);
        assert!((1..250).contains(&batches), "{batches} messages");
        let bucket = world.cluster.node(1).bucket("sets");
        for (key, value) in pairs(5_000) {
            assert_eq!(
                bucket
                    .get(key)
                    .consistency(Consistency::One)
                    .await
                    .unwrap()
                    .unwrap(),
                value
            );
        }
    });
}

#[test]
fn small_appends_to_a_large_value_do_not_pile_up_at_a_leader_without_followers() {
    World::run(Plan::new(1, 3, Durability::Interval), async |world| {
        world.cluster.start_all().await.unwrap();
        let settings = BucketSettings {
            kind: ringkeep_ring::Kind::Strong,
            ..BucketSettings::named("large", Replicas::Count(3))
        };
        world.cluster.node(0).create_bucket(settings).await.unwrap();
        let bucket = |machine| world.cluster.node(machine).bucket("large");
        bucket(0).put("key", vec![7; 1 << 20]).await.unwrap();
        world.env.sleep(Duration::from_secs(2)).await;
        for (one, other) in [("m0", "m1"), ("m0", "m2"), ("m1", "m2")] {
            world.cluster.network().cut_both(one, other);
        }
        let all_writes = || {
            (0..3)
                .map(|machine| log_writes(&world, machine))
                .sum::<u64>()
        };
        let before = all_writes();
        let appends = (0..600).map(|number| {
            bucket(number % 3)
                .strong()
                .append("key", "x")
                .timeout(Duration::from_millis(100))
                .into_future()
        });
        assert!(join_all(appends).await.iter().all(Result::is_err));
        let writes = all_writes() - before;
        assert!((5..50).contains(&writes), "{writes} of 200 records");
    });
}
