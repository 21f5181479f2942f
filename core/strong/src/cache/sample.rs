//! The values among which the evictor chooses. Neighbours in key order can all be popular, so a sample goes on until it
//! has values that are nearly as old as those that were evicted before.

use std::cmp::Reverse;

use bytes::Bytes;

use ringkeep_base::ids::Time;
use ringkeep_ring::shard::ShardId;

/// The most values that are evicted from one sample.
const VICTIMS_MAX: usize = 64;
/// A sample has at least this many values for each one that is evicted.
const FACTOR: usize = 4;
/// The values and the bytes after which a sample ends in any case.
const SEEN_MAX: usize = 2_048;
const SEEN_BYTES_MAX: u64 = 16 << 20;

/// A value in a sample.
pub(super) struct Candidate {
    pub(super) shard: ShardId,
    pub(super) key: Bytes,
    pub(super) version: Time,
    pub(super) bytes: u64,
    pub(super) age_ms: u64,
    /// That of its pages, if it is a large collection.
    pub(super) anchor: Option<Bytes>,
}

pub(super) struct Sample {
    wanted_bytes: u64,
    old_age_ms: u64,
    /// The oldest first.
    oldest: Vec<Candidate>,
    seen: usize,
    seen_bytes: u64,
}

impl Sample {
    pub(super) fn new(wanted_bytes: u64, usual_age_ms: u64) -> Self {
        Self {
            wanted_bytes,
            old_age_ms: usual_age_ms * 3 / 4,
            oldest: Vec::new(),
            seen: 0,
            seen_bytes: 0,
        }
    }

    pub(super) fn seen(&self) -> usize {
        self.seen
    }

    pub(super) fn push(&mut self, candidate: Candidate) {
        self.seen += 1;
        self.seen_bytes += candidate.bytes;
        let rank = |candidate: &Candidate| (Reverse(candidate.age_ms), candidate.version);
        let at = self
            .oldest
            .partition_point(|other| rank(other) <= rank(&candidate));
        self.oldest.insert(at, candidate);
        self.oldest.truncate(VICTIMS_MAX);
    }

    pub(super) fn is_complete(&self) -> bool {
        let has_choice = self.seen >= FACTOR * VICTIMS_MAX
            || self.seen >= 2 * FACTOR
                && self.seen_bytes >= self.wanted_bytes * (FACTOR as u64 + 1);
        let old = self
            .oldest
            .iter()
            .filter(|candidate| candidate.age_ms >= self.old_age_ms);
        let has_old = old.clone().count() == VICTIMS_MAX
            || old.map(|candidate| candidate.bytes).sum::<u64>() >= self.wanted_bytes;
        has_choice && has_old || self.seen >= SEEN_MAX || self.seen_bytes >= SEEN_BYTES_MAX
    }

    /// The values that may be evicted, the oldest first.
    pub(super) fn into_oldest(self) -> impl Iterator<Item = Candidate> {
        self.oldest.into_iter().take(self.seen.div_ceil(FACTOR))
    }
}
