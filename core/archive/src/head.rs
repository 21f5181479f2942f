//! The head: the only object of an archive that changes. A segment counts only once the head names it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::ledger::Ledger;
use crate::seal::DataKey;
use crate::segment::Segment;
use ringkeep_base::ids::{ClusterId, PartitionId, Time};
use ringkeep_life::{Loader, Reach, Roster};
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{ArchiveEdition, BucketSettings};

/// A recovery, or the start of a new cluster, that is not finished.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Restore {
    /// A time above all versions of the dead. It identifies the restore.
    pub floor: Time,
    /// The shards to load. Their marks do not move meanwhile.
    pub shards: BTreeSet<ShardId>,
    /// The last key that is loaded.
    pub after: Option<(ShardId, Bytes)>,
    /// The member that loads them.
    pub loader: Loader,
}

/// The state of a shard that the runs contain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mark {
    /// A strong shard as it was at this position.
    Position(Position),
    /// An eventual shard with all records of the copies that had these Merkle roots.
    Roots(Vec<u128>),
}

/// A run of a member's process.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Writer {
    /// The id of the member.
    pub id: String,
    /// How often it has been started.
    pub start: u64,
    /// The random number of this start.
    pub nonce: u64,
}

/// Changes in the order of their shards and keys. Later runs replace earlier ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// The key of the archive for which it was written.
    pub(crate) key: DataKey,
    /// 0 for a new run. A merged one is a level above its inputs.
    pub(crate) level: u8,
    pub(crate) segments: Arc<[Segment]>,
}

impl Run {
    /// The size of its segments in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }
}

/// The description of an archive.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Head {
    /// The version that its cluster uses, from 1. It is the format of the head, and the newest one of its segments.
    pub version: u8,
    /// When the archive was created, in Unix milliseconds. It tells the archives of a cluster apart.
    pub created_ms: u64,
    /// The cluster that may write the archive, and its members.
    pub roster: Roster,
    /// The encoded topology from which the roster has its members. A survivor that has missed it takes it from here.
    pub topology: Bytes,
    /// The cluster of generation 1.
    pub origin: ClusterId,
    /// The setting `cluster_name`.
    pub name: Option<String>,
    /// Counts the clusters that have written the archive, from 1.
    pub generation: u32,
    /// Set while shards are loaded.
    pub restore: Option<Restore>,
    /// Whether a recovery could not use the archive, and nobody has read all of it since.
    pub is_suspect: bool,
    /// Whether it has only some shards of its buckets, as the writes that a member has set aside do.
    pub is_partial: bool,
    /// Counts the writes of the head. `Archive` sets it.
    pub counter: u64,
    /// When the head was written, in Unix milliseconds. `Archive` sets it.
    pub written_ms: u64,
    /// The member that has written it.
    pub writer: Writer,
    /// That member's hybrid time.
    pub time: Time,
    /// The number of partitions.
    pub partitions: u32,
    /// The buckets with their numbers, in the order of these.
    pub buckets: Vec<BucketSettings>,
    /// The number of the next new bucket.
    pub next_bucket: u32,
    /// Whether the cluster uses the commands of Redis.
    pub uses_redis: bool,
    /// Identifies an operator's restores that have begun but not ended.
    pub unfinished_restores: BTreeSet<u64>,
    /// The partitions that may lack writes, until an operator has accepted that.
    pub lost: BTreeSet<PartitionId>,
    /// The runs have all writes to strong buckets before this time, in Unix milliseconds. `None` while some are
    /// missing from the first base.
    pub strong_ms: Option<u64>,
    /// The same for eventual buckets.
    pub eventual_ms: Option<u64>,
    /// The shards that have data. The runs may have others, which do not count. The run that comes
    /// with a new mark must clear its shard, if that has had a mark before.
    pub marks: BTreeMap<ShardId, Mark>,
    /// The runs, oldest first.
    pub runs: Vec<Run>,
    /// The data key and the points in time. `Archive` sets it.
    pub ledger: Ledger,
}

impl Head {
    /// Adds the newest run, unless the head has it already. `Archive` stamps it with the time of the write.
    pub fn append(&mut self, run: &Run) {
        if !self.runs.contains(run) {
            self.runs.push(run.clone());
        }
    }

    /// Whether it is a backup, which no cluster has written since.
    #[must_use]
    pub fn is_backup(&self) -> bool {
        !self.is_partial && self.roster.cluster == ClusterId::default()
    }

    /// Whether the runs have had all shards at some time.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.strong_ms.is_some() && self.eventual_ms.is_some()
    }

    /// Tells this head from those of other archives, and of old copies.
    #[must_use]
    pub fn edition(&self) -> ArchiveEdition {
        ArchiveEdition {
            created_ms: self.created_ms,
            strong_ms: self.strong_ms,
        }
    }

    /// The times up to which the runs have all writes.
    #[must_use]
    pub fn reach(&self) -> Reach {
        Reach {
            strong_ms: self.strong_ms.unwrap_or(0),
            eventual_ms: self.eventual_ms.unwrap_or(0),
        }
    }

    /// Records that a recovery could not use the archive. The dead may have the only copies then.
    pub fn doubt(&mut self) {
        self.is_suspect = true;
        if let Some(verdict) = &mut self.roster.verdict {
            verdict.reach = Reach::default();
        }
    }

    /// The times up to which the dead can rely on the archive.
    #[must_use]
    pub fn trusted_reach(&self) -> Reach {
        if self.is_suspect {
            Reach::default()
        } else {
            self.reach()
        }
    }

    /// Whether a shard is being loaded.
    #[must_use]
    pub fn is_loading(&self, shard: ShardId) -> bool {
        self.restore
            .as_ref()
            .is_some_and(|restore| restore.shards.contains(&shard))
    }

    /// The size of all segments in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.runs.iter().map(Run::stored_bytes).sum()
    }

    /// The segments of all runs.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.runs.iter().flat_map(|run| run.segments.iter())
    }
}
