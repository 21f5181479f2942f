//! State reduction: merges states that differ only in details without effect, or in the order of
//! equivalent nodes.

use super::Flaw;
use super::state::{
    Changes, Data, Leader, NODES, Replica, ReplicaState, Set, State, has, number, numbered_node,
};
use super::world::{Stage, World};

impl World {
    /// Removes everything that can have no further effect.
    pub(super) fn tidy(&self, state: &mut State) {
        if state.power_losses >= self.power {
            for node in 0..NODES {
                state.replicas[node].disk = Data::default();
                if state.leaders[node].elected {
                    state.leaders[node].acknowledged[node] = state.replicas[node].data.last;
                }
            }
        }
        if matches!(
            self.flaw,
            Flaw::FollowsOldLeaders | Flaw::ForgetsPromise | Flaw::FormerOwnersVote
        ) {
            return;
        }
        let reads_alone = matches!(
            self.flaw,
            Flaw::ReadsUnconfirmed | Flaw::ConfirmsAnyTerm | Flaw::OldConfirmations
        );
        // Such a leader may still grant a lease, or get a request from an owner.
        let reads_alone = reads_alone || self.leases > 0 || self.senders != 0;
        for node in 0..NODES {
            let Leader { term, elected, .. } = state.leaders[node];
            let matters = elected && reads_alone || self.has_a_chance(state, node);
            if term != 0 && !matters {
                state.depose(node);
            }
        }
        self.forget_batches(state);
    }

    /// Removes the batches that no replica has and no leader can still send.
    fn forget_batches(&self, state: &mut State) {
        let mut kept = 1_u32;
        let mut keep = |state: &State, last: u8| {
            state.between(0, last).for_each(|batch| kept |= 1 << batch);
        };
        for Replica { data, disk, .. } in &state.replicas {
            [data.last, disk.last]
                .into_iter()
                .chain(data.partial)
                .chain(disk.partial)
                .for_each(|last| keep(state, last));
        }
        keep(state, state.announced);
        for term in state.begun() {
            let newest = state.newest(term);
            let lacks = |replica: &Replica| {
                replica.promised <= term && state.common(replica.data.last, newest) != newest
                    || replica.data.replica_state != ReplicaState::Whole
            };
            if state.replicas.iter().any(lacks) {
                keep(state, newest);
            }
        }
        for (batch, changes) in state.batches.iter_mut().enumerate() {
            if kept >> batch & 1 == 0 {
                *changes = Changes::default();
            }
        }
    }

    /// Sorts equivalent nodes.
    pub(super) fn represent(&self, state: &mut State) {
        for last in (1..NODES).rev() {
            for node in (0..last).filter(|node| self.are_alike(*node)) {
                if key(state, node) < key(state, node + 1) {
                    swap(state, node, node + 1);
                }
            }
        }
    }

    /// Whether a node and the next one have the same role in every stage.
    fn are_alike(&self, node: usize) -> bool {
        let alike = |set: Set| has(set, node) == has(set, node + 1);
        let in_stage =
            |Stage {
                 present,
                 next,
                 removed,
                 ..
             }: &Stage| alike(*present) && alike(*next) && alike(*removed);
        [self.candidates, self.holders, self.senders]
            .into_iter()
            .all(alike)
            && self.stages.iter().all(in_stage)
    }
}

/// The state of a node without its number, to compare nodes.
fn key(state: &State, node: usize) -> impl Ord {
    let leader = &state.leaders[node];
    let mut notified = 0_u32;
    for other in state.leaders.iter().filter(|leader| leader.term != 0) {
        let votes = u32::from(has(other.votes, node)) | u32::from(has(other.doubted, node)) << 1;
        let heard = votes | u32::from(number(other.acknowledged[node])) << 2;
        notified |= heard << (6 * (other.term & 15));
    }
    let confirmed = state.waiting.iter().fold(0, |all, waiting| {
        all << 1 | u8::from(has(waiting.confirmed, node))
    });
    let lease = (
        state.lease.holder == numbered_node(node),
        has(state.lease.grants, node),
    );
    let sent = state.sent.map(|sent| sent.sender == numbered_node(node));
    (
        state.replicas[node],
        leader.term,
        notified,
        confirmed,
        has(state.unused, node),
        lease,
        sent,
    )
}

fn swap(state: &mut State, one: usize, other: usize) {
    let swap_in = |set: &mut Set| {
        let differs = (*set >> one ^ *set >> other) & 1;
        *set ^= differs << one | differs << other;
    };
    let renumber = |node: &mut u8| {
        if [one, other].map(numbered_node).contains(node) {
            *node ^= numbered_node(one) ^ numbered_node(other);
        }
    };
    renumber(&mut state.lease.holder);
    swap_in(&mut state.lease.grants);
    swap_in(&mut state.lease.remembered);
    state
        .sent
        .iter_mut()
        .for_each(|sent| renumber(&mut sent.sender));
    state.replicas.swap(one, other);
    state.leaders.swap(one, other);
    swap_in(&mut state.unused);
    for leader in &mut state.leaders {
        leader.acknowledged.swap(one, other);
        swap_in(&mut leader.votes);
        swap_in(&mut leader.doubted);
    }
    for waiting in &mut state.waiting {
        swap_in(&mut waiting.confirmed);
        renumber(&mut waiting.leader);
    }
}
