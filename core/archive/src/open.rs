//! Chooses the implementation of `Objects` for a URL or a path.

use std::path::Path;
use std::sync::Arc;

#[cfg(feature = "cloud")]
use crate::cloud::open as open_cloud;
use crate::directory::Directory;
use crate::objects::Objects;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, Result};

/// Opens the objects in a directory. Reads nothing.
///
/// # Errors
/// `Io` if the path is relative, and the working directory is gone.
pub fn open_directory(path: &Path, env: &Env) -> Result<Arc<dyn Objects>> {
    let root = std::path::absolute(path).map_err(|error| Error::io(path.display(), error))?;
    Ok(Arc::new(Directory::at(root, env)))
}

/// Opens the objects below a URL: `file://`, `s3://`, `gs://` or `az://`. Sends no request.
///
/// # Errors
/// `InvalidArgument` for an invalid URL, and for a cloud that this build does not support.
pub fn open_objects(url: &str, env: &Env) -> Result<Arc<dyn Objects>> {
    // No message repeats the URL, because it may contain credentials.
    match url.split_once("://") {
        Some(("file", path)) => Ok(Arc::new(Directory::open(path, env)?)),
        Some(("s3" | "gs" | "az", _)) => open_cloud(url, env),
        _ => Err(Error::invalid(
            "the URL of the archive has no known scheme: start it with s3://, gs://, az:// or file://",
        )),
    }
}

#[cfg(not(feature = "cloud"))]
fn open_cloud(_url: &str, _env: &Env) -> Result<Arc<dyn Objects>> {
    Err(Error::invalid(
        "this build has no archives in s3://, gs:// or az://: use file://, or enable the Cargo feature `cloud`",
    ))
}
