//! Replicas come and go under constant writes, and no operator acts. `RINGKEEP_SEEDS=n` sets the number of random
//! runs, and `RINGKEEP_SEED_FIRST=s` the first one.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::{AdminOperation, Settings};
use ringkeep_simulation::deployment::{Deployment, EVENTUAL, NAME};
use ringkeep_simulation::journal::Load;
use ringkeep_simulation::notices;

use crate::archive::keep_disks;
use crate::eras::eight_without_archive;
use crate::seeds::{on_all_threads, seeds};

const SECOND: Duration = Duration::from_secs(1);

/// Runs a test on this many replicas that are ready and have written for a while.
pub(crate) fn with_replicas(
    count: usize,
    tune: impl FnOnce(&mut Settings),
    test: impl AsyncFnOnce(&Deployment),
) {
    Deployment::run(1, tune, async |app| {
        app.grow_by(count).await;
        app.create_bucket().await;
        app.env.sleep(SECOND * 10).await;
        test(app).await;
    });
}

fn any_of(app: &Deployment, replicas: &[u32]) -> u32 {
    replicas[usize::try_from(app.env.random_below(replicas.len() as u64)).unwrap()]
}

pub(crate) fn cut_off(app: &Deployment, some: &[u32]) {
    for other in app
        .running()
        .into_iter()
        .filter(|other| !some.contains(other))
    {
        some.iter().for_each(|one| {
            app.network
                .cut_both(&format!("m{one}"), &format!("m{other}"));
        });
    }
}

/// Cuts random directions of links for a while, again and again.
async fn cut_links(app: &Deployment) {
    loop {
        app.env
            .sleep(Duration::from_millis(app.env.random_below(8_000)))
            .await;
        let running = app.running();
        if !running.is_empty() {
            app.network.cut(
                &format!("m{}", any_of(app, &running)),
                &format!("m{}", any_of(app, &running)),
            );
        }
        app.env
            .sleep(Duration::from_millis(app.env.random_below(4_000)))
            .await;
        app.network.heal_all();
    }
}

async fn with_cuts(app: &Deployment, step: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = step => app.network.heal_all(),
        () = cut_links(app) => {}
    }
}

/// Replaces each replica: starts a new one, waits until it is ready, and stops an old one.
async fn deploy(app: &Deployment, kills: bool) {
    for old in app.running() {
        app.ready(app.add().await).await;
        if kills {
            app.kill(old);
            app.list(old, false);
        } else {
            app.stop(&[old]).await;
        }
    }
}

/// Pauses, restarts and cuts off any replicas, also for longer than `remove_after_ms`. No disk is lost.
async fn storm(app: &Deployment) {
    let running = app.running();
    for _ in 0..3 {
        let some: Vec<_> = BTreeSet::from([any_of(app, &running), any_of(app, &running)])
            .into_iter()
            .collect();
        let kind = app.env.random_below(3);
        let time = Duration::from_millis(app.env.random_below(60_000));
        match kind {
            0 => cut_off(app, &some),
            1 => some.iter().for_each(|one| app.pause_switch(*one).begin()),
            _ => some.iter().for_each(|one| app.kill(*one)),
        }
        app.env.sleep(time).await;
        app.network.heal_all();
        for one in some {
            match kind {
                1 => app.pause_switch(one).end(),
                2 => app.start(one).await,
                _ => {}
            }
        }
        app.env
            .sleep(Duration::from_millis(app.env.random_below(3_000)))
            .await;
    }
}

async fn random_step(app: &Deployment) {
    let running = app.running();
    match app.env.random_below(7) {
        0 => with_cuts(app, deploy(app, false)).await,
        1 => with_cuts(app, deploy(app, true)).await,
        2 if running.len() < 5 => with_cuts(app, app.grow_by(3)).await,
        2 => {
            app.stop(&running[2..]).await;
            app.grow_by(1).await;
        }
        3 => {
            // The name lists it for a while longer.
            app.kill(any_of(app, &running));
            with_cuts(app, app.grow_by(1)).await;
        }
        4 => {
            let apart = Duration::from_millis(app.env.random_below(1_500));
            let stop = async |(replica, turn): (&u32, u32)| {
                app.env.sleep(apart * turn).await;
                app.stop(&[*replica]).await;
            };
            futures_util::future::join_all(running.iter().zip(0..).map(stop)).await;
            running.iter().for_each(|replica| app.list(*replica, true));
            for replica in running {
                app.start(replica).await;
            }
        }
        _ => storm(app).await,
    }
}

