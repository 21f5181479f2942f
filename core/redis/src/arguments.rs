//! Reads the arguments of commands, with the error messages of Redis.

use std::ops::Range;

use bytes::Bytes;

use super::float::parse_float;
use ringkeep_commands::{Demand, NOT_AN_INTEGER, Reply, Stop, number};

static EMPTY: Bytes = Bytes::new();

/// The arguments of a command, without its name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Args<'a>(pub(crate) &'a [Bytes]);

/// The error reply with this text.
pub(crate) fn refusal(text: impl AsRef<str>) -> Stop {
    Reply::error(text).into()
}

pub(crate) fn syntax_error() -> Stop {
    refusal("syntax error")
}

impl<'a> Args<'a> {
    pub(crate) fn len(self) -> usize {
        self.0.len()
    }

    /// The argument with this index. Empty if there is none.
    pub(crate) fn at(self, index: usize) -> &'a Bytes {
        self.0.get(index).unwrap_or(&EMPTY)
    }

    /// The arguments from this index on.
    pub(crate) fn from(self, index: usize) -> &'a [Bytes] {
        self.0.get(index..).unwrap_or_default()
    }

    /// The arguments before this index.
    pub(crate) fn before(self, index: usize) -> &'a [Bytes] {
        let (before, _) = self.0.split_at(index);
        before
    }

    /// An argument in upper case. Longer ones than any option are cut.
    pub(crate) fn word(self, index: usize) -> Vec<u8> {
        self.at(index)
            .iter()
            .take(16)
            .map(u8::to_ascii_uppercase)
            .collect()
    }

    pub(crate) fn integer(self, index: usize) -> Result<i64, Stop> {
        number(self.at(index)).ok_or_else(|| refusal(NOT_AN_INTEGER))
    }

    /// An integer that is at least `least`. Anything else fails with this text.
    pub(crate) fn at_least(self, index: usize, least: u64, text: &str) -> Result<u64, Stop> {
        let number = number(self.at(index)).and_then(|number| u64::try_from(number).ok());
        number
            .filter(|number| *number >= least)
            .ok_or_else(|| refusal(text))
    }

    /// The optional count of a pop.
    pub(crate) fn count(self, index: usize) -> Result<Option<u64>, Stop> {
        if index >= self.len() {
            return Ok(None);
        }
        self.at_least(index, 0, "value is out of range, must be positive")
            .map(Some)
    }

    pub(crate) fn float(self, index: usize) -> Result<f64, Stop> {
        parse_float(self.at(index)).ok_or_else(|| refusal("value is not a valid float"))
    }

    /// The timeout of a blocking command. Converts seconds to milliseconds.
    pub(crate) fn timeout_ms(self, index: usize) -> Result<u64, Stop> {
        let seconds = parse_float(self.at(index))
            .ok_or_else(|| refusal("timeout is not a float or out of range"))?;
        if seconds < 0.0 {
            return Err(refusal("timeout is negative"));
        }
        // The milliseconds must fit into an `i64`.
        if seconds > 9e15 {
            return Err(refusal("timeout is out of range"));
        }
        Ok(super::float::truncate((seconds * 1e3).ceil()).unsigned_abs())
    }

    /// The arguments of `LMPOP` and `ZMPOP` from the number of keys on: the keys and the demand. The words name the
    /// left and the right end.
    pub(crate) fn multi_pop(self, words: [&[u8]; 2]) -> Result<(&'a [Bytes], Demand), Stop> {
        let keys = index(self.at_least(0, 1, "numkeys should be greater than 0")?);
        let (keys, rest) = self
            .from(1)
            .split_at_checked(keys)
            .ok_or_else(syntax_error)?;
        let rest = Args(rest);
        let chosen = words
            .iter()
            .position(|word| *word == rest.word(0))
            .ok_or_else(syntax_error)?;
        let count = match rest.len() {
            1 => 1,
            3.. if rest.word(1) == b"COUNT" => {
                rest.at_least(2, 1, "count should be greater than 0")?
            }
            _ => return Err(syntax_error()),
        };
        if rest.len() > 3 {
            return Err(syntax_error());
        }
        Ok((
            keys,
            Demand {
                at_right: chosen == 1,
                count,
            },
        ))
    }
}

/// Converts a position in a collection to one in memory.
pub(crate) fn index(position: u64) -> usize {
    usize::try_from(position).unwrap_or(usize::MAX)
}

/// The positions from `first` to `last`, both included, among `length` elements. Negative ones count from the end.
pub(crate) fn positions(first: i64, last: i64, length: u64) -> Range<u64> {
    // `past` is 1 for the end of the range, which lies after the last position.
    let place = |at: i64, past: u64| match u64::try_from(at) {
        Ok(at) => (at + past).min(length),
        Err(_) => length
            .saturating_add(past)
            .saturating_sub(at.unsigned_abs()),
    };
    let start = place(first, 0);
    let end = place(last, 1);
    if start < end { start..end } else { 0..0 }
}
