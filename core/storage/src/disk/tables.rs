//! The on-disk tables, managed by the crate `lsm-tree`. Our memtables are flushed to it directly. Each flush
//! stores the LSN of its last batch, so the highest LSN in the tables is where log replay starts. Readers use
//! an immutable view and never wait for a flush.

use std::cell::Cell;
use std::fs;
use std::io::ErrorKind as IoErrorKind;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, DescriptorTable, InternalValue, SeqNo, Tree, UserKey, ValueType,
};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use rustix::process::{Resource, getrlimit};

use super::directory::sync_directory;
use super::dropped::Dropped;
use super::filter::Filters;
use super::list::{self, List};
use super::manifest;
use super::pace::Pace;
use super::runs::{Item, Runs};
use super::salvage::{self, SalvagedTable};
use super::seeks::Seeks;
use crate::engine::{Lost, Lsn};
use crate::key::{Bounds, ENGINE};
use crate::unreadable::is_unreadable;
use ringkeep_base::error::{Error, ErrorKind, Result};

/// All sequence numbers below this may be garbage-collected: we keep only the newest version of a key.
const GARBAGE_BELOW: SeqNo = u64::MAX >> 1;
/// Reads see every sequence number.
const NOW: SeqNo = u64::MAX;
/// Maximum number of open table files, and at most a quarter of the files that the process may open. macOS allows
/// only 256 by default.
const DESCRIPTORS: u64 = 256;
/// Target size of a table file. One compaction step cannot be interrupted, and should end within a second.
pub(super) const TABLE_BYTES: u64 = 32 << 20;
/// Engine key that a flush writes if it has no values, only tombstones. It preserves the LSN of the flush. It
/// sorts after every other key.
const CHECKPOINT: [u8; 2] = [ENGINE, b'z'];

type Find = Box<dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync>;
type Scan = Box<dyn Fn(&[u8], &[u8], &[u64]) -> Result<Runs> + Send + Sync>;

/// An immutable snapshot of the tables.
pub(super) struct View {
    // `lsm-tree` does not export the type of a version, so closures hold it.
    find: Find,
    scan: Scan,
    /// Number of the table list.
    pub(super) number: u64,
    pub(super) tables: usize,
    pub(super) runs: usize,
    pub(super) bytes: u64,
    pub(super) seeks: Seeks,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("tables", &self.tables).finish_non_exhaustive()
    }
}

impl View {
    /// Returns the value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let item = (self.find)(key).map_err(table_error)?;
        let value: Option<Bytes> = item.filter(|item| !item.is_tombstone()).map(|item| item.value.into());
        // A slice keeps its whole block in memory, and a small value may share a block with one of 8 MiB.
        Ok(value.map(|value| if value.len() < 16 << 10 { Bytes::copy_from_slice(&value) } else { value }))
    }

    /// Merged entries with `from <= key < to`, in key order. Tombstones are included as `None`.
    pub(super) fn range(&self, from: &[u8], to: &[u8]) -> Result<Runs> {
        (self.scan)(from, to, &[])
    }

    /// Like `range`, but ignores the given tables.
    pub(super) fn range_without(&self, from: &[u8], to: &[u8], tables: &[u64]) -> Result<Runs> {
        (self.scan)(from, to, tables)
    }
}

/// The on-disk tables of one engine.
pub(super) struct Tables {
    folder: PathBuf,
    /// Reopened after damaged tables were replaced, because `lsm-tree` cannot replace them in place.
    tree: RwLock<Tree>,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    pub(super) filters: Arc<Filters>,
    view: RwLock<Arc<View>>,
    /// Held while the view is renewed, so that views never go backwards. Contains the number of the table
    /// list that has a second copy.
    renewing: Mutex<Option<u64>>,
    /// Shared while table files are written; exclusive to clean up after a failed write or to replace tables.
    writing: RwLock<()>,
}

impl std::fmt::Debug for Tables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tables").field("folder", &self.folder).finish_non_exhaustive()
    }
}

