//! Status reports for administration: the health of the cluster and its members.

use ringkeep_base::histogram::Distribution;
use serde::Serialize;

/// State of one member.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct MemberInfo {
    /// Stable id of the node.
    pub id: String,
    /// Number of the node, which is never reused.
    pub number: u32,
    /// Last known address, or empty.
    pub address: String,
    /// Location path.
    pub location: String,
    /// `joining`, `up`, `suspect`, `down` or `leaving`.
    pub state: String,
    /// Share of the default bucket's replicas that the member owns, from 0 to 1.
    pub owns: f64,
    /// Pending hints for this member: keys, whole partitions and fallback copies.
    pub hints_pending: u64,
    /// Release that the member runs. Empty until the member has reported it.
    pub version: String,
}

/// State of the cluster as one node sees it.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Status {
    /// `healthy` if all members are up and have their data, so that one may stop. Otherwise `degraded` if all quorums
    /// are available, else `unavailable`.
    pub health: String,
    /// Whether every partition has enough owners for the r and w of every bucket.
    pub available: bool,
    /// Epoch of the topology.
    pub epoch: u64,
    /// Number of partitions.
    pub partitions: u32,
    /// Partitions whose quorums are available in every bucket.
    pub partitions_available: u32,
    /// Partitions that are changing owners.
    pub partitions_moving: u32,
    /// All members, ordered by number.
    pub members: Vec<MemberInfo>,
    /// Messages for the operator.
    pub notes: Vec<String>,
}

/// Status that one member reports about itself.
#[derive(Clone, PartialEq, Debug)]
pub struct MemberStatus {
    /// The cluster as this member sees it. `hints_pending` counts the hints that this member stores.
    pub cluster: Status,
    /// Latency distribution of the operations since the member's start.
    pub done: Distribution,
    /// Number of failed operations.
    pub failed: u64,
    /// Repairs, catch-ups and hints that the member has not finished.
    pub unsettled: u32,
}
