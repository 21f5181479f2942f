//! Tests of requests while a member is paused, slow or partly cut off: other members answer quickly, long
//! before gossip detects the failure.

use std::time::Duration;

use ringkeep_base::error::Detail;
use ringkeep_base::settings::Durability;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::{ClientHost, Plan};
use ringkeep_simulation::faults::Fault;
use ringkeep_testing::Logged;

fn links(delay_ms: u64) -> Fault {
    Fault::Links {
        delay_ms,
        jitter_ms: 0,
        lost_per_million: 0,
        reorder: false,
    }
}

/// Connects a client outside the cluster. Its first requests teach it the usual latency.
async fn begin(world: &World) -> ClientHost {
    world.start().await.expect("no fault is active");
    world.cluster.apply(&links(2));
    world.env.sleep(Duration::from_secs(2)).await;
    let host = world.cluster.outside(7).await.expect("a member answers");
    for number in 0..30 {
        host.store
            .bucket("sets")
            .put(format!("k{number}"), "v")
            .await
            .expect("no fault is active");
        host.store
            .bucket("sets")
            .get(format!("k{number}"))
            .await
            .expect("no fault is active");
    }
    host
}

#[test]
fn reads_through_a_paused_member_are_answered_by_another() {
    World::run(Plan::new(3, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        world.cluster.apply(&Fault::Pause { node: 1 });
        let mut slowest = 0;
        for number in 0..30 {
            let began = world.stopwatch.elapsed_ms();
            let value = host
                .store
                .bucket("sets")
                .get(format!("k{number}"))
                .await
                .expect("two owners are up");
            assert_eq!(value.as_deref(), Some(&b"v"[..]));
            slowest = slowest.max(world.stopwatch.elapsed_ms() - began);
        }
        // The client and the coordinator each wait for the usual latency, at most 100 ms, before they ask
        // another member. Failure detection takes seconds.
        assert!(slowest <= 200, "a read took {slowest} ms");
    });
}

#[test]
fn a_member_whose_clock_is_a_day_ahead_does_not_block_writes() {
    World::run(Plan::new(6, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        world.cluster.apply(&Fault::Kill { node: 2 });
        world.cluster.apply(&Fault::Skew {
            node: 2,
            ahead_ms: 86_400_000,
        });
        world.cluster.apply(&Fault::Restart { node: 2 });
        world.env.sleep(Duration::from_secs(5)).await;
        let wrong = world.cluster.inside(2).expect("the node runs");
        let metrics = world.cluster.node(2).metrics();
        assert!(metrics["clock_lead_ms"] > 80_000_000.0);
        assert!(metrics["problem_clock_wrong"] > 0.0);
        for number in 0..30 {
            for store in [&host.store, &wrong.store] {
                store
                    .bucket("sets")
                    .read(format!("k{number}"))
                    .await
                    .expect("all members answer");
                store
                    .bucket("sets")
                    .put(format!("k{number}"), "w")
                    .await
                    .expect("two of three clocks are correct");
            }
        }
    });
}

#[test]
fn a_member_whose_clock_is_slow_reports_it() {
    World::run(Plan::new(6, 3, Durability::Interval), async |world| {
        begin(&world).await;
        world.cluster.apply(&Fault::Skew {
            node: 2,
            ahead_ms: -600_000,
        });
        world.env.sleep(Duration::from_secs(5)).await;
        let node = world.cluster.node(2);
        assert!(node.metrics()["problem_clock_wrong"] > 0.0);
        let notes = node.status().await.expect("the node serves").notes;
        // Depending on the latency, it is off by a second.
        let says = |seconds: u32| {
            let text = format!("the clock of this machine is {seconds} s behind the cluster's");
            notes.iter().any(|note| note.contains(&text))
        };
        assert!(says(599) || says(600), "{notes:?}");
    });
}

#[test]
fn slow_requests_are_logged_with_their_id() {
    let logged = Logged::here();
    let tune = |settings: &mut ringkeep::Settings| settings.tuning.slow_log_ms = 500;
    World::run(
        Plan {
            tune,
            ..Plan::new(5, 3, Durability::Interval)
        },
        async |world| {
            let host = begin(&world).await;
            assert_eq!(logged.with("ringkeep::slow"), Vec::<String>::new());
            world.cluster.apply(&links(300));
            let sets = world.cluster.node(0).bucket("sets");
            sets.put("late", "v")
                .w(3)
                .await
                .expect("no fault is active");
            world.cluster.apply(&links(2));
            host.store
                .bucket("sets")
                .put("k", "v")
                .await
                .expect("no fault is active");
            let lines = logged.with("ringkeep::slow");
            assert_eq!(lines.len(), 1, "{lines:?}");
            // A slow request of a client is logged by the client and the coordinator with the same trace id.
            world.cluster.apply(&links(300));
            host.store
                .bucket("sets")
                .put("later", "v")
                .w(3)
                .await
                .expect("no fault is active");
            let result = logged.with("ringkeep::slow").split_off(1);
            let id = |line: &String| {
                line.split("trace=")
                    .nth(1)
                    .map(|rest| rest.split(' ').next().map(str::to_owned))
            };
            assert!(
                result.len() >= 2 && result.iter().all(|line| id(line) == id(&result[0])),
                "{result:?}"
            );
            let parts = [
                "slow operation",
                "operation=\"write\"",
                "bucket=\"sets\"",
                "ms=6",
                "trace=",
            ];
            assert!(
                parts.iter().all(|part| lines[0].contains(part)),
                "{lines:?}"
            );
        },
    );
}

