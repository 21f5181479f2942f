//! Node metadata, stored twice: node id, promises to voters (Paxos), clock lease, and the list of copies.
//! Peers cannot restore it, so one damaged block must not destroy it. It is kept in memory and in two
//! identical files, which start with a snapshot. Later changes are appended to them and to the main log.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::directory::{OWN_EXPECTED, sync_directory};
use super::file::{Faults, LogFile};
use super::frame::Logged;
use super::frame::{Framing, HEADER_BYTES, Operations};
use super::home::Home;
use super::segment::Segment;
use super::view::View;
use crate::engine::{Batch, Lsn, Operation, ScanPage};
use crate::key::{is_own, own_bounds};
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::RwLock;
use ringkeep_platform::files;

/// Number of identical files.
const FILES: u64 = 2;
/// Size in bytes at which new files replace the old ones, unless the snapshot is large (`GROWTH`).
const FILE_BYTES: u64 = 1 << 20;
/// Files may grow to this multiple of their initial snapshot.
const GROWTH: u64 = 4;

/// Node metadata in memory, shared with readers.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeMetadata(Arc<RwLock<BTreeMap<Bytes, Bytes>>>);

impl NodeMetadata {
    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.0.read().get(key).cloned()
    }

    /// One page of the items with `from <= key < to`.
    pub(super) fn page(
        &self,
        from: &[u8],
        to: &[u8],
        items_max: usize,
        bytes_max: usize,
    ) -> ScanPage {
        let mut page = ScanPage::default();
        let mut bytes = 0;
        if from >= to {
            return page;
        }
        for (key, value) in self
            .0
            .read()
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
        {
            if page.items.len() >= items_max || (bytes >= bytes_max && !page.items.is_empty()) {
                page.more = true;
                break;
            }
            bytes += key.len() + value.len();
            page.items.push((key.clone(), value.clone()));
        }
        page
    }
}

/// Node metadata as read from disk at startup.
#[derive(Debug, Default)]
pub(super) struct Recalled {
    /// For each key, the last change and its batch. `None` is a delete.
    entries: BTreeMap<Bytes, (Lsn, Option<Bytes>)>,
    /// Keys without an entry have not changed since this batch.
    floor: Lsn,
    /// The last batch recorded in the files; `None` if there are no files.
    last: Option<Lsn>,
    /// The log or the tables have had all batches up to this one durably.
    synced: Lsn,
    /// Number of the next file to create.
    next_number: u64,
}

impl Recalled {
    /// Reads the metadata files. Of the newest pair, the file that reaches further counts.
    pub(super) fn read(folder: &Path) -> Result<Self> {
        let fault = |error| Error::io(folder.display(), error);
        let mut furthest = Self::default();
        let mut best = None;
        let mut next_number = 1;
        for entry in fs::read_dir(folder).map_err(fault)? {
            let Some(number) = entry
                .map_err(fault)?
                .file_name()
                .to_str()
                .and_then(Segment::number_of)
            else {
                continue;
            };
            let path = path(folder, number);
            let bytes = fs::read(&path).map_err(|error| Error::io(path.display(), error))?;
            let read = Self::of_file(number, &bytes);
            // Files are numbered from 1, so 1 and 2 are the first pair.
            let pair = number.saturating_sub(1) / FILES;
            // Skip a file without a valid snapshot. Its twin or an older pair has the data.
            if read.last.is_some() && best < Some((pair, read.last)) {
                best = Some((pair, read.last));
                furthest = read;
            }
            next_number = next_number.max((pair + 1).saturating_mul(FILES) + 1);
        }
        Ok(Self {
            next_number,
            ..furthest
        })
    }

    /// Reads a file up to the first damaged frame.
    fn of_file(number: u64, bytes: &[u8]) -> Self {
        let framing = Framing::new(number);
        let mut read = Self::default();
        if framing.read_header(bytes).is_none() {
            return read;
        }
        let mut rest = bytes.get(HEADER_BYTES..).unwrap_or_default();
        while let Some(frame) = framing.read(rest) {
            // The first frame is the snapshot.
            if read.last.is_none() {
                read.floor = frame.lsn;
            }
            for (key, value) in Operations::new(frame.payload).flatten() {
                if let Logged::Whole(value) = value {
                    read.take(frame.lsn, &key, value);
                }
            }
            read.last = read.last.max(Some(frame.lsn));
            read.synced = read.synced.max(frame.synced);
            rest = rest.get(frame.len()..).unwrap_or_default();
        }
        read
    }

