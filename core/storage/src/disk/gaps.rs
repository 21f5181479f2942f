//! Key ranges in which a scan has found many tombstones and no value. Later scans jump over them, so the head of a
//! queue costs the same however many keys were deleted before it. A put splits its gap before it is visible.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ringkeep_base::sync::RwLock;

use super::ranges::Ranges;
use crate::engine::Batch;
use crate::key::{Bounds, after};

/// The memory for gaps, enough for thousands, and as much for their tails. If they need more, all are forgotten.
const BYTES_MAX: usize = 512 << 10;

/// The known gaps of an engine.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    state: RwLock<State>,
    /// Whether there are gaps or watches. Without them, a write costs one atomic load.
    any: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// Each ends with a tombstone.
    gaps: Ranges,
    /// The ranges without any entry that follow gaps. They save a seek. A put only shortens its tail, because each
    /// new key of a queue would split it.
    tails: Ranges,
    /// The ranges in which scans look for a gap. Each ends at the first key that was put since.
    watched: BTreeMap<u64, Bounds>,
}

/// A range in which a scan looks for a gap.
pub(super) struct Watch<'a> {
    gaps: &'a Gaps,
    id: u64,
}

impl Gaps {
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.write();
        let changed = change(&mut state);
        if state.gaps.bytes() > BYTES_MAX {
            state.gaps = Ranges::default();
        }
        if state.tails.bytes() > BYTES_MAX || state.gaps.is_empty() {
            state.tails = Ranges::default();
        }
        self.any.store(
            !state.gaps.is_empty() || !state.watched.is_empty(),
            Ordering::Release,
        );
        changed
    }

    /// The end of the gap that contains a key.
    pub(super) fn end_of(&self, key: &[u8]) -> Option<Bytes> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        self.state.read().gaps.end_of(key).cloned()
    }

    /// Like `end_of`, but also passes the gap's tail.
    pub(super) fn skip(&self, key: &[u8]) -> Option<Bytes> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        let state = self.state.read();
        let end = state.gaps.end_of(key)?;
        Some(state.tails.end_of(end).unwrap_or(end).clone())
    }

    /// Removes the keys that a batch puts. The writer holds their locks in the memtable, and inserts them next.
    pub(super) fn fill(&self, batch: &Batch) {
        if !self.any.load(Ordering::Acquire) {
            return;
        }
        let keys = || {
            batch
                .operations()
                .filter(|operation| operation.value.is_some())
                .map(|put| put.key)
        };
        let is_affected = |state: &State| {
            keys().any(|key| {
                state.gaps.end_of(key).is_some()
                    || state.tails.end_of(key).is_some()
                    || state.watched.values().any(|range| range.contains(key))
            })
        };
        if !is_affected(&self.state.read()) {
            return;
        }
        self.change(|state| {
            for key in keys() {
                for range in state
                    .watched
                    .values_mut()
                    .filter(|range| range.contains(key))
                {
                    range.to = Bytes::copy_from_slice(key);
                }
                if let Some(Bounds { from, .. }) = state.tails.take(key) {
                    state.tails.add(Bounds {
                        from,
                        to: Bytes::copy_from_slice(key),
                    });
                }
                if let Some(Bounds { from, to }) = state.gaps.take(key) {
                    state.gaps.add(Bounds {
                        from,
                        to: Bytes::copy_from_slice(key),
                    });
                    state.gaps.add(Bounds {
                        from: after(key),
                        to,
                    });
                }
            }
        });
    }

    /// Starts to note the puts in a range. The caller must wait for the writers that are past `fill`, then read.
    pub(super) fn watch(&self, from: &[u8], to: &[u8]) -> Watch<'_> {
        let range = Bounds {
            from: Bytes::copy_from_slice(from),
            to: Bytes::copy_from_slice(to),
        };
        self.change(|state| {
            let id = state.watched.last_key_value().map_or(0, |(id, _)| id + 1);
            state.watched.insert(id, range);
            Watch { gaps: self, id }
        })
    }

    /// Forgets all gaps, because values may have appeared without a put.
    pub(super) fn clear(&self) {
        self.change(|state| {
            state.gaps = Ranges::default();
            for range in state.watched.values_mut() {
                range.to = range.from.clone();
            }
        });
    }
}

impl Watch<'_> {
    /// Records that the range had only tombstones before `end`, and no entry from there to `next`.
    pub(super) fn found_gap(self, end: Bytes, next: &[u8]) {
        self.gaps.change(|state| {
            if let Some(Bounds { from, to }) = state.watched.get(&self.id).cloned() {
                state.gaps.add(Bounds {
                    from,
                    to: to.clone().min(end.clone()),
                });
                state.tails.add(Bounds {
                    from: end,
                    to: to.min(Bytes::copy_from_slice(next)),
                });
            }
        });
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.gaps.change(|state| state.watched.remove(&self.id));
    }
}
