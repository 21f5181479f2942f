//! Metrics of this node, and measurements for the program that it runs in.

use super::problems::ProblemKind;
use super::{Operation, OperationLatency};
use crate::{Node, NodeCore};
use ringkeep_base::error::Result;
use ringkeep_base::ids::NodeNumber;
use ringkeep_membership::Members;
use ringkeep_peers::{JobReport, TopologySource};
use ringkeep_repair::CrossDcReplicator;

/// A member's load and clock, as known to this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerLoad {
    /// The member's number.
    pub number: u32,
    /// Operations in progress at the member, rounded up to a power of two. `None` if unknown.
    pub load: Option<u64>,
    /// How far the member's clock is ahead of this node's, in milliseconds. Negative if it is
    /// behind, `None` if unknown.
    pub clock_ahead_ms: Option<i64>,
}

impl NodeCore {
    /// All metrics, by name.
    pub(crate) fn metrics_now(&self) -> Vec<(String, f64)> {
        let stats = self.engine.stats();
        #[expect(clippy::cast_precision_loss, reason = "a gauge needs 53 bits at the most")]
        let gauge = |value: u64| value as f64;
        let (fallback_replicas, fallback_bytes, fallback_drained) = self.fallbacks();
        // Copies that this node holds as an owner, or has not handed over yet.
        let replicas = self.serving.get().map_or(0, |serving| serving.replica.copies().all().len() as u64);
        let mut metrics = vec![
            ("engine_memory_bytes".to_owned(), gauge(stats.memory_bytes)),
            ("engine_log_bytes".to_owned(), gauge(stats.log_bytes)),
            ("engine_table_bytes".to_owned(), gauge(stats.table_bytes)),
            ("engine_tables".to_owned(), gauge(stats.tables)),
            ("engine_batches_applied".to_owned(), gauge(stats.applied.0)),
            ("engine_background_failures".to_owned(), gauge(stats.background_failures)),
            ("engine_damages".to_owned(), gauge(stats.damages)),
            ("replicas_out_of_sync".to_owned(), gauge(self.unsettled() as u64)),
            ("replicas_held".to_owned(), gauge(replicas)),
            (
                "partitions_lost".to_owned(),
                gauge(self.topology.current().map_or(0, |topology| topology.lost.len()) as u64),
            ),
            (
                "shards_led".to_owned(),
                gauge(self.serving.get().map_or(0, |serving| serving.strong.led()) as u64),
            ),
            ("partitions_moving".to_owned(), gauge(self.topology.current().map_or(0, |t| t.moving()) as u64)),
            ("fallback_replicas".to_owned(), gauge(fallback_replicas)),
            ("fallback_bytes".to_owned(), gauge(fallback_bytes)),
            ("fallback_drained".to_owned(), gauge(fallback_drained)),
            ("version_in_use".to_owned(), gauge(self.topology.current().map_or(0, |t| t.version).into())),
            ("topology_epoch".to_owned(), gauge(self.topology.current().map_or(0, |t| t.epoch.number))),
            ("gossip_bytes_sent".to_owned(), gauge(self.gossip.bytes_sent())),
            ("requests_refused_overloaded".to_owned(), gauge(self.accounts.refused())),
            ("clock_lead_ms".to_owned(), gauge(self.clock.lead_ms())),
            ("background_share".to_owned(), self.latencies.throttle.share()),
            ("events".to_owned(), gauge(self.events.last())),
        ];
        metrics
            .extend(self.repair_metrics().into_iter().map(|(name, value)| (name.to_owned(), gauge(value))));
        let collection = self.collection_metrics();
        metrics.extend(collection.into_iter().map(|(name, value)| (name.to_owned(), gauge(value))));
        let problems = self.problems.current();
        let there = |kind: ProblemKind| if problems.contains_key(&kind) { 1.0 } else { 0.0 };
        metrics.extend(ProblemKind::ALL.map(|kind| (format!("problem_{}", kind.name()), there(kind))));
        let refused = self.rejections.counts();
        metrics.extend(refused.into_iter().map(|(what, count)| (format!("refused_{what}"), gauge(count))));
        metrics
    }

    /// The fallback copies: their number, their size in bytes, and how many were delivered.
    fn fallbacks(&self) -> (u64, u64, u64) {
        self.serving.get().map_or((0, 0, 0), |serving| {
            let fallbacks = serving.replica.fallbacks();
            (fallbacks.all().len() as u64, fallbacks.bytes(), fallbacks.drained())
        })
    }

