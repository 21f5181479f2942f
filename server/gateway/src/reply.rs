//! Replies of the Redis protocol, encoded as RESP2, or as RESP3 after `HELLO 3`.

use bytes::{BufMut, BytesMut};
use ringkeep_commands::FoundValue;
pub use ringkeep_commands::Reply;

/// Protocol version of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Version {
    /// The default, which all clients support.
    #[default]
    Resp2,
    /// Adds maps, sets and a null type.
    Resp3,
}

/// Appends the encoded reply.
pub fn write(reply: &Reply, out: &mut BytesMut, version: Version) {
    let resp3 = version == Version::Resp3;
    match reply {
        Reply::Ok => out.put_slice(b"+OK\r\n"),
        Reply::Simple(text) => line(out, b'+', text.as_bytes()),
        // A line break would end the error early.
        Reply::Error(text) => line(out, b'-', text.replace(['\r', '\n'], " ").as_bytes()),
        Reply::ValueError(error) => line(out, b'-', error.text().as_bytes()),
        Reply::Integer(number) => head(out, b':', *number),
        Reply::Bulk(bytes) | Reply::Value(FoundValue { value: bytes, .. }) => bulk(out, bytes),
        Reply::Text(text) if resp3 => {
            head(out, b'=', text.len() + 4);
            out.put_slice(b"txt:");
            out.put_slice(text.as_bytes());
            out.put_slice(b"\r\n");
        }
        Reply::Double(text) if resp3 => line(out, b',', text.as_bytes()),
        Reply::Text(text) | Reply::Double(text) => bulk(out, text.as_bytes()),
        Reply::Null | Reply::NullArray if resp3 => out.put_slice(b"_\r\n"),
        Reply::Null => out.put_slice(b"$-1\r\n"),
        Reply::NullArray => out.put_slice(b"*-1\r\n"),
        Reply::Array(replies) => all(out, version, b'*', replies),
        Reply::Set(replies) => all(out, version, if resp3 { b'~' } else { b'*' }, replies),
        Reply::Map(entries) => {
            let (kind, count) = if resp3 {
                (b'%', entries.len())
            } else {
                (b'*', entries.len() * 2)
            };
            head(out, kind, count);
            for (name, value) in entries {
                write(name, out, version);
                write(value, out, version);
            }
        }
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
        write(reply, out, version);
    }
}

#[cfg(test)]
mod tests {
    use ringkeep::{Error, ErrorKind};

    use super::*;

    fn written(reply: &Reply, version: Version) -> String {
        let mut out = BytesMut::new();
        write(reply, &mut out, version);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn a_reply_is_written_in_the_version_that_is_spoken() {
        let reply = Reply::map([
            ("a", Reply::Null),
            (
                "b",
                Reply::Set(vec![Reply::Integer(-1), Reply::Text("x".to_owned())]),
            ),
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
        assert_eq!(
            Reply::from(late),
            Reply::Error("TIMEOUT late (it may have been applied)".to_owned())
        );
        assert_eq!(
            Reply::from(Error::invalid("w=9")),
            Reply::Error("ERR w=9".to_owned())
        );
    }
}
