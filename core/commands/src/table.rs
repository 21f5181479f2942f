//! The commands that every leader runs, with their codes in messages. The table of the crate `redis` says which of them
//! the clients of Redis may use.

use bytes::Bytes;

use super::call::{Call, number};
use super::reply::Done;
use super::view::View;
use super::{expiry, keys, lines, locks, queues, rate, revert, strings};

/// The properties of a command.
#[derive(Debug)]
pub struct Spec {
    /// The name in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. Negative: at least that many.
    pub arity: i64,
    /// The arguments that are keys.
    pub keys: Keys,
    /// The rights that a client needs.
    pub rights: Rights,
    pub(crate) run: fn(&mut dyn View, &Call) -> Done,
    /// A description for people.
    pub summary: &'static str,
}

/// The arguments of a command that are keys.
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
    /// The first two arguments.
    FirstTwo,
    /// All arguments but the first.
    AllButFirst,
    /// All arguments but the last.
    AllButLast,
    /// The first argument is the number of keys, which follow.
    Counted,
    /// The second argument is the number of keys, which follow.
    LaterCounted,
    /// The first argument, and then as `LaterCounted`.
    FirstAndCounted,
    /// The first half of the arguments after the word `STREAMS`.
    Streams,
    /// No argument, but the command reads or writes all keys.
    Everything,
}

/// The rights that a command needs. Each includes the ones before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rights {
    /// It only reads.
    Read,
    /// It may change keys.
    Write,
    /// It only reads, but keeps memory and files beyond its request.
    Admin,
}

/// Whether a command of this arity accepts this number of arguments, including its name.
#[must_use]
pub fn takes(arity: i64, arguments: usize) -> bool {
    let arguments = i64::try_from(arguments).unwrap_or(i64::MAX);
    if arity < 0 {
        arguments >= -arity
    } else {
        arguments == arity
    }
}

impl Keys {
    /// Selects the keys among the arguments of a command, which do not include its name.
    #[inline]
    pub fn among(self, arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let (mut first, mut others, step) = match self {
            Self::First => (arguments.first(), &[][..], 1),
            _ => self.places(arguments),
        };
        std::iter::from_fn(move || {
            first.take().or_else(|| {
                let key = others.first()?;
                others = others.get(step..).unwrap_or_default();
                Some(key)
            })
        })
    }

    /// A key that stands apart, the arguments with the other keys, and the distance between those.
    fn places(self, arguments: &[Bytes]) -> (Option<&Bytes>, &[Bytes], usize) {
        let count = |at: usize| {
            arguments
                .get(at)
                .and_then(|text| usize::try_from(number(text)?).ok())
                .unwrap_or(0)
        };
        let (from, most, step) = match self {
            Self::None | Self::Everything => (0, 0, 1),
            Self::First => (0, 1, 1),
            Self::All => (0, usize::MAX, 1),
            Self::Pairs => (0, usize::MAX, 2),
            Self::FirstTwo => (0, 2, 1),
            Self::AllButFirst => (1, usize::MAX, 1),
            Self::AllButLast => (0, arguments.len().saturating_sub(1), 1),
            Self::Counted => (1, count(0), 1),
            Self::LaterCounted | Self::FirstAndCounted => (2, count(1), 1),
            Self::Streams => {
                let word = arguments
                    .iter()
                    .position(|word| word.eq_ignore_ascii_case(b"streams"));
                word.map_or((0, 0, 1), |at| (at + 1, (arguments.len() - at - 1) / 2, 1))
            }
        };
        let first = if self == Self::FirstAndCounted {
            arguments.first()
        } else {
            None
        };
        let others = arguments.get(from..).unwrap_or_default();
        (
            first,
            others.get(..most.saturating_mul(step)).unwrap_or(others),
            step,
        )
    }
}

