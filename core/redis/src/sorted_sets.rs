//! The commands on sorted sets. The names give the score of each member, and the sequence has each score followed by
//! its member. So all ranges become ranges of ranks.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::arguments::{Args, index, positions, refusal, syntax_error};
use super::collection::{Collection, OPEN_BYTES, SCORE_BYTES};
use super::collection::{Name, joined};
use super::context::{Context, Turn};
use super::float::{parse_float, score_of, sortable};
use super::tree::ENTRY_WORK;
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Type;
use ringkeep_commands::{Demand, Done, Reply, Stop};

/// The most members of a range whose names are removed at once. Those of a longer one become stale.
const UNSET_MAX: u64 = 256;

/// A member with its score.
type Scored = (Bytes, f64);

fn open(cx: &mut Context<'_>, key: &Bytes) -> Result<Collection, Stop> {
    Collection::open(cx, key, Type::SortedSet)
}

fn key_of(score: f64, member: &[u8]) -> SmallVec<u8, 64> {
    joined(&sortable(score).to_be_bytes(), member)
}

fn score(cx: &mut Context<'_>, set: &mut Collection, member: &[u8]) -> Result<Option<f64>> {
    Ok(set.get(cx, member)?.map(|stored| score_of(&stored)))
}

/// Sets the score of a member whose name was just found, or removes it.
fn change(
    cx: &mut Context<'_>,
    set: &mut Collection,
    name: &Name,
    member: &[u8],
    score: Option<f64>,
) -> Result<()> {
    if let Some(before) = name.value() {
        set.remove_key(cx, &joined(before, member))?;
    }
    let Some(score) = score else {
        return set.change(cx, name, None);
    };
    let key = key_of(score, member);
    set.change(cx, name, key.get(..SCORE_BYTES))?;
    set.insert(cx, &key, &[])?;
    set.sweep(cx)
}

fn read(
    cx: &mut Context<'_>,
    set: &mut Collection,
    range: Range<u64>,
    reversed: bool,
) -> Result<Vec<Scored>> {
    let entries = set
        .members(cx, range)?
        .into_iter()
        .map(|(member, score)| (member, score_of(&score)));
    Ok(if reversed {
        entries.rev().collect()
    } else {
        entries.collect()
    })
}

/// Removes the members with these ranks.
fn remove(cx: &mut Context<'_>, set: &mut Collection, range: Range<u64>) -> Result<()> {
    let count = range.end - range.start;
    if count <= UNSET_MAX {
        for (member, _) in set.members(cx, range.clone())? {
            set.unset(cx, &member)?;
        }
    }
    set.remove(cx, range)?;
    if count > UNSET_MAX && set.name_count() > 2 * set.len() {
        set.rebuild_names(cx)
    } else {
        Ok(())
    }
}

/// Replaces a key with a sorted set, and replies its size.
fn store(cx: &mut Context<'_>, key: &Bytes, members: &[Scored]) -> Done {
    let mut set = Collection::replacing(cx, key, Type::SortedSet)?;
    for (member, score) in members {
        let name = set.seek(cx, member)?;
        change(cx, &mut set, &name, member, Some(*score))?;
    }
    set.save(cx)?;
    Ok(Reply::count(members.len()))
}

fn with_scores(cx: &Context<'_>, members: Vec<Scored>) -> impl Iterator<Item = [Reply; 2]> {
    members
        .into_iter()
        .map(|(member, score)| [Reply::Bulk(member), cx.score(score)])
}

fn reply(cx: &Context<'_>, members: Vec<Scored>, has_scores: bool) -> Reply {
    if has_scores {
        cx.pairs(with_scores(cx, members))
    } else {
        Reply::Array(
            members
                .into_iter()
                .map(|(member, _)| Reply::Bulk(member))
                .collect(),
        )
    }
}

