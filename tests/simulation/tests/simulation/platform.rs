//! A mistake stops the deployment, not the data: careless platforms, crashing releases, and stray processes.

use std::time::Duration;

use ringkeep::ErrorKind;
use ringkeep_simulation::deployment::{Deployment, EVENTUAL};
use ringkeep_simulation::platform::Platform;

use crate::deployments::{cut_off, with_replicas};
use crate::seeds::{on_all_threads, seeds};

const SECOND: Duration = Duration::from_secs(1);

fn with_three(test: impl AsyncFnOnce(&Deployment)) {
    with_replicas(3, |_| {}, test);
}

fn members(app: &Deployment) -> usize {
    app.node(0).topology().unwrap().members.len()
}

fn share(app: &Deployment, replica: u32) -> f64 {
    let topology = app.node(0).topology().unwrap();
    topology.share(
        topology
            .member_with_id(&app.node(replica).id())
            .unwrap()
            .number,
    )
}

async fn run_platform(app: &Deployment, replicas: usize) {
    app.grow_by(replicas).await;
    app.create_bucket().await;
    for _ in 0..3 {
        let platform = Platform::new(app);
        match app.env.random_below(4) {
            0 => platform.roll().await,
            1 => platform.ship_bad_release().await,
            2 => platform.lose_machine().await,
            _ => platform.lose_machine_during_bad_release().await,
        }
        app.all_ready().await;
    }
    app.check(app.running()[0]).await;
}

