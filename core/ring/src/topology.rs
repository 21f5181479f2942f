//! The topology: the agreed record of members, partition owners and buckets. Values from `found` and from
//! changes are valid. Call `validate` on records from peers or disk. `NextEpoch` changes a topology,
//! `ReplicaSet` tells who holds a key, and `MovePlanner` decides on moves.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use smallvec::SmallVec;

use super::buckets::check_buckets;
use super::member::Member;
use super::next_epoch::NextEpoch;
use ringkeep_base::ids::Time;
use ringkeep_base::{
    BucketId, ClusterId, CollectMap, Epoch, Error, NodeNumber, PartitionId, Result,
};

use super::bucket::BucketSettings;
use super::hash::{PARTITIONS_MAX, partition, tag, token};
use super::location::Location;
use super::moves::{Departure, Stage};
use super::placement::{POSITIONS_MAX, Placement, place};
use super::replicas::validate_data_centre;
use super::shard::ShardId;
use super::voters::{self, VOTERS_MAX};

/// Maximum number of members, to bound the memory that a hostile record can use. Tests cover a quarter of it.
pub const MEMBERS_MAX: usize = 4_096;
/// The most restores that are unfinished at a time.
pub const RESTORES_MAX: usize = 1_024;

/// Maximum number of an epoch, so that there is always a next one.
pub const EPOCH_MAX: u64 = 1 << 62;

/// Maximum number of data centres. Each lists nodes for all partitions, and a topology must fit a frame.
pub const DATA_CENTRES_MAX: usize = 16;

/// The cluster's configuration in one epoch.
#[derive(Clone, PartialEq)]
pub struct Topology {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Key that authenticates context tokens.
    pub context_key: [u8; 16],
    /// Epoch of this record.
    pub epoch: Epoch,
    /// The epochs from which this era and its ancestors were rebuilt. All other epochs of earlier eras, apart from those
    /// that have led to one of these, are undone.
    pub rebuilt_from: BTreeSet<Epoch>,
    /// The last era that an operator has begun, or 0.
    pub operator_era: u32,
    /// Number of partitions: a power of two that never changes.
    pub partitions: u32,
    /// All members.
    pub members: BTreeMap<NodeNumber, Member>,
    /// Current nodes of each partition.
    pub placement: Placement,
    /// Planned nodes of each partition, while they differ from the current ones.
    pub target: Option<Placement>,
    /// Partitions that are changing owners, with their stage.
    pub moves: BTreeMap<PartitionId, Stage>,
    /// Members that are leaving or were removed.
    pub departing: BTreeMap<NodeNumber, Departure>,
    /// Members that hand over their data to move to another data centre, with their new location.
    pub relocating: BTreeMap<NodeNumber, Location>,
    /// Hashes of the ids of former members, which can never rejoin. Ephemeral ones are too many to remember.
    pub departed: BTreeSet<u64>,
    /// Per partition, the epoch of the last change of owners for any bucket. Older requests are stale.
    pub changed: Vec<Epoch>,
    /// All buckets.
    pub buckets: BTreeMap<BucketId, BucketSettings>,
    /// Members that vote on the next epoch, in order.
    pub voters: Vec<NodeNumber>,
    /// Number of the next new member.
    pub next_node: u32,
    /// Number of the next new bucket.
    pub next_bucket: u32,
    /// Whether data may exist. If so, partitions change owners only through moves.
    pub sealed: bool,
    /// Partitions that a removal has left without owners, or with too few that have kept their data. Empty again once an
    /// operator has accepted the loss.
    pub lost: BTreeSet<PartitionId>,
    /// Identifies the restores that have begun but not ended. Some of their keys may be missing.
    pub restoring: BTreeSet<u64>,
    /// Whether the cluster has still to load its archive. It serves no application until then.
    pub opening: bool,
    /// The shards that a recovery loads from the archive. They serve no application until then.
    pub loading: BTreeSet<ShardId>,
    /// The shards of caches that have lost their majority. They serve again once their owners have emptied them.
    pub emptying: BTreeSet<ShardId>,
    /// The members that have missed records of the present load. They count as `skipped` at its end.
    pub left_out: BTreeSet<NodeNumber>,
    /// The shards that go on with replicas which may lack data, until they have moved away from their removed owners.
    pub waived: BTreeSet<ShardId>,
    /// The shards of recent recoveries, each with a time above its earlier versions. They do not know the outcomes of
    /// requests from before it.
    pub loaded: BTreeMap<ShardId, Time>,
    /// The strong shards that have gone on without writes which they may have acknowledged, each with the last such epoch.
    pub losses: BTreeMap<ShardId, Epoch>,
    /// The members whose copies were not compared when shards of theirs were to be loaded, each with the last such epoch.
    pub unheard: BTreeMap<NodeNumber, Epoch>,
    /// The last epoch that has removed a member whose writes the others may have lacked.
    pub forced: Epoch,
    /// The first cluster that has had this data: this one, unless it was restored from its archive.
    pub origin: ClusterId,
    /// Counts the clusters since `origin`, from 1.
    pub generation: u32,
    /// Members issue versions above this one. A restore sets it, so that fences exceed those of the old cluster.
    pub version_floor: Time,
    /// The floor of the last load that was taken from the head of the archive.
    pub load_floor: Time,
    /// Whether preference lists have changed since data exists. Unlisted nodes may hold fallback copies then.
    pub moved: bool,
    /// The version in use, from 1. All members support it.
    pub version: u8,
    /// For how long all members have run with support for the next version. 0 while one lacks it.
    pub upgrade_waited_ms: u64,
    /// Whether a member has ever opened a Redis port. All members then run the commands of Redis.
    pub uses_redis: bool,
}

