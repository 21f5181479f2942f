//! Planted bugs. Each must be found within 200 seeds, and the seed that finds it must pass without the bug.
//! Random faults reveal most bugs. Some need several faults in a certain order, so their tests arrange these.
//! `RINGKEEP_SEED_FIRST=s` starts with another seed.

use std::time::Duration;

use ringkeep_base::planted::{Bug, plant};
use ringkeep_base::settings::Durability;
use ringkeep_simulation::checkers::check;
use ringkeep_simulation::cluster::Plan;
use ringkeep_simulation::faults::Fault;
use ringkeep_simulation::run::converged;
use ringkeep_simulation::workload::Action;
use ringkeep_simulation::{Scale, World, run, scenes};

use super::seeds::{number, on_all_threads};

/// Number of seeds to try.
const SEEDS: u64 = 200;
const GOES_BACK: &str = "quorum reads never go back in time";
const COMES_BACK: &str = "superseded and deleted values do not come back";
const PILES_UP: &str = "siblings that no reader sees do not pile up";

/// The bugs that random faults reveal, each with the promise that it breaks.
const BUGS: [(Bug, &str); 9] = [
    (Bug::AckBeforeQuorum, GOES_BACK),
    (Bug::ForgetfulCopyCounts, GOES_BACK),
    (Bug::NoWriteBack, GOES_BACK),
    (Bug::ScansRepairNothing, GOES_BACK),
    (Bug::MergeDropsSibling, "no acked write is lost"),
    (Bug::ReceiptCoversRecord, "a sibling leaves only if a later write's context covers it"),
    (Bug::TreeMissesMerge, "a Merkle tree is what its copy holds"),
    (Bug::NothingOwed, "replicas converge"),
    (Bug::FullDiskRefuses, "one failing disk refuses no request"),
];

/// Checks that `breaks` is true for one of the seeds with the bug, and false for the same seed without it.
pub(crate) fn is_caught(bug: Bug, breaks: impl Fn(u64) -> bool) {
    let first = number("RINGKEEP_SEED_FIRST").unwrap_or(0);
    plant(Some(bug));
    let seed = (first..first + SEEDS).find(|seed| breaks(*seed));
    plant(None);
    let seed = seed.unwrap_or_else(|| panic!("{bug:?} was not found in {SEEDS} seeds"));
    assert!(!breaks(seed), "seed {seed} breaks the promise without {bug:?}, too");
}

#[test]
fn random_faults_reveal_planted_bugs() {
    on_all_threads(0..BUGS.len() as u64, |at| {
        let (bug, promise) = BUGS[usize::try_from(at).unwrap()];
        let breaks =
            |seed| run(seed, Scale::of(seed)).violations.iter().any(|found| found.promise == promise);
        is_caught(bug, breaks);
    });
}

/// Random runs rarely read a key just before all machines lose power, so this test uses a scripted scenario
/// with random timing.
#[test]
fn reads_of_what_is_not_on_disk_are_caught() {
    is_caught(Bug::ReadsUnsynced, |seed| {
        World::run(Plan::new(seed, 3, Durability::Sync), async |world| {
            scenes::start_cluster(&world).await;
            scenes::power_failure_after_a_read(&world).await;
            check(&world.recorder.book().history).iter().any(|found| found.promise == GOES_BACK)
        })
    });
}

/// Random runs write each key too rarely for this, so this test uses a scripted scenario.
#[test]
fn siblings_that_pile_up_are_caught() {
    is_caught(Bug::UnseenSiblingsStay, |seed| {
        World::run(Plan::new(seed, 3, Durability::Sync), async |world| {
            scenes::start_cluster(&world).await;
            scenes::deletes_by_an_old_context(&world).await;
            world.settle().await;
            converged(&world.cluster).iter().any(|found| found.promise == PILES_UP)
        })
    });
}

/// Checks that deleted data returns in a scripted scenario with this bug, but not without it.
fn is_caught_in(nodes: u32, bug: Bug, scene: &impl AsyncFn(&World)) {
    let plan = Plan { record_age_max_ms: 2_000, ..Plan::new(1, nodes, Durability::Sync) };
    let broken = |planted| {
        plant(planted);
        let broken = World::run(plan, async |world| {
            scenes::start_cluster(&world).await;
            scene(&world).await;
            check(&world.recorder.book().history)
        });
        plant(None);
        broken
    };
    let found = broken(Some(bug));
    assert!(found.iter().any(|violation| violation.promise == COMES_BACK), "{found:?}");
    assert_eq!(broken(None), []);
}

/// Hinted handoff is so fast that random runs rarely delete a key at an owner that lacks it.
#[test]
fn a_delete_that_covers_only_its_own_copy_is_caught() {
    is_caught_in(3, Bug::DeleteCoversOwnCopy, &async |world| {
        let key = scenes::delete_at_an_owner_without_the_value(world).await;
        scenes::act(world, 2, Action::Read(key)).await;
    });
}

#[test]
fn collecting_without_asking_fallbacks_is_caught() {
    is_caught_in(5, Bug::CollectWithoutFallbacks, &async |world| {
        scenes::stranded_fallback(world).await;
    });
}

#[test]
fn collecting_while_older_records_are_under_way_is_caught() {
    is_caught_in(3, Bug::CollectWithoutWaiting, &async |world| {
        scenes::late_record(world).await;
    });
}

/// All owners are killed right after they have acknowledged a write. Then one returns that did not coordinate it.
#[test]
fn acknowledging_what_is_in_the_buffer_of_the_log_is_caught() {
    is_caught(Bug::SendsUnwritten, |seed| {
        World::run(Plan::new(seed, 3, Durability::Interval), async |world| {
            let World { cluster, env, .. } = &world;
            scenes::start_cluster(&world).await;
            for value in ["old", "new"] {
                env.sleep(Duration::from_secs(2)).await;
                cluster.node(0).bucket("registers").put("k", value).w(3).await.unwrap();
            }
            (0..3).for_each(|node| cluster.apply(&Fault::Kill { node }));
            cluster.apply(&Fault::Restart { node: 1 });
            env.sleep(Duration::from_secs(1)).await;
            let found = cluster.node(1).bucket("registers").get("k").r(1).await.unwrap();
            found.as_deref() != Some(&b"new"[..])
        })
    });
}
