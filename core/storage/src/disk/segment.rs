//! One file of the write-ahead log. A sync of a file that has grown must also store its new size, which makes
//! it 1.7 times as slow on ext4. So a file that is synced often is extended ahead of its frames, with filler.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file::{Faults, LogFile};
use super::frame::{FILLER, Framing, HEADER_BYTES};
use crate::engine::Lsn;
use ringkeep_platform::files;

/// The number of syncs after which a segment gets filler.
const SYNCS_MIN: u64 = 64;
/// The most bytes per sync for which filler pays, although it doubles the bytes that are written.
const SYNC_BYTES_MAX: u64 = 16 << 10;
/// The amount of filler that is added at once.
const FILLER_BYTES: usize = 256 << 10;

/// One log file.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    /// Rising file number; also the file name.
    pub(super) number: u64,
    /// LSN of the segment's first frame.
    pub(super) first: Lsn,
    /// Bytes written so far.
    pub(super) bytes: u64,
}

impl Segment {
    pub(super) fn path(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{:016x}.log", self.number))
    }

    /// Parses the segment number from a file name; `None` for other files.
    pub(super) fn number_of(name: &str) -> Option<u64> {
        let digits = name
            .strip_suffix(".log")
            .filter(|digits| digits.len() == 16)?;
        u64::from_str_radix(digits, 16).ok()
    }
}

/// The segment that is being written.
#[derive(Debug)]
pub(super) struct OpenSegment {
    pub(super) segment: Segment,
    pub(super) file: Arc<LogFile>,
    pub(super) framing: Framing,
    syncs: u64,
    /// The end of the filler.
    filled: u64,
}

impl OpenSegment {
    /// Creates the file. If this fails, none is left.
    pub(super) fn create(segment: &Segment, directory: &Path, faults: &Faults) -> io::Result<Self> {
        let path = segment.path(directory);
        let framing = Framing::new(segment.number);
        let file = files::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)?;
        files::inherit_owner(&path);
        let file = Arc::new(LogFile::new(file, faults.clone()));
        file.write_all_at(&framing.header(segment.first), 0)
            .inspect_err(|_| {
                let _gone = fs::remove_file(&path);
            })?;
        let segment = Segment {
            bytes: HEADER_BYTES as u64,
            ..*segment
        };
        Ok(Self {
            segment,
            file,
            framing,
            syncs: 0,
            filled: 0,
        })
    }

    /// Appends frames. If this fails, the segment ends where it did before.
    pub(super) fn append(&mut self, frames: &[u8]) -> io::Result<()> {
        self.file
            .write_all_at(frames, self.segment.bytes)
            .inspect_err(|_| {
                // Truncate the partial frame, or else let the next frame overwrite it. Its checksum is invalid.
                let _cut = self.file.set_len(self.segment.bytes);
            })?;
        self.segment.bytes += frames.len() as u64;
        Ok(())
    }

    /// Counts a sync that is about to begin, and adds filler if the frames have used it up.
    pub(super) fn prepare_sync(&mut self) {
        self.syncs += 1;
        let bytes = self.segment.bytes;
        if bytes >= self.filled && self.syncs >= SYNCS_MIN && bytes / self.syncs <= SYNC_BYTES_MAX {
            // Without filler, syncs only take longer.
            let _best_effort = self.file.write_all_at(&vec![FILLER; FILLER_BYTES], bytes);
            self.filled = bytes + FILLER_BYTES as u64;
        }
    }
}
