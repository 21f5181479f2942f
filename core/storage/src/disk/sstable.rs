//! Table files: sorted, immutable, with an index and a Bloom filter. The crate `lsm-tree` writes and reads them.
//! A file that has left the table list is deleted when its last reader ends.

use std::io::ErrorKind as IoErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::home::Home;
use super::table_errors::{check_section_count, table_error};
use bytes::Bytes;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, Table};
use ringkeep_platform::machine::descriptor_limit;

use super::chunks;
use super::directory::sync_directory;
use super::list::Listed;
use super::runs::Item;
use super::table::Entry;
use crate::key::Bounds;
use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::RwLock;

/// Maximum number of open table files, and at most a quarter of the files that the process may open. macOS allows
/// only 256 by default.
const DESCRIPTORS: u64 = 256;
/// The size of a block, unless keys are long.
const BLOCK_BYTES: u64 = 4 << 10;
/// A block has at least the size of this many keys. The index has a key for each block.
const BLOCK_KEYS: u64 = 32;
/// A table ends early if its keys are too long for its blocks, once its index has this size.
const INDEX_BYTES: u64 = 64 << 10;
/// The whole filters and indexes of the tables at this depth would not fit into the cache.
pub(super) const PARTITIONED_DEPTH: u8 = 3;
/// A smaller cache has no room for the whole filters and indexes of tables.
const LARGE_CACHE_BYTES: u64 = 32 << 20;
/// Tables keep their filters and indexes outside the cache while they have at most this many times its size.
const PINNED_FACTOR: u64 = 8;
/// A value above this fraction of the block cache is read past it.
const CACHED_VALUE_DIVISOR: u64 = 8;
/// `lsm-tree` names a table by its tree and its number. Each engine has its own caches, so one tree is enough.
const TREE_ID: u64 = 0;

/// An open table file.
pub(super) struct Sstable {
    pub(super) table: Table,
    /// The same table without the block cache, if it has a value that is too large for that. Both share a descriptor.
    uncached: Option<Table>,
    /// Estimated bytes that a rewrite would free: deleted values, and tombstones.
    pub(super) garbage: AtomicU64,
    /// Whether the values that its tombstones delete count as garbage of the older tables.
    pub(super) is_counted: AtomicBool,
    /// The ranges that its salvage could not read.
    pub(super) lost: RwLock<Vec<Bounds>>,
    /// The size of all tables whose index stays in memory, if this is one.
    pinned: Option<Arc<AtomicU64>>,
    home: Home,
}

impl std::fmt::Debug for Sstable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Sstable").field(&self.id()).finish()
    }
}

impl Drop for Sstable {
    fn drop(&mut self) {
        if let Some(pinned) = &self.pinned {
            pinned.fetch_sub(self.bytes(), Ordering::Relaxed);
        }
        // A copy of this store has a table with the same name.
        if self.table.is_deleted.load(Ordering::Acquire) && self.home.is_replaced() {
            self.table.is_deleted.store(false, Ordering::Release);
        }
    }
}

/// A key with its hash for Bloom filters.
#[derive(Clone, Copy)]
pub(super) struct Hashed<'a> {
    key: &'a [u8],
    hash: u64,
}

impl<'a> Hashed<'a> {
    pub(super) fn new(key: &'a [u8]) -> Self {
        Self {
            key,
            hash: standard_bloom::Builder::get_hash(key),
        }
    }
}

impl Sstable {
    pub(super) fn id(&self) -> u64 {
        self.table.id()
    }

    pub(super) fn first(&self) -> &[u8] {
        self.table.metadata.key_range.min()
    }

    pub(super) fn last(&self) -> &[u8] {
        self.table.metadata.key_range.max()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.table.metadata.file_size
    }

    pub(super) fn garbage(&self) -> u64 {
        self.garbage.load(Ordering::Acquire)
    }

    pub(super) fn is_counted(&self) -> bool {
        self.is_counted.load(Ordering::Acquire)
    }

    /// Returns the value that begins with an entry. It is a copy: a slice would keep its whole block in memory.
    pub(super) fn value_of(&self, mut entry: InternalValue) -> Result<Bytes> {
        let mut value = buffer::with_capacity(entry.value.len() + chunks::bytes_after(&entry));
        value.extend_from_slice(&entry.value);
        if chunks::bytes_after(&entry) == 0 {
            return Ok(value.into());
        }
        let table = self.reader_of(value.capacity());
        let mut entries = table.range(entry.key.user_key.clone()..);
        let mut read = || entries.next().transpose().map_err(table_error);
        let _first = read()?;
        while chunks::bytes_after(&entry) > 0 {
            entry = chunks::expect_next(&entry, read()?)?;
            value.extend_from_slice(&entry.value);
        }
        Ok(value.into())
    }

