//! Reads before writes that replace versions which this node's copy may lack. A delete without a context
//! replaces everything that was acknowledged before it. A write with a receipt's context replaces the
//! receipt's write.

use bytes::Bytes;

use super::{Coordinator, KeyReplicas};
use ringkeep_base::error::Result;
use ringkeep_base::ids::Dot;
use ringkeep_base::planted;
use ringkeep_causality::Payload;
use ringkeep_causality::encoding;
use ringkeep_peers::{ReadRequest, WriteRequest};
use ringkeep_ring::{Consistency, Level, RequestedLevel, Resolver};

impl Coordinator {
    /// Whether other owners must be read before this write gets its version.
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
            Some(context) => context
                .write
                .is_some_and(|write| !self.is_known_here(replicas, request, write)),
        }
    }

    /// Whether this node's copy has seen an earlier write of the key. False if only the disk could tell.
    fn is_known_here(&self, replicas: &KeyReplicas, request: &WriteRequest, write: Dot) -> bool {
        let replica = &self.context.replica;
        let cached = replica.read_cached(replicas.copy, request.bucket, &request.key);
        let Some(bytes) = cached.flatten() else {
            return false;
        };
        encoding::decode(&bytes).is_ok_and(|record| record.clock.covers(write))
    }

    /// Reads the key at its bucket's read level, and merges the result into this node's copy.
    pub(super) async fn read_before_write(
        &self,
        replicas: &KeyReplicas,
        request: &WriteRequest,
    ) -> Result<()> {
        let level = if request.level.is_local() {
            Level::Consistency(Consistency::LocalQuorum)
        } else {
            replicas.settings().r
        };
        let read = ReadRequest {
            reply_bytes_max: u32::MAX,
            bucket: request.bucket,
            // A fetch from a slow owner outlives the write, whose whole request a slice would keep in memory.
            key: Bytes::copy_from_slice(&request.key),
            level,
            // Only a forwarded read uses this form of the level. This node coordinates the read itself.
            need: RequestedLevel::Default,
            sloppy: request.sloppy,
            deadline: request.deadline,
            caller: request.caller,
            trace: request.trace,
        };
        // Until the merge, the key must not be collected here: an old record could bring it back.
        let pending = self.context.replica.locks.begin_fetch(
            request.bucket,
            &request.key,
            self.context.replica.clock.now(),
        );
        let (record, _own_clock) = self.get(&read).await?;
        let Some(record) = record else { return Ok(()) };
        let merged = self
            .merge_here(replicas.copy, request, &record, &pending)
            .await;
        // The merge may have been applied, but the write itself has not.
        merged.map_err(|error| error.maybe_applied_if(false))
    }
}
