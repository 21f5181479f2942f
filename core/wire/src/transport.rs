//! The interface of transports, which carry frames between two peers: TCP with optional TLS, local sockets,
//! and memory for tests. Frames of a connection arrive in order. Sending never blocks.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use super::frame::{Frame, Outgoing};
use super::grant::Grant;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::Result;
use ringkeep_base::quota::Quota;

/// Opens and accepts connections.
pub trait Transport: Send + Sync + fmt::Debug {
    /// Connects to `host:port`. Has no timeout of its own: the caller sets a deadline.
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Duplex>>;

    /// Listens on `host:port`. Port 0 picks a free port.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Box<dyn Listener>>>;

    /// Returns the addresses for which `host:port` stands now, sorted. Empty if the name is unknown.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(std::future::ready(vec![address.to_owned()]))
    }

    /// Returns this machine's IP address from which it would reach a result of `resolve`. Sends nothing.
    fn source_towards(&self, _address: &str) -> Option<IpAddr> {
        None
    }

    /// Whether it repeats lost packets after ever longer pauses. After an outage, a new connection then works sooner.
    fn backs_off(&self) -> bool {
        false
    }

    /// Whether connections are refused because the process is running out of file descriptors.
    fn lacks_descriptors(&self) -> bool {
        false
    }

    /// When this side's certificate expires, in milliseconds since 1970. `None` without a certificate.
    fn certificate_expires_ms(&self) -> Option<u64> {
        None
    }
}

/// A listening port. Dropping it closes the port but not the accepted connections.
pub trait Listener: Send {
    /// The bound address, with the actual port.
    fn address(&self) -> String;

    /// Waits for the next connection. Errors are temporary: the caller tries again.
    fn accept(&mut self) -> BoxFuture<'_, Result<Arriving>>;
}

/// An accepted connection whose TLS handshake may not be finished.
pub struct Arriving {
    /// The peer's IP address, if the transport has any.
    pub address: Option<IpAddr>,
    /// Completes the TLS handshake. Has no timeout of its own: the caller sets a deadline.
    pub proving: BoxFuture<'static, Result<Duplex>>,
}

/// Both directions of a connection.
#[derive(Debug)]
pub struct Duplex {
    /// Sends frames.
    pub sender: Arc<dyn FrameSender>,
    /// Receives frames.
    pub receiver: Box<dyn FrameReceiver>,
    /// The peer's address, for messages and logs.
    pub remote: String,
    /// The peer's access rights. `None` if the transport does not authenticate peers.
    pub grant: Option<Grant>,
}

/// The sending direction. Dropping the last reference closes it.
pub trait FrameSender: Send + Sync + fmt::Debug {
    /// Queues a frame. Callable from any thread; never blocks.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full, `Closed` after the end. The frame is not sent then.
    fn send(&self, frame: Outgoing<'_>) -> Result<()>;

    /// Collects the frames that the calling task sends from now on, until it calls `uncork`. The task must not
    /// wait in between.
    fn cork(&self) {}

    /// Sends the collected frames in one write.
    fn uncork(&self) {}

    /// Charges the queue to a connection's quota from now on, and sets a time limit for reading it.
    fn charge_to(&self, _quota: &Arc<Quota>) {}

    /// Whether no frame is queued or being written.
    fn is_idle(&self) -> bool;

    /// Closes this direction once the queue has been sent, or after a grace period. Returns at once.
    fn close(&self);
}

/// The receiving direction.
pub trait FrameReceiver: Send + fmt::Debug {
    /// Charges unfinished frames to a connection's quota from now on, and sets a time limit for each frame.
    fn charge_to(&mut self, _quota: &Arc<Quota>) {}

    /// Waits for the first frame, at most `FIRST_BYTES_MAX` long. `None` if the peer closed the connection.
    ///
    /// # Errors
    /// `Corruption` for an invalid frame, `Io` for a broken connection.
    fn receive_hello(&mut self) -> BoxFuture<'_, Result<Option<Frame>>>;

    /// Waits for frames and appends all that have arrived. Returns false if the peer closed the connection.
    ///
    /// # Errors
    /// `Corruption` for an invalid frame, `Io` for a broken connection. Valid frames before it are appended.
    fn receive<'a>(&'a mut self, into: &'a mut Vec<Frame>) -> BoxFuture<'a, Result<bool>>;
}
