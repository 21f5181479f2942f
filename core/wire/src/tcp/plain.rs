//! The sending half of a socket without TLS, to another machine or within this one.

use std::io::{self, IoSlice};

use ringkeep_platform::local;
use ringkeep_platform::net::send;
use tokio::io::Interest;
use tokio::net::tcp;

pub(super) enum Plain {
    Tcp(tcp::OwnedWriteHalf),
    Local(local::WriteHalf),
}

impl Plain {
    /// Writes as many parts as the socket accepts.
    pub(super) fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => {
                let socket = socket.as_ref();
                socket.try_io(Interest::WRITABLE, || send(socket, parts))
            }
            Self::Local(socket) => {
                let socket = socket.as_ref();
                socket.try_io(Interest::WRITABLE, || send(socket, parts))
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
