//! Serves requests at the leader of a shard. The leader applies a transaction to its own replica,
//! then waits until a majority of the owners has stored it. A read waits until a majority has
//! confirmed the leader, so that it never returns an outdated value.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::backlog::RECORD_BYTES;
use super::execute::{Changes, Draft, Effect, Rules, execute};
use super::leading::Leading;
use super::outcomes::RequestState;
use super::record::{ExpiryPolicy, Record};
use super::shard::{Shard, State};
use super::{Limits, Strong};
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hlc::{LeaseNeeded, Reading};
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_base::settings::Durability;
use ringkeep_peers::{current, gone};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_storage::engine::Lsn;
use ringkeep_wire::strong::{BatchInfo, Outcome, Position, RequestId, ShardId, Step};

/// The largest outcome that replicas keep in order to answer a retry.
const OUTCOME_BYTES_MAX: usize = 1_024;

/// A request of a client.
#[derive(Clone, Copy, Debug)]
pub struct Transaction<'a> {
    /// The shard that contains all keys of the transaction.
    pub shard: ShardId,
    /// Identifies retries of the same request.
    pub id: RequestId,
    /// Whether an earlier attempt may have been executed.
    pub again: bool,
    /// The greatest version that the client had seen when it first sent the request.
    pub seen: Time,
    /// The steps.
    pub steps: &'a [Step],
    /// When the client gives up.
    pub deadline: Deadline,
}

impl Transaction<'_> {
    /// Whether this request cancels an earlier attempt.
    fn cancels(&self) -> bool {
        self.steps == [Step::Cancel]
    }
}

/// The answer to a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The outcome, and the time on the leader's clock.
    Outcome(Outcome, Time),
    /// Another owner leads the shard, or should lead it.
    Leader(NodeNumber),
}

/// The time on all clocks. A request reads them once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    instant: Instant,
    reading: Reading,
}

/// The state of a transaction after the leader has executed it on its own replica.
enum Started {
    /// The outcome can be returned immediately.
    Done(Result<Outcome>, Time),
    /// The outcome must wait for other owners, and for the local disk if `written` is set.
    Waiting {
        outcome: Result<Outcome>,
        now: Time,
        settled: oneshot::Receiver<()>,
        written: Option<(Lsn, Position)>,
    },
    /// The clock's lease must first be extended to this time.
    Lease(Time),
    /// This node is not the leader.
    Follows,
}

impl Strong {
    /// Executes a transaction if this node leads the shard or can be elected. Otherwise returns the
    /// leader.
    ///
    /// # Errors
    /// `QuorumUnavailable` if no majority of the owners answers, `Timeout`, `InvalidArgument`, and
    /// errors from the storage engine. The error says whether the transaction may have been
    /// executed.
    pub async fn transact(self: &Arc<Self>, request: &Transaction<'_>) -> Result<Answer> {
        let writes = request.steps.iter().any(Step::writes);
        loop {
            let topology = current(self.deps.source.as_ref())?;
            let bucket =
                topology.buckets.get(&request.shard.bucket).ok_or_else(|| gone(request.shard.bucket))?;
            let shard = self.shard(request.shard)?;
            let started = self.start(&shard, request, &topology, bucket)?;
            match started {
                Started::Done(outcome, now) => return Ok(Answer::Outcome(outcome?, now)),
                Started::Waiting { outcome, now, settled, written } => {
                    let maybe = |error: Error| error.maybe_applied_if(writes);
                    match written {
                        None => self.settle(&shard, settled, request).await,
                        Some(batch) => Box::pin(self.store_and_settle(&shard, batch, settled, request)).await,
                    }
                    .map_err(maybe)?;
                    return Ok(Answer::Outcome(outcome?, now));
                }
                // Rare waits are boxed. They would make the future of each request too large for the
                // allocator's fast path.
                Started::Lease(needed) => {
                    Box::pin(request.deadline.limit(self.deps.lease.extend(needed))).await??;
                }
                Started::Follows => {
                    if let Some(leader) = Box::pin(self.lead(&shard, request.deadline)).await? {
                        return Ok(Answer::Leader(leader));
                    }
                }
            }
        }
    }

