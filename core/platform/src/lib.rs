//! The calls of the operating system that differ between Unix and Windows. The folders `unix` and `windows` have the
//! same modules with the same items, so other crates need no `cfg`. Decision 0065 explains the choices for Windows.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use unix as system;
#[cfg(windows)]
use windows as system;

pub use system::{child, console, files, fork, local, lock, machine, net, signal, sigterm};

/// The space of a disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// The size of the disk.
    pub total: u64,
    /// The part that this user may still fill.
    pub free: u64,
}

/// The reason why a directory cannot be locked.
#[derive(Debug)]
pub enum LockError {
    /// This process or another one holds the lock.
    Held {
        /// The id of that process; 0 if it is unknown.
        pid: u32,
    },
    /// The files of the lock cannot be used.
    Io(std::io::Error),
}

impl From<std::io::Error> for LockError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}
