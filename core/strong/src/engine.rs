//! How a node starts, watches and stops its strong buckets.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Strong;
use super::cache::Evictor;
use super::changed::Pruner;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Epoch, PartitionId};
use ringkeep_engines::{BucketEngine, Doubted, Topologies};
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Report;
use ringkeep_storage::key::Bounds;

impl BucketEngine for Strong {
    fn start(self: Arc<Self>, topologies: &Topologies) {
        let env = &self.replicas.deps.env;
        env.spawn(Arc::clone(&self.local_reads).renew_leases());
        env.spawn(Arc::clone(&self.maintenance).run(Arc::clone(topologies)));
        env.spawn(Arc::clone(&self.replicas.outcomes).expire(env.clone()));
        env.spawn(Arc::clone(&self.replicator).announce_commits());
        env.spawn(Arc::clone(&self.replicator).send_deferred());
        env.spawn(Evictor::new(&self.leader).run(Arc::clone(topologies)));
        env.spawn(Pruner::new(&self.replicas).run());
        env.spawn(Arc::clone(&self.maintenance.transfers).balance_leaders());
    }

    /// Each term contains its epoch, so only the replicas that a new era gives back need preparation.
    fn prepare<'a>(
        &'a self,
        current: &'a Topology,
        next: &'a Topology,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.replicas.doubt_regained(current, next) })
    }

    fn doubt<'a>(&'a self, ranges: &'a [Bounds]) -> BoxFuture<'a, Result<Doubted>> {
        Box::pin(async move {
            let without_other_owner = self.replicas.doubt_ranges(ranges)?;
            Ok(Doubted {
                alone: without_other_owner,
                ..Doubted::default()
            })
        })
    }

    /// The doubted replicas may now catch up from other owners. They have no vote until they have done so.
    fn begin_repair(&self, _: &Doubted) {
        self.replicas.end_salvage();
    }

    fn swept(&self) -> Epoch {
        self.maintenance.swept()
    }

    fn report(&self, report: &mut Report) {
        report.agreed = self.maintenance.moves.agreed();
        report.incomplete = self.replicas.incomplete();
        report.stranded = self.replicas.stranded();
    }

    fn recovering(&self) -> BTreeSet<PartitionId> {
        self.replicas.incomplete()
    }

    /// The shards that had no working leader in the last round.
    fn unsettled(&self) -> usize {
        self.maintenance.unsettled()
    }

    fn metrics(&self) -> Vec<(&'static str, u64)> {
        let own = [
            ("shards_led", self.replicas.led() as u64),
            ("local_reads", self.local_reads.answered()),
        ];
        own.into_iter()
            .chain(self.replicas.caches.metrics())
            .collect()
    }

    fn hand_over(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // Store the remaining time of every lock. If this fails, the next leaders count from an earlier
            // checkpoint.
            let all_due_ms = u64::MAX;
            self.checkpoints.store_due(&self.leader, all_due_ms).await;
            self.replicas.begin_closing();
            self.local_reads.release_leases().await;
            self.maintenance.transfers.resign().await;
        })
    }

    /// The disk already has everything that the next start needs.
    fn close(&self) {}
}
