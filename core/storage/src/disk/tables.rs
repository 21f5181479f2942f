//! The on-disk tables of an engine. Each flush and each step of compaction writes a new table list, and then
//! publishes a new view. The list also stores the last flushed batch, which is where log replay starts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::DiskSettings;
use super::compaction::{Compaction, Exceptions, depth};
use super::directory::sync_directory;
use super::home::Home;
use super::list::List;
use super::manifest::{self, FILES};
use super::salvage::{self, Draft, SalvagedTable};
use super::sstable::RunWriter;
use super::sstable::{PARTITIONED_DEPTH, Sstable, TableFiles, in_folder};
use super::table::Entry;
use super::view::{LEVELS, Run, View, without};
use crate::engine::{Lost, Lsn};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::{Mutex, RwLock};

/// Target size of a table file.
pub(super) const TABLE_BYTES: u64 = 32 << 20;
/// From this depth on, a table keeps neither its filter nor its index in memory.
const UNPINNED_DEPTH: u8 = 2;

/// The on-disk tables of one engine.
pub(super) struct Tables {
    pub(super) folder: PathBuf,
    pub(super) table_bytes: u64,
    files: TableFiles,
    view: RwLock<Arc<View>>,
    /// Held while a list is written. Contains the greatest number that a list may have on disk.
    listing: Mutex<u64>,
}

impl std::fmt::Debug for Tables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tables")
            .field("folder", &self.folder)
            .finish_non_exhaustive()
    }
}

impl Tables {
    /// Opens the tables in a folder. Tables that cannot be opened are salvaged, and their losses are
    /// returned. `doubt` is called before any repair.
    pub(super) fn open(
        home: Home,
        folder: PathBuf,
        settings: &DiskSettings,
        doubt: &dyn Fn() -> Result<()>,
    ) -> Result<(Self, Vec<Lost>)> {
        manifest::check(&folder)?;
        let files = TableFiles::new(home, folder.join(FILES), settings.block_cache_bytes);
        let skipped_numbers = u64::from(settings.skipped_table_numbers);
        let (view, lost) = match load(&folder, &files) {
            Err(error) if error.kind() == ErrorKind::Corruption => {
                check_files_folder(&folder)?;
                salvage::check_names(&folder)?;
                doubt()?;
                let lost = salvage::mend_closed(&folder, skipped_numbers)?;
                if lost.is_empty() {
                    return Err(error);
                }
                (load(&folder, &files)?, lost)
            }
            opened => (opened?, Vec::new()),
        };
        files.next.fetch_add(skipped_numbers, Ordering::AcqRel);
        manifest::keep_spare(&folder);
        manifest::remove_unlisted(&folder, &view.iter().map(|table| table.id()).collect());
        let listing = Mutex::new(view.number);
        let view = RwLock::new(Arc::new(view));
        Ok((
            Self {
                folder,
                table_bytes: settings.table_bytes,
                files,
                view,
                listing,
            },
            lost,
        ))
    }

    /// Gives new tables numbers that `other` has not used.
    pub(super) fn continue_numbers_of(&self, other: &Self) {
        self.files
            .next
            .fetch_max(other.files.new_id(), Ordering::AcqRel);
    }

    pub(super) fn home(&self) -> &Home {
        &self.files.home
    }

    /// The last batch in tables.
    pub(super) fn persisted(&self) -> Lsn {
        self.view().flushed
    }

    /// The current view.
    pub(super) fn view(&self) -> Arc<View> {
        self.view.read().clone()
    }

    /// Closes the files of all tables. On Windows, they would keep their directory from being moved or deleted.
    pub(super) fn release_files(&self) {
        for table in self.view().iter() {
            self.files.release(table.id());
        }
    }

    /// Changes the runs, durably. Tables that leave them are deleted. After an error, the view is unchanged.
    /// `flushed` never falls, so all callers but a flush pass `Lsn(0)`.
    fn change(&self, flushed: Lsn, change: impl FnOnce(&[Run]) -> Vec<Run>) -> Result<()> {
        let mut number = self.listing.lock();
        *number += 1;
        let old = self.view();
        let new = Arc::new(View::new(
            change(&old.all),
            *number,
            old.flushed.max(flushed),
        ));
        let next_number = self.files.next.load(Ordering::Acquire);
        let list = new.list(next_number);
        // After a move, the new tables may be in another directory, too.
        self.home().check()?;
        list.write(&self.folder)?;
        if !self.home().is_replaced() {
            manifest::keep_spare(&self.folder);
        }
        let kept: BTreeSet<u64> = new.iter().map(|table| table.id()).collect();
        for table in old.iter() {
            if !kept.contains(&table.id()) {
                table.delete();
            }
        }
        *self.view.write() = new;
        // Unlock before `old` is dropped: the last user of a view deletes obsolete files, which takes a while.
        drop(number);
        Ok(())
    }

