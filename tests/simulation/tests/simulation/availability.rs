//! Strong buckets stay available in partial partitions and after quick reboots. Repeated requests and reads from
//! one replica keep their promises meanwhile. `RINGKEEP_SEEDS`, `RINGKEEP_SEED_FIRST` and `RINGKEEP_SEED` work as
//! for the other seeds.

use std::time::Duration;

use ringkeep::{Consistency, ErrorKind};
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::liveness::{VOTES, WORKS, run};

use super::planted::is_caught;
use super::seeds::{number, on_all_threads, seeds};
use super::strong::{create, key_of};

#[test]
fn keys_work_and_votes_return_under_partial_partitions_and_reboots() {
    if let Some(seed) = number("RINGKEEP_SEED") {
        let (violations, log) = run(seed);
        log.iter().for_each(|line| println!("{line}"));
        assert_eq!(violations, []);
        return;
    }
    let failure = |seed| {
        run(seed)
            .0
            .first()
            .map(|found| format!("seed {seed}: {found}"))
    };
    let failures: Vec<_> = on_all_threads(seeds(20, 100), failure)
        .into_iter()
        .flatten()
        .collect();
    assert!(
        failures.is_empty(),
        "{} seeds failed\n{}",
        failures.len(),
        failures.join("\n")
    );
}

#[test]
fn random_faults_reveal_planted_losses_of_availability() {
    for (bug, promise) in [
        (Bug::CutOffOwnersLead, WORKS),
        (Bug::DoubtedReplicasWait, VOTES),
    ] {
        is_caught(bug, |seed| {
            run(seed).0.iter().any(|found| found.promise == promise)
        });
    }
}

/// Runs a scene on three machines with the strong bucket `jobs`. It gets a key that machine 0 leads.
fn play<T>(seed: u64, durability: Durability, scene: impl AsyncFnOnce(&World, String) -> T) -> T {
    World::run(Plan::new(seed, 3, durability), async |world| {
        world.cluster.start_all().await.unwrap();
        let node = world.cluster.node(0);
        let key = key_of(&node, &create(&node, "jobs", 3).await, 0);
        scene(&world, key).await
    })
}

async fn read_one(world: &World, machine: u32, key: &str) -> Result<Option<String>, ErrorKind> {
    let found = world
        .cluster
        .node(machine)
        .bucket("jobs")
        .get(key.to_owned())
        .consistency(Consistency::One);
    let found = found
        .timeout(Duration::from_secs(10))
        .await
        .map_err(|error| error.kind())?;
    Ok(found.map(|value| String::from_utf8_lossy(&value).into_owned()))
}

async fn restart(world: &World, node: u32) {
    world.cluster.apply(&Fault::Kill { node });
    world.cluster.apply(&Fault::Restart { node });
    world.env.sleep(Duration::from_secs(3)).await;
}

/// The leader is cut off. It changes one key and deletes another, but cannot commit that.
#[test]
fn a_read_from_one_replica_returns_only_committed_values() {
    is_caught(Bug::StaleReadsUncommitted, |seed| {
        play(seed, Durability::Sync, async |world, tag| {
            let jobs = world.cluster.node(0).bucket("jobs");
            let keys = ["changed", "deleted", "kept"].map(|name| format!("{{{tag}}}{name}"));
            for key in &keys {
                jobs.put(key.clone(), "old").await.unwrap();
            }
            world.settle().await;
            world.cluster.apply(&Fault::Isolate { node: 0 });
            let short = Duration::from_millis(100);
            assert!(
                jobs.put(keys[0].clone(), "new")
                    .timeout(short)
                    .await
                    .unwrap_err()
                    .maybe_applied()
            );
            assert!(
                jobs.delete(keys[1].clone())
                    .timeout(short)
                    .await
                    .unwrap_err()
                    .maybe_applied()
            );
            let mut shows_uncommitted = false;
            for _ in 0..2 {
                for key in &keys[..2] {
                    shows_uncommitted |= read_one(world, 0, key).await.is_ok();
                }
                assert_eq!(
                    read_one(world, 0, &keys[2]).await.unwrap().as_deref(),
                    Some("old")
                );
                assert_eq!(
                    read_one(world, 0, &format!("{{{tag}}}absent")).await,
                    Ok(None)
                );
                restart(world, 0).await;
            }
            shows_uncommitted
        })
    });
}

/// The leader can send its batch, but gets no answer.
#[test]
fn a_replica_that_cannot_tell_what_is_committed_asks_another_owner() {
    play(1, Durability::Sync, async |world, key| {
        let jobs = world.cluster.node(0).bucket("jobs");
        jobs.put(key.clone(), "old").await.unwrap();
        world.settle().await;
        world.cluster.apply(&Fault::Isolate { node: 2 });
        world.cluster.apply(&Fault::Cut { from: 1, to: 0 });
        jobs.put(key.clone(), "new")
            .timeout(Duration::from_millis(100))
            .await
            .unwrap_err();
        assert!(
            read_one(world, 1, &key).await.is_err(),
            "the follower has only the new value"
        );
        world.cluster.network().heal("m1", "m0");
        assert_eq!(
            read_one(world, 1, &key).await.unwrap().as_deref(),
            Some("new")
        );
        assert_eq!(
            read_one(world, 2, &key).await.unwrap().as_deref(),
            Some("old")
        );
    });
}

