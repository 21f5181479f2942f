//! The data directory: lock, format version, and a marker that records how the last run ended. Only one
//! engine can use it at a time, across all processes. The marker says "clean" only after a clean shutdown,
//! and is replaced before the next run writes anything.

use std::fs::{self, File};
use std::io::{ErrorKind as IoErrorKind, Write};
use std::path::{Path, PathBuf};

use super::home::Home;
use crate::engine::{Lsn, Opening};
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::settings::Durability;
use ringkeep_platform::lock::{LOCK, Lock, OWNER};
use ringkeep_platform::{LockError, files};

/// Identifies the directory as ours, with its format version.
const FORMAT: &str = "FORMAT";
/// Records how the last run ended.
const STATE: &str = "STATE";
/// Exists while all data is deleted.
const ERASING: &str = "ERASING";
/// Exists from damage that a start has found until it is handled. An empty file needs no space on a full disk.
const DOUBT: &str = "DOUBT";
/// Exists from a start that has missed the metadata files until a start has them again.
const REFUSED: &str = "REFUSED";
const FORMAT_TEXT: &str = "ringkeep data 1\n";
/// Folder of the write-ahead log.
pub(super) const LOG: &str = "log";
/// Folder of the tables.
pub(super) const TABLES: &str = "tables";

/// Folder of the node metadata files, which duplicate what log and tables contain.
pub(super) const OWN: &str = "own";
/// Exists while that folder must have files.
pub(super) const OWN_EXPECTED: &str = "own.expected";

/// The marker of the last run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum LastRun {
    /// There was no earlier run.
    New,
    /// Clean shutdown; with the last batch.
    Clean(Lsn),
    /// Not shut down. Contains the boot id, or is empty if that is unknown.
    Open(String),
    /// Not shut down, but every batch was synced before it was acknowledged. Contains the boot id.
    Synced(String),
    /// The run has found damage, and may have removed its traces before it was handled.
    Doubt,
}

/// A locked data directory. Dropping it releases the lock.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// The same path with its symbolic links.
    named: PathBuf,
    pub(super) home: Home,
    /// Held for the lifetime of this value.
    lock: Lock,
    /// Batches may be missing, and the caller has not confirmed yet that it has handled this.
    in_doubt: bool,
    /// Whether everything found at the start, and everything acknowledged since, is durable.
    synced: bool,
}

