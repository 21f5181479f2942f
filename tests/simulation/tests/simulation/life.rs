//! Verdicts on missing members, and the writes of those that are declared dead: splits, failed lookups, and outages of
//! the bucket for some members.

use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::{BucketChanges, BucketSettings, Replicas, Settings};
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::{Load, Reach};
use ringkeep_simulation::notices;
use ringkeep_wire::LinkQuality;

use crate::archive::{SECOND, allow_usual_loss, with_three};

pub(crate) fn with_five(test: impl AsyncFnOnce(&Deployment)) {
    Deployment::run_archived(1, 5, |settings| settings.partitions = 8, test);
}

pub(crate) fn ids(app: &Deployment) -> Vec<String> {
    app.running()
        .into_iter()
        .map(|replica| app.node(replica).id())
        .collect()
}

pub(crate) async fn notes(app: &Deployment, replica: u32) -> String {
    app.node(replica).status().await.unwrap().notes.join("\n")
}

#[test]
fn neither_side_of_a_split_is_declared_dead_while_it_reaches_the_archive() {
    for side in [[0, 1], [3, 4]] {
        with_five(async |app| {
            let span = app.span().await;
            let before = ids(app);
            app.split_off(&side);
            side.iter().for_each(|replica| app.list(*replica, false));
            app.env.sleep(SECOND * 150).await;
            let notes = notes(app, 2).await;
            app.require(!notes.contains("ringkeep re"), "no advice to an operator")
                .await;
            app.network.heal_all();
            side.iter().for_each(|replica| app.list(*replica, true));
            app.settle_and_check("the split has healed").await;
            app.require(
                app.span().await == span && ids(app) == before,
                "the same members",
            )
            .await;
        });
    }
}

#[test]
fn two_survivors_that_are_split_do_not_both_recover() {
    with_five(async |app| {
        let span = app.span().await;
        allow_usual_loss(app).await;
        app.lose(&[0, 1, 2]);
        app.split_off(&[3]);
        app.env.sleep(SECOND * 120).await;
        app.require(app.head().await.roster.verdict.is_none(), "no verdict")
            .await;
        app.network.heal_all();
        app.await_recovery(span).await;
        app.settle_and_check("both have recovered together").await;
    });
}

#[test]
fn another_member_archives_if_the_archiver_lacks_the_bucket() {
    with_three(async |app| {
        app.cut_off_bucket(0, true);
        app.env.sleep(SECOND * 90).await;
        allow_usual_loss(app).await;
        app.require(
            notes(app, 0).await.contains("cannot read"),
            "a note on the member",
        )
        .await;
        app.lose(&[0, 1, 2]);
        app.add_many(3).await;
        app.await_generation(2).await;
    });
}

#[test]
fn the_only_owner_of_a_cache_is_lost_without_a_recovery() {
    with_three(async |app| {
        let cache = BucketSettings {
            max_bytes: Some(64 << 20),
            ..BucketSettings::named("cache", Replicas::Count(1))
        };
        app.oldest().create_bucket(cache).await.unwrap();
        let replacement = async {
            app.lose(&[2]);
            app.add().await;
            app.settle_and_check("the member is replaced").await;
        };
        tokio::select! {
            biased;
            _ = app.require_service_without(0, &[2]) => {}
            () = replacement => {}
        }
        app.require(app.head().await.roster.verdict.is_none(), "no verdict")
            .await;
        for index in 0..16 {
            app.oldest()
                .bucket("cache")
                .put(format!("page{index}"), "value")
                .await
                .unwrap();
        }
    });
}

#[test]
fn a_member_without_the_shard_of_a_colocated_bucket_is_replaced() {
    with_three(async |app| {
        let mut single = BucketSettings::named("colocated", Replicas::Count(1));
        single.colocated = true;
        app.oldest().create_bucket(single).await.unwrap();
        let topology = app.oldest().topology().unwrap();
        let single = topology.bucket_named("colocated").unwrap();
        let owner = topology.owners(topology.partition_of(single.id, b""), single)[0];
        let mut others = app.running();
        others.retain(|replica| app.node(*replica).id() != topology.members[&owner].id);
        app.lose(&others[..1]);
        app.add().await;
        app.settle_and_check("the member is replaced").await;
        assert!(app.oldest().topology().unwrap().lost.is_empty());
    });
}