/// Leaves out the key, which is secret.
impl fmt::Debug for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topology")
            .field("cluster", &self.cluster)
            .field("epoch", &self.epoch)
            .field("members", &self.members)
            .field("placement", &self.placement)
            .field("target", &self.target)
            .field("moves", &self.moves)
            .field("departing", &self.departing)
            .field("buckets", &self.buckets)
            .field("voters", &self.voters)
            .finish_non_exhaustive()
    }
}

impl Topology {
    /// Creates the first topology. Members are numbered 1, 2, … in the given order. The default bucket is 0.
    ///
    /// # Errors
    /// `InvalidArgument` for values out of range, no members, too many members or duplicate ids.
    pub fn found(
        cluster: ClusterId,
        context_key: [u8; 16],
        partitions: u32,
        default_bucket: BucketSettings,
        members: Vec<Member>,
        sealed: bool,
    ) -> Result<Self> {
        check_partitions(partitions)?;
        if members.is_empty() || members.len() > MEMBERS_MAX {
            return Err(Error::invalid(format!(
                "{} founding members, not 1 to {MEMBERS_MAX}",
                members.len()
            )));
        }
        let epoch = Epoch { era: 0, number: 1 };
        let members: BTreeMap<_, _> = (1..)
            .map(NodeNumber)
            .zip(members)
            .map(|(number, member)| (number, Member { number, ..member }))
            .collect_map();
        check_data_centres(&members)?;
        let next_node = members.keys().next_back().map_or(1, |last| last.0 + 1);
        let founders: Vec<&Member> = members.values().collect();
        // The oldest possible one, so that the release that founds a cluster can be rolled back, too.
        let oldest_versions = founders.iter().map(|one| one.capabilities.versions.least);
        let version = oldest_versions.max().unwrap_or(1);
        let topology = Self {
            cluster,
            context_key,
            epoch,
            rebuilt_from: BTreeSet::new(),
            operator_era: 0,
            partitions,
            placement: place(&Placement::default(), &founders, partitions),
            target: None,
            moves: BTreeMap::new(),
            departing: BTreeMap::new(),
            relocating: BTreeMap::new(),
            departed: BTreeSet::new(),
            changed: vec![epoch; usize::try_from(partitions).unwrap_or(0)],
            buckets: BTreeMap::from([(
                BucketId(0),
                BucketSettings {
                    id: BucketId(0),
                    has_had_local_reads: default_bucket.local_reads,
                    ..default_bucket
                },
            )]),
            voters: voters::choose(&[], &members, &|_| true),
            members,
            next_node,
            next_bucket: 1,
            sealed,
            lost: BTreeSet::new(),
            restoring: BTreeSet::new(),
            opening: false,
            loading: BTreeSet::new(),
            emptying: BTreeSet::new(),
            left_out: BTreeSet::new(),
            losses: BTreeMap::new(),
            waived: BTreeSet::new(),
            loaded: BTreeMap::new(),
            unheard: BTreeMap::new(),
            forced: Epoch::default(),
            origin: cluster,
            generation: 1,
            version_floor: Time(0),
            load_floor: Time(0),
            moved: false,
            version,
            upgrade_waited_ms: 0,
            uses_redis: false,
        };
        topology.validate()?;
        Ok(topology)
    }

