"""Measures secondary indexes on three zones of one node, and verifies a build under faults.

    python3 -B benches/indexes.py BIN_DIR [KEYS]      KEYS is 1000000.

puts     the CPU time of all nodes for a put of 1 KiB of JSON: without an index, with an unchanged term, and with a new one
build    the keys per second of a build, and the p99 of other puts before and during it
queries  the CPU time for 20 keys among 10,000 and among KEYS, and for a page of 100 keys of a query and of a scan
faults   builds an index with WAN delay, while two zones write through a partition and a split, and then compares each zone's
         query with its sorted scan

Each prints one line of JSON. CPU times exclude what idle nodes use. STEPS selects some of them.
"""

import json
import os
import random
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from itertools import zip_longest
from pathlib import Path

from bulk_cluster import ZONES, Cluster, Failure, PutProbe
from cost_cluster import Processes

FIELDS = ("--field", "status:text", "--field", "updated:number")
STATUSES = ("open", "closed", "waiting", "spam")
SMALL_KEYS = 10_000
ROUNDS = 5
PUTS, PUT_KEYS = 15_000, 5_000
QUERIES = 200
BASELINE_S = 3
IDLE_S = 30
PARTITION_S = 10


def cpu_and_wall_s(cluster: Cluster, work: Callable[[], object]) -> tuple[float, float]:
    def total() -> float:
        return sum(usage.cpu_s for usage in cluster.usage().values())

    before, started = total(), time.monotonic()
    work()
    return total() - before, time.monotonic() - started


def compare(cluster: Cluster, works: dict[str, Callable[[], object]], count: int) -> dict[str, float]:
    """Returns the median CPU time of each kind of work, in rounds that alternate. The first round is a warm-up."""
    idle_cpu_s, idle_s = cpu_and_wall_s(cluster, lambda: time.sleep(BASELINE_S))

    def cpu_us(work: Callable[[], object]) -> float:
        cpu_s, wall_s = cpu_and_wall_s(cluster, work)
        return (cpu_s - wall_s * idle_cpu_s / idle_s) / count * 1e6

    rounds = [{name: cpu_us(work) for name, work in works.items()} for _ in range(ROUNDS + 1)]
    return {f"{name}_us": round(statistics.median(one[name] for one in rounds[1:]), 1) for name in works}


def load(cluster: Cluster, keyspace: str, keys: int) -> None:
    path = cluster.directory / "tickets.jsonl"
    with path.open("w") as file:
        for number in range(keys):
            value = {"status": random.choice(STATUSES), "updated": random.randrange(keys), "title": os.urandom(30).hex()}
            print(json.dumps({"key": f"ticket/{number:012}", "value": json.dumps(value)}), file=file)
    cluster.kv("-k", keyspace, "import", "--create", "--shards", 5, path)
    cluster.await_compactions()


def redis_puts(cluster: Cluster, node: int, options: list[object], key: str, value: str) -> list[str]:
    address = ["-h", f"{cluster.network}.{node}", "-p", 7403]
    return [*map(str, ["redis-benchmark", "-q", *address, *options, "SET", key, value])]


def measure_puts(cluster: Cluster) -> dict[str, float]:
    members = {f"member{number}": os.urandom(16).hex() for number in range(20)}

    def put(prefix: str, updated: str) -> None:
        value = json.dumps({"status": "open", "updated": updated, **members})
        options = ["-n", PUTS, "-r", PUT_KEYS, "-c", 16, "-P", 4]
        subprocess.run(redis_puts(cluster, 2, options, f"{prefix}/__rand_int__", value), check=True, capture_output=True)

    for prefix in ("same", "moved"):
        cluster.kv("index", "create", prefix, "--prefix", f"{prefix}/", *FIELDS)
    works: dict[str, Callable[[], object]] = {
        "unindexed": lambda: put("plain", "__rand_int__"),
        "same_term": lambda: put("same", "0" * 12),
        "new_term": lambda: put("moved", "__rand_int__"),
    }
    return compare(cluster, works, PUTS)


def measure_build(cluster: Cluster, keys: int) -> dict[str, float]:
    probe = PutProbe(cluster)

    def p99_ms() -> float:
        puts, probe.puts = probe.puts, []
        if not all(is_stored for _, is_stored in puts):
            raise Failure("a concurrent put has failed")
        return round(statistics.quantiles([seconds for seconds, _ in puts], n=100)[-1] * 1e3, 1)

    time.sleep(IDLE_S)
    idle_ms, started = p99_ms(), time.monotonic()
    cluster.kv("index", "create", "by-status", "--prefix", "ticket/", *FIELDS)
    return {"keys_per_s": round(keys / (time.monotonic() - started)), "idle_put_p99_ms": idle_ms, "put_p99_ms": p99_ms()}


