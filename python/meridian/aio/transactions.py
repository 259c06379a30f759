"""Several keys as one, and a keyspace at one point in time."""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING, Dict, List, Optional, Type, TypeVar

from .. import _native, arguments, indexes, options
from ..arguments import Data
from ..buffered_writes import BufferedWrites
from ..collections.operation import Operation
from ..indexes import FieldValue, QueryOptions
from ..results import Entry, entry_of
from .feeds import Scan
from .waiting import answered

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")


class Transaction(BufferedWrites):
    """Reads that all hold together, and writes that are done at the end of the `async with` block.

    See `meridian.Transaction`. Writes are not awaited, because they are buffered until the commit.
    """

    def __init__(self, native: _native.Transaction, *, is_retry: bool = False) -> None:
        super().__init__(native)
        self._is_retry = is_retry

    async def get(self, key: Data) -> Entry:
        """What a key holds, with the transaction's own writes."""
        return entry_of(await answered(self._native.get(arguments.key(key))))

    async def scan(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        limit: Optional[int] = None,
        descending: bool = False,
    ) -> List[Entry]:
        """All entries whose keys begin so, in order. No key among them can appear, vanish or change unnoticed.

        With `descending` and a `limit`, only the end of the range is read.
        """
        keys, limit = options.key_range(prefix, start, end), options.scan_limit(limit)
        if descending and limit is not None:
            found = await answered(self._native.last(keys, limit))
        else:
            found = await answered(self._native.scan(keys))
            found = (found[::-1] if descending else found)[:limit]
        return [entry_of(facts) for facts in found]

    async def run(self, key: Data, operation: Operation[T]) -> T:
        """Runs an operation on a set, a sorted set or a list. It reads the key; `change_members` does not."""
        return operation.decode(*await answered(self._native.run(arguments.key(key), operation.request)))

    async def fields(self, key: Data) -> Dict[bytes, bytes]:
        """Returns the fields of a map, including the transaction's own writes."""
        return await answered(self._native.fields(arguments.key(key)))

    async def text_fields(self, key: Data) -> Dict[str, str]:
        """Returns the same as `fields`, as text."""
        return await answered(self._native.text_fields(arguments.key(key)))

    async def __aenter__(self) -> Transaction:
        if self._is_retry:
            await answered(self._native.check_op_id())
        return self

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if error is None:
            await answered(self._native.commit())
        elif self._is_retry and isinstance(error, Exception) and getattr(error, "effect", "none") == "none":
            # The block may have failed because it has read the effect of the earlier call.
            await answered(self._native.abort_checked())
        else:
            self._native.abort()


class View:
    """A whole keyspace at one point in time, for as long as the `async with` block: see `meridian.View`."""

    def __init__(self, keyspace: _native.Keyspace) -> None:
        self._keyspace = keyspace
        self._view: Optional[_native.View] = None

    @property
    def _open(self) -> _native.View:
        if self._view is None:
            raise RuntimeError("a view is read inside of its async with block")
        return self._view

    async def get(self, key: Data) -> Entry:
        """What a key held then."""
        return entry_of(await answered(self._open.get(arguments.key(key))))

    def scan(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        limit: Optional[int] = None,
        descending: bool = False,
    ) -> Scan:
        """The entries of then whose keys begin so, in order."""
        keys, limit = options.key_range(prefix, start, end), options.scan_limit(limit)
        return Scan(self._open.scan(options.Scanning(keys, limit=limit, descending=bool(descending))))

    def query(self, index: str, *values: FieldValue, **given: Unpack[QueryOptions]) -> Scan:
        """Like `Keyspace.query`, at the time of the view. `level` is ignored."""
        return Scan(self._open.query(indexes.query(index, values, given)))

    async def __aenter__(self) -> View:
        self._view = await answered(_native.open_view(self._keyspace))
        return self

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        view, self._view = self._open, None
        view.close()
