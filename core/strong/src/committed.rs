//! Tells replicas which of their batches are committed, as Raft's commit index does. A read with
//! `consistency="one"` needs this, because a later leader may take back the other batches.
//!
//! The leader announces its committed version a few times a second while the shard changes. Replicas store it,
//! but never wait for the disk: with an older version, they only answer fewer reads.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::keys;
use super::leading::Leading;
use super::replicate::Replicator;
use super::shard::State;
use ringkeep_base::error::Result;
use ringkeep_base::ids::Time;
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Call, Reply};
use ringkeep_ring::shard::ShardId;
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::strong::BatchInfo;

/// How often a leader announces commits. All its shards share one message to each follower.
const INTERVAL: Duration = Duration::from_millis(200);

/// The shards whose leader has written batches since its last announcement.
#[derive(Debug, Default)]
pub(crate) struct Unannounced {
    shards: Mutex<BTreeSet<ShardId>>,
    added: Notify,
}

impl Unannounced {
    pub(crate) fn add(&self, id: ShardId, leading: &mut Leading) {
        let is_shared = !leading.followers().is_empty() || leading.has_holders();
        if is_shared && !leading.is_unannounced {
            leading.is_unannounced = true;
            self.shards.lock().insert(id);
            self.added.notify_one();
        }
    }
}

/// Committed versions that share a write to the engine.
#[derive(Default)]
pub(crate) struct Commits(Batch);

impl Commits {
    /// Stores them. The caller holds the locks of their shards.
    pub(crate) fn store(&mut self, engine: &dyn Engine) {
        if !self.0.is_empty() {
            // A full disk must not stop the update that brought a version.
            let _stored = engine.apply(std::mem::take(&mut self.0).buffered());
        }
    }
}

impl Replicator {
    /// Announces commits for as long as the node runs.
    pub(crate) async fn announce_commits(self: Arc<Self>) {
        loop {
            self.unannounced.added.notified().await;
            self.deps.env.sleep(INTERVAL).await;
            let ids = std::mem::take(&mut *self.unannounced.shards.lock());
            for id in ids {
                let Some(shard) = self.replicas.get(id) else {
                    continue;
                };
                let mut guard = shard.state.lock();
                let state = &mut *guard;
                // Batches may wait for a holder that has failed.
                if let Some(leading) = &mut state.leading {
                    leading.expire_leases(self.deps.env.uptime());
                }
                let Some(committed) = state.leading.as_ref().map(Leading::committed) else {
                    continue;
                };
                let mut commits = Commits::default();
                state.commit(id, committed, &mut commits);
                commits.store(self.deps.engine());
                let Some(leading) = &mut state.leading else {
                    continue;
                };
                leading.announced = committed;
                leading.is_unannounced = false;
                self.notify(&shard, leading);
                if committed < state.backlog.position().version {
                    self.unannounced.add(id, leading);
                }
            }
        }
    }
}

impl State {
    /// Records that the batches of this replica up to a version are committed.
    pub(crate) fn commit(&mut self, id: ShardId, version: Time, commits: &mut Commits) {
        if version > self.committed {
            self.committed = version;
            keys::put_committed(&mut commits.0, id, self.hard_state.generation, version);
        }
    }

    /// The version up to which this replica knows that its batches are committed.
    fn known_committed(&self) -> Time {
        self.committed
            .max(self.leading.as_ref().map_or(Time(0), Leading::committed))
    }

    /// Whether the last change of a key in this replica is known to be committed.
    pub(crate) fn has_committed(&self, key: &[u8]) -> bool {
        planted!(HolderReadsUncommitted => return true);
        let committed = self.known_committed();
        self.backlog.base().version <= committed
            && !self
                .backlog
                .later_than(committed)
                .flat_map(BatchInfo::keys)
                .any(|changed| changed == key)
    }

    /// Whether no later leader can take back what these reads have found.
    pub(crate) fn is_committed(&self, reads: &[Call], replies: &[Reply]) -> bool {
        let committed = self.known_committed();
        planted!(StaleReadsUncommitted => return true);
        if committed >= self.backlog.position().version {
            return true;
        }
        // An absent key has no version. A batch that has left the backlog may have deleted it.
        let knows_all = self.backlog.base().version <= committed;
        let keys: BTreeSet<&[u8]> = reads.iter().map(|read| &**read.key()).collect();
        let is_committed = |reply: &Reply| match reply {
            Reply::Value(found) => found.version <= committed,
            _ => knows_all,
        };
        let mut uncommitted_keys = self.backlog.later_than(committed).flat_map(BatchInfo::keys);
        replies.iter().all(is_committed) && !uncommitted_keys.any(|key| keys.contains(key))
    }
}

/// Reads the version that `State::commit` has stored.
///
/// # Errors
/// Errors from the storage engine.
pub(crate) fn load(id: ShardId, generation: u64, engine: &dyn Engine) -> Result<Time> {
    let stored = engine.get(&keys::committed(id, generation))?;
    Ok(Time(
        stored
            .and_then(|bytes| bytes.first_chunk().copied())
            .map_or(0, u64::from_le_bytes),
    ))
}
