//! The bucket that the gateway serves, as one client uses it.

use std::ops::Deref;
use std::sync::Arc;

use ringkeep::{Bucket, Error, ErrorKind, Kind, Result, Settings, Store};
use ringkeep_base::account::{self, Account};

use super::cursors::Cursors;

/// Maximum size of a reply, and of the values that one command or transaction reads.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The bucket that clients use.
#[derive(Clone, Debug)]
pub struct Keyspace {
    store: Store,
    bucket: Bucket,
    /// The client's account.
    pub(super) account: Arc<Account>,
    /// Cursors of running scans.
    pub(super) cursors: Arc<Cursors>,
}

impl Keyspace {
    /// Creates the keyspace of a bucket.
    #[must_use]
    pub(super) fn new(store: &Store, bucket: &str, account: Arc<Account>) -> Self {
        let bucket = store.bucket(bucket);
        // Start at a random number, so that cursors of an earlier process are recognised as invalid.
        let first = bucket.env().random() >> 16;
        Self { store: store.clone(), bucket, account, cursors: Arc::new(Cursors::new(first)) }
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
        self.store.backend().settings()
    }

    /// The kind of the bucket and its ttl in milliseconds, if this node knows the bucket.
    pub(super) fn known_rules(&self) -> Option<(Kind, Option<u64>)> {
        self.store.topology()?.bucket_named(self.name()).map(|bucket| (bucket.kind, bucket.ttl_ms))
    }

    /// Like `known_rules`, but waits until this node knows the bucket.
    ///
    /// # Errors
    /// The same as for a read.
    pub(super) async fn rules(&self) -> Result<(Kind, Option<u64>)> {
        if let Some(rules) = self.known_rules() {
            return Ok(rules);
        }
        // A read waits for the bucket, or says why there is none.
        self.read("?").await?;
        self.known_rules().ok_or_else(|| Error::new(ErrorKind::NoSuchBucket, "the bucket does not exist"))
    }

    /// The error for a command that eventual buckets do not have.
    pub(super) fn needs_strong(&self, what: &str) -> Error {
        Error::invalid(format!("{what} needs a strong bucket; the bucket {:?} is eventual", self.name()))
    }
}

impl Deref for Keyspace {
    type Target = Bucket;

    fn deref(&self) -> &Bucket {
        &self.bucket
    }
}
