//! Converts the topology to and from protobuf. A decoded topology is validated as a whole.

use std::collections::{BTreeMap, BTreeSet};

use ringkeep_base::ids::Time;
use ringkeep_base::{
    Capabilities, ClusterId, CollectMap, Epoch, Error, NodeNumber, PartitionId, Result,
    VersionRange,
};
use ringkeep_ring::buckets::BUCKETS_MAX;
use ringkeep_ring::hash::PARTITIONS_MAX;
use ringkeep_ring::members::DEPARTED_MAX;
use ringkeep_ring::moves::{Departure, Stage};
use ringkeep_ring::placement::{POSITIONS_MAX, Placement};
use ringkeep_ring::topology::MEMBERS_MAX;
use ringkeep_ring::{BucketSettings, Location, Member, Topology};

use super::proto;

impl From<&Topology> for proto::Topology {
    fn from(topology: &Topology) -> Self {
        let eras = topology.changed.iter().map(|epoch| epoch.era);
        Self {
            cluster: topology.cluster.0.to_vec().into(),
            context_key: topology.context_key.to_vec().into(),
            epoch: Some(topology.epoch.into()),
            partitions: topology.partitions,
            members: topology.members.values().map(proto::Member::from).collect(),
            data_centres: data_centres(&topology.placement),
            order: order_of(&topology.placement),
            changed_eras: if eras.clone().all(|era| era == 0) {
                Vec::new()
            } else {
                eras.collect()
            },
            changed_numbers: topology.changed.iter().map(|epoch| epoch.number).collect(),
            buckets: topology.buckets.values().map(proto::Bucket::from).collect(),
            voters: topology.voters.iter().map(|voter| voter.0).collect(),
            next_node: topology.next_node,
            next_bucket: topology.next_bucket,
            sealed: topology.sealed,
            lost: topology
                .lost
                .iter()
                .map(|partition| partition.0.into())
                .collect(),
            restoring: topology.restoring,
            version_floor: topology.version_floor.0,
            uses_redis: topology.uses_redis,
            moved: topology.moved,
            version: topology.version.into(),
            rebuilt_from: (topology.rebuilt_from != Epoch::default())
                .then(|| topology.rebuilt_from.into()),
            target_centres: topology
                .target
                .as_ref()
                .map(data_centres)
                .unwrap_or_default(),
            target_order: topology.target.as_ref().map(order_of).unwrap_or_default(),
            moves: topology
                .moves
                .iter()
                .map(|(partition, stage)| move_of(*partition, stage))
                .collect(),
            departing: topology
                .departing
                .iter()
                .map(|(number, departure)| proto::Departing {
                    number: number.0,
                    removed: *departure == Departure::Removed,
                })
                .collect(),
            relocating: topology
                .relocating
                .iter()
                .map(|(number, to)| proto::Relocating {
                    number: number.0,
                    location: to.as_str().to_owned(),
                })
                .collect(),
            departed: topology.departed.iter().copied().collect(),
        }
    }
}

impl TryFrom<proto::Topology> for Topology {
    type Error = Error;

    fn try_from(message: proto::Topology) -> Result<Self> {
        // Check the counts before they determine the size of an allocation.
        if message.partitions > PARTITIONS_MAX
            || message.members.len() > MEMBERS_MAX
            || message.data_centres.len() > message.members.len()
            || message.target_centres.len() > message.members.len()
            || message.relocating.len() > MEMBERS_MAX
            || message.departed.len() > DEPARTED_MAX
            || message.buckets.len() > BUCKETS_MAX
        {
            return Err(Error::invalid(
                "a topology with too many partitions, members, data centres or buckets",
            ));
        }
        let partitions = usize::try_from(message.partitions).unwrap_or(0);
        let count = (message.members.len(), message.buckets.len());
        let mut members = BTreeMap::new();
        for member in message.members {
            let member = Member::try_from(member)?;
            members.insert(member.number, member);
        }
        let mut buckets = BTreeMap::new();
        for bucket in message.buckets {
            let bucket = BucketSettings::try_from(bucket)?;
            buckets.insert(bucket.id, bucket);
        }
        if (members.len(), buckets.len()) != count {
            return Err(Error::invalid(
                "a topology that lists a member or bucket twice",
            ));
        }
        let target = if message.target_centres.is_empty() {
            None
        } else {
            Some(placement(
                message.target_centres,
                &message.target_order,
                partitions,
            )?)
        };
        let topology = Self {
            cluster: ClusterId(sixteen(&message.cluster)?),
            context_key: sixteen(&message.context_key)?,
            epoch: super::epoch(message.epoch),
            rebuilt_from: super::epoch(message.rebuilt_from),
            partitions: message.partitions,
            members,
            placement: placement(message.data_centres, &message.order, partitions)?,
            target,
            moves: moves(message.moves)?,
            departing: message.departing.into_iter().map(departing).collect_map(),
            relocating: message
                .relocating
                .iter()
                .map(relocating)
                .collect::<Result<_>>()?,
            departed: message.departed.into_iter().collect(),
            changed: changed(&message.changed_eras, &message.changed_numbers)?,
            buckets,
            voters: message.voters.into_iter().map(NodeNumber).collect(),
            next_node: message.next_node,
            next_bucket: message.next_bucket,
            sealed: message.sealed,
            lost: message
                .lost
                .into_iter()
                .filter_map(|number| u16::try_from(number).ok())
                .map(PartitionId)
                .collect(),
            restoring: message.restoring,
            version_floor: Time(message.version_floor),
            uses_redis: message.uses_redis,
            moved: message.moved,
            version: small("version", message.version)?,
        };
        topology.validate()?;
        Ok(topology)
    }
}

