//! Sends the requests that take, renew and end a lock or the claim of a job.

mod prefetch;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use self::prefetch::Prefetch;
use bytes::Bytes;
use futures_util::future::join_all;

use super::life::{Life, Next, Reply, Request, Status};
use crate::bucket::Bucket;
use crate::options::{WriteOptions, expiry, milliseconds};
use crate::recipes::queue::{delay_ms, split_head};
use crate::recipes::waiters::Waiter;
use crate::strong::{command_on_key, no_reply, transact};
use crate::version::Version;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};

use ringkeep_base::sync::Mutex;
use ringkeep_base::{Backoff, inner};
use ringkeep_commands::{self as commands, Call, Command, Ending, Expiry, LOCK_MARK, pack};
use ringkeep_peers::{Caller, Naming, TransactRequest};
use ringkeep_ring::Topology;
use ringkeep_ring::shard::ShardId;

/// Pauses between attempts while the cluster cannot be reached.
const BACKOFF: Backoff = Backoff::from_ms(20, 200);
/// The least timeout of a repeated request.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The longest timeout of a request in the background.
const BACKGROUND_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// How often a closing store looks whether its work has ended.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);
/// How often a holder looks whether its cluster has recovered from a loss.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(1);
const UNCONFIRMED: &str = "the cluster has gone on without members that had it";
const FOREIGN: &str = "another value was stored under its key";

type GoesOn<'a> = &'a (dyn Fn(Option<&Bytes>) -> bool + Sync);

/// The thing that is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    Lock { permits: u32 },
    Job { attempts_max: u32 },
}

/// A lock or a claim from its first request on. Dropping it undoes whatever was sent.
#[derive(Debug)]
pub(crate) struct Guard(Arc<Holder>);

/// The part that a guard shares with its background task.
#[derive(Debug)]
struct Holder {
    bucket: Bucket,
    /// The key of the lock, or the name of the queue.
    key: Bytes,
    subject: Subject,
    /// A random number that identifies the holder.
    id: u64,
    /// `LOCK_MARK` and the id.
    value: Bytes,
    ttl: Duration,
    life: Mutex<Life>,
    progress: Mutex<Progress>,
    waiter: Waiter,
    /// Held during each request.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the background task when the holder stops.
    ended: tokio::sync::Notify,
}

#[derive(Default, Debug)]
struct Progress {
    /// Whether the next attempt may take a place in the line.
    waits: bool,
    /// The last topology under which the lock is known to be stored, and its shard.
    stored: Option<(Arc<Topology>, ShardId)>,
    /// Whether the background task runs.
    is_maintained: bool,
    /// The id of the claimed job, and its replies until the worker gets them.
    job: Option<[u64; 2]>,
    undelivered: Option<[commands::Reply; 2]>,
    /// How the claim ends, with a delay in milliseconds.
    ending: Option<(Ending, u64)>,
    /// Why the job has failed.
    error: Option<Bytes>,
    /// Whether the leader has confirmed that ending.
    is_finished: bool,
    /// Whether a request for it got no answer.
    may_be_finished: bool,
    /// Whether the application works under it, so that `close` must not give it to another process.
    is_running: bool,
    /// Whether the handler of a worker runs. It may go on after the end of its job.
    is_handled: bool,
    prefetch: Prefetch,
}

/// The locks and claims of a store that are being acquired, held or released.
#[derive(Debug)]
pub(crate) struct Locks {
    /// `None` once the store is closed.
    holders: Mutex<Option<BTreeMap<u64, Weak<Holder>>>>,
    /// Whether new claims are refused.
    is_closing: AtomicBool,
    /// The jobs that wait for the next claim, oldest first.
    prefetched: Mutex<Vec<Guard>>,
}

impl Locks {
    pub(crate) fn new() -> Self {
        Self {
            holders: Mutex::new(Some(BTreeMap::new())),
            is_closing: AtomicBool::new(false),
            prefetched: Mutex::default(),
        }
    }

