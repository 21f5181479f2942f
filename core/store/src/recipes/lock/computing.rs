//! `get_or_set`. The caller that computes a value holds a lock, which is also its right to store the result. Of the
//! callers in one store, one waits at the leader, and the others share its answer.

use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Guard, Lock, Subject, TTL};
use crate::bucket::{Bucket, StrongBucket};
use crate::options::{ReadOptions, Ttl, WriteOptions};
use crate::version::Version;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_commands::Inner;

/// How long a caller waits for others by default.
const WAIT: Duration = Duration::from_secs(60);
/// A caller computes for itself after this many computations have stored nothing. So one failure causes no stampede,
/// and the callers of a service that is down do not fail one after the other.
const FAILURES_MAX: u64 = 2;

/// See [`StrongBucket::get_or_set`].
#[derive(Debug)]
pub struct GetOrSet<F> {
    bucket: Bucket,
    key: Bytes,
    compute: F,
    ttl: Option<Ttl>,
    wait: Option<Duration>,
}

/// The first half of [`StrongBucket::get_or_set`].
#[derive(Debug)]
pub enum Cached {
    /// The key has this value.
    Value(Bytes),
    /// The caller computes the value, and passes it to [`Lock::fill`].
    Missing(Lock),
}

/// The missing values for which callers of a store wait, by bucket and key.
#[derive(Default, Debug)]
pub(crate) struct Computations(Mutex<BTreeMap<(String, Bytes), Arc<Computation>>>);

#[derive(Default, Debug)]
struct Computation {
    /// Held by the caller that asks the leader.
    turn: tokio::sync::Mutex<()>,
    seen: Mutex<Seen>,
}

#[derive(Default, Debug)]
struct Seen {
    /// The numbers of callers that have arrived, and that have left.
    arrived: u64,
    left: u64,
    /// The value, and how many callers had arrived before its read. It may be too old for later ones.
    value: Option<(Bytes, u64)>,
    /// The last known holder of the lock.
    holder: Option<Bytes>,
    /// How often the lock has passed to another holder without a value in between.
    failures: u64,
}

/// One caller that has found no value.
struct Caller<'a> {
    bucket: &'a Bucket,
    key: Bytes,
    computation: Arc<Computation>,
    number: u64,
    earlier_failures: u64,
}

impl<'a> Caller<'a> {
    fn arrive(bucket: &'a Bucket, key: Bytes) -> Self {
        let mut all = bucket.store.computations.0.lock();
        let computation = all
            .entry((bucket.name().to_owned(), key.clone()))
            .or_default();
        let mut seen = computation.seen.lock();
        seen.arrived += 1;
        Self {
            bucket,
            key,
            computation: Arc::clone(computation),
            number: seen.arrived,
            earlier_failures: seen.failures,
        }
    }

    /// Whether this caller still waits for others. See `FAILURES_MAX`.
    fn is_patient(&self) -> bool {
        self.computation.seen.lock().failures - self.earlier_failures < FAILURES_MAX
    }

    fn note_holder(&self, holder: &Bytes) {
        let mut seen = self.computation.seen.lock();
        if seen
            .holder
            .replace(holder.clone())
            .is_some_and(|before| before != holder)
        {
            seen.failures += 1;
        }
    }

    fn shared_value(&self) -> Option<Bytes> {
        let (value, arrived) = self.computation.seen.lock().value.clone()?;
        (self.number <= arrived).then_some(value)
    }

    async fn read(&self) -> Result<Option<Bytes>> {
        let arrived = self.computation.seen.lock().arrived;
        let found = get_cached(self.bucket, &self.key).await?;
        if let Some(value) = &found {
            let mut seen = self.computation.seen.lock();
            seen.value = Some((value.clone(), arrived));
            seen.holder = None;
        }
        Ok(found)
    }

