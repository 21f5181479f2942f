//! Changes of the buckets in a topology. Each change creates a new epoch. Bucket numbers are never reused.

use std::collections::{BTreeMap, BTreeSet};

use super::next_epoch::NextEpoch;
use ringkeep_base::{BucketId, Error, ErrorKind, PartitionId, Result};

use super::bucket::{BucketSettings, Kind};
use super::replicas::Replicas;
use super::topology::Topology;

/// Maximum number of buckets. Every topology contains all of them.
pub const BUCKETS_MAX: usize = 1_024;

/// Maximum number of earlier replica counts in effect, over all buckets. Each is a list of partitions.
pub const RESIZES_MAX: usize = 64;

impl NextEpoch {
    /// Returns the next epoch with one more bucket, which gets the next free number.
    ///
    /// # Errors
    /// `InvalidArgument` for values out of range, a name in use, replicas in a data centre without members,
    /// or too many buckets.
    pub fn with_bucket(self, bucket: BucketSettings) -> Result<Topology> {
        bucket.validate()?;
        if self.bucket_named(&bucket.name).is_some() {
            return Err(Error::invalid(format!(
                "bucket {:?} exists already: open it, or choose another name",
                bucket.name
            )));
        }
        if self.buckets.len() >= BUCKETS_MAX {
            return Err(Error::invalid(format!(
                "the cluster has {BUCKETS_MAX} buckets, which is the limit: drop some, or separate keys by \
                prefixes instead"
            )));
        }
        self.check_places(&bucket)?;
        let id = BucketId(self.next_bucket);
        let following = self.next_bucket.checked_add(1);
        let mut next = self;
        next.next_bucket =
            following.ok_or_else(|| Error::invalid("every bucket number has been used"))?;
        let changed = next.epoch;
        let earlier = BTreeMap::new();
        let has_had_local_reads = bucket.local_reads;
        next.buckets.insert(
            id,
            BucketSettings {
                id,
                changed,
                earlier,
                has_had_local_reads,
                ..bucket
            },
        );
        Ok(next.0)
    }

    /// Returns the next epoch with changed settings for the bucket with this number. A new replica count
    /// takes effect partition by partition, through moves.
    ///
    /// # Errors
    /// `NoSuchBucket` for an unknown number. `InvalidArgument` for values out of range, replicas in a data
    /// centre without members, or too many pending changes of replica counts.
    pub fn with_altered_bucket(self, bucket: BucketSettings) -> Result<Topology> {
        bucket.validate()?;
        let mut next = self;
        let known = next
            .buckets
            .get(&bucket.id)
            .ok_or_else(|| no_such_bucket(bucket.id))?;
        let id = bucket.id;
        let wanted = bucket.n.clone();
        let n = known.n.clone();
        let earlier = known.earlier.clone();
        let has_had_local_reads =
            known.has_had_local_reads || known.local_reads || bucket.local_reads;
        if n != wanted {
            next.check_places(&bucket)?;
        }
        next.0.buckets.insert(
            id,
            BucketSettings {
                changed: next.0.epoch,
                n,
                earlier,
                has_had_local_reads,
                ..bucket
            },
        );
        next.resize(id, &wanted);
        check_buckets(&next)?;
        Ok(next.0)
    }

    /// Returns the next epoch without this bucket. Its number is never reused, so its data never reappears.
    ///
    /// # Errors
    /// `NoSuchBucket` for an unknown number, `InvalidArgument` for the default bucket.
    pub fn without_bucket(self, bucket: BucketId) -> Result<Topology> {
        if bucket == BucketId(0) {
            return Err(Error::invalid(
                "the default bucket cannot be dropped: clear it instead",
            ));
        }
        let mut next = self;
        next.buckets
            .remove(&bucket)
            .ok_or_else(|| no_such_bucket(bucket))?;
        next.emptying.retain(|shard| shard.bucket != bucket);
        next.losses.retain(|shard, _| shard.bucket != bucket);
        // Cancel moves that only this bucket needed.
        next.take_over();
        Ok(next.0)
    }
}

impl Topology {
    /// Returns the bucket with this name.
    #[must_use]
    pub fn bucket_named(&self, name: &str) -> Option<&BucketSettings> {
        self.buckets.values().find(|bucket| bucket.name == name)
    }

    /// Returns the replicas of strong shards that the average member has once all are used.
    #[must_use]
    pub fn shards_per_member(&self) -> u64 {
        let members = self.membership().staying_members().len().max(1) as u64;
        let mut replicas = 0;
        for bucket in self.buckets.values() {
            if bucket.kind == Kind::Strong {
                let shards = if bucket.colocated { 1 } else { self.partitions };
                replicas += u64::from(shards) * members.min(bucket.n.total() as u64);
            }
        }
        replicas.div_ceil(members)
    }

