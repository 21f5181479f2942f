//! An operator goes on without lost members, and the new era undoes what it has missed.

use ringkeep::{AdminOperation, BucketChanges, BucketSettings, Replicas, Settings};
use ringkeep_base::PartitionId;
use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::{Load, STRONG};
use ringkeep_simulation::notices;

use crate::archive::{SECOND, keep_disks, with_three};
use crate::life::notes;
use crate::seeds::{on_all_threads, seeds};

#[test]
fn a_replacement_is_refused_if_the_archive_may_have_more() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let bucket = BucketSettings::named("one", Replicas::Count(1));
        app.oldest().create_bucket(bucket).await.unwrap();
        let lost = app.node(2).id();
        app.lose(&[2]);
        app.configure(|settings| settings.replace = Some(lost));
        let new = app.add().await;
        let error = app.node(new).ready(Some(SECOND * 30)).await.unwrap_err();
        assert!(error.message().contains("--force"), "{error}");
    });
}

#[test]
fn the_later_era_prevails_if_both_sides_of_a_split_have_removed_each_other() {
    let without_archive = |settings: &mut Settings| settings.archive = None;
    Deployment::run_archived(1, 4, without_archive, async |app| {
        let recovered = app.node(0).id();
        app.split_off(&[0]);
        app.env.sleep(SECOND * 100).await;
        app.node(0).recover().await.unwrap();
        app.env.sleep(SECOND * 30).await;
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 10).await;
        app.network.heal_all();
        app.env.sleep(SECOND * 40).await;
        app.settle().await;
        let status = app.node(0).status().await.unwrap();
        app.require(
            status.members.len() == 4 && app.node(0).id() == recovered,
            "one cluster",
        )
        .await;
        let saved = app.check_set_aside(0..u64::MAX).await;
        app.require(saved > 10, "the other side has acknowledged writes")
            .await;
    });
}

#[test]
fn kept_disks_set_aside_the_buckets_that_a_recovery_has_undone() {
    let tune = |settings: &mut Settings| {
        keep_disks(settings);
        settings.archive = None;
    };
    Deployment::run_archived(1, 3, tune, async |app| {
        app.split_off(&[0]);
        let late = BucketSettings::named("late", Replicas::Count(3));
        app.node(1).create_bucket(late).await.unwrap();
        app.env.sleep(SECOND * 5).await;
        app.node(1)
            .bucket("late")
            .put("key", "value")
            .await
            .unwrap();
        app.kill(1);
        app.kill(2);
        app.network.heal_all();
        app.node(0).recover().await.unwrap();
        app.start(1).await;
        app.start(2).await;
        app.env.sleep(SECOND * 20).await;
        app.settle_and_check("they have returned").await;
        let names_it = |line: &&String| line.contains("1 keys in the buckets \"late\"");
        assert_eq!(notices::lines().iter().filter(names_it).count(), 2);
        assert!(notes(app, 0).await.contains("--into OTHER"));
    });
}

/// The archive misses it, too.
async fn write_to_a_bucket_that_the_first_member_misses(app: &Deployment) {
    app.split_off(&[0]);
    app.cut_off_bucket(1, true);
    app.cut_off_bucket(2, true);
    let late = BucketSettings::named("late", Replicas::Count(3));
    app.node(1).create_bucket(late).await.unwrap();
    app.env.sleep(SECOND * 5).await;
    let bucket = app.node(1).bucket("late");
    bucket.put("key", "value").await.unwrap();
}

#[test]
fn a_later_verdict_does_not_cover_the_bucket_that_a_recovery_has_undone() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let ids = [1, 2].map(|replica| app.node(replica).id());
        app.journal.set_load(Load::Idle);
        app.node(0).wait_archived(None).await.unwrap();
        write_to_a_bucket_that_the_first_member_misses(app).await;
        app.lose(&[1, 2]);
        app.network.heal_all();
        app.node(0).recover().await.unwrap();
        app.cut_off_bucket(1, false);
        app.cut_off_bucket(2, false);
        let undone_ms = app.head().await.time.unix_ms();
        app.start(1).await;
        app.env.sleep(SECOND * 180).await;
        app.lose(&[1]);
        app.node(0).recover().await.unwrap();
        for id in &ids {
            app.node(0).remove(id, true).await.unwrap();
        }
        let verdict = app.head().await.roster.verdict_on(&ids[1]).cloned();
        assert!(verdict.unwrap().reach.strong_ms > undone_ms + 60_000);
        app.configure(|settings| settings.ephemeral = true);
        app.start(2).await;
        app.env.sleep(SECOND * 90).await;
        let names_it = |line: &String| {
            line.contains(&format!("{} has set aside", ids[1])) && line.contains("\"late\"")
        };
        assert!(
            notices::lines().iter().any(names_it),
            "{:?}",
            notices::lines()
        );
    });
}

