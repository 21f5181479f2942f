//! Detects forked child processes, in which inherited handles must fail. A `getpid` call can cost hundreds of
//! nanoseconds on a virtual machine. Bindings that install a fork hook announce that here, and the process id
//! is cached.

use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// The process id is not cached.
const UNKNOWN: u32 = 0;

static WATCHED: AtomicBool = AtomicBool::new(false);
static PID: AtomicU32 = AtomicU32::new(UNKNOWN);

/// Announces that [`in_child`] will run in every forked child before any other call of this library. This
/// enables the cache.
pub fn watched() {
    WATCHED.store(true, Ordering::Release);
}

/// Clears the cached process id and closes inherited sockets. Call it in every forked child. `own` returns
/// the file with a number. All steps are async-signal-safe.
pub fn in_child(own: fn(RawFd) -> OwnedFd) {
    PID.store(UNKNOWN, Ordering::Release);
    ringkeep_wire::close_inherited(own);
}

/// Returns the id of the current process.
#[inline]
#[must_use]
pub fn pid() -> u32 {
    match PID.load(Ordering::Acquire) {
        UNKNOWN => {
            let pid = std::process::id();
            if WATCHED.load(Ordering::Acquire) {
                PID.store(pid, Ordering::Release);
            }
            pid
        }
        known => known,
    }
}
