//! An in-memory engine with a crash model, for tests, simulations and nodes without a disk. A `MemoryDisk`
//! outlives its engine. Killing the process loses only buffered batches. A machine crash loses the last batches
//! since the last sync; a random number from the caller decides how many. The behaviour is deterministic.

use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::Weak;

use bytes::Bytes;

use super::engine::{Batch, Cached, Engine, EngineStats, Lsn, Opening, ScanPage, dropped};
use super::key::Bounds;
use super::memory_map::{Map, PendingWrite};
use crate::SmallPage;
use crate::engine::TableWriter;
use crate::engine::check_table_key;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::settings::Durability;
use ringkeep_base::sync::{Mutex, MutexGuard};

/// Number of dropped ranges that refuse writes. The disk engine accepts writes again once a compaction has
/// removed the data.
const DROPPED_MAX: usize = 64;
/// Maximum number of unsynced batches. Beyond it the oldest become durable, as an operating system would do.
const PENDING_MAX: usize = 16_384;

/// The size of a table. It is small, so that simulated copies need several.
const TABLE_BYTES: usize = 256 << 10;
/// Caches shrink once this much of the memory is used. A node warns at 80%.
const CACHED_PERCENT: u64 = 70;

/// A simulated disk, which survives crashes. Only one engine can be open on it. Clones share the disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The data that readers see.
    current: Map,

    /// The limit for the memory of `current`.
    bytes_max: Option<u64>,
    /// Whether a machine crash loses unsynced batches. If not, `durable` and `pending` stay empty.
    loses_unsynced: bool,
    /// The data that survives a machine crash.
    durable: Map,
    /// Changes in `current` that are not in `durable` yet, oldest first.
    pending: VecDeque<PendingWrite>,
    /// How many of the last pending changes are buffered, and end with the process.
    buffered: usize,
    /// The latest dropped ranges, only if `loses_unsynced`.
    dropped: VecDeque<(Lsn, Bounds)>,
    /// The tables that are being written.
    tables: Vec<Weak<Mutex<Hidden>>>,
    applied: Lsn,
    /// Incremented when an engine is opened or killed, so that an old engine can no longer access the disk.
    session: u64,
    /// Whether an engine has the disk open.
    held: bool,
    full: bool,
    failing: bool,
    unreadable: bool,
    /// Whether the broken disk has refused something. Until then, batches still enter the buffer.
    has_refused: bool,
    /// Bytes that lookups and scans have returned.
    bytes_read: u64,
    opening: Opening,
    /// Whether no batches are missing, or their loss has been handled (`accept_opening`).
    complete: bool,
    /// Whether the last engine was closed, and had no loss left to handle.
    clean: bool,
    /// Whether all acknowledged batches survive a machine crash.
    synced: bool,
}

impl Default for State {
    fn default() -> Self {
        Self {
            current: Map::new(),

            bytes_max: None,
            loses_unsynced: true,
            durable: Map::new(),
            pending: VecDeque::new(),
            buffered: 0,
            dropped: VecDeque::new(),
            tables: Vec::new(),
            applied: Lsn(0),
            session: 0,
            held: false,
            full: false,
            failing: false,
            unreadable: false,
            has_refused: false,
            bytes_read: 0,
            opening: Opening {
                clean: true,
                same_boot: true,
                synced: true,
            },
            complete: true,
            synced: true,
            clean: true,
        }
    }
}

impl State {
    /// Refuses writes to dropped ranges, as the disk engine does.
    fn check(&self, batch: &Batch) -> Result<()> {
        let is_dropped = |key: &[u8]| self.dropped.iter().any(|(_, range)| range.contains(key));
        let refused = batch
            .operations()
            .find(|operation| is_dropped(operation.key));
        refused.map_or(Ok(()), |operation| Err(dropped(operation.key)))
    }

    fn push(&mut self, change: PendingWrite) -> Lsn {
        self.current.apply(&change);
        if self.loses_unsynced {
            for hidden in self.tables.iter().filter_map(Weak::upgrade) {
                hidden.lock().note(&change);
            }
            if let PendingWrite::Drop(from, to) = &change {
                let range = Bounds {
                    from: from.clone(),
                    to: to.clone(),
                };
                self.dropped.push_back((Lsn(self.applied.0 + 1), range));
                if self.dropped.len() > DROPPED_MAX {
                    self.dropped.pop_front();
                }
            }
            let is_buffered =
                matches!(&change, PendingWrite::Batch(batch) if batch.may_be_buffered());
            self.buffered = if is_buffered && !self.full {
                self.buffered + 1
            } else {
                0
            };
            self.pending.push_back(change);
            if self.pending.len() > PENDING_MAX {
                self.write_back(1);
            }
        }
        self.applied = Lsn(self.applied.0 + 1);
        self.applied
    }

