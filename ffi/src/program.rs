//! The program `ringkeep` as a function. `program.c` is a launcher for it, which `scripts/install-c`
//! installs.

use std::ffi::{CStr, c_char, c_int};

use ringkeep_platform::console;
use ringkeep_server::program;

/// Runs the program `ringkeep` with the arguments of main() and returns its exit code. It handles SIGINT and
/// SIGTERM itself, so use it only in launchers.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_run_program(argc: c_int, argv: *mut *mut c_char) -> c_int {
    let count = if argv.is_null() {
        0
    } else {
        usize::try_from(argc).unwrap_or(0)
    };
    let arguments = (0..count).map_while(|index| {
        // SAFETY: `argv` has `argc` elements, each NULL or a zero-terminated string.
        let text = unsafe {
            argv.add(index)
                .read()
                .as_ref()
                .map(|first| CStr::from_ptr(first))
        }?;
        Some(console::argument(text.to_bytes()))
    });
    program::run(arguments.collect::<Vec<_>>()).into()
}
