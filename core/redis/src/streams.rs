//! The commands on streams. The sequence has the fields of each entry under its id, which is two numbers.

use std::ops::Range;

use bytes::Bytes;

use super::arguments::{Args, refusal, syntax_error};
use super::collection::Collection;
use super::context::Context;
use super::page::{Reader, put_bytes};
use super::tree::Entry;
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Type;
use ringkeep_commands::{Done, Reply, Stop, number};

/// Redis trims approximately by removing whole blocks of this many entries.
const BLOCK: u64 = 100;
/// The most entries that an approximate trim removes without the option `LIMIT`, as in Redis.
const DEFAULT_TRIM_LIMIT: u64 = 100 * BLOCK;
/// The longest text that Redis accepts as an id.
const ID_BYTES_MAX: usize = 127;

/// The milliseconds of an id in the upper half, and its sequence number in the lower one.
type Id = u128;

fn id_of(ms: u64, sequence: u64) -> Id {
    Id::from(ms) << 64 | Id::from(sequence)
}

fn parts(id: Id) -> [u64; 2] {
    [id >> 64, id & Id::from(u64::MAX)].map(|part| u64::try_from(part).unwrap_or(0))
}

fn ms_of(id: Id) -> u64 {
    let [ms, _sequence] = parts(id);
    ms
}

fn text_of(id: Id) -> Bytes {
    let [ms, sequence] = parts(id);
    format!("{ms}-{sequence}").into()
}

