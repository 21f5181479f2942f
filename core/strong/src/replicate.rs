//! Replicates batches from a shard's leader to its followers.
//!
//! All shards share one queue per peer. Each message takes all updates that are queued at that
//! time, so the number of messages does not grow with the load. An update contains the current
//! records of all keys that changed since the follower's last known position. If the backlog no
//! longer reaches back to that position, the follower receives a full copy in pages, which replaces
//! its present data when complete. Copies have a queue of their own, so that no request waits for
//! them, and the node's throttle sets their pace.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashMap;
use rustc_hash::FxBuildHasher;

use super::Strong;
use super::backlog::{self, Backlog};
use super::channel::{Channel, Lane, Queued};
use super::keys;
use super::leading::{Follower, Leading};
use super::shard::{Shard, State};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted::{self, Bug};
use ringkeep_storage::Engine;
use ringkeep_storage::key::after;
use ringkeep_wire::strong::{BatchInfo, Position, Scope, ShardId, Term, Update, Updated};
use ringkeep_wire::{Request, Response};

/// Messages that may be in flight to one peer.
const MESSAGES: usize = 2;
/// The most updates in one message.
const UPDATES_MAX: usize = 4_096;
/// A message is sent once its updates exceed this size.
const MESSAGE_BYTES: usize = 256 << 10;
/// The most keys and bytes in a page of a full copy: few enough not to delay other requests.
const PAGE: (usize, usize) = (256, 128 << 10);
/// The first and the longest pause after a peer failed to answer. The pause doubles each time.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// An update in flight.
struct Sent {
    shard: Arc<Shard>,
    term: Term,
    /// The latest read ticket when the update was sent.
    ticket: u64,
    /// The committed version that the follower knows after the update.
    committed: Time,
    /// The position at which the update starts.
    since: Position,
    /// The follower's position after it has applied the update.
    position: Position,
    /// During a full copy: the first key that the follower still lacks after the update.
    copied: Option<Bytes>,
}

impl Strong {
    /// Queues an update for each follower that has none queued or in flight.
    pub(crate) fn notify(self: &Arc<Self>, shard: &Arc<Shard>, leading: &mut Leading) {
        let term = leading.term;
        for follower in leading.followers().iter_mut().filter(|follower| !follower.busy) {
            follower.busy = true;
            self.channel(follower.node, follower.lane()).push(Arc::clone(shard), term);
        }
    }

    fn channel(self: &Arc<Self>, node: NodeNumber, lane: Lane) -> Arc<Channel> {
        if let Some(channel) = self.channels.read().get(&(node, lane)) {
            return Arc::clone(channel);
        }
        let mut channels = self.channels.write();
        let channel = channels.entry((node, lane)).or_insert_with(|| {
            let channel = Arc::new(Channel::default());
            for _ in 0..MESSAGES {
                self.deps.env.spawn(Arc::clone(self).send(node, lane, Arc::clone(&channel)));
            }
            channel
        });
        Arc::clone(channel)
    }

