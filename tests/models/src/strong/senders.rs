//! Requests that an owner sends to its leader. With three owners the two are a majority, which saves a round trip.

use super::Flaw;
use super::history::Op;
use super::shipped::{self, Question};
use super::state::Set;
use super::state::{Replica, Sent, State, Waiting, numbered_node};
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

    /// The leader has executed such a request. If it trusts the sender, this request needs no other confirmation.
    pub(super) fn count_sender(&self, state: &mut State, leader: usize, op: usize) {
        let Sent { sender, term, .. } = state.sent[op];
        state.sent[op].is_executed = true;
        let follows = term == state.leaders[leader].term || self.flaw == Flaw::SenderOfAnyTerm;
        if !self.ask(
            state,
            leader,
            &state.leaders[leader],
            Question::TrustsSender { sender, follows },
        ) {
            state.sent[op] = Sent::default();
            return;
        }
        for (other, waiting) in state.waiting.iter_mut().enumerate() {
            let is_confirmed = other == op || self.flaw == Flaw::SenderConfirmsOthers;
            if waiting.reads && waiting.leader == numbered_node(leader) && is_confirmed {
                waiting.confirmed = Set::MAX;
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
        let mut leader = state.leaders[node];
        leader.awaits_holder &= self.flaw != Flaw::AnswersEarlyDespiteLease;
        let is_stored =
            leader.acknowledged[node] >= waiting.until || self.flaw == Flaw::AnswersEarlyUnsynced;
        let sender = sent.sender;
        if !waiting.reads
            && self.ask(
                state,
                node,
                &leader,
                Question::AnswersEarly { sender, is_stored },
            )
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
        let node = usize::from(sender) - 1;
        let Replica { data, disk, .. } = state.replicas[node];
        let batch = shipped::position((term, until));
        let mut standing = state.standing(node);
        match self.flaw {
            Flaw::SenderLacksBatch => standing.position = batch,
            Flaw::SenderIgnoresLaterTerms => standing.current_term = batch.term,
            _ => {}
        }
        if standing.completes(batch) && (!self.waits_for_disk(state) || disk == data) {
            state.sent[op] = Sent::default();
            self.finish(state, op, found);
            state.has_shortcut = true;
        }
    }
}
