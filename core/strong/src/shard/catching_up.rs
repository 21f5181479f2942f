//! How a replica stores the pages of a catch-up. Between the first and the last page it is *partial*: it may hold
//! half a transaction, so it neither leads nor answers reads. Its log stays as it was, and it votes by that.

use bytes::Bytes;
use ringkeep_wire::strong::Digest;

use super::State;
use super::copying::{Copying, Table};
use crate::backlog::{self, Backlog};
use crate::catch_up;
use crate::changed::ChangedKeys;
use crate::keys::{self, HardState};
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_ring::shard::{Position, ReplicaState, ShardId, Term};
use ringkeep_storage::engine::{Batch, Engine};
use ringkeep_wire::strong::{BatchInfo, Page, Progress, Section, Update, Updated};

/// The most sections of a replica. Each interruption of a catch-up can add one.
const SECTIONS_MAX: usize = 16;
/// If the keys of a replica's uncommitted batches take more bytes, it compares all keys instead of naming them.
const DIVERGED_BYTES_MAX: usize = 1 << 20;
/// A full replica looks for deletes again after it has refused this many pages.
const REFUSALS_PER_SWEEP: u32 = 32;

/// A replica without room for a page *sweeps*: it lets the remaining pages pass, and deletes the keys that are gone or
/// have shrunk. Then it begins again. Otherwise it would need room for its old and its new keys together.
#[derive(Default, Debug)]
pub(super) struct Sweeps {
    /// The leader's version when the last one ended.
    version: Time,
    refusals: u32,
}

impl Sweeps {
    /// Counts a refused page, and returns whether a sweep begins.
    fn begins(&mut self, version: Time) -> bool {
        let is_due = self.refusals.is_multiple_of(REFUSALS_PER_SWEEP) && version != self.version;
        self.refusals = self.refusals.wrapping_add(1);
        is_due
    }
}

/// The progress that a replica has last reported. The next page must be built from it.
#[derive(Debug)]
pub(super) struct Reported {
    token: u64,
    term: Term,
    position: Position,
    sections: Vec<Section>,
    /// Whether the sections only tell how far a sweep has come.
    is_sweep: bool,
}

impl State {
    /// Whether the replica is between the first and the last page of a catch-up.
    pub(crate) fn is_partial(&self) -> bool {
        !self.sections.is_empty()
    }