    /// Stores the present estimates of garbage.
    pub(super) fn save(&self) -> Result<()> {
        self.change(Lsn(0), <[Run]>::to_vec)
    }

    /// Writes the list again if somebody has deleted it.
    pub(super) fn restore_list(&self) {
        if self.view().number > 0 && matches!(super::list::read_raw(&self.folder), Ok(None)) {
            let _tried_again = self.save();
        }
    }

    pub(super) fn lacks_folder(&self) -> bool {
        self.view().tables > 0 && matches!(self.folder.join(FILES).try_exists(), Ok(false))
    }

    /// Whether somebody has deleted a table.
    pub(super) fn lacks_files(&self) -> bool {
        let view = self.view();
        view.iter()
            .any(|table| matches!(table.table.path.try_exists(), Ok(false)))
    }

    /// Writes sorted entries as a new run above all others. Durable on return. `before_commit` runs after the last
    /// entry was read.
    pub(super) fn add(
        &self,
        lsn: Lsn,
        entries: &mut dyn Iterator<Item = Entry>,
        before_commit: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let write = || {
            let depth = 0;
            let mut writer = self.files.writer(depth, 2 * self.table_bytes);
            for entry in entries {
                writer.write(entry)?;
            }
            let run = Run::from(writer.finish()?);
            before_commit()
                .and_then(|()| self.change(lsn, |runs| [runs, &[Arc::clone(&run)]].concat()))
                .inspect_err(|error| discard(error, run.iter()))
        };
        write().map_err(|error| in_folder(error, &self.folder))
    }

    /// Begins a run for the last level. Its caller decides where it ends.
    pub(super) fn writer(&self) -> RunWriter<'_> {
        self.files.writer(PARTITIONED_DEPTH, u64::MAX)
    }

    /// Runs a step of compaction that was chosen in this view. Only flushes may have changed the tables since.
    pub(super) fn compact(
        &self,
        view: &View,
        step: &Compaction,
        exceptions: &Exceptions,
        go_on: &mut dyn FnMut() -> bool,
    ) -> Result<()> {
        ringkeep_platform::files::fill_standard_streams();
        let written = step.run(view, &self.files, self.table_bytes, exceptions, go_on);
        let Some(tables) = written.map_err(|error| in_folder(error, &self.folder))? else {
            return Ok(());
        };
        let ids = step.ids();
        let changed = self.change(Lsn(0), |runs| {
            let mut runs = without(runs, &ids);
            if let Some(run) = runs.get_mut(step.target) {
                let mut joined = [run, &tables[..]].concat();
                joined.sort_by(|a, b| a.first().cmp(b.first()));
                *run = joined.into();
            }
            runs
        });
        changed.inspect_err(|error| {
            discard(
                error,
                tables.iter().filter(|table| !ids.contains(&table.id())),
            );
        })
    }

    /// Deletes the tables with these numbers.
    pub(super) fn remove(&self, ids: &[u64]) -> Result<()> {
        self.change(Lsn(0), |runs| without(runs, ids))
    }

    /// Verifies the checksums of the tables that `is_suspect` selects. Salvages each damaged one to a temporary file.
    pub(super) fn find_damage(
        &self,
        is_suspect: &dyn Fn(u64) -> bool,
    ) -> Result<Vec<SalvagedTable>> {
        if self.lacks_folder() {
            // It may only have been moved.
            let text = format!(
                "the folder of the tables in {} is missing",
                self.folder.display()
            );
            return Err(Error::new(ErrorKind::Io, text));
        }
        let mut salvaged = Vec::new();
        for Sstable { table, .. } in self.view().iter().map(|table| &**table) {
            if is_suspect(table.id())
                && !salvage::is_whole(&table.path, table.checksum().into_u128())?
            {
                // In another directory, each table would seem to be lost.
                self.home().check()?;
                let id = self.files.new_id();
                salvaged.push(salvage::salvage_open(
                    table,
                    Draft::new(&self.folder, id),
                    id,
                )?);
            }
        }
        self.home().check()?;
        Ok(salvaged)
    }

    /// Lets reads fail for the entries that these salvaged tables lack, even if a later read finds them intact.
    pub(super) fn hide_lost(&self, salvaged: &[SalvagedTable]) {
        for table in self.view().iter() {
            let own = salvaged.iter().find(|salvaged| salvaged.id == table.id());
            *table.lost.write() = own.map_or_else(Vec::new, |own| own.lost.ranges.clone());
        }
    }

    /// Opens the salvaged versions of damaged tables. Can be repeated.
    pub(super) fn open_salvaged(&self, salvaged: &[SalvagedTable]) -> Result<Replacements> {
        let mut replacements = BTreeMap::new();
        for table in salvaged {
            let replacement = match table.enter(&self.folder)? {
                Some(listed) => Some(self.files.open(&listed, UNPINNED_DEPTH)?),
                None => None,
            };
            replacements.insert(table.id, replacement);
        }
        sync_directory(&self.folder.join(FILES))?;
        Ok(Replacements(replacements))
    }

    /// Deletes the files that `open_salvaged` has moved among the tables. Can be repeated after an error.
    pub(super) fn discard_salvaged(&self, salvaged: &[SalvagedTable]) -> Result<()> {
        // After a failed `replace`, the list on disk may name them.
        self.save()?;
        for id in salvaged.iter().filter_map(SalvagedTable::replacement_id) {
            self.files.remove(id);
        }
        Ok(())
    }

    /// Replaces damaged tables. Can be repeated after an error.
    pub(super) fn replace(&self, replacements: &Replacements) -> Result<()> {
        self.change(Lsn(0), |runs| replacements.applied_to(runs))
    }
}

