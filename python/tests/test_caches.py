"""Reads from memory."""

import asyncio
import time
from typing import Callable

from cluster import EAST, ENDPOINTS, PATIENCE_S, WEST, ClusterTest

import meridian
from meridian import aio

HOUR = 3600
"""Longer than any test: what changes was told."""


class Caches(ClusterTest):
    def cached(self, size: int = 1 << 20) -> meridian.Cache:
        cache = self.kv.cached(size, max_age=HOUR, prefix=self.prefix)
        self.addCleanup(cache.close)
        return cache

    def until(self, holds: Callable[[], object]) -> None:
        end = time.monotonic() + PATIENCE_S
        while not holds():
            self.assertLess(time.monotonic(), end)

    def test_a_key_is_answered_from_memory_until_another_zone_writes_it(self) -> None:
        cache = self.cached()
        self.assertFalse(cache.get(self.key()))
        self.until(lambda: not cache.get(self.key()) and cache.stats.hits > 100)
        self.assertIsNone(cache.stats.failure)
        self.connect(zone=WEST).put(self.key(), "new")
        self.until(lambda: cache.get(self.key()).text == "new")

    def test_own_writes_show_at_once_and_what_is_read_serves_as_a_context(self) -> None:
        cache = self.cached()
        for number in map(str, range(20)):
            self.kv.put(self.key(), number, if_context=cache.get(self.key()))
            self.assertEqual(cache.get(self.key()).text, number)

    def test_what_expires_is_gone(self) -> None:
        cache = self.cached()
        self.kv.put(self.key(), "soon gone", ttl=1)
        self.until(lambda: not cache.get(self.key()))

    def test_it_stays_within_its_bytes_and_its_prefix(self) -> None:
        cache = self.cached(10_000)
        for number in range(50):
            cache.get(self.key(str(number)))
        self.assertTrue(0 < cache.stats.bytes <= 10_000)
        hits = cache.stats.hits
        cache.get("elsewhere")
        cache.get("elsewhere")
        self.assertEqual(cache.stats.hits, hits)

    def test_asyncio_has_the_same(self) -> None:
        async def main() -> None:
            async with aio.connect(*ENDPOINTS, zone=EAST, timeout=PATIENCE_S) as kv:
                with await kv.cached(1 << 20, max_age=HOUR) as cache:
                    await kv.put(self.key(), "1")
                    self.assertEqual((await cache.get(self.key())).text, "1")
                with await kv.parts(self.prefix) as parts:
                    self.assertEqual([row.value for row in parts.rows()], [b"1"])

        asyncio.run(main())

    def test_what_makes_no_sense_is_refused(self) -> None:
        self.assertRaises(ValueError, self.kv.cached, 0)
        self.assertRaises(ValueError, self.kv.cached, 1000, max_age=0)
        self.assertRaises(TypeError, self.kv.cached, "64 MiB")
        self.assertRaises(meridian.NotFound, self.kv["none"].cached, 1000)
        self.assertRaises(meridian.InvalidArgument, self.kv.session().cached, 1000)

    def test_it_ends_with_its_block_and_with_its_client(self) -> None:
        client = self.connect()
        with client.cached(1000) as closed:
            orphan = client.cached(1000)
        self.assertRaisesRegex(RuntimeError, "cache is closed", closed.get, "k")
        client.close()
        self.assertRaisesRegex(RuntimeError, "client is closed", orphan.get, "k")