    async fn get_or_lock(&self, lock_key: Bytes, deadline: Deadline) -> Result<Cached> {
        // A caller whose time is over still makes one attempt.
        let _turn = deadline.limit(self.computation.turn.lock()).await;
        if let Some(value) = self.shared_value() {
            return Ok(Cached::Value(value));
        }
        let guard = Guard::new(
            self.bucket.clone(),
            lock_key,
            TTL,
            Subject::Lock { permits: 1 },
        )?;
        let goes_on = |holder: Option<&Bytes>| {
            let Some(holder) = holder else { return false };
            self.note_holder(holder);
            self.is_patient()
        };
        while self.is_patient() {
            if let Ok(fence) = guard
                .acquire_while(Some(deadline.remaining()), &goes_on)
                .await?
            {
                self.note_holder(guard.value());
                return Ok(Cached::Missing(Lock { guard, fence }));
            }
            if let Some(value) = self.read().await? {
                return Ok(Cached::Value(value));
            }
            if deadline.passed() {
                let text = "another process is still computing the value: try again, or raise wait";
                return Err(Error::new(ErrorKind::Timeout, text));
            }
        }
        // This lock was never acquired, so it stores nothing.
        Ok(Cached::Missing(Lock {
            guard,
            fence: Version::from_number(0),
        }))
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let mut all = self.bucket.store.computations.0.lock();
        let mut seen = self.computation.seen.lock();
        seen.left += 1;
        if seen.left == seen.arrived {
            all.remove(&(self.bucket.name().to_owned(), self.key.clone()));
        }
    }
}

impl StrongBucket {
    /// Returns the value of a key. If there is none, one process runs `compute` and stores the result, and the others
    /// wait for it. If that process fails or dies, the next one computes. After two failures, all that have waited
    /// compute at once. If the key is written or deleted meanwhile, the result is only returned.
    pub fn get_or_set<F, C>(&self, key: impl Into<Bytes>, compute: F) -> GetOrSet<F>
    where
        F: FnOnce() -> C + Send + 'static,
        C: Future<Output = Result<Bytes>> + Send,
    {
        GetOrSet {
            bucket: self.0.clone(),
            key: key.into(),
            compute,
            ttl: None,
            wait: None,
        }
    }

    /// Returns the value of a key, or the right to compute it.
    ///
    /// # Errors
    /// `Timeout` if another process still computes after `wait`. Otherwise as for a write.
    pub async fn get_or_lock(
        &self,
        key: impl Into<Bytes>,
        wait: Option<Duration>,
    ) -> Result<Cached> {
        let key = key.into();
        let run = async {
            let lock_key = Inner::Computing.key(&key, [])?;
            if let Some(value) = get_cached(self, &key).await? {
                return Ok(Cached::Value(value));
            }
            Caller::arrive(self, key)
                .get_or_lock(lock_key, self.env().deadline(wait.unwrap_or(WAIT)))
                .await
        };
        run.await.map_err(|error: Error| error.during("get_or_set"))
    }
}

async fn get_cached(bucket: &Bucket, key: &Bytes) -> Result<Option<Bytes>> {
    bucket
        .get(key.clone())
        .options(ReadOptions {
            event_loop: true,
            ..ReadOptions::default()
        })
        .await
}

impl Lock {
    /// The second half of [`StrongBucket::get_or_set`].
    ///
    /// # Errors
    /// As for a write.
    pub fn fill(&self, value: Bytes, options: WriteOptions) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let filled = self
                .guard
                .fill(
                    value,
                    &WriteOptions {
                        event_loop: true,
                        ..options
                    },
                )
                .await;
            filled.map_err(|error| error.with_request(None).during("get_or_set"))
        })
    }
}

impl<F> GetOrSet<F> {
    /// Sets the time to live of a computed value. Zero means that it never expires.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(if ttl.is_zero() {
            Ttl::Never
        } else {
            Ttl::After(ttl)
        });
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
        let Self {
            bucket,
            key,
            compute,
            ttl,
            wait,
        } = self;
        Box::pin(async move {
            // Dropping the lock releases it.
            let lock = match bucket.strong().get_or_lock(key, wait).await? {
                Cached::Value(value) => return Ok(value),
                Cached::Missing(lock) => lock,
            };
            let value = compute().await?;
            lock.fill(
                value.clone(),
                WriteOptions {
                    ttl,
                    ..WriteOptions::default()
                },
            )
            .await?;
            Ok(value)
        })
    }
}
