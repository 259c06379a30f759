"""Numbers, other times to live, many deletes; and the ways to name a cluster."""

import asyncio
import os
import unittest.mock

from cluster import ENDPOINTS, PATIENCE_S, ClusterTest, address_of_nobody

import meridian
from meridian import aio


class Counts(ClusterTest):
    def test_a_number_counts_from_zero_and_a_text_is_none(self) -> None:
        self.assertEqual(self.kv.count(self.key()), 0)
        self.assertEqual([self.kv.add(self.key(), ttl=3600), self.kv.add(self.key(), -3)], [1, -2])
        self.assertIsNotNone(self.kv.get(self.key()).ttl)
        self.kv.put(self.key(), "tea")
        for call in (self.kv.add, self.kv.count):
            with self.assertRaises(meridian.Refused) as refused:
                call(self.key())
            self.assertEqual(refused.exception.reason, "NOT_A_NUMBER")

    def test_what_is_there_gets_another_time_to_live(self) -> None:
        self.assertFalse(self.kv.expire(self.key(), 3600))
        self.kv.put(self.key(), "tea")
        self.assertTrue(self.kv.expire(self.key(), 3600))
        self.assertIsNotNone(self.kv.get(self.key()).ttl)
        self.assertTrue(self.kv.expire(self.key(), None))
        self.assertIsNone(self.kv.get(self.key()).ttl)
        with self.assertRaises(ValueError):
            self.kv.expire(self.key(), 0)

    def test_many_keys_are_deleted_and_one_is_not_taken_for_its_letters(self) -> None:
        self.kv.put_many({self.key(name): "tea" for name in "abä"})
        self.kv.delete_many([self.key("a"), self.key("b"), self.key("a"), self.key("absent")])
        self.assertEqual([entry.key.text for entry in self.kv.scan(self.prefix)], [self.key("ä")])
        with self.assertRaises(TypeError):
            self.kv.delete_many(self.key("ä"))


class Naming(ClusterTest):
    def test_a_cluster_is_named_by_a_list_or_by_the_environment(self) -> None:
        for client in (meridian.connect(ENDPOINTS), meridian.connect()):
            with client:
                self.assertFalse(client.get(self.key()))
        with self.assertRaises(TypeError):
            meridian.connect([])
        with unittest.mock.patch.dict(os.environ, KV_ENDPOINTS=""), self.assertRaisesRegex(ValueError, "KV_ENDPOINTS"):
            meridian.connect()

    def test_a_connection_that_is_not_awaited_is_made_by_its_first_call(self) -> None:
        client = aio.connect(timeout=PATIENCE_S)
        self.addCleanup(client.close)
        self.assertEqual(asyncio.run(client["default"].add(self.key())), 1)
        with self.assertRaises(meridian.Unavailable):
            asyncio.run(aio.connect(address_of_nobody(self), timeout=0.2).get("key"))

    def test_the_package_knows_its_version(self) -> None:
        self.assertRegex(meridian.__version__, r"^\d+\.\d+\.\d+")
