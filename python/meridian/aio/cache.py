"""Reads that are answered from memory."""

from __future__ import annotations

from typing import Dict, Iterable, List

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

    async def get_many(self, keys: Iterable[Data]) -> List[Entry]:
        """Returns the entries of several keys, in their order. Misses are read concurrently."""
        return [entry_of(facts) for facts in await answered(self._native.get_many(arguments.keys(keys)))]

    async def fields(self, key: Data) -> Dict[bytes, bytes]:
        """Returns the fields of a map, from memory if possible."""
        return await answered(self._native.fields(arguments.key(key)))

    async def text_fields(self, key: Data) -> Dict[str, str]:
        """Returns the same as `fields`, as text."""
        return await answered(self._native.text_fields(arguments.key(key)))
