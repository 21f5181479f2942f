//! Lists records in key order: one copy for an exchange, or all copies merged for a scan of a bucket.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::copies::{CopyId, CopyRole, CopyState};
use super::merkle::Region;
use super::store::Replica;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId};
use ringkeep_causality::{RecordHash, encoding};
use ringkeep_storage::key::{
    Bounds, DataKey, after, bucket_bounds, copy_bounds, data_key, prefix_bounds, split_data_key,
};
use ringkeep_storage::{NextKeys, refill};
use ringkeep_wire::listing::share;

/// Keys checked per region page, before other tasks get a turn.
const REGION_ITEMS: usize = 128;
/// Most bytes read per region page.
const REGION_BYTES: usize = 128 << 10;

/// Keys that are read before other tasks get a turn, in about a millisecond.
const PIECE_ITEMS: usize = 1_024;
/// Most bytes read from one copy at a time.
const SCAN_BYTES_MAX: usize = 1 << 20;
/// The most attempts to list one page of a scan.
const LISTINGS_MAX: usize = 8;

/// Which copies to list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopySet {
    /// A single copy.
    One(CopyId),
    /// Every copy that the node holds as an owner.
    Owned,
    /// All copies, including fallback copies.
    All,
}

/// Selects copies and a range of keys.
#[derive(Clone, Debug)]
pub struct PageQuery {
    /// The copies.
    pub copies: CopySet,
    /// The bucket. `None` lists all buckets in order, and needs a single copy.
    pub bucket: Option<BucketId>,
    /// The bucket and key to start after.
    pub after: Option<(BucketId, Bytes)>,
    /// Whether to include the start key.
    pub inclusive: bool,
    /// Only keys with this prefix; needs a bucket.
    pub prefix: Bytes,
    /// Only keys before this one; empty means no limit. Needs a bucket.
    pub end: Bytes,
    /// Most items.
    pub items_max: usize,
    /// The page ends once it has this many bytes, but has at least one item.
    pub bytes_max: usize,
}

impl PageQuery {
    /// A page of one copy after a position, over all its buckets.
    #[must_use]
    pub fn of(
        copy: impl Into<CopyId>,
        after: Option<(BucketId, Bytes)>,
        items_max: usize,
        bytes_max: usize,
    ) -> Self {
        Self {
            copies: CopySet::One(copy.into()),
            bucket: None,
            after,
            inclusive: false,
            prefix: Bytes::new(),
            end: Bytes::new(),
            items_max,
            bytes_max,
        }
    }
}

/// One record of a page.
#[derive(Clone, Debug)]
pub struct ReplicaItem {
    /// The partition.
    pub partition: PartitionId,
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The record, encoded. Empty if a client's page leaves it out, so that the coordinator reads it by itself.
    pub record: Bytes,
}

/// A page in order of bucket and key.
#[derive(Clone, Debug, Default)]
pub struct ReplicaPage {
    /// The records.
    pub items: Vec<ReplicaItem>,
    /// Whether more records may follow.
    pub more: bool,
}

impl Replica {
    /// The buckets with records in a copy, in order.
    ///
    /// # Errors
    /// Errors of the engine.
    pub fn buckets_in(&self, copy: CopyId) -> Result<Vec<BucketId>> {
        let mut buckets = Vec::new();
        let mut next = Some(BucketId(0));
        while let Some(from) = next {
            let query = PageQuery::of(copy, Some((from, Bytes::new())), 1, usize::MAX);
            let page = self.page(&PageQuery {
                inclusive: true,
                ..query
            })?;
            let Some(item) = page.items.first() else {
                break;
            };
            buckets.push(item.bucket);
            next = item.bucket.0.checked_add(1).map(BucketId);
        }
        Ok(buckets)
    }

    /// Lists a page.
    ///
    /// # Errors
    /// Errors of the engine, and `QuorumUnavailable` if a copy was replaced or marked as recovering
    /// meanwhile.
    pub fn page(&self, query: &PageQuery) -> Result<ReplicaPage> {
        let mut listing = PageListing::new(self, query);
        listing.read(self, usize::MAX)?;
        listing.finish(self)
    }

    /// Lists a page like `page`, and lets other tasks run in between. Reads a slow disk on another thread.
    ///
    /// # Errors
    /// The same as for `page`.
    pub async fn page_in_pieces(self: &Arc<Self>, query: &PageQuery) -> Result<ReplicaPage> {
        self.read_in_pieces(PageListing::new(self, query)).await
    }

