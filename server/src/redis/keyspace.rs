//! The bucket that the gateway serves, as one client uses it.

use std::ops::Deref;
use std::sync::Arc;

use ringkeep::{Bucket, BucketSettings, Error, ErrorKind, Result, Settings, Store};
use ringkeep_base::account::{self, Account};
use ringkeep_peers::TransactRequest;
use ringkeep_wire::strong::{Outcome, STEPS_MAX, Step};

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

    /// Returns the settings of the bucket. Waits until this node knows it.
    ///
    /// # Errors
    /// The same as for a read.
    pub(super) async fn bucket_settings(&self) -> Result<BucketSettings> {
        let known = || self.store.topology()?.bucket_named(self.name()).cloned();
        if let Some(bucket_settings) = known() {
            return Ok(bucket_settings);
        }
        // A read waits for the bucket, or says why there is none.
        self.read("?").await?;
        known().ok_or_else(|| Error::new(ErrorKind::NoSuchBucket, "the bucket does not exist"))
    }

    /// The error for a command that eventual buckets do not have.
    pub(super) fn needs_strong(&self, what: &str) -> Error {
        Error::invalid(format!("{what} needs a strong bucket; the bucket {:?} is eventual", self.name()))
    }

    /// Carries out steps on keys with one tag at one moment. The bucket must be strong. The outcome is `Done` or
    /// `Refused`.
    ///
    /// # Errors
    /// `InvalidArgument` if the steps exceed a limit, otherwise as for a write.
    pub(super) async fn transact(&self, steps: Vec<Step>) -> Result<Outcome> {
        check(&steps, self.settings())?;
        let bucket = self.bucket_settings().await?.id;
        let (env, timeout) = (self.env(), self.settings().timeout());
        let request = TransactRequest::new(bucket, steps, env.deadline(timeout), env.trace());
        match Arc::clone(self.store.backend()).transact(request).await?.outcome {
            outcome @ (Outcome::Done { .. } | Outcome::Refused { .. }) => Ok(outcome),
            Outcome::Forgotten { .. } | Outcome::Unknown => {
                let text = "the result of the request is no longer known";
                Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true))
            }
        }
    }
}

/// Checks the limits of the store.
fn check(steps: &[Step], settings: &Settings) -> Result<()> {
    if steps.len() > STEPS_MAX {
        let count = steps.len();
        return Err(Error::invalid(format!("the transaction needs {count} steps, more than {STEPS_MAX}")));
    }
    for step in steps {
        let (key, value) = (step.key().len(), step.value().len());
        if key == 0 {
            return Err(Error::invalid("the key is empty"));
        }
        for (name, bytes, most) in
            [("key", key, settings.limits.key_bytes), ("value", value, settings.limits.value_bytes)]
        {
            if bytes > most as usize {
                return Err(Error::invalid(format!("the {name} has {bytes} bytes, more than {most}")));
            }
        }
    }
    Ok(())
}

impl Deref for Keyspace {
    type Target = Bucket;

    fn deref(&self) -> &Bucket {
        &self.bucket
    }
}