macro_rules! table {
    ($($(#[doc = $doc:literal])+
       $command:ident($name:literal, $arity:literal, $keys:ident, $rights:ident, $run:path),)+
    ) => {
        /// A command.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Command {
            $($(#[doc = $doc])+ $command,)+
        }

        impl Command {
            /// All commands. The index of each is its code in messages.
            pub const ALL: &[Self] = &[$(Self::$command),+];

            /// Returns the properties.
            #[must_use]
            #[inline]
            pub const fn spec(self) -> &'static Spec {
                match self {
                    $(Self::$command => &const { Spec {
                        name: $name,
                        arity: $arity,
                        keys: Keys::$keys,
                        rights: Rights::$rights,
                        run: $run,
                        summary: concat!($($doc),+).trim_ascii(),
                    } },)+
                }
            }
        }
    };
}

// Name, arity, keys, rights and function. New rows go to the end.
table! {
    /// Refuses the transaction unless a key is in a state. See `Call::check`.
    Check("check", 3, First, Read, keys::check),
    /// Gives a value the expiry of the call. Returns 1 if there is a value, otherwise 0.
    Refresh("refresh", 2, First, Write, expiry::refresh),
    /// Stores the remaining time of a lock, from which the next leader counts.
    Checkpoint("checkpoint", 2, First, Write, keys::checkpoint),
    /// Cancels an earlier attempt of the same request, unless it was executed. The only command of its transaction.
    /// The outcome has a version if the attempt was canceled. From then on, the id stands for the new commands of a
    /// client that has seen this version.
    Cancel("cancel", 1, None, Write, keys::left_to_leader),
    /// Reads the next page of a snapshot of the shard. The only command of its transaction. The argument is an
    /// encoded `SnapshotRequest`. The reply is a value with an encoded `SnapshotPage`, whose version is the next
    /// cursor. Refused if this leader does not have the snapshot.
    Snapshot("snapshot", 2, None, Admin, keys::snapshot),
    /// Returns the value of a key.
    Get("get", 2, First, Read, strings::get),
    /// Sets the value of a key.
    Set("set", -3, First, Write, strings::set),
    /// Deletes keys.
    Del("del", -2, All, Write, keys::del),
    /// Appends to a value and returns its new length.
    Append("append", 3, First, Write, strings::append),
    /// Subtracts one from an integer.
    Decr("decr", 2, First, Write, strings::incr),
    /// Subtracts a number from an integer.
    DecrBy("decrby", 3, First, Write, strings::incr),
    /// Counts how many of the keys exist.
    Exists("exists", -2, All, Read, keys::exists),
    /// Sets the time to live of a key in seconds.
    Expire("expire", -3, First, Write, expiry::expire),
    /// Sets the expiry time of a key in Unix seconds.
    ExpireAt("expireat", -3, First, Write, expiry::expire),
    /// Returns the expiry time of a key in Unix seconds.
    ExpireTime("expiretime", 2, First, Read, expiry::expiretime),
    /// Returns the value of a key and deletes the key.
    GetDel("getdel", 2, First, Write, strings::getdel),
    /// Returns the value of a key and changes its expiry.
    GetEx("getex", -2, First, Write, expiry::getex),
    /// Returns a part of a value.
    GetRange("getrange", 4, First, Read, strings::getrange),
    /// Sets the value of a key and returns the old one.
    GetSet("getset", 3, First, Write, strings::getset),
    /// Adds one to an integer.
    Incr("incr", 2, First, Write, strings::incr),
    /// Adds a number to an integer.
    IncrBy("incrby", 3, First, Write, strings::incr),
    /// Adds a decimal number to a value.
    IncrByFloat("incrbyfloat", 3, First, Write, strings::incrbyfloat),
    /// Returns the values of several keys.
    MGet("mget", -2, All, Read, strings::mget),
    /// Sets the values of several keys.
    MSet("mset", -3, Pairs, Write, strings::mset),
    /// Removes the expiry of a key.
    Persist("persist", 2, First, Write, expiry::persist),
    /// Sets the time to live of a key in milliseconds.
    PExpire("pexpire", -3, First, Write, expiry::expire),
    /// Sets the expiry time of a key in Unix milliseconds.
    PExpireAt("pexpireat", -3, First, Write, expiry::expire),
    /// Returns the expiry time of a key in Unix milliseconds.
    PExpireTime("pexpiretime", 2, First, Read, expiry::pexpiretime),
    /// Sets a value with a time to live in milliseconds.
    PSetEx("psetex", 4, First, Write, strings::setex),
    /// Returns the time to live of a key in milliseconds.
    PTtl("pttl", 2, First, Read, expiry::pttl),
    /// Sets a value with a time to live in seconds.
    SetEx("setex", 4, First, Write, strings::setex),
    /// Sets the value of a key that does not exist.
    SetNx("setnx", 3, First, Write, strings::setnx),
    /// Overwrites a part of a value.
    SetRange("setrange", 4, First, Write, strings::setrange),
    /// Returns the length of a value.
    StrLen("strlen", 2, First, Read, strings::strlen),
    /// Returns a part of a value.
    Substr("substr", 4, First, Read, strings::getrange),
    /// Counts how many of the keys exist.
    Touch("touch", -2, All, Read, keys::exists),
    /// Returns the time to live of a key in seconds.
    Ttl("ttl", 2, First, Read, expiry::ttl),
    /// Returns the type of a value.
    Type("type", 2, First, Read, keys::type_of),
    /// Deletes keys.
    Unlink("unlink", -2, All, Write, keys::del),
    /// Writes any record while its shard is loaded from the archive.
    Restore("restore", 3, First, Write, keys::restore),
    /// Fetches the signals for the waiters of a store. As the only command of its request, it waits for some.
    Poll("poll", 2, None, Read, lines::poll),
    /// Removes a waiter from its line.
    Leave("leave", 2, None, Write, lines::leave),
    /// Lets other writers of a key wait for an update that has lost too often.
    Reserve("reserve", 3, First, Write, lines::reserve),
    /// Takes a permit of a lock, or a place in its line.
    Acquire("acquire", 5, First, Write, locks::acquire),
    /// Gives a permit the expiry of the call.
    Renew("renew", 4, First, Write, locks::renew),
    /// Frees a permit.
    Release("release", 4, First, Write, locks::release),
    /// Counts a call against a rate limit.
    RateLimit("ratelimit", 3, First, Write, rate::rate_limit),
    /// Adds a job to a queue.
    Push("push", -4, First, Write, queues::push),
    /// Takes the oldest ready job of a queue, or a place in its line.
    Claim("claim", 4, First, Write, queues::claim),
    /// Gives the lease of a claim the expiry of the call.
    Extend("extend", 3, First, Write, queues::extend),
    /// Ends a claim.
    Finish("finish", -4, First, Write, queues::finish),
    /// Counts the jobs of a queue.
    QueueStats("queuestats", 2, First, Read, queues::stats),
    /// Lists the dead jobs of a queue.
    DeadJobs("deadjobs", 3, First, Read, queues::dead_jobs),
    /// Delivers a dead job again, or deletes it.
    Revive("revive", 3, First, Write, queues::revive),
    /// Like `Get` for a value of any type, but no read lease applies: it waits for the batches that the leader has
    /// begun.
    GetLatest("getlatest", 2, First, Read, keys::get_any),
    /// Like `Set` without options, but a collection makes the transaction fail.
    Put("put", 3, First, Write, strings::replace),
    /// Like `Del` for one key, but a collection makes the transaction fail.
    Delete("delete", 2, First, Write, strings::replace),
    /// A command of the leader's `Extension` that only reads. The key selects the shard.
    ExtensionRead("extensionread", -4, First, Read, keys::extension),
    /// Any command of the leader's `Extension`.
    ExtensionWrite("extensionwrite", -4, First, Write, keys::extension),
    /// Frees pages of an anchor that no key has, at most as many as the packed number says. The reply is 1 if
    /// more may be left.
    Collect("collect", 3, First, Write, keys::extension),
    /// Gives a key its state in a backup, while the shard serves. See `Revert`.
    Revert("revert", 4, First, Write, revert::run),
    /// Deletes some jobs of a queue, and the queue with the last of them.
    DeleteQueue("deletequeue", 2, First, Write, queues::delete),
    /// Stores a computed value, unless its key was written or deleted meanwhile.
    Fill("fill", 4, First, Write, locks::fill),
    /// Deletes a value that still has a version.
    Evict("evict", 3, First, Write, keys::evict),
    /// Counts some of the values that a shard had before its bucket got `max_bytes`.
    Measure("measure", 1, None, Write, keys::left_to_leader),
    /// Deletes the records of a shard that a load from the archive has not replaced. See `keys::discard`.
    Discard("discard", 3, None, Write, keys::discard),
}