impl Tables {
    /// Opens the tables in a folder. Tables that cannot be opened are salvaged, and their losses are
    /// returned. `doubt` is called before any repair.
    pub(super) fn open(
        folder: PathBuf,
        cache_bytes: u64,
        dropped: &Arc<Dropped>,
        doubt: &dyn Fn() -> Result<()>,
    ) -> Result<(Self, Vec<Lost>)> {
        manifest::check(&folder)?;
        let cache = Arc::new(Cache::with_capacity_bytes(cache_bytes));
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let descriptors = usize::try_from(DESCRIPTORS.min(limit / 4)).unwrap_or_default();
        let descriptors = Arc::new(DescriptorTable::new(descriptors));
        let filters = Arc::new(Filters { dropped: dropped.clone(), pace: Arc::<Pace>::default() });
        let (tree, lost) = match open_tree(&folder, &cache, &descriptors, &filters) {
            Err(error) if error.kind() == ErrorKind::Corruption => {
                doubt()?;
                let lost = salvage::mend_closed(&folder)?;
                if lost.is_empty() {
                    return Err(error);
                }
                (open_tree(&folder, &cache, &descriptors, &filters)?, lost)
            }
            opened => (opened?, Vec::new()),
        };
        let view = RwLock::new(Arc::new(view_of(&tree)));
        let known = manifest::has_spare(&folder).then(|| tree.current_version().id());
        let (tree, renewing) = (RwLock::new(tree), Mutex::new(known));
        let tables =
            Self { folder, tree, cache, descriptors, filters, view, renewing, writing: RwLock::new(()) };
        tables.renew();
        Ok((tables, lost))
    }

    fn tree(&self) -> Tree {
        self.tree.read().clone()
    }

    /// The last batch in tables.
    pub(super) fn persisted(&self) -> Lsn {
        Lsn(self.tree().get_highest_persisted_seqno().unwrap_or(0))
    }

    /// The current view.
    pub(super) fn view(&self) -> Arc<View> {
        self.view.read().clone()
    }

    fn renew(&self) {
        let mut spare = self.renewing.lock();
        let tree = self.tree();
        let view = Arc::new(view_of(&tree));
        // Save the second copy before the old view is dropped: that deletes files which the old list names.
        let number = view.number;
        if *spare != Some(number) {
            let raw = {
                // This lock prevents `lsm-tree` from writing or removing table lists.
                let _still = tree.get_version_history_lock();
                list::read_raw(&self.folder)
            };
            if let Ok(Some(raw)) = raw {
                manifest::keep_spare(&self.folder, &raw);
                *spare = Some(number);
            }
        }
        let old = std::mem::replace(&mut *self.view.write(), view);
        // Drop outside the lock: the last user of a view deletes obsolete files.
        drop(old);
    }

    /// Writes sorted entries as a new run above all others. Durable on return.
    pub(super) fn add(
        &self,
        lsn: Lsn,
        entries: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>,
    ) -> Result<()> {
        let first_file = self.tree().next_table_id();
        let added = {
            let _writing = self.writing.read();
            self.write_run(lsn, entries)
        };
        match added {
            Ok(()) => {
                self.renew();
                Ok(())
            }
            Err(error) => {
                self.clear_after(&error, first_file);
                Err(error.in_folder(&self.folder))
            }
        }
    }

