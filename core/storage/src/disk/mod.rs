//! The disk engine, an LSM tree: a write-ahead log, memtables, and sorted table files below them. `apply`
//! returns once a batch is in the operating system; `synced` waits until it is durable. Damaged data is never
//! returned: the engine reports the file and the lost keys, and keeps serving the rest.

mod background;
mod chunks;
mod compaction;
mod damage;
#[cfg(test)]
mod damage_tests;
mod directory;
mod dropped;
mod entries;
mod file;
mod frame;
#[cfg(test)]
mod fuzz;
mod gaps;
mod home;
#[cfg(all(test, unix))]
mod home_tests;
mod ingest;
#[cfg(test)]
mod ingest_tests;
mod list;
mod log;
#[cfg(test)]
mod log_tests;
mod manifest;
mod metadata;
mod pace;
mod ranges;
mod reading;
mod reclaim;
mod recovery;
#[cfg(test)]
mod repair_tests;
mod replay;
mod reserve;
mod runs;
mod salvage;
mod scan;
mod scrub;
mod seeks;
mod segment;
mod shared;
#[cfg(test)]
mod size_tests;
mod sstable;
mod stack;
mod syncing;
pub(crate) mod table;
mod table_errors;
mod tables;
mod tampering;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod thread_tests;
#[cfg(test)]
mod vector_tests;
mod view;

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;

use self::directory::Directory;
use self::scan::PageLimits;
use self::shared::Shared;
use super::engine::{
    Batch, Cached, Engine, EngineStats, Lost, Lsn, Older, Opening, ScanPage, SmallPage,
};
use crate::engine::{SyncTimes, TableWriter};
use crate::key::Bounds;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::{Durability, Settings};
use ringkeep_base::sync::Mutex;
use ringkeep_base::throttle::Throttle;

/// Settings of a disk engine.
#[derive(Clone, Debug)]
pub struct DiskSettings {
    /// When writes are acknowledged.
    pub durability: Durability,
    /// Interval between fdatasync calls in durability mode `interval`.
    pub sync_interval: Duration,
    /// Size in bytes at which a memtable is sealed and flushed. Its log may grow to twice this size, because
    /// it also contains overwritten values.
    pub memtable_bytes: u64,
    /// Size of the block cache in bytes.
    pub block_cache_bytes: u64,
    /// Id of the current boot of the machine (`Env::boot`), to detect reboots. Empty if unknown.
    pub boot: String,
    /// How many table numbers a start leaves out. A node draws it at random, so that the new tables of two data
    /// directories have different names, and a file that is copied from one to the other replaces none.
    pub skipped_table_numbers: u32,
    table_bytes: u64,
    trim_step_bytes: u64,
    faults: file::Faults,
}

impl DiskSettings {
    /// Takes the engine's part of a node's settings.
    #[must_use]
    pub fn new(settings: &Settings, boot: &str) -> Self {
        Self {
            durability: settings.durability,
            sync_interval: Duration::from_millis(settings.tuning.sync_interval_ms),
            memtable_bytes: settings.memory().memtable,
            block_cache_bytes: settings.memory().block_cache,
            boot: boot.to_owned(),
            skipped_table_numbers: 0,
            // The filter and the index of a table are in memory while it is written.
            table_bytes: settings
                .memory()
                .block_cache
                .clamp(tables::TABLE_BYTES / 4, tables::TABLE_BYTES),
            trim_step_bytes: settings.memory().trim_step,
            faults: file::Faults::default(),
        }
    }

    /// Keeps the log and the temporary files of a compaction from filling a small disk.
    fn fitted_to(self, directory: &Path) -> Self {
        let most = reserve::disk_bytes(directory) / 64;
        Self {
            memtable_bytes: self.memtable_bytes.min(most),
            table_bytes: self.table_bytes.min(most),
            ..self
        }
    }
}

