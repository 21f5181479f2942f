//! Shards that go on without some of their writes: who learns of that, and what an era does that undoes it.

use ringkeep::{AdminOperation, BucketChanges, BucketSettings, ErrorKind, Replicas, Settings};
use ringkeep_base::planted::Bug;
use ringkeep_ring::RestoreStep;
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::{Load, STRONG};
use ringkeep_simulation::notices;

use crate::archive::{SECOND, keep_disks};
use crate::eras::eight_without_archive;
use crate::planted::is_caught;

fn kept_without_archive(settings: &mut Settings) {
    eight_without_archive(settings);
    keep_disks(settings);
}

fn keys(prefix: &str) -> Vec<String> {
    Vec::from_iter((0..128).map(|index| format!("{prefix} {index}")))
}

async fn begin_removal(app: &Deployment, node_id: String) {
    let remove = AdminOperation::Remove {
        node_id,
        force: true,
    };
    app.oldest().start_task(remove).await.unwrap();
    app.env.sleep(SECOND * 40).await;
}

/// Returns whether all keys survive that the stale member had.
async fn recover_on_a_member_that_has_missed_a_loss(app: &Deployment) -> bool {
    app.journal.set_load(Load::Idle);
    let mut kept = Vec::new();
    for key in keys("old") {
        let bucket = app.node(0).bucket(STRONG);
        bucket.put(key.clone(), "value").await.unwrap();
        let replicas = bucket.explain(key.clone()).await.unwrap().replicas;
        if replicas.iter().any(|owner| owner.id == app.node(0).id()) {
            kept.push(key);
        }
    }
    app.env.sleep(SECOND * 5).await;
    app.stop(&[0]).await;
    let lowered = BucketChanges {
        n: Some(Replicas::Count(1)),
        ..BucketChanges::default()
    };
    app.node(1).alter_bucket(STRONG, lowered).await.unwrap();
    app.env.sleep(SECOND * 40).await;
    let dead = app.node(2).id();
    app.lose(&[2]);
    app.env.sleep(SECOND * 10).await;
    begin_removal(app, dead.clone()).await;
    for key in keys("new") {
        // The stopped member owns some of them.
        let _written = app.node(1).bucket(STRONG).put(key, "value").await;
    }
    app.stop(&[1, 3, 4]).await;
    app.start(0).await;
    app.node(0).recover().await.unwrap();
    for replica in [1, 3, 4] {
        app.start(replica).await;
    }
    app.env.sleep(SECOND * 30).await;
    begin_removal(app, dead).await;
    assert!(notices::lines().join("\n").contains("has set aside"));
    let mut values = Vec::new();
    for key in kept {
        values.push(app.node(0).bucket(STRONG).get(key).await.unwrap());
    }
    values.iter().all(Option::is_some)
}

#[test]
fn an_owner_that_has_begun_empty_does_not_outvote_the_one_that_was_away() {
    is_caught(Bug::ForkedReplicasCount, |seed| {
        let scene = async |app: &Deployment| {
            assert!(recover_on_a_member_that_has_missed_a_loss(app).await);
        };
        std::panic::catch_unwind(|| Deployment::run_archived(seed, 5, kept_without_archive, scene))
            .is_err()
    });
}

/// Puts a value under the keys `key N`, as far as they have a quorum.
async fn put_all(app: &Deployment, replica: u32, value: &'static str) {
    let bucket = app.node(replica).bucket(STRONG);
    for key in keys("key") {
        let _written = bucket.put(key, value).await;
    }
}

#[test]
fn an_owner_sets_its_copy_aside_before_the_archive_of_an_undone_era_replaces_it() {
    let tune = |settings: &mut Settings| {
        settings.partitions = 32;
        keep_disks(settings);
    };
    Deployment::run_archived(1, 7, tune, async |app| {
        app.journal.set_load(Load::Idle);
        let topology = app.node(0).topology().unwrap();
        let votes = |replica: &u32| {
            let member = topology.member_with_id(&app.node(*replica).id()).unwrap();
            topology.voters.contains(&member.number)
        };
        let (voting, dead): (Vec<_>, Vec<_>) = (0..7).partition(votes);
        let stale = voting[0];
        let lagging = voting[1];
        let dead_ids = Vec::from_iter(dead.iter().map(|replica| app.node(*replica).id()));
        let cut_off_bucket =
            |is_cut_off| (0..7).for_each(|replica| app.cut_off_bucket(replica, is_cut_off));
        put_all(app, stale, "old").await;
        app.env.sleep(SECOND * 10).await;
        cut_off_bucket(true);
        app.kill(lagging);
        put_all(app, stale, "new").await;
        app.lose(&[stale, dead[0], dead[1]]);

        // The archive gets shards that go on from the old values.
        cut_off_bucket(false);
        app.start(lagging).await;
        app.env.sleep(SECOND * 10).await;
        for id in &dead_ids {
            begin_removal(app, id.clone()).await;
        }
        for key in keys("fork") {
            let _written = app.node(lagging).bucket(STRONG).put(key, "value").await;
        }
        app.env.sleep(SECOND * 10).await;
        app.lose(&voting[1..]);

        // An era without that archive undoes the removals. A second one must remember that.
        let mut archive = None;
        app.configure(|settings| archive = settings.archive.take());
        app.start(stale).await;
        app.env.sleep(SECOND * 5).await;
        app.node(stale).recover().await.unwrap();
        for replica in &voting[1..3] {
            app.start(*replica).await;
        }
        app.env.sleep(SECOND * 20).await;
        app.lose(&voting[1..3]);
        app.node(stale).recover().await.unwrap();
        app.stop(&[stale]).await;
        app.configure(|settings| settings.archive = archive);
        for replica in &voting {
            app.start(*replica).await;
        }
        app.env.sleep(SECOND * 30).await;
        // The archive's head still declares the other one dead, so the cluster recovers by itself. Further epochs
        // overtake its first plan.
        app.start(dead[0]).await;
        for _ in 0..50 {
            let settings = BucketSettings::named("brief", Replicas::Count(1));
            let _created = app.node(stale).create_bucket(settings).await;
            let name = "brief".to_owned();
            let _dropped = app
                .node(stale)
                .start_task(AdminOperation::DropBucket { name })
                .await;
        }
        app.env.sleep(SECOND * 60).await;

        let saved = format!("{} has set aside", dead_ids[0]);
        let saves_strong = |line: &String| line.contains(&saved) && line.contains(STRONG);
        assert!(notices::lines().iter().any(saves_strong));
    });
}

