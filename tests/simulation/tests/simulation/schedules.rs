//! Regression tests: short schedules that once broke a promise.

use std::time::Duration;

use ringkeep::{BucketChanges, Replicas, ScanOptions};
use ringkeep_base::settings::Durability;
use ringkeep_ring::BucketSettings;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::history::{Key, Outcome, Space};
use ringkeep_simulation::run::converged;
use ringkeep_simulation::scenes::{
    LONG, act, begin, delete_at_an_owner_without_the_value, deletes_by_an_old_context, held,
    key_where, play, shows, start_cluster, write,
};
use ringkeep_simulation::workload::Action;

use super::strong::{create, owners};

fn plan(durability: Durability) -> Plan {
    Plan::new(1, 3, durability)
}

async fn ms(world: &World, ms: u64) {
    world.env.sleep(Duration::from_millis(ms)).await;
}

#[test]
fn a_receipt_replaces_only_what_its_writer_has_seen() {
    play(plan(Durability::Sync), async |world| {
        let carts = || world.cluster.node(0).bucket("siblings");
        carts().put("cart", "ada").await.unwrap();
        // Bob has never read the key.
        let receipt = carts().put("cart", "bob").await.unwrap();
        assert_eq!(carts().read("cart").await.unwrap().siblings().len(), 2);
        carts()
            .put("cart", "bob again")
            .context(receipt.context())
            .await
            .unwrap();
        let left = carts().read("cart").await.unwrap();
        let left: Vec<_> = left
            .siblings()
            .iter()
            .map(|value| value.bytes.clone())
            .collect();
        assert!(
            left.iter().any(|value| &value[..] == b"ada"),
            "an acknowledged value was lost, although no write had read it: {left:?}"
        );
    });
}

#[test]
fn a_slow_clock_shortens_no_life() {
    World::run(plan(Durability::Sync), async |world| {
        world.cluster.apply(&Fault::Skew {
            node: 0,
            ahead_ms: -600_000,
        });
        start_cluster(&world).await;
        ms(&world, 10_000).await;
        let bucket = |machine| world.cluster.node(machine).bucket("registers");
        bucket(0)
            .put("session", "x")
            .ttl(Duration::from_secs(300))
            .await
            .unwrap();
        let there = [0, 1, 2].map(bucket);
        for (machine, bucket) in there.into_iter().enumerate() {
            let got = bucket.get("session").await.unwrap();
            assert!(
                got.is_some(),
                "m{machine} lacks a value that was just acknowledged, with a TTL of five minutes"
            );
        }
    });
}

#[test]
fn deletes_are_collected_though_clocks_were_once_ahead() {
    let plan = Plan {
        record_age_max_ms: 2_000,
        ..plan(Durability::Sync)
    };
    World::run(plan, async |world| {
        for node in world.cluster.numbers() {
            world.cluster.apply(&Fault::Skew {
                node,
                ahead_ms: 86_400_000,
            });
        }
        start_cluster(&world).await;
        // NTP corrects the clocks.
        for node in world.cluster.numbers() {
            world.cluster.apply(&Fault::Skew { node, ahead_ms: 0 });
        }
        ms(&world, 10_000).await;
        let key = Key {
            space: Space::Registers,
            number: 0,
        };
        act(&world, 0, Action::PutBlind(key)).await;
        write(&world, 0, Action::DeleteBlind(key)).await;
        world.env.sleep(LONG * 10).await;
        assert_eq!(
            held(&world, key).len(),
            0,
            "the deleted value is present after ten minutes"
        );
    });
}

#[test]
fn a_value_returned_by_a_quorum_read_survives_a_power_failure() {
    play(plan(Durability::Sync), async |world| {
        let key = Key {
            space: Space::Siblings,
            number: 0,
        };
        // Simulates the duration of an fsync on a real disk.
        world.cluster.slow_syncs(30);
        begin(world, 10, 0, Action::PutBlind(key));
        ms(world, 5).await;
        let read = async || {
            let read = act(world, 1, Action::Read(key)).await;
            assert!(matches!(read, Outcome::Shown { .. }), "{read:?}");
        };
        read().await;
        for node in world.cluster.numbers() {
            world.cluster.apply(&Fault::Crash { node, random: 0 });
        }
        world.cluster.slow_syncs(0);
        for node in world.cluster.numbers() {
            world.cluster.apply(&Fault::Restart { node });
        }
        world.settle().await;
        read().await;
    });
}

