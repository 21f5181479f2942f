//! Queues of jobs. A queue is only a name, so its calls are operations of the bucket; a claim has a handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::Result;
use ringkeep_store::{Claim, DeadJob, Queue, QueueStats};

use crate::bucket::BucketHandle;
use crate::op::{Kind, Op};
use crate::options::small;
use crate::reply::Reply;
use crate::store::Shared;

/// The most dead jobs in one reply.
const DEAD_PAGE: u32 = 256;

/// A job that this process works on. Its lease is renewed until it is done, released or dropped.
#[derive(Clone, Debug)]
pub struct ClaimHandle(Arc<Shared<Claimed>>);

#[derive(Debug)]
struct Claimed {
    claim: Claim,
    /// Whether anybody has looked at the job. If not, its call was canceled, and that is no attempt.
    seen: AtomicBool,
}

impl Claimed {
    /// Returns the claim, and notes that the job was seen.
    fn claim(&self) -> &Claim {
        self.seen.store(true, Ordering::Relaxed);
        &self.claim
    }
}

impl Drop for Claimed {
    fn drop(&mut self) {
        if !*self.seen.get_mut() {
            self.claim.unseen();
        }
    }
}

impl ClaimHandle {
    /// The id that the push returned.
    #[must_use]
    pub fn id(&self) -> &str {
        self.0.object().map_or("", |held| held.claim().id())
    }

    /// The value that was pushed.
    #[must_use]
    pub fn value(&self) -> Bytes {
        self.0
            .object()
            .map(|held| held.claim().value().clone())
            .unwrap_or_default()
    }

    /// How often the job was claimed, including this time.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.0.object().map_or(0, |held| held.claim().attempts())
    }

    /// Checks that this process still holds the job.
    ///
    /// # Errors
    /// `ConditionFailed` once the lease is lost or has ended, `Closed`, `Forked`.
    pub fn check(&self) -> Result<()> {
        self.0.open()?.claim().check()
    }

    /// Lets `done` also claim the next job, for a worker's loop.
    pub fn prefetch_next(&self) {
        if let Ok(held) = self.0.object() {
            held.claim.prefetch_next();
        }
    }

    /// Removes the job from its queue. Only the first of `done` and `release` counts.
    pub fn done(&self) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.claim().done().await
        })
    }

    /// Gives the job back because its worker was told to stop. That is no attempt.
    pub fn stop(&self) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.claim().stop().await
        })
    }

    /// Gives the job back, to be claimed again after the delay. After its last attempt, it is dead.
    pub fn release(&self, delay: Duration) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.claim().release(delay).await
        })
    }
}

impl BucketHandle {
    pub(crate) fn claim(
        &self,
        mut queue: Queue,
        lease: Option<Duration>,
        wait: Option<Duration>,
        max_attempts: Option<u64>,
    ) -> impl Future<Output = Result<Reply>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        async move {
            if let Some(most) = max_attempts {
                queue = queue.max_attempts(
                    small("max_attempts", most).map_err(|error| error.during("claim"))?,
                );
            }
            let mut claim = queue.claim().wait(wait.unwrap_or_default());
            if let Some(lease) = lease {
                claim = claim.lease(lease);
            }
            let Some(claim) = claim.await? else {
                return Ok(Reply::Nothing(()));
            };
            Ok(ClaimHandle(Shared::new(
                &inner,
                Claimed {
                    claim,
                    seen: AtomicBool::new(false),
                },
            ))
            .into())
        }
    }
}

pub(crate) async fn stats(queue: Queue) -> Result<Reply> {
    let QueueStats {
        waiting,
        claimed,
        dead,
        age,
        ..
    } = queue.stats().await?;
    Ok(Reply::Record((
        "QueueStats",
        vec![waiting.into(), claimed.into(), dead.into(), age.into()],
    )))
}

pub(crate) async fn dead(queue: Queue, after: Option<String>) -> Result<Vec<Reply>> {
    let record = |DeadJob {
                      id,
                      value,
                      attempts,
                      ..
                  }| {
        Reply::Record((
            "DeadJob",
            vec![id.into(), Some(value).into(), u64::from(attempts).into()],
        ))
    };
    Ok(queue
        .dead(after.as_deref(), DEAD_PAGE)
        .await?
        .into_iter()
        .map(record)
        .collect())
}

pub(crate) async fn retry(queue: Queue, job: String) -> Result<bool> {
    queue.retry(&job).await
}

pub(crate) async fn discard(queue: Queue, job: String) -> Result<bool> {
    queue.discard(&job).await
}
