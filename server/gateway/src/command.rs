//! The commands of the port: those on keys from the table of the crate `redis`, and the gateway's own ones. `COMMAND`
//! and all argument checks use them.

use std::future::Future;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use bytes::Bytes;
use ringkeep::Result;
use ringkeep_base::env::BoxFuture;
pub use ringkeep_commands::Keys;
use ringkeep_commands::{Arguments, Expiry};
use ringkeep_commands::{Call, takes};
use smallvec::SmallVec;

use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::{Request, argument};
use super::session::Session;
use super::{channels, cluster, keys, scan, scripts, server_info, transaction};

/// A command.
#[derive(Clone, Debug)]
pub struct Command {
    /// Name in lower case.
    pub name: &'static str,
    /// Number of arguments including the name. Negative: at least that many.
    pub arity: i64,
    /// Which arguments are keys.
    pub keys: Keys,
    /// Whether the command needs the rights of a writer.
    pub writes: bool,
    /// The implementation.
    pub run: Run,
    /// The group in Redis.
    pub group: &'static str,
    /// The flags in Redis, separated by spaces.
    pub flags: &'static str,
    /// A description for people.
    pub summary: &'static str,
}

/// Implementation of a command.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// Synchronous; uses only the session and the local node.
    Now(fn(&mut Session, &Request) -> Reply),
    /// Asynchronous; uses the store.
    Store(fn(&Keyspace, &Request) -> Running),
    /// The leader of the keys runs it. It can be part of a transaction or a batch.
    Keys(&'static ringkeep_redis::Command),
    /// Like `Keys`, but outside a transaction it may wait for a key.
    Blocking(&'static ringkeep_redis::Command),
    /// Asynchronous; uses the store and the session.
    Alone(Alone),
    /// Runs a script. Like `Alone`, but it can be part of a transaction.
    Script,
    /// Like `Alone`, but it returns a list of confirmations, which are sent one by one.
    Subscription(Alone),
}

/// See `Run::Alone`.
pub type Alone = for<'a> fn(&'a mut Session, &'a Keyspace, &'a Request) -> BoxFuture<'a, Reply>;

/// A running command.
pub enum Running {
    /// Completed immediately.
    Ended(Option<Reply>),
    /// Not completed yet.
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
        Self::Reply(Box::pin(
            async move { work.await.unwrap_or_else(Reply::from) },
        ))
    }
}

impl Future for Running {
    type Output = Reply;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        match self.get_mut() {
            Self::Ended(reply) => Poll::Ready(reply.take().unwrap_or(Reply::Null)),
            Self::Reply(reply) => reply.as_mut().poll(context),
        }
    }
}

/// All commands, sorted by name.
pub static COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let mut commands = OWN.to_vec();
    commands.extend(ringkeep_redis::COMMANDS.iter().map(on_keys));
    commands.sort_by_key(|command| command.name);
    commands
});

/// Decides how a command on keys runs outside a transaction.
fn on_keys(command: &'static ringkeep_redis::Command) -> Command {
    let run = match command.name {
        // These may need several shards or databases.
        "copy" => Run::Alone(keys::copy),
        "dbsize" => Run::Store(keys::dbsize),
        "keys" => Run::Store(scan::keys),
        "scan" => Run::Store(scan::scan),
        _ if command.is_script() => Run::Script,
        _ if command.blocks() => Run::Blocking(command),
        _ => Run::Keys(command),
    };
    Command {
        name: command.name,
        arity: command.arity,
        keys: command.keys,
        writes: command.writes(),
        run,
        group: command.group,
        flags: command.flags,
        summary: command.summary,
    }
}

const fn own(
    name: &'static str,
    arity: i64,
    keys: Keys,
    run: Run,
    group: &'static str,
    flags: &'static str,
    summary: &'static str,
) -> Command {
    Command {
        name,
        arity,
        keys,
        writes: false,
        run,
        group,
        flags,
        summary,
    }
}

const SESSION: &str = "noscript loading stale fast no_auth allow_busy";
const TRANSACTION: &str = "noscript loading stale fast allow_busy";
const SUBSCRIPTION: &str = "pubsub noscript loading stale";

