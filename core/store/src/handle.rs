//! The `Store` handle of a node or client. It tracks the latest time seen in replies, so that a later write
//! of the same program always supersedes an earlier one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::admin::Status;
use super::bucket::Bucket;
use super::options::check_timeout;
use crate::recipes::feed::Feeds;
use crate::recipes::lock::{Computations, Locks};
use crate::recipes::waiters::Waiters;
use crate::unarchived::Unarchived;
use crate::{Driver, Readiness};
use ringkeep_base::CollectMap;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::settings::TimeoutSettings;
use ringkeep_peers::{AdminOperation, no_cluster};
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_ring::{BucketSettings, Consistency};

/// How long `ready` waits by default. The machines of a new cluster often start one after another.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `close` tries to release locks, at most half of its timeout.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The default timeout of `close` while a worker runs a job. Most platforms kill a process 30 s after SIGTERM.
const WORKER_CLOSE_TIMEOUT: Duration = Duration::from_secs(25);

/// Defaults for calls whose options and bucket specify nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Defaults {
    /// Consistency level of an eventual default bucket. Other buckets have their own.
    pub consistency: Option<Consistency>,
    /// Whether fallbacks may stand in for unavailable owners of an eventual default bucket.
    pub sloppy: Option<bool>,
    /// Timeout of an operation. The default is `timeout_ms` of the settings.
    pub timeout: Option<Duration>,
}

/// Handle to a cluster, for a node or a client. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Store(pub(crate) Arc<StoreInner>);

#[derive(Debug)]
pub(crate) struct StoreInner {
    pub(crate) driver: Arc<Driver>,
    pub(crate) defaults: Defaults,
    pub(crate) locks: Locks,
    pub(crate) computations: Computations,
    pub(crate) waiters: Waiters,
    pub(crate) feeds: Feeds,
    pub(crate) unarchived: Unarchived,
    floor: AtomicU64,
    /// Whether the backend stops with the last handle.
    owns_backend: bool,
}

impl Drop for StoreInner {
    fn drop(&mut self) {
        if self.owns_backend {
            self.driver.abandon();
        }
    }
}

impl StoreInner {
    /// Returns the timeout of calls that specify none.
    pub(crate) fn timeout(&self) -> Duration {
        self.defaults
            .timeout
            .unwrap_or(self.driver.settings().timeout())
    }

    /// Returns the latest time seen in replies. New writes get a later one.
    pub(crate) fn floor(&self) -> Time {
        Time(self.floor.load(Ordering::Acquire))
    }

    /// Raises the floor to a time from a reply.
    pub(crate) fn absorb(&self, now: Time) {
        self.floor.fetch_max(now.0, Ordering::AcqRel);
    }

    /// Discards a time that a member rejected as wrong.
    pub(crate) fn forget(&self, wrong: Time) {
        // Keep the time if another reply has already replaced it.
        let _newer = self
            .floor
            .compare_exchange(wrong.0, 0, Ordering::AcqRel, Ordering::Acquire);
    }
}

impl Store {
    /// Creates a store that runs its operations on `driver`.
    #[must_use]
    pub fn over(driver: Arc<Driver>, defaults: Defaults) -> Self {
        Self::new(driver, defaults, true)
    }

    /// Like `over`, for a backend that keeps running when this store is dropped.
    #[must_use]
    pub fn borrowing(driver: Arc<Driver>) -> Self {
        Self::new(driver, Defaults::default(), false)
    }

    fn new(driver: Arc<Driver>, defaults: Defaults, owns_backend: bool) -> Self {
        Self(Arc::new(StoreInner {
            driver,
            defaults,
            locks: Locks::new(),
            computations: Computations::default(),
            waiters: Waiters::default(),
            feeds: Feeds::default(),
            unarchived: Unarchived::default(),
            floor: AtomicU64::new(0),
            owns_backend,
        }))
    }

    /// Returns the runtime environment. Other threads enter `env().handle()` before polling an operation.
    #[must_use]
    pub fn env(&self) -> &Env {
        self.0.driver.env()
    }

    /// Opens a bucket by name. Each operation checks that it exists.
    #[must_use]
    pub fn bucket(&self, name: &str) -> Bucket {
        Bucket::named(Arc::clone(&self.0), name)
    }

    /// Opens the default bucket.
    #[must_use]
    pub fn default_bucket(&self) -> Bucket {
        self.bucket(BUCKET_DEFAULT)
    }

