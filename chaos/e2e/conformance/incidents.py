"""Stages five incidents on three zones of three nodes, and finds each cause with `kv status` and one more command.

That command is read from the runbook. With --isolation, measures how a flooding tenant affects the latency of another.
"""

import argparse
import itertools
import json
import os
import re
import statistics
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path

import tenants
from cluster import Cluster, Topology, wait_until
from machine_faults import MachineFaults
from tenants import running

RUNBOOK = Path(__file__).parents[3] / "docs/operations/slow-or-full.md"
ZONES = ("east", "west", "south")
ORDERS_PER_S = 100


def runbook_command(status, symptom):
    """Returns the arguments in the first row that quotes a part of `status`, or has `symptom`."""
    for condition, command in re.findall(r"^\| (.+?) \| `kv (.+?)` \|", RUNBOOK.read_text(), re.MULTILINE):
        if condition == symptom or re.search(condition.strip('"').replace("…", r"\S+"), status):
            return command.split()
    raise AssertionError(f"the runbook has no row for {symptom!r}")


def diagnose(cluster, incident, symptom, names_cause):
    """Follows the runbook until the incident has developed far enough for `names_cause` to accept the two outputs."""
    seen = {}

    def follow_runbook():
        status = cluster.try_kv("status").stdout
        command = runbook_command(status, symptom)
        report = cluster.try_kv(*command).stdout
        seen.update(status=status, command=" ".join(command), report=report)
        return names_cause(status, report)

    try:
        wait_until(follow_runbook, f"the cause of {incident}", 90)
    finally:
        print("\n=== {}\n$ kv status\n{status}$ kv {command}\n{report}".format(incident, **seen), flush=True)


def first_row(report, table):
    """Returns the subject and the request rate of the first row in a table of `kv top`."""
    row = re.search(rf"conflicts/s +{table}\n *([\d.]+) .*  (\S.*)", report)
    return (row[2], float(row[1])) if row else ("", 0)


def dominates(report, table, name):
    subject, rate = first_row(report, table)
    return name in subject and rate > first_row(report, "keyspace")[1] / 2


def stage_incidents(cluster, faults, hosts):
    slow = "Requests are slow"
    with running(tenants.hot_key, hosts):
        diagnose(cluster, "a hot key", slow, lambda _, top: dominates(top, "key", 'orders "banner"'))

    with running(tenants.grpc_flood, hosts):
        diagnose(cluster, "a flooding client", slow, lambda _, top: dominates(top, "client", "batch") and not dominates(top, "key", ""))

    with running(tenants.large_logs, hosts):
        def only_logs_are_large(_, listing):
            return re.findall(r"^(\w+) +\w+ +\d+ +\d+ +[\d.]+ Mi?B", listing, re.MULTILINE) == ["logs"]

        def names_link_and_sender(status, top):
            return re.search(r"saturated from east to west", status) and first_row(top, "keyspace")[0] == "logs" and "batch" in first_row(top, "client")[0]

        diagnose(cluster, "a growing keyspace", "Disks are filling", only_logs_are_large)
        cluster.kv("fault", "bandwidth", "east", "west", "1mbit")
        diagnose(cluster, "a saturated link", slow, names_link_and_sender)
    cluster.kv("fault", "heal")

    def names_disk(status, log):
        return "The disk of node n2 is slow" in status and re.search(r" on n2 .*\n.*fsync \d{3}", log)

    with running(tenants.large_logs, hosts):
        faults.delay_fsyncs(cluster.nodes[1], 200)
        diagnose(cluster, "a slow disk", slow, names_disk)
    print("incidents: the runbook found all five causes")


def latencies_ms(client, seconds):
    """Returns the latencies of puts at a fixed rate, so that a stall counts for every put that it delays."""
    def put(number):
        start = time.monotonic()
        client.put(f"order/{number % 500}", "paid")
        return (time.monotonic() - start) * 1000

    puts = []
    with ThreadPoolExecutor(ORDERS_PER_S) as pool:
        for number in range(seconds * ORDERS_PER_S):
            puts.append(pool.submit(put, number))
            time.sleep(1 / ORDERS_PER_S)
    return [one.result() for one in puts]


def measure_isolation(cluster, hosts, rate):
    client, samples = tenants.connect(hosts, "shop"), defaultdict(list)
    cases = [("none", None), *itertools.product((str(rate), "none"), (tenants.grpc_flood, tenants.redis_flood))]

    for limit, flood in 3 * cases:
        cluster.kv("user", "limit", "batch", limit)
        cluster.kv("lag", "--wait", "60s")
        with running(flood, hosts) if flood else nullcontext():
            # The flood's process needs this time to start.
            latencies_ms(client, 2)
            samples[flood.__name__ if flood else "no flood", limit] += latencies_ms(client, 5)

    for (flood, limit), times in samples.items():
        cuts = statistics.quantiles(times, n=100, method="inclusive")
        print(json.dumps({"flood": flood, "limit": limit, "puts": len(times), "p50_ms": round(cuts[49], 1), "p99_ms": round(cuts[98], 1)}))


def create_tenants(cluster, orders_mode):
    for one, other in itertools.combinations(ZONES, 2):
        cluster.kv("fault", "delay", one, other, "10ms")
    cluster.kv("keyspace", "create", "orders", "--mode", orders_mode)
    cluster.kv("keyspace", "create", "logs")

    password = cluster.directory / "password"
    password.write_text(tenants.PASSWORD)
    for user in tenants.KEYSPACES:
        cluster.kv("user", "create", user, "--role", "writer")
        cluster.kv("user", "password", user, "--from", str(password), "--allow-anonymous")
    cluster.wait_until_healthy()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--isolation", action="store_true")
    parser.add_argument("--rate", type=int, default=100, help="the rate limit of the flooding tenant")
    parser.add_argument("--mode", choices=("sync", "async"), default="sync", help="the mode of the well-behaved tenant's keyspace")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory:
        os.environ.update(XDG_STATE_HOME=directory, XDG_CONFIG_HOME=directory)
        faults = MachineFaults(Path(directory))
        cluster = Cluster(Topology("3x3", ZONES, 3), Path(directory), ["logs"], "allow_fault_injection = true\n")
        cluster.nodes[1].environment = faults.environment(cluster.nodes[1])

        with cluster:
            create_tenants(cluster, options.mode)
            hosts = [node.host for node in cluster.live_nodes("east")]
            if options.isolation:
                measure_isolation(cluster, hosts, options.rate)
            else:
                with running(tenants.orders, hosts):
                    stage_incidents(cluster, faults, hosts)


if __name__ == "__main__":
    main()