    /// Sends updates to one peer for as long as the node runs.
    async fn send(self: Arc<Self>, node: NodeNumber, lane: Lane, channel: Arc<Channel>) {
        let mut pause = PAUSES.0;
        let most = if lane == Lane::Copies { 1 } else { UPDATES_MAX };
        loop {
            let taken = channel.take(most).await;
            let failed = self.send_message(node, lane, taken, &channel).await;
            if failed.is_empty() {
                pause = PAUSES.0;
            } else {
                self.deps.env.sleep(pause).await;
                pause = (pause * 2).min(PAUSES.1);
                failed.into_iter().for_each(|(shard, term)| channel.push(shard, term));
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
        let (sent, updates, mut failed) = self.prepare_all(shards, node, channel);
        if sent.is_empty() || !self.write_batches(&sent) {
            return failed;
        }
        if lane == Lane::Copies {
            self.deps.throttle.rest(began).await;
        }
        let changed = updates.iter().map(|update| update.term.epoch).max().unwrap_or_default();
        let topology = self.deps.source.current();
        let epoch = topology.map_or(changed, |topology| topology.required_epoch(changed));
        let request = Request::Replicate { epoch, updates };
        let deadline = self.deps.env.deadline(self.limits.peer_timeout);
        let answers = match self.deps.peers.call_either_way(node, request, deadline).await {
            Ok(Response::Replicated(answers)) => answers,
            Ok(_) => Vec::new(),
            Err(_) => {
                self.resign_if_cut_off(sent.iter().map(|one| &*one.shard));
                Vec::new()
            }
        };
        let mut sent = sent.into_iter();
        for (one, answer) in sent.by_ref().take(answers.len()).zip(answers) {
            match self.answered(node, &one, answer) {
                Some(Lane::Copies) => self.channel(node, Lane::Copies).push_first(one.shard, one.term),
                Some(lane) => self.channel(node, lane).push(one.shard, one.term),
                None => {}
            }
        }
        // Put the refused update last, so that the others are not delayed by it again.
        let refused = sent.next();
        failed.extend(sent.chain(refused).map(|one| (one.shard, one.term)));
        failed
    }

    /// Prepares the updates that fit into one message, and queues the other shards again. Also returns the
    /// shards that could not be read.
    fn prepare_all(
        self: &Arc<Self>,
        shards: Vec<Queued>,
        node: NodeNumber,
        channel: &Channel,
    ) -> (Vec<Sent>, Vec<Update>, Vec<Queued>) {
        let (mut sent, mut updates) = (Vec::with_capacity(shards.len()), Vec::with_capacity(shards.len()));
        let (mut unread, mut bytes) = (Vec::new(), 0);
        for (shard, term) in shards {
            if bytes > MESSAGE_BYTES {
                channel.push(shard, term);
                continue;
            }
            match self.prepare(&shard, term, node) {
                Ok(Some((one, update))) => {
                    let batches = update.batches.iter().map(backlog::bytes_of);
                    bytes += batches.chain(update.records.iter().map(bytes_of)).sum::<usize>();
                    sent.push(one);
                    updates.push(update);
                }
                Ok(None) => {}
                // A damaged replica stops leading. Other errors may be temporary, so try again.
                Err(_) => unread.push((shard, term)),
            }
        }
        (sent, updates, unread)
    }

    /// Writes the leader's buffered batches to its log. A follower's answer commits them, so this must happen
    /// before they are sent. If it fails, this node steps down and returns false.
    fn write_batches(&self, sent: &[Sent]) -> bool {
        let is_written = planted::is(Bug::SendsUnwritten) || self.engine().write_buffered().is_ok();
        if !is_written {
            for one in sent {
                one.shard.state.lock().leading.take_if(|leading| leading.term == one.term);
            }
        }
        is_written
    }

    /// Prepares the next update of a shard for one follower. `None` if this node no longer leads the
    /// shard, if the follower needs none any more, or if it needs a full copy, which is then queued.
    fn prepare(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        term: Term,
        node: NodeNumber,
    ) -> Result<Option<(Sent, Update)>> {
        let id = shard.id;
        let mut guard = shard.state.lock();
        let State { notes, backlog, leading, .. } = &mut *guard;
        let Some(leading) = leading.as_mut().filter(|leading| leading.term == term) else { return Ok(None) };
        let (ticket, awaited, announced) = (leading.ticket(), leading.awaited_ticket(), leading.announced);
        let Some(follower) = leading.follower(node) else { return Ok(None) };
        follower.busy = follower.lacks(backlog.position(), awaited, announced);
        if !follower.busy {
            return Ok(None);
        }
        let source = Source { id, generation: notes.generation, backlog, engine: self.engine() };
        let part = match &follower.copied {
            None => match source.changes(follower, self.limits.update_bytes_max)? {
                Some(part) => part,
                None => {
                    follower.copied = Some(Bytes::new());
                    self.channel(node, Lane::Copies).push(Arc::clone(shard), term);
                    return Ok(None);
                }
            },
            Some(from) => source.page(follower, from.clone(), self.limits.update_bytes_max)?,
        };
        let Part { since, scope, batches, records } = part;
        let position = batches.last().map_or(since, BatchInfo::position);
        let (version, latest) = (position.version, position == backlog.position());
        drop(guard);
        let (copied, committed) = match &scope {
            Scope::Copy { to, .. } => (to.clone(), Time(0)),
            Scope::Whole => (None, announced.min(version)),
        };
        let update = Update { shard: id, term, since, version, latest, committed, scope, batches, records };
        Ok(Some((
            Sent { shard: Arc::clone(shard), term, ticket, committed, since, position, copied },
            update,
        )))
    }

    /// Processes a follower's answer. Returns where to queue the next update, if the follower needs one.
    fn answered(&self, node: NodeNumber, sent: &Sent, answer: Updated) -> Option<Lane> {
        let mut guard = sent.shard.state.lock();
        let State { backlog, leading, .. } = &mut *guard;
        let current = leading.as_mut().filter(|leading| leading.term == sent.term)?;
        let follower = current.follower(node)?;
        match answer {
            Updated::Done | Updated::Doubted => {
                (follower.copied, follower.committed) = (sent.copied.clone(), sent.committed);
                if follower.copied.is_none() {
                    follower.diverged.clear();
                }
                // A replica that may have lost batches does not count towards a majority.
                if follower.copied.is_none() && answer == Updated::Done {
                    current.followed(node, sent.position, sent.ticket);
                } else {
                    follower.position = sent.position;
                }
            }
            // A former owner has deleted its replica. It stays busy, so it gets no more updates.
            Updated::Refused { .. } if !self.is_owner(node, sent.shard.id) => return None,
            Updated::Refused { .. } => {
                *leading = None;
                return None;
            }
            Updated::Diverged { keys } => follower.diverged = keys,
            Updated::Behind { ends } => {
                let common = backlog.common(&ends).filter(|common| *common != sent.since);
                match common {
                    Some(common) if follower.copied.is_none() => follower.position = common,
                    _ => follower.copied = Some(Bytes::new()),
                }
            }
        }
        let (awaited, announced) = (current.awaited_ticket(), current.announced);
        let follower = current.follower(node)?;
        follower.busy = follower.lacks(backlog.position(), awaited, announced);
        follower.busy.then(|| follower.lane())
    }
}

/// The leader's replica, from which updates are built.
struct Source<'a> {
    id: ShardId,
    generation: u64,
    backlog: &'a Backlog,
    engine: &'a dyn Engine,
}

/// An update without its shard and term.
struct Part {
    since: Position,
    scope: Scope,
    batches: Vec<BatchInfo>,
    records: Records,
}

type Records = Vec<(Bytes, Option<Bytes>)>;

impl Source<'_> {
    /// Adds the current record of a key, and its size to `bytes`.
    fn add(&self, key: &[u8], records: &mut Records, bytes: &mut usize) -> Result<()> {
        let stored = keys::record(self.id, self.generation, key);
        let record = (Bytes::copy_from_slice(key), self.engine.get(&stored)?);
        *bytes += bytes_of(&record);
        records.push(record);
        Ok(())
    }

