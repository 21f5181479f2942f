//! The copies of partitions that this node holds. Each has a generation, which is part of its records' keys,
//! and an actor number, under which it mints versions. Both are stored before the copy's first record.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};

use super::store::Replica;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, CopyNumber, NodeNumber, PartitionId};
use ringkeep_base::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_storage::engine::{Batch, Engine};
use ringkeep_storage::key::{copy_bounds, meta_bounds, meta_key};

/// The role in which a node holds a partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CopyRole {
    /// An owner.
    Owner,
    /// A fallback for owners that are unavailable.
    Fallback,
}

impl CopyRole {
    /// The role of a node for a bucket's partition: owner, or fallback if the request is sloppy and the node
    /// is in the preference list.
    #[must_use]
    pub fn of(
        node: NodeNumber,
        topology: &Topology,
        partition: PartitionId,
        bucket: &BucketSettings,
        sloppy: bool,
    ) -> Option<Self> {
        if topology.owners(partition, bucket).contains(&node) {
            return Some(Self::Owner);
        }
        if sloppy
            && topology
                .replica_set(partition, bucket)
                .fallbacks()
                .contains(&node)
        {
            return Some(Self::Fallback);
        }
        None
    }
}

/// Identifies a copy by partition and role. A node can hold both copies of a partition: as an owner for one
/// bucket, and as a fallback for another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CopyId {
    /// The partition.
    pub partition: PartitionId,
    /// The role in which it is held.
    pub role: CopyRole,
}

impl CopyId {
    /// The fallback copy of a partition.
    #[must_use]
    pub fn fallback(partition: PartitionId) -> Self {
        Self {
            partition,
            role: CopyRole::Fallback,
        }
    }
}

impl From<PartitionId> for CopyId {
    /// The copy that an owner holds.
    fn from(partition: PartitionId) -> Self {
        Self {
            partition,
            role: CopyRole::Owner,
        }
    }
}

/// A copy's numbers, and whether it is recovering.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyState {
    /// The copy's first number, which is part of its records' keys.
    pub generation: CopyNumber,
    /// The number under which it mints versions. It is replaced whenever the copy may have lost writes.
    pub actor: CopyNumber,
    /// The copy may have lost writes. It counts in no read quorum until it was compared with enough other
    /// owners.
    pub recovering: bool,
}

impl Replica {
    /// The buckets that both this node and another own in a partition.
    #[must_use]
    pub fn shared_buckets(
        &self,
        topology: &Topology,
        partition: PartitionId,
        other: NodeNumber,
    ) -> BTreeSet<BucketId> {
        let mut by_replicas = BTreeMap::new();
        let both_own = |bucket| {
            let owners = topology.owners(partition, bucket);
            owners.contains(&self.number()) && owners.contains(&other)
        };
        let buckets = topology.buckets.iter();
        let shared = buckets.filter(|(_, settings)| {
            let kind = (settings.n_at(partition), &settings.n);
            *by_replicas
                .entry(kind)
                .or_insert_with(|| both_own(settings))
        });
        shared.map(|(bucket, _)| *bucket).collect()
    }
}

const NAME_PREFIX: &str = "copy/";
const VERSION: u8 = 1;
/// The size of a copy's entry: version, flags, generation and actor.
const ENTRY_BYTES: usize = 1 + 1 + 8 + 8;
const FLAG_RECOVERING: u8 = 1;
/// The copy is being dropped; the next start finishes that.
const FLAG_ENDING: u8 = 2;

/// A copy's entry in the engine.
pub(super) struct CopyEntry {
    pub(super) partition: PartitionId,
    pub(super) state: CopyState,
    pub(super) ending: bool,
}

#[derive(Default, Debug)]
struct Slot {
    /// Shared by the writers of records.
    held: RwLock<Option<CopyState>>,
    /// The same for lookups. Their caller may hold the slot while a change waits for it.
    shown: Mutex<Option<CopyState>>,
}

impl Slot {
    fn change(&self) -> Change<'_> {
        Change {
            held: self.held.write(),
            shown: self.shown.lock(),
        }
    }
}

struct Change<'a> {
    held: RwLockWriteGuard<'a, Option<CopyState>>,
    shown: MutexGuard<'a, Option<CopyState>>,
}

impl Change<'_> {
    fn set(&mut self, state: Option<CopyState>) {
        *self.held = state;
        *self.shown = state;
    }
}

/// The copies of a node, by partition.
#[derive(Debug)]
pub struct Copies {
    slots: Vec<Slot>,
    /// How often copies may have lost writes since the start.
    losses: AtomicU64,
}

