//! Counts the answers of a shard's owners to a ballot: who leads or should lead, and whether a candidate has won.
//! Pure. Only `elects` matters for safety. `choose` avoids elections that would fail or lead nowhere.

use crate::consensus::votes_needed;
use std::collections::BTreeMap;

use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{ReplicaState, ShardId};
use ringkeep_ring::{BucketSettings, Topology, majority};
use ringkeep_wire::strong::Vote;

/// The owners that elect the leader of a shard.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Electorate {
    /// The epoch that last changed the owners.
    pub(crate) epoch: Epoch,
    /// The current owners, without members that were removed as dead.
    pub(crate) owners: Nodes,
    /// The number of owners that must vote for a candidate.
    pub(crate) needed: usize,
    /// Whether the owners change, so that there is a second set.
    pub(crate) is_moving: bool,
    pub(crate) removal: Removal,
}

/// Whether an owner was removed as dead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    None,
    /// It may have had the only copy of batches that another replica has lost, so that replica does not count.
    Unwaived,
    /// Those batches are given up. Damaged replicas vote as if they were empty.
    Waived,
}

impl Electorate {
    pub(crate) fn of(id: ShardId, topology: &Topology, bucket: &BucketSettings) -> Self {
        let present = topology.replica_set(id.partition, bucket).present();
        let replicas = present.len();
        let owners = topology.leaders(id.partition, bucket);
        let needed = votes_needed(replicas, owners.len());
        let epoch = topology.changed_for(id.partition, bucket);
        let is_moving = topology.replica_set(id.partition, bucket).sets().len() > 1;
        let removal = if !present.iter().any(|owner| topology.is_removed(*owner)) {
            Removal::None
        } else if topology.waived.contains(&id) {
            Removal::Waived
        } else {
            Removal::Unwaived
        };
        Self {
            epoch,
            needed,
            is_moving,
            removal,
            owners,
        }
    }

    pub(crate) fn admits_damaged(&self) -> bool {
        self.removal == Removal::Waived
    }

    /// Whether a damaged replica may lead if there is no other kind.
    pub(crate) fn may_follow_damaged(&self) -> bool {
        self.owners.len() == 1 || self.admits_damaged()
    }
}

/// The owners' answers to a ballot.
pub(crate) struct Poll {
    pub(crate) electorate: Electorate,
    pub(crate) votes: BTreeMap<NodeNumber, Vote>,
    pub(crate) failures: BTreeMap<String, String>,
}

impl Poll {
    /// Whether the candidate won. Replicas that may have lost batches count only if all owners
    /// voted for it. A waiver stands for the votes of removed members.
    pub(crate) fn elects(&self) -> bool {
        let granted = || self.votes.values().filter(|vote| vote.granted);
        let sound = granted()
            .filter(|vote| vote.replica_state == ReplicaState::Whole)
            .count();
        sound >= self.electorate.needed || self.are_all(granted().count())
    }

    fn are_all(&self, votes: usize) -> bool {
        votes == self.electorate.owners.len() && self.electorate.removal != Removal::Unwaived
    }

    /// Whether only a waiver can help if this poll has no candidate.
    pub(crate) fn is_stranded(&self) -> bool {
        let Electorate {
            owners, removal, ..
        } = &self.electorate;
        *removal == Removal::Unwaived && self.votes.len() == owners.len()
    }

    /// The current leader, unless that is `me`, which may want to step down. Without one that reaches a majority, the
    /// owner that should be elected: the one with the latest position, and among equals the first in the list.
    ///
    /// # Errors
    /// `QuorumUnavailable` with the reason for each owner that did not count.
    pub(crate) fn choose(&self, me: NodeNumber) -> Result<NodeNumber> {
        let leaders = self
            .votes
            .iter()
            .filter(|(node, vote)| vote.leads && **node != me);
        match leaders.max_by_key(|(_, vote)| (vote.reaches_majority, vote.current_term)) {
            Some((leader, vote)) if vote.reaches_majority => Ok(*leader),
            // The leader may not have noticed yet that the others are back.
            Some((leader, _)) => Ok(self.candidate().unwrap_or(*leader)),
            None => self.candidate(),
        }
    }