    /// The changes since the follower's position. If they are large, only the first part of them.
    /// `None` if the follower needs a full copy.
    fn changes(&self, follower: &Follower, bytes_max: usize) -> Result<Option<Part>> {
        let Some(since) = self.backlog.since(follower.position) else { return Ok(None) };
        let mut later = since.clone();
        if let (Some(info), None, true) = (later.next(), later.next(), follower.diverged.is_empty()) {
            // The usual case.
            let (mut records, mut bytes) = (Vec::with_capacity(1), 0);
            for key in info.keys() {
                self.add(key, &mut records, &mut bytes)?;
            }
            let batches = vec![info.clone()];
            return Ok(Some(Part { since: follower.position, scope: Scope::Whole, batches, records }));
        }
        // Only looked up by key: the order of this map is never used.
        let mut last: HashMap<&[u8], usize, FxBuildHasher> = HashMap::default();
        for (number, info) in since.clone().enumerate() {
            last.extend(info.keys().map(|key| (key, number)));
        }
        let (mut batches, mut records, mut bytes) = (Vec::new(), Vec::new(), 0);
        // Records are current, not historical. So an update may only end after the last change of
        // every key that it contains.
        let (mut open, mut end) = (0, None);
        for key in &follower.diverged {
            open = open.max(last.remove(&**key).unwrap_or(0));
            self.add(key, &mut records, &mut bytes)?;
        }
        if bytes > bytes_max && records.len() > 1 {
            return Ok(None);
        }
        for (number, info) in since.enumerate() {
            for key in info.keys() {
                if let Some(last) = last.remove(key) {
                    open = open.max(last);
                    self.add(key, &mut records, &mut bytes)?;
                }
            }
            bytes += backlog::bytes_of(info);
            batches.push(info.clone());
            if open <= number {
                end = Some((batches.len(), records.len()));
            }
            if bytes > MESSAGE_BYTES && end.is_some() {
                break;
            }
            if bytes > bytes_max {
                return Ok(None);
            }
        }
        if let Some((ends, kept)) = end {
            batches.truncate(ends);
            records.truncate(kept);
        }
        Ok(Some(Part { since: follower.position, scope: Scope::Whole, batches, records }))
    }

