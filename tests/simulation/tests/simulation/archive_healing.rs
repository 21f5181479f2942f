//! A cluster uploads again what is damaged or missing in its archive.

use ringkeep_archive::MemoryObjects;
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

/// Archives everything, and then applies a fault to each segment.
async fn spoil_segments(app: &Deployment, fault: fn(&MemoryObjects, &str)) {
    app.journal.set_load(Load::Idle);
    app.env.sleep(SECOND * 45).await;
    app.node(0).wait_archived(None).await.unwrap();
    for name in app.objects.contents().keys() {
        if name.starts_with("segments/") {
            fault(&app.objects, name);
        }
    }
}

#[test]
fn the_last_close_fails_if_the_server_does_not_send_a_segment() {
    for fault in [MemoryObjects::make_unreadable, MemoryObjects::make_silent] {
        Deployment::run_archived(1, 1, keep_disks, async |app| {
            spoil_segments(app, fault).await;
            app.slow_down_bucket(0, SECOND / 2);
            let error = app.node(0).close(Some(GRACE)).await.unwrap_err();
            assert!(error.message().contains("Keep its directory"), "{error}");
            assert!(app.head().await.is_complete());
        });
    }
}

#[test]
fn the_status_keeps_naming_a_segment_that_gets_no_answer() {
    const NOTE: &str = "did not answer for segments/";
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        spoil_segments(app, MemoryObjects::make_silent).await;
        let began = app.env.now();
        while !crate::life::notes(app, 0).await.contains(NOTE) {
            assert!(app.env.now() < began + SECOND * 200);
            app.env.sleep(SECOND).await;
        }
        for _ in 0..120 {
            require_note(app, 0, NOTE).await;
            app.env.sleep(SECOND).await;
        }
        assert!(app.node(0).close(Some(GRACE)).await.is_err());
    });
}

#[test]
fn a_member_that_cannot_write_the_archive_says_so_before_its_close() {
    const NOTE: &str = "cannot write the archive";
    with_three(async |app| {
        app.journal.set_load(Load::Idle);
        app.cut_off_bucket(2, true);
        app.env.sleep(SECOND * 40).await;
        require_note(app, 0, NOTE).await;
        app.cut_off_bucket(2, false);
        app.settle_and_check("the member reaches the bucket").await;
        app.deny_writes(2, true);
        app.env.sleep(SECOND * 400).await;
        require_note(app, 0, NOTE).await;
        app.deny_writes(2, false);
        app.settle_and_check("the member may write").await;
    });
}
