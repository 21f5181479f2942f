//! Long operations (tasks).

use std::ffi::{CString, c_char};

use ringkeep_surface::{Error, TaskHandle, errors};

use crate::guard::{Out, free, guard, guard_or};
use crate::input;
use crate::store::{limit, rk_store, wait};
use crate::types::{rk_error, rk_status};

/// A long operation. It continues without its handle.
pub struct rk_task {
    handle: TaskHandle,
    id: CString,
}

/// Starts a long operation; command and json as for rk_admin. Commands:
/// - repair {"bucket": "carts"}: compares and repairs the replicas of an eventual bucket; json NULL: of all.
/// - drop_bucket {"name": "carts"}: deletes a bucket and its data.
/// - leave {"node_id": "..."}: the member hands over its data and leaves the cluster; json NULL: this node.
/// - remove {"node_id": "...", "force": false}: removes a dead member permanently.
/// - backup {"target": "..."}: reads the whole cluster into a new directory or URL. Runs in this process.
/// - restore {"source": "..."}: loads a backup or an archive. Further fields: at_ms, bucket, prefix, into, replace,
///   dry_run and secret.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_task_start(
    s: *mut rk_store,
    command: *const c_char,
    json: *const c_char,
    out: *mut *mut rk_task,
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
        let handle = wait(store.handle.start_task(command, json.unwrap_or_default()))?;
        let id = CString::new(handle.id()?).unwrap_or_default();
        out.give(rk_task { handle, id });
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// The task's id; "" if task is NULL. Borrowed until the task is freed. Any store of the cluster can query the
/// task with rk_admin's command task, {"task": id}.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_task_id(task: *const rk_task) -> *const c_char {
    // SAFETY: guaranteed by this function's caller.
    unsafe { task.as_ref() }.map_or(c"".as_ptr(), |task| task.id.as_ptr())
}

/// Progress from 0 to 1. It is 1 only when the task is done. 0 if task is NULL, and in a forked child.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_task_progress(task: *const rk_task) -> f64 {
    // SAFETY: guaranteed by this function's caller.
    let task = unsafe { task.as_ref() };
    guard_or(0.0, || {
        task.and_then(|task| task.handle.progress().ok())
            .unwrap_or_default()
    })
}

/// Waits until the task has ended and returns its result; RK_CANCELED if it was canceled. timeout_ms -1: no
/// limit. RK_TIMEOUT: the task is still running.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_task_wait(
    task: *mut rk_task,
    timeout_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let task = unsafe { input::handle(task, "the task")? };
        wait(task.handle.wait(limit(timeout_ms)?))?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Requests cancellation. Completed work is not undone. No effect if the task has ended.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_task_cancel(task: *mut rk_task, err: *mut rk_error) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let task = unsafe { input::handle(task, "the task")? };
        wait(task.handle.cancel())?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}

/// Frees the handle of a task. The task continues.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_task_free(task: *mut rk_task) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(task) }
}
