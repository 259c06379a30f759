"""Measures the workloads of cost.sh on two builds in turn.

For each workload it prints the ratios new/old of the nodes' CPU time per operation, of the bytes that they write per
operation (`write_bytes` in /proc/PID/io), and of the rate, and then a verdict. Only ratios hold, because the machine's
speed changes. Other load changes the size of batches, so the machine must be quiet.

Exits with 1 if an operation has failed, and with 2 for invalid arguments. A difference is no failure.
"""

import os
import signal
import subprocess
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NoReturn

import cost_report
from cost_cluster import Cluster, Processes
from cost_report import Measurement

# Leaders may move for the first 20 s, and the cost depends on the number of nodes that lead.
SETTLE_S = 30


@dataclass(frozen=True)
class Workload:
    # `zone` has one zone, `zones` has three, and `large` has one with a million keys.
    cluster: str
    operation: str
    seconds: int
    value_bytes: int = 100
    in_flight: int = 64
    keys: int = 5000
    keyspace: str = "default"


WORKLOADS = {
    "put": Workload("zone", "put", seconds=3),
    "put-1": Workload("zone", "put", seconds=1, in_flight=1),
    "put-1024": Workload("zone", "put", seconds=2, in_flight=1024),
    "get": Workload("zone", "get", seconds=2),
    "redis-set": Workload("zone", "redis", seconds=2, in_flight=800, keys=100_000),
    "put-1k": Workload("zone", "put", seconds=4, value_bytes=1024),
    "async": Workload("zones", "put", seconds=2),
    "sync": Workload("zones", "put", seconds=2, keyspace="sync"),
    "put-large": Workload("large", "put", seconds=4, keys=1_000_000),
}


