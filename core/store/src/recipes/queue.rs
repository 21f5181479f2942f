//! Job queues. A queue lies in one shard, whose leader runs its commands. A claim is held as a lock is.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::bucket::Bucket;
use crate::options::{ScanOptions, WriteOptions, milliseconds, request_options};
use crate::recipes::lock::{Guard, Subject, check_ttl};
use crate::strong::{no_reply, numbers};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::inner;
use ringkeep_commands::{Call, Command, Ending, Inner, Reply, pack};

/// Default lease of a claim.
const LEASE: Duration = Duration::from_secs(30);
/// Default number of attempts.
const ATTEMPTS_MAX: u32 = 5;
/// Queues that a list counts at the same time.
const CONCURRENCY: usize = 16;

/// A queue of jobs. See [`Bucket::queue`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    bucket: Bucket,
    name: Bytes,
    attempts_max: u32,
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
}

/// See [`Queue::push`].
#[derive(Debug)]
pub struct Push {
    queue: Queue,
    value: Bytes,
    delay: Duration,
    options: WriteOptions,
}

/// See [`Queue::claim`].
#[derive(Debug)]
pub struct ClaimJob {
    queue: Queue,
    lease: Duration,
    wait: Duration,
}

/// See [`Queue::jobs`].
#[derive(Debug)]
pub struct Jobs {
    queue: Queue,
    lease: Duration,
}

/// A job that this process holds until it is done or released, or until its lease is lost. The lease is renewed in
/// the background. Dropping the claim gives the job back. `Store::close` waits until the claim has ended.
#[derive(Debug)]
pub struct Claim {
    guard: Guard,
    id: String,
    value: Bytes,
    attempts: u32,
}

request_options!(Push);

impl Bucket {
    /// Opens a queue, which exists while it has jobs. It delivers each job at least once, and the oldest first. The
    /// name has at most 4,000 bytes. It may have a `{tag}`, and does not touch the key with the same name. Only in
    /// strong buckets.
    #[must_use]
    pub fn queue(&self, name: impl Into<Bytes>) -> Queue {
        Queue {
            bucket: self.clone(),
            name: name.into(),
            attempts_max: ATTEMPTS_MAX,
        }
    }

    /// Deletes a queue with all of its jobs, also the claimed and the dead ones. Returns their number. It takes several
    /// requests, each with this timeout. After a failure, jobs that were already deleted stay deleted.
    pub fn delete_queue(
        &self,
        name: impl Into<Bytes>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<u64>> {
        let bucket = self.clone();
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
                match bucket.command(call.clone(), &options).await {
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

fn delay_ms(delay: Duration) -> u64 {
    if delay.is_zero() {
        0
    } else {
        milliseconds(delay)
    }
}

/// The command that adds a job.
pub(crate) fn push(name: Bytes, value: Bytes, delay: Duration) -> Call {
    Command::Push.call([name, value, pack([delay_ms(delay)])])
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

/// Reads a job from its two replies.
fn job(head: &Reply, value: &Reply) -> Result<DeadJob> {
    let [due, serial, attempts] = numbers(head)?;
    let value = value.bytes().cloned().ok_or_else(no_reply)?;
    Ok(DeadJob {
        id: format!("{due}-{serial}"),
        value,
        attempts: u32::try_from(attempts).unwrap_or(u32::MAX),
    })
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

    /// Adds a job and returns its id.
    pub fn push(&self, value: impl Into<Bytes>) -> Push {
        Push {
            queue: self.clone(),
            value: value.into(),
            delay: Duration::ZERO,
            options: WriteOptions::default(),
        }
    }

    /// Takes the oldest job that is ready. Returns `None` if there is none within the wait.
    pub fn claim(&self) -> ClaimJob {
        ClaimJob {
            queue: self.clone(),
            lease: LEASE,
            wait: Duration::ZERO,
        }
    }

    /// Returns the jobs for a worker's loop: `while let Some(job) = jobs.next().await? { … job.done().await … }`.
    #[must_use]
    pub fn jobs(&self) -> Jobs {
        Jobs {
            queue: self.clone(),
            lease: LEASE,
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
            let reply = self.bucket.command(call.clone(), &options).await?;
            // With null, the leader has ended some claims of dead workers, and there are more.
            if reply != Reply::Null {
                return Ok(reply);
            }
            if deadline.passed() {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "very many leases have ended: call again to continue",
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
                .map(|[head, value]| job(head, value))
                .collect()
        };
        listed.await.map_err(|error: Error| error.during("dead"))
    }

    /// Lets a dead job be delivered again, with all of its attempts. Returns whether it was dead.
    ///
    /// # Errors
    /// As for a write.
    pub async fn retry(&self, id: &str) -> Result<bool> {
        self.revive(id, true)
            .await
            .map_err(|error| error.during("retry"))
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
}

impl IntoFuture for Push {
    type Output = Result<String>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        let Self {
            queue: Queue { bucket, name, .. },
            value,
            delay,
            options,
        } = self;
        Box::pin(async move {
            let pushed = bucket
                .command(push(name, value, delay), &options)
                .await
                .and_then(|id| numbers(&id));
            pushed
                .map(|[due, serial]| format!("{due}-{serial}"))
                .map_err(|error| options.after_retry(error).during("push"))
        })
    }
}

impl Jobs {
    /// See [`ClaimJob::lease`].
    #[must_use]
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Waits for the next job, also while the cluster cannot be reached. Returns `None` once the store closes.
    ///
    /// # Errors
    /// Those that are not retryable.
    pub async fn next(&self) -> Result<Option<Claim>> {
        match self
            .queue
            .claim()
            .lease(self.lease)
            .wait(Duration::MAX)
            .await
        {
            Err(error) if error.kind() == ErrorKind::Closed => Ok(None),
            claimed => Ok(claimed?.inspect(Claim::prefetch_next)),
        }
    }
}

impl ClaimJob {
    /// Sets the lease: how long the job stays claimed after this process has died. At least 100 ms, default 30 s.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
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
                },
            lease,
            wait,
        } = self;
        check_ttl("lease", lease)?;
        if attempts_max == 0 {
            return Err(Error::invalid(
                "max_attempts=0: a job needs at least one attempt",
            ));
        }
        let subject = Subject::Job { attempts_max };
        let guard = if let Some(guard) = Guard::prefetched(&bucket, &name, lease, subject) {
            guard
        } else {
            let guard = Guard::new(bucket, name, lease, subject)?;
            let Ok(_) = guard.acquire(Some(wait)).await? else {
                return Ok(None);
            };
            guard
        };
        let [head, value] = guard.deliver()?;
        let job = job(&head, &value)?;
        Ok(Some(Claim {
            guard,
            id: job.id,
            value: job.value,
            attempts: job.attempts,
        }))
    }
}

impl IntoFuture for ClaimJob {
    type Output = Result<Option<Claim>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("claim")) })
    }
}

