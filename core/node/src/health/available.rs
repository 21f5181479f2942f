//! Counts the partitions that have their quorums, for the status. Pure.

use std::collections::BTreeMap;

use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};
use ringkeep_eventual::coordinator::quorum::Requirement;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Kind, Topology, majority};

/// The number of partitions in which every bucket has enough owners for its own r and w. `up` are the
/// reachable members, and `is_sure` says whether a member's copy counts in reads. Members in `refusing`
/// do not count in writes. Local levels mean the data centre of `from`. Buckets with equal settings are checked once.
pub(super) fn partitions_available(
    topology: &Topology,
    from: NodeNumber,
    up: &[NodeNumber],
    is_sure: &dyn Fn(NodeNumber, PartitionId) -> bool,
    refusing: &[NodeNumber],
) -> u32 {
    let writable: Vec<_> = up
        .iter()
        .copied()
        .filter(|node| !refusing.contains(node))
        .collect();
    let mut distinct_buckets: Vec<&BucketSettings> = Vec::new();
    let mut colocated: BTreeMap<PartitionId, Vec<&BucketSettings>> = BTreeMap::new();
    for bucket in topology.buckets.values() {
        if bucket.colocated {
            let partition = topology.partition_of(bucket.id, b"");
            colocated.entry(partition).or_default().push(bucket);
            continue;
        }
        let alike = |seen: &&BucketSettings| {
            (seen.kind, &seen.n, &seen.earlier, seen.r, seen.w)
                == (bucket.kind, &bucket.n, &bucket.earlier, bucket.r, bucket.w)
        };
        if !distinct_buckets.iter().any(alike) {
            distinct_buckets.push(bucket);
        }
    }
    let has_quorums = |partition: &PartitionId| {
        let is_loading = |bucket: &BucketId| {
            topology.loads().is_loading(ShardId {
                partition: *partition,
                bucket: *bucket,
            })
        };
        let has_idle_shards = topology.loads().is_loading_any() || !topology.emptying.is_empty();
        if has_idle_shards && topology.buckets.keys().any(is_loading) {
            return false;
        }
        let colocated = colocated.get(partition).into_iter().flatten();
        distinct_buckets.iter().chain(colocated).all(|bucket| {
            // A new owner's answer always counts.
            let sure = |node: &NodeNumber| {
                is_sure(*node, *partition)
                    || topology.replica_set(*partition, bucket).is_incoming(*node)
            };
            let sure: Vec<_> = up.iter().copied().filter(sure).collect();
            if bucket.kind == Kind::Strong {
                let sets = topology.replica_set(*partition, bucket).sets();
                return sets
                    .iter()
                    .all(|owners| has_majority(owners, &sure) && has_majority(owners, &writable));
            }
            let is_met = |name: &str, level, nodes: &[NodeNumber]| {
                Requirement::of(name, level, topology, bucket, *partition, from)
                    .is_ok_and(|requirement| requirement.met_by(nodes))
            };
            is_met("r", bucket.r, &sure) && is_met("w", bucket.w, &writable)
        })
    };
    u32::try_from(topology.partition_ids().filter(has_quorums).count()).unwrap_or(u32::MAX)
}

fn has_majority(owners: &[NodeNumber], nodes: &[NodeNumber]) -> bool {
    let present = owners.iter().filter(|owner| nodes.contains(owner));
    present.count() >= majority(owners.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::ClusterId;
    use ringkeep_ring::member::Member;
    use ringkeep_ring::{Consistency, Level, Replicas};

    const PARTITIONS: u32 = 8;

    fn three_nodes() -> Topology {
        let member = |id: u32| Member::named(format!("node{id}"));
        let default = BucketSettings::eventual("default", Replicas::Count(3));
        let members = (1..=3).map(member).collect();
        Topology::found(
            ClusterId::default(),
            [0; 16],
            PARTITIONS,
            default,
            members,
            true,
        )
        .unwrap()
    }

    fn with(level: Level) -> Topology {
        let mut bucket = BucketSettings::eventual("other", Replicas::Count(3));
        bucket.w = level;
        three_nodes().next().with_bucket(bucket).unwrap()
    }

    fn available(topology: &Topology, up: &[u32]) -> u32 {
        let up: Vec<_> = up.iter().map(|number| NodeNumber(*number)).collect();
        partitions_available(topology, NodeNumber(1), &up, &|_, _| true, &[])
    }

    #[test]
    fn a_node_that_may_lack_writes_counts_for_writes_and_not_for_reads() {
        let topology = three_nodes();
        let all = [1, 2, 3].map(NodeNumber);
        let forgot = |nodes: &[u32]| {
            let is_sure = |node: NodeNumber, partition| {
                !nodes.contains(&node.0) || partition == PartitionId(0)
            };
            partitions_available(&topology, NodeNumber(1), &all, &is_sure, &[])
        };
        assert_eq!((forgot(&[3]), forgot(&[2, 3])), (PARTITIONS, 1));
    }

    #[test]
    fn a_majority_is_available_and_a_minority_is_not() {
        let topology = three_nodes();
        assert_eq!(available(&topology, &[1, 2, 3]), PARTITIONS);
        assert_eq!(available(&topology, &[1, 3]), PARTITIONS);
        assert_eq!(available(&topology, &[2]), 0);
    }

    #[test]
    fn a_strong_bucket_needs_a_majority_of_its_owners() {
        let pairs = BucketSettings::named("pairs", Replicas::Count(2));
        let topology = three_nodes().next().with_bucket(pairs).unwrap();
        assert_eq!(available(&topology, &[1, 2, 3]), PARTITIONS);
        let found = available(&topology, &[1, 2]);
        assert!(found < PARTITIONS, "{found}");
    }

    #[test]
    fn every_bucket_must_have_its_own_quorums() {
        let all = with(Level::Consistency(Consistency::All));
        assert_eq!(available(&all, &[1, 2, 3]), PARTITIONS);
        assert_eq!(available(&all, &[1, 2]), 0);
        let relaxed = with(Level::Count(1));
        assert_eq!(available(&relaxed, &[1, 2]), PARTITIONS);
    }

    #[test]
    fn a_bucket_of_one_replica_lacks_the_partitions_of_the_node_that_is_down() {
        let single = three_nodes()
            .next()
            .with_bucket(BucketSettings::eventual("single", Replicas::Count(1)))
            .unwrap();
        let found = available(&single, &[1, 2]);
        assert!(found > 0 && found < PARTITIONS, "{found}");
    }

    #[test]
    fn a_colocated_bucket_needs_only_the_owners_of_its_shard() {
        let mut bucket = BucketSettings::named("single", Replicas::Count(1));
        bucket.colocated = true;
        let topology = three_nodes().next().with_bucket(bucket).unwrap();
        let lacking = [[1, 2], [1, 3], [2, 3]].map(|up| PARTITIONS - available(&topology, &up));
        assert_eq!(lacking.iter().sum::<u32>(), 1);
    }

    #[test]
    fn a_count_that_the_members_cannot_meet_is_never_available() {
        let mut bucket = BucketSettings::eventual("wide", Replicas::Count(5));
        bucket.w = Level::Count(5);
        assert_eq!(
            available(
                &three_nodes().next().with_bucket(bucket).unwrap(),
                &[1, 2, 3]
            ),
            0
        );
    }
}
