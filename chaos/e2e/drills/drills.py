"""Rehearses the scenarios of docs/operations/disaster-recovery.md under load, and prints their times and losses."""

import argparse
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timezone
from pathlib import Path

from containers import CLIENT_PORT, PEER_PORT, Cluster, retry
from writers import Writer

SITES = ["us-east", "eu-west", "ap-south"]
ONE_WAY_DELAY = "30ms"
WARM_UP_SECONDS = 5
BACKUP_INTERVAL_SECONDS = 10


def expect(condition: object, description: str) -> None:
    if not condition:
        raise RuntimeError(f"expected that {description}")


def delay_links(cluster: Cluster) -> None:
    zones = list(cluster.sizes)
    for index, zone in enumerate(zones):
        for other in zones[:index]:
            cluster.kv("fault", "delay", zone, other, ONE_WAY_DELAY)


def count_losses(cluster: Cluster, writers: list[Writer], zone: str) -> int:
    """Stops the writers of one keyspace, and prints and returns how many of their acknowledged writes `zone` lacks."""
    writes = [write for writer in writers for write in writer.stop()]
    stored = cluster.keys(writers[0].keyspace, zone)
    lost = sum(write.key not in stored for write in writes)
    print(f"  {writers[0].keyspace}: {zone} lacks {lost} of {len(writes)} acknowledged writes")
    return lost


def two_zones(directory: Path) -> None:
    """Deletes two of three zones, recovers from the third, and rebuilds the others."""
    survivor, *lost = SITES
    with Cluster(directory, dict.fromkeys(SITES, 3)) as cluster:
        cluster.kv("keyspace", "create", "orders", "--mode", "sync", "--shards", "4", "--home", lost[0])
        cluster.kv("keyspace", "create", "ledger", "--mode", "sync", "--shards", "2", "--ack", "all")
        cluster.kv("keyspace", "create", "carts", "--shards", "2")
        cluster.kv("keyspace", "create", "pages", "--mode", "snapshot", "--shards", "2", "--home", lost[0], "--interval", "1s")
        delay_links(cluster)
        firsts = [cluster.nodes_of(zone)[0] for zone in SITES]
        writers = {name: [Writer(node, name) for node in firsts] for name in ("orders", "ledger", "carts")}
        writers["pages"] = [Writer(node, "pages") for node in firsts[:2]]
        retry(lambda: cluster.kv("--timeout", "30s", "mirror", "now", "pages"))
        time.sleep(2 * WARM_UP_SECONDS)

        failed_at = time.time()
        cluster.delete(cluster.nodes_of(*lost))
        deleted_at = time.time()
        plan = retry(lambda: cluster.kv("cluster", "recover", "--lost", ",".join(lost)))
        planned_at = time.time()
        backup = json.loads(cluster.kv("backup", "create", str(directory / "stale"), "--allow-stale", "--json", codes=(5,)))
        backup_seconds = time.time() - planned_at
        stale = {row["keyspace"]: row["keys"] for row in backup["keyspaces"] if row["stale"]}
        expect(sorted(stale) == ["ledger", "orders", "pages"] and all(stale.values()), f"the backup has every keyspace: {backup}")
        report = cluster.kv(*shlex.split(plan.splitlines()[-1])[1:])
        print(plan + report, end="")
        for command in re.findall(r"^  kv (.*)", report, re.MULTILINE):
            cluster.kv(*shlex.split(command))
        writable_at = max(group[0].await_write_after(deleted_at) for group in writers.values())
        retry(lambda: cluster.kv("health"))
        print(f"  the plan was ready after {planned_at - failed_at:.1f} s; the stale backup took {backup_seconds:.1f} s")
        print(f"  without that backup, all keyspaces were writable after {writable_at - failed_at - backup_seconds:.1f} s")
        losses = {name: count_losses(cluster, group, survivor) for name, group in writers.items()}
        expect(losses["ledger"] == 0, "--ack all loses nothing")
        expect(count_losses(cluster, writers["carts"][:1], survivor) == 0, "the survivor keeps its own writes")

        kept = cluster.keys("orders", survivor)
        for zone in lost:
            cluster.kv("zone", "retire", zone)
        for zone in lost:
            cluster.kv("zone", "add", zone)
            node = cluster.new_node(zone)
            addresses = ["--addr", f"{node.host}:{CLIENT_PORT}", "--peer-addr", f"{node.host}:{PEER_PORT}"]
            cluster.kv("node", "add", node.name, "--in", zone, *addresses)
            cluster.start(node, joins=True)
            cluster.kv("node", "settle")
        cluster.kv("keyspace", "alter", "orders", "--mode", "sync", "--zones", ",".join(SITES))
        expect(cluster.keys("orders", lost[1]) == kept, "a rebuilt zone has all keys")
        cluster.kv("-k", "orders", "--zone", lost[1], "put", "rebuilt", "yes")


