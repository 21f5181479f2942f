//! Snapshots of shards, which backups and the archive read page by page: all keys, or those that have changed since a
//! position. The leader takes one between two transactions, and answers like any read: once that state is committed.
//! Writers do not wait for the pages.

use std::iter::Peekable;
use std::time::Duration;

use bytes::Bytes;

use super::StrongDeps;
use crate::execute::Allowance;

use super::keys::{self, HardState};
use super::record::Record;
use super::shard::{State, load_backlog, load_sections};
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{FoundValue, Outcome, Reply};
use ringkeep_engines::has_lost_data;
use ringkeep_ring::shard::{Position, ReplicaState, ShardId};
use ringkeep_storage::Engine;
use ringkeep_storage::engine::KeysSnapshot;
use ringkeep_wire::snapshot::{PAGE_ITEMS_MAX, SnapshotPage, SnapshotRequest};

/// The most bytes of keys and records in a page. A larger value has its own. It fits into the smallest frame.
const PAGE_BYTES: usize = 512 << 10;
/// The most open snapshots of a node. Another one replaces the one that was read least recently.
const OPEN_MAX: usize = 8;
/// How long a snapshot waits for the request of its next page.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The unread rest of one state of a shard.
pub struct ShardSnapshot {
    position: Position,
    is_whole: bool,
    records: Peekable<KeysSnapshot>,
    /// The version up to which the archive may have better records than this replica, whose disk has lost some.
    archived: Option<Time>,
    /// After an error, further pages would lack keys.
    failure: Option<Error>,
}

impl std::fmt::Debug for ShardSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardSnapshot")
            .field("position", &self.position)
            .field("is_whole", &self.is_whole)
            .finish_non_exhaustive()
    }
}

impl ShardSnapshot {
    /// Takes a snapshot of the keys that changed after `since`, or of all keys if the replica does not know these.
    pub(crate) fn take(
        id: ShardId,
        state: &State,
        since: Position,
        engine: &dyn Engine,
    ) -> Result<Self> {
        let generation = state.hard_state.generation;
        let changed = if since == Position::default() {
            None
        } else {
            state.backlog.keys_since(since)
        };
        let is_whole = changed.is_none();
        let records: KeysSnapshot = if let Some(changed) = changed {
            let changed = changed.iter().map(|key| keys::record(id, generation, key));
            engine.snapshot_keys(changed.collect())?
        } else {
            all_records(id, generation, engine)?
        };
        Ok(Self {
            position: state.backlog.position(),
            is_whole,
            records: records.peekable(),
            archived: None,
            failure: None,
        })
    }

    /// Like `take`. It or one of its pages fails if it would replace archived records with what damage has left of them.
    pub(crate) fn take_unless_damaged(
        id: ShardId,
        state: &State,
        since: Position,
        deps: &StrongDeps,
    ) -> Result<Self> {
        let mut snapshot = Self::take(id, state, since, deps.engine())?;
        let is_alone = || {
            let owners = deps
                .source
                .current()
                .and_then(|topology| topology.present_owners(id));
            owners.is_some_and(|owners| owners.len() == 1)
        };
        if since != Position::default() && has_lost_data(deps.engine()) && is_alone() {
            if snapshot.is_whole {
                return Err(only_copy());
            }
            snapshot.archived = Some(since.version);
        }
        Ok(snapshot)
    }

    /// Takes a snapshot of a replica in a directory that no member uses. `None` unless a batch after `since` may have
    /// changed a key.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub fn of_stored(id: ShardId, since: Time, engine: &dyn Engine) -> Result<Option<Self>> {
        if engine.get(&keys::hard_state(id))?.is_none() {
            return Ok(None);
        }
        let hard_state = HardState::load(id, engine)?;
        let backlog = load_backlog(id, &hard_state, engine)?;
        let mut later = backlog.later_than(since);
        let is_unchanged = hard_state.replica_state != ReplicaState::Incomplete
            && load_sections(id, &hard_state, engine)?.is_empty()
            && backlog.base().version <= since
            && later.all(|batch| batch.keys().next().is_none());
        if is_unchanged {
            return Ok(None);
        }
        Ok(Some(Self {
            position: backlog.position(),
            is_whole: true,
            records: all_records(id, hard_state.generation, engine)?.peekable(),
            archived: None,
            failure: None,
        }))
    }

    /// Reads the next page, which may take reads of the disk. Only the last page can be empty.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine. All later calls fail, too.
    pub fn next_page(&mut self) -> Result<SnapshotPage> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let items = self
            .next_items()
            .inspect_err(|error| self.failure = Some(error.clone()))?;
        Ok(SnapshotPage {
            position: self.position,
            is_whole: self.is_whole,
            items,
            more: self.records.peek().is_some(),
        })
    }

    fn next_items(&mut self) -> Result<Vec<(Bytes, Option<FoundValue>)>> {
        let mut items = Vec::new();
        let mut bytes = 0;
        while let Some(item) = self.records.next_if(|item| {
            if let Ok((key, record)) = item {
                bytes += key.len() + record.as_ref().map_or(0, Bytes::len);
            }
            items.is_empty() || items.len() < PAGE_ITEMS_MAX && bytes <= PAGE_BYTES
        }) {
            let (key, record) = item?;
            let record = record.as_ref().map(Record::decode).transpose()?;
            let found = record.map(Record::into_found);
            // A lost change looks like a delete, or shows an earlier record.
            let version = found.as_ref().map_or(Time(0), |found| found.version);
            if self.archived.is_some_and(|archived| version <= archived) {
                return Err(only_copy());
            }
            items.push((keys::user_key(key), found));
        }
        Ok(items)
    }
}

