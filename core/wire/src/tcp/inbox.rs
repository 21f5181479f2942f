//! Receives frames from a socket without copying them. Buffers are reused once all of their frames are
//! dropped, so that a busy connection does not allocate.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::client_time;
use super::tls::broken;
use crate::budget::{Budget, FREE_BYTES};
use crate::frame::{Frame, FrameDecoder};
use crate::hello::FIRST_BYTES_MAX;
use crate::transport::FrameReceiver;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::latch::Latch;

/// Initial read size in bytes. It doubles whenever a read fills the buffer.
const READ_BYTES_MIN: usize = 8 << 10;
/// Maximum read size in bytes. Larger reads gain nothing, and glibc trims its heap on frees of 64 KiB.
const READ_BYTES_MAX: usize = 32 << 10;
/// How often a client's connection retries while the shared budget is exhausted.
const BUDGET_PAUSE: Duration = Duration::from_millis(20);
/// Number of old buffers to keep for reuse.
const USED_MAX: usize = 4;

/// The current read buffer, and older ones whose frames may still be in use.
#[derive(Default)]
struct Buffers {
    current: BytesMut,
    used: VecDeque<BytesMut>,
    read_bytes: usize,
}

impl Buffers {
    /// Ensures space for the next read. `missing` is the number of bytes that the current frame still lacks.
    fn make_room(&mut self, missing: usize) {
        let room = self.current.capacity() - self.current.len();
        // The decoder has reserved space for the rest of a partial frame. Tiny reads are not worthwhile.
        if (missing > 0 && room >= missing)
            || room >= self.read_bytes / 4
            || self.current.try_reclaim(self.read_bytes)
        {
            return;
        }
        let wanted = self.read_bytes + self.current.len();
        let free =
            (0..self.used.len()).find(|at| self.used.get_mut(*at).is_some_and(|b| b.try_reclaim(wanted)));
        let mut next =
            free.and_then(|at| self.used.remove(at)).unwrap_or_else(|| BytesMut::with_capacity(wanted));
        next.extend_from_slice(&self.current);
        let mut last = std::mem::replace(&mut self.current, next);
        last.clear();
        if self.used.len() == USED_MAX {
            self.used.pop_front();
        }
        self.used.push_back(last);
    }

    /// Reads available data into the current buffer. Returns false at the end of the stream.
    async fn read(&mut self, reader: &mut (impl AsyncRead + Unpin), remote: &str) -> Result<bool> {
        let buffer = &mut self.current;
        let room = buffer.capacity() - buffer.len();
        let read = reader.read_buf(buffer).await;
        let read = read.map_err(|error| broken(format!("reading from {remote}"), error))?;
        if read == 0 && !buffer.is_empty() {
            let bytes = buffer.len();
            return Err(Error::corrupt(format!("the stream ends {bytes} bytes into a frame")));
        }
        self.filled(read, room);
        Ok(read > 0)
    }

    /// Doubles the read size if the last read filled the buffer.
    fn filled(&mut self, read: usize, room: usize) {
        if read == room {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        }
    }
}

struct TcpReceiver<R> {
    reader: R,
    buffers: Buffers,
    decoder: FrameDecoder,
    /// The frame limit after the hello.
    frame_bytes_max: usize,
    remote: String,
    env: Env,
    /// The budget that all clients share for unfinished frames.
    budget: Option<Arc<Budget>>,
    /// Bytes of the budget that the current frame has reserved.
    taken: u64,
    /// When the current frame must be complete.
    deadline: Option<Deadline>,
    /// Completes if the client did not read its answers in time. Then it is `None`.
    unread: Option<BoxFuture<'static, ()>>,
}

impl<R> Drop for TcpReceiver<R> {
    fn drop(&mut self) {
        self.frame_ended();
    }
}

impl<R> TcpReceiver<R> {
    fn frame_ended(&mut self) {
        self.deadline = None;
        if let Some(budget) = &self.budget {
            budget.give_back(std::mem::take(&mut self.taken));
        }
    }
}

impl<R> fmt::Debug for TcpReceiver<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TcpReceiver({})", self.remote)
    }
}

/// Creates the receiving half of a connection. It fails once `unread` is set.
pub(super) fn open<R>(
    env: &Env,
    reader: R,
    frame_bytes_max: u32,
    remote: &str,
    unread: Arc<Latch>,
) -> impl FrameReceiver + use<R>
where
    R: AsyncRead + Unpin + Send + 'static,
{
    TcpReceiver {
        reader,
        buffers: Buffers { read_bytes: READ_BYTES_MIN, ..Buffers::default() },
        decoder: FrameDecoder::new(FIRST_BYTES_MAX),
        frame_bytes_max: usize::try_from(frame_bytes_max).unwrap_or(usize::MAX),
        remote: remote.to_owned(),
        env: env.clone(),
        budget: None,
        taken: 0,
        deadline: None,
        unread: Some(Box::pin(async move { unread.wait().await })),
    }
}

