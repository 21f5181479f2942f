//! Actions of candidates and leaders: win elections, execute requests, write batches and answer.

use super::history::{Op, Pair, Progress};
use super::shipped::Question;
use super::state::{
    Changes, Data, Leader, NODES, Set, State, Waiting, count, has, number, numbered, numbered_node,
};
use super::world::World;
use super::{Attempt, Flaw};

impl World {
    /// A node becomes a candidate in a new term, for the owners in stage `stage`. No other node
    /// knows of the term yet.
    pub(super) fn campaign(&self, state: &mut State, node: usize, stage: u8) {
        state.elections += 1;
        state.depose(node);
        let term = self.stage(stage).epoch << 4 | state.elections;
        state.leaders[node] = Leader {
            term,
            stage,
            ..Leader::default()
        };
    }

    /// Whether the candidate has enough votes to lead.
    pub(super) fn elects(&self, leader: &Leader) -> bool {
        let stage = self.stage(leader.stage);
        // Replicas that may have lost batches count only if all owners vote.
        count(leader.votes & !leader.doubted) >= stage.votes_needed(self.flaw)
            || leader.votes == stage.remaining()
    }

    pub(super) fn is_committed(&self, state: &State, node: usize, batch: u8) -> bool {
        let leader = &state.leaders[node];
        if leader.committed != 0 && state.position(leader.committed) >= state.position(batch) {
            return true;
        }
        let has_stored =
            |other: &usize| state.position(leader.acknowledged[*other]) >= state.position(batch);
        let stored = (0..NODES).filter(has_stored).map(|other| 1 << other).sum();
        self.ask(state, node, leader, Question::Commits(stored))
    }

    /// Whether this leader has committed a batch of its own.
    pub(super) fn has_committed(&self, state: &State, node: usize) -> bool {
        let leader = &state.leaders[node];
        leader.elected && self.is_committed(state, node, numbered(leader.term, 1))
    }

    /// A leader creates a batch and applies it to its own replica first.
    pub(super) fn write(&self, state: &mut State, node: usize, values: Pair, request: u8) {
        let term = state.leaders[node].term;
        let before = state.replicas[node].data.last;
        let continues = state.batch(before).term == term;
        let batch = numbered(term, if continues { number(before) + 1 } else { 1 });
        state.batches[usize::from(batch)] = Changes {
            term,
            before,
            values,
            request,
        };
        let data = &mut state.replicas[node].data;
        (data.last, data.values) = (batch, values);
        if !self.waits_for_disk(state) {
            state.leaders[node].acknowledged[node] = batch;
        }
    }

    pub(super) fn may_execute(&self, state: &State, op: usize, attempt: Attempt) -> bool {
        let progress = state.history.0[op].progress;
        // Symmetry reduction: equal operations begin in order.
        let mut earlier = (0..op).filter(|other| self.ops[*other] == self.ops[op]);
        let waits = progress == Progress::New
            && earlier.any(|other| state.history.0[other].progress == Progress::New);
        match attempt {
            Attempt::First => progress == Progress::New && !waits,
            Attempt::Again => {
                let writes = self.ops[op] != Op::Read;
                progress != Progress::Returned && !waits && writes && state.repeats < self.repeats
            }
            Attempt::Late => has(state.late, op),
            Attempt::FromOwner => state.sent[op].sender != 0 && !state.sent[op].is_executed,
        }
    }

    /// A leader executes a request.
    pub(super) fn execute(&self, state: &mut State, node: usize, op: usize, attempt: Attempt) {
        match attempt {
            Attempt::First | Attempt::FromOwner => {}
            Attempt::Again => {
                state.repeats += 1;
                state.late |= u8::from(state.history.0[op].progress == Progress::New) << op;
            }
            Attempt::Late => state.late &= !(1 << op),
        }
        let answer = self.carry_out(state, node, op, attempt);
        // After the second attempt, the client ignores the answer to the first one.
        if attempt != Attempt::Late {
            state.history.begin(op);
            state.waiting[op] = answer;
        }
        if attempt == Attempt::FromOwner {
            self.count_sender(state, node, op);
        }
    }

    fn carry_out(&self, state: &mut State, node: usize, op: usize, attempt: Attempt) -> Waiting {
        let request = u8::try_from(op).unwrap() + 1;
        let Data { last, values, .. } = state.replicas[node].data;
        let earlier = state
            .between(0, last)
            .find(|batch| state.batch(*batch).request == request);
        let earlier = earlier.filter(|_| self.flaw != Flaw::ForgetsRepeats);
        let leader = numbered_node(node);
        let mut waiting = Waiting {
            leader,
            found: values,
            ..Waiting::default()
        };
        let next = self.ops[op].apply(request, values);
        if let Some(earlier) = earlier {
            waiting.found = state.batch(state.batch(earlier).before).values;
        } else if next.is_some() || attempt == Attempt::Again && self.flaw != Flaw::ForgetsRefusals
        {
            // A request without effect is only stored if an earlier attempt may still arrive and
            // change something.
            self.write(state, node, next.unwrap_or(values), request);
        } else {
            waiting.reads = true;
            waiting.confirmed = 1 << node;
            if self.flaw == Flaw::OldConfirmations {
                let acknowledged = state.leaders[node].acknowledged;
                let others = (0..NODES).filter(|other| acknowledged[*other] != 0);
                waiting.confirmed |= others.map(|other| 1 << other).sum::<Set>();
            }
        }
        waiting.until = state.replicas[node].data.last;
        waiting
    }

    /// Answers all requests whose batches are committed and whose leader is confirmed.
    pub(super) fn answer(&self, state: &mut State) {
        for op in 0..self.ops.len() {
            let waiting = state.waiting[op];
            if waiting.leader == 0 {
                continue;
            }
            let node = usize::from(waiting.leader) - 1;
            let committed = self.is_committed(state, node, waiting.until)
                || waiting.reads && self.flaw == Flaw::ReadsUncommitted;
            let confirmed = !waiting.reads
                || self.flaw == Flaw::ReadsUnconfirmed
                || self.ask(
                    state,
                    node,
                    &state.leaders[node],
                    Question::Confirms(waiting.confirmed),
                );
            if committed && confirmed {
                (state.waiting[op], state.sent[op]) = Default::default();
                self.finish(state, op, waiting.found);
            } else {
                self.answer_early(state, op);
            }
        }
    }

    /// A client gets its answer.
    pub(super) fn finish(&self, state: &mut State, op: usize, found: Pair) {
        state.history.end(op, found);
        state.wrong |= !state.history.is_linearizable(self.ops);
    }

    /// Whether a candidate can still win, or a leader can still commit or be confirmed.
    pub(super) fn has_a_chance(&self, state: &State, node: usize) -> bool {
        let leader = state.leaders[node];
        let may_follow = |other: &usize| state.replicas[*other].promised <= leader.term;
        let mut reach: Set = (0..NODES).filter(may_follow).map(|other| 1 << other).sum();
        if !leader.elected {
            return self.elects(&Leader {
                votes: reach | leader.votes,
                doubted: 0,
                ..leader
            });
        }
        let asked = state
            .waiting
            .iter()
            .filter(|waiting| usize::from(waiting.leader) == node + 1);
        reach |= asked.fold(0, |set, waiting| set | waiting.confirmed);
        let acknowledged = (0..NODES).filter(|other| leader.acknowledged[*other] != 0);
        reach |= acknowledged.map(|other| 1 << other).sum::<Set>();
        // A lease ends sooner or later.
        let unleased = Leader {
            awaits_holder: false,
            ..leader
        };
        self.ask(state, node, &unleased, Question::Commits(reach))
    }
}