fn only_copy() -> Error {
    Error::invalid(
        "it may have the only copy of keys that a damaged disk has lost, so some shards are not archived: see \
        \"ringkeep status\"",
    )
}

fn all_records(id: ShardId, generation: u64, engine: &dyn Engine) -> Result<KeysSnapshot> {
    let bounds = keys::records(id, generation);
    let all = engine.snapshot(&bounds.from, &bounds.to)?;
    Ok(Box::new(
        all.map(|item| item.map(|(key, record)| (key, Some(record)))),
    ))
}

/// A snapshot that a client reads.
#[derive(Debug)]
pub(crate) struct Reading {
    shard: ShardId,
    /// The cursor that asks for the next page. 0 before the first one.
    cursor: Time,
    snapshot: ShardSnapshot,
    /// The next page, if an answer had no room for it.
    unsent: Option<SnapshotPage>,
    expires: Deadline,
}

/// The open snapshots of a node, least recently read first. One with a single page never gets here.
#[derive(Debug, Default)]
pub(crate) struct Snapshots(Mutex<Vec<Reading>>);

impl Snapshots {
    /// Frees the snapshots whose reader has gone.
    pub(crate) fn expire(&self) {
        self.0.lock().retain(|reading| !reading.expires.passed());
    }

    /// Takes a new snapshot, or finds an open one. `None` if that was lost. The caller holds the lock of the shard.
    pub(crate) fn find(
        &self,
        shard: ShardId,
        state: &State,
        request: SnapshotRequest,
        deps: &StrongDeps,
    ) -> Result<Option<Reading>> {
        let SnapshotRequest { cursor, since } = request;
        if cursor == Time(0) {
            return Ok(Some(Reading {
                shard,
                cursor,
                snapshot: ShardSnapshot::take_unless_damaged(shard, state, since, deps)?,
                unsent: None,
                expires: deps.env.deadline(IDLE_TIMEOUT),
            }));
        }
        let mut open = self.0.lock();
        let index = open
            .iter()
            .position(|reading| (reading.shard, reading.cursor) == (shard, cursor));
        Ok(index.map(|index| open.remove(index)))
    }

    /// Answers with the next page, and takes its size from `room`. The caller has released the lock of the shard.
    pub(crate) fn read(
        &self,
        mut reading: Reading,
        room: &mut Allowance,
        env: &Env,
    ) -> Result<Outcome> {
        let page = match reading.unsent.take() {
            Some(page) => page,
            None => reading.snapshot.next_page()?,
        };
        // Each page has a new cursor, so that a repeated request cannot skip a page. It is never 0, which opens
        // a snapshot.
        let cursor = Time(env.random() >> 1 | 1);
        let reply = Reply::Value(FoundValue {
            version: cursor,
            expires: None,
            value: page.encode(),
        });
        if let Err(error) = room.reserve(&reply) {
            // The request is repeated with more room.
            if reading.cursor != Time(0) {
                reading.unsent = Some(page);
                self.keep(reading, env);
            }
            return Err(error);
        }
        if page.more {
            reading.cursor = cursor;
            self.keep(reading, env);
        }
        Ok(Outcome::Done {
            version: None,
            replies: [reply].into(),
        })
    }

    fn keep(&self, mut reading: Reading, env: &Env) {
        reading.expires = env.deadline(IDLE_TIMEOUT);
        let mut open = self.0.lock();
        if open.len() == OPEN_MAX {
            open.remove(0);
        }
        open.push(reading);
    }
}
