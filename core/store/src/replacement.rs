//! Replaces a file atomically: writes a temporary file and renames it when it is complete. If that fails, the
//! old file is unchanged.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Paths that refer to open files.
const OPEN: [&str; 4] = ["/dev/fd", "/dev/stdout", "/dev/stderr", "/proc"];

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
        let open = OPEN.iter().any(|open| place.starts_with(open));
        let special = fs::metadata(place).is_ok_and(|there| !there.is_file());
        !(open || special)
    }

    /// Creates the temporary file. It gets the permissions of the file that it replaces; a new file is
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
        let mode = there.as_ref().map_or(0o600, |there| there.mode() & 0o777);
        let path = place.with_file_name(format!(".ringkeep-{unique:016x}"));
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path)?;
        let begun = Self { file, path, place };
        if let Some(there) = there {
            // Set them again, because the umask may have removed some bits.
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
        fs::rename(&self.path, &self.place)?;
        let directory = self
            .place
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // Fails after `finish`, because the file has been renamed.
        let _removed = fs::remove_file(&self.path);
    }
}
