//! The notes of a status about ephemeral members: what would make the next failure or deployment a loss.

use std::time::Duration;

use crate::topology::is_ephemeral;
use ringkeep_base::{NodeNumber, PartitionId, Settings};
use ringkeep_ring::turnover::members_min;
use ringkeep_ring::{Topology, majority};

/// Reports that too few members have the data.
pub(super) fn shortage_note(
    topology: &Topology,
    reachable: &[NodeNumber],
    settings: &Settings,
) -> Option<String> {
    let live = topology
        .membership()
        .full_members()
        .iter()
        .filter(|member| reachable.contains(&member.number))
        .count();
    let needed = members_min(settings);
    let has_learners = reachable
        .iter()
        .any(|node| topology.learners().contains(*node));
    let remedy = if has_learners {
        "new ones are taking their places"
    } else {
        "start more replicas, or lower expect"
    };
    (is_ephemeral(settings) && live < needed)
        .then(|| format!("only {live} of {needed} members have the data: {remedy}"))
}

pub(super) fn probation_notes(topology: &Topology) -> Vec<String> {
    let learners = topology
        .membership()
        .staying_members()
        .into_iter()
        .filter(|member| member.is_learner);
    learners
        .map(|member| {
            format!(
                "{} (n{}) is a learner: it neither owns nor votes yet",
                member.id, member.number
            )
        })
        .collect()
}

/// Warns if this node could not hand over its data in time.
pub(super) fn handover_note(needed: Duration, settings: &Settings) -> Option<String> {
    let close_ms = settings.timeouts.close_ms;
    (is_ephemeral(settings) && needed > Duration::from_millis(close_ms)).then(|| {
        format!(
            "a handover of this member's data may take {} s, but timeouts.close_ms is {close_ms}: raise it and the \
            grace period of the platform, or let only one replica stop at a time",
            needed.as_secs() + 1
        )
    })
}

/// Warns if one machine has a majority of the owners of a partition.
pub(super) fn machine_note(topology: &Topology) -> Option<String> {
    if !topology.membership().has_ephemeral_members() {
        return None;
    }
    let is_at_risk = |partition: &PartitionId| {
        let owners = topology.holders(*partition);
        let members = owners
            .iter()
            .filter_map(|owner| topology.members.get(owner));
        // 0 stands for an unknown machine.
        let mut machines: Vec<_> = members
            .map(|member| member.machine)
            .filter(|machine| *machine != 0)
            .collect();
        machines.sort_unstable();
        owners.len() > 1
            && machines
                .chunk_by(u64::eq)
                .any(|same| same.len() >= majority(owners.len()))
    };
    let at_risk = topology.partition_ids().filter(is_at_risk).count();
    (at_risk > 0).then(|| {
        format!(
            "one machine holds a majority of {at_risk} partitions: spread the replicas over more machines"
        )
    })
}
