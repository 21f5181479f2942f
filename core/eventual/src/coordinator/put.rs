//! Coordinates a write: mints a version locally, sends the record to the other owners at once, and answers
//! when enough have stored it. An owner that does not confirm gets a hint, even if the caller has given up.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::call::{QuorumCall, Replies, applied, beside};
use super::in_flight::InFlightPermit;
use super::quorum::Requirement;
use super::tally::{Count, Tally};
use super::{Coordinator, KeyReplicas};
use crate::replica::{Basis, CopyId, CopyRole, Mint, Minted, PendingFetch, Refusal};
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_base::settings::Durability;
use ringkeep_causality::{Payload, encoding};
use ringkeep_peers::{Caller, WriteRequest, Written};
use ringkeep_ring::Resolver;
use ringkeep_storage::Lsn;
use ringkeep_wire::{Expiry, Request};

/// Writes are queued once this many permits are in use. Queuing would only delay the writes of a single caller.
const QUEUED_FROM: usize = 3;
/// How long a write waits for next owners that do not know yet that they were admitted, and the pause between its attempts.
const ADMISSION_TIME: Duration = Duration::from_secs(1);
const ADMISSION_PAUSE: Duration = Duration::from_millis(100);

/// A write that is minted and stored here, and sent to the other owners.
struct Begun {
    replicas: KeyReplicas,
    minted: Minted,
    sent: Option<Sent>,
}

/// A write that may be minted.
struct Admitted {
    mint: Mint,
    replicas: KeyReplicas,
    requirement: Requirement,
    permit: InFlightPermit,
    deadline: Deadline,
}

/// A write that waits to be minted together with others.
pub(super) struct Queued {
    write: Admitted,
    done: oneshot::Sender<Result<Option<Begun>>>,
}

impl std::fmt::Debug for Queued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queued")
            .field("mint", &self.write.mint)
            .finish_non_exhaustive()
    }
}

/// Begins all queued writes when it is dropped. So no write stays in the queue if its caller gives up.
struct DrainOnDrop<'a>(&'a Coordinator);

impl Drop for DrainOnDrop<'_> {
    fn drop(&mut self) {
        self.0.begin_queued();
    }
}

/// The request to the other owners, and the channel for its result.
type Sent = (Arc<QuorumCall<()>>, oneshot::Receiver<Result<Replies<()>>>);

/// The nodes that have stored a write.
type Ended = Result<Replies<()>, Failure>;

/// The error of a write, with the hints of the replicas at how another attempt may succeed.
struct Failure {
    error: Error,
    /// The latest epoch that a replica reported.
    epoch: Epoch,
    /// The latest clock of a replica that refused the record as too old, or zero.
    clock: Time,
    /// The newest replica that did not know itself as a member.
    stranger: Option<NodeNumber>,
}

impl Coordinator {
    /// Coordinates a write. This node must be an owner, or a fallback for a sloppy write. This future is
    /// allocated for every write from the network, so rare cases are boxed.
    ///
    /// # Errors
    /// `QuorumUnavailable`, `Timeout`, `TooManySiblings`, `ClockSkew`, `StorageFull`, … `maybe_applied` is
    /// false only if nothing was minted.
    pub async fn put(&self, request: &WriteRequest) -> Result<Written> {
        // The block drops its values before a rare case is awaited: the future is as large as its largest
        // await.
        let anew = {
            let Some(mut begun) = self.begin(request).await? else {
                return Box::pin(self.put_with_wait(request)).await;
            };
            let ended = self.finish(begun.sent.take(), &begun.minted, request).await;
            let Begun {
                replicas, minted, ..
            } = begun;
            match ended {
                Ok(stored)
                    if !self.owners_changed(&replicas) && self.is_undamaged_since(&minted) =>
                {
                    return Ok(self.written(minted, &replicas, &stored));
                }
                ended => Box::pin(self.retry_replication(replicas, ended, minted, request)),
            }
        };
        anew.await
    }

