"""The definitions and queries of secondary indexes."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal
from typing import List, NamedTuple, Optional, Sequence, TypedDict, Union

from . import arguments, options
from .arguments import Data
from .levels import Level, ReadLevel, read_level

FieldValue = Union[Data, bool, int, float, Decimal]
"""A value of an indexed field. Numbers and booleans are sent as JSON writes them."""


@dataclass(frozen=True)
class IndexInfo:
    """An index in the result of `list_indexes`. `size` is in bytes."""

    name: str
    prefix: str
    fields: List[str]
    entries: int
    size: int
    ready: bool


class QueryOptions(TypedDict, total=False):
    """The keyword arguments of `query`."""

    tag: Data
    start: Optional[FieldValue]
    end: Optional[FieldValue]
    invalid: bool
    keys_only: bool
    level: Optional[ReadLevel]
    limit: Optional[int]
    descending: bool


class Query(NamedTuple):
    """The checked arguments of a query."""

    name: str
    tag: Optional[bytes]
    equal: List[bytes]
    start: Optional[bytes]
    end: Optional[bytes]
    invalid: bool
    keys_only: bool
    level: Optional[Level]
    limit: Optional[int]
    descending: bool


def query(index: str, values: Sequence[FieldValue], given: QueryOptions) -> Query:
    """Checks the arguments of `query`."""
    unknown = sorted(set(given) - set(QueryOptions.__annotations__))
    if unknown:
        raise TypeError(f"no query option {unknown[0]!r}: there are {', '.join(QueryOptions.__annotations__)}")

    start, end = given.get("start"), given.get("end")
    return Query(
        name=index_name(index),
        # A tenant that is None by mistake must not select the keys of all tenants.
        tag=arguments.data(given["tag"], "a tag") if "tag" in given else None,
        equal=[_text(value) for value in values],
        start=None if start is None else _text(start),
        end=None if end is None else _text(end),
        invalid=bool(given.get("invalid")),
        keys_only=bool(given.get("keys_only")),
        level=read_level(given.get("level")),
        limit=options.scan_limit(given.get("limit")),
        descending=bool(given.get("descending")),
    )


def index_name(given: str) -> str:
    """Checks the name of an index."""
    return arguments.name(given, "the name of an index")


def _text(value: FieldValue) -> bytes:
    if isinstance(value, bool):
        return b"true" if value else b"false"
    if isinstance(value, int):
        # The str of an IntEnum can be its name.
        return b"%d" % value
    if isinstance(value, (float, Decimal)):
        return str(value).encode()
    return arguments.data(value, "a field's value that is no number or bool")