    /// Makes the oldest `count` pending changes durable.
    fn write_back(&mut self, count: usize) {
        for change in self.pending.drain(..count) {
            self.durable.apply(&change);
        }
        self.buffered = self.buffered.min(self.pending.len());
    }

    /// Takes back the last `count` pending changes.
    fn lose(&mut self, count: usize) {
        self.pending.truncate(self.pending.len() - count);
        self.applied = Lsn(self.applied.0 - count as u64);
        let applied = self.applied;
        self.dropped.retain(|(lsn, _)| *lsn <= applied);
        self.current = self.durable.clone();
        for change in &self.pending {
            self.current.apply(change);
        }
    }

    /// Ends the process that has the disk open.
    fn release(&mut self) {
        self.held = false;
        if self.buffered > 0 {
            let buffered = std::mem::take(&mut self.buffered);
            self.lose(buffered);
        }
    }

    fn percent(&self) -> Option<u64> {
        self.bytes_max
            .map(|most| self.current.memory() * 100 / most.max(1))
    }

    fn sync(&mut self) {
        self.write_back(self.pending.len());
    }

    /// Fails if the disk is broken, and notes that in `has_refused`.
    fn check_disk(&mut self) -> Result<()> {
        self.has_refused = self.failing;
        if self.failing {
            return Err(Error::new(ErrorKind::Io, "the memory disk is broken"));
        }
        Ok(())
    }

    fn synced(&self) -> Lsn {
        Lsn(self.applied.0 - self.pending.len() as u64)
    }
}

impl MemoryDisk {
    /// Creates an empty disk that loses unsynced batches in a machine crash.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty disk that never loses data, for applications. Their memory ends with them anyway.
    #[must_use]
    pub fn faithful() -> Self {
        Self(Arc::new(Mutex::new(State {
            loses_unsynced: false,
            ..State::default()
        })))
    }

    fn of_session(&self, session: u64) -> Result<MutexGuard<'_, State>> {
        let state = self.0.lock();
        if state.held && state.session == session {
            Ok(state)
        } else {
            Err(Error::new(ErrorKind::Closed, "the memory engine is closed"))
        }
    }

    /// Limits the memory of the data. Beyond it, the disk is full.
    #[must_use]
    pub fn limited_to(self, bytes: u64) -> Self {
        self.0.lock().bytes_max = Some(bytes);
        self
    }

    /// Simulates `kill -9` of the process that has the disk open. Only buffered batches are lost.
    pub fn kill(&self) {
        let mut state = self.0.lock();
        state.session += 1;
        state.release();
    }

    /// Simulates a power failure. The last unsynced batches are lost; `random` decides how many.
    pub fn crash(&self, random: u64) {
        self.kill();
        let mut state = self.0.lock();
        if !state.loses_unsynced {
            return;
        }
        let pending = state.pending.len();
        let kept = usize::try_from(random % (pending as u64 + 1)).unwrap_or(pending);
        state.write_back(kept);
        state.lose(pending - kept);
        state.complete = false;
    }

    /// Makes all applied batches durable, like a background sync.
    pub fn sync(&self) {
        self.0.lock().sync();
    }

    /// Copies the disk in its current state. The copy is not open, and an engine can be started on it later.
    #[must_use]
    pub fn image(&self) -> Self {
        let state = self.0.lock();
        Self(Arc::new(Mutex::new(State {
            current: state.current.clone(),

            loses_unsynced: state.loses_unsynced,
            durable: if state.loses_unsynced {
                state.current.clone()
            } else {
                Map::new()
            },
            applied: state.applied,
            complete: state.complete,
            synced: state.synced,
            clean: false,
            ..State::default()
        })))
    }

    /// Returns how many bytes lookups and scans have read so far.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.0.lock().bytes_read
    }

    /// Simulates a full disk, which refuses writes, or ends that.
    pub fn set_full(&self, full: bool) {
        self.0.lock().full = full;
    }

    /// Simulates a broken disk, which refuses every write and fsync, or ends that.
    pub fn set_failing(&self, failing: bool) {
        self.0.lock().failing = failing;
    }

    /// Simulates a bad sector, which fails every `get`, or ends that.
    pub fn set_unreadable(&self, unreadable: bool) {
        self.0.lock().unreadable = unreadable;
    }
}

/// An engine on a `MemoryDisk`.
#[derive(Debug)]
pub struct MemoryEngine {
    disk: MemoryDisk,
    session: u64,
    durability: Durability,
    opening: Opening,
}

