//! The outcomes of recent requests, by which a leader recognises a repeated one. All shards of a node share one
//! table and one budget. An outcome ends after two minutes, or when its client reuses the slot. If the budget is
//! used up, the token with the most outcomes loses its oldest ones.
//!
//! A missing outcome never leads to a second execution. The batch that executes a request has a greater version
//! than the request's `seen`, and each shard knows up to which version outcomes may be missing.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::backlog::Backlog;
use super::large_outcomes::LargeOutcomes;
use ringkeep_base::Env;
use ringkeep_base::error::Result;
use ringkeep_base::ids::Time;
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::Outcome;
use ringkeep_ring::shard::Position;
use ringkeep_wire::strong::{BatchInfo, RequestId, decode_outcome, encode_outcome};

/// How long an outcome is kept. Callers must repeat a request within this time.
pub(crate) const KEPT_SECONDS: u32 = 120;
/// The memory of an outcome without its bytes, in a tree whose nodes are half empty.
const ENTRY_BYTES: usize = 160;
/// The largest outcome in a log entry. For a larger one, the entry has `LARGE`, its hash, and the outcome for a
/// replica that lacks it.
const INLINE_BYTES_MAX: usize = 1_024;
const LARGE: u8 = 0xff;

/// The result of looking up a request that may be a retry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestState {
    /// The request has not been executed.
    New,
    /// The batch with this version executed the request. `decode` reads its outcome.
    Answered(Time, Bytes),
    /// The client has received the answer and has sent newer requests since.
    Over,
    /// The request may have been executed, but so long ago that its outcome was removed.
    Unknown,
    /// The request repeats one that was executed with another token.
    Foreign,
}

/// The outcomes of all shards of a node.
#[derive(Debug)]
pub(crate) struct Outcomes(Mutex<Table>);

#[derive(Debug)]
struct Table {
    bytes_max: usize,
    bytes: usize,
    /// Elapsed seconds since the node started. Versions cannot measure age: a wrong clock may have issued them.
    second: u32,
    /// The number of the last `ShardOutcomes`.
    logs: u64,
    /// By `RequestId::token`.
    tokens: BTreeMap<u64, TokenOutcomes>,
    large: LargeOutcomes,
}

/// The outcomes of all clients that use one token.
#[derive(Debug)]
struct TokenOutcomes {
    /// The latest request of each slot of each client. Clients choose their ids, and no choice slows down a
    /// tree. It also grows and shrinks in small pieces, which the allocator can reuse.
    latest: BTreeMap<(u64, u32), Entry>,
    bytes: usize,
    /// No outcome is older than this second.
    oldest: u32,
    /// Outcomes from before this second were removed early, to stay within the budget.
    kept_since: u32,
}

#[derive(Debug)]
struct Entry {
    number: u32,
    second: u32,
    /// The `ShardOutcomes` whose log has the batch. 0 if the batch was taken back.
    log: u64,
    version: Time,
    /// The encoded outcome. That of a put needs no allocation.
    outcome: SmallVec<u8, 16>,
}

/// The outcomes of the batches in the log of one replica.
#[derive(Debug)]
pub(crate) struct ShardOutcomes {
    all: Arc<Outcomes>,
    /// Tells this log from those of other shards, and from earlier ones of this shard.
    log: u64,
    /// Outcomes up to this version may be missing for all tokens.
    forgotten: Time,
    /// The greatest version in each later second with an outcome, oldest first.
    seconds: VecDeque<(u32, Time)>,
}

/// The hash of a large outcome in a log entry, and the bytes after it.
fn split_large(kept: &[u8]) -> Option<(u64, &[u8])> {
    let (hash, rest) = kept.strip_prefix(&[LARGE])?.split_first_chunk()?;
    Some((u64::from_le_bytes(*hash), rest))
}

/// Whether the outcome of a batch is kept only in memory.
pub(crate) fn has_large_outcome(info: &BatchInfo) -> bool {
    info.request()
        .is_some_and(|(_, kept)| split_large(kept).is_some())
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES
            + if self.outcome.spilled() {
                self.outcome.len()
            } else {
                0
            }
    }
}

impl TokenOutcomes {
    fn remove_before(&mut self, second: u32) {
        self.latest.retain(|_, entry| entry.second >= second);
        self.bytes = self.latest.values().map(Entry::bytes).sum();
        self.oldest = self
            .latest
            .values()
            .map(|entry| entry.second)
            .min()
            .unwrap_or(second);
    }

    /// Removes at least an eighth, oldest first, so that this scan is rare.
    fn remove_oldest(&mut self) {
        let mut seconds: Vec<u32> = self.latest.values().map(|entry| entry.second).collect();
        let eighth = seconds.len() / 8;
        let (_, last_removed, _) = seconds.select_nth_unstable(eighth);
        self.kept_since = self.kept_since.max(*last_removed + 1);
        self.remove_before(self.kept_since);
    }
}

