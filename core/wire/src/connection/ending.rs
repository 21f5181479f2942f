//! Closes a connection, at once or after its requests are answered. Pending requests fail with the reason.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Connection;
use ringkeep_base::error::{Error, ErrorKind};

/// How often a closing connection checks whether its responses have been sent.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Connection {
    /// Accepts no new requests, so that callers reconnect. Closes once all pending requests are answered.
    pub(super) fn retire(self: &Arc<Self>) {
        if !self.retired.swap(true, Ordering::AcqRel) {
            let connection = Arc::clone(self);
            self.env.spawn(async move {
                while connection.waiting() > 0 {
                    connection.env.sleep(POLL_INTERVAL).await;
                }
                connection.finish().await;
            });
        }
    }

    /// Waits until the connection has ended.
    pub async fn closed(&self) {
        self.closing.wait().await;
    }

    /// Waits until all requests of the peer are answered and the responses are sent, then closes.
    pub(crate) async fn finish(&self) {
        while self.open.load(Ordering::Acquire)
            && (self.answering.load(Ordering::Acquire) > 0 || !self.sender.is_idle())
        {
            self.env.sleep(POLL_INTERVAL).await;
        }
        self.end(None);
    }

    /// Closes the connection. Queued frames are still sent; pending requests fail.
    pub fn close(&self) {
        self.end(None);
    }

    /// Ends the connection. Only the first reason is kept.
    pub(super) fn end(&self, reason: Option<Error>) {
        if let Some(reason) = reason {
            self.reason.lock().get_or_insert(reason);
        }
        self.open.store(false, Ordering::Release);
        let waiting = self.pending.lock().close();
        self.closing.set();
        self.sender.close();
        for done in waiting {
            done(Err(self.ended().maybe_applied_if(true)));
        }
    }

    /// The error for requests on a closed connection.
    pub(super) fn ended(&self) -> Error {
        let text = match &*self.reason.lock() {
            None => format!("the connection to {} is closed", self.remote),
            Some(reason) => format!("the connection to {} is closed: {}", self.remote, reason.message()),
        };
        Error::new(ErrorKind::Closed, text)
    }
}

/// Ends the connection when one of its tasks ends, whether by return, panic or the stop of the environment.
pub(super) struct EndOnDrop(pub(super) Arc<Connection>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(None);
    }
}