    fn write_run(&self, lsn: Lsn, entries: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<()> {
        let values = Cell::new(0_u64);
        let mut last = Bytes::new();
        let mut run = entries.map(|(key, value)| {
            debug_assert!(last < key, "`lsm-tree` cannot find keys in an unsorted run");
            last = key.clone();
            values.set(values.get() + u64::from(value.is_some()));
            match value {
                Some(value) => InternalValue::from_components(key, value, lsn.0, ValueType::Value),
                None => InternalValue::new_tombstone(key, lsn.0),
            }
        });
        // Compaction removes tombstones, and with them the run's LSN. A value keeps it until a later run.
        let mut checkpoint = Some(InternalValue::from_components(CHECKPOINT, [], lsn.0, ValueType::Value));
        let entries = std::iter::from_fn(|| {
            run.next().or_else(|| checkpoint.take().filter(|_| values.get() == 0)).map(Ok)
        });
        let tree = self.tree();
        let written = tree.flush_to_tables(entries).map_err(write_error)?;
        let tables = written.map(|(tables, _)| tables).unwrap_or_default();
        tree.register_tables(&tables, None, None, &[], GARBAGE_BELOW).map_err(write_error)
    }

    /// Compacts until nothing is left to do. `go_on` is checked between steps, which take up to a second.
    pub(super) fn compact(&self, go_on: &dyn Fn() -> bool) -> Result<()> {
        while go_on() {
            let (tree, strategy) = (self.tree(), Arc::new(self.view().seeks.strategy()));
            let before = tree.current_version().id();
            let first_file = tree.next_table_id();
            let merged = {
                let _writing = self.writing.read();
                tree.compact(strategy, GARBAGE_BELOW).map_err(table_error)
            };
            if let Err(error) = merged {
                self.clear_after(&error, first_file);
                return Err(error.in_folder(&self.folder));
            }
            if tree.current_version().id() == before {
                break;
            }
            self.renew();
        }
        Ok(())
    }

    /// Deletes the tables that lie entirely within a range. Compaction removes the rest of the range later.
    pub(super) fn drop_whole(&self, bounds: &Bounds) -> Result<()> {
        let range: (Bound<&[u8]>, Bound<&[u8]>) =
            (Bound::Included(&bounds.from), Bound::Excluded(&bounds.to));
        self.tree()
            .drop_range::<&[u8], _>(range)
            .map_err(|error| table_error(error).in_folder(&self.folder))?;
        self.release();
        Ok(())
    }

    /// Runs a full compaction, which removes all data of dropped ranges.
    pub(super) fn compact_all(&self) -> Result<()> {
        let merged = {
            let _writing = self.writing.read();
            self.tree().major_compact(TABLE_BYTES, GARBAGE_BELOW)
        };
        self.renew();
        merged.map_err(|error| table_error(error).in_folder(&self.folder))
    }

    /// Releases old table versions, so that their files are deleted.
    pub(super) fn release(&self) {
        self.maintain();
        self.renew();
    }

    fn maintain(&self) {
        // The next flush retries what could not be removed.
        let _later = self.tree().get_version_history_lock().maintenance(&self.folder, GARBAGE_BELOW);
    }

    /// Deletes the files of a write that failed for lack of space. They would otherwise stay until a restart.
    fn clear_after(&self, error: &Error, first_file: u64) {
        // After any other error, the table list on disk may already contain these files.
        if error.kind() != ErrorKind::StorageFull {
            return;
        }
        let _alone = self.writing.write();
        let version = self.tree().current_version();
        let known: Vec<u64> = version.iter_tables().map(lsm_tree::Table::id).collect();
        let Ok(entries) = fs::read_dir(self.folder.join(manifest::FILES)) else { return };
        for entry in entries.flatten() {
            if manifest::number_of(&entry)
                .is_some_and(|number| number >= first_file && !known.contains(&number))
            {
                // If the removal fails, the next start deletes the file.
                let _stays = fs::remove_file(entry.path());
            }
        }
    }

    /// Verifies the checksums of all tables, and salvages each damaged one to a temporary file.
    pub(super) fn find_damage(&self, go_on: &dyn Fn() -> bool) -> Result<Vec<SalvagedTable>> {
        let tree = self.tree();
        let version = tree.current_version();
        let mut salvaged = Vec::new();
        for table in version.iter_tables() {
            if !go_on() {
                return Ok(Vec::new());
            }
            if !salvage::is_whole(&table.path, table.checksum().into_u128())? {
                let id = tree.get_next_table_id();
                salvaged.push(salvage::salvage_open(table, salvage::draft(&self.folder, id), id)?);
            }
        }
        Ok(salvaged)
    }

    /// Blocks everything that writes table files, until the guard is dropped.
    pub(super) fn exclude_writers(&self) -> RwLockWriteGuard<'_, ()> {
        self.writing.write()
    }

    /// Replaces damaged tables by their salvaged versions in the list on disk. The caller prevents flushes
    /// and compactions, and then calls `reopen`. Can be repeated after an error.
    pub(super) fn list_replacements(&self, salvaged: &[SalvagedTable]) -> Result<()> {
        self.release();
        let missing =
            || Error::corrupt(format!("the list of tables in {} is missing", self.folder.display()));
        let mut list = List::read(&self.folder)?.ok_or_else(missing)?;
        for salvaged in salvaged {
            salvaged.enter(&self.folder, &mut list)?;
        }
        sync_directory(&self.folder.join(manifest::FILES))?;
        list.write(&self.folder)
    }

    /// Opens the tables that the list on disk names. After an error, the engine must be opened again.
    pub(super) fn reopen(&self) -> Result<()> {
        let next = self.tree().next_table_id();
        let tree = open_tree(&self.folder, &self.cache, &self.descriptors, &self.filters)?;
        // Never reuse a file number: when a reader drops a removed table, it deletes the file of that number.
        tree.table_id_counter.fetch_max(next);
        *self.tree.write() = tree;
        self.renew();
        Ok(())
    }