/// The commands that no leader knows.
#[rustfmt::skip]
static OWN: &[Command] = &[
    own("auth", -2, Keys::None, Run::Now(Session::auth), "connection", SESSION, "Authenticates the connection."),
    own("client", -2, Keys::None, Run::Now(Session::client), "connection", "", "Returns and changes properties of the connection."),
    own("cluster", -2, Keys::None, Run::Now(cluster::run), "cluster", "", "Describes the nodes and their hash slots."),
    own("command", -1, Keys::None, Run::Now(server_info::command), "server", "loading stale", "Describes the commands."),
    own("config", -2, Keys::None, Run::Now(server_info::config), "server", "", "Returns settings by their Redis names."),
    own("discard", 1, Keys::None, Run::Now(transaction::discard), "transactions", TRANSACTION, "Ends a transaction without running its commands."),
    own("echo", 2, Keys::None, Run::Now(Session::echo), "connection", "loading stale fast", "Returns its argument."),
    own("evalsha", -3, Keys::LaterCounted, Run::Script, "scripting", "noscript stale skip_monitor no_mandatory_keys movablekeys", "Runs a known script.").for_writers(),
    own("evalsha_ro", -3, Keys::LaterCounted, Run::Script, "scripting", "readonly noscript stale skip_monitor no_mandatory_keys movablekeys", "Runs a known script that only reads.").for_writers(),
    own("exec", 1, Keys::None, Run::Alone(transaction::exec), "transactions", "noscript loading stale skip_slowlog", "Runs the commands of a transaction."),
    own("flushall", -1, Keys::Everything, Run::Alone(keys::flush), "server", "write", "Deletes all keys, one by one.").for_writers(),
    own("flushdb", -1, Keys::Everything, Run::Alone(keys::flush), "server", "write", "Deletes all keys, one by one.").for_writers(),
    own("hello", -1, Keys::None, Run::Now(Session::hello), "connection", SESSION, "Selects the protocol version, and can authenticate."),
    own("info", -1, Keys::None, Run::Now(server_info::info), "server", "loading stale", "Describes this node."),
    own("multi", 1, Keys::None, Run::Alone(transaction::multi), "transactions", TRANSACTION, "Begins a transaction."),
    own("ping", -1, Keys::None, Run::Now(Session::ping), "connection", "fast", "Returns PONG, or its argument."),
    own("psubscribe", -2, Keys::None, Run::Subscription(channels::subscribe), "pubsub", SUBSCRIPTION, "Subscribes to patterns."),
    own("publish", 3, Keys::None, Run::Alone(channels::publish), "pubsub", "pubsub loading stale fast", "Sends a message to the subscribers of a channel.").for_writers(),
    own("pubsub", -2, Keys::None, Run::Alone(channels::pubsub), "pubsub", "", "Describes the subscriptions."),
    own("punsubscribe", -1, Keys::None, Run::Subscription(channels::unsubscribe), "pubsub", SUBSCRIPTION, "Ends subscriptions to patterns."),
    own("quit", -1, Keys::None, Run::Now(Session::quit), "connection", SESSION, "Closes the connection."),
    own("readonly", 1, Keys::None, Run::Now(Session::nothing), "cluster", "loading stale fast", "Does nothing: every node answers reads."),
    own("readwrite", 1, Keys::None, Run::Now(Session::nothing), "cluster", "loading stale fast", "Does nothing: every node accepts writes."),
    own("reset", 1, Keys::None, Run::Now(Session::reset), "connection", SESSION, "Resets the connection to its initial state."),
    own("script", -2, Keys::None, Run::Alone(scripts::script), "scripting", "", "Loads scripts, and forgets them.").for_writers(),
    own("select", 2, Keys::None, Run::Now(Session::select), "connection", "loading stale fast", "Selects a database."),
    own("subscribe", -2, Keys::None, Run::Subscription(channels::subscribe), "pubsub", SUBSCRIPTION, "Subscribes to channels."),
    own("time", 1, Keys::None, Run::Now(Session::time), "server", "loading stale fast", "Returns the time of this node."),
    own("unsubscribe", -1, Keys::None, Run::Subscription(channels::unsubscribe), "pubsub", SUBSCRIPTION, "Ends subscriptions to channels."),
    own("unwatch", 1, Keys::None, Run::Now(transaction::unwatch), "transactions", TRANSACTION, "Stops watching all keys."),
    own("wait", 3, Keys::None, Run::Now(Session::wait), "generic", "noscript", "Counts the other replicas that have all confirmed writes."),
    own("watch", -2, Keys::All, Run::Alone(transaction::watch), "transactions", TRANSACTION, "Makes the next transaction fail if a key changes."),
];

