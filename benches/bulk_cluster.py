"""The cluster that bulk.py measures: three zones of one node with one core thread, whose nodes can be replaced."""

import os
import random
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from cost_cluster import HTTP, Processes, Usage, process_usage

ZONES = (1, 2, 3)
START_TIMEOUT_S = 60
OPERATION_TIMEOUT_S = 1800
COMPACTION_TIMEOUT_S = 60
# Nodes that write less than this in a second have no compaction running.
IDLE_BYTES_PER_S = 1_000_000
PROBE_INTERVAL_S = 0.05


class Failure(Exception):
    """An operation failed, or left wrong data."""


def wait_until(condition: Callable[[], bool], seconds: float = OPERATION_TIMEOUT_S) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {seconds} s")
        time.sleep(0.25)


class Cluster:
    """Node `n1` is in zone `z1`, and so on. `n2` is never replaced, so it serves all clients."""

    def __init__(self, processes: Processes, binaries: Path) -> None:
        self.processes, self.binaries, self.directory = processes, binaries, processes.directory
        self.network = f"127.102.{random.randrange(20, 220)}"
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        processes.environment["KV_ENDPOINTS"] = self.address(2, 7400)

    def address(self, node: int, port: int) -> str:
        return f"{self.network}.{node}:{port}"

    def bootstrap(self) -> None:
        text = 'cluster = "bulk"\n' + "".join(f'[[zone]]\nname = "z{zone}"\n' for zone in ZONES)
        for node in ZONES:
            text += f'[[node]]\nname = "n{node}"\nid = {node}\nzone = "z{node}"\n'
            text += f'addr = "{self.address(node, 7400)}"\npeer_addr = "{self.address(node, 7401)}"\n'
        (self.directory / "cluster.toml").write_text(text)

        for node in ZONES:
            self._start(node)
        wait_until(lambda: all(map(self._is_ready, ZONES)) and self._is_healthy(), START_TIMEOUT_S)

    def _start(self, node: int) -> None:
        config = self.directory / f"n{node}.toml"
        settings = f'listen_metrics = "{self.address(node, 7402)}"\nredis_databases = ["default", "probe"]\n'
        config.write_text(settings + os.environ.get("NODE_CONFIG", ""))

        # The cluster file is out of date once a node has been added.
        is_original = max([node, *self.nodes]) in ZONES
        origin = f"--cluster={self.directory}/cluster.toml" if is_original else f"--join={self.address(2, 7401)}"
        options = [f"--config={config}", origin, f"--node=n{node}", f"--data={self.directory}/d{node}"]
        options += ["--core-threads=1", f"--redis-addr={self.address(node, 7403)}"]
        with self._log(node).open("wb") as log:
            self.nodes[node] = self.processes.start(self.binaries / "kv-node", *options, log=log)

    def _log(self, node: int) -> Path:
        return self.directory / f"n{node}.log"

    def _is_ready(self, node: int) -> bool:
        log = self._log(node).read_text()
        if self.nodes[node].poll() is not None:
            raise Failure(f"node n{node} exited:\n{log}")
        return "READY" in log

    def _is_healthy(self) -> bool:
        return self.try_kv("health").returncode == 0

    def join(self, node: int) -> None:
        self._start(node)
        wait_until(lambda: self._is_ready(node))

    def stop(self, node: int) -> None:
        process = self.nodes.pop(node)
        process.kill()
        process.wait()

    def wipe(self, node: int) -> None:
        self.stop(node)
        shutil.rmtree(self.directory / f"d{node}")

    def try_kv(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        command = [str(self.binaries / "kv"), "--timeout", "60s", *map(str, arguments)]
        environment = self.processes.environment
        return subprocess.run(
            command, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True
        )

    def kv(self, *arguments: object) -> str:
        result = self.try_kv(*arguments)
        if result.returncode != 0:
            raise Failure(f"kv {' '.join(map(str, arguments))} failed:\n{result.stdout}{result.stderr}")
        return result.stdout

    def settle(self) -> None:
        self.kv("node", "settle", "--wait", "30m")
        wait_until(self._is_healthy)

    def metric(self, name: str) -> int:
        """Returns the sum of a metric over all nodes and labels."""
        total, prefixes = 0.0, (f"meridian_{name} ", f"meridian_{name}{{")
        for node in self.nodes:
            with HTTP.open(f"http://{self.address(node, 7402)}/metrics", timeout=30) as response:
                lines = response.read().decode().splitlines()
            total += sum(float(line.split()[-1]) for line in lines if line.startswith(prefixes))
        return int(total)

    def usage(self) -> dict[int, Usage]:
        """Returns the usage of each running node, by its process id."""
        return {process.pid: process_usage(process.pid) for process in self.nodes.values()}

    def await_compactions(self) -> None:
        def written_bytes() -> int:
            return sum(usage.written_bytes for usage in self.usage().values())

        for _ in range(COMPACTION_TIMEOUT_S):
            before = written_bytes()
            time.sleep(1)
            if written_bytes() - before < IDLE_BYTES_PER_S:
                return


class PutProbe:
    """Sends 20 puts per second to a keyspace of its own in z2, and records their latencies."""

    def __init__(self, cluster: Cluster) -> None:
        cluster.kv("keyspace", "create", "probe", "--shards", 1, "--zones", "z2")
        cluster.settle()

        # The seconds that each put took, and whether it was stored.
        self.puts: list[tuple[float, bool]] = []
        self.error: OSError | None = None
        threading.Thread(target=self._run, args=[f"{cluster.network}.2"], daemon=True).start()

    def _run(self, host: str) -> None:
        try:
            connection = socket.create_connection((host, 7403), 60)
            replies = connection.makefile("rb")
            connection.sendall(b"SELECT 1\r\n")
            replies.readline()
            while True:
                started = time.monotonic()
                connection.sendall(b"SET probe 1\r\n")
                is_stored = replies.readline().startswith(b"+")
                self.puts.append((time.monotonic() - started, is_stored))
                time.sleep(PROBE_INTERVAL_S)
        except OSError as error:
            self.error = error

    def summary(self) -> dict[str, int]:
        """Summarizes the puts since `puts` was last cleared."""
        if self.error:
            raise Failure(f"the concurrent puts have stopped: {self.error}")

        puts = sorted(self.puts) or [(0.0, True)]
        return {
            "put_p99_ms": round(puts[len(puts) * 99 // 100][0] * 1e3),
            "put_max_ms": round(puts[-1][0] * 1e3),
            "puts_failed": sum(not is_stored for _, is_stored in puts),
        }
