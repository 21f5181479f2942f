//! The limits of a search, and the actions that are possible in a state.

use super::history::{Op, Progress};
use super::state::{NODES, ReplicaState, Set, State, count, has};
use super::{Action, Attempt, Flaw};
use ringkeep_strong::consensus::votes_needed;

/// The owners of the shard in one topology.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stage {
    /// The epoch that last changed the owners. Removing a member does not change it.
    pub(crate) epoch: u8,
    pub(crate) present: Set,
    /// The next owners during a move, while both sets must agree. 0 if there is no move.
    pub(crate) next: Set,
    /// Owners that were removed as dead. They may still be running.
    pub(crate) removed: Set,
    /// Whether the next owners only receive batches. Real leaders choose this by the round of their term, so
    /// such a stage comes just before the joint one, with the same topology.
    pub(crate) learning: bool,
}

impl Stage {
    pub(crate) fn owners(&self) -> Set {
        self.present | self.next
    }

    /// The owners that were not removed.
    pub(crate) fn remaining(&self) -> Set {
        self.present & !self.removed
    }

    /// The number of votes that a leader needs: enough to include an owner that holds each committed
    /// batch. Removed owners may have held it as well.
    pub(crate) fn votes_needed(&self, flaw: Flaw) -> usize {
        let all = count(self.present);
        let rest = count(self.remaining());
        votes_needed(if flaw == Flaw::RestElects { rest } else { all }, rest)
    }
}

pub(crate) const TWO: Stage = Stage {
    epoch: 0,
    present: 0b00011,
    ..THREE
};
pub(crate) const THREE: Stage = Stage {
    epoch: 0,
    present: 0b00111,
    next: 0,
    removed: 0,
    learning: false,
};
pub(crate) const FIVE: Stage = Stage {
    epoch: 0,
    present: 0b11111,
    ..THREE
};
/// Node 3 replaces node 2.
const JOINT: Stage = Stage {
    epoch: 1,
    next: 0b01011,
    ..THREE
};
pub(crate) const MOVE: &[Stage] = &[
    THREE,
    JOINT,
    Stage {
        epoch: 2,
        present: 0b01011,
        ..THREE
    },
];
/// The same, but node 3 begins as a learner.
pub(crate) const LEARNER: &[Stage] = &[
    THREE,
    Stage {
        learning: true,
        ..JOINT
    },
    Stage { epoch: 2, ..JOINT },
    Stage {
        epoch: 3,
        present: 0b01011,
        ..THREE
    },
];
/// Node 2 replaces node 1 of two.
pub(crate) const MOVE_OF_TWO: &[Stage] = &[
    TWO,
    Stage {
        epoch: 1,
        next: 0b00101,
        ..TWO
    },
    Stage {
        epoch: 2,
        present: 0b00101,
        ..TWO
    },
];
/// The move of three is abandoned.
pub(crate) const ABANDONED: &[Stage] = &[THREE, JOINT, Stage { epoch: 2, ..THREE }];

/// The limits of a search: the operations of clients, and the maximum number of faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct World {
    pub(crate) ops: &'static [Op],
    pub(crate) elections: u8,
    /// The nodes that may start an election.
    pub(crate) candidates: Set,
    /// Maximum number of retried requests.
    pub(crate) repeats: u8,
    /// Maximum number of disks that lose everything except promised terms.
    pub(crate) damages: u8,
    /// Maximum number of power failures.
    pub(crate) power: u8,
    /// Whether replicas acknowledge only synced batches, as with `durability = "sync"`.
    pub(crate) synced: bool,
    /// Whether complete replicas may catch up in pages, too.
    pub(crate) copies: bool,
    /// The topologies, in order.
    pub(crate) stages: &'static [Stage],
    /// The initial stage. Nodes may still know only earlier ones.
    pub(crate) first_stage: u8,
    /// Maximum number of read leases, and the nodes that may ask for one.
    pub(crate) leases: u8,
    pub(crate) holders: Set,
    /// The owners at which requests may begin.
    pub(crate) senders: Set,
    pub(crate) flaw: Flaw,
}

/// Two elections and no faults.
pub(crate) const PLAIN: World = World {
    ops: &[Op::Create, Op::Read],
    elections: 2,
    candidates: 0b11111,
    repeats: 0,
    damages: 0,
    power: 0,
    synced: false,
    copies: false,
    stages: &[THREE],
    first_stage: 0,
    leases: 0,
    holders: 0b11111,
    senders: 0,
    flaw: Flaw::None,
};

impl World {
    pub(super) fn stage(&self, stage: u8) -> &Stage {
        &self.stages[usize::from(stage)]
    }

    /// Whether any operation can still be answered.
    pub(super) fn is_open(&self, state: &State) -> bool {
        (0..self.ops.len()).any(|op| match state.history.0[op].progress {
            Progress::New => true,
            Progress::Pending => {
                state.waiting[op].leader != 0
                    || state.sent[op].sender != 0
                    || state.repeats < self.repeats
            }
            Progress::Returned => false,
        })
    }