class Comparison:
    def __init__(self, processes: Processes, builds: dict[str, Path], clients: Path) -> None:
        self.processes = processes
        self.builds = builds
        self.clients = clients
        self.has_failed = False

    def start_load(self, cluster: Cluster, load: Workload) -> subprocess.Popen[bytes]:
        if load.operation == "redis":
            options: list[object] = ["-h", cluster.hosts[0], "-p", 7403, "-t", "set", "-r", load.keys]
            options += ["-d", load.value_bytes, "-P", 16, "-c", load.in_flight // 16, "-n", 10**9, "-q"]
            with (cluster.directory / "redis-benchmark.log").open("wb") as log:
                return self.processes.start("redis-benchmark", *options, log=log)

        addresses = ",".join(f"addr={host}:7400" for host in cluster.hosts)
        options = [f"--store=kind=meridian,zone=z0,keyspace={load.keyspace},{addresses}", f"--keys={load.keys}"]
        options += [f"--workloads={load.operation}", f"--value-bytes={load.value_bytes}", f"--seconds={load.seconds}"]
        options += [f"--in-flight={load.in_flight}", "--rounds=1", "--warm-up-seconds=0"]
        return self.processes.start(self.clients / "kv-bench", "compare", *options)

    def measure(self, cluster: Cluster, load: Workload) -> Measurement:
        kind = "get" if load.operation == "get" else "put"
        client = self.start_load(cluster, load)
        if kind == "get":
            time.sleep(0.8)  # The client first writes the keys.
        before, began = cluster.counters(kind), time.monotonic()

        if load.operation == "redis":
            time.sleep(load.seconds)
            if client.poll() is not None:
                sys.exit("redis-benchmark has stopped:\n" + (cluster.directory / "redis-benchmark.log").read_text())
            client.kill()
            client.wait()
        else:
            self.has_failed |= client.wait(60) != 0
        seconds = time.monotonic() - began

        time.sleep(0.2)  # Include the work that the load has left behind.
        after = cluster.counters(kind)
        operations = after.operations - before.operations
        if operations == 0:
            sys.exit(f"no {load.operation} has succeeded")
        cpu_us, written_bytes = after.cpu_us - before.cpu_us, after.written_bytes - before.written_bytes
        return Measurement(operations, cpu_us / operations, written_bytes, operations / seconds)

    def start_clusters(self, shape: str) -> dict[str, Cluster]:
        zones = 3 if shape == "zones" else 1
        clusters = {build: Cluster(self.processes, path / "kv-node", zones) for build, path in self.builds.items()}
        for cluster in clusters.values():
            cluster.wait_until_ready()
        settled = time.monotonic() + SETTLE_S

        preparations = []
        for cluster in clusters.values():
            if shape == "large":
                # Before it measures gets, the client writes every key once.
                fill = replace(WORKLOADS["put-large"], operation="get", seconds=1)
                preparations.append(self.start_load(cluster, fill))
            elif shape == "zones":
                create = [f"--endpoints={cluster.hosts[0]}:7400", "keyspace", "create", "sync", "--mode=sync"]
                preparations.append(self.processes.start(self.clients / "kv", *create, "--home=z0"))
        if any(process.wait(600) for process in preparations):
            sys.exit("a cluster could not be prepared")

        time.sleep(max(2, settled - time.monotonic()))
        return clusters

    def run(self, names: list[str], rounds: int) -> dict[tuple[str, str], list[Measurement]]:
        """Returns the measurements of each workload and build."""
        results: dict[tuple[str, str], list[Measurement]] = {}
        for shape in dict.fromkeys(WORKLOADS[name].cluster for name in names):
            clusters = self.start_clusters(shape)
            for name in (name for name in names if WORKLOADS[name].cluster == shape):
                for number in range(rounds):
                    for build in sorted(clusters, reverse=number % 2 == 1):
                        results.setdefault((name, build), []).append(self.measure(clusters[build], WORKLOADS[name]))
                print(f"measured {name}", file=sys.stderr)
            for cluster in clusters.values():
                cluster.stop()
        return results


def reject(message: str) -> NoReturn:
    print(f"cost.sh: {message}", file=sys.stderr)
    sys.exit(2)


def parse_plan(names: list[str]) -> tuple[list[str], int]:
    """Returns the workloads and the number of rounds."""
    if unknown := [name for name in names if name not in WORKLOADS]:
        reject(f"{unknown[0]} is not a workload; choose from: {' '.join(WORKLOADS)}")
    rounds = os.environ.get("ROUNDS") or "8"
    if not rounds.isdecimal() or int(rounds) < cost_report.ROUNDS_MIN:
        reject(f"ROUNDS={rounds} is not a number of at least {cost_report.ROUNDS_MIN}")
    return list(dict.fromkeys(names or WORKLOADS)), int(rounds)


def main(arguments: list[str]) -> int:
    if arguments[:1] == ["--check"]:
        parse_plan(arguments[1:])
        return 0
    if len(arguments) < 2:
        reject("usage: cost.sh NEW_BIN_DIR OLD_BIN_DIR [WORKLOAD...]")
    names, rounds = parse_plan(arguments[2:])

    builds = {"new": Path(arguments[0]).resolve(), "old": Path(arguments[1]).resolve()}
    clients = Path(os.environ.get("LOAD_BIN_DIR") or builds["old"]).resolve()
    for program in builds["new"] / "kv-node", builds["old"] / "kv-node", clients / "kv", clients / "kv-bench":
        if not os.access(program, os.X_OK):
            reject(f"{program} does not exist")

    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    comparison = Comparison(Processes("cost"), builds, clients)
    try:
        results = comparison.run(names, rounds)
    finally:
        comparison.processes.close()

    reports = [
        cost_report.compare(name, results[name, "new"], results[name, "old"], WORKLOADS[name].operation != "get")
        for name in names
    ]
    print(cost_report.HEADER, *(row for row, _ in reports), *(verdict for _, verdict in reports), sep="\n")
    if comparison.has_failed:
        print("SOME OPERATIONS FAILED")
    return int(comparison.has_failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
