//! The parts of a node that hold and serve data: its copies, the coordinator, strong buckets, and repair. They
//! exist once the node is a member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::NodeCore;
use crate::topology::renew_if_skipped;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_coordinator::in_flight::InFlightLimit;
use ringkeep_coordinator::{Coordinator, CoordinatorDeps};
use ringkeep_peers::TopologySource;
use ringkeep_repair::{
    AntiEntropy, Collector, CrossDcReplicator, Drain, Exchange, GcParticipant, Handoff, HandoffScheduler,
    Quarantine, Rebalance, RepairContext, StrongDamageHandler, Sweep,
};
use ringkeep_replica::{Lease, Limits, Replica};
use ringkeep_ring::Topology;
use ringkeep_storage::{Batch, Engine};
use ringkeep_strong::{Strong, StrongDeps};

/// The data of a member, and the tasks that keep it complete.
#[derive(Debug)]
pub(crate) struct Serving {
    pub(crate) replica: Arc<Replica>,
    pub(crate) coordinator: Coordinator,
    pub(crate) exchange: Exchange,
    pub(crate) scheduler: Arc<HandoffScheduler>,
    pub(crate) sweep: Arc<Sweep>,
    pub(crate) collector: Arc<Collector>,
    pub(crate) gc_participant: Arc<GcParticipant>,
    pub(crate) rebalance: Arc<Rebalance>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) strong: Arc<Strong>,
}

impl Serving {
    /// Opens the copies of the member `number`, and starts their repair.
    pub(crate) async fn open(core: &NodeCore, topology: &Topology, number: NodeNumber) -> Result<Self> {
        let settings = &core.settings;
        let replica = Arc::new(Replica::open(
            Arc::clone(&core.engine),
            core.env.clone(),
            Arc::clone(&core.hlc),
            number,
            topology.partitions,
            Limits::of(settings),
        )?);
        if core.engine.opening().may_have_forgotten() {
            renew(&replica, &core.lease, topology, core.engine.opening().may_have_lost()).await?;
        }
        renew_if_skipped(&replica, &core.lease, topology).await?;
        let coordinator = Coordinator::new(CoordinatorDeps {
            env: core.env.clone(),
            replica: Arc::clone(&replica),
            peers: Arc::clone(&core.peers),
            source: Arc::clone(&core.topology) as Arc<dyn TopologySource>,
            hints: Arc::clone(&core.hints),
            lease: Arc::clone(&core.lease),
            in_flight: InFlightLimit::new(settings),
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            clock_skew_max_ms: settings.limits.clock_skew_ms,
        });
        let strong = open_strong(core, number).await?;
        core.env.spawn(Arc::clone(&strong).maintain_leaders(core.topology.watched()));
        // Before this node serves or sends anything, so that buckets dropped meanwhile do not return.
        replica.retire(topology);
        let sweep = Arc::new(Sweep::new(core.env.clone(), Arc::clone(&replica), Arc::clone(&core.hints)));
        core.env.spawn(Arc::clone(&sweep).run(core.topology.watched()));
        let exchange = Exchange::new(repair_context(core, &replica), settings);
        let (scheduler, anti_entropy, rebalance) = start_repair(core, &replica, exchange.clone(), &strong)?;
        let (collector, gc_participant) = start_collecting(core, &replica);
        Ok(Self {
            replica,
            coordinator,
            exchange,
            scheduler,
            sweep,
            collector,
            gc_participant,
            rebalance,
            anti_entropy,
            strong,
        })
    }

    /// Partitions whose replicas here may have lost writes, so that they do not count yet.
    pub(crate) fn recovering(&self) -> BTreeSet<PartitionId> {
        &self.strong.incomplete() | &self.recovering_copies()
    }

    /// The same for eventual buckets only.
    pub(crate) fn recovering_copies(&self) -> BTreeSet<PartitionId> {
        let copies = self.replica.copies().all().into_iter();
        copies.filter(|(_, copy)| copy.recovering).map(|(partition, _)| partition).collect()
    }
}

