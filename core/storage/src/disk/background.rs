//! The background threads of an engine: log sync, memtable flush, and compaction. Failures are reported to
//! writers and retried. A panic stops all writes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::shared::{Shared, Status};
use crate::engine::Batch;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::Durability;

/// Pause after a failed flush or compaction. Also the time until freed disk space is noticed.
pub(super) const RETRY: Duration = Duration::from_millis(250);
/// Level-0 runs at which flushes wait for compaction, because each run slows down reads.
const RUNS_SLOW: usize = 16;
/// Level-0 runs at which flushes stop. Tables with 256 runs could not be opened.
const RUNS_MAX: usize = 64;
/// Dropped ranges that may wait for regular compactions. More of them trigger a full compaction.
const DROPPED_MAX: usize = 64;

type Body = fn(&Shared);

/// Thread names and functions.
pub(super) const BODIES: &[(&str, Body)] =
    &[("ringkeep-sync", sync_body), ("ringkeep-flush", flush_body), ("ringkeep-merge", merge_body)];

fn sync_body(shared: &Shared) {
    let interval = match shared.settings.durability {
        Durability::Sync => None,
        Durability::Interval => Some(shared.settings.sync_interval),
    };
    while shared.log.wait_for_work(interval) {
        // `sync_log` reports the error to all waiters and later calls.
        let _known = shared.sync_log();
    }
}

fn flush_body(shared: &Shared) {
    while shared.wait_for_sealed() {
        if !wait_for_merges(shared) {
            return;
        }
        let flushed = {
            let _in_order = shared.flushing.lock();
            shared.flush_oldest()
        };
        shared.log.reserve.relieve(&flushed);
        if let Err(error) = flushed {
            shared.record_failure(Some(error));
            shared.rest(RETRY);
        }
    }
}

/// Waits while too many runs are uncompacted. Returns false if the engine stops.
fn wait_for_merges(shared: &Shared) -> bool {
    loop {
        let runs = shared.tables.view().runs;
        let progress = shared.progress();
        if progress.stop {
            return false;
        }
        if runs < RUNS_SLOW || (progress.merge_failed && runs < RUNS_MAX) {
            return true;
        }
        drop(progress);
        if runs >= RUNS_MAX {
            let message = format!("compaction fails: {runs} runs of tables are waiting for it");
            shared.record_failure(Some(Error::new(ErrorKind::Io, message)));
        }
        shared.request_merge();
        shared.rest(RETRY);
    }
}

fn merge_body(shared: &Shared) {
    shared.order_replayed();
    while shared.wait_for_merge_request() {
        let merged = match shared.salvage() {
            Ok(true) => merge(shared),
            // Compaction would fail on the damage until the loss is accepted. Flushes go on meanwhile.
            Ok(false) => {
                shared.notify(|progress| progress.merge_failed = true);
                continue;
            }
            Err(error) => Err(error),
        };
        let merged = shared.noting(merged);
        shared.log.reserve.relieve(&merged);
        shared.set_merge_failed(merged.is_err());
        if merged.is_err() {
            shared.rest(RETRY);
        }
    }
}

fn merge(shared: &Shared) -> Result<()> {
    let go_on = || {
        shared.adjust_pace();
        !shared.progress().stop
    };
    for dropped in shared.dropped.settled() {
        shared.tables.drop_whole(&dropped.bounds)?;
    }
    shared.tables.compact(&go_on)?;
    // Ranges whose marker is still in a memtable would survive the compaction, so wait for the flush.
    let settled = shared.dropped.settled().len();
    let reclaims = settled == shared.dropped.list().len() && shared.take_reclaim();
    if (reclaims || settled > DROPPED_MAX) && go_on() {
        if let Err(error) = shared.tables.compact_all() {
            shared.want_reclaim();
            return Err(error);
        }
        shared.tables.release();
    }
    for dropped in shared.dropped.settled() {
        let view = shared.tables.view();
        // The memtables from before the drop were flushed without this range. Only tables can have its data.
        let mut rest = view.range(&dropped.bounds.from, &dropped.bounds.to)?;
        let mut gone = true;
        while let Some((_, value)) = rest.next()? {
            // Tombstones are harmless here. Compaction to the last level removes them.
            if value.is_some() {
                gone = false;
                break;
            }
        }
        if gone {
            let mut batch = Batch::new();
            batch.delete(super::dropped::Dropped::key(&dropped.bounds));
            shared.apply(&batch)?;
            shared.dropped.forget(&dropped.bounds);
        }
    }
    Ok(())
}

impl Shared {
    /// Runs a thread function. A panic in it stops all writes and fails all waiters.
    pub(super) fn guarded(&self, body: Body) {
        if catch_unwind(AssertUnwindSafe(|| body(self))).is_err() {
            let error = Error::new(ErrorKind::Internal, "a thread of the engine panicked");
            self.set_status(Status::Failed);
            self.log.abandon(&error);
            self.record_failure(Some(error));
        }
    }
}
