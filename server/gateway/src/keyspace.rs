//! The buckets that the gateway serves, one for each database, as one client uses them.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ringkeep::{Bucket, Error, ErrorKind, Kind, Node, Result, Settings};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::{Expected, Quota};
use ringkeep_commands::{Calls, FoundValue, Replies};
use ringkeep_node::internal;
use tokio::task::coop::consume_budget;
use tokio_util::sync::CancellationToken;

use ringkeep_ring::BucketSettings;
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_store::{Replied, driver_of, run_commands, run_together};

use super::cursors::Cursors;
use super::reply::Reply;

/// The bucket in which the ports share their scripts.
const BUCKET_SCRIPTS: &str = "redis-scripts";

/// The properties of a bucket that decide how its commands run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) colocated: bool,
}

/// The bucket of a client's database.
#[derive(Clone, Debug)]
pub struct Keyspace {
    node: Arc<Node>,
    bucket: Bucket,
    databases: Arc<[Bucket]>,
    /// The connection's quota.
    pub(super) quota: Arc<Quota>,
    /// Identifies the client.
    pub(super) principal: u64,
    /// Cursors of running scans.
    pub(super) cursors: Arc<Cursors>,
    /// The commands of all connections that the cluster did not answer.
    pub(super) unanswered: Arc<AtomicU64>,
    /// For a call in a pipeline. It is canceled once the client has the earlier replies.
    behind: Option<CancellationToken>,
}

impl Keyspace {
    /// Creates the keyspace of database 0. If there are several, they are the port's own buckets.
    #[must_use]
    pub(super) fn new(node: &Node, buckets: &[String]) -> Self {
        let store = node.store();
        let databases: Arc<[_]> = buckets.iter().map(|name| store.bucket(name)).collect();
        let bucket = databases
            .first()
            .cloned()
            .unwrap_or_else(|| store.default_bucket());
        // Start at a random number, so that cursors of an earlier process are recognised as invalid. It has 48 bits,
        // so counting on never overflows.
        let first = bucket.env().random() >> 16;
        Self {
            node: Arc::new(node.clone()),
            bucket,
            databases,
            quota: internal::memory_pool(node).of_stranger(),
            principal: 0,
            cursors: Arc::new(Cursors::new(first)),
            unanswered: Arc::default(),
            behind: None,
        }
    }

    /// The keyspace of a database.
    pub(super) fn database(&self, index: usize) -> Self {
        Self {
            bucket: self.databases.get(index).unwrap_or(&self.bucket).clone(),
            ..self.clone()
        }
    }

    /// The keyspace with the scripts of `SCRIPT LOAD`, by their hashes.
    pub(super) fn scripts(&self) -> Self {
        Self {
            bucket: self.node.store().bucket(BUCKET_SCRIPTS),
            ..self.clone()
        }
    }

    /// This keyspace for a call whose reply must wait for earlier ones. It gets no larger room until the token is
    /// canceled. Otherwise its reply could keep the memory that an earlier call waits for.
    pub(super) fn behind(&self, earlier_calls: CancellationToken) -> Self {
        Self {
            behind: Some(earlier_calls),
            ..self.clone()
        }
    }

    /// Maximum size of a reply.
    pub(super) fn reply_bytes_max(&self) -> usize {
        self.quota.gathered_bytes_max()
    }

    /// The reply to expect from a scan.
    pub(super) fn pages(&self) -> Expected {
        let partitions = self
            .node
            .store()
            .topology()
            .map_or(0, |topology| topology.partitions as usize);
        Expected::Pages { partitions }
    }

    /// This keyspace for operations whose replies have a room of this size.
    pub(super) fn limited(&self, bytes: u32) -> Self {
        let mut limited = self.clone();
        limited.bucket.limit_replies(bytes);
        limited
    }