/// The reach is raised here as by survivors that have not yet noticed the split.
#[test]
fn a_verdict_does_not_cover_a_bucket_that_the_archive_has_never_known() {
    with_three(async |app| {
        let id = app.node(1).id();
        app.journal.set_load(Load::Idle);
        write_to_a_bucket_that_the_first_member_misses(app).await;
        app.env.sleep(SECOND * 120).await;
        app.change_head(&|head| head.strong_ms = Some(head.written_ms))
            .await;
        app.node(0).recover().await.unwrap();
        app.cut_off_bucket(1, false);
        app.env.sleep(SECOND * 60).await;
        let log = notices::lines();
        let names_it = |line: &String| line.contains(&id) && line.contains("\"late\"");
        assert!(log.iter().any(names_it), "{log:?}");
    });
}

#[test]
fn a_next_owner_sets_its_copy_aside_if_the_only_present_one_dies() {
    for is_cancelled in [false, true] {
        let tune = |settings: &mut Settings| {
            keep_disks(settings);
            settings.archive = None;
        };
        Deployment::run_archived(1, 5, tune, async |app| {
            let one = BucketSettings::named("one", Replicas::Count(1));
            app.oldest().create_bucket(one).await.unwrap();
            let bucket = app.oldest().bucket("one");
            for index in 0..32 {
                bucket.put(format!("{index}"), "value").await.unwrap();
            }
            let topology = app.oldest().topology().unwrap();
            let owners = topology.owners(PartitionId(0), topology.bucket_named(STRONG).unwrap());
            let ids = [0, 1, 2].map(|place| topology.members[&owners[place]].id.clone());
            let replica_of = |id: &String| {
                app.running()
                    .into_iter()
                    .find(|replica| app.node(*replica).id() == *id)
            };
            let [present, next, stalled] = ids.each_ref().map(|id| replica_of(id).unwrap());
            let with_n = |n| BucketChanges {
                n: Some(Replicas::Count(n)),
                ..BucketChanges::default()
            };
            let operator = app.node(next);
            let raise = operator.alter_bucket("one", with_n(3));
            let stall = async {
                while !operator.topology().unwrap().is_joint(PartitionId(0)) {
                    app.env.sleep(SECOND / 1_000).await;
                }
                app.kill(stalled);
                app.env.sleep(SECOND).await;
                app.lose(&[present]);
            };
            let (_raised, ()) = tokio::join!(biased; raise, stall);
            app.env.sleep(SECOND * 10).await;
            if is_cancelled {
                operator.alter_bucket("one", with_n(1)).await.unwrap();
                app.env.sleep(SECOND * 10).await;
            }
            operator.remove(&ids[0], true).await.unwrap();
            let log = notices::lines().join("\n");
            assert!(log.contains(&format!("{} has set aside", ids[1])), "{log}");
        });
    }
}

#[test]
fn a_restart_after_recover_gives_the_dead_no_votes() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let dead = app.node(2).id();
        app.split_off(&[0]);
        app.lose(&[1, 2]);
        app.node(0).recover().await.unwrap();
        app.kill(0);
        app.env.sleep(SECOND).await;
        app.start(0).await;
        app.env.sleep(SECOND * 10).await;
        assert_eq!(app.node(0).topology().unwrap().voters.len(), 1);
        app.node(0).remove(&dead, true).await.unwrap();
    });
}

