//! The layout of the topology, as it is agreed on, stored and sent. A decoded topology is validated as a whole.

use super::archive::SHARDS_MAX;
use crate::layout::extensible::{extensible, put, read, values};
use ringkeep_base::{Capabilities, Error, Result, VersionRange};
use ringkeep_ring::REPLICA_DATA_CENTRES_MAX;
use ringkeep_ring::buckets::{BUCKETS_MAX, RESIZES_MAX};
use ringkeep_ring::era::ERAS_MAX;
use ringkeep_ring::members::DEPARTED_MAX;
use ringkeep_ring::placement::POSITIONS_MAX;
use ringkeep_ring::topology::{DATA_CENTRES_MAX, MEMBERS_MAX, RESTORES_MAX};
use ringkeep_ring::{
    BucketSettings, Consistency, Departure, Kind, Level, Location, Member, Placement, Replicas,
    Resolver, Stage, Topology,
};

pub(super) const PARTITIONS_MAX: usize = ringkeep_ring::hash::PARTITIONS_MAX as usize;
/// The limit of a list of partitions.
pub(super) const PARTITIONS: (usize, ()) = (PARTITIONS_MAX, ());
/// The limit of a list of nodes. Some lists have former members, too.
pub(super) const NODES: (usize, ()) = (2 * MEMBERS_MAX, ());
/// The limit of a table with a row of positions for each partition.
const ROWS: (usize, (usize, ())) = (PARTITIONS_MAX, (POSITIONS_MAX, ()));

// The tuples are limits for decoding. The module `layout` explains their shape.
extensible! {
    Topology {
        cluster,
        context_key,
        epoch,
        rebuilt_from: (ERAS_MAX, ()),
        operator_era,
        version,
        partitions,
        members: (MEMBERS_MAX, (), ()),
        placement,
        target,
        moves: (PARTITIONS_MAX, (), ()),
        departing: (MEMBERS_MAX, (), ()),
        relocating: (MEMBERS_MAX, (), ()),
        departed: (DEPARTED_MAX, ()),
        changed: PARTITIONS,
        buckets: (BUCKETS_MAX, (), ()),
        voters: NODES,
        next_node,
        next_bucket,
        sealed,
        lost: PARTITIONS,
        restoring: (RESTORES_MAX, ()),
        opening,
        loading: (SHARDS_MAX, ()),
        emptying: (SHARDS_MAX, ()),
        loaded: (SHARDS_MAX, (), ()),
        forced,
        origin,
        generation,
        version_floor,
        load_floor,
        moved,
        uses_redis,
        upgrade_waited_ms,
        waived: (SHARDS_MAX, ()),
        unheard: (MEMBERS_MAX, (), ()),
        losses: (SHARDS_MAX, (), ()),
        left_out: (MEMBERS_MAX, ()),
    }
    check Topology::validate
}

extensible! {
    Member { number, id, location, capacity, durable, capabilities, ephemeral, is_learner, machine, skipped }
    check Member::validate
}

extensible! {
    BucketSettings {
        id,
        name,
        kind,
        n,
        r,
        w,
        sloppy,
        resolver,
        ttl_ms,
        local_reads,
        has_had_local_reads,
        colocated,
        scripts,
        max_bytes,
        changed,
        earlier: (RESIZES_MAX, (), PARTITIONS),
    }
    check check_leases
}

// During moves, the lists also have data centres without members.
extensible! { Placement { lists: (4 * DATA_CENTRES_MAX, (), ROWS), order: ROWS } }
extensible! { Capabilities { versions, redis } }
extensible! { VersionRange { least, most } }
extensible! { enum Stage { 0 => Joint, 1 => Dropping(leavers: NODES) } }
extensible! { enum Departure { 0 => Leaving, 1 => Removed } }
extensible! { enum Kind { 0 => Strong, 1 => Eventual } }
extensible! { enum Resolver { 0 => Lww, 1 => Siblings } }
extensible! { enum Replicas { 0 => Count(count), 1 => PerDc(counts: (REPLICA_DATA_CENTRES_MAX, (), ())) } }
extensible! { enum Level { 0 => Count(count), 1 => Consistency(consistency) } }
extensible! {
    enum Consistency { 1 => One, 2 => Quorum, 3 => All, 4 => LocalOne, 5 => LocalQuorum, 6 => EachQuorum }
}

