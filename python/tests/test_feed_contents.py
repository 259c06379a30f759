"""A consumer's copy ends with the contents of the store, and its feed ends only when it must."""

import contextlib
import pickle
import random
import tempfile
import threading
import time

from cluster import EAST, NODES, PATIENCE_S, RUN, SOUTH, WEST, ClusterTest, kv, shell

import meridian
from meridian.collections import lists, sets

KINDS = ("value", "login", "counter", "map", "set")


def versions(entry):
    return sorted((sibling.value or b"", sibling.value is None, sibling.ttl is None) for sibling in entry.siblings)


def write(space, choices, key, kind):
    choice, member = choices.randrange(10), str(choices.randrange(4))
    if choice == 0:
        space.delete(key)
    elif kind == "login" and choice < 5:
        space.expire(key, choices.choice([0.3, 3600]))
    elif kind in ("value", "login"):
        space.put(key, str(choices.random()), ttl=choices.choice([None, 1, 3600]) if kind == "login" else None)
    elif kind == "counter":
        space.add(key, 1)
    elif kind == "map":
        space.put_fields(key, {member: str(choices.random())})
    else:
        space.run(key, sets.remove(member) if choice < 4 else sets.add(member))


class Copy:
    """Follows a keyspace in a thread, as the guide does."""

    def __init__(self, test, space):
        self.entries, self.resets, self.ready = {}, 0, threading.Event()
        follow = space.follow()
        thread = threading.Thread(target=self.run, args=(follow,))
        thread.start()
        test.addCleanup(thread.join)
        test.addCleanup(follow.close)
        test.assertTrue(self.ready.wait(PATIENCE_S))

    def run(self, follow):
        for item in follow:
            if isinstance(item, meridian.Entry):
                self.entries[item.key] = item
            elif isinstance(item, meridian.StateChange):
                self.entries[item.key] = item.entry
            elif isinstance(item, meridian.Ready):
                self.ready.set()
            else:
                self.entries, self.resets = {}, self.resets + 1

    def contents(self):
        return {key: versions(entry) for key, entry in dict(self.entries).items() if entry}


class FeedContents(ClusterTest):
    def create(self, *options):
        name = f"feed-{RUN}-{random.getrandbits(32):x}"
        kv("keyspace", "create", name, *options)
        self.addCleanup(kv, "keyspace", "delete", name, "--yes")
        return name

    def until_equal(self, one, other):
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline and one() != other():
            time.sleep(0.2)
        self.assertEqual(one(), other())

    def write_in_every_zone(self, name, period, zones=NODES):
        """Writes the keys of `period`, which then fall out of use."""

        def run(zone):
            space, choices = self.connect(zone=zone, stay_in_zone=True)[name], random.Random(f"{zone}{period}")
            for _ in range(60):
                kind = choices.choice(KINDS)
                with contextlib.suppress(meridian.Refused, meridian.NotFound, meridian.ConditionNotMet):
                    write(space, choices, f"{period}/{kind}/{choices.randrange(3)}", kind)

        threads = [threading.Thread(target=run, args=(zone,)) for zone in zones]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def check_copies_end_right(self, *options):
        name = self.create("--shards", "2", *options)
        copies = [Copy(self, self.connect(zone=zone)[name]) for zone in NODES]
        self.write_in_every_zone(name, "healthy")

        # The consumer in the west receives writes that stay there, and then continues in a zone that lacks them.
        self.addCleanup(shell, "heal", f"start {NODES[WEST]}")
        shell(f"block {WEST} {EAST}", f"block {WEST} {SOUTH}")
        self.write_in_every_zone(name, "partition")
        shell(f"kill {NODES[WEST]}")
        self.write_in_every_zone(name, "partition", zones=(EAST, SOUTH))
        self.kv[name].put("moved", "yes")
        self.until_equal(lambda: [b"moved" in copy.entries for copy in copies], lambda: [True] * 3)
        shell(f"start {NODES[WEST]}", "heal")

        def stored():
            return [{entry.key: versions(entry) for entry in self.kv[name].scan()}] * 3

        for policy in ("newest", "siblings"):
            kv("-k", name, "digest", "--wait", f"{PATIENCE_S}s")
            self.until_equal(lambda: [copy.contents() for copy in copies], stored)
            kv("keyspace", "alter", name, "--conflicts", policy)
        self.until_equal(lambda: [copy.contents() for copy in copies], stored)
        self.assertEqual([copy.resets for copy in copies], [0] * 3)

    def test_copies_in_every_zone_end_with_the_stored_contents(self):
        self.check_copies_end_right()

    def test_large_collection_is_marked_and_stops_no_feed(self):
        space = self.kv[self.create()]
        with space.watch() as watch, space.watch_states() as states:
            space.run("list", lists.push_back(*map(str, range(6000))))
            changes = [next(watch), next(states), next(space.scan()), next(space.follow())]
        self.assertEqual([change.complete for change in changes], [False] * 4)

    def test_follow_resets_after_a_restore_and_a_watch_is_compacted(self):
        name = self.create()
        space, folder = self.kv[name], self.enterContext(tempfile.TemporaryDirectory())
        space.put("kept", "1")
        kv("backup", "create", folder, "-k", name)
        space.put("lost", "1")
        copy = Copy(self, space)

        with space.watch() as watch:
            revision = watch.revision
            kv("keyspace", "delete", name, "--yes")
            self.assertRaises(meridian.Compacted, next, watch)
        kv("restore", folder, "-k", name, "--as", name)

        self.until_equal(lambda: list(copy.entries), lambda: [b"kept"])
        self.assertRaises(meridian.Compacted, next, space.watch(after=revision))

    def test_revision_advances_past_the_changes_of_other_keys(self):
        with self.kv.watch(self.key("quiet")) as watch:
            start = watch.revision
            self.kv.put(self.key("busy"), "1")
            self.until_equal(lambda: (watch.next_batch(timeout=0.2), watch.revision != start), lambda: ([], True))

    def test_revision_shrinks_after_alters(self):
        name = self.create("--shards", "1")
        zones = [self.connect(zone=zone, forward=True)[name] for zone in NODES]
        with self.kv[name].watch() as watch:

            def size_after_writes():
                for space in zones:
                    space.put("key", "1")
                while watch.next_batch(timeout=0.5):
                    pass
                return len(watch.revision)

            first = size_after_writes()
            for mode in ("sync", "async") * 2:
                kv("keyspace", "alter", name, "--mode", mode)
                size_after_writes()
            self.until_equal(lambda: size_after_writes() < first + 30, lambda: True)

    def test_change_keeps_its_revision_as_text(self):
        with self.kv.watch(self.prefix) as watch:
            self.kv.put(self.key(), "1")
            change = next(watch)
        self.assertIsInstance(change.revision, str)
        self.assertEqual(pickle.loads(pickle.dumps(change)), change)

    def test_batch_needs_a_valid_timeout(self):
        with self.kv.watch_states(self.prefix) as watch, self.assertRaises(ValueError):
            watch.next_batch(timeout=-1)
