//! An owner that sends a transaction to its leader. With three owners the two are a majority, so one round trip is
//! enough: the sender's term confirms a read, and its own copy commits a write.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::follow::Receiver;
use crate::consensus::Standing;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::planted;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_wire::strong::Sender;

/// How long a sender waits for the batch of an early answer. It then repeats the transaction, and the leader waits
/// for any majority.
const BATCH_TIMEOUT: Duration = Duration::from_millis(250);

/// This node's replica at one moment.
pub(crate) struct Follower {
    pub(crate) standing: Standing,
    /// Whether it could acknowledge its log now.
    is_durable: bool,
}

impl Receiver {
    /// This node as the sender of a transaction that has already begun. `None` if its replica would not count.
    #[must_use]
    pub fn sender(&self, id: ShardId) -> Option<Sender> {
        if self.has_refused_updates.load(Ordering::Relaxed) {
            return None;
        }
        let Follower {
            standing,
            is_durable,
        } = self.follower(id).filter(|own| own.standing.counts())?;
        let stored = if is_durable && standing.completes(standing.position) {
            standing.position.version
        } else {
            Time(0)
        };
        Some(Sender {
            node: self.deps.number,
            term: standing.current_term,
            takes_update: false,
            stored,
        })
    }

    /// The replica of a shard, if this node has one.
    pub(crate) fn follower(&self, id: ShardId) -> Option<Follower> {
        let shard = self.replicas.owned(id)?;
        shard.used.store(true, Ordering::Relaxed);
        let state = shard.writable().ok()?;
        Some(Follower {
            standing: state.standing(),
            is_durable: self.unsynced(state.written, state.term_lsn).is_none(),
        })
    }

    /// Whether `await_batch` would succeed at once.
    #[must_use]
    pub fn has_batch(&self, id: ShardId, position: Position) -> bool {
        self.follower(id)
            .is_some_and(|own| own.is_durable && own.standing.completes(position))
    }

    /// Waits until this node has stored a batch in its term, as it does before it acknowledges one.
    ///
    /// # Errors
    /// `Timeout` if the batch does not arrive, or a later term begins first. Errors from the storage engine.
    pub async fn await_batch(
        &self,
        id: ShardId,
        position: Position,
        deadline: Deadline,
    ) -> Result<()> {
        planted!(SenderLacksBatch => return Ok(()));
        let shard = self.replicas.shard(id)?;
        let stored = async {
            let unsynced = loop {
                let updated = self.updated.notified();
                {
                    let state = shard.writable()?;
                    // Another leader may have been elected without the batch, even if this replica has it by now.
                    if state.hard_state.current_term != position.term {
                        return Err(Error::new(
                            ErrorKind::Timeout,
                            "the key's leader has changed",
                        ));
                    }
                    if state.standing().completes(position) {
                        break self.unsynced(state.written, state.term_lsn);
                    }
                }
                updated.await;
            };
            match unsynced {
                Some(lsn) => self.deps.engine().synced(lsn).await,
                None => Ok(()),
            }
        };
        deadline
            .min(self.deps.env.deadline(BATCH_TIMEOUT))
            .limit(stored)
            .await?
    }
}
