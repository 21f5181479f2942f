//! Never empty by accident: outages of the bucket, wrong settings, damage, rivals, and failures during a restore.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use ringkeep::{BucketSettings, Replicas, Secret, Settings};
use ringkeep_archive::{Head, ObjectFaults};
use ringkeep_simulation::deployment::{Deployment, EVENTUAL, GRACE};
use ringkeep_simulation::journal::{Load, Reach};

use crate::archive::{SECOND, allow_usual_loss, keep_disks, kill_all_and_restore, with_three};

pub(crate) fn set_down(app: &Deployment, is_down: bool) {
    app.objects.set_faults(ObjectFaults {
        is_down,
        ..ObjectFaults::default()
    });
}

/// All objects except those with which a node probes the server.
fn lasting_objects(app: &Deployment) -> BTreeMap<String, Bytes> {
    let mut objects = app.objects.contents();
    objects.retain(|name, _| !name.starts_with("scratch/"));
    objects
}

/// Checks that a replica does not get ready, names the cause, and answers no read.
pub(crate) async fn expect_unready(app: &Deployment, replica: u32, cause: &str) {
    let node = app.node(replica);
    let ready = node.ready(Some(SECOND * 60)).await;
    let names_cause = ready
        .as_ref()
        .is_err_and(|error| error.message().contains(cause));
    app.require(names_cause, &format!("an error with {cause:?}: {ready:?}"))
        .await;
    let read = node.default_bucket().get("key0").await;
    app.require(read.is_err(), &format!("no answer to a read: {read:?}"))
        .await;
}

/// Starts three replicas that must refuse the archive and leave it as it is.
async fn expect_refusal(app: &Deployment, cause: &str) {
    let before = lasting_objects(app);
    app.add_many(3).await;
    expect_unready(app, app.running()[1], cause).await;
    app.require(lasting_objects(app) == before, "no object has changed")
        .await;
}

/// Replaces the replicas that have refused the archive. The new ones must find all data.
async fn expect_restore(app: &Deployment) {
    app.lose(&app.running());
    app.add_many(3).await;
    app.await_generation(2).await;
}