    /// Begins the next epoch.
    #[must_use]
    pub fn next(&self) -> NextEpoch {
        let waived = self.waived.iter().copied();
        NextEpoch(Self {
            epoch: Epoch {
                number: self.epoch.number + 1,
                ..self.epoch
            },
            waived: waived
                .filter(|shard| self.waivers().has_removed_owner(*shard))
                .collect(),
            ..self.clone()
        })
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn member_with_id(&self, id: &str) -> Option<&Member> {
        self.members.values().find(|member| member.id == id)
    }

    /// Returns the data centre of a member.
    #[must_use]
    pub fn data_centre_of(&self, node: NodeNumber) -> Option<&str> {
        self.members
            .get(&node)
            .map(|member| member.location.data_centre())
    }

    /// Returns the partition of a key.
    #[must_use]
    pub fn partition_of(&self, bucket: BucketId, key: &[u8]) -> PartitionId {
        partition(
            token(
                bucket,
                if self.is_colocated(bucket) {
                    &[]
                } else {
                    tag(key)
                },
            ),
            self.partitions,
        )
    }

    /// Whether all keys of a bucket are in one partition.
    #[must_use]
    pub fn is_colocated(&self, bucket: BucketId) -> bool {
        self.buckets
            .get(&bucket)
            .is_some_and(|bucket| bucket.colocated)
    }

    /// Returns the partition of all keys with a prefix, if the prefix contains a whole tag or the bucket is colocated.
    #[must_use]
    pub fn partition_of_prefix(&self, bucket: BucketId, prefix: &[u8]) -> Option<PartitionId> {
        (tag(prefix).len() < prefix.len() || self.is_colocated(bucket))
            .then(|| self.partition_of(bucket, prefix))
    }

    /// Returns the partitions that can have keys with a prefix.
    pub fn partitions_with(
        &self,
        bucket: BucketId,
        prefix: &[u8],
    ) -> impl Iterator<Item = PartitionId> + use<> {
        let only = self.partition_of_prefix(bucket, prefix);
        let (first, count) =
            only.map_or((0, self.partitions as usize), |partition| (partition.0, 1));
        (first..=u16::MAX).take(count).map(PartitionId)
    }

    /// Returns the buckets that have a shard in a partition. A colocated bucket has only one shard.
    pub fn buckets_in(&self, partition: PartitionId) -> impl Iterator<Item = &BucketSettings> {
        self.buckets.values().filter(move |bucket| {
            !bucket.colocated || self.partition_of(bucket.id, b"") == partition
        })
    }

    /// Whether a partition is not moving. Always false before the topology is sealed.
    #[must_use]
    pub fn is_at_rest(&self, partition: PartitionId) -> bool {
        self.sealed
            && u32::from(partition.0) < self.partitions
            && !self.moves.contains_key(&partition)
    }

    /// Returns the merged preference list of a partition: owners, then fallbacks.
    #[must_use]
    pub fn preference(&self, partition: PartitionId) -> SmallVec<NodeNumber, POSITIONS_MAX> {
        self.placement.merged(partition).collect()
    }

    /// Returns a node's share of all replicas of the default bucket, from 0 to 1.
    #[must_use]
    pub fn share(&self, node: NodeNumber) -> f64 {
        let Some(bucket) = self.buckets.values().next() else {
            return 0.0;
        };
        let mut held = 0u32;
        let mut total = 0u32;
        for partition in self.partition_ids() {
            for owner in self.replica_set(partition, bucket).present() {
                total += 1;
                if owner == node {
                    held += 1;
                }
            }
        }
        f64::from(held) / f64::from(total.max(1))
    }

    /// Returns all partitions in order.
    pub fn partition_ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        let last = u16::try_from(self.partitions.saturating_sub(1)).unwrap_or(u16::MAX);
        (0..=last).map(PartitionId)
    }

    /// Checks a record from a peer or from disk completely.
    ///
    /// # Errors
    /// `InvalidArgument` for the first invalid value.
    pub fn validate(&self) -> Result<()> {
        check_partitions(self.partitions)?;
        if self.epoch.number == 0 || self.epoch.number > EPOCH_MAX {
            return Err(Error::invalid(format!(
                "epoch {} is out of range",
                self.epoch
            )));
        }
        if let Some(from) = self.rebuilt_from.last()
            && (from.era >= self.epoch.era || from.number >= self.epoch.number)
        {
            return Err(Error::invalid(format!(
                "epoch {} rebuilt from {from}",
                self.epoch
            )));
        }
        let partitions = usize::try_from(self.partitions).unwrap_or(usize::MAX);
        if self.changed.len() != partitions
            || self.changed.iter().any(|changed| *changed > self.epoch)
        {
            return Err(Error::invalid(
                "the epochs of change do not fit the partitions",
            ));
        }
        check_members(self)?;
        check_data_centres(&self.members)?;
        check_placement(self, &self.placement, partitions)?;
        check_moves(self, partitions)?;
        check_buckets(self)
    }
}

