//! Tests of tombstone garbage collection: deleted and expired keys disappear from all disks, clocks become
//! short, and nothing comes back, even if a member was down or a message was late.

use std::time::Duration;

use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::history::{Key, Space};
use ringkeep_simulation::scenes::{self, LONG, held, key_where, log, play, shows, write};
use ringkeep_simulation::workload::Action;

/// Short, so that garbage collection runs soon.
const LIFE_MS: u64 = 2_000;

fn plan(nodes: u32) -> Plan {
    Plan {
        record_age_max_ms: LIFE_MS,
        ..Plan::new(1, nodes, Durability::Sync)
    }
}

fn metric(world: &World, machine: u32, name: &str) -> f64 {
    world
        .cluster
        .node(machine)
        .metrics()
        .get(name)
        .copied()
        .expect("the metric exists")
}

#[test]
fn a_deleted_key_vanishes_from_every_engine_and_can_be_written_again() {
    play(plan(3), async |world| {
        for space in [Space::Siblings, Space::Registers] {
            let key = Key { space, number: 0 };
            write(world, 0, Action::PutBlind(key)).await;
            write(world, 1, Action::DeleteBlind(key)).await;
            assert_eq!(held(world, key).len(), 3, "every owner has a tombstone");
            world.env.sleep(LONG).await;
            assert_eq!(held(world, key), [], "{}", log(world));
            shows(world, 2, key, 0).await;
            write(world, 2, Action::PutBlind(key)).await;
            shows(world, 0, key, 1).await;
        }
        let removed: f64 = (0..3)
            .map(|machine| metric(world, machine, "tombstone_gc_removed"))
            .sum();
        assert!((removed - 2.0).abs() < 0.1, "{removed} removed");
    });
}

#[test]
fn tombstones_are_kept_while_an_owner_is_down() {
    play(plan(3), async |world| {
        let key = key_where(world, Space::Siblings, |owners| owners[0] != 2);
        write(world, 0, Action::PutBlind(key)).await;
        world.cluster.apply(&Fault::Kill { node: 2 });
        world.env.sleep(Duration::from_secs(5)).await;
        write(world, 0, Action::DeleteBlind(key)).await;
        world.env.sleep(LONG).await;
        assert_eq!(held(world, key).len(), 2, "{}", log(world));
        let first = owners_alive(world, key);
        assert!((metric(world, first, "tombstone_gc_waits_for") - 1.0).abs() < 0.1);
        let status = world.cluster.node(first).status().await.unwrap();
        assert!(
            status
                .notes
                .iter()
                .any(|note| note.contains("deleted keys")),
            "{:?}",
            status.notes
        );
        world.cluster.apply(&Fault::Restart { node: 2 });
        world.settle().await;
        shows(world, 2, key, 0).await;
        world.env.sleep(LONG).await;
        assert_eq!(held(world, key), [], "{}", log(world));
        shows(world, 2, key, 0).await;
        for machine in 0..3 {
            assert!(metric(world, machine, "tombstone_gc_waits_for") < 0.1);
        }
    });
}

/// Returns the machine that reports it is waiting for machine 2.
fn owners_alive(world: &World, key: Key) -> u32 {
    let waits = |machine: &u32| metric(world, *machine, "tombstone_gc_waits_for") > 0.5;
    [0, 1]
        .into_iter()
        .find(waits)
        .unwrap_or_else(|| panic!("{key} was collected without waiting for m2\n{}", log(world)))
}

#[test]
fn tombstones_are_kept_while_a_fallback_holds_the_key() {
    play(plan(5), async |world| {
        let (key, meanwhile) = scenes::stranded_fallback(world).await;
        assert_eq!(meanwhile, 4, "{}", log(world));
        assert_eq!(held(world, key), [], "{}", log(world));
        world.settle().await;
        shows(world, 0, key, 0).await;
    });
}

#[test]
fn a_record_that_is_late_by_less_than_its_life_does_not_come_back() {
    play(plan(3), async |world| {
        let key = scenes::late_record(world).await;
        assert_eq!(held(world, key), [], "{}", log(world));
        shows(world, 2, key, 0).await;
    });
}

