//! The transport over Unix domain sockets, for processes on one machine. File permissions control the access;
//! peers are not authenticated otherwise.

use std::fs::{self, Permissions};
use std::io;
use std::ops::Deref;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{Mode, OFlags};
use tokio::net::{UnixListener, UnixStream};

use super::inherited::close_in_children;
use super::plain::Plain;
use super::{Arriving, Duplex, Limits, Listener, TcpTransport, Transport, check_descriptors};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, Result};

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

/// A transport over Unix domain sockets. Addresses are file paths.
#[derive(Clone, Debug)]
pub struct LocalTransport(TcpTransport);

impl LocalTransport {
    /// Creates a transport whose tasks run in `env`.
    #[must_use]
    pub fn new(env: &Env, limits: Limits) -> Self {
        Self(TcpTransport::new(env, limits))
    }

    fn duplex(&self, stream: UnixStream, remote: &str) -> Duplex {
        close_in_children(&stream);
        let (reader, writer) = stream.into_split();
        self.0
            .plain(reader, Plain::Local(writer), remote.to_owned())
    }
}

impl Transport for LocalTransport {
    fn dial<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Duplex>> {
        Box::pin(async move {
            let failed = |error| Error::io(format!("dialing {path}"), error);
            let short = SocketPath::new(Path::new(path)).map_err(failed)?;
            Ok(self.duplex(UnixStream::connect(&*short).await.map_err(failed)?, path))
        })
    }

    /// Listens on a path and replaces an existing socket. The permissions of the directory protect it.
    fn listen<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = bind(Path::new(path));
            let listener =
                listener.map_err(|error| Error::io(format!("listening on {path}"), error))?;
            Ok(Box::new(Accepting {
                transport: self.clone(),
                listener,
                path: path.to_owned(),
            }) as Box<dyn Listener>)
        })
    }
}

/// Binds a socket that only its owner can open. It gets its final name after its permissions are set.
fn bind(path: &Path) -> io::Result<UnixListener> {
    let made = path.with_extension("new");
    match fs::remove_file(&made) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&*SocketPath::new(&made)?)?;
    close_in_children(&listener);
    fs::set_permissions(&made, Permissions::from_mode(0o600))?;
    fs::rename(&made, path)?;
    Ok(listener)
}

struct Accepting {
    transport: LocalTransport,
    listener: UnixListener,
    path: String,
}

impl Listener for Accepting {
    fn address(&self) -> String {
        self.path.clone()
    }

    fn accept(&mut self) -> BoxFuture<'_, Result<Arriving>> {
        Box::pin(async move {
            let accepted = self.listener.accept().await;
            let (stream, _) = accepted
                .map_err(|error| Error::io(format!("accepting on {}", self.path), error))?;
            check_descriptors(&stream)?;
            let duplex = self.transport.duplex(stream, "a process of this machine");
            Ok(Arriving {
                address: None,
                proving: Box::pin(std::future::ready(Ok(duplex))),
            })
        })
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
