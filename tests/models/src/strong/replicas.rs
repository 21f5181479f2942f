//! Actions of replicas: promise, vote, follow a leader, catch up in pages, and lose data.

use super::Flaw;
use super::shipped;
use super::state::{Batch, Data, NODES, Replica, ReplicaState, State, Term, has, numbered_node};
use super::world::World;
use ringkeep_base::ids::Epoch;

impl World {
    /// A replica receives a message of this term. It promises to follow the term, unless it has
    /// already promised a greater one. Returns whether it accepts the message.
    pub(super) fn promise(&self, state: &mut State, node: usize, term: Term) -> bool {
        let removed = self.stage(state.replicas[node].knows).removed;
        let leads = |leader: &usize| state.leaders[*leader].term == term;
        let is_removed = (0..NODES)
            .find(leads)
            .is_some_and(|leader| has(removed, leader));
        if is_removed && self.flaw != Flaw::FollowsRemoved {
            return false;
        }
        if !state.standing(node).accepts(shipped::term(term)) {
            return self.flaw == Flaw::FollowsOldLeaders;
        }
        state.replicas[node].promised = term;
        if state.leaders[node].term < term {
            state.depose(node);
        }
        true
    }

    /// A replica votes for a candidate. The vote that completes the quorum makes the candidate the
    /// leader.
    pub(super) fn vote(&self, state: &mut State, candidate: usize, voter: usize) {
        let leader = state.leaders[candidate];
        let own = state.replicas[candidate].data;
        let Replica { data, knows, .. } = state.replicas[voter];
        let removed = has(self.stage(knows).removed, candidate);
        let forgets = data.partial.is_some() && self.flaw == Flaw::PartialReplicasForget;
        let mut standing = state.standing(voter);
        if forgets || self.flaw == Flaw::AnyoneLeads {
            standing.position = shipped::position((0, 0));
        }
        // A candidate uses the latest topology that it knows.
        let outdated = candidate == voter && leader.stage < knows;
        let admits_damaged = self.flaw == Flaw::DamagedReplicasVote
            && candidate != voter
            && self.stage(leader.stage).removed != 0;
        if !standing.grants(&state.ballot(candidate), Epoch::default(), admits_damaged)
            || outdated
            || own.partial.is_some() && self.flaw != Flaw::PartialReplicasLead
            || removed && self.flaw != Flaw::FollowsRemoved
        {
            return;
        }
        self.promise(state, voter, leader.term);
        if self.flaw != Flaw::VotesUnaware && self.stage(leader.stage).removed != 0 {
            state.replicas[voter].knows = knows.max(leader.stage);
        }
        let leader = &mut state.leaders[candidate];
        leader.votes |= 1 << voter;
        leader.awaits_holder |= has(state.lease.remembered, voter)
            && state.lease.holder != numbered_node(voter)
            && self.flaw != Flaw::VotesNameNoHolders;
        leader.doubted |= u8::from(data.replica_state != ReplicaState::Whole) << voter;
        if self.elects(leader) && state.replicas[candidate].promised == leader.term {
            (leader.elected, leader.votes, leader.doubted) = (true, 0, 0);
            let own = &mut state.replicas[candidate].data;
            if own.replica_state == ReplicaState::Doubted {
                own.replica_state = ReplicaState::Whole;
            }
            let values = own.values;
            if self.flaw != Flaw::NoFirstBatch {
                self.write(state, candidate, values, 0);
            }
        }
    }

    /// A replica applies an update, which may be late. The update starts at the last batch that the
    /// replica shares with the leader, and ends at `last`, which need not be the leader's latest
    /// batch.
    pub(super) fn follow(&self, state: &mut State, node: usize, term: Term, last: Batch) {
        let Data {
            last: own,
            replica_state,
            partial,
            ..
        } = state.replicas[node].data;
        let newest = last == state.newest(term);
        let leads = state
            .leaders
            .iter()
            .any(|leader| leader.elected && leader.term == term);
        // Updates do not survive a restart of their receiver.
        let late = replica_state == ReplicaState::Doubted && !leads;
        if late || !self.promise(state, node, term) || partial.is_some() {
            return;
        }
        let since = state.common(own, last);
        let ends_doubt = replica_state == ReplicaState::Doubted && newest;
        if replica_state == ReplicaState::Incomplete || since == last && !ends_doubt {
            return;
        }
        let mut keys = state.changed(since, last);
        if self.flaw == Flaw::SkipsBatches {
            keys = state.changed(state.batch(last).before, last);
        }
        if self.flaw != Flaw::DivergedKeysStay {
            keys |= state.changed(since, own);
        }
        let source = if self.flaw == Flaw::EndsEarly {
            state.newest(term)
        } else {
            last
        };
        let values = state.batch(source).values;
        let data = &mut state.replicas[node].data;
        (data.last, data.values) = (last, data.values.with(values, keys));
        // The leader has every committed batch. A replica that has caught up with it lacks nothing.
        if newest || self.flaw == Flaw::PartEndsDoubt {
            data.replica_state = ReplicaState::Whole;
        }
    }

