"""Checks the page Indexes."""

import json

from cluster import kv
from page import Page

MARKUP = "<img src=x onerror=alert(1)>"


def check_indexes(page: Page) -> None:
    page.tab("Indexes", "has no index")
    for number, status in enumerate(("open", "closed", "open")):
        kv("put", f"{{acme}}/ticket/{number}", json.dumps({"status": status, "updated": number, "title": MARKUP}))
    kv("index", "create", "by-status", "--prefix", "{*}/ticket/", "--field", "status:text", "--field", "updated:number")
    page.shows("ready")

    page.find("[name=field1]").send_keys("2")
    page.press("Query")
    page.shows("without a gap")
    page.find("[name=field0]").send_keys("open")
    page.find("[name=tag]").send_keys("acme")
    page.press("Query")
    page.shows(MARKUP, "#matches")
    assert [page.find("#matches").text.count(name) for name in ("ticket/", "ticket/2")] == [1, 1]
    page.keep("Query")

    assert "has no index" in page.ask("query", {"keyspace": "default", "index": "none"})