#[test]
fn a_client_whose_member_was_killed_asks_another_at_once() {
    World::run(Plan::new(4, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        world.cluster.apply(&Fault::Kill { node: 1 });
        world.env.sleep(Duration::from_millis(10)).await;
        for number in 0..30 {
            let began = world.stopwatch.elapsed_ms();
            host.store
                .bucket("sets")
                .get(format!("k{number}"))
                .await
                .expect("two owners are up");
            host.store
                .bucket("sets")
                .put(format!("k{number}"), "w")
                .await
                .expect("two owners are up");
            let took = world.stopwatch.elapsed_ms() - began;
            assert!(took < 300, "a read and a write took {took} ms");
        }
    });
}

/// Writes and reads through member 0 during these faults. Returns the longest duration of a pair in
/// milliseconds.
async fn slowest_beside(world: &World, trouble: &[Fault]) -> u64 {
    begin(world).await;
    let inside = world.cluster.node(0);
    trouble.iter().for_each(|fault| world.cluster.apply(fault));
    let mut slowest = 0;
    for number in 0..30 {
        let began = world.stopwatch.elapsed_ms();
        inside
            .bucket("sets")
            .put(format!("k{number}"), "w")
            .await
            .expect("two owners are up");
        inside
            .bucket("sets")
            .read(format!("k{number}"))
            .await
            .expect("two owners are up");
        slowest = slowest.max(world.stopwatch.elapsed_ms() - began);
    }
    slowest
}

#[test]
fn a_slow_or_silent_owner_does_not_delay_a_quorum() {
    let slow = |from, to| Fault::Link {
        from,
        to,
        delay_ms: 800,
        lost_per_million: 0,
    };
    let troubles = [
        vec![Fault::OneWay {
            node: 1,
            hears: true,
        }],
        vec![Fault::OneWay {
            node: 1,
            hears: false,
        }],
        vec![slow(0, 1), slow(1, 0)],
        vec![Fault::Pause { node: 1 }],
    ];
    for trouble in troubles {
        let slowest = World::run(Plan::new(5, 3, Durability::Interval), async |world| {
            slowest_beside(&world, &trouble).await
        });
        assert!(
            slowest <= 100,
            "{trouble:?}: a write and a read took {slowest} ms"
        );
    }
}

/// Number of failed writes out of 30 during a fault, for a client outside the cluster.
fn lost(trouble: &Fault) -> usize {
    World::run(Plan::new(6, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        world.cluster.apply(trouble);
        let mut lost = 0;
        for number in 0..30 {
            let put = host.store.bucket("sets").put(format!("k{number}"), "w");
            if let Err(error) = put.timeout(Duration::from_millis(500)).await {
                // The write may have been applied, so the client must not retry by itself.
                assert!(error.maybe_applied(), "{error}");
                lost += 1;
            }
        }
        lost
    })
}

#[test]
fn a_paused_or_isolated_member_fails_at_most_two_writes() {
    assert!(lost(&Fault::Pause { node: 1 }) <= 1);
    // The member answers the client but cannot communicate with the other owners.
    assert!(
        lost(&Fault::OneWay {
            node: 1,
            hears: true
        }) <= 2
    );
    assert!(lost(&Fault::Isolate { node: 1 }) <= 2);
}

#[test]
fn status_and_explain_answer_while_a_member_is_paused() {
    World::run(Plan::new(9, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        for node in 0..3 {
            world.cluster.apply(&Fault::Pause { node });
            let began = world.stopwatch.elapsed_ms();
            host.store.status().await.expect("two members are up");
            let took = world.stopwatch.elapsed_ms() - began;
            assert!(took < 1_000, "status took {took} ms without n{node}");
            host.store
                .bucket("sets")
                .explain("k1")
                .await
                .expect("two members are up");
            world.cluster.apply(&Fault::Resume { node });
            world.env.sleep(Duration::from_secs(5)).await;
        }
    });
}

#[test]
fn a_slow_owner_that_is_the_only_one_left_answers_a_read() {
    World::run(Plan::new(10, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        world.cluster.apply(&Fault::Kill { node: 0 });
        world.cluster.apply(&Fault::Kill { node: 1 });
        // The other members refuse immediately. This one takes longer than the delay before the next member
        // is asked.
        for (from, to) in [(2, 7), (7, 2)] {
            world.cluster.apply(&Fault::Link {
                from,
                to,
                delay_ms: 400,
                lost_per_million: 0,
            });
        }
        let read = host.store.bucket("sets").get("k1").r(1).await;
        assert_eq!(read.expect("an owner is up").as_deref(), Some(&b"v"[..]));
    });
}

