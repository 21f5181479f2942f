//! Decides where a transaction goes next, and when it has ended. Pure.
//!
//! A *round* asks the last known leader, then each owner until one knows the leader. All attempts have the same id, so
//! a leader recognises one that it has executed. An error says `maybe_applied` unless all of them were refused.

use std::time::Duration;

use super::request::TransactRequest;
use crate::failures::Failures;
use crate::retry;
use crate::router::{REFUSALS_MAX, behind, goes_elsewhere, unreachable_member};
use crate::session::Session;
use ringkeep_base::Backoff;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_commands::Outcome;
use ringkeep_ring::preference::Nodes;
use ringkeep_wire::strong::{Answer, Transacted, Transaction};

/// Rounds before a transaction fails. An election fits into this time.
const ROUNDS: u32 = 8;
/// Pauses between rounds.
const BACKOFF: Backoff = Backoff::from_ms(20, 256);
/// The most nodes to ask in one round, because each may name another leader.
const HOPS: u32 = 8;

/// The process that sends a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    Member(NodeNumber),
    Client,
    /// A client that reaches all members through the node on its machine.
    Attached,
}

/// The sender's present knowledge of the cluster.
pub(super) trait View {
    fn origin(&self) -> Origin;
    fn epoch(&self) -> Epoch;
    fn owners(&self, partition: PartitionId) -> Nodes;
    fn known_leader(&self, partition: PartitionId, owners: &Nodes) -> Option<NodeNumber>;
    /// The best of these owners to ask for the leader.
    fn nearest(&self, owners: &Nodes) -> Option<NodeNumber>;
    /// Whether a member has neither failed nor fallen silent.
    fn answers(&self, node: NodeNumber) -> bool;
    /// Whether the request's deadline has passed.
    fn is_late(&self) -> bool;
}

/// The node that gets an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// This node runs it.
    Here(NodeNumber),
    Send(NodeNumber),
    /// That owner passes it on, because this member cannot reach the leader.
    Forward(NodeNumber),
}

impl Target {
    pub(super) fn of(node: NodeNumber, origin: Origin) -> Self {
        if origin == Origin::Member(node) {
            Self::Here(node)
        } else {
            Self::Send(node)
        }
    }

    pub(super) fn node(self) -> NodeNumber {
        match self {
            Self::Here(node) | Self::Send(node) | Self::Forward(node) => node,
        }
    }
}

/// The driver's next action.
#[derive(Debug)]
pub(super) enum Step {
    /// Its answer goes to [`Routing::receive`].
    Ask(Target),
    Wait(Wait),
    Done(Result<Transacted>),
}

#[derive(Debug)]
pub(super) enum Wait {
    /// Until it is known which of these owners answer. A second silent one would use up the caller's time.
    Probes(Nodes),
    Topology(Epoch),
    Election(Duration),
    Overload(Duration),
}

#[derive(Clone, Debug)]
struct Round {
    unasked: Nodes,
    /// The supposed leader, or the way to it.
    leader: Option<Target>,
    hops_left: u32,
}

/// The progress of the search for a leader.
#[derive(Clone, Debug)]
struct Search {
    round: Option<Round>,
    rounds_left: u32,
    backoff: Backoff,
    failures: Failures,
}

impl Default for Search {
    fn default() -> Self {
        Self {
            round: None,
            rounds_left: ROUNDS,
            backoff: BACKOFF,
            failures: Failures::default(),
        }
    }
}

/// One transaction on its way to its leader.
#[derive(Clone, Debug)]
pub(super) struct Routing<'a> {
    cluster: ClusterId,
    request: &'a TransactRequest,
    session: &'a Session,
    /// The next attempt.
    pub(super) transaction: Transaction,

    search: Search,
}

impl<'a> Routing<'a> {
    pub(super) fn new(
        cluster: ClusterId,
        request: &'a TransactRequest,
        session: &'a Session,
        transaction: Transaction,
    ) -> Self {
        Self {
            cluster,
            request,
            session,
            transaction,

            search: Search::default(),
        }
    }

