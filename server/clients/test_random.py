"""Sends random commands to the gateway and to redis-server, and compares the replies, in RESP2 and RESP3.

The commands leave out the differences that docs/REDIS.md lists. `SEEDS` sets the number of sequences.
"""

import os
import random

import pytest
from test_commands import connect, reply

# Capitals are sent as they are. Other words stand for random arguments, and `?` and `*` for their number.
HASHES = """HSET h m v|HSET h m v m v m v|HMSET h m v m?|HSETNX h m v|HGET h m|HMGET h m m|HDEL h m m*|HLEN h|HEXISTS h m|HSTRLEN h m
HGETALL h|HKEYS h|HVALS h|HINCRBY h m i|HINCRBYFLOAT h m f|HRANDFIELD h 9999 WITHVALUES?|HRANDFIELD h 0 w*|HSCAN h 0 COUNT 4000 MATCH p"""
LISTS = """LPUSH l v v*|RPUSH l v v*|RPUSH l m m*|LPUSHX l v|RPUSHX l v|LPOP l i?|RPOP l i?|LLEN l|LRANGE l i i|LINDEX l i|LSET l i v
LTRIM l 1 -2|LTRIM l i i|LREM l i m|LINSERT l where m v|LPOS l m|LPOS l m RANK i COUNT i|LPOS l m MAXLEN i w?|LMOVE l l end end
RPOPLPUSH l l|LMPOP 2 l l end|LMPOP i l end COUNT i|BLPOP l l 0|BRPOP l f|BLMOVE l l end end 0|BRPOPLPUSH l l 0|BLMPOP 0 1 l end"""
SETS = """SADD s m m*|SADD s i i*|SREM s m m*|SCARD s|SISMEMBER s m|SMISMEMBER s m m|SMEMBERS s|SMOVE s s m|SINTER s s*|SUNION s s*|SDIFF s s*
SINTERSTORE s s s|SUNIONSTORE s s s|SDIFFSTORE s s s|SINTERCARD 2 s s LIMIT i|SINTERCARD i s w*|SRANDMEMBER s 9999|SPOP s 0|SPOP s -1
SSCAN s 0 MATCH p COUNT 4000"""
SORTED = """ZADD z f m|ZADD z f m f m f m|ZADD z add* f m|ZINCRBY z f m|ZREM z m m*|ZCARD z|ZSCORE z m|ZMSCORE z m m|ZRANK z m|ZREVRANK z m
ZCOUNT z b b|ZRANGE z i i WITHSCORES? REV?|ZREVRANGE z i i WITHSCORES?|ZRANGE z b b BYSCORE REV? LIMIT i i WITHSCORES?|ZRANGE z i i w*
ZRANGEBYSCORE z b b WITHSCORES?|ZREVRANGEBYSCORE z b b LIMIT i i|ZRANGESTORE z z i i|ZREMRANGEBYRANK z i i|ZREMRANGEBYSCORE z b b
ZPOPMIN z i?|ZPOPMAX z i?|BZPOPMIN z z 0|BZPOPMAX z 0|ZMPOP 2 z z pop COUNT i|BZMPOP 0 1 z pop|ZUNION 2 z s WITHSCORES|ZINTER 2 z z WITHSCORES?
ZDIFF 2 z z WITHSCORES?|ZUNIONSTORE z 2 z z WEIGHTS 2 -1 AGGREGATE pop|ZINTERSTORE z i z z w*|ZDIFFSTORE z 2 z s|ZINTERCARD 2 z z LIMIT i
ZRANDMEMBER z 9999 WITHSCORES?|ZSCAN z 0 COUNT 4000|ZADD LEX 0 m 0 m|ZRANGEBYLEX LEX e e|ZREVRANGEBYLEX LEX e e LIMIT i i|ZLEXCOUNT LEX e e
ZREMRANGEBYLEX LEX e e|ZRANGE LEX e e BYLEX REV?"""
STREAMS = """XADD x next m v|XADD x next m v m v|XADD x NOMKSTREAM? MAXLEN =? i next m v|XADD x MINID id id m v?|XLEN x|XDEL x id|XTRIM x MAXLEN i
XTRIM x MINID id|XTRIM x w w w*|XRANGE x id id|XRANGE x - + COUNT i|XREVRANGE x id id|XREVRANGE x + - COUNT i|XREAD COUNT i STREAMS x x id id
XREAD BLOCK i STREAMS x $|XREAD STREAMS x id id?"""
STRINGS = """SET t v|SET t v NX|SET k v GET|GET k|MGET k k|APPEND k v|STRLEN k|INCR k|GETDEL k|GETRANGE k 0 1|SETNX k v|GETEX k|MSETNX k v k v?
SETBIT t i bit|GETBIT t i|BITCOUNT t|BITCOUNT t i i unit?|BITPOS t bit i*|BITPOS t bit i i unit|BITOP op t t t?|BITFIELD_RO t GET type i
BITFIELD t OVERFLOW over SET type i i INCRBY type #1 i GET type i|BITFIELD t w*"""
SORTS = """SORT k ALPHA? DESC? LIMIT i i|SORT_RO s BY tby GET by GET by|SORT s ALPHA GET by STORE l|SORT_RO l w w?"""
KEYS = "TYPE k|EXISTS k k|DEL k|RENAME k k|RENAMENX k k|COPY k k REPLACE?|EXPIREAT k 9999999999|EXPIRETIME k|PERSIST k|KEYS p|DBSIZE"
TEMPLATES = [line.split() for group in (HASHES, LISTS, SETS, SORTED, STREAMS, STRINGS, SORTS, KEYS) for line in group.replace("\n", "|").split("|")]
#: The commands that remove most of a collection.
SHRINKS = ("DEL", "LTRIM", "RENAME", "XTRIM", "ZREMRANGEBYRANK", "ZREMRANGEBYSCORE")
UNORDERED = "HGETALL HKEYS HVALS HRANDFIELD HSCAN SMEMBERS SINTER SUNION SDIFF SRANDMEMBER SSCAN ZRANDMEMBER ZSCAN KEYS".split()
CHOICES = {
    "add": "NX XX GT LT CH INCR", "where": "BEFORE after x", "end": "LEFT right LEFT RIGHT x", "pop": "MIN max MAX x", "bit": "0 1 0 1 2",
    "unit": "BIT byte x", "op": "AND OR XOR not x", "over": "WRAP SAT FAIL x", "type": "u1 u4 i5 u8 i8 i64 u63 u64", "p": "* m1* ?1 [hl]* *2",
    "tby": "t* h*->m1", "by": "t* h*->m1 l* # none", "w": "COUNT LIMIT WITHSCORES WEIGHTS AGGREGATE MAXLEN GET 1 x",
}  # fmt: skip


