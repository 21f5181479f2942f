//! Dropped key ranges (range tombstones). Keys in them can be neither read nor put. In the background, the engine
//! deletes the tables that lie within a range, then its other keys one by one, and forgets it. So a drop costs in
//! proportion to its range, and leaves nothing that later requests have to search.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::compaction::Compaction;
use super::compaction::Exceptions;
use super::frame::{decode_range, encode_range};
use super::ranges::Ranges;
use super::shared::Shared;
use super::view::{View, overlapping};
use crate::engine::{Batch, KEY_BYTES_MAX, Lsn};
use crate::key::{Bounds, ENGINE, after, own_bounds, prefix_bounds};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::RwLock;

/// Prefix of the engine keys that store dropped ranges.
const PREFIX: [u8; 2] = [ENGINE, b'd'];
/// Entries of a dropped range that are read in one step.
const STEP_ENTRIES: usize = 1_024;

/// A dropped range.
#[derive(Clone, Debug)]
struct Drop {
    bounds: Bounds,
    /// The batch that dropped it.
    lsn: Lsn,
    /// The keys before this one are deleted.
    next: Bytes,
}

/// All dropped ranges of an engine.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    state: RwLock<State>,
    /// Whether there are any ranges. In the usual case a lookup then costs one atomic load.
    any: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// By their start and end. They may overlap.
    drops: BTreeMap<(Bytes, Bytes), Drop>,
    union: Ranges,
}

fn name(bounds: &Bounds) -> (Bytes, Bytes) {
    (bounds.from.clone(), bounds.to.clone())
}

impl Dropped {
    /// Encodes a range as an engine key.
    pub(super) fn key(bounds: &Bounds) -> Bytes {
        Bytes::from([&PREFIX[..], &encode_range(&bounds.from, &bounds.to)].concat())
    }

    /// Decodes the range from an engine key.
    pub(super) fn of_key(key: &[u8]) -> Option<Bounds> {
        let (from, to) = decode_range(key.strip_prefix(&PREFIX)?)?;
        Some(Bounds {
            from: Bytes::copy_from_slice(from),
            to: Bytes::copy_from_slice(to),
        })
    }

    /// Bounds of all engine keys that store dropped ranges.
    pub(super) fn keys() -> Bounds {
        let bounds = prefix_bounds(&PREFIX);
        debug_assert!(
            bounds.from < bounds.to,
            "the prefix does not end with 0xFF, so it has an upper bound"
        );
        bounds
    }

    pub(super) fn add(&self, bounds: Bounds, lsn: Lsn) {
        let mut state = self.state.write();
        state.union.add(bounds.clone());
        state.drops.insert(
            name(&bounds),
            Drop {
                next: bounds.from.clone(),
                bounds,
                lsn,
            },
        );
        self.any.store(true, Ordering::Release);
    }

    pub(super) fn forget(&self, bounds: &Bounds) {
        let State { drops, union } = &mut *self.state.write();
        if drops.remove(&name(bounds)).is_some()
            && let Some(joined) = union.take(&bounds.from)
        {
            let others = drops.range((joined.from, Bytes::new())..(joined.to, Bytes::new()));
            for (_, other) in others {
                union.add(other.bounds.clone());
            }
        }
        self.any.store(!drops.is_empty(), Ordering::Release);
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.any.load(Ordering::Acquire)
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        !self.is_empty() && self.state.read().union.end_of(key).is_some()
    }

    /// The dropped ranges that overlap `from <= key < to`.
    pub(super) fn within(&self, from: &[u8], to: &[u8]) -> Ranges {
        if self.is_empty() {
            Ranges::default()
        } else {
            self.state.read().union.within(from, to)
        }
    }

    /// All dropped ranges.
    pub(super) fn list(&self) -> Vec<Bounds> {
        self.state
            .read()
            .drops
            .values()
            .map(|drop| drop.bounds.clone())
            .collect()
    }

    /// Records how far a range is deleted. Returns false if it was dropped again meanwhile.
    fn advance(&self, drop: &Drop, next: Bytes) -> bool {
        let mut state = self.state.write();
        match state.drops.get_mut(&name(&drop.bounds)) {
            Some(known) if known.lsn == drop.lsn => {
                known.next = next;
                true
            }
            _ => false,
        }
    }
}

