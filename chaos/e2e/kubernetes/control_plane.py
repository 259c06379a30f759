"""A Kubernetes control plane without a scheduler or kubelet, and a client for its API."""

import json
import secrets
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

CONTROLLERS = (
    "statefulset,deployment,replicaset,job,cronjob,disruption,serviceaccount,garbagecollector,"
    "pvc-protection,root-ca-cert-publisher"
)


def run(*command: str, text: str | None = None) -> str:
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False, timeout=600)
    assert done.returncode == 0, f"{' '.join(command)}: exit {done.returncode}\n{done.stdout[-2000:]}{done.stderr}"
    return done.stdout


def until(what: str, holds: Callable[[], Any], seconds: float = 300) -> Any:
    deadline = time.monotonic() + seconds
    while not (found := holds()):
        assert time.monotonic() < deadline, f"timed out after {seconds} s: {what}"
        time.sleep(0.3)
    return found


class ControlPlane:
    """etcd, kube-apiserver with RBAC, and kube-controller-manager."""

    def __init__(self, work: Path, address: str) -> None:
        self.work, self.address, self.token = work, address, secrets.token_hex(16)
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        work, key, ca = self.work, f"{self.work}/accounts.key", self.work / "certs/apiserver.crt"
        run("openssl", "genrsa", "-out", key, "2048")
        (work / "tokens.csv").write_text(f"{self.token},admin,1,system:masters\n")
        self.spawn("etcd", f"--data-dir={work}/etcd")
        self.spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--cert-dir={work}/certs",
            f"--advertise-address={self.address}",
            "--endpoint-reconciler-type=none",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--token-auth-file={work}/tokens.csv",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )
        until("the API server's certificate", lambda: ca.with_suffix(".key").exists())
        self.tls = ssl.create_default_context(cafile=ca)
        server = f"--server=https://{self.address}:6443"
        run("kubectl", "config", "set-cluster", "test", server, f"--certificate-authority={ca}")
        run("kubectl", "config", "set-credentials", "test", f"--token={self.token}")
        run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=test")
        run("kubectl", "config", "use-context", "test")
        ready = ["kubectl", "get", "--raw", "/readyz"]
        until("the API server", lambda: subprocess.run(ready, capture_output=True, check=False).returncode == 0)
        self.spawn(
            "kube-controller-manager",
            f"--kubeconfig={work}/kubeconfig",
            "--leader-elect=false",
            "--secure-port=0",
            f"--root-ca-file={ca}",
            f"--controllers={CONTROLLERS}",
        )

    def spawn(self, *command: str) -> None:
        with (self.work / f"{command[0]}.log").open("w") as log:
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def stop(self) -> None:
        for process in reversed(self.processes):
            process.kill()
            process.wait()

    def call(self, path: str, method: str = "GET", body: Any = None) -> Any:
        """Returns the response, or None if the object does not exist."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://{self.address}:6443{path}", data, headers, method=method)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls))
        try:
            with opener.open(request, timeout=60) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return None
            raise RuntimeError(f"{method} {path}: {error.read().decode()}") from error

    def get(self, namespace: str, path: str) -> Any:
        return self.call(f"/api/v1/namespaces/{namespace}/{path}")

    def create_namespace(self, name: str) -> None:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("/api/v1/namespaces", "POST", {"metadata": {"name": name, "labels": labels}})
