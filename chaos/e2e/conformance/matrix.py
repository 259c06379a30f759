"""Runs every feature on every mode, topology and condition, and prints a table. Exits with 1 if a cell fails."""

import argparse
import itertools
import logging
import os
import re
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import concurrent_zones
from cells import ZONES_SHORT, Outcome, run_cell
from cluster import Cluster, Node, Topology, wait_until
from features import FEATURES, Feature
from load import Load
from machine_faults import FOREVER_MS, MachineFaults
from split_state import SplitState
from targets import EXISTING_KEYS, Cell, Clients, Target, rejects_reads_and_writes, targets_by_cluster

TOPOLOGIES = {
    "3x3": Topology("three zones of three nodes", ("us-east", "eu-west", "ap-south"), 3),
    "1x5": Topology("one zone of five nodes", ("us-east",), 5),
    "2x3+witness": Topology("two zones of three nodes and a witness", ("us-east", "eu-west"), 3, "tiebreak"),
    "3x3+tcp": Topology("three zones behind HAProxy in TCP mode", ("us-east", "eu-west", "ap-south"), 3, balancer="tcp"),
    "3x3+http2": Topology("three zones behind HAProxy in HTTP/2 mode", ("us-east", "eu-west", "ap-south"), 3, balancer="http2"),
}
# The conditions that need a third zone or a witness.
WAN_CONDITIONS = ("link-cut", "one-way-cut", "long-round-trip")
MACHINE_CONDITIONS = ("node-cut-off", "slow-disk", "hung-disk")
CONDITIONS = ("healthy", "killed", "frozen", *WAN_CONDITIONS, *MACHINE_CONDITIONS, "rolling-restart", "split", "concurrent-zones")
PARALLEL_CELLS = 4
# On long links the cells mostly wait.
DISTANT_PARALLEL_CELLS = 12
# The time within which every operation must work again after a link is cut or has become slow, or a disk hangs.
RECOVERY_SECONDS = 10
# A split ends near the default count. With three times the default, nine debug builds overload two cores.
SHARDS_BEFORE_SPLIT, SHARDS_AFTER_SPLIT = "2", "6"
LOAD_ROW, STATE_ROW, HEALTH_ROW, PROBE_ROW = "continuous load", "earlier state", "health and status", "readiness"

# The outcome of each row and column.
Table = dict[tuple[str, str], Outcome]


@dataclass(frozen=True)
class Report:
    """What the operator must be told during a condition."""

    # Text that the first line of `kv status` must contain.
    headline: str = ""
    # The node that cannot serve. Only this one may be unready, and `kv health` fails only if there is one.
    faulty: Node | None = None