    /// Like `page_in_pieces`, but begins again if a copy gets a new number, as it does when a bucket leaves it.
    /// `is_whole` must be false while the copies may lack writes.
    ///
    /// # Errors
    /// The same as for `page`.
    pub async fn page_of_scan(
        self: &Arc<Self>,
        query: &PageQuery,
        is_whole: impl Fn() -> bool,
    ) -> Result<ReplicaPage> {
        for _ in 0..LISTINGS_MAX {
            let mut listing = PageListing::new(self, query);
            listing.record_bytes_max = query.bytes_max;
            // The listing notices damage from now on, so check for earlier damage here.
            if !is_whole() {
                break;
            }
            match self.read_in_pieces(listing).await {
                Err(error) if error.kind() == ErrorKind::QuorumUnavailable => {}
                page => return page,
            }
        }
        Err(replaced())
    }

    async fn read_in_pieces(self: &Arc<Self>, mut listing: PageListing) -> Result<ReplicaPage> {
        loop {
            let read = move |replica: &Self| {
                let ended = listing.read(replica, PIECE_ITEMS)?;
                Ok((listing, ended))
            };
            let ended;
            (listing, ended) = self.read_off_thread(read).await?;
            if ended {
                return listing.finish(self);
            }
            tokio::task::yield_now().await;
        }
    }
}

fn replaced() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "a copy was damaged or replaced while it was listed",
    )
}

/// A page while it is read. Each copy has its keys in order, and the page merges them.
struct PageListing {
    /// A larger record is left out, and ends the page. Otherwise the coordinator of a scan would hold one of each member.
    record_bytes_max: usize,
    copies: Vec<(CopyId, CopyState)>,
    sources: Vec<Source>,
    /// How many sources are in `keys`.
    opened: usize,
    /// The next key of each source.
    keys: NextKeys,
    items_max: usize,
    bytes_max: usize,
    bytes: usize,
    page: ReplicaPage,
}

impl PageListing {
    fn new(replica: &Replica, query: &PageQuery) -> Self {
        let owned = || {
            replica
                .copies
                .all()
                .into_iter()
                .map(|(partition, copy)| (CopyId::from(partition), copy))
        };
        let held = || {
            replica
                .fallbacks
                .all()
                .into_iter()
                .map(|(p, copy)| (CopyId::fallback(p), copy))
        };
        let copies: Vec<(CopyId, CopyState)> = match query.copies {
            CopySet::One(id) => replica
                .state(id)
                .map(|copy| (id, copy))
                .into_iter()
                .collect(),
            CopySet::Owned => owned().collect(),
            CopySet::All => owned().chain(held()).collect(),
        };
        // Each copy is read in chunks of about its share of the page: one item more, to see whether the page is the
        // last, and a quarter more bytes.
        let items_max = share(
            u32::try_from(query.items_max).unwrap_or(u32::MAX),
            copies.len(),
        );
        let items_max = (items_max as usize).saturating_add(1).min(PIECE_ITEMS);
        let bytes_max = query.bytes_max.saturating_add(query.bytes_max / 4) / copies.len().max(1);
        let chunk = ChunkLimits {
            items_max,
            bytes_max: bytes_max.min(SCAN_BYTES_MAX),
        };
        let source =
            |(id, copy): &(CopyId, CopyState)| Source::new(query, *id, copy.generation, chunk);
        Self {
            sources: copies.iter().filter_map(source).collect(),
            copies,
            opened: 0,
            record_bytes_max: usize::MAX,
            keys: NextKeys::default(),
            items_max: query.items_max,
            bytes_max: query.bytes_max,
            bytes: 0,
            page: ReplicaPage::default(),
        }
    }

