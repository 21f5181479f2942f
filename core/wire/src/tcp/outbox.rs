//! The send queue of a socket and the task that writes it. The first queued frame wakes the task. It yields
//! once, so that frames of other ready tasks go into the same write. A task that has corked the queue writes
//! its frames itself when it is done, which saves the writing task's turn.

use std::fmt;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::Notify;
use tokio::task;

use super::client_time;
use super::plain::Plain;
use super::tls::Secured;
use crate::frame::Outgoing;
use crate::transport::FrameSender;
use ringkeep_base::buffer;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::latch::Latch;
use ringkeep_base::quota::{Charge, Quota};
use ringkeep_base::sync::{Mutex, MutexGuard};

/// From this size on, the second part of a body is written in place instead of copied.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// Larger buffers are freed after use.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// The same for clients, which may have many connections. The charge for a connection covers this size.
const CLIENT_KEPT_BYTES_MAX: usize = 4 << 10;
/// Maximum number of parts in a vectored write.
const PARTS_MAX: usize = 32;
/// How long a closed connection may take to send its queue.
const CLOSE_GRACE: Duration = Duration::from_secs(5);

/// Frames in sending order: a buffer of copied bytes, and large parts with their positions in it.
#[derive(Default)]
struct Batch {
    copied: Vec<u8>,
    large: Vec<(usize, Bytes)>,
    large_bytes: usize,
    /// For `copied`, if the peer is a client. Large parts carry their own charge.
    charge: Option<Charge>,
}

impl Batch {
    /// Appends a frame with a large second part. Its header was computed outside the lock, as that is slow.
    fn push_large(&mut self, header: &[u8], frame: &Outgoing<'_>) {
        self.copied.extend_from_slice(header);
        buffer::extend(&mut self.copied, frame.head);
        self.large.push((self.copied.len(), frame.tail.clone()));
        self.large_bytes += frame.tail.len();
    }

    /// Inserts bytes at the front.
    fn put_back(&mut self, bytes: &[u8]) {
        self.copied.splice(..0, bytes.iter().copied());
        for (at, _) in &mut self.large {
            *at += bytes.len();
        }
        self.update_charge();
    }

    fn byte_len(&self) -> usize {
        self.copied.len() + self.large_bytes
    }

    fn clear(&mut self) {
        self.copied.clear();
        self.large.clear();
        self.large_bytes = 0;
        let kept = if self.charge.is_some() {
            CLIENT_KEPT_BYTES_MAX
        } else {
            KEPT_BYTES_MAX
        };
        if self.copied.capacity() > kept {
            self.copied = Vec::new();
            self.large = Vec::new();
        }
        self.update_charge();
    }

    fn update_charge(&mut self) {
        if let Some(charge) = &mut self.charge {
            charge.force(self.copied.capacity().saturating_sub(CLIENT_KEPT_BYTES_MAX));
        }
    }

    /// Returns the bytes after the first `skip`, in order and in pieces.
    fn parts(&self, mut skip: usize) -> impl Iterator<Item = &[u8]> {
        let mut from = 0;
        let cuts = self
            .large
            .iter()
            .map(|(at, bytes)| (*at, &bytes[..]))
            .chain([(self.copied.len(), &[][..])]);
        cuts.flat_map(move |(at, bytes)| {
            let copied = self.copied.get(from..at).unwrap_or_default();
            from = at;
            [copied, bytes]
        })
        .filter_map(move |part| {
            let skipped = skip.min(part.len());
            skip -= skipped;
            part.get(skipped..).filter(|part| !part.is_empty())
        })
    }
}

#[derive(Default)]
struct Queue {
    batch: Batch,
    /// Size of the batch that is being written.
    writing: usize,
    /// Set while a sending thread writes its frame itself. No other thread writes then.
    direct: bool,
    /// The task whose frames wait until it calls `uncork`.
    corked_by: Option<task::Id>,
    /// Whether the writing task was woken for `batch`.
    woken: bool,
    /// For direct writes, until the writing task ends. `None` with TLS: then only the task writes.
    socket: Option<Arc<Plain>>,
    closed: bool,
}

struct Outbox {
    queue: Mutex<Queue>,
    wake: Notify,
    bytes_max: u64,
    remote: String,
}

