//! The table of all commands: name, number of arguments, keys and implementation. `COMMAND` and all argument
//! checks use it.

use std::future::Future;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use bytes::Bytes;
use ringkeep::Result;
use ringkeep_base::env::BoxFuture;
pub use ringkeep_commands::Keys;
use ringkeep_commands::{Call, Rights, Spec, takes};
use smallvec::SmallVec;

use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;
use super::session::Session;
use super::{answers, channels, cluster, keys, scan, scripts, siblings, transaction};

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

/// Implementation of a command.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// Synchronous; uses only the session and the local node.
    Now(fn(&mut Session, &Request) -> Reply),
    /// Asynchronous; uses the store.
    Store(fn(&Keyspace, &Request) -> Running),
    /// A command on keys, which can be part of a transaction or a batch.
    Keys(ringkeep_commands::Command),
    /// Asynchronous; uses the store and the session. Other commands of the connection wait for it.
    Alone(Alone),
    /// A command of the crate `redis`. Like `Keys`, but only for strong buckets.
    Extension(&'static ringkeep_redis::Command),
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

/// A command on the session.
const fn now(name: &'static str, arity: i64, run: fn(&mut Session, &Request) -> Reply) -> Command {
    Command {
        name,
        arity,
        keys: Keys::None,
        writes: false,
        run: Run::Now(run),
    }
}

/// A command that cannot be part of a transaction.
const fn apart(
    name: &'static str,
    arity: i64,
    keys: Keys,
    writes: bool,
    run: fn(&Keyspace, &Request) -> Running,
) -> Command {
    Command {
        name,
        arity,
        keys,
        writes,
        run: Run::Store(run),
    }
}

/// A command on transactions.
const fn alone(name: &'static str, arity: i64, keys: Keys, run: Alone) -> Command {
    Command {
        name,
        arity,
        keys,
        writes: false,
        run: Run::Alone(run),
    }
}

/// A command that runs a script.
const fn script(name: &'static str) -> Command {
    Command {
        name,
        arity: -3,
        keys: Keys::LaterCounted,
        writes: true,
        run: Run::Script,
    }
}

/// A command that changes subscriptions.
const fn subscription(name: &'static str, arity: i64, run: Alone) -> Command {
    Command {
        name,
        arity,
        keys: Keys::None,
        writes: false,
        run: Run::Subscription(run),
    }
}

/// All commands, sorted by name.
pub static COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let offered = ringkeep_commands::Command::ALL
        .iter()
        .filter(|command| !command.spec().group.is_empty());
    let on_keys = offered.map(|command| {
        let Spec {
            name,
            arity,
            keys,
            rights,
            ..
        } = *command.spec();
        Command {
            name,
            arity,
            keys,
            writes: rights == Rights::Write,
            run: Run::Keys(*command),
        }
    });
    let extensions = ringkeep_redis::COMMANDS.iter().map(|command| {
        let ringkeep_redis::Command {
            name, arity, keys, ..
        } = *command;
        Command {
            name,
            arity,
            keys,
            writes: command.writes(),
            run: Run::Extension(command),
        }
    });
    let mut commands: Vec<_> = OWN.into_iter().chain(on_keys).chain(extensions).collect();
    commands.sort_by_key(|command| command.name);
    // The gateway's own version comes first.
    commands.dedup_by_key(|command| command.name);
    commands
});