#[test]
fn two_of_three_serve_after_a_loss_of_power_everywhere() {
    play(plan(Durability::Sync), async |world| {
        let key = Key {
            space: Space::Siblings,
            number: 0,
        };
        act(world, 0, Action::PutBlind(key)).await;
        for node in world.cluster.numbers() {
            world.cluster.apply(&Fault::Crash { node, random: 0 });
        }
        for node in [0, 1] {
            world.cluster.apply(&Fault::Restart { node });
        }
        world.env.sleep(LONG * 10).await;
        let read = act(world, 0, Action::Read(key)).await;
        assert!(matches!(read, Outcome::Shown { .. }), "{read:?}");
    });
}

#[test]
fn a_blind_delete_deletes_what_was_acked_before_it() {
    play(plan(Durability::Sync), async |world| {
        let key = delete_at_an_owner_without_the_value(world).await;
        shows(world, 2, key, 0).await;
    });
}

#[test]
fn a_node_with_a_full_disk_starts_and_serves_reads() {
    play(plan(Durability::Sync), async |world| {
        let key = Key {
            space: Space::Siblings,
            number: 0,
        };
        act(world, 0, Action::PutBlind(key)).await;
        for node in [0, 1] {
            world.cluster.fill(node, true);
        }
        ms(world, 1_000).await;
        let read = act(world, 0, Action::Read(key)).await;
        assert!(matches!(read, Outcome::Shown { .. }), "{read:?}");
        for node in [0, 1] {
            world.cluster.apply(&Fault::Kill { node });
            world.cluster.apply(&Fault::Restart { node });
        }
        ms(world, 60_000).await;
        assert!(
            world.cluster.live(0).is_some(),
            "the node does not start: {}",
            world.cluster.unsettled()
        );
    });
}

#[test]
fn a_node_with_a_broken_disk_hands_its_writes_to_another_owner() {
    play(plan(Durability::Sync), async |world| {
        let carts = || world.cluster.node(0).bucket("siblings");
        carts().put("k", "before").await.unwrap();
        world.cluster.break_disk(0, true);
        for number in 0..20 {
            let key = format!("k{number}");
            carts()
                .put(key.clone(), "v")
                .await
                .unwrap_or_else(|error| panic!("{key}: {error}"));
            assert!(carts().get(key).await.unwrap().is_some());
        }
    });
}

#[test]
fn no_request_of_a_client_fails_when_a_disk_refuses_the_buffer_of_the_log() {
    play(plan(Durability::Interval), async |world| {
        let client = world.cluster.outside(7).await.unwrap();
        let carts = client.store.bucket("siblings");
        let keys = || (0..30).map(|number| format!("k{number}"));
        for key in keys() {
            carts.put(key, "before").await.unwrap();
        }
        world.cluster.break_disk(0, true);
        for key in keys() {
            carts.put(key.clone(), "after").await.unwrap();
            carts.read(key).await.unwrap();
        }
    });
}

#[test]
fn a_leader_whose_disk_breaks_while_it_is_idle_gives_up_its_shards() {
    play(plan(Durability::Interval), async |world| {
        let sound = world.cluster.node(2);
        create(&sound, "jobs", 3).await;
        let keys = || (0..40).map(|number| format!("k{number}"));
        for key in keys() {
            sound.bucket("jobs").put(key, "old").await.unwrap();
        }
        world.cluster.break_disk(0, true);
        ms(world, 60_000).await;
        for key in keys() {
            sound.bucket("jobs").put(key, "new").await.unwrap();
        }
        let client = world.cluster.outside(7).await.unwrap();
        let later = BucketSettings::named("later", Replicas::Count(3));
        client.store.create_bucket(later).await.unwrap();
    });
}

