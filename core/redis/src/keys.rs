//! The commands that move keys of any type, and those that list the keys of a colocated bucket within a transaction.

use bytes::Bytes;
use ringkeep_commands::collections::TYPE_BYTES;

use super::arguments::{Args, refusal, syntax_error};
use super::collection::{Collection, delete};
use super::context::Context;
use super::page::{Reader, put_number};
use super::{glob, members};
use ringkeep_base::inner;
use ringkeep_commands::collections::{Type, type_name};
use ringkeep_commands::{Done, Expiry, Reply, Stop, put_string};

/// The keys that a list reads at a time.
const PAGE_KEYS: usize = 256;

/// `RENAME` and `RENAMENX`.
pub(crate) fn rename(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let source = args.at(0);
    let target = args.at(1);
    let replaces = cx.name == "rename";
    let found = cx.view.get(source)?.ok_or_else(|| refusal("no such key"))?;
    let moves = source != target && (replaces || cx.view.get(target)?.is_none());
    if moves {
        delete(cx.view, target)?;
        match Type::of(&found.value) {
            Some(kind) => Collection::open(cx, source, kind)?.rename(cx, target)?,
            None => {
                cx.view.delete(source)?;
                put_string(
                    cx.view,
                    target,
                    found.value,
                    found.expires.map_or(Expiry::Never, Expiry::AtMs),
                )?;
            }
        }
    }
    Ok(if replaces {
        Reply::Ok
    } else {
        Reply::Integer(moves.into())
    })
}

/// `COPY` within a database. The Redis port copies to another one with `dump` and `restore`.
pub(crate) fn copy(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    for at in 2..args.len() {
        match &args.word(at)[..] {
            b"REPLACE" => {}
            b"DB" if at + 1 < args.len() => {
                return Err(refusal(
                    "COPY with DB cannot be part of a transaction or a script",
                ));
            }
            _ => return Err(syntax_error()),
        }
    }
    if args.at(0) == args.at(1) {
        return Err(refusal("source and destination objects are the same"));
    }
    let Reply::Bulk(dumped) = dump(cx, args)? else {
        return Ok(Reply::Integer(0));
    };
    // Any other option has failed above.
    let replaces = args.len() > 2;
    store(cx, args.at(1), &dumped, replaces)
}

/// `RINGKEEP.DUMP`: the expiry, the type, and the contents.
pub(crate) fn dump(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let Some(found) = cx.view.get(args.at(0))? else {
        return Ok(Reply::Null);
    };
    let kind = Type::of(&found.value);
    let mut out = Vec::new();
    put_number(&mut out, found.expires.unwrap_or(0));
    put_number(&mut out, kind.map_or(0, |kind| kind as u64));
    match kind {
        Some(kind) => Collection::open(cx, args.at(0), kind)?.dump(cx, &mut out)?,
        None => cx
            .view
            .hold(found.value.len())
            .map(|_| out.extend_from_slice(&found.value))?,
    }
    Ok(Reply::Bulk(out.into()))
}

/// `RINGKEEP.RESTORE`.
pub(crate) fn restore(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    if args.len() > 3 || args.len() == 3 && args.word(2) != b"REPLACE" {
        return Err(syntax_error());
    }
    store(cx, args.at(0), args.at(1), args.len() == 3)
}

/// Writes the reply of `dump`. Replies whether it has.
fn store(cx: &mut Context<'_>, key: &Bytes, dumped: &Bytes, replaces: bool) -> Done {
    if !replaces && cx.view.get(key)?.is_some() {
        return Ok(Reply::Integer(0));
    }
    let mut reader = Reader::new(dumped);
    let expiry = match reader.number()? {
        0 => Expiry::Never,
        at_ms => Expiry::AtMs(at_ms),
    };
    delete(cx.view, key)?;
    match u8::try_from(reader.number()?)
        .ok()
        .and_then(Type::from_code)
    {
        Some(kind) => Collection::new(key, kind).restore(cx, reader, expiry)?,
        None => put_string(cx.view, key, reader.rest(), expiry)?,
    }
    Ok(Reply::Integer(1))
}

pub(crate) fn msetnx(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let (pairs, []) = args.0.as_chunks() else {
        return Err(Reply::wrong_arity("msetnx").into());
    };
    for [key, _] in pairs {
        if cx.view.get(key)?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }
    for [key, value] in pairs {
        put_string(cx.view, key, value.clone(), Expiry::Bucket)?;
    }
    Ok(Reply::Integer(1))
}

/// All keys that match a pattern, and have this type if one is given.
fn list(cx: &mut Context<'_>, pattern: &[u8], kind: Option<&Bytes>) -> Result<Vec<Reply>, Stop> {
    glob::check(pattern)?;
    let prefix = glob::prefix(pattern);
    let mut keys = Vec::new();
    let mut from = Bytes::copy_from_slice(prefix);
    let end = Bytes::from_static(inner::MARK);
    loop {
        let page = cx.view.range(&from, &end, PAGE_KEYS, TYPE_BYTES)?;
        for (key, found) in page.iter().filter(|(key, _)| key.starts_with(prefix)) {
            let has_type = kind
                .is_none_or(|kind| kind.eq_ignore_ascii_case(type_name(&found.value).as_bytes()));
            if has_type && members::matches(cx, pattern, key)? {
                keys.push(Reply::Bulk(Bytes::copy_from_slice(key)));
            }
        }
        match page.last() {
            Some((last, _)) if page.len() == PAGE_KEYS && last.starts_with(prefix) => {
                // The least key after `last`.
                from = [&last[..], &[0]].concat().into();
            }
            _ => return Ok(keys),
        }
    }
}

pub(crate) fn keys(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    list(cx, args.at(0), None).map(Reply::Array)
}

pub(crate) fn dbsize(cx: &mut Context<'_>, _: Args<'_>) -> Done {
    Ok(Reply::count(list(cx, b"*", None)?.len()))
}

/// Returns all keys in one step, which the count of a scan allows.
pub(crate) fn scan(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    members::cursor(args.at(0))?;
    let options = members::scan_options(args.from(1), true)?;
    Ok(Reply::Array(vec![
        Reply::bulk("0"),
        Reply::Array(list(cx, options.pattern, options.kind)?),
    ]))
}
