//! A Merkle tree over the records of one bucket in one copy. Pure. A leaf is the sum of its entries' hashes
//! (bucket, key and record hash), so a change costs two additions. An inner node is the sum of its leaves, so
//! trees of different depth can be compared. Sums are modulo 2^128, as in incremental multiset hashes
//! (`AdHash`).

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId};
use ringkeep_causality::RecordHash;
use ringkeep_ring as ring;

/// Depth of the smallest tree in bits: 16 leaves, 256 bytes.
pub const BITS_MIN: u8 = 4;
/// Depth of the largest tree in bits: 256 MiB, for a quarter of a billion keys in one partition.
pub const BITS_MAX: u8 = 24;
/// Bits of the token per level: sixteen children.
pub const LEVEL_BITS: u8 = 4;
/// Average keys per leaf above which a tree is rebuilt with more leaves.
const LEAF_KEYS_MAX: u64 = 16;
/// Most average keys per leaf in a new tree: half of the above, so that it is not soon rebuilt.
const LEAF_KEYS_BUILT: u64 = 8;
/// The bytes of an encoded tree before its leaves: the depth and the number of keys.
const HEADER_BYTES: usize = 1 + 8;
/// The bytes of an encoded leaf.
const LEAF_BYTES: usize = size_of::<u128>();

/// The keys whose tokens end in these bits. Low bits are used, as the high bits choose the partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Region {
    /// The number of bits; 0 covers all keys.
    pub bits: u8,
    /// The value of the bits, below 2^bits.
    pub index: u32,
}

impl Region {
    /// All keys.
    pub const WHOLE: Self = Self { bits: 0, index: 0 };

    /// The region of this depth that contains a key.
    #[must_use]
    pub fn of(bits: u8, bucket: BucketId, key: &[u8]) -> Self {
        Self {
            bits,
            index: low(ring::token(bucket, key), bits),
        }
    }

    /// The regions of a depth, no less than its own, that make up this one, in order.
    pub fn parts(self, bits: u8) -> impl Iterator<Item = Self> {
        let further = bits.saturating_sub(self.bits);
        (0..1_u32 << further).map(move |part| Self {
            bits,
            index: self.index | (part << self.bits),
        })
    }
}

/// The low bits of a token.
fn low(token: u64, bits: u8) -> u32 {
    u32::try_from(token & ((1 << bits.min(BITS_MAX)) - 1)).unwrap_or(0)
}

/// The tree of one bucket in one copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tree {
    bits: u8,
    keys: u64,
    total: u128,
    leaves: Vec<u128>,
}

impl Tree {
    /// An empty tree of 2^bits leaves.
    #[must_use]
    pub fn new(bits: u8) -> Self {
        let bits = bits.min(BITS_MAX);
        Self {
            bits,
            keys: 0,
            total: 0,
            leaves: vec![0; 1 << bits],
        }
    }

    /// The depth for this many keys, with room for twice as many.
    #[must_use]
    pub fn bits_for(keys: u64) -> u8 {
        (BITS_MIN..BITS_MAX)
            .find(|bits| keys <= LEAF_KEYS_BUILT << bits)
            .unwrap_or(BITS_MAX)
    }

    /// The depth of the largest tree that fits into this much memory.
    #[must_use]
    pub fn bits_within(bytes: u64) -> u8 {
        (BITS_MIN..=BITS_MAX)
            .rfind(|bits| (size_of::<u128>() as u64) << bits <= bytes)
            .unwrap_or(BITS_MIN)
    }

    /// The depth in bits.
    #[must_use]
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// The number of keys.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The root: the sum over all keys.
    #[must_use]
    pub fn total(&self) -> u128 {
        self.total
    }

    /// Replaces a key's record. Returns false if a key was removed from an empty tree, which must then be
    /// wrong.
    #[must_use]
    pub fn change(
        &mut self,
        bucket: BucketId,
        key: &[u8],
        before: Option<RecordHash>,
        after: Option<RecordHash>,
    ) -> bool {
        let name = xxh3_128_with_seed(key, u64::from(bucket.0));
        let sum = |record: Option<RecordHash>| record.map_or(0, |record| entry(name, record));
        let change = sum(after).wrapping_sub(sum(before));
        let index = low(ring::token(bucket, key), self.bits);
        if let Some(leaf) = self.leaves.get_mut(index as usize) {
            *leaf = leaf.wrapping_add(change);
        }
        self.total = self.total.wrapping_add(change);
        if after.is_some() {
            self.keys += 1;
        }
        if before.is_some() {
            if self.keys == 0 {
                return false;
            }
            self.keys -= 1;
        }
        true
    }