impl Outbox {
    /// Writes the queued frames on this thread if they are small and no other write is in progress. Otherwise
    /// leaves them to the writing task.
    fn write_directly(&self, mut queue: MutexGuard<'_, Queue>) {
        let is_small = queue.batch.large.is_empty() && queue.batch.byte_len() <= KEPT_BYTES_MAX;
        if !is_small || queue.writing != 0 {
            return self.wake_writer(queue);
        }
        let Some(socket) = queue.socket.clone() else {
            return self.wake_writer(queue);
        };
        let frames = std::mem::take(&mut queue.batch.copied);
        queue.direct = true;
        queue.writing = frames.len();
        drop(queue);
        // The writing task sends the rest. If the socket is broken, it gets the same error.
        let written = socket.send(&[IoSlice::new(&frames)]).unwrap_or(0);
        let mut queue = self.queue.lock();
        queue.direct = false;
        queue.writing = 0;
        if let Some(rest) = frames.get(written..).filter(|rest| !rest.is_empty()) {
            queue.batch.put_back(rest);
        }
        let more = queue.closed || !queue.batch.copied.is_empty();
        // Reuse the buffer, unless the queue has allocated another one meanwhile.
        if queue.batch.copied.capacity() == 0 {
            queue.batch.copied = frames;
            queue.batch.clear();
        }
        queue.woken = more;
        drop(queue);
        if more {
            self.wake.notify_one();
        }
    }

    fn wake_writer(&self, mut queue: MutexGuard<'_, Queue>) {
        if !std::mem::replace(&mut queue.woken, true) {
            drop(queue);
            self.wake.notify_one();
        }
    }

    fn close(&self) {
        self.queue.lock().closed = true;
        self.wake.notify_one();
    }
}

struct OutboxSender(Arc<Outbox>);

impl fmt::Debug for OutboxSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OutboxSender({})", self.0.remote)
    }
}

impl FrameSender for OutboxSender {
    fn send(&self, frame: Outgoing<'_>) -> Result<()> {
        let large = frame.tail.len() >= COPIED_BYTES_MAX;
        let header = large.then(|| frame.header());
        let mut queue = self.0.queue.lock();
        if queue.closed {
            return Err(Error::new(
                ErrorKind::Closed,
                format!("the connection to {} is closed", self.0.remote),
            ));
        }
        let queued = queue.batch.byte_len() + queue.writing;
        let most = self.0.bytes_max;
        if queued > 0 && !u64::try_from(queued + frame.byte_len()).is_ok_and(|bytes| bytes <= most)
        {
            let text = format!(
                "{queued} bytes are queued to {}, of {most} at most",
                self.0.remote
            );
            return Err(Error::new(ErrorKind::Overloaded, text));
        }
        match header {
            Some(header) => queue.batch.push_large(&header, &frame),
            None => frame.append_to(&mut queue.batch.copied),
        }
        queue.batch.update_charge();
        match task::try_id() {
            // A thread outside the runtime saves waking another thread.
            None if queued == 0 => self.0.write_directly(queue),
            // This task writes the frame when it calls `uncork`.
            task @ Some(_) if task == queue.corked_by => {}
            _ => self.0.wake_writer(queue),
        }
        Ok(())
    }

    fn cork(&self) {
        self.0.queue.lock().corked_by = task::try_id();
    }

    fn uncork(&self) {
        let mut queue = self.0.queue.lock();
        queue.corked_by = None;
        // If the writing task was woken, it is about to send these frames together with others.
        if !queue.woken && !queue.batch.copied.is_empty() {
            self.0.write_directly(queue);
        }
    }

    fn charge_to(&self, quota: &Arc<Quota>) {
        self.0.queue.lock().batch.charge = Some(quota.results());
    }

    fn is_idle(&self) -> bool {
        let queue = self.0.queue.lock();
        queue.batch.byte_len() + queue.writing == 0
    }

    fn close(&self) {
        self.0.close();
    }
}

