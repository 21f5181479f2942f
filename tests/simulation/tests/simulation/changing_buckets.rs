//! Members come and go while an application changes its buckets without a pause.

use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::{BucketChanges, BucketSettings, Replicas};
use ringkeep_simulation::deployment::{Deployment, DiskFault};

use crate::archive::keep_disks;
use crate::deployments::with_replicas;

const SECOND: Duration = Duration::from_secs(1);

async fn change_buckets(app: &Deployment, replica: u32, name: &str) {
    let node = app.node(replica);
    loop {
        let bucket = BucketSettings::named(name, Replicas::Count(3));
        let created = node.create_bucket(bucket).await;
        let changes = BucketChanges {
            ttl_ms: Some(60_000),
            ..BucketChanges::default()
        };
        let altered = node.alter_bucket(name, changes).await;
        let _dropped = app.env.deadline(SECOND).limit(node.drop_bucket(name)).await;
        if created.and(altered).is_err() {
            app.env.sleep(SECOND / 10).await;
        }
    }
}

/// Runs `step` while the replicas 0 and 1 change buckets. It must end within the time.
async fn beside_changes(app: &Deployment, time: Duration, step: impl Future<Output = ()>) {
    let changers = [(0, "a"), (0, "b"), (1, "c"), (1, "d")];
    let changes = changers.map(|(replica, name)| change_buckets(app, replica, name));
    tokio::select! {
        biased;
        _ = join_all(changes) => {}
        ended = app.env.deadline(time).limit(step) => assert!(ended.is_ok(), "{:?}", app.node(0).status().await),
    }
}

/// Waits until the cluster has exactly these replicas, with their shares.
async fn await_members(app: &Deployment, replicas: &[u32]) {
    loop {
        app.env.sleep(SECOND / 10).await;
        let topology = app.node(0).topology().unwrap();
        let is_member = |replica: &u32| topology.member_with_id(&app.node(*replica).id()).is_some();
        if topology.members.len() == replicas.len()
            && replicas.iter().all(is_member)
            && !topology.move_plan().is_moving()
        {
            return;
        }
    }
}

#[test]
fn a_member_joins_while_buckets_change_without_a_pause() {
    for (sync_ms, seconds) in [(20, 30), (300, 180)] {
        with_replicas(3, keep_disks, async |app| {
            let new = app.create();
            for replica in 0..=new {
                app.set_disk_fault(replica, DiskFault::Slow(sync_ms), true);
            }
            let join = async {
                app.start(new).await;
                await_members(app, &[0, 1, 2, new]).await;
            };
            beside_changes(app, SECOND * seconds, join).await;
            app.check(new).await;
        });
    }
}

#[test]
fn a_dead_member_with_a_kept_disk_delays_no_burst_of_new_buckets() {
    with_replicas(3, keep_disks, async |app| {
        app.lose(&[2]);
        app.env.sleep(SECOND * 10).await;
        let node = app.node(0);
        let create = async |number| {
            let bucket = BucketSettings::eventual(format!("b{number}"), Replicas::Count(3));
            node.create_bucket(bucket).await.unwrap();
        };
        join_all((0..40).map(create)).await;
    });
}

#[test]
fn an_ephemeral_member_is_replaced_while_buckets_change_without_a_pause() {
    for is_killed in [false, true] {
        with_replicas(
            3,
            |settings| settings.probation_ms = 2_000,
            async |app| {
                let new = app.create();
                for replica in 0..=new {
                    app.set_disk_fault(replica, DiskFault::Slow(20), true);
                }
                let replace = async {
                    app.start(new).await;
                    app.ready(new).await;
                    if is_killed {
                        app.lose(&[2]);
                    } else {
                        app.stop(&[2]).await;
                        assert_eq!(app.node(0).topology().unwrap().move_plan().moving(), 0);
                    }
                    await_members(app, &[0, 1, new]).await;
                };
                beside_changes(app, SECOND * 90, replace).await;
                app.check(new).await;
            },
        );
    }
}