#[test]
fn a_write_that_was_lost_with_its_coordinator_names_it() {
    World::run(Plan::new(11, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        for node in 0..3 {
            world.cluster.apply(&Fault::Pause { node });
        }
        let lost = host
            .store
            .bucket("sets")
            .put("k1", "w")
            .await
            .expect_err("no member answers");
        let Detail::Quorum { replicas, .. } = lost.detail() else {
            panic!("{lost:?}")
        };
        assert!(lost.maybe_applied() && replicas.len() == 1, "{lost:?}");
    });
}

#[test]
fn a_resumed_member_makes_no_write_whose_deadline_has_passed() {
    World::run(Plan::new(12, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        let sets = host.store.bucket("sets");
        let mut lost = Vec::<String>::new();
        for node in 0..3 {
            world.cluster.apply(&Fault::Pause { node });
            for number in 0..10 {
                let key = format!("k{}", node * 10 + number);
                let late = sets
                    .put(key.clone(), "late")
                    .timeout(Duration::from_millis(500))
                    .await;
                // After a timeout the client writes another value, which the late write must not replace.
                if late.is_err() {
                    sets.put(key.clone(), "new")
                        .await
                        .expect("two owners are up");
                    lost.push(key);
                }
            }
            world.env.sleep(Duration::from_secs(1)).await;
            world.cluster.apply(&Fault::Resume { node });
            world.env.sleep(Duration::from_secs(5)).await;
            for key in &lost {
                let read = sets.read(key.clone()).await.expect("no fault is active");
                let shown: Vec<_> = read
                    .siblings()
                    .iter()
                    .map(|value| value.bytes.clone())
                    .collect();
                assert_eq!(
                    shown.last().map(|value| &value[..]),
                    Some(&b"new"[..]),
                    "{key}: {shown:?}"
                );
            }
        }
        assert!(
            !lost.is_empty(),
            "every member received requests before its pause"
        );
    });
}

#[test]
fn a_write_to_a_stopped_member_fails_soon_and_hides_no_later_one() {
    World::run(Plan::new(14, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        let registers = host.store.bucket("registers");
        let mut lost = Vec::<String>::new();
        for node in 0..3 {
            world.cluster.apply(&Fault::Pause { node });
            for number in 0..10 {
                let key = format!("k{}", node * 10 + number);
                let began = world.stopwatch.elapsed_ms();
                let Err(error) = registers.put(key.clone(), "first").await else {
                    continue;
                };
                let took = world.stopwatch.elapsed_ms() - began;
                assert!(
                    error.maybe_applied() && took < 4_000,
                    "{error} after {took} ms"
                );
                registers
                    .put(key.clone(), "second")
                    .await
                    .expect("two owners are up");
                lost.push(key);
            }
            // The deadline of the first write has not passed yet.
            world.cluster.apply(&Fault::Resume { node });
            world.env.sleep(Duration::from_secs(5)).await;
        }
        assert!(!lost.is_empty(), "no write went to the stopped member");
        for key in lost {
            let value = registers
                .get(key.clone())
                .await
                .expect("no fault is active");
            assert_eq!(value.as_deref(), Some(&b"second"[..]), "{key}");
        }
    });
}

#[test]
fn a_write_may_take_long_if_its_coordinator_still_answers() {
    World::run(Plan::new(15, 3, Durability::Sync), async |world| {
        let host = begin(&world).await;
        world.cluster.slow_syncs(5_000);
        let began = world.stopwatch.elapsed_ms();
        let put = host
            .store
            .bucket("registers")
            .put("k", "v")
            .w(1)
            .timeout(Duration::from_secs(30));
        put.await.expect("no fault is active");
        assert!(
            world.stopwatch.elapsed_ms() - began >= 5_000,
            "the write did not wait for the disk"
        );
    });
}

#[test]
fn a_change_that_a_silent_member_may_have_made_is_asked_of_no_other() {
    World::run(Plan::new(13, 3, Durability::Interval), async |world| {
        let host = begin(&world).await;
        let mut unsure = 0;
        for node in 0..3 {
            world.cluster.apply(&Fault::Pause { node });
            let name = format!("late{node}");
            let asked = host
                .store
                .create_bucket(BucketSettings::eventual(&name, Replicas::Count(3)))
                .await;
            if let Err(error) = asked {
                assert!(error.maybe_applied(), "{error}");
                let others = (0..3).filter(|other| *other != node);
                let known = |other| {
                    let topology = world.cluster.live(other).and_then(|node| node.topology());
                    topology.is_some_and(|topology| topology.bucket_named(&name).is_some())
                };
                assert!(
                    others.into_iter().all(|other| !known(other)),
                    "another member received the request, too"
                );
                unsure += 1;
            }
            world.cluster.apply(&Fault::Resume { node });
            world.env.sleep(Duration::from_secs(5)).await;
        }
        assert!(unsure > 0, "no request went to the silent member first");
    });
}
