//! Appends a leader's batches to its own replica, and counts it towards their majority once they are on its disk.

use std::sync::Arc;

use ringkeep_base::hlc::Reading;
use ringkeep_base::sync::Mutex;

use super::StrongDeps;
use super::execute::WriteSet;
use super::leading::Leading;
use super::locks::Checkpoints;
use super::replicas::LocalReplicas;
use super::replicate::Replicator;
use super::shard::{Shard, State};
use crate::leading::Message;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::hlc::LeaseNeeded;
use ringkeep_base::ids::Time;
use ringkeep_base::settings::Durability;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_storage::engine::Lsn;
use ringkeep_wire::strong::{BatchInfo, RequestId};

/// Writes the batches of the shards that this node leads.
#[derive(Debug)]
pub(crate) struct Appender {
    deps: Arc<StrongDeps>,
    replicator: Arc<Replicator>,
    checkpoints: Arc<Checkpoints>,
    /// The batches that wait for the next sync. `None` unless a task waits for the disk.
    unsynced: Mutex<Option<Vec<Appended>>>,
}

impl Appender {
    pub(crate) fn new(
        replicas: &Arc<LocalReplicas>,
        replicator: &Arc<Replicator>,
        checkpoints: &Arc<Checkpoints>,
    ) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            replicator: Arc::clone(replicator),
            checkpoints: Arc::clone(checkpoints),
            unsynced: Mutex::default(),
        })
    }

    /// A version after `floor`. The node's clock does not adopt `floor`, which may come from a wrong clock.
    pub(crate) fn next_version(
        &self,
        now: Reading,
        floor: Time,
    ) -> std::result::Result<Time, LeaseNeeded> {
        let minted = self.deps.hlc.mint(now, Time(0))?;
        Ok(minted.max(floor.next()))
    }

    /// Stores a batch in the leader's replica. With `shares_write`, it may wait in the buffer for further ones. Returns
    /// it if the caller must pass it to `store`. The caller also notifies the followers.
    pub(crate) fn write(
        &self,
        id: ShardId,
        state: &mut State,
        version: Time,
        mut changes: WriteSet,
        request: Option<(RequestId, &[u8])>,
        shares_write: bool,
    ) -> Result<Option<(Lsn, Position)>> {
        let position = Position {
            term: state.hard_state.current_term,
            version,
        };
        let info = BatchInfo::new(position, changes.0.iter().map(|(key, _)| key), request);
        // The reads of watchers wait for the lock of the shard.
        self.deps.sessions.changed(id.bucket, version, info.keys());
        let mut locks = Vec::new();
        for (key, record) in &changes.0 {
            let lock = record.as_ref().and_then(|record| record.expiry?.countdown);
            if lock.is_some() || state.checkpoints.contains_key(key) {
                locks.push((key.clone(), lock));
            }
        }
        for record in changes
            .0
            .iter_mut()
            .filter_map(|(_, record)| record.as_mut())
        {
            if record.version == Time(0) {
                record.version = version;
            }
        }
        // No request is answered before the next sync, or before a follower has answered the next message. Both write
        // the buffer. Learners alone delay no answer.
        let is_alone = state.leading.as_ref().is_none_or(Leading::is_majority);
        let needs_store =
            self.deps.engine().durability() == Durability::Sync || is_alone && shares_write;
        let is_buffered = needs_store || !is_alone;
        match state.lead(id, info, &changes.0, is_buffered, self.deps.engine()) {
            Ok(lsn) => {
                for (key, lock) in &locks {
                    self.checkpoints.track_lock(id, state, key, *lock);
                }
                if let Some(leading) = &mut state.leading {
                    self.replicator.unannounced.add(id, leading);
                    if !needs_store {
                        leading.step(Message::Stored(version));
                    }
                }
                Ok(needs_store.then_some((lsn, position)))
            }
            Err(error) => {
                // Unless the disk was full, the batch may or may not have been stored. Step down,
                // because another owner may have a working disk.
                let uncertain = error.kind() != ErrorKind::StorageFull;
                let stays = |leading: &mut Leading| {
                    !uncertain && (leading.full || leading.followers().is_empty())
                };
                if !state.leading.as_mut().is_some_and(stays) {
                    state.leading = None;
                }
                Err(error.maybe_applied_if(uncertain))
            }
        }
    }

    /// Counts this node as an owner of these batches once they are durable. Nobody has to wait for that, because the
    /// followers alone may be a majority.
    pub(crate) fn store(self: &Arc<Self>, mut batches: Vec<Appended>) {
        if self.deps.engine().durability() == Durability::Interval {
            return note_stored(&batches, &self.deps.engine().write_buffered());
        }
        let mut unsynced = self.unsynced.lock();
        if unsynced.is_none() {
            self.deps.env.spawn(Arc::clone(self).sync());
        }
        unsynced.get_or_insert_default().append(&mut batches);
    }

    /// Waits for the disk until no batch is left.
    async fn sync(self: Arc<Self>) {
        loop {
            let batches = self.take_unsynced();
            let Some(last) = batches.iter().map(|batch| batch.lsn).max() else {
                return;
            };
            note_stored(&batches, &self.deps.engine().synced(last).await);
        }
    }

    fn take_unsynced(&self) -> Vec<Appended> {
        let mut unsynced = self.unsynced.lock();
        let batches = unsynced.take().unwrap_or_default();
        if !batches.is_empty() {
            *unsynced = Some(Vec::new());
        }
        batches
    }
}

/// A batch of a leader that may not be on its disk yet.
#[derive(Debug)]
pub(crate) struct Appended {
    pub(crate) shard: Arc<Shard>,
    pub(crate) lsn: Lsn,
    pub(crate) position: Position,
}

fn note_stored(batches: &[Appended], stored: &Result<()>) {
    for Appended {
        shard, position, ..
    } in batches
    {
        let mut state = shard.state.lock();
        let Some(leading) = state
            .leading
            .as_mut()
            .filter(|leading| leading.term == position.term)
        else {
            continue;
        };
        match stored {
            Ok(()) => leading.step(Message::Stored(position.version)),
            Err(error) => {
                leading.fail_waiters(error);
                // The next leader stores a batch of its own, and with it this one.
                state.leading = None;
            }
        }
    }
}
