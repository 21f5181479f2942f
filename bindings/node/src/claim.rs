//! Claimed jobs of queues, behind `node/lib/queue.js`.

use std::rc::Rc;

use napi_derive::napi;
use ringkeep_surface::{ClaimHandle, options};

use crate::event_loop::ThreadState;
use crate::guard::guard;

/// A job whose lease is renewed until it is done, released or garbage-collected.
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

    /// Fails once the lease is lost or has ended.
    #[napi]
    pub fn check(&self) -> i64 {
        self.thread.reply(0, guard(|| self.claim.check()))
    }

    /// Lets `done` also claim the next job.
    #[napi]
    pub fn prefetch_next(&self) {
        self.claim.prefetch_next();
    }

    /// Removes the job from its queue.
    #[napi]
    pub fn done(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.claim.done()))
    }

    /// Gives the job back without counting the attempt.
    #[napi]
    pub fn stop(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.claim.stop()))
    }

    /// Gives the job back.
    #[napi]
    pub fn release(&self, id: u32, delay_ms: f64) -> i64 {
        self.thread.start(id, || {
            Ok(self.claim.release(options::duration("delay", delay_ms)?))
        })
    }
}