impl MemoryEngine {
    /// Opens an engine on a disk.
    ///
    /// # Errors
    /// `Locked` if another engine is open on the disk.
    pub fn open(disk: &MemoryDisk, durability: Durability) -> Result<Self> {
        let mut state = disk.0.lock();
        if state.held {
            let pid = std::process::id();
            return Err(Error::new(
                ErrorKind::Locked,
                format!("the memory disk is open in process {pid}"),
            )
            .with_detail(Detail::Locked { pid }));
        }
        let opening = Opening {
            clean: state.clean,
            same_boot: state.complete,
            synced: state.synced,
        };
        state.session += 1;
        state.held = true;
        state.clean = false;
        state.opening = opening;
        // After a kill, the last run's batches may still be unsynced. After a machine crash, none are left.
        let found_on_disk = opening.clean || opening.synced || opening.may_have_forgotten();
        state.synced = durability == Durability::Sync && found_on_disk;
        Ok(Self {
            disk: disk.clone(),
            session: state.session,
            durability,
            opening,
        })
    }

    fn state(&self) -> Result<MutexGuard<'_, State>> {
        self.disk.of_session(self.session)
    }

    /// Locks the disk for a write. A full disk has room only for writes that use the reserve.
    fn writable(&self, uses_reserve: bool, may_be_buffered: bool) -> Result<MutexGuard<'_, State>> {
        let mut state = self.state()?;
        if !may_be_buffered || state.has_refused || state.full {
            state.check_disk()?;
        }
        if state.full && !uses_reserve {
            return Err(Error::new(
                ErrorKind::StorageFull,
                "the memory disk is full",
            ));
        }
        Ok(state)
    }
}

impl Engine for MemoryEngine {
    fn get_cached(&self, key: &[u8]) -> Cached {
        self.get(key).map_or(Cached::Unknown, Cached::Hit)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let mut state = self.state()?;
        if state.unreadable {
            return Err(Error::new(ErrorKind::Io, "the memory disk is unreadable"));
        }
        let value = state.current.get(key);
        let bytes = value.as_ref().map_or(0, Bytes::len);
        state.bytes_read += bytes as u64;
        Ok(value)
    }

    fn apply(&self, batch: Batch) -> Result<Lsn> {
        batch.check()?;

        let mut state = self.writable(batch.uses_reserve(), batch.may_be_buffered())?;
        if state.percent() >= Some(100) && !batch.uses_reserve() {
            let text = "the node's memory is full: delete keys, or raise memory_bytes";
            return Err(Error::new(ErrorKind::StorageFull, text));
        }
        state.check(&batch)?;
        Ok(state.push(PendingWrite::Batch(batch)))
    }

    fn table_writer(&self, range: Bounds) -> Option<Box<dyn TableWriter>> {
        // Only a simulated disk has a use for tables.
        let mut state = self
            .state()
            .ok()
            .filter(|state| state.loses_unsynced && !state.full)?;
        let hidden = Arc::new(Mutex::new(Hidden {
            range,
            keys: BTreeSet::new(),
        }));
        state.tables.retain(|table| table.strong_count() > 0);
        state.tables.push(Arc::downgrade(&hidden));
        Some(Box::new(SimulatedTable {
            disk: self.disk.clone(),
            session: self.session,
            hidden,
            values: Vec::new(),
            bytes: 0,
        }))
    }

    fn write_buffered(&self) -> Result<()> {
        let mut state = self.state()?;
        if state.buffered > 0 {
            state.check_disk()?;
            state.buffered = 0;
        }
        Ok(())
    }

