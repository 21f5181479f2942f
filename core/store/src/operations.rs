//! Builders for all operations. Awaiting one checks its options, resolves the bucket and calls the backend.
//! Errors name the operation.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use tracing::Instrument;

use super::bucket::{Bucket, EventualBucket, Resolved, caller};
use super::context::Context;
use super::entry::{Entry, Receipt, Value};
use super::many::{self, each};
use super::options::{ReadOptions, Ttl, WriteOptions, change_options, expiry};
use super::slow::timed;
use super::strong;
use super::strong::read_now;
use super::version::{Condition, Version};
use crate::unarchived::Timeline;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_causality::{CausalContext, Payload, Record, encoding};
use ringkeep_commands::{Call, FoundValue};
use ringkeep_peers::{ReadRequest, TransactRequest, WriteRequest, Written};
use ringkeep_ring::{Consistency, Kind};

macro_rules! read_options {
    ($name:ident) => {
        impl $name {
            /// Sets all options at once.
            #[must_use]
            pub fn options(mut self, options: ReadOptions) -> Self {
                self.options = options;
                self
            }

            /// Sets the consistency level.
            #[must_use]
            pub fn consistency(mut self, level: Consistency) -> Self {
                self.options.consistency = Some(level);
                self
            }

            /// Sets the number of owners that must answer.
            #[must_use]
            pub fn r(mut self, owners: u32) -> Self {
                self.options.r = Some(owners);
                self
            }

            /// Sets whether fallbacks may stand in for unavailable owners.
            #[must_use]
            pub fn sloppy(mut self, sloppy: bool) -> Self {
                self.options.sloppy = Some(sloppy);
                self
            }

            /// Sets the timeout.
            #[must_use]
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.options.timeout = Some(timeout);
                self
            }
        }
    };
}

macro_rules! write_options {
    ($name:ident $(<$generic:ident>)?) => {
        change_options!($name $(<$generic>)?);

        impl $(<$generic>)? $name $(<$generic>)? {
            /// Sets the consistency level.
            #[must_use]
            pub fn consistency(mut self, level: Consistency) -> Self {
                self.options.consistency = Some(level);
                self
            }

            /// Sets the number of owners that must have stored the write.
            #[must_use]
            pub fn w(mut self, owners: u32) -> Self {
                self.options.w = Some(owners);
                self
            }

            /// Sets whether fallbacks may stand in for unavailable owners.
            #[must_use]
            pub fn sloppy(mut self, sloppy: bool) -> Self {
                self.options.sloppy = Some(sloppy);
                self
            }

            /// Writes only if the key has no value. Conditions need a strong bucket.
            #[must_use]
            pub fn if_absent(mut self) -> Self {
                self.options.condition = Some(Condition::Absent);
                self
            }

            /// Writes only if the key has a value.
            #[must_use]
            pub fn if_present(mut self) -> Self {
                self.options.condition = Some(Condition::Present);
                self
            }

            /// Writes only if the key's value still has this version.
            #[must_use]
            pub fn if_match(mut self, version: Version) -> Self {
                self.options.condition = Some(Condition::Version(version));
                self
            }

            /// Sets the versions that the writer has seen. The write supersedes them.
            #[must_use]
            pub fn context(mut self, context: &Context) -> Self {
                self.options.context = Some(context.clone());
                self
            }
        }
    };
}

/// See [`Bucket::get`].
#[derive(Debug)]
pub struct Get {
    bucket: Bucket,
    key: Bytes,
    options: ReadOptions,
}

/// See [`Bucket::read`].
#[derive(Debug)]
pub struct Read {
    bucket: Bucket,
    key: Bytes,
    options: ReadOptions,
}

/// See [`Bucket::put`].
#[derive(Debug)]
pub struct Put {
    bucket: Bucket,
    key: Bytes,
    value: Bytes,
    options: WriteOptions,
}

/// See [`Bucket::delete`].
#[derive(Debug)]
pub struct Delete {
    bucket: Bucket,
    key: Bytes,
    options: WriteOptions,
}

/// See [`EventualBucket::merge`].
#[derive(Debug)]
pub struct Merge<F> {
    bucket: EventualBucket,
    key: Bytes,
    merge: F,
    options: WriteOptions,
}