impl Claim {
    /// Returns the id of the job, which is the same in each attempt. No job of any other queue has it.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the value of the job.
    #[must_use]
    pub fn value(&self) -> &Bytes {
        &self.value
    }

    /// Returns how often the job has been delivered, including this time.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Checks that this process still holds the job.
    ///
    /// # Errors
    /// `ConditionFailed` once the lease is lost or the claim has ended. Another worker may have the job then.
    pub fn check(&self) -> Result<()> {
        self.guard.check().map_err(|error| error.during("claim"))
    }

    /// Lets `done` also claim the next job, which saves a write. [`Queue::jobs`] calls this. The next claim of this store
    /// with the same options gets that job. It goes back after 100 ms without one, or if `release` or `stop` follows `done`.
    pub fn prefetch_next(&self) {
        self.guard.want_prefetch();
    }

    /// Deletes the job. Of `done` and `release`, only the first call counts.
    ///
    /// # Errors
    /// `ConditionFailed` if the lease was lost, so that the job is delivered again. After any other error, the
    /// request is repeated in the background.
    pub fn done(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.guard
                .finish(Ending::Done, 0)
                .await
                .map_err(|error| error.during("done"))
        })
    }

    /// Gives the job back, to be delivered again after a delay. After its last attempt, it is dead instead.
    ///
    /// # Errors
    /// `InvalidArgument` if the delay exceeds ten years. Otherwise the same as for `done`.
    pub fn release(&self, delay: Duration) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let released = async {
                ringkeep_commands::check_delay(delay_ms(delay))?;
                self.guard.undo_prefetch().await;
                self.guard.finish(Ending::Released, delay_ms(delay)).await
            };
            released.await.map_err(|error| error.during("release"))
        })
    }

    /// Gives the job back because its worker was told to stop. That is no attempt, unless it happens more than 25 times.
    ///
    /// # Errors
    /// The same as for `done`.
    pub fn stop(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.guard.undo_prefetch().await;
            self.guard
                .finish(Ending::Stopped, 0)
                .await
                .map_err(|error| error.during("release"))
        })
    }

    /// Gives the job back without counting the attempt. Only for the bindings, if a canceled call has claimed it.
    #[doc(hidden)]
    pub fn unseen(&self) {
        self.guard.end(Ending::Unseen, 0);
    }
}
