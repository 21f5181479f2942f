//! Watches, mirrors and channels under random faults, in deployments and at rest. `RINGKEEP_SEEDS`,
//! `RINGKEEP_SEED_FIRST` and `RINGKEEP_SEED` work as for the other seeds.

use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::{BucketSettings, ErrorKind, MirrorOptions, Replicas, Settings, WatchOptions};
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::feeds::{ENDS_EQUAL, IN_ORDER, run};

use super::planted::is_caught;
use super::seeds::{number, on_all_threads, seeds};
use super::strong::create;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn watchers_mirrors_and_subscribers_keep_their_promises_under_faults() {
    if let Some(seed) = number("RINGKEEP_SEED") {
        let report = run(seed);
        report.log.iter().for_each(|line| println!("{line}"));
        assert_eq!(report.violations, []);
        return;
    }
    let seeds = seeds(18, 90);
    let count = seeds.end - seeds.start;
    let results = on_all_threads(seeds, |seed| {
        let report = run(seed);
        (
            report.arrived,
            report
                .violations
                .first()
                .map(|found| format!("seed {seed}: {:.400}", found.to_string())),
        )
    });
    let failures: Vec<_> = results
        .iter()
        .filter_map(|(_, failure)| failure.clone())
        .collect();
    assert!(
        failures.is_empty(),
        "{} seeds failed\n{}",
        failures.len(),
        failures.join("\n")
    );
    let arrived: u64 = results.iter().map(|(arrived, _)| arrived).sum();
    println!("{arrived} changes and messages arrived");
    assert!(
        arrived > count * 100,
        "only {arrived} changes and messages arrived"
    );
}

#[test]
fn a_seed_always_gives_the_same_log() {
    for seed in [0, 3] {
        assert!(run(seed).log == run(seed).log, "seed {seed}");
    }
}

#[test]
fn random_faults_reveal_planted_bugs() {
    const BUGS: [(Bug, &str); 3] = [
        (Bug::WatchersIgnoreGaps, ENDS_EQUAL),
        (Bug::ScansKeepDeletedKeys, ENDS_EQUAL),
        (Bug::OvertakenMessagesArrive, IN_ORDER),
    ];
    on_all_threads(0..BUGS.len() as u64, |at| {
        let (bug, promise) = BUGS[usize::try_from(at).unwrap()];
        is_caught(bug, |seed| {
            run(seed)
                .violations
                .iter()
                .any(|found| found.promise == promise)
        });
    });
}

/// Random runs write too little to fill a session.
#[test]
fn a_full_session_that_does_not_say_so_is_caught() {
    let tune = |settings: &mut Settings| {
        (settings.tuning.frame_bytes, settings.limits.value_bytes) = (1 << 20, 1 << 18);
    };
    is_caught(Bug::DroppedKeysUnreported, |seed| {
        World::run(
            Plan {
                tune,
                ..Plan::new(seed, 1, Durability::Sync)
            },
            async |world| {
                world.cluster.start_all().await.unwrap();
                let db = create(&world.cluster.node(0), "keys", 1).await;
                let client = world.cluster.outside(7).await.unwrap().store;
                let mirror = client
                    .bucket("keys")
                    .mirror(MirrorOptions::default())
                    .await
                    .unwrap();
                world.cluster.apply(&Fault::Links {
                    delay_ms: 200,
                    jitter_ms: 0,
                    lost_per_million: 0,
                    reorder: false,
                });
                let puts = (0..100)
                    .map(|number| db.put(format!("{{t}}{number:0>4000}"), "v").into_future());
                assert!(join_all(puts).await.iter().all(Result::is_ok));
                mirror.sync(None).await.unwrap();
                mirror.len().unwrap() != 100
            },
        )
    });
}

#[test]
fn a_watch_reports_an_outage_and_then_catches_up() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        world.cluster.start_all().await.unwrap();
        let db = create(&world.cluster.outside(7).await.unwrap().store, "jobs", 3).await;
        let watch = db
            .watch(WatchOptions {
                timeout: Some(SECOND * 10),
                ..WatchOptions::default()
            })
            .await
            .unwrap();
        world.cluster.apply(&Fault::Pause { node: 0 });
        assert_eq!(
            watch.next(Some(SECOND * 60)).await.unwrap(),
            None,
            "a majority still answers"
        );
        world.cluster.apply(&Fault::Pause { node: 1 });
        assert_eq!(
            watch.next(Some(SECOND * 20)).await.unwrap_err().kind(),
            ErrorKind::QuorumUnavailable
        );
        world.cluster.apply(&Fault::Resume { node: 0 });
        db.put("k", "v").timeout(SECOND * 30).await.unwrap();
        assert_eq!(
            watch.next(Some(SECOND * 10)).await.unwrap().unwrap().key,
            "k"
        );
    });
}

