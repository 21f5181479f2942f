//! Batches of transactions on the shards of a strong bucket, and their answers.
//! Most encoders return the last value of their part instead of copying it, so that a large one is sent as it is.

use std::borrow::Cow;

use bytes::{BufMut, Bytes};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{Reader, flag, put_count, put_epoch, put_length, put_long_bytes, read_flags};
use super::failure;
use super::layout::Layout;
use super::message::{EMPTY, put_expiry, read_expiry};
use super::strong::Update;
use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time, TraceId};
use ringkeep_commands::{
    ARGUMENTS_MAX, Arguments, CALLS_MAX, Call, Calls, Command, FoundValue, Outcome, Reply, Rights,
    ValueError, rights,
};
use ringkeep_ring::shard::Term;

/// The most transactions in a batch.
pub const TRANSACTIONS_MAX: usize = 1_024;
/// The most levels of lists in a reply.
const DEPTH_MAX: usize = 16;
/// The most items in the lists of all replies. The leader counts the memory of each towards a frame of 16 MiB.
const ITEMS_MAX: usize = (16 << 20) / size_of::<Reply>();

// The flags of a `Transaction`.
const FLAG_AGAIN: u8 = 1;
/// Says that the token of a request id follows the flags.
pub(super) const FLAG_TOKEN: u8 = 2;
const FLAG_SENDER: u8 = 4;

// The flags of a `Transact`.
const FLAG_STALE: u8 = 1;
const FLAG_FORWARD: u8 = 2;
const FLAG_SHARED: u8 = 4;

/// The first byte of an encoded `Answer`.
mod answer_tag {
    pub(super) const TRANSACTED: u8 = 0;
    pub(super) const NOT_LEADER: u8 = 1;
    pub(super) const MOVED: u8 = 2;
    pub(super) const FAILED: u8 = 3;
    pub(super) const EARLY: u8 = 4;
}

/// The first byte of an encoded `Outcome`.
mod outcome_tag {
    pub(super) const DONE: u8 = 0;
    pub(super) const REFUSED: u8 = 1;
    pub(super) const FORGOTTEN: u8 = 2;
    pub(super) const UNKNOWN: u8 = 3;
}

/// The first byte of an encoded `Reply`. `read_found` reads the first two as a boolean.
mod reply_tag {
    pub(super) const NULL: u8 = 0;
    pub(super) const VALUE: u8 = 1;
    pub(super) const OK: u8 = 2;
    pub(super) const NULL_ARRAY: u8 = 3;
    pub(super) const INTEGER: u8 = 4;
    pub(super) const BULK: u8 = 5;
    pub(super) const SIMPLE: u8 = 6;
    pub(super) const ERROR: u8 = 7;
    pub(super) const TEXT: u8 = 8;
    pub(super) const ARRAY: u8 = 9;
    pub(super) const SET: u8 = 10;
    pub(super) const MAP: u8 = 11;
    pub(super) const DOUBLE: u8 = 12;
    pub(super) const VALUE_ERROR: u8 = 13;
}

/// Identifies a client's request, so that retries are recognised. A client reuses a slot with the
/// next number as soon as it has the answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct RequestId {
    /// The hash of the name of the client's token, or 0 without one. The first node that receives the request
    /// sets it, so that no client can use the ids of another token.
    pub token: u64,
    /// The client's random id.
    pub client: u64,
    /// The slot: one of the client's requests in flight.
    pub slot: u32,
    /// The sequence number of the request in its slot.
    pub number: u32,
}

/// The owner that sends a transaction to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sender {
    /// The owner.
    pub node: NodeNumber,
    /// The term that it followed at some time after the transaction began.
    pub term: Term,
    /// Whether an early answer may carry its update. The owner then awaits no other answer, which could overtake it.
    pub takes_update: bool,
    /// The version of its last batch of this term, if it could acknowledge that now. Otherwise 0.
    pub stored: Time,
}

/// Commands on keys of one shard, which take effect together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    /// The partition of all keys.
    pub partition: PartitionId,
    /// Identifies retries. Reads have none.
    pub id: RequestId,
    /// Whether an earlier attempt may have been executed.
    pub again: bool,
    /// The cluster's time when the client first sent the transaction, or 0 if the client knew only a wrong one.
    pub seen: Time,
    /// Set if the sender's replica counts towards a majority. Each node that passes the transaction on replaces it.
    pub sender: Option<Sender>,
    /// The commands. Without any, the transaction only finds or elects the leader.
    pub calls: Calls,
}

