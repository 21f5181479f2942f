//! Members whose URL leads to another place than that of the others, or whose settings ask for more than is archived.

use std::sync::Arc;

use futures_util::future::{join, join_all};
use ringkeep::{ErrorKind, Settings};
use ringkeep_archive::{Head, MemoryObjects};
use ringkeep_base::ids::ClusterId;
use ringkeep_simulation::deployment::{Deployment, GRACE};

use crate::archive::{
    SECOND, allow_usual_loss, keep_disks, kill_all_and_restore, wait_archived, with_three,
};
use crate::archive_faults::{expect_unready, require_note, set_down};

const MISPLACED: &str = "the same volume";

/// Starts a replica that finds this bucket at the URL of the archive.
async fn add_misplaced(app: &Deployment, bucket: &Arc<MemoryObjects>) -> u32 {
    let replica = app.create();
    app.set_bucket(replica, bucket);
    app.start(replica).await;
    app.ready(replica).await;
    replica
}

fn copy_of_archive(app: &Deployment) -> Arc<MemoryObjects> {
    let copy = MemoryObjects::new(&app.env, 1);
    for (name, bytes) in app.objects.contents() {
        copy.overwrite(&name, bytes);
    }
    copy
}

/// Starts three founders, of which one finds this bucket at the URL of the archive.
async fn found_with_one_misplaced(app: &Deployment, at: usize, bucket: &MemoryObjects) {
    let founders = [app.create(), app.create(), app.create()];
    app.set_bucket(founders[at], bucket);
    for founder in founders {
        app.start(founder).await;
    }
}

/// The archive of a cluster that has ended.
async fn archive_of_other_cluster(app: &Deployment) -> Arc<MemoryObjects> {
    let other = copy_of_archive(app);
    let of_other_cluster = |head: &mut Head| {
        head.roster.cluster = ClusterId([7; 16]);
        head.origin = head.roster.cluster;
        head.created_ms += 1;
    };
    app.change_head_in(&other, &of_other_cluster).await;
    other
}

fn use_archive(settings: &mut Settings) {
    settings.archive = Some("s3://bucket/app".to_owned());
}

async fn require_health(app: &Deployment) {
    for replica in app.running() {
        let status = app.node(replica).status().await.unwrap();
        app.require(status.health == "healthy", "a healthy cluster")
            .await;
    }
}

async fn require_missed_uploads(app: &Deployment, replica: u32) {
    let error = app.node(replica).wait_archived(None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Io, "{error}");
    assert!(error.message().contains(MISPLACED), "{error}");
}

/// Restarts a replica on a copy that lacks nothing so far, as a mirror does. Returns once it has written there.
async fn move_archiver_to_mirror(app: &Deployment) -> Arc<MemoryObjects> {
    app.kill(0);
    app.env.sleep(SECOND / 10).await;
    let mirror = copy_of_archive(app);
    let before = mirror.contents();
    app.set_bucket(0, &mirror);
    app.start(0).await;
    app.ready(0).await;
    app.env.sleep(SECOND * 15).await;
    assert_ne!(mirror.contents().get("head"), before.get("head"));
    mirror
}

async fn require_no_archive(app: &Deployment, bucket: &MemoryObjects) {
    let is_scratch = |name: &String| name.starts_with("scratch/");
    app.require(
        bucket.contents().keys().all(is_scratch),
        "no second archive",
    )
    .await;
}

