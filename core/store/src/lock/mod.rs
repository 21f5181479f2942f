//! Distributed locks. A lock is a key in a strong bucket that ends once its time to live (TTL) has elapsed. The
//! holder renews it in the background. `life` makes the decisions, and `holder` sends the requests. Both also serve
//! the claims of jobs.
//!
//! A process that is paused for longer than the ttl loses its lock without noticing. So a lock alone cannot protect other systems.
//! The [fence](Lock::fence) can: it rises with every holder, and a resource that refuses smaller fences than it has seen is safe
//! (Kleppmann, "How to do distributed locking", 2016).

mod holder;
mod life;

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;

use super::bucket::Bucket;
use super::options::{ReadOptions, Ttl, WriteOptions};
use super::version::Version;
use crate::Condition;
pub(crate) use holder::{Guard, Locks, Subject};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_commands::{Ending, Inner};

/// Default TTL.
const TTL: Duration = Duration::from_secs(10);
/// Minimum TTL. A renewal takes a round trip, and a short pause must not cost the lock.
const TTL_MIN: Duration = Duration::from_millis(100);
/// How long `get_or_set` waits for another process by default.
const COMPUTE_WAIT: Duration = Duration::from_secs(60);

/// See [`Bucket::lock`].
#[derive(Debug)]
pub struct Acquire {
    bucket: Bucket,
    key: Bytes,
    ttl: Duration,
    wait: Option<Duration>,
    permits: u32,
}

/// A lock that this process holds until it releases, drops or loses it.
#[derive(Debug)]
pub struct Lock {
    guard: Guard,
    fence: Version,
}

/// See [`Bucket::get_or_set`].
#[derive(Debug)]
pub struct GetOrSet<F> {
    bucket: Bucket,
    key: Bytes,
    compute: F,
    ttl: Option<Ttl>,
    wait: Option<Duration>,
}

/// The first half of [`Bucket::get_or_set`].
#[doc(hidden)]
#[derive(Debug)]
pub enum Cached {
    /// The key has this value.
    Value(Bytes),
    /// The caller computes and stores the value, and then releases this lock.
    Missing(Lock),
}

impl Bucket {
    /// Takes a lock, and waits if another process holds it. Waiters get it in the order of their arrival. Only in
    /// strong buckets.
    pub fn lock(&self, key: impl Into<Bytes>) -> Acquire {
        Acquire { bucket: self.clone(), key: key.into(), ttl: TTL, wait: None, permits: 1 }
    }

    /// Returns the value of a key. If there is none, one process runs `compute` and stores the result, and the others
    /// wait for it. If that process fails or dies, the next one computes. A value that is put meanwhile is newer, and
    /// stays. Only in strong buckets.
    pub fn get_or_set<F, C>(&self, key: impl Into<Bytes>, compute: F) -> GetOrSet<F>
    where
        F: FnOnce() -> C + Send + 'static,
        C: Future<Output = Result<Bytes>> + Send,
    {
        GetOrSet { bucket: self.clone(), key: key.into(), compute, ttl: None, wait: None }
    }

    /// Returns the value of a key, or the right to compute it. Only for the crates of Ringkeep.
    ///
    /// # Errors
    /// `Timeout` if another process still computes after `wait`. Otherwise as for a write.
    #[doc(hidden)]
    pub async fn get_or_lock(&self, key: impl Into<Bytes>, wait: Option<Duration>) -> Result<Cached> {
        let key = key.into();
        let get =
            || self.get(key.clone()).options(ReadOptions { event_loop: true, ..ReadOptions::default() });
        let run = async {
            let (inner, wait) = (Inner::Computing.key(&key, [])?, wait.unwrap_or(COMPUTE_WAIT));
            if let Some(value) = get().await? {
                return Ok(Cached::Value(value));
            }
            let guard = Guard::new(self.clone(), inner, TTL, Subject::Lock { permits: 1 })?;
            let fence = guard.acquire(Some(wait)).await?;
            let text = "another process is still computing the value: try again, or raise wait";
            match (get().await?, fence) {
                (Some(value), _) => Ok(Cached::Value(value)),
                (None, Ok(fence)) => Ok(Cached::Missing(Lock { guard, fence })),
                (None, Err(_)) => Err(Error::new(ErrorKind::Timeout, text)),
            }
        };
        run.await.map_err(|error: Error| error.during("get_or_set"))
    }
}

/// Checks the time after which a lock or a claim ends.
pub(crate) fn check_ttl(name: &str, ttl: Duration) -> Result<()> {
    if ttl < TTL_MIN {
        let (ms, least) = (ttl.as_millis(), TTL_MIN.as_millis());
        let text = format!("{name}={ms} ms is below {least} ms: raise it, so that it can be renewed in time");
        return Err(Error::invalid(text));
    }
    Ok(())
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

    /// Makes the lock a semaphore, which this many may hold at once: 1 to 1,024. All must give the same number.
    #[must_use]
    pub fn permits(mut self, permits: u32) -> Self {
        self.permits = permits;
        self
    }

    async fn run(self) -> Result<Lock> {
        let Self { bucket, key, ttl, wait, permits } = self;
        check_ttl("ttl", ttl)?;
        bucket.check_key(&key)?;
        let guard = Guard::new(bucket, key, ttl, Subject::Lock { permits })?;
        Ok(Lock { fence: guard.acquire(wait).await??, guard })
    }
}

impl IntoFuture for Acquire {
    type Output = Result<Lock>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("lock")) })
    }
}

impl<F> GetOrSet<F> {
    /// Sets the time to live of a computed value. Zero means that it never expires.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(if ttl.is_zero() { Ttl::Never } else { Ttl::After(ttl) });
        self
    }

    /// Sets how long to wait for another process that computes the value. Default 60 s.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }
}

impl<F, C> IntoFuture for GetOrSet<F>
where
    F: FnOnce() -> C + Send + 'static,
    C: Future<Output = Result<Bytes>> + Send,
{
    type Output = Result<Bytes>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        let Self { bucket, key, compute, ttl, wait } = self;
        Box::pin(async move {
            // Dropping the lock releases it.
            let _lock = match bucket.get_or_lock(key.clone(), wait).await? {
                Cached::Value(value) => return Ok(value),
                Cached::Missing(lock) => lock,
            };
            let value = compute().await?;
            let stored = bucket.put(key, value.clone()).options(WriteOptions {
                ttl,
                condition: Some(Condition::Absent),
                ..WriteOptions::default()
            });
            match stored.await {
                Err(error) if error.kind() != ErrorKind::ConditionFailed => {
                    Err(error.with_request(None).during("get_or_set"))
                }
                _ => Ok(value),
            }
        })
    }
}

impl Lock {
    /// Returns the fencing token, which is greater for each later holder. Pass it to the protected
    /// resource, which can then refuse requests of earlier holders.
    #[must_use]
    pub fn fence(&self) -> Version {
        self.fence
    }

    /// Checks that this process still holds the lock.
    ///
    /// # Errors
    /// `ConditionFailed` once the lock is lost or released, and from then on. Stop the protected work then.
    pub fn check(&self) -> Result<()> {
        self.guard.check().map_err(|error| error.during("lock"))
    }

    /// Releases the lock, so that the next waiting process can take it. Does nothing if the lock was
    /// released before.
    ///
    /// # Errors
    /// `ConditionFailed` if the lock was lost before. After any other error, the lock is not renewed any more,
    /// and the release is repeated in the background.
    pub fn release(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.guard.finish(Ending::Released, 0).await.map_err(|error| error.during("release"))
        })
    }
}
