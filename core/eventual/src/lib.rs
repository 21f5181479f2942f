//! Eventual buckets, after Dynamo (DeCandia et al., 2007): any owner takes a write, quorums answer, and concurrent
//! writes become siblings.
//!
//! - `replica` has this node's copies of partitions, their Merkle trees, and hints for other owners.
//! - `coordinator` runs reads, writes and scans: it asks enough owners and combines their answers.
//! - `service` answers the coordinators and the repair of other members.
//! - `repair` brings copies back into agreement, moves them, and collects tombstones.

pub mod coordinator;
pub mod repair;
pub mod replica;
pub mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use coordinator::Coordinator;
use repair::{
    AntiEntropy, Collector, CrossDcReplicator, Drain, Exchange, GcParticipant, Handoff,
    HandoffScheduler, Rebalance, Sweep,
};
use replica::{HintLimits, Hints, Limits, Replica};
use ringkeep_base::CollectMap;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::Result;
use ringkeep_base::events::Events;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId};
use ringkeep_base::settings::Settings;
use ringkeep_base::throttle::Throttle;
use ringkeep_engines::{
    BucketEngine, Doubted, Lease, Rejections, RequestChecks, Sessions, Topologies,
};
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Report;
use ringkeep_storage::key::{Bounds, meta_key};
use ringkeep_storage::{Batch, Engine};
use service::ReplicaService;

/// The last value of `Member::skipped` for which this node has marked its copies.
const SKIPPED: &str = "node/skipped";

/// The eventual buckets on this node.
#[derive(Debug)]
pub struct Eventual {
    /// This node's copies.
    pub replica: Arc<Replica>,
    /// Runs the requests of applications.
    pub coordinator: Coordinator,
    /// Answers other members.
    pub service: ReplicaService,
    /// Transfers records between this node and another owner.
    pub exchange: Exchange,
    /// Delivers hints, and runs comparisons.
    pub scheduler: Arc<HandoffScheduler>,
    /// Compares all copies from time to time.
    pub anti_entropy: Arc<AntiEntropy>,
    /// Deletes the data of dropped buckets.
    sweep: Arc<Sweep>,
    /// Collects tombstones.
    pub collector: Arc<Collector>,
    rebalance: Arc<Rebalance>,
    context: Context,
}

/// The components of the node that eventual buckets use.
#[derive(Debug)]
pub struct EventualDeps {
    /// Time, randomness and tasks.
    pub env: Env,
    /// The node's settings.
    pub settings: Arc<Settings>,
    /// The disk.
    pub engine: Arc<dyn Engine>,
    /// The node's clock, from which versions come.
    pub hlc: Arc<Hlc>,
    /// The lease that limits the versions this node may issue.
    pub lease: Arc<Lease>,
    /// The other members.
    pub peers: Arc<Peers>,
    /// The topology.
    pub source: Arc<dyn TopologySource>,
    /// The node's number.
    pub number: NodeNumber,
    /// Publishes the node's events.
    pub events: Arc<Events>,
    /// Sets the pace of repair.
    pub throttle: Arc<Throttle>,
    /// Checks the requests of other members.
    pub checks: Arc<RequestChecks>,
    /// Learns of each stored key.
    pub sessions: Arc<Sessions>,
    /// Counts rejected requests.
    pub rejections: Arc<Rejections>,
}

/// The handles that all parts of the engine share.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    env: Env,
    settings: Arc<Settings>,
    replica: Arc<Replica>,
    hints: Arc<Hints>,
    lease: Arc<Lease>,
    peers: Arc<Peers>,
    source: Arc<dyn TopologySource>,
    events: Arc<Events>,
    throttle: Arc<Throttle>,
}