#[test]
fn a_member_that_finds_no_archive_says_so_and_leaves_the_uploads_to_others() {
    with_three(async |app| {
        let elsewhere = MemoryObjects::new(&app.env, 1);
        let misplaced = add_misplaced(app, &elsewhere).await;
        app.env.sleep(SECOND * 40).await;
        require_note(app, 0, MISPLACED).await;
        // It gets the lowest number.
        for old in 0..3 {
            app.ready(app.add().await).await;
            app.stop(&[old]).await;
        }
        app.env.sleep(SECOND * 60).await;
        require_note(app, misplaced, MISPLACED).await;
        require_no_archive(app, &elsewhere).await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn releases_that_all_find_no_archive_create_none() {
    with_three(async |app| {
        let elsewhere = MemoryObjects::new(&app.env, 1);
        for old in 0..7 {
            add_misplaced(app, &elsewhere).await;
            app.stop(&[old]).await;
        }
        app.env.sleep(SECOND * 40).await;
        require_note(app, 9, MISPLACED).await;
        require_no_archive(app, &elsewhere).await;
    });
}

#[test]
fn a_store_that_restarts_without_its_archive_confirms_no_write_until_that_is_back() {
    Deployment::run_archived(1, 1, keep_disks, async |app| {
        let elsewhere = MemoryObjects::new(&app.env, 1);
        app.stop(&[0]).await;
        app.set_bucket(0, &elsewhere);
        app.start(0).await;
        let waited = app.node(0).wait_archived(Some(SECOND * 30)).await;
        assert_eq!(waited.unwrap_err().kind(), ErrorKind::Timeout);
        require_note(app, 0, MISPLACED).await;
        let closed = app.node(0).close(Some(GRACE)).await.unwrap_err();
        assert!(closed.message().contains(MISPLACED), "{closed}");
        app.kill(0);
        require_no_archive(app, &elsewhere).await;

        app.set_bucket(0, &app.objects);
        app.start(0).await;
        app.ready(0).await;
        app.stop(&[0]).await;
        app.add().await;
        app.await_generation(2).await;
    });
}

#[test]
fn a_new_cluster_loads_the_archive_although_one_founder_finds_none() {
    for misplaced in 0..3 {
        with_three(async |app| {
            let elsewhere = MemoryObjects::new(&app.env, 1);
            app.stop(&app.running()).await;
            found_with_one_misplaced(app, misplaced, &elsewhere).await;
            app.await_generation(2).await;
            require_no_archive(app, &elsewhere).await;
        });
    }
}

#[test]
fn a_founder_that_finds_no_archive_waits_for_those_that_cannot_read_it() {
    with_three(async |app| {
        let elsewhere = MemoryObjects::new(&app.env, 1);
        app.stop(&app.running()).await;
        set_down(app, true);
        found_with_one_misplaced(app, 0, &elsewhere).await;
        app.env.sleep(SECOND * 60).await;
        require_no_archive(app, &elsewhere).await;
        set_down(app, false);
        app.await_generation(2).await;
    });
}

#[test]
fn a_member_that_finds_an_old_copy_says_so_and_leaves_the_uploads_to_others() {
    with_three(async |app| {
        let copy = copy_of_archive(app);
        let misplaced = add_misplaced(app, &copy).await;
        app.env.sleep(SECOND * 40).await;
        require_note(app, 0, "an old copy").await;
        for old in 0..3 {
            app.ready(app.add().await).await;
            app.stop(&[old]).await;
        }
        app.env.sleep(SECOND * 60).await;
        require_note(app, misplaced, "an old copy").await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn an_archiver_that_restarts_on_an_old_copy_leaves_the_uploads_to_others() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let copy = copy_of_archive(app);
        app.env.sleep(SECOND * 65).await;
        app.kill(0);
        app.env.sleep(SECOND / 10).await;
        app.set_bucket(0, &copy);
        app.start(0).await;
        app.env.sleep(SECOND * 60).await;
        require_note(app, 1, "an old copy").await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn members_report_an_archiver_whose_uploads_no_longer_arrive() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let copy = copy_of_archive(app);
        app.env.sleep(SECOND * 65).await;
        app.kill(0);
        app.env.sleep(SECOND / 10).await;
        app.set_bucket(0, &copy);
        // It can ask nobody before it begins.
        app.split_off(&[0]);
        app.start(0).await;
        app.env.sleep(SECOND * 7).await;
        app.network.heal_all();
        app.env.sleep(SECOND * 60).await;
        require_note(app, 0, MISPLACED).await;
    });
}

#[test]
fn no_wait_succeeds_while_the_archiver_writes_to_a_mirror() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        // These need long to find out.
        app.slow_down_bucket(1, SECOND * 3);
        app.slow_down_bucket(2, SECOND * 3);
        move_archiver_to_mirror(app).await;
        for replica in 0..3 {
            require_missed_uploads(app, replica).await;
        }
        app.kill(0);
        app.env.sleep(SECOND / 10).await;
        app.set_bucket(0, &app.objects);
        app.start(0).await;
        app.ready(0).await;
        wait_archived(app, 0).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_wait_confirms_nothing_while_only_the_archiver_reads_the_head() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        move_archiver_to_mirror(app).await;
        set_down(app, true);
        let waited = app.node(0).wait_archived(Some(SECOND * 30)).await;
        let error = waited.unwrap_err();
        assert!(error.message().contains("too few members"), "{error}");
        set_down(app, false);
        require_missed_uploads(app, 0).await;
    });
}

