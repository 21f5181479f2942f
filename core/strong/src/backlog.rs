//! The recent batches of a shard: their log positions, the keys that they changed, and the outcomes
//! of the requests that they executed.
//!
//! Every replica stores them in a ring buffer of `STORED` entries next to its records. A leader uses
//! them to work out which keys another replica lacks, and to recognise retried requests.

use std::collections::VecDeque;

use bytes::Bytes;
use hashbrown::HashMap;
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::planted::{self, Bug};
use ringkeep_wire::strong::{BatchInfo, Position, RequestId};

/// Batches that every replica keeps, in memory and on disk. Few, so that new ones replace others that are still
/// in the memtable and in the CPU cache. With 1,024, a fifth of the CPU time of a put went into flushes.
pub(crate) const STORED: usize = 128;
/// The most batches that a leader keeps in memory for followers that lack them.
pub(crate) const KEPT: usize = 1_024;
/// Batches that are kept in memory while another replica is being copied.
pub(crate) const KEPT_COPYING: usize = 1 << 16;
/// Outcomes to keep before old ones are removed.
const ANSWERS: usize = 1 << 14;
/// Counts for each record and batch in addition to its bytes. It limits their number as well.
pub(crate) const RECORD_BYTES: usize = 128;
/// The shortest time to keep an outcome, in milliseconds. Clients do not retry for longer than
/// this.
pub(crate) const ANSWERS_KEPT_MS: u64 = 120_000;

/// The last batches of a shard, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backlog {
    /// The position just before the oldest batch.
    base: Position,
    batches: VecDeque<BatchInfo>,
    /// The sequence number of the next batch. Its entry on disk overwrites that of the batch `STORED`
    /// numbers earlier.
    next: u64,
    answers: RecentAnswers,
}

/// The result of looking up a request that may be a retry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestState {
    /// The request has not been executed.
    New,
    /// The batch with this version executed the request. The outcome is empty if it was too large
    /// to keep.
    Answered(Time, Bytes),
    /// The client has received the answer and has sent newer requests since.
    Over,
    /// The request may have been executed, but so long ago that its outcome was removed.
    Unknown,
}

/// An encoded outcome. That of a put needs no allocation.
type KeptOutcome = SmallVec<[u8; 16]>;

/// The latest request of each slot of each client, with its outcome.
#[derive(Clone, Debug, Default)]
struct RecentAnswers {
    /// Only looked up by key: the order of this map is never used.
    latest: HashMap<(u64, u32), (u32, Time, KeptOutcome), FxBuildHasher>,
    /// Outcomes up to this version may have been removed.
    forgotten: Time,
    /// The number of outcomes at which the next cleanup runs.
    crowded: usize,
}

impl RecentAnswers {
    fn note(&mut self, version: Time, id: RequestId, outcome: &[u8]) {
        self.latest.insert((id.client, id.slot), (id.number, version, SmallVec::from_slice(outcome)));
        if self.latest.len() >= self.crowded.max(ANSWERS) {
            let least = Time::from_unix_ms(version.unix_ms().saturating_sub(ANSWERS_KEPT_MS));
            self.latest.retain(|_, (_, version, _)| *version > least);
            self.forgotten = self.forgotten.max(least);
            self.crowded = self.latest.len() * 2;
        }
    }
}

impl Backlog {
    /// Creates an empty backlog that continues after `base`. Number 0 is reserved for the very
    /// first batch of a shard, so a loaded backlog that contains it is complete.
    pub(crate) fn after(base: Position) -> Self {
        let answers = RecentAnswers { forgotten: base.version, ..RecentAnswers::default() };
        Self { base, answers, next: u64::from(base != Position::default()), ..Self::default() }
    }

