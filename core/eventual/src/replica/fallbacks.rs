//! Fallback copies: writes kept for owners that are unavailable (sloppy quorum). Each copy is separate from
//! this node's own copies and has its own numbers. It is dropped as a whole once the owners have its data. A
//! new copy never shares records or numbers with an earlier one.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use super::copies::{CopyEntry, CopyState, end, entries, store, stray};
use super::refusal::Refusal;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{CopyNumber, NodeNumber, PartitionId};
use ringkeep_base::sync::{Mutex, RwLock, RwLockReadGuard};
use ringkeep_storage::engine::Engine;
use ringkeep_storage::key::{Bounds, after, copy_bounds};

const NAME_PREFIX: &str = "fallback/";

/// The fallback copies of a node, by partition.
#[derive(Debug)]
pub struct Fallbacks {
    slots: Vec<RwLock<Option<Held>>>,
    bytes: AtomicU64,
    bytes_max: u64,
    drained: AtomicU64,
    started: Notify,
}

/// A fallback copy locked for a write, so that it is not dropped meanwhile.
pub(super) struct Writing<'a>(RwLockReadGuard<'a, Option<Held>>);

impl<'a> Writing<'a> {
    fn of(slot: RwLockReadGuard<'a, Option<Held>>) -> Option<Self> {
        slot.is_some().then_some(Self(slot))
    }
}

impl std::ops::Deref for Writing<'_> {
    type Target = Held;

    fn deref(&self) -> &Held {
        self.0
            .as_ref()
            .unwrap_or_else(|| unreachable!("the slot had a copy when it was locked"))
    }
}

/// One fallback copy.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) state: CopyState,
    writes: AtomicU64,
    bytes: AtomicU64,
    /// The owners that lacked some of the data, and the write count at that time. `None` if unknown.
    lacking: Mutex<Option<(u64, BTreeSet<NodeNumber>)>>,
    /// A drop has begun, and may be marked on disk: new writes could be deleted by the next start.
    ending: bool,
}

impl Held {
    /// Calls `read` with the owners that lack some of the current data, if they are known.
    fn with_lacking<T>(&self, read: impl FnOnce(Option<&BTreeSet<NodeNumber>>) -> T) -> T {
        let lacking = self.lacking.lock();
        let writes = self.writes.load(Ordering::Acquire);
        read(
            lacking
                .as_ref()
                .filter(|(at, _)| *at == writes)
                .map(|(_, owners)| owners),
        )
    }

    fn new(state: CopyState, bytes: u64) -> Self {
        let writes = AtomicU64::new(0);
        let bytes = AtomicU64::new(bytes);
        Self {
            state,
            writes,
            bytes,
            lacking: Mutex::new(None),
            ending: false,
        }
    }
}

/// The owners known to lack some data of the copy in a slot.
fn lacking_in(slot: &RwLock<Option<Held>>) -> Vec<NodeNumber> {
    let owners =
        |owners: Option<&BTreeSet<NodeNumber>>| owners.into_iter().flatten().copied().collect();
    slot.read()
        .as_ref()
        .map(|held| held.with_lacking(owners))
        .unwrap_or_default()
}

/// A version of a fallback copy: its generation and how often it was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FallbackMark {
    /// The copy's first number.
    pub generation: CopyNumber,
    /// Writes since this node started.
    pub writes: u64,
}

impl Fallbacks {
    /// Loads the copies from an engine, measures them, and finishes interrupted drops.
    ///
    /// # Errors
    /// `Corruption` for an invalid entry, and errors of the engine.
    pub fn load(engine: &dyn Engine, partitions: u32, bytes_max: u64) -> Result<Self> {
        let fallbacks = Self {
            slots: (0..partitions).map(|_| RwLock::new(None)).collect(),
            bytes: AtomicU64::new(0),
            bytes_max,
            drained: AtomicU64::new(0),
            started: Notify::new(),
        };
        for CopyEntry {
            partition,
            state,
            ending,
        } in entries(engine, NAME_PREFIX)?
        {
            let slot = fallbacks.slot(partition)?;
            if ending {
                end(engine, NAME_PREFIX, partition, &state)?;
                continue;
            }
            // Fallback copies count in no strict quorum, so damage here must not stop the node.
            let bytes = measure(engine, &copy_bounds(partition, state.generation)).unwrap_or_else(|error| {
                tracing::error!(%partition, reason = error.message(), "a fallback copy cannot be measured");
                0
            });
            fallbacks.bytes.fetch_add(bytes, Ordering::AcqRel);
            *slot.write() = Some(Held::new(state, bytes));
        }
        Ok(fallbacks)
    }

