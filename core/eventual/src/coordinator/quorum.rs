//! Translates a consistency level into groups of owners, each with a number of replies that it must give.
//! There is one group, or one per data centre. While a partition moves, its present and next owners have
//! separate groups. For a sloppy request, fallbacks stand in for unavailable owners. Pure.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use ringkeep_base::error::{Detail, Error, ErrorKind, Result, reasons};
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::{BucketSettings, Consistency, Level, Topology, majority};

/// Owners of which `needed` must reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Group {
    pub(super) owners: Nodes,
    pub(super) needed: usize,
    /// The set of owners to which the group belongs: the present or the next one.
    set: usize,
    /// Owners that looked unavailable when the request began (sloppy only).
    pub(super) away: Nodes,
    /// Nodes that may stand in for owners, in order (sloppy only).
    pub(super) fallbacks: Nodes,
}

impl Group {
    pub(super) fn strict(owners: Nodes, needed: usize) -> Self {
        Self {
            owners,
            needed,
            set: 0,
            away: Nodes::new(),
            fallbacks: Nodes::new(),
        }
    }

    /// The fallbacks to use now: one for each owner that failed, or that looked unavailable and has not
    /// replied.
    pub(super) fn stand_ins<'a>(
        &'a self,
        answered: &'a dyn Fn(NodeNumber) -> bool,
        failed: &'a dyn Fn(NodeNumber) -> bool,
    ) -> impl Iterator<Item = NodeNumber> + 'a {
        let absent = |owner: &&NodeNumber| {
            failed(**owner) || (self.away.contains(owner) && !answered(**owner))
        };
        let absent = self.owners.iter().filter(absent).count();
        self.fallbacks
            .iter()
            .copied()
            .filter(|fallback| !failed(*fallback))
            .take(absent)
    }
}

/// The replies that a request needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requirement {
    pub(super) groups: SmallVec<Group, 1>,
    pub(super) sloppy: bool,
}

impl Requirement {
    /// The replies that a level needs from a partition's owners. `name` is `r` or `w`. `from` is the
    /// coordinator, whose data centre is the local one.
    ///
    /// # Errors
    /// `InvalidArgument` for a number that the bucket can never meet, `QuorumUnavailable` for one that the
    /// cluster cannot meet with its current members.
    pub fn of(
        name: &str,
        level: Level,
        topology: &Topology,
        bucket: &BucketSettings,
        partition: PartitionId,
        from: NodeNumber,
    ) -> Result<Self> {
        level.validate(name, &bucket.n)?;
        let mut groups: SmallVec<Group, 1> = SmallVec::new();
        let sets = topology.replica_set(partition, bucket).sets();
        let counts = topology.replica_set(partition, bucket).counts();
        for (set, (owners, n)) in sets.into_iter().zip(counts).enumerate() {
            let of_set = groups_of(level.scaled(&bucket.n, n), topology, owners, from);
            groups.extend(of_set.into_iter().map(|group| Group { set, ..group }));
        }
        if groups.is_empty() {
            return Err(unavailable(name, "owners", 1, 0, 0, BTreeMap::new()));
        }
        if let Some(short) = groups
            .iter()
            .find(|group| group.owners.len() < group.needed)
        {
            return Err(unavailable(
                name,
                "owners",
                short.needed,
                0,
                short.owners.len(),
                BTreeMap::new(),
            ));
        }
        Ok(Self::strict(groups))
    }

    /// Whether an owner's reply counts for the level.
    pub(super) fn counts(&self, node: NodeNumber) -> bool {
        self.owners().contains(&node)
    }

    pub(super) fn strict(groups: SmallVec<Group, 1>) -> Self {
        Self {
            groups,
            sloppy: false,
        }
    }

    /// Lets fallbacks stand in for owners: healthy ones first, and none that is down. For a local level they
    /// must be in the same data centre.
    #[must_use]
    pub fn or_fallbacks(
        mut self,
        level: Level,
        topology: &Topology,
        bucket: &BucketSettings,
        partition: PartitionId,
        (healthy, down): (impl Fn(NodeNumber) -> bool, impl Fn(NodeNumber) -> bool),
    ) -> Self {
        let fallbacks = topology.replica_set(partition, bucket).fallback_sets();
        for group in &mut self.groups {
            let place = group
                .owners
                .first()
                .map(|owner| data_centre(topology, *owner));
            let near = |node: NodeNumber| {
                !level.is_local() || place.is_none_or(|dc| dc == data_centre(topology, node))
            };
            let is_usable =
                |node: &NodeNumber| !down(*node) && near(*node) && !group.owners.contains(node);
            let fallbacks = fallbacks.get(group.set).into_iter().flatten();
            group.fallbacks = fallbacks.copied().filter(is_usable).collect();
            // A fallback that failed recently may reply again, and there may be no other.
            group.fallbacks.sort_by_key(|node| !healthy(*node));
            group.away = group
                .owners
                .iter()
                .copied()
                .filter(|owner| !healthy(*owner))
                .collect();
        }
        self.sloppy = true;
        self
    }

