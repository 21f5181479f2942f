//! Messages for the status of the cluster, and for the sync of a member's disk.

use serde::Serialize;

use super::topology::NODES;
use crate::layout::extensible::messages;
use ringkeep_base::ids::ClusterId;

/// The limit of the notes, and of the buckets of a histogram. Each member may add 32 problems.
const LINES: (usize, ()) = (1 << 18, ());

messages! {
    /// Asks a member for its status.
    #[derive(Default)]
    pub struct AskStatus {
        /// Asks for `StatusReply::unready`. An ephemeral node then asks all members.
        ready: bool,
        /// With `ready`: it is enough that the node has been ready once.
        once: bool,
    }

    /// The status of the cluster, and of the member that answers.
    pub struct StatusReply {
        /// The cluster as the member sees it.
        status: Status,
        /// `None` before the member belongs to a cluster.
        cluster: Option<ClusterId>,
        /// Repairs, catch-ups and hints that the member has not finished.
        unsettled: u32,
        /// The histogram of the latencies of its operations.
        operations_done: Vec<u64> = LINES,
        /// Number of failed operations.
        operations_failed: u64,
        /// Why the member is not ready. Empty if it is, or if this was not asked.
        unready: String,
    }

    /// State of one member.
    #[derive(PartialEq, Serialize)]
    pub struct MemberInfo {
        /// Stable id of the node.
        id: String,
        /// Number of the node, which is never reused.
        number: u32,
        /// Last known address, or empty.
        address: String,
        /// Location path.
        location: String,
        /// `joining`, `up`, `suspect`, `down` or `leaving`.
        state: String,
        /// Its phase, such as `copying`, `probation` or `serving`. Empty until the member has reported it.
        phase: String,
        /// Its present wait, and the end of that. Empty if there is none.
        waits_for: String,
        /// Share of the default bucket's replicas that the member owns, from 0 to 1.
        owns: f64,
        /// Pending hints for this member: keys, whole partitions and fallback copies.
        hints_pending: u64,
        /// Release that the member runs. Empty until the member has reported it.
        version: String,
    }

    /// State of the cluster as one node sees it.
    #[derive(PartialEq, Serialize)]
    pub struct Status {
        /// `healthy` if all members are up and have their data, so that one may stop. Otherwise `degraded` if all quorums
        /// are available, else `unavailable`.
        health: String,
        /// Whether every partition has enough owners for the r and w of every bucket.
        available: bool,
        /// Epoch of the topology.
        epoch: u64,
        /// Number of partitions.
        partitions: u32,
        /// Partitions whose quorums are available in every bucket.
        partitions_available: u32,
        /// Partitions that are changing owners.
        partitions_moving: u32,
        /// The archive has all writes to strong buckets except those of the last milliseconds. `None` without an
        /// archive, and until it is complete.
        archive_lag_ms: Option<u64>,
        /// The same for eventual buckets.
        archive_eventual_lag_ms: Option<u64>,
        /// All members, ordered by number.
        members: Vec<MemberInfo> = NODES,
        /// Messages for the operator.
        notes: Vec<String> = LINES,
    }

    /// Asks whether keys may be lost. Unlike the status, the answer does not wait for gossip.
    pub struct AskLoss {
        /// Whether the member also asks the others.
        of_all: bool,
    }

    /// Answers an `AskLoss`.
    pub struct LossReply {
        /// Whether there is a loss that no operator has accepted.
        has_lost_keys: bool,
    }

    /// Asks a member to sync everything that it has acknowledged to disk.
    pub struct Persist {}

    /// Confirms a `Persist`.
    pub struct PersistReply {
        /// The node's start number. If it differs from an earlier reply, the node may have lost data in between.
        start: u64,
        /// How often damage may have destroyed data since the start. A change means the same.
        losses: u64,
    }
}
