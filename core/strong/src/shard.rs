//! One replica of a shard: its log position, the term that it has promised to follow, and how it
//! applies a leader's updates. Calls hold the shard's lock and never await; the caller waits for
//! the disk.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use ringkeep_storage::Cached;
use smallvec::SmallVec;

use super::backlog::{self, Backlog};
use super::changed::ChangedKeys;
use super::committed;
use super::elect::FoundLeader;
use super::keys::{self, HardState};
use super::leading::Leading;
use super::leases::{HeldLease, Holders};
use super::outcomes::{Outcomes, ShardOutcomes};
use super::record::Record;
use crate::committed::Commits;
use crate::consensus::Standing;
use crate::deltas;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, Time};
use ringkeep_base::planted;
use ringkeep_base::sync::{Mutex, MutexGuard};
use ringkeep_ring::shard::{Position, ReplicaState, ShardId, Term};
use ringkeep_storage::engine::{Batch, Engine, Lsn};
use ringkeep_storage::key::after;
use ringkeep_wire::strong::{Ballot, BatchInfo, Section, Update, Updated, Vote};

mod catching_up;
mod copying;
mod following;

use copying::Copying;
pub(crate) use copying::Table;

/// The records of a batch share a buffer if their values have at most this size.
const SHARED_RECORD_BYTES_MAX: usize = 16 << 10;

/// A replica of one shard.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) state: Mutex<State>,
    /// Held by the task that searches for a leader or runs an election.
    pub(crate) electing: tokio::sync::Mutex<Option<FoundLeader>>,
    /// Whether the replica was used since the last call of `is_idle`.
    pub(crate) used: AtomicBool,
}

/// The state of a replica.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) hard_state: HardState,
    pub(crate) backlog: Backlog,
    pub(crate) outcomes: ShardOutcomes,
    /// The batches up to this version are committed. Later ones may be, too.
    pub(crate) committed: Time,
    /// Set while this node leads the shard.
    pub(crate) leading: Option<Leading>,
    pub(crate) lease: HeldLease,
    /// The holders of leases that this replica has granted, or has heard of in votes.
    pub(crate) granted: Holders,
    /// All owners have the batches up to this version.
    pub(crate) replicated: Time,
    pub(crate) changed: ChangedKeys,
    /// Whether the replica has had all batches of a leader at some time since it was loaded.
    pub(crate) is_current: bool,
    /// Whether it has stored a value with an expiry since it was loaded.
    has_expiries: Cell<bool>,
    /// The progress of the replica while it is partial. Otherwise empty.
    sections: Vec<Section>,
    reported: Option<catching_up::Reported>,
    sweeps: catching_up::Sweeps,
    copying: Copying,
    /// The locks that this leader knows, each with the uptime in milliseconds of its next checkpoint.
    pub(crate) checkpoints: BTreeMap<Bytes, u64>,
    /// The engine batch with the last promised term. Answers wait until it is on disk.
    pub(crate) term_lsn: Option<Lsn>,
    /// The last engine batch with data from a leader. Answers wait for it according to the durability setting.
    pub(crate) written: Option<Lsn>,
    /// Whether the replica was deleted. If the node needs one again, it creates a new replica.
    dropped: bool,
}

/// A replica's answer, and the engine batches that must be durable before it is sent.
#[derive(Debug)]
pub(crate) struct Answer<T> {
    pub(crate) value: T,
    /// Wait for this batch according to the node's durability setting.
    pub(crate) stored: Option<Lsn>,
    /// Always wait until this batch is on disk: it contains a promised term or a page of a catch-up.
    pub(crate) synced: Option<Lsn>,
    /// Pass this to `Shard::add_table`, and wait for that.
    pub(crate) table: Option<Box<Table>>,
}

impl<T> Answer<T> {
    pub(crate) fn now(value: T) -> Self {
        Self {
            value,
            stored: None,
            synced: None,
            table: None,
        }
    }
}

