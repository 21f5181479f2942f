//! The commands on lists, including those that block.

use bytes::Bytes;

use super::arguments::{Args, index, positions, refusal, syntax_error};
use super::collection::Collection;
use super::context::{Context, Turn};
use super::tree::ENTRY_WORK;
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Type;
use ringkeep_commands::{Demand, Done, Reply, Stop};

/// The elements that a search reads at a time: at first, and at most.
const CHUNK_MIN: u64 = 16;
const CHUNK_MAX: u64 = 4_096;
/// The words for the ends of a list.
const ENDS: [&[u8]; 2] = [b"LEFT", b"RIGHT"];

fn open(cx: &mut Context<'_>, args: Args<'_>) -> Result<Collection, Stop> {
    Collection::open(cx, args.at(0), Type::List)
}

fn array(values: impl IntoIterator<Item = Bytes>) -> Reply {
    Reply::Array(values.into_iter().map(Reply::Bulk).collect())
}

fn push(cx: &mut Context<'_>, list: &mut Collection, at_right: bool, value: &Bytes) -> Result<()> {
    list.insert_at(cx, if at_right { list.len() } else { 0 }, value)
}

/// Removes elements from one end, after those that it leaves to earlier waiters. Returns them in that order.
fn pop(cx: &mut Context<'_>, list: &mut Collection, turn: Turn, count: u64) -> Result<Vec<Bytes>> {
    // A large list has a tree between its ends. Moving a whole leaf out of it makes the next pops cheap.
    list.fill_end(cx, turn.at_right)?;
    let range = turn.ranks(count, list.len());
    let values = list
        .read(cx, range.clone())?
        .into_iter()
        .map(|(_, value)| value);
    list.remove(cx, range)?;
    Ok(if turn.at_right {
        values.rev().collect()
    } else {
        values.collect()
    })
}

/// A search for the elements that equal a value.
#[derive(Clone, Copy)]
struct Search<'a> {
    value: &'a Bytes,
    from_right: bool,
    /// It ends after this many equal elements.
    matches_max: u64,
    /// It ends after this many elements, equal or not.
    compared_max: u64,
}

/// The positions of the equal elements, in the order in which the search meets them.
fn find(cx: &mut Context<'_>, list: &mut Collection, search: Search<'_>) -> Result<Vec<u64>> {
    let Search {
        value,
        from_right,
        matches_max,
        compared_max,
    } = search;
    let length = list.len();
    let mut found = Vec::new();
    let mut compared = 0;
    while compared < compared_max.min(length) && (found.len() as u64) < matches_max {
        // The chunks double, so that an early match costs little.
        let count = compared
            .clamp(CHUNK_MIN, CHUNK_MAX)
            .min(compared_max - compared);
        let rest = Turn {
            skipped: compared,
            ..Turn::first(from_right)
        };
        let range = rest.ranks(count, length);
        let mut equal = Vec::new();
        let mut ranks = range.clone();
        list.visit(cx.view, &range, &mut |_, slot| {
            if let Some(rank) = ranks.next()
                && slot.value == value
            {
                equal.push(rank);
            }
            Ok(())
        })?;
        cx.view
            .work(equal.len().min(index(matches_max)) * ENTRY_WORK)?;
        if from_right {
            equal.reverse();
        }
        found.append(&mut equal);
        compared += count;
    }
    found.truncate(index(matches_max));
    Ok(found)
}

/// Converts a limit of Redis, in which 0 means that there is none.
fn or_all(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

/// `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.
pub(crate) fn lpush(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut list = open(cx, args)?;
    let at_right = cx.name.starts_with('r');
    if list.exists || !cx.name.ends_with('x') {
        for value in args.from(1) {
            push(cx, &mut list, at_right, value)?;
        }
    }
    let length = list.len();
    list.save(cx)?;
    Ok(Reply::count(length))
}

/// `LPOP` and `RPOP`.
pub(crate) fn lpop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    if args.len() > 2 {
        return Err(Reply::wrong_arity(cx.name).into());
    }
    let count = args.count(1)?;
    let mut list = open(cx, args)?;
    let mut values = pop(
        cx,
        &mut list,
        Turn::first(cx.name == "rpop"),
        count.unwrap_or(1),
    )?;
    let existed = list.exists;
    list.save(cx)?;
    Ok(match count {
        None => Reply::value(values.pop()),
        Some(_) if existed => array(values),
        Some(_) => Reply::NullArray,
    })
}

