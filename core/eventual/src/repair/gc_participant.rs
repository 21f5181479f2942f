//! Answers requests of tombstone garbage collection: whether this node holds exactly the expected record of a
//! key, and whether it has collected the key. A confirmation is synced to disk before it is sent.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use bytes::Bytes;

use crate::Context;
use crate::replica::{CopyRole, Settled};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_causality::{Collect, RecordHash};
use ringkeep_peers::current;
use ringkeep_ring::{Resolver, Topology};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::{Confirmation, GcRequest, Response, SettledItem};

/// This meta key exists once the node has answered a request for a confirmation.
const CONFIRMED: &str = "gc/confirmed";

/// Whether other nodes may have collected a tombstone that hides an older record on this disk.
pub(super) fn has_confirmed(engine: &dyn Engine) -> Result<bool> {
    Ok(engine.get(&meta_key(CONFIRMED))?.is_some())
}

/// The batch to sync before a confirmation. Only the first one is not empty.
fn confirmation_batch(engine: &dyn Engine) -> Result<Batch> {
    let mut batch = Batch::new();
    if !has_confirmed(engine)? {
        batch.put(meta_key(CONFIRMED), Bytes::from_static(b"1"));
    }
    Ok(batch.freeing_space())
}

/// One node's answer for each key, and its clock after it looked.
pub(super) struct GcReplies {
    pub(super) answers: Vec<Confirmation>,
    pub(super) now: Time,
}

/// Keeps the keys of a request that were confirmed. Returns how many were not.
pub(super) fn keep_confirmed(request: &mut GcRequest, answers: &[Confirmation]) -> usize {
    let before = request.items.len();
    let mut answers = answers.iter();
    request
        .items
        .retain(|_| answers.next() == Some(&Confirmation::Yes));
    before - request.items.len()
}

fn settled(request: &GcRequest, item: &SettledItem, lww: bool) -> Settled {
    Settled {
        partition: request.partition,
        bucket: request.bucket,
        key: item.key.clone(),
        hash: RecordHash(item.hash),
        collect: if item.truncate {
            Collect::Truncate
        } else {
            Collect::Remove
        },
        lww,
    }
}

/// Confirms and collects keys in this node's copies.
#[derive(Debug)]
pub struct GcParticipant {
    context: Context,
}

impl GcParticipant {
    /// Creates the participant for this node's copies.
    pub(crate) fn new(context: Context) -> Self {
        Self { context }
    }

    /// Answers a request of a partition's first owner to confirm or collect keys.
    ///
    /// # Errors
    /// `InvalidArgument` for keys of another partition, `QuorumUnavailable` while the partition is moving,
    /// and errors of the engine.
    pub async fn answer(&self, request: &GcRequest) -> Result<Response> {
        let topology = current(self.context.source.as_ref())?;
        let epoch = topology.epoch;
        if epoch != request.epoch {
            return Ok(Response::StaleEpoch { epoch });
        }
        if !topology.is_at_rest(request.partition) {
            let text = format!("partition {} is changing owners", request.partition);
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let Some(settings) = topology.buckets.get(&request.bucket) else {
            return Ok(Response::NotOwner { epoch });
        };
        let astray = |item: &&SettledItem| {
            topology.partition_of(request.bucket, &item.key) != request.partition
        };
        if request
            .items
            .iter()
            .any(|item| item.key.is_empty() || astray(&item))
        {
            let text = format!("a key is not in partition {}", request.partition);
            return Err(Error::invalid(text));
        }
        let me = self.context.replica.number();
        let stands_in = || {
            topology
                .replica_set(request.partition, settings)
                .may_hold()
                .contains(&me)
        };
        let role = CopyRole::of(me, &topology, request.partition, settings, true)
            .or_else(|| stands_in().then_some(CopyRole::Fallback));
        let Some(role) = role.filter(|role| request.order.is_none() || *role == CopyRole::Owner)
        else {
            return Ok(Response::NotOwner { epoch });
        };
        if role == CopyRole::Fallback && self.has_stray_copy(&topology, request) {
            let text = format!(
                "this node has not handed over partition {} yet",
                request.partition
            );
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let mut answers = Vec::with_capacity(request.items.len());
        for item in &request.items {
            let settled = settled(request, item, settings.resolver == Resolver::Lww);
            answers.push(self.answer_one(role, request, &settled).await?);
        }
        // Taken after the look, so that it is later than every record that this node has read or sent before.
        let now = self.context.replica.clock.captured();
        if request.order.is_none() {
            // A power failure must not bring back an older record or a dropped copy.
            let engine = self.context.replica.engine();
            let barrier = engine.apply(confirmation_batch(engine.as_ref())?)?;
            engine.synced(barrier).await?;
        }
        Ok(Response::Collected { answers, now })
    }

    /// Whether this node may still have the bucket as a former owner. A move does not wait for one that is down.
    fn has_stray_copy(&self, topology: &Topology, request: &GcRequest) -> bool {
        let replica = &self.context.replica;
        let partition = request.partition;
        let has_bucket = || {
            replica
                .leftover_buckets(topology, partition)
                .is_none_or(|buckets| buckets.contains(&request.bucket))
        };
        replica.copies().get(partition).is_some()
            && (!topology.owns_any(replica.number(), partition) || has_bucket())
    }

    async fn answer_one(
        &self,
        role: CopyRole,
        request: &GcRequest,
        settled: &Settled,
    ) -> Result<Confirmation> {
        loop {
            let answer = match (request.confirmed, request.order, role) {
                // The sender no longer waits for the answer and counts the key as not collected.
                (_, Some(until), _) if self.context.replica.clock.now() > until => {
                    return Ok(Confirmation::No);
                }
                (Some(confirmed), Some(_), _) => {
                    let collected = self.context.replica.collect(settled, confirmed);
                    collected.map(|done| {
                        if done {
                            Confirmation::Yes
                        } else {
                            Confirmation::No
                        }
                    })
                }
                (Some(confirmed), None, CopyRole::Fallback) => {
                    self.context.replica.confirms_past(settled, confirmed)
                }
                _ => return self.context.replica.confirms(role, settled),
            };
            match answer {
                Ok(answer) => return Ok(answer),
                Err(refusal) => self.context.lease.extend(refusal.lease()?).await?,
            }
        }
    }
}
