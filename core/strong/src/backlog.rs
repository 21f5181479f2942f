//! The recent batches of a shard: their log positions, the keys that they changed, and the outcomes
//! of the requests that they executed.
//!
//! Every replica stores them in a ring buffer of `STORED` entries next to its records. A leader uses
//! them to work out which keys another replica lacks. `outcomes` keeps their outcomes for longer.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{VecDeque, vec_deque};
use std::ops::Range;

use bytes::Bytes;

use super::unarchived::UnarchivedKeys;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_ring::shard::Position;
use ringkeep_wire::strong::BatchInfo;

/// Batches that every replica keeps, in memory and on disk. Few, so that new ones replace others that are still
/// in the memtable and in the CPU cache. With 1,024, a fifth of the CPU time of a put went into flushes.
pub(crate) const STORED: usize = 128;
/// Batches that stay in memory, however many bytes their keys have.
const KEPT_MIN: usize = 4;
/// The most batches that a leader keeps in memory for followers that lack them.
pub(crate) const KEPT: usize = 1_024;
/// The same between two pages of a catch-up.
pub(crate) const KEPT_CATCHING_UP: usize = 1 << 16;
/// Counts for each record and batch in addition to its bytes. It limits their number as well.
pub(crate) const RECORD_BYTES: usize = 128;

/// The last batches of a shard, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The position just before the oldest batch.
    base: Position,
    batches: VecDeque<BatchInfo>,
    /// The sequence number of the next batch. Its entry on disk overwrites that of the batch `STORED`
    /// numbers earlier.
    next: u64,
    /// The size of the batches, and that beyond which fewer than `STORED` stay.
    bytes: usize,
    pub(crate) bytes_max: Option<usize>,
    /// The entries before this number are gone from the disk.
    first_stored: u64,
    /// Continues the backlog into the past, for the archive.
    pub(crate) unarchived: UnarchivedKeys,
}

impl Backlog {
    /// Creates an empty backlog that continues after `base`. Number 0 is reserved for the very
    /// first batch of a shard, so a loaded backlog that contains it is complete. Number 1 marks the base.
    pub(crate) fn after(base: Position) -> Self {
        Self {
            base,
            next: if base == Position::default() { 0 } else { 2 },
            ..Self::default()
        }
    }

    /// Builds the backlog from the entries found on disk, which may be in any order.
    ///
    /// # Errors
    /// `Corruption` if an entry cannot be decoded.
    pub(crate) fn load(entries: impl Iterator<Item = Bytes>) -> Result<Self> {
        let mut found = entries
            .map(|entry| decode(&entry))
            .collect::<Result<Vec<_>>>()?;
        found.sort_unstable_by_key(|(number, _)| *number);
        let mut backlog = Self::default();
        let Some((first, oldest)) = found.first() else {
            return Ok(backlog);
        };
        let first_stored = *first;
        if *first > 0 {
            // The position before this batch is unknown, so the batch only marks where the backlog
            // starts.
            backlog = Self::after(oldest.position());
            backlog.next = first + 1;
            found.remove(0);
        }
        for (number, info) in found {
            if number == backlog.next {
                backlog.push(info);
            } else {
                // An entry is missing on disk. The batches before the gap are useless.
                backlog = Self {
                    next: number + 1,
                    ..Self::after(info.position())
                };
            }
        }
        Ok(Self {
            first_stored,
            ..backlog
        })
    }

    /// The position of the last batch, which is the log position of the replica.
    pub(crate) fn position(&self) -> Position {
        self.batches.back().map_or(self.base, BatchInfo::position)
    }

    /// The position just before the oldest batch.
    pub(crate) fn base(&self) -> Position {
        self.base
    }

