//! Encodes replies for `node/lib/reply.js`: a tag and a body, little-endian, with 32-bit lengths. Every
//! result has this form, so a batch of completions crosses into JavaScript as one buffer.

use bytes::Bytes;
use ringkeep_surface::{Detail, Entry, Error, ErrorKind, Reply, Result, ScanItem, Version};
use serde_json::{Value, json};

use crate::guard::guard;

const FAILURE: u8 = 0;
const NOTHING: u8 = 1;
const VALUE: u8 = 2;
const RECEIPT: u8 = 3;
const ENTRY: u8 = 4;
const FLAG: u8 = 5;
const NUMBER: u8 = 6;
const TEXT: u8 = 7;
const LIST: u8 = 8;
const PAGE: u8 = 9;
const INTEGER: u8 = 10;

/// Index of the shown sibling if there is none.
const NONE: i32 = -1;
/// Index of the shown sibling if the resolver cannot decide.
const CONFLICTED: i32 = -2;

/// Maximum size of one reply. Every supported Node.js version can hold it in a Buffer.
const REPLY_BYTES_MAX: usize = u32::MAX as usize;

/// Appends the reply for a result, or an error if it cannot be encoded. Returns the reply if it is a handle,
/// which JavaScript fetches separately.
pub(crate) fn write(result: Result<Reply>, out: &mut Vec<u8>) -> Option<Reply> {
    let start = out.len();
    let written = guard(|| {
        let handle = encode(result?, out);
        if out.len() - start > REPLY_BYTES_MAX {
            return Err(Error::new(
                ErrorKind::Overloaded,
                "the reply exceeds 4 GiB: ask for fewer keys at once",
            ));
        }
        Ok(handle)
    });
    written.unwrap_or_else(|error| {
        out.truncate(start);
        failure(&error, out);
        None
    })
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a JavaScript number; counts stay far below 2^53"
)]
fn encode(reply: Reply, out: &mut Vec<u8>) -> Option<Reply> {
    match reply {
        Reply::Nothing(()) | Reply::Value(None) => out.push(NOTHING),
        Reply::Flag(flag) => tagged(FLAG, &[flag.into()], out),
        Reply::Integer(number) => tagged(INTEGER, &number.to_le_bytes(), out),
        Reply::Count(count) => tagged(NUMBER, &(count as f64).to_le_bytes(), out),
        Reply::Duration(time) => tagged(NUMBER, &(time.as_secs_f64() * 1_000.0).to_le_bytes(), out),
        Reply::Text(text) => tagged(TEXT, text.as_bytes(), out),
        Reply::Value(Some(value)) => tagged(VALUE, &value, out),
        Reply::Entry(found) => {
            out.push(ENTRY);
            version(found.version().map(Version::number), out);
            entry(&found, &found.context().to_bytes(), out);
        }
        Reply::Receipt(receipt) => {
            tagged(RECEIPT, &receipt.owners().to_le_bytes(), out);
            out.extend_from_slice(&receipt.fallbacks().to_le_bytes());
            version(receipt.version().map(Version::number), out);
            out.extend_from_slice(&receipt.context().to_bytes());
        }
        Reply::Record((_, items)) | Reply::List(items) => {
            list(items.into_iter().map(Ok).collect(), out);
        }
        Reply::Values(values) => list(values, out),
        Reply::Entries(entries) => list(entries, out),
        Reply::Stored(stored) => list(stored, out),
        Reply::Page(items) => page(&items, out),
        Reply::Lock(_)
        | Reply::Claim(_)
        | Reply::Feed(_)
        | Reply::Mirror(_)
        | Reply::Transaction(_)
        | Reply::Task(_)
        | Reply::Store(_)
        | Reply::Cluster(_) => {
            out.push(NOTHING);
            return Some(reply);
        }
    }
    None
}

fn tagged(tag: u8, body: &[u8], out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(body);
}

fn list<T: Into<Reply>>(results: Vec<Result<T>>, out: &mut Vec<u8>) {
    out.push(LIST);
    length(results.len(), out);
    for result in results {
        framed(out, |out| write(result.map(Into::into), out));
    }
}