/// Fills the node list of a partition that is shorter than others.
const NO_NODE: u32 = 0;
/// Fills the data centre order of a partition that is shorter than others.
const NO_DATA_CENTRE: u32 = 65_535;

fn data_centres(placement: &Placement) -> Vec<proto::DataCentre> {
    let data_centre = |(name, lists): (&String, &Vec<Vec<NodeNumber>>)| {
        let positions = lists.iter().map(Vec::len).max().unwrap_or(0);
        let row =
            |list: &Vec<NodeNumber>| padded(list.iter().map(|node| node.0), positions, NO_NODE);
        proto::DataCentre {
            name: name.clone(),
            positions: u32::try_from(positions).unwrap_or(u32::MAX),
            nodes: lists.iter().flat_map(row).collect(),
        }
    };
    placement.lists.iter().map(data_centre).collect()
}

fn order_of(placement: &Placement) -> Vec<u32> {
    let longest = placement.order.iter().map(Vec::len).max().unwrap_or(0);
    let row = |row: &Vec<u16>| {
        padded(
            row.iter().map(|index| u32::from(*index)),
            longest,
            NO_DATA_CENTRE,
        )
    };
    placement.order.iter().flat_map(row).collect()
}

fn padded(row: impl Iterator<Item = u32>, length: usize, with: u32) -> Vec<u32> {
    row.chain(std::iter::repeat(with)).take(length).collect()
}

fn placement(
    centres: Vec<proto::DataCentre>,
    order: &[u32],
    partitions: usize,
) -> Result<Placement> {
    let count = centres.len();
    let mut lists = BTreeMap::new();
    for data_centre in centres {
        let rows = rows(&data_centre, partitions)?;
        lists.insert(data_centre.name, rows);
    }
    if lists.len() != count {
        return Err(Error::invalid("a topology that lists a data centre twice"));
    }
    Ok(Placement {
        lists,
        order: rows_of_order(order, partitions)?,
    })
}

fn rows(data_centre: &proto::DataCentre, partitions: usize) -> Result<Vec<Vec<NodeNumber>>> {
    let positions = usize::try_from(data_centre.positions).unwrap_or(usize::MAX);
    if positions == 0 && data_centre.nodes.is_empty() {
        return Ok(vec![Vec::new(); partitions]);
    }
    if positions == 0
        || positions > POSITIONS_MAX
        || data_centre.nodes.len() != positions * partitions
    {
        return Err(Error::invalid(format!(
            "the lists of data centre {:?} have the wrong length",
            data_centre.name
        )));
    }
    let row = |nodes: &[u32]| {
        nodes
            .iter()
            .copied()
            .take_while(|node| *node != NO_NODE)
            .map(NodeNumber)
            .collect::<Vec<_>>()
    };
    Ok(data_centre.nodes.chunks(positions).map(row).collect())
}

fn rows_of_order(order: &[u32], partitions: usize) -> Result<Vec<Vec<u16>>> {
    let fault = || Error::invalid("the order of data centres does not fit the partitions");
    if order.is_empty() {
        return Ok(Vec::new());
    }
    if partitions == 0 || !order.len().is_multiple_of(partitions) {
        return Err(fault());
    }
    let row = |indexes: &[u32]| {
        let there = indexes.iter().take_while(|index| **index != NO_DATA_CENTRE);
        there
            .map(|index| u16::try_from(*index).map_err(|_| fault()))
            .collect()
    };
    order.chunks(order.len() / partitions).map(row).collect()
}