#[test]
fn a_failed_lookup_is_no_evidence_of_a_death() {
    with_three(async |app| {
        let before = ids(app);
        for replica in 0..3 {
            app.list(replica, false);
        }
        app.pause_switch(1).begin();
        app.pause_switch(2).begin();
        app.env.sleep(SECOND * 180).await;
        for replica in 0..3 {
            app.list(replica, true);
            app.pause_switch(replica).end();
        }
        app.settle_and_check("the pause has ended").await;
        app.require(ids(app) == before, "the same members").await;
    });
}

#[test]
fn dead_members_that_stay_listed_and_silent_do_not_block_a_restore_forever() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        let new = [app.create(), app.create(), app.create()];
        for replica in 0..3 {
            app.kill(replica);
            app.isolate(replica, &new);
        }
        for replica in new {
            app.start(replica).await;
        }
        app.env.sleep(SECOND * 60).await;
        let ready = app.node(3).ready(Some(SECOND)).await.unwrap_err();
        assert!(ready.message().contains("The wait ends at"), "{ready}");
        let waited = app.await_generation(2).await;
        app.require(
            waited < SECOND * 600,
            &format!("ten minutes in all: {waited:?}"),
        )
        .await;
    });
}

#[test]
fn the_time_in_which_nobody_ran_is_no_lag() {
    with_three(async |app| {
        let span = app.span().await;
        allow_usual_loss(app).await;
        app.lose(&[0, 1, 2]);
        app.env.sleep(SECOND * 900).await;
        app.start(0).await;
        app.await_recovery(span).await;
    });
}

#[test]
fn survivors_that_have_missed_epochs_recover_in_place() {
    with_five(async |app| {
        let span = app.span().await;
        app.split_off(&[3, 4]);
        let late = BucketSettings::named("late", Replicas::Count(3));
        app.node(0).create_bucket(late).await.unwrap();
        let new = app.create();
        app.isolate(new, &[3, 4]);
        app.start(new).await;
        app.env.sleep(SECOND * 20).await;
        let reach = Reach {
            strong_ms: app.stopwatch.elapsed_ms() - 10_000,
            eventual_ms: 0,
        };
        app.journal.allow_loss(span, reach);
        app.lose(&[0, 1, 2, new]);
        let waited = app.await_recovery(span).await;
        app.require(waited < SECOND * 60, &format!("no long wait: {waited:?}"))
            .await;
        app.node(3)
            .bucket("late")
            .put("key", "value")
            .await
            .unwrap();
    });
}

#[test]
fn fallbacks_keep_sloppy_writes_until_their_dead_owners_have_successors() {
    let tune = |settings: &mut Settings| settings.partitions = 32;
    Deployment::run_archived(1, 5, tune, async |app| {
        let span = app.span().await;
        let sloppy = BucketSettings {
            sloppy: true,
            ..BucketSettings::eventual("sloppy", Replicas::Count(2))
        };
        app.node(3).create_bucket(sloppy).await.unwrap();
        let bucket = app.node(3).bucket("sloppy");
        app.node(3).wait_archived(None).await.unwrap();
        app.allow_loss_of_lag().await;
        app.lose(&[0, 1, 2]);
        app.env.sleep(SECOND * 12).await;
        let topology = app.node(3).topology().unwrap();
        let settings = topology.bucket_named("sloppy").unwrap();
        let survivors = ids(app);
        let mut written = Vec::new();
        for key in (0..128).map(|index| format!("{index}")) {
            let partition = topology.partition_of(settings.id, key.as_bytes());
            let owners = topology.owners(partition, settings);
            let has_owner = owners
                .iter()
                .any(|owner| survivors.contains(&topology.members[owner].id));
            if !has_owner && bucket.put(key.clone(), "value").await.is_ok() {
                written.push(key);
            }
        }
        assert!(!written.is_empty());
        app.await_recovery(span).await;
        app.env.sleep(SECOND * 20).await;
        for key in written {
            assert!(bucket.get(key.clone()).await.unwrap().is_some(), "{key}");
        }
    });
}

