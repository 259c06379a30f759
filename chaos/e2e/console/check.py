"""Goes through the console in a real browser, on three zones. Expects kv in the path and KV_ENDPOINTS.

usage: check.py [FOLDER]      FOLDER: keep a picture of each page there, at 1280 and 390 pixels
"""

import atexit
import base64
import json
import os
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

from backups import check_backups
from cluster import cut_off, kv
from incident import await_copied_samples, check_failed_write, check_partition_pages, check_shared_urls, fail_a_write
from indexes import check_indexes
from page import Page
from selenium.webdriver import Keys
from selenium.webdriver.common.by import By
from usage import check_usage
from values import check_browsing, check_fields, check_map, check_settling, check_undo

HOSTILE = ["<script>document.title='taken'</script>", "\u202eright to left", "it's; $(reboot)", "<img src=x onerror=alert(1)>"]


def ask(link: str, headers: dict[str, str], what: str = "cluster") -> int:
    """The status of a question that does not come from the console's page."""
    address = link.split("/#")[0]
    request = urllib.request.Request(f"{address}/api/{what}", data=b"{}", headers={"content-type": "application/json", **headers})
    try:
        return urllib.request.urlopen(request, timeout=5).status
    except urllib.error.HTTPError as error:
        return error.code


def check_cut(page: Page) -> float:
    """How soon the headline tells that something is wrong. What is selected meanwhile stays so."""
    page.shows("The cluster is healthy: 9 nodes are serving in 3 zones.", "#headline")
    page.driver.execute_script("getSelection().selectAllChildren(document.querySelector('td'))")
    cut_off()
    noticed = page.shows("eu-west", "#headline")
    page.shows("Zone eu-west has been down or partitioned since", "#headline")
    page.shows("Keyspace orders rejects reads and writes in eu-west. Other requests are served normally.", "#headline")
    page.shows("partitioned", "#map")
    page.until("kv says so, too", lambda: "Keyspace orders rejects reads and writes in eu-west. Other requests are served normally." in kv("status").splitlines()[0])
    assert page.driver.execute_script("return getSelection().toString()").strip() == "us-east"
    page.driver.execute_script("getSelection().empty()")
    page.keep("Cut")
    return noticed


def check_hour(page: Page) -> None:
    """The charts of a keyspace have its writes and no others, in the zone that took them."""

    def writes() -> list[int]:
        zones = page.ask("hour", {"keyspace": "counted"})["zones"]
        return [round(10 * sum(filter(None, zone["writes"]["per_second"]))) for zone in zones]

    page.until("all writes are counted", lambda: writes() == [0, 0, 3])
    page.tab("Last hour", "eu-west is not reachable by ap-south, us-east")
    page.find("#charts svg").send_keys(Keys.END)
    page.shows("UTC", "#charts figcaption")
    assert page.ask("hour", {"keyspace": "none"}) == "keyspace none does not exist"


def check_reader(page: Page) -> None:
    """Whoever may read a part sees that part, and changes nothing."""
    page.tab("Zones", "Nodes")
    assert not page.buttons("Drain"), "whoever may not drain has no button for it"
    page.tab("Browse", "You have permission to read these prefixes")
    assert page.find("#names ul").text == "shop/"
    key = {"keyspace": "default", "id": base64.b64encode(b"shop/new").decode()}
    refused = {
        "node": {"do": "drain", "node": "n1"},
        "rehearsal": {"begin": True},
        "keys": {"keyspace": "default", "prefix": base64.b64encode(b"cart/").decode()},
        "edit": {**key, "dots": [], "value": ""},
    }
    for what, asked in refused.items():
        assert "rita may not" in page.ask(what, asked), what


def check_strangers(page: Page, link: str) -> None:
    """Other pages in the operator's browser, foreign names, and links that were used."""
    address = link.split("/#")[0]
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in page.driver.get_cookies())
    assert cookies, "a session has a cookie"
    assert ask(link, {"Cookie": cookies, "Origin": "http://evil.example"}) == 403
    assert ask(link, {"Cookie": cookies, "Origin": address}) == 401, "a cookie alone opens nothing"
    assert ask(link, {"Cookie": cookies}) == 403
    assert ask(link, {"Host": "evil.example:7404", "Origin": "http://evil.example:7404"}) == 403
    page.driver.get("data:text/html,<title>x</title>")
    page.driver.get(link)
    page.until("a used link opens nothing", lambda: "was already used" in page.text())


