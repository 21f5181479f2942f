//! The state of a shard's leader: how far each follower has replicated, and which requests wait for
//! that. Pure.
//!
//! A batch is committed once a majority of the owners has stored it. A read also needs a majority
//! to confirm that this node still leads, after the read arrived. Each read therefore draws a
//! *ticket*, a rising number. An update carries the latest ticket at the time it is sent, and the
//! answer to it confirms all tickets up to that one.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::backlog;
use super::channel::Lane;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted::{self, Bug};
use ringkeep_ring::majority;
use ringkeep_ring::preference::Nodes;
use ringkeep_wire::strong::{Position, Term};

/// The leadership of one shard during one term.
#[derive(Debug)]
pub(crate) struct Leading {
    pub(crate) term: Term,
    /// The version of the leader's first batch. Once that is committed, so are all inherited
    /// batches.
    first: Time,
    /// The uptime at which the leadership began, in milliseconds.
    pub(crate) elected_ms: u64,
    /// Whether the leader's disk was full at its election, as were most others. It then stays the leader
    /// although it refuses writes, until `replace_impaired_leaders` finds a better one.
    pub(crate) full: bool,
    /// The committed version that updates tell the followers.
    pub(crate) announced: Time,
    /// Whether the shard waits for the next announcement of commits.
    pub(crate) is_unannounced: bool,
    /// A majority of each set must agree. There are two sets while the owners change (joint
    /// consensus).
    sets: SmallVec<[Nodes; 1]>,
    /// The version up to which the leader's own replica is durable.
    stored: Time,
    followers: SmallVec<[Follower; 2]>,
    /// The version up to which all batches are committed.
    committed: Time,
    /// The last ticket drawn.
    ticket: u64,
    /// The last ticket that a majority has confirmed.
    confirmed: u64,
    /// The last ticket that all followers have to confirm, not only a majority.
    probed: u64,
    /// Waiting requests, in the order in which they can be answered.
    waiting: VecDeque<Waiting>,
}

/// Another owner, as seen by the leader.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) node: NodeNumber,
    /// The last known log position of the follower.
    pub(crate) position: Position,
    /// The version up to which the follower has acknowledged batches in this term.
    stored: Time,
    /// The committed version that the follower knows.
    pub(crate) committed: Time,
    /// The last ticket that the follower has confirmed.
    ticket: u64,
    /// Whether an update to the follower is queued or in flight.
    pub(crate) busy: bool,
    /// Keys that only the follower changed, in batches that were never committed. The leader must
    /// resend them.
    pub(crate) diverged: Vec<Bytes>,
    /// While the follower receives a full copy: the first key that it still lacks.
    pub(crate) copied: Option<Bytes>,
}

#[derive(Debug)]
struct Waiting {
    version: Time,
    ticket: u64,
    since: tokio::time::Instant,
    done: oneshot::Sender<()>,
}

impl Follower {
    /// The channel for the next update of this follower.
    pub(crate) fn lane(&self) -> Lane {
        match self.copied {
            Some(_) => Lane::Copies,
            None if self.stored == Time(0) => Lane::Promises,
            None => Lane::Changes,
        }
    }

    /// Whether the follower lacks a batch, a ticket that a read waits for, or the announced commits.
    pub(crate) fn lacks(&self, position: Position, ticket: u64, announced: Time) -> bool {
        self.copied.is_some()
            || !self.diverged.is_empty()
            || self.position != position
            || self.ticket < ticket
            || self.committed < announced
    }
}

