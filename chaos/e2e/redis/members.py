"""Compares sets, sorted sets and lists with those of Redis, and passes them through backups, files and partitions.

usage: members.py FOLDER SOCKET
"""

import json
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis
from demo import HOSTS, expect, kv

FOLDER, SOCKET = sys.argv[1:3]
ZONES: list[Any] = [redis.Redis(host=host, port=7403, socket_timeout=60) for host in HOSTS]
REFERENCE: Any = redis.Redis(unix_socket_path=SOCKET)
SEEDS, LARGE = 40, 6000

# S, Z and L are usually keys of the matching type, and K is any key. M is a member, N a number and F a score.
# A and B are the bounds of a range of scores, and X those of a range of members.
COMMANDS = """
SADD S M M|SADD S M M M M|SREM S M M|SCARD S|SMEMBERS S|SISMEMBER S M|SMISMEMBER S M M|SMOVE S S M|SPOP S 100|SPOP S 0
SRANDMEMBER S 100|SUNION S S|SINTER S S|SDIFF S S S|SUNIONSTORE S S S|SINTERSTORE S S S|SDIFFSTORE K S S|SSCAN S 0 COUNT 100
ZADD Z F M|ZADD Z F M F M F M|ZADD Z NX F M|ZADD Z XX CH F M F M|ZADD Z GT CH F M|ZADD Z LT INCR F M|ZADD Z NX XX F M|ZADD Z F M F
ZADD Z nan M|ZINCRBY Z F M|ZREM Z M M|ZCARD Z|ZSCORE Z M|ZMSCORE Z M M|ZRANK Z M|ZREVRANK Z M|ZCOUNT Z A B|ZCOUNT Z x 1
ZRANGE Z N N|ZRANGE Z N N REV WITHSCORES|ZRANGE Z A B BYSCORE LIMIT N N|ZRANGE Z B A BYSCORE REV LIMIT N N|ZRANGE Z N N LIMIT 0 1
ZREVRANGE Z N N WITHSCORES|ZRANGEBYSCORE Z A B WITHSCORES|ZREVRANGEBYSCORE Z B A LIMIT N N|ZPOPMIN Z|ZPOPMAX Z 2|ZPOPMIN Z -1
ZREMRANGEBYRANK Z N N|ZREMRANGEBYSCORE Z A B|BZPOPMIN Z Z 0.01|BZPOPMAX Z 0.01|ZRANDMEMBER Z 100
ZADD lex 0 M 0 M|ZRANGEBYLEX lex X X|ZREVRANGEBYLEX lex X X LIMIT 1 2|ZLEXCOUNT lex X X|ZREMRANGEBYLEX lex X X|ZRANGE lex X X BYLEX
LPUSH L M|RPUSH L M M M|RPUSH L M M M|LPUSHX L M|RPUSHX L M M|LPOP L|RPOP L|LPOP L N|RPOP L 2|LLEN L|LRANGE L N N|LRANGE L 0 -1
LINDEX L N|LSET L N M|LREM L N M|LTRIM L N N|LMOVE L L LEFT RIGHT|LMOVE L L RIGHT up|RPOPLPUSH L L|BRPOPLPUSH L L 0.01
BLMOVE L L LEFT LEFT 0.01|BLPOP L L 0.01|BRPOP L 0.01|BLPOP L -1
LPOS L M|LPOS L M RANK N|LPOS L M RANK -1 COUNT N MAXLEN 3|LINSERT L BEFORE M M|LINSERT L AFTER M M|LMPOP 2 L L LEFT|LMPOP 1 L RIGHT COUNT N
ZMPOP 2 Z Z MAX COUNT 2|ZMPOP 1 Z MIN|ZUNIONSTORE Z 2 Z S WEIGHTS 2 1.5|ZUNIONSTORE K 2 Z Z AGGREGATE MAX|ZINTERSTORE Z 2 Z Z
TYPE K|EXISTS K K|DEL K|GET K|MGET K K|SET K 1|INCR K|HSET K M 1|HGET K M|HLEN K|EXPIREAT K 4000000000|EXPIRETIME K|PERSIST K
RENAME K K|COPY K K REPLACE|INCRBYFLOAT K 0.5|HINCRBYFLOAT K M -1.25|HRANDFIELD K 100
""".replace("\n", "|").strip("|").split("|")
UNORDERED = {"SMEMBERS", "SPOP", "SRANDMEMBER", "SUNION", "SINTER", "SDIFF", "ZRANDMEMBER", "HRANDFIELD"}
KEYS = {"S": ["s1", "s2"], "Z": ["z1", "z2"], "L": ["l1", "l2"]}
KEYS["K"] = [key for keys in KEYS.values() for key in keys]
WORDS = {
    "M": ["a", "b", "c", "d", "e", "", "long" * 100, "other" * 100],
    "N": ["0", "0", "1", "2", "3", "-1", "-1", "-2", "100", "-100"],
    "F": ["0", "1", "2", "-3", "1.5", "0.25", "inf", "-inf"],
    "A": ["-inf", "(-inf", "0", "(0", "(1", "1.5"],
    "B": ["+inf", "(+inf", "0", "(1.5", "2"],
    "X": ["-", "+", "[a", "(a", "[c", "(d", "["],
}
# Runs the commands in ARGV, each preceded by its number of words.
SCRIPT = """
local replies, at = {}, 1
while at <= #ARGV do
    local reply = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
    replies[#replies + 1], at = reply, at + ARGV[at] + 1
end
return replies
"""