/// Parses an id. `sequence` applies if it has none.
fn parse_id(text: &[u8], sequence: u64) -> Result<Id, Stop> {
    let parse = || {
        if text.len() > ID_BYTES_MAX {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        Some(match text.split_once('-') {
            Some((ms, sequence)) => id_of(ms.parse().ok()?, sequence.parse().ok()?),
            None => id_of(text.parse().ok()?, sequence),
        })
    };
    parse().ok_or_else(|| refusal("Invalid stream ID specified as stream command argument"))
}

fn open(cx: &mut Context<'_>, key: &Bytes) -> Result<Collection, Stop> {
    Collection::open(cx, key, Type::Stream)
}

/// The highest id that was ever added. Its entry may be deleted.
fn last_id(stream: &Collection) -> Id {
    id_of(stream.numbers[0], stream.numbers[1])
}

/// The number of entries before an id.
fn rank_before(cx: &mut Context<'_>, stream: &mut Collection, id: Id) -> Result<u64> {
    let (rank, _) = stream.find(cx, &id.to_be_bytes())?;
    Ok(rank)
}

/// The number of entries up to an id, including its own.
fn rank_after(cx: &mut Context<'_>, stream: &mut Collection, id: Id) -> Result<u64> {
    let (rank, found) = stream.find(cx, &id.to_be_bytes())?;
    Ok(if found.is_some() { rank + 1 } else { rank })
}

fn entries(cx: &mut Context<'_>, stream: &mut Collection, ranks: Range<u64>) -> Result<Vec<Reply>> {
    let entries = stream.read(cx, ranks)?;
    let reply = |(key, fields): Entry| {
        let mut reader = Reader::new(&fields);
        let mut replies = Vec::new();
        while !reader.is_empty() {
            cx.view.work(size_of::<Reply>())?;
            replies.push(Reply::Bulk(reader.bytes()?));
        }
        let id = key.first_chunk().copied().map_or(0, Id::from_be_bytes);
        Ok(Reply::Array(vec![
            Reply::Bulk(text_of(id)),
            Reply::Array(replies),
        ]))
    };
    entries.into_iter().map(reply).collect()
}

/// The commands that can trim a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TrimCommand {
    Xadd,
    Xtrim,
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Trim {
    length: Option<u64>,
    least: Option<Id>,
    is_approximate: bool,
    limit: Option<u64>,
    must_exist: bool,
    /// The index of the first argument that is no option.
    end: usize,
}

impl Trim {
    fn parse(args: Args<'_>, command: TrimCommand) -> Result<Self, Stop> {
        let adds = command == TrimCommand::Xadd;
        let mut trim = Self {
            end: 1,
            ..Self::default()
        };
        while trim.end < args.len() {
            let word = args.word(trim.end);
            let remaining = args.len() - trim.end - 1;
            match &word[..] {
                b"MAXLEN" | b"MINID" if remaining > 0 => {
                    if trim.length.is_some() || trim.least.is_some() {
                        return Err(refusal(
                            "syntax error, MAXLEN and MINID options at the same time are not compatible",
                        ));
                    }
                    let sign = &args.at(trim.end + 1)[..];
                    let has_sign = remaining > 1 && matches!(sign, b"~" | b"=");
                    trim.is_approximate = has_sign && sign == b"~";
                    trim.end += if has_sign { 2 } else { 1 };
                    if word == b"MINID" {
                        trim.least = Some(parse_id(args.at(trim.end), 0)?);
                    } else {
                        trim.length = Some(parse_count(args, trim.end, "MAXLEN")?);
                    }
                }
                b"LIMIT" if remaining > 0 => {
                    trim.end += 1;
                    trim.limit = Some(parse_count(args, trim.end, "LIMIT")?);
                }
                b"NOMKSTREAM" if adds => trim.must_exist = true,
                _ if adds => {
                    // The id ends the options. Its error comes before those below.
                    parse_new_id(args.at(trim.end))?;
                    break;
                }
                _ => return Err(syntax_error()),
            }
            trim.end += 1;
        }
        let trims = trim.length.is_some() || trim.least.is_some();
        // `LIMIT 0` means no limit, so it needs no strategy. It still needs the `~`.
        match trim.limit {
            Some(1..) if !trims => Err(refusal(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            _ if !adds && !trims => Err(refusal(
                "syntax error, XTRIM must be called with a trimming strategy",
            )),
            Some(_) if !trim.is_approximate => Err(refusal(
                "syntax error, LIMIT cannot be used without the special ~ option",
            )),
            _ => Ok(trim),
        }
    }

    /// Removes the oldest entries. Returns their number.
    fn apply(&self, cx: &mut Context<'_>, stream: &mut Collection) -> Result<u64> {
        let mut count = match (self.length, self.least) {
            (Some(length), _) => stream.len().saturating_sub(length),
            (_, Some(least)) => rank_before(cx, stream, least)?,
            _ => 0,
        };
        if self.is_approximate {
            let limit = match self.limit {
                None => DEFAULT_TRIM_LIMIT,
                Some(0) => u64::MAX,
                Some(limit) => limit,
            };
            count = count.min(limit);
            // Only the last block can be partly filled.
            if count < stream.len() {
                count -= count % BLOCK;
            }
        }
        stream.remove(cx, 0..count)?;
        Ok(count)
    }
}

/// Parses the value of an option. Redis has one error for a text that is no integer, and one for a negative number.
fn parse_count(args: Args<'_>, at: usize, option: &str) -> Result<u64, Stop> {
    let count = args.integer(at)?;
    u64::try_from(count).map_err(|_| refusal(format!("The {option} argument must be >= 0.")))
}

/// The id that `XADD` asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    /// `*`: the stream chooses it.
    Any,
    /// `5-*`: the stream chooses the sequence number.
    InMillisecond(u64),
    Exactly(Id),
}

fn parse_new_id(text: &[u8]) -> Result<NewId, Stop> {
    if text == b"*" {
        return Ok(NewId::Any);
    }
    if let Some(ms) = text.strip_suffix(b"-*")
        && !ms.contains(&b'-')
    {
        return Ok(NewId::InMillisecond(ms_of(parse_id(ms, 0)?)));
    }
    parse_id(text, 0).map(NewId::Exactly)
}

pub(crate) fn xadd(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let trim = Trim::parse(args, TrimCommand::Xadd)?;
    let fields = args.from(trim.end + 1);
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(Reply::wrong_arity("xadd").into());
    }
    let wanted = parse_new_id(args.at(trim.end))?;
    if wanted == NewId::Exactly(0) {
        return Err(refusal("The ID specified in XADD must be greater than 0-0"));
    }
    let mut stream = open(cx, args.at(0))?;
    if !stream.exists && trim.must_exist {
        return Ok(Reply::Null);
    }
    let exhausted =
        || refusal("The stream has exhausted the last possible ID, unable to add more items");
    let next = last_id(&stream).checked_add(1).ok_or_else(exhausted)?;
    let id = match wanted {
        NewId::Any => next.max(id_of(cx.view.now_ms(), 0)),
        NewId::InMillisecond(ms) if ms == ms_of(next) => next,
        NewId::InMillisecond(ms) => id_of(ms, 0),
        NewId::Exactly(id) => id,
    };
    if id < next {
        return Err(refusal(
            "The ID specified in XADD is equal or smaller than the target stream top item",
        ));
    }
    let mut value = Vec::new();
    for field in fields {
        put_bytes(&mut value, field);
    }
    stream.insert(cx, &id.to_be_bytes(), &value)?;
    stream.numbers = parts(id);
    trim.apply(cx, &mut stream)?;
    stream.save(cx)?;
    Ok(Reply::Bulk(text_of(id)))
}

pub(crate) fn xtrim(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let trim = Trim::parse(args, TrimCommand::Xtrim)?;
    let mut stream = open(cx, args.at(0))?;
    let count = trim.apply(cx, &mut stream)?;
    stream.save(cx)?;
    Ok(Reply::count(count))
}

pub(crate) fn xlen(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    Ok(Reply::count(open(cx, args.at(0))?.len()))
}

pub(crate) fn xdel(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut stream = open(cx, args.at(0))?;
    let mut removed = 0;
    for text in if stream.exists { args.from(1) } else { &[] } {
        if let (rank, Some(_)) = stream.find(cx, &parse_id(text, 0)?.to_be_bytes())? {
            stream.remove(cx, rank..rank + 1)?;
            removed += 1;
        }
    }
    stream.save(cx)?;
    Ok(Reply::Integer(removed))
}

/// Parses the start of a range. Returns the first id that it includes.
fn parse_start(text: &[u8]) -> Result<Id, Stop> {
    match text {
        b"-" => Ok(0),
        b"+" => Ok(Id::MAX),
        [b'(', excluded @ ..] => parse_id(excluded, 0)?
            .checked_add(1)
            .ok_or_else(|| refusal("invalid start ID for the interval")),
        id => parse_id(id, 0),
    }
}

/// Parses the end of a range. Returns the last id that it includes.
fn parse_end(text: &[u8]) -> Result<Id, Stop> {
    match text {
        b"-" => Ok(0),
        b"+" => Ok(Id::MAX),
        [b'(', excluded @ ..] => parse_id(excluded, u64::MAX)?
            .checked_sub(1)
            .ok_or_else(|| refusal("invalid end ID for the interval")),
        id => parse_id(id, u64::MAX),
    }
}

/// `XRANGE` and `XREVRANGE`.
pub(crate) fn xrange(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let reversed = cx.name == "xrevrange";
    let mut count = u64::MAX;
    let (lower, upper) = if reversed { (2, 1) } else { (1, 2) };
    let first = parse_start(args.at(lower))?;
    let last = parse_end(args.at(upper))?;
    for option in args.from(3).chunks(2).map(Args) {
        if option.len() < 2 || option.word(0) != b"COUNT" {
            return Err(syntax_error());
        }
        count = option.integer(1)?.max(0).unsigned_abs();
    }
    let mut stream = open(cx, args.at(0))?;
    if count == 0 && stream.exists {
        return Ok(Reply::NullArray);
    }
    let start = rank_before(cx, &mut stream, first)?;
    let end = rank_after(cx, &mut stream, last)?;
    let count = count.min(end.saturating_sub(start));
    let mut replies = entries(
        cx,
        &mut stream,
        if reversed {
            end - count..end
        } else {
            start..start + count
        },
    )?;
    if reversed {
        replies.reverse();
    }
    Ok(Reply::Array(replies))
}

/// The options of `XREAD`.
struct ReadOptions {
    count: u64,
    /// `None` unless the command blocks.
    timeout_ms: Option<u64>,
    /// The index of the first key among the arguments.
    first_key: usize,
}

fn read_options(args: Args<'_>) -> Result<ReadOptions, Stop> {
    let mut count = 0;
    let mut timeout_ms = None;
    for at in (0..args.len().saturating_sub(1)).step_by(2) {
        match &args.word(at)[..] {
            b"COUNT" => count = args.integer(at + 1)?.max(0).unsigned_abs(),
            b"BLOCK" => {
                number(args.at(at + 1))
                    .ok_or_else(|| refusal("timeout is not an integer or out of range"))?;
                timeout_ms = Some(args.at_least(at + 1, 0, "timeout is negative")?);
            }
            b"STREAMS" if args.from(at + 1).len().is_multiple_of(2) => {
                let count = if count == 0 { u64::MAX } else { count };
                return Ok(ReadOptions {
                    count,
                    timeout_ms,
                    first_key: at + 1,
                });
            }
            b"STREAMS" => {
                return Err(refusal(
                    "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                ));
            }
            _ => break,
        }
    }
    Err(syntax_error())
}

pub(crate) fn xread(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let ReadOptions {
        count,
        timeout_ms,
        first_key,
    } = read_options(args)?;
    let (keys, ids) = args.from(first_key).split_at((args.len() - first_key) / 2);
    let mut found = Vec::new();
    let mut retry_args = args.before(first_key + keys.len()).to_vec();
    for (key, id) in keys.iter().zip(ids) {
        let mut stream = cx.open_awaited(key, Type::Stream)?;
        let after = if id == "$" {
            last_id(&stream)
        } else {
            parse_id(id, 0)?
        };
        retry_args.push(text_of(after));
        let start = rank_after(cx, &mut stream, after)?;
        let replies = entries(cx, &mut stream, start..start.saturating_add(count))?;
        if !replies.is_empty() {
            found.push((Reply::Bulk(key.clone()), Reply::Array(replies)));
        }
    }
    if found.is_empty() {
        // Later attempts have the id in place of each `$`.
        if let Some(timeout_ms) = timeout_ms {
            cx.block(keys, Type::Stream, timeout_ms, retry_args)?;
        }
        return Ok(Reply::NullArray);
    }
    if cx.resp3 {
        return Ok(Reply::Map(found));
    }
    Ok(Reply::Array(
        found
            .into_iter()
            .map(|(key, entries)| Reply::Array(vec![key, entries]))
            .collect(),
    ))
}
