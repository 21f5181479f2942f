//! The commands on sets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::arguments::{Args, index, refusal, syntax_error};
use super::collection::{Collection, OPEN_BYTES};
use super::context::Context;
use super::members;
use super::tree::{ENTRY_WORK, Entry};
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Type;
use ringkeep_commands::{Done, Reply, Stop};

/// The fewest members that a search with a limit reads at a time.
const SEARCH_STEP: u64 = 256;

fn open(cx: &mut Context<'_>, key: &Bytes) -> Result<Collection, Stop> {
    Collection::open(cx, key, Type::Set)
}

/// Adds a member. Returns whether it is new.
fn add(cx: &mut Context<'_>, set: &mut Collection, member: &[u8]) -> Result<bool> {
    let is_new = set.get(cx, member)?.is_none();
    if is_new {
        set.set(cx, member, &[])?;
    }
    Ok(is_new)
}

fn reply(mut entries: Vec<Entry>) -> Reply {
    members::sort(Type::Set, &mut entries);
    Reply::Set(
        entries
            .into_iter()
            .map(|(member, _)| Reply::Bulk(member))
            .collect(),
    )
}

pub(crate) fn sadd(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut set = open(cx, args.at(0))?;
    let mut added = 0;
    for member in args.from(1) {
        if add(cx, &mut set, member)? {
            added += 1;
        }
    }
    set.save(cx)?;
    Ok(Reply::Integer(added))
}

pub(crate) fn smembers(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    Ok(reply(open(cx, args.at(0))?.names(cx, 0..u64::MAX)?))
}

pub(crate) fn smismember(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut set = open(cx, args.at(0))?;
    let found = args
        .from(1)
        .iter()
        .map(|member| Ok(Reply::Integer(set.get(cx, member)?.is_some().into())));
    Ok(Reply::Array(found.collect::<Result<_>>()?))
}

pub(crate) fn smove(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut source = open(cx, args.at(0))?;
    let member = args.at(2);
    if !source.exists {
        return Ok(Reply::Integer(0));
    }
    let mut target = open(cx, args.at(1))?;
    let is_member = source.unset(cx, member)?;
    if is_member && source.key != target.key {
        add(cx, &mut target, member)?;
        source.save(cx)?;
        target.save(cx)?;
    }
    Ok(Reply::Integer(is_member.into()))
}

pub(crate) fn spop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    if args.len() > 2 {
        return Err(syntax_error());
    }
    let count = args.count(1)?;
    let mut set = open(cx, args.at(0))?;
    let mut chosen = members::choose(cx, &mut set, count.unwrap_or(1).cast_signed())?;
    for (member, _) in &chosen {
        set.unset(cx, member)?;
    }
    set.save(cx)?;
    Ok(if count.is_some() {
        reply(chosen)
    } else {
        Reply::value(chosen.pop().map(|(member, _)| member))
    })
}

/// The union, intersection or difference of sets, as the name of the command says. The last two may end once they
/// have `enough` members.
fn combine(cx: &mut Context<'_>, keys: &[Bytes], enough: usize) -> Result<Vec<Entry>, Stop> {
    cx.view.hold(keys.len() * OPEN_BYTES)?;
    let mut sets = keys
        .iter()
        .map(|key| open(cx, key))
        .collect::<Result<Vec<_>, _>>()?;
    if cx.name.starts_with("sunion") {
        let mut united = BTreeSet::new();
        for mut set in sets {
            cx.view
                .work(index(set.len()).saturating_mul(2 * ENTRY_WORK))?;
            united.extend(set.names(cx, 0..u64::MAX)?);
        }
        return Ok(united.into_iter().collect());
    }
    let is_intersection = cx.name.starts_with("sinter");
    if is_intersection {
        sets.sort_by_key(Collection::len);
    }
    let Some((first, others)) = sets.split_first_mut() else {
        return Ok(Vec::new());
    };
    let mut entries = Vec::new();
    let mut start = 0;
    let step = (enough as u64).max(SEARCH_STEP).min(first.len());
    while start < first.len() && entries.len() < enough {
        let mut candidates = first.names(cx, start..start + step)?;
        for other in &mut *others {
            for (member, value) in std::mem::take(&mut candidates) {
                if other.get(cx, &member)?.is_some() == is_intersection {
                    candidates.push((member, value));
                }
            }
        }
        entries.append(&mut candidates);
        start += step;
    }
    Ok(entries)
}

/// `SUNION`, `SINTER` and `SDIFF`.
pub(crate) fn combined(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    combine(cx, args.0, usize::MAX).map(reply)
}

/// `SUNIONSTORE`, `SINTERSTORE` and `SDIFFSTORE`.
pub(crate) fn store(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let entries = combine(cx, args.from(1), usize::MAX)?;
    let mut set = Collection::replacing(cx, args.at(0), Type::Set)?;
    for (member, _) in &entries {
        set.set(cx, member, &[])?;
    }
    set.save(cx)?;
    Ok(Reply::count(entries.len()))
}

pub(crate) fn sintercard(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let count = index(args.at_least(0, 1, "numkeys should be greater than 0")?);
    let too_many = || refusal("Number of keys can't be greater than number of args");
    let (keys, options) = args.from(1).split_at_checked(count).ok_or_else(too_many)?;
    let mut limit = 0;
    for option in options.chunks(2).map(Args) {
        if option.len() < 2 || option.word(0) != b"LIMIT" {
            return Err(syntax_error());
        }
        limit = index(option.at_least(1, 0, "LIMIT can't be negative")?);
    }
    let limit = if limit == 0 { usize::MAX } else { limit };
    Ok(Reply::count(combine(cx, keys, limit)?.len().min(limit)))
}