    /// Runs an operation with room for its results. It runs again if that was too small, so it must have no effect
    /// then. A part of another operation uses the room of that one: it must not wait for room while it holds some.
    pub(super) async fn in_room<T, F>(
        &self,
        expected: Expected,
        mut operation: impl FnMut(Self) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        if self.reply_limit().is_some() {
            consume_budget().await;
            return operation(self.clone()).await;
        }
        let wait_max = self.settings().timeout();
        let mut room = self.quota.first_room(expected, wait_max).await?;
        loop {
            match operation(self.limited(room.reply_bytes_max())).await {
                Err(error)
                    if error.exceeds_reply() && !error.maybe_applied() && !room.is_largest() =>
                {
                    if let Some(earlier_calls) = &self.behind {
                        Box::pin(earlier_calls.cancelled()).await;
                    }
                    room = Box::pin(room.grow(wait_max)).await?;
                }
                ended => return ended,
            }
        }
    }

    /// Like `in_room`, for an operation that returns its reply.
    pub(super) async fn reply_in_room<F>(
        &self,
        expected: Expected,
        operation: impl FnMut(Self) -> F,
    ) -> Result<Reply>
    where
        F: Future<Output = Result<Reply>>,
    {
        let mut reply = self.in_room(expected, operation).await?;
        self.charge(&mut reply);
        Ok(reply)
    }

    /// Runs a transaction in a room.
    pub(super) async fn run(&self, calls: Calls) -> Result<Replies> {
        let calls = &calls;
        let run = |limited: Self| async move {
            run_commands(&limited.bucket, Calls::clone(calls), None).await
        };
        let error = match self.in_room(Expected::Replies(calls.len()), run).await {
            Ok(replies) => return Ok(self.charged(replies)),
            Err(error) => error,
        };
        match request_without_room(&error) {
            Some(request) => Box::pin(self.repeat(calls, request)).await,
            None => Err(error),
        }
    }

    /// Fetches the replies of a transaction that may have been executed. The leader knows its request, so it can run
    /// in ever larger rooms, and takes effect once.
    async fn repeat(&self, calls: &Calls, request: &str) -> Result<Replies> {
        let run = |limited: Self| async move {
            let ended = run_commands(&limited.bucket, Calls::clone(calls), Some(request)).await;
            ended.map_err(|error| error.maybe_applied_if(false))
        };
        match self.in_room(Expected::Replies(calls.len()), run).await {
            Ok(replies) => Ok(self.charged(replies)),
            Err(error) => Err(error.maybe_applied_if(true)),
        }
    }

    /// Like `repeat`, for the transactions of a batch. The calls of each have the same request in their errors.
    async fn repeat_batch(&self, calls: &Calls, results: &mut [Option<Result<Replied>>]) {
        let mut transactions = BTreeMap::<String, (Vec<_>, Vec<_>)>::new();
        for (call, result) in calls.iter().zip(results) {
            if let Some(Err(error)) = result
                && let Some(request) = request_without_room(error)
            {
                let (calls, places) = transactions.entry(request.to_owned()).or_default();
                calls.push(call.clone());
                places.push(result);
            }
        }
        for (request, (calls, places)) in transactions {
            let ended = match Box::pin(self.repeat(&calls.into(), &request)).await {
                Ok(replies) => replies.into_iter().map(|reply| Ok((reply, None))).collect(),
                Err(error) => vec![Err(error); places.len()],
            };
            for (place, result) in places.into_iter().zip(ended) {
                *place = Some(result);
            }
        }
    }

    fn charged(&self, mut replies: Replies) -> Replies {
        for reply in &mut replies {
            self.charge(reply);
        }
        replies
    }

