//! The rules by which one head follows another, without I/O: its points in time, and the age of its segments.
//!
//! Ages are measured by the archive's own clock, which is in the head and never goes back. A head refuses to name a
//! new segment that is half a day old, and the collector deletes only those that were a day old in a head that it has
//! read. So neither a wrong clock nor a stalled process can delete a segment that a later head names.

use std::collections::BTreeSet;

use crate::Head;
use crate::seal::DataKey;
use crate::segment::SegmentId;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, HeadRevision};

pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;
/// A head names no new segment that is older.
const NAMING_MS_MAX: u64 = DAY_MS / 2;
/// One write advances the clock by at most this, so that a wrong wall clock does not expire the history.
const STEP_MS_MAX: u64 = HOUR_MS;
/// A write is recognised among this many last ones.
const TOKENS_MAX: usize = 64;

/// The part of a head that only `Archive` reads and writes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Ledger {
    /// `None` in a head that no archive has stored.
    pub(crate) key: Option<DataKey>,
    /// The archive's clock. It starts at the Unix time.
    pub(crate) clock_ms: u64,
    /// The time for which all scrubs together have run.
    pub(crate) scrubbed_ms: u64,
    /// A random number of each of the last writes, newest first.
    pub(crate) tokens: Vec<u64>,
    /// The counter of the first head after the last copy. Since then, runs and marks were only added.
    pub(crate) span: u64,
    /// The points in time since then, oldest first.
    pub(crate) moments: Vec<Moment>,
}

/// A write that added runs or marks to a complete head.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Moment {
    pub(crate) time_ms: u64,
    /// The number of runs after it.
    pub(crate) runs: usize,
    /// The shards that had no mark at the moment before.
    pub(crate) marked: Vec<ShardId>,
    pub(crate) strong_ms: Option<u64>,
    pub(crate) eventual_ms: Option<u64>,
}

impl Ledger {
    pub(crate) fn key(&self) -> Result<&DataKey> {
        let key = self.key.as_ref();
        key.ok_or_else(|| {
            Error::invalid("the head is not from an archive: read or create it first")
        })
    }
}

/// Converts the wall clock to the archive's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArchiveClock {
    clock_ms: u64,
    written_ms: u64,
}

impl ArchiveClock {
    pub(crate) fn of(head: &Head) -> Self {
        Self {
            clock_ms: head.ledger.clock_ms,
            written_ms: head.written_ms,
        }
    }

    pub(crate) fn at(self, unix_ms: u64) -> u64 {
        let step = unix_ms.saturating_sub(self.written_ms).min(STEP_MS_MAX);
        self.clock_ms.saturating_add(step)
    }
}

impl Head {
    /// The predecessor of an archive's first head.
    pub(crate) fn origin(key: DataKey, unix_ms: u64) -> Self {
        Self {
            written_ms: unix_ms,
            ledger: Ledger {
                key: Some(key),
                clock_ms: unix_ms,
                ..Ledger::default()
            },
            ..Self::default()
        }
    }

    /// Makes this head the successor of `old`. It begins a new span if `old` must go to the history.
    pub(crate) fn follow(&mut self, old: &Self, unix_ms: u64, token: u64) -> Result<()> {
        self.counter = old.counter.saturating_add(1);
        self.written_ms = unix_ms;
        self.ledger = old.ledger.clone();
        self.ledger.clock_ms = ArchiveClock::of(old).at(unix_ms);
        self.ledger.tokens.insert(0, token);
        self.ledger.tokens.truncate(TOKENS_MAX);
        self.check_new_segments(old)?;
        if !self.extends(old) {
            self.ledger.span = self.counter;
            self.ledger.moments.clear();
        }
        let is_first = self.ledger.moments.is_empty();
        let is_new = |shard: &ShardId| !is_first && !old.marks.contains_key(shard);
        let marked: Vec<ShardId> = self.marks.keys().copied().filter(is_new).collect();
        let has_grown = self.runs.len() > old.runs.len() || !marked.is_empty();
        if self.is_complete() && (is_first || has_grown) {
            self.ledger.moments.push(Moment {
                time_ms: unix_ms,
                runs: self.runs.len(),
                marked,
                strong_ms: self.strong_ms,
                eventual_ms: self.eventual_ms,
            });
        }
        Ok(())
    }

