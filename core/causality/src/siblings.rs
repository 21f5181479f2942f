//! The record of a key: its version vector and its siblings, with put, merge and the reader's view.
//! A sibling disappears only if the context of a later write covers it. A merge never fails.
//! After "dotted version vectors" (Preguiça et al., 2012), as used by Riak.

use std::fmt;

use bytes::Bytes;
use smallvec::SmallVec;

use super::encoding;
use super::version::Clock;
use ringkeep_base::Dot;
use ringkeep_base::planted;

/// The content of a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Payload {
    /// A value, possibly empty.
    Value(Bytes),
    /// A delete.
    Tombstone,
}

/// One of several concurrent versions of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sibling {
    /// The id of the write that created this version.
    pub dot: Dot,
    /// The value or the tombstone.
    pub payload: Payload,
    /// Expiry time in Unix milliseconds. Readers compare it with their own clock.
    pub expires: Option<u64>,
}

impl Sibling {
    /// Whether this is a value that has not expired at `now_ms`.
    #[must_use]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.value(now_ms).is_some()
    }

    /// The value, unless this is a tombstone or has expired at `now_ms`.
    #[must_use]
    pub fn value(&self, now_ms: u64) -> Option<&Bytes> {
        match &self.payload {
            Payload::Value(value) if self.expires.is_none_or(|expires| now_ms < expires) => {
                Some(value)
            }
            _ => None,
        }
    }
}

/// The siblings of a record. The usual single sibling needs no allocation.
pub type Siblings = SmallVec<Sibling, 1>;

/// Hash of a record's clock, dots, kinds and expiry times. Equal hashes mean equal records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RecordHash(pub u128);

impl fmt::Debug for RecordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// All that a replica holds for a key. The clock covers every sibling's dot; siblings are sorted by dot.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Record {
    /// Covers every write that is stored here or superseded.
    pub clock: Clock,
    /// The versions that no known write supersedes, sorted by dot.
    pub siblings: Siblings,
}

impl Record {
    /// Creates the record of a key's first write.
    #[must_use]
    pub fn first(sibling: Sibling) -> Self {
        let mut record = Self::default();
        record.clock.observe(sibling.dot);
        record.siblings.push(sibling);
        record
    }

