//! How a replica stores the updates of its leader that continue its log.

use bytes::Bytes;
use std::borrow::Cow;

use super::State;
use crate::backlog;
use crate::deltas;
use crate::keys::{self, HardState};
use crate::message_size::bytes_of;
use ringkeep_base::error::Result;
use ringkeep_base::planted;
use ringkeep_ring::shard::{Position, ReplicaState, ShardId};
use ringkeep_storage::engine::{Batch, Engine, Lsn};
use ringkeep_wire::strong::{BatchInfo, Update, Updated};

impl State {
    /// Applies an update that is no page of a catch-up, or answers what this replica lacks.
    pub(super) fn follow(
        &mut self,
        id: ShardId,
        update: &Update,
        engine: &dyn Engine,
    ) -> Result<Updated> {
        let position = self.backlog.position();
        let has_it = position.term == update.term && position.version >= update.version;
        match self.hard_state.replica_state {
            _ if self.is_partial() => return Ok(Updated::Behind { ends: Vec::new() }),
            ReplicaState::Incomplete => return Ok(Updated::Behind { ends: Vec::new() }),
            ReplicaState::Whole if has_it => return Ok(Updated::Done),
            _ => {}
        }
        let checked = self.check(update);
        if checked != Updated::Done {
            return Ok(checked);
        }
        let mut update = Cow::Borrowed(update);
        if update
            .records
            .iter()
            .any(|(_, record)| record.as_ref().is_some_and(deltas::is_delta))
        {
            let read = |key: &[u8]| engine.get(&keys::lookup(id, self.hard_state.generation, key));
            let keys = deltas::decode(&mut update.to_mut().records, read)?;
            if !keys.is_empty() {
                return Ok(Updated::Diverged { keys });
            }
        }
        let mut batch = Batch::new();
        // The leader has every committed batch. A replica that has caught up with it lacks nothing.
        let replica_state = if update.latest {
            ReplicaState::Whole
        } else {
            self.hard_state.replica_state
        };
        let hard_state = HardState {
            replica_state,
            ..self.hard_state
        };
        if self.hard_state != hard_state {
            batch.put(keys::hard_state(id), hard_state.encode());
        }
        self.apply(id, &update, batch, engine)?;
        self.hard_state = hard_state;
        Ok(if replica_state == ReplicaState::Doubted {
            Updated::Doubted
        } else {
            Updated::Done
        })
    }

    /// Whether an update can be applied to the state of this replica.
    fn check(&self, update: &Update) -> Updated {
        planted!(SkipsBatches if self.backlog.since(update.since).is_none() => return Updated::Done);
        let Some(later) = self.backlog.since(update.since) else {
            return Updated::Behind {
                ends: self.backlog.ends(),
            };
        };
        let brought = |key: &[u8]| update.records.iter().any(|(brought, _)| brought == key);
        let keys = later.flat_map(BatchInfo::keys).filter(|key| !brought(key));
        let mut keys: Vec<Bytes> = keys.map(Bytes::copy_from_slice).collect();
        keys.sort_unstable();
        keys.dedup();
        planted!(DivergedKeysStay => keys.clear());
        if keys.is_empty() {
            Updated::Done
        } else {
            Updated::Diverged { keys }
        }
    }

    /// Stores the records and batches of an update that passed `check`. Removes the batches that it replaces.
    fn apply(
        &mut self,
        id: ShardId,
        update: &Update,
        mut batch: Batch,
        engine: &dyn Engine,
    ) -> Result<()> {
        let generation = self.hard_state.generation;
        let taken_back = self.backlog.since(update.since).map_or(0, Iterator::count) as u64;
        let first = self.backlog.next() - taken_back;
        let count = update.batches.len() as u64;
        for number in first + count..self.backlog.next() {
            batch.delete(keys::batch(id, generation, number));
        }
        self.delete_surplus(id, &mut batch);
        put_update(id, self, first, update, &mut batch, engine);
        let noted = self.note_changes(id, update.since, &update.batches, &mut batch);
        let frees = update.uses_reserve || self.frees_space(id, &update.records, engine);
        let lsn = engine.apply(if frees { batch.freeing_space() } else { batch })?;
        self.changed.add(noted);
        for taken in self.backlog.truncate(update.since) {
            self.outcomes.take_back(&taken, &self.backlog);
        }
        self.extended(update, lsn);
        Ok(())
    }

