//! Authorizes the clients of the gateway. If the node has tokens, a client sends one as its password.

use std::sync::Arc;

use ringkeep_base::AccessLevel;
use ringkeep_base::quota::Quota;
use ringkeep_wire::{Grant, Token};

use super::command::Command;
use super::gateway::Shared;
use super::reply::Reply;

/// Commands that need no authentication.
const OPEN: [&str; 4] = ["auth", "hello", "quit", "reset"];

/// The permissions of one connection.
#[derive(Debug)]
pub(super) struct Access {
    level: AccessLevel,
    /// The client's token, and the version of the token file that it was checked against.
    shown: Option<(Token, u64)>,
    /// The buckets for which that token is valid. `None`: all.
    buckets: Option<Vec<String>>,
    /// Identifies the client's token, certificate or address. 0 for a stranger.
    pub(super) principal: u64,
    quota: Arc<Quota>,
}

/// The identity of a client before it sends a token: its certificate, or its address if the port asks for
/// nothing. `None` for a stranger.
pub(super) type Certified = Option<(AccessLevel, u64)>;

impl Access {
    /// The initial permissions of a client.
    ///
    /// # Errors
    /// The error reply if the node has no memory for another connection.
    pub(super) fn first(shared: &Shared, certified: Certified) -> Result<Self, Reply> {
        let (level, principal, quota) = match certified {
            Some((level, principal)) => (level, principal, shared.pool().of_client()?),
            None => (AccessLevel::Nobody, 0, shared.pool().of_stranger()),
        };
        Ok(Self {
            level,
            shown: None,
            buckets: None,
            principal,
            quota,
        })
    }

    /// The quota that the client's commands are charged to.
    pub(super) fn quota(&self) -> &Arc<Quota> {
        &self.quota
    }

    /// Authenticates a client with a token as its password. `user` is `default` or the name of the token.
    pub(super) fn log_in(
        &mut self,
        shared: &Shared,
        user: &[u8],
        password: &[u8],
    ) -> Result<(), Reply> {
        let wrong = || {
            Reply::Error("WRONGPASS invalid username-password pair or user is disabled.".to_owned())
        };
        let Some(tokens) = &shared.tokens else {
            return if user == b"default" {
                Ok(())
            } else {
                Err(wrong())
            };
        };
        let token = std::str::from_utf8(password).map_err(|_| wrong())?;
        let token = Token::new(token).map_err(|_| wrong())?;
        let edition = tokens.edition();
        let grant = tokens.grant(&token).map_err(|_| wrong())?;
        if user != b"default"
            && grant
                .token
                .as_ref()
                .is_none_or(|name| name.as_bytes() != user)
        {
            return Err(wrong());
        }
        let level = level(&grant, shared)?;
        if !self.is_known() {
            self.quota = shared.pool().of_client()?;
        }
        self.principal = grant.principal();
        self.level = level;
        self.buckets = buckets(&grant);
        self.shown = Some((token, edition));
        Ok(())
    }

    /// Checks the token again if the token file has changed.
    ///
    /// # Errors
    /// The error reply if the token was revoked or no longer allows access to the bucket.
    pub(super) fn renew(&mut self, shared: &Shared) -> Result<(), Reply> {
        let (Some((token, edition)), Some(tokens)) = (&mut self.shown, &shared.tokens) else {
            return Ok(());
        };
        let now = tokens.edition();
        if *edition != now {
            let gone =
                |_| Reply::Error("NOAUTH the token of this connection was revoked.".to_owned());
            let grant = tokens.grant(token).map_err(gone)?;
            self.level = level(&grant, shared)?;
            self.buckets = buckets(&grant);

            *edition = now;
        }
        Ok(())
    }

    /// Whether the client is authenticated, or does not need to be.
    pub(super) fn is_known(&self) -> bool {
        self.level > AccessLevel::Nobody
    }

    pub(super) fn may_write(&self) -> bool {
        self.level >= AccessLevel::Writer
    }

    /// Whether the client may use a bucket.
    pub(super) fn may_use(&self, bucket: &String) -> bool {
        self.buckets
            .as_ref()
            .is_none_or(|buckets| buckets.contains(bucket))
    }

    /// Returns an error if the client may not run a command, which uses this bucket.
    pub(super) fn refusal(&self, command: &Command, bucket: Option<&String>) -> Option<Reply> {
        if OPEN.contains(&command.name) {
            return None;
        }
        if !self.is_known() {
            return Some(Reply::Error("NOAUTH Authentication required.".to_owned()));
        }
        if let Some(bucket) = bucket.filter(|bucket| !self.may_use(bucket)) {
            return Some(not_valid(bucket));
        }
        (command.writes && !self.may_write()).then(|| {
            Reply::Error(format!(
                "NOPERM this token has no permission to run the '{}' command",
                command.name
            ))
        })
    }
}

fn buckets(grant: &Grant) -> Option<Vec<String>> {
    grant
        .buckets
        .as_ref()
        .map(|buckets| buckets.iter().cloned().collect())
}

fn not_valid(bucket: &str) -> Reply {
    Reply::Error(format!(
        "NOPERM this token is not valid for the bucket {bucket:?}"
    ))
}

/// The permissions of a token, if it is valid for any of the gateway's buckets.
fn level(grant: &Grant, shared: &Shared) -> Result<AccessLevel, Reply> {
    if grant
        .buckets
        .as_ref()
        .is_some_and(|buckets| !shared.buckets.iter().any(|name| buckets.contains(name)))
    {
        return Err(not_valid(shared.buckets.first().map_or("", String::as_str)));
    }
    Ok(grant.level)
}
