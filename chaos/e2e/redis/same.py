"""Sends the same random commands to a zone and to Redis, some together, and compares the replies.

usage: same.py HOST SOCKET SEEDS [FIRST]
"""

import hashlib
import random
import socket
import sys
from collections.abc import Callable
from typing import BinaryIO

KEYS = ["a", "b", "c", "n", "m"]
VALUES = ["1", "10", "-5", "abc", "", "9223372036854775807", " 1", "01", "xyz", "1.5"]
FIELDS = ["f", "g", "n", ""]
NUMBERS = ["0", "1", "2", "-1", "-2", "3", "5", "100", "-100", "7", "10"]
SET_OPTIONS = ["NX", "XX", "GET", "KEEPTTL", "EX 100", "PX 100000", "EXAT 4000000000", "PXAT 4000000000000", "EX 0", "EX x", "bad", "EX"]
EXPIRE_OPTIONS = ["", "", "", "NX", "XX", "GT", "LT", "NX GT", "GT LT", "bad"]
TIMES = ["100", "100000", "-1", "0", "x", "9223372036854775807", "-9223372036854775808"]

# K: a key, F: a field, V: a value, N: a number; `...`: none to three of what stands before.
COMMANDS = """
GET K|GETDEL K|STRLEN K|TYPE K|TTL K|EXPIRETIME K|PERSIST K|INCR K|DECR K|TOUCH K|UNLINK K|WATCH K
SETNX K V|GETSET K V|APPEND K V|SETEX K 100 V|SETEX K 0 V|SETEX K x V|PSETEX K 100000 V|INCRBY K V|INCRBY K N|DECRBY K V
DECRBY K -9223372036854775808|GETRANGE K N N|SUBSTR K N N|SETRANGE K N V|RENAME K K|RENAMENX K K|COPY K K|COPY K K REPLACE|COPY K K x|EXPIREAT K 4000000000|EXPIREAT K 1
GETEX K|GETEX K PERSIST|GETEX K EX 100|GETEX K EX|GETEX K PX 0|MGET K ...|DEL K ...|EXISTS K ...|MSET K V|MSET K V K V|MSETNX K V K V
MSET K|MULTI|EXEC|EXEC|DISCARD|UNWATCH|PING|PING V|ECHO V|PING a b|CLIENT GETNAME|CLIENT SETNAME|GET|TTL|nope K V|CONFIG GET save
HSET K F V|HSET K F V|HSET K F V F V|HSET K F V F|HMSET K F V F V|HSETNX K F V|HDEL K F|HDEL K F F F|HINCRBY K F N|HINCRBY K F V
HGET K F|HMGET K F F|HGETALL K|HKEYS K|HVALS K|HLEN K|HEXISTS K F|HSTRLEN K F|HSCAN K 0|HSCAN K 0 MATCH f*|HSCAN K x|SCAN 0 COUNT 1000 TYPE hash
FLUSHALL|FLUSHALL now|DBSIZE|KEYS *|SCAN 0 COUNT 1000|SCAN x|SCAN 0 COUNT 0|SELECT x|SELECT 99999
""".replace("\n", "|").strip("|").split("|")
# Each is called with two keys and two arguments.
SCRIPTS = r"""
return redis.call('get', KEYS[1])
return {KEYS[1], ARGV[1], #ARGV, 3.7, true, false, 'x'}
return {1, {2, {3, 'x'}}, nil, 4}
return redis.call('incrby', KEYS[1], ARGV[1])
return redis.pcall('incrby', KEYS[1], ARGV[1])
return {pcall(redis.call, 'incr', KEYS[1])}
local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 100) end return n
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0
return redis.call('set', KEYS[1], ARGV[1], 'NX')
return redis.call('mget', KEYS[1], 'a', KEYS[2])
redis.call('set', KEYS[1], ARGV[1]) return redis.call('append', KEYS[2], ARGV[2])
redis.call('set', KEYS[1], ARGV[1]) return redis.call('incr', KEYS[1])
redis.call('set', redis.call('get', KEYS[1]) or 'b', 0.5) return redis.call('mget', 'a', 'b', 'c')
return redis.call('type', KEYS[1])
redis.call('hset', KEYS[1], 'f', ARGV[1]) redis.call('expire', KEYS[1], 100) return redis.call('hincrby', KEYS[2], 'n', 1)
redis.call('del', KEYS[1]) redis.call('hmset', KEYS[1], 'f', ARGV[1]) return redis.call('hgetall', KEYS[1])
redis.call('hdel', KEYS[1], 'f', 'g', 'n', '') redis.call('hsetnx', KEYS[1], 'g', ARGV[1]) return redis.call('ttl', KEYS[1])
return redis.error_reply(ARGV[1])
return redis.status_reply(ARGV[1])
return {err = 'MINE it is'}
return (tonumber(ARGV[1]) or 0) / 1e18
return tostring(1.5) .. tostring(12) .. tostring(ARGV[1] == ARGV[2])
return cjson.encode({ARGV[1], 1, -1.5, 1e15, 123456789012, 0.1, cjson.null, {a = {}}, true})
return cjson.decode('[1, 2.5, "x/y", null, true, [], {"a": 1}]')
return cmsgpack.pack({1, -1, -33, 127, 128, 300, 70000, 5000000000, -129, -40000, ARGV[1], 1.5, 0.1, true, {a = 1}})
return {cmsgpack.unpack(cmsgpack.pack(ARGV[1], {1, {2}}, false, 7))}
return struct.pack('>HhIilsbd', 1, -2, 3, -4, 5, ARGV[1], 6, 0.5)
return {struct.unpack('<I2c1s', 'abc' .. ARGV[1] .. string.char(0)), struct.size('bi4d')}
return {bit.band(255, 15), bit.bor(1, 2^31), bit.bxor(5, 1), bit.bnot(0), bit.lshift(1, 4), bit.arshift(-8, 1), bit.tohex(-1)}
return redis.call('nope', 1)
return redis.call('get')
return redis.call('get', {})
return redis.sha1hex(ARGV[1])
return string.format('%5.1f|%d|%s|%q|%x', 3.14159, 3, ARGV[1], ARGV[2], 255)
return {string.find(ARGV[1], '%d+'), (string.gsub(ARGV[1], '%w', '%0%0')), ARGV[1]:upper(), ('x'):rep(3)}
return table.concat({'a', 1, 2.5}, ',') .. #KEYS
local t = {3, 1, 2} table.sort(t) return t
local t = {} for word in ARGV[1]:gmatch('.') do t[#t + 1] = word end return t
error('on purpose')
error({err = 'MINE on purpose'})
return nothing
made = 1
return #redis.call('time')
""".strip().split("\n")

