//! Queues of jobs in strong buckets. A queue is a name in its bucket; only a claimed job has a handle.

use std::ffi::c_void;

use bytes::Bytes;
use ringkeep_surface::{ClaimHandle, Error, JobEnd, Operation, Reply, Result, errors};

use crate::asynchronous::{Completed, acquire_async, rk_done, rk_op, rk_queue, start};
use crate::bucket::{Output, acquire, fields, read, rk_bucket, write};
use crate::entry::{EMPTY, borrowed, rk_entry};
use crate::guard::{call, free};
use crate::input;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_opts, rk_status};

const QUEUE: &str = "the name of the queue";

/// A claimed job. Its claim is renewed in the background until it is done, released, freed or lost.
pub struct rk_claim_handle(ClaimHandle);

/// The result of rk_count_jobs.
#[repr(C)]
pub struct rk_job_counts {
    /// Jobs that are ready or delayed.
    pub waiting: u64,
    /// Jobs that a worker holds.
    pub claimed: u64,
    /// Jobs that have used up their attempts.
    pub dead: u64,
    /// How long the oldest ready job has waited.
    pub age_ms: i64,
}

impl Output for rk_job_counts {
    const NONE: Self = Self {
        waiting: 0,
        claimed: 0,
        dead: 0,
        age_ms: 0,
    };

    fn of(reply: Reply) -> Result<Self> {
        let [waiting, claimed, dead, age] = fields(reply)?;
        let waiting = waiting.try_into()?;
        let claimed = claimed.try_into()?;
        let dead = dead.try_into()?;
        Ok(Self {
            waiting,
            claimed,
            dead,
            age_ms: Output::of(age)?,
        })
    }
}

/// Receives a dead job, whose bytes are borrowed until it returns. Return RK_OK to get the next one.
pub type rk_dead_fn = Option<
    unsafe extern "C" fn(
        user: *mut c_void,
        id: rk_bytes,
        value: rk_bytes,
        attempts: u64,
        error: rk_bytes,
    ) -> rk_status,
>;

/// Adds a job to a queue in a strong bucket. A queue delivers each job at least once, and the oldest first. Its
/// name is apart from the keys. The job can be claimed after delay_ms. The value of *out is its id. out may be
/// NULL. Options: timeout_ms, retry.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_push(
    b: *mut rk_bucket,
    queue: rk_bytes,
    value: rk_bytes,
    delay_ms: i64,
    o: *const rk_opts,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        write("push", b, out, err, || {
            push_operation(queue, value, delay_ms, o, false)
        })
    }
}

/// Like rk_push, but returns at once: see rk_get_async.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_push_async(
    b: *mut rk_bucket,
    queue: rk_bytes,
    value: rk_bytes,
    delay_ms: i64,
    o: *const rk_opts,
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        start(
            b,
            q,
            cb,
            user,
            op,
            || push_operation(queue, value, delay_ms, o, true),
            Completed::of,
        )
    }
}

unsafe fn push_operation(
    queue: rk_bytes,
    value: rk_bytes,
    delay_ms: i64,
    o: *const rk_opts,
    event_loop: bool,
) -> Result<Operation> {
    // SAFETY: the caller passes NULL or valid pointers.
    Ok(unsafe {
        Operation::Push {
            queue: input::bytes(queue, QUEUE)?,
            value: input::bytes(value, "the value")?,
            delay: input::duration("delay_ms", delay_ms)?,
            traceparent: None,
            options: input::unconditional_options(o, event_loop)?,
        }
    })
}

/// Claims the oldest job of a queue. RK_NOT_FOUND: there is none after wait_ms; *out is NULL. ttl_ms: how long
/// the job stays claimed after this process has died; -1: 30 s. max_attempts: after this many attempts the job is
/// dead; -1: 5. backoff_ms: the pause after its first failure, which grows fourfold; -1: 4 s. The wait outlasts outages,
/// and ends with RK_CLOSED when another thread closes the store. rk_close waits for the claims that have not ended.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim(
    b: *mut rk_bucket,
    queue: rk_bytes,
    ttl_ms: i64,
    wait_ms: i64,
    max_attempts: i64,
    backoff_ms: i64,
    out: *mut *mut rk_claim_handle,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        let claim = || claim_operation(queue, ttl_ms, wait_ms, max_attempts, backoff_ms);
        acquire("claim", b, out, err, claim, |claim, _| {
            rk_claim_handle(claim)
        })
    }
}

