//! The parts that hashes, sets and sorted sets share: scans, random choices, and the order of small ones.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::arguments::{Args, refusal, syntax_error};
use super::collection::{Collection, hash_of};
use super::context::Context;
use super::float::{format_float, score_of};
use super::tree::{ENTRY_WORK, Entry};
use super::{glob, hashes};
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Type;
use ringkeep_commands::{Done, Reply, Stop, number};

/// The size up to which Redis keeps a collection in order, and scans it in one step.
const SMALL_MAX: u64 = 128;
/// The most names that one step of a scan reads.
const COUNT_MAX: u64 = 4_096;

/// The type that a command of this name works on.
fn kind_of(name: &str) -> Type {
    match name.as_bytes().first() {
        Some(b'h') => Type::Hash,
        Some(b'z') => Type::SortedSet,
        _ => Type::Set,
    }
}

/// Gives names the order that they have in a small collection of Redis.
pub(crate) fn sort(kind: Type, entries: &mut [Entry]) {
    match kind {
        // Redis keeps no order in large collections either. Its default limit for sets of integers is 512.
        _ if entries.len() as u64 > 4 * SMALL_MAX => {}
        Type::Hash => entries.sort_by_cached_key(|(_, stored)| hashes::insertion_of(stored)),
        Type::Set => entries.sort_by_cached_key(|(member, _)| number(member)),
        _ => entries.sort_by(|(member, score), (other, other_score)| {
            (score, member).cmp(&(other_score, other))
        }),
    }
}

/// All names with their stored values.
pub(crate) fn all(cx: &mut Context<'_>, key: &Bytes, kind: Type) -> Result<Vec<Entry>, Stop> {
    let mut entries = Collection::open(cx, key, kind)?.names(cx, 0..u64::MAX)?;
    sort(kind, &mut entries);
    Ok(entries)
}

/// `HLEN`, `SCARD` and `ZCARD`.
pub(crate) fn len(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    Ok(Reply::count(
        Collection::open(cx, args.at(0), kind_of(cx.name))?.len(),
    ))
}

/// `HEXISTS` and `SISMEMBER`.
pub(crate) fn exists(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let found = Collection::open(cx, args.at(0), kind_of(cx.name))?.get(cx, args.at(1))?;
    Ok(Reply::Integer(found.is_some().into()))
}

/// `HDEL` and `SREM`.
pub(crate) fn remove(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut collection = Collection::open(cx, args.at(0), kind_of(cx.name))?;
    let mut removed = 0;
    for name in args.from(1) {
        if collection.unset(cx, name)? {
            removed += 1;
        }
    }
    collection.save(cx)?;
    Ok(Reply::Integer(removed))
}

/// Whether a pattern matches a name. Counts the work.
pub(crate) fn matches(cx: &mut Context<'_>, pattern: &[u8], name: &[u8]) -> Result<bool> {
    if pattern == b"*" {
        return Ok(true);
    }
    cx.view.work(pattern.len() * name.len())?;
    Ok(glob::matches(pattern, name))
}

/// Parses the cursor of a scan.
pub(crate) fn cursor(text: &[u8]) -> Result<u64, Stop> {
    // A `u64` has at most 20 digits.
    let text = if text.len() <= 20 {
        std::str::from_utf8(text).ok()
    } else {
        None
    };
    text.and_then(|text| text.parse().ok())
        .ok_or_else(|| refusal("invalid cursor"))
}

/// The options of a scan.
pub(crate) struct ScanOptions<'a> {
    pub(crate) pattern: &'a [u8],
    count: u64,
    pub(crate) kind: Option<&'a Bytes>,
}

/// Parses the options of a scan. `typed` allows the option `TYPE`.
pub(crate) fn scan_options(options: &[Bytes], typed: bool) -> Result<ScanOptions<'_>, Stop> {
    let mut pattern = &b"*"[..];
    let mut count = 10;
    let mut kind = None;
    for option in options.chunks(2).map(Args) {
        match &option.word(0)[..] {
            _ if option.len() < 2 => return Err(syntax_error()),
            b"MATCH" => {
                glob::check(option.at(1))?;
                pattern = &option.at(1)[..];
            }
            b"COUNT" if option.integer(1)? > 0 => count = option.integer(1)?.unsigned_abs(),
            b"TYPE" if typed => kind = Some(option.at(1)),
            _ => return Err(syntax_error()),
        }
    }
    Ok(ScanOptions {
        pattern,
        count,
        kind,
    })
}

