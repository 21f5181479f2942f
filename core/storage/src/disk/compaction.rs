//! Leveled compaction, as in RocksDB: each level may have a tenth of the size of the one below. A step merges a few
//! tables, so its time and its temporary space do not depend on the size of the data.
//!
//! A variable `level` is an index into `View::all`: 0 is the last and largest level, so data moves to `level - 1`.
//! "Level 0" in names and comments means the flushed runs, which have the indexes from `LEVELS` on.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::ranges::Ranges;
use super::runs::{Item, Runs};
use super::seeks::RUNS;
use super::sstable::{Hashed, Sstable, TableFiles};
use super::view::{LEVELS, Run, View, bytes_of, overlapping, range, table_for, without};
use crate::key::{ENGINE, after};
use ringkeep_base::error::Result;

/// The most runs of level 0 in one step. Each needs a file descriptor, so a step with all of them might never succeed.
const MERGED_RUNS_MAX: usize = 16;
/// The ratio between the sizes of two levels.
const FANOUT: u64 = 10;
/// Scores and shares are percentages. A level with this score is full.
const FULL: u64 = 100;
/// A table is rewritten once one part in this many is garbage. So each freed byte costs at most three written ones.
const GARBAGE_PART: u64 = 4;
/// Entries of newer runs that are skipped one by one. A seek passes more.
const SKIPPED_MAX: usize = 64;
/// A key after all others.
const END: &[u8] = &[ENGINE, u8::MAX];

/// The ranges that a step treats differently.
pub(super) struct Exceptions {
    /// Their values are left out.
    pub(super) dropped: Ranges,
    /// Their tombstones stay, because a table may still be added below them.
    pub(super) awaited: Ranges,
}

/// One step of compaction.
pub(super) struct Compaction {
    /// Sorted runs, newest first.
    inputs: Vec<Run>,
    /// The index in `View::all` of the run that gets the result.
    pub(super) target: usize,
    kind: Kind,
    /// No new table spans one of these keys, which are in order.
    cuts: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The tables enter the target as they are.
    Move,
    Merge,

    /// One table is replaced in its place, without its garbage.
    Rewrite,
}

/// The size limits of the levels that the data needs, from the last one upwards.
fn limits(view: &View, table_bytes: u64) -> Vec<u64> {
    let least = RUNS as u64 * table_bytes;
    let mut limit = bytes_of(view.run(0));
    let mut limits = vec![u64::MAX];
    while limit > least && limits.len() < LEVELS {
        limit /= FANOUT;
        limits.push(limit.max(least));
    }
    limits
}

/// The index of the level into which level 0 is merged.
fn base(view: &View, table_bytes: u64) -> usize {
    let highest = (0..LEVELS)
        .rfind(|level| !view.run(*level).is_empty())
        .unwrap_or(0);
    highest.max(limits(view, table_bytes).len() - 1)
}

/// The depth of a run, for `TableFiles::open`.
pub(super) fn depth(index: usize, base: usize) -> u8 {
    if index >= LEVELS {
        0
    } else {
        u8::try_from(base.saturating_sub(index) + 1).unwrap_or(u8::MAX)
    }
}

