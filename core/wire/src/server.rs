//! Accepts connections up to a limit, performs the handshake within a deadline, and starts each connection.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::connection::send_hello;
use super::connection_limit::ConnectionLimit;
use super::frame::{Kind, Outgoing};
use super::handler::Handler;
use super::hello::{Hello, Role, VERSION_NONE};
use super::limits::Limits;

use super::response::Response;
use super::transport::{Arriving, Duplex, FrameSender, Listener};
use ringkeep_base::AccessLevel;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::quota::Quota;

/// Pause after a failed accept. The usual cause is a temporary lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How often `closed` checks whether all connections have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A port that accepts connections.
#[derive(Debug)]
pub struct Serving {
    env: Env,
    connections: ConnectionLimit,
    closing: CancellationToken,
}

impl Serving {
    /// Stops accepting connections, and closes the open ones once their pending requests are answered.
    pub fn close(&self) {
        self.closing.cancel();
    }

    /// Waits until all connections have ended after `close`. A client that does not read its responses delays
    /// this, so the caller sets a deadline.
    pub async fn closed(&self) {
        while self.connections.known() > 0 {
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Refuses a client that shows the certificate of a node that is no member, or would take a slot kept for members.
fn admit_client(
    duplex: &Duplex,
    handler: &dyn Handler,
    connections: &ConnectionLimit,
) -> Result<()> {
    let node = duplex.grant.as_ref().and_then(|grant| grant.node.as_ref());
    if let Some(node) = node.filter(|node| !handler.is_member(node)) {
        let text = format!(
            "the certificate belongs to {node}, which is no member: use the certificate of a client"
        );
        return Err(Error::new(ErrorKind::Unauthorized, text));
    }
    if !connections.has_room_for_client() {
        let text = "the remaining connections are kept for members: close some, or raise limits.connections";
        handler.refused("connections", text);
        return Err(Error::new(ErrorKind::Overloaded, text));
    }
    Ok(())
}

/// Accepts connections until the environment stops or `Serving::close` is called.
pub fn serve(
    env: &Env,
    mut listener: Box<dyn Listener>,
    handler: Arc<dyn Handler>,
    limits: Limits,
) -> Serving {
    let accept_env = env.clone();
    let connections = ConnectionLimit::new(limits);
    let closing = CancellationToken::new();
    let served = Serving {
        env: env.clone(),
        connections: connections.clone(),
        closing: closing.clone(),
    };
    env.spawn(async move {
        while let Some(accepted) = closing.run_until_cancelled(listener.accept()).await {
            let Ok(Arriving {
                address,
                mut proving,
            }) = accepted
            else {
                accept_env.sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let permit = match connections.take(address) {
                Ok(permit) => permit,
                Err(full) => {
                    handler.refused("connections", &full);
                    // Send the reason only if no TLS handshake is pending. Otherwise just disconnect.
                    if let Poll::Ready(Ok(duplex)) = proving
                        .as_mut()
                        .poll(&mut Context::from_waker(Waker::noop()))
                    {
                        refuse(&*duplex.sender, Error::new(ErrorKind::Overloaded, full));
                    }
                    continue;
                }
            };
            let env = accept_env.clone();
            let handler = Arc::clone(&handler);
            let closing = closing.clone();
            let connections = connections.clone();
            accept_env.spawn(async move {
                let greeted =
                    env.deadline(limits.handshake)
                        .limit(greet(proving, &*handler, &connections));
                // Disconnect silently if the handshake takes too long or the connection is evicted.
                let greeted = tokio::select! {
                    biased;
                    () = permit.evicted() => return,
                    greeted = greeted => greeted,
                };
                if let Ok(Ok(Greeted {
                    duplex,
                    theirs,
                    version,
                    quota,
                })) = greeted
                    && permit.finish_handshake()
                {
                    let connection = Connection::start(
                        &env,
                        duplex,
                        theirs,
                        version,
                        Some(handler),
                        quota,
                        limits,
                    );
                    if closing
                        .run_until_cancelled(connection.closed())
                        .await
                        .is_none()
                    {
                        connection.finish().await;
                    }
                }
                drop(permit);
            });
        }
    });
    served
}

/// A connection after its handshake.
struct Greeted {
    duplex: Duplex,
    theirs: Hello,
    version: u8,
    quota: Option<Arc<Quota>>,
}

/// The accepting side of the handshake: reads the peer's hello, lets the handler check it, and sends ours.
async fn greet(
    proving: BoxFuture<'static, Result<Duplex>>,

    handler: &dyn Handler,
    connections: &ConnectionLimit,
) -> Result<Greeted> {
    let mut duplex = proving.await?;
    let frame = duplex.receiver.receive_hello().await?;
    let Some(frame) = frame.filter(|frame| frame.kind == Kind::Hello) else {
        return Err(Error::corrupt("the first frame is not a hello"));
    };
    let theirs = Hello::decode(frame.body)?;
    let greeted = admit(&mut duplex, &theirs, handler)
        .and_then(|()| {
            if theirs.role == Role::Client {
                admit_client(&duplex, handler, connections)
            } else {
                Ok(())
            }
        })
        .and_then(|()| handler.greet(&theirs))
        .and_then(|ours| Ok((ours.versions.agree(theirs.versions)?, ours)))
        .and_then(|agreed| Ok((agreed, open_quota(&mut duplex, &theirs, handler)?)));
    match greeted {
        Ok(((version, ours), quota)) => {
            send_hello(&*duplex.sender, &ours)?;
            Ok(Greeted {
                duplex,
                theirs,
                version,
                quota,
            })
        }
        Err(error) => {
            if error.kind() == ErrorKind::Unauthorized {
                handler.refused(
                    "unauthorized",
                    &format!("{}: {}", duplex.remote, error.message()),
                );
            }
            refuse(&*duplex.sender, error.clone());
            Err(error)
        }
    }
}

/// Checks the peer's certificate, or its token if it has no certificate. The token's rights then replace
/// `duplex.grant`.
fn admit(duplex: &mut Duplex, theirs: &Hello, handler: &dyn Handler) -> Result<()> {
    let Some(grant) = &mut duplex.grant else {
        return Ok(());
    };
    if let (AccessLevel::Nobody, Some(token)) = (grant.level, &theirs.token) {
        *grant = handler.grant(token)?;
    }
    grant.check_role(theirs.role)?;
    grant.check_id(theirs)
}

/// Gives the connection its quota. That of a member is only for the requests that it coordinates.
fn open_quota(
    duplex: &mut Duplex,
    theirs: &Hello,
    handler: &dyn Handler,
) -> Result<Option<Arc<Quota>>> {
    let Some(pool) = handler.pool() else {
        return Ok(None);
    };
    let quota = if theirs.role == Role::Client {
        pool.of_client()?
    } else {
        pool.of_member()
    };
    if theirs.role == Role::Client {
        duplex.sender.charge_to(&quota);
    }
    if theirs.role != Role::Member {
        // Without certificates, anybody can claim to be a node that wants to join.
        duplex.receiver.charge_to(&quota);
    }
    Ok(Some(quota))
}

/// Sends the reason and closes the connection.
fn refuse(sender: &dyn FrameSender, error: Error) {
    let response = Response::Failed(error);
    let mut head = Vec::new();
    let tail = response.encode(&mut head);
    // The connection closes anyway, so it does not matter whether the reason arrives.
    let _unsent = sender.send(Outgoing {
        version: VERSION_NONE,
        kind: response.kind(),
        id: 0,
        head: &head,
        tail,
    });
    sender.close();
}
