//! Tells a damaged table from a failing disk.

use std::fs::File;
use std::io::{ErrorKind as IoErrorKind, Read, Seek, SeekFrom};
use std::path::Path;

use ringkeep_base::error::Error;

/// A table has fewer than ten sections.
const SECTIONS_MAX: u32 = 255;

/// Must precede `Table::recover`, which allocates for this count before it compares the checksum. A damaged count would
/// abort the process.
pub(super) fn check_section_count(path: &Path) -> lsm_tree::Result<()> {
    let mut file = File::open(path)?;
    // The file ends with the position and the length of its table of contents.
    let mut position = [0; 8];
    file.seek(SeekFrom::End(-16))?;
    file.read_exact(&mut position)?;
    // That begins with four magic bytes and the count.
    let mut start = [0; 8];
    file.seek(SeekFrom::Start(u64::from_le_bytes(position)))?;
    file.read_exact(&mut start)?;
    let [_, _, _, _, count @ ..] = start;
    if u32::from_le_bytes(count) > SECTIONS_MAX {
        return Err(lsm_tree::Error::InvalidHeader("table of contents"));
    }
    Ok(())
}

/// Converts an `lsm-tree` error of a read.
pub(super) fn table_error(error: lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(error) => match error.kind() {
            // Damaged lengths or offsets cause these errors.
            IoErrorKind::UnexpectedEof | IoErrorKind::InvalidInput | IoErrorKind::InvalidData => {
                Error::corrupt(format!("a table is damaged: {error}")).with_source(error)
            }
            IoErrorKind::NotFound => {
                Error::corrupt(format!("a table cannot be read: {error}")).with_source(error)
            }
            // The bytes may be intact, and may be the only copy.
            _ => Error::io("tables", error),
        },
        error => Error::corrupt(format!("a table is damaged: {error}")).with_source(error),
    }
}
