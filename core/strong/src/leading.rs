//! The state of a shard's leader: how far each follower has replicated, and which requests wait for
//! that. Pure.
//!
//! A batch is committed once a majority of the owners has stored it. A read also needs a majority
//! to confirm that this node still leads, after the read arrived. Each read therefore takes a
//! *read index*, a rising number. The answer to a message confirms all read indexes that were taken before
//! it was sent.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::Error;
use ringkeep_base::capacity::Share;
use ringkeep_wire::strong::Records;
use smallvec::SmallVec;

use super::backlog::{self, Backlog};
use super::catch_up::PAGE_BYTES;
use super::channel::Lane;
use super::leases::Holders;
use super::message_size::bytes_of;
use crate::deltas::Bases;
use crate::settlement::Waiter;
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_commands::Lines;
use ringkeep_ring::majority;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{Position, Term};
use ringkeep_wire::strong::{Progress, Sender};

mod granting;

/// A follower that lacks this many bytes of a shard may count as behind, and one that lacks twice as many does.
const LAG_BYTES_MAX: usize = 4 << 20;
/// The most bytes that writers may get ahead of a catch-up. From half of this on, its pages are urgent.
const DEBT_BYTES_MAX: usize = 4 << 20;
/// The most batches that are carried or deferred before a follower has to acknowledge one. With more than the backlog
/// keeps, all replicas would note the changed keys for it.
const UNACKNOWLEDGED_BATCHES_MAX: usize = backlog::STORED / 4;

/// The leadership of one shard during one term.
#[derive(Debug)]
pub struct Leading {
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
    /// Whether the shard is in the list of `Deferred`.
    pub(crate) is_deferred: bool,
    /// Set while the leader hands the shard over. Requests wait meanwhile.
    pub(crate) is_paused: bool,
    /// A majority of each set must agree. There are two sets while the owners change (joint
    /// consensus).
    sets: SmallVec<Nodes, 1>,
    /// The next owners, as long as they are learners: they receive all batches, but no majority of them is needed.
    learners: Option<Nodes>,
    /// The records of the batches that are not committed. With them, an update can end after any of these batches.
    uncommitted: VecDeque<(Time, Records)>,
    /// The memory of some of these records.
    shares: Vec<(Time, Share)>,
    pub(crate) bases: Bases,
    milestones: Milestones,
    /// When a follower that commits depend on has last stored a page.
    pub(crate) advanced: Option<tokio::time::Instant>,
    /// The version up to which the leader's own replica is durable.
    stored: Time,
    followers: SmallVec<Follower, 2>,
    /// The other owners that may hold a read lease. No batch is committed without them.
    holders: Holders,
    /// The version up to which all batches are committed.
    committed: Time,
    /// The last read index taken.
    read_index: u64,
    /// The last read index that a majority has confirmed.
    confirmed: u64,
    /// The last read index that all followers have to confirm, not only a majority.
    probed: u64,
    /// Waiting requests, in the order in which they can be answered.
    waiting: VecDeque<Waiting>,
    /// The processes that wait for locks and jobs.
    pub(crate) lines: Lines,
}

/// News that decide which requests a leader may answer.
#[derive(Clone, Copy, Debug)]
pub enum Message {
    /// Its own replica is durable up to this version.
    Stored(Time),
    /// A read begins, with the owner that has sent it.
    Read(Option<Sender>),
    /// A request has come from this owner.
    Heard(Sender),
    /// A follower has answered an update: it has this position, and confirms this read index.
    Followed(NodeNumber, Position, u64),
    /// A follower has confirmed this read index.
    Confirmed(NodeNumber, u64),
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
    /// The last read index that the follower has confirmed.
    read_index: u64,
    /// Whether an update to the follower is queued or in flight.
    pub(crate) busy: bool,
    /// Whether an early answer has carried its last update, so that `position` is not acknowledged yet.
    pub(crate) is_unconfirmed: bool,
    /// Keys that only the follower changed, in batches that were never committed. The leader must
    /// resend them.
    pub(crate) diverged: Vec<Bytes>,
    pub(crate) mode: Mode,
    /// Whether a message has failed since the follower last reached a position.
    pub(crate) is_failing: bool,
    /// The bytes that were written during its catch-up, less half of those that its pages have carried.
    pub(crate) debt: usize,
    /// The offer stays until the follower has its version.
    offered: Offer,
}