impl Compaction {
    /// The step for the fullest level, if one is full. Level 0 is full with `runs` runs.
    pub(super) fn of_full_level(view: &View, runs: usize, table_bytes: u64) -> Option<Self> {
        let limits = limits(view, table_bytes);
        let base = base(view, table_bytes);
        // A flushed run that overlaps nothing moves down at once, without a rewrite. Small ones wait for a merge.
        if let Some(oldest) = view.all.get(LEVELS)
            && bytes_of(oldest) >= table_bytes / 4
        {
            let step = Self::down(view, vec![Arc::clone(oldest)], base);
            if step.kind == Kind::Move {
                return Some(step);
            }
        }
        let score_of = |level: usize| {
            let bytes = bytes_of(view.run(level)).saturating_mul(FULL);
            match limits.get(level) {
                // A merge of level 0 rewrites the base level, which must therefore not grow without end.
                Some(limit) if level == base => bytes / limit,
                // After much data was deleted, these levels are far too large. Level 0 must not wait for them.
                limit => (bytes / limit.unwrap_or(&1)).min(3 * FULL),
            }
        };
        let (score, level) = (1..LEVELS).map(|level| (score_of(level), level)).max()?;
        if view.runs >= runs && view.runs as u64 * FULL / runs as u64 >= score {
            return Self::of_level_0(view, table_bytes);
        }
        if score < FULL {
            return None;
        }
        // The bytes below that a merge rewrites, in percent of the table that it moves down.
        let cost = |table: &&Arc<Sstable>| {
            let below = overlapping(view.run(level - 1), table.first(), table.last());
            bytes_of(below).saturating_mul(FULL) / table.bytes().max(1)
        };
        let table = view.run(level).iter().min_by_key(cost)?;
        Some(Self::down(
            view,
            vec![Arc::new([Arc::clone(table)])],
            level - 1,
        ))
    }

    /// The step that merges the oldest runs of level 0, unless it is empty.
    pub(super) fn of_level_0(view: &View, table_bytes: u64) -> Option<Self> {
        if view.runs == 0 {
            return None;
        }
        let oldest_runs = view.all.iter().skip(LEVELS).take(MERGED_RUNS_MAX);
        let inputs = oldest_runs.rev().cloned().collect();
        Some(Self::down(view, inputs, base(view, table_bytes)))
    }

    /// The step that adds a run below all others.
    pub(super) fn of_ingested(view: &View, run: &Run) -> Self {
        let mut step = Self::down(view, vec![Arc::clone(run)], 0);
        step.inputs.reverse();
        if step.kind == Kind::Merge {
            // The next table of the same copy then fits in without a merge.
            step.cuts
                .extend(run.last().map(|table| table.last().to_vec()));
        }
        step
    }

    /// Merges runs with the tables of the target that they overlap.
    fn down(view: &View, mut inputs: Vec<Run>, target: usize) -> Self {
        let tables = || inputs.iter().flat_map(|run| run.iter());
        let first = tables()
            .map(|table| table.first())
            .min()
            .unwrap_or_default();
        let last = tables().map(|table| table.last()).max().unwrap_or_default();
        let below = Run::from(overlapping(view.run(target), first, last));
        let kind = if below.is_empty() && inputs.len() == 1 {
            Kind::Move
        } else {
            Kind::Merge
        };
        inputs.push(below);
        Self {
            inputs,
            target,
            kind,
            cuts: Vec::new(),
        }
    }

    /// Leaves out the large tables of the target that get no key. Otherwise a sorted load, such as a restore, would
    /// rewrite all that lies between its keys and any other write.
    pub(super) fn sparing_untouched(mut self, table_bytes: u64) -> Result<Self> {
        let Some((below, above)) = self.inputs.split_last_mut() else {
            return Ok(self);
        };
        let mut merged = Vec::new();
        for table in below.iter() {
            let is_large = table.bytes() >= table_bytes / 2;
            if is_large
                && range(above, table.first(), &after(table.last()))?
                    .peek()?
                    .is_none()
            {
                self.cuts.push(table.last().to_vec());
            } else {
                merged.push(Arc::clone(table));
            }
        }
        *below = merged.into();
        Ok(self)
    }

    /// The step for a table with much garbage, if there is one. Older runs come first: once their deleted values
    /// are gone, the newer ones need no tombstones.
    pub(super) fn of_garbage(view: &View) -> Option<Self> {
        let share =
            |table: &&Arc<Sstable>| table.garbage().saturating_mul(FULL) / table.bytes().max(1);
        for (target, run) in view.all.iter().enumerate() {
            if let Some(table) = run.iter().max_by_key(share)
                && share(&table) >= FULL / GARBAGE_PART
            {
                let input: Run = Arc::new([Arc::clone(table)]);
                return Some(Self {
                    inputs: vec![input],
                    target,
                    kind: Kind::Rewrite,
                    cuts: Vec::new(),
                });
            }
        }
        None
    }

