//! Runs random seeds: each must keep all promises, and the same seed must always produce the same log.
//! `RINGKEEP_SEEDS=n` sets the number of seeds and `RINGKEEP_SEED_FIRST=s` the first one. `RINGKEEP_SEED=s`
//! runs a single seed and prints its log.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ringkeep_simulation::{Scale, run};

/// Regression seeds whose log was not reproducible: several tasks waited for one event and woke in random
/// order.
const DIFFERED: [u64; 2] = [83, 87];

/// Regression seeds in which the cluster never settled. A leaving member and a removed one waited for each
/// other; the only voter left lost its disk; a new member was told to leave before it knew that it had
/// joined; or a copy changed its number during a comparison.
const STUCK: [u64; 8] = [531, 995, 2_519, 6_275, 7_547, 32_543, 40_610, 80_392];

/// Regression seeds in which replicas diverged. An owner that had garbage-collected a record got it back from
/// another one; a slow clock made an owner refuse every collection; damage destroyed a record before other
/// owners had it; or a new owner never received a write that only an absent owner held.
const APART: [u64; 9] = [
    273, 520, 2_240, 4_818, 7_966, 24_995, 30_740, 51_993, 90_598,
];

pub(crate) fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text:?} is not a number")),
    )
}

/// The seeds of a test: `sample` of them in `make test`, and `all` in `make test-all`.
pub(crate) fn seeds(sample: u64, all: u64) -> Range<u64> {
    let first = number("RINGKEEP_SEED_FIRST").unwrap_or(0);
    let count = if std::env::var_os("TEST_ALL").is_some() {
        all
    } else {
        sample
    };
    first..first + number("RINGKEEP_SEEDS").unwrap_or(count)
}

/// Runs a function for each seed, with one thread per processor.
pub(crate) fn on_all_threads<T: Send>(seeds: Range<u64>, each: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let next = AtomicU64::new(seeds.start);
    let results = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let result = each(seed);
            results
                .lock()
                .expect("no run panics while it holds the lock")
                .push((seed, result));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let mut results = results
        .into_inner()
        .expect("no run panics while it holds the lock");
    results.sort_by_key(|(seed, _)| *seed);
    results.into_iter().map(|(_, result)| result).collect()
}

#[test]
fn every_seed_keeps_its_promises() {
    if let Some(seed) = number("RINGKEEP_SEED") {
        let report = run(seed, Scale::of(seed));
        report.log.iter().for_each(|line| println!("{line}"));
        if let Some(failure) = report.failure() {
            panic!("{failure}");
        }
        return;
    }
    let reports = on_all_threads(seeds(50, 400), |seed| {
        let report = run(seed, Scale::of(seed));
        let operations = (report.history.operations().len(), report.succeeded());
        (
            operations,
            [report.history.collections(), report.epochs, report.damaged],
            report.failure(),
        )
    });
    let operations: usize = reports.iter().map(|((operations, _), ..)| operations).sum();
    let succeeded: usize = reports.iter().map(|((_, succeeded), ..)| succeeded).sum();
    let [collected, epochs, damaged] = [0, 1, 2].map(|at| {
        reports
            .iter()
            .map(|(_, counts, _)| counts[at])
            .sum::<usize>()
    });
    println!(
        "{} seeds, {operations} operations, {succeeded} succeeded, {collected} records collected, {epochs} epochs, {damaged} damaged disks met",
        reports.len()
    );
    let known = STUCK
        .iter()
        .chain(&APART)
        .filter_map(|seed| run(*seed, Scale::of(*seed)).failure());
    let known: Vec<String> = known.collect();
    let drawn = reports.iter().filter_map(|(.., failure)| failure.as_ref());
    let failures: Vec<&String> = drawn.chain(&known).collect();
    assert!(
        failures.is_empty(),
        "{} seeds failed\n{}",
        failures.len(),
        failures
            .iter()
            .map(|failure| failure.as_str())
            .collect::<Vec<_>>()
            .join("\n")
    );
    // The checkers cannot find violations if no request succeeds.
    assert!(
        succeeded * 2 > operations,
        "{succeeded} of {operations} operations succeeded"
    );
    // They cannot find collected data that returns if nothing is collected.
    assert!(
        collected > reports.len(),
        "{collected} records collected in {} runs",
        reports.len()
    );
    assert!(
        epochs > reports.len() * 5,
        "{epochs} epochs in {} runs",
        reports.len()
    );
    assert!(
        damaged * 20 > reports.len(),
        "only {damaged} disks were damaged in {} runs",
        reports.len()
    );
}

#[test]
fn the_same_seed_gives_the_same_log() {
    let seeds = seeds(5, 20);
    let twice = (seeds.end - seeds.start).min(100);
    let differences = on_all_threads(0..twice + DIFFERED.len() as u64, |turn| {
        let known = usize::try_from(turn)
            .ok()
            .and_then(|turn| DIFFERED.get(turn));
        let seed = known
            .copied()
            .unwrap_or_else(|| seeds.start + turn - DIFFERED.len() as u64);
        let (one, other) = (
            run(seed, Scale::of(seed)).log,
            run(seed, Scale::of(seed)).log,
        );
        let line =
            (0..one.len().max(other.len())).find(|line| one.get(*line) != other.get(*line))?;
        Some(format!(
            "seed {seed}, line {line}:\n  {:?}\n  {:?}",
            one.get(line),
            other.get(line)
        ))
    });
    let differences: Vec<String> = differences.into_iter().flatten().collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_node_alone_keeps_its_promises() {
    for seed in 0..5 {
        let report = run(
            seed,
            Scale {
                nodes: 1,
                ..Scale::default()
            },
        );
        assert_eq!(report.failure(), None);
    }
}