    /// Reads about this many keys. Returns whether the page is complete.
    fn read(&mut self, replica: &Replica, keys_max: usize) -> Result<bool> {
        let mut keys = 0;
        while let Some(source) = self.sources.get_mut(self.opened) {
            if keys >= keys_max {
                return Ok(false);
            }
            if let Some(key) = source.next_key(replica)? {
                self.keys.push(key, self.opened);
            }
            keys += source.chunk.items_max;
            self.opened += 1;
        }
        while let Some((_, index)) = self.keys.first() {
            let source = &mut self.sources[index];
            let is_full = self.bytes >= self.bytes_max && !self.page.items.is_empty();
            if self.page.items.len() >= self.items_max || is_full {
                self.page.more = true;
                return Ok(true);
            }
            if keys >= keys_max {
                return Ok(false);
            }
            let item = source.items.pop_front();
            source.taken += 1;
            if source.items.is_empty() {
                let merged = self.page.items.len();
                source.chunk.items_max =
                    refill(source.taken, merged, self.items_max - merged).min(PIECE_ITEMS);
            }
            let following = source.next_key(replica)?;
            let (Some(key), Some((parts, record))) = (self.keys.replace_first(following), item)
            else {
                continue;
            };
            let DataKey {
                partition,
                generation,
                bucket,
                ..
            } = parts;
            // `next_key` has taken a small record from the budget. A large one is read only now.

            let record = match record {
                None => replica
                    .engine
                    .get(&data_key(partition, generation, bucket, &key))?,
                record => record,
            };
            // `None` if the record was deleted meanwhile.
            if let Some(mut record) = record {
                let is_left_out = record.len() > self.record_bytes_max;
                if is_left_out {
                    record = Bytes::new();
                }
                self.bytes += key.len() + record.len();
                self.page.items.push(ReplicaItem {
                    partition,
                    bucket,
                    key,
                    record,
                });
                if is_left_out {
                    self.page.more = true;
                    return Ok(true);
                }
            }
            keys += 1;
        }
        Ok(true)
    }

    fn finish(self, replica: &Replica) -> Result<ReplicaPage> {
        let renewed = |(id, copy): &(CopyId, CopyState)| {
            id.role == CopyRole::Owner
                && replica
                    .state(*id)
                    .is_some_and(|now| now.actor != copy.actor)
        };
        if self.copies.iter().any(renewed) {
            return Err(replaced());
        }
        // The page must not show records that a crash would lose.
        if replica.engine.write_buffered().is_err() {
            for item in &self.page.items {
                replica.unsynced.write_log_of(item.bucket, &item.key)?;
            }
        }
        Ok(self.page)
    }
}

/// The keys of a bucket that lie in some regions.
#[derive(Clone, Debug, Default)]
pub struct RegionPage {
    /// The keys, in order, with the hashes of their records.
    pub keys: Vec<(Bytes, RecordHash)>,
    /// The last key that was checked; `None` at the end of the bucket.
    pub until: Option<Bytes>,
    /// Bytes read.
    pub bytes: usize,
}

impl Replica {
    /// Checks some of a bucket's keys, after the given one, for those in these regions. All regions must have
    /// the same depth.
    ///
    /// # Errors
    /// Errors of the engine, and damaged records.
    pub fn region_page(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        regions: &BTreeSet<Region>,
        after: &Bytes,
    ) -> Result<RegionPage> {
        let after = if after.is_empty() {
            None
        } else {
            Some((bucket, after.clone()))
        };
        let query = PageQuery::of(partition, after, REGION_ITEMS, REGION_BYTES);
        let page = self.page(&PageQuery {
            bucket: Some(bucket),
            ..query
        })?;
        let bits = regions.first().map_or(0, |region| region.bits);
        let until = if page.more {
            page.items.last().map(|item| item.key.clone())
        } else {
            None
        };
        let mut found = RegionPage {
            until,
            ..RegionPage::default()
        };
        for item in page.items {
            found.bytes += item.key.len() + item.record.len();
            if regions.contains(&Region::of(bits, bucket, &item.key)) {
                found
                    .keys
                    .push((item.key, encoding::hash_of(&item.record)?));
            }
        }
        Ok(found)
    }
}

/// The most items and bytes to read at once.
#[derive(Clone, Copy)]
struct ChunkLimits {
    items_max: usize,
    bytes_max: usize,
}

/// One copy's part of a page, read from the engine in chunks.
struct Source {
    from: Bytes,
    to: Bytes,
    chunk: ChunkLimits,
    /// Items that have been read but not returned yet. The first one's key is taken. Large records are read
    /// again when returned.
    items: VecDeque<(DataKey, Option<Bytes>)>,
    /// How many items the page has taken.
    taken: usize,
    exhausted: bool,
}

