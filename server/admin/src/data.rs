//! Shows the data of the application: keys, the sizes of buckets, and dead jobs. Each answer is one page of bounded size
//! and work, and says where the next begins.

use bytes::Bytes;
use ringkeep::{Bucket, Queue, Result, Scan, ScanOptions};
use ringkeep_base::hex;
use ringkeep_commands::collections::{is_collection, type_name};
use serde::Serialize;

/// The most keys or jobs in a page.
const ROWS_MAX: u32 = 25;
/// A page ends once its texts have this many bytes.
const PAGE_BYTES: usize = 64 << 10;
/// The bytes of a value that are shown.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// One request counts this many keys, or ends after this many bytes.
const COUNTED_KEYS_MAX: u64 = 5_000;
const COUNTED_BYTES: u64 = 4 << 20;

/// Shows the first bytes of a key or a value on one line. Invalid bytes are escaped, and so are characters that are
/// invisible, or that would steer a terminal or the direction of the text.
#[must_use]
pub fn escaped(bytes: &[u8], bytes_max: usize) -> String {
    let (shown, rest) = bytes.split_at(bytes.len().min(bytes_max));
    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        for character in chunk.valid().chars() {
            let is_invisible = matches!(character, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
            if character.is_control() || is_invisible {
                text.extend(character.escape_default());
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if !rest.is_empty() {
        text.push('…');
    }
    text
}

#[derive(Debug, Serialize)]
pub(super) struct Page<T> {
    rows: Vec<T>,
    /// The place after which the next page begins. `None` at the end.
    next: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct KeyRow {
    key: String,
    key_hex: String,
    /// `string`, or the type of a Redis collection, which shows neither its value nor its size.
    r#type: &'static str,
    /// The value that a read returns, or else the first of the siblings.
    value: Option<String>,
    bytes: Option<usize>,
    expires_ms: Option<u64>,
    siblings: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct JobRow {
    id: String,
    value: String,
    bytes: usize,
    attempts: u32,
    error: Option<String>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Size {
    keys: u64,
    bytes: u64,
    next: Option<String>,
}

fn scan(bucket: &Bucket, prefix: &str, after: Option<Vec<u8>>, limit: u64) -> Scan {
    // The next possible key is the last one followed by a zero byte.
    let start = after
        .map(|key| [key.as_slice(), &[0]].concat())
        .unwrap_or_default();
    let options = ScanOptions {
        prefix: Bytes::copy_from_slice(prefix.as_bytes()),
        start: start.into(),
        limit: Some(limit),
        ..ScanOptions::default()
    };
    let mut scan = bucket.scan(options).with_collections();
    // This keeps the pages small.
    scan.limit_replies(u32::MAX);
    scan
}

pub(super) async fn keys(
    bucket: &Bucket,
    prefix: &str,
    after: Option<Vec<u8>>,
) -> Result<Page<KeyRow>> {
    let mut scan = scan(bucket, prefix, after, u64::from(ROWS_MAX) + 1);
    let mut rows: Vec<KeyRow> = Vec::new();
    let mut bytes = 0;
    while let Some(item) = scan.next().await? {
        if rows.len() == ROWS_MAX as usize || bytes >= PAGE_BYTES {
            let next = rows.last().map(|row| row.key_hex.clone());
            return Ok(Page { rows, next });
        }
        let siblings = item.entry.siblings();
        let Some(first) = item.entry.value().ok().flatten().or(siblings.first()) else {
            continue;
        };
        let value = Some(&first.bytes).filter(|value| !is_collection(value));
        let row = KeyRow {
            key: escaped(&item.key, usize::MAX),
            key_hex: hex::encode(&item.key),
            r#type: type_name(&first.bytes),
            value: value.map(|value| escaped(value, VALUE_BYTES_MAX)),
            bytes: value.map(Bytes::len),
            expires_ms: first.expires,
            siblings: siblings.len(),
        };
        bytes += row.key.len() + row.key_hex.len() + row.value.as_ref().map_or(0, String::len);
        rows.push(row);
    }
    Ok(Page { rows, next: None })
}

/// Adds up the keys and the values. Of a large collection, only the head counts.
pub(super) async fn size(bucket: &Bucket, after: Option<Vec<u8>>) -> Result<Size> {
    let mut scan = scan(bucket, "", after, COUNTED_KEYS_MAX);
    let mut size = Size::default();
    while size.next.is_none()
        && let Some(item) = scan.next().await?
    {
        let values: usize = item
            .entry
            .siblings()
            .iter()
            .map(|value| value.bytes.len())
            .sum();
        size.keys += 1;
        size.bytes += (item.key.len() + values) as u64;
        if size.keys == COUNTED_KEYS_MAX || size.bytes >= COUNTED_BYTES {
            size.next = Some(hex::encode(&item.key));
        }
    }
    Ok(size)
}

pub(super) async fn dead_jobs(queue: &Queue, after: Option<&str>) -> Result<Page<JobRow>> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for job in queue.dead(after, ROWS_MAX).await? {
        let value = escaped(&job.value, VALUE_BYTES_MAX);
        let error = job.error.map(|error| escaped(error.as_bytes(), usize::MAX));
        bytes += value.len() + error.as_ref().map_or(0, String::len);
        rows.push(JobRow {
            id: job.id,
            value,
            bytes: job.value.len(),
            attempts: job.attempts,
            error,
        });
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    let mut next = rows.last().map(|row| row.id.clone());
    if next.is_some() && queue.dead(next.as_deref(), 1).await?.is_empty() {
        next = None;
    }
    Ok(Page { rows, next })
}
