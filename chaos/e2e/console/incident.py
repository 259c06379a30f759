"""What the console shows during a partition, and the URLs of its pages."""

import subprocess

from cluster import kv
from page import Page
from selenium.webdriver.common.by import By


def check_partition_pages(page: Page) -> None:
    """Expects that eu-west is partitioned, and that the page Zones is open."""
    assert "kv zone retire" not in page.text()
    runbook = page.driver.find_element(By.LINK_TEXT, "Open the runbook").get_attribute("href")
    fetch = "fetch(arguments[0]).then((response) => response.text()).then(arguments[1])"
    assert "### Retire the zone" in page.driver.execute_async_script(fetch, runbook)
    page.shows("orders: ", "#summary")
    page.shows("No report from n4, n5, n6", "#summary")
    page.driver.find_element(By.LINK_TEXT, "n1").click()
    page.shows("Peers that this node cannot reach\nNode Zone No contact for\nn4 eu-west")
    page.keep("Node")
    page.driver.back()
    page.shows("Links between zones")

    def has_past() -> bool:
        [isolated] = [zone for zone in page.ask("hour", {})["zones"] if zone["zone"] == "eu-west"]
        return any(isolated["memory_bytes"])

    assert has_past(), "the charts keep the past of the partitioned zone"


def await_copied_samples(page: Page) -> None:
    """Waits until the console's node has had time to copy a sample of every other node, without opening the charts."""
    page.until("two sampling intervals", lambda: min(node["uptime_ms"] for node in page.ask("cluster", {})["nodes"]) > 22_000)


def fail_a_write() -> None:
    """Expects that eu-west is partitioned. The client makes several attempts."""
    command = ["kv", "--zone", "eu-west", "-k", "orders", "put", "order/1", "1"]
    assert subprocess.run(command, capture_output=True, check=False).returncode != 0


def check_failed_write(page: Page) -> None:
    """The write of `fail_a_write` is a failure on each node that it tried, and it raises the percentiles."""

    def isolated() -> dict:
        return page.ask("hour", {"keyspace": "orders"})["zones"][1]

    page.until("the failure is counted", lambda: isolated()["errors"])
    failures = sum(10 * rate for rates in isolated()["errors"].values() for rate in filter(None, rates))
    assert 1 <= round(failures) <= 3, isolated()
    assert max(filter(None, isolated()["writes"]["p99_ms"])) >= 1000, isolated()


def check_shared_urls(page: Page) -> None:
    """A URL leads to the same key in a tab that logs in afterwards, and to an error if its keyspace is gone."""
    kv("put", "shared/a&b=c d", "found it")
    page.driver.get(page.driver.current_url.split("#")[0] + "#page=browse&keyspace=default&prefix=shared/")
    page.press("a&b=c d")
    page.shows("found it", "#key")
    url, first_tab = page.driver.current_url, page.driver.current_window_handle
    page.driver.switch_to.new_window("tab")
    page.driver.get(url)
    page.shows("Log in to the console")
    page.driver.get(kv("console").strip())
    page.shows("found it", "#key")
    assert page.driver.current_url == url
    page.driver.get(url.replace("keyspace=default", "keyspace=absent"))
    page.shows("Keyspace absent does not exist.", "#notice")
    page.driver.close()
    # The two tabs share a cookie, so the first one needs a new session.
    page.driver.switch_to.window(first_tab)
    page.driver.get(kv("console").strip())
    page.shows("Links between zones")
