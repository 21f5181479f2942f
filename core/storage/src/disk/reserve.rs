//! Reserved disk space, a file that is deleted when the disk is full. From then on, only writes that free
//! space and writes of node metadata are accepted, until there is room for the file again. So a full disk
//! never prevents deletes, compactions, or a restart.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_platform::files;

/// Name of the file.
pub(super) const RESERVE: &str = "RESERVE";
/// File size in bytes, unless the disk is small.
const BYTES: u64 = 16 << 20;
/// The file takes at most 1/16 of the disk.
const PART: u64 = 16;

/// The size of the disk of a directory. Unlimited if it is unknown.
pub(super) fn disk_bytes(path: &Path) -> u64 {
    files::disk_space(path).map_or(u64::MAX, |disk| disk.total)
}

/// The reserve of one engine.
#[derive(Debug)]
pub(super) struct Reserve {
    path: PathBuf,
    bytes: u64,
    spent: AtomicBool,
}

impl Reserve {
    /// Creates the reserve in the data directory `path`, or finds that of an earlier run.
    pub(super) fn open(path: &Path) -> Self {
        let bytes = BYTES.min(disk_bytes(path) / PART);
        let reserve = Self {
            path: path.join(RESERVE),
            bytes,
            spent: AtomicBool::new(true),
        };
        let _full = reserve.restore();
        reserve
    }

    /// Whether the reserve is in use: the disk was full and has not had enough space since.
    pub(super) fn is_spent(&self) -> bool {
        self.spent.load(Ordering::Acquire)
    }

    /// Releases the reserve for a write that found no space. Returns false if it was released before.
    pub(super) fn spend(&self) -> bool {
        !self.spent.swap(true, Ordering::AcqRel) && fs::remove_file(&self.path).is_ok()
    }

    /// Releases the reserve if background work failed with `StorageFull`.
    pub(super) fn relieve<T>(&self, result: &Result<T>) {
        if result
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::StorageFull)
        {
            self.spend();
        }
    }

    /// Recreates the reserve if twice its size is free. Returns whether it exists now.
    pub(super) fn restore(&self) -> bool {
        if !self.is_spent() {
            return true;
        }
        let made = fs::metadata(&self.path).is_ok_and(|file| file.len() >= self.bytes)
            || self.spare_bytes() > 0 && self.fill().is_ok();
        if made {
            self.spent.store(false, Ordering::Release);
        }
        made
    }

    /// The bytes that are free beyond those that the reserve needs to return.
    pub(super) fn spare_bytes(&self) -> u64 {
        self.free_bytes().saturating_sub(2 * self.bytes)
    }

    fn free_bytes(&self) -> u64 {
        let disk = self.path.parent().and_then(files::disk_space);
        disk.map_or(u64::MAX, |disk| disk.free)
    }

    fn fill(&self) -> io::Result<()> {
        let file = files::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&self.path)?;
        files::inherit_owner(&self.path);
        files::allocate(&file, self.bytes).inspect_err(|_| {
            let _gone = fs::remove_file(&self.path);
        })
    }
}