impl Shard {
    /// Loads a replica. A replica that was never written is empty and complete.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub(crate) fn load(id: ShardId, engine: &dyn Engine, outcomes: &Arc<Outcomes>) -> Result<Self> {
        let hard_state = HardState::load(id, engine)?;
        planted!(PromisesAreForgotten => let hard_state = HardState { current_term: Term::default(), ..hard_state });
        // A scan of an empty range reads the next block, which can have 16 MiB. One request may load all shards.
        let is_stored = engine.get(&keys::hard_state(id))?.is_some();
        let backlog = if is_stored {
            load_backlog(id, &hard_state, engine)?
        } else {
            Backlog::default()
        };
        let is_empty = backlog.position() == Position::default();
        let changed = match hard_state.replica_state {
            ReplicaState::Incomplete => ChangedKeys::default(),
            _ => ChangedKeys::load(id, hard_state.generation, backlog.base(), engine)?,
        };
        let state = State {
            sections: load_sections(id, &hard_state, engine)?,
            hard_state,
            outcomes: outcomes.of(&backlog),
            committed: if is_empty {
                Time(0)
            } else {
                committed::load(id, hard_state.generation, engine)?
            },
            backlog,
            leading: None,
            lease: HeldLease::default(),
            granted: Holders::default(),
            replicated: Time(0),
            changed,
            is_current: false,
            has_expiries: Cell::new(false),
            reported: None,
            sweeps: catching_up::Sweeps::default(),
            copying: Copying::No,
            checkpoints: BTreeMap::new(),
            term_lsn: None,
            written: None,
            dropped: false,
        };
        let state = Mutex::new(state);
        let electing = tokio::sync::Mutex::new(None);
        Ok(Self {
            id,
            state,
            electing,
            used: AtomicBool::new(true),
        })
    }

    /// Whether the replica can be unloaded: it was not used since the last call, and the disk has
    /// everything that matters. `synced` is the last batch that is durable.
    pub(crate) fn is_idle(&mut self, synced: Lsn) -> bool {
        let was_used = std::mem::take(self.used.get_mut());
        let state = self.state.get_mut();
        // Keep the replica loaded until its batches are on disk. After a reload, it would answer
        // without waiting for them.
        let is_durable = state.term_lsn.max(state.written) <= Some(synced);
        !was_used && is_durable && state.leading.is_none() && !state.backlog.unarchived.has_keys()
    }

    /// Locks the state for a change that is written to disk.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the replica was deleted.
    pub(crate) fn writable(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.dropped {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "the replica was deleted",
            ));
        }
        Ok(state)
    }

    /// Stops all use of a replica that is about to be deleted.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.dropped = true;
        state.copying = Copying::No;
        state.backlog.unarchived.clear();
        state.leading = None;
    }

    /// Deletes a replica that is not in use.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub(crate) fn delete(id: ShardId, engine: &dyn Engine) -> Result<()> {
        // If the process ends in between, the hard state names a generation that accepts writes.
        let generation = keys::new_generation(engine);
        let hard_state = HardState {
            generation,
            ..HardState::load(id, engine)?
        };
        let mut batch = Batch::new();
        batch.put(keys::hard_state(id), hard_state.encode());
        engine.apply(batch)?;
        keys::drop_generations(id, generation, engine)?;
        let mut batch = Batch::new();
        batch.delete(keys::hard_state(id));
        engine.apply(batch).map(drop)
    }

    /// Records that a replica which is not loaded has lost data.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub(crate) fn note_damage(id: ShardId, engine: &dyn Engine) -> Result<()> {
        let hard_state = HardState {
            replica_state: ReplicaState::Incomplete,
            ..HardState::load(id, engine)?
        };
        let mut batch = Batch::new();
        batch.put(keys::hard_state(id), hard_state.encode());
        batch.delete(keys::sections(id, hard_state.generation));
        engine.apply(batch).map(drop)
    }

    /// Answers a ballot: votes for the candidate, or only reports this replica's state in a trial.
    /// `epoch` is the last known change of the shard's owners. See `Electorate` for `admits_damaged`.
    ///
    /// # Errors
    /// Errors from the storage engine. No vote was given then.
    pub(crate) fn vote(
        &self,
        ballot: &Ballot,
        epoch: Epoch,
        admits_damaged: bool,
        engine: &dyn Engine,
    ) -> Result<Answer<Vote>> {
        let mut state = self.writable()?;
        let standing = state.standing();
        let position = standing.position;
        let granted = standing.grants(ballot, epoch, admits_damaged);
        let mut vote = Answer::now(Vote {
            granted,
            leads: state
                .leading
                .as_ref()
                .is_some_and(|leading| leading.term.epoch >= ballot.term.epoch),
            replica_state: state.hard_state.replica_state,
            is_partial: state.is_partial(),
            has_space: has_space(engine),
            can_lead: true,
            reaches_majority: true,
            current_term: state.hard_state.current_term,
            position,
            holders: Vec::new(),
        });
        planted!(DoubtedReplicasVote if standing.replica_state == ReplicaState::Doubted => vote.value.replica_state = ReplicaState::Whole);
        planted!(PartialReplicasLead => vote.value.is_partial = false);
        if granted && !ballot.trial {
            state.promise(self.id, ballot.term, engine)?;
            vote.synced = state.term_lsn;
        }
        Ok(vote)
    }

    /// Applies an update from the leader, or answers what this replica lacks. `epoch` looks up the last
    /// change of the shard's owners.
    ///
    /// # Errors
    /// Errors from the storage engine. Nothing was applied then, or the disk has failed
    /// permanently.
    pub(crate) fn update(
        &self,
        update: &Update,
        epoch: impl FnOnce() -> Result<Epoch>,
        engine: &dyn Engine,
    ) -> Result<Answer<Updated>> {
        let mut state = self.writable()?;
        // A replica without batches may have confirmed that the shard is unused, so it refuses leaders from
        // before the last change of the owners. Others follow such a leader until the next one is elected.
        // The lookup happens under the lock, because another thread may just have given that confirmation.
        let unused = state.backlog.position() == Position::default();
        let least = Term {
            epoch: if unused { epoch()? } else { Epoch::default() },
            ..Term::default()
        };
        let current_term = state.hard_state.current_term.max(least);
        let standing = Standing {
            current_term,
            ..state.standing()
        };
        if !standing.accepts(update.term) {
            return Ok(Answer::now(Updated::Refused { current_term }));
        }
        state.promise(self.id, update.term, engine)?;
        state.hear(update);
        if let Some(page) = &update.page {
            let value = state.catch_up(self.id, update, page, engine)?;
            state.is_current |= value == Updated::Done;
            if state.copying.table().is_some() {
                return Ok(Answer {
                    synced: state.term_lsn,
                    table: state.take_finished_table(page),
                    ..Answer::now(value)
                });
            }
            // Other pages wait for the disk, so that a slow disk slows down the catch-up instead of other writes.
            let written = if update.records.is_empty() {
                None
            } else {
                state.written
            };
            return Ok(Answer {
                value,
                stored: state.written,
                synced: state.term_lsn.max(written),
                table: None,
            });
        }
        let value = state.follow(self.id, update, engine)?;
        if value == Updated::Done {
            state.is_current |= update.latest;
            let mut commits = Commits::default();
            state.commit(self.id, update.committed.min(update.version), &mut commits);
            commits.store(engine);
        }
        // This also holds for a repeated update: the first one may not be on disk yet.
        Ok(Answer {
            value,
            stored: state.written,
            synced: state.term_lsn,
            table: None,
        })
    }

    /// Records that the replica may have lost acknowledged batches (`Doubted`) or any data
    /// (`Incomplete`).
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub(crate) fn doubt(&self, replica_state: ReplicaState, engine: &dyn Engine) -> Result<Lsn> {
        let mut state = self.writable()?;
        state.leading = None;
        if state.hard_state.replica_state != ReplicaState::Incomplete {
            state.hard_state.replica_state = replica_state;
        }
        let mut batch = Batch::new();
        batch.put(keys::hard_state(self.id), state.hard_state.encode());
        planted!(CopyOutlivesDamage => return engine.apply(batch));
        if replica_state == ReplicaState::Incomplete {
            state.sections = Vec::new();
            state.reported = None;
            drop(state.copying.take_table(Copying::No));
            batch.delete(keys::sections(self.id, state.hard_state.generation));
        }
        engine.apply(batch)
    }
}

