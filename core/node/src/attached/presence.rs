//! Tells whether a process is the last one that has a directory open. Each holds a shared lock on one file, which
//! also ends if the process is killed, whatever children it leaves.

use std::fs::{File, TryLockError};
use std::path::Path;

use ringkeep_base::error::{Error, Result};
use ringkeep_platform::files;
use ringkeep_platform::fork::UnsharedFile;

const FILE: &str = "attach.lock";
/// Locked by a process whose end will kill the others.
const END_FILE: &str = "attach.end";

/// Makes [`is_ending`] true for as long as this process lives.
pub(super) fn announce_end(directory: &Path) {
    let path = directory.join(END_FILE);
    if let Ok(file) = UnsharedFile::open(|| File::create(&path))
        && file.file().try_lock().is_ok()
    {
        files::inherit_owner(&path);
        std::mem::forget(file);
    }
}

pub(super) fn is_ending(directory: &Path) -> bool {
    File::open(directory.join(END_FILE)).is_ok_and(|file| file.try_lock_shared().is_err())
}

/// This process's lock. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct Presence(UnsharedFile);

impl Presence {
    /// Returns `None` for the moment in which another process asks whether it is the last.
    pub(crate) fn enter(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(FILE);
        let fault = |error| Error::io(path.display(), error);
        let mut options = files::options();
        options.write(true).create(true).truncate(false);
        let file = UnsharedFile::open(|| options.open(&path)).map_err(fault)?;
        files::inherit_owner(&path);
        match file.file().try_lock_shared() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(fault(error)),
        }
    }

    /// Ends this presence, and returns whether no other process has one. If several processes ask at once, it is
    /// true for at least one.
    pub(super) fn is_last(&self) -> bool {
        let is_last = files::unlock(self.0.file()).is_ok() && self.0.file().try_lock().is_ok();
        files::unlock(self.0.file()).is_ok() && is_last
    }

    /// Begins this presence again after `is_last`, unless another process is just asking.
    pub(super) fn resume(&self) {
        let _locked = self.0.file().try_lock_shared();
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        // A child that has skipped the fork hook shares the open file, so closing it may not release the lock.
        let _released = files::unlock(self.0.file());
    }
}
