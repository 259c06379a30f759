"""What is asked for beside key and value, as the native module takes it."""

from __future__ import annotations

import os
from typing import List, NamedTuple, Optional, Sequence, Tuple, Union

from .arguments import Data, File, Time, data, key, millis, name, number, value
from .levels import Level, WriteLevel, write_level
from .results import Entry, Written

Seen = Union[Entry, Written, str]
"""What was read or written before, or its context."""
Endpoints = Union[str, Sequence[str]]
"""One as "HOST:PORT", several with commas between them, or a list."""


class Writing(NamedTuple):
    """How a key is written."""

    replaces: str
    context: str
    expected: bytes
    level: Optional[Level]
    ttl_ms: Optional[int]
    lease: Optional[Tuple[bytes, int]]
    op_id: Optional[str]
    keep_ttl: bool


def writing(
    *,
    context: Optional[Seen] = None,
    overwrite: bool = False,
    if_absent: bool = False,
    if_context: Optional[Seen] = None,
    if_value: Optional[Data] = None,
    level: Optional[WriteLevel] = None,
    ttl: Optional[Time] = None,
    lease: Optional[Tuple[bytes, int]] = None,
    op_id: Optional[str] = None,
    keep_ttl: bool = False,
) -> Writing:
    """How a key is written, as the arguments of `put` and `delete` say it."""
    ways = {
        "context": context is not None,
        "overwrite": overwrite,
        "if_absent": if_absent,
        "if_context": if_context is not None,
        "if_value": if_value is not None,
    }
    chosen = [way for way, is_chosen in ways.items() if is_chosen]
    if len(chosen) > 1:
        raise ValueError(f"{' and '.join(chosen)} exclude one another")
    return Writing(
        replaces=chosen[0] if chosen else "newest",
        context=_context(if_context if context is None else context),
        expected=b"" if if_value is None else value(if_value),
        level=write_level(level),
        ttl_ms=ttl_millis(ttl, keep_ttl),
        lease=lease,
        op_id=op_id,
        keep_ttl=bool(keep_ttl),
    )


def ttl_millis(ttl: Optional[Time], keep_ttl: bool = False) -> Optional[int]:
    """Returns a TTL in milliseconds. Rejects it if the write is also to keep the current TTL."""
    if ttl is not None and keep_ttl:
        raise ValueError("ttl and keep_ttl cannot be combined")
    return None if ttl is None else millis(ttl, "a ttl")


def _context(seen: Optional[Seen]) -> str:
    if seen is None:
        return ""
    if isinstance(seen, (Entry, Written)):
        return seen.context
    if isinstance(seen, str):
        return seen
    raise TypeError(f"a context is an entry, a receipt, or the context of one, not {type(seen).__name__}")


class Range(NamedTuple):
    """Which keys are read in order."""

    prefix: bytes
    start: bytes
    end: bytes


class Scanning(NamedTuple):
    """What is read of them."""

    range: Range
    keys_only: bool = False
    conflicts_only: bool = False
    level: Optional[Level] = None
    limit: Optional[int] = None
    descending: bool = False


def scan_limit(limit: Optional[int]) -> Optional[int]:
    """Checks the maximum number of entries of a scan."""
    return None if limit is None else number(limit, "limit")


def key_range(prefix: Data, start: Data, end: Data) -> Range:
    """Which keys are read in order."""
    return Range(data(prefix, "a prefix"), data(start, "a start"), data(end, "an end"))


def watched(prefix: Data, one: Optional[Data]) -> Tuple[bytes, bool]:
    """What is watched, and whether it is a prefix."""
    if one is None:
        return data(prefix, "a prefix"), True
    if prefix:
        raise ValueError("prefix and key exclude one another")
    return key(one), False


class Settings(NamedTuple):
    """How a client is connected."""

    endpoints: List[str]
    zone: Optional[str]
    keyspace: str
    timeout_ms: Optional[int]
    stay_in_zone: bool
    forward: bool
    cert: Optional[str]
    ca: Optional[str]
    login: Optional[Tuple[str, str]]
    via_endpoint: bool = False

    def __repr__(self) -> str:
        return f"Settings({', '.join(self.endpoints)})"

    def without_password(self) -> Settings:
        """The settings that may be sent to another process, and so end up in its logs and spill files."""
        return self._replace(login=(self.login[0], "")) if self.login else self

    def with_password(self) -> Settings:
        """Completes the result of `without_password` in the process that connects."""
        if not self.login or self.login[1]:
            return self
        return self._replace(login=(self.login[0], worker_password()))


def worker_password() -> str:
    """The first line of the file that `KV_PASSWORD_FILE` names."""
    path = os.environ.get("KV_PASSWORD_FILE")
    if not path:
        raise ValueError("passwords are not sent to workers: set KV_PASSWORD_FILE in each worker to a file that holds it")
    with open(path, encoding="utf-8") as file:
        return file.readline().rstrip("\n")


def login(user: Optional[str], password: Optional[str]) -> Optional[Tuple[str, str]]:
    """A name with its password; neither is of use alone."""
    if user is None and password is None:
        return None
    if not isinstance(user, str) or not isinstance(password, str):
        raise TypeError("a user and a password are text, and given together")
    return user, password


def settings(
    endpoints: Tuple[Endpoints, ...],
    *,
    zone: Optional[str],
    keyspace: str,
    timeout: Optional[Time],
    stay_in_zone: bool,
    forward: bool,
    via_endpoint: bool,
    cert: Optional[File],
    ca: Optional[File],
    login: Optional[Tuple[str, str]],
) -> Settings:
    """How a client is connected."""
    return Settings(
        endpoints=_endpoints(endpoints),
        zone=None if zone is None else name(zone, "the name of a zone"),
        keyspace=name(keyspace),
        timeout_ms=None if timeout is None else millis(timeout, "a timeout"),
        stay_in_zone=bool(stay_in_zone),
        forward=bool(forward),
        via_endpoint=bool(via_endpoint),
        cert=None if cert is None else os.fspath(cert),
        ca=None if ca is None else os.fspath(ca),
        login=login,
    )


def _endpoints(given: Tuple[Endpoints, ...]) -> List[str]:
    if not given:
        given = (name(os.environ.get("KV_ENDPOINTS", "127.0.0.1:7400"), "KV_ENDPOINTS"),)
    each = [one for some in given for one in (some if isinstance(some, (list, tuple)) else [some])]
    texts = [one for one in each if isinstance(one, str)]
    if not each or texts != each:
        raise TypeError(f'an endpoint is text like "127.0.0.1:7400", not {each!r}')
    return ",".join(texts).split(",")
