//! The limits of a replica, which follow from the settings.

use std::time::Duration;

use ringkeep_base::settings::Settings;

/// Limits on records and clocks.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Most live siblings, and most bytes of a record.
    pub record: ringkeep_causality::limits::Limits,
    /// Clock entries above which the oldest are truncated.
    pub version_vector_entries_max: usize,
    /// Most bytes of all fallback copies.
    pub fallback_bytes_max: u64,
    /// Most bytes of the Merkle trees of one bucket.
    pub tree_bytes_max: u64,
    /// Most bytes of the changed keys that the archive has yet to read.
    pub unarchived_bytes_max: u64,
    /// Most threads that read a slow disk at the same time.
    pub reading_threads: usize,
    /// Milliseconds after which a record in flight is refused as stale.
    pub record_age_max_ms: u64,
    /// Milliseconds by which a peer's clock may be ahead and still raise this node's.
    pub clock_skew_max_ms: u64,
    /// How long to wait for a peer's answer.
    pub peer_timeout: Duration,
}

impl Limits {
    /// Takes the limits from the settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        Self {
            record: ringkeep_causality::limits::Limits {
                siblings_max: settings.tuning.siblings,
                record_bytes_max: settings.tuning.record_bytes as usize,
            },
            version_vector_entries_max: settings.tuning.version_vector_entries as usize,
            fallback_bytes_max: settings.tuning.fallback_bytes,
            tree_bytes_max: settings.memory().trees,
            unarchived_bytes_max: settings.memory().unarchived_records,
            reading_threads: settings.memory().reading_threads,
            record_age_max_ms: settings.limits.record_age_ms,
            clock_skew_max_ms: settings.tuning.clock_skew_ms,
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
        }
    }
}
