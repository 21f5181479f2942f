//! A file descriptor that can be made readable: an eventfd on Linux, a pipe elsewhere. Also keeps the signals of the
//! process from our threads.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

/// Signals that concern the thread which gets them: its faults, and the ticks of a profiler.
const OWN_SIGNALS: [c_int; 8] = [
    libc::SIGABRT,
    libc::SIGBUS,
    libc::SIGFPE,
    libc::SIGILL,
    libc::SIGPROF,
    libc::SIGSEGV,
    libc::SIGSYS,
    libc::SIGTRAP,
];

/// Blocks all other signals in this thread, so that a thread of the application gets them.
#[expect(
    unsafe_code,
    reason = "rustix has no stable call for the mask of a thread"
)]
pub fn leave_to_application() {
    // SAFETY: a set of signals consists of numbers, for which zero is valid. The calls use only that set.
    unsafe {
        let mut blocked: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&raw mut blocked);
        for signal in OWN_SIGNALS {
            libc::sigdelset(&raw mut blocked, signal);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, std::ptr::null_mut());
    }
}

/// Readable between `raise` and `clear`. The two must not run at the same time.
#[derive(Debug)]
pub struct SignalFd {
    read: OwnedFd,
    #[cfg(not(target_os = "linux"))]
    write: OwnedFd,
}

impl SignalFd {
    /// Creates one that is not readable.
    #[cfg(target_os = "linux")]
    pub fn new() -> io::Result<Self> {
        use rustix::event::{EventfdFlags, eventfd};
        let read = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { read })
    }

    /// Creates one that is not readable.
    #[cfg(not(target_os = "linux"))]
    pub fn new() -> io::Result<Self> {
        let (read, write) = rustix::pipe::pipe()?;
        for end in [&read, &write] {
            rustix::io::ioctl_fionbio(end, true)?;
            rustix::io::fcntl_setfd(end, rustix::io::FdFlags::CLOEXEC)?;
        }
        Ok(Self { read, write })
    }

    /// Whether the descriptor is readable.
    #[must_use]
    pub fn is_raised(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        poll(&mut [PollFd::new(&self.read, PollFlags::IN)], Some(&now)) == Ok(1)
    }

    /// The descriptor to poll.
    #[must_use]
    pub fn raw(&self) -> c_int {
        self.read.as_raw_fd()
    }

    /// Makes the descriptor readable. The write fails only if the buffer is full, and then it is readable
    /// already.
    pub fn raise(&self) {
        #[cfg(target_os = "linux")]
        let end = &self.read;
        #[cfg(not(target_os = "linux"))]
        let end = &self.write;
        let _full = rustix::io::write(end, &1_u64.to_ne_bytes());
    }

    /// Makes the descriptor unreadable. The read fails only if there is nothing to read.
    pub fn clear(&self) {
        let mut count = [0; 64];
        let _quiet = rustix::io::read(&self.read, &mut count);
    }
}
