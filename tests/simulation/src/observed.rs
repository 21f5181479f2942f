//! Storage engine of the simulated nodes: an in-memory engine with damaged blocks and slow fsyncs. It tells a
//! listener which records are garbage-collected, so that checkers do not expect them in reads, and which
//! topologies are confirmed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ringkeep::Result;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind};
use ringkeep_base::settings::Durability;
use ringkeep_causality::{Clock, Collect, collectable, decode};
use ringkeep_ring::Topology;
use ringkeep_storage::TableWriter;
use ringkeep_storage::engine::{HANG_TIMEOUT, Lost, Older, SYNC_TIME_TTL, SyncTimes};
use ringkeep_storage::key::Bounds;
use ringkeep_storage::key::{DATA, meta_key, split_data_key};
use ringkeep_storage::{
    Batch, Cached, Engine, EngineStats, Lsn, MemoryEngine, Opening, Operation, ScanPage,
};
use ringkeep_wire::control::decode_topology;
use tokio::time::Instant;

use crate::damage::Damage;

/// How often a slow fsync checks whether it has ended.
const STEP: Duration = Duration::from_millis(100);
/// Metadata keys of the states of all copies.
const COPIES: &str = "copy/";
/// Metadata key of a node's confirmed topology.
pub(crate) const TOPOLOGY: &str = "topology/current";

/// Receives events from the engines of all nodes.
pub trait Listener: Send + Sync + fmt::Debug {
    /// A node removed these clock entries of a key.
    fn collected(&self, bucket: u32, key: &Bytes, clock: &Clock);

    /// A node confirmed this topology.
    fn confirmed(&self, topology: Topology);
}

/// Faults of one disk, which can change while a node uses it.
#[derive(Debug, Default)]
pub struct DiskFaults {
    /// Duration of an fsync in milliseconds.
    pub sync_ms: AtomicU64,
    /// Further milliseconds of an fsync for each megabyte that it writes.
    pub sync_ms_per_mb: AtomicU64,
    /// Whether no fsync ends.
    pub hangs: AtomicBool,
    /// Whether the disk cannot read a table. Reads of data then fail.
    pub is_unreadable: AtomicBool,
    /// How many times the disk will refuse to store the end of a copy's recovery.
    pub refused_recoveries: AtomicU64,
}

impl DiskFaults {
    /// The duration of an fsync that writes this many bytes.
    fn sync_takes(&self, bytes: u64) -> Duration {
        let writing = Duration::from_nanos(bytes * self.sync_ms_per_mb.load(Ordering::Relaxed));
        match self.hangs.load(Ordering::Relaxed) {
            true => Duration::MAX,
            false => Duration::from_millis(self.sync_ms.load(Ordering::Relaxed)) + writing,
        }
    }

    fn check_readable(&self, key: &[u8]) -> Result<()> {
        if self.is_unreadable.load(Ordering::Relaxed) && key.first() == Some(&DATA) {
            return Err(Error::new(ErrorKind::Io, "a bad sector"));
        }
        Ok(())
    }

    /// Whether to refuse this batch.
    fn refuses(&self, batch: &Batch, stored: &MemoryEngine) -> bool {
        let copies = meta_key(COPIES);
        let flags = |value: Option<&[u8]>| value.and_then(|value| value.get(1).copied());
        let ends = batch
            .operations()
            .filter(|one| one.key.starts_with(&copies))
            .any(|one| {
                flags(one.value) == Some(0)
                    && stored
                        .get(one.key)
                        .is_ok_and(|before| flags(before.as_deref()) == Some(1))
            });
        let less = |left: u64| left.checked_sub(1);
        ends && self
            .refused_recoveries
            .try_update(Ordering::Relaxed, Ordering::Relaxed, less)
            .is_ok()
    }
}

