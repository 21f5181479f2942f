//! Messages of strong buckets: clients' transactions, and replication and elections among the
//! owners of a shard. A shard is the part of a bucket in one partition. Its leader orders all
//! changes, and the other owners apply them in that order. docs/internals/FORMATS.md has the layouts.

use bytes::{Buf, BufMut, Bytes};
use smallvec::SmallVec;

use super::codec::{
    Reader, flag, put_count, put_length, put_long_bytes, put_short_bytes, read_flags, read_list,
};
use super::layout::{Layout, layout};
use super::message::{EMPTY, KEY_BYTES_MAX};
use super::scratch::with_scratch;
use super::transaction::FLAG_TOKEN;
use crate::codec::read_short_list;
use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_ring::shard::{Position, ShardId, Term};

pub use super::catch_up::{Digest, Page, Progress, Section};
pub use super::election::{Ballot, Vote};
pub use super::read_lease::{
    LEASE_HOLDERS_MAX, LEASED_SHARDS_MAX, LeaseAnswer, LeaseHolder, LeaseRequest,
};
pub use super::transaction::{
    Answer, Answers, Early, RequestId, Sender, TRANSACTIONS_MAX, Transact, Transacted, Transaction,
    Transactions, decode_outcome, encode_outcome,
};
pub use ringkeep_commands::FoundValue;

/// Maximum number of updates in a message, and of batches, records and keys in an update.
pub const UPDATE_PARTS_MAX: usize = 1 << 16;

/// Bytes of a log entry without keys and request.
const INFO_BYTES_MIN: usize = 33;
/// Bytes of a log entry before its keys: the position and their number.
const INFO_HEAD_BYTES: usize = 32;
/// Bytes of a request in a log entry between its token and its outcome: the id and a length.
const REQUEST_HEAD_BYTES: usize = 20;
/// Set in the flags of a log entry if a request follows.
const INFO_FLAG_REQUEST: u8 = 1;
/// Bytes of the length before a key.
const KEY_LENGTH_BYTES: usize = 2;
/// Bytes of a position: the term and the version.
const POSITION_BYTES: usize = 20 + 8;
/// Bytes of a large outcome before its content: the token and a length.
const OUTCOME_BYTES_MIN: usize = 8 + 4;
/// Bytes of a deleted record besides its key.
const RECORD_BYTES_MIN: usize = KEY_LENGTH_BYTES + 1;
/// Bytes of an update without changes: flags, shard, term, four versions, and the counts of batches and records.
const UPDATE_BYTES_MIN: usize = 1 + 6 + 20 + 4 * 8 + 2 * 4;

/// A log entry without its records: its position, the keys that it changed, and the request that created it.
/// That is enough to find out what another replica lacks, and to recognise a retried request. It stays
/// encoded, because replicas keep many entries and read few.
#[derive(PartialEq, Eq, Debug)]
pub struct BatchInfo {
    position: Position,
    /// The entry of one short key needs no allocation.
    encoded: SmallVec<u8, 112>,
}

/// The batches of an update. Most have one.
pub type Batches = SmallVec<BatchInfo, 1>;
/// Keys with their records, or `None` for a deleted one.
pub type Records = SmallVec<(Bytes, Option<Bytes>), 1>;

/// Takes a replica from one log position to another. An update without changes only asks whether
/// the replica still follows this leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Update {
    /// The shard.
    pub shard: ShardId,
    /// The leader's term.
    pub term: Term,
    /// The position at which the update starts. The replica must have it in its log.
    pub since: Position,
    /// The version of the position after the update. Its term is the leader's.
    pub version: Time,
    /// Whether that is the leader's latest position.
    pub latest: bool,
    /// Whether a full disk should store the update. A leader whose own disk is full sets this if it cannot commit
    /// otherwise, because reads and deletes wait for its last batches.
    pub uses_reserve: bool,
    /// The leader's batches up to this version are committed.
    pub committed: Time,
    /// All owners have the leader's batches up to this version.
    pub replicated: Time,
    /// Set if the update does not extend the replica's log, but is a page of a catch-up. Only the last page has
    /// batches.
    pub page: Option<Box<Page>>,
    /// The batches between the two positions.
    pub batches: Batches,
    /// The current records of all keys that these batches changed. `None` if the key was deleted.
    pub records: Records,
    /// The outcomes that are too large for the entries of these batches, each with the token of its request.
    pub large_outcomes: Vec<(u64, Bytes)>,
}

