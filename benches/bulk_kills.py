"""Kills nodes while they build and ingest tables, and verifies the data after each bulk operation.

    bulk_kills.py BIN_DIR [KEYS]

Exits with 0 if all data is correct and each operation met a kill, and otherwise with 1.
"""

import random
import signal
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from bulk import IMPORT, Records
from bulk_cluster import ZONES, Cluster, Failure
from cost_cluster import Processes

KEYS_DEFAULT = 600_000
KILLS_PER_OPERATION = 4
POLL_S = 0.001


class Killer:
    """Kills a node that has a table in its directory of loads, and restarts it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.kills = 0
        self.error: Exception | None = None
        self.is_done = threading.Event()

    def _table_of(self, node: int) -> Path | None:
        return next((self.cluster.directory / f"d{node}/store/loads").glob("*.sst"), None)

    def _kill_at(self, node: int, table: Path) -> None:
        # Every other kill waits for the second link, which RocksDB creates when it begins to ingest the file.
        try:
            while self.kills % 2 == 1 and table.stat().st_nlink == 1:
                pass
        except FileNotFoundError:
            pass

        self.cluster.stop(node)
        self.kills += 1
        self.cluster.join(node)

    def run(self) -> None:
        try:
            while self.kills < KILLS_PER_OPERATION and not self.is_done.wait(POLL_S):
                node = random.choice(ZONES)
                if node in self.cluster.nodes and (table := self._table_of(node)):
                    self._kill_at(node, table)
        except (Failure, OSError) as error:
            self.error = error


def check(records: Records, name: str, operation: Callable[[], object]) -> None:
    cluster, started = records.cluster, time.monotonic()
    killer = Killer(cluster)
    thread = threading.Thread(target=killer.run)
    thread.start()
    try:
        operation()
        cluster.settle()
    finally:
        killer.is_done.set()
        thread.join()

    if killer.error:
        raise Failure(f"{name}: {killer.error}")
    cluster.settle()
    if not (records.match_digests("data") and records.match_export("data")):
        raise Failure(f"the data is wrong after {name}")
    if killer.kills == 0:
        raise Failure(f"no node built a table during {name}; use more keys")
    print(f"{name}: correct after {killer.kills} kills, in {time.monotonic() - started:.0f} s", flush=True)


def run(cluster: Cluster, keys: int) -> None:
    records = Records(cluster, keys, 100)
    cluster.bootstrap()
    cluster.settle()
    cluster.processes.environment["KV_ENDPOINTS"] = ",".join(cluster.address(node, 7400) for node in ZONES)

    def alter(*options: object) -> None:
        cluster.kv("keyspace", "alter", "data", "--wait", "10m", *options)

    def replace_disk() -> None:
        cluster.wipe(3)
        cluster.join(3)

    create = ("--create", "--shards", 3, "--sort-dir", cluster.directory)
    check(records, "first import", lambda: cluster.kv("-k", "data", *IMPORT, *create))
    check(records, "split", lambda: alter("--shards", 9))
    check(records, "alter to sync", lambda: alter("--mode", "sync"))
    replace_disk()
    check(records, "Raft snapshots", lambda: None)
    check(records, "alter to snapshot", lambda: alter("--mode", "snapshot", "--home", "z2"))
    replace_disk()
    check(records, "first mirror copy", lambda: None)


def main(arguments: list[str]) -> None:
    if len(arguments) not in (1, 2):
        sys.exit("usage: bulk_kills.py BIN_DIR [KEYS]")

    signal.signal(signal.SIGTERM, lambda *_: sys.exit("bulk-check: terminated"))
    processes = Processes("bulk-check")
    try:
        run(Cluster(processes, Path(arguments[0]).resolve()), int(arguments[1]) if arguments[1:] else KEYS_DEFAULT)
    except (Failure, OSError) as error:
        sys.exit(f"bulk-check: {error}\nnode logs and data: {processes.directory}")
    finally:
        processes.stop()
    processes.close()


if __name__ == "__main__":
    main(sys.argv[1:])
