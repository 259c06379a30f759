"""The page Backups, on a node of its own that may rehearse them."""

import os
import random
import subprocess
import tempfile
from pathlib import Path
from unittest.mock import patch

from cluster import kv
from page import Page


def check_backups(page: Page) -> None:
    host = f"127.{random.randrange(20, 220)}.{random.randrange(1, 250)}.1"
    with tempfile.TemporaryDirectory() as work, patch.dict(os.environ, KV_ENDPOINTS=f"{host}:7400", KV_ZONE="z"):
        member = f'name = "n1", id = 1, zone = "z", addr = "{host}:7400", peer_addr = "{host}:7401"'
        Path(work, "cluster.toml").write_text(f'cluster = "shop"\nzone = [{{ name = "z" }}]\nnode = [{{ {member} }}]\n')
        Path(work, "node.toml").write_text('rehearse_command = ["kv", "backup", "rehearse", "backups"]\n')
        line = "kv-node --config node.toml --cluster cluster.toml --node n1 --data n1".split()
        with subprocess.Popen(line, cwd=work, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as node:
            try:
                rehearse(page, f"{work}/backups")
            finally:
                node.kill()
    page.shows("This node has not responded since", "#headline")


def rehearse(page: Page, place: str) -> None:
    page.until("the node serves", lambda: kv("put", "a", "1"))
    page.driver.get(kv("console").strip())
    page.tab("Backups", "none on record")
    page.press("Run restore test", agree=True)
    page.shows("has failed")
    kv("backup", "create", place)
    page.shows("s old", "table")
    page.press("Run restore test", agree=True)
    page.shows("has passed", seconds=120)
    page.keep("Backups")