/// Finds a command by name, ignoring case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    // No command has a longer name, so a huge one is not copied.
    let lower: SmallVec<u8, 24> = name.iter().take(24).map(u8::to_ascii_lowercase).collect();
    let at = COMMANDS
        .binary_search_by(|command| command.name.as_bytes().cmp(&lower))
        .ok()?;
    COMMANDS
        .get(at)
        .filter(|command| command.name.len() == name.len())
}

impl Command {
    const fn for_writers(mut self) -> Self {
        self.writes = true;
        self
    }

    /// Whether the command accepts this number of arguments, including the name.
    #[must_use]
    pub fn takes(&self, arguments: usize) -> bool {
        takes(self.arity, arguments)
    }

    /// Whether the command does more than reply: it writes keys, or later commands depend on it.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        const ON_SESSION: [&str; 10] = [
            "auth", "discard", "exec", "hello", "multi", "quit", "reset", "select", "unwatch",
            "watch",
        ];
        self.writes || ON_SESSION.contains(&self.name)
    }

    /// Whether the command uses the channels, which belong to database 0.
    #[must_use]
    pub fn uses_channels(&self) -> bool {
        matches!(self.run, Run::Subscription(_)) || matches!(self.name, "publish" | "pubsub")
    }

    /// Whether `keys_of` returns all keys that the command may use.
    pub(super) fn names_its_keys(&self) -> bool {
        // `SORT` reads further keys through its patterns `BY` and `GET`.
        self.keys != Keys::Everything && !self.name.starts_with("sort")
    }

    /// Returns the keys of a request.
    pub fn keys_of<'a>(&self, request: &'a Request) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.keys.among(request.get(1..).unwrap_or_default())
    }
}

/// Converts the request for a command on keys, and may empty its arguments. Its first key selects the shard.
pub(super) fn call_of(
    command: &ringkeep_redis::Command,
    request: &mut Request,
    resp3: bool,
) -> Call {
    if let Some(basic) = command.basic() {
        // Moving the arguments is cheaper than sharing them.
        let mut arguments = Arguments::with_capacity(request.len() - 1);
        for argument in request.iter_mut().skip(1) {
            arguments.push(std::mem::take(argument));
        }
        return Call {
            command: basic,
            arguments,
            expiry: Expiry::Bucket,
        };
    }
    let arguments = request.get(1..).unwrap_or_default();
    let key = Some(argument(request, 1)).filter(|key| !key.is_empty() || command.writes());
    command.call(key.unwrap_or(keys::ANY_SHARD_KEY), arguments, resp3, None)
}

/// The error for an unknown command. It quotes the request like Redis.
#[must_use]
pub fn unknown(request: &Request) -> Reply {
    const QUOTED_MAX: usize = 128;
    let clip = |bytes: &Bytes, most: usize| {
        String::from_utf8_lossy(bytes.get(..bytes.len().min(most)).unwrap_or_default()).into_owned()
    };
    let name = request
        .first()
        .map(|name| clip(name, QUOTED_MAX))
        .unwrap_or_default();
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
        assert!(COMMANDS.is_sorted_by(|one, next| one.name < next.name));
        for command in COMMANDS.iter() {
            let found = find(command.name.to_uppercase().as_bytes()).unwrap();
            assert!(std::ptr::eq(found, command), "{}", command.name);
        }
        assert!(find(b"").is_none() && find(b"GETX").is_none());
        assert!(find(b"ringkeep.resolvexxxxxxxxxxxxxxxx").is_none());
    }

    #[test]
    fn every_command_is_described() {
        for command in COMMANDS.iter() {
            assert!(!command.summary.is_empty(), "{}", command.name);
            let needs_writer = command.flags.starts_with("write")
                || command.group == "scripting"
                || command.name == "publish";
            assert_eq!(needs_writer, command.writes, "{}", command.name);
        }
    }
}