    /// Whether a full replica must store these records, because they remove at least as much as they add.
    pub(super) fn frees_space(
        &self,
        id: ShardId,
        records: &[(Bytes, Option<Bytes>)],
        engine: &dyn Engine,
    ) -> bool {
        let adding = records
            .iter()
            .filter(|(key, record)| !ringkeep_commands::frees_space(key, record.is_none()));
        let added: usize = adding.map(bytes_of).sum();
        if added == 0 || !engine.stats().is_full {
            return added == 0;
        }
        let mut deleted = 0;
        let mut shrunk = 0;
        for (key, record) in records {
            let Ok(Some(stored)) = engine.get(&keys::record(id, self.hard_state.generation, key))
            else {
                continue;
            };
            match record {
                None => deleted += bytes_of(&(key.clone(), Some(stored))),
                Some(record) if stored.len() > 2 * record.len() => shrunk += stored.len(),
                Some(_) => {}
            }
        }
        // The engine finds the space of deleted values by itself, but not that of overwritten ones.
        deleted >= added || deleted + shrunk >= added && engine.reclaim().is_ok()
    }

    /// Whether an update needs no checks: it begins at this replica's position in the present term. Deletions
    /// do not count, because they need a write of their own on a full disk.
    pub(crate) fn continues(&self, update: &Update) -> bool {
        let position = self.backlog.position();
        let extends = update.version > position.version
            && !update.uses_reserve
            && !update.records.is_empty()
            && update.records.iter().all(|(_, record)| {
                record
                    .as_ref()
                    .is_some_and(|record| !deltas::is_delta(record))
            });
        let confirms = update.records.is_empty()
            && update.version == position.version
            && position.term == update.term;
        !self.dropped
            && self.hard_state.replica_state == ReplicaState::Whole
            && !self.is_partial()
            && update.page.is_none()
            && update.term == self.hard_state.current_term
            && position != Position::default()
            && update.since == position
            && if update.batches.is_empty() {
                confirms
            } else {
                extends && !self.must_note(&update.batches)
            }
    }

    /// Adds an update that `continues` the log to an engine batch.
    pub(crate) fn add_update(
        &self,
        id: ShardId,
        update: &Update,
        batch: &mut Batch,
        engine: &dyn Engine,
    ) {
        self.delete_surplus(id, batch);
        put_update(id, self, self.backlog.next(), update, batch, engine);
    }

    /// Records that an update is stored.
    pub(crate) fn extended(&mut self, update: &Update, lsn: Lsn) {
        self.written = Some(lsn);
        self.checkpoints.clear();
        for info in &update.batches {
            self.outcomes.note(info);
            self.backlog.push(info.clone());
        }
        self.backlog.trim(self.known_version(), |_, _| false);
    }
}

/// Adds the records and batches of an update to an engine batch. `first` is the number of its first
/// shard batch.
fn put_update(
    id: ShardId,
    state: &State,
    first: u64,
    update: &Update,
    batch: &mut Batch,
    engine: &dyn Engine,
) {
    let generation = state.hard_state.generation;
    for (key, record) in &update.records {
        keys::put_record(
            batch,
            id,
            generation,
            &state.has_expiries,
            key,
            record.clone(),
            engine,
        );
    }
    let count = update.batches.len();
    let skipped = count.saturating_sub(backlog::STORED);
    for (number, info) in (first..).zip(&update.batches).skip(skipped) {
        keys::put_entry(batch, id, generation, number, info);
    }
}
