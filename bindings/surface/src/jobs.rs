//! Queues of jobs. A queue is only a name, so its calls are operations of the bucket; a claim has a handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_store::{Claim, ClaimJob, DeadJob, Queue, QueueStats};

use crate::bucket::BucketHandle;
use crate::op::{Kind, Op};
use crate::options::small;
use crate::reply::Reply;
use crate::store::Shared;
use crate::workers::Working;

/// The most dead jobs in one reply.
const DEAD_PAGE: u32 = 256;

/// A job that this process works on. Its claim is renewed until it is done, released or dropped.
#[derive(Clone, Debug)]
pub struct ClaimHandle(Arc<Shared<Claimed>>);

#[derive(Debug)]
struct Claimed {
    claim: Claim,
    /// Whether anybody has looked at the job. If not, its call was canceled, and that is no attempt.
    seen: AtomicBool,
    /// For the job of a loop, until it has ended.
    working: Mutex<Option<Arc<Working>>>,
    /// The same while its handler runs, which may go on after the end of the job.
    handling: Mutex<Option<Arc<Working>>>,
}

impl Claimed {
    fn new(claim: Claim, working: Option<Working>) -> Self {
        Self {
            claim,
            seen: AtomicBool::new(false),
            working: Mutex::new(working.map(Arc::new)),
            handling: Mutex::default(),
        }
    }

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
    /// `ConditionFailed` once the claim is lost or has ended, `Closed`, `Forked`.
    pub fn check(&self) -> Result<()> {
        self.0.open()?.claim().check()
    }

    /// The error with which the job has last failed.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.0.object().ok()?.claim().error()
    }

    /// The span that has pushed the job, as in W3C Trace Context.
    #[must_use]
    pub fn traceparent(&self) -> Option<&str> {
        self.0.object().ok()?.claim().traceparent()
    }

    /// Whether the application has ended the job.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.object().is_ok_and(|held| held.claim().has_ended())
    }

    /// Notes whether the handler or the block of the job runs. The process waits for that at SIGTERM.
    pub fn set_handling(&self, runs: bool) {
        if let Ok(held) = self.0.object() {
            let working = if runs {
                held.working.lock().clone()
            } else {
                None
            };
            held.claim.set_handling(working.is_some());
            *held.handling.lock() = working;
        }
    }

    /// Whether the worker should no longer wait for its jobs: the store has closed, or their time after SIGTERM is over.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.0.open().is_err() || crate::workers::deadline().is_some_and(Deadline::passed)
    }

    /// Notes that the worker's loop ends with this job, and so takes none that its `done` claims.
    pub fn leave_loop(&self) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.claim().cancel_prefetch().await;
            Ok(())
        })
    }

    /// Ends the job. A second end is an error.
    pub fn end(&self, end: JobEnd) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            let held = shared.object()?;
            let claim = held.claim();
            let working = held.working.lock().take();
            if working
                .as_ref()
                .is_some_and(|working| working.stopping().is_set())
            {
                claim.cancel_prefetch().await;
            }
            match end {
                JobEnd::Done => claim.done().await,
                JobEnd::Fail(error) => claim.fail(&error).await,
                JobEnd::Release(delay) => claim.release(delay).await,
                JobEnd::Stop => claim.stop().await,
            }
        })
    }
}

/// How a worker ends its job.
#[derive(Debug)]
pub enum JobEnd {
    /// The job is deleted.
    Done,
    /// It keeps this error, and returns after its backoff.
    Fail(String),
    /// It returns after this delay.
    Release(Duration),
    /// Its worker was told to stop, so it returns at once, and the attempt does not count.
    Stop,
}

/// A claim with the options of a call.
pub(crate) fn request(
    mut queue: Queue,
    ttl: Option<Duration>,
    max_attempts: Option<u64>,
    backoff: Option<Duration>,
) -> Result<ClaimJob> {
    if let Some(most) = max_attempts {
        queue =
            queue.max_attempts(small("max_attempts", most).map_err(|error| error.during("claim"))?);
    }
    if let Some(backoff) = backoff {
        queue = queue.backoff(backoff);
    }
    Ok(match ttl {
        Some(ttl) => queue.claim().ttl(ttl),
        None => queue.claim(),
    })
}

impl BucketHandle {
    pub(crate) fn claim(
        &self,
        request: Result<ClaimJob>,
        wait: Option<Duration>,
    ) -> impl Future<Output = Result<Reply>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        async move {
            Ok(match request?.wait(wait.unwrap_or_default()).await? {
                Some(claim) => ClaimHandle(Shared::new(&inner, Claimed::new(claim, None))).into(),
                None => Reply::Nothing(()),
            })
        }
    }

    pub(crate) fn next_job(
        &self,
        request: Result<ClaimJob>,
        wait: Option<Duration>,
    ) -> impl Future<Output = Result<Reply>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        let working = inner.store().and_then(Working::begin);
        async move {
            let working = working?;
            let claimed = tokio::select! {
                biased;
                () = working.stopping().wait() => return Err(Error::new(ErrorKind::Closed, "the process is ending")),
                claimed = request?.wait(wait.unwrap_or(Duration::MAX)).into_future() => claimed?,
            };
            let Some(claim) = claimed else {
                return Ok(Reply::Nothing(()));
            };
            claim.prefetch_next();
            Ok(ClaimHandle(Shared::new(&inner, Claimed::new(claim, Some(working)))).into())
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
    let record = |job: DeadJob| {
        let attempts = u64::from(job.attempts);
        let fields = vec![
            job.id.into(),
            Some(job.value).into(),
            attempts.into(),
            job.error.unwrap_or_default().into(),
        ];
        Reply::Record(("DeadJob", fields))
    };
    Ok(queue
        .dead(after.as_deref(), DEAD_PAGE)
        .await?
        .into_iter()
        .map(record)
        .collect())
}

pub(crate) async fn requeue(queue: Queue, job: String) -> Result<bool> {
    queue.requeue(&job).await
}

pub(crate) async fn discard(queue: Queue, job: String) -> Result<bool> {
    queue.discard(&job).await
}
