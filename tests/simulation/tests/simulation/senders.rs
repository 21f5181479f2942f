//! Requests of a member that owns the key: it counts towards the majority, which saves a round trip.

use std::time::Duration;

use ringkeep::Bucket;
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_wire::LinkQuality;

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

/// The second owner is elected without the first, which the third one still takes for the leader.
#[test]
fn a_sender_that_confirms_a_deposed_leader_is_caught() {
    is_caught(Bug::SenderOfAnyTerm, |seed| {
        run(
            seed,
            Durability::Sync,
            async |world, [first, second, third]| {
                world
                    .cluster
                    .network()
                    .cut_both(&format!("m{first}"), &format!("m{second}"));
                world.cluster.apply(&Fault::Kill { node: second });
                world.cluster.apply(&Fault::Restart { node: second });
                world.env.sleep(SECOND).await;
                let put = jobs(world, second).put("k", "2").await;
                put.is_ok()
                    && matches!(jobs(world, third).get("k").await, Ok(Some(value)) if value == "1")
            },
        )
    });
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