/// A replica's answer to an update.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Updated {
    /// The replica has reached this position, or a later one of the same term.
    Done,
    /// Like `Done`, but the replica may still lack batches that it acknowledged before its machine
    /// lost power.
    Doubted,
    /// The replica follows a later term.
    Refused {
        /// The term that the replica follows.
        current_term: Term,
    },
    /// The replica's log does not contain the position at which the update starts.
    Behind {
        /// The replica's last position in each term, latest first. Empty if it has no data.
        ends: Vec<Position>,
    },
    /// The replica has changed other keys after that position, in batches that were never
    /// committed. The leader must send their current records, too.
    Diverged {
        /// The keys to send.
        keys: Vec<Bytes>,
    },
    /// The replica needs another page.
    CatchingUp(Box<Progress>),
    /// The replica's disk is full. Nothing was stored.
    Full,
}

const FLAG_SAME_TERM: u8 = 1;
const FLAG_PAGE: u8 = 2;
const FLAG_LATEST: u8 = 4;
const FLAG_RESERVE: u8 = 8;
const FLAG_OUTCOMES: u8 = 16;

layout!(ShardId { partition, bucket });
layout!(Term {
    epoch,
    round,
    leader
});
layout!(Position { term, version });

/// Encodes a list of positions.
#[must_use]
pub fn encode_positions(positions: &[Position]) -> Bytes {
    let mut out = Vec::new();
    put_count(&mut out, positions.len());
    for position in positions {
        position.put(&mut out);
    }
    out.into()
}

/// Decodes what `encode_positions` returned.
///
/// # Errors
/// `Corruption` if the bytes are invalid.
pub fn decode_positions(bytes: Bytes) -> Result<Vec<Position>> {
    read_positions(&mut Reader::new(bytes))
}

fn read_positions(reader: &mut Reader) -> Result<Vec<Position>> {
    read_list(reader, UPDATE_PARTS_MAX, POSITION_BYTES, Position::read)
}

impl Clone for BatchInfo {
    /// The derived clone copies byte by byte.
    fn clone(&self) -> Self {
        Self {
            position: self.position,
            encoded: SmallVec::from(self.encoded.as_slice()),
        }
    }
}

impl BatchInfo {
    /// Creates an entry. The outcome of the request is encoded.
    #[must_use]
    pub fn new<'a>(
        position: Position,
        keys: impl ExactSizeIterator<Item = &'a Bytes>,
        request: Option<(RequestId, &[u8])>,
    ) -> Self {
        with_scratch(|out| {
            position.put(out);
            put_count(out, keys.len());
            for key in keys {
                put_short_bytes(out, key);
            }
            request
                .map(|(id, _)| id)
                .unwrap_or_default()
                .put_token(flag(request.is_some(), INFO_FLAG_REQUEST), out);
            if let Some((id, outcome)) = request {
                id.put(out);
                put_long_bytes(out, outcome);
            }
            Self {
                position,
                encoded: SmallVec::from(out.as_slice()),
            }
        })
    }

    /// The log position of the batch.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// The keys that the batch changed.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let (head, mut rest) = self.encoded.split_at(INFO_HEAD_BYTES);
        let count = head
            .last_chunk()
            .map_or(0, |count| u32::from_le_bytes(*count));
        (0..count).map_while(move |_| {
            let (length, after) = rest.split_first_chunk()?;
            let (key, after) = after.split_at_checked(u16::from_le_bytes(*length).into())?;
            rest = after;
            Some(key)
        })
    }

    /// The request that created the batch, with its encoded outcome.
    #[must_use]
    pub fn request(&self) -> Option<(RequestId, &[u8])> {
        let start = INFO_HEAD_BYTES
            + self
                .keys()
                .map(|key| KEY_LENGTH_BYTES + key.len())
                .sum::<usize>();
        let (flags, mut rest) = self.encoded.get(start..)?.split_first()?;
        let token = if flags & FLAG_TOKEN == 0 {
            0
        } else {
            rest.try_get_u64_le().ok()?
        };
        let (mut id, outcome) = rest.split_at_checked(REQUEST_HEAD_BYTES)?;
        let client = id.get_u64_le();
        let slot = id.get_u32_le();
        let number = id.get_u32_le();
        Some((
            RequestId {
                token,
                client,
                slot,
                number,
            },
            outcome,
        ))
    }

    /// The encoded entry. Messages and the disk use the same layout.
    #[must_use]
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Decodes an entry.
    ///
    /// # Errors
    /// `Corruption` if the bytes are invalid.
    pub fn decode(bytes: Bytes) -> Result<Self> {
        let mut reader = Reader::new(bytes);
        let info = Self::read(&mut reader)?;
        reader.end()?;
        Ok(info)
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let (position, encoded) = reader.spanned(Self::check)?;
        Ok(Self {
            position,
            encoded: SmallVec::from(encoded),
        })
    }

    /// Reads past an entry, so that the other methods can rely on its layout. Returns its position.
    fn check(reader: &mut Reader) -> Result<Position> {
        let position = Position::read(reader)?;
        read_list(reader, UPDATE_PARTS_MAX, KEY_LENGTH_BYTES, |reader| {
            let length = reader.u16()?;
            reader.skip(length.into(), KEY_BYTES_MAX)
        })?;
        let (flags, _token) = RequestId::read_token(reader, INFO_FLAG_REQUEST)?;
        if flags != 0 {
            RequestId::read(reader)?;
            let length = reader.u32()?;
            reader.skip(length as usize, usize::MAX)?;
        }
        Ok(position)
    }
}

