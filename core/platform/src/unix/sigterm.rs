//! Lets a thread act at SIGTERM, where a language cannot run a handler of its own.

#![expect(unsafe_code, reason = "no crate chains a handler again after a fork")]

use std::ffi::c_int;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// The time between two looks at `HAS_COME`.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

static HAS_COME: AtomicBool = AtomicBool::new(false);
/// The address of the handler behind ours, or `SIG_DFL`.
static CHAINED: AtomicUsize = AtomicUsize::new(libc::SIG_DFL);
/// The process that has the watching thread. A forked child has not.
static WATCHED_PROCESS: AtomicU32 = AtomicU32::new(0);
/// Counts the calls of `watch`. Only the thread of the last one acts.
static WATCHES: AtomicU64 = AtomicU64::new(0);

extern "C" fn on_sigterm(number: c_int) {
    HAS_COME.store(true, Ordering::Release);
    let address = CHAINED.load(Ordering::Acquire);
    if address != libc::SIG_DFL {
        // SAFETY: `watch` has stored the address of a handler with this signature before it installed this one.
        let chained = unsafe { std::mem::transmute::<usize, extern "C" fn(c_int)>(address) };
        chained(number);
    } else if !is_watched() {
        // SAFETY: both calls are async-signal-safe, and take only numbers.
        unsafe {
            libc::signal(number, libc::SIG_DFL);
            libc::raise(number);
        }
    }
}

fn own_handler() -> usize {
    on_sigterm as extern "C" fn(c_int) as usize
}

fn is_watched() -> bool {
    WATCHED_PROCESS.load(Ordering::Acquire) == std::process::id()
}

fn present_action() -> libc::sigaction {
    // SAFETY: all fields are numbers, for which zero is valid. The call only reads the action, into that place.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGTERM, std::ptr::null(), &raw mut action);
        action
    }
}

/// Runs `work` on a thread of its own after SIGTERM, if that signal would end the process now. `work` must then do
/// that. A later handler of the application replaces this. The library must never be unloaded.
pub fn replace_default(work: fn()) -> io::Result<()> {
    let mut action = present_action();
    // Node.js has such a handler, which raises the signal again.
    let is_fatal =
        action.sa_sigaction == libc::SIG_DFL || action.sa_flags & libc::SA_RESETHAND != 0;
    let is_inherited = action.sa_sigaction == own_handler() && !is_watched();
    if !is_fatal && !is_inherited {
        return Ok(());
    }
    action.sa_flags = libc::SA_RESTART;
    watch(action, libc::SIG_DFL, work)
}

/// The same, but in addition to the handler that the process has now.
pub fn follow_handler(work: fn()) -> io::Result<()> {
    let action = present_action();
    let is_plain = action.sa_flags & libc::SA_SIGINFO == 0;
    if !is_plain || [libc::SIG_DFL, libc::SIG_IGN, own_handler()].contains(&action.sa_sigaction) {
        return Ok(());
    }
    watch(action, action.sa_sigaction, work)
}

fn watch(mut action: libc::sigaction, chained: usize, work: fn()) -> io::Result<()> {
    let number = WATCHES.fetch_add(1, Ordering::AcqRel) + 1;
    HAS_COME.store(false, Ordering::Release);
    let thread = std::thread::Builder::new().name("ringkeep-sigterm".to_owned());
    thread.spawn(move || {
        super::signal::leave_to_application();
        while WATCHES.load(Ordering::Acquire) == number {
            if HAS_COME.load(Ordering::Acquire) {
                return work();
            }
            std::thread::park_timeout(WATCH_INTERVAL);
        }
    })?;
    CHAINED.store(chained, Ordering::Release);
    WATCHED_PROCESS.store(std::process::id(), Ordering::Release);
    action.sa_sigaction = own_handler();
    // SAFETY: the handler is async-signal-safe, and lives as long as the process.
    unsafe { libc::sigaction(libc::SIGTERM, &raw const action, std::ptr::null_mut()) };
    Ok(())
}

/// Ends the process with the code with which a shell reports SIGTERM.
pub fn exit() -> ! {
    // SAFETY: this ends the process, and runs none of its code.
    unsafe { libc::_exit(128 + libc::SIGTERM) }
}