/// Like rk_claim, but returns at once, and can be canceled: see rk_get_async. *out is written just before the
/// callback runs, so out must stay valid until then.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_async(
    b: *mut rk_bucket,
    queue: rk_bytes,
    ttl_ms: i64,
    wait_ms: i64,
    max_attempts: i64,
    backoff_ms: i64,
    out: *mut *mut rk_claim_handle,
    q: *mut rk_queue,
    cb: rk_done,
    user: *mut c_void,
    op: *mut *mut rk_op,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        let claim = || claim_operation(queue, ttl_ms, wait_ms, max_attempts, backoff_ms);
        acquire_async(b, (out, rk_claim_handle), q, cb, user, op, claim)
    }
}

unsafe fn claim_operation(
    queue: rk_bytes,
    ttl_ms: i64,
    wait_ms: i64,
    max_attempts: i64,
    backoff_ms: i64,
) -> Result<Operation> {
    Ok(Operation::Claim {
        // SAFETY: the caller passes NULL or valid pointers.
        queue: unsafe { input::bytes(queue, QUEUE)? },
        ttl: input::duration("ttl_ms", ttl_ms)?,
        wait: input::duration("wait_ms", wait_ms)?,
        max_attempts: input::count("max_attempts", max_attempts)?,
        backoff: input::duration("backoff_ms", backoff_ms)?,
    })
}

/// The id of a claimed job. Empty if c is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_id(c: *const rk_claim_handle) -> rk_bytes {
    // SAFETY: guaranteed by this function's caller.
    unsafe { c.as_ref() }.map_or(EMPTY, |claim| borrowed(claim.0.id().as_bytes()))
}

/// The value of a claimed job. Empty if c is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_value(c: *const rk_claim_handle) -> rk_bytes {
    // SAFETY: guaranteed by this function's caller. The claim shares these bytes, and keeps them.
    unsafe { c.as_ref() }.map_or(EMPTY, |claim| borrowed(&claim.0.value()))
}

/// How often the job was claimed, including this time. 0 if c is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_attempts(c: *const rk_claim_handle) -> u64 {
    // SAFETY: guaranteed by this function's caller.
    unsafe { c.as_ref() }.map_or(0, |claim| claim.0.attempts().into())
}

/// The error with which the job has last failed. Empty if there is none, or if c is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_error(c: *const rk_claim_handle) -> rk_bytes {
    // SAFETY: guaranteed by this function's caller.
    let error = unsafe { c.as_ref() }.and_then(|claim| claim.0.error());
    error.map_or(EMPTY, |error| borrowed(error.as_bytes()))
}

/// Checks that this process still holds the job. RK_CONDITION_FAILED: the claim is lost or has ended.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_check(
    c: *const rk_claim_handle,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        call(c, "the claim", err, |claim| {
            claim.0.check().map(|()| errors::OK)
        })
    }
}

/// Removes the job from its queue. RK_CONDITION_FAILED: the claim was lost. RK_INVALID_ARGUMENT: the job has
/// ended before.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_done(c: *mut rk_claim_handle, err: *mut rk_error) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        call(c, "the claim", err, |claim| {
            wait(claim.0.end(JobEnd::Done)).map(|()| errors::OK)
        })
    }
}

/// Gives the job back, to be claimed again after its backoff. After its last attempt, it is dead. It keeps the first
/// 1,000 bytes of error, which is UTF-8.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_fail(
    c: *mut rk_claim_handle,
    error: rk_bytes,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        call(c, "the claim", err, |claim| {
            let error = String::from_utf8_lossy(&input::bytes(error, "the error")?).into_owned();
            wait(claim.0.end(JobEnd::Fail(error))).map(|()| errors::OK)
        })
    }
}

