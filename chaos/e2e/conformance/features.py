"""The rows of the matrix. To add a feature, add a function here."""

import base64
import json
import re
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

import meridian
from meridian.collections import lists as list_ops
from meridian.collections import sets as set_ops
from meridian.collections import sorted_sets as sorted_set_ops
from meridian.levels import read_level
from cluster import wait_until
from targets import EXISTING_KEYS, Cell


class InMirror(Enum):
    """The documented behavior of a feature in a zone that has only a mirror of the keyspace."""

    SERVED = "served by the mirror"
    FORWARDED = "rejected with NOT_HOME_ZONE, unless the client enables forwarding"
    REJECTED = "always rejected with NOT_HOME_ZONE or READONLY"


@dataclass(frozen=True)
class Feature:
    name: str
    run: Callable[[Cell], None]
    in_mirror: InMirror
    # Whether the function writes, if only to prepare its keys.
    writes: bool


FEATURES: list[Feature] = []


def feature(in_mirror: InMirror, writes: bool = True):
    def register(run: Callable[[Cell], None]):
        FEATURES.append(Feature(run.__name__.replace("_", " "), run, in_mirror, writes))
        return run

    return register


def expect_read(cell: Cell, level) -> None:
    cell.fill()
    cell.expect_eventually(lambda key: cell.client.get(key, level=level).text, "1")


@feature(InMirror.FORWARDED)
def get_linearizable(cell):
    cell.fill()
    for key in cell.keys:
        assert cell.client.get(key, level="linearizable").text == "1"


@feature(InMirror.SERVED)
def get_eventual(cell):
    expect_read(cell, "eventual")


@feature(InMirror.SERVED)
def get_bounded(cell):
    expect_read(cell, meridian.bounded(10))


@feature(InMirror.SERVED)
def get_from_zones(cell):
    expect_read(cell, meridian.zones(min(2, len(cell.cluster.topology.zones))))


@feature(InMirror.SERVED, writes=False)
def get_existing_keys(cell):
    is_mirror = cell.target.home and not cell.target.forward
    for level in ["eventual", meridian.bounded(10)] + ([] if is_mirror else ["linearizable"]):
        for key in EXISTING_KEYS:
            assert cell.client.get(key, level=level).text == "1"


@feature(InMirror.FORWARDED)
def put_and_delete(cell):
    for key in cell.keys:
        cell.client.put(key, "1")
    cell.expect_stored("1")
    cell.client.delete_many(cell.keys)
    cell.expect_stored(None)


@feature(InMirror.FORWARDED)
def conditions(cell):
    for key in cell.keys:
        cell.client.put(key, "1", if_absent=True)
        cell.client.put(key, "2", if_value="1")
        try:
            cell.client.put(key, "3", if_value="1")
        except meridian.VersionMismatch:
            continue
    cell.expect_stored("2")


@feature(InMirror.FORWARDED)
def ttl(cell):
    for key in cell.keys:
        cell.client.put(key, "1", ttl=3600)
    cell.expect_stored("1")
    for key in cell.keys:
        assert cell.client.expire(key, 0.5)
    cell.expect_eventually(lambda key: cell.home.get(key).text, None)


@feature(InMirror.SERVED)
def scan(cell):
    cell.fill()
    level = "eventual" if cell.target.home and not cell.target.forward else None
    wait_until(lambda: [entry.key.text for entry in cell.client.scan(cell.prefix, level=level)] == cell.keys, "a scan")


@feature(InMirror.SERVED)
def descending_scan(cell):
    def newest() -> list[str]:
        return [entry.key.text for entry in cell.client.scan(cell.prefix, level=level, descending=True, limit=5)]

    cell.fill()
    level = "eventual" if cell.target.home and not cell.target.forward else None
    wait_until(lambda: newest() == cell.keys[:-6:-1], "a descending scan")


@feature(InMirror.FORWARDED)
def bounded_counters(cell):
    def buy(txn):
        txn.add(cell.keys[0], -1, min=0)
        txn.add(cell.keys[1])

    cell.client.add(cell.keys[0])
    is_unenforceable = "async" in cell.target.options and len(cell.cluster.topology.zones) > 1
    rejection = meridian.InvalidArgument if is_unenforceable else meridian.OutOfBounds
    if not is_unenforceable:
        cell.client.transact(buy)
    for call in (lambda: cell.client.transact(buy), lambda: cell.client.add(cell.keys[0], -1, min=0)):
        try:
            call()
        except rejection:
            continue
        raise AssertionError("an item was sold twice")
    assert [cell.client.count(key) for key in cell.keys[:2]] == ([1, 0] if is_unenforceable else [0, 1])


