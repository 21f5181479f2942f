//! State shared by callers and background threads, with the read, write and flush paths. Locks are taken in
//! this order: `progress`, `stack`, memtable shards, log.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::DiskSettings;
use super::damage::Damage;
use super::directory::Directory;
use super::dropped::Dropped;
use super::entries::Entries;
use super::gaps::Gaps;
use super::ingest::Ingests;
use super::log::{Log, is_disk_failure};
use super::metadata::NodeMetadata;
use super::pace::Pace;
use super::reading::Reading;
use super::scan::PageLimits;
use super::stack::Stack;
use super::table::MemoryTable;
use super::tables::Tables;
use crate::engine::{Batch, Cached, EngineStats, Lost, Lsn, Opening, ScanPage, dropped};
use crate::key::{ENGINE, is_own, own_bounds};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::{Condvar, Mutex, MutexGuard, RwLock};

/// Sealed memtables at which writers block: one is being flushed, one waits, one is slack.
const SEALED_MAX: usize = 3;
/// Log size that also seals a memtable, as a multiple of `memtable_bytes`. Overwrites grow only the log.
const LOG_FACTOR: u64 = 2;
/// How long a writer waits for a flush before it fails with `Overloaded`.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often such a writer checks whether the disk hangs.
const STALL_STEP: Duration = Duration::from_millis(250);
/// Log files that may remain after a start. More are flushed, as each slows the next start.
const SEGMENTS_MAX: usize = 8;
/// Replayed keys that are sorted at a time.
const SORTED_AT_ONCE: usize = 1_024;

/// Lifecycle state of an engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Status {
    Open = 0,
    Closed = 1,
    Failed = 2,
}

/// Findings from opening the directory.
#[derive(Debug)]
pub(super) struct Findings {
    pub(super) opening: Opening,
    /// Bytes of a torn log tail that were truncated.
    pub(super) torn_bytes: u64,
    pub(super) lost: Vec<Lost>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) settings: DiskSettings,
    pub(super) log: Log,
    pub(super) tables: Tables,
    pub(super) dropped: Dropped,
    pub(super) gaps: Gaps,
    pub(super) ingests: Ingests,
    pub(super) found: Findings,
    pub(super) damage: Damage,
    pub(super) reading: Reading,
    metadata: NodeMetadata,
    /// Held during a flush, so that runs are added in batch order.
    pub(super) flushing: Mutex<()>,
    /// Held during a step of compaction or repair, which expects that only flushes change the tables.
    pub(super) merging: Mutex<()>,
    pub(super) flush_pace: Arc<Pace>,
    pub(super) merge_pace: Arc<Pace>,
    pub(super) stack: RwLock<Stack>,
    /// `Stack::sealed_weight`, to be read without the lock.
    pub(super) sealed: AtomicUsize,
    flushed: AtomicU64,
    progress: Mutex<Progress>,
    changed: Condvar,
    status: AtomicU8,
    /// Declared last: dropping `tables` deletes files, which needs the directory lock.
    pub(super) directory: Mutex<Option<Directory>>,
}