#[test]
fn members_that_end_during_a_wait_do_not_leave_the_decision_to_the_archiver() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        move_archiver_to_mirror(app).await;
        set_down(app, true);
        let waiting = app.node(0).wait_archived(Some(SECOND * 50));
        let crashes = async {
            app.env.sleep(SECOND * 3).await;
            app.kill(1);
            app.kill(2);
        };
        let (waited, ()) = join(waiting, crashes).await;
        assert_eq!(waited.unwrap_err().kind(), ErrorKind::Timeout);
    });
}

#[test]
fn concurrent_waits_do_not_outvote_the_only_member_that_misses_the_uploads() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let mirror = move_archiver_to_mirror(app).await;
        app.kill(1);
        app.env.sleep(SECOND / 10).await;
        app.set_bucket(1, &mirror);
        app.start(1).await;
        app.ready(1).await;
        app.slow_down_bucket(2, SECOND / 5);
        join_all((0..32).map(|_| require_missed_uploads(app, 0))).await;
    });
}

#[test]
fn a_time_from_a_clock_that_was_ahead_hides_no_mirror() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let from_the_future = |head: &mut Head| {
            head.strong_ms = head.strong_ms.map(|time_ms| time_ms + 25_000);
        };
        app.change_head(&from_the_future).await;
        move_archiver_to_mirror(app).await;
        require_missed_uploads(app, 0).await;
    });
}

#[test]
fn an_archiver_reports_a_mirror_that_keeps_undoing_its_uploads() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let mirror = move_archiver_to_mirror(app).await;
        for _ in 0..20 {
            for (name, bytes) in app.objects.contents() {
                mirror.overwrite(&name, bytes);
            }
            app.env.sleep(SECOND).await;
        }
        require_note(app, 1, "keeps going back").await;
        let error = app.node(0).close(Some(GRACE)).await.unwrap_err();
        assert!(error.message().contains("keeps going back"), "{error}");
    });
}

#[test]
fn concurrent_waits_all_end_over_slow_links_to_the_bucket() {
    with_three(async |app| {
        app.slow_down_bucket(1, SECOND * 4);
        app.slow_down_bucket(2, SECOND * 4);
        let wait = async |number: u32| {
            app.env.sleep(SECOND / 4 * number).await;
            let node = app.node(number % 3);
            node.wait_archived(Some(SECOND * 20)).await.unwrap();
        };
        join_all((0..24).map(wait)).await;
    });
}

#[test]
fn a_close_reports_an_archiver_that_writes_to_a_mirror() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        move_archiver_to_mirror(app).await;
        let error = app.node(1).close(Some(GRACE)).await.unwrap_err();
        assert!(error.message().contains(MISPLACED), "{error}");
    });
}

#[test]
fn a_member_that_leaves_reports_a_successor_that_writes_to_a_mirror() {
    with_three(async |app| {
        app.ready(app.add().await).await;
        move_archiver_to_mirror(app).await;
        let error = app.node(1).close(Some(GRACE)).await.unwrap_err();
        assert!(
            error.message().starts_with("this node does not find"),
            "{error}"
        );
    });
}

#[test]
fn a_member_with_a_hanging_link_to_the_bucket_holds_up_no_wait() {
    with_three(async |app| {
        app.slow_down_bucket(2, SECOND * 600);
        for replica in 0..3 {
            let node = app.node(replica);
            node.wait_archived(Some(SECOND * 3)).await.unwrap();
        }
    });
}

#[test]
fn a_member_reports_a_copy_that_another_cluster_writes() {
    with_three(async |app| {
        let copy = copy_of_archive(app);
        let loaded_elsewhere = |head: &mut Head| {
            head.roster.cluster = ClusterId([7; 16]);
            head.strong_ms = head.strong_ms.map(|time_ms| time_ms + 3_600_000);
        };
        app.change_head_in(&copy, &loaded_elsewhere).await;
        add_misplaced(app, &copy).await;
        app.env.sleep(SECOND * 40).await;
        require_note(app, 0, "belongs to cluster").await;
    });
}

