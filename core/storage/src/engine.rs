//! The `Engine` trait: atomic batches, ordered scans, and a log sequence number (`Lsn`) for each batch. When
//! `apply` returns, the batch has been handed to the operating system, unless it may be buffered. `synced`
//! waits until it is durable. All calls block, except for the futures that wait for durability or damage.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use crate::key::{Bounds, DATA, STRONG, is_own};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::Durability;
use ringkeep_base::throttle::Throttle;

/// Maximum key length in bytes, set by the table format. User keys are far shorter.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// Maximum size of one batch in bytes, keys and values together.
pub const BATCH_BYTES_MAX: usize = 256 << 20;

/// The usual bytes of a change in the buffer of its batch.
const JOINED_BYTES: usize = 112;
/// A disk hangs if a sync takes this long. A node can do without its disk for a little longer (`clock_lease_ms`).
pub const HANG_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the duration of a sync is taken for that of the next one.
pub const SYNC_TIME_TTL: Duration = Duration::from_secs(5);

/// How long the syncs of a disk take.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncTimes {
    /// The running one so far.
    pub running: Duration,
    /// The shorter of the last two, if they wrote little, and the last one ended within `SYNC_TIME_TTL`.
    pub usual: Duration,
}

/// Log sequence number of a batch. Each batch increments it by one; 0 is before the first batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One change of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operation<'a> {
    /// The full engine key, including its leading space byte.
    pub key: &'a [u8],
    /// The new value, or `None` to delete the key.
    pub value: Option<&'a [u8]>,
    /// The same value as the batch has it.
    pub(crate) part: Option<&'a Part>,
}

/// A key or a value of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    /// It lies in the buffer of the batch.
    Joined(Range<usize>),
    Shared(Bytes),
    /// See `Batch::edit`.
    Edited(Bytes),
    /// An edited value on its way to the log.
    Delta(Bytes),
}