/// The transactions of a batch.
pub type Transactions = SmallVec<Transaction, 1>;

/// A batch of independent transactions for one node. They share a frame, a write to the log and a confirmation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transact {
    /// The bucket.
    pub bucket: BucketId,
    /// The sender's epoch, or an earlier one since which nothing has changed for these shards.
    pub epoch: Epoch,
    /// The trace id of the operation.
    pub trace: TraceId,
    /// Whether any replica may answer reads, possibly without the latest writes.
    pub stale: bool,
    /// Whether the sender is a member that cannot reach the leader. The receiver then forwards the
    /// request like that of a client, instead of naming the leader.
    pub forward: bool,
    /// Whether the transactions have different callers, who must not wait for each other. If one needs an election
    /// or a reserved key, the leader answers `NotLeader` with its own number. The sender then repeats that
    /// transaction in a batch of its own.
    pub is_shared: bool,
    /// Timeout of the leader in milliseconds.
    pub timeout_ms: u32,
    /// The most bytes of all replies. The transactions that exceed it fail with `InvalidArgument`, and change nothing.
    pub reply_bytes_max: u32,
    /// At least one transaction.
    pub transactions: Transactions,
}

/// The end of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transacted {
    /// The outcome.
    pub outcome: Outcome,
    /// The node that executed it.
    pub leader: NodeNumber,
    /// The leader's clock, or 0 if it is wrong. With the outcome `Unknown`, a time later than all
    /// versions in the shard.
    pub now: Time,
}

/// An answer that the leader sends before a majority has the changes. It counts once the sender of the transaction
/// has stored them too, in the same term.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Early {
    /// The end of the transaction.
    pub done: Transacted,
    /// The version of the batch.
    pub version: Time,
    /// The update that has the batch, unless that comes in a message of its own.
    pub update: Option<Update>,
}

/// A node's answer to one transaction of a batch.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The transaction has ended.
    Transacted(Transacted),
    /// The transaction lacks only the copy of its sender.
    Early(Box<Early>),
    /// This other node leads the shard or should lead it. Nothing was executed.
    NotLeader(NodeNumber),
    /// The shard has other owners or rules in this epoch of the answering node. Nothing was executed.
    Moved(Epoch),
    /// The transaction failed. The error says whether it may have been executed.
    Failed(Error),
}

/// The answers to a batch, in the order of its transactions.
pub type Answers = SmallVec<Answer, 1>;

impl RequestId {
    /// This id for a client with this token. Requests without an id stay without one.
    #[must_use]
    pub fn with_token(self, name: Option<&str>) -> Self {
        let plain = Self { token: 0, ..self };
        match name {
            Some(name) if plain != Self::default() => Self {
                token: xxh3_64(name.as_bytes()),
                ..self
            },
            _ => plain,
        }
    }

    /// Encodes everything except the token, which most requests lack.
    pub(super) fn put(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.client);
        out.put_u32_le(self.slot);
        out.put_u32_le(self.number);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        Ok(Self {
            token: 0,
            client: reader.u64()?,
            slot: reader.u32()?,
            number: reader.u32()?,
        })
    }

    /// Encodes a byte with these flags, then the token if there is one.
    pub(super) fn put_token(self, flags: u8, out: &mut Vec<u8>) {
        out.put_u8(flags | flag(self.token != 0, FLAG_TOKEN));
        if self.token != 0 {
            out.put_u64_le(self.token);
        }
    }

    /// Decodes the output of `put_token`: the flags, of which only `known` ones may be set, and the token.
    pub(super) fn read_token(reader: &mut Reader, known: u8) -> Result<(u8, u64)> {
        let flags = read_flags(reader, known | FLAG_TOKEN)?;
        if flags & FLAG_TOKEN == 0 {
            return Ok((flags, 0));
        }
        let token = reader.u64()?;
        if token == 0 {
            return Err(Error::corrupt("a request has the token 0"));
        }
        Ok((flags, token))
    }
}

impl Transaction {
    /// Creates a transaction without an id.
    pub fn new(partition: PartitionId, calls: impl Into<Calls>) -> Self {
        Self {
            partition,
            id: RequestId::default(),
            again: false,
            seen: Time(0),
            sender: None,
            calls: calls.into(),
        }
    }

