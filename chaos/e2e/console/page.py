"""The console in a browser."""

import time
from collections.abc import Callable
from importlib.metadata import files
from pathlib import Path
from typing import Any

from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

SCREENS = ((1280, "light"), (390, "dark"))
AXE = next(file for file in files("selenium-axe-python") or [] if file.name == "axe.min.js").read_text()
VIOLATIONS = "axe.run().then((found) => arguments[0](found.violations.map((one) => `${one.id}: ${one.nodes[0].html}`)))"


def browser() -> webdriver.Chrome:
    options = webdriver.ChromeOptions()
    for argument in ("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--window-size=1280,1400", "--disable-dev-shm-usage"):
        options.add_argument(argument)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    return webdriver.Chrome(options=options, service=webdriver.ChromeService("/usr/bin/chromedriver"))


class Page:
    """The console, as somebody at a screen uses it."""

    def __init__(self, folder: Path | None) -> None:
        self.driver, self.folder = browser(), folder

    def until(self, what: str, holds: Callable[[], object], seconds: float = 30) -> float:
        """Looks until something holds; how long it took."""
        began = time.monotonic()
        while time.monotonic() < began + seconds:
            try:
                if holds():
                    return time.monotonic() - began
            except Exception:  # noqa: BLE001 it is not there yet
                pass
            time.sleep(0.02)
        raise AssertionError(f"{what}: not within {seconds} s; the page says:\n{self.text()}")

    def text(self) -> str:
        return self.driver.find_element(By.TAG_NAME, "body").text

    def find(self, selector: str) -> WebElement:
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def shows(self, words: str, where: str = "body", seconds: float = 30) -> float:
        return self.until(words, lambda: words in self.find(where).text, seconds)

    def ask(self, what: str, asked: dict[str, object]) -> Any:
        """What the page would be told, or why not."""
        script = "ask(arguments[0], arguments[1]).then(arguments[2], (error) => arguments[2](error.message))"
        return self.driver.execute_async_script(script, what, asked)

    def notice(self) -> str:
        return self.driver.find_element(By.ID, "notice").text

    def buttons(self, name: str) -> list[WebElement]:
        return self.driver.find_elements(By.XPATH, f"//button[.='{name}']")

    def press(self, name: str, agree: bool = False) -> None:
        self.until(f"a button {name}", lambda: self.buttons(name)[0].click() or True)
        if agree:
            self.until("a question", lambda: self.driver.switch_to.alert.accept() or True)

    def tab(self, name: str, shows: str) -> None:
        self.press(name)
        self.until(f"the page {name}", lambda: shows in self.text())
        self.keep(name)

    def keep(self, name: str) -> None:
        """Holds the page to both screens, and to the rules of axe-core for keyboards, screen readers and contrast."""
        if self.driver.execute_script("return !window.axe"):
            self.driver.execute_script(AXE)
        for width, scheme in SCREENS:
            self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]})
            metrics = {"width": width, "height": 1000, "deviceScaleFactor": 1, "mobile": width < 500}
            self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
            violations = self.driver.execute_async_script(VIOLATIONS)
            assert not violations, f"{name} at {width} pixels: {violations}"
            is_wide = self.driver.execute_script("return document.documentElement.scrollWidth") > width + 1
            assert not is_wide, f"{name} is wider than {width} pixels"
            if self.folder:
                self.driver.save_screenshot(str(self.folder / f"{name}-{width}.png"))
        self.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
