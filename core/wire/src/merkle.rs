//! Messages of anti-entropy. Two owners compare the Merkle roots of many partitions, then the sums of trees
//! that differ, level by level, then the keys in differing leaves. docs/FORMATS.md has the layouts.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, put_epoch, put_short_bytes};
use super::frame::Kind;
use super::message::KEY_BYTES_MAX;
use ringkeep_base::error::{Error, Result};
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

const FLAG_COUNTS: u8 = 1;
const FLAG_KNOWN: u8 = 2;
const FLAG_EQUAL: u8 = 4;

impl Regions {
    fn put(&self, head: &mut Vec<u8>) {
        head.put_u16_le(self.partition.0);
        head.put_u32_le(self.bucket.0);
        head.put_u8(self.bits);
        put_count(head, self.indexes.len());
        self.indexes.iter().for_each(|index| head.put_u32_le(*index));
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(Self {
            partition: reader.partition()?,
            bucket: reader.bucket()?,
            bits: reader.u8()?,
            indexes: read_list(reader, REGIONS_MAX, 4, Reader::u32)?,
        })
    }
}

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

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Roots { .. } => Kind::Roots,
            Self::Trees { .. } => Kind::Trees,
            Self::Sums { .. } => Kind::Sums,
            Self::Leaves { .. } => Kind::Leaves,
            Self::Records { .. } => Kind::Records,
        }
    }

    pub(super) fn put(&self, head: &mut Vec<u8>) {
        put_epoch(head, self.epoch());
        match self {
            Self::Roots { from, roots, .. } => {
                head.put_u32_le(from.0);
                put_count(head, roots.len());
                for root in roots {
                    head.put_u16_le(root.partition.0);
                    head.put_u8(if root.counts { FLAG_COUNTS } else { 0 });
                    head.put_u128_le(root.sum);
                }
            }
            Self::Trees { partition, .. } => head.put_u16_le(partition.0),
            Self::Sums { regions, parts_bits, .. } => {
                head.put_u8(*parts_bits);
                regions.put(head);
            }
            Self::Leaves { regions, after, .. } => {
                put_short_bytes(head, after);
                regions.put(head);
            }
            Self::Records { partition, bucket, bytes_max, keys, .. } => {
                head.put_u16_le(partition.0);
                head.put_u32_le(bucket.0);
                head.put_u32_le(*bytes_max);
                put_count(head, keys.len());
                keys.iter().for_each(|key| put_short_bytes(head, key));
            }
        }
    }

    pub(super) fn read(kind: Kind, reader: &mut Reader) -> Result<Self> {
        let epoch = reader.epoch()?;
        Ok(match kind {
            Kind::Roots => Self::Roots {
                epoch,
                from: NodeNumber(reader.u32()?),
                roots: read_list(reader, ROOTS_MAX, 19, |reader| {
                    let (partition, flags) = (reader.partition()?, reader.u8()?);
                    Ok(Root { partition, counts: known_flags(flags, FLAG_COUNTS)? != 0, sum: reader.u128()? })
                })?,
            },
            Kind::Trees => Self::Trees { epoch, partition: reader.partition()? },
            Kind::Sums => Self::Sums { epoch, parts_bits: reader.u8()?, regions: Regions::read(reader)? },
            Kind::Leaves => Self::Leaves {
                epoch,
                after: reader.short_bytes(KEY_BYTES_MAX)?,
                regions: Regions::read(reader)?,
            },
            Kind::Records => Self::Records {
                epoch,
                partition: reader.partition()?,
                bucket: reader.bucket()?,
                bytes_max: reader.u32()?,
                keys: read_list(reader, RECORDS_MAX, 2, |reader| reader.short_bytes(KEY_BYTES_MAX))?,
            },
            other => return Err(Error::corrupt(format!("{other:?} is not a request about a tree"))),
        })
    }
}

