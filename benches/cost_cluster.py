"""The clusters that cost.py measures: three nodes with one core thread each, in one zone or in three."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import IO

START_TIMEOUT_S = 30
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Processes:
    """The processes and files of one benchmark, which end with it."""

    def __init__(self, name: str) -> None:
        cache = Path(os.environ.get("MERIDIAN_CACHE") or Path.home() / ".cache/meridian")
        cache.mkdir(parents=True, exist_ok=True)
        # Not in /tmp, which may be in memory, where fsync costs nothing.
        self.directory = Path(tempfile.mkdtemp(prefix=f"{name}.", dir=cache))
        self.children: list[subprocess.Popen[bytes]] = []

        # A profile or variable of the user must not point kv at another cluster.
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("KV_")}
        self.environment.update(XDG_CONFIG_HOME=str(self.directory), XDG_STATE_HOME=str(self.directory))

    def start(self, *command: object, log: IO[bytes] | None = None) -> subprocess.Popen[bytes]:
        """Starts a process. Without `log`, only its errors are shown."""
        arguments = [str(argument) for argument in command]
        output = log or subprocess.DEVNULL
        child = subprocess.Popen(arguments, env=self.environment, stdin=subprocess.DEVNULL, stdout=output, stderr=log)
        self.children.append(child)
        return child

    def stop(self) -> None:
        for child in self.children:
            child.kill()
            child.wait()

    def close(self) -> None:
        self.stop()
        shutil.rmtree(self.directory)


@dataclass(frozen=True)
class Usage:
    """The resources that one process has used."""

    cpu_s: float
    written_bytes: int

    def since(self, earlier: "Usage") -> "Usage":
        return Usage(self.cpu_s - earlier.cpu_s, self.written_bytes - earlier.written_bytes)


def process_usage(pid: int) -> Usage:
    process = Path(f"/proc/{pid}")
    ticks = sum(map(int, (process / "stat").read_text().rsplit(")", 1)[1].split()[11:13]))
    io = dict(line.split(": ") for line in (process / "io").read_text().splitlines())
    return Usage(ticks / os.sysconf("SC_CLK_TCK"), int(io["write_bytes"]))


@dataclass(frozen=True)
class Counters:
    """What all nodes of a cluster together have done."""

    operations: float
    cpu_us: float
    written_bytes: int


class Cluster:
    def __init__(self, processes: Processes, binary: Path, zones: int) -> None:
        first = len(processes.children) + 1
        self.hosts = [f"127.101.{os.getpid() % 250 + 1}.{first + number}" for number in range(3)]
        self.directory = Path(tempfile.mkdtemp(dir=processes.directory))
        self._write_cluster_file(zones)

        self.nodes: list[subprocess.Popen[bytes]] = []
        for number, host in enumerate(self.hosts):
            options = [f"--cluster={self.directory}/cluster.toml", f"--node=n{number}", "--core-threads=1"]
            options += [f"--data={self.directory}/n{number}", f"--redis-addr={host}:7403"]
            with self._log(number).open("wb") as log:
                self.nodes.append(processes.start(binary, *options, log=log))

    def _log(self, number: int) -> Path:
        return self.directory / f"n{number}.log"

    def _write_cluster_file(self, zones: int) -> None:
        text = 'cluster = "cost"\n' + "".join(f'[[zone]]\nname = "z{zone}"\n' for zone in range(zones))
        for number, host in enumerate(self.hosts):
            text += f'[[node]]\nname = "n{number}"\nid = {number + 1}\nzone = "z{number % zones}"\n'
            text += f'addr = "{host}:7400"\npeer_addr = "{host}:7401"\nmetrics_addr = "{host}:7402"\n'
        (self.directory / "cluster.toml").write_text(text)

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        for number, node in enumerate(self.nodes):
            while not re.search("^READY", log := self._log(number).read_text(), re.MULTILINE):
                if time.monotonic() > deadline or node.poll() is not None:
                    sys.exit("a node did not start:\n" + log[-1000:])
                time.sleep(0.1)

    def stop(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()
        shutil.rmtree(self.directory)

    def counters(self, kind: str) -> Counters:
        """Counts only the successful operations of `kind`."""
        operations, cpu_s, written_bytes = 0.0, 0.0, 0
        for host, node in zip(self.hosts, self.nodes):
            with HTTP.open(f"http://{host}:7402/metrics", timeout=10) as response:
                lines = response.read().decode().splitlines()
            for line in lines:
                if line.startswith("meridian_requests_total") and f'kind="{kind}"' in line and 'outcome="ok"' in line:
                    operations += float(line.split()[-1])

            usage = process_usage(node.pid)
            cpu_s += usage.cpu_s
            written_bytes += usage.written_bytes
        return Counters(operations, cpu_s * 1e6, written_bytes)