/// A key-value store in a data directory.
#[derive(Debug)]
pub struct DiskEngine {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl DiskEngine {
    /// Opens or creates a data directory, replays the log, and starts the background threads.
    ///
    /// # Errors
    /// - `Locked` with the pid if another engine has the directory open, in this process or another.
    /// - `InvalidArgument` if the path is a file, or a directory with foreign files.
    /// - `Corruption` naming the damaged file, if the data cannot be recovered.
    /// - `VersionMismatch`, `Io`, `StorageFull`.
    pub fn open(path: &Path, settings: DiskSettings) -> Result<Self> {
        let recovered = Directory::open(path)
            .and_then(|directory| recovery::recover(directory, settings.fitted_to(path)));
        Self::start(recovered.map_err(|error| error.during("open"))?)
    }

    fn start(shared: Shared) -> Result<Self> {
        shared.resume_suspicion();
        let engine = Self {
            threads: Mutex::default(),
            shared: Arc::new(shared),
        };
        for (name, body) in background::BODIES {
            let shared = engine.shared.clone();
            let thread = std::thread::Builder::new()
                .name((*name).to_owned())
                .spawn(move || shared.guarded(*body))
                .map_err(|error| Error::io("a thread of the engine", error))?;
            engine.threads.lock().push(thread);
        }
        Ok(engine)
    }

    fn stop_threads(&self) {
        self.shared.stop();
        self.shared
            .damage
            .end(Error::new(ErrorKind::Closed, "the engine is closed"));
        for thread in self.threads.lock().drain(..) {
            // `guarded` has caught and recorded any panic.
            let _ended = thread.join();
        }
        self.shared.ingests.close();
    }
}

impl Engine for DiskEngine {
    fn get_cached(&self, key: &[u8]) -> Cached {
        self.shared.get_cached(key)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.shared.get(key)
    }

    fn value_bytes(&self, key: &[u8]) -> Result<usize> {
        self.shared.check_open()?;
        let bytes = match self.get_cached(key) {
            Cached::Hit(value) => value.map(|value| value.len()),
            Cached::Unknown => self
                .shared
                .noting(self.shared.tables.view().value_bytes(key))?,
        };
        Ok(bytes.unwrap_or(0))
    }

    fn is_slow(&self) -> bool {
        self.shared.reading.is_slow()
    }

    fn is_behind(&self) -> bool {
        self.shared.is_behind()
    }

    fn is_hanging(&self) -> bool {
        self.shared.log.is_hanging()
    }

    fn sync_times(&self) -> SyncTimes {
        self.shared.log.sync_times()
    }

    fn set_throttle(&self, throttle: Arc<Throttle>) {
        self.shared.set_throttle(Some(throttle));
    }

    fn apply(&self, batch: Batch) -> Result<Lsn> {
        batch.check()?;
        self.shared.apply(&batch)
    }

    fn table_writer(&self, range: Bounds) -> Option<Box<dyn TableWriter>> {
        self.shared.table_writer(range)
    }

    fn is_unused(&self, range: &Bounds) -> Result<bool> {
        let first = self
            .shared
            .entries(&range.from, &range.to, 1)
            .and_then(|mut entries| entries.next_start(0, 1));
        Ok(self.shared.noting(first)?.is_none())
    }

    fn write_buffered(&self) -> Result<()> {
        self.shared.check_open()?;
        self.shared.log.write_buffered()
    }

    fn synced(&self, lsn: Lsn) -> BoxFuture<'_, Result<()>> {
        match self.shared.log.wait(lsn) {
            None => Box::pin(std::future::ready(Ok(()))),
            Some(receiver) => Box::pin(async move {
                receiver
                    .await
                    .unwrap_or_else(|_| Err(Error::new(ErrorKind::Closed, "the engine is closed")))
            }),
        }
    }

    fn last_synced(&self) -> Lsn {
        self.shared.log.synced()
    }

    fn durability(&self) -> Durability {
        self.shared.settings.durability
    }

