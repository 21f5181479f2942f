//! The data outlives all replicas: clean stops, kills, and lost majorities, with the default timings of the archive.

use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::{BucketSettings, Replicas, Settings};
use ringkeep_archive::Head;
use ringkeep_base::pause_switch::PauseSwitch;

use ringkeep_simulation::deployment::{Deployment, EVENTUAL};
use ringkeep_simulation::journal::{HOT_WHEEL, Load, Reach, STRONG};

use crate::seeds::{on_all_threads, seeds};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// The default time after which a member that is not listed counts as dead.
pub(crate) const ABSENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
enum Order {
    Together,
    OneByOne,
    Random,
}

/// Runs a test on three ephemeral members.
pub(crate) fn with_three(test: impl AsyncFnOnce(&Deployment)) {
    Deployment::run_archived(1, 3, |_| {}, test);
}

pub(crate) fn keep_disks(settings: &mut Settings) {
    settings.ephemeral = false;
}

/// Kills all replicas, starts three new ones, and checks their data. Returns how long they waited.
pub(crate) async fn kill_all_and_restore(app: &Deployment) -> Duration {
    let generation = app.head().await.generation;
    app.lose(&app.running());
    app.add_many(3).await;
    app.await_generation(generation + 1).await
}

/// Allows the loss of the reported lag, which must be a usual one.
pub(crate) async fn allow_usual_loss(app: &Deployment) {
    let reach = app.allow_loss_of_lag().await;
    let now_ms = app.stopwatch.elapsed_ms();
    let is_usual = now_ms - reach.strong_ms <= 10_000 && now_ms - reach.eventual_ms <= 60_000;
    app.require(
        is_usual,
        &format!("a lag of at most two intervals: {reach:?}"),
    )
    .await;
}

/// Allows only the loss of the writes that are acknowledged after the call of `wait_archived`.
pub(crate) async fn wait_archived(app: &Deployment, replica: u32) {
    let now_ms = app.stopwatch.elapsed_ms();
    let waited = app.node(replica).wait_archived(Some(SECOND * 60)).await;
    app.require(waited.is_ok(), &format!("wait_archived: {waited:?}"))
        .await;
    let reach = Reach {
        strong_ms: now_ms,
        eventual_ms: now_ms,
    };
    app.journal.allow_loss(app.span().await, reach);
}

async fn close_all(app: &Deployment, order: Order) {
    let running = app.running();
    match order {
        Order::Together => app.stop(&running).await,
        Order::OneByOne => {
            for replica in running {
                app.stop(&[replica]).await;
                app.env.sleep(SECOND * 2).await;
            }
        }
        Order::Random => {
            let stop_later = async |replica: u32| {
                app.env
                    .sleep(Duration::from_millis(app.env.random_below(6_000)))
                    .await;
                app.stop(&[replica]).await;
            };
            futures_util::future::join_all(running.into_iter().map(stop_later)).await;
        }
    }
}

fn close_in_each_order(tune: fn(&mut Settings)) {
    for replicas in [1, 3, 5] {
        Deployment::run_archived(u64::from(replicas), replicas, tune, async |app| {
            app.journal.set_load(Load::Everything);
            for (generation, order) in (2..).zip([Order::Together, Order::OneByOne, Order::Random])
            {
                println!("{replicas} replicas close: {order:?}");
                app.env.sleep(SECOND * 7).await;
                close_all(app, order).await;
                app.add_many(replicas).await;
                let waited = app.await_generation(generation).await;
                app.require(
                    waited < SECOND * 5,
                    &format!("no wait after a clean stop: {waited:?}"),
                )
                .await;
                app.settle().await;
            }
        });
    }
}

#[test]
fn ephemeral_members_close_in_any_order_and_lose_nothing() {
    close_in_each_order(|_| {});
}

#[test]
fn members_with_kept_disks_close_in_any_order_and_lose_nothing() {
    close_in_each_order(keep_disks);
}