def main() -> None:
    folder = Path(sys.argv[1]) if len(sys.argv) > 1 else None
    kv("keyspace", "create", "orders", "--mode", "sync")
    kv("keyspace", "create", "counted", "--shards", "1")
    for key in "abc":
        kv("--zone", "ap-south", "-k", "counted", "put", key, "1")
    page = Page(folder)
    atexit.register(page.driver.quit)
    link = kv("console").strip()
    page.driver.get(link)
    first = page.until("the map", lambda: page.driver.find_elements(By.TAG_NAME, "svg"))
    page.tab("Zones", "Links between zones")

    await_copied_samples(page)
    cut = check_cut(page)
    fail_a_write()
    check_partition_pages(page)
    for zone, fruit in (("us-east", "pears"), ("eu-west", "plums")):
        for key in [*HOSTILE, "cart/1"]:
            kv("--zone", zone, "put", "--", key, f"apples, {fruit} and {key}")
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(fruit[0] + fruit[1] * ((1 << 20) - 1))
            file.flush()
            kv("--zone", zone, "put", "large", "--file", file.name)
    kv("fault", "heal")
    page.until("all is connected again", lambda: "partitioned" not in page.text())
    page.until("conflicts arrive", lambda: kv("conflicts", "--count").strip() == str(len(HOSTILE) + 2))

    page.tab("Conflicts", "apples, plums")
    assert all(key in page.text() for key in (HOSTILE[0], HOSTILE[3])), "keys are text"
    assert page.driver.title == "Meridian", "nothing in a key was carried out"
    page.press("Keep this")
    page.until("one is settled", lambda: "Resolved: kv -k default resolve" in page.notice())
    page.press("Keep the newest version of each key", agree=True)
    page.until("all are settled", lambda: "No key in keyspace default is in conflict." in page.text())
    assert kv("conflicts", "--count").strip() == "0"
    assert len(kv("get", "large", "--raw")) == 1 << 20, "a long value is kept whole"
    check_settling(page)
    check_fields(page)
    check_browsing(page)
    check_undo(page)
    check_map(page)
    check_hour(page)
    check_failed_write(page)
    check_usage(page)
    check_indexes(page)

    page.tab("Keyspaces", "default")
    page.until("what an alter would change", lambda: page.driver.find_element(By.TAG_NAME, "summary").click() or "After the change: Writes wait for the nearest majority" in page.text())
    page.keep("Alter")
    page.press("Change mode", agree=True)
    page.until("it is altered", lambda: json.loads(kv("keyspace", "show", "default", "--json"))["mode"] == "sync", 30)

    page.tab("Zones", "Nodes")
    page.press("Drain", agree=True)
    page.until("a node drains", lambda: "draining" in page.text())
    page.press("Resume", agree=True)
    page.until("it takes part again", lambda: "draining" not in page.text())

    check_shared_urls(page)
    check_strangers(page, link)
    kv("role", "create", "clerk")
    kv("role", "grant", "clerk", "read", "-k", "default", "--prefix", "shop/")
    kv("user", "create", "rita", "--role", "clerk")
    kv("user", "password", "rita", "--from", "-", "--allow-anonymous", text="a long password\n")
    page.driver.find_element(By.NAME, "user").send_keys("rita")
    page.driver.find_element(By.NAME, "password").send_keys("a long password\n")
    page.until("rita has come in", lambda: "user rita" in page.text())
    check_reader(page)
    kv("user", "delete", "rita", "--yes")
    page.until("her session has ended", lambda: "Log in to the console" in page.text())
    check_backups(page)

    wrong = [line for line in page.driver.get_log("browser") if "api/" not in line["message"]]
    assert not wrong, wrong
    print(f"console: looked at, acted from, and closed to others; the map after {first:.1f} s, a cut after {cut:.1f} s")


os.environ.setdefault("KV_ZONE", "us-east")
main()
