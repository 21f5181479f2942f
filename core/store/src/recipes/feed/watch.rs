//! Watches: the present contents of a range, and then the latest state of each key that changes.

use std::time::Duration;

use bytes::Bytes;

use super::watcher::{Change, Watcher};
use crate::Bucket;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, Result};
use ringkeep_wire::feed::Topic;

/// How long a watch may be out of date before it says so. Elections and deployments take less.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// The keys of a watch. Without a key or a prefix, it has all keys of the bucket.
#[derive(Clone, Debug, Default)]
pub struct WatchOptions {
    /// Only this key. Excludes `prefix`.
    pub key: Option<Bytes>,
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// How long the start may take, and how long the cluster may be away later before `next` fails. The defaults are
    /// the store's timeout and 30 seconds.
    pub timeout: Option<Duration>,
}

/// A stream of changes. Dropping it ends the watch.
#[derive(Debug)]
pub struct Watch(Watcher);

impl Bucket {
    /// Watches a key or a prefix. The watch returns the present values, and then the latest state of each key that
    /// changes. A key never goes back to an older state, but states in between may be skipped. There is no order
    /// between keys. The watch keeps the name and the version of each of its keys in memory.
    ///
    /// After a restore from the archive, the watch returns the restored state of its keys, which may be older.
    pub fn watch(&self, options: WatchOptions) -> BoxFuture<'static, Result<Watch>> {
        let bucket = self.clone();
        let WatchOptions {
            key,
            prefix,
            timeout,
        } = options;
        let start = async move {
            if key.is_some() && !prefix.is_empty() {
                return Err(Error::invalid("key and prefix together: give one of them"));
            }
            let topic = Topic {
                is_channel: false,
                is_prefix: key.is_none(),
                name: key.unwrap_or(prefix),
            };
            let deadline = bucket.deadline(timeout)?;
            Watcher::start(bucket, topic, None, timeout.unwrap_or(PATIENCE), deadline)
                .await
                .map(Watch)
        };
        Box::pin(async move { start.await.map_err(|error| error.during("watch")) })
    }
}

impl Watch {
    /// Waits for the next change. Returns `None` after `wait`, if that is given. A dropped call loses no change.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the cluster has been away for the watch's timeout. The watch goes on, and catches up
    /// later. `Closed` after `close` of the watch or the store, `NoSuchBucket` and `Unauthorized` are final.
    pub async fn next(&self, wait: Option<Duration>) -> Result<Option<Change>> {
        let next = self.0.shared.changes.next(self.0.bucket.env(), wait).await;
        Ok(self.taken(next.map_err(|error| error.during("watch"))?))
    }

    /// Returns the next change if it has already been read. Needs no runtime.
    #[must_use]
    pub fn buffered(&self) -> Option<Change> {
        self.taken(self.0.shared.changes.pop())
    }

    /// Lets the task read on after the last buffered change.
    fn taken(&self, change: Option<Change>) -> Option<Change> {
        if change.is_some() && self.0.shared.changes.is_empty() {
            self.0.shared.wake.notify_one();
        }
        change
    }

    /// Ends the watch, and all calls that wait for it. Idempotent.
    pub fn close(&self) {
        self.0.close();
    }
}
