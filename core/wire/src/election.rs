//! The messages with which the owners of a shard elect its leader.

use super::layout::layout;
use super::read_lease::LEASE_HOLDERS_MAX;
use super::strong::LeaseHolder;
use ringkeep_base::ids::Epoch;
use ringkeep_ring::shard::{Position, ReplicaState, ShardId, Term};

/// Asks an owner of a shard to vote for the sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ballot {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The shard.
    pub shard: ShardId,
    /// The term that the sender wants to lead.
    pub term: Term,
    /// The position of the sender's replica.
    pub position: Position,
    /// Whether to only report the state, without a vote.
    pub trial: bool,
}

/// An owner's answer to a ballot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Vote {
    /// Whether the owner voted for the sender. In a trial: whether it would.
    pub granted: bool,
    /// Whether the owner leads the shard now.
    pub leads: bool,
    /// Whether the owner's data is complete.
    pub replica_state: ReplicaState,
    /// Whether the owner is in the middle of a catch-up. It votes with its position from before, but cannot lead.
    pub is_partial: bool,
    /// Whether the owner's disk accepts writes.
    pub has_space: bool,
    /// Whether the owner's clock allows it to lead.
    pub can_lead: bool,
    /// Whether a majority of the owners answers the requests of this one. It may answer theirs without that.
    pub reaches_majority: bool,
    /// The greatest term that the owner has seen.
    pub current_term: Term,
    /// The log position of the owner's replica.
    pub position: Position,
    /// The owners that may hold a read lease.
    pub holders: Vec<LeaseHolder>,
}

layout!(Ballot {
    epoch,
    shard,
    term,
    position,
    trial
});
layout!(enum ReplicaState { 0 => Whole, 1 => Doubted, 2 => Incomplete });
layout!(Vote {
    granted,
    leads,
    replica_state,
    is_partial,
    has_space,
    can_lead,
    reaches_majority,
    current_term,
    position,
    holders: (LEASE_HOLDERS_MAX, ())
});
