//! The list of changed keys, which continues the backlog into the past while an owner lacks batches. Before a
//! batch leaves the backlog on disk, each replica records its keys with their version, unless all owners have it.
//! So any later leader can tell what the absent owner lacks. A key has one entry, however often it changes.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::StrongDeps;
use super::backlog::STORED;
use super::keys;
use super::replicas::LocalReplicas;
use super::shard::{Shard, State};
use ringkeep_base::error::Result;
use ringkeep_base::ids::Time;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_storage::key::{after, prefix_bounds};
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::strong::BatchInfo;
use ringkeep_wire::strong::{decode_positions, encode_positions};

/// Later batches are noted in advance, up to this many keys. A key that changes often then costs few writes.
const AHEAD_KEYS: usize = 1_024;
/// The most terms that a list covers.
const TERMS_MAX: usize = 256;
/// A list is given up if it has this many entries more than twice the keys of its shard. Only deleted keys can
/// cause that. Comparing the whole shard is cheaper then.
const SURPLUS_MAX: usize = 1 << 16;
/// Entries that are counted or deleted at a time.
const PAGE_KEYS: usize = 1_024;
/// How often to look for lists that are no longer needed.
const INTERVAL: Duration = Duration::from_secs(10);

/// The state of a replica's list.
#[derive(Debug, Default)]
pub(crate) struct ChangedKeys {
    /// The part of the log that the list covers: the position before it, then the last position of each term.
    /// Empty without a list.
    span: Vec<Position>,
    /// Whether the disk may have entries.
    is_stored: bool,
    /// Entries that were written since the list was last measured, and its length then.
    noted: usize,
    measured: usize,
}

/// An addition to the list. It counts once its engine batch is applied.
pub(crate) struct Noted {
    span: Vec<Position>,
    keys: usize,
}

impl ChangedKeys {
    /// Reads the span. It is void if batches have left the backlog without being noted.
    pub(crate) fn load(
        id: ShardId,
        generation: u64,
        base: Position,
        engine: &dyn Engine,
    ) -> Result<Self> {
        let Some(bytes) = engine.get(&keys::changed_span(id, generation))? else {
            return Ok(Self::default());
        };
        let mut span = decode_positions(bytes)?;
        if span.last().is_some_and(|end| end.version < base.version) {
            span.clear();
        }
        Ok(Self {
            span,
            is_stored: true,
            // Its length is unknown, and this lets the pruner measure it.
            noted: SURPLUS_MAX,
            measured: 0,
        })
    }

    /// Makes the list void in an engine batch. Its entries are deleted later.
    pub(crate) fn give_up(id: ShardId, generation: u64, batch: &mut Batch) -> Noted {
        batch.put(keys::changed_span(id, generation), encode_positions(&[]));
        Noted {
            span: Vec::new(),
            keys: 0,
        }
    }

    pub(crate) fn add(&mut self, noted: Option<Noted>) {
        if let Some(Noted { span, keys }) = noted {
            self.span = span;
            self.is_stored = true;
            self.noted += keys;
        }
    }

    /// Whether the disk may have entries.
    pub(crate) fn is_stored(&self) -> bool {
        self.is_stored
    }
}

impl State {
    /// The span of the list, if it reaches the backlog.
    fn span(&self) -> &[Position] {
        let span = &self.changed.span;
        if span
            .last()
            .is_some_and(|end| end.version >= self.backlog.base().version)
        {
            span
        } else {
            &[]
        }
    }

    /// The last position of each known term, latest first.
    fn ends(&self) -> impl Iterator<Item = Position> {
        self.backlog
            .ends()
            .into_iter()
            .chain(self.span().iter().rev().copied())
    }

    /// The latest position that this replica shares with another one, given the last position of each of the
    /// other's terms. Replicas that share a batch share all batches before it.
    pub(crate) fn common(&self, ends: &[Position]) -> Option<Position> {
        ends.iter()
            .find_map(|end| Some(self.ends().find(|own| own.term == end.term)?.min(*end)))
    }

    /// Whether the backlog and the list together have all keys that changed after a position.
    pub(crate) fn knows_changes_since(&self, position: Position) -> bool {
        let is_listed = self
            .span()
            .first()
            .is_some_and(|first| first.version <= position.version);
        self.backlog.since(position).is_some()
            || is_listed && self.common(&[position]) == Some(position)
    }

    /// The version that must be noted before `added` batches replace the last `removed` ones.
    fn due(&self, removed: usize, added: &[BatchInfo]) -> Option<Time> {
        // The oldest entry on disk only marks the base.
        let oldest = match added.len().checked_sub(STORED) {
            Some(index) => added.get(index),
            None => self.backlog.back(removed + STORED - 1 - added.len()),
        };
        // A backlog that takes too much memory can only drop batches whose keys are noted.
        let crowded = if self.backlog.exceeds(2) {
            self.backlog.back(removed + self.backlog.len() / 2)
        } else {
            None
        };
        let due = oldest
            .into_iter()
            .chain(crowded)
            .map(|batch| batch.position().version)
            .max();
        due.filter(|version| *version > self.known_version())
    }

    /// The batches up to this version are in the list, or on all owners.
    pub(crate) fn known_version(&self) -> Time {
        self.span()
            .last()
            .map_or(Time(0), |end| end.version)
            .max(self.replicated)
    }

    /// Whether keys must be noted before these batches are appended.
    pub(crate) fn must_note(&self, added: &[BatchInfo]) -> bool {
        self.due(0, added).is_some()
    }