#[test]
fn only_the_locks_end_whose_shard_of_a_cache_has_moved_and_was_then_emptied() {
    Deployment::run_archived(1, 3, eight_without_archive, async |app| {
        app.journal.set_load(Load::Idle);
        let settings = BucketSettings {
            max_bytes: Some(64 << 20),
            ..BucketSettings::named("cache", Replicas::Count(1))
        };
        app.node(0).create_bucket(settings).await.unwrap();
        let take = |replica, key: &String| {
            let cache = app.node(replica).bucket("cache").strong();
            cache.lock(key.clone()).ttl(SECOND * 3_600)
        };
        let mut held = Vec::new();
        for key in keys("lock") {
            held.push((take(0, &key).await.unwrap(), key));
        }
        let added = app.add().await;
        app.ready(added).await;
        app.env.sleep(SECOND * 90).await;
        assert!(held.iter().all(|(lock, _)| lock.check().is_ok()));

        app.lose(&[added]);
        app.env.sleep(SECOND * 120).await;
        assert_eq!(app.node(0).topology().unwrap().members.len(), 3);
        let mut lost = 0;
        for (lock, key) in &held {
            let second = take(1, key).wait(SECOND / 10).await;
            assert_ne!(lock.check().is_ok(), second.is_ok(), "{key}");
            lost += usize::from(second.is_ok());
        }
        assert!(0 < lost && lost < held.len(), "{lost}");
    });
}

async fn announce(app: &Deployment, replica: u32, step: RestoreStep) -> Result<(), ErrorKind> {
    let operation = AdminOperation::Restoring {
        id: ringkeep_ring::RestoreId(7),
        step,
        taken_ms: Some(0),
    };
    let task = app.node(replica).start_task(operation).await;
    task.map(drop).map_err(|error| error.kind())
}

#[test]
fn a_member_that_has_missed_the_end_of_a_restore_does_not_repeat_it() {
    Deployment::run_archived(1, 3, kept_without_archive, async |app| {
        app.journal.set_load(Load::Idle);
        announce(app, 0, RestoreStep::Begin).await.unwrap();
        announce(app, 0, RestoreStep::Resume).await.unwrap();
        app.split_off(&[0]);
        announce(app, 1, RestoreStep::End).await.unwrap();
        assert!(announce(app, 0, RestoreStep::Resume).await.is_err());
        app.network.heal_all();
        app.env.sleep(SECOND * 10).await;
        let repeated = announce(app, 0, RestoreStep::Resume).await;
        assert_eq!(repeated, Err(ErrorKind::InvalidArgument));
    });
}

#[test]
fn a_cold_start_still_reports_the_restore_that_recover_has_given_up() {
    Deployment::run_archived(
        1,
        3,
        |_| {},
        async |app| {
            app.journal.set_load(Load::Idle);
            announce(app, 0, RestoreStep::Begin).await.unwrap();
            app.lose(&[1, 2]);
            app.node(0).recover().await.unwrap();
            app.env.sleep(SECOND * 60).await;
            app.lose(&[0]);
            app.add_many(3).await;
            app.all_ready().await;
            let topology = app.oldest().topology().unwrap();
            assert_eq!(topology.generation, 2);
            assert!(topology.restoring.is_empty() && !topology.lost.is_empty());
        },
    );
}

#[test]
fn an_unfinished_restore_that_an_era_has_missed_is_reported_as_a_loss() {
    Deployment::run_archived(1, 3, kept_without_archive, async |app| {
        app.journal.set_load(Load::Idle);
        app.stop(&[0]).await;
        announce(app, 1, RestoreStep::Begin).await.unwrap();
        app.env.sleep(SECOND).await;
        app.stop(&[1, 2]).await;
        app.start(0).await;
        app.node(0).recover().await.unwrap();
        assert!(app.node(0).topology().unwrap().restoring.is_empty());
        app.start(1).await;
        app.env.sleep(SECOND * 20).await;
        let topology = app.node(0).topology().unwrap();
        assert!(topology.restoring.is_empty() && !topology.lost.is_empty());
    });
}