    /// Applies a change from the main log, unless a newer one is known.
    pub(super) fn take(&mut self, lsn: Lsn, key: &[u8], value: Option<&[u8]>) {
        if !is_own(key) {
            return;
        }
        let known = self.entries.get(key).map_or(self.floor, |(lsn, _)| *lsn);
        if lsn >= known {
            let value = value.map(Bytes::copy_from_slice);
            self.entries
                .insert(Bytes::copy_from_slice(key), (lsn, value));
        }
    }

    /// The last batch recorded in the files.
    pub(super) fn last(&self) -> Option<Lsn> {
        self.last
    }

    /// The last batch that the files know to be durable.
    pub(super) fn synced(&self) -> Lsn {
        self.synced
    }

    /// Whether the files are as recent as the tables. Each flush is recorded here before tables change.
    pub(super) fn covers(&self, persisted: Lsn) -> bool {
        self.last.is_some_and(|last| last >= persisted)
    }

    /// Replaces the metadata by what the tables contain.
    ///
    /// # Errors
    /// `Corruption` if the tables are damaged, `Io`.
    pub(super) fn take_from(&mut self, tables: &View, persisted: Lsn) -> Result<()> {
        let bounds = own_bounds();
        let mut entries = BTreeMap::new();
        let mut found = tables.range(&bounds.from, &bounds.to)?;
        while let Some((key, value)) = found.next()? {
            entries.insert(key, (persisted, value));
        }
        self.entries = entries;
        self.floor = persisted;
        Ok(())
    }
}

/// The pair of files being written.
#[derive(Debug)]
struct Open {
    files: Vec<(Arc<LogFile>, Framing)>,
    /// Size of each file in bytes.
    bytes: u64,
    /// Size of the initial snapshot.
    began: u64,
    /// The latest batch that they record.
    last: Lsn,
    /// The latest batch that they record as durable.
    synced: Lsn,
}

/// Writer of the metadata files, owned by the log writer.
#[derive(Debug)]
pub(super) struct MetadataFiles {
    home: Home,
    folder: PathBuf,
    known: NodeMetadata,
    open: Option<Open>,
    next_number: u64,
    /// Whether the files need an fdatasync.
    unsynced: bool,
    /// The last durable batch of the log. Each frame records it, so that a start notices a missing log.
    pub(super) synced: Lsn,
    faults: Faults,
}

impl MetadataFiles {
    pub(super) fn new(home: Home, folder: PathBuf, recalled: Recalled, faults: Faults) -> Self {
        let next_number = recalled.next_number;
        let synced = recalled.synced;
        let entries = recalled.entries.into_iter();
        let known = entries
            .filter_map(|(key, (_, value))| Some((key, value?)))
            .collect_map();
        let known = NodeMetadata(Arc::new(RwLock::new(known)));
        Self {
            home,
            folder,
            known,
            open: None,
            next_number,
            unsynced: false,
            synced,
            faults,
        }
    }

    pub(super) fn known(&self) -> NodeMetadata {
        self.known.clone()
    }

    /// Applies the metadata changes of a batch that the main log has accepted.
    pub(super) fn take(&mut self, lsn: Lsn, batch: &Batch) {
        if !batch.operations().any(|operation| is_own(operation.key)) {
            return;
        }
        let mut changes = Batch::new();
        {
            let mut known = self.known.0.write();
            for Operation { key, value, .. } in
                batch.operations().filter(|change| is_own(change.key))
            {
                // Copy: a slice would keep the whole network message in memory.
                let key = Bytes::copy_from_slice(key);
                if let Some(value) = value.map(Bytes::copy_from_slice) {
                    changes.put(key.clone(), value.clone());
                    known.insert(key, value);
                } else {
                    known.remove(&key);
                    changes.delete(key);
                }
            }
        }
        self.write(lsn, &changes);
    }

    /// Records that the files are complete up to `lsn`. Returns the files, to be synced before the flush.
    pub(super) fn cover(&mut self, lsn: Lsn) -> Vec<Arc<LogFile>> {
        self.write(lsn, &Batch::new());
        self.files()
    }

    /// Writes a frame without changes if further batches have become durable.
    pub(super) fn record_synced(&mut self) {
        if let Some(open) = &self.open
            && open.synced < self.synced
        {
            self.write(open.last.max(self.synced), &Batch::new());
        }
    }

    /// Returns the files that need an fdatasync, if any.
    pub(super) fn take_unsynced(&mut self) -> Vec<Arc<LogFile>> {
        if std::mem::take(&mut self.unsynced) {
            self.files()
        } else {
            Vec::new()
        }
    }

