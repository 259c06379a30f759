"""Prints the CPU time that a node spends on each point operation, in a small and in a large collection of each type.

usage: collection_costs.py MEMBERS [TYPE...]
"""

import os
import random
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

SMALL_MEMBERS, LARGE_MEMBERS = 1000, int(sys.argv[1])
BATCH_MEMBERS, OPERATIONS, ROUNDS = 1000, 1000, 3
CLIENT = import_module("redis").Redis(os.environ["KV_ENDPOINTS"].split(":")[0], 7403, socket_timeout=60)
PID = CLIENT.info()["process_id"]

# A command without its key.
Command = tuple[str | int, ...]
# Returns the commands that work on the member with a number.
Operation = Callable[[int], list[Command]]


@dataclass(frozen=True)
class CollectionType:
    """The commands that add and remove a batch of members, and the operations to measure."""

    add: Callable[[range], Command]
    remove: Callable[[range], Command]
    operations: dict[str, Operation]


def name(number: int) -> str:
    """Returns names in no particular order, so that writes are spread over the whole collection."""
    return f"{number * 2654435761 % (1 << 32):08x}"


TYPES = {
    "hash": CollectionType(
        lambda batch: ("HSET", *(word for number in batch for word in (name(number), "x" * 20))),
        lambda batch: ("HDEL", *map(name, batch)),
        {
            "HGET": lambda number: [("HGET", name(number))],
            "HLEN": lambda _: [("HLEN",)],
            "TTL": lambda _: [("TTL",)],
            "HDEL and HSET": lambda number: [("HDEL", name(number)), ("HSET", name(number), "y" * 20)],
        },
    ),
    "set": CollectionType(
        lambda batch: ("SADD", *map(name, batch)),
        lambda batch: ("SREM", *map(name, batch)),
        {
            "SISMEMBER": lambda number: [("SISMEMBER", name(number))],
            "SRANDMEMBER": lambda _: [("SRANDMEMBER",)],
            "SREM and SADD": lambda number: [("SREM", name(number)), ("SADD", name(number))],
        },
    ),
    "zset": CollectionType(
        lambda batch: ("ZADD", *(word for number in batch for word in (number, name(number)))),
        lambda batch: ("ZREM", *map(name, batch)),
        {
            "ZRANK": lambda number: [("ZRANK", name(number))],
            "ZRANGE of one rank": lambda number: [("ZRANGE", number, number)],
            "ZINCRBY": lambda number: [("ZINCRBY", 1, name(number))],
        },
    ),
    "list": CollectionType(
        lambda batch: ("RPUSH", *map(name, batch)),
        lambda batch: ("LPOP", len(batch)),
        {
            "LINDEX": lambda number: [("LINDEX", number)],
            "LPOP and RPUSH": lambda number: [("LPOP",), ("RPUSH", name(number))],
        },
    ),
}


def cpu_seconds() -> float:
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{PID}/task").glob("*/schedstat")) / 1e9


def run(key: str, command: Command) -> None:
    CLIENT.execute_command(command[0], key, *command[1:])


def batches(start: int, stop: int) -> list[range]:
    return [range(first, first + BATCH_MEMBERS) for first in range(start, stop, BATCH_MEMBERS)]


def await_quiet_node() -> None:
    """Waits until replication and compactions have ended, for at most five minutes."""
    for _ in range(150):
        before = cpu_seconds()
        time.sleep(2)
        if cpu_seconds() - before < 0.2:
            return
    print("the node is still busy, so the figures include its background work")


def cost_us(key: str, size: int, operation: Operation) -> float:
    before, rng = cpu_seconds(), random.Random()
    for _ in range(OPERATIONS):
        for command in operation(rng.randrange(size)):
            run(f"{key}{size}", command)
    return (cpu_seconds() - before) / OPERATIONS * 1e6


def measure(key: str, condition: str) -> None:
    await_quiet_node()
    print(f"{key}, {condition}: µs of CPU with {SMALL_MEMBERS} and {LARGE_MEMBERS} members")
    for label, operation in TYPES[key].operations.items():
        rounds = [[cost_us(key, size, operation) for size in (SMALL_MEMBERS, LARGE_MEMBERS)] for _ in range(ROUNDS)]
        small, large = (sorted(costs)[ROUNDS // 2] for costs in zip(*rounds))
        print(f"  {label:30}{small:8.0f}{large:8.0f}{large / small:6.1f}x", flush=True)


def measure_type(key: str) -> None:
    kind, large_key = TYPES[key], f"{key}{LARGE_MEMBERS}"
    started = time.monotonic()
    for size in (SMALL_MEMBERS, LARGE_MEMBERS):
        for batch in batches(0, size):
            run(f"{key}{size}", kind.add(batch))
    print(f"filled in {time.monotonic() - started:.0f} s")
    measure(key, "other zones unreachable")
    # Makes room below the limit on the number of members.
    run(large_key, kind.remove(range(BATCH_MEMBERS)))
    for batch in batches(LARGE_MEMBERS, 2 * LARGE_MEMBERS):
        run(large_key, kind.add(batch))
        run(large_key, kind.remove(batch))
    run(large_key, kind.add(range(BATCH_MEMBERS)))
    measure(key, f"after {LARGE_MEMBERS} more members were added and removed")
    started = time.monotonic()
    CLIENT.delete(large_key)
    print(f"DEL took {(time.monotonic() - started) * 1000:.1f} ms")


def main() -> None:
    subprocess.run(["kv", "keyspace", "alter", "default", "--pops", "zone:us-east"], check=True, stdout=subprocess.DEVNULL)
    # The partitioned zones use no CPU, and keep every tombstone from being collected.
    for zone in ("eu-west", "ap-south"):
        subprocess.run(["kv", "fault", "block", "us-east", zone], check=True, stdout=subprocess.DEVNULL)
    for key in sys.argv[2:] or TYPES:
        measure_type(key)


if __name__ == "__main__":
    main()
