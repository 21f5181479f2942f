//! The commands on strings and counters.

use bytes::Bytes;

use super::call::{Call, number};
use super::collections::{NOT_A_STRING, is_collection, wrong_type};
use super::decimal::Decimal;
use super::expiry::parse_ttl;
use super::reply::{Done, NOT_AN_INTEGER, Reply, Stop, ValueError};
use super::table::Command;
use super::view::{Expiry, FoundValue, View};
use ringkeep_base::error::Error;

/// Returns the value of a key.
///
/// # Errors
/// The reply `WRONGTYPE` if it is a collection, and the errors of the view.
pub fn get_string(view: &mut dyn View, key: &Bytes) -> Result<Option<FoundValue>, Stop> {
    match view.get(key)? {
        Some(found) if is_collection(&found.value) => Err(wrong_type().into()),
        found => Ok(found),
    }
}

/// Writes a string, or deletes the key if the time to live is zero.
///
/// # Errors
/// `InvalidArgument` if the string would look like a collection, and the errors of the view.
pub fn put_string(
    view: &mut dyn View,
    key: &Bytes,
    value: Bytes,
    expiry: Expiry,
) -> Result<(), Error> {
    if is_collection(&value) {
        return Err(Error::invalid(
            "the value begins with the mark of Ringkeep's collections: encode it",
        ));
    }
    if expiry == Expiry::AfterMs(0) {
        view.delete(key)
    } else {
        view.put(key, value, expiry)
    }
}

fn integer(text: &[u8]) -> Result<i64, Reply> {
    number(text).ok_or_else(|| Reply::error(NOT_AN_INTEGER))
}

fn bytes_of(found: Option<&FoundValue>) -> &[u8] {
    found.map_or(&[], |found| &found.value)
}

pub(crate) fn get(view: &mut dyn View, call: &Call) -> Done {
    Ok(Reply::found(get_string(view, call.key())?))
}

pub(crate) fn mget(view: &mut dyn View, call: &Call) -> Done {
    let bytes_max = view.hold(0)?;
    let values = call.keys().map(|key| {
        Ok(Reply::found(
            view.get(key)?.filter(|found| !is_collection(&found.value)),
        ))
    });
    Reply::values_within(bytes_max, values)
}

pub(crate) fn strlen(view: &mut dyn View, call: &Call) -> Done {
    Ok(Reply::count(
        bytes_of(get_string(view, call.key())?.as_ref()).len(),
    ))
}

pub(crate) fn getrange(view: &mut dyn View, call: &Call) -> Done {
    let from = integer(call.argument(1))?;
    let to = integer(call.argument(2))?;
    let value = get_string(view, call.key())?
        .map(|found| found.value)
        .unwrap_or_default();
    // A slice would keep the whole value in memory.
    Ok(Reply::Bulk(Bytes::copy_from_slice(&part(&value, from, to))))
}

/// Returns the bytes of an inclusive range. Negative positions count from the end.
fn part(value: &Bytes, from: i64, to: i64) -> Bytes {
    let length = i64::try_from(value.len()).unwrap_or(i64::MAX);
    if from < 0 && to < 0 && from > to {
        return Bytes::new();
    }
    let place = |place: i64| {
        if place < 0 {
            (length + place).max(0)
        } else {
            place
        }
    };
    let from = place(from);
    let to = place(to).min(length - 1);
    match (usize::try_from(from), usize::try_from(to)) {
        (Ok(from), Ok(to)) if from <= to => value.slice(from..=to),
        _ => Bytes::new(),
    }
}

pub(crate) fn set(view: &mut dyn View, call: &Call) -> Done {
    let mut expiry = None;
    let mut get = false;
    // The state that the key must have.
    let mut present = None;
    let mut options = call.options(2).iter();
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"GET" => get = true,
            b"KEEPTTL" if expiry.is_none_or(|expiry| expiry == Expiry::Keep) => {
                expiry = Some(Expiry::Keep);
            }
            b"NX" if present != Some(true) => present = Some(false),
            b"XX" if present != Some(false) => present = Some(true),
            unit @ (b"EX" | b"PX" | b"EXAT" | b"PXAT") if expiry.is_none() => {
                expiry = Some(parse_ttl(unit, options.next(), view.now_ms(), "set")?);
            }
            _ => return Err(Reply::error("syntax error").into()),
        }
    }
    let before = match (get, present) {
        (true, _) => get_string(view, call.key())?,
        (false, Some(_)) => view.get(call.key())?,
        (false, None) => None,
    };
    let holds = present.is_none_or(|present| present == before.is_some());
    if holds {
        put_string(
            view,
            call.key(),
            call.argument(1).clone(),
            expiry.unwrap_or(call.expiry),
        )?;
    }
    Ok(match (get, holds) {
        (true, _) => Reply::found(before),
        (false, true) => Reply::Ok,
        (false, false) => Reply::Null,
    })
}

/// `Put` and `Delete`.
pub(crate) fn replace(view: &mut dyn View, call: &Call) -> Done {
    if view
        .get(call.key())?
        .is_some_and(|found| is_collection(&found.value))
    {
        return Err(Error::invalid(NOT_A_STRING).into());
    }
    if call.command == Command::Put {
        set(view, call)
    } else {
        super::keys::del(view, call)
    }
}