#[test]
fn a_kept_disk_that_has_missed_moves_recovers_from_the_archive() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        app.kill(0);
        app.add_many(2).await;
        app.env.sleep(SECOND * 120).await;
        app.journal.set_load(Load::Idle);
        app.env.sleep(SECOND * 45).await;
        app.lose(&app.running());
        app.start(0).await;
        app.node(0).recover().await.unwrap();
        for member in app.node(0).status().await.unwrap().members.iter().skip(1) {
            app.node(0).remove(&member.id, true).await.unwrap();
        }
        app.env.sleep(SECOND * 20).await;
        app.check_journal(0, "the archive is loaded").await;
        assert!(
            notices::lines()
                .iter()
                .any(|line| line.contains("has set aside")),
            "its copies of moved shards"
        );
    });
}

#[test]
fn kept_disks_set_aside_the_shards_whose_moves_a_recovery_has_undone() {
    let tune = |settings: &mut Settings| {
        settings.partitions = 32;
        keep_disks(settings);
        settings.archive = None;
    };
    Deployment::run_archived(1, 3, tune, async |app| {
        let one = BucketSettings::named("one", Replicas::Count(1));
        app.oldest().create_bucket(one).await.unwrap();
        for index in 0..32 {
            app.oldest()
                .bucket("one")
                .put(format!("{index}"), "value")
                .await
                .unwrap();
        }
        app.kill(0);
        let shrink = app
            .node(1)
            .alter_member(&app.node(1).id(), Some(0.01), None);
        shrink.await.unwrap();
        app.env.sleep(SECOND * 60).await;
        app.lose(&[1, 2]);
        app.start(0).await;
        app.node(0).recover().await.unwrap();
        app.start(1).await;
        app.start(2).await;
        app.env.sleep(SECOND * 20).await;
        let names_it = |line: &String| line.starts_with("ERROR") && line.contains("\"one\"");
        assert!(notices::lines().iter().any(names_it));
        let problem = "lost all replicas";
        assert!(notes(app, 0).await.contains(problem));
        let repair = app.node(0).repair(None).await.unwrap();
        repair.wait(None).await.unwrap();
        app.env.sleep(SECOND * 5).await;
        assert!(!notes(app, 1).await.contains(problem));
    });
}

#[test]
fn a_cache_serves_no_replaced_value_after_a_recovery_has_undone_its_move() {
    let tune = |settings: &mut Settings| {
        eight_without_archive(settings);
        keep_disks(settings);
    };
    Deployment::run_archived(1, 3, tune, async |app| {
        app.journal.set_load(Load::Idle);
        for (name, owners) in [("lone", 1), ("cache", 3)] {
            let cache = BucketSettings {
                max_bytes: Some(64 << 20),
                ..BucketSettings::named(name, Replicas::Count(owners))
            };
            app.oldest().create_bucket(cache).await.unwrap();
        }
        let keys = Vec::from_iter((0..32).map(|index| format!("{index}")));
        let fill = async |app: &Deployment, value: &'static str| {
            let cache = app.node(1).bucket("cache");
            let mut written = Vec::new();
            for key in &keys {
                if cache.put(key.clone(), value).await.is_ok() {
                    written.push(key.clone());
                }
            }
            written
        };
        fill(app, "old").await;
        app.env.sleep(SECOND).await;
        app.split_off(&[0]);
        let lowered = BucketChanges {
            n: Some(Replicas::Count(1)),
            ..BucketChanges::default()
        };
        app.node(1).alter_bucket("cache", lowered).await.unwrap();
        app.env.sleep(SECOND * 30).await;
        let replaced = fill(app, "new").await;
        assert!(!replaced.is_empty());
        app.kill(1);
        app.node(0).recover().await.unwrap();
        app.network.heal_all();
        app.env.sleep(SECOND * 30).await;
        for key in replaced {
            assert_eq!(app.node(0).bucket("cache").get(key).await.unwrap(), None);
        }
    });
}