class Matrix:
    """The cells of one cluster. The faults hit the zone of the clients."""

    def __init__(self, cluster: Cluster, targets: list[Target], features: list[Feature], options: tuple[str, ...], faults: MachineFaults):
        self.cluster = cluster
        self.faults = faults
        self.targets = targets
        # Only the native clients can forward a request.
        is_native = {feature: not feature.name.startswith(("redis", "console", "backup")) for feature in features}
        pairs = [(feature, target) for feature in features for target in targets]
        self.pairs = [(feature, target) for feature, target in pairs if is_native[feature] or not target.forward]
        # No cell uses it, and its groups would take CPU time.
        cluster.kv("keyspace", "delete", "default", "--yes")
        for target in targets:
            if not target.forward:
                cluster.kv("keyspace", "create", target.keyspace, *target.options, *options)
        cluster.wait_until_healthy()
        self.clients = {target: Clients(cluster, target) for target in targets}
        for target, clients in self.clients.items():
            if not target.forward:
                clients.home.put_many(dict.fromkeys(EXISTING_KEYS, "1"))
            if target.home and not target.forward:
                cluster.kv("--timeout", "30s", "mirror", "now", target.keyspace)

    def run_cells(self, pairs: list[tuple[Feature, Target]], condition: str) -> Table:
        def run(pair: tuple[Feature, Target]) -> Outcome:
            feature, target = pair
            return run_cell(feature, Cell(self.cluster, target, self.clients[target]), condition)

        with ThreadPoolExecutor(DISTANT_PARALLEL_CELLS if condition == "long-round-trip" else PARALLEL_CELLS) as pool:
            outcomes = pool.map(run, pairs)
            return {(feature.name, target.name): outcome for (feature, target), outcome in zip(pairs, outcomes)}

    def check_reports(self, table: Table, report: Report) -> Table:
        """Checks that `kv health`, `kv status` and /readyz agree with what the clients experienced."""
        cluster = self.cluster
        health, headline = cluster.try_kv("health"), cluster.headline()
        if "Redis command" in headline:
            # The cells send writes that a mirror must reject. That warning reports no outage.
            headline = headline.partition(". ")[2]
        # Clients avoid the faulty node, so a statement about that node alone is checked with requests to it.
        own_outage = report.faulty and re.search(rf"Keyspaces? [^.]* rejects? reads and writes in {report.faulty.name}\.", headline)
        zone_headline = headline.replace(own_outage[0], "") if own_outage else headline
        misjudged = [node.name for node in cluster.nodes if cluster.is_ready(node) == (node is report.faulty)]

        reports = {}
        for target in self.targets:
            outcomes = [outcome for (_, column), outcome in table.items() if column == target.name]
            has_failed = any(outcome.failure or outcome == ZONES_SHORT for outcome in outcomes)
            requests = f"requests {'failed' if has_failed else 'succeeded'}"

            failure = None
            if health.returncode != (5 if report.faulty else 0):
                problems = [line for line in (health.stdout + health.stderr).splitlines() if not line.endswith(" serving")]
                failure = f"kv health exited with {health.returncode}: {' '.join(problems)}"
            elif report.headline not in headline:
                failure = f"kv status does not name {report.headline}: {headline}"
            elif own_outage and (target.keyspace in own_outage[0]) != rejects_reads_and_writes(cluster, report.faulty, target):
                failure = f"requests to {report.faulty.name} contradict kv status: {headline}"
            elif has_failed != (target.keyspace in zone_headline):
                failure = f"{requests}, but kv status prints: {headline}"
            reports[HEALTH_ROW, target.name] = Outcome("FAIL" if failure else "ok", failure)

            nodes = cluster.live_nodes(cluster.topology.zones[0])
            wrong = misjudged + [node.name for node in nodes if cluster.is_ready(node, f"?keyspace={target.keyspace}") == has_failed]
            reports[PROBE_ROW, target.name] = Outcome("FAIL", f"{requests}, but /readyz is wrong on {wrong}") if wrong else Outcome("ok")
        return reports

    def run_with(self, condition: str, report: Report) -> Table:
        wait_until(lambda: report.headline in self.cluster.headline(), f"kv status to name {report.headline}", 30)
        table = self.run_cells(self.pairs, condition)
        return table | self.check_reports(table, report)

    def healthy(self) -> Table:
        return self.run_with("healthy", Report())

    def killed(self) -> Table:
        # The first node of a zone coordinates its mirrors.
        node = self.cluster.nodes[0]
        self.cluster.kill(node)
        table = self.run_with("killed", Report(node.name, node))
        self.cluster.start(node)
        return table

    def frozen(self) -> Table:
        node = self.cluster.nodes[1]
        self.cluster.freeze(node)
        table = self.run_with("frozen", Report(node.name, node))
        self.cluster.thaw(node)
        return table

    def link_cut(self, *options: str) -> Table:
        """Cuts the link between the clients' zone and the home zone of its mirror."""
        self.cluster.kv("fault", "block", *self.cluster.topology.zones[:2], *options)
        time.sleep(RECOVERY_SECONDS)
        table = self.run_with("link-cut", Report("their messages pass through"))
        self.cluster.kv("fault", "heal")
        return table

    def one_way_cut(self) -> Table:
        return self.link_cut("--one-way")

    def long_round_trip(self) -> Table:
        def set_delay(delay: str) -> None:
            for pair in itertools.combinations({node.zone for node in self.cluster.nodes}, 2):
                self.cluster.kv("fault", "delay", *pair, delay)

        set_delay("150ms")
        time.sleep(RECOVERY_SECONDS)
        table = self.run_with("long-round-trip", Report())
        set_delay("0ms")
        return table

    def node_cut_off(self) -> Table:
        """Cuts a node off from the others of its zone. It still reaches the other zones, and clients reach it."""
        node = self.cluster.nodes[2]
        node.is_up = False
        for other in self.cluster.live_nodes(node.zone):
            self.faults.cut(node, other)
        wait_until(lambda: not self.cluster.is_ready(node), f"{node.name} to become unready", RECOVERY_SECONDS)

        table = self.run_with("node-cut-off", Report(node.name, node))
        self.faults.heal()
        node.is_up = True
        return table

    def slow_disk(self) -> Table:
        node = self.cluster.nodes[0]
        node.is_up = False
        self.faults.delay_fsyncs(node, 250)
        wait_until(lambda: not self.cluster.is_ready(node), f"{node.name} to become unready", 30)
        time.sleep(RECOVERY_SECONDS)

        table = self.run_with("slow-disk", Report(f"The disk of node {node.name} is slow", node))
        self.faults.heal()
        wait_until(lambda: self.cluster.is_ready(node), "the disk to count as recovered", 60)
        node.is_up = True
        return table

    def hung_disk(self) -> Table:
        """Hangs a node's disk. The node exits by itself after a minute, which is usually while the cells run."""
        node = self.cluster.nodes[1]
        node.is_up = False
        self.faults.delay_fsyncs(node, FOREVER_MS)
        time.sleep(RECOVERY_SECONDS)
        assert not self.cluster.is_ready(node), f"{node.name} is still ready"

        table = self.run_with("hung-disk", Report(node.name, node))
        wait_until(lambda: node.process.poll(), f"{node.name} to exit with an error", 90)
        self.faults.heal()
        self.cluster.start(node)
        return table

    def rolling_restart(self) -> Table:
        """Restarts each node as docs/operations/upgrading.md describes, and runs some of the cells while it is down."""
        loads = {}
        for target, clients in self.clients.items():
            loads[target] = Load(clients.local, is_read_only=target.home != 0 and not target.forward)
        table: Table = {}
        for index, node in enumerate(self.cluster.nodes):
            self.cluster.kv("node", "drain", node.name, "--for-restart")
            self.cluster.stop(node)
            table |= self.run_cells(self.pairs[index :: len(self.cluster.nodes)], "rolling-restart")
            self.cluster.start(node)
            self.cluster.wait_until_healthy()
        for target, load in loads.items():
            failure = load.stop()
            table[LOAD_ROW, target.name] = Outcome("FAIL" if failure else "ok", failure)
        return table

    def split(self) -> Table:
        """Splits the shards of each keyspace under load, and then runs the cells with the same clients."""
        table: Table = {}
        for target, clients in self.clients.items():
            if target.forward:
                continue
            state, load = SplitState(clients.home), Load(clients.home, is_read_only=False)
            self.cluster.kv("keyspace", "alter", target.keyspace, "--shards", SHARDS_AFTER_SPLIT)
            for row, failure in ((LOAD_ROW, load.stop()), (STATE_ROW, state.check())):
                table[row, target.name] = Outcome("FAIL" if failure else "ok", failure)
            if target.home:
                self.cluster.kv("--timeout", "30s", "mirror", "now", target.keyspace)
        self.cluster.wait_until_healthy()
        return table | self.run_with("split", Report())