pub(super) fn check_data_centres(members: &BTreeMap<NodeNumber, Member>) -> Result<()> {
    let names: BTreeSet<_> = members
        .values()
        .map(|member| member.location.data_centre())
        .collect();
    if names.len() > DATA_CENTRES_MAX {
        return Err(Error::invalid(format!(
            "{} data centres, more than {DATA_CENTRES_MAX}: give the node the location of an existing one",
            names.len()
        )));
    }
    Ok(())
}

fn check_partitions(partitions: u32) -> Result<()> {
    if !partitions.is_power_of_two() || partitions > PARTITIONS_MAX {
        return Err(Error::invalid(format!(
            "partitions={partitions} is not a power of two up to {PARTITIONS_MAX}: leave it out for the \
                default"
        )));
    }
    Ok(())
}

/// Checks the moves of a record from a peer or from disk.
fn check_moves(topology: &Topology, partitions: usize) -> Result<()> {
    if let Some(target) = &topology.target {
        check_placement(topology, target, partitions)?;
        if target.names() != topology.placement.names() {
            return Err(Error::invalid(
                "the target has other data centres than the placement",
            ));
        }
    }
    for (partition, stage) in &topology.moves {
        let fits = match stage {
            Stage::Joint => topology.target.is_some() || topology.move_plan().differs(*partition),
            Stage::Dropping(leavers) => {
                !leavers.is_empty()
                    && leavers
                        .iter()
                        .all(|node| topology.members.contains_key(node))
            }
        };
        if usize::from(partition.0) >= partitions || !fits {
            return Err(Error::invalid(format!(
                "the move of partition {partition} does not fit"
            )));
        }
    }
    let mut going = topology.departing.keys().chain(topology.relocating.keys());
    let known = going.all(|node| topology.members.contains_key(node));
    if !known || topology.membership().staying_members().is_empty() {
        return Err(Error::invalid(
            "a leaving node is not a member, or no member would remain",
        ));
    }
    Ok(())
}

fn check_members(topology: &Topology) -> Result<()> {
    if topology.members.is_empty() || topology.members.len() > MEMBERS_MAX {
        return Err(Error::invalid(format!(
            "{} members, not 1 to {MEMBERS_MAX}",
            topology.members.len()
        )));
    }
    let mut ids = BTreeSet::new();
    for (number, member) in &topology.members {
        member.validate()?;
        if !topology.is_removed(*number) {
            topology
                .compatibility()
                .check_capabilities(member.capabilities)?;
        }
        if *number != member.number || number.0 == 0 || number.0 >= topology.next_node {
            return Err(Error::invalid(format!(
                "member number {number} is out of order"
            )));
        }
        if !ids.insert(&member.id) {
            return Err(Error::invalid(format!(
                "two members have the id {}",
                member.id
            )));
        }
    }
    let distinct: BTreeSet<_> = topology.voters.iter().collect();
    let known = topology
        .voters
        .iter()
        .all(|voter| topology.members.contains_key(voter));
    if topology.voters.is_empty()
        || topology.voters.len() > VOTERS_MAX
        || distinct.len() != topology.voters.len()
        || !known
    {
        return Err(Error::invalid("the voters are not 1 to 5 distinct members"));
    }
    Ok(())
}

/// All rows of a placement have the same length, except during moves, when old and new rows are mixed.
fn check_placement(topology: &Topology, placement: &Placement, partitions: usize) -> Result<()> {
    let lists = &placement.lists;
    let regular = topology.target.is_none();
    if lists.is_empty() || lists.len() > topology.members.len() {
        return Err(Error::invalid(
            "the placement has no data centre, or more than members",
        ));
    }
    for (name, lists) in lists {
        validate_data_centre(name)?;
        let length = lists.first().map_or(0, Vec::len);
        if lists.len() != partitions || (regular && length == 0) {
            return Err(Error::invalid(format!(
                "the lists of data centre {name:?} have the wrong length"
            )));
        }
        for list in lists {
            let distinct: BTreeSet<_> = list.iter().collect();
            let known = list.iter().all(|node| {
                topology
                    .members
                    .get(node)
                    .is_some_and(|member| member.location.data_centre() == name)
            });
            let fits = list.len() <= POSITIONS_MAX && (!regular || list.len() == length);
            if !fits || distinct.len() != list.len() || !known {
                return Err(Error::invalid(format!(
                    "a list of data centre {name:?} is not distinct members of it"
                )));
            }
        }
    }
    check_order(placement, partitions)
}

