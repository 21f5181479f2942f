//! How a replica stores the updates of its leader: changes that continue its log, and the pages of a full copy.

use bytes::Bytes;

use super::{Copying, State};
use crate::backlog::{self, Backlog};
use crate::keys::{self, Notes};
use ringkeep_base::error::Result;
use ringkeep_base::planted::{self, Bug};
use ringkeep_storage::engine::{Batch, Engine, Lsn};
use ringkeep_wire::strong::{BatchInfo, Position, ReplicaState, Scope, ShardId, Update, Updated};

impl State {
    /// Applies an update that is no part of a full copy, or answers what this replica lacks.
    pub(super) fn follow(&mut self, id: ShardId, update: &Update, engine: &dyn Engine) -> Result<Updated> {
        let position = self.backlog.position();
        let has_it = position.term == update.term && position.version >= update.version;
        match self.notes.replica_state {
            ReplicaState::Incomplete => return Ok(Updated::Behind { ends: Vec::new() }),
            ReplicaState::Whole if has_it => return Ok(Updated::Done),
            _ => {}
        }
        let checked = self.check(update);
        if checked != Updated::Done {
            return Ok(checked);
        }
        let mut batch = Batch::new();
        // The leader has every committed batch. A replica that has caught up with it lacks nothing.
        let replica_state = if update.latest { ReplicaState::Whole } else { self.notes.replica_state };
        let notes = Notes { replica_state, ..self.notes };
        if self.notes != notes {
            batch.put(keys::notes(id), notes.encode());
        }
        self.apply(id, update, batch, engine)?;
        self.notes = notes;
        Ok(if replica_state == ReplicaState::Doubted { Updated::Doubted } else { Updated::Done })
    }

    /// Whether an update can be applied to the state of this replica.
    fn check(&self, update: &Update) -> Updated {
        if planted::is(Bug::SkipsBatches) && self.backlog.since(update.since).is_none() {
            return Updated::Done;
        }
        let Some(later) = self.backlog.since(update.since) else {
            return Updated::Behind { ends: self.backlog.ends() };
        };
        let brought = |key: &[u8]| update.records.iter().any(|(brought, _)| brought == key);
        let keys = later.flat_map(BatchInfo::keys).filter(|key| !brought(key));
        let mut keys: Vec<Bytes> = keys.map(Bytes::copy_from_slice).collect();
        keys.sort_unstable();
        keys.dedup();
        if keys.is_empty() || planted::is(Bug::DivergedKeysStay) {
            Updated::Done
        } else {
            Updated::Diverged { keys }
        }
    }

    /// Stores the records and batches of an update that passed `check`. Removes the batches that it replaces.
    fn apply(&mut self, id: ShardId, update: &Update, mut batch: Batch, engine: &dyn Engine) -> Result<()> {
        let generation = self.notes.generation;
        let taken_back = self.backlog.since(update.since).map_or(0, Iterator::count) as u64;
        let first = self.backlog.next() - taken_back;
        let count = update.batches.len() as u64;
        for number in first + count..self.backlog.next() {
            batch.delete(keys::batch(id, generation, number));
        }
        put_update(id, generation, first, update, &mut batch);
        let frees = update.records.iter().all(|(_, record)| record.is_none());
        let lsn = engine.apply(if frees { batch.freeing_space() } else { batch })?;
        for taken in self.backlog.truncate(update.since) {
            self.outcomes.take_back(&taken, &self.backlog);
        }
        self.extended(update, lsn);
        Ok(())
    }

    /// Whether an update needs no checks: it begins at this replica's position in the present term. Deletions
    /// do not count, because they need a write of their own on a full disk.
    pub(crate) fn continues(&self, update: &Update) -> bool {
        let position = self.backlog.position();
        let extends =
            update.version > position.version && update.records.iter().any(|(_, record)| record.is_some());
        let confirms = update.records.is_empty() && position.term == update.term;
        !self.dropped
            && self.notes.replica_state == ReplicaState::Whole
            && update.scope == Scope::Whole
            && update.term == self.notes.promised
            && position != Position::default()
            && update.since == position
            && update.committed <= self.committed
            && if update.batches.is_empty() { confirms } else { extends }
    }

    /// Adds an update that `continues` the log to an engine batch.
    pub(crate) fn add_update(&self, id: ShardId, update: &Update, batch: &mut Batch) {
        put_update(id, self.notes.generation, self.backlog.next(), update, batch);
    }

    /// Records that an update is stored.
    pub(crate) fn extended(&mut self, update: &Update, lsn: Lsn) {
        self.written = Some(lsn);
        self.checkpoints.clear();
        for info in &update.batches {
            self.outcomes.note(info);
            self.backlog.push(info.clone());
        }
        self.backlog.trim(None);
    }

    /// Stores the next page of a full copy.
    pub(super) fn copy(
        &mut self,
        id: ShardId,
        update: &Update,
        from: &Bytes,
        to: Option<&Bytes>,
        engine: &dyn Engine,
    ) -> Result<Updated> {
        if from.is_empty() {
            let generation = keys::new_generation(engine);
            // An interrupted copy may have left some data.
            keys::drop_generations(id, Some(self.notes.generation), generation, engine)?;
            let backlog = Backlog::after(update.since);
            self.copying = Some(Copying { generation, term: update.term, backlog, to: Some(Bytes::new()) });
        }
        let fits = |copying: &&mut Copying| {
            copying.term == update.term
                && copying.to.as_ref() == Some(from)
                && copying.backlog.position() == update.since
        };
        let Some(copying) = self.copying.as_mut().filter(fits) else {
            return Ok(Updated::Behind { ends: self.backlog.ends() });
        };
        let mut batch = Batch::new();
        put_update(id, copying.generation, copying.backlog.next(), update, &mut batch);
        self.written = Some(engine.apply(batch)?);
        update.batches.iter().for_each(|info| copying.backlog.push(info.clone()));
        // The replica gets its outcomes from these batches.
        copying.backlog.trim(Some((Position::default(), backlog::KEPT)));
        copying.to = to.cloned();
        Ok(Updated::Done)
    }
}

/// Adds the records and batches of an update to an engine batch. `first` is the number of its first
/// shard batch.
fn put_update(id: ShardId, generation: u64, first: u64, update: &Update, batch: &mut Batch) {
    for (key, record) in &update.records {
        keys::put_record(batch, id, generation, key, record.clone());
    }
    let count = update.batches.len();
    let skipped = count.saturating_sub(backlog::STORED);
    for (number, info) in (first..).zip(&update.batches).skip(skipped) {
        keys::put_entry(batch, id, generation, number, info);
    }
}