impl MerkleResponse {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Roots { .. } => Kind::RootsReply,
            Self::Trees { .. } => Kind::TreesReply,
            Self::Sums { .. } => Kind::SumsReply,
            Self::Leaves { .. } => Kind::LeavesReply,
        }
    }

    pub(super) fn put(&self, head: &mut Vec<u8>) {
        match self {
            Self::Roots { now, states } => {
                head.put_u64_le(now.0);
                put_count(head, states.len());
                let flags = |state: &RootState| {
                    flag(state.counts, FLAG_COUNTS)
                        | flag(state.known, FLAG_KNOWN)
                        | flag(state.equal, FLAG_EQUAL)
                };
                states.iter().for_each(|state| head.put_u8(flags(state)));
            }
            Self::Trees { counts, trees } => {
                head.put_u8(flag(*counts, FLAG_COUNTS) | flag(trees.is_some(), FLAG_KNOWN));
                for trees in trees.iter() {
                    put_count(head, trees.len());
                    for tree in trees {
                        head.put_u32_le(tree.bucket.0);
                        head.put_u8(tree.bits);
                        head.put_u64_le(tree.keys);
                        head.put_u128_le(tree.sum);
                    }
                }
            }
            Self::Sums { counts, sums } => {
                head.put_u8(flag(*counts, FLAG_COUNTS) | flag(sums.is_some(), FLAG_KNOWN));
                for sums in sums.iter() {
                    put_count(head, sums.len());
                    sums.iter().for_each(|sum| head.put_u64_le(*sum));
                }
            }
            Self::Leaves { counts, until, keys } => {
                head.put_u8(flag(*counts, FLAG_COUNTS));
                put_short_bytes(head, until);
                put_count(head, keys.len());
                for (key, hash) in keys {
                    head.put_u128_le(*hash);
                    put_short_bytes(head, key);
                }
            }
        }
    }

    pub(super) fn read(kind: Kind, reader: &mut Reader) -> Result<Self> {
        if kind == Kind::RootsReply {
            let now = reader.time()?;
            let states = read_list(reader, ROOTS_MAX, 1, |reader| {
                let flags = known_flags(reader.u8()?, FLAG_COUNTS | FLAG_KNOWN | FLAG_EQUAL)?;
                let [equal, known, counts] =
                    [FLAG_EQUAL, FLAG_KNOWN, FLAG_COUNTS].map(|bit| flags & bit != 0);
                Ok(RootState { equal, known, counts })
            })?;
            return Ok(Self::Roots { now, states });
        }
        let most = if kind == Kind::LeavesReply { FLAG_COUNTS } else { FLAG_COUNTS | FLAG_KNOWN };
        let flags = known_flags(reader.u8()?, most)?;
        let (counts, known) = (flags & FLAG_COUNTS != 0, flags & FLAG_KNOWN != 0);
        Ok(match kind {
            Kind::TreesReply => {
                let tree = |reader: &mut Reader| {
                    Ok(TreeRoot {
                        bucket: reader.bucket()?,
                        bits: reader.u8()?,
                        keys: reader.u64()?,
                        sum: reader.u128()?,
                    })
                };
                let trees = if known { Some(read_list(reader, REGIONS_MAX, 29, tree)?) } else { None };
                Self::Trees { counts, trees }
            }
            Kind::SumsReply => {
                let sums = if known { Some(read_list(reader, REGIONS_MAX, 8, Reader::u64)?) } else { None };
                Self::Sums { counts, sums }
            }
            Kind::LeavesReply => Self::Leaves {
                counts,
                until: reader.short_bytes(KEY_BYTES_MAX)?,
                keys: read_list(reader, usize::MAX, 18, |reader| {
                    let hash = reader.u128()?;
                    Ok((reader.short_bytes(KEY_BYTES_MAX)?, hash))
                })?,
            },
            other => return Err(Error::corrupt(format!("{other:?} is not a response about a tree"))),
        })
    }
}

fn flag(set: bool, bit: u8) -> u8 {
    if set { bit } else { 0 }
}

fn known_flags(flags: u8, known: u8) -> Result<u8> {
    if flags & !known == 0 {
        Ok(flags)
    } else {
        Err(Error::corrupt(format!("message has unknown flags {flags:#010b}")))
    }
}

pub(super) fn put_count(head: &mut Vec<u8>, count: usize) {
    head.put_u32_le(u32::try_from(count).expect("a frame holds fewer than 2^32 items"));
}

/// Reads a list with a length prefix. Rejects a length that cannot fit into the message before it allocates.
pub(super) fn read_list<T>(
    reader: &mut Reader,
    items_max: usize,
    item_bytes_min: usize,
    mut item: impl FnMut(&mut Reader) -> Result<T>,
) -> Result<Vec<T>> {
    let count = reader.u32()?;
    let most = items_max.min(reader.left() / item_bytes_min);
    let count = usize::try_from(count)
        .ok()
        .filter(|count| *count <= most)
        .ok_or_else(|| Error::corrupt(format!("message has {count} items, more than {most}")))?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(item(reader)?);
    }
    Ok(items)
}
