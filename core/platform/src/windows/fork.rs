//! Windows has no fork, and child processes inherit no socket of ours. So there is nothing to do.

use std::fs::File;
use std::io;
use std::os::windows::io::AsSocket;

/// An ordinary file.
#[derive(Debug)]
pub struct UnsharedFile(File);

impl UnsharedFile {
    /// Opens it.
    pub fn open(open: impl FnOnce() -> io::Result<File>) -> io::Result<Self> {
        open().map(Self)
    }

    /// The file itself.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.0
    }
}

/// Returns true: the handler runs in every forked child.
#[must_use]
pub fn on_fork(_handler: extern "C" fn()) -> bool {
    true
}

/// Does nothing.
pub fn close_in_children(_socket: &impl AsSocket) {}

/// Does nothing.
pub fn close_files_on_fork() {}
