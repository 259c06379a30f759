"""Runs the same scripts on a node and on Redis, over RESP2 and RESP3, and compares the bytes of the replies.

usage: lua.py HOST SOCKET
"""

import socket
import sys

SETUP = "redis.call('del', 'lua:h', 'lua:n') redis.call('hset', 'lua:h', 'f', 'v') redis.call('set', 'lua:k', 1)"

# Each is called with one key, which is empty and unused.
SCRIPTS = r"""
return {map = {a = 1}}
return {map = {}}
return {set = {a = true}}
return {{double = 3}, {double = 3.5}, {double = -1 / 0}, {double = 'x'}}
return {big_number = '123456789012345678901234567890'}
return {verbatim_string = {format = 'md', string = 'text'}}
return {true, false}
redis.setresp(3) return {true, false}
redis.setresp(3) return redis.call('hgetall', 'lua:h')
redis.setresp(3) return redis.call('get', 'lua:n')
return {struct.unpack('Bc0B', '\2abc')}
return {struct.unpack('>I2c0', struct.pack('>I2c0', 3, 'abc'))}
return {struct.pack('!4bi', 1, 2), struct.pack('!bhbd', 1, 2, 3, 4), struct.pack('>!2bxl', 1, 2), struct.pack('!8bi3c2', 1, 2, 'ab')}
return {struct.size('!bd'), struct.size('!2bd'), struct.size('bd'), struct.unpack('!4bi', '\1\0\0\0\2\0\0\0')}
return struct.pack('>L', 2 ^ 63 + 2 ^ 62)
return {type(select(2, pcall(cjson.decode, '{'))), type(select(2, pcall(cmsgpack.unpack, '\147'))), type(select(2, pcall(struct.pack, 'q')))}
return {type(select(2, pcall(bit.band, {}))), type(select(2, pcall(redis.call, 'get'))), select(2, xpcall(function() cjson.encode(type) end, type))}
return struct.pack('<ddd', unpack(cjson.decode('[2.2250738585072011e-308, 0.1234567890123456789, 8.98846567431158e307]')))
return struct.pack('<dd', unpack(cjson.decode('[1797693134862315.7, 9007199254740993.0000001]')))
return cjson.decode(cjson.encode({'\255\254\0\127'}))
return cjson.decode('["\\ud83d\\ude00\\u00e9\\n", 0x10, -0, 1E2, +1]')
return {(pcall(cjson.decode, '[1,]')), (pcall(cjson.decode, '"\\ud83d"')), (pcall(cjson.decode, '')), (pcall(cjson.decode, '{1:2}'))}
local t = {} for i = 1, 900 do t = {t} end return #cjson.encode(cjson.decode(cjson.encode(t)))
math.randomseed(1700000000123) return {math.random(1000000), math.random(-5, 5), math.random() * 1e9}
math.randomseed(1700000000124) return {math.random(1000000), (pcall(math.random, 0))}
local t, n = {}, 999 repeat n = n * 2 for i = 1, n do t[i] = 0 end until not pcall(function() unpack(t) end) return n
return redis.call('keys', 'lua:k*')
redis.call('del', 'lua:k') redis.call('set', 'lua:n', 1) return redis.call('keys', 'lua:[kn]')
return redis.call('scan', 0, 'match', 'lua:*', 'type', 'hash', 'count', 1000)
""".strip().split("\n")

END = b"$3\r\nend\r\n"


def call(stream: socket.socket, *words: str) -> bytes:
    """Returns the bytes of the reply, whose end is found by an `ECHO` after it."""
    for command in (words, ("ECHO", "end")):
        parts = [word.encode() for word in command]
        stream.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts))
    reply = b""
    while not reply.endswith(END):
        received = stream.recv(1 << 16)
        if not received:
            raise SystemExit("the connection was closed")
        reply += received
    return reply.removesuffix(END)


def main() -> None:
    host, path = sys.argv[1:]
    redis = socket.socket(socket.AF_UNIX)
    redis.settimeout(20)
    redis.connect(path)
    servers = [socket.create_connection((host, 7403), 20), redis]
    differences = 0
    for protocol in ("2", "3"):
        for server in servers:
            call(server, "HELLO", protocol)
        for script in SCRIPTS:
            ours, theirs = (call(server, "EVAL", SETUP, "0") + call(server, "EVAL", script, "1", "") for server in servers)
            if ours != theirs:
                differences += 1
                print(f"RESP{protocol}: {script}\n  node:  {ours!r}\n  Redis: {theirs!r}")
    call(servers[0], "DEL", "lua:h", "lua:k", "lua:n")
    if differences:
        raise SystemExit(f"{differences} replies differ from those of Redis")


main()
