//! A transaction on keys of one shard, and its outcome.

use bytes::{BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{Reader, flag, put_length, put_short_bytes, read_flags};
use super::merkle::{put_count, read_list};
use super::message::{EMPTY, Expiry, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;

/// Maximum number of steps in a transaction.
pub const STEPS_MAX: usize = 1_024;

/// Says that the token of a request id follows the flags.
pub(super) const FLAG_TOKEN: u8 = 2;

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

/// A condition on the state of a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Expected {
    /// There is no value.
    Absent,
    /// There is a value.
    Present,
    /// The value still has this version.
    Version(Time),
}

/// One step of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Reads a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Aborts the transaction without any change unless the key is in this state.
    Check {
        /// The key.
        key: Bytes,
        /// The required state.
        expected: Expected,
    },
    /// Writes a value.
    Put {
        /// The key.
        key: Bytes,
        /// When the value expires.
        expires: Expiry,
        /// The value.
        value: Bytes,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Adds to a decimal integer. An absent key counts as 0. The result is the sum.
    Add {
        /// The key.
        key: Bytes,
        /// When the value expires, if the key was absent. Existing values keep their expiry.
        expires: Expiry,
        /// The number to add.
        by: i64,
    },
    /// Changes the expiry of a value. The result is the value, if there is one. With `Keep`, the value also
    /// keeps its version, and the remaining time of a lock is stored.
    Expire {
        /// The key.
        key: Bytes,
        /// The new expiry.
        expires: Expiry,
    },
    /// Appends to a value. An absent key counts as empty. The result is the new length in bytes, as
    /// a decimal number.
    Append {
        /// The key.
        key: Bytes,
        /// When the value expires, if the key was absent. Existing values keep their expiry.
        expires: Expiry,
        /// The bytes to append.
        value: Bytes,
    },
    /// Cancels an earlier attempt of the same request, unless it was executed. The only step, and only in a
    /// repeated request. The outcome has a version if the attempt was canceled. From then on, the id
    /// stands for the new steps of a client that has seen this version.
    Cancel,
    /// Reads the next page of a snapshot of the whole shard. The only step. The value of the result is an encoded
    /// `Listed`, and its version the next cursor. Refused if this leader does not have the snapshot.
    Snapshot {
        /// The cursor from the previous page, which is valid once. 0 takes a new snapshot.
        cursor: Time,
    },
}

/// A value that a transaction read or wrote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundValue {
    /// The version of the batch that wrote it.
    pub version: Time,
    /// Expiry time in Unix milliseconds.
    pub expires: Option<u64>,
    /// The value.
    pub value: Bytes,
}

/// The outcome of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// All steps were executed.
    Done {
        /// The new version of the written keys. `None` if nothing was written.
        version: Option<Time>,
        /// The result of each step. Only `Get`, `Add`, `Append` and `Expire` have one, and only if
        /// there is a value.
        results: Vec<Option<FoundValue>>,
    },
    /// A check failed. Nothing was changed.
    Refused {
        /// The step that failed.
        step: u16,
        /// The current value of its key.
        found: Option<FoundValue>,
    },
    /// An earlier attempt executed the request, but its results were too large to keep.
    Forgotten {
        /// The version of the keys that it wrote.
        version: Time,
    },
    /// An earlier attempt may have executed the request, but so long ago that the replicas no
    /// longer know. This attempt changed nothing.
    Unknown,
}

impl RequestId {
    /// This id for a client with this token. Requests without an id stay without one.
    #[must_use]
    pub fn with_token(self, name: Option<&str>) -> Self {
        let plain = Self { token: 0, ..self };
        match name {
            Some(name) if plain != Self::default() => Self { token: xxh3_64(name.as_bytes()), ..self },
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
        Ok(Self { token: 0, client: reader.u64()?, slot: reader.u32()?, number: reader.u32()? })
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
        match if flags & FLAG_TOKEN == 0 { None } else { Some(reader.u64()?) } {
            Some(0) => Err(Error::corrupt("a request has the token 0")),
            token => Ok((flags, token.unwrap_or(0))),
        }
    }
}

impl Step {
    /// The key of the step. Empty for `Cancel` and `Snapshot`.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Get { key }
            | Self::Check { key, .. }
            | Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Add { key, .. }
            | Self::Expire { key, .. }
            | Self::Append { key, .. } => key,
            Self::Cancel | Self::Snapshot { .. } => &EMPTY,
        }
    }

    /// Whether the step can change something.
    #[must_use]
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::Check { .. } | Self::Snapshot { .. })
    }

    /// The value in the step. Empty if it has none.
    #[must_use]
    pub fn value(&self) -> &Bytes {
        match self {
            Self::Put { value, .. } | Self::Append { value, .. } => value,
            _ => &EMPTY,
        }
    }

    /// Encodes everything except the value.
    fn put(&self, out: &mut Vec<u8>) {
        let tag = match self {
            Self::Get { .. } => 0,
            Self::Check { expected: Expected::Absent, .. } => 1,
            Self::Check { expected: Expected::Present, .. } => 2,
            Self::Check { expected: Expected::Version(_), .. } => 3,
            Self::Put { .. } => 4,
            Self::Delete { .. } => 5,
            Self::Add { .. } => 6,
            Self::Append { .. } => 7,
            Self::Expire { .. } => 8,
            Self::Cancel => 9,
            Self::Snapshot { .. } => 10,
        };
        out.put_u8(tag);
        put_short_bytes(out, self.key());
        match self {
            Self::Check { expected: Expected::Version(time), .. } | Self::Snapshot { cursor: time } => {
                out.put_u64_le(time.0);
            }
            Self::Put { expires, value, .. } | Self::Append { expires, value, .. } => {
                expires.put(out);
                put_length(out, value);
            }
            Self::Add { expires, by, .. } => {
                expires.put(out);
                out.put_i64_le(*by);
            }
            Self::Expire { expires, .. } => expires.put(out),
            Self::Get { .. } | Self::Check { .. } | Self::Delete { .. } | Self::Cancel => {}
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let (tag, key) = (reader.u8()?, reader.short_bytes(KEY_BYTES_MAX)?);
        let check = |key, expected| Ok(Self::Check { key, expected });
        match tag {
            0 => Ok(Self::Get { key }),
            1 => check(key, Expected::Absent),
            2 => check(key, Expected::Present),
            3 => check(key, Expected::Version(reader.time()?)),
            4 => Ok(Self::Put {
                key,
                expires: Expiry::read(reader)?,
                value: reader.long_bytes(VALUE_BYTES_MAX)?,
            }),
            5 => Ok(Self::Delete { key }),
            6 => {
                Ok(Self::Add { key, expires: Expiry::read(reader)?, by: i64::from_le_bytes(reader.array()?) })
            }
            7 => Ok(Self::Append {
                key,
                expires: Expiry::read(reader)?,
                value: reader.long_bytes(VALUE_BYTES_MAX)?,
            }),
            8 => Ok(Self::Expire { key, expires: Expiry::read(reader)? }),
            9 if key.is_empty() => Ok(Self::Cancel),
            10 if key.is_empty() => Ok(Self::Snapshot { cursor: reader.time()? }),
            other => Err(Error::corrupt(format!("a transaction has a step of the unknown kind {other}"))),
        }
    }
}