/// An atomic list of changes, applied in order: the last change of a key wins.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Batch {
    operations: SmallVec<(Part, Option<Part>), 2>,
    buffer: Vec<u8>,
    frees_space: bool,
    buffered: bool,
    has_edits: bool,
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a put.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.operations
            .push((Part::Shared(key), Some(Part::Shared(value))));
    }

    /// Makes room for this many further changes.
    pub fn reserve(&mut self, count: usize) {
        self.operations.reserve(count);
        self.buffer.reserve(count * JOINED_BYTES);
    }

    /// Adds a put, or a delete, of a key that consists of these parts.
    #[inline]
    pub fn change_joined(&mut self, key: [&[u8]; 2], value: Option<Bytes>) {
        let key = self.join(key);
        self.operations.push((key, value.map(Part::Shared)));
    }

    /// Adds a put of a value that probably differs little from the one before. The log may then get only a [delta](crate::delta).
    pub fn edit(&mut self, key: [&[u8]; 2], value: Bytes) {
        if !crate::delta::VALUE_BYTES.contains(&value.len()) {
            return self.change_joined(key, Some(value));
        }
        let key = self.join(key);
        self.operations.push((key, Some(Part::Edited(value))));
        self.has_edits = true;
    }

    /// The batch for the log, if that differs. `base_of` returns the value that the key of a change had before the batch.
    pub(crate) fn with_deltas<'a>(
        &self,
        base_of: impl Fn(&[u8]) -> Option<&'a Bytes>,
    ) -> Option<Self> {
        if !self.has_edits {
            return None;
        }
        let mut logged = self.clone();
        for (key, part) in &mut logged.operations {
            if let Some(Part::Edited(value)) = part
                && !is_own(self.bytes(key))
                && let Some(base) = base_of(self.bytes(key))
                && let Some(delta) = crate::delta::encode(base, value)
            {
                *part = Some(Part::Delta(delta.into()));
            }
        }
        Some(logged)
    }

    /// Adds a put of a key and a small value that consist of these parts.
    #[inline]
    pub fn put_joined(&mut self, key: [&[u8]; 2], value: [&[u8]; 2]) {
        let key = self.join(key);
        let value = self.join(value);
        self.operations.push((key, Some(value)));
    }

    #[inline]
    fn join(&mut self, [first, second]: [&[u8]; 2]) -> Part {
        let start = self.buffer.len();
        if self.buffer.capacity() == 0 {
            self.buffer = Vec::with_capacity(2 * JOINED_BYTES);
        }
        self.buffer.extend_from_slice(first);
        self.buffer.extend_from_slice(second);
        Part::Joined(start..self.buffer.len())
    }

    #[inline]
    fn bytes<'a>(&'a self, part: &'a Part) -> &'a [u8] {
        match part {
            Part::Joined(range) => self.buffer.get(range.clone()).unwrap_or_default(),
            Part::Shared(bytes) | Part::Edited(bytes) | Part::Delta(bytes) => bytes,
        }
    }

    /// Adds a delete. Deleting a missing key is not an error.
    pub fn delete(&mut self, key: Bytes) {
        self.operations.push((Part::Shared(key), None));
    }

    /// Marks the batch as one that frees space sooner or later, as a delete does. Full disks accept it.
    #[must_use]
    pub fn freeing_space(mut self) -> Self {
        self.frees_space = true;
        self
    }

    /// Lets the engine keep the batch in the buffer of its log, so that several batches share a system call.
    /// The batch is visible at once. But a crash of the process loses it until the buffer is written: by
    /// [`Engine::write_buffered`], by a sync, or with the next batch that is not buffered.
    #[must_use]
    pub fn buffered(mut self) -> Self {
        self.buffered = true;
        self
    }

    /// Whether the batch may wait in the buffer. The node's metadata has files of its own, which must not be
    /// ahead of the log.
    pub(super) fn may_be_buffered(&self) -> bool {
        self.buffered && !self.operations().any(|operation| is_own(operation.key))
    }

    /// Whether a full disk accepts the batch: it frees space, or it writes no user data (metadata and hints).
    pub(super) fn uses_reserve(&self) -> bool {
        let puts_user_data = |operation: Operation<'_>| {
            operation.value.is_some() && matches!(operation.key.first(), Some(&DATA | &STRONG))
        };
        self.frees_space || !self.operations().any(puts_user_data)
    }

    /// The changes, in order.
    pub fn operations(&self) -> impl ExactSizeIterator<Item = Operation<'_>> {
        self.operations.iter().map(|(key, value)| Operation {
            key: self.bytes(key),
            value: value.as_ref().map(|value| self.bytes(value)),
            part: value.as_ref(),
        })
    }

    /// The number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether the batch has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Rejects batches that exceed the limits or write to the engine's private key space.
    pub(super) fn check(&self) -> Result<()> {
        let mut bytes = 0_usize;
        for operation in self.operations() {
            if operation.key.is_empty() || operation.key.len() > KEY_BYTES_MAX {
                let length = operation.key.len();
                return Err(Error::invalid(format!(
                    "an engine key of {length} bytes is not between 1 and {KEY_BYTES_MAX}"
                )));
            }
            if operation.key.first() == Some(&super::key::ENGINE) {
                return Err(Error::invalid(
                    "the engine's own key space is not written from outside",
                ));
            }
            bytes += operation.key.len() + operation.value.map_or(0, <[u8]>::len);
        }
        if bytes > BATCH_BYTES_MAX {
            return Err(Error::invalid(format!(
                "a batch of {bytes} bytes exceeds {BATCH_BYTES_MAX}"
            )));
        }
        Ok(())
    }
}

/// Checks the key that follows `last` in a table.
pub(super) fn check_table_key(key: &[u8], last: &[u8], range: &Bounds) -> Result<()> {
    if key <= last || key.len() > KEY_BYTES_MAX || !range.contains(key) {
        return Err(Error::invalid(
            "the keys of a table must ascend within its range",
        ));
    }
    Ok(())
}