#[test]
fn a_cluster_outlasts_an_outage_and_catches_up() {
    with_three(async |app| {
        set_down(app, true);
        app.env.sleep(SECOND * 40).await;
        for replica in app.running() {
            let status = app.node(replica).status().await.unwrap();
            let has_note = status.notes.iter().any(|note| note.contains("archive"));
            let is_reported = status.health == "degraded" && has_note;
            app.require(is_reported, "all members report the outage")
                .await;
        }
        app.ready(app.add().await).await;
        app.stop(&[0]).await;
        app.settle_and_check("the archiver was replaced during the outage")
            .await;
        set_down(app, false);
        app.env.sleep(SECOND * 40).await;
        let status = app.oldest().status().await.unwrap();
        app.require(status.health == "healthy", "the cluster has caught up")
            .await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn short_outages_leave_no_gap() {
    with_three(async |app| {
        for _ in 0..8 {
            set_down(app, true);
            app.env.sleep(SECOND * 2).await;
            set_down(app, false);
            app.env.sleep(SECOND * 2).await;
        }
        app.env.sleep(SECOND * 11).await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn close_fails_if_the_archive_cannot_be_written() {
    with_three(async |app| {
        set_down(app, true);
        let closes = (0..3).map(|replica| app.node(replica).close(Some(GRACE)));
        let closed = join_all(closes).await;
        let mut errors = closed.iter().filter_map(|result| result.as_ref().err());
        let is_told = errors.any(|error| error.message().contains("without archiving"));
        assert!(is_told, "{closed:?}");
    });
}

#[test]
fn a_new_cluster_waits_for_a_bucket_that_is_down_or_denies_access() {
    for (is_denied, cause) in [(false, "status 500"), (true, "denied")] {
        with_three(async |app| {
            app.stop(&[0, 1, 2]).await;
            app.objects.set_faults(ObjectFaults {
                is_down: true,
                is_denied,
                ..ObjectFaults::default()
            });
            expect_refusal(app, cause).await;
            set_down(app, false);
            app.await_generation(2).await;
        });
    }
}

#[test]
fn a_wrong_secret_or_name_is_refused() {
    with_three(async |app| {
        app.stop(&[0, 1, 2]).await;
        let mut secret = Some(Secret::new("another-secret-of-another-archive-0123456789"));
        app.configure(|settings| std::mem::swap(&mut settings.archive_secret, &mut secret));
        expect_refusal(app, "archive_secret").await;
        app.lose(&app.running());
        app.configure(|settings| {
            settings.archive_secret = secret;
            settings.cluster_name = Some("staging".to_owned());
        });
        expect_refusal(app, "cluster_name").await;
        app.configure(|settings| settings.cluster_name = None);
        expect_restore(app).await;
    });
}

#[test]
fn a_damaged_or_missing_segment_is_refused() {
    with_three(async |app| {
        app.add_ballast(64 << 10).await;
        app.stop(&[0, 1, 2]).await;
        // Members that overtake each other may leave segments that no head names, so this harms all.
        let mut segments = app.objects.contents();
        segments.retain(|name, _| name.starts_with("segments/"));
        for (name, bytes) in &segments {
            let mut damaged = bytes.to_vec();
            damaged[bytes.len() / 2] ^= 1;
            app.objects.overwrite(name, damaged.into());
        }
        expect_refusal(app, "segments/").await;
        app.lose(&app.running());
        for name in segments.keys() {
            app.objects.remove(name);
        }
        expect_refusal(app, "segments/").await;
        for (name, bytes) in segments {
            app.objects.overwrite(&name, bytes);
        }
        expect_restore(app).await;
    });
}

#[test]
fn a_server_that_ignores_conditions_is_refused() {
    with_three(async |app| {
        app.stop(&[0, 1, 2]).await;
        app.objects.set_faults(ObjectFaults {
            ignores_conditions: true,
            ..ObjectFaults::default()
        });
        expect_refusal(app, "conditional writes").await;
    });
}

#[test]
fn a_second_set_leaves_the_archive_of_a_living_one_alone() {
    with_three(async |app| {
        let cluster = app.head().await.roster.cluster;
        let others = app.add_other_set().await;
        app.env.sleep(SECOND * 40).await;
        expect_unready(app, others[1], "its own archive").await;
        app.require(
            app.head().await.roster.cluster == cluster,
            "the first set has the head",
        )
        .await;
        app.lose(&others);
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_set_that_was_succeeded_during_a_pause_joins_its_successor() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        for replica in 0..3 {
            app.pause_switch(replica).begin();
            app.list(replica, false);
        }
        app.add_many(3).await;
        app.await_generation(2).await;
        for replica in 0..3 {
            app.list(replica, true);
            app.pause_switch(replica).end();
        }
        app.env.sleep(SECOND * 30).await;
        app.settle_and_check("the first set has joined the second")
            .await;
        assert_eq!(app.node(0).topology().unwrap().generation, 2);
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn another_member_continues_a_restore() {
    for is_paused in [false, true] {
        // With little memory, the data takes several requests.
        let tune = |settings: &mut Settings| settings.memory_bytes = 64 << 20;
        Deployment::run_archived(1, 3, tune, async |app| {
            app.add_ballast(10 << 20).await;
            app.stop(&[0, 1, 2]).await;
            // The restore must last long enough to record its progress.
            app.objects.set_faults(ObjectFaults {
                latency: SECOND * 8,
                ..ObjectFaults::default()
            });
            app.add_many(3).await;
            let has_progress = |head: &Head| {
                head.restore
                    .as_ref()
                    .is_some_and(|restore| restore.after.is_some())
            };
            let begun = app
                .await_head("the restore records its progress", &has_progress)
                .await;
            let is_loader = |replica: &u32| {
                app.node(*replica).id() == begun.restore.as_ref().unwrap().loader.id
            };
            let loader = app.running().into_iter().find(is_loader).unwrap();
            if is_paused {
                app.pause_switch(loader).begin();
            } else {
                app.lose(&[loader]);
            }
            app.objects.set_faults(ObjectFaults::default());
            app.add().await;
            let is_open = |head: &Head| {
                let (Some(now), Some(before)) = (&head.restore, &begun.restore) else {
                    return true;
                };
                assert!(
                    now.after >= before.after,
                    "the restore went back from {before:?} to {now:?}"
                );
                false
            };
            app.await_head("another member ends the restore", &is_open)
                .await;
            // The application deletes restored keys meanwhile, which the first loader must not bring back.
            app.env.sleep(SECOND * 20).await;
            app.pause_switch(loader).end();
            app.env.sleep(SECOND * 10).await;
            app.settle_and_check(&format!("the restore has ended, paused: {is_paused}"))
                .await;
            app.require(app.head().await.generation == 2, "one restore was enough")
                .await;
        });
    }
}

#[test]
fn the_waits_outlast_processes_that_live_for_fifteen_seconds() {
    for lost in [&[0_u32, 1, 2][..], &[1, 2][..]] {
        with_three(async |app| {
            let span = app.span().await;
            allow_usual_loss(app).await;
            app.lose(lost);
            app.add_many(u32::try_from(lost.len()).unwrap()).await;
            let deadline = app.env.deadline(SECOND * 240);
            loop {
                app.env.sleep(SECOND * 15).await;
                if app.span().await != span {
                    break;
                }
                app.require(!deadline.passed(), &format!("a recovery without {lost:?}"))
                    .await;
                for replica in app.running() {
                    app.kill(replica);
                    app.env.sleep(SECOND / 10).await;
                    app.start(replica).await;
                }
            }
            app.settle_and_check("the cluster has recovered").await;
        });
    }
}

/// Writes a key of the eventual bucket that the journal does not use, and waits until the archive has it.
async fn archive_a_key(app: &Deployment) {
    let node = app.oldest();
    let bucket = node.store().bucket(EVENTUAL);
    bucket.put("doomed", "value").await.unwrap();
    node.wait_archived(None).await.unwrap();
}

async fn delete_the_key(app: &Deployment) {
    let bucket = app.oldest().store().bucket(EVENTUAL);
    bucket.delete("doomed").await.unwrap();
}

async fn require_the_key_is_gone(app: &Deployment) {
    let bucket = app.oldest().store().bucket(EVENTUAL);
    let found = bucket.get("doomed").await.unwrap();
    app.require(found.is_none(), "the deleted key has not returned")
        .await;
}

fn collected(app: &Deployment) -> f64 {
    let of = |replica: u32| app.node(replica).store().metrics()["tombstone_gc_removed"];
    app.running().into_iter().map(of).sum()
}

#[test]
fn a_removed_member_brings_no_deleted_key_back() {
    with_three(async |app| {
        archive_a_key(app).await;
        let removed = app.node(2);
        app.isolate(2, &[0, 1, 3]);
        app.list(2, false);
        app.add().await;
        let is_gone = |head: &Head| head.roster.members.iter().all(|one| one.id != removed.id());
        app.await_head("the member is removed", &is_gone).await;
        delete_the_key(app).await;
        app.env.sleep(SECOND * 180).await;
        // It cannot hand over, which may be an error.
        let _closed = removed.close(Some(GRACE)).await;
        app.lose(&[2]);
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
        require_the_key_is_gone(app).await;
    });
}

#[test]
fn a_tombstone_is_collected_only_once_it_is_archived() {
    with_three(async |app| {
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 180).await;
        archive_a_key(app).await;
        set_down(app, true);
        let before = collected(app);
        delete_the_key(app).await;
        app.env.sleep(SECOND * 180).await;
        app.require(collected(app) <= before, "the tombstone stays")
            .await;
        set_down(app, false);
        app.env.sleep(SECOND * 60).await;
        app.require(collected(app) > before, "the tombstone is collected")
            .await;
        app.stop(&[0, 1, 2]).await;
        app.add_many(3).await;
        app.await_generation(2).await;
        require_the_key_is_gone(app).await;
    });
}

#[test]
fn a_later_loss_does_not_count_as_lag() {
    Deployment::run_archived(
        1,
        5,
        |_| {},
        async |app| {
            for replica in [2, 3, 4] {
                app.kill(replica);
            }
            app.env.sleep(SECOND * 300).await;
            app.kill(1);
            app.await_head("a verdict", &|head| head.roster.verdict.is_some())
                .await;
        },
    );
}

#[test]
fn a_survivor_with_much_newer_data_than_the_archive_keeps_it() {
    with_three(async |app| {
        let span = app.span().await;
        set_down(app, true);
        app.env.sleep(SECOND * 180).await;
        let now_ms = app.stopwatch.elapsed_ms() - 1_000;
        app.journal.allow_loss(
            span,
            Reach {
                strong_ms: now_ms,
                eventual_ms: now_ms,
            },
        );
        app.lose(&[1, 2]);
        app.env.sleep(SECOND * 10).await;
        set_down(app, false);
        app.add_other_set().await;
        app.await_recovery(span).await;
    });
}

#[test]
fn shards_without_an_owner_wait_for_an_operator_if_the_archive_is_far_behind() {
    Deployment::run_archived(
        1,
        5,
        |_| {},
        async |app| {
            set_down(app, true);
            app.env.sleep(SECOND * 120).await;
            let owners = app.node(0).ring().unwrap().remove(0);
            let mut lost = app.running();
            lost.retain(|replica| owners.contains(&app.node(*replica).id()));
            app.lose(&lost);
            app.env.sleep(SECOND * 10).await;
            set_down(app, false);
            app.env.sleep(SECOND * 120).await;
            app.require(app.head().await.roster.verdict.is_none(), "no verdict")
                .await;
            require_note(app, app.running()[0], "ringkeep cluster recover").await;
        },
    );
}

#[test]
fn an_old_image_of_a_disk_does_not_replace_the_archive() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        let image = app.copy(0);
        app.env.sleep(SECOND * 90).await;
        app.lose(&[0]);
        app.env.sleep(SECOND).await;
        let before = lasting_objects(app);
        for _ in 0..2 {
            app.start(image).await;
            app.env.sleep(SECOND * 30).await;
            require_note(app, image, "newer cop").await;
            app.kill(image);
            app.env.sleep(SECOND).await;
        }
        app.require(lasting_objects(app) == before, "no object has changed")
            .await;
    });
}

#[test]
fn old_images_of_all_disks_do_not_replace_the_archive() {
    // A member that is down meanwhile cannot tell that the images of the others are old.
    for absent in [None, Some(0), Some(1), Some(2)] {
        Deployment::run_archived(1, 3, keep_disks, async |app| {
            if let Some(replica) = absent {
                app.kill(replica);
                app.env.sleep(SECOND * 30).await;
            }
            let images = [app.copy(0), app.copy(1), app.copy(2)];
            app.env.sleep(SECOND * 60).await;
            app.stop(&app.running()).await;
            app.lose(&[0, 1, 2]);
            let before = app.head().await;
            for _ in 0..2 {
                for image in images {
                    app.start(image).await;
                }
                app.env.sleep(SECOND * 60).await;
                for image in images {
                    require_note(app, image, "newer cop").await;
                    let closed = app.node(image).close(Some(GRACE)).await;
                    app.require(closed.is_err(), "no last upload").await;
                    app.kill(image);
                }
                app.env.sleep(SECOND).await;
            }
            let after = app.head().await;
            let is_kept = after.runs == before.runs && after.marks == before.marks;
            app.require(is_kept, "the archive has the same data").await;
        });
    }
}

#[test]
fn a_cluster_on_old_images_takes_no_new_members() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let images = [app.copy(0), app.copy(1), app.copy(2)];
        app.env.sleep(SECOND * 30).await;
        app.lose(&[0, 1, 2]);
        app.env.sleep(SECOND).await;
        for image in images {
            app.start(image).await;
        }
        app.env.sleep(SECOND * 30).await;
        let newcomer = app.add().await;
        expect_unready(app, newcomer, "no new members").await;
    });
}

#[test]
fn members_that_replace_all_others_during_an_outage_archive_only_if_those_were_current() {
    for is_old in [true, false] {
        Deployment::run_archived(1, 3, keep_disks, async |app| {
            app.journal.set_load(Load::Idle);
            app.env.sleep(SECOND * 20).await;
            let mut first = [0, 1, 2];
            let images = first.map(|replica| app.copy(replica));
            app.env.sleep(SECOND * 90).await;
            set_down(app, true);
            if is_old {
                app.lose(&first);
                app.env.sleep(SECOND).await;
                first = images;
                for image in images {
                    app.start(image).await;
                }
            }
            let before = app.objects.contents()["head"].clone();
            let mut newcomers = Vec::new();
            for replica in first {
                newcomers.push(app.add().await);
                app.env.sleep(SECOND * 60).await;
                let leave = ringkeep::AdminOperation::Leave { node_id: None };
                let left = app.node(replica).start_task(leave).await.unwrap();
                left.wait(Some(SECOND * 120)).await.unwrap();
                app.kill(replica);
            }
            set_down(app, false);
            app.env.sleep(SECOND * 60).await;
            let waited = app.node(newcomers[0]).wait_archived(None).await;
            assert_eq!(waited.is_err(), is_old, "{waited:?}");
            assert_eq!(app.objects.contents()["head"] == before, is_old);
        });
    }
}

#[test]
fn one_old_image_does_not_stop_the_archive() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let image = app.copy(0);
        app.env.sleep(SECOND * 30).await;
        app.lose(&[0]);
        app.env.sleep(SECOND).await;
        app.start(image).await;
        app.env.sleep(SECOND * 60).await;
        let status = app.node(1).status().await.unwrap();
        let is_current = status.archive_lag_ms.is_some_and(|lag_ms| lag_ms <= 10_000);
        app.require(is_current, &format!("a usual lag: {status:?}"))
            .await;
    });
}