/// `BLPOP` and `BRPOP`.
pub(crate) fn blpop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let keys = args.before(args.len() - 1);
    let timeout_ms = args.timeout_ms(args.len() - 1)?;
    let ready = cx.first_ready(
        keys,
        Type::List,
        Demand {
            at_right: cx.name == "brpop",
            count: 1,
        },
        timeout_ms,
    )?;
    let Some((mut list, turn)) = ready else {
        return Ok(Reply::NullArray);
    };
    let values = pop(cx, &mut list, turn, 1)?;
    let key = list.key.clone();
    ringkeep_base::planted!(WokenPopsKeepElements if cx.has_waited() => return Ok(array([key].into_iter().chain(values))));
    list.save(cx)?;
    Ok(array([key].into_iter().chain(values)))
}

/// `LMPOP` and `BLMPOP`.
pub(crate) fn lmpop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let blocks = cx.name == "blmpop";
    let after_timeout = if blocks { Args(args.from(1)) } else { args };
    let (keys, demand) = after_timeout.multi_pop(ENDS)?;
    let timeout_ms = if blocks { args.timeout_ms(0)? } else { 0 };
    let ready = cx.first_ready(keys, Type::List, demand, timeout_ms)?;
    let Some((mut list, turn)) = ready else {
        return Ok(Reply::NullArray);
    };
    let values = pop(cx, &mut list, turn, demand.count)?;
    let key = list.key.clone();
    list.save(cx)?;
    Ok(Reply::Array(vec![Reply::Bulk(key), array(values)]))
}

/// `LMOVE`, `RPOPLPUSH`, `BLMOVE` and `BRPOPLPUSH`.
pub(crate) fn lmove(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let is_right = |at| match &args.word(at)[..] {
        b"LEFT" => Ok(false),
        b"RIGHT" => Ok(true),
        _ => Err(syntax_error()),
    };
    let (from_right, to_right) = if cx.name.ends_with("move") {
        (is_right(2)?, is_right(3)?)
    } else {
        (true, false)
    };
    let timeout_ms = if cx.name.starts_with('b') {
        args.timeout_ms(args.len() - 1)?
    } else {
        0
    };
    let ready = cx.first_ready(
        std::slice::from_ref(args.at(0)),
        Type::List,
        Demand {
            at_right: from_right,
            count: 1,
        },
        timeout_ms,
    )?;
    let Some((mut source, turn)) = ready else {
        // Redis has different nulls for a timeout and for a command that may not block.
        let may_block = cx.waiting.is_some();
        return Ok(if may_block {
            Reply::NullArray
        } else {
            Reply::Null
        });
    };
    // `None` if the source is also the target: two open copies of one list would overwrite each other.
    let mut target = match Collection::open(cx, args.at(1), Type::List) {
        Ok(target) if target.key == source.key => None,
        Ok(target) => Some(target),
        // The next waiter may have a better target.
        Err(stop) => {
            source.signal(cx)?;
            return Err(stop);
        }
    };
    let value = pop(cx, &mut source, turn, 1)?.pop().unwrap_or_default();
    push(cx, target.as_mut().unwrap_or(&mut source), to_right, &value)?;
    source.save(cx)?;
    if let Some(target) = target {
        target.save(cx)?;
    }
    Ok(Reply::Bulk(value))
}

pub(crate) fn llen(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    Ok(Reply::count(open(cx, args)?.len()))
}