#[test]
fn only_the_shards_of_a_cache_that_have_lost_their_majority_are_emptied() {
    for has_archive in [true, false] {
        let tune = |settings: &mut Settings| {
            settings.partitions = 16;
            settings.archive.take_if(|_| !has_archive);
        };
        Deployment::run_archived(1, 5, tune, async |app| {
            let node = app.oldest();
            for bucket in node.buckets().unwrap() {
                let everywhere = BucketChanges {
                    n: Some(Replicas::Count(5)),
                    ..BucketChanges::default()
                };
                node.alter_bucket(&bucket.name, everywhere).await.unwrap();
            }
            let cache = BucketSettings {
                max_bytes: Some(64 << 20),
                ..BucketSettings::named("cache", Replicas::Count(3))
            };
            node.create_bucket(cache).await.unwrap();
            app.settle().await;
            let keys = Vec::from_iter((0..64).map(|index| format!("page{index}")));
            for key in &keys {
                node.bucket("cache").put(key.clone(), "old").await.unwrap();
            }
            // The survivors miss some of these writes.
            app.split_off(&[3, 4]);
            let replace = async |key: &String| {
                let sides = [0, 3].map(|replica| app.node(replica).bucket("cache"));
                join_all(
                    sides
                        .iter()
                        .map(|side| side.put(key.clone(), "new").into_future()),
                )
                .await
            };
            app.env.sleep(SECOND * 5).await;
            let written = join_all(keys.iter().map(replace)).await;
            assert!(
                written.iter().all(|sides| sides.iter().any(Result::is_ok)),
                "{written:?}"
            );
            app.lose(&[3, 4]);
            app.add_many(2).await;
            app.settle_and_check("the members are replaced").await;
            let mut kept = 0;
            for key in keys {
                let found = node.bucket("cache").get(key).await.unwrap();
                assert!(
                    found.as_ref().is_none_or(|value| value == "new"),
                    "{found:?}"
                );
                kept += usize::from(found.is_some());
            }
            assert!((1..64).contains(&kept), "{kept}");
            assert_eq!(node.topology().unwrap().forced.number, 0, "no recovery");
        });
    }
}

#[test]
fn shards_without_an_owner_keep_their_loaded_keys_while_a_replacement_joins() {
    Deployment::run_archived(
        1,
        3,
        |settings| settings.partitions = 32,
        async |app| {
            let buckets = [
                BucketSettings::named("one", Replicas::Count(1)),
                BucketSettings::eventual("other", Replicas::Count(1)),
            ];
            for bucket in &buckets {
                app.oldest().create_bucket(bucket.clone()).await.unwrap();
                for index in 0..128 {
                    app.oldest()
                        .bucket(&bucket.name)
                        .put(format!("{index}"), "value")
                        .await
                        .unwrap();
                }
            }
            for lost in [2, 0] {
                let span = app.span().await;
                app.new_store().wait_archived(None).await.unwrap();
                allow_usual_loss(app).await;
                app.lose(&[lost]);
                app.add().await;
                app.await_recovery(span).await;
                app.settle().await;
                for bucket in &buckets {
                    for index in 0..128 {
                        let found = app
                            .oldest()
                            .bucket(&bucket.name)
                            .get(format!("{index}"))
                            .await;
                        assert!(
                            matches!(found, Ok(Some(_))),
                            "{} {index}: {found:?}",
                            bucket.name
                        );
                    }
                }
            }
        },
    );
}

#[test]
fn a_member_that_has_yielded_in_vain_restores_the_majority() {
    with_three(async |app| {
        let span = app.span().await;
        let new = app.create();
        app.isolate(2, &[0, 1, new]);
        app.kill(2);
        app.kill(1);
        app.start(new).await;
        app.env.sleep(SECOND * 60).await;
        app.start(1).await;
        app.env.sleep(SECOND * 45).await;
        app.check_journal(0, "the member is back").await;
        app.require(app.span().await == span, "no recovery").await;
    });
}

