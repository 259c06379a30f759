"""Reads that are answered from memory."""

from __future__ import annotations

from types import TracebackType
from typing import Dict, Iterable, List, NamedTuple, Optional, Type, TypeVar

from . import _native, arguments
from .arguments import Data, Time
from .errors import MeridianError
from .results import Entry, entry_of

C = TypeVar("C", bound="Cached")


class CacheStats(NamedTuple):
    """How a cache has done in this process."""

    hits: int
    """Reads that were answered from memory."""
    misses: int
    """Reads that asked the store."""
    bytes: int
    """About how much memory it takes."""
    failure: Optional[MeridianError]
    """Why it does not learn of changes at present: then every read asks the store."""


class Cached:
    """What caches for threads and for asyncio have in common."""

    def __init__(self, keyspace: _native.Keyspace, size: int, max_age: Time, prefix: Data) -> None:
        bounds = arguments.size(size), arguments.millis(max_age, "an age")
        self._native = _native.Cache(keyspace, *bounds, arguments.data(prefix, "a prefix"))

    @property
    def stats(self) -> CacheStats:
        """How it has done."""
        return CacheStats(*self._native.stats())

    def close(self) -> None:
        """Gives its memory back. So does dropping it."""
        self._native.close()

    def __enter__(self: C) -> C:
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()


class Cache(Cached):
    """Reads of a keyspace, from memory where they can be. Threads share it; a forked process begins an empty one."""

    def get(self, key: Data) -> Entry:
        """What a key holds. `staleness` of the entry says how old it may be."""
        wanted = arguments.key(key)
        return entry_of(self._native.in_memory(wanted) or self._native.get(wanted).wait())

    def get_many(self, keys: Iterable[Data]) -> List[Entry]:
        """Returns the entries of several keys, in their order. Misses are read concurrently."""
        return [entry_of(facts) for facts in self._native.get_many(arguments.keys(keys)).wait()]

    def fields(self, key: Data) -> Dict[bytes, bytes]:
        """Returns the fields of a map, from memory if possible."""
        return self._native.fields(arguments.key(key)).wait()

    def text_fields(self, key: Data) -> Dict[str, str]:
        """Returns the same as `fields`, as text."""
        return self._native.text_fields(arguments.key(key)).wait()