    /// Joins the clocks. Keeps a sibling if both records have it or if the other clock does not cover it.
    /// Commutative, associative and idempotent.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut clock = self.clock.clone();
        clock.join(&other.clock);
        let mut siblings = Siblings::with_capacity(self.siblings.len().max(other.siblings.len()));
        let mut left = self.siblings.iter().peekable();
        let mut right = other.siblings.iter().peekable();
        loop {
            let (candidate, rival) = match (left.peek(), right.peek()) {
                (Some(a), Some(b)) if a.dot == b.dot => {
                    siblings.push((*a).clone());
                    left.next();
                    right.next();
                    continue;
                }
                (Some(a), Some(b)) if a.dot < b.dot => (left.next(), &other.clock),
                (Some(_), None) => (left.next(), &other.clock),
                (_, Some(_)) => (right.next(), &self.clock),
                (None, None) => break,
            };
            if let Some(sibling) = candidate
                && !rival.covers(sibling.dot)
            {
                siblings.push(sibling.clone());
            }
        }
        planted!(MergeDropsSibling => let siblings = siblings.pop().into_iter().collect());
        Self { clock, siblings }
    }

    /// Applies a write: drops the siblings that the context covers, joins the context and adds the new
    /// sibling. The new dot must be later than every time in this record and in the context.
    #[must_use]
    pub fn put(&self, context: &Clock, sibling: Sibling) -> Self {
        let mut clock = self.clock.clone();
        clock.join(context);
        debug_assert!(
            !clock.covers(sibling.dot),
            "{:?} was issued before: {clock:?}",
            sibling.dot
        );
        clock.observe(sibling.dot);
        let mut siblings: Siblings = self
            .siblings
            .iter()
            .filter(|old| !context.covers(old.dot))
            .cloned()
            .collect();
        let at = siblings.partition_point(|old| old.dot < sibling.dot);
        siblings.insert(at, sibling);
        Self { clock, siblings }
    }

    /// Drops the sibling of this write, as if a later write had superseded it. Ignores unknown writes.
    #[must_use]
    pub fn without(mut self, write: Option<Dot>) -> Self {
        if let Some(write) = write {
            self.siblings.retain(|sibling| sibling.dot != write);
        }
        self
    }

    /// Drops siblings that no reader can see after `write`: values that expired by `expired_ms` and, if
    /// `write` is a delete, older tombstones. Otherwise they would pile up in keys that are written often.
    #[must_use]
    pub fn tidied(mut self, write: Dot, expired_ms: u64) -> Self {
        let deletes = self
            .sibling(write)
            .is_some_and(|sibling| sibling.payload == Payload::Tombstone);
        self.siblings.retain(|sibling| {
            let is_redundant_tombstone = deletes && sibling.payload == Payload::Tombstone;
            let expired = sibling.expires.is_some_and(|expires| expires <= expired_ms);
            sibling.dot == write || !is_redundant_tombstone && !expired
        });
        self
    }

    /// Applies a write whose context is this record's own clock. Avoids the copies that `put` makes.
    #[must_use]
    pub fn replace(mut self, sibling: Sibling) -> Self {
        debug_assert!(
            !self.clock.covers(sibling.dot),
            "{:?} was issued before: {:?}",
            sibling.dot,
            self.clock
        );
        self.clock.observe(sibling.dot);
        self.siblings.clear();
        self.siblings.push(sibling);
        self
    }

    /// The number of values, live or expired. Tombstones do not count.
    #[must_use]
    pub fn values(&self) -> usize {
        self.siblings
            .iter()
            .filter(|sibling| matches!(sibling.payload, Payload::Value(_)))
            .count()
    }

    /// The sibling with the greatest dot (time, then actor).
    #[must_use]
    pub fn winner(&self) -> Option<&Sibling> {
        self.siblings.last()
    }

    /// The sibling that a last-write-wins bucket shows: the winner, if it is a live value.
    #[must_use]
    pub fn shown(&self, now_ms: u64) -> Option<&Sibling> {
        self.winner().filter(|sibling| sibling.is_live(now_ms))
    }

    /// The values that have not expired, sorted by dot.
    pub fn live(&self, now_ms: u64) -> impl Iterator<Item = &Sibling> {
        self.siblings
            .iter()
            .filter(move |sibling| sibling.is_live(now_ms))
    }

    /// The sibling that this write created, if it is still here.
    #[must_use]
    pub fn sibling(&self, dot: Dot) -> Option<&Sibling> {
        self.siblings.iter().find(|sibling| sibling.dot == dot)
    }

    /// Whether merging the other record into this one changes nothing.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        self.clock.dominates(&other.clock)
            && self.siblings.iter().all(|sibling| {
                !other.clock.covers(sibling.dot) || other.sibling(sibling.dot).is_some()
            })
    }

    /// Hash of clock, dots, kinds and expiry times. It omits payloads, because a dot identifies its payload.
    #[must_use]
    pub fn hash(&self) -> RecordHash {
        encoding::hash(self)
    }

    /// Length of the record's encoding, in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        encoding::encoded_len(self)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use ringkeep_base::{Actor, CopyNumber, NodeNumber, Time};

    pub(crate) fn actor(node: u32) -> Actor {
        Actor {
            node: NodeNumber(node),
            copy: CopyNumber(7),
        }
    }

    pub(crate) fn dot(node: u32, time: u64) -> Dot {
        Dot {
            time: Time(time),
            actor: actor(node),
        }
    }

    pub(crate) fn value(node: u32, time: u64) -> Sibling {
        let payload = Payload::Value(Bytes::from(format!("{node}@{time}")));
        Sibling {
            dot: dot(node, time),
            payload,
            expires: None,
        }
    }

    fn dots(record: &Record) -> Vec<Dot> {
        record.siblings.iter().map(|sibling| sibling.dot).collect()
    }

    #[test]
    fn a_put_drops_what_its_context_covers_and_nothing_else() {
        let both = Record::first(value(1, 5)).merge(&Record::first(value(2, 6)));
        let context: Clock = [dot(1, 5)].into_iter().collect();
        let after = both.put(&context, value(1, 9));
        assert_eq!(dots(&after), [dot(2, 6), dot(1, 9)]);
        assert!(after.clock.dominates(&both.clock));
    }

    #[test]
    fn a_put_without_context_in_a_siblings_bucket_covers_nothing() {
        let record = Record::first(value(1, 5)).put(&Clock::new(), value(1, 6));
        assert_eq!(dots(&record), [dot(1, 5), dot(1, 6)]);
    }

    #[test]
    fn replace_is_a_put_with_the_records_own_clock() {
        let both = Record::first(value(1, 5)).merge(&Record::first(value(2, 6)));
        let put = both.put(&both.clock, value(1, 9));
        assert_eq!(both.replace(value(1, 9)), put);
        assert_eq!(dots(&put), [dot(1, 9)]);
    }

    #[test]
    fn a_superseded_sibling_does_not_come_back_by_merging() {
        let old = Record::first(value(1, 5));
        let new = old.put(&old.clock, value(2, 8));
        assert_eq!(old.merge(&new), new);
        assert_eq!(new.merge(&old), new);
        assert!(new.contains(&old) && !old.contains(&new));
    }

    #[test]
    fn concurrent_writes_stay_as_siblings_and_the_greatest_dot_wins() {
        let merged = Record::first(value(1, 5)).merge(&Record::first(value(2, 5)));
        assert_eq!(dots(&merged), [dot(1, 5), dot(2, 5)]);
        assert_eq!(merged.winner().map(|winner| winner.dot), Some(dot(2, 5)));
    }

    #[test]
    fn a_tombstone_or_an_expired_winner_shows_nothing() {
        let mut late = value(2, 9);
        late.expires = Some(1_000);
        let record = Record::first(value(1, 5)).put(&Clock::new(), late);
        assert_eq!(record.shown(999).map(|shown| shown.dot), Some(dot(2, 9)));
        assert_eq!(record.shown(1_000), None);
        assert_eq!(
            record.live(1_000).map(|live| live.dot).collect::<Vec<_>>(),
            [dot(1, 5)]
        );
        let tombstone = Sibling {
            dot: dot(3, 10),
            payload: Payload::Tombstone,
            expires: None,
        };
        let deleted = record.replace(tombstone);
        assert_eq!((deleted.shown(0), deleted.live(0).count()), (None, 0));
    }
}