    /// Refuses replicas in data centres without members.
    pub(super) fn check_places(&self, bucket: &BucketSettings) -> Result<()> {
        let Replicas::PerDc(counts) = &bucket.n else {
            return Ok(());
        };
        let known: BTreeSet<_> = self
            .membership()
            .staying_members()
            .into_iter()
            .map(|member| member.location.data_centre())
            .collect();
        match counts.keys().find(|name| !known.contains(name.as_str())) {
            None => Ok(()),
            Some(name) => Err(Error::invalid(format!(
                "n of bucket {:?} names data centre {name:?}, which has no member; there are {}. Name \
                    one of these, or start a node there",
                bucket.name,
                known.into_iter().collect::<Vec<_>>().join(", ")
            ))),
        }
    }

    /// Whether this bucket was dropped: it does not exist, but later numbers have been assigned.
    #[must_use]
    pub fn has_dropped(&self, bucket: BucketId) -> bool {
        bucket.0 < self.next_bucket && !self.buckets.contains_key(&bucket)
    }

    /// Returns the number of buckets dropped since the cluster was founded.
    #[must_use]
    pub fn dropped_buckets(&self) -> usize {
        usize::try_from(self.next_bucket)
            .unwrap_or(usize::MAX)
            .saturating_sub(self.buckets.len())
    }
}

pub(super) fn check_buckets(topology: &Topology) -> Result<()> {
    if topology.buckets.len() > BUCKETS_MAX || !topology.buckets.contains_key(&BucketId(0)) {
        return Err(Error::invalid(
            "the default bucket is missing, or there are too many",
        ));
    }
    let resizes: usize = topology
        .buckets
        .values()
        .map(|bucket| bucket.earlier.len())
        .sum();
    if resizes > RESIZES_MAX {
        return Err(Error::invalid(format!(
            "{RESIZES_MAX} changes of replica counts are in progress, which is the limit: wait until \
            their partitions have moved"
        )));
    }
    let mut names = BTreeSet::new();
    for (id, bucket) in &topology.buckets {
        bucket.validate()?;
        let aged = bucket.changed <= topology.epoch;
        if *id != bucket.id || id.0 >= topology.next_bucket || !aged || !names.insert(&bucket.name)
        {
            return Err(Error::invalid(format!(
                "bucket {id} is out of order or has another's name"
            )));
        }
        let mut seen = BTreeSet::new();
        for (n, partitions) in &bucket.earlier {
            n.validate()?;
            let fits = |partition: &PartitionId| u32::from(partition.0) < topology.partitions;
            let sound = partitions
                .iter()
                .all(|partition| fits(partition) && seen.insert(partition));
            if *n == bucket.n || partitions.is_empty() || !sound {
                return Err(Error::invalid(format!(
                    "the earlier replica counts of bucket {id} do not fit"
                )));
            }
        }
    }
    Ok(())
}

fn no_such_bucket(bucket: BucketId) -> Error {
    Error::new(
        ErrorKind::NoSuchBucket,
        format!(
            "bucket number {bucket} does not exist: it was dropped. Create it again, or use another bucket"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Member, Replicas};
    use ringkeep_base::ClusterId;

    fn founded() -> Topology {
        let member = Member::named("node");
        let bucket = BucketSettings::eventual("default", Replicas::Count(3));
        Topology::found(ClusterId([1; 16]), [2; 16], 8, bucket, vec![member], false).unwrap()
    }

    #[test]
    fn a_bucket_is_altered_and_dropped_and_its_number_never_comes_back() {
        let first = founded();
        let two = first
            .next()
            .with_bucket(BucketSettings::eventual("carts", Replicas::Count(3)))
            .unwrap();
        let carts = two.bucket_named("carts").unwrap().clone();
        assert_eq!((carts.id, carts.changed), (BucketId(1), two.epoch));
        let three = two
            .next()
            .with_altered_bucket(BucketSettings {
                ttl_ms: Some(9),
                ..carts.clone()
            })
            .unwrap();
        let altered = three.bucket_named("carts").unwrap();
        assert_eq!((altered.ttl_ms, altered.changed), (Some(9), three.epoch));
        assert_eq!(
            three.changed, two.changed,
            "no partition changes its owners"
        );
        let renamed = BucketSettings {
            name: "default".to_owned(),
            ..carts.clone()
        };
        assert!(
            three.next().with_altered_bucket(renamed).is_err(),
            "another bucket has this name"
        );
        let four = three.next().without_bucket(carts.id).unwrap();
        assert!(
            four.has_dropped(carts.id)
                && !three.has_dropped(carts.id)
                && !four.has_dropped(BucketId(2))
        );
        assert_eq!((three.dropped_buckets(), four.dropped_buckets()), (0, 1));
        assert_eq!(
            four.next().without_bucket(carts.id).unwrap_err().kind(),
            ErrorKind::NoSuchBucket
        );
        assert_eq!(
            four.next().with_altered_bucket(carts).unwrap_err().kind(),
            ErrorKind::NoSuchBucket
        );
        assert_eq!(
            four.next().without_bucket(BucketId(0)).unwrap_err().kind(),
            ErrorKind::InvalidArgument
        );
        let five = four
            .next()
            .with_bucket(BucketSettings::eventual("carts", Replicas::Count(3)))
            .unwrap();
        assert_eq!(five.bucket_named("carts").unwrap().id, BucketId(2));
        for topology in [three, four, five] {
            topology.validate().unwrap();
        }
    }
}
