//! Confirms the reads of a request with one message for each peer. The leader asks only as many followers as a majority
//! needs. If one refuses or is late, each shard sends an update to all its followers, whose answers confirm it, too.

use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::ids::NodeNumber;
use ringkeep_base::planted;
use ringkeep_ring::shard::{ShardId, Term};
use ringkeep_wire::{Request, Response};
use smallvec::SmallVec;

use crate::follow::Receiver;
use crate::leading::Leading;
use crate::replicate::Replicator;
use crate::shard::Shard;

/// The reads of one request, by the followers that should confirm them.
#[derive(Default)]
pub(crate) struct Confirmations(Vec<Peer>);

struct Peer {
    node: NodeNumber,
    /// Its usual round trip. `None` if it is unlikely to answer.
    latency: Option<Duration>,
    reads: SmallVec<[Read; 1]>,
}

struct Read {
    shard: Arc<Shard>,
    term: Term,
    read_index: u64,
}

impl Confirmations {
    /// Adds the latest read of a shard.
    pub(crate) fn add(
        &mut self,
        replicator: &Arc<Replicator>,
        shard: &Arc<Shard>,
        leading: &mut Leading,
    ) {
        let Some(quorum) = leading.nearest_quorum(|node| self.peer(replicator, node).latency)
        else {
            return replicator.notify(shard, leading);
        };
        replicator.deferred.add(shard, leading);
        for node in quorum {
            self.peer(replicator, node).reads.push(Read {
                shard: Arc::clone(shard),
                term: leading.term,
                read_index: leading.read_index(),
            });
        }
    }

    fn peer(&mut self, replicator: &Replicator, node: NodeNumber) -> &mut Peer {
        let known = self.0.iter().position(|peer| peer.node == node);
        let index = known.unwrap_or(self.0.len());
        if known.is_none() {
            let latency = replicator.deps.peers.latency(node);
            self.0.push(Peer {
                node,
                latency,
                reads: SmallVec::new(),
            });
        }
        &mut self.0[index]
    }

    /// Sends the messages.
    pub(crate) fn send(&mut self, replicator: &Arc<Replicator>) {
        while let Some(peer) = self.0.pop() {
            if !peer.reads.is_empty() {
                peer.ask(replicator);
            }
        }
    }
}

impl Peer {
    fn ask(self, replicator: &Arc<Replicator>) {
        let Self { node, reads, .. } = self;
        let terms = reads.iter().map(|read| (read.shard.id, read.term));
        let request = Request::Confirm(terms.collect());
        let deps = &replicator.deps;
        let deadline = deps.env.deadline(replicator.replicas.limits.peer_timeout);
        let replicator = Arc::clone(replicator);
        let receive = move |response| {
            let follows = matches!(response, Ok(Response::Confirmed(true)));
            for read in &reads {
                let mut state = read.shard.state.lock();
                match state
                    .leading
                    .as_mut()
                    .filter(|leading| leading.term == read.term)
                {
                    Some(leading) if follows => leading.confirm(node, read.read_index),
                    Some(leading) => replicator.notify(&read.shard, leading),
                    None => {}
                }
            }
        };
        deps.peers
            .submit(node, request, deadline, Box::new(receive));
    }
}

impl Receiver {
    /// Whether this node follows all these terms, with replicas that count towards a majority.
    #[must_use]
    pub fn follows(&self, terms: &[(ShardId, Term)]) -> bool {
        planted!(ConfirmsAnyTerm => return true);
        let Some(topology) = self.deps.source.current() else {
            return false;
        };
        terms.iter().all(|(id, term)| {
            self.follower(*id).is_some_and(|own| own.term == *term)
                && !topology.is_removed(term.leader)
        })
    }
}
