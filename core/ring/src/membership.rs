//! Questions about the members of a topology. `members` has the changes.

use std::collections::{BTreeMap, BTreeSet};

use super::{COPIES_MIN, Consistency, Departure, Level, Member, Replicas, Topology, majority};
use ringkeep_base::{CollectMap, Error, NodeNumber, Result};

use xxhash_rust::xxh3::xxh3_64;

impl Topology {
    /// See [`Membership`].
    #[must_use]
    #[inline]
    pub fn membership(&self) -> Membership<'_> {
        Membership { topology: self }
    }
}

/// Which members stay, depart or are gone.
#[derive(Clone, Copy, Debug)]
pub struct Membership<'a> {
    topology: &'a Topology,
}

impl<'a> Membership<'a> {
    /// Whether the node with this id is a former member.
    #[must_use]
    pub fn has_departed(self, id: &str) -> bool {
        self.topology.departed.contains(&id_hash(id))
    }

    /// Whether this number belonged to a member that is gone. Numbers are never reused.
    #[must_use]
    pub fn is_former(self, node: NodeNumber) -> bool {
        node.0 < self.topology.next_node && !self.topology.members.contains_key(&node)
    }

    /// Whether this member has left or was removed.
    #[must_use]
    pub fn is_gone(self, node: NodeNumber) -> bool {
        self.is_former(node) || self.topology.is_removed(node)
    }

    /// Returns why the member with this id is departing, if it is.
    #[must_use]
    pub fn departure(self, id: &str) -> Option<Departure> {
        self.topology
            .departing
            .get(&self.topology.member_with_id(id)?.number)
            .copied()
    }

    pub(super) fn known(self, id: &str) -> Result<&'a Member> {
        self.topology.member_with_id(id).ok_or_else(|| {
            Error::invalid(format!(
                "node {id} is not a member: `ringkeep status` shows the ids"
            ))
        })
    }

    /// Returns the number of the member with this id. Fails if it is departing.
    pub(super) fn remaining(self, id: &str) -> Result<NodeNumber> {
        let number = self.known(id)?.number;
        match self.topology.departing.get(&number) {
            None => Ok(number),
            Some(_) => Err(Error::invalid(format!(
                "node {id} is already leaving: wait with `ringkeep wait`"
            ))),
        }
    }

    /// Returns the members that are not departing.
    pub(super) fn remaining_members(self) -> BTreeMap<NodeNumber, Member> {
        let remains =
            |(node, _): &(&NodeNumber, &Member)| !self.topology.departing.contains_key(*node);
        self.topology
            .members
            .iter()
            .filter(remains)
            .map(|(node, member)| (*node, member.clone()))
            .collect_map()
    }

    /// Returns the members that are neither departing nor relocating.
    #[must_use]
    pub fn staying_members(self) -> Vec<&'a Member> {
        let stays = |node: &NodeNumber| {
            !self.topology.departing.contains_key(node)
                && !self.topology.relocating.contains_key(node)
        };
        self.topology
            .members
            .values()
            .filter(|member| stays(&member.number))
            .collect()
    }

    /// Returns the staying members, without learners.
    #[must_use]
    pub fn full_members(self) -> Vec<&'a Member> {
        let mut members = self.staying_members();
        members.retain(|member| !member.is_learner);
        members
    }

    /// Whether there are exactly two full members. A third then helps if it lives, and does no harm if it dies.
    #[must_use]
    pub fn lacks_third_member(self) -> bool {
        self.full_members().len() == COPIES_MIN - 1
    }

    /// Whether the voters lack a majority without these members.
    #[must_use]
    pub fn lacks_voters(self, missing: &BTreeSet<NodeNumber>) -> bool {
        let voters = self
            .topology
            .voters
            .iter()
            .filter(|voter| !missing.contains(voter));
        voters.count() < majority(self.topology.voters.len())
    }

    /// Whether any member is ephemeral.
    #[must_use]
    pub fn has_ephemeral_members(self) -> bool {
        self.topology
            .members
            .values()
            .any(|member| member.ephemeral)
    }

    /// Whether an ephemeral member hands over its data, for which it has only seconds.
    #[must_use]
    pub fn has_handover(self) -> bool {
        self.topology
            .departing
            .keys()
            .any(|node| self.is_handing_over(*node))
    }

    /// Whether a node is an ephemeral member that leaves.
    #[must_use]
    pub fn is_handing_over(self, node: NodeNumber) -> bool {
        let is_ephemeral = self
            .topology
            .members
            .get(&node)
            .is_some_and(|member| member.ephemeral);
        is_ephemeral && self.topology.departing.get(&node) == Some(&Departure::Leaving)
    }

    /// Fails if a bucket's r or w needs more nodes than would remain.
    pub(super) fn check_levels(self) -> Result<()> {
        let mut centres: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.staying_members() {
            *centres.entry(member.location.data_centre()).or_default() += 1;
        }
        for bucket in self.topology.buckets.values() {
            let owners = match &bucket.n {
                Replicas::Count(count) => usize::from(*count).min(centres.values().sum()),
                Replicas::PerDc(counts) => {
                    let there = |(name, count): (&String, &u8)| {
                        usize::from(*count).min(centres.get(name.as_str()).copied().unwrap_or(0))
                    };
                    counts.iter().map(there).sum()
                }
            };
            for (name, level) in [("r", bucket.r), ("w", bucket.w)] {
                let needed = match level {
                    Level::Count(count) => usize::from(count),
                    Level::Consistency(Consistency::LocalOne | Consistency::LocalQuorum) => {
                        continue;
                    }
                    Level::Consistency(_) => 1,
                };
                if needed > owners {
                    return Err(Error::invalid(format!(
                        "bucket {:?} asks for {name}={needed}, and only {owners} owners would be left: \
                            lower it, or add a node first",
                        bucket.name
                    )));
                }
            }
            if let Replicas::PerDc(counts) = &bucket.n
                && let Some(name) = counts
                    .keys()
                    .find(|name| !centres.contains_key(name.as_str()))
            {
                let was = self
                    .topology
                    .members
                    .values()
                    .any(|member| member.location.data_centre() == name);
                if was {
                    return Err(Error::invalid(format!(
                        "bucket {:?} has replicas in data centre {name:?}, which would have no node \
                            left: change its n, or add a node there first",
                        bucket.name
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Returns the hash under which a former member's id is remembered.
pub(super) fn id_hash(id: &str) -> u64 {
    xxh3_64(id.as_bytes())
}