/// The kind of the next update for a follower.
#[derive(Debug)]
pub(crate) enum Mode {
    /// Updates that extend its log.
    Following,
    /// A question for its progress, because it needs a catch-up.
    Asking,
    /// The page that follows this progress.
    CatchingUp(Box<Progress>),
}

/// The last two versions at which another `LAG_BYTES_MAX` had been written.
#[derive(Debug)]
struct Milestones {
    previous: Time,
    latest: Time,
    bytes_since: usize,
}

/// The leader's latest version at a request for a lease, and the uptime then.
#[derive(Debug)]
struct Offer {
    version: Time,
    uptime: Duration,
}

#[derive(Debug)]
struct Waiting {
    version: Time,
    read_index: u64,
    since: tokio::time::Instant,
    waiter: Waiter,
}

impl Follower {
    /// The channel for the next update of this follower.
    pub(crate) fn lane(&self) -> Lane {
        match self.mode {
            Mode::Following if self.stored == Time(0) => Lane::Promises,
            Mode::Following => Lane::Changes,
            _ => Lane::Pages,
        }
    }

    fn is_following(&self) -> bool {
        matches!(self.mode, Mode::Following)
    }

    fn is_catching_up(&self) -> bool {
        matches!(self.mode, Mode::CatchingUp(_))
    }

    /// Lets writers add half as much as a page has carried, so that the catch-up gains on them. A page without records
    /// has advanced, too.
    pub(crate) fn credit_page(&mut self, record_bytes: usize) {
        let credit = record_bytes.max(PAGE_BYTES) / 2;
        self.debt = self.debt.saturating_sub(credit);
    }

    /// Whether the follower has confirmed this term, and keeps up.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.is_following() && !self.is_failing && self.stored > Time(0)
    }

    /// Whether the follower may lack a batch, a read index that a read waits for, or the announced commits.
    pub(crate) fn lacks(&self, position: Position, read_index: u64, announced: Time) -> bool {
        !self.is_following()
            || self.is_unconfirmed
            || !self.diverged.is_empty()
            || self.position != position
            || self.read_index < read_index
            || self.committed < announced
    }
}

impl Leading {
    /// Starts a leadership with a batch of version `first`, after the position `before`.
    #[must_use]
    pub fn new(
        term: Term,
        first: Time,
        before: Position,
        mut sets: SmallVec<Nodes, 1>,
        elected_ms: u64,
    ) -> Self {
        let me = term.leader;
        let mut followers: SmallVec<Follower, 2> = SmallVec::new();
        for node in sets.iter().flatten().filter(|node| **node != me) {
            if followers.iter().all(|follower| follower.node != *node) {
                followers.push(Follower {
                    node: *node,
                    position: before,
                    stored: Time(0),
                    committed: Time(0),
                    read_index: 0,
                    busy: false,
                    is_unconfirmed: false,
                    diverged: Vec::new(),
                    mode: Mode::Following,
                    is_failing: false,
                    debt: 0,
                    offered: Offer {
                        version: Time(0),
                        uptime: Duration::ZERO,
                    },
                });
            }
        }
        let learners = if sets.len() > 1 && term.round < Term::JOINT_ROUND {
            sets.pop()
        } else {
            None
        };
        let is_alone = sets.iter().flatten().all(|node| *node == me);
        Self {
            term,
            first,
            elected_ms,
            full: false,
            announced: Time(0),
            is_unannounced: false,
            is_deferred: false,
            is_paused: false,
            sets,
            learners,
            uncommitted: VecDeque::new(),
            shares: Vec::new(),
            bases: Bases::default(),
            milestones: Milestones {
                previous: Time(0),
                latest: Time(0),
                bytes_since: 0,
            },
            advanced: None,
            stored: Time(0),
            committed: Time(0),
            read_index: 0,
            confirmed: if is_alone { u64::MAX } else { 0 },
            probed: 0,
            followers,
            holders: Holders::default(),
            waiting: VecDeque::new(),
            // Each leader numbers its sessions from here. The rotation puts close versions about a million apart.
            lines: Lines::new(first.0.rotate_left(20)),
        }
    }

    /// Takes a message, and ends the waiters that it settles.
    #[inline]
    pub fn step(&mut self, message: Message) {
        match message {
            Message::Stored(version) => self.stored(version),
            Message::Read(sender) => self.begin_read(sender),
            Message::Heard(sender) => self.hear(sender),
            Message::Followed(node, position, read_index) => {
                self.followed(node, position, read_index);
            }
            Message::Confirmed(node, read_index) => self.confirm(node, read_index),
        }
    }