/// See [`Bucket::get_many`].
#[derive(Debug)]
pub struct GetMany {
    bucket: Bucket,
    keys: Vec<Bytes>,
    options: ReadOptions,
}

/// See [`Bucket::read_many`].
#[derive(Debug)]
pub struct ReadMany {
    bucket: Bucket,
    keys: Vec<Bytes>,
    options: ReadOptions,
}

/// See [`Bucket::put_many`].
#[derive(Debug)]
pub struct PutMany {
    bucket: Bucket,
    items: Vec<(Bytes, Bytes)>,
    options: WriteOptions,
}

read_options!(Get);
read_options!(Read);
read_options!(GetMany);
read_options!(ReadMany);
write_options!(Put);
write_options!(Delete);
write_options!(Merge<F>);
write_options!(PutMany);

impl Get {
    pub(super) fn new(bucket: Bucket, key: Bytes) -> Self {
        Self {
            bucket,
            key,
            options: ReadOptions::default(),
        }
    }
}

impl Read {
    pub(super) fn new(bucket: Bucket, key: Bytes) -> Self {
        Self {
            bucket,
            key,
            options: ReadOptions::default(),
        }
    }
}

impl Put {
    pub(super) fn new(bucket: Bucket, key: Bytes, value: Bytes) -> Self {
        Self {
            bucket,
            key,
            value,
            options: WriteOptions::default(),
        }
    }
}

impl Delete {
    pub(super) fn new(bucket: Bucket, key: Bytes) -> Self {
        Self {
            bucket,
            key,
            options: WriteOptions::default(),
        }
    }
}

impl<F> Merge<F> {
    pub(super) fn new(bucket: EventualBucket, key: Bytes, merge: F) -> Self {
        Self {
            bucket,
            key,
            merge,
            options: WriteOptions::default(),
        }
    }
}

impl GetMany {
    pub(super) fn new(bucket: Bucket, keys: Vec<Bytes>) -> Self {
        Self {
            bucket,
            keys,
            options: ReadOptions::default(),
        }
    }
}

impl ReadMany {
    pub(super) fn new(bucket: Bucket, keys: Vec<Bytes>) -> Self {
        Self {
            bucket,
            keys,
            options: ReadOptions::default(),
        }
    }
}

impl PutMany {
    pub(super) fn new(bucket: Bucket, items: Vec<(Bytes, Bytes)>) -> Self {
        Self {
            bucket,
            items,
            options: WriteOptions::default(),
        }
    }
}

/// The state of a key.
enum Fetched {
    Strong(Option<FoundValue>),
    /// The record, and the time for expiry checks.
    Eventual(Option<Record>, u64),
}

impl Fetched {
    fn entry(self, resolved: &Resolved, key: Bytes) -> Entry {
        match self {
            Self::Strong(found) => strong::entry(resolved, key, found),
            Self::Eventual(record, now) => resolved.entry(key, record.as_ref(), now),
        }
    }

    fn value(self, resolved: &Resolved, key: Bytes) -> Result<Option<Bytes>> {
        match self {
            Self::Strong(found) => Ok(found.map(|found| found.value)),
            Self::Eventual(record, now) => resolved.value(key, record.as_ref(), now),
        }
    }
}

