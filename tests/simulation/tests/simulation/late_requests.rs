//! Requests whose callers have given up: they take no effect later, and their names stay valid.

use bytes::Bytes;
use ringkeep::{Node, Result, Settings};
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::{Load, STRONG};

use crate::archive::{SECOND, keep_disks};

fn with_kept_disks(test: impl AsyncFnOnce(&Deployment)) {
    let tune = |settings: &mut Settings| {
        keep_disks(settings);
        settings.archive = None;
        settings.partitions = 16;
    };
    Deployment::run_archived(1, 3, tune, async |app| {
        app.journal.set_load(Load::Idle);
        test(app).await;
    });
}

#[test]
fn a_paused_member_refuses_the_strong_writes_that_have_expired() {
    with_kept_disks(async |app| {
        let bucket = app.node(1).bucket(STRONG);
        let keys = Vec::from_iter((0..12).map(|index| format!("order{index}")));
        for key in &keys {
            bucket.put(key.clone(), "open").await.unwrap();
        }
        app.pause_switch(0).begin();
        let puts = keys
            .iter()
            .map(|key| bucket.put(key.clone(), "paid").timeout(SECOND / 10));
        let expired = futures_util::future::join_all(puts.map(IntoFuture::into_future)).await;
        assert!(expired.iter().any(Result::is_err));
        for key in &keys {
            let put = bucket.put(key.clone(), "shipped").timeout(SECOND * 30);
            put.await.unwrap();
        }
        app.env.sleep(SECOND * 5).await;
        app.pause_switch(0).end();
        app.env.sleep(SECOND * 10).await;
        for key in keys {
            assert_eq!(bucket.get(key).await.unwrap().unwrap(), "shipped");
        }
    });
}

/// Appends to a key, as `update` does. `before_commit` runs after the read.
async fn update(node: &Node, request: Option<&str>, before_commit: impl Fn()) -> Result<()> {
    let update = node
        .bucket(STRONG)
        .strong()
        .begin(Some(SECOND * 2))?
        .named("update");
    if let Some(request) = request
        && !update.retry(request).await?
    {
        return Ok(());
    }
    let old = update.get("key").await?.unwrap_or_default();
    update.put("key", Bytes::from([&old[..], b"b"].concat()));
    before_commit();
    assert!(update.commit().await?);
    Ok(())
}

#[test]
fn an_update_is_repeated_after_several_failures_in_a_row() {
    with_kept_disks(async |app| {
        let node = app.node(0);
        node.bucket(STRONG).put("key", "a").await.unwrap();
        let pause = || {
            [1, 2]
                .into_iter()
                .for_each(|other| app.pause_switch(other).begin());
        };
        let mut error = update(&node, None, pause).await.unwrap_err();
        for _ in 0..3 {
            let request = error.request().unwrap().to_owned();
            error = update(&node, Some(&request), || {}).await.unwrap_err();
            assert!(error.retryable(), "{error}");
        }
        [1, 2]
            .into_iter()
            .for_each(|other| app.pause_switch(other).end());
        app.env.sleep(SECOND * 5).await;
        update(&node, error.request(), || {}).await.unwrap();
        assert_eq!(node.bucket(STRONG).get("key").await.unwrap().unwrap(), "ab");
    });
}