    fn files(&self) -> Vec<Arc<LogFile>> {
        self.open
            .iter()
            .flat_map(|open| &open.files)
            .map(|(file, _)| file.clone())
            .collect()
    }

    fn write(&mut self, lsn: Lsn, changes: &Batch) {
        let written = match &mut self.open {
            Some(open) if open.bytes <= FILE_BYTES.max(open.began * GROWTH) => {
                open.write(lsn, self.synced, changes)
            }
            _ => self.begin(lsn),
        };
        if written.is_err() {
            self.withdraw();
        }
        self.unsynced = self.open.is_some();
    }

    /// Starts new files with a full snapshot, then deletes the older ones. Durable on return.
    fn begin(&mut self, lsn: Lsn) -> io::Result<()> {
        let first = self.next_number;
        self.next_number += FILES;
        self.open = Some(self.create(first, lsn)?);
        self.remove_before(first);
        self.home.check_io()?;
        let expected = self.folder.with_file_name(OWN_EXPECTED);
        let _best_effort = files::create_private(&expected);
        files::inherit_owner(&expected);
        Ok(())
    }

    /// Writes new files with a snapshot of the metadata as of batch `lsn`. Durable on return.
    fn create(&self, first: u64, lsn: Lsn) -> io::Result<Open> {
        let folder = &self.folder;
        let mut open = Open {
            files: Vec::new(),
            bytes: HEADER_BYTES as u64,
            began: 0,
            last: lsn,
            synced: Lsn(0),
        };
        for number in first..first + FILES {
            self.home.check_io()?;
            let path = path(folder, number);
            let file = files::options()
                .read(true)
                .write(true)
                .create_new(true)
                .open(&path)?;
            files::inherit_owner(&path);
            let file = LogFile::new(file, self.faults.clone());
            let framing = Framing::new(number);
            file.write_all_at(&framing.header(lsn), 0)?;
            open.files.push((Arc::new(file), framing));
        }
        let mut everything = Batch::new();
        for (key, value) in self.known.0.read().iter() {
            everything.put(key.clone(), value.clone());
        }
        open.write(lsn, self.synced, &everything)?;
        open.began = open.bytes;
        for (file, _) in &open.files {
            file.sync_data()?;
        }
        sync_directory(folder).map_err(io::Error::other)?;
        Ok(open)
    }

    /// The open files, with their paths.
    pub(super) fn named_files(&self) -> Vec<(PathBuf, Arc<LogFile>)> {
        let numbers = self.next_number.saturating_sub(FILES)..self.next_number;
        let paths = numbers.map(|number| path(&self.folder, number));
        paths.zip(self.files()).collect()
    }

    /// Replaces the open files by new ones that reach as far.
    pub(super) fn renew(&mut self) {
        if !self.home.is_replaced()
            && let Some(open) = self.open.take()
        {
            let _fails_below = files::create_private_directory(&self.folder);
            self.write(open.last, &Batch::new());
        }
    }

    /// Closes the files without deleting them. The next write begins new ones.
    pub(super) fn release_files(&mut self) {
        self.open = None;
    }

    /// Deletes all files after a failed write. The next start would otherwise trust outdated metadata.
    pub(super) fn withdraw(&mut self) {
        self.open = None;
        let _absent = self
            .home
            .remove_file(&self.folder.with_file_name(OWN_EXPECTED));
        self.remove_before(self.next_number);
    }

    fn remove_before(&self, number: u64) {
        let Ok(entries) = fs::read_dir(&self.folder) else {
            return;
        };
        for entry in entries.flatten() {
            if entry
                .file_name()
                .to_str()
                .and_then(Segment::number_of)
                .is_some_and(|found| found < number)
            {
                // If the removal fails, `covers` rejects the file after the next flush.
                let _stays = self.home.remove_file(&entry.path());
            }
        }
    }
}

impl Open {
    fn write(&mut self, lsn: Lsn, synced: Lsn, changes: &Batch) -> io::Result<()> {
        let synced = synced.min(lsn);
        let mut frame = Vec::new();
        for (file, framing) in &self.files {
            frame.clear();
            framing.write(&mut frame, lsn, synced, changes);
            file.write_all_at(&frame, self.bytes)?;
        }
        self.bytes += frame.len() as u64;
        self.last = self.last.max(lsn);
        self.synced = self.synced.max(synced);
        Ok(())
    }
}

fn path(folder: &Path, number: u64) -> PathBuf {
    Segment {
        number,
        first: Lsn(0),
        bytes: 0,
    }
    .path(folder)
}
