//! Bucket handles. Each operation takes the settings of the bucket from the current topology.

use std::num::NonZeroU32;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::context::{Context, Scope};
use super::entry::{Entry, Value};
use super::handle::StoreInner;
use super::operations::{Delete, Get, GetMany, Merge, Put, PutMany, Read, ReadMany};
use super::options::{ReadOptions, ScanOptions, TimeLimit, WriteOptions, check_timeout, level};
use super::scan::Scan;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, ClusterId, PartitionId};
use ringkeep_causality::{ContextKey, Payload, Record, Sibling};
use ringkeep_commands::{Call, Calls, check_key, check_value};
use ringkeep_peers::{Caller, TransactRequest, no_cluster};
use ringkeep_ring::need_of;
use ringkeep_ring::{BucketSettings, Consistency, Kind, Level, RequestedLevel, Resolver, Topology};

/// A named keyspace of a store, with the operations of both kinds. [`strong`](Self::strong) and
/// [`eventual`](Self::eventual) add the others. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(crate) store: Arc<StoreInner>,
    name: Arc<Name>,
    /// If set, operations fail on a bucket of the other kind.
    kind: Option<Kind>,
    /// Set for a client of a port.
    reply_bytes_max: Option<NonZeroU32>,
}

/// A [`Bucket`] that is known to be strong: with counters, locks, queues and transactions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StrongBucket(pub(crate) Bucket);

/// A [`Bucket`] that is known to be eventual: its keys can have siblings. Cheap to clone.
#[derive(Clone, Debug)]
pub struct EventualBucket(Bucket);

impl Deref for StrongBucket {
    type Target = Bucket;
    fn deref(&self) -> &Bucket {
        &self.0
    }
}

impl Deref for EventualBucket {
    type Target = Bucket;
    fn deref(&self) -> &Bucket {
        &self.0
    }
}

/// The name of a bucket, and the id that it had last time. A bucket that is created again gets another one.
#[derive(Debug)]
struct Name {
    text: Box<str>,
    last_id: AtomicU32,
}

impl Bucket {
    pub(crate) fn named(store: Arc<StoreInner>, name: &str) -> Self {
        Self {
            store,
            name: Arc::new(Name {
                text: name.into(),
                last_id: AtomicU32::new(0),
            }),
            kind: None,
            reply_bytes_max: None,
        }
    }

    /// Returns a handle with the atomic operations. All its operations fail if the bucket is eventual.
    #[must_use]
    pub fn strong(&self) -> StrongBucket {
        StrongBucket(self.of_kind(Kind::Strong))
    }

    /// Returns a handle that can merge siblings. All its operations fail if the bucket is strong.
    #[must_use]
    pub fn eventual(&self) -> EventualBucket {
        EventualBucket(self.of_kind(Kind::Eventual))
    }

    fn of_kind(&self, kind: Kind) -> Self {
        Self {
            kind: Some(kind),
            ..self.clone()
        }
    }

    /// Lets operations with larger replies fail with `Detail::RepliesTooLarge`.
    pub fn limit_replies(&mut self, bytes: u32) {
        self.reply_bytes_max = NonZeroU32::new(bytes.max(1));
    }

    /// The limit of `limit_replies`.
    #[must_use]
    pub fn reply_limit(&self) -> Option<u32> {
        self.reply_bytes_max.map(NonZeroU32::get)
    }