#[test]
fn a_kill_of_all_loses_at_most_the_reported_lag() {
    with_three(async |app| {
        for _ in 0..2 {
            app.env.sleep(SECOND * 37).await;
            allow_usual_loss(app).await;
            let waited = kill_all_and_restore(app).await;
            let is_in_time = (ABSENCE..SECOND * 30).contains(&waited);
            app.require(is_in_time, &format!("a wait of 20 s: {waited:?}"))
                .await;
        }
    });
}

/// With seed 1000, all members were killed 22 s after such a pause, and the new ones needed an operator.
#[test]
fn a_paused_archiver_catches_up_as_soon_as_it_wakes() {
    with_three(async |app| {
        let before_ms = app.head().await.eventual_ms;
        app.await_head("an eventual pass", &|head| head.eventual_ms > before_ms)
            .await;
        let switches = Vec::from_iter(app.running().into_iter().map(|one| app.pause_switch(one)));
        switches.iter().for_each(PauseSwitch::begin);
        app.env.sleep(SECOND * 120).await;
        switches.iter().for_each(PauseSwitch::end);
        let woke_ms = app.stopwatch.elapsed_ms();
        app.env.sleep(SECOND * 12).await;
        let reach = app.reported_reach().await;
        app.require(reach.eventual_ms >= woke_ms, "a pass since the pause")
            .await;
    });
}

