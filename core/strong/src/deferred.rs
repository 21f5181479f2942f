//! A lone call involves only the followers that a majority needs. The others get its batch a moment later, in one message
//! with those of further calls. They also stand in for a follower that is late.

use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::sync::Mutex;
use tokio::sync::Notify;

use crate::leading::Leading;
use crate::replicate::Replicator;
use crate::shard::{Shard, State};

/// How long an update waits, and after how long a follower is late.
const DELAY: Duration = Duration::from_millis(2);

/// The shards that have left out a follower.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    shards: Mutex<Vec<Arc<Shard>>>,
    filled: Notify,
}

impl Deferred {
    pub(crate) fn add(&self, shard: &Arc<Shard>, leading: &mut Leading) {
        if leading.is_deferred {
            return;
        }
        leading.is_deferred = true;
        let mut shards = self.shards.lock();
        shards.push(Arc::clone(shard));
        if shards.len() == 1 {
            self.filled.notify_one();
        }
    }
}

impl Replicator {
    /// Sends deferred updates for as long as the node runs.
    pub(crate) async fn send_deferred(self: Arc<Self>) {
        let mut shards = Vec::new();
        loop {
            self.deferred.filled.notified().await;
            self.deps.env.sleep(DELAY).await;
            std::mem::swap(&mut shards, &mut *self.deferred.shards.lock());
            let now = self.deps.env.now();
            for shard in shards.drain(..) {
                let State {
                    leading, backlog, ..
                } = &mut *shard.state.lock();
                let Some(leading) = leading else { continue };
                leading.is_deferred = false;
                if leading.has_waited(now, DELAY) {
                    self.notify(&shard, leading);
                    continue;
                }
                self.notify_if(&shard, leading, |follower| {
                    follower.position != backlog.position()
                });
                if leading.has_waiting() {
                    self.deferred.add(&shard, leading);
                }
            }
        }
    }
}
