//! Connections between the processes of one machine. The listener has a port on loopback, and a private file with
//! that port and two secrets. A client shows one, and the listener the other. So the permissions of the file decide
//! who may connect, and a stranger who takes the port of a dead listener gets no request.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::windows::io::{AsSocket, BorrowedSocket};
use std::path::Path;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::net::connect_to;
use super::{files, random};

/// A connection.
pub type Stream = TcpStream;
/// Its sending half.
pub type WriteHalf = tokio::net::tcp::OwnedWriteHalf;

/// The content of the file. Each listener has new secrets.
#[derive(Clone, Copy)]
struct Contact {
    port: u16,
    client_secret: u128,
    listener_secret: u128,
}

impl Contact {
    fn read(path: &Path) -> io::Result<Self> {
        Self::parse(&fs::read_to_string(path)?).ok_or_else(|| ErrorKind::InvalidData.into())
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            port: words.next()?.parse().ok()?,
            client_secret: words.next()?.parse().ok()?,
            listener_secret: words.next()?.parse().ok()?,
        })
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let draft = path.with_extension("new");
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let text = format!(
            "{} {} {}\n",
            self.port, self.client_secret, self.listener_secret
        );
        files::create_private(&draft)?.write_all(text.as_bytes())?;
        files::rename(&draft, path)
    }
}

/// Connects to the listener of a path.
pub async fn connect(path: &Path) -> io::Result<Stream> {
    let contact = Contact::read(path)?;
    let mut stream = connect_to(SocketAddr::from((Ipv4Addr::LOCALHOST, contact.port))).await?;
    stream.set_nodelay(true)?;
    stream.write_u128(contact.client_secret).await?;
    if stream.read_u128().await.ok() != Some(contact.listener_secret) {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    Ok(stream)
}

/// Accepts connections.
pub struct Listener {
    port: TcpListener,
    contact: Contact,
}

impl Listener {
    /// Listens on a path that only its owner can use, and replaces an earlier listener.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let port = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        port.set_nonblocking(true)?;
        let port = TcpListener::from_std(port)?;
        let contact = Contact {
            port: port.local_addr()?.port(),
            client_secret: u128::from_le_bytes(random()?),
            listener_secret: u128::from_le_bytes(random()?),
        };
        contact.write(path)?;
        Ok(Self { port, contact })
    }

    /// Waits for the next connection.
    pub async fn accept(&self) -> io::Result<Arrival> {
        let (stream, _) = self.port.accept().await?;
        Ok(Arrival {
            stream,
            contact: self.contact,
        })
    }
}

/// A connection that may come from any user.
pub struct Arrival {
    stream: Stream,
    contact: Contact,
}

impl Arrival {
    /// Checks that the peer may use the path. The caller must limit the time.
    pub async fn admit(mut self) -> io::Result<Stream> {
        self.stream.set_nodelay(true)?;
        if self.stream.read_u128().await? != self.contact.client_secret {
            return Err(ErrorKind::PermissionDenied.into());
        }
        self.stream.write_u128(self.contact.listener_secret).await?;
        Ok(self.stream)
    }
}

impl AsSocket for Arrival {
    fn as_socket(&self) -> BorrowedSocket<'_> {
        self.stream.as_socket()
    }
}