    /// Whether this node commits without any follower. It may still have learners.
    pub(crate) fn is_majority(&self) -> bool {
        self.sets
            .iter()
            .flatten()
            .all(|node| *node == self.term.leader)
    }

    /// Whether the shard has no other owner, given the epoch in which its owners last changed.
    pub(crate) fn is_only_owner(&self, epoch: Epoch) -> bool {
        self.followers.is_empty() && self.term.epoch == epoch
    }

    pub(crate) fn followers(&mut self) -> &mut [Follower] {
        &mut self.followers
    }

    pub(crate) fn follower(&mut self, node: NodeNumber) -> Option<&mut Follower> {
        self.followers
            .iter_mut()
            .find(|follower| follower.node == node)
    }

    /// The number of followers that lack batches, or do not know yet that they are committed.
    pub(crate) fn behind(&self, position: Position) -> usize {
        self.followers
            .iter()
            .filter(|follower| follower.lacks(position, 0, position.version))
            .count()
    }

    /// The version up to which all batches are committed. Inherited batches count only with the first one
    /// of this term: until then, a majority may have them and still elect a leader without them.
    pub(crate) fn committed(&self) -> Time {
        if self.committed >= self.first {
            self.committed
        } else {
            Time(0)
        }
    }

    /// The followers that lack more than the batches that are on their way to them: those that catch up or fail,
    /// and those that lack a batch from before `due`, or several megabytes.
    pub(crate) fn behind_followers(
        &self,
        backlog: &Backlog,
        due: Time,
    ) -> impl Iterator<Item = &Follower> {
        let due = due.max(self.milestones.previous).min(self.committed);
        let is_behind = move |follower: &&Follower| {
            let next = backlog
                .later_than(follower.position.version)
                .next()
                .map(|info| info.position().version);
            !follower.is_following()
                || follower.is_failing && follower.stored < backlog.position().version
                || next.is_some_and(|next| next <= due)
        };
        self.followers.iter().filter(is_behind)
    }

    /// The version up to which all owners have the batches. `own` is the leader's last one.
    pub(crate) fn replicated(&self, own: Time) -> Time {
        self.followers
            .iter()
            .map(|follower| follower.stored)
            .min()
            .unwrap_or(own)
    }

    /// Whether to keep the oldest batch of the backlog: it is not committed, or a follower needs it next and is
    /// not too far behind.
    pub(crate) fn needs(&self, backlog: &Backlog, oldest: Position) -> bool {
        let is_next = |follower: &Follower| match &follower.mode {
            Mode::Following if !follower.is_failing => {
                follower.position == backlog.base() && backlog.len() <= backlog::KEPT
            }
            Mode::Following | Mode::Asking => false,
            Mode::CatchingUp(progress) => {
                progress
                    .sections
                    .first()
                    .is_some_and(|first| first.position == Some(backlog.base()))
                    && backlog.len() <= backlog::KEPT_CATCHING_UP
            }
        };
        self.uncommitted
            .front()
            .is_some_and(|(version, _)| *version <= oldest.version)
            || self.followers.iter().any(is_next)
    }

    /// Keeps the records of a new batch until it is committed.
    pub(crate) fn keep_uncommitted(&mut self, version: Time, records: Records) {
        if !self.followers.is_empty() {
            let bytes: usize = records.iter().map(bytes_of).sum();
            for follower in &mut self.followers {
                if follower.is_catching_up() {
                    follower.debt += bytes;
                }
            }
            self.milestones.bytes_since += bytes;
            if self.milestones.bytes_since >= LAG_BYTES_MAX {
                self.milestones = Milestones {
                    previous: self.milestones.latest,
                    latest: version,
                    bytes_since: 0,
                };
            }
            self.uncommitted.push_back((version, records));
        }
    }

    /// Keeps the memory of a batch that still needs a follower.
    pub(crate) fn hold_until_commit(&mut self, version: Time, memory: Share) {
        self.shares.push((version, memory));
    }

    /// The records of a batch that is not committed yet.
    pub(crate) fn uncommitted(&self, version: Time) -> Option<&Records> {
        let index = self
            .uncommitted
            .binary_search_by_key(&version, |(version, _)| *version)
            .ok()?;
        self.uncommitted.get(index).map(|(_, records)| records)
    }