impl Copies {
    /// Loads the copies from an engine, and finishes interrupted drops.
    ///
    /// # Errors
    /// `Corruption` for an invalid entry, and errors of the engine.
    pub fn load(engine: &dyn Engine, partitions: u32) -> Result<Self> {
        let slots = (0..partitions).map(|_| Slot::default()).collect();
        let copies = Self {
            slots,
            losses: AtomicU64::new(0),
        };
        for CopyEntry {
            partition,
            state,
            ending,
        } in entries(engine, NAME_PREFIX)?
        {
            if ending {
                end(engine, NAME_PREFIX, partition, &state)?;
                continue;
            }
            copies.slot(partition)?.change().set(Some(state));
        }
        Ok(copies)
    }

    fn slot(&self, partition: PartitionId) -> Result<&Slot> {
        self.slots
            .get(usize::from(partition.0))
            .ok_or_else(|| stray(partition, self.slots.len()))
    }

    /// Counts a possible loss of writes.
    pub fn note_loss(&self) {
        self.losses.fetch_add(1, Ordering::AcqRel);
    }

    /// How often copies may have lost writes since the start.
    #[must_use]
    pub fn losses(&self) -> u64 {
        self.losses.load(Ordering::Acquire)
    }

    /// The copy of a partition, if there is one.
    #[must_use]
    pub fn get(&self, partition: PartitionId) -> Option<CopyState> {
        self.slots
            .get(usize::from(partition.0))
            .and_then(|slot| *slot.shown.lock())
    }

    /// All copies, by partition.
    #[must_use]
    pub fn all(&self) -> Vec<(PartitionId, CopyState)> {
        (0..=u16::MAX)
            .zip(&self.slots)
            .filter_map(|(number, slot)| {
                slot.shown.lock().map(|state| (PartitionId(number), state))
            })
            .collect()
    }

    /// The copy of a partition; starts one if there is none. Writers that race agree by the slot's lock.
    pub(super) fn get_or_start(
        &self,
        partition: PartitionId,
        number: impl FnOnce() -> Result<CopyNumber, super::refusal::Refusal>,
        engine: &dyn Engine,
    ) -> Result<CopyState, super::refusal::Refusal> {
        if let Some(state) = self.get(partition) {
            return Ok(state);
        }
        let mut slot = self.slot(partition)?.change();
        if let Some(state) = *slot.held {
            return Ok(state);
        }
        let number = number()?;
        let state = CopyState {
            generation: number,
            actor: number,
            recovering: false,
        };
        // Stored before the copy's first record, so that no record has an unknown generation.
        store(engine, NAME_PREFIX, partition, &state, false)?;
        slot.set(Some(state));
        Ok(state)
    }

    /// Locks a copy for a write, so that it is not dropped meanwhile.
    pub(super) fn hold(
        &self,
        partition: PartitionId,
    ) -> Result<RwLockReadGuard<'_, Option<CopyState>>> {
        Ok(self.slot(partition)?.held.read())
    }

    /// Like `hold`, but returns `None` instead of waiting.
    pub(super) fn try_hold(
        &self,
        partition: PartitionId,
    ) -> Option<RwLockReadGuard<'_, Option<CopyState>>> {
        self.slot(partition).ok()?.held.try_read()
    }

    /// Drops a whole copy if `may_go` agrees. A later write starts a new copy with new numbers.
    pub(super) fn drop_copy(
        &self,
        partition: PartitionId,
        engine: &dyn Engine,
        may_go: impl FnOnce() -> bool,
    ) -> Result<()> {
        // Writers hold this lock shared: none is active now, and later ones find no copy.
        let mut slot = self.slot(partition)?.change();
        let Some(state) = *slot.held else {
            return Ok(());
        };
        if !may_go() {
            return Ok(());
        }
        end(engine, NAME_PREFIX, partition, &state)?;
        slot.set(None);
        Ok(())
    }

    /// Changes a copy's state in memory and in the engine, while no write is active. Returns false if there
    /// is no copy or nothing to change.
    ///
    /// # Errors
    /// Errors of the engine and of `change`. The state is then unchanged.
    pub(super) fn replace<E: From<Error>>(
        &self,
        partition: PartitionId,
        engine: &dyn Engine,
        change: impl FnOnce(CopyState) -> Result<Option<CopyState>, E>,
    ) -> Result<bool, E> {
        let mut slot = self.slot(partition)?.change();
        let Some(now) = *slot.held else {
            return Ok(false);
        };
        let Some(next) = change(now)? else {
            return Ok(false);
        };
        store(engine, NAME_PREFIX, partition, &next, false)?;
        slot.set(Some(next));
        Ok(true)
    }

    /// Sets a copy's state in memory and in the engine.
    ///
    /// # Errors
    /// Errors of the engine. The state is then unchanged.
    pub fn set(&self, partition: PartitionId, state: CopyState, engine: &dyn Engine) -> Result<()> {
        let Some(slot) = self.slots.get(usize::from(partition.0)) else {
            return Ok(());
        };
        let mut slot = slot.change();
        store(engine, NAME_PREFIX, partition, &state, false)?;
        slot.set(Some(state));
        Ok(())
    }
}

