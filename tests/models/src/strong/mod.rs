//! Model check of strong buckets: two keys of one shard, whose leader orders all changes. Any owner
//! may start an election at any time. Messages are late, duplicated or lost, disks fail, machines
//! lose power, and the owners change. All answers must be linearizable. Planted flaws prove that
//! the check can fail. `shipped` lets the code of `ringkeep-strong` decide on votes, commits and
//! confirmations. The model has its own logs, records and disks, and no clocks.

mod history;
mod leaders;
mod leases;
mod moves;
mod reduction;
mod replicas;
mod senders;
mod shipped;
mod state;
mod tests;
mod world;

use history::Progress;
use state::{Batch, State, Term};
use stateright::{Model, Property};
use world::World;

/// A deliberate bug in the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    /// No bug.
    None,
    /// A replica applies a batch without the ones before it.
    SkipsBatches,
    /// A replica follows a leader of a lower term than it has promised.
    FollowsOldLeaders,
    /// A replica votes for a candidate that is behind it.
    AnyoneLeads,
    /// A new leader counts inherited batches without one of its own after them.
    NoFirstBatch,
    /// A leader answers reads without confirming that the others still follow it.
    ReadsUnconfirmed,
    /// Acknowledgements from before a read's arrival confirm the leader for this read.
    OldConfirmations,
    /// A replica confirms a leader although it has promised a later term.
    ConfirmsAnyTerm,
    /// A leader answers a read although the value is not committed.
    ReadsUncommitted,
    /// A replica keeps changes of a deposed leader that the new leader does not have.
    DivergedKeysStay,
    /// An update that ends before the leader's latest batch already contains later values.
    EndsEarly,
    /// Retried requests are executed again.
    ForgetsRepeats,
    /// The refusal of a retried request is not stored, so its late first attempt can still take
    /// effect.
    ForgetsRefusals,
    /// A replica counts as up to date after the first page of a catch-up.
    AdoptsPartOfACopy,
    /// A replica that is partly updated becomes the leader.
    PartialReplicasLead,
    /// A replica that is partly updated votes as if it had no batches.
    PartialReplicasForget,
    /// A new leader continues a catch-up without replacing what came from uncommitted batches.
    UncommittedPagesStay,
    /// A catch-up continues although its earlier pages were damaged.
    CopyOutlivesDamage,
    /// A candidate whose replica was damaged during the election becomes the leader.
    DamagedCandidateLeads,
    /// A replica that loses its data also loses its promised term.
    ForgetsPromise,
    /// A replica that may have lost batches counts as complete at once.
    DoubtedCounts,
    /// The first part of an update marks a replica as complete.
    PartEndsDoubt,
    /// A leader that lost its last batches continues in its old term.
    TermOutlivesRestart,
    /// With `sync`, a replica acknowledges a batch before it is on disk.
    AcknowledgesUnsynced,
    /// No bug in the protocol: a majority loses power before its disks have synced, which loses
    /// data.
    MajorityLosesPower,
    /// The next owners take over before a leader has committed with both sets.
    MovesEarly,
    /// A leader whose next owners are learners confirms that they can take over.
    LearnersTakeOver,
    /// The next owners are learners although the shard may count as unused.
    LearnersOfUnusedShards,
    /// A leader from before the move confirms that both sets commit.
    OldLeadersAgree,
    /// Owners that do not know of the move confirm that the shard was never used.
    UnawareOwnersAgree,
    /// During a move, the current owners commit alone.
    OneSetCommits,
    /// A former owner deletes its promised term with its data, and votes for a leader from before
    /// the move.
    FormerOwnersVote,
    /// A node deletes its replica based on an old topology, although it has become an owner again.
    DropsLate,
    /// After owners were removed, a majority of the remaining ones can elect a leader.
    RestElects,
    /// After any removal, a damaged replica votes. It may only after a waiver, which gives up batches.
    DamagedReplicasVote,
    /// A replica votes for a leader that was removed from the cluster, and follows it, although it
    /// knows that.
    FollowsRemoved,
    /// A replica votes for a candidate without learning which owners were removed.
    VotesUnaware,
    /// A leader commits without the holder of a lease that it has granted.
    CommitsWithoutHolder,
    /// A new leader does not learn from the votes who holds a lease.
    VotesNameNoHolders,
    /// The votes of a node that has just restarted name no holders.
    RestartForgetsLeases,
    /// An owner grants a lease although it has promised a later term.
    GrantsInLaterTerms,
    /// A replica without batches grants a lease.
    UnusedReplicasGrant,
    /// A lease needs no majority.
    LeaderAloneGrants,
    /// A lease needs no grant of the leader.
    LeaseWithoutLeader,
    /// A holder reads before it has the batches that the leader had at its grant.
    HolderLacksBatches,
    /// A holder reads although it has promised a later term.
    LeaseOutlivesTerm,
    /// A holder reads keys whose last change may not be committed.
    HolderReadsUncommitted,
    /// A holder reads between two pages of a catch-up.
    PartialHolderReads,
    /// A lease ends at its grantors first, because the holder's clock is too slow.
    HolderOutlastsGrantors,
    /// Leases are granted while the next owners may take over at any time.
    LeasesOfJointTerms,
    /// The sender of a read confirms a leader whose term it does not follow.
    SenderOfAnyTerm,
    /// The sender of a request also confirms reads that began later.
    SenderConfirmsOthers,
    /// A leader answers a write early, before its own copy is on disk.
    AnswersEarlyUnsynced,
    /// A leader answers a write early, although a third owner holds a lease.
    AnswersEarlyDespiteLease,
    /// A sender passes an early answer on without having stored the batch.
    SenderLacksBatch,
    /// A sender passes an early answer on after it has promised a later term.
    SenderIgnoresLaterTerms,
}