class Generator:
    """Makes commands on two keys of each type. With a larger size, their collections need pages."""

    def __init__(self, seed, size):
        self.random, self.size, self.ms = random.Random(seed), size, 0

    def argument(self, word):
        pick, number = self.random.choice, self.random.randrange(self.size)
        if word in CHOICES:
            return pick(CHOICES[word].split())
        if word in tuple("hlszxtk"):
            return (word if word != "k" and self.random.random() < 0.95 else pick("hlszxt")) + pick("12")
        self.ms += word == "next"
        known = {
            "m": lambda: f"m{number}" + "-" * (number % 7 * self.size // 40),
            "v": lambda: pick([str(number), "", "v" * number, f"m{number}"]),
            "i": lambda: pick([number, number, number, -number, -number, 0, 1, 1, 2, -1, "x"]),
            "f": lambda: pick([number, number, -number, number / 4, number / 8, "1e2", "x"]),
            "b": lambda: pick([number, f"({number}", -number, number / 4, "-inf", "+inf", "(inf", "x"]),
            "e": lambda: pick([f"[m{number}", f"(m{number}", "-", "+", "[", "x"]),
            "next": lambda: pick([f"{self.ms}-{number}", f"{self.ms}-*", f"{self.ms - 1}-*", self.ms]),
            "id": lambda: pick([f"{max(self.ms - number, 0)}{rest}" for rest in ("", "-0", "-3")] + [f"({number}", "0", "-", "+", "x"]),
        }
        return str(known[word]()) if word in known else word

    def command(self, template):
        counts = {"?": [0, 1], "*": [0, 1, 2, 3]}
        words = [[word[:-1]] * self.random.choice(counts[word[-1]]) if word[-1] in counts else [word] for word in template]
        words = [self.argument(word) for some in words for word in some]
        # Without their count, `SPOP` removes a random member, and a scan ends at a random place.
        is_cut = self.random.random() < 0.02 and words[0] != "SPOP" and "SCAN" not in words[0]
        return words[: self.random.randrange(1, len(words) + 1)] if is_cut else words

    def commands(self, count):
        for step in range(count):
            if self.size > 100 and step % 250 == 0:
                for start, item in [("HSET h", "m v"), ("RPUSH l", "v m"), ("SADD s", "m"), ("ZADD z", "1 m -2.5 m 7 m"), ("ZADD LEX", "0 m")]:
                    yield self.command(f"{start}{f' {item}' * 200}".split())
                yield from (self.command("XADD x next m v".split()) for _ in range(100))
            template = self.random.choice(TEMPLATES)
            if self.size < 100 or template[0] not in SHRINKS or self.random.random() < 0.2:
                yield self.command(template)


def leaves(told):
    return [leaf for part in told for leaf in leaves(part)] if isinstance(told, tuple) else [told]


def normal(command, told):
    """Removes random choices, the order where Redis promises none, and the sign of a zero."""
    if "RAND" in command[0] and len(command) == 2:
        return []
    told = [leaf.replace(b",-0\r", b",0\r").replace(b"$2\r\n-0\r", b"$1\r\n0\r") for leaf in leaves(told)]
    return sorted(told) if command[0] in UNORDERED else told


def replies(name, protocol, commands, wraps=True):
    """Runs commands in database 3. Those that may block get a transaction, and with `wraps` some others."""
    with connect(name) as connection, connection.makefile("rb") as stream:

        def ask(lines):
            encoded = (f"*{len(line)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in line) for line in lines)
            connection.sendall("".join(encoded).encode())
            return [reply(stream) for _ in lines]

        ask([["HELLO", protocol], ["SELECT", "3"], ["FLUSHDB"]])
        heard = []
        for start in range(0, len(commands), 20):
            some = commands[start : start + 20]
            apart = [line[0][:2] in ("BL", "BR", "BZ") or line[0] == "XREAD" or wraps and start % 100 == 0 for line in some]
            told = iter(ask([sent for line, is_apart in zip(some, apart) for sent in ([["MULTI"], line, ["EXEC"]] if is_apart else [line])]))
            heard += [normal(line, (next(told), next(told), next(told)) if is_apart else next(told)) for line, is_apart in zip(some, apart)]
        return heard


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "1"))))
@pytest.mark.parametrize("protocol", ["2", "3"])
@pytest.mark.parametrize(("size", "count"), [(8, 3_000), (400, 700)])
def test_random_commands_get_the_replies_of_redis(seed, protocol, size, count):
    commands = list(Generator(f"{seed} {protocol}", size).commands(count))
    theirs, ours = replies("REDIS", protocol, commands), replies("GATEWAY", protocol, commands)
    different = [f"{line[:12]}\n  gateway {our[:12]}\n  redis   {their[:12]}" for line, our, their in zip(commands, ours, theirs) if our != their]
    assert not different, "\n".join(different[:5])


