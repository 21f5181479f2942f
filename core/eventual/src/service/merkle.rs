//! Answers Merkle tree requests from other owners, for anti-entropy. Requests are checked against limits
//! before any lookup. The root of a partition that the two nodes do not share is "unknown".

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::ReplicaService;
use crate::replica::Replica;
use crate::replica::merkle::{BITS_MAX, Region};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};
use ringkeep_peers::no_cluster;
use ringkeep_ring::Topology;
use ringkeep_wire::merkle::{
    MerkleRequest, MerkleResponse, REGIONS_MAX, Regions, Root, RootState, TreeRoot,
};
use ringkeep_wire::{PageItem, Response};

/// Maximum size in bytes of the records that one answer scans or contains.
const BYTES_MAX: usize = 4 << 20;
/// Maximum number of keys in one answer. Comparing them must not delay other requests.
const KEYS_MAX: usize = 512;
/// Maximum number of pages that one answer reads. The node rests in between.
const PAGES_MAX: usize = 256;
/// Time after which an answer with keys ends, so that the rests cause no timeout.
const LEAVES_TIME_MAX: Duration = Duration::from_millis(50);

impl ReplicaService {
    /// Answers a request about trees. `peer` is the sender, if its connection identifies it.
    pub async fn answer_merkle(
        &self,
        request: MerkleRequest,
        peer: Option<NodeNumber>,
    ) -> Result<Response> {
        let topology = self.context.source.current().ok_or_else(no_cluster)?;
        let partition = match &request {
            MerkleRequest::Roots { .. } => None,
            MerkleRequest::Trees { partition, .. } | MerkleRequest::Records { partition, .. } => {
                Some(*partition)
            }
            MerkleRequest::Sums { regions, .. } | MerkleRequest::Leaves { regions, .. } => {
                Some(regions.partition)
            }
        };
        if topology.epoch < request.epoch() {
            // The sender relies on this node having confirmed its epoch.
            let text = format!("it is behind epoch {}", request.epoch());
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        if let Some(partition) = partition {
            if u32::from(partition.0) >= topology.partitions {
                return Err(Error::invalid(format!(
                    "partition {partition} of {}",
                    topology.partitions
                )));
            }
            if let Some(stale) = self.checks.stale(request.epoch(), Some(partition)) {
                return Ok(stale);
            }
        }
        let replica = &self.context.replica;
        let response = match request {
            MerkleRequest::Roots { epoch, from, roots } => {
                let now = replica.clock.now();
                let mut states = Vec::with_capacity(roots.len());
                for root in &roots {
                    if self.checks.stale(epoch, Some(root.partition)).is_some() {
                        states.push(RootState {
                            equal: false,
                            known: false,
                            counts: false,
                        });
                    } else {
                        states.push(self.compare_root(replica, &topology, from, root, peer)?);
                    }
                }
                MerkleResponse::Roots { now, states }
            }
            MerkleRequest::Trees { partition, .. } => trees(replica, &topology, partition),
            MerkleRequest::Sums {
                regions,
                parts_bits,
                ..
            } => sums(replica, &regions, parts_bits)?,
            MerkleRequest::Leaves { regions, after, .. } => self.leaves(&regions, after).await?,
            MerkleRequest::Records {
                partition,
                bucket,
                bytes_max,
                keys,
                ..
            } => {
                let read = move |replica: &Replica| {
                    records(replica, partition, bucket, &keys, bytes_max as usize)
                };
                let began = self.context.env.now();
                let found = replica.read_off_thread(read).await;
                self.context.throttle.rest(began).await;
                return found;
            }
        };
        // The hashes must not include records that a crash would lose.
        replica.unsynced.write_log_of_all()?;
        Ok(Response::Merkle(response))
    }

    async fn leaves(&self, named: &Regions, mut after: Bytes) -> Result<MerkleResponse> {
        let replica = &self.context.replica;
        let deadline = self.context.env.deadline(LEAVES_TIME_MAX);
        let regions: BTreeSet<Region> = checked(named)?.into_iter().collect();
        let counts = replica.counts(named.partition);
        let mut keys = Vec::new();
        let mut bytes = 0;
        for _ in 0..PAGES_MAX {
            let began = self.context.env.now();
            let page = replica.region_page(named.partition, named.bucket, &regions, &after)?;
            self.context.throttle.rest(began).await;
            bytes += page.bytes;
            keys.extend(page.keys.into_iter().map(|(key, hash)| (key, hash.0)));
            match page.until {
                None => {
                    let counts = counts && replica.counts(named.partition);
                    return Ok(MerkleResponse::Leaves {
                        counts,
                        until: Bytes::new(),
                        keys,
                    });
                }
                Some(last) => after = last,
            }
            if keys.len() >= KEYS_MAX || bytes >= BYTES_MAX || deadline.passed() {
                break;
            }
        }
        let counts = counts && replica.counts(named.partition);
        Ok(MerkleResponse::Leaves {
            counts,
            until: after,
            keys,
        })
    }

    fn compare_root(
        &self,
        replica: &Replica,
        topology: &Topology,
        from: NodeNumber,
        root: &Root,
        peer: Option<NodeNumber>,
    ) -> Result<RootState> {
        if u32::from(root.partition.0) >= topology.partitions {
            return Err(Error::invalid(format!(
                "partition {} of {}",
                root.partition, topology.partitions
            )));
        }
        let shared = replica.shared_buckets(topology, root.partition, from);
        // Read before the root: if the copy recovers in between, it is reported as not recovered.
        let counts = replica.counts(root.partition);
        let sum = replica
            .trees
            .root(root.partition, |bucket| shared.contains(&bucket));
        if root.counts
            && let Some(peer) = peer
        {
            self.scheduler.heard_of_sound_copy(root.partition, peer);
        }
        let known = sum.is_some() && !shared.is_empty();
        Ok(RootState {
            equal: known && sum == Some(root.sum),
            known,
            counts,
        })
    }
}

fn trees(replica: &Replica, topology: &Topology, partition: PartitionId) -> MerkleResponse {
    let owned = replica.shared_buckets(topology, partition, replica.number());
    let counts = replica.counts(partition);
    let trees = replica
        .trees
        .summaries(partition, |bucket| owned.contains(&bucket));
    let root = |tree: crate::replica::TreeSummary| TreeRoot {
        bucket: tree.bucket,
        bits: tree.bits,
        keys: tree.keys,
        sum: tree.total,
    };
    MerkleResponse::Trees {
        counts,
        trees: trees.map(|trees| trees.into_iter().map(root).collect()),
    }
}

/// Validates the regions of a request.
fn checked(regions: &Regions) -> Result<Vec<Region>> {
    let bits = regions.bits;
    let fits = |index: &u32| u64::from(*index) < 1 << bits.min(BITS_MAX);
    if bits > BITS_MAX || !regions.indexes.iter().all(fits) {
        return Err(Error::invalid(format!(
            "regions of {bits} bits that there cannot be"
        )));
    }
    Ok(regions
        .indexes
        .iter()
        .map(|index| Region {
            bits,
            index: *index,
        })
        .collect())
}

fn sums(replica: &Replica, named: &Regions, parts_bits: u8) -> Result<MerkleResponse> {
    let regions = checked(named)?;
    // Each region has 2^further parts, and the answer has a sum for each.
    let further = parts_bits.checked_sub(named.bits);
    let is_within_limits = parts_bits <= BITS_MAX
        && further.is_some_and(|further| further <= 8 && (regions.len() << further) <= REGIONS_MAX);
    if !is_within_limits {
        let bits = named.bits;
        let count = regions.len();
        return Err(Error::invalid(format!(
            "sums of {count} regions of {bits} bits by {parts_bits} bits"
        )));
    }
    let counts = replica.counts(named.partition);
    let sums = replica
        .trees
        .sums(named.partition, named.bucket, &regions, parts_bits);
    Ok(MerkleResponse::Sums { counts, sums })
}

fn records(
    replica: &Replica,
    partition: PartitionId,
    bucket: BucketId,
    keys: &[Bytes],
    bytes_max: usize,
) -> Result<Response> {
    // The capture time must be earlier than the reads.
    let now = replica.clock.now();
    let counts = replica.counts(partition);
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    for key in keys {
        let Some(content) = replica.read(partition, bucket, key)? else {
            continue;
        };
        bytes += key.len() + content.len();
        if bytes > bytes_max.min(BYTES_MAX) && !items.is_empty() {
            more = true;
            break;
        }
        items.push(PageItem {
            bucket,
            partition,
            key: key.clone(),
            content,
        });
    }
    // If the copy lost data meanwhile, records may be missing.
    let counts = counts && replica.counts(partition);
    Ok(Response::Page {
        items,
        more,
        counts,
        now,
    })
}
