//! Receives frames from a socket without copying them. Buffers are reused once all of their frames are
//! dropped, so that a busy connection does not allocate.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::client_time;
use super::tls::broken;
use crate::frame::{Frame, FrameDecoder};
use crate::hello::FIRST_BYTES_MAX;
use crate::limits::Limits;
use crate::transport::FrameReceiver;
use ringkeep_base::buffer;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::latch::Latch;
use ringkeep_base::quota::{Charge, Quota};

/// The first byte of the record with which a server for TLS refuses anything else (RFC 8446, section 5.1).
const TLS_ALERT: u8 = 21;
/// Initial read size in bytes. It doubles whenever a read fills the buffer.
const READ_BYTES_MIN: usize = 8 << 10;
/// Maximum read size in bytes. Larger reads gain nothing, and glibc trims its heap on frees of 64 KiB.
const READ_BYTES_MAX: usize = 32 << 10;
/// How often a client's connection retries while its quota has no room.
const ROOM_INTERVAL: Duration = Duration::from_millis(5);
/// Number of old buffers to keep for reuse.
const USED_MAX: usize = 4;

/// The current read buffer, and older ones whose frames may still be in use.
#[derive(Default)]
struct Buffers {
    current: BytesMut,
    used: VecDeque<BytesMut>,
    used_max: usize,
    read_bytes: usize,
    read_bytes_max: usize,
    /// Whether `current` has the size of one large frame.
    has_own: bool,
}

impl Buffers {
    fn new() -> Self {
        Self {
            used_max: USED_MAX,
            read_bytes: READ_BYTES_MIN,
            read_bytes_max: READ_BYTES_MAX,
            ..Self::default()
        }
    }

    /// Ensures space for the next read. `missing` is the number of bytes that the current frame still lacks.
    fn make_room(&mut self, missing: usize) {
        let room = self.current.capacity() - self.current.len();
        if missing > 0 && room >= missing {
            return;
        }
        if self.is_large(missing) {
            // A buffer of its own, so that no other frame keeps it in memory.
            let mut own = buffer::with_capacity(self.current.len() + missing);
            own.extend_from_slice(&self.current);
            self.current = Bytes::from(own).into();
            self.has_own = true;
            return;
        }
        // Tiny reads are not worthwhile.
        if room >= missing.max(self.read_bytes / 4)
            || self.current.try_reclaim(self.read_bytes.max(missing))
        {
            return;
        }
        let wanted = self.read_bytes.max(missing) + self.current.len();
        let free = (0..self.used.len()).find(|at| {
            self.used
                .get_mut(*at)
                .is_some_and(|b| b.try_reclaim(wanted))
        });
        let mut next = free
            .and_then(|at| self.used.remove(at))
            .unwrap_or_else(|| BytesMut::with_capacity(wanted));
        next.extend_from_slice(&self.current);
        let mut last = std::mem::replace(&mut self.current, next);
        last.clear();
        self.used.push_back(last);
        if self.used.len() > self.used_max {
            self.used.pop_front();
        }
    }

    /// Whether the current frame gets a buffer of its own.
    fn is_large(&self, missing: usize) -> bool {
        missing > 0 && self.current.len() + missing > self.read_bytes_max
    }

    /// Reads available data into the current buffer. Returns false at the end of the stream.
    async fn read(&mut self, reader: &mut (impl AsyncRead + Unpin), remote: &str) -> Result<bool> {
        let buffer = &mut self.current;
        let room = buffer.capacity() - buffer.len();
        let read = reader.read_buf(buffer).await;
        let read = read.map_err(|error| broken(format!("reading from {remote}"), error))?;
        if read == 0 && !buffer.is_empty() {
            return Err(Error::corrupt(match **buffer {
                [TLS_ALERT, 3, _, 0, 2, _, _] => {
                    "it requires TLS: set its secret (RINGKEEP_SECRET), or certificates".to_owned()
                }
                _ => format!("the stream ends {} bytes into a frame", buffer.len()),
            }));
        }
        self.filled(read, room);
        Ok(read > 0)
    }