@feature(InMirror.FORWARDED)
def counters(cell):
    for key in cell.keys:
        assert [cell.client.add(key), cell.client.add(key, 2), cell.client.count(key)] == [1, 3, 3]


@feature(InMirror.FORWARDED)
def maps(cell):
    for key in cell.keys:
        cell.client.put_fields(key, {"a": "1", "b": "2"})
        cell.client.delete_fields(key, "a")
        assert cell.client.fields(key) == {b"b": b"2"}


@feature(InMirror.FORWARDED)
def sets(cell):
    key = cell.keys[0]
    assert cell.client.run(key, set_ops.add("a", "b", "c")) == 3
    assert cell.client.run(key, set_ops.remove("b", "none")) == 1
    wait_until(lambda: cell.client.run(key, set_ops.members(), read="eventual") == [b"a", b"c"], "the members to be readable")


@feature(InMirror.SERVED)
def sorted_sets(cell):
    # A mirror has no index, so it sorts the members itself.
    key, top = cell.keys[0], sorted_set_ops.by_rank(0, 1, reverse=True)
    cell.home.run(key, sorted_set_ops.add({f"m{number}": number for number in range(100)}))
    assert cell.home.run(key, sorted_set_ops.increment("m7", 99.5)) == 106.5
    wait_until(lambda: cell.client.run(key, top, read="eventual") == [(b"m7", 106.5), (b"m99", 99)], "the scores to be readable")


@feature(InMirror.FORWARDED)
def lists(cell):
    key = cell.keys[0]
    assert cell.client.run(key, list_ops.push_back("a", "b", "c")) == 3
    assert cell.client.run(key, list_ops.pop_front(2)) == [b"a", b"b"]
    assert cell.home.run(key, list_ops.elements()) == [b"c"]


@feature(InMirror.SERVED)
def large_maps(cell):
    # Two fields of this size make the map too large for one value, and 100 need a member index.
    key, fields = cell.keys[0], {f"f{number}".encode(): b"1" for number in range(100)}
    cell.home.put_fields(key, fields)
    for name in (b"large0", b"large1"):
        fields[name] = b"x" * 700_000
        cell.home.put_fields(key, {name: fields[name]})
    wait_until(lambda: cell.client.count_fields(key, level="eventual") == len(fields), "the map to be complete")
    wait_until(lambda: dict(cell.client.scan_fields(key, level="eventual")) == fields, "the pages to have all fields")

    def has_named_field() -> bool:
        # The next eventual read may use an older replica, so the field is checked against the count in the same response.
        found, count, _ = cell.client._native.read_fields(key.encode(), [b"f7"], b"", 0, read_level("eventual")).wait()
        assert found == ([(b"f7", b"1")] if count else []), (found, count)
        return count > 0

    wait_until(has_named_field, "a field to be readable by name")
    cell.home.delete(key)
    cell.home.put_fields(key, {"new": "1"})
    wait_until(lambda: dict(cell.client.scan_fields(key, level="eventual")) == {b"new": b"1"}, "the map to be replaced")


@feature(InMirror.FORWARDED)
def transactions(cell):
    def increment(txn):
        for key in cell.keys:
            txn.put(key, str(int(txn.get(key).text) + 1))

    cell.fill()
    cell.client.transact(increment)
    cell.expect_stored("2")


@feature(InMirror.FORWARDED)
def transaction_levels(cell):
    def commit(value: str, zones: int) -> None:
        cell.client.transact(lambda txn: [txn.put(key, value) for key in cell.keys], level=meridian.zones(zones))

    commit("1", cell.reachable_level)
    if cell.target.is_snapshot:
        try:
            commit("2", 2)
        except meridian.MeridianError as error:
            assert error.reason == "LEVEL_UNSUPPORTED", error
    cell.expect_stored("1")


@feature(InMirror.FORWARDED)
def hash_tags(cell):
    # The next read of a mirror may use an older snapshot, so each read is checked by itself.
    def has_keys() -> bool:
        with cell.client.parts(cell.prefix, per_shard=1) as parts:
            counts = [len(list(part.rows())) for part in parts]
        assert sum(counts) in (0, len(cell.keys)), counts
        assert not cell.target.has_hash_tags or max(counts) == sum(counts), counts
        return any(counts)

    cell.keys = [f"{key}/{{{cell.name}}}" for key in cell.keys]
    cell.client.transact(lambda txn: [txn.put(key, "1") for key in cell.keys])
    cell.expect_stored("1")
    wait_until(has_keys, "a parallel read")


