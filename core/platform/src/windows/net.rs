//! Sockets: dialing, writes, and the detection of dead peers.

use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::windows::io::{AsRawSocket, AsSocket};
use std::ptr::null_mut;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use windows_sys::Win32::Networking::WinSock::{IOC_IN, IOC_VENDOR, WSAIoctl};

/// Idle time before the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
/// Time between keepalive probes. Windows sends ten.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(1_500);

/// Connects to the first address of a host that accepts. A closed port refuses at once.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the host has no address");
    for address in lookup_host((host, port)).await? {
        match connect_to(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

pub(super) async fn connect_to(mut address: SocketAddr) -> io::Result<TcpStream> {
    // The address of all interfaces leads to this machine, as on Unix.
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    send_one_syn(&socket);
    socket.connect(address).await
}

/// Windows repeats a refused attempt for two seconds. A peer that has ended would then look like one that is silent.
/// Our callers repeat a failed attempt themselves.
fn send_one_syn(socket: &TcpSocket) {
    /// `TCP_INITIAL_RTO_PARAMETERS` of mstcpip.h.
    #[repr(C)]
    struct Parameters {
        round_trip_ms: u16,
        retransmissions: u8,
    }
    const PARAMETERS_BYTES: u32 = 4;
    const SIO_TCP_INITIAL_RTO: u32 = IOC_IN | IOC_VENDOR | 17;
    const UNSPECIFIED_RTT: u16 = u16::MAX;
    const NO_SYN_RETRANSMISSIONS: u8 = u8::MAX - 1;

    let Ok(socket) = usize::try_from(socket.as_raw_socket()) else {
        return;
    };
    let parameters = Parameters {
        round_trip_ms: UNSPECIFIED_RTT,
        retransmissions: NO_SYN_RETRANSMISSIONS,
    };
    let mut returned = 0;
    // SAFETY: the socket is open, the input has this size, and there is no output. The call does not outlast them.
    let _only_slower_without = unsafe {
        WSAIoctl(
            socket,
            SIO_TCP_INITIAL_RTO,
            (&raw const parameters).cast(),
            PARAMETERS_BYTES,
            null_mut(),
            0,
            &raw mut returned,
            null_mut(),
            None,
        )
    };
}

/// Lets the connection fail 30 s after the machine of its peer has died.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let probes = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(stream).set_tcp_keepalive(&probes)
}

/// Writes as many parts as the socket accepts.
pub fn send(socket: &impl AsSocket, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    SockRef::from(socket).send_vectored(parts)
}

/// Returns true: sockets and files share no limit.
#[must_use]
pub fn leaves_descriptors(_socket: &impl AsSocket) -> bool {
    true
}

/// Returns false.
#[must_use]
pub fn lacks_descriptors() -> bool {
    false
}
