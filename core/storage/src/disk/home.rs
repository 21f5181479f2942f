//! Keeps an engine from changing the files of another store. It names its files by their paths, and somebody may move
//! its directory away and put another one there. So each step that creates, replaces or removes a file checks first.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringkeep_base::error::{Error, Result};
use ringkeep_platform::files;

pub(super) const REPLACED: &str = "the data directory or a folder in it was deleted or moved while the store was open: restart all processes that use it";

/// The path of a data directory, and the identity that it had at the start.
#[derive(Clone, Debug)]
pub(super) struct Home(Arc<(PathBuf, String)>);

impl Home {
    pub(super) fn of(directory: &Path) -> io::Result<Self> {
        let identity = files::identity(&fs::metadata(directory)?);
        Ok(Self(Arc::new((directory.to_owned(), identity))))
    }

    /// Fails unless the path still leads to that directory.
    pub(super) fn check_io(&self) -> io::Result<()> {
        let (directory, identity) = &*self.0;
        match fs::metadata(directory) {
            Ok(found) if files::identity(&found) == *identity => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Err(io::Error::other(REPLACED)),
        }
    }

    /// Like `check_io`, with the path in the error.
    pub(super) fn check(&self) -> Result<()> {
        let (directory, _) = &*self.0;
        self.check_io()
            .map_err(|error| Error::io(directory.display(), error))
    }

    pub(super) fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.check_io()?;
        fs::remove_file(path)
    }
}