    fn all(&self) -> Vec<Arc<Holder>> {
        self.holders
            .lock()
            .iter()
            .flat_map(BTreeMap::values)
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Refuses new claims, and ends those that wait. Returns whether the application still works under any holder.
    pub(crate) fn begin_close(&self) -> bool {
        self.is_closing.store(true, Ordering::SeqCst);
        let mut has_work = false;
        for holder in self.all() {
            if holder.is_running() || holder.progress.lock().is_handled {
                has_work = true;
            } else if holder.is_job() {
                holder.end(None);
            }
        }
        has_work
    }

    /// Waits until that work has ended, or the time is over.
    pub(crate) async fn drain(&self, env: &Env, time: Duration) {
        let deadline = env.deadline(time);
        while self.begin_close() && !deadline.passed() {
            env.sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Releases all of them, as far as the cluster can be reached, and refuses new ones. If their work still runs,
    /// others get them only after their ttl.
    pub(crate) async fn close(&self, deadline: Deadline) {
        let holders = self.holders.lock().take().unwrap_or_default();
        let mut holders: Vec<_> = holders.values().filter_map(Weak::upgrade).collect();
        for holder in holders.extract_if(.., |holder| {
            !holder.is_job() && holder.is_running() && !holder.life.lock().has_ended()
        }) {
            holder.abandon();
        }
        // Those that wait end first, or one could get a lock that another releases here.
        holders.sort_by_cached_key(|holder| holder.life.lock().stored().is_some());
        for holder in &holders {
            holder.end(
                holder
                    .is_running()
                    .then_some((Ending::Stopped, milliseconds(holder.ttl))),
            );
        }
        let release = async |holder: &Arc<Holder>| {
            while holder.send(deadline).await.is_ok_and(|sent| sent) {}
            holder.waiter.leave(deadline).await;
        };
        join_all(holders.iter().map(release)).await;
        self.prefetched.lock().clear();
    }
}

fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the store is closed: open it again")
}

impl Guard {
    pub(crate) fn new(bucket: Bucket, key: Bytes, ttl: Duration, subject: Subject) -> Result<Self> {
        let id = bucket.env().random();
        let value = Bytes::from([LOCK_MARK, format!("{id:016x}").as_bytes()].concat());
        let life = Mutex::new(Life::new(ttl));
        let waiter = Waiter::new(bucket.clone(), id);
        let holder = Arc::new(Holder {
            bucket,
            key,
            subject,
            id,
            value,
            ttl,
            life,
            progress: Mutex::default(),
            waiter,
            turn: tokio::sync::Mutex::default(),
            ended: tokio::sync::Notify::new(),
        });
        if let Some(holders) = &mut *holder.bucket.store.locks.holders.lock() {
            holders.insert(id, Arc::downgrade(&holder));
        } else {
            return Err(closed());
        }
        if holder.is_job() && holder.is_closing() {
            return Err(closed());
        }
        Ok(Self(holder))
    }

    /// Tries until the wait is over. Returns the fence, or the refusal if others have the lock or there is no job.
    pub(crate) async fn acquire(&self, wait: Option<Duration>) -> Result<Result<Version>> {
        self.acquire_while(wait, &|_| true).await
    }

    /// Like `acquire`, but only waits if `goes_on` agrees. That gets the value of the other holder, if there is one.
    pub(crate) async fn acquire_while(
        &self,
        wait: Option<Duration>,
        goes_on: GoesOn<'_>,
    ) -> Result<Result<Version>> {
        let acquired = self.0.acquire(wait, goes_on).await?;
        if acquired.is_ok() {
            self.0.start_maintenance();
        }
        Ok(acquired)
    }

    /// Takes the replies with the claimed job. From now on, its attempt counts.
    pub(crate) fn deliver(&self) -> Result<[commands::Reply; 2]> {
        let mut progress = self.0.progress.lock();
        if self.0.is_closing() {
            return Err(closed());
        }
        progress.is_running = true;
        progress.undelivered.take().ok_or_else(no_reply)
    }

    pub(crate) fn set_handling(&self, runs: bool) {
        self.0.progress.lock().is_handled = runs;
    }

    /// Lets `close` wait for the release.
    pub(crate) fn begin_work(&self) {
        self.0.progress.lock().is_running = true;
    }

    /// The value by which the leader knows this holder.
    pub(crate) fn value(&self) -> &Bytes {
        &self.0.value
    }

    /// Stores the value that this holder has computed, which also releases its lock.
    pub(crate) async fn fill(&self, value: Bytes, options: &WriteOptions) -> Result<()> {
        let holder = &self.0;
        let Some(key) = inner::name(&holder.key) else {
            return Ok(());
        };
        if holder.life.lock().stored().is_none() {
            return Ok(());
        }
        let call = Command::Fill.call([holder.key.slice_ref(key), value, holder.value.clone()]);
        command_on_key(
            &holder.bucket,
            Call {
                expiry: expiry(options.ttl),
                ..call
            },
            options,
        )
        .await?;
        holder.abandon();
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.0.may_be_forgotten() {
            self.0.life.lock().lose(UNCONFIRMED, self.0.env().uptime());
        }
        let text = match (self.0.status(), self.0.subject) {
            (Status::Held, _) => return Ok(()),
            (Status::Lost(reason), _) => return Err(self.0.lost(reason)),
            (_, Subject::Lock { .. }) => "the lock was released before: acquire it again",
            (_, Subject::Job { .. }) => "the job is done or was given back: claim the next one",
        };
        Err(Error::new(ErrorKind::ConditionFailed, text))
    }

    /// Notes why the job has failed, and returns when to deliver it again, in milliseconds: after most of `pause`.
    pub(crate) fn note_failure(&self, error: &str, pause: Duration) -> u64 {
        let error = commands::JobNotes::shortened(error).to_owned();
        self.0.progress.lock().error = Some(error.into());
        delay_ms(Backoff::jitter(pause, self.0.env()))
    }

    /// Stops the renewals. The background task sends the ending.
    pub(crate) fn end(&self, ending: Ending, delay_ms: u64) {
        self.0.end(Some((ending, delay_ms)));
        self.0.progress.lock().is_running = false;
    }

    /// Like `end`, but waits for the leader.
    pub(crate) async fn finish(&self, ending: Ending, delay_ms: u64) -> Result<()> {
        let holder = &self.0;
        let first_ending = holder.end(Some((ending, delay_ms)));
        let deadline = holder.env().deadline(holder.bucket.store.timeout());
        let mut sent = Ok(true);
        while matches!(sent, Ok(true)) && holder.life.lock().stored().is_some() {
            sent = holder.send(deadline).await;
        }
        let (was_running, is_finished, may_be_finished) = {
            let mut progress = holder.progress.lock();
            (
                std::mem::take(&mut progress.is_running),
                progress.is_finished,
                progress.may_be_finished,
            )
        };
        if ending == Ending::Done
            && first_ending.is_none_or(|(first, _)| first == Ending::Stopped && was_running)
        {
            // The store has given the job back when it closed.
            return Err(closed());
        }
        let is_job = holder.is_job();
        match holder.status() {
            // No other worker can have had the job, although this one was not sure.
            Status::Lost(_) if is_job && is_finished => Ok(()),
            // A request that got no answer may have ended the lease.
            _ if sent.is_ok() && is_job && !is_finished && may_be_finished => {
                let text =
                    "the claim has ended, but the answer was lost: the job may be delivered again";
                Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true))
            }
            Status::Lost(reason) => Err(holder
                .lost(reason)
                .maybe_applied_if(is_job && sent.is_err())),
            _ if sent.is_ok() && is_job && !is_finished => Err(holder.lost("it has ended")),
            _ => sent.map(drop).map_err(|error| error.maybe_applied_if(true)),
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.end(None);
        self.set_handling(false);
        self.0.progress.lock().is_running = false;
        if self.0.waiter.has_place() || self.0.turn.try_lock().is_err() || self.0.has_request() {
            self.0.start_maintenance();
        }
    }
}

impl Holder {
    fn env(&self) -> &Env {
        self.bucket.env()
    }