impl Update {
    /// Encodes everything except the last record, which it returns.
    pub(super) fn put(&self, out: &mut Vec<u8>) -> &Bytes {
        let same_term = self.since.term == self.term;
        let flags = flag(same_term, FLAG_SAME_TERM) | flag(self.page.is_some(), FLAG_PAGE);
        let flags = flags | flag(!self.large_outcomes.is_empty(), FLAG_OUTCOMES);
        out.put_u8(flags | flag(self.latest, FLAG_LATEST) | flag(self.uses_reserve, FLAG_RESERVE));
        self.shard.put(out);
        self.term.put(out);
        if !same_term {
            self.since.term.put(out);
        }
        out.put_u64_le(self.since.version.0);
        out.put_u64_le(self.version.0);
        out.put_u64_le(self.committed.0);
        out.put_u64_le(self.replicated.0);
        if let Some(page) = &self.page {
            page.put(out);
        }
        if !self.large_outcomes.is_empty() {
            put_count(out, self.large_outcomes.len());
        }
        for (token, outcome) in &self.large_outcomes {
            out.put_u64_le(*token);
            put_long_bytes(out, outcome);
        }
        put_batches(out, &self.batches);
        put_count(out, self.records.len());
        let Some((last, others)) = self.records.split_last() else {
            return &EMPTY;
        };
        for record in others {
            let bytes = put_record(out, record);
            buffer::extend(out, bytes);
        }
        put_record(out, last)
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        let flags = read_flags(
            reader,
            FLAG_SAME_TERM | FLAG_PAGE | FLAG_LATEST | FLAG_RESERVE | FLAG_OUTCOMES,
        )?;
        let shard = ShardId::read(reader)?;
        let term = Term::read(reader)?;
        let since_term = if flags & FLAG_SAME_TERM == 0 {
            Term::read(reader)?
        } else {
            term
        };
        let since = Position {
            term: since_term,
            version: reader.time()?,
        };
        let version = reader.time()?;
        let committed = reader.time()?;
        let replicated = reader.time()?;
        let page = if flags & FLAG_PAGE == 0 {
            None
        } else {
            Some(Box::new(Page::read(reader)?))
        };
        let outcome = |reader: &mut Reader| Ok((reader.u64()?, reader.long_bytes(usize::MAX)?));
        let large_outcomes = if flags & FLAG_OUTCOMES == 0 {
            Vec::new()
        } else {
            read_list(reader, UPDATE_PARTS_MAX, OUTCOME_BYTES_MIN, outcome)?
        };
        if flags & FLAG_OUTCOMES != 0 && large_outcomes.is_empty() {
            return Err(Error::corrupt("an update announces outcomes, and has none"));
        }
        Ok(Self {
            shard,
            term,
            since,
            version,
            latest: flags & FLAG_LATEST != 0,
            uses_reserve: flags & FLAG_RESERVE != 0,
            committed,
            replicated,
            page,
            batches: read_short_list(reader, UPDATE_PARTS_MAX, INFO_BYTES_MIN, BatchInfo::read)?,
            records: read_short_list(reader, UPDATE_PARTS_MAX, RECORD_BYTES_MIN, read_record)?,
            large_outcomes,
        })
    }
}