impl Eventual {
    /// Opens this node's copies. All of them will be compared with their other owners, because this node may have
    /// missed writes during its downtime.
    ///
    /// # Errors
    /// `Corruption`, and errors from the storage engine.
    pub async fn open(deps: EventualDeps, topology: &Topology) -> Result<Arc<Self>> {
        let EventualDeps {
            env,
            settings,
            engine,
            hlc,
            lease,
            peers,
            source,
            events,
            throttle,
            ..
        } = deps;
        let opening = engine.opening();
        let hints = Hints::load(
            Arc::clone(&engine),
            HintLimits::of(&settings),
            env.clone(),
            Arc::clone(&events),
        )?;
        let mut replica = Replica::open(
            engine,
            env.clone(),
            hlc,
            deps.number,
            topology.partitions,
            Limits::of(&settings),
        )?;
        replica.sessions = Some(deps.sessions);
        let replica = Arc::new(replica);
        let hints = Arc::new(hints);
        let context = Context {
            env,
            settings,
            replica,
            hints,
            lease,
            peers,
            source,
            events,
            throttle,
        };
        if opening.may_have_forgotten() {
            context.renew(topology, opening.may_have_lost()).await?;
        }
        context.renew_if_skipped(topology).await?;
        // Before this node serves or sends anything, so that buckets dropped meanwhile do not return.
        context.replica.retire(topology);
        let exchange = Exchange::new(context.clone());
        let handoff = Handoff::new(context.clone());
        let cross_dc = CrossDcReplicator::new(context.clone());
        let scheduler = Arc::new(HandoffScheduler::new(
            context.clone(),
            exchange.clone(),
            handoff,
            cross_dc,
        ));
        scheduler.note_all()?;
        let gc_participant = Arc::new(GcParticipant::new(context.clone()));
        Ok(Arc::new(Self {
            replica: Arc::clone(&context.replica),
            coordinator: Coordinator::new(context.clone()),
            anti_entropy: Arc::new(AntiEntropy::new(
                context.clone(),
                exchange.clone(),
                Arc::clone(&scheduler),
            )),
            sweep: Arc::new(Sweep::new(
                context.env.clone(),
                Arc::clone(&context.replica),
                Arc::clone(&context.hints),
            )),
            collector: Arc::new(Collector::new(context.clone(), Arc::clone(&gc_participant))),
            rebalance: Arc::new(Rebalance::new(context.clone(), exchange.clone())),
            service: ReplicaService {
                context: context.clone(),
                checks: deps.checks,
                rejections: deps.rejections,
                exchange: exchange.clone(),
                scheduler: Arc::clone(&scheduler),
                gc_participant,
            },
            exchange,
            scheduler,
            context,
        }))
    }

    /// The number of hints and fallback copies that this node holds for each member.
    #[must_use]
    pub fn pending_by_member(&self, topology: &Topology) -> BTreeMap<NodeNumber, u64> {
        let mut pending = self.replica.fallbacks().pending_by_owner();
        for member in topology.members.keys() {
            *pending.entry(*member).or_default() += self.context.hints.pending_for(*member);
        }
        pending
    }

    /// Whether this node may be the only one with some writes, because other owners have not confirmed them.
    #[must_use]
    pub fn may_have_sole_copies(&self) -> bool {
        let undelivered = self.replica.fallbacks().pending() + self.context.hints.len();
        undelivered > 0 || self.coordinator.writes_in_flight() > 0
    }

    /// Like `may_have_sole_copies`, but only for acknowledged writes that have failed to reach other owners.
    #[must_use]
    pub fn has_unconfirmed_writes(&self) -> bool {
        self.replica.fallbacks().pending() > 0 || self.coordinator.has_hints_of_sole_copies()
    }

    /// The members of this data centre that have missed writes, with the number of hints and fallback copies for
    /// each. Other data centres are left out, because hints are the usual way in which they get writes.
    #[must_use]
    pub fn behind(&self, topology: &Topology) -> BTreeMap<NodeNumber, u64> {
        let local_dc = topology.data_centre_of(self.replica.number());
        let is_near = |node: &NodeNumber| {
            !topology.is_removed(*node) && topology.data_centre_of(*node) == local_dc
        };
        let copies = self.replica.fallbacks().pending_by_owner();
        let missed = |node| {
            let copies = copies.get(&node).copied().unwrap_or_default();
            (node, self.context.hints.missed_by(node) + copies)
        };
        let local_members = topology.members.keys().copied().filter(is_near);
        local_members
            .map(missed)
            .filter(|(_, count)| *count > 0)
            .collect_map()
    }

