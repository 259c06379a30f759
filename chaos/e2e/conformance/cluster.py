"""A cluster of kv-node processes on loopback addresses of its own.

Other checks import this file as `conformance.cluster`, so it must not import the modules beside it.
"""

import random
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

CLIENT_PORT, PEER_PORT, METRICS_PORT, REDIS_PORT, CONSOLE_PORT, BACKEND_PORT, BALANCER_PORT = PORTS = range(7400, 7407)
# For each mode, HAProxy's name for it and the options of both sides. In HTTP/2 mode, it picks a node for every call.
BALANCER_MODES = {"tcp": ("tcp", ""), "http2": ("http", "proto h2")}


@dataclass(frozen=True)
class Topology:
    name: str
    zones: tuple[str, ...]
    nodes_per_zone: int
    # The name of a further zone, which is a witness with one node.
    witness: str | None = None
    # The mode of a load balancer. The nodes then do not listen on the addresses that they advertise to clients.
    balancer: str | None = None


@dataclass
class Node:
    name: str
    zone: str
    host: str
    process: subprocess.Popen | None = None
    # Whether clients may use the node.
    is_up: bool = False
    # The environment of its process, if that differs from ours.
    environment: dict[str, str] | None = None


class CommandFailed(Exception):
    """A kv command exited with a code other than 0."""


def wait_until(condition: Callable[[], object], description: str, seconds: float = 10) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {description}")
        time.sleep(0.1)


def free_subnet(hosts: int) -> str:
    """Returns the first three bytes of a loopback subnet in which nothing listens on the nodes' ports."""
    for _ in range(100):
        subnet = f"127.{random.randrange(20, 220)}.{random.randrange(1, 250)}"
        try:
            for host in range(1, hosts + 1):
                for port in PORTS:
                    socket.create_server((f"{subnet}.{host}", port)).close()
        except OSError:
            continue
        return subnet
    raise OSError("found no loopback subnet with free ports")


