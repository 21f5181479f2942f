//! Parses requests of the Redis protocol: arrays of bulk strings, and inline commands. The parser does no I/O
//! and is incremental: it never scans input twice and allocates nothing for data that has not arrived.
//! A request is a copy, so it does not keep the input buffer in memory. Error messages match those of Redis.

use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use ringkeep_base::quota::Quota;
pub use ringkeep_commands::number;
use smallvec::SmallVec;

/// A command name and its arguments; never empty.
pub type Request = SmallVec<Bytes, 4>;

/// Maximum length of an inline command or a length line, as in Redis.
const LINE_BYTES_MAX: usize = 64 << 10;

/// A length with three digits, its marker and its line break.
const SHORT_LINE_BYTES: usize = 6;
/// The most input that several requests share.
pub(super) const SHARED_BYTES_MAX: usize = 4 << 10;

/// Limits for one request.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// Maximum number of arguments, including the name. One million, as in Redis.
    pub arguments: usize,
    /// Maximum size of an argument in bytes. Larger than the largest value, so that the store can reject it
    /// with a clear error.
    pub argument_bytes: usize,
    /// Maximum size of a request in bytes.
    pub bytes: usize,
}

impl RequestLimits {
    /// Limits for unauthenticated clients, as in Redis.
    pub const STRANGER: Self = Self {
        arguments: 10,
        argument_bytes: 16 << 10,
        bytes: 64 << 10,
    };

    /// Limits with which a request and its input fit into a quota.
    #[must_use]
    pub fn of(quota: &Quota) -> Self {
        let most = Self::default();
        let quota_bytes = quota.bytes_max();
        Self {
            // One argument for each KiB of the quota.
            arguments: most.arguments.min(quota_bytes >> 10),
            bytes: most.bytes.min(quota_bytes / 4),
            ..most
        }
    }
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            arguments: 1 << 20,
            argument_bytes: 16 << 20,
            bytes: 64 << 20,
        }
    }
}

/// A protocol error. The rest of the input cannot be parsed, so the connection must close.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Malformed(pub String);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Protocol error: {}", self.0)
    }
}

fn malformed<T>(what: impl Into<String>) -> Result<T, Malformed> {
    Err(Malformed(what.into()))
}

/// Incremental parser. Keeps its position in a partial request.
#[derive(Debug, Default)]
pub struct Parser {
    limits: RequestLimits,
    /// Number of bytes of the request that are parsed.
    at: usize,
    /// Number of bytes after `at` that contain no line break.
    searched: usize,
    /// Number of missing arguments; `None` before a request has begun.
    left: Option<usize>,
    /// Length of the next argument, once it is known.
    length: Option<usize>,
    /// Positions of the parsed arguments.
    spans: SmallVec<(usize, usize), 4>,
}

impl Parser {
    /// Creates a parser with these limits.
    #[must_use]
    pub fn new(limits: RequestLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Changes the limits for input that is not parsed yet.
    pub fn limit(&mut self, limits: RequestLimits) {
        self.limits = limits;
    }

    /// Removes the next complete request from the input. `None` if it is incomplete.
    ///
    /// # Errors
    /// `Malformed` if the input is invalid or exceeds the limits.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<Request>, Malformed> {
        self.next_sharing(input, &mut Bytes::new())
    }

    /// Like `next`. `shared` is a copy of the start of the input, which later requests use, too. It is empty at first.
    pub(super) fn next_sharing(
        &mut self,
        input: &mut BytesMut,
        shared: &mut Bytes,
    ) -> Result<Option<Request>, Malformed> {
        loop {
            let Some(left) = self.left else {
                match input.first() {
                    None => return Ok(None),
                    Some(b'*') => match self.count(input)? {
                        Some(0) => {
                            shared.clear();
                            self.skip(input);
                        }
                        Some(count) => self.left = Some(count),
                        None => return Ok(None),
                    },
                    Some(_) => {
                        shared.clear();
                        match self.inline(input)? {
                            // Ignore empty lines.
                            Some(request) if request.is_empty() => {}
                            other => return Ok(other),
                        }
                    }
                }
                continue;
            };
            if left == 0 {
                return Ok(Some(self.take(input, shared)));
            }
            if !self.argument(input)? {
                return Ok(None);
            }
            self.left = Some(left - 1);
        }
    }