/// `SETEX` and `PSETEX`.
pub(crate) fn setex(view: &mut dyn View, call: &Call) -> Done {
    let unit: &[u8] = if call.command == Command::PSetEx {
        b"PX"
    } else {
        b"EX"
    };
    let expiry = parse_ttl(
        unit,
        call.arguments.get(1),
        view.now_ms(),
        call.command.spec().name,
    )?;
    put_string(view, call.key(), call.argument(2).clone(), expiry)?;
    Ok(Reply::Ok)
}

pub(crate) fn setnx(view: &mut dyn View, call: &Call) -> Done {
    if view.get(call.key())?.is_some() {
        return Ok(Reply::Integer(0));
    }
    put_string(view, call.key(), call.argument(1).clone(), call.expiry)?;
    Ok(Reply::Integer(1))
}

pub(crate) fn mset(view: &mut dyn View, call: &Call) -> Done {
    let (pairs, []) = call.arguments.as_chunks() else {
        return Err(Reply::wrong_arity("mset").into());
    };
    for [key, value] in pairs {
        put_string(view, key, value.clone(), call.expiry)?;
    }
    Ok(Reply::Ok)
}

pub(crate) fn getset(view: &mut dyn View, call: &Call) -> Done {
    let before = get_string(view, call.key())?;
    put_string(view, call.key(), call.argument(1).clone(), call.expiry)?;
    Ok(Reply::found(before))
}

pub(crate) fn getdel(view: &mut dyn View, call: &Call) -> Done {
    let before = get_string(view, call.key())?;
    if before.is_some() {
        view.delete(call.key())?;
    } else {
        view.invalidate(call.key())?;
    }
    Ok(Reply::found(before))
}

pub(crate) fn append(view: &mut dyn View, call: &Call) -> Done {
    let before = get_string(view, call.key())?;
    let parts = [bytes_of(before.as_ref()), call.argument(1)];
    let length = parts.iter().map(|part| part.len()).sum::<usize>();
    if length > view.value_bytes_max() {
        return Err(ValueError::TooLong.into());
    }
    put_string(
        view,
        call.key(),
        parts.concat().into(),
        call.expiry_after(before.as_ref()),
    )?;
    Ok(Reply::count(length))
}

pub(crate) fn setrange(view: &mut dyn View, call: &Call) -> Done {
    let offset = usize::try_from(integer(call.argument(1))?)
        .map_err(|_| Reply::error("offset is out of range"))?;
    let before = get_string(view, call.key())?;
    let part = call.argument(2);
    let value = bytes_of(before.as_ref());
    if part.is_empty() {
        return Ok(Reply::count(value.len()));
    }
    let end = offset.saturating_add(part.len());
    if end > view.value_bytes_max() {
        return Err(ValueError::TooLong.into());
    }
    let mut bytes = value.to_vec();
    bytes.resize(end.max(value.len()), 0);
    if let Some(place) = bytes.get_mut(offset..end) {
        place.copy_from_slice(part);
    }
    let length = bytes.len();
    put_string(
        view,
        call.key(),
        bytes.into(),
        call.expiry_after(before.as_ref()),
    )?;
    Ok(Reply::count(length))
}

/// `INCR`, `DECR`, `INCRBY` and `DECRBY`.
pub(crate) fn incr(view: &mut dyn View, call: &Call) -> Done {
    let mut by = call.arguments.get(1).map_or(Ok(1), |by| integer(by))?;
    if matches!(call.command, Command::Decr | Command::DecrBy) {
        by = by
            .checked_neg()
            .ok_or_else(|| Reply::error("decrement would overflow"))?;
    }
    let before = get_string(view, call.key())?;
    let counter = match &before {
        Some(found) => number(&found.value).ok_or(ValueError::NotAnInteger)?,
        None => 0,
    };
    let sum = counter.checked_add(by).ok_or(ValueError::Overflow)?;
    put_string(
        view,
        call.key(),
        sum.to_string().into(),
        call.expiry_after(before.as_ref()),
    )?;
    Ok(Reply::Integer(sum))
}

pub(crate) fn incrbyfloat(view: &mut dyn View, call: &Call) -> Done {
    let decimal = |text: &[u8]| {
        Decimal::parse(text).ok_or_else(|| Reply::error("value is not a valid float"))
    };
    let before = get_string(view, call.key())?;
    let number = before
        .as_ref()
        .map_or(Ok(Decimal::default()), |found| decimal(&found.value))?;
    let sum = number
        .checked_add(decimal(call.argument(1))?)
        .ok_or_else(|| Reply::error("increment would produce NaN or Infinity"))?;
    let text = Bytes::from(sum.to_string());
    put_string(
        view,
        call.key(),
        text.clone(),
        call.expiry_after(before.as_ref()),
    )?;
    Ok(Reply::Bulk(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_cut_as_redis_cuts_it() {
        let value = Bytes::from_static(b"This is a string");
        for (from, to, expected) in [
            (0, 3, "This"),
            (-3, -1, "ing"),
            (0, -1, "This is a string"),
            (10, 100, "string"),
            (5, 3, ""),
            (-1, -5, ""),
            (-100, 1, "Th"),
            (100, 200, ""),
            (0, -100, "T"),
            (i64::MIN, i64::MAX, "This is a string"),
        ] {
            assert_eq!(part(&value, from, to), expected, "{from} {to}");
        }
        assert_eq!(part(&Bytes::new(), 0, -1), "");
    }
}
