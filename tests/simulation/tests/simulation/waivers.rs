//! Recoveries that meet a second event: a power failure, damage, another removal, or an outage of the bucket. Some
//! tests write the head as a member would that then loses a race.

use std::ops::Range;
use std::panic::UnwindSafe;
use std::time::Duration;

use futures_util::future::{join, join_all};
use ringkeep::{AdminOperation, BucketChanges, BucketSettings, Replicas};
use ringkeep_archive::Restore;
use ringkeep_ring::Recovery;

use ringkeep_base::planted::Bug;
use ringkeep_base::{PartitionId, Time};

use ringkeep_simulation::deployment::Deployment;
use ringkeep_simulation::journal::{Load, STRONG};
use ringkeep_simulation::notices;

use crate::archive::{SECOND, allow_usual_loss, keep_disks, with_three};
use crate::planted::is_caught;
use crate::seeds::{on_all_threads, seeds};

const PARTITION: PartitionId = PartitionId(0);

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
        let is_loading = || app.node(2).topology().unwrap().loads().is_loading_any();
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
    none_fails(seeds(6, 24), |seed| {
        let replicas = 3 + u32::try_from(seed % 3).unwrap();
        fails(seed, replicas, async |app| {
            lose_one_and_cut_the_power_of_another(app, seed % 2 == 0).await;
        })
    });
}

fn fails(seed: u64, replicas: u32, scene: impl AsyncFnOnce(&Deployment) + UnwindSafe) -> bool {
    let run = || Deployment::run_archived(seed, replicas, |_| {}, scene);
    std::panic::catch_unwind(run).is_err()
}

