//! The interface through which a connection passes requests to the node or client that answers them.

use std::sync::Arc;

use super::connection::Connection;
use super::grant::Grant;
use super::hello::Hello;
use super::request::Request;
use super::response::Response;
use super::token::Token;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_base::quota::Pool;

/// A response, or the wait for it.
pub enum Handled {
    /// The request has ended.
    Now(Response),
    /// It waits for the disk, or for another node.
    Later(BoxFuture<'static, Response>),
}

impl Handled {
    /// Boxes the future of a request that waits.
    pub fn later(response: impl Future<Output = Response> + Send + 'static) -> Self {
        Self::Later(Box::pin(response))
    }

    /// Waits for the response.
    pub async fn response(self) -> Response {
        match self {
            Self::Now(response) => response,
            Self::Later(response) => response.await,
        }
    }
}

/// Answers the requests of peers.
pub trait Handler: Send + Sync + 'static {
    /// Answers one request. Neither the call nor its future may block for long, because they run on the connection's task.
    fn handle(&self, peer: &Arc<Connection>, request: Request) -> Handled;

    /// The number of partitions, with which the memory of a scan grows.
    fn partitions(&self) -> usize {
        0
    }

    /// The pool to which connections and requests are charged. `None` sets no limits.
    fn pool(&self) -> Option<&Arc<Pool>> {
        None
    }

    /// Checks the hello of a dialing peer and returns this side's hello.
    ///
    /// # Errors
    /// The reason for refusing the peer. It is sent to the peer.
    fn greet(&self, theirs: &Hello) -> Result<Hello>;

    /// Whether the node with this id is a member. A client cannot use the certificate of any other.
    fn is_member(&self, _id: &str) -> bool {
        true
    }

    /// Returns the access rights that a token gives.
    ///
    /// # Errors
    /// `Unauthorized` if the token is unknown.
    fn grant(&self, _token: &Token) -> Result<Grant> {
        Err(Error::new(
            ErrorKind::Unauthorized,
            "this port accepts no tokens: connect with a certificate",
        ))
    }

    /// A number that changes with every change of the tokens. Connections compare it on each request of a
    /// client with a token, and look the token up again if it differs.
    fn tokens_edition(&self) -> u64 {
        0
    }

    /// Reports that the connection layer refused something: its category, and the reason as text.
    fn refused(&self, _what: &'static str, _reason: &str) {}

    /// Returns a bucket's name, to check tokens that are limited to some buckets.
    fn bucket_name(&self, _bucket: BucketId) -> Option<String> {
        None
    }
}
