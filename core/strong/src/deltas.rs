//! Sends the records of collections as deltas. The leader keeps the records that its last batches have replaced, and a
//! follower has the same ones. If it has not, it names their keys as diverged, and gets them whole.

use std::collections::VecDeque;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::record::{DELTA, Record};
use ringkeep_base::error::Result;
use ringkeep_base::ids::Time;
use ringkeep_commands::Inner;
use ringkeep_storage::delta;
use ringkeep_wire::strong::Records;

/// The most bytes of the bases of one shard.
const BYTES_MAX: usize = 128 << 10;

/// Whether a record probably differs little from the one before it.
#[inline]
pub(crate) fn suits(key: &[u8], record: &Bytes) -> bool {
    delta::VALUE_BYTES.contains(&record.len()) && (Inner::Page.has(key) || Record::is_head(record))
}

pub(crate) fn is_delta(record: &Bytes) -> bool {
    record.first() == Some(&DELTA)
}

/// The replaced records that followers may still have, oldest first.
#[derive(Default, Debug)]
pub(crate) struct Bases {
    all: VecDeque<Base>,
    bytes: usize,
}

#[derive(Debug)]
struct Base {
    /// The version of the batch that has replaced it.
    replaced: Time,
    key_hash: u64,
    record: Bytes,
}

impl Bases {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Keeps a record that a batch replaces, if there is room.
    pub(crate) fn keep(&mut self, replaced: Time, key: &[u8], record: Bytes) {
        if suits(key, &record) && self.bytes + record.len() <= BYTES_MAX {
            self.bytes += record.len();
            self.all.push_back(Base {
                replaced,
                key_hash: xxh3_64(key),
                record,
            });
        }
    }

    /// Forgets the records that the batches up to this version have replaced.
    pub(crate) fn release(&mut self, version: Time) {
        let count = self.all.partition_point(|base| base.replaced <= version);
        for base in self.all.drain(..count) {
            self.bytes -= base.record.len();
        }
    }

    /// Replaces records by deltas, for a follower that has this version.
    pub(crate) fn encode(&self, since: Time, records: &mut Records) {
        for (key, record) in records {
            if let Some(record) = record
                && suits(key, record)
                && let Some(base) = self.find(since, key)
                && let Some(delta) = delta::encode(base, record)
            {
                *record = [&[DELTA], &*delta].concat().into();
            }
        }
    }

    fn find(&self, since: Time, key: &[u8]) -> Option<&Bytes> {
        let key_hash = xxh3_64(key);
        let base = self
            .all
            .iter()
            .find(|base| base.replaced > since && base.key_hash == key_hash)?;
        (Record::decode(&base.record).ok()?.version <= since).then_some(&base.record)
    }
}

/// Replaces deltas by their records. Returns the keys for which `read` does not have the base.
pub(crate) fn decode(
    records: &mut Records,
    read: impl Fn(&[u8]) -> Result<Option<Bytes>>,
) -> Result<Vec<Bytes>> {
    let mut diverged = Vec::new();
    let mut bytes = 0;
    for (key, record) in records {
        let Some([DELTA, delta @ ..]) = record.as_deref() else {
            continue;
        };
        // No leader has more bases.
        let base = if bytes < BYTES_MAX { read(key)? } else { None };
        bytes += base.as_ref().map_or(0, Bytes::len);
        match base.and_then(|base| delta::decode(&base, delta)) {
            Some(decoded) => *record = Some(decoded.into()),
            None => diverged.push(key.clone()),
        }
    }
    Ok(diverged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(version: u64) -> Bytes {
        let value = (0..=u8::MAX).chain(version.to_le_bytes()).collect();
        Record {
            version: Time(version),
            expiry: None,
            value,
        }
        .encode()
    }

    #[test]
    fn a_follower_gets_a_delta_only_from_its_own_record() {
        let key = Inner::Page.key(b"k", [1, 1]).unwrap();
        let whole = Records::from([(key.clone(), Some(page(4)))]);
        let mut bases = Bases::default();
        for version in 1..4 {
            bases.keep(Time(version + 1), &key, page(version));
        }
        bases.release(Time(2));
        let mut sent = whole.clone();
        bases.encode(Time(1), &mut sent);
        assert_eq!(sent, whole);
        bases.encode(Time(2), &mut sent);
        assert!(sent[0].1.as_ref().unwrap().len() < 20);
        for wrong in [None, Some(vec![0; 500].into())] {
            assert_eq!(decode(&mut sent, |_| Ok(wrong.clone())).unwrap(), [&key]);
        }
        assert!(decode(&mut sent, |_| Ok(Some(page(2)))).unwrap().is_empty());
        assert_eq!(sent, whole);
    }
}
