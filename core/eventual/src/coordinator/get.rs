//! Coordinates a read: takes the full record here, and digests from as many other owners as the level needs.
//! If they differ, the records are merged. A read at a majority or more returns the merge only once enough
//! owners hold it, so that reads never go back in time. Below a majority, read repair runs in the background.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;

use bytes::Bytes;

use super::call::{QuorumCall, Replies};
use super::quorum::Requirement;
use super::read_repair::Merged;
use super::tally::{Count, Progress, Tally};
use super::{Coordinator, KeyReplicas, refusal, reported_epoch};
use crate::replica::CopyRole;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_causality::{Record, RecordHash, encoding};
use ringkeep_peers::ReadRequest;
use ringkeep_storage::Lsn;
use ringkeep_wire::{Request, Response};

/// The hash of each owner's record, if it has one.
type Digests = Replies<Option<RecordHash>>;

/// This node's part of a read.
struct LocalRead {
    record: Option<Bytes>,
    /// A time before the record was read.
    captured: Time,
    /// Whether this copy counts for the level.
    counts: bool,
    /// Why the record cannot be read here, or may be lost: the disk is damaged or fails.
    failed: Option<Error>,
}

/// The nodes that a read asks.
struct ReadPlan {
    tally: Tally,
    /// The nodes to ask at once: as many as the level needs.
    first: Vec<NodeNumber>,
    /// Asked once one of the first fails or is slow.
    later: Vec<NodeNumber>,
}

/// Whether this node's disk is damaged or fails, so that other owners must be asked.
pub(super) fn is_disk_failure(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Corruption | ErrorKind::Io | ErrorKind::StorageFull
    )
}

impl Coordinator {
    /// Coordinates a read. This node must be an owner, or a fallback for a sloppy read. Returns the merged
    /// record and this node's clock.
    ///
    /// # Errors
    /// `QuorumUnavailable`, `Timeout`, `Corruption`, …
    pub async fn get(&self, request: &ReadRequest) -> Result<(Option<Bytes>, Time)> {
        loop {
            let replicas =
                self.key_replicas(request.bucket, &request.key, request.sloppy, request.trace)?;
            let requirement = self.requirement("r", request.level, &replicas)?;
            let read = match self.read_own(&replicas, request).await {
                Ok(own) if own.counts && requirement.met_by(&[self.me()]) => {
                    Ok((own.record, self.context.env.time()))
                }
                // Boxed, so that a read that needs no other owner stays small.
                Ok(own) => Box::pin(self.read_quorum(&replicas, &requirement, request, own)).await,
                Err(error) => Err(error),
            };
            let reported = match &read {
                Ok(_) if !self.owners_changed(&replicas) => return read,
                Ok(_) => Epoch::default(),
                Err(_) => *replicas.newest_epoch.lock(),
            };
            // Repeats the read if the owners have changed, even after a success, unless the deadline has passed.
            if !self.catch_up(&replicas, reported, request.deadline).await {
                let text = "the deadline passed while the owners were changing: try again";
                return read.and_then(|_| Err(Error::new(ErrorKind::Timeout, text)));
            }
        }
    }

    /// Compares this node's record with digests of other owners, and merges the records if they differ. At
    /// first it asks only as many owners as needed, and the others once one fails or is slow.
    async fn read_quorum(
        &self,
        replicas: &KeyReplicas,
        requirement: &Requirement,
        request: &ReadRequest,
        mut own: LocalRead,
    ) -> Result<(Option<Bytes>, Time)> {
        // The record takes memory until the other owners have answered.
        let bytes = request.key.len() + own.record.as_ref().map_or(0, Bytes::len);
        let _permit = match self.in_flight.take_now(bytes) {
            Some(permit) => permit,
            None => {
                // Wait without the record, then read it again.
                drop(own);
                let permit = Box::pin(self.in_flight.take(bytes, request.deadline)).await?;
                own = Box::pin(self.read_own(replicas, request)).await?;
                permit
            }
        };
        let LocalRead {
            record,
            captured,
            counts,
            failed,
        } = own;
        let own_hash = record
            .as_ref()
            .map(|bytes| encoding::hash_of(bytes))
            .transpose()?;
        let ReadPlan {
            tally,
            first,
            later,
        } = self
            .owners_to_ask(replicas, requirement, counts)
            .map_err(|error| failed.clone().unwrap_or(error))?;
        let fetch = Request::Fetch {
            route: replicas.route(),
            key: request.key.clone(),
            full: false,
        };
        let (call, mut result) = QuorumCall::new(
            self,
            fetch,
            request.deadline,
            tally,
            |response| match response {
                Response::Digest { hash, .. } => Ok(hash.map(RecordHash)),
                other => Err(other),
            },
        );
        let call = Arc::new(call);
        if counts {
            call.answered(self.me(), own_hash);
        }
        call.ask(&first);
        // Pinned here and passed by reference, as each move would enlarge this future.
        let hedged = std::pin::pin!(async {
            tokio::select! {
                biased;
                ended = &mut result => return ended,
                () = call.failure.notified() => {}
                () = self.context.env.sleep(self.context.peers.hedge(&first)) => {}
            }
            call.ask(&later);
            result.await
        });
        let digests = call.wait(hedged).await;
        replicas.note_epoch(call.newest_epoch());
        // If the read fails, damage on this node says more than the missing quorum.
        let damaged = failed.filter(|error| error.kind() == ErrorKind::Corruption);
        let digests = digests.map_err(|error| damaged.unwrap_or(error))?;
        if digests.iter().all(|(_, hash)| *hash == own_hash) {
            return Ok((record, self.context.env.time()));
        }
        let own = record.zip(own_hash);
        let merged =
            Box::pin(self.reconcile(replicas, requirement, request, own, captured, digests))
                .await?;
        Ok((merged, self.context.env.time()))
    }

