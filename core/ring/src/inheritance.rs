//! The state that a new cluster takes over from the one that has written its archive.

use std::collections::{BTreeMap, BTreeSet};

use super::bucket::BucketSettings;
use super::buckets::check_buckets;
use super::next_epoch::NextEpoch;
use super::topology::Topology;
use ringkeep_base::ids::Time;
use ringkeep_base::{ClusterId, Epoch, PartitionId, Result};

/// Bucket numbers that a generation skips. The previous generation may have given them out after it last wrote the
/// archive, and its clients would take a new bucket for the lost one.
const BUCKETS_SKIPPED: u32 = 1_024;

/// Tells the archives at one URL apart, and an archive from an old copy of it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ArchiveEdition {
    /// When it was created, in Unix milliseconds.
    pub created_ms: u64,
    /// It has all writes to strong buckets before this time. `None` if that is unknown, or while it is incomplete.
    pub strong_ms: Option<u64>,
}

impl ArchiveEdition {
    /// Whether this is the same archive, and has all writes of the other one. Without a time, it may lack any.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self.created_ms == other.created_ms && self.strong_ms >= other.strong_ms
    }

    /// Whether the other one is the same archive with later writes.
    #[must_use]
    pub fn is_behind(self, other: Self) -> bool {
        let times = self.strong_ms.zip(other.strong_ms);
        self.created_ms == other.created_ms && times.is_some_and(|(own, other)| own < other)
    }
}

/// Identifies one write of the head of an archive, whatever the clocks show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeadRevision {
    /// The archive after that write.
    pub edition: ArchiveEdition,
    /// The number of writes so far.
    pub counter: u64,
    /// The random number of that write.
    pub token: u64,
}

/// The part of a topology that outlives its cluster.
#[derive(Clone, PartialEq, Debug)]
pub struct Inheritance {
    /// See [`Topology::origin`].
    pub origin: ClusterId,
    /// The generation of the new cluster.
    pub generation: u32,
    /// The buckets. They keep their numbers, and so their keys keep their partitions.
    pub buckets: Vec<BucketSettings>,
    /// The number of the next new bucket.
    pub next_bucket: u32,
    /// The version in which the archive is written.
    pub version: u8,
    /// See [`Topology::uses_redis`].
    pub uses_redis: bool,
    /// See [`Topology::restoring`].
    pub restoring: BTreeSet<u64>,
    /// See [`Topology::lost`].
    pub lost: BTreeSet<PartitionId>,
    /// A time above all versions of the earlier generations.
    pub floor: Time,
}

impl Topology {
    /// Returns the buckets without the fields that only this cluster understands.
    #[must_use]
    pub fn archived_buckets(&self) -> Vec<BucketSettings> {
        let archived = |bucket: &BucketSettings| BucketSettings {
            changed: Epoch::default(),
            earlier: BTreeMap::new(),
            has_had_local_reads: false,
            ..bucket.clone()
        };
        self.buckets.values().map(archived).collect()
    }
}

impl NextEpoch {
    /// Returns the next epoch of a cluster without data, with the buckets of an archive in place of its own.
    ///
    /// # Errors
    /// `InvalidArgument` for invalid buckets, or replicas in a data centre without members. `VersionMismatch` if a
    /// member lacks the version or the commands of Redis.
    pub fn with_inheritance(mut self, inheritance: &Inheritance) -> Result<Topology> {
        self.raise_version(inheritance.version)?;
        self.buckets.clear();
        for bucket in &inheritance.buckets {
            self.check_places(bucket)?;
            let bucket = BucketSettings {
                changed: self.epoch,
                earlier: BTreeMap::new(),
                has_had_local_reads: bucket.local_reads,
                ..bucket.clone()
            };
            self.buckets.insert(bucket.id, bucket);
        }
        self.next_bucket = inheritance.next_bucket.saturating_add(BUCKETS_SKIPPED);
        self.restoring.clone_from(&inheritance.restoring);
        self.lost = &BTreeSet::from_iter(self.partition_ids()) & &inheritance.lost;
        self.origin = inheritance.origin;
        self.generation = inheritance.generation;
        self.version_floor = self.version_floor.max(inheritance.floor);
        self.load_floor = self.load_floor.max(inheritance.floor);
        check_buckets(&self)?;
        if inheritance.uses_redis {
            return self.with_redis();
        }
        Ok(self.0)
    }
}