    /// Builds the backlog from the entries found on disk, which may be in any order.
    ///
    /// # Errors
    /// `Corruption` if an entry cannot be decoded.
    pub(crate) fn load(entries: impl Iterator<Item = Bytes>) -> Result<Self> {
        let mut found = entries.map(|entry| decode(&entry)).collect::<Result<Vec<_>>>()?;
        found.sort_unstable_by_key(|(number, _)| *number);
        let mut backlog = Self::default();
        let Some((first, oldest)) = found.first() else { return Ok(backlog) };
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
                backlog = Self { next: number + 1, ..Self::after(info.position()) };
            }
        }
        Ok(backlog)
    }

    /// The position of the last batch, which is the log position of the replica.
    pub(crate) fn position(&self) -> Position {
        self.batches.back().map_or(self.base, BatchInfo::position)
    }

    /// The oldest position after which the batches take at most this many bytes.
    pub(crate) fn tail(&self, bytes_max: usize) -> Position {
        let mut bytes = 0;
        let fits = |info: &&BatchInfo| {
            bytes += bytes_of(info);
            bytes <= bytes_max
        };
        let dropped = self.batches.len() - self.batches.iter().rev().take_while(fits).count();
        let before = dropped.checked_sub(1).and_then(|last| self.batches.get(last));
        before.map_or(self.base, BatchInfo::position)
    }

    /// The batches after a position. `None` if the position is not in this replica's history, or is
    /// older than the backlog.
    pub(crate) fn since(&self, position: Position) -> Option<impl Iterator<Item = &BatchInfo> + Clone> {
        // Versions increase with each batch. Search from the end, because most callers lack few batches, and
        // the older ones are not in the CPU cache.
        let later = self.batches.iter().rev().take_while(|batch| batch.position().version > position.version);
        let index = self.batches.len() - later.count();
        let before = index.checked_sub(1).and_then(|last| self.batches.get(last));
        let is_known = before.map_or(self.base, BatchInfo::position) == position;
        is_known.then(|| self.batches.range(index..))
    }

    /// The last position of each term, the latest first.
    pub(crate) fn ends(&self) -> Vec<Position> {
        let mut ends: Vec<Position> = Vec::new();
        let known = self.batches.iter().rev().map(BatchInfo::position);
        for position in known.chain([self.base]).filter(|position| *position != Position::default()) {
            if ends.last().is_none_or(|end| end.term != position.term) {
                ends.push(position);
            }
        }
        ends
    }

    /// The latest position that this replica shares with another one, given the last position of
    /// each of the other's terms. Replicas that share a batch share all batches before it.
    pub(crate) fn common(&self, ends: &[Position]) -> Option<Position> {
        let own = self.ends();
        let shared = ends.iter().find_map(|end| {
            let same = own.iter().find(|own| own.term == end.term)?;
            Some(if same.version < end.version { *same } else { *end })
        });
        shared
            .or_else(|| (self.base == Position::default()).then_some(self.base))
            .filter(|position| self.since(*position).is_some())
    }

    /// The number of the next batch.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Appends a batch.
    pub(crate) fn push(&mut self, info: BatchInfo) {
        if let Some((id, outcome)) = info.request() {
            self.answers.note(info.position().version, id, outcome);
        }
        self.batches.push_back(info);
        self.next += 1;
    }

    /// Drops old batches, but not the last `STORED`, and at a leader not those that a follower still lacks:
    /// `kept` is the position of the follower that is furthest behind, and the most batches to keep for it.
    pub(crate) fn trim(&mut self, kept: Option<(Position, usize)>) {
        while self.batches.len() > STORED
            && let Some(oldest) = self.batches.front().map(BatchInfo::position)
            && kept.is_none_or(|(known, most)| oldest <= known || self.batches.len() > most)
        {
            self.batches.pop_front();
            self.base = oldest;
        }
    }

    /// Removes the batches after a position that `since` knows, and the outcomes of their requests.
    pub(crate) fn truncate(&mut self, position: Position) {
        while self.batches.back().is_some_and(|last| last.position() > position) {
            let taken = self.batches.pop_back().and_then(|batch| Some(batch.request()?.0));
            self.next -= 1;
            if let Some(id) = taken {
                // An earlier batch may have canceled the same request.
                let canceled = self.batches.iter().rev().find_map(|batch| {
                    let (earlier, outcome) = batch.request()?;
                    (earlier == id).then(|| (id.number, batch.position().version, outcome.into()))
                });
                // A client reuses a slot only after it has the answer to the slot's previous
                // request.
                let before = (id.number.wrapping_sub(1), position.version, KeptOutcome::new());
                self.answers.latest.insert((id.client, id.slot), canceled.unwrap_or(before));
            }
        }
    }

    /// Looks up a request. `seen` is the greatest version that the client had seen when it first
    /// sent the request; the batch that executes the request always has a greater one. So an outcome up
    /// to `seen` belongs to an earlier attempt, which was canceled.
    pub(crate) fn recognise(&self, id: RequestId, seen: Time) -> RequestState {
        if planted::is(Bug::RepeatsCountTwice) {
            return RequestState::New;
        }
        match self.answers.latest.get(&(id.client, id.slot)) {
            Some((number, version, outcome)) if *number == id.number && *version > seen => {
                RequestState::Answered(*version, Bytes::copy_from_slice(outcome))
            }
            Some((number, ..)) if *number > id.number => RequestState::Over,
            Some(_) => RequestState::New,
            None if seen >= self.answers.forgotten => RequestState::New,
            None => RequestState::Unknown,
        }
    }
}

/// The approximate size of a batch in a message, without its records.
pub(crate) fn bytes_of(info: &BatchInfo) -> usize {
    RECORD_BYTES + info.encoded().len()
}