    fn check_new_segments(&self, old: &Self) -> Result<()> {
        let key = self.ledger.key()?;
        if self.runs.iter().any(|run| run.key != *key) {
            return Err(Error::invalid(
                "a run was written for another archive: write it again",
            ));
        }
        let named: BTreeSet<SegmentId> = old.segments().map(|segment| segment.id).collect();
        let oldest_ms = self.ledger.clock_ms.saturating_sub(NAMING_MS_MAX);
        let mut ids = self.segments().map(|segment| segment.id);
        match ids.find(|id| id.clock_ms < oldest_ms && !named.contains(id)) {
            Some(id) => Err(Error::new(
                ErrorKind::Timeout,
                format!(
                    "{} is older than 12 hours, and may be collected: write its run again",
                    id.name()
                ),
            )),
            None => Ok(()),
        }
    }

    /// Whether this head can still show all points of `old`.
    fn extends(&self, old: &Self) -> bool {
        let is_same = |(a, b): (&BucketSettings, &BucketSettings)| a.id == b.id && a.same_as(b);
        self.runs.starts_with(&old.runs)
            && old.marks.keys().all(|shard| self.marks.contains_key(shard))
            && self.buckets.len() == old.buckets.len()
            && self.buckets.iter().zip(&old.buckets).all(is_same)
            && self.generation == old.generation
            && self.partitions == old.partitions
            && (self.is_complete() || !old.is_complete())
    }

    /// Whether `attempt` is this head, or one of the last before it.
    pub(crate) fn descends_from(&self, attempt: &Self) -> bool {
        let token = self.token_of(attempt.counter);
        token.is_some() && token == attempt.token_of(attempt.counter)
    }

    /// The token of one of the last writes.
    fn token_of(&self, counter: u64) -> Option<u64> {
        // Each write adds one token at the front, so the difference of the counters is the index of its token.
        let distance = self.counter.checked_sub(counter)?;
        let index = usize::try_from(distance).ok()?;
        self.ledger.tokens.get(index).copied()
    }

    /// Identifies the write of this head.
    #[must_use]
    pub fn revision(&self) -> HeadRevision {
        HeadRevision {
            edition: self.edition(),
            counter: self.counter,
            token: self.token_of(self.counter).unwrap_or(0),
        }
    }

    /// Whether this head has all that an earlier write has stored. `None` if too many others have followed that write:
    /// the times alone prove nothing, because a clock may have been set back.
    #[must_use]
    pub fn includes(&self, earlier: HeadRevision) -> Option<bool> {
        if self.counter < earlier.counter || !self.edition().includes(earlier.edition) {
            return Some(false);
        }
        let token = self.token_of(earlier.counter)?;
        Some(token == earlier.token)
    }

    /// The head as it was at its last point at or before a time. The marks only say which shards count.
    pub(crate) fn rewound(&self, at_ms: u64) -> Option<Self> {
        let mut head = self.clone();
        while head.ledger.moments.last()?.time_ms > at_ms {
            let undone = head.ledger.moments.pop()?;
            for shard in &undone.marked {
                head.marks.remove(shard);
            }
            let moment = head.ledger.moments.last()?;
            head.runs.truncate(moment.runs);
            head.written_ms = moment.time_ms;
            head.strong_ms = moment.strong_ms;
            head.eventual_ms = moment.eventual_ms;
        }
        Some(head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The head after further writes, which have this token and leave the times as they are.
    fn after(head: &Head, writes: usize, token: u64) -> Head {
        let mut head = head.clone();
        for _ in 0..writes {
            let old = head.clone();
            head.follow(&old, old.written_ms, token).unwrap();
        }
        head
    }

    #[test]
    fn a_head_never_seems_to_include_a_write_to_its_copy() {
        let copy = Head::origin(DataKey::generate().unwrap(), 1_000);
        let upload = after(&copy, 1, 1);
        let revision = upload.revision();
        assert_eq!(after(&upload, 5, 2).includes(revision), Some(true));
        assert_eq!(copy.includes(revision), Some(false));
        assert_eq!(after(&copy, 5, 2).includes(revision), Some(false));
        assert_eq!(after(&copy, 2 * TOKENS_MAX, 2).includes(revision), None);
    }
}
