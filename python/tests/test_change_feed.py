"""The consumer of docs/guides/change-feed.md, while orders are written and the cluster changes."""

import contextlib
import random
import subprocess
import sys
import threading
import time
from pathlib import Path

from cluster import EAST, ENDPOINTS, NODES, PATIENCE_S, RUN, SOUTH, WEST, ClusterTest, kv, shell

import meridian

CONSUMER = """
import sys
from test_manual import DOCS, run
zone, source, index, *endpoints = sys.argv[1:]
guide = run(DOCS / "guides/change-feed.md")[1]
client = guide["meridian"].connect(*endpoints, zone=zone)
guide["run"](client[source], client[index])
"""


class ChangeFeed(ClusterTest):
    def create(self, name, *options):
        name = f"{name}-{RUN}"
        kv("keyspace", "create", name, *options)
        self.addCleanup(kv, "keyspace", "delete", name, "--yes")
        return name

    def until(self, condition):
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            with contextlib.suppress(meridian.Unavailable):
                if condition():
                    return
            time.sleep(0.2)
        self.assertTrue(condition())

    def start_consumer(self, *arguments):
        consumer = subprocess.Popen([sys.executable, "-c", CONSUMER, *arguments, *ENDPOINTS], cwd=Path(__file__).parent)
        self.addCleanup(consumer.wait)
        self.addCleanup(consumer.kill)
        return consumer

    def write_until(self, stop, orders, seed):
        choices = random.Random(seed)
        while not stop.wait(0.05):
            order = f"order/{choices.randrange(30)}"
            with contextlib.suppress(meridian.Unavailable):
                if choices.random() < 0.2:
                    orders.delete(order, overwrite=True)
                else:
                    orders.put(order, choices.choice(["ada", "bo", "cy", "di"]))

    def check_index_follows(self, mode, mode_change):
        source = self.create(f"orders-{mode}", "--mode", mode, "--shards", "2", "--history", "1h")
        target = self.create(f"index-{mode}", "--mode", "sync", "--shards", "1")
        client = self.connect(zone=EAST, forward=True)
        orders, index = client[source], client[target]
        first = self.start_consumer(WEST, source, target)
        self.until(lambda: index.get("revision"))
        start = index.get("revision").text
        second = self.start_consumer(SOUTH, source, target)

        stop = threading.Event()
        self.addCleanup(stop.set)
        writers = [
            threading.Thread(target=self.write_until, args=(stop, self.connect(zone=zone, forward=True)[source], zone))
            for zone in NODES
        ]
        for writer in writers:
            writer.start()

        def processed():
            return int(index.get("changes").text or 0)

        def await_progress():
            before = processed()
            self.until(lambda: processed() > before + 30)

        await_progress()
        first.kill()
        shell(f"kill {NODES[WEST]}")
        try:
            await_progress()
        finally:
            shell(f"start {NODES[WEST]}")
        for change in (("--shards", "6"), mode_change):
            kv("keyspace", "alter", source, *change)
            await_progress()
        stop.set()
        for writer in writers:
            writer.join()

        def is_complete():
            expected = {f"by-customer/{text}/".encode() + entry.key for entry in orders.scan("order/") for text in entry.texts}
            return {entry.key for entry in index.scan("by-customer/")} == expected

        self.until(is_complete)
        self.check_each_change_counts_once(orders, start, processed)
        self.assertIsNone(second.poll())

    def check_each_change_counts_once(self, orders, start, processed):
        """Replays the history from the first revision."""
        dots = []
        with orders.watch("order/", after=start) as watch:
            reader = threading.Thread(target=lambda: dots.extend((change.key, change.dot) for change in watch))
            reader.start()
            self.until(lambda: len(dots) == processed())
        reader.join()
        self.assertEqual((len(dots), len(set(dots))), (processed(), processed()))

    def test_index_of_a_sync_keyspace_survives_a_lost_zone_a_split_and_a_mode_change(self):
        self.check_index_follows("sync", ("--mode", "snapshot", "--home", SOUTH))

    def test_index_of_an_async_keyspace_survives_a_lost_zone_a_split_and_a_mode_change(self):
        self.check_index_follows("async", ("--mode", "sync"))

    def test_watch_continues_in_another_zone_while_its_own_is_down(self):
        with self.connect(zone=WEST).watch(self.prefix) as watch:
            self.addCleanup(shell, f"start {NODES[WEST]}")
            shell(f"kill {NODES[WEST]}")
            self.kv.put(self.key(), "meanwhile")
            self.assertEqual([change.text for change in watch.next_batch()], ["meanwhile"])
            self.assertGreater(watch.lag, 0)

    def test_batch_needs_a_positive_limit(self):
        with self.kv.watch(self.prefix) as watch, self.assertRaises(ValueError):
            watch.next_batch(0)
