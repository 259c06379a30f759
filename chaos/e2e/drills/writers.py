"""Clients that write a new key every 20 ms through the Redis protocol, and record each acknowledgment."""

import itertools
import socket
import threading
import time
from dataclasses import dataclass

from containers import KEYSPACES, REDIS_PORT, Node

PAUSE_SECONDS = 0.02


@dataclass(frozen=True)
class Write:
    key: str
    started: float
    acknowledged: float


class Writer:
    """Writes to one keyspace through one node until it is stopped."""

    ids = itertools.count()

    def __init__(self, node: Node, keyspace: str) -> None:
        self.node = node
        self.keyspace = keyspace
        self.writes: list[Write] = []
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        while not self.stopped.wait(0.1):
            try:
                self.write_on_one_connection()
            except OSError:
                # The node has been deleted. A write without a reply counts as not acknowledged.
                continue

    def write_on_one_connection(self) -> None:
        with socket.create_connection((self.node.host, REDIS_PORT), timeout=10) as link, link.makefile("rb") as replies:

            def succeeds(*words: str) -> bool:
                link.sendall("".join([f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words)]).encode())
                reply = replies.readline()
                if not reply:
                    raise ConnectionResetError
                return reply == b"+OK\r\n"

            if not succeeds("SELECT", str(KEYSPACES.index(self.keyspace))):
                return
            while not self.stopped.wait(PAUSE_SECONDS):
                key, started = f"key{next(self.ids)}", time.time()
                if succeeds("SET", key, "value"):
                    self.writes.append(Write(key, started, time.time()))

    def await_write_after(self, moment: float) -> float:
        """Returns the time at which the first write that started after `moment` was acknowledged."""
        while not (later := [write for write in self.writes if write.started > moment]):
            if time.time() > moment + 180:
                raise RuntimeError(f"{self.keyspace} accepts no write through {self.node.name}")
            time.sleep(0.05)
        return later[0].acknowledged

    def longest_pause(self, since: float, until: float) -> float:
        """Returns the longest time between two acknowledgments that overlaps the given period."""
        times = [write.acknowledged for write in self.writes]
        return max(end - start for start, end in zip(times, times[1:]) if end > since and start < until)

    def stop(self) -> list[Write]:
        self.stopped.set()
        self.thread.join()
        return self.writes
