//! Converts keyword arguments to options. `None` means not given. Unknown names raise InvalidArgument.

use std::time::Duration;

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyFloat, PyInt, PyString};
use ringkeep_surface::{
    CallOptions, LockOptions, ReadOptions, ScanOptions, Ttl, WriteOptions, options,
};

use crate::buffers::bytes_of;
use crate::call::{Caller, or_raise};
use crate::entry::Context;
use crate::errors::{invalid, raise};
use crate::{Named, Object};

/// Converts the options of a read.
pub(crate) fn read(given: Option<&Named<'_>>) -> PyResult<ReadOptions> {
    let Some(given) = given else {
        return Ok(ReadOptions {
            event_loop: true,
            ..ReadOptions::default()
        });
    };
    let level = level(given)?;
    call_options(given, level.as_deref(), None)?
        .read()
        .map_err(|error| raise(given.py(), &error))
}

/// Converts the options of a write.
pub(crate) fn write(
    given: Option<&Named<'_>>,
    context: Option<&Object<'_>>,
) -> PyResult<WriteOptions> {
    let context = match context {
        None => None,
        Some(context) => match context.cast::<Context>() {
            Ok(context) => Some(context.get().0.clone()),
            Err(_) => {
                return Err(invalid(
                    context.py(),
                    format!("context must be a Context, not {}", shown(context)),
                ));
            }
        },
    };
    let Some(given) = given else {
        return Ok(WriteOptions {
            event_loop: true,
            context,
            ..WriteOptions::default()
        });
    };
    let level = level(given)?;
    call_options(given, level.as_deref(), context)?
        .write()
        .map_err(|error| raise(given.py(), &error))
}

/// Converts the options of a scan, count or clear. The bounds are its prefix, start and end.
pub(crate) fn range(
    caller: &Caller,
    [prefix, start, end]: [Option<&Object<'_>>; 3],
    limit: Option<&Object<'_>>,
    given: Option<&Named<'_>>,
) -> PyResult<ScanOptions> {
    let bound = |name: &str, key: Option<&Object<'_>>| {
        key.map_or(Ok(Bytes::new()), |key| bytes_of(key, name))
    };
    let limit = limit
        .map(|limit| or_raise(limit.py(), options::limit(whole("limit", limit)?)))
        .transpose()?;
    // A thread reads the pages without the GIL, so it may wait for the disk.
    let event_loop = matches!(caller, Caller::EventLoop(_));
    Ok(ScanOptions {
        prefix: bound("prefix", prefix)?,
        start: bound("start", start)?,
        end: bound("end", end)?,
        limit,
        read: ReadOptions {
            event_loop,
            ..read(given)?
        },
    })
}

/// Takes an argument as it is, so that `None` does not stand for its default.
#[expect(clippy::unnecessary_wraps, reason = "`from_py_with` needs a result")]
pub(crate) fn given<'a, 'py>(argument: &'a Object<'py>) -> PyResult<Option<&'a Object<'py>>> {
    Ok(Some(argument))
}

/// Converts an optional time limit.
pub(crate) fn timeout(given: Option<&Object<'_>>) -> PyResult<Option<Duration>> {
    let Some(given) = given else { return Ok(None) };
    let ms = milliseconds("timeout", given)?;
    options::timeout(ms)
        .map(Some)
        .map_err(|error| raise(given.py(), &error))
}

/// Converts a time to live.
pub(crate) fn ttl(given: &Object<'_>) -> PyResult<Ttl> {
    or_raise(given.py(), options::ttl(milliseconds("ttl", given)?))
}

/// Converts the options of a change in a strong bucket.
pub(crate) fn change(
    ttl: Option<&Object<'_>>,
    timeout: Option<&Object<'_>>,
    retry: Option<&Object<'_>>,
) -> PyResult<WriteOptions> {
    let ttl = ttl.map(self::ttl).transpose()?;
    let timeout = self::timeout(timeout)?;
    let retry = retry.map(|request| text("retry", request)).transpose()?;
    Ok(WriteOptions {
        ttl,
        timeout,
        retry,
        event_loop: true,
        ..WriteOptions::default()
    })
}

/// Converts the options of `lock`.
pub(crate) fn lock(
    ttl: Option<&Object<'_>>,
    wait: Option<&Object<'_>>,
    permits: Option<&Object<'_>>,
) -> PyResult<LockOptions> {
    Ok(LockOptions {
        ttl_ms: ttl.map(|ttl| milliseconds("ttl", ttl)).transpose()?,
        wait_ms: wait.map(|wait| milliseconds("wait", wait)).transpose()?,
        permits: permits
            .map(|permits| count("permits", permits))
            .transpose()?,
    })
}

/// Converts a time, which may be 0.
pub(crate) fn duration(name: &str, given: &Object<'_>) -> PyResult<Duration> {
    or_raise(
        given.py(),
        options::duration(name, milliseconds(name, given)?),
    )
}

