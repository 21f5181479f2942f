//! Moves slow disk reads off the threads that serve requests.

use std::sync::Arc;

use bytes::Bytes;

use super::copies::CopyId;
use super::store::Replica;
use ringkeep_base::account::Scope;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;

impl Replica {
    /// Reads a key's record on another thread, so that the next read finds it in memory. Returns at once if
    /// the disk is fast or the record is cached.
    pub async fn prefetch(self: &Arc<Self>, copy: CopyId, bucket: BucketId, key: &Bytes) {
        if !self.engine.is_slow() || self.read_cached(copy, bucket, key).is_some() {
            return;
        }
        let (replica, key) = (Arc::clone(self), key.clone());
        // An error here appears again when the record is read.
        let read = move || drop(replica.read(copy, bucket, &key));
        let _read = Box::pin(self.env.aside(read)).await;
    }

    /// Runs a large read, such as a page of a scan, on another thread while the disk is slow.
    ///
    /// # Errors
    /// Errors of the read, and `Closed` when the runtime ends.
    pub async fn read_off_thread<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if !self.engine.is_slow() {
            return read(self);
        }
        let (replica, scope) = (Arc::clone(self), Scope::current());
        let ended = || Err(Error::new(ErrorKind::Closed, "the runtime has ended"));
        Box::pin(self.env.aside(move || Scope::enter(scope, || read(&replica)))).await.unwrap_or_else(ended)
    }
}