NOT_IN_MULTI = {"DBSIZE", "FLUSHALL", "KEYS", "SCAN", "SELECT"}
# Their order is put aside by the name of the command, which `EXEC` does not tell.
NOT_IN_MULTI |= {"HGETALL", "HKEYS", "HVALS", "HSCAN"}


def command(chance: random.Random) -> list[str]:
    """Any command, with arguments that make sense or do not."""
    kind = chance.randrange(10)
    if kind == 0:
        options = " ".join(chance.choices(SET_OPTIONS, k=chance.choice([0, 0, 1, 1, 2]))).split()
        return ["SET", chance.choice(KEYS), chance.choice(VALUES), *options]
    if kind == 1:
        name = chance.choice(["EXPIRE", "PEXPIRE"])
        # Not a tenth of a second: it would be over for one of them before the other.
        times = TIMES if name == "EXPIRE" else TIMES[1:]
        return [name, chance.choice(KEYS), chance.choice(times), *chance.choice(EXPIRE_OPTIONS).split()]
    if kind == 2:
        script, count = chance.choice(SCRIPTS), chance.choice(["2"] * 12 + ["0", "-1", "5", "x"])
        words = [*chance.choices(KEYS, k=2), *chance.choices(VALUES, k=2)]
        if chance.randrange(3) == 0:
            name = hashlib.sha1(script.encode()).hexdigest()
            return ["EVALSHA", chance.choice([name] * 9 + ["0" * 40]), count, *words]
        return [chance.choice(["EVAL", "EVAL", "EVAL_RO"]), script, count, *words]
    choices = {"K": KEYS, "F": FIELDS, "V": VALUES, "N": NUMBERS}
    words: list[str] = []
    for word in chance.choice(COMMANDS).split():
        if word == "...":
            words += chance.choices(KEYS, k=chance.randrange(4))
        else:
            words.append(chance.choice(choices[word]) if word in choices else word)
    return words