    /// Returns the bucket's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name.text
    }

    /// Returns the environment in which operations run.
    #[must_use]
    pub fn env(&self) -> &Env {
        self.store.driver.env()
    }

    /// Returns the wall clock in Unix milliseconds. Members agree on it, even if their system clocks differ.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.env().unix_ms()
    }

    /// Gets the value that the bucket's resolver selects, if there is one.
    pub fn get(&self, key: impl Into<Bytes>) -> Get {
        Get::new(self.clone(), key.into())
    }

    /// Reads all live siblings and their context.
    pub fn read(&self, key: impl Into<Bytes>) -> Read {
        Read::new(self.clone(), key.into())
    }

    /// Stores a value.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put {
        Put::new(self.clone(), key.into(), value.into())
    }

    /// Deletes a key. Without a context, this covers every write acknowledged before the call.
    pub fn delete(&self, key: impl Into<Bytes>) -> Delete {
        Delete::new(self.clone(), key.into())
    }

    /// Gets several keys concurrently. Returns one result per key, in their order.
    pub fn get_many(&self, keys: impl IntoIterator<Item = impl Into<Bytes>>) -> GetMany {
        GetMany::new(self.clone(), keys.into_iter().map(Into::into).collect())
    }

    /// Reads all live siblings of several keys concurrently. Returns one result per key, in their order.
    pub fn read_many(&self, keys: impl IntoIterator<Item = impl Into<Bytes>>) -> ReadMany {
        ReadMany::new(self.clone(), keys.into_iter().map(Into::into).collect())
    }

    /// Stores several values concurrently. Returns one result per item, in their order. To load millions,
    /// pass about 10,000 at a time: in a strong bucket, they then share requests.
    pub fn put_many<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        items: impl IntoIterator<Item = (K, V)>,
    ) -> PutMany {
        PutMany::new(
            self.clone(),
            items
                .into_iter()
                .map(|(k, v)| (k.into(), v.into()))
                .collect(),
        )
    }

    /// Streams entries in key order. The scan is not a snapshot.
    #[must_use]
    pub fn scan(&self, options: ScanOptions) -> Scan {
        Scan::new(self.clone(), options)
    }

    /// Finds the bucket in a topology. Fails if it does not exist, or has another kind than this handle.
    pub(crate) fn find<'a>(&self, topology: &'a Topology) -> Result<&'a BucketSettings> {
        let Name { text, last_id } = &*self.name;
        let known = topology
            .buckets
            .get(&BucketId(last_id.load(Ordering::Relaxed)))
            .filter(|known| known.name == **text);
        let search = || {
            topology
                .bucket_named(text)
                .inspect(|found| last_id.store(found.id.0, Ordering::Relaxed))
        };
        let settings = known.or_else(search).ok_or_else(|| {
            Error::new(
                ErrorKind::NoSuchBucket,
                format!("bucket {text:?} does not exist: create it first"),
            )
        })?;
        match self.kind {
            Some(kind) if kind != settings.kind => Err(wrong_kind(settings.kind)),
            _ => Ok(settings),
        }
    }

    /// Looks up the bucket's current settings. Fails without a topology, and as `find` does.
    pub(crate) fn resolve(&self) -> Result<Resolved> {
        let topology = self.store.driver.topology().ok_or_else(no_cluster)?;
        let settings = self.find(&topology)?;
        Ok(Resolved {
            scope: Scope {
                secret: ContextKey(topology.context_key),
                cluster: topology.cluster,
                bucket: settings.id,
            },
            id: settings.id,
            kind: settings.kind,
            resolver: settings.resolver,
            r: default_level(settings, settings.r),
            w: default_level(settings, settings.w),
            // Bucket 0 is the default bucket, to which the store's defaults apply.
            sloppy: (settings.id != BucketId(0)).then_some(settings.sloppy),
            n: u32::try_from(settings.n.total()).unwrap_or(u32::MAX),
            topology,
        })
    }

    /// Like `resolve`, but waits for a topology if there is none, and asks the voters if the bucket is unknown.
    pub(crate) async fn resolve_or_wait(&self, deadline: Deadline) -> Result<Resolved> {
        let first = match self.resolve() {
            Ok(resolved) => return Ok(resolved),
            Err(error) => error,
        };
        match first.kind() {
            ErrorKind::InvalidArgument => return Err(first),
            ErrorKind::NoSuchBucket => Box::pin(self.search(deadline)).await?,
            _ => {
                let ready = deadline.limit(self.store.driver.ready()).await;
                let ready = ready
                    .map_err(|_| Error::new(ErrorKind::Timeout, self.store.driver.unready()))?;
                // A member whose own disk is full is not ready, but the other owners serve its callers.
                if self.store.driver.topology().is_none() {
                    ready?;
                }
            }
        }
        self.resolve()
    }

    /// Returns once the topology has this bucket, or the voters have no newer one.
    async fn search(&self, deadline: Deadline) -> Result<()> {
        let driver = &self.store.driver;
        let silent = |_| {
            Error::new(
                ErrorKind::QuorumUnavailable,
                format!(
                    "most voters have not said whether bucket {:?} exists: check the members with `ringkeep status`",
                    self.name.text
                ),
            )
        };
        let mut verified = None;
        while let Some(topology) = driver.topology()
            && topology.bucket_named(&self.name.text).is_none()
            && verified != Some(topology.epoch)
        {
            deadline
                .limit(driver.verify(deadline))
                .await
                .map_err(silent)??;
            verified = Some(topology.epoch);
        }
        Ok(())
    }

    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Result<Deadline> {
        let driver = &self.store.driver;
        let timeout = match timeout.or(self.store.defaults.timeout) {
            Some(timeout) => check_timeout(timeout)?,
            None => driver.settings().timeout(),
        };
        Ok(driver.env().deadline(timeout))
    }

    /// Returns the time limit of a call that consists of several operations.
    ///
    /// # Errors
    /// `InvalidArgument` if the timeout is out of range.
    pub fn time_limit(&self, timeout: Option<Duration>) -> Result<TimeLimit> {
        timeout
            .map(|timeout| self.deadline(Some(timeout)))
            .transpose()
            .map(TimeLimit)
    }

    pub(crate) fn check_key(&self, key: &[u8]) -> Result<()> {
        check_key(key, self.store.driver.settings().tuning.key_bytes as usize)
    }

    pub(crate) fn check_value(&self, value: &[u8]) -> Result<()> {
        check_value(
            value,
            self.store.driver.settings().limits.value_bytes as usize,
        )
    }

    /// Checks the options of a read that do not depend on the topology.
    pub(crate) fn check_read(options: &ReadOptions) -> Result<()> {
        level("r", options.consistency, options.r, u32::MAX).map(drop)
    }

    /// Checks the options of a write that do not depend on the topology.
    pub(crate) fn check_write(options: &WriteOptions) -> Result<()> {
        level("w", options.consistency, options.w, u32::MAX).map(drop)
    }
}

