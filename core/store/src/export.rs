//! Export and import of a bucket as JSON lines, one key per line with its live values, oldest first:
//! `{"key":"k","values":[{"value":"v","expires":1700000000000}]}`. `key64` and `value64` hold base64 instead. An import
//! also accepts `{"key":"k","value":"v"}`.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufRead, BufWriter, Read, Write};

use super::batches::run_each;
use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringkeep_commands::Call;
use ringkeep_peers::Caller;
use ringkeep_ring::Kind;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer};

use super::bucket::Bucket;
use super::entry::{Entry, Value};
use super::options::ScanOptions;
use super::options::{Ttl, WriteOptions};
use crate::batches::Many;
use crate::bucket::Resolved;
use crate::many;
use crate::options::{TimeLimit, expiry, from_majority};
use ringkeep_base::buffer;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_commands::collections::is_collection;
use ringkeep_peers::EventsRequest;
use ringkeep_ring::Resolver;

/// Maximum line length in bytes: a record of maximum size with every byte escaped.
const LINE_BYTES_MAX: usize = 128 << 20;
/// A longer line is read into a [`buffer`] whose memory returns to the system.
const SHORT_LINE_BYTES: usize = 256 << 10;
/// A text with more control characters is written as base64.
const ESCAPED_MAX: usize = 4_096;

/// An import writes this many lines at a time, or this many bytes.
const CHUNK_LINES: usize = 8_192;
const CHUNK_BYTES: usize = 4 << 20;

/// A line of an import.
struct Parsed {
    number: u64,
    key: Bytes,
    values: Vec<Value>,
}

/// Result of an import.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Imported {
    /// Keys for which a value was written.
    pub keys: u64,
    /// Values written. Each sibling counts.
    pub values: u64,
    /// Values skipped because they had expired.
    pub expired: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Option<Text>,
    key64: Option<Text>,
    values: Option<Vec<LineValue>>,
    value: Option<Text>,
    value64: Option<Text>,
    expires: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LineValue {
    value: Option<Text>,
    value64: Option<Text>,
    expires: Option<u64>,
}

/// A JSON string. Unlike a `String`, it is copied into a [`buffer`] whose memory returns to the system.
#[derive(Default)]
struct Text(Bytes);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(Self::default())
    }
}

impl Visitor<'_> for Text {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<Self, E> {
        Ok(Self(buffer::copy(text.as_bytes())))
    }
}

