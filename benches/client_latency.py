"""Prints the median latency of puts and gets through each client and from each zone. Reads `kv node list --json` on standard input.

clients.sh starts the cluster. The gRPC and Redis clients use each node of the zone in turn, because they do not route requests.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass

import grpc  # type: ignore[import-untyped]
import meridian  # type: ignore[import-not-found]
import redis  # type: ignore[import-not-found]
from google.protobuf import descriptor_pool, message_factory  # type: ignore[import-untyped]
from grpc_reflection.v1alpha import proto_reflection_descriptor_database as reflection  # type: ignore[import-untyped]

OPERATIONS = 45
REDIS_PORT = 7403
RUST_CLIENT_SECONDS = 8
VALUE = b"v" * 100


@dataclass(frozen=True)
class Connection:
    put: Callable[[bytes], object]
    get: Callable[[bytes], bytes]


@dataclass(frozen=True)
class Latency:
    put_ms: float
    get_ms: float


def connect_python(zone: str, address: str) -> Connection:
    client = meridian.connect(address, zone=zone)
    return Connection(lambda key: client.put(key, VALUE), lambda key: client.get(key).value)


def connect_redis(_zone: str, address: str) -> Connection:
    client = redis.Redis(address.rpartition(":")[0], REDIS_PORT, socket_timeout=5)
    return Connection(lambda key: client.set(key, VALUE), client.get)


def connect_grpc(_zone: str, address: str) -> Connection:
    channel = grpc.insecure_channel(address)
    pool = descriptor_pool.DescriptorPool(reflection.ProtoReflectionDescriptorDatabase(channel))
    methods = pool.FindServiceByName("kv.v1.Kv").methods_by_name
    put_type, get_type = (message_factory.GetMessageClass(methods[name].input_type) for name in ("Put", "Get"))
    read_type = message_factory.GetMessageClass(methods["Get"].output_type)
    put = channel.unary_unary("/kv.v1.Kv/Put", put_type.SerializeToString)
    get = channel.unary_unary("/kv.v1.Kv/Get", get_type.SerializeToString, read_type.FromString)
    return Connection(
        lambda key: put(put_type(put={"key": key, "value": VALUE}), timeout=5),
        lambda key: get(get_type(get={"key": key}), timeout=5).siblings[0].value,
    )


def measure(name: str, connections: list[Connection]) -> Latency:
    puts, gets = [], []
    for index in range(OPERATIONS):
        connection, key = connections[index % len(connections)], f"{name}/{index}".encode()
        started = time.perf_counter()
        connection.put(key)
        written = time.perf_counter()
        if connection.get(key) != VALUE:
            sys.exit(f"{name}: a get did not return the value that was just written")
        gets.append(time.perf_counter() - written)
        puts.append(written - started)
    return Latency(statistics.median(puts) * 1000, statistics.median(gets) * 1000)


def measure_rust(zone: str) -> Latency:
    """Runs one client of `kv-chaos drive`, and reads the durations from its history."""
    with tempfile.NamedTemporaryFile("r") as history:
        options = ["--workload", "register", "--clients", "1", "--zone", zone, "--seconds", str(RUST_CLIENT_SECONDS)]
        subprocess.run(["kv-chaos", "drive", *options, "--history", history.name], check=True, stdout=sys.stderr)
        operations = [json.loads(line) for line in history]

    def median_ms(kind: str) -> float:
        durations: list[int] = [op["return"] - op["call"] for op in operations if op["op"] == kind]
        return statistics.median(durations) / 1e6

    return Latency(median_ms("put"), median_ms("get"))


def print_row(name: str, latencies: list[Latency]) -> None:
    puts = " / ".join(f"{latency.put_ms:.1f}" for latency in latencies)
    gets = " / ".join(f"{latency.get_ms:.1f}" for latency in latencies)
    print(f"{name:<7} put {puts}   get {gets}", flush=True)


def main() -> None:
    zones: dict[str, list[str]] = {}
    for node in map(json.loads, sys.stdin):
        zones.setdefault(node["zone"], []).append(node["addr"])
    print(f"p50 in ms from {' / '.join(zones)}", flush=True)
    print_row("Rust", [measure_rust(zone) for zone in zones])
    for name, connect in (("Python", connect_python), ("gRPC", connect_grpc), ("Redis", connect_redis)):
        connections = {zone: [connect(zone, address) for address in addresses] for zone, addresses in zones.items()}
        print_row(name, [measure(f"{name}/{zone}", connections[zone]) for zone in zones])


if __name__ == "__main__":
    main()
