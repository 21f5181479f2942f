//! Job queues. A queue lies in one shard, whose leader runs its commands. A claim is held as a lock is.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod claim;

pub use claim::Claim;

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::bucket::{Bucket, StrongBucket};
use crate::options::{ScanOptions, WriteOptions, milliseconds, request_options};
use crate::recipes::lock::{Guard, Subject, check_ttl};
use crate::strong::{command_on_key, no_reply, numbers};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::inner;
use ringkeep_commands::{Call, Command, Inner, JobNotes, Reply, check_delay, pack, unpack};

/// Default ttl of a claim.
const TTL: Duration = Duration::from_secs(30);
/// Default number of attempts.
const ATTEMPTS_MAX: u32 = 5;
/// Default pause after the first failure of a job.
const BACKOFF: Duration = Duration::from_secs(4);
/// Queues that a list counts at the same time.
const CONCURRENCY: usize = 16;

/// A queue of jobs. See [`StrongBucket::queue`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    bucket: Bucket,
    name: Bytes,
    attempts_max: u32,
    backoff: Duration,
}

/// The state of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct QueueStats {
    /// The jobs that wait for a worker, including delayed ones.
    pub waiting: u64,
    /// The jobs that workers hold.
    pub claimed: u64,
    /// The jobs that have used up their attempts.
    pub dead: u64,
    /// The time since the oldest ready job was first due. Zero if none is ready.
    pub age: Duration,
}

/// A job that has used up its attempts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeadJob {
    /// The id that `push` has returned.
    pub id: String,
    /// The value.
    pub value: Bytes,
    /// How often it was delivered.
    pub attempts: u32,
    /// The reason for its last failure. `None` if it was only released.
    pub error: Option<String>,
}

/// See [`Queue::push`].
#[derive(Debug)]
pub struct Push {
    queue: Queue,
    value: Bytes,
    delay: Duration,
    traceparent: Option<String>,
    options: WriteOptions,
}

/// See [`Queue::claim`].
#[derive(Debug)]
pub struct ClaimJob {
    queue: Queue,
    ttl: Duration,
    wait: Duration,
}

/// See [`Queue::jobs`].
#[derive(Debug)]
pub struct Jobs {
    queue: Queue,
    ttl: Duration,
}

request_options!(Push);

impl StrongBucket {
    /// Opens a queue, which exists while it has jobs. It delivers each job at least once, and the oldest first. The
    /// name has at most 4,000 bytes. It may have a `{tag}`, and does not touch the key with the same name.
    #[must_use]
    pub fn queue(&self, name: impl Into<Bytes>) -> Queue {
        Queue {
            bucket: self.0.clone(),
            name: name.into(),
            attempts_max: ATTEMPTS_MAX,
            backoff: BACKOFF,
        }
    }

    /// Deletes a queue with all of its jobs, also the claimed and the dead ones. Returns their number. It takes several
    /// requests, each with this timeout. After a failure, jobs that were already deleted stay deleted.
    pub fn delete_queue(
        &self,
        name: impl Into<Bytes>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<u64>> {
        let bucket = self.0.clone();
        let call = Command::DeleteQueue.call([name.into()]);
        let options = WriteOptions {
            timeout,
            event_loop: true,
            ..WriteOptions::default()
        };
        Box::pin(async move {
            bucket.store.locks.drop_prefetched(call.key());
            let mut deleted = 0;
            loop {
                match command_on_key(&bucket, call.clone(), &options).await {
                    Ok(Reply::Integer(0)) => return Ok(deleted),
                    Ok(Reply::Integer(count)) => deleted += count.unsigned_abs(),
                    Ok(_) => return Err(no_reply()),
                    Err(error) => {
                        let maybe_applied = deleted > 0 || error.maybe_applied();
                        return Err(error
                            .with_request(None)
                            .maybe_applied_if(maybe_applied)
                            .during("delete_queue"));
                    }
                }
                tokio::task::yield_now().await;
            }
        })
    }

    /// Lists the queues that have had jobs within the last hour, at most `limit`, sorted by their names.
    ///
    /// # Errors
    /// As for a scan.
    pub fn queues(&self, limit: u64) -> BoxFuture<'_, Result<Vec<(Bytes, QueueStats)>>> {
        Box::pin(async move {
            let options = ScanOptions {
                prefix: Inner::Queue.prefix(),
                limit: Some(limit),
                ..ScanOptions::default()
            };
            let mut scan = self.scan(options);
            let mut queues = Vec::new();
            while let Some(item) = scan.next().await? {
                if let Some(name) = inner::name(&item.key) {
                    queues.push(self.queue(Bytes::copy_from_slice(name)));
                }
            }
            queues.sort_by(|one, other| one.name.cmp(&other.name));
            let mut all = Vec::new();
            for queues in queues.chunks(CONCURRENCY) {
                let stats = try_join_all(queues.iter().map(Queue::stats)).await?;
                all.extend(queues.iter().map(|queue| queue.name.clone()).zip(stats));
            }
            Ok(all)
        })
    }
}