    /// The owner that should be elected.
    pub(crate) fn candidate(&self) -> Result<NodeNumber> {
        let Electorate { owners, needed, .. } = &self.electorate;
        let quorum = majority(owners.len());
        if self.votes.len() < quorum {
            // A leader could not commit anything.
            return Err(self.unavailable(quorum, self.votes.len()));
        }
        let is_damaged = |vote: &Vote| vote.replica_state == ReplicaState::Incomplete;
        let takes_damaged =
            self.electorate.may_follow_damaged() && self.votes.values().all(is_damaged);
        let readable = |vote: &&Vote| !is_damaged(vote) || takes_damaged;
        let may_vote = |vote: &&Vote| readable(vote) || self.electorate.admits_damaged();
        let all_may_vote = self.are_all(self.votes.values().filter(may_vote).count());
        let counts = |vote: &&Vote| all_may_vote || vote.replica_state == ReplicaState::Whole;
        let counted = self.votes.values().filter(counts).count();
        // Owners vote for a candidate whose log is at least as long as theirs. See `elects`.
        let wins = |candidate: &&Vote| {
            let votes = || {
                self.votes
                    .values()
                    .filter(may_vote)
                    .filter(|vote| !readable(vote) || vote.position <= candidate.position)
            };
            let whole = votes()
                .filter(|vote| vote.replica_state == ReplicaState::Whole)
                .count();
            readable(candidate) && (whole >= *needed || votes().count() == owners.len())
        };
        // If most disks are full, a full owner leads. It refuses writes at once, while reads and deletes
        // continue to work. Another leader would accept writes that it cannot commit.
        let majority_has_space =
            self.votes.values().filter(|vote| vote.has_space).count() >= quorum;
        // Reversed, because `max_by_key` returns the last of equals.
        let voters = owners
            .iter()
            .rev()
            .filter_map(|node| Some((node, self.votes.get(node)?)));
        let best = voters
            .filter(|(_, vote)| wins(vote))
            // An owner with a faulty clock or disk leads only if no other has all data. It brings them up to date.
            .max_by_key(|(_, vote)| {
                (
                    !vote.is_partial,
                    vote.reaches_majority,
                    vote.can_lead,
                    vote.has_space == majority_has_space,
                    vote.position,
                )
            });
        match best {
            // A replica that is partly updated leads only if the owners with more were removed.
            Some((node, vote))
                if counted >= *needed
                    && (!vote.is_partial || all_may_vote && self.electorate.admits_damaged()) =>
            {
                Ok(*node)
            }

            _ => Err(self.unavailable(*needed, counted.min(needed.saturating_sub(1)))),
        }
    }

    fn unavailable(&self, needed: usize, received: usize) -> Error {
        let mut replicas = self.failures.clone();
        for (node, vote) in &self.votes {
            let reason = match vote.replica_state {
                ReplicaState::Doubted if self.is_stranded() => {
                    "it lost power or had dropped the key, and another owner was removed"
                }
                ReplicaState::Doubted => {
                    "it lost power or had dropped the key, and waits for all other owners"
                }
                ReplicaState::Incomplete => "its data is damaged",
                ReplicaState::Whole if vote.is_partial => {
                    "it is catching up, and needs an owner that has all data"
                }
                ReplicaState::Whole if !vote.can_lead => {
                    "it closes, or its clock or disk is faulty"
                }
                ReplicaState::Whole if !vote.has_space => "its disk accepts no writes",
                ReplicaState::Whole => continue,
            };
            replicas.insert(format!("n{node}"), reason.to_owned());
        }
        let reasons = ringkeep_base::error::reasons(&replicas);
        let text = format!(
            "{received} of the key's {} owners can elect a leader; {needed} are needed",
            self.electorate.owners.len()
        );
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let detail = Detail::Quorum {
            needed: count(needed),
            received: count(received),
            replicas,
        };
        Error::new(ErrorKind::QuorumUnavailable, text + &reasons).with_detail(detail)
    }
}
