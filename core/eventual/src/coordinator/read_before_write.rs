//! Reads before writes that replace versions which this node's copy may lack. A delete without a context
//! replaces everything that was acknowledged before it. A write with a receipt's context replaces the
//! receipt's write.

use super::{Coordinator, KeyReplicas};
use ringkeep_base::error::Result;
use ringkeep_base::planted;
use ringkeep_causality::Payload;
use ringkeep_causality::encoding;
use ringkeep_peers::{ReadRequest, WriteRequest};
use ringkeep_ring::{Consistency, Level, RequestedLevel, Resolver};

impl Coordinator {
    /// Whether other owners must be read before this write is minted.
    pub(super) fn needs_read_first(&self, replicas: &KeyReplicas, request: &WriteRequest) -> bool {
        planted!(DeleteCoversOwnCopy => return false);
        if self.is_alone(replicas) {
            return false;
        }
        match &request.context {
            // With last-write-wins, the clock alone decides.
            None => {
                request.change == Payload::Tombstone
                    && replicas.settings().resolver == Resolver::Siblings
            }
            Some(context) => context.write.is_some_and(|write| {
                let stored = self
                    .context
                    .replica
                    .read_cached(replicas.copy, request.bucket, &request.key)
                    .flatten();
                let record = stored.and_then(|bytes| encoding::decode(&bytes).ok());
                !record.is_some_and(|record| record.clock.covers(write))
            }),
        }
    }

    /// Reads the key at its bucket's read level, and merges the result into this node's copy.
    pub(super) async fn read_before_write(
        &self,
        replicas: &KeyReplicas,
        request: &WriteRequest,
    ) -> Result<()> {
        let level = match request.level {
            level if level.is_local() => Level::Consistency(Consistency::LocalQuorum),
            _ => replicas.settings().r,
        };
        let read = ReadRequest {
            bucket: request.bucket,
            key: request.key.clone(),
            level,
            need: RequestedLevel::Default,
            sloppy: request.sloppy,
            deadline: request.deadline,
            caller: request.caller,
            trace: request.trace,
        };
        let pending = self.context.replica.locks.begin_fetch(
            request.bucket,
            &request.key,
            self.context.replica.clock.now(),
        );
        let (record, _) = self.get(&read).await?;
        let Some(record) = record else { return Ok(()) };
        let merged = self
            .merge_here(replicas.copy, request, &record, &pending)
            .await;
        // The write itself has not been applied yet.
        merged.map_err(|error| error.maybe_applied_if(false))
    }
}
