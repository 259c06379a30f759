"""Stands in for cert-manager: issues the chart's Certificate objects with `kv certs`."""

import base64
import time
from pathlib import Path

from control_plane import ControlPlane, run

KINDS = [("cert-manager.io", "Certificate"), ("cert-manager.io", "Issuer"), ("monitoring.coreos.com", "ServiceMonitor")]
CERT_ARGUMENTS = {"node": ["node"], "operator": ["user", "--admin"], "monitor": ["user", "--monitor"]}


def define_resources(plane: ControlPlane) -> None:
    """Defines the custom resources that the chart creates, without their schemas."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for group, kind in KINDS:
        names = {"kind": kind, "plural": f"{kind.lower()}s"}
        version = {"name": "v1", "served": True, "storage": True, "schema": schema}
        spec = {"group": group, "names": names, "scope": "Namespaced", "versions": [version]}
        definition = {"metadata": {"name": f"{names['plural']}.{group}"}, "spec": spec}
        plane.call("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "POST", definition)
    run("kubectl", "wait", "customresourcedefinitions", "--all", "--for=condition=Established")


def issue_forever(plane: ControlPlane, namespace: str, directories: dict[str, Path]) -> None:
    """`directories` has the CA of each issuer. A Certificate that has changed is issued again."""
    issued = {}
    while True:
        for certificate in plane.call(f"/apis/cert-manager.io/v1/namespaces/{namespace}/certificates")["items"]:
            spec = certificate["spec"]
            if spec.get("isCA") or issued.get(spec["secretName"]) == spec:
                continue
            issued[spec["secretName"]], directory = spec, directories[spec["issuerRef"]["name"]]
            role, name = spec["uris"][0].split("/")[-2:]
            kind = CERT_ARGUMENTS[role]
            hosts = [f"--host={host}" for host in spec.get("dnsNames", [])]
            run("kv", "certs", *kind, name, *hosts, f"--dir={directory}")
            files = {"tls.crt": f"{name}.crt", "tls.key": f"{name}.key", "ca.crt": "ca.crt"}
            data = {key: base64.b64encode((directory / file).read_bytes()).decode() for key, file in files.items()}
            secret = {"metadata": {"name": spec["secretName"]}, "data": data}
            secrets = f"/api/v1/namespaces/{namespace}/secrets"
            if not plane.call(f"{secrets}/{spec['secretName']}", "PATCH", secret):
                plane.call(secrets, "POST", secret)
        time.sleep(0.5)