/// The error of a write to a range that was dropped.
pub(super) fn dropped(key: &[u8]) -> Error {
    Error::invalid(format!("key {key:02x?} lies in a range that was dropped"))
}

/// Result of a lookup that does not touch the disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cached {
    /// The current value; `None` if the key does not exist.
    Hit(Option<Bytes>),
    /// The answer may be on disk; call `get`.
    Unknown,
}

/// One page of a scan.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ScanPage {
    /// Keys and values in key order.
    pub items: Vec<(Bytes, Bytes)>,
    /// Whether the range may contain more items after this page.
    pub more: bool,
}

impl ScanPage {
    /// Size of all keys and values in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        self.items
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum()
    }

    /// Leaves out the values above a size. Copies the rest, because a slice keeps its whole block in memory.
    pub(crate) fn without_values_above(self, bytes_max: usize) -> SmallPage {
        let is_small = |value: &Bytes| value.len() <= bytes_max;
        let size = |(key, value): &(Bytes, Bytes)| {
            key.len() + if is_small(value) { value.len() } else { 0 }
        };
        let mut buffer = BytesMut::with_capacity(self.items.iter().map(size).sum());
        let mut copy = |bytes: Bytes| {
            buffer.extend_from_slice(&bytes);
            buffer.split().freeze()
        };
        let mut items = Vec::with_capacity(self.items.len());
        for (key, value) in self.items {
            let key = copy(key);
            let value = if is_small(&value) {
                Some(copy(value))
            } else {
                None
            };
            items.push((key, value));
        }
        SmallPage {
            items,
            more: self.more,
        }
    }
}

/// One page of `Engine::scan_small`.
#[derive(Debug)]
pub struct SmallPage {
    /// The keys in order, each with its value if that is small.
    pub items: Vec<(Bytes, Option<Bytes>)>,
    /// Whether the range may contain more items after this page.
    pub more: bool,
}

/// The keys and values that a range had at one moment, in key order.
pub type Snapshot = Box<dyn Iterator<Item = Result<(Bytes, Bytes)>> + Send>;

/// Some keys, each with the value that it had at one moment.
pub type KeysSnapshot = Box<dyn Iterator<Item = Result<(Bytes, Option<Bytes>)>> + Send>;

/// Data that was on disk and has become unreadable.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Lost {
    /// File and kind of damage, as text for operators.
    pub place: String,
    /// Key ranges that may have lost data. If the lost keys are unknown, one range covers all keys. Empty if
    /// nothing was lost.
    pub ranges: Vec<Bounds>,
}

/// How to treat older versions of a key whose newest version was lost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Older {
    /// Older versions become visible again, because no better copy exists.
    Shown,
    /// Older versions are deleted, because other owners still have the newest one. Otherwise deleted keys
    /// could come back. The listed ranges are exempt: no other owner has them, so their older versions stay.
    Removed(Vec<Bounds>),
}

/// How the previous run ended, as found when the engine was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opening {
    /// The previous run shut down cleanly, or this is the first run. Nothing is missing.
    pub clean: bool,
    /// The machine has not rebooted since the previous run, so every applied batch survived even a `kill -9`.
    /// False if the boot id is unknown or an fsync had failed.
    pub same_boot: bool,
    /// The previous run acknowledged writes only after an fsync, so they survived even a power failure.
    pub synced: bool,
}

impl Opening {
    /// Whether applied batches may be missing that other nodes have already seen. If so, each copy needs a
    /// new copy number, so that it never reuses the id of a lost write.
    #[must_use]
    pub fn may_have_forgotten(self) -> bool {
        !(self.clean || self.same_boot)
    }

    /// Whether acknowledged batches may be missing. If so, a copy must not count towards read quorums until
    /// it has been compared with other owners.
    #[must_use]
    pub fn may_have_lost(self) -> bool {
        self.may_have_forgotten() && !self.synced
    }
}

