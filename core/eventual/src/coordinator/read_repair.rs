//! Read repair: writes the merged record of a read to the owners that lack it. A read at a majority or more
//! waits until enough owners hold the record. Below a majority, the repair runs in the background.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;

use bytes::Bytes;

use super::call::{QuorumCall, applied, beside};
use super::quorum::Requirement;
use super::tally::{Count, Tally};
use super::{Coordinator, KeyReplicas};
use crate::replica::{CopyRole, PendingFetch};
use ringkeep_base::error::{Detail, Error, Result, reasons};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_peers::ReadRequest;
use ringkeep_ring::preference::Nodes;
use ringkeep_storage::Lsn;
use ringkeep_wire::{Request, Response};

/// The merged record of several owners.
pub(super) struct Merged<'a> {
    pub(super) record: Bytes,
    /// When the oldest of its parts was read, on the reader's clock.
    pub(super) captured: Time,
    /// Blocks collection of the key here until the record is merged.
    pub(super) pending: PendingFetch<'a>,
}

impl Coordinator {
    /// Writes a merged record to the owners that lack it, and waits until enough owners hold it.
    pub(super) async fn write_back(
        &self,
        replicas: &KeyReplicas,
        request: &ReadRequest,
        enough: &Requirement,
        merged: &Merged<'_>,
        up_to_date: &[NodeNumber],
    ) -> Result<()> {
        let me = self.me();
        let mut tally = Tally::new("r", enough.clone());
        for node in up_to_date {
            tally.answered(*node);
        }
        let (apply, owners) = self.repair_of(replicas, request, merged, up_to_date);
        let (call, result) = QuorumCall::new(self, apply, request.deadline, tally, applied);
        let call = Arc::new(call);
        call.ask(&owners);
        let merged_here = if up_to_date.contains(&me) {
            None
        } else {
            Some(self.merge_locally(replicas, request, merged).await)
        };
        let own = async {
            let stored = match merged_here {
                None => return,
                Some(Ok(lsn)) => self.acknowledged(lsn, request.deadline).await,
                Some(Err(error)) => Err(error),
            };
            match stored {
                Ok(()) if self.counts(replicas) => call.answered(me, ()),
                Ok(()) => {}
                // The other owners may still have space for the record.
                Err(error) => {
                    call.failed(me, &error, Epoch::default());
                }
            }
        };
        let result = beside(call.wait(result), own).await;
        replicas.note_epoch(call.newest_epoch());
        result.map(drop).map_err(not_stored)
    }

    /// The message with a merged record, and the other owners that may lack it.
    fn repair_of(
        &self,
        replicas: &KeyReplicas,
        request: &ReadRequest,
        merged: &Merged<'_>,
        up_to_date: &[NodeNumber],
    ) -> (Request, Nodes) {
        let apply = Request::Apply {
            route: replicas.route(),
            key: request.key.clone(),
            captured: merged.captured,
            record: merged.record.clone(),
        };
        let may_lack = |owner: &NodeNumber| *owner != self.me() && !up_to_date.contains(owner);
        (
            apply,
            replicas.owners.iter().copied().filter(may_lack).collect(),
        )
    }

    async fn merge_locally(
        &self,
        replicas: &KeyReplicas,
        request: &ReadRequest,
        merged: &Merged<'_>,
    ) -> Result<Lsn> {
        loop {
            let Merged {
                record, pending, ..
            } = merged;
            match self.context.replica.merge_fetched(
                replicas.copy,
                request.bucket,
                &request.key,
                record,
                pending,
            ) {
                Ok(merged) => return Ok(merged.lsn),
                Err(refusal) => self.context.lease.extend(refusal.lease()?).await?,
            }
        }
    }

    /// Sends a merged record to the owners that lack it, without waiting.
    pub(super) fn repair_in_background(
        &self,
        replicas: &KeyReplicas,
        request: &ReadRequest,
        merged: &Merged<'_>,
        up_to_date: &[NodeNumber],
    ) {
        let me = self.me();
        let is_owner = replicas.copy.role == CopyRole::Owner;
        if is_owner && !up_to_date.contains(&me) {
            // On failure, the next read or anti-entropy repairs this copy.
            let Merged {
                record, pending, ..
            } = merged;
            let _repaired = self.context.replica.merge_fetched(
                replicas.copy,
                request.bucket,
                &request.key,
                record,
                pending,
            );
        }
        let deadline = self.context.env.deadline(self.peer_timeout);
        let (apply, owners) = self.repair_of(replicas, request, merged, up_to_date);
        for owner in owners {
            let hints = Arc::clone(&self.context.hints);
            let route = replicas.route();
            let key = request.key.clone();
            let done = Box::new(move |reply: Result<Response>| {
                // Only an owner keeps hints; a fallback copy is drained.
                if is_owner && !matches!(reply, Ok(Response::Applied { .. })) {
                    hints.note(owner, route.partition, route.bucket, &key);
                }
            });
            self.context
                .peers
                .submit(owner, apply.clone(), deadline, done);
        }
    }
}

/// The error of a read whose merged record too few owners have stored.
fn not_stored(error: Error) -> Error {
    let Detail::Quorum {
        needed,
        received,
        replicas,
    } = error.detail()
    else {
        return error;
    };
    let text = format!(
        "the owners' versions differ, and the merged one is stored on {received} of the {needed} owners \
            that must have it{}. Check the members with `ringkeep status`",
        reasons(replicas)
    );
    Error::new(error.kind(), text).with_detail(error.detail().clone())
}
