//! The archive asks a node for more than snapshots at the leader: which of its replicas have something new, and,
//! when it closes, their content.

use std::collections::BTreeMap;

use super::Strong;
use super::snapshot::ShardSnapshot;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_peers::current;
use ringkeep_ring::shard::{Position, ShardId};

/// The replicas that are looked at between two yields.
const PIECE_REPLICAS: usize = 32;

/// Replicas, each with its position unless it may lack data.
type Ahead = Vec<(ShardId, Option<Position>)>;

/// Whether a replica has batches that a mark lacks. With directories from an old image, it has an earlier term.
fn is_newer(position: Position, mark: Position) -> bool {
    position > mark || position.version > mark.version
}

impl Strong {
    /// Lists the replicas on this node whose position is greater than their mark in `archived`, with that position.
    /// Also lists those that this node owns and that may lack data: with `None` if it doubts them, and with their
    /// position if they are behind the mark of a leader that is gone. Forgets the keys that changed up to the marks.
    /// It loads no replica, and keeps none loaded.
    ///
    /// # Errors
    /// Errors from the storage engine, and if this node has no topology.
    pub fn ahead_of<'a>(
        &'a self,
        archived: &'a BTreeMap<ShardId, Position>,
    ) -> BoxFuture<'a, Result<Ahead>> {
        Box::pin(async move {
            let replicas = &self.replicas;
            replicas.note_archive();
            let topology = current(replicas.deps.source.as_ref())?;
            let is_owner = |id| replicas.is_owner(replicas.deps.number, id);
            let is_orphan = |mark: &Position| topology.membership().is_gone(mark.term.leader);
            let mut stored = replicas.stored()?;
            // After a loss of members, an owner may have no replica of a shard that is archived.
            let orphans = archived.iter().filter(|(_, mark)| is_orphan(mark));
            stored.extend(orphans.map(|(id, _)| *id).filter(|id| is_owner(*id)));
            stored.sort_unstable();
            stored.dedup();
            stored.retain(|id| topology.buckets.contains_key(&id.bucket));
            let mut ahead = Vec::new();
            for piece in stored.chunks(PIECE_REPLICAS) {
                for &id in piece {
                    let mark = archived.get(&id).copied();
                    self.prune(id, mark);
                    let position = match replicas.whole_position(id) {
                        // A damaged or unreadable replica must not hold up the others.
                        Err(error)
                            if matches!(error.kind(), ErrorKind::Corruption | ErrorKind::Io) =>
                        {
                            None
                        }
                        position => position?,
                    };
                    let mark = mark.unwrap_or_default();
                    let is_listed = match position {
                        Some(position) if is_newer(position, mark) => true,
                        Some(position) => position < mark && is_orphan(&mark) && is_owner(id),
                        None => is_owner(id),
                    };
                    if is_listed {
                        ahead.push((id, position));
                    }
                }
                tokio::task::yield_now().await;
            }
            Ok(ahead)
        })
    }

    /// Lists the replicas on this node that have all batches up to their mark, each with its position. After a power
    /// failure, a replica may lack later ones.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub fn caught_up_with(&self, marks: &BTreeMap<ShardId, Position>) -> Result<Ahead> {
        let mut caught_up = Vec::new();
        for (id, mark) in marks {
            let shard = self.replicas.polled(*id)?;
            let state = shard.state.lock();
            if state.is_consistent() && state.backlog.position() >= *mark {
                caught_up.push((*id, Some(state.backlog.position())));
            }
        }
        Ok(caught_up)
    }

    /// Tells a replica of its mark, if it is loaded.
    fn prune(&self, id: ShardId, mark: Option<Position>) {
        let Some(shard) = self.replicas.get(id) else {
            return;
        };
        // The archiver may have other settings than this node.
        let is_archived = mark.is_some() || self.replicas.is_archived(id);
        let unarchived = &mut shard.state.lock().backlog.unarchived;
        unarchived.set_memory(is_archived.then_some(&self.replicas.list_memory));
        unarchived.prune(mark.unwrap_or_default());
    }

    /// Takes a snapshot of this node's own replica, whose last batches may not be committed. `None` if it has none, if
    /// its records belong to no position, or if it is not ahead of `since`.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub fn own_snapshot(&self, shard: ShardId, since: Position) -> Result<Option<ShardSnapshot>> {
        if self.replicas.peek(shard)?.is_none() {
            return Ok(None);
        }
        let replica = self.replicas.shard(shard)?;
        // A replica that was just deleted still has its position, but no records.
        let Ok(state) = replica.writable() else {
            return Ok(None);
        };
        if !state.is_consistent() || state.backlog.position() <= since {
            return Ok(None);
        }
        ShardSnapshot::take_unless_damaged(shard, &state, since, &self.replicas.deps).map(Some)
    }
}

#[cfg(test)]
mod tests;
