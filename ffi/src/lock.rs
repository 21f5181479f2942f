//! Locks that all processes of a cluster share. They live in strong buckets.

use std::ffi::c_void;

use ringkeep_surface::{LockHandle, LockOptions, Operation, Result, errors};

use crate::asynchronous::{acquire_async, rk_done, rk_op, rk_queue};
use crate::bucket::{acquire, rk_bucket};
use crate::guard::{call, free};
use crate::input;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_status};

/// A lock that is renewed in the background until it is released, freed or lost.
pub struct rk_lock_handle(LockHandle);

/// Takes a lock in a strong bucket, which one holder has at a time, in the order of arrival. A process that is
/// paused for longer than ttl_ms loses its lock without noticing, so a lock alone cannot protect other systems.
/// Its fence can: see rk_lock_fence.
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
    unsafe { rk_semaphore(b, key, 1, ttl_ms, wait_ms, out, err) }
}

/// Like rk_lock, but up to permits holders have the lock at once: 1 to 1,024.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_semaphore(
    b: *mut rk_bucket,
    key: rk_bytes,
    permits: u32,
    ttl_ms: i64,
    wait_ms: i64,
    out: *mut *mut rk_lock_handle,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        let lock = || lock_operation(key, permits, ttl_ms, wait_ms);
        acquire("lock", b, out, err, lock, |lock, _| rk_lock_handle(lock))
    }
}

/// Like rk_semaphore, but returns at once, and can be canceled: see rk_get_async. With 1 permit, it takes a lock.
/// *out is written just before the callback runs, so out must stay valid until then.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_semaphore_async(
    b: *mut rk_bucket,
    key: rk_bytes,
    permits: u32,
    ttl_ms: i64,
    wait_ms: i64,
    out: *mut *mut rk_lock_handle,
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        let lock = || lock_operation(key, permits, ttl_ms, wait_ms);
        acquire_async(b, (out, rk_lock_handle), q, cb, user, op, lock)
    }
}

unsafe fn lock_operation(
    key: rk_bytes,
    permits: u32,
    ttl_ms: i64,
    wait_ms: i64,
) -> Result<Operation> {
    let ttl_ms = input::time("ttl_ms", ttl_ms)?;
    let wait_ms = input::time("wait_ms", wait_ms)?;
    let options = LockOptions {
        ttl_ms,
        wait_ms,
        permits: Some(permits.into()),
    };
    Ok(Operation::Lock {
        // SAFETY: the caller passes NULL or valid pointers.
        key: unsafe { input::bytes(key, "the key")? },
        options,
    })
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
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        call(l, "the lock", err, |lock| {
            lock.0.check().map(|()| errors::OK)
        })
    }
}

/// Releases a lock to the next one that waits. No effect if it was released before. RK_CONDITION_FAILED: it
/// was lost before. After any other failure, the release is repeated in the background.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_lock_release(l: *mut rk_lock_handle, err: *mut rk_error) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        call(l, "the lock", err, |lock| {
            wait(lock.0.release()).map(|()| errors::OK)
        })
    }
}

/// Frees a lock. If it is still held, it is released in the background.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_lock_free(l: *mut rk_lock_handle) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(l) }
}
