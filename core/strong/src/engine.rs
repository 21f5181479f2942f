//! How a node starts, watches and stops its strong buckets.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Strong;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_base::ids::PartitionId;
use ringkeep_engines::{BucketEngine, Topologies};
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Report;

impl BucketEngine for Strong {
    fn start(self: Arc<Self>, topologies: &Topologies) {
        self.deps.env.spawn(Arc::clone(&self).renew_leases());
        self.deps.env.spawn(Arc::clone(&self).maintain_leaders(Arc::clone(topologies)));
    }

    /// Each term contains its epoch, so replicas need no preparation.
    fn prepare<'a>(&'a self, _: &'a Topology, _: &'a Topology) -> BoxFuture<'a, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn report(&self, report: &mut Report) {
        (report.agreed, report.incomplete) = (self.agreed(), self.incomplete());
    }

    fn recovering(&self) -> BTreeSet<PartitionId> {
        self.incomplete()
    }

    /// The shards that had no working leader in the last round.
    fn unsettled(&self) -> usize {
        Strong::unsettled(self)
    }

    fn metrics(&self) -> Vec<(&'static str, u64)> {
        vec![("shards_led", self.led() as u64), ("local_reads", self.local_reads.answered())]
    }

    fn hand_over(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // If this fails, the next leaders count from an earlier checkpoint.
            self.checkpoint_locks(u64::MAX).await;
            self.resign().await;
        })
    }

    /// Replicas keep nothing only in memory that a start needs.
    fn close(&self) {}
}