/// The engine of a simulated node.
#[derive(Debug)]
pub struct Observed {
    inner: Arc<MemoryEngine>,
    damage: Damage,
    faults: Arc<DiskFaults>,
    /// Whether an fsync has been running for `HANG_TIMEOUT`.
    hangs: AtomicBool,
    /// When a slow fsync was last seen running, and for how long it had run.
    slow_sync: Mutex<Option<(Instant, Duration)>>,
    /// The sizes of the batches that may not be synced yet.
    unsynced: Mutex<BTreeMap<Lsn, u64>>,
    listener: Option<Arc<dyn Listener>>,
}

impl Observed {
    /// Wraps an engine.
    #[must_use]
    pub fn new(
        inner: Arc<MemoryEngine>,
        damage: Damage,
        faults: Arc<DiskFaults>,
        listener: Option<Arc<dyn Listener>>,
    ) -> Self {
        Self {
            inner,
            damage,
            faults,
            hangs: AtomicBool::new(false),
            slow_sync: Mutex::default(),
            unsynced: Mutex::default(),
            listener,
        }
    }

    /// Notes how long an fsync has run. Unlike those of a real log, several can run at once.
    #[expect(
        clippy::disallowed_methods,
        reason = "the runtime of a run has simulated time"
    )]
    fn note_sync(&self, passed: Duration) {
        let longest = passed.max(self.sync_times().usual);
        *self.slow_sync.lock() = Some((Instant::now(), longest));
    }

    /// The bytes that a sync up to this batch has to write.
    fn unsynced_bytes(&self, lsn: Lsn) -> u64 {
        let mut unsynced = self.unsynced.lock();
        let synced = self.inner.stats().synced;
        unsynced.retain(|batch, _| *batch > synced);
        unsynced.range(..=lsn).map(|(_, bytes)| bytes).sum()
    }

    /// Reports the clock entries that a batch removes, and the topology that it confirms.
    fn look_at(&self, batch: &Batch) {
        let Some(listener) = &self.listener else {
            return;
        };
        let confirms = |one: &Operation<'_>| one.key == meta_key(TOPOLOGY);
        let confirmed = batch
            .operations()
            .filter(confirms)
            .filter_map(|one| one.value.map(Bytes::copy_from_slice));
        confirmed
            .filter_map(|bytes| decode_topology(&bytes).ok())
            .for_each(|one| listener.confirmed(one));
        for operation in batch
            .operations()
            .filter(|one| one.key.first() == Some(&DATA))
        {
            let clock_of = |bytes: &Bytes| decode(bytes).ok().map(|record| record.clock);
            let before = self.inner.get(operation.key).ok().flatten();
            // A node removes live values only when it no longer owns them. The owners keep them.
            let is_shown = |record| collectable(&record, true, u64::MAX) != Some(Collect::Remove);
            if operation.value.is_none()
                && before
                    .as_ref()
                    .is_some_and(|old| decode(old).is_ok_and(is_shown))
            {
                continue;
            }
            let before = before.as_ref().and_then(clock_of);
            let after = operation
                .value
                .map(Bytes::copy_from_slice)
                .as_ref()
                .and_then(clock_of)
                .unwrap_or_default();
            if let (Some(before), Ok(parts)) = (
                before,
                split_data_key(&Bytes::copy_from_slice(operation.key)),
            ) && !after.dominates(&before)
            {
                listener.collected(parts.bucket.0, &parts.key, &before);
            }
        }
    }
}