#[test]
fn owners_that_have_dropped_a_shard_do_not_outvote_the_one_that_has_it() {
    let tune = |settings: &mut Settings| {
        eight_without_archive(settings);
        keep_disks(settings);
    };
    Deployment::run_archived(1, 5, tune, async |app| {
        app.journal.set_load(Load::Idle);
        let unused = BucketSettings::named("unused", Replicas::Count(3));
        app.node(0).create_bucket(unused).await.unwrap();
        let mut kept = Vec::new();
        for key in (0..128).map(|index| format!("key {index}")) {
            let bucket = app.node(0).bucket(STRONG);
            bucket.put(key.clone(), "value").await.unwrap();
            let replicas = bucket.explain(key.clone()).await.unwrap().replicas;
            if replicas.iter().any(|owner| owner.id == app.node(0).id()) {
                kept.push(key);
            }
        }
        app.stop(&[0, 1]).await;
        app.add_many(6).await;
        app.env.sleep(SECOND * 60).await;
        app.lose(&app.running());
        app.start(1).await;
        app.node(1).recover().await.unwrap();
        for replica in [2, 3, 4, 0] {
            app.start(replica).await;
            app.env.sleep(SECOND * 20).await;
        }
        for key in kept {
            let value = app.node(1).bucket(STRONG).get(key).await.unwrap();
            assert!(value.is_some());
        }
        app.kill(2);
        for key in (0..128).map(|index| format!("key {index}")) {
            app.node(1).bucket("unused").get(key).await.unwrap();
        }
    });
}

#[test]
fn a_removed_member_that_closes_without_an_archive_names_its_directory() {
    Deployment::run_archived(1, 4, eight_without_archive, async |app| {
        app.journal.set_load(Load::Idle);
        let id = app.node(3).id();
        app.lose(&[3]);
        app.env.sleep(SECOND * 20).await;
        app.node(0).remove(&id, true).await.unwrap();
        app.start(3).await;
        while app.node(3).id() == id {
            app.env.sleep(SECOND / 1_000).await;
        }
        app.split_off(&[3]);
        app.stop(&[3]).await;
        let log = notices::lines().join("\n");
        assert!(log.contains("closes without having set aside"), "{log}");
    });
}

#[test]
fn members_that_a_new_era_does_not_know_set_their_writes_aside() {
    let tune = |settings: &mut Settings| {
        keep_disks(settings);
        settings.archive = None;
    };
    Deployment::run_archived(1, 3, tune, async |app| {
        app.kill(0);
        app.add_many(2).await;
        let unknown = [app.node(3).id(), app.node(4).id()];
        app.env.sleep(SECOND * 120).await;
        app.journal.set_load(Load::Idle);
        app.lose(&app.running());
        app.start(0).await;
        app.node(0).recover().await.unwrap();
        app.start(1).await;
        app.start(2).await;
        app.configure(|settings| settings.ephemeral = true);
        app.start(3).await;
        app.start(4).await;
        app.env.sleep(SECOND * 60).await;
        app.check_set_aside(0..u64::MAX).await;
        let log = notices::lines().join("\n");
        for id in unknown {
            assert!(log.contains(&format!("{id} has set aside")), "{id}");
        }
    });
}

#[test]
fn a_fallback_sets_aside_the_sloppy_writes_to_a_bucket_that_a_recovery_has_undone() {
    let tune = |settings: &mut Settings| {
        settings.partitions = 32;
        keep_disks(settings);
        settings.archive = None;
    };
    Deployment::run_archived(1, 3, tune, async |app| {
        app.kill(0);
        let late = BucketSettings {
            sloppy: true,
            ..BucketSettings::eventual("late", Replicas::Count(1))
        };
        app.node(1).create_bucket(late).await.unwrap();
        app.env.sleep(SECOND * 30).await;
        for index in 0..32 {
            let put = app.node(1).bucket("late").put(format!("{index}"), "value");
            put.await.unwrap();
        }
        app.journal.set_load(Load::Idle);
        app.lose(&[1, 2]);
        app.start(0).await;
        app.node(0).recover().await.unwrap();
        app.start(1).await;
        app.start(2).await;
        app.env.sleep(SECOND * 20).await;
        let count = |line: &String| {
            let (start, _) = line.split_once(" keys in the buckets \"late\"")?;
            start.rsplit(' ').next()?.parse::<u32>().ok()
        };
        assert_eq!(notices::lines().iter().filter_map(count).sum::<u32>(), 32);
    });
}