    /// The sum over a region, which must not be deeper than the tree's leaves.
    #[must_use]
    pub fn sum(&self, region: Region) -> u128 {
        if region.bits == 0 {
            return self.total;
        }
        // The indexes of a region's leaves share their low bits, so they are 2^bits apart.
        let leaves = self
            .leaves
            .iter()
            .skip(region.index as usize)
            .step_by(1 << region.bits.min(BITS_MAX));
        leaves.fold(0, |sum: u128, leaf| sum.wrapping_add(*leaf))
    }

    /// Whether it has too few leaves for its keys.
    #[must_use]
    pub fn crowded(&self, bits_max: u8) -> bool {
        self.bits < bits_max && self.keys > LEAF_KEYS_MAX << self.bits
    }

    /// Merges leaves until their number suits the keys.
    pub fn fit(&mut self, bits_max: u8) {
        while self.bits > Self::bits_for(self.keys).min(bits_max) {
            self.bits -= 1;
            let upper = self.leaves.split_off(1 << self.bits);
            for (leaf, other) in self.leaves.iter_mut().zip(upper) {
                *leaf = leaf.wrapping_add(other);
            }
        }
        self.leaves.shrink_to_fit();
    }

    /// Encodes the tree: depth, keys, leaves.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + LEAF_BYTES * self.leaves.len());
        bytes.put_u8(self.bits);
        bytes.put_u64_le(self.keys);
        for leaf in &self.leaves {
            bytes.put_u128_le(*leaf);
        }
        bytes
    }

    /// Decodes the output of `encode`.
    ///
    /// # Errors
    /// `Corruption` for anything else.
    pub fn decode(mut bytes: Bytes) -> Result<Self> {
        let fault = || Error::corrupt("a stored Merkle tree is damaged");
        if bytes.len() < HEADER_BYTES {
            return Err(fault());
        }
        let bits = bytes.get_u8();
        let keys = bytes.get_u64_le();
        if bits > BITS_MAX || bytes.len() != LEAF_BYTES << bits {
            return Err(fault());
        }
        let leaves: Vec<u128> = (0..1 << bits).map(|_| bytes.get_u128_le()).collect();
        let total = leaves
            .iter()
            .fold(0, |sum: u128, leaf| sum.wrapping_add(*leaf));
        Ok(Self {
            bits,
            keys,
            total,
            leaves,
        })
    }
}

/// The hash of an entry. Key and record are hashed together, so that two keys that swap their records change
/// the sum.
fn entry(name: u128, record: RecordHash) -> u128 {
    let mut both = [0; 32];
    let (first, second) = both.split_at_mut(16);
    first.copy_from_slice(&name.to_le_bytes());
    second.copy_from_slice(&record.0.to_le_bytes());
    xxh3_128(&both)
}

/// Half of a sum, which is enough for inner levels: a collision has a chance of 2^-64. The root decides
/// whether copies are equal, so it is compared in full.
#[must_use]
pub fn short(sum: u128) -> u64 {
    u64::try_from(sum & u128::from(u64::MAX)).unwrap_or(0)
}

/// The children of some regions that differ, given the other tree's short sums of them in the same order.
#[must_use]
pub fn differing(tree: &Tree, regions: &[Region], bits: u8, theirs: &[u64]) -> Vec<Region> {
    let parts = regions.iter().flat_map(|region| region.parts(bits));
    parts
        .zip(theirs)
        .filter(|(part, theirs)| short(tree.sum(*part)) != **theirs)
        .map(|(part, _)| part)
        .collect()
}

/// The trees of one copy, by bucket. An empty bucket may have none.
pub(super) type Forest = BTreeMap<BucketId, Tree>;

