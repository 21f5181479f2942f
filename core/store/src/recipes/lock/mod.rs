//! Distributed locks. A lock is a key in a strong bucket that ends once its time to live (TTL) has elapsed. The
//! holder renews it in the background. `life` makes the decisions, and `holder` sends the requests. Both also serve
//! the claims of jobs.
//!
//! A process that is paused for longer than the ttl loses its lock without noticing. So a lock alone cannot protect other systems.
//! The [fence](Lock::fence) can: it rises with every holder, and a resource that refuses smaller fences than it has seen is safe
//! (Kleppmann, "How to do distributed locking", 2016).

mod computing;
mod holder;
mod life;

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;

use crate::bucket::{Bucket, StrongBucket};
use crate::version::Version;
pub(crate) use computing::Computations;
pub use computing::{Cached, GetOrSet};
pub(crate) use holder::{Guard, Locks, Subject};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, Result};
use ringkeep_commands::Ending;

/// Default TTL.
const TTL: Duration = Duration::from_secs(10);
/// Minimum TTL. A renewal takes a round trip, and a short pause must not cost the lock.
const TTL_MIN: Duration = Duration::from_millis(100);

/// See [`StrongBucket::lock`].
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

impl StrongBucket {
    /// Takes a lock, and waits if another process holds it. Waiters get it in the order of their arrival.
    pub fn lock(&self, key: impl Into<Bytes>) -> Acquire {
        Acquire {
            bucket: self.0.clone(),
            key: key.into(),
            ttl: TTL,
            wait: None,
            permits: 1,
        }
    }
}

/// Checks the time after which a lock or a claim ends.
pub(crate) fn check_ttl(name: &str, ttl: Duration) -> Result<()> {
    if ttl < TTL_MIN {
        let ms = ttl.as_millis();
        let least = TTL_MIN.as_millis();
        let text = format!(
            "{name}={ms} ms is below {least} ms: raise it, so that it can be renewed in time"
        );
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

    /// Makes the lock a semaphore, which this many may hold at once: 1 to 1,024. All present holders count, whichever
    /// number they have given.
    #[must_use]
    pub fn permits(mut self, permits: u32) -> Self {
        self.permits = permits;
        self
    }

    async fn run(self) -> Result<Lock> {
        let Self {
            bucket,
            key,
            ttl,
            wait,
            permits,
        } = self;
        check_ttl("ttl", ttl)?;
        bucket.check_key(&key)?;
        let guard = Guard::new(bucket, key, ttl, Subject::Lock { permits })?;
        Ok(Lock {
            fence: guard.acquire(wait).await??,
            guard,
        })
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
        self.fence
    }

    /// Notes that a block of the application runs under this lock, so that `close` waits for it.
    pub fn begin_block(&self) {
        self.guard.begin_work();
    }

    /// Checks that this process still holds the lock. It counts as lost if the store has found a cluster that was restored
    /// from the archive, and that has not renewed it yet.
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
            self.guard
                .finish(Ending::Released, 0)
                .await
                .map_err(|error| error.during("release"))
        })
    }
}
