//! The chain of topologies: this node's Paxos acceptor for the next epoch, and the changes that produce it.
//! Pure. The caller stores `acceptor_entry` on disk before it sends a reply.

use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::consensus::{Acceptor, Ballot, Promise};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::ids::{BucketId, ClusterId, Epoch, NodeNumber, PartitionId};
use ringkeep_base::versions::Capabilities;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::turnover::Turnover;
use ringkeep_ring::{
    BucketChanges, BucketSettings, Departure, Inheritance, Location, Member, MoveStep, Recovery,
    Topology,
};

/// Identifies one Paxos instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Decree {
    /// The cluster. While it is being founded, this is the hash of the seed list.
    pub cluster: ClusterId,
    /// The epoch to be decided.
    pub epoch: Epoch,
}

/// The epoch that founds a cluster.
pub const FIRST: Epoch = Epoch { era: 0, number: 1 };
/// The bytes of the decree that begins an acceptor entry: cluster, era and number of the epoch.
const DECREE_BYTES: usize = 16 + 4 + 8;

/// A change of the topology that a member can propose.
#[derive(Clone, PartialEq, Debug)]
pub enum TopologyChange {
    /// Adds a member.
    Join(Member),
    /// Adds a member that takes over the partitions of a lost one, given by its id.
    Replace(Member, String),
    /// Lets the member with this id hand over its data and then leave.
    Leave(String),
    /// Removes the member with this id, which is lost for good.
    Remove(String),
    /// Promotes or removes ephemeral members.
    Turnover(Turnover),
    /// Records whether the member with this id is ephemeral after a restart. If so, it no longer leaves.
    Restart(String, bool),
    /// Reports that these partitions may lack data.
    ReportLoss(BTreeSet<PartitionId>),
    /// Ends the report of lost data.
    AcceptLoss,
    /// Begins the restore with this id. Later versions exceed the time.
    BeginRestore(u64, Time),
    /// Lets such a restore go on after a pause, and fails if it has ended.
    ResumeRestore(u64, Time),
    /// Ends such restores, or gives them up.
    EndRestores(BTreeSet<u64>, Time),
    /// Gives a cluster that is opening the buckets of its archive.
    Inherit(Box<Inheritance>),
    /// Lets the load from the archive go on without these members.
    LeaveOut(BTreeSet<NodeNumber>),
    /// Lets all shards serve, because they are loaded from the archive. Only valid while the topology has this `forced`.
    Open(Epoch),
    /// Like `Open`, although their data could not be loaded.
    AbandonLoad(Epoch),
    /// Removes dead members, and lets their shards wait for the archive.
    Recover(Recovery),
    /// Lets these shards of caches serve again, because they are empty.
    Emptied(BTreeSet<ShardId>),
    /// Ends the waivers of these shards, and those that were planned up to this epoch. An owner may have lost data since.
    Revoke(Epoch, BTreeSet<ShardId>),
    /// Changes the capacity or location of the member with this id.
    Alter(String, Option<f64>, Option<Location>),
    /// Records which versions and features the member with this id supports.
    Upgrade(String, Capabilities),
    /// Records for how many milliseconds the pending version has waited. Only valid for this epoch.
    UpgradeWaited(Epoch, u64),
    /// Raises the version in use to this one.
    UseVersion(u8),
    /// Records that the cluster uses the commands of Redis, so that no node without them can join.
    UseRedis,
    /// Fills vacant voter seats with these members, which are up now.
    Vote(BTreeSet<NodeNumber>),
    /// Moves partitions to their next stage.
    Advance(MoveStep),
    /// Changes nothing, but ends the vote on the epoch after this one.
    Conclude(Epoch),
    /// Fixes the owners before the first write. From then on they change only through moves.
    Seal,
    /// Creates a bucket.
    CreateBucket(BucketSettings),
    /// Changes the rules of a bucket.
    AlterBucket {
        /// Its name.
        name: String,
        /// The changes.
        changes: BucketChanges,
    },
    /// Drops a bucket. The number ensures that a retry does not drop a new bucket of the same name.
    DropBucket(BucketId),
}

