//! A cluster uploads again what is damaged or missing in its archive.

use ringkeep_simulation::deployment::{Deployment, GRACE};
use ringkeep_simulation::journal::Load;

use crate::archive::{SECOND, allow_usual_loss, keep_disks, kill_all_and_restore, with_three};
use crate::archive_faults::require_note;

fn remove_segments(app: &Deployment) {
    for name in app.objects.contents().keys() {
        if name.starts_with("segments/") {
            app.objects.remove(name);
        }
    }
}

#[test]
fn a_running_cluster_uploads_damaged_and_missing_segments_again() {
    for is_missing in [true, false] {
        with_three(async |app| {
            app.add_ballast(256 << 10).await;
            app.env.sleep(SECOND * 35).await;
            let mut segments = app.objects.contents();
            segments.retain(|name, _| name.starts_with("segments/"));
            for (name, bytes) in &segments {
                let mut damaged = bytes.to_vec();
                damaged[bytes.len() / 2] ^= 1;
                app.objects.overwrite(name, damaged.into());
                if is_missing {
                    app.objects.remove(name);
                }
            }
            app.env.sleep(SECOND * 70).await;
            app.settle_and_check("the archive has healed").await;
            app.node(2).wait_archived(None).await.unwrap();
            allow_usual_loss(app).await;
            kill_all_and_restore(app).await;
        });
    }
}

#[test]
fn a_running_cluster_replaces_segments_that_the_server_fails_to_send() {
    with_three(async |app| {
        app.add_ballast(256 << 10).await;
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 45).await;
        for name in app.objects.contents().keys() {
            app.objects.make_unreadable(name);
        }
        app.env.sleep(SECOND * 240).await;
        app.settle_and_check("the archive has healed").await;
        app.node(2).wait_archived(None).await.unwrap();
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn segments_stay_in_the_head_while_the_server_sends_none() {
    with_three(async |app| {
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 35).await;
        app.node(0).wait_archived(None).await.unwrap();
        app.objects.make_unreadable("segments/");
        let before = app.head().await.stored_bytes();
        app.env.sleep(SECOND * 240).await;
        assert_eq!(app.head().await.stored_bytes(), before);
        require_note(app, 0, "cut off").await;
    });
}

#[test]
fn a_running_cluster_writes_a_damaged_or_missing_head_again() {
    with_three(async |app| {
        app.objects.overwrite("head", "damaged".into());
        app.env.sleep(SECOND * 30).await;
        app.node(1).wait_archived(None).await.unwrap();
        app.objects.remove("head");
        app.env.sleep(SECOND * 30).await;
        app.node(1).wait_archived(None).await.unwrap();
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_close_heals_damage_that_nobody_has_noticed() {
    for damaged in ["head", "segments/"] {
        Deployment::run_archived(1, 1, keep_disks, async |app| {
            app.journal.set_load(Load::Idle);
            app.env.sleep(SECOND * 5).await;
            app.node(0).wait_archived(None).await.unwrap();
            for (name, bytes) in app.objects.contents() {
                if name.starts_with(damaged) {
                    app.objects.overwrite(&name, vec![0; bytes.len()].into());
                }
            }
            app.node(0).close(Some(GRACE)).await.unwrap();
            app.lose(&[0]);
            app.add().await;
            app.await_generation(2).await;
        });
    }
}

#[test]
fn a_member_that_closes_during_a_healing_uploads_its_data_again() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 5).await;
        app.node(0).wait_archived(None).await.unwrap();
        remove_segments(app);
        app.slow_down_bucket(0, SECOND / 4);
        while !crate::life::notes(app, 0).await.contains("is missing") {
            app.env.sleep(SECOND / 20).await;
        }
        app.node(0).close(Some(GRACE)).await.unwrap();
        app.lose(&[0]);
        app.add().await;
        app.await_generation(2).await;
    });
}

#[test]
fn damage_stays_in_the_archive_while_the_cluster_cannot_read_its_shards() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        app.node(0).wait_archived(None).await.unwrap();
        app.stop(&[1, 2]).await;
        let marks = app.head().await.marks.len();
        remove_segments(app);
        app.env.sleep(SECOND * 200).await;
        require_note(app, 0, "is missing").await;
        assert!(app.node(0).close(Some(GRACE)).await.is_err());
        let head = app.head().await;
        assert!(head.is_complete() && head.marks.len() >= marks);
    });
}
