"""Hashes where they meet all else: a cut, an end, watchers, files, backups, other modes. usage: hashes.py FOLDER"""

import json
import subprocess
import sys

import redis
from demo import HOSTS, expect, kv

ZONES = [redis.Redis(host=host, port=7403) for host in HOSTS]
FOLDER = sys.argv[1]
RAW = b"\xac\xed\x00\x05"


def everywhere(key: str, fields: dict[bytes, bytes]) -> None:
    expect(f"{key} is {fields} in every zone", lambda: all(zone.hgetall(key) == fields for zone in ZONES))


def cut_off_first() -> None:
    kv("fault", "block", "us-east", "eu-west")
    kv("fault", "block", "us-east", "ap-south")


def spring_session() -> None:
    """The commands of Spring Session's repository, whose values are Java's bytes."""
    zone, old, new = ZONES[0], "spring:session:sessions:1", "spring:session:sessions:2"
    zone.hset(old, mapping={"creationTime": RAW, "lastAccessedTime": RAW, "sessionAttr:user": RAW})
    zone.pexpireat(old, (zone.time()[0] + 1800) * 1000)
    zone.rename(old, new)
    zone.hset(new, mapping={"lastAccessedTime": RAW + b"2", "sessionAttr:user": b""})
    everywhere(new, {b"creationTime": RAW, b"lastAccessedTime": RAW + b"2", b"sessionAttr:user": b""})
    assert 1700 < ZONES[1].ttl(new) <= 1800 and not ZONES[1].exists(old)


def zones_write_on_both_sides_of_a_cut() -> None:
    for key in ("user", "left"):
        ZONES[0].hset(key, mapping={"name": "ann", "city": "Rome"})
        everywhere(key, {b"name": b"ann", b"city": b"Rome"})
    cut_off_first()
    for zone, city in zip(ZONES, ("Oslo", "Bern"), strict=False):
        zone.hset("user", mapping={"city": city, city: 1})
        zone.hincrby("user", "visits", 2)
    ZONES[0].hset("left", "city", "Oslo")
    ZONES[1].delete("left")
    kv("fault", "heal")
    everywhere("user", {b"name": b"ann", b"city": b"Bern", b"Oslo": b"1", b"Bern": b"1", b"visits": b"4"})
    everywhere("left", {b"city": b"Oslo"})
    assert kv("map", "get", "user", "--lost").startswith("city\tOslo\tus-east")
    assert json.loads(kv("get", "left")) == {"city": "Oslo"}


def an_end_holds_for_fields_that_other_zones_write() -> None:
    ZONES[0].hset("brief", "a", 1)
    ZONES[0].pexpire("brief", 1500)
    ZONES[1].hset("brief", "b", 1)
    everywhere("brief", {})


def a_value_and_a_map_at_once_are_settled_as_a_map() -> None:
    cut_off_first()
    kv("--zone", "us-east", "map", "put", "both", "a", "1")
    kv("--zone", "eu-west", "put", "both", "text")
    kv("fault", "heal")
    expect("a conflict", lambda: "both" in kv("conflicts"))
    shown = subprocess.run(["kv", "get", "both", "--json"], stdout=subprocess.PIPE, check=False).stdout
    [dot] = [one["dot"] for one in json.loads(shown)["siblings"] if "fields" in one]
    kv("resolve", "both", "--choose", dot)
    expect("it is a map in every zone", lambda: all(zone.type("both") == b"hash" for zone in ZONES))
    everywhere("both", {b"a": b"1"})


def a_watcher_is_told_the_whole_map() -> None:
    with subprocess.Popen(["kv", "watch", "watched", "--json"], stdout=subprocess.PIPE, text=True) as watcher:
        assert watcher.stdout
        ZONES[0].hset("watched", "a", 1)
        with subprocess.Popen(["redis-cli", "-h", HOSTS[1], "-p", "7403", "-r", "600", "-i", "0.1", "hincrby", "watched", "n", "1"],
                              stdout=subprocess.DEVNULL) as writer:
            told = (json.loads(json.loads(line).get("value", "{}")) for line in watcher.stdout)
            next(fields for fields in told if fields.keys() == {"a", "n"})
            writer.terminate()
        watcher.terminate()
    ZONES[1].delete("watched")
    everywhere("watched", {})


def exported(keyspace: str, *more: str) -> list[object]:
    records = [json.loads(line) for line in kv("-k", keyspace, "export", "-", *more).splitlines()]
    records = [one for one in records if not one["key"].startswith("\0redis script")]
    return [(one["key"], one.get("fields"), one.get("fields_base64"), "expires_at" in one) for one in records]


def files_backups_and_other_modes_keep_maps() -> None:
    kv("backup", "create", f"{FOLDER}/backups")
    kv("map", "delete", "user", "Oslo")
    assert kv("map", "add", "user", "visits") == "5\n"
    kv("lag", "--wait", "30s")
    kv("backup", "create", f"{FOLDER}/backups")
    kv("restore", f"{FOLDER}/backups", "-k", "default", "--as", "restored")
    assert kv("-k", "restored", "map", "get", "user", "--lost").startswith("city\tOslo\tus-east")
    kv("export", f"{FOLDER}/all.jsonl")
    kv("keyspace", "create", "imported", "--mode", "snapshot", "--home", "us-east")
    kv("-k", "imported", "import", f"{FOLDER}/all.jsonl")
    kv("keyspace", "alter", "restored", "--mode", "sync")
    wanted = exported("default")
    assert len(wanted) == 4 and exported("restored") == wanted and exported("imported") == wanted, wanted
    kv("mirror", "now", "imported")
    expect("a mirror shows maps", lambda: exported("imported", "--zone", "ap-south", "--level", "eventual") == wanted)


def flush() -> None:
    ZONES[0].flushdb()
    expect("no keys", lambda: all(zone.dbsize() == 0 for zone in ZONES))


flush()
spring_session()
zones_write_on_both_sides_of_a_cut()
an_end_holds_for_fields_that_other_zones_write()
a_value_and_a_map_at_once_are_settled_as_a_map()
a_watcher_is_told_the_whole_map()
files_backups_and_other_modes_keep_maps()
flush()
