//! The head: the only object of an archive that changes. A segment counts only once the head names it.

use std::collections::BTreeMap;

use bytes::Bytes;

use ringkeep_base::ids::{ClusterId, Time};
use ringkeep_ring::BucketSettings;
use ringkeep_ring::shard::{Position, ShardId};

/// What the cluster of the head is doing.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum State {
    /// It runs, or was killed.
    #[default]
    Open,
    /// Its last members have closed. They may return with their disks.
    Closed,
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
pub struct Run {}

/// The description of an archive.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Head {
    /// The cluster that may write the archive.
    pub cluster: ClusterId,
    /// The last clusters that it has succeeded, oldest first.
    pub predecessors: Vec<ClusterId>,
    /// The setting `cluster_name`.
    pub name: Option<String>,
    /// Counts the clusters that have written the archive, from 1.
    pub generation: u32,
    /// What the cluster is doing.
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
    /// The addresses of the members.
    pub addresses: Vec<String>,
    /// The number of partitions.
    pub partitions: u32,
    /// The buckets with their numbers, in the order of these.
    pub buckets: Vec<BucketSettings>,
    /// The number of the next new bucket.
    pub next_bucket: u32,
    /// Whether the cluster uses the commands of Redis.
    pub uses_redis: bool,
    /// The runs have all writes to strong buckets before this time, in Unix milliseconds. `None` while some are
    /// missing from the first base.
    pub strong_ms: Option<u64>,
    /// The same for eventual buckets.
    pub eventual_ms: Option<u64>,
    /// The shards that have data. The runs may have others, which do not count.
    pub marks: BTreeMap<ShardId, Mark>,
    /// The runs, oldest first.
    pub runs: Vec<Run>,
}

impl Head {
    /// Adds the newest run, unless the head has it already. `Archive` stamps it with the time of the write.
    pub fn append(&mut self, run: &Run) {
        unimplemented!()
    }

    /// Whether the runs have had all shards at some time.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.strong_ms.is_some() && self.eventual_ms.is_some()
    }

    /// The size of all segments in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        unimplemented!()
    }
}
