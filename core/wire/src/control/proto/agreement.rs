//! Messages for Paxos, joining, and partition moves.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Epoch, Member, Peer, Topology};

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Ballot {
    #[prost(uint64, tag = "1")]
    pub round: u64,
    #[prost(uint32, tag = "2")]
    pub node: u32,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Vote {
    #[prost(message, optional, tag = "1")]
    pub ballot: Option<Ballot>,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// Identifies the Paxos instance. While a cluster is founded, `cluster` is the hash of the seed list.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Decree {
    /// 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster: Bytes,
    /// The epoch to decide.
    #[prost(message, optional, tag = "2")]
    pub epoch: Option<Epoch>,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Prepare {
    #[prost(message, optional, tag = "1")]
    pub decree: Option<Decree>,
    #[prost(message, optional, tag = "2")]
    pub ballot: Option<Ballot>,
    /// While a cluster is founded under a name: the hash of its addresses, which the acceptor must see, too.
    #[prost(fixed64, tag = "3")]
    pub addresses: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Promise {
    #[prost(message, optional, tag = "1")]
    pub decree: Option<Decree>,
    /// The ballot that this message answers.
    #[prost(message, optional, tag = "2")]
    pub ballot: Option<Ballot>,
    /// The highest ballot that the acceptor has promised. If it exceeds `ballot`, the request is refused.
    #[prost(message, optional, tag = "3")]
    pub promised: Option<Ballot>,
    #[prost(message, optional, tag = "4")]
    pub accepted: Option<Vote>,
    /// The responding node, while a cluster is founded.
    #[prost(message, optional, tag = "5")]
    pub founder: Option<Member>,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Accept {
    #[prost(message, optional, tag = "1")]
    pub decree: Option<Decree>,
    #[prost(message, optional, tag = "2")]
    pub ballot: Option<Ballot>,
    /// An encoded `Topology`.
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Accepted {
    #[prost(message, optional, tag = "1")]
    pub decree: Option<Decree>,
    #[prost(message, optional, tag = "2")]
    pub ballot: Option<Ballot>,
    #[prost(message, optional, tag = "3")]
    pub promised: Option<Ballot>,
}

/// Announces a decided topology. Answered by `TopologyReply` with the receiver's epoch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Learn {
    /// The whole topology. Only for a receiver that could not apply the patch.
    #[prost(message, optional, tag = "1")]
    pub topology: Option<Topology>,
    /// The addresses of new members.
    #[prost(message, repeated, tag = "2")]
    pub peers: Vec<Peer>,
    /// The members to which the receiver passes the topology on.
    #[prost(uint32, repeated, tag = "3")]
    pub recipients: Vec<u32>,
    /// The epoch of the topology.
    #[prost(message, optional, tag = "4")]
    pub epoch: Option<Epoch>,
    #[prost(message, optional, tag = "5")]
    pub patch: Option<Patch>,
}

/// The difference between an encoded topology and the one before it.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Patch {
    /// LZ4 blocks of 16 KiB each.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub pieces: Vec<Bytes>,
    /// The 64-bit xxh3 of the result.
    #[prost(fixed64, tag = "2")]
    pub checksum: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct FetchTopology {
    /// Empty for any cluster.
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster: Bytes,
    #[prost(message, optional, tag = "2")]
    pub have: Option<Epoch>,
}

/// The sender's epoch and addresses, with the topology if the receiver has an older one.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TopologyReply {
    /// The sender's epoch. 0 before it belongs to a cluster.
    #[prost(message, optional, tag = "1")]
    pub epoch: Option<Epoch>,
    /// Set if it is newer than the receiver's.
    #[prost(message, optional, tag = "2")]
    pub topology: Option<Topology>,
    #[prost(message, repeated, tag = "3")]
    pub peers: Vec<Peer>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Join {
    /// The joining node, with number 0.
    #[prost(message, optional, tag = "1")]
    pub member: Option<Member>,
    #[prost(string, tag = "2")]
    pub address: String,
    /// The id of a dead member to replace. Empty for none.
    #[prost(string, tag = "3")]
    pub replace: String,
    /// Whether the node is a replica whose seeds are one name for all.
    #[prost(bool, tag = "4")]
    pub under_name: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct JoinReply {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(message, optional, tag = "2")]
    pub topology: Option<Topology>,
    #[prost(message, repeated, tag = "3")]
    pub peers: Vec<Peer>,
}

/// Asks a member for its progress in partition moves.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct AskMoves {
    /// The sender's epoch. A receiver that is behind updates itself first.
    #[prost(message, optional, tag = "1")]
    pub epoch: Option<Epoch>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct MovesReply {
    /// The epoch that the member has confirmed and stored on disk.
    #[prost(message, optional, tag = "1")]
    pub epoch: Option<Epoch>,
    #[prost(message, repeated, tag = "2")]
    pub copied: Vec<Reached>,
    #[prost(message, repeated, tag = "3")]
    pub dropped: Vec<Reached>,
    /// Whether the member still holds hints or fallback copies for owners that were unavailable.
    #[prost(bool, tag = "4")]
    pub keeps: bool,
    /// The members that it considers down.
    #[prost(uint32, repeated, tag = "5")]
    pub down: Vec<u32>,
    #[prost(message, repeated, tag = "6")]
    pub agreed: Vec<Reached>,
    /// The partitions in which the member's replica of a strong bucket may lack data.
    #[prost(uint32, repeated, tag = "7")]
    pub incomplete: Vec<u32>,
    /// The partitions in which the member's copy of the eventual buckets may lack data.
    #[prost(uint32, repeated, tag = "8")]
    pub recovering: Vec<u32>,
    /// Whether the member has requests that moves must not delay.
    #[prost(bool, tag = "9")]
    pub busy: bool,
    /// The members that it has not heard of lately, each with the duration in milliseconds.
    #[prost(btree_map = "uint32, uint32", tag = "10")]
    pub missed_ms: BTreeMap<u32, u32>,
    /// Whether the member is about to close or leave.
    #[prost(bool, tag = "11")]
    pub closing: bool,
    #[prost(uint64, tag = "12")]
    pub stored_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Reached {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// The epoch in which the partition entered its current stage.
    #[prost(message, optional, tag = "2")]
    pub since: Option<Epoch>,
}