pub(super) fn put_batches(out: &mut Vec<u8>, batches: &[BatchInfo]) {
    put_count(out, batches.len());
    for batch in batches {
        out.put_slice(&batch.encoded);
    }
}

pub(super) fn read_batches(reader: &mut Reader) -> Result<Vec<BatchInfo>> {
    read_list(reader, UPDATE_PARTS_MAX, INFO_BYTES_MIN, BatchInfo::read)
}

pub(super) fn put_keys(out: &mut Vec<u8>, keys: &[Bytes]) {
    put_count(out, keys.len());
    for key in keys {
        put_short_bytes(out, key);
    }
}

pub(super) fn read_keys(reader: &mut Reader) -> Result<Vec<Bytes>> {
    read_list(reader, UPDATE_PARTS_MAX, KEY_LENGTH_BYTES, |reader| {
        reader.short_bytes(KEY_BYTES_MAX)
    })
}

fn put_record<'a>(out: &mut Vec<u8>, (key, record): &'a (Bytes, Option<Bytes>)) -> &'a Bytes {
    put_short_bytes(out, key);
    out.put_u8(u8::from(record.is_some()));
    let Some(record) = record else { return &EMPTY };
    put_length(out, record);
    record
}

fn read_record(reader: &mut Reader) -> Result<(Bytes, Option<Bytes>)> {
    let key = reader.short_bytes(KEY_BYTES_MAX)?;
    Ok((
        key,
        if reader.bool()? {
            Some(reader.long_bytes(usize::MAX)?)
        } else {
            None
        },
    ))
}

/// Encodes all updates except the last record, which it returns.
pub(super) fn put_updates<'a>(head: &mut Vec<u8>, updates: &'a [Update]) -> &'a Bytes {
    put_count(head, updates.len());
    let Some((last, others)) = updates.split_last() else {
        return &EMPTY;
    };
    for update in others {
        let record = update.put(head);
        buffer::extend(head, record);
    }
    last.put(head)
}

pub(super) fn read_updates(reader: &mut Reader) -> Result<Vec<Update>> {
    read_list(reader, UPDATE_PARTS_MAX, UPDATE_BYTES_MIN, Update::read)
}

impl Updated {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done => out.put_u8(0),
            Self::Refused { current_term } => {
                out.put_u8(1);
                current_term.put(out);
            }
            Self::Behind { ends } => {
                out.put_u8(2);
                out.put_slice(&encode_positions(ends));
            }
            Self::Diverged { keys } => {
                out.put_u8(3);
                put_keys(out, keys);
            }
            Self::Doubted => out.put_u8(4),
            Self::Full => out.put_u8(6),
            Self::CatchingUp(progress) => {
                out.put_u8(5);
                progress.put(out);
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        match reader.u8()? {
            0 => Ok(Self::Done),
            1 => Ok(Self::Refused {
                current_term: Term::read(reader)?,
            }),
            2 => Ok(Self::Behind {
                ends: read_positions(reader)?,
            }),
            3 => Ok(Self::Diverged {
                keys: read_keys(reader)?,
            }),
            4 => Ok(Self::Doubted),
            5 => Ok(Self::CatchingUp(Box::new(Progress::read(reader)?))),
            6 => Ok(Self::Full),
            other => Err(Error::corrupt(format!(
                "an update has the unknown answer {other}"
            ))),
        }
    }
}

pub(super) fn put_updated(head: &mut Vec<u8>, answers: &[Updated]) {
    put_count(head, answers.len());
    for answer in answers {
        answer.put(head);
    }
}

pub(super) fn read_updated(reader: &mut Reader) -> Result<Vec<Updated>> {
    read_list(reader, UPDATE_PARTS_MAX, 1, Updated::read)
}
