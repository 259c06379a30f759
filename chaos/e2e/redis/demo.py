"""The three zones of a demo, by redis-py and by kv. Expects KV_ENDPOINTS, and kv in the path."""

import os
import subprocess
import time
from collections.abc import Callable

HOSTS = [endpoint.split(":")[0] for endpoint in os.environ["KV_ENDPOINTS"].split(",")]


def kv(*arguments: str) -> str:
    return subprocess.run(["kv", *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


def expect(what: str, holds: Callable[[], bool]) -> None:
    """Asks again until it holds."""
    until = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < until, what
        time.sleep(0.05)