fn page(items: &[ScanItem], out: &mut Vec<u8>) {
    out.push(PAGE);
    length(items.len(), out);
    for item in items {
        bytes(&item.key, out);
        // Only a conflict needs its context. Sealing one for every key would cost more than reading the key.
        let token = if item.entry.value().is_err() {
            item.entry.context().to_bytes()
        } else {
            Bytes::new()
        };
        entry(&item.entry, &token, out);
    }
}

/// Appends a length prefix and the output of `write`.
pub(crate) fn framed<R>(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    let result = write(out);
    let written = u32::try_from(out.len() - at - 4)
        .unwrap_or(u32::MAX)
        .to_le_bytes();
    if let Some(place) = out.get_mut(at..at + 4) {
        place.copy_from_slice(&written);
    }
    result
}

/// Appends the index of the shown sibling, the context token, and all siblings.
fn entry(entry: &Entry, token: &[u8], out: &mut Vec<u8>) {
    let shown = match entry.value() {
        Err(_) => CONFLICTED,
        Ok(None) => NONE,
        Ok(Some(value)) => entry
            .siblings()
            .iter()
            .position(|sibling| std::ptr::eq(sibling, value))
            .and_then(|index| i32::try_from(index).ok())
            .unwrap_or(NONE),
    };
    out.extend_from_slice(&shown.to_le_bytes());
    bytes(token, out);
    length(entry.siblings().len(), out);
    for sibling in entry.siblings() {
        expiry(sibling.expires, out);
        bytes(&sibling.bytes, out);
    }
}

/// Appends the version of a value in a strong bucket; 0 if there is none.
fn version(number: Option<u64>, out: &mut Vec<u8>) {
    out.extend_from_slice(&number.unwrap_or_default().to_le_bytes());
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a JavaScript date; it ends long before 2^53 ms"
)]
fn expiry(unix_ms: Option<u64>, out: &mut Vec<u8>) {
    // -1 means that the value never expires.
    out.extend_from_slice(&unix_ms.map_or(-1.0, |ms| ms as f64).to_le_bytes());
}

/// Appends an error: its fields as JSON, followed by the values that a conflict or a failed condition has
/// found.
fn failure(error: &Error, out: &mut Vec<u8>) {
    out.push(FAILURE);
    bytes(fields(error).to_string().as_bytes(), out);
    match error.kind() {
        ErrorKind::Conflict => conflict(error.detail(), out),
        ErrorKind::ConditionFailed => condition(error.detail(), out),
        _ => {}
    }
}

/// Appends the key, the version and the value that a write with a condition has found.
fn condition(detail: &Detail, out: &mut Vec<u8>) {
    let (key, found) = match detail {
        Detail::ConditionFailed { key, found } => (key.clone(), found.clone()),
        // A lock that was lost has no value to show.
        _ => Default::default(),
    };
    let (value, number) = found.unzip();
    bytes(&key, out);
    version(number, out);
    bytes(&value.unwrap_or_default(), out);
}

/// Appends the key, and the siblings to merge with their context.
fn conflict(detail: &Detail, out: &mut Vec<u8>) {
    let (key, siblings, context) = match detail {
        Detail::Conflict {
            key,
            siblings,
            context,
        } => (key.clone(), siblings.clone(), context.clone()),
        _ => Default::default(),
    };
    bytes(&key, out);
    out.extend_from_slice(&CONFLICTED.to_le_bytes());
    bytes(&context, out);
    length(siblings.len(), out);
    for sibling in siblings {
        expiry(None, out);
        bytes(&sibling, out);
    }
}

fn fields(error: &Error) -> Value {
    let mut fields = json!({
        "code": error.kind().code(),
        "message": error.to_string(),
        "operation": error.operation(),
        "retryable": error.retryable(),
        "maybe_applied": error.maybe_applied(),
        "request": error.request(),
        "sources": sources(error),
    });
    let more = match error.detail() {
        Detail::Quorum {
            needed,
            received,
            replicas,
        } => {
            json!({ "needed": needed, "received": received, "replicas": replicas })
        }
        Detail::Locked { pid } => json!({ "pid": pid }),
        Detail::TooManySiblings { limit } => json!({ "limit": limit }),
        _ => Value::Null,
    };
    if let (Value::Object(fields), Value::Object(more)) = (&mut fields, more) {
        fields.extend(more);
    }
    fields
}

