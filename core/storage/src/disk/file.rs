//! A log file whose writes and syncs can fail on demand in tests: disk full, or a failing fdatasync. Other
//! files can fail to open.

use std::fs::File;
use std::io;
use std::path::Path;

use ringkeep_platform::files;

/// An open log file.
#[derive(Debug)]
pub(super) struct LogFile {
    file: File,
    faults: Faults,
}

impl LogFile {
    pub(super) fn new(file: File, faults: Faults) -> Self {
        Self { file, faults }
    }

    pub(super) fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if let Some((kept, error)) = self.faults.of_write() {
            files::write_all_at(
                &self.file,
                bytes.get(..kept.min(bytes.len())).unwrap_or_default(),
                offset,
            )?;
            return Err(error);
        }
        files::write_all_at(&self.file, bytes, offset)
    }

    pub(super) fn sync_data(&self) -> io::Result<()> {
        if let Some(error) = self.faults.of_sync() {
            return Err(error);
        }
        self.file.sync_data()
    }

    /// Whether the path names another file, or this one has been emptied.
    pub(super) fn is_spoiled(&self, path: &Path) -> io::Result<bool> {
        let is_replaced =
            files::identity(&path.metadata()?) != files::identity(&self.file.metadata()?);
        // A write after a truncation leaves zeros before it.
        let mut start = [0];
        files::read_exact_at(&self.file, &mut start, 0)?;
        Ok(is_replaced || start == [0])
    }

    pub(super) fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }
}

/// Injected faults. Always empty outside of tests.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    #[cfg(test)]
    planted: std::sync::Arc<Planted>,
}

/// The injected faults.
#[cfg(test)]
#[derive(Debug, Default)]
pub(super) struct Planted {
    /// Writes store a few bytes, then fail as on a full disk.
    pub(super) full: std::sync::atomic::AtomicBool,
    /// Writes fail as on a broken disk.
    pub(super) unwritable: std::sync::atomic::AtomicBool,
    /// Every fdatasync fails.
    pub(super) unsyncable: std::sync::atomic::AtomicBool,
    /// Held by a test while every fdatasync hangs.
    pub(super) hanging: ringkeep_base::sync::Mutex<()>,
    /// How often tables cannot be opened for lack of file descriptors.
    pub(super) exhausted: std::sync::atomic::AtomicU32,
}

#[cfg(not(test))]
impl Faults {
    #[expect(clippy::unused_self, reason = "the seam has the same shape in tests")]
    fn of_write(&self) -> Option<(usize, io::Error)> {
        None
    }

    #[expect(clippy::unused_self, reason = "the seam has the same shape in tests")]
    fn of_sync(&self) -> Option<io::Error> {
        None
    }

    #[expect(clippy::unused_self, reason = "the seam has the same shape in tests")]
    pub(super) fn of_open(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
impl Faults {
    pub(super) fn planted(&self) -> &Planted {
        &self.planted
    }

    fn of_write(&self) -> Option<(usize, io::Error)> {
        let is_planted = |fault: &std::sync::atomic::AtomicBool| {
            fault.load(std::sync::atomic::Ordering::Acquire)
        };
        if is_planted(&self.planted.unwritable) {
            return Some((7, io::Error::other("a planted fault")));
        }
        is_planted(&self.planted.full).then(|| (7, io::ErrorKind::StorageFull.into()))
    }

    fn of_sync(&self) -> Option<io::Error> {
        drop(self.planted.hanging.lock());
        let fails = self
            .planted
            .unsyncable
            .load(std::sync::atomic::Ordering::Acquire);
        fails.then(|| io::Error::other("a planted fault"))
    }

    pub(super) fn of_open(&self) -> io::Result<()> {
        let set = std::sync::atomic::Ordering::AcqRel;
        let fetch = std::sync::atomic::Ordering::Acquire;
        let left = self
            .planted
            .exhausted
            .try_update(set, fetch, |left| left.checked_sub(1));
        let too_many_files = if cfg!(windows) { 4 } else { 24 };
        left.map_or(Ok(()), |_| {
            Err(io::Error::from_raw_os_error(too_many_files))
        })
    }
}
