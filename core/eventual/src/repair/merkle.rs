//! Exchange by Merkle trees: compares roots, descends level by level to the leaves that differ, and lists
//! only their keys. The cost grows with the differences, not with the size of the copies.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::exchange::{Exchange, Exchanged};
use super::transfer::DifferingKey;
use crate::replica::TreeSummary;
use crate::replica::merkle::{BITS_MAX, LEVEL_BITS, Region, differing};
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, NodeNumber, PartitionId};
use ringkeep_ring::{Kind, Topology};
use ringkeep_wire::merkle::{MerkleRequest, MerkleResponse, Regions, Root, RootState, TreeRoot};
use ringkeep_wire::{Request, Response};

/// Regions whose child sums are requested together: 128 KiB of sums.
const REGIONS: usize = 1_024;
/// Leaves whose keys are listed together.
const LEAVES: usize = 16_384;

/// Local keys held in memory during a comparison.
const KEYS_MAX: usize = 512;

/// A partition and the owner that it is compared with.
#[derive(Clone, Copy, Debug)]
struct Pair {
    partition: PartitionId,
    peer: NodeNumber,
}

impl Exchange {
    /// Compares many copies by their roots alone, in one request. Missing local trees are built first.
    ///
    /// # Errors
    /// Errors of the request and of the engine.
    pub async fn roots(
        &self,
        peer: NodeNumber,
        partitions: &[PartitionId],
        exchanged: &mut Exchanged,
    ) -> Result<Vec<(PartitionId, RootState)>> {
        let topology = self.topology()?;
        let mut roots = Vec::with_capacity(partitions.len());
        for partition in partitions {
            let shared = self.shared(&topology, *partition, peer);
            // Skip a copy that cannot be read; compare the others.
            if let Ok(Some(sum)) = self.root_here(*partition, &shared).await {
                let counts = self.context.replica.counts(*partition);
                roots.push(Root {
                    partition: *partition,
                    counts,
                    sum,
                });
            }
        }
        if roots.is_empty() {
            return Ok(Vec::new());
        }
        let asked: Vec<PartitionId> = roots.iter().map(|root| root.partition).collect();
        let request = MerkleRequest::Roots {
            epoch: topology.epoch,
            from: self.context.replica.number(),
            roots,
        };
        let MerkleResponse::Roots { states, .. } =
            self.ask_merkle(peer, request, exchanged).await?
        else {
            return Err(wrong());
        };
        if states.len() != asked.len() {
            return Err(Error::corrupt(format!(
                "{} answers to {} roots",
                states.len(),
                asked.len()
            )));
        }
        exchanged.equal += states
            .iter()
            .filter(|state| state.known && state.equal)
            .count() as u64;
        Ok(asked.into_iter().zip(states).collect())
    }

    /// The local root. Missing trees are built by a scan, which costs less than listing all keys.
    async fn root_here(
        &self,
        partition: PartitionId,
        shared: &BTreeSet<BucketId>,
    ) -> Result<Option<u128>> {
        loop {
            let root = self
                .context
                .replica
                .trees
                .root(partition, |bucket| shared.contains(&bucket));
            if root.is_some() {
                return Ok(root);
            }
            let began = self.context.env.now();
            self.context.replica.build_trees(partition)?;
            self.rest(began).await;
        }
    }

    /// Whether this copy has at least half as many keys as the peer's. Comparing then costs less than pulling
    /// everything. Prepares the trees of this copy for the peer's keys.
    pub(super) async fn has_most(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        exchanged: &mut Exchanged,
    ) -> Result<bool> {
        // After a restart the trees may have to be built first.
        self.root_here(partition, &BTreeSet::new()).await?;
        let topology = self.topology()?;
        let trees = self
            .trees(&topology, Pair { partition, peer }, exchanged)
            .await?;
        let Some((ours, theirs)) = trees else {
            return Ok(false);
        };
        let our_keys: u64 = ours.values().map(|tree| tree.keys).sum();
        let their_keys = theirs
            .values()
            .map(|tree| tree.keys)
            .fold(0, u64::saturating_add);
        for tree in theirs.values() {
            self.context
                .replica
                .presize_tree(partition, tree.bucket, tree.keys);
        }
        Ok(our_keys >= their_keys.div_ceil(2))
    }