    /// Executes a transaction on the leader's replica.
    fn start(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        request: &Transaction<'_>,
        topology: &Topology,
        bucket: &BucketSettings,
    ) -> Result<Started> {
        let mut guard = shard.state.lock();
        let state = &mut *guard;
        let now = self.now();
        self.check_clock(request, state, now)?;
        // After a change of the owners, the present leader serves requests until the next one is elected.
        // Only an empty transaction, with which `maintain_leaders` starts the election, needs the next one.
        let epoch = topology.changed_for(shard.id.partition, bucket);
        let leads = |leading: &&Leading| {
            !leading.is_paused && (!request.steps.is_empty() || self.stays(leading, epoch))
        };
        let Some(leading) = state.leading.as_ref().filter(leads) else { return Ok(Started::Follows) };
        if leading.awaits_catch_up(now.instant, self.limits.peer_timeout) {
            let text =
                "most owners of the key are down or catching up: it works again once one has caught up";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let (expiry_policy, writes) =
            (self.expiry_policy(leading, now), request.steps.iter().any(Step::writes));
        if let (Some(leading), []) = (&mut state.leading, request.steps) {
            leading.probe();
        }
        if let [Step::Snapshot { cursor }] = request.steps {
            let page = self.read_snapshot(shard.id, state, *cursor)?;
            return Ok(self.wait_to_read(shard, state, Ok(page), now));
        }
        // Requests without an id are never retried.
        let identified = writes && request.id != RequestId::default();
        if identified && let Some(known) = Self::recognise(state, request)? {
            return Ok(self.wait(shard, state, Ok(known), None, now));
        }
        let effect = execute(request.steps, expiry_policy, self.rules(bucket), &mut |key| {
            state.read(shard.id, key, self.engine())
        });
        let effect = match effect.and_then(|effect| self.check_size(effect)) {
            // The error depends on what was read, so it needs the same confirmation as a read.
            Err(error) if error.kind() == ErrorKind::InvalidArgument => {
                return Ok(self.wait_to_read(shard, state, Err(error), now));
            }
            effect => effect?,
        };
        let (mut outcome, changes) = match effect {
            Effect::Done { results, changes } => (Outcome::Done { version: None, results }, changes),
            Effect::Refused { step, found, changes } => (Outcome::Refused { step, found }, changes),
        };
        let is_retried_write = writes && request.again;
        planted!(ForgetsRefusals => let is_retried_write = false);
        if changes.0.is_empty() && !is_retried_write {
            return Ok(self.wait_to_read(shard, state, Ok(outcome), now));
        }
        let floor = state.backlog.position().version.max(request.seen);
        let version = match self.next_version(floor) {
            Ok(version) => version,
            Err(needed) => return Ok(Started::Lease(needed.0)),
        };
        date(&mut outcome, version, changes.0.is_empty() && !request.cancels());
        let kept = identified.then(|| kept(request, &outcome));
        let kept = kept.as_deref().map(|outcome| (request.id, outcome));
        let written = self.write(shard.id, state, version, changes, kept)?;
        Ok(self.wait(shard, state, Ok(outcome), Some(written), now))
    }

    fn rules(&self, bucket: &BucketSettings) -> Rules {
        let Limits { value_bytes_max, results_bytes_max, .. } = self.limits;
        Rules { ttl_ms: bucket.ttl_ms, value_bytes_max, results_bytes_max }
    }

    /// Refuses a client whose clock is far ahead. It may have seen a version that an earlier leader issued with a
    /// wrong clock, which is allowed.
    fn check_clock(&self, request: &Transaction<'_>, state: &State, now: Now) -> Result<()> {
        let ahead_ms = request.seen.unix_ms().saturating_sub(self.deps.hlc.read(now.reading).unix_ms());
        if ahead_ms > self.limits.clock_skew_max_ms && request.seen > state.backlog.position().version {
            let text = format!("the client's clock is {ahead_ms} ms ahead of this node's");
            return Err(Error::new(ErrorKind::ClockSkew, text));
        }
        Ok(())
    }

    /// A version after `floor`. The node's clock does not adopt `floor`, which may come from a wrong clock.
    pub(crate) fn next_version(&self, floor: Time) -> std::result::Result<Time, LeaseNeeded> {
        let minted = self.deps.hlc.mint(self.deps.env.reading(), Time(0))?;
        Ok(minted.max(floor.next()))
    }

    /// Refuses changes that would not fit into a message to the other owners. A single value always does.
    fn check_size(&self, effect: Effect) -> Result<Effect> {
        let (Effect::Done { changes, .. } | Effect::Refused { changes, .. }) = &effect;
        let size = |(key, draft): &(Bytes, Option<Draft>)| {
            RECORD_BYTES + key.len() + draft.as_ref().map_or(0, |draft| draft.value.len())
        };
        let (bytes, most) = (changes.0.iter().map(size).sum::<usize>(), self.limits.update_bytes_max);
        if changes.0.len() > 1 && bytes > most {
            let text = format!("the transaction writes {bytes} bytes; the limit is {most}");
            return Err(Error::invalid(text));
        }
        Ok(effect)
    }

    /// Like `wait`, for an outcome that only depends on what was read.
    fn wait_to_read(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        state: &mut State,
        outcome: Result<Outcome>,
        now: Now,
    ) -> Started {
        if let Some(leading) = &mut state.leading {
            leading.next_read_index();
        }
        self.wait(shard, state, outcome, None, now)
    }

    /// The outcome of an earlier attempt of this request, if there was one.
    fn recognise(state: &State, request: &Transaction<'_>) -> Result<Option<Outcome>> {
        match state.outcomes.recognise(request.id, request.seen, request.again) {
            RequestState::New => Ok(None),
            RequestState::Answered(_, outcome) if request.cancels() => {
                let executed =
                    outcome.is_empty() || matches!(Outcome::decode(outcome)?, Outcome::Done { .. });
                Ok(executed.then(|| Outcome::Done { version: None, results: vec![None] }))
            }
            RequestState::Answered(version, outcome) if outcome.is_empty() => {
                Ok(Some(Outcome::Forgotten { version }))
            }
            RequestState::Answered(_, outcome) => Outcome::decode(outcome).map(Some),
            RequestState::Unknown => Ok(Some(Outcome::Unknown)),
            RequestState::Foreign => {
                Err(Error::invalid("the request belongs to another token: repeat it with that token"))
            }
            RequestState::Over => {
                Err(Error::invalid("the client has already received the answer to this request"))
            }
        }
    }

    /// Stores a batch in the leader's replica. The caller notifies the followers.
    pub(crate) fn write(
        &self,
        id: ShardId,
        state: &mut State,
        version: Time,
        changes: Changes,
        request: Option<(RequestId, &[u8])>,
    ) -> Result<(Lsn, Position)> {
        let position = Position { term: state.hard_state.current_term, version };
        let info = BatchInfo::new(position, changes.0.iter().map(|(key, _)| key), request);
        let locks =
            changes.0.iter().map(|(key, draft)| (key, draft.as_ref().and_then(|one| one.expiry?.countdown)));
        let locks = locks.filter(|(key, lock)| lock.is_some() || state.checkpoints.contains_key(*key));
        let locks: Vec<_> = locks.map(|(key, lock)| (key.clone(), lock)).collect();
        let record = |draft: Draft| Record {
            version: draft.version.unwrap_or(version),
            expiry: draft.expiry,
            value: draft.value,
        };
        let changes = changes.0.into_iter().map(|(key, draft)| (key, draft.map(record)));
        match state.lead(id, info, changes, self.engine()) {
            Ok(lsn) => {
                locks.iter().for_each(|(key, lock)| self.track_lock(id, state, key, *lock));
                if let Some(leading) = &mut state.leading {
                    self.unannounced.add(id, leading);
                    if self.engine().durability() == Durability::Interval {
                        leading.stored(version);
                    }
                }
                Ok((lsn, position))
            }
            Err(error) => {
                // Unless the disk was full, the batch may or may not have been stored. Step down,
                // because another owner may have a working disk.
                let uncertain = error.kind() != ErrorKind::StorageFull;
                let stays =
                    |leading: &mut Leading| !uncertain && (leading.full || leading.followers().is_empty());
                if !state.leading.as_mut().is_some_and(stays) {
                    state.leading = None;
                }
                Err(error.maybe_applied_if(uncertain))
            }
        }
    }

    /// Returns the outcome immediately if it is settled. Otherwise notifies the followers and
    /// returns a receiver to wait on.
    fn wait(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        state: &mut State,
        outcome: Result<Outcome>,
        written: Option<(Lsn, Position)>,
        now: Now,
    ) -> Started {
        let version = state.backlog.position().version;
        let (since, now) = (now.instant, self.deps.hlc.read(now.reading).max(version));
        let Some(leading) = &mut state.leading else { return Started::Follows };
        if leading.is_settled(version) {
            return Started::Done(outcome, now);
        }
        let settled = leading.wait(version, since);
        self.notify(shard, leading);
        let written = written.filter(|_| self.engine().durability() == Durability::Sync);
        Started::Waiting { outcome, now, settled, written }
    }

    /// Waits until a transaction is committed and the leader is confirmed.
    async fn settle(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        settled: oneshot::Receiver<()>,
        request: &Transaction<'_>,
    ) -> Result<()> {
        match request.deadline.limit(settled).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "the key's leader has stepped down: no majority of the owners follows it",
            )),
            Err(_) => {
                let mut state = shard.state.lock();
                let (now, longest) = (self.deps.env.now(), self.limits.peer_timeout);
                state.leading = state.leading.take().filter(|leading| !leading.is_stuck(now, longest));
                Err(Error::new(ErrorKind::Timeout, "no majority of the key's owners answered in time"))
            }
        }
    }

    /// Waits until a transaction is committed. The followers alone may be a majority, so this does not wait for
    /// a local disk that is slow or hangs.
    async fn store_and_settle(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        batch: (Lsn, Position),
        settled: oneshot::Receiver<()>,
        request: &Transaction<'_>,
    ) -> Result<()> {
        let mut settled = std::pin::pin!(self.settle(shard, settled, request));
        tokio::select! {
            biased;
            stored = self.stored_within(shard, batch, request.deadline) => stored?,
            settled = &mut settled => return settled,
        }
        settled.await
    }

    /// Waits until a batch of this leader is on its own disk.
    pub(crate) async fn stored_within(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        (lsn, position): (Lsn, Position),
        deadline: Deadline,
    ) -> Result<()> {
        let mut storing = Storing { strong: self, shard, batch: Some((lsn, position)) };
        deadline.limit(self.stored_at(shard, lsn, position)).await??;
        storing.batch = None;
        Ok(())
    }

    /// Waits for the local disk, then counts this node as one owner that has the batch.
    async fn stored_at(&self, shard: &Shard, lsn: Lsn, position: Position) -> Result<()> {
        if let Some(stored) = self.engine().acknowledged(lsn) {
            stored.await?;
        }
        let mut state = shard.state.lock();
        if let Some(leading) = state.leading.as_mut().filter(|leading| leading.term == position.term) {
            leading.stored(position.version);
        }
        Ok(())
    }

    pub(crate) fn now(&self) -> Now {
        Now { instant: self.deps.env.now(), reading: self.deps.env.reading() }
    }

    pub(crate) fn expiry_policy(&self, leading: &Leading, now: Now) -> ExpiryPolicy {
        ExpiryPolicy {
            now_ms: now.reading.wall.unix_ms(),
            timer: self.timer,
            uptime_ms: u64::try_from(now.reading.uptime.as_millis()).unwrap_or(u64::MAX),
            elected_ms: leading.elected_ms,
        }
    }
}

