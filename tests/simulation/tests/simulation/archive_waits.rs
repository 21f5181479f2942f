//! `wait_archived` and `close` keep their word: across recoveries, and with a bucket that fails for a while.

use std::time::Duration;

use ringkeep::{BucketSettings, ErrorKind, Node, Replicas};
use ringkeep_archive::ObjectFaults;
use ringkeep_simulation::deployment::{Deployment, EVENTUAL};
use ringkeep_simulation::journal::{Load, STRONG};

use crate::archive::{SECOND, keep_disks, kill_all_and_restore, with_three};
use crate::life::notes;

/// Neither a repetition nor the write and the wait of another caller end the failure.
async fn expect_lasting_failure(node: &Node, bucket: &str) {
    for _ in 0..3 {
        let error = node.wait_archived(Some(SECOND * 120)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corruption, "{error}");
        node.env().sleep(SECOND).await;
        let since_ms = node.env().unix_ms();
        node.bucket(bucket).put("other", "value").await.unwrap();
        node.wait_archived_since(since_ms, None).await.unwrap();
    }
}

/// Ends the writes of the journal, which uses the same stores.
async fn rest(app: &Deployment) {
    app.journal.set_load(Load::Idle);
    app.env.sleep(SECOND * 5).await;
    app.node(0).wait_archived(None).await.unwrap();
}

#[test]
fn wait_archived_fails_if_a_recovery_may_have_lost_the_writes() {
    for (bucket, pause) in [(STRONG, 0), (STRONG, 90), (EVENTUAL, 90)] {
        with_three(async |app| {
            rest(app).await;
            let node = app.node(0);
            node.bucket(bucket).put("late", "value").await.unwrap();
            app.lose(&[1, 2]);
            app.env.sleep(SECOND * pause).await;
            expect_lasting_failure(&node, bucket).await;
        });
    }
}

#[test]
fn wait_archived_fails_if_a_recovery_may_have_lost_a_new_bucket() {
    with_three(async |app| {
        rest(app).await;
        let node = app.node(0);
        let late = BucketSettings::named("late", Replicas::Count(3));
        node.create_bucket(late).await.unwrap();
        app.lose(&[1, 2]);
        app.env.sleep(SECOND * 90).await;
        expect_lasting_failure(&node, STRONG).await;
    });
}

#[test]
fn wait_archived_fails_in_the_next_generation() {
    with_three(async |app| {
        rest(app).await;
        let node = app.node(0);
        node.bucket(STRONG).put("late", "value").await.unwrap();
        app.pause_switch(0).begin();
        app.list(0, false);
        app.lose(&[1, 2]);
        app.add_many(3).await;
        app.await_head("a new cluster", &|head| head.generation == 2)
            .await;
        app.env.sleep(SECOND * 30).await;
        app.pause_switch(0).end();
        app.list(0, true);
        app.env.sleep(SECOND * 60).await;
        expect_lasting_failure(&node, STRONG).await;
    });
}

#[test]
fn a_wait_fails_for_its_own_write_after_a_later_one_has_succeeded() {
    with_three(async |app| {
        rest(app).await;
        let node = app.node(0);
        let since_ms = node.env().unix_ms();
        node.bucket(STRONG).put("late", "value").await.unwrap();
        app.lose(&[1, 2]);
        app.env.sleep(SECOND * 90).await;
        expect_lasting_failure(&node, STRONG).await;
        let error = node.wait_archived_since(since_ms, None).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corruption, "{error}");
    });
}

#[test]
fn wait_archived_fails_after_a_power_failure() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        rest(app).await;
        let node = app.node(0);
        node.bucket(STRONG).put("late", "value").await.unwrap();
        app.cut_power(1);
        app.env.sleep(SECOND).await;
        app.start(1).await;
        app.ready(1).await;
        expect_lasting_failure(&node, STRONG).await;
    });
}