#[test]
fn random_deployments_and_faults_lose_nothing() {
    let runs = on_all_threads(seeds(3, 40), |seed| {
        let run = || {
            Deployment::run(
                seed,
                |settings| settings.expect = 1 + 2 * u32::from(seed % 2 == 0),
                async |app| {
                    app.grow_by(3 + usize::from(seed % 3 == 0) * 2).await;
                    app.create_bucket().await;
                    for _ in 0..4 {
                        random_step(app).await;
                        app.all_ready().await;
                    }
                    app.check(app.running()[0]).await;
                    app.stopwatch.elapsed()
                },
            )
        };
        // Some runs are repeated, and must take the same time.
        let passes = std::panic::catch_unwind(|| {
            let took = run();
            seed % 10 != 0 || took == run()
        });
        (!passes.unwrap_or(false)).then_some(seed)
    });
    let failed: Vec<_> = runs.into_iter().flatten().collect();
    assert!(
        failed.is_empty(),
        "these seeds failed, or could not be repeated: {failed:?}"
    );
}

#[test]
fn replicas_that_start_under_faults_create_one_cluster() {
    on_all_threads(seeds(20, 100), |seed| {
        let expect = u32::try_from(1 + seed % 3).unwrap();
        Deployment::run(
            seed,
            |settings| settings.expect = expect,
            async |app| {
                let starts = async {
                    for _ in 0..6 {
                        app.add().await;
                        // Any side of a partition may have enough nodes.
                        cut_off(
                            app,
                            &[any_of(app, &app.running()), any_of(app, &app.running())],
                        );
                        app.env
                            .sleep(Duration::from_micros(
                                app.env.random_below(10_u64.pow(4 + expect % 3)),
                            ))
                            .await;
                        let restarted = any_of(app, &app.running());
                        app.kill(restarted);
                        app.env
                            .sleep(Duration::from_millis(1 + app.env.random_below(200)))
                            .await;
                        app.start(restarted).await;
                        if app.env.random_below(2) == 0 {
                            app.network.heal_all();
                        }
                    }
                    app.env.sleep(SECOND * 10).await;
                };
                with_cuts(app, starts).await;
                app.all_ready().await;
            },
        );
    });
}

#[test]
fn waiting_nodes_say_what_is_missing() {
    Deployment::run(
        1,
        |_| {},
        async |app| {
            let obstacle = async || {
                app.node(0)
                    .ready(Some(SECOND * 3))
                    .await
                    .unwrap_err()
                    .message()
                    .to_owned()
            };
            app.add().await;
            app.network.set_name(NAME, BTreeSet::new());
            assert!(
                obstacle()
                    .await
                    .contains("app.internal:7400 lists 0 addresses, but not m0:7400")
            );
            app.add().await;
            assert!(
                obstacle()
                    .await
                    .contains("app.internal has 2 of 3 addresses")
            );
            let refused = app.node(0).default_bucket().get("key").await.unwrap_err();
            assert!(refused.message().contains("2 of 3 addresses"), "{refused}");
            app.kill(app.add().await);
            assert!(obstacle().await.contains("m2:7400 does not agree"));
            app.start(2).await;
            app.all_ready().await;
        },
    );
}

#[test]
fn replicas_that_close_at_once_neither_wait_nor_leave() {
    with_replicas(
        4,
        |_| {},
        async |app| {
            let running = app.running();
            let began = app.stopwatch.elapsed();
            let ids: Vec<_> = running
                .iter()
                .map(|replica| app.node(*replica).id())
                .collect();
            app.stop(&running).await;
            assert!(app.stopwatch.elapsed() < began + SECOND * 2);
            for replica in &running {
                app.start(*replica).await;
            }
            app.all_ready().await;
            assert_eq!(
                ids,
                running
                    .iter()
                    .map(|replica| app.node(*replica).id())
                    .collect::<Vec<_>>()
            );
            app.check(0).await;
        },
    );
}