impl Directory {
    /// Creates or checks the directory, and locks it.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let context = || path.display();
        match fs::metadata(path) {
            Ok(metadata) if !metadata.is_dir() => {
                return Err(Error::invalid(format!(
                    "data directory {} is a file: set path to a directory",
                    context()
                )));
            }
            Ok(_) => check_contents(path)?,
            Err(error) if error.kind() == IoErrorKind::NotFound => {
                files::create_private_directory(path).map_err(|error| {
                    Error::io(
                        format_args!("data directory {} cannot be created", context()),
                        error,
                    )
                })?;
            }
            Err(error) => {
                return Err(Error::io(
                    format_args!("data directory {}", context()),
                    error,
                ));
            }
        }
        let unusable = |error| Error::io(format_args!("data directory {}", context()), error);
        // An absolute path stays valid if the program changes its working directory.
        let named = std::path::absolute(path).map_err(unusable)?;
        let path = fs::canonicalize(path).map_err(unusable)?;
        let lock = Lock::take(&path).map_err(|error| lock_error(&path, error))?;
        if files::would_lock_out(&path.join(FORMAT)) {
            return Err(Error::invalid(format!(
                "data directory {} belongs to root, but its files to another user, who could not open it again: run \
                this as that user, or give the directory to that user",
                path.display()
            )));
        }
        // This fails if another user owns the directory and has set its permissions for us.
        let _kept = files::restrict_directory(&path);
        let home = Home::of(&path).map_err(unusable)?;
        let directory = Self {
            path,
            named,
            home,
            lock,
            in_doubt: false,
            synced: false,
        };
        directory.check_format()?;
        if directory.path.join(ERASING).exists() {
            directory.erase()?;
        }
        directory.create_folders()?;
        directory.check_tables_exist()?;
        Ok(directory)
    }

    /// The list of tables is older than any metadata file. A start without it writes a new one, which hides the loss.
    fn check_tables_exist(&self) -> Result<()> {
        if has_files(&self.path.join(TABLES))? {
            return Ok(());
        }
        if has_files(&self.path.join(OWN))? {
            return self.mark_doubt();
        }
        if self.path.join(OWN_EXPECTED).exists() {
            return Err(Error::corrupt(format!(
                "the files in {TABLES} and {OWN} of {} are missing: put them back, or start a new node on an empty \
                directory and remove this one from the cluster",
                self.path.display()
            )));
        }
        Ok(())
    }

    /// Deletes all data. If this is interrupted, the next `open` completes it.
    pub(super) fn erase(&self) -> Result<()> {
        self.create_marker(ERASING)?;
        for name in [LOG, TABLES, OWN] {
            let folder = self.path.join(name);
            self.home.check()?;
            if folder.exists() {
                fs::remove_dir_all(&folder).map_err(|error| Error::io(folder.display(), error))?;
            }
        }
        let _absent = self.home.remove_file(&self.path.join(OWN_EXPECTED));
        self.mark_unknown()?;
        self.remove_marker(REFUSED)?;
        self.remove_marker(DOUBT)?;
        self.remove_marker(ERASING)?;
        self.create_folders()
    }

    fn create_folders(&self) -> Result<()> {
        for folder in [LOG, TABLES, OWN] {
            let folder = self.path.join(folder);
            files::create_private_directory(&folder)
                .map_err(|error| Error::io(format_args!("folder {}", folder.display()), error))?;
        }
        sync_directory(&self.path)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it was deleted, or another process would open another directory under its name.
    pub(super) fn is_replaced(&self) -> bool {
        self.home.is_replaced()
            || self.lock.is_deleted()
            || fs::canonicalize(&self.named).is_ok_and(|path| path != self.path)
    }

    /// Reads the marker of the last run.
    pub(super) fn last_run(&self) -> Result<LastRun> {
        if self.path.join(DOUBT).exists() {
            return Ok(LastRun::Doubt);
        }
        let path = self.path.join(STATE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == IoErrorKind::NotFound => {
                let new = is_empty(&self.path.join(LOG))? && is_empty(&self.path.join(TABLES))?;
                return Ok(if new {
                    LastRun::New
                } else {
                    LastRun::Open(String::new())
                });
            }
            Err(error) if error.kind() == IoErrorKind::InvalidData => String::new(),
            Err(error) => return Err(Error::io(path.display(), error)),
        };
        // A damaged marker counts as the worst case: unsynced writes may be lost.
        let place = place_of(&self.path);
        Ok(match Vec::from_iter(text.trim_end().split(' '))[..] {
            ["clean", lsn] => lsn.parse().map_or_else(
                |_| LastRun::Open(String::new()),
                |lsn| LastRun::Clean(Lsn(lsn)),
            ),
            // A copy lacks what the run has written afterwards.
            ["open", boot, ran_at] if ran_at == place => LastRun::Open(boot.to_owned()),
            ["synced", boot, ran_at] if ran_at == place => LastRun::Synced(boot.to_owned()),
            _ => LastRun::Open(String::new()),
        })
    }

    /// Marks this run as started. If batches may be missing, the old marker stays until `accept`.
    pub(super) fn begin(
        &mut self,
        opening: Opening,
        durability: Durability,
        boot: &str,
    ) -> Result<()> {
        self.in_doubt = opening.may_have_forgotten();
        // After a kill, the operating system may still have to write the last run's data.
        let found_on_disk = opening.clean || opening.synced || self.in_doubt;
        self.synced = durability == Durability::Sync && found_on_disk;
        if self.in_doubt {
            Ok(())
        } else {
            self.mark_open(boot)
        }
    }

    /// Marks the loss as handled, so that later starts depend only on this run.
    pub(super) fn accept(&mut self, boot: &str) -> Result<()> {
        if self.in_doubt {
            self.mark_open(boot)?;
            self.in_doubt = false;
        }
        Ok(())
    }

    /// Records that damage was found, before anything is repaired.
    pub(super) fn mark_doubt(&self) -> Result<()> {
        self.create_marker(DOUBT)
    }

    /// Records that the metadata files were missing.
    pub(super) fn mark_refused(&self) -> Result<()> {
        self.create_marker(REFUSED)
    }

    pub(super) fn was_refused(&self) -> bool {
        self.path.join(REFUSED).exists()
    }

    pub(super) fn forget_refusal(&self) -> Result<()> {
        self.remove_marker(REFUSED)
    }

    fn mark_open(&self, boot: &str) -> Result<()> {
        self.mark(if self.synced { "synced" } else { "open" }, boot)?;
        for name in [REFUSED, DOUBT] {
            if self.path.join(name).exists() {
                self.remove_marker(name)?;
            }
        }
        Ok(())
    }

    fn create_marker(&self, name: &str) -> Result<()> {
        self.home.check()?;
        let marker = self.path.join(name);
        File::create(&marker).map_err(|error| Error::io(marker.display(), error))?;
        files::inherit_owner(&marker);
        sync_directory(&self.path)
    }

    fn mark(&self, how: &str, boot: &str) -> Result<()> {
        let boot = boot.replace(char::is_whitespace, "");
        let text = format!("{how} {boot} {}\n", place_of(&self.path));
        match self.write(STATE, &text) {
            // A full disk must not prevent reads. Without a marker, the next start assumes missing batches.
            Err(error) if error.kind() == ErrorKind::StorageFull => self.mark_unknown(),
            result => result,
        }
    }

    /// Marks a clean shutdown, unless a loss at the start is still not handled.
    pub(super) fn mark_clean(&self, last: Lsn) -> Result<()> {
        if self.in_doubt {
            return Ok(());
        }
        self.write(STATE, &format!("clean {last}\n"))
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        self.home.check()?;
        write_whole(&self.path, name, text.as_bytes())
    }

    /// Removes the marker, which needs no disk space. After a failed fsync, even this boot may lose data.
    pub(super) fn mark_unknown(&self) -> Result<()> {
        self.remove_marker(STATE)
    }

    fn remove_marker(&self, name: &str) -> Result<()> {
        let path = self.path.join(name);
        match self.home.remove_file(&path) {
            Err(error) if error.kind() != IoErrorKind::NotFound => {
                Err(Error::io(path.display(), error))
            }
            _ => sync_directory(&self.path),
        }
    }

    /// Writes the file if it is missing.
    pub(super) fn check_format(&self) -> Result<()> {
        let path = self.path.join(FORMAT);
        match fs::read_to_string(&path) {
            Ok(text) if text == FORMAT_TEXT => Ok(()),
            Ok(text) => Err(Error::new(
                ErrorKind::VersionMismatch,
                format!(
                    "data directory {} has the format {:?}, not {FORMAT_TEXT:?}: open it with the \
                        release that wrote it",
                    self.path.display(),
                    text
                ),
            )),
            Err(error) if error.kind() == IoErrorKind::NotFound => self.write(FORMAT, FORMAT_TEXT),
            Err(error) => Err(Error::io(path.display(), error)),
        }
    }
}

