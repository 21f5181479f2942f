//! The TCP transport. One task per connection writes all queued frames at once: small frames are copied into
//! one write, large bodies are written in place. Received frames are slices of the read buffer.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ringkeep_platform::fork::close_in_children;
use ringkeep_platform::net;
use tokio::io::AsyncRead;
use tokio::net::{TcpListener, TcpStream, lookup_host};

use super::grant::Grant;
use super::limits::Limits;
use super::transport::{Arriving, Duplex, Listener, Transport};
pub use local::LocalTransport;
use outbox::Socket;
use plain::Plain;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::{TlsSettings, parse_address};
pub use tls::{SecurePort, Secured as SecureStream};
use tls::{Secured, Tls};

mod inbox;
mod local;
mod outbox;
mod plain;
mod tls;

/// Time limit for a client to send or to read some bytes, plus 1 ms for each `BYTES_PER_MS_MIN` of them.
const CLIENT_TIME: Duration = Duration::from_secs(5);
const BYTES_PER_MS_MIN: u64 = 1 << 10;

/// A transport over TCP, optionally with TLS.
#[derive(Clone)]
pub struct TcpTransport {
    env: Env,
    limits: Limits,
    tls: Option<Arc<Tls>>,
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TcpTransport")
    }
}

impl TcpTransport {
    /// Creates a transport without TLS. Its tasks run in `env`.
    #[must_use]
    pub fn new(env: &Env, limits: Limits) -> Self {
        Self {
            env: env.clone(),
            limits,
            tls: None,
        }
    }

    /// Enables TLS for all connections, in both directions, if the settings name certificates.
    ///
    /// # Errors
    /// `InvalidArgument` if a file cannot be used.
    pub fn secured_by(self, settings: &TlsSettings) -> Result<Self> {
        Ok(Self {
            tls: Tls::open(settings)?.map(Arc::new),
            ..self
        })
    }

    fn unencrypted(&self, stream: TcpStream, remote: String) -> Duplex {
        let (reader, writer) = stream.into_split();
        self.plain(reader, Plain::Tcp(writer), remote)
    }

    fn plain(
        &self,
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: Plain,
        remote: String,
    ) -> Duplex {
        self.duplex(reader, Socket::Plain(Arc::new(writer)), remote, None)
    }

    fn secured(&self, stream: Secured, remote: String) -> Duplex {
        let grant = Some(tls::grant(&stream));
        let (reader, writer) = tokio::io::split(stream);
        self.duplex(reader, Socket::Secured(writer), remote, grant)
    }

    fn duplex(
        &self,
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: Socket,
        remote: String,
        grant: Option<Grant>,
    ) -> Duplex {
        let env = &self.env;
        let limits = &self.limits;
        let unread = Arc::default();
        let sender = outbox::open(
            env,
            writer,
            limits.peer_bytes_in_flight_max,
            &remote,
            Arc::clone(&unread),
        );
        let receiver = Box::new(inbox::open(env, reader, &remote, unread));
        Duplex {
            sender,
            receiver,
            remote,
            grant,
        }
    }

    async fn arrive(self, stream: TcpStream, remote: String) -> Result<Duplex> {
        configure(&stream)
            .map_err(|error| Error::io(format!("socket options to {remote}"), error))?;
        let Some(tls) = &self.tls else {
            return Ok(self.unencrypted(stream, remote));
        };
        Ok(self.secured(tls.accept(stream, &remote).await?, remote))
    }
}

impl Transport for TcpTransport {
    fn backs_off(&self) -> bool {
        true
    }

    fn lacks_descriptors(&self) -> bool {
        net::lacks_descriptors()
    }

    fn certificate_expires_ms(&self) -> Option<u64> {
        self.tls.as_ref()?.expires_ms()
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let found = lookup_host(address).await.into_iter().flatten();
            found
                .map(|address| address.to_string())
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect()
        })
    }

    fn source_towards(&self, address: &str) -> Option<IpAddr> {
        let address: SocketAddr = address.parse().ok()?;
        // Connecting a UDP socket only selects a route.
        let socket = UdpSocket::bind(if address.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        })
        .ok()?;
        socket.connect(address).ok()?;
        Some(socket.local_addr().ok()?.ip())
    }

    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Duplex>> {
        Box::pin(async move {
            let (host, port) = parse_address(address)?;
            let stream = net::connect(&host, port)
                .await
                .map_err(|error| Error::io(format!("dialing {address}"), error))?;
            configure(&stream)
                .map_err(|error| Error::io(format!("socket options to {address}"), error))?;
            let remote = address.to_owned();
            match &self.tls {
                None => Ok(self.unencrypted(stream, remote)),
                Some(tls) => Ok(self.secured(tls.dial(stream, address).await?, remote)),
            }
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (host, port) = parse_address(address)?;
            let failed = |error| Error::io(format!("listening on {address}"), error);
            let listener = TcpListener::bind((host.as_str(), port))
                .await
                .map_err(failed)?;
            close_in_children(&listener);
            let bound = listener.local_addr().map_err(failed)?;
            Ok(Box::new(Accepting {
                transport: self.clone(),
                listener,
                bound,
            }) as Box<dyn Listener>)
        })
    }
}

/// How long a client may take to send or to read this many bytes.
fn client_time(bytes: usize) -> Duration {
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    CLIENT_TIME + Duration::from_millis(bytes / BYTES_PER_MS_MIN)
}

/// Prepares the socket of a connection: sends small writes without delay, detects dead peers, and closes the
/// socket in forked children.
///
/// # Errors
/// The error of the operating system.
pub fn configure(stream: &TcpStream) -> io::Result<()> {
    close_in_children(stream);
    stream.set_nodelay(true)?;
    net::keep_alive(stream)
}

/// The error for a connection that would take one of the last file descriptors.
fn few_descriptors() -> Error {
    Error::new(
        ErrorKind::Overloaded,
        "the process has few file descriptors left: raise its limit (ulimit -n)",
    )
}

struct Accepting {
    transport: TcpTransport,
    listener: TcpListener,
    bound: SocketAddr,
}

impl Listener for Accepting {
    fn address(&self) -> String {
        self.bound.to_string()
    }

    fn accept(&mut self) -> BoxFuture<'_, Result<Arriving>> {
        Box::pin(async move {
            let accepted = self.listener.accept().await;
            let (stream, remote) = accepted
                .map_err(|error| Error::io(format!("accepting on {}", self.bound), error))?;
            if !net::leaves_descriptors(&stream) {
                return Err(few_descriptors());
            }
            let proving = Box::pin(self.transport.clone().arrive(stream, remote.to_string()));
            Ok(Arriving {
                address: Some(remote.ip().to_canonical()),
                proving,
            })
        })
    }
}
