//! Checks epochs: all members confirm the same topology for an epoch, and quorums of consecutive epochs
//! overlap. Reads in the new epoch therefore see writes acknowledged in the old one.

use std::collections::BTreeMap;

use ringkeep_base::{Epoch, NodeNumber, PartitionId};
use ringkeep_eventual::coordinator::quorum::Requirement;
use ringkeep_ring::{BucketSettings, Consistency, Level, Topology};

use super::Violation;

/// The distinct topologies that members have confirmed for each epoch.
#[derive(Clone, Default, Debug)]
pub struct Epochs(BTreeMap<Epoch, Vec<Topology>>);

impl Epochs {
    /// Records a confirmed topology.
    pub fn confirmed(&mut self, topology: Topology) {
        let known = self.0.entry(topology.epoch).or_default();
        if !known.contains(&topology) {
            known.push(topology);
        }
    }

    /// Returns the number of epochs.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns all violations.
    #[must_use]
    pub fn check(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for (epoch, several) in self.0.iter().filter(|(_, topologies)| topologies.len() > 1) {
            let found = format!("epoch {epoch}: {several:?}");
            violations.push(Violation {
                promise: "preference lists are equal at equal epochs",
                found,
            });
        }
        let one_of_each = || self.0.values().filter_map(|topologies| topologies.first());
        let pairs = one_of_each().zip(one_of_each().skip(1));
        violations.extend(pairs.flat_map(|(before, after)| parted(before, after)));
        violations
    }
}

/// Finds partitions where a quorum of one epoch and a quorum of the next may have no member in common.
fn parted(before: &Topology, after: &Topology) -> Vec<Violation> {
    let mut violations = Vec::new();
    // Before the cluster is sealed there is no data to lose.
    let shared = before
        .buckets
        .iter()
        .filter_map(|(id, settings)| Some((settings, after.buckets.get(id)?)));
    for (settings, then) in shared.filter(|_| before.sealed) {
        for partition in before.partition_ids() {
            for (level, from) in levels(before) {
                let one = quorum(before, settings, partition, level, from);
                let other = neighbour(after, before.data_centre_of(from))
                    .and_then(|from| quorum(after, then, partition, level, from));
                if let (Some(one), Some(other)) = (one, other)
                    && one != other
                    && !meet(&one, &other)
                {
                    let epoch = before.epoch;
                    let next = after.epoch;
                    let bucket = &settings.name;
                    let found = format!(
                        "partition {partition} of {bucket} at {level}: {one:?} at {epoch}, {other:?} at {next}"
                    );
                    violations.push(Violation {
                        promise: "quorums meet across epochs",
                        found,
                    });
                }
            }
        }
    }
    violations
}

/// The levels to check: a majority of all owners and, with several data centres, a majority in each.
fn levels(topology: &Topology) -> Vec<(Consistency, NodeNumber)> {
    let mut centres: BTreeMap<&str, NodeNumber> = BTreeMap::new();
    for member in topology.members.values() {
        centres
            .entry(member.location.data_centre())
            .or_insert(member.number);
    }
    let all = centres
        .values()
        .next()
        .map(|first| (Consistency::Quorum, *first));
    let several = centres.len() > 1;
    let each = centres
        .values()
        .filter(|_| several)
        .map(|from| (Consistency::LocalQuorum, *from));
    all.into_iter().chain(each).collect()
}

/// Any member of a data centre. Local reads there must see local writes, even if the writer has moved away.
fn neighbour(topology: &Topology, data_centre: Option<&str>) -> Option<NodeNumber> {
    topology
        .members
        .keys()
        .copied()
        .find(|node| topology.data_centre_of(*node) == data_centre)
}

/// The requirement of a level, or `None` if it cannot be met.
fn quorum(
    topology: &Topology,
    bucket: &BucketSettings,
    partition: PartitionId,
    level: Consistency,
    from: NodeNumber,
) -> Option<Requirement> {
    Requirement::of(
        "w",
        Level::Consistency(level),
        topology,
        bucket,
        partition,
        from,
    )
    .ok()
}

