//! The sending half of a socket without TLS, either TCP or a Unix domain socket.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};

use rustix::net::{self, SendAncillaryBuffer, SendFlags};
use tokio::io::Interest;
use tokio::net::{tcp, unix};

/// Suppresses SIGPIPE. On Apple systems the standard library sets this when it creates the socket.
#[cfg(target_vendor = "apple")]
const QUIETLY: SendFlags = SendFlags::empty();
#[cfg(not(target_vendor = "apple"))]
const QUIETLY: SendFlags = SendFlags::NOSIGNAL;

pub(super) enum Plain {
    Tcp(tcp::OwnedWriteHalf),
    Local(unix::OwnedWriteHalf),
}

impl Plain {
    /// Writes as many parts as the socket accepts. A plain vectored write to a closed peer raises SIGPIPE,
    /// which kills the process unless it is ignored. Rust, Python and Node.js ignore it; C programs may not.
    pub(super) fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => {
                let socket = socket.as_ref();
                socket.try_io(Interest::WRITABLE, || send(socket.as_fd(), parts))
            }
            Self::Local(socket) => {
                let socket = socket.as_ref();
                socket.try_io(Interest::WRITABLE, || send(socket.as_fd(), parts))
            }
        }
    }

    /// Waits until the socket accepts more data.
    pub(super) async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.writable().await,
            Self::Local(socket) => socket.writable().await,
        }
    }
}

fn send(socket: BorrowedFd<'_>, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    Ok(match parts {
        // The kernel takes longer for a list.
        [part] => net::send(socket, part, QUIETLY)?,
        parts => net::sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), QUIETLY)?,
    })
}