    pub(crate) fn get(&self, node: NodeNumber) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.node == node)
    }

    /// Whether an owner keeps up. The leader always does.
    pub(crate) fn is_in_sync(&self, node: NodeNumber) -> bool {
        self.get(node).is_none_or(Follower::is_in_sync)
    }

    fn has_majority_in_sync(&self, set: &Nodes) -> bool {
        set.iter().filter(|node| self.is_in_sync(**node)).count() >= majority(set.len())
    }

    /// Whether nothing can be committed until this follower, or another one, has caught up.
    pub(crate) fn depends_on(&self, node: NodeNumber) -> bool {
        self.sets
            .iter()
            .any(|set| set.contains(&node) && !self.has_majority_in_sync(set))
    }

    /// Whether requests wait for the pages of this follower, or soon will.
    pub(crate) fn needs_pages_urgently(&self, follower: &Follower) -> bool {
        self.depends_on(follower.node) || follower.debt >= DEBT_BYTES_MAX / 2
    }

    /// Whether writes must wait for a catch-up, which would otherwise never end. A follower that fails holds nobody up.
    pub(crate) fn outruns_catch_up(&self) -> bool {
        self.followers
            .iter()
            .any(|follower| follower.is_catching_up() && follower.debt >= DEBT_BYTES_MAX)
    }

    /// Whether there are learners, and all of them that are up have caught up.
    pub(crate) fn may_promote(&self, is_up: impl Fn(NodeNumber) -> bool) -> bool {
        // A follower can be in sync while it still works through the batches of earlier terms.
        let has_caught_up = |node: &NodeNumber| {
            self.get(*node)
                .is_none_or(|follower| follower.is_in_sync() && follower.stored >= self.first)
        };
        self.learners.as_ref().is_some_and(|next| {
            let is_ready =
                |node: &NodeNumber| !self.is_learner(*node) || has_caught_up(node) || !is_up(*node);
            next.iter().filter(|node| has_caught_up(node)).count() >= majority(next.len())
                && next.iter().all(is_ready)
        })
    }

    /// Whether a learner that answers is catching up.
    pub(crate) fn is_teaching(&self) -> bool {
        self.followers.iter().any(|follower| {
            self.is_learner(follower.node) && !follower.is_following() && !follower.is_failing
        })
    }

    /// Whether no majority includes this follower yet.
    pub(crate) fn is_learner(&self, node: NodeNumber) -> bool {
        !self.sets.iter().flatten().any(|owner| *owner == node)
    }

    /// Whether no request waits, and all followers that keep up have this version.
    pub(crate) fn is_drained(&self, version: Time) -> bool {
        let has_it = |follower: &Follower| follower.stored >= version || !follower.is_in_sync();
        self.is_settled(version) && self.followers.iter().all(has_it)
    }

    /// The greatest value that a majority of each set has reached.
    fn agreed<T: Ord + Copy>(&self, own: T, of: impl Fn(&Follower) -> T) -> T {
        let reached = |set: &Nodes| {
            let value = |node: &NodeNumber| self.get(*node).map_or(own, &of);
            if let [first, second, third] = &set[..] {
                return Some(median(value(first), value(second), value(third)));
            }
            let mut values: SmallVec<T, 8> = set.iter().map(value).collect();
            values.sort_unstable();
            values.into_iter().nth_back(majority(set.len()) - 1)
        };
        planted!(OneSetCommits => return self.sets.first().and_then(reached).unwrap_or(own));
        self.sets.iter().filter_map(reached).min().unwrap_or(own)
    }

    /// Takes the read index of a read that arrives now.
    fn next_read_index(&mut self) {
        planted!(OldConfirmations => return);
        self.read_index += 1;
    }

    /// Whether the sender of a request and this leader are a majority that follows this term.
    fn is_majority_with(&self, sender: Sender) -> bool {
        planted!(SenderOfAnyTerm => let sender = Sender { term: self.term, ..sender });
        let count = |set: &Nodes| {
            set.iter()
                .filter(|node| [sender.node, self.term.leader].contains(node))
                .count()
        };
        sender.term == self.term
            && self
                .sets
                .iter()
                .all(|set| count(set) >= majority(set.len()))
    }

    /// Begins a read. It needs no read index if its sender has confirmed the leader. That holds for no other read,
    /// because the request may have been delayed.
    fn begin_read(&mut self, sender: Option<Sender>) {
        if !sender.is_some_and(|sender| self.is_majority_with(sender)) {
            self.next_read_index();
        }
    }

    /// The fewest and nearest followers that are a majority with the leader. `None` if too few keep up and have a latency.
    pub(crate) fn nearest_quorum(
        &self,
        mut latency: impl FnMut(NodeNumber) -> Option<Duration>,
    ) -> Option<Nodes> {
        let mut quorum = Nodes::new();
        for set in &self.sets {
            let counts = |node: &&NodeNumber| **node == self.term.leader || quorum.contains(node);
            for _ in set.iter().filter(counts).count()..majority(set.len()) {
                let is_candidate = |follower: &&Follower| {
                    follower.is_in_sync()
                        && set.contains(&follower.node)
                        && !quorum.contains(&follower.node)
                };
                let candidates = self.followers.iter().filter(is_candidate);
                let (_, nearest) = candidates
                    .filter_map(|follower| Some((latency(follower.node)?, follower.node)))
                    .min()?;
                quorum.push(nearest);
            }
        }
        Some(quorum)
    }

    /// Records that a follower has followed this term after a read index was taken.
    fn confirm(&mut self, node: NodeNumber, read_index: u64) {
        if let Some(follower) = self.follower(node) {
            follower.read_index = follower.read_index.max(read_index);
            self.release();
        }
    }

    /// Whether the last batch is committed as soon as the sender of its request has stored it, and that will be soon.
    pub(crate) fn commits_with(&self, sender: Sender, backlog: &Backlog) -> bool {
        // The acknowledgement of the sender's previous write may still be on its way.
        let keeps_up = |follower: &Follower| {
            follower.is_in_sync()
                && backlog
                    .back(2)
                    .is_none_or(|third| third.position().version <= follower.position.version)
        };
        self.lacks_only(sender, backlog.position().version)
            && self.get(sender.node).is_some_and(keeps_up)
    }

    /// Whether a batch is committed as soon as this sender has stored it.
    #[must_use]
    pub fn lacks_only(&self, sender: Sender, version: Time) -> bool {
        let has_other_holders = self.holders.nodes().any(|holder| holder != sender.node);
        planted!(AnswersEarlyDespiteLease => let has_other_holders = false);
        self.is_majority_with(sender) && self.has_stored(version) && !has_other_holders
    }

    /// Whether an early answer may carry a follower's update. It is not acknowledged then, so the other followers must
    /// commit the batch.
    pub(crate) fn may_carry(&self, node: NodeNumber, backlog: &Backlog) -> bool {
        let acknowledged = self.get(node).map_or(Time(0), |follower| follower.stored);
        let oldest = backlog.back(UNACKNOWLEDGED_BATCHES_MAX);
        !self.has_holders()
            && self.followers.len() > 1
            && self.followers.iter().all(Follower::is_in_sync)
            && oldest.is_none_or(|oldest| oldest.position().version <= acknowledged)
    }

    /// Whether the followers that no majority needs can get the last batch later.
    pub(crate) fn may_defer(&self, backlog: &Backlog) -> bool {
        let oldest = backlog
            .back(UNACKNOWLEDGED_BATCHES_MAX)
            .map_or(Time(0), |oldest| oldest.position().version);
        let keeps_up = |follower: &Follower| follower.is_in_sync() && follower.stored >= oldest;
        self.stored >= backlog.position().version
            && !self.has_holders()
            && self.followers.iter().all(keeps_up)
    }

    /// Takes a request as the acknowledgement of the update that the last early answer has carried to its sender.
    fn hear(&mut self, sender: Sender) {
        if sender.term == self.term
            && let Some(follower) = self.follower(sender.node)
            && follower.is_unconfirmed
            && follower.is_in_sync()
            && follower.position.version == sender.stored
        {
            follower.is_unconfirmed = false;
            follower.stored = follower.stored.max(sender.stored);
            self.release();
        }
    }

    /// Takes a read index that is sent to all followers, to find out whether one of them lacks data.
    pub(crate) fn probe(&mut self) {
        self.read_index += 1;
        self.probed = self.read_index;
    }

    /// The last read index taken.
    #[must_use]
    pub fn read_index(&self) -> u64 {
        self.read_index
    }

    /// The last read index that each follower should confirm. Others are not worth a message any more.
    pub(crate) fn awaited_read_index(&self) -> u64 {
        if self.confirmed < self.read_index {
            self.read_index
        } else {
            self.probed
        }
    }

    /// Whether everything up to this version is committed and a majority has confirmed the last
    /// read index.
    #[must_use]
    pub fn is_settled(&self, version: Time) -> bool {
        planted!(AnswersUncommitted => return self.confirmed >= self.read_index);
        planted!(ReadsUnconfirmed => return self.committed >= version);
        self.committed >= version && self.confirmed >= self.read_index
    }

    /// Ends a waiter once `is_settled` holds for this version and the current read index.
    pub(crate) fn wait(&mut self, version: Time, since: tokio::time::Instant, waiter: Waiter) {
        self.waiting.push_back(Waiting {
            version,
            read_index: self.read_index,
            since,
            waiter,
        });
    }

    /// Ends all waiters with this error.
    pub(crate) fn fail_waiters(&mut self, error: &Error) {
        for waiting in self.waiting.drain(..) {
            waiting.waiter.end(Err(error.clone()));
        }
    }

    /// Whether the leader's own replica is durable up to this version.
    pub(crate) fn has_stored(&self, version: Time) -> bool {
        self.stored >= version
    }

    /// Records that the leader's own replica is durable up to this version.
    fn stored(&mut self, version: Time) {
        if version > self.stored {
            self.stored = version;
            self.release();
        }
    }

    /// Records a follower's answer: it holds everything up to `position`, and confirms `read_index`.
    fn followed(&mut self, node: NodeNumber, position: Position, read_index: u64) {
        let Some(follower) = self.follower(node) else {
            return;
        };
        follower.stored = follower.stored.max(position.version);
        follower.read_index = follower.read_index.max(read_index);
        follower.position = position;
        follower.is_failing = false;
        self.release();
    }

    /// Whether a request has waited for longer than `longest`. The leader then cannot reach a
    /// majority, but another owner may be able to. No other would do better while a catch-up advances.
    pub(crate) fn is_stuck(&self, now: tokio::time::Instant, longest: Duration) -> bool {
        self.has_waited(now, longest) && !self.advances(now, longest)
    }

    /// Whether requests wait in vain for a follower that catches up.
    pub(crate) fn awaits_catch_up(&self, now: tokio::time::Instant, longest: Duration) -> bool {
        self.advances(now, longest) && self.has_waited(now, longest)
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn has_waited(&self, now: tokio::time::Instant, longest: Duration) -> bool {
        self.waiting
            .front()
            .is_some_and(|waiting| now.saturating_duration_since(waiting.since) >= longest)
    }

    fn advances(&self, now: tokio::time::Instant, longest: Duration) -> bool {
        self.advanced
            .is_some_and(|advanced| now.saturating_duration_since(advanced) < longest)
    }

    /// Completes all requests whose conditions are met. Versions and read indexes rise along the queue.
    fn release(&mut self) {
        let agreed = self.agreed(self.stored, |follower| follower.stored);
        // A holder that is no follower was removed from the cluster, but may still run.
        let held = self
            .holders
            .nodes()
            .map(|node| self.get(node).map_or(Time(0), |holder| holder.stored));
        let committed = held.fold(agreed, Time::min).max(self.committed);
        planted!(CommitsWithoutHolders => let committed = agreed);
        // The leader itself confirms every read index.
        if self.confirmed < self.read_index {
            self.confirmed = self.agreed(u64::MAX, |follower| follower.read_index);
        }
        let confirmed = self.confirmed;
        self.committed = committed;
        self.shares.retain(|(version, _)| *version > committed);
        if !self.bases.is_empty() {
            let in_sync = self
                .followers
                .iter()
                .filter(|follower| follower.is_in_sync());
            self.bases.release(
                in_sync
                    .map(|follower| follower.position.version)
                    .fold(committed, Time::min),
            );
        }
        while self
            .uncommitted
            .front()
            .is_some_and(|(version, _)| *version <= committed)
        {
            self.uncommitted.pop_front();
        }
        planted!(AnswersUncommitted => let committed = Time(u64::MAX));
        while self
            .waiting
            .front()
            .is_some_and(|waiting| waiting.version <= committed && waiting.read_index <= confirmed)
        {
            if let Some(Waiting { waiter, .. }) = self.waiting.pop_front() {
                waiter.end(Ok(()));
            }
        }
    }
}

fn median<T: Ord + Copy>(first: T, second: T, third: T) -> T {
    third.clamp(first.min(second), first.max(second))
}

#[cfg(test)]
mod tests;
