//! Tells a damaged table from a failing disk.

use std::io::ErrorKind as IoErrorKind;

use crate::unreadable::is_unreadable;
use ringkeep_base::error::Error;

/// Converts an `lsm-tree` error of a read.
pub(super) fn table_error(error: lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(error) => match error.kind() {
            // Damaged lengths or offsets cause these errors.
            IoErrorKind::UnexpectedEof | IoErrorKind::InvalidInput | IoErrorKind::InvalidData => {
                Error::corrupt(format!("a table is damaged: {error}")).with_source(error)
            }
            kind if kind == IoErrorKind::NotFound || is_unreadable(&error) => {
                Error::corrupt(format!("a table cannot be read: {error}")).with_source(error)
            }
            _ => Error::io("tables", error),
        },
        error => Error::corrupt(format!("a table is damaged: {error}")).with_source(error),
    }
}