fn none_fails(seeds: Range<u64>, fails: fn(u64) -> bool) {
    let failed = on_all_threads(seeds, |seed| fails(seed).then_some(seed));
    let failed = Vec::from_iter(failed.into_iter().flatten());
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

fn up_to_ms(app: &Deployment, ms: u64) -> Duration {
    Duration::from_millis(app.env.random_below(ms))
}

fn owners(app: &Deployment) -> [u32; 3] {
    let topology = app.oldest().topology().unwrap();
    let owners = topology.owners(PARTITION, topology.bucket_named(STRONG).unwrap());
    let replica_of = |owner| {
        let is_it = |replica: &u32| app.node(*replica).id() == topology.members[owner].id;
        app.running().into_iter().find(is_it).unwrap()
    };
    Vec::from_iter(owners.iter().map(replica_of))
        .try_into()
        .unwrap()
}

/// The last owner is stopped, and misses writes that the archive then has.
async fn owners_of_which_one_is_stale(app: &Deployment, stop: fn(&Deployment, u32)) -> [u32; 3] {
    let owners = owners(app);
    stop(app, owners[2]);
    app.env.sleep(SECOND * 8).await;
    app.node(owners[0]).wait_archived(None).await.unwrap();
    allow_usual_loss(app).await;
    owners
}

async fn check_data_and_archive(app: &Deployment) {
    app.env.sleep(SECOND * 60).await;
    app.settle_and_check("the partition has moved").await;
    let waited = app.new_store().wait_archived(None).await;
    app.require(
        waited.is_ok(),
        &format!("the archive follows all shards: {waited:?}"),
    )
    .await;
}

/// The stale owner plans a waiver that relies on the current one. That is damaged before or after the waiver arrives.
async fn damage_the_owner_on_which_a_waiver_relies(app: &Deployment) {
    let [dead, current, stale] = owners_of_which_one_is_stale(app, Deployment::cut_power).await;
    let id = app.node(dead).id();
    app.lose(&[dead]);
    app.env.sleep(SECOND * 5).await;
    app.node(current).remove(&id, true).await.unwrap();
    app.await_head("the end of the removal", &|head| head.restore.is_none())
        .await;
    for replica in [current, stale] {
        app.slow_down_bucket(replica, up_to_ms(app, 700));
    }
    app.start(stale).await;
    app.env.sleep(up_to_ms(app, 5_000)).await;
    app.ruin(current, PARTITION);
    if app.env.random_below(2) == 0 {
        app.kill(current);
        app.env.sleep(SECOND / 10).await;
        app.start(current).await;
    }
    check_data_and_archive(app).await;
}

fn damage_fails(seed: u64) -> bool {
    fails(seed, 5, damage_the_owner_on_which_a_waiver_relies)
}

#[test]
fn damage_that_races_with_a_waiver_costs_at_most_the_lag_of_the_archive() {
    none_fails(seeds(12, 200), damage_fails);
}

/// Each of two removals relies on the member that the other one removes.
async fn remove_two_owners_at_once(app: &Deployment) {
    let [first, second, stale] = owners_of_which_one_is_stale(app, Deployment::kill).await;
    let ids = [first, second].map(|dead| app.node(dead).id());
    app.lose(&[first, second]);
    let others = app.running();
    app.start(stale).await;
    app.env.sleep(SECOND * 5).await;

    let remove = async |replica: u32, id: &str| {
        app.slow_down_bucket(replica, up_to_ms(app, 300));
        let longest_ms = 1 << app.env.random_below(10);
        app.env.sleep(up_to_ms(app, longest_ms)).await;
        let node = app.node(replica);
        let deadline = app.env.deadline(SECOND * 60);
        while node
            .remove(id, true)
            .await
            .is_err_and(|error| error.retryable())
        {
            app.require(!deadline.passed(), "the removal works").await;
            app.env.sleep(SECOND / 10).await;
        }
    };
    join(remove(others[0], &ids[0]), remove(others[1], &ids[1])).await;
    check_data_and_archive(app).await;
}

fn removals_fail(seed: u64) -> bool {
    fails(seed, 5, remove_two_owners_at_once)
}

#[test]
fn two_removals_at_once_cost_at_most_the_lag_of_the_archive() {
    none_fails(seeds(12, 200), removals_fail);
}

/// The author of an era is cut off before the other survivor hears of it. That one drops a shard in the old era.
async fn drop_a_shard_on_which_a_new_era_relies(app: &Deployment, is_sole_owner: bool) {
    let lower = |n| BucketChanges {
        n: Some(Replicas::Count(n)),
        ..BucketChanges::default()
    };
    let [first, second, survivor] = owners(app);
    let [first, survivor] = if is_sole_owner {
        app.oldest().alter_bucket(STRONG, lower(1)).await.unwrap();
        app.env.sleep(SECOND * 20).await;
        [survivor, first]
    } else {
        [first, survivor]
    };
    allow_usual_loss(app).await;
    let mut others = app.running();
    others.retain(|replica| ![first, second, survivor].contains(replica));
    let author = others[0];
    let condemned = [first, second, others[1]];
    app.split_off(&[author, survivor]);
    app.cut_off_bucket(survivor, true);
    for replica in condemned {
        app.cut_off_bucket(replica, true);
        app.list(replica, false);
    }
    let has_decided = || {
        notices::lines()
            .iter()
            .any(|line| line.contains("the cluster recovers"))
    };
    wait_for_a_while(app, &has_decided).await;
    app.network.heal_all();
    app.split_off(&[author]);
    app.env.sleep(SECOND * 10).await;
    let node = app.node(first);
    if is_sole_owner {
        node.alter_member(&node.id(), Some(100.0), None)
            .await
            .unwrap();
    } else {
        node.alter_bucket(STRONG, lower(2)).await.unwrap();
    }
    app.env.sleep(SECOND * 20).await;
    let owners = node.default_bucket().owners().unwrap();
    let id = app.node(survivor).id();
    assert!(!owners[0].contains(&id), "{owners:?}");
    app.lose(&condemned);
    app.cut_off_bucket(survivor, false);
    app.network.heal_all();
    if !is_sole_owner {
        // It closes while the roster still lists it.
        let has_logged = |text: &str| notices::lines().iter().any(|line| line.contains(text));
        wait_for_a_while(app, &|| has_logged("it joins again")).await;
        app.stop(&[survivor]).await;
        assert!(has_logged(&format!("{id} has set aside")));
    }
    app.add_many(3).await;
    check_data_and_archive(app).await;
}

fn regained_fails(seed: u64) -> bool {
    fails(seed, 5, async |app| {
        drop_a_shard_on_which_a_new_era_relies(app, seed % 2 == 1).await;
    })
}

#[test]
fn a_survivor_does_not_count_with_a_shard_that_it_has_dropped() {
    none_fails(seeds(2, 12), regained_fails);
}

#[test]
fn the_races_reveal_planted_bugs() {
    is_caught(Bug::RegainedShardsCount, regained_fails);
    is_caught(Bug::WaiversOutliveDamage, damage_fails);
    is_caught(Bug::LateWaiversApply, damage_fails);
    is_caught(Bug::OvertakenRemovalsApply, removals_fail);
}

/// A waiver writes the head before it is proposed, and may then lose against another one.
#[test]
fn a_load_that_no_topology_takes_is_withdrawn() {
    Deployment::run_archived(
        0,
        3,
        |_| {},
        async |app| {
            app.oldest().wait_archived(None).await.unwrap();
            app.change_head(&|head| {
                head.restore = Some(Restore {
                    floor: head.time,
                    shards: head.marks.keys().copied().collect(),
                    ..Restore::default()
                });
            })
            .await;
            check_data_and_archive(app).await;
            app.require(app.head().await.restore.is_none(), "the load is gone")
                .await;
        },
    );
}

/// Such a waiver also gives a load that is under way a new floor.
#[test]
fn a_load_waits_until_the_topology_has_its_floor() {
    Deployment::run_archived(
        0,
        5,
        |_| {},
        async |app| {
            let [first, second, stale] = owners_of_which_one_is_stale(app, Deployment::kill).await;
            let ids = [first, second].map(|dead| app.node(dead).id());
            app.lose(&[first, second]);
            app.start(stale).await;
            app.env.sleep(SECOND * 5).await;
            for replica in app.running() {
                app.slow_down_bucket(replica, SECOND / 4);
            }
            for id in ids {
                app.node(stale).remove(&id, true).await.unwrap();
            }
            app.change_head(&|head| {
                let restore = head.restore.as_mut().unwrap();
                restore.floor = Time::from_unix_ms(restore.floor.unix_ms() + 60_000);
                restore.after = None;
            })
            .await;
            check_data_and_archive(app).await;
        },
    );
}

/// The only surviving owner has written a verdict, and restarts. It may have more than the archive.
#[test]
fn no_shard_is_loaded_over_a_survivor_that_does_not_answer() {
    Deployment::run_archived(
        0,
        7,
        |_| {},
        async |app| {
            let [first, second, survivor] = owners(app);
            allow_usual_loss(app).await;
            let dead = [first, second].map(|dead| (app.node(dead).id(), Duration::ZERO));
            app.lose(&[first, second]);
            app.kill(survivor);
            app.change_head(&|head| {
                let reach = head.reach();
                head.roster.bury(&dead.clone().into(), reach, None);
                head.restore = Some(Restore {
                    floor: Time::from_unix_ms(head.time.unix_ms() + 60_000),
                    ..Restore::default()
                });
            })
            .await;
            app.env.sleep(SECOND * 15).await;
            let shards = app.head().await.restore.clone().unwrap().shards;
            assert!(shards.iter().all(|shard| shard.partition != PARTITION));
            app.start(survivor).await;
            check_data_and_archive(app).await;
        },
    );
}

/// The owner misses no epoch but that of the removal.
#[test]
fn an_owner_sets_aside_the_shards_that_an_operator_has_loaded_over_it() {
    Deployment::run_archived(0, 7, keep_disks, async |app| {
        let owners @ [first, second, silent] = owners(app);
        let ids = owners.map(|owner| app.node(owner).id());
        let mut others = app.running();
        others.retain(|replica| !owners.contains(replica));
        let operator = app.node(others[0]);
        allow_usual_loss(app).await;
        app.lose(&[first, second]);
        app.env.sleep(SECOND * 5).await;
        operator.remove(&ids[0], true).await.unwrap();
        app.env.sleep(SECOND * 30).await;
        app.kill(silent);
        app.env.sleep(SECOND * 5).await;
        operator.remove(&ids[1], true).await.unwrap();
        app.start(silent).await;
        app.env.sleep(SECOND * 30).await;
        let log = notices::lines().join("\n");
        assert!(log.contains("an owner that does not answer"), "{log}");
        assert!(log.contains(&format!("{} has set aside", ids[2])), "{log}");
        check_data_and_archive(app).await;
    });
}

#[test]
fn clocks_that_were_once_ahead_hold_up_no_recovery() {
    with_three(async |app| {
        let span = app.span().await;
        app.clock.set_ahead_ms(3_600_000);
        app.env.sleep(SECOND * 60).await;
        app.clock.set_ahead_ms(0);
        app.env.sleep(SECOND * 90).await;
        let head = app.head().await;
        let reach = head.reach();
        let latest_ms = reach
            .strong_ms
            .max(reach.eventual_ms)
            .max(head.roster.worked_ms);
        assert!(latest_ms <= head.written_ms, "{reach:?}");
        allow_usual_loss(app).await;
        app.lose(&[0, 1, 2]);
        app.env.sleep(SECOND).await;
        app.start(2).await;
        app.await_recovery(span).await;
    });
}

#[test]
fn the_last_member_to_close_does_not_vouch_for_those_that_serve_again() {
    Deployment::run_archived(0, 3, keep_disks, async |app| {
        app.stop(&[1, 2]).await;
        let closed_ms = app.head().await.written_ms;
        app.isolate(0, &[1, 2]);
        for replica in [1, 2] {
            app.cut_off_bucket(replica, true);
            app.start(replica).await;
        }
        app.env.sleep(SECOND * 120).await;
        app.stop(&[0]).await;
        let head = app.head().await;
        assert!(head.roster.is_closed());
        assert!(head.reach().strong_ms <= closed_ms + 5_000);
    });
}

#[test]
fn a_member_that_is_declared_dead_while_it_leaves_sets_its_writes_aside() {
    Deployment::run_archived(
        0,
        4,
        |_| {},
        async |app| {
            let one = BucketSettings::named("one", Replicas::Count(1));
            app.oldest().create_bucket(one).await.unwrap();
            app.oldest().wait_archived(None).await.unwrap();
            app.journal.set_load(Load::Idle);
            let leaver = app.node(3);
            let id = leaver.id();
            let leave = leaver.start_task(AdminOperation::Leave { node_id: None });
            let cut_off = async {
                wait_for_a_while(app, &|| !leaver.topology().unwrap().departing.is_empty()).await;
                app.split_off(&[3]);
                app.cut_off_bucket(3, true);
                app.list(3, false);
            };
            let (leave, ()) = join(leave, cut_off).await;
            app.env.sleep(SECOND * 120).await;
            let bucket = leaver.bucket("one");
            let puts = (0..32).map(|key| bucket.put(format!("{key}"), "late").into_future());
            assert!(join_all(puts).await.iter().any(Result::is_ok));
            // No old connection brings it the topology.
            app.lose(&[0, 1, 2]);
            app.env.sleep(SECOND).await;
            for replica in 0..3 {
                app.start(replica).await;
            }
            app.network.heal_all();
            app.env.sleep(SECOND * 90).await;
            assert!(leave.unwrap().wait(None).await.is_err());
            let log = notices::lines().join("\n");
            assert!(log.contains(&format!("{id} has set aside")), "{log}");
        },
    );
}

/// The member that has written a verdict dies. The others apply it to a topology that it has not seen.
#[test]
fn a_verdict_loads_the_shards_that_are_lost_when_it_is_applied() {
    Deployment::run_archived(
        0,
        5,
        |_| {},
        async |app| {
            let [first, second, stale] = owners_of_which_one_is_stale(app, Deployment::kill).await;
            let dead = [first, second].map(|dead| (app.node(dead).id(), Duration::ZERO));
            app.lose(&[first, second]);
            app.start(stale).await;
            app.change_head(&|head| {
                let reach = head.reach();
                head.roster.bury(&dead.clone().into(), reach, None);
                let others = head
                    .marks
                    .keys()
                    .filter(|shard| shard.partition != PARTITION);
                head.restore = Some(Restore {
                    floor: Time::from_unix_ms(head.time.unix_ms() + 60_000),
                    shards: others.copied().collect(),
                    ..Restore::default()
                });
            })
            .await;
            check_data_and_archive(app).await;
            let lines = notices::lines();
            assert!(
                lines
                    .iter()
                    .any(|line| line.contains("the cluster recovers: declared dead"))
            );
        },
    );
}

/// Two members die and are replaced, and then something keeps the archiver from deciding.
fn another_member_recovers(hinder: impl AsyncFnOnce(&Deployment, u32)) {
    Deployment::run_archived(
        0,
        5,
        |_| {},
        async |app| {
            let topology = app.oldest().topology().unwrap();
            let lowest = topology.members.values().next().unwrap();
            let is_lowest = |replica: &u32| app.node(*replica).id() == lowest.id;
            let archiver = app.running().into_iter().find(is_lowest).unwrap();
            let span = app.span().await;
            allow_usual_loss(app).await;
            let mut dead = Vec::from(owners(app));
            dead.retain(|replica| *replica != archiver);
            app.lose(&dead[..2]);
            app.add_many(2).await;
            app.env.sleep(SECOND * 4).await;
            hinder(app, archiver).await;
            let is_recovered = || app.node(archiver).topology().unwrap().forced > span.forced;
            wait_for_a_while(app, &is_recovered).await;
            app.require(is_recovered(), "the dead are removed").await;
        },
    );
}

#[test]
fn an_archiver_that_leaves_holds_up_no_recovery() {
    another_member_recovers(async |app, archiver| {
        let leave = AdminOperation::Leave { node_id: None };
        app.node(archiver).start_task(leave).await.unwrap();
    });
}

#[test]
fn an_archiver_that_the_name_does_not_list_holds_up_no_recovery() {
    another_member_recovers(async |app, archiver| app.list(archiver, false));
}

/// The bucket fails just after a verdict with a new era. The split heals, and the old era moves data to new members.
#[test]
fn a_verdict_that_the_old_era_has_outlived_loses_no_archived_write() {
    Deployment::run_archived(
        0,
        5,
        |_| {},
        async |app| {
            let span = app.span().await;
            allow_usual_loss(app).await;
            let survivors = [0, 1];
            let dead = [2, 3, 4];
            let topology = app.oldest().topology().unwrap();
            let number = |replica: u32| {
                topology
                    .member_with_id(&app.node(replica).id())
                    .unwrap()
                    .number
            };
            let recovery = Recovery {
                dead: dead.map(number).into(),
                ..Recovery::default()
            };
            let era = topology
                .eras()
                .with_era_after(
                    &recovery,
                    number(0),
                    &survivors.map(number).into(),
                    topology.epoch,
                )
                .unwrap();
            let cut_off = |is_cut_off| {
                for replica in app.running() {
                    app.cut_off_bucket(replica, is_cut_off);
                }
            };
            cut_off(true);
            for _ in 0..3 {
                let new = app.create();
                app.cut_off_bucket(new, true);
                app.start(new).await;
            }
            app.env.sleep(SECOND * 60).await;
            let waits = dead.map(|replica| (app.node(replica).id(), Duration::ZERO));
            app.change_head(&|head| {
                let reach = head.reach();
                head.roster
                    .bury(&waits.clone().into(), reach, Some(era.epoch));
                head.restore = Some(Restore {
                    floor: Time::from_unix_ms(head.time.unix_ms() + 60_000),

                    ..Restore::default()
                });
            })
            .await;
            cut_off(false);
            app.await_recovery(span).await;
        },
    );
}

/// The bucket has failed just after an operator's verdict. All members have served since.
#[test]
fn a_member_that_is_cut_off_does_not_finish_its_earlier_recovery() {
    Deployment::run_archived(0, 5, keep_disks, async |app| {
        allow_usual_loss(app).await;
        let id = app.node(0).id();
        let before = app.node(0).topology().unwrap();
        let author = before.member_with_id(&id).unwrap().number;
        let era = before
            .eras()
            .with_era(author, &[author].into())
            .unwrap()
            .epoch;
        app.split_off(&[0]);
        app.change_head(&|head| {
            let reach = head.reach();
            head.roster.bury(&[].into(), reach, Some(era));
            let mut restore = Restore {
                floor: Time::from_unix_ms(head.time.unix_ms() + 60_000),
                ..Restore::default()
            };
            restore.loader.id.clone_from(&id);
            head.restore = Some(restore);
        })
        .await;
        app.env.sleep(SECOND * 60).await;
        assert_eq!(app.node(0).topology().unwrap().epoch.era, before.epoch.era);
        app.network.heal_all();
        check_data_and_archive(app).await;
    });
}

#[test]
fn the_only_survivor_stays_although_it_was_leaving() {
    Deployment::run_archived(
        0,
        4,
        |_| {},
        async |app| {
            let span = app.span().await;
            allow_usual_loss(app).await;
            let leave = AdminOperation::Leave {
                node_id: Some(app.node(0).id()),
            };
            app.node(1).start_task(leave).await.unwrap();
            let is_leaving = || !app.node(0).topology().unwrap().departing.is_empty();
            wait_for_a_while(app, &is_leaving).await;
            app.lose(&[1, 2, 3]);
            app.add_many(3).await;
            app.await_recovery(span).await;
            // A node that took its removal for the end of its handover would not return.
            let id = app.node(0).id();
            app.node(4).remove(&id, true).await.unwrap();
            app.env.sleep(SECOND * 60).await;
            app.settle_and_check("it has joined again").await;
            assert_ne!(app.node(0).id(), id);
        },
    );
}

#[test]
fn the_leave_of_the_only_survivor_fails_and_can_be_repeated() {
    Deployment::run_archived(0, 4, keep_disks, async |app| {
        allow_usual_loss(app).await;
        let dead = [1, 2, 3].map(|replica| app.node(replica).id());
        let node = app.node(0);
        let leave = || node.start_task(AdminOperation::Leave { node_id: None });
        let first = leave().await.unwrap();
        app.lose(&[1, 2, 3]);
        app.env.sleep(SECOND * 10).await;
        node.recover().await.unwrap();
        let error = first.wait(Some(SECOND * 10)).await.unwrap_err();
        assert!(error.message().contains("the member stays"), "{error}");
        for id in &dead {
            let remove = AdminOperation::Remove {
                node_id: id.clone(),
                force: true,
            };
            node.start_task(remove).await.unwrap();
        }
        app.add_many(3).await;
        app.settle_and_check("it has stayed").await;
        leave()
            .await
            .unwrap()
            .wait(Some(SECOND * 60))
            .await
            .unwrap();
    });
}

#[test]
fn a_node_that_has_left_holds_up_no_cold_start() {
    Deployment::run_archived(
        0,
        3,
        |_| {},
        async |app| {
            allow_usual_loss(app).await;
            let leave = AdminOperation::Leave { node_id: None };
            let left = app.node(0).start_task(leave).await.unwrap();
            left.wait(Some(SECOND * 60)).await.unwrap();
            app.lose(&[1, 2]);
            app.add_many(3).await;
            app.ready(3).await;
            app.check_journal(3, "the new nodes serve").await;
        },
    );
}

/// Members that crash this quickly form majorities again and again, so that the set of the missing keeps changing.
async fn roll_back_a_release_that_crashes_quickly(app: &Deployment) {
    allow_usual_loss(app).await;
    let crash = async |replica| {
        loop {
            app.env.sleep(SECOND * 4 / 5 + up_to_ms(app, 2200)).await;
            app.kill(replica);
            app.env.sleep(SECOND / 4 + up_to_ms(app, 650)).await;
            app.start_process(replica).await;
        }
    };
    let crashing = app.running();
    let rollback = async {
        app.env.sleep(SECOND * 12).await;
        let node = app.node(app.add().await);
        let ready = app
            .env
            .deadline(SECOND * 120)
            .limit(node.ready_once())
            .await;
        let step = format!("the good replica is ready: {ready:?}");
        app.require(matches!(ready, Ok(Ok(()))), &step).await;
    };
    tokio::select! {
        biased;
        () = rollback => {}
        _ = join_all(crashing.iter().copied().map(crash)) => {}
    }
    for replica in crashing {
        if !app.running().contains(&replica) {
            app.start_process(replica).await;
        }
    }
    app.settle_and_check("the crashes have ended").await;
}

#[test]
fn a_good_replica_gets_ready_beside_five_that_crash_quickly() {
    none_fails(seeds(6, 80), |seed| {
        fails(seed, 5, roll_back_a_release_that_crashes_quickly)
    });
}

/// The archiver is never away for long enough to be claimed, and never runs for long enough to recover.
#[test]
fn a_good_replica_recovers_in_place_of_an_archiver_that_keeps_crashing() {
    assert!(!fails(61, 5, roll_back_a_release_that_crashes_quickly));
}
