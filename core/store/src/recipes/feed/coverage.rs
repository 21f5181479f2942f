//! Decides whether a feed can have missed a change. Pure.
//!
//! A majority of a key's owners stores each committed write, and names the key. So watchers miss nothing while they
//! hear a majority of the owners without a gap. Those members are *trusted*. Once they are too few, the feed trusts
//! all members that answer, and the watchers read their keys again.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use ringkeep_base::CollectMap;
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId};
use ringkeep_base::planted;
use ringkeep_ring::{BucketSettings, Topology, majority};

/// The news that a feed has from each member.
#[derive(Debug)]
pub(super) struct Coverage {
    pub(super) links: BTreeMap<NodeNumber, Link>,
    /// The epoch of the last review.
    pub(super) epoch: Epoch,
    /// For each partition, the last change of its owners.
    owners_since: Vec<Epoch>,
    /// The partitions of which too few owners answer.
    uncovered: BTreeSet<PartitionId>,
    /// How many trusted members each other partition can do without.
    spare: usize,
    /// All changes before this time were named, or their watchers were told to read again.
    pub(super) complete: Instant,
}

/// The state of the session at one member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    /// Whether the member has named all its changes since the watchers last had to read everything.
    pub(super) is_trusted: bool,
    /// Whether the member has no working session.
    pub(super) is_down: bool,
    /// The revision and the epoch of its last page.
    pub(super) revision: u64,
    pub(super) epoch: Epoch,
    /// Its pages have all changes before this time.
    pub(super) heard: Instant,
}

/// The watchers that must read their keys again.
#[derive(Debug)]
pub(super) enum Reread {
    All,
    In(BTreeSet<PartitionId>),
}

impl Reread {
    /// Whether it includes a watcher of one partition, or of all.
    pub(super) fn includes(&self, partition: Option<PartitionId>) -> bool {
        match self {
            Self::All => true,
            Self::In(partitions) => match partition {
                Some(partition) => partitions.contains(&partition),
                None => !partitions.is_empty(),
            },
        }
    }
}

impl Coverage {
    /// Trusts all members. No watcher reads before each of them has answered or failed.
    pub(super) fn new(topology: &Topology, bucket: BucketId, now: Instant) -> Self {
        let link = Link {
            is_trusted: true,
            is_down: false,
            revision: 0,
            epoch: Epoch::default(),
            heard: now,
        };
        let mut coverage = Self {
            links: topology
                .members
                .keys()
                .map(|member| (*member, link))
                .collect_map(),
            epoch: topology.epoch,
            owners_since: Vec::new(),
            uncovered: BTreeSet::new(),
            spare: 0,
            complete: now,
        };
        if let Some(bucket) = topology.buckets.get(&bucket) {
            coverage.review(topology, bucket);
        }
        coverage
    }

    /// Forgets the members and the epochs, whose numbers begin again in a new cluster. A review must follow.
    pub(super) fn forget_cluster(&mut self) {
        self.links.clear();
        self.epoch = Epoch::default();
        self.owners_since.clear();
    }

    /// Whether a member answers, and all that do have confirmed a revision under the known owners.
    pub(super) fn confirms(&self, revision: u64) -> bool {
        let mut up = self.links.values().filter(|link| !link.is_down).peekable();
        up.peek().is_some() && up.all(|link| link.revision >= revision && link.epoch <= self.epoch)
    }

    /// Whether enough owners of one partition answer, or of all.
    pub(super) fn covers(&self, partition: Option<PartitionId>) -> bool {
        match partition {
            Some(partition) => !self.uncovered.contains(&partition),
            None => self.uncovered.is_empty(),
        }
    }

    /// Draws the conclusions after a change of the topology, or of a link's flags.
    pub(super) fn review(&mut self, topology: &Topology, bucket: &BucketSettings) -> Reread {
        self.links
            .retain(|member, _| topology.members.contains_key(member));
        let new = Link {
            is_trusted: false,
            is_down: true,
            revision: 0,
            epoch: self.epoch,
            heard: self.complete,
        };
        for member in topology.members.keys() {
            self.links.entry(*member).or_insert(new);
        }
        let since: Vec<_> = topology
            .partition_ids()
            .map(|partition| topology.changed_for(partition, bucket))
            .collect();
        let before = std::mem::replace(&mut self.owners_since, since);
        let epochs = before.iter().zip(&self.owners_since);
        let mut moved = Vec::new();
        for (partition, (before, now)) in topology.partition_ids().zip(epochs) {
            if before != now {
                moved.push(partition);
            }
        }
        self.epoch = topology.epoch;
        let (lacking, spare) = self.lacking(topology, bucket, |link| link.is_trusted);
        let (uncovered, spare_of_all) = self.lacking(topology, bucket, |link| !link.is_down);
        self.uncovered = uncovered;
        self.spare = spare;
        planted!(WatchersIgnoreGaps => return Reread::In(BTreeSet::new()));
        // Trusting all members that answer would cover no further partition, so the trust stays as it is.
        if lacking == self.uncovered {
            return Reread::In(lacking.into_iter().chain(moved).collect());
        }
        for link in self.links.values_mut() {
            link.is_trusted = !link.is_down;
        }
        self.spare = spare_of_all;
        Reread::All
    }

    /// The partitions in which the links that count lack a majority, and how many of them the others can spare.
    fn lacking(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        counts: impl Fn(&Link) -> bool,
    ) -> (BTreeSet<PartitionId>, usize) {
        let mut lacking = BTreeSet::new();
        let mut spare = usize::MAX;
        for partition in topology.partition_ids() {
            for mut owners in topology.replica_set(partition, bucket).sets() {
                let needed = majority(owners.len());
                // Members that were removed as dead store nothing any more.
                owners.retain(|owner| !topology.is_removed(*owner));
                let heard = owners
                    .iter()
                    .filter(|owner| self.links.get(owner).is_some_and(&counts))
                    .count();
                let needed = needed.min(owners.len());
                if heard >= needed {
                    spare = spare.min(heard - needed);
                } else {
                    lacking.insert(partition);
                }
            }
        }
        (lacking, spare)
    }

    /// Advances `complete` after a page.
    pub(super) fn advance(&mut self) {
        let trusted = self.links.values().filter(|link| link.is_trusted);
        let mut heard: smallvec::SmallVec<Instant, 8> = trusted.map(|link| link.heard).collect();
        heard.sort_unstable();
        // Even without the `spare` slowest members, each covered partition has a majority.
        if let Some(heard) = heard.get(self.spare) {
            self.complete = self.complete.max(*heard);
        }
    }
}
