//! Mirrors: copies of some keys in memory, whose reads never wait.

use ringkeep_surface::{Error, MirrorHandle, Operation, errors};

use crate::bucket::{Output, acquire, rk_bucket};
use crate::entry::rk_entry;
use crate::guard::{OUT_IS_NULL, Out, call, free, guard_or};
use crate::input;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_status};

/// A copy of some keys in memory, which stays current until it is closed or freed.
pub struct rk_mirror_handle(MirrorHandle);

/// Copies the keys with a prefix into memory, and keeps them current. Returns once the copy is complete, or fails
/// after timeout_ms. Reads fail while its age exceeds max_age_ms, which is at least 2 s; -1: no limit. They also
/// fail once its size exceeds max_bytes; -1: 64 MiB.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_mirror(
    b: *mut rk_bucket,
    prefix: rk_bytes,
    max_age_ms: i64,
    max_bytes: i64,
    timeout_ms: i64,
    out: *mut *mut rk_mirror_handle,
    err: *mut rk_error,
) -> rk_status {
    let mirror = || {
        Ok(Operation::Mirror {
            // SAFETY: the caller passes NULL or valid pointers.
            prefix: unsafe { input::bytes(prefix, "the prefix")? },
            max_age: input::duration("max_age_ms", max_age_ms)?,
            max_bytes: input::count("max_bytes", max_bytes)?,
            timeout: input::duration("timeout_ms", timeout_ms)?,
        })
    };
    // SAFETY: as above.
    unsafe {
        acquire("mirror", b, out, err, mirror, |mirror, _| {
            rk_mirror_handle(mirror)
        })
    }
}

/// Reads a value from memory. RK_NOT_FOUND: *out is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_mirror_get(
    m: *const rk_mirror_handle,
    key: rk_bytes,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let get = |mirror: &rk_mirror_handle| {
        let out = out.required()?;
        // SAFETY: as above.
        let key = unsafe { input::bytes(key, "the key")? };
        let Some(value) = mirror.0.open()?.get(&key)? else {
            return Ok(errors::NOT_FOUND);
        };
        out.give(rk_entry::of(Some(value), None));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { call(m, "the mirror", err, get) }
}

/// Lists the keys of a mirror in byte order. They are the values of *out.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_mirror_keys(
    m: *const rk_mirror_handle,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let keys = |mirror: &rk_mirror_handle| {
        out.required()?
            .give(rk_entry::of(mirror.0.open()?.keys()?, None));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { call(m, "the mirror", err, keys) }
}

/// *out gets the milliseconds since the mirror was last known to be complete.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_mirror_age(
    m: *const rk_mirror_handle,
    out: *mut i64,
    err: *mut rk_error,
) -> rk_status {
    let age = |mirror: &rk_mirror_handle| {
        if out.is_null() {
            return Err(Error::invalid(OUT_IS_NULL));
        }
        // SAFETY: not NULL, and writable as the caller guarantees.
        unsafe { out.write_unaligned(Output::of(mirror.0.open()?.age().into())?) };
        Ok(errors::OK)
    };
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe { call(m, "the mirror", err, age) }
}

/// Waits until the mirror has every write that was confirmed before this call. timeout_ms -1: the default.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_mirror_sync(
    m: *const rk_mirror_handle,
    timeout_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let sync = |mirror: &rk_mirror_handle| {
        wait(mirror.0.sync(input::duration("timeout_ms", timeout_ms)?))?;
        Ok(errors::OK)
    };
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe { call(m, "the mirror", err, sync) }
}

/// Ends a mirror: its functions return RK_CLOSED, also those that wait in other threads.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_mirror_close(m: *mut rk_mirror_handle) {
    // SAFETY: guaranteed by this function's caller.
    if let Some(mirror) = unsafe { m.as_ref() } {
        guard_or((), || mirror.0.close());
    }
}

/// Ends and frees a mirror.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_mirror_free(m: *mut rk_mirror_handle) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(m) }
}
