//! Planted bugs. Each must be found within 200 seeds, and the seed that finds it must pass without the bug.
//! Random faults reveal most bugs. Some need several faults in a certain order, so their tests arrange these.
//!
//! `planted_seeds.txt` has a seed that finds each bug. A test searches only if that seed no longer does.
//! `UPDATE_SEEDS=1` stores the seeds that it finds. `RINGKEEP_SEED_FIRST=s` always searches, from this seed on.

use std::collections::BTreeMap;
use std::fs::File;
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

const SEEDS_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/planted_seeds.txt");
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
    (
        Bug::ReceiptCoversRecord,
        "a sibling leaves only if a later write's context covers it",
    ),
    (Bug::TreeMissesMerge, "a Merkle tree is what its copy holds"),
    (Bug::NothingOwed, "replicas converge"),
    (Bug::FullDiskRefuses, "one failing disk refuses no request"),
];

/// Returns the stored seeds by the name of their bug, and a lock on their file.
fn read_seeds() -> (BTreeMap<String, u64>, File) {
    let file = File::open(SEEDS_FILE).unwrap();
    file.lock().unwrap();
    let mut seeds = BTreeMap::new();
    for line in std::io::read_to_string(&file).unwrap().lines() {
        let (bug, seed) = line.split_once(' ').unwrap();
        seeds.insert(bug.to_owned(), seed.parse().unwrap());
    }
    (seeds, file)
}

/// The stored seed of a bug, or 0 for a new bug.
pub(crate) fn stored_seed(bug: Bug) -> u64 {
    let (seeds, _lock) = read_seeds();
    seeds.get(&format!("{bug:?}")).copied().unwrap_or(0)
}

fn store_seed(bug: Bug, seed: u64) {
    let (mut seeds, _lock) = read_seeds();
    seeds.insert(format!("{bug:?}"), seed);
    let lines: Vec<_> = seeds
        .iter()
        .map(|(bug, seed)| format!("{bug} {seed}\n"))
        .collect();
    std::fs::write(SEEDS_FILE, lines.concat()).unwrap();
}

/// Checks that `breaks` is true for one of the seeds with the bug, and false for the same seed without it.
pub(crate) fn is_caught(bug: Bug, breaks: impl Fn(u64) -> bool) {
    let candidates: Vec<u64> = match number("RINGKEEP_SEED_FIRST") {
        Some(first) => (first..first + SEEDS).collect(),
        None => std::iter::once(stored_seed(bug)).chain(0..SEEDS).collect(),
    };
    plant(Some(bug));
    let seed = candidates.into_iter().find(|seed| breaks(*seed));
    plant(None);
    let seed = seed.unwrap_or_else(|| panic!("{bug:?} was not found in {SEEDS} seeds"));
    assert!(
        !breaks(seed),
        "seed {seed} breaks the promise without {bug:?}, too"
    );
    if std::env::var_os("UPDATE_SEEDS").is_some() {
        store_seed(bug, seed);
    }
}

#[test]
fn every_planted_bug_has_a_stored_seed() {
    let (seeds, _lock) = read_seeds();
    for bug in Bug::ALL.iter().filter(|bug| !Bug::OF_LIFE.contains(bug)) {
        assert!(
            seeds.contains_key(&format!("{bug:?}")),
            "{bug:?} has no seed: run its test with UPDATE_SEEDS=1"
        );
    }
}

#[test]
fn random_faults_reveal_planted_bugs() {
    on_all_threads(0..BUGS.len() as u64, |at| {
        let (bug, promise) = BUGS[usize::try_from(at).unwrap()];
        let breaks = |seed| {
            run(seed, Scale::of(seed))
                .violations
                .iter()
                .any(|found| found.promise == promise)
        };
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
            check(&world.recorder.book().history)
                .iter()
                .any(|found| found.promise == GOES_BACK)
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
            converged(&world.cluster)
                .iter()
                .any(|found| found.promise == PILES_UP)
        })
    });
}

/// Checks that deleted data returns in a scripted scenario with this bug, but not without it.
fn is_caught_in(nodes: u32, bug: Bug, scene: &impl AsyncFn(&World)) {
    let plan = Plan {
        record_age_max_ms: 2_000,
        ..Plan::new(stored_seed(bug), nodes, Durability::Sync)
    };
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
    assert!(
        found
            .iter()
            .any(|violation| violation.promise == COMES_BACK),
        "{found:?}"
    );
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
                cluster
                    .node(0)
                    .bucket("registers")
                    .put("k", value)
                    .w(3)
                    .await
                    .unwrap();
            }
            (0..3).for_each(|node| cluster.apply(&Fault::Kill { node }));
            cluster.apply(&Fault::Restart { node: 1 });
            env.sleep(Duration::from_secs(1)).await;
            let found = cluster
                .node(1)
                .bucket("registers")
                .get("k")
                .r(1)
                .await
                .unwrap();
            found.as_deref() != Some(&b"new"[..])
        })
    });
}