/// The chain of causes, outermost first.
fn sources(error: &Error) -> Vec<String> {
    let first = std::error::Error::source(error);
    std::iter::successors(first, |cause| cause.source())
        .map(ToString::to_string)
        .collect()
}

fn bytes(value: &[u8], out: &mut Vec<u8>) {
    length(value.len(), out);
    out.extend_from_slice(value);
}

fn length(value: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&u32::try_from(value).unwrap_or(u32::MAX).to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply<T: Into<Reply>>(result: Result<T>) -> Vec<u8> {
        let mut out = Vec::new();
        assert!(write(result.map(Into::into), &mut out).is_none());
        out
    }

    #[test]
    fn a_value_follows_its_tag() {
        assert_eq!(reply(Ok(Some(Bytes::from_static(b"ab")))), b"\x02ab");
        assert_eq!(reply(Ok(None::<Bytes>)), b"\x01");
        assert_eq!(reply(Ok(true)), b"\x05\x01");
        assert_eq!(reply(Ok(2_u64)), [6, 0, 0, 0, 0, 0, 0, 0, 64]);
    }

    #[test]
    fn a_list_frames_each_result() {
        let list = vec![Ok(Some(Bytes::from_static(b"x"))), Ok(None)];
        assert_eq!(
            reply(Ok(list)),
            b"\x08\x02\0\0\0\x02\0\0\0\x02x\x01\0\0\0\x01"
        );
    }

    #[test]
    fn a_record_is_a_list_of_its_fields_with_times_in_milliseconds() {
        let fields = vec![true.into(), std::time::Duration::from_millis(2).into()];
        let list = vec![Ok(Reply::Flag(true)), Ok(Reply::Count(2))];
        let mut expected = Vec::new();
        super::list(list, &mut expected);
        assert_eq!(reply(Ok(Reply::Record(("Limit", fields)))), expected);
    }

    #[test]
    fn a_failure_carries_every_field_of_its_kind() {
        let error = Error::new(ErrorKind::TooManySiblings, "100 siblings")
            .with_detail(Detail::TooManySiblings { limit: 100 })
            .with_source(std::io::Error::other("beneath"))
            .during("put");
        let out = reply::<()>(Err(error));
        let fields: Value = serde_json::from_slice(&out[5..]).unwrap();
        let expected = json!({
            "code": "TOO_MANY_SIBLINGS", "message": "put: 100 siblings", "operation": "put", "retryable": false,
            "maybe_applied": false, "request": null, "sources": ["beneath"], "limit": 100,
        });
        assert_eq!((out[0], fields), (FAILURE, expected));
    }

    #[test]
    fn a_failed_condition_carries_the_present_value() {
        let rest = |found| {
            let detail = Detail::ConditionFailed {
                key: Bytes::from_static(b"k"),
                found,
            };
            let out = reply::<()>(Err(
                Error::new(ErrorKind::ConditionFailed, "no").with_detail(detail)
            ));
            out[5 + usize::from(out[1]) + (usize::from(out[2]) << 8)..].to_vec()
        };
        let found = Some((Bytes::from_static(b"v"), 258));
        assert_eq!(rest(found), b"\x01\0\0\0k\x02\x01\0\0\0\0\0\0\x01\0\0\0v");
        assert_eq!(rest(None), b"\x01\0\0\0k\0\0\0\0\0\0\0\0\0\0\0\0");
    }

    #[test]
    fn a_conflict_carries_what_is_to_be_merged() {
        let detail = Detail::Conflict {
            key: Bytes::from_static(b"k"),
            siblings: vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")],
            context: Bytes::from_static(b"c"),
        };
        let out = reply::<()>(Err(
            Error::new(ErrorKind::Conflict, "two").with_detail(detail)
        ));
        let json_end = 5 + usize::from(out[1]) + (usize::from(out[2]) << 8);
        let never = (-1.0_f64).to_le_bytes();
        let sibling = |byte| [&never[..], b"\x01\0\0\0", &[byte][..]].concat();
        let expected = [
            b"\x01\0\0\0k\xfe\xff\xff\xff\x01\0\0\0c\x02\0\0\0",
            &sibling(b'a')[..],
            &sibling(b'b'),
        ]
        .concat();
        assert_eq!(out[json_end..], expected);
    }
}
