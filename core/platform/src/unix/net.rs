//! Sockets: dialing, writes that raise no signal, the detection of dead peers, and the supply of descriptors.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use rustix::net::{self, SendAncillaryBuffer, SendFlags, sockopt};
use tokio::net::TcpStream;

use super::machine::descriptor_limit;

/// File descriptors that are reserved for the storage engine and cannot be used by connections.
const DESCRIPTORS_RESERVED: u64 = 128;
/// Idle time before the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
/// Time between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Unanswered probes before the connection is closed.
const KEEPALIVE_PROBES: u32 = 3;
/// The connection is also closed if the peer does not acknowledge sent data for this long.
#[cfg(target_os = "linux")]
const UNCONFIRMED_MS_MAX: u32 = 30_000;

/// Suppresses SIGPIPE. On Apple systems the standard library sets this when it creates the socket.
#[cfg(target_vendor = "apple")]
const QUIETLY: SendFlags = SendFlags::empty();
#[cfg(not(target_vendor = "apple"))]
const QUIETLY: SendFlags = SendFlags::NOSIGNAL;

/// Connects to the first address of a host that accepts. A closed port refuses at once.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect((host, port)).await
}

/// Lets the connection fail 30 s after the machine of its peer has died.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(stream, UNCONFIRMED_MS_MAX)?;
    Ok(())
}

/// Writes as many parts as the socket accepts. A plain vectored write to a closed peer raises SIGPIPE,
/// which kills the process unless it is ignored. Rust, Python and Node.js ignore it; C programs may not.
#[inline]
pub fn send(socket: &impl AsFd, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    Ok(match parts {
        // The kernel takes longer for a list.
        [part] => net::send(socket, part, QUIETLY)?,
        parts => net::sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), QUIETLY)?,
    })
}

/// Whether enough file descriptors remain for the storage engine if this connection is kept. A new descriptor
/// gets the lowest free number, so a high number means that many are in use.
#[must_use]
pub fn leaves_descriptors(socket: &impl AsFd) -> bool {
    let Some(limit) = descriptor_limit() else {
        return true;
    };
    let reserved = (limit / 4).min(DESCRIPTORS_RESERVED);
    u64::try_from(socket.as_fd().as_raw_fd()).is_ok_and(|number| number < limit - reserved)
}

/// Whether a new connection would take one of the last file descriptors.
#[must_use]
pub fn lacks_descriptors() -> bool {
    // The pipe only shows which descriptor a new connection would get.
    rustix::pipe::pipe().map_or(true, |(probe, _)| !leaves_descriptors(&probe))
}