    /// The batches with a greater version, oldest first.
    pub(crate) fn later_than(&self, version: Time) -> vec_deque::Iter<'_, BatchInfo> {
        // Versions increase with each batch. Search from the end, because most callers need few batches, and
        // the older ones are not in the CPU cache.
        let later = self
            .batches
            .iter()
            .rev()
            .take_while(|batch| batch.position().version > version);
        self.batches.range(self.batches.len() - later.count()..)
    }

    /// The oldest position after which the batches take at most this many bytes.
    pub(crate) fn tail(&self, bytes_max: usize) -> Position {
        let mut bytes = 0;
        let fits = |info: &&BatchInfo| {
            bytes += bytes_of(info);
            bytes <= bytes_max
        };
        let dropped = self.batches.len() - self.batches.iter().rev().take_while(fits).count();
        let before = dropped
            .checked_sub(1)
            .and_then(|last| self.batches.get(last));
        before.map_or(self.base, BatchInfo::position)
    }

    /// The batches after a position. `None` if the position is not in this replica's history, or is
    /// older than the backlog.
    pub(crate) fn since(
        &self,
        position: Position,
    ) -> Option<impl Iterator<Item = &BatchInfo> + Clone> {
        let later = self.later_than(position.version);
        let before = (self.batches.len() - later.len())
            .checked_sub(1)
            .and_then(|last| self.batches.get(last));
        (before.map_or(self.base, BatchInfo::position) == position).then_some(later)
    }

    /// The keys that changed after a position, sorted and each once. `None` if the position is not in this replica's
    /// history, or if some of them are forgotten.
    pub(crate) fn keys_since(&self, position: Position) -> Option<Vec<&[u8]>> {
        let mut keys = Vec::new();
        if self.since(position).is_none() {
            keys.extend(self.unarchived.since(position)?);
        }
        keys.extend(self.later_than(position.version).flat_map(BatchInfo::keys));
        // This sort makes use of the parts that are in order already.
        keys.sort();
        keys.dedup();
        Some(keys)
    }

    /// The last position of each term, latest first.
    pub(crate) fn ends(&self) -> Vec<Position> {
        let mut ends: Vec<Position> = Vec::new();
        let known = self.batches.iter().rev().map(BatchInfo::position);
        for position in known
            .chain([self.base])
            .filter(|position| *position != Position::default())
        {
            if ends.last().is_none_or(|end| end.term != position.term) {
                ends.push(position);
            }
        }
        ends
    }

    /// The number of the next batch.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Appends a batch.
    pub(crate) fn push(&mut self, info: BatchInfo) {
        self.bytes += bytes_of(&info);
        self.batches.push_back(info);
        self.next += 1;
    }

    /// Limits the memory of a backlog that was just loaded. The batches that exceed it were dropped before.
    pub(crate) fn limit_to(&mut self, bytes_max: usize) {
        self.bytes_max = Some(bytes_max);
        while self.exceeds(3) {
            self.pop();
        }
    }

    /// Whether the batches take more than this many times their memory. Beyond 1, `trim` drops those that are noted
    /// or on all owners. Beyond 2, `changed` notes the keys of the older half, so that `trim` can drop them.
    pub(crate) fn exceeds(&self, times: usize) -> bool {
        self.bytes_max.is_some_and(|most| self.bytes > times * most)
            && self.batches.len() > times * KEPT_MIN
    }

    fn pop(&mut self) {
        if let Some(oldest) = self.batches.front() {
            self.bytes -= bytes_of(oldest);
            self.unarchived.note(self.base, oldest);
            self.base = oldest.position();
            self.batches.pop_front();
        }
    }

    /// The numbers of the entries on disk whose batches were dropped for their size. The next write deletes them,
    /// because a node without a disk has them in memory, too. The entry of the base stays.
    pub(crate) fn surplus(&self) -> Range<u64> {
        let base = self.next.saturating_sub(self.batches.len() as u64 + 1);
        self.first_stored
            .max(self.next.saturating_sub(STORED as u64))..base
    }

    /// Follows each write. Drops the batches before the last `STORED`, and large ones up to the version `known`. `is_needed` gets the
    /// backlog and the position of its oldest batch.
    pub(crate) fn trim(&mut self, known: Time, is_needed: impl Fn(&Self, Position) -> bool) {
        self.first_stored = self.surplus().end;
        while let Some(oldest) = self.batches.front().map(BatchInfo::position)
            && (self.batches.len() > STORED || self.exceeds(1) && oldest.version <= known)
            && !is_needed(self, oldest)
        {
            self.pop();
        }
        if self.batches.len() <= STORED && self.batches.capacity() >= KEPT {
            self.batches.shrink_to(2 * STORED);
        }
    }

    /// The number of batches.
    pub(crate) fn len(&self) -> usize {
        self.batches.len()
    }

    /// The batch that has this many later ones.
    pub(crate) fn back(&self, later: usize) -> Option<&BatchInfo> {
        self.batches.get(self.batches.len().checked_sub(later + 1)?)
    }

    /// Removes the batches after a position that `since` knows, and returns them.
    pub(crate) fn truncate(&mut self, position: Position) -> VecDeque<BatchInfo> {
        let taken = self
            .batches
            .split_off(self.batches.len() - self.later_than(position.version).len());
        self.bytes -= taken.iter().map(bytes_of).sum::<usize>();
        self.next -= taken.len() as u64;
        taken
    }
}

