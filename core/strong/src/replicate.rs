//! Replicates batches from a shard's leader to its followers.
//!
//! All shards share one queue per peer. Each message takes all updates that are queued at that
//! time, so the number of messages does not grow with the load. An update contains the current
//! records of all keys that changed since the follower's last known position. If the backlog no
//! longer reaches back to that position, the follower catches up in pages (`catch_up`). Pages have a
//! queue of their own, so that no request waits for them. The node's throttle sets their pace, unless
//! requests wait for them.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::backlog;
use super::channel::{Channel, IN_FLIGHT_MAX, Lane, Queued};
use super::committed::Unannounced;
use super::leading::{Leading, Mode};
use super::message_size::{MESSAGE_BYTES, bytes_of};
use super::replicas::LocalReplicas;
use super::shard::{Shard, State, has_space};
use super::source::{Part, Source};
use super::{Limits, StrongDeps};
use crate::deferred::Deferred;
use crate::leading::Follower;
use crate::leading::Message;
use crate::settlement::Settlement;
use ringkeep_base::Backoff;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_base::sync::RwLock;
use ringkeep_ring::shard::{Position, Term};
use ringkeep_wire::strong::{Update, Updated};
use ringkeep_wire::{Request, Response};

/// The most bytes of an update that an early answer carries.
pub(crate) const CARRIED_BYTES_MAX: usize = 16 << 10;
/// The most updates in one message.
const UPDATES_MAX: usize = 4_096;
/// How long a page waits for the commit of its records.
const COMMIT_WAIT: Duration = Duration::from_millis(100);
/// Pauses after a peer failed to answer.
const BACKOFF: Backoff = Backoff::from_ms(20, 1_000);
/// How long pages must succeed before the pauses are short again. A full follower refuses each page, but answers the
/// question before it.
const PAGES_PROBATION: Duration = Duration::from_secs(3);

/// The updates of one message.
struct Prepared {
    sent: Vec<Sent>,
    updates: Vec<Update>,
    /// The shards that could not be read.
    unread: Vec<Queued>,
}

/// An update in flight.
struct Sent {
    shard: Arc<Shard>,
    term: Term,
    /// The latest read index when the update was sent.
    read_index: u64,
    /// The committed version that the follower knows after the update.
    committed: Time,
    /// The position at which the update starts.
    since: Position,
    /// The follower's position after it has applied the update.
    position: Position,
    /// Whether the follower becomes partial by it.
    is_first_page: bool,
    /// The size of its records.
    record_bytes: usize,
}

/// Sends the batches of the shards that this node leads to their followers.
#[derive(Debug)]
pub(crate) struct Replicator {
    pub(crate) deps: Arc<StrongDeps>,
    limits: Limits,
    pub(crate) replicas: Arc<LocalReplicas>,
    /// The send queues for each peer that follows a shard led by this node.
    channels: RwLock<BTreeMap<(NodeNumber, Lane), Arc<Channel>>>,
    pub(crate) unannounced: Unannounced,
    pub(crate) deferred: Deferred,
}

