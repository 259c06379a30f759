"""The scenarios in which an ordinary change or a mistake meets a running release."""

import json
from pathlib import Path

from control_plane import run, until
from issuer import issue_forever
from pod_runner import PodRunner
from pod_spec import NO_DNS
from release import CHART, Release, Writers, passed, zones

RELEASED_COMMIT = "f889834"


def install(runner: PodRunner, namespace: str, *sizes: int, **values: object) -> Release:
    release = Release(runner, namespace, {"zones": zones(*sizes), "tls": {"source": "none"}, **values})
    release.apply()
    release.await_applied()
    release.kv("node", "settle")
    return release


def start_issuers(release: Release, *names: str) -> list[Path]:
    directories = {name: release.plane.work / f"{release.namespace}-{name}" for name in names}
    for directory in directories.values():
        run("kv", "certs", "init", "m", f"--dir={directory}")
        run("kv", "certs", "user", "writer", f"--dir={directory}")
    release.runner.in_background(lambda: issue_forever(release.plane, release.namespace, directories))
    return list(directories.values())


def bad_upgrades(runner: PodRunner) -> None:
    release = install(runner, "mistakes", 3)
    before = release.node_pods()

    def replaced() -> set[str]:
        return {name for name, _ in before.items() ^ release.node_pods().items()}

    release.apply(replicaGuard=True)
    release.apply(replicaGuard="auto")
    release.expect_rejected("config.log_fromat is not a node setting", config={"log_fromat": "json"})
    release.expect_rejected("would stop nodes that are not drained", "--force-replace", "--server-side=false")
    assert not replaced() and len(runner.ready(release.namespace, "m-a-")) == 3
    passed("a misspelled setting and --force-replace are rejected, and no pod stops")

    release.apply(config={"log_format": "jsno"}, zones=zones(5))
    until("a crash", lambda: runner.problems)
    [second] = runner.ready(release.namespace, "m-a-1")
    run("docker", "kill", second.container)
    until("the killed process to serve again", lambda: second.starts == 2 and second.is_ready)
    release.kv("--timeout=30s", "put", "quorum", "kept")
    assert replaced() == {"m-a-2"}

    release.roll_back(1)
    until("the repair", lambda: len(runner.ready(release.namespace, "m-a-")) == 3)
    assert set(runner.problems) == {"m-a-2 exited with 1", "m-a-1 exited with 137"}, runner.problems
    runner.problems.clear()
    release.await_applied()
    passed("a bad upgrade stays on one pod, although it scales up and another process is killed")

    release.apply(podAnnotations={NO_DNS: "true"})
    until("the new pod", lambda: any(NO_DNS in one.pod.metadata.get("annotations", {}) and one.reported and one.reported[1] for one in list(runner.pods.values())))
    release.await_status("waiting: pod m-a-2 is not rea")
    release.roll_back(1)
    release.await_applied()
    assert replaced() == {"m-a-2"} and release.kv("get", "quorum") == "kept\n"
    release.uninstall()
    passed("a rollback replaces a pod that runs but is unreachable")


def rebuild_first_pod(runner: PodRunner) -> None:
    release = install(runner, "rebuild", 3)
    writers = Writers(release, ["a"], ["default"], [])
    until("some writes", writers.count)

    runner.held = ("m-a-0",)
    release.kubectl("delete", "pod", "m-a-0")
    [current] = release.volume("data-m-a-0").glob("node/store/CURRENT")
    current.write_text("damaged")
    runner.held = ()

    until("the rebuild", lambda: release.status() and runner.ready(release.namespace, "m-a-0"))
    assert "rebuilding this node from its peers" in (runner.plane.work / "rebuild-m-a-0.log").read_text()
    release.kv("node", "settle")
    writers.stop_and_verify()
    release.uninstall()
    passed("the only initial member is rebuilt from the pods that joined later")


