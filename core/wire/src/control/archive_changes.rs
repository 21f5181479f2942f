//! Messages that tell the archive what has changed in the copies of eventual buckets.

use bytes::Bytes;

use super::topology::{PARTITIONS, PARTITIONS_MAX};
use crate::layout::extensible::messages;
use crate::message::KEY_BYTES_MAX;
use ringkeep_base::ids::PartitionId;
use ringkeep_ring::buckets::BUCKETS_MAX;
use ringkeep_ring::shard::ShardId;

/// The most records in a `ChangesPage`.
pub const CHANGES_PAGE_ITEMS_MAX: usize = 2_048;
/// Every bucket in every partition.
const SHARDS_MAX: usize = PARTITIONS_MAX * BUCKETS_MAX;

messages! {
    /// A copy of an eventual shard that may have records which the archive lacks.
    #[derive(Copy, PartialEq, Eq)]
    pub struct CopyChanges {
        /// The shard.
        shard: ShardId,
        /// The Merkle root of the copy at the poll.
        root: u128,
        /// An archived root since which the owner knows all changed keys.
        since: Option<u128>,
    }

    /// An owner's answer to a poll of its eventual shards. All lists are sorted.
    #[derive(PartialEq, Eq, Default)]
    pub struct PolledCopies {
        /// The copies that the archive has to read.
        changed: Vec<CopyChanges> = (SHARDS_MAX, ()),
        /// The partitions whose Merkle trees are unknown. `changed` says nothing about their shards.
        unsure: Vec<PartitionId> = PARTITIONS,
        /// The partitions whose copies do not count in quorums yet.
        incomplete: Vec<PartitionId> = PARTITIONS,
    }

    /// The present state of a key in one copy.
    #[derive(PartialEq, Eq)]
    pub struct ChangedRecord {
        /// The key.
        key: Bytes = KEY_BYTES_MAX,
        /// The encoded record, or `None` if it was collected. Only the frame limits its size.
        record: Option<Bytes> = usize::MAX,
        /// Whether the key was collected since the checkpoint. `record` then does not supersede older records.
        was_removed: bool,
    }

    /// Records of one copy, sorted by key.
    #[derive(PartialEq, Eq, Default)]
    pub struct ChangesPage {
        /// The records. There is at least one if `more` is set.
        items: Vec<ChangedRecord> = (CHANGES_PAGE_ITEMS_MAX, ()),
        /// Whether more records may follow.
        more: bool,
    }
}
