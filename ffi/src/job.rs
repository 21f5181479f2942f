//! Long operations (jobs).

use std::ffi::{CString, c_char};

use ringkeep_surface::{Error, JobHandle, errors};

use crate::guard::{Out, free, guard, guard_or};
use crate::input;
use crate::store::{limit, rk_store, wait};
use crate::types::{rk_error, rk_status};

/// A long operation. It continues without its handle.
pub struct rk_job {
    handle: JobHandle,
    id: CString,
}

/// Starts a long operation; command and json as for rk_admin. Only a node accepts backup. Commands:
/// - repair {"bucket": "carts"}: compares and repairs the replicas of an eventual bucket; json NULL: of all.
/// - drop_bucket {"name": "carts"}: deletes a bucket and its data.
/// - leave {"node_id": "..."}: the member hands over its data and leaves the cluster; json NULL: this node.
/// - remove {"node_id": "...", "force": false}: removes a dead member permanently.
/// - backup {"path": "..."}: copies this node's data to a new directory on its machine.
/// - backup_file {"path": "..."}: reads the whole cluster into one file. Runs in this process.
/// - restore_file {"path": "...", "merge": false}: loads such a file; without merge, only into an empty cluster.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_job_start(
    s: *mut rk_store,
    command: *const c_char,
    json: *const c_char,
    out: *mut *mut rk_job,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let store = unsafe { input::handle(s, "the store")? };
        // SAFETY: as above.
        let command = unsafe { input::text(command, "the command")? };
        let command = command
            .ok_or_else(|| Error::invalid("the command is NULL: pass one that ringkeep.h lists"))?;
        // SAFETY: as above.
        let json = unsafe { input::text(json, "the arguments")? };
        let handle = wait(store.handle.start_job(command, json.unwrap_or_default()))?;
        let id = CString::new(handle.id()?).unwrap_or_default();
        out.give(rk_job { handle, id });
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// The job's id; "" if job is NULL. Borrowed until the job is freed. Any store of the cluster can query the
/// job with rk_admin's command job, {"job": id}.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_job_id(job: *const rk_job) -> *const c_char {
    // SAFETY: guaranteed by this function's caller.
    unsafe { job.as_ref() }.map_or(c"".as_ptr(), |job| job.id.as_ptr())
}

/// Progress from 0 to 1. It is 1 only when the job is done. 0 if job is NULL, and in a forked child.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_job_progress(job: *const rk_job) -> f64 {
    // SAFETY: guaranteed by this function's caller.
    let job = unsafe { job.as_ref() };
    guard_or(0.0, || {
        job.and_then(|job| job.handle.progress().ok())
            .unwrap_or_default()
    })
}

/// Waits until the job has ended and returns its result; RK_CANCELED if it was canceled. timeout_ms -1: no
/// limit. RK_TIMEOUT: the job is still running.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_job_wait(
    job: *mut rk_job,
    timeout_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let job = unsafe { input::handle(job, "the job")? };
        wait(job.handle.wait(limit(timeout_ms)?))?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Requests cancellation. Completed work is not undone. No effect if the job has ended.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_job_cancel(job: *mut rk_job, err: *mut rk_error) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let job = unsafe { input::handle(job, "the job")? };
        wait(job.handle.cancel())?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Frees the handle of a job. The job continues.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_job_free(job: *mut rk_job) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(job) }
}
