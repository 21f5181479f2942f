//! Hands over at SIGTERM even if Python is stuck. It runs its handler only in the main thread, between two
//! instructions. That thread may be in a long native call, or have begun to wait just after the signal came.

#![expect(unsafe_code, reason = "no crate chains a handler again after a fork")]

use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use ringkeep_surface::exit;

/// The time between two looks at `HAS_COME`.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Python gets this many intervals to begin the close. Its own timer fires after three seconds.
const PATIENCE_INTERVALS: u32 = 7;
/// The exit code with which a shell reports SIGTERM.
const TERMINATED: c_int = 128 + libc::SIGTERM;

static HAS_COME: AtomicBool = AtomicBool::new(false);
/// The address of Python's native handler.
static PYTHON_HANDLER: AtomicUsize = AtomicUsize::new(0);

extern "C" fn on_sigterm(number: c_int) {
    HAS_COME.store(true, Ordering::Release);
    let address = PYTHON_HANDLER.load(Ordering::Acquire);
    // SAFETY: `watch_sigterm` has stored the address of a handler with this signature before it installed this one.
    let python_handler = unsafe { std::mem::transmute::<usize, extern "C" fn(c_int)>(address) };
    python_handler(number);
}

/// Puts a native handler in front of the one that `signal.signal` has just installed. The next such call removes it.
#[pyfunction]
pub(crate) fn watch_sigterm() -> PyResult<()> {
    let own_handler = on_sigterm as extern "C" fn(c_int) as usize;
    // SAFETY: all fields are numbers, for which zero is valid.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: this only reads the present action, into a valid place.
    unsafe { libc::sigaction(libc::SIGTERM, std::ptr::null(), &raw mut action) };
    let is_plain = action.sa_flags & libc::SA_SIGINFO == 0;
    if !is_plain || [libc::SIG_DFL, libc::SIG_IGN, own_handler].contains(&action.sa_sigaction) {
        return Ok(());
    }
    HAS_COME.store(false, Ordering::Release);
    PYTHON_HANDLER.store(action.sa_sigaction, Ordering::Release);
    std::thread::Builder::new()
        .name("ringkeep-sigterm".to_owned())
        .spawn(end_unless_python_does)?;
    action.sa_sigaction = own_handler;
    // SAFETY: the handler only uses atomics, and lives as long as the process: Python never unloads a module.
    unsafe { libc::sigaction(libc::SIGTERM, &raw const action, std::ptr::null_mut()) };
    Ok(())
}

/// Needs no GIL, which the main thread may hold.
fn end_unless_python_does() {
    ringkeep_platform::signal::leave_to_application();
    while !HAS_COME.load(Ordering::Acquire) {
        std::thread::park_timeout(WATCH_INTERVAL);
    }
    for _ in 0..PATIENCE_INTERVALS {
        std::thread::park_timeout(WATCH_INTERVAL);
    }
    let is_exiting = crate::exit::check().is_err();
    if is_exiting {
        return;
    }
    exit::begin_termination();
    exit::close_saving();
    // SAFETY: this ends the process, and runs none of its code.
    unsafe { libc::_exit(TERMINATED) }
}
