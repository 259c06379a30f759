"""Several keys as one, and a keyspace at one point in time."""

from __future__ import annotations

import random
import time
from types import TracebackType
from typing import TYPE_CHECKING, Dict, List, Optional, Type, TypeVar

from . import _native, arguments, indexes, options
from .arguments import Data, Time
from .buffered_writes import BufferedWrites
from .collections.operation import Operation
from .errors import TransactionConflict
from .feeds import Scan
from .indexes import FieldValue, QueryOptions
from .results import Entry, entry_of

if TYPE_CHECKING:
    from typing_extensions import Unpack

_TIMEOUT_S = 10
_ATTEMPTS_MAX = 16
_WAIT_FIRST_S = 0.005
_WAIT_MAX_S = 0.5

T = TypeVar("T")


class Transaction(BufferedWrites):
    """Reads that all hold together, and writes that are done at the end of the `with` block, all or none.

    When something that was read has changed meanwhile, a read or the end of the block raises `TransactionConflict`, and
    nothing was done. An exception that leaves the block ends the transaction without effect.
    """

    def __init__(self, native: _native.Transaction, *, is_retry: bool = False) -> None:
        super().__init__(native)
        self._is_retry = is_retry

    def get(self, key: Data) -> Entry:
        """What a key holds, with the transaction's own writes."""
        return entry_of(self._native.get(arguments.key(key)).wait())

    def scan(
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
            found = self._native.last(keys, limit).wait()
        else:
            found = self._native.scan(keys).wait()
            found = (found[::-1] if descending else found)[:limit]
        return [entry_of(facts) for facts in found]

    def run(self, key: Data, operation: Operation[T]) -> T:
        """Runs an operation on a set, a sorted set or a list. It reads the key; `change_members` does not."""
        return operation.decode(*self._native.run(arguments.key(key), operation.request).wait())

    def fields(self, key: Data) -> Dict[bytes, bytes]:
        """Returns the fields of a map, including the transaction's own writes."""
        return self._native.fields(arguments.key(key)).wait()

    def text_fields(self, key: Data) -> Dict[str, str]:
        """Returns the same as `fields`, as text."""
        return self._native.text_fields(arguments.key(key)).wait()

    def __enter__(self) -> Transaction:
        if self._is_retry:
            self._native.check_op_id().wait()
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if error is None:
            self._native.commit().wait()
        elif self._is_retry and isinstance(error, Exception) and getattr(error, "effect", "none") == "none":
            # The block may have failed because it has read the effect of the earlier call.
            self._native.abort_checked().wait()
        else:
            self._native.abort()


class Attempts:
    """When a transaction that met another one is run again: after a random time that may double with each attempt."""

    def __init__(self, timeout: Optional[Time]) -> None:
        self._is_explicit = timeout is not None
        self._until = time.monotonic() + arguments.millis(_TIMEOUT_S if timeout is None else timeout, "a timeout") / 1000
        self._made = 1
        self._last: Optional[_native.Transaction] = None

    def begin(self, attempt: _native.Transaction) -> None:
        """Lets an attempt take turns with other clients at the keys for which the previous one has lost."""
        if self._last is not None:
            attempt.continue_from(self._last)
        self._last = attempt

    @property
    def timeout(self) -> Optional[float]:
        """The time limit of the next attempt, or `None` for the default."""
        return self.seconds_left if self._is_explicit else None

    @property
    def seconds_left(self) -> float:
        """For the next attempt."""
        return max(0.001, self._until - time.monotonic())

    def wait_after(self, conflict: TransactionConflict) -> float:
        """Seconds to wait. Raises the conflict when there is to be no other attempt."""
        wait = random.uniform(0, min(_WAIT_MAX_S, _WAIT_FIRST_S * 2 ** (self._made - 1)))
        if conflict.effect != "none" or self._made >= _ATTEMPTS_MAX or wait >= self.seconds_left:
            raise conflict
        self._made += 1
        return wait


class View:
    """A whole keyspace at one point in time, for as long as the `with` block; at most 30 seconds.

    It takes no locks, but opening it briefly delays the responses to other requests in the keyspace.
    """

    def __init__(self, keyspace: _native.Keyspace) -> None:
        self._keyspace = keyspace
        self._view: Optional[_native.View] = None

    @property
    def _open(self) -> _native.View:
        if self._view is None:
            raise RuntimeError("a view is read inside of its with block")
        return self._view

    def get(self, key: Data) -> Entry:
        """What a key held then."""
        return entry_of(self._open.get(arguments.key(key)).wait())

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

    def __enter__(self) -> View:
        self._view = _native.open_view(self._keyspace).wait()
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        view, self._view = self._open, None
        view.close()
