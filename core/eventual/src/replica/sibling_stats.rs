//! Counts keys that writes left with several siblings, which applications should merge.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters since the start.
#[derive(Debug, Default)]
pub struct SiblingStats {
    writes: AtomicU64,
    max: AtomicU64,
}

impl SiblingStats {
    /// Records the number of siblings after a write.
    pub(super) fn note(&self, siblings: usize) {
        if siblings > 1 {
            self.writes.fetch_add(1, Ordering::Relaxed);
            self.max.fetch_max(siblings as u64, Ordering::Relaxed);
        }
    }

    /// Writes and merges that left a key with several siblings.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// The most siblings that one of them left.
    #[must_use]
    pub fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }
}
