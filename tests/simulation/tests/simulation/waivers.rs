//! One owner dies, and another loses power: before the removal, during it, or while the archive is loaded.

use ringkeep_simulation::deployment::Deployment;

use crate::archive::{SECOND, allow_usual_loss};
use crate::seeds::{on_all_threads, seeds};

async fn wait_for_a_while(app: &Deployment, holds: &dyn Fn() -> bool) {
    let deadline = app.env.deadline(SECOND * 40);
    while !holds() && !deadline.passed() {
        app.env.sleep(SECOND / 1000).await;
    }
}

async fn lose_one_and_cut_the_power_of_another(app: &Deployment, is_at_once: bool) {
    allow_usual_loss(app).await;
    app.lose(&[0]);
    let replacement = app.add().await;
    if !is_at_once {
        let is_removed = || !app.node(2).topology().unwrap().departing.is_empty();
        wait_for_a_while(app, &is_removed).await;
        app.allow_loss_of_lag().await;
    }
    app.cut_power(1);
    let pause_ms = u32::try_from(app.env.random_below(3000)).unwrap();
    app.env.sleep(SECOND / 1000 * pause_ms).await;
    app.start(1).await;
    if app.env.random_below(2) == 0 {
        // This may hit the waiver or the load.
        let is_loading = || app.node(2).topology().unwrap().is_loading_any();
        wait_for_a_while(app, &is_loading).await;
        app.allow_loss_of_lag().await;
        let second = 1 + u32::try_from(app.env.random_below(2)).unwrap();
        app.cut_power(second);
        app.env.sleep(SECOND / 10).await;
        app.start(second).await;
    }
    app.ready(replacement).await;
    app.settle_and_check("the replacement has joined").await;
}

#[test]
fn a_dead_owner_and_a_power_failure_cost_at_most_the_lag_of_the_archive() {
    let failed = on_all_threads(seeds(6, 24), |seed| {
        let replicas = 3 + u32::try_from(seed % 3).unwrap();
        let scene = async |app: &Deployment| {
            lose_one_and_cut_the_power_of_another(app, seed % 2 == 0).await;
        };
        let run = || Deployment::run_archived(seed, replicas, |_| {}, scene);
        std::panic::catch_unwind(run).is_err().then_some(seed)
    });
    let failed: Vec<_> = failed.into_iter().flatten().collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