impl LastRun {
    /// Derives the guarantees for the next run. `boot` is the current boot id.
    pub(super) fn opening(&self, boot: &str) -> Opening {
        Opening {
            clean: matches!(self, Self::New | Self::Clean(_)),
            same_boot: matches!(self, Self::Open(_) | Self::Synced(_)) && self.ran_in(boot),
            synced: matches!(self, Self::Synced(_)),
        }
    }

    /// Whether the run ended without a shutdown, and the machine has not rebooted since.
    pub(super) fn ran_in(&self, boot: &str) -> bool {
        let boot = boot.replace(char::is_whitespace, "");
        match self {
            Self::Open(last_boot) | Self::Synced(last_boot) => {
                !boot.is_empty() && *last_boot == boot
            }
            // Damage in the log must not pass for a torn tail, which would cost the intact rest.
            Self::Doubt => true,
            Self::New | Self::Clean(_) => false,
        }
    }
}

/// A word that tells a data directory from a copy of it.
pub(super) fn place_of(path: &Path) -> String {
    let format = fs::metadata(path.join(FORMAT));
    format.map_or_else(|_| "unknown".to_owned(), |format| files::identity(&format))
}

fn lock_error(path: &Path, error: LockError) -> Error {
    let path = path.display();
    match error {
        LockError::Held { pid } if pid == std::process::id() => {
            let message = format!(
                "data directory {path} is already open in this process ({pid}): share that store, close it first, or \
                open the directory with attach"
            );
            Error::new(ErrorKind::Locked, message).with_detail(Detail::Locked { pid })
        }
        LockError::Held { pid } => {
            let holder = match pid {
                0 => "another process".to_owned(),
                _ => format!("process {pid}"),
            };
            let message = format!(
                "data directory {path} is open in {holder}: stop that process, use another path, or \
                open it with attach"
            );
            Error::new(ErrorKind::Locked, message).with_detail(Detail::Locked { pid })
        }
        LockError::Io(error) => Error::io(
            format_args!("data directory {path} cannot be written"),
            error,
        ),
    }
}

