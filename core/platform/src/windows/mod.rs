//! Windows 10 and later.

#![expect(
    unsafe_code,
    reason = "the standard library lacks these calls, and no small crate has them all"
)]

mod access;
pub mod child;
pub mod console;
pub mod files;
pub mod fork;
pub mod local;
pub mod lock;
pub mod machine;
pub mod net;
pub mod signal;
pub mod sigterm;

use std::io;
use std::os::windows::ffi::OsStrExt;
use std::path::Path;

/// Converts the result of a call that returns 0 if it fails.
fn check(result: i32) -> io::Result<()> {
    if result == 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Whether an error has one of these codes of Windows.
fn has_code(error: &io::Error, codes: &[u32]) -> bool {
    let code = error.raw_os_error();
    code.is_some_and(|code| codes.contains(&code.cast_unsigned()))
}

/// Converts an existing path for a call of Windows. The canonical form has no limit of 260 characters.
fn wide(path: &Path) -> io::Result<Vec<u16>> {
    let path = std::fs::canonicalize(path)?;
    Ok(path.as_os_str().encode_wide().chain([0]).collect())
}

/// Returns bytes that nobody can guess.
#[expect(
    clippy::disallowed_methods,
    reason = "no seed may reproduce these bytes"
)]
fn random() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}
