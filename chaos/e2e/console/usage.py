"""Checks the pages Top and Slow requests, and the sizes of keyspaces."""

from cluster import kv
from page import Page

KEY = "<img src=x onerror=alert(1)>"


def check_usage(page: Page) -> None:
    def write_and_find() -> bool:
        # The write is slow because it waits for distant zones.
        kv("-k", "counted", "put", KEY, "x" * 2000, "--write-level", "all")
        return KEY in page.text()

    for name, text in (("Top", "Shards"), ("Slow requests", "quorum")):
        page.press(name)
        page.until(f"the key on the page {name}", lambda text=text: write_and_find() and text in page.text())
        page.keep(name)

    kv("keyspace", "alter", "counted", "--max-size", "10MiB")
    page.press("Keyspaces")
    page.shows(" of 10")
    assert "none does not exist" in page.ask("top", {"keyspace": "none", "by": "requests"})