    fn scan(&self, from: &[u8], to: &[u8], items_max: usize, bytes_max: usize) -> Result<ScanPage> {
        let limits = PageLimits {
            items_max,
            bytes_max,
            value_bytes_max: usize::MAX,
        };
        let (page, _) = self.shared.scan(from, to, limits)?;
        Ok(page)
    }

    fn scan_small(
        &self,
        from: &[u8],
        to: &[u8],
        items_max: usize,
        bytes_max: usize,
    ) -> Result<SmallPage> {
        let limits = PageLimits {
            items_max,
            bytes_max,
            value_bytes_max: bytes_max,
        };
        let (page, unread) = self.shared.scan(from, to, limits)?;
        let mut page = page.without_values_above(bytes_max);
        if let Some(key) = unread {
            page.items.push((Bytes::copy_from_slice(&key), None));
        }
        Ok(page)
    }

    fn snapshot(&self, from: &[u8], to: &[u8]) -> Result<crate::engine::Snapshot> {
        self.shared.snapshot(from, to)
    }

    fn snapshot_keys(&self, keys: Vec<Bytes>) -> Result<crate::engine::KeysSnapshot> {
        self.shared.snapshot_keys(keys)
    }

    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<()> {
        self.shared.drop_range(from, to)
    }

    fn estimate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        self.shared.tables.view().estimate_bytes(from, to)
    }

    fn reclaim(&self) -> Result<()> {
        self.shared.reclaim()
    }

    /// Evicted values keep their space until a compaction, which needs as much again.
    fn room_for_caches(&self, _held: u64) -> u64 {
        self.shared.log.reserve.spare_bytes() / 3
    }

    /// The memtables and level 0 are still to be written again. A new value will be, too, so it needs its size thrice.
    fn room_for_cache_writes(&self) -> u64 {
        let view = self.shared.tables.view();
        let spare_bytes = self.shared.log.reserve.spare_bytes();
        let mut level_0_bytes = view.level_0_bytes();
        if view.runs < seeks::RUNS {
            // No merge is due. Only further writes cause one, so they must not wait for it.
            level_0_bytes = level_0_bytes.min(spare_bytes / 2);
        }
        let unmerged_bytes = self.shared.stack.read().bytes() + level_0_bytes;
        spare_bytes.saturating_sub(unmerged_bytes) / 3
    }

    fn stats(&self) -> EngineStats {
        self.shared.stats()
    }

    fn flush(&self) -> Result<()> {
        self.shared.flush()
    }

    fn opening(&self) -> Opening {
        self.shared.found.opening
    }

    fn lost_at_opening(&self) -> Vec<Lost> {
        self.shared.found.lost.clone()
    }

    fn damaged(&self) -> BoxFuture<'_, Vec<Lost>> {
        Box::pin(self.shared.damage.lost())
    }

    fn accept_damage(&self, older: Older) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.shared.accept_damage(older))
    }

    fn read_failure(&self) -> Option<Error> {
        self.shared.damage.read_failure()
    }

    fn salvage_at_next_start(&self) -> Result<()> {
        let path = self.shared.tables.folder.join(damage::BLOCKS_START);
        std::fs::write(&path, "").map_err(|error| Error::io(path.display(), error))
    }

    fn accept_opening(&self) -> Result<()> {
        self.shared.accept_opening()
    }

    fn erase(&self) -> Result<Arc<dyn Engine>> {
        self.shared.begin_close();
        self.stop_threads();
        let shared = recovery::recover(self.shared.erase()?, self.shared.settings.clone())?;
        // A reader of this engine may still delete the files of its tables.
        shared.tables.continue_numbers_of(&self.shared.tables);
        Ok(Arc::new(Self::start(shared)?))
    }

    fn close(&self) -> Result<()> {
        self.shared.rescue_before_close();
        if !self.shared.begin_close() {
            return Ok(());
        }
        self.stop_threads();
        self.shared.leave_no_damage();
        self.shared.finish_close()
    }
}

impl Drop for DiskEngine {
    fn drop(&mut self) {
        self.shared.begin_close();
        self.stop_threads();
        self.shared.abandon();
    }
}