pub(crate) fn delay_ms(delay: Duration) -> u64 {
    if delay.is_zero() {
        0
    } else {
        milliseconds(delay)
    }
}

/// The command that adds a job.
pub(crate) fn push(
    name: Bytes,
    value: Bytes,
    delay: Duration,
    traceparent: Option<String>,
) -> Call {
    let arguments = [name, value, pack([delay_ms(delay)])];
    Command::Push.call(arguments.into_iter().chain(traceparent.map(Bytes::from)))
}

fn parse_id(id: &str) -> Result<[u64; 2]> {
    let parsed = id
        .split_once('-')
        .and_then(|(due, serial)| Some([due.parse().ok()?, serial.parse().ok()?]));
    let shown = || id.chars().take(64).collect::<String>();
    parsed.ok_or_else(|| {
        Error::invalid(format!(
            "{:?} is not the id of a job: take it from the dead jobs",
            shown()
        ))
    })
}

/// Splits the first reply of a job into its id and attempts, and its notes.
pub(crate) fn split_head(head: &Reply) -> Result<([u64; 3], &[u8])> {
    let parts = head
        .bytes()
        .and_then(|bytes| bytes.split_at_checked(size_of::<[u64; 3]>()));
    let (numbers, notes) = parts.ok_or_else(no_reply)?;
    Ok((unpack(numbers)?, notes))
}

/// A job as the leader sends it.
#[derive(Debug)]
struct Job {
    id: String,
    value: Bytes,
    attempts: u32,
    notes: JobNotes,
}

impl Job {
    fn read([head, value]: &[Reply; 2]) -> Result<Self> {
        let ([due, serial, attempts], notes) = split_head(head)?;
        Ok(Self {
            id: format!("{due}-{serial}"),
            value: value.bytes().cloned().ok_or_else(no_reply)?,
            attempts: u32::try_from(attempts).unwrap_or(u32::MAX),
            notes: JobNotes::decode(notes),
        })
    }

    fn into_dead(self) -> DeadJob {
        DeadJob {
            id: self.id,
            value: self.value,
            attempts: self.attempts,
            error: self.notes.error,
        }
    }
}

impl Queue {
    /// Sets how often a job is delivered before it is dead, at least 1. Default 5. It applies to the claims through
    /// this handle.
    #[must_use]
    pub fn max_attempts(self, attempts_max: u32) -> Self {
        Self {
            attempts_max,
            ..self
        }
    }

    /// Sets the pause after the first failure of a job. Default 4 s. Each further one is four times as long, up to an
    /// hour. Jitter takes off up to half. It applies to the claims through this handle.
    #[must_use]
    pub fn backoff(self, backoff: Duration) -> Self {
        Self { backoff, ..self }
    }

    /// Adds a job and returns its id.
    pub fn push(&self, value: impl Into<Bytes>) -> Push {
        Push {
            queue: self.clone(),
            value: value.into(),
            delay: Duration::ZERO,
            traceparent: None,
            options: WriteOptions::default(),
        }
    }

    /// Takes the oldest job that is ready. Returns `None` if there is none within the wait.
    pub fn claim(&self) -> ClaimJob {
        ClaimJob {
            queue: self.clone(),
            ttl: TTL,
            wait: Duration::ZERO,
        }
    }

    /// Returns the jobs for a worker's loop: `while let Some(job) = jobs.next().await? { … job.done().await … }`.
    #[must_use]
    pub fn jobs(&self) -> Jobs {
        Jobs {
            queue: self.clone(),
            ttl: TTL,
        }
    }

