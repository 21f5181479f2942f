//! The write-ahead log. `append` writes each batch as one frame, in LSN order. Buffered batches share one
//! write, and concurrent waiters share one fdatasync (group commit). After a failed fdatasync the log accepts
//! no more writes, because the kernel may have dropped the dirty pages.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;

use super::file::{Faults, LogFile};
use super::home::Home;
use super::metadata::MetadataFiles;
use super::reserve::Reserve;
use super::segment::{OpenSegment, Segment};
use super::syncing::SyncTimer;
use crate::engine::{Batch, Lsn, SyncTimes};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::{Condvar, Mutex};
use ringkeep_platform::machine::HAS_SHORT_WAITS;

/// How long a sync waits for as many waiters as the previous one had: at most one fast fdatasync.
const GROUP_COMMIT_WAIT: Duration = Duration::from_micros(100);
/// The most bytes that wait in the buffer. If the disk turns out to be full, they must fit into its reserve.
const BUFFERED_BYTES_MAX: usize = 64 << 10;

pub(super) fn disk_is_full() -> Error {
    Error::new(
        ErrorKind::StorageFull,
        "the disk is full: delete keys, or add space",
    )
}

/// Whether the disk itself has failed, and not only run out of space, file descriptors or memory.
pub(super) fn is_disk_failure(error: &Error) -> bool {
    error.kind() == ErrorKind::Io && !error.is_exhaustion()
}

#[derive(Debug)]
struct Writer {
    /// Finished segments, oldest first.
    sealed: Vec<Segment>,
    /// The segment being written. Created by the first batch, so that opening needs no disk space.
    current: Option<OpenSegment>,
    next: Lsn,
    next_number: u64,
    /// Frames of the current segment that are not written yet.
    buffer: Vec<u8>,
    /// The files of the last finished segments, which still need an fdatasync.
    unsynced: Vec<Arc<LogFile>>,
    /// The bytes that were written since the last sync began.
    unsynced_bytes: usize,
    /// Whether the directory needs an fsync, because a file was created.
    has_new_file: bool,
    metadata: MetadataFiles,
    /// The log directory. Kept open, because a sync must not fail for want of a file descriptor.
    directory: Option<Arc<File>>,
}

#[derive(Debug, Default)]
struct Waiting {
    waiters: Vec<(Lsn, oneshot::Sender<Result<()>>)>,
    /// Number of waiters that wakes the sync thread.
    wanted: usize,
    stop: bool,
    failed: Option<Error>,
}

/// The write-ahead log of one engine.
#[derive(Debug)]
pub(super) struct Log {
    home: Home,
    directory: PathBuf,
    writer: Mutex<Writer>,
    synced: AtomicU64,
    applied: AtomicU64,
    waiting: Mutex<Waiting>,
    wake: Condvar,
    /// Held during a sync: the thread that took the unsynced files must finish before others report success.
    syncing: Mutex<()>,
    sync_timer: SyncTimer,
    /// Whether an fdatasync has failed. `Waiting::failed` has the error.
    broken: AtomicBool,
    /// Whether the disk refused the last write.
    refused: AtomicBool,
    pub(super) reserve: Reserve,
    faults: Faults,
}

impl Log {
    /// Continues at LSN `next`, after the recovered `segments`, which are already durable.
    pub(super) fn new(
        home: Home,
        directory: PathBuf,
        segments: Vec<Segment>,
        next: Lsn,
        metadata: MetadataFiles,
        reserve: Reserve,
        faults: Faults,
    ) -> Result<Self> {
        let opened = ringkeep_platform::files::open_directory(&directory)
            .map_err(|error| Error::io(directory.display(), error))?;
        let next_number = segments.last().map_or(1, |segment| segment.number + 1);
        let writer = Writer {
            sealed: segments,
            current: None,
            next,
            next_number,
            buffer: Vec::new(),
            unsynced: Vec::new(),
            unsynced_bytes: 0,
            has_new_file: false,
            metadata,
            directory: Some(Arc::new(opened)),
        };
        Ok(Self {
            home,
            directory,
            writer: Mutex::new(writer),
            synced: AtomicU64::new(next.0 - 1),
            applied: AtomicU64::new(next.0 - 1),
            waiting: Mutex::default(),
            wake: Condvar::default(),
            syncing: Mutex::new(()),
            sync_timer: SyncTimer::new(),
            broken: AtomicBool::new(false),
            refused: AtomicBool::new(false),
            reserve,
            faults,
        })
    }