    /// The reason why moves or repairs do not end, if that is a slow link.
    #[must_use]
    pub fn slow_link(&self, topology: &Topology) -> Option<ringkeep_base::Error> {
        let Context { hints, peers, .. } = &self.context;
        let has_work = |node| hints.pending_for(node) > 0 || self.rebalance.left() > 0;
        let is_stalled = |node: &NodeNumber| {
            self.exchange.is_too_slow(*node) && !peers.is_down(*node) && has_work(*node)
        };
        topology
            .members
            .keys()
            .copied()
            .find(is_stalled)
            .map(repair::too_slow)
    }
}

impl BucketEngine for Eventual {
    fn start(self: Arc<Self>, topologies: &Topologies) {
        let env = &self.context.env;
        env.spawn(Arc::clone(&self.sweep).run(Arc::clone(topologies)));
        env.spawn(Drain::new(self.context.clone(), self.exchange.clone()).run());
        env.spawn(Arc::clone(&self.rebalance).run(Arc::clone(topologies)));
        env.spawn(Arc::clone(&self.anti_entropy).run());
        env.spawn(Arc::clone(&self.anti_entropy).build());
        env.spawn(Arc::clone(&self.scheduler).run());
        env.spawn(Arc::clone(&self.context.hints).keep());
        env.spawn(Arc::clone(&self.collector).run());
    }

    fn prepare<'a>(
        &'a self,
        current: &'a Topology,
        next: &'a Topology,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if next.eras().gave_up(current) {
                // This node acted on epochs that the new era discarded. Its copies count again once they were
                // compared with other owners.
                self.context.renew(next, true).await?;
            }
            self.context.renew_if_skipped(next).await
        })
    }

    fn doubt<'a>(&'a self, ranges: &'a [Bounds]) -> BoxFuture<'a, Result<Doubted>> {
        Box::pin(self.doubt_copies(ranges))
    }

    fn begin_repair(&self, doubted: &Doubted) {
        self.repair_copies(doubted);
    }

    fn swept(&self) -> Epoch {
        self.sweep.swept()
    }

    fn report(&self, report: &mut Report) {
        self.rebalance.report(report);
        report.recovering = self.recovering();
    }

    fn recovering(&self) -> BTreeSet<PartitionId> {
        let copies = self.replica.copies().all().into_iter();
        copies
            .filter(|(_, copy)| copy.recovering)
            .map(|(partition, _)| partition)
            .collect()
    }

    /// Copies that recover or move, keys that only some owners have collected, hints, and fallback copies, once
    /// for each owner that lacks one.
    fn unsettled(&self) -> usize {
        let undelivered = self.replica.fallbacks().pending() + self.context.hints.len();
        let copies = self.recovering().len() + self.collector.ordered() + self.rebalance.left();
        copies.saturating_add(usize::try_from(undelivered).unwrap_or(usize::MAX))
    }

    fn metrics(&self) -> Vec<(&'static str, u64)> {
        let Self {
            replica,
            scheduler,
            collector,
            ..
        } = self;
        let hints = self.context.hints.stats();
        let fallbacks = replica.fallbacks();
        let exchanged = scheduler.exchanged();
        let shipped = scheduler.cross_dc().shipped();
        let collected = collector.collected();
        vec![
            ("replicas_held", replica.copies().all().len() as u64),
            ("replicas_damaged", replica.damaged()),
            ("fallback_replicas", fallbacks.all().len() as u64),
            ("fallback_bytes", fallbacks.bytes()),
            ("fallback_drained", fallbacks.drained()),
            ("hints_pending", hints.keys),
            ("hints_bytes", hints.bytes),
            ("hints_delivered", hints.delivered),
            ("hints_collapsed", hints.collapsed),
            ("comparisons_pending", hints.partitions),
            ("anti_entropy_compared", exchanged.compared),
            ("anti_entropy_pulled", exchanged.pulled),
            ("anti_entropy_pushed", exchanged.pushed),
            ("anti_entropy_equal", exchanged.equal),
            ("anti_entropy_bytes", exchanged.bytes),
            (
                "anti_entropy_oldest_ms",
                u64::try_from(self.anti_entropy.oldest().as_millis()).unwrap_or(u64::MAX),
            ),
            ("move_pulled", self.rebalance.exchanged().pulled),
            ("cross_dc_hints_pending", scheduler.cross_dc().backlog()),
            ("cross_dc_records", shipped.records),
            ("cross_dc_bytes", shipped.bytes),
            ("cross_dc_raw_bytes", shipped.raw_bytes),
            ("merkle_trees_wanted", replica.trees.wanted().len() as u64),
            ("merkle_trees_built", replica.trees.built()),
            ("siblings_written", replica.sibling_stats().writes()),
            ("siblings_max", replica.sibling_stats().max()),
            ("tombstone_gc_removed", collected.removed),
            ("tombstone_gc_truncated", collected.truncated),
            ("tombstone_gc_pending", collected.pending),
            ("tombstone_gc_waits_for", collector.waits_for().len() as u64),
        ]
    }

    /// Any owner coordinates, so there is nothing to pass on.
    fn hand_over(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    fn close(&self) {
        // If this fails, no hint is lost: the next start compares whole copies.
        let _stored = self.context.hints.store();
        // If this fails, the trees are rebuilt.
        let _stored = self.replica.trees.store(self.replica.engine().as_ref());
    }
}

