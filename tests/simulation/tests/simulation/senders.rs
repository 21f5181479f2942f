//! Requests of a member that owns the key: it counts towards the majority, which saves a round trip.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use ringkeep::Bucket;
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_commands::Command;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_store::run_commands;
use ringkeep_wire::{Kind, LinkQuality};

use super::planted::is_caught;
use super::strong::{create, owners};

const SECOND: Duration = Duration::from_secs(1);

/// Runs a scene with the owners of the key `k`, which has a value. The first one leads, and all know that.
fn run<T>(seed: u64, durability: Durability, scene: impl AsyncFnOnce(&World, [u32; 3]) -> T) -> T {
    World::run(Plan::new(seed, 3, durability), async |world| {
        world.cluster.start_all().await.unwrap();
        create(&world.cluster.node(0), "jobs", 3).await;
        for machine in 0..3 {
            jobs(&world, machine).put("k", "1").await.unwrap();
        }
        world.env.sleep(SECOND).await;
        scene(
            &world,
            owners(&world.cluster.node(0), "jobs", "k")
                .try_into()
                .unwrap(),
        )
        .await
    })
}

fn jobs(world: &World, machine: u32) -> Bucket {
    world.cluster.node(machine).bucket("jobs")
}

#[test]
fn each_of_three_owners_needs_one_round_trip() {
    for durability in [Durability::Interval, Durability::Sync] {
        run(1, durability, async |world, owners| {
            let far = LinkQuality {
                delay: SECOND / 20,
                ..LinkQuality::default()
            };
            world.cluster.network().set_usual(far);
            let round_trips = |began_ms| (world.stopwatch.elapsed_ms() - began_ms + 50) / 100;
            for machine in owners {
                world.env.sleep(SECOND).await;
                let began_ms = world.stopwatch.elapsed_ms();
                jobs(world, machine).get("k").await.unwrap();
                assert_eq!(round_trips(began_ms), 1, "a read of m{machine}");
                world.env.sleep(SECOND).await;
                let began_ms = world.stopwatch.elapsed_ms();
                jobs(world, machine).put("k", "2").await.unwrap();
                let expected = if durability == Durability::Sync && machine != owners[0] {
                    2
                } else {
                    1
                };
                assert_eq!(round_trips(began_ms), expected, "a write of m{machine}");
            }
        });
    }
}

/// Runs calls, and returns the kinds of the frames that they cause before the leader announces its commits.
async fn frames<T>(world: &World, calls: impl IntoFuture<Output = T>) -> Vec<Kind> {
    let network = world.cluster.network();
    network.record();
    drop(network.take_log());
    calls.await;
    world.env.sleep(SECOND / 10).await;
    let mut kinds = Vec::new();
    for frame in network.take_log() {
        if let Kind::Transact | Kind::Transacted | Kind::Replicate | Kind::Replicated = frame.kind {
            kinds.push(frame.kind);
        }
    }
    kinds
}

#[test]
fn the_put_of_a_follower_takes_four_frames() {
    run(3, Durability::Interval, async |world, [_, sender, _]| {
        let kinds = frames(world, jobs(world, sender).put("k", "2")).await;
        assert_eq!(kinds.len(), 4, "{kinds:?}");
    });
}

#[test]
fn a_follower_reads_its_own_write_in_one_round_trip() {
    run(
        9,
        Durability::Interval,
        async |world, [leader, sender, third]| {
            let network = world.cluster.network();
            network.set_usual(LinkQuality {
                delay: SECOND / 100,
                ..LinkQuality::default()
            });
            network.cut_both(&format!("m{leader}"), &format!("m{third}"));
            jobs(world, sender).put("k", "2").await.unwrap();
            let began_ms = world.stopwatch.elapsed_ms();
            assert_eq!(jobs(world, sender).get("k").await.unwrap().unwrap(), "2");
            assert!(world.stopwatch.elapsed_ms() - began_ms < 30);
        },
    );
}