impl Bucket {
    /// Writes all keys with their values as JSON lines in key order, and returns the number of keys. Buckets
    /// with resolver `siblings` export all live siblings. It reads from a majority, but is no snapshot.
    /// `advance` receives the number of keys so far.
    ///
    /// # Errors
    /// The same as for a scan, `InvalidArgument` at a collection of a Redis client, and `Io` if the output fails.
    /// `Corruption` after the last key, if a removal or a damaged disk may have lost keys.
    pub async fn export(
        &self,
        out: &mut (dyn Write + Send),
        advance: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<u64> {
        let fault = |error| Error::io("export", error);
        let kind = self.resolve_or_wait(self.deadline(None)?).await?.kind;
        let options = ScanOptions {
            read: from_majority(kind),
            ..ScanOptions::default()
        };
        let mut scan = self.scan(options).with_collections();
        let mut keys = 0;
        while let Some(item) = scan.next().await? {
            let values = exported(&item.entry);
            if item.entry.version().is_some()
                && values.iter().any(|value| is_collection(&value.bytes))
            {
                return Err(Error::invalid(format!(
                    "the key {:?} holds a hash, list, set or stream of a Redis client, which an export cannot \
                    contain: use `ringkeep cluster backup`",
                    String::from_utf8_lossy(&item.key)
                )));
            }
            write_line(out, &item.key, values).map_err(fault)?;
            keys += 1;
            advance(keys);
        }
        out.flush().map_err(fault)?;
        if self
            .store
            .driver
            .has_lost_keys(self.deadline(None)?)
            .await?
        {
            let text = "the cluster has lost data, so this export may lack keys. To get the rest, export to `-`, or \
                        accept the loss with `ringkeep cluster repair`";
            return Err(Error::new(ErrorKind::Corruption, text));
        }
        Ok(keys)
    }

    /// Writes exported values to this bucket as new writes. With resolver `siblings`, values that the key
    /// already has are skipped, so a failed import can be repeated. Expired values are skipped too. Values
    /// without an expiry time never expire. `advance` receives the number of keys so far.
    ///
    /// # Errors
    /// `InvalidArgument` with the number of a malformed line, `Io`, or as for a put. Earlier lines are kept,
    /// and some later ones may be.
    pub async fn import(
        &self,
        input: &mut (dyn BufRead + Send),
        advance: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Imported> {
        let mut imported = Imported::default();

        // Expiry is judged by the clock of the members. That of a client may be wrong.
        let cluster_ms = self
            .store
            .driver
            .events(EventsRequest::default())
            .await?
            .time_ms;
        let read_at = self.env().now();
        let mut number = 0;
        loop {
            let mut lines = Vec::new();
            let has_more = read_chunk(input, &mut number, &mut lines);
            let passed = self.env().now().saturating_duration_since(read_at);
            let now =
                cluster_ms.saturating_add(u64::try_from(passed.as_millis()).unwrap_or(u64::MAX));
            for line in &mut lines {
                let expired = line.values.extract_if(.., |value| {
                    value.expires.is_some_and(|expires| expires <= now)
                });
                imported.expired += expired.count() as u64;
            }
            for written in import_chunk(self, lines).await? {
                imported.values += written as u64;
                imported.keys += u64::from(written > 0);
                advance(imported.keys);
            }
            if !has_more? {
                return Ok(imported);
            }
        }
    }
}

/// Returns the number of written values for each line.
async fn import_chunk(bucket: &Bucket, lines: Vec<Parsed>) -> Result<Vec<usize>> {
    let resolved = bucket.resolve_or_wait(bucket.deadline(None)?).await?;
    if resolved.kind == Kind::Strong {
        return import_strong(bucket, &resolved, &lines).await;
    }
    let has_siblings = resolved
        .settings()
        .is_none_or(|settings| settings.resolver == Resolver::Siblings);
    let mut written = Vec::new();
    let mut lines = lines.into_iter().peekable();
    while lines.peek().is_some() {
        // Lines with the same key keep their order.
        let mut keys = BTreeSet::new();
        let distinct: Vec<_> =
            std::iter::from_fn(|| lines.next_if(|line| keys.insert(line.key.clone()))).collect();
        let mut writes = stream::iter(distinct)
            .map(|line| import_eventual(bucket, line, has_siblings))
            .buffered(many::CONCURRENCY);
        while let Some(count) = writes.next().await {
            written.push(count?);
        }
    }
    Ok(written)
}

async fn import_strong(
    bucket: &Bucket,
    resolved: &Resolved,
    lines: &[Parsed],
) -> Result<Vec<usize>> {
    let mut calls = Vec::new();
    let mut numbers = Vec::new();
    for line in lines {
        for value in &line.values {
            let put = Call::put(
                line.key.clone(),
                value.bytes.clone(),
                expiry(Some(ttl_of(value))),
            );
            calls.push(resolved.sparing_collections(put));
            numbers.push(line.number);
        }
    }
    let many = Many {
        limit: TimeLimit(None),
        caller: Caller::Thread,
        stale: false,
    };
    let calls = calls.into_iter().collect();
    for (result, number) in run_each(bucket, resolved, &calls, many)
        .await
        .into_iter()
        .zip(numbers)
    {
        result.map_err(|error| at_line(number, error))?;
    }
    Ok(lines.iter().map(|line| line.values.len()).collect())
}

async fn import_eventual(bucket: &Bucket, mut line: Parsed, has_siblings: bool) -> Result<usize> {
    let at = |error: Error| at_line(line.number, error);
    if has_siblings {
        let held = bucket.read(line.key.clone()).await.map_err(at)?.siblings;
        line.values
            .retain(|value| held.iter().all(|held| held.bytes != value.bytes));
    }
    for value in &line.values {
        let options = WriteOptions {
            ttl: Some(ttl_of(value)),
            ..WriteOptions::default()
        };
        bucket
            .put(line.key.clone(), value.bytes.clone())
            .options(options)
            .await
            .map_err(at)?;
    }
    Ok(line.values.len())
}

/// Reads some lines, and counts them in `number`. Returns whether more may follow. The lines before an error stay.
fn read_chunk(input: &mut dyn BufRead, number: &mut u64, lines: &mut Vec<Parsed>) -> Result<bool> {
    let mut bytes = 0;
    while lines.len() < CHUNK_LINES && bytes < CHUNK_BYTES {
        *number += 1;
        let at = |error: Error| at_line(*number, error);
        let Some(line) = next_line(input).map_err(at)? else {
            return Ok(false);
        };
        bytes += line.len();
        if !line.iter().all(u8::is_ascii_whitespace) {
            let (key, values) = parse(&line).map_err(at)?;
            lines.push(Parsed {
                number: *number,
                key,
                values,
            });
        }
    }
    Ok(true)
}

pub(crate) fn ttl_of(value: &Value) -> Ttl {
    value.expires.map_or(Ttl::Never, Ttl::At)
}

/// The values of an entry that belong into an export. Siblings that `lww` hides do not, because the bucket of the
/// import may have another resolver.
fn exported(entry: &Entry) -> &[Value] {
    match entry.value() {
        Ok(value) => value.map(std::slice::from_ref).unwrap_or_default(),
        Err(_conflict) => entry.siblings(),
    }
}

/// Writes the line of a key.
pub(crate) fn write_line(
    out: &mut (dyn Write + Send),
    key: &[u8],
    values: &[Value],
) -> io::Result<()> {
    // Written in pieces, so that a large value is not copied.
    let mut out = BufWriter::with_capacity(1 << 10, out);
    out.write_all(b"{")?;
    write_field(&mut out, "key", key)?;
    out.write_all(b",\"values\":[")?;
    for (index, value) in values.iter().enumerate() {
        out.write_all(if index == 0 { b"{" } else { b",{" })?;
        write_field(&mut out, "value", &value.bytes)?;
        if let Some(expires) = value.expires {
            write!(out, ",\"expires\":{expires}")?;
        }
        out.write_all(b"}")?;
    }
    out.write_all(b"]}\n")?;
    out.into_inner()?;
    Ok(())
}

/// Writes bytes as text if they are UTF-8, and otherwise as base64.
fn write_field(out: &mut impl Write, name: &str, bytes: &[u8]) -> io::Result<()> {
    // JSON needs six bytes for each of these.
    let escaped = bytes
        .iter()
        .filter(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    match std::str::from_utf8(bytes) {
        Ok(text) if escaped.count() <= ESCAPED_MAX => {
            write!(out, "\"{name}\":")?;
            Ok(serde_json::to_writer(out, text)?)
        }
        _ => write!(
            out,
            "\"{name}64\":\"{}\"",
            Base64Display::new(bytes, &STANDARD)
        ),
    }
}

/// Reads a line with its line feed, but at most `LINE_BYTES_MAX`. It is empty at the end of the input.
pub(crate) fn read_line(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let mut bounded = input.take(SHORT_LINE_BYTES as u64);
    bounded.read_until(b'\n', &mut line)?;
    if line.len() == SHORT_LINE_BYTES && !line.ends_with(b"\n") {
        let start = std::mem::replace(&mut line, buffer::with_capacity(4 * SHORT_LINE_BYTES));
        line.extend(start);
        bounded.set_limit((LINE_BYTES_MAX - SHORT_LINE_BYTES) as u64);
        bounded.read_until(b'\n', &mut line)?;
    }
    Ok(line)
}

/// Names the line of an import that an error is about.
fn at_line(number: u64, error: Error) -> Error {
    if error.kind() != ErrorKind::InvalidArgument {
        return error;
    }
    let why = error.message();
    Error::invalid(format!("line {number}: {why}. Earlier lines are imported"))
}

fn next_line(input: &mut dyn BufRead) -> Result<Option<Vec<u8>>> {
    let line = read_line(input).map_err(|error| Error::io("import", error))?;
    if line.len() == LINE_BYTES_MAX {
        return Err(Error::invalid(format!(
            "it is longer than {LINE_BYTES_MAX} bytes: write one JSON object per line, as export does"
        )));
    }
    Ok((!line.is_empty()).then_some(line))
}

/// Parses a line into its key and its values with their expiry times.
pub(crate) fn parse(line: &[u8]) -> Result<(Bytes, Vec<Value>)> {
    let line: Line =
        serde_json::from_slice(line).map_err(|error| Error::invalid(error.to_string()))?;
    let key = bytes_of("key", line.key, line.key64)?;
    let value = |one: LineValue| {
        Ok(Value {
            bytes: bytes_of("value", one.value, one.value64)?,
            expires: one.expires,
        })
    };
    let only = LineValue {
        value: line.value,
        value64: line.value64,
        expires: line.expires,
    };
    let values = match (line.values, only) {
        (
            Some(values),
            LineValue {
                value: None,
                value64: None,
                expires: None,
            },
        ) => values,
        (Some(_), _) => {
            return Err(Error::invalid(
                "give either values, or one value with its expiry",
            ));
        }
        (None, only) => vec![only],
    };
    Ok((key, values.into_iter().map(value).collect::<Result<_>>()?))
}

fn bytes_of(what: &str, text: Option<Text>, base64: Option<Text>) -> Result<Bytes> {
    match (text, base64) {
        (Some(Text(text)), None) => Ok(text),
        (None, Some(Text(base64))) => {
            let mut bytes = buffer::with_capacity(base64::decoded_len_estimate(base64.len()));
            match STANDARD.decode_vec(base64, &mut bytes) {
                Ok(()) => Ok(Bytes::from(bytes)),
                Err(_) => Err(Error::invalid(format!(
                    "{what}64 is not valid base64: correct this line"
                ))),
            }
        }
        _ => Err(Error::invalid(format!("give either {what} or {what}64"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_around_the_length_of_a_short_one_are_read_whole() {
        for length in [SHORT_LINE_BYTES - 1, SHORT_LINE_BYTES, SHORT_LINE_BYTES + 1] {
            let line = "x".repeat(length - 1) + "\n";
            let text = format!("{line}last");
            let mut input = text.as_bytes();
            for expected in [line.as_str(), "last", ""] {
                assert_eq!(read_line(&mut input).unwrap(), expected.as_bytes());
            }
        }
    }

    #[test]
    fn base64_may_have_escapes() {
        let (key, _) = parse(br#"{"key64":"\/w==","values":[]}"#).unwrap();
        assert_eq!(key, &b"\xff"[..]);
    }

    #[test]
    fn a_line_of_another_form_is_refused_with_what_is_wrong() {
        let cases = [
            ("{", "EOF"),
            ("{\"values\":[]}", "either key or key64"),
            (
                "{\"key\":\"a\",\"key64\":\"YQ==\",\"values\":[]}",
                "either key or key64",
            ),
            ("{\"key\":\"a\",\"values\":[{}]}", "either value or value64"),
            (
                "{\"key64\":\"a\",\"values\":[]}",
                "key64 is not valid base64",
            ),
            ("{\"key\":\"a\",\"values\":[],\"more\":1}", "unknown field"),
        ];
        for (line, why) in cases {
            let error = parse(line.as_bytes()).unwrap_err();
            assert!(error.message().contains(why), "{line}: {error}");
        }
    }
}
