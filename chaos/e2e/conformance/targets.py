"""The columns of the matrix: a keyspace of each mode, as the clients of the first zone see it."""

import itertools
import time
from dataclasses import dataclass

import meridian
import redis
from cluster import REDIS_PORT, Cluster, Node, Topology, wait_until
from redis.backoff import NoBackoff
from redis.retry import Retry

# Enough keys that each cell uses every shard.
KEYS_PER_CELL = 12
# Keys that every keyspace has before the first fault.
EXISTING_KEYS = [f"existing/{number:02}" for number in range(KEYS_PER_CELL)]


@dataclass(frozen=True)
class Target:
    name: str
    keyspace: str
    # The options of `kv keyspace create`.
    options: tuple[str, ...]
    # The index of the zone that accepts writes. If it is not 0, the clients' zone has a mirror.
    home: int = 0
    forward: bool = False
    # Whether writes need every zone, and are therefore rejected while a node with a replica is down unannounced.
    needs_all_zones: bool = False

    @property
    def is_snapshot(self) -> bool:
        return "snapshot" in self.options

    @property
    def has_hash_tags(self) -> bool:
        return "--hash-tags" in self.options


def targets_for(topology: Topology) -> list[Target]:
    zones = topology.zones

    def snapshot(home: int) -> tuple[str, ...]:
        return ("--mode", "snapshot", "--home", zones[home], "--interval", "1s")

    targets = [
        Target("async", "sessions", ("--mode", "async", "--pops", f"zone:{zones[0]}", "--locks", "per-zone")),
        Target("tags", "carts", ("--mode", "async", "--pops", f"zone:{zones[0]}", "--locks", "per-zone", "--hash-tags")),
        Target("home", "products", snapshot(0)),
    ]
    if len(zones) >= 3 or topology.witness:
        targets.insert(0, Target("sync", "orders", ("--mode", "sync", "--home", zones[0])))
        targets.insert(1, Target("ack all", "ledger", ("--mode", "sync", "--ack", "all"), needs_all_zones=True))
        targets.insert(2, Target("leases", "accounts", ("--mode", "sync", "--read-leases", "all", "--hash-tags")))
        targets.append(Target("mirror", "prices", (*snapshot(1), "--hash-tags"), home=1))
        targets.append(Target("forward", "prices", (*snapshot(1), "--hash-tags"), home=1, forward=True))
    return targets


def targets_by_cluster(topology: Topology) -> list[list[Target]]:
    """Divides the targets among clusters that run one after another. Each cluster has all three modes.

    The heartbeats of all keyspaces together would keep the unoptimized nodes of several zones busy on two cores, and requests would miss
    their deadlines.
    """
    targets = targets_for(topology)
    if len(topology.zones) == 1:
        return [targets]
    return [[target for target in targets if target.has_hash_tags == tagged] for tagged in (False, True)]


def redis_client(cluster: Cluster, node: Node, target: Target) -> redis.Redis:
    database = cluster.redis_databases.index(target.keyspace)
    return redis.Redis(node.host, REDIS_PORT, db=database, socket_timeout=10, retry=Retry(NoBackoff(), 0), decode_responses=True)


def rejects_reads_and_writes(cluster: Cluster, node: Node, target: Target) -> bool:
    requests = redis_client(cluster, node, target).pipeline(transaction=False).get(EXISTING_KEYS[0]).set(EXISTING_KEYS[1], "1")
    return all(isinstance(reply, redis.ResponseError) for reply in requests.execute(raise_on_error=False))


class Clients:
    """The long-lived clients of one target. They stay in their zone, so that a failover cannot hide a fault."""

    def __init__(self, cluster: Cluster, target: Target):
        def connect(zone: str, forward: bool) -> meridian.Client:
            endpoints = cluster.endpoints(zone)
            return meridian.connect(endpoints, zone=zone, keyspace=target.keyspace, stay_in_zone=True, forward=forward)

        self.local = connect(cluster.topology.zones[0], target.forward)
        self.home = connect(cluster.topology.zones[target.home], False)


class Cell:
    """One run of one feature on one target, with keys of its own."""

    numbers = itertools.count()

    def __init__(self, cluster: Cluster, target: Target, clients: Clients):
        self.cluster = cluster
        self.target = target
        self.zone = cluster.topology.zones[0]
        # The client under test, and a client that prepares and verifies data in the zone that accepts writes.
        self.client = clients.local
        self.home = clients.home
        self.name = f"cell{next(self.numbers)}"
        self.prefix = f"{self.name}/"
        self.keys = [f"{self.prefix}{number:02}" for number in range(KEYS_PER_CELL)]
        # The time spent in `fill`. Behind a balancer, its client may have to notice a frozen node too.
        self.fill_seconds = 0.0

    @property
    def reachable_level(self) -> int:
        """The write level, at most two zones, that the keyspace must reach while one node is faulty."""
        topology = self.cluster.topology
        # A `sync` shard has one replica in each zone, and a witness does not count toward a level.
        spare_zones = len(topology.zones) - ("sync" in self.target.options)
        return 1 if self.target.is_snapshot else min(2, spare_zones)

    def fill(self, value: str = "1") -> None:
        started = time.monotonic()
        self.home.put_many(dict.fromkeys(self.keys, value))
        self.fill_seconds += time.monotonic() - started

    def expect_eventually(self, read, value: object) -> None:
        """Reads each key until it has `value`. Only an old value is retried: any error fails the cell."""
        for key in self.keys:
            wait_until(lambda key=key: read(key) == value, f"{key} to become {value!r}")

    def expect_stored(self, value: str | None) -> None:
        found = [entry.text for entry in self.home.get_many(self.keys)]
        assert found == [value] * len(self.keys), found

    def redis_clients(self) -> list[redis.Redis]:
        """Returns a Redis client without retries for each live node of the zone."""
        return [redis_client(self.cluster, node, self.target) for node in self.cluster.live_nodes(self.zone)]
