"""A continuous load that counts failed requests."""

import itertools
import threading
from collections import Counter

import meridian

KEYS = 32
PAUSE_SECONDS = 0.05
# A mirror that stopped advancing while a node is down would exceed this age.
MIRROR_AGE_SECONDS = 10


class Load:
    """Writes and reads through one client until it is stopped. A read-only load only reads a mirror."""

    def __init__(self, client: meridian.Client, is_read_only: bool):
        self.client = client
        self.is_read_only = is_read_only
        self.requests = 0
        self.failures: Counter[str] = Counter()
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        for number in itertools.count():
            if self.stopped.wait(PAUSE_SECONDS):
                return
            key = f"load/{number % KEYS}"
            self.requests += 1
            try:
                if self.is_read_only:
                    self.client.get(key, level=meridian.bounded(MIRROR_AGE_SECONDS))
                    continue
                self.client.put(key, str(number))
                self.requests += 1
                if str(number) not in self.client.get(key).texts:
                    self.failures["a read missed the preceding write"] += 1
            except Exception as error:
                self.failures[getattr(error, "reason", repr(error))] += 1

    def stop(self) -> str | None:
        """Stops the load, and describes its failures if there were any."""
        self.stopped.set()
        self.thread.join()
        if not self.requests:
            return "no request was sent"
        if self.failures:
            return f"{self.failures.total()} of {self.requests} requests failed: {dict(self.failures)}"
        return None