    /// Mints, stores and sends a write. While many requests are in flight to other members, it is queued to share
    /// a write to the log. Returns `None` if it would have to wait for anything else.
    async fn begin(&self, request: &WriteRequest) -> Result<Option<Begun>> {
        let begun = {
            let Some(write) = self.admit(request)? else {
                return Ok(None);
            };
            // Without a permit, this node is the only owner.
            if write.permit.is_none() || self.in_flight.taken() < QUEUED_FROM {
                let minted = self.context.replica.mint(&write.mint);
                return self.send_minted(write, minted);
            }
            let (done, begun) = oneshot::channel();
            self.queued.lock().push(Queued { write, done });
            begun
        };
        // Let other requests that are ready join the queue. The first one that continues begins them all.
        let queue = DrainOnDrop(self);
        tokio::task::yield_now().await;
        drop(queue);
        let panicked =
            || Error::new(ErrorKind::Internal, "a write caused a panic").maybe_applied_if(true);
        begun.await.unwrap_or_else(|_| Err(panicked()))
    }

    /// Checks a write and takes its permits. Returns `None` if it would have to wait.
    fn admit(&self, request: &WriteRequest) -> Result<Option<Admitted>> {
        let (replicas, requirement) = self.replicas_of(request)?;
        self.check_floor(request.floor)?;
        // The write may replace versions that only other owners have.
        if self.needs_read_first(&replicas, request) {
            return Ok(None);
        }
        let Some(permit) = self.permit_now(&replicas, request) else {
            return Ok(None);
        };
        let mint = self.mint_of(request, &replicas);
        let write = Admitted {
            mint,
            replicas,
            requirement,
            permit,
            deadline: request.deadline,
        };
        if self.may_block(&write.mint, request) {
            return Ok(None);
        }
        Ok(Some(write))
    }

    /// Mints, stores and sends all queued writes.
    fn begin_queued(&self) {
        let queued = std::mem::take(&mut *self.queued.lock());
        let mints = queued.iter().map(|queued| &queued.write.mint);
        let results = self
            .context
            .replica
            .mint_all(mints.take_while(|_| !self.in_flight.lacks_memory()));
        let mut results = results.into_iter();
        for Queued { write, done } in queued {
            let begun = results
                .next()
                .map_or(Ok(None), |minted| self.send_minted(write, minted));
            let _caller_has_gone = done.send(begun);
        }
    }

    /// Sends a write to the other owners. Returns `None` if the clock's lease must be extended first.
    fn send_minted(
        &self,
        write: Admitted,
        minted: Result<Minted, Refusal>,
    ) -> Result<Option<Begun>> {
        let Admitted {
            mint,
            replicas,
            requirement,
            permit,
            deadline,
        } = write;
        let minted = match minted {
            Ok(minted) => self.in_flight.count_siblings(minted, &permit),
            Err(refusal) => return refusal.lease().map(|_| None),
        };
        let sent = self.send(
            &replicas,
            &requirement,
            &minted,
            &mint.key,
            deadline,
            permit,
        );
        Ok(Some(Begun {
            replicas,
            minted,
            sent,
        }))
    }

    /// Like `put`, but leaves an event loop's thread, and waits for permits and for the clock's lease.
    async fn put_with_wait(&self, request: &WriteRequest) -> Result<Written> {
        Self::leave_event_loop(request.caller).await;
        let (replicas, _) = self.replicas_of(request)?;
        if self.needs_read_first(&replicas, request) {
            self.read_before_write(&replicas, request).await?;
        }
        let permit = self.permit(&replicas, request).await?;
        let turn = self.wait_for_siblings(&replicas, request).await?;
        self.context
            .replica
            .prefetch(replicas.copy, request.bucket, &request.key)
            .await;

        let (replicas, requirement) = self.replicas_of(request)?;
        let minted = self
            .mint(&self.mint_of(request, &replicas), request.deadline)
            .await?;
        let minted = self.in_flight.count_siblings(minted, &permit);
        drop(turn);
        let sent = self.send(
            &replicas,
            &requirement,
            &minted,
            &request.key,
            request.deadline,
            permit,
        );
        let ended = self.finish(sent, &minted, request).await;
        self.retry_replication(replicas, ended, minted, request)
            .await
    }

