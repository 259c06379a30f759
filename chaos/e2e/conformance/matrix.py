"""Runs every feature on every mode, topology and condition, and prints a table. Exits with 1 if a cell fails."""

import argparse
import logging
import os
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cells import ZONES_SHORT, Outcome, run_cell
from cluster import Cluster, Node, Topology, wait_until
from features import FEATURES, Feature
from load import Load
from split_state import SplitState
from targets import EXISTING_KEYS, Cell, Clients, Target, targets_for

TOPOLOGIES = {
    "3x3": Topology("three zones of three nodes", ("us-east", "eu-west", "ap-south"), 3),
    "1x5": Topology("one zone of five nodes", ("us-east",), 5),
    "2x3+witness": Topology("two zones of three nodes and a witness", ("us-east", "eu-west"), 3, "tiebreak"),
}
CONDITIONS = ("healthy", "killed", "frozen", "rolling-restart", "split")
PARALLEL_CELLS = 4
# A split ends near the default count. With three times the default, nine debug builds overload two cores.
SHARDS_BEFORE_SPLIT, SHARDS_AFTER_SPLIT = "2", "6"
LOAD_ROW, STATE_ROW, HEALTH_ROW = "continuous load", "earlier state", "health and status"

# The outcome of each row and column.
Table = dict[tuple[str, str], Outcome]


class Matrix:
    """The cells of one topology. The faults hit the zone of the clients."""

    def __init__(self, cluster: Cluster, targets: list[Target], features: list[Feature], options: tuple[str, ...]):
        self.cluster = cluster
        self.targets = targets
        # Only the native clients can forward a request.
        is_native = {feature: not feature.name.startswith(("redis", "console", "backup")) for feature in features}
        pairs = [(feature, target) for feature in features for target in targets]
        self.pairs = [(feature, target) for feature, target in pairs if is_native[feature] or not target.forward]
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

        with ThreadPoolExecutor(PARALLEL_CELLS) as pool:
            outcomes = pool.map(run, pairs)
            return {(feature.name, target.name): outcome for (feature, target), outcome in zip(pairs, outcomes)}

    def check_reports(self, table: Table, down: Node | None) -> Table:
        """Checks that `kv health` and `kv status` agree with what the clients experienced."""
        code = self.cluster.try_kv("health").returncode
        headline = self.cluster.try_kv("status").stdout.partition("\n")[0]
        reports = {}
        for target in self.targets:
            outcomes = [outcome for (_, column), outcome in table.items() if column == target.name]
            has_failed = any(outcome.failure or outcome == ZONES_SHORT for outcome in outcomes)
            failure = None
            if code != (5 if down else 0):
                failure = f"kv health exited with {code}"
            elif down and down.name not in headline:
                failure = f"kv status does not name {down.name}: {headline}"
            elif has_failed != (target.keyspace in headline):
                failure = f"requests {'failed' if has_failed else 'succeeded'}, but kv status prints: {headline}"
            reports[HEALTH_ROW, target.name] = Outcome("FAIL" if failure else "ok", failure)
        return reports

    def run_with(self, condition: str, down: Node | None) -> Table:
        if down:
            wait_until(lambda: down.name in self.cluster.try_kv("status").stdout.partition("\n")[0], "kv status", 30)
        table = self.run_cells(self.pairs, condition)
        return table | self.check_reports(table, down)

    def healthy(self) -> Table:
        return self.run_with("healthy", None)

    def killed(self) -> Table:
        # The first node of a zone coordinates its mirrors.
        node = self.cluster.nodes[0]
        self.cluster.kill(node)
        table = self.run_with("killed", node)
        self.cluster.start(node)
        self.cluster.wait_until_healthy()
        return table

    def frozen(self) -> Table:
        node = self.cluster.nodes[1]
        self.cluster.freeze(node)
        table = self.run_with("frozen", node)
        self.cluster.thaw(node)
        self.cluster.wait_until_healthy()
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
        return table | self.run_with("split", None)


def print_table(title: str, table: Table, columns: list[str]) -> None:
    rows = [feature.name for feature in FEATURES] + [LOAD_ROW, STATE_ROW, HEALTH_ROW]
    print(f"\n{title}\n{'':20}" + "".join(f"{column:10}" for column in columns).rstrip())
    failures = []
    for row in rows:
        outcomes = [table.get((row, column), Outcome("-")) for column in columns]
        if any((row, column) in table for column in columns):
            print(f"{row:20}" + "".join(f"{outcome.label:10}" for outcome in outcomes).rstrip())
        failures += [f"  {row}, {column}: {cell.failure}" for column, cell in zip(columns, outcomes) if cell.failure]
    print("\n".join(failures), flush=True)


def run_topology(topology: Topology, conditions: list[str], features: list[Feature], directory: Path) -> list[Outcome]:
    targets = targets_for(topology)
    options = ("--shards", SHARDS_BEFORE_SPLIT) if "split" in conditions else ()
    outcomes: list[Outcome] = []
    directory.mkdir()
    with Cluster(topology, directory, sorted({target.keyspace for target in targets})) as cluster:
        matrix = Matrix(cluster, targets, features, options)
        for condition in conditions:
            table = getattr(matrix, condition.replace("-", "_"))()
            print_table(f"{topology.name}, {condition}", table, [target.name for target in targets])
            outcomes += table.values()
    return outcomes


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
    outcomes: list[Outcome] = []
    conditions = arguments.condition or list(CONDITIONS)
    faults = [condition for condition in conditions if condition != "split"]
    for name in dict.fromkeys(arguments.topology or TOPOLOGIES):
        if faults:
            outcomes += run_topology(TOPOLOGIES[name], faults, features, work / name)
        if "split" in conditions:
            outcomes += run_topology(TOPOLOGIES[name], ["split"], features, work / f"{name}-split")
    failed = sum(outcome.failure is not None for outcome in outcomes)
    print(f"conformance: {len(outcomes) - failed} of {len(outcomes)} cells conform")
    if not failed:
        shutil.rmtree(work)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