def start_balancer(mode: str, address: str, backends: list[str], health_port: int, directory: Path) -> subprocess.Popen:
    """Starts an HAProxy in front of `backends`."""
    name, protocol = BALANCER_MODES[mode]
    lines = ["global", "maxconn 2000", "listen meridian", f"mode {name}", f"bind {address} {protocol}", "balance roundrobin"]
    lines += ["timeout connect 1s", "timeout client 1h", "timeout server 1h", "option redispatch 1", "option httpchk GET /readyz"]
    lines += [f"default-server check port {health_port} check-proto h1 inter 1s fall 2 rise 1"]
    lines += [f"server n{number} {backend} {protocol}" for number, backend in enumerate(backends, 1)]
    (directory / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    with open(directory / "haproxy.log", "a") as log:
        return subprocess.Popen(["haproxy", "-f", "haproxy.cfg"], cwd=directory, stdout=log, stderr=log)


class Cluster:
    def __init__(self, topology: Topology, directory: Path, redis_databases: list[str], settings: str = ""):
        self.topology = topology
        self.directory = directory
        self.redis_databases = redis_databases
        self.settings = settings
        self.balancer: subprocess.Popen | None = None
        zones = [zone for zone in topology.zones for _ in range(topology.nodes_per_zone)]
        zones += [topology.witness] if topology.witness else []
        subnet = free_subnet(len(zones))
        self.nodes = [Node(f"n{number}", zone, f"{subnet}.{number}") for number, zone in enumerate(zones, 1)]

    def __enter__(self) -> "Cluster":
        lines = ['cluster = "conformance"']
        for zone in self.topology.zones:
            lines += ["[[zone]]", f'name = "{zone}"']
        if self.topology.witness:
            lines += ["[[zone]]", f'name = "{self.topology.witness}"', "witness = true"]
        for number, node in enumerate(self.nodes, 1):
            lines += ["[[node]]", f'name = "{node.name}"', f"id = {number}", f'zone = "{node.zone}"']
            lines += [f'addr = "{node.host}:{CLIENT_PORT}"', f'peer_addr = "{node.host}:{PEER_PORT}"']
            lines += [f'metrics_addr = "{node.host}:{METRICS_PORT}"']
        (self.directory / "cluster.toml").write_text("\n".join(lines))
        try:
            for node in self.nodes:
                self.start(node)
            if mode := self.topology.balancer:
                # HAProxy starts with every backend up, and would remove them all after its first checks.
                wait_until(lambda: all(map(self.is_ready, self.nodes)), "the nodes to become ready", 90)
                backends = [f"{node.host}:{BACKEND_PORT}" for node in self.nodes]
                self.balancer = start_balancer(mode, self.endpoints("")[0], backends, METRICS_PORT, self.directory)
            self.wait_until_healthy()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if self.balancer:
            self.balancer.kill()
            self.balancer.wait()
        for node in self.nodes:
            if node.process:
                self.kill(node)

    def start(self, node: Node) -> None:
        listen = f'listen = "{node.host}:{BACKEND_PORT}"' if self.topology.balancer else ""
        (self.directory / f"{node.name}.toml").write_text(f"{listen}\nredis_databases = {self.redis_databases}\n{self.settings}")

        # Two cores per node, so that requests also cross cores.
        command = ["kv-node", "--config", f"{node.name}.toml", "--cluster", "cluster.toml", "--core-threads", "2"]
        command += ["--node", node.name, "--data", node.name]
        command += ["--redis-addr", f"{node.host}:{REDIS_PORT}", "--console-addr", f"{node.host}:{CONSOLE_PORT}"]
        with open(self.directory / f"{node.name}.log", "a") as log:
            node.process = subprocess.Popen(command, cwd=self.directory, env=node.environment, stdout=log, stderr=log)
        node.is_up = True

    def kill(self, node: Node) -> None:
        node.is_up = False
        node.process.kill()
        node.process.wait()

    def stop(self, node: Node) -> None:
        node.is_up = False
        node.process.terminate()
        if code := node.process.wait(timeout=30):
            raise CommandFailed(f"{node.name} exited with {code} after SIGTERM")

    def freeze(self, node: Node) -> None:
        node.is_up = False
        node.process.send_signal(signal.SIGSTOP)

    def thaw(self, node: Node) -> None:
        node.process.send_signal(signal.SIGCONT)
        node.is_up = True

    def live_nodes(self, zone: str) -> list[Node]:
        return [node for node in self.nodes if node.zone == zone and node.is_up]

    def endpoints(self, zone: str) -> list[str]:
        if self.topology.balancer:
            return [f"{self.nodes[0].host}:{BALANCER_PORT}"]
        return [f"{node.host}:{CLIENT_PORT}" for node in self.live_nodes(zone)]

    def try_kv(self, *arguments: str, endpoint: str | None = None) -> subprocess.CompletedProcess:
        """Runs kv through the first zone, or through one node."""
        endpoints = endpoint or ",".join(self.endpoints(self.topology.zones[0]))
        zone = ["--zone", self.topology.zones[0]] if self.topology.balancer and arguments[0] == "console" else []
        command = ["kv", "--endpoints", endpoints, *zone, *arguments]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=90)

    def kv(self, *arguments: str, endpoint: str | None = None) -> str:
        result = self.try_kv(*arguments, endpoint=endpoint)
        if result.returncode:
            errors = [line for line in result.stderr.splitlines() if not line.startswith("note:")]
            raise CommandFailed(f"kv {arguments[0]} exited with {result.returncode}: {' '.join(errors)}")
        return result.stdout

    def headline(self) -> str:
        return self.try_kv("status").stdout.partition("\n")[0]

    def is_ready(self, node: Node, query: str = "") -> bool:
        """Returns whether the node's /readyz succeeds, as a load balancer would see it."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(f"http://{node.host}:{METRICS_PORT}/readyz{query}", timeout=3).close()
        except (urllib.error.URLError, TimeoutError):
            return False
        return True

    def wait_until_healthy(self) -> None:
        wait_until(lambda: self.try_kv("health").returncode == 0, "kv health to succeed", 90)