#[test]
fn the_leader_writes_without_a_long_wait_whichever_follower_is_silent() {
    for silent in [1, 2] {
        run(10, Durability::Interval, async |world, owners| {
            world.cluster.apply(&Fault::Isolate {
                node: owners[silent],
            });
            for sum in 2..20 {
                let counted = jobs(world, owners[0])
                    .strong()
                    .incr("k", 1)
                    .timeout(SECOND / 20)
                    .await;
                assert_eq!(counted.unwrap(), sum);
            }
        });
    }
}

#[test]
fn a_write_that_is_canceled_in_the_queue_is_not_sent() {
    run(11, Durability::Interval, async |world, [_, sender, _]| {
        let bucket = jobs(world, sender);
        ringkeep_peers::cork();
        assert!(bucket.put("k", "2").into_future().now_or_never().is_none());
        ringkeep_peers::uncork();
        world.env.sleep(SECOND).await;
        assert_eq!(bucket.get("k").await.unwrap().unwrap(), "1");
    });
}

#[test]
fn a_carried_update_survives_its_leader() {
    run(
        4,
        Durability::Interval,
        async |world, [leader, sender, third]| {
            let network = world.cluster.network();
            network.cut_both(&format!("m{leader}"), &format!("m{third}"));
            jobs(world, sender).put("k", "2").await.unwrap();
            world.cluster.apply(&Fault::Isolate { node: leader });
            world.cluster.apply(&Fault::Kill { node: leader });
            let read = jobs(world, third).get("k").timeout(20 * SECOND).await;
            assert_eq!(read.unwrap().unwrap(), "2");
        },
    );
}

#[test]
fn the_leader_reads_a_carried_write_at_once_without_the_third_owner() {
    run(
        5,
        Durability::Interval,
        async |world, [leader, sender, third]| {
            let network = world.cluster.network();
            network.cut_both(&format!("m{leader}"), &format!("m{third}"));
            let began_ms = world.stopwatch.elapsed_ms();
            jobs(world, sender).put("k", "2").await.unwrap();
            for reader in [sender, leader] {
                assert_eq!(jobs(world, reader).get("k").await.unwrap().unwrap(), "2");
            }
            assert!(world.stopwatch.elapsed_ms() - began_ms < 100);
        },
    );
}

#[test]
fn concurrent_calls_for_one_leader_share_a_frame() {
    run(6, Durability::Interval, async |world, [_, sender, _]| {
        let bucket = jobs(world, sender);
        let calls = async {
            let sums = join_all((0..64).map(|_| bucket.strong().incr("k", 1).into_future())).await;
            let mut sums: Vec<_> = sums.into_iter().map(Result::unwrap).collect();
            sums.sort_unstable();
            assert_eq!(sums, Vec::from_iter(2..66));
        };
        let kinds = frames(world, calls).await;
        let requests = kinds.iter().filter(|kind| **kind == Kind::Transact);
        assert!(requests.count() <= 8, "{kinds:?}");
    });
}

#[test]
fn concurrent_reads_of_large_values_do_not_fail_for_sharing_a_frame() {
    run(7, Durability::Interval, async |world, [_, sender, _]| {
        let bucket = jobs(world, sender);
        bucket.put("k", vec![7_u8; 100_000]).await.unwrap();
        for read in join_all((0..32).map(|_| bucket.get("k").into_future())).await {
            assert_eq!(read.unwrap().unwrap().len(), 100_000);
        }
    });
}

#[test]
fn a_write_counts_once_if_its_sender_does_not_get_the_batch() {
    run(
        2,
        Durability::Interval,
        async |world, [leader, sender, _]| {
            world.cluster.apply(&Fault::Fill {
                node: sender,
                full: true,
            });
            for sum in 2..5 {
                assert_eq!(
                    jobs(world, sender)
                        .strong()
                        .incr("k", 1)
                        .timeout(SECOND)
                        .await
                        .unwrap(),
                    sum
                );
            }
            assert_eq!(jobs(world, leader).get("k").await.unwrap().unwrap(), "4");
        },
    );
}

