//! The bucket handle of all language bindings: each method returns an [`Op`].

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::{Error, Result};
use ringkeep_store::{Bucket, Entry, ReadOptions, Receipt, ScanOptions, TimeLimit, WriteOptions};

use crate::admin::text;
use crate::op::{Kind, Op, repeated};
use crate::scan::ScanHandle;
use crate::store::Inner;
use crate::strong::{LockHandle, LockOptions, TransactionHandle};

/// A named keyspace of a store. Cheap to clone. It fails after the store is closed and in a forked child.
#[derive(Clone, Debug)]
pub struct BucketHandle {
    inner: Arc<Inner>,
    name: Arc<str>,
    /// Whether operations fail if the bucket is strong.
    with_siblings: bool,
}

impl BucketHandle {
    pub(crate) fn new(inner: Arc<Inner>, name: Arc<str>) -> Self {
        Self { inner, name, with_siblings: false }
    }

    /// Returns a handle for callers that resolve siblings themselves. Its operations fail if the bucket is
    /// strong.
    #[must_use]
    pub fn with_siblings(self) -> Self {
        Self { with_siblings: true, ..self }
    }

    /// The bucket's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn bucket(&self) -> Result<Bucket> {
        self.inner.scope.check()?;
        let bucket = self.inner.store()?.bucket(&self.name);
        Ok(if self.with_siblings { bucket.with_siblings() } else { bucket })
    }

    fn op<T: Send + 'static, F>(&self, kind: Kind, operation: impl FnOnce(&Bucket) -> F) -> Op<T>
    where
        F: IntoFuture<Output = Result<T>, IntoFuture = ringkeep_base::env::BoxFuture<'static, Result<T>>>,
    {
        match self.bucket() {
            Ok(bucket) => Op::boxed(&self.inner.scope, kind, operation(&bucket).into_future()),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Creates an operation that fails with `error` when it runs. For callers that report all errors as
    /// completions.
    pub fn refused<T: Send + 'static>(&self, error: Error) -> Op<T> {
        Op::new(&self.inner.scope, Kind::Read, async move { Err(error) })
    }

    /// Reads the value that the resolver picks; `None` if the key is absent.
    pub fn get(&self, key: Bytes, options: ReadOptions) -> Op<Option<Bytes>> {
        self.op(Kind::Read, |bucket| bucket.get(key).options(options))
    }

    /// Reads all live siblings and the context.
    pub fn read(&self, key: Bytes, options: ReadOptions) -> Op<Entry> {
        self.op(Kind::Read, |bucket| bucket.read(key).options(options))
    }

    /// Reads all siblings for a `merge`, with the options of its write. Only in eventual buckets.
    pub fn read_to_merge(&self, key: Bytes, write: &WriteOptions) -> Op<Entry> {
        self.op(Kind::Read, |bucket| bucket.read_to_merge(key, write))
    }

    /// Returns the time limit of a call that consists of several operations, such as a `merge`.
    ///
    /// # Errors
    /// `Closed`, `Forked`, and `InvalidArgument` if the timeout is out of range.
    pub fn time_limit(&self, timeout: Option<Duration>) -> Result<TimeLimit> {
        self.bucket()?.time_limit(timeout)
    }

    /// Stores a value.
    pub fn put(&self, key: Bytes, value: Bytes, options: WriteOptions) -> Op<Receipt> {
        let retry = options.retry.clone();
        self.op(Kind::Write, |bucket| bucket.put(key, value).options(options)).repeating(retry)
    }

    /// Deletes a key.
    pub fn delete(&self, key: Bytes, options: WriteOptions) -> Op<Receipt> {
        let retry = options.retry.clone();
        self.op(Kind::Write, |bucket| bucket.delete(key).options(options)).repeating(retry)
    }

    /// Adds to a decimal integer and returns the sum. Only in strong buckets, as are `append`,
    /// `begin` and `lock`.
    pub fn incr(&self, key: Bytes, by: i64, options: WriteOptions) -> Op<i64> {
        let retry = options.retry.clone();
        self.op(Kind::Write, |bucket| bucket.incr(key, by).options(options)).repeating(retry)
    }

    /// Appends to a value and returns its new length in bytes.
    pub fn append(&self, key: Bytes, value: Bytes, options: WriteOptions) -> Op<u64> {
        let retry = options.retry.clone();
        self.op(Kind::Write, |bucket| bucket.append(key, value).options(options)).repeating(retry)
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
        let begun = self.bucket().and_then(|bucket| bucket.begin(timeout));
        let begun = begun.map_err(|error| repeated(retry, error).during(operation))?;
        Ok(TransactionHandle::new(&self.inner, begun.named(operation)))
    }

    /// Takes a lock.
    pub fn lock(&self, key: Bytes, options: LockOptions) -> Op<LockHandle> {
        let (bucket, times) = match (self.bucket(), options.times()) {
            (Ok(bucket), Ok(times)) => (bucket, times),
            (Err(error), _) | (_, Err(error)) => return Op::ready(Err(error.during("lock"))),
        };
        let inner = Arc::clone(&self.inner);
        Op::new(&self.inner.scope, Kind::Write, async move {
            let mut acquire = bucket.lock(key);
            let (ttl, wait) = times;
            if let Some(ttl) = ttl {
                acquire = acquire.ttl(ttl);
            }
            if let Some(wait) = wait {
                acquire = acquire.wait(wait);
            }
            Ok(LockHandle::new(&inner, acquire.await?))
        })
    }

    /// Reads several keys. Each has its own result, in the order of the keys.
    pub fn get_many(&self, keys: Vec<Bytes>, options: ReadOptions) -> Op<Vec<Result<Option<Bytes>>>> {
        match self.bucket() {
            Ok(bucket) => Op::new(&self.inner.scope, Kind::Read, async move {
                Ok(bucket.get_many(keys).options(options).await)
            }),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Reads all siblings of several keys. Each key has its own result, in the order of the keys.
    pub fn read_many(&self, keys: Vec<Bytes>, options: ReadOptions) -> Op<Vec<Result<Entry>>> {
        match self.bucket() {
            Ok(bucket) => Op::new(&self.inner.scope, Kind::Read, async move {
                Ok(bucket.read_many(keys).options(options).await)
            }),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Stores several values. Each has its own result, in the order of the items.
    pub fn put_many(&self, items: Vec<(Bytes, Bytes)>, options: WriteOptions) -> Op<Vec<Result<Receipt>>> {
        for (name, given) in [("context", options.context.is_some()), ("retry", options.retry.is_some())] {
            if given {
                let text = format!("{name} belongs to one key and put_many has several");
                return Op::ready(Err(Error::invalid(text)));
            }
        }
        match self.bucket() {
            Ok(bucket) => Op::new(&self.inner.scope, Kind::Write, async move {
                Ok(bucket.put_many(items).options(options).await)
            }),
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Describes the placement of a key and the state of its replicas, as the JSON of the command `explain`.
    pub fn explain(&self, key: Bytes) -> Op<String> {
        match self.bucket() {
            Ok(bucket) => {
                Op::new(&self.inner.scope, Kind::Read, async move { text(&bucket.explain(key).await?) })
            }
            Err(error) => Op::ready(Err(error)),
        }
    }

    /// Streams entries in key order. The scan is not a snapshot. Invalid options are reported by the first
    /// step.
    #[must_use]
    pub fn scan(&self, options: ScanOptions) -> ScanHandle {
        ScanHandle::new(&self.inner, self.bucket().map(|bucket| bucket.scan(options)))
    }

    /// Counts the keys for which `get` would return a value.
    pub fn count(&self, options: ScanOptions) -> Op<u64> {
        self.op(Kind::Read, |bucket| bucket.count(options))
    }

    /// Deletes all entries that a scan returns, each with its context. Returns their number.
    pub fn clear(&self, options: ScanOptions) -> Op<u64> {
        self.op(Kind::Write, |bucket| bucket.clear(options))
    }
}
