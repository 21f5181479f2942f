//! A set of keys, stored as ranges that neither overlap nor touch. A lookup takes logarithmic time.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::key::Bounds;

/// Estimated memory of a range besides its keys.
const RANGE_BYTES: usize = 128;

/// A union of key ranges.
#[derive(Debug, Default)]
pub(super) struct Ranges {
    /// The end of each range by its start.
    ends: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

impl Ranges {
    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(super) fn into_bounds(self) -> Vec<Bounds> {
        self.ends
            .into_iter()
            .map(|(from, to)| Bounds { from, to })
            .collect()
    }

    /// Approximate memory use in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn last_up_to(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.ends
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()
    }

    /// The end of the range that contains a key.
    pub(super) fn end_of(&self, key: &[u8]) -> Option<&Bytes> {
        self.last_up_to(key)
            .map(|(_, to)| to)
            .filter(|to| key < *to)
    }

    /// Adds a range, and joins it with its neighbours.
    pub(super) fn add(&mut self, Bounds { mut from, mut to }: Bounds) {
        if from >= to {
            return;
        }
        while let Some((start, _)) = self.last_up_to(&to).filter(|(_, end)| **end >= from)
            && let Some(other) = self.take(&start.clone())
        {
            from = from.min(other.from);
            to = to.max(other.to);
        }
        self.bytes += RANGE_BYTES + from.len() + to.len();
        self.ends.insert(from, to);
    }

    /// Removes the range that contains a key.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Bounds> {
        let (from, _) = self.last_up_to(key).filter(|(_, to)| key < *to)?;
        let from = from.clone();
        let to = self.ends.remove(&from)?;
        self.bytes -= RANGE_BYTES + from.len() + to.len();
        Some(Bounds { from, to })
    }

    /// The ranges that overlap `from <= key < to`, which must not be empty.
    pub(super) fn within(&self, from: &[u8], to: &[u8]) -> Self {
        let before = self
            .ends
            .range::<[u8], _>((Bound::Unbounded, Bound::Excluded(to)))
            .rev();
        let mut found = Self::default();
        for (start, end) in before.take_while(|(_, end)| from < *end) {
            found.add(Bounds {
                from: start.clone(),
                to: end.clone(),
            });
        }
        found
    }
}