impl State {
    /// Promises to follow this term and to refuse lower ones. The caller must wait until `term_lsn` is
    /// on disk before it answers.
    ///
    /// # Errors
    /// Errors from the storage engine. Nothing was promised then.
    pub(crate) fn promise(&mut self, id: ShardId, term: Term, engine: &dyn Engine) -> Result<()> {
        if term > self.hard_state.current_term {
            let hard_state = HardState {
                current_term: term,
                ..self.hard_state
            };
            let mut batch = Batch::new();
            batch.put(keys::hard_state(id), hard_state.encode());
            self.term_lsn = Some(engine.apply(batch)?);
            self.hard_state = hard_state;
            self.leading = self.leading.take().filter(|leading| leading.term == term);
        }
        Ok(())
    }

    /// Stores a batch that this node creates as the leader: the changed records, and the entry in
    /// the backlog.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub(crate) fn lead(
        &mut self,
        id: ShardId,
        info: BatchInfo,
        changes: &[(Bytes, Option<Record>)],
        is_buffered: bool,
        engine: &dyn Engine,
    ) -> Result<Lsn> {
        let generation = self.hard_state.generation;
        let mut batch = Batch::new();
        let mut frees = true;
        let mut records = SmallVec::new();
        let has_followers = self
            .leading
            .as_mut()
            .is_some_and(|leading| !leading.followers().is_empty());
        if changes.len() > 1 {
            batch.reserve(changes.len() + 1);
        }
        // The engine may keep a large record, and with it its buffer.
        let is_small = |record: &&Record| record.value.len() <= SHARED_RECORD_BYTES_MAX;
        let mut encoded = Record::encode_all(
            changes
                .iter()
                .filter_map(|(_, record)| record.as_ref())
                .filter(is_small),
        );
        for (key, record) in changes {
            frees &= ringkeep_commands::frees_space(key, record.is_none());
            let record = record.as_ref().map(|record| {
                if is_small(&record) {
                    encoded.split_to(record.encoded_len())
                } else {
                    record.encode()
                }
            });
            if has_followers {
                records.push((key.clone(), record.clone()));
            }
            if has_followers
                && record
                    .as_ref()
                    .is_some_and(|record| deltas::suits(key, record))
                && let Cached::Hit(Some(base)) =
                    engine.get_cached(&keys::lookup(id, generation, key))
                && let Some(leading) = &mut self.leading
            {
                leading.bases.keep(info.position().version, key, base);
            }
            keys::put_record(
                &mut batch,
                id,
                generation,
                &self.has_expiries,
                key,
                record,
                engine,
            );
        }
        let before = self.backlog.position();
        let version = info.position().version;
        let replicated = self
            .leading
            .as_ref()
            .map_or(Time(0), |leading| leading.replicated(before.version));
        self.replicated = self.replicated.max(replicated);
        let noted = self.note_changes(id, before, std::slice::from_ref(&info), &mut batch);
        self.delete_surplus(id, &mut batch);
        keys::put_entry(&mut batch, id, generation, self.backlog.next(), &info);
        // A full disk still accepts deletes. The batch entry overwrites an old one, so it needs no
        // new space.
        let batch = if frees { batch.freeing_space() } else { batch };
        let lsn = engine.apply(if is_buffered { batch.buffered() } else { batch })?;
        self.outcomes.note(&info);
        self.backlog.push(info);
        self.changed.add(noted);
        let known = self.known_version();
        if let Some(leading) = &mut self.leading {
            leading.keep_uncommitted(version, records);
            self.backlog
                .trim(known, |backlog, oldest| leading.needs(backlog, oldest));
        }
        Ok(lsn)
    }

    /// See `Backlog::surplus`. New entries must come later in the batch, because they may have the same places.
    fn delete_surplus(&self, id: ShardId, batch: &mut Batch) {
        for number in self.backlog.surplus() {
            batch.delete(keys::batch(id, self.hard_state.generation, number));
        }
    }

    /// Records what an update tells about the other owners, and keeps its large outcomes.
    pub(crate) fn hear(&mut self, update: &Update) {
        self.replicated = self.replicated.max(update.replicated);
        for (token, outcome) in &update.large_outcomes {
            // It is a slice of a message.
            self.outcomes
                .keep_large(*token, Bytes::copy_from_slice(outcome));
        }
    }

    /// Whether the replica has all records of one position.
    pub(crate) fn is_consistent(&self) -> bool {
        self.hard_state.replica_state != ReplicaState::Incomplete && !self.is_partial()
    }

    /// The position of the replica, unless it may lack something that it has acknowledged, or is partial.
    pub(crate) fn whole_position(&self) -> Option<Position> {
        let standing = self.standing();
        standing.counts().then_some(standing.position)
    }

    pub(crate) fn standing(&self) -> Standing {
        Standing {
            current_term: self.hard_state.current_term,
            position: self.backlog.position(),
            replica_state: self.hard_state.replica_state,
            is_partial: self.is_partial(),
        }
    }

    /// The stored record of a key.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub(crate) fn read(
        &self,
        id: ShardId,
        key: &[u8],
        engine: &dyn Engine,
    ) -> Result<Option<Record>> {
        keys::read(id, self.hard_state.generation, key, engine)
    }
}