impl Drop for OutboxSender {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The sending half of a socket.
pub(super) enum Socket {
    Plain(Arc<Plain>),
    Secured(WriteHalf<Secured>),
}

impl Socket {
    async fn write(&mut self, batch: &Batch) -> io::Result<()> {
        match self {
            Self::Plain(socket) => write_batch(socket, batch).await,
            Self::Secured(socket) => {
                for part in batch.parts(0) {
                    socket.write_all(part).await?;
                }
                socket.flush().await
            }
        }
    }
}

/// Starts the writing task of a socket. It sets `unread` if a client does not read its answers in time.
pub(super) fn open(
    env: &Env,
    mut socket: Socket,
    bytes_max: u64,
    remote: &str,
    unread: Arc<Latch>,
) -> Arc<dyn FrameSender> {
    let remote = remote.to_owned();
    let plain = match &socket {
        Socket::Plain(socket) => Some(Arc::clone(socket)),
        Socket::Secured(_) => None,
    };
    let queue = Mutex::new(Queue {
        socket: plain,
        ..Queue::default()
    });
    let outbox = Arc::new(Outbox {
        queue,
        wake: Notify::new(),
        bytes_max,
        remote,
    });
    let writing = Arc::clone(&outbox);
    let clock = env.clone();
    env.spawn(async move {
        let end = CloseOnDrop(Arc::clone(&writing));
        write(&writing, &mut socket, &clock, &unread).await;
        if let Socket::Secured(socket) = &mut socket {
            // Send the TLS close_notify. Otherwise the peer takes this for a broken connection.
            let _said = clock.deadline(CLOSE_GRACE).limit(socket.shutdown()).await;
        }
        drop(end);
    });
    Arc::new(OutboxSender(outbox))
}

/// Closes the queue when the writing task ends for any reason.
struct CloseOnDrop(Arc<Outbox>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
        let mut queue = self.0.queue.lock();
        // Nobody will send these frames, and they must not stay in the quota.
        queue.batch.clear();
        queue.socket = None;
    }
}

/// Writes until the queue is closed and empty, or the socket fails. Dropping the socket then ends the stream.
async fn write(outbox: &Outbox, socket: &mut Socket, env: &Env, unread: &Latch) {
    let mut batch = Batch::default();
    loop {
        let Some(closed) = take(outbox, &mut batch) else {
            outbox.wake.notified().await;
            continue;
        };
        if batch.copied.is_empty() {
            if closed {
                return;
            }
            outbox.wake.notified().await;
            task::yield_now().await;
            continue;
        }
        let written = if closed {
            env.deadline(CLOSE_GRACE).limit(socket.write(&batch)).await
        } else {
            // If the queue is closed during this write, the grace period starts only then.
            tokio::select! {
                biased;
                written = socket.write(&batch) => Ok(written),
                () = closed_for(outbox, env, CLOSE_GRACE) => return,
                () = client_is_late(env, &batch) => return unread.set(),
            }
        };
        // The reader detects a broken socket by itself.
        if !matches!(written, Ok(Ok(()))) {
            return;
        }
        batch.clear();
    }
}

/// Takes all queued frames in exchange for an empty batch, and returns whether the queue is closed. `None`
/// while a thread writes directly. That thread wakes the task afterwards if anything is left.
fn take(outbox: &Outbox, batch: &mut Batch) -> Option<bool> {
    let mut queue = outbox.queue.lock();
    if queue.direct {
        return None;
    }
    std::mem::swap(&mut queue.batch, batch);
    queue.writing = batch.byte_len();
    queue.woken = false;
    // The two batches alternate, and each needs a charge of its own if the peer is a client.
    if queue.batch.charge.is_none() {
        queue.batch.charge = batch.charge.as_ref().map(|charge| charge.quota().results());
    }
    Some(queue.closed)
}

/// Resolves when the queue has been closed for the grace period.
async fn closed_for(outbox: &Outbox, env: &Env, grace: Duration) {
    while !outbox.queue.lock().closed {
        outbox.wake.notified().await;
    }
    env.sleep(grace).await;
}

/// Resolves when a client has had enough time to read a batch. Other members may take longer.
async fn client_is_late(env: &Env, batch: &Batch) {
    if batch.charge.is_none() {
        std::future::pending::<()>().await;
    }
    env.sleep(client_time(batch.byte_len())).await;
}

async fn write_batch(socket: &Plain, batch: &Batch) -> io::Result<()> {
    let total = batch.byte_len();
    let mut written = 0;
    while written < total {
        let mut parts = [IoSlice::new(&[]); PARTS_MAX];
        let mut count = 0;
        for (slot, part) in parts.iter_mut().zip(batch.parts(written)) {
            *slot = IoSlice::new(part);
            count += 1;
        }
        match socket.send(parts.get(..count).unwrap_or_default()) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(bytes) => written += bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => socket.writable().await?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
