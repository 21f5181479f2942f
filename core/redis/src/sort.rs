//! `SORT` and `SORT_RO`. Their patterns can name any key of the shard.

use bytes::Bytes;

use super::arguments::{Args, index, refusal, syntax_error};
use super::collection::Collection;
use super::context::Context;
use super::float::{parse_float, sortable};
use super::tree::ENTRY_WORK;
use super::{hashes, members};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_commands::collections::Type;
use ringkeep_commands::{Done, Keys, Reply, Stop, get_string};

#[derive(Default)]
struct Options<'a> {
    is_descending: bool,
    is_alphabetic: bool,
    /// The elements to skip, and to take.
    limit: Option<(usize, usize)>,
    by: Option<&'a Bytes>,
    gets: Vec<&'a Bytes>,
    target: Option<&'a Bytes>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, may_store: bool) -> Result<Self, Stop> {
        let mut options = Self::default();
        let mut at = 1;
        while at < args.len() {
            let word = args.word(at);
            let taken = match &word[..] {
                b"ASC" | b"DESC" | b"ALPHA" => 0,
                b"LIMIT" => 2,
                _ => 1,
            };
            let size = |at, negative| {
                args.integer(at)
                    .map(|size| usize::try_from(size).unwrap_or(negative))
            };
            match &word[..] {
                _ if at + taken >= args.len() => return Err(syntax_error()),
                b"ASC" | b"DESC" => options.is_descending = word == b"DESC",
                b"ALPHA" => options.is_alphabetic = true,
                b"LIMIT" => options.limit = Some((size(at + 1, 0)?, size(at + 2, usize::MAX)?)),
                b"BY" => options.by = Some(args.at(at + 1)),
                b"GET" => options.gets.push(args.at(at + 1)),
                b"STORE" if may_store => options.target = Some(args.at(at + 1)),
                _ => return Err(syntax_error()),
            }
            at += taken + 1;
        }
        Ok(options)
    }
}

/// The value that a pattern names for an element: `#`, a string as in `weight:*`, or a field as in `user:*->age`.
fn look_up(cx: &mut Context<'_>, pattern: &Bytes, element: &Bytes) -> Result<Option<Bytes>, Stop> {
    cx.view
        .work(2 * ENTRY_WORK + pattern.len() + element.len())?;
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok((pattern == "#").then(|| element.clone()));
    };
    let start = pattern.slice(..star);
    let rest = pattern.slice(star + 1..);
    let arrow = rest
        .windows(2)
        .position(|pair| pair == b"->")
        .filter(|at| at + 2 < rest.len());
    let key = Bytes::from(
        [
            &start[..],
            element,
            &rest.slice(..arrow.unwrap_or(rest.len())),
        ]
        .concat(),
    );
    if let Err(refusal) = cx.check_keys(Keys::First, Args(std::slice::from_ref(&key))) {
        // A colocated bucket refuses only invalid keys, and these have no value.
        return if cx.shard.colocated {
            Ok(None)
        } else {
            Err(refusal)
        };
    }
    let mut read = || match arrow {
        Some(at) => {
            let stored = Collection::open(cx, &key, Type::Hash)?.get(cx, &rest.slice(at + 2..))?;
            // A slice would keep its page in memory.
            Ok(stored.map(|stored| Bytes::copy_from_slice(&hashes::value_of(&stored))))
        }
        None => Ok(get_string(cx.view, &key)?.map(|found| found.value)),
    };
    let found = match read() {
        // The key has another type.
        Err(Stop::Error(_)) => None,
        found => found?,
    };
    cx.view
        .hold(ITEM_BYTES + found.as_ref().map_or(0, Bytes::len))?;
    Ok(found)
}

/// The number that a weight stands for. Redis reads it as a C string, which ends at a zero byte.
fn score(weight: &[u8]) -> Result<f64, Stop> {
    let digits = weight.split(|byte| *byte == 0).next().unwrap_or_default();
    if digits.is_empty() {
        return Ok(0.0);
    }
    parse_float(digits).ok_or_else(|| refusal("One or more scores can't be converted into double"))
}

/// Sorts elements by their own values, or by those of a pattern.
fn order(
    cx: &mut Context<'_>,
    elements: Vec<Bytes>,
    options: &Options<'_>,
) -> Result<Vec<Bytes>, Stop> {
    let mut weighted = Vec::new();
    let comparisons = index(elements.len().max(2).ilog2().into());
    for element in elements {
        let weight = match options.by {
            Some(pattern) => look_up(cx, pattern, &element)?,
            None => Some(element.clone()),
        };
        cx.view
            .work(ENTRY_WORK + comparisons * (16 + weight.as_ref().map_or(0, Bytes::len) / 8))?;
        let (number, text) = match weight {
            text if options.is_alphabetic => (0.0, text),
            text => (score(&text.unwrap_or_default())?, None),
        };
        weighted.push((sortable(number), text, element));
    }
    weighted.sort_unstable();
    Ok(weighted.into_iter().map(|(.., element)| element).collect())
}

pub(crate) fn sort(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let options = Options::parse(args, cx.name == "sort")?;
    let key = args.at(0);
    if let Some(target) = options.target {
        cx.check_keys(Keys::First, Args(std::slice::from_ref(target)))?;
    }
    let kind = cx.view.get(key)?.and_then(|found| Type::of(&found.value));
    let mut elements: Vec<_> = match kind {
        Some(kind @ (Type::Set | Type::SortedSet)) => {
            let mut entries = Collection::open(cx, key, kind)?.members(cx, 0..u64::MAX)?;
            members::sort(kind, &mut entries);
            entries.into_iter().map(|(member, _)| member).collect()
        }
        _ => {
            let entries = Collection::open(cx, key, Type::List)?.read(cx, 0..u64::MAX)?;
            entries.into_iter().map(|(_, value)| value).collect()
        }
    };
    // A `BY` without a star means no sorting. As in Redis, a set is still sorted for `STORE` and for scripts,
    // which need a deterministic order.
    if options.by.is_none_or(|by| by.contains(&b'*')) {
        elements = order(cx, elements, &options)?;
    } else if kind == Some(Type::Set) && (options.target.is_some() || cx.is_in_script) {
        elements = order(
            cx,
            elements,
            &Options {
                is_alphabetic: true,
                ..Options::default()
            },
        )?;
    }
    if options.is_descending {
        elements.reverse();
    }
    let (skipped, taken) = options.limit.unwrap_or((0, usize::MAX));
    let mut values = Vec::new();
    for element in elements.into_iter().skip(skipped).take(taken) {
        for pattern in &options.gets {
            values.push(look_up(cx, pattern, &element)?);
        }
        if options.gets.is_empty() {
            values.push(Some(element));
        }
    }
    let Some(target) = options.target else {
        return Ok(Reply::Array(values.into_iter().map(Reply::value).collect()));
    };
    let mut list = Collection::replacing(cx, target, Type::List)?;
    for value in &values {
        list.insert_at(cx, list.len(), value.as_deref().unwrap_or_default())?;
    }
    list.save(cx)?;
    Ok(Reply::count(values.len()))
}