/// Reads the backlog of a replica. A damaged replica has none.
///
/// # Errors
/// `Corruption`, and errors from the storage engine.
pub(crate) fn load_backlog(
    id: ShardId,
    hard_state: &HardState,
    engine: &dyn Engine,
) -> Result<Backlog> {
    if hard_state.replica_state == ReplicaState::Incomplete {
        return Ok(Backlog::default());
    }
    let bounds = keys::batches(id, hard_state.generation);
    let mut entries = Vec::new();
    let mut from = bounds.from;
    loop {
        let page = engine.scan(&from, &bounds.to, backlog::STORED, 8 << 20)?;
        let last = page.items.last().map(|(key, _)| after(key));
        entries.extend(page.items.into_iter().map(|(_, entry)| entry));
        match last {
            Some(last) if page.more => from = last,
            _ => return Backlog::load(entries.into_iter()),
        }
    }
}

/// Reads the sections of a replica. It has none unless it is partial.
///
/// # Errors
/// `Corruption`, and errors from the storage engine.
pub(crate) fn load_sections(
    id: ShardId,
    hard_state: &HardState,
    engine: &dyn Engine,
) -> Result<Vec<Section>> {
    engine
        .get(&keys::sections(id, hard_state.generation))?
        .map_or(Ok(Vec::new()), Section::decode_all)
}

/// Whether the disk accepts writes.
pub(crate) fn has_space(engine: &dyn Engine) -> bool {
    let stats = engine.stats();
    !stats.is_full && !stats.is_failing && !engine.is_hanging()
}

#[cfg(test)]
#[path = "shard_tests.rs"]
mod tests;
