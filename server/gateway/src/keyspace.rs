//! The buckets that the gateway serves, one for each database, as one client uses them.

use std::ops::Deref;
use std::sync::Arc;

use ringkeep::{Bucket, Error, ErrorKind, Kind, Result, Settings, Store};
use ringkeep_base::account::{Account, Expected};
use ringkeep_base::budget;
use ringkeep_base::env::BoxFuture;
use ringkeep_commands::{Call, Calls, FoundValue, Replies};

use ringkeep_ring::BucketSettings;
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_store::Replied;

use super::cursors::Cursors;
use super::reply::Reply;

/// Maximum size of a reply, and of the values that one command or transaction reads.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// The bucket in which the ports share their scripts.
const BUCKET_SCRIPTS: &str = "redis-scripts";

/// The properties of a bucket that decide how its commands run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) kind: Kind,
    pub(super) ttl_ms: Option<u64>,
    pub(super) colocated: bool,
}

/// The bucket of a client's database.
#[derive(Clone, Debug)]
pub struct Keyspace {
    store: Store,
    bucket: Bucket,
    databases: Arc<[Bucket]>,
    /// The client's account.
    pub(super) account: Arc<Account>,
    /// Cursors of running scans.
    pub(super) cursors: Arc<Cursors>,
}

impl Keyspace {
    /// Creates the keyspace of database 0. If there are several, they are the port's own buckets.
    #[must_use]
    pub(super) fn new(store: &Store, buckets: &[String], account: Arc<Account>) -> Self {
        let databases: Arc<[_]> = buckets.iter().map(|name| store.bucket(name)).collect();
        let bucket = databases
            .first()
            .cloned()
            .unwrap_or_else(|| store.default_bucket());
        // Start at a random number, so that cursors of an earlier process are recognised as invalid. It has 48 bits,
        // so counting on never overflows.
        let first = bucket.env().random() >> 16;
        Self {
            store: store.clone(),
            bucket,
            databases,
            account,
            cursors: Arc::new(Cursors::new(first)),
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
            bucket: self.store.bucket(BUCKET_SCRIPTS),
            ..self.clone()
        }
    }

    /// Maximum size of a reply. The values and their encoding must both fit into the account. A reader can still
    /// get two values of the largest size.
    pub(super) fn reply_bytes_max(&self) -> usize {
        REPLY_BYTES_MAX.min(self.account.bytes_max() / 5 * 2 + (64 << 10))
    }

    /// Runs an operation with room for its results. It runs again if that was too small, so it must have no effect
    /// then. A part of another operation uses the room of that one: it must not wait for room while it holds some.
    pub(super) async fn in_room<T, F>(
        &self,
        expected: Expected,
        mut operation: impl FnMut() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        if budget::is_in_room() {
            budget::turn().await;
            return operation().await;
        }
        let wait_max = self.settings().timeout();
        self.account
            .run_in_room(expected, wait_max, operation)
            .await
    }

    /// Like `in_room`, for an operation that reads this many keys and returns its reply.
    pub(super) async fn reply_in_room<F>(
        &self,
        keys: usize,
        operation: impl FnMut() -> F,
    ) -> Result<Reply>
    where
        F: Future<Output = Result<Reply>>,
    {
        let mut reply = self.in_room(Expected::Replies(keys), operation).await?;
        self.charge(&mut reply);
        Ok(reply)
    }

    /// Runs a transaction in a room.
    pub(super) async fn run(&self, calls: Calls) -> Result<Replies> {
        let run = || self.bucket.run(Calls::clone(&calls));
        let mut replies = self.in_room(Expected::Replies(calls.len()), run).await?;
        for reply in &mut replies {
            self.charge(reply);
        }
        Ok(replies)
    }

    /// Runs a batch in a room. A call that has no result has had no effect, and must run by itself.
    pub(super) fn run_together<'a>(
        &'a self,
        calls: &'a [Call],
    ) -> BoxFuture<'a, Vec<Option<Result<Replied>>>> {
        Box::pin(async move {
            let run = || async { Ok(self.bucket.run_together(calls).await) };
            let ended = self.in_room(Expected::Replies(calls.len()), run).await;
            let mut results = ended.unwrap_or_else(|error| vec![Some(Err(error)); calls.len()]);
            for (reply, _) in results.iter_mut().flatten().flatten() {
                self.charge(reply);
            }
            results
        })
    }

    /// Charges a reply that has left its room, until it is dropped. It may have to wait for earlier ones.
    fn charge(&self, reply: &mut Reply) {
        let bytes = reply.byte_len();
        // The charge for the request covers a tiny reply.
        if bytes <= 2 * budget::ITEM_BYTES || budget::is_in_room() {
            return;
        }
        let mut charge = Some(self.account.results());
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
        self.store.driver().settings()
    }

    /// The rules of the bucket, if this node knows it.
    pub(super) fn known_rules(&self) -> Option<Rules> {
        let topology = self.store.topology()?;
        let &BucketSettings {
            kind,
            ttl_ms,
            colocated,
            ..
        } = topology.bucket_named(self.name())?;
        Some(Rules {
            kind,
            ttl_ms,
            colocated,
        })
    }

    /// Like `known_rules`, but asks the other members. `None` if the bucket does not exist.
    pub(super) async fn fetch_rules(&self) -> Result<Option<Rules>> {
        // A read of any key makes this node learn of the bucket. Its result does not matter.
        if self.known_rules().is_none()
            && let Err(error) = self.read("?").await
            && error.kind() != ErrorKind::NoSuchBucket
            && self.known_rules().is_none()
        {
            return Err(error);
        }
        Ok(self.known_rules())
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
                .store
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
            created = self.store.create_bucket(settings).await;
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

    /// Like `rules`, but fails for an eventual bucket, which lacks this command.
    pub(super) async fn strong_rules(&self, command: &str) -> Result<Rules> {
        match self.rules().await? {
            Rules {
                kind: Kind::Eventual,
                ..
            } => Err(self.needs_strong(&command.to_uppercase())),
            rules => Ok(rules),
        }
    }

    /// The error for a command that eventual buckets do not have.
    pub(super) fn needs_strong(&self, what: &str) -> Error {
        Error::invalid(format!(
            "{what} needs a strong bucket; the bucket {:?} is eventual",
            self.name()
        ))
    }
}

impl Deref for Keyspace {
    type Target = Bucket;

    fn deref(&self) -> &Bucket {
        &self.bucket
    }
}
