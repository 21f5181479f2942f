//! Checks and copies the caller's input: bytes, strings, options, ranges and handles.

use std::ffi::{CStr, c_char};
use std::time::Duration;

use bytes::Bytes;
use ringkeep_surface::{
    CallOptions, Consistency, Error, ReadOptions, Result, ScanOptions, WriteOptions, options,
};

use crate::types::{rk_bytes, rk_opts, rk_range};

/// The consistency levels in the order of the header's constants, from RK_ONE = 1.
const LEVELS: [Consistency; 6] = [
    Consistency::One,
    Consistency::Quorum,
    Consistency::All,
    Consistency::LocalOne,
    Consistency::LocalQuorum,
    Consistency::EachQuorum,
];

/// The value of `if_match` that means not given.
const NO_VERSION: u64 = u64::MAX;

/// Dereferences a handle that must not be NULL.
///
/// # Safety
/// `handle` is NULL or stays valid until the call returns.
pub(crate) unsafe fn handle<'a, T>(handle: *const T, what: &str) -> Result<&'a T> {
    // SAFETY: guaranteed by this function's caller.
    unsafe { handle.as_ref() }.ok_or_else(|| {
        Error::invalid(format!(
            "{what} is NULL: check the status of the call that creates it"
        ))
    })
}

/// Copies the caller's bytes.
///
/// # Safety
/// `given.data` is NULL or readable for `given.len` bytes.
pub(crate) unsafe fn bytes(given: rk_bytes, what: &str) -> Result<Bytes> {
    if given.len == 0 {
        return Ok(Bytes::new());
    }
    if given.data.is_null() {
        return Err(Error::invalid(format!(
            "{what} is NULL with a length of {}: pass a pointer, or the length 0",
            given.len
        )));
    }
    if isize::try_from(given.len).is_err() {
        return Err(Error::invalid(format!(
            "{what} has the length {}, more than memory: check its len",
            given.len
        )));
    }
    // SAFETY: not NULL, a valid slice length, and readable as the caller guarantees.
    Ok(Bytes::copy_from_slice(unsafe {
        std::slice::from_raw_parts(given.data.cast(), given.len)
    }))
}

/// Converts a C string; NULL becomes `None`.
///
/// # Safety
/// `given` is NULL or a zero-terminated string that does not change until the call returns.
pub(crate) unsafe fn text<'a>(given: *const c_char, what: &str) -> Result<Option<&'a str>> {
    if given.is_null() {
        return Ok(None);
    }
    // SAFETY: not NULL, and zero-terminated as the caller guarantees.
    let text = unsafe { CStr::from_ptr(given) };
    text.to_str()
        .map(Some)
        .map_err(|_| Error::invalid(format!("{what} is not UTF-8: convert it first")))
}

/// Borrows the caller's array. NULL is allowed only with a count of 0.
///
/// # Safety
/// `first` is NULL or readable for `count` elements until the call returns.
pub(crate) unsafe fn array<'a, T>(first: *const T, count: usize, what: &str) -> Result<&'a [T]> {
    if count == 0 {
        return Ok(&[]);
    }
    if first.is_null() {
        return Err(Error::invalid(format!(
            "{what} is NULL for {count} items: pass an array"
        )));
    }
    let fits = count
        .checked_mul(size_of::<T>())
        .is_some_and(|len| isize::try_from(len).is_ok());
    if !fits || !first.is_aligned() {
        return Err(Error::invalid(format!(
            "{what} is not an array of {count} items"
        )));
    }
    // SAFETY: not NULL, aligned, a valid slice length, and readable as the caller guarantees.
    Ok(unsafe { std::slice::from_raw_parts(first, count) })
}

/// Converts the options of a read. Ignores write options, so that one struct can serve all calls of a
/// program. `event_loop` is true for asynchronous calls, whose thread must not wait for the disk.
///
/// # Safety
/// `given` is NULL or readable, including its context.
pub(crate) unsafe fn read_options(given: *const rk_opts, event_loop: bool) -> Result<ReadOptions> {
    // SAFETY: guaranteed by this function's caller.
    let opts = unsafe { CallerOptions::of(given)? };
    let common = opts.common(event_loop)?;
    CallOptions {
        r: number("r", opts.0.r)?,
        ..common
    }
    .read()
}