/// `ZADD` and `ZINCRBY`.
pub(crate) fn zadd(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    const OPTIONS: [&[u8]; 6] = [b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"];
    let given = |at: &usize| {
        OPTIONS
            .iter()
            .any(|option| args.at(*at).eq_ignore_ascii_case(option))
    };
    let first = 1 + (1..args.len()).take_while(given).count();
    let [nx, xx, gt, lt, ch, incr] =
        OPTIONS.map(|option| (1..first).any(|at| args.word(at) == option));
    let incr = incr || cx.name == "zincrby";
    let (pairs @ [_, ..], []) = args.from(first).as_chunks::<2>() else {
        return Err(syntax_error());
    };
    if nx && xx {
        return Err(refusal(
            "XX and NX options at the same time are not compatible",
        ));
    } else if nx && (gt || lt) || gt && lt {
        return Err(refusal(
            "GT, LT, and/or NX options at the same time are not compatible",
        ));
    } else if incr && pairs.len() > 1 {
        return Err(refusal(
            "INCR option supports a single increment-element pair",
        ));
    }
    let scores = pairs
        .iter()
        .map(|pair| Args(pair).float(0))
        .collect::<Result<Vec<_>, _>>()?;
    let mut set = open(cx, args.at(0))?;
    let mut count = 0;
    let mut last = None;
    for ([_, member], mut new) in pairs.iter().zip(scores) {
        let name = set.seek(cx, member)?;
        let before = name.value().map(score_of);
        if nx && before.is_some() || xx && before.is_none() {
            continue;
        }
        new += if incr { before.unwrap_or(0.0) } else { 0.0 };
        if new.is_nan() {
            return Err(refusal("resulting score is not a number (NaN)"));
        }
        if before.is_some_and(|before| gt && new <= before || lt && new >= before) {
            continue;
        }
        last = Some(new);
        if before != last {
            change(cx, &mut set, &name, member, Some(new))?;
            if ch || before.is_none() {
                count += 1;
            }
        }
    }
    set.save(cx)?;
    Ok(if incr {
        last.map_or(Reply::Null, |score| cx.score(score))
    } else {
        Reply::Integer(count)
    })
}

pub(crate) fn zrem(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut set = open(cx, args.at(0))?;
    let mut removed = 0;
    for member in args.from(1) {
        let name = set.seek(cx, member)?;
        if name.value().is_some() {
            change(cx, &mut set, &name, member, None)?;
            removed += 1;
        }
    }
    set.save(cx)?;
    Ok(Reply::Integer(removed))
}

/// `ZSCORE` and `ZMSCORE`.
pub(crate) fn zscore(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut set = open(cx, args.at(0))?;
    let mut scores = Vec::new();
    for member in args.from(1) {
        scores.push(score(cx, &mut set, member)?.map_or(Reply::Null, |score| cx.score(score)));
    }
    Ok(if cx.name == "zscore" {
        scores.pop().unwrap_or(Reply::Null)
    } else {
        Reply::Array(scores)
    })
}

/// `ZRANK` and `ZREVRANK`.
pub(crate) fn zrank(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut set = open(cx, args.at(0))?;
    let Some(score) = score(cx, &mut set, args.at(1))? else {
        return Ok(Reply::Null);
    };
    let (rank, _) = set.find(cx, &key_of(score, args.at(1)))?;
    Ok(Reply::count(if cx.name == "zrank" {
        rank
    } else {
        set.len().saturating_sub(rank + 1)
    }))
}

/// The unit of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Member,
}

/// A range as its command gives it.
enum Span {
    Ranks(i64, i64),
    /// The first key of the sequence, and the one after the last.
    Scores([u64; 2]),
    /// The same without their score. `None` lies after all members.
    Members([Option<Vec<u8>>; 2]),
}

impl By {
    /// The unit in the name of a command.
    fn of(name: &str) -> Self {
        match name {
            _ if name.contains("lex") => Self::Member,
            _ if name.ends_with("score") || name == "zcount" => Self::Score,
            _ => Self::Rank,
        }
    }