    /// Reads this node's copy, and checks whether it counts.
    async fn read_own(&self, replicas: &KeyReplicas, request: &ReadRequest) -> Result<LocalRead> {
        let captured = self.context.replica.clock.now();
        // Checked before the read: if the copy's recovery ends meanwhile, the read may have missed restored
        // writes.
        let counts = self.counts(replicas);
        let (record, failed) = match self.read_here(replicas, request).await {
            Ok(record) => (record, None),
            Err(error) if is_disk_failure(&error) => (None, Some(error)),
            Err(error) => return Err(error),
        };
        // Checked again after the read: a copy that was damaged and started again meanwhile has lost its
        // data.
        let counts = counts && failed.is_none() && self.counts(replicas);
        Ok(LocalRead {
            record,
            captured,
            counts,
            failed,
        })
    }

    async fn read_here(
        &self,
        replicas: &KeyReplicas,
        request: &ReadRequest,
    ) -> Result<Option<Bytes>> {
        let found =
            match self
                .context
                .replica
                .read_cached(replicas.copy, request.bucket, &request.key)
            {
                Some(found) => found,
                None => {
                    Self::leave_event_loop(request.caller).await;
                    if self.context.replica.engine().is_slow() {
                        Box::pin(self.prefetch_if_it_fits(replicas, request)).await?;
                    }
                    self.context
                        .replica
                        .read(replicas.copy, request.bucket, &request.key)?
                }
            };
        request.check_reply(found.as_ref().map_or(0, Bytes::len))?;
        if let Some(lsn) = self
            .context
            .replica
            .unsynced
            .of_key(request.bucket, &request.key)
        {
            Box::pin(self.until_synced(lsn, self.is_alone(replicas), request.deadline)).await?;
        }
        Ok(found)
    }

    /// Reads may be slow because their records are large. One that exceeds its room must not be read in vain.
    async fn prefetch_if_it_fits(
        &self,
        replicas: &KeyReplicas,
        request: &ReadRequest,
    ) -> Result<()> {
        /// The lookup of the size brings a smaller record into the cache.
        const LARGE_BYTES: usize = 32 << 10;
        let replica = &self.context.replica;
        let bytes = replica
            .record_bytes(replicas.copy, request.bucket, &request.key)
            .await;
        request.check_reply(bytes)?;
        if bytes > LARGE_BYTES {
            replica
                .prefetch(replicas.copy, request.bucket, &request.key)
                .await;
        }
        Ok(())
    }

    /// Waits until everything that was read is on disk. If this node is not `alone`, others have the data, too.
    /// They are asked if the disk takes longer than a peer may take.
    ///
    /// # Errors
    /// `Io` if the disk fails or hangs, `Timeout`.
    pub(super) async fn until_synced(
        &self,
        lsn: Lsn,
        alone: bool,
        deadline: Deadline,
    ) -> Result<()> {
        let hangs = || {
            Error::new(
                ErrorKind::Io,
                "this node's disk does not answer: check the disk",
            )
        };
        if !alone && self.context.replica.engine().is_hanging() {
            return Err(hangs());
        }
        let limit = if alone {
            deadline
        } else {
            self.peer_deadline(deadline)
        };
        match limit
            .limit(self.context.replica.unsynced.wait(Some(lsn)))
            .await
        {
            Err(_) if !deadline.passed() => Err(hangs()),
            synced => synced?,
        }
    }