    /// Appends a batch. Returns its LSN and the current segment size. A failed append leaves no trace.
    pub(super) fn append(&self, batch: &Batch) -> Result<(Lsn, u64)> {
        let mut guard = self.writer.lock();
        if self.broken.load(Ordering::Acquire) {
            return Err(self.failure().unwrap_or_else(|| {
                Error::new(ErrorKind::Io, "the log cannot be written any more")
            }));
        }
        let writer = &mut *guard;
        if !self.reserve.restore() && !batch.uses_reserve() {
            return Err(disk_is_full());
        }
        let written = match self.write(writer, batch) {
            Err(error)
                if error.kind() == ErrorKind::StorageFull
                    && self.reserve.spend()
                    && batch.uses_reserve() =>
            {
                self.write(writer, batch)
            }
            result => result,
        };
        self.refused.store(
            written.as_ref().is_err_and(is_disk_failure),
            Ordering::Release,
        );
        written
    }

    fn write(&self, writer: &mut Writer, batch: &Batch) -> Result<(Lsn, u64)> {
        if writer.current.is_none() {
            self.start_segment(writer)?;
        }
        let Some(OpenSegment {
            segment, framing, ..
        }) = &writer.current
        else {
            unreachable!("a segment was started above");
        };
        let lsn = writer.next;
        let before = writer.buffer.len();
        framing.write(&mut writer.buffer, lsn, self.synced(), batch);
        let bytes = segment.bytes + writer.buffer.len() as u64;
        // A disk that is known to be full or broken must refuse the batch now.
        let stays_buffered = batch.may_be_buffered()
            && writer.buffer.len() <= BUFFERED_BYTES_MAX
            && !self.reserve.is_spent()
            && !self.is_failing();
        if !stays_buffered {
            self.write_frames(writer)
                .inspect_err(|_| writer.buffer.truncate(before))?;
        }
        writer.next = Lsn(lsn.0 + 1);
        writer.metadata.synced = self.synced();
        writer.metadata.take(lsn, batch);
        self.applied.store(lsn.0, Ordering::Release);
        Ok((lsn, bytes))
    }

    /// Writes the buffer to the current segment. If this fails, the frames stay in the buffer.
    fn write_frames(&self, writer: &mut Writer) -> Result<()> {
        let Some(current) = &mut writer.current else {
            return Ok(());
        };
        current
            .append(&writer.buffer)
            .map_err(|error| self.error(&current.segment, error))?;
        writer.unsynced_bytes = writer.unsynced_bytes.saturating_add(writer.buffer.len());
        writer.buffer.clear();
        // Do not keep a buffer of many megabytes after one large batch.
        if writer.buffer.capacity() > 1 << 20 {
            writer.buffer = Vec::new();
        }
        Ok(())
    }

    /// Hands the buffered batches to the operating system.
    pub(super) fn write_buffered(&self) -> Result<()> {
        self.empty_buffer(&mut self.writer.lock())
    }

    /// The buffered batches are visible already, so they may use the reserve of a full disk.
    fn empty_buffer(&self, writer: &mut Writer) -> Result<()> {
        if writer.buffer.is_empty() {
            return Ok(());
        }
        let written = match self.write_frames(writer) {
            Err(error) if error.kind() == ErrorKind::StorageFull && self.reserve.spend() => {
                self.write_frames(writer)
            }
            result => result,
        };
        self.refused.store(
            written.as_ref().is_err_and(is_disk_failure),
            Ordering::Release,
        );
        written
    }

    fn start_segment(&self, writer: &mut Writer) -> Result<()> {
        self.home.check()?;
        let segment = Segment {
            number: writer.next_number,
            first: writer.next,
            bytes: 0,
        };
        writer.next_number += 1;
        let created = OpenSegment::create(&segment, &self.directory, &self.faults);
        writer.current = Some(created.map_err(|error| self.error(&segment, error))?);
        writer.has_new_file = true;
        Ok(())
    }

    fn error(&self, segment: &Segment, error: io::Error) -> Error {
        Error::io(
            format_args!("log {}", segment.path(&self.directory).display()),
            error,
        )
    }

    /// Finishes the current segment, so that it ends with the same batch as the sealed memtable.
    pub(super) fn rotate(&self) -> Result<()> {
        let mut writer = self.writer.lock();
        self.empty_buffer(&mut writer)?;
        if let Some(OpenSegment { segment, file, .. }) = writer.current.take() {
            writer.sealed.push(segment);
            writer.unsynced.push(file);
        }
        Ok(())
    }

    /// Records in the metadata files that they are complete up to `lsn`. Called before a flush to tables.
    pub(super) fn cover(&self, lsn: Lsn) {
        let files = self.writer.lock().metadata.cover(lsn);
        if files.iter().any(|file| file.sync_data().is_err()) {
            self.writer.lock().metadata.withdraw();
        }
    }

