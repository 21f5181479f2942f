//! Distributed locks. A lock is a key in a strong bucket that ends once its time to live (TTL) has elapsed. The
//! holder renews it in the background. `life` makes the decisions; this module sends the requests.
//!
//! A process that is paused for longer than the ttl loses its lock without noticing. So a lock alone cannot protect other systems.
//! The [fence](Lock::fence) can: it rises with every holder, and a resource that refuses smaller fences than it has seen is safe
//! (Kleppmann, "How to do distributed locking", 2016).

mod life;

use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::bucket::Bucket;
use super::options::milliseconds;
use super::strong::transact;
use super::version::Version;
use life::{Life, Next, Reply, Request, Status};
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_commands::{Call, Expected, Expiry};
use ringkeep_peers::{Caller, TransactRequest};

/// Default TTL.
const TTL: Duration = Duration::from_secs(10);
/// Minimum TTL. A renewal takes a round trip, and a short pause must not cost the lock.
const TTL_MIN: Duration = Duration::from_millis(100);
/// Start of the value of each lock. It distinguishes locks from other values.
const MARK: &[u8] = b"lock:";
/// Longest pause between attempts to take a lock that another process holds.
const PAUSE: Duration = Duration::from_millis(100);
/// The least timeout of a repeated request, and the longest of one in the background.
const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

/// See [`Bucket::lock`].
#[derive(Debug)]
pub struct Acquire {
    bucket: Bucket,
    key: Bytes,
    ttl: Duration,
    wait: Option<Duration>,
}

/// A lock that this process holds until it releases, drops or loses it.
#[derive(Debug)]
pub struct Lock {
    holder: Arc<Holder>,
    /// `None` while the lock is being acquired.
    fence: Option<Version>,
}

/// The part of a lock that its handle shares with its background task.
#[derive(Debug)]
struct Holder {
    bucket: Bucket,
    key: Bytes,
    /// A random number that identifies the holder.
    id: u64,
    /// `MARK` and the id.
    value: Bytes,
    ttl: Duration,
    life: Mutex<Life>,
    /// Held during each request.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the background task when the holder stops.
    ended: tokio::sync::Notify,
}

/// The locks of a store that are being acquired, held or released. `None` once the store closes.
#[derive(Debug)]
pub(crate) struct Locks(Mutex<Option<BTreeMap<u64, Weak<Holder>>>>);

impl Locks {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Some(BTreeMap::new())))
    }

    /// Releases all locks, as far as the cluster can be reached, and refuses new ones.
    pub(crate) async fn close(&self, deadline: Deadline) {
        let holders = self.0.lock().take().unwrap_or_default();
        let holders: Vec<_> = holders.values().filter_map(Weak::upgrade).collect();
        holders.iter().for_each(|holder| holder.end());
        let release = async |holder: &Arc<Holder>| {
            while holder.send(deadline).await.is_ok_and(|sent| sent) {}
        };
        join_all(holders.iter().map(release)).await;
    }
}

impl Bucket {
    /// Takes a lock, and waits if another process holds it. Only in strong buckets.
    pub fn lock(&self, key: impl Into<Bytes>) -> Acquire {
        Acquire { bucket: self.clone(), key: key.into(), ttl: TTL, wait: None }
    }
}

impl Acquire {
    /// Sets the TTL: how long the lock remains after its holder has died. At least 100 ms, default
    /// 10 s.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long to wait for another holder, or for a cluster that cannot be reached. Zero tries once. By
    /// default, the call waits for another holder as long as the TTL, but fails if its first attempt does.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    async fn run(self) -> Result<Lock> {
        let Self { bucket, key, ttl, wait } = self;
        if ttl < TTL_MIN {
            return Err(Error::invalid(format!(
                "ttl={} ms is below {} ms: raise it, so that the lock can be renewed in time",
                ttl.as_millis(),
                TTL_MIN.as_millis()
            )));
        }
        // If the caller gives up or the call fails, dropping `lock` undoes whatever was sent.
        let mut lock = Lock { holder: Holder::new(bucket, key, ttl)?, fence: None };
        lock.fence = Some(lock.holder.acquire(wait).await?);
        lock.holder.env().spawn(Arc::clone(&lock.holder).maintain());
        Ok(lock)
    }
}

impl IntoFuture for Acquire {
    type Output = Result<Lock>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("lock")) })
    }
}

impl Lock {
    /// Returns the fencing token, which is greater for each later holder. Pass it to the protected
    /// resource, which can then refuse requests of earlier holders.
    #[must_use]
    pub fn fence(&self) -> Version {
        self.fence.unwrap_or(Version::from_number(0))
    }