def draw(rng: random.Random) -> list[str]:
    def fill(word: str) -> str:
        if word in KEYS:
            return rng.choice(KEYS["K" if rng.random() < 0.05 else word])
        return rng.choice(WORDS.get(word, [word]))

    return [fill(word) for word in rng.choice(COMMANDS).split()]


def normalized(command: list[str], reply: Any) -> Any:
    if isinstance(reply, Exception):
        return str(reply).split()[0]
    if command[0] == "SSCAN":
        return sorted(reply[1])
    return sorted(reply) if command[0] in UNORDERED and reply else reply


def exchange(connection: Any, commands: list[list[str]], wrapping: str) -> list[Any]:
    """Sends the commands as a pipeline, a transaction or a script, and returns their replies."""
    sent = commands
    if wrapping == "multi":
        sent = [["MULTI"], *commands, ["EXEC"]]
    elif wrapping == "script":
        sent = [["EVAL", SCRIPT, "0", *(str(word) for command in commands for word in (len(command), *command))]]
    connection.send_packed_command(connection.pack_commands(sent))
    replies = []
    for _ in sent:
        try:
            replies.append(connection.read_response())
        except redis.ResponseError as error:
            replies.append(error)
    replies = replies if wrapping == "pipeline" else replies[-1]
    assert isinstance(replies, list), (commands, replies)
    return [normalized(command, reply) for command, reply in zip(commands, replies, strict=True)]


def random_commands(seed: int) -> None:
    rng, protocol = random.Random(seed), 2 + seed % 2
    connections = [redis.Connection(HOSTS[0], 7403, protocol=protocol), redis.UnixDomainSocketConnection(SOCKET, protocol=protocol)]
    history = [[["DEL", "lex", *KEYS["K"]]]] + [[draw(rng) for _ in range(rng.randint(1, 8))] for _ in range(25)]
    for index, commands in enumerate(history):
        wrapping = rng.choice(["pipeline", "multi", "script"])
        if wrapping == "script":
            # Redis 7.0 does not let a script call a blocking command.
            commands[:] = [command for command in commands if not command[0].startswith("B")]
        ours, theirs = (exchange(connection, commands, wrapping) for connection in connections)
        assert ours == theirs, (seed, wrapping, commands, ours, theirs, history[:index])


def contents(client: Any, prefix: str) -> tuple[Any, ...]:
    members = sorted(client.sscan_iter(f"{prefix}set"))
    return members, client.zrange(f"{prefix}scores", 0, -1, withscores=True), client.lrange(f"{prefix}list", 0, -1)


def fill(client: Any, prefix: str, size: int) -> None:
    for start in range(0, size, 1000):
        numbers = range(start, min(size, start + 1000))
        client.sadd(f"{prefix}set", *numbers[1:], b"\xff" * 300)
        client.zadd(f"{prefix}scores", {number: number * 7 % 100 / 3 for number in numbers})
        client.lpush(f"{prefix}list", *numbers)


