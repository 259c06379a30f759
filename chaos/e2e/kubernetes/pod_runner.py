"""Stands in for the scheduler and the kubelet: runs pods as Docker containers, probes them and reports their status."""

import http.client
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

from control_plane import ControlPlane, run
from pod_spec import PodSpec

# Longer than a round of the controller, so that it sees every crash.
RESTART_DELAY_S = 5


class RunningPod:
    """One pod, from its creation to its deletion."""

    def __init__(self, runner: "PodRunner", pod: Any) -> None:
        self.runner, self.plane, self.pod = runner, runner.plane, PodSpec(runner.plane, pod)
        self.path = f"/api/v1/namespaces/{self.pod.namespace}/pods/{self.pod.name}"
        self.container, self.address, self.starts, self.is_ready = "", "", 0, False
        self.deleted = threading.Event()
        # The phase, and whether the pod has started and is ready.
        self.reported = ("Pending", False, False)

    def live(self) -> None:
        binding = {"metadata": {"name": self.pod.name}, "target": {"name": "docker"}}
        self.plane.call(f"{self.path}/binding", "POST", binding)
        [main] = self.pod.spec["containers"]
        while self.pod.name.startswith(self.runner.held) and not self.deleted.wait(0.5):
            pass
        if self.pod.spec["restartPolicy"] == "Never":
            code = 1 if self.deleted.is_set() else self.run_container(main)
            self.report("Failed" if code else "Succeeded", exit_code=code)
            self.deleted.wait()
        while not self.deleted.is_set():
            code = self.run_container(main)
            if not self.deleted.wait(RESTART_DELAY_S):
                self.runner.problems.append(f"{self.pod.name} exited with {code}")
        self.plane.call(self.path, "DELETE", {"gracePeriodSeconds": 0})

    def run_container(self, container: Any) -> int:
        """Runs a container until it exits or the pod is deleted, and returns its exit code."""
        self.starts += 1
        network = [f"--network={self.runner.network}", f"--label=meridian.check={self.runner.network}"]
        self.container = run("docker", "run", "--detach", *network, *self.pod.docker_arguments(container)).strip()
        address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        self.address = run("docker", "inspect", "--format", address, self.container).strip()
        with (self.plane.work / f"{self.pod.namespace}-{self.pod.name}.log").open("a") as log:
            logs = subprocess.Popen(["docker", "logs", "--follow", self.container], stdout=log, stderr=log)
        self.probe_while_running(container, lambda: logs.poll() is None)
        self.is_ready = False
        run("docker", "stop", f"--timeout={self.pod.spec['terminationGracePeriodSeconds']}", self.container)
        logs.wait()
        code = int(run("docker", "inspect", "--format", "{{.State.ExitCode}}", self.container))
        if code != 0 and self.deleted.is_set() and self.reported[1]:
            self.runner.problems.append(f"{self.pod.name} exited with {code} when it was stopped")
        run("docker", "rm", "--volumes", self.container)
        self.report("Running")
        return code

    def probe_while_running(self, container: Any, is_running: Callable[[], bool]) -> None:
        is_started, failures = False, {"livenessProbe": 0, "readinessProbe": 0}

        def has_failed(probe: str) -> bool:
            failures[probe] = 0 if self.passes(container, probe) else failures[probe] + 1
            return failures[probe] > 0 and failures[probe] >= container[probe]["failureThreshold"]

        while is_running() and not self.deleted.wait(1):
            self.pod.refresh_volumes()
            is_started = is_started or self.passes(container, "startupProbe")
            if is_started and has_failed("livenessProbe"):
                return
            if is_started and not has_failed("readinessProbe"):
                self.is_ready = self.is_ready or failures["readinessProbe"] == 0
            else:
                self.is_ready = False
            self.report("Running", is_started)

    def passes(self, container: Any, probe: str) -> bool:
        if probe not in container:
            return True
        target = container[probe]["httpGet"]
        [port] = [port["containerPort"] for port in container["ports"] if port["name"] == target["port"]]
        connection = http.client.HTTPConnection(self.address, port, timeout=container[probe]["timeoutSeconds"])
        try:
            connection.request("GET", target["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def report(self, phase: str, is_started: bool = False, exit_code: int | None = None) -> None:
        if self.reported == (phase, is_started, self.is_ready):
            return
        self.reported = (phase, is_started, self.is_ready)
        [main] = self.pod.spec["containers"]
        state = {"name": main["name"], "image": main["image"], "imageID": "", "restartCount": self.starts - 1}
        if exit_code is not None:
            state["state"] = {"terminated": {"exitCode": exit_code}}
        status = {
            "phase": phase,
            "conditions": [{"type": "Ready", "status": str(self.is_ready)}],
            "containerStatuses": [{**state, "started": is_started, "ready": self.is_ready}],
        }
        self.plane.call(f"{self.path}/status", "PATCH", {"status": status})


class PodRunner:
    """Runs all pods of the control plane. `problems` lists crashes, and errors of the runner itself."""

    def __init__(self, plane: ControlPlane, network: str) -> None:
        self.plane, self.network = plane, network
        self.pods: dict[str, RunningPod] = {}
        self.problems: list[str] = []
        # New pods whose names start with one of these stay pending.
        self.held: tuple[str, ...] = ()
        self.in_background(self.watch)

    def in_background(self, work: Callable[[], None]) -> None:
        def guarded() -> None:
            try:
                work()
            except Exception:  # noqa: BLE001 The check fails with it.
                self.problems.append(traceback.format_exc())

        threading.Thread(target=guarded, daemon=True).start()

    def watch(self) -> None:
        while True:
            current = {pod["metadata"]["uid"]: pod for pod in self.plane.call("/api/v1/pods")["items"]}
            for uid in current.keys() - self.pods.keys():
                self.pods[uid] = RunningPod(self, current[uid])
                self.in_background(self.pods[uid].live)
            for uid, running in self.pods.items():
                if uid not in current or "deletionTimestamp" in current[uid]["metadata"]:
                    running.deleted.set()
            time.sleep(0.5)

    def ready(self, namespace: str, prefix: str) -> list[RunningPod]:
        """Returns the pods that a Service would lead to."""
        found = [one for one in list(self.pods.values()) if one.is_ready and not one.deleted.is_set()]
        return [one for one in found if one.pod.namespace == namespace and one.pod.name.startswith(prefix)]
