"""A cluster of containers on an internal Docker network of its own."""

import ipaddress
import json
import os
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

CLIENT_PORT, PEER_PORT, REDIS_PORT = 7400, 7401, 7403
# The keyspace of each Redis database, through which the load writes.
KEYSPACES = ["orders", "ledger", "carts", "pages"]


@dataclass(frozen=True)
class Node:
    name: str
    zone: str
    host: str


def run(*command: str, codes: tuple[int, ...] = (0,)) -> str:
    """Runs a command, and returns its output. Fails unless it exits with one of `codes`."""
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=360)
    if result.returncode not in codes:
        raise RuntimeError(f"{' '.join(command)} exited with {result.returncode}: {result.stdout}{result.stderr}")
    return result.stdout


def retry(action: Callable[[], str], seconds: float = 120) -> str:
    """Repeats `action` until it does not fail."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return action()
        except RuntimeError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


class Cluster:
    def __init__(self, directory: Path, sizes: dict[str, int], witness: str | None = None) -> None:
        self.directory = directory
        self.sizes = sizes
        self.witness = witness
        self.network = f"meridian-drill-{os.getpid()}"
        self.nodes: list[Node] = []
        self.running: list[Node] = []

    def __enter__(self) -> "Cluster":
        # Fixed addresses need an explicit subnet, so the one that Docker chooses is requested again.
        run("docker", "network", "create", "--internal", self.network)
        subnet = json.loads(run("docker", "network", "inspect", self.network))[0]["IPAM"]["Config"][0]["Subnet"]
        run("docker", "network", "rm", self.network)
        run("docker", "network", "create", "--internal", "--subnet", subnet, self.network)
        self.subnet = ipaddress.ip_network(subnet)
        try:
            self.bootstrap()
        except BaseException:
            self.__exit__(RuntimeError)
            raise
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        for node in self.running if error_type else []:
            with open(self.directory / f"{node.name}.log", "w") as log:
                subprocess.run(["docker", "logs", self.container(node)], stdout=log, stderr=log)
        self.delete(self.running)
        run("docker", "network", "rm", self.network)

    def bootstrap(self) -> None:
        lines = ['cluster = "drill"']
        for zone in self.sizes:
            lines += ["[[zone]]", f'name = "{zone}"', f"witness = {json.dumps(zone == self.witness)}"]
        for zone, size in self.sizes.items():
            for node in [self.new_node(zone) for _ in range(size)]:
                lines += ["[[node]]", f'name = "{node.name}"', f"id = {node.name[1:]}", f'zone = "{zone}"']
                lines += [f'addr = "{node.host}:{CLIENT_PORT}"', f'peer_addr = "{node.host}:{PEER_PORT}"']
        config = self.directory / "config"
        config.mkdir(mode=0o755)
        (config / "cluster.toml").write_text("\n".join(lines))
        (config / "node.toml").write_text(f"redis_databases = {KEYSPACES}")
        for node in self.nodes:
            self.start(node)
        retry(lambda: self.kv("health"))

    def new_node(self, zone: str) -> Node:
        number = len(self.nodes) + 1
        self.nodes.append(Node(f"n{number}", zone, str(self.subnet[10 + number])))
        return self.nodes[-1]

    def container(self, node: Node) -> str:
        return f"{self.network}-{node.name}"

    def start(self, node: Node, joins: bool = False) -> None:
        """Starts a container with an empty data directory."""
        membership = ["--join", f"{self.running[0].host}:{PEER_PORT}"] if joins else ["--cluster", "/config/cluster.toml"]
        docker = ["--detach", "--name", self.container(node), "--network", self.network, "--ip", node.host]
        docker += ["--volume", f"{self.directory}/config:/config:ro"]
        options = ["--config", "/config/node.toml", "--node", node.name, "--data", "/data/node", "--core-threads", "2"]
        options += ["--redis-addr", f"{node.host}:{REDIS_PORT}", "--insecure", "--allow-fault-injection"]
        run("docker", "run", *docker, "meridian", *membership, *options)
        self.running.append(node)

    def delete(self, nodes: list[Node]) -> None:
        """Deletes containers with their data."""
        if nodes:
            run("docker", "rm", "--force", "--volumes", *map(self.container, nodes))
        self.running = [node for node in self.running if node not in nodes]

    def nodes_of(self, *zones: str) -> list[Node]:
        return [node for node in self.nodes if node.zone in zones]

    def command(self, *arguments: str) -> list[str]:
        endpoints = ",".join(f"{node.host}:{CLIENT_PORT}" for node in self.running)
        return ["kv", "--endpoints", endpoints, *arguments]

    def kv(self, *arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        return run(*self.command(*arguments), codes=codes)

    def keys(self, keyspace: str, zone: str) -> set[str]:
        return set(self.kv("-k", keyspace, "--zone", zone, "scan", "--keys-only", "--limit", "1000000").split())
