//! Replies of the Redis protocol, encoded as RESP2, or as RESP3 after `HELLO 3`.

use bytes::{BufMut, Bytes, BytesMut};
use ringkeep::{Error, ErrorKind};

/// Protocol version of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Version {
    /// The default, which all clients support.
    #[default]
    Resp2,
    /// Adds maps, sets and a null type.
    Resp3,
}

/// A reply to one command.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// `+OK`.
    Ok,
    /// A simple string.
    Simple(&'static str),
    /// An error. The first word is its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(Bytes),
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

impl Reply {
    /// Creates an error with the code `ERR`.
    #[must_use]
    pub fn error(what: impl AsRef<str>) -> Self {
        Self::Error(format!("ERR {}", what.as_ref()))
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

    /// Creates a bulk string, or null for `None`.
    #[must_use]
    pub fn value(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }

    /// Creates a map with text keys.
    #[must_use]
    pub fn map<const N: usize>(entries: [(&'static str, Self); N]) -> Self {
        Self::Map(entries.into_iter().map(|(name, value)| (Self::bulk(name), value)).collect())
    }

    /// The size of the reply in memory, in bytes. Its encoding is never longer.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Bulk(bytes) => bytes.len(),
                Self::Simple(text) => text.len(),
                Self::Error(text) | Self::Text(text) => text.len(),
                Self::Array(replies) | Self::Set(replies) => replies.iter().map(Self::byte_len).sum(),
                Self::Map(entries) => {
                    entries.iter().map(|(name, value)| name.byte_len() + value.byte_len()).sum()
                }
                Self::Ok | Self::Integer(_) | Self::Null | Self::NullArray => 0,
            }
    }

    /// Appends the encoded reply.
    pub fn write(&self, out: &mut BytesMut, version: Version) {
        let resp3 = version == Version::Resp3;
        match self {
            Self::Ok => out.put_slice(b"+OK\r\n"),
            Self::Simple(text) => line(out, b'+', text.as_bytes()),
            // A line break would end the error early.
            Self::Error(text) => line(out, b'-', text.replace(['\r', '\n'], " ").as_bytes()),
            Self::Integer(number) => head(out, b':', *number),
            Self::Bulk(bytes) => bulk(out, bytes),
            Self::Text(text) if resp3 => {
                head(out, b'=', text.len() + 4);
                out.put_slice(b"txt:");
                out.put_slice(text.as_bytes());
                out.put_slice(b"\r\n");
            }
            Self::Text(text) => bulk(out, text.as_bytes()),
            Self::Null | Self::NullArray if resp3 => out.put_slice(b"_\r\n"),
            Self::Null => out.put_slice(b"$-1\r\n"),
            Self::NullArray => out.put_slice(b"*-1\r\n"),
            Self::Array(replies) => all(out, version, b'*', replies),
            Self::Set(replies) => all(out, version, if resp3 { b'~' } else { b'*' }, replies),
            Self::Map(entries) => {
                let (kind, count) = if resp3 { (b'%', entries.len()) } else { (b'*', entries.len() * 2) };
                head(out, kind, count);
                for (name, value) in entries {
                    name.write(out, version);
                    value.write(out, version);
                }
            }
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
        let maybe = if error.maybe_applied() { " (it may have been applied)" } else { "" };
        Self::Error(format!("{code} {}{maybe}", error.message()))
    }
}

/// Appends the first line of a reply: its kind and a number.
pub(super) fn head(out: &mut BytesMut, kind: u8, number: impl itoa::Integer) {
    line(out, kind, itoa::Buffer::new().format(number).as_bytes());
}

fn line(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.reserve(text.len() + 3);
    out.put_u8(kind);
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

fn bulk(out: &mut BytesMut, bytes: &[u8]) {
    out.reserve(bytes.len() + 24);
    head(out, b'$', bytes.len());
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

fn all(out: &mut BytesMut, version: Version, kind: u8, replies: &[Reply]) {
    head(out, kind, replies.len());
    for reply in replies {
        reply.write(out, version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, version: Version) -> String {
        let mut out = BytesMut::new();
        reply.write(&mut out, version);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn a_reply_is_written_in_the_version_that_is_spoken() {
        let reply = Reply::map([
            ("a", Reply::Null),
            ("b", Reply::Set(vec![Reply::Integer(-1), Reply::Text("x".to_owned())])),
        ]);
        assert_eq!(
            written(&reply, Version::Resp2),
            "*4\r\n$1\r\na\r\n$-1\r\n$1\r\nb\r\n*2\r\n:-1\r\n$1\r\nx\r\n"
        );
        assert_eq!(
            written(&reply, Version::Resp3),
            "%2\r\n$1\r\na\r\n_\r\n$1\r\nb\r\n~2\r\n:-1\r\n=5\r\ntxt:x\r\n"
        );
    }

    #[test]
    fn no_message_breaks_out_of_its_line() {
        let error = Reply::error("bad\r\n+OK");
        assert_eq!(written(&error, Version::Resp2), "-ERR bad  +OK\r\n");
    }

    #[test]
    fn errors_of_the_store_keep_their_kind() {
        let late = Error::new(ErrorKind::Timeout, "late").maybe_applied_if(true);
        assert_eq!(Reply::from(late), Reply::Error("TIMEOUT late (it may have been applied)".to_owned()));
        assert_eq!(Reply::from(Error::invalid("w=9")), Reply::Error("ERR w=9".to_owned()));
    }
}
