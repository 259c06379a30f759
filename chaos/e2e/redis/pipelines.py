"""Compares long pipelines of random commands with Redis, through every zone of an async and a sync keyspace.

usage: pipelines.py FOLDER SOCKET
"""

import random
import socket
import sys

import members
import same
from demo import HOSTS, expect, kv

SEEDS, PIPELINES, COMMANDS = 2, 3, 120
# These end a pipeline, or have replies that depend on the time.
LEFT_OUT = {"MULTI", "EXEC", "DISCARD", "WATCH", "FLUSHALL", "DBSIZE", "KEYS", "SCAN", "EVALSHA", "TTL", "EXPIRETIME", "GT", "LT"}
# An async keyspace rejects these.
LEFT_OUT |= {"INCRBYFLOAT", "HINCRBYFLOAT"}


def draw(rng: random.Random, may_pop: bool) -> list[str]:
    while True:
        words = members.draw(rng) if may_pop and rng.random() < 0.5 else same.command(rng)
        if not LEFT_OUT & set(words) and not words[0].startswith("B") and not any("'ttl'" in word for word in words):
            return words


def draw_pipeline(rng: random.Random, may_pop: bool) -> list[list[str]]:
    commands = []
    while len(commands) < COMMANDS:
        block = [draw(rng, may_pop) for _ in range(rng.choice([1] * 9 + [3]))]
        ordered = [words for words in block if words[0] not in same.NOT_IN_MULTI | members.UNORDERED | {"SSCAN"}]
        # An unsupported command in a script fails its whole block.
        ordered = [words for words in ordered if not any("'nope'" in word for word in words)]
        commands += block if len(block) == 1 else [["MULTI"], *ordered, ["EXEC"]]
    return commands


def normalized(words: list[str], reply: object) -> object:
    if isinstance(reply, bytes) and reply.startswith(b"-") and reply[1:2].isupper():
        return reply.split()[0]
    if isinstance(reply, list) and words[0] == "EXEC":
        return [normalized(["ANY"], part) for part in reply]
    if isinstance(reply, list) and words[0] in members.UNORDERED | {"SSCAN"}:
        return members.normalized(words, reply)
    return same.without_place(same.in_any_order(words, reply))


def compare(seed: int, host: str, may_pop: bool) -> None:
    rng, reference = random.Random(seed), socket.socket(socket.AF_UNIX)
    reference.connect(sys.argv[2])
    servers = [same.Server(socket.create_connection((host, 7403))), same.Server(reference)]
    reset = [["DEL", "lex", *same.KEYS, *members.KEYS["K"]]]

    for commands in [reset, *(draw_pipeline(rng, may_pop) for _ in range(PIPELINES))]:
        for server in servers:
            server.send(*commands)
        for index, words in enumerate(commands):
            ours, theirs = (normalized(words, server.reply()) for server in servers)
            assert ours == theirs or commands is reset, (seed, host, ours, theirs, commands[: index + 1])


same.KEYS += [f"key{number}" for number in range(12)]
for kind in "SZL":
    members.KEYS[kind] += [f"{kind}{number}" for number in range(4)]
members.KEYS["K"] = [key for kind in "SZL" for key in members.KEYS[kind]]

for round_, mode in enumerate(["async", "sync"]):
    if mode == "sync":
        kv("keyspace", "alter", "default", "--mode", mode)
    for zone, host in enumerate(HOSTS):
        members.ZONES[0].flushdb()
        members.REFERENCE.flushdb()
        expect("every zone is empty", lambda: not any(client.dbsize() for client in members.ZONES))
        for seed in range(SEEDS):
            compare((round_ * len(HOSTS) + zone) * SEEDS + seed, host, may_pop=mode == "sync" or zone == 0)
        kv("digest", "--wait", "30s")
print("pipelines: ok")
