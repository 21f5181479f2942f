//! `KEYS`, and `SCAN`, which returns pages of keys in key order. A cursor stands for the last key of a page. So a scan
//! returns every key that exists throughout exactly once.

use bytes::{BufMut, Bytes, BytesMut};
use ringkeep::{Result, ScanOptions};
use ringkeep::{Scan, ScanItem};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::quota::Room;
use tokio::task::coop::consume_budget;

use super::command::Running;
use super::glob;
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::argument;
use super::request::{Request, number};
use ringkeep_commands::NOT_AN_INTEGER;
use ringkeep_commands::collections::type_name;

/// Default number of keys to examine per page, as in Redis.
const COUNT_DEFAULT: u64 = 10;
/// Maximum number of keys to examine per page.
const COUNT_MAX: u64 = 10_000;

/// Size of the keys at which a page ends, whatever its count.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A scan that takes a room for each page, so that other requests get theirs in between.
pub(super) struct Walk<'a> {
    keyspace: &'a Keyspace,
    scan: Scan,
    room: Option<Room>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(keyspace: &'a Keyspace, options: ScanOptions) -> Self {
        Self {
            keyspace,
            scan: keyspace.scan(options).with_collections(),
            room: None,
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<ScanItem>> {
        if let Some(item) = self.scan.buffered() {
            return Ok(Some(item));
        }
        self.room = None;
        if !self.scan.has_further_pages() {
            return Ok(None);
        }
        let wait_max = self.keyspace.settings().timeout();
        let mut room = self
            .keyspace
            .quota
            .first_room(self.keyspace.pages(), wait_max)
            .await?;
        loop {
            self.scan.limit_replies(room.reply_bytes_max());
            match self.scan.next().await {
                Err(error) if error.exceeds_reply() && !room.is_largest() => {
                    room = room.grow(wait_max).await?;
                }
                item => {
                    self.room = Some(room);
                    return item;
                }
            }
        }
    }
}

struct Wanted {
    pattern: Bytes,
    count: u64,
    /// The name of the type, in lower case.
    kind: Option<Vec<u8>>,
}

impl Wanted {
    fn parse(options: &[Bytes]) -> Result<Self, Reply> {
        let syntax = || Reply::error("syntax error");
        let mut wanted = Self {
            pattern: Bytes::from_static(b"*"),
            count: COUNT_DEFAULT,
            kind: None,
        };
        for option in options.chunks(2) {
            let [name, value] = option else {
                return Err(syntax());
            };
            match name.to_ascii_uppercase().as_slice() {
                b"MATCH" => {
                    glob::check(value)?;
                    wanted.pattern = value.clone();
                }
                b"TYPE" => {
                    // No type has such a long name, so a huge one is not copied.
                    wanted.kind = Some(value.iter().take(16).map(u8::to_ascii_lowercase).collect());
                }
                b"COUNT" => {
                    let count = number(value).ok_or_else(|| Reply::error(NOT_AN_INTEGER))?;
                    let count = u64::try_from(count)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or_else(syntax)?;
                    wanted.count = count.min(COUNT_MAX);
                }
                _ => return Err(syntax()),
            }
        }
        Ok(wanted)
    }
}

pub(super) fn scan(keyspace: &Keyspace, request: &Request) -> Running {
    let cursor = std::str::from_utf8(&argument(request, 1))
        .ok()
        .and_then(|text| text.parse::<u64>().ok());
    let Some(cursor) = cursor else {
        return Running::ended(Reply::error("invalid cursor"));
    };
    let wanted = match Wanted::parse(request.get(2..).unwrap_or_default()) {
        Ok(wanted) => wanted,
        Err(reply) => return Running::ended(reply),
    };
    let start = match (
        cursor,
        keyspace.cursors.position(keyspace.principal, cursor),
    ) {
        (0, _) => Bytes::new(),
        (_, Some(after)) => next_key(&after),
        (_, None) => {
            let text = "invalid cursor: it belongs to another node or client, or has expired; start again with 0";
            return Running::ended(Reply::error(text));
        }
    };
    let keyspace = keyspace.clone();
    Running::work(async move {
        keyspace.rules().await?;
        page(keyspace, &wanted, cursor, start).await
    })
}

async fn page(keyspace: Keyspace, wanted: &Wanted, cursor: u64, start: Bytes) -> Result<Reply> {
    let prefix = Bytes::copy_from_slice(glob::prefix(&wanted.pattern));
    let options = ScanOptions {
        prefix,
        start,
        limit: Some(wanted.count),
        ..ScanOptions::default()
    };
    let mut scan = Walk::new(&keyspace, options);
    let mut keys = Vec::new();
    let mut last = Bytes::new();
    let mut seen = 0;
    let mut charge = keyspace.quota.results();
    while charge.bytes() < PAGE_BYTES_MAX
        && let Some(item) = scan.next().await?
    {
        seen += 1;
        // Copy the key, because it shares its memory with a whole page of values.
        last = Bytes::copy_from_slice(&item.key);
        consume_budget().await;
        let kind = item
            .entry
            .siblings()
            .first()
            .map_or("", |value| type_name(&value.bytes));
        if wanted
            .kind
            .as_ref()
            .is_none_or(|wanted| wanted == kind.as_bytes())
            && glob::matches(&wanted.pattern, &last)
        {
            charge.set(charge.bytes() + ITEM_BYTES + last.len())?;
            keys.push(Reply::Bulk(last.clone()));
        }
    }
    let bytes = charge.bytes();

    let ended = seen < wanted.count && bytes < PAGE_BYTES_MAX;
    let next = if ended {
        0
    } else {
        keyspace.cursors.note(keyspace.principal, last, cursor)
    };
    Ok(Reply::Array(vec![
        // The cursor carries the charge for the keys, as long as the reply exists.
        Reply::Bulk(charge.attach(bytes, next.to_string().into())),
        Reply::Array(keys),
    ]))
}

pub(super) fn keys(keyspace: &Keyspace, request: &Request) -> Running {
    let keyspace = keyspace.clone();
    let pattern = argument(request, 1);
    if let Err(refusal) = glob::check(&pattern) {
        return Running::ended(refusal);
    }
    Running::work(async move {
        keyspace.rules().await?;
        matching_keys(keyspace, &pattern).await
    })
}

async fn matching_keys(keyspace: Keyspace, pattern: &[u8]) -> Result<Reply> {
    let prefix = Bytes::copy_from_slice(glob::prefix(pattern));
    let mut scan = Walk::new(
        &keyspace,
        ScanOptions {
            prefix,
            ..ScanOptions::default()
        },
    );
    let mut keys = Vec::new();
    let mut charge = keyspace.quota.results();
    // Copy each key, because it shares its memory with a whole page of values.
    while let Some(key) = scan
        .next()
        .await?
        .map(|item| Bytes::copy_from_slice(&item.key))
    {
        consume_budget().await;
        if glob::matches(pattern, &key) {
            charge.set(charge.bytes() + ITEM_BYTES + key.len())?;
            keys.push(key);
        }
        if charge.bytes() > keyspace.reply_bytes_max() {
            return Ok(Reply::error("too many keys match for one reply: use SCAN"));
        }
    }
    // The charge lasts as long as the reply.
    if let Some(last) = keys.pop() {
        let bytes = charge.bytes();
        keys.push(charge.attach(bytes, last));
    }
    Ok(Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}

/// Returns the smallest key after `key`.
fn next_key(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}
