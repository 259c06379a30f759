"""What the function of an `update` says."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Callable, Dict, Optional, Tuple, Union

from .arguments import Data, Time, millis, value
from .results import Entry, entry_of


@dataclass(frozen=True)
class Put:
    """For the function of an `update`: this value, for so long."""

    value: Data
    ttl: Time


Said = Union[Data, Put, Entry, None]
"""What the function of an `update` returns.

A value, `Put`, `None` to delete the key, or the entry itself to leave it as it is.
"""


def asked(change: Callable[[Entry], Said], keep_ttl: bool) -> Callable[[Dict[str, Any]], Any]:
    """The function of an `update`, as the native module asks it.

    It returns the value or `None`, its TTL, and whether the key keeps its TTL. `None` alone leaves the key unchanged.
    """

    def ask(facts: Dict[str, Any]) -> Optional[Tuple[Optional[bytes], Optional[int], bool]]:
        entry = entry_of(facts)
        said = change(entry)
        if said is entry:
            return None
        if said is None:
            return None, None, False
        if isinstance(said, Put):
            return value(said.value), millis(said.ttl, "a ttl"), False
        if isinstance(said, Entry):
            raise TypeError("the function of an update returns a value, not another entry")
        return value(said), None, bool(keep_ttl)

    return ask
