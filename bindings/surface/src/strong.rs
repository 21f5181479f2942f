//! Handles of strong buckets: transactions and locks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::{Error, Result};
use ringkeep_store::{Entry, Lock, Transaction, Ttl, WriteOptions};

use crate::op::{Kind, Op};
use crate::options;
use crate::store::{Inner, Shared};

/// A transaction: reads and writes that take effect atomically. The caller runs its steps, then
/// commits. After a conflict, it runs the steps again. Operations may overlap.
#[derive(Clone, Debug)]
pub struct TransactionHandle(Arc<Shared<Transaction>>);

/// A distributed lock, which is renewed until it is released or dropped.
#[derive(Clone, Debug)]
pub struct LockHandle(Arc<Shared<Lock>>);

impl TransactionHandle {
    pub(crate) fn new(inner: &Arc<Inner>, transaction: Transaction) -> Self {
        Self(Shared::new(inner, transaction))
    }

    /// Prepares to repeat the call whose error had this request. Call this first. Returns false if that
    /// call has taken effect, so that there is nothing left to do.
    pub fn retry(&self, request: String) -> Op<bool> {
        let shared = Arc::clone(&self.0);
        let repeated = Some(request.clone());
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.retry(&request).await
        })
        .repeating(repeated)
    }

    /// Reads a key.
    pub fn get(&self, key: Bytes) -> Op<Option<Bytes>> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Read, async move {
            shared.object()?.get(key).await
        })
        .repeating(self.0.object().ok().and_then(Transaction::earlier_request))
    }

    /// Reads a key with its version and expiry. A value that the transaction has written itself has
    /// neither yet.
    pub fn read(&self, key: Bytes) -> Op<Entry> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Read, async move {
            shared.object()?.read(key).await
        })
        .repeating(self.0.object().ok().and_then(Transaction::earlier_request))
    }

    /// Whether a read has failed because another writer changed the snapshot. The errors of this run then mean
    /// nothing: commit, which returns false, and run the steps again.
    #[must_use]
    pub fn conflicted(&self) -> bool {
        !self.0.inner.scope.is_forked() && self.0.object().is_ok_and(Transaction::conflicted)
    }

    /// Writes a value when the transaction commits.
    ///
    /// # Errors
    /// `Closed`, `Forked`, and `InvalidArgument` if the transaction has ended.
    pub fn put(&self, key: Bytes, value: Bytes, ttl: Option<Ttl>) -> Result<()> {
        let transaction = self.open()?;
        match ttl {
            Some(ttl) => transaction.put_with_ttl(key, value, ttl),
            None => transaction.put(key, value),
        }
        Ok(())
    }

    /// Deletes a key when the transaction commits.
    ///
    /// # Errors
    /// The same as for `put`.
    pub fn delete(&self, key: Bytes) -> Result<()> {
        self.open()?.delete(key);
        Ok(())
    }

    /// Adds a job to a queue when the transaction commits.
    ///
    /// # Errors
    /// The same as for `put`.
    pub fn push(
        &self,
        queue: Bytes,
        value: Bytes,
        delay: Duration,
        traceparent: Option<String>,
    ) -> Result<()> {
        self.open()?.push_traced(queue, value, delay, traceparent);
        Ok(())
    }

    fn open(&self) -> Result<&Transaction> {
        self.0.inner.scope.check()?;
        let transaction = self.0.object()?;
        transaction.check()?;
        Ok(transaction)
    }

    /// Commits all changes and returns true. After a conflict with another writer, it returns false
    /// and the transaction is empty: run its steps again. Otherwise the transaction has ended.
    pub fn commit(&self) -> Op<bool> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.commit().await
        })
    }
}

impl LockHandle {
    pub(crate) fn new(inner: &Arc<Inner>, lock: Lock) -> Self {
        Self(Shared::new(inner, lock))
    }

    /// The fencing token, which is greater for each later holder. Below 2^63.
    #[must_use]
    pub fn fence(&self) -> u64 {
        self.0.object().map_or(0, |lock| lock.fence().number())
    }

    /// Checks that this process still holds the lock.
    ///
    /// # Errors
    /// `ConditionFailed` once the lock is lost or released.
    pub fn check(&self) -> Result<()> {
        self.0.inner.scope.check()?;
        self.0.object()?.check()
    }

    /// Notes that a block of the application runs under the lock, so that `close` waits for it.
    pub fn begin_block(&self) {
        if let Ok(lock) = self.0.open() {
            lock.begin_block();
        }
    }

    /// Stores the value that the caller of `GetOrLock` has computed, unless its key has changed meanwhile.
    pub fn fill(&self, value: Bytes, options: WriteOptions) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.fill(value, options).await
        })
    }

    /// Releases the lock, so that the next waiting process can take it. Does nothing if the lock was
    /// released before. After a failure, the release is repeated in the background.
    pub fn release(&self) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Write, async move {
            shared.object()?.release().await
        })
    }
}

/// Unchecked options of `lock`. Times are in milliseconds; `None` means not given.
#[derive(Clone, Copy, Debug, Default)]
pub struct LockOptions {
    /// How long the lock remains after its holder has died.
    pub ttl_ms: Option<f64>,
    /// How long to wait for another holder. 0 fails immediately.
    pub wait_ms: Option<f64>,
    /// How many may hold the lock at once.
    pub permits: Option<u64>,
}

impl LockOptions {
    pub(crate) fn ttl(self) -> Result<Option<Duration>> {
        match self.ttl_ms.map(options::ttl).transpose()? {
            Some(Ttl::Never | Ttl::Keep | Ttl::At(_)) => Err(Error::invalid(
                "ttl=0 would keep a lock forever after a crash: give a positive ttl",
            )),
            Some(Ttl::After(ttl)) => Ok(Some(ttl)),
            None => Ok(None),
        }
    }

    pub(crate) fn wait(self) -> Result<Option<Duration>> {
        self.wait_ms.map(options::wait).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_to_wait_for_a_lock_has_its_own_name_and_limits() {
        let wait = |ms| {
            LockOptions {
                wait_ms: Some(ms),
                ..LockOptions::default()
            }
            .wait()
        };
        assert_eq!(wait(0.0).unwrap(), Some(Duration::ZERO));
        assert_eq!(wait(1_500.0).unwrap(), Some(Duration::from_millis(1_500)));
        for bad in [-1.0, f64::NAN, 1e12] {
            let error = wait(bad).unwrap_err();
            assert!(
                error.message().starts_with(&format!("wait={bad} ms")),
                "{error}"
            );
        }
    }
}