    /// The first step, and the one after each wait.
    pub(super) fn next(&mut self, view: &impl View) -> Step {
        let round = self.round(view);
        let has_asked = round.hops_left < HOPS;
        if round.hops_left == 0 || has_asked && view.is_late() {
            return self.end_round(view);
        }
        if let Some(leader) = round.leader {
            return Step::Ask(leader);
        }
        match view.nearest(&round.unasked) {
            Some(owner) => Step::Ask(Target::of(owner, view.origin())),
            None => self.end_round(view),
        }
    }

    /// The step after a node's answer. The error is that of the connection.
    pub(super) fn receive(
        &mut self,
        node: NodeNumber,
        answer: Result<Answer>,
        view: &impl View,
    ) -> Step {
        if let Ok(Answer::Transacted(done)) = answer {
            return self.receive_outcome(done, view);
        }
        if let Ok(Answer::Failed(error)) | Err(error) = &answer {
            self.transaction.again |= error.maybe_applied();
        }
        let round = self.round(view);
        let is_leader = round
            .leader
            .take_if(|leader| leader.node() == node)
            .is_some();
        round.unasked.retain(|owner| *owner != node);
        round.hops_left -= 1;
        match answer {
            Ok(Answer::NotLeader(leader)) => {
                let target = self.way_to(leader, node, view);
                self.round(view).leader = Some(target);
                self.next(view)
            }
            Ok(Answer::Moved(epoch)) => {
                self.search
                    .failures
                    .leaves(node, behind(node, epoch), Some(epoch));
                self.next(view)
            }
            Ok(Answer::Failed(error)) => self.receive_refusal(node, error, is_leader, view),
            Ok(_) => self
                .fail(Error::corrupt("an early answer was not asked for").maybe_applied_if(true)),
            Err(error) => self.receive_nothing(node, error, is_leader, view),
        }
    }

    /// Ends the transaction with an error. An earlier attempt may have been executed, even if the last one was not.
    pub(super) fn fail(&self, error: Error) -> Step {
        let maybe_applied =
            (error.maybe_applied() || self.transaction.again) && self.transaction.writes();
        let name = if maybe_applied {
            match &self.request.retry {
                // A cancellation lacks the key that the name of an update covers.
                Some(earlier) if self.request.canceled.is_none() => Some(earlier.clone()),
                _ => Some(retry::name(self.cluster, self.request, &self.transaction)),
            }
        } else {
            self.request.free_id(self.transaction.id, self.session);
            None
        };
        Step::Done(Err(error
            .maybe_applied_if(maybe_applied)
            .with_request(name)))
    }

    fn receive_outcome(&mut self, done: Transacted, view: &impl View) -> Step {
        let shard = self.request.shard(self.transaction.partition);
        if !self.request.stale {
            self.session.note_leader(shard, done.leader);
        }
        let is_unknown = done.outcome == Outcome::Unknown;
        if is_unknown && (self.transaction.again || self.request.retry.is_some()) {
            let text = "the key's leader does not know any more whether the request was carried out: read the key to \
                find out";
            return self.fail(Error::new(ErrorKind::Timeout, text));
        }
        self.request.free_id(self.transaction.id, self.session);
        if !is_unknown || self.request.is_forwarded || done.now == self.transaction.seen {
            return Step::Done(Ok(done));
        }
        // Nothing was executed. The leader accepts a new request if that comes with the clock of this answer.
        self.session.floors.write().insert(shard, done.now);
        self.transaction.id = self.session.begin();
        self.transaction.seen = done.now;
        self.search = Search::default();
        self.next(view)
    }

    fn receive_refusal(
        &mut self,
        node: NodeNumber,
        mut error: Error,
        is_leader: bool,
        view: &impl View,
    ) -> Step {
        if error.kind() == ErrorKind::ClockSkew && self.transaction.seen > Time(0) {
            // A wrong clock gave the time. Only the client may remove it: all its attempts must carry the same.
            if self.request.is_forwarded {
                return self.fail(error);
            }
            self.transaction.seen = Time(0);
            self.round(view).leader = Some(Target::of(node, view.origin()));
            return self.next(view);
        }
        if !goes_elsewhere(&error) {
            return self.fail(error);
        }
        if error.kind() == ErrorKind::Closed && self.awaits_takeover(view) {
            return self.receive_nothing(node, error, is_leader, view);
        }
        // A closing member does not mean that the caller's store is closed.
        if error.kind() == ErrorKind::Closed && view.origin() != Origin::Attached {
            error = unreachable_member(node, &error);
        }
        self.note_failure(node, error, is_leader, view);
        self.next(view)
    }

