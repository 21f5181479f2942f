//! The web server of a node: a dashboard, a JSON API under `/api/v1`, `/metrics` for Prometheus, `/health`
//! and `/ready`. It uses only the public API of `Node` and stops when the node closes.
//!
//! `access` authorizes requests, `routes` maps paths to handlers, and `document` builds the dashboard from
//! the files in `page/`.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod access;
mod answer;
mod changes;
mod data;
mod document;
#[cfg(test)]
mod fuzz;
mod history;
mod metrics;
mod queues;
mod routes;
mod views;

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ringkeep::{Env, Error, Node, Result, Settings};
use ringkeep_base::Refusals;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::Charge;
use ringkeep_base::settings::{is_loopback, parse_address};
use ringkeep_platform::fork::close_in_children;
use ringkeep_platform::net::leaves_descriptors;
use ringkeep_wire::{ConnectionLimit, ConnectionPermit, Limits, Tokens};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use access::Access;
pub use access::Right;
use changes::Changes;
pub use data::escaped;
use document::Document;
use history::{History, INTERVAL};
pub use queues::{QueueRow, queues};
pub use routes::{ROUTES, Route};

/// Time limit for the head of a request, and for an idle connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a request's head. Other servers have similar limits.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Pause after a failed `accept`. The process is short of file descriptors, which other connections will
/// free.
const PAUSE: Duration = Duration::from_millis(50);

/// State shared by all connections.
#[derive(Debug)]
struct Shared {
    node: Node,
    access: Access,
    document: Document,
    refusals: Refusals,
    history: History,
    changes: Changes,
}

/// The other end of a connection.
#[derive(Debug)]
struct Peer {
    permit: ConnectionPermit,
    /// Set by its first request that is no probe.
    charge: OnceLock<Charge>,
}

/// A running web server. It stops when it is dropped or when its node closes.
#[derive(Debug)]
pub struct Page {
    address: String,
    _open: DropGuard,
}

/// Opens a node, and starts its web server if the setting `admin` has an address.
///
/// # Errors
/// The same as for `Node::open`. `Io` if the web server cannot listen; nothing else has been touched then.
pub fn open(mut settings: Settings, env: Env) -> BoxFuture<'static, Result<(Node, Option<Page>)>> {
    Box::pin(async move {
        settings.validate().map_err(|error| error.during("open"))?;
        let Some(address) = settings.admin.take() else {
            return Ok((Node::open(settings, env).await?, None));
        };
        let tokens = Tokens::of(&settings.tls).map_err(|error| error.during("open"))?;
        let listener = listen(&address)
            .await
            .map_err(|error| error.during("open"))?;
        // Hostnames that clients may use for this machine.
        let named = [
            Some(&address),
            settings.advertise.as_ref(),
            settings.listen.as_ref(),
        ];
        let named = named
            .into_iter()
            .flatten()
            .filter_map(|address| parse_address(address).ok());
        let names: Vec<_> = named.map(|(host, _)| host).collect();
        let access = Access::new(names, tokens, guarded(&settings, &address));
        let node = Node::open(settings, env).await?;
        let page = Page::serve(&node, listener, access)?;
        Ok((node, Some(page)))
    })
}

/// Returns why admin requests require a token, or `None` if they do not. They do not if only this machine can
/// connect and the cluster requires no client certificates.
fn guarded(settings: &Settings, address: &str) -> Option<&'static str> {
    if settings.has_tls() {
        return Some("this cluster requires certificates or a secret");
    }
    let local = parse_address(address).is_ok_and(|(host, _)| is_loopback(&host));
    (!local).then_some("other machines can reach this page")
}

async fn listen(address: &str) -> Result<TcpListener> {
    let (host, port) = parse_address(address)?;
    let fault = |error| Error::io(format!("admin: cannot listen on {address}"), error);
    let listener = TcpListener::bind((host.as_str(), port))
        .await
        .map_err(fault)?;
    close_in_children(&listener);
    Ok(listener)
}

impl Page {
    /// The listen address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    fn serve(node: &Node, listener: TcpListener, access: Access) -> Result<Self> {
        let address = listener
            .local_addr()
            .map_err(|error| Error::io("admin: its address", error))?;
        let open = CancellationToken::new();
        let shared = Arc::new(Shared {
            node: node.clone(),
            access,
            document: Document::new(),
            refusals: Refusals::default(),
            history: History::default(),
            changes: Changes::default(),
        });
        let recorded = Arc::clone(&shared);
        let until = open.clone();
        node.env().spawn(async move {
            let _ended = until.run_until_cancelled(record(&recorded)).await;
        });
        let until = open.clone();
        node.env().spawn(async move {
            let _ended = until
                .run_until_cancelled(accept(&shared, &listener, &until))
                .await;
        });
        Ok(Self {
            address: address.to_string(),
            _open: open.drop_guard(),
        })
    }
}

/// Records a point of the history at regular intervals.
async fn record(shared: &Shared) {
    let env = shared.node.env();
    let mut last = env.now();
    loop {
        env.sleep(INTERVAL).await;
        let now = env.now();
        shared.history.add(
            env.unix_ms(),
            now.saturating_duration_since(last),
            shared.node.operations(),
        );
        last = now;
        shared.changes.forget_idle();
    }
}

/// Maximum number of connections. At most half of them may be without a valid token.
const CONNECTIONS_MAX: u32 = 256;
/// Maximum number of connections from one address. Large, because a tunnel or proxy makes all clients share
/// one.
const CONNECTIONS_PER_ADDRESS_MAX: u32 = 192;
/// A slower request ends its connection. hyper does not notice that a client has gone while it has further requests
/// of it, so the next one would run for nobody.
const KEPT_ALIVE_MAX: Duration = Duration::from_secs(1);

async fn accept(shared: &Arc<Shared>, listener: &TcpListener, open: &CancellationToken) {
    let env = shared.node.env();
    let connections = ConnectionLimit::new(Limits {
        connections_max: CONNECTIONS_MAX,
        connections_per_address_max: CONNECTIONS_PER_ADDRESS_MAX,
        ..Limits::default()
    });
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok((stream, peer)) if leaves_descriptors(&stream) => (stream, peer),
            _ => {
                env.sleep(PAUSE).await;
                continue;
            }
        };
        // Over the limit: dropping the stream closes the connection.
        let address = peer.ip().to_canonical();
        let Ok(permit) = connections.take(Some(address)) else {
            continue;
        };
        let peer = Peer {
            permit,
            charge: OnceLock::new(),
        };
        close_in_children(&stream);
        let shared = Arc::clone(shared);
        let open = open.clone();
        env.spawn(async move {
            tokio::select! {
                biased;
                () = open.cancelled() => {}
                () = peer.permit.evicted() => {}
                // Connection errors are the client's problem.
                _ended = converse(&shared, &peer, stream) => {}
            }
        });
    }
}

async fn converse(
    shared: &Shared,
    peer: &Peer,
    stream: impl AsyncRead + AsyncWrite + Unpin,
) -> hyper::Result<()> {
    let answer = |request| async move {
        let slow = shared.node.env().deadline(KEPT_ALIVE_MAX);
        let mut response = routes::answer(shared, peer, request).await;
        if slow.passed() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        Ok::<_, Infallible>(response)
    };
    let service = service_fn(answer);
    // Without vectored writes: they would raise SIGPIPE in a host process that does not ignore it.
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .writev(false)
        .serve_connection(TokioIo::new(stream), service)
        .await
}