    /// The key's owners in the current topology, and the replies that the write needs.
    fn replicas_of(&self, request: &WriteRequest) -> Result<(KeyReplicas, Requirement)> {
        let replicas =
            self.key_replicas(request.bucket, &request.key, request.sloppy, request.trace)?;
        let requirement = self.requirement("w", request.level, &replicas)?;
        Ok((replicas, requirement))
    }

    /// Completes a write that was not confirmed at once: repeats it as long as the partition's owners change, or their
    /// clocks jump, and briefly for a new owner. Confirmations from an earlier stage may be void, this node's own included.
    async fn retry_replication(
        &self,
        mut replicas: KeyReplicas,
        mut ended: Ended,
        mut minted: Minted,
        request: &WriteRequest,
    ) -> Result<Written> {
        let env = &self.context.env;
        let admission = env.deadline(ADMISSION_TIME.min(request.deadline.remaining() / 2));
        loop {
            let (epoch, clock) = match ended {
                Ok(stored) if !self.owners_changed(&replicas) => {
                    if !self.is_undamaged_since(&minted) {
                        self.store_again(replicas.copy, &minted, request).await?;
                    }
                    return Ok(self.written(minted, &replicas, &stored));
                }
                Ok(_) => (Epoch::default(), Time::default()),
                Err(Failure { epoch, clock, .. }) => (epoch, clock),
            };
            let has_moved = self.catch_up(&replicas, epoch, request.deadline).await;
            let is_renewed = clock > minted.captured
                && self
                    .read_again(&mut minted, clock, replicas.copy, request)
                    .await;
            if !has_moved
                && !is_renewed
                && let Err(failure) = ended
            {
                // A stranger in the place of a present owner has lost its disk.
                let is_newcomer = failure
                    .stranger
                    .is_some_and(|node| replicas.is_next_owner(node));
                if !is_newcomer || admission.remaining() <= ADMISSION_PAUSE {
                    return Err(failure.error);
                }
                env.sleep(ADMISSION_PAUSE).await;
            }
            if request.deadline.passed() {
                let text = "the deadline passed while the owners were changing: try again";
                return Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true));
            }
            let requirement;
            (replicas, requirement) = self
                .replicas_of(request)
                .map_err(|error| error.maybe_applied_if(true))?;
            let sent = self.send(
                &replicas,
                &requirement,
                &minted,
                &request.key,
                request.deadline,
                None,
            );
            ended = self.finish(sent, &minted, request).await;
        }
    }

    /// Reads the record of a write again, and stamps it for a replica whose clock is at `heard`. A recovery lifts the
    /// clocks one after the other, by more than the lifetime of a record. Returns whether the record still has the write.
    async fn read_again(
        &self,
        minted: &mut Minted,
        heard: Time,
        copy: CopyId,
        request: &WriteRequest,
    ) -> bool {
        let replica = &self.context.replica;
        replica.prefetch(copy, request.bucket, &request.key).await;
        let captured = replica.clock.capture(heard);
        let Ok(Some(record)) = replica.read(copy, request.bucket, &request.key) else {
            return false;
        };
        if !encoding::decode(&record).is_ok_and(|read| read.clock.covers(minted.dot)) {
            return false;
        }
        minted.record = record;
        minted.captured = captured;
        true
    }

    fn written(&self, minted: Minted, replicas: &KeyReplicas, stored: &Replies<()>) -> Written {
        let owners = stored
            .iter()
            .filter(|(node, ())| replicas.owners.contains(node))
            .count();
        if stored.len() == 1 {
            self.has_written_alone.store(true, Ordering::Relaxed);
        }
        Written {
            dot: minted.dot,
            seen: minted.seen,
            owners: u32::try_from(owners).unwrap_or(u32::MAX),
            fallbacks: u32::try_from(stored.len() - owners).unwrap_or(u32::MAX),
            now: self.context.replica.clock.now(),
        }
    }

    fn mint_of(&self, request: &WriteRequest, replicas: &KeyReplicas) -> Mint {
        let now = self.context.env.unix_ms();
        let (payload, expires) = match &request.change {
            Payload::Tombstone => (Payload::Tombstone, None),
            Payload::Value(value) => {
                let after = match request.expiry {
                    Expiry::Bucket => replicas.settings().ttl_ms,
                    Expiry::Never | Expiry::Keep => None,
                    Expiry::AfterMs(after) | Expiry::ElapsedMs(after) => Some(after),
                    Expiry::AtMs(at) => Some(at.saturating_sub(now)),
                };
                (
                    Payload::Value(value.clone()),
                    after.map(|after| now.saturating_add(after)),
                )
            }
        };
        // Without a context, a put adds a sibling if the bucket keeps them. Any other write replaces what is stored.
        let basis = match (&request.context, replicas.settings().resolver, &payload) {
            (Some(context), ..) => Basis::Seen(context.clone()),
            (None, Resolver::Siblings, Payload::Value(_)) => Basis::Nothing,
            (None, ..) => Basis::Stored,
        };
        Mint {
            copy: replicas.copy,
            bucket: request.bucket,
            key: request.key.clone(),
            payload,
            expires,
            basis,
            floor: request.floor,
            is_restoring: replicas
                .topology
                .loads()
                .is_restoring(ringkeep_ring::shard::ShardId {
                    partition: replicas.partition,
                    bucket: request.bucket,
                }),
        }
    }

    /// Whether minting could block a thread that must not wait. An event loop's thread never waits for the disk,
    /// and other threads not while it is slow.
    fn may_block(&self, mint: &Mint, request: &WriteRequest) -> bool {
        let reads = || {
            self.context
                .replica
                .read_cached(mint.copy, mint.bucket, &mint.key)
                .is_none()
        };
        let engine = self.context.replica.engine();
        let event_loop = request.caller == Caller::EventLoop;
        let may_wait = !event_loop && !engine.is_slow();
        request.deadline.passed() || event_loop && engine.is_behind() || !may_wait && reads()
    }

    async fn mint(&self, mint: &Mint, deadline: Deadline) -> Result<Minted> {
        loop {
            if deadline.passed() {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "the deadline passed before the write began: try again, or raise the timeout",
                ));
            }
            match self.context.replica.mint(mint) {
                Ok(minted) => return Ok(minted),
                Err(refusal) => {
                    Box::pin(deadline.limit(self.context.lease.extend(refusal.lease()?))).await??;
                }
            }
        }
    }

    /// Waits until the level is met.
    async fn finish(&self, sent: Option<Sent>, minted: &Minted, request: &WriteRequest) -> Ended {
        // This node has stored the write, so it may take effect.
        let plain = |error: Error| Failure {
            error: error.maybe_applied_if(true),
            epoch: Epoch::default(),
            clock: Time::default(),
            stranger: None,
        };
        let Some((call, result)) = sent else {
            self.acknowledged(minted.lsn, request.deadline)
                .await
                .map_err(plain)?;
            return Ok(Replies::from_iter([(self.me(), ())]));
        };
        let result = request.deadline.limit(result);
        let ended = if self.counts_at_once() {
            result.await
        } else {
            Box::pin(beside(result, self.count_once_stored(&call, minted.lsn))).await
        };
        match ended {
            Ok(Ok(Ok(stored))) => Ok(stored),
            Ok(Ok(Err(error))) => Err(Failure {
                epoch: call.newest_epoch(),
                clock: call.newest_clock(),
                stranger: call.newest_stranger(),
                ..plain(error)
            }),
            // The call was dropped without a result, or the deadline has passed.
            Ok(Err(_)) | Err(_) => Err(plain(call.timeout())),
        }
    }

    /// Waits for this node's disk, then counts its copy like that of any other owner.
    async fn count_once_stored(&self, call: &Arc<QuorumCall<()>>, lsn: Lsn) {
        match self.context.replica.engine().synced(lsn).await {
            Ok(()) => self.count_own(call),
            Err(error) => call.ask(&call.failed(self.me(), &error, Epoch::default())),
        }
    }

    fn count_own(&self, call: &QuorumCall<()>) {
        call.answered(self.me(), ());
        planted!(AckBeforeQuorum => call.state.lock().advance(super::tally::Progress::Done));
    }

    /// Whether this node's own reply is counted before any other, because it does not wait for the disk. If
    /// the round then fails early, the error includes it.
    fn counts_at_once(&self) -> bool {
        self.context.replica.engine().durability() == Durability::Interval
    }

    /// Sends a record to the other owners, and to fallbacks for unavailable owners. Returns `None` if there
    /// are no other owners.
    fn send(
        &self,
        replicas: &KeyReplicas,
        requirement: &Requirement,
        minted: &Minted,
        key: &[u8],
        deadline: Deadline,
        permit: InFlightPermit,
    ) -> Option<Sent> {
        if self.is_alone(replicas) {
            return None;
        }
        let me = self.me();
        let mut tally = Tally::new("w", requirement.clone());
        let is_owner = replicas.copy.role == CopyRole::Owner;
        if !is_owner {
            tally.asks(me);
        }
        let fallbacks = tally.next_fallbacks();
        let apply = Request::Apply {
            route: replicas.route(),
            // The call waits for slow owners, too. A slice would keep the whole request in memory for that long.
            key: Bytes::copy_from_slice(key),
            captured: minted.captured,
            record: minted.record.clone(),
        };
        let (mut call, result) = QuorumCall::new(self, apply, deadline, tally, applied);
        // A fallback copy needs no hints, as its drain reaches every owner.
        if is_owner {
            call.hints = Some((Arc::clone(&self.context.hints), replicas.owners.clone()));
        }
        call.counted = Some(Arc::clone(&self.writes));
        call.state.get_mut().permit = permit;
        let call = Arc::new(call);
        if self.counts_at_once() {
            self.count_own(&call);
        }
        for node in replicas
            .owners
            .iter()
            .chain(&fallbacks)
            .copied()
            .filter(|node| *node != me)
        {
            // Owners that do not count for the level are in another data centre. Hints bring them the write,
            // so that it crosses the link only once.
            if requirement.counts(node) || fallbacks.contains(&node) {
                call.ask(&[node]);
            } else {
                call.add_hint(node);
            }
        }
        Some((call, result))
    }

    pub(super) async fn merge_here(
        &self,
        copy: CopyId,
        request: &WriteRequest,
        record: &Bytes,
        pending: &PendingFetch<'_>,
    ) -> Result<()> {
        loop {
            match self.context.replica.merge_fetched(
                copy,
                request.bucket,
                &request.key,
                record,
                pending,
            ) {
                Ok(_) => return Ok(()),
                Err(refusal) => {
                    let needed = refusal
                        .lease()
                        .map_err(|error| error.maybe_applied_if(true))?;
                    let extended = Box::pin(self.context.lease.extend(needed)).await;
                    extended.map_err(|error| error.maybe_applied_if(true))?;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size in bytes of the future of a coordinator's operation.
    fn bytes_of<F>(
        _operation: impl FnOnce(&'static Coordinator, &'static WriteRequest) -> F,
    ) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_write_waits_in_little_memory() {
        // With the request, its span and its permit at the node, that is 1,032 bytes: the largest size that
        // glibc caches per thread.
        assert!(bytes_of(Coordinator::put) <= 640);
    }
}
