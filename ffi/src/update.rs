//! Operations that compute a new value from the present one: merges in eventual buckets, and updates and
//! cached values in strong buckets.

use std::ffi::c_void;

use bytes::Bytes;
use ringkeep_surface::{
    Entry, Error, ErrorKind, LockHandle, Operation, Receipt, Reply, Result, WriteOptions, errors,
};

use crate::bucket::rk_bucket;
use crate::entry::rk_entry;
use crate::guard::{Out, guard, renamed};
use crate::input;
use crate::memory::rk_free;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_opts, rk_status};

/// Computes the new value of a key, for rk_merge, rk_update and rk_get_or_set. now has the present siblings;
/// none if the key is absent. Set *value to memory from rk_alloc; the library frees it. Return RK_OK to store the
/// value and RK_NOT_FOUND to delete the key. Any other status ends the operation, which returns it.
pub type rk_change_fn = Option<
    unsafe extern "C" fn(
        user: *mut c_void,
        now: *const rk_entry,
        value: *mut rk_bytes,
    ) -> rk_status,
>;

/// Result of the caller's function.
enum Decision {
    Store(Bytes),
    Delete,
    Abort(rk_status),
}

/// Merges the siblings of a key in an eventual bucket: reads them, calls fn, and stores the result with their
/// context. *out gets the stored value and the new context; no sibling after a delete. out may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_merge(
    b: *mut rk_bucket,
    key: rk_bytes,
    r#fn: rk_change_fn,
    user: *mut c_void,
    o: *const rk_opts,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        // SAFETY: as above.
        let ChangeArguments {
            bucket,
            key,
            options,
        } = unsafe { change_arguments(b, key, r#fn, o)? };
        let limit = bucket.handle.time_limit(options.timeout)?;
        let read = bucket.run(Operation::ReadToMerge {
            key: key.clone(),
            options: options.clone(),
        });
        let entry: Entry = read.map_err(renamed("merge"))?;
        // SAFETY: the caller's function, called as the header says.
        let value = match unsafe { change(r#fn, user, &rk_entry::all(&entry))? } {
            Decision::Store(value) => Some(value),
            Decision::Delete => None,
            Decision::Abort(status) => return aborted(status),
        };
        let context = Some(entry.context().clone());
        let timeout = limit.left()?;
        let options = WriteOptions {
            context,
            timeout,
            ttl: options.ttl.or(entry.kept_ttl()),
            ..options
        };
        let written = match &value {
            Some(value) => bucket.run(Operation::Put {
                key,
                value: value.clone(),
                options,
            }),
            None => bucket.run(Operation::Delete { key, options }),
        };
        let receipt: Receipt = written.map_err(renamed("merge"))?;
        out.give(rk_entry::of(value, Some(receipt.context().clone())));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, || body().map_err(|error: Error| error.during("merge"))) }
}

