//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`. A transaction is atomic because its bucket is colocated
//! or all its keys have one `{tag}`, so that one node orders their changes. Its messages are published after it.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use ringkeep::{Error, ErrorKind, Result};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::Charge;
use ringkeep_commands::{Call, Calls, Expected, KEYS_MAX, Replies};
use tokio::task::coop::consume_budget;

use super::command::{Command, Run};
use super::keys::shard_key;
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;
use super::scripts;
use super::session::Session;

/// Maximum size of the commands of a transaction.
const QUEUE_BYTES_MAX: usize = 16 << 20;

/// The error of `EXEC` after a command that was refused.
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// The transaction of a connection.
#[derive(Default, Debug)]
pub(super) struct Transaction {
    /// The commands since `MULTI`; none: no transaction has begun.
    queue: Option<Queue>,
    /// The state that each watched key must still have.
    watched: BTreeMap<Bytes, Expected>,
    /// For the watched keys.
    charges: Vec<Charge>,
}

#[derive(Debug)]
struct Queue {
    state: State,
    calls: Vec<Queued>,
    bytes: usize,
    charge: Charge,
    colocated: bool,
}

/// A command with its arguments.
#[derive(Debug)]
struct Queued {
    command: &'static Command,
    request: Request,
}

impl Queued {
    /// The call for the leader of the shard of a key. `None` for commands on the session and the channels.
    fn call(&self, session: &Session, key: &Bytes) -> Option<Result<Call, Reply>> {
        let command = match self.command.run {
            Run::Keys(command) => command,
            Run::Script => return Some(scripts::call(session, &self.request, key.clone())),
            _ => ringkeep_redis::find(self.command.name.as_bytes())?,
        };
        Some(Ok(command.call(
            key.clone(),
            self.request.get(1..)?,
            session.has_resp3(),
            None,
        )))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// `EXEC` runs the commands.
    Open,
    /// A command was refused, so `EXEC` fails.
    Failed,
    /// `MULTI` itself was refused. So is every command until the client ends the transaction, because it must
    /// not run by itself.
    Refused,
}

/// The source of the reply to a command of a transaction.
enum ReplySource {
    Leader,
    Gateway,
    /// The command has no valid call, for example because its script is unknown.
    Refusal(Reply),
}

impl Queue {
    /// Makes `EXEC` fail. The commands are not needed any more.
    fn fail(&mut self) {
        if self.state == State::Open {
            self.state = State::Failed;
        }
        self.calls = Vec::new();
        self.charge.force(0);
    }

    /// Adds a command.
    fn add(&mut self, command: &'static Command, request: &Request) -> Result<(), Reply> {
        if self.state == State::Refused {
            return Err(Reply::error(
                "not executed, because MULTI was refused. End the transaction with DISCARD",
            ));
        }
        let is_allowed = match command.run {
            Run::Store(_) => {
                self.colocated && ringkeep_redis::find(command.name.as_bytes()).is_some()
            }
            Run::Alone(_) => matches!(command.name, "copy" | "publish" | "pubsub" | "script"),
            Run::Subscription(_) => false,
            Run::Now(_) | Run::Keys(_) | Run::Blocking(_) | Run::Script => true,
        };
        if !is_allowed {
            let name = command.name.to_uppercase();
            return Err(Reply::error(format!(
                "{name} cannot be part of a transaction"
            )));
        }
        if self.state == State::Failed {
            return Ok(());
        }
        let request_bytes: usize = request
            .iter()
            .map(|argument| size_of::<Bytes>() + argument.len())
            .sum();
        self.bytes += size_of::<Queued>() + request_bytes;
        if self.bytes > QUEUE_BYTES_MAX {
            let text =
                format!("the commands of a transaction have more than {QUEUE_BYTES_MAX} bytes");
            return Err(Reply::error(text));
        }
        // The list of calls grows by doubling.
        let held_bytes = self.bytes + self.calls.len() * size_of::<Queued>();
        // Open transactions must leave room for further input, or that would wait until one of them ends. So check
        // that another such request would fit, but charge only the memory that is held.
        self.charge.set(held_bytes + request_bytes)?;
        self.charge.force(held_bytes);
        // Copy the arguments, because they share their memory with other requests.
        let request = request
            .iter()
            .map(|argument| Bytes::copy_from_slice(argument))
            .collect();
        self.calls.push(Queued { command, request });
        Ok(())
    }
}

impl Transaction {
    /// Whether the client has sent `MULTI`.
    pub(super) fn has_begun(&self) -> bool {
        self.queue.is_some()
    }