    /// Checks that this process still holds the lock.
    ///
    /// # Errors
    /// `ConditionFailed` once the lock is lost or released, and from then on. Stop the protected work then.
    pub fn check(&self) -> Result<()> {
        match self.holder.status() {
            Status::Held => Ok(()),
            Status::Lost(reason) => Err(lost(reason)),
            _ => {
                Err(Error::new(ErrorKind::ConditionFailed, "the lock was released before: acquire it again"))
            }
        }
        .map_err(|error| error.during("lock"))
    }

    /// Releases the lock, so that the next waiting process can take it. Does nothing if the lock was
    /// released before.
    ///
    /// # Errors
    /// `ConditionFailed` if the lock was lost before. After any other error, the lock is not renewed any more,
    /// and the release is repeated in the background.
    pub async fn release(&self) -> Result<()> {
        let holder = &self.holder;
        holder.end();
        let deadline = holder.env().deadline(holder.bucket.store.timeout());
        let mut sent = Ok(true);
        while matches!(sent, Ok(true)) && holder.life.lock().stored().is_some() {
            sent = holder.send(deadline).await;
        }
        match holder.status() {
            Status::Lost(reason) => Err(lost(reason)),
            _ => sent.map(drop).map_err(|error| error.maybe_applied_if(true)),
        }
        .map_err(|error| error.during("release"))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.holder.end();
        if self.fence.is_none() {
            self.holder.env().spawn(Arc::clone(&self.holder).maintain());
        }
    }
}

fn lost(reason: &str) -> Error {
    Error::new(
        ErrorKind::ConditionFailed,
        format!("the lock is lost: {reason}. Stop the work that it protects, and acquire it again"),
    )
}

fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the store is closed: open it again")
}

impl Holder {
    fn new(bucket: Bucket, key: Bytes, ttl: Duration) -> Result<Arc<Self>> {
        let id = bucket.env().random();
        let value = Bytes::from([MARK, format!("{id:016x}").as_bytes()].concat());
        let (life, turn, ended) = (Mutex::new(Life::new(ttl)), Default::default(), Default::default());
        let holder = Arc::new(Self { bucket, key, id, value, ttl, life, turn, ended });
        let added =
            holder.bucket.store.locks.0.lock().as_mut().map(|all| all.insert(id, Arc::downgrade(&holder)));
        added.map(|_| holder).ok_or_else(closed)
    }

    fn env(&self) -> &Env {
        self.bucket.env()
    }

    fn status(&self) -> Status {
        self.life.lock().status(self.env().uptime())
    }

    fn end(&self) {
        self.life.lock().end(self.env().uptime());
        self.ended.notify_one();
    }

    /// Tries to take the lock until the wait is over. Returns the fence.
    async fn acquire(self: &Arc<Self>, wait: Option<Duration>) -> Result<Version> {
        let (env, timeout) = (self.env(), self.bucket.store.timeout());
        let (waiting, mut attempt) = (env.deadline(wait.unwrap_or(self.ttl)), env.deadline(timeout));
        // The last refusal, and the time that failed attempts have taken.
        let (mut refusal, mut failing) = (None, Duration::ZERO);
        loop {
            let sent = self.send(attempt).await;
            let stored = self.life.lock().stored();
            match (self.status(), stored, sent) {
                (Status::Held, Some(fence), _) => return Ok(fence),
                (Status::Lost(reason), ..) => return Err(lost(reason)),
                (Status::Released, ..) => return Err(closed()),
                // The key has this holder's lock, which must be renewed before it counts.
                (_, _, Ok(_)) if !attempt.passed() => continue,
                (_, _, Ok(_)) => failing += attempt.age(),
                (_, _, Err(error)) if error.kind() == ErrorKind::ConditionFailed => refusal = Some(error),
                (_, _, Err(error)) if error.retryable() && (wait.is_some() || refusal.is_some()) => {
                    failing += attempt.age();
                    if waiting.passed() && (refusal.is_none() || failing > waiting.age() / 2) {
                        return Err(error);
                    }
                }
                (_, _, Err(error)) => return Err(error),
            }
            if waiting.passed() {
                let late = || {
                    Error::new(
                        ErrorKind::Timeout,
                        "the cluster answered too late for the lock's ttl: raise the ttl",
                    )
                };
                return Err(refusal.unwrap_or_else(late));
            }
            let pause = PAUSE.min(self.ttl / 4);
            let micros = env.random_below(u64::try_from(pause.as_micros()).unwrap_or(1));
            env.sleep((pause / 2 + Duration::from_micros(micros)).min(waiting.remaining())).await;
            attempt = env.deadline(timeout.min(waiting.remaining().max(TIMEOUTS.0)));
        }
    }

