//! Progress reports of members about partition moves. The member that drives the moves computes the next step
//! from them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringkeep_base::{Epoch, NodeNumber, PartitionId};

/// A member's report about the partition moves that concern it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Report {
    /// Latest epoch that the member has confirmed.
    pub epoch: Epoch,
    /// Joint partitions that it has copied completely, with the epoch in which each became joint.
    pub copied: BTreeMap<PartitionId, Epoch>,
    /// Joint partitions whose strong shards commit by a majority of both sets of owners, with the same epoch.
    pub agreed: BTreeMap<PartitionId, Epoch>,
    /// Partitions that it does not own and has no data of, with the epoch in which it lost each.
    pub dropped: BTreeMap<PartitionId, Epoch>,
    /// Whether it is departing, and still holds data for other owners.
    pub keeps: bool,
    /// Members that it considers down.
    pub down: BTreeSet<NodeNumber>,
    /// Partitions in which its replica of a strong bucket may lack data.
    pub incomplete: BTreeSet<PartitionId>,
    /// Partitions in which its copy of the eventual buckets may lack data.
    pub recovering: BTreeSet<PartitionId>,
    /// Whether it has requests that moves must not delay.
    pub busy: bool,
    /// Members that it has not heard of lately, each with the duration.
    pub missed: BTreeMap<NodeNumber, Duration>,
    /// Whether it is about to close or leave.
    pub closing: bool,
}

/// Reports by member. Members that did not answer are missing.
pub type Reports = BTreeMap<NodeNumber, Report>;
