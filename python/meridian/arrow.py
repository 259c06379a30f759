"""Rows of parts as columns of Arrow. Needs `pyarrow`: pip install 'meridian[arrow]'."""

from __future__ import annotations

from typing import Any, Callable, Dict, Iterator, Literal, Optional

from . import arguments
from .errors import BadValue

try:
    import pyarrow
    import pyarrow.compute

    from .json_columns import parse_objects
except ImportError as missing:
    raise ImportError("batches of Arrow need pyarrow: pip install 'meridian[arrow]'") from missing

_TIME = pyarrow.timestamp("ms", "UTC")
_FACTS = {"_written_at": "written_at_ms", "_expires_at": "expires_at_ms", "_versions": "versions"}


class Columns:
    """Which columns rows become.

    schema: of Arrow, or what `pyarrow.schema` takes. `key` and `value` are text or binary; `_written_at` and
    `_expires_at` are times, `_versions` a number. Any other is the member of that name where the value is a JSON
    object: null where that has none.
    key, value: other names for these two columns, where JSON has members that are called so.
    bad_values: what becomes of a value that does not fit: "refuse" raises `BadValue`, "null" leaves its columns empty.
    """

    def __init__(
        self, schema: Any, *, key: str = "key", value: str = "value", bad_values: Literal["refuse", "null"] = "refuse"
    ) -> None:
        self.schema = pyarrow.schema(schema)
        self._names = {key: "key", value: "value"}
        self._refuses = arguments.choice(bad_values, "bad_values", "refuse", "null") == "refuse"
        if not self.schema.names or len(set(self.schema.names)) < len(self.schema.names) or key == value:
            raise ValueError(f"columns are one or more, each with a name of its own, not {self.schema.names}")
        for field in self.schema:
            if field.name in self._names and not _holds_bytes(field.type):
                way_out = f'for a member of JSON, call that column otherwise: {self._names[field.name]}="raw"'
                raise ValueError(f"column {field.name!r} is text or binary, not {field.type}; {way_out}")
        self._members = [field for field in self.schema if field.name not in (*self._names, *_FACTS)]
        if self._members:
            _check_readable(self._members)

    @classmethod
    def of(cls, given: Any) -> Columns:
        """Columns, a schema, or nothing."""
        if given is None:
            given = {"key": pyarrow.string(), "value": pyarrow.string()}
        return given if isinstance(given, cls) else cls(given)

    def batch(self, rows: Dict[str, Any]) -> pyarrow.RecordBatch:
        """Of what the native module has read."""
        keys, values = _bytes_of(rows, "key"), _bytes_of(rows, "value")
        members = self._fitting(keys, values, lambda some: parse_objects(some, self._members)) if self._members else None

        def column(field: pyarrow.Field) -> pyarrow.Array:
            if self._names.get(field.name) == "key":
                return _each(keys, keys, lambda some: some.cast(field.type), refuses=True)
            if field.name in self._names:
                return self._fitting(keys, values, lambda some: some.cast(field.type))
            if field.name in _FACTS:
                return _fact(rows, _FACTS[field.name]).cast(field.type)
            return pyarrow.compute.struct_field(members, [self._members.index(field)])

        return pyarrow.RecordBatch.from_arrays([column(field) for field in self.schema], schema=self.schema)

    def _fitting(self, keys: pyarrow.Array, values: pyarrow.Array, convert: Callable[[Any], Any]) -> pyarrow.Array:
        return _each(keys, values, convert, refuses=self._refuses)


class Stream:
    """Batches that are read anew whenever somebody asks: a reader of Arrow would be empty the second time."""

    def __init__(self, schema: pyarrow.Schema, batches: Callable[[], Iterator[pyarrow.RecordBatch]]) -> None:
        self.schema, self._batches = schema, batches

    def reader(self) -> pyarrow.RecordBatchReader:
        """Reads it once."""
        return pyarrow.RecordBatchReader.from_batches(self.schema, self._batches())

    def __arrow_c_schema__(self) -> Any:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: Optional[Any] = None) -> Any:
        return self.reader().__arrow_c_stream__(requested_schema)


def _holds_bytes(kind: pyarrow.DataType) -> bool:
    return kind in (pyarrow.string(), pyarrow.large_string(), pyarrow.binary(), pyarrow.large_binary())


def _bytes_of(rows: Dict[str, Any], name: str) -> pyarrow.Array:
    buffers = [None, pyarrow.py_buffer(rows[f"{name}_ends"]), pyarrow.py_buffer(rows[f"{name}s"])]
    return pyarrow.Array.from_buffers(pyarrow.binary(), rows["rows"], buffers)


def _fact(rows: Dict[str, Any], name: str) -> pyarrow.Array:
    buffers = [None, pyarrow.py_buffer(rows[name])]
    if name == "versions":
        return pyarrow.Array.from_buffers(pyarrow.int32(), rows["rows"], buffers)
    times = pyarrow.Array.from_buffers(pyarrow.int64(), rows["rows"], buffers)
    return pyarrow.compute.if_else(pyarrow.compute.equal(times, 0), None, times).cast(_TIME)


def _each(keys: pyarrow.Array, values: pyarrow.Array, convert: Callable[[Any], Any], *, refuses: bool) -> pyarrow.Array:
    """Converts all at once; where that fails, half by half, until the ones that do not fit are alone."""
    try:
        return convert(values)
    except pyarrow.ArrowInvalid as error:
        if len(values) == 1 and refuses:
            key = keys[0].as_py()
            way_out = 'give other columns (binary ones take all), or bad_values="null"'
            raise BadValue(f"key {key!r} does not fit its columns: {error}; {way_out}", key) from None
        if len(values) == 1:
            return convert(pyarrow.nulls(1, values.type))
    halves = slice(len(values) // 2), slice(len(values) // 2, None)
    return pyarrow.concat_arrays([_each(keys[half], values[half], convert, refuses=refuses) for half in halves])


def _check_readable(members: Any) -> None:
    try:
        parse_objects(pyarrow.array([b"{}"]), members)
    except pyarrow.ArrowException as error:
        raise ValueError(f"JSON cannot become these columns: {error}") from None