    /// The fallback copy of a partition, if there is one.
    #[must_use]
    pub fn get(&self, partition: PartitionId) -> Option<CopyState> {
        self.slots
            .get(usize::from(partition.0))
            .and_then(|slot| slot.read().as_ref().map(|held| held.state))
    }

    /// All fallback copies, by partition.
    #[must_use]
    pub fn all(&self) -> Vec<(PartitionId, CopyState)> {
        (0..=u16::MAX)
            .zip(&self.slots)
            .filter_map(|(number, slot)| {
                slot.read()
                    .as_ref()
                    .map(|held| (PartitionId(number), held.state))
            })
            .collect()
    }

    /// Bytes of keys and records in all fallback copies.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    /// Copies dropped since this node started.
    #[must_use]
    pub fn drained(&self) -> u64 {
        self.drained.load(Ordering::Relaxed)
    }

    /// The current version of a copy. Every later write changes it.
    #[must_use]
    pub fn mark(&self, partition: PartitionId) -> Option<FallbackMark> {
        let slot = self.slots.get(usize::from(partition.0))?.read();
        slot.as_ref().map(|held| FallbackMark {
            generation: held.state.generation,
            writes: held.writes.load(Ordering::Acquire),
        })
    }

    /// Records which owners lack some of the data that a copy held at a mark.
    pub fn note_lacking(
        &self,
        partition: PartitionId,
        mark: FallbackMark,
        owners: BTreeSet<NodeNumber>,
    ) {
        let Some(slot) = self.slots.get(usize::from(partition.0)) else {
            return;
        };
        let slot = slot.read();
        if let Some(held) = slot
            .as_ref()
            .filter(|held| held.state.generation == mark.generation)
        {
            *held.lacking.lock() = Some((mark.writes, owners));
        }
    }

    /// Pending handovers: one per copy and owner that lacks it. A copy counts once while its owners are
    /// unknown.
    #[must_use]
    pub fn pending(&self) -> u64 {
        let count = |owners: Option<&BTreeSet<_>>| owners.map_or(1, |owners| owners.len().max(1));
        self.slots
            .iter()
            .filter_map(|slot| Some(slot.read().as_ref()?.with_lacking(count) as u64))
            .sum()
    }

    /// How many copies each owner is known to lack.
    #[must_use]
    pub fn pending_by_owner(&self) -> BTreeMap<NodeNumber, u64> {
        let mut pending = BTreeMap::new();
        for owner in self.slots.iter().flat_map(lacking_in) {
            *pending.entry(owner).or_default() += 1;
        }
        pending
    }

    /// The owners known to lack some of a copy's data.
    #[must_use]
    pub fn lacking(&self, partition: PartitionId) -> Vec<NodeNumber> {
        let slot = self.slots.get(usize::from(partition.0));
        slot.map(lacking_in).unwrap_or_default()
    }

    /// Waits until a fallback copy is started.
    pub async fn started(&self) {
        self.started.notified().await;
    }