/// Changes a value in a strong bucket atomically: reads it, calls fn, and stores the result. fn runs again if
/// another writer changes the key meanwhile. *out gets the new value without its version and expiry; no
/// sibling after a delete. out may be NULL. Options: timeout_ms, ttl_ms, retry. If a repeated call has taken
/// effect before, fn does not run, and *out gets the present value.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_update(
    b: *mut rk_bucket,
    key: rk_bytes,
    r#fn: rk_change_fn,
    user: *mut c_void,
    o: *const rk_opts,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        // SAFETY: as above.
        let ChangeArguments {
            bucket,
            key,
            options,
        } = unsafe { change_arguments(b, key, r#fn, o)? };
        input::check_atomic(&options)?;
        let transaction =
            bucket
                .handle
                .begin("update", options.timeout, options.retry.as_deref())?;
        // `retry` returns false if the earlier call has taken effect.
        if let Some(request) = options.retry
            && !wait(transaction.retry(request))?
        {
            out.give(rk_entry::of(wait(transaction.get(key))?, None));
            return Ok(errors::OK);
        }
        loop {
            let now = rk_entry::all(&wait(transaction.read(key.clone()))?);
            // SAFETY: the caller's function, called as the header says.
            let value = match unsafe { change(r#fn, user, &now)? } {
                Decision::Store(value) => Some(value),
                Decision::Delete => None,
                Decision::Abort(status) => return aborted(status),
            };
            match &value {
                Some(value) => transaction.put(key.clone(), value.clone(), options.ttl)?,
                None => transaction.delete(key.clone())?,
            }
            // `commit` returns false if another writer has changed the key. Then `fn` runs again.
            if wait(transaction.commit())? {
                out.give(rk_entry::of(value, None));
                return Ok(errors::OK);
            }
        }
    };
    // SAFETY: as above.
    unsafe {
        guard(err, || {
            body().map_err(|error: Error| error.during("update"))
        })
    }
}

/// Reads a value in a strong bucket. If there is none, one process calls its fn and stores the result, while the
/// others wait for it, for up to wait_ms; -1: 60 s. If fn returns another status than RK_OK, nothing is stored, and
/// the next one tries. Nothing is stored either if the key is written or deleted meanwhile.
/// *out gets the value. out may be NULL. Options of the write: ttl_ms, timeout_ms.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_get_or_set(
    b: *mut rk_bucket,
    key: rk_bytes,
    r#fn: rk_change_fn,
    user: *mut c_void,
    wait_ms: i64,
    o: *const rk_opts,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        // SAFETY: as above.
        let ChangeArguments {
            bucket,
            key,
            options,
        } = unsafe { change_arguments(b, key, r#fn, o)? };
        input::check_atomic(&options)?;
        if options.retry.is_some() {
            return Err(Error::invalid(
                "this operation needs no retry: unset it, and call again",
            ));
        }
        let get = Operation::GetOrLock {
            key,
            wait: input::duration("wait_ms", wait_ms)?,
        };
        let lock: LockHandle = match wait(bucket.handle.run(get))? {
            Reply::Value(value) => {
                out.give(rk_entry::of(value, None));
                return Ok(errors::OK);
            }
            lock => lock.try_into()?,
        };
        // SAFETY: the caller's function, called as the header says.
        let decision = unsafe { change(r#fn, user, &rk_entry::of(None, None)) };
        let status = decision.and_then(|decision| match decision {
            Decision::Store(value) => {
                wait(lock.fill(value.clone(), options))?;
                out.give(rk_entry::of(Some(value), None));
                Ok(errors::OK)
            }
            Decision::Delete => Ok(errors::NOT_FOUND),
            Decision::Abort(status) => aborted(status),
        });
        // After a failure, the release is repeated in the background.
        let _repeated = wait(lock.release());
        status
    };
    // SAFETY: as above.
    unsafe {
        guard(err, || {
            body().map_err(|error: Error| error.during("get_or_set"))
        })
    }
}

struct ChangeArguments<'a> {
    bucket: &'a rk_bucket,
    key: Bytes,
    options: WriteOptions,
}

/// Checks the arguments of an operation that calls `fn`.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
unsafe fn change_arguments<'a>(
    b: *mut rk_bucket,
    key: rk_bytes,
    r#fn: rk_change_fn,
    o: *const rk_opts,
) -> Result<ChangeArguments<'a>> {
    // SAFETY: guaranteed by this function's caller.
    let bucket = unsafe { input::handle(b, "the bucket")? };
    // SAFETY: as above.
    let key = unsafe { input::bytes(key, "the key")? };
    // SAFETY: as above.
    let options = unsafe { input::unconditional_options(o, false)? };
    if r#fn.is_none() {
        return Err(Error::invalid(
            "fn is NULL: pass a function that computes the value",
        ));
    }
    if options.context.is_some() {
        return Err(Error::invalid(
            "this operation reads the key itself: unset the context",
        ));
    }
    Ok(ChangeArguments {
        bucket,
        key,
        options,
    })
}

/// # Safety
/// `fn` may be called with `user`.
unsafe fn change(r#fn: rk_change_fn, user: *mut c_void, now: &rk_entry) -> Result<Decision> {
    let Some(function) = r#fn else {
        return Ok(Decision::Abort(errors::INTERNAL));
    };
    let mut value = rk_bytes {
        data: std::ptr::null(),
        len: 0,
    };
    // SAFETY: the caller's function. `now` and `value` live until it returns.
    let status = unsafe { function(user, std::ptr::from_ref(now), &raw mut value) };
    // SAFETY: the function returns readable bytes, as the header requires.
    let given = unsafe { input::bytes(value, "the new value") };
    // SAFETY: the pointer came from rk_alloc or is NULL.
    unsafe { rk_free(value.data.cast_mut()) };
    match status {
        errors::OK => given.map(Decision::Store),
        errors::NOT_FOUND => Ok(Decision::Delete),
        other => Ok(Decision::Abort(other)),
    }
}

/// Converts the status with which the caller's function ended the operation: failures become errors, other
/// outcomes are returned unchanged.
fn aborted(status: rk_status) -> Result<rk_status> {
    if status >= 0 {
        return Ok(status);
    }
    let (kind, name) = match errors::kind(status) {
        Some(kind) => (kind, errors::name(status).to_string_lossy()),
        None => (ErrorKind::Canceled, status.to_string().into()),
    };
    Err(Error::new(kind, format!("the function returned {name}")))
}