/// Converts the options of a write. Ignores read options.
///
/// # Safety
/// The same as for `read_options`.
pub(crate) unsafe fn write_options(
    given: *const rk_opts,
    event_loop: bool,
) -> Result<WriteOptions> {
    // SAFETY: guaranteed by this function's caller.
    let opts = unsafe { CallerOptions::of(given)? };
    let common = opts.common(event_loop)?;
    // SAFETY: the caller guarantees readable bytes.
    let context = options::context(unsafe { bytes(opts.0.context, "context")? });
    // SAFETY: the caller guarantees a zero-terminated string.
    let retry = unsafe { text(opts.0.retry, "retry")? };
    let retry = retry
        .filter(|request| !request.is_empty())
        .map(str::to_owned);
    let ttl_ms = time("ttl_ms", opts.0.ttl_ms)?;
    let if_present = flag("if_present", opts.0.if_present)?.unwrap_or(false);
    let if_absent = flag("if_absent", opts.0.if_absent)?.unwrap_or(false);
    // A reader of an absent key gets version 0.
    let (if_absent, if_match) = match opts.0.if_match {
        NO_VERSION => (if_absent, None),
        0 => (true, None),
        version => (if_absent, Some(version)),
    };
    let conditions = CallOptions {
        if_absent,
        if_present,
        if_match,
        retry,
        ..common
    };
    CallOptions {
        w: number("w", opts.0.w)?,
        ttl_ms,
        context,
        ..conditions
    }
    .write()
}

/// Converts the options of a write that reads the key itself, and so takes no condition.
///
/// # Safety
/// The same as for `read_options`.
pub(crate) unsafe fn unconditional_options(
    given: *const rk_opts,
    event_loop: bool,
) -> Result<WriteOptions> {
    // SAFETY: guaranteed by this function's caller.
    let options = unsafe { write_options(given, event_loop)? };
    if options.condition.is_some() {
        return Err(Error::invalid(
            "if_absent, if_present and if_match are for puts and deletes: unset them here",
        ));
    }
    Ok(options)
}

/// Refuses the options with which a caller would expect a clear to keep some keys.
///
/// # Safety
/// The same as for `read_options`.
pub(crate) unsafe fn check_clear(given: *const rk_opts) -> Result<()> {
    // SAFETY: guaranteed by this function's caller.
    let options = unsafe { unconditional_options(given, false)? };
    if options.context.is_some() {
        return Err(Error::invalid(
            "a context belongs to one key: unset it here",
        ));
    }
    Ok(())
}

/// Refuses options that an update or a transaction cannot have, because both need a strong bucket.
pub(crate) fn check_atomic(options: &WriteOptions) -> Result<()> {
    let WriteOptions {
        consistency,
        w,
        sloppy,
        context,
        ..
    } = options;
    if consistency.is_some() || w.is_some() || sloppy.is_some() || context.is_some() {
        return Err(Error::invalid(
            "consistency, w, sloppy and context belong to eventual buckets; this needs a strong one: unset them",
        ));
    }
    Ok(())
}

/// Converts the options of a scan. A NULL range means all keys.
///
/// # Safety
/// `range` and `given` are NULL or readable, including the bytes that they refer to.
pub(crate) unsafe fn scan_options(
    range: *const rk_range,
    given: *const rk_opts,
    event_loop: bool,
) -> Result<ScanOptions> {
    // SAFETY: guaranteed by this function's caller.
    let read = unsafe { read_options(given, event_loop)? };
    if range.is_null() {
        return Ok(ScanOptions {
            read,
            ..ScanOptions::default()
        });
    }
    // SAFETY: not NULL, and readable as the caller guarantees.
    let range = unsafe { range.read_unaligned() };
    Ok(ScanOptions {
        // SAFETY: the caller guarantees readable bytes.
        prefix: unsafe { bytes(range.prefix, "prefix")? },
        // SAFETY: as above.
        start: unsafe { bytes(range.start, "start")? },
        // SAFETY: as above.
        end: unsafe { bytes(range.end, "end")? },
        limit: if range.limit == -1 {
            None
        } else {
            Some(options::limit(range.limit)?)
        },
        read,
    })
}