    /// Whether the client has sent `MULTI` or watches keys.
    pub(super) fn is_used(&self) -> bool {
        self.has_begun() || !self.watched.is_empty()
    }

    /// Adds a command to the transaction and returns the reply. Returns `None` if the command runs now.
    pub(super) fn queue(&mut self, command: &'static Command, request: &Request) -> Option<Reply> {
        let queue = self.queue.as_mut()?;
        match command.name {
            "discard" | "exec" | "multi" | "quit" | "reset" | "watch" => return None,
            "auth" | "hello" if queue.state == State::Refused => return None,
            _ => {}
        }
        Some(match queue.add(command, request) {
            Ok(()) => Reply::simple("QUEUED"),
            Err(refusal) => {
                queue.fail();
                refusal
            }
        })
    }

    /// Notes that a command was refused, and returns the error to reply.
    pub(super) fn refuse(&mut self, command: Option<&Command>, refusal: Reply) -> Reply {
        if let Some(queue) = &mut self.queue {
            queue.fail();
        }
        match refusal {
            // `EXEC` ends the transaction even then.
            Reply::Error(text) if command.is_some_and(|command| command.name == "exec") => {
                *self = Self::default();
                let text = text.strip_prefix("ERR ").unwrap_or(&text);
                Reply::Error(format!(
                    "EXECABORT Transaction discarded because of: {text}"
                ))
            }
            refusal => refusal,
        }
    }
}

pub(super) fn multi<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    _: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        if session.transaction.queue.is_some() {
            return Reply::error("MULTI calls can not be nested");
        }
        let (state, colocated, reply) = match keyspace.rules().await {
            Ok(rules) => (State::Open, rules.colocated, Reply::Ok),
            Err(error) => (State::Refused, false, Reply::from(error)),
        };
        let charge = keyspace.quota.input();
        session.transaction.queue = Some(Queue {
            state,
            calls: Vec::new(),
            bytes: 0,
            charge,
            colocated,
        });
        reply
    })
}

pub(super) fn discard(session: &mut Session, _: &Request) -> Reply {
    if session.transaction.queue.is_none() {
        return Reply::error("DISCARD without MULTI");
    }
    session.transaction = Transaction::default();
    Reply::Ok
}

pub(super) fn unwatch(session: &mut Session, _: &Request) -> Reply {
    session.transaction.watched = BTreeMap::new();
    session.transaction.charges = Vec::new();
    Reply::Ok
}

pub(super) fn watch<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        if session.transaction.queue.is_some() {
            return Reply::error("WATCH inside MULTI is not allowed");
        }
        watch_all(&mut session.transaction, keyspace, request)
            .await
            .unwrap_or_else(Reply::from)
    })
}

async fn watch_all(
    transaction: &mut Transaction,
    keyspace: &Keyspace,
    request: &Request,
) -> Result<Reply> {
    let Transaction {
        watched, charges, ..
    } = transaction;
    let colocated = keyspace.rules().await?.colocated;
    let keys = request.get(1..).unwrap_or_default();
    if let Err(refusal) = shard_key(colocated, watched.keys().take(1).chain(keys)) {
        return Ok(refusal);
    }
    if watched.len() + keys.len() > KEYS_MAX {
        return Ok(Reply::error(format!(
            "at most {KEYS_MAX} keys can be watched"
        )));
    }
    for key in keys {
        if !watched.contains_key(key) {
            let mut charge = keyspace.quota.input();
            charge.set(2 * ITEM_BYTES + key.len())?;
            let read = [ringkeep_commands::Command::GetLatest.call([key.clone()])];
            let found = keyspace
                .run(read.into())
                .await?
                .pop()
                .and_then(Reply::into_found);
            let expected = found.map_or(Expected::Absent, |found| Expected::Version(found.version));
            // Copy the key, because it shares its memory with other requests.
            watched.insert(Bytes::copy_from_slice(key), expected);
            charges.push(charge);
        }
    }
    Ok(Reply::Ok)
}

pub(super) fn exec<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    _: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        run_queue(session, keyspace)
            .await
            .unwrap_or_else(Reply::from)
    })
}

