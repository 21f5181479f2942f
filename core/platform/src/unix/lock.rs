//! The lock of a data directory. It consists of two file locks, as neither type suffices alone:
//!
//! - `flock` on `LOCK` excludes a second engine in the same process. Forked children inherit it, and keep it
//!   after their parent has died.
//! - A record lock (`fcntl`) on `OWNER` excludes other processes and ends with its process. It has no effect
//!   within one process. Closing any descriptor of the file releases the lock, so a process that holds it
//!   never reopens the file.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use crate::LockError;

/// Locked with `flock`. Contains the holder's pid as text.
pub const LOCK: &str = "LOCK";
/// Locked with `fcntl`.
pub const OWNER: &str = "OWNER";
/// Held while a thread takes a lock, until it has written the pid. Other threads of this process then see that
/// the holder is alive.
static TAKING: Mutex<()> = Mutex::new(());
/// Time limit for that, in milliseconds. In a forked child, the thread that held `TAKING` may not exist.
const WRITE_TIMEOUT_MS: u32 = 2_000;

fn take_turn() -> Option<MutexGuard<'static, ()>> {
    for _ in 0..WRITE_TIMEOUT_MS {
        if let Ok(turn) = TAKING.try_lock() {
            return Some(turn);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    None
}

/// A locked directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct Lock {
    lock: File,
    owner: File,
    directory: PathBuf,
}

impl Lock {
    /// Locks a directory.
    pub fn take(path: &Path) -> Result<Self, LockError> {
        let _turn = take_turn();
        let mut lock = open(path, LOCK)?;
        let is_free = try_lock(flock(&lock, FlockOperation::NonBlockingLockExclusive))?;
        if !is_free && holder(&mut lock) == Some(std::process::id()) {
            return Err(locked(&mut lock));
        }
        let owner = open(path, OWNER)?;
        if !try_lock(fcntl_lock(&owner, FlockOperation::NonBlockingLockExclusive))? {
            return Err(locked(&mut lock));
        }
        if !is_free {
            // The holder has died, but a child that it forked still has the `flock`.
            lock = replace(path)?;
        } else if !is_same(&lock, path)? {
            return Err(locked(&mut lock));
        }
        let pid = format!("{}\n", std::process::id());
        let written = lock
            .set_len(0)
            .and_then(|()| lock.write_all(pid.as_bytes()));
        match written {
            // The pid is only informative, so a full disk does not prevent opening.
            Err(error)
                if ![ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind()) =>
            {
                Err(error.into())
            }
            _ => Ok(Self {
                lock,
                owner,
                directory: path.to_owned(),
            }),
        }
    }

    /// Whether the files of the lock were deleted, moved or replaced. It then excludes nobody.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        let Ok(own) = self.owner.metadata() else {
            return false;
        };
        match fs::metadata(self.directory.join(OWNER)) {
            Ok(named) => named.ino() != own.ino(),
            Err(error) => error.kind() == ErrorKind::NotFound || own.nlink() == 0,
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
    let path = path.join(name);
    let file = super::files::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)?;
    super::files::inherit_owner(&path);
    Ok(file)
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

fn locked(lock: &mut File) -> LockError {
    let _rewound = std::io::Seek::rewind(lock);
    let pid = holder(lock).unwrap_or(0);
    LockError::Held { pid }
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
