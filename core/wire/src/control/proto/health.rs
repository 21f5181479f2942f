//! Messages for gossip, addresses and status.

use bytes::Bytes;

use super::Epoch;

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Peer {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(string, tag = "2")]
    pub address: String,
    /// How often the node has been started.
    #[prost(uint64, tag = "3")]
    pub start: u64,
}

/// The gossip state of a member.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct State {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(uint64, tag = "3")]
    pub start: u64,
    /// Number of gossip rounds since the start.
    #[prost(uint64, tag = "4")]
    pub heartbeat: u64,
    /// Number of changes of the following fields since the start.
    #[prost(uint64, tag = "5")]
    pub version: u64,
    #[prost(message, optional, tag = "6")]
    pub epoch: Option<Epoch>,
    #[prost(uint32, tag = "7")]
    pub load: u32,
    #[prost(uint32, repeated, tag = "8")]
    pub suspects: Vec<u32>,
    /// The hybrid logical clock. Valid only in a message from the member itself.
    #[prost(uint64, tag = "9")]
    pub now: u64,
    /// The address for the Redis protocol. Empty if it is not enabled.
    #[prost(string, tag = "10")]
    pub redis: String,
    /// The Ringkeep release, such as 0.1.0.
    #[prost(string, tag = "11")]
    pub release: String,
    /// Partitions whose copy may have lost data and does not count towards quorums yet.
    #[prost(uint32, repeated, tag = "13")]
    pub recovering: Vec<u32>,
    /// Problems of the member. Each is a sentence that says what to do.
    #[prost(string, repeated, tag = "14")]
    pub problems: Vec<String>,
    /// The system clock in Unix milliseconds. Set only in a message from the member itself.
    #[prost(uint64, tag = "15")]
    pub system_ms: u64,
}

/// The newest state of a member that the sender knows.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Digest {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(uint64, tag = "2")]
    pub start: u64,
    #[prost(uint64, tag = "3")]
    pub heartbeat: u64,
    #[prost(uint64, tag = "4")]
    pub version: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Gossip {
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster: Bytes,
    #[prost(message, optional, tag = "2")]
    pub self_: Option<State>,
    #[prost(message, repeated, tag = "3")]
    pub digests: Vec<Digest>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct GossipReply {
    #[prost(message, optional, tag = "1")]
    pub self_: Option<State>,
    /// States that the receiver lacks.
    #[prost(message, repeated, tag = "2")]
    pub states: Vec<State>,
    /// Members of which the receiver knows a newer state.
    #[prost(uint32, repeated, tag = "3")]
    pub wanted: Vec<u32>,
    #[prost(message, repeated, tag = "4")]
    pub digests: Vec<Digest>,
}

/// States that the receiver lacked. Answered by an empty `GossipReply`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GossipDelta {
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster: Bytes,
    #[prost(message, repeated, tag = "2")]
    pub states: Vec<State>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Status {
    /// Asks for `StatusReply::unready`. An ephemeral node then asks all members.
    #[prost(bool, tag = "1")]
    pub ready: bool,
    /// With `ready`: it is enough that the node has been ready once.
    #[prost(bool, tag = "2")]
    pub once: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct NodeStatus {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(string, tag = "3")]
    pub address: String,
    #[prost(string, tag = "4")]
    pub location: String,
    /// joining, up, suspect or down.
    #[prost(string, tag = "5")]
    pub state: String,
    #[prost(double, tag = "6")]
    pub owns: f64,
    #[prost(uint64, tag = "7")]
    pub hints_pending: u64,
    #[prost(string, tag = "8")]
    pub version: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusReply {
    /// healthy, degraded or unavailable.
    #[prost(string, tag = "1")]
    pub health: String,
    #[prost(message, optional, tag = "2")]
    pub epoch: Option<Epoch>,
    #[prost(uint32, tag = "3")]
    pub partitions: u32,
    #[prost(uint32, tag = "4")]
    pub partitions_available: u32,
    #[prost(uint32, tag = "5")]
    pub partitions_moving: u32,
    #[prost(message, repeated, tag = "6")]
    pub members: Vec<NodeStatus>,
    #[prost(bytes = "bytes", tag = "7")]
    pub cluster: Bytes,
    #[prost(bool, tag = "8")]
    pub sealed: bool,
    /// Number of copies that the answering node still has to compare with other owners.
    #[prost(uint32, tag = "9")]
    pub unsettled: u32,
    /// Notes for operators.
    #[prost(string, repeated, tag = "10")]
    pub notes: Vec<String>,
    /// Whether every partition of every bucket can reach its quorums.
    #[prost(bool, tag = "11")]
    pub available: bool,
    #[prost(uint64, repeated, tag = "12")]
    pub operations_done: Vec<u64>,
    #[prost(uint64, tag = "13")]
    pub operations_failed: u64,
    /// Why the answering node is not ready. Empty if it is, or if this was not asked.
    #[prost(string, tag = "14")]
    pub unready: String,
}