#[test]
fn all_owners_of_a_partition_are_lost_and_replaced() {
    for seed in 1..=3 {
        Deployment::run_archived(
            seed,
            6,
            |settings| settings.partitions = 16,
            async |app| {
                let span = app.span().await;
                let owners = app.node(0).ring().unwrap().remove(0);
                let mut lost = app.running();
                lost.retain(|replica| owners.contains(&app.node(*replica).id()));
                allow_usual_loss(app).await;
                app.lose(&lost);
                app.add_many(3).await;
                let waited = app.await_recovery(span).await;
                app.require(waited < SECOND * 60, &format!("no long wait: {waited:?}"))
                    .await;
                app.settle_and_check("the replacements have joined").await;
            },
        );
    }
}

#[test]
fn a_member_that_has_missed_an_epoch_serves_again_if_others_have_it() {
    with_five(async |app| {
        let span = app.span().await;
        let ring = app.node(0).ring().unwrap();
        let mut lost = app.running();
        lost.retain(|replica| ring[0][..2].contains(&app.node(*replica).id()));
        app.split_off(&lost[..1]);
        let new = app.create();
        app.isolate(lost[0], &[new]);
        app.kill(lost[0]);
        app.kill(lost[1]);
        app.start(new).await;
        app.env.sleep(SECOND * 30).await;
        app.start(lost[1]).await;
        app.env.sleep(SECOND * 60).await;
        app.check_journal(new, "the member is back").await;
        app.require(app.span().await == span, "no recovery").await;
    });
}

#[test]
fn both_sides_of_a_split_archive_their_shards() {
    for changes_epoch in [false, true] {
        with_five(async |app| {
            let span = app.span().await;
            app.split_off(&[3, 4]);
            if changes_epoch {
                let late = BucketSettings::named("late", Replicas::Count(3));
                app.node(0).create_bucket(late).await.unwrap();
            }
            app.env.sleep(SECOND * 150).await;
            let now_ms = app.stopwatch.elapsed_ms();
            let reach = Reach {
                strong_ms: now_ms - 15_000,
                eventual_ms: now_ms - 45_000,
            };
            app.journal.allow_loss(span, reach);
            app.lose(&app.running());
            app.add_many(3).await;
            app.await_generation(2).await;
        });
    }
}

#[test]
fn a_lock_is_lost_as_soon_as_its_holder_hears_of_a_recovery() {
    with_three(async |app| {
        let span = app.span().await;
        allow_usual_loss(app).await;
        app.split_off(&[1, 2]);
        for replica in [1, 2] {
            app.cut_off_bucket(replica, true);
            app.list(replica, false);
        }
        app.env.sleep(SECOND * 5).await;
        let take = |replica| {
            app.node(replica)
                .default_bucket()
                .strong()
                .lock("long")
                .ttl(SECOND * 900)
        };
        let first = take(1).await.unwrap();
        app.await_recovery(span).await;
        let second = take(0).await.unwrap();
        app.network.heal_all();
        app.env.sleep(SECOND * 5).await;
        assert!(first.check().is_err() && second.check().is_ok());
    });
}

#[test]
fn new_replicas_that_keep_being_killed_still_finish_their_claim() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        app.lose(&[0, 1, 2]);
        let new = [app.create(), app.create(), app.create()];
        for _ in 0..14 {
            for replica in new {
                app.start(replica).await;
            }
            app.env.sleep(SECOND * 4).await;
            new.iter().for_each(|replica| app.kill(*replica));
            app.env.sleep(SECOND * 5).await;
        }
        assert_eq!(app.head().await.generation, 2);
    });
}

#[test]
fn a_cache_waits_for_a_replacement_instead_of_shrinking_a_cluster_of_three() {
    with_three(async |app| {
        let cache = BucketSettings {
            max_bytes: Some(64 << 20),
            ..BucketSettings::named("cache", Replicas::Count(1))
        };
        app.oldest().create_bucket(cache).await.unwrap();
        app.lose(&[2]);
        app.env.sleep(SECOND * 60).await;
        let notes = notes(app, 0).await;
        assert!(
            notes.contains("caches lack a quorum") && notes.contains("Start one"),
            "{notes}"
        );
        app.add().await;
        app.settle().await;
        for index in 0..16 {
            app.oldest()
                .bucket("cache")
                .put(format!("page{index}"), "value")
                .await
                .unwrap();
        }
        let advises =
            |line: &String| line.starts_with("ERROR") || line.contains("ringkeep cluster recover");
        assert!(!notices::lines().iter().any(advises));
    });
}

