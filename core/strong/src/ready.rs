//! The pending writes and messages of a request. The leader handles them after all transactions: one write to
//! its log, and for each peer one message with updates and one that confirms reads.
//!
//! Only as many followers confirm as a majority needs. If one refuses or is late, each shard sends an update to all its
//! followers, whose answers confirm it, too.

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::ids::NodeNumber;
use ringkeep_base::planted;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{ShardId, Term};
use ringkeep_wire::{Request, Response};
use smallvec::SmallVec;

use crate::append::{Appended, Appender};
use crate::channel::Queued;
use crate::follow::Receiver;
use crate::leading::Leading;
use crate::leading::Message;
use crate::replicate::Replicator;
use crate::shard::Shard;

/// The effects of one step. They are carried out on drop, because other requests depend on them even after a panic.
pub(crate) struct Ready<'a> {
    replicator: &'a Arc<Replicator>,
    appender: &'a Arc<Appender>,
    pub(crate) appended: Vec<Appended>,
    peers: Vec<Peer>,
}

struct Peer {
    node: NodeNumber,
    /// Its usual round trip. `None` if it is unlikely to answer.
    latency: OnceCell<Option<Duration>>,
    reads: SmallVec<Read, 1>,
    /// The shards in which it is marked as busy for this message.
    updates: Vec<Queued>,
}

struct Read {
    shard: Arc<Shard>,
    term: Term,
    read_index: u64,
}

impl<'a> Ready<'a> {
    pub(crate) fn new(replicator: &'a Arc<Replicator>, appender: &'a Arc<Appender>) -> Self {
        Self {
            replicator,
            appender,
            appended: Vec::new(),
            peers: Vec::new(),
        }
    }

    /// See `Leading::nearest_quorum`.
    pub(crate) fn nearest_quorum(&mut self, leading: &Leading) -> Option<Nodes> {
        let peers = &self.replicator.deps.peers;
        leading.nearest_quorum(|node| *self.peer(node).latency.get_or_init(|| peers.latency(node)))
    }

    /// Adds the latest read of a shard.
    pub(crate) fn confirm(&mut self, shard: &Arc<Shard>, leading: &mut Leading) {
        let Some(quorum) = self.nearest_quorum(leading) else {
            return self.replicator.notify(shard, leading);
        };
        self.replicator.deferred.add(shard, leading);
        for node in quorum {
            self.peer(node).reads.push(Read {
                shard: Arc::clone(shard),
                term: leading.term,
                read_index: leading.read_index(),
            });
        }
    }

    /// Adds the next update of a follower that the caller has marked as busy.
    pub(crate) fn update(&mut self, shard: &Arc<Shard>, term: Term, node: NodeNumber) {
        self.peer(node).updates.push((Arc::clone(shard), term));
    }

    fn peer(&mut self, node: NodeNumber) -> &mut Peer {
        let known = self.peers.iter().position(|peer| peer.node == node);
        let index = known.unwrap_or(self.peers.len());
        if known.is_none() {
            self.peers.push(Peer {
                node,
                latency: OnceCell::new(),
                reads: SmallVec::new(),
                updates: Vec::new(),
            });
        }
        &mut self.peers[index]
    }
}

impl Drop for Ready<'_> {
    fn drop(&mut self) {
        if !self.appended.is_empty() {
            self.appender.store(std::mem::take(&mut self.appended));
        }
        while let Some(mut peer) = self.peers.pop() {
            if !peer.updates.is_empty() {
                self.replicator
                    .send_now(peer.node, std::mem::take(&mut peer.updates));
            }
            if !peer.reads.is_empty() {
                peer.ask(self.replicator);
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
                    Some(leading) if follows => {
                        leading.step(Message::Confirmed(node, read.read_index));
                    }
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
            self.follower(*id)
                .is_some_and(|own| own.standing.confirms(*term))
                && !topology.is_removed(term.leader)
        })
    }
}
