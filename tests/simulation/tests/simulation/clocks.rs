//! Values expire by the clock and locks by elapsed time, also across restarts, elections and steps of clocks.

use std::time::Duration;

use ringkeep::{Bucket, ErrorKind, Lock};
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;

use super::planted::is_caught;
use super::strong::{create, key_of, put_all};

const HOUR_MS: i64 = 3_600_000;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Plays a scene with a client's handles of a strong and an eventual bucket.
fn play<T>(nodes: u32, scene: impl AsyncFnOnce(&World, Bucket, Bucket) -> T) -> T {
    World::run(Plan::new(21, nodes, Durability::Sync), async |world| {
        world.cluster.start_all().await.unwrap();
        let client = world.cluster.outside(7).await.unwrap().store;
        let strong = create(&client, "jobs", 3).await;
        world.env.sleep(seconds(3)).await;
        scene(&world, strong, client.default_bucket()).await
    })
}

async fn restart(world: &World, node: u32) {
    world.cluster.apply(&Fault::Kill { node });
    // The port is free once the tasks of the old process have ended.
    world.env.sleep(Duration::from_millis(1)).await;
    world.cluster.start(node).await.unwrap();
}

/// A restart puts the node's versions ten seconds ahead.
#[test]
fn a_restart_neither_shortens_nor_lengthens_a_ttl() {
    play(1, async |world, strong, eventual| {
        for bucket in [strong, eventual] {
            bucket.put("before", "v").ttl(seconds(4)).await.unwrap();
            restart(world, 0).await;
            let bucket = world.cluster.node(0).bucket(bucket.name());
            bucket.put("after", "v").ttl(seconds(4)).await.unwrap();
            for lives in [true, false] {
                world.env.sleep(seconds(3)).await;
                for key in ["before", "after"] {
                    assert_eq!(
                        bucket.get(key).await.unwrap().is_some(),
                        lives,
                        "{key} in {}",
                        bucket.name()
                    );
                }
                assert_eq!(
                    bucket.count(Default::default()).await.unwrap(),
                    if lives { 2 } else { 0 }
                );
            }
        }
    });
}

#[test]
fn a_node_whose_clock_is_wrong_in_either_direction_stops_leading_and_changes_no_ttl() {
    for ahead_ms in [120_000, -120_000] {
        play(3, async |world, strong, _| {
            let key = key_of(&world.cluster.node(0), &strong, 0);
            strong.put(key.clone(), "v").await.unwrap();
            world.cluster.apply(&Fault::Skew { node: 0, ahead_ms });
            strong.put(key.clone(), "v").ttl(seconds(30)).await.unwrap();
            world.env.sleep(seconds(29)).await;
            assert!(strong.get(key.clone()).await.unwrap().is_some());
            let explained = strong.explain(key.clone()).await.unwrap();
            let leader = explained
                .replicas
                .iter()
                .find(|replica| replica.role == "leader")
                .unwrap();
            assert_ne!(leader.id, world.cluster.node(0).id());
            world.env.sleep(seconds(2)).await;
            assert_eq!(strong.get(key).await.unwrap(), None);
        });
    }
}

/// Random runs rarely read a value through a node in the moment after its clock has jumped.
#[test]
fn a_jump_of_one_clock_that_expires_values_is_caught() {
    is_caught(Bug::JumpsBelieved, |seed| {
        play(3, async |world, _, eventual| {
            let node = u32::try_from(seed % 3).unwrap();
            eventual.put("k", "v").ttl(seconds(600)).await.unwrap();
            world.cluster.apply(&Fault::Skew {
                node,
                ahead_ms: HOUR_MS,
            });
            world
                .cluster
                .node(node)
                .default_bucket()
                .get("k")
                .await
                .unwrap()
                .is_none()
        })
    });
}

#[test]
fn a_step_of_all_clocks_ends_no_lock() {
    for (nodes, ahead_ms) in [(1, 15_000), (3, 15_000), (3, HOUR_MS), (3, -HOUR_MS)] {
        play(nodes, async |world, strong, _| {
            let own = world
                .cluster
                .node(0)
                .bucket("jobs")
                .strong()
                .lock("job")
                .await
                .unwrap();
            world
                .cluster
                .numbers()
                .for_each(|node| world.cluster.apply(&Fault::Skew { node, ahead_ms }));
            let refused = strong
                .strong()
                .lock("job")
                .wait(seconds(20))
                .await
                .unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConditionFailed);
            own.check().unwrap();
        });
    }
}

/// Takes a lock in a client that is then cut off for good.
async fn abandon(world: &World, key: &str, ttl: Duration) -> Lock {
    let holder = world.cluster.outside(8).await.unwrap().store;
    let lock = holder
        .bucket("jobs")
        .strong()
        .lock(key.to_owned())
        .ttl(ttl)
        .await
        .unwrap();
    world
        .cluster
        .numbers()
        .for_each(|node| world.cluster.network().cut_both("c8", &format!("m{node}")));
    lock
}

