//! Keeps a member from dropping the last copy of a shard that has moved away. A topology proves only that the new
//! owners once had a copy: it may come from the archive or from a survivor, after they have died.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::NodeTopology;
use ringkeep_base::env::Deadline;
use ringkeep_base::sync::Mutex;
use ringkeep_base::{NodeNumber, Result};
use ringkeep_peers::{Pool, TopologySource};
use ringkeep_ring::Topology;
use ringkeep_ring::shard::ShardId;
use ringkeep_strong::LocalReplicas;
use ringkeep_wire::control::{self, FetchTopology, Kind, Peer};
use ringkeep_wire::{Request, Response};

/// The pause before a member that has not answered is asked again.
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// The addresses of the members of the next topology, as far as they are known.
type Addresses = Mutex<BTreeMap<NodeNumber, String>>;

fn note(addresses: &Addresses, peers: &[Peer]) {
    let named = peers.iter().map(|peer| (peer.number, peer.address.clone()));
    addresses.lock().extend(named);
}

impl NodeTopology {
    /// Sets the shards aside that have moved away in the next topology, unless enough of their owners answer. `peers`
    /// have come with that topology.
    ///
    /// # Errors
    /// Those of `SetAside`. This node must not take the topology then, because its engines would drop those shards.
    pub(super) async fn save_moved_shards(&self, next: &Topology, peers: &[Peer]) -> Result<()> {
        let Some(before) = self.current() else {
            return Ok(());
        };
        let mut shards = self.select_shards(next, |step, me| step.moved_shards(me.number));
        if !shards.is_empty() {
            let doubtful = self.doubtful_members(&before, next);
            self.retain_unanswered(&mut shards, next, doubtful, peers)
                .await;
        }
        shards.extend(self.select_shards(next, |step, me| step.lost_meanwhile(me.number)));
        // The intact records of a damaged replica may be the only copies, and another owner's are about to replace them.
        let waived = next.waived.difference(&before.waived).copied();
        shards.extend(
            waived.filter(|shard| LocalReplicas::is_damaged_on(self.engine.as_ref(), *shard)),
        );
        if shards.is_empty() {
            return Ok(());
        }
        self.set_aside
            .save_shards(&self.engine, self.id.clone(), shards)
            .await
    }

    /// The members of the next topology that may be dead. After a start, a pause or missed epochs, that is all of them.
    fn doubtful_members(&self, before: &Topology, next: &Topology) -> BTreeSet<NodeNumber> {
        if next.epoch.number <= before.epoch.number + 1 && self.standing.life.is_settled() {
            return self.missed_members(next);
        }
        let others = next.members.values().filter(|member| member.id != self.id);
        others.map(|member| member.number).collect()
    }

    /// Asks the doubtful members, and keeps the shards of which too few owners answer.
    async fn retain_unanswered(
        &self,
        shards: &mut BTreeSet<ShardId>,
        next: &Topology,
        mut doubtful: BTreeSet<NodeNumber>,
        peers: &[Peer],
    ) {
        // A request may be waiting for this topology.
        let deadline = self.env.deadline(self.timeout / 3);
        let addresses = Addresses::default();
        note(&addresses, &self.known_peers());
        note(&addresses, peers);
        let ask = |node: &NodeNumber| self.await_answer(*node, next, &addresses, deadline);
        let mut answers = FuturesUnordered::from_iter(doubtful.iter().map(ask));
        loop {
            let lost = next.without(&doubtful).lost_shards();
            shards.retain(|shard| lost.contains_key(shard));
            if shards.is_empty() {
                return;
            }
            let Ok(Some(node)) = deadline.limit(answers.next()).await else {
                return;
            };
            doubtful.remove(&node);
        }
    }

    /// Asks a member until it answers. Each answer may name the addresses of members that this node does not know yet.
    async fn await_answer(
        &self,
        node: NodeNumber,
        next: &Topology,
        addresses: &Addresses,
        deadline: Deadline,
    ) -> NodeNumber {
        loop {
            let address = addresses.lock().get(&node).cloned();
            if let Some(address) = address
                && let Some(peers) = self.ask_for_peers(node, &address, next, deadline).await
            {
                note(addresses, &peers);
                return node;
            }
            self.env.sleep(PROBE_PAUSE).await;
        }
    }

    /// `None` unless this very member answers.
    async fn ask_for_peers(
        &self,
        node: NodeNumber,
        address: &str,
        next: &Topology,
        deadline: Deadline,
    ) -> Option<Vec<Peer>> {
        let connection = self.peers.pool().connection(address, deadline).await.ok()?;
        let number = connection.hello().number;
        if number.is_none() {
            // It may have joined since. The next connection has its number.
            connection.close();
        }
        if number != Some(node) {
            return None;
        }
        let fetch = Kind::FetchTopology(FetchTopology {
            cluster: Some(next.cluster),
            have: next.epoch,
        });
        let request = Request::Control(control::encode(fetch));
        let answer = Pool::call_over(&connection, &request, deadline).await;
        let Ok(Response::Control(bytes)) = answer else {
            return None;
        };
        match control::decode(&bytes) {
            Ok(Kind::TopologyReply(reply)) => Some(reply.peers),
            _ => None,
        }
    }
}
