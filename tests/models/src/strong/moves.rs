//! Actions that change the owners of the shard.

use super::Flaw;
use super::state::NODES;
use super::state::{Replica, ReplicaState, Set, State, count, has};
use super::world::World;

impl World {
    /// The members agree that the next owners can take over: a leader has committed a batch with
    /// both sets of owners, or a majority knows of the move and never had a batch.
    pub(super) fn agree(&self, state: &mut State) {
        let stage = self.stage(state.stage);
        let agrees = |node: usize| {
            let leader = &state.leaders[node];
            let learns = self.stage(leader.stage).learning && self.flaw == Flaw::LearnersTakeOver;
            let present =
                leader.term >> 4 == stage.epoch || learns || self.flaw == Flaw::OldLeadersAgree;
            present && self.has_committed(state, node)
        };
        let unused = count(state.unused) >= stage.votes_needed(self.flaw);
        if stage.next != 0 && (unused || (0..NODES).any(agrees)) {
            (state.agreed, state.unused) = (true, 0);
        }
    }

    /// An owner without batches learns of the move. It then refuses leaders from before the move.
    pub(super) fn hear(&self, state: &mut State, node: usize) {
        let stage = self.stage(state.stage);
        let Replica { data, promised, .. } = state.replicas[node];
        let asked = has(stage.present, node) && stage.next != 0 && !state.agreed;
        if asked && data.last == 0 && data.replica_state == ReplicaState::Whole {
            state.unused |= 1 << node;
            if self.flaw != Flaw::UnawareOwnersAgree {
                let first = self
                    .stages
                    .iter()
                    .find(|stage| stage.learning)
                    .unwrap_or(stage);
                self.promise(state, node, promised.max(first.epoch << 4));
            }
        }
    }

    /// The next topology is decided. If the owners change, they must have agreed before.
    pub(super) fn advance(&self, state: &mut State) {
        let now = self.stage(state.stage);
        let Some(then) = self.stages.get(usize::from(state.stage) + 1) else {
            return;
        };
        if then.present == now.present || state.agreed || self.flaw == Flaw::MovesEarly {
            (state.stage, state.agreed, state.unused) = (state.stage + 1, false, 0);
        }
    }

    /// A node deletes its replica, because it was not an owner in stage `stage`.
    pub(super) fn drop_replica(&self, state: &mut State, node: usize, stage: u8) {
        let Replica { promised, data, .. } = state.replicas[node];
        if promised == 0 && data.last == 0 {
            return;
        }
        if promised >> 4 <= self.stage(stage).epoch || self.flaw == Flaw::DropsLate {
            // The node knows the current stage, and refuses leaders of earlier ones.
            let known = self.stage(state.stage).epoch << 4;
            let promised = if self.flaw == Flaw::FormerOwnersVote {
                0
            } else {
                known
            };
            state.replicas[node] = Replica {
                promised,
                ..Replica::default()
            };
            state.depose(node);
        }
    }

    /// The nodes that a leader of this epoch sends its batches to.
    pub(super) fn receivers(&self, epoch: u8) -> Set {
        let stages = self.stages.iter().filter(|stage| stage.epoch == epoch);
        stages.fold(0, |all, stage| all | stage.owners())
    }
}
