//! The addresses of members and of joining nodes.

use std::collections::BTreeMap;

use super::NodeTopology;
use ringkeep_base::ids::NodeNumber;
use ringkeep_membership::state::ADDRESS_BYTES_MAX;
use ringkeep_ring::Topology;
use ringkeep_wire::control::proto::Peer;

/// Maximum number of joining nodes whose address is remembered.
const JOINERS_MAX: usize = 256;

impl NodeTopology {
    /// Stores a member's address that others reported, unless the member itself reported a newer
    /// one.
    pub(crate) fn take_peer(&self, peer: &Peer) {
        let node = NodeNumber(peer.number);
        let known = self.newest().is_some_and(|topology| topology.members.contains_key(&node));
        if !known || peer.address.is_empty() || peer.address.len() > ADDRESS_BYTES_MAX {
            return;
        }
        let heard = self.with_members(|members| {
            members.own().number == node || members.state(node).is_some_and(|state| state.start >= peer.start)
        });
        if heard != Some(true) || self.peers.address(node).is_none() {
            self.peers.locate(node, &peer.address);
        }
    }

    /// The known addresses of all members, including this node, with their start numbers.
    pub(crate) fn known_peers(&self) -> Vec<Peer> {
        let addresses = self.peers.addresses();
        let (starts, own) = self
            .with_members(|members| {
                let starts = members.states().map(|state| (state.number, state.start));
                let own = members.own();
                let own = Peer { number: own.number.0, address: own.address.clone(), start: own.start };
                (starts.collect::<BTreeMap<_, _>>(), Some(own))
            })
            .unwrap_or_default();
        let others = addresses.into_iter().map(|(node, address)| Peer {
            number: node.0,
            address: address.to_string(),
            start: starts.get(&node).copied().unwrap_or(0),
        });
        // A node without a port has no address.
        others.chain(own.filter(|own| !own.address.is_empty())).collect()
    }

    /// Remembers the address of a joining node until the topology names it. Above a limit, nodes are located
    /// by gossip.
    pub(crate) fn expect_joiner(&self, id: &str, address: String) {
        let mut joiners = self.joiners.lock();
        if joiners.len() < JOINERS_MAX {
            joiners.insert(id.to_owned(), address);
        }
    }

    /// Forgets a joining node that was admitted or rejected.
    pub(crate) fn forget_joiner(&self, id: &str) {
        self.joiners.lock().remove(id);
    }

    /// Stores the addresses of joining nodes that have become members.
    pub(crate) fn locate_joiners(&self, topology: &Topology) {
        let mut members = Vec::new();
        self.joiners.lock().retain(|id, address| {
            let Some(member) = topology.member_with_id(id) else { return true };
            members.push(Peer { number: member.number.0, address: std::mem::take(address), start: 0 });
            false
        });
        for member in &members {
            self.take_peer(member);
        }
    }
}