@feature(InMirror.FORWARDED)
def views(cell):
    cell.fill("1")
    with cell.client.view() as view:
        assert view.get(cell.keys[0]).text == "1"
        cell.fill("2")
        assert [view.get(key).text for key in cell.keys] == ["1"] * len(cell.keys)


@feature(InMirror.FORWARDED)
def locks(cell):
    for key in cell.keys:
        with cell.client.lock(key, wait=5) as first:
            first_token = first.token
        with cell.client.lock(key, wait=5) as second:
            assert second.token > first_token


@feature(InMirror.FORWARDED)
def watch_key(cell):
    for key in cell.keys:
        with cell.client.watch(key=key) as watch:
            cell.home.put(key, "1")
            assert next(watch).text == "1"


@feature(InMirror.FORWARDED)
def watch_prefix(cell):
    with cell.client.watch(cell.prefix) as watch:
        cell.fill()
        assert sorted(next(watch).key.text for _ in cell.keys) == cell.keys


@feature(InMirror.FORWARDED)
def follow(cell):
    cell.fill("1")
    copy = {}
    with cell.client.follow(cell.prefix) as items:
        while copy != dict.fromkeys(cell.keys, "2"):
            item = next(items)
            if isinstance(item, meridian.Ready):
                assert copy == dict.fromkeys(cell.keys, "1"), copy
                cell.fill("2")
            else:
                copy[item.key.text] = item.text


@feature(InMirror.FORWARDED)
def client_cache(cell):
    cache = cell.client.cached(1 << 20, max_age=1, prefix=cell.prefix)
    for value in ("1", "2"):
        cell.fill(value)
        cell.expect_eventually(lambda key: cache.get(key).text, value)
    wait_until(lambda: all(cache.get(key) for key in cell.keys) and cache.stats.hits, "a cache hit")


@feature(InMirror.FORWARDED)
def sessions(cell):
    writer = cell.home.session()
    for key in cell.keys:
        writer.put(key, "1")
    reader = cell.client.session(writer.token)
    assert [reader.get(key).text for key in cell.keys] == ["1"] * len(cell.keys)


@feature(InMirror.FORWARDED)
def conflicts(cell):
    for key in cell.keys:
        before = cell.client.get(key, level="linearizable")
        for value in ("a", "b"):
            cell.client.put(key, value, context=before)
        cell.client.update(key, lambda entry: "".join(sorted(entry.texts)))
    # A sync or snapshot keyspace may order the two writes instead of keeping both.
    found = {entry.text for entry in cell.home.get_many(cell.keys)}
    assert found == {"ab"} or (cell.target.name != "async" and found == {"b"}), found


@feature(InMirror.SERVED)
def parallel_read(cell):
    def read_keys():
        with cell.client.parts(cell.prefix) as parts:
            return sorted(row.key.text for row in parts.rows())

    cell.fill()
    wait_until(lambda: read_keys() == cell.keys, "a parallel read")


@feature(InMirror.SERVED)
def backup_and_restore(cell):
    cell.fill()
    destination = str(cell.cluster.directory / cell.name)
    cell.cluster.kv("backup", "create", destination, "-k", cell.target.keyspace)
    cell.cluster.kv("restore", destination, "--as", cell.name)
    home = cell.cluster.topology.zones[cell.target.home]
    with meridian.connect(cell.cluster.endpoints(home), zone=home, keyspace=cell.name) as restored:
        assert [entry.key.text for entry in restored.scan(cell.prefix)] == cell.keys
    cell.cluster.kv("keyspace", "delete", cell.name, "--yes")


@feature(InMirror.SERVED)
def kv_count_and_ttl(cell):
    def kv(*arguments):
        home = cell.cluster.topology.zones[cell.target.home]
        result = cell.cluster.try_kv("-k", cell.target.keyspace, "--zone", home, *arguments)
        assert result.returncode in (0, 3), result.stderr
        return result.stdout.strip() if result.returncode == 0 else None

    cell.fill()
    key, absent = cell.keys[0], f"{cell.prefix}absent"
    assert kv("count", "--prefix", cell.prefix) == str(len(cell.keys))
    assert kv("expire", key, "3600") and 3000 < int(kv("ttl", key)) <= 3601
    assert kv("expire", key, "never") and kv("ttl", key) == "never"
    assert (kv("expire", absent, "1m"), kv("ttl", absent)) == (None, None)