pub(super) fn stray(partition: PartitionId, partitions: usize) -> Error {
    Error::corrupt(format!(
        "a copy of partition {partition} among {partitions} partitions"
    ))
}

/// Reads all copy entries with a prefix.
pub(super) fn entries(engine: &dyn Engine, prefix: &str) -> Result<Vec<CopyEntry>> {
    let mut found = Vec::new();
    let bounds = meta_bounds(prefix);
    let mut from = bounds.from;
    loop {
        let page = engine.scan(&from, &bounds.to, 1_024, 1 << 20)?;
        for (key, value) in &page.items {
            found.push(decode(prefix, key, value)?);
        }
        match page.items.last() {
            Some((last, _)) if page.more => from = ringkeep_storage::key::after(last),
            _ => return Ok(found),
        }
    }
}

/// Stores a copy's entry. Only `end` sets `ending`, which marks the copy as being dropped.
pub(super) fn store(
    engine: &dyn Engine,
    prefix: &str,
    partition: PartitionId,
    state: &CopyState,
    ending: bool,
) -> Result<()> {
    let mut flags = 0;
    if state.recovering {
        flags |= FLAG_RECOVERING;
    }
    if ending {
        flags |= FLAG_ENDING;
    }
    let mut value = BytesMut::with_capacity(ENTRY_BYTES);
    value.put_u8(VERSION);
    value.put_u8(flags);
    value.put_u64(state.generation.0);
    value.put_u64(state.actor.0);
    let mut batch = Batch::new();
    batch.put(name(prefix, partition), value.freeze());
    engine.apply(batch).map(drop)
}

/// Deletes a copy's records, then its entry. The entry is marked as ending first: after a crash in between,
/// the node must not mint under an actor whose records are gone.
pub(super) fn end(
    engine: &dyn Engine,
    prefix: &str,
    partition: PartitionId,
    state: &CopyState,
) -> Result<()> {
    store(engine, prefix, partition, state, true)?;
    let bounds = copy_bounds(partition, state.generation);
    engine.drop_range(&bounds.from, &bounds.to)?;
    let mut batch = Batch::new();
    batch.delete(name(prefix, partition));
    engine.apply(batch).map(drop)
}

/// The engine key of a copy's entry.
pub(super) fn name(prefix: &str, partition: PartitionId) -> Bytes {
    meta_key(&format!("{prefix}{:05}", partition.0))
}

fn decode(prefix: &str, key: &Bytes, value: &Bytes) -> Result<CopyEntry> {
    let fault = || Error::corrupt(format!("the copy entry {key:?} is damaged"));
    // The key is the tag byte of `meta_key`, the prefix, and the number of the partition.
    let digits = key
        .get(1 + prefix.len()..)
        .and_then(|digits| std::str::from_utf8(digits).ok());
    let partition = digits
        .and_then(|digits| digits.parse().ok())
        .ok_or_else(fault)?;
    let bytes: &[u8; ENTRY_BYTES] = value.first_chunk().ok_or_else(fault)?;
    let [
        version,
        flags,
        g0,
        g1,
        g2,
        g3,
        g4,
        g5,
        g6,
        g7,
        a0,
        a1,
        a2,
        a3,
        a4,
        a5,
        a6,
        a7,
    ] = *bytes;
    if value.len() != ENTRY_BYTES
        || version != VERSION
        || flags & !(FLAG_RECOVERING | FLAG_ENDING) != 0
    {
        return Err(fault());
    }
    let state = CopyState {
        generation: CopyNumber(u64::from_be_bytes([g0, g1, g2, g3, g4, g5, g6, g7])),
        actor: CopyNumber(u64::from_be_bytes([a0, a1, a2, a3, a4, a5, a6, a7])),
        recovering: flags & FLAG_RECOVERING != 0,
    };
    Ok(CopyEntry {
        partition: PartitionId(partition),
        state,
        ending: flags & FLAG_ENDING != 0,
    })
}
