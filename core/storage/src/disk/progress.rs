//! Requests to the background threads of an engine, and the results of their work.

use super::log::is_disk_failure;
use crate::engine::Lsn;
use ringkeep_base::error::Error;

/// Signals between callers and background threads, guarded by one mutex.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) stop: bool,
    pub(super) merge_failed: bool,
    pub(super) merge_requested: bool,
    pub(super) reclaim_requested: bool,
    /// A rewrite of all tables starts once this batch is in tables.
    pub(super) reclaim_after: Option<Lsn>,
    /// Error of the last flush; cleared by the next success.
    pub(super) failure: Option<Error>,
    pub(super) failures: u64,
}

impl Progress {
    /// Whether flushes fail because the disk does.
    pub(super) fn is_refused(&self) -> bool {
        self.failure.as_ref().is_some_and(is_disk_failure)
    }
}