def tls_changes(runner: PodRunner) -> None:
    release = install(runner, "tls", 3)
    old, new = start_issuers(release, "m-ca", "company")
    bundle = runner.plane.work / "bundle.crt"
    bundle.write_text((old / "ca.crt").read_text() + (new / "ca.crt").read_text())
    trusting, company = {"trustBundle": bundle.read_text()}, {"certManager": {"issuerRef": {"name": "company"}}}
    writers = Writers(release, ["a"], ["default"], [])

    def change(tls: dict[str, object]) -> None:
        release.apply(tls=tls)
        release.await_applied()

    release.expect_rejected("tls.allowPlaintext=true", tls={})
    change({"allowPlaintext": True})
    writers.flags = [f"--cert={old}/writer.crt", f"--ca={bundle}"]
    change({})
    passed(f"TLS is turned on in two steps ({writers.count()} writes)")

    before = release.node_pods()
    release.expect_rejected("tls.trustBundle", tls=company)
    release.roll_back(1)
    release.await_status("waiting: the new TLS settings would split the cluster")
    assert release.node_pods() == before
    passed("Helm rejects an unsafe jump, and the controller refuses one that Helm cannot check")

    change(trusting)
    change(trusting | company)
    writers.flags = [f"--cert={new}/writer.crt"]
    change(company)
    writers.stop_and_verify()
    release.uninstall()
    passed(f"the issuer is replaced in three steps, and all {writers.count()} writes succeeded")


def backup_jobs(runner: PodRunner) -> None:
    backup = {"enabled": True, "destination": "/backups/m", "claimName": "backups", "schedule": "0 0 29 2 *", "keep": 1}
    backup |= {"encryptionKeySecret": "backup-key", "serviceAccountName": "archivist"}
    release, key = install(runner, "backups", 1, 1, 1, backup=backup), runner.plane.work / "key"
    run("kv", "backup", "keygen", str(key))
    release.kubectl("create", "secret", "generic", "backup-key", f"--from-file={key}")
    release.kubectl("create", "serviceaccount", "archivist")
    release.create_claim("backups")
    release.kv("put", "greeting", "hello")
    destination = release.volume("backups") / "m"

    def run_job(name: str, reason: str) -> set[Path]:
        """Returns the manifests that remain."""
        release.kubectl("create", "job", name, "--from=cronjob/m-backup")
        ended = until(name, lambda: runner.plane.call(f"/apis/batch/v1/namespaces/backups/jobs/{name}")["status"].get("conditions"))
        accounts = [one.pod.spec["serviceAccountName"] for one in list(runner.pods.values()) if one.pod.name.startswith(name)]
        assert (ended[0]["reason"], accounts) == (reason, ["archivist"]), json.dumps([ended, accounts])
        release.kubectl("delete", "job", name, "--cascade=foreground")
        return set(destination.glob("backups/*/manifest*"))

    [first] = run_job("healthy", "CompletionsReached")
    assert first.read_bytes().startswith(b"age-encryption.org")
    release.kv("keyspace", "create", "prices", "--mode=snapshot", "--home=c")
    runner.held = ("m-c-0", "hanging")
    release.kubectl("delete", "pod", "m-c-0")
    assert first in run_job("partial", "PodFailurePolicy")

    release.kv("keyspace", "delete", "prices", "--yes")
    assert len(remaining := run_job("zone-down", "CompletionsReached")) == 1 and first not in remaining
    run("kv", "backup", "verify", str(destination), f"--encryption-key={key}")
    passed("with a zone down, an encrypted backup runs once and prunes, and fails only if it lacks a keyspace")

    release.apply(backup={**backup, "deadlineSeconds": 5})
    run_job("hanging", "DeadlineExceeded")
    release.uninstall()
    runner.held = ()
    passed("a backup that hangs is ended at its deadline")


def released_chart(runner: PodRunner) -> None:
    work = runner.plane.work
    run("git", "archive", RELEASED_COMMIT, CHART, f"--output={work}/chart.tar")
    run("tar", "--extract", f"--file={work}/chart.tar", f"--directory={work}")
    release = Release(runner, "released", {"zones": zones(3), "tls": {"certManager": {"issuerRef": {"name": "company"}}}})
    [certs] = start_issuers(release, "company")
    release.apply(str(work / CHART))
    release.await_complete()
    release.kv("node", "settle")
    writers = Writers(release, ["a"], ["default"], [f"--cert={certs}/writer.crt"])

    release.expect_rejected("tls.trustBundle", tls={})
    release.apply()
    assert "0.0.0.0" in release.plane.get(release.namespace, "configmaps/m-config")["data"]["node.toml"]
    release.await_complete()
    writers.stop_and_verify()
    assert {one.pod.spec["containers"][0]["image"] for one in runner.ready(release.namespace, "m-")} == {"meridian:latest"}
    release.uninstall()
    passed("a release of the earlier chart is upgraded with its values unchanged")
