//! The table of all commands of Redis on keys. The Redis port and scripts find them here.

use super::arguments::Args;
use super::context::Context;
use super::{bits, hashes, keys, lists, members, script, sets, sort, sorted_sets, streams};
use ringkeep_commands::{Command as Basic, Done, Keys};

/// A command.
#[derive(Debug)]
pub struct Command {
    /// The name in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. Negative: at least that many.
    pub arity: i64,
    /// The arguments that are keys.
    pub keys: Keys,
    pub(crate) run: Run,
    /// The group in Redis.
    pub group: &'static str,
    /// The flags in Redis, separated by spaces.
    pub flags: &'static str,
    /// A description for people.
    pub summary: &'static str,
}

/// The implementation of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Run {
    /// A command on strings or expiry, which every leader has.
    Basic(Basic),
    /// A function of this crate.
    Extension(Function),
}

type Function = fn(&mut Context<'_>, Args<'_>) -> Done;

impl Command {
    /// The same command in the crate `commands`.
    #[must_use]
    pub fn basic(&self) -> Option<Basic> {
        match self.run {
            Run::Basic(basic) => Some(basic),
            Run::Extension(_) => None,
        }
    }

    /// Whether the command needs the rights of a writer. All scripts do.
    #[must_use]
    pub fn writes(&self) -> bool {
        !self.flags.starts_with("readonly") || self.is_script()
    }

    /// Whether the command may wait for a key.
    #[must_use]
    pub fn blocks(&self) -> bool {
        self.flags.contains("blocking")
    }

    /// Whether the command runs a script.
    #[must_use]
    pub fn is_script(&self) -> bool {
        self.group == "scripting"
    }
}

/// Finds a command by its name in lower case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.get(
        COMMANDS
            .binary_search_by(|command| command.name.as_bytes().cmp(name))
            .ok()?,
    )
}

const fn basic(command: Basic, group: &'static str, flags: &'static str) -> Command {
    let spec = command.spec();
    Command {
        name: spec.name,
        arity: spec.arity,
        keys: spec.keys,
        run: Run::Basic(command),
        group,
        flags,
        summary: spec.summary,
    }
}

const fn extension(
    name: &'static str,
    arity: i64,
    keys: Keys,
    function: Function,
    group: &'static str,
    flags: &'static str,
    summary: &'static str,
) -> Command {
    Command {
        name,
        arity,
        keys,
        run: Run::Extension(function),
        group,
        flags,
        summary,
    }
}

