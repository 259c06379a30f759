"""Reads that are answered from memory."""

from __future__ import annotations

from .. import arguments
from ..arguments import Data
from ..cache import Cached
from ..results import Entry, entry_of
from .waiting import answered


class Cache(Cached):
    """Reads of a keyspace, from memory where they can be: see `meridian.Cache`."""

    async def get(self, key: Data) -> Entry:
        """What a key holds. From memory it lets no other task run."""
        wanted = arguments.key(key)
        return entry_of(self._native.in_memory(wanted) or await answered(self._native.get(wanted)))
