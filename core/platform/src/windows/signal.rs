//! A socket that can be made readable. It is one end of a connection on loopback, because `select`, `WSAPoll` and
//! libuv accept only sockets.

use std::ffi::c_int;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::windows::io::AsRawSocket;
use std::sync::atomic::{AtomicBool, Ordering};

/// Does nothing: Windows starts a thread of its own for each event of the console.
pub fn leave_to_application() {}

/// Readable between `raise` and `clear`. The two must not run at the same time.
#[derive(Debug)]
pub struct SignalFd {
    read: TcpStream,
    write: TcpStream,
    number: c_int,
    is_raised: AtomicBool,
}

impl SignalFd {
    /// Creates one that is not readable.
    pub fn new() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let write = TcpStream::connect(listener.local_addr()?)?;
        write.set_nodelay(true)?;
        let read = loop {
            // Another process may have been quicker.
            let (stream, peer) = listener.accept()?;
            if peer == write.local_addr()? {
                break stream;
            }
        };
        Ok(Self {
            // Only the lower 32 bits of a handle are used.
            number: c_int::try_from(read.as_raw_socket()).map_err(io::Error::other)?,
            read,
            write,
            is_raised: AtomicBool::new(false),
        })
    }

    /// Whether the socket is readable, or about to be.
    #[must_use]
    pub fn is_raised(&self) -> bool {
        self.is_raised.load(Ordering::Acquire)
    }

    /// The `SOCKET` to poll.
    #[must_use]
    pub fn raw(&self) -> c_int {
        self.number
    }

    /// Makes the socket readable.
    pub fn raise(&self) {
        if !self.is_raised() && (&self.write).write_all(&[1]).is_ok() {
            self.is_raised.store(true, Ordering::Release);
        }
    }

    /// Makes the socket unreadable. Waits for the byte of `raise`, which may still be on its way.
    pub fn clear(&self) {
        if !self.is_raised.swap(false, Ordering::AcqRel) {
            return;
        }
        // An event loop may have made the socket non-blocking.
        let is_early = |error: io::Error| error.kind() == ErrorKind::WouldBlock;
        while (&self.read).read_exact(&mut [0]).is_err_and(is_early) {
            std::thread::yield_now();
        }
    }
}
