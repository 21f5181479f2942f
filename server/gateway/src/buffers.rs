//! The input and the output of a connection. Both are charged to the connection's quota as far as they exceed the
//! small buffers that the charge for a connection covers.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use ringkeep_base::quota::{Charge, Quota};
use ringkeep_wire::SecureStream;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use ringkeep_commands::FoundValue;

use super::reply::{Reply, Version, head, write};

/// Initial size of the input buffer.
pub(super) const INPUT_BYTES: usize = 16 << 10;
/// Size of the output at which it is sent. No further command starts until it has shrunk.
pub(super) const OUTPUT_BYTES: usize = 64 << 10;
/// Values of this size are not copied into the output.
const IN_PLACE_BYTES: usize = 1 << 20;
/// A larger output buffer is charged, and freed once it is sent.
const OUTPUT_BYTES_KEPT: usize = 4 << 10;

/// A client's socket, with or without TLS.
pub(super) type Stream = Either<TcpStream, SecureStream>;

/// Input that has not been parsed. Requests are copied out of it, so nothing else keeps the buffer in memory.
pub(super) struct Input {
    pub(super) bytes: BytesMut,
    /// Size of the buffer, including the part that has been consumed.
    size: usize,
    charge: Charge,
}

impl Input {
    pub(super) fn new(quota: &Arc<Quota>) -> Self {
        Self {
            bytes: BytesMut::with_capacity(INPUT_BYTES),
            size: INPUT_BYTES,
            charge: quota.input(),
        }
    }

    /// Moves the charge to another quota.
    pub(super) fn charge_to(&mut self, quota: &Arc<Quota>) {
        let before = std::mem::replace(&mut self.charge, quota.input());
        self.charge.force(before.bytes());
    }

    /// Whether a read needs no further memory.
    pub(super) fn has_space(&self) -> bool {
        self.bytes.capacity() > self.bytes.len()
    }

    /// Makes space for the next read, in which an argument may lack `missing` bytes. `parsed` is the memory of
    /// the parser. Returns false if the quota has no room.
    pub(super) fn make_space(&mut self, missing: usize, parsed: usize) -> bool {
        let length = self.bytes.len();
        let wanted = missing.max(INPUT_BYTES / 4);
        // Return to the initial size if that is enough. Keep a larger buffer only while over a quarter is needed.
        let size = if length + wanted <= INPUT_BYTES {
            INPUT_BYTES
        } else if self.size / 4 < length + wanted
            && (self.bytes.capacity() - length >= wanted || self.bytes.try_reclaim(wanted))
        {
            self.size
        } else {
            // Growing by a half copies a long pipeline only a few times.
            length + (wanted + INPUT_BYTES).max(length / 2)
        };
        if !self.charge.try_set(size - INPUT_BYTES + parsed) {
            return false;
        }
        if size != self.size
            || self.bytes.capacity() - length < wanted && !self.bytes.try_reclaim(wanted)
        {
            let mut bytes = BytesMut::with_capacity(size);
            bytes.extend_from_slice(&self.bytes);
            self.bytes = bytes;
            self.size = size;
        }
        true
    }
}

/// Replies that have not been sent.
pub(super) struct Output {
    /// Full buffers, oldest first. Each carries its own charge, so it is freed as soon as it is sent.
    full: VecDeque<Bytes>,
    /// The buffer for further replies.
    open: BytesMut,
    charge: Charge,
    /// Bytes in all buffers.
    length: usize,
    /// Whether the stream may still buffer data, as TLS does.
    held: bool,
    /// Bytes sent since the client's read rate was last checked.
    pub(super) taken: usize,
}

impl Output {
    pub(super) fn new(quota: &Arc<Quota>) -> Self {
        let full = VecDeque::new();
        let open = BytesMut::new();
        Self {
            full,
            open,
            charge: quota.results(),
            length: 0,
            held: false,
            taken: 0,
        }
    }

    /// Charges further replies to another quota.
    pub(super) fn charge_to(&mut self, quota: &Arc<Quota>) {
        let before = std::mem::replace(&mut self.charge, quota.results());
        self.charge.force(before.bytes());
    }

    pub(super) fn len(&self) -> usize {
        self.length
    }

    pub(super) fn is_empty(&self) -> bool {
        self.length == 0 && !self.held
    }

    /// Whether the client must read some replies before the next command starts.
    pub(super) fn is_full(&self) -> bool {
        self.length >= OUTPUT_BYTES
    }