    /// Whether a command can change something.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.calls.iter().any(Call::writes)
    }

    fn put(&self, out: &mut Vec<u8>) -> &Bytes {
        out.put_u16_le(self.partition.0);
        self.id.put(out);
        self.id.put_token(
            flag(self.again, FLAG_AGAIN) | flag(self.sender.is_some(), FLAG_SENDER),
            out,
        );
        if let Some(sender) = self.sender {
            out.put_u32_le(sender.node.0);
            sender.term.put(out);
            out.put_u8(u8::from(sender.takes_update));
            out.put_u64_le(sender.stored.0);
        }
        out.put_u64_le(self.seen.0);
        put_list(out, &self.calls, put_call)
    }

    fn read(reader: &mut Reader, room: &mut Room) -> Result<Self> {
        let partition = reader.partition()?;
        let id = RequestId::read(reader)?;
        let (flags, token) = RequestId::read_token(reader, FLAG_AGAIN | FLAG_SENDER)?;
        let sender = match flags & FLAG_SENDER {
            0 => None,
            _ => Some(Sender {
                node: NodeNumber(reader.u32()?),
                term: Term::read(reader)?,
                takes_update: reader.bool()?,
                stored: reader.time()?,
            }),
        };
        let seen = reader.time()?;
        let count = read_count(reader, &mut room.calls)?;
        let calls: Calls = match count {
            // Most transactions have one call. An array becomes an `Arc` without a temporary `Vec`.
            1 => [read_call(reader, &mut room.items)?].into(),
            _ => {
                let mut calls = Vec::with_capacity(count);
                for _ in 0..count {
                    calls.push(read_call(reader, &mut room.items)?);
                }
                calls.into()
            }
        };
        Ok(Self {
            partition,
            id: RequestId { token, ..id },
            again: flags & FLAG_AGAIN != 0,
            seen,
            sender,
            calls,
        })
    }
}

impl Transact {
    /// Creates a batch that only the leaders answer, with replies of any size.
    #[must_use]
    pub fn new(
        bucket: BucketId,
        epoch: Epoch,
        timeout_ms: u32,
        transactions: Transactions,
    ) -> Self {
        let trace = TraceId::default();
        let reply_bytes_max = u32::MAX;
        Self {
            bucket,
            epoch,
            trace,
            stale: false,
            forward: false,
            is_shared: false,
            timeout_ms,
            reply_bytes_max,
            transactions,
        }
    }

    /// The commands of all transactions.
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.transactions
            .iter()
            .flat_map(|transaction| transaction.calls.iter())
    }

    /// The rights that the commands need.
    #[must_use]
    pub fn rights(&self) -> Rights {
        rights(self.calls())
    }

    /// Encodes everything except the last argument, which it returns.
    pub(super) fn put(&self, out: &mut Vec<u8>) -> &Bytes {
        out.put_u32_le(self.bucket.0);
        put_epoch(out, self.epoch);
        out.put_u64_le(self.trace.0);
        out.put_u8(
            flag(self.stale, FLAG_STALE)
                | flag(self.forward, FLAG_FORWARD)
                | flag(self.is_shared, FLAG_SHARED),
        );
        out.put_u32_le(self.timeout_ms);
        out.put_u32_le(self.reply_bytes_max);
        put_list(out, &self.transactions, |out, transaction| {
            transaction.put(out)
        })
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        let bucket = reader.bucket()?;
        let epoch = reader.epoch()?;
        let trace = reader.trace()?;
        let flags = read_flags(reader, FLAG_STALE | FLAG_FORWARD | FLAG_SHARED)?;
        let stale = flags & FLAG_STALE != 0;
        let forward = flags & FLAG_FORWARD != 0;
        let is_shared = flags & FLAG_SHARED != 0;
        let timeout_ms = reader.u32()?;
        let reply_bytes_max = reader.u32()?;
        let mut room = Room {
            calls: CALLS_MAX,
            items: ARGUMENTS_MAX,
        };
        let mut transactions_room = TRANSACTIONS_MAX;
        let transactions = read_items(reader, &mut transactions_room, |reader| {
            Transaction::read(reader, &mut room)
        })?;
        if transactions.is_empty() {
            return Err(Error::corrupt("a batch has no transaction"));
        }
        Ok(Self {
            bucket,
            epoch,
            trace,
            stale,
            forward,
            is_shared,
            timeout_ms,
            reply_bytes_max,
            transactions,
        })
    }
}

