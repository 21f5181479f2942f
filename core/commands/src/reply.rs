//! The reply to a command, and the outcome of a transaction.

use std::borrow::Cow;

use bytes::Bytes;
use ringkeep_base::buffer;
use ringkeep_base::error::Detail;
use smallvec::SmallVec;

use super::view::FoundValue;
use ringkeep_base::error::{Error, ErrorKind};
use ringkeep_base::ids::Time;

/// The error for an argument that is no integer.
pub const NOT_AN_INTEGER: &str = "value is not an integer or out of range";

/// The error for replies that exceed a message, or the limit of their request.
#[must_use]
pub fn replies_too_large() -> Error {
    let text = "the results of the transaction exceed the size of a message, or their share of memory_bytes: read fewer keys at once";
    Error::invalid(text).with_detail(Detail::RepliesTooLarge { bytes: None })
}

/// The replies to the commands of a transaction, in their order.
pub type Replies = SmallVec<Reply, 1>;

/// The outcome of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// All commands were executed.
    Done {
        /// The new version of the written keys. `None` if nothing was written.
        version: Option<Time>,
        /// The reply to each command.
        replies: Replies,
    },
    /// A check failed. Nothing was changed.
    Refused {
        /// The index of the check among the commands.
        index: u16,
        /// The current value of its key.
        found: Option<FoundValue>,
    },
    /// An earlier attempt executed the request, but the replicas no longer have its large replies.
    Forgotten {
        /// The version of the keys that it wrote.
        version: Time,
    },
    /// An earlier attempt may have executed the request, but so long ago that the replicas no
    /// longer know. This attempt changed nothing.
    Unknown,
}

/// The result of one command. [`Outcome`] is that of its whole transaction.
pub type Done = Result<Reply, Stop>;

/// Why a command has ended early.
#[derive(Debug)]
pub enum Stop {
    /// It is invalid, or does not fit the value. It has changed nothing, and this is its reply.
    Error(Reply),
    /// It refuses the whole transaction, because its key has this value.
    Refused(Option<FoundValue>),
    /// The whole transaction fails.
    Failed(Error),
}

impl From<Reply> for Stop {
    fn from(reply: Reply) -> Self {
        Self::Error(reply)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A reply to one command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// `+OK`.
    Ok,
    /// A simple string.
    Simple(Cow<'static, str>),
    /// An error. The first word is its code.
    Error(String),
    /// An error that Ringkeep's own API explains in other words than Redis.
    ValueError(ValueError),
    /// An integer.
    Integer(i64),
    /// A floating-point number as text: a bulk string in RESP2.
    Double(String),
    /// A bulk string.
    Bulk(Bytes),
    /// A stored value. The Redis port sends it as a bulk string.
    Value(FoundValue),
    /// Human-readable text: a verbatim string in RESP3.
    Text(String),
    /// Null.
    Null,
    /// Null in place of an array, which RESP2 distinguishes.
    NullArray,
    /// An array.
    Array(Vec<Reply>),
    /// An unordered set without duplicates; an array in RESP2.
    Set(Vec<Reply>),
    /// A map; a flat array of names and values in RESP2.
    Map(Vec<(Reply, Reply)>),
}

/// Why a command does not fit the value of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueError {
    /// The key has another type.
    WrongType,
    /// The value is no integer.
    NotAnInteger,
    /// The sum does not fit into 64 bits.
    Overflow,
    /// The value would become too large.
    TooLong,
}

impl ValueError {
    /// All errors. The index of each is its code in messages.
    pub const ALL: [Self; 4] = [
        Self::WrongType,
        Self::NotAnInteger,
        Self::Overflow,
        Self::TooLong,
    ];

    /// The error in the words of Redis. The first word is its code.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Self::NotAnInteger => "ERR value is not an integer or out of range",
            Self::Overflow => "ERR increment or decrement would overflow",
            Self::TooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        }
    }
}

impl From<ValueError> for Stop {
    fn from(error: ValueError) -> Self {
        Self::Error(Reply::ValueError(error))
    }
}

impl Reply {
    /// Copies its values. As slices, they would keep larger records in memory.
    pub fn detach(&mut self) {
        self.for_each_mut(&mut |part| {
            if let Self::Bulk(value) | Self::Value(FoundValue { value, .. }) = part {
                *value = buffer::copy(value);
            }
        });
    }