pub(crate) async fn require_note(app: &Deployment, replica: u32, part: &str) {
    let status = app.node(replica).status().await.unwrap();
    let has_note = status.notes.iter().any(|note| note.contains(part));
    let expectation = format!("m{replica} is not healthy, and says {part:?}");
    app.require(status.health != "healthy" && has_note, &expectation)
        .await;
}

#[test]
fn a_member_with_another_archive_than_its_cluster_says_so() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        app.stop(&[2]).await;
        app.configure(|settings| settings.archive = Some("s3://bucket/other".to_owned()));
        app.env.sleep(SECOND).await;
        app.start(2).await;
        app.env.sleep(SECOND * 10).await;
        require_note(app, 2, "the same one").await;
        require_note(app, 0, "the same one").await;
        let error = app.node(2).wait_archived(None).await.unwrap_err();
        assert!(error.message().contains("the same one"), "{error}");
        // The simulation has one bucket for all URLs, so this member's archive is complete.
        app.stop(&[2]).await;
    });
}

fn list_the_seeds(settings: &mut Settings) {
    settings.seeds = (0..3).map(|replica| format!("m{replica}:7400")).collect();
}

#[test]
fn two_of_three_listed_seeds_are_replaced_at_once() {
    // The survivor runs all the time, or returns after the others have founded a cluster.
    for returns_later in [false, true] {
        Deployment::run_archived(1, 3, list_the_seeds, async |app| {
            let span = app.span().await;
            allow_usual_loss(app).await;
            app.kill(1);
            app.kill(2);
            if returns_later {
                app.kill(0);
            }
            app.env.sleep(SECOND).await;
            for replica in [1, 2] {
                app.wipe(replica);
                app.start(replica).await;
            }
            if returns_later {
                app.env.sleep(SECOND * 10).await;
                app.start(0).await;
            }
            let waited = if returns_later {
                app.await_generation(2).await
            } else {
                app.await_recovery(span).await
            };
            let expectation = format!("no long wait: {waited:?}");
            app.require(waited < SECOND * 60, &expectation).await;
            app.settle_and_check("the survivor has joined").await;
        });
    }
}