/// Converts an optional time, which may be 0.
pub(crate) fn time(name: &str, given: Option<&Object<'_>>) -> PyResult<Option<Duration>> {
    given.map(|given| duration(name, given)).transpose()
}

/// Converts a number of things.
pub(crate) fn count(name: &str, given: &Object<'_>) -> PyResult<u64> {
    let number = whole(name, given)?;
    u64::try_from(number).map_err(|_| {
        invalid(
            given.py(),
            format!("{name}={number} is negative: give a positive number"),
        )
    })
}

fn level(given: &Bound<'_, PyDict>) -> PyResult<Option<String>> {
    match given.get_item(pyo3::intern!(given.py(), "consistency"))? {
        Some(value) if !value.is_none() => text("consistency", &value).map(Some),
        _ => Ok(None),
    }
}

/// Sets `event_loop`, because the first poll runs with the GIL held and must not wait for the disk.
fn call_options<'a>(
    given: &Bound<'_, PyDict>,
    consistency: Option<&'a str>,
    context: Option<ringkeep_surface::Context>,
) -> PyResult<CallOptions<'a>> {
    let mut call = CallOptions {
        consistency,
        context,
        event_loop: true,
        ..CallOptions::default()
    };
    for (name, value) in given {
        match name.cast::<PyString>()?.to_str()? {
            // An absent key has no version. Ignoring this would make the write unconditional.
            "if_match" if value.is_none() => {
                let message = "if_match=None: only a value in a strong bucket has a version. \
                               To write only if the key is absent, use if_absent";
                return Err(invalid(value.py(), message));
            }
            _ if value.is_none() => {}
            // The caller has converted it, because `CallOptions` only borrows the text.
            "consistency" => {}
            "r" => call.r = Some(whole("r", &value)?),
            "w" => call.w = Some(whole("w", &value)?),
            "sloppy" => call.sloppy = Some(flag("sloppy", &value)?),
            "timeout" => call.timeout_ms = Some(milliseconds("timeout", &value)?),
            "ttl" => call.ttl_ms = Some(milliseconds("ttl", &value)?),
            "if_absent" => call.if_absent = flag("if_absent", &value)?,
            "if_present" => call.if_present = flag("if_present", &value)?,
            "if_match" => call.if_match = Some(version(&value)?),
            "retry" => call.retry = Some(text("retry", &value)?),
            unknown => return Err(unknown_option(value.py(), unknown)),
        }
    }
    Ok(call)
}

fn unknown_option(py: Python<'_>, name: &str) -> PyErr {
    invalid(
        py,
        format!(
            "unknown option {name:?}: use consistency, r, w, sloppy, timeout, ttl, if_absent, if_present, if_match or retry"
        ),
    )
}

/// Converts a text.
pub(crate) fn text(name: &str, value: &Object<'_>) -> PyResult<String> {
    value.extract().map_err(|_| {
        invalid(
            value.py(),
            format!("{name} must be a str, not {}", shown(value)),
        )
    })
}

/// Converts the version of a value.
fn version(value: &Object<'_>) -> PyResult<u64> {
    let number = whole("if_match", value)?;
    u64::try_from(number).map_err(|_| {
        invalid(
            value.py(),
            format!("if_match={number} is not a version: take it from an entry or a receipt"),
        )
    })
}

/// Converts a whole number.
pub(crate) fn whole(name: &str, value: &Object<'_>) -> PyResult<i64> {
    if !value.is_instance_of::<PyBool>()
        && let Ok(whole) = value.extract()
    {
        return Ok(whole);
    }
    Err(invalid(
        value.py(),
        format!(
            "{name} must be a whole number of at most 64 bits, not {}",
            shown(value)
        ),
    ))
}

fn flag(name: &str, value: &Object<'_>) -> PyResult<bool> {
    value.extract().map_err(|_| {
        invalid(
            value.py(),
            format!("{name} must be True or False, not {}", shown(value)),
        )
    })
}

/// Converts seconds or a timedelta to milliseconds.
fn milliseconds(name: &str, value: &Object<'_>) -> PyResult<f64> {
    let py = value.py();
    let seconds = match value.extract::<f64>() {
        Ok(seconds) if !value.is_instance_of::<PyBool>() => Some(seconds),
        Ok(_) => None,
        Err(_) => {
            let total = value.call_method0(pyo3::intern!(py, "total_seconds"));
            total.and_then(|seconds| seconds.extract()).ok()
        }
    };
    match seconds {
        Some(seconds) => Ok(seconds * 1_000.0),
        None => Err(invalid(
            py,
            format!(
                "{name} must be a number of seconds or a timedelta, not {}",
                shown(value)
            ),
        )),
    }
}

/// Formats a value for an error message: a number, otherwise only its type. Messages end up in logs, which
/// must not contain passwords or user data.
fn shown(value: &Object<'_>) -> String {
    let is_number = value.is_instance_of::<PyInt>() || value.is_instance_of::<PyFloat>();
    let text = if is_number {
        value.str()
    } else {
        value.get_type().name()
    };
    text.map_or_else(|_| "that".to_owned(), |text| text.to_string())
}