/// The approximate size of a batch in a message, without its records.
pub(crate) fn bytes_of(info: &BatchInfo) -> usize {
    RECORD_BYTES + info.encoded().len()
}

/// Decodes an entry on disk: its number, then the batch.
fn decode(bytes: &Bytes) -> Result<(u64, BatchInfo)> {
    let number = bytes
        .first_chunk::<8>()
        .map(|bytes| u64::from_le_bytes(*bytes));
    let number = number.ok_or_else(|| Error::corrupt("a batch of a shard is damaged"))?;
    Ok((number, BatchInfo::decode(bytes.slice(8..))?))
}

/// The place of a batch within the ring buffer.
pub(crate) fn slot(number: u64) -> u16 {
    u16::try_from(number % STORED as u64).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::{BucketId, PartitionId};
    use ringkeep_ring::shard::ShardId;
    use ringkeep_ring::shard::Term;
    use ringkeep_storage::Batch;

    fn encode(number: u64, info: &BatchInfo) -> Bytes {
        let mut batch = Batch::new();
        let shard = ShardId {
            partition: PartitionId(0),
            bucket: BucketId(0),
        };
        crate::keys::put_entry(&mut batch, shard, 0, number, info);
        Bytes::copy_from_slice(batch.operations().next().unwrap().value.unwrap())
    }

    fn position(round: u32, version: u64) -> Position {
        Position {
            term: Term {
                round,
                ..Term::default()
            },
            version: Time(version),
        }
    }

    fn info(round: u32, version: u64) -> BatchInfo {
        BatchInfo::new(
            position(round, version),
            [Bytes::from(version.to_string())].iter(),
            None,
        )
    }

    fn backlog(batches: &[(u32, u64)]) -> Backlog {
        let mut backlog = Backlog::default();
        batches
            .iter()
            .for_each(|(round, version)| backlog.push(info(*round, *version)));
        backlog
    }

    #[test]
    fn a_backlog_knows_the_positions_of_its_last_batches() {
        let mut late = backlog(&[(1, 1), (1, 2), (3, 5), (3, 6)]);
        assert_eq!(late.ends(), [position(3, 6), position(1, 2)]);
        assert_eq!(late.since(position(1, 2)).unwrap().count(), 2);
        assert!(late.since(position(2, 2)).is_none() && late.since(position(1, 4)).is_none());
        (7..)
            .take(STORED - 2)
            .for_each(|version| late.push(info(3, version)));
        late.trim(Time(0), |_, oldest| oldest > position(1, 1));
        assert!(
            late.since(position(1, 1)).is_some(),
            "a follower lacks the rest"
        );
        late.trim(Time(0), |_, _| false);
        assert!(late.since(position(1, 1)).is_none(), "forgotten");
        assert_eq!(late.since(position(3, 5)).unwrap().count(), STORED - 1);
    }

    #[test]
    fn a_loaded_backlog_goes_on_where_the_stored_one_ended() {
        let whole = backlog(&[(1, 1), (1, 2), (2, 3)]);
        let entries = |least: u64| (0..3).filter(move |number| *number >= least).rev();
        let versions = [(1, 1), (1, 2), (2, 3)];
        let stored = |number: u64| {
            let (round, version) = versions[usize::try_from(number).unwrap()];
            encode(number, &info(round, version))
        };
        let loaded = Backlog::load(entries(0).map(stored)).unwrap();
        assert_eq!(
            (loaded.position(), loaded.base, loaded.next()),
            (whole.position(), whole.base, 3)
        );
        let part = Backlog::load(entries(1).map(stored)).unwrap();
        assert_eq!(
            (part.position(), part.base, part.next()),
            (whole.position(), position(1, 2), 3)
        );
        let damaged = Backlog::load([0, 2].into_iter().map(stored)).unwrap();
        assert_eq!(
            (damaged.position(), damaged.base, damaged.next()),
            (position(2, 3), position(2, 3), 3)
        );
        assert!(Backlog::load([Bytes::from_static(b"short")].into_iter()).is_err());
    }

    #[test]
    fn a_truncated_backlog_goes_on_after_its_last_batch() {
        let mut backlog = backlog(&[(1, 1), (1, 5), (2, 6)]);
        assert_eq!(backlog.truncate(position(1, 1)), [info(1, 5), info(2, 6)]);
        assert_eq!((backlog.position(), backlog.next()), (position(1, 1), 1));
    }
}
