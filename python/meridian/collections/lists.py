"""Operations on lists. A negative index counts from the end, where -1 is the last element.

In an `async` keyspace, a pop raises `Refused` with the reason `POP_NOT_ALLOWED` unless the keyspace allows pops in
the client's zone.
"""

from __future__ import annotations

from typing import List, Optional

from ..arguments import Data, Time
from .operation import Operation, Request, to_count, to_values, unscored, wait_millis


def push_front(*elements: Data) -> Operation[int]:
    """Inserts elements at the front, one after the other, and returns the length of the list."""
    return Operation(Request("LIST", "PUSH", unscored(elements)), to_count)


def push_back(*elements: Data) -> Operation[int]:
    """Appends elements, and returns the length of the list."""
    return Operation(Request("LIST", "PUSH", unscored(elements), from_back=True), to_count)


def pop_front(count: int = 1, *, wait: Optional[Time] = None) -> Operation[List[bytes]]:
    """Removes and returns up to `count` elements from the front. `wait` is how long to wait for one."""
    return Operation(Request("LIST", "POP", count=count, wait_ms=wait_millis(wait)), to_values)


def pop_back(count: int = 1, *, wait: Optional[Time] = None) -> Operation[List[bytes]]:
    """Like `pop_front`, from the back."""
    return Operation(Request("LIST", "POP", from_back=True, count=count, wait_ms=wait_millis(wait)), to_values)


def count() -> Operation[int]:
    """Returns the length of the list."""
    return Operation(Request("LIST", "COUNT"), to_count)


def elements(start: int = 0, stop: int = -1) -> Operation[List[bytes]]:
    """Returns the elements from index `start` through `stop`."""
    return Operation(Request("LIST", "READ", ranks=(start, stop)), to_values)


def replace(index: int, element: Data) -> Operation[None]:
    """Replaces the element at `index`, which must exist."""
    return Operation(Request("LIST", "REPLACE", unscored([element]), index=index), lambda _count, _members: None)


def remove(element: Data, count: int = 1) -> Operation[int]:
    """Removes the first `count` elements that equal `element`, and returns their number."""
    return Operation(Request("LIST", "REMOVE_EQUAL", unscored([element]), count=count), to_count)


def trim(start: int, stop: int) -> Operation[None]:
    """Keeps only the elements from index `start` through `stop`."""
    return Operation(Request("LIST", "TRIM", ranks=(start, stop)), lambda _count, _members: None)
