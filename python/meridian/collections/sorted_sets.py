"""Operations on sorted sets, whose members are ordered by score. Increments in different zones are summed."""

from __future__ import annotations

from typing import Mapping, Optional

from ..arguments import AnyKey, Data, Time, data
from .operation import Operation, Request, Scored, to_count, unscored, wait_millis


def _to_members(_count: int, members: Scored) -> Scored:
    return members


def add(scores: Mapping[AnyKey, float]) -> Operation[int]:
    """Adds members or assigns their scores, and returns the number of new ones."""
    members = [(data(member, "a member"), score) for member, score in scores.items()]
    return Operation(Request("SORTED_SET", "ADD", members), to_count)


def increment(member: Data, by: float = 1) -> Operation[float]:
    """Adds to the score of `member`, which starts at 0, and returns the sum in this zone."""
    return Operation(Request("SORTED_SET", "INCREMENT", [(data(member, "a member"), by)]), lambda _, found: found[0][1])


def remove(*members: Data) -> Operation[int]:
    """Removes members, and returns the number that existed."""
    return Operation(Request("SORTED_SET", "REMOVE", unscored(members)), to_count)


def score(member: Data) -> Operation[Optional[float]]:
    """Returns the score of `member`, or None."""
    return Operation(Request("SORTED_SET", "FIND", unscored([member])), lambda _, found: found[0][1] if found else None)


def rank(member: Data, *, reverse: bool = False) -> Operation[Optional[int]]:
    """Returns the number of members with a lower score, or with `reverse` a higher one. None if `member` is absent."""
    request = Request("SORTED_SET", "RANK", unscored([member]), from_back=reverse)
    return Operation(request, lambda preceding, found: preceding if found else None)


def count(low: Optional[float] = None, high: Optional[float] = None) -> Operation[int]:
    """Returns the number of members with scores from `low` through `high`."""
    return Operation(Request("SORTED_SET", "COUNT", scores=(low, high)), to_count)


def by_rank(start: int = 0, stop: int = -1, *, reverse: bool = False) -> Operation[Scored]:
    """Returns the members and scores with the ranks from `start` through `stop`. The last has the rank -1."""
    return Operation(Request("SORTED_SET", "READ", ranks=(start, stop), from_back=reverse), _to_members)


def by_score(
    low: Optional[float] = None, high: Optional[float] = None, *, limit: Optional[int] = None, reverse: bool = False
) -> Operation[Scored]:
    """Returns the members with scores from `low` through `high`, with their scores."""
    return Operation(Request("SORTED_SET", "READ", scores=(low, high), limit=limit, from_back=reverse), _to_members)


def remove_by_score(low: Optional[float], high: Optional[float], *, limit: Optional[int] = None) -> Operation[int]:
    """Removes the members with scores from `low` through `high`, and returns their number."""
    return Operation(Request("SORTED_SET", "REMOVE_RANGE", scores=(low, high), limit=limit), to_count)


def pop_min(count: int = 1, *, wait: Optional[Time] = None) -> Operation[Scored]:
    """Removes and returns up to `count` members with the lowest scores. `wait` is how long to wait for one."""
    return Operation(Request("SORTED_SET", "POP", count=count, wait_ms=wait_millis(wait)), _to_members)


def pop_max(count: int = 1, *, wait: Optional[Time] = None) -> Operation[Scored]:
    """Like `pop_min`, for the highest scores."""
    return Operation(Request("SORTED_SET", "POP", from_back=True, count=count, wait_ms=wait_millis(wait)), _to_members)
