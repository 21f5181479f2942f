//! A new cluster loads large shards as tables, while its members fail.

use std::time::Duration;

use ringkeep::{BucketSettings, Consistency, Level, ReadOptions, Replicas, Settings};
use ringkeep_archive::Head;
use ringkeep_base::PartitionId;
use ringkeep_base::planted::Bug;
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::Load;
use ringkeep_wire::LinkQuality;

use crate::archive::SECOND;
use crate::planted::is_caught;
use crate::seeds::{on_all_threads, seeds};

const KEYS: u16 = 400;
const PARTITIONS: u16 = 2;

fn value(number: u16) -> Vec<u8> {
    number.to_le_bytes().repeat(10_000)
}

/// Disturbs a cold start. Returns whether all replicas then have all keys.
fn is_loaded_despite(seed: u64, disturb: impl AsyncFnOnce(&Deployment)) -> bool {
    let tune = |settings: &mut Settings| settings.partitions = PARTITIONS.into();
    Deployment::run_archived(seed, 3, tune, async |app| {
        app.journal.set_load(Load::Idle);
        let bucket = app.oldest().default_bucket();
        for number in 0..KEYS {
            bucket
                .put(format!("large{number}"), value(number))
                .await
                .unwrap();
        }
        app.stop(&[0, 1, 2]).await;
        app.network.set_usual(LinkQuality {
            delay_per_mb: SECOND,
            ..LinkQuality::default()
        });
        app.add_many(3).await;
        app.await_head("the takeover", &|head| head.generation == 2)
            .await;
        disturb(app).await;
        app.network.set_usual(LinkQuality::default());
        let head = app
            .await_head("the load", &|head| head.restore.is_none())
            .await;
        app.env.sleep(SECOND * 60).await;
        app.settle().await;
        for replica in app.running() {
            let bucket = app.node(replica).default_bucket();
            for number in 0..KEYS {
                let own_replica = ReadOptions {
                    consistency: Some(Consistency::One),
                    ..ReadOptions::default()
                };
                let found = bucket.get(format!("large{number}")).options(own_replica);
                if found.await.unwrap() != Some(value(number).into()) {
                    return false;
                }
            }
        }
        app.await_generation(head.generation).await;
        true
    })
}

async fn wait_a_little(app: &Deployment) {
    app.env
        .sleep(Duration::from_millis(10 + app.env.random_below(5_000)))
        .await;
}

fn any_replica(app: &Deployment) -> u32 {
    app.running()[usize::try_from(app.env.random_below(3)).unwrap()]
}

async fn fail(app: &Deployment) {
    let replica = any_replica(app);
    match app.env.random_below(6) {
        0 => app.kill(replica),
        1 => app.cut_power(replica),
        2 => {
            app.kill(replica);
            app.wipe(replica);
        }
        3 => {
            app.pause_switch(replica).begin();
            app.env
                .sleep(Duration::from_secs(app.env.random_below(60)))
                .await;
            return app.pause_switch(replica).end();
        }
        4 => {
            app.lose(&[replica]);
            return app.add_many(1).await;
        }
        _ => {
            let all = app.running();
            for replica in &all {
                app.cut_power(*replica);
            }
            wait_a_little(app).await;
            for replica in all {
                app.start(replica).await;
            }
            return;
        }
    }
    wait_a_little(app).await;
    app.start(replica).await;
}

#[test]
fn tables_are_loaded_despite_kills_pauses_and_power_failures() {
    on_all_threads(seeds(12, 300), |seed| {
        let is_loaded = is_loaded_despite(seed, async |app| {
            for _ in 0..=seed % 3 {
                wait_a_little(app).await;
                if app.head().await.restore.is_some() {
                    fail(app).await;
                }
            }
        });
        assert!(is_loaded, "seed {seed}");
    });
}