class Server:
    """One connection to either."""

    def __init__(self, stream: socket.socket) -> None:
        stream.settimeout(20)
        self.stream = stream
        self.replies: BinaryIO = stream.makefile("rb")

    def send(self, *commands: list[str]) -> None:
        lines = []
        for words in commands:
            parts = [word.encode() for word in words]
            lines += [b"*%d\r\n" % len(parts), *(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)]
        self.stream.sendall(b"".join(lines))

    def reply(self) -> object:
        line = self.replies.readline()
        if not line:
            raise SystemExit("the connection was closed")
        mark, rest = line[:1], line[1:-2]
        if mark == b"$" and rest != b"-1":
            return self.replies.read(int(rest) + 2)[:-2]
        if mark == b"*" and rest != b"-1":
            return [self.reply() for _ in range(int(rest))]
        return line[:-2]


def in_any_order(words: list[str], reply: object) -> object:
    """Neither promises an order of keys, or of fields."""
    if isinstance(reply, list) and words[0] in {"KEYS", "HKEYS", "HVALS"}:
        return sorted(reply)
    if isinstance(reply, list) and words[0] in {"HGETALL", "HSCAN"}:
        flat = reply[1] if words[0] == "HSCAN" else reply
        return dict(zip(flat[::2], flat[1::2], strict=True))
    if isinstance(reply, list) and words[0] == "SCAN":
        return sorted(reply[1])
    return reply


def without_place(reply: object) -> object:
    """Scripts fail for the same reasons; what Lua says of them, and of the place, is told in other words."""
    if isinstance(reply, list):
        return [without_place(part) for part in reply]
    if isinstance(reply, bytes) and b" script" in reply and reply.startswith((b"-", b"ERR ")):
        return reply.lstrip(b"-").split(b" ")[0]
    return reply


def is_same(words: list[str], ours: object, theirs: object) -> bool:
    """Ends that were given a moment apart may lie in two seconds."""
    ours, theirs = without_place(ours), without_place(theirs)
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        return all(is_same(["EXEC"], one, other) for one, other in zip(ours, theirs, strict=True))
    times = [int(reply[1:]) for reply in (ours, theirs) if isinstance(reply, bytes) and reply[:1] == b":"]
    is_time = len(times) == 2 and (words[0] == "TTL" or min(times) > 1_000_000_000)
    return ours == theirs or (is_time and min(times) > 0 and abs(times[0] - times[1]) <= 1)


def play(seed: int, connect: list[Callable[[], socket.socket]]) -> None:
    """One sequence; ends the program at the first difference."""
    chance = random.Random(seed)
    servers = [Server(make()) for make in connect]
    for server in servers:
        server.send(["FLUSHDB"])
        server.reply()
    within_multi, told = False, []
    for _ in range(60):
        together = []
        for _ in range(chance.choice([1, 1, 1, 4, 8])):
            words = command(chance)
            while within_multi and words[0] in NOT_IN_MULTI:
                words = command(chance)
            within_multi = words[0] == "MULTI" or (within_multi and words[0] not in {"EXEC", "DISCARD"})
            together.append(words)
        for server in servers:
            for words in together:
                server.send(words)
        for words in together:
            ours, theirs = (in_any_order(words, server.reply()) for server in servers)
            told.append(f"{words}: {ours!r}")
            if not is_same(words, ours, theirs):
                print("\n".join(told[-8:]), f"redis: {theirs!r}", f"again: same.py HOST SOCKET 1 {seed}", sep="\n")
                raise SystemExit(1)


def main() -> None:
    host, path, seeds = sys.argv[1], sys.argv[2], int(sys.argv[3])
    first = int(sys.argv[4]) if len(sys.argv) > 4 else 0

    def redis() -> socket.socket:
        stream = socket.socket(socket.AF_UNIX)
        stream.connect(path)
        return stream

    connect = [lambda: socket.create_connection((host, 7403)), redis]
    for server in [Server(make()) for make in connect]:
        for script in SCRIPTS:
            server.send(["SCRIPT", "LOAD", script])
            assert server.reply() == hashlib.sha1(script.encode()).hexdigest().encode()
    for seed in range(first, first + seeds):
        play(seed, connect)


if __name__ == "__main__":
    main()