#[test]
fn no_write_before_wait_archived_is_lost() {
    with_three(async |app| {
        wait_archived(app, 2).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_hot_key_is_archived_beyond_the_backlog() {
    with_three(async |app| {
        let node = app.node(1);
        // The backlog has 128 batches, and these turns take less than two intervals.
        for _ in 0..400 {
            app.journal.turn(node.store(), HOT_WHEEL).await.unwrap();
        }
        app.env.sleep(SECOND * 11).await;
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn queues_expiry_and_settings_return_and_a_cache_is_empty() {
    with_three(async |app| {
        let old = app.node(0);
        let cache = BucketSettings {
            max_bytes: Some(64 << 20),
            ..BucketSettings::named("cache", Replicas::Count(3))
        };
        old.create_bucket(cache).await.unwrap();
        old.bucket("cache").put("page", "value").await.unwrap();
        for name in [STRONG, EVENTUAL] {
            let bucket = old.bucket(name);
            bucket.put("short", "value").ttl(SECOND * 15).await.unwrap();
            bucket
                .put("long", "value")
                .ttl(SECOND * 3_600)
                .await
                .unwrap();
        }
        let mut expiries = Vec::new();
        for name in [STRONG, EVENTUAL] {
            let entry = old.bucket(name).read("long").await.unwrap();
            expiries.push(entry.value().unwrap().unwrap().expires);
        }
        let queue = old.default_bucket().strong().queue("jobs");
        for job in ["done", "first", "second"] {
            queue.push(job).await.unwrap();
        }
        let claim = queue.claim().await.unwrap().unwrap();
        claim.done().await.unwrap();
        let buckets = old.buckets().unwrap();
        wait_archived(app, 0).await;
        kill_all_and_restore(app).await;
        app.settle().await;

        let new = app.oldest();
        let restored = new.buckets().unwrap();
        assert_eq!(restored.len(), buckets.len());
        for bucket in &buckets {
            let is_back = restored.iter().any(|other| other.same_as(bucket));
            assert!(is_back, "{bucket:?} is not in {restored:?}");
        }
        assert_eq!(new.bucket("cache").get("page").await.unwrap(), None);
        for (name, expires) in [STRONG, EVENTUAL].into_iter().zip(expiries) {
            assert_eq!(new.bucket(name).get("short").await.unwrap(), None, "{name}");
            let entry = new.bucket(name).read("long").await.unwrap();
            assert_eq!(entry.value().unwrap().unwrap().expires, expires, "{name}");
        }
        let queue = new.default_bucket().strong().queue("jobs");
        queue.push("third").await.unwrap();
        for job in ["first", "second", "third"] {
            let claim = queue.claim().await.unwrap().unwrap();
            assert_eq!(String::from_utf8_lossy(claim.value()), job);
            claim.done().await.unwrap();
        }
        assert_eq!(queue.stats().await.unwrap().waiting, 0);
    });
}

#[test]
fn the_survivor_of_three_recovers_in_place() {
    for lost in [[0, 1], [1, 2]] {
        with_three(async |app| {
            let span = app.span().await;
            allow_usual_loss(app).await;
            app.lose(&lost);
            let survivor = app.oldest().id();
            app.add_many(2).await;
            let waited = app.await_recovery(span).await;
            let is_in_time = (ABSENCE..ABSENCE * 2).contains(&waited);
            app.require(is_in_time, &format!("20 s without {lost:?}: {waited:?}"))
                .await;
            app.settle_and_check("the replacements have joined").await;
            assert_eq!(app.oldest().id(), survivor);
        });
    }
}

#[test]
fn a_survivor_waits_ten_minutes_for_members_that_are_listed() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        app.kill(1);
        app.kill(2);
        let waited = app.await_recovery(app.span().await).await;
        let is_in_time = (590..660).contains(&waited.as_secs());
        app.require(is_in_time, &format!("a wait of ten minutes: {waited:?}"))
            .await;
        app.lose(&[1, 2]);
        app.add_many(2).await;
        app.settle_and_check("the replacements have joined").await;
    });
}

/// Runs replicas for three seconds at a time, with the growing pauses of Kubernetes.
async fn crash_again_and_again(app: &Deployment, replica: u32, offset: Duration) {
    app.env.sleep(offset).await;
    let mut pause = SECOND * 10;
    loop {
        app.kill(replica);
        app.env.sleep(pause).await;
        app.start_process(replica).await;
        app.env.sleep(SECOND * 3).await;
        pause = (pause * 2).min(SECOND * 300);
    }
}

#[test]
fn one_good_replica_gets_ready_while_all_others_keep_crashing() {
    for offset in [Duration::ZERO, SECOND, SECOND * 7] {
        with_three(async |app| {
            allow_usual_loss(app).await;
            let crashes =
                (0..3).map(|replica| crash_again_and_again(app, replica, offset * replica));
            let rollback = async {
                app.env.sleep(SECOND * 40).await;
                let good = app.add().await;
                let ready = app.env.deadline(SECOND * 120);
                let node = app.node(good);
                let ready = ready.limit(node.ready_once()).await;
                let step =
                    format!("the good replica is ready, with the offset {offset:?}: {ready:?}");
                app.require(matches!(ready, Ok(Ok(()))), &step).await;
            };
            tokio::select! {
                biased;
                () = rollback => {}
                _ = futures_util::future::join_all(crashes) => {}
            }
            for crashing in 0..3 {
                app.lose(&[crashing]);
                app.add().await;
            }
            app.settle_and_check("the rollback has ended").await;
        });
    }
}

#[test]
fn a_member_that_returns_in_time_prevents_a_recovery() {
    with_three(async |app| {
        let span = app.span().await;
        app.kill(1);
        app.kill(2);
        app.env.sleep(SECOND * 120).await;
        app.start(1).await;
        app.env.sleep(SECOND * 5).await;
        app.lose(&[2]);
        app.add().await;
        app.env.sleep(SECOND * 60).await;
        app.settle_and_check("a member has returned").await;
        app.require(app.span().await == span, "no recovery").await;
    });
}

/// Loses most owners of a partition, and further members up to `count`.
async fn serve_during_a_recovery(app: &Deployment, count: usize, is_replaced: bool) {
    let span = app.span().await;
    let ring = app.node(0).ring().unwrap();
    let mut survivors = app.running();
    survivors.sort_by_key(|replica| ring[0][..2].contains(&app.node(*replica).id()));
    let lost = survivors.split_off(survivors.len() - count);
    let ids = || Vec::from_iter(survivors.iter().map(|replica| app.node(*replica).id()));
    let before = ids();
    allow_usual_loss(app).await;
    let recovery = async {
        app.lose(&lost);
        if is_replaced {
            app.add_many(u32::try_from(count).unwrap()).await;
        }
        app.await_recovery(span).await;
        app.settle_and_check("the shards have new owners").await;
    };
    let serve = |replica: &u32| app.require_service_without(*replica, &lost);
    tokio::select! {
        biased;
        _ = join_all(survivors.iter().map(serve)) => {}
        () = recovery => {}
    }
    assert_eq!(ids(), before);
}

#[test]
fn shards_with_a_majority_serve_while_others_are_recovered() {
    on_all_threads(seeds(2, 12), |seed| {
        let (replicas, lost) = [(5, 2), (7, 2), (7, 4)][usize::try_from(seed % 3).unwrap()];
        Deployment::run_archived(
            seed,
            replicas,
            |settings| settings.partitions = 16,
            async |app| serve_during_a_recovery(app, lost, seed.is_multiple_of(2)).await,
        );
    });
}

#[test]
fn kept_disks_never_give_up_and_are_never_restored_over() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        let cluster = app.head().await.roster.cluster;
        app.lose(&[1, 2]);
        app.env.sleep(ABSENCE * 6).await;
        app.require(app.head().await.roster.claim.is_none(), "no claim")
            .await;
        app.kill(0);
        app.env.sleep(ABSENCE * 4).await;
        for replica in 0..3 {
            app.start(replica).await;
        }
        app.settle_and_check("all are back after a kill").await;
        app.stop(&[0, 1, 2]).await;
        for replica in 0..3 {
            app.start(replica).await;
        }
        app.settle_and_check("all are back after a clean stop")
            .await;
        app.env.sleep(SECOND * 35).await;
        app.require(
            app.head().await.roster.cluster == cluster,
            "the same cluster",
        )
        .await;
        allow_usual_loss(app).await;
        let waited = kill_all_and_restore(app).await;
        app.require(waited >= ABSENCE, "the head no longer counts as closed")
            .await;
    });
}

