"""The writes of a transaction, which are the same in the blocking and the asyncio client."""

from __future__ import annotations

from typing import Any, Mapping, Optional

from . import _native, arguments
from .arguments import AnyKey, Data, Time
from .collections.operation import Operation
from .options import ttl_millis


class BufferedWrites:
    """The methods that buffer a write until the transaction commits. They send nothing."""

    def __init__(self, native: _native.Transaction) -> None:
        self._native = native

    def put(self, key: Data, value: Data, *, ttl: Optional[Time] = None, keep_ttl: bool = False) -> None:
        """Stores a value. Without `ttl` or `keep_ttl`, it removes the TTL of the key.

        keep_ttl: the value expires when the current one would have. The commit reads the key for this.
        """
        self._native.put(arguments.key(key), arguments.value(value), ttl_millis(ttl, keep_ttl), bool(keep_ttl))

    def delete(self, key: Data) -> None:
        """Deletes a key."""
        self._native.delete(arguments.key(key))

    def add(self, key: Data, by: int = 1, *, min: Optional[int] = None, max: Optional[int] = None) -> None:
        """Adds to a counter, which keeps its TTL. Concurrent adds conflict only if the transaction also reads the key.

        The commit raises `OutOfBounds` if the sum is below `min` or above `max`.
        """
        self._native.add(arguments.key(key), by, (min, max))

    def expire(self, key: Data, ttl: Optional[Time]) -> None:
        """Sets the TTL of a key, or removes it if `ttl` is `None`.

        The commit raises `NotFound` if the key is absent and the transaction does not create it.
        """
        self._native.expire(arguments.key(key), ttl_millis(ttl))

    def put_fields(self, key: Data, fields: Mapping[AnyKey, Data], *, ttl: Optional[Time] = None) -> None:
        """Sets fields of a map. The map keeps its other fields and, without `ttl`, its TTL."""
        ttl_ms = ttl_millis(ttl)
        values = [(arguments.field(name), arguments.value(value)) for name, value in fields.items()]
        self._native.write_fields(arguments.key(key), values)
        if ttl_ms is not None:
            self._native.expire(arguments.key(key), ttl_ms)

    def delete_fields(self, key: Data, *names: Data) -> None:
        """Deletes fields of a map."""
        self._native.write_fields(arguments.key(key), [(arguments.field(name), None) for name in names])

    def change_members(self, key: Data, operation: Operation[Any]) -> None:
        """Changes a set, a sorted set or a list without reading it, so that concurrent changes do not conflict."""
        self._native.change_members(arguments.key(key), operation.request)

    def add_to_field(
        self, key: Data, name: Data, by: int = 1, *, min: Optional[int] = None, max: Optional[int] = None
    ) -> None:
        """Adds to a counter field of a map, within bounds as for `add`."""
        self._native.add_to_field(arguments.key(key), arguments.field(name), by, (min, max))