#[test]
fn half_a_table_does_not_count_as_damage_when_its_loader_is_lost() {
    on_all_threads(seeds(3, 50), |seed| {
        let is_loaded = is_loaded_despite(seed, async |app| {
            app.env.sleep(SECOND * 2).await;
            let begun = app.head().await.restore.clone().unwrap();
            let mut loader = app.running();
            loader.retain(|replica| app.node(*replica).id() == begun.loader.id);
            app.lose(&loader);
            app.add_many(1).await;
            let has_ended = |head: &Head| {
                let floor = head.restore.as_ref().map(|restore| restore.floor);
                assert!(floor <= Some(begun.floor), "the load has begun again");
                floor.is_none()
            };
            app.await_head("another member ends the load", &has_ended)
                .await;
        });
        assert!(is_loaded, "seed {seed}");
    });
}

#[test]
fn a_load_and_a_join_end_although_each_page_takes_longer_than_a_request_may() {
    let is_loaded = is_loaded_despite(0, async |app| {
        app.network.set_usual(slow(12));
        app.await_head("the load", &|head| head.restore.is_none())
            .await;
        let events = BucketSettings::eventual("large events", Replicas::Count(3));
        app.network.set_usual(slow(0));
        app.oldest().create_bucket(events).await.unwrap();
        for bucket in ["default", "large events"] {
            app.oldest()
                .bucket(bucket)
                .put("largest", vec![1; 4 << 20])
                .await
                .unwrap();
        }
        app.network.set_usual(slow(2));
        app.lose(&app.running()[..1]);
        app.add().await;
        app.settle().await;
    });
    assert!(is_loaded);
}

#[test]
fn a_load_that_skips_lost_pages_is_caught() {
    is_caught(Bug::LoadSkipsLostPages, |seed| {
        !is_loaded_despite(seed, async |app| {
            wait_a_little(app).await;
            app.ruin(any_replica(app), PartitionId(0));
        })
    });
}

fn slow(seconds_per_mb: u32) -> LinkQuality {
    LinkQuality {
        delay_per_mb: SECOND * seconds_per_mb,
        ..LinkQuality::default()
    }
}

#[test]
fn large_values_of_eventual_buckets_and_caches_reach_all_owners_over_slow_links() {
    on_all_threads(seeds(6, 100), |seed| {
        let tune = |settings: &mut Settings| {
            settings.partitions = PARTITIONS.into();
            settings.archive_caches = true;
        };
        Deployment::run_archived(seed, 3, tune, async |app| {
            app.journal.set_load(Load::Idle);
            let buckets = [
                BucketSettings::eventual("large events", Replicas::Count(3)),
                BucketSettings {
                    name: "cache".to_owned(),
                    max_bytes: Some(1 << 30),
                    ..BucketSettings::default()
                },
            ];
            let value = vec![1; 4 << 20];
            for bucket in &buckets {
                app.oldest().create_bucket(bucket.clone()).await.unwrap();
                for key in ["a", "b"] {
                    app.oldest()
                        .bucket(&bucket.name)
                        .put(key, value.clone())
                        .await
                        .unwrap();
                }
            }
            app.stop(&[0, 1, 2]).await;
            app.network.set_usual(slow(2));
            app.add_many(3).await;
            app.await_head("the takeover", &|head| head.generation == 2)
                .await;
            if seed % 3 > 0 {
                wait_a_little(app).await;
                fail(app).await;
            }
            app.await_head("the load", &|head| head.restore.is_none())
                .await;
            app.network.set_usual(slow(0));
            app.settle().await;
            for replica in app.running() {
                for (bucket, key) in buckets.iter().zip(["b", "a"]) {
                    let own_replica = ReadOptions {
                        consistency: Some(Consistency::One),
                        ..ReadOptions::default()
                    };
                    let bucket = app.node(replica).bucket(&bucket.name);
                    let found = bucket.get(key).options(own_replica).await.unwrap();
                    assert!(found.is_some_and(|found| found == value), "seed {seed}");
                }
            }
        });
    });
}