#[test]
fn a_careless_platform_loses_nothing() {
    let failed = on_all_threads(seeds(3, 24), |seed| {
        let replicas = 3 + usize::try_from(seed % 3).unwrap();
        let run = || Deployment::run(seed, |_| {}, async |app| run_platform(app, replicas).await);
        std::panic::catch_unwind(run).is_err().then_some(seed)
    });
    let failed: Vec<_> = failed.into_iter().flatten().collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

#[test]
fn a_learner_owns_its_share_ten_seconds_after_it_was_ready() {
    with_three(async |app| {
        let learner = app.add().await;
        app.node(learner).ready_once().await.unwrap();
        app.env.sleep(SECOND * 9).await;
        assert!(share(app, learner) == 0.0);
        app.env.sleep(SECOND * 3).await;
        assert!(share(app, learner) > 0.2);
    });
}

#[test]
fn a_leaving_member_ends_a_probation_only_if_it_has_no_other_place() {
    for (replicas, is_promoted) in [(3, true), (4, false)] {
        with_replicas(
            replicas,
            |_| {},
            async |app| {
                let learner = app.add().await;
                app.ready(learner).await;
                app.stop(&[1]).await;
                assert_eq!(members(app), replicas);
                assert_eq!(share(app, learner) > 0.0, is_promoted);
                app.check(learner).await;
            },
        );
    }
}

#[test]
fn any_member_of_three_hands_over_to_a_learner_without_a_copy() {
    const VALUE_BYTES: usize = 200_000;
    const VALUES: usize = 100;
    for leaving in 0..3 {
        with_three(async |app| {
            for number in 0..VALUES {
                let bucket = app.node(0).bucket(["default", EVENTUAL][number % 2]);
                let value: Vec<_> = (0..VALUE_BYTES / 8)
                    .flat_map(|_| app.env.random().to_le_bytes())
                    .collect();
                bucket.put(number.to_string(), value).await.unwrap();
            }
            let learner = app.add().await;
            app.ready(learner).await;
            app.network.record();
            app.stop(&[leaving]).await;
            let sent: usize = app.network.take_log().iter().map(|frame| frame.bytes).sum();
            assert!(sent < VALUES * VALUE_BYTES / 10, "{sent} bytes");
            app.check(learner).await;
        });
    }
}

#[test]
fn learners_that_crash_together_take_nothing_with_them() {
    with_three(async |app| {
        let learners = [app.add().await, app.add().await, app.add().await];
        for learner in learners {
            app.node(learner).ready_once().await.unwrap();
        }
        app.env.sleep(SECOND * 3).await;
        learners.into_iter().for_each(|learner| app.kill(learner));
        app.check(0).await;
        app.all_ready().await;
    });
}

#[test]
fn a_single_replica_outlives_learners_that_crash() {
    with_replicas(
        1,
        |settings| settings.expect = 1,
        async |app| {
            let learners = [app.add().await, app.add().await];
            for learner in learners {
                app.node(learner).ready_once().await.unwrap();
            }
            learners.into_iter().for_each(|learner| app.kill(learner));
            app.check(0).await;
        },
    );
}

#[test]
fn a_process_that_restarts_with_an_empty_disk_is_not_one_more_member() {
    with_three(async |app| {
        for seconds in [3, 3, 15, 3] {
            app.kill(2);
            app.wipe(2);
            app.env.sleep(SECOND / 10).await;
            app.start(2).await;
            app.env.sleep(SECOND * seconds).await;
            assert_eq!(members(app), 3);
            app.check(0).await;
        }
        app.all_ready().await;
    });
}

#[test]
fn a_silent_member_of_three_waits_for_its_replacement() {
    with_three(async |app| {
        app.kill(2);
        app.env.sleep(SECOND * 60).await;
        let status = app.node(0).status().await.unwrap();
        assert_eq!(
            (status.health.as_str(), status.members.len()),
            ("degraded", 3)
        );
        assert!(
            status.notes[0].contains("until a new replica takes its place"),
            "{status:?}"
        );
        let replacement = app.add().await;
        app.node(replacement).ready_once().await.unwrap();
        assert_eq!(members(app), 3);
        app.kill(1);
        app.check(replacement).await;
    });
}

#[test]
fn a_learner_takes_the_places_of_a_silent_member_and_no_others() {
    with_replicas(
        6,
        |_| {},
        async |app| {
            let before = app.node(0).ring().unwrap();
            let silent = app.node(5).id();
            app.kill(5);
            app.grow_by(1).await;
            for (before, after) in before.iter().zip(app.node(0).ring().unwrap()) {
                assert!(
                    before.iter().all(|id| *id == silent || after.contains(id)),
                    "{before:?}, {after:?}"
                );
            }
        },
    );
}

#[test]
fn a_member_hands_over_beside_a_dead_one_and_the_last_is_not_healthy() {
    with_three(async |app| {
        app.kill(2);
        app.stop(&[1]).await;
        app.check(0).await;
        let status = app.node(0).status().await.unwrap();
        assert_eq!(status.health, "degraded");
        assert!(
            status.notes[0].contains("only 1 of 3 members"),
            "{status:?}"
        );
    });
}

#[test]
fn a_handover_outlasts_a_short_fault_of_the_network() {
    with_replicas(
        5,
        |_| {},
        async |app| {
            cut_off(app, &[3, 4]);
            let heal = async {
                app.env.sleep(SECOND * 8).await;
                app.network.heal_all();
            };
            futures_util::future::join(app.stop(&[3, 4]), heal).await;
            app.check(0).await;
            assert_eq!(members(app), 3);
        },
    );
}

#[test]
fn a_process_outside_the_name_does_not_join_and_fails_after_a_minute() {
    with_three(async |app| {
        let job = app.create();
        let began = app.stopwatch.elapsed();
        app.start_process(job).await;
        let refused = app.node(job).ready_once().await.unwrap_err();
        assert_eq!((app.stopwatch.elapsed() - began).as_secs(), 60);
        assert_eq!(refused.kind(), ErrorKind::InvalidArgument);
        for remedy in ["RINGKEEP_CONNECT", "publishNotReadyAddresses"] {
            assert!(refused.message().contains(remedy), "{refused}");
        }
        assert_eq!(members(app), 3);
    });
}

/// Whether this many replicas create a cluster beside listed addresses at which nothing listens.
fn creates_a_cluster(running: u32, broken: u32, is_silent: bool) -> bool {
    Deployment::run(
        1,
        |_| {},
        async |app| {
            for _ in 0..broken {
                app.list(app.create(), true);
            }
            for _ in 0..running {
                let replica = app.add().await;
                if is_silent {
                    app.network.cut_both("m0", &format!("m{replica}"));
                }
            }
            app.node(broken).ready(Some(SECOND * 25)).await.is_ok()
        },
    )
}

#[test]
fn founders_pass_over_less_than_a_third_of_the_addresses_if_they_refuse_connections() {
    assert!(creates_a_cluster(3, 1, false));
    assert!(!creates_a_cluster(4, 2, false));
    assert!(!creates_a_cluster(4, 1, true));
}

/// The others have voted for a cluster with its earlier id, and have not heard the result.
#[test]
fn a_founding_ends_although_its_proposer_starts_again_on_an_empty_disk() {
    for seed in 0..4 {
        Deployment::run(
            seed,
            |settings| settings.expect = 3,
            async |app| {
                app.add_many(3).await;
                while app.node(0).topology().is_none() {
                    app.env.sleep(SECOND / 10_000).await;
                }
                app.kill(0);
                app.env.sleep(SECOND / 10).await;
                app.wipe(0);
                app.start(0).await;
                app.all_ready().await;
            },
        );
    }
}

#[test]
fn a_lost_partition_neither_stops_the_service_nor_holds_up_a_restart() {
    with_replicas(
        5,
        |_| {},
        async |app| {
            [0, 1, 2].into_iter().for_each(|replica| app.kill(replica));
            app.env.sleep(SECOND).await;
            app.start(2).await;
            app.env
                .deadline(SECOND * 10)
                .limit(app.node(2).ready_once())
                .await
                .unwrap()
                .unwrap();
            app.env.sleep(SECOND * 20).await;
            assert_eq!(app.node(2).status().await.unwrap().health, "unavailable");
            app.node(2).check_ready().unwrap();
        },
    );
}