def measure_queries(cluster: Cluster, keys: int) -> dict[str, float]:
    load(cluster, "small", SMALL_KEYS)
    for keyspace in ("small", "default"):
        cluster.kv("-k", keyspace, "index", "create", "by-status", "--prefix", "ticket/", *FIELDS)
    cluster.await_compactions()

    def run(keyspace: str, keys: int, line: str) -> None:
        lines = "".join(line.format(random.randrange(keys // 2)) + "\n" for _ in range(QUERIES))
        command = [str(cluster.binaries / "kv"), "-k", keyspace, "--zone", "z2", "shell"]
        subprocess.run(command, input=lines, env=cluster.processes.environment, check=True, capture_output=True, text=True)

    works: dict[str, Callable[[], object]] = {
        "query_20_small": lambda: run("small", SMALL_KEYS, "query by-status open --from {} --limit 20"),
        "query_20": lambda: run("default", keys, "query by-status open --from {} --limit 20"),
        "query_100": lambda: run("default", keys, "query by-status open --from {} --limit 100"),
        "scan_100": lambda: run("default", keys, "scan --from ticket/{:012} --limit 100"),
    }
    return compare(cluster, works, QUERIES)


def verify_faults(cluster: Cluster, keys: int) -> dict[str, float]:
    for one, other, delay in (("z1", "z2", "30ms"), ("z1", "z3", "50ms"), ("z2", "z3", "70ms")):
        cluster.kv("fault", "delay", one, other, delay)
    value = json.dumps({"status": "open", "updated": "__rand_int__"})
    writers = [
        cluster.processes.start(*redis_puts(cluster, node, ["-l", "-r", written, "-c", 1], "ticket/__rand_int__", value))
        for node, written in ((1, keys // 20), (2, keys))
    ]

    started = time.monotonic()
    cluster.kv("index", "create", "by-time", "--prefix", "ticket/", "--field", "updated:number", "--no-wait")
    for zone in ("z2", "z3"):
        cluster.kv("fault", "block", "z1", zone, "--for", f"{PARTITION_S}s")
    time.sleep(PARTITION_S + 1)
    if all(json.loads(line)["ready"] for line in cluster.kv("index", "list", "--json").splitlines()):
        raise Failure("the build has ended before the split; use more keys")
    cluster.kv("keyspace", "alter", "default", "--shards", 10)
    cluster.kv("index", "create", "by-time", "--prefix", "ticket/", "--field", "updated:number")
    seconds = time.monotonic() - started

    for writer in writers:
        if writer.poll() is not None:
            raise Failure("a writer has stopped")
        writer.kill()
    cluster.kv("digest", "--wait", "5m")
    return {"seconds": round(seconds), "conflicts": max(verify_zone(cluster, f"z{zone}") for zone in ZONES)}


def verify_zone(cluster: Cluster, zone: str) -> int:
    """Compares a query with a filtered and sorted scan. Returns the number of its keys in conflict."""
    lowest = 100

    def read(*command: object) -> list[tuple[list[int], str]]:
        """Returns the sorted times of each key's versions, and the key. The rest of a line has ages, which change."""
        lines = cluster.kv("--zone", zone, *command).splitlines()
        return [(sorted(map(int, re.findall(r"updated\W+(\d+)", line))), line.split("\t")[0]) for line in lines]

    matching = [(times, key) for times, key in read("scan", "--prefix", "ticket/") if times[-1] >= lowest]
    expected = sorted(matching, key=lambda entry: (min(updated for updated in entry[0] if updated >= lowest), entry[1]))
    found = read("query", "by-time", "--from", lowest)
    if not expected or found != expected:
        first = next((pair for pair in zip_longest(found, expected) if pair[0] != pair[1]), None)
        raise Failure(f"in {zone}, the query has {len(found)} keys and the scan {len(expected)}; the first difference is {first}")
    return sum(len(times) > 1 for times, _ in expected)


def main() -> None:
    binaries, keys = Path(sys.argv[1]).resolve(), int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
    steps: dict[str, Callable[[Cluster], dict[str, float]]] = {
        "build": lambda cluster: measure_build(cluster, keys),
        "queries": lambda cluster: measure_queries(cluster, keys),
        "puts": measure_puts,
        "faults": lambda cluster: verify_faults(cluster, keys),
    }
    selected = {name: steps[name] for name in os.environ.get("STEPS", " ".join(steps)).split()}
    os.environ["NODE_CONFIG"] = os.environ.get("NODE_CONFIG", "") + "\nallow_fault_injection = true\n"

    if not shutil.which("redis-benchmark"):
        subprocess.run([Path(__file__).resolve().parent.parent / "deploy/prerequisites.sh", "redis-tools"], check=True)

    with closing(Processes("indexes")) as processes:
        cluster = Cluster(processes, binaries)
        cluster.bootstrap()
        if set(selected) != {"puts"}:
            cluster.kv("keyspace", "delete", "default", "--yes")
            load(cluster, "default", keys)
        for name, step in selected.items():
            print(json.dumps({"step": name, **step(cluster)}), flush=True)


if __name__ == "__main__":
    main()