fn check_order(placement: &Placement, partitions: usize) -> Result<()> {
    let lists = &placement.lists;
    let order = &placement.order;
    let fault = || Error::invalid("the order of data centres does not fit their lists");
    if lists.len() == 1 && order.is_empty() {
        let empty = lists.values().flatten().any(Vec::is_empty);
        return if empty { Err(fault()) } else { Ok(()) };
    }
    let sound = |(at, row): (usize, &Vec<u16>)| {
        let lengths: Vec<usize> = lists
            .values()
            .map(|lists| lists.get(at).map_or(0, Vec::len))
            .collect();
        let length = lengths.iter().sum::<usize>().min(POSITIONS_MAX);
        row.len() == length
            && length > 0
            && row.iter().all(|index| {
                let taken = row.iter().filter(|other| *other == index).count();
                lengths
                    .get(usize::from(*index))
                    .is_some_and(|length| taken <= *length)
            })
    };
    if lists.len() == 1 || order.len() != partitions || !order.iter().enumerate().all(sound) {
        return Err(fault());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Replicas;

    fn member(index: u32, location: &str, durable: bool) -> Member {
        let location = Location::parse(location).unwrap();
        Member {
            location,
            durable,
            ..Member::named(format!("node{index}"))
        }
    }

    fn founded(members: Vec<Member>, sealed: bool) -> Topology {
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        Topology::found(ClusterId([1; 16]), [2; 16], 8, bucket, members, sealed).unwrap()
    }

    #[test]
    fn a_joiner_owns_its_share_at_once_only_before_the_seal() {
        let open = founded(vec![member(1, "", true)], false);
        let (two, number) = open.next().with_member(member(2, "", true)).unwrap();
        assert_eq!(
            (number, two.epoch.number, two.share(number)),
            (NodeNumber(2), 2, 0.5)
        );
        assert!(two.changed.iter().all(|changed| *changed == two.epoch));
        let (three, number) = two
            .next()
            .with_seal()
            .next()
            .with_member(member(3, "", true))
            .unwrap();
        assert_eq!((three.share(number), three.target.is_some()), (0.0, true));
        assert!(three.changed.iter().all(|changed| *changed == two.epoch));
        assert!(
            three.next().with_member(member(3, "", true)).is_err(),
            "an id can join only once"
        );
        three.validate().unwrap();
    }

    #[test]
    fn no_data_centre_of_three_keeps_a_majority_of_the_voters() {
        let mut topology = founded(vec![member(1, "eu/a", true)], false);
        let locations = ["eu/b", "eu/c", "us/a", "us/b", "us/c", "asia/a"];
        for (index, location) in (2..).zip(locations) {
            let joined = topology.next().with_member(member(index, location, true));
            topology = joined.unwrap().0;
        }
        assert_eq!(topology.voters, [1, 2, 4, 5, 7].map(NodeNumber));
    }

    #[test]
    fn voters_are_durable_odd_and_spread_over_zones() {
        let mut topology = founded(vec![member(1, "dc/a", false)], false);
        assert_eq!(topology.voters, [NodeNumber(1)]);
        for (index, zone) in [
            (2, "dc/a"),
            (3, "dc/a"),
            (4, "dc/a"),
            (5, "dc/b"),
            (6, "dc/c"),
        ] {
            topology = topology
                .next()
                .with_member(member(index, zone, true))
                .unwrap()
                .0;
            assert!(
                !topology.voters.contains(&NodeNumber(1)),
                "nodes without a disk are no voters"
            );
            assert_eq!(topology.voters.len() % 2, 1);
        }
        assert_eq!(topology.voters, [2, 3, 4, 5, 6].map(NodeNumber));
        topology = topology
            .next()
            .with_member(member(7, "dc/d", true))
            .unwrap()
            .0;
        assert_eq!(
            topology.voters,
            [2, 3, 5, 6, 7].map(NodeNumber),
            "a member in a zone without voters replaces a voter"
        );
    }

    #[test]
    fn data_centres_are_bounded() {
        let sixteen = (0..16)
            .map(|n| member(n, &format!("dc{n}/a"), true))
            .collect();
        let topology = founded(sixteen, false);
        assert!(
            topology
                .next()
                .with_member(member(16, "dc16/a", true))
                .is_err()
        );
        topology
            .next()
            .with_member(member(16, "dc3/b", true))
            .unwrap()
            .0
            .validate()
            .unwrap();
    }
}