/// Statistics for status and metrics. Approximate while writes are in progress.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EngineStats {
    /// Last applied batch.
    pub applied: Lsn,
    /// Last durable batch.
    pub synced: Lsn,
    /// Size of all memtables in bytes.
    pub memory_bytes: u64,
    /// Size of the write-ahead log in bytes.
    pub log_bytes: u64,
    /// Size of all table files in bytes.
    pub table_bytes: u64,
    /// Number of table files.
    pub tables: u64,
    /// Sorted runs in level 0. A read may have to check each of them.
    pub runs: u64,
    /// Sealed memtables that wait for a flush.
    pub sealed: u64,
    /// Failed flushes and compactions since the start.
    pub background_failures: u64,
    /// Bytes of a torn log tail that were truncated at startup.
    pub torn_bytes: u64,
    /// Damaged places found at startup and since.
    pub damages: u64,
    /// Whether a read has met damage that still waits for its check or its repair.
    pub suspects_damage: bool,
    /// Whether the disk is full. Only writes that free space are accepted then.
    pub is_full: bool,
    /// How much of its limit an engine in memory has used, in percent. `None` without a limit.
    pub memory_percent: Option<u64>,
    /// Whether the disk fails to store data. Writes are refused, now or once the memtables are full.
    pub is_failing: bool,
}

impl EngineStats {
    /// The size of the data in bytes, with overwritten values that are not freed yet.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.table_bytes + self.memory_bytes
    }
}

/// Writes sorted values into a table, past the log and the memtables. The table enters the engine *below* all other data,
/// as with `ingest_behind` in RocksDB. So any other value of a key hides that of the table, and so does a delete since the
/// writer began. An earlier delete may do so. Dropping the writer discards the table.
pub trait TableWriter: Send + fmt::Debug {
    /// Adds a key of the writer's range, after all earlier ones.
    ///
    /// # Errors
    /// `InvalidArgument` for any other key, and those of `Engine::apply`. Drop the writer then.
    fn put(&mut self, key: Bytes, value: Bytes) -> Result<()>;

    /// Whether it is time to finish this table, and to begin the next one.
    fn is_full(&self) -> bool;

    /// Makes the values visible. They become durable after all earlier batches, and before all later ones.
    ///
    /// # Errors
    /// `InvalidArgument` if a part of the range was dropped, and those of `Engine::apply`. Some values may be visible then.
    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>>;
}

/// An ordered key-value store. All methods are thread-safe.
pub trait Engine: Send + Sync + fmt::Debug {
    /// Returns the value if it is known without disk access.
    fn get_cached(&self, key: &[u8]) -> Cached;

    /// Returns the value of a key. May read from disk.
    ///
    /// # Errors
    /// `Corruption` if the data on disk is damaged, `Io`, `Closed`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;

    /// The size of a key's value, or 0. It reads only the start of a large one.
    ///
    /// # Errors
    /// The same as for `get`.
    fn value_bytes(&self, key: &[u8]) -> Result<usize> {
        Ok(self.get(key)?.map_or(0, |value| value.len()))
    }

    /// Whether recent disk reads were so slow that an event-loop or runtime thread should not do them itself.
    fn is_slow(&self) -> bool {
        false
    }

    /// Whether a write would now block, possibly for seconds, until a memtable has been flushed.
    fn is_behind(&self) -> bool {
        false
    }

    /// Whether the disk hangs: a sync has been running for `HANG_TIMEOUT`. It may still succeed.
    fn is_hanging(&self) -> bool {
        false
    }

    /// How long syncs take now.
    fn sync_times(&self) -> SyncTimes {
        SyncTimes::default()
    }

    /// The error of the disk that keeps a check or a repair of the tables from ending. It names the file. Meanwhile,
    /// reads of some keys fail, and compactions wait.
    fn read_failure(&self) -> Option<Error> {
        None
    }

