"""Translates a pod's specification into the arguments of `docker run`, and writes the files of its volumes."""

import base64
import os
import re
from pathlib import Path
from typing import Any

from control_plane import ControlPlane, until

UNITS = {"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}


class PodSpec:
    """One pod. A field that the chart does not use is not supported."""

    def __init__(self, plane: ControlPlane, pod: Any) -> None:
        self.plane, self.spec, self.metadata = plane, pod["spec"], pod["metadata"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]

    def docker_arguments(self, container: Any) -> list[str]:
        security, own = self.spec["securityContext"], container["securityContext"]
        arguments = [f"--user={security['runAsUser']}:{security['runAsGroup']}", "--no-healthcheck"]
        arguments += [f"--cap-drop={name}" for name in own["capabilities"]["drop"]]
        arguments += ["--read-only"] * own["readOnlyRootFilesystem"]
        arguments += ["--security-opt=no-new-privileges"] * (not own["allowPrivilegeEscalation"])
        if memory := container["resources"].get("limits", {}).get("memory"):
            limit = int(memory[:-2]) * UNITS[memory[-2:]]
            arguments += [f"--memory={limit}", f"--memory-swap={limit}"]
        if "subdomain" in self.spec:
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
                found[name] = self.metadata[source["fieldRef"]["fieldPath"].removeprefix("metadata.")]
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
        settings = volume.get("projected") or volume.get("secret") or volume.get("configMap")
        for source in settings.get("sources", [volume]) if settings else []:
            for name, contents in self.files(source).items():
                (directory / name).write_bytes(contents)
                os.chown(directory / name, 0, group)
                (directory / name).chmod(settings["defaultMode"])
        return directory

    def files(self, source: Any) -> dict[str, bytes]:
        if token := source.get("serviceAccountToken"):
            path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            return {token["path"]: self.plane.call(path, "POST", {"spec": {}})["status"]["token"].encode()}
        if "downwardAPI" in source:
            return {"namespace": self.namespace.encode()}
        is_secret = "secret" in source
        reference = source["secret" if is_secret else "configMap"]
        path = f"{'secrets' if is_secret else 'configmaps'}/{reference.get('name') or reference['secretName']}"
        if reference.get("optional") and not self.plane.get(self.namespace, path):
            return {}
        data = until(path, lambda: self.plane.get(self.namespace, path))["data"]
        items = reference.get("items") or [{"key": key, "path": key} for key in data]
        decode = base64.b64decode if is_secret else str.encode
        return {item["path"]: decode(data[item["key"]]) for item in items}