/// The second owner is elected without the first, which the third one still takes for the leader. Returns whether the
/// owner with the index `reader` then reads the former value.
fn reads_at_a_deposed_leader(seed: u64, reader: usize) -> bool {
    run(seed, Durability::Sync, async |world, owners| {
        let [first, second, _] = owners;
        world
            .cluster
            .network()
            .cut_both(&format!("m{first}"), &format!("m{second}"));
        world.cluster.apply(&Fault::Kill { node: second });
        world.cluster.apply(&Fault::Restart { node: second });
        world.env.sleep(5 * SECOND).await;
        let put = jobs(world, second).put("k", "2").await;
        put.is_ok()
            && matches!(jobs(world, owners[reader]).get("k").await, Ok(Some(value)) if value == "1")
    })
}

#[test]
fn a_sender_that_confirms_a_deposed_leader_is_caught() {
    is_caught(Bug::SenderOfAnyTerm, |seed| {
        reads_at_a_deposed_leader(seed, 2)
    });
}

#[test]
fn a_follower_that_confirms_a_deposed_leader_is_caught() {
    is_caught(Bug::ConfirmsAnyTerm, |seed| {
        reads_at_a_deposed_leader(seed, 0)
    });
}

#[test]
fn the_leader_reads_without_a_long_wait_whichever_follower_is_silent() {
    for silent in [1, 2] {
        run(8, Durability::Interval, async |world, owners| {
            world.cluster.apply(&Fault::Isolate {
                node: owners[silent],
            });
            for _ in 0..20 {
                let read = jobs(world, owners[0]).get("k").timeout(SECOND / 5).await;
                assert_eq!(read.unwrap().unwrap(), "1");
            }
        });
    }
}

/// The leader's answer is faster than its updates, and it is killed as soon as the write has returned.
#[test]
fn a_sender_that_does_not_wait_for_its_batch_is_caught() {
    is_caught(Bug::SenderLacksBatch, |seed| {
        run(
            seed,
            Durability::Interval,
            async |world, [leader, sender, third]| {
                let slow = LinkQuality {
                    delay_per_mb: SECOND / 5,
                    ..LinkQuality::default()
                };
                for to in [sender, third] {
                    world.cluster.network().set_link(
                        &format!("m{leader}"),
                        &format!("m{to}"),
                        slow,
                    );
                }
                jobs(world, sender)
                    .put("k", vec![0_u8; 500_000])
                    .await
                    .unwrap();
                world.cluster.apply(&Fault::Isolate { node: leader });
                world.cluster.apply(&Fault::Kill { node: leader });
                jobs(world, third)
                    .get("k")
                    .timeout(20 * SECOND)
                    .await
                    .unwrap()
                    .unwrap()
                    == "1"
            },
        )
    });
}

/// A second request could find the reply forgotten.
#[test]
fn a_large_reply_is_asked_for_once_although_its_update_is_slow() {
    run(1, Durability::Interval, async |world, owners| {
        let sender = jobs(world, owners[1]);
        sender.put("k", vec![1_u8; 2_000]).await.unwrap();
        world.env.sleep(SECOND).await;
        world.cluster.network().set_usual(LinkQuality {
            delay_per_mb: SECOND * 4,
            reorder: true,
            ..LinkQuality::default()
        });
        let calls = [
            Command::Get.call(["k".into()]),
            Command::SetRange.call(["k".into(), "100000".into(), "v".into()]),
        ];
        let kinds = frames(world, async {
            run_commands(&sender, ringkeep_commands::Calls::from(calls), None)
                .await
                .unwrap()
        })
        .await;
        assert_eq!(
            kinds.iter().filter(|kind| **kind == Kind::Transact).count(),
            1
        );
    });
}
