"""Runs each writing operation in two zones of a default `async` keyspace that cannot reach each other.

The rule: the two operations are merged correctly, or shown as a conflict, or rejected beforehand.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass

import meridian
import redis
from cells import Outcome, describe
from cluster import Cluster
from targets import Target, redis_client

TARGET = Target("async", "sessions", ("--mode", "async"))
CONFLICT, REJECTED = "conflict", "rejected"
REJECTIONS = ("LEASE_NOT_ALLOWED", "async")
# The Redis commands that name a key, and need no case because they only read.
READING_COMMANDS = """
    EXISTS EXPIRETIME GET GETRANGE KV.GET MGET PEXPIRETIME PTTL STRLEN SUBSTR TOUCH TTL TYPE WATCH
    HEXISTS HGET HGETALL HKEYS HLEN HMGET HRANDFIELD HSCAN HSTRLEN HVALS LINDEX LLEN LPOS LRANGE
    SCARD SDIFF SINTER SISMEMBER SMEMBERS SMISMEMBER SRANDMEMBER SSCAN SUNION ZCARD ZCOUNT ZLEXCOUNT ZMSCORE ZRANDMEMBER
    ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE
"""

# Redis commands that are separated by semicolons, a kv command, or a call of the Python client. K and L are the keys of the case,
# and READ is the context of a read of K.
Operation = str | Callable[[meridian.Client, str], object]


@dataclass(frozen=True)
class Case:
    name: str
    before: str
    first: Operation
    second: Operation
    # CONFLICT, REJECTED, or what K holds in the end.
    expected: object


def pair(before: str, first: str, second: str, expected: object) -> Case:
    return Case(f"{first} | {second}", before, first, second, expected)


def twice(before: str, command: str, expected: object) -> Case:
    return Case(f"{command}, twice", before, command, command, expected)


def sell(client: meridian.Client, key: str) -> None:
    client.update(key, lambda entry: str(int(entry.text) - 1))


def sell_in_transaction(client: meridian.Client, key: str) -> None:
    client.transact(lambda txn: txn.put(key, str(int(txn.get(key).text) - 1)))


def hold_lock(client: meridian.Client, key: str) -> None:
    with client.lock(key, wait=1):
        pass


TEXT, NUMBER, HASH = "SET K old", "SET K 10", "HSET K f 10 g 1"
SET, SORTED_SET, LIST = "SADD K a b", "ZADD K 1 a 2 b", "RPUSH K a b"
OTHER_SET, OTHER_SORTED_SET, LATER = "SADD L x", "ZADD L 5 x", 4_000_000_000
PUTS = ["SET K {}", "MSET K {}", "SETEX K 999 {}", "PSETEX K 999000 {}", "GETSET K {}", "SET K {} XX", "kv put K {}"]
CREATIONS = ["SETNX K {}", "MSETNX K {}", "SET K {} NX", "HSETNX K f {}", "kv put K {} --if-absent"]
DELETES = ["DEL K", "UNLINK K", "GETDEL K", "DELEX K IFEQ old", "RENAME K L", "RENAMENX K L", "KV.DEL K CONTEXT READ", "kv delete K"]
TTL_CHANGES = ["EXPIRE K 999", "PEXPIRE K 999000", f"EXPIREAT K {LATER}", f"PEXPIREAT K {LATER}000", "GETEX K EX 999", "kv expire K 1h"]
LIST_POPS = ["LPOP K", "RPOP K", "LMPOP 1 K LEFT", "LINSERT K BEFORE b x", "LMOVE K L LEFT LEFT", "RPOPLPUSH K L"]
BLOCKING_POPS = ["BLPOP K 1", "BRPOP K 1", "BLMOVE K L LEFT LEFT 1", "BRPOPLPUSH K L 1"]
SORTED_POPS = ["ZPOPMIN K", "ZPOPMAX K", "ZMPOP 1 K MIN", "BZPOPMIN K 1", "BZPOPMAX K 1"]
SORTED_REMOVALS = ["ZREM K a", "ZREMRANGEBYRANK K 0 0", "ZREMRANGEBYSCORE K 1 1", "ZREMRANGEBYLEX K [a [a"]
SET_STORES = ["SUNIONSTORE K L", "SINTERSTORE K L", "SDIFFSTORE K L", "SMOVE L K x"]

CASES = [
    *(pair(TEXT, put.format("a"), put.format("b"), CONFLICT) for put in PUTS),
    *(pair("", put.format("a"), put.format("b"), CONFLICT) for put in CREATIONS),
    *(pair(TEXT, delete, "SET K new", CONFLICT) for delete in DELETES),
    *(pair(TEXT, change, "SET K new", "new") for change in TTL_CHANGES),
    *(pair(before, "EXPIRE K 999", "DEL K", None) for before in (TEXT, "INCR K", HASH, SET, SORTED_SET, LIST)),
    *(twice(LIST, pop, REJECTED) for pop in LIST_POPS + BLOCKING_POPS),
    *(twice(SORTED_SET, pop, REJECTED) for pop in SORTED_POPS),
    *(pair(SORTED_SET, removal, "ZADD K 3 c", [("b", 2), ("c", 3)]) for removal in SORTED_REMOVALS),
    *(pair(OTHER_SET, store, "SADD K y", {"x", "y"}) for store in SET_STORES),
    *(pair(OTHER_SORTED_SET, f"{store} K 1 L", "ZADD K 6 y", [("x", 5), ("y", 6)]) for store in ("ZUNIONSTORE", "ZINTERSTORE")),
    pair("SETEX K 999 old", "PERSIST K", "SET K new", "new"),
    pair("INCR K", "EXPIRE K 999", "SET K new", "new"),
    pair("SET L old", "COPY L K", "SET K new", CONFLICT),
    pair(TEXT, "KV.PUT K a CONTEXT READ", "KV.PUT K b CONTEXT READ", CONFLICT),
    twice(TEXT, "SET K new", "new"),
    twice(TEXT, "DEL K", None),
    twice(TEXT, "APPEND K +", CONFLICT),
    pair(TEXT, "SETRANGE K 0 a", "SETRANGE K 1 b", CONFLICT),
    twice(NUMBER, "kv put K 9 --if-value 10", CONFLICT),
    twice(NUMBER, "EVAL redis.call('SET',KEYS[1],redis.call('GET',KEYS[1])-1) 1 K", CONFLICT),
    Case("update, twice", NUMBER, sell, sell, CONFLICT),
    Case("transaction, twice", NUMBER, sell_in_transaction, sell_in_transaction, CONFLICT),
    Case("lock, twice", "", hold_lock, hold_lock, REJECTED),
    pair(NUMBER, "INCR K", "INCRBY K 5", "16"),
    pair(NUMBER, "DECR K", "DECRBY K 5", "4"),
    twice("", "SET K 0 NX; INCR K", "2"),
    pair(NUMBER, "INCREX K", "INCREX K BYINT 2 EX 3600 ENX", "13"),
    twice(NUMBER, "INCREX K UBOUND 11", REJECTED),
    twice(NUMBER, "INCRBYFLOAT K 0.5", REJECTED),
    twice(HASH, "HINCRBYFLOAT K f 0.5", REJECTED),
    twice(HASH, "HINCRBY K f 1", {"f": "12", "g": "1"}),
    pair(HASH, "HSET K f a", "HMSET K f b", CONFLICT),
    pair(HASH, "HSET K f a", "HDEL K g", {"f": "a"}),
    twice(SET, "SPOP K", REJECTED),
    pair(SET, "SADD K c", "SREM K a", {"b", "c"}),
    pair(SORTED_SET, "ZADD K 5 a", "ZADD K 6 a", CONFLICT),
    twice(SORTED_SET, "ZINCRBY K 1 a", [("b", 2), ("a", 3)]),
    pair(LIST, "LPUSH K x", "RPUSH K y", ["x", "a", "b", "y"]),
    pair(LIST, "LPUSHX K x", "RPUSHX K y", ["x", "a", "b", "y"]),
    pair(LIST, "LSET K 0 x", "LSET K 0 y", CONFLICT),
    pair(LIST, "LREM K 0 a", "RPUSH K y", ["b", "y"]),
    pair(LIST, "LTRIM K 1 1", "RPUSH K y", ["b", "y"]),
]


class Zone:
    """The clients of one zone."""

    def __init__(self, cluster: Cluster, name: str):
        self.cluster, self.name = cluster, name
        self.redis = redis_client(cluster, cluster.live_nodes(name)[0], TARGET)
        self.client = meridian.connect(cluster.endpoints(name), zone=name, keyspace=TARGET.keyspace, stay_in_zone=True)

    def kv(self, *arguments: str) -> str:
        return self.cluster.kv("-k", TARGET.keyspace, "--zone", self.name, *arguments, endpoint=self.cluster.endpoints(self.name)[0])

    def run(self, operation: Operation, key: str) -> Exception | None:
        try:
            if callable(operation):
                operation(self.client, key)
                return None
            for command in filter(None, operation.split("; ")):
                words = [{"K": key, "L": f"{key}/other"}.get(word, word) for word in command.split()]
                if words[-1] == "READ":
                    words[-1], _ = self.redis.execute_command("KV.GET", key)
                if words[0] == "kv":
                    self.kv(*words[1:])
                else:
                    self.redis.execute_command(*words)
        except Exception as error:
            return error
        return None

    def content(self, key: str) -> object:
        readers = {
            "none": lambda: None,
            "string": lambda: self.redis.get(key),
            "hash": lambda: self.redis.hgetall(key),
            "set": lambda: set(self.redis.smembers(key)),
            "zset": lambda: [tuple(member) for member in self.redis.zrange(key, 0, -1, withscores=True)],
            "list": lambda: self.redis.lrange(key, 0, -1),
        }
        return readers[self.redis.type(key)]()

    def conflicts(self) -> set[str]:
        return {json.loads(line)["key"] for line in self.kv("--json", "conflicts").splitlines()}


def judge(case: Case, errors: list[Exception | None], found: list[object]) -> Outcome:
    """`found` has the result in each zone."""
    if case.expected == REJECTED:
        is_rejected = all(error and any(reason in describe(error) for reason in REJECTIONS) for error in errors)
        return Outcome(REJECTED) if is_rejected else Outcome("FAIL", f"not rejected in both zones: {errors}")
    if error := next(filter(None, errors), None):
        return Outcome("FAIL", describe(error))
    if found != [case.expected] * len(found):
        return Outcome("FAIL", f"expected {case.expected!r}, but the zones have {found!r}")
    return Outcome(CONFLICT if case.expected == CONFLICT else "merged")


def check_coverage(client: redis.Redis) -> Outcome:
    writing = {name.upper() for name, details in client.command().items() if details["first_key_pos"]} - set(READING_COMMANDS.split())
    operations = [operation for case in CASES for operation in (case.first, case.second) if isinstance(operation, str)]
    missing = writing - {operation.split()[0] for operation in operations}
    return Outcome("ok") if writing and not missing else Outcome("FAIL", f"of {len(writing)} commands, no case has {sorted(missing)}")


def run_cases(cluster: Cluster) -> dict[str, Outcome]:
    cluster.kv("keyspace", "create", TARGET.keyspace, *TARGET.options)
    cluster.wait_until_healthy()
    first, second = zones = [Zone(cluster, name) for name in cluster.topology.zones[:2]]
    cases = {f"case{number:03}": case for number, case in enumerate(CASES)}
    for key, case in cases.items():
        if error := first.run(case.before, key):
            raise error
    first.kv("lag", "--wait", "60s")

    # A third zone would relay the writes.
    for other in {node.zone for node in cluster.nodes} - {first.name}:
        cluster.kv("fault", "block", first.name, other)
    errors = {key: [first.run(case.first, key), second.run(case.second, key)] for key, case in cases.items()}
    cluster.kv("fault", "heal")
    first.kv("digest", "--wait", "60s")

    conflicts = [zone.conflicts() for zone in zones]
    outcomes = {"every writing command has a case": check_coverage(first.redis)}
    for key, case in cases.items():
        found = [CONFLICT if key in listed else zone.content(key) for zone, listed in zip(zones, conflicts)]
        outcomes[f"{key} {case.name}"] = judge(case, errors[key], found)
    return outcomes
