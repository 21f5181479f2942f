//! Waits for a signal in a task. With its feature `signal`, tokio would let all runtimes read one global pipe. A forked
//! child may have closed that pipe, and given its number to another file.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use rustix::process::Signal;
use signal_hook::SigId;
use signal_hook::low_level::{pipe, unregister};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::UnixStream;

/// Keeps a signal from its default action, also after its drop.
#[derive(Debug)]
pub(super) struct Listener {
    hook: SigId,
    arrivals: UnixStream,
}

impl Listener {
    pub(super) fn new(signal: Signal) -> io::Result<Self> {
        let (arrivals, writer) = UnixStream::pair()?;
        let hook = pipe::register(signal.as_raw(), writer.into_std()?)?;
        Ok(Self { hook, arrivals })
    }

    /// Returns once for all signals since the last return. It is safe to cancel.
    pub(super) async fn received(&mut self) {
        poll_fn(|context| self.poll_received(context)).await;
    }

    pub(super) fn poll_received(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [0; 128];
        let read = Pin::new(&mut self.arrivals).poll_read(context, &mut ReadBuf::new(&mut bytes));
        match read {
            Poll::Ready(Ok(())) => Poll::Ready(()),
            // Only the end of the runtime lets this fail.
            Poll::Ready(Err(_)) | Poll::Pending => Poll::Pending,
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        unregister(self.hook);
    }
}
