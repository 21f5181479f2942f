//! Admin commands with JSON arguments and answers.

use std::ffi::c_char;

use bytes::Bytes;
use ringkeep_surface::{Error, errors};

use crate::entry::rk_entry;
use crate::guard::{Out, guard};
use crate::input;
use crate::store::{rk_store, wait};
use crate::types::{rk_error, rk_status};

/// Runs an admin command. For long operations, use rk_task_start. json: the arguments, or NULL. *out gets an
/// entry with the answer as one JSON value; out may be NULL. Commands:
/// - status, ring, buckets, metrics: take no arguments.
/// - create_bucket {"name": "carts", ...}: takes the settings of a bucket, which docs/API.md lists. Times are
///   in milliseconds, such as "ttl_ms": 60000.
/// - alter_bucket {"name": "carts", ...}: changes the given settings.
/// - alter_member {"node_id": id, "capacity": 2.0, "location": "eu/zone"}: changes the capacity, the location
///   or both.
/// - recover: rebuilds the voters after a majority of them is lost permanently. Runs on this node, or on the
///   first node that a client reaches.
/// - finish_upgrade: uses the formats of the new release now. It can then no longer be rolled back.
/// - wait_archived {"timeout_ms": t, "since_ms": s}: waits until the archive has all writes that were acknowledged
///   before, by default at most a minute. Fails with RK_INVALID_ARGUMENT if the cluster has no archive. Fails with
///   RK_CORRUPTION, for good, if a recovery may have lost a write of this store since the Unix time s, by default 0.
/// - explain {"bucket": "carts", "key": "text"} or {"key_hex": "00ff"}: returns partition, replicas (id,
///   number, role, state, reachable, error, counts, recovering, record, hints_pending) and reads: the results of
///   reads with r = 1, 2, ...
/// - events {"after": n, "max": m, "timeout_ms": t}: returns the events after number n; waits at most 10 s
///   for the first. Without after, it returns only the number of the last event. The answer is {"events",
///   "last", "missed", "source", "time_ms"}. To continue, pass last as after, source as source and time_ms as
///   since_ms. Another member can then continue the stream.
/// - task {"task": id}, cancel_task {"task": id}: return the state of a task: {"task", "kind", "progress",
///   "detail", "state": "running" | "done" | "failed", "error"}. All commands that change something do.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_admin(
    s: *mut rk_store,
    command: *const c_char,
    json: *const c_char,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        // SAFETY: as above.
        let store = unsafe { input::handle(s, "the store")? };
        // SAFETY: as above.
        let command = unsafe { input::text(command, "the command")? };
        let command = command
            .ok_or_else(|| Error::invalid("the command is NULL: pass one that ringkeep.h lists"))?;
        // SAFETY: as above.
        let json = unsafe { input::text(json, "the arguments")? };
        let answer = wait(store.handle.admin(command, json.unwrap_or_default()))?;
        out.give(rk_entry::of(Some(Bytes::from(answer)), None));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, body) }
}
