//! Reads the records of a shard for the archive, page by page. Each record is complete, as another owner would get it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::checkpoints::Checkpoints;
use crate::replica::Fallbacks;
use crate::replica::copies::{Copies, CopyId, CopyState};
use crate::replica::store::Replica;
use ringkeep_base::error::{Error, ErrorKind, Result};

use ringkeep_causality::encoding;
use ringkeep_ring::Topology;
use ringkeep_ring::shard::ShardId;
use ringkeep_storage::Engine;
use ringkeep_storage::key::{self, DATA_PREFIX_BYTES, bucket_bounds, data_key};
use ringkeep_wire::control::{CHANGES_PAGE_ITEMS_MAX, ChangedRecord, ChangesPage};

/// The most bytes of a page, unless it has a single record: half of the smallest frame.
pub(super) const PAGE_BYTES: usize = 512 << 10;
/// The most bytes that a message needs for the lengths and flags of one record.
const ITEM_HEADER_BYTES: usize = 16;

/// A page while it is filled.
#[derive(Default)]
struct PageBuilder {
    page: ChangesPage,
    bytes: usize,
}

impl PageBuilder {
    /// Returns false if the page has no room for the record. It is complete then.
    fn add(&mut self, key: Bytes, record: Option<Bytes>) -> bool {
        self.bytes += ITEM_HEADER_BYTES + key.len() + record.as_ref().map_or(0, Bytes::len);
        let items = &mut self.page.items;
        let is_too_large = self.bytes > PAGE_BYTES && !items.is_empty();
        if is_too_large || items.len() == CHANGES_PAGE_ITEMS_MAX {
            self.page.more = true;
            return false;
        }
        let was_removed = record.is_none();
        items.push(ChangedRecord {
            key,
            record,
            was_removed,
        });
        true
    }
}

impl Replica {
    pub(super) fn changes_page(
        &self,
        shard: ShardId,
        since: Option<u128>,
        after: Option<&Bytes>,
    ) -> Result<ChangesPage> {
        let bucket = shard.bucket;
        if after.is_none() {
            self.checked(shard, |checkpoints| {
                checkpoints.begin_listing(bucket);
                Some(())
            })?;
        }
        let page = match since {
            Some(root) => self.changed_records(shard, root, after)?,
            None => self.all_records(&[shard.partition.into()], shard, after)?,
        };
        self.checked(shard, |checkpoints| {
            checkpoints.is_intact(bucket).then_some(())
        })?;
        self.retired.check(bucket).map_err(|_| interrupted(shard))?;
        Ok(page)
    }

    pub(super) fn fallback_page(
        &self,
        topology: &Topology,
        shard: ShardId,
        after: Option<&Bytes>,
    ) -> Result<ChangesPage> {
        let mut copies = vec![CopyId::fallback(shard.partition)];
        if let Some(bucket) = topology.buckets.get(&shard.bucket)
            && !self.owns(topology, shard.partition, bucket)
        {
            copies.push(shard.partition.into());
        }
        self.all_records(&copies, shard, after)
    }

    /// Calls `look` with the checkpoints of a shard's copy. The listing fails if it returns `None`.
    fn checked<T>(
        &self,
        shard: ShardId,
        look: impl FnOnce(&mut Checkpoints) -> Option<T>,
    ) -> Result<T> {
        self.trees
            .with_checkpoints(shard.partition, |checkpoints, _| look(checkpoints))
            .flatten()
            .ok_or_else(|| interrupted(shard))
    }