    /// Stores a page, unless it is outdated, and answers with the progress.
    pub(super) fn catch_up(
        &mut self,
        id: ShardId,
        update: &Update,
        page: &Page,
        engine: &dyn Engine,
    ) -> Result<Updated> {
        self.copying.check_not_adding()?;
        let position = self.backlog.position();
        let fits = |reported: &Reported| {
            reported.token == page.token
                && reported.term == update.term
                && reported.position == position
        };
        let mut reported = self.reported.take().filter(fits);
        if page.to.is_none() && reported.take_if(|reported| reported.is_sweep).is_some() {
            self.store_deletes(id, update, engine)?;
            self.sweeps.version = update.version;
            return Ok(Updated::Behind {
                ends: self.backlog.ends(),
            });
        }
        let mut is_sweep = reported.as_ref().is_some_and(|reported| reported.is_sweep);
        // The last page needs the table in the engine. So it counts as an earlier one, and the leader sends another.
        let to = page
            .to
            .clone()
            .or_else(|| Some(self.copying.table()?.end_after(&update.records)));
        let (mut sections, from) = match (reported, &to) {
            (Some(_), None) => {
                return self
                    .complete(id, update, page, engine)
                    .map(|()| Updated::Done);
            }
            // The page covers no keys, so there is nothing to store.
            (Some(reported), Some(to)) if to.is_empty() => (reported.sections, to.clone()),
            (Some(reported), Some(to)) => {
                let position = Position {
                    term: update.term,
                    version: update.version,
                };
                let sections = advance(reported.sections.clone(), to, position);
                if !is_sweep
                    && let Err(error) = match self.table_for(id, &reported.sections, to, engine) {
                        Some(table) => {
                            self.copy_page(id, table, &update.records, &sections, engine)
                        }
                        None => self.store_page(id, &update.records, &sections, engine),
                    }
                {
                    is_sweep = error.kind() == ErrorKind::StorageFull
                        && self.sweeps.begins(update.version);
                    if !is_sweep {
                        return Err(error);
                    }
                }
                if is_sweep {
                    self.store_deletes(id, update, engine)?;
                }
                (sections, to.clone())
            }
            // The page is outdated, or only asks for the progress.
            (None, _) if self.is_partial() => {
                let sections = self
                    .copying
                    .table()
                    .map_or(&self.sections, |table| &table.sections);
                (sections.clone(), Bytes::new())
            }
            (None, _) => {
                let is_readable = self.hard_state.replica_state != ReplicaState::Incomplete;
                let position = Some(update.since)
                    .filter(|since| is_readable && self.backlog.since(*since).is_some());
                if position.is_none() && is_readable && update.since != Position::default() {
                    return Ok(Updated::Behind {
                        ends: self.backlog.ends(),
                    });
                }
                // A scan is quicker than a lookup for each changed key. But requests may wait for just a few of those.
                let position =
                    position.filter(|position| page.urgent || *position != Position::default());
                (
                    vec![Section {
                        from: Bytes::new(),
                        position,
                    }],
                    Bytes::new(),
                )
            }
        };
        let diverged = sections
            .last_mut()
            .map(|last| self.diverged(last))
            .unwrap_or_default();
        let is_new = matches!(&*sections, [only] if only.position.is_none_or(|at| at == Position::default()));
        let digest = match self.copying.table() {
            None if page.compare || is_new => Some(catch_up::digest(
                id,
                self.hard_state.generation,
                from,
                page.urgent,
                engine,
            )?),
            None => None,
            Some(table) => Some(Digest {
                from: table.end().clone(),
                hashes: Vec::new(),
                more: false,
            }),
        };
        // Every change of the replica's data changes this number. A late page of a sweep must not pass for another.
        let token = 2 * (engine.stats().applied.0 + 1) + u64::from(is_sweep);
        self.reported = Some(Reported {
            token,
            term: update.term,
            position,
            sections: sections.clone(),
            is_sweep,
        });
        Ok(Updated::CatchingUp(Box::new(Progress {
            token,
            sections,
            diverged,
            digest,
        })))
    }

    /// Takes the table after a page, if it is full, if the copy ends, or if the leader wants to compare its keys.
    pub(super) fn take_finished_table(&mut self, page: &Page) -> Option<Box<Table>> {
        let table = self.copying.table()?;
        let is_needed = page
            .to
            .as_ref()
            .is_none_or(|to| page.compare && to < table.end());
        if !is_needed && !table.is_full() {
            return None;
        }
        self.copying.take_table(Copying::Adding)
    }

    /// The keys that this replica has changed after the position of its last section.
    fn diverged(&self, last: &mut Section) -> Vec<Bytes> {
        let Some(later) = last
            .position
            .and_then(|position| self.backlog.since(position))
        else {
            return Vec::new();
        };
        let keys = || {
            later
                .clone()
                .flat_map(BatchInfo::keys)
                .filter(|key| **key >= *last.from)
        };
        if keys()
            .map(|key| backlog::RECORD_BYTES + key.len())
            .sum::<usize>()
            > DIVERGED_BYTES_MAX
        {
            last.position = None;
            return Vec::new();
        }
        keys().map(Bytes::copy_from_slice).collect()
    }

    fn store_page(
        &mut self,
        id: ShardId,
        records: &[(Bytes, Option<Bytes>)],
        sections: &[Section],
        engine: &dyn Engine,
    ) -> Result<()> {
        self.store_sections(
            id,
            self.page_batch(id, records, engine),
            sections.to_vec(),
            engine,
        )
    }

    /// Applies a batch together with the progress that it brings.
    pub(super) fn store_sections(
        &mut self,
        id: ShardId,
        mut batch: Batch,
        sections: Vec<Section>,
        engine: &dyn Engine,
    ) -> Result<()> {
        batch.put(
            keys::sections(id, self.hard_state.generation),
            Section::encode_all(&sections),
        );
        self.written = Some(engine.apply(batch)?);
        self.sections = sections;
        Ok(())
    }