    /// Records in the metadata files how far the log is durable. A write to a full or failing disk could cost these files.
    pub(super) fn record_synced(&self) {
        if !self.reserve.is_spent() && !self.is_failing() {
            let metadata = &mut self.writer.lock().metadata;
            metadata.synced = self.synced();
            metadata.record_synced();
        }
    }

    /// Deletes the segments whose batches are all in tables, up to `flushed`.
    pub(super) fn release(&self, flushed: Lsn) {
        self.synced.fetch_max(flushed.0, Ordering::AcqRel);
        let mut released = Vec::new();
        {
            let mut writer = self.writer.lock();
            let end = writer
                .current
                .as_ref()
                .map_or(writer.next, |current| current.segment.first);
            let firsts: Vec<Lsn> = writer
                .sealed
                .iter()
                .skip(1)
                .map(|segment| segment.first)
                .chain([end])
                .collect();
            // A segment is obsolete if the next one starts at or before the first batch that is still needed.
            let spent = firsts
                .iter()
                .take_while(|first| first.0 <= flushed.0 + 1)
                .count();
            // After a log file was lost, there may be fewer segments than boundaries.
            let spent = spent.min(writer.sealed.len());
            released.extend(writer.sealed.drain(..spent));
            // The next sync may be far away, and an open file keeps its space.
            let deleted = writer.unsynced.len().saturating_sub(writer.sealed.len());
            writer.unsynced.drain(..deleted);
        }
        for segment in released {
            // If the removal fails, the next start deletes the file.
            let _stays = self.home.remove_file(&segment.path(&self.directory));
        }
        self.finish_waiters();
    }

    /// Whether the disk refused the last write, or a sync has failed. After a failed sync, the log rejects
    /// all writes.
    pub(super) fn is_failing(&self) -> bool {
        self.refused.load(Ordering::Acquire) || self.broken.load(Ordering::Acquire)
    }

    /// Whether a sync has been running for seconds.
    pub(super) fn is_hanging(&self) -> bool {
        self.sync_timer.is_hanging()
    }

    /// See `Engine::sync_times`.
    pub(super) fn sync_times(&self) -> SyncTimes {
        self.sync_timer.sync_times()
    }

    /// The last appended batch.
    pub(super) fn applied(&self) -> Lsn {
        Lsn(self.applied.load(Ordering::Acquire))
    }

    /// The last durable batch.
    pub(super) fn synced(&self) -> Lsn {
        Lsn(self.synced.load(Ordering::Acquire))
    }

    /// Size of the current segment in bytes.
    pub(super) fn current_bytes(&self) -> u64 {
        self.writer
            .lock()
            .current
            .as_ref()
            .map_or(0, |current| current.segment.bytes)
    }

