//! The local socket of a data directory.

use std::path::Path;

use ringkeep_base::error::{Error, Result};

/// Name of the socket in the data directory.
const SOCKET: &str = "attach.sock";

/// The path of the socket through which other processes reach the node of a data directory.
///
/// # Errors
/// `InvalidArgument` if it is not UTF-8, `Io` if the working directory is unknown.
pub fn socket_in(directory: &Path) -> Result<String> {
    // Absolute, because the program may change its working directory.
    let socket = std::path::absolute(directory.join(SOCKET))
        .map_err(|error| Error::io(directory.display(), error))?;
    let text = || {
        Error::invalid(format!(
            "the path {} is not UTF-8: choose another directory",
            socket.display()
        ))
    };
    Ok(socket.to_str().ok_or_else(text)?.to_owned())
}
