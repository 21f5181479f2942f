//! Appends a leader's batches to its own replica, and counts it towards their majority once they are on its disk.

use std::sync::Arc;

use ringkeep_base::hlc::Reading;
use smallvec::{SmallVec, smallvec};

use super::StrongDeps;
use super::execute::WriteSet;
use super::leading::Leading;
use super::locks::Checkpoints;
use super::record::Record;
use super::replicas::LocalReplicas;
use super::replicate::Replicator;
use super::shard::{Shard, State};
use ringkeep_base::env::Deadline;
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
        changes: WriteSet,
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
        let dated = |record: Record| Record {
            version: if record.version > Time(0) {
                record.version
            } else {
                version
            },
            ..record
        };
        let changes = changes
            .0
            .into_iter()
            .map(|(key, record)| (key, record.map(dated)));
        // No request is answered before the next sync, or before a follower has answered the next message. Both write
        // the buffer. Learners alone delay no answer.
        let is_alone = state.leading.as_ref().is_none_or(Leading::is_majority);
        let needs_store =
            self.deps.engine().durability() == Durability::Sync || is_alone && shares_write;
        let is_buffered = needs_store || !is_alone;
        match state.lead(id, info, changes, is_buffered, self.deps.engine()) {
            Ok(lsn) => {
                for (key, lock) in &locks {
                    self.checkpoints.track_lock(id, state, key, *lock);
                }
                if let Some(leading) = &mut state.leading {
                    self.replicator.unannounced.add(id, leading);
                    if !needs_store {
                        leading.stored(version);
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

    /// Waits until a batch of this leader is on its own disk.
    pub(crate) async fn stored_within(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        lsn: Lsn,
        position: Position,
        deadline: Deadline,
    ) -> Result<()> {
        let mut unstored = Unstored {
            appender: self,
            batches: smallvec![UnstoredBatch {
                shard: Arc::clone(shard),
                lsn,
                position
            }],
        };
        deadline.limit(unstored.store()).await?
    }

    /// Waits for the local disk, then counts this node as one owner that has these batches.
    async fn store(&self, batches: &[UnstoredBatch]) -> Result<()> {
        let Some(last) = batches.last() else {
            return Ok(());
        };
        let written = match self.deps.engine().acknowledged(last.lsn) {
            Some(stored) => stored.await.map(Ok)?,
            None => self.deps.engine().write_buffered(),
        };
        for UnstoredBatch {
            shard, position, ..
        } in batches
        {
            let mut state = shard.state.lock();
            if let Some(leading) = &mut state.leading
                && leading.term == position.term
            {
                if written.is_ok() {
                    leading.stored(position.version);
                } else {
                    // The next leader stores a batch of its own, and with it this one.
                    state.leading = None;
                }
            }
        }
        written
    }
}

pub(crate) struct UnstoredBatch {
    pub(crate) shard: Arc<Shard>,
    pub(crate) lsn: Lsn,
    pub(crate) position: Position,
}

/// The batches of a leader that are not on its disk yet. Later reads depend on them. So if the caller stops
/// waiting, a task waits instead.
pub(crate) struct Unstored<'a> {
    appender: &'a Arc<Appender>,
    pub(crate) batches: SmallVec<[UnstoredBatch; 1]>,
}

impl<'a> Unstored<'a> {
    pub(crate) fn new(appender: &'a Arc<Appender>) -> Self {
        Self {
            appender,
            batches: SmallVec::new(),
        }
    }

    pub(crate) async fn store(&mut self) -> Result<()> {
        self.appender.store(&self.batches).await?;
        self.batches.clear();
        Ok(())
    }
}

impl Drop for Unstored<'_> {
    fn drop(&mut self) {
        if !self.batches.is_empty() {
            let appender = Arc::clone(self.appender);
            let batches = std::mem::take(&mut self.batches);
            // If the disk fails, the next write reports it.
            self.appender
                .deps
                .env
                .spawn(async move { drop(appender.store(&batches).await) });
        }
    }
}