    /// Stores a page of a sweep. The keys then have no position, so the leader will compare them all.
    fn store_deletes(&mut self, id: ShardId, update: &Update, engine: &dyn Engine) -> Result<()> {
        let mut deletes = Vec::new();
        for (key, record) in &update.records {
            let stored = engine.get(&keys::record(id, self.hard_state.generation, key))?;
            // The key is gone, or has shrunk to less than half.
            if stored.is_some_and(|stored| stored.len() > 2 * record.as_ref().map_or(0, Bytes::len))
            {
                deletes.push((key.clone(), None));
            }
        }
        if deletes.is_empty() {
            return Ok(());
        }
        self.store_page(
            id,
            &deletes,
            &[Section {
                from: Bytes::new(),
                position: None,
            }],
            engine,
        )
    }

    pub(super) fn page_batch(
        &self,
        id: ShardId,
        records: &[(Bytes, Option<Bytes>)],
        engine: &dyn Engine,
    ) -> Batch {
        let mut batch = Batch::new();
        for (key, record) in records {
            keys::put_record(
                &mut batch,
                id,
                self.hard_state.generation,
                &self.has_expiries,
                key,
                record.clone(),
                engine,
            );
        }
        if self.frees_space(id, records, engine) {
            batch.freeing_space()
        } else {
            batch
        }
    }

    /// Stores the last page. The replica then has all that the leader has, and continues its log.
    fn complete(
        &mut self,
        id: ShardId,
        update: &Update,
        page: &Page,
        engine: &dyn Engine,
    ) -> Result<()> {
        let mut backlog = Backlog::after(update.since);
        for info in &update.batches {
            backlog.push(info.clone());
        }
        self.replace_log(
            id,
            backlog,
            self.page_batch(id, &update.records, engine),
            engine,
        )?;
        for info in &page.outcomes {
            self.outcomes.note(info);
        }
        Ok(())
    }

    /// Continues as a complete replica with a log that does not extend the present one. Applies `batch` with it.
    pub(crate) fn replace_log(
        &mut self,
        id: ShardId,
        mut backlog: Backlog,
        mut batch: Batch,
        engine: &dyn Engine,
    ) -> Result<()> {
        self.copying.check_not_adding()?;
        let generation = self.hard_state.generation;
        let is_damaged = self.hard_state.replica_state == ReplicaState::Incomplete;
        if is_damaged || self.backlog.position() != Position::default() {
            for number in 0..backlog::STORED as u64 {
                batch.delete(keys::batch(id, generation, number));
            }
        }
        let base = BatchInfo::new(backlog.base(), [].iter(), None);
        let base = Some(&base).filter(|base| base.position() != Position::default());
        let entries = base
            .into_iter()
            .chain(backlog.later_than(Time(0)))
            .rev()
            .take(backlog::STORED);
        for (number, info) in (0..backlog.next()).rev().zip(entries) {
            keys::put_entry(&mut batch, id, generation, number, info);
        }
        batch.delete(keys::sections(id, generation));
        let void = if is_damaged || self.changed.is_stored() {
            Some(ChangedKeys::give_up(id, generation, &mut batch))
        } else {
            None
        };
        let hard_state = HardState {
            replica_state: ReplicaState::Whole,
            ..self.hard_state
        };
        if hard_state != self.hard_state {
            batch.put(keys::hard_state(id), hard_state.encode());
        }
        self.written = Some(engine.apply(batch)?);
        self.changed.add(void);
        self.outcomes.replace(&backlog);
        backlog.bytes_max = self.backlog.bytes_max;
        backlog.unarchived = std::mem::take(&mut self.backlog.unarchived);
        backlog.unarchived.clear();
        backlog.trim(Time(0), |_, _| false);
        self.hard_state = hard_state;
        self.backlog = backlog;
        self.committed = Time(0);
        self.sections.clear();
        self.copying = Copying::No;
        self.checkpoints.clear();
        Ok(())
    }
}

/// The sections after a page that has brought all keys before `to` to a position.
fn advance(mut sections: Vec<Section>, to: &Bytes, position: Position) -> Vec<Section> {
    let passed = sections
        .partition_point(|section| section.from <= *to)
        .saturating_sub(1);
    sections.splice(
        ..passed,
        [Section {
            from: Bytes::new(),
            position: Some(position),
        }],
    );
    if let Some(rest) = sections.get_mut(1) {
        rest.from = to.clone();
    }
    // Merge the second and the third section. Their keys then have no position, and will be compared.
    if sections.len() > SECTIONS_MAX
        && let Some([_, merged, _]) = sections.first_chunk_mut()
    {
        merged.position = None;
        sections.remove(2);
    }
    sections
}