    fn tables(&self) -> impl Iterator<Item = &Arc<Sstable>> {
        self.inputs.iter().flat_map(|run| run.iter())
    }

    /// The numbers of the tables that leave their runs.
    pub(super) fn ids(&self) -> Vec<u64> {
        self.tables().map(|table| table.id()).collect()
    }

    /// Returns the tables that enter the target. `go_on` is called for each entry, and ends the step without a
    /// result if it returns false.
    pub(super) fn run(
        &self,
        view: &View,
        files: &TableFiles,
        table_bytes: u64,
        exceptions: &Exceptions,
        go_on: &mut dyn FnMut() -> bool,
    ) -> Result<Option<Vec<Arc<Sstable>>>> {
        if self.kind == Kind::Move {
            return Ok(Some(self.tables().cloned().collect()));
        }
        let scan = |run: &Run| {
            let run = Arc::clone(run);
            let tables = (0..run.len()).filter_map(move |at| run.get(at).map(|table| table.scan()));
            Box::new(tables.flatten()) as Box<dyn Iterator<Item = Item> + Send>
        };
        let mut entries = Runs::new(self.inputs.iter().map(scan), END)?;
        // The new tables know nothing of the garbage in the old ones, so it must be removed now.
        let has_garbage = self.tables().any(|table| table.garbage() > 0);
        let above = if has_garbage {
            view.above(self.target)
        } else {
            &[]
        };
        let mut newer = Newer {
            runs: without(above, &self.ids()),
            entries: None,
        };
        let mut writer = files.writer(depth(self.target, base(view, table_bytes)), table_bytes);
        let mut cuts = self.cuts.iter().peekable();
        while let Some(entry) = entries.next_start()? {
            if !go_on() {
                return Ok(None);
            }
            let key = &entry.key.user_key;
            // Tombstones stay: they hide older values once the range is forgotten.
            let is_dropped = !entry.is_tombstone() && exceptions.dropped.end_of(key).is_some();
            if is_dropped || newer.contains(key)? {
                continue;
            }
            if entry.is_tombstone()
                && exceptions.awaited.end_of(key).is_none()
                && !self.needs_tombstone(view, key)?
            {
                continue;
            }
            while cuts.next_if(|cut| cut[..] < **key).is_some() {
                writer.end_table()?;
            }
            writer.write_entry(entry)?;
            while let Some(chunk) = entries.next_chunk()? {
                writer.write_entry(chunk)?;
            }
        }
        let tables = writer.finish()?;
        let is_counted = self.tables().all(|table| table.is_counted());
        for table in &tables {
            table.is_counted.fetch_or(is_counted, Ordering::AcqRel);
            if self.kind == Kind::Rewrite {
                // The tombstones that are left are needed.
                table.garbage.store(0, Ordering::Release);
            }
        }
        Ok(Some(tables))
    }

    /// Whether an older run may contain a key. Only a rewrite has the time to look it up.
    fn needs_tombstone(&self, view: &View, key: &[u8]) -> Result<bool> {
        for table in view
            .below(self.target)
            .iter()
            .filter_map(|run| table_for(run, key))
        {
            if self.kind != Kind::Rewrite || table.first_entry(Hashed::new(key))?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The keys of the runs that are newer than a step's target.
struct Newer {
    runs: Vec<Run>,
    entries: Option<Runs>,
}

impl Newer {
    /// Whether they contain a key. Keys must be asked for in ascending order.
    fn contains(&mut self, key: &[u8]) -> Result<bool> {
        if let Some(entries) = &mut self.entries {
            for _ in 0..SKIPPED_MAX {
                match entries.peek()? {
                    Some(next) if next < key => entries.skip()?,
                    next => return Ok(next == Some(key)),
                }
            }
        }
        let entries = self.entries.insert(range(&self.runs, key, END)?);
        Ok(entries.peek()? == Some(key))
    }
}
