"""Measures the operations that bulk.sh lists.

Prints one JSON object per operation on standard output, and a table on standard error. CPU time and bytes written are
sums over all nodes, and include the compactions that follow the operation. Wall time does not. Compare CPU time and
bytes between builds, because wall time depends on the other load of the machine. The put_* fields are the latencies of
20 puts per second to another keyspace in z2. With fewer than five million keys, the shards still remember the op id of
every key; see NODE_CONFIG.

Exits with 0 if all data is correct, 1 if data is wrong or an operation failed, and 2 if the set-up failed.
"""

import base64
import json
import os
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

from bulk_cluster import ZONES, Cluster, Failure, PutProbe
from cost_cluster import Processes, Usage

KEYS_DEFAULT = 200_000
CONVERGENCE_TIMEOUT_S = 60
IMPORT = ("import", "records.tsv", "--header", "no")
# Of a million keys, 11,111 have this prefix.
TENANT = "record-10"


class Records:
    """The imported file, and the check that a keyspace has its contents."""

    def __init__(self, cluster: Cluster, keys: int, value_bytes: int) -> None:
        self.cluster, self.keys = cluster, keys
        self.first_digests: dict[str, tuple[str, int]] = {}

        values, self.checksum = random.Random(1), 0
        self.tenant_hashes: list[int] = []
        with (cluster.directory / "records.tsv").open("w") as file:
            for number in range(keys):
                key, value = f"record-{number}", base64.b64encode(values.randbytes(value_bytes)).decode()[:value_bytes]
                file.write(f"{key}\t{value}\n")
                self.checksum += hash((key, value))
                if key.startswith(TENANT):
                    self.tenant_hashes.append(hash((key, value)))

    def remove_tenant(self) -> None:
        self.keys -= len(self.tenant_hashes)
        self.checksum -= sum(self.tenant_hashes)
        self.tenant_hashes.clear()
        self.first_digests.clear()

    def _zone_digests(self, keyspace: str) -> list[tuple[str, int]]:
        result = self.cluster.try_kv("-k", keyspace, "--json", "digest")
        rows = map(json.loads, result.stdout.splitlines() if result.returncode == 0 else [])
        return [(row["digest"], int(row["keys"])) for row in rows]

    def match_digests(self, keyspace: str) -> bool:
        """All zones must have all keys, and the digest that the keyspace had at its first check."""
        deadline = time.monotonic() + CONVERGENCE_TIMEOUT_S
        while len(found := self._zone_digests(keyspace)) != len(ZONES) or len(set(found)) != 1:
            if time.monotonic() > deadline:
                return False
            time.sleep(1)
        return found[0] == self.first_digests.setdefault(keyspace, found[0]) and found[0][1] == self.keys

    def match_export(self, keyspace: str) -> bool:
        path = self.cluster.directory / "exported.jsonl"
        self.cluster.kv("-k", keyspace, "--forward", "export", path)
        with path.open() as file:
            checksum = sum(hash((row["key"], row["value"])) for row in map(json.loads, file))
        path.unlink()
        return checksum == self.checksum


@contextmanager
def profile(cluster: Cluster, name: str) -> Iterator[None]:
    directory = os.environ.get("PERF_DIR")
    if not directory:
        yield
        return

    pids = ",".join(str(process.pid) for process in cluster.nodes.values())
    options = ["-q", "-e", "cpu-clock", "-F", 499, "-p", pids, "-o", f"{directory}/{name}.data"]
    perf = cluster.processes.start("perf", "record", *options)
    yield
    perf.send_signal(signal.SIGINT)
    perf.wait()


def children_cpu_s() -> float:
    """Returns the CPU time of the processes that have ended, which during an operation are those of kv."""
    times = os.times()
    return times.children_user + times.children_system