pub(crate) fn lrange(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let first = args.integer(1)?;
    let last = args.integer(2)?;
    let mut list = open(cx, args)?;
    Ok(array(
        list.read(cx, positions(first, last, list.len()))?
            .into_iter()
            .map(|(_, value)| value),
    ))
}

pub(crate) fn lindex(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut list = open(cx, args)?;
    // Like Redis, answer null for a missing key, even if the index is no integer.
    let at = if list.exists { args.integer(1)? } else { 0 };
    Ok(Reply::value(
        list.read(cx, positions(at, at, list.len()))?
            .pop()
            .map(|(_, value)| value),
    ))
}

pub(crate) fn lset(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut list = open(cx, args)?;
    if !list.exists {
        return Err(refusal("no such key"));
    }
    let range = positions(args.integer(1)?, args.integer(1)?, list.len());
    if range.is_empty() {
        return Err(refusal("index out of range"));
    }
    list.remove(cx, range.clone())?;
    list.insert_at(cx, range.start, args.at(2))?;
    list.save(cx)?;
    Ok(Reply::Ok)
}

pub(crate) fn ltrim(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let first = args.integer(1)?;
    let last = args.integer(2)?;
    let mut list = open(cx, args)?;
    let kept = positions(first, last, list.len());
    list.remove(cx, kept.end..list.len())?;
    list.remove(cx, 0..kept.start)?;
    list.save(cx)?;
    Ok(Reply::Ok)
}

pub(crate) fn linsert(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let offset = match &args.word(1)[..] {
        b"BEFORE" => 0,
        b"AFTER" => 1,
        _ => return Err(syntax_error()),
    };
    let mut list = open(cx, args)?;
    let pivot = Search {
        value: args.at(2),
        from_right: false,
        matches_max: 1,
        compared_max: u64::MAX,
    };
    let Some(at) = find(cx, &mut list, pivot)?.pop() else {
        return Ok(Reply::Integer(if list.exists { -1 } else { 0 }));
    };
    list.insert_at(cx, at + offset, args.at(3))?;
    let length = list.len();
    list.save(cx)?;
    Ok(Reply::count(length))
}

pub(crate) fn lrem(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let count = args.integer(1)?;
    let mut list = open(cx, args)?;
    let search = Search {
        value: args.at(2),
        from_right: count < 0,
        matches_max: or_all(count.unsigned_abs()),
        compared_max: u64::MAX,
    };
    let mut found = find(cx, &mut list, search)?;
    found.sort_unstable();
    // Remove runs of neighbours from the right, so that the other positions stay valid.
    for run in found.chunk_by(|at, next| at + 1 == *next).rev() {
        let start = run.first().copied().unwrap_or(0);
        list.remove(cx, start..start + run.len() as u64)?;
    }
    list.save(cx)?;
    Ok(Reply::count(found.len()))
}

pub(crate) fn lpos(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut rank = 1;
    let mut count = None;
    let mut within = 0;
    for option in args.from(2).chunks(2).map(Args) {
        match &option.word(0)[..] {
            _ if option.len() < 2 => return Err(syntax_error()),
            b"RANK" if option.integer(1)? == 0 => {
                return Err(refusal(
                    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                    negative to start from the end of the list",
                ));
            }
            b"RANK" => rank = option.integer(1)?,
            b"COUNT" => count = Some(option.at_least(1, 0, "COUNT can't be negative")?),
            b"MAXLEN" => within = option.at_least(1, 0, "MAXLEN can't be negative")?,
            _ => return Err(syntax_error()),
        }
    }
    let mut list = open(cx, args)?;
    let skipped = rank.unsigned_abs() - 1;
    let search = Search {
        value: args.at(1),
        from_right: rank < 0,
        matches_max: skipped.saturating_add(or_all(count.unwrap_or(1))),
        compared_max: or_all(within),
    };
    let found = find(cx, &mut list, search)?;
    let mut found = found.into_iter().skip(index(skipped)).map(Reply::count);
    Ok(if count.is_some() {
        Reply::Array(found.collect())
    } else {
        found.next().unwrap_or(Reply::Null)
    })
}
