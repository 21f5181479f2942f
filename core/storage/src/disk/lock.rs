//! The lock of a data directory. It consists of two file locks, as neither type suffices alone:
//!
//! - `flock` on `LOCK` excludes a second engine in the same process. Forked children inherit it, and keep it
//!   after their parent has died.
//! - A record lock (`fcntl`) on `OWNER` excludes other processes and ends with its process. It has no effect
//!   within one process. Closing any descriptor of the file releases the lock, so a process that holds it
//!   never reopens the file.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::sync::{Mutex, MutexGuard};

/// Locked with `flock`. Contains the holder's pid as text.
pub(super) const LOCK: &str = "LOCK";
/// Locked with `fcntl`.
pub(super) const OWNER: &str = "OWNER";
/// Held while a thread takes a lock, until it has written the pid. Other threads of this process then see that
/// the holder is alive.
static TAKING: Mutex<()> = Mutex::new(());
/// Time limit for that, in milliseconds. In a forked child, the thread that held `TAKING` may not exist.
const WRITE_TIMEOUT_MS: u32 = 2_000;

fn take_turn() -> Option<MutexGuard<'static, ()>> {
    for _ in 0..WRITE_TIMEOUT_MS {
        if let Some(turn) = TAKING.try_lock() {
            return Some(turn);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    None
}

/// A locked directory. Dropping it releases the lock.
#[derive(Debug)]
pub(super) struct Lock {
    lock: File,
    _owner: File,
}

impl Lock {
    /// Locks a directory.
    ///
    /// # Errors
    /// `Locked` with the holder's pid, `Io`.
    pub(super) fn take(path: &Path) -> Result<Self> {
        let context = || format!("data directory {} cannot be written", path.display());
        let fault = |error| Error::io(context(), error);
        let _turn = take_turn();
        let mut lock = open(path, LOCK).map_err(fault)?;
        let is_free =
            try_lock(flock(&lock, FlockOperation::NonBlockingLockExclusive)).map_err(fault)?;
        if !is_free && holder(&mut lock) == Some(std::process::id()) {
            return Err(locked(path, &mut lock));
        }
        let owner = open(path, OWNER).map_err(fault)?;
        if !try_lock(fcntl_lock(&owner, FlockOperation::NonBlockingLockExclusive)).map_err(fault)? {
            return Err(locked(path, &mut lock));
        }
        if !is_free {
            // The holder has died, but a child that it forked still has the `flock`.
            lock = replace(path).map_err(fault)?;
        } else if !is_same(&lock, path).map_err(fault)? {
            return Err(locked(path, &mut lock));
        }
        let pid = format!("{}\n", std::process::id());
        let written = lock
            .set_len(0)
            .and_then(|()| lock.write_all(pid.as_bytes()));
        match written.map_err(fault) {
            // The pid is only informative, so a full disk does not prevent opening.
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error),
            _ => Ok(Self {
                lock,
                _owner: owner,
            }),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Unlock explicitly: a forked child may share the open file, so closing it may not release the lock.
        let _released = flock(&self.lock, FlockOperation::Unlock);
    }
}

fn open(path: &Path, name: &str) -> std::io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path.join(name))
}

fn try_lock(result: rustix::io::Result<()>) -> std::io::Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK | Errno::ACCESS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn holder(lock: &mut File) -> Option<u32> {
    let mut text = String::new();
    let _unreadable = lock.read_to_string(&mut text);
    text.trim().parse().ok()
}

fn locked(path: &Path, lock: &mut File) -> Error {
    let _rewound = std::io::Seek::rewind(lock);
    let pid = holder(lock).unwrap_or(0);
    let message = format!(
        "data directory {} is open in process {pid}: stop that process, use another path, or let all \
        processes open it with attach",
        path.display()
    );
    Error::new(ErrorKind::Locked, message).with_detail(Detail::Locked { pid })
}

/// Replaces `LOCK` by a new file that is already locked.
fn replace(path: &Path) -> std::io::Result<File> {
    const NEW: &str = "LOCK.new";
    let _left_over = fs::remove_file(path.join(NEW));
    let lock = open(path, NEW)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
    fs::rename(path.join(NEW), path.join(LOCK))?;
    Ok(lock)
}

/// Whether `LOCK` still names the locked file. Another process may have replaced it.
fn is_same(lock: &File, path: &Path) -> std::io::Result<bool> {
    Ok(lock.metadata()?.ino() == fs::metadata(path.join(LOCK))?.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_many_threads_gets_the_lock() {
        for _ in 0..100 {
            let directory = tempfile::tempdir().unwrap();
            let taken: Vec<_> = std::thread::scope(|threads| {
                let take = || Lock::take(directory.path());
                let threads: Vec<_> = (0..8).map(|_| threads.spawn(take)).collect();
                threads
                    .into_iter()
                    .map(|thread| thread.join().unwrap())
                    .collect()
            });
            assert_eq!(taken.iter().filter(|taken| taken.is_ok()).count(), 1);
        }
    }
}
