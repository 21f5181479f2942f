//! Messages of anti-entropy. Two owners compare the Merkle roots of many partitions, then the sums of trees
//! that differ, level by level, then the keys in differing leaves.

use bytes::Bytes;

use super::layout::layout;
use super::message::KEY_BYTES_MAX;
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};

/// Maximum number of roots in a request: the maximum number of partitions.
pub const ROOTS_MAX: usize = 16_384;
/// Maximum number of regions in a request, and of sums in a response.
pub const REGIONS_MAX: usize = 1 << 16;
/// Maximum number of keys in a request for records, and of records to ingest.
pub const RECORDS_MAX: usize = 4_096;

/// The Merkle root of one partition, over the buckets that both nodes own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Root {
    /// The partition.
    pub partition: PartitionId,
    /// Whether the sender's copy counts towards quorums.
    pub counts: bool,
    /// The sum over all trees of the partition.
    pub sum: u128,
}

/// The result of comparing a root with the answering node's own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RootState {
    /// Whether both copies hold the same records.
    pub equal: bool,
    /// Whether the node could compare them. If not, it has no tree or shares no bucket with the sender.
    pub known: bool,
    /// Whether the answering node's copy counts towards quorums.
    pub counts: bool,
}

/// The root of one bucket's Merkle tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TreeRoot {
    /// The bucket.
    pub bucket: BucketId,
    /// The depth of the tree, in bits of the token.
    pub bits: u8,
    /// The number of keys.
    pub keys: u64,
    /// The sum over all keys.
    pub sum: u128,
}

/// Regions of a Merkle tree. A region holds the keys whose tokens end in the same `bits` bits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Regions {
    /// The partition.
    pub partition: PartitionId,
    /// The bucket.
    pub bucket: BucketId,
    /// Number of token bits that identify a region.
    pub bits: u8,
    /// The value of these bits for each region.
    pub indexes: Vec<u32>,
}

/// A question from one owner to another about its Merkle trees, keys or records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MerkleRequest {
    /// Compares the sender's roots with the receiver's.
    Roots {
        /// The sender's epoch.
        epoch: Epoch,
        /// The sender's node number. Only buckets that both nodes own are compared.
        from: NodeNumber,
        /// The roots.
        roots: Vec<Root>,
    },
    /// Asks for the trees of a partition.
    Trees {
        /// The sender's epoch.
        epoch: Epoch,
        /// The partition. Only buckets that the receiver owns there are included.
        partition: PartitionId,
    },
    /// Asks for the sums of the parts of some regions.
    Sums {
        /// The sender's epoch.
        epoch: Epoch,
        /// The regions.
        regions: Regions,
        /// Number of token bits that identify a part.
        parts_bits: u8,
    },
    /// Asks for the keys in some regions, with the hashes of their records.
    Leaves {
        /// The sender's epoch.
        epoch: Epoch,
        /// The regions.
        regions: Regions,
        /// The key to continue after. Empty to start from the beginning.
        after: Bytes,
    },
    /// Asks for the records of some keys. The response is a `Response::Page`, which omits missing keys.
    Records {
        /// The sender's epoch.
        epoch: Epoch,
        /// The partition.
        partition: PartitionId,
        /// The bucket.
        bucket: BucketId,
        /// Size in bytes after which the response ends.
        bytes_max: u32,
        /// The keys, in order.
        keys: Vec<Bytes>,
    },
}

/// The response to a `MerkleRequest`. `counts` tells whether the copy counts towards quorums.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MerkleResponse {
    /// The result for each root, in the order of the request.
    Roots {
        /// The answering node's clock.
        now: Time,
        /// One result per root.
        states: Vec<RootState>,
    },
    /// The trees of a partition, ordered by bucket.
    Trees {
        /// Whether the copy counts towards quorums.
        counts: bool,
        /// The trees of all buckets that have keys. `None` if the node has not built its trees.
        trees: Option<Vec<TreeRoot>>,
    },
    /// The sums of all parts of all regions, in order.
    Sums {
        /// Whether the copy counts towards quorums.
        counts: bool,
        /// The lower 64 bits of each sum. `None` if the node has not built its trees.
        sums: Option<Vec<u64>>,
    },
    /// The keys in some regions, in order.
    Leaves {
        /// Whether the copy counts towards quorums.
        counts: bool,
        /// The last key that this response covers. Empty if it covers the rest of the partition.
        until: Bytes,
        /// The keys, with the hashes of their records.
        keys: Vec<(Bytes, u128)>,
    },
}

layout!(Root {
    partition,
    counts,
    sum
});
layout!(RootState {
    equal,
    known,
    counts
});
layout!(TreeRoot {
    bucket,
    bits,
    keys,
    sum
});
layout!(Regions {
    partition,
    bucket,
    bits,
    indexes: (REGIONS_MAX, ())
});
layout!(enum MerkleRequest {
    0 => Roots { epoch, from, roots: (ROOTS_MAX, ()) },
    1 => Trees { epoch, partition },
    2 => Sums { epoch, regions, parts_bits },
    3 => Leaves { epoch, regions, after: KEY_BYTES_MAX },
    4 => Records { epoch, partition, bucket, bytes_max, keys: (RECORDS_MAX, KEY_BYTES_MAX) },
});
layout!(enum MerkleResponse {
    0 => Roots { now, states: (ROOTS_MAX, ()) },
    1 => Trees { counts, trees: (REGIONS_MAX, ()) },
    2 => Sums { counts, sums: (REGIONS_MAX, ()) },
    3 => Leaves { counts, until: KEY_BYTES_MAX, keys: (REGIONS_MAX, (KEY_BYTES_MAX, ())) },
});

impl MerkleRequest {
    /// The sender's epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        match self {
            Self::Roots { epoch, .. }
            | Self::Trees { epoch, .. }
            | Self::Sums { epoch, .. }
            | Self::Leaves { epoch, .. }
            | Self::Records { epoch, .. } => *epoch,
        }
    }
}