    /// The table to read a value of this size from.
    fn reader_of(&self, value_bytes: usize) -> &Table {
        match &self.uncached {
            Some(uncached) if is_too_large(value_bytes as u64, &self.table.cache) => uncached,
            _ => &self.table,
        }
    }

    /// Returns the tombstone of a key, or the start of its value.
    pub(super) fn first_entry(&self, hashed: Hashed<'_>) -> Result<Option<InternalValue>> {
        let Hashed { key, hash } = hashed;
        let entry = self.table.get(key, u64::MAX, hash).map_err(table_error)?;
        let covers = |range: &Bounds| *range.from <= *key && *key < *range.to;
        if entry.is_some() && self.lost.read().iter().any(covers) {
            return Err(Error::corrupt(format!("table {} is damaged", self.id())));
        }
        Ok(entry)
    }

    /// Reads all entries, past the block cache.
    pub(super) fn scan(&self) -> Box<dyn Iterator<Item = Item> + Send> {
        match self.table.scan() {
            Ok(entries) => Box::new(entries),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    /// Deletes the file once nobody reads it.
    pub(super) fn delete(&self) {
        self.table.is_deleted.store(true, Ordering::Release);
    }

    /// Its entry in the table list.
    pub(super) fn listed(&self) -> Listed {
        let listed = Listed::new(self.id(), self.table.checksum().into_u128());
        Listed {
            garbage: self.garbage(),
            is_counted: self.is_counted(),
            ..listed
        }
    }
}

/// Whether a value is read past the block cache. It would replace the blocks there by blocks in the heap of the reading
/// thread, and glibc would keep the size of the cache for each such thread.
fn is_too_large(value_bytes: u64, cache: &Cache) -> bool {
    value_bytes > cache.capacity() / CACHED_VALUE_DIVISOR
}

/// Opens and creates the table files of one engine.
pub(super) struct TableFiles {
    pub(super) home: Home,
    folder: PathBuf,
    cache: Arc<Cache>,
    /// It has no room. `lsm-tree` has no other way to read a range past the cache.
    no_cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    pinned: Arc<AtomicU64>,
    /// The size of blocks that would have suited the last table.
    block_bytes: AtomicU64,
    /// The next number. None is used twice: the last reader of a removed table deletes the file of its number.
    pub(super) next: AtomicU64,
}

impl TableFiles {
    pub(super) fn new(home: Home, folder: PathBuf, cache_bytes: u64) -> Self {
        let limit = descriptor_limit().unwrap_or(u64::MAX);
        let descriptors = usize::try_from(DESCRIPTORS.min(limit / 4)).unwrap_or_default();
        Self {
            home,
            folder,
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            no_cache: Arc::new(Cache::with_capacity_bytes(0)),
            descriptors: Arc::new(DescriptorTable::new(descriptors)),
            pinned: Arc::default(),
            block_bytes: BLOCK_BYTES.into(),
            next: AtomicU64::new(0),
        }
    }

    pub(super) fn new_id(&self) -> u64 {
        self.next.fetch_add(1, Ordering::AcqRel)
    }

    /// Closes the file of a table. The next read opens it again.
    pub(super) fn release(&self, id: u64) {
        self.descriptors.remove_for_table(&(TREE_ID, id).into());
    }

    /// Deletes the file of a table that no list names and nobody reads. If that fails, the next start does it.
    pub(super) fn remove(&self, id: u64) {
        // An open file would keep its space.
        self.release(id);
        let _stays = self.home.remove_file(&self.path(id));
    }

    pub(super) fn path(&self, id: u64) -> PathBuf {
        self.folder.join(id.to_string())
    }

    /// Opens a table. `depth` is 0 in level 0, and grows with each level in use. Within `PINNED_FACTOR`, depth 0
    /// keeps its filters and indexes in memory, and depth 1 its indexes. All others are in the block cache.
    pub(super) fn open(&self, listed: &Listed, depth: u8) -> Result<Arc<Sstable>> {
        let path = self.path(listed.id);
        let failed = |error| match error {
            lsm_tree::Error::Io(error) if error.kind() == IoErrorKind::NotFound => {
                Error::corrupt(format!("table {} is missing", listed.id))
            }
            error => table_error(error),
        };
        let recover = |cache: &Arc<Cache>, pins_filter, pins_index| {
            let global_seqno = 0;
            Table::recover(
                path.clone(),
                Checksum::from_raw(listed.checksum),
                global_seqno,
                TREE_ID,
                Arc::clone(cache),
                Some(Arc::clone(&self.descriptors)),
                pins_filter,
                pins_index,
            )
            .map_err(failed)
        };
        let pins_index = depth <= 1
            && self.pinned.load(Ordering::Relaxed) < PINNED_FACTOR * self.cache.capacity();
        let pins_filter = pins_index && depth == 0;
        check_section_count(&path).map_err(failed)?;
        let table = recover(&self.cache, pins_filter, pins_index)?;
        if table.id() != listed.id {
            return Err(Error::corrupt(format!("table {} was replaced", listed.id)));
        }
        let uncached = is_too_large(chunks::largest_value_bytes(&table), &self.cache)
            .then(|| recover(&self.no_cache, false, false))
            .transpose()?;
        let is_counted = listed.is_counted || table.tombstone_count() == 0;
        if pins_index {
            self.pinned
                .fetch_add(table.metadata.file_size, Ordering::Relaxed);
        }
        let pinned = pins_index.then(|| Arc::clone(&self.pinned));
        Ok(Arc::new(Sstable {
            home: self.home.clone(),
            table,
            uncached,
            garbage: listed.garbage.into(),
            is_counted: is_counted.into(),
            lost: RwLock::default(),
            pinned,
        }))
    }

    /// Starts a sorted run of tables with about `table_bytes` each.
    pub(super) fn writer(&self, depth: u8, table_bytes: u64) -> RunWriter<'_> {
        RunWriter {
            files: self,
            depth,
            table_bytes,
            open: None,
            unfinished: None,
            tables: Vec::new(),
        }
    }
}

/// A table that is being written.
struct OpenTable {
    writer: Writer,
    bytes: u64,
    tombstone_bytes: u64,
    block_bytes: u64,
    /// The bytes of the open block, the number of full ones, and the size of their last keys.
    filled: u64,
    blocks: u64,
    index_bytes: u64,
}

impl OpenTable {
    fn count(&mut self, key_bytes: usize, value_bytes: usize) {
        let bytes = (key_bytes + value_bytes) as u64;
        self.bytes += bytes;
        self.filled += bytes;
        if self.filled >= self.block_bytes {
            self.filled = 0;
            self.blocks += 1;
            self.index_bytes += key_bytes as u64;
        }
    }

