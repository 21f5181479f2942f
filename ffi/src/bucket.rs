//! Buckets and the way of an operation from the arguments of C to its result.

use std::ffi::c_char;

use ringkeep_surface::{BucketHandle, Entry, Error, Operation, Reply, Result, StoreHandle, errors};

use crate::entry::{rk_entry, rk_receipt};
use crate::guard::{OUT_IS_NULL, Out, call, free, guard, renamed};
use crate::input;
use crate::store::{rk_store, wait};
use crate::types::{rk_bytes, rk_error, rk_opts, rk_status};

/// A named keyspace of a store.
pub struct rk_bucket {
    pub(crate) handle: BucketHandle,
    pub(crate) store: StoreHandle,
}

/// Opens a bucket; name NULL: the default bucket. Whether it exists is checked by each operation.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_bucket_open(
    s: *mut rk_store,
    name: *const c_char,
    out: *mut *mut rk_bucket,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let store = unsafe { input::handle(s, "the store")? };
        // SAFETY: as above.
        let name = unsafe { input::text(name, "the bucket's name")? };
        out.give(rk_bucket {
            handle: store.handle.bucket(name)?,
            store: store.handle.clone(),
        });
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Frees a bucket handle.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_bucket_free(b: *mut rk_bucket) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(b) }
}

/// Converts an entry to the result of a `get`: a status, and an entry unless the key is absent.
pub(crate) fn shown(entry: &Entry) -> Result<(rk_status, Option<rk_entry>)> {
    match rk_entry::resolved(entry) {
        Ok(resolved) if resolved.is_empty() => Ok((errors::NOT_FOUND, None)),
        Ok(resolved) => Ok((errors::OK, Some(resolved))),
        Err(error) if errors::status(error.kind()) == errors::CONFLICT => {
            Ok((errors::CONFLICT, Some(rk_entry::all(entry))))
        }
        Err(error) => Err(error),
    }
}

/// Reads the value that the resolver picks. RK_NOT_FOUND: *out is NULL. RK_CONFLICT: *out has all siblings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_get(
    b: *mut rk_bucket,
    key: rk_bytes,
    o: *const rk_opts,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let arguments = || unsafe {
            Ok((
                input::handle(b, "the bucket")?,
                get_operation(key, o, false)?,
            ))
        };
        let entry = arguments()
            .and_then(|(bucket, get)| bucket.run(get))
            .map_err(renamed("get"))?;
        let (status, entry) = shown(&entry)?;
        if let Some(entry) = entry {
            out.give(entry);
        }
        Ok(status)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// A get in C is a read, because its entry has the context and the version too. `event_loop` is true for
/// asynchronous calls.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
pub(crate) unsafe fn get_operation(
    key: rk_bytes,
    o: *const rk_opts,
    event_loop: bool,
) -> Result<Operation> {
    // SAFETY: guaranteed by this function's caller.
    Ok(unsafe {
        Operation::Read {
            key: input::bytes(key, "the key")?,
            options: input::read_options(o, event_loop)?,
        }
    })
}

impl rk_bucket {
    /// Waits for an operation, and returns the content of its reply.
    pub(crate) fn run<T: TryFrom<Reply, Error = Error>>(&self, operation: Operation) -> Result<T> {
        wait(self.handle.run(operation))?.try_into()
    }
}

/// The type behind the pointer `out` of an operation.
pub(crate) trait Output: Sized {
    /// The value after a failure.
    const NONE: Self;

    fn of(reply: Reply) -> Result<Self>;
}

/// Returns the fields of a record.
pub(crate) fn fields<const N: usize>(record: Reply) -> Result<[Reply; N]> {
    let (_, fields): (&str, Vec<Reply>) = record.try_into()?;
    fields.try_into().map_err(|_| Reply::unexpected())
}

impl Output for () {
    const NONE: Self = ();

    fn of(reply: Reply) -> Result<Self> {
        reply.try_into()
    }
}

/// A number, or a time in milliseconds.
impl Output for i64 {
    const NONE: Self = 0;

