//! The rules by which the owners of a shard vote, follow, commit and confirm. They use no disk, network or clock, and
//! the model in `tests/models` runs them: `Leading` for a leader, and `Standing` for any replica.

use ringkeep_base::ids::Epoch;
use ringkeep_base::planted;
use ringkeep_ring::shard::{Position, ReplicaState, Term};
use ringkeep_ring::{copies_needed, majority};
use ringkeep_wire::strong::Ballot;

pub use crate::leading::{Leading, Message};

/// A replica without its records.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    /// The greatest term that it has promised to follow.
    pub current_term: Term,
    /// The position of its last batch.
    pub position: Position,
    /// Whether it may have lost batches.
    pub replica_state: ReplicaState,
    /// Whether it is in the middle of a catch-up.
    pub is_partial: bool,
}

impl Standing {
    /// Whether it counts towards a majority.
    #[must_use]
    #[inline]
    pub fn counts(&self) -> bool {
        self.replica_state == ReplicaState::Whole && !self.is_partial
    }

    /// Whether it takes the updates of a term.
    #[must_use]
    #[inline]
    pub fn accepts(&self, term: Term) -> bool {
        planted!(FollowsOldLeaders => return true);
        term >= self.current_term
    }

    /// Whether it confirms the reads of this term's leader.
    #[must_use]
    #[inline]
    pub fn confirms(&self, term: Term) -> bool {
        self.counts() && self.current_term == term
    }

    /// Whether it completes the majority for the batch of an early answer, once its log is durable. After a later promise,
    /// another leader may have been elected without the batch.
    #[must_use]
    #[inline]
    pub fn completes(&self, batch: Position) -> bool {
        self.confirms(batch.term) && self.position >= batch
    }

    /// Whether it votes for a candidate. `epoch` is the last known change of the owners. A damaged replica votes only if a
    /// waiver `admits_damaged` ones.
    #[must_use]
    #[inline]
    pub fn grants(&self, ballot: &Ballot, epoch: Epoch, admits_damaged: bool) -> bool {
        let is_fresh = ballot.term > self.current_term && ballot.term.epoch >= epoch;
        let is_complete = ballot.position >= self.position;
        planted!(AnyoneLeads => let is_complete = true);
        let agrees = if self.replica_state == ReplicaState::Incomplete {
            admits_damaged
        } else {
            is_complete
        };
        agrees && (ballot.trial || is_fresh)
    }
}

/// The votes that a leader needs, if this many of a shard's replicas were not removed as dead.
#[must_use]
#[inline]
pub fn votes_needed(replicas: usize, remaining: usize) -> usize {
    // Both of two owners have each committed batch, so one of them can elect itself if the other's data is damaged.
    let votes = if remaining == 2 {
        1
    } else {
        majority(remaining)
    };
    // A majority of all owners, also of removed ones, has each committed batch. So one of `copies_needed` has it. If fewer
    // remain, they continue with the data they have.
    votes.max(copies_needed(replicas)).min(remaining)
}
