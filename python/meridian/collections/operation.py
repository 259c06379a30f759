"""An operation on a collection, which both the blocking and the asyncio client can run."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Callable, Generic, Iterable, List, Optional, Sequence, Tuple, TypeVar

from ..arguments import Data, Time, data, millis

T = TypeVar("T")
Scored = List[Tuple[bytes, float]]


@dataclass(frozen=True)
class Request:
    """The arguments of an operation, as `MemberOp` in the gRPC API has them."""

    collection: str
    action: str
    members: Sequence[Tuple[bytes, float]] = ()
    ranks: Optional[Tuple[int, int]] = None
    scores: Tuple[Optional[float], Optional[float]] = (None, None)
    limit: Optional[int] = None
    from_back: bool = False
    count: int = 0
    index: int = 0
    seed: int = 0
    wait_ms: int = 0


@dataclass(frozen=True)
class Operation(Generic[T]):
    """An operation whose result has the type `T`. It does nothing until it is passed to `Keyspace.run`."""

    request: Request
    decode: Callable[[int, Scored], T]


def unscored(members: Iterable[Data]) -> Scored:
    return [(data(member, "a member"), 0.0) for member in members]


def wait_millis(wait: Optional[Time]) -> int:
    return 0 if wait is None else millis(wait, "wait", least=0)


def to_count(count: int, _members: Scored) -> int:
    return count


def to_values(_count: int, members: Scored) -> List[bytes]:
    return [value for value, _ in members]