/// All commands, sorted by name.
#[rustfmt::skip]
pub static COMMANDS: &[Command] = &[
    basic(Basic::Append, "string", "write denyoom fast"),
    extension("bitcount", -2, Keys::First, bits::bitcount, "bitmap", "readonly", "Counts the set bits."),
    extension("bitfield", -2, Keys::First, bits::bitfield, "bitmap", "write denyoom", "Reads and changes integers in a string."),
    extension("bitfield_ro", -2, Keys::First, bits::bitfield, "bitmap", "readonly fast", "Reads integers in a string."),
    extension("bitop", -4, Keys::AllButFirst, bits::bitop, "bitmap", "write denyoom", "Combines strings bit by bit."),
    extension("bitpos", -3, Keys::First, bits::bitpos, "bitmap", "readonly", "Finds the first bit that is set or clear."),
    extension("blmove", 6, Keys::FirstTwo, lists::lmove, "list", "write denyoom noscript blocking", "Like LMOVE, but waits."),
    extension("blmpop", -5, Keys::LaterCounted, lists::lmpop, "list", "write blocking movablekeys", "Like LMPOP, but waits."),
    extension("blpop", -3, Keys::AllButLast, lists::blpop, "list", "write noscript blocking", "Waits for the first element of a list."),
    extension("brpop", -3, Keys::AllButLast, lists::blpop, "list", "write noscript blocking", "Waits for the last element of a list."),
    extension("brpoplpush", 4, Keys::FirstTwo, lists::lmove, "list", "write denyoom noscript blocking", "Like RPOPLPUSH, but waits."),
    extension("bzmpop", -5, Keys::LaterCounted, sorted_sets::zmpop, "sorted-set", "write blocking movablekeys", "Like ZMPOP, but waits."),
    extension("bzpopmax", -3, Keys::AllButLast, sorted_sets::bzpop, "sorted-set", "write noscript blocking fast", "Like ZPOPMAX, but waits."),
    extension("bzpopmin", -3, Keys::AllButLast, sorted_sets::bzpop, "sorted-set", "write noscript blocking fast", "Like ZPOPMIN, but waits."),
    extension("copy", -3, Keys::FirstTwo, keys::copy, "generic", "write denyoom", "Copies a key."),
    extension("dbsize", 1, Keys::Everything, keys::dbsize, "server", "readonly fast", "Counts the keys."),
    basic(Basic::Decr, "string", "write denyoom fast"),
    basic(Basic::DecrBy, "string", "write denyoom fast"),
    basic(Basic::Del, "generic", "write"),
    extension("eval", -3, Keys::LaterCounted, script::eval, "scripting", "noscript stale skip_monitor no_mandatory_keys movablekeys", "Runs a script."),
    extension("eval_ro", -3, Keys::LaterCounted, script::eval, "scripting", "readonly noscript stale skip_monitor no_mandatory_keys movablekeys", "Runs a script that only reads."),
    basic(Basic::Exists, "generic", "readonly fast"),
    basic(Basic::Expire, "generic", "write fast"),
    basic(Basic::ExpireAt, "generic", "write fast"),
    basic(Basic::ExpireTime, "generic", "readonly fast"),
    basic(Basic::Get, "string", "readonly fast"),
    extension("getbit", 3, Keys::First, bits::getbit, "bitmap", "readonly fast", "Returns a bit."),
    basic(Basic::GetDel, "string", "write fast"),
    basic(Basic::GetEx, "string", "write fast"),
    basic(Basic::GetRange, "string", "readonly"),
    basic(Basic::GetSet, "string", "write denyoom fast"),
    extension("hdel", -3, Keys::First, members::remove, "hash", "write fast", "Deletes fields."),
    extension("hexists", 3, Keys::First, members::exists, "hash", "readonly fast", "Says whether a field exists."),
    extension("hget", 3, Keys::First, hashes::hget, "hash", "readonly fast", "Returns the value of a field."),
    extension("hgetall", 2, Keys::First, hashes::hgetall, "hash", "readonly", "Returns all fields and values."),
    extension("hincrby", 4, Keys::First, hashes::hincrby, "hash", "write denyoom fast", "Adds an integer to a field."),
    extension("hincrbyfloat", 4, Keys::First, hashes::hincrbyfloat, "hash", "write denyoom fast", "Adds a decimal number to a field."),
    extension("hkeys", 2, Keys::First, hashes::hkeys, "hash", "readonly", "Returns all fields."),
    extension("hlen", 2, Keys::First, members::len, "hash", "readonly fast", "Counts the fields."),
    extension("hmget", -3, Keys::First, hashes::hmget, "hash", "readonly fast", "Returns the values of fields."),
    extension("hmset", -4, Keys::First, hashes::hset, "hash", "write denyoom fast", "Sets fields."),
    extension("hrandfield", -2, Keys::First, members::random, "hash", "readonly", "Returns random fields."),
    extension("hscan", -3, Keys::First, members::scan, "hash", "readonly", "Lists fields page by page."),
    extension("hset", -4, Keys::First, hashes::hset, "hash", "write denyoom fast", "Sets fields."),
    extension("hsetnx", 4, Keys::First, hashes::hsetnx, "hash", "write denyoom fast", "Sets a field that does not exist."),
    extension("hstrlen", 3, Keys::First, hashes::hstrlen, "hash", "readonly fast", "Returns the length of a value."),
    extension("hvals", 2, Keys::First, hashes::hgetall, "hash", "readonly", "Returns all values."),
    basic(Basic::Incr, "string", "write denyoom fast"),
    basic(Basic::IncrBy, "string", "write denyoom fast"),
    basic(Basic::IncrByFloat, "string", "write denyoom fast"),
    extension("keys", 2, Keys::Everything, keys::keys, "generic", "readonly", "Lists the keys that match a pattern."),
    extension("lindex", 3, Keys::First, lists::lindex, "list", "readonly", "Returns an element."),
    extension("linsert", 5, Keys::First, lists::linsert, "list", "write denyoom", "Inserts beside an element."),
    extension("llen", 2, Keys::First, lists::llen, "list", "readonly fast", "Counts the elements."),
    extension("lmove", 5, Keys::FirstTwo, lists::lmove, "list", "write denyoom", "Moves an element to another list."),
    extension("lmpop", -4, Keys::Counted, lists::lmpop, "list", "write movablekeys", "Pops from the first list with elements."),
    extension("lpop", -2, Keys::First, lists::lpop, "list", "write fast", "Removes the first elements."),
    extension("lpos", -3, Keys::First, lists::lpos, "list", "readonly", "Finds elements."),
    extension("lpush", -3, Keys::First, lists::lpush, "list", "write denyoom fast", "Prepends elements."),
    extension("lpushx", -3, Keys::First, lists::lpush, "list", "write denyoom fast", "Prepends to a list that exists."),
    extension("lrange", 4, Keys::First, lists::lrange, "list", "readonly", "Returns a range of elements."),
    extension("lrem", 4, Keys::First, lists::lrem, "list", "write", "Removes equal elements."),
    extension("lset", 4, Keys::First, lists::lset, "list", "write denyoom", "Replaces an element."),
    extension("ltrim", 4, Keys::First, lists::ltrim, "list", "write", "Keeps only a range."),
    basic(Basic::MGet, "string", "readonly fast"),
    basic(Basic::MSet, "string", "write denyoom"),
    extension("msetnx", -3, Keys::Pairs, keys::msetnx, "string", "write denyoom", "Sets several keys unless one exists."),
    basic(Basic::Persist, "generic", "write fast"),
    basic(Basic::PExpire, "generic", "write fast"),
    basic(Basic::PExpireAt, "generic", "write fast"),
    basic(Basic::PExpireTime, "generic", "readonly fast"),
    basic(Basic::PSetEx, "string", "write denyoom"),
    basic(Basic::PTtl, "generic", "readonly fast"),
    extension("rename", 3, Keys::FirstTwo, keys::rename, "generic", "write", "Renames a key."),
    extension("renamenx", 3, Keys::FirstTwo, keys::rename, "generic", "write fast", "Renames a key unless the new one exists."),
    extension("ringkeep.dump", 2, Keys::First, keys::dump, "generic", "readonly", "Returns a value of any type with its expiry."),
    extension("ringkeep.restore", -3, Keys::First, keys::restore, "generic", "write denyoom", "Stores the reply of RINGKEEP.DUMP."),
    extension("rpop", -2, Keys::First, lists::lpop, "list", "write fast", "Removes the last elements."),
    extension("rpoplpush", 3, Keys::FirstTwo, lists::lmove, "list", "write denyoom", "Moves the last element to another list."),
    extension("rpush", -3, Keys::First, lists::lpush, "list", "write denyoom fast", "Appends elements."),
    extension("rpushx", -3, Keys::First, lists::lpush, "list", "write denyoom fast", "Appends to a list that exists."),
    extension("sadd", -3, Keys::First, sets::sadd, "set", "write denyoom fast", "Adds members."),
    extension("scan", -2, Keys::Everything, keys::scan, "generic", "readonly", "Lists the keys."),
    extension("scard", 2, Keys::First, members::len, "set", "readonly fast", "Counts the members."),
    extension("sdiff", -2, Keys::All, sets::combined, "set", "readonly", "Subtracts sets."),
    extension("sdiffstore", -3, Keys::All, sets::store, "set", "write denyoom", "Stores a difference."),
    basic(Basic::Set, "string", "write denyoom"),
    extension("setbit", 4, Keys::First, bits::setbit, "bitmap", "write denyoom", "Sets a bit."),
    basic(Basic::SetEx, "string", "write denyoom"),
    basic(Basic::SetNx, "string", "write denyoom fast"),
    basic(Basic::SetRange, "string", "write denyoom"),
    extension("sinter", -2, Keys::All, sets::combined, "set", "readonly", "Intersects sets."),
    extension("sintercard", -3, Keys::Counted, sets::sintercard, "set", "readonly movablekeys", "Counts an intersection."),
    extension("sinterstore", -3, Keys::All, sets::store, "set", "write denyoom", "Stores an intersection."),
    extension("sismember", 3, Keys::First, members::exists, "set", "readonly fast", "Says whether a member exists."),
    extension("smembers", 2, Keys::First, sets::smembers, "set", "readonly", "Returns all members."),
    extension("smismember", -3, Keys::First, sets::smismember, "set", "readonly fast", "Says which members exist."),
    extension("smove", 4, Keys::FirstTwo, sets::smove, "set", "write fast", "Moves a member to another set."),
    extension("sort", -2, Keys::First, sort::sort, "generic", "write denyoom movablekeys", "Sorts the elements of a collection."),
    extension("sort_ro", -2, Keys::First, sort::sort, "generic", "readonly movablekeys", "Like SORT, but only reads."),
    extension("spop", -2, Keys::First, sets::spop, "set", "write fast", "Removes random members."),
    extension("srandmember", -2, Keys::First, members::random, "set", "readonly", "Returns random members."),
    extension("srem", -3, Keys::First, members::remove, "set", "write fast", "Removes members."),
    extension("sscan", -3, Keys::First, members::scan, "set", "readonly", "Lists members page by page."),
    basic(Basic::StrLen, "string", "readonly fast"),
    basic(Basic::Substr, "string", "readonly"),
    extension("sunion", -2, Keys::All, sets::combined, "set", "readonly", "Unites sets."),
    extension("sunionstore", -3, Keys::All, sets::store, "set", "write denyoom", "Stores a union."),
    basic(Basic::Touch, "generic", "readonly fast"),
    basic(Basic::Ttl, "generic", "readonly fast"),
    basic(Basic::Type, "generic", "readonly fast"),
    basic(Basic::Unlink, "generic", "write fast"),
    extension("xadd", -5, Keys::First, streams::xadd, "stream", "write denyoom fast", "Appends an entry."),
    extension("xdel", -3, Keys::First, streams::xdel, "stream", "write fast", "Deletes entries."),
    extension("xlen", 2, Keys::First, streams::xlen, "stream", "readonly fast", "Counts the entries."),
    extension("xrange", -4, Keys::First, streams::xrange, "stream", "readonly", "Returns a range of entries."),
    extension("xread", -4, Keys::Streams, streams::xread, "stream", "readonly blocking movablekeys", "Returns or awaits later entries."),
    extension("xrevrange", -4, Keys::First, streams::xrange, "stream", "readonly", "Returns a range in reverse."),
    extension("xtrim", -4, Keys::First, streams::xtrim, "stream", "write", "Removes the oldest entries."),
    extension("zadd", -4, Keys::First, sorted_sets::zadd, "sorted-set", "write denyoom fast", "Sets the scores of members."),
    extension("zcard", 2, Keys::First, members::len, "sorted-set", "readonly fast", "Counts the members."),
    extension("zcount", 4, Keys::First, sorted_sets::zcount, "sorted-set", "readonly fast", "Counts a range of scores."),
    extension("zdiff", -3, Keys::Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Subtracts sorted sets."),
    extension("zdiffstore", -4, Keys::FirstAndCounted, sorted_sets::combine, "sorted-set", "write denyoom movablekeys", "Stores a difference."),
    extension("zincrby", 4, Keys::First, sorted_sets::zadd, "sorted-set", "write denyoom fast", "Adds to a score."),
    extension("zinter", -3, Keys::Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Intersects sorted sets."),
    extension("zintercard", -3, Keys::Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Counts an intersection."),
    extension("zinterstore", -4, Keys::FirstAndCounted, sorted_sets::combine, "sorted-set", "write denyoom movablekeys", "Stores an intersection."),
    extension("zlexcount", 4, Keys::First, sorted_sets::zcount, "sorted-set", "readonly fast", "Counts a range of members."),
    extension("zmpop", -4, Keys::Counted, sorted_sets::zmpop, "sorted-set", "write movablekeys", "Pops from the first set with members."),
    extension("zmscore", -3, Keys::First, sorted_sets::zscore, "sorted-set", "readonly fast", "Returns scores."),
    extension("zpopmax", -2, Keys::First, sorted_sets::zpop, "sorted-set", "write fast", "Removes the highest members."),
    extension("zpopmin", -2, Keys::First, sorted_sets::zpop, "sorted-set", "write fast", "Removes the lowest members."),
    extension("zrandmember", -2, Keys::First, members::random, "sorted-set", "readonly", "Returns random members."),
    extension("zrange", -4, Keys::First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range."),
    extension("zrangebylex", -4, Keys::First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range of members."),
    extension("zrangebyscore", -4, Keys::First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range of scores."),
    extension("zrangestore", -5, Keys::FirstTwo, sorted_sets::zrange, "sorted-set", "write denyoom", "Stores a range."),
    extension("zrank", 3, Keys::First, sorted_sets::zrank, "sorted-set", "readonly fast", "Returns the rank of a member."),
    extension("zrem", -3, Keys::First, sorted_sets::zrem, "sorted-set", "write fast", "Removes members."),
    extension("zremrangebylex", 4, Keys::First, sorted_sets::zremrange, "sorted-set", "write", "Removes a range of members."),
    extension("zremrangebyrank", 4, Keys::First, sorted_sets::zremrange, "sorted-set", "write", "Removes a range of ranks."),
    extension("zremrangebyscore", 4, Keys::First, sorted_sets::zremrange, "sorted-set", "write", "Removes a range of scores."),
    extension("zrevrange", -4, Keys::First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range in reverse."),
    extension("zrevrangebylex", -4, Keys::First, sorted_sets::zrange, "sorted-set", "readonly", "Like ZRANGEBYLEX, in reverse."),
    extension("zrevrangebyscore", -4, Keys::First, sorted_sets::zrange, "sorted-set", "readonly", "Like ZRANGEBYSCORE, in reverse."),
    extension("zrevrank", 3, Keys::First, sorted_sets::zrank, "sorted-set", "readonly fast", "Returns the rank from the end."),
    extension("zscan", -3, Keys::First, members::scan, "sorted-set", "readonly", "Lists members page by page."),
    extension("zscore", 3, Keys::First, sorted_sets::zscore, "sorted-set", "readonly fast", "Returns a score."),
    extension("zunion", -3, Keys::Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Unites sorted sets."),
    extension("zunionstore", -4, Keys::FirstAndCounted, sorted_sets::combine, "sorted-set", "write denyoom movablekeys", "Stores a union."),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order() {
        assert!(COMMANDS.is_sorted_by(|one, next| one.name < next.name));
    }

    #[test]
    fn the_flags_of_a_basic_command_match_its_rights() {
        for command in COMMANDS {
            if let Some(basic) = command.basic() {
                let writes = basic.call([]).writes();
                assert_eq!(command.writes(), writes, "{}", command.name);
            }
        }
    }
}
