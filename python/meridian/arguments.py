"""Keys, values, times and names, as callers may pass them.

What makes no sense is refused here, before anything is sent.
"""

from __future__ import annotations

import os
from datetime import timedelta
from typing import Dict, Iterable, List, Mapping, Tuple, TypeVar, Union

Data = Union[str, bytes, bytearray, memoryview]
"""A key or a value. Text is stored as UTF-8."""
AnyKey = TypeVar("AnyKey", str, bytes)
Time = Union[int, float, timedelta]
"""Seconds, or a `timedelta`."""
File = Union[str, "os.PathLike[str]"]

_YEARS = 365 * 24 * 60 * 60
_SECONDS_MAX = 10_000 * _YEARS


def data(given: Data, what: str) -> bytes:
    """The bytes of a key or value."""
    if isinstance(given, str):
        return given.encode()
    if isinstance(given, (bytes, bytearray, memoryview)):
        return bytes(given)
    raise TypeError(f"{what} is str or bytes, not {type(given).__name__}: str(…) or json.dumps(…) make text of it")


def key(given: Data) -> bytes:
    """The bytes of a key."""
    return data(given, "a key")


def value(given: Data) -> bytes:
    """The bytes of a value."""
    return data(given, "a value")


def millis(time: Time, what: str, least: int = 1) -> int:
    """Whole milliseconds."""
    if isinstance(time, bool) or not isinstance(time, (int, float, timedelta)):
        raise TypeError(f"{what} is a number of seconds or a timedelta, not {type(time).__name__}")
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    if not 0 <= seconds <= _SECONDS_MAX or (least and not seconds):
        raise ValueError(f"{what} of {seconds} seconds makes no sense")
    return max(least, round(seconds * 1000))


def name(given: str, what: str = "the name of a keyspace") -> str:
    """A name. An empty one is a variable that was not set."""
    if not isinstance(given, str):
        raise TypeError(f"{what} is str, not {type(given).__name__}")
    if not given:
        raise ValueError(f"{what} is empty")
    return given


def keys(given: Iterable[Data]) -> List[bytes]:
    """Many keys. A single one would be taken for its letters."""
    if isinstance(given, (str, bytes, bytearray, memoryview)):
        raise TypeError(f"keys are a list, not {type(given).__name__}: [{given!r}]")
    return [key(one) for one in given]


def pairs(values: Mapping[AnyKey, Data]) -> List[Tuple[bytes, bytes]]:
    """Keys and their values. Two writes of one key would take effect in any order."""
    found: Dict[bytes, bytes] = {}
    for given, held in values.items():
        if key(given) in found:
            raise ValueError(f"key {given!r} is there twice, as text and as bytes")
        found[key(given)] = value(held)
    return list(found.items())


def number(given: int, what: str) -> int:
    """A number of things, at least one."""
    if isinstance(given, bool) or not isinstance(given, int):
        raise TypeError(f"{what} is an int, not {type(given).__name__}")
    if not 0 < given < 1 << 32:
        raise ValueError(f"{what} is at least one, not {given}")
    return given


def choice(given: str, what: str, *there_are: str) -> str:
    """One of some words."""
    if given not in there_are:
        raise ValueError(f"{what} is {' or '.join(map(repr, there_are))}, not {given!r}")
    return given


def size(given: int) -> int:
    """A number of bytes."""
    if isinstance(given, bool) or not isinstance(given, int):
        raise TypeError(f"a size is a number of bytes, not {type(given).__name__}")
    if not 0 < given < 1 << 60:
        raise ValueError(f"a size of {given} bytes makes no sense")
    return given


def field(given: Data) -> bytes:
    """The bytes of a field's name."""
    return data(given, "a field's name")
