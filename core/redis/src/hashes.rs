//! The commands on hashes. Each value follows the number of its field's insertion, because programs rely on that
//! order in small hashes.

use bytes::Bytes;

use super::arguments::{Args, refusal};
use super::collection::Collection;
use super::context::Context;
use super::float::parse_float;
use super::members;
use super::page::take_number;
use super::page::{Reader, put_number};
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Type;
use ringkeep_commands::{Decimal, Done, Reply, Stop, ValueError, number};

const INSERTION_BYTES_MAX: usize = 10;

/// The number of the insertion in a stored value.
pub(crate) fn insertion_of(mut stored: &[u8]) -> u64 {
    take_number(&mut stored).unwrap_or(0)
}

/// The value of the field in a stored value.
pub(crate) fn value_of(stored: &Bytes) -> Bytes {
    let mut reader = Reader::new(stored);
    let _insertion = reader.number();
    reader.rest()
}

fn open(cx: &mut Context<'_>, args: Args<'_>) -> Result<Collection, Stop> {
    Collection::open(cx, args.at(0), Type::Hash)
}

fn get(cx: &mut Context<'_>, hash: &mut Collection, field: &[u8]) -> Result<Option<Bytes>> {
    Ok(hash.get(cx, field)?.map(|stored| value_of(&stored)))
}

/// Sets a field. Returns whether it is new.
fn set(cx: &mut Context<'_>, hash: &mut Collection, field: &[u8], value: &[u8]) -> Result<bool> {
    let field = hash.seek(cx, field)?;
    let before = field.value();
    let mut stored = Vec::with_capacity(value.len() + 4);
    if before.is_none() {
        hash.numbers[0] = hash.numbers[0].saturating_add(1);
    }
    let insertion = before.map_or(hash.numbers[0], insertion_of);
    put_number(&mut stored, insertion);
    stored.extend_from_slice(value);
    hash.change(cx, &field, Some(&stored))?;
    Ok(before.is_none())
}

/// `HSET` and `HMSET`.
pub(crate) fn hset(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let (pairs, []) = args.from(1).as_chunks() else {
        return Err(Reply::wrong_arity(cx.name).into());
    };
    let mut hash = open(cx, args)?;
    let mut added = 0;
    for [field, value] in pairs {
        if set(cx, &mut hash, field, value)? {
            added += 1;
        }
    }
    hash.save(cx)?;
    Ok(if cx.name == "hset" {
        Reply::Integer(added)
    } else {
        Reply::Ok
    })
}

pub(crate) fn hsetnx(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut hash = open(cx, args)?;
    let is_new = hash.get(cx, args.at(1))?.is_none();
    if is_new {
        set(cx, &mut hash, args.at(1), args.at(2))?;
    }
    hash.save(cx)?;
    Ok(Reply::Integer(is_new.into()))
}

pub(crate) fn hget(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut hash = open(cx, args)?;
    Ok(Reply::value(get(cx, &mut hash, args.at(1))?))
}

pub(crate) fn hstrlen(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    Ok(Reply::count(hget(cx, args)?.bytes().map_or(0, Bytes::len)))
}

pub(crate) fn hmget(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut hash = open(cx, args)?;
    let bytes_max = cx.view.hold(0)?;
    let values = args.from(1).iter().map(|field| {
        let mut value = Reply::value(get(cx, &mut hash, field)?);
        value.detach();
        Ok(value)
    });
    Reply::values_within(bytes_max, values)
}

pub(crate) fn hkeys(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut entries = open(cx, args)?.names_with_short_values(cx, INSERTION_BYTES_MAX)?;
    members::sort(Type::Hash, &mut entries);
    Ok(Reply::Array(
        entries
            .into_iter()
            .map(|(field, _)| Reply::Bulk(field))
            .collect(),
    ))
}

/// `HGETALL` and `HVALS`.
pub(crate) fn hgetall(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let entries = members::all(cx, args.at(0), Type::Hash)?.into_iter();
    let pairs = entries.map(|(field, stored)| (Reply::Bulk(field), Reply::Bulk(value_of(&stored))));
    Ok(match cx.name {
        "hvals" => Reply::Array(pairs.map(|(_, value)| value).collect()),
        _ => Reply::Map(pairs.collect()),
    })
}

pub(crate) fn hincrby(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let by = args.integer(2)?;
    let mut hash = open(cx, args)?;
    let before = get(cx, &mut hash, args.at(1))?.map_or(Some(0), |value| number(&value));
    let before = before.ok_or_else(|| refusal("hash value is not an integer"))?;
    let sum = before.checked_add(by).ok_or(ValueError::Overflow)?;
    set(cx, &mut hash, args.at(1), sum.to_string().as_bytes())?;
    hash.save(cx)?;
    Ok(Reply::Integer(sum))
}

pub(crate) fn hincrbyfloat(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    if parse_float(args.at(2)).is_some_and(f64::is_infinite) {
        return Err(refusal("value is NaN or Infinity"));
    }
    let by = Decimal::parse(args.at(2)).ok_or_else(|| refusal("value is not a valid float"))?;
    let mut hash = open(cx, args)?;
    let before = get(cx, &mut hash, args.at(1))?
        .map_or(Some(Decimal::default()), |value| Decimal::parse(&value));
    let before = before.ok_or_else(|| refusal("hash value is not a float"))?;
    let sum = before
        .checked_add(by)
        .ok_or_else(|| refusal("increment would produce NaN or Infinity"))?
        .to_string();
    set(cx, &mut hash, args.at(1), sum.as_bytes())?;
    hash.save(cx)?;
    Ok(Reply::bulk(sum))
}
