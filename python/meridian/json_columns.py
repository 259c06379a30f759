"""Parses JSON objects into Arrow columns.

Arrow's JSON reader does the parsing. It has no maps, takes a date for a number, and rejects a timestamp with more digits
than its column has. Such members are therefore read as another type, at any depth, and converted afterwards.
"""

from __future__ import annotations

import json
from typing import Any, Optional, Sequence

import pyarrow
import pyarrow.compute
import pyarrow.json
from pyarrow import types

_WRAPPER = "v"
_FRACTION_DIGITS = {"s": 0, "ms": 3, "us": 6, "ns": 9}


class _Number(str):
    """A JSON number, with its digits as they were written."""


def parse_objects(values: pyarrow.Array, members: Sequence[pyarrow.Field]) -> pyarrow.Array:
    """Returns one struct for each value. Raises `ArrowInvalid` if a value does not fit."""
    kind = pyarrow.struct([field.with_nullable(True) for field in members])
    texts = values.cast(pyarrow.string())
    if _has_map(kind):
        values = pyarrow.array([_with_map_entries(text, kind) for text in texts.to_pylist()], pyarrow.binary())
    # Each value is wrapped in an object, so that an empty or unbalanced value cannot shift the later rows.
    lines = pyarrow.compute.binary_join_element_wise(
        f'{{"{_WRAPPER}":'.encode(), values.fill_null(b"null"), b"}\n", b""
    )
    text = lines.buffers()[2][: pyarrow.compute.sum(pyarrow.compute.binary_length(lines)).as_py()]
    table = pyarrow.json.read_json(
        pyarrow.BufferReader(text),
        pyarrow.json.ReadOptions(use_threads=False, block_size=len(text) + 1),
        pyarrow.json.ParseOptions(
            explicit_schema=pyarrow.schema({_WRAPPER: _readable_type(kind)}),
            newlines_in_values=True,
            unexpected_field_behavior="ignore",
        ),
    )
    if table.num_rows != len(values):
        raise pyarrow.ArrowInvalid("it is more than one JSON object")
    return _convert(table[_WRAPPER].combine_chunks(), kind)


def _is_list(kind: pyarrow.DataType) -> bool:
    return bool(types.is_list(kind) or types.is_large_list(kind))


def _has_map(kind: pyarrow.DataType) -> bool:
    return bool(types.is_map(kind)) or any(_has_map(kind.field(index).type) for index in range(kind.num_fields))


def _readable_type(kind: pyarrow.DataType) -> pyarrow.DataType:
    """Returns the type as which Arrow's reader parses a member of the type `kind`."""
    if types.is_date(kind) or types.is_timestamp(kind):
        return pyarrow.string()
    if types.is_map(kind):
        return pyarrow.list_(pyarrow.struct({"key": pyarrow.string(), "value": _readable_type(kind.item_type)}))
    if _is_list(kind):
        return pyarrow.list_(_readable_type(kind.value_type))
    if types.is_struct(kind):
        return pyarrow.struct([(field.name, _readable_type(field.type)) for field in kind])
    return kind


def _convert(column: pyarrow.Array, kind: pyarrow.DataType) -> pyarrow.Array:
    """Converts a column of `_readable_type(kind)` to `kind`."""
    if column.type == kind:
        return column
    if types.is_timestamp(kind):
        return _timestamps(column, kind)
    if types.is_struct(kind):
        children = [_convert(child, field.type) for child, field in zip(column.flatten(), kind)]
        return pyarrow.StructArray.from_arrays(children, fields=list(kind), mask=column.is_null())
    if not types.is_map(kind) and not _is_list(kind):
        return column.cast(kind)
    # A null offset marks a null list. The last offset only ends the last list.
    is_null = pyarrow.concat_arrays([column.is_null(), pyarrow.array([False])])
    offsets = pyarrow.compute.if_else(is_null, None, column.offsets)
    if types.is_map(kind):
        keys, items = column.values.flatten()
        maps = pyarrow.MapArray.from_arrays(offsets, _convert(keys, kind.key_type), _convert(items, kind.item_type))
        return maps.cast(kind)
    return pyarrow.ListArray.from_arrays(offsets, _convert(column.values, kind.value_type)).cast(kind)


def _timestamps(texts: pyarrow.Array, kind: pyarrow.DataType) -> pyarrow.Array:
    """Parses ISO 8601 times, and drops the digits that the column's unit cannot hold. A time without a zone is UTC."""
    digits = _FRACTION_DIGITS[kind.unit]
    for pattern, replacement in (
        (rf"(\.\d{{{digits}}})\d+", r"\1") if digits else (r"\.\d+", ""),
        (r"^([\d-]+)$", r"\1T00"),
        (r"([T ][\d:.]+)$", r"\1Z"),
    ):
        texts = pyarrow.compute.replace_substring_regex(texts, pattern, replacement)
    return texts.cast(pyarrow.timestamp(kind.unit, "UTC")).cast(kind)


def _with_map_entries(text: Optional[str], kind: pyarrow.DataType) -> Optional[bytes]:
    """Rewrites a JSON value so that each member that is to become a map is a list of keys and values."""
    if text is None:
        return None
    try:
        return _to_json(json.loads(text, parse_int=_Number, parse_float=_Number), kind).encode()
    except (ValueError, RecursionError) as error:
        raise pyarrow.ArrowInvalid(str(error)) from None


def _to_json(value: Any, kind: pyarrow.DataType) -> str:
    if value is not None and types.is_map(kind):
        # The Spark data source writes a map as a list of pairs.
        pairs = [list(pair) for pair in value.items()] if isinstance(value, dict) else value
        if not isinstance(pairs, list) or not all(_is_pair(pair) for pair in pairs):
            raise ValueError("a map must be a JSON object, or a list of [key, value] pairs")
        entries = (f'{{"key":{json.dumps(str(key))},"value":{_to_json(item, kind.item_type)}}}' for key, item in pairs)
        return f"[{','.join(entries)}]"
    if isinstance(value, dict) and types.is_struct(kind):
        members = (f"{json.dumps(field.name)}:{_to_json(value.get(field.name), field.type)}" for field in kind)
        return f"{{{','.join(members)}}}"
    if isinstance(value, list) and _is_list(kind):
        return f"[{','.join(_to_json(item, kind.value_type) for item in value)}]"
    return value if isinstance(value, _Number) else json.dumps(value)


def _is_pair(pair: Any) -> bool:
    return isinstance(pair, list) and len(pair) == 2 and isinstance(pair[0], (str, bool))
