//! The record layout: records round-trip, and equal records have equal bytes.

use proptest::prelude::{any, prop, prop_assert_eq, proptest};

use super::{any_clock, any_record};
use crate::Clock;
use crate::context::{ContextKey, open, seal};
use crate::encoding::{decode, encode, hash_of, merge, winner_of};
use ringkeep_base::{BucketId, ClusterId, ErrorKind};

proptest! {
    #[test]
    fn a_record_round_trips(record in any_record()) {
        let bytes = encode(&record);
        prop_assert_eq!(bytes.len(), record.byte_len());
        prop_assert_eq!(&decode(&bytes).unwrap(), &record);
        prop_assert_eq!(hash_of(&bytes).unwrap(), record.hash());
        prop_assert_eq!(winner_of(&bytes).unwrap(), record.winner().map(|winner| winner.dot));
    }

    #[test]
    fn hashes_are_equal_exactly_when_records_are(a in any_record(), b in any_record()) {
        prop_assert_eq!(a.hash() == b.hash(), a == b);
    }

    #[test]
    fn merging_bytes_is_merging_records(a in any_record(), b in any_record()) {
        let left = encode(&a);
        let right = encode(&b);
        let merged = merge(Some(&left), &right).unwrap();
        let expected = a.merge(&b);
        prop_assert_eq!(merged.winner, expected.winner().map(|winner| winner.dot));
        prop_assert_eq!(merged.changed.is_none(), expected == a);
        prop_assert_eq!(merged.changed.unwrap_or(left), encode(&expected));
        prop_assert_eq!(merge(None, &right).unwrap().changed, Some(right));
    }

    #[test]
    fn a_clock_round_trips(clock in any_clock()) {
        prop_assert_eq!(Clock::decode(&clock.encode()).unwrap(), clock);
    }

    #[test]
    fn a_token_opens_for_its_key_alone(
        clock in any_clock(),
        key in prop::collection::vec(any::<u8>(), 0..20),
        other in prop::collection::vec(any::<u8>(), 0..20),
        cluster in any::<[u8; 16]>(),
        bucket in any::<u32>(),
    ) {
        let secret = ContextKey([9; 16]);
        let cluster = ClusterId(cluster);
        let bucket = BucketId(bucket);
        let context = crate::CausalContext::from(clock);
        let token = seal(&secret, cluster, bucket, &key, &context);
        prop_assert_eq!(open(&secret, cluster, bucket, &key, &token).unwrap(), context);
        if key != other {
            let error = open(&secret, cluster, bucket, &other, &token).unwrap_err();
            prop_assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        }
    }
}