#[test]
fn a_collection_that_only_some_owners_ran_is_undone_and_repeated() {
    play(plan(3), async |world| {
        let key = key_where(world, Space::Siblings, |owners| {
            owners[0] == 0 && owners[1] == 1
        });
        write(world, 0, Action::PutBlind(key)).await;
        write(world, 0, Action::DeleteBlind(key)).await;
        while metric(world, 0, "tombstone_gc_pending") < 0.5 {
            world.env.sleep(Duration::from_millis(10)).await;
        }
        // All owners have confirmed. The last one does not receive the command to collect.
        world.cluster.apply(&Fault::Cut { from: 0, to: 2 });
        while held(world, key).len() == 3 {
            world.env.sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(
            held(world, key)
                .iter()
                .map(|(machine, _)| *machine)
                .collect::<Vec<_>>(),
            [0, 2]
        );
        world.env.sleep(Duration::from_secs(10)).await;
        assert_eq!(
            held(world, key).len(),
            3,
            "the owner that still had the record sends it to the others\n{}",
            log(world)
        );
        world.cluster.apply(&Fault::Heal);
        world.env.sleep(LONG).await;
        assert_eq!(held(world, key), [], "{}", log(world));
        world.settle().await;
    });
}

#[test]
fn tombstones_are_kept_if_an_owner_fails_after_it_has_confirmed() {
    // Longer than failure detection takes.
    play(
        Plan {
            record_age_max_ms: 5_000,
            ..plan(3)
        },
        async |world| {
            let key = key_where(world, Space::Siblings, |owners| {
                owners[0] == 0 && owners[1] == 1
            });
            write(world, 0, Action::PutBlind(key)).await;
            write(world, 0, Action::DeleteBlind(key)).await;
            while metric(world, 0, "tombstone_gc_pending") < 0.5 {
                world.env.sleep(Duration::from_millis(10)).await;
            }
            world.cluster.apply(&Fault::Kill { node: 2 });
            for _ in 0..1_000 {
                world.env.sleep(Duration::from_millis(10)).await;
                assert_eq!(held(world, key).len(), 2, "{}", log(world));
            }
            world.cluster.apply(&Fault::Restart { node: 2 });
            world.settle().await;
            world.env.sleep(LONG).await;
            assert_eq!(held(world, key), [], "{}", log(world));
        },
    );
}

#[test]
fn buckets_that_come_and_go_keep_nothing_from_being_collected() {
    play(plan(3), async |world| {
        let key = Key {
            space: Space::Siblings,
            number: 0,
        };
        write(world, 0, Action::PutBlind(key)).await;
        write(world, 0, Action::DeleteBlind(key)).await;
        // Every bucket creates an epoch. The time between two epochs is shorter than the delay before a
        // collection.
        for number in 0..90 {
            let settings = BucketSettings::eventual(format!("passing{number}"), Replicas::Count(3));
            world.cluster.node(0).create_bucket(settings).await.unwrap();
            world.env.sleep(Duration::from_millis(LIFE_MS / 3)).await;
        }
        assert_eq!(held(world, key), [], "{}", log(world));
    });
}

#[test]
fn an_expired_value_vanishes_although_an_owners_clock_is_behind() {
    play(plan(3), async |world| {
        world.cluster.apply(&Fault::Skew {
            node: 2,
            ahead_ms: -30_000,
        });
        let key = Key {
            space: Space::Expiring,
            number: 0,
        };
        write(world, 0, Action::PutBlind(key)).await;
        world.env.sleep(LONG * 3).await;
        assert_eq!(held(world, key), [], "{}", log(world));
    });
}

#[test]
fn version_vectors_are_truncated_to_eight_entries() {
    // Prevents garbage collection during the writes.
    play(
        Plan {
            record_age_max_ms: 1_800_000,
            ..plan(3)
        },
        async |world| {
            let key = Key {
                space: Space::Registers,
                number: 0,
            };
            let mut longest = 0;
            for _ in 0..34 {
                for machine in 0..3 {
                    write(world, machine, Action::PutBlind(key)).await;
                }
                longest = held(world, key)
                    .iter()
                    .map(|(_, record)| record.clock.len())
                    .max()
                    .unwrap()
                    .max(longest);
                // Each power failure gives a copy a new copy number.
                for node in 0..3 {
                    world.cluster.apply(&Fault::Crash { node, random: 0 });
                }
                for node in 0..3 {
                    world.cluster.apply(&Fault::Restart { node });
                }
                world.settle().await;
            }
            assert!(longest > 100, "the clock grew to {longest} entries");
            world.env.sleep(Duration::from_secs(2 * 3_600)).await;
            let clocks: Vec<usize> = held(world, key)
                .iter()
                .map(|(_, record)| record.clock.len())
                .collect();
            assert!(
                clocks.len() == 3 && clocks.iter().all(|entries| *entries <= 8),
                "{clocks:?}"
            );
            shows(world, 0, key, 1).await;
        },
    );
}
