//! The table of all commands: name, number of arguments, keys and implementation. `COMMAND` and all argument
//! checks use it.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use ringkeep::{Receipt, Result};
use ringkeep_base::env::BoxFuture;
use smallvec::SmallVec;

use super::draft::Edit;
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;
use super::session::Session;
use super::{answers, atomic, cluster, edits, expiry, keys, scan, siblings, strings, transaction};

/// A command.
#[derive(Debug)]
pub struct Command {
    /// Name in lower case.
    pub name: &'static str,
    /// Number of arguments including the name. Negative: at least that many.
    pub arity: i64,
    /// Which arguments are keys.
    pub keys: Keys,
    /// Whether the command modifies keys.
    pub writes: bool,
    /// The implementation.
    pub run: Run,
}

/// Which arguments of a command are keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    /// No argument.
    None,
    /// The first argument.
    First,
    /// All arguments.
    All,
    /// Every second argument; the others are values.
    Pairs,
    /// No argument, but the command reads or writes all keys.
    Everything,
}

/// Implementation of a command.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// Synchronous; uses only the session and the local node.
    Now(fn(&mut Session, &Request) -> Reply),
    /// Asynchronous; uses the store.
    Store(fn(&Keyspace, &Request) -> Running),
    /// Like `Store`, for a command that can be part of a transaction, where the second function runs it.
    Keys(fn(&Keyspace, &Request) -> Running, Edit),
    /// Asynchronous; uses the store and the session. Other commands of the connection wait for it.
    Alone(Alone),
}

/// See `Run::Alone`.
pub type Alone = for<'a> fn(&'a mut Session, &'a Keyspace, &'a Request) -> BoxFuture<'a, Reply>;

/// A running command. Single-key reads and writes hold the store's future directly, which avoids another
/// allocation.
pub enum Running {
    /// Completed immediately.
    Ended(Option<Reply>),
    /// A read that returns its value.
    Value(BoxFuture<'static, Result<Option<Bytes>>>),
    /// A write that returns `OK`.
    Stored(BoxFuture<'static, Result<Receipt>>),
    /// Any other command.
    Reply(BoxFuture<'static, Reply>),
}

impl Running {
    /// Creates a command that is already complete.
    #[must_use]
    pub fn ended(reply: Reply) -> Self {
        Self::Ended(Some(reply))
    }

    /// Runs a future whose errors become the reply.
    pub fn work(work: impl Future<Output = Result<Reply>> + Send + 'static) -> Self {
        Self::Reply(Box::pin(async move { work.await.unwrap_or_else(Reply::from) }))
    }
}

impl Future for Running {
    type Output = Reply;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        match self.get_mut() {
            Self::Ended(reply) => Poll::Ready(reply.take().unwrap_or(Reply::Null)),
            Self::Value(value) => {
                value.as_mut().poll(context).map(|value| value.map_or_else(Reply::from, Reply::value))
            }
            Self::Stored(stored) => {
                stored.as_mut().poll(context).map(|stored| stored.map_or_else(Reply::from, |_| Reply::Ok))
            }
            Self::Reply(reply) => reply.as_mut().poll(context),
        }
    }
}

/// A command on the session.
const fn now(name: &'static str, arity: i64, run: fn(&mut Session, &Request) -> Reply) -> Command {
    Command { name, arity, keys: Keys::None, writes: false, run: Run::Now(run) }
}

/// A command that reads keys.
const fn reads(
    name: &'static str,
    arity: i64,
    keys: Keys,
    run: fn(&Keyspace, &Request) -> Running,
    edit: Edit,
) -> Command {
    Command { name, arity, keys, writes: false, run: Run::Keys(run, edit) }
}

/// A command that writes keys.
const fn writes(
    name: &'static str,
    arity: i64,
    keys: Keys,
    run: fn(&Keyspace, &Request) -> Running,
    edit: Edit,
) -> Command {
    Command { name, arity, keys, writes: true, run: Run::Keys(run, edit) }
}

/// A command that cannot be part of a transaction.
const fn apart(
    name: &'static str,
    arity: i64,
    keys: Keys,
    writes: bool,
    run: fn(&Keyspace, &Request) -> Running,
) -> Command {
    Command { name, arity, keys, writes, run: Run::Store(run) }
}

/// A command on transactions.
const fn alone(name: &'static str, arity: i64, keys: Keys, run: Alone) -> Command {
    Command { name, arity, keys, writes: false, run: Run::Alone(run) }
}

/// All commands, sorted by name.
pub static COMMANDS: [Command; 60] = [
    writes("append", 3, Keys::First, strings::append, edits::append),
    now("auth", -2, Session::auth),
    now("client", -2, Session::client),
    now("cluster", -2, cluster::run),
    now("command", -1, answers::command),
    now("config", -2, answers::config),
    apart("dbsize", 1, Keys::Everything, false, keys::dbsize),
    writes("decr", 2, Keys::First, strings::incr, edits::incr),
    writes("decrby", 3, Keys::First, strings::incr, edits::incr),
    writes("del", -2, Keys::All, keys::del, edits::del),
    now("discard", 1, transaction::discard),
    now("echo", 2, Session::echo),
    alone("exec", 1, Keys::None, transaction::exec),
    reads("exists", -2, Keys::All, keys::exists, edits::exists),
    writes("expire", -3, Keys::First, strings::expire, expiry::expire),
    writes("expireat", -3, Keys::First, strings::expire, expiry::expire),
    reads("expiretime", 2, Keys::First, atomic::run, expiry::expiretime),
    apart("flushall", -1, Keys::Everything, true, keys::flush),
    apart("flushdb", -1, Keys::Everything, true, keys::flush),
    reads("get", 2, Keys::First, strings::get, edits::get),
    writes("getdel", 2, Keys::First, strings::getdel, edits::getdel),
    writes("getex", -2, Keys::First, strings::getex, expiry::getex),
    reads("getrange", 4, Keys::First, atomic::run, edits::getrange),
    writes("getset", 3, Keys::First, strings::getset, edits::getset),
    now("hello", -1, Session::hello),
    writes("incr", 2, Keys::First, strings::incr, edits::incr),
    writes("incrby", 3, Keys::First, strings::incr, edits::incr),
    writes("incrbyfloat", 3, Keys::First, atomic::run, edits::incrbyfloat),
    now("info", -1, answers::info),
    reads("mget", -2, Keys::All, strings::mget, edits::mget),
    writes("mset", -3, Keys::Pairs, strings::mset, edits::mset),
    alone("multi", 1, Keys::None, transaction::multi),
    writes("persist", 2, Keys::First, atomic::run, expiry::persist),
    writes("pexpire", -3, Keys::First, strings::expire, expiry::expire),
    writes("pexpireat", -3, Keys::First, strings::expire, expiry::expire),
    reads("pexpiretime", 2, Keys::First, atomic::run, expiry::pexpiretime),
    now("ping", -1, Session::ping),
    writes("psetex", 4, Keys::First, strings::setex, edits::setex),
    reads("pttl", 2, Keys::First, atomic::run, expiry::pttl),
    now("quit", -1, Session::quit),
    now("readonly", 1, Session::nothing),
    now("readwrite", 1, Session::nothing),
    now("reset", 1, Session::reset),
    apart("ringkeep.read", 2, Keys::First, false, siblings::read),
    apart("ringkeep.resolve", 4, Keys::First, true, siblings::resolve),
    apart("scan", -2, Keys::Everything, false, scan::scan),
    now("select", 2, Session::select),
    writes("set", -3, Keys::First, strings::set, edits::set),
    writes("setex", 4, Keys::First, strings::setex, edits::setex),
    writes("setnx", 3, Keys::First, strings::setnx, edits::setnx),
    writes("setrange", 4, Keys::First, atomic::run, edits::setrange),
    reads("strlen", 2, Keys::First, atomic::run, edits::strlen),
    reads("substr", 4, Keys::First, atomic::run, edits::getrange),
    reads("time", 1, Keys::None, keys::time, edits::time),
    reads("touch", -2, Keys::All, keys::exists, edits::exists),
    reads("ttl", 2, Keys::First, atomic::run, expiry::ttl),
    reads("type", 2, Keys::First, keys::type_of, edits::type_of),
    writes("unlink", -2, Keys::All, keys::del, edits::del),
    now("unwatch", 1, transaction::unwatch),
    alone("watch", -2, Keys::All, transaction::watch),
];

/// Finds a command by name, ignoring case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    let lower: SmallVec<[u8; 24]> = name.iter().take(24).map(u8::to_ascii_lowercase).collect();
    let at = COMMANDS.binary_search_by(|command| command.name.as_bytes().cmp(&lower)).ok()?;
    COMMANDS.get(at).filter(|command| command.name.len() == name.len())
}

impl Command {
    /// Whether the command accepts this number of arguments, including the name.
    #[must_use]
    pub fn takes(&self, arguments: usize) -> bool {
        let arguments = i64::try_from(arguments).unwrap_or(i64::MAX);
        if self.arity < 0 { arguments >= -self.arity } else { arguments == self.arity }
    }