#[test]
fn members_with_a_slow_archive_still_object() {
    for delay_ms in [1_000, 2_000] {
        with_three(async |app| {
            let own = BucketSettings::named("own", Replicas::Count(1));
            app.node(0).create_bucket(own).await.unwrap();
            app.split_off(&[0]);
            for replica in [1, 2] {
                app.slow_down_bucket(replica, Duration::from_millis(delay_ms));
                app.list(replica, false);
            }
            // The claimant has something to upload in each interval.
            let own = app.node(0).bucket("own");
            for index in 0..1_800 {
                let put = own.put(format!("{index}"), "value").timeout(SECOND / 10);
                let _few_succeed =
                    tokio::join!(biased; put.into_future(), app.env.sleep(SECOND / 10));
            }
            app.require(app.head().await.roster.verdict.is_none(), "no verdict")
                .await;
        });
    }
}

#[test]
fn a_new_cluster_recovers_before_it_has_the_buckets_of_its_archive() {
    with_three(async |app| {
        app.stop(&[0, 1, 2]).await;
        let new = [app.create(), app.create(), app.create()];
        for replica in new {
            app.slow_down_bucket(replica, SECOND);
            app.start(replica).await;
        }
        app.await_head("the takeover", &|head| head.generation == 2)
            .await;
        app.lose(&new[..2]);
        app.slow_down_bucket(new[2], Duration::ZERO);
        app.add_many(2).await;
        app.await_generation(2).await;
    });
}

#[test]
fn paused_members_stop_serving_as_soon_as_they_meet_their_successors() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        for replica in 0..3 {
            app.pause_switch(replica).begin();
            app.list(replica, false);
        }
        app.add_many(3).await;
        app.await_head("the load", &|head| {
            head.generation == 2 && head.restore.is_none()
        })
        .await;
        for replica in 0..3 {
            app.pause_switch(replica).end();
        }
        app.env.sleep(SECOND).await;
        for replica in 0..3 {
            let topology = app.node(replica).topology();
            assert!(topology.is_none_or(|topology| topology.generation == 2));
        }
    });
}

#[test]
fn a_replaced_cluster_without_its_archive_is_reported_by_both() {
    with_three(async |app| {
        app.journal.set_load(Load::Idle);
        let new = [app.create(), app.create(), app.create()];
        for replica in 0..3 {
            app.cut_off_bucket(replica, true);
            app.list(replica, false);
        }
        for replica in new {
            app.start(replica).await;
        }
        app.await_head("the takeover", &|head| head.generation == 2)
            .await;
        (0..3).for_each(|replica| app.list(replica, true));
        app.env.sleep(SECOND * 70).await;
        for replica in [0, new[0]] {
            app.require(
                notes(app, replica).await.contains("another cluster"),
                "a note",
            )
            .await;
        }
    });
}

#[test]
fn a_replacement_with_half_a_copy_recovers_alone() {
    with_three(async |app| {
        app.add_ballast(48 << 20).await;
        let cache = BucketSettings {
            max_bytes: Some(64 << 20),
            ..BucketSettings::named("cache", Replicas::Count(3))
        };
        app.oldest().create_bucket(cache).await.unwrap();
        app.oldest()
            .bucket("cache")
            .put("page", "old")
            .await
            .unwrap();
        app.oldest().wait_archived(None).await.unwrap();
        let span = app.span().await;
        app.network.set_usual(LinkQuality {
            delay_per_mb: SECOND,
            ..LinkQuality::default()
        });
        app.kill(2);
        app.wipe(2);
        app.env.sleep(SECOND).await;
        app.start(2).await;
        app.env.sleep(SECOND * 13).await;
        let topology = app.node(2).topology().unwrap();
        assert!(
            topology.move_plan().is_moving() && topology.membership().full_members().len() == 3
        );
        app.allow_loss_of_lag().await;
        app.lose(&[0, 1]);
        app.network.set_usual(LinkQuality::default());
        app.add_many(2).await;
        app.await_recovery(span).await;
        assert_eq!(app.node(2).bucket("cache").get("page").await.unwrap(), None);
    });
}
