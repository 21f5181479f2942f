//! Tables that callers write, such as the copy of a shard. Each has a thread that writes its file. The compaction thread adds
//! it to the last level, so its data is written once. See `TableWriter`, and decision 0043.

use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::background::RETRY_PAUSE;
use super::compaction::Compaction;
use super::ranges::Ranges;
use super::shared::Shared;
use super::view::Run;
use crate::engine::{Batch, TableWriter, check_table_key, dropped};
use crate::key::Bounds;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;

/// The most writers of an engine. Each has a file, and the filter of its keys in memory.
const WRITERS_MAX: usize = 8;
/// Less data is not worth a file and its syncs, and goes through the log.
const FILE_BYTES_MIN: u64 = 512 << 10;
/// The bytes that a thread gets at a time.
const CHUNK_BYTES: u64 = 128 << 10;
/// Counts for each key in addition to its bytes. It limits their number as well.
const ENTRY_BYTES: u64 = 128;
/// The keys of such data that are logged at a time, while other writers wait.
const LOGGED_KEYS_MAX: usize = 64;

/// The tables that are not part of the engine yet.
#[derive(Debug, Default)]
pub(super) struct Ingests {
    all: Mutex<Vec<Weak<Ingest>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    finished: Mutex<Vec<Finished>>,
}

#[derive(Debug)]
struct Ingest {
    range: Bounds,
    failure: OnceLock<Error>,
    /// The way to its thread, once it has one. Without it, the thread deletes the file and ends.
    messages: Mutex<Option<SyncSender<Message>>>,
}

#[derive(Debug)]
enum Message {
    Values(Vec<(Bytes, Bytes)>),
    Finish(oneshot::Sender<Result<()>>),
}

/// A table that waits for the compaction thread.
#[derive(Debug)]
struct Finished {
    run: Result<Run>,
    ingest: Arc<Ingest>,
    added: oneshot::Sender<Result<()>>,
}

#[derive(Debug)]
struct Writer {
    shared: Weak<Shared>,
    ingest: Arc<Ingest>,
    /// The values that the thread does not have yet.
    held: Vec<(Bytes, Bytes)>,
    last_key: Vec<u8>,
    bytes: u64,
    /// The size at which the thread gets the next values.
    send_at: u64,
    bytes_max: u64,
}

fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the engine is closed")
}

impl Ingest {
    fn check(&self) -> Result<()> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Blocks while the thread is behind.
    fn send(&self, message: Message) -> Result<()> {
        let sent = self
            .messages
            .lock()
            .as_ref()
            .ok_or_else(closed)?
            .send(message);
        self.check()?;
        sent.map_err(|_| closed())
    }
}

impl Ingests {
    fn all(&self) -> Vec<Arc<Ingest>> {
        self.all.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Their ranges. A compaction must keep the tombstones there.
    pub(super) fn ranges(&self) -> Ranges {
        let mut ranges = Ranges::default();
        for ingest in self.all() {
            ranges.add(ingest.range.clone());
        }
        ranges
    }

    /// Whether a caller waits for the compaction thread.
    pub(super) fn is_waiting(&self) -> bool {
        !self.finished.lock().is_empty()
    }

    /// Gives up the tables that overlap a dropped range. The caller excludes writers.
    pub(super) fn drop_range(&self, range: &Bounds) {
        for ingest in self
            .all()
            .iter()
            .filter(|ingest| ingest.range.overlaps(range))
        {
            ingest.failure.get_or_init(|| dropped(&range.from));
        }
    }

    /// Ends their threads, and fails their callers. The compaction thread has ended.
    pub(super) fn close(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        for ingest in self.all() {
            *ingest.messages.lock() = None;
        }
        for thread in threads {
            let _its_caller_has_an_error = thread.join();
        }
        self.finished.lock().clear();
    }
}

impl TableWriter for Writer {
    fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        check_table_key(&key, &self.last_key, &self.ingest.range)?;
        key[..].clone_into(&mut self.last_key);
        self.bytes += ENTRY_BYTES + (key.len() + value.len()) as u64;
        if self.bytes < FILE_BYTES_MIN {
            // A slice would keep its message in memory.
            self.held.push((key, Bytes::copy_from_slice(&value)));
            return Ok(());
        }
        self.held.push((key, value));
        if self.bytes < self.send_at {
            return Ok(());
        }
        if self.send_at == FILE_BYTES_MIN {
            self.shared
                .upgrade()
                .ok_or_else(closed)?
                .start_thread(&self.ingest)?;
        }
        self.send_at = self.bytes + CHUNK_BYTES;
        let next = Vec::with_capacity(self.held.len());
        self.ingest
            .send(Message::Values(std::mem::replace(&mut self.held, next)))
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            if self.bytes >= FILE_BYTES_MIN {
                let (sender, added) = oneshot::channel();
                self.ingest.send(Message::Values(self.held))?;
                self.ingest.send(Message::Finish(sender))?;
                return added
                    .await
                    .unwrap_or_else(|_| self.ingest.check().and(Err(closed())));
            }
            for values in self.held.chunks(LOGGED_KEYS_MAX) {
                self.shared
                    .upgrade()
                    .ok_or_else(closed)?
                    .put_unless_hidden(&self.ingest, values)?;
                tokio::task::yield_now().await;
            }
            Ok(())
        })
    }
}

