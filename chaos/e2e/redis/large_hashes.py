"""Compares a large hash with one in Redis, and passes it through backups, files and watches. usage: large_hashes.py FOLDER SOCKET"""

import json
import random
import subprocess
import sys
from typing import Any

import redis
from demo import HOSTS, expect, kv

ZONES: list[Any] = [redis.Redis(host=host, port=7403) for host in HOSTS]
FOLDER = sys.argv[1]
REFERENCE: Any = redis.Redis(unix_socket_path=sys.argv[2])
KEY, FIELDS = "large:hash", 6000
LARGEST_VALUE = b"x" * (1 << 20)
# Follows a chain of fields, so that the script learns their names one by one.
CHAIN = "local n = ARGV[1] for i = 1, 3 do n = 'f' .. (redis.call('hget', KEYS[1], n) or 0) end return {n, redis.call('hlen', KEYS[1])}"


def fill(client: Any, key: str) -> None:
    for start in range(0, FIELDS, 2000):
        client.hset(key, mapping={f"f{number}": number * 7 % FIELDS for number in range(start, start + 2000)})


def rejection(*arguments: str) -> str:
    result = subprocess.run(["kv", *arguments], capture_output=True, text=True, timeout=60)
    assert result.returncode != 0, arguments
    return result.stderr


def run_both(commands: list[tuple[Any, ...]]) -> None:
    """Runs the commands in Meridian and in Redis, as a transaction if there are several, and compares the replies."""
    replies = []
    for client in (ZONES[0], REFERENCE):
        pipeline = client.pipeline(transaction=len(commands) > 1)
        for command in commands:
            pipeline.execute_command(*command)
        replies.append(["error" if isinstance(reply, Exception) else reply for reply in pipeline.execute(raise_on_error=False)])
    assert replies[0] == replies[1], (commands, str(replies)[:2000])


def random_commands() -> None:
    rng = random.Random(1)

    def draw() -> tuple[Any, ...]:
        # Half of these names exist at the start.
        one, other = (f"f{FIELDS - 6 + rng.randrange(12)}" for _ in range(2))
        reads = [("HGET", KEY, one), ("HMGET", KEY, one, other), ("HEXISTS", KEY, one), ("HSTRLEN", KEY, one), ("HLEN", KEY)]
        writes = [("HSET", KEY, one, 1, other, 2), ("HSETNX", KEY, one, 3), ("HDEL", KEY, one, other), ("HINCRBY", KEY, one, 1)]
        others = [("EVAL", CHAIN, 1, KEY, one), ("TYPE", KEY), ("TTL", KEY), ("GET", KEY), ("MGET", KEY, KEY), ("INCR", KEY)]
        return rng.choice(reads + writes + others)

    for _ in range(150):
        run_both([draw() for _ in range(rng.randint(1, 5))])
    run_both([("HDEL", KEY, "f1"), ("HSET", KEY, "new", 1), ("HGETALL", KEY)])
    assert dict(ZONES[0].hscan_iter(KEY)) == REFERENCE.hgetall(KEY)


def files_and_backups() -> None:
    for client in (ZONES[0], REFERENCE):
        client.hset(KEY, "largest", LARGEST_VALUE)
        client.expire(KEY, 3600)
    kv("backup", "create", f"{FOLDER}/large", "-k", "default", "--check")
    run_both([("HDEL", KEY, "f2")])
    kv("backup", "create", f"{FOLDER}/large", "-k", "default", "--check")
    kv("backup", "rehearse", f"{FOLDER}/large")
    kv("restore", f"{FOLDER}/large", "--as", "large-restored")
    kv("export", f"{FOLDER}/large.jsonl", "--prefix", "large:")
    kv("keyspace", "create", "large-imported", "--mode", "sync")
    kv("-k", "large-imported", "map", "put", KEY, "replaced", "1")
    kv("-k", "large-imported", "import", f"{FOLDER}/large.jsonl")
    expected = {name.decode(): value.decode() for name, value in REFERENCE.hgetall(KEY).items()}
    for keyspace in ("large-restored", "large-imported"):
        pages = [json.loads(line)["fields"] for line in kv("-k", keyspace, "map", "get", KEY, "--json").splitlines()]
        assert {name: value for page in pages for name, value in page.items()} == expected, keyspace
        assert "expires_at" in kv("-k", keyspace, "scan", "--prefix", KEY, "--large-maps", "--json"), keyspace
        assert int(kv("-k", keyspace, "map", "count", KEY)) == len(expected), keyspace
        kv("keyspace", "delete", keyspace, "--yes")


def requests_for_the_whole_value_are_rejected() -> None:
    for command in (["get", KEY], ["scan", "--prefix", "large:"]):
        assert "MAP_TOO_LARGE" in rejection(*command), command
    assert "--format jsonl" in rejection("export", f"{FOLDER}/large.csv", "--prefix", "large:")
    assert kv("scan", "--prefix", "large:", "--keys-only").split() == [KEY]
    command = ["kv", "watch", KEY, "--limit", "1"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watch:
        expect("the watch ends", lambda: bool(ZONES[0].hincrby(KEY, "n", 1)) and watch.poll() is not None)
        assert "(map of " in watch.communicate()[0]


def delete_keeps_a_concurrent_write() -> None:
    expect("all zones have the hash", lambda: len({zone.hget(KEY, "n") for zone in ZONES}) == 1)
    for other in ("eu-west", "ap-south"):
        kv("fault", "block", "us-east", other)
    ZONES[1].hset(KEY, "concurrent", 1)
    assert ZONES[0].pipeline().delete(KEY).hset(KEY, "later", 2).hlen(KEY).execute() == [1, 1, 1]
    kv("fault", "heal")
    expect("two fields remain", lambda: all(zone.hlen(KEY) == 2 for zone in ZONES))
    assert all(zone.hgetall(KEY) == {b"concurrent": b"1", b"later": b"2"} for zone in ZONES)
    kv("digest", "--wait", "30s")


for server in (ZONES[0], REFERENCE):
    fill(server, KEY)
random_commands()
files_and_backups()
requests_for_the_whole_value_are_rejected()
delete_keeps_a_concurrent_write()
print("large hashes: ok")