#[test]
fn a_removed_member_joins_again_behind_the_same_handle() {
    with_replicas(
        3,
        |settings| settings.expect = 2,
        async |app| {
            let handle = app.node(2);
            let id = app.node(2).id();
            let is_member = || {
                app.node(0)
                    .topology()
                    .unwrap()
                    .member_with_id(&id)
                    .is_some()
            };
            app.pause_switch(2).begin();
            app.env.sleep(SECOND * 29).await;
            assert!(is_member());
            app.env.sleep(SECOND * 20).await;
            assert!(!is_member());
            // Meanwhile, all members that it knew are replaced.
            for old in [0, 1] {
                app.ready(app.add().await).await;
                app.stop(&[old]).await;
            }
            app.pause_switch(2).end();
            app.env.sleep(SECOND * 5).await;
            app.all_ready().await;
            assert_ne!(handle.id(), id);
            handle.default_bucket().put("key", "value").await.unwrap();
            app.check(2).await;
        },
    );
}

/// A web server recycles its workers, and with them the process that runs the node.
#[test]
fn a_dead_member_is_removed_although_the_others_restart_more_often() {
    with_replicas(
        3,
        |settings| settings.expect = 2,
        async |app| {
            let id = app.node(2).id();
            app.kill(2);
            for replica in [0, 1].repeat(5) {
                app.kill(replica);
                app.env.sleep(SECOND / 10).await;
                app.start(replica).await;
                app.env.sleep(SECOND * 5).await;
            }
            assert!(
                app.node(0)
                    .topology()
                    .unwrap()
                    .member_with_id(&id)
                    .is_none()
            );
            app.check(0).await;
        },
    );
}

#[test]
fn a_member_that_has_left_forwards_requests_and_creates_no_cluster() {
    with_replicas(
        3,
        |settings| settings.expect = 1,
        async |app| {
            let leave = app
                .node(2)
                .start_task(AdminOperation::Leave { node_id: None })
                .await
                .unwrap();
            leave.wait(None).await.unwrap();
            app.ready(app.add().await).await;
            app.stop(&[0]).await;
            app.check(2).await;
            app.stop(&[2]).await;
            app.stop(&[1, 3]).await;
            app.start(2).await;
            let refused = app.node(2).ready(Some(SECOND * 20)).await.unwrap_err();
            assert!(
                refused.message().contains("it was a member before"),
                "{refused}"
            );
            app.start(1).await;
            app.start(3).await;
            app.all_ready().await;
            app.check(2).await;
        },
    );
}

#[test]
fn members_are_not_removed_if_data_could_be_lost_until_an_operator_says_so() {
    for (count, lost) in [(5, [0, 1]), (3, [0, 1])] {
        with_replicas(
            count,
            |_| {},
            async |app| {
                lost.into_iter().for_each(|replica| app.kill(replica));
                app.env.sleep(SECOND * 120).await;
                let status = app.node(2).status().await.unwrap();
                assert_eq!(
                    (status.health.as_str(), status.members.len()),
                    ("unavailable", count)
                );
                assert!(
                    status.notes[0].contains("\"ringkeep cluster recover\""),
                    "{status:?}"
                );
                assert!(
                    status.notes[1].contains("not removed, because data could be lost"),
                    "{status:?}"
                );
                app.node(2).recover().await.unwrap();
                app.grow_by(2).await;
                for key in 0..50 {
                    app.node(2)
                        .default_bucket()
                        .put(format!("{key}"), "value")
                        .await
                        .unwrap();
                }
            },
        );
    }
}

