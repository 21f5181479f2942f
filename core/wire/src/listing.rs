//! Messages of scans over strong buckets. Each node lists the keys of the shards that it leads.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, put_count, put_short_bytes, read_list};
use super::layout::layout;
use super::message::{EMPTY, KEY_BYTES_MAX};
use super::transaction::{put_found, read_found};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, Epoch, PartitionId, Time, TraceId};
use ringkeep_commands::FoundValue;

/// Maximum number of partitions of a ring.
const PARTITIONS_MAX: usize = 16_384;
/// Maximum number of items in a page.
const ITEMS_MAX: usize = 1 << 16;
/// The size of an encoded partition id.
const PARTITION_BYTES: usize = 2;
/// The smallest encoded item: the length of its key, and the tag of its value.
const ITEM_BYTES_MIN: usize = 2 + 1;

/// How many items to request from each of several sources, to merge them into a page of `items_max`: a source's
/// share of randomly spread keys, and one standard deviation more, to avoid most second requests.
#[must_use]
pub fn share(items_max: u32, sources: usize) -> u32 {
    if sources <= 1 {
        return items_max;
    }
    let mean = items_max / u32::try_from(sources).unwrap_or(u32::MAX);
    (mean + mean.isqrt() + 1).min(items_max)
}

/// Asks a node for the first keys of a range, in the shards of a bucket that it leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The trace id of the scan.
    pub trace: TraceId,
    /// The bucket.
    pub bucket: BucketId,
    /// The key to continue from. Empty to start from the beginning.
    pub after: Bytes,
    /// Whether the page may include `after` itself.
    pub inclusive: bool,
    /// The key at which to stop, exclusive. Empty for no limit.
    pub end: Bytes,
    /// Lists only keys with this prefix.
    pub prefix: Bytes,
    /// Maximum number of items in the page.
    pub items_max: u32,
    /// Size in bytes after which the page ends.
    pub bytes_max: u32,
}

/// The keys that a node found, in order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Listed {
    /// The partitions whose shards the node leads. The page is complete for them, up to its last
    /// key.
    pub partitions: Vec<PartitionId>,
    /// The partitions that the node owns as in the sender's epoch, and whose shards it has never written. If a
    /// majority of the owners says so, a shard is empty and needs no leader.
    pub unused: Vec<PartitionId>,
    /// The keys with their values.
    pub items: Vec<(Bytes, FoundValue)>,
    /// Whether more keys may follow.
    pub more: bool,
    /// The node's clock.
    pub now: Time,
}

layout!(Listing {
    epoch,
    trace,
    bucket,
    inclusive,
    items_max,
    bytes_max,
    after: KEY_BYTES_MAX,
    end: KEY_BYTES_MAX,
    prefix: KEY_BYTES_MAX
});

impl Listed {
    /// Ends the list before its items exceed this size. The first one stays in any case.
    #[must_use]
    pub fn truncated(mut self, bytes_max: usize) -> Self {
        let mut bytes = 0;
        let fitting = self.items.iter().take_while(|(key, found)| {
            bytes += key.len() + found.value.len();
            bytes <= bytes_max
        });
        let kept = fitting.count().max(1);
        self.more |= kept < self.items.len();
        self.items.truncate(kept);
        self
    }

    /// Encodes everything except the last value, which it returns.
    pub(super) fn put(&self, head: &mut Vec<u8>) -> &Bytes {
        head.put_u64_le(self.now.0);
        head.put_u8(u8::from(self.more));
        for partitions in [&self.partitions, &self.unused] {
            put_count(head, partitions.len());
            for partition in partitions {
                head.put_u16_le(partition.0);
            }
        }
        put_count(head, self.items.len());
        let Some(((last, found), others)) = self.items.split_last() else {
            return &EMPTY;
        };
        for (key, found) in others {
            put_short_bytes(head, key);
            let value = put_found(head, Some(found));
            head.put_slice(value);
        }
        put_short_bytes(head, last);
        put_found(head, Some(found))
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self> {
        let item = |reader: &mut Reader| {
            let key = reader.short_bytes(KEY_BYTES_MAX)?;
            let found = read_found(reader)?;
            Ok((
                key,
                found.unwrap_or(FoundValue {
                    version: Time(0),
                    expires: None,
                    value: Bytes::new(),
                }),
            ))
        };
        Ok(Self {
            now: reader.time()?,
            more: reader.bool()?,
            partitions: read_list(reader, PARTITIONS_MAX, PARTITION_BYTES, Reader::partition)?,
            unused: read_list(reader, PARTITIONS_MAX, PARTITION_BYTES, Reader::partition)?,
            items: read_list(reader, ITEMS_MAX, ITEM_BYTES_MIN, item)?,
        })
    }
}
