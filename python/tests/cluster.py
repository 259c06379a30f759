"""The cluster that chaos/e2e/python-check.sh has started: three zones of one node, far apart."""

import os
import socket
import subprocess
import unittest
from typing import Any

import meridian

ENDPOINTS = os.environ["KV_ENDPOINTS"].split(",")
EAST, WEST, SOUTH = "us-east", "eu-west", "ap-south"
RUN = os.urandom(4).hex()
"""Two runs on one cluster do not meet."""
PATIENCE_S = 60
"""Nobody waits for so long, unless the machine is very slow."""
HAS_ENGINES = os.environ.get("ENGINES") == "all"
"""Spark and Dask are installed."""
NODES = {EAST: "n1", WEST: "n2", SOUTH: "n3"}


def kv(*arguments: str) -> None:
    """A command of an operator."""
    subprocess.run(["kv", *arguments], check=True, capture_output=True)


def shell(*lines: str) -> None:
    """Lines of the demo's prompt: links that are cut, nodes that are killed."""
    text = "".join(f"{line}\n" for line in lines)
    subprocess.run(["kv", "shell"], check=True, input=text.encode(), capture_output=True)


def ensure_keyspace(name: str, *options: str) -> None:
    """Makes a keyspace unless it is there."""
    subprocess.run(["kv", "keyspace", "create", name, *options], check=False, capture_output=True)


def address_of_nobody(test: unittest.TestCase) -> str:
    """An address that is taken, and where nobody listens."""
    taken = socket.socket()
    test.addCleanup(taken.close)
    taken.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{taken.getsockname()[1]}"


class ClusterTest(unittest.TestCase):
    """Has a client in `us-east`, and keys of its own below `self.prefix`."""

    kv: meridian.Client

    @classmethod
    def setUpClass(cls) -> None:
        # When the machine stalls, another zone would write the same keys.
        cls.kv = meridian.connect(*ENDPOINTS, zone=EAST, timeout=PATIENCE_S, stay_in_zone=True)
        cls.addClassCleanup(cls.kv.close)

    def setUp(self) -> None:
        self.prefix = f"{RUN}/{self.id()}/"

    def key(self, name: str = "key") -> str:
        """A key that no other test has."""
        return self.prefix + name

    def connect(self, **options: Any) -> meridian.Client:
        """A client that ends with the test."""
        client = meridian.connect(*ENDPOINTS, **{"timeout": PATIENCE_S, **options})
        self.addCleanup(client.close)
        return client