    /// Parses the lower and the upper end of a range.
    fn parse(self, ends: [&Bytes; 2]) -> Result<Span, Stop> {
        let score = |text: &[u8], is_upper: bool| {
            let (text, is_open) = text
                .strip_prefix(b"(")
                .map_or((text, false), |rest| (rest, true));
            let score = if text.is_empty() {
                Some(0.0)
            } else {
                parse_float(text)
            };
            // The range is half-open. So an open lower end and a closed upper end move to the next score.
            let key = score.map(|score| sortable(score) + u64::from(is_open != is_upper));
            key.ok_or_else(|| refusal("min or max is not a float"))
        };
        // Likewise, a zero byte at its end makes a member the next possible one.
        let member = |text: &[u8], is_upper: bool| match text {
            b"-" => Ok(Some(Vec::new())),
            b"+" => Ok(None),
            [kind @ (b'(' | b'['), member @ ..] => Ok(Some(
                [
                    member,
                    if (*kind == b'(') == is_upper {
                        b""
                    } else {
                        b"\0"
                    },
                ]
                .concat(),
            )),
            _ => Err(refusal("min or max not valid string range item")),
        };
        let integer = |text| Args(std::slice::from_ref(text)).integer(0);
        let [lower, upper] = ends;
        Ok(match self {
            Self::Rank => Span::Ranks(integer(lower)?, integer(upper)?),
            Self::Score => Span::Scores([score(lower, false)?, score(upper, true)?]),
            Self::Member => Span::Members([member(lower, false)?, member(upper, true)?]),
        })
    }
}