    /// The next page of a full copy, plus the keys of earlier pages that have changed since.
    fn page(&self, follower: &Follower, from: Bytes, bytes_max: usize) -> Result<Part> {
        let since = if from.is_empty() { self.backlog.tail(MESSAGE_BYTES) } else { follower.position };
        let Some(later) = self.backlog.since(since) else {
            // The backlog no longer reaches back to the last page, so the copy starts again.
            return self.page(follower, Bytes::new(), bytes_max);
        };
        let (mut batches, mut changed, mut records, mut bytes) = (Vec::new(), BTreeSet::new(), Vec::new(), 0);
        for info in later {
            if bytes > bytes_max / 2 {
                // The changes fill this page. The next one continues at the same key.
                let scope = Scope::Copy { to: Some(from.clone()), from };
                return Ok(Part { since, scope, batches, records });
            }
            for key in info.keys().filter(|key| **key < *from) {
                if changed.insert(key) {
                    self.add(key, &mut records, &mut bytes)?;
                }
            }
            bytes += backlog::bytes_of(info);
            batches.push(info.clone());
            if bytes > bytes_max + bytes_max / 2 && !from.is_empty() {
                // The values of one batch have grown so much since that they do not fit into a message.
                return self.page(follower, Bytes::new(), bytes_max);
            }
        }
        if bytes > bytes_max / 2 && !from.is_empty() {
            let scope = Scope::Copy { to: Some(from.clone()), from };
            return Ok(Part { since, scope, batches, records });
        }
        let bounds = keys::records(self.id, self.generation);
        let first = keys::record(self.id, self.generation, &from);
        let page = self.engine.scan(&first, &bounds.to, PAGE.0, PAGE.1.min(bytes_max))?;
        let last = page.items.last().map(|(key, _)| keys::user_key(after(key)));
        records.extend(page.items.into_iter().map(|(key, record)| (keys::user_key(key), Some(record))));
        let to = last.filter(|_| page.more && !planted::is(Bug::AdoptsPartOfACopy));
        Ok(Part { since, scope: Scope::Copy { from, to }, batches, records })
    }
}

/// The approximate size of a record in a message.
fn bytes_of((key, record): &(Bytes, Option<Bytes>)) -> usize {
    backlog::RECORD_BYTES + key.len() + record.as_ref().map_or(0, Bytes::len)
}