    fn is_job(&self) -> bool {
        matches!(self.subject, Subject::Job { .. })
    }

    fn is_closing(&self) -> bool {
        self.bucket.store.locks.is_closing.load(Ordering::SeqCst)
    }

    fn is_running(&self) -> bool {
        self.progress.lock().is_running
    }

    /// Whether a recovery may have lost the lock. A node that is no longer a member cannot tell.
    fn may_be_forgotten(&self) -> bool {
        let topology = self.bucket.store.driver.topology();
        let Some((before, shard)) = &mut self.progress.lock().stored else {
            return false;
        };
        match topology {
            Some(now) if !now.since(before).may_have_lost(*shard) => {
                // The lock moves with its shard.
                *before = now;
                false
            }
            _ => true,
        }
    }

    /// Stops the holder without a release.
    fn abandon(&self) {
        self.life.lock().abandon(self.env().uptime());
        self.ended.notify_one();
    }

    fn status(&self) -> Status {
        self.life.lock().status(self.env().uptime())
    }

    fn has_request(&self) -> bool {
        self.life.lock().request(self.env().uptime()).is_some()
    }

    fn lost(&self, reason: &str) -> Error {
        let text = match self.subject {
            Subject::Lock { .. } => {
                format!(
                    "the lock is lost: {reason}. Stop the work that it protects, and acquire it again"
                )
            }
            Subject::Job { .. } => {
                format!("the claim is lost: {reason}. Stop, because another worker may get the job")
            }
        };
        Error::new(ErrorKind::ConditionFailed, text)
    }