#[test]
fn a_new_leader_counts_a_lock_from_its_last_checkpoint() {
    for is_graceful in [false, true] {
        play(3, async |world, strong, _| {
            let key = key_of(&world.cluster.node(0), &strong, 0);
            let began_ms = world.stopwatch.elapsed_ms();
            let _lock = abandon(world, &key, seconds(100)).await;
            world.env.sleep(seconds(58)).await;
            if is_graceful {
                world.cluster.node(0).close(None).await.unwrap();
            }
            world.cluster.apply(&Fault::Kill { node: 0 });
            strong.strong().lock(key).wait(seconds(200)).await.unwrap();
            let passed_ms = world.stopwatch.elapsed_ms() - began_ms;
            assert!(
                (100_000..if is_graceful { 101_500 } else { 110_000 }).contains(&passed_ms),
                "{passed_ms} ms"
            );
        });
    }
}

#[test]
fn a_lock_runs_down_while_its_only_owner_is_restarted_again_and_again() {
    play(1, async |world, _, _| {
        let _lock = abandon(world, "job", seconds(10)).await;
        for round in 1..=4 {
            world.env.sleep(seconds(3)).await;
            restart(world, 0).await;
            let taken = world
                .cluster
                .node(0)
                .bucket("jobs")
                .strong()
                .lock("job")
                .wait(Duration::ZERO)
                .await;
            assert_eq!(taken.is_ok(), round == 4, "after {round} restarts");
        }
    });
}

/// In every second round, the nodes start from the times that they reserved with their wrong clocks.
#[test]
fn a_rolling_reboot_with_wrong_clocks_does_no_harm() {
    play(3, async |world, strong, eventual| {
        for bucket in [&strong, &eventual] {
            bucket.put("session", "v").ttl(seconds(600)).await.unwrap();
        }
        for ahead_ms in [HOUR_MS, 0, 14 * 8_760 * HOUR_MS, 0] {
            for node in world.cluster.numbers() {
                world.cluster.apply(&Fault::Skew { node, ahead_ms });
                restart(world, node).await;
                world.env.sleep(seconds(3)).await;
                world.cluster.apply(&Fault::Skew { node, ahead_ms: 0 });
                world.env.sleep(seconds(4)).await;
            }
            for bucket in [&strong, &eventual] {
                put_all(bucket).await;
                assert!(bucket.get("session").await.unwrap().is_some());
            }
            let status = world.cluster.node(0).status().await.unwrap();
            assert_eq!(status.notes, Vec::<String>::new());
        }
    });
}

#[test]
fn the_first_write_after_a_clock_is_set_back_succeeds() {
    play(1, async |world, strong, eventual| {
        // A read alone tells the client a time that the node has never issued.
        world.cluster.apply(&Fault::Skew {
            node: 0,
            ahead_ms: HOUR_MS,
        });
        eventual.get("k").await.unwrap();
        world.cluster.apply(&Fault::Skew {
            node: 0,
            ahead_ms: 0,
        });
        eventual.put("k", "after a read").await.unwrap();
        for bucket in [strong, eventual] {
            world.cluster.apply(&Fault::Skew {
                node: 0,
                ahead_ms: HOUR_MS,
            });
            world.env.sleep(seconds(1)).await;
            bucket.put("k", "ahead").await.unwrap();
            bucket.get("k").await.unwrap();
            world.cluster.apply(&Fault::Skew {
                node: 0,
                ahead_ms: 0,
            });
            bucket.put("k", "right").ttl(seconds(2)).await.unwrap();
            assert_eq!(
                bucket.get("k").await.unwrap().as_deref(),
                Some(&b"right"[..])
            );
            world.env.sleep(seconds(3)).await;
            assert_eq!(bucket.get("k").await.unwrap(), None);
        }
    });
}

#[test]
fn waiting_for_a_lock_and_holding_it_outlast_an_outage() {
    play(1, async |world, strong, _| {
        let first = strong.strong().lock("job").ttl(seconds(30)).await.unwrap();
        let outage = async {
            world.env.sleep(seconds(9)).await;
            world.cluster.apply(&Fault::Kill { node: 0 });
            world.env.sleep(seconds(14)).await;
            world.cluster.start(0).await.unwrap();
            world.env.sleep(seconds(12)).await;
            first.release().await.unwrap();
        };
        let ((), second) = tokio::join!(
            outage,
            strong.strong().lock("job").wait(seconds(60)).into_future()
        );
        assert!(second.unwrap().fence() > first.fence());
    });
}