/// Whether any two sets of nodes that meet the two requirements overlap.
fn meet(one: &Requirement, other: &Requirement) -> bool {
    let mut nodes = one.owners();
    nodes.extend(
        other
            .owners()
            .into_iter()
            .filter(|node| !one.owners().contains(node)),
    );
    (0..1_u32 << nodes.len()).all(|bits| {
        let chosen = |wanted: u32| -> Vec<NodeNumber> {
            let numbered = (0..).zip(&nodes);
            numbered
                .filter(|(at, _)| bits >> at & 1 == wanted)
                .map(|(_, node)| *node)
                .collect()
        };
        !(one.met_by(&chosen(1)) && other.met_by(&chosen(0)))
    })
}

#[cfg(test)]
mod tests {
    use ringkeep_base::ClusterId;
    use ringkeep_ring::moves::{Report, Reports};
    use ringkeep_ring::{Location, Member, Replicas};

    use super::*;

    fn member(index: u32) -> Member {
        let location = Location::parse("").expect("the empty location is valid");
        Member {
            location,
            ..Member::named(format!("node{index}"))
        }
    }

    fn ring(members: u32) -> Topology {
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        let members = (0..members).map(member).collect();
        Topology::found(ClusterId([1; 16]), [2; 16], 4, bucket, members, true)
            .expect("the topology is valid")
    }

    /// The epochs of a cluster of three that two nodes join, until all moves are complete.
    fn grown() -> Vec<Topology> {
        let mut epochs = vec![ring(3)];
        let mut topology = ring(3);
        for index in [3, 4] {
            topology = topology
                .next()
                .with_member(member(index))
                .expect("the topology is valid")
                .0;
            epochs.push(topology.clone());
            let done = |topology: &Topology| -> Reports {
                let stages = topology
                    .moves
                    .keys()
                    .map(|one| (*one, topology.changed_at(*one)));
                let stages: BTreeMap<_, _> = stages.collect();
                let epoch = topology.epoch;
                let report = Report {
                    epoch,
                    copied: stages.clone(),
                    dropped: stages,
                    ..Report::default()
                };
                topology
                    .members
                    .keys()
                    .map(|node| (*node, report.clone()))
                    .collect()
            };
            while let Some(next) = topology.next().with_advance(
                &ringkeep_ring::MovePlanner::new(&topology, &done(&topology)).advance(),
            ) {
                topology = next;
                epochs.push(topology.clone());
            }
        }
        epochs
    }

    fn found(topologies: &[Topology]) -> Vec<&'static str> {
        let mut epochs = Epochs::default();
        topologies
            .iter()
            .for_each(|topology| epochs.confirmed(topology.clone()));
        let mut found: Vec<_> = epochs
            .check()
            .into_iter()
            .map(|violation| violation.promise)
            .collect();
        found.dedup();
        found
    }

    #[test]
    fn a_chain_of_moves_passes_however_often_it_is_confirmed() {
        let epochs = grown();
        assert!(epochs.len() > 5, "{} epochs", epochs.len());
        assert_eq!(
            found(&[epochs.clone(), epochs].concat()),
            Vec::<&str>::new()
        );
    }

    #[test]
    fn an_epoch_of_which_two_members_know_different_things_is_caught() {
        let one = ring(4);
        let mut other = one.clone();
        other.placement = ring(3).placement;
        assert_eq!(
            found(&[one, other]),
            ["preference lists are equal at equal epochs"]
        );
    }

    #[test]
    fn owners_that_change_without_a_joint_stage_are_caught() {
        let epochs = grown();
        let (first, last) = (
            epochs.first().expect("the chain has epochs"),
            epochs.last().expect("the chain has epochs"),
        );
        assert_eq!(
            found(&[first.clone(), last.clone()]),
            ["quorums meet across epochs"]
        );
    }
}