impl TopologyChange {
    /// Refuses an operator's request if it was made before. Do not use it for retries of a lost proposal.
    ///
    /// # Errors
    /// `InvalidArgument` for a member that is unknown, is leaving or has left.
    pub fn check_new(&self, topology: &Topology) -> Result<()> {
        let again = match self {
            Self::Leave(id) | Self::Remove(id)
                if topology.member_with_id(id).is_none()
                    && !topology.membership().has_departed(id) =>
            {
                return Err(Error::invalid(format!(
                    "node {id} is not a member: `ringkeep status` shows the ids"
                )));
            }
            Self::Leave(id) => {
                topology.membership().departure(id).is_some()
                    || topology.membership().has_departed(id)
            }
            Self::Remove(id) => {
                topology.membership().departure(id) == Some(Departure::Removed)
                    || topology.membership().has_departed(id)
            }
            Self::Join(member) | Self::Replace(member, _) => {
                topology.membership().departure(&member.id).is_some()
            }
            _ => false,
        };
        match self {
            Self::Leave(id) | Self::Remove(id) if again => Err(Error::invalid(format!(
                "node {id} is already leaving, or has left: `ringkeep status` shows which"
            ))),
            Self::Join(member) | Self::Replace(member, _) if again => Err(Error::invalid(format!(
                "node {} is leaving or was removed: start it on an empty directory, as a new node",
                member.id
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the next topology, or `None` if the change is already in effect.
    ///
    /// # Errors
    /// `InvalidArgument` or `NoSuchBucket` if the topology does not permit the change. `VersionMismatch` if a
    /// member does not support a required version.
    pub fn apply(&self, topology: &Topology) -> Result<Option<Topology>> {
        Ok(self
            .made_to(topology)?
            .map(|next| next.with_upgrade_wait_checked().with_learners_placed()))
    }

    fn made_to(&self, topology: &Topology) -> Result<Option<Topology>> {
        match self {
            Self::Join(member) | Self::Replace(member, _)
                if topology.member_with_id(&member.id).is_some() =>
            {
                Ok(None)
            }
            Self::Join(member) => {
                let (next, _number) = topology.next().with_member(member.clone())?;
                Ok(Some(next))
            }
            Self::Replace(member, lost) => {
                let (next, _number) = topology.next().with_replacement(member.clone(), lost)?;
                Ok(Some(next))
            }
            Self::Leave(id) | Self::Remove(id) if topology.member_with_id(id).is_none() => Ok(None),
            Self::Leave(id) if topology.membership().departure(id).is_some() => Ok(None),
            Self::Leave(id) => topology.next().with_leave(id).map(Some),
            Self::Remove(id) if topology.membership().departure(id) == Some(Departure::Removed) => {
                Ok(None)
            }
            Self::Remove(id) => topology.next().with_removal(id).map(Some),
            Self::Turnover(turnover) if turnover.base != topology.epoch => Ok(None),
            Self::Turnover(turnover) => topology.next().with_turnover(turnover).map(Some),
            Self::Restart(id, ephemeral) => Ok(topology.next().with_restart(id, *ephemeral)),
            Self::ReportLoss(partitions) if topology.lost.is_superset(partitions) => Ok(None),
            Self::ReportLoss(partitions) => {
                Ok(Some(topology.next().with_loss_reported(partitions)))
            }
            Self::AcceptLoss if topology.lost.is_empty() => Ok(None),
            Self::AcceptLoss => Ok(Some(topology.next().with_loss_accepted())),
            Self::BeginRestore(backup, _) if topology.restoring.contains(backup) => Ok(None),
            Self::ResumeRestore(backup, _) if !topology.restoring.contains(backup) => {
                Err(Error::invalid(
                    "this restore was given up, or another one has taken its place: see \"ringkeep status\"",
                ))
            }
            Self::ResumeRestore(_, floor) if topology.version_floor >= *floor => Ok(None),
            Self::BeginRestore(backup, floor) | Self::ResumeRestore(backup, floor) => topology
                .next()
                .with_restore_begun(*backup, *floor)
                .map(Some),
            Self::EndRestores(backups, _) if topology.restoring.is_disjoint(backups) => Ok(None),
            Self::EndRestores(backups, floor) => {
                Ok(Some(topology.next().with_restores_ended(backups, *floor)))
            }
            Self::Inherit(_) if !topology.loads().may_inherit() => Ok(None),
            // A first cluster that recovers before it has opened loads its own archive.
            Self::Inherit(inheritance) if inheritance.generation <= topology.generation => Ok(None),
            Self::Inherit(inheritance) => topology.next().with_inheritance(inheritance).map(Some),
            Self::Open(forced) | Self::AbandonLoad(forced) if *forced != topology.forced => {
                Ok(None)
            }
            Self::Open(_) | Self::AbandonLoad(_) | Self::LeaveOut(_)
                if !topology.loads().is_loading_any() =>
            {
                Ok(None)
            }
            Self::LeaveOut(members) => {
                let next = topology.next().with_left_out(members);
                Ok((next.left_out != topology.left_out).then_some(next))
            }
            Self::AbandonLoad(_) => Ok(Some(topology.next().with_loading_abandoned())),
            Self::Open(_) => Ok(Some(topology.next().with_loading_ended())),
            Self::Emptied(shards) if topology.emptying.is_disjoint(shards) => Ok(None),
            Self::Emptied(shards) => Ok(Some(topology.next().with_emptied(shards))),
            Self::Revoke(base, shards)
                if topology.epoch > *base && topology.waived.is_disjoint(shards) =>
            {
                Ok(None)
            }
            Self::Revoke(_, shards) => Ok(Some(topology.next().with_waivers_revoked(shards))),
            Self::Recover(recovery) => {
                let mut recovery = recovery.clone();
                recovery.dead.retain(|node| {
                    topology.members.contains_key(node) && !topology.is_removed(*node)
                });
                ringkeep_base::planted!(LateWaiversApply => recovery.base = topology.epoch);
                if recovery.base != topology.epoch {
                    recovery.waived.clear();
                    if recovery.dead.is_empty() {
                        return Ok(None);
                    }
                }
                recovery.check_fits(topology)?;
                topology.next().with_recovery(&recovery).map(Some)
            }
            Self::Alter(id, capacity, location) => {
                let next = topology
                    .next()
                    .with_altered(id, *capacity, location.clone())?;
                let same =
                    next.members == topology.members && next.relocating == topology.relocating;
                Ok((!same).then_some(next))
            }
            Self::Upgrade(id, capabilities) => {
                let next = topology.next().with_capabilities(id, *capabilities)?;
                Ok((next.members != topology.members).then_some(next))
            }
            Self::UpgradeWaited(base, _) if *base != topology.epoch => Ok(None),
            Self::UpgradeWaited(_, ms) => Ok(Some(topology.next().with_upgrade_waited(*ms))),
            Self::UseVersion(version) if *version <= topology.version => Ok(None),
            Self::UseVersion(version) => topology.next().with_version(*version).map(Some),
            Self::UseRedis if topology.uses_redis => Ok(None),
            Self::UseRedis => topology.next().with_redis().map(Some),
            Self::Vote(up) => Ok(topology.with_seats_taken(&|node| up.contains(&node))),
            Self::Advance(advance) => Ok(topology.next().with_advance(advance)),
            Self::Conclude(base) => {
                Ok((*base == topology.epoch).then(|| topology.next().unchanged()))
            }
            Self::Seal if topology.sealed => Ok(None),
            Self::Seal => Ok(Some(topology.next().with_seal())),
            Self::CreateBucket(settings) => match topology.bucket_named(&settings.name) {
                Some(known) => known.check_serves(settings).map(|()| None),
                None => Ok(Some(topology.next().with_bucket(settings.clone())?)),
            },
            Self::AlterBucket { name, changes } => {
                let known = topology.bucket_named(name).ok_or_else(|| {
                    Error::new(
                        ErrorKind::NoSuchBucket,
                        format!("bucket {name:?} does not exist: check its name, or create it"),
                    )
                })?;
                let altered = known.altered(changes)?;
                if altered == *known {
                    Ok(None)
                } else {
                    topology.next().with_altered_bucket(altered).map(Some)
                }
            }
            Self::DropBucket(bucket) if topology.has_dropped(*bucket) => Ok(None),
            Self::DropBucket(bucket) => topology.next().without_bucket(*bucket).map(Some),
        }
    }
}

/// The seed list with which several nodes found a cluster together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Founders {
    addresses: Vec<String>,
    me: usize,
}

impl Founders {
    /// Returns `None` if the list lacks this node's own addresses. The order of the list does not matter.
    #[must_use]
    pub fn of(seeds: &[String], own: &[&str]) -> Option<Self> {
        let mut addresses = seeds.to_vec();
        addresses.sort();
        addresses.dedup();
        let me = addresses
            .iter()
            .position(|address| own.contains(&address.as_str()))?;
        Some(Self { addresses, me })
    }

    /// The sorted addresses. A founder's number in ballots is its position here, counted from 1.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// This node's number in ballots.
    #[must_use]
    pub fn me(&self) -> NodeNumber {
        NodeNumber(u32::try_from(self.me + 1).unwrap_or(u32::MAX))
    }

    /// The decree of the first epoch. Nodes with the same seed list get the same one.
    #[must_use]
    pub fn decree(&self) -> Decree {
        Decree::first(&self.addresses.join(","))
    }
}

impl Decree {
    fn first(seeds: &str) -> Self {
        Self {
            cluster: ClusterId(xxh3_128(seeds.as_bytes()).to_be_bytes()),
            epoch: FIRST,
        }
    }

    /// The decree of the first epoch, if the seeds are names that stand for all nodes. It does not depend on their
    /// addresses, so each node takes part in only one founding.
    #[must_use]
    pub fn under_names(seeds: &[String]) -> Self {
        let names: BTreeSet<_> = seeds.iter().map(String::as_str).collect();
        Self::first(&format!("all of {}", Vec::from_iter(names).join(",")))
    }
}

/// Why this node does not answer a Paxos message.
#[derive(Debug)]
pub enum Refusal {
    /// The sender is behind and needs this node's topology.
    Behind,
    /// This node is behind and must first fetch this epoch.
    Ahead(Epoch),
    /// This node cannot take part.
    Error(Error),
}

/// This node's Paxos acceptor for the next epoch.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    decree: Option<Decree>,
    acceptor: Acceptor,
}

impl Chain {
    /// Decodes the output of `acceptor_entry`.
    ///
    /// # Errors
    /// `Corruption` for damaged bytes.
    pub fn decode(bytes: &Bytes) -> Result<Self> {
        let fault = || Error::corrupt("the acceptor entry is damaged");
        let (head, _) = bytes
            .split_first_chunk::<DECREE_BYTES>()
            .ok_or_else(fault)?;
        let (cluster, rest) = head.split_first_chunk::<16>().ok_or_else(fault)?;
        let (era, number) = rest.split_first_chunk::<4>().ok_or_else(fault)?;
        let number: [u8; 8] = number.try_into().map_err(|_| fault())?;
        let epoch = Epoch {
            era: u32::from_be_bytes(*era),
            number: u64::from_be_bytes(number),
        };
        let decree = Decree {
            cluster: ClusterId(*cluster),
            epoch,
        };
        Ok(Self {
            decree: Some(decree),
            acceptor: Acceptor::decode(&bytes.slice(DECREE_BYTES..))?,
        })
    }

    /// Encodes the state for the disk. It must be stored before the reply that it belongs to is sent.
    #[must_use]
    pub fn acceptor_entry(&self) -> Bytes {
        let decree = self.decree.unwrap_or(Decree {
            cluster: ClusterId::default(),
            epoch: Epoch::default(),
        });
        let acceptor = self.acceptor.encode();
        let mut out = Vec::with_capacity(DECREE_BYTES + acceptor.len());
        out.extend_from_slice(&decree.cluster.0);
        out.extend_from_slice(&decree.epoch.era.to_be_bytes());
        out.extend_from_slice(&decree.epoch.number.to_be_bytes());
        out.extend_from_slice(&acceptor);
        out.into()
    }

    /// Handles a prepare. The caller has checked the decree with `admit`.
    pub fn prepare(&mut self, decree: Decree, ballot: Ballot) -> Promise {
        self.turn_to(decree);
        self.acceptor.prepare(ballot)
    }

    /// Handles an accept. Returns the greatest promised ballot.
    pub fn accept(&mut self, decree: Decree, ballot: Ballot, value: Bytes) -> Ballot {
        self.turn_to(decree);
        self.acceptor.accept(ballot, value)
    }

    /// Whether it has accepted a value in its latest decree.
    #[must_use]
    pub fn has_voted(&self) -> bool {
        self.acceptor.has_voted()
    }

    /// The highest ballot in the vote on the epoch after this topology, if that vote has begun.
    #[must_use]
    pub fn open_ballot(&self, topology: &Topology) -> Option<Ballot> {
        let next = Decree {
            cluster: topology.cluster,
            epoch: Epoch {
                number: topology.epoch.number + 1,
                ..topology.epoch
            },
        };
        (self.decree == Some(next)).then(|| self.acceptor.promised())
    }

    /// Resets the acceptor for a new decree. The earlier one is decided, because its successor was requested.
    fn turn_to(&mut self, decree: Decree) {
        if self.decree != Some(decree) {
            self.decree = Some(decree);
            self.acceptor = Acceptor::default();
        }
    }
}

/// Checks whether this node may take part in a decree.
///
/// # Errors
/// The reason why not, as a `Refusal`.
pub fn admit(
    decree: Decree,
    topology: Option<&Topology>,
    me: Option<NodeNumber>,
    founding: Option<Decree>,
) -> Result<(), Refusal> {
    let Some(topology) = topology else {
        return if founding == Some(decree) {
            Ok(())
        } else {
            Err(Refusal::Error(Error::new(
                ErrorKind::QuorumUnavailable,
                "this node has a different seed list, or none: the first nodes of a cluster need identical \
                ones",
            )))
        };
    };
    if decree.epoch == FIRST {
        return Err(Refusal::Behind);
    }
    if decree.cluster != topology.cluster {
        return Err(Refusal::Error(Error::invalid(format!(
            "this node belongs to cluster {}, not {}",
            topology.cluster, decree.cluster
        ))));
    }
    if decree.epoch <= topology.epoch {
        return Err(Refusal::Behind);
    }
    let next = Epoch {
        number: topology.epoch.number + 1,
        ..topology.epoch
    };
    if decree.epoch != next {
        return Err(Refusal::Ahead(Epoch {
            number: decree.epoch.number.saturating_sub(1),
            ..decree.epoch
        }));
    }
    if me.is_some_and(|me| topology.voters.contains(&me)) {
        Ok(())
    } else {
        Err(Refusal::Error(Error::invalid(format!(
            "this node is not a voter at epoch {}",
            topology.epoch
        ))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_ring::Replicas;

    #[test]
    fn founders_agree_if_their_seed_lists_differ_in_order() {
        let list = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<Vec<_>>()
        };
        let first = Founders::of(&list(&["b:1", "a:1", "c:1"]), &["a:1"]).unwrap();
        let second = Founders::of(&list(&["c:1", "b:1", "a:1"]), &["x:1", "c:1"]).unwrap();
        assert_eq!(first.decree(), second.decree());
        assert_eq!((first.me(), second.me()), (NodeNumber(1), NodeNumber(3)));
        assert!(Founders::of(&list(&["b:1"]), &["a:1"]).is_none());
    }

    fn supporting(least: u8, most: u8) -> Capabilities {
        Capabilities {
            versions: ringkeep_base::VersionRange { least, most },
            ..Capabilities::ALL
        }
    }

    fn member(id: &str, most: u8) -> Member {
        let location = Location::parse("").unwrap();
        Member {
            location,
            capabilities: supporting(1, most),
            ..Member::named(id)
        }
    }

    fn founded(members: Vec<Member>) -> Topology {
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        Topology::found(ClusterId([1; 16]), [2; 16], 8, bucket, members, true).unwrap()
    }

    #[test]
    fn a_revocation_ends_a_waiver_whichever_is_decided_first() {
        let members = ["a", "b", "c"].map(|id| member(id, 1));
        let sealed = founded(members.into()).next().with_seal();
        let removed = sealed.next().with_removal("c").unwrap();
        let shards = removed.shards_of(NodeNumber(1));
        let waive = TopologyChange::Recover(Recovery {
            waived: shards.clone(),
            base: removed.epoch,
            ..Recovery::default()
        });
        let revoke = TopologyChange::Revoke(removed.epoch, shards.clone());

        let waived = waive.apply(&removed).unwrap().unwrap();
        assert_eq!(waived.waived, shards);
        assert!(revoke.apply(&waived).unwrap().unwrap().waived.is_empty());

        let revoked = revoke.apply(&removed).unwrap().unwrap();
        assert!(waive.apply(&revoked).unwrap().is_none());
        assert!(revoke.apply(&revoked).unwrap().is_none());
    }

    #[test]
    fn a_change_made_twice_is_made_once() {
        let mut topology = founded(vec![member("a", 2)]);
        let bucket = BucketSettings::eventual("other", Replicas::Count(3));
        for change in [
            TopologyChange::CreateBucket(bucket),
            TopologyChange::Join(member("b", 2)),
        ] {
            let next = change.apply(&topology).unwrap().unwrap();
            assert_eq!(next.epoch.number, topology.epoch.number + 1);
            assert_eq!(change.apply(&next).unwrap(), None);
            topology = next;
        }
    }

    #[test]
    fn a_version_is_raised_only_if_every_member_can_use_it_and_stays_so() {
        let mut topology = founded(vec![member("a", 1), member("b", 2), member("c", 1)]);
        let mut apply = |change: TopologyChange| match change.apply(&topology) {
            Ok(next) => {
                topology = next.unwrap_or_else(|| topology.clone());
                topology.validate().unwrap();
                Ok(topology.version)
            }
            Err(error) => Err(error.kind()),
        };
        let upgrade = |id: &str, most| TopologyChange::Upgrade(id.to_owned(), supporting(1, most));
        assert_eq!(apply(upgrade("a", 2)), Ok(1));
        assert_eq!(apply(upgrade("b", 1)), Ok(1), "the member was downgraded");
        assert_eq!(apply(upgrade("b", 2)), Ok(1));
        assert_eq!(apply(TopologyChange::Join(member("d", 1))), Ok(1));
        assert_eq!(apply(upgrade("d", 2)), Ok(1));
        assert_eq!(
            apply(TopologyChange::UseVersion(2)),
            Err(ErrorKind::VersionMismatch)
        );
        assert_eq!(apply(TopologyChange::Remove("c".to_owned())), Ok(1));
        assert_eq!(
            apply(TopologyChange::UseVersion(2)),
            Ok(2),
            "a removed member does not return"
        );
        assert_eq!(apply(upgrade("a", 1)), Err(ErrorKind::VersionMismatch));
        assert_eq!(
            apply(TopologyChange::Join(member("e", 1))),
            Err(ErrorKind::VersionMismatch)
        );
        let later = Member {
            capabilities: supporting(3, 4),
            ..member("f", 2)
        };
        assert_eq!(
            apply(TopologyChange::Join(later)),
            Err(ErrorKind::VersionMismatch),
            "other members do not support this version"
        );
    }

    #[test]
    fn a_member_of_the_previous_release_restarts_the_wait_for_a_version() {
        let first = founded(vec![member("a", 2), member("b", 2)]);
        assert_eq!(
            (first.version, first.compatibility().pending_version()),
            (1, Some(2))
        );
        let count = TopologyChange::UpgradeWaited(first.epoch, 500);
        let waiting = count.apply(&first).unwrap().unwrap();
        let after = |change: TopologyChange| change.apply(&waiting).unwrap().unwrap();
        let replaced = after(TopologyChange::Join(member("c", 2)));
        assert_eq!(replaced.upgrade_waited_ms, 500);
        for change in [
            TopologyChange::Join(member("c", 1)),
            TopologyChange::Upgrade("b".to_owned(), supporting(1, 1)),
        ] {
            let rolled_back = after(change);
            assert_eq!(rolled_back.upgrade_waited_ms, 0);
            assert_eq!(count.apply(&rolled_back).unwrap(), None, "it is stale");
        }
    }

    #[test]
    fn the_acceptor_entry_survives_the_disk_and_a_new_decree_starts_afresh() {
        let decree = Decree {
            cluster: ClusterId([7; 16]),
            epoch: Epoch { era: 1, number: 9 },
        };
        let ballot = Ballot {
            round: 3,
            node: NodeNumber(2),
        };
        let mut chain = Chain::default();
        chain.prepare(decree, ballot);
        chain.accept(decree, ballot, Bytes::from("value"));
        let mut back = Chain::decode(&chain.acceptor_entry()).unwrap();
        let later = Ballot {
            round: 4,
            node: NodeNumber(1),
        };
        assert_eq!(
            back.prepare(decree, later).accepted.map(|vote| vote.value),
            Some(Bytes::from("value"))
        );
        let next = Decree {
            epoch: Epoch { era: 1, number: 10 },
            ..decree
        };
        assert_eq!(back.prepare(next, ballot).accepted, None);
        assert!(Chain::decode(&Bytes::from("short")).is_err());
    }

    #[test]
    fn a_node_without_a_topology_takes_part_only_in_its_own_founding() {
        let founding = Decree {
            cluster: ClusterId([1; 16]),
            epoch: FIRST,
        };
        let other = Decree {
            cluster: ClusterId([2; 16]),
            ..founding
        };
        assert!(admit(founding, None, None, Some(founding)).is_ok());
        assert!(admit(other, None, None, Some(founding)).is_err());
        assert!(admit(founding, None, None, None).is_err());
    }
}