#[test]
fn a_member_reports_a_copy_from_the_time_of_the_first_upload() {
    with_three(async |app| {
        let copy = copy_of_archive(app);
        let incomplete = |head: &mut Head| head.strong_ms = None;
        app.change_head_in(&copy, &incomplete).await;
        add_misplaced(app, &copy).await;
        app.env.sleep(SECOND * 40).await;
        require_note(app, 0, "an old copy").await;
    });
}

#[test]
fn a_founder_that_has_lost_the_bucket_does_not_insist_on_its_last_head() {
    with_three(async |app| {
        app.lose(&app.running());
        app.add_many(3).await;
        app.env.sleep(SECOND * 3).await;
        app.cut_off_bucket(5, true);
        let last_upload =
            |head: &mut Head| head.strong_ms = head.strong_ms.map(|time_ms| time_ms + 1);
        app.change_head(&last_upload).await;
        app.ready(3).await;
    });
}

#[test]
fn clocks_that_were_corrected_do_not_make_the_archive_an_old_copy() {
    with_three(async |app| {
        app.stop(&app.running()).await;
        let from_the_future = |head: &mut Head| {
            head.strong_ms = head.strong_ms.map(|time_ms| time_ms + 3_600_000);
        };
        app.change_head(&from_the_future).await;
        app.add_many(3).await;
        app.await_generation(2).await;
        app.env.sleep(SECOND * 60).await;
        require_health(app).await;
        app.stop(&app.running()).await;
    });
}

#[test]
fn a_new_cluster_loads_nothing_while_one_founder_finds_an_old_copy() {
    for misplaced in 0..3 {
        with_three(async |app| {
            let copy = copy_of_archive(app);
            app.env.sleep(SECOND * 12).await;
            app.stop(&app.running()).await;
            found_with_one_misplaced(app, misplaced, &copy).await;
            let mut founders = app.running();
            let misplaced = founders.remove(misplaced);
            expect_unready(app, founders[0], "different archives").await;
            app.kill(misplaced);
            app.env.sleep(SECOND).await;
            app.set_bucket(misplaced, &app.objects);
            app.start(misplaced).await;
            app.await_generation(2).await;
        });
    }
}

#[test]
fn a_founder_with_later_writes_loads_nothing_alone_and_stops_nobody_once_it_has_gone() {
    for at in 0..3 {
        Deployment::run_archived(1, 3, keep_disks, async |app| {
            app.stop(&app.running()).await;
            app.lose(&[0, 1, 2]);
            let clone = copy_of_archive(app);
            let used_since =
                |head: &mut Head| head.strong_ms = head.strong_ms.map(|time_ms| time_ms + 500);
            app.change_head_in(&clone, &used_since).await;
            found_with_one_misplaced(app, at, &clone).await;
            let mut others = app.running();
            let misplaced = others.remove(at);
            expect_unready(app, misplaced, "different archives").await;

            others.iter().for_each(|other| app.kill(*other));
            expect_unready(app, misplaced, "different archives").await;
            for other in &others {
                app.start(*other).await;
            }
            expect_unready(app, others[0], "different archives").await;
            app.kill(misplaced);
            app.await_generation(2).await;
        });
    }
}

#[test]
fn members_without_an_archive_say_why_they_wait_for_a_founder_that_had_one() {
    Deployment::run(1, use_archive, async |app| {
        let first = app.create();
        app.cut_off_bucket(first, true);
        app.start(first).await;
        app.configure(|settings| settings.archive = None);
        app.add_many(2).await;
        app.env.sleep(SECOND * 10).await;
        app.lose(&[first]);
        app.add().await;
        expect_unready(app, 1, "this node lacks it").await;
    });
}

#[test]
fn the_only_voter_of_two_founders_asks_the_other_one() {
    for misplaced in 0..2 {
        with_three(async |app| {
            let elsewhere = MemoryObjects::new(&app.env, 1);
            app.stop(&app.running()).await;
            app.configure(|settings| settings.expect = 2);
            let founders = [app.create(), app.create()];
            app.set_bucket(founders[misplaced], &elsewhere);
            for founder in founders {
                app.start(founder).await;
            }
            app.await_generation(2).await;
            require_no_archive(app, &elsewhere).await;
        });
    }
}