def test_copies_to_other_databases_and_unsorted_sorts_get_the_replies_of_redis():
    commands = [f"{line} {' 1 m 2 n' * 300}" for line in ("HSET h", "RPUSH l", "SADD s", "ZADD z")] + ["XADD x 1 a b", "SET t v EXAT 9999999999"]
    commands += ["SELECT 4", "FLUSHDB", "SET l other", "SELECT 3"] + [f"COPY {key} {key} DB 4" for key in "hlszxtn"]
    commands += [f"COPY l {rest}" for rest in ("l DB 4 REPLACE", "l DB 3", "m DB 3", "m DB 16", "m DB x", "m DB")]
    commands += ["SELECT 4", "HGETALL h", "LRANGE l 0 -1", "SMEMBERS s", "ZSCORE z n", "XADD x 1 c d", "XRANGE x - +", "GET t", "EXPIRETIME t"]
    commands += ["SORT l BY none DESC LIMIT 1 5", "SORT z BY none GET # GET h*->1", "SORT z BY t ALPHA DESC STORE l", "LRANGE l 0 -1"]
    commands = [line.split() for line in [*commands, "FLUSHDB"]]
    assert replies("GATEWAY", "2", commands, wraps=False) == replies("REDIS", "2", commands, wraps=False)


SCRIPTS = [
    "return {1, 2.9, -2.9, 'a', true, false, {3, {ok='fine'}}, nil, 4}", "return {KEYS, ARGV}", "return redis.error_reply('MY own')",
    "return redis.status_reply('A')", "return {double=1.5}", "return {map={a=1}}", "return {set={a=true}}", "return nil",
    "return 'k' .. 10 / 2 .. ':' .. 2 ^ 10 .. 0.1 + 0.2 .. 1e100", "return tostring(9 / 3) .. table.concat({4 / 2, 'a', 1.5}, ',')",
    "return string.format('%d %5.2f %s %x %% %-3s|', 7.9, 1 / 3, 6 / 2, 255, 'a')", "return {'a\\.b', [[..]], #'\\065\\n'} -- it's",
    "return {unpack({1, 2, 3}, 3 / 2, 2.5)}", "return {table.getn({1, 2}), math.pow(2, 5), math.floor(-1.5), 7 % -3, tonumber('0x10')}",
    "local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 9) table.insert(t, 8) return {table.remove(t, 2), table.remove(t), t}",
    "local t = {'b', 'c', 'a'} table.sort(t, function(a, b) return a > b end) return t", "return {('ab'):rep(2), ('abc'):sub(-2), ('a'):upper()}",
    "return {string.find('a.b', '.', 1, true)}", "return {string.find('key:12:x', '(%d+):()')}", "return {string.match(' a b ', '^%s*(.-)%s*$')}",
    "return {string.match('f(a(b)c)d', '%b()'), string.match('THE (q)', '%f[%a]%l+'), string.match('abab', '(ab)%1'), string.match('a]-', '[]%-]+')}",
    "return {string.gsub('abc', '%w*', '-')}", "return {string.gsub('a b', '(%w)', '%1%0%%')}", "return {string.gsub('abc', '', '.', 3)}",
    "return {string.gsub('a b', '%w', {a=1})}", "return {string.gsub('aa', '^a', string.upper)}", "return {string.match('x', '[^%d]?y?$')}",
    "local t = {} for k, v in string.gmatch('a=1,b=', '(%w+)=(%w*)') do t[#t + 1] = k .. v end return t",
    "local n = 0 for _ in ('ab'):gmatch('x*') do n = n + 1 end return n",
    "return {bit.band(0xFF, 0x1F, 7), bit.bor(1, 2), bit.bxor(5, 1), bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 28), bit.arshift(-256, 4)}",
    "return {bit.tohex(255), bit.rol(0x12345678, 8), bit.ror(1, 1), bit.tobit(2 ^ 32 + 1), bit.band(1700000000000, 0xFFF)}",
    "return cjson.encode({1, 2.5, 'a/\"\\n\\1', {}, {a={true, cjson.null}}, 1700000000000, 6 / 2, {[2]=1}})",
    """local v = cjson.decode(' {"a": [1, 2.0, "\\\\u00e4\\\\ud83d\\\\ude00"], "b": null} ') return {v.a[2] .. v.a[3], v.b == cjson.null}""",
    "return (pcall(cjson.decode, '[1,]'))", "return cmsgpack.pack(1, -1, 200, -200, 70000, 2 ^ 40, -2 ^ 40, 1.5, 0.1, 'a', {}, {1, {a=false}}, nil)",
    "return {cmsgpack.unpack(cmsgpack.pack(-33, 2 ^ 40, string.rep('x', 300), {1, {2}}))}", "return redis.sha1hex('')",
    "redis.call('del', 'z') redis.call('zadd', 'z', 3 / 2, 'a', 4 / 2, 6 / 2) return redis.call('ZRANGE', 'z', 0, -1, 'withscores')",
    "redis.call('hset', 'h', 'b', 1, 'a', 2) return {redis.call('hgetall', 'h'), redis.call('get', 'none'), redis.call('type', 'h')}",
    "redis.setresp(3) return {redis.call('hgetall', 'h').map.a, redis.call('zscore', 'z', 'a')}", "return redis.call('keys', 'h*')",
    "return redis.pcall('get', 'h')", "\nredis.call('get', 'h')", "return {pcall(redis.call, 'get', 'h')}", "return redis.call('nope')",
    "return redis.call('get')", "return redis.call('get', {})", "error('own')", "error({err='MY own'})", "return missing", "made = 1",
    "redis.call('set', 'kept', 1) error('later')", "return redis.call('getdel', 'kept')", "return redis.call('blpop', 'none', 0)",
    "return {math.max('10', '9'), math.min('3', 10), tonumber('inf') > 5, tonumber(10, 16), string.len(10 / 2), redis.sha1hex(10 / 2)}",
    "local c = {a=1, __add=function() return 2 end} local o = setmetatable({}, c) c.__index = c return {o.a, o + o, getmetatable(o) == c}",
    "local n = 1 for i = 1, 25 do n = n * i end return n .. ' ' .. 4294967296 * 4294967296 .. ' ' .. tonumber('1700000000000') * 0x1000",
    "return {5 % 0 ~= 5 % 0, 1e-3 * 2e+3, .5 * 4, bit.bswap(0x12345678), select(2, 'a', 'b'), string.char(65), ('abc'):byte(-1)}",
    "local a = math.floor(2 ^ 32 + 0.5) return '1700000000000' * '10000000' .. ' ' .. a * a .. ' ' .. -'3' + '0x10' - '1' % '2' .. ('inf' + 1)",
    "local a, b = cmsgpack.unpack(cmsgpack.pack(4e9, -4e9)) local c, d = bit.bor(2e9, 0), math.modf(4e9) return a * a .. b * b .. c * c * c .. d * d",
    "redis.setresp(3) redis.call('zadd', 'large', 4e9, 'a') local a = redis.call('zscore', 'large', 'a').double return a * a .. ''",
    "return table.concat({-6 % 3, bit.bnot(15) % 4, 1e18 % 7, 5.5 % -2, -7 % 2 ^ 2 * 3, 7 % -#'ab', '9' % (7 % 4 + 1) % '2', 1 .. 5 % 3}, ' ')",
    "local t = setmetatable({}, {__mod=function(a, b) return type(a) .. type(b) end}) return {t % 1, 1 % t, 'a' % t, t % t, #'a' % #'' ~= 0}",
    "return {(pcall(function() return {} % 1 end)), (pcall(function() return 1 % nil end)), (pcall(function() return 'a' % 1 end))}",
    "return {bit.tobit(2.5), bit.tobit(-1.5), bit.tobit('7'), bit.tobit(1 / 0), bit.band(4000000007 * 16777619, -1), string.format('%q', 1)}",
    "return {tonumber('0x' .. ('f'):rep(16)) .. '', '0x1234567890abcdef1234' * 1 .. '', tonumber('1.0000000000000000e2'), ('abc'):gsub('.', '-', 1.9)}",
    "local t = {} for i = 1, 200 do t[i] = ('%.0f'):format(tonumber(redis.sha1hex(i):sub(1, 15 + i % 4), 16)) end return t",
    "return {tonumber('1' .. ('0'):rep(16), 16) .. '', tonumber(('z'):rep(300), 36) .. '', (pcall(bit.band, 7, nil))}",
    "local t = {1, 2, 3} table.remove(t, 1.5) table.insert(t, 1.5, 7) return {t, cjson.decode('[-Infinity]')[1] < 0}",
    "return {('abc'):byte(1.5, 2.5), string.char(65.5), select(1.5, 'a'), select('#', 1, 2), table.concat({1, 2, 3}, 4 / 2, 1.5, 2.5)}",
    "return {string.find('a5b5', 10 / 2, 2.5), string.match('a5', 10 / 2), math.random(1.5), math.random(2.5, 2.5), math.ldexp(1, 2.5)}",
    "local t = setmetatable({}, {__concat=function(a, b) return type(a) .. type(b) end}) return {t .. 'a', 1 .. t, t .. t, 'a' .. t .. 2}",
    "return {tonumber('0x1F', 16), tonumber('1.5', 10) * 2, tonumber(' z ', 36), tonumber('8', 8) == nil, tonumber('f' .. ('0'):rep(15), 16) .. ''}",
    "return {math.log(100, 10) .. '', math.log10(1000), bit.tohex(255, -4), bit.tohex(255, 0), bit.tohex(-1, 12), type(gcinfo())}",
    "return {math.cosh(1) .. '', math.sinh(1) .. '', math.tanh(1) .. '', math.tanh(1000), select(2, math.frexp(10)), math.frexp(-0.1) .. ''}",
    "return cmsgpack.pack(2 ^ 53, 2 ^ 62, -2 ^ 63, 2 ^ 63, 1 / 0)", "return {verbatim_string={format='txt', string='a b'}}",
    "return struct.pack('dLc0', 1.5, 3, 'abc') .. struct.pack('>Bc0I<hi3 b', 2, 'ab', 70000, -2, -70000.5, 200) .. struct.pack('sc2xf', 'a', 'bcd', 0.1)",
    "return {struct.unpack('dLc0', struct.pack('dLc0', 2, 3, 'abc'))}", "return {struct.unpack('>hsxc2I3', 'a\\255\\254b\\0-cd\\1\\2\\3', 2)}",
    "return {struct.size('bhilTdfc3x'), struct.size('!bhbd'), struct.size('!4bd'), struct.pack('!4bi', 1, 2), struct.unpack('!4bi', '\\1...\\2\\0\\0\\0')}",
    "return {struct.unpack('L', struct.pack('l', -1)) .. '', struct.pack('L', 2 ^ 63), (pcall(struct.unpack, 'i', 'ab')), (pcall(struct.pack, 'q'))}",
    "return {(pcall(struct.size, 's')), (pcall(struct.pack, 'c3', 'a')), (pcall(struct.unpack, 'c0', 'a')), (pcall(struct.unpack, 's', 'a'))}",
    "#!lua flags=nope\nreturn 1", "#!lua name=a\nreturn 1", "#!js\nreturn 1", "#!lua", "#!lua  flags=allow-oom,allow-stale flags=\nreturn 1",
    "#!lua flags=no-writes\nreturn redis.pcall('publish', 'c', 1)",
    "#!lua flags=no-writes\nreturn redis.pcall('del', 'h')", "return redis.call('publish', 'c', 1)",
]  # fmt: skip


@pytest.mark.parametrize("protocol", ["2", "3"])
def test_scripts_get_the_replies_of_redis(protocol):
    commands = [["EVAL", script, "1", "key", "argument"] for script in SCRIPTS]
    commands += [line.split() for line in ("EVAL return 1", "EVAL return -1", "EVAL return x", f"EVALSHA {'0' * 40} 0", "SCRIPT LOAD return")]
    commands += [["EVAL_RO", "return redis.pcall('del', 'h')", "0"], ["SCRIPT", "EXISTS", "63143b6f8007b98c53ca2149822777b3566f9241", "x"]]
    theirs, ours = replies("REDIS", protocol, commands), replies("GATEWAY", protocol, commands)
    different = [f"{line}\n  gateway {our}\n  redis   {their}" for line, our, their in zip(commands, ours, theirs) if our != their]
    assert not different, "\n".join(different)
