//! Reports the state of the service to systemd, by datagrams to the socket in `NOTIFY_SOCKET`. Only Linux has
//! systemd.

/// Sends a state such as `READY=1`. Does nothing without a service manager.
#[cfg(target_os = "linux")]
pub(super) fn tell(state: &str) {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let socket = socket.as_encoded_bytes();
    let address = match socket.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(std::path::Path::new(&*String::from_utf8_lossy(socket))),
    };
    // Errors are ignored: the node must run without a service manager too.
    let _heard = address
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address));
}

#[cfg(not(target_os = "linux"))]
pub(super) fn tell(_state: &str) {}