    /// Metrics of the collection.
    fn collection_metrics(&self) -> [(&'static str, u64); 4] {
        let serving = self.serving.get();
        let collected = serving.map(|serving| serving.collector.collected()).unwrap_or_default();
        let waits_for = serving.map_or(0, |serving| serving.collector.waits_for().len());
        [
            ("tombstone_gc_removed", collected.removed),
            ("tombstone_gc_truncated", collected.truncated),
            ("tombstone_gc_pending", collected.pending),
            ("tombstone_gc_waits_for", waits_for as u64),
        ]
    }

    fn repair_metrics(&self) -> [(&'static str, u64); 21] {
        let hints = self.hints.stats();
        let exchanged = self.serving.get().map(|serving| serving.scheduler.exchanged()).unwrap_or_default();
        let moved = self.serving.get().map(|serving| serving.rebalance.exchanged()).unwrap_or_default();
        let cross_dc = self.serving.get().map(|serving| serving.scheduler.cross_dc());
        let shipped = cross_dc.map(CrossDcReplicator::shipped).unwrap_or_default();
        let wanted = self.serving.get().map_or(0, |serving| serving.replica.trees_wanted().len());
        let oldest = self.serving.get().map(|serving| serving.anti_entropy.oldest()).unwrap_or_default();
        let oldest_ms = u64::try_from(oldest.as_millis()).unwrap_or(u64::MAX);
        [
            ("hints_pending", hints.keys),
            ("hints_bytes", hints.bytes),
            ("hints_delivered", hints.delivered),
            ("hints_collapsed", hints.collapsed),
            ("comparisons_pending", hints.partitions),
            ("anti_entropy_compared", exchanged.compared),
            ("anti_entropy_pulled", exchanged.pulled),
            ("anti_entropy_pushed", exchanged.pushed),
            ("anti_entropy_equal", exchanged.equal),
            ("move_pulled", moved.pulled),
            ("anti_entropy_bytes", exchanged.bytes),
            ("cross_dc_hints_pending", cross_dc.map_or(0, CrossDcReplicator::backlog)),
            ("cross_dc_records", shipped.records),
            ("cross_dc_bytes", shipped.bytes),
            ("cross_dc_raw_bytes", shipped.raw_bytes),
            ("anti_entropy_oldest_ms", oldest_ms),
            ("merkle_trees_wanted", wanted as u64),
            ("replicas_damaged", self.serving.get().map_or(0, |serving| serving.replica.damaged())),
            (
                "siblings_written",
                self.serving.get().map_or(0, |serving| serving.replica.sibling_stats().writes()),
            ),
            ("siblings_max", self.serving.get().map_or(0, |serving| serving.replica.sibling_stats().max())),
            ("merkle_trees_built", self.serving.get().map_or(0, |serving| serving.replica.trees_built())),
        ]
    }
}

impl Node {
    /// Number of operations in progress, for the application and for clients. Closing
    /// the node waits for them.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.core().gate.under_way()
    }

    /// Latencies of the operations that this node ran for its application and for clients. Forwarded requests
    /// count at the member that forwarded them.
    #[must_use]
    pub fn operations(&self) -> Vec<(Operation, OperationLatency)> {
        self.core().latencies.by_operation()
    }

    /// Checks whether every key can be read and written through this node.
    ///
    /// # Errors
    /// `QuorumUnavailable`, `StorageFull` or `Io` with the reason.
    pub fn check_ready(&self) -> Result<()> {
        self.core().check_ready()
    }

    /// Checks what `ready` waits for. For an ephemeral node, that is more than `check_ready`.
    ///
    /// # Errors
    /// `QuorumUnavailable`, `StorageFull` or `Io` with the reason.
    pub async fn check_started(&self) -> Result<()> {
        self.core().check_started().await
    }

    /// The load and clock of each member, including this node.
    #[must_use]
    pub fn peer_loads(&self) -> Vec<PeerLoad> {
        let Some(topology) = self.core().topology.current() else { return Vec::new() };
        let me = self.core().topology.number();
        let load_of = |number: NodeNumber| {
            let own = me == Some(number);
            let load = if own {
                Some(self.core().gate.workload())
            } else {
                let state = |members: &mut Members| members.state(number).map(|state| state.load);
                self.core().topology.with_members(state).flatten()
            };
            PeerLoad {
                number: number.0,
                // The exponent is input from a peer.
                load: load.map(|exponent| 1_u64.checked_shl(exponent).unwrap_or(u64::MAX)),
                clock_ahead_ms: if own { Some(0) } else { self.core().clock.ahead_ms(number) },
            }
        };
        topology.members.keys().copied().map(load_of).collect()
    }

    /// The jobs that run on this node, and those that ended recently.
    #[must_use]
    pub fn jobs(&self) -> Vec<JobReport> {
        self.core().administration.reports()
    }
}
