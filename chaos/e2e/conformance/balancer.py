"""An HAProxy in front of all nodes of all zones."""

import subprocess
from pathlib import Path

# For each mode, HAProxy's name for it and the options of both sides. In HTTP/2 mode, it picks a node for every call.
MODES = {"tcp": ("tcp", ""), "http2": ("http", "proto h2")}


def start_balancer(mode: str, address: str, backends: list[str], health_port: int, directory: Path) -> subprocess.Popen:
    name, protocol = MODES[mode]
    lines = ["global", "maxconn 2000", "listen meridian", f"mode {name}", f"bind {address} {protocol}", "balance roundrobin"]
    lines += ["timeout connect 1s", "timeout client 1h", "timeout server 1h", "option redispatch 1", "option httpchk GET /readyz"]
    lines += [f"default-server check port {health_port} check-proto h1 inter 1s fall 2 rise 1"]
    lines += [f"server n{number} {backend} {protocol}" for number, backend in enumerate(backends, 1)]
    (directory / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    with open(directory / "haproxy.log", "a") as log:
        return subprocess.Popen(["haproxy", "-f", "haproxy.cfg"], cwd=directory, stdout=log, stderr=log)