impl Shared {
    pub(super) fn table_writer(self: &Arc<Self>, range: Bounds) -> Option<Box<dyn TableWriter>> {
        // This excludes a drop and the close.
        let _stack = self.stack.read();
        self.check_open().ok()?;
        let mut all = self.ingests.all.lock();
        all.retain(|ingest| ingest.strong_count() > 0);
        if all.len() >= WRITERS_MAX
            || self.log.reserve.is_spent()
            || self.damage.read_failure().is_some()
            || !self.dropped.within(&range.from, &range.to).is_empty()
        {
            return None;
        }
        let ingest = Arc::new(Ingest {
            range,
            failure: OnceLock::new(),
            messages: Mutex::default(),
        });
        all.push(Arc::downgrade(&ingest));
        Some(Box::new(Writer {
            shared: Arc::downgrade(self),
            ingest,
            held: Vec::new(),
            last_key: Vec::new(),
            bytes: 0,
            send_at: FILE_BYTES_MIN,
            bytes_max: self.tables.table_bytes,
        }))
    }

    /// Logs the values whose keys have neither a value nor a tombstone.
    fn put_unless_hidden(&self, ingest: &Ingest, values: &[(Bytes, Bytes)]) -> Result<()> {
        // This waits for flushes, and seals a full memtable.
        self.apply(&Batch::new().buffered())?;
        let stack = self.stack.write();
        self.check_open()?;
        ingest.check()?;
        let view = self.tables.view();
        let mut batch = Batch::new();
        for (key, value) in values {
            if stack.get(key).is_none() && view.value_bytes(key)?.is_none() {
                batch.put(key.clone(), value.clone());
            }
        }
        let (lsn, _) = self.log.append(&batch)?;
        self.gaps.fill(&batch);
        stack.active.lock(&batch).insert(lsn, &batch);
        Ok(())
    }

    fn start_thread(self: Arc<Self>, ingest: &Arc<Ingest>) -> Result<()> {
        let mut threads = self.ingests.threads.lock();
        self.check_open()?;
        threads.retain(|thread| !thread.is_finished());
        let (sender, messages) = sync_channel(1);
        *ingest.messages.lock() = Some(sender);
        let ingest = Arc::downgrade(ingest);
        let shared = Arc::clone(&self);
        let body = move || {
            ringkeep_platform::signal::leave_to_application();
            let written = shared.write_table(&ingest, &messages);
            shared.log.reserve.relieve(&written);
            if let (Err(error), Some(ingest)) = (written, ingest.upgrade()) {
                ingest.failure.get_or_init(|| error);
            }
        };
        let thread = std::thread::Builder::new()
            .name("ringkeep-table".to_owned())
            .spawn(body);
        threads.push(thread.map_err(|error| Error::io("a thread of the engine", error))?);
        Ok(())
    }

    fn write_table(&self, ingest: &Weak<Ingest>, messages: &Receiver<Message>) -> Result<()> {
        let mut writer = self.tables.writer();
        let added = loop {
            match messages.recv().map_err(|_| closed())? {
                Message::Values(_) if self.log.reserve.is_spent() => {
                    return Err(super::log::disk_is_full());
                }
                Message::Values(values) => values
                    .into_iter()
                    .try_for_each(|(key, value)| writer.write((key, Some(value))))?,
                Message::Finish(added) => break added,
            }
        };
        let ingest = ingest.upgrade().ok_or_else(closed)?;
        let run = self
            .sync_log()
            .and_then(|()| writer.finish())
            .map(Run::from);
        self.ingests
            .finished
            .lock()
            .push(Finished { run, ingest, added });
        self.adjust_pace();
        self.request_merge();
        Ok(())
    }

    /// Adds the finished tables, and answers their callers. The caller holds `merging`.
    pub(super) fn add_finished(&self) {
        let finished = std::mem::take(&mut *self.ingests.finished.lock());
        for Finished { run, ingest, added } in finished {
            let result = self.noting(run.and_then(|run| self.add(&ingest, &run)));
            self.log.reserve.relieve(&result);
            drop(ingest);
            let _caller_has_gone = added.send(result);
        }
    }

    /// Gives up all tables, because no compaction can add them. Their callers try again through the log.
    pub(super) fn fail_ingests(&self, error: &Error) {
        for ingest in self.ingests.all() {
            ingest.failure.get_or_init(|| error.clone());
        }
        let _alone = self.merging.lock();
        self.add_finished();
    }

    fn add(&self, ingest: &Ingest, run: &Run) -> Result<()> {
        let view = self.tables.view();
        let step = Compaction::of_ingested(&view, run);
        let added = ingest
            .check()
            .and_then(|()| self.compact(&view, &step, &mut || !self.progress().stop));
        self.gaps.clear();
        let may_be_listed = added
            .as_ref()
            .is_err_and(|error| error.kind() != ErrorKind::StorageFull);
        // A table that has failed must not appear after the next start.
        while may_be_listed && self.tables.save().is_err() && !self.progress().stop {
            self.sleep(RETRY_PAUSE);
        }
        self.check_open()?;
        let view = self.tables.view();
        for table in run.iter() {
            if view.run(0).iter().all(|listed| listed.id() != table.id()) {
                table.delete();
            }
        }
        added
    }
}