    /// Whether an owner has exactly the records of this copy, in all buckets that it owns or in the given one.
    /// False if a side has no trees.
    pub(super) async fn owner_has_equal_copy(
        &self,
        owner: NodeNumber,
        partition: PartitionId,
        bucket: Option<BucketId>,
    ) -> Result<bool> {
        let topology = self.topology()?;
        let request = MerkleRequest::Trees {
            epoch: topology.epoch,
            partition,
        };
        let reply = self
            .ask_merkle(owner, request, &mut Exchanged::default())
            .await?;
        let MerkleResponse::Trees { trees, .. } = reply else {
            return Err(wrong());
        };
        let is_owned = |id: BucketId| {
            let owns = |settings| topology.owners(partition, settings).contains(&owner);
            bucket.is_none_or(|bucket| bucket == id) && topology.buckets.get(&id).is_some_and(owns)
        };
        let ours = self.context.replica.trees.summaries(partition, is_owned);
        let (Some(ours), Some(theirs)) = (ours, trees) else {
            return Ok(false);
        };
        let theirs: BTreeMap<_, _> = theirs
            .into_iter()
            .map(|tree| (tree.bucket, tree.sum))
            .collect_map();
        Ok(ours
            .iter()
            .all(|tree| theirs.get(&tree.bucket) == Some(&tree.total)))
    }

