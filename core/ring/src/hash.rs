//! Maps a key to a token and a token to a partition. The result is the same in every language and version,
//! checked by the golden values in `tests/vectors/ring.json`.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use ringkeep_base::{BucketId, PartitionId};

/// Maximum number of partitions. Ids have 16 bits, and the topology of 1,000 nodes still fits into a frame.
pub const PARTITIONS_MAX: u32 = 16_384;

/// Returns the token of a key: its XXH3-64 hash, seeded with the bucket number so that equal keys in
/// different buckets get different partitions.
#[must_use]
#[inline]
pub fn token(bucket: BucketId, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, u64::from(bucket.0))
}

/// Returns the part of a key that decides its partition: the text between the first `{` and the
/// next `}`, or the whole key if there is no such text. Keys with the same tag are in the same
/// partition, as in Redis Cluster. An inner record has the tag of its name.
#[must_use]
pub fn tag(key: &[u8]) -> &[u8] {
    let key = ringkeep_base::inner::name(key).unwrap_or(key);
    let tagged = || {
        let start = key.iter().position(|byte| *byte == b'{')? + 1;
        let rest = key.get(start..)?;
        rest.get(..rest.iter().position(|byte| *byte == b'}')?)
            .filter(|tag| !tag.is_empty())
    };
    tagged().unwrap_or(key)
}

/// Returns the partition of a token: its top bits. `q` is the partition count, a power of two.
#[must_use]
pub fn partition(token: u64, q: u32) -> PartitionId {
    debug_assert!(
        q.is_power_of_two() && q <= PARTITIONS_MAX,
        "q={q} is not a power of two up to {PARTITIONS_MAX}"
    );
    // Widen to 128 bits first, because q = 1 would need a shift by 64, which overflows a `u64`.
    let top = (u128::from(token) * u128::from(q)) >> 64;
    PartitionId(u16::try_from(top).expect("a token's top bits are below q, which fits in 16 bits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_partition_is_the_top_bits_of_the_token() {
        assert_eq!(partition(u64::MAX, 1), PartitionId(0));
        assert_eq!(partition(u64::MAX, 16_384), PartitionId(16_383));
        assert_eq!(partition(0x8000_0000_0000_0000, 2), PartitionId(1));
        assert_eq!(partition(0x7fff_ffff_ffff_ffff, 256), PartitionId(127));
    }

    #[test]
    fn the_tag_is_between_the_first_braces() {
        for (key, expected) in [
            ("{bank}:ada", "bank"),
            ("a{b}{c}", "b"),
            ("a{b{c}}", "b{c"),
            ("{}a{b}", "{}a{b}"),
            ("a}b{", "a}b{"),
            ("", ""),
        ] {
            assert_eq!(tag(key.as_bytes()), expected.as_bytes(), "{key}");
        }
    }

    #[test]
    fn buckets_spread_equal_keys() {
        assert_ne!(token(BucketId(0), b"key"), token(BucketId(1), b"key"));
    }
}
