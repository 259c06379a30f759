"""One tenant of a live keyspace returns to a backup's state, or stays out of a restore."""

import json
import subprocess
import tempfile

from cluster import PATIENCE_S, RUN, WEST, ClusterTest, kv

from meridian.collections import lists, sets, sorted_sets

LARGE = [f"{number:05} {'x' * 600}" for number in range(2400)]


def run(*arguments):
    return subprocess.run(["kv", "--timeout", f"{PATIENCE_S}s", *arguments], capture_output=True, text=True, check=False)


def export(keyspace, prefix):
    """Every sibling with its type and expiry time. The parts of a large collection are joined."""
    done = run("export", "-", "-k", keyspace, "--prefix", prefix)
    assert done.returncode == 0, done.stderr
    found = {}
    for record in map(json.loads, done.stdout.splitlines()):
        contents = found.setdefault(record.pop("key"), [])
        for name in ("part", "index", "sibling"):
            record.pop(name, None)
        for name, content in record.items():
            parts = content.items() if isinstance(content, dict) else content if isinstance(content, list) else [content]
            contents.extend(repr((name, part)) for part in parts)
    return {key: contents if "list" in key else sorted(set(contents)) for key, contents in found.items()}


def write_tenant(space, tenant):
    for name in ("same", "changed", "deleted", "retyped", "persistent"):
        space.put(f"{tenant}/{name}", name)
    space.put(f"{tenant}/binary", b"\xff\x00")
    space.put(f"{tenant}/expiring", "1", ttl=3600)
    space.add(f"{tenant}/counter", 5)
    space.put_fields(f"{tenant}/expiring-map", {"a": "1"}, ttl=3600)
    space.put_fields(f"{tenant}/persistent-map", {"a": "1"})
    for size, names in (("small", LARGE[:3]), ("large", LARGE)):
        for chunk in (names[start : start + 400] for start in range(0, len(names), 400)):
            space.put_fields(f"{tenant}/{size}-map", dict.fromkeys(chunk, "1"))
            space.run(f"{tenant}/{size}-set", sets.add(*chunk))
            space.run(f"{tenant}/{size}-scores", sorted_sets.add(dict.fromkeys(chunk, 1.5)))
            space.run(f"{tenant}/{size}-list", lists.push_front(*chunk))


def damage_tenant(space, tenant):
    space.put(f"{tenant}/changed", "wrong")
    space.put(f"{tenant}/new", "wrong")
    space.put(f"{tenant}/expiring", "1")
    space.add(f"{tenant}/counter", 100)
    for name in ("deleted", "retyped"):
        space.delete(f"{tenant}/{name}")
    space.put_fields(f"{tenant}/retyped", {"a": "1"})
    for name in ("persistent", "expiring-map", "persistent-map"):
        space.expire(f"{tenant}/{name}", 7200)
    for size in ("small", "large"):
        space.put_fields(f"{tenant}/{size}-map", {LARGE[0]: "wrong", "new": "wrong"})
        space.delete_fields(f"{tenant}/{size}-map", LARGE[1])
        space.run(f"{tenant}/{size}-set", sets.add("wrong"))
        space.run(f"{tenant}/{size}-set", sets.remove(LARGE[1]))
        space.run(f"{tenant}/{size}-scores", sorted_sets.add({LARGE[0]: 9, "wrong": 1}))
        space.run(f"{tenant}/{size}-list", lists.push_back("wrong"))


class PrefixRestoreTest(ClusterTest):
    def create(self, name, *options):
        name = f"{name}-{RUN}"
        kv("keyspace", "create", name, "--shards", "2", *options)
        self.addCleanup(kv, "keyspace", "delete", name)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        return name, self.kv[name], directory.name

    def restore(self, *arguments):
        done = run("--json", "restore", *arguments)
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def test_only_the_differences_of_one_tenant_are_written(self):
        name, space, directory = self.create("tenants")
        write_tenant(space, "acme")
        space.put("other/key", "old")
        before_any = space.get("acme/conflict").context
        for value in ("red", "green"):
            space.put("acme/conflict", value, context=before_any)
        kv("backup", "create", directory, "-k", name)
        backed_up, untouched = export(name, "acme/"), space.get("acme/same").siblings

        damage_tenant(space, "acme")
        space.put("other/key", "new")
        self.connect(zone=WEST)[name].put("acme/conflict", "wrong", overwrite=True)
        command = (directory, "--prefix", "acme/", "--into", name)
        expected = {"created": 1, "changed": 16, "deleted": 1, "unchanged": 2}
        for flag in ("--dry-run", "--yes"):
            self.assertEqual(space.get("acme/changed").value, b"wrong")
            counts = self.restore(*command, flag)
            self.assertEqual({kind: counts[kind] for kind in expected}, expected)

        self.assertEqual(export(name, "acme/"), backed_up)
        self.assertEqual(space.get("acme/same").siblings, untouched)
        self.assertEqual(space.get("other/key").value, b"new")
        self.assertEqual(space.add("acme/counter", 1), 6)
        self.assertEqual(self.restore(*command, "--yes")["changed"], 1)

    def test_restore_that_is_unconfirmed_or_would_empty_the_prefix_changes_nothing(self):
        name, space, directory = self.create("guards", "--mode", "sync")
        space.put("acme/key", "old")
        kv("backup", "create", directory, "-k", name)
        space.put("acme/key", "new")
        space.put("later/key", "new")

        for arguments, code, advice in (
            (["--prefix", "acme/"], 2, "--yes"),
            (["--yes"], 2, "--prefix"),
            (["--prefix", "acme/", "--yes", "--mode", "async"], 2, "--mode"),
            (["--prefix", "later/", "--yes"], 1, "--allow-empty"),
        ):
            done = run("restore", directory, "--into", name, *arguments)
            self.assertEqual(done.returncode, code, done.stderr)
            self.assertIn(advice, done.stderr)
        self.assertEqual([entry.value for entry in space.scan("")], [b"new", b"new"])

    def test_erased_tenant_stays_out_of_a_restore(self):
        name, space, directory = self.create("erased")
        for key in ("t/erased/1", "t/erased/2", "t/kept/1"):
            space.put(key, "value")
        kv("backup", "create", directory, "-k", name)
        self.assertEqual(run("erase", "-k", name, "--prefix", "t/erased/").returncode, 2)
        done = run("--json", "erase", "-k", name, "--prefix", "t/erased/", "--yes")
        self.assertEqual((done.returncode, json.loads(done.stdout or "{}").get("erased")), (0, 2), done.stderr)

        excluded = ("--exclude-prefix", "t/erased/")
        self.assertEqual(self.restore(directory, "--as", f"{name}-copy", *excluded)["excluded"], 2)
        self.addCleanup(kv, "keyspace", "delete", f"{name}-copy")
        self.restore(directory, "--into", name, "--prefix", "t/", "--yes", *excluded)
        for keyspace in (name, f"{name}-copy"):
            self.assertEqual(list(export(keyspace, "t/")), ["t/kept/1"])