    fn synced(&self, lsn: Lsn) -> BoxFuture<'_, Result<()>> {
        let result = self.state().and_then(|mut state| {
            // Sync only the batches up to `lsn`, so that later ones can still be lost.
            let missing =
                usize::try_from(lsn.0.saturating_sub(state.synced().0)).unwrap_or(usize::MAX);
            let count = missing.min(state.pending.len());
            if count > 0 {
                state.check_disk()?;
            }
            state.write_back(count);
            Ok(())
        });
        Box::pin(std::future::ready(result))
    }

    fn durability(&self) -> Durability {
        self.durability
    }

    fn scan(&self, from: &[u8], to: &[u8], items_max: usize, bytes_max: usize) -> Result<ScanPage> {
        let mut state = self.state()?;
        let mut page = ScanPage::default();
        if from >= to {
            return Ok(page);
        }
        let mut bytes = 0;
        for (key, value) in
            state
                .current
                .range(from, Bound::Excluded(to), items_max.saturating_add(1))
        {
            if page.items.len() >= items_max || (bytes >= bytes_max && !page.items.is_empty()) {
                page.more = true;
                break;
            }
            bytes += key.len() + value.len();
            page.items.push((key, value));
        }
        state.bytes_read += bytes as u64;
        Ok(page)
    }

    fn scan_small(
        &self,
        from: &[u8],
        to: &[u8],
        items_max: usize,
        bytes_max: usize,
    ) -> Result<SmallPage> {
        // No item is a slice of a block, so none needs a copy.
        let ScanPage { items, more } = self.scan(from, to, items_max, bytes_max)?;
        let small =
            |(key, value): (Bytes, Bytes)| (key, (value.len() <= bytes_max).then_some(value));
        Ok(SmallPage {
            items: items.into_iter().map(small).collect(),
            more,
        })
    }

    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<()> {
        if from < to {
            let change =
                PendingWrite::Drop(Bytes::copy_from_slice(from), Bytes::copy_from_slice(to));
            self.writable(true, false)?.push(change);
        }
        Ok(())
    }

    fn reclaim(&self) -> Result<()> {
        // Dropped ranges are deleted at once.
        Ok(())
    }

    fn room_for_caches(&self, held: u64) -> u64 {
        let state = self.disk.0.lock();
        let room =
            |most: u64| (held + most / 100 * CACHED_PERCENT).saturating_sub(state.current.memory());
        state.bytes_max.map_or(u64::MAX, room)
    }

    fn stats(&self) -> EngineStats {
        let state = self.disk.0.lock();
        EngineStats {
            applied: state.applied,
            synced: state.synced(),
            memory_bytes: state.current.bytes,
            is_full: state.full || state.percent() >= Some(100),
            memory_percent: state.percent(),
            is_failing: state.failing,
            ..EngineStats::default()
        }
    }

    fn flush(&self) -> Result<()> {
        self.state()?.sync();
        Ok(())
    }

    fn opening(&self) -> Opening {
        self.opening
    }

    fn accept_opening(&self) -> Result<()> {
        self.state()?.complete = true;
        Ok(())
    }

    fn erase(&self) -> Result<Arc<dyn Engine>> {
        let mut state = self.state()?;
        let State {
            bytes_max,
            loses_unsynced,
            session,
            ..
        } = *state;
        *state = State {
            bytes_max,
            loses_unsynced,
            session,
            ..State::default()
        };
        drop(state);
        Ok(Arc::new(Self::open(&self.disk, self.durability)?))
    }

    fn close(&self) -> Result<()> {
        // On a second close, the disk is free or belongs to a later engine.
        if let Ok(mut state) = self.state() {
            state.sync();
            state.clean = state.complete;
            state.held = false;
            if Arc::strong_count(&self.disk.0) == 1 {
                // This was the last reference to the disk. Free the data now: the closed engine may live on.
                state.current = Map::new();
                state.durable = Map::new();
                state.pending = VecDeque::new();
            }
        }
        Ok(())
    }
}

/// The keys in the range of a table that were written since it began.
#[derive(Debug)]
struct Hidden {
    range: Bounds,
    keys: BTreeSet<Bytes>,
}

impl Hidden {
    fn note(&mut self, write: &PendingWrite) {
        if let PendingWrite::Batch(batch) = write {
            let keys = batch.operations().map(|operation| operation.key);
            self.keys.extend(
                keys.filter(|key| self.range.contains(key))
                    .map(Bytes::copy_from_slice),
            );
        }
    }
}

#[derive(Debug)]
struct SimulatedTable {
    disk: MemoryDisk,
    session: u64,
    hidden: Arc<Mutex<Hidden>>,
    values: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

impl TableWriter for SimulatedTable {
    fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        let last = self.values.last().map_or(&[][..], |(last, _)| last);
        check_table_key(&key, last, &self.hidden.lock().range)?;
        self.bytes += key.len() + value.len();
        self.values.push((key, value));
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.bytes >= TABLE_BYTES
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let mut state = self.disk.of_session(self.session)?;
            state.check_disk()?;
            if state.full {
                return Err(Error::new(
                    ErrorKind::StorageFull,
                    "the memory disk is full",
                ));
            }
            let mut batch = Batch::new();
            for (key, value) in self.values {
                if state.current.get(&key).is_none() && !self.hidden.lock().keys.contains(&key) {
                    batch.put(key, value);
                }
            }
            state.check(&batch)?;
            state.push(PendingWrite::Batch(batch));
            state.sync();
            Ok(())
        })
    }
}

impl Drop for MemoryEngine {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state() {
            state.release();
        }
    }
}

#[cfg(test)]
#[path = "memory_tests.rs"]
mod tests;
