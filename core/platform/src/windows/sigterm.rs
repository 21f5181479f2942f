//! Windows sends no SIGTERM.

use std::io;

/// Does nothing.
pub fn replace_default(_work: fn()) -> io::Result<()> {
    Ok(())
}

/// Does nothing.
pub fn follow_handler(_work: fn()) -> io::Result<()> {
    Ok(())
}

/// Does nothing: Windows runs the exit hooks of a DLL after it has ended all other threads.
pub fn at_exit(_hook: extern "C" fn()) {}

/// Ends the process with the code with which a Unix shell reports SIGTERM.
pub fn exit() -> ! {
    exit_with(143)
}

/// Ends the process.
pub fn exit_with(code: i32) -> ! {
    std::process::exit(code)
}