    /// Lists the possible actions. Some of them have no effect.
    pub(super) fn possible(&self, state: &State, actions: &mut Vec<Action>) {
        for node in (0..NODES).rev() {
            self.campaigns(state, node, actions);
            if state.leaders[node].elected {
                self.leading(state, node, actions);
            }
            self.following(state, node, actions);
            self.losses(state, node, actions);
        }
        self.shortcuts(state, actions);
        if self.stages.len() > 1 {
            for node in (0..NODES).rev() {
                let is_none = |stage: &u8| !has(self.stage(*stage).owners(), node);
                let stages = (0..=state.stage).filter(is_none);
                actions.extend(stages.map(|stage| Action::Drop { node, stage }));
                actions.push(Action::Hear(node));
            }
            actions.extend([Action::Agree, Action::Advance]);
        }
    }

    /// The actions of holders and senders.
    fn shortcuts(&self, state: &State, actions: &mut Vec<Action>) {
        let nodes = |set: Set| (0..NODES).filter(move |node| has(set, *node));
        if state.lease.holder != 0 {
            actions.extend(
                nodes(!state.lease.grants)
                    .map(Action::Grant)
                    .chain([Action::Expire]),
            );
        } else if state.leases < self.leases {
            actions.extend(nodes(self.holders).map(Action::AskForLease));
        }
        for op in 0..self.ops.len() {
            if self.may_execute(state, op, Attempt::First) {
                actions.extend(nodes(self.senders).map(|node| Action::Send { node, op }));
                let is_local = self.ops[op] == Op::Read && self.may_read_locally(state);
                actions.extend(is_local.then_some(Action::ReadLocally(op)));
            }
            actions.extend((state.sent[op].until != 0).then_some(Action::PassOn(op)));
        }
    }

    fn campaigns(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        if state.elections < self.elections && has(self.candidates, node) {
            let stages = state.replicas[node].knows..=state.stage;
            let stages = stages.filter(|stage| has(self.stage(*stage).remaining(), node));
            let has_committed_batch =
                state.common(state.replicas[node].data.last, state.committed) != 0;
            let may_learn = has_committed_batch || self.flaw == Flaw::LearnersOfUnusedShards;
            let stages = stages.filter(|stage| may_learn || !self.stage(*stage).learning);
            actions.extend(stages.map(|stage| Action::Campaign { node, stage }));
        }
        let leader = &state.leaders[node];
        if leader.term != 0 && !leader.elected {
            let electors = self.stage(leader.stage).remaining() & !leader.votes;
            // A candidate votes for itself first. After that, its log cannot change any more.
            let ready = |voter: &usize| {
                has(electors, *voter) && (*voter == node || has(leader.votes, node))
            };
            actions.extend((0..NODES).filter(ready).map(|voter| Action::Vote {
                candidate: node,
                voter,
            }));
        }
    }

    fn leading(&self, state: &State, leader: usize, actions: &mut Vec<Action>) {
        let stage = self.stage(state.leaders[leader].stage);
        let owners = stage.owners() & !stage.removed;
        for node in (0..NODES).filter(|node| *node != leader && has(owners, *node)) {
            actions.push(Action::Acknowledge { leader, node });
            actions.push(Action::Confirm { leader, node });
            if self.copies || state.replicas[node].data.replica_state == ReplicaState::Incomplete {
                actions.extend([true, false].map(|is_last| Action::Page {
                    leader,
                    node,
                    is_last,
                }));
            }
        }
        for op in 0..self.ops.len() {
            let attempts = [
                Attempt::First,
                Attempt::Again,
                Attempt::Late,
                Attempt::FromOwner,
            ]
            .into_iter();
            let possible = attempts.filter(|attempt| self.may_execute(state, op, *attempt));
            actions.extend(possible.map(|attempt| Action::Execute {
                leader,
                op,
                attempt,
            }));
        }
    }

    /// Any update that a leader may have sent can still arrive. Its content follows from its last
    /// batch.
    fn following(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        for term in state
            .begun()
            .filter(|term| has(self.receivers(term >> 4), node))
        {
            let newest = state.newest(term);
            let shared = state.common(state.replicas[node].data.last, newest);
            actions.extend(state.between(shared, newest).map(|last| Action::Follow {
                node,
                term,
                last,
            }));
            actions.extend((shared == newest).then_some(Action::Follow {
                node,
                term,
                last: newest,
            }));
        }
    }

    fn losses(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let may_lose = self.may_lose(state, node);
        actions.extend((state.damages < self.damages && may_lose).then_some(Action::Damage(node)));
        if state.power_losses < self.power {
            let replica = &state.replicas[node];
            let harmless = self.synced || replica.disk == replica.data;
            actions.extend((may_lose || harmless).then_some(Action::LosePower(node)));
            actions.push(Action::Sync(node));
        }
    }

    /// Whether a replica may lose acknowledged batches now. All other owners must have complete
    /// data.
    fn may_lose(&self, state: &State, node: usize) -> bool {
        let owners = self.stage(state.stage).owners();
        let mut others = (0..NODES).filter(|other| *other != node && has(owners, *other));
        let keeps = |other: usize| state.replicas[other].data.replica_state == ReplicaState::Whole;
        has(owners, node) && (self.flaw == Flaw::MajorityLosesPower || others.all(keeps))
    }
}