impl Context {
    /// Gives all copies new actor numbers, durably, before any of them creates versions. Needed if this node may
    /// have lost writes that other nodes have. If acknowledged writes may be `lost` too, no copy counts in reads
    /// until it was compared with its other owners.
    async fn renew(&self, topology: &Topology, lost: bool) -> Result<()> {
        let me = self.replica.number();
        let engine = self.replica.engine();
        let owned = || {
            topology
                .partition_ids()
                .filter(move |partition| topology.owns_any(me, *partition))
        };
        while let Err(refusal) = self.replica.renew_copies(owned(), lost) {
            self.lease.extend(refusal.lease()?).await?;
        }
        engine.synced(engine.apply(Batch::new())?).await
    }

    /// Marks all copies as recovering if this node was left out of a move or a load. Call it before the node
    /// serves under this topology.
    async fn renew_if_skipped(&self, topology: &Topology) -> Result<()> {
        let skipped = topology
            .members
            .get(&self.replica.number())
            .map(|member| member.skipped);
        let Some(skipped) = skipped.filter(|epoch| *epoch != Epoch::default()) else {
            return Ok(());
        };
        let engine = self.replica.engine();
        let skipped = Bytes::from(skipped.to_string());
        if engine.get(&meta_key(SKIPPED))?.as_ref() != Some(&skipped) {
            self.renew(topology, true).await?;
            let mut batch = Batch::new();
            batch.put(meta_key(SKIPPED), skipped);
            engine.apply(batch)?;
        }
        Ok(())
    }

    /// Whether a scan must not use this node's copies, because one may have lost writes. A new owner's copies
    /// can be used: the present owners list what is missing.
    fn may_lack_writes(&self, bucket: BucketId) -> bool {
        let Some(topology) = self.source.current() else {
            return true;
        };
        let Some(settings) = topology.buckets.get(&bucket) else {
            return true;
        };
        let is_incoming = |partition| {
            topology
                .replica_set(partition, settings)
                .is_incoming(self.replica.number())
        };
        let copies = self.replica.copies().all();
        copies
            .iter()
            .any(|(partition, copy)| copy.recovering && !is_incoming(*partition))
    }
}
