//! Stores the remaining time of locks now and then, as etcd does for its leases. A new leader counts from the
//! stored time, so without checkpoints each election would begin the ttl of a dead holder's lock again.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringkeep_base::sync::Mutex;

use super::record::Countdown;
use super::replicas::LocalReplicas;
use super::shard::State;
use super::transact::Leader;
use super::{Limits, StrongDeps};
use ringkeep_commands::{Call, Command, KEYS_MAX};
use ringkeep_ring::shard::ShardId;

/// The shortest time between two checkpoints of a lock, in milliseconds. A holder with the default ttl renews
/// its lock sooner, so it causes none.
const INTERVAL_MS_MIN: u64 = 5_000;
/// A lock gets a checkpoint after one part in this many of its remaining time.
const PARTS: u64 = 10;
/// Shards to checkpoint concurrently.
const CONCURRENCY: usize = 32;

/// The time from one checkpoint of a lock to the next, in milliseconds.
pub(crate) fn checkpoint_interval_ms(left_ms: u64) -> u64 {
    (left_ms / PARTS).max(INTERVAL_MS_MIN)
}

/// Knows when the locks that this node leads need their next checkpoint.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    deps: Arc<StrongDeps>,
    limits: Limits,
    replicas: Arc<LocalReplicas>,
    /// The shards in which this node has led locks since it last looked.
    with_locks: Mutex<BTreeSet<ShardId>>,
}

impl Checkpoints {
    pub(crate) fn new(replicas: &Arc<LocalReplicas>) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            limits: replicas.limits,
            replicas: Arc::clone(replicas),
            with_locks: Mutex::default(),
        })
    }

    /// Plans the next checkpoint of a key that this leader has stored. `None` if it is not a lock.
    pub(crate) fn track_lock(
        &self,
        id: ShardId,
        state: &mut State,
        key: &Bytes,
        lock: Option<Countdown>,
    ) {
        let Some(Countdown { left_ms, .. }) = lock else {
            state.checkpoints.remove(key);
            return;
        };
        let due_ms = self
            .deps
            .env
            .uptime_ms()
            .saturating_add(checkpoint_interval_ms(left_ms));
        self.plan_checkpoint(id, state, key, due_ms);
    }

    /// Plans the next checkpoint of a lock at this uptime.
    pub(crate) fn plan_checkpoint(&self, id: ShardId, state: &mut State, key: &Bytes, due_ms: u64) {
        if state.checkpoints.is_empty() {
            self.with_locks.lock().insert(id);
        }
        // The key may be a slice of a large message.
        state
            .checkpoints
            .insert(Bytes::copy_from_slice(key), due_ms);
    }

    /// Stores the remaining time of the locks whose checkpoint is due at this uptime, and deletes those that
    /// have ended. Failed checkpoints are repeated later.
    pub(crate) async fn store_due(&self, leader: &Arc<Leader>, uptime_ms: u64) {
        let ids: Vec<ShardId> = self.with_locks.lock().iter().copied().collect();
        let due: Vec<_> = ids
            .into_iter()
            .filter(|id| !self.replicas.is_loading(*id))
            .map(|id| (id, self.take_due_locks(id, uptime_ms)))
            .collect();
        let due = stream::iter(due.into_iter().filter(|(_, calls)| !calls.is_empty()));
        due.for_each_concurrent(CONCURRENCY, |(shard, calls)| async move {
            let deadline = self.deps.env.deadline(self.limits.peer_timeout);
            for calls in calls.chunks(KEYS_MAX) {
                if leader.transact_own(shard, calls, deadline).await.is_err() {
                    break;
                }
            }
        })
        .await;
    }

    /// The commands that checkpoint the due locks of a shard. Postpones these locks, in case the commands fail.
    fn take_due_locks(&self, id: ShardId, uptime_ms: u64) -> Vec<Call> {
        let Some(shard) = self.replicas.get(id) else {
            self.with_locks.lock().remove(&id);
            return Vec::new();
        };
        let mut state = shard.state.lock();
        if state.leading.is_none() && !state.checkpoints.is_empty() {
            // The sweep finds them again if this node is elected again.
            state.checkpoints.clear();
        }
        if state.checkpoints.is_empty() {
            self.with_locks.lock().remove(&id);
        }
        let mut calls = Vec::new();
        for (key, due_ms) in state
            .checkpoints
            .iter_mut()
            .filter(|(_, due_ms)| **due_ms <= uptime_ms)
        {
            *due_ms = uptime_ms.saturating_add(INTERVAL_MS_MIN);
            calls.push(Command::Checkpoint.call([key.clone()]));
        }
        calls
    }
}