    /// Adds what the list needs to an engine batch in which the log continues after `since` with `added`.
    pub(crate) fn note_changes(
        &self,
        id: ShardId,
        since: Position,
        added: &[BatchInfo],
        batch: &mut Batch,
    ) -> Option<Noted> {
        let removed = self.backlog.later_than(since.version).len();
        let is_cut = removed > 0
            && self
                .span()
                .last()
                .is_some_and(|end| end.version > since.version);
        let due = match self.due(removed, added) {
            Some(due) => due,
            None if is_cut => Time(0),
            None => return None,
        };
        let mut span = self.span().to_vec();
        if is_cut {
            // Entries of the batches that are taken back do no harm.
            span.retain(|end| end.version < since.version);
            extend(&mut span, since);
        }
        if span.is_empty() {
            let known = self.backlog.back(
                self.backlog
                    .later_than(self.replicated.min(since.version))
                    .len(),
            );
            span.push(known.map_or(self.backlog.base(), BatchInfo::position));
        }
        let kept = self.backlog.later_than(span.last()?.version);
        let mut versions = BTreeMap::new();
        for info in kept
            .take_while(|info| info.position().version <= since.version)
            .chain(added)
        {
            if info.position().version > due && versions.len() >= AHEAD_KEYS {
                break;
            }
            versions.extend(info.keys().map(|key| (key, info.position().version)));
            extend(&mut span, info.position());
        }
        span.drain(..span.len().saturating_sub(TERMS_MAX));
        let generation = self.hard_state.generation;
        for (key, version) in &versions {
            keys::put_changed(batch, id, generation, key, *version);
        }
        batch.put(keys::changed_span(id, generation), encode_positions(&span));
        Some(Noted {
            span,
            keys: versions.len(),
        })
    }
}

/// Lets a span end at a later position.
fn extend(span: &mut Vec<Position>, position: Position) {
    match span.as_mut_slice() {
        [_, .., end] if end.term == position.term => *end = position,
        _ => span.push(position),
    }
}

/// The version in an entry of the list. A damaged one counts as recent.
pub(crate) fn version_of(entry: &Bytes) -> Time {
    Time(
        entry
            .first_chunk()
            .copied()
            .map_or(u64::MAX, u64::from_le_bytes),
    )
}

/// Deletes lists of changed keys in the background.
#[derive(Debug)]
pub(crate) struct Pruner {
    deps: Arc<StrongDeps>,
    replicas: Arc<LocalReplicas>,
}

impl Pruner {
    pub(crate) fn new(replicas: &Arc<LocalReplicas>) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            replicas: Arc::clone(replicas),
        })
    }

    /// Deletes the lists that no owner needs any more, and those that have outgrown their shard. Runs for as long
    /// as the node does.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.deps.env.sleep(INTERVAL).await;
            for shard in self.replicas.loaded(|state| state.changed.is_stored) {
                // The next round tries again.
                let _pruned = self.prune(&shard).await;
            }
        }
    }

    async fn prune(&self, shard: &Shard) -> Result<()> {
        let (generation, is_due) = {
            let state = shard.writable()?;
            (
                state.hard_state.generation,
                state.changed.noted >= state.changed.measured.max(SURPLUS_MAX),
            )
        };
        let id = shard.id;
        let mut is_too_long = false;
        if is_due {
            let entries = self
                .count(keys::changed(id, generation, &[]), usize::MAX)
                .await?;
            let enough = entries.saturating_sub(SURPLUS_MAX) / 2;
            is_too_long = self
                .count(keys::record(id, generation, &[]), enough)
                .await?
                < enough;
            let changed = &mut shard.writable()?.changed;
            changed.noted = 0;
            changed.measured = entries;
        }
        let mut bounds = prefix_bounds(&keys::changed(id, generation, &[]));
        loop {
            let began = self.deps.env.now();
            {
                let mut state = shard.writable()?;
                let is_needed = state
                    .span()
                    .last()
                    .is_some_and(|end| end.version > state.replicated);
                if is_needed && !std::mem::take(&mut is_too_long) {
                    return Ok(());
                }
                let page =
                    self.deps
                        .engine()
                        .scan(&bounds.from, &bounds.to, PAGE_KEYS, usize::MAX)?;
                let mut batch = Batch::new();
                ChangedKeys::give_up(id, generation, &mut batch);
                for (key, _) in &page.items {
                    batch.delete(key.clone());
                }
                let last = if page.more { page.items.last() } else { None };
                if last.is_none() {
                    batch.delete(keys::changed_span(id, generation));
                }
                self.deps.engine().apply(batch.freeing_space())?;
                state.changed = ChangedKeys {
                    is_stored: last.is_some(),
                    ..ChangedKeys::default()
                };
                let Some((last, _)) = last else { return Ok(()) };
                bounds.from = after(last);
            }
            self.deps.throttle.rest(began).await;
        }
    }

    /// Counts the engine keys with a prefix, until there are enough.
    async fn count(&self, prefix: Bytes, enough: usize) -> Result<usize> {
        let mut bounds = prefix_bounds(&prefix);
        let mut count = 0;
        while count < enough {
            let began = self.deps.env.now();
            let page = self
                .deps
                .engine()
                .scan(&bounds.from, &bounds.to, PAGE_KEYS, 1 << 20)?;
            count += page.items.len();
            match page.items.last() {
                Some((last, _)) if page.more => bounds.from = after(last),
                _ => break,
            }
            self.deps.throttle.rest(began).await;
        }
        Ok(count)
    }
}
