//! Transactions and locks of strong buckets, behind `node/lib/strong.js`.

use std::rc::Rc;

use napi_derive::napi;
use ringkeep_surface::{LockHandle, TransactionHandle, WriteOptions, options};

use crate::arguments::{self, Octets};
use crate::event_loop::ThreadState;
use crate::guard::guard;

/// Reads and writes that take effect at one moment.
#[napi]
pub struct Transaction {
    thread: Rc<ThreadState>,
    transaction: TransactionHandle,
}

impl Transaction {
    pub(crate) fn new(thread: Rc<ThreadState>, transaction: TransactionHandle) -> Self {
        Self {
            thread,
            transaction,
        }
    }
}

#[napi]
impl Transaction {
    /// Prepares to repeat the call whose error had this request. Replies true, or false if that call has taken effect.
    #[napi]
    pub fn retry(&self, id: u32, request: String) -> i64 {
        self.thread
            .start(id, || Ok(self.transaction.retry(request)))
    }

    /// Reads a key.
    #[napi]
    pub fn get(&self, id: u32, key: Octets) -> i64 {
        self.thread.start(id, || Ok(self.transaction.get(key.0)))
    }

    /// Whether a read has failed because another writer changed a key that was read before.
    #[napi]
    pub fn conflicted(&self) -> bool {
        self.transaction.conflicted()
    }

    /// Writes a value at the commit.
    #[napi]
    pub fn put(&self, key: Octets, value: Octets, ttl_ms: Option<f64>) -> i64 {
        self.thread.reply(
            0,
            guard(|| {
                self.transaction
                    .put(key.0, value.0, arguments::ttl(ttl_ms)?)
            }),
        )
    }

    /// Deletes a key at the commit.
    #[napi]
    pub fn delete(&self, key: Octets) -> i64 {
        self.thread
            .reply(0, guard(|| self.transaction.delete(key.0)))
    }

    /// Adds a job to a queue at the commit.
    #[napi]
    pub fn push(
        &self,
        queue: Octets,
        value: Octets,
        delay_ms: f64,
        traceparent: Option<String>,
    ) -> i64 {
        let push = || {
            self.transaction.push(
                queue.0,
                value.0,
                options::duration("delay", delay_ms)?,
                traceparent,
            )
        };
        self.thread.reply(0, guard(push))
    }

    /// Carries out all changes. Replies true, or false after a conflict: the steps must run again.
    #[napi]
    pub fn commit(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.transaction.commit()))
    }
}

/// A lock that is renewed until it is released or garbage-collected.
#[napi]
pub struct Lock {
    thread: Rc<ThreadState>,
    lock: LockHandle,
}

impl Lock {
    pub(crate) fn new(thread: Rc<ThreadState>, lock: LockHandle) -> Self {
        Self { thread, lock }
    }
}

#[napi]
impl Lock {
    /// The fence in decimal, because a JavaScript number has only 53 bits.
    #[napi(getter)]
    pub fn fence(&self) -> String {
        self.lock.fence().to_string()
    }

    /// Fails once the lock is lost or released.
    #[napi]
    pub fn check(&self) -> i64 {
        self.thread.reply(0, guard(|| self.lock.check()))
    }

    /// Notes that a function runs under the lock, so that `close` waits for it.
    #[napi]
    pub fn begin_block(&self) {
        self.lock.begin_block();
    }

    /// Stores the value of `getOrSet`.
    #[napi]
    pub fn fill(&self, id: u32, value: Octets, ttl_ms: Option<f64>) -> i64 {
        let fill = || {
            let options = WriteOptions {
                ttl: arguments::ttl(ttl_ms)?,
                ..WriteOptions::default()
            };
            Ok(self.lock.fill(value.0, options))
        };
        self.thread.start(id, fill)
    }

    /// Gives the lock to the next one that waits. Does nothing if it was released before.
    #[napi]
    pub fn release(&self, id: u32) -> i64 {
        self.thread.start(id, || Ok(self.lock.release()))
    }
}