    /// Doubles the read size if the last read filled the buffer.
    fn filled(&mut self, read: usize, room: usize) {
        if read == room {
            self.read_bytes = (self.read_bytes * 2).min(self.read_bytes_max);
        }
    }
}

struct TcpReceiver<R> {
    reader: R,
    buffers: Buffers,
    decoder: FrameDecoder,
    remote: String,
    env: Env,
    /// For the buffer of a large frame, unless the peer is a member.
    charge: Option<Charge>,
    /// When the current frame must be complete.
    deadline: Option<Deadline>,
    /// Completes if the client did not read its answers in time. Then it is `None`.
    unread: Option<BoxFuture<'static, ()>>,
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
    remote: &str,
    unread: Arc<Latch>,
) -> impl FrameReceiver + use<R>
where
    R: AsyncRead + Unpin + Send + 'static,
{
    TcpReceiver {
        reader,
        buffers: Buffers::new(),
        decoder: FrameDecoder::new(FIRST_BYTES_MAX),
        remote: remote.to_owned(),
        env: env.clone(),
        charge: None,
        deadline: None,
        unread: Some(Box::pin(async move { unread.wait().await })),
    }
}

impl<R: AsyncRead + Unpin> TcpReceiver<R> {
    /// Reads available data. Returns false at the end of the stream.
    async fn fill(&mut self) -> Result<bool> {
        if self.charge.is_some() {
            // Boxed, because its timers would make the future of each read too large for the allocator's fast path.
            return Box::pin(self.fill_from_client()).await;
        }
        self.buffers.make_room(self.decoder.missing());
        self.buffers.read(&mut self.reader, &self.remote).await
    }

    /// Like `fill`, within the memory and the time that a client has.
    async fn fill_from_client(&mut self) -> Result<bool> {
        let Self {
            buffers,
            reader,
            remote,
            env,
            ..
        } = self;
        let missing = self.decoder.missing();
        let charge = self.charge.as_mut().expect("a client has a charge");
        if missing > 0 && self.deadline.is_none() {
            self.deadline = Some(env.deadline(client_time(missing)));
        }
        let arriving = async {
            while buffers.is_large(missing) && !charge.try_set(buffers.current.len() + missing) {
                env.sleep(ROOM_INTERVAL).await;
            }
            buffers.make_room(missing);

            let more = buffers.read(reader, remote).await?;
            // Even a refusal takes memory until the client reads it.
            while more && charge.quota().is_overdrawn() {
                env.sleep(ROOM_INTERVAL).await;
            }

            Ok(more)
        };
        let late = |what: &str| {
            Error::new(
                ErrorKind::Timeout,
                format!("{remote} did not {what} in time"),
            )
        };
        if let Some(deadline) = self.deadline {
            return deadline
                .limit(arriving)
                .await
                .map_err(|_| late("finish a frame"))?;
        }
        if let Some(unread) = &mut self.unread {
            tokio::select! {
                biased;
                arrived = arriving => return arrived,
                () = unread => self.unread = None,
            }
        }
        Err(late("read its answers"))
    }

    /// Takes the next complete frame from the buffer.
    fn next_frame(&mut self) -> Result<Option<Frame>> {
        let Some(mut frame) = self.decoder.decode(&mut self.buffers.current)? else {
            return Ok(None);
        };
        self.deadline = None;
        let is_large = std::mem::take(&mut self.buffers.has_own);
        if is_large {
            // Move the rest out, so that the frame alone keeps its large buffer in memory.
            self.buffers.current = BytesMut::from(&self.buffers.current[..]);
        }
        if let Some(charge) = &mut self.charge {
            // The connection charges the request from here on, by the size of its frame.
            charge.force(0);
            if !is_large {
                // A slice would keep the whole read buffer in memory, which is more than the charge covers.
                frame.body = Bytes::copy_from_slice(&frame.body);
            }
        }
        Ok(Some(frame))
    }
}