async fn run_queue(session: &mut Session, keyspace: &Keyspace) -> Result<Reply> {
    let Some(queue) = session.transaction.queue.take() else {
        return Ok(Reply::error("EXEC without MULTI"));
    };
    let watched = take(&mut session.transaction.watched);
    let _charges = take(&mut session.transaction.charges);
    if queue.state != State::Open {
        return Ok(Reply::Error(ABORTED.to_owned()));
    }
    // The client's token may allow less than when it sent the commands.
    if let Some(refusal) = queue
        .calls
        .iter()
        .find_map(|call| session.refusal(call.command))
    {
        return Ok(refusal);
    }
    let keys = queue
        .calls
        .iter()
        .flat_map(|call| call.command.keys_of(&call.request));
    let key = match shard_key(queue.colocated, watched.keys().chain(keys)) {
        Ok(key) => key,
        Err(refusal) => return Ok(refusal),
    };
    let mut calls: Vec<_> = watched
        .into_iter()
        .map(|(key, expected)| Call::check(key, expected))
        .collect();
    let check_count = calls.len();
    let mut sources = Vec::with_capacity(queue.calls.len());
    for queued in &queue.calls {
        consume_budget().await;
        scripts::prepare(session, keyspace, &queued.request).await?;
        let source = match queued.call(session, &key) {
            Some(Ok(call)) => {
                calls.push(call);
                ReplySource::Leader
            }
            Some(Err(refusal)) => ReplySource::Refusal(refusal),
            None => ReplySource::Gateway,
        };
        sources.push(source);
    }
    let calls = Calls::from(calls);
    let writes = calls.iter().any(Call::writes);
    let result = if calls.is_empty() {
        Ok(Replies::new())
    } else {
        keyspace.run(calls).await
    };
    let mut done = match result {
        // A watched key has changed.
        Err(error) if error.kind() == ErrorKind::ConditionFailed => return Ok(Reply::NullArray),
        done => done?.into_iter().skip(check_count),
    };
    let mut replies = Vec::with_capacity(queue.calls.len());
    let mut charge = keyspace.quota.results();
    for (Queued { command, request }, source) in queue.calls.iter().zip(sources) {
        let reply = match (source, command.run) {
            (ReplySource::Leader, Run::Script) => {
                replies.push(
                    scripts::finish(session, keyspace, done.next().unwrap_or(Reply::Null)).await,
                );
                continue;
            }
            (ReplySource::Leader, _) => {
                if let Some(reply) = done.next() {
                    replies.push(reply);
                }
                continue;
            }
            (ReplySource::Refusal(refusal), _) => refusal,
            (ReplySource::Gateway, Run::Now(run)) => run(session, request),
            (ReplySource::Gateway, Run::Alone(run)) => run(session, keyspace, request).await,
            (ReplySource::Gateway, _) => Reply::Null,
        };
        consume_budget().await;
        let bytes = charge.bytes() + reply.byte_len();
        let most = keyspace.reply_bytes_max();
        let charged = if bytes > most {
            Err(Error::invalid(format!(
                "the values of the transaction have more than {most} bytes together"
            )))
        } else {
            charge.set(bytes)
        };
        match charged {
            Ok(()) => replies.push(reply),
            // The client needs the replies of the writes, which have taken effect.
            Err(_) if writes => replies.push(Reply::error("reply too large")),
            Err(error) => return Err(error),
        }
    }
    Ok(Reply::Array(replies))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command;
    use ringkeep::{Env, Settings};
    use ringkeep_base::quota::Pool;

    fn queue() -> Queue {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let charge = Pool::new(&env, &Settings::default()).of_stranger().input();
        Queue {
            state: State::Open,
            calls: Vec::new(),
            bytes: 0,
            charge,
            colocated: false,
        }
    }

    #[tokio::test]
    async fn queued_commands_do_not_keep_the_input_buffer_in_memory() {
        let input = Bytes::from(b"SET k v".to_vec());
        let mut queue = queue();
        let request = Request::from_iter([input.slice(..3), input.slice(4..5), input.slice(6..)]);
        queue.add(command::find(b"set").unwrap(), &request).unwrap();
        drop(request);
        assert!(input.is_unique());
        assert_eq!(queue.calls[0].request.as_slice(), ["SET", "k", "v"]);
    }

    #[tokio::test]
    async fn empty_arguments_count_towards_the_size_of_a_transaction() {
        let request = smallvec::from_elem(Bytes::new(), QUEUE_BYTES_MAX / size_of::<Bytes>());
        assert!(
            queue()
                .add(command::find(b"del").unwrap(), &request)
                .is_err()
        );
    }
}
