"""A keyspace in parts, which threads, processes or machines read side by side."""

from __future__ import annotations

import functools
import pickle
import warnings
from collections import deque
from datetime import datetime, timezone
from types import TracebackType
from typing import (
    TYPE_CHECKING,
    Any,
    Dict,
    Iterator,
    Literal,
    Mapping,
    NamedTuple,
    Optional,
    Sequence,
    Tuple,
    Type,
    Union,
)

from . import _native, arguments, options
from .arguments import Data
from .errors import KeyInConflict, MomentLost, ViewLost
from .results import Key

if TYPE_CHECKING:
    import pyarrow

    from .arrow import Columns, Stream

Shape = Union["Columns", "pyarrow.Schema", Mapping[str, Any], None]
"""`meridian.arrow.Columns`, or just their schema."""
Moment = Literal["required", "preferred", "any"]
Conflicts = Literal["refuse", "newest", "all"]

_AT_ONCE = 4
"""Parts that one reader fetches at a time: each holds some pages."""


class Row(NamedTuple):
    """One version of a key."""

    key: Key
    value: bytes
    versions: int
    """How many the key has, deletes among them: more than one in a conflict."""
    written_at_ms: int
    expires_at_ms: Optional[int]


class Reading(NamedTuple):
    """How parts are read."""

    range: options.Range
    per_shard: int
    moment: str
    conflicts: str


def reading(keys: Tuple[Data, Data, Data], per_shard: int, moment: str, conflicts: str) -> Reading:
    """How parts are read, as the arguments of `parts` say it."""
    return Reading(
        options.key_range(*keys),
        arguments.number(per_shard, "per_shard"),
        arguments.choice(moment, "moment", "required", "preferred", "any"),
        arguments.choice(conflicts, "conflicts", "refuse", "newest", "all"),
    )


class _Readable:
    """What one part and all parts have in common."""

    def _batches(self) -> Iterator[Dict[str, Any]]:
        raise NotImplementedError

    def rows(self) -> Iterator[Row]:
        """Its rows. Those of one part come in the order of their keys."""
        return (row for batch in self._batches() for row in _rows_of(batch))

    def batches(self, columns: Shape = None) -> Iterator[pyarrow.RecordBatch]:
        """The same as batches of Arrow; without `columns`, of `key` and `value` as text."""
        from .arrow import Columns

        return map(Columns.of(columns).batch, self._batches())

    def stream(self, columns: Shape = None) -> Stream:
        """The same for DuckDB, Polars, and whoever else takes a stream of Arrow. Each query reads it anew."""
        from .arrow import Columns, Stream

        return Stream(Columns.of(columns).schema, functools.partial(self.batches, columns))

    def table(self, columns: Shape = None) -> pyarrow.Table:
        """All of it in memory, as a table of Arrow."""
        return self.stream(columns).reader().read_all()


class Part(_Readable):
    """Some keys of one shard. Pickled, it holds what its client was connected with, except for a password."""

    def __init__(self, told: Tuple[bytes, int, str], how: Reading, settings: options.Settings) -> None:
        self._bytes, self._how, self._settings = told[0], how, settings
        self.shard = told[1]
        """Its shard."""
        self.node = told[2]
        """The node that holds it; empty where any will do."""
        self._at_home: Optional[Tuple[_native.Keyspace, _native.Parts]] = None

    def __reduce__(self) -> Tuple[Type[Part], Tuple[object, ...]]:
        return Part, ((self._bytes, self.shard, self.node), self._how, self._settings.without_password())

    def _batches(self) -> Iterator[Dict[str, Any]]:
        keyspace = self._at_home[0] if self._at_home else _connected(pickle.dumps(self._settings))
        return self._checked(_native.PartRows(keyspace, self._bytes, self._how.conflicts == "newest"))

    def _checked(self, rows: _native.PartRows) -> Iterator[Dict[str, Any]]:
        is_told = self._how.moment == "any"
        while batch := _next(rows):
            if batch["in_conflict"] is not None and self._how.conflicts == "refuse":
                way_out = 'settle them with update(), or ask for conflicts="newest" or "all"'
                raise KeyInConflict(f"key {batch['in_conflict']!r} has several versions: {way_out}")
            if not batch["is_of_moment"] and not is_told:
                is_told = True
                warnings.warn(MomentLost(f"{self!r} is read on as it is now, not at one point in time"), stacklevel=2)
            if batch["rows"]:
                yield batch

    def __repr__(self) -> str:
        return f"<Part of {self._settings.keyspace!r}, shard {self.shard}>"


class Parts(_Readable, Sequence[Part]):
    """All parts of a keyspace.

    Their point in time is kept while this process has one of them, or anybody reads one, and for 20 seconds after.
    `with` ends it at once.
    """

    def __init__(self, parts: Sequence[Part], time: Optional[datetime], native: Optional[_native.Parts] = None) -> None:
        self._all, self._native = parts, native
        self.time = time
        """Their point in time; `None`: they have none."""

    def _batches(self) -> Iterator[Dict[str, Any]]:
        waiting = deque(self._all)
        begun: deque[Iterator[Dict[str, Any]]] = deque()
        while waiting or begun:
            while waiting and len(begun) < _AT_ONCE:
                begun.append(waiting.popleft()._batches())
            batches = begun.popleft()
            if batch := next(batches, None):
                begun.append(batches)
                yield batch

    def close(self) -> None:
        """Nobody reads them any more: nodes need not keep what has changed since."""
        if self._native:
            self._native.close().wait()

    def __len__(self) -> int:
        return len(self._all)

    def __getitem__(self, place: Any) -> Any:
        return self._all[place]

    def __iter__(self) -> Iterator[Part]:
        return iter(self._all)

    def __reduce__(self) -> Tuple[Type[Parts], Tuple[object, ...]]:
        return Parts, (self._all, self.time)

    def __enter__(self) -> Parts:
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<{len(self)} parts at {self.time or 'any time'}>"


def parts_of(keyspace: _native.Keyspace, native: _native.Parts, how: Reading) -> Parts:
    """As the native module has made them."""
    settings = options.Settings(**keyspace.settings)
    parts = [Part(told, how, settings) for told in native.all]
    for part in parts:
        part._at_home = keyspace, native
    time = None if native.time_ms is None else datetime.fromtimestamp(native.time_ms / 1000, timezone.utc)
    return Parts(parts, time, native)


@functools.lru_cache(maxsize=8)
def _connected(settings: bytes) -> _native.Keyspace:
    """One connection for all parts that a worker is given."""
    return _native.unconnected(pickle.loads(settings).with_password())


def _next(rows: _native.PartRows) -> Optional[Dict[str, Any]]:
    try:
        return rows.next().wait()
    except ViewLost as error:
        way_out = 'Make the parts again (in Spark: load), or with moment="preferred", which reads on'
        raise ViewLost(f"{error.args[0]}. {way_out}", reason=error.reason) from None


def _rows_of(batch: Dict[str, Any]) -> Iterator[Row]:
    keys = map(Key, _cut(batch["keys"], batch["key_ends"]))
    values = _cut(batch["values"], batch["value_ends"])
    written = memoryview(batch["written_at_ms"]).cast("Q")
    ends = (end or None for end in memoryview(batch["expires_at_ms"]).cast("Q"))
    return map(Row, keys, values, memoryview(batch["versions"]).cast("I"), written, ends)


def _cut(column: bytes, ends: bytes) -> Iterator[bytes]:
    places = memoryview(ends).cast("i")
    return (column[start:end] for start, end in zip(places, places[1:]))
