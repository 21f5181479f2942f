//! Tells whether a path still leads to the data directory that a process has opened.

use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use ringkeep_base::error::{Error, ErrorKind, Result};

const REPLACED: &str = "the data directory was deleted or moved while the store was open: restart all processes that use it";

/// The identity of the store in a directory. A copy of it has another one.
pub(super) fn identity(directory: &Path) -> std::io::Result<String> {
    let format = std::fs::metadata(directory.join("FORMAT"))?;
    Ok(ringkeep_platform::files::identity(&format))
}

/// The directory of one attached store. It has no lock, because a forked child reads it.
#[derive(Debug, Default)]
pub(super) struct Place {
    entered: OnceLock<String>,
    is_replaced: AtomicBool,
}

impl Place {
    /// Remembers the store that is in the directory now.
    pub(super) fn enter(&self, directory: &Path) {
        if let Ok(found) = identity(directory) {
            self.entered.get_or_init(|| found);
        }
    }

    /// Fails for good once the directory has had no store, or another one. Its data would seem to have vanished.
    pub(super) fn check(&self, directory: &Path) -> Result<()> {
        let differs = |entered: &String| match identity(directory) {
            Ok(found) => found != *entered,
            Err(error) => matches!(error.kind(), NotFound | NotADirectory),
        };
        if self.entered.get().is_some_and(differs) {
            self.is_replaced.store(true, Ordering::Release);
        }
        if self.is_replaced.load(Ordering::Acquire) {
            return Err(Error::new(ErrorKind::Io, REPLACED));
        }
        Ok(())
    }
}