    /// A follower acknowledges its last batch, and confirms that it still follows the leader.
    pub(super) fn acknowledge(&self, state: &mut State, leader: usize, node: usize) {
        let Replica { data, disk, .. } = state.replicas[node];
        let stored =
            !self.waits_for_disk(state) || disk == data || self.flaw == Flaw::AcknowledgesUnsynced;
        let term = state.leaders[leader].term;
        let own = state.replicas[leader].data.last;

        if !state.standing(node).counts() || !stored || !self.promise(state, node, term) {
            return;
        }
        if state.common(own, data.last) != data.last {
            return;
        }
        if state.batch(data.last).term == term || self.flaw == Flaw::NoFirstBatch {
            state.leaders[leader].acknowledged[node] = data.last;
        }
        state.confirm_reads(leader, node);
    }

    /// A follower confirms the reads that wait at its leader. It looks at neither its log nor its disk.
    pub(super) fn confirm(&self, state: &mut State, leader: usize, node: usize) {
        let Replica {
            promised, knows, ..
        } = state.replicas[node];
        let term = if self.flaw == Flaw::ConfirmsAnyTerm {
            promised
        } else {
            state.leaders[leader].term
        };
        if state.standing(node).confirms(shipped::term(term))
            && !has(self.stage(knows).removed, leader)
        {
            state.confirm_reads(leader, node);
        }
    }

    /// A replica stores a page of a catch-up in place. Until the last one, it keeps its position.
    pub(super) fn page(&self, state: &mut State, leader: usize, node: usize, is_last: bool) {
        let term = state.leaders[leader].term;
        let last = state.replicas[leader].data.last;
        let own = state.replicas[node].data;
        if own.last == last || !self.promise(state, node, term) {
            return;
        }
        let values = state.batch(last).values;
        // The keys that a comparison of hashes finds. Otherwise only the names of changed keys are known.
        let compared = own.values.changed(values);
        let shared = state.common(own.last, last);
        let mut keys = match own.replica_state {
            ReplicaState::Incomplete => compared,
            _ => state.changed(shared, last) | state.changed(shared, own.last),
        };
        if let Some(since) = own.partial {
            let shared = state.common(since, last);
            let is_known = shared == since || self.flaw == Flaw::UncommittedPagesStay;
            keys = keys & 2
                | if is_known {
                    state.changed(shared, last)
                } else {
                    compared
                } & 1;
        }
        let values = own
            .values
            .with(values, if is_last { keys } else { keys & 1 });
        state.replicas[node].data = if is_last || self.flaw == Flaw::AdoptsPartOfACopy {
            Data {
                last,
                values,
                replica_state: ReplicaState::Whole,
                partial: None,
            }
        } else {
            Data {
                values,
                partial: Some(last),
                ..own
            }
        };
    }

    /// A disk loses a replica's data, but not its promised term.
    pub(super) fn damage(&self, state: &mut State, node: usize) {
        state.damages += 1;
        let replica = &mut state.replicas[node];
        let lost = Data {
            replica_state: ReplicaState::Incomplete,
            ..Data::default()
        };
        let data = replica.data;
        (replica.data, replica.disk) = (lost, lost);
        match self.flaw {
            Flaw::ForgetsPromise => replica.promised = 0,
            Flaw::CopyOutlivesDamage => replica.data.partial = data.partial,
            Flaw::DamagedCandidateLeads if !state.leaders[node].elected => {
                replica.data.last = data.last;
                return;
            }
            _ => {}
        }
        state.depose(node);
    }

    /// A disk syncs. With `durability = "sync"`, a leader counts its own replica only now.
    pub(super) fn sync(&self, state: &mut State, node: usize) {
        let replica = &mut state.replicas[node];
        replica.disk = replica.data;
        if state.leaders[node].elected {
            state.leaders[node].acknowledged[node] = replica.data.last;
        }
    }

    /// A node loses power, and with it all unsynced batches.
    pub(super) fn lose_power(&self, state: &mut State, node: usize) {
        state.power_losses += 1;
        self.forget_leases(state, node);
        let replica = &mut state.replicas[node];
        replica.data = replica.disk;
        let goes_on = self.flaw == Flaw::TermOutlivesRestart && state.leaders[node].elected;
        let sure = self.synced || goes_on || self.flaw == Flaw::DoubtedCounts;
        if replica.data.replica_state == ReplicaState::Whole && !sure {
            replica.data.replica_state = ReplicaState::Doubted;
        }
        replica.disk = replica.data;
        if !goes_on {
            state.depose(node);
        }
    }

    /// Whether replicas acknowledge only synced batches. This has no effect after the last power
    /// failure.
    pub(super) fn waits_for_disk(&self, state: &State) -> bool {
        self.synced && state.power_losses < self.power
    }
}
