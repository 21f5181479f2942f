//! Compares the verdict in the head of an archive with a topology: which of its steps are still to be taken?

use std::collections::BTreeSet;

use ringkeep_archive::Head;
use ringkeep_base::{NodeNumber, Result};
use ringkeep_peers::TopologySource;
use ringkeep_ring::Topology;
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::control::decode_topology;

use crate::NodeCore;

/// Whether this member's topology lacks the recovery that a head has decided on.
pub(crate) fn is_verdict_pending(core: &NodeCore, head: &Head) -> bool {
    let topology = core.topology.current();
    topology.is_some_and(|own| own.cluster == head.roster.cluster && is_pending(&own, head))
}

pub(super) fn is_pending(topology: &Topology, head: &Head) -> bool {
    let is_awaited = |shard: &ShardId| topology.loads().awaits_load(*shard);
    lacks_era(topology, head)
        || !condemned(topology, head).is_empty()
        || new_loads(topology, head).iter().any(is_awaited)
}

pub(super) fn lacks_era(topology: &Topology, head: &Head) -> bool {
    head.restore.is_some() && topology.epoch.era < head.roster.epoch.era
}

/// Whether a head has a verdict with a new era, but no sign that this has begun.
pub(super) fn awaits_era(topology: &Topology, head: &Head) -> Result<bool> {
    if !lacks_era(topology, head) {
        return Ok(false);
    }
    Ok(decode_topology(&head.topology)?.epoch.era < head.roster.epoch.era)
}

/// The condemned members, and the ephemeral ones that have joined the old era after a verdict with a new one.
pub(super) fn given_up(topology: &Topology, head: &Head) -> Result<BTreeSet<NodeNumber>> {
    let mut dead = condemned(topology, head);
    if awaits_era(topology, head)? {
        for member in topology.members.values() {
            let gives_way = member.ephemeral && head.roster.member(&member.id).is_none();
            if gives_way && !topology.is_removed(member.number) {
                dead.insert(member.number);
            }
        }
    }
    Ok(dead)
}

/// The shards that a head loads, if a topology lacks the floor for that. A load would then discard its own keys.
pub(super) fn new_loads(topology: &Topology, head: &Head) -> BTreeSet<ShardId> {
    match &head.restore {
        Some(restore) if restore.floor > topology.load_floor && !topology.opening => {
            restore.shards.clone()
        }
        _ => BTreeSet::new(),
    }
}

/// The shards that a head loads for a plan which another change has overtaken. They serve on.
pub(super) fn overtaken_loads(topology: &Topology, head: &Head) -> BTreeSet<ShardId> {
    if topology.epoch < head.roster.epoch || !condemned(topology, head).is_empty() {
        return BTreeSet::new();
    }
    let mut shards = new_loads(topology, head);
    shards.retain(|shard| !topology.loads().awaits_load(*shard));
    shards
}

/// The members of a topology that a head has declared dead.
pub(super) fn condemned(topology: &Topology, head: &Head) -> BTreeSet<NodeNumber> {
    let members = topology.members.values();
    let dead = members.filter(|member| {
        head.roster.verdict_on(&member.id).is_some() && !topology.is_removed(member.number)
    });
    dead.map(|member| member.number).collect()
}