#[test]
fn a_stale_kept_disk_stops() {
    Deployment::run_archived(1, 3, keep_disks, async |app| {
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
        let mut started = app.try_start_process(0).await;
        if started.is_ok() {
            started = app.node(0).ready(None).await;
            app.kill(0);
        }
        let error = started.unwrap_err();
        assert!(error.message().contains("taken over"), "{error}");
        app.settle_and_check("the stale member has stopped").await;
    });
}

#[test]
fn a_stale_ephemeral_disk_joins_the_new_generation() {
    with_three(async |app| {
        let stale_id = app.node(0).id();
        allow_usual_loss(app).await;
        kill_all_and_restore(app).await;
        app.start(0).await;
        app.settle_and_check("the stale member has joined").await;
        assert_ne!(app.node(0).id(), stale_id);
        assert_eq!(app.node(0).topology().unwrap().generation, 2);
    });
}

#[test]
fn the_archive_is_turned_on_for_a_running_cluster() {
    let without_archive = |settings: &mut Settings| settings.archive = None;
    Deployment::run_archived(1, 3, without_archive, async |app| {
        app.configure(|settings| settings.archive = Some("s3://bucket/app".to_owned()));
        for old in 0..3 {
            app.ready(app.add().await).await;
            app.stop(&[old]).await;
        }
        wait_archived(app, 5).await;
        kill_all_and_restore(app).await;
    });
}

#[test]
fn a_replacement_lets_a_load_go_on_that_has_lost_one_of_two_founders() {
    for victim in [0, 1] {
        with_three(async |app| {
            app.stop(&[0, 1, 2]).await;
            app.configure(|settings| settings.expect = 2);
            let founders = [app.create(), app.create()];
            for replica in founders {
                app.slow_down_bucket(replica, SECOND);
                app.start(replica).await;
            }
            app.await_head("the takeover", &|head| head.generation == 2)
                .await;
            app.lose(&[founders[victim]]);
            app.slow_down_bucket(founders[1 - victim], Duration::ZERO);
            // Until the load has begun to write, a new node would be an owner at once.
            app.env.sleep(SECOND * 5).await;
            app.add().await;
            app.await_generation(2).await;
        });
    }
}

/// Ends a replica, and starts it again or replaces it, at its address or at another one.
async fn disturb(app: &Deployment) {
    let running = app.running();
    let index = app.env.random_below(running.len() as u64);
    let mut replica = running[usize::try_from(index).unwrap()];
    app.kill(replica);
    match app.env.random_below(3) {
        0 => {}
        1 => app.wipe(replica),
        _ => {
            app.list(replica, false);
            replica = app.create();
        }
    }
    let pause = Duration::from_millis(10 + app.env.random_below(12_000));
    app.env.sleep(pause).await;
    app.slow_down_bucket(replica, SECOND / 2);
    app.start(replica).await;
}

