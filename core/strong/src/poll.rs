//! Counts the answers of a shard's owners to a ballot: who leads or should lead, and whether a candidate has won.
//! Pure. Only `elects` matters for safety. `choose` avoids elections that would fail or lead nowhere.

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
    /// Whether an owner was removed as dead.
    pub(crate) has_lost: bool,
    /// Whether that removal has given up the data of damaged replicas. They then vote, as if they were empty.
    pub(crate) admits_damaged: bool,
}

impl Electorate {
    pub(crate) fn of(id: ShardId, topology: &Topology, bucket: &BucketSettings) -> Self {
        let present = topology.replica_set(id.partition, bucket).present();
        let replicas = present.len();
        let owners = topology.leaders(id.partition, bucket);
        // Both of two owners have each committed batch, so one of them can elect itself if the other's
        // data is damaged.
        let votes = if owners.len() == 2 {
            1
        } else {
            majority(owners.len())
        };
        // A majority of all owners, also of removed ones, has each committed batch. So among `complete`
        // owners is one that has it. If fewer remain, they continue with the data they have.
        let complete = replicas + 1 - majority(replicas);
        let needed = votes.max(complete).min(owners.len());
        let epoch = topology.changed_for(id.partition, bucket);
        let is_moving = topology.replica_set(id.partition, bucket).sets().len() > 1;
        let has_lost = present.iter().any(|owner| topology.is_removed(*owner));
        Self {
            epoch,
            needed,
            is_moving,
            has_lost,
            admits_damaged: has_lost && topology.lost.contains(&id.partition),
            owners,
        }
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
    /// voted for it. Batches that existed only on removed members are lost.
    pub(crate) fn elects(&self) -> bool {
        let granted = || self.votes.values().filter(|vote| vote.granted);
        let sound = granted()
            .filter(|vote| vote.replica_state == ReplicaState::Whole)
            .count();
        let Electorate { owners, needed, .. } = &self.electorate;
        sound >= *needed || granted().count() == owners.len()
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
        // An only owner continues with what it has.
        let readable =
            |vote: &&Vote| vote.replica_state != ReplicaState::Incomplete || owners.len() == 1;
        let may_vote = |vote: &&Vote| readable(vote) || self.electorate.admits_damaged;
        let all_may_vote = self.votes.values().filter(may_vote).count() == owners.len();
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
            // An owner with a wrong clock leads only if no other has all data. It brings them up to date.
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
                    && (!vote.is_partial || all_may_vote && self.electorate.has_lost) =>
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
                ReplicaState::Doubted => "it lost power and waits for all other owners of the key",
                ReplicaState::Incomplete => "its data is damaged",
                ReplicaState::Whole if vote.is_partial => {
                    "it is catching up, and needs an owner that has all data"
                }
                ReplicaState::Whole if !vote.can_lead => "its clock is wrong",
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