def each_site(directory: Path) -> None:
    """Deletes each of two sites that have a witness, and replaces its machines."""
    with Cluster(directory, {"us-east": 3, "eu-west": 3, "tiebreak": 1}, witness="tiebreak") as cluster:
        cluster.kv("keyspace", "create", "orders", "--mode", "sync", "--shards", "4")
        writers = {zone: Writer(cluster.nodes_of(zone)[0], "orders") for zone in SITES[:2]}
        for lost, survivor in (SITES[:2], SITES[1::-1]):
            delay_links(cluster)
            time.sleep(WARM_UP_SECONDS)
            failed_at = time.time()
            cluster.delete(cluster.nodes_of(lost))
            writers[survivor].await_write_after(time.time() + 2 * WARM_UP_SECONDS)
            replaced_at = time.time()
            expect("commits with the witness tiebreak" in cluster.kv("status"), "the status reports the witness's log")
            pause = writers[survivor].longest_pause(failed_at, replaced_at)
            for node in cluster.nodes_of(lost):
                cluster.start(node)
            cluster.kv("node", "settle")
            retry(lambda: cluster.kv("health"))
            print(f"  {lost} deleted: writes paused for {pause:.1f} s; healthy {time.time() - replaced_at:.1f} s after its replacement")
        for zone in SITES[:2]:
            expect(count_losses(cluster, list(writers.values()), zone) == 0, "no acknowledged write is lost")
        cluster.delete(cluster.nodes_of("tiebreak"))
        cluster.kv("-k", "orders", "put", "without-witness", "yes")
        time.sleep(2 * WARM_UP_SECONDS)
        status = cluster.kv("status")
        print(status, end="")
        expect("orders no longer survives the loss of another zone" in status, "the status names the lost fault tolerance")


@contextmanager
def bucket(directory: Path) -> Iterator[str]:
    """Runs an S3 service on loopback, points kv to it, and yields the URL of its bucket `vault`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    url = f"http://127.0.0.1:{port}"
    os.environ.update(AWS_ENDPOINT_URL=url, AWS_ACCESS_KEY_ID="drill", AWS_SECRET_ACCESS_KEY="drill")
    os.environ.update(NO_PROXY="127.0.0.1", no_proxy="127.0.0.1")

    def create() -> str:
        try:
            urllib.request.urlopen(urllib.request.Request(f"{url}/vault", method="PUT"), timeout=10).close()
        except OSError as error:
            raise RuntimeError(f"cannot create the bucket: {error}") from error
        return f"{url}/vault"

    with open(directory / "s3.log", "w") as log:
        server = subprocess.Popen(["moto_server", "--host", "127.0.0.1", "--port", str(port)], stdout=log, stderr=log)
    try:
        yield retry(create)
    finally:
        server.kill()
        server.wait()


def mistake(directory: Path) -> None:
    """Empties a keyspace, and restores its state of a minute earlier from an encrypted bucket."""
    destination, key = "s3://vault/shop", str(directory / "backup.key")
    with bucket(directory), Cluster(directory, dict.fromkeys(SITES, 1)) as cluster:
        cluster.kv("keyspace", "create", "orders", "--mode", "sync", "--shards", "4")
        delay_links(cluster)
        writers = [Writer(node, "orders") for node in cluster.nodes]
        cluster.kv("backup", "keygen", key)
        schedule = cluster.command("backup", "create", destination, "--every", f"{BACKUP_INTERVAL_SECONDS}s", "--encryption-key", key)
        with open(directory / "backups.log", "w") as log, subprocess.Popen(schedule, stdout=log, stderr=log) as backups:
            try:
                time.sleep(60 + 2.5 * BACKUP_INTERVAL_SECONDS)
                mistake_at = time.time()
                writes = [write for writer in writers for write in writer.stop()]
                cluster.kv("-k", "orders", "delete", "--all", "--yes")
                expect(not cluster.keys("orders", SITES[0]), "the keyspace is empty")
                expect(backups.poll() is None, "the backups are still running")
            finally:
                backups.terminate()
        wanted = mistake_at - 60
        at = datetime.fromtimestamp(wanted, timezone.utc).isoformat(timespec="milliseconds")
        cluster.kv("restore", destination, "-k", "orders", "--as", "orders_before", "--at", at, codes=(1,))
        started_at = time.time()
        restore = ["restore", destination, "--encryption-key", key, "-k", "orders", "--at", at]
        result = json.loads(cluster.kv(*restore, "--as", "orders_before", "--json"))
        seconds, gap = time.time() - started_at, result["gap_seconds"]
        restored = cluster.keys("orders_before", SITES[1])
        expect(all(write.key in restored for write in writes if write.acknowledged < wanted - gap), "earlier writes are restored")
        expect(all(write.key not in restored for write in writes if write.started > wanted), "later writes are not restored")
        lost = sum(write.key not in restored for write in writes if write.acknowledged < wanted)
        print(f"  restored {len(restored)} keys in {seconds:.1f} s; the gap is {gap:.1f} s, with {lost} acknowledged writes")
        cluster.kv("keyspace", "delete", "orders", "--yes")
        print(cluster.kv(*restore, "--as", "orders"), end="")
        expect(cluster.keys("orders", SITES[2]) == restored, "the keyspace is restored under its name")
        cluster.kv("backup", "rehearse", destination, "--encryption-key", key, "--at", at)


DRILLS = {"two-zones": two_zones, "each-site": each_site, "mistake": mistake}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("drills", nargs="*", metavar="DRILL", help=f"{', '.join(DRILLS)}; default: all")
    names = parser.parse_args().drills or list(DRILLS)
    if unknown := set(names) - set(DRILLS):
        parser.error(f"unknown drills: {', '.join(sorted(unknown))}")
    # Keep kv away from the user's profiles, state and buckets.
    for variable in [variable for variable in os.environ if variable.startswith(("KV_", "AWS_"))]:
        del os.environ[variable]
    for name in names:
        directory = Path(tempfile.mkdtemp(prefix=f"drill-{name}-"))
        os.environ.update(XDG_CONFIG_HOME=str(directory), XDG_STATE_HOME=str(directory))
        print(f"{name}: logs in {directory} (kept if the drill fails)", flush=True)
        DRILLS[name](directory)
        shutil.rmtree(directory)
        print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