    /// The tally of a read, as many owners as its level needs, and the others. `counts` says whether this
    /// node's own copy counts.
    fn owners_to_ask(
        &self,
        replicas: &KeyReplicas,
        requirement: &Requirement,
        counts: bool,
    ) -> Result<ReadPlan> {
        let me = self.me();
        let mut tally = Tally::new("r", requirement.clone());
        if replicas.copy.role == CopyRole::Fallback {
            tally.asks(me);
        }
        let recovering = || Error::new(ErrorKind::QuorumUnavailable, "its copy is recovering");
        if !counts && tally.failed(me, &recovering()) == Progress::Impossible {
            return Err(tally.error());
        }
        let fallbacks = tally.next_fallbacks();
        let mut first: Vec<NodeNumber> = requirement
            .owners()
            .into_iter()
            .chain(fallbacks)
            .filter(|node| *node != me)
            .collect();
        first.sort_by_key(|node| !self.context.peers.is_healthy(*node));
        let answered: &[NodeNumber] = if counts { &[me] } else { &[] };
        let later = first.split_off(requirement.enough_of(&first, answered));
        Ok(ReadPlan {
            tally,
            first,
            later,
        })
    }

    /// Merges differing records, and makes sure that enough owners hold the result.
    async fn reconcile(
        &self,
        replicas: &KeyReplicas,
        requirement: &Requirement,
        request: &ReadRequest,
        own: Option<(Bytes, RecordHash)>,
        since: Time,
        mut digests: Digests,
    ) -> Result<Option<Bytes>> {
        // Keeps the key from being collected here until the fetched records are merged.
        let pending = self
            .context
            .replica
            .locks
            .begin_fetch(request.bucket, &request.key, since);
        // A merged record counts as old as its oldest part.
        let mut captured = since;
        let own_hash = own.as_ref().map(|(_, hash)| *hash);
        let mut merged = match &own {
            Some((bytes, _)) => encoding::decode(bytes)?,
            None => Record::default(),
        };
        let me = self.me();
        let mut held = Vec::new();
        digests.sort_unstable_by_key(|(node, _)| *node);
        for (node, hash) in &digests {
            if *node == me || *hash == own_hash {
                held.push((*node, own_hash));
                continue;
            }
            let (record, read_at) = match self.fetch_full(replicas, request, *node).await {
                Ok(fetched) => fetched,

                Err(reason) => return Err(not_readable(requirement, &digests, *node, &reason)),
            };
            captured = captured.min(read_at);
            if let Some(bytes) = &record {
                request.check_reply(bytes.len())?;
                merged = merged.merge(&encoding::decode(bytes)?);
            }
            let their_hash = record.map(|bytes| encoding::hash_of(&bytes)).transpose()?;
            held.push((*node, their_hash));
        }
        let hash = merged.hash();
        request.check_reply(encoding::encoded_len(&merged))?;
        let record = encoding::encode(&merged);
        let merged = Merged {
            record: record.clone(),
            captured,
            pending,
        };
        let up_to_date: Vec<NodeNumber> = held
            .into_iter()
            .filter(|(_, theirs)| *theirs == Some(hash))
            .map(|(node, _)| node)
            .collect();
        let enough = requirement.held_enough();
        planted!(NoWriteBack => return Ok(Some(record)));
        if !requirement.is_majority() || enough.met_by(&up_to_date) {
            self.repair_in_background(replicas, request, &merged, &up_to_date);
            return Ok(Some(record));
        }
        self.write_back(replicas, request, &enough, &merged, &up_to_date)
            .await?;
        Ok(Some(record))
    }

    /// Fetches the full record of another replica.
    async fn fetch_full(
        &self,
        replicas: &KeyReplicas,
        request: &ReadRequest,
        node: NodeNumber,
    ) -> Result<(Option<Bytes>, Time)> {
        let fetch = Request::Fetch {
            route: replicas.route(),
            key: request.key.clone(),
            full: true,
        };
        let deadline = self.peer_deadline(request.deadline);
        match self
            .context
            .peers
            .call(node, fetch, deadline)
            .await
            .and_then(Response::into_result)?
        {
            Response::Record { record, now } => Ok((record, now)),
            other => {
                replicas.note_epoch(reported_epoch(&other));
                Err(refusal(&other))
            }
        }
    }
}

/// The error of a read whose replicas differ, if one of their records cannot be fetched.
fn not_readable(
    requirement: &Requirement,
    digests: &Digests,
    node: NodeNumber,
    reason: &Error,
) -> Error {
    let mut tally = Tally::new("r", requirement.clone());
    for (other, _) in digests.iter().filter(|(other, _)| *other != node) {
        tally.answered(*other);
    }
    let text = format!(
        "it holds another version, which cannot be read: {}",
        reason.message()
    );
    tally.failed(node, &Error::new(ErrorKind::QuorumUnavailable, text));
    tally.error()
}
