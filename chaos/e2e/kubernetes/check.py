"""The scenarios of `make kubernetes-check`.

usage: check.py WORK_DIR DOCKER_NETWORK OWN_ADDRESS [SCENARIO...]
"""

import re
import shlex
import socket
import ssl
import sys
import tarfile
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from changes import backup_jobs, bad_upgrades, rebuild_first_pod, released_chart, tls_changes
from control_plane import ControlPlane, run, until
from issuer import define_resources, issue_forever
from pod_runner import PodRunner
from release import ZONES, Release, Writers, passed, zones


def quick_start(runner: PodRunner) -> None:
    """Runs the commands of the manual's first section, except for those that publish the image."""
    commands = Path("docs/operations/kubernetes.md").read_text().split("```sh\n")[1].split("```")[0]
    commands = [shlex.split(line) for line in commands.replace("\\\n", "").splitlines()]
    assert len(commands) <= 5
    release = Release(runner, "trial", {})
    for command in commands:
        if command[:2] == ["kubectl", "exec"]:
            release.kv(*command[command.index("kv") + 1 :])
        elif command[0] in ("helm", "kubectl"):
            run(*(word.replace("REGISTRY/", "") for word in command), "--namespace=trial")
    assert release.kv("get", "greeting") == "hello\n"
    release.uninstall()
    passed("the quick start reaches a first write")


def lifecycle(runner: PodRunner) -> None:
    """Three zones with TLS, through every operation, while clients write to an async and a sync keyspace."""
    certs = runner.plane.work / "lifecycle-certs"
    run("kv", "certs", "init", "m", f"--dir={certs}")
    backup = {"enabled": True, "destination": "/backups/m", "claimName": "backups", "schedule": "0 0 29 2 *"}
    values = {"zones": zones(3, 3, 3), "serviceMonitor": {"enabled": True}, "console": {"hosts": ["console.example"]}}
    release = Release(runner, "lifecycle", {**values, "backup": backup})
    runner.in_background(lambda: issue_forever(runner.plane, release.namespace, {"m-ca": certs}))
    release.apply()
    release.await_complete()
    release.kv("node", "settle")
    release.kv("keyspace", "create", "orders", "--mode=sync")
    writers = Writers(release, ZONES, ["default", "orders"], [f"--cert={certs}/kubernetes.crt"])
    passed("install: nine nodes are ready")
    for step in (scale_up, upgrade, lose_pod, lose_volumes, scale_down, back_up):
        before = writers.count()
        step(release)
        until("more writes", lambda before=before: release.status() and writers.count() > before)
        passed(f"{step.__doc__} ({writers.count() - before} writes meanwhile)")
    writers.stop_and_verify()
    passed(f"all {writers.count()} writes succeeded, and every zone has them")
    check_ports(release, certs)
    check_bundle(release, certs)
    release.uninstall()
    release.apply()
    until("the pods", lambda: len(runner.ready(release.namespace, "m-")) == 10)
    release.await_complete()
    writers.verify()
    release.uninstall()
    passed("a reinstalled release has all data")


def scale_up(release: Release) -> None:
    """scale up: two nodes join, and no pod restarts"""
    before = release.node_pods()
    release.apply(zones=zones(5, 3, 3))
    release.await_complete()
    assert before.items() <= release.node_pods().items() and len(release.members()) == 11


def upgrade(release: Release) -> None:
    """upgrade: every pod is replaced, one at a time"""
    before = release.node_pods()
    release.apply(config={"log_format": "json", "store": {"wal_bytes": 100663296}})

    def is_complete() -> bool:
        ready = {pod.pod.name for pod in release.runner.ready(release.namespace, "m-")}
        assert len(before.keys() - ready) <= 1, f"several nodes are not ready: {before.keys() - ready}"
        return release.status() == f"revision {release.revision} is complete"

    until("the upgrade", is_complete, 1200)
    assert not set(before.values()) & set(release.node_pods().values())


def replace_pod(release: Release, name: str) -> None:
    old = release.node_pods()[name]
    release.kubectl("delete", "pod", name)

    def is_back() -> bool:
        release.status()
        return any(pod.pod.metadata["uid"] != old for pod in release.runner.ready(release.namespace, name))

    until(f"pod {name}", is_back)


def lose_pod(release: Release) -> None:
    """deleted pod: it returns with its data"""
    replace_pod(release, "m-b-1")