    /// Minimum number of bytes that are missing from the request, for reserving buffer space.
    #[must_use]
    pub fn missing(&self, input: &BytesMut) -> usize {
        self.length.map_or(0, |length| {
            (self.at + length + 2).saturating_sub(input.len())
        })
    }

    /// The number of arguments that a partial request has so far.
    #[must_use]
    pub fn argument_count(&self) -> usize {
        self.spans.len()
    }

    /// The memory for the positions of a partial request.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        if self.spans.spilled() {
            self.spans.capacity() * size_of::<(usize, usize)>()
        } else {
            0
        }
    }

    /// Parses the number of arguments. 0 stands for empty requests, which Redis ignores.
    fn count(&mut self, input: &BytesMut) -> Result<Option<usize>, Malformed> {
        if let Some(count) = self.short_number(input, b'*', self.limits.arguments) {
            return Ok(Some(count));
        }
        let Some(line) = self.line(input, "too big mbulk count string")? else {
            return Ok(None);
        };
        match number(line.get(1..).unwrap_or_default()) {
            Some(count) if count <= 0 => Ok(Some(0)),
            Some(count) => match usize::try_from(count) {
                Ok(count) if count <= self.limits.arguments => Ok(Some(count)),
                _ => malformed("invalid multibulk length"),
            },
            None => malformed("invalid multibulk length"),
        }
    }

    /// Parses one argument. Returns whether it was complete.
    fn argument(&mut self, input: &BytesMut) -> Result<bool, Malformed> {
        let most = self
            .limits
            .argument_bytes
            .min(self.limits.bytes.saturating_sub(self.at + SHORT_LINE_BYTES));
        let length = match self.length.or_else(|| self.short_number(input, b'$', most)) {
            Some(length) => length,
            None => {
                let Some(line) = self.line(input, "too big bulk count string")? else {
                    return Ok(false);
                };
                if line.first() != Some(&b'$') {
                    let found = line.first().copied().unwrap_or(b'\r');
                    return malformed(format!(
                        "expected '$', got '{}'",
                        char::from(found).escape_default()
                    ));
                }
                let length = number(line.get(1..).unwrap_or_default());
                let length = length.and_then(|length| usize::try_from(length).ok());
                match length.filter(|length| *length <= self.limits.argument_bytes) {
                    Some(length) if self.at + length <= self.limits.bytes => length,
                    _ => return malformed("invalid bulk length"),
                }
            }
        };
        self.length = Some(length);
        let end = self.at + length;
        match input.get(end..end + 2) {
            None => Ok(false),
            Some(b"\r\n") => {
                self.spans.push((self.at, end));
                self.at = end + 2;
                self.length = None;
                Ok(true)
            }
            Some(_) => malformed("a bulk string is longer than its length"),
        }
    }

    /// Reads the usual form of a length: a marker, up to three digits, and a line break. Leaves all others to `line`.
    fn short_number(&mut self, input: &[u8], marker: u8, most: usize) -> Option<usize> {
        let digit = |byte: u8| usize::from(byte - b'0');
        let (number, bytes) = match *input.get(self.at..)?.strip_prefix(&[marker])? {
            [a @ b'0'..=b'9', b'\r', b'\n', ..] => (digit(a), 4),
            [a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', b'\n', ..] => (10 * digit(a) + digit(b), 5),
            [
                a @ b'1'..=b'9',
                b @ b'0'..=b'9',
                c @ b'0'..=b'9',
                b'\r',
                b'\n',
                ..,
            ] => (100 * digit(a) + 10 * digit(b) + digit(c), SHORT_LINE_BYTES),
            _ => return None,
        };
        if number >= most {
            return None;
        }
        self.at += bytes;
        self.searched = 0;
        Some(number)
    }

    /// Returns the next line without its line break, and moves past it.
    fn line<'a>(
        &mut self,
        input: &'a BytesMut,
        too_long: &str,
    ) -> Result<Option<&'a [u8]>, Malformed> {
        let from = self.at + self.searched;
        let rest = input.get(from..).unwrap_or_default();
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            self.searched += rest.len();
            return if self.searched > LINE_BYTES_MAX {
                malformed(too_long)
            } else {
                Ok(None)
            };
        };
        let line = input.get(self.at..from + end).unwrap_or_default();
        self.at = from + end + 1;
        self.searched = 0;
        if line.len() > LINE_BYTES_MAX {
            return malformed(too_long);
        }
        Ok(Some(line.strip_suffix(b"\r").unwrap_or(line)))
    }

    fn inline(&mut self, input: &mut BytesMut) -> Result<Option<Request>, Malformed> {
        let Some(line) = self.line(input, "too big inline request")? else {
            return Ok(None);
        };
        let Some(words) = words(line) else {
            return malformed("unbalanced quotes in request");
        };
        self.skip(input);
        Ok(Some(words))
    }

    fn skip(&mut self, input: &mut BytesMut) {
        input.advance(self.at);
        self.at = 0;
    }

    fn take(&mut self, input: &mut BytesMut, shared: &mut Bytes) -> Request {
        if shared.len() < self.at {
            let length = input.len().min(SHARED_BYTES_MAX).max(self.at);
            *shared = Bytes::copy_from_slice(input.get(..length).unwrap_or_default());
        }
        let mut request = Request::with_capacity(self.spans.len());
        for &(from, to) in &self.spans {
            request.push(shared.slice(from..to));
        }
        self.spans = SmallVec::new();
        shared.advance(self.at);
        self.skip(input);
        self.left = None;
        request
    }
}

