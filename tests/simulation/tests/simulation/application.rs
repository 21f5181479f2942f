//! The API of applications under random faults, and the planted bugs that it must reveal. `RINGKEEP_SEEDS`,
//! `RINGKEEP_SEED_FIRST` and `RINGKEEP_SEED` work as for the other seeds.

use std::ops::Range;
use std::time::Duration;

use ringkeep::Transaction;
use ringkeep_base::planted::Bug;
use ringkeep_base::settings::Durability;
use ringkeep_simulation::World;
use ringkeep_simulation::application::{
    COUNTS_ONCE, EXPIRES_ON_TIME, IN_ORDER, LOCK_IS_FREED, LOST_IS_FINAL, NO_PAGE_LEAKS, ONE_CLAIM,
    ONE_HOLDER, POPPED_ONCE, RATE, Report, SNAPSHOT, WAITERS_WAKE, WORKS_AGAIN, run, run_caches,
    run_collections, run_waiting,
};
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;

use super::planted::is_caught;
use super::seeds::{number, on_all_threads, seeds};
use super::strong::create;

/// Each bug with the promise that it breaks.
const BUGS: [(Bug, &str); 9] = [
    (Bug::VersionsJudgeClocks, WORKS_AGAIN),
    (Bug::NewLeadersRestartTtls, EXPIRES_ON_TIME),
    (Bug::ChangesDropExpiry, EXPIRES_ON_TIME),
    (Bug::LocksEndByTheClock, ONE_HOLDER),
    (Bug::FailedReleaseRenews, LOCK_IS_FREED),
    (Bug::AbandonedAttemptsStay, LOCK_IS_FREED),
    (Bug::LostLocksReturn, LOST_IS_FINAL),
    (Bug::ReadsSkipValidation, SNAPSHOT),
    (Bug::RetriesForgetEffects, COUNTS_ONCE),
];

/// The same for `run_waiting`.
const WAITING_BUGS: [(Bug, &str); 3] = [
    (Bug::NewcomersOvertake, IN_ORDER),
    (Bug::ClaimsIgnoreLeases, ONE_CLAIM),
    (Bug::RateLimitsForget, RATE),
];

#[test]
fn locks_retries_transactions_and_expiry_keep_their_promises() {
    all_seeds_pass(run, seeds(25, 300));
}

#[test]
fn queues_semaphores_rate_limits_and_waiters_keep_their_promises() {
    all_seeds_pass(run_waiting, seeds(15, 60));
}

#[test]
fn a_cache_stays_bounded_and_keeps_its_queues_locks_and_limits() {
    all_seeds_pass(run_caches, seeds(8, 60));
}

#[test]
fn an_idle_shard_gets_a_new_leader_after_the_last_one_has_stepped_down() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        let cluster = &world.cluster;
        cluster.start_all().await.unwrap();
        let bucket = create(cluster.node(0).store(), "pages", 3).await;
        for number in 0..50 {
            bucket.put(format!("page{number}"), "text").await.unwrap();
        }
        let led = || {
            cluster
                .numbers()
                .map(|node| cluster.node(node).metrics()["shards_led"])
                .sum::<f64>()
        };
        let before = led();
        for ahead_ms in [3_600_000, 0] {
            cluster.apply(&Fault::Skew { node: 1, ahead_ms });
            world.env.sleep(Duration::from_secs(25)).await;
        }
        assert_eq!(led(), before);
    });
}

#[test]
fn the_collections_of_redis_keep_their_elements_and_free_their_pages() {
    all_seeds_pass(run_collections, seeds(12, 100));
}

#[test]
fn random_faults_reveal_planted_bugs_in_collections() {
    for (bug, promise) in [
        (Bug::WokenPopsKeepElements, POPPED_ONCE),
        (Bug::PoppedMembersStay, POPPED_ONCE),
        (Bug::PushesWakeNobody, WAITERS_WAKE),
        (Bug::PagesLeak, NO_PAGE_LEAKS),
    ] {
        is_caught(bug, |seed| {
            run_collections(seed)
                .violations
                .iter()
                .any(|found| found.promise == promise)
        });
    }
}