/// Opens the replicas of strong buckets.
async fn open_strong(core: &NodeCore, number: NodeNumber) -> Result<Arc<Strong>> {
    // The uptime continues after a restart of the process, unless the machine has no clock or name for it.
    let boot = Some(core.env.boot()).filter(|boot| !boot.is_empty() && core.env.wall().uptime().is_some());
    let boot = boot.map_or_else(|| core.identity.nonce.to_string(), str::to_owned);
    let strong = StrongDeps {
        timer: format!("{} {boot}", core.identity.id),
        env: core.env.clone(),
        engine: Arc::clone(&core.engine),
        hlc: Arc::clone(&core.hlc),
        lease: Arc::clone(&core.lease),
        peers: Arc::clone(&core.peers),
        source: Arc::clone(&core.topology) as Arc<dyn TopologySource>,
        number,
        has_wrong_clock: core.clock.is_doubted(),
        throttle: Arc::clone(&core.throttle),
    };
    let strong = Strong::open(strong, &core.settings)?;
    if core.engine.opening().may_have_forgotten() {
        // Sync the notes about lost batches first. After `accept_opening`, the next start no longer reports
        // the loss.
        core.engine.synced(core.engine.apply(Batch::new())?).await?;
        core.engine.accept_opening()?;
    }
    Ok(strong)
}

/// Dependencies of the repair tasks.
fn repair_context(core: &NodeCore, replica: &Arc<Replica>) -> RepairContext {
    RepairContext {
        env: core.env.clone(),
        replica: Arc::clone(replica),
        peers: Arc::clone(&core.peers),
        source: Arc::clone(&core.topology) as Arc<dyn TopologySource>,
        hints: Arc::clone(&core.hints),
        lease: Arc::clone(&core.lease),
        events: Arc::clone(&core.events),
        throttle: Arc::clone(&core.throttle),
    }
}

/// Starts hinted handoff, anti-entropy, rebalancing and draining of fallback copies. All copies are first
/// compared with their other owners, because this node may have missed writes during its downtime.
fn start_repair(
    core: &NodeCore,
    replica: &Arc<Replica>,
    exchange: Exchange,
    strong: &Arc<Strong>,
) -> Result<(Arc<HandoffScheduler>, Arc<AntiEntropy>, Arc<Rebalance>)> {
    let (context, settings) = (|| repair_context(core, replica), &core.settings);
    let strong = Arc::clone(strong);
    let strong_damage = StrongDamageHandler(Box::new(move |ranges| strong.damaged(ranges)));
    core.env.spawn(Drain::new(context(), exchange.clone()).run());
    let rebalance = Arc::new(Rebalance::new(context(), exchange.clone()));
    core.env.spawn(Arc::clone(&rebalance).run(core.topology.watched()));
    let (handoff, cross_dc) =
        (Handoff::new(context(), settings), CrossDcReplicator::new(context(), settings));
    let scheduler = Arc::new(HandoffScheduler::new(context(), exchange.clone(), handoff, cross_dc));
    scheduler.note_all()?;
    let interval = Duration::from_millis(settings.repair.anti_entropy_interval_ms);
    let anti_entropy = AntiEntropy::new(context(), exchange, Arc::clone(&scheduler), interval);
    let anti_entropy = Arc::new(anti_entropy);
    core.env.spawn(Quarantine::new(context(), Arc::clone(&scheduler), strong_damage).run());
    core.env.spawn(Arc::clone(&anti_entropy).run());
    core.env.spawn(Arc::clone(&anti_entropy).build());
    core.env.spawn(Arc::clone(&scheduler).run());
    core.env.spawn(Arc::clone(&core.hints).keep());
    Ok((scheduler, anti_entropy, rebalance))
}

/// Starts tombstone garbage collection.
fn start_collecting(core: &NodeCore, replica: &Arc<Replica>) -> (Arc<Collector>, Arc<GcParticipant>) {
    let gc_participant = Arc::new(GcParticipant::new(repair_context(core, replica)));
    let collector =
        Collector::new(repair_context(core, replica), Arc::clone(&gc_participant), &core.settings);
    let collector = Arc::new(collector);
    core.env.spawn(Arc::clone(&collector).run());
    (collector, gc_participant)
}

/// Gives all copies new actor numbers, durably, before any of them creates versions. Needed if this node may
/// have lost writes that other nodes have. If acknowledged writes may be `lost` too, no copy counts in reads
/// until it was compared with its other owners.
pub(crate) async fn renew(replica: &Replica, lease: &Lease, topology: &Topology, lost: bool) -> Result<()> {
    let me = replica.number();
    let owned = || topology.partition_ids().filter(move |partition| topology.owns_any(me, *partition));
    while let Err(refusal) = replica.renew_copies(owned(), lost) {
        lease.extend(refusal.lease()?).await?;
    }
    let engine: &dyn Engine = replica.engine().as_ref();
    let barrier = engine.apply(Batch::new())?;
    engine.synced(barrier).await
}