class Benchmark:
    def __init__(self, cluster: Cluster, keys: int, value_bytes: int) -> None:
        self.cluster, self.kv, self.mode = cluster, cluster.kv, "async"
        self.records = Records(cluster, keys, value_bytes)
        cluster.bootstrap()
        self.probe = PutProbe(cluster)

    @contextmanager
    def measure(
        self, name: str, keyspace: str = "default", by_export: bool = False, new_node: int | None = None
    ) -> Iterator[None]:
        """Measures the body of the `with` statement. The start of `new_node` is part of the measurement."""
        cluster, keys = self.cluster, self.records.keys
        sent_before, before, started = cluster.metric("link_sent_bytes_total"), cluster.usage(), time.monotonic()
        if new_node:
            cluster.join(new_node)

        with profile(cluster, name):
            self.probe.puts.clear()
            client_before_s = children_cpu_s()
            yield
            wall_s, client_s = time.monotonic() - started, children_cpu_s() - client_before_s
            puts = self.probe.summary()
            cluster.await_compactions()
            used = [usage.since(before.get(pid, Usage(0, 0))) for pid, usage in cluster.usage().items()]

        nodes_s, written_bytes = sum(usage.cpu_s for usage in used), sum(usage.written_bytes for usage in used)
        sent_bytes = cluster.metric("link_sent_bytes_total") - sent_before
        row = {
            "operation": name,
            "keys": keys,
            "wall_s": round(wall_s, 1),
            "node_cpu_s": round(nodes_s, 2),
            "client_cpu_s": round(client_s, 2),
            "busiest_node_cpu_s": round(max(usage.cpu_s for usage in used), 2),
            "written_bytes": written_bytes,
            "cross_zone_bytes": sent_bytes,
            "op_ids": cluster.metric("op_ids"),
            "cpu_us_per_key": round((nodes_s + client_s) / keys * 1e6, 1),
            "written_bytes_per_key": round(written_bytes / keys),
            **puts,
            "verified": self.records.match_digests(keyspace) and (not by_export or self.records.match_export(keyspace)),
        }
        print(json.dumps(row))
        print(
            f"{name:15} {wall_s:6.1f} s {nodes_s:7.1f} + {client_s:4.1f} s of CPU (nodes + kv)"
            f" {written_bytes / 1e6:7.0f} MB written {sent_bytes / 1e6:6.0f} MB between zones",
            file=sys.stderr,
        )
        if not row["verified"]:
            raise Failure(f"the data is wrong after {name}")

    def _alter(self, mode: str) -> None:
        if mode != self.mode:
            self.kv("keyspace", "alter", "default", "--mode", mode, *(["--home", "z2"] if mode == "snapshot" else []))
            self.mode = mode
            self.cluster.settle()

    def _prepare(self, mode: str) -> None:
        self._alter(mode)
        self.cluster.await_compactions()

    def _delete(self, keyspace: str) -> None:
        self.kv("keyspace", "delete", keyspace, "--yes")
        # The nodes delete and purge the data in the background, which must not count toward the next operation.
        time.sleep(13)
        self.cluster.await_compactions()

    def import_by_puts(self) -> None:
        with self.measure("import", by_export=True):
            self.kv(*IMPORT)
            self.kv("lag", "--wait", "30m")

    def first_import(self) -> None:
        if "--create" not in self.kv("import", "--help"):
            print("first-import is skipped, because this kv has no `import --create`", file=sys.stderr)
            return

        with self.measure("first-import", "imported", by_export=True):
            self.kv("-k", "imported", *IMPORT, "--create", "--sort-dir", self.cluster.directory)
        self._delete("imported")

    def _create_backup(self) -> None:
        self.kv("-k", "default", "backup", "create", "backup")

    def backup(self) -> None:
        with self.measure("backup"):
            self._create_backup()

    def restore(self) -> None:
        if not (self.cluster.directory / "backup").exists():
            self._create_backup()

        with self.measure("restore", "restored", by_export=True):
            self.kv("restore", "backup", "-k", "default", "--as", "restored")
        self._delete("restored")

    def restore_prefix(self) -> None:
        if not (self.cluster.directory / "backup").exists():
            self._create_backup()
        self.kv("delete", "--prefix", TENANT, "--yes")
        # A digest covers the ids of the writes.
        self.records.first_digests.clear()

        with self.measure("restore-prefix", by_export=True):
            self.kv("restore", "backup", "--prefix", TENANT, "--into", "default", "--yes")

    def erase(self) -> None:
        self.cluster.await_compactions()
        with self.measure("erase", by_export=True):
            self.kv("erase", "--prefix", TENANT, "--yes")
            self.records.remove_tenant()

    def add_node(self) -> None:
        address = self.cluster.address
        self.kv("node", "add", "n4", "--in", "z1", "--addr", address(4, 7400), "--peer-addr", address(4, 7401))
        with self.measure("add-node", new_node=4):
            self.kv("node", "drain", "n1")
            self.cluster.settle()

        self.kv("node", "remove", "n1", "--yes")
        self.cluster.stop(1)

    def rebuild(self, name: str, mode: str) -> None:
        self._prepare(mode)
        self.cluster.settle()
        self.cluster.wipe(3)
        with self.measure(name, new_node=3):
            self.cluster.settle()

    def change_mode(self, before: str, after: str) -> None:
        self._prepare(before)
        with self.measure(f"alter-{after}"):
            self._alter(after)

    def split(self) -> None:
        self._prepare("async")
        with self.measure("split", by_export=True):
            self.kv("keyspace", "alter", "default", "--shards", 15)
            self.cluster.settle()