/// A change of one record in a copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordChange<'a> {
    pub(super) partition: PartitionId,
    pub(super) generation: CopyNumber,
    pub(super) bucket: BucketId,
    pub(super) key: &'a [u8],
    /// The encoded record before the change.
    pub(super) before: Option<&'a Bytes>,
    /// The encoded record after the change.
    pub(super) after: Option<&'a Bytes>,
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    const BUCKET: BucketId = BucketId(3);

    fn key(number: u16) -> [u8; 2] {
        number.to_be_bytes()
    }

    /// Applies changes (a key and its new record) to a tree and to a plain map.
    fn replay(bits: u8, changes: &[(u16, Option<u64>)]) -> (Tree, BTreeMap<u16, u64>) {
        let mut tree = Tree::new(bits);
        let mut map = BTreeMap::new();
        for (number, record) in changes {
            let before = match record {
                Some(record) => map.insert(*number, *record),
                None => map.remove(number),
            };
            let hash = |record: u64| RecordHash(u128::from(record));
            assert!(tree.change(BUCKET, &key(*number), before.map(hash), record.map(hash)));
        }
        (tree, map)
    }

    fn changes() -> impl Strategy<Value = Vec<(u16, Option<u64>)>> {
        let record = prop_oneof![3 => (0..4_u64).prop_map(Some), 1 => Just(None)];
        proptest::collection::vec((0..400_u16, record), 0..600)
    }

    fn descend(ours: &Tree, theirs: &Tree) -> Vec<Region> {
        let least = ours.bits().min(theirs.bits());
        let mut regions = vec![Region::WHOLE];
        if ours.total() == theirs.total() {
            return Vec::new();
        }
        let mut bits = 0;
        while bits < least {
            bits = (bits + LEVEL_BITS).min(least);
            let sums: Vec<u64> = regions
                .iter()
                .flat_map(|region| region.parts(bits))
                .map(|part| short(theirs.sum(part)))
                .collect();
            regions = differing(ours, &regions, bits, &sums);
        }
        regions
    }

    proptest! {
        #[test]
        fn trees_of_any_depth_and_history_agree_exactly_if_their_contents_do(
            (a, b, a_bits, b_bits) in (changes(), changes(), 0..12_u8, 0..12_u8)
        ) {
            let (ours, our_map) = replay(a_bits, &a);
            let (theirs, their_map) = replay(b_bits, &b);
            prop_assert_eq!(ours.keys(), our_map.len() as u64);
            prop_assert_eq!(ours.total() == theirs.total(), our_map == their_map);
            // The same contents in another order, without the overwritten records.
            let direct: Vec<_> = our_map.iter().rev().map(|(key, record)| (*key, Some(*record))).collect();
            let (again, _) = replay(b_bits, &direct);
            prop_assert_eq!(ours.total(), again.total());
            prop_assert!(descend(&ours, &again).is_empty());
        }

        #[test]
        fn the_descent_finds_exactly_the_leaves_that_differ(
            (a, b, a_bits, b_bits) in (changes(), changes(), 0..12_u8, 0..12_u8)
        ) {
            let (ours, our_map) = replay(a_bits, &a);
            let (theirs, their_map) = replay(b_bits, &b);
            let least = a_bits.min(b_bits);
            let differ = our_map.keys().chain(their_map.keys()).filter(|key| our_map.get(key) != their_map.get(key));
            let expected: BTreeSet<Region> = differ.map(|number| Region::of(least, BUCKET, &key(*number))).collect();
            let found = descend(&ours, &theirs);
            prop_assert_eq!(found.len(), expected.len());
            prop_assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected);
        }

        #[test]
        fn a_tree_is_read_as_it_was_written((a, bits) in (changes(), 0..8_u8), bytes: Vec<u8>) {
            let (tree, _) = replay(bits, &a);
            prop_assert_eq!(&Tree::decode(tree.encode().into()).unwrap(), &tree);
            let whole = tree.encode();
            prop_assert!(Tree::decode(Bytes::from(whole[..whole.len() - 1].to_vec())).is_err());
            // Arbitrary bytes are refused or decoded, but never cause a panic.
            let _any = Tree::decode(bytes.into());
        }
    }

    #[test]
    fn a_tree_fits_its_leaves_to_its_keys_and_keeps_its_sums() {
        let all: Vec<_> = (0..5_000_u16)
            .map(|number| (number, Some(u64::from(number))))
            .collect();
        let (mut tree, _) = replay(16, &all);
        let (mut shallow, _) = replay(BITS_MIN, &all);
        assert!(shallow.crowded(BITS_MAX) && !tree.crowded(BITS_MAX));
        tree.fit(BITS_MAX);
        let per_leaf = tree.keys() >> tree.bits();
        assert!((4..=8).contains(&per_leaf), "{per_leaf} keys a leaf");
        assert_eq!(tree.total(), shallow.total());
        assert!(descend(&tree, &shallow).is_empty());
        shallow.fit(BITS_MAX);
        assert_eq!(shallow.bits(), BITS_MIN);
    }

    #[test]
    fn a_key_counts_with_its_bucket_and_its_record() {
        let of = |bucket, key: &[u8], record| {
            let mut tree = Tree::new(0);
            assert!(tree.change(BucketId(bucket), key, None, Some(RecordHash(record))));
            tree.total()
        };
        let all = [
            of(1, b"a", 1),
            of(2, b"a", 1),
            of(1, b"b", 1),
            of(1, b"a", 2),
        ];
        assert_eq!(all.into_iter().collect::<BTreeSet<_>>().len(), 4);
        // Swapped records are different contents.
        assert_ne!(
            of(1, b"a", 1).wrapping_add(of(1, b"b", 2)),
            of(1, b"a", 2).wrapping_add(of(1, b"b", 1))
        );
        let mut empty = Tree::new(0);
        assert!(
            !empty.change(BUCKET, b"a", Some(RecordHash(1)), None),
            "an empty tree has no key to remove"
        );
    }
}
