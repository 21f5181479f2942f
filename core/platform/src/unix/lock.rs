//! The lock of a data directory. `flock` belongs to one open file, so it excludes other processes and this one alike.
//! A record lock (`fcntl`) would end as soon as any code of the process has read the file, as bundlers and backups do.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::fork::UnsharedFile;
use crate::LockError;

/// Contains the holder's pid as text.
pub const LOCK: &str = "LOCK";
/// The locked file.
pub const OWNER: &str = "OWNER";

/// A locked directory. Dropping it releases the lock. Forked children close its files, or they would keep the lock
/// after their parent has died.
#[derive(Debug)]
pub struct Lock {
    owner: UnsharedFile,
    /// Locked, too, in case somebody deletes the file. On a network file system, that excludes only this machine.
    folder: UnsharedFile,
    directory: PathBuf,
    pid: u32,
}

impl Lock {
    /// Locks a directory.
    pub fn take(path: &Path) -> Result<Self, LockError> {
        let mut pid_file = open(path, LOCK)?;
        let lock = Self {
            owner: UnsharedFile::open(|| open(path, OWNER))?,
            folder: UnsharedFile::open(|| File::open(path))?,
            directory: path.to_owned(),
            pid: std::process::id(),
        };
        // Some file systems cannot lock a directory.
        if !try_lock(&lock.owner)? || !try_lock(&lock.folder).unwrap_or(true) {
            let mut text = String::new();
            let _unreadable = pid_file.read_to_string(&mut text);
            let pid = text.trim().parse().unwrap_or(0);
            return Err(LockError::Held { pid });
        }
        let text = format!("{}\n", lock.pid);
        let written = pid_file
            .write_all(text.as_bytes())
            .and_then(|()| pid_file.set_len(text.len() as u64));
        match written {
            // The pid is only informative, so a full disk does not prevent opening.
            Err(error)
                if ![ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind()) =>
            {
                Err(error.into())
            }
            _ => Ok(lock),
        }
    }

    /// Whether the locked file was deleted, moved or replaced. It then excludes nobody.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        let Ok(own) = self.owner.file().metadata() else {
            return false;
        };
        match fs::metadata(self.directory.join(OWNER)) {
            Ok(named) => named.ino() != own.ino(),
            Err(error) => error.kind() == ErrorKind::NotFound || own.nlink() == 0,
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A child that has skipped the fork hook shares the open files. It must neither keep the lock nor release it.
        if self.pid == std::process::id() {
            for locked in [&self.folder, &self.owner] {
                let _released = flock(locked.file(), FlockOperation::Unlock);
            }
        }
    }
}

fn open(path: &Path, name: &str) -> io::Result<File> {
    let path = path.join(name);
    let mut options = super::files::options();
    options.read(true).write(true).create(true).truncate(false);
    let file = options.open(&path)?;
    super::files::inherit_owner(&path);
    Ok(file)
}

fn try_lock(file: &UnsharedFile) -> io::Result<bool> {
    match flock(file.file(), FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