#[test]
fn a_dead_member_with_a_kept_disk_blocks_neither_joins_nor_leaves() {
    with_replicas(
        4,
        |settings| settings.ephemeral = false,
        async |app| {
            let moved = async || {
                app.env.sleep(SECOND).await;
                app.node(1).moved(SECOND * 60).await.unwrap();
            };
            let all = ringkeep_ring::Consistency::All;
            let dead = app.node(0).id();
            for key in 0..50 {
                app.node(1)
                    .bucket(EVENTUAL)
                    .put(format!("{key}"), "value")
                    .consistency(all)
                    .await
                    .unwrap();
            }
            app.kill(0);
            let leave = app
                .node(3)
                .start_task(AdminOperation::Leave { node_id: None })
                .await
                .unwrap();
            leave.wait(Some(SECOND * 60)).await.unwrap();
            app.kill(3);
            moved().await;
            let note = app.node(1).status().await.unwrap().notes[0].clone();
            assert!(
                note.contains(&format!("\"ringkeep cluster remove {dead}\"")),
                "{note}"
            );
            app.ready(app.add().await).await;
            moved().await;
            // It has become an owner without copying, so its own answer must not count yet.
            app.start(0).await;
            while app.node(0).topology().unwrap().epoch < app.node(1).topology().unwrap().epoch {
                app.env.sleep(Duration::from_millis(1)).await;
            }
            for key in 0..50 {
                let read = app
                    .node(0)
                    .bucket(EVENTUAL)
                    .get(format!("{key}"))
                    .consistency(ringkeep_ring::Consistency::One);
                assert!(read.await.unwrap().is_some());
            }
            app.env.sleep(SECOND * 60).await;
            assert_eq!(app.node(0).status().await.unwrap().health, "healthy");
            app.kill(1);
            app.env.sleep(SECOND * 10).await;
            app.check(0).await;
        },
    );
}

#[test]
fn a_member_that_was_removed_during_a_pause_is_not_ready() {
    for pause in 0..10 {
        with_replicas(
            3,
            |settings| settings.expect = 2,
            async |app| {
                app.pause_switch(2).begin();
                app.env
                    .sleep(SECOND * 45 + Duration::from_millis(pause * 10))
                    .await;
                app.pause_switch(2).end();
                app.ready(2).await;
                assert_eq!(app.node(0).topology().unwrap().members.len(), 3);
            },
        );
    }
}

#[test]
fn a_member_that_accepts_no_connections_is_named_removed_and_not_admitted_again() {
    with_replicas(
        4,
        |_| {},
        async |app| {
            [0, 1, 2, 4]
                .iter()
                .for_each(|other| app.network.block_dials(&format!("m{other}"), "m3"));
            app.env.sleep(SECOND * 15).await;
            let status = app.node(0).status().await.unwrap();
            assert!(
                status
                    .notes
                    .iter()
                    .any(|note| note.contains("cannot be reached at m3:7400")),
                "{status:?}"
            );
            app.ready(app.add().await).await;
            let refused = app.node(3).ready(Some(SECOND * 20)).await.unwrap_err();
            assert!(
                refused.message().contains("members cannot reach this node"),
                "{refused}"
            );
            app.network.heal_all();
            app.all_ready().await;
            app.check(3).await;
        },
    );
}

#[test]
fn members_that_are_all_told_to_leave_at_once_stay() {
    with_replicas(
        3,
        |_| {},
        async |app| {
            let leave = async |replica: u32| {
                app.env.sleep(Duration::from_millis(300) * replica).await;
                let task = app
                    .node(replica)
                    .start_task(AdminOperation::Leave { node_id: None })
                    .await
                    .unwrap();
                task.wait(None).await.unwrap();
            };
            futures_util::future::join_all([0, 1, 2].map(leave)).await;
            assert_eq!(
                app.node(0)
                    .topology()
                    .unwrap()
                    .membership()
                    .staying_members()
                    .len(),
                3
            );
        },
    );
}

#[test]
fn an_idle_client_with_fixed_addresses_follows_the_replacement_of_all_members() {
    Deployment::run(
        1,
        |_| {},
        async |app| {
            app.grow_by(3).await;
            let options = ringkeep_store::remote::ConnectOptions::parse(&format!(
                "ringkeep://{}",
                app.node(0).address().unwrap()
            ));
            let transport = app.network.transport("client");
            let client = ringkeep::Client::connect_with(
                options.unwrap(),
                ringkeep::Settings::default(),
                app.env.clone(),
                transport,
            )
            .await
            .unwrap();
            for old in app.running() {
                app.ready(app.add().await).await;
                app.stop(&[old]).await;
                app.env.sleep(Duration::from_secs(2)).await;
            }
            client.default_bucket().put("k", "v").await.unwrap();
        },
    );
}