fn all_seeds_pass(run: fn(u64) -> Report, seeds: Range<u64>) {
    if let Some(seed) = number("RINGKEEP_SEED") {
        let report = run(seed);
        report.log.iter().for_each(|line| println!("{line}"));
        assert_eq!(report.violations, []);
        return;
    }
    let count = seeds.end - seeds.start;
    let results = on_all_threads(seeds, |seed| {
        let report = run(seed);
        (
            report.succeeded,
            report
                .violations
                .first()
                .map(|found| format!("seed {seed}: {found}")),
        )
    });
    let failures: Vec<_> = results
        .iter()
        .filter_map(|(_, failure)| failure.clone())
        .collect();
    assert!(
        failures.is_empty(),
        "{} seeds failed\n{}",
        failures.len(),
        failures.join("\n")
    );
    let succeeded: u64 = results.iter().map(|(succeeded, _)| succeeded).sum();
    println!("{succeeded} calls succeeded");
    assert!(succeeded > count * 30, "only {succeeded} calls succeeded");
}

#[test]
fn a_seed_always_gives_the_same_log() {
    for seed in 0..4 {
        assert!(run(seed).log == run(seed).log, "seed {seed}");
    }
    assert!(run_waiting(0).log == run_waiting(0).log);
}

#[test]
fn random_faults_reveal_planted_bugs() {
    on_all_threads(0..BUGS.len() as u64, |at| {
        let (bug, promise) = BUGS[usize::try_from(at).unwrap()];
        is_caught(bug, |seed| {
            run(seed)
                .violations
                .iter()
                .any(|found| found.promise == promise)
        });
    });
    for (bug, promise) in WAITING_BUGS {
        is_caught(bug, |seed| {
            run_waiting(seed)
                .violations
                .iter()
                .any(|found| found.promise == promise)
        });
    }
}

#[test]
fn a_timeout_names_its_cause_and_the_call() {
    World::run(Plan::new(1, 3, Durability::Sync), async |world| {
        world.cluster.start_all().await.unwrap();
        let db = create(&world.cluster.outside(7).await.unwrap().store, "jobs", 3).await;
        world.cluster.apply(&Fault::Links {
            delay_ms: 5,
            jitter_ms: 3,
            lost_per_million: 0,
            reorder: false,
        });
        let mut conflicts =
            async |t: &mut Transaction| t.get("k").await.and(db.strong().incr("k", 1).await);
        for _ in 0..10 {
            let error = db.strong().transaction(&mut conflicts).await.unwrap_err();
            assert!(error.message().starts_with("other writers"), "{error}");
        }
        let strong = db.strong();
        let slow = strong.transaction(async |t| {
            world.env.sleep(Duration::from_secs(60)).await;
            t.get("k").await
        });
        assert!(
            slow.await
                .unwrap_err()
                .message()
                .contains("the caller's own code took 60000 ms")
        );
        world
            .cluster
            .numbers()
            .for_each(|node| world.cluster.apply(&Fault::Pause { node }));
        let error = db.strong().update("k", |_| Ok(None)).await.unwrap_err();
        assert!(
            error.operation() == "update" && error.message().contains("did not answer"),
            "{error}"
        );
    });
}

#[test]
fn done_never_denies_that_it_has_deleted_its_job() {
    for silence_ms in [100, 2_500, 4_000, 8_000, 30_000] {
        World::run(Plan::new(1, 3, Durability::Sync), async |world| {
            world.cluster.start_all().await.unwrap();
            let queue = create(&world.cluster.outside(7).await.unwrap().store, "jobs", 3)
                .await
                .strong()
                .queue("mail");
            queue.push("job").await.unwrap();
            let claim = queue
                .claim()
                .ttl(Duration::from_secs(3))
                .await
                .unwrap()
                .unwrap();
            for node in world.cluster.numbers() {
                world.cluster.network().cut(&format!("m{node}"), "c7");
            }
            let healing = async {
                world.env.sleep(Duration::from_millis(silence_ms)).await;
                world.cluster.apply(&Fault::Heal);
            };
            let (done, ()) = futures_util::future::join(claim.done(), healing).await;
            world.env.sleep(Duration::from_secs(10)).await;
            assert!(
                queue.claim().await.unwrap().is_none(),
                "the request has arrived"
            );
            if let Err(error) = done {
                assert!(error.maybe_applied(), "after {silence_ms} ms: {error}");
            }
        });
    }
}