def print_table(title: str, table: Table, columns: list[str]) -> None:
    rows = [feature.name for feature in FEATURES] + [LOAD_ROW, STATE_ROW, HEALTH_ROW, PROBE_ROW]
    print(f"\n{title}\n{'':20}" + "".join(f"{column:10}" for column in columns).rstrip())
    failures = []
    for row in rows:
        outcomes = [table.get((row, column), Outcome("-")) for column in columns]
        if any((row, column) in table for column in columns):
            print(f"{row:20}" + "".join(f"{outcome.label:10}" for outcome in outcomes).rstrip())
        failures += [f"  {row}, {column}: {cell.failure}" for column, cell in zip(columns, outcomes) if cell.failure]
    print("\n".join(failures), flush=True)


def run_cluster(
    topology: Topology, targets: list[Target], conditions: list[str], features: list[Feature], directory: Path
) -> dict[str, Outcome]:
    """Returns the outcome of each cell, by the cell's full name."""
    options = ("--shards", SHARDS_BEFORE_SPLIT) if "split" in conditions else ()
    outcomes: dict[str, Outcome] = {}
    directory.mkdir()

    cluster = Cluster(topology, directory, sorted({target.keyspace for target in targets}), "allow_fault_injection = true")
    faults = MachineFaults(directory)
    for node in cluster.nodes:
        node.environment = faults.environment(node)

    with cluster:
        matrix = Matrix(cluster, targets, features, options, faults)
        for condition in conditions:
            table = getattr(matrix, condition.replace("-", "_"))()
            print_table(f"{topology.name}, {condition}", table, [target.name for target in targets])
            outcomes |= {f"{topology.name}, {condition}, {row}, {column}": outcome for (row, column), outcome in table.items()}
            cluster.wait_until_healthy()
    return outcomes


