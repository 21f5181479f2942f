//! Starts a compaction early if scans search the same runs of level 0 again and again, as LevelDB does. A scan
//! reads a block of each run, because Bloom filters cannot answer for a range.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs in level 0 at which they are merged. The first level below has room for as many tables.
pub(super) const RUNS: usize = 4;

/// After this many seeks, scans have read as many blocks of 4 KiB as a compaction of level 0 does.
const SEEKS_MAX: usize = 50_000;

/// The seeks in level 0 since the tables last changed.
#[derive(Debug, Default)]
pub(super) struct Seeks(AtomicUsize);

impl Seeks {
    /// Counts the seeks of a scan. Returns true once, when a compaction becomes due.
    pub(super) fn count(&self, runs: usize) -> bool {
        if runs <= 1 {
            return false;
        }
        let before = self.0.fetch_add(runs, Ordering::AcqRel);
        before < SEEKS_MAX && before + runs >= SEEKS_MAX
    }

    /// The number of runs at which level 0 is compacted.
    pub(super) fn runs_max(&self) -> usize {
        if self.0.load(Ordering::Acquire) >= SEEKS_MAX {
            2
        } else {
            RUNS
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{key, open, put};
    use super::*;
    use crate::Engine;

    #[test]
    fn runs_that_are_scanned_often_are_compacted() {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(&directory.path().join("data")).unwrap();
        while engine.stats().runs < 2 {
            put(&engine, 0)
                .and_then(|_| put(&engine, 1))
                .and_then(|_| engine.flush())
                .unwrap();
        }
        for _ in 0..100 * SEEKS_MAX {
            assert_eq!(
                engine.scan(&key(0), &key(9), 9, 999).unwrap().items.len(),
                2
            );
            if engine.stats().runs < 2 {
                return;
            }
        }
        panic!("the runs were not compacted");
    }
}