impl<R: AsyncRead + Unpin> TcpReceiver<R> {
    /// Reads available data. Returns false at the end of the stream.
    async fn fill(&mut self) -> Result<bool> {
        self.buffers.make_room(self.decoder.missing());
        if self.budget.is_some() && self.deadline.is_none() && self.decoder.missing() == 0 {
            return self.read_from_client().await;
        }
        let Some(budget) = self.budget.clone() else { return self.read().await };
        let held = u64::try_from(self.buffers.current.len().saturating_sub(FREE_BYTES)).unwrap_or(u64::MAX);
        let more = held.saturating_sub(self.taken);
        let deadline =
            *self.deadline.get_or_insert_with(|| self.env.deadline(client_time(self.decoder.missing())));
        let (env, remote) = (self.env.clone(), self.remote.clone());
        let arriving = async {
            while more > 0 && budget.take(more).is_err() {
                // Other clients have reserved the budget for their frames. Each of these has a deadline too.
                env.sleep(BUDGET_PAUSE).await;
            }
            self.taken += more;
            self.read().await
        };
        let late =
            |_| Error::new(ErrorKind::Timeout, format!("a frame from {remote} did not arrive in time"));
        deadline.limit(arriving).await.map_err(late)?
    }

    /// Like `read`, but fails once the client is found not to read its answers.
    async fn read_from_client(&mut self) -> Result<bool> {
        if let Some(unread) = &mut self.unread {
            tokio::select! {
                biased;
                read = self.buffers.read(&mut self.reader, &self.remote) => return read,
                () = unread => self.unread = None,
            }
        }
        Err(Error::new(ErrorKind::Timeout, format!("{} did not read its answers in time", self.remote)))
    }

    async fn read(&mut self) -> Result<bool> {
        self.buffers.read(&mut self.reader, &self.remote).await
    }
}

impl<R: AsyncRead + Unpin + Send> FrameReceiver for TcpReceiver<R> {
    fn share(&mut self, budget: &Arc<Budget>) {
        self.budget = Some(Arc::clone(budget));
    }

    fn limit(&mut self, frame_bytes_max: usize) {
        self.decoder.set_frame_bytes_max(frame_bytes_max);
    }

    fn receive_hello(&mut self) -> BoxFuture<'_, Result<Option<Frame>>> {
        Box::pin(async move {
            loop {
                if let Some(frame) = self.decoder.decode(&mut self.buffers.current)? {
                    self.decoder.set_frame_bytes_max(self.frame_bytes_max);
                    return Ok(Some(frame));
                }
                if !self.fill().await? {
                    return Ok(None);
                }
            }
        })
    }

    fn receive<'a>(&'a mut self, into: &'a mut Vec<Frame>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let before = into.len();
            loop {
                while let Some(frame) = self.decoder.decode(&mut self.buffers.current)? {
                    into.push(frame);
                }
                if into.len() > before {
                    self.frame_ended();
                    return Ok(true);
                }
                if !self.fill().await? {
                    return Ok(false);
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;
    use crate::frame::{Kind, Outgoing};
    use crate::tcp::CLIENT_TIME;
    use ringkeep_base::env::SystemClock;

    #[test]
    fn a_buffer_is_read_into_again_once_its_frames_are_gone() {
        let mut buffers = Buffers { read_bytes: READ_BYTES_MIN, ..Buffers::default() };
        let mut places = std::collections::BTreeSet::new();
        let mut held = VecDeque::new();
        for _ in 0..1_000 {
            buffers.make_room(0);
            places.insert(buffers.current.as_ptr().addr() / READ_BYTES_MIN);
            buffers.current.extend_from_slice(&[7; 5_000]);
            // One frame that is kept during two more reads, and the beginning of the next frame.
            held.push_back(buffers.current.split_to(4_000).freeze());
            if held.len() > 2 {
                assert!(held.pop_front().is_some_and(|frame| frame.iter().all(|byte| *byte == 7)));
            }
            assert_eq!(buffers.current[..], [7; 1_000]);
            buffers.current.clear();
        }
        assert!(places.len() <= 3 * USED_MAX, "{}", places.len());
    }

    fn env() -> Env {
        Env::new(tokio::runtime::Handle::current(), Arc::new(SystemClock), 1, String::new())
    }

    /// Returns the receiver of a client that sends the first `percent` of a 4 MB frame.
    fn sent_by_client(env: &Env, budget: &Arc<Budget>, percent: usize) -> impl FrameReceiver + use<> {
        let (mut client, server) = duplex(64 << 10);
        let mut receiver = open(env, server, 16 << 20, "a client", Arc::default());
        receiver.share(budget);
        receiver.limit(16 << 20);
        let (mut frame, body) = (Vec::new(), vec![7; 4_000_000].into());
        Outgoing { version: 0, kind: Kind::Write, id: 1, head: &[], tail: &body }.append_to(&mut frame);
        frame.truncate(frame.len() * percent / 100);
        env.spawn(async move {
            client.write_all(&frame).await.unwrap();
            std::future::pending::<()>().await;
        });
        receiver
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_finish_no_frame_hold_their_memory_for_some_seconds() {
        let env = env();
        let budget = Budget::for_peers(1_000_000);
        let mut idle = sent_by_client(&env, &budget, 70);
        let begun = env.now();
        let ended = env.clone();
        env.spawn(async move {
            let error = idle.receive(&mut Vec::new()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Timeout);
            assert!(ended.now() - begun < 2 * CLIENT_TIME);
        });
        env.sleep(CLIENT_TIME / 2).await;

        // The budget has no room for this frame until the first one times out.
        let mut frames = Vec::new();
        sent_by_client(&env, &budget, 100).receive(&mut frames).await.unwrap();
        assert_eq!(frames.len(), 1);
        assert!(env.now() - begun > CLIENT_TIME);
    }
}
