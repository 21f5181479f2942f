//! The costs of the archive follow the change: not the size of the data, the members, or the deployments.

use std::cell::Cell;

use futures_util::future::join;
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::{Load, STRONG, random_value};

use crate::archive::{SECOND, allow_usual_loss, kill_all_and_restore, with_three};

const BALLAST_BYTES: usize = 4 << 20;
const VALUE_BYTES: usize = 2_048;

/// Checks the uploads of the next two minutes, and that nothing is listed.
async fn expect_uploads(app: &Deployment, per_minute_max: u64) {
    let before = app.objects.counts();
    app.env.sleep(SECOND * 120).await;
    let after = app.objects.counts();
    let holds = after.puts - before.puts <= 2 * per_minute_max && after.lists == before.lists;
    let text = format!(
        "at most {per_minute_max} uploads a minute: {before:?}, two minutes later {after:?}"
    );
    app.require(holds, &text).await;
}

#[test]
fn uploads_do_not_grow_with_the_members() {
    for replicas in [3, 12] {
        Deployment::run_archived(
            1,
            replicas,
            |_| {},
            async |app| {
                expect_uploads(app, 30).await;
                app.journal.set_load(Load::Idle);
                app.env.sleep(SECOND * 40).await;
                expect_uploads(app, 5).await;
            },
        );
    }
}

#[test]
fn a_restore_uploads_no_data_and_later_writes_are_archived() {
    with_three(async |app| {
        app.add_ballast(BALLAST_BYTES).await;
        app.stop(&[0, 1, 2]).await;
        let before = app.objects.counts().put_bytes;
        app.add_many(3).await;
        app.await_generation(2).await;
        app.env.sleep(SECOND * 65).await;
        let uploaded = app.objects.counts().put_bytes - before;
        let is_small = uploaded < BALLAST_BYTES as u64 / 16;
        app.require(
            is_small,
            &format!("no upload of restored data: {uploaded} bytes"),
        )
        .await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_deployment_uploads_only_the_changes_and_keeps_the_lag() {
    with_three(async |app| {
        app.add_ballast(BALLAST_BYTES).await;
        app.env.sleep(SECOND * 11).await;
        let before = app.objects.counts().put_bytes;
        let newest = Cell::new(Some(2));
        let roll_twice = async {
            for old in 0..6 {
                let new = app.add().await;
                app.ready(new).await;
                newest.set(Some(new));
                app.stop(&[old]).await;
                app.env.sleep(SECOND * 10).await;
            }
            newest.set(None);
        };
        let mut changed = 0;
        let mut lags_ms = Vec::new();
        let write = async {
            while let Some(replica) = newest.get() {
                let node = app.node(replica);
                let value = random_value(&app.env, VALUE_BYTES);
                if app.journal.put(node.store(), STRONG, value).await.is_ok() {
                    changed += VALUE_BYTES as u64;
                }
                if let Ok(status) = node.status().await {
                    lags_ms.push(status.archive_lag_ms.unwrap_or(u64::MAX));
                }
                app.env.sleep(SECOND / 4).await;
            }
        };
        join(roll_twice, write).await;
        let uploaded = app.objects.counts().put_bytes - before;
        let text = format!("at most 4 x {changed} bytes are uploaded: {uploaded}");
        app.require(uploaded <= 4 * changed, &text).await;
        let late = lags_ms.iter().filter(|lag_ms| **lag_ms > 10_000).count();
        let text = format!("a lag of two intervals at p99: {lags_ms:?}");
        app.require(late * 100 <= lags_ms.len(), &text).await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_long_run_is_merged_and_restored() {
    let keep_little = |settings: &mut ringkeep::Settings| settings.archive_keep_ms = 60_000;
    Deployment::run_archived(1, 3, keep_little, async |app| {
        let lists = app.objects.counts().lists;
        // More than 150 runs, and the first collection.
        app.env.sleep(SECOND * 720).await;
        app.require(app.head().await.runs.len() < 80, "the runs are merged")
            .await;
        app.require(app.objects.counts().lists > lists, "the collector has run")
            .await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}