impl EventualBucket {
    /// Reads all live siblings, combines them with `merge` and writes the result with their context. `None`
    /// deletes the key.
    pub fn merge<F>(&self, key: impl Into<Bytes>, merge: F) -> Merge<F>
    where
        F: FnOnce(&[Value]) -> Result<Option<Bytes>> + Send + 'static,
    {
        Merge::new(self.clone(), key.into(), merge)
    }

    /// Does the first half of a `merge`: reads all siblings, with the options of the write. The caller then
    /// writes the merged value with the context.
    pub fn read_to_merge(&self, key: impl Into<Bytes>, write: &WriteOptions) -> Read {
        let options = ReadOptions {
            consistency: write.consistency,
            r: None,
            timeout: write.timeout,
            sloppy: write.sloppy,
            event_loop: write.event_loop,
        };
        self.read(key).options(options)
    }
}

/// The error of an operation that a bucket of this kind lacks.
pub(crate) fn wrong_kind(kind: Kind) -> Error {
    Error::invalid(match kind {
        Kind::Strong => {
            "a strong bucket has no siblings to merge or resolve: use update to change its values"
        }
        Kind::Eventual => {
            "atomic updates, locks, queues and rate limits need a strong bucket; this one is eventual. Create it with \
            kind=strong"
        }
    })
}

/// Returns the bucket's level. The default bucket has none, so that the store's defaults apply to it.
fn default_level(settings: &BucketSettings, level: Level) -> Option<Level> {
    (settings.id != BucketId(0)).then_some(level)
}

/// Selects the level in the order call, bucket, store, quorum. Also returns its encoding for other members.
fn chosen(
    call: Option<Level>,
    bucket: Option<Level>,
    store: Option<Consistency>,
) -> (Level, RequestedLevel) {
    if let (None, Some(level)) = (call, bucket) {
        // The bucket's level may have changed, so let the coordinator use its current value.
        return (level, RequestedLevel::Default);
    }
    let level = call
        .or(store.map(Level::Consistency))
        .unwrap_or(Level::Consistency(Consistency::Quorum));
    (level, need_of(level))
}

/// Settings of a bucket in the current topology.
#[derive(Clone)]
pub(crate) struct Resolved {
    pub(crate) topology: Arc<Topology>,
    pub(crate) id: BucketId,
    pub(crate) kind: Kind,
    pub(crate) resolver: Resolver,
    pub(crate) scope: Scope,
    r: Option<Level>,
    w: Option<Level>,
    sloppy: Option<bool>,
    pub(crate) n: u32,
}

impl Resolved {
    pub(crate) fn settings(&self) -> Option<&BucketSettings> {
        self.topology.buckets.get(&self.id)
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.topology.cluster
    }

