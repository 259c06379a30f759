"""Keyspaces, operations on many keys, and the hints of errors."""

import asyncio
import inspect

from cluster import EAST, ENDPOINTS, PATIENCE_S, RUN, WEST, ClusterTest

import meridian
from meridian import aio


class Keyspaces(ClusterTest):
    def test_a_keyspace_is_usable_at_once_and_empty_when_created_again(self):
        name = f"fixture-{RUN}"
        for _ in range(2):
            created = self.kv.create_keyspace(name, mode="sync", shards=2)
            self.assertEqual(self.connect(zone=WEST)[name].count_keys(), 0)
            created.put("key", "1")
            self.assertIn(meridian.KeyspaceInfo(name, "sync", 2), self.kv.list_keyspaces())
            self.assertRaises(meridian.AlreadyExists, self.kv.create_keyspace, name)
            self.kv.delete_keyspace(name)
        self.assertRaises(meridian.NotFound, self.kv.delete_keyspace, name)
        self.kv.delete_keyspace(name, missing_ok=True)

    def test_bad_settings_are_rejected(self):
        self.assertRaises(ValueError, self.kv.create_keyspace, "bad", mode="fast")
        self.assertRaises(TypeError, self.kv.create_keyspace, "bad", zones=EAST)
        self.assertRaises(meridian.MeridianError, self.kv.create_keyspace, "bad", zones=["nowhere"])

    def test_options_of_kv_can_be_set_and_altered(self):
        name = f"limited-{RUN}"
        options = {"max_lag": 60, "on_breach": "reject", "read_level": meridian.bounded(5), "conflicts": "newest"}
        options |= {"keep_losers": 3600, "history": 3600, "leaders": "spread", "strict_zones": True, "max_size": 10 << 20}
        limited = self.kv.create_keyspace(name, zones=[EAST], shards=1, **options)
        self.addCleanup(self.kv.delete_keyspace, name)
        limited.put("key", "1")

        with self.assertRaisesRegex(meridian.InvalidArgument, "strict zones"):
            self.kv.alter_keyspace(name, zones=[EAST, WEST])
        self.kv.alter_keyspace(name, strict_zones=False, max_lag=0, max_size=0)
        self.kv.alter_keyspace(name, zones=[EAST, WEST])

    def test_unknown_or_mistyped_options_are_rejected(self):
        self.assertRaisesRegex(TypeError, "no keyspace option 'colour'", self.kv.create_keyspace, "bad", colour="red")
        self.assertRaises(TypeError, self.kv.create_keyspace, "bad", strict_zones="off")
        self.assertRaises(meridian.InvalidArgument, self.kv.create_keyspace, "bad", max_size="10G")
        self.assertRaises(meridian.InvalidArgument, self.kv.alter_keyspace, "default", hash_tags=True)

    def test_errors_name_their_remedy(self):
        mirrored = self.kv.create_keyspace(f"mirrored-{RUN}", mode="snapshot", shards=1, home=WEST)
        self.addCleanup(self.kv.delete_keyspace, mirrored.name)
        self.assertRaisesRegex(meridian.Refused, "forward=True", mirrored.put, "key", "1")
        with self.assertRaisesRegex(meridian.InvalidArgument, "operations_max"):
            self.kv.transact(lambda txn: [txn.add(self.key(name)) for name in "ab"], operations_max=1)


class ManyKeys(ClusterTest):
    def test_keys_are_limited_counted_and_deleted_by_prefix(self):
        self.kv.put_many({self.key(f"a/{number:04}"): "1" for number in range(1100)} | {self.key("b"): "1"})
        self.assertEqual([entry.key.text for entry in self.kv.scan(self.prefix, limit=1)], [self.key("a/0000")])
        self.assertEqual(len(list(self.kv.scan(self.prefix, limit=1001))), 1001)
        self.assertEqual([self.kv.delete_if_exists(self.key("a/0000")) for _ in range(2)], [True, False])
        self.assertEqual(self.kv.delete_prefix(self.key("a/")), 1099)
        self.assertEqual(self.kv.count_keys(self.prefix), 1)

    def test_an_empty_prefix_a_zero_limit_and_binary_text_are_rejected(self):
        self.assertRaises(meridian.InvalidArgument, self.kv.delete_prefix, "")
        self.assertRaises(ValueError, self.kv.scan, limit=0)
        self.kv.put_fields(self.key(), {"raw": b"\xff"})
        self.assertRaisesRegex(meridian.Refused, "not UTF-8", self.kv.text_fields, self.key())

    def test_a_cache_reads_many_keys_and_fields(self):
        self.kv.put_fields(self.key(), {"name": "Ada"})
        with self.kv.cached(1 << 20, max_age=3600, prefix=self.prefix) as cache:
            self.assertEqual([bool(entry) for entry in cache.get_many([self.key("absent"), self.key()])], [False, True])
            self.assertEqual((cache.fields(self.key()), cache.text_fields(self.key())), ({b"name": b"Ada"}, {"name": "Ada"}))

    def test_asyncio_has_the_same_methods_and_arguments(self):
        def methods(kind):
            members = inspect.getmembers(kind, inspect.isfunction)
            public = ((name, inspect.signature(member)) for name, member in members if not name.startswith("_"))
            return {name: [(one.name, one.default) for one in signature.parameters.values()] for name, signature in public}

        for name in ("Client", "Transaction", "Cache"):
            self.assertEqual(methods(getattr(aio, name)), methods(getattr(meridian, name)), name)

        async def main():
            async with aio.connect(*ENDPOINTS, zone=EAST, timeout=PATIENCE_S) as kv:
                keyspace = await kv.create_keyspace(f"aio-{RUN}", shards=1)
                async with keyspace.transaction() as txn:
                    txn.put_fields("user", {"name": "Ada"}, ttl=60)
                self.assertEqual(await keyspace.text_fields("user"), {"name": "Ada"})
                self.assertEqual(await keyspace.delete_prefix("u"), 1)
                await kv.delete_keyspace(keyspace.name)

        asyncio.run(main())
