"""The page Backups, on a node of its own that may rehearse them."""

import os
import sys
import tempfile
from pathlib import Path
from unittest.mock import patch

from cluster import kv
from page import Page

sys.path.append(str(Path(__file__).resolve().parent.parent))
from conformance.cluster import Cluster, Topology


def check_backups(page: Page) -> None:
    with tempfile.TemporaryDirectory() as work:
        settings = 'rehearse_command = ["kv", "backup", "rehearse", "backups"]\n'
        cluster = Cluster(Topology("1x1", ("z",), 1), Path(work), ["default"], settings)
        with patch.dict(os.environ, KV_ENDPOINTS=f"{cluster.nodes[0].host}:7400", KV_ZONE="z"), cluster:
            rehearse(page, f"{work}/backups")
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
