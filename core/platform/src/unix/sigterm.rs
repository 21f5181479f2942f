//! Lets a thread act at SIGTERM and SIGINT, where a language cannot run a handler of its own.

#![expect(unsafe_code, reason = "no crate chains a handler again after a fork")]

use std::ffi::c_int;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// The time between two looks at `has_come`.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

static TERM: Signal = Signal::new(libc::SIGTERM);
static INT: Signal = Signal::new(libc::SIGINT);

/// The action for SIGINT that ours has replaced. That of Node.js resets the terminal.
static REPLACED_INT: OnceLock<libc::sigaction> = OnceLock::new();

struct Signal {
    number: c_int,
    has_come: AtomicBool,
    /// The address of the handler behind ours, or `SIG_DFL`.
    chained: AtomicUsize,
    /// The process that has the watching thread. A forked child has not.
    watched_process: AtomicU32,
    /// Counts the calls of `watch`. Only the thread of the last one acts.
    watches: AtomicU64,
}

extern "C" fn on_signal(number: c_int) {
    let signal = if number == INT.number { &INT } else { &TERM };
    signal.has_come.store(true, Ordering::Release);
    let address = signal.chained.load(Ordering::Acquire);
    if address != libc::SIG_DFL {
        // SAFETY: `watch` has stored the address of a handler with this signature before it installed this one.
        let chained = unsafe { std::mem::transmute::<usize, extern "C" fn(c_int)>(address) };
        chained(number);
    } else if !signal.is_watched() {
        // SAFETY: both calls are async-signal-safe, and take only numbers.
        unsafe {
            libc::signal(number, libc::SIG_DFL);
            libc::raise(number);
        }
    }
}

fn own_handler() -> usize {
    on_signal as extern "C" fn(c_int) as usize
}

impl Signal {
    const fn new(number: c_int) -> Self {
        Self {
            number,
            has_come: AtomicBool::new(false),
            chained: AtomicUsize::new(libc::SIG_DFL),
            watched_process: AtomicU32::new(0),
            watches: AtomicU64::new(0),
        }
    }

    fn is_watched(&self) -> bool {
        self.watched_process.load(Ordering::Acquire) == std::process::id()
    }

    fn present_action(&self) -> libc::sigaction {
        // SAFETY: all fields are numbers, for which zero is valid. The call only reads the action, into that place.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(self.number, std::ptr::null(), &raw mut action);
            action
        }
    }

    fn replace_default(&'static self, work: fn()) -> io::Result<()> {
        let mut action = self.present_action();
        // Node.js has such a handler, which raises the signal again.
        let is_fatal =
            action.sa_sigaction == libc::SIG_DFL || action.sa_flags & libc::SA_RESETHAND != 0;
        let is_inherited = action.sa_sigaction == own_handler() && !self.is_watched();
        if !is_fatal && !is_inherited {
            return Ok(());
        }
        if is_fatal && self.number == libc::SIGINT {
            REPLACED_INT.get_or_init(|| action);
        }
        action.sa_flags = libc::SA_RESTART;
        self.watch(action, libc::SIG_DFL, work)
    }

    fn watch(
        &'static self,
        mut action: libc::sigaction,
        chained: usize,
        work: fn(),
    ) -> io::Result<()> {
        let watch = self.watches.fetch_add(1, Ordering::AcqRel) + 1;
        self.has_come.store(false, Ordering::Release);
        let thread = std::thread::Builder::new().name("ringkeep-sigterm".to_owned());
        thread.spawn(move || {
            super::signal::leave_to_application();
            while self.watches.load(Ordering::Acquire) == watch {
                if self.has_come.load(Ordering::Acquire) {
                    return work();
                }
                std::thread::park_timeout(WATCH_INTERVAL);
            }
        })?;
        self.chained.store(chained, Ordering::Release);
        self.watched_process
            .store(std::process::id(), Ordering::Release);
        action.sa_sigaction = own_handler();
        // SAFETY: the handler is async-signal-safe, and lives as long as the process.
        unsafe { libc::sigaction(self.number, &raw const action, std::ptr::null_mut()) };
        Ok(())
    }
}

/// Runs `work` on a thread of its own after SIGTERM or SIGINT, if that signal would end the process now. `work` must then
/// do that. A later handler of the application replaces this. The library must never be unloaded.
pub fn replace_default(work: fn()) -> io::Result<()> {
    TERM.replace_default(work)?;
    INT.replace_default(work)
}

/// The same for SIGTERM, but in addition to the handler that the process has now.
pub fn follow_handler(work: fn()) -> io::Result<()> {
    let action = TERM.present_action();
    let is_plain = action.sa_flags & libc::SA_SIGINFO == 0;
    if !is_plain || [libc::SIG_DFL, libc::SIG_IGN, own_handler()].contains(&action.sa_sigaction) {
        return Ok(());
    }
    TERM.watch(action, action.sa_sigaction, work)
}

/// Runs a hook at a normal end of the process, unless no memory is left for it. The library must never be unloaded.
pub fn at_exit(hook: extern "C" fn()) {
    // SAFETY: the call only stores the pointer to a safe function.
    unsafe { libc::atexit(hook) };
    // Bun ends with `quick_exit` there.
    #[cfg(target_os = "linux")]
    {
        // SAFETY: this is the signature in C11. The call only stores the pointer.
        unsafe extern "C" {
            safe fn at_quick_exit(hook: extern "C" fn()) -> libc::c_int;
        }
        at_quick_exit(hook);
    }
}

/// Ends the process as SIGINT would have, if that has come. Otherwise with the code with which a shell reports SIGTERM.
pub fn exit() -> ! {
    let mut number = libc::SIGTERM;
    if INT.has_come.load(Ordering::Acquire)
        && let Some(action) = REPLACED_INT.get()
    {
        number = libc::SIGINT;
        // SAFETY: the process has had this action before. The other calls take only numbers.
        unsafe {
            libc::sigaction(number, action, std::ptr::null_mut());
            libc::kill(libc::getpid(), number);
        }
        // Process 1 outlasts that.
        std::thread::park_timeout(WATCH_INTERVAL);
    }
    exit_with(128 + number)
}

/// Ends the process at once, without its exit hooks.
pub fn exit_with(code: i32) -> ! {
    // SAFETY: this ends the process, and runs none of its code.
    unsafe { libc::_exit(code) }
}