#[test]
fn a_founder_with_another_url_or_none_starts_no_empty_cluster() {
    for url in [None, Some("s3://bucket/typo")] {
        with_three(async |app| {
            let elsewhere = MemoryObjects::new(&app.env, 1);
            app.stop(&app.running()).await;
            let first = app.create();
            app.set_bucket(first, &elsewhere);
            app.configure(|settings| settings.archive = url.map(str::to_owned));
            app.start(first).await;
            app.configure(|settings| settings.archive = Some("s3://bucket/app".to_owned()));
            app.add_many(2).await;
            app.await_generation(2).await;
        });
    }
}

#[test]
fn a_first_start_creates_its_archive_over_a_slow_link() {
    Deployment::run(1, use_archive, async |app| {
        for founder in [app.create(), app.create(), app.create()] {
            app.slow_down_bucket(founder, SECOND * 2);
            app.start(founder).await;
        }
        app.all_ready().await;
    });
}

#[test]
fn a_first_start_outlasts_the_replacement_of_two_founders() {
    for (survivor, has_head) in [(0, false), (1, false), (0, true), (2, true)] {
        Deployment::run(1, use_archive, async |app| {
            let mut founders = vec![app.create(), app.create(), app.create()];
            for founder in &founders {
                app.slow_down_bucket(*founder, SECOND);
                app.start(*founder).await;
            }
            let lacks_head = || has_head && !app.objects.contents().contains_key("head");
            while app.node(survivor).topology().is_none() || lacks_head() {
                app.env.sleep(SECOND / 10).await;
            }
            founders.retain(|founder| *founder != survivor);
            app.lose(&founders);
            app.env.sleep(SECOND / 10).await;
            // Their replacements answer at the same addresses.
            for founder in founders {
                app.wipe(founder);
                app.start(founder).await;
            }
            app.all_ready().await;
        });
    }
}

#[test]
fn a_member_that_finds_the_archive_of_another_cluster_says_so_and_leaves_the_uploads_to_others() {
    with_three(async |app| {
        let other = archive_of_other_cluster(app).await;
        let misplaced = add_misplaced(app, &other).await;
        for old in 0..3 {
            app.ready(app.add().await).await;
            app.stop(&[old]).await;
        }
        app.env.sleep(SECOND * 60).await;
        require_note(app, misplaced, "another one").await;
        require_missed_uploads(app, misplaced).await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_new_cluster_loads_nothing_while_its_founders_find_different_archives() {
    let cases: [&[usize]; 5] = [&[0], &[2], &[0, 1], &[0, 2], &[1, 2]];
    for misplaced in cases {
        with_three(async |app| {
            app.stop(&app.running()).await;
            let other = archive_of_other_cluster(app).await;
            let founders = [app.create(), app.create(), app.create()];
            for at in misplaced {
                app.set_bucket(founders[*at], &other);
            }
            for founder in founders {
                app.start(founder).await;
            }
            for founder in founders {
                expect_unready(app, founder, "different archives").await;
            }
            app.lose(&founders);
            app.add_many(3).await;
            app.await_generation(2).await;
        });
    }
}

#[test]
fn a_running_cluster_creates_a_deleted_archive_again() {
    with_three(async |app| {
        app.env.sleep(SECOND * 30).await;
        for name in app.objects.contents().keys() {
            app.objects.remove(name);
        }
        app.env.sleep(SECOND * 90).await;
        require_health(app).await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_member_with_archive_caches_confirms_no_write_while_the_archiver_lacks_that_setting() {
    with_three(async |app| {
        app.configure(|settings| settings.archive_caches = true);
        let new = app.add().await;
        app.ready(new).await;
        let error = app.node(new).wait_archived(None).await.unwrap_err();
        assert!(error.message().contains("archive_caches"), "{error}");
        app.env.sleep(SECOND * 5).await;
        require_note(app, 0, "archive_caches").await;
        app.node(0).wait_archived(None).await.unwrap();
        for old in 0..3 {
            app.ready(app.add().await).await;
            app.stop(&[old]).await;
        }
        app.node(new).wait_archived(None).await.unwrap();
    });
}