#[test]
fn a_node_with_a_broken_disk_serves_buckets_that_change_later() {
    World::run(Plan::new(5, 5, Durability::Interval), async |world| {
        let World { cluster, env, .. } = &world;
        world.start().await.unwrap();
        let (broken, sound) = (cluster.node(0), cluster.node(4));
        create(&sound, "jobs", 3).await;
        let keys = || (0..40).map(|number| format!("k{number}"));
        for key in keys() {
            sound.bucket("jobs").put(key.clone(), "old").await.unwrap();
            sound.bucket("registers").put(key, "old").await.unwrap();
        }
        cluster.break_disk(0, true);
        for name in ["jobs", "registers"] {
            let changes = BucketChanges {
                n: Some(Replicas::Count(4)),
                ..BucketChanges::default()
            };
            sound.alter_bucket(name, changes).await.unwrap();
        }
        create(&sound, "later", 3).await;
        env.sleep(Duration::from_secs(10)).await;
        for (name, before) in [
            ("jobs", Some("old")),
            ("registers", Some("old")),
            ("later", None),
        ] {
            let bucket = broken.bucket(name);
            for key in keys() {
                let found = bucket
                    .get(key.clone())
                    .await
                    .unwrap_or_else(|error| panic!("{name}: {error}"));
                assert_eq!(
                    found.as_deref(),
                    before.map(str::as_bytes),
                    "{key} in {name}"
                );
                bucket
                    .put(key.clone(), "new")
                    .await
                    .unwrap_or_else(|error| panic!("{name}: {error}"));
                assert_eq!(
                    sound.bucket(name).get(key).await.unwrap().as_deref(),
                    Some(&b"new"[..])
                );
            }
            let mut scan = bucket.scan(ScanOptions::default());
            let mut scanned = 0;
            while scan
                .next()
                .await
                .unwrap_or_else(|error| panic!("{name}: {error}"))
                .is_some()
            {
                scanned += 1;
            }
            assert_eq!(scanned, keys().count(), "{name}");
        }
    });
}

#[test]
fn a_node_whose_disk_breaks_during_a_write_reads_from_other_owners() {
    play(plan(Durability::Sync), async |world| {
        let key = key_where(world, Space::Siblings, |owners| owners == [0, 1, 2]);
        // The disk breaks before the write is on it.
        world.cluster.slow_syncs(30);
        begin(world, 10, 1, Action::PutBlind(key));
        ms(world, 10).await;
        world.cluster.break_disk(0, true);
        ms(world, 1_000).await;
        shows(world, 0, key, 1).await;
        let scanned = act(world, 0, Action::Scan(key.space, key.number + 1)).await;
        assert!(
            matches!(&scanned, Outcome::Shown { siblings, .. } if siblings.len() == 1),
            "{scanned:?}"
        );
    });
}

#[test]
fn a_disk_that_hangs_delays_no_write_that_other_owners_store() {
    play(plan(Durability::Sync), async |world| {
        let carts = |machine| world.cluster.node(machine).bucket("siblings");
        world.cluster.hang_disk(0, true);
        // Long enough for the clock's lease to run out, which only the disk can extend.
        for number in 0..100 {
            let put = carts(0)
                .put(format!("k{number}"), "v")
                .timeout(Duration::from_millis(100));
            put.await
                .unwrap_or_else(|error| panic!("k{number}: {error}"));
            ms(world, 200).await;
        }
        assert!(carts(0).get("k99").await.unwrap().is_some());
        for machine in [0, 1] {
            let problems = world.cluster.node(machine).status().await.unwrap().notes;
            assert!(
                problems
                    .iter()
                    .any(|problem| problem.contains("does not answer")),
                "{problems:?}"
            );
        }
        world.cluster.hang_disk(0, false);
        ms(world, 2_000).await;
        carts(0).put("k", "v").w(3).await.unwrap();
        let problems = world.cluster.node(0).status().await.unwrap().notes;
        assert_eq!(problems, Vec::<String>::new());
    });
}

#[test]
fn a_leader_whose_disk_hangs_delays_no_write_and_is_replaced() {
    World::run(Plan::new(13, 3, Durability::Sync), async |world| {
        let World { cluster, env, .. } = world;
        cluster.start_all().await.unwrap();
        let jobs = create(&cluster.node(0), "jobs", 3).await;
        jobs.put("{j}a", "0").await.unwrap();
        let leader = owners(&cluster.node(0), "jobs", "{j}")[0];
        let jobs = cluster.node(leader).bucket("jobs");
        cluster.hang_disk(leader, true);
        // Long enough for the clock's lease to run out, which only the disk can extend.
        for number in 0..100 {
            let put = jobs
                .put("{j}a", number.to_string())
                .timeout(Duration::from_millis(500));
            put.await
                .unwrap_or_else(|error| panic!("{number}: {error}"));
            env.sleep(Duration::from_millis(200)).await;
        }
        cluster.apply(&Fault::Crash {
            node: leader,
            random: 0,
        });
        let other = cluster.node((leader + 1) % 3).bucket("jobs");
        assert_eq!(
            other.get("{j}a").await.unwrap().as_deref(),
            Some(&b"99"[..])
        );
    });
}

