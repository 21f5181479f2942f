//! The state of a connection, and the commands that use only this state.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::request::argument;
use ringkeep_base::quota::Quota;

use super::access::{Access, Certified};
use super::channels::Subscriptions;
use super::command::{self, Command, Run, unknown};
use super::gateway::Shared;
use super::help::{self, other_subcommand};
use super::reply::{Reply, Version};
use super::request::{Request, number};
use super::transaction::Transaction;
use ringkeep_commands::NOT_AN_INTEGER;

/// The Redis version that the gateway emulates.
pub const REDIS_VERSION: &str = "7.0.15";

/// Maximum number of arguments of a command that uses the session. Commands on keys may have more, because
/// others can run concurrently.
const ARGUMENTS_MAX: usize = 1_024;
/// Maximum size of these arguments together, except for the text of `ECHO` and `PING`. Replies may quote them.
const ARGUMENT_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a client's name. The charge for a connection covers it.
const NAME_BYTES_MAX: usize = 1_024;

/// The state of one connection.
#[derive(Debug)]
pub struct Session {
    /// The gateway's shared state.
    pub(super) shared: Arc<Shared>,
    /// Protocol version of the replies.
    pub(super) version: Version,
    pub(super) access: Access,
    certified: Certified,
    /// Whether to close the connection after the next reply.
    pub(super) ends: bool,
    id: u64,
    peer: String,
    /// The local IP address that the client connected to.
    pub(super) local: Option<IpAddr>,
    name: Bytes,
    pub(super) transaction: Transaction,
    /// The selected database.
    pub(super) database: usize,
    pub(super) subscriptions: Subscriptions,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.shared.descriptions.lock().remove(&self.id);
    }
}

impl Session {
    pub(super) fn new(
        shared: Arc<Shared>,
        id: u64,
        peer: String,
        local: Option<IpAddr>,
        certified: Certified,
    ) -> Result<Self, Reply> {
        let access = Access::first(&shared, certified)?;
        let version = Version::default();
        let name = Bytes::new();
        let session = Self {
            shared,
            version,
            access,
            certified,
            ends: false,
            id,
            peer,
            local,
            name,
            transaction: Transaction::default(),
            database: 0,
            subscriptions: Subscriptions::default(),
        };
        session.update_description();
        Ok(session)
    }

    /// Updates the line of this connection in `CLIENT LIST`, and returns it.
    fn update_description(&self) -> String {
        let name = String::from_utf8_lossy(&self.name);
        let version = if self.has_resp3() { 3 } else { 2 };
        let line = format!(
            "id={} addr={} name={name} db={} resp={version}\n",
            self.id, self.peer, self.database
        );
        self.shared
            .descriptions
            .lock()
            .insert(self.id, (self.access.principal, line.clone()));
        line
    }

    pub(super) fn has_resp3(&self) -> bool {
        self.version == Version::Resp3
    }

    /// Whether the connection only receives messages, because RESP2 cannot tell them from replies.
    fn is_listening(&self) -> bool {
        !self.subscriptions.is_empty() && !self.has_resp3()
    }

    /// Whether the client's token is valid for a database.
    pub(super) fn may_use(&self, database: usize) -> bool {
        self.shared
            .buckets
            .get(database)
            .is_some_and(|bucket| self.access.may_use(bucket))
    }

    /// The quota that the client's commands are charged to.
    pub(super) fn quota(&self) -> &Arc<Quota> {
        self.access.quota()
    }

