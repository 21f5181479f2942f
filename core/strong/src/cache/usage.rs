//! The size of a shard that evicts. It is an inner record, which each batch brings up to date, so a new leader counts
//! nothing. Only the values from before `max_bytes` was set are counted once, in key order.

use bytes::Bytes;

use crate::execute::WriteSet;
use crate::keys;
use crate::record::Record;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::inner::is_inner;
use ringkeep_commands::collections::{Pages, anchor_owner, anchor_value};
use ringkeep_commands::{Inner, pack, unpack};
use ringkeep_ring::shard::ShardId;
use ringkeep_storage::Engine;
use ringkeep_storage::key::after;

/// The most records that one batch counts.
const PAGE_KEYS: usize = 1_024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Usage {
    pub(super) bytes: u64,
    /// The number of records with these bytes.
    pub(super) values: u64,
    /// The first key that is not counted yet.
    pub(super) uncounted: Option<Bytes>,
}

/// The bytes with which a record counts. Locks, queues and rate limits have none, and are never evicted.
pub(super) fn size(key: &[u8], record: &Record) -> u64 {
    let is_lock = record
        .expiry
        .is_some_and(|expiry| expiry.countdown.is_some());
    if is_lock || !may_count(key) {
        0
    } else {
        (key.len() + record.value.len()) as u64
    }
}

fn may_count(key: &[u8]) -> bool {
    !is_inner(key) || Inner::Page.has(key)
}

fn pages_of(record: Option<&Record>) -> Option<Pages> {
    Pages::of(&record?.value)
}

fn usage_key() -> Result<Bytes> {
    Inner::Usage.key(b"", [])
}

impl Usage {
    pub(super) fn load(id: ShardId, generation: u64, engine: &dyn Engine) -> Result<Self> {
        let Some(Record { value, .. }) = keys::read(id, generation, &usage_key()?, engine)? else {
            return Ok(Self {
                bytes: 0,
                values: 0,
                uncounted: Some(Bytes::new()),
            });
        };
        let (numbers, key) = value
            .split_first_chunk::<16>()
            .ok_or_else(|| Error::corrupt("the size of a cache is damaged"))?;
        let [bytes, values] = unpack(numbers)?;
        Ok(Self {
            bytes,
            values,
            uncounted: (!key.is_empty()).then(|| value.slice_ref(key)),
        })
    }

    /// Counts a record with this size in place of another. An absent one has none.
    fn replace(&mut self, old: u64, new: u64) {
        self.bytes = (self.bytes + new).saturating_sub(old);
        self.values = (self.values + u64::from(new > 0)).saturating_sub((old > 0).into());
    }

    fn record(&self) -> Record {
        let value = [
            &pack([self.bytes, self.values]),
            self.uncounted.as_deref().unwrap_or_default(),
        ]
        .concat();
        Record {
            version: Time(0),
            expiry: None,
            value: value.into(),
        }
    }
}

/// Adds the new size of a shard to the changes of a transaction. Returns the bytes that these write.
pub(super) fn count(
    id: ShardId,
    generation: u64,
    changes: &mut WriteSet,
    now_ms: u64,
    engine: &dyn Engine,
) -> Result<u64> {
    let own_key = usage_key()?;
    let before = Usage::load(id, generation, engine)?;
    let mut usage = before.clone();
    // Count one more page of old records. All that count sort before the anchors.
    if let Some(from) = usage.uncounted.take() {
        let (records, more) = keys::scan(
            id,
            generation,
            &from,
            &Inner::Anchor.prefix(),
            PAGE_KEYS,
            engine,
        )?;
        for (key, record) in &records {
            usage.replace(0, size(key, record));
        }
        usage.uncounted = match records.last() {
            Some((key, _)) if more => Some(after(key)),
            _ => None,
        };
    }
    let mut written = 0;
    let mut replaced = Vec::new();
    for (key, record) in &changes.0 {
        if may_count(key) && usage.uncounted.as_ref().is_none_or(|first| key < first) {
            let old = keys::read(id, generation, key, engine)?;
            if let Some(pages) = pages_of(old.as_ref())
                && pages_of(record.as_ref()).as_ref() != Some(&pages)
            {
                replaced.push(pages);
            }
            let old = old.map_or(0, |record| size(key, &record));
            let new = record.as_ref().map_or(0, |record| size(key, record));
            usage.replace(old, new);
            written += new;
        }
    }
    // A plain write does not release the pages of the collection that it replaces. They would take the room of values.
    for pages in replaced {
        let anchor = pages.anchor(0)?;
        if let Err(at) = changes.find(&anchor)
            && let Some(stored) = keys::read(id, generation, &anchor, engine)?
        {
            let value = anchor_value(now_ms, &anchor_owner(&stored.value));
            changes.0.insert(
                at,
                (
                    anchor,
                    Some(Record {
                        version: Time(0),
                        expiry: None,
                        value,
                    }),
                ),
            );
        }
    }
    if usage != before
        && let Err(at) = changes.find(&own_key)
    {
        changes.0.insert(at, (own_key, Some(usage.record())));
    }
    Ok(written)
}