/// Reads a key.
async fn fetch(bucket: &Bucket, key: &Bytes, options: &ReadOptions) -> Result<(Resolved, Fetched)> {
    bucket.check_key(key)?;
    Bucket::check_read(options)?;
    let deadline = bucket.deadline(options.timeout)?;
    let resolved = bucket.resolve_or_wait(deadline).await?;
    let caller = caller(options.event_loop);
    if resolved.kind == Kind::Strong {
        let stale = strong::check_read(options)?;
        if let Some(found) = read_now(bucket, &resolved, key, caller) {
            // Without this, a loop of local reads would block its thread for all other tasks.
            tokio::task::coop::consume_budget().await;
            return Ok((resolved, Fetched::Strong(found)));
        }
        let request = TransactRequest {
            stale,
            caller,
            ..resolved.request(bucket, [Call::get(key.clone())], deadline)
        };
        let found = strong::transact(bucket, &resolved, request)
            .await?
            .into_found()?;
        return Ok((resolved, Fetched::Strong(found)));
    }
    let trace = bucket.env().trace();
    let (level, need) = resolved.read_level(options, bucket.store.defaults.consistency)?;
    let request = ReadRequest {
        reply_bytes_max: bucket.reply_limit().unwrap_or(u32::MAX),
        bucket: resolved.id,
        key: key.clone(),
        level,
        need,
        sloppy: resolved.sloppy(options.sloppy, bucket.store.defaults.sloppy, level)?,
        deadline,
        caller,
        trace,
    };
    let span = tracing::debug_span!("read", %trace, bucket = bucket.name());
    let reading = bucket
        .store
        .driver
        .read(resolved.cluster(), request)
        .instrument(span);
    let (record, now) = timed(bucket, "read", trace, deadline, reading).await?;
    let record = record.map(|bytes| encoding::decode(&bytes)).transpose()?;
    bucket.store.absorb(
        record
            .as_ref()
            .map(|record| record.clock.greatest())
            .unwrap_or_default(),
    );
    Ok((resolved, Fetched::Eventual(record, now.unix_ms())))
}

/// Writes a key and returns the receipt.
async fn store(
    bucket: &Bucket,
    key: &Bytes,
    change: Payload,
    options: &WriteOptions,
) -> Result<Receipt> {
    bucket.check_key(key)?;
    if let Payload::Value(value) = &change {
        bucket.check_value(value)?;
    }
    Bucket::check_write(options)?;
    let deadline = bucket.deadline(options.timeout)?;
    let resolved = bucket.resolve_or_wait(deadline).await?;
    strong::check_write(options, resolved.kind)?;
    if resolved.kind == Kind::Strong {
        let call = match change {
            Payload::Value(value) => Call::put(key.clone(), value, expiry(options.ttl)),
            Payload::Tombstone => Call::delete(key.clone()),
        };
        // `clear` deletes collections by their version.
        let call = if call.command == ringkeep_commands::Command::Del
            && matches!(options.condition, Some(Condition::Version(_)))
        {
            call
        } else {
            resolved.sparing_collections(call)
        };
        let request = strong::conditional(bucket, &resolved, call, options, deadline);
        let version = strong::transact(bucket, &resolved, request).await?.version;
        return Ok(strong::receipt(&resolved, key, version));
    }
    // Boxed, so that the future of a strong write stays small.
    Box::pin(store_eventual(
        bucket, &resolved, key, change, options, deadline,
    ))
    .await
}

async fn store_eventual(
    bucket: &Bucket,
    resolved: &Resolved,
    key: &Bytes,
    change: Payload,
    options: &WriteOptions,
    deadline: Deadline,
) -> Result<Receipt> {
    let context = match &options.context {
        Some(context) => Some(context.open(&resolved.scope, key)?),
        None => None,
    };
    let (level, need) = resolved.write_level(options, bucket.store.defaults.consistency)?;
    let mut request = WriteRequest {
        bucket: resolved.id,
        key: key.clone(),
        change,
        expiry: expiry(options.ttl),
        context,
        level,
        need,
        sloppy: resolved.sloppy(options.sloppy, bucket.store.defaults.sloppy, level)?,
        floor: bucket.store.floor(),
        deadline,
        caller: caller(options.event_loop),
        trace: bucket.store.driver.env().trace(),
    };
    let span = tracing::debug_span!("write", trace = %request.trace, bucket = bucket.name());
    let mut may_repeat = true;
    let Written {
        dot,
        seen,
        owners,
        fallbacks,
        now,
    } = loop {
        let writing = bucket
            .store
            .driver
            .write(resolved.cluster(), request.clone())
            .instrument(span.clone());
        let error = match timed(bucket, "write", request.trace, deadline, writing).await {
            Err(error) if error.kind() == ErrorKind::ClockSkew => error,
            written => break written?,
        };
        // The store may have sent a time from a wrong clock.
        bucket.store.forget(request.floor);
        if error.maybe_applied() || !may_repeat {
            return Err(error);
        }
        may_repeat = false;
        request.floor = bucket.store.floor();
    };
    bucket
        .store
        .unarchived
        .note(Timeline::of(&resolved.topology), deadline, bucket.env());
    bucket.store.absorb(now);
    let seen = CausalContext {
        clock: seen,
        write: Some(dot),
    };
    Ok(Receipt {
        context: Context::seen(resolved.scope, key.clone(), seen),
        owners,
        fallbacks,
        version: None,
    })
}