    /// Total size of all segments in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let writer = self.writer.lock();
        let current = writer.current.as_ref().map(|current| &current.segment);
        writer
            .sealed
            .iter()
            .chain(current)
            .map(|segment| segment.bytes)
            .sum()
    }

    pub(super) fn segment_count(&self) -> usize {
        let writer = self.writer.lock();
        let sealed = writer.sealed.len();
        if writer.current.is_some() {
            sealed + 1
        } else {
            sealed
        }
    }

    /// The error of a failed fdatasync, if any.
    pub(super) fn failure(&self) -> Option<Error> {
        self.waiting.lock().failed.clone()
    }

    /// Registers a waiter for the durability of `lsn`. Returns `None` if it is already durable.
    pub(super) fn wait(&self, lsn: Lsn) -> Option<oneshot::Receiver<Result<()>>> {
        if self.synced() >= lsn {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if let Some(error) = waiting.failed.clone() {
            let _nobody_waits = sender.send(Err(error));
        } else {
            waiting.waiters.push((lsn, sender));
            let enough = waiting.waiters.len() >= waiting.wanted;
            drop(waiting);
            if enough {
                self.wake.notify_one();
            }
        }
        Some(receiver)
    }

    /// Blocks until a sync is due: a waiter arrived, or the interval has passed. Returns false after `stop`.
    pub(super) fn wait_for_work(&self, interval: Option<Duration>) -> bool {
        let mut waiting = self.waiting.lock();
        let before = waiting.wanted;
        waiting.wanted = 1;
        while waiting.waiters.is_empty() && !waiting.stop {
            match interval {
                None => waiting = self.wake.wait(waiting),
                Some(interval) => {
                    let is_due;
                    (waiting, is_due) = self.wake.wait_for(waiting, interval);
                    if is_due {
                        break;
                    }
                }
            }
        }
        // Most waiters of the last sync write again at once. Starting with the first would make the others
        // wait for another fdatasync.
        if HAS_SHORT_WAITS && waiting.waiters.len() < before && !waiting.stop {
            waiting.wanted = before;
            (waiting, _) = self.wake.wait_for(waiting, GROUP_COMMIT_WAIT);
        }
        waiting.wanted = waiting.waiters.len();
        !waiting.stop
    }

    /// Ends `wait_for_work`.
    pub(super) fn stop(&self) {
        self.waiting.lock().stop = true;
        self.wake.notify_all();
    }

    /// Makes every appended batch durable and notifies the waiters.
    pub(super) fn sync(&self) -> Result<()> {
        let _alone = self.syncing.lock();
        if let Some(error) = self.failure() {
            return Err(error);
        }
        let (target, files, directory, bytes) = {
            let mut writer = self.writer.lock();
            self.empty_buffer(&mut writer)
                .inspect_err(|error| self.abandon(error))?;
            let target = Lsn(writer.next.0 - 1);
            let mut files = std::mem::take(&mut writer.unsynced);
            if let Some(current) = &mut writer.current {
                if self.synced() < target && !self.reserve.is_spent() {
                    current.prepare_sync();
                }
                files.push(Arc::clone(&current.file));
            }
            files.extend(writer.metadata.take_unsynced());
            let mut directory = None;
            if writer.has_new_file && writer.directory.is_some() {
                writer.has_new_file = false;
                directory = writer.directory.clone();
            }
            let bytes = std::mem::take(&mut writer.unsynced_bytes);
            (target, files, directory, bytes)
        };
        if self.synced() < target || directory.is_some() {
            let synced = self.sync_timer.timed(bytes, || {
                for file in &files {
                    file.sync_data()?;
                }
                match directory {
                    Some(directory) => directory.sync_all(),
                    None => Ok(()),
                }
            });
            let synced = synced.map_err(|error| {
                Error::new(ErrorKind::Io, format!("fdatasync of the log failed, no write is safe: {error}. Check the disk, then restart \
                    the node"))
                    .with_source(error)
            });
            if let Err(error) = synced {
                self.fail(&error);
                return Err(error);
            }
            self.synced.fetch_max(target.0, Ordering::AcqRel);
        }
        self.finish_waiters();
        Ok(())
    }

    /// Whether somebody else has deleted, replaced or cut a segment. One that is just released may seem so, too.
    pub(super) fn is_spoiled(&self) -> bool {
        let writer = self.writer.lock();
        let sealed = writer.sealed.clone();
        let current = writer
            .current
            .as_ref()
            .map(|current| (current.segment.clone(), Arc::clone(&current.file)));
        drop(writer);
        let is_cut = |segment: &Segment| match segment.path(&self.directory).metadata() {
            Ok(file) => file.len() < segment.bytes,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        let is_spoiled = |(segment, file): (Segment, Arc<LogFile>)| {
            is_cut(&segment) || matches!(file.is_spoiled(&segment.path(&self.directory)), Ok(true))
        };
        sealed.iter().any(is_cut) || current.is_some_and(is_spoiled)
    }

    /// Writes the metadata to new files if somebody else has deleted, replaced or emptied one.
    pub(super) fn restore_metadata(&self) {
        let is_spoiled = |(path, file): &(PathBuf, Arc<LogFile>)| match file.is_spoiled(path) {
            Ok(is_spoiled) => is_spoiled,
            Err(error) => matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
            ),
        };
        let files = self.writer.lock().metadata.named_files();
        if files.iter().any(is_spoiled) {
            self.writer.lock().metadata.renew();
        }
    }

    /// Refuses all further writes.
    pub(super) fn fail(&self, error: &Error) {
        self.waiting.lock().failed = Some(error.clone());
        self.broken.store(true, Ordering::Release);
        self.abandon(error);
    }

    fn finish_waiters(&self) {
        let synced = self.synced();
        let done: Vec<_> = self
            .waiting
            .lock()
            .waiters
            .extract_if(.., |(lsn, _)| *lsn <= synced)
            .collect();
        for (_, waiter) in done {
            let _nobody_waits = waiter.send(Ok(()));
        }
    }

    /// Closes all files. The closed engine's handle may stay in memory for long.
    pub(super) fn release_files(&self) {
        let mut writer = self.writer.lock();
        writer.current = None;
        writer.directory = None;
        writer.unsynced.clear();
        writer.metadata.release_files();
    }

    /// Fails all waiters with this error.
    pub(super) fn abandon(&self, error: &Error) {
        let waiters = std::mem::take(&mut self.waiting.lock().waiters);
        for (_, waiter) in waiters {
            let _nobody_waits = waiter.send(Err(error.clone()));
        }
    }
}
