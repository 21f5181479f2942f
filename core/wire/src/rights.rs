//! Checks each request against the peer's access rights. Rights from a certificate last as long as the
//! connection. Tokens are looked up again whenever they change, because they can be revoked.

use super::frame::Kind;
use super::grant::Grant;
use super::handler::Handler;
use super::request::Request;
use super::token::Token;
use ringkeep_base::error::Result;

/// The current access rights of a peer.
#[derive(Debug)]
pub(super) struct Rights {
    /// `None` if the transport does not authenticate peers. Every request is allowed then.
    grant: Option<Grant>,
    /// The token that the rights come from, if any.
    token: Option<Token>,
    /// The `tokens_edition` of the last lookup. `None` before the first request.
    edition: Option<u64>,
    /// Whether the token has been revoked.
    pub(super) gone: bool,
}

impl Rights {
    /// Starts with the rights from the handshake. `token` is ignored if they come from a certificate.
    pub(super) fn new(grant: Option<Grant>, token: Option<Token>) -> Self {
        let by_token = grant.as_ref().is_some_and(|grant| grant.token.is_some());
        Self {
            grant,
            token: if by_token { token } else { None },
            edition: None,
            gone: false,
        }
    }

    /// Looks the token up again if the tokens have changed, and checks whether the peer may send frames of this
    /// kind.
    ///
    /// # Errors
    /// `Unauthorized` with the missing right.
    pub(super) fn check_kind(&mut self, kind: Kind, handler: Option<&dyn Handler>) -> Result<()> {
        if let (Some(token), Some(handler)) = (&self.token, handler) {
            let edition = Some(handler.tokens_edition());
            if self.edition != edition {
                let grant = handler.grant(token).inspect_err(|_| self.gone = true)?;

                self.grant = Some(grant);
                self.edition = edition;
            }
        }
        self.grant
            .as_ref()
            .map_or(Ok(()), |grant| grant.check_kind(kind))
    }

    /// Checks whether the peer may make this request.
    ///
    /// # Errors
    /// `Unauthorized` with the missing right, `InvalidArgument` for an invalid control message.
    pub(super) fn check(&self, request: &Request, handler: Option<&dyn Handler>) -> Result<()> {
        let Some(grant) = &self.grant else {
            return Ok(());
        };
        grant.check_request(request, &|bucket| handler?.bucket_name(bucket))
    }
}
