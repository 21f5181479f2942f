//! The table of the commands in this crate.

use super::arguments::Args;
use super::context::Context;
use super::{bits, hashes, keys, lists, members, script, sets, sort, sorted_sets, streams};
use ringkeep_commands::{Done, Keys};

/// A command.
#[derive(Debug)]
pub struct Command {
    /// The name in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. Negative: at least that many.
    pub arity: i64,
    /// The arguments that are keys.
    pub keys: Keys,
    pub(crate) run: fn(&mut Context<'_>, Args<'_>) -> Done,
    /// The group in Redis.
    pub group: &'static str,
    /// The flags in Redis, separated by spaces.
    pub flags: &'static str,
    /// A description for people.
    pub summary: &'static str,
}

impl Command {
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

macro_rules! table {
    ($($name:literal, $arity:literal, $keys:ident, $run:path, $group:literal, $flags:literal, $summary:literal;)+) => {
        /// All commands, sorted by name.
        pub static COMMANDS: &[Command] = &[$(Command {
            name: $name,
            arity: $arity,
            keys: Keys::$keys,
            run: $run,
            group: $group,
            flags: $flags,
            summary: $summary,
        },)+];
    };
}

// Name, arity, keys, function, group and flags in Redis, and summary.
table! {
    "bitcount", -2, First, bits::bitcount, "bitmap", "readonly", "Counts the set bits.";
    "bitfield", -2, First, bits::bitfield, "bitmap", "write denyoom", "Reads and changes integers in a string.";
    "bitfield_ro", -2, First, bits::bitfield, "bitmap", "readonly fast", "Reads integers in a string.";
    "bitop", -4, AllButFirst, bits::bitop, "bitmap", "write denyoom", "Combines strings bit by bit.";
    "bitpos", -3, First, bits::bitpos, "bitmap", "readonly", "Finds the first bit that is set or clear.";
    "blmove", 6, FirstTwo, lists::lmove, "list", "write denyoom noscript blocking", "Like LMOVE, but waits.";
    "blmpop", -5, LaterCounted, lists::lmpop, "list", "write blocking movablekeys", "Like LMPOP, but waits.";
    "blpop", -3, AllButLast, lists::blpop, "list", "write noscript blocking", "Waits for the first element of a list.";
    "brpop", -3, AllButLast, lists::blpop, "list", "write noscript blocking", "Waits for the last element of a list.";
    "brpoplpush", 4, FirstTwo, lists::lmove, "list", "write denyoom noscript blocking", "Like RPOPLPUSH, but waits.";
    "bzmpop", -5, LaterCounted, sorted_sets::zmpop, "sorted-set", "write blocking movablekeys", "Like ZMPOP, but waits.";
    "bzpopmax", -3, AllButLast, sorted_sets::bzpop, "sorted-set", "write noscript blocking fast", "Like ZPOPMAX, but waits.";
    "bzpopmin", -3, AllButLast, sorted_sets::bzpop, "sorted-set", "write noscript blocking fast", "Like ZPOPMIN, but waits.";
    "copy", -3, FirstTwo, keys::copy, "generic", "write denyoom", "Copies a key.";
    "dbsize", 1, Everything, keys::dbsize, "server", "readonly fast", "Counts the keys.";
    "eval", -3, LaterCounted, script::eval, "scripting", "noscript stale skip_monitor no_mandatory_keys movablekeys", "Runs a script.";
    "eval_ro", -3, LaterCounted, script::eval, "scripting", "readonly noscript stale skip_monitor no_mandatory_keys movablekeys", "Runs a script that only reads.";
    "getbit", 3, First, bits::getbit, "bitmap", "readonly fast", "Returns a bit.";
    "hdel", -3, First, members::remove, "hash", "write fast", "Deletes fields.";
    "hexists", 3, First, members::exists, "hash", "readonly fast", "Says whether a field exists.";
    "hget", 3, First, hashes::hget, "hash", "readonly fast", "Returns the value of a field.";
    "hgetall", 2, First, hashes::hgetall, "hash", "readonly", "Returns all fields and values.";
    "hincrby", 4, First, hashes::hincrby, "hash", "write denyoom fast", "Adds an integer to a field.";
    "hincrbyfloat", 4, First, hashes::hincrbyfloat, "hash", "write denyoom fast", "Adds a decimal number to a field.";
    "hkeys", 2, First, hashes::hgetall, "hash", "readonly", "Returns all fields.";
    "hlen", 2, First, members::len, "hash", "readonly fast", "Counts the fields.";
    "hmget", -3, First, hashes::hmget, "hash", "readonly fast", "Returns the values of fields.";
    "hmset", -4, First, hashes::hset, "hash", "write denyoom fast", "Sets fields.";
    "hrandfield", -2, First, members::random, "hash", "readonly", "Returns random fields.";
    "hscan", -3, First, members::scan, "hash", "readonly", "Lists fields page by page.";
    "hset", -4, First, hashes::hset, "hash", "write denyoom fast", "Sets fields.";
    "hsetnx", 4, First, hashes::hsetnx, "hash", "write denyoom fast", "Sets a field that does not exist.";
    "hstrlen", 3, First, hashes::hstrlen, "hash", "readonly fast", "Returns the length of a value.";
    "hvals", 2, First, hashes::hgetall, "hash", "readonly", "Returns all values.";
    "keys", 2, Everything, keys::keys, "generic", "readonly", "Lists the keys that match a pattern.";
    "lindex", 3, First, lists::lindex, "list", "readonly", "Returns an element.";
    "linsert", 5, First, lists::linsert, "list", "write denyoom", "Inserts beside an element.";
    "llen", 2, First, lists::llen, "list", "readonly fast", "Counts the elements.";
    "lmove", 5, FirstTwo, lists::lmove, "list", "write denyoom", "Moves an element to another list.";
    "lmpop", -4, Counted, lists::lmpop, "list", "write movablekeys", "Pops from the first list with elements.";
    "lpop", -2, First, lists::lpop, "list", "write fast", "Removes the first elements.";
    "lpos", -3, First, lists::lpos, "list", "readonly", "Finds elements.";
    "lpush", -3, First, lists::lpush, "list", "write denyoom fast", "Prepends elements.";
    "lpushx", -3, First, lists::lpush, "list", "write denyoom fast", "Prepends to a list that exists.";
    "lrange", 4, First, lists::lrange, "list", "readonly", "Returns a range of elements.";
    "lrem", 4, First, lists::lrem, "list", "write", "Removes equal elements.";
    "lset", 4, First, lists::lset, "list", "write denyoom", "Replaces an element.";
    "ltrim", 4, First, lists::ltrim, "list", "write", "Keeps only a range.";
    "msetnx", -3, Pairs, keys::msetnx, "string", "write denyoom", "Sets several keys unless one exists.";
    "rename", 3, FirstTwo, keys::rename, "generic", "write", "Renames a key.";
    "renamenx", 3, FirstTwo, keys::rename, "generic", "write fast", "Renames a key unless the new one exists.";
    "ringkeep.dump", 2, First, keys::dump, "generic", "readonly", "Returns a value of any type with its expiry.";
    "ringkeep.restore", -3, First, keys::restore, "generic", "write denyoom", "Stores the reply of RINGKEEP.DUMP.";
    "rpop", -2, First, lists::lpop, "list", "write fast", "Removes the last elements.";
    "rpoplpush", 3, FirstTwo, lists::lmove, "list", "write denyoom", "Moves the last element to another list.";
    "rpush", -3, First, lists::lpush, "list", "write denyoom fast", "Appends elements.";
    "rpushx", -3, First, lists::lpush, "list", "write denyoom fast", "Appends to a list that exists.";
    "sadd", -3, First, sets::sadd, "set", "write denyoom fast", "Adds members.";
    "scan", -2, Everything, keys::scan, "generic", "readonly", "Lists the keys.";
    "scard", 2, First, members::len, "set", "readonly fast", "Counts the members.";
    "sdiff", -2, All, sets::combined, "set", "readonly", "Subtracts sets.";
    "sdiffstore", -3, All, sets::store, "set", "write denyoom", "Stores a difference.";
    "setbit", 4, First, bits::setbit, "bitmap", "write denyoom", "Sets a bit.";
    "sinter", -2, All, sets::combined, "set", "readonly", "Intersects sets.";
    "sintercard", -3, Counted, sets::sintercard, "set", "readonly movablekeys", "Counts an intersection.";
    "sinterstore", -3, All, sets::store, "set", "write denyoom", "Stores an intersection.";
    "sismember", 3, First, members::exists, "set", "readonly fast", "Says whether a member exists.";
    "smembers", 2, First, sets::smembers, "set", "readonly", "Returns all members.";
    "smismember", -3, First, sets::smismember, "set", "readonly fast", "Says which members exist.";
    "smove", 4, FirstTwo, sets::smove, "set", "write fast", "Moves a member to another set.";
    "sort", -2, First, sort::sort, "generic", "write denyoom movablekeys", "Sorts the elements of a collection.";
    "sort_ro", -2, First, sort::sort, "generic", "readonly movablekeys", "Like SORT, but only reads.";
    "spop", -2, First, sets::spop, "set", "write fast", "Removes random members.";
    "srandmember", -2, First, members::random, "set", "readonly", "Returns random members.";
    "srem", -3, First, members::remove, "set", "write fast", "Removes members.";
    "sscan", -3, First, members::scan, "set", "readonly", "Lists members page by page.";
    "sunion", -2, All, sets::combined, "set", "readonly", "Unites sets.";
    "sunionstore", -3, All, sets::store, "set", "write denyoom", "Stores a union.";
    "xadd", -5, First, streams::xadd, "stream", "write denyoom fast", "Appends an entry.";
    "xdel", -3, First, streams::xdel, "stream", "write fast", "Deletes entries.";
    "xlen", 2, First, streams::xlen, "stream", "readonly fast", "Counts the entries.";
    "xrange", -4, First, streams::xrange, "stream", "readonly", "Returns a range of entries.";
    "xread", -4, Streams, streams::xread, "stream", "readonly blocking movablekeys", "Returns or awaits later entries.";
    "xrevrange", -4, First, streams::xrange, "stream", "readonly", "Returns a range in reverse.";
    "xtrim", -4, First, streams::xtrim, "stream", "write", "Removes the oldest entries.";
    "zadd", -4, First, sorted_sets::zadd, "sorted-set", "write denyoom fast", "Sets the scores of members.";
    "zcard", 2, First, members::len, "sorted-set", "readonly fast", "Counts the members.";
    "zcount", 4, First, sorted_sets::zcount, "sorted-set", "readonly fast", "Counts a range of scores.";
    "zdiff", -3, Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Subtracts sorted sets.";
    "zdiffstore", -4, FirstAndCounted, sorted_sets::combine, "sorted-set", "write denyoom movablekeys", "Stores a difference.";
    "zincrby", 4, First, sorted_sets::zadd, "sorted-set", "write denyoom fast", "Adds to a score.";
    "zinter", -3, Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Intersects sorted sets.";
    "zintercard", -3, Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Counts an intersection.";
    "zinterstore", -4, FirstAndCounted, sorted_sets::combine, "sorted-set", "write denyoom movablekeys", "Stores an intersection.";
    "zlexcount", 4, First, sorted_sets::zcount, "sorted-set", "readonly fast", "Counts a range of members.";
    "zmpop", -4, Counted, sorted_sets::zmpop, "sorted-set", "write movablekeys", "Pops from the first set with members.";
    "zmscore", -3, First, sorted_sets::zscore, "sorted-set", "readonly fast", "Returns scores.";
    "zpopmax", -2, First, sorted_sets::zpop, "sorted-set", "write fast", "Removes the highest members.";
    "zpopmin", -2, First, sorted_sets::zpop, "sorted-set", "write fast", "Removes the lowest members.";
    "zrandmember", -2, First, members::random, "sorted-set", "readonly", "Returns random members.";
    "zrange", -4, First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range.";
    "zrangebylex", -4, First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range of members.";
    "zrangebyscore", -4, First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range of scores.";
    "zrangestore", -5, FirstTwo, sorted_sets::zrange, "sorted-set", "write denyoom", "Stores a range.";
    "zrank", 3, First, sorted_sets::zrank, "sorted-set", "readonly fast", "Returns the rank of a member.";
    "zrem", -3, First, sorted_sets::zrem, "sorted-set", "write fast", "Removes members.";
    "zremrangebylex", 4, First, sorted_sets::zremrange, "sorted-set", "write", "Removes a range of members.";
    "zremrangebyrank", 4, First, sorted_sets::zremrange, "sorted-set", "write", "Removes a range of ranks.";
    "zremrangebyscore", 4, First, sorted_sets::zremrange, "sorted-set", "write", "Removes a range of scores.";
    "zrevrange", -4, First, sorted_sets::zrange, "sorted-set", "readonly", "Returns a range in reverse.";
    "zrevrangebylex", -4, First, sorted_sets::zrange, "sorted-set", "readonly", "Like ZRANGEBYLEX, in reverse.";
    "zrevrangebyscore", -4, First, sorted_sets::zrange, "sorted-set", "readonly", "Like ZRANGEBYSCORE, in reverse.";
    "zrevrank", 3, First, sorted_sets::zrank, "sorted-set", "readonly fast", "Returns the rank from the end.";
    "zscan", -3, First, members::scan, "sorted-set", "readonly", "Lists members page by page.";
    "zscore", 3, First, sorted_sets::zscore, "sorted-set", "readonly fast", "Returns a score.";
    "zunion", -3, Counted, sorted_sets::combine, "sorted-set", "readonly movablekeys", "Unites sorted sets.";
    "zunionstore", -4, FirstAndCounted, sorted_sets::combine, "sorted-set", "write denyoom movablekeys", "Stores a union.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order() {
        assert!(COMMANDS.is_sorted_by(|one, next| one.name < next.name));
    }
}
