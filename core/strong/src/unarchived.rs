//! The keys of the batches that have left a replica's backlog before they were archived. Every replica keeps them, so
//! that any later leader can tell what the archive lacks. They are only in memory: a replica that has forgotten them
//! says so, and its shard is read as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringkeep_base::ids::Time;
use ringkeep_ring::shard::Position;
use ringkeep_wire::strong::BatchInfo;

/// The memory of an entry besides its key: its place in a tree whose nodes are half full, and an allocation.
const ENTRY_BYTES: usize = 80;
/// The most terms that a list covers.
const TERMS_MAX: usize = 256;

/// The bytes that all lists of a node may still take.
#[derive(Debug)]
pub(crate) struct ListMemory(AtomicUsize);

impl ListMemory {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self(AtomicUsize::new(bytes)))
    }

    fn take(&self, bytes: usize) -> bool {
        let take = |left: usize| left.checked_sub(bytes);
        self.0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
    }

    fn give_back(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(crate) fn left(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// The list of one replica. It ends where the backlog begins.
#[derive(Debug, Default)]
pub(crate) struct UnarchivedKeys {
    /// `None` if the shard is not archived. The list then stays empty.
    memory: Option<Arc<ListMemory>>,
    /// The version of the archive's mark, as far as this node knows.
    archived: Time,
    /// The list has the keys of all batches with a greater version.
    after: Time,
    /// The last position of each term from `after` on, oldest first. Empty until a batch leaves the backlog.
    ends: Vec<Position>,
    /// Each key with the version of its last change.
    versions: BTreeMap<Box<[u8]>, Time>,
    /// The bytes that were taken from `memory`.
    bytes: usize,
}

impl UnarchivedKeys {
    /// Begins to list keys in this memory, or ends that.
    pub(crate) fn set_memory(&mut self, memory: Option<&Arc<ListMemory>>) {
        if memory.is_some() != self.memory.is_some() {
            self.clear();
            self.memory = memory.cloned();
        }
    }

    /// Adds a batch that leaves the backlog. `before` is the position that it continues.
    pub(crate) fn note(&mut self, before: Position, info: &BatchInfo) {
        let Some(memory) = &self.memory else {
            return;
        };
        let position = info.position();
        if position.version <= self.archived {
            return self.clear();
        }
        for key in info.keys() {
            if let Some(version) = self.versions.get_mut(key) {
                *version = position.version;
                continue;
            }
            let bytes = ENTRY_BYTES + key.len();
            if !memory.take(bytes) {
                // The next batch begins a new list. It serves the snapshot after the whole one.
                return self.clear();
            }
            self.bytes += bytes;
            self.versions.insert(key.into(), position.version);
        }
        if self.ends.is_empty() {
            self.after = before.version;
            self.ends.push(before);
        }
        self.ends.pop_if(|end| end.term == position.term);
        self.ends.push(position);
        if self.ends.len() > TERMS_MAX {
            self.ends.remove(0);
        }
    }

    /// The keys that changed between a position and the backlog, in order. `None` if the position is older than the
    /// list, or not in this replica's history.
    pub(crate) fn since(&self, position: Position) -> Option<impl Iterator<Item = &[u8]>> {
        // A replica that has a batch also has all earlier ones of the same term.
        let follows = |end: &Position| end.term == position.term && end.version >= position.version;
        if position.version < self.after || !self.ends.iter().any(follows) {
            return None;
        }
        let later = self
            .versions
            .iter()
            .filter(move |(_, version)| **version > position.version);
        Some(later.map(|(key, _)| &**key))
    }

    /// Forgets the changes that the archive has. A mark from another history only costs a whole snapshot.
    pub(crate) fn prune(&mut self, mark: Position) {
        self.archived = mark.version;
        if self
            .ends
            .last()
            .is_none_or(|end| end.version <= mark.version)
        {
            return self.clear();
        }
        if mark.version <= self.after {
            return;
        }
        self.after = mark.version;
        self.ends.retain(|end| end.version >= mark.version);
        let mut freed = 0;
        self.versions.retain(|key, version| {
            let stays = *version > mark.version;
            if !stays {
                freed += ENTRY_BYTES + key.len();
            }
            stays
        });
        self.give_back(freed);
    }

    /// Forgets all changes.
    pub(crate) fn clear(&mut self) {
        self.ends.clear();
        self.versions.clear();
        self.give_back(self.bytes);
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.versions.is_empty()
    }

    fn give_back(&mut self, bytes: usize) {
        if let Some(memory) = &self.memory {
            memory.give_back(bytes);
        }
        self.bytes -= bytes;
    }
}

impl Drop for UnarchivedKeys {
    fn drop(&mut self) {
        self.give_back(self.bytes);
    }
}