impl Transacted {
    fn put(&self, out: &mut Vec<u8>) -> &Bytes {
        out.put_u64_le(self.now.0);
        out.put_u32_le(self.leader.0);
        put_outcome(out, &self.outcome)
    }

    fn read(reader: &mut Reader, room: &mut Room) -> Result<Self> {
        Ok(Self {
            now: reader.time()?,
            leader: NodeNumber(reader.u32()?),
            outcome: read_outcome(reader, room)?,
        })
    }
}

impl Early {
    fn put(&self, out: &mut Vec<u8>) -> &Bytes {
        out.put_u64_le(self.version.0);
        out.put_u8(u8::from(self.update.is_some()));
        if let Some(update) = &self.update {
            let last_record = update.put(out);
            buffer::extend(out, last_record);
        }
        self.done.put(out)
    }

    fn read(reader: &mut Reader, room: &mut Room) -> Result<Self> {
        let version = reader.time()?;
        let update = if reader.bool()? {
            Some(Update::read(reader)?)
        } else {
            None
        };
        let done = Transacted::read(reader, room)?;
        Ok(Self {
            done,
            version,
            update,
        })
    }
}

/// Encodes a list. `put` encodes an item except for its last bytes, which it returns. Those of the last item are not
/// copied, but returned.
fn put_list<'a, T>(
    out: &mut Vec<u8>,
    items: &'a [T],
    put: impl Fn(&mut Vec<u8>, &'a T) -> &'a Bytes,
) -> &'a Bytes {
    put_count(out, items.len());
    let mut tail = &EMPTY;
    for item in items {
        buffer::extend(out, tail);
        tail = put(out, item);
    }
    tail
}

/// The limits for the rest of a message.
struct Room {
    /// The number of calls, or of their replies.
    calls: usize,
    /// The number of arguments, or of items in the lists of replies.
    items: usize,
}

/// Reads the length of a list, and takes it from `room`.
fn read_count(reader: &mut Reader, room: &mut usize) -> Result<usize> {
    let count = reader.u32()? as usize;
    let most = reader.left().min(*room);
    if count > most {
        return Err(Error::corrupt(format!(
            "message has {count} items, more than {most}"
        )));
    }
    *room -= count;
    Ok(count)
}

/// Reads a list that mostly has one or two items.
fn read_items<T, const N: usize>(
    reader: &mut Reader,
    room: &mut usize,
    mut read: impl FnMut(&mut Reader) -> Result<T>,
) -> Result<SmallVec<T, N>> {
    let count = read_count(reader, room)?;
    let mut items = SmallVec::with_capacity(count);
    for _ in 0..count {
        items.push(read(reader)?);
    }
    Ok(items)
}

fn put_call<'a>(out: &mut Vec<u8>, call: &'a Call) -> &'a Bytes {
    out.put_u16_le(call.command as u16);
    put_expiry(out, call.expiry);
    put_list(out, &call.arguments, |out, argument| {
        put_length(out, argument);
        argument
    })
}

fn read_call(reader: &mut Reader, room: &mut usize) -> Result<Call> {
    let code = reader.u16()?;
    let unknown = || Error::corrupt(format!("a transaction has the unknown command {code}"));
    let command = *Command::ALL.get(usize::from(code)).ok_or_else(unknown)?;
    let expiry = read_expiry(reader)?;
    let arguments: Arguments = read_items(reader, room, |reader| reader.long_bytes(usize::MAX))?;
    Ok(Call {
        command,
        arguments,
        expiry,
    })
}

/// Encodes everything except the last value, which it returns.
pub(super) fn put_answers<'a>(out: &mut Vec<u8>, answers: &'a [Answer]) -> &'a Bytes {
    put_list(out, answers, |out, answer| {
        match answer {
            Answer::Transacted(done) => {
                out.put_u8(answer_tag::TRANSACTED);
                return done.put(out);
            }
            Answer::Early(early) => {
                out.put_u8(answer_tag::EARLY);
                return early.put(out);
            }
            Answer::NotLeader(leader) => {
                out.put_u8(answer_tag::NOT_LEADER);
                out.put_u32_le(leader.0);
            }
            Answer::Moved(epoch) => {
                out.put_u8(answer_tag::MOVED);
                put_epoch(out, *epoch);
            }
            Answer::Failed(error) => {
                out.put_u8(answer_tag::FAILED);
                failure::encode(out, error);
            }
        }
        &EMPTY
    })
}

