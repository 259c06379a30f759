"""Secondary indexes in Python and `kv`, through partitions, mode changes and backups."""

import asyncio
import json
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

from cluster import EAST, ENDPOINTS, PATIENCE_S, RUN, SOUTH, WEST, ClusterTest, kv, shell
from test_manual import DOCS, run

import meridian
from meridian import aio

FIELDS = ("status:text", "updated:number")


def command(*arguments):
    return subprocess.run(["kv", "--timeout", f"{PATIENCE_S}s", *arguments], capture_output=True, text=True, check=False)


def ticket(status, updated):
    return json.dumps({"status": status, "updated": updated})


def keys(entries):
    return [entry.key.text for entry in entries]


class Indexes(ClusterTest):
    def create(self, name, **options):
        space = self.kv.create_keyspace(f"{name}-{RUN}", shards=2, **options)
        self.addCleanup(self.kv.delete_keyspace, space.name, missing_ok=True)
        space.put_many({f"ticket/{number:02}": ticket("closed" if number % 10 else "open", 100 - number) for number in range(30)})
        space.create_index("by-status", *FIELDS, prefix="ticket/")
        return space

    def test_every_zone_finds_both_siblings_after_a_partition_a_split_and_a_mode_change(self):
        east = self.create("conflicts")
        zones = [self.connect(zone=zone, stay_in_zone=True)[east.name] for zone in (EAST, WEST, SOUTH)]
        self.addCleanup(kv, "fault", "heal")
        shell(f"fault block {EAST} {WEST}", f"fault block {EAST} {SOUTH}")
        east.put("ticket/new", ticket("open", 1))
        zones[1].put("ticket/new", ticket("spam", 2))
        self.assertEqual(keys(east.query("by-status", "spam")), [])
        kv("fault", "heal")

        for change in (("--shards", "4"), ("--mode", "sync")):
            kv("keyspace", "alter", east.name, *change)
            for zone in zones:
                self.assertEqual(keys(zone.query("by-status", "open", end=95)), ["ticket/new", "ticket/20", "ticket/10"])
                (found,) = zone.query("by-status", "spam")
                self.assertEqual(len(found.siblings), 2)

    def test_every_level_of_a_scan_and_a_view_serve_a_query(self):
        space = self.create("levels", mode="sync")
        expected = ["ticket/00", "ticket/10"]
        for level in ("linearizable", "eventual", meridian.bounded(30)):
            self.assertEqual(keys(space.query("by-status", "open", descending=True, limit=2, level=level)), expected)
        session = space.session()
        session.put("ticket/10", ticket("open", 90.5))
        self.assertEqual(keys(session.query("by-status", "open", Decimal("90.50"), level="session")), ["ticket/10"])

        with space.view() as view:
            space.delete("ticket/00")
            self.assertEqual(keys(view.query("by-status", "open", start=90)), expected[::-1])

        async def query():
            async with aio.connect(*ENDPOINTS, timeout=PATIENCE_S) as client:
                self.assertEqual([index.entries for index in await client[space.name].list_indexes()], [29])
                return [entry.key.text async for entry in client[space.name].query("by-status", "open", keys_only=True)]

        self.assertEqual(asyncio.run(query()), ["ticket/20", "ticket/10"])

    def test_a_mirror_forwards_a_query_only_if_the_client_allows_it(self):
        name = self.create("mirrored", mode="snapshot", home=EAST).name
        with self.assertRaises(meridian.MeridianError) as caught:
            list(self.connect(zone=WEST)[name].query("by-status", level="eventual"))
        self.assertEqual(caught.exception.reason, "NOT_HOME_ZONE")
        self.assertEqual(len(list(self.connect(zone=WEST, forward=True)[name].query("by-status", level="eventual"))), 30)

    def test_a_restore_and_an_import_are_indexed(self):
        space, copy = self.create("backed-up"), f"restored-{RUN}"
        self.addCleanup(self.kv.delete_keyspace, copy, missing_ok=True)
        with tempfile.TemporaryDirectory() as directory:
            kv("backup", "create", f"{directory}/backup", "-k", space.name)
            kv("restore", f"{directory}/backup", "-k", space.name, "--as", copy)
            Path(directory, "new.jsonl").write_text(json.dumps({"key": "ticket/imported", "value": ticket("open", -1)}))
            kv("import", f"{directory}/new.jsonl", "-k", copy)

        listed = command("-k", copy, "query", "by-status", "open", "--from", "-1", "--limit", "3", "--keys-only")
        self.assertEqual(listed.stdout.split(), ["ticket/imported", "ticket/20", "ticket/10"], listed.stderr)

    def test_kv_creates_reports_and_drops_an_index(self):
        space = self.create("commands")
        space.put("ticket/broken", "{")
        created = command("-k", space.name, "index", "create", "by-time", "--field", "updated:number", "--json")
        self.assertEqual([json.loads(created.stdout)[name] for name in ("entries", "ready")], [31, True], created.stderr)
        self.assertEqual(command("-k", space.name, "query", "by-time", "--invalid").stdout, "ticket/broken\t{\n")
        self.assertRegex(command("keyspace", "show", space.name).stdout, r"by-time +updated:number +31 +[\d.]+ \w+ +ready")

        kv("-k", space.name, "index", "drop", "by-time")
        self.assertEqual([index.name for index in space.list_indexes()], ["by-status"])
        for arguments in (("index", "drop", "by-time"), ("query", "by-time"), ("index", "create", "by-time", "--field", "updated")):
            self.assertNotEqual(command("-k", space.name, *arguments).returncode, 0, arguments)

    def test_bad_definitions_and_arguments_are_rejected(self):
        space = self.create("bad")
        space.create_index("by-status", *FIELDS, prefix="ticket/")
        self.assertRaisesRegex(meridian.InvalidArgument, "another definition", space.create_index, "by-status", "status:text")
        self.assertRaises(meridian.InvalidArgument, space.create_index, "no-fields")
        self.assertRaises(meridian.NotFound, list, space.query("by-nothing"))
        self.assertRaises(TypeError, space.query, "by-status", None)
        self.assertRaises(TypeError, space.query, "by-status", tag=None)
        self.assertRaisesRegex(TypeError, "no query option 'reverse'", space.query, "by-status", reverse=True)

    def test_the_guide_runs_and_its_recipe_gives_an_address_to_one_of_many(self):
        for name in ("desk", "accounts"):
            self.kv.delete_keyspace(name, missing_ok=True)
            self.addCleanup(self.kv.delete_keyspace, name, missing_ok=True)
        count, names = run(DOCS / "guides/indexes.md")
        self.addCleanup(names["kv"].close)
        self.assertEqual(count, 3)

        set_email = names["set_email"]
        with ThreadPoolExecutor() as pool:
            self.assertEqual(sum(pool.map(set_email, "3456", ["bob@example.com"] * 4)), 1)
        self.assertTrue(set_email("1", "ada@example.org") and set_email("2", "ada@example.com"))