    /// Collects values into an array.
    ///
    /// # Errors
    /// The first error of a value, or `replies_too_large` as soon as they exceed this size.
    pub fn values_within(
        mut bytes_max: usize,
        values: impl Iterator<Item = Result<Self, Error>>,
    ) -> Done {
        let mut array = Vec::new();
        for value in values {
            let value = value?;
            bytes_max = bytes_max
                .checked_sub(value.bytes().map_or(0, Bytes::len))
                .ok_or_else(replies_too_large)?;
            array.push(value);
        }
        Ok(Self::Array(array))
    }

    /// Creates an error with the code `ERR`.
    #[must_use]
    pub fn error(what: impl AsRef<str>) -> Self {
        Self::Error(format!("ERR {}", what.as_ref()))
    }

    /// The error for a wrong number of arguments.
    #[must_use]
    pub fn wrong_arity(name: &str) -> Self {
        Self::error(format!("wrong number of arguments for '{name}' command"))
    }

    /// Creates a simple string.
    #[must_use]
    pub fn simple(text: &'static str) -> Self {
        Self::Simple(Cow::Borrowed(text))
    }

    /// Creates a stored value, or null for `None`.
    #[must_use]
    pub fn found(found: Option<FoundValue>) -> Self {
        found.map_or(Self::Null, Self::Value)
    }

    /// Creates a bulk string from text.
    #[must_use]
    pub fn bulk(text: impl Into<String>) -> Self {
        Self::Bulk(Bytes::from(text.into()))
    }

    /// Creates an integer, limited to the largest one of the protocol.
    #[must_use]
    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// Creates a bulk string, or null for `None`. For a [`Reply::Value`], which has a version, use [`Reply::found`].
    #[must_use]
    pub fn value(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }

    /// Creates a map with text keys.
    #[must_use]
    pub fn map<const N: usize>(entries: [(&'static str, Self); N]) -> Self {
        Self::Map(
            entries
                .into_iter()
                .map(|(name, value)| (Self::bulk(name), value))
                .collect(),
        )
    }

    /// The bytes of a bulk string or a stored value.
    #[must_use]
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Bulk(value) | Self::Value(FoundValue { value, .. }) => Some(value),
            _ => None,
        }
    }

    /// The stored value, if this reply is one.
    #[must_use]
    pub fn into_found(self) -> Option<FoundValue> {
        if let Self::Value(found) = self {
            Some(found)
        } else {
            None
        }
    }

    /// The size of the reply in memory, in bytes. Its encodings are never longer.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Bulk(value) | Self::Value(FoundValue { value, .. }) => value.len(),
                Self::Simple(text) => text.len(),
                Self::ValueError(error) => error.text().len(),
                Self::Error(text) | Self::Text(text) | Self::Double(text) => text.len(),
                Self::Array(replies) | Self::Set(replies) => {
                    replies.iter().map(Self::byte_len).sum()
                }
                Self::Map(entries) => entries
                    .iter()
                    .map(|(name, value)| name.byte_len() + value.byte_len())
                    .sum(),
                Self::Ok | Self::Integer(_) | Self::Null | Self::NullArray => 0,
            }
    }

    /// Calls `visit` for each reply in this one that is no list of others.
    pub fn for_each_mut(&mut self, visit: &mut impl FnMut(&mut Self)) {
        match self {
            Self::Array(replies) | Self::Set(replies) => {
                for reply in replies {
                    reply.for_each_mut(visit);
                }
            }
            Self::Map(entries) => {
                for (name, value) in entries {
                    name.for_each_mut(visit);
                    value.for_each_mut(visit);
                }
            }
            reply => visit(reply),
        }
    }
}

/// Errors of the store keep their code, as in every language. Only `InvalidArgument` becomes `ERR`.
impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        let code = match error.kind() {
            ErrorKind::InvalidArgument => "ERR",
            kind => kind.code(),
        };
        let maybe = if error.maybe_applied() {
            " (it may have been applied)"
        } else {
            ""
        };
        Self::Error(format!("{code} {}{maybe}", error.message()))
    }
}

impl Outcome {
    /// The size of the replies in memory, in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Done { replies, .. } => replies.iter().map(Reply::byte_len).sum(),
            Self::Refused { found, .. } => found.as_ref().map_or(0, |found| found.value.len()),
            Self::Forgotten { .. } | Self::Unknown => 0,
        }
    }

    /// The value that the last command has read.
    #[must_use]
    pub fn into_found(self) -> Option<FoundValue> {
        if let Self::Done { mut replies, .. } = self {
            replies.pop()?.into_found()
        } else {
            None
        }
    }
}