/// A leader's batch that is not on its disk yet. Later reads depend on the batch. So if the caller stops
/// waiting, a task waits instead.
struct Storing<'a> {
    strong: &'a Arc<Strong>,
    shard: &'a Arc<Shard>,
    batch: Option<(Lsn, Position)>,
}

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        let Some((lsn, position)) = self.batch else { return };
        let (strong, shard) = (Arc::clone(self.strong), Arc::clone(self.shard));
        self.strong.deps.env.spawn(async move {
            // If the disk fails, the next write reports it.
            let _stored = strong.stored_at(&shard, lsn, position).await;
        });
    }
}

/// Fills in the version of values that the transaction wrote.
fn date(outcome: &mut Outcome, batch: Time, unchanged: bool) {
    if let Outcome::Done { version, results } = outcome {
        *version = Some(batch).filter(|_| !unchanged);
        for found in results.iter_mut().flatten().filter(|found| found.version == Time(0)) {
            found.version = batch;
        }
    }
}

/// Encodes an outcome for later retries. If it is too large, only the fact that the request was
/// executed is kept, or `Unknown`.
fn kept(request: &Transaction<'_>, outcome: &Outcome) -> Vec<u8> {
    if request.cancels() {
        // A canceled attempt is refused if it arrives late.
        return Outcome::Refused { step: 0, found: None }.encode();
    }
    let bytes = outcome.encode();
    match outcome {
        _ if bytes.len() <= OUTCOME_BYTES_MAX => bytes,
        Outcome::Done { .. } => Vec::new(),
        _ => Outcome::Unknown.encode(),
    }
}