    /// Runs a batch in a room. A call that has no result has had no effect, and must run by itself.
    pub(super) fn run_together<'a>(
        &'a self,
        calls: &'a Calls,
    ) -> BoxFuture<'a, Vec<Option<Result<Replied>>>> {
        Box::pin(async move {
            let run = |limited: Self| async move { Ok(run_together(&limited.bucket, calls).await) };
            let ended = self.in_room(Expected::Replies(calls.len()), run).await;
            let mut results = ended.unwrap_or_else(|error| vec![Some(Err(error)); calls.len()]);
            for (reply, _) in results.iter_mut().flatten().flatten() {
                self.charge(reply);
            }
            self.repeat_batch(calls, &mut results).await;
            results
        })
    }

    /// Charges a reply that has left its room, until it is dropped. It may have to wait for earlier ones.
    fn charge(&self, reply: &mut Reply) {
        let bytes = reply.byte_len();
        // The charge for the request covers a tiny reply.
        if bytes <= 2 * ITEM_BYTES || self.reply_limit().is_some() {
            return;
        }
        let mut charge = Some(self.quota.results());
        // The first value carries the charge for the whole reply.
        reply.for_each_mut(&mut |part| {
            if let Reply::Bulk(value) | Reply::Value(FoundValue { value, .. }) = part
                && let Some(charge) = charge.take()
            {
                *value = charge.attach(bytes, std::mem::take(value));
            }
        });
    }

    /// Returns the settings of the store.
    pub(super) fn settings(&self) -> &Settings {
        driver_of(self.node.store()).settings()
    }

    /// The rules of the bucket, if this node knows it as a strong one. It can have collections, so the cluster must also
    /// have recorded its Redis port. Until then, a `put` would overwrite them.
    pub(super) fn known_rules(&self) -> Option<Rules> {
        let topology = self.node.store().topology()?;
        let bucket = topology.bucket_named(self.name())?;
        (topology.uses_redis && bucket.kind == Kind::Strong).then_some(Rules {
            colocated: bucket.colocated,
        })
    }

    /// Like `known_rules`, but asks the other members. `None` if the bucket does not exist.
    pub(super) async fn fetch_rules(&self) -> Result<Option<Rules>> {
        self.check_not_eventual()?;
        // A read of any key makes this node learn of the bucket. Its result does not matter.
        if self.known_rules().is_none()
            && let Err(error) = self.read("?").await
            && error.kind() != ErrorKind::NoSuchBucket
            && self.known_rules().is_none()
        {
            return Err(error);
        }
        if self.known_rules().is_none() {
            self.check_not_eventual()?;
            self.node.require_redis().await?;
        }
        Ok(self.known_rules())
    }

    fn check_not_eventual(&self) -> Result<()> {
        let name = self.name();
        let kind = self
            .node
            .store()
            .topology()
            .and_then(|known| Some(known.bucket_named(name)?.kind));
        if kind == Some(Kind::Eventual) {
            let text = format!("the bucket {name:?} is eventual: set redis.bucket to a strong one");
            return Err(Error::invalid(text));
        }
        Ok(())
    }

    /// Like `known_rules`, but waits until this node knows the bucket. Creates it if it is one of the port's own.
    ///
    /// # Errors
    /// The same as for a read, and for the creation of a bucket.
    pub(super) async fn rules(&self) -> Result<Rules> {
        match self.known_rules() {
            Some(rules) => Ok(rules),
            None => Box::pin(self.create()).await,
        }
    }

    async fn create(&self) -> Result<Rules> {
        let mut created = Ok(());
        let is_database = self.name() != BUCKET_SCRIPTS;
        if self.fetch_rules().await?.is_none() && (self.databases.len() > 1 || !is_database) {
            let n = self
                .node
                .store()
                .topology()
                .and_then(|known| Some(known.bucket_named(BUCKET_DEFAULT)?.n.clone()));
            let plain = BucketSettings {
                name: self.name().to_owned(),
                ..BucketSettings::default()
            };
            let n = n.unwrap_or_else(|| plain.n.clone());
            let max_bytes = (!is_database).then_some(super::scripts::BYTES_MAX as u64);
            let settings = BucketSettings {
                n,
                colocated: true,
                scripts: is_database,
                max_bytes,
                ..plain
            };
            // Another node may create it at the same moment.
            created = self.node.store().create_bucket(settings).await;
        }
        let missing = || {
            Error::new(
                ErrorKind::NoSuchBucket,
                format!("bucket {:?} does not exist: create it first", self.name()),
            )
        };
        self.fetch_rules()
            .await?
            .ok_or_else(|| created.err().unwrap_or_else(missing))
    }
}

/// The request of a write that may have been executed, but whose replies have not fitted into its room.
fn request_without_room(error: &Error) -> Option<&str> {
    if error.exceeds_reply() {
        error.request()
    } else {
        None
    }
}

impl Deref for Keyspace {
    type Target = Bucket;

    fn deref(&self) -> &Bucket {
        &self.bucket
    }
}
