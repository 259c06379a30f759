"""The client of catch-up.sh. It reaches Meridian through the Redis protocol, and etcd through its JSON gateway."""

import argparse
import base64
import http.client
import json
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

VALUE_BYTES = 32_000
# Enough connections for the highest rate at twice the round trip.
CONNECTIONS = 48
REQUEST_TIMEOUT_SECONDS = 10
# The client stores the time in these keys. They are enough to cover every shard.
CLOCK_KEYS = [f"clock-{number}".encode() for number in range(24)]
CLOCK_INTERVAL_SECONDS = 0.5
# A copy whose clock keys are this recent has caught up.
LAG_SECONDS_MAX = 1.0


class StoreError(Exception):
    """The store has rejected a request."""


class Meridian:
    def __init__(self, host: str) -> None:
        self.socket = socket.create_connection((host, 7403), REQUEST_TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def call(self, *words: bytes) -> bytes:
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
        line = self.replies.readline().rstrip()
        if line[:1] in (b"", b"-"):
            raise StoreError(line.decode())
        return self.replies.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" and line != b"$-1" else b""

    def put(self, key: bytes, value: bytes) -> None:
        self.call(b"SET", key, value)

    def get(self, key: bytes) -> bytes:
        return self.call(b"GET", key)


class Etcd:
    def __init__(self, host: str) -> None:
        self.connection = http.client.HTTPConnection(host, 2379, timeout=REQUEST_TIMEOUT_SECONDS)

    def call(self, method: str, request: bytes) -> bytes:
        self.connection.request("POST", f"/v3/kv/{method}", request)
        response = self.connection.getresponse()
        body = response.read()
        if response.status != http.client.OK:
            raise StoreError(body.decode())
        return body

    def put(self, key: bytes, value: bytes) -> None:
        self.call("put", b'{"key":"%b","value":"%b"}' % (base64.b64encode(key), base64.b64encode(value)))

    def get(self, key: bytes) -> bytes:
        found = json.loads(self.call("range", b'{"key":"%b","serializable":true}' % base64.b64encode(key)))
        return base64.b64decode(found["kvs"][0]["value"]) if "kvs" in found else b""


FAILURES = (StoreError, OSError, http.client.HTTPException)


class Client:
    """Gives each thread a connection, and replaces it after a failure."""

    def __init__(self, store: str, host: str) -> None:
        self.connect: Callable[[], Meridian | Etcd] = lambda: Etcd(host) if store == "etcd" else Meridian(host)
        self.connections: dict[int, Meridian | Etcd] = {}

    def request(self, key: bytes, value: bytes | None = None) -> bytes:
        """Puts `value`, or without one, gets the key."""
        connection = self.connections.pop(threading.get_ident(), None) or self.connect()
        result = b""
        if value is None:
            result = connection.get(key)
        else:
            connection.put(key, value)
        self.connections[threading.get_ident()] = connection
        return result


def put_random(client: Client, number: int) -> None:
    client.request(b"key-%d" % number, os.urandom(VALUE_BYTES))


def fill(client: Client, data_bytes: int) -> None:
    with ThreadPoolExecutor(3 * CONNECTIONS) as pool:
        list(pool.map(lambda number: put_random(client, number), range(data_bytes // VALUE_BYTES)))


def write(client: Client, data_bytes: int, bytes_per_second: int) -> None:
    """Overwrites the keys until the process is ended. Prints each put's due time, latency and outcome."""

    def put(number: int, due: float) -> None:
        outcome = "ok"
        try:
            put_random(client, number % (data_bytes // VALUE_BYTES))
        except FAILURES as error:
            outcome = f"failed: {error!r}"
        os.write(sys.stdout.fileno(), f"{due:.3f} {time.time() - due:.4f} {outcome}\n".encode())

    start, interval, clock_due = time.time(), VALUE_BYTES / bytes_per_second, 0.0
    with ThreadPoolExecutor(CONNECTIONS) as pool, ThreadPoolExecutor(len(CLOCK_KEYS)) as clocks:
        for number in range(sys.maxsize):
            due = start + number * interval
            time.sleep(max(0.0, due - time.time()))
            pool.submit(put, number, due)
            if due >= clock_due:
                clock_due = due + CLOCK_INTERVAL_SECONDS
                for key in CLOCK_KEYS:
                    clocks.submit(client.request, key, repr(due).encode())


def await_caught_up(client: Client, seconds: int) -> None:
    deadline, state = time.time() + seconds, "no request was made"
    while time.time() < deadline:
        try:
            due = time.time() - LAG_SECONDS_MAX
            if all(float(client.request(key) or 0) >= due for key in CLOCK_KEYS):
                return
            state = "it is behind"
        except FAILURES as error:
            state = repr(error)
        time.sleep(0.2)
    sys.exit(f"the copy has not caught up within {seconds} s: {state}")


def summarize(log: Path, start: float, end: float) -> None:
    """Prints the p99 in milliseconds and the number of failures of the puts that were due in a period."""
    rows = [line.split(maxsplit=2) for line in log.read_text().splitlines()]
    rows = [row for row in rows if start <= float(row[0]) < end]
    latencies = sorted(float(row[1]) for row in rows)
    print(round(1000 * latencies[len(latencies) * 99 // 100]), sum(row[2] != "ok" for row in rows))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("store", choices=["meridian", "etcd"])
    parser.add_argument("host")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("fill").add_argument("numbers", nargs=1, type=int, help="the size of the data")
    commands.add_parser("write").add_argument("numbers", nargs=2, type=int, help="the size of the data, and the bytes per second")
    commands.add_parser("await").add_argument("numbers", nargs=1, type=int, help="the timeout in seconds")
    summary = commands.add_parser("summarize")
    summary.add_argument("log", type=Path, help="the output of `write`")
    summary.add_argument("numbers", nargs=2, type=float, help="the start and the end, in seconds since 1970")
    arguments = parser.parse_args()

    client = Client(arguments.store, arguments.host)
    if arguments.command == "summarize":
        summarize(arguments.log, *arguments.numbers)
    elif arguments.command == "fill":
        fill(client, *arguments.numbers)
    elif arguments.command == "write":
        write(client, *arguments.numbers)
    else:
        await_caught_up(client, *arguments.numbers)


if __name__ == "__main__":
    main()