/// `HSCAN`, `SSCAN` and `ZSCAN`. The cursor is the next hash, so it works on any node and forever.
pub(crate) fn scan(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let cursor = cursor(args.at(1))?;
    let kind = kind_of(cx.name);
    let mut collection = Collection::open(cx, args.at(0), kind)?;
    let ScanOptions { pattern, count, .. } =
        scan_options(if collection.exists { args.from(2) } else { &[] }, false)?;
    let length = collection.name_count();
    let mut next = 0;
    let mut range = 0..length;
    if length > SMALL_MAX {
        range.start = collection.rank_of_hash(cx, cursor)?;
        let last = range.start + count.min(COUNT_MAX) - 1;
        if let Some((name, _)) = collection.names(cx, last..last + 1)?.first() {
            // Names with the same hash belong to the same step.
            next = u64::from(hash_of(name)) + 1;
            range.end = collection.rank_of_hash(cx, next)?;
        }
    }
    let next = if range.end < length { next } else { 0 };
    let mut entries = collection.names(cx, range)?;
    let mut replies = Vec::new();
    sort(kind, &mut entries);
    for (name, stored) in entries {
        if matches(cx, pattern, &name)? && !collection.is_stale(cx, &name, &stored)? {
            replies.push(Reply::Bulk(name));
            match kind {
                Type::Hash => replies.push(Reply::Bulk(hashes::value_of(&stored))),
                Type::SortedSet => replies.push(Reply::bulk(format_float(score_of(&stored), 17))),
                _ => {}
            }
        }
    }
    Ok(Reply::Array(vec![
        Reply::bulk(next.to_string()),
        Reply::Array(replies),
    ]))
}

/// Chooses names at random. With a negative count, they may repeat.
pub(crate) fn choose(
    cx: &mut Context<'_>,
    collection: &mut Collection,
    count: i64,
) -> Result<Vec<Entry>> {
    let length = collection.len();
    let wanted = count.unsigned_abs();
    if length == 0 || count >= 0 && wanted >= length {
        return collection.members(cx, 0..length);
    }
    let mut entries = Vec::new();
    let mut taken = BTreeSet::new();
    for number in 0..wanted {
        // Floyd's algorithm chooses different ranks with one random number for each.
        let last = if count < 0 {
            length - 1
        } else {
            length - wanted + number
        };
        let rank = cx.shard.env.random_below(last + 1);
        let rank = if count < 0 || taken.insert(rank) {
            rank
        } else {
            last
        };
        taken.insert(rank);
        let chosen = collection.members(cx, rank..rank + 1)?;
        cx.view.work(
            chosen
                .iter()
                .map(|(name, value)| 2 * ENTRY_WORK + name.len() + value.len())
                .sum::<usize>(),
        )?;
        entries.extend(chosen);
    }
    Ok(entries)
}

/// `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`.
pub(crate) fn random(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let kind = kind_of(cx.name);
    if kind == Type::Set && args.len() > 2 {
        return Err(syntax_error());
    }
    let count = if args.len() > 1 { args.integer(1)? } else { 1 };
    let option: &[u8] = if kind == Type::Hash {
        b"WITHVALUES"
    } else {
        b"WITHSCORES"
    };
    if args.len() > 3 || args.len() == 3 && args.word(2) != option {
        return Err(syntax_error());
    }
    let mut collection = Collection::open(cx, args.at(0), kind)?;
    let mut entries = choose(cx, &mut collection, count)?;
    if count.unsigned_abs() >= collection.len() && count > 0 {
        sort(kind, &mut entries);
    }
    let value = |stored: &Bytes| match kind {
        Type::Hash => Reply::Bulk(hashes::value_of(stored)),
        _ => cx.score(score_of(stored)),
    };
    Ok(match args.len() {
        1 => Reply::value(entries.pop().map(|(name, _)| name)),
        2 => Reply::Array(
            entries
                .into_iter()
                .map(|(name, _)| Reply::Bulk(name))
                .collect(),
        ),
        _ => cx.pairs(
            entries
                .into_iter()
                .map(|(name, stored)| [Reply::Bulk(name), value(&stored)]),
        ),
    })
}
