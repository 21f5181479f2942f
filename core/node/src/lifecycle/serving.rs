//! The two engines of a node. They exist once the node is a member.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use crate::{NodeCore, archive};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber, PartitionId};
use ringkeep_engines::{BucketEngine, Quarantine, damage_batch};
use ringkeep_eventual::{Eventual, EventualDeps};
use ringkeep_peers::TopologySource;
use ringkeep_ring::Topology;
use ringkeep_storage::Batch;
use ringkeep_strong::{Strong, StrongDeps};

/// An operator creates this file in the data directory to start although deleted keys may return.
const ACCEPT_LOSS: &str = "ACCEPT_LOSS";

/// The data of a member, and the tasks that keep it complete.
#[derive(Debug)]
pub(crate) struct Serving {
    pub(crate) cluster: ClusterId,
    /// This node's number in the topology.
    pub(crate) number: NodeNumber,
    /// When the node began to serve.
    pub(crate) since: tokio::time::Instant,
    pub(crate) strong: Arc<Strong>,
    pub(crate) eventual: Arc<Eventual>,
    /// See [`Quarantine::marked`].
    pub(crate) damages_marked: Arc<AtomicU64>,
}

impl Serving {
    /// Opens and starts the engines of the member `number`.
    pub(crate) async fn open(
        core: &NodeCore,
        topology: &Topology,
        number: NodeNumber,
    ) -> Result<Self> {
        refuse_reviving_loss(core, topology)?;
        let advised = |error| advise_restart(error, core);
        let strong = open_strong(core, number).map_err(advised)?;
        let eventual = open_eventual(core, topology, number)
            .await
            .map_err(advised)?;
        if core.engine.opening().may_have_forgotten() {
            // Both engines have marked their replicas. Sync that first: after `accept_opening`, the next start no
            // longer reports the loss.
            let mut batch = if core.engine.lost_at_opening().is_empty() {
                Batch::new()
            } else {
                damage_batch(topology, number)
            };
            archive::note_power_failure(core, &mut batch)?;
            core.engine.synced(core.engine.apply(batch)?).await?;
            core.engine.accept_opening()?;
        }
        let serving = Self {
            cluster: topology.cluster,
            number,
            since: core.env.now(),
            strong,
            eventual,
            damages_marked: Arc::default(),
        };
        for engine in serving.engines() {
            engine.start(&core.topology.watched());
        }
        let quarantine = Quarantine {
            env: core.env.clone(),
            engine: Arc::clone(&core.engine),
            source: Arc::clone(&core.topology) as Arc<dyn TopologySource>,
            number,
            events: Arc::clone(&core.events),
            bucket_engines: serving.engines(),
            marked: Arc::clone(&serving.damages_marked),
        };
        core.env.spawn(quarantine.run());
        Ok(serving)
    }

    pub(crate) fn engines(&self) -> [Arc<dyn BucketEngine>; 2] {
        [
            Arc::clone(&self.strong) as _,
            Arc::clone(&self.eventual) as _,
        ]
    }

    /// Whether the data of all buckets that were dropped up to an epoch is deleted here.
    pub(crate) fn has_swept(&self, epoch: Epoch) -> bool {
        self.engines().iter().all(|engine| engine.swept() >= epoch)
    }

    /// Partitions whose replicas here may have lost writes, so that they do not count yet.
    pub(crate) fn recovering(&self) -> BTreeSet<PartitionId> {
        self.engines()
            .iter()
            .flat_map(|engine| engine.recovering())
            .collect()
    }
}

/// The engines of a node: none until it is a member.
pub(crate) fn engines(
    serving: &OnceLock<Serving>,
) -> impl Iterator<Item = Arc<dyn BucketEngine>> + use<> {
    serving.get().map(Serving::engines).into_iter().flatten()
}

/// Refuses a start that could bring deleted keys back. The file [`ACCEPT_LOSS`] counts only for the next start.
fn refuse_reviving_loss(core: &NodeCore, topology: &Topology) -> Result<()> {
    let Some(directory) = &core.settings.path else {
        return Ok(());
    };
    let consent = directory.join(ACCEPT_LOSS);
    if std::fs::remove_file(&consent).is_ok() {
        return Ok(());
    }
    let Some(lost) = Eventual::reviving_loss(core.engine.as_ref(), topology)? else {
        return Ok(());
    };
    Err(Error::corrupt(format!(
        "{}; deleted keys of eventual buckets could return from this directory to all members: keep it, start a new \
        node on an empty one, and remove this one from the cluster. If the others lack its data, create the file {} to \
        start with what is left",
        lost.place,
        consent.display()
    )))
}

/// Lets the next start salvage damage that keeps the engines from opening, as after a power failure.
fn advise_restart(error: Error, core: &NodeCore) -> Error {
    if error.kind() != ErrorKind::Corruption || !core.engine.stats().suspects_damage {
        return error;
    }
    if let Err(error) = core.engine.salvage_at_next_start() {
        return error;
    }
    let advice = "Start the node again: it then checks all tables, and keeps what is readable";
    Error::corrupt(format!("{}. {advice}", error.message()))
}

fn open_strong(core: &NodeCore, number: NodeNumber) -> Result<Arc<Strong>> {
    // The uptime continues after a restart of the process, unless the machine has no clock or name for it.
    let boot =
        Some(core.env.boot()).filter(|boot| !boot.is_empty() && core.env.wall().uptime().is_some());
    let boot = boot.map_or_else(|| core.identity.nonce.to_string(), str::to_owned);
    let strong = StrongDeps {
        extension: crate::features::extension(&core.env),
        timer: format!("{} {boot}", core.identity.id),
        env: core.env.clone(),
        engine: Arc::clone(&core.engine),
        hlc: Arc::clone(&core.hlc),
        lease: Arc::clone(&core.lease),
        peers: Arc::clone(&core.peers),
        source: Arc::clone(&core.topology) as Arc<dyn TopologySource>,
        number,
        sessions: Arc::clone(&core.sessions),
        has_wrong_clock: core.clock.is_doubted(),
        throttle: Arc::clone(&core.throttle),
    };
    Strong::open(strong, &core.settings)
}

async fn open_eventual(
    core: &NodeCore,
    topology: &Topology,
    number: NodeNumber,
) -> Result<Arc<Eventual>> {
    let eventual = EventualDeps {
        env: core.env.clone(),
        settings: Arc::clone(&core.settings),
        engine: Arc::clone(&core.engine),
        hlc: Arc::clone(&core.hlc),
        lease: Arc::clone(&core.lease),
        peers: Arc::clone(&core.peers),
        source: Arc::clone(&core.topology) as Arc<dyn TopologySource>,
        number,
        events: Arc::clone(&core.events),
        throttle: Arc::clone(&core.throttle),
        sessions: Arc::clone(&core.sessions),
        checks: Arc::clone(&core.checks),
        rejections: Arc::clone(&core.rejections),
    };
    Eventual::open(eventual, topology).await
}
