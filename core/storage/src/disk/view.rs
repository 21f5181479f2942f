//! An immutable snapshot of the tables. They form sorted runs: one for each level, and one for each flush in level
//! 0. A newer run hides the older ones. Readers hold a view, and never wait for a flush or a compaction.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::UserKey;

use super::list::List;
use super::runs::{Item, Runs};
use super::seeks::Seeks;
use super::sstable::{Hashed, Sstable};
use crate::engine::Lsn;
use ringkeep_base::error::Result;

/// The number of levels below level 0.
pub(super) const LEVELS: usize = 6;

/// Tables in key order that do not overlap.
pub(super) type Run = Arc<[Arc<Sstable>]>;

/// The tables of a run that overlap the keys from `first` to `last`, both included.
pub(super) fn overlapping<'a>(
    run: &'a [Arc<Sstable>],
    first: &[u8],
    last: &[u8],
) -> &'a [Arc<Sstable>] {
    let (_before, rest) = run.split_at(run.partition_point(|table| table.last() < first));
    let (overlap, _after) = rest.split_at(rest.partition_point(|table| table.first() <= last));
    overlap
}

/// The table of a run that may contain a key.
pub(super) fn table_for<'a>(run: &'a [Arc<Sstable>], key: &[u8]) -> Option<&'a Arc<Sstable>> {
    run.get(run.partition_point(|table| table.last() < key))
        .filter(|table| table.first() <= key)
}

/// The size of tables in bytes.
pub(super) fn bytes_of(tables: &[Arc<Sstable>]) -> u64 {
    tables.iter().map(|table| table.bytes()).sum()
}

/// A snapshot of the tables.
pub(super) struct View {
    /// Oldest first: the `LEVELS` from the last one upwards, then the runs of level 0. So a flush changes no index.
    pub(super) all: Vec<Run>,
    /// Number of the table list.
    pub(super) number: u64,
    /// The last batch in the tables. Log replay starts after it.
    pub(super) flushed: Lsn,
    pub(super) tables: usize,
    /// The number of runs in level 0.
    pub(super) runs: usize,
    pub(super) bytes: u64,
    pub(super) seeks: Seeks,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("tables", &self.tables)
            .finish_non_exhaustive()
    }
}

impl View {
    pub(super) fn new(mut all: Vec<Run>, number: u64, flushed: Lsn) -> Self {
        let mut flushes = all.split_off(LEVELS);
        flushes.retain(|run| !run.is_empty());
        let runs = flushes.len();
        all.append(&mut flushes);
        debug_assert!(
            all.iter()
                .all(|run| run.is_sorted_by(|table, next| table.last() < next.first()))
        );
        let tables = all.iter().map(|run| run.len()).sum();
        let bytes = all.iter().map(|run| bytes_of(run)).sum();
        Self {
            all,
            number,
            flushed,
            tables,
            runs,
            bytes,
            seeks: Seeks::default(),
        }
    }

    /// The tables of the run with this index in `all`.
    pub(super) fn run(&self, index: usize) -> &[Arc<Sstable>] {
        self.all.get(index).map_or(&[], |run| run)
    }

    /// The runs that are older than the one with this index.
    pub(super) fn below(&self, index: usize) -> &[Run] {
        let (older, _) = self.all.split_at(index);
        older
    }

    /// The runs that are newer than the one with this index.
    pub(super) fn above(&self, index: usize) -> &[Run] {
        let (_, newer) = self.all.split_at(index + 1);
        newer
    }

    /// The size of the runs in level 0.
    pub(super) fn level_0_bytes(&self) -> u64 {
        self.all.iter().skip(LEVELS).map(|run| bytes_of(run)).sum()
    }

    /// All tables, oldest run first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Sstable>> {
        self.all.iter().flat_map(|run| run.iter())
    }

    /// The table list that describes this view.
    pub(super) fn list(&self, next_table: u64) -> List {
        let listed = |run: &Run| run.iter().map(|table| table.listed()).collect::<Vec<_>>();
        let (lower_levels, flushes) = self.all.split_at(LEVELS);
        let level_0: Vec<_> = flushes.iter().rev().map(listed).collect();
        let mut levels = vec![level_0];
        for run in lower_levels.iter().rev() {
            levels.push(if run.is_empty() {
                Vec::new()
            } else {
                vec![listed(run)]
            });
        }
        List {
            number: self.number,
            flushed: self.flushed,
            next_table,
            levels,
        }
    }

    /// Returns the value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let hashed = Hashed::new(key);
        for table in self.all.iter().rev().filter_map(|run| table_for(run, key)) {
            if let Some(entry) = table.first_entry(hashed)? {
                if entry.is_tombstone() {
                    return Ok(None);
                }
                return table.value_of(entry).map(Some);
            }
        }
        Ok(None)
    }

    /// The size of a key's value, or 0 for a tombstone. `None` if it has neither.
    pub(super) fn value_bytes(&self, key: &[u8]) -> Result<Option<usize>> {
        for table in self.all.iter().rev().filter_map(|run| table_for(run, key)) {
            if let Some(entry) = table.first_entry(Hashed::new(key))? {
                return Ok(Some(entry.value.len() + super::chunks::bytes_after(&entry)));
            }
        }
        Ok(None)
    }

    /// Estimates the size of a range. The keys of each table count as evenly spread numbers.
    pub(super) fn estimate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        let share = |table: &Arc<Sstable>| {
            let first = table.first();
            let last = table.last();
            let common = first
                .iter()
                .zip(last)
                .take_while(|(one, other)| one == other)
                .count();
            // The eight bytes after the common prefix of the table, padded with zeros.
            let number = |key: &[u8]| {
                let digits = key
                    .clamp(first, last)
                    .iter()
                    .skip(common)
                    .chain(&[0; 8])
                    .take(8);
                digits.fold(0, |number, digit| number << 8 | u128::from(*digit))
            };
            let bytes = u128::from(table.bytes()) * number(to).saturating_sub(number(from));
            u64::try_from(bytes / (number(last) - number(first)).max(1)).unwrap_or(u64::MAX)
        };
        self.all
            .iter()
            .flat_map(|run| overlapping(run, from, to.max(from)))
            .map(share)
            .sum()
    }

    /// Merged entries with `from <= key < to`, in key order. Tombstones are included as `None`.
    pub(super) fn range(&self, from: &[u8], to: &[u8]) -> Result<Runs> {
        range(&self.all, from, to)
    }
}

/// The runs without the tables that have these numbers.
pub(super) fn without(runs: &[Run], ids: &[u64]) -> Vec<Run> {
    runs.iter()
        .map(|run| {
            run.iter()
                .filter(|table| !ids.contains(&table.id()))
                .cloned()
                .collect()
        })
        .collect()
}

/// Merges the entries of runs, oldest first, with `from <= key < to`.
pub(super) fn range(runs: &[Run], from: &[u8], to: &[u8]) -> Result<Runs> {
    let runs = runs.iter().rev().filter_map(|run| {
        let first = run.partition_point(|table| table.last() < from);
        if run.get(first)?.first() >= to {
            return None;
        }
        let run = Arc::clone(run);
        let mut from = Bound::Included(UserKey::from(from));
        // `Runs` checks the end of the range. An index lookup for it would cost as much as a short scan.
        let entries = (first..run.len()).filter_map(move |at| {
            let sstable = run.get(at)?;
            let start = std::mem::replace(&mut from, Bound::Unbounded);
            Some(sstable.table.range((start, Bound::Unbounded)))
        });
        Some(Box::new(entries.flatten()) as Box<dyn Iterator<Item = Item> + Send>)
    });
    Runs::new(runs, to)
}