#[test]
fn no_wrong_clock_hides_a_power_failure_or_prolongs_it() {
    for ahead_ms in [-5_000, -3_600_000, 7_200_000, 200_000_000] {
        Deployment::run_archived(1, 3, keep_disks, async |app| {
            rest(app).await;
            let node = app.node(0);
            node.bucket(STRONG).put("late", "value").await.unwrap();
            app.cut_power(1);
            app.env.sleep(SECOND).await;
            app.set_boot_clock(1, ahead_ms);
            app.start(1).await;
            app.env.sleep(SECOND * 3).await;
            app.kill(1);
            app.env.sleep(SECOND).await;
            app.set_boot_clock(1, 0);
            app.start(1).await;
            app.env.sleep(SECOND * 10).await;
            expect_lasting_failure(&node, STRONG).await;
        });
    }
}

#[test]
fn wait_archived_fails_after_a_power_failure_of_a_member_that_has_left_since() {
    Deployment::run_archived(
        1,
        4,
        |_| {},
        async |app| {
            rest(app).await;
            let node = app.node(0);
            node.bucket(STRONG).put("late", "value").await.unwrap();
            app.cut_power(3);
            app.env.sleep(SECOND).await;
            app.start(3).await;
            app.ready(3).await;
            app.stop(&[3]).await;
            expect_lasting_failure(&node, STRONG).await;
        },
    );
}

#[test]
fn a_close_uploads_megabytes_to_a_distant_bucket() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        rest(app).await;
        app.slow_down_bucket(0, SECOND * 3_600);
        app.add_ballast(20 << 20).await;
        app.slow_down_bucket(0, Duration::from_millis(300));
        app.node(0).close(Some(SECOND * 25)).await.unwrap();
    });
}

#[test]
fn members_that_close_together_share_their_backlog() {
    const BACKLOG_BYTES: usize = 12 << 20;
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        rest(app).await;
        let slow_down = |delay| (0..3).for_each(|replica| app.slow_down_bucket(replica, delay));
        slow_down(SECOND * 3_600);
        app.add_ballast(BACKLOG_BYTES).await;
        slow_down(Duration::from_millis(100));
        app.objects.set_faults(ObjectFaults {
            bytes_per_ms: 1_000,
            ..ObjectFaults::default()
        });
        let nodes = [0, 1, 2].map(|replica| app.node(replica));
        let close = |index: usize| nodes[index].close(Some(SECOND * 25));
        let closes = tokio::join!(biased; close(0), close(1), close(2));
        assert!(matches!(closes, (Ok(()), Ok(()), Ok(()))), "{closes:?}");
    });
}

#[test]
fn a_recovery_after_a_successful_wait_fails_no_later_one() {
    with_three(async |app| {
        rest(app).await;
        app.lose(&[1, 2]);
        app.env.sleep(SECOND * 90).await;
        let node = app.node(0);
        node.bucket(STRONG).put("late", "value").await.unwrap();
        node.wait_archived(None).await.unwrap();
    });
}

#[test]
fn the_status_names_a_bucket_that_does_not_answer() {
    with_three(async |app| {
        (0..3).for_each(|replica| app.slow_down_bucket(replica, SECOND * 3_600));
        app.env.sleep(SECOND * 30).await;
        let notes = notes(app, 1).await;
        assert!(notes.contains("did not answer"), "{notes}");
    });
}

#[test]
fn a_close_outlasts_an_expired_token_and_a_request_without_an_answer() {
    for is_denied in [true, false] {
        Deployment::run_archived(1, 1, keep_disks, async |app| {
            rest(app).await;
            let node = app.node(0);
            node.bucket(STRONG).put("last", "value").await.unwrap();
            app.objects.set_faults(ObjectFaults {
                is_denied,
                ..ObjectFaults::default()
            });
            app.slow_down_bucket(0, SECOND * if is_denied { 0 } else { 3_600 });
            let mend = async {
                app.env.sleep(SECOND).await;
                app.objects.set_faults(ObjectFaults::default());
                app.slow_down_bucket(0, Duration::ZERO);
            };
            let (closed, ()) = tokio::join!(biased; node.close(Some(SECOND * 9)), mend);
            closed.unwrap();
        });
    }
}