    /// Whether a request that went to all nodes has enough replies. A fallback counts only for an owner that
    /// is unavailable or failed.
    #[must_use]
    pub fn covered_by(
        &self,
        answered: &dyn Fn(NodeNumber) -> bool,
        failed: &dyn Fn(NodeNumber) -> bool,
    ) -> bool {
        self.groups.iter().all(|group| {
            let owners = group
                .owners
                .iter()
                .filter(|owner| answered(**owner))
                .count();
            let fallbacks = group
                .stand_ins(answered, failed)
                .filter(|fallback| answered(*fallback))
                .count();
            owners + fallbacks >= group.needed
        })
    }

    /// The owners that may count for the level, each once. Owners in several groups come first.
    #[must_use]
    pub fn owners(&self) -> Nodes {
        let mut owners = Nodes::new();
        for owner in self
            .groups
            .iter()
            .flat_map(|group| group.owners.iter().copied())
        {
            if !owners.contains(&owner) {
                owners.push(owner);
            }
        }
        if self.groups.len() > 1 {
            let groups = |owner: &NodeNumber| {
                self.groups
                    .iter()
                    .filter(|g| g.owners.contains(owner))
                    .count()
            };
            owners.sort_by_key(|owner| std::cmp::Reverse(groups(owner)));
        }
        owners
    }

    /// How many of these nodes, asked in this order, must reply in addition to `answered` to meet the level.
    #[must_use]
    pub fn enough_of(&self, order: &[NodeNumber], answered: &[NodeNumber]) -> usize {
        let mut nodes: Nodes = answered.iter().copied().collect();
        for (count, node) in order.iter().enumerate() {
            if self.met_by(&nodes) {
                return count;
            }
            nodes.push(*node);
        }
        order.len()
    }

    /// The total number of replies needed.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.groups.iter().map(|group| group.needed).sum()
    }

    /// Whether replies from these nodes are enough. Fallbacks count like owners, as they were asked only
    /// where needed.
    #[must_use]
    pub fn met_by(&self, nodes: &[NodeNumber]) -> bool {
        let count = |group: &Group| count(&group.owners, nodes) + count(&group.fallbacks, nodes);
        self.groups.iter().all(|group| count(group) >= group.needed)
    }

    /// Whether each group needs at least a majority: such reads must never go back in time. False for sloppy
    /// requests.
    #[must_use]
    pub fn is_majority(&self) -> bool {
        !self.sloppy
            && self
                .groups
                .iter()
                .all(|group| group.needed >= majority(group.owners.len()))
    }

    /// The owners that must hold a merged record before a majority read returns it: so many that every later
    /// majority includes one.
    #[must_use]
    pub fn held_enough(&self) -> Self {
        let mut groups = self.groups.clone();
        for group in &mut groups {
            group.needed = group.owners.len() + 1 - majority(group.owners.len());
        }
        Self {
            groups,
            sloppy: self.sloppy,
        }
    }
}

/// The groups that a level needs from one set of owners.
fn groups_of(
    level: Level,
    topology: &Topology,
    owners: Nodes,
    from: NodeNumber,
) -> SmallVec<Group, 1> {
    let local_dc = data_centre(topology, from);
    let local = || -> Nodes {
        owners
            .iter()
            .copied()
            .filter(|node| data_centre(topology, *node) == local_dc)
            .collect()
    };
    let single_group = |owners: Nodes, needed| [Group::strict(owners, needed)].into();
    let count = owners.len();
    match level {
        Level::Count(needed) => single_group(owners, needed.into()),
        Level::Consistency(Consistency::One) => single_group(owners, 1),
        Level::Consistency(Consistency::Quorum) => single_group(owners, majority(count)),
        Level::Consistency(Consistency::All) => single_group(owners, count.max(1)),
        Level::Consistency(Consistency::LocalOne) => single_group(local(), 1),
        Level::Consistency(Consistency::LocalQuorum) => {
            let local = local();
            let needed = majority(local.len());
            single_group(local, needed)
        }
        Level::Consistency(Consistency::EachQuorum) => each_data_centre(topology, &owners),
    }
}

fn data_centre(topology: &Topology, node: NodeNumber) -> Option<&str> {
    topology
        .members
        .get(&node)
        .map(|member| member.location.data_centre())
}

fn each_data_centre(topology: &Topology, owners: &Nodes) -> SmallVec<Group, 1> {
    let mut groups: BTreeMap<Option<&str>, Nodes> = BTreeMap::new();
    for node in owners {
        groups
            .entry(data_centre(topology, *node))
            .or_default()
            .push(*node);
    }
    groups
        .into_values()
        .map(|owners| Group::strict(owners.clone(), majority(owners.len())))
        .collect()
}

