//! Files on a disk with unreadable sectors, for which the operating system reports EIO. The engine treats
//! these sectors like damaged bytes, so that their data is restored from other copies.

use std::fs::{self, File};
use std::io;
use std::path::Path;

pub(super) use ringkeep_platform::files::is_unreadable;
use ringkeep_platform::files::read_exact_at;

/// Bytes that count as lost together: a page of the operating system's cache.
const BLOCK: usize = 4_096;

/// Reads a whole file. Zeros replace the parts that cannot be read; no checksum accepts them.
pub(super) fn read_damaged(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if is_unreadable(&error) => {}
        read => return read,
    }
    let file = File::open(path)?;
    let mut bytes = vec![0; usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?];
    for (block, offset) in bytes.chunks_mut(BLOCK).zip((0..).step_by(BLOCK)) {
        match read_exact_at(&file, block, offset) {
            Err(error) if is_unreadable(&error) => block.fill(0),
            read => read?,
        }
    }
    Ok(bytes)
}