    /// Compares and repairs by trees. Returns false if either side has none.
    pub(super) async fn by_trees(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        exchanged: &mut Exchanged,
    ) -> Result<bool> {
        let states = self.roots(peer, &[partition], exchanged).await?;
        let Some((_, state)) = states.first() else {
            return Ok(false);
        };
        if !state.counts {
            exchanged.unsound += 1;
        }
        if !state.known {
            return Ok(false);
        }
        if state.equal {
            return Ok(true);
        }
        let pair = Pair { partition, peer };
        let topology = self.topology()?;
        let Some((ours, theirs)) = self.trees(&topology, pair, exchanged).await? else {
            return Ok(false);
        };
        let buckets: BTreeSet<BucketId> = ours.keys().chain(theirs.keys()).copied().collect();
        for bucket in buckets {
            let our = ours.get(&bucket);
            let their = theirs.get(&bucket);
            let known = match (our, their) {
                (Some(our), Some(their)) if our.total == their.sum => true,
                (Some(our), Some(their)) => {
                    self.bucket_by_trees(pair, our, their, exchanged).await?
                }
                (None, _) => {
                    self.pull_pages(partition, peer, bucket, exchanged).await?;
                    true
                }
                (Some(_), None) => {
                    self.push_all(partition, peer, bucket, exchanged).await?;
                    true
                }
            };
            if !known {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares and repairs without trees, by listing all keys. It costs as much as the copies hold.
    pub(super) async fn by_keys(
        &self,
        partition: PartitionId,
        peer: NodeNumber,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let topology = self.topology()?;
        let is_eventual = |id: &BucketId| {
            topology
                .buckets
                .get(id)
                .is_some_and(|bucket| bucket.kind == Kind::Eventual)
        };
        for bucket in self
            .shared(&topology, partition, peer)
            .into_iter()
            .filter(is_eventual)
        {
            self.list(
                Pair { partition, peer },
                bucket,
                &[Region::WHOLE],
                exchanged,
            )
            .await?;
        }
        Ok(())
    }

    /// Both sides' trees of the shared buckets. `None` if either side has no trees.
    async fn trees(
        &self,
        topology: &Topology,
        Pair { partition, peer }: Pair,
        exchanged: &mut Exchanged,
    ) -> Result<
        Option<(
            BTreeMap<BucketId, TreeSummary>,
            BTreeMap<BucketId, TreeRoot>,
        )>,
    > {
        let shared = self.shared(topology, partition, peer);
        let request = MerkleRequest::Trees {
            epoch: topology.epoch,
            partition,
        };
        let MerkleResponse::Trees { counts, trees } =
            self.ask_merkle(peer, request, exchanged).await?
        else {
            return Err(wrong());
        };
        if !counts {
            exchanged.unsound += 1;
        }
        let ours = self
            .context
            .replica
            .trees
            .summaries(partition, |bucket| shared.contains(&bucket));
        let (Some(ours), Some(theirs)) = (ours, trees) else {
            return Ok(None);
        };
        let ours = ours
            .into_iter()
            .map(|tree| (tree.bucket, tree))
            .collect_map();
        let theirs = theirs
            .into_iter()
            .filter(|tree| shared.contains(&tree.bucket));
        Ok(Some((
            ours,
            theirs.map(|tree| (tree.bucket, tree)).collect_map(),
        )))
    }

    /// Repairs one bucket. Returns false if a tree is no longer available.
    async fn bucket_by_trees(
        &self,
        pair: Pair,
        ours: &TreeSummary,
        theirs: &TreeRoot,
        exchanged: &mut Exchanged,
    ) -> Result<bool> {
        let leaf_bits = ours.bits.min(theirs.bits).min(BITS_MAX);
        let bucket = ours.bucket;
        let Some(leaves) = self.descend(pair, bucket, leaf_bits, exchanged).await? else {
            return Ok(false);
        };
        let before = exchanged.pulled + exchanged.pushed;
        let mut differed = 0;
        for leaves in leaves.chunks(LEAVES) {
            differed += self.list(pair, bucket, leaves, exchanged).await?;
        }
        // Leaves differed, but none of their keys did.
        if differed == 0 && before == exchanged.pulled + exchanged.pushed && !leaves.is_empty() {
            self.doubt_unless_changed(pair, ours, theirs, exchanged)
                .await?;
        }
        Ok(true)
    }

    /// Handles trees that differ although their records are equal. Either a write changed a tree meanwhile,
    /// or one tree is wrong. If neither changed, the local one is rebuilt; the peer checks its own in the
    /// same way.
    async fn doubt_unless_changed(
        &self,
        pair: Pair,
        ours: &TreeSummary,
        theirs: &TreeRoot,
        exchanged: &mut Exchanged,
    ) -> Result<()> {
        let topology = self.topology()?;
        let Some((our_trees, their_trees)) = self.trees(&topology, pair, exchanged).await? else {
            return Ok(());
        };
        let same_here = our_trees
            .get(&ours.bucket)
            .is_some_and(|tree| tree.total == ours.total);
        let same_there = their_trees
            .get(&ours.bucket)
            .is_some_and(|tree| tree.sum == theirs.sum);
        if same_here && same_there {
            self.context.replica.trees.doubt(pair.partition);
        }
        Ok(())
    }

    /// Finds the leaves that differ, at a depth of `leaf_bits` bits. Returns none if a tree is no longer
    /// available.
    async fn descend(
        &self,
        pair: Pair,
        bucket: BucketId,
        leaf_bits: u8,
        exchanged: &mut Exchanged,
    ) -> Result<Option<Vec<Region>>> {
        let mut regions = vec![Region::WHOLE];
        let mut bits = 0;
        while bits < leaf_bits {
            bits = (bits + LEVEL_BITS).min(leaf_bits);
            let mut differ = Vec::new();
            for regions in regions.chunks(REGIONS) {
                let request = MerkleRequest::Sums {
                    epoch: self.topology()?.epoch,
                    regions: named(pair.partition, bucket, regions),
                    parts_bits: bits,
                };
                let reply = self.ask_merkle(pair.peer, request, exchanged).await?;
                let MerkleResponse::Sums { counts, sums } = reply else {
                    return Err(wrong());
                };
                if !counts {
                    exchanged.unsound += 1;
                }
                let Some(sums) = sums else { return Ok(None) };
                let began = self.context.env.now();
                let found = self
                    .context
                    .replica
                    .trees
                    .with_tree(pair.partition, bucket, |tree| {
                        (tree.bits() >= bits).then(|| differing(tree, regions, bits, &sums))
                    });
                let Some(Some(found)) = found else {
                    return Ok(None);
                };
                differ.extend(found);
                self.rest(began).await;
            }
            regions = differ;
        }
        Ok(Some(regions))
    }

    /// Lists both copies' keys in regions of one depth and repairs those that differ. Returns how many
    /// differed.
    async fn list(
        &self,
        pair: Pair,
        bucket: BucketId,
        regions: &[Region],
        exchanged: &mut Exchanged,
    ) -> Result<u64> {
        let mut after = Bytes::new();
        let mut differed = 0;
        loop {
            let topology = self.topology()?;
            let request = MerkleRequest::Leaves {
                epoch: topology.epoch,
                regions: named(pair.partition, bucket, regions),
                after: after.clone(),
            };
            let reply = self.ask_merkle(pair.peer, request, exchanged).await?;
            let MerkleResponse::Leaves {
                counts,
                until,
                keys,
            } = reply
            else {
                return Err(wrong());
            };
            if !counts {
                exchanged.unsound += 1;
            }
            let mut theirs: BTreeMap<Bytes, u128> = keys.into_iter().collect_map();
            let belongs = |key: &Bytes| topology.partition_of(bucket, key) == pair.partition;
            if (!until.is_empty() && until <= after) || !theirs.keys().all(belongs) {
                return Err(Error::corrupt("a page with keys of another range"));
            }
            let (ours, until) = self
                .list_regions(pair.partition, bucket, regions, &after, &until)
                .await?;
            theirs.retain(|key, _| until.is_empty() || *key <= until);
            let mut keys: Vec<&Bytes> = ours.keys().chain(theirs.keys()).collect();
            keys.sort();
            keys.dedup();
            exchanged.compared += keys.len() as u64;
            keys.retain(|key| ours.get(*key) != theirs.get(*key));
            differed += keys.len() as u64;
            let differing: Vec<_> = keys
                .into_iter()
                .map(|key| DifferingKey {
                    bucket,
                    key: key.clone(),
                    is_at_peer: theirs.contains_key(key),
                })
                .collect();
            self.mend(pair.partition, pair.peer, &differing, exchanged)
                .await?;
            if until.is_empty() {
                return Ok(differed);
            }
            after = until;
        }
    }

    /// Lists local keys in regions with their record hashes, from `after` (exclusive) to `until`. May stop
    /// earlier; the second value is the last key covered. An empty `until` means the end of the bucket.
    async fn list_regions(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        regions: &[Region],
        after: &Bytes,
        until: &Bytes,
    ) -> Result<(BTreeMap<Bytes, u128>, Bytes)> {
        let regions: BTreeSet<Region> = regions.iter().copied().collect();
        let mut found = BTreeMap::new();
        let mut after = after.clone();
        loop {
            let began = self.context.env.now();
            let page = self
                .context
                .replica
                .region_page(partition, bucket, &regions, &after)?;
            let within = page
                .keys
                .into_iter()
                .filter(|(key, _)| until.is_empty() || key <= until);
            found.extend(within.map(|(key, hash)| (key, hash.0)));
            match page.until {
                Some(last) if until.is_empty() || last < *until => after = last,
                _ => return Ok((found, until.clone())),
            }
            if found.len() >= KEYS_MAX {
                return Ok((found, after));
            }
            self.rest(began).await;
        }
    }

    async fn ask_merkle(
        &self,
        peer: NodeNumber,
        request: MerkleRequest,
        exchanged: &mut Exchanged,
    ) -> Result<MerkleResponse> {
        match self.ask(peer, Request::Merkle(request), exchanged).await? {
            Response::Merkle(response) => Ok(response),
            _ => Err(wrong()),
        }
    }
}

fn wrong() -> Error {
    Error::corrupt("unexpected answer to a request about a Merkle tree")
}

/// Encodes regions of one depth for a message.
fn named(partition: PartitionId, bucket: BucketId, regions: &[Region]) -> Regions {
    let bits = regions.first().map_or(0, |region| region.bits);
    Regions {
        partition,
        bucket,
        bits,
        indexes: regions.iter().map(|region| region.index).collect(),
    }
}