    /// Locks a copy for a write; starts one if there is none.
    pub(super) fn write(
        &self,
        partition: PartitionId,
        number: impl Fn() -> Result<CopyNumber, Refusal>,
        engine: &dyn Engine,
    ) -> Result<Writing<'_>, Refusal> {
        let slot = self.slot(partition)?;
        loop {
            if let Some(held) = Writing::of(slot.read()) {
                if held.ending {
                    let text =
                        format!("the fallback copy of partition {partition} is being dropped");
                    return Err(Error::new(ErrorKind::Overloaded, text).into());
                }
                return Ok(held);
            }
            let mut slot = slot.write();
            if slot.is_none() {
                let number = number()?;
                let state = CopyState {
                    generation: number,
                    actor: number,
                    recovering: false,
                };
                // Stored before the copy's first record, so that no record has an unknown generation.
                store(engine, NAME_PREFIX, partition, &state, false)?;
                *slot = Some(Held::new(state, 0));
                self.started.notify_one();
            }
        }
    }

    /// Reserves space for a record, or refuses it with `StorageFull`.
    pub(super) fn reserve(&self, held: &Held, bytes: u64) -> Result<()> {
        let before = self.bytes.fetch_add(bytes, Ordering::AcqRel);
        if before.saturating_add(bytes) > self.bytes_max {
            self.bytes.fetch_sub(bytes, Ordering::AcqRel);
            let text = format!(
                "this node stores {before} bytes for unavailable owners, and its limit of {} \
                    allows no more: start those owners",
                self.bytes_max
            );
            return Err(Error::new(ErrorKind::StorageFull, text));
        }
        held.bytes.fetch_add(bytes, Ordering::AcqRel);
        Ok(())
    }

    /// Releases space after a record was replaced or could not be stored.
    pub(super) fn release(&self, held: &Held, bytes: u64) {
        // A copy that could not be measured counts as empty.
        let reduce = |counted: u64| Some(counted.saturating_sub(bytes));
        let (Ok(counted) | Err(counted)) =
            held.bytes
                .try_update(Ordering::AcqRel, Ordering::Acquire, reduce);
        self.bytes.fetch_sub(bytes.min(counted), Ordering::AcqRel);
    }

    /// Counts a write. Call this after the write is applied: otherwise a drain could see the new mark but not
    /// the record.
    pub(super) fn written(held: &Held) {
        held.writes.fetch_add(1, Ordering::AcqRel);
    }

    /// Gives a copy a new actor number.
    pub(super) fn renew(
        &self,
        partition: PartitionId,
        actor: CopyNumber,
        engine: &dyn Engine,
    ) -> Result<()> {
        let mut slot = self.slot(partition)?.write();
        if let Some(held) = slot.as_mut() {
            let state = CopyState {
                actor,
                ..held.state
            };
            store(engine, NAME_PREFIX, partition, &state, held.ending)?;
            held.state = state;
        }
        Ok(())
    }

    /// Drops a whole copy, unless it was written since the mark. Returns whether it is gone.
    ///
    /// # Errors
    /// Errors of the engine. The next try or start drops the copy.
    pub fn drop_unless_written(
        &self,
        partition: PartitionId,
        mark: FallbackMark,
        engine: &dyn Engine,
    ) -> Result<bool> {
        // Writers hold this lock shared: none is active now, and later ones find no copy.
        let mut slot = self.slot(partition)?.write();
        let Some(held) = slot.as_mut() else {
            return Ok(true);
        };
        let writes = held.writes.load(Ordering::Acquire);
        if !held.ending
            && (FallbackMark {
                generation: held.state.generation,
                writes,
            }) != mark
        {
            return Ok(false);
        }
        held.ending = true;
        end(engine, NAME_PREFIX, partition, &held.state)?;
        self.bytes
            .fetch_sub(held.bytes.load(Ordering::Acquire), Ordering::AcqRel);
        self.drained.fetch_add(1, Ordering::Relaxed);
        *slot = None;
        Ok(true)
    }

    /// Deletes part of a copy that is no longer written to, and releases its space.
    pub(super) fn drop_part(
        &self,
        partition: PartitionId,
        generation: CopyNumber,
        part: &Bounds,
        engine: &dyn Engine,
    ) -> Result<()> {
        let bytes = measure(engine, part)?;
        // Locked, so that a drop of the whole copy cannot release the same space again.
        let mut slot = self.slot(partition)?.write();
        let Some(held) = slot
            .as_mut()
            .filter(|held| held.state.generation == generation)
        else {
            return Ok(());
        };
        engine.drop_range(&part.from, &part.to)?;
        self.release(held, bytes);
        Ok(())
    }

    fn slot(&self, partition: PartitionId) -> Result<&RwLock<Option<Held>>> {
        self.slots
            .get(usize::from(partition.0))
            .ok_or_else(|| stray(partition, self.slots.len()))
    }
}

/// Bytes of keys and records in a range.
fn measure(engine: &dyn Engine, bounds: &Bounds) -> Result<u64> {
    let mut from = bounds.from.clone();
    let mut bytes = 0;
    loop {
        let page = engine.scan(&from, &bounds.to, 1_024, 1 << 20)?;
        bytes += page
            .items
            .iter()
            .map(|(key, record)| size(key, record))
            .sum::<u64>();
        match page.items.last() {
            Some((last, _)) if page.more => from = after(last),
            _ => return Ok(bytes),
        }
    }
}