values! {
    Location: |location, out| put(&location.as_str().to_owned(), out),
        |reader| Location::parse(&read::<String>(reader, ())?);
}

fn check_leases(bucket: &BucketSettings) -> Result<()> {
    if bucket.local_reads && !bucket.has_had_local_reads {
        return Err(Error::invalid("a bucket with local reads has no leases"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ringkeep_base::{BucketId, ClusterId, Epoch, NodeNumber, PartitionId};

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
            .eras()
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

    fn default_bucket(topology: &mut Topology) -> &mut BucketSettings {
        topology.buckets.get_mut(&BucketId(0)).unwrap()
    }

    fn first_member(topology: &mut Topology) -> &mut Member {
        topology.members.get_mut(&NodeNumber(1)).unwrap()
    }

    fn first_row(topology: &mut Topology) -> &mut Vec<NodeNumber> {
        &mut topology.placement.lists.get_mut("eu").unwrap()[0]
    }

    fn set_earlier(topology: &mut Topology, n: u8, partition: u16) {
        let partitions = [PartitionId(partition)].into();
        default_bucket(topology).earlier = [(Replicas::Count(n), partitions)].into();
    }

    #[test]
    fn unsound_topologies_are_refused() {
        let spoil: [fn(&mut Topology); 21] = [
            |t| t.epoch = Epoch::default(),
            |t| t.partitions = 7,
            |t| t.partitions = u32::MAX,
            |t| t.members.clear(),
            |t| first_member(t).id = "b".to_owned(),
            |t| first_member(t).capacity = f64::NAN,
            |t| first_member(t).number = NodeNumber(99),
            |t| *first_row(t) = vec![NodeNumber(1); POSITIONS_MAX + 1],
            |t| first_row(t)[0] = NodeNumber(3),
            |t| t.placement.order[0][0] = 40,
            |t| t.changed[0].number = 99,
            |t| t.buckets.clear(),
            |t| default_bucket(t).r = Level::Count(0),
            |t| set_earlier(t, 2, 8),
            |t| set_earlier(t, 3, 0),
            |t| t.rebuilt_from = [t.epoch].into(),
            |t| t.voters = vec![NodeNumber(1); 2],
            |t| t.next_node = 0,
            |t| t.moves = [(PartitionId(0), Stage::Joint)].into(),
            |t| t.moves = [(PartitionId(99), Stage::Dropping([NodeNumber(1)].into()))].into(),
            |t| {
                t.departing = [1, 2, 3]
                    .map(|number| (NodeNumber(number), Departure::Removed))
                    .into();
            },
        ];
        for (at, spoil) in spoil.iter().enumerate() {
            let mut topology = sample();
            spoil(&mut topology);
            assert!(
                decode_topology(&encode_topology(&topology)).is_err(),
                "case {at}"
            );
        }
    }

    #[test]
    fn a_truncated_topology_is_refused() {
        let bytes = encode_topology(&sample());
        for length in 0..bytes.len() {
            assert!(decode_topology(&bytes[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn a_field_that_a_later_release_adds_to_the_topology_is_skipped() {
        use crate::codec::Reader;
        use crate::layout::extensible::{put_fields, read_fields};

        let mut known = read_fields(&mut Reader::new(encode_topology(&sample()))).unwrap();
        let mut later = Vec::new();
        put_fields(&mut later, |fields| {
            fields.extend(known.rest(usize::MAX).unwrap());
            put(&"a new field".to_owned(), fields);
        });
        assert_eq!(decode_topology(&later).unwrap(), sample());
    }
}