#[test]
fn an_operator_who_recovers_from_an_old_disk_gets_the_data_of_the_archive() {
    with_three(async |app| {
        app.journal.set_load(Load::Idle);
        let late = BucketSettings::named("late", Replicas::Count(3));
        app.oldest().create_bucket(late).await.unwrap();
        app.env.sleep(SECOND * 2).await;
        app.kill(2);
        let bucket = app.node(0).store().bucket("late");
        bucket.put("lost", "value").await.unwrap();
        app.node(0).wait_archived(None).await.unwrap();
        app.lose(&[0, 1]);
        app.start(2).await;
        app.env.sleep(SECOND * 5).await;
        app.node(2).recover().await.unwrap();
        app.add_many(2).await;
        app.settle().await;
        let found = app.oldest().store().bucket("late").get("lost").await;
        assert!(
            matches!(found, Ok(Some(_))),
            "after the recovery: {found:?}"
        );
        app.stop(&app.running()).await;
        app.add_many(3).await;
        app.settle().await;
        let found = app.oldest().store().bucket("late").get("lost").await;
        assert!(matches!(found, Ok(Some(_))), "after the restore: {found:?}");
    });
}

#[test]
fn a_key_that_was_deleted_while_the_archive_was_off_stays_deleted() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        app.journal.set_load(Load::Idle);
        let late = BucketSettings::eventual("late", Replicas::Count(3));
        app.oldest().create_bucket(late).await.unwrap();
        let bucket = || app.oldest().store().bucket("late");
        let restart_with = async |archive: Option<&str>| {
            app.stop(&[0]).await;
            app.configure(|settings| settings.archive = archive.map(str::to_owned));
            app.env.sleep(SECOND).await;
            app.start(0).await;
            app.ready(0).await;
        };
        bucket().put("doomed", "value").await.unwrap();
        restart_with(None).await;
        bucket().delete("doomed").await.unwrap();
        app.env.sleep(SECOND * 180).await;
        restart_with(Some("s3://bucket/app")).await;
        app.oldest().wait_archived(None).await.unwrap();
        app.stop(&[0]).await;
        app.ready(app.add().await).await;
        let found = bucket().get("doomed").await.unwrap();
        app.require(found.is_none(), "the deleted key has not returned")
            .await;
    });
}

#[test]
fn members_that_return_under_the_claim_of_a_new_replica_yield_and_lose_nothing() {
    with_three(async |app| {
        for replica in 0..3 {
            app.kill(replica);
        }
        app.add().await;
        app.await_head("a claim", &|head| head.roster.claim.is_some())
            .await;
        for replica in 0..3 {
            app.start(replica).await;
        }
        app.await_generation(2).await;
        app.settle_and_check("they have joined it").await;
    });
}
