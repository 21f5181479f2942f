//! Read leases: an owner answers reads from its own replica. One holder is enough, because further ones only delay
//! commits. Time is reduced to its guarantee: a lease ends at its holder before it ends at any grantor.

use super::Flaw;
use super::state::{Lease, NODES, ReplicaState, State, count, has, numbered_node};
use super::world::World;
use ringkeep_ring::majority;

impl World {
    /// An owner asks for a lease in the term that it follows.
    pub(super) fn ask_for_lease(&self, state: &mut State, node: usize) {
        let term = state.replicas[node].promised;
        let Some(stage) = self.stages.iter().find(|stage| stage.epoch == term >> 4) else {
            return;
        };
        let is_joint = stage.next != 0 && !stage.learning && self.flaw != Flaw::LeasesOfJointTerms;
        if term != 0 && has(stage.present, node) && !is_joint {
            state.leases += 1;
            state.lease = Lease {
                holder: numbered_node(node),
                term,
                ..Lease::default()
            };
            self.grant(state, node);
        }
    }

    /// An owner grants the lease. The leader also names its latest batch, and waits for the holder from now on.
    pub(super) fn grant(&self, state: &mut State, node: usize) {
        let State {
            lease,
            replicas,
            leaders,
            ..
        } = state;
        if replicas[node].promised != lease.term && self.flaw != Flaw::GrantsInLaterTerms {
            return;
        }
        if replicas[node].data.last == 0 && self.flaw != Flaw::UnusedReplicasGrant {
            // It may confirm that the shard is unused, and the next owners then take over without a commit.
            return;
        }
        if leaders[node].elected && leaders[node].term == lease.term {
            lease.batch = replicas[node].data.last;
            leaders[node].awaits_holder = self.flaw != Flaw::CommitsWithoutHolder;
        }
        lease.grants |= 1 << node;
        lease.remembered |= 1 << node;
    }

    /// The lease ends, at first for its holder and then for all others.
    pub(super) fn expire(&self, state: &mut State) {
        if self.flaw != Flaw::HolderOutlastsGrantors {
            state.lease = Lease::default();
        }
        state
            .leaders
            .iter_mut()
            .for_each(|leader| leader.awaits_holder = false);
    }

    /// A node restarts. Its own lease is gone. It has forgotten those of others, so its votes name all owners.
    pub(super) fn forget_leases(&self, state: &mut State, node: usize) {
        if state.lease.holder == numbered_node(node) {
            self.expire(state);
        } else if self.flaw == Flaw::RestartForgetsLeases {
            state.lease.remembered &= !(1 << node);
        }
    }

    /// Whether the holder may answer a read of both keys.
    pub(super) fn may_read_locally(&self, state: &State) -> bool {
        let Lease {
            holder,
            term,
            batch,
            grants,
            ..
        } = state.lease;
        let Some(replica) = usize::from(holder)
            .checked_sub(1)
            .map(|node| state.replicas[node])
        else {
            return false;
        };
        let data = replica.data;
        let flaw = self.flaw;
        let owners = self
            .stages
            .iter()
            .find(|stage| stage.epoch == term >> 4)
            .map_or(0, |one| one.present);
        let has_majority = count(grants & owners) >= majority(count(owners));
        let has_batch = state.position(data.last) >= (term, batch);
        let uncommitted = state.changed(state.common(state.announced, data.last), data.last);
        (has_majority || flaw == Flaw::LeaderAloneGrants)
            && (batch != 0 || flaw == Flaw::LeaseWithoutLeader)
            && (has_batch || flaw == Flaw::HolderLacksBatches)
            && (replica.promised == term || flaw == Flaw::LeaseOutlivesTerm)
            && (uncommitted == 0 || flaw == Flaw::HolderReadsUncommitted)
            && data.replica_state == ReplicaState::Whole
            && (data.partial.is_none() || flaw == Flaw::PartialHolderReads)
    }

    pub(super) fn read_locally(&self, state: &mut State, op: usize) {
        state.history.begin(op);
        self.finish(
            state,
            op,
            state.replicas[usize::from(state.lease.holder) - 1]
                .data
                .values,
        );
        state.has_shortcut = true;
    }

    /// Records the commits of all leaders. The holder may learn of them at once.
    pub(super) fn note_commits(&self, state: &mut State) {
        for node in 0..NODES {
            let leader = state.leaders[node];
            let last = state.replicas[node].data.last;
            let own = state
                .between(0, last)
                .take_while(|batch| state.batch(*batch).term == leader.term);
            let committed =
                own.filter(|batch| leader.elected && self.is_committed(state, node, *batch));
            if let Some(batch) = committed.max() {
                state.leaders[node].committed = batch;
                if state.position(batch) > state.position(state.announced) {
                    state.announced = batch;
                }
            }
        }
    }
}