#[test]
fn a_lone_node_repeats_the_end_of_a_recovery_that_its_disk_refused() {
    World::run(Plan::new(1, 1, Durability::Interval), async |world| {
        start_cluster(&world).await;
        world.cluster.refuse_recoveries(0, 100);
        world.cluster.apply(&Fault::Crash { node: 0, random: 0 });
        world.cluster.apply(&Fault::Restart { node: 0 });
        ms(&world, 30_000).await;
        let problems = world.cluster.node(0).status().await.unwrap().notes;
        assert_eq!(problems, Vec::<String>::new());
        shows(
            &world,
            0,
            Key {
                space: Space::Siblings,
                number: 0,
            },
            0,
        )
        .await;
    });
}

#[test]
fn expired_siblings_do_not_pile_up() {
    play(plan(Durability::Sync), async |world| {
        let key = Key {
            space: Space::Siblings,
            number: 0,
        };
        let presence = || world.cluster.node(0).bucket("siblings");
        for beat in 0..3_000_u32 {
            presence()
                .put("k0", format!("beat {beat}"))
                .ttl(Duration::from_secs(1))
                .await
                .unwrap();
            ms(world, 250).await;
        }
        let (_, record) = held(world, key).remove(0);
        assert!(
            record.siblings.len() < 200,
            "{} siblings are stored for 5 live values",
            record.siblings.len()
        );
    });
}

#[test]
fn deletes_by_an_old_context_do_not_pile_up() {
    play(plan(Durability::Sync), async |world| {
        let key = deletes_by_an_old_context(world).await;
        let stored = held(world, key)
            .iter()
            .map(|(_, record)| record.siblings.len())
            .max()
            .unwrap();
        assert!(stored < 10, "{stored} siblings");
    });
}

#[test]
fn quorum_scans_do_not_go_back() {
    play(plan(Durability::Sync), async |world| {
        let key = key_where(world, Space::Siblings, |owners| owners == [0, 1, 2]);
        world.cluster.apply(&Fault::Isolate { node: 0 });
        begin(world, 10, 0, Action::PutBlind(key));
        ms(world, 1).await;
        world.cluster.apply(&Fault::Heal);
        let scan = async |machine| {
            let store = world.cluster.node(machine);
            let mut scan = store
                .bucket("siblings")
                .scan(ringkeep::ScanOptions::default());
            let mut keys = 0;
            while scan.next().await.unwrap().is_some() {
                keys += 1;
            }
            keys
        };
        let one = scan(0).await;
        world.cluster.apply(&Fault::Isolate { node: 0 });
        let two = scan(1).await;
        assert!(
            one <= two,
            "a later scan returned {two} keys instead of {one}"
        );
    });
}

/// A restarted node begins at the end of its clock's lease, and the others adopt that time.
#[test]
fn a_node_that_is_killed_after_a_pause_lets_no_value_expire_early() {
    play(plan(Durability::Sync), async |world| {
        let values = || world.cluster.node(0).bucket("expiring");
        world.cluster.apply(&Fault::Pause { node: 1 });
        ms(world, 25_000).await;
        world.cluster.apply(&Fault::Resume { node: 1 });
        ms(world, 500).await;
        values()
            .put("k", "v")
            .ttl(Duration::from_secs(30))
            .await
            .unwrap();
        world.cluster.apply(&Fault::Kill { node: 1 });
        world.cluster.apply(&Fault::Restart { node: 1 });
        ms(world, 3_000).await;
        assert!(values().get("k").r(3).await.unwrap().is_some());
    });
}

/// Found by seed 5588. The coordinator loses a write and its hints. Its copy counts again before it meets the only
/// owner that has the write.
#[test]
fn a_write_that_a_copy_gets_back_after_its_recovery_reaches_all_owners() {
    play(Plan::new(1, 5, Durability::Interval), async |world| {
        let World { cluster, .. } = world;
        let wide = BucketSettings::eventual("wide", Replicas::Count(5));
        cluster.node(0).create_bucket(wide).await.unwrap();
        world.settle().await;
        cluster.apply(&Fault::Split {
            groups: vec![0, 1, 0, 1, 0],
        });
        cluster
            .node(1)
            .bucket("wide")
            .put("key", "value")
            .w(2)
            .await
            .unwrap();
        cluster.apply(&Fault::Crash { node: 1, random: 0 });
        cluster.apply(&Fault::Heal);
        cluster.apply(&Fault::Isolate { node: 3 });
        cluster.apply(&Fault::Restart { node: 1 });
        ms(world, 5_000).await;
        cluster.apply(&Fault::Heal);
        world.settle().await;
        assert_eq!(converged(cluster), []);
    });
}