    fn suitable_block_bytes(&self) -> u64 {
        (BLOCK_KEYS * self.index_bytes / self.blocks.max(1)).max(BLOCK_BYTES)
    }

    fn needs_larger_blocks(&self) -> bool {
        self.index_bytes >= INDEX_BYTES && self.suitable_block_bytes() > 2 * self.block_bytes
    }
}

/// Writes a sorted run. If it is dropped before `finish`, its files are deleted.
pub(super) struct RunWriter<'a> {
    files: &'a TableFiles,
    depth: u8,
    table_bytes: u64,
    open: Option<OpenTable>,
    unfinished: Option<PathBuf>,
    tables: Vec<Arc<Sstable>>,
}

impl RunWriter<'_> {
    /// Adds a key after all earlier ones.
    pub(super) fn write(&mut self, (key, value): Entry) -> Result<()> {
        match value {
            Some(value) => chunks::split(key, value).try_for_each(|chunk| self.write_entry(chunk)),
            None => self.write_entry(InternalValue::new_tombstone(key, 0)),
        }
    }

    /// Adds a tombstone, a small value or a chunk. A table has all chunks of its values.
    pub(super) fn write_entry(&mut self, entry: InternalValue) -> Result<()> {
        let table = match &mut self.open {
            Some(table) => table,
            none => {
                self.files.home.check()?;
                let id = self.files.new_id();
                let path = self.unfinished.insert(self.files.path(id)).clone();
                let mut writer = Writer::new(path.clone(), id, self.depth).map_err(write_error)?;
                ringkeep_platform::files::inherit_owner(&path);
                let block_bytes = self.files.block_bytes.load(Ordering::Relaxed);
                let size = u32::try_from(block_bytes).unwrap_or(u32::MAX);
                writer = writer.use_data_block_size(size);
                if self.depth >= PARTITIONED_DEPTH
                    || block_bytes > BLOCK_BYTES
                    || self.files.cache.capacity() < LARGE_CACHE_BYTES
                {
                    // A read then loads one block of the filter, and one of the index.
                    writer = writer
                        .use_partitioned_index()
                        .use_partitioned_filter()
                        .use_meta_partition_size(size);
                }
                none.insert(OpenTable {
                    writer,
                    bytes: 0,
                    tombstone_bytes: 0,
                    block_bytes,
                    filled: 0,
                    blocks: 0,
                    index_bytes: 0,
                })
            }
        };
        table.count(entry.key.user_key.len(), entry.value.len());
        if entry.is_tombstone() {
            table.tombstone_bytes += entry.key.user_key.len() as u64;
        }
        let ends_key = chunks::bytes_after(&entry) == 0;
        table.writer.write(entry).map_err(write_error)?;
        let is_full = table.bytes >= self.table_bytes || table.needs_larger_blocks();
        if ends_key && is_full {
            self.end_table()
        } else {
            Ok(())
        }
    }

    /// Lets the next key begin a new table.
    pub(super) fn end_table(&mut self) -> Result<()> {
        let Some(table) = self.open.take() else {
            return Ok(());
        };
        if table.blocks > 0 {
            self.files
                .block_bytes
                .store(table.suitable_block_bytes(), Ordering::Relaxed);
        }
        if let Some((id, checksum)) = table.writer.finish().map_err(write_error)? {
            let listed = Listed {
                garbage: table.tombstone_bytes,
                ..Listed::new(id, checksum.into_u128())
            };
            self.tables.push(self.files.open(&listed, self.depth)?);
        }
        self.unfinished = None;
        Ok(())
    }

    /// Returns the tables, which are durable.
    pub(super) fn finish(mut self) -> Result<Vec<Arc<Sstable>>> {
        self.end_table()?;
        // On Unix, `lsm-tree` has done this.
        if cfg!(windows) {
            sync_directory(&self.files.folder)?;
        }
        Ok(std::mem::take(&mut self.tables))
    }
}

