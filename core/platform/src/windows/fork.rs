//! Windows has no fork, and child processes inherit no socket of ours. So there is nothing to do.

use std::os::windows::io::AsSocket;

/// Returns true: the handler runs in every forked child.
#[must_use]
pub fn on_fork(_handler: extern "C" fn()) -> bool {
    true
}

/// Does nothing.
pub fn close_in_children(_socket: &impl AsSocket) {}

/// Does nothing.
pub fn close_files_on_fork() {}