    /// Whether the command does more than reply: it writes keys, or later commands depend on it.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        const SESSION: [&str; 9] =
            ["auth", "discard", "exec", "hello", "multi", "quit", "reset", "unwatch", "watch"];
        self.writes || SESSION.contains(&self.name)
    }

    /// Returns the keys of a request.
    pub fn keys_of<'a>(&self, request: &'a Request) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let (most, step) = match self.keys {
            Keys::None | Keys::Everything => (0, 1),
            Keys::First => (1, 1),
            Keys::All => (usize::MAX, 1),
            Keys::Pairs => (usize::MAX, 2),
        };
        request.iter().skip(1).step_by(step).take(most)
    }
}

/// The error for a wrong number of arguments.
#[must_use]
pub fn wrong_number(name: &str) -> Reply {
    Reply::error(format!("wrong number of arguments for '{name}' command"))
}

/// The error for an unknown command. It quotes the request like Redis.
#[must_use]
pub fn unknown(request: &Request) -> Reply {
    const QUOTED_MAX: usize = 128;
    let clip = |bytes: &Bytes, most: usize| {
        String::from_utf8_lossy(bytes.get(..bytes.len().min(most)).unwrap_or_default()).into_owned()
    };
    let name = request.first().map(|name| clip(name, QUOTED_MAX)).unwrap_or_default();
    let mut quoted = String::new();
    for argument in request.iter().skip(1) {
        if quoted.len() >= QUOTED_MAX {
            break;
        }
        quoted.push_str(&format!("'{}' ", clip(argument, QUOTED_MAX - quoted.len())));
    }
    let message = format!("unknown command '{name}', with args beginning with: {quoted}");
    Reply::error(ringkeep_base::secrets::redact(&message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order_and_names_are_found_in_any_case() {
        assert!(COMMANDS.is_sorted_by_key(|command| command.name));
        for command in &COMMANDS {
            let found = find(command.name.to_uppercase().as_bytes()).unwrap();
            assert!(std::ptr::eq(found, command), "{}", command.name);
        }
        assert!(find(b"").is_none() && find(b"GETX").is_none());
        assert!(find(b"ringkeep.resolvexxxxxxxxxxxxxxxx").is_none());
    }
}
