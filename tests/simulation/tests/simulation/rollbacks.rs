//! An application with an archive gets the next release under writes, and is rolled back. That release has formats
//! that this one cannot read (`next_release`).

use ringkeep::Settings;
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::next_release::{NEW, OLD};

use super::archive::{SECOND, keep_disks, with_three};

/// Replaces the oldest replica by one with a new id and an empty disk.
async fn replace_oldest(app: &Deployment) {
    let oldest = app.running()[0];
    app.grow_by(1).await;
    app.stop(&[oldest]).await;
    app.settle().await;
}

/// Closes all replicas, and lets three new ones restore the archive.
async fn restore(app: &Deployment, generation: u32) {
    app.stop(&app.running()).await;
    app.add_many(3).await;
    app.await_generation(generation).await;
    app.settle().await;
}

fn in_use(app: &Deployment) -> u8 {
    app.oldest().topology().expect("it is a member").version
}

/// Lets the application write, and checks its data, and the versions of the cluster and of the archive.
async fn check(app: &Deployment, version: u8, step: &str) {
    app.env.sleep(SECOND * 20).await;
    app.settle_and_check(step).await;
    let versions = [in_use(app), app.head().await.version];
    let expectation = format!("{step}, and version {version} is in use: {versions:?}");
    app.require(versions == [version; 2], &expectation).await;
}

#[test]
fn a_release_is_rolled_back_on_the_disks_that_it_has_written() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        for version in [NEW, OLD] {
            app.install(version);
            for replica in app.running() {
                app.stop(&[replica]).await;
                app.start(replica).await;
                app.ready(replica).await;
            }
            check(app, OLD, &format!("all replicas support {version}")).await;
        }
    });
}

#[test]
fn a_release_is_rolled_back_after_it_has_replaced_all_ephemeral_members() {
    with_three(async |app| {
        for version in [NEW, OLD] {
            app.install(version);
            for _ in 0..3 {
                replace_oldest(app).await;
            }
            check(app, OLD, &format!("all replicas support {version}")).await;
        }
    });
}

#[test]
fn a_release_is_rolled_back_after_it_has_restored_and_written_the_archive() {
    with_three(async |app| {
        for (generation, version) in [(2, NEW), (3, OLD)] {
            app.install(version);
            restore(app, generation).await;
            check(app, OLD, &format!("generation {generation} runs")).await;
        }
    });
}

#[test]
fn an_upgrade_finishes_while_members_are_replaced_and_the_archive_keeps_its_version() {
    let tune = |settings: &mut Settings| settings.finish_upgrade_after_ms = 120_000;
    Deployment::run_archived(1, 3, tune, async |app| {
        app.install(NEW);
        replace_oldest(app).await;
        replace_oldest(app).await;
        let began = app.stopwatch.elapsed();
        let deadline = app.env.deadline(SECOND * 600);
        while in_use(app) == OLD {
            app.require(!deadline.passed(), "the upgrade finishes")
                .await;
            replace_oldest(app).await;
            app.env.sleep(SECOND * 15).await;
        }
        let waited = app.stopwatch.elapsed() - began;
        let expectation = format!("a wait of two minutes: {waited:?}");
        app.require(waited >= SECOND * 120, &expectation).await;
        check(app, NEW, "the upgrade is finished").await;
        restore(app, 2).await;
        check(app, NEW, "generation 2 runs").await;

        app.install(OLD);
        let late = app.create();
        app.list(late, true);
        let is_refused = app.try_start_process(late).await.is_err()
            || app.node(late).ready(Some(SECOND * 60)).await.is_err();
        app.require(is_refused, "the previous release is refused")
            .await;
    });
}
