//! Connections between the processes of one machine, over Unix domain sockets. File permissions control the access;
//! peers are not authenticated otherwise.

use std::fs::{self, Permissions};
use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{Mode, OFlags};
use tokio::net::{UnixListener, UnixStream};

use super::fork::close_in_children;

/// A connection.
pub type Stream = UnixStream;
/// Its sending half.
pub type WriteHalf = tokio::net::unix::OwnedWriteHalf;

/// Maximum length of a socket path that every operating system accepts.
const PATH_BYTES_MAX: usize = 100;

/// Linux has a link here to every file that the process has open.
const OPEN_FILES: &str = "/proc/self/fd";

/// A path for binding or connecting a Unix socket, which works around the length limit of such paths.
#[derive(Debug)]
struct SocketPath {
    path: PathBuf,
    // Keeps the path valid.
    _directory: Option<ShortDirectory>,
}

/// A short name of a directory, valid until this is dropped.
#[derive(Debug)]
enum ShortDirectory {
    /// The name in `/proc/self/fd`, on Linux.
    Open(OwnedFd),
    /// A symbolic link in the directory for temporary files.
    Link(PathBuf),
}

impl SocketPath {
    /// Uses the path itself, or if it is too long, a short name of its directory.
    ///
    /// # Errors
    /// The error of opening the directory or of creating a link to it.
    fn new(path: &Path) -> io::Result<Self> {
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        if path.as_os_str().as_bytes().len() <= PATH_BYTES_MAX {
            return Ok(Self {
                path: path.to_owned(),
                _directory: None,
            });
        }
        let directory = if Path::new(OPEN_FILES).exists() {
            let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
            ShortDirectory::Open(rustix::fs::open(directory, flags, Mode::empty())?)
        } else {
            ShortDirectory::link(directory)?
        };
        Ok(Self {
            path: directory.path().join(name),
            _directory: Some(directory),
        })
    }
}

impl ShortDirectory {
    fn link(directory: &Path) -> io::Result<Self> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let directory = std::path::absolute(directory)?;
        loop {
            let number = COUNT.fetch_add(1, Ordering::Relaxed);
            let link =
                std::env::temp_dir().join(format!("ringkeep-{}-{number}", std::process::id()));
            match symlink(&directory, &link) {
                // A killed process with the same id has left its link.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                result => return result.map(|()| Self::Link(link)),
            }
        }
    }

    fn path(&self) -> PathBuf {
        match self {
            Self::Open(directory) => Path::new(OPEN_FILES).join(directory.as_raw_fd().to_string()),
            Self::Link(link) => link.clone(),
        }
    }
}

impl Drop for ShortDirectory {
    fn drop(&mut self) {
        if let Self::Link(link) = self {
            let _best_effort = fs::remove_file(link);
        }
    }
}

impl Deref for SocketPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

/// Connects to the listener of a path.
pub async fn connect(path: &Path) -> io::Result<Stream> {
    let short = SocketPath::new(path)?;
    UnixStream::connect(&*short).await
}

/// Accepts connections.
pub struct Listener(UnixListener);

impl Listener {
    /// Listens on a path that only its owner can use, and replaces an earlier listener. The socket gets its final name
    /// after its permissions are set.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let made = path.with_extension("new");
        match fs::remove_file(&made) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(&*SocketPath::new(&made)?)?;
        close_in_children(&listener);
        fs::set_permissions(&made, Permissions::from_mode(0o600))?;
        super::files::inherit_owner(&made);
        fs::rename(&made, path)?;
        Ok(Self(listener))
    }

    /// Waits for the next connection.
    pub async fn accept(&self) -> io::Result<Arrival> {
        let (stream, _) = self.0.accept().await?;
        Ok(Arrival(stream))
    }
}

/// An accepted connection.
pub struct Arrival(Stream);

impl Arrival {
    /// Returns the connection at once: the kernel has checked that the peer may use the path.
    pub async fn admit(self) -> io::Result<Stream> {
        Ok(self.0)
    }
}

impl AsFd for Arrival {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_shortens_the_path_of_a_socket_until_it_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let deep = directory.path().join("d".repeat(PATH_BYTES_MAX));
        fs::create_dir(&deep).unwrap();
        let link = ShortDirectory::link(&deep).unwrap();
        let short = link.path();
        std::os::unix::net::UnixListener::bind(short.join("socket")).unwrap();
        assert!(deep.join("socket").exists());
        drop(link);
        assert!(!short.exists());
    }
}