#[test]
fn a_damaged_archive_is_uploaded_again_after_its_load_was_given_up() {
    let tune = |settings: &mut Settings| settings.partitions = 16;
    Deployment::run_archived(1, 5, tune, async |app| {
        app.journal.set_load(Load::Idle);
        app.node(0).wait_archived(None).await.unwrap();
        let mut segments = app.objects.contents();
        segments.retain(|name, _| name.starts_with("segments/"));
        for (name, bytes) in &segments {
            app.objects.overwrite(name, vec![0; bytes.len()].into());
        }
        app.lose(&[3, 4]);
        for _ in 0..2 {
            app.node(0).recover().await.unwrap();
            app.env.sleep(SECOND * 10).await;
        }
        assert!(app.head().await.restore.is_none());
        app.env.sleep(SECOND * 180).await;
        app.node(0).wait_archived(None).await.unwrap();
        assert!(!app.head().await.is_suspect);
        crate::archive::allow_usual_loss(app).await;
        app.stop(&app.running()).await;
        app.lose(&[0, 1, 2]);
        app.add_many(3).await;
        app.await_generation(2).await;
    });
}

#[test]
fn a_kept_disk_that_has_missed_joins_and_a_leave_sets_nothing_aside() {
    let tune = |settings: &mut Settings| {
        settings.partitions = 32;
        keep_disks(settings);
    };
    Deployment::run_archived(1, 5, tune, async |app| {
        app.kill(4);
        app.add_many(3).await;
        app.env.sleep(SECOND * 120).await;
        let leave = app
            .node(3)
            .start_task(AdminOperation::Leave { node_id: None });
        leave.await.unwrap().wait(None).await.unwrap();
        app.lose(&[3]);
        app.start(4).await;
        app.settle_and_check("it has returned").await;
        let log = notices::lines().join("\n");
        assert!(!log.contains("has set aside"), "{log}");
    });
}

#[test]
fn a_restarted_or_paused_member_sets_aside_the_shards_whose_move_has_ended_with_the_dead() {
    for is_paused in [false, true] {
        let tune = |settings: &mut Settings| settings.partitions = 8;
        Deployment::run_archived(1, 5, tune, async |app| {
            let span = app.span().await;
            let id = app.node(4).id();
            app.allow_loss_of_lag().await;
            let topology = |replica| app.node(replica).topology().unwrap();
            let shrink = app.node(0).alter_member(&id, Some(0.01), None);
            let stop = async {
                while topology(4).moves.is_empty() {
                    app.env.sleep(SECOND / 1_000).await;
                }
                let epoch = topology(4).epoch;
                if is_paused {
                    app.pause_switch(4).begin();
                } else {
                    app.kill(4);
                }
                while topology(3).epoch == epoch {
                    app.env.sleep(SECOND / 1_000).await;
                }
                app.lose(&[0, 1, 2]);
            };
            let (_shrunk, ()) = tokio::join!(biased; shrink, stop);
            app.env.sleep(SECOND * 6).await;
            if is_paused {
                app.pause_switch(4).end();
            } else {
                app.start(4).await;
            }
            app.await_recovery(span).await;
            let log = notices::lines().join("\n");
            assert!(log.contains(&format!("{id} has set aside")), "{log}");
        });
    }
}

/// Lets the shards of a stopped member move away, and returns all owners of one of them. The voters do without those.
async fn heirs_of(app: &Deployment, replica: u32, leave: impl Future<Output = ()>) -> Vec<u32> {
    let id = app.node(replica).id();
    let before = app.node(0).default_bucket().owners().unwrap();
    app.kill(replica);
    leave.await;
    app.env.sleep(SECOND * 90).await;
    let topology = app.node(0).topology().unwrap();
    let is_voter = |owner: &&String| {
        let member = topology.member_with_id(owner).unwrap();
        topology.voters.contains(&member.number)
    };
    let after = app.node(0).default_bucket().owners().unwrap();
    let mut moved = before.iter().zip(after);
    let (_, heirs) = moved
        .find(|(before, after)| {
            let has_moved = before.contains(&id) && !after.contains(&id);
            has_moved && after.iter().filter(is_voter).count() <= 2
        })
        .unwrap();
    let mut running = app.running();
    running.retain(|replica| heirs.contains(&app.node(*replica).id()));
    running
}