impl Table {
    /// Outcomes from before this second have ended.
    fn kept_since(&self) -> u32 {
        self.second.saturating_sub(KEPT_SECONDS)
    }

    fn insert(&mut self, id: RequestId, entry: Entry) {
        let token = self
            .tokens
            .entry(id.token)
            .or_insert_with(|| TokenOutcomes {
                latest: BTreeMap::new(),
                bytes: 0,
                oldest: self.second,
                kept_since: 0,
            });
        let added = entry.bytes();
        let removed = match token.latest.entry((id.client, id.slot)) {
            // Batches of different shards arrive in any order. The later request now also stands for this one.
            btree_map::Entry::Occupied(mut later) if later.get().number > entry.number => {
                later.get_mut().second = entry.second;
                return;
            }
            btree_map::Entry::Occupied(mut earlier) => {
                let earlier = earlier.insert(entry);
                if earlier.number < id.number
                    && let Some((hash, _)) = split_large(&earlier.outcome)
                {
                    self.large.remove(id.token, hash);
                }
                earlier.bytes()
            }
            btree_map::Entry::Vacant(free) => {
                free.insert(entry);
                0
            }
        };
        token.bytes = token.bytes + added - removed;
        self.bytes = self.bytes + added - removed;
        while self.bytes > self.bytes_max
            && let Some(largest) = self.tokens.values_mut().max_by_key(|token| token.bytes)
        {
            self.bytes -= largest.bytes;
            largest.remove_oldest();
            self.bytes += largest.bytes;
        }
    }
}

impl Outcomes {
    /// Creates a table with budgets for the small and for the large outcomes.
    pub(crate) fn new(bytes_max: usize, large_bytes_max: usize) -> Arc<Self> {
        let tokens = BTreeMap::new();
        let large = LargeOutcomes::new(large_bytes_max);
        Arc::new(Self(Mutex::new(Table {
            bytes_max,
            bytes: 0,
            second: 0,
            logs: 0,
            tokens,
            large,
        })))
    }

    /// Removes outcomes when their time is over, for as long as the node runs.
    pub(crate) async fn expire(self: Arc<Self>, env: Env) {
        let began = env.now();
        loop {
            env.sleep(Duration::from_secs(1)).await;
            let elapsed = env.now().saturating_duration_since(began);
            self.advance(u32::try_from(elapsed.as_secs()).unwrap_or(u32::MAX));
        }
    }

    fn advance(&self, second: u32) {
        let mut table = self.0.lock();
        table.second = second;
        let since = table.kept_since();
        table.large.remove_before(since);
        table.tokens.retain(|_, token| {
            if token.oldest < since {
                token.remove_before(since);
            }
            !token.latest.is_empty() || token.kept_since > since
        });
        table.bytes = table.tokens.values().map(|token| token.bytes).sum();
    }

    /// The outcomes of a replica that was just loaded or copied: those of its backlog.
    pub(crate) fn of(self: &Arc<Self>, backlog: &Backlog) -> ShardOutcomes {
        let log = {
            let mut table = self.0.lock();
            table.logs += 1;
            table.logs
        };
        let all = Arc::clone(self);
        let forgotten = backlog.base().version;
        let mut outcomes = ShardOutcomes {
            all,
            log,
            forgotten,
            seconds: VecDeque::new(),
        };
        for info in backlog.later_than(Time(0)) {
            outcomes.note(info);
        }
        outcomes
    }
}

impl ShardOutcomes {
    /// Starts again with another log of the same shard.
    pub(crate) fn replace(&mut self, backlog: &Backlog) {
        *self = self.all.of(backlog);
    }

    /// Encodes an outcome for the log entry with this version.
    pub(crate) fn encode(&self, token: u64, outcome: &Outcome, version: Time) -> Vec<u8> {
        let bytes = encode_outcome(outcome);
        if bytes.len() <= INLINE_BYTES_MAX {
            return bytes;
        }
        let hash = self.keep_large(token, bytes.into());
        let lacking = if let Outcome::Done { .. } = outcome {
            Outcome::Forgotten { version }
        } else {
            Outcome::Unknown
        };
        [&[LARGE][..], &hash.to_le_bytes(), &encode_outcome(&lacking)].concat()
    }

    /// Decodes the outcome of a log entry.
    ///
    /// # Errors
    /// `Corruption` if the bytes are invalid.
    pub(crate) fn decode(&self, token: u64, kept: Bytes) -> Result<Outcome> {
        let Some((hash, lacking)) = split_large(&kept) else {
            return decode_outcome(kept);
        };
        let large = self.all.0.lock().large.get(token, hash);
        decode_outcome(large.unwrap_or_else(|| kept.slice_ref(lacking)))
    }

    /// Keeps an outcome that is too large for its log entry. Returns its hash.
    pub(crate) fn keep_large(&self, token: u64, outcome: Bytes) -> u64 {
        let hash = xxh3_64(&outcome);
        let mut table = self.all.0.lock();
        let second = table.second;
        table.large.insert(token, second, hash, outcome);
        hash
    }