/// Splits an inline command into words, with the quoting rules of Redis. `None` if a quote is not closed.
fn words(line: &[u8]) -> Option<Request> {
    let mut words = Request::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let (word, after) = word(rest)?;
        words.push(word.into());
        rest = after.trim_ascii_start();
    }
    Some(words)
}

fn word(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut word = Vec::new();
    while let Some((byte, after)) = rest.split_first() {
        match byte {
            b'"' | b'\'' => {
                rest = quoted(*byte, after, &mut word)?;
                // A closing quote must be followed by a space or the end of the line.
                return rest
                    .first()
                    .is_none_or(u8::is_ascii_whitespace)
                    .then_some((word, rest));
            }
            byte if byte.is_ascii_whitespace() => break,
            byte => word.push(*byte),
        }
        rest = after;
    }
    Some((word, rest))
}

/// Reads up to the closing quote and returns the rest.
fn quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        match (byte, quote) {
            (byte, _) if *byte == quote => return Some(rest),
            (b'\\', b'\'') if rest.first() == Some(&b'\'') => {
                word.push(b'\'');
                rest = rest.get(1..)?;
            }
            (b'\\', b'"') => {
                let (escaped, taken) = escape(rest)?;
                word.push(escaped);
                rest = rest.get(taken..)?;
            }
            (byte, _) => word.push(*byte),
        }
    }
}

/// Decodes an escape sequence after its backslash. Returns the byte and the length of the sequence.
fn escape(rest: &[u8]) -> Option<(u8, usize)> {
    if let [b'x', high, low, ..] = rest
        && let (Some(high), Some(low)) = (
            char::from(*high).to_digit(16),
            char::from(*low).to_digit(16),
        )
    {
        return Some((u8::try_from(high << 4 | low).ok()?, 3));
    }
    Some(match rest.first()? {
        b'n' => (b'\n', 1),
        b'r' => (b'\r', 1),
        b't' => (b'\t', 1),
        b'b' => (0x08, 1), // Backspace.
        b'a' => (0x07, 1), // Bell.
        other => (*other, 1),
    })
}

/// Returns an argument. The command table guarantees that it exists.
pub(super) fn argument(request: &Request, index: usize) -> Bytes {
    request.get(index).cloned().unwrap_or_default()
}