impl<R: AsyncRead + Unpin + Send> FrameReceiver for TcpReceiver<R> {
    fn charge_to(&mut self, quota: &Arc<Quota>) {
        self.charge = Some(quota.input());
        // A client does not know a lower limit of this node. Its request gets an error that names the limit.
        self.decoder
            .set_frame_bytes_max(Limits::default().frame_bytes_max as usize);
        // The charge for a connection covers one small buffer.
        self.buffers.used_max = 0;
        self.buffers.read_bytes_max = READ_BYTES_MIN;
    }

    fn receive_hello(&mut self) -> BoxFuture<'_, Result<Option<Frame>>> {
        Box::pin(async move {
            loop {
                if let Some(frame) = self.decoder.decode(&mut self.buffers.current)? {
                    self.decoder.set_frame_bytes_max(crate::MERGED_BYTES_MAX);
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
                while let Some(frame) = self.next_frame()? {
                    into.push(frame);
                }
                if into.len() > before {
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
    use ringkeep_base::quota::Pool;
    use ringkeep_base::settings::Settings;

    #[test]
    fn a_buffer_is_read_into_again_once_its_frames_are_gone() {
        let mut buffers = Buffers::new();
        let mut places = std::collections::BTreeSet::new();
        let mut held = VecDeque::new();
        for _ in 0..1_000 {
            buffers.make_room(0);
            places.insert(buffers.current.as_ptr().addr() / READ_BYTES_MIN);
            buffers.current.extend_from_slice(&[7; 5_000]);
            // One frame that is kept during two more reads, and the beginning of the next frame.
            held.push_back(buffers.current.split_to(4_000).freeze());
            if held.len() > 2 {
                assert!(
                    held.pop_front()
                        .is_some_and(|frame| frame.iter().all(|byte| *byte == 7))
                );
            }
            assert_eq!(buffers.current[..], [7; 1_000]);
            buffers.current.clear();
        }
        assert!(places.len() <= 3 * USED_MAX, "{}", places.len());
    }

    fn env() -> Env {
        Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        )
    }

    /// Returns the receiver of a client that sends the first `percent` of a 12 MB frame.
    async fn sent_by_client(
        env: &Env,
        quota: &Arc<Quota>,
        percent: usize,
    ) -> impl FrameReceiver + use<> {
        let (mut client, server) = duplex(64 << 10);
        let mut receiver = open(env, server, "a client", Arc::default());
        let mut frame = Vec::new();
        let body = vec![7; 12_000_000].into();
        Outgoing {
            version: 0,
            kind: Kind::Write,
            id: 1,
            head: &[],
            tail: &body,
        }
        .append_to(&mut frame);
        frame.truncate(frame.len() * percent / 100);
        let mut hello = Vec::new();
        Outgoing {
            version: 0,
            kind: Kind::Hello,
            id: 0,
            head: &[],
            tail: &Bytes::new(),
        }
        .append_to(&mut hello);
        client.write_all(&hello).await.unwrap();
        receiver.receive_hello().await.unwrap();
        receiver.charge_to(quota);
        env.spawn(async move {
            client.write_all(&frame).await.unwrap();
            std::future::pending::<()>().await;
        });
        receiver
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_finish_no_frame_hold_their_memory_for_some_seconds() {
        let env = env();
        let settings = Settings {
            memory_bytes: 128 << 20,
            ..Settings::default()
        };
        let pool = Pool::new(&env, &settings);
        let quota = pool.of_client().unwrap();
        let mut idle = sent_by_client(&env, &quota, 70).await;
        let begun = env.now();
        let ended = env.clone();
        env.spawn(async move {
            let error = idle.receive(&mut Vec::new()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Timeout);
            assert!(ended.now() - begun < 4 * CLIENT_TIME);
        });
        env.sleep(CLIENT_TIME / 2).await;

        let mut frames = Vec::new();
        sent_by_client(&env, &pool.of_stranger(), 100)
            .await
            .receive(&mut frames)
            .await
            .unwrap();
        assert!(
            env.now() - begun < CLIENT_TIME,
            "another client does not wait"
        );
        // The quota has no room for this frame until the first one times out.
        sent_by_client(&env, &quota, 100)
            .await
            .receive(&mut frames)
            .await
            .unwrap();
        assert_eq!(frames.len(), 2);
        assert!(env.now() - begun > CLIENT_TIME);
    }
}