def files_and_backups() -> None:
    for client in (ZONES[0], REFERENCE):
        fill(client, "members:large:", LARGE)
        fill(client, "members:small:", 10)
        client.zadd("members:small:scores", {b"x" * (1 << 20): float("inf")})
    kv("backup", "create", f"{FOLDER}/members", "-k", "default", "--check")
    kv("backup", "rehearse", f"{FOLDER}/members")
    kv("restore", f"{FOLDER}/members", "--as", "members-restored")
    kv("export", f"{FOLDER}/members.jsonl", "--prefix", "members:")
    kv("keyspace", "create", "members-imported", "--mode", "sync")
    for _ in range(2):
        kv("-k", "members-imported", "import", f"{FOLDER}/members.jsonl", "--restart")
    kv("keyspace", "alter", "members-imported", "--mode", "async")
    for keyspace in ("default", "members-restored", "members-imported"):
        for prefix in ("members:large:", "members:small:"):
            members, scores, elements = contents(REFERENCE, prefix)
            printed = [
                [json.loads(line) for line in kv("-k", keyspace, command, "get", prefix + key, "--json").splitlines()]
                for command, key in (("set", "set"), ("sorted-set", "scores"), ("list", "list"))
            ]
            assert len(printed[0]) == len(members), (keyspace, prefix)
            assert [(row["value"].encode(), float(row["score"])) for row in printed[1]] == scores, (keyspace, prefix)
            assert [row["value"].encode() for row in printed[2]] == elements, (keyspace, prefix)
    for keyspace in ("members-restored", "members-imported"):
        kv("keyspace", "delete", keyspace, "--yes")


def large_ranges_are_removed() -> None:
    prefix = "members:large:"
    for command in [("LTRIM", "list", 2100, -2200), ("ZREMRANGEBYSCORE", "scores", 1, 14), ("ZREMRANGEBYRANK", "scores", -2500, -9)]:
        ours, theirs = (client.execute_command(command[0], prefix + command[1], *command[2:]) for client in (ZONES[0], REFERENCE))
        assert ours == theirs, command
    assert contents(ZONES[0], prefix) == contents(REFERENCE, prefix)


def blocked_clients_are_served_in_order() -> None:
    def blocked() -> int:
        return ZONES[0].info("clients")["blocked_clients"]

    # No element may be popped for a client that has disconnected.
    gone = redis.Connection(HOSTS[0], 7403)
    gone.send_command("BLPOP", "members:jobs", 0)
    expect("the client blocks", lambda: blocked() == 1)
    gone.disconnect()
    expect("the node notices the disconnect", lambda: blocked() == 0)
    with ThreadPoolExecutor(3) as pool:
        waiters = []
        for count in (1, 2, 3):
            waiters.append(pool.submit(ZONES[0].blpop, ["members:none", "members:jobs"], 50))
            expect("the next client blocks", lambda count=count: blocked() == count)
        for number, waiter in enumerate(waiters):
            ZONES[1].rpush("members:jobs", number)
            assert waiter.result() == (b"members:jobs", str(number).encode())


def rejects_pop(zone: Any, hint: str) -> bool:
    try:
        zone.lpop("members:none")
    except redis.ResponseError as error:
        return "POP_NOT_ALLOWED" in str(error) and hint in str(error)
    return False


def concurrent_writes_are_merged() -> None:
    ZONES[0].pipeline().sadd("members:tags", "kept", "gone").zadd("members:sums", {"a": 1}).execute()
    expect("all zones have the keys", lambda: all(zone.exists("members:tags", "members:sums") == 2 for zone in ZONES))
    for other in ("eu-west", "ap-south"):
        kv("fault", "block", "us-east", other)
    ZONES[0].srem("members:tags", "kept", "gone")
    ZONES[1].sadd("members:tags", "kept")
    for number, zone in enumerate(ZONES):
        zone.zincrby("members:sums", 0.5, "a")
        zone.rpush("members:log", number)
    kv("fault", "heal")
    expect("the pushes arrive", lambda: all(sorted(zone.lrange("members:log", 0, -1)) == [b"0", b"1", b"2"] for zone in ZONES))
    expect("the increments are summed", lambda: all(zone.zscore("members:sums", "a") == 2.5 for zone in ZONES))
    expect("the add wins", lambda: all(zone.smembers("members:tags") == {b"kept"} for zone in ZONES))
    kv("digest", "--wait", "30s")


def main() -> None:
    assert rejects_pop(ZONES[0], "--pops zone:us-east")
    assert subprocess.run(["kv", "keyspace", "alter", "default", "--pops", "us-east"], capture_output=True).returncode != 0
    kv("keyspace", "alter", "default", "--pops", "zone:us-east")
    expect("other zones name the popping zone", lambda: rejects_pop(ZONES[1], "only in zone us-east"))
    # The commands include float increments.
    kv("keyspace", "alter", "default", "--conflicts", "newest")
    for seed in range(SEEDS):
        random_commands(seed)
    kv("keyspace", "alter", "default", "--conflicts", "siblings")
    files_and_backups()
    large_ranges_are_removed()
    blocked_clients_are_served_in_order()
    concurrent_writes_are_merged()
    print("sets, sorted sets and lists: ok")


if __name__ == "__main__":
    main()