OPERATIONS: dict[str, Callable[[Benchmark], None]] = {
    "first-import": Benchmark.first_import,
    "backup": Benchmark.backup,
    "restore": Benchmark.restore,
    "restore-prefix": Benchmark.restore_prefix,
    "add-node": Benchmark.add_node,
    "rebuild": lambda benchmark: benchmark.rebuild("rebuild", "async"),
    "alter-sync": lambda benchmark: benchmark.change_mode("async", "sync"),
    "rebuild-sync": lambda benchmark: benchmark.rebuild("rebuild-sync", "sync"),
    "alter-snapshot": lambda benchmark: benchmark.change_mode("sync", "snapshot"),
    "mirror": lambda benchmark: benchmark.rebuild("mirror", "snapshot"),
    "alter-async": lambda benchmark: benchmark.change_mode("snapshot", "async"),
    "split": Benchmark.split,
    "erase": Benchmark.erase,
}


def fail(code: int, message: object) -> NoReturn:
    print(f"bulk: {message}", file=sys.stderr)
    sys.exit(code)


def positive_number(name: str, text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        fail(2, f"{name} must be a positive number, not {text!r}")
    return int(text)


def main(arguments: list[str]) -> None:
    if len(arguments) not in (1, 2):
        fail(2, "usage: bulk.sh BIN_DIR [KEYS]")
    keys = positive_number("KEYS", arguments[1]) if arguments[1:] else KEYS_DEFAULT
    value_bytes = positive_number("VALUE_BYTES", os.environ.get("VALUE_BYTES", "100"))
    names = os.environ.get("OPERATIONS", " ".join(OPERATIONS)).split()
    if unknown := [name for name in names if name not in OPERATIONS]:
        fail(2, f"unknown operation {unknown[0]}; choose from: {' '.join(OPERATIONS)}")

    signal.signal(signal.SIGTERM, lambda *_: fail(2, "terminated"))
    processes, failure_code = Processes("bulk"), 2
    try:
        benchmark = Benchmark(Cluster(processes, Path(arguments[0]).resolve()), keys, value_bytes)

        failure_code = 1
        benchmark.import_by_puts()
        for name in names:
            OPERATIONS[name](benchmark)
    except (Failure, OSError) as error:
        fail(failure_code, error)
    finally:
        if os.environ.get("KEEP"):
            processes.stop()
            print("data and logs:", processes.directory, file=sys.stderr)
        else:
            processes.close()


if __name__ == "__main__":
    main(sys.argv[1:])