    /// Stops the holder. Only the first ending counts, and is returned. Without one, a job is given back.
    fn end(&self, ending: Option<(Ending, u64)>) -> Option<(Ending, u64)> {
        let mut life = self.life.lock();
        let mut progress = self.progress.lock();
        let now = self.env().uptime();
        if !life.has_ended() {
            progress.ending = ending;
        }
        life.end(now);
        self.ended.notify_one();
        self.waiter.wake();
        progress.ending
    }

    async fn acquire(
        self: &Arc<Self>,
        wait: Option<Duration>,
        goes_on: GoesOn<'_>,
    ) -> Result<Result<Version>> {
        let env = self.env();
        let timeout = self.bucket.store.timeout();
        let waiting = env.deadline(wait.unwrap_or(self.ttl));
        let mut attempt = env.deadline(timeout);
        // Whether to try again after a retryable error. Without a `wait`, that takes a refusal by the leader first.
        let mut is_patient = wait.is_some();
        let mut backoff = BACKOFF;
        loop {
            // The last attempt gives up the place in the line.
            let is_last = waiting.passed();
            self.progress.lock().waits = !is_last;
            let sent = self.send(attempt).await;
            let stored = self.life.lock().stored();
            match (self.status(), stored, sent) {
                (Status::Held, Some(fence), _) => return Ok(Ok(fence)),
                (Status::Lost(reason), ..) => return Err(self.lost(reason)),
                (Status::Released, ..) => return Err(closed()),
                // The key has this holder's lock, which must be renewed before it counts.
                (_, _, Ok(_)) if !attempt.passed() => continue,
                (_, _, Ok(_)) if waiting.passed() => {
                    let text = "the cluster answered too late for the ttl: raise it";
                    return Err(Error::new(ErrorKind::Timeout, text));
                }
                (_, _, Ok(_)) => {}
                (_, _, Err(refusal)) if refusal.kind() == ErrorKind::ConditionFailed => {
                    let other = match refusal.detail() {
                        Detail::ConditionFailed {
                            found: Some((other, _)),
                            ..
                        } => Some(other),
                        _ => None,
                    };
                    if is_last || !goes_on(other) {
                        return Ok(Err(refusal));
                    }
                    is_patient = true;
                    backoff = BACKOFF;
                    self.waiter.sleep(waiting).await;
                }
                (_, _, Err(error)) if error.retryable() && is_patient && !waiting.passed() => {
                    env.sleep(backoff.jittered(env).min(waiting.remaining()))
                        .await;
                }
                (_, _, Err(error)) => return Err(error),
            }
            attempt = env.deadline(timeout.min(waiting.remaining().max(TIMEOUT_MIN)));
        }
    }

    fn start_maintenance(self: &Arc<Self>) {
        if !std::mem::replace(&mut self.progress.lock().is_maintained, true) {
            self.env().spawn(Arc::clone(self).maintain());
        }
    }

    /// Renews the lock while it is held, and cleans up after its holder has stopped.
    async fn maintain(self: Arc<Self>) {
        let env = self.env();
        // A request to a leader that hangs must leave time to ask another.
        let timeout = (self.ttl / 3).clamp(TIMEOUT_MIN, BACKGROUND_TIMEOUT_MAX);
        // An attempt to take the lock may still be in flight.
        drop(self.turn.lock().await);
        self.expire_prefetched().await;
        self.waiter.leave(env.deadline(timeout)).await;
        loop {
            let next = self.life.lock().next(env.uptime());
            match next {
                // The state machine has taken note of the failure.
                Next::Send => drop(self.send(env.deadline(timeout)).await),
                Next::Wait(pause) => {
                    let pause = env.deadline(pause.min(CLUSTER_INTERVAL));
                    let _passed = pause.limit(self.ended.notified()).await;
                    if self.may_be_forgotten() {
                        self.life.lock().renew_now(env.uptime());
                    }
                }
                Next::Finish => return,
            }
        }
    }

