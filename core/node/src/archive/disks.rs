//! The archive confirms only writes that the disks have, too. A cluster that returned from a power failure without them
//! would overwrite it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::head::HeadWriter;
use super::poll::shards_of;
use super::requests::ask_member;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_ring::{Kind, Topology, majority};
use ringkeep_storage::Batch;
use ringkeep_wire::control;

impl HeadWriter {
    /// Syncs the disks of a majority of the owners of each shard. One of them has each acknowledged write.
    pub(super) async fn sync_majorities(&self, timeout: Duration) -> Result<()> {
        let core = &self.core;
        let topology = self.topology()?;
        let deadline = core.env.deadline(timeout);
        let sync = async |node: NodeNumber| {
            if Some(node) == core.topology.number() {
                deadline
                    .limit(core.engine.synced(core.engine.apply(Batch::new())?))
                    .await??;
            } else {
                ask_member(
                    core,
                    node,
                    control::Kind::Persist(control::Persist {}),
                    deadline,
                )
                .await?;
            }
            Ok::<_, Error>(node)
        };
        let mut syncs = FuturesUnordered::new();
        for node in topology.members.keys() {
            if !core.peers.is_down(*node) && !topology.is_removed(*node) {
                syncs.push(sync(*node));
            }
        }
        let mut unsynced = BTreeSet::from_iter(topology.members.keys().copied());
        let owners = self.owner_sets(&topology);
        let is_covered = |unsynced: &BTreeSet<_>, owners: &BTreeSet<_>| {
            owners.difference(unsynced).count() >= majority(owners.len())
        };
        while let Some(synced) = syncs.next().await {
            if let Ok(node) = synced {
                unsynced.remove(&node);
            }
            if owners.iter().all(|owners| is_covered(&unsynced, owners)) {
                return Ok(());
            }
        }
        let text = "too few members have synced their disks: check them with \"ringkeep status\"";
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    /// The different sets of owners among all archived shards.
    fn owner_sets(&self, topology: &Topology) -> BTreeSet<BTreeSet<NodeNumber>> {
        let mut sets = BTreeSet::new();
        for kind in [Kind::Strong, Kind::Eventual] {
            for shard in shards_of(self, topology, kind) {
                let owners = topology
                    .buckets
                    .get(&shard.bucket)
                    .map(|bucket| topology.leaders(shard.partition, bucket));
                sets.extend(owners.map(BTreeSet::from_iter));
            }
        }
        sets
    }
}