/// Encodes the steps except the last value, which it returns instead of copying it.
pub(super) fn put_steps<'a>(head: &mut Vec<u8>, steps: &'a [Step]) -> &'a Bytes {
    put_count(head, steps.len());
    let Some((last, others)) = steps.split_last() else { return &EMPTY };
    for step in others {
        step.put(head);
        head.put_slice(step.value());
    }
    last.put(head);
    last.value()
}

pub(super) fn read_steps(reader: &mut Reader) -> Result<Vec<Step>> {
    read_list(reader, STEPS_MAX, 3, Step::read)
}

impl Outcome {
    /// Encodes the outcome for storage in the replicas.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Enough for a put or a counter.
        let mut bytes = Vec::with_capacity(64);
        let last = self.put(&mut bytes);
        bytes.extend_from_slice(last);
        bytes
    }

    /// Decodes the output of `encode`.
    ///
    /// # Errors
    /// `Corruption` if the bytes are invalid.
    pub fn decode(bytes: Bytes) -> Result<Self> {
        let mut reader = Reader::new(bytes);
        let outcome = Self::read(&mut reader)?;
        reader.end()?;
        Ok(outcome)
    }

    /// Encodes everything except the last value, which it returns.
    pub(super) fn put(&self, out: &mut Vec<u8>) -> &Bytes {
        match self {
            Self::Done { version, results } => {
                out.put_u8(0);
                out.put_u64_le(version.map_or(0, |version| version.0));
                put_count(out, results.len());
                let Some((last, others)) = results.split_last() else { return &EMPTY };
                for found in others {
                    let value = put_found(out, found.as_ref());
                    out.put_slice(value);
                }
                put_found(out, last.as_ref())
            }
            Self::Refused { step, found } => {
                out.put_u8(1);
                out.put_u16_le(*step);
                put_found(out, found.as_ref())
            }
            Self::Forgotten { version } => {
                out.put_u8(2);
                out.put_u64_le(version.0);
                &EMPTY
            }
            Self::Unknown => {
                out.put_u8(3);
                &EMPTY
            }
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        match reader.u8()? {
            0 => Ok(Self::Done {
                version: Some(reader.time()?).filter(|version| *version != Time(0)),
                results: read_list(reader, STEPS_MAX, 1, read_found)?,
            }),
            1 => Ok(Self::Refused { step: reader.u16()?, found: read_found(reader)? }),
            2 => Ok(Self::Forgotten { version: reader.time()? }),
            3 => Ok(Self::Unknown),
            other => Err(Error::corrupt(format!("a transaction has the unknown outcome {other}"))),
        }
    }
}

/// Encodes everything except the value, which it returns.
pub(super) fn put_found<'a>(out: &mut Vec<u8>, found: Option<&'a FoundValue>) -> &'a Bytes {
    let Some(found) = found else {
        out.put_u8(0);
        return &EMPTY;
    };
    out.put_u8(1);
    out.put_u64_le(found.version.0);
    out.put_u64_le(found.expires.unwrap_or(0));
    put_length(out, &found.value);
    &found.value
}

pub(super) fn read_found(reader: &mut Reader) -> Result<Option<FoundValue>> {
    if !reader.bool()? {
        return Ok(None);
    }
    Ok(Some(FoundValue {
        version: reader.time()?,
        expires: Some(reader.u64()?).filter(|at| *at != 0),
        value: reader.long_bytes(usize::MAX)?,
    }))
}