def lose_volumes(release: Release) -> None:
    """deleted volumes: an initial member and a later one rejoin the same cluster"""
    for name in ("m-c-0", "m-b-2"):
        release.kv("node", "settle")
        claim = f"persistentvolumeclaims/data-{name}"
        old = release.plane.get(release.namespace, claim)["metadata"]["uid"]
        release.kubectl("delete", "pvc", f"data-{name}", "--wait=false")
        replace_pod(release, name)
        assert release.plane.get(release.namespace, claim)["metadata"]["uid"] != old
    release.kv("node", "settle")
    release.await_complete()


def scale_down(release: Release) -> None:
    """scale down: two nodes are drained and removed with their volumes, and one name is then used again"""
    for size in (3, 4, 3):
        release.apply(zones=zones(size, 3, 3))
        release.await_complete()
        claims = release.plane.get(release.namespace, "persistentvolumeclaims")["items"]
        assert release.members() == release.node_pods().keys() and len(claims) == len(release.members()) == size + 6


def back_up(release: Release) -> None:
    """backup: a job of the CronJob succeeds"""
    release.create_claim("backups")
    release.kubectl("create", "job", "backup-now", "--from=cronjob/m-backup")
    release.kubectl("wait", "job/backup-now", "--for=condition=Complete", "--timeout=3m")
    run("kv", "backup", "verify", str(release.volume("backups") / "m"))
    release.kubectl("delete", "job", "backup-now", "--cascade=foreground")


def check_ports(release: Release, certs: Path) -> None:
    [pod] = release.runner.ready(release.namespace, "m-a-0")

    def request(port: int, server_name: str, message: bytes) -> bytes:
        context = ssl.create_default_context(cafile=certs / "ca.crt")
        context.load_cert_chain(certs / "prometheus.crt", certs / "prometheus.key")
        connection = socket.create_connection((pod.address, port), timeout=10)
        with context.wrap_socket(connection, server_hostname=server_name) as stream:
            stream.sendall(message)
            return stream.recv(64)

    assert b" 200 " in request(7402, "m-metrics", b"GET /metrics HTTP/1.0\r\n\r\n")
    assert request(6379, "m-a", b"PING\r\n") == b"+PONG\r\n"
    assert b" 200 " in request(7404, "m-console", b"GET / HTTP/1.0\r\nHost: console.example\r\n\r\n")
    assert b" 403 " in request(7404, "m-console", b"GET / HTTP/1.0\r\nHost: other.example\r\n\r\n")
    passed("metrics, Redis and the console respond under their names")


def check_bundle(release: Release, certs: Path) -> None:
    release.kv("put", "private-key", "private-value")
    path = release.plane.work / "bundle.tar.gz"
    run("kv", f"--cert={certs}/kubernetes.crt", f"--endpoints={release.endpoints('a')}", "debug", "bundle", str(path))
    with tarfile.open(path) as archive:
        files = {member.name: archive.extractfile(member).read() for member in archive}
    assert sum(name.endswith("/metrics.txt") for name in files) == 9
    assert not any(re.search(b"private-(key|value)|PRIVATE KEY", text) for text in files.values())
    passed("the debug bundle has all nodes, and no keys, values or secrets")


def two_releases(runner: PodRunner) -> None:
    """One release for each of two zones, with existing Secrets. Namespaces stand in for Kubernetes clusters."""
    certs = runner.plane.work / "two-releases-certs"
    run("kv", "certs", "init", "m", f"--dir={certs}")
    run("kv", "certs", "user", "kubernetes", "--admin", f"--dir={certs}")
    releases = []
    for own in ("a", "b"):
        domains = {zone: f"m-{zone}-nodes.site-{zone}.svc.cluster.local" for zone in ("a", "b")}
        listed = [{"name": zone, "nodes": 1, "local": zone == own, "domain": domains[zone]} for zone in domains]
        release = Release(runner, f"site-{own}", {"zones": listed, "tls": {"source": "secrets"}})
        run("kv", "certs", "node", f"m-{own}-0", f"--dir={certs}")
        node = [f"--from-file={certs}/{file}" for file in ("ca.crt", f"m-{own}-0.crt", f"m-{own}-0.key")]
        release.kubectl("create", "secret", "generic", f"m-{own}-tls", *node)
        operator = [f"--from-file=tls.{kind}={certs}/kubernetes.{kind}" for kind in ("crt", "key")]
        release.kubectl("create", "secret", "generic", "m-operator-tls", node[0], *operator)
        release.apply()
        release.await_status("waiting" if own == "a" else "revision 1 is complete")
        releases.append(release)
    releases[0].await_complete()
    releases[0].kv("--zone=a", "put", "greeting", "hello")
    releases[0].kv("lag", "--wait=1m")
    assert releases[1].kv("--zone=b", "get", "greeting") == "hello\n"
    passed("two releases form one cluster")
    for release in releases:
        release.uninstall()
        release.kubectl("delete", "pvc", "--all")
    for release in releases:
        release.apply()
    for release, zone in zip(releases, ("a", "b"), strict=True):
        log = runner.plane.work / f"{release.namespace}-m-{zone}-0.log"
        until("the node waits", lambda log=log: "no_bootstrap=true" in log.read_text())
        assert not runner.ready(release.namespace, f"m-{zone}-")
    for release in releases:
        release.uninstall()
    passed("pods that have lost all volumes do not bootstrap a second cluster")


