//! The bucket handle of all language bindings. [`BucketHandle::run`] takes every [`Operation`];
//! scans and transactions have handles of their own.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::{Error, Result};
use ringkeep_store::{Bucket, Cached, ReadOptions, ScanOptions, TimeLimit, WriteOptions};
use serde::Serialize;

use crate::admin::text;
use crate::op::{Kind, Op, repeated};
use crate::operations::Operation;
use crate::options::small;
use crate::reply::Reply;
use crate::scan::ScanHandle;
use crate::store::{Inner, Shared, StoreHandle};
use crate::strong::{LockHandle, LockOptions, TransactionHandle};

/// A named keyspace of a store. Cheap to clone. It fails after the store is closed and in a forked child.
#[derive(Clone, Debug)]
pub struct BucketHandle(pub(crate) Arc<Shared<Bucket>>);

impl BucketHandle {
    pub(crate) fn new(inner: &Arc<Inner>, bucket: Bucket) -> Self {
        Self(Shared::new(inner, bucket))
    }

    /// Returns a handle for callers that resolve siblings themselves. Its operations fail if the bucket is
    /// strong.
    ///
    /// # Errors
    /// `Closed`, `Forked`.
    pub fn with_siblings(self) -> Result<Self> {
        Ok(Self::new(
            &self.0.inner,
            Bucket::clone(&self.bucket()?.eventual()),
        ))
    }

    /// The bucket's store, if this process has inherited it through a fork.
    #[must_use]
    #[inline]
    pub fn inherited_store(&self) -> Option<StoreHandle> {
        self.0
            .inner
            .scope
            .is_forked()
            .then(|| StoreHandle(Arc::clone(&self.0.inner)))
    }