/// A copy of the caller's options, whose size has been checked.
struct CallerOptions(rk_opts);

impl CallerOptions {
    unsafe fn of(given: *const rk_opts) -> Result<Self> {
        let size = size_of_u32::<rk_opts>();
        if given.is_null() {
            let none = rk_bytes {
                data: std::ptr::null(),
                len: 0,
            };
            let nothing = rk_opts {
                size,
                consistency: 0,
                r: -1,
                w: -1,
                sloppy: -1,
                timeout_ms: -1,
                ttl_ms: -1,
                context: none,
                if_absent: -1,
                if_present: -1,
                if_match: NO_VERSION,
                retry: std::ptr::null(),
            };
            return Ok(Self(nothing));
        }
        // SAFETY: not NULL, and the caller guarantees that at least the size field is readable.
        let given_size = unsafe { (&raw const (*given).size).read_unaligned() };
        if given_size != size {
            return Err(Error::invalid(format!(
                "rk_opts.size={given_size} is not {size}: start from RK_OPTS_INIT of this library's header"
            )));
        }
        // SAFETY: the size matches this library's struct, and the caller guarantees that it is readable.
        Ok(Self(unsafe { given.read_unaligned() }))
    }

    fn common(&self, event_loop: bool) -> Result<CallOptions<'static>> {
        let sloppy = flag("sloppy", self.0.sloppy)?;
        let consistency = consistency_level(self.0.consistency)?;
        let timeout_ms = time("timeout_ms", self.0.timeout_ms)?;
        Ok(CallOptions {
            consistency,
            sloppy,
            timeout_ms,
            event_loop,
            ..CallOptions::default()
        })
    }
}

fn consistency_level(given: i32) -> Result<Option<&'static str>> {
    if given == 0 {
        return Ok(None);
    }
    if let Ok(number) = usize::try_from(given)
        && let Some(level) = LEVELS.get(number - 1)
    {
        return Ok(Some(level.as_str()));
    }
    Err(Error::invalid(format!(
        "consistency={given} is not a consistency level: use a constant such as RK_QUORUM"
    )))
}

fn flag(name: &str, given: i32) -> Result<Option<bool>> {
    match given {
        -1 => Ok(None),
        0 => Ok(Some(false)),
        1 => Ok(Some(true)),
        other => Err(Error::invalid(format!(
            "{name}={other} is invalid: use 0 or 1, or -1 for the default"
        ))),
    }
}

fn number(name: &str, given: i32) -> Result<Option<i64>> {
    match given {
        -1 => Ok(None),
        0.. => Ok(Some(given.into())),
        _ => Err(Error::invalid(format!(
            "{name}={given} is negative; -1 means not given"
        ))),
    }
}

/// Converts a number of things; -1 means not given.
pub(crate) fn count(name: &str, given: i64) -> Result<Option<u64>> {
    // `time` only checks the sign here. Its float could round a large count.
    Ok(time(name, given)?.map(|_| given.unsigned_abs()))
}

/// Converts a length of time in milliseconds; -1 means not given.
pub(crate) fn duration(name: &str, given: i64) -> Result<Option<Duration>> {
    time(name, given)?
        .map(|ms| options::duration(name.trim_end_matches("_ms"), ms))
        .transpose()
}

/// Converts a time in milliseconds; -1 means not given.
#[expect(
    clippy::cast_precision_loss,
    reason = "times that are long enough to lose milliseconds are refused"
)]
pub(crate) fn time(name: &str, given: i64) -> Result<Option<f64>> {
    match given {
        -1 => Ok(None),
        0.. => Ok(Some(given as f64)),
        _ => Err(Error::invalid(format!(
            "{name}={given} is negative; -1 means not given"
        ))),
    }
}

pub(crate) fn size_of_u32<T>() -> u32 {
    u32::try_from(size_of::<T>()).unwrap_or(u32::MAX)
}