impl Shared {
    #[expect(
        clippy::too_many_arguments,
        reason = "the parts of an engine, handed over once"
    )]
    pub(super) fn new(
        settings: DiskSettings,
        directory: Directory,
        log: Log,
        stack: Stack,
        tables: Tables,
        dropped: Dropped,
        metadata: NodeMetadata,
        found: Findings,
    ) -> Self {
        Self {
            settings,
            log,
            dropped,
            gaps: Gaps::default(),
            ingests: Ingests::default(),
            damage: Damage::after_opening(found.lost.len()),
            reading: Reading::default(),
            found,
            metadata,
            flushing: Mutex::new(()),
            merging: Mutex::new(()),
            flush_pace: Arc::default(),
            merge_pace: Arc::default(),
            sealed: AtomicUsize::new(stack.sealed.len()),
            stack: RwLock::new(stack),
            flushed: AtomicU64::new(tables.persisted().0),
            tables,
            progress: Mutex::default(),
            changed: Condvar::default(),
            status: AtomicU8::new(Status::Open as u8),
            directory: Mutex::new(Some(directory)),
        }
    }

    /// Seals the replayed memtable if many log files would slow the next start, or if the log was damaged.
    pub(super) fn flush_old_segments(&self) {
        if self.log.segment_count() > SEGMENTS_MAX || !self.found.lost.is_empty() {
            // Nothing is buffered yet, so this cannot fail.
            let _sealed = self.seal_now(&mut self.stack.write());
        }
    }

    /// Flushes everything sealed if startup found damage, so that the next start does not meet it again.
    pub(super) fn leave_no_damage(&self) {
        if self.found.lost.is_empty() {
            return;
        }
        let _in_order = self.flushing.lock();
        while self.has_sealed() && self.flush_oldest().is_ok() {}
    }

    /// Sorts the replayed keys in small steps, because readers wait during each step.
    pub(super) fn order_replayed(&self) {
        let active = self.stack.read().active.clone();
        while active.order_some(SORTED_AT_ONCE) && !self.progress.lock().stop {}
    }

    pub(super) fn check_open(&self) -> Result<()> {
        match self.status.load(Ordering::Acquire) {
            0 => Ok(()),
            1 => Err(Error::new(ErrorKind::Closed, "the engine is closed")),
            _ => Err(Error::new(
                ErrorKind::Internal,
                "the engine has failed: open it again",
            )),
        }
    }

    pub(super) fn set_status(&self, status: Status) {
        self.status.store(status as u8, Ordering::Release);
    }

    pub(super) fn get_cached(&self, key: &[u8]) -> Cached {
        if self.check_open().is_err() {
            return Cached::Unknown;
        }
        if is_own(key) {
            return Cached::Hit(self.metadata.get(key));
        }
        if self.dropped.covers(key) {
            return Cached::Hit(None);
        }
        match self.stack.read().get(key) {
            Some(value) => Cached::Hit(value),
            None if self.tables.view().tables == 0 => Cached::Hit(None),
            None => Cached::Unknown,
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.check_open()?;
        if is_own(key) {
            return Ok(self.metadata.get(key));
        }
        if self.dropped.covers(key) {
            return Ok(None);
        }
        // Memory first: a memtable that is flushed in between is in the view taken afterwards.
        if let Some(value) = self.stack.read().get(key) {
            return Ok(value);
        }
        self.noting(self.reading.timed(|| self.tables.view().get(key)))
    }

    pub(super) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limits: PageLimits,
    ) -> Result<(ScanPage, Option<Bytes>)> {
        self.check_open()?;
        let to = to.min(&[ENGINE]);
        if from >= to || limits.items_max == 0 {
            return Ok((
                ScanPage {
                    items: Vec::new(),
                    more: from < to,
                },
                None,
            ));
        }
        let own = own_bounds();
        let mut page =
            self.metadata
                .page(from, to.min(&own.to), limits.items_max, limits.bytes_max);
        if !page.items.is_empty() {
            page.more |= to > &own.to[..];
            return Ok((page, None));
        }
        let from = if is_own(from) { &own.to[..] } else { from };
        self.noting(self.page(from, to, limits))
    }

    /// The memtables, newest first, for ordered reads.
    pub(super) fn memory(&self) -> Result<Vec<Arc<MemoryTable>>> {
        self.check_open()?;
        Ok(self.stack.read().newest_first().cloned().collect())
    }

    pub(super) fn apply(&self, batch: &Batch) -> Result<Lsn> {
        if self.is_behind() && !self.may_end_stall(batch) {
            self.admit()?;
        }

        let (lsn, full) = {
            let stack = self.stack.read();
            self.check_open()?;
            let mut puts = batch
                .operations()
                .filter(|operation| operation.value.is_some());
            if let Some(operation) = puts.find(|operation| self.dropped.covers(operation.key)) {
                return Err(dropped(operation.key));
            }
            let shards = stack.active.lock(batch);
            let logged = batch.with_deltas(|key| shards.base_of(key));
            // Append while the shards are locked: log and memtable must agree on the order of writes.
            let (lsn, log_bytes) = self.log.append(logged.as_ref().unwrap_or(batch))?;
            self.gaps.fill(batch);
            shards.insert(lsn, batch);
            (lsn, self.is_full(&stack, log_bytes))
        };
        if full {
            let mut stack = self.stack.write();
            if self.is_full(&stack, 0) || self.log.current_bytes() > self.log_bytes_max() {
                // If the disk refuses the buffered batches, the next write fails and reports it.
                let _sealed = self.seal_now(&mut stack);
            }
            drop(stack);
            // Wakes the flush thread.
            self.notify(|_| {});
        }
        Ok(lsn)
    }

    /// Whether flushes may be waiting for this batch: it frees a full disk, or belongs to the repair of damage.
    fn may_end_stall(&self, batch: &Batch) -> bool {
        batch.uses_reserve() && (self.log.reserve.is_spent() || self.damage.is_found())
    }

    fn log_bytes_max(&self) -> u64 {
        self.settings.memtable_bytes.saturating_mul(LOG_FACTOR)
    }

    fn is_full(&self, stack: &Stack, log_bytes: u64) -> bool {
        stack.active.bytes() > self.settings.memtable_bytes || log_bytes > self.log_bytes_max()
    }

    /// Seals the active memtable and its log segment. The caller's write lock on `stack` excludes writers.
    pub(super) fn seal_now(&self, stack: &mut Stack) -> Result<()> {
        // The memtable has no batch yet.
        if stack.active.last() == Lsn(0) {
            return Ok(());
        }
        self.log.rotate()?;
        stack.active.cover(self.log.applied());
        stack.seal();
        self.sealed.store(
            stack.sealed_weight(self.settings.memtable_bytes),
            Ordering::Release,
        );
        self.adjust_pace();
        Ok(())
    }

    /// Whether writers must wait for a flush.
    pub(super) fn is_behind(&self) -> bool {
        self.sealed.load(Ordering::Acquire) >= SEALED_MAX
    }

    /// Admits a writer, or blocks it while flushes are behind.
    pub(super) fn admit(&self) -> Result<()> {
        if !self.is_behind() {
            return Ok(());
        }
        let mut progress = self.progress.lock();
        // File descriptors or memory may be available again, so let the flush retry.
        if progress
            .failure
            .take_if(|error| error.is_exhaustion())
            .is_some()
        {
            self.changed.notify_all();
        }
        let mut stalled = Duration::ZERO;
        while self.is_behind() {
            if let Some(error) = &progress.failure {
                return Err(error.clone());
            }
            self.check_open()?;
            // Otherwise writers would block all threads of the node in turn, for as long as the disk hangs.
            if self.log.is_hanging() {
                let message = "the disk does not answer, and no memtable has room: check the disk";
                return Err(Error::new(ErrorKind::Overloaded, message));
            }
            let is_quiet;
            (progress, is_quiet) = self.changed.wait_for(progress, STALL_STEP);
            stalled = if is_quiet {
                stalled + STALL_STEP
            } else {
                Duration::ZERO
            };
            if stalled >= STALL_TIMEOUT {
                let message = format!(
                    "the disk does not keep up: no memtable was flushed for {STALL_TIMEOUT:?}. Write \
                        more slowly, or check the disk"
                );
                return Err(Error::new(ErrorKind::Overloaded, message));
            }
        }
        Ok(())
    }

    pub(super) fn flush(&self) -> Result<()> {
        self.check_open()?;
        let target = {
            let mut stack = self.stack.write();
            self.seal_now(&mut stack)?;
            stack.sealed.back().map(|table| table.last())
        };
        let Some(target) = target else {
            return self.sync_log();
        };
        let mut progress = self.progress.lock();
        progress.failure = None;
        self.changed.notify_all();
        while self.flushed() < target {
            if let Some(error) = &progress.failure {
                return Err(error.clone());
            }
            self.check_open()?;
            progress = self.changed.wait(progress);
        }
        Ok(())
    }

    /// The last batch that is in tables.
    pub(super) fn flushed(&self) -> Lsn {
        Lsn(self.flushed.load(Ordering::Acquire))
    }

    /// Flushes the oldest sealed memtable. The caller holds `flushing`.
    pub(super) fn flush_oldest(&self) -> Result<()> {
        ringkeep_platform::files::fill_standard_streams();
        let (table, newer) = {
            let stack = self.stack.read();
            let Some(table) = stack.sealed.front().cloned() else {
                return Ok(());
            };
            // On a full disk, skip values that newer memtables have overwritten or deleted.
            let newer = if self.log.reserve.is_spent() {
                stack.newest_first().cloned().collect()
            } else {
                Vec::new()
            };
            (table, newer)
        };
        let last = table.last();
        self.log.cover(last);
        self.adjust_pace();
        let mut rest = self.flush_pace.start();
        // A power failure must not take the newer version or the drop for which an entry was skipped.
        let has_skipped = Cell::new(false);
        let sync_newer = || {
            if has_skipped.get() {
                self.sync_log()?;
            }
            Ok(())
        };
        let entries = Entries::of(&table, newer, &self.dropped, &has_skipped);
        let mut entries = entries.inspect(|_| rest());
        self.tables.add(last, &mut entries, &sync_newer)?;
        drop(entries);
        let flushed = {
            let mut stack = self.stack.write();
            let flushed = stack.sealed.pop_front();
            self.sealed.store(
                stack.sealed_weight(self.settings.memtable_bytes),
                Ordering::Release,
            );
            flushed
        };
        self.flushed.fetch_max(last.0, Ordering::AcqRel);
        self.adjust_pace();
        self.log.release(last);
        self.notify(|progress| {
            progress.failure = None;
            progress.merge_requested = true;
        });
        // Free the table outside the lock: 100,000 entries take a while.
        drop((flushed, table));
        Ok(())
    }

    /// Syncs the log. After a failed fsync, data of this boot may be lost too, so the boot marker is removed.
    pub(super) fn sync_log(&self) -> Result<()> {
        let known = self.log.failure().is_some();
        self.log.sync().inspect_err(|_| {
            if !known
                && self.log.failure().is_some()
                && let Some(directory) = &*self.directory.lock()
            {
                let _best_effort = directory.mark_unknown();
            }
        })
    }

    pub(super) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    pub(super) fn notify(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock());
        self.changed.notify_all();
    }

    pub(super) fn record_failure(&self, error: Option<Error>) {
        self.notify(|progress| {
            progress.failures += 1;
            progress.failure = error;
        });
    }

    pub(super) fn set_merge_failed(&self, failed: bool) {
        self.notify(|progress| {
            progress.merge_failed = failed;
            if failed {
                progress.failures += 1;
                progress.merge_requested = true;
            }
        });
    }

    pub(super) fn request_merge(&self) {
        self.notify(|progress| progress.merge_requested = true);
    }

    /// Sleeps for this duration, or until the state changes.
    pub(super) fn rest(&self, duration: Duration) {
        let progress = self.progress.lock();
        if !progress.stop {
            drop(self.changed.wait_for(progress, duration));
        }
    }

    /// Sleeps for this duration, or until the engine stops.
    pub(super) fn sleep(&self, duration: Duration) {
        let progress = self.progress.lock();
        let goes_on = |progress: &mut Progress| !progress.stop;
        drop(self.changed.wait_while_for(progress, goes_on, duration));
    }

    /// Whether a memtable waits for its flush.
    pub(super) fn has_sealed(&self) -> bool {
        self.sealed.load(Ordering::Acquire) > 0
    }

    /// Blocks until a memtable is sealed. Returns false if the engine stops.
    pub(super) fn wait_for_sealed(&self) -> bool {
        let mut progress = self.progress.lock();
        while !progress.stop && !self.has_sealed() {
            progress = self.changed.wait(progress);
        }
        !progress.stop
    }

    /// Blocks until a compaction is requested, at most for this duration. Returns false if the engine stops.
    pub(super) fn wait_for_merge_request(&self, longest: Duration) -> bool {
        let mut progress = self.progress.lock();
        progress = self.changed.wait_while_for(
            progress,
            |progress| !progress.stop && !progress.merge_requested,
            longest,
        );
        progress.merge_requested = false;
        !progress.stop
    }

    /// Rejects later calls. Returns false if the engine was already closed.
    pub(super) fn begin_close(&self) -> bool {
        // The write lock waits for every call that is already in progress.
        let _alone = self.stack.write();
        self.status.swap(Status::Closed as u8, Ordering::AcqRel) != Status::Closed as u8
    }

    pub(super) fn stop(&self) {
        self.set_throttle(None);
        self.log.stop();
        self.notify(|progress| progress.stop = true);
    }

    /// Records that startup losses were handled. Later starts depend only on how this run ends.
    pub(super) fn accept_opening(&self) -> Result<()> {
        match &mut *self.directory.lock() {
            Some(directory) => directory.accept(&self.settings.boot),
            None => Err(Error::new(ErrorKind::Closed, "the engine is closed")),
        }
    }

    /// Syncs the log, records a clean shutdown and releases the directory.
    pub(super) fn finish_close(&self) -> Result<()> {
        let synced = self.sync_log();
        self.log.record_synced();
        let directory = self.directory.lock().take();
        self.log.release_files();
        self.tables.release_files();
        *self.stack.write() = Stack::new();
        synced?;
        directory.map_or(Ok(()), |directory| directory.mark_clean(self.log.applied()))
    }

    /// Deletes everything, and returns the locked directory. The threads must have ended.
    pub(super) fn erase(&self) -> Result<Directory> {
        self.abandon();
        self.log.release_files();
        self.tables.release_files();
        *self.stack.write() = Stack::new();
        let mut directory = self.directory.lock();
        if let Some(directory) = directory.as_ref() {
            directory.erase()?;
        }
        directory
            .take()
            .ok_or_else(|| Error::new(ErrorKind::Closed, "the engine is closed"))
    }

    /// Fails all waiters, as if the process had ended. Dropping `Shared` releases the directory.
    pub(super) fn abandon(&self) {
        let closed = Error::new(ErrorKind::Closed, "the engine is closed");
        self.log.abandon(&closed);
        self.damage.end(closed);
    }

    pub(super) fn stats(&self) -> EngineStats {
        let (memory_bytes, sealed) = {
            let stack = self.stack.read();
            (stack.bytes(), stack.sealed.len() as u64)
        };
        let (background_failures, is_refused) = {
            let progress = self.progress();
            (progress.failures, progress.is_refused())
        };
        let view = self.tables.view();
        EngineStats {
            applied: self.log.applied(),
            synced: self.log.synced(),
            memory_bytes,
            log_bytes: self.log.bytes(),
            table_bytes: view.bytes,
            tables: view.tables as u64,
            runs: view.runs as u64,
            sealed,
            background_failures,
            torn_bytes: self.found.torn_bytes,
            suspects_damage: self.damage.is_pending(),
            damages: self.damage.count(),
            is_full: self.log.reserve.is_spent(),
            memory_percent: None,
            is_failing: is_refused || self.log.is_failing(),
        }
    }
}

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