impl Shared {
    pub(super) fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<()> {
        if from >= to {
            return Ok(());
        }
        // Both bounds, a prefix and a length must fit into the key of the marker.
        if from.len() + to.len() + 8 > KEY_BYTES_MAX
            || *to > [ENGINE][..]
            || from < &own_bounds().to[..]
        {
            return Err(Error::invalid(
                "the range to drop is not within the data, or its bounds are too long",
            ));
        }
        // A drop waits for flushes as any write does, unless the disk is full: they then need the space that it frees.
        if !self.log.reserve.is_spent() {
            self.admit()?;
        }
        self.mark_dropped(&Bounds {
            from: Bytes::copy_from_slice(from),
            to: Bytes::copy_from_slice(to),
        })
    }

    /// Stores the marker of a dropped range.
    pub(super) fn mark_dropped(&self, bounds: &Bounds) -> Result<()> {
        let mut batch = Batch::new();
        batch.put(Dropped::key(bounds), Bytes::new());
        {
            let stack = self.stack.write();
            self.check_open()?;
            let (lsn, _) = self.log.append(&batch)?;
            stack.active.lock(&batch).insert(lsn, &batch);
            // First hide the range: removing a tombstone uncovers the value in the tables.
            self.dropped.add(bounds.clone(), lsn);
            self.ingests.drop_range(bounds);
            stack.active.remove_range(&bounds.from, &bounds.to);
        }
        self.request_merge();
        Ok(())
    }

    /// Runs a step of compaction, which leaves out the values of dropped ranges. Under a steady load of writes,
    /// `clear_dropped` may never get its turn.
    pub(super) fn compact(
        &self,
        view: &View,
        step: &Compaction,
        go_on: &mut dyn FnMut() -> bool,
    ) -> Result<()> {
        let dropped = self.dropped.within(&[], &[ENGINE]);
        if !dropped.is_empty() {
            // A power failure must not undo a drop whose values this step leaves out.
            self.sync_log()?;
        }
        let awaited = self.ingests.ranges();
        self.tables
            .compact(view, step, &Exceptions { dropped, awaited }, go_on)
    }

    /// Deletes a part of a dropped range. Returns false if there is nothing to do for now.
    pub(super) fn clear_dropped(&self) -> Result<bool> {
        let Some(drop) = self.dropped.state.read().drops.values().next().cloned() else {
            return Ok(false);
        };
        let Bounds { from, to } = &drop.bounds;
        let view = self.tables.view();
        let tables = view.all.iter().flat_map(|run| overlapping(run, from, to));
        let within = tables.filter(|table| from <= table.first() && table.last() < to);
        let is_at_start = drop.next == from;
        let ids: Vec<u64> = if is_at_start {
            within.map(|table| table.id()).collect()
        } else {
            Vec::new()
        };
        if !ids.is_empty() {
            // The drop must be on disk before its tables go. Otherwise a part of the range would reappear after a
            // crash.
            self.sync_log()?;
            self.tables.remove(&ids)?;
            return Ok(true);
        }
        if self.is_behind() && !self.log.reserve.is_spent() {
            // The next flush may be waiting for this thread.
            return Ok(false);
        }
        let mut entries = self.entries(&drop.next, to, STEP_ENTRIES)?;
        let mut batch = Batch::new();
        let mut last = None;
        for read in 0..STEP_ENTRIES {
            last = entries.next_start(read, STEP_ENTRIES - read)?;
            match &last {
                // A slice would keep its block in memory. Deleted keys get a new tombstone, too: a replay of the
                // drop removes those that are only in the log.
                Some((key, _)) => batch.delete(Bytes::copy_from_slice(key)),
                None => break,
            }
        }
        if !batch.is_empty() {
            self.apply(&batch)?;
        }
        match last {
            Some((key, _)) if after(&key) < to => {
                self.dropped.advance(&drop, after(&key));
            }
            _ => self.forget_dropped(&drop)?,
        }
        Ok(true)
    }

    fn forget_dropped(&self, drop: &Drop) -> Result<()> {
        let mut batch = Batch::new();
        batch.delete(Dropped::key(&drop.bounds));
        let stack = self.stack.write();
        self.check_open()?;
        // This advances nothing. It only checks that the range was not dropped again.
        if self.dropped.advance(drop, drop.next.clone()) {
            let (lsn, _) = self.log.append(&batch)?;
            stack.active.lock(&batch).insert(lsn, &batch);
            self.dropped.forget(&drop.bounds);
        }
        Ok(())
    }
}
