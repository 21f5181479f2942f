//! The terms of strong buckets that their engine and its messages share: shards, terms and log positions.

use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};

/// Identifies a shard: the part of a strong bucket in one partition. Each of its owners has one
/// replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ShardId {
    /// The partition.
    pub partition: PartitionId,
    /// The bucket.
    pub bucket: BucketId,
}

/// A leader's term. Terms are compared field by field. A replica follows the greatest term that it
/// has seen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Term {
    /// The epoch that last changed the shard's owners.
    pub epoch: Epoch,
    /// Increases with each election since then. See also `JOINT_ROUND`.
    pub round: u32,
    /// The leader.
    pub leader: NodeNumber,
}

impl Term {
    /// While the owners change, leaders from this round on commit with a majority of both sets. In earlier
    /// rounds the new owners are learners.
    pub const JOINT_ROUND: u32 = 1 << 31;
}

/// A log position. Replicas at the same position hold the same data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Position {
    /// The term in which the leader created the batch.
    pub term: Term,
    /// The version of all keys that the batch changed. It increases with each batch.
    pub version: Time,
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

impl ReplicaState {
    /// Decodes `replica_state as u8`.
    ///
    /// # Errors
    /// `Corruption` for another number.
    pub fn decode(byte: u8) -> Result<Self> {
        let known = [Self::Whole, Self::Doubted, Self::Incomplete];
        let found = known
            .into_iter()
            .find(|replica_state| *replica_state as u8 == byte);
        found.ok_or_else(|| Error::corrupt(format!("a replica has the unknown state {byte}")))
    }
}
