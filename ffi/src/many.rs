//! Operations on several keys, each with its own status.

use bytes::Bytes;
use ringkeep_surface::{Entry, Error, ErrorKind, Operation, Result, errors};

use crate::bucket::{rk_bucket, shown};
use crate::entry::rk_entry;
use crate::guard::{guard, renamed};
use crate::input;
use crate::types::{rk_bytes, rk_error, rk_opts, rk_status};

/// Maximum number of items per call. A larger count is a mistake, and no array is accessed.
const ITEMS_MAX: usize = 1 << 24;

fn check_count(n: usize) -> Result<()> {
    if n > ITEMS_MAX {
        Err(Error::invalid(format!(
            "{n} items exceed {ITEMS_MAX} in one call: split them into several"
        )))
    } else {
        Ok(())
    }
}

/// Collects the statuses of a call's items, in the caller's array if there is one.
struct Statuses {
    first: *mut rk_status,
    count: usize,
    failed: usize,
    /// The failed items that had no effect.
    refused: usize,
    example: Option<Error>,
}

impl Statuses {
    /// # Safety
    /// `first` is NULL or writable for `count` statuses.
    unsafe fn new(first: *mut rk_status, count: usize) -> Self {
        Self {
            first,
            count,
            failed: 0,
            refused: 0,
            example: None,
        }
    }

    fn set(&mut self, index: usize, status: rk_status) {
        if !self.first.is_null() && index < self.count {
            // SAFETY: writable for `count` statuses, as the caller of `new` guarantees.
            unsafe { self.first.add(index).write_unaligned(status) };
        }
    }

    fn fail(&mut self, index: usize, error: Error) {
        self.set(index, errors::status(error.kind()));
        self.failed += 1;
        if !error.maybe_applied() {
            self.refused += 1;
        }
        self.example.get_or_insert(error);
    }

    /// Returns the result of the whole call: `RK_PARTIAL` if any item failed.
    fn end(self) -> Result<rk_status> {
        let Some(example) = self.example else {
            return Ok(errors::OK);
        };
        let text = format!(
            "{} of {} items failed, the first with: {example}",
            self.failed, self.count
        );
        Err(Error::new(ErrorKind::Partial, text))
    }

    /// Sets the status of every item to the error of the whole call.
    fn fail_all(&mut self, error: Error) -> Error {
        let status = errors::status(error.kind());
        if check_count(self.count).is_ok() {
            for index in 0..self.count {
                self.set(index, status);
            }
        }
        error
    }
}

/// # Safety
/// `keys` is NULL or readable for `n` items, each valid as the header says.
unsafe fn list(keys: *const rk_bytes, n: usize, what: &str) -> Result<Vec<Bytes>> {
    // SAFETY: guaranteed by this function's caller.
    let keys = unsafe { input::array(keys, n, what)? };
    // SAFETY: guaranteed by this function's caller.
    keys.iter()
        .map(|key| unsafe { input::bytes(*key, what) })
        .collect()
}

/// Reads n keys (at most 2^24). out and each have room for n items. For each key, each gets RK_OK,
/// RK_NOT_FOUND, RK_CONFLICT or a failure, and out gets an entry as from rk_get. Returns RK_PARTIAL if some
/// keys failed. each may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_get_many(
    b: *mut rk_bucket,
    keys: *const rk_bytes,
    n: usize,
    o: *const rk_opts,
    out: *mut *mut rk_entry,
    each: *mut rk_status,
    err: *mut rk_error,
) -> rk_status {
    if !out.is_null() && check_count(n).is_ok() {
        for index in 0..n {
            // SAFETY: the caller's array has room for n entries. It is cleared before anything can fail.
            unsafe { out.add(index).write_unaligned(std::ptr::null_mut()) };
        }
    }
    // SAFETY: the caller passes NULL or valid pointers.
    let mut each = unsafe { Statuses::new(each, n) };
    let body = || {
        let run_all = || {
            check_count(n)?;
            if out.is_null() && n > 0 {
                return Err(Error::invalid(
                    "out is NULL: pass an array that receives the entries",
                ));
            }
            // SAFETY: as above.
            let bucket = unsafe { input::handle(b, "the bucket")? };
            // SAFETY: as above.
            let keys = unsafe { list(keys, n, "keys")? };
            let event_loop = false;
            // SAFETY: as above.
            let options = unsafe { input::read_options(o, event_loop)? };
            bucket.run::<Vec<Result<Entry>>>(Operation::ReadMany { keys, options })
        };
        let entries = run_all().map_err(|error| each.fail_all(error.during("get_many")))?;
        for (index, entry) in entries.iter().enumerate() {
            let outcome = match entry {
                Ok(entry) => shown(entry),
                Err(error) => Err(renamed("get")(error.clone())),
            };
            match outcome {
                Ok((status, entry)) => {
                    each.set(index, status);
                    if let Some(entry) = entry {
                        // SAFETY: the caller's array has room for n entries, and there are n results.
                        unsafe {
                            out.add(index)
                                .write_unaligned(Box::into_raw(Box::new(entry)))
                        };
                    }
                }
                Err(error) => each.fail(index, error),
            }
        }
        each.end()
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Stores n values (at most 2^24). each has room for n items and gets RK_OK or a failure for each key.
/// Returns RK_PARTIAL if some keys failed. each may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_put_many(
    b: *mut rk_bucket,
    keys: *const rk_bytes,
    values: *const rk_bytes,
    n: usize,
    o: *const rk_opts,
    each: *mut rk_status,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let mut each = unsafe { Statuses::new(each, n) };
    let body = || {
        let run_all = || {
            check_count(n)?;
            // SAFETY: as above.
            let bucket = unsafe { input::handle(b, "the bucket")? };
            // SAFETY: as above.
            let (keys, values) = unsafe { (list(keys, n, "keys")?, list(values, n, "values")?) };
            let event_loop = false;
            // SAFETY: as above.
            let options = unsafe { input::write_options(o, event_loop)? };
            bucket.run::<Vec<Result<()>>>(Operation::PutMany {
                keys,
                values,
                options,
            })
        };
        let receipts = run_all().map_err(|error: Error| each.fail_all(error.during("put_many")))?;
        for (index, receipt) in receipts.into_iter().enumerate() {
            match receipt {
                Ok(()) => each.set(index, errors::OK),
                Err(error) => each.fail(index, error),
            }
        }
        let maybe_applied = each.refused < each.count;
        each.end()
            .map_err(|error| error.maybe_applied_if(maybe_applied))
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}
