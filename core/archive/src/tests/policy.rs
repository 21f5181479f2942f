//! The costs of the compaction policy over a month with a run every five seconds.

use crate::compaction::{RunSize, plan};
use crate::writer::SEGMENT_BYTES;

const RUNS_IN_A_MONTH: u64 = 30 * 24 * 60 * 12;

#[derive(Debug)]
struct Costs {
    amplification: f64,
    objects_max: u64,
    /// Without the segments of new bases.
    uploads_a_minute: f64,
}

/// No two changes are for the same key unless the data would exceed `bytes_max`. That is the worst case.
fn month(base_bytes: u64, bytes_max: u64, run_bytes: u64) -> Costs {
    let segments = |run: &RunSize| run.bytes.div_ceil(SEGMENT_BYTES as u64);
    let new = |bytes| RunSize { level: 0, bytes };
    let mut runs = vec![new(base_bytes)];
    let mut objects = segments(&runs[0]);
    let mut objects_max = 0;
    let mut uploaded_bytes = 0;
    let mut uploads = 0;
    for count in 1..=RUNS_IN_A_MONTH {
        runs.push(new(run_bytes));
        objects += segments(&new(run_bytes));
        objects_max = objects_max.max(objects);
        uploaded_bytes += run_bytes;
        uploads += segments(&new(run_bytes)) + 1;
        // Merges take time, so the policy is asked only once a minute.
        while count.is_multiple_of(12)
            && let Some(range) = plan(&runs)
        {
            let inputs = &runs[range.clone()];
            let output = RunSize {
                level: inputs[0].level.saturating_add(1),
                bytes: inputs
                    .iter()
                    .map(|run| run.bytes)
                    .sum::<u64>()
                    .min(bytes_max),
            };
            uploaded_bytes += output.bytes;
            uploads += 2 + if range.start > 0 {
                segments(&output)
            } else {
                0
            };
            runs.splice(range, [output]);
            objects = runs.iter().map(segments).sum();
        }
    }
    Costs {
        amplification: uploaded_bytes as f64 / (RUNS_IN_A_MONTH * run_bytes) as f64,
        objects_max,
        uploads_a_minute: uploads as f64 / (RUNS_IN_A_MONTH / 12) as f64,
    }
}

#[test]
fn a_month_of_changes_stays_within_the_targets() {
    for base_bytes in [1_000, 100_000_000, 1_000_000_000] {
        for run_bytes in [100, 4_000, 100_000, 500_000, 3_800_000, 5_000_000] {
            let costs = month(base_bytes, base_bytes.max(run_bytes), run_bytes);
            let case = format!("{base_bytes} {run_bytes} {costs:?}");
            assert!(costs.amplification <= 4.0, "{case}");
            assert!(costs.objects_max <= 1_000, "{case}");
            assert!(costs.uploads_a_minute <= 30.0, "{case}");
        }
    }
}

#[test]
fn data_that_only_grows_is_uploaded_at_most_five_times() {
    for run_bytes in [100, 1_000, 2_000] {
        let costs = month(1, u64::MAX, run_bytes);
        assert!(costs.amplification <= 5.0, "{run_bytes} {costs:?}");
        assert!(costs.objects_max <= 1_000, "{run_bytes} {costs:?}");
    }
}

#[test]
fn few_runs_are_merged_only_if_they_are_large_and_a_backlog_in_parts() {
    let runs = |count, bytes| vec![RunSize { level: 0, bytes }; count];
    assert_eq!(plan(&runs(63, 1_000)), None);
    assert_eq!(plan(&runs(64, 1_000)), Some(0..64));
    assert_eq!(plan(&runs(1, 1 << 30)), None);
    assert_eq!(plan(&runs(2, 1 << 30)), Some(0..2));
    assert_eq!(plan(&runs(10_000, 1_000)), Some(1..65));
}
