//! Removes leftover records: those in an owner's copy whose bucket this node no longer owns there,
//! after a change of replicas or owners. They are removed key by key, as the copy stays for other
//! buckets.

use bytes::Bytes;

use super::copies::{CopyId, CopyState};
use super::page::PageQuery;
use super::refusal::Refusal;
use super::store::{Replica, Target};
use ringkeep_base::ids::{Actor, BucketId, PartitionId};
use ringkeep_causality::decode;
use ringkeep_ring::Topology;

/// Keys removed per call, before other tasks get a turn.
const STEP_ITEMS: usize = 128;
/// Most bytes read per call.
const STEP_BYTES: usize = 256 << 10;

impl Replica {
    /// The buckets of leftover records in a copy. `None` while the copy's trees are unknown.
    #[must_use]
    pub fn leftover_buckets(
        &self,
        topology: &Topology,
        partition: PartitionId,
    ) -> Option<Vec<BucketId>> {
        // A bucket that this topology does not know is new, or was dropped and is deleted elsewhere.
        let is_leftover = |bucket| {
            let settings = topology.buckets.get(&bucket);
            settings.is_some_and(|settings| {
                !topology
                    .owners(partition, settings)
                    .contains(&self.number())
            })
        };
        let trees = self.trees.summaries(partition, is_leftover)?;
        Some(trees.into_iter().map(|tree| tree.bucket).collect())
    }

    /// Gives a copy a new actor number. Call this before it forgets anything, so that no dot is issued twice.
    ///
    /// # Errors
    /// `Refusal::Lease` as for `mint`, and errors of the engine.
    pub fn renumber(&self, partition: PartitionId) -> Result<(), Refusal> {
        self.copies
            .replace(partition, self.engine.as_ref(), |copy| {
                let actor = self.clock.copy_number()?;
                Ok::<_, Refusal>(Some(CopyState { actor, ..copy }))
            })?;
        Ok(())
    }

    /// Removes a page of a bucket's records after a key. Returns the key to continue after, or `None` at the
    /// end. Records with versions that were minted under the current actor number stay until the next try.
    ///
    /// # Errors
    /// `Refusal::Lease` as for `mint`, `Corruption`, and errors of the engine.
    pub fn forget(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        after: Option<Bytes>,
    ) -> Result<Option<Bytes>, Refusal> {
        let copy = CopyId::from(partition);
        let after = after.map(|key| (bucket, key));
        let query = PageQuery {
            bucket: Some(bucket),
            ..PageQuery::of(copy, after, STEP_ITEMS, STEP_BYTES)
        };
        let page = self.page(&query)?;
        for item in &page.items {
            self.forget_one(Target {
                copy,
                bucket,
                key: &item.key,
            })?;
        }
        if !page.more {
            return Ok(None);
        }
        Ok(page.items.last().map(|item| item.key.clone()))
    }

    fn forget_one(&self, target: Target<'_>) -> Result<(), Refusal> {
        let open = self.open_copy(target.copy)?;
        let _stripe = self.locks.stripe(target.bucket, target.key).lock.lock();
        let Some(before) = self.engine.get(&target.engine_key(&open))? else {
            return Ok(());
        };
        let present = Actor {
            node: self.number(),
            copy: open.state.actor,
        };
        if decode(&before)?.clock.get(present).is_none() {
            // Before and after, because a poll in between would report the removal as a collection.
            self.trees.hand_over(target.copy.partition, target.bucket);
            self.write(&open, target, Some(&before), None)?;
            self.trees.hand_over(target.copy.partition, target.bucket);
        }
        Ok(())
    }
}
