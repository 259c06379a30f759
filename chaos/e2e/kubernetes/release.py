"""One Helm release of the chart, and clients that write to it."""

import json
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from control_plane import run, until
from pod_runner import PodRunner

CHART = "deploy/helm/meridian"

# Each write has its own key, so that a batch reaches every shard of a keyspace with high probability.
BATCH_WRITES = 20

ZONES = ["a", "b", "c"]
STARTED = time.monotonic()


def passed(what: str) -> None:
    print(f"{time.monotonic() - STARTED:5.0f} s  {what}", flush=True)


def zones(*sizes: int) -> list[dict[str, object]]:
    return [{"name": name, "nodes": size} for name, size in zip(ZONES, sizes, strict=False)]


class Release:
    """A release of the cluster `m` in its own namespace, with the smallest supported memory limit."""

    def __init__(self, runner: PodRunner, namespace: str, values: dict[str, Any]) -> None:
        self.runner, self.plane, self.namespace, self.revision = runner, runner.plane, namespace, 0
        self.values = {"resources": {"requests": {"memory": "512Mi"}, "limits": {"memory": "512Mi"}}, **values}
        self.plane.create_namespace(namespace)

    def apply(self, chart: str = CHART, **values: Any) -> None:
        self.values |= values
        command = ["helm", "upgrade", "--install", "m", chart, f"--namespace={self.namespace}", "--values=-", "--output=json"]
        self.revision = json.loads(run(*command, text=json.dumps(self.values)))["version"]

    def expect_rejected(self, message: str, *flags: str, **values: Any) -> None:
        command = ["helm", "upgrade", "m", CHART, f"--namespace={self.namespace}", "--values=-", *flags]
        done = subprocess.run(command, input=json.dumps(self.values | values), capture_output=True, text=True, check=False, timeout=300)
        assert done.returncode and message in done.stderr, done

    def roll_back(self, revision: int) -> None:
        """The objects of a rollback are those of the earlier revision, so the status names that one."""
        run("helm", "rollback", "m", str(revision), f"--namespace={self.namespace}")
        self.values = json.loads(run("helm", "get", "values", "m", f"--namespace={self.namespace}", "--output=json"))
        self.revision = revision

    def create_claim(self, name: str) -> None:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}
        self.kubectl("create", "--filename=-", text=json.dumps(claim))

    def volume(self, claim: str) -> Path:
        return self.plane.work / "volumes" / self.plane.get(self.namespace, f"persistentvolumeclaims/{claim}")["metadata"]["uid"]

    def uninstall(self) -> None:
        run("helm", "uninstall", "m", f"--namespace={self.namespace}")
        self.revision = 0
        until("the pods are gone", lambda: self.runner.problems or not self.plane.get(self.namespace, "pods")["items"])
        assert not self.runner.problems, "\n".join(self.runner.problems)

    def kubectl(self, *arguments: str, text: str | None = None) -> str:
        return run("kubectl", f"--namespace={self.namespace}", *arguments, text=text)

    def status(self) -> str:
        assert not self.runner.problems, "\n".join(self.runner.problems)
        return (self.plane.get(self.namespace, "configmaps/m-state") or {}).get("data", {}).get("status", "")

    def await_status(self, status: str) -> None:
        until(status, lambda: self.status().startswith(status), 900)

    def await_complete(self) -> None:
        self.await_status(f"revision {self.revision} is complete")

    def await_applied(self) -> None:
        """Waits without the revision, as the manual describes for `helm template`."""
        wanted = self.kubectl("get", "deploy/m-controller", "--output=jsonpath={.metadata.annotations.meridian/release-hash}")
        until("the values", lambda: self.status() and self.plane.get(self.namespace, "configmaps/m-state")["data"].get("applied") == wanted, 900)

    def kv(self, *arguments: str) -> str:
        """Runs kv as `kubectl exec deploy/m-controller` would."""
        [controller] = until("the controller", lambda: self.runner.ready(self.namespace, "m-controller"))
        return run("docker", "exec", controller.container, "kv", *arguments)

    def node_pods(self) -> dict[str, str]:
        """Returns the unique id of each node's pod."""
        pods = self.plane.get(self.namespace, "pods?labelSelector=app.kubernetes.io/component=node")["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}

    def members(self) -> set[str]:
        return {json.loads(line)["node"] for line in self.kv("node", "list", "--json").splitlines()}

    def endpoints(self, zone: str) -> str:
        return ",".join(f"{pod.address}:7400" for pod in self.runner.ready(self.namespace, f"m-{zone}-"))


class Writers:
    """One client for each zone and keyspace. A write that fails within the default deadline fails the check."""

    def __init__(self, release: Release, zones: list[str], keyspaces: list[str], flags: list[str]) -> None:
        self.release, self.zones, self.flags = release, zones, flags
        self.acknowledged: dict[str, list[str]] = {keyspace: [] for keyspace in keyspaces}
        self.stopping, self.stopped = threading.Event(), threading.Semaphore(0)
        for zone in zones:
            for keyspace in keyspaces:
                release.runner.in_background(lambda zone=zone, keyspace=keyspace: self.write(zone, keyspace))

    def kv(self, zone: str, keyspace: str, *arguments: str, text: str | None = None) -> str:
        where = [f"--endpoints={self.release.endpoints(zone)}", f"--zone={zone}", f"--keyspace={keyspace}"]
        return run("kv", *self.flags, *where, *arguments, text=text)

    def write(self, zone: str, keyspace: str) -> None:
        try:
            while not self.stopping.wait(0.5):
                keys = [f"{zone}/{time.monotonic_ns()}/{number}" for number in range(BATCH_WRITES)]
                self.kv(zone, keyspace, "shell", text="".join(f"put {key} {key}\n" for key in keys))
                self.acknowledged[keyspace] += keys
        finally:
            self.stopped.release()

    def count(self) -> int:
        return sum(map(len, self.acknowledged.values()))

    def stop_and_verify(self) -> None:
        self.stopping.set()
        for _ in range(len(self.zones) * len(self.acknowledged)):
            self.stopped.acquire()
        self.release.status()
        self.verify()

    def verify(self) -> None:
        self.release.kv("lag", "--wait=2m")
        for keyspace, keys in self.acknowledged.items():
            for zone in self.zones:
                stored = set(self.kv(zone, keyspace, "export", "-", "--format=tsv").splitlines())
                lost = [key for key in keys if f"{key}\t{key}" not in stored]
                assert keys and not lost, f"{keyspace} in {zone} has lost {len(lost)} of {len(keys)} writes: {lost[:5]}"
