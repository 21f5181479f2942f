//! The lock of a data directory. A lock of Windows belongs to one handle, so it excludes other processes and this one
//! alike. It also keeps others from reading its file, so the holder's pid has a file of its own.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;

use super::files;
use crate::LockError;

/// Contains the holder's pid as text.
pub const LOCK: &str = "LOCK";
/// The locked file.
pub const OWNER: &str = "OWNER";

/// A locked directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct Lock(File);

impl Lock {
    /// Locks a directory.
    pub fn take(path: &Path) -> Result<Self, LockError> {
        let owner = files::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path.join(OWNER))?;
        match owner.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = fs::read_to_string(path.join(LOCK)).unwrap_or_default();
                let pid = text.trim().parse().unwrap_or(0);
                return Err(LockError::Held { pid });
            }
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        let lock = Self(owner);
        match fs::write(path.join(LOCK), format!("{}\n", std::process::id())) {
            // The pid is only informative, so a full disk does not prevent opening.
            Err(error)
                if ![ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind()) =>
            {
                Err(error.into())
            }
            _ => Ok(lock),
        }
    }

    /// Whether the files of the lock were deleted. Windows does not tell.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        false
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Windows may take its time to release the lock of a closed file.
        let _released = files::unlock(&self.0);
    }
}
