"""Slows a node's disk, or cuts it off from other nodes, through the library in machine_faults.c."""

import os
import subprocess
from pathlib import Path

from cluster import Node

# An fsync with this delay outlasts any run.
FOREVER_MS = 10**8


class MachineFaults:
    def __init__(self, directory: Path):
        self.directory = directory
        self.library = directory / "machine_faults.so"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["gcc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", self.library, source], check=True)

    def switches(self, node: Node) -> Path:
        path = self.directory / f"{node.name}.faults"
        path.mkdir(exist_ok=True)
        return path

    def environment(self, node: Node) -> dict[str, str]:
        return {**os.environ, "LD_PRELOAD": str(self.library), "MACHINE_FAULTS": str(self.switches(node))}

    def delay_fsyncs(self, node: Node, milliseconds: int) -> None:
        with open(self.switches(node) / "sync-delay", "wb") as file:
            file.truncate(milliseconds)

    def cut(self, node: Node, other: Node) -> None:
        for sender, receiver in ((node, other), (other, node)):
            (self.switches(sender) / f"cut-{receiver.host}").touch()

    def heal(self) -> None:
        for switch in self.directory.glob("*.faults/*"):
            switch.unlink()