@feature(InMirror.SERVED)
def redis_reads(cell):
    cell.fill()
    for client in cell.redis_clients():
        cell.expect_eventually(client.get, "1")
        assert sorted(client.scan_iter(f"{cell.prefix}*", count=1000)) == cell.keys


@feature(InMirror.REJECTED)
def redis_writes(cell):
    clients = cell.redis_clients()
    for client in clients:
        for key in cell.keys:
            client.incr(key)
            client.hset(f"{key}/hash", "field", "1")
    cell.expect_stored(str(len(clients)))


@feature(InMirror.SERVED)
def redis_kv_get(cell):
    def values(client, key):
        _, siblings = client.execute_command("KV.GET", key)
        return [sibling["value"] if isinstance(sibling, dict) else sibling[1] for sibling in siblings]

    cell.fill()
    for client in cell.redis_clients():
        cell.expect_eventually(lambda key, client=client: values(client, key), ["1"])


@feature(InMirror.REJECTED)
def redis_kv_put(cell):
    for client, key in zip(cell.redis_clients(), cell.keys, strict=False):
        stale, _ = [client.execute_command("KV.PUT", key, value, "CONTEXT", "") for value in "ab"]
        context, siblings = client.execute_command("KV.GET", key)
        assert len(siblings) == 2, siblings
        assert client.execute_command("KV.PUT", key, "lost", "IFCONTEXT", stale) is None
        merged = client.execute_command("KV.PUT", key, "ab", "IFCONTEXT", context)
        assert client.get(key) == "ab"
        assert client.execute_command("KV.DEL", key, "IFCONTEXT", merged)
    cell.expect_stored(None)


@feature(InMirror.REJECTED)
def redis_queues(cell):
    clients, (queue, taken) = cell.redis_clients(), cell.keys[:2]
    for number, client in enumerate(clients):
        assert client.pipeline(transaction=True).lpush(queue, number).execute() == [number + 1]
    for number, client in enumerate(clients):
        assert client.blmove(queue, taken, 5, "RIGHT", "LEFT") == str(number)
    for number, client in enumerate(clients):
        assert tuple(client.brpop([queue, taken], 5)) == (taken, str(number))


@feature(InMirror.REJECTED)
def redis_multi(cell):
    clients = cell.redis_clients()
    for client in clients:
        transaction = client.pipeline(transaction=True)
        for key in cell.keys:
            transaction.incr(key)
        transaction.execute()
    cell.expect_stored(str(len(clients)))


@feature(InMirror.REJECTED)
def redis_wait(cell):
    others = cell.reachable_level - 1
    for client in cell.redis_clients():
        client.pipeline(transaction=True).mset(dict.fromkeys(cell.keys, "1")).execute()
        assert client.wait(others, 8000) >= others


@feature(InMirror.REJECTED)
def redis_scripts(cell):
    script = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return #KEYS"
    clients = cell.redis_clients()
    for client in clients:
        assert client.evalsha(client.script_load(script), len(cell.keys), *cell.keys) == len(cell.keys)
    cell.expect_stored(str(len(clients)))


@feature(InMirror.SERVED)
def redis_pubsub(cell):
    def has_arrived():
        # Delivery is at most once, and the publisher's node learns of the subscription asynchronously.
        publisher.publish(cell.name, "1")
        return subscription.get_message(timeout=0.2)

    publisher, *_, subscriber = cell.redis_clients()
    with subscriber.pubsub(ignore_subscribe_messages=True) as subscription:
        subscription.subscribe(cell.name)
        wait_until(has_arrived, "a published message")


@feature(InMirror.SERVED)
def console_api(cell):
    def call(endpoint, **parameters):
        headers = {"content-type": "application/json", "origin": origin, "x-console-token": token}
        request = urllib.request.Request(f"{origin}/api/{endpoint}", json.dumps(parameters).encode(), headers)
        with browser.open(request, timeout=20) as response:
            return json.load(response)

    def listed_keys():
        prefix = base64.b64encode(cell.prefix.encode()).decode()
        return len(call("keys", keyspace=cell.target.keyspace, prefix=prefix)["names"])

    cell.fill()
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    link = cell.cluster.kv("console", endpoint=cell.cluster.endpoints(cell.zone)[0])
    (origin, secret), token = re.search(r"(http://[^/]+)/.*#open=(\S+)", link).groups(), ""
    token = call("open", link=secret)["token"]
    assert cell.target.keyspace in json.dumps(call("cluster"))
    wait_until(lambda: listed_keys() == len(cell.keys), "the console to list the keys")
