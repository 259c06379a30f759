"""Keys and their values on the console: browsing, editing, and conflicts."""

import base64
import json

from cluster import conflict, held, kv, put
from page import Page
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

PIXEL = base64.b64decode("iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==")
DRAWING = "<svg xmlns='http://www.w3.org/2000/svg' onload='document.title=1'/>"
CART = b'{"id": 9007199254740993, "items": [{"sku": "ZONE", "count": 1}, {"sku": "tea", "count": 2}]}'


def check_settling(page: Page) -> None:
    """What is kept keeps its bytes and its time, and so does what is written from it."""
    lines = (b"ZONE\r\nsecond\r\n", ["--ttl", "1h"])
    conflict({"kept": lines, "edited": lines, "binary": (b"ZONE\xff\x00\r", [])})
    page.until("conflicts arrive", lambda: kv("conflicts", "--count").strip() == "3")
    page.tab("Conflicts", "second")

    def in_conflict(key: str, what: str) -> WebElement:
        section = f"//section[@aria-label='{key}']"
        return page.driver.find_element(By.XPATH, f"{section}{what}")

    in_conflict("kept", "//button[text()='Keep this']").click()
    page.until("it is kept", lambda: "Resolved: kv -k default resolve" in page.notice())
    value, ends = held("kept")
    assert value.endswith(b"\r\nsecond\r\n") and ends, (value, ends)

    in_conflict("edited", "//summary").click()
    in_conflict("edited", "//textarea").send_keys("third\n")
    in_conflict("edited", "//button[text()='Resolve with this value']").click()
    page.until("it is written", lambda: "Resolved: edited now has the value that you entered" in page.notice())
    value, ends = held("edited")
    assert value.endswith(b"\r\nsecond\r\nthird\r\n") and ends, (value, ends)

    in_conflict("binary", "//summary").click()
    in_conflict("binary", "//button[text()='Resolve with this value']").click()
    page.until("nothing is written by mistake", lambda: "Enter a value first." in page.notice())
    in_conflict("binary", "//button[text()='Keep this']").click()
    page.until("all are settled", lambda: "No key in keyspace default is in conflict." in page.text())
    value, ends = held("binary")
    assert value.endswith(b"\xff\x00\r") and not ends, (value, ends)


def check_fields(page: Page) -> None:
    """Only what differs is marked, and both together lose no digit."""
    conflict({"cart/anna": (CART, [])})
    page.until("the conflict arrives", lambda: kv("conflicts", "--count").strip() == "1")
    page.tab("Conflicts", "The versions differ in items[0].sku\n")
    assert {mark.text for mark in page.driver.find_elements(By.TAG_NAME, "mark")} == {'"us-east"', '"eu-west"'}
    page.shows("This discards 1 older version (95 B) of 1 key: 1 from us-east.")
    page.press("Keep both", agree=True)
    page.shows("Resolved: cart/anna now has the items and fields of all versions")
    cart = json.loads(held("cart/anna")[0])
    assert cart["id"] == 9007199254740993 and [item["sku"] for item in cart["items"]] == ["us-east", "tea", "eu-west"], cart


def check_browsing(page: Page) -> None:
    kv("import", "-", "--format", "jsonl", text="".join(json.dumps({"key": f"shop/user:{n // 9:02}:{n}", "value": "x"}) + "\n" for n in range(630)))
    for name, value in {"logo": PIXEL, "drawing": DRAWING.encode(), "raw": b"\xff\x00\x01", "cart": CART}.items():
        put(f"shop/{name}", value)
    page.tab("Browse", "shop/")
    page.press("shop/")
    page.shows("raw\nvalue, 3 B, no TTL\nuser:", "#names")
    page.press("logo")
    page.until("a picture", lambda: page.find("#key img").get_property("naturalWidth") == 1)
    for name, words in {"drawing": DRAWING, "raw": "ff 00 01\nbytes, 3 B", "cart": "id: 9007199254740993"}.items():
        page.press(name)
        page.shows(words, "#key")
    page.shows("on disk in us-east, eu-west, ap-south", "#key")
    page.keep("Key")
    page.press("user:")
    page.until("the first folders", lambda: page.find("#names ul").text.split() == [f"{n:02}:" for n in range(50)])
    page.press("Next")
    page.until("the others", lambda: page.find("#names ul").text.split() == [f"{n}:" for n in range(50, 70)])


def check_undo(page: Page) -> None:
    """A count comes back as one, with its end; nothing does over what somebody else has written."""
    kv("counter", "add", "visits", "7", "--ttl", "1h")
    page.find("[name=key]").send_keys("visits\n")
    page.shows("counter, 1 B, TTL", "#names")
    page.shows("7\ncounter, 1 B; expires in", "#key")
    page.press("Delete")
    page.shows("This key does not exist", "#key")
    page.press("Undo")
    page.shows("7\ncounter, 1 B; expires in", "#key")
    page.find("#key summary").click()
    page.until("a box", lambda: page.find("#key textarea"))
    page.find("#key textarea").send_keys("0")
    looked = page.driver.execute_script("return state.at")
    page.until("the page has looked again", lambda: page.driver.execute_script("return state.at") > looked)
    page.driver.switch_to.active_element.send_keys("1")
    page.press("Save")
    page.shows("visits was written")
    assert held("visits") == (b"701", True), "neither text nor focus was lost"
    put("visits", b"another's")
    page.press("Undo")
    page.shows("the key has changed since")
    assert held("visits")[0] == b"another's"


def check_map(page: Page) -> None:
    """A map shows its fields, and comes back as a map, not as its text."""
    kv("map", "put", "profile", "name", "Anna", "town", "Oslo")
    page.find("[name=key]").clear()
    page.find("[name=key]").send_keys("profile\n")
    page.shows("map of 2 fields", "#key")
    page.press("Delete")
    page.shows("This key does not exist", "#key")
    page.press("Undo")
    page.shows("map of 2 fields", "#key")
    assert kv("map", "get", "profile", "town").strip() == "Oslo"