impl Leading {
    /// Starts a leadership with a batch of version `first`, after the position `before`.
    pub(crate) fn new(
        term: Term,
        first: Time,
        before: Position,
        sets: SmallVec<[Nodes; 1]>,
        elected_ms: u64,
    ) -> Self {
        let me = term.leader;
        let mut followers: SmallVec<[Follower; 2]> = SmallVec::new();
        for node in sets.iter().flatten().filter(|node| **node != me) {
            if followers.iter().all(|follower| follower.node != *node) {
                followers.push(Follower {
                    node: *node,
                    position: before,
                    stored: Time(0),
                    committed: Time(0),
                    ticket: 0,
                    busy: false,
                    diverged: Vec::new(),
                    copied: None,
                });
            }
        }
        Self {
            term,
            first,
            elected_ms,
            full: false,
            announced: Time(0),
            is_unannounced: false,
            sets,
            stored: Time(0),
            committed: Time(0),
            ticket: 0,
            confirmed: if followers.is_empty() { u64::MAX } else { 0 },
            probed: 0,
            followers,
            waiting: VecDeque::new(),
        }
    }

    pub(crate) fn followers(&mut self) -> &mut [Follower] {
        &mut self.followers
    }

    pub(crate) fn follower(&mut self, node: NodeNumber) -> Option<&mut Follower> {
        self.followers.iter_mut().find(|follower| follower.node == node)
    }

    /// The number of followers that lack batches, or do not know yet that they are committed.
    pub(crate) fn behind(&self, position: Position) -> usize {
        self.followers.iter().filter(|follower| follower.lacks(position, 0, position.version)).count()
    }

    /// The version up to which all batches are committed. Inherited batches count only with the first one
    /// of this term: until then, a majority may have them and still elect a leader without them.
    pub(crate) fn committed(&self) -> Time {
        if self.committed >= self.first { self.committed } else { Time(0) }
    }

    /// The position of the follower that is furthest behind, and the most batches to keep for it.
    pub(crate) fn backlog_needed(&self) -> Option<(Position, usize)> {
        let known = self.followers.iter().map(|follower| follower.position).min()?;
        let copies = self.followers.iter().any(|follower| follower.copied.is_some());
        Some((known, if copies { backlog::KEPT_COPYING } else { backlog::KEPT }))
    }

    /// The greatest value that a majority of each set has reached.
    fn agreed<T: Ord + Copy>(&self, own: T, of: impl Fn(&Follower) -> T) -> T {
        let reached = |set: &Nodes| {
            let value = |node: &NodeNumber| {
                self.followers.iter().find(|follower| follower.node == *node).map_or(own, &of)
            };
            let values = || set.iter().map(value);
            let is_agreed =
                |least: &T| values().filter(|value| value >= least).count() >= majority(set.len());
            values().filter(is_agreed).max()
        };
        let count = if planted::is(Bug::OneSetCommits) { 1 } else { self.sets.len() };
        self.sets.iter().take(count).filter_map(reached).min().unwrap_or(own)
    }

    /// Draws the ticket of a read that arrives now.
    pub(crate) fn draw(&mut self) {
        self.ticket += u64::from(!planted::is(Bug::OldConfirmations));
    }

    /// Draws a ticket that is sent to all followers, to find out whether one of them lacks data.
    pub(crate) fn probe(&mut self) {
        self.ticket += 1;
        self.probed = self.ticket;
    }

    /// The last ticket drawn.
    pub(crate) fn ticket(&self) -> u64 {
        self.ticket
    }

    /// The last ticket that each follower should confirm. Others are not worth a message any more.
    pub(crate) fn awaited_ticket(&self) -> u64 {
        if self.confirmed < self.ticket { self.ticket } else { self.probed }
    }

    /// Whether everything up to this version is committed and a majority has confirmed the last
    /// ticket.
    pub(crate) fn is_settled(&self, version: Time) -> bool {
        let committed = self.committed >= version || planted::is(Bug::AnswersUncommitted);
        committed && (self.confirmed >= self.ticket || planted::is(Bug::ReadsUnconfirmed))
    }