pub(super) fn read_answers(reader: &mut Reader) -> Result<Answers> {
    let mut room = Room {
        calls: CALLS_MAX,
        items: ITEMS_MAX,
    };
    let mut answers_room = TRANSACTIONS_MAX;
    read_items(reader, &mut answers_room, |reader| {
        Ok(match reader.u8()? {
            answer_tag::TRANSACTED => Answer::Transacted(Transacted::read(reader, &mut room)?),
            answer_tag::NOT_LEADER => Answer::NotLeader(NodeNumber(reader.u32()?)),
            answer_tag::MOVED => Answer::Moved(reader.epoch()?),
            answer_tag::FAILED => Answer::Failed(failure::decode(reader)?),
            answer_tag::EARLY => Answer::Early(Box::new(Early::read(reader, &mut room)?)),
            other => {
                return Err(Error::corrupt(format!(
                    "a transaction has the unknown answer {other}"
                )));
            }
        })
    })
}

/// Encodes an outcome for storage in the replicas.
#[must_use]
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32 + outcome.byte_len());
    let last = put_outcome(&mut bytes, outcome);
    bytes.extend_from_slice(last);
    bytes
}

/// Decodes the output of `encode_outcome`.
///
/// # Errors
/// `Corruption` if the bytes are invalid.
pub fn decode_outcome(bytes: Bytes) -> Result<Outcome> {
    let mut reader = Reader::new(bytes);
    let mut room = Room {
        calls: CALLS_MAX,
        items: ITEMS_MAX,
    };
    let outcome = read_outcome(&mut reader, &mut room)?;
    reader.end()?;
    Ok(outcome)
}

fn put_outcome<'a>(out: &mut Vec<u8>, outcome: &'a Outcome) -> &'a Bytes {
    match outcome {
        Outcome::Done { version, replies } => {
            out.put_u8(outcome_tag::DONE);
            out.put_u64_le(version.map_or(0, |version| version.0));
            return put_list(out, replies, put_reply);
        }
        Outcome::Refused { index, found } => {
            out.put_u8(outcome_tag::REFUSED);
            out.put_u16_le(*index);
            return put_found(out, found.as_ref());
        }
        Outcome::Forgotten { version } => {
            out.put_u8(outcome_tag::FORGOTTEN);
            out.put_u64_le(version.0);
        }
        Outcome::Unknown => out.put_u8(outcome_tag::UNKNOWN),
    }
    &EMPTY
}

fn read_outcome(reader: &mut Reader, room: &mut Room) -> Result<Outcome> {
    match reader.u8()? {
        outcome_tag::DONE => Ok(Outcome::Done {
            version: Some(reader.time()?).filter(|version| *version != Time(0)),
            replies: read_items(reader, &mut room.calls, |reader| {
                read_reply(reader, &mut room.items, DEPTH_MAX)
            })?,
        }),
        outcome_tag::REFUSED => Ok(Outcome::Refused {
            index: reader.u16()?,
            found: read_found(reader)?,
        }),
        outcome_tag::FORGOTTEN => Ok(Outcome::Forgotten {
            version: reader.time()?,
        }),
        outcome_tag::UNKNOWN => Ok(Outcome::Unknown),
        other => Err(Error::corrupt(format!(
            "a transaction has the unknown outcome {other}"
        ))),
    }
}

fn put_reply<'a>(out: &mut Vec<u8>, reply: &'a Reply) -> &'a Bytes {
    let mut text = |tag, text: &str| {
        out.put_u8(tag);
        put_long_bytes(out, text.as_bytes());
    };
    match reply {
        Reply::Null => return put_found(out, None),
        Reply::Value(found) => return put_found(out, Some(found)),
        Reply::Ok => out.put_u8(reply_tag::OK),
        Reply::NullArray => out.put_u8(reply_tag::NULL_ARRAY),
        Reply::Integer(number) => {
            out.put_u8(reply_tag::INTEGER);
            out.put_i64_le(*number);
        }
        Reply::Bulk(bytes) => {
            out.put_u8(reply_tag::BULK);
            put_length(out, bytes);
            return bytes;
        }
        Reply::Simple(simple) => text(reply_tag::SIMPLE, simple),
        Reply::Error(error) => text(reply_tag::ERROR, error),
        Reply::ValueError(error) => {
            out.put_u8(reply_tag::VALUE_ERROR);
            out.put_u8(*error as u8);
        }
        Reply::Text(verbatim) => text(reply_tag::TEXT, verbatim),
        Reply::Double(number) => text(reply_tag::DOUBLE, number),
        Reply::Array(replies) => {
            out.put_u8(reply_tag::ARRAY);
            return put_list(out, replies, put_reply);
        }
        Reply::Set(replies) => {
            out.put_u8(reply_tag::SET);
            return put_list(out, replies, put_reply);
        }
        Reply::Map(entries) => {
            out.put_u8(reply_tag::MAP);
            return put_list(out, entries, |out, (name, value)| {
                let tail = put_reply(out, name);
                buffer::extend(out, tail);
                put_reply(out, value)
            });
        }
    }
    &EMPTY
}

