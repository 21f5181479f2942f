//! The queue of shards that have an update for one peer. Each message takes all of them, so the number of
//! messages does not grow with the load.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringkeep_base::sync::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::shard::Shard;
use ringkeep_ring::shard::Term;

/// Messages that the tasks of a channel may have in flight. Calling threads may have as many.
pub(crate) const IN_FLIGHT_MAX: usize = 2;

/// The queues for each peer. A message is answered as a whole, so slow updates must not share one with others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Lane {
    /// Recent changes. Requests wait for them.
    Changes,
    /// The first updates of a leader. The follower syncs its promise to follow the term before it answers.
    Promises,
    /// Catch-ups, one page in each message.
    Pages,
    /// Updates that a full disk has refused. They are repeated after a pause.
    Retries,
}

/// A shard, and the term in which this node leads it. Entries of earlier terms are ignored.
pub(crate) type Queued = (Arc<Shard>, Term);

/// The queue of shards whose updates are to be sent to one peer.
#[derive(Debug)]
pub(crate) struct Channel {
    shards: Mutex<VecDeque<Queued>>,
    filled: Notify,
    bypasses: Arc<Semaphore>,
    is_closed: AtomicBool,
}

impl Default for Channel {
    fn default() -> Self {
        Self {
            shards: Mutex::default(),
            filled: Notify::new(),
            bypasses: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            is_closed: AtomicBool::new(false),
        }
    }
}

impl Channel {
    /// Permits a message that does not wait in the queue. `None` under load, when updates should share messages.
    pub(crate) fn bypass(&self) -> Option<OwnedSemaphorePermit> {
        if !self.shards.lock().is_empty() {
            return None;
        }
        Arc::clone(&self.bypasses).try_acquire_owned().ok()
    }

    pub(crate) fn push(&self, shard: Arc<Shard>, term: Term) {
        self.insert(|shards| shards.push_back((shard, term)));
    }

    pub(crate) fn extend(&self, queued: Vec<Queued>) {
        if !queued.is_empty() {
            self.insert(|shards| shards.extend(queued));
        }
    }

    /// Puts a shard first, so that its catch-up is completed before the next one begins.
    pub(crate) fn push_first(&self, shard: Arc<Shard>, term: Term) {
        self.insert(|shards| shards.push_front((shard, term)));
    }

    fn insert(&self, push: impl FnOnce(&mut VecDeque<Queued>)) {
        let mut shards = self.shards.lock();
        let first = shards.is_empty();
        push(&mut shards);
        drop(shards);
        // A sender takes all shards at once, so wake only one.
        if first {
            self.filled.notify_one();
        }
    }

    /// Lets the senders end once the queue is empty.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.filled.notify_one();
    }

    /// Waits for shards, and takes at most this many. `None` if the channel is closed and empty.
    pub(crate) async fn take(&self, most: usize) -> Option<Vec<Queued>> {
        loop {
            if self.shards.lock().is_empty() {
                if self.is_closed.load(Ordering::Acquire) {
                    // Wakes the next sender.
                    self.filled.notify_one();
                    return None;
                }
                self.filled.notified().await;
                continue;
            }
            // Let other tasks that are ready add their shards, because a message costs far more than an
            // update in it.
            tokio::task::yield_now().await;
            let taken: Vec<_> = {
                let mut shards = self.shards.lock();
                let count = shards.len().min(most);
                let taken = shards.drain(..count).collect();
                if !shards.is_empty() {
                    self.filled.notify_one();
                }
                taken
            };
            if !taken.is_empty() {
                return Some(taken);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::Env;
    use ringkeep_base::ids::{BucketId, PartitionId};
    use ringkeep_base::settings::Durability;
    use ringkeep_ring::shard::ShardId;
    use ringkeep_storage::{MemoryDisk, MemoryEngine};

    #[tokio::test]
    async fn all_senders_of_a_closed_channel_end() {
        let channel = Channel::default();
        let close = async { channel.close() };
        let (first, second, ()) = tokio::join!(biased; channel.take(1), channel.take(1), close);
        assert!(first.is_none() && second.is_none());
    }

    #[tokio::test]
    async fn shards_that_change_at_the_same_time_share_a_message() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let engine = MemoryEngine::open(&MemoryDisk::new(), Durability::Sync).unwrap();
        let shard = |partition| {
            let id = ShardId {
                partition: PartitionId(partition),
                bucket: BucketId(1),
            };
            Arc::new(
                Shard::load(
                    id,
                    &engine,
                    &crate::outcomes::Outcomes::new(1 << 20, 1 << 20),
                )
                .unwrap(),
            )
        };
        let channel = Arc::new(Channel::default());
        let (sender, taken) = tokio::sync::oneshot::channel();
        let taking = Arc::clone(&channel);
        env.spawn(async move {
            let shards = taking.take(usize::MAX).await.unwrap();
            sender.send(shards.len()).unwrap();
        });
        // The other task waits for the first shard afterwards.
        for _ in 0..4 {
            tokio::task::yield_now().await;
        }
        channel.push(shard(1), Term::default());
        let second = shard(2);
        env.spawn(async move { channel.push(second, Term::default()) });
        assert_eq!(taken.await.unwrap(), 2);
    }
}
