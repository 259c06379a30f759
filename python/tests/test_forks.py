"""Processes that are forked from one that had connected."""

import asyncio
import multiprocessing
import threading
import warnings
from typing import Callable

from cluster import EAST, ENDPOINTS, PATIENCE_S, ClusterTest

import meridian
from meridian import aio


class Forks(ClusterTest):
    def in_forks(self, work: Callable[[], object], count: int = 1) -> None:
        children = [multiprocessing.get_context("fork").Process(target=work) for _ in range(count)]
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            for child in children:
                child.start()
                self.addCleanup(child.kill)
        for child in children:
            child.join(PATIENCE_S)
        self.assertEqual([child.exitcode for child in children], [0] * count)

    def test_each_connects_again_and_none_is_taken_for_another(self) -> None:
        default = self.kv["default"]

        def add() -> None:
            self.assertEqual(default.zone, EAST)
            for _ in range(20):
                default.add(self.key())

        add()
        self.in_forks(add, 4)
        self.in_forks(lambda: self.in_forks(add))
        add()
        self.assertEqual(self.kv.count(self.key()), 7 * 20)

    def test_each_has_a_cache_of_its_own(self) -> None:
        cache = self.kv.cached(1 << 20, max_age=3600)
        self.assertFalse(cache.get(self.key()))

        def read() -> None:
            self.assertEqual(cache.stats.misses, 0)
            self.kv.put(self.key(), "of a child")
            self.assertEqual(cache.get(self.key()).text, "of a child")

        self.in_forks(read)

    def test_a_parent_that_is_busy_meanwhile_holds_up_none(self) -> None:
        done = threading.Event()

        def read() -> None:
            while not done.is_set():
                self.kv.get(self.key())

        reader = threading.Thread(target=read)
        reader.start()
        self.addCleanup(reader.join)
        self.addCleanup(done.set)
        self.in_forks(lambda: self.kv.add(self.key()), 12)
        self.assertEqual(self.kv.count(self.key()), 12)

    def test_a_client_of_asyncio_does_so_too(self) -> None:
        async def connect() -> aio.Client:
            return await aio.connect(*ENDPOINTS, zone=EAST, timeout=PATIENCE_S, stay_in_zone=True)

        client = asyncio.run(connect())
        self.addCleanup(client.close)
        self.in_forks(lambda: asyncio.run(client.add(self.key(), 5)), 2)
        self.assertEqual(asyncio.run(client.count(self.key())), 10)

    def test_a_lock_stays_with_the_parent(self) -> None:
        def try_it() -> None:
            with self.assertRaisesRegex(RuntimeError, "forked"):
                lock.release()
            with self.assertRaises(meridian.LockHeld):
                self.kv.lock(self.key(), wait=0).acquire()

        with self.kv.lock(self.key(), ttl=PATIENCE_S) as lock:
            self.in_forks(try_it)
            self.assertFalse(lock.lost)
