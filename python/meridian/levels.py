"""How fresh a read is, and how safe a write. docs/internals/read-levels.md says what each level promises."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, Literal, Optional, Tuple, Union

from .arguments import Time, millis, number


@dataclass(frozen=True)
class Level:
    """A level that has a number: see `zones` and `bounded`."""

    kind: str
    zones: int = 0
    age_ms: int = 0


ReadLevel = Union[Literal["linearizable", "session", "eventual"], Level]
WriteLevel = Union[Literal["zone", "all"], Level]


def zones(count: int) -> Level:
    """Read what so many zones hold, or write until so many have it."""
    return Level("zones", zones=number(count, "the number of zones"))


def bounded(age: Time) -> Level:
    """Read what is no older than this."""
    return Level("bounded", age_ms=millis(age, "an age"))


def read_level(level: Optional[ReadLevel]) -> Optional[Level]:
    """`None` stands for the level that the keyspace has for reads."""
    return _level(
        level, ("linearizable", "session", "eventual"), {"zones": "zones(count)", "bounded": "bounded(seconds)"}
    )


def write_level(level: Optional[WriteLevel]) -> Optional[Level]:
    """`None` stands for the zone that takes the write."""
    return _level(level, ("zone", "all"), {"zones": "zones(count)"})


def _level(level: Union[str, Level, None], words: Tuple[str, ...], functions: Dict[str, str]) -> Optional[Level]:
    if level is None or (isinstance(level, Level) and level.kind in functions):
        return level
    if isinstance(level, str) and level in words:
        return Level(level)
    there_are = [repr(word) for word in words] + [f"meridian.{function}" for function in functions.values()]
    raise ValueError(f"no level {level!r} here: there are {', '.join(there_are)}")
