//! Checks the table folder before it is opened: a valid table list, and no foreign files. The tables are useless
//! without their list. We therefore keep a second copy of it, and restore it if the first is damaged.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind as IoErrorKind;
use std::path::Path;

use super::directory::write_whole;
use super::list;
use ringkeep_base::error::{Error, Result};

/// Second copy of the table list.
const SPARE: &str = "spare";
/// Subfolder with the table files.
pub(super) const FILES: &str = "tables";

/// Removes leftovers of a killed process, and restores a damaged table list from its second copy.
///
/// # Errors
/// `Corruption` if both copies are damaged, `InvalidArgument` for a foreign file, `Io`.
pub(super) fn check(folder: &Path) -> Result<()> {
    let files = folder.join(FILES);
    let tables = table_files(&files)?;
    clear_drafts(folder)?;
    let found = list::read_raw(folder)?;
    let why = match &found {
        Some(raw) if list::check(raw).is_some() => return Ok(()),
        Some(_) => "the list of tables is damaged",
        None => "the list of tables is missing",
    };
    let spare = folder.join(SPARE);
    match fs::read(&spare) {
        Ok(raw) if list::check(&raw).is_some() => list::write_raw(folder, &raw),
        // A new engine. If there were tables, it would start empty and delete them.
        Err(error) if error.kind() == IoErrorKind::NotFound && tables == 0 && found.is_none() => {
            Ok(())
        }
        Err(error) if error.kind() != IoErrorKind::NotFound => {
            Err(Error::io(spare.display(), error))
        }
        _ => Err(Error::corrupt(format!(
            "{why}, and its second copy {} cannot be used either: without them, the {tables} tables in {} \
            are useless. Restore a backup, or start a new node on an empty directory",
            spare.display(),
            files.display()
        ))),
    }
}

/// Saves the second copy of the current list. If that fails, removes the old one, which may name deleted tables.
pub(super) fn keep_spare(folder: &Path) {
    let is_kept = match list::read_raw(folder) {
        Ok(Some(raw)) => {
            let is_current = fs::read(folder.join(SPARE)).is_ok_and(|spare| spare == raw);
            is_current || write_whole(folder, SPARE, &raw).is_ok()
        }
        Ok(None) | Err(_) => false,
    };
    if !is_kept {
        let _none = fs::remove_file(folder.join(SPARE));
    }
}

/// Removes the table files that an earlier run did not finish, or did not delete.
pub(super) fn remove_unlisted(folder: &Path, listed: &BTreeSet<u64>) {
    let is_unlisted = |id| !listed.contains(&id);
    let Ok(entries) = fs::read_dir(folder.join(FILES)) else {
        return;
    };
    for entry in entries.flatten() {
        if number_of(&entry).is_some_and(is_unlisted) {
            // The next start tries again.
            let _stays = fs::remove_file(entry.path());
        }
    }
}

/// Counts the table files. Rejects anything else.
fn table_files(files: &Path) -> Result<usize> {
    let fault = |error| Error::io(files.display(), error);
    let entries = match fs::read_dir(files) {
        Ok(entries) => entries,
        Err(error) if error.kind() == IoErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(fault(error)),
    };
    let mut count = 0;
    for entry in entries {
        let entry = entry.map_err(fault)?;
        let is_file = entry.file_type().map_err(fault)?.is_file();
        if !is_file || number_of(&entry).is_none() {
            let path = entry.path();
            return Err(Error::invalid(format!(
                "{} is not a table: move it elsewhere",
                path.display()
            )));
        }
        count += 1;
    }
    Ok(count)
}

/// Parses the number of a table file.
fn number_of(entry: &fs::DirEntry) -> Option<u64> {
    entry
        .file_name()
        .to_str()
        .and_then(|name| name.parse().ok())
}

/// Removes temporary files of a killed process.
fn clear_drafts(folder: &Path) -> Result<()> {
    let fault = |error| Error::io(folder.display(), error);
    for entry in fs::read_dir(folder).map_err(fault)? {
        let entry = entry.map_err(fault)?;
        if entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.starts_with(".tmp") || name.ends_with(".new"))
        {
            fs::remove_file(entry.path()).map_err(fault)?;
        }
    }
    Ok(())
}
