//! Tells the processes of a directory whether its node writes an archive. Only the settings of the process that runs the
//! node count, and a script may lack those of the application.

use std::path::Path;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::Settings;

use crate::notice;

/// Exists if the last process of the node had an archive. It has a hash of the URL.
const FILE: &str = "attach.archive";

fn hash(settings: &Settings) -> Option<String> {
    let url = settings.archive.as_ref()?.trim_end_matches('/');
    Some(xxhash_rust::xxh3::xxh3_64(url.as_bytes()).to_string())
}

/// Records the archive of the process that has just opened the node.
pub(crate) fn write(directory: &Path, settings: &Settings) {
    let path = directory.join(FILE);
    if let Some(hash) = hash(settings) {
        let _full_disk = std::fs::write(&path, hash);
        ringkeep_platform::files::inherit_owner(&path);
    } else if std::fs::remove_file(path).is_ok() {
        notice::warn(
            "this node no longer writes its archive, because this process lacks the setting archive",
        );
    }
}

/// Refuses to run a shared node without its archive.
pub(super) fn check_takeover(directory: &Path, settings: &Settings) -> Result<()> {
    let path = directory.join(FILE);
    if settings.archive.is_some() || !path.exists() {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "this directory has an archive, so a process without the setting archive may not run its node: set \
        RINGKEEP_ARCHIVE, or start the application. To give up the archive, delete {}",
        path.display()
    )))
}

/// Fails if a client of the node has an archive, and the node has none.
pub(super) fn check_written(directory: &Path, settings: &Settings) -> Result<()> {
    let is_missing = directory
        .join(FILE)
        .try_exists()
        .is_ok_and(|exists| !exists);
    if settings.archive.is_some() && is_missing {
        return Err(Error::invalid(
            "the archive lacks the writes of this process, because the process that runs its node lacks the setting \
            archive: restart that one with the setting, and keep the directory",
        ));
    }
    Ok(())
}

/// Warns if a client of the node has an archive, and the node has none or another one.
pub(super) fn warn_if_other(directory: &Path, settings: &Settings) {
    let running = std::fs::read_to_string(directory.join(FILE)).ok();
    if settings.archive.is_some() && running != hash(settings) {
        notice::warn(
            "the setting archive has no effect yet, because the process that runs this node lacks it or has another \
            one: restart that process with the setting",
        );
    }
}
