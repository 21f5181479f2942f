//! The keys that have changed since the archive has read a shard, in both kinds of bucket. They are only in memory,
//! within a budget. If that is spent, the caller forgets them, and the archive reads the whole shard.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The memory of an entry besides its key: its place in a tree whose nodes are half full, and an allocation.
const ENTRY_BYTES: usize = 80;

/// The memory that all [`DirtyKeys`] of an engine share.
#[derive(Debug)]
pub struct KeyBudget(AtomicUsize);

impl KeyBudget {
    /// Creates a budget of this size.
    #[must_use]
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self(AtomicUsize::new(bytes)))
    }

    /// The bytes that are free.
    #[must_use]
    pub fn left(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn take(&self, key: &[u8]) -> bool {
        let take = |left: usize| left.checked_sub(ENTRY_BYTES + key.len());
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
    }

    fn release(&self, key: &[u8]) {
        self.0.fetch_add(ENTRY_BYTES + key.len(), Ordering::Relaxed);
    }
}

/// Changed keys, each with the greatest mark of its changes, such as a version.
#[derive(Debug)]
pub struct DirtyKeys<M> {
    marks: BTreeMap<Box<[u8]>, M>,
    budget: Arc<KeyBudget>,
}

impl<M: Copy + Ord> DirtyKeys<M> {
    /// Begins without keys.
    #[must_use]
    pub fn new(budget: &Arc<KeyBudget>) -> Self {
        Self {
            marks: BTreeMap::new(),
            budget: Arc::clone(budget),
        }
    }

    /// The budget that pays for the keys.
    #[must_use]
    pub fn budget(&self) -> &Arc<KeyBudget> {
        &self.budget
    }

    /// Notes a change. Returns false if the budget has no room for the key.
    #[must_use]
    pub fn add(&mut self, key: &[u8], mark: M) -> bool {
        if let Some(known) = self.marks.get_mut(key) {
            *known = mark.max(*known);
            return true;
        }
        if !self.budget.take(key) {
            return false;
        }
        self.marks.insert(key.into(), mark);
        true
    }

    /// Adds other keys of the same budget.
    pub fn absorb(&mut self, mut other: Self) {
        for (key, mark) in std::mem::take(&mut other.marks) {
            if let Some(known) = self.marks.get_mut(&key) {
                *known = mark.max(*known);
                self.budget.release(&key);
            } else {
                self.marks.insert(key, mark);
            }
        }
    }

    /// Keeps only the keys whose marks pass a test.
    pub fn retain(&mut self, is_kept: impl Fn(M) -> bool) {
        self.marks.retain(|key, mark| {
            let stays = is_kept(*mark);
            if !stays {
                self.budget.release(key);
            }
            stays
        });
    }

    /// The mark of a key, if it has changed.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<M> {
        self.marks.get(key).copied()
    }

    /// The keys after a key, or all, in order.
    pub fn after(&self, key: Option<&[u8]>) -> impl Iterator<Item = (&[u8], M)> {
        let from = key.map_or(Bound::Unbounded, Bound::Excluded);
        let following = self.marks.range::<[u8], _>((from, Bound::Unbounded));
        following.map(|(key, mark)| (&**key, *mark))
    }

    /// Whether no key has changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }
}

impl<M> Drop for DirtyKeys<M> {
    fn drop(&mut self) {
        for key in self.marks.keys() {
            self.budget.release(key);
        }
    }
}