/// How a request reaches the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Attempt {
    First,
    /// The client retries a request whose first attempt may still be in flight.
    Again,
    /// The late first attempt arrives.
    Late,
    /// An owner has sent the request, with the term that it followed.
    FromOwner,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// A node starts an election, based on a topology that it may know.
    Campaign {
        node: usize,
        stage: u8,
    },
    Vote {
        candidate: usize,
        voter: usize,
    },
    /// A replica receives an update of a leader, up to a batch.
    Follow {
        node: usize,
        term: Term,
        last: Batch,
    },
    Acknowledge {
        leader: usize,
        node: usize,
    },
    /// A replica tells a leader that it still follows its term, whichever batches it has.
    Confirm {
        leader: usize,
        node: usize,
    },
    /// A replica receives a page of a catch-up: the first key, or both.
    Page {
        leader: usize,
        node: usize,
        is_last: bool,
    },
    Execute {
        leader: usize,
        op: usize,
        attempt: Attempt,
    },
    /// A disk loses everything except the promised term.
    Damage(usize),
    Sync(usize),
    LosePower(usize),
    /// An owner learns of the move.
    Hear(usize),
    /// The members agree that the next owners can take over.
    Agree,
    /// The next topology is decided.
    Advance,
    /// A node deletes its replica, based on a topology in which it is not an owner.
    Drop {
        node: usize,
        stage: u8,
    },
    AskForLease(usize),
    Grant(usize),
    Expire,
    /// The holder of the lease answers this operation.
    ReadLocally(usize),
    /// An operation begins at an owner.
    Send {
        node: usize,
        op: usize,
    },
    /// The sender of this operation passes on the leader's early answer.
    PassOn(usize),
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            stage: self.first_stage,
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !state.wrong && self.is_open(state) {
            self.possible(state, actions);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        match action {
            Action::Campaign { node, stage } => self.campaign(&mut state, node, stage),
            Action::Vote { candidate, voter } => self.vote(&mut state, candidate, voter),
            Action::Follow { node, term, last } => self.follow(&mut state, node, term, last),
            Action::Acknowledge { leader, node } => self.acknowledge(&mut state, leader, node),
            Action::Page {
                leader,
                node,
                is_last,
            } => self.page(&mut state, leader, node, is_last),
            Action::Execute {
                leader,
                op,
                attempt,
            } => self.execute(&mut state, leader, op, attempt),
            Action::Confirm { leader, node } => self.confirm(&mut state, leader, node),
            Action::Damage(node) => self.damage(&mut state, node),
            Action::Sync(node) => self.sync(&mut state, node),
            Action::LosePower(node) => self.lose_power(&mut state, node),
            Action::Hear(node) => self.hear(&mut state, node),
            Action::Agree => self.agree(&mut state),
            Action::Advance => self.advance(&mut state),
            Action::Drop { node, stage } => self.drop_replica(&mut state, node, stage),
            Action::AskForLease(node) => self.ask_for_lease(&mut state, node),
            Action::Grant(node) => self.grant(&mut state, node),
            Action::Expire => self.expire(&mut state),
            Action::ReadLocally(op) => self.read_locally(&mut state, op),
            Action::Send { node, op } => self.send(&mut state, node, op),
            Action::PassOn(op) => self.pass_on(&mut state, op),
        }
        if state == *last {
            return None;
        }
        if self.leases > 0 {
            self.note_commits(&mut state);
        }
        self.answer(&mut state);
        if state.committed == 0 && self.stages.iter().any(|stage| stage.learning) {
            let leader = (0..state::NODES).find(|node| self.has_committed(&state, *node));
            state.committed = leader.map_or(0, |node| state::numbered(state.leaders[node].term, 1));
        }
        self.tidy(&mut state);
        self.represent(&mut state);
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXPLAINED, |_, state: &State| !state.wrong),
            Property::sometimes("all operations return", |world: &Self, state: &State| {
                let mut calls = state.history.0.iter().take(world.ops.len());
                calls.all(|call| call.progress == Progress::Returned)
            }),
            Property::sometimes(
                "a holder or a sender answers",
                |world: &Self, state: &State| {
                    state.has_shortcut || world.leases == 0 && world.senders == 0
                },
            ),
            Property::sometimes("the last owners commit", |world: &Self, state: &State| {
                let is_last = |stage: u8| usize::from(stage) + 1 == world.stages.len();
                (0..state::NODES).any(|node| {
                    is_last(state.leaders[node].stage) && world.has_committed(state, node)
                })
            }),
        ]
    }
}

const EXPLAINED: &str = "one order of the operations explains all answers";
