//! The head: the only object of an archive that changes. A segment counts only once the head names it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::ledger::Ledger;
use crate::seal::DataKey;
use crate::segment::Segment;
use ringkeep_base::ids::{ClusterId, Epoch, Time};
use ringkeep_ring::BucketSettings;
use ringkeep_ring::shard::{Position, ShardId};

/// The state of the cluster of the head.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum State {
    /// It runs, has closed, or was killed.
    #[default]
    Open,
    /// It has lost a majority for good, and its survivors give it up.
    Abandoned,
    /// It loads the archive, and serves nobody yet.
    Restoring {
        /// The last key that it has loaded.
        after: Option<(ShardId, Bytes)>,
    },
}

/// The state of a shard that the runs contain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mark {
    /// A strong shard as it was at this position.
    Position(Position),
    /// An eventual shard with all records of the copies that had these Merkle roots.
    Roots(Vec<u128>),
}

/// A member of the head's cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Member {
    /// Its id.
    pub id: String,
    /// Its address.
    pub address: String,
    /// Whether it gives up its cluster once that has lost a majority for good.
    pub is_ephemeral: bool,
    /// The number of the start with which it has closed and uploaded everything.
    pub closed_start: Option<u64>,
    /// A time in its directory, in Unix milliseconds. A directory with an earlier one is an old copy.
    pub watermark_ms: u64,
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
    /// The cluster that may write the archive.
    pub cluster: ClusterId,
    /// The cluster of generation 1.
    pub origin: ClusterId,
    /// The last clusters that it has succeeded, oldest first.
    pub predecessors: Vec<ClusterId>,
    /// The setting `cluster_name`.
    pub name: Option<String>,
    /// Counts the clusters that have written the archive, from 1.
    pub generation: u32,
    /// The state of the cluster.
    pub state: State,
    /// Counts the writes of the head. `Archive` sets it.
    pub counter: u64,
    /// When the head was written, in Unix milliseconds. `Archive` sets it.
    pub written_ms: u64,
    /// Counts the writes at which the cluster had all its majorities.
    pub beat: u64,
    /// The cluster writes the head three times within this many milliseconds.
    pub silence_ms: u64,
    /// The member that has written it.
    pub writer: Writer,
    /// That member's hybrid time.
    pub time: Time,
    /// The epoch of the topology from which the members and the buckets come.
    pub epoch: Epoch,
    /// The members.
    pub members: Vec<Member>,
    /// The number of partitions.
    pub partitions: u32,
    /// The buckets with their numbers, in the order of these.
    pub buckets: Vec<BucketSettings>,
    /// The number of the next new bucket.
    pub next_bucket: u32,
    /// Whether the cluster uses the commands of Redis.
    pub uses_redis: bool,
    /// Identifies an operator's restore that has begun but not ended.
    pub unfinished_restore: Option<u64>,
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

    /// Whether the runs have had all shards at some time.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.strong_ms.is_some() && self.eventual_ms.is_some()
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