    fn changed_records(
        &self,
        shard: ShardId,
        since: u128,
        after: Option<&Bytes>,
    ) -> Result<ChangesPage> {
        let keys = self.checked(shard, |checkpoints| {
            let changed = checkpoints.since(shard.bucket, since)?;
            // One more, to see whether the page is the last.
            Some(changed.first(after, CHANGES_PAGE_ITEMS_MAX + 1))
        })?;
        let mut builder = PageBuilder::default();
        for key in keys {
            let record = self.read(shard.partition, shard.bucket, &key)?;
            if !builder.add(key, record) {
                break;
            }
        }
        let mut page = builder.page;
        // After the reads, because a key may have been collected and written again just before its read.
        self.checked(shard, |checkpoints| {
            let changed = checkpoints.since(shard.bucket, since)?;
            for item in &mut page.items {
                item.was_removed |= changed.was_removed(&item.key);
            }
            Some(())
        })?;
        Ok(page)
    }

    /// A page of a bucket's records in some copies.
    fn all_records(
        &self,
        copies: &[CopyId],
        shard: ShardId,
        after: Option<&Bytes>,
    ) -> Result<ChangesPage> {
        let states = copies.iter().filter_map(|copy| self.state(*copy));
        let page = merged_page(self.engine.as_ref(), states, shard, after)?;
        // The page must not show records that a crash would lose.
        self.unsynced.write_log_of_all()?;
        Ok(page)
    }
}

/// The copies in a directory that no member uses.
#[derive(Debug)]
pub struct StoredCopies<'a> {
    engine: &'a dyn Engine,
    own: Copies,
    fallbacks: Fallbacks,
}

impl<'a> StoredCopies<'a> {
    /// Finds the copies in an engine.
    ///
    /// # Errors
    /// `Corruption`, and errors of the engine.
    pub fn load(engine: &'a dyn Engine, partitions: u32) -> Result<Self> {
        Ok(Self {
            engine,
            own: Copies::load(engine, partitions)?,
            fallbacks: Fallbacks::load(engine, partitions, u64::MAX)?,
        })
    }

    /// The records of a shard after a key, including those that were held for other owners.
    ///
    /// # Errors
    /// The same as for `load`.
    pub fn page(&self, shard: ShardId, after: Option<&Bytes>) -> Result<ChangesPage> {
        let states = [
            self.own.get(shard.partition),
            self.fallbacks.get(shard.partition),
        ];
        merged_page(self.engine, states.into_iter().flatten(), shard, after)
    }
}

/// A page of a shard's records in some copies. Records of the same key are merged.
fn merged_page(
    engine: &dyn Engine,
    copies: impl Iterator<Item = CopyState>,
    ShardId { partition, bucket }: ShardId,
    after: Option<&Bytes>,
) -> Result<ChangesPage> {
    let mut records: BTreeMap<Bytes, Bytes> = BTreeMap::new();
    // The last key that was read of each copy that has more.
    let mut ends = Vec::new();
    for state in copies {
        let bounds = bucket_bounds(partition, state.generation, bucket);
        let from = match after {
            Some(last) => key::after(&data_key(partition, state.generation, bucket, last)),
            None => bounds.from,
        };
        let scanned = engine.scan(&from, &bounds.to, CHANGES_PAGE_ITEMS_MAX, PAGE_BYTES)?;
        if scanned.more
            && let Some((last, _)) = scanned.items.last()
        {
            ends.push(last.slice(DATA_PREFIX_BYTES..));
        }
        for (key, record) in scanned.items {
            let key = key.slice(DATA_PREFIX_BYTES..);
            if let Some(merged) = encoding::merge(records.get(&key), &record)?.changed {
                records.insert(key, merged);
            }
        }
    }
    let end = ends.into_iter().min();
    let mut builder = PageBuilder::default();
    builder.page.more = end.is_some();
    for (key, record) in records {
        let is_past_end = end.as_ref().is_some_and(|end| key > *end);
        if is_past_end || !builder.add(key, Some(record)) {
            break;
        }
    }
    Ok(builder.page)
}

fn interrupted(shard: ShardId) -> Error {
    let ShardId { partition, bucket } = shard;
    let text = format!(
        "the changes of bucket number {bucket} in partition {partition} are no longer known: poll again"
    );
    Error::new(ErrorKind::QuorumUnavailable, text)
}
