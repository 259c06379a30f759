"""Translates a pod's specification into the arguments of `docker run`, and writes the files of its volumes."""

import base64
import functools
import os
import re
import time
from pathlib import Path
from typing import Any

from control_plane import ControlPlane, until

UNITS = {"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}
# A pod with this annotation gets no DNS name, so it runs but nobody can connect to it.
NO_DNS = "check/no-dns"


class PodSpec:
    """One pod. A field that the chart does not use is not supported."""

    def __init__(self, plane: ControlPlane, pod: Any) -> None:
        self.plane, self.spec, self.metadata = plane, pod["spec"], pod["metadata"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        self.mounted: dict[Path, Any] = {}

    def docker_arguments(self, container: Any) -> list[str]:
        security, own = self.spec["securityContext"], container["securityContext"]
        arguments = [f"--user={security['runAsUser']}:{security['runAsGroup']}", "--no-healthcheck"]
        arguments += [f"--cap-drop={name}" for name in own["capabilities"]["drop"]]
        arguments += ["--read-only"] * own["readOnlyRootFilesystem"]
        arguments += ["--security-opt=no-new-privileges"] * (not own["allowPrivilegeEscalation"])
        if memory := container["resources"].get("limits", {}).get("memory"):
            limit = int(memory[:-2]) * UNITS[memory[-2:]]
            arguments += [f"--memory={limit}", f"--memory-swap={limit}"]
        if "subdomain" in self.spec and NO_DNS not in self.metadata["annotations"]:
            arguments += [f"--network-alias={self.name}.{self.spec['subdomain']}.{self.namespace}.svc.cluster.local"]
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in container["volumeMounts"]:
            source = self.write_volume(volumes[mount["name"]])
            arguments += [f"--volume={source}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}"]
        arguments += [f"--env={name}={value}" for name, value in self.environment(container).items()]
        program, *rest = container["command"]
        return [*arguments, f"--entrypoint={program}", container["image"], *rest]

    def environment(self, container: Any) -> dict[str, str]:
        found = {"KUBERNETES_SERVICE_HOST": self.plane.address, "KUBERNETES_SERVICE_PORT": "6443"}
        for variable in container["env"]:
            name, source = variable["name"], variable.get("valueFrom", {})
            if "fieldRef" in source:
                found[name] = self.field(source["fieldRef"]["fieldPath"])
            elif reference := source.get("configMapKeyRef"):
                data = (self.plane.get(self.namespace, f"configmaps/{reference['name']}") or {}).get("data", {})
                if reference["key"] in data or not reference.get("optional"):
                    found[name] = data[reference["key"]]
            else:
                found[name] = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], variable["value"])
        return found

    def write_volume(self, volume: Any) -> Path:
        """Returns the directory of a volume. That of a claim lasts as long as the claim."""
        owner = f"{self.metadata['uid']}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            path = f"persistentvolumeclaims/{claim['claimName']}"
            owner = until(path, lambda: self.plane.get(self.namespace, path))["metadata"]["uid"]
        directory, group = self.plane.work / "volumes" / owner, self.spec["securityContext"]["fsGroup"]
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if directory not in self.mounted:
            until(f"the sources of volume {volume['name']}", lambda: self.write_files(directory, volume))
            self.mounted[directory] = volume
        return directory

    def refresh_volumes(self) -> None:
        """Updates the mounted files of a running pod. A volume with a missing source keeps its files, as with the kubelet."""
        for directory, volume in self.mounted.items():
            if not volume["name"].startswith("kube-api-access"):
                self.write_files(directory, volume)

    def write_files(self, directory: Path, volume: Any) -> bool:
        """Returns False if a required source is missing."""
        settings = volume.get("projected") or volume.get("secret") or volume.get("configMap") or volume.get("downwardAPI")
        sources = [self.files(source) for source in settings.get("sources", [volume])] if settings else []
        if None in sources:
            return False

        for name, contents in {name: contents for files in sources for name, contents in files.items()}.items():
            path, staged = directory / name, directory / ".staged"
            if not path.exists() or path.read_bytes() != contents:
                staged.write_bytes(contents)
                staged.chmod(settings["defaultMode"])
                staged.replace(path)
        return True

    def field(self, path: str) -> str:
        if annotation := re.fullmatch(r"metadata.annotations\['(.+)'\]", path):
            return self.metadata["annotations"][annotation[1]]
        return self.metadata[path.removeprefix("metadata.")]

    def files(self, source: Any) -> dict[str, bytes] | None:
        if token := source.get("serviceAccountToken"):
            path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            return {token["path"]: self.plane.call(path, "POST", {"spec": {}})["status"]["token"].encode()}
        if fields := source.get("downwardAPI"):
            return {item["path"]: self.field(item["fieldRef"]["fieldPath"]).encode() for item in fields["items"]}

        is_secret = "secret" in source
        reference = source["secret" if is_secret else "configMap"]
        objects = list_data(self.plane, self.namespace, "secrets" if is_secret else "configmaps", time.monotonic() // 2)
        data = objects.get(reference.get("name") or reference["secretName"])
        if data is None:
            return {} if reference.get("optional") else None
        items = reference.get("items") or [{"key": key, "path": key} for key in data]
        decode = base64.b64decode if is_secret else str.encode
        return {item["path"]: decode(data[item["key"]]) for item in items}


@functools.lru_cache(8)
def list_data(plane: ControlPlane, namespace: str, kind: str, _period: float) -> dict[str, Any]:
    """Returns the data of each object. All pods share one request per period."""
    return {item["metadata"]["name"]: item.get("data", {}) for item in plane.get(namespace, f"{kind}?labelSelector=owner!=helm")["items"]}
