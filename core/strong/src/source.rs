//! Builds the next update for a follower from the leader's replica. Records are current, not historical, so an
//! update ends only at a position whose records it has.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use bytes::Bytes;
use hashbrown::HashMap;
use ringkeep_wire::strong::Batches;
use rustc_hash::FxBuildHasher;

use super::leading::{Follower, Leading, Mode};
use super::message_size::{MESSAGE_BYTES, bytes_of};
use super::shard::State;
use super::{backlog, keys};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_storage::Engine;
use ringkeep_wire::strong::{BatchInfo, Page};

/// The leader's replica, from which updates are built.
pub(crate) struct Source<'a> {
    pub(crate) id: ShardId,
    pub(crate) state: &'a State,
    pub(crate) engine: &'a dyn Engine,
    /// Most bytes of one update that is not a single record.
    pub(crate) bytes_max: usize,
}

/// An update without its shard and term.
pub(crate) struct Part {
    pub(crate) since: Position,
    /// The position whose records it has.
    pub(crate) position: Position,
    pub(crate) page: Option<Box<Page>>,
    pub(crate) batches: Batches,
    pub(crate) records: Records,
}

impl Part {
    /// An update that extends a log.
    fn extending(since: Position, batches: Batches, records: Records) -> Self {
        Self {
            since,
            position: batches.last().map_or(since, BatchInfo::position),
            page: None,
            batches,
            records,
        }
    }
}

pub(crate) use ringkeep_wire::strong::Records;

impl Source<'_> {
    /// The next update for a follower. `None` if it needs a catch-up first.
    pub(crate) fn next(&self, node: NodeNumber) -> Result<Option<Part>> {
        let Some(leading) = &self.state.leading else {
            return Ok(None);
        };
        let Some(follower) = leading.get(node) else {
            return Ok(None);
        };
        let since = follower.position;
        match &follower.mode {
            // The follower lacks only the last batch, whose records may still be in memory.
            Mode::Following
                if self
                    .state
                    .backlog
                    .back(1)
                    .is_some_and(|previous| previous.position() == since) =>
            {
                match self.uncommitted(leading, follower) {
                    Some(part) => Ok(Some(part)),
                    None => self.changes(follower),
                }
            }
            Mode::Following => Ok(self
                .changes(follower)?
                .or_else(|| self.uncommitted(leading, follower))),
            Mode::Asking => {
                let page = Page {
                    to: Some(Bytes::new()),
                    urgent: leading.needs_pages_urgently(follower),
                    ..Page::default()
                };
                Ok(Some(Part {
                    page: Some(Box::new(page)),
                    ..Part::extending(since, Batches::new(), Records::new())
                }))
            }
            Mode::CatchingUp(progress) => self
                .page(progress, since, leading.needs_pages_urgently(follower))
                .map(Some),
        }
    }

    /// The current record of a key.
    pub(crate) fn read(&self, key: &[u8]) -> Result<(Bytes, Option<Bytes>)> {
        let stored = keys::lookup(self.id, self.state.hard_state.generation, key);
        Ok((Bytes::copy_from_slice(key), self.engine.get(&stored)?))
    }

    /// Adds the current record of a key, and its size to `bytes`. `version` is that of its last change. Until that is
    /// committed, the record needs no read.
    fn add(
        &self,
        key: &[u8],
        version: Time,
        records: &mut Records,
        bytes: &mut usize,
    ) -> Result<()> {
        let written = self
            .state
            .leading
            .as_ref()
            .and_then(|leading| leading.uncommitted(version));
        let kept = written.and_then(|batch| {
            let index = batch
                .binary_search_by(|(other, _)| other[..].cmp(key))
                .ok()?;
            batch.get(index)
        });
        let record = match kept {
            Some(record) => record.clone(),
            None => self.read(key)?,
        };
        *bytes += bytes_of(&record);
        records.push(record);
        Ok(())
    }

    /// The follower's next batch, if it is not committed yet. So a follower that has all committed batches never
    /// needs a catch-up, however large the later ones are.
    fn uncommitted(&self, leading: &Leading, follower: &Follower) -> Option<Part> {
        let next = self.state.backlog.since(follower.position)?.next()?;
        if !follower.diverged.is_empty() {
            return None;
        }
        let records = leading.uncommitted(next.position().version)?.clone();
        Some(Part::extending(
            follower.position,
            [next.clone()].into(),
            records,
        ))
    }

    /// The changes since the follower's position. If they are large, only the first part of them.
    /// `None` if the follower needs a catch-up.
    fn changes(&self, follower: &Follower) -> Result<Option<Part>> {
        let Some(since) = self.state.backlog.since(follower.position) else {
            return Ok(None);
        };
        let mut later = since.clone();
        if let Some(info) = later.next()
            && later.next().is_none()
            && follower.diverged.is_empty()
        {
            // The usual case.
            let mut records = Records::new();
            let mut bytes = 0;
            for key in info.keys() {
                self.add(key, info.position().version, &mut records, &mut bytes)?;
            }
            let fits = bytes <= self.bytes_max || records.len() == 1;
            return Ok(
                fits.then(|| Part::extending(follower.position, [info.clone()].into(), records))
            );
        }
        // The index and the version of the last batch that changes each key. The order of this map is never used.
        let mut last: HashMap<&[u8], (usize, Time), FxBuildHasher> = HashMap::default();
        for (number, info) in since.clone().enumerate() {
            last.extend(
                info.keys()
                    .map(|key| (key, (number, info.position().version))),
            );
        }
        let mut batches = Batches::new();
        let mut records = Records::new();
        let mut bytes = 0;
        // Records are current, not historical. So an update may only end after the last change of
        // every key that it contains. `open` is the index of the last such batch so far, and `end` has the numbers of
        // batches and records at the last place where the update could end.
        let mut open = 0;
        let mut end = None;
        for key in &follower.diverged {
            let (last, version) = last.remove(&**key).unwrap_or_default();
            open = open.max(last);
            self.add(key, version, &mut records, &mut bytes)?;
        }
        if bytes > self.bytes_max && records.len() > 1 {
            return Ok(None);
        }
        for (number, info) in since.enumerate() {
            for key in info.keys() {
                if let Some((last, version)) = last.remove(key) {
                    open = open.max(last);
                    self.add(key, version, &mut records, &mut bytes)?;
                }
            }
            bytes += backlog::bytes_of(info);
            batches.push(info.clone());
            if open <= number {
                end = Some((batches.len(), records.len()));
            }
            if bytes > MESSAGE_BYTES && end.is_some() {
                break;
            }
            if bytes > self.bytes_max {
                return Ok(None);
            }
        }
        if let Some((ends, kept)) = end {
            batches.truncate(ends);
            records.truncate(kept);
        }
        Ok(Some(Part::extending(follower.position, batches, records)))
    }
}