    /// Waits until all keys can be read and written. A node must have joined a cluster and reach enough
    /// members. An ephemeral node also waits until any one other member may stop. `/started` on the admin port
    /// reports the same. The default timeout is one minute.
    pub fn ready(&self, timeout: Option<Duration>) -> BoxFuture<'static, Result<()>> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            let timeout = check_timeout(timeout.unwrap_or(READY_TIMEOUT))?;
            let deadline = store.driver.env().deadline(timeout);
            let ready = store.driver.started(Readiness::Now);
            match deadline.limit(ready).await {
                Ok(result) => result,
                Err(_) => Err(Error::new(ErrorKind::Timeout, store.driver.unready())),
            }
            .map_err(|error| error.during("ready"))
        })
    }

    /// The wait of `from_env`: until an ephemeral node has been ready once, and a new cluster has loaded its archive.
    /// `wait_for_ready` turns it off. It has no time limit, because copying takes as long as it takes.
    pub async fn ready_once(&self) -> Result<()> {
        let settings = self.0.driver.settings();
        let has_to_wait = settings.ephemeral || settings.archive.is_some();
        if !has_to_wait || !settings.wait_for_ready {
            return Ok(());
        }
        self.0
            .driver
            .started(Readiness::Once)
            .await
            .map_err(|error| error.during("open"))
    }

    /// Returns the topology that is used for routing, or `None` before there is one.
    #[must_use]
    pub fn topology(&self) -> Option<Arc<ringkeep_ring::Topology>> {
        self.0.driver.topology()
    }

    /// Creates a bucket. One that exists keeps its settings. It must have the same `kind`, `colocated` and `resolver`,
    /// and `max_bytes` only if these settings have it.
    pub fn create_bucket(&self, settings: BucketSettings) -> BoxFuture<'static, Result<()>> {
        self.run(AdminOperation::CreateBucket(settings))
    }

    /// Fetches the newest topology for `buckets`, `ring` and `moving`. A client, or a process that has attached to the
    /// node of another, otherwise does so every three seconds.
    ///
    /// # Errors
    /// `QuorumUnavailable` if no member has ever sent one.
    pub async fn refresh(&self) -> Result<()> {
        let deadline = self.env().deadline(self.0.timeout());
        self.0.driver.refresh(deadline).await
    }

    /// Returns all buckets and their settings, as this store knows them. See [`Store::refresh`].
    ///
    /// # Errors
    /// `QuorumUnavailable` before the store has joined a cluster.
    pub fn buckets(&self) -> Result<Vec<BucketSettings>> {
        let topology = self.0.driver.topology().ok_or_else(no_cluster)?;
        Ok(topology.buckets.values().cloned().collect())
    }

    /// Returns the owners of each partition in the default bucket, as node ids in preference order.
    ///
    /// # Errors
    /// `QuorumUnavailable` before the store has joined a cluster.
    pub fn ring(&self) -> Result<Vec<Vec<String>>> {
        self.default_bucket().owners()
    }

    /// Returns the state of the cluster as this store sees it.
    pub fn status(&self) -> BoxFuture<'static, Result<Status>> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            let deadline = store.driver.env().deadline(store.timeout());
            let status = store.driver.status(deadline);
            let mut status = deadline
                .limit(status)
                .await
                .and_then(|result| result)
                .map_err(|error| error.during("status"))?;
            store.driver.amend(&mut status);
            Ok(status)
        })
    }

    /// Returns counters and gauges by name.
    #[must_use]
    pub fn metrics(&self) -> BTreeMap<String, f64> {
        self.0.driver.metrics().into_iter().collect_map()
    }

    /// Closes the store: waits for its claimed jobs and its operations, and releases its locks, at most for `timeout`.
    /// An ephemeral node also hands over its data and leaves within that time. A job that still runs returns after
    /// its ttl, and that is no attempt. Idempotent.
    pub fn close(&self, timeout: Option<Duration>) -> BoxFuture<'static, Result<()>> {
        let store = self.clone();
        Box::pin(async move { store.close_now(store.drain(timeout).await).await })
    }

    /// Refuses new claims. Returns whether `drain` has to wait.
    #[must_use]
    pub fn begin_close(&self) -> bool {
        self.0.locks.begin_close()
    }

    /// The first half of `close`: waits for claimed jobs, and for blocks that hold a lock. Returns the time that is left.
    pub async fn drain(&self, timeout: Option<Duration>) -> Duration {
        let settings = self.0.driver.settings();
        let close_ms = settings.timeouts.close_ms;
        let timeout = match timeout {
            Some(timeout) => timeout,
            None if close_ms == TimeoutSettings::default().close_ms
                && self.0.locks.has_worker() =>
            {
                WORKER_CLOSE_TIMEOUT
            }
            None => Duration::from_millis(close_ms),
        };
        // The time that stays for `close_now`, in which an ephemeral node also hands over its data.
        let kept = if settings.ephemeral {
            timeout / 2
        } else {
            RELEASE_TIMEOUT.min(timeout / 4)
        };
        let deadline = self.env().deadline(timeout);
        self.0
            .locks
            .drain(self.env(), timeout.saturating_sub(kept))
            .await;
        deadline.remaining().max(kept)
    }

    /// The second half of `close`: releases the locks and stops the store, without waiting for jobs.
    pub fn close_now(&self, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            store.feeds.close();
            let releasing = store
                .driver
                .env()
                .deadline(RELEASE_TIMEOUT.min(timeout / 2));
            store.locks.close(releasing).await;
            let closing = store.driver.close(timeout.saturating_sub(releasing.age()));
            closing.await.map_err(|error| error.during("close"))
        })
    }
}

/// Returns the driver.
#[must_use]
pub fn driver_of(store: &Store) -> &Arc<Driver> {
    &store.0.driver
}
