//! Messages for gossip. The `membership` crate checks each state, so that one invalid state does not cost the others.

use bytes::Bytes;

use super::topology::PARTITIONS;
use crate::hello::HELLO_BYTES_MAX;
use crate::layout::extensible::{extensible, messages};
use ringkeep_base::ids::ClusterId;
use ringkeep_membership::gossip::{Ack, Syn};
use ringkeep_membership::state::LifeReport;
use ringkeep_membership::{Digest, GossipState};
use ringkeep_ring::topology::MEMBERS_MAX;

/// The limit of a list with an entry for each member.
const MEMBERS: (usize, ()) = (MEMBERS_MAX, ());

messages! {
    /// Begins an exchange. Answered by an `Ack`.
    pub struct Gossip {
        /// The sender's cluster.
        cluster: ClusterId,
        /// The sender's state, and digests of others.
        syn: Syn,
    }

    /// Ends an exchange.
    #[derive(Default)]
    pub struct GossipDelta {
        /// The sender's cluster.
        cluster: ClusterId,
        /// The states that the receiver lacked.
        states: Vec<GossipState> = MEMBERS,
        /// Zeros, which show whether the link carries large packets.
        padding: Bytes = HELLO_BYTES_MAX,
    }

    /// Confirms a `GossipDelta`.
    pub struct GossipDeltaReply {}
}

extensible! { Syn { own, digests: MEMBERS } }
extensible! { Ack { own, states: MEMBERS, wanted: MEMBERS, digests: MEMBERS } }
extensible! { LifeReport { phase, waits_for, set_aside } }
extensible! { Digest { number, start, heartbeat, version } }
extensible! {
    GossipState {
        number,
        address,
        start,
        heartbeat,
        version,
        epoch,
        load,
        redis,
        release,
        recovering: PARTITIONS,
        problems: (256, ()),
        life,
        suspects: MEMBERS,
        now,
        system_ms,
    }
}