    /// Sends the next request and gives its reply to the state machine. Returns false if there is none to send.
    /// The request runs to its end even if the caller gives up, because the cleanup needs its result.
    ///
    /// # Errors
    /// `ConditionFailed` if this holder has to wait, `InvalidArgument` if the key of a lock has another value.
    /// Otherwise as for a write.
    async fn send(self: &Arc<Self>, deadline: Deadline) -> Result<bool> {
        let holder = Arc::clone(self);
        let sending = async move {
            let _turn = deadline.limit(holder.turn.lock()).await?;
            let sent = holder.env().uptime();
            let Some(request) = holder.life.lock().request(sent) else {
                return Ok(false);
            };
            let result = holder.call(&request, deadline).await;
            let reply = holder.reply(&result);
            if result
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::StorageFull)
            {
                // A full node takes the job back, but not its error.
                holder.progress.lock().error = None;
            }
            if let (
                Request::Delete(_),
                Reply::Failed {
                    maybe_applied: true,
                    ..
                },
            ) = (&request, &reply)
            {
                holder.progress.lock().may_be_finished = true;
            }
            holder
                .life
                .lock()
                .reply(&request, sent, reply.clone(), holder.env().uptime());
            match (result, reply, request) {
                (_, Reply::Gone(FOREIGN), Request::Take) => Err(Error::invalid(
                    "the key has a value that is not a lock: use another key, or delete the value",
                )),
                // The caller cannot repeat this request.
                (Err(error), Reply::Gone(_), Request::Take)
                | (Err(error), Reply::Failed { .. }, _) => Err(error.with_request(None)),
                _ => Ok(true),
            }
        };
        let mut detached = Detached {
            env: self.env(),
            future: None,
        };
        let sent = detached.future.insert(Box::pin(sending)).await;
        detached.future = None;
        sent
    }

    /// The command for a request. `None` if it concerns a job that this holder never learned of.
    fn command(&self, request: &Request) -> Option<Call> {
        let progress = self.progress.lock();
        let key = self.key.clone();
        let ttl_ms = milliseconds(self.ttl);
        let waits = match progress.prefetch {
            Prefetch::Successor => commands::PREFETCHES,
            _ => u64::from(progress.waits),
        };
        let ticket = || self.waiter.ticket().pack();
        let call = match (self.subject, request) {
            (Subject::Lock { permits }, Request::Renew(own) | Request::Delete(own)) => {
                let command = if let Request::Renew(_) = request {
                    Command::Renew
                } else {
                    Command::Release
                };
                command.call([
                    key,
                    self.value.clone(),
                    pack([permits.into(), own.time().0]),
                ])
            }
            (Subject::Lock { permits }, _) => Command::Acquire.call([
                key,
                self.value.clone(),
                pack([permits.into(), waits]),
                ticket(),
            ]),
            (Subject::Job { .. }, Request::Renew(_) | Request::Delete(_)) => {
                let lease = progress
                    .job
                    .map(|[due, serial]| pack([due, serial, self.id]))?;
                // Without an ending, the job is given back. That is no attempt if the worker never got it.
                let unasked = if progress.undelivered.is_some() {
                    Ending::Unseen
                } else {
                    Ending::Released
                };
                let (ending, delay_ms) = progress.ending.unwrap_or((unasked, 0));
                match request {
                    Request::Renew(_) => Command::Extend.call([key, lease]),
                    _ => {
                        let arguments = [key, lease, pack([ending as u64, delay_ms])];
                        Command::Finish.call(arguments.into_iter().chain(progress.error.clone()))
                    }
                }
            }
            (Subject::Job { attempts_max }, _) => Command::Claim.call([
                key,
                pack([self.id, ttl_ms, attempts_max.into(), waits]),
                ticket(),
            ]),
        };
        Some(Call {
            expiry: Expiry::ElapsedMs(ttl_ms),
            ..call
        })
    }