pub(crate) fn eight_without_archive(settings: &mut Settings) {
    settings.partitions = 32;
    settings.archive = None;
}

#[test]
fn a_member_that_returns_after_a_removal_by_force_sets_its_moved_shards_aside() {
    let tune = |settings: &mut Settings| {
        eight_without_archive(settings);
        keep_disks(settings);
    };
    Deployment::run_archived(1, 8, tune, async |app| {
        app.journal.set_load(Load::Idle);
        let id = app.node(7).id();
        let shrink = async {
            let altered = app.node(0).alter_member(&id, Some(0.01), None);
            altered.await.unwrap();
        };
        let heirs = heirs_of(app, 7, shrink).await;
        let ids = Vec::from_iter(heirs.iter().map(|heir| app.node(*heir).id()));
        app.lose(&heirs);
        app.env.sleep(SECOND * 20).await;
        for node_id in ids {
            let remove = AdminOperation::Remove {
                node_id,
                force: true,
            };
            app.oldest().start_task(remove).await.unwrap();
            app.env.sleep(SECOND * 5).await;
        }
        app.env.sleep(SECOND * 60).await;
        app.start(7).await;
        app.env.sleep(SECOND * 20).await;
        let log = notices::lines().join("\n");
        assert!(log.contains(&format!("{id} has set aside")), "{log}");
    });
}

#[test]
fn a_removed_member_erases_nothing_while_the_owners_of_its_former_shards_are_missing() {
    Deployment::run_archived(1, 8, eight_without_archive, async |app| {
        app.journal.set_load(Load::Idle);
        let id = app.node(7).id();
        let heirs = heirs_of(app, 7, async {}).await;
        app.lose(&heirs);
        app.env.sleep(SECOND * 20).await;
        app.start(7).await;
        app.env.sleep(SECOND * 20).await;
        let log = notices::lines().join("\n");
        assert!(log.contains(&format!("{id} has set aside")), "{log}");
    });
}

/// Loses members at a random step of a join or of a change of capacity.
async fn lose_members_during_moves(app: &Deployment, seed: u64) {
    let pick = |count: usize| usize::try_from(app.env.random_below(count as u64)).unwrap();
    let span = app.span().await;
    app.allow_loss_of_lag().await;
    let mut others = app.running();
    let survivor = app.node(others.remove(pick(others.len())));
    let epoch = || survivor.topology().unwrap().epoch.number;
    let last_epoch = epoch() + 1 + app.env.random_below(4);
    let change = async {
        if seed.is_multiple_of(3) {
            app.add().await;
        } else {
            let id = app.node(u32::try_from(seed % 5).unwrap()).id();
            let _failed = survivor.alter_member(&id, Some(0.01), None).await;
        }
    };
    let lose = async {
        let deadline = app.env.deadline(SECOND * 15);
        while epoch() < last_epoch && !deadline.passed() {
            app.env.sleep(SECOND / 1_000).await;
        }
        for _ in 0..3 + pick(2) {
            app.lose(&[others.remove(pick(others.len()))]);
        }
    };
    tokio::join!(biased; change, lose);
    app.add_many(u32::try_from(2 * pick(2)).unwrap()).await;
    app.await_recovery(span).await;
    app.add_many(2).await;
    app.settle_and_check("the moves have ended").await;
}

#[test]
fn a_recovery_ends_at_any_step_of_a_move() {
    on_all_threads(seeds(4, 200), |seed| {
        let tune = |settings: &mut Settings| settings.partitions = 8;
        Deployment::run_archived(seed, 5, tune, async |app| {
            lose_members_during_moves(app, seed).await;
        });
    });
}

#[test]
fn a_returning_member_drops_its_shards_only_if_the_newcomers_that_took_them_answer() {
    for are_dead in [false, true] {
        let tune = |settings: &mut Settings| {
            eight_without_archive(settings);
            keep_disks(settings);
        };
        Deployment::run_archived(1, 5, tune, async |app| {
            app.journal.set_load(Load::Idle);
            app.kill(4);
            app.add_many(3).await;
            app.env.sleep(SECOND * 90).await;
            if are_dead {
                app.lose(&[5, 6, 7]);
            }
            app.start(4).await;
            app.env.sleep(SECOND * 20).await;
            let log = notices::lines().join("\n");
            assert_eq!(log.contains("has set aside"), are_dead, "{log}");
        });
    }
}