    fn of(reply: Reply) -> Result<Self> {
        match reply {
            Reply::Duration(time) => Ok(time
                .as_nanos()
                .div_ceil(1_000_000)
                .try_into()
                .unwrap_or(Self::MAX)),
            reply => reply.try_into(),
        }
    }
}

impl Output for u64 {
    const NONE: Self = 0;

    fn of(reply: Reply) -> Result<Self> {
        reply.try_into()
    }
}

impl Output for i32 {
    const NONE: Self = 0;

    fn of(reply: Reply) -> Result<Self> {
        bool::try_from(reply).map(Self::from)
    }
}

impl Output for *mut rk_entry {
    const NONE: Self = std::ptr::null_mut();

    fn of(reply: Reply) -> Result<Self> {
        Ok(Box::into_raw(Box::new(rk_entry::from_reply(reply)?)))
    }
}

impl Output for *mut rk_receipt {
    const NONE: Self = std::ptr::null_mut();

    fn of(reply: Reply) -> Result<Self> {
        Ok(Box::into_raw(Box::new(rk_receipt::new(&reply.try_into()?))))
    }
}

/// Runs an operation whose result is a handle, and gives `object` of it to the caller. `RK_NOT_FOUND` if the
/// operation replies with nothing.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
pub(crate) unsafe fn acquire<H: TryFrom<Reply, Error = Error>, T>(
    name: &'static str,
    b: *mut rk_bucket,
    out: *mut *mut T,
    err: *mut rk_error,
    operation: impl FnOnce() -> Result<Operation>,
    object: fn(H, &rk_bucket) -> T,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    let out = unsafe { Out::clear(out) };
    let body = |bucket: &rk_bucket| {
        let out = out.required()?;
        hand_over(wait(bucket.handle.run(operation()?))?, out, |handle| {
            object(handle, bucket)
        })
    };
    // SAFETY: guaranteed by this function's caller.
    unsafe {
        call(b, "the bucket", err, |bucket| {
            body(bucket).map_err(|error: Error| error.during(name))
        })
    }
}

/// Gives the handle in a reply to the caller, if there is one.
pub(crate) fn hand_over<H: TryFrom<Reply, Error = Error>, T>(
    reply: Reply,
    out: Out<T>,
    object: impl FnOnce(H) -> T,
) -> Result<rk_status> {
    if let Reply::Nothing(()) = reply {
        return Ok(errors::NOT_FOUND);
    }
    out.give(object(reply.try_into()?));
    Ok(errors::OK)
}

/// Runs an operation that changes nothing, so that its caller must take the result.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
pub(crate) unsafe fn read<T: Output>(
    name: &'static str,
    b: *mut rk_bucket,
    out: *mut T,
    err: *mut rk_error,
    operation: impl FnOnce() -> Result<Operation>,
) -> rk_status {
    let checked = || {
        if out.is_null() {
            Err(Error::invalid(OUT_IS_NULL))
        } else {
            operation()
        }
    };
    // SAFETY: guaranteed by this function's caller.
    unsafe { write(name, b, out, err, checked) }
}

/// Runs an operation, and writes its result to `out` unless that is NULL.
///
/// # Safety
/// Pointers are NULL or valid, as the header requires.
pub(crate) unsafe fn write<T: Output>(
    name: &'static str,
    b: *mut rk_bucket,
    out: *mut T,
    err: *mut rk_error,
    operation: impl FnOnce() -> Result<Operation>,
) -> rk_status {
    if !out.is_null() {
        // SAFETY: not NULL, and writable as the caller guarantees.
        unsafe { out.write_unaligned(T::NONE) };
    }
    let body = || {
        // SAFETY: guaranteed by this function's caller.
        let bucket = unsafe { input::handle(b, "the bucket")? };
        let reply = wait(bucket.handle.run(operation()?))?;
        if !out.is_null() {
            // SAFETY: not NULL, and writable as the caller guarantees.
            unsafe { out.write_unaligned(T::of(reply)?) };
        }
        Ok(errors::OK)
    };
    // SAFETY: guaranteed by this function's caller.
    unsafe { guard(err, || body().map_err(|error: Error| error.during(name))) }
}
