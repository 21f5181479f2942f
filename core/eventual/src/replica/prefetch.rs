//! Moves slow disk reads off the threads that serve requests.

use std::sync::Arc;

use bytes::Bytes;
use ringkeep_storage::key::data_key;

use super::copies::CopyId;
use super::store::Replica;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;

impl Replica {
    async fn on_reading_thread<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let thread = Arc::clone(&self.reading_threads).acquire_owned().await;
        // A read goes on after it was cancelled.
        let counted_read = move || {
            let _thread = thread;
            read()
        };
        self.env.aside(counted_read).await
    }

    /// Reads a key's record on another thread, so that the next read finds it in memory. Returns at once if
    /// the disk is fast or the record is cached.
    pub async fn prefetch(self: &Arc<Self>, copy: CopyId, bucket: BucketId, key: &Bytes) {
        if !self.engine.is_slow() || self.read_cached(copy, bucket, key).is_some() {
            return;
        }

        let replica = Arc::clone(self);
        let key = key.clone();
        // An error here appears again when the record is read.
        let read = move || drop(replica.read(copy, bucket, &key));
        let _read = Box::pin(self.on_reading_thread(read)).await;
    }

    /// The size of a key's record, without reading all of it. 0 after an error, which appears again when it is read.
    pub(crate) async fn record_bytes(
        self: &Arc<Self>,
        copy: CopyId,
        bucket: BucketId,
        key: &[u8],
    ) -> usize {
        let Some(state) = self.state(copy) else {
            return 0;
        };
        let key = data_key(copy.partition, state.generation, bucket, key);
        self.read_off_thread(move |replica| replica.engine.value_bytes(&key))
            .await
            .unwrap_or(0)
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

        let replica = Arc::clone(self);
        let ended = || Err(Error::new(ErrorKind::Closed, "the runtime has ended"));
        Box::pin(self.on_reading_thread(move || read(&replica)))
            .await
            .unwrap_or_else(ended)
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::Env;
    use ringkeep_base::hlc::Hlc;
    use ringkeep_base::ids::{NodeNumber, Time};
    use ringkeep_base::settings::{Durability, Settings};
    use ringkeep_storage::{MemoryDisk, MemoryEngine};
    use tokio::sync::oneshot;

    use super::super::limits::Limits;
    use super::*;

    #[tokio::test]
    async fn a_canceled_read_keeps_its_thread_until_it_has_ended() {
        let engine = Arc::new(MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap());
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let hlc = Arc::new(Hlc::above(Time(0)));
        let limits = Limits {
            reading_threads: 1,
            ..Limits::of(&Settings::default())
        };
        let replica = Replica::open(engine, env, hlc, NodeNumber(1), 1, limits).unwrap();
        let (begin, begun) = oneshot::channel();
        let (end, ended) = oneshot::channel::<()>();
        let read = move || {
            begin.send(()).unwrap();
            ended.blocking_recv()
        };
        tokio::select! {
            biased;
            _ = replica.on_reading_thread(read) => panic!("the read has ended"),
            _ = begun => {}
        }
        assert_eq!(replica.reading_threads.available_permits(), 0);
        drop(end);
        assert_eq!(replica.on_reading_thread(|| 1).await, Some(1));
    }
}
