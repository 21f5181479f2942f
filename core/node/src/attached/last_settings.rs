//! Tells the processes of a directory with which settings its node last ran. Only those of the process that runs the
//! node count, and a script may lack the variables of the application.

use std::fs;
use std::path::Path;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::Settings;

use crate::notice;

/// Exists if the last process of the node had an archive. It has a hash of the URL.
const ARCHIVE: &str = "attach.archive";
/// Exists if that process had seeds.
const SEEDS: &str = "attach.seeds";

fn archive_hash(settings: &Settings) -> Option<String> {
    let url = settings.archive.as_ref()?.trim_end_matches('/');
    Some(xxhash_rust::xxh3::xxh3_64(url.as_bytes()).to_string())
}

/// The name of each setting, its file, and the text that these settings give to the file.
fn marks(settings: &Settings) -> [(&'static str, &'static str, Option<String>); 2] {
    let seeds = (!settings.seeds.is_empty()).then(String::new);
    [
        ("archive", ARCHIVE, archive_hash(settings)),
        ("seeds", SEEDS, seeds),
    ]
}

/// Records the settings of the process that has just opened the node.
pub(crate) fn write(directory: &Path, settings: &Settings) {
    if settings.archive.is_none() && directory.join(ARCHIVE).exists() {
        notice::warn(
            "this node no longer writes its archive, because this process lacks the setting archive",
        );
    }
    for (_, file, text) in marks(settings) {
        let path = directory.join(file);
        // Other processes must not see a half-written file at each takeover.
        if fs::read_to_string(&path).ok() == text {
            continue;
        }
        let _full_disk = match text {
            Some(text) => fs::write(&path, text),
            None => fs::remove_file(&path),
        };
        ringkeep_platform::files::inherit_owner(&path);
    }
}

/// Refuses to run a shared node without its archive, or apart from its cluster.
pub(super) fn check_takeover(directory: &Path, settings: &Settings) -> Result<()> {
    for (name, file, text) in marks(settings) {
        let path = directory.join(file);
        if text.is_none() && path.exists() {
            return Err(Error::invalid(format!(
                "this process lacks the setting {name} of its directory, so it may not run its node: give it the variables \
                of the application, or start the application. To give up the {name}, delete {}",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Fails if this client of the node has an archive, and the node has none or another one.
pub(super) fn check_archive(directory: &Path, settings: &Settings) -> Result<()> {
    let running = fs::read_to_string(directory.join(ARCHIVE)).ok();
    if settings.archive.is_some() && running != archive_hash(settings) {
        return Err(Error::invalid(
            "the archive lacks the writes of this process, because the process that runs its node has another setting \
            archive or none: restart that one with this setting, and keep the directory",
        ));
    }
    Ok(())
}