/// Its connections date from before it had a number, so no handshake tells it.
#[test]
fn a_newcomer_that_was_removed_during_a_pause_joins_again() {
    with_replicas(
        3,
        |_| {},
        async |app| {
            let newcomer = app.add().await;
            while app.node(newcomer).topology().is_none() {
                app.env.sleep(Duration::from_millis(1)).await;
            }
            let first_id = app.node(newcomer).id();
            app.pause_switch(newcomer).begin();
            app.env.sleep(SECOND * 90).await;
            app.pause_switch(newcomer).end();
            app.all_ready().await;
            assert_ne!(app.node(newcomer).id(), first_id);
        },
    );
}

#[test]
fn no_put_fails_while_several_newcomers_are_admitted() {
    on_all_threads(seeds(2, 8), |seed| {
        Deployment::run_archived(seed, 3, eight_without_archive, async |app| {
            let write = async |replica: u32| {
                let node = app.node(replica);
                while node.topology().is_none() {
                    app.env.sleep(SECOND / 1_000).await;
                }
                let end = app.env.deadline(SECOND);
                while !end.passed() {
                    let key = format!("key{}", app.env.random_below(64));
                    let put = node.bucket(EVENTUAL).put(key, "value").w(3).await;
                    app.require(put.is_ok(), &format!("a put: {put:?}")).await;
                }
            };
            app.add_many(6).await;
            join_all(app.running().into_iter().map(write)).await;
        });
    });
}

#[test]
fn a_put_does_not_wait_for_owners_that_have_lost_their_disks() {
    with_replicas(3, keep_disks, async |app| {
        app.kill(1);
        app.kill(2);
        app.env.sleep(SECOND / 10).await;
        for replica in [1, 2] {
            app.wipe(replica);
            app.start(replica).await;
        }
        let bucket = app.node(0).bucket(EVENTUAL);
        for _ in 0..20 {
            app.env.sleep(SECOND / 2).await;
            let limit = app.env.deadline(SECOND / 2);
            let error = bucket.put("key", "value").w(3).await.unwrap_err();
            assert!(!limit.passed(), "{error}");
        }
    });
}

#[test]
fn a_newcomer_that_is_slow_to_connect_reports_no_lost_majority() {
    Deployment::run_archived(1, 3, eight_without_archive, async |app| {
        let is_alarmed = || notices::lines().join("\n").contains("the majority is lost");
        let newcomer = app.create();
        app.isolate(newcomer, &[1, 2]);
        app.start(newcomer).await;
        while app.node(newcomer).topology().is_none() {
            app.env.sleep(SECOND).await;
        }
        app.env.sleep(SECOND * 12).await;
        assert!(!is_alarmed());
        app.network.heal_all();
        app.ready(newcomer).await;
        app.lose(&[0, 1, 2]);
        app.env.sleep(SECOND * 30).await;
        assert!(is_alarmed());
    });
}

#[test]
fn a_cluster_is_not_healthy_before_it_has_all_voters_again() {
    let tune = |settings: &mut Settings| {
        eight_without_archive(settings);
        keep_disks(settings);
    };
    Deployment::run_archived(1, 3, tune, async |app| {
        app.journal.set_load(Load::Idle);
        app.stop(&[1, 2]).await;
        app.node(0).recover().await.unwrap();
        app.start(1).await;
        app.start(2).await;
        let mut was_reported = false;
        while app.node(0).topology().unwrap().voters.len() < 3 {
            let status = app.node(0).status().await.unwrap();
            if status
                .notes
                .iter()
                .any(|note| note.contains("1 of 3 voters are chosen"))
            {
                assert_ne!(status.health, "healthy");
                was_reported = true;
            }
            app.env.sleep(SECOND / 100).await;
        }
        assert!(was_reported);
    });
}
