//! The keys of the batches that have left a replica's backlog before they were archived. Every replica keeps them, so
//! that any later leader can tell what the archive lacks. They are only in memory: a replica that has forgotten them
//! says so, and its shard is read as a whole.

use std::sync::Arc;

use ringkeep_base::ids::Time;
use ringkeep_engines::{DirtyKeys, KeyBudget};
use ringkeep_ring::shard::Position;
use ringkeep_wire::strong::BatchInfo;

/// The most terms that a list covers.
const TERMS_MAX: usize = 256;

/// The list of one replica. It ends where the backlog begins.
#[derive(Debug, Default)]
pub(crate) struct UnarchivedKeys {
    /// Each key with the version of its last change. `None` if the shard is not archived.
    versions: Option<DirtyKeys<Time>>,
    /// The version of the archive's mark, as far as this node knows.
    archived: Time,
    /// The list has the keys of all batches with a greater version.
    after: Time,
    /// The last position of each term from `after` on, oldest first. Empty until a batch leaves the backlog.
    ends: Vec<Position>,
}

impl UnarchivedKeys {
    /// Begins to list keys in this memory, or ends that.
    pub(crate) fn set_memory(&mut self, memory: Option<&Arc<KeyBudget>>) {
        if memory.is_some() != self.versions.is_some() {
            self.clear();
            self.versions = memory.map(DirtyKeys::new);
        }
    }

    /// Adds a batch that leaves the backlog. `before` is the position that it continues.
    pub(crate) fn note(&mut self, before: Position, info: &BatchInfo) {
        let Some(versions) = &mut self.versions else {
            return;
        };
        let position = info.position();
        if position.version <= self.archived {
            return self.clear();
        }
        for key in info.keys() {
            if !versions.add(key, position.version) {
                // The next batch begins a new list. It serves the snapshot after the whole one.
                return self.clear();
            }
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
        let keys = self.versions.as_ref()?.after(None);
        let later = keys.filter(move |(_, version)| *version > position.version);
        Some(later.map(|(key, _)| key))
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
        if let Some(versions) = &mut self.versions {
            versions.retain(|version| version > mark.version);
        }
    }

    /// Forgets all changes.
    pub(crate) fn clear(&mut self) {
        self.ends.clear();
        if let Some(versions) = &mut self.versions {
            versions.retain(|_| false);
        }
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.versions.as_ref().is_some_and(|keys| !keys.is_empty())
    }
}
