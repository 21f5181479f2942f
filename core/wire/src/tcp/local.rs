//! The transport for processes on one machine. The permissions of a file control the access.

use std::path::Path;

use ringkeep_platform::fork::close_in_children;
use ringkeep_platform::{local, net};

use super::plain::Plain;
use super::{Arriving, Duplex, Limits, Listener, TcpTransport, Transport, few_descriptors};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, Result};

/// The name of a peer in errors.
const REMOTE: &str = "a process of this machine";

/// A transport between the processes of one machine. Addresses are file paths.
#[derive(Clone, Debug)]
pub struct LocalTransport(TcpTransport);

impl LocalTransport {
    /// Creates a transport whose tasks run in `env`.
    #[must_use]
    pub fn new(env: &Env, limits: Limits) -> Self {
        Self(TcpTransport::new(env, limits))
    }

    fn duplex(&self, stream: local::Stream, remote: &str) -> Duplex {
        let (reader, writer) = stream.into_split();
        self.0
            .plain(reader, Plain::Local(writer), remote.to_owned())
    }
}

impl Transport for LocalTransport {
    fn dial<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Duplex>> {
        Box::pin(async move {
            let failed = |error| Error::io(format!("dialing {path}"), error);
            let stream = local::connect(Path::new(path)).await.map_err(failed)?;
            close_in_children(&stream);
            Ok(self.duplex(stream, path))
        })
    }

    /// Listens on a path and replaces an existing socket. The permissions of the directory protect it.
    fn listen<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = local::Listener::bind(Path::new(path));
            let listener =
                listener.map_err(|error| Error::io(format!("listening on {path}"), error))?;
            Ok(Box::new(Accepting {
                transport: self.clone(),
                listener,
                path: path.to_owned(),
            }) as Box<dyn Listener>)
        })
    }
}

struct Accepting {
    transport: LocalTransport,
    listener: local::Listener,
    path: String,
}

impl Listener for Accepting {
    fn address(&self) -> String {
        self.path.clone()
    }

    fn accept(&mut self) -> BoxFuture<'_, Result<Arriving>> {
        Box::pin(async move {
            let accepted = self.listener.accept().await;
            let arrival = accepted
                .map_err(|error| Error::io(format!("accepting on {}", self.path), error))?;
            if !net::leaves_descriptors(&arrival) {
                return Err(few_descriptors());
            }
            close_in_children(&arrival);
            let transport = self.transport.clone();
            let proving = Box::pin(async move {
                let stream = arrival
                    .admit()
                    .await
                    .map_err(|error| Error::io(REMOTE, error))?;
                Ok(transport.duplex(stream, REMOTE))
            });
            Ok(Arriving {
                address: None,
                proving,
            })
        })
    }
}
