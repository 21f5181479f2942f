//! Messages for Paxos, topologies, joining, and partition moves.

#![allow(
    missing_docs,
    reason = "a field is documented where its name does not say everything"
)]

use std::sync::Arc;

use bytes::Bytes;

use super::Patch;
use super::archive::SHARDS_MAX;
use super::topology::{NODES, PARTITIONS, PARTITIONS_MAX};
use crate::layout::extensible::{extensible, messages};
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber};
use ringkeep_membership::Decree;
use ringkeep_membership::consensus::{Ballot, VALUE_BYTES_MAX, Vote};
use ringkeep_ring::moves::Report;
use ringkeep_ring::topology::MEMBERS_MAX;
use ringkeep_ring::{Member, Topology};

messages! {
    pub struct Prepare {
        decree: Decree,
        ballot: Ballot,
        /// While a cluster is founded under a name: the hash of its addresses, which the acceptor must see, too.
        addresses: u64,
    }

    pub struct Promise {
        /// The highest ballot that the acceptor has promised. If it exceeds the proposer's, the request is refused.
        promised: Ballot,
        accepted: Option<Vote>,
        /// The responding node, while a cluster is founded.
        founder: Option<Member>,
        /// Whether that founder has the setting `archive`.
        has_archive: bool,
    }

    pub struct Accept {
        decree: Decree,
        ballot: Ballot,
        /// An encoded `Topology`.
        value: Bytes = VALUE_BYTES_MAX,
    }

    pub struct Accepted {
        promised: Ballot,
    }

    /// Announces a decided topology. Answered by `TopologyReply` with the receiver's epoch.
    pub struct Learn {
        epoch: Epoch,
        patch: Patch,
        /// The whole topology. Only for a receiver that could not apply the patch.
        topology: Option<Arc<Topology>>,
        /// The addresses of new members.
        peers: Vec<Peer> = NODES,
        /// The members to which the receiver passes the topology on.
        recipients: Vec<NodeNumber> = NODES,
    }

    pub struct FetchTopology {
        /// `None` for any cluster.
        cluster: Option<ClusterId>,
        have: Epoch,
    }

    /// The sender's epoch and addresses, with the topology if the receiver has an older one.
    #[derive(Default)]
    pub struct TopologyReply {
        /// `None` if the sender belongs to no cluster yet.
        epoch: Option<Epoch>,
        topology: Option<Arc<Topology>>,
        peers: Vec<Peer> = NODES,
    }

    pub struct Peer {
        number: NodeNumber,
        address: String,
        /// How often the node has been started.
        start: u64,
    }

    pub struct Join {
        /// The joining node, with number 0.
        member: Member,
        address: String,
        /// The id of a dead member to replace. Empty for none.
        replace: String,
        /// Whether the node is a replica whose seeds are one name for all.
        under_name: bool,
    }

    pub struct JoinReply {
        topology: Arc<Topology>,
        peers: Vec<Peer> = NODES,
        /// Whether the sender misses most owners of some shard. A former member may then have its only copy.
        lacks_majority: bool,
    }

    /// Asks a member for its `Report` on partition moves.
    #[derive(Default)]
    pub struct AskMoves {
        /// The sender's epoch. A receiver that is behind updates itself first.
        epoch: Epoch,
    }
}

extensible! { Decree { cluster, epoch } }
extensible! { Ballot { round, node } }
extensible! { Vote { ballot, value: VALUE_BYTES_MAX } }
extensible! {
    Report {
        epoch,
        copied: (PARTITIONS_MAX, (), ()),
        agreed: (PARTITIONS_MAX, (), ()),
        dropped: (PARTITIONS_MAX, (), ()),
        keeps,
        down: NODES,
        incomplete: PARTITIONS,
        recovering: PARTITIONS,
        busy,
        missed: (2 * MEMBERS_MAX, (), ()),
        closing,
        has_archive,
        stored_bytes,
        stranded: (SHARDS_MAX, ()),
        unreadable,
    }
}