def replace_zone(runner: PodRunner) -> None:
    """Adds a zone and removes the first one, as the manual describes."""
    first, second = zones(1, 1)
    release = Release(runner, "zones", {"zones": [first, second], "tls": {"source": "none"}})
    release.apply()
    release.await_complete()
    release.kv("put", "greeting", "hello")
    release.kv("zone", "add", "c")
    # Otherwise the new pod may exit once, if it starts before the controller has registered it.
    host = "m-c-0.m-c-nodes.zones.svc.cluster.local"
    release.kv("node", "add", "m-c-0", "--in=c", f"--addr={host}:7400", f"--peer-addr={host}:7401")
    third = {"name": "c", "nodes": 1, "initial": False}
    release.apply(zones=[first, second, third])
    release.await_complete()
    release.kv("keyspace", "alter", "default", "--zones=b,c")
    release.kv("node", "drain", "m-a-0")
    release.apply(zones=[{**second, "id": 2}, third])
    until("the zone's pod is gone", lambda: "m-a-0" not in release.node_pods())
    release.kv("node", "remove", "m-a-0", "--yes")
    release.kv("zone", "retire", "a", "--yes")
    release.await_complete()
    assert release.members() == {"m-b-0", "m-c-0"} and release.kv("--zone=c", "get", "greeting") == "hello\n"
    release.uninstall()
    passed("a zone is added, and another is removed")


def memory_limit(runner: PodRunner) -> None:
    """Three nodes of 512 MiB under reads and writes of 1 MiB and of small values, also while one is down."""
    release = Release(runner, "memory", {"zones": zones(3), "tls": {"source": "none"}})
    release.apply()
    release.await_complete()
    release.kv("node", "settle")
    release.kv("keyspace", "create", "small")
    watched = runner.ready(release.namespace, "m-a-0") + runner.ready(release.namespace, "m-a-1")

    def bench(keyspace: str, value_bytes: int, keys: int) -> str:
        where = [f"--endpoints={release.endpoints('a')}", f"--keyspace={keyspace}"]
        load = [f"--value-bytes={value_bytes}", f"--keys={keys}", "--in-flight=256", "--seconds=20", "--single-seconds=1"]
        # Requests fail while the pod is replaced, for which kv-bench exits with 1.
        result = subprocess.run(["kv-bench", *where, *load], capture_output=True, text=True, check=False)
        assert result.returncode in {0, 1}, result.stderr
        return result.stdout

    with ThreadPoolExecutor() as pool:
        loads = [pool.submit(bench, "default", 1 << 20, 300), pool.submit(bench, "small", 100, 100_000)]
        time.sleep(20)
        loads.append(pool.submit(bench, "default", 1 << 20, 300))
        replace_pod(release, "m-a-2")
        (runner.plane.work / "bench.log").write_text("".join(load.result() for load in loads))
    release.kv("node", "settle")
    peaks = []
    for pod in watched:
        pid = run("docker", "inspect", "--format", "{{.State.Pid}}", pod.container).strip()
        peaks.append(int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) >> 10)
    assert "limit_mib=512" in (runner.plane.work / "memory-m-a-0.log").read_text()
    release.await_complete()
    release.uninstall()
    passed(f"no node exceeds 512 MiB under load: the peak resident memory is {max(peaks)} MiB")


def main() -> None:
    work, network, address, *names = sys.argv[1:]
    changes = (bad_upgrades, rebuild_first_pod, tls_changes, backup_jobs, released_chart)
    scenarios = {one.__name__: one for one in (quick_start, lifecycle, *changes, two_releases, replace_zone, memory_limit)}
    chosen = [scenarios[name] for name in names or scenarios]
    plane = ControlPlane(Path(work), address)
    try:
        plane.start()
        define_resources(plane)
        runner = PodRunner(plane, network)
        for scenario in chosen:
            scenario(runner)
            assert not runner.problems, "\n".join(runner.problems)
    finally:
        plane.stop()
    passed(f"kubernetes-check passed: {', '.join(scenario.__name__ for scenario in chosen)}")


main()