/// The number of members that are less. Their order must be that of their scores, as it is if all are equal.
fn rank_by_member(cx: &mut Context<'_>, set: &mut Collection, member: &[u8]) -> Result<u64> {
    let mut low = 0;
    let mut high = set.len();
    while low < high {
        let middle = low.midpoint(high);
        match read(cx, set, middle..middle + 1, false)?.pop() {
            Some((other, _)) if *other < *member => low = middle + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}

impl Span {
    /// The ranks of the members in the range.
    fn ranks(&self, cx: &mut Context<'_>, set: &mut Collection) -> Result<Range<u64>> {
        let [start, end] = match self {
            Self::Ranks(first, last) => return Ok(positions(*first, *last, set.len())),
            Self::Scores(ends) => {
                ends.map(|end| set.find(cx, &end.to_be_bytes()).map(|(rank, _)| rank))
            }
            Self::Members(ends) => ends.each_ref().map(|end| match end {
                Some(member) => rank_by_member(cx, set, member),
                None => Ok(set.len()),
            }),
        };
        let start = start?;
        let end = end?;
        Ok(start..end.max(start))
    }
}

/// `ZCOUNT` and `ZLEXCOUNT`.
pub(crate) fn zcount(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let span = By::of(cx.name).parse([args.at(1), args.at(2)])?;
    let mut set = open(cx, args.at(0))?;
    let ranks = span.ranks(cx, &mut set)?;
    Ok(Reply::count(ranks.end - ranks.start))
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
pub(crate) fn zremrange(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let span = By::of(cx.name).parse([args.at(1), args.at(2)])?;
    let mut set = open(cx, args.at(0))?;
    let ranks = span.ranks(cx, &mut set)?;
    remove(cx, &mut set, ranks.clone())?;
    set.save(cx)?;
    Ok(Reply::count(ranks.end - ranks.start))
}

/// `ZRANGE`, its variants by score, by member and in reverse, and `ZRANGESTORE`.
pub(crate) fn zrange(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let stores = cx.name == "zrangestore";
    let target = args.at(0);
    let args = if stores { Args(args.from(1)) } else { args };
    let is_general = stores || cx.name == "zrange";
    let mut by = if is_general {
        By::Rank
    } else {
        By::of(cx.name)
    };
    let mut reversed = cx.name.starts_with("zrev");
    let mut has_scores = false;
    let mut offset = 0;
    let mut limit = -1;
    let mut at = 3;
    while at < args.len() {
        match &args.word(at)[..] {
            b"WITHSCORES" if !stores => has_scores = true,
            b"LIMIT" if at + 2 < args.len() => {
                offset = args.integer(at + 1)?;
                limit = args.integer(at + 2)?;
                at += 2;
            }
            b"REV" if is_general && !reversed => reversed = true,
            b"BYSCORE" if is_general && by == By::Rank => by = By::Score,
            b"BYLEX" if is_general && by == By::Rank => by = By::Member,
            _ => return Err(syntax_error()),
        }
        at += 1;
    }
    if limit != -1 && by == By::Rank {
        return Err(refusal(
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    } else if has_scores && by == By::Member {
        return Err(refusal(
            "syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let ends = if reversed && by != By::Rank {
        [args.at(2), args.at(1)]
    } else {
        [args.at(1), args.at(2)]
    };
    let span = by.parse(ends)?;
    let mut set = open(cx, args.at(0))?;
    let ranks = span.ranks(cx, &mut set)?;
    let length = set.len();
    // A negative offset selects nothing, and a negative limit everything.
    let [offset, limit] = [offset, limit].map(|number| u64::try_from(number).unwrap_or(u64::MAX));
    let size = ranks.end - ranks.start;
    let skipped = offset.min(size);
    let taken = limit.min(size.saturating_sub(offset));
    let ranks = match (by, reversed) {
        (By::Rank, false) => ranks,
        (By::Rank, true) => length - ranks.end..length - ranks.start,
        (_, false) => ranks.start + skipped..ranks.start + skipped + taken,
        (_, true) => ranks.end - skipped - taken..ranks.end - skipped,
    };
    let members = read(cx, &mut set, ranks, reversed)?;
    if stores {
        store(cx, target, &members)
    } else {
        Ok(reply(cx, members, has_scores))
    }
}

/// Removes the members with the lowest or the highest scores, and saves the set.
fn pop(cx: &mut Context<'_>, mut set: Collection, turn: Turn, count: u64) -> Result<Vec<Scored>> {
    let ranks = turn.ranks(count, set.len());
    let taken = read(cx, &mut set, ranks.clone(), turn.at_right)?;
    remove(cx, &mut set, ranks)?;
    set.save(cx)?;
    Ok(taken)
}

/// `ZPOPMIN` and `ZPOPMAX`.
pub(crate) fn zpop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    if args.len() > 2 {
        return Err(syntax_error());
    }
    let count = args.count(1)?;
    let set = open(cx, args.at(0))?;
    let taken = pop(
        cx,
        set,
        Turn::first(cx.name == "zpopmax"),
        count.unwrap_or(1),
    )?;
    let pairs = with_scores(cx, taken);
    Ok(if count.is_some() {
        cx.pairs(pairs)
    } else {
        Reply::Array(pairs.flatten().collect())
    })
}

/// `BZPOPMIN` and `BZPOPMAX`.
pub(crate) fn bzpop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let keys = args.before(args.len() - 1);
    let timeout_ms = args.timeout_ms(args.len() - 1)?;
    let ready = cx.first_ready(
        keys,
        Type::SortedSet,
        Demand {
            at_right: cx.name == "bzpopmax",
            count: 1,
        },
        timeout_ms,
    )?;
    let Some((set, turn)) = ready else {
        return Ok(Reply::NullArray);
    };
    let key = Reply::Bulk(set.key.clone());
    let taken = pop(cx, set, turn, 1)?;
    Ok(Reply::Array(
        [key]
            .into_iter()
            .chain(with_scores(cx, taken).flatten())
            .collect(),
    ))
}

/// `ZMPOP` and `BZMPOP`.
pub(crate) fn zmpop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let blocks = cx.name == "bzmpop";
    let (keys, demand) = Args(args.from(blocks.into())).multi_pop([b"MIN", b"MAX"])?;
    let timeout_ms = if blocks { args.timeout_ms(0)? } else { 0 };
    let ready = cx.first_ready(keys, Type::SortedSet, demand, timeout_ms)?;
    let Some((set, turn)) = ready else {
        return Ok(Reply::NullArray);
    };
    let key = Reply::Bulk(set.key.clone());
    let taken = pop(cx, set, turn, demand.count)?;
    let pairs = with_scores(cx, taken).map(|pair| Reply::Array(pair.into()));
    Ok(Reply::Array(vec![key, Reply::Array(pairs.collect())]))
}

/// The options of `ZUNION` and its relatives.
struct Combination {
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    has_scores: bool,
    limit: u64,
}

/// Sums and products of infinities count as 0.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Combination {
    fn parse(name: &str, keys: usize, options: Args<'_>) -> Result<Self, Stop> {
        let mut parsed = Self {
            weights: vec![1.0; keys],
            aggregate: |a, b| or_zero(a + b),
            has_scores: false,
            limit: 0,
        };
        let counts = name == "zintercard";
        let mut at = 0;
        let weighs = !counts && !name.starts_with("zdiff");
        while at < options.len() {
            let remaining = options.len() - at - 1;
            at += match &options.word(at)[..] {
                b"WEIGHTS" if weighs && remaining >= keys => {
                    let weights = options
                        .from(at + 1)
                        .iter()
                        .take(keys)
                        .map(|text| parse_float(text));
                    parsed.weights = weights
                        .collect::<Option<_>>()
                        .ok_or_else(|| refusal("weight value is not a float"))?;
                    keys + 1
                }
                b"AGGREGATE" if weighs && remaining > 0 => {
                    parsed.aggregate = match &options.word(at + 1)[..] {
                        b"SUM" => |a, b| or_zero(a + b),
                        b"MIN" => f64::min,
                        b"MAX" => f64::max,
                        _ => return Err(syntax_error()),
                    };
                    2
                }
                b"WITHSCORES" if !counts && !name.ends_with("store") => {
                    parsed.has_scores = true;
                    1
                }
                b"LIMIT" if counts && remaining > 0 => {
                    parsed.limit = options.at_least(at + 1, 0, "LIMIT can't be negative")?;
                    2
                }
                _ => return Err(syntax_error()),
            };
        }
        Ok(parsed)
    }

    /// Combines sets and sorted sets. The members of a set have the score 1.
    fn apply(&self, cx: &mut Context<'_>, sets: Vec<Collection>) -> Result<Vec<Scored>> {
        let is_union = cx.name.starts_with("zunion");
        let is_difference = cx.name.starts_with("zdiff");
        let score = |stored: &[u8], weight: f64| {
            weight
                * if stored.is_empty() {
                    1.0
                } else {
                    score_of(stored)
                }
        };
        let mut sets: Vec<_> = sets.into_iter().zip(self.weights.iter().copied()).collect();
        if !is_difference {
            sets.sort_by_key(|(set, _)| set.len());
        }
        let mut scores = BTreeMap::<Bytes, f64>::new();
        for (position, (mut set, weight)) in sets.into_iter().enumerate() {
            if position == 0 || is_union {
                for (member, stored) in set.members(cx, 0..u64::MAX)? {
                    cx.view.work(2 * ENTRY_WORK)?;
                    let new = or_zero(score(&stored, weight));
                    scores
                        .entry(member)
                        .and_modify(|old| *old = (self.aggregate)(*old, new))
                        .or_insert(new);
                }
                continue;
            }
            for (member, old) in std::mem::take(&mut scores) {
                let new = match set.get(cx, &member)? {
                    None if is_difference => old,
                    Some(stored) if !is_difference => (self.aggregate)(old, score(&stored, weight)),
                    _ => continue,
                };
                scores.insert(member, new);
            }
        }
        let mut members: Vec<_> = scores.into_iter().collect();
        members.sort_by_key(|(_, score)| sortable(*score));
        Ok(members)
    }
}

/// `ZUNION`, `ZINTER` and `ZDIFF`, each also with `STORE`, and `ZINTERCARD`.
pub(crate) fn combine(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let stores = cx.name.ends_with("store");
    let target = args.at(0);
    let args = if stores { Args(args.from(1)) } else { args };
    if args.integer(0)? < 1 {
        return Err(refusal(format!(
            "at least 1 input key is needed for '{}' command",
            cx.name
        )));
    }
    let count = index(args.integer(0)?.unsigned_abs());
    let (keys, options) = args
        .from(1)
        .split_at_checked(count)
        .ok_or_else(syntax_error)?;
    cx.view.hold(keys.len() * OPEN_BYTES)?;
    let either = |key| match open(cx, key) {
        Err(Stop::Error(_)) => Collection::open(cx, key, Type::Set),
        opened => opened,
    };
    let sets = keys.iter().map(either).collect::<Result<_, _>>()?;
    let combination = Combination::parse(cx.name, count, Args(options))?;
    let members = combination.apply(cx, sets)?;
    match index(combination.limit) {
        _ if stores => store(cx, target, &members),
        0 if cx.name == "zintercard" => Ok(Reply::count(members.len())),
        0 => Ok(reply(cx, members, combination.has_scores)),
        limit => Ok(Reply::count(members.len().min(limit))),
    }
}
