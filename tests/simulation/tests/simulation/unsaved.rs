//! A member that was declared dead or removed sets aside the writes that only it has.

use ringkeep::Settings;
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::Load;
use ringkeep_simulation::notices;

use crate::archive::{ABSENCE, SECOND, allow_usual_loss, with_three};
use crate::life::{ids, notes};

#[test]
fn members_that_were_declared_dead_set_their_writes_aside() {
    // They return to the bucket first, or to the other members.
    for returns_to_bucket in [true, false] {
        with_three(async |app| {
            let span = app.span().await;
            allow_usual_loss(app).await;
            let began_ms = app.stopwatch.elapsed_ms();
            app.split_off(&[1, 2]);
            for replica in [1, 2] {
                app.cut_off_bucket(replica, true);
                app.list(replica, false);
            }
            app.await_recovery(span).await;
            app.journal.set_load(Load::Idle);
            app.env.sleep(ABSENCE).await;
            let before = ids(app);
            for replica in [1, 2] {
                app.list(replica, true);
                app.cut_off_bucket(replica, !returns_to_bucket);
            }
            if returns_to_bucket {
                app.env.sleep(ABSENCE).await;
            }
            app.network.heal_all();
            app.env.sleep(ABSENCE).await;
            app.settle_and_check("they have joined again").await;
            assert_eq!(ids(app)[0], before[0]);
            assert_ne!(ids(app)[1], before[1]);
            let saved = app.check_set_aside(began_ms..u64::MAX).await;
            app.require(saved > 10, "their side has acknowledged writes")
                .await;
        });
    }
}

#[test]
fn a_removed_member_sets_aside_the_writes_that_only_it_has() {
    let without_archive = |settings: &mut Settings| settings.archive = None;
    Deployment::run_archived(1, 4, without_archive, async |app| {
        let removed = app.node(2).id();
        app.split_off(&[2]);
        app.journal.set_load(Load::Everything);
        app.env.sleep(SECOND * 100).await;
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 30).await;
        app.network.heal_all();
        app.env.sleep(SECOND * 30).await;
        app.settle().await;
        assert_ne!(app.node(2).id(), removed);
        let saved = app.check_set_aside(0..u64::MAX).await;
        app.require(saved > 0, "it has acknowledged writes with w=1")
            .await;
        app.require(
            notes(app, 0).await.contains("--into OTHER"),
            "a note on the writes",
        )
        .await;
    });
}

#[test]
fn each_survivor_sets_aside_the_shards_that_have_moved_to_the_dead() {
    let tune = |settings: &mut Settings| settings.partitions = 32;
    Deployment::run_archived(1, 5, tune, async |app| {
        let span = app.span().await;
        let survivors = [3, 4].map(|replica| app.node(replica).id());
        app.allow_loss_of_lag().await;
        app.split_off(&[3, 4]);
        app.cut_off_bucket(4, true);
        for id in &survivors {
            let shrink = app.node(0).alter_member(id, Some(0.01), None);
            shrink.await.unwrap();
        }
        app.env.sleep(SECOND * 60).await;
        app.lose(&[0, 1, 2]);
        app.await_recovery(span).await;
        let log = notices::lines().join("\n");
        for id in &survivors {
            assert!(log.contains(&format!("{id} has set aside")), "{log}");
        }
    });
}

#[test]
fn members_that_close_after_they_were_declared_dead_set_their_writes_aside() {
    // They hear of it from the head, or from the survivor.
    for meets_survivor in [false, true] {
        with_three(async |app| {
            let span = app.span().await;
            allow_usual_loss(app).await;
            let began_ms = app.stopwatch.elapsed_ms();
            app.split_off(&[1, 2]);
            for replica in [1, 2] {
                app.cut_off_bucket(replica, true);
                app.list(replica, false);
            }
            app.await_recovery(span).await;
            if meets_survivor {
                app.network.heal_all();
            }
            app.cut_off_bucket(1, false);
            app.cut_off_bucket(2, false);
            app.stop(&[1, 2]).await;
            let saved = app.check_set_aside(began_ms..u64::MAX).await;
            app.require(saved > 10, "their side has acknowledged writes")
                .await;
        });
    }
}

#[test]
fn members_set_their_uploads_aside_if_the_cluster_could_not_load_them() {
    with_three(async |app| {
        app.split_off(&[0]);
        app.env.sleep(SECOND * 8).await;
        app.journal.set_load(Load::Idle);
        app.stop(&[1, 2]).await;
        for name in app
            .objects
            .contents()
            .keys()
            .filter(|name| name.starts_with("segments/"))
        {
            app.objects.remove(name);
        }
        for _ in 0..2 {
            app.node(0).recover().await.unwrap();
            app.env.sleep(SECOND * 10).await;
        }
        assert!(notes(app, 0).await.contains("lost all replicas"));
        assert!(app.head().await.restore.is_none());
        app.network.heal_all();
        app.start(1).await;
        app.start(2).await;
        app.env.sleep(ABSENCE).await;
        app.settle().await;
        let saved = app.check_set_aside(0..u64::MAX).await;
        app.require(saved > 0, "only they had some writes").await;
    });
}

#[test]
fn a_member_that_closes_while_it_is_cut_off_sets_aside_the_writes_that_only_it_has() {
    with_three(async |app| {
        let began_ms = app.stopwatch.elapsed_ms();
        app.split_off(&[2]);
        app.journal.set_load(Load::Everything);
        app.env.sleep(SECOND * 60).await;
        app.stop(&[2]).await;
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 10).await;
        let saved = app.check_set_aside(began_ms..u64::MAX).await;
        app.require(saved > 0, "it has acknowledged writes with w=1")
            .await;
    });
}