    /// Finds the command of a request.
    ///
    /// # Errors
    /// The error reply if there is no such command, or if the client may not run it. A line of HTTP also
    /// closes the connection.
    pub(super) fn find(&mut self, request: &Request) -> Result<&'static Command, Reply> {
        let found = request.first().and_then(|name| command::find(name));
        let checked = match found {
            Some(command) => self.check(command, request).map(|()| command),
            None => {
                self.ends |= is_http(request);
                Err(unknown(request))
            }
        };
        checked.map_err(|refusal| self.transaction.refuse(found, refusal))
    }

    fn check(&mut self, command: &Command, request: &Request) -> Result<(), Reply> {
        let arguments = request.len();
        if !command.takes(arguments) {
            return Err(Reply::wrong_arity(command.name));
        }
        if let Some(refusal) = self.refusal(command) {
            return Err(refusal);
        }
        if command.name == "select"
            && self.transaction.is_used()
            && self
                .database_of(&argument(request, 1))
                .is_ok_and(|other| other != self.database)
        {
            return Err(Reply::error(
                "SELECT cannot change the database after MULTI or WATCH",
            ));
        }
        if arguments > ARGUMENTS_MAX
            && matches!(
                command.run,
                Run::Now(_) | Run::Alone(_) | Run::Subscription(_)
            )
        {
            let text = format!("{} takes at most {ARGUMENTS_MAX} arguments", command.name);
            return Err(Reply::error(text));
        }
        if (matches!(command.run, Run::Now(_)) || command.name == "pubsub")
            && !matches!(command.name, "echo" | "ping")
            && request.iter().map(Bytes::len).sum::<usize>() > ARGUMENT_BYTES_MAX
        {
            let text = format!(
                "the arguments of {} have at most {ARGUMENT_BYTES_MAX} bytes",
                command.name
            );
            return Err(Reply::error(text));
        }
        Ok(())
    }

    /// Whether the client is authenticated, or does not need to be.
    pub(super) fn is_known(&self) -> bool {
        self.access.is_known()
    }

    /// Returns an error if the client may not run a command. Closes the connection if its token was revoked.
    pub(super) fn refusal(&mut self, command: &Command) -> Option<Reply> {
        if let Err(reply) = self.access.renew(&self.shared) {
            self.ends = true;
            return Some(reply);
        }
        self.forbids(command)
    }

    fn forbids(&self, command: &Command) -> Option<Reply> {
        let database = match command.run {
            _ if command.uses_channels() => Some(0),
            Run::Now(_) => None,
            _ => Some(self.database),
        };
        if self.is_listening()
            && !matches!(command.run, Run::Subscription(_))
            && !matches!(command.name, "ping" | "quit" | "reset")
        {
            return Some(Reply::error(format!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                this context",
                command.name
            )));
        }
        if self.is_known()
            && !matches!(command.name, "auth" | "quit")
            && let Err(error) = self.shared.check_members()
        {
            return Some(error.into());
        }
        self.access.refusal(
            command,
            database.and_then(|database| self.shared.buckets.get(database)),
        )
    }

    /// Whether the client may run a command now. Unlike `refusal`, this has no consequences.
    pub(super) fn allows(&mut self, command: &Command) -> bool {
        self.access.renew(&self.shared).is_ok() && self.forbids(command).is_none()
    }

    /// Returns the Unix time in seconds, and the remaining microseconds.
    pub(super) fn time(&mut self, _: &Request) -> Reply {
        let now = self.shared.unix_ms();
        Reply::Array(
            [now / 1_000, now % 1_000 * 1_000]
                .map(|part| Reply::bulk(part.to_string()))
                .into(),
        )
    }

    pub(super) fn ping(&mut self, request: &Request) -> Reply {
        match request.as_slice() {
            [_] | [_, _] if self.is_listening() => {
                Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(argument(request, 1))])
            }
            [_] => Reply::simple("PONG"),
            [_, text] => Reply::Bulk(text.clone()),
            _ => Reply::wrong_arity("ping"),
        }
    }

    pub(super) fn echo(&mut self, request: &Request) -> Reply {
        Reply::value(request.get(1).cloned())
    }

    pub(super) fn quit(&mut self, _: &Request) -> Reply {
        self.ends = true;
        Reply::Ok
    }

    pub(super) fn nothing(&mut self, _: &Request) -> Reply {
        Reply::Ok
    }

    pub(super) fn reset(&mut self, _: &Request) -> Reply {
        self.version = Version::default();
        self.name = Bytes::new();
        self.transaction = Transaction::default();
        self.database = 0;
        self.subscriptions = Subscriptions::default();
        // A stranger keeps its quota, and with it the time limit for authentication.
        if self.is_known() {
            match Access::first(&self.shared, self.certified) {
                Ok(access) => self.access = access,
                Err(refusal) => {
                    self.ends = true;
                    return refusal;
                }
            }
        }
        self.update_description();
        Reply::simple("RESET")
    }

    /// Parses the number of a database.
    pub(super) fn database_of(&self, text: &[u8]) -> Result<usize, Reply> {
        let index = number(text).ok_or_else(|| Reply::error(NOT_AN_INTEGER))?;
        let index = usize::try_from(index)
            .ok()
            .filter(|index| *index < self.shared.buckets.len());
        index.ok_or_else(|| Reply::error("DB index is out of range"))
    }

    pub(super) fn select(&mut self, request: &Request) -> Reply {
        match self.database_of(&argument(request, 1)) {
            Ok(database) => self.database = database,
            Err(refusal) => return refusal,
        }
        self.update_description();
        Reply::Ok
    }

    /// Each confirmed write is on a majority of the owners already, and nothing waits for more.
    pub(super) fn wait(&mut self, request: &Request) -> Reply {
        match [1, 2].map(|index| number(&argument(request, index))) {
            [None, _] => Reply::error(NOT_AN_INTEGER),
            [_, None] => Reply::error("timeout is not an integer or out of range"),
            [_, Some(..0)] => Reply::error("timeout is negative"),
            _ => Reply::count(self.shared.confirming_replicas(self.database)),
        }
    }

    /// Without tokens, it behaves like Redis without a password.
    pub(super) fn auth(&mut self, request: &Request) -> Reply {
        let (user, password) = match request.as_slice() {
            [_, password] if self.shared.tokens.is_some() => (&b"default"[..], password),
            [_, _] => {
                return Reply::error(
                    "AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
                );
            }
            [_, user, password] => (&user[..], password),
            _ => return Reply::error("syntax error"),
        };
        let logged_in = self.access.log_in(&self.shared, user, password);
        self.update_description();
        logged_in.err().unwrap_or(Reply::Ok)
    }

    pub(super) fn hello(&mut self, request: &Request) -> Reply {
        let mut version = self.version;
        if let Some(asked) = request.get(1) {
            version = match number(asked) {
                Some(2) => Version::Resp2,
                Some(3) => Version::Resp3,
                Some(_) => return Reply::Error("NOPROTO unsupported protocol version".to_owned()),
                None => return Reply::error("Protocol version is not an integer or out of range"),
            };
        }
        let mut name = None;
        let mut rest = request.get(2..).unwrap_or_default();
        while let Some((option, after)) = rest.split_first() {
            rest = match (option.to_ascii_uppercase().as_slice(), after) {
                (b"AUTH", [user, password, after @ ..]) => {
                    match self.access.log_in(&self.shared, user, password) {
                        Ok(()) => after,
                        Err(reply) => return reply,
                    }
                }
                (b"SETNAME", [new, after @ ..]) => match checked_name(new) {
                    Ok(new) => {
                        name = Some(new);
                        after
                    }
                    Err(reply) => return reply,
                },
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return Reply::error(format!("Syntax error in HELLO option '{option}'"));
                }
            };
        }
        if !self.access.is_known() {
            return Reply::Error(
                "NOAUTH HELLO must be called with AUTH <user> <password> here.".to_owned(),
            );
        }
        self.version = version;
        if let Some(name) = name {
            self.name = name;
        }
        self.update_description();
        Reply::map([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            (
                "proto",
                Reply::Integer(if version == Version::Resp3 { 3 } else { 2 }),
            ),
            ("id", Reply::count(self.id)),
            ("mode", Reply::bulk("standalone")),
            ("role", Reply::bulk("master")),
            ("modules", Reply::Array(Vec::new())),
        ])
    }

    pub(super) fn client(&mut self, request: &Request) -> Reply {
        let subcommand = request
            .get(1)
            .map(|name| name.to_ascii_lowercase())
            .unwrap_or_default();
        match (subcommand.as_slice(), request.get(2..).unwrap_or_default()) {
            (b"id", []) => Reply::count(self.id),
            (b"getname", []) if self.name.is_empty() => Reply::Null,
            (b"getname", []) => Reply::Bulk(self.name.clone()),
            (b"setname", [name]) => match checked_name(name) {
                Ok(name) => {
                    self.name = name;
                    self.update_description();
                    Reply::Ok
                }
                Err(reply) => reply,
            },
            // Accepted and ignored.
            (b"setinfo", [_, _]) => Reply::Ok,
            (b"info", []) => Reply::Text(self.update_description()),
            (b"list", []) => {
                let descriptions = self.shared.descriptions.lock();
                let own = self.access.principal;
                Reply::Text(
                    descriptions
                        .values()
                        .filter(|(client, _)| *client == own)
                        .map(|(_, line)| &**line)
                        .collect(),
                )
            }
            (b"list", _) => Reply::error("syntax error"),
            (b"id" | b"getname" | b"setname" | b"setinfo" | b"info", _) => {
                Reply::wrong_arity(&format!("client|{}", String::from_utf8_lossy(&subcommand)))
            }
            _ => other_subcommand("CLIENT", help::CLIENT, request),
        }
    }
}

/// Whether the request is a line of HTTP. A website can make a browser send HTTP to this port, with commands
/// in the body. Redis looks for the same two words.
fn is_http(request: &Request) -> bool {
    request.first().is_some_and(|name| {
        name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
    })
}

fn checked_name(name: &Bytes) -> Result<Bytes, Reply> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Reply::error(format!(
            "a client's name has at most {NAME_BYTES_MAX} bytes"
        )));
    }
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        // Copy the name, because it shares its memory with other requests.
        return Ok(Bytes::copy_from_slice(name));
    }
    Err(Reply::error(
        "Client names cannot contain spaces, newlines or special characters.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_name_does_not_keep_the_input_buffer_in_memory() {
        let input = Bytes::from(b"CLIENT SETNAME ada".to_vec());
        assert_eq!(checked_name(&input.slice(15..)).unwrap(), "ada");
        assert!(input.is_unique());
        assert!(checked_name(&input).is_err(), "it has spaces");
    }
}