#[test]
fn a_cold_start_ends_although_its_replicas_crash() {
    on_all_threads(seeds(8, 200), |seed| {
        let test = async |app: &Deployment| {
            app.journal.set_load(Load::Idle);
            if seed % 8 < 4 {
                app.stop(&[0, 1, 2]).await;
            } else {
                allow_usual_loss(app).await;
                app.lose(&[0, 1, 2]);
            }
            let count = 1 + u32::try_from(seed % 4).unwrap();
            app.configure(|settings| settings.expect = count.min(3));
            for replica in Vec::from_iter((0..count).map(|_| app.create())) {
                app.slow_down_bucket(replica, SECOND / 2);
                app.start(replica).await;
            }
            for _ in 0..5 {
                let pause = Duration::from_millis(app.env.random_below(15_000));
                app.env.sleep(pause).await;
                let head = app.head().await;
                if head.generation == 1 || head.restore.is_some() {
                    disturb(app).await;
                }
            }
            let is_loaded = |head: &Head| head.generation > 1 && head.restore.is_none();
            let began = app.stopwatch.elapsed();
            let head = app.await_head("the load", &is_loaded).await;
            app.await_generation(head.generation).await;
            let waited = app.stopwatch.elapsed() - began;
            app.require(waited < 8 * ABSENCE, &format!("no long wait: {waited:?}"))
                .await;
        };
        Deployment::run_archived(seed, 3, |_| {}, test);
    });
}

#[test]
fn replacements_at_the_addresses_of_the_dead_need_not_wait_for_long() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        (0..3).for_each(|replica| app.kill(replica));
        for replica in 0..3 {
            app.env.sleep(SECOND).await;
            app.wipe(replica);
            app.start(replica).await;
        }
        let waited = app.await_generation(2).await;
        app.require(waited < 2 * ABSENCE, &format!("no long wait: {waited:?}"))
            .await;
    });
}

#[test]
fn a_former_member_that_returns_during_a_load_does_not_hold_it_up() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        app.lose(&[0, 1, 2]);
        app.configure(|settings| settings.expect = 2);
        let founders = [app.create(), app.create()];
        for replica in founders {
            app.slow_down_bucket(replica, SECOND);
            app.start(replica).await;
        }
        app.await_head("the takeover", &|head| head.generation == 2)
            .await;
        app.lose(&founders[..1]);
        app.slow_down_bucket(founders[1], Duration::ZERO);
        app.env.sleep(SECOND * 5).await;
        app.start(0).await;
        let waited = app.await_generation(2).await;
        app.require(waited < 2 * ABSENCE, &format!("no long wait: {waited:?}"))
            .await;
        app.settle().await;
    });
}

#[test]
fn a_former_member_joins_although_it_loses_the_bucket_during_a_load() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        app.lose(&[0, 1, 2]);
        let founders = [app.create(), app.create(), app.create()];
        for replica in founders {
            app.slow_down_bucket(replica, SECOND);
            app.start(replica).await;
        }
        app.await_head("the takeover", &|head| head.generation == 2)
            .await;
        app.start(0).await;
        app.env.sleep(SECOND).await;
        app.cut_off_bucket(0, true);
        app.node(0).ready(Some(SECOND * 120)).await.unwrap();
    });
}

#[test]
fn old_members_go_on_after_all_founders_have_died_in_the_load() {
    with_three(async |app| {
        allow_usual_loss(app).await;
        app.lose(&[0, 1, 2]);
        app.configure(|settings| settings.expect = 2);
        let founders = [app.create(), app.create()];
        for replica in founders {
            app.slow_down_bucket(replica, SECOND);
            app.start(replica).await;
        }
        app.await_head("the takeover", &|head| head.generation == 2)
            .await;
        app.start(0).await;
        app.env.sleep(SECOND * 2).await;
        app.lose(&founders);
        app.start(1).await;
        app.await_generation(3).await;
    });
}
