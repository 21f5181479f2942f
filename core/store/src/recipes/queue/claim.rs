//! The job that a worker holds. It ends once, and only `done` deletes it.

use std::time::Duration;

use bytes::Bytes;

use super::{Job, delay_ms};
use crate::recipes::lock::Guard;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Ending, check_delay};

/// Each pause after a failure is this many times the one before.
const BACKOFF_FACTOR: u32 = 4;
/// The pauses do not grow beyond this.
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);
const DROPPED: &str = "its worker has dropped the job without ending it";

/// A job that this process holds until it ends it, or until its claim is lost. The claim is renewed in the background.
/// Dropping the claim before its end is a failure. `Store::close` waits until the claim has ended.
#[derive(Debug)]
pub struct Claim {
    guard: Guard,
    job: Job,
    backoff: Duration,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Running,
    Ended,
    /// This operation has returned an error, so the caller may repeat it.
    Unconfirmed(&'static str),
}

impl Claim {
    pub(super) fn new(guard: Guard, job: Job, backoff: Duration) -> Self {
        Self {
            guard,
            job,
            backoff,
            state: Mutex::new(State::Running),
        }
    }

    /// Returns the id of the job, which is the same in each attempt. No job of any other queue has it.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.job.id
    }

    /// Returns the value of the job.
    #[must_use]
    pub fn value(&self) -> &Bytes {
        &self.job.value
    }

    /// Returns how often the job has been delivered, including this time.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.job.attempts
    }

    /// Returns the error with which the job has last failed.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.job.notes.error.as_deref()
    }

    /// Returns the [`traceparent`](super::Push::traceparent) of the push.
    #[must_use]
    pub fn traceparent(&self) -> Option<&str> {
        self.job.notes.traceparent.as_deref()
    }

    /// Whether `done`, `fail`, `release` or `stop` was called.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        *self.state.lock() != State::Running
    }

    /// Checks that this process still holds the job.
    ///
    /// # Errors
    /// `ConditionFailed` once the claim is lost or has ended. Another worker may have the job then.
    pub fn check(&self) -> Result<()> {
        self.guard.check().map_err(|error| error.during("claim"))
    }

    /// Lets `done` also claim the next job, which saves a write. [`jobs`](super::Queue::jobs) calls this. The next claim
    /// of this store with the same options gets that job. It goes back after 100 ms without one.
    pub fn prefetch_next(&self) {
        self.guard.want_prefetch();
    }

    /// Notes whether the handler of the job runs. `Store::close` waits for that, even if the job has ended.
    pub fn set_handling(&self, runs: bool) {
        self.guard.set_handling(runs);
    }

    /// Undoes `prefetch_next`, because the worker's loop ends.
    pub fn cancel_prefetch(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.guard.undo_prefetch())
    }

    /// Deletes the job.
    ///
    /// # Errors
    /// `InvalidArgument` if the job has ended before. `ConditionFailed` if the claim was lost, so that the job is
    /// delivered again. After any other error, the request is repeated in the background.
    pub fn done(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.end("done", Ending::Done, || 0))
    }

    /// Gives the job back, to be delivered again after its [`backoff`](super::Queue::backoff). After its last attempt, it is
    /// dead instead. It keeps the first 1,000 bytes of the error.
    ///
    /// # Errors
    /// The same as for `done`.
    pub fn fail<'a>(&'a self, error: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.end("fail", Ending::Released, || self.note_failure(error)))
    }

    /// Gives the job back, to be delivered again after a delay. After its last attempt, it is dead instead.
    ///
    /// # Errors
    /// `InvalidArgument` if the delay exceeds ten years. Otherwise the same as for `done`.
    pub fn release(&self, delay: Duration) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            check_delay(delay_ms(delay)).map_err(|error| error.during("release"))?;
            self.end("release", Ending::Released, || delay_ms(delay))
                .await
        })
    }

    /// Gives the job back because its worker was told to stop. That is no attempt, unless it happens more than 25 times.
    ///
    /// # Errors
    /// The same as for `done`.
    pub fn stop(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.end("release", Ending::Stopped, || 0))
    }

    /// Gives the job back without counting the attempt. Use it if no handler has seen the job.
    pub fn unseen(&self) {
        *self.state.lock() = State::Ended;
        self.guard.end(Ending::Unseen, 0);
    }

    async fn end(
        &self,
        operation: &'static str,
        ending: Ending,
        delay_ms: impl FnOnce() -> u64,
    ) -> Result<()> {
        {
            let mut state = self.state.lock();
            if ![State::Running, State::Unconfirmed(operation)].contains(&state) {
                let text = "the job has ended already: call only one of done, fail and release";
                return Err(Error::invalid(text).during(operation));
            }
            *state = State::Ended;
        }
        self.guard
            .finish(ending, delay_ms())
            .await
            .map_err(|error| {
                *self.state.lock() = State::Unconfirmed(operation);
                error.during(operation)
            })
    }

    /// Returns the delay of the next attempt, in milliseconds.
    fn note_failure(&self, error: &str) -> u64 {
        self.guard
            .note_failure(error, pause(self.backoff, self.job.attempts))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if !self.has_ended() {
            self.guard.end(Ending::Released, self.note_failure(DROPPED));
        }
    }
}

/// The pause after a failed attempt, before its jitter.
fn pause(backoff: Duration, attempt: u32) -> Duration {
    let factor = BACKOFF_FACTOR.saturating_pow(attempt.saturating_sub(1));
    backoff.saturating_mul(factor).min(BACKOFF_MAX.max(backoff))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_attempts_span_minutes_and_no_pause_exceeds_an_hour() {
        let pauses =
            [1, 2, 3, 4, u32::MAX].map(|attempt| pause(super::super::BACKOFF, attempt).as_secs());
        assert_eq!(pauses, [4, 16, 64, 256, 3_600]);
    }
}