fn read_reply(reader: &mut Reader, room: &mut usize, depth: usize) -> Result<Reply> {
    let text = |reader: &mut Reader| {
        String::from_utf8(reader.long_bytes(usize::MAX)?.into())
            .map_err(|_| Error::corrupt("a reply is not UTF-8"))
    };
    Ok(match reader.u8()? {
        reply_tag::NULL => Reply::Null,
        reply_tag::VALUE => Reply::Value(read_value(reader)?),
        reply_tag::OK => Reply::Ok,
        reply_tag::NULL_ARRAY => Reply::NullArray,
        reply_tag::INTEGER => Reply::Integer(i64::from_le_bytes(reader.array()?)),
        reply_tag::BULK => Reply::Bulk(reader.long_bytes(usize::MAX)?),
        reply_tag::SIMPLE => Reply::Simple(Cow::Owned(text(reader)?)),
        reply_tag::ERROR => Reply::Error(text(reader)?),
        reply_tag::TEXT => Reply::Text(text(reader)?),
        reply_tag::DOUBLE => Reply::Double(text(reader)?),
        reply_tag::VALUE_ERROR => {
            let code = reader.u8()?;
            let unknown = || Error::corrupt(format!("a reply has the unknown error {code}"));
            Reply::ValueError(*ValueError::ALL.get(usize::from(code)).ok_or_else(unknown)?)
        }
        tag @ (reply_tag::ARRAY | reply_tag::SET | reply_tag::MAP) if depth > 0 => {
            let count = read_count(reader, room)?;
            let mut next = || read_reply(reader, room, depth - 1);
            match tag {
                reply_tag::ARRAY => {
                    Reply::Array((0..count).map(|_| next()).collect::<Result<_>>()?)
                }
                reply_tag::SET => Reply::Set((0..count).map(|_| next()).collect::<Result<_>>()?),
                _ => Reply::Map(
                    (0..count)
                        .map(|_| Ok((next()?, next()?)))
                        .collect::<Result<_>>()?,
                ),
            }
        }
        other => {
            return Err(Error::corrupt(format!(
                "a reply has the unknown or too deep kind {other}"
            )));
        }
    })
}

/// Encodes everything except the value, which it returns.
pub(super) fn put_found<'a>(out: &mut Vec<u8>, found: Option<&'a FoundValue>) -> &'a Bytes {
    let Some(found) = found else {
        out.put_u8(reply_tag::NULL);
        return &EMPTY;
    };
    out.put_u8(reply_tag::VALUE);
    out.put_u64_le(found.version.0);
    out.put_u64_le(found.expires.unwrap_or(0));
    put_length(out, &found.value);
    &found.value
}

pub(super) fn read_found(reader: &mut Reader) -> Result<Option<FoundValue>> {
    reader.bool()?.then(|| read_value(reader)).transpose()
}

fn read_value(reader: &mut Reader) -> Result<FoundValue> {
    Ok(FoundValue {
        version: reader.time()?,
        expires: Some(reader.u64()?).filter(|at| *at != 0),
        value: reader.long_bytes(usize::MAX)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_about_a_value_keeps_its_meaning() {
        let read = |bytes: Vec<u8>| read_reply(&mut Reader::new(bytes.into()), &mut 0, 0);
        for error in ValueError::ALL {
            let reply = Reply::ValueError(error);
            let mut bytes = Vec::new();
            put_reply(&mut bytes, &reply);
            assert_eq!(read(bytes).unwrap(), reply);
        }
        assert!(read(vec![13, 4]).is_err());
    }
}
