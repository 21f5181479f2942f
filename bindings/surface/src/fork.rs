//! Detects forked child processes, in which inherited handles must fail. A `getpid` call can cost hundreds of
//! nanoseconds on a virtual machine. So the bindings install a fork hook, and the process id is cached.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use ringkeep_platform::fork::{close_files_on_fork, on_fork};

/// The process id is not cached.
const UNKNOWN: u32 = 0;

static WATCHED: AtomicBool = AtomicBool::new(false);
static PID: AtomicU32 = AtomicU32::new(UNKNOWN);

/// Announces that no forked child will use the cached process id. This enables the cache.
pub fn watched() {
    WATCHED.store(true, Ordering::Release);
}

/// Enables the cache, and installs fork hooks that clear it and close inherited sockets and locks. Call it once.
pub fn watch() {
    extern "C" fn in_child() {
        PID.store(UNKNOWN, Ordering::Release);
    }
    close_files_on_fork();
    if on_fork(in_child) {
        watched();
    }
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