    fn receive_nothing(
        &mut self,
        node: NodeNumber,
        error: Error,
        is_leader: bool,
        view: &impl View,
    ) -> Step {
        let is_member = matches!(view.origin(), Origin::Member(_));
        if error.kind() == ErrorKind::Unauthorized && !is_member {
            return self.fail(error);
        }
        if self.awaits_takeover(view) {
            self.search.rounds_left = ROUNDS;
        }
        self.note_failure(node, unreachable_member(node, &error), is_leader, view);
        if error.kind() == ErrorKind::Timeout && !view.is_late() {
            return Step::Wait(Wait::Probes(self.round(view).unasked.clone()));
        }
        self.next(view)
    }

    /// Whether the transaction waits until its deadline for the next process that runs the node on this machine. The
    /// store repeats other requests there, but neither a write that may have been executed, nor a part of a request.
    fn awaits_takeover(&self, view: &impl View) -> bool {
        let is_uncertain = self.transaction.again && self.transaction.writes();
        let is_part = self.request.transactions.len() > 1;
        view.origin() == Origin::Attached && (is_uncertain || is_part)
    }

    /// Notes why an owner has not carried out the transaction. Ends the round if the others would do no better.
    fn note_failure(&mut self, node: NodeNumber, error: Error, is_leader: bool, view: &impl View) {
        let speaks_for_all = match error.kind() {
            ErrorKind::Overloaded => true,
            // A member that serves a client has already asked the other owners.
            ErrorKind::StorageFull => !matches!(view.origin(), Origin::Member(_)),
            _ => false,
        };
        self.search.failures.leaves(node, error, None);
        if is_leader && speaks_for_all || self.search.failures.refusals >= REFUSALS_MAX {
            self.round(view).hops_left = 0;
        }
    }

    /// How to reach the leader that an owner has named. A request is forwarded only once, so that it cannot go round
    /// in circles.
    fn way_to(&self, leader: NodeNumber, owner: NodeNumber, view: &impl View) -> Target {
        let is_third_member =
            matches!(view.origin(), Origin::Member(me) if me != owner && me != leader);
        if is_third_member && !self.request.is_forwarded && !view.answers(leader) {
            return Target::Forward(owner);
        }
        Target::of(leader, view.origin())
    }

    fn round(&mut self, view: &impl View) -> &mut Round {
        let partition = self.transaction.partition;
        self.search.round.get_or_insert_with(|| {
            let unasked = view.owners(partition);
            let leader = view.known_leader(partition, &unasked);
            Round {
                unasked,
                leader: leader.map(|node| Target::of(node, view.origin())),
                hops_left: HOPS,
            }
        })
    }

    fn end_round(&mut self, view: &impl View) -> Step {
        let Search {
            round,
            rounds_left,
            backoff,
            failures,
        } = &mut self.search;
        if let Some(leader) = round.take().and_then(|round| round.leader) {
            let text = format!("n{} does not lead the key yet", leader.node());
            failures.leaves(
                leader.node(),
                Error::new(ErrorKind::QuorumUnavailable, text),
                None,
            );
        }
        let newer = failures.newer.take().filter(|newer| *newer > view.epoch());
        // An overload applies nothing and passes, so it uses up no round.
        let is_overloaded = std::mem::take(&mut failures.refusals) > 0 && newer.is_none();
        if !is_overloaded {
            *rounds_left -= 1;
        }
        let is_hopeless = failures.hopeless.take() == Some(true);
        // A forwarded request gets no further round here, unless a newer topology may help: its sender retries.
        let client_repeats_it = self.request.is_forwarded && newer.is_none();
        if view.is_late() || *rounds_left == 0 || is_hopeless || client_repeats_it {
            let error = std::mem::take(failures).into_error();
            return self.fail(error);
        }
        Step::Wait(match newer {
            Some(epoch) => Wait::Topology(epoch),
            None if is_overloaded => Wait::Overload(backoff.pause()),
            None => Wait::Election(backoff.pause()),
        })
    }
}
