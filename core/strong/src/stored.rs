//! Reads strong shards from a backup.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use bytes::Bytes;

use super::keys::{self, HardState};
use super::record::Record;
use super::shard::{load_backlog, load_sections};
use ringkeep_base::error::Result;
use ringkeep_commands::Inner;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_storage::Engine;
use ringkeep_storage::key::after;
use ringkeep_wire::strong::FoundValue;

/// The most keys to read at once.
const PAGE_KEYS: usize = 1_024;
/// The most bytes to read at once.
const PAGE_BYTES: usize = 1 << 20;

/// A replica in a backup.
#[derive(Clone, Copy, Debug)]
pub struct StoredShard {
    /// The shard's id in the cluster that was backed up.
    pub id: ShardId,
    /// The replica's log position. Among several backups, the replica with the greatest position
    /// has every write that any of them has.
    pub position: Position,
    /// Whether the replica was catching up. It may then hold half a transaction, and has no position.
    pub is_partial: bool,
    generation: u64,
}

impl StoredShard {
    /// Lists the replicas that an engine holds.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub fn list(engine: &dyn Engine) -> Result<Vec<Self>> {
        let load = |id| {
            let hard_state = HardState::load(id, engine)?;
            let is_partial = !load_sections(id, &hard_state, engine)?.is_empty();
            let position = if is_partial {
                Position::default()
            } else {
                load_backlog(id, &hard_state, engine)?.position()
            };
            Ok(Self {
                id,
                position,
                is_partial,
                generation: hard_state.generation,
            })
        };
        keys::stored(engine)?.into_iter().map(load).collect()
    }

    /// Reads the next values after a key, or from the start. An empty list marks the end.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub fn read(
        &self,
        engine: &dyn Engine,
        behind: Option<&Bytes>,
    ) -> Result<Vec<(Bytes, FoundValue)>> {
        let bounds = keys::records(self.id, self.generation);
        let from = behind.map_or(bounds.from, |key| {
            after(&keys::record(self.id, self.generation, key))
        });
        let page = engine.scan(&from, &bounds.to, PAGE_KEYS, PAGE_BYTES)?;
        let read = |(key, bytes): (Bytes, Bytes)| {
            Ok((keys::user_key(key), Record::decode(&bytes)?.into_found()))
        };
        // The size of a cache is its last record. It belongs to no partition.
        let is_data = |(key, _): &(Bytes, Bytes)| !Inner::Usage.has(&keys::user_key(key.clone()));
        page.items.into_iter().filter(is_data).map(read).collect()
    }
}
