//! Scans of ranges of keys.

use bytes::Bytes;
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{ScanHandle, ScanItem, errors};

use crate::bucket::{rk_bucket, shown};
use crate::entry::{borrowed, rk_entry};
use crate::guard::{Out, free, guard};
use crate::input;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_opts, rk_range, rk_status};

/// A running scan.
pub struct rk_iter {
    scan: ScanHandle,
    // The item of the last step. The caller borrows it until the next step.
    current: Mutex<Option<Box<LentItem>>>,
}

struct LentItem {
    key: Bytes,
    entry: rk_entry,
}

/// Starts a scan in key order. It streams the entries and is not a snapshot. range NULL: all keys.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_scan(
    b: *mut rk_bucket,
    range: *const rk_range,
    o: *const rk_opts,
    out: *mut *mut rk_iter,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let bucket = unsafe { input::handle(b, "the bucket")? };
        let event_loop = false;
        // SAFETY: as above.
        let options = unsafe { input::scan_options(range, o, event_loop) }
            .map_err(|error| error.during("scan"))?;
        // Report a closed or inherited store here, not at the first step.
        bucket.store.check()?;
        out.give(rk_iter {
            scan: bucket.handle.scan(options),
            current: Mutex::new(None),
        });
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Returns the next key with the value that the resolver picks. RK_CONFLICT: e has all siblings, and the scan
/// can continue. RK_END: no more keys. key and e are borrowed until the next step and may be NULL. Use from
/// one thread at a time.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_iter_next(
    it: *mut rk_iter,
    key: *mut rk_bytes,
    e: *mut *const rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        write_out(
            key,
            e,
            rk_bytes {
                data: std::ptr::null(),
                len: 0,
            },
            std::ptr::null(),
        )
    };
    let body = || {
        // SAFETY: as above.
        let iter = unsafe { input::handle(it, "the iterator")? };
        let Some(ScanItem {
            key: found, entry, ..
        }) = step(&iter.scan)?
        else {
            *iter.current.lock() = None;
            return Ok(errors::END);
        };
        let (status, made) = shown(&entry)?;
        let item = Box::new(LentItem {
            key: found,
            entry: made.unwrap_or_else(|| rk_entry::all(&entry)),
        });
        // SAFETY: as above. `current` keeps the borrowed item until the next step.
        unsafe { write_out(key, e, borrowed(&item.key), &raw const item.entry) };
        *iter.current.lock() = Some(item);
        Ok(if status == errors::NOT_FOUND {
            errors::OK
        } else {
            status
        })
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

fn step(scan: &ScanHandle) -> ringkeep_surface::Result<Option<ScanItem>> {
    match scan.buffered() {
        Some(item) => Ok(Some(item)),
        None => wait(scan.next()),
    }
}

/// # Safety
/// `key` and `e` are NULL or writable.
unsafe fn write_out(
    key: *mut rk_bytes,
    e: *mut *const rk_entry,
    bytes: rk_bytes,
    entry: *const rk_entry,
) {
    if !key.is_null() {
        // SAFETY: not NULL, and writable as the caller guarantees.
        unsafe { key.write_unaligned(bytes) };
    }
    if !e.is_null() {
        // SAFETY: as above.
        unsafe { e.write_unaligned(entry) };
    }
}

/// Frees a scan.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_iter_free(it: *mut rk_iter) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(it) }
}
