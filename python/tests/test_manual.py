"""docs/guides/python.md and docs/guides/analytics.md, as they stand there."""

import re
import unittest
from pathlib import Path

from cluster import ENDPOINTS, HAS_ENGINES, ensure_keyspace

import meridian

KEYS = ("greeting", "cart/", "stock/", "order/", "payment/", "page/", "price/", "total/")
DOCS = Path(__file__).parents[2] / "docs"


def forget(keyspace: meridian.Keyspace) -> None:
    """Removes what an earlier run has left."""
    for prefix in KEYS:
        for entry in keyspace.scan(prefix, keys_only=True):
            keyspace.delete(entry.key, overwrite=True)


def run(page: Path) -> tuple[int, dict[str, object]]:
    """How many examples were run, and what they have left."""
    text, count = page.read_text(), 0
    names: dict[str, object] = {"__name__": "manual"}
    for example in re.finditer(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE):
        if HAS_ENGINES or not re.search("spark|dask", example[1]):
            lines_before = text.count("\n", 0, example.start(1))
            source = example[1].replace("127.0.0.1:7400", ENDPOINTS[0])
            exec(compile("\n" * lines_before + source, str(page), "exec"), names)
            count += 1
    return count, names


class Manual(unittest.TestCase):
    def setUp(self) -> None:
        ensure_keyspace("carts")
        with meridian.connect(*ENDPOINTS) as kv:
            forget(kv)
            forget(kv["carts"])

    def test_every_example_does_what_it_says(self) -> None:
        count, names = run(DOCS / "guides/python.md")
        self.assertGreater(count, 10)
        for name in ("elsewhere", "kv"):
            client = names[name]
            client._native.close()  # type: ignore[attr-defined]

    def test_every_engine_counts_the_same(self) -> None:
        count, _ = run(DOCS / "guides/analytics.md")
        self.assertEqual(count, 6 if HAS_ENGINES else 4)