    async fn command<const N: usize>(&self, command: Command, numbers: [u64; N]) -> Result<Reply> {
        let call = if N == 0 {
            command.call([self.name.clone()])
        } else {
            command.call([self.name.clone(), pack(numbers)])
        };
        // The caller may be an event loop's thread, which must not wait for the disk.
        let options = WriteOptions {
            event_loop: true,
            ..WriteOptions::default()
        };
        let deadline = self.bucket.deadline(None)?;
        loop {
            let reply = command_on_key(&self.bucket, call.clone(), &options).await?;
            // With null, the leader has ended some claims of dead workers, and there are more.
            if reply != Reply::Null {
                return Ok(reply);
            }
            if deadline.passed() {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "very many claims have expired: call again to continue",
                ));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Counts the jobs. It takes the same time for any number of them.
    ///
    /// # Errors
    /// As for a read.
    pub async fn stats(&self) -> Result<QueueStats> {
        let counted = self
            .command(Command::QueueStats, [])
            .await
            .and_then(|reply| numbers(&reply));
        let [waiting, claimed, dead, age_ms] = counted.map_err(|error| error.during("stats"))?;
        Ok(QueueStats {
            waiting,
            claimed,
            dead,
            age: Duration::from_millis(age_ms),
        })
    }

    /// Lists the dead jobs after the one with this id, the oldest first. `limit` is between 1 and 1,000. A page also
    /// ends after 1 MiB, so only an empty one is the last.
    ///
    /// # Errors
    /// As for a read.
    pub async fn dead(&self, after: Option<&str>, limit: u32) -> Result<Vec<DeadJob>> {
        let listed = async {
            let [due, serial] = after.map_or(Ok([0, 0]), parse_id)?;
            let Reply::Array(replies) = self
                .command(Command::DeadJobs, [due, serial, limit.into()])
                .await?
            else {
                return Err(no_reply());
            };
            replies
                .as_chunks()
                .0
                .iter()
                .map(|replies| Job::read(replies).map(Job::into_dead))
                .collect()
        };
        listed.await.map_err(|error: Error| error.during("dead"))
    }

    /// Lets a dead job be delivered again, with all of its attempts. Returns whether it was dead.
    ///
    /// # Errors
    /// As for a write.
    pub async fn requeue(&self, id: &str) -> Result<bool> {
        self.revive(id, true)
            .await
            .map_err(|error| error.during("requeue"))
    }

    /// Deletes a dead job. Returns whether it was dead.
    ///
    /// # Errors
    /// As for a write.
    pub async fn discard(&self, id: &str) -> Result<bool> {
        self.revive(id, false)
            .await
            .map_err(|error| error.during("discard"))
    }

    async fn revive(&self, id: &str, again: bool) -> Result<bool> {
        let [due, serial] = parse_id(id)?;
        // To call it again is always safe, so its error lacks the name of a request to repeat.
        let revived = self
            .command(Command::Revive, [due, serial, again.into()])
            .await;
        Ok(revived.map_err(|error| error.with_request(None))? == Reply::Integer(1))
    }
}

impl Push {
    /// Sets the time before which the job is not delivered, at most ten years.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Names the span that pushes the job, as the header of W3C Trace Context does. Its worker gets that text.
    #[must_use]
    pub fn traceparent(mut self, traceparent: Option<String>) -> Self {
        self.traceparent = traceparent;
        self
    }
}

impl IntoFuture for Push {
    type Output = Result<String>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        let Self {
            queue: Queue { bucket, name, .. },
            value,
            delay,
            traceparent,
            options,
        } = self;
        Box::pin(async move {
            let pushed = command_on_key(&bucket, push(name, value, delay, traceparent), &options)
                .await
                .and_then(|id| numbers(&id));
            pushed
                .map(|[due, serial]| format!("{due}-{serial}"))
                .map_err(|error| options.after_retry(error).during("push"))
        })
    }
}

impl Jobs {
    /// See [`ClaimJob::ttl`].
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Waits for the next job, also while the cluster cannot be reached. Returns `None` once the store closes.
    ///
    /// # Errors
    /// Those that are not retryable.
    pub async fn next(&self) -> Result<Option<Claim>> {
        match self.queue.claim().ttl(self.ttl).wait(Duration::MAX).await {
            Err(error) if error.kind() == ErrorKind::Closed => Ok(None),
            claimed => Ok(claimed?.inspect(Claim::prefetch_next)),
        }
    }
}

impl ClaimJob {
    /// Sets how long the job stays claimed after this process has died. At least 100 ms, default 30 s.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long to wait for a job, or for a cluster that cannot be reached. By default, it tries once.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    async fn run(self) -> Result<Option<Claim>> {
        let Self {
            queue:
                Queue {
                    bucket,
                    name,
                    attempts_max,
                    backoff,
                },
            ttl,
            wait,
        } = self;
        check_ttl("ttl", ttl)?;
        check_delay(delay_ms(backoff))
            .map_err(|_| Error::invalid("backoff exceeds ten years: check its unit"))?;
        if attempts_max == 0 {
            return Err(Error::invalid(
                "max_attempts=0: a job needs at least one attempt",
            ));
        }
        let subject = Subject::Job { attempts_max };
        let guard = if let Some(guard) = Guard::prefetched(&bucket, &name, ttl, subject) {
            guard
        } else {
            let guard = Guard::new(bucket, name, ttl, subject)?;
            let Ok(_) = guard.acquire(Some(wait)).await? else {
                return Ok(None);
            };
            guard
        };
        let job = Job::read(&guard.deliver()?)?;
        Ok(Some(Claim::new(guard, job, backoff)))
    }
}

impl IntoFuture for ClaimJob {
    type Output = Result<Option<Claim>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("claim")) })
    }
}