#[test]
fn a_member_that_returns_after_a_lossless_removal_sets_nothing_aside() {
    let tune = |settings: &mut Settings| {
        eight_without_archive(settings);
        keep_disks(settings);
    };
    Deployment::run_archived(1, 8, tune, async |app| {
        let id = app.node(7).id();
        let node_id = app.node(6).id();
        app.kill(7);
        app.node(0)
            .alter_member(&id, Some(0.01), None)
            .await
            .unwrap();
        app.env.sleep(SECOND * 90).await;
        app.lose(&[6]);
        app.env.sleep(SECOND * 20).await;
        let remove = AdminOperation::Remove {
            node_id,
            force: true,
        };
        app.node(0).start_task(remove).await.unwrap();
        app.env.sleep(SECOND * 90).await;
        app.start(7).await;
        app.env.sleep(SECOND * 20).await;
        let log = notices::lines().join("\n");
        assert!(!log.contains("has set aside"), "{log}");
    });
}

#[test]
fn a_returning_member_sets_aside_the_lost_shards_that_it_owns_again() {
    let tune = |settings: &mut Settings| {
        eight_without_archive(settings);
        keep_disks(settings);
    };
    Deployment::run_archived(1, 5, tune, async |app| {
        app.journal.set_load(Load::Idle);
        let id = app.node(4).id();
        let bucket = app.node(0).default_bucket();
        let before = bucket.owners().unwrap();
        app.kill(4);
        app.configure(|settings| settings.capacity = 3.0);
        app.add_many(3).await;
        app.env.sleep(SECOND * 90).await;
        let newcomers = [5, 6, 7].map(|replica| app.node(replica).id());
        let moved = bucket.owners().unwrap();
        app.lose(&[5, 6, 7]);
        app.env.sleep(SECOND * 20).await;
        for node_id in newcomers.clone() {
            let remove = AdminOperation::Remove {
                node_id,
                force: true,
            };
            app.node(0).start_task(remove).await.unwrap();
            app.env.sleep(SECOND * 5).await;
        }
        app.env.sleep(SECOND * 90).await;
        let is_back = |index: usize| {
            let was_lost = moved[index].iter().all(|owner| newcomers.contains(owner));
            was_lost && before[index].contains(&id) && bucket.owners().unwrap()[index].contains(&id)
        };
        assert!((0..before.len()).any(is_back));
        app.start(4).await;
        app.env.sleep(SECOND * 20).await;
        let log = notices::lines().join("\n");
        assert!(log.contains(&format!("{id} has set aside")), "{log}");
    });
}

#[test]
fn a_member_that_has_missed_a_bucket_admits_no_replacement_for_its_only_owner() {
    let tune = |settings: &mut Settings| {
        eight_without_archive(settings);
        keep_disks(settings);
    };
    Deployment::run_archived(1, 5, tune, async |app| {
        app.kill(0);
        let bucket = BucketSettings::named("one", Replicas::Count(1));
        app.node(1).create_bucket(bucket).await.unwrap();
        let lost = app.node(4).id();
        app.lose(&[4]);
        app.env.sleep(SECOND * 20).await;
        app.configure(|settings| settings.replace = Some(lost));
        let new = app.add().await;
        app.configure(|settings| settings.replace = None);
        app.isolate(0, &[1, 2, 3]);
        app.start(0).await;
        app.env.sleep(SECOND * 3).await;
        app.network.heal_all();
        app.env.sleep(SECOND * 30).await;
        assert!(app.node(new).topology().is_none());
    });
}

#[test]
fn a_replica_that_has_left_keeps_nobody_from_creating_a_cluster() {
    Deployment::run_archived(1, 4, eight_without_archive, async |app| {
        app.journal.set_load(Load::Idle);
        app.stop(&[3]).await;
        app.lose(&[0, 1, 2]);
        app.env.sleep(SECOND).await;
        app.start(3).await;
        app.list(3, true);
        app.add_many(3).await;
        app.all_ready().await;
    });
}