    async fn call(&self, request: &Request, deadline: Deadline) -> Result<Option<Version>> {
        let resolved = self.bucket.resolve_or_wait(deadline).await?;
        let trace = self.env().trace();
        let shard = ShardId {
            partition: resolved.partition(&self.key),
            bucket: resolved.id,
        };
        if let Request::Delete(_) = request
            && let Some(next) = self.successor()
        {
            return Box::pin(self.finish_and_claim(request, next, &resolved, deadline)).await;
        }
        let message = match request {
            Request::Cancel(name) => {
                TransactRequest::cancel(resolved.id, name.clone(), deadline, trace)
            }
            _ => {
                let call = self.command(request).ok_or_else(|| self.refusal(None))?;
                TransactRequest {
                    naming: Naming::Partition,
                    ..TransactRequest::new(shard, [call], deadline, trace)
                }
            }
        };
        // The caller may be an event loop's thread, which must not wait for the disk.
        let message = TransactRequest {
            caller: Caller::EventLoop,
            ..message
        };
        let (reply, version) = transact(&self.bucket, &resolved, message).await?.last()?;
        match (request, reply) {
            (Request::Take, commands::Reply::Null) => return Ok(None),
            (Request::Take, commands::Reply::Array(replies)) => {
                match <[_; 2]>::try_from(replies).map_err(|_| no_reply())? {
                    job @ [commands::Reply::Bulk(_), _] => self.receive_job(job)?,
                    [other, place] => {
                        self.waiter.place(shard, &place)?;
                        return Err(self.refusal(other.into_found()));
                    }
                }
            }
            (Request::Delete(_), _) => self.progress.lock().is_finished = true,
            _ => {}
        }
        if matches!(request, Request::Take | Request::Renew(_)) {
            self.progress.lock().stored = Some((Arc::clone(&resolved.topology), shard));
        }
        if *request == Request::Take {
            self.waiter.place(shard, &commands::Reply::Null)?;
        }
        Ok(version)
    }

    fn receive_job(&self, job: [commands::Reply; 2]) -> Result<()> {
        let ([due, serial, _], _) = split_head(&job[0])?;
        let mut progress = self.progress.lock();
        progress.job = Some([due, serial]);
        progress.undelivered = Some(job);
        Ok(())
    }

    /// The error of a holder that has to wait. `other` is the lock of another one.
    fn refusal(&self, other: Option<commands::FoundValue>) -> Error {
        let key = self.key.clone();
        let found = other.map(|found| (found.value, found.version.0));
        let text = match found {
            Some(_) => "another process holds the lock: try again later, or wait for it",
            None => {
                "the lock goes to a process that has waited longer: try again later, or wait for it"
            }
        };
        Error::new(ErrorKind::ConditionFailed, text)
            .with_detail(Detail::ConditionFailed { key, found })
    }

    fn reply(&self, result: &Result<Option<Version>>) -> Reply {
        let error = match result {
            Ok(version) => return Reply::Done(*version),
            Err(error) => error,
        };
        let Detail::ConditionFailed { found, .. } = error.detail() else {
            let name = error.request().map(str::to_owned);
            // Another owner takes over from one with a bad disk or clock.
            let passing = [
                ErrorKind::Io,
                ErrorKind::StorageFull,
                ErrorKind::Corruption,
                ErrorKind::ClockSkew,
            ];
            return Reply::Failed {
                retryable: error.retryable() || passing.contains(&error.kind()),
                maybe_applied: error.maybe_applied(),
                name,
            };
        };
        match (found, self.subject) {
            (Some((value, version)), _) if *value == self.value => {
                Reply::Own(Version::from_number(*version))
            }
            (Some((value, _)), _) if value.starts_with(LOCK_MARK) => {
                Reply::Gone("another process has taken it")
            }
            (Some(_), _) => Reply::Gone(FOREIGN),
            (None, Subject::Lock { .. }) => Reply::Gone("it has expired, or its key was deleted"),
            (None, Subject::Job { .. }) => Reply::Gone("it has expired, or its queue was deleted"),
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if let Some(holders) = &mut *self.bucket.store.locks.holders.lock() {
            holders.remove(&self.id);
        }
    }
}

/// A request that continues in the background if its caller gives up.
struct Detached<'a> {
    env: &'a Env,
    future: Option<BoxFuture<'static, Result<bool>>>,
}

impl Drop for Detached<'_> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take()
            && !std::thread::panicking()
        {
            self.env.spawn(async move { drop(future.await) });
        }
    }
}
