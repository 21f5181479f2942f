//! Keeps an engine from changing the files of another store. It names its files by their paths, and somebody may move
//! its directory away and put another one there. So each step that creates, replaces or removes a file checks first.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringkeep_base::error::{Error, Result};
use ringkeep_platform::files;

pub(super) const REPLACED: &str = "the data directory or a folder in it was deleted or moved while the store was open: restart all processes that use it";

/// The path of a data directory, and the identity that it had at the start.
#[derive(Clone, Debug)]
pub(super) struct Home(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    directory: PathBuf,
    identity: String,
    /// It stays set if the directory returns, because its files may have seemed to be missing or damaged meanwhile.
    was_replaced: AtomicBool,
}

impl Home {
    pub(super) fn of(directory: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(Inner {
            directory: directory.to_owned(),
            identity: files::identity(&fs::metadata(directory)?),
            was_replaced: AtomicBool::new(false),
        })))
    }

    /// Whether the path leads to another directory or to none, now or at an earlier call.
    pub(super) fn is_replaced(&self) -> bool {
        let differs = match fs::metadata(&self.0.directory) {
            Ok(found) => files::identity(&found) != self.0.identity,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        self.0.was_replaced.fetch_or(differs, Ordering::AcqRel) || differs
    }

    pub(super) fn check_io(&self) -> io::Result<()> {
        if self.is_replaced() {
            return Err(io::Error::other(REPLACED));
        }
        Ok(())
    }

    /// Like `check_io`, with the path in the error.
    pub(super) fn check(&self) -> Result<()> {
        self.check_io()
            .map_err(|error| Error::io(self.0.directory.display(), error))
    }

    pub(super) fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.check_io()?;
        fs::remove_file(path)
    }
}