/// The commands that the gateway runs itself.
const OWN: [Command; 39] = [
    now("auth", -2, Session::auth),
    now("client", -2, Session::client),
    now("cluster", -2, cluster::run),
    now("command", -1, answers::command),
    now("config", -2, answers::config),
    apart("dbsize", 1, Keys::Everything, false, keys::dbsize),
    now("discard", 1, transaction::discard),
    now("echo", 2, Session::echo),
    script("eval"),
    script("eval_ro"),
    script("evalsha"),
    script("evalsha_ro"),
    alone("exec", 1, Keys::None, transaction::exec),
    Command {
        writes: true,
        ..alone("flushall", -1, Keys::Everything, keys::flush)
    },
    Command {
        writes: true,
        ..alone("flushdb", -1, Keys::Everything, keys::flush)
    },
    now("hello", -1, Session::hello),
    now("info", -1, answers::info),
    apart("keys", 2, Keys::Everything, false, scan::keys),
    alone("multi", 1, Keys::None, transaction::multi),
    now("ping", -1, Session::ping),
    subscription("psubscribe", -2, channels::subscribe),
    Command {
        writes: true,
        ..alone("publish", 3, Keys::None, channels::publish)
    },
    alone("pubsub", -2, Keys::None, channels::pubsub),
    subscription("punsubscribe", -1, channels::unsubscribe),
    now("quit", -1, Session::quit),
    now("readonly", 1, Session::nothing),
    now("readwrite", 1, Session::nothing),
    now("reset", 1, Session::reset),
    apart("ringkeep.read", 2, Keys::First, false, siblings::read),
    apart("ringkeep.resolve", 4, Keys::First, true, siblings::resolve),
    apart("scan", -2, Keys::Everything, false, scan::scan),
    Command {
        writes: true,
        ..alone("script", -2, Keys::None, scripts::script)
    },
    now("select", 2, Session::select),
    subscription("subscribe", -2, channels::subscribe),
    now("time", 1, Session::time),
    subscription("unsubscribe", -1, channels::unsubscribe),
    now("unwatch", 1, transaction::unwatch),
    now("wait", 3, Session::wait),
    alone("watch", -2, Keys::All, transaction::watch),
];

/// Finds a command by name, ignoring case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    let lower: SmallVec<[u8; 24]> = name.iter().take(24).map(u8::to_ascii_lowercase).collect();
    let at = COMMANDS
        .binary_search_by(|command| command.name.as_bytes().cmp(&lower))
        .ok()?;
    COMMANDS
        .get(at)
        .filter(|command| command.name.len() == name.len())
}

impl Command {
    /// Whether the command accepts this number of arguments, including the name.
    #[must_use]
    pub fn takes(&self, arguments: usize) -> bool {
        takes(self.arity, arguments)
    }

    /// Whether the command does more than reply: it writes keys, or later commands depend on it.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        const SESSION: [&str; 10] = [
            "auth", "discard", "exec", "hello", "multi", "quit", "reset", "select", "unwatch",
            "watch",
        ];
        self.writes || SESSION.contains(&self.name)
    }

    /// Whether the command uses the channels, which belong to database 0.
    #[must_use]
    pub fn uses_channels(&self) -> bool {
        matches!(self.run, Run::Subscription(_)) || matches!(self.name, "publish" | "pubsub")
    }

    /// Whether `keys_of` returns all keys that the command may use.
    pub(super) fn names_its_keys(&self) -> bool {
        self.keys != Keys::Everything && !self.name.starts_with("sort")
    }

    /// Returns the keys of a request.
    pub fn keys_of<'a>(&self, request: &'a Request) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.keys.among(request.get(1..).unwrap_or_default())
    }
}

/// Converts the request for a command on keys.
pub(super) fn call_of(command: ringkeep_commands::Command, request: Request) -> Call {
    command.call(request.into_iter().skip(1))
}

/// Returns an argument. The command table guarantees that it exists.
pub(super) fn argument(request: &Request, index: usize) -> Bytes {
    request.get(index).cloned().unwrap_or_default()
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
        assert!(COMMANDS.is_sorted_by_key(|command| command.name));
        for command in COMMANDS.iter() {
            let found = find(command.name.to_uppercase().as_bytes()).unwrap();
            assert!(std::ptr::eq(found, command), "{}", command.name);
        }
        assert!(find(b"").is_none() && find(b"GETX").is_none());
        assert!(find(b"ringkeep.resolvexxxxxxxxxxxxxxxx").is_none());
    }
}
