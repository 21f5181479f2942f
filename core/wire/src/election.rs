//! The messages with which the owners of a shard elect its leader. docs/FORMATS.md has the layouts.

use bytes::BufMut;

use super::codec::{Reader, put_epoch};
use super::strong::{LeaseHolder, Position, ShardId, Term};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Epoch;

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

/// Whether a replica's data is complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ReplicaState {
    /// The replica has everything that it acknowledged.
    Whole = 0,
    /// The machine lost power, so the replica may lack the last batches that it acknowledged. Its
    /// vote counts only if all other owners vote, too.
    Doubted = 1,
    /// Any data may be missing. The replica has no vote until it has caught up with a leader.
    Incomplete = 2,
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

impl Ballot {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_epoch(out, self.epoch);
        self.shard.put(out);
        self.term.put(out);
        self.position.put(out);
        out.put_u8(u8::from(self.trial));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        Ok(Self {
            epoch: reader.epoch()?,
            shard: ShardId::read(reader)?,
            term: Term::read(reader)?,
            position: Position::read(reader)?,
            trial: reader.bool()?,
        })
    }
}

impl ReplicaState {
    /// Decodes `replica_state as u8`.
    ///
    /// # Errors
    /// `Corruption` for another number.
    pub fn decode(byte: u8) -> Result<Self> {
        let known = [Self::Whole, Self::Doubted, Self::Incomplete];
        let found = known.into_iter().find(|replica_state| *replica_state as u8 == byte);
        found.ok_or_else(|| Error::corrupt(format!("a replica has the unknown state {byte}")))
    }
}

impl Vote {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let flags = [
            u8::from(self.granted),
            u8::from(self.leads),
            self.replica_state as u8,
            u8::from(self.is_partial),
            u8::from(self.has_space),
            u8::from(self.can_lead),
            u8::from(self.reaches_majority),
        ];
        out.put_slice(&flags);
        self.current_term.put(out);
        self.position.put(out);
        LeaseHolder::put_all(&self.holders, out);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        Ok(Self {
            granted: reader.bool()?,
            leads: reader.bool()?,
            replica_state: ReplicaState::decode(reader.u8()?)?,
            is_partial: reader.bool()?,
            has_space: reader.bool()?,
            can_lead: reader.bool()?,
            reaches_majority: reader.bool()?,
            current_term: Term::read(reader)?,
            position: Position::read(reader)?,
            holders: LeaseHolder::read_all(reader)?,
        })
    }
}