/// Makes created, renamed and removed files in a directory durable.
pub(super) fn sync_directory(path: &Path) -> Result<()> {
    files::open_directory(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|error| Error::io(format_args!("sync of {}", path.display()), error))
}

/// Replaces a small file atomically: after a crash it has either the old or the new content.
pub(super) fn write_whole(directory: &Path, name: &str, content: &[u8]) -> Result<()> {
    let draft = directory.join(format!("{name}.new"));
    let written = (|| {
        let mut file = files::options()
            .write(true)
            .create(true)
            .truncate(true)
            .open(&draft)?;
        files::inherit_owner(&draft);
        file.write_all(content)?;
        file.sync_all()?;
        files::rename(&draft, &directory.join(name))
    })();
    written.map_err(|error| {
        let _gone = fs::remove_file(&draft);
        Error::io(format_args!("{} in {}", name, directory.display()), error)
    })?;
    sync_directory(directory)
}

/// Rejects a directory that contains foreign files.
fn check_contents(path: &Path) -> Result<()> {
    let fault = |error| {
        Error::io(
            format_args!("data directory {} cannot be read", path.display()),
            error,
        )
    };
    let mut foreign = None;
    for entry in fs::read_dir(path).map_err(fault)? {
        let name = entry.map_err(fault)?.file_name();
        match name.to_str() {
            Some(FORMAT) => return Ok(()),
            // Leftovers of a first start that was killed early or of `rm data/*`, and a folder of new file systems.
            Some(LOCK | OWNER | "FORMAT.new" | ".gitignore" | "lost+found") => {}
            _ => foreign = Some(name),
        }
    }
    match foreign {
        None => Ok(()),
        Some(name) => Err(Error::invalid(format!(
            "{} is not a Ringkeep data directory, and not empty: it contains {name:?}. Set path to an \
                empty directory",
            path.display()
        ))),
    }
}

fn is_empty(path: &Path) -> Result<bool> {
    let mut entries = fs::read_dir(path).map_err(|error| Error::io(path.display(), error))?;
    Ok(entries.next().is_none())
}

/// Whether a folder contains anything but empty folders.
fn has_files(path: &Path) -> Result<bool> {
    let fault = |error| Error::io(path.display(), error);
    for entry in fs::read_dir(path).map_err(fault)? {
        let path = entry.map_err(fault)?.path();
        if !path.is_dir() || !is_empty(&path)? {
            return Ok(true);
        }
    }
    Ok(false)
}