impl Source {
    fn new(
        query: &PageQuery,
        copy: CopyId,
        generation: CopyNumber,
        chunk: ChunkLimits,
    ) -> Option<Self> {
        let partition = copy.partition;
        let Bounds { mut from, mut to } = match query.bucket {
            None => copy_bounds(partition, generation),
            Some(bucket) if query.prefix.is_empty() => bucket_bounds(partition, generation, bucket),
            Some(bucket) => prefix_bounds(&data_key(partition, generation, bucket, &query.prefix)),
        };
        if let Some((bucket, key)) = &query.after {
            let key = data_key(partition, generation, *bucket, key);
            from = from.max(if query.inclusive { key } else { after(&key) });
        }
        if let Some(bucket) = query.bucket
            && !query.end.is_empty()
        {
            to = to.min(data_key(partition, generation, bucket, &query.end));
        }
        (from < to).then(|| Self {
            from,
            to,
            chunk,
            items: VecDeque::new(),
            taken: 0,
            exhausted: false,
        })
    }

    /// Takes the key of the first item. Reads more items if necessary.
    fn next_key(&mut self, replica: &Replica) -> Result<Option<Bytes>> {
        if self.items.is_empty() && !self.exhausted {
            let ChunkLimits {
                items_max,
                bytes_max,
            } = self.chunk;
            let page = replica
                .engine
                .scan_small(&self.from, &self.to, items_max, bytes_max)?;
            if let Some((last, _)) = page.items.last() {
                self.from = after(last);
            }
            self.exhausted = !page.more || page.items.is_empty();
            for (key, record) in page.items {
                self.items.push_back((split_data_key(&key)?, record));
            }
        }
        Ok(self
            .items
            .front_mut()
            .map(|(parts, _)| std::mem::take(&mut parts.key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::{Basis, Limits, Mint};
    use ringkeep_base::env::{Env, SystemClock};
    use ringkeep_base::hlc::Hlc;
    use ringkeep_base::ids::{NodeNumber, Time};
    use ringkeep_base::settings::{Durability, Settings};
    use ringkeep_causality::Payload;
    use ringkeep_storage::{MemoryDisk, MemoryEngine};

    /// A replica with 16 copies, which get the keys in turn.
    fn filled(disk: &MemoryDisk, keys: u16, value_bytes: usize) -> Arc<Replica> {
        let engine = Arc::new(MemoryEngine::open(disk, Durability::Sync).unwrap());
        let env = Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        );
        let hlc = Arc::new(Hlc::above(Time(0)));
        hlc.extend(Time(u64::MAX >> 2));
        let limits = Limits::of(&Settings::default());
        let replica = Replica::open(engine, env, hlc, NodeNumber(1), 16, limits).unwrap();
        for number in 0..keys {
            let mint = Mint {
                copy: PartitionId(number % 16).into(),
                bucket: BucketId(0),
                key: Bytes::copy_from_slice(&number.to_be_bytes()),
                payload: Payload::Value(vec![7; value_bytes].into()),
                expires: None,
                basis: Basis::Stored,
                floor: Time(0),
                is_restoring: false,
            };
            replica.mint(&mint).unwrap();
        }
        Arc::new(replica)
    }

    #[tokio::test]
    async fn a_scan_lists_a_copy_again_that_gets_a_new_number_meanwhile() {
        let replica = filled(&MemoryDisk::new(), 2_000, 1);
        let query = PageQuery {
            copies: CopySet::Owned,
            bucket: Some(BucketId(0)),
            ..PageQuery::of(PartitionId(0), None, 2_000, 1 << 20)
        };
        let renumber = async || replica.renumber(PartitionId(3)).unwrap();
        let (once, ()) = tokio::join!(biased; replica.page_in_pieces(&query), renumber());
        assert!(once.is_err(), "the new number must overtake the listing");
        let (page, ()) = tokio::join!(biased; replica.page_of_scan(&query, || true), renumber());
        assert_eq!(page.unwrap().items.len(), 2_000);
        assert!(replica.page_of_scan(&query, || false).await.is_err());
    }

    #[tokio::test]
    async fn a_page_reads_few_values_that_it_does_not_return() {
        let disk = MemoryDisk::new();
        let replica = filled(&disk, 256, 128 << 10);
        let query = PageQuery::of(PartitionId(0), None, 20, 1 << 20);
        let query = PageQuery {
            copies: CopySet::Owned,
            bucket: Some(BucketId(0)),
            ..query
        };
        let before = disk.bytes_read();
        let page = replica.page(&query).unwrap();
        let read = disk.bytes_read() - before;
        assert!(read < 5 << 20, "{read} bytes were read for a page of 1 MiB");
        let keys: Vec<u8> = page.items.iter().map(|item| item.key[1]).collect();
        assert_eq!(keys, [0, 1, 2, 3, 4, 5, 6, 7]);
        assert!(page.more && page.items.iter().all(|item| item.record.len() > 128 << 10));
    }
}