    /// Lets the next start salvage all damaged tables, for a caller that cannot start with them. It reports them in
    /// `lost_at_opening`.
    ///
    /// # Errors
    /// `Io`, `StorageFull`.
    fn salvage_at_next_start(&self) -> Result<()> {
        Ok(())
    }

    /// Lets a throttle pace flushes and compactions, as long as they keep up with the writes.
    fn set_throttle(&self, _throttle: Arc<Throttle>) {}

    /// Applies a batch atomically. On return it is visible and handed to the operating system, so it survives
    /// a crash of the process, unless it is [buffered](Batch::buffered). An empty batch is a barrier: its
    /// number follows every earlier batch.
    ///
    /// # Errors
    /// - `StorageFull`: nothing was applied. Reads and batches that free space still work.
    /// - `Io` after a failed write or fsync, `Overloaded` if flushes do not keep up.
    /// - `InvalidArgument` if a key or the batch exceeds its limits, `Closed`.
    fn apply(&self, batch: Batch) -> Result<Lsn>;

    /// Begins a table with keys of a range of user data. `None` if the engine has no tables, or cannot add another one now.
    fn table_writer(&self, _range: Bounds) -> Option<Box<dyn TableWriter>> {
        None
    }

    /// Whether nothing in a range would hide the value of a new table: neither a value nor a delete.
    ///
    /// # Errors
    /// The same as for `get`.
    fn is_unused(&self, range: &Bounds) -> Result<bool> {
        Ok(self.scan(&range.from, &range.to, 1, 0)?.items.is_empty())
    }

    /// Hands all [buffered](Batch::buffered) batches to the operating system.
    ///
    /// # Errors
    /// `Io`, `StorageFull`, `Closed`. The batches stay visible, and the next write tries them again.
    fn write_buffered(&self) -> Result<()>;

    /// Resolves once this batch and all earlier ones are durable, in either durability mode. Concurrent
    /// waiters share one fdatasync (group commit). The first poll is ready if the batch is already durable.
    ///
    /// # Errors
    /// `Io` after a failed fdatasync. No later batch is reported as durable then.
    fn synced(&self, lsn: Lsn) -> BoxFuture<'_, Result<()>>;

    /// The last durable batch.
    fn last_synced(&self) -> Lsn {
        self.stats().synced
    }

    /// The durability mode: when writes are acknowledged.
    fn durability(&self) -> Durability;

