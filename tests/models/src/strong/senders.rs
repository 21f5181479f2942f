//! Requests that an owner sends to its leader. With three owners the two are a majority, which saves a round trip.

use super::Flaw;
use super::history::Op;
use super::state::{Replica, ReplicaState, Sent, State, Waiting, numbered_node};
use super::world::World;

impl World {
    /// A request begins at an owner, which adds the term that it follows. It may reach any leader much later.
    pub(super) fn send(&self, state: &mut State, node: usize, op: usize) {
        let term = state.replicas[node].promised;
        if term != 0 && state.leaders[node].term == 0 {
            state.history.begin(op);
            state.sent[op] = Sent {
                sender: numbered_node(node),
                term,
                ..Sent::default()
            };
        }
    }

    /// The leader has executed such a request. If the sender followed this term, it has confirmed this request.
    pub(super) fn count_sender(&self, state: &mut State, leader: usize, op: usize) {
        let Sent { sender, term, .. } = state.sent[op];
        state.sent[op].is_executed = true;
        if term != state.leaders[leader].term && self.flaw != Flaw::SenderOfAnyTerm {
            state.sent[op] = Sent::default();
            return;
        }
        for (other, waiting) in state.waiting.iter_mut().enumerate() {
            let is_confirmed = other == op || self.flaw == Flaw::SenderConfirmsOthers;
            if waiting.reads && waiting.leader == numbered_node(leader) && is_confirmed {
                waiting.confirmed |= 1 << (sender - 1);
            }
        }
        if self.ops[op] == Op::Read {
            state.sent[op] = Sent::default();
        }
    }

    /// The leader answers before the commit, if only the sender's copy is missing for that.
    pub(super) fn answer_early(&self, state: &mut State, op: usize) {
        let sent = state.sent[op];
        let waiting = state.waiting[op];
        let Some(node) = usize::from(waiting.leader)
            .checked_sub(1)
            .filter(|_| sent.is_executed)
        else {
            return;
        };
        let leader = state.leaders[node];
        let is_stored =
            leader.acknowledged[node] >= waiting.until || self.flaw == Flaw::AnswersEarlyUnsynced;
        let has_holder =
            leader.awaits_holder && ![sent.sender, waiting.leader].contains(&state.lease.holder);
        if is_stored
            && !waiting.reads
            && self.suffices(&leader, 1 << node | 1 << (sent.sender - 1))
            && (!has_holder || self.flaw == Flaw::AnswersEarlyDespiteLease)
        {
            state.sent[op] = Sent {
                until: waiting.until,
                found: waiting.found,
                ..sent
            };
            state.waiting[op] = Waiting::default();
        }
    }

    /// The sender passes an early answer on, once it has stored the batch and still follows the same term.
    pub(super) fn pass_on(&self, state: &mut State, op: usize) {
        let Sent {
            sender,
            term,
            until,
            found,
            ..
        } = state.sent[op];
        let Replica {
            promised,
            data,
            disk,
            ..
        } = state.replicas[usize::from(sender) - 1];
        let has_batch = state.position(data.last) >= (term, until)
            && data.replica_state == ReplicaState::Whole
            && data.partial.is_none()
            && (!self.waits_for_disk(state) || disk == data);
        if (has_batch || self.flaw == Flaw::SenderLacksBatch)
            && (promised == term || self.flaw == Flaw::SenderIgnoresLaterTerms)
        {
            state.sent[op] = Sent::default();
            self.finish(state, op, found);
            state.has_shortcut = true;
        }
    }
}