/// All owners have forgotten the outcomes of the first writes: by a restart, or because these have ended. The
/// leader stops answering just as a client sends its first write, or its first for minutes.
#[test]
fn a_new_or_idle_client_can_repeat_its_first_write() {
    for is_new in [true, false] {
        is_caught(Bug::FirstWriteHasNoTime, |seed| {
            play(seed, Durability::Sync, async |world, key| {
                let World { cluster, env, .. } = world;
                let idle = cluster.outside(7).await.unwrap().store;
                idle.bucket("jobs").get(key.clone()).await.unwrap();
                for _ in 0..200 {
                    cluster
                        .node(0)
                        .bucket("jobs")
                        .strong()
                        .incr(key.clone(), 1)
                        .await
                        .unwrap();
                }
                let client = if is_new {
                    for node in cluster.numbers() {
                        restart(world, node).await;
                    }
                    cluster.outside(8).await.unwrap().store
                } else {
                    env.sleep(Duration::from_secs(130)).await;
                    idle
                };
                client.status().await.unwrap();
                cluster.apply(&Fault::Pause { node: 0 });
                // The library repeats the write at the other owners.
                let counted = client
                    .bucket("jobs")
                    .strong()
                    .incr(key, 1)
                    .timeout(Duration::from_secs(15))
                    .await;
                counted.ok() != Some(201)
            })
        });
    }
}

/// A rebooted machine has no vote while the owner that may have more is down.
#[test]
fn every_member_reports_a_replica_without_a_vote() {
    play(2, Durability::Interval, async |world, key| {
        let World { cluster, env, .. } = world;
        cluster.node(0).bucket("jobs").put(key, "v").await.unwrap();
        world.settle().await;
        for to in [0, 1] {
            cluster.apply(&Fault::BlockDials { from: 2, to });
        }
        cluster.apply(&Fault::Crash { node: 2, random: 0 });
        cluster.apply(&Fault::Restart { node: 2 });
        env.sleep(Duration::from_secs(5)).await;
        for machine in cluster.numbers() {
            let status = cluster.node(machine).status().await.unwrap();
            let is_told = status
                .notes
                .iter()
                .any(|note| note.contains("lack a complete replica"));
            assert!(
                is_told && status.health != "healthy",
                "m{machine}: {status:?}"
            );
        }
    });
}

#[test]
fn an_unavailable_status_names_a_remedy_even_if_no_member_is_missing() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        world.cluster.start(1).await.unwrap();
        let alone = world.cluster.node(1);
        let status = alone.status().await.unwrap();
        assert!(status.notes[0].contains("Check its seeds"), "{status:?}");
        let refused = alone.repair(None).await.unwrap_err();
        assert!(refused.message().contains("Check its seeds"), "{refused}");
        assert!(!refused.maybe_applied());
        world.cluster.start(0).await.unwrap();
        world.env.sleep(Duration::from_secs(10)).await;
        let demanding = ringkeep::BucketSettings {
            w: ringkeep_ring::Level::Count(3),
            ..ringkeep::BucketSettings::eventual("demanding", ringkeep::Replicas::Count(3))
        };
        alone.create_bucket(demanding).await.unwrap();
        let status = alone.status().await.unwrap();
        assert_eq!(status.health, "unavailable");
        assert!(
            status.notes[0].contains("add members or lower it"),
            "{status:?}"
        );
    });
}

#[test]
fn a_scan_names_the_leader_that_its_member_cannot_reach() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        world.cluster.start_all().await.unwrap();
        let jobs = create(&world.cluster.node(0), "jobs", 3).await;
        super::strong::put_all(&jobs).await;
        world.cluster.network().cut_both("m0", "m1");
        for _ in 0..3 {
            let error = jobs
                .count(ringkeep::ScanOptions::default())
                .await
                .unwrap_err();
            assert!(
                error.retryable() && error.message().contains("cannot reach n2"),
                "{error}"
            );
        }
    });
}

#[test]
fn every_member_reports_one_that_can_open_no_connections() {
    play(2, Durability::Sync, async |world, key| {
        let World { cluster, env, .. } = world;
        cluster.node(0).bucket("jobs").put(key, "v").await.unwrap();
        world.settle().await;
        for to in [0, 1] {
            cluster.apply(&Fault::BlockDials { from: 2, to });
        }
        cluster.apply(&Fault::Kill { node: 2 });
        cluster.apply(&Fault::Restart { node: 2 });
        env.sleep(Duration::from_secs(20)).await;
        for machine in cluster.numbers() {
            let status = cluster.node(machine).status().await.unwrap();
            let is_told = status
                .notes
                .iter()
                .any(|note| note.contains("cannot be reached"));
            assert!(
                is_told && status.health != "healthy",
                "m{machine}: {status:?}"
            );
        }
    });
}

/// Two of three machines have lost their disks, and the third one is down. All have the same list of seeds.
#[test]
fn replacements_wait_for_their_cluster_instead_of_creating_one() {
    let tune = |settings: &mut ringkeep::Settings| {
        if !settings.create {
            settings.seeds = (0..3).map(|machine| format!("m{machine}:7400")).collect();
        }
    };
    World::run(
        Plan {
            tune,
            ..Plan::new(3, 3, Durability::Sync)
        },
        async |world| {
            let World { cluster, env, .. } = world;
            cluster.start_all().await.unwrap();
            cluster.apply(&Fault::Kill { node: 0 });
            [1, 2]
                .into_iter()
                .for_each(|node| cluster.apply(&Fault::Wipe { node }));
            [1, 2]
                .into_iter()
                .for_each(|node| cluster.apply(&Fault::Replace { node }));
            env.sleep(Duration::from_secs(30)).await;
            assert!(
                [1, 2]
                    .into_iter()
                    .all(|machine| cluster.node(machine).topology().is_none())
            );
        },
    );
}