#[test]
fn the_status_reports_segments_that_the_bucket_refuses_to_read() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        rest(app).await;
        for denies_parts in [true, false] {
            app.objects.set_faults(ObjectFaults {
                denies_parts,
                ..ObjectFaults::default()
            });
            app.env.sleep(SECOND * 90).await;
            assert_eq!(notes(app, 0).await.contains("denied"), denies_parts);
            assert_eq!(app.node(0).wait_archived(None).await.is_err(), denies_parts);
        }
    });
}

#[test]
fn a_wait_includes_the_writes_that_a_bucket_has_lost_by_going_back() {
    for bucket in [STRONG, EVENTUAL] {
        with_three(async |app| {
            rest(app).await;
            let earlier = app.objects.contents();
            app.node(0)
                .bucket(bucket)
                .put("late", "value")
                .await
                .unwrap();
            app.node(0).wait_archived(None).await.unwrap();
            app.objects.overwrite("head", earlier["head"].clone());
            app.node(0).wait_archived(None).await.unwrap();
            kill_all_and_restore(app).await;
            let node = app.node(app.running()[0]);
            assert!(node.bucket(bucket).get("late").await.unwrap().is_some());
        });
    }
}

#[test]
fn a_close_of_five_seconds_outlasts_two_requests_without_an_answer() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        rest(app).await;
        let node = app.node(0);
        node.bucket(STRONG).put("last", "value").await.unwrap();
        app.slow_down_bucket(0, SECOND * 3_600);
        let mend = async {
            app.env.sleep(SECOND * 2).await;
            app.slow_down_bucket(0, Duration::ZERO);
        };
        let (closed, ()) = tokio::join!(biased; node.close(Some(SECOND * 5)), mend);
        closed.unwrap();
    });
}

#[test]
fn a_close_uses_its_last_seconds_after_a_long_silence() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        rest(app).await;
        let node = app.node(0);
        node.bucket(STRONG).put("last", "value").await.unwrap();
        app.slow_down_bucket(0, SECOND * 3_600);
        let mend = async {
            app.env.sleep(SECOND * 18).await;
            app.slow_down_bucket(0, Duration::ZERO);
        };
        let (closed, ()) = tokio::join!(biased; node.close(Some(SECOND * 25)), mend);
        closed.unwrap();
    });
}

#[test]
fn members_that_close_together_heal_the_newest_segment() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        rest(app).await;
        let earlier = app.objects.contents();
        app.node(0)
            .bucket(STRONG)
            .put("last", "value")
            .await
            .unwrap();
        app.node(0).wait_archived(None).await.unwrap();
        let is_new = |name: &&String| name.starts_with("segments/") && !earlier.contains_key(*name);
        for name in app.objects.contents().keys().filter(is_new) {
            app.objects.remove(name);
        }
        let nodes = [0, 1, 2].map(|replica| app.node(replica));
        let closes =
            tokio::join!(biased; nodes[0].close(None), nodes[1].close(None), nodes[2].close(None));
        assert!(matches!(closes, (Ok(()), Ok(()), Ok(()))), "{closes:?}");
        assert!(app.head().await.is_complete());
    });
}

#[test]
fn processes_that_live_briefly_merge_their_uploads() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        rest(app).await;
        for index in 0..80 {
            let bucket = app.node(0).bucket(STRONG);
            bucket.put("runs", format!("{index}")).await.unwrap();
            app.stop(&[0]).await;
            app.env.sleep(SECOND).await;
            app.start(0).await;
            app.ready(0).await;
        }
        assert!(app.head().await.runs.len() <= 64);
    });
}