fn count(owners: &[NodeNumber], nodes: &[NodeNumber]) -> usize {
    owners.iter().filter(|owner| nodes.contains(owner)).count()
}

pub(super) fn quorum_detail(
    needed: usize,
    received: usize,
    replicas: BTreeMap<String, String>,
) -> Detail {
    let narrow = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    Detail::Quorum {
        needed: narrow(needed),
        received: narrow(received),
        replicas,
    }
}

/// The error of a level that cannot be met. `name` is `r` or `w`, and `whom` names the kind of nodes that count. The
/// key has `there` owners, and `received` nodes have answered. `replicas` says why each of the others has not.
pub(super) fn unavailable(
    name: &str,
    whom: &str,
    needed: usize,
    received: usize,
    there: usize,
    replicas: BTreeMap<String, String>,
) -> Error {
    let message = if there < needed {
        format!(
            "{name}={needed} needs {needed} owners and the cluster has {there} for this key: lower it, or \
            add nodes"
        )
    } else {
        format!(
            "{name}={needed} needs {needed} of {there} {whom}, {received} answered{}. Check the members \
            with `ringkeep status`",
            reasons(&replicas)
        )
    };
    Error::new(ErrorKind::QuorumUnavailable, message)
        .with_detail(quorum_detail(needed, received, replicas))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use ringkeep_base::ClusterId;
    use ringkeep_ring::{Member, Replicas};

    pub(in super::super) fn nodes(numbers: &[u32]) -> Nodes {
        numbers.iter().map(|number| NodeNumber(*number)).collect()
    }

    pub(in super::super) fn requirement(groups: &[(&[u32], usize)]) -> Requirement {
        let group = |(owners, needed): &(&[u32], usize)| Group::strict(nodes(owners), *needed);
        Requirement::strict(groups.iter().map(group).collect())
    }

    /// Three owners (1 to 3), some of them unavailable, and fallbacks 4 to 6.
    pub(in super::super) fn sloppy(needed: usize, away: &[u32]) -> Requirement {
        let group = Group {
            away: nodes(away),
            fallbacks: nodes(&[4, 5, 6]),
            ..Group::strict(nodes(&[1, 2, 3]), needed)
        };
        Requirement {
            groups: [group].into(),
            sloppy: true,
        }
    }

    #[test]
    fn a_fallback_counts_only_for_an_owner_that_is_away() {
        let all = |nodes: &'static [u32]| move |node: NodeNumber| nodes.contains(&node.0);
        assert!(!sloppy(2, &[]).covered_by(&all(&[1, 4, 5]), &all(&[])));
        assert!(sloppy(2, &[]).covered_by(&all(&[1, 4, 5]), &all(&[3])));
        assert!(sloppy(2, &[2]).covered_by(&all(&[1, 4]), &all(&[])));
        assert!(!sloppy(2, &[2]).covered_by(&all(&[1, 5]), &all(&[])));
        assert!(!sloppy(2, &[2]).is_majority() && requirement(&[(&[1, 2, 3], 2)]).is_majority());
    }

    #[test]
    fn a_fallback_that_failed_lately_is_asked_last_and_one_that_is_down_never() {
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        let members = (1..=6)
            .map(|at| Member::named(format!("node{at}")))
            .collect();
        let topology = Topology::found(
            ClusterId([1; 16]),
            [2; 16],
            1,
            bucket.clone(),
            members,
            true,
        )
        .unwrap();
        let level = Level::Consistency(Consistency::Quorum);
        let strict = Requirement::of(
            "w",
            level,
            &topology,
            &bucket,
            PartitionId(0),
            NodeNumber(1),
        )
        .unwrap();
        let [doubted, down, well] = topology.replica_set(PartitionId(0), &bucket).fallbacks()[..]
        else {
            panic!("three of six")
        };
        let standing = (|node| node == well, |node| node == down);
        let sloppy = strict.or_fallbacks(level, &topology, &bucket, PartitionId(0), standing);
        assert_eq!(sloppy.groups[0].fallbacks[..], [well, doubted]);
    }

    #[test]
    fn each_group_must_be_met() {
        let each = requirement(&[(&[1, 2, 3], 2), (&[4, 5, 6], 2)]);
        assert!(!each.met_by(&nodes(&[1, 2, 3, 4])));
        assert!(each.met_by(&nodes(&[1, 3, 4, 6])));
        assert!(each.is_majority());
    }

    #[test]
    fn enough_copies_overlap_with_every_later_majority() {
        for n in 1..=7_u32 {
            let all: Vec<u32> = (1..=n).collect();
            let needed = majority(all.len());
            let held = requirement(&[(&all, needed)]).held_enough();
            assert_eq!(held.needed() + needed, all.len() + 1);
        }
    }
}
