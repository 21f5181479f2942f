//! Limits of one key: how many live values and how many bytes a put may leave.
//! A put past a limit is refused and nothing is dropped. Deletes are never refused.

use super::siblings::{Payload, Record, Sibling};
use bytes::Bytes;
use ringkeep_base::error::Detail;
use ringkeep_base::inner::NAME_BYTES_MAX;
use ringkeep_base::{Error, ErrorKind, Result};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The most bytes that a record needs for a sibling, apart from its value.
pub const SIBLING_BYTES: usize = 64;

/// The limits of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Maximum number of live values.
    pub siblings_max: u32,
    /// Maximum size of the encoded record in bytes.
    pub record_bytes_max: usize,
}

impl Limits {
    /// Checks the record that a put of `added` would leave.
    ///
    /// # Errors
    /// `TooManySiblings` if the record exceeds either limit.
    pub fn admit(self, result: &Record, added: &Sibling, now_ms: u64) -> Result<()> {
        if added.payload == Payload::Tombstone {
            return Ok(());
        }
        let live = result.live(now_ms).count();
        let bytes = result.byte_len();
        if live <= usize::try_from(self.siblings_max).unwrap_or(usize::MAX)
            && bytes <= self.record_bytes_max
        {
            return Ok(());
        }
        let message = format!(
            "the key would have {live} siblings (at most {}) in {bytes} bytes (at most {}): read it, \
                merge the siblings, and put with the context",
            self.siblings_max, self.record_bytes_max
        );
        Err(
            Error::new(ErrorKind::TooManySiblings, message).with_detail(Detail::TooManySiblings {
                limit: self.siblings_max,
            }),
        )
    }
}

/// Concurrent writes can exceed the size of a record. This takes the oldest siblings that do not fit, each with a key
/// of its own. That key has a hash of the value, so it replaces no other one.
pub fn take_excess(key: &[u8], record: &mut Record, bytes_max: usize) -> Vec<(Bytes, Sibling)> {
    let mut bytes = 0;
    let fits = |sibling: &&Sibling| {
        bytes += sibling.value(0).map_or(0, Bytes::len) + SIBLING_BYTES;
        bytes <= bytes_max
    };
    let siblings = &mut record.siblings;
    let fitting = siblings.iter().rev().take_while(fits).count().max(1);
    let start = key.get(..NAME_BYTES_MAX).unwrap_or(key);
    let mut excess = Vec::new();
    for sibling in siblings.drain(..siblings.len().saturating_sub(fitting)) {
        if let Payload::Value(value) = &sibling.payload {
            let hash = xxh3_64_with_seed(value, xxh3_64(key));
            let own = [start, format!("#sibling-{hash:016x}").as_bytes()].concat();
            excess.push((own.into(), sibling));
        }
    }
    excess
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Clock;
    use crate::siblings::tests::{dot, value};

    const LIMITS: Limits = Limits {
        siblings_max: 2,
        record_bytes_max: 200,
    };

    #[test]
    fn a_put_past_the_sibling_limit_is_refused_and_a_resolution_is_not() {
        let two = Record::first(value(1, 1)).put(&Clock::new(), value(1, 2));
        assert!(LIMITS.admit(&two, &value(1, 2), 0).is_ok());
        let three = two.put(&Clock::new(), value(1, 3));
        let error = LIMITS.admit(&three, &value(1, 3), 0).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TooManySiblings);
        let resolved = three.replace(value(1, 4));
        assert!(LIMITS.admit(&resolved, &value(1, 4), 0).is_ok());
    }

    #[test]
    fn tombstones_count_for_nothing() {
        let tombstone = |time| Sibling {
            dot: dot(1, time),
            payload: Payload::Tombstone,
            expires: None,
        };
        let mut record = Record::first(value(1, 1)).put(&Clock::new(), value(1, 2));
        for time in 3..40 {
            record = record.put(&Clock::new(), tombstone(time));
            assert!(LIMITS.admit(&record, &tombstone(time), 0).is_ok());
        }
        let roomy = Limits {
            record_bytes_max: 10_000,
            ..LIMITS
        };
        assert!(roomy.admit(&record, &value(1, 2), 0).is_ok());
    }

    #[test]
    fn a_put_past_the_bytes_limit_is_refused() {
        let big = Sibling {
            payload: Payload::Value(vec![0; 300].into()),
            ..value(1, 1)
        };
        let error = LIMITS
            .admit(&Record::first(big.clone()), &big, 0)
            .unwrap_err();
        assert!(error.message().contains("at most 200"), "{error}");
    }
}
