//! Reclaims the space of deleted data: flushes the tombstones, then runs a full compaction.

use super::shared::Shared;
use ringkeep_base::error::Result;

impl Shared {
    /// Requests a full compaction, to run once the current memtables are flushed.
    pub(super) fn reclaim(&self) -> Result<()> {
        self.check_open()?;
        self.want_reclaim();
        Ok(())
    }

    pub(super) fn want_reclaim(&self) {
        let last = {
            let mut stack = self.stack.write();
            // If the disk refuses the buffered batches, the compaction takes only the older ones.
            let _sealed = self.seal_now(&mut stack);
            stack.sealed.back().map(|table| table.last())
        };
        let after = last.unwrap_or_else(|| self.flushed());
        self.notify(|progress| {
            progress.reclaim_after = Some(after);
            progress.merge_requested = true;
        });
    }

    /// Whether a requested full compaction can start now. Returns true only once per request.
    pub(super) fn take_reclaim(&self) -> bool {
        let mut progress = self.progress();
        let due = progress.reclaim_after.is_some_and(|after| after <= self.flushed());
        if due {
            progress.reclaim_after = None;
        }
        due
    }
}
