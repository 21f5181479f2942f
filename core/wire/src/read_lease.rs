//! The messages with which an owner gets read leases from the other owners of its shards.

use super::layout::layout;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_ring::shard::{ShardId, Term};

/// The most shards for which a node holds leases.
pub const LEASED_SHARDS_MAX: usize = 8_192;
/// The most holders that a vote names.
pub const LEASE_HOLDERS_MAX: usize = 256;

/// Asks for read leases, or returns them. The sender is the holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    /// Identifies the sender's process, so that a late release cannot end the lease of its successor.
    pub process: u64,
    /// Whether the sender returns its leases, because it closes.
    pub releases: bool,
    /// The shards, each with the term that the sender follows.
    pub shards: Vec<(ShardId, Term)>,
}

/// An owner's answer for one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseAnswer {
    /// The owner promises nothing.
    Refused,
    /// The owner follows the same term. Its votes name the holder until the lease ends.
    Follows,
    /// The same, from the leader. It commits nothing without the holder until the lease ends.
    Leads {
        /// The version of the leader's latest batch. The lease counts once the holder has it.
        version: Time,
    },
}

/// An owner that may hold a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseHolder {
    /// The owner.
    pub node: NodeNumber,
    /// See [`LeaseRequest::process`]. 0 if it is unknown.
    pub process: u64,
    /// The remaining time of the lease in milliseconds.
    pub left_ms: u16,
}

layout!(LeaseRequest {
    process,
    releases,
    shards: (LEASED_SHARDS_MAX, ((), ()))
});
layout!(enum LeaseAnswer { 0 => Refused, 1 => Follows, 2 => Leads { version } });
layout!(LeaseHolder {
    node,
    process,
    left_ms
});
