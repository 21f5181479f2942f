//! The buckets that the gateway serves, one for each database, as one client uses them.

use std::ops::Deref;
use std::sync::Arc;

use ringkeep::{Bucket, Error, ErrorKind, Kind, Result, Settings, Store};
use ringkeep_base::account::{self, Account};

use ringkeep_ring::BucketSettings;
use ringkeep_ring::bucket::BUCKET_DEFAULT;

use super::cursors::Cursors;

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
        // Start at a random number, so that cursors of an earlier process are recognised as invalid.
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

    /// Runs reads whose values are kept together. If one finds no room, all are dropped and run again later.
    /// Otherwise commands could wait for each other's memory.
    pub(super) async fn read_together<T, F>(&self, reads: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        account::attempt(self.env().deadline(self.settings().timeout()), reads).await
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