/// Gives the job back, to be claimed again after delay_ms. After its last attempt, it is dead.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_release(
    c: *mut rk_claim_handle,
    delay_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let release = |claim: &rk_claim_handle| {
        let delay = input::duration("delay_ms", delay_ms)?.unwrap_or_default();
        wait(claim.0.end(JobEnd::Release(delay)))?;
        Ok(errors::OK)
    };
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe { call(c, "the claim", err, release) }
}

/// Frees a claim. If the job is still held, that counts as its failure.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_claim_free(c: *mut rk_claim_handle) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(c) }
}

/// Counts the jobs of a queue.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_count_jobs(
    b: *mut rk_bucket,
    queue: rk_bytes,
    out: *mut rk_job_counts,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        read("stats", b, out, err, || {
            Ok(Operation::QueueStats {
                queue: input::bytes(queue, QUEUE)?,
            })
        })
    }
}

/// Calls fn for each dead job of a queue, until it returns another status than RK_OK.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_dead_jobs(
    b: *mut rk_bucket,
    queue: rk_bytes,
    r#fn: rk_dead_fn,
    user: *mut c_void,
    err: *mut rk_error,
) -> rk_status {
    let list = |bucket: &rk_bucket| {
        let function = r#fn
            .ok_or_else(|| Error::invalid("fn is NULL: pass a function that receives the jobs"))?;
        // SAFETY: the caller passes NULL or valid pointers.
        let queue = unsafe { input::bytes(queue, QUEUE)? };
        let mut after = None;
        loop {
            let page: Vec<Reply> = bucket.run(Operation::DeadJobs {
                queue: queue.clone(),
                after: after.take(),
            })?;
            for job in page {
                let [id, value, attempts, error] = fields(job)?;
                let error: String = error.try_into()?;
                let error = borrowed(error.as_bytes());
                let id: String = id.try_into()?;
                let value: Option<Bytes> = value.try_into()?;
                let value = value.unwrap_or_default();
                let attempts = attempts.try_into()?;
                // SAFETY: the caller's function. The bytes live until it returns.
                if unsafe {
                    function(
                        user,
                        borrowed(id.as_bytes()),
                        borrowed(&value),
                        attempts,
                        error,
                    )
                } != errors::OK
                {
                    return Ok(errors::OK);
                }
                after = Some(id);
            }
            if after.is_none() {
                return Ok(errors::OK);
            }
        }
    };
    // SAFETY: as above.
    unsafe { call(b, "the bucket", err, list) }
}

/// Puts a dead job back into its queue. RK_NOT_FOUND: no dead job has this id.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_requeue_job(
    b: *mut rk_bucket,
    queue: rk_bytes,
    id: rk_bytes,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        change_dead(b, queue, id, err, |queue, job| Operation::RequeueJob {
            queue,
            job,
        })
    }
}

/// Deletes a dead job. RK_NOT_FOUND: no dead job has this id.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_discard_job(
    b: *mut rk_bucket,
    queue: rk_bytes,
    id: rk_bytes,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    unsafe {
        change_dead(b, queue, id, err, |queue, job| Operation::DiscardJob {
            queue,
            job,
        })
    }
}

unsafe fn change_dead(
    b: *mut rk_bucket,
    queue: rk_bytes,
    id: rk_bytes,
    err: *mut rk_error,
    operation: fn(Bytes, String) -> Operation,
) -> rk_status {
    let change = |bucket: &rk_bucket| {
        // SAFETY: the caller passes NULL or valid pointers.
        let (queue, id) = unsafe { (input::bytes(queue, QUEUE)?, input::bytes(id, "the id")?) };
        let existed = bucket.run(operation(queue, String::from_utf8_lossy(&id).into_owned()))?;
        Ok(if existed {
            errors::OK
        } else {
            errors::NOT_FOUND
        })
    };
    // SAFETY: as above.
    unsafe { call(b, "the bucket", err, change) }
}