/// For the number of each damaged table, what is left of it.
pub(super) struct Replacements(BTreeMap<u64, Option<Arc<Sstable>>>);

impl Replacements {
    /// The runs without their damage.
    pub(super) fn applied_to(&self, runs: &[Run]) -> Vec<Run> {
        let replaced = |table: &Arc<Sstable>| match self.0.get(&table.id()) {
            Some(replacement) => replacement.clone(),
            None => Some(Arc::clone(table)),
        };
        runs.iter()
            .map(|run| run.iter().filter_map(replaced).collect())
            .collect()
    }
}

/// Deletes new tables whose list found no space. They would otherwise stay until a restart. After any other error,
/// the list on disk may already contain them.
fn discard<'a>(error: &Error, tables: impl Iterator<Item = &'a Arc<Sstable>>) {
    if error.kind() == ErrorKind::StorageFull {
        for table in tables {
            table.delete();
        }
    }
}

/// A start without the folder would take all tables off the list, and the next one would delete them if they return.
fn check_files_folder(folder: &Path) -> Result<()> {
    let path = folder.join(FILES);
    if path.exists() {
        return Ok(());
    }
    Err(Error::corrupt(format!(
        "the folder {} is missing: put it back. To start without its data, create it",
        path.display()
    )))
}

/// Opens the tables that the list on disk names. Writes the first list of a new engine.
fn load(folder: &Path, files: &TableFiles) -> Result<View> {
    let Some(list) = List::read(folder)? else {
        let path = folder.join(FILES);
        ringkeep_platform::files::create_private_directory(&path)
            .map_err(|error| Error::io(path.display(), error))?;
        let view = View::new(vec![Run::default(); LEVELS], 0, Lsn(0));
        view.list(0).write(folder)?;
        return Ok(view);
    };
    let other_levels = || {
        Error::corrupt(format!(
            "the list of tables in {} has other levels",
            folder.display()
        ))
    };
    let (flushes, levels) = list.levels.split_first().ok_or_else(other_levels)?;
    if levels.len() != LEVELS || levels.iter().any(|runs| runs.len() > 1) {
        return Err(other_levels());
    }
    let base = levels
        .iter()
        .rev()
        .rposition(|runs| !runs.is_empty())
        .unwrap_or(0);
    let levels = levels
        .iter()
        .rev()
        .map(|runs| runs.first().map_or(&[][..], Vec::as_slice));
    let flushes = flushes.iter().rev().map(Vec::as_slice);
    let mut runs = Vec::new();
    for (index, run) in levels.chain(flushes).enumerate() {
        let run: Result<Run> = run
            .iter()
            .map(|listed| {
                let opened = files.open(listed, depth(index, base));
                opened.map_err(|error| in_folder(error, &files.path(listed.id)))
            })
            .collect();
        runs.push(run?);
    }
    files.next.store(list.next_table, Ordering::Release);
    Ok(View::new(runs, list.number, list.flushed))
}