    /// The large outcomes of these entries, with their tokens, as far as they fit into `room`.
    pub(crate) fn large<'a>(
        &self,
        entries: impl Iterator<Item = &'a BatchInfo>,
        mut room: usize,
    ) -> Vec<(u64, Bytes)> {
        let large = |info: &BatchInfo| {
            let (id, kept) = info.request()?;
            let (hash, _) = split_large(kept)?;
            let outcome = self.all.0.lock().large.get(id.token, hash)?;
            room = room.checked_sub(outcome.len())?;
            Some((id.token, outcome))
        };
        entries.filter_map(large).collect()
    }

    /// Keeps the outcome of a batch that was appended to the log.
    pub(crate) fn note(&mut self, info: &BatchInfo) {
        let Some((id, outcome)) = info.request() else {
            return;
        };
        let version = info.position().version;
        let outcome = SmallVec::from(outcome);
        let mut table = self.all.0.lock();
        let second = table.second;
        let since = table.kept_since();
        table.insert(
            id,
            Entry {
                number: id.number,
                second,
                log: self.log,
                version,
                outcome,
            },
        );
        drop(table);
        match self.seconds.back_mut() {
            Some((last, greatest)) if *last == second => *greatest = version.max(*greatest),
            _ => self.seconds.push_back((second, version)),
        }
        while let Some(&(_, version)) = self.seconds.front().filter(|(second, _)| *second < since) {
            self.forgotten = self.forgotten.max(version);
            self.seconds.pop_front();
        }
    }

    /// The outcomes up to a version, latest first, in entries without keys.
    pub(crate) fn until(&self, version: Time) -> impl Iterator<Item = BatchInfo> {
        let mut found = Vec::new();
        for (token, outcomes) in &self.all.0.lock().tokens {
            let own = outcomes
                .latest
                .iter()
                .filter(|(_, entry)| entry.log == self.log && entry.version <= version);
            found.extend(own.map(|(&(client, slot), entry)| {
                let id = RequestId {
                    token: *token,
                    client,
                    slot,
                    number: entry.number,
                };
                let position = Position {
                    version: entry.version,
                    ..Position::default()
                };
                BatchInfo::new(position, [].iter(), Some((id, &entry.outcome)))
            }));
        }
        found.sort_by_key(BatchInfo::position);
        found.into_iter().rev()
    }

    /// Removes the outcome of a batch that was never committed. `backlog` has the batches that remain.
    pub(crate) fn take_back(&mut self, info: &BatchInfo, backlog: &Backlog) {
        let Some((id, _)) = info.request() else {
            return;
        };
        // The number stays, because it shows that the earlier requests of the slot are over.
        if let Some(token) = self.all.0.lock().tokens.get_mut(&id.token)
            && let Some(entry) = token.latest.get_mut(&(id.client, id.slot))
            && (entry.number, entry.log) == (id.number, self.log)
        {
            entry.log = 0;
        }
        // An earlier batch may have canceled the same request.
        let is_same =
            |earlier: &&BatchInfo| earlier.request().is_some_and(|(other, _)| other == id);
        if let Some(canceled) = backlog.later_than(Time(0)).rfind(is_same) {
            self.note(canceled);
        }
    }

    /// Looks up a request. `seen` is a time from before the client first sent it; the batch that executes the
    /// request always has a greater version. So an outcome up to `seen` belongs to an earlier attempt, which was
    /// canceled. `again` says whether an earlier attempt may have been executed.
    pub(crate) fn recognise(&self, id: RequestId, seen: Time, again: bool) -> RequestState {
        planted!(RepeatsCountTwice => return RequestState::New);
        let table = self.all.0.lock();
        let own = table.tokens.get(&id.token);
        let slot = (id.client, id.slot);
        let is_request = |entry: &Entry| (entry.number, entry.log) == (id.number, self.log);
        let has_request = |token: &TokenOutcomes| token.latest.get(&slot).is_some_and(is_request);
        match own.and_then(|token| token.latest.get(&slot)) {
            Some(entry) if entry.number > id.number => return RequestState::Over,
            Some(entry) if is_request(entry) && entry.version > seen => {
                return RequestState::Answered(
                    entry.version,
                    Bytes::copy_from_slice(&entry.outcome),
                );
            }
            Some(entry) if is_request(entry) => return RequestState::New,
            None if again && table.tokens.values().any(has_request) => {
                return RequestState::Foreign;
            }
            _ => {}
        }
        let since = table
            .kept_since()
            .max(own.map_or(0, |token| token.kept_since));
        let mut missing = self
            .seconds
            .iter()
            .take_while(|(second, _)| *second < since);
        if seen < self.forgotten || missing.any(|(_, version)| seen < *version) {
            RequestState::Unknown
        } else {
            RequestState::New
        }
    }
}

#[cfg(test)]
#[path = "outcomes_tests.rs"]
mod tests;
