"""Prints the median latency of each kind of operation from each zone, and its throughput on one key or pair of keys.

contention.sh starts the cluster. Reads `kv node list --json` on standard input.
"""

import collections
import itertools
import json
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import meridian  # type: ignore[import-not-found]
import redis  # type: ignore[import-not-found]

REDIS_PORT = 7403
# The time in which the nodes measure the round trips and move the leaders.
PLACEMENT_SECONDS = 30
LATENCY_SECONDS = 5
CONTENTION_SECONDS = 10
CLIENTS_PER_ZONE = 8
# The number of items. A counter starts at 0, so the bound is the negative of this.
STOCK = 1_000_000

LIMIT = "local n = tonumber(redis.call('GET', KEYS[1]) or 0) if n < 1e9 then redis.call('SET', KEYS[1], n + 1) end return n"
MOVE = """local n, m = redis.call('GET', KEYS[1]) or 9, redis.call('GET', KEYS[2]) or 0
    redis.call('SET', KEYS[1], n - 1) redis.call('SET', KEYS[2], m + 1)"""


@dataclass(frozen=True)
class Clients:
    redis: Any
    native: Any

    @property
    def tagged(self) -> Any:
        return self.native["tagged"]


@dataclass
class Samples:
    latencies_ms: list[float] = field(default_factory=list)
    errors: collections.Counter[str] = field(default_factory=collections.Counter)


def incremented(entry: Any) -> str:
    return str(int(entry.text or 0) + 1)


def increment_all(clients: Clients, keys: list[str]) -> None:
    def body(txn: Any) -> None:
        for key in keys:
            txn.put(key, incremented(txn.get(key)))

    clients.native.transact(body)


def take_and_order(txn: Any, key: str) -> None:
    """Takes an item if any is left, and stores the order. The hash tag puts both keys into one shard."""
    txn.add(f"{{{key}}}/stock", -1, min=-STOCK)
    txn.put(f"{{{key}}}/order/{next(numbers)}", "1")


OPERATIONS: dict[str, Callable[[Clients, str], object]] = {
    "SET": lambda clients, key: clients.redis.set(key, 1),
    "GET": lambda clients, key: clients.redis.get(key),
    "INCR": lambda clients, key: clients.redis.incr(key),
    "MSET of 4 keys": lambda clients, key: clients.redis.mset({f"{key}/{number}": 1 for number in range(4)}),
    "MULTI: INCR, EXPIRE": lambda clients, key: clients.redis.pipeline().incr(key).expire(key, 60).execute(),
    "script on 1 key": lambda clients, key: clients.redis.eval(LIMIT, 1, key),
    "script on 2 keys": lambda clients, key: clients.redis.eval(MOVE, 2, f"from/{key}", f"to/{key}"),
    "update": lambda clients, key: clients.native.update(key, incremented),
    "add": lambda clients, key: clients.tagged.add(f"{{{key}}}/stock", -1),
    "stock reservation": lambda clients, key: clients.tagged.transact(lambda txn: take_and_order(txn, key)),
    "transaction on 1 key": lambda clients, key: increment_all(clients, [key]),
    "transaction on 2 keys": lambda clients, key: increment_all(clients, [f"from/{key}", f"to/{key}"]),
}
CONTENDED = ["INCR", "MULTI: INCR, EXPIRE", "script on 1 key", "script on 2 keys", "update", "transaction on 1 key"]
CONTENDED += ["add", "stock reservation"]
numbers = itertools.count()


def run_client(node: dict[str, str], name: str, seconds: float, hot_key: str | None) -> Samples:
    clients = Clients(redis.Redis(node["addr"].rpartition(":")[0], REDIS_PORT), meridian.connect(node["addr"], zone=node["zone"]))
    samples, end = Samples(), time.monotonic() + seconds
    while (start := time.monotonic()) < end:
        try:
            OPERATIONS[name](clients, hot_key or f"key{next(numbers)}")
            samples.latencies_ms.append((time.monotonic() - start) * 1000)
        except redis.ResponseError as error:
            samples.errors[str(error).split()[0]] += 1
        except meridian.MeridianError as error:
            samples.errors[error.reason] += 1
    return samples


def run(nodes: list[dict[str, str]], name: str, seconds: float, per_zone: int = 1, hot_key: str | None = None) -> list[Samples]:
    """Returns the samples of each zone."""
    with ThreadPoolExecutor(len(nodes) * per_zone) as pool:
        results = list(pool.map(lambda node: run_client(node, name, seconds, hot_key), nodes * per_zone))

    zones = [Samples() for _ in nodes]
    for zone, samples in zip(itertools.cycle(zones), results):
        zone.latencies_ms += samples.latencies_ms
        zone.errors += samples.errors
    return zones


def print_row(name: str, zones: list[Samples], figure: Callable[[list[float]], float]) -> None:
    errors = sum((zone.errors for zone in zones), collections.Counter[str]())
    figures = "".join(f"{figure(zone.latencies_ms):10.1f}" for zone in zones)
    print(f"{name:24}{figures}{f'  failed: {dict(errors)}' if errors else ''}", flush=True)


def main() -> None:
    nodes = list(map(json.loads, sys.stdin))
    run(nodes, "SET", PLACEMENT_SECONDS)

    print(f"{'p50 in ms':24}{''.join(node['zone'].rjust(10) for node in nodes)}")
    for name in OPERATIONS:
        print_row(name, run(nodes, name, LATENCY_SECONDS), lambda latencies: statistics.median(latencies or [float("nan")]))

    print(f"per second on one key or pair of keys, with {CLIENTS_PER_ZONE} clients in each zone")
    for row, name in enumerate(CONTENDED):
        started = time.monotonic()
        # Keys are the same in every run, because their shards determine the rate. The two rows with a hash tag share a shard.
        key = "item" if name in ("add", "stock reservation") else f"hot{row}"
        zones = run(nodes, name, CONTENTION_SECONDS, CLIENTS_PER_ZONE, key)
        seconds = time.monotonic() - started
        print_row(name, zones, lambda latencies: len(latencies) / seconds)  # noqa: B023


if __name__ == "__main__":
    main()