impl Read {
    async fn run(self) -> Result<Entry> {
        let (resolved, fetched) = fetch(&self.bucket, &self.key, &self.options).await?;
        Ok(fetched.entry(&resolved, self.key))
    }
}

impl<F> Merge<F>
where
    F: FnOnce(&[Value]) -> Result<Option<Bytes>> + Send + 'static,
{
    async fn run(self) -> Result<Option<Bytes>> {
        let limit = self.bucket.time_limit(self.options.timeout)?;
        let entry = self
            .bucket
            .read_to_merge(self.key.clone(), &self.options)
            .run()
            .await?;
        let value = (self.merge)(entry.siblings())?;
        let change = value.clone().map_or(Payload::Tombstone, Payload::Value);
        let context = Some(entry.context().clone());
        let timeout = limit.left()?;
        let options = WriteOptions {
            context,
            timeout,
            ttl: self.options.ttl.or(entry.kept_ttl()),
            ..self.options
        };
        store(&self.bucket, &self.key, change, &options).await?;
        Ok(value)
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<Bytes>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Self {
                bucket,
                key,
                options,
            } = self;
            let found = fetch(&bucket, &key, &options).await;
            let value = found.and_then(|(resolved, fetched)| fetched.value(&resolved, key));
            value.map_err(|error| error.during("get"))
        })
    }
}

impl IntoFuture for Read {
    type Output = Result<Entry>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("read")) })
    }
}

impl IntoFuture for Put {
    type Output = Result<Receipt>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            store(
                &self.bucket,
                &self.key,
                Payload::Value(self.value),
                &self.options,
            )
            .await
            .map_err(|error| self.options.after_retry(error).during("put"))
        })
    }
}

impl IntoFuture for Delete {
    type Output = Result<Receipt>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            store(&self.bucket, &self.key, Payload::Tombstone, &self.options)
                .await
                .map_err(|error| self.options.after_retry(error).during("delete"))
        })
    }
}

impl<F> IntoFuture for Merge<F>
where
    F: FnOnce(&[Value]) -> Result<Option<Bytes>> + Send + 'static,
{
    type Output = Result<Option<Bytes>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|error| error.during("merge")) })
    }
}

impl IntoFuture for GetMany {
    type Output = Vec<Result<Option<Bytes>>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Self {
                bucket,
                keys,
                options,
            } = self;
            if let Some((_, results)) = many::read(&bucket, &keys, &options).await {
                let value = |found: Option<FoundValue>| found.map(|found| found.value);
                return results
                    .into_iter()
                    .map(|found| found.map(value).map_err(|error| error.during("get")))
                    .collect();
            }
            let get = |key: Bytes, timeout| {
                bucket
                    .get(key)
                    .options(ReadOptions {
                        timeout,
                        ..options.clone()
                    })
                    .into_future()
            };
            each(&bucket, "get", options.timeout, keys, get).await
        })
    }
}

impl IntoFuture for ReadMany {
    type Output = Vec<Result<Entry>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Self {
                bucket,
                keys,
                options,
            } = self;
            if let Some((resolved, results)) = many::read(&bucket, &keys, &options).await {
                let entry = |(key, found): (Bytes, Result<_>)| match found {
                    Ok(found) => Ok(strong::entry(&resolved, key, found)),
                    Err(error) => Err(error.during("read")),
                };
                return keys.into_iter().zip(results).map(entry).collect();
            }
            let read = |key: Bytes, timeout| {
                bucket
                    .read(key)
                    .options(ReadOptions {
                        timeout,
                        ..options.clone()
                    })
                    .into_future()
            };
            each(&bucket, "read", options.timeout, keys, read).await
        })
    }
}

impl IntoFuture for PutMany {
    type Output = Vec<Result<Receipt>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { many::put(&self.bucket, self.items, self.options).await })
    }
}
