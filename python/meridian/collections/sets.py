"""Operations on sets. An add survives a concurrent remove in another zone."""

from __future__ import annotations

import secrets
from typing import List

from ..arguments import Data
from .operation import Operation, Request, to_count, to_values, unscored


def add(*members: Data) -> Operation[int]:
    """Adds members, and returns the number of new ones."""
    return Operation(Request("SET", "ADD", unscored(members)), to_count)


def remove(*members: Data) -> Operation[int]:
    """Removes members, and returns the number that existed."""
    return Operation(Request("SET", "REMOVE", unscored(members)), to_count)


def contains(member: Data) -> Operation[bool]:
    """Returns whether `member` is in the set."""
    return Operation(Request("SET", "FIND", unscored([member])), lambda _, found: bool(found))


def count() -> Operation[int]:
    """Returns the number of members."""
    return Operation(Request("SET", "COUNT"), to_count)


def members() -> Operation[List[bytes]]:
    """Returns all members, sorted. For a large set, use `Keyspace.scan_members`."""
    return Operation(Request("SET", "READ"), to_values)


def pop_random(count: int = 1) -> Operation[List[bytes]]:
    """Removes and returns up to `count` random members."""
    return Operation(Request("SET", "POP_RANDOM", count=count, seed=secrets.randbits(64)), to_values)
