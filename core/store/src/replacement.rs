//! Replaces a file atomically: writes a temporary file and renames it when it is complete. If that fails, the
//! old file is unchanged.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use ringkeep_platform::files;

/// The temporary file, in the directory of its target. Dropping it unfinished deletes it.
#[derive(Debug)]
pub struct Replacement {
    file: File,
    /// The path of the temporary file.
    path: PathBuf,
    /// The path of the target.
    place: PathBuf,
}

impl Replacement {
    /// Whether the target can be replaced. Pipes, devices and open files must be written directly.
    #[must_use]
    pub fn suits(place: &Path) -> bool {
        let is_special = || fs::metadata(place).is_ok_and(|there| !there.is_file());
        !(files::names_stream(place) || is_special())
    }

    /// Creates the temporary file. On Unix, it gets the permissions of the file that it replaces. Otherwise it is
    /// readable only by its owner. `unique` makes its name unique.
    pub fn begin(place: &Path, unique: u64) -> io::Result<Self> {
        // Replace the target of a symbolic link, not the link.
        let place = fs::canonicalize(place).unwrap_or_else(|_| place.to_owned());
        // Check that the file is writable, because a rename succeeds even if it is not.
        let there = match OpenOptions::new().write(true).open(&place) {
            Ok(there) => Some(there.metadata()?.permissions()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let path = place.with_file_name(format!(".ringkeep-{unique:016x}"));
        let file = files::create_private(&path)?;
        let begun = Self { file, path, place };
        if let Some(there) = there {
            begun.file.set_permissions(there)?;
        }
        Ok(begun)
    }

    /// Returns a handle to the temporary file.
    pub fn file(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Syncs the file to disk and moves it to its target.
    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()?;
        files::rename(&self.path, &self.place)?;
        let directory = self
            .place
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());
        files::open_directory(directory.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // Fails after `finish`, because the file has been renamed.
        let _removed = fs::remove_file(&self.path);
    }
}