    /// The bucket's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.object().map_or("", Bucket::name)
    }

    fn bucket(&self) -> Result<&Bucket> {
        self.0.inner.scope.check()?;
        self.0.object()
    }

    /// Prepares an operation. It starts when the caller waits for it or starts it. A plain get whose value is at
    /// hand ends here, without a future.
    #[inline]
    pub fn run(&self, operation: Operation) -> Op<Reply> {
        if let Operation::Get { key, options } = &operation
            && let ReadOptions {
                consistency: None,
                r: None,
                sloppy: None,
                timeout: None,
                event_loop,
            } = *options
            && let Some(value) = self
                .bucket()
                .ok()
                .and_then(|bucket| bucket.get_now(key, event_loop))
        {
            return Op::ready(Ok(Reply::Value(value)));
        }
        self.dispatch(operation)
    }

    /// Prepares an operation that changes nothing.
    pub(crate) fn read<T: Into<Reply>, F>(&self, call: impl FnOnce(&Bucket) -> F) -> Op<Reply>
    where
        F: IntoFuture<Output = Result<T>, IntoFuture: Send + 'static>,
    {
        self.prepare(Kind::Read, call)
    }

    /// Prepares a write. `retry` is the request of the earlier call that it repeats.
    pub(crate) fn write<T: Into<Reply>, F>(
        &self,
        retry: Option<String>,
        call: impl FnOnce(&Bucket) -> F,
    ) -> Op<Reply>
    where
        F: IntoFuture<Output = Result<T>, IntoFuture: Send + 'static>,
    {
        self.prepare(Kind::Write, call).repeating(retry)
    }

    fn prepare<T: Into<Reply>, F>(&self, kind: Kind, call: impl FnOnce(&Bucket) -> F) -> Op<Reply>
    where
        F: IntoFuture<Output = Result<T>, IntoFuture: Send + 'static>,
    {
        match self.bucket().map(|bucket| call(bucket).into_future()) {
            Ok(future) => Op::new(&self.0.inner.scope, kind, async move {
                future.await.map(Into::into)
            }),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Creates an operation that fails with `error` when it runs. For callers that report all errors as
    /// completions.
    pub fn refused(&self, error: Error) -> Op<Reply> {
        Op::new(&self.0.inner.scope, Kind::Read, async move { Err(error) })
    }

    /// Returns the time limit of a call that consists of several operations, such as a `merge`.
    ///
    /// # Errors
    /// `Closed`, `Forked`, and `InvalidArgument` if the timeout is out of range.
    pub fn time_limit(&self, timeout: Option<Duration>) -> Result<TimeLimit> {
        self.bucket()?.time_limit(timeout)
    }

    /// Starts a transaction. `timeout` covers the whole transaction.
    ///
    /// # Errors
    /// `Closed`, `Forked`, and `InvalidArgument` if the timeout is out of range.
    pub fn begin(
        &self,
        operation: &'static str,
        timeout: Option<Duration>,
        retry: Option<&str>,
    ) -> Result<TransactionHandle> {
        let begun = self
            .bucket()
            .and_then(|bucket| bucket.strong().begin(timeout));
        let begun = begun.map_err(|error| repeated(retry, error).during(operation))?;
        Ok(TransactionHandle::new(
            &self.0.inner,
            begun.named(operation),
        ))
    }

    /// Streams entries in key order. The scan is not a snapshot. Invalid options are reported by the first
    /// step.
    #[must_use]
    pub fn scan(&self, options: ScanOptions) -> ScanHandle {
        ScanHandle::new(
            &self.0.inner,
            self.bucket().map(|bucket| bucket.scan(options)),
        )
    }

    pub(crate) fn lock(
        &self,
        bucket: &Bucket,
        key: Bytes,
        options: LockOptions,
    ) -> impl Future<Output = Result<LockHandle>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        let mut acquire = bucket.strong().lock(key);
        async move {
            let ttl = options.ttl().map_err(|error| error.during("lock"))?;
            let wait = options.wait().map_err(|error| error.during("lock"))?;
            if let Some(ttl) = ttl {
                acquire = acquire.ttl(ttl);
            }
            if let Some(wait) = wait {
                acquire = acquire.wait(wait);
            }
            if let Some(permits) = options.permits {
                acquire = acquire
                    .permits(small("permits", permits).map_err(|error| error.during("lock"))?);
            }
            Ok(LockHandle::new(&inner, acquire.await?))
        }
    }

    pub(crate) fn get_or_lock(
        &self,
        bucket: &Bucket,
        key: Bytes,
        wait: Option<Duration>,
    ) -> impl Future<Output = Result<Reply>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        let bucket = bucket.clone();
        async move {
            Ok(match bucket.strong().get_or_lock(key, wait).await? {
                Cached::Value(value) => Reply::Value(Some(value)),
                Cached::Missing(lock) => Reply::Lock(LockHandle::new(&inner, lock)),
            })
        }
    }
}

/// Awaits an operation whose items fail one by one, and never as a whole.
pub(crate) async fn each<T>(items: impl IntoFuture<Output = T>) -> Result<T> {
    Ok(items.await)
}

/// Awaits an operation, and returns its result as JSON.
pub(crate) async fn json<T: Serialize>(
    answer: impl IntoFuture<Output = Result<T>>,
) -> Result<String> {
    text(&answer.await?)
}

/// Stores several values. Returns no receipts, whose conversion would cost more than the writes.
pub(crate) fn put_many(
    bucket: &Bucket,
    keys: Vec<Bytes>,
    values: Vec<Bytes>,
    options: WriteOptions,
) -> impl Future<Output = Result<Vec<Result<()>>>> + use<> {
    let single_key_option = if options.context.is_some() {
        Some("context")
    } else if options.retry.is_some() {
        Some("retry")
    } else {
        None
    };
    let put = bucket
        .put_many(keys.into_iter().zip(values))
        .options(options);
    async move {
        if let Some(name) = single_key_option {
            return Err(Error::invalid(format!(
                "{name} belongs to one key, and put_many has several: use put"
            )));
        }
        Ok(put
            .await
            .into_iter()
            .map(|receipt| receipt.map(drop))
            .collect())
    }
}