    /// The wait required before a write is acknowledged: `synced` in mode `sync`, none in `interval`.
    fn acknowledged(&self, lsn: Lsn) -> Option<BoxFuture<'_, Result<()>>> {
        match self.durability() {
            Durability::Sync => Some(self.synced(lsn)),
            Durability::Interval => None,
        }
    }

    /// Returns items with `from <= key < to` in key order. A page ends at `items_max` items, or once it holds
    /// `bytes_max` bytes, but has at least one item if there is one. A page is not a snapshot: each item is
    /// current when it is read.
    ///
    /// # Errors
    /// The same as for `get`.
    fn scan(&self, from: &[u8], to: &[u8], items_max: usize, bytes_max: usize) -> Result<ScanPage>;

    /// Like `scan`, but returns only the key of a value above `bytes_max`. For callers that hold pages of many
    /// ranges and may need few of their items.
    ///
    /// # Errors
    /// The same as for `get`.
    fn scan_small(
        &self,
        from: &[u8],
        to: &[u8],
        items_max: usize,
        bytes_max: usize,
    ) -> Result<SmallPage> {
        Ok(self
            .scan(from, to, items_max, bytes_max)?
            .without_values_above(bytes_max))
    }

    /// Takes a snapshot of the user data with `from <= key < to`. The caller prevents writes to this range during
    /// the call. The snapshot holds the entries that are in memory, and keeps the table files of the others.
    ///
    /// # Errors
    /// The same as for `get`.
    fn snapshot(&self, from: &[u8], to: &[u8]) -> Result<Snapshot> {
        Ok(Box::new(
            self.scan(from, to, usize::MAX, usize::MAX)?
                .items
                .into_iter()
                .map(Ok),
        ))
    }

    /// Takes a snapshot of these keys, and keeps their order. The caller prevents writes to them during the call. It
    /// does not read the disk: the snapshot holds the values that are in memory, and looks up each other one in turn.
    ///
    /// # Errors
    /// The same as for `get`.
    fn snapshot_keys(&self, keys: Vec<Bytes>) -> Result<KeysSnapshot> {
        let mut entries = Vec::with_capacity(keys.len());
        for key in keys {
            let value = self.get(&key)?;
            entries.push((key, value));
        }
        Ok(Box::new(entries.into_iter().map(Ok)))
    }

    /// Estimates the size of the tables with `from <= key < to`, without reading them. 0 for an engine in memory.
    fn estimate_bytes(&self, _from: &[u8], _to: &[u8]) -> u64 {
        0
    }

    /// Deletes all keys with `from <= key < to` by one small write. The engine removes them in the background, at
    /// a cost in proportion to the range. `apply` refuses puts there until then, so do not use a dropped range again.
    /// A read of the range that overlaps this call may return earlier values.
    ///
    /// # Errors
    /// The same as for `apply`.
    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<()>;

    /// Rewrites all tables in the background, one by one, which frees the space of overwritten values. Does not
    /// wait for it. The space of deleted keys is freed without this call.
    ///
    /// # Errors
    /// `Closed`.
    fn reclaim(&self) -> Result<()>;

    /// The most bytes of values that caches may keep without filling the disk or the memory, if they have `held` now.
    fn room_for_caches(&self, _held: u64) -> u64 {
        u64::MAX
    }

    /// The most bytes that caches may write from now on, so that the disk keeps room for flushes, compactions and other
    /// writes. Unlimited without a disk, where an eviction makes room at once.
    fn room_for_cache_writes(&self) -> u64 {
        u64::MAX
    }

    /// Returns current statistics.
    fn stats(&self) -> EngineStats;

    /// Flushes all memtables to disk and waits until they are durable.
    ///
    /// # Errors
    /// `StorageFull`, `Io`, `Closed`.
    fn flush(&self) -> Result<()>;

    /// How the previous run ended.
    fn opening(&self) -> Opening;

    /// Data found lost at startup. If there is any, `opening` reports that batches may be missing.
    fn lost_at_opening(&self) -> Vec<Lost> {
        Vec::new()
    }

    /// Resolves with the lost data once damage was found while running. Reads of lost keys fail with
    /// `Corruption` until `accept_damage` is called.
    fn damaged(&self) -> BoxFuture<'_, Vec<Lost>> {
        Box::pin(std::future::pending())
    }

    /// Continues without the data that `damaged` reported. Call it once the affected copies are durably
    /// marked as incomplete. Resolves when the damaged tables have been replaced, or when further damage prevents
    /// that. Then `damaged` reports them again.
    ///
    /// # Errors
    /// `Closed`, or the error that prevented the replacement.
    fn accept_damage(&self, _older: Older) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Confirms that the caller has dealt with the losses that `opening` reported, durably. Until then every
    /// later start reports them again, so a run that ends too early cannot hide them.
    ///
    /// # Errors
    /// `Io`, `Closed`.
    fn accept_opening(&self) -> Result<()>;

    /// Closes this engine, deletes everything, and returns an empty engine in its place. No other process can
    /// open the directory in between. Repeat it after an error; a later start also completes it.
    ///
    /// # Errors
    /// `Io`, `Closed`.
    fn erase(&self) -> Result<Arc<dyn Engine>>;

    /// Shuts down: syncs the log, joins the threads and records a clean shutdown. Later calls fail with
    /// `Closed`, except `close` itself, which is idempotent. Dropping an engine without closing it counts as
    /// a crash of the process.
    ///
    /// # Errors
    /// `Io`, `StorageFull`: acknowledged data is safe, but the next start counts as unclean.
    fn close(&self) -> Result<()>;
}
