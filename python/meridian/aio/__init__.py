"""Meridian's client for asyncio. Names, arguments and defaults are those of `meridian`.

    from meridian import aio

    async with aio.connect("127.0.0.1:7400", zone="us-east") as kv:
        await kv.put("greeting", "hello")
        print((await kv.get("greeting")).text)

What is returned and raised is in `meridian`.
"""

from .cache import Cache
from .client import Client, Keyspace, Session, connect
from .feeds import Follow, Scan, StateWatch, Watch
from .locks import Lock
from .transactions import Transaction, View

__all__ = [
    "Cache",
    "Client",
    "Follow",
    "Keyspace",
    "Lock",
    "Scan",
    "Session",
    "StateWatch",
    "Transaction",
    "View",
    "Watch",
    "connect",
]
