//! Values from files that are read again when a file changes. New certificates thus need no restart.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use crate::sync::Mutex;

use super::error::Result;

/// Modification time and length of a file. If either differs, the file has changed.
type Seen = Option<(SystemTime, u64)>;

/// A value that was read from files.
#[derive(Debug)]
pub struct Reread<T> {
    files: Vec<PathBuf>,
    last: Mutex<Last<T>>,
}

/// The last successful read.
#[derive(Debug)]
struct Last<T> {
    seen: Vec<Seen>,
    value: T,
    /// Why the changed files could not be read since. Each reason is logged once.
    failure: Option<String>,
}

impl<T: Clone> Reread<T> {
    /// Reads the files.
    ///
    /// # Errors
    /// The error of `read`.
    pub fn new(files: Vec<PathBuf>, read: impl FnOnce() -> Result<T>) -> Result<Self> {
        let seen = seen(&files);
        Ok(Self {
            files,
            last: Mutex::new(Last {
                seen,
                value: read()?,
                failure: None,
            }),
        })
    }

    /// Returns the current value. If the changed files are unusable, logs an error and keeps the old value.
    /// The next call tries again: the process may only have been out of file descriptors for a moment.
    pub fn current(&self, what: &str, read: impl FnOnce() -> Result<T>) -> T {
        let mut last = self.last.lock();
        let seen = seen(&self.files);
        if last.seen != seen {
            match read() {
                Ok(value) => {
                    *last = Last {
                        seen,
                        value,
                        failure: None,
                    }
                }
                Err(error) if last.failure.as_deref() == Some(error.message()) => {}
                Err(error) => {
                    let reason = error.message();
                    tracing::error!(
                        what,
                        reason,
                        "cannot load the changed files; the old ones stay in use"
                    );
                    last.failure = Some(reason.to_owned());
                }
            }
        }
        last.value.clone()
    }
}

fn seen(files: &[PathBuf]) -> Vec<Seen> {
    let seen = |path: &PathBuf| {
        let found = fs::metadata(path).ok()?;
        Some((found.modified().ok()?, found.len()))
    };
    files.iter().map(seen).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    #[test]
    fn changed_files_are_read_again_until_that_succeeds() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("tokens");
        fs::write(&file, "valid").unwrap();
        let tokens = Reread::new(vec![file.clone()], || Ok("valid")).unwrap();
        fs::write(&file, "revoked").unwrap();
        // The process is out of file descriptors (EMFILE).
        let failure = || Error::io("tokens", std::io::Error::from_raw_os_error(24));
        assert_eq!(tokens.current("tokens", || Err(failure())), "valid");
        assert_eq!(tokens.current("tokens", || Ok("revoked")), "revoked");
        assert_eq!(
            tokens.current("tokens", || Err(failure())),
            "revoked",
            "the file has not changed since"
        );
    }
}