fn move_of(partition: PartitionId, stage: &Stage) -> proto::Move {
    let leavers = match stage {
        Stage::Joint => Vec::new(),
        Stage::Dropping(leavers) => leavers.iter().map(|node| node.0).collect(),
    };
    proto::Move {
        partition: partition.0.into(),
        leavers,
    }
}

fn moves(moves: Vec<proto::Move>) -> Result<BTreeMap<PartitionId, Stage>> {
    let decode = |entry: proto::Move| {
        let partition = u16::try_from(entry.partition)
            .map_err(|_| Error::invalid(format!("a move of partition {}", entry.partition)))?;
        let leavers: BTreeSet<_> = entry.leavers.into_iter().map(NodeNumber).collect();
        let stage = if leavers.is_empty() {
            Stage::Joint
        } else {
            Stage::Dropping(leavers)
        };
        Ok((PartitionId(partition), stage))
    };
    moves.into_iter().map(decode).collect()
}

fn departing(message: proto::Departing) -> (NodeNumber, Departure) {
    let departure = if message.removed {
        Departure::Removed
    } else {
        Departure::Leaving
    };
    (NodeNumber(message.number), departure)
}

fn relocating(message: &proto::Relocating) -> Result<(NodeNumber, Location)> {
    Ok((
        NodeNumber(message.number),
        Location::parse(&message.location)?,
    ))
}

fn changed(eras: &[u32], numbers: &[u64]) -> Result<Vec<Epoch>> {
    if eras.is_empty() {
        return Ok(numbers
            .iter()
            .map(|number| Epoch {
                era: 0,
                number: *number,
            })
            .collect());
    }
    if eras.len() != numbers.len() {
        return Err(Error::invalid(
            "the epochs of change do not fit the partitions",
        ));
    }
    Ok(eras
        .iter()
        .zip(numbers)
        .map(|(era, number)| Epoch {
            era: *era,
            number: *number,
        })
        .collect())
}

fn sixteen(bytes: &[u8]) -> Result<[u8; 16]> {
    bytes
        .try_into()
        .map_err(|_| Error::invalid(format!("{} bytes where 16 belong", bytes.len())))
}

impl From<&Member> for proto::Member {
    fn from(member: &Member) -> Self {
        Self {
            number: member.number.0,
            id: member.id.clone(),
            location: member.location.as_str().to_owned(),
            capacity: member.capacity,
            durable: member.durable,
            version_least: member.capabilities.versions.least.into(),
            version_most: member.capabilities.versions.most.into(),
            lacks_redis: !member.capabilities.redis,
            ephemeral: member.ephemeral,
            on_probation: member.on_probation,
            machine: member.machine,
            skipped: (member.skipped != Epoch::default()).then(|| member.skipped.into()),
        }
    }
}

/// Validates every value except the number, which a joining node does not have yet.
impl TryFrom<proto::Member> for Member {
    type Error = Error;

    fn try_from(message: proto::Member) -> Result<Self> {
        let versions = VersionRange {
            least: small("version", message.version_least)?,
            most: small("version", message.version_most)?,
        };
        let member = Self {
            number: NodeNumber(message.number),
            id: message.id,
            location: Location::parse(&message.location)?,
            capacity: message.capacity,
            durable: message.durable,
            capabilities: Capabilities {
                versions,
                redis: !message.lacks_redis,
            },
            ephemeral: message.ephemeral,
            on_probation: message.on_probation,
            machine: message.machine,
            skipped: super::epoch(message.skipped),
        };
        member.validate()?;
        Ok(member)
    }
}