    pub(crate) fn partition(&self, key: &[u8]) -> PartitionId {
        self.topology.partition_of(self.id, key)
    }

    /// Prepares a `put` or a `delete`. They refuse collections. Without a Redis port there are none, and a put reads nothing.
    pub(crate) fn sparing_collections(&self, call: Call) -> Call {
        if self.topology.uses_redis {
            call.sparing_collections()
        } else {
            call
        }
    }

    /// The request for one transaction on a strong bucket.
    pub(crate) fn request(
        &self,
        bucket: &Bucket,
        calls: impl Into<Calls>,
        deadline: Deadline,
    ) -> TransactRequest {
        TransactRequest::on_keys(
            &self.topology,
            self.id,
            calls,
            deadline,
            bucket.env().trace(),
        )
    }

    /// Returns the level of a read, from the call, the bucket, the store or `quorum`, in this order.
    pub(crate) fn read_level(
        &self,
        options: &ReadOptions,
        store: Option<Consistency>,
    ) -> Result<(Level, RequestedLevel)> {
        let call = level("r", options.consistency, options.r, self.n)?;
        Ok(chosen(call, self.r, store))
    }

    /// Returns the level of a write, from the call, the bucket, the store or `quorum`, in this order.
    pub(crate) fn write_level(
        &self,
        options: &WriteOptions,
        store: Option<Consistency>,
    ) -> Result<(Level, RequestedLevel)> {
        let call = level("w", options.consistency, options.w, self.n)?;
        Ok(chosen(call, self.w, store))
    }

    /// Whether fallbacks count, from the call, the bucket or the store, in this order. The default is no.
    pub(crate) fn sloppy(
        &self,
        call: Option<bool>,
        store: Option<bool>,
        level: Level,
    ) -> Result<bool> {
        let sloppy = call.or(self.sloppy).or(store).unwrap_or(false);
        if sloppy {
            level.check_sloppy()?;
        }
        Ok(sloppy)
    }

    /// Converts a record to the result of `read`. It has siblings only if the key has a value.
    pub(crate) fn entry(&self, key: Bytes, record: Option<&Record>, now: u64) -> Entry {
        let mut siblings = Vec::new();
        let mut shown = None;
        if let Some(record) = record
            && self.has_value(record, now)
        {
            let winner = record.shown(now).map(|sibling| sibling.dot);
            for sibling in record.live(now) {
                if let Payload::Value(bytes) = &sibling.payload {
                    if self.resolver == Resolver::Siblings || Some(sibling.dot) == winner {
                        shown = Some(siblings.len());
                    }
                    siblings.push(Value {
                        bytes: bytes.clone(),
                        expires: sibling.expires,
                    });
                }
            }
        }
        let is_delete = |sibling: &Sibling| sibling.payload == Payload::Tombstone;
        let deleted = record.is_some_and(|record| record.siblings.iter().any(is_delete));
        let seen = record
            .map(|record| record.clock.clone())
            .unwrap_or_default();
        let context = Context::seen(self.scope, key.clone(), seen.into());
        Entry {
            key,
            siblings,
            shown,
            deleted,
            resolver: self.resolver,
            context,
            version: None,
        }
    }

    /// Whether a record has a value. In `lww` buckets, the newest sibling may be a tombstone that hides the others.
    pub(crate) fn has_value(&self, record: &Record, now: u64) -> bool {
        match self.resolver {
            Resolver::Siblings => record.live(now).next().is_some(),
            _ => record.shown(now).is_some(),
        }
    }

    /// Converts a record to the result of `get`.
    pub(crate) fn value(
        &self,
        key: Bytes,
        record: Option<&Record>,
        now: u64,
    ) -> Result<Option<Bytes>> {
        let Some(record) = record else {
            return Ok(None);
        };
        if self.resolver == Resolver::Siblings {
            return self
                .entry(key, Some(record), now)
                .value()
                .map(|value| value.map(|v| v.bytes.clone()));
        }
        Ok(record
            .shown(now)
            .and_then(|sibling| match &sibling.payload {
                Payload::Value(bytes) => Some(bytes.clone()),
                Payload::Tombstone => None,
            }))
    }
}

pub(crate) fn caller(event_loop: bool) -> Caller {
    if event_loop {
        Caller::EventLoop
    } else {
        Caller::Thread
    }
}
