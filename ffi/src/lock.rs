//! Locks that all processes of a cluster share. They live in strong buckets.

use ringkeep_surface::{LockHandle, LockOptions, Operation, errors};

use crate::bucket::rk_bucket;
use crate::guard::{Out, free, guard};
use crate::input;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_status};

/// A lock that is renewed in the background until it is released, freed or lost.
pub struct rk_lock_handle(LockHandle);

/// Takes a lock in a strong bucket, which one holder has at a time. A process that is paused for longer
/// than ttl_ms loses its lock without noticing, so a lock alone cannot protect other systems. Its fence can:
/// see rk_lock_fence.
/// ttl_ms: how long the lock lives after its holder has died, at least 100; -1: 10 s. wait_ms: how long to
/// wait for another holder; 0: fail at once; -1: as long as the ttl. Then it fails with RK_CONDITION_FAILED.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_lock(
    b: *mut rk_bucket,
    key: rk_bytes,
    ttl_ms: i64,
    wait_ms: i64,
    out: *mut *mut rk_lock_handle,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let bucket = unsafe { input::handle(b, "the bucket")? };
        // SAFETY: as above.
        let key = unsafe { input::bytes(key, "the key")? };
        let options =
            LockOptions { ttl_ms: input::time("ttl_ms", ttl_ms)?, wait_ms: input::time("wait_ms", wait_ms)? };
        out.give(rk_lock_handle(bucket.run(Operation::Lock { key, options })?));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, || body().map_err(|error: ringkeep_surface::Error| error.during("lock"))) }
}

/// A number that is greater for every later holder, below 2^63. Pass it to the system that the lock protects,
/// and let that system refuse smaller fences than it has seen. 0 if l is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_lock_fence(l: *const rk_lock_handle) -> u64 {
    // SAFETY: guaranteed by this function's caller.
    unsafe { l.as_ref() }.map_or(0, |lock| lock.0.fence())
}

/// Checks that nobody else can have the lock at this moment. RK_CONDITION_FAILED: it is lost or was released;
/// stop the work that it protects.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_lock_check(l: *const rk_lock_handle, err: *mut rk_error) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let lock = unsafe { input::handle(l, "the lock")? };
        lock.0.check()?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Releases a lock to the next one that waits. No effect if it was released before. RK_CONDITION_FAILED: it
/// was lost before. After any other failure, the release is repeated in the background.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_lock_release(l: *mut rk_lock_handle, err: *mut rk_error) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let lock = unsafe { input::handle(l, "the lock")? };
        wait(lock.0.release())?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Frees a lock. If it is still held, it is released in the background.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_lock_free(l: *mut rk_lock_handle) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(l) }
}