pub(super) fn small(what: &str, value: u32) -> Result<u8> {
    u8::try_from(value).map_err(|_| Error::invalid(format!("{what}={value} is out of range")))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use ringkeep_base::BucketId;
    use ringkeep_ring::{Level, Replicas, Resolver};

    use super::*;
    use crate::control::{decode_topology, encode_topology};

    fn sample() -> Topology {
        let member = |id: &str, location: &str| Member {
            location: Location::parse(location).unwrap(),
            capacity: 1.5,
            ..Member::named(id)
        };
        let members = vec![
            member("a", "aws/eu/1"),
            member("b", "aws/eu/2"),
            member("c", "gcp/us/1"),
        ];
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        let topology =
            Topology::found(ClusterId([7; 16]), [9; 16], 8, bucket, members, false).unwrap();
        let counts = BTreeMap::from([("eu".to_owned(), 2), ("us".to_owned(), 1)]);
        let mut carts = BucketSettings::eventual("carts", Replicas::PerDc(counts));
        carts.resolver = Resolver::Siblings;
        carts.ttl_ms = Some(5);
        carts.r = Level::Count(2);
        topology.next().with_bucket(carts).unwrap()
    }

    #[test]
    fn a_topology_survives_the_wire() {
        let topology = sample();
        assert_eq!(
            decode_topology(&encode_topology(&topology)).unwrap(),
            topology
        );
    }

    #[test]
    fn a_topology_whose_partitions_move_survives_the_wire() {
        let join = |topology: &Topology, id: &str, location: &str| {
            let location = Location::parse(location).unwrap();
            let member = Member {
                location,
                ..Member::named(id)
            };
            topology.next().with_member(member).unwrap().0
        };
        let mut topology = join(
            &join(&sample().next().with_seal(), "d", "gcp/us/2"),
            "e",
            "do/asia/1",
        );
        for (bucket, n) in [
            (0, Replicas::Count(1)),
            (1, Replicas::Count(2)),
            (0, Replicas::Count(4)),
        ] {
            let bucket = topology.buckets[&BucketId(bucket)].clone();
            topology = topology
                .next()
                .with_altered_bucket(BucketSettings { n, ..bucket })
                .unwrap();
        }
        let reports = topology
            .members
            .keys()
            .map(|node| (*node, ringkeep_ring::moves::Report::default()))
            .collect();
        topology = topology
            .next()
            .with_advance(&ringkeep_ring::MovePlanner::new(&topology, &reports).advance())
            .unwrap();
        assert!(
            topology
                .buckets
                .values()
                .all(|bucket| !bucket.earlier.is_empty())
        );
        topology.voters.truncate(1);
        topology = topology
            .with_era(NodeNumber(3), &[NodeNumber(3)].into())
            .unwrap();
        let first = *topology.moves.keys().next().unwrap();
        topology
            .moves
            .insert(first, Stage::Dropping([NodeNumber(1)].into()));
        topology.departing.insert(NodeNumber(2), Departure::Removed);
        topology
            .relocating
            .insert(NodeNumber(1), Location::parse("do/asia/2").unwrap());
        topology.departed.insert(u64::MAX);
        assert!(topology.moves.len() > 1 && topology.target.is_some());
        topology.validate().unwrap();
        assert_eq!(
            decode_topology(&encode_topology(&topology)).unwrap(),
            topology
        );
    }

    fn earlier(n: u32, partitions: &'static [u8]) -> proto::Earlier {
        proto::Earlier {
            n: Some(proto::earlier::N::Count(n)),
            partitions: partitions.into(),
        }
    }

    #[test]
    fn unsound_topologies_are_refused() {
        let sound = proto::Topology::from(&sample());
        let spoil: [fn(&mut proto::Topology); 22] = [
            |t| t.cluster = vec![1].into(),
            |t| t.epoch = None,
            |t| t.partitions = 7,
            |t| t.partitions = u32::MAX,
            |t| t.members.clear(),
            |t| t.members.extend(t.members.clone()),
            |t| t.members[0].capacity = f64::NAN,
            |t| t.members[0].number = 99,
            |t| t.data_centres[0].positions = u32::MAX,
            |t| t.data_centres[0].nodes[0] = 3,
            |t| t.order[0] = 40,
            |t| t.changed_numbers[0] = 99,
            |t| t.buckets.clear(),
            |t| t.buckets[0].resolver = 0,
            |t| t.buckets[0].earlier = vec![earlier(2, &[0, 1])],
            |t| t.buckets[0].earlier = vec![earlier(3, &[1])],
            |t| t.rebuilt_from = t.epoch,
            |t| t.voters = vec![1, 1],
            |t| t.next_node = 0,
            |t| {
                t.moves = vec![proto::Move {
                    partition: 0,
                    leavers: Vec::new(),
                }];
            },
            |t| {
                t.moves = vec![proto::Move {
                    partition: 99,
                    leavers: vec![1],
                }];
            },
            |t| {
                t.departing = (1..4)
                    .map(|number| proto::Departing {
                        number,
                        removed: true,
                    })
                    .collect();
            },
        ];
        for (at, spoil) in spoil.iter().enumerate() {
            let mut message = sound.clone();
            spoil(&mut message);
            assert!(
                decode_topology(&message.encode_to_vec()).is_err(),
                "case {at}"
            );
        }
    }
}