    /// Copies all tables to another folder, by hard links if possible.
    pub(super) fn checkpoint(&self, to: &Path) -> Result<()> {
        let fault = |error| Error::io(format_args!("checkpoint {}", to.display()), error);
        let from_files = self.folder.join(manifest::FILES);
        let to_files = to.join(manifest::FILES);
        fs::create_dir_all(&to_files).map_err(fault)?;
        {
            let _not_replaced = self.writing.read();
            let tree = self.tree();
            // This lock prevents `lsm-tree` from writing or removing table lists.
            let _still = tree.get_version_history_lock();
            // Copy only listed tables: the folder may also contain unfinished and obsolete ones.
            for table in List::read(&self.folder)?.iter().flat_map(List::tables) {
                let name = table.id.to_string();
                let (source, target) = (from_files.join(&name), to_files.join(&name));
                if fs::hard_link(&source, &target).is_err() {
                    copy_synced(&source, &target).map_err(fault)?;
                }
            }
            for entry in fs::read_dir(&self.folder).map_err(fault)? {
                let entry = entry.map_err(fault)?;
                let name = entry.file_name();
                if name.to_str().is_some_and(|name| name == "current" || name.starts_with('v')) {
                    copy_synced(&entry.path(), &to.join(&name)).map_err(fault)?;
                }
            }
        }
        sync_directory(&to_files)?;
        sync_directory(to)
    }
}

fn copy_synced(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::copy(from, to)?;
    fs::File::open(to)?.sync_all()
}

fn open_tree(
    folder: &Path,
    cache: &Arc<Cache>,
    descriptors: &Arc<DescriptorTable>,
    filters: &Arc<Filters>,
) -> Result<Tree> {
    let opened = Config::new(folder, Default::default(), Default::default())
        .use_cache(cache.clone())
        .use_descriptor_table(Some(descriptors.clone()))
        .with_compaction_filter_factory(Some(filters.clone()))
        .open()
        .map_err(|error| table_error(error).in_folder(folder))?;
    match opened {
        AnyTree::Standard(tree) => Ok(tree),
        AnyTree::Blob(_) => {
            Err(Error::corrupt(format!("the tables in {} are of another kind", folder.display())))
        }
    }
}

fn view_of(tree: &Tree) -> View {
    let version = tree.current_version();
    let (number, scanned) = (version.id(), version.clone());
    let (tables, runs) = (version.table_count(), version.level(0).map_or(0, |level| level.run_count()));
    let mut bytes = 0;
    for level in version.iter_levels() {
        bytes += level.size();
    }
    let find: Find = Box::new(move |key| {
        let hash = standard_bloom::Builder::get_hash(key);
        for level in version.iter_levels() {
            for table in level.iter().filter_map(|run| run.get_for_key(key)) {
                if let Some(item) = table.get(key, NOW, hash)? {
                    return Ok(Some(item));
                }
            }
        }
        Ok(None)
    });
    let scan: Scan = Box::new(move |begin, to, without| {
        let from = UserKey::from(begin);
        // Newest first: newer runs hide older ones, and each level hides those below it.
        let runs = scanned.iter_levels().flat_map(|level| level.iter()).filter_map(|run| {
            let bounds = (Bound::Included(from.clone()), Bound::<UserKey>::Unbounded);
            let (first, _) = run.range_overlap_indexes(&bounds)?;
            if &**run.get(first)?.metadata.key_range.min() >= to {
                return None;
            }
            let (run, from) = (run.clone(), from.clone());
            let without = without.to_vec();
            let tables = (first..run.len())
                .filter_map(move |at| run.get(at).filter(|table| !without.contains(&table.id())).cloned());
            // `Runs` checks the end of the range. An index lookup for it would cost as much as a short scan.
            let entries = tables.enumerate().flat_map(move |(at, table)| {
                let from = if at == 0 { Bound::Included(from.clone()) } else { Bound::Unbounded };
                table.range((from, Bound::Unbounded))
            });
            Some(Box::new(entries) as Box<dyn Iterator<Item = Item> + Send>)
        });
        Runs::new(runs, to)
    });
    View { find, scan, number, tables, runs, bytes, seeks: Seeks::default() }
}

/// Converts an `lsm-tree` error of a read.
pub(super) fn table_error(error: lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(error) => match error.kind() {
            // Damaged lengths or offsets cause these errors.
            IoErrorKind::UnexpectedEof | IoErrorKind::InvalidInput | IoErrorKind::InvalidData => {
                Error::corrupt(format!("a table is damaged: {error}")).with_source(error)
            }
            _ if is_unreadable(&error) => {
                Error::corrupt(format!("a table cannot be read: {error}")).with_source(error)
            }
            _ => Error::io("tables", error),
        },
        error => Error::corrupt(format!("a table is damaged: {error}")).with_source(error),
    }
}

/// Converts an `lsm-tree` error of a write.
pub(super) fn write_error(error: lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(error) => Error::io("tables", error),
        error => table_error(error),
    }
}

/// Adds the table folder to an error message.
trait InFolder {
    fn in_folder(self, folder: &Path) -> Self;
}

impl InFolder for Error {
    fn in_folder(self, folder: &Path) -> Self {
        let message = format!("{} (in {})", self.message(), folder.display());
        Self::new(self.kind(), message).with_source(self)
    }
}