    /// Returns a receiver that completes once `is_settled` holds for this version and the current
    /// ticket. It fails if the leadership ends first.
    pub(crate) fn wait(&mut self, version: Time, since: tokio::time::Instant) -> oneshot::Receiver<()> {
        let (done, receiver) = oneshot::channel();
        self.waiting.push_back(Waiting { version, ticket: self.ticket, since, done });
        receiver
    }

    /// Records that the leader's own replica is durable up to this version.
    pub(crate) fn stored(&mut self, version: Time) {
        if version > self.stored {
            self.stored = version;
            self.release();
        }
    }

    /// Records a follower's answer: it holds everything up to `position`, and confirms `ticket`.
    pub(crate) fn followed(&mut self, node: NodeNumber, position: Position, ticket: u64) {
        let Some(follower) = self.follower(node) else { return };
        follower.stored = follower.stored.max(position.version);
        follower.ticket = follower.ticket.max(ticket);
        follower.position = position;
        self.release();
    }

    /// Whether a request has waited for longer than `longest`. The leader then cannot reach a
    /// majority, but another owner may be able to.
    pub(crate) fn is_stuck(&self, now: tokio::time::Instant, longest: Duration) -> bool {
        self.waiting.front().is_some_and(|one| now.saturating_duration_since(one.since) >= longest)
    }

    /// Completes all requests whose conditions are met. Versions and tickets rise along the queue.
    fn release(&mut self) {
        let committed = self.agreed(self.stored, |follower| follower.stored);
        let confirmed = self.agreed(u64::MAX, |follower| follower.ticket);
        (self.committed, self.confirmed) = (committed, confirmed);
        let is_committed = |version| version <= committed || planted::is(Bug::AnswersUncommitted);
        while self.waiting.front().is_some_and(|one| is_committed(one.version) && one.ticket <= confirmed) {
            if let Some(Waiting { done, .. }) = self.waiting.pop_front() {
                // Callers that have timed out no longer listen.
                let _gone = done.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leading(sets: &[&[u32]]) -> Leading {
        let sets = sets.iter().map(|set| set.iter().map(|node| NodeNumber(*node)).collect()).collect();
        let term = Term { leader: NodeNumber(1), ..Term::default() };
        Leading::new(term, Time(1), Position::default(), sets, 0)
    }

    #[tokio::test]
    async fn a_batch_is_committed_by_a_majority_of_each_set() {
        let mut alone = leading(&[&[1]]);
        assert!(!alone.is_settled(Time(1)));
        alone.stored(Time(1));
        assert!(alone.is_settled(Time(1)));
        let mut joint = leading(&[&[1, 2, 3], &[1, 3, 4]]);
        joint.stored(Time(5));
        let at = |version| Position { term: Term::default(), version: Time(version) };
        joint.followed(NodeNumber(2), at(5), 0);
        assert_eq!(joint.committed, Time(0), "the next owners have confirmed nothing");
        joint.followed(NodeNumber(4), at(3), 0);
        assert_eq!(joint.committed, Time(3));
        joint.followed(NodeNumber(3), at(4), 0);
        assert_eq!(joint.committed, Time(4));
    }

    #[tokio::test]
    async fn a_read_waits_for_a_confirmation_from_after_its_arrival() {
        let mut leading = leading(&[&[1, 2, 3]]);
        leading.stored(Time(1));
        let at = Position { term: leading.term, version: Time(1) };
        leading.followed(NodeNumber(2), at, leading.ticket());
        assert!(leading.is_settled(Time(1)));
        let earlier = leading.ticket();
        leading.draw();
        assert!(!leading.is_settled(Time(1)));
        let env = ringkeep_base::Env::system(tokio::runtime::Handle::current()).unwrap();
        let mut done = leading.wait(Time(1), env.now());
        leading.followed(NodeNumber(3), at, earlier);
        assert!(done.try_recv().is_err(), "the update started before the read, so it cannot confirm it");
        leading.followed(NodeNumber(2), at, leading.ticket());
        done.try_recv().unwrap();
    }
}