/// Decodes an entry on disk: its number, then the batch.
fn decode(bytes: &Bytes) -> Result<(u64, BatchInfo)> {
    let number = bytes.first_chunk::<8>().map(|bytes| u64::from_le_bytes(*bytes));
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
    use ringkeep_storage::Batch;
    use ringkeep_wire::strong::{ShardId, Term};

    fn encode(number: u64, info: &BatchInfo) -> Bytes {
        let (mut batch, shard) = (Batch::new(), ShardId { partition: PartitionId(0), bucket: BucketId(0) });
        crate::keys::put_entry(&mut batch, shard, 0, number, info);
        batch.operations()[0].value.clone().unwrap()
    }

    fn position(round: u32, version: u64) -> Position {
        Position { term: Term { round, ..Term::default() }, version: Time(version) }
    }

    fn id(number: u32) -> RequestId {
        RequestId { client: 1, slot: 2, number }
    }

    fn entry(round: u32, version: u64, request: (RequestId, &'static [u8])) -> BatchInfo {
        BatchInfo::new(position(round, version), [Bytes::from(version.to_string())].iter(), Some(request))
    }

    fn info(round: u32, version: u64) -> BatchInfo {
        entry(round, version, (id(u32::try_from(version).unwrap()), b"done"))
    }

    fn backlog(batches: &[(u32, u64)]) -> Backlog {
        let mut backlog = Backlog::default();
        batches.iter().for_each(|(round, version)| backlog.push(info(*round, *version)));
        backlog
    }

    #[test]
    fn replicas_find_the_last_position_that_they_share() {
        let leader = backlog(&[(1, 1), (1, 2), (3, 5), (3, 6)]);
        let common = |batches: &[(u32, u64)]| leader.common(&backlog(batches).ends());
        assert_eq!(common(&[(1, 1), (1, 2), (3, 5)]), Some(position(3, 5)));
        assert_eq!(
            common(&[(1, 1), (1, 2), (1, 3), (2, 4)]),
            Some(position(1, 2)),
            "3 and 4 were never committed"
        );
        assert_eq!(common(&[(1, 1)]), Some(position(1, 1)));
        assert_eq!(common(&[]), Some(Position::default()), "the leader knows all batches");
        assert_eq!(leader.since(position(1, 2)).unwrap().count(), 2);
        assert!(leader.since(position(2, 2)).is_none() && leader.since(position(1, 4)).is_none());
        let mut late = leader.clone();
        (7..).take(STORED - 2).for_each(|version| late.push(info(3, version)));
        late.trim(Some((position(1, 1), KEPT)));
        assert_eq!(
            late.common(&backlog(&[(1, 1)]).ends()),
            Some(position(1, 1)),
            "a follower lacks the rest"
        );
        late.trim(None);
        assert_eq!(late.common(&backlog(&[(1, 1)]).ends()), None, "forgotten");
        assert_eq!(late.common(&backlog(&[(1, 1), (1, 2), (3, 5)]).ends()), Some(position(3, 5)));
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
        assert_eq!((loaded.position(), loaded.base, loaded.next()), (whole.position(), whole.base, 3));
        let part = Backlog::load(entries(1).map(stored)).unwrap();
        assert_eq!((part.position(), part.base, part.next()), (whole.position(), position(1, 2), 3));
        let damaged = Backlog::load([0, 2].into_iter().map(stored)).unwrap();
        assert_eq!((damaged.position(), damaged.base, damaged.next()), (position(2, 3), position(2, 3), 3));
        assert!(Backlog::load([Bytes::from_static(b"short")].into_iter()).is_err());
    }

    #[test]
    fn a_repeated_request_is_recognised_or_refused() {
        let mut backlog = backlog(&[(1, 1), (1, 5)]);
        assert_eq!(
            backlog.recognise(id(5), Time(0)),
            RequestState::Answered(Time(5), Bytes::from_static(b"done"))
        );
        assert_eq!(backlog.recognise(id(4), Time(0)), RequestState::Over);
        assert_eq!(backlog.recognise(id(6), Time(0)), RequestState::New);
        let other = RequestId { client: 9, ..id(1) };
        assert_eq!(
            backlog.recognise(other, Time(0)),
            RequestState::New,
            "no entry was discarded, so an unknown request is new"
        );
        backlog.truncate(position(1, 1));
        assert_eq!((backlog.position(), backlog.next()), (position(1, 1), 1));
        assert_eq!(
            backlog.recognise(id(5), Time(0)),
            RequestState::New,
            "the batch with this request was discarded"
        );
        assert_eq!(
            backlog.recognise(id(3), Time(0)),
            RequestState::Over,
            "a late copy of an answered request"
        );
        backlog.push(entry(1, 6, (id(9), b"canceled")));
        backlog.push(entry(1, 7, (id(9), b"canceled")));
        backlog.truncate(position(1, 6));
        let known = RequestState::Answered(Time(6), Bytes::from_static(b"canceled"));
        assert_eq!(backlog.recognise(id(9), Time(5)), known, "a canceled attempt");
        assert_eq!(backlog.recognise(id(9), Time(6)), RequestState::New, "an attempt after the cancellation");
        let late = Backlog::after(position(1, 5));
        assert_eq!(late.recognise(other, Time(4)), RequestState::Unknown);
        assert_eq!(late.recognise(other, Time(5)), RequestState::New);
    }
}