impl Replicator {
    pub(crate) fn new(replicas: &Arc<LocalReplicas>) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            limits: replicas.limits,
            replicas: Arc::clone(replicas),
            channels: RwLock::default(),
            unannounced: Unannounced::default(),
            deferred: Deferred::default(),
        })
    }

    /// Queues an update for each follower that has none queued or in flight.
    pub(crate) fn notify(self: &Arc<Self>, shard: &Arc<Shard>, leading: &mut Leading) {
        self.notify_if(shard, leading, |_| true);
    }

    /// Like `notify`, for some of the followers.
    pub(crate) fn notify_if(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        leading: &mut Leading,
        is_due: impl Fn(&Follower) -> bool,
    ) {
        let term = leading.term;
        for follower in leading.followers() {
            if !follower.busy && is_due(follower) {
                follower.busy = true;
                self.channel(follower.node, follower.lane())
                    .push(Arc::clone(shard), term);
            }
        }
    }

    /// Sends the updates of a busy follower from this thread, which saves waking another one. Under load, they join the queue.
    pub(crate) fn send_now(self: &Arc<Self>, node: NodeNumber, shards: Vec<Queued>) {
        let channel = self.channel(node, Lane::Changes);
        let Some(permit) = channel.bypass() else {
            return channel.extend(shards);
        };
        let Prepared {
            sent,
            updates,
            unread,
        } = self.prepare_all(shards, node, &channel);
        channel.extend(unread);
        if sent.is_empty() || !self.write_batches(&sent) {
            return;
        }
        let replicator = Arc::clone(self);
        let receive = move |response| {
            drop(permit);
            channel.extend(replicator.receive(node, Lane::Changes, sent, response));
        };
        let request = self.request(updates);
        let deadline = self.deps.env.deadline(self.limits.peer_timeout);
        self.deps
            .peers
            .submit(node, request, deadline, Box::new(receive));
    }

    /// Returns the update of a busy follower, for the early answer to its request. `None` if it needs a message of
    /// its own. The follower acknowledges it with its next request, or with the next such message.
    pub(crate) fn carry(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        term: Term,
        node: NodeNumber,
    ) -> Option<Update> {
        let enqueue = || {
            self.channel(node, Lane::Changes)
                .push(Arc::clone(shard), term);
        };
        let (sent, update) = self
            .prepare(shard, term, node)
            .inspect_err(|_| enqueue())
            .ok()??;
        if !self.write_batches(std::slice::from_ref(&sent)) {
            return None;
        }
        if update_bytes(&update) > CARRIED_BYTES_MAX {
            enqueue();
            return None;
        }
        let mut state = shard.state.lock();
        let latest = state.backlog.position();
        let leading = state.leading.as_mut()?;
        if leading.term != term {
            return None;
        }
        let awaited = leading.awaited_read_index();
        let announced = leading.announced;
        let follower = leading.follower(node)?;
        follower.position = sent.position;
        follower.committed = sent.committed;
        // Other requests have skipped this follower since it became busy. Only what it lacks of those needs a message,
        // so `lacks` must not count the carried update.
        follower.is_unconfirmed = false;
        follower.busy = follower.lacks(latest, awaited, announced);
        follower.is_unconfirmed = true;
        if follower.busy {
            enqueue();
        }
        Some(update)
    }

    fn channel(self: &Arc<Self>, node: NodeNumber, lane: Lane) -> Arc<Channel> {
        if let Some(channel) = self.channels.read().get(&(node, lane)) {
            return Arc::clone(channel);
        }
        self.close_channels_of_former_members();
        let mut channels = self.channels.write();
        let channel = channels.entry((node, lane)).or_insert_with(|| {
            let channel = Arc::new(Channel::default());
            for _ in 0..IN_FLIGHT_MAX {
                self.deps
                    .env
                    .spawn(Arc::clone(self).send(node, lane, Arc::clone(&channel)));
            }
            channel
        });
        Arc::clone(channel)
    }

    fn close_channels_of_former_members(&self) {
        let Some(topology) = self.deps.source.current() else {
            return;
        };
        self.channels.write().retain(|(node, _), channel| {
            let is_former = topology.membership().is_former(*node);
            if is_former {
                channel.close();
            }
            !is_former
        });
    }

    /// Sends updates to one peer until its channel is closed.
    async fn send(self: Arc<Self>, node: NodeNumber, lane: Lane, channel: Arc<Channel>) {
        let mut backoff = BACKOFF;
        let mut probation = self.deps.env.deadline(Duration::ZERO);
        let most = if lane == Lane::Pages { 1 } else { UPDATES_MAX };
        while let Some(taken) = channel.take(most).await {
            let failed = self.send_message(node, lane, taken, &channel).await;
            if !failed.is_empty() {
                self.deps.env.sleep(backoff.pause()).await;
                probation = self.deps.env.deadline(PAGES_PROBATION);
                channel.extend(failed);
            } else if lane != Lane::Pages || probation.passed() {
                backoff = BACKOFF;
            }
        }
    }

    /// Sends the updates of some shards and processes the answers. Returns the shards to try again after a
    /// pause.
    async fn send_message(
        self: &Arc<Self>,
        node: NodeNumber,
        lane: Lane,
        shards: Vec<Queued>,
        channel: &Channel,
    ) -> Vec<Queued> {
        let began = self.deps.env.now();
        let Prepared {
            sent,
            updates,
            unread: mut failed,
        } = self.prepare_all(shards, node, channel);
        if sent.is_empty() || !self.write_batches(&sent) {
            return failed;
        }
        for (in_flight, update) in sent.iter().zip(&updates) {
            if update.page.as_ref().is_some_and(|page| !page.urgent) {
                self.deps.throttle.rest(began).await;
                self.await_commit(in_flight).await;
            }
        }
        // A power failure must not leave a partial replica with the latest position.
        if sent.iter().any(|in_flight| in_flight.is_first_page)
            && self
                .deps
                .engine()
                .synced(self.deps.engine().stats().applied)
                .await
                .is_err()
        {
            failed.extend(
                sent.into_iter()
                    .map(|in_flight| (in_flight.shard, in_flight.term)),
            );
            return failed;
        }
        let peers = &self.deps.peers;
        let record_bytes: usize = sent.iter().map(|in_flight| in_flight.record_bytes).sum();
        let is_large = record_bytes > CARRIED_BYTES_MAX;
        let usual = self.limits.peer_timeout;
        let deadline = match lane {
            // The writes of other shards wait behind these, so they get more time only on a link that has been slow.
            Lane::Changes if is_large => peers.transfer_deadline(node, usual),
            _ if is_large || lane == Lane::Pages => {
                peers.transfer_deadline(node, self.limits.page_timeout(record_bytes))
            }
            _ => self.deps.env.deadline(usual),
        };
        let request = self.request(updates);
        let response = peers.call_either_way(node, request, deadline).await;
        failed.extend(self.receive(node, lane, sent, response));
        failed
    }

    fn request(&self, updates: Vec<Update>) -> Request {
        let epochs = updates.iter().map(|update| update.term.epoch);
        let changed = epochs.max().unwrap_or_default();
        let topology = self.deps.source.current();
        let epoch = topology.map_or(changed, |topology| topology.required_epoch(changed));
        Request::Replicate { epoch, updates }
    }

    /// Processes the response to a message. Returns the shards to try again after a pause.
    fn receive(
        self: &Arc<Self>,
        node: NodeNumber,
        lane: Lane,
        sent: Vec<Sent>,
        response: Result<Response>,
    ) -> Vec<Queued> {
        let answers = match response {
            Ok(Response::Replicated(answers)) => answers,
            Ok(_) => Vec::new(),
            Err(_) => {
                self.resign_if_cut_off(sent.iter().map(|in_flight| &*in_flight.shard));
                Vec::new()
            }
        };
        let mut failed = Vec::new();
        let mut unanswered = sent.into_iter();
        for (in_flight, answer) in unanswered.by_ref().take(answers.len()).zip(answers) {
            let was_page = matches!(answer, Updated::CatchingUp(_));
            match self.answered(node, &in_flight, answer) {
                Some(Lane::Pages) if was_page => {
                    self.channel(node, Lane::Pages)
                        .push_first(in_flight.shard, in_flight.term);
                }
                Some(Lane::Retries) if lane == Lane::Retries => {
                    failed.push((in_flight.shard, in_flight.term));
                }
                Some(lane) => self
                    .channel(node, lane)
                    .push(in_flight.shard, in_flight.term),
                None => {}
            }
        }
        // Put the refused update last, so that the others are not delayed by it again.
        let refused = unanswered.next();
        for in_flight in unanswered.chain(refused) {
            let mut state = in_flight.shard.state.lock();
            if let Some(follower) = state
                .leading
                .as_mut()
                .and_then(|leading| leading.follower(node))
            {
                follower.is_failing = true;
                // The follower may have stored the page. And the backlog must not grow while it is away.
                if matches!(follower.mode, Mode::CatchingUp(_)) {
                    follower.mode = Mode::Asking;
                }
            }
            drop(state);
            failed.push((in_flight.shard, in_flight.term));
        }
        failed
    }

    /// Called after a message with updates of these shards has failed. If requests wait in vain for a majority,
    /// this node steps down in all shards in which it reaches none. Each would otherwise hold up its next
    /// request for as long.
    fn resign_if_cut_off<'a>(&self, mut shards: impl Iterator<Item = &'a Shard>) {
        let Some(topology) = self.deps.source.current() else {
            return;
        };
        let now = self.deps.env.now();
        let longest = self.limits.peer_timeout;
        let is_stuck = |shard: &Shard| {
            shard
                .state
                .lock()
                .leading
                .as_ref()
                .is_some_and(|leading| leading.is_stuck(now, longest))
        };
        if shards
            .any(|shard| is_stuck(shard) && !self.replicas.reaches_majority(shard.id, &topology))
        {
            for shard in self
                .replicas
                .loaded(|state| state.leading.is_some())
                .iter()
                .filter(|shard| !self.replicas.reaches_majority(shard.id, &topology))
            {
                shard.state.lock().leading = None;
            }
        }
    }

    /// Waits a moment for the commit of what a page has read. If a later leader lacked one of these batches, it
    /// would have to compare all keys of the earlier pages.
    async fn await_commit(&self, sent: &Sent) {
        let version = sent.position.version;
        let settlement = Settlement::default();
        if let Some(leading) = &mut sent.shard.state.lock().leading
            && !leading.is_settled(version)
        {
            leading.wait(version, self.deps.env.now(), settlement.waiter());
        }
        let _committed = self
            .deps
            .env
            .deadline(COMMIT_WAIT)
            .limit(settlement.ended())
            .await;
    }

    /// Prepares the updates that fit into one message, and queues the other shards again.
    fn prepare_all(
        self: &Arc<Self>,
        shards: Vec<Queued>,
        node: NodeNumber,
        channel: &Channel,
    ) -> Prepared {
        let mut sent = Vec::with_capacity(shards.len());
        let mut updates = Vec::with_capacity(shards.len());
        let mut unread = Vec::new();
        let mut bytes = 0;
        for (shard, term) in shards {
            if bytes > MESSAGE_BYTES {
                channel.push(shard, term);
                continue;
            }
            match self.prepare(&shard, term, node) {
                Ok(Some((in_flight, update))) => {
                    bytes += update_bytes(&update);
                    sent.push(in_flight);
                    updates.push(update);
                }
                Ok(None) => {}
                // A damaged replica stops leading. Other errors may be temporary, so try again.
                Err(_) => unread.push((shard, term)),
            }
        }
        Prepared {
            sent,
            updates,
            unread,
        }
    }

    /// Writes the leader's buffered batches to its log. A follower's answer commits them, so this must happen
    /// before they are sent. If it fails, this node steps down and returns false.
    fn write_batches(&self, sent: &[Sent]) -> bool {
        planted!(SendsUnwritten => return true);
        let is_written = self.deps.engine().write_buffered().is_ok();
        if !is_written {
            for in_flight in sent {
                in_flight
                    .shard
                    .state
                    .lock()
                    .leading
                    .take_if(|leading| leading.term == in_flight.term);
            }
        }
        is_written
    }

    /// Prepares the next update of a shard for one follower. `None` if this node no longer leads the
    /// shard, if the follower needs none any more, or if it needs a catch-up, which is then queued.
    fn prepare(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        term: Term,
        node: NodeNumber,
    ) -> Result<Option<(Sent, Update)>> {
        let mut guard = shard.state.lock();
        let state = &mut *guard;
        let latest = state.backlog.position();
        let Some(leading) = state
            .leading
            .as_mut()
            .filter(|leading| leading.term == term)
        else {
            return Ok(None);
        };
        let read_index = leading.read_index();
        let awaited = leading.awaited_read_index();
        let announced = leading.announced;
        let uses_reserve =
            leading.full && leading.depends_on(node) && !has_space(self.deps.engine());
        state.replicated = state.replicated.max(leading.replicated(latest.version));
        let Some(follower) = leading.follower(node) else {
            return Ok(None);
        };
        follower.busy = follower.lacks(latest, awaited, announced);
        if !follower.busy {
            return Ok(None);
        }
        // Each stored page but the last leaves the follower with at least two sections.
        let has_one_section =
            matches!(&follower.mode, Mode::CatchingUp(progress) if progress.sections.len() == 1);
        let has_bases = follower.is_in_sync() && follower.diverged.is_empty();
        let source = Source {
            id: shard.id,
            state,
            engine: self.deps.engine(),
            bytes_max: self.limits.update_bytes_max,
        };
        let Some(Part {
            since,
            position,
            page,
            batches,
            mut records,
        }) = source.next(node)?
        else {
            if let Some(follower) = state
                .leading
                .as_mut()
                .and_then(|leading| leading.follower(node))
            {
                follower.mode = Mode::Asking;
            }
            self.channel(node, Lane::Pages)
                .push(Arc::clone(shard), term);
            return Ok(None);
        };
        if has_bases && let Some(leading) = &state.leading {
            leading.bases.encode(since.version, &mut records);
        }
        let version = position.version;
        let latest = position == latest;
        let replicated = state.replicated;
        let record_bytes: usize = records.iter().map(bytes_of).sum();
        let room = self
            .limits
            .results_bytes_max
            .saturating_sub(2 * MESSAGE_BYTES + record_bytes);
        let large_outcomes = state.outcomes.large(
            batches
                .iter()
                .chain(page.iter().flat_map(|page| &page.outcomes)),
            room,
        );
        drop(guard);
        let is_first_page = has_one_section && page.as_ref().is_some_and(|page| page.to.is_some());
        let committed = if page.is_some() {
            Time(0)
        } else {
            announced.min(version)
        };
        let update = Update {
            shard: shard.id,
            term,
            since,
            version,
            latest,
            uses_reserve,
            committed,
            replicated,
            page,
            batches,
            records,
            large_outcomes,
        };
        Ok(Some((
            Sent {
                shard: Arc::clone(shard),
                term,
                read_index,
                committed,
                since,
                position,
                is_first_page,
                record_bytes,
            },
            update,
        )))
    }

    /// Processes a follower's answer. Returns where to queue the next update, if the follower needs one.
    fn answered(self: &Arc<Self>, node: NodeNumber, sent: &Sent, answer: Updated) -> Option<Lane> {
        let mut guard = sent.shard.state.lock();
        let common = if let Updated::Behind { ends } = &answer {
            guard.common(ends)
        } else {
            None
        };
        let State {
            backlog, leading, ..
        } = &mut *guard;
        let current = leading
            .as_mut()
            .filter(|leading| leading.term == sent.term)?;
        let is_learner = current.is_learner(node);
        let follower = current.follower(node)?;
        match answer {
            Updated::Done | Updated::Doubted => {
                let mode = std::mem::replace(&mut follower.mode, Mode::Following);
                follower.position = sent.position;
                follower.committed = sent.committed;
                follower.is_unconfirmed = false;
                follower.diverged.clear();
                follower.debt = 0;
                // A replica that may have lost batches does not count towards a majority.
                if answer == Updated::Done {
                    current.step(Message::Followed(node, sent.position, sent.read_index));
                }
                if current.has_holders() {
                    current.expire_leases(self.deps.env.uptime());
                    // A holder cannot read the changed keys until it knows of their commit.
                    if current.announced < current.committed() {
                        current.announced = current.committed();
                        self.notify(&sent.shard, current);
                    }
                }
                if !matches!(mode, Mode::Following) {
                    // The other followers can stop noting changed keys.
                    current.probe();
                    self.notify(&sent.shard, current);
                }
            }
            // A former owner has deleted its replica. It stays busy, so it gets no more updates.
            Updated::Refused { .. } if !self.replicas.is_owner(node, sent.shard.id) => return None,
            Updated::Refused { .. } => {
                *leading = None;
                return None;
            }
            // These come on top: the follower only names those that the last update lacked.
            Updated::Diverged { keys } => follower.diverged.extend(keys),
            Updated::Behind { ends } => {
                // An empty log continues at the first position, which the backlog of a new shard still has.
                // But a learner gets pages: a large shard must not delay the updates of the others.
                let common = match common {
                    None if ends.is_empty() && !is_learner => Some(Position::default()),
                    common => common,
                };
                // The follower has just refused an update from `sent.since`, so it needs a catch-up instead of that
                // again.
                let common = common.filter(|common| *common != sent.since);
                follower.mode = if common.is_some() {
                    Mode::Following
                } else {
                    Mode::Asking
                };
                follower.position = common.unwrap_or_default();
            }
            Updated::Full => {
                follower.is_failing = true;
                // The next leader is one of the full owners, if they are the majority.
                if current.is_stuck(self.deps.env.now(), self.limits.peer_timeout) {
                    *leading = None;
                    return None;
                }
                return Some(Lane::Retries);
            }
            Updated::CatchingUp(progress) => {
                follower.mode = Mode::CatchingUp(progress);
                follower.credit_page(sent.record_bytes);
                if current.depends_on(node) {
                    current.advanced = Some(self.deps.env.now());
                }
            }
        }
        let awaited = current.awaited_read_index();
        let announced = current.announced;
        let follower = current.follower(node)?;
        follower.busy = follower.lacks(backlog.position(), awaited, announced);
        follower.busy.then(|| follower.lane())
    }
}

/// The approximate size of an update in a message.
fn update_bytes(update: &Update) -> usize {
    let batches: usize = update.batches.iter().map(backlog::bytes_of).sum();
    let records: usize = update.records.iter().map(bytes_of).sum();
    let outcomes = update.large_outcomes.iter();
    let outcomes: usize = outcomes.map(|(_, outcome)| outcome.len()).sum();
    batches + records + outcomes
}