    /// Appends a reply. The charge is forced, because the output takes the place of values that were charged.
    pub(super) fn push(&mut self, reply: &Reply, version: Version) {
        let bytes = reply.byte_len();
        match reply {
            // A large value is sent in place.
            Reply::Bulk(value) | Reply::Value(FoundValue { value, .. })
                if value.len() >= IN_PLACE_BYTES =>
            {
                self.write(|out| head(out, b'$', value.len()));
                self.seal();
                self.length += value.len();
                self.full.push_back(
                    self.charge
                        .quota()
                        .results()
                        .attach(value.len(), value.clone()),
                );
                self.write(|out| out.extend_from_slice(b"\r\n"));
            }
            Reply::Array(replies) if has_large_value(reply) => {
                self.write(|out| head(out, b'*', replies.len()));
                for reply in replies {
                    self.push(reply, version);
                }
            }
            _ => self.write(|out| {
                if bytes > OUTPUT_BYTES {
                    // Reserve once, because growing step by step would copy the buffer each time.
                    out.reserve(bytes);
                }
                write(reply, out, version);
            }),
        }
    }

    /// Appends a message or the confirmation of a subscription, which RESP3 tells apart from replies.
    pub(super) fn push_message(&mut self, parts: &[Reply], version: Version) {
        let marker = if version == Version::Resp3 {
            b'>'
        } else {
            b'*'
        };
        self.write(|out| head(out, marker, parts.len()));
        for part in parts {
            self.push(part, version);
        }
    }

    fn write(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let before = self.open.len();
        write(&mut self.open);
        self.length += self.open.len() - before;
        // Sending shortens the capacity, but frees nothing.
        self.charge.force(
            self.charge
                .bytes()
                .max(self.open.capacity().saturating_sub(OUTPUT_BYTES_KEPT)),
        );
        if self.open.len() >= OUTPUT_BYTES {
            self.seal();
        }
    }

    /// Moves the open buffer to the full ones.
    fn seal(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let next = self.charge.quota().results();
        let charge = std::mem::replace(&mut self.charge, next);
        let open = std::mem::take(&mut self.open);
        let size = charge.bytes() + OUTPUT_BYTES_KEPT;
        self.full.push_back(charge.attach(size, open.freeze()));
    }

    /// Sends as much as the stream accepts. Ready once at most `unsent_max` bytes remain.
    pub(super) fn poll_send(
        &mut self,
        stream: &mut Stream,
        context: &mut Context<'_>,
        unsent_max: usize,
    ) -> Poll<io::Result<()>> {
        while self.length > 0 {
            let next: &mut dyn Buf = match self.full.front_mut() {
                Some(full) => full,
                None => &mut self.open,
            };
            match Pin::new(&mut *stream).poll_write(context, next.chunk())? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(sent) => {
                    next.advance(sent);
                    self.length -= sent;
                    self.taken += sent;
                }
                Poll::Pending if self.length <= unsent_max => return Poll::Ready(Ok(())),
                Poll::Pending => return Poll::Pending,
            }
            if self.full.front().is_some_and(Bytes::is_empty) {
                self.full.pop_front();
            }
            self.held = true;
        }
        ready!(Pin::new(stream).poll_flush(context))?;
        if self.charge.bytes() > 0 {
            self.open = BytesMut::new();
            self.charge.force(0);
        }
        self.held = false;
        Poll::Ready(Ok(()))
    }
}

fn has_large_value(reply: &Reply) -> bool {
    match reply {
        Reply::Array(replies) => replies.iter().any(has_large_value),
        reply => reply
            .bytes()
            .is_some_and(|value| value.len() >= IN_PLACE_BYTES),
    }
}

/// Sends output until at most `unsent_max` bytes remain. If `reads` is set, also receives input meanwhile, because
/// some clients send everything before they read. Returns the number of received bytes, or `None` once the
/// output is sent.
pub(super) async fn exchange(
    stream: &mut Stream,
    input: &mut Input,
    output: &mut Output,
    unsent_max: usize,
    reads: bool,
) -> io::Result<Option<usize>> {
    let sends = !output.is_empty();
    poll_fn(|context| {
        if sends && output.poll_send(stream, context, unsent_max)?.is_ready() {
            return Poll::Ready(Ok(None));
        }
        if !reads {
            return Poll::Pending;
        }
        std::pin::pin!(stream.read_buf(&mut input.bytes))
            .poll(context)
            .map_ok(Some)
    })
    .await
}