impl Drop for RunWriter<'_> {
    fn drop(&mut self) {
        for table in &self.tables {
            table.delete();
        }
        if let Some(path) = &self.unfinished {
            // If the removal fails, the next start deletes the file.
            let _stays = self.files.home.remove_file(path);
        }
    }
}

/// Converts an `lsm-tree` error of a write.
pub(super) fn write_error(error: lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(error) => Error::io("tables", error),
        error => table_error(error),
    }
}

/// Adds the table folder or file to an error message.
pub(super) fn in_folder(error: Error, folder: &Path) -> Error {
    let message = format!("{} (in {})", error.message(), folder.display());
    Error::new(error.kind(), message).with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(first: u8, bytes: usize) -> Bytes {
        (first..251).cycle().take(bytes).collect()
    }

    fn table_with(files: &TableFiles, values: &[(&'static str, &Bytes)]) -> Arc<Sstable> {
        let mut writer = files.writer(0, u64::MAX);
        for &(key, value) in values {
            writer.write((key.into(), Some(value.clone()))).unwrap();
        }
        writer.finish().unwrap().remove(0)
    }

    fn get(table: &Sstable, key: &str) -> Bytes {
        let entry = table.first_entry(Hashed::new(key.as_bytes())).unwrap();
        table.value_of(entry.unwrap()).unwrap()
    }

    #[test]
    fn a_large_value_does_not_fill_the_block_cache() {
        let folder = tempfile::tempdir().unwrap();
        let files = TableFiles::new(
            Home::of(folder.path()).unwrap(),
            folder.path().to_owned(),
            8 << 20,
        );
        let large = value(0, 4 << 20);
        let medium = value(1, 512 << 10);
        let table = table_with(&files, &[("large", &large), ("medium", &medium)]);

        assert!(get(&table, "large") == large);
        assert!(files.cache.size() < 256 << 10);
        assert!(get(&table, "medium") == medium);
        assert!(files.cache.size() >= 512 << 10);
    }

    #[cfg(unix)]
    #[test]
    fn a_large_value_comes_from_the_open_file_even_if_another_has_taken_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let files = TableFiles::new(
            Home::of(folder.path()).unwrap(),
            folder.path().to_owned(),
            8 << 20,
        );
        let large = value(0, 4 << 20);
        let table = table_with(&files, &[("large", &large)]);
        let other = table_with(&files, &[("large", &value(1, 4 << 20))]);
        assert!(get(&table, "large") == large);

        std::fs::rename(files.path(other.id()), files.path(table.id())).unwrap();
        assert!(get(&table, "large") == large);
    }
}