/// Bytes that a record counts for.
pub(super) fn size(key: &[u8], record: &[u8]) -> u64 {
    (key.len() + record.len()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::BucketId;
    use ringkeep_base::settings::Durability;
    use ringkeep_storage::engine::Batch;
    use ringkeep_storage::key::data_key;
    use ringkeep_storage::{MemoryDisk, MemoryEngine};

    const PARTITION: PartitionId = PartitionId(3);

    fn engine(disk: &MemoryDisk) -> MemoryEngine {
        MemoryEngine::open(disk, Durability::Sync).unwrap()
    }

    fn load(engine: &MemoryEngine) -> Fallbacks {
        Fallbacks::load(engine, 8, 1_000).unwrap()
    }

    /// Writes a ten-byte record under a one-byte key.
    fn write(fallbacks: &Fallbacks, engine: &MemoryEngine, number: u64) {
        let held = fallbacks
            .write(PARTITION, || Ok(CopyNumber(number)), engine)
            .unwrap();
        let key = data_key(PARTITION, held.state.generation, BucketId(0), b"k");
        fallbacks.reserve(&held, size(&key, &[0; 10])).unwrap();
        let mut batch = Batch::new();
        batch.put(key, bytes::Bytes::from_static(&[0; 10]));
        engine.apply(batch).unwrap();
        Fallbacks::written(&held);
    }

    #[test]
    fn releasing_more_than_was_counted_leaves_room_for_writes() {
        let engine = engine(&MemoryDisk::new());
        let fallbacks = load(&engine);
        write(&fallbacks, &engine, 7);
        let held = fallbacks
            .write(PARTITION, || Ok(CopyNumber(7)), &engine)
            .unwrap();
        fallbacks.release(&held, 900);
        fallbacks.reserve(&held, 1_000).unwrap();
    }

    #[test]
    fn a_copy_that_was_written_since_its_mark_is_not_dropped() {
        let engine = engine(&MemoryDisk::new());
        let fallbacks = load(&engine);
        write(&fallbacks, &engine, 7);
        let before = fallbacks.mark(PARTITION).unwrap();
        write(&fallbacks, &engine, 8);
        assert!(
            !fallbacks
                .drop_unless_written(PARTITION, before, &engine)
                .unwrap()
        );
        let now = fallbacks.mark(PARTITION).unwrap();
        assert!(
            fallbacks
                .drop_unless_written(PARTITION, now, &engine)
                .unwrap()
        );
        assert_eq!((fallbacks.get(PARTITION), fallbacks.drained()), (None, 1));
        assert_eq!(engine.scan(&[0], &[2], 9, 9_999).unwrap().items.len(), 0);
        // The next copy has new numbers, and the old mark does not apply to it.
        write(&fallbacks, &engine, 9);
        assert_eq!(fallbacks.get(PARTITION).unwrap().actor, CopyNumber(9));
        assert!(
            !fallbacks
                .drop_unless_written(PARTITION, now, &engine)
                .unwrap()
        );
    }

    #[test]
    fn a_copy_is_pending_for_owners_that_the_last_drain_found_lacking() {
        let engine = engine(&MemoryDisk::new());
        let fallbacks = load(&engine);
        assert_eq!(fallbacks.pending(), 0);
        write(&fallbacks, &engine, 7);
        assert_eq!(
            (fallbacks.pending(), fallbacks.pending_by_owner()),
            (1, BTreeMap::new())
        );
        let mark = fallbacks.mark(PARTITION).unwrap();
        fallbacks.note_lacking(PARTITION, mark, [1, 2].map(NodeNumber).into());
        assert_eq!(
            (fallbacks.pending(), fallbacks.pending_by_owner()),
            (2, [1, 2].map(|owner| (NodeNumber(owner), 1)).into())
        );
        write(&fallbacks, &engine, 8);
        assert_eq!(
            (fallbacks.pending(), fallbacks.pending_by_owner()),
            (1, BTreeMap::new())
        );
        // The result of an earlier copy's drain does not apply to this one.
        let mark = FallbackMark {
            generation: CopyNumber(1),
            ..fallbacks.mark(PARTITION).unwrap()
        };
        fallbacks.note_lacking(PARTITION, mark, [1, 2].map(NodeNumber).into());
        assert_eq!(fallbacks.pending(), 1);
    }

    #[test]
    fn a_restart_loads_fallbacks_and_finishes_interrupted_deletions() {
        let disk = MemoryDisk::new();
        let first = engine(&disk);
        let fallbacks = load(&first);
        write(&fallbacks, &first, 7);
        let again = load(&first);
        assert_eq!(
            (again.all(), again.bytes()),
            (fallbacks.all(), fallbacks.bytes())
        );
        let state = again.get(PARTITION).unwrap();
        store(&first, NAME_PREFIX, PARTITION, &state, true).unwrap();
        let ended = load(&first);
        assert_eq!((ended.all().len(), ended.bytes()), (0, 0));
        assert_eq!(first.scan(&[0], &[2], 9, 9_999).unwrap().items.len(), 0);
    }

    #[test]
    fn a_record_that_would_not_fit_is_refused_and_takes_no_room() {
        let engine = engine(&MemoryDisk::new());
        let fallbacks = load(&engine);
        let held = fallbacks
            .write(PARTITION, || Ok(CopyNumber(7)), &engine)
            .unwrap();
        fallbacks.reserve(&held, 600).unwrap();
        let full = fallbacks.reserve(&held, 401).unwrap_err();
        assert_eq!(
            (full.kind(), fallbacks.bytes()),
            (ErrorKind::StorageFull, 600)
        );
        fallbacks.release(&held, 600);
        fallbacks.reserve(&held, 1_000).unwrap();
    }
}
