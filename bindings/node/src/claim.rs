//! Claimed jobs of queues, behind `node/lib/queue.js`.

use std::rc::Rc;

use napi_derive::napi;
use ringkeep_surface::{ClaimHandle, JobEnd, options};

use crate::event_loop::ThreadState;
use crate::guard::guard;

/// A job whose claim is renewed until it is done, released or garbage-collected.
#[napi]
pub struct Claim {
    thread: Rc<ThreadState>,
    claim: ClaimHandle,
}

impl Claim {
    pub(crate) fn new(thread: Rc<ThreadState>, claim: ClaimHandle) -> Self {
        Self { thread, claim }
    }
}

#[napi]
impl Claim {
    /// The id that the push returned.
    #[napi(getter)]
    pub fn id(&self) -> String {
        self.claim.id().to_owned()
    }

    /// How often the job was claimed, including this time.
    #[napi(getter)]
    pub fn attempts(&self) -> u32 {
        self.claim.attempts()
    }

    /// Replies with the value that was pushed.
    #[napi]
    pub fn value(&self) -> i64 {
        self.thread.reply(0, Ok(Some(self.claim.value())))
    }

    /// Fails once the claim is lost or has ended.
    #[napi]
    pub fn check(&self) -> i64 {
        self.thread.reply(0, guard(|| self.claim.check()))
    }

    /// The error with which the job has last failed.
    #[napi(getter)]
    pub fn error(&self) -> Option<&str> {
        self.claim.error()
    }

    /// The span that has pushed the job.
    #[napi(getter)]
    pub fn traceparent(&self) -> Option<&str> {
        self.claim.traceparent()
    }

    /// Whether the application has ended the job.
    #[napi(getter)]
    pub fn has_ended(&self) -> bool {
        self.claim.has_ended()
    }

    /// Notes whether the handler of the job runs.
    #[napi]
    pub fn set_handling(&self, runs: bool) {
        self.claim.set_handling(runs);
    }

    /// Whether the worker should no longer wait for its jobs.
    #[napi(getter)]
    pub fn is_overdue(&self) -> bool {
        self.claim.is_overdue()
    }

    /// Notes that the worker's loop ends with this job.
    #[napi]
    pub fn leave_loop(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.claim.leave_loop()))
    }

    /// Gives the job back with an error.
    #[napi]
    pub fn fail(&self, id: u32, error: String) -> i64 {
        self.thread
            .start(id, || Ok(self.claim.end(JobEnd::Fail(error))))
    }

    /// Removes the job from its queue.
    #[napi]
    pub fn done(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.claim.end(JobEnd::Done)))
    }

    /// Gives the job back without counting the attempt.
    #[napi]
    pub fn stop(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.claim.end(JobEnd::Stop)))
    }

    /// Gives the job back.
    #[napi]
    pub fn release(&self, id: u32, delay_ms: f64) -> i64 {
        self.thread.start(id, || {
            let delay = options::duration("delay", delay_ms)?;
            Ok(self.claim.end(JobEnd::Release(delay)))
        })
    }
}

/// Whether the termination of this process has stopped a worker.
#[napi]
pub(crate) fn were_workers_stopped() -> bool {
    ringkeep_surface::workers::were_stopped()
}

/// Whether a job of such a worker still runs, and has time left.
#[napi]
pub(crate) fn are_workers_finishing() -> bool {
    ringkeep_surface::workers::are_finishing()
}