impl Engine for Observed {
    fn get_cached(&self, key: &[u8]) -> Cached {
        if self.damage.check(key).is_err() || self.faults.check_readable(key).is_err() {
            Cached::Unknown
        } else {
            self.inner.get_cached(key)
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.damage.check(key)?;
        self.faults.check_readable(key)?;
        self.inner.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<Lsn> {
        if self.faults.refuses(&batch, &self.inner) {
            return Err(Error::new(ErrorKind::Io, "too many open files"));
        }
        self.look_at(&batch);
        self.damage.written(&batch);
        let size = |one: Operation<'_>| (one.key.len() + one.value.map_or(0, <[u8]>::len)) as u64;
        let bytes = batch.operations().map(size).sum();
        let lsn = self.inner.apply(batch)?;
        self.unsynced.lock().insert(lsn, bytes);
        Ok(lsn)
    }

    fn table_writer(&self, range: Bounds) -> Option<Box<dyn TableWriter>> {
        Some(Box::new(SlowTable {
            inner: self.inner.table_writer(range)?,
            faults: Arc::clone(&self.faults),
            bytes: 0,
        }))
    }

    fn write_buffered(&self) -> Result<()> {
        self.inner.write_buffered()
    }

    fn synced(&self, lsn: Lsn) -> BoxFuture<'_, Result<()>> {
        let bytes = self.unsynced_bytes(lsn);
        if self.faults.sync_takes(bytes).is_zero() || self.inner.stats().synced >= lsn {
            return self.inner.synced(lsn);
        }
        Box::pin(async move {
            let mut passed = Duration::ZERO;
            // The duration may change meanwhile: a disk that hangs can answer again.
            while let Some(left) = self
                .faults
                .sync_takes(bytes)
                .checked_sub(passed)
                .filter(|left| !left.is_zero())
            {
                let step = left.min(STEP);
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the runtime of a run has simulated time"
                )]
                tokio::time::sleep(step).await;
                passed += step;
                self.note_sync(passed);
                self.hangs
                    .fetch_or(passed >= HANG_TIMEOUT, Ordering::Relaxed);
            }
            self.hangs.store(false, Ordering::Relaxed);
            self.inner.synced(lsn).await
        })
    }

    fn is_hanging(&self) -> bool {
        // The callers that noticed it may have given up before the disk answered again.
        self.hangs.load(Ordering::Relaxed) && self.faults.sync_takes(0) >= HANG_TIMEOUT
    }

    fn sync_times(&self) -> SyncTimes {
        let took = match *self.slow_sync.lock() {
            Some((seen, took)) if seen.elapsed() < SYNC_TIME_TTL || self.is_hanging() => took,
            _ => Duration::ZERO,
        };
        let running = took.min(self.faults.sync_takes(0));
        let usual = running;
        SyncTimes { running, usual }
    }

    fn read_failure(&self) -> Option<Error> {
        self.faults.check_readable(&[DATA]).err()
    }

    fn durability(&self) -> Durability {
        self.inner.durability()
    }

    fn scan(&self, from: &[u8], to: &[u8], items_max: usize, bytes_max: usize) -> Result<ScanPage> {
        self.faults.check_readable(from)?;
        let page = self.inner.scan(from, to, items_max, bytes_max)?;
        self.damage.check_page(from, to, &page)?;
        Ok(page)
    }

    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<()> {
        self.inner.drop_range(from, to)?;
        self.damage.dropped(from, to);
        Ok(())
    }

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }

    fn flush(&self) -> Result<()> {
        self.inner.flush()
    }

    fn reclaim(&self) -> Result<()> {
        self.inner.reclaim()
    }

    fn opening(&self) -> Opening {
        self.inner.opening()
    }

    fn damaged(&self) -> BoxFuture<'_, Vec<Lost>> {
        Box::pin(self.damage.lost())
    }

    fn accept_damage(&self, _older: Older) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(self.damage.accept(&self.inner)))
    }

    fn accept_opening(&self) -> Result<()> {
        self.inner.accept_opening()
    }

    fn erase(&self) -> Result<Arc<dyn Engine>> {
        self.inner.erase()
    }

    fn close(&self) -> Result<()> {
        self.inner.close()
    }
}

/// A table that is added after an fsync.
#[derive(Debug)]
struct SlowTable {
    inner: Box<dyn TableWriter>,
    faults: Arc<DiskFaults>,
    bytes: usize,
}

impl TableWriter for SlowTable {
    fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        self.bytes += key.len() + value.len();
        self.inner.put(key, value)
    }

    fn is_full(&self) -> bool {
        self.inner.is_full()
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            #[expect(
                clippy::disallowed_methods,
                reason = "the runtime of a run has simulated time"
            )]
            tokio::time::sleep(self.faults.sync_takes(self.bytes as u64).min(HANG_TIMEOUT)).await;
            self.inner.finish().await
        })
    }
}
