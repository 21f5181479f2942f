//! Tells the archive what has changed in this node's copies since they had a given Merkle root. A poll names the
//! shards, and pages list their records. A listing that could miss a record fails instead.

mod checkpoints;
mod pages;

pub use pages::StoredCopies;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::copies::CopyId;
use super::store::Replica;
use crate::Eventual;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_base::ids::PartitionId;
use ringkeep_base::settings::Kind;
use ringkeep_peers::current;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::control::{ChangesPage, PolledCopies};

pub(super) use checkpoints::Checkpoints;

/// Shards that a poll checks before other tasks get a turn.
const POLL_STEP_SHARDS: usize = 2_048;

impl Eventual {
    /// Lists the eventual shards of this owner that the archive has to read, and starts a checkpoint in all of them.
    /// `archived` has the roots whose records the archive has. For an absent shard that is the empty tree.
    ///
    /// A shard with an archived root is left out, unless it knows of changes since an archived checkpoint. Its root
    /// can return to an earlier one: the archive may have read a key that was then deleted and collected.
    pub fn poll_changes<'a>(
        &'a self,
        topology: &'a Topology,
        archived: &'a BTreeMap<ShardId, Vec<u128>>,
    ) -> BoxFuture<'a, PolledCopies> {
        let has_copied = move |partition| self.rebalance.has_copied(topology, partition);
        Box::pin(self.replica.poll_changes(topology, archived, has_copied))
    }

    /// Lists the present records of the keys that changed since a checkpoint, or all records if `since` is `None`.
    /// The latter needs no Merkle tree. Start with `after = None`, and continue after the last key of each page.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the checkpoint is gone, or if the copy may have lost records since the poll or the
    /// first page. Poll again then. Errors of the engine.
    pub fn changes_page(
        &self,
        shard: ShardId,
        since: Option<u128>,
        after: Option<&Bytes>,
    ) -> BoxFuture<'_, Result<ChangesPage>> {
        let after = after.cloned();
        let read = move |replica: &Replica| replica.changes_page(shard, since, after.as_ref());
        Box::pin(self.replica.read_off_thread(read))
    }

    /// The shards of which this node holds records without owning them, in order: sloppy writes, and leftover
    /// records. Read them before the last poll, because a fallback copy can drain into this node's own copy.
    ///
    /// # Errors
    /// Errors of the engine, and of a node without a topology.
    pub fn fallback_shards(&self) -> Result<Vec<ShardId>> {
        let topology = current(self.context.source.as_ref())?;
        self.replica.fallback_shards(&topology)
    }

    /// Lists the records of one of the `fallback_shards`. It omits those that were handed over to their owners.
    ///
    /// # Errors
    /// See `fallback_shards`.
    pub fn fallback_page(
        &self,
        shard: ShardId,
        after: Option<&Bytes>,
    ) -> BoxFuture<'_, Result<ChangesPage>> {
        let after = after.cloned();
        Box::pin(async move {
            let topology = current(self.context.source.as_ref())?;
            let read =
                move |replica: &Replica| replica.fallback_page(&topology, shard, after.as_ref());
            self.replica.read_off_thread(read).await
        })
    }
}

impl Replica {
    /// `has_copied` tells whether this node, as a new owner, has finished copying a partition.
    async fn poll_changes(
        &self,
        topology: &Topology,
        archived: &BTreeMap<ShardId, Vec<u128>>,
        has_copied: impl Fn(PartitionId) -> bool,
    ) -> PolledCopies {
        let buckets = eventual_buckets(topology);
        let mut polled = PolledCopies::default();
        let mut checked = 0;
        for partition in topology.partition_ids() {
            let mut owned = Vec::new();
            let mut is_incoming = false;
            for bucket in &buckets {
                if self.owns(topology, partition, bucket) {
                    owned.push(bucket.id);
                    let replica_set = topology.replica_set(partition, bucket);
                    is_incoming |= replica_set.is_incoming(self.number());
                }
            }
            // Checked before and after, because a recovery may end or begin meanwhile.
            let was_complete = self.counts(partition) && (!is_incoming || has_copied(partition));
            let changed = self
                .trees
                .with_checkpoints(partition, |checkpoints, forest| {
                    checkpoints.poll(partition, &owned, forest, archived)
                });
            if !owned.is_empty() {
                match changed.flatten() {
                    Some(changed) => polled.changed.extend(changed),
                    None => polled.unsure.push(partition),
                }
                if !was_complete || !self.counts(partition) {
                    polled.incomplete.push(partition);
                }
            }
            checked += buckets.len();
            if checked >= POLL_STEP_SHARDS {
                checked = 0;
                tokio::task::yield_now().await;
            }
        }
        polled
    }

    fn fallback_shards(&self, topology: &Topology) -> Result<Vec<ShardId>> {
        let buckets = eventual_buckets(topology);
        let mut shards = Vec::new();
        for partition in topology.partition_ids() {
            let sloppy = self.buckets_in(CopyId::fallback(partition))?;
            let is_owned = |bucket: &BucketSettings| self.owns(topology, partition, bucket);
            // The trees would tell these buckets, too, but they may be unknown.
            let stored = if buckets.iter().copied().all(is_owned) {
                Vec::new()
            } else {
                self.buckets_in(partition.into())?
            };
            for bucket in &buckets {
                let is_leftover = stored.contains(&bucket.id) && !is_owned(bucket);
                if is_leftover || sloppy.contains(&bucket.id) {
                    shards.push(ShardId {
                        partition,
                        bucket: bucket.id,
                    });
                }
            }
        }
        Ok(shards)
    }

    fn owns(&self, topology: &Topology, partition: PartitionId, bucket: &BucketSettings) -> bool {
        topology.owners(partition, bucket).contains(&self.number())
    }
}

fn eventual_buckets(topology: &Topology) -> Vec<&BucketSettings> {
    let buckets = topology.buckets.values();
    buckets
        .filter(|bucket| bucket.kind == Kind::Eventual)
        .collect()
}