def run_concurrent_zones(topology: Topology, directory: Path) -> dict[str, Outcome]:
    directory.mkdir()
    with Cluster(topology, directory, [concurrent_zones.TARGET.keyspace], "allow_fault_injection = true") as cluster:
        outcomes = concurrent_zones.run_cases(cluster)

    title = f"{topology.name}, concurrent-zones"
    print(f"\n{title}", *(f"{outcome.label:10}{row}" for row, outcome in outcomes.items()), sep="\n", flush=True)
    return {f"{title}, {row}": outcome for row, outcome in outcomes.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--topology", action="append", choices=TOPOLOGIES, help="repeatable; default: all")
    parser.add_argument("--condition", action="append", choices=CONDITIONS, help="repeatable; default: all")
    names = [feature.name for feature in FEATURES]
    parser.add_argument("--feature", action="append", choices=names, metavar="NAME", help="repeatable; default: all")
    arguments = parser.parse_args()
    features = [feature for feature in FEATURES if feature.name in (arguments.feature or names)]
    work = Path(tempfile.mkdtemp(prefix="conformance-"))
    print(f"node logs and data: {work} (kept if a cell fails)", flush=True)
    # A watch that cannot start logs a warning, and the table reports it too.
    logging.getLogger("meridian").setLevel(logging.ERROR)
    # Keep kv away from the user's profiles and state.
    for name in [name for name in os.environ if name.startswith("KV_")]:
        del os.environ[name]
    os.environ.update(XDG_CONFIG_HOME=str(work), XDG_STATE_HOME=str(work))
    outcomes: dict[str, Outcome] = {}
    conditions = arguments.condition or list(CONDITIONS)
    for name in dict.fromkeys(arguments.topology or TOPOLOGIES):
        omitted = ("split", "concurrent-zones", *(WAN_CONDITIONS if len(TOPOLOGIES[name].zones) == 1 else ()))
        faults = [condition for condition in conditions if condition not in omitted]
        for number, targets in enumerate(targets_by_cluster(TOPOLOGIES[name]), 1):
            if faults:
                outcomes |= run_cluster(TOPOLOGIES[name], targets, faults, features, work / f"{name}-{number}")
            if "split" in conditions:
                outcomes |= run_cluster(TOPOLOGIES[name], targets, ["split"], features, work / f"{name}-{number}-split")
        if "concurrent-zones" in conditions and len(TOPOLOGIES[name].zones) > 1 and not TOPOLOGIES[name].balancer:
            outcomes |= run_concurrent_zones(TOPOLOGIES[name], work / f"{name}-concurrent-zones")
    if not outcomes:
        parser.error("these conditions need a topology with several zones")

    # The tables are long, so the end of the output names every failure again.
    failed = [f"FAILED {name}: {outcome.failure}" for name, outcome in outcomes.items() if outcome.failure]
    for line in failed:
        print(line)
    print(f"conformance: {len(outcomes) - len(failed)} of {len(outcomes)} cells conform")
    if not failed:
        shutil.rmtree(work)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
