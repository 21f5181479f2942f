//! The commands on expiry times.

use bytes::Bytes;

use super::call::{Call, number};
use super::collections::release_pages;
use super::reply::{Done, NOT_AN_INTEGER, Reply};
use super::strings::{get_string, put_string};
use super::view::{Expiry, View};

/// Converts an expiry time, relative to now or to 1970. If the time has passed, the time to live is zero. `None`
/// if it overflows, as in Redis.
fn expiry_of(count: i64, unit_ms: i64, absolute: bool, now: u64) -> Option<Expiry> {
    let ms = count.checked_mul(unit_ms)?;
    let now = i64::try_from(now).ok()?;
    let end = if absolute { ms } else { now.checked_add(ms)? };
    Some(match u64::try_from(end) {
        Ok(at) if absolute && end > now => Expiry::AtMs(at),
        _ => Expiry::AfterMs(u64::try_from(end.saturating_sub(now)).unwrap_or(0)),
    })
}

/// Parses the number after `EX`, `PX`, `EXAT` or `PXAT`.
///
/// # Errors
/// The error reply for an invalid number or expiry time.
pub(crate) fn parse_ttl(
    unit: &[u8],
    count: Option<&Bytes>,
    now: u64,
    command: &str,
) -> Result<Expiry, Reply> {
    let count = count.ok_or_else(|| Reply::error("syntax error"))?;
    let count = number(count).ok_or_else(|| Reply::error(NOT_AN_INTEGER))?;
    if count <= 0 {
        return Err(invalid_expiry(command));
    }
    let unit_ms = if unit.starts_with(b"E") { 1_000 } else { 1 };
    let expires = expiry_of(count, unit_ms, unit.ends_with(b"AT"), now);
    expires.ok_or_else(|| invalid_expiry(command))
}

/// The error for an invalid expiry time.
fn invalid_expiry(name: &str) -> Reply {
    Reply::error(format!("invalid expire time in '{name}' command"))
}

/// Returns a number about a key's expiry time; -2 if the key does not exist, -1 if it never expires.
fn report_expiry(
    view: &mut dyn View,
    call: &Call,
    tell: fn(expires: u64, now: u64) -> u64,
) -> Done {
    Ok(match view.get(call.key())?.map(|found| found.expires) {
        None => Reply::Integer(-2),
        Some(None) => Reply::Integer(-1),
        Some(Some(expires)) => Reply::count(tell(expires, view.now_ms())),
    })
}

pub(crate) fn ttl(view: &mut dyn View, call: &Call) -> Done {
    report_expiry(view, call, |expires, now| {
        (expires.saturating_sub(now) + 500) / 1_000
    })
}

pub(crate) fn pttl(view: &mut dyn View, call: &Call) -> Done {
    report_expiry(view, call, u64::saturating_sub)
}

pub(crate) fn expiretime(view: &mut dyn View, call: &Call) -> Done {
    report_expiry(view, call, |expires, _| (expires + 500) / 1_000)
}

pub(crate) fn pexpiretime(view: &mut dyn View, call: &Call) -> Done {
    report_expiry(view, call, |expires, _| expires)
}

/// Conditions on the current expiry time: `NX`, `XX`, `GT`, `LT`.
#[derive(Clone, Copy, Default)]
struct Condition {
    without: bool,
    with: bool,
    later: bool,
    sooner: bool,
}

impl Condition {
    fn parse(options: &[Bytes]) -> Result<Self, Reply> {
        let mut found = Self::default();
        for option in options {
            match option.to_ascii_uppercase().as_slice() {
                b"NX" => found.without = true,
                b"XX" => found.with = true,
                b"GT" => found.later = true,
                b"LT" => found.sooner = true,
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return Err(Reply::error(format!("Unsupported option {option}")));
                }
            }
        }
        if found.without && (found.with || found.later || found.sooner) {
            return Err(Reply::error(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if found.later && found.sooner {
            return Err(Reply::error(
                "GT and LT options at the same time are not compatible",
            ));
        }
        Ok(found)
    }

    /// A key without expiry counts as later than any time.
    fn holds(self, old: Option<u64>, new: u64) -> bool {
        !(self.without && old.is_some()
            || self.with && old.is_none()
            || self.later && old.is_none_or(|old| new <= old)
            || self.sooner && old.is_some_and(|old| new >= old))
    }
}

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
pub(crate) fn expire(view: &mut dyn View, call: &Call) -> Done {
    let now = view.now_ms();
    let name = call.command.spec().name;
    let condition = Condition::parse(call.options(2))?;
    let count = number(call.argument(1)).ok_or_else(|| Reply::error(NOT_AN_INTEGER))?;
    let unit_ms = if name.starts_with('p') { 1 } else { 1_000 };
    let expiry =
        expiry_of(count, unit_ms, name.ends_with("at"), now).ok_or_else(|| invalid_expiry(name))?;
    let at = match expiry {
        Expiry::AtMs(at) => at,
        Expiry::AfterMs(ttl_ms) => now.saturating_add(ttl_ms),
        _ => now,
    };
    change(view, call.key(), expiry, |before| {
        condition.holds(before, at)
    })
}

pub(crate) fn persist(view: &mut dyn View, call: &Call) -> Done {
    change(view, call.key(), Expiry::Never, |before| before.is_some())
}

pub(crate) fn refresh(view: &mut dyn View, call: &Call) -> Done {
    get_string(view, call.key())?;
    change(view, call.key(), call.expiry, |_| true)
}

/// Changes the expiry of a value if its present one fulfils a condition. Replies 1 if it did, otherwise 0.
fn change(
    view: &mut dyn View,
    key: &Bytes,
    expiry: Expiry,
    holds: impl Fn(Option<u64>) -> bool,
) -> Done {
    let Some(found) = view.get(key)?.filter(|found| holds(found.expires)) else {
        return Ok(Reply::Integer(0));
    };
    if expiry == Expiry::AfterMs(0) {
        release_pages(view, &found.value)?;
        view.delete(key)?;
    } else {
        view.put(key, found.value, expiry)?;
    }
    Ok(Reply::Integer(1))
}

/// `GETEX`: returns the value and optionally changes its expiry.
pub(crate) fn getex(view: &mut dyn View, call: &Call) -> Done {
    let expiry = match (
        call.argument(1).to_ascii_uppercase().as_slice(),
        call.options(2),
    ) {
        (b"", []) if call.arguments.len() == 1 => Expiry::Keep,
        (b"PERSIST", []) => Expiry::Never,
        (unit @ (b"EX" | b"PX" | b"EXAT" | b"PXAT"), rest) if rest.len() < 2 => {
            parse_ttl(unit, rest.first(), view.now_ms(), "getex")?
        }
        _ => return Err(Reply::error("syntax error").into()),
    };
    let Some(found) = get_string(view, call.key())? else {
        return Ok(Reply::Null);
    };
    // Writes nothing without an option, or for `PERSIST` on a value that never expires.
    if expiry != Expiry::Keep && (expiry != Expiry::Never || found.expires.is_some()) {
        put_string(view, call.key(), found.value.clone(), expiry)?;
    }
    Ok(Reply::Bulk(found.value))
}
