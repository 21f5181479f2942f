//! Metrics of this node, and measurements for the program that it runs in.

use super::problems::ProblemKind;
use super::{Operation, OperationLatency};
use crate::lifecycle::engines;
use crate::{Node, NodeCore};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_base::ids::NodeNumber;
use ringkeep_membership::Members;
use ringkeep_peers::{TaskReport, TopologySource};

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

/// All metrics, by name.
pub(crate) fn metrics_now(core: &NodeCore) -> Vec<(String, f64)> {
    let stats = core.engine.stats();
    #[expect(
        clippy::cast_precision_loss,
        reason = "a gauge needs 53 bits at the most"
    )]
    let gauge = |value: u64| value as f64;
    let mut metrics = vec![
        ("engine_memory_bytes".to_owned(), gauge(stats.memory_bytes)),
        ("engine_log_bytes".to_owned(), gauge(stats.log_bytes)),
        ("engine_table_bytes".to_owned(), gauge(stats.table_bytes)),
        ("engine_tables".to_owned(), gauge(stats.tables)),
        ("engine_batches_applied".to_owned(), gauge(stats.applied.0)),
        (
            "engine_background_failures".to_owned(),
            gauge(stats.background_failures),
        ),
        ("engine_damages".to_owned(), gauge(stats.damages)),
        (
            "replicas_out_of_sync".to_owned(),
            gauge(core.health.unsettled() as u64),
        ),
        (
            "partitions_lost".to_owned(),
            gauge(
                core.topology
                    .current()
                    .map_or(0, |topology| topology.lost.len()) as u64,
            ),
        ),
        (
            "partitions_moving".to_owned(),
            gauge(
                core.topology
                    .current()
                    .map_or(0, |t| t.move_plan().moving()) as u64,
            ),
        ),
        (
            "version_in_use".to_owned(),
            gauge(core.topology.current().map_or(0, |t| t.version).into()),
        ),
        (
            "topology_epoch".to_owned(),
            gauge(core.topology.current().map_or(0, |t| t.epoch.number)),
        ),
        (
            "gossip_bytes_sent".to_owned(),
            gauge(core.gossip.bytes_sent()),
        ),
        (
            "requests_refused_overloaded".to_owned(),
            gauge(core.pool.refused()),
        ),
        ("clock_lead_ms".to_owned(), gauge(core.clock.lead_ms())),
        (
            "background_share".to_owned(),
            core.latencies.throttle.share(),
        ),
        ("events".to_owned(), gauge(core.events.last())),
    ];
    let of_engines = engines(&core.serving).flat_map(|engine| engine.metrics());
    metrics.extend(of_engines.map(|(name, value)| (name.to_owned(), gauge(value))));
    let of_archive = core.archive_status.metrics().into_iter();
    metrics.extend(of_archive.map(|(name, value)| (name.to_owned(), value)));
    let problems = core.problems.current();
    let there = |kind: ProblemKind| {
        if problems.contains_key(&kind) {
            1.0
        } else {
            0.0
        }
    };
    metrics.extend(ProblemKind::ALL.map(|kind| (format!("problem_{}", kind.name()), there(kind))));
    let refused = core.rejections.counts();
    metrics.extend(
        refused
            .into_iter()
            .map(|(what, count)| (format!("refused_{what}"), gauge(count))),
    );
    metrics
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

    /// Checks whether every key can be read and written through this node. For an ephemeral node that has been
    /// ready, some keys are enough: all replicas would otherwise go out of service together.
    ///
    /// # Errors
    /// `QuorumUnavailable`, `StorageFull` or `Io` with the reason.
    pub fn check_ready(&self) -> Result<()> {
        self.core().health.check_serves()
    }

    /// Checks what `ready` waits for. For an ephemeral node, that is more than `check_ready`.
    ///
    /// # Errors
    /// `QuorumUnavailable`, `StorageFull` or `Io` with the reason.
    pub fn check_started(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.core()
                .health
                .check_started(ringkeep_store::Readiness::Now)
                .await
        })
    }

    /// The load and clock of each member, including this node.
    #[must_use]
    pub fn peer_loads(&self) -> Vec<PeerLoad> {
        let Some(topology) = self.core().topology.current() else {
            return Vec::new();
        };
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
                clock_ahead_ms: if own {
                    Some(0)
                } else {
                    self.core().clock.ahead_ms(number)
                },
            }
        };
        topology.members.keys().copied().map(load_of).collect()
    }

    /// The tasks that run on this node, and those that ended recently.
    #[must_use]
    pub fn tasks(&self) -> Vec<TaskReport> {
        self.core().administration.reports()
    }
}