#[test]
fn the_status_names_a_link_that_is_too_slow_for_a_record() {
    let tune = |settings: &mut Settings| settings.partitions = PARTITIONS.into();
    Deployment::run_archived(0, 3, tune, async |app| {
        app.journal.set_load(Load::Idle);
        let events = BucketSettings::eventual("large events", Replicas::Count(3));
        app.oldest().create_bucket(events).await.unwrap();
        app.oldest()
            .bucket("large events")
            .put("a", vec![1; 4 << 20])
            .await
            .unwrap();
        app.env.sleep(SECOND * 60).await;
        app.network.set_usual(slow(10));
        app.lose(&app.running()[..1]);
        app.add_many(1).await;
        let patience = app.env.deadline(SECOND * 900);
        while !format!("{:?}", app.oldest().status().await).contains("limits.record_age_ms") {
            assert!(!patience.passed());
            app.env.sleep(SECOND).await;
        }
        app.network.set_usual(slow(0));
        app.settle().await;
    });
}

/// Pauses a founder during the load of an eventual bucket. Returns it just as it goes on.
async fn load_without_one(app: &Deployment) -> u32 {
    app.journal.set_load(Load::Idle);
    let settings = BucketSettings {
        r: Level::Count(1),
        w: Level::Count(3),
        ..BucketSettings::eventual("all", Replicas::Count(3))
    };
    app.oldest().create_bucket(settings).await.unwrap();
    for number in 0..KEYS {
        app.oldest()
            .bucket("all")
            .put(number.to_string(), value(number))
            .await
            .unwrap();
    }
    app.stop(&[0, 1, 2]).await;
    app.network.set_usual(LinkQuality {
        delay_per_mb: SECOND,
        ..LinkQuality::default()
    });
    app.add_many(3).await;
    app.await_head("the takeover", &|head| head.generation == 2)
        .await;
    app.env.sleep(SECOND).await;
    let late = any_replica(app);
    app.pause_switch(late).begin();
    app.await_head("the load", &|head| head.restore.is_none())
        .await;
    app.pause_switch(late).end();
    late
}

#[test]
fn no_member_is_healthy_before_an_owner_has_what_it_has_missed_of_a_load() {
    on_all_threads(seeds(6, 60), |seed| {
        let tune = |settings: &mut Settings| settings.partitions = PARTITIONS.into();
        Deployment::run_archived(seed, 3, tune, async |app| {
            let late = load_without_one(app).await;
            let other = app.running().into_iter().find(|one| *one != late).unwrap();
            let deadline = app.env.deadline(SECOND * 600);
            while app.node(other).status().await.unwrap().health != "healthy" {
                assert!(!deadline.passed(), "seed {seed}");
                app.env.sleep(SECOND / 50).await;
            }
            let notes = app.node(late).status().await.unwrap().notes.join("; ");
            assert!(!notes.contains("on this node"), "seed {seed}: {notes}");
        });
    });
}

#[test]
fn an_owner_that_has_missed_a_load_never_reports_its_keys_as_absent() {
    on_all_threads(seeds(6, 60), |seed| {
        let tune = |settings: &mut Settings| settings.partitions = PARTITIONS.into();
        Deployment::run_archived(seed, 3, tune, async |app| {
            let late = load_without_one(app).await;
            let deadline = app.env.deadline(SECOND * 600);
            for number in (0..KEYS).rev() {
                let found = loop {
                    match app.node(late).bucket("all").get(number.to_string()).await {
                        Ok(found) => break found,
                        Err(error) => assert!(!deadline.passed(), "seed {seed}: {error}"),
                    }
                    app.env.sleep(SECOND / 10).await;
                };
                assert!(
                    found == Some(value(number).into()),
                    "seed {seed}: key {number}"
                );
            }
            app.settle().await;
        });
    });
}