    /// Renews the lock while it is held, and cleans up after its holder has stopped.
    async fn maintain(self: Arc<Self>) {
        let env = self.env();
        // A request to a leader that hangs must leave time to ask another.
        let timeout = (self.ttl / 3).clamp(TIMEOUTS.0, TIMEOUTS.1);
        // An attempt to take the lock may still be in flight.
        drop(self.turn.lock().await);
        loop {
            let next = self.life.lock().next(env.uptime());
            match next {
                // The state machine has taken note of the failure.
                Next::Send => drop(self.send(env.deadline(timeout)).await),
                Next::Wait(pause) => drop(env.deadline(pause).limit(self.ended.notified()).await),
                Next::Finish => return,
            }
        }
    }

    /// Sends the next request and gives its reply to the state machine. Returns false if there is none to send.
    /// The request runs to its end even if the caller gives up, because the cleanup needs its result.
    ///
    /// # Errors
    /// `ConditionFailed` if another process holds a lock that this one is acquiring, `InvalidArgument` if its
    /// key has another value. Otherwise as for a write.
    async fn send(self: &Arc<Self>, deadline: Deadline) -> Result<bool> {
        let holder = Arc::clone(self);
        let sending = async move {
            let _turn = deadline.limit(holder.turn.lock()).await?;
            let sent = holder.env().uptime();
            let Some(request) = holder.life.lock().request(sent) else { return Ok(false) };
            let result = holder.call(&request, deadline).await;
            let reply = holder.reply(&result);
            holder.life.lock().reply(&request, sent, reply.clone(), holder.env().uptime());
            match (result, reply, request) {
                (Err(error), Reply::Gone(TAKEN), Request::Take) => {
                    let held = Error::new(
                        ErrorKind::ConditionFailed,
                        "another process holds the lock: try again later, or wait for it",
                    );
                    Err(held.with_detail(error.detail().clone()))
                }
                (_, Reply::Gone(_), Request::Take) => Err(Error::invalid(
                    "the key has a value that is not a lock: use another key, or delete the value",
                )),
                // The caller cannot repeat this request.
                (Err(error), Reply::Failed { .. }, _) => Err(error.with_request(None)),
                _ => Ok(true),
            }
        };
        let mut detached = Detached { env: self.env(), future: None };
        let sent = detached.future.insert(Box::pin(sending)).await;
        detached.future = None;
        sent
    }

    async fn call(&self, request: &Request, deadline: Deadline) -> Result<Option<Version>> {
        let resolved = self.bucket.resolve_or_wait(deadline).await?;
        let (key, trace) = (|| self.key.clone(), self.env().trace());
        let put = || Call::put(key(), self.value.clone(), Expiry::ElapsedMs(milliseconds(self.ttl)));
        let checked = |expected, call| {
            let calls = [Call::check(key(), expected), call];
            let new = TransactRequest::on_keys(&resolved.topology, resolved.id, calls, deadline, trace);
            TransactRequest { is_replaceable: true, ..new }
        };
        let request = match request {
            Request::Take => checked(Expected::Absent, put()),
            Request::Renew(own) => checked(Expected::Version(own.time()), put()),
            Request::Delete(own) => checked(Expected::Version(own.time()), Call::delete(key())),
            Request::Cancel(name) => TransactRequest::cancel(resolved.id, name.clone(), deadline, trace),
        };
        // The caller may be an event loop's thread, which must not wait for the disk.
        let request = TransactRequest { caller: Caller::EventLoop, ..request };
        Ok(transact(&self.bucket, &resolved, request).await?.version)
    }

    fn reply(&self, result: &Result<Option<Version>>) -> Reply {
        let error = match result {
            Ok(version) => return Reply::Done(*version),
            Err(error) => error,
        };
        let Detail::ConditionFailed { found, .. } = error.detail() else {
            let name = error.request().map(str::to_owned);
            // Another owner takes over from one with a bad disk or clock.
            let passing =
                [ErrorKind::Io, ErrorKind::StorageFull, ErrorKind::Corruption, ErrorKind::ClockSkew];
            return Reply::Failed {
                retryable: error.retryable() || passing.contains(&error.kind()),
                maybe_applied: error.maybe_applied(),
                name,
            };
        };
        match found {
            Some((value, version)) if *value == self.value => Reply::Own(Version::from_number(*version)),
            Some((value, _)) if value.starts_with(MARK) => Reply::Gone(TAKEN),
            Some(_) => Reply::Gone("another value was stored under its key"),
            None => Reply::Gone("it has expired, or its key was deleted"),
        }
    }
}

const TAKEN: &str = "another process has taken it";

impl Drop for Holder {
    fn drop(&mut self) {
        if let Some(holders) = &mut *self.bucket.store.locks.0.lock() {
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
        if let Some(future) = self.future.take().filter(|_| !std::thread::panicking()) {
            self.env.spawn(async move { drop(future.await) });
        }
    }
}