#[test]
fn a_mirror_and_a_subscriber_survive_the_replacement_of_all_other_replicas() {
    Deployment::run(
        1,
        |_| {},
        async |app| {
            app.grow_by(4).await;
            let mut others = app.running();
            let db = app.node(others.pop().unwrap()).default_bucket();
            let mirror = db.mirror(MirrorOptions::default()).await.unwrap();
            let news = db.subscribe("news").await.unwrap();
            for old in others {
                let new = app.add().await;
                let name = format!("after {old}");
                let arriving = app.node(new).default_bucket();
                let leaving = app.node(old).default_bucket();
                // The first words of one replica, and the last ones of another.
                arriving
                    .publish("news", "hello")
                    .timeout(SECOND * 30)
                    .await
                    .unwrap();
                assert_eq!(
                    news.next(Some(SECOND)).await.unwrap().unwrap().value,
                    "hello"
                );
                app.ready(new).await;
                leaving.publish("news", "goodbye").await.unwrap();
                app.stop(&[old]).await;
                assert_eq!(
                    news.next(Some(SECOND)).await.unwrap().unwrap().value,
                    "goodbye"
                );
                arriving.put(name.clone(), "v").await.unwrap();
                app.env.sleep(SECOND).await;
                assert!(
                    mirror.get(name.as_bytes()).unwrap().is_some() && mirror.age() < SECOND * 2
                );
            }
        },
    );
}

#[test]
fn ten_thousand_idle_watchers_and_subscribers_share_one_poll_at_each_member() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        world.cluster.start_all().await.unwrap();
        let db = create(&world.cluster.outside(7).await.unwrap().store, "many", 3).await;
        let mut watches = Vec::new();
        let mut subscriptions = Vec::new();
        for first in (0..5_000).step_by(250) {
            let names = || (first..first + 250).map(|number| number.to_string());
            let watch = |key: String| {
                db.watch(WatchOptions {
                    key: Some(key.into()),
                    ..WatchOptions::default()
                })
            };
            watches.extend(join_all(names().map(watch)).await);
            subscriptions
                .extend(join_all(names().map(|name| db.subscribe(name).into_future())).await);
        }
        world.cluster.network().record();
        world.env.sleep(SECOND * 10).await;
        let log = world.cluster.network().take_log();
        let frames = log
            .iter()
            .filter(|delivery| delivery.from == "c7" || delivery.to == "c7")
            .count();
        assert!((50..=66).contains(&frames), "{frames} frames in 10 s");
        db.put("4999", "v").await.unwrap();
        db.publish("4999", "m").await.unwrap();
        assert!(
            watches
                .pop()
                .unwrap()
                .unwrap()
                .next(Some(SECOND))
                .await
                .unwrap()
                .is_some()
        );
        assert!(
            subscriptions
                .pop()
                .unwrap()
                .unwrap()
                .next(Some(SECOND))
                .await
                .unwrap()
                .is_some()
        );
    });
}

/// Watchers recover from lost sessions, so only subscribers notice them.
#[test]
fn watches_begin_beside_a_busy_writer_and_lose_no_session() {
    for settings in
        [BucketSettings::named, BucketSettings::eventual].map(|of| of("busy", Replicas::Count(3)))
    {
        World::run(Plan::new(1, 3, Durability::Interval), async |world| {
            world.cluster.start_all().await.unwrap();
            world.cluster.node(0).create_bucket(settings).await.unwrap();
            let writer = world.cluster.node(0);
            let db = world.cluster.outside(7).await.unwrap().store.bucket("busy");
            let news = db.subscribe("news").await.unwrap();
            let _other = db.mirror(MirrorOptions::default()).await.unwrap();
            let writing = join_all(
                (0..8).map(async |_| while writer.bucket("busy").put("k", "v").await.is_ok() {}),
            );
            let watching = async {
                for _ in 0..20 {
                    let watch = db.watch(WatchOptions::default()).await.unwrap();
                    assert_eq!(watch.next(Some(SECOND)).await.unwrap().unwrap().key, "k");
                }
            };
            tokio::select! {
                biased;
                _ = writing => panic!("the writes have failed"),
                () = watching => {}
            }
            db.publish("news", "m").await.unwrap();
            assert!(!news.next(Some(SECOND)).await.unwrap().unwrap().missed);
        });
    }
}

#[test]
fn the_sessions_of_subscribers_that_have_gone_cost_the_others_no_message() {
    World::run(Plan::new(1, 1, Durability::Interval), async |world| {
        world.cluster.start_all().await.unwrap();
        let db = create(&world.cluster.node(0), "chat", 1).await;
        let mut clients = Vec::new();
        for number in 100..130 {
            let client = world.cluster.outside(number).await.unwrap();
            clients.push((
                client.store.bucket("chat").subscribe("room").await.unwrap(),
                client,
            ));
        }
        (101..130).for_each(|number| {
            world
                .cluster
                .network()
                .cut_both("m0", &format!("c{number}"));
        });
        for _ in 0..40 {
            db.publish("room", vec![0; 100_000]).await.unwrap();
            assert!(
                !clients[0]
                    .0
                    .next(Some(SECOND))
                    .await
                    .unwrap()
                    .unwrap()
                    .missed
            );
        }
    });
}
