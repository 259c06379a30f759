"""What calls return."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any, Dict, List, Optional, Tuple, Union

from .errors import KeyInConflict

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_LONGEST_MS = timedelta.max // timedelta(milliseconds=1)


class Key(bytes):
    """The bytes of a key."""

    __slots__ = ()

    @property
    def text(self) -> str:
        """The key as text."""
        return self.decode()


@dataclass(frozen=True)
class Sibling:
    """One version of a key."""

    value: Optional[bytes]
    """`None`: the key was deleted while another wrote it."""
    dot: str
    """Which write it is."""
    zone: str
    """The zone that wrote it."""
    written_at: datetime
    """When, by that zone's clock."""
    ttl: Optional[timedelta]
    """How long it stays; `None`: for ever."""
    held_by: Tuple[str, ...]
    """For a read of several zones: those that hold it."""

    @property
    def text(self) -> Optional[str]:
        """The value as text."""
        return None if self.value is None else self.value.decode()


@dataclass(frozen=True, repr=False)
class Entry:
    """What a key holds: nothing, one value, or several that were written apart. True if it holds any."""

    key: Key
    siblings: Tuple[Sibling, ...]
    """All versions."""
    context: str
    """What was read, for a write that replaces just that: `put(key, value, context=entry)`."""
    zone: str
    """The zone that has answered."""
    staleness: Optional[timedelta]
    """What was acknowledged longer ago is here; `None`: it is not known how long."""
    zones: Tuple[str, ...]
    """For a read of several zones: those that have answered."""
    complete: bool = True
    """False for a map or collection that is too large for one value, which is then a description.

    Read its contents with `scan_fields` or `scan_members`.
    """

    @property
    def value(self) -> Optional[bytes]:
        """The value; `None` for an absent key. Raises `KeyInConflict` when there are several versions."""
        return self._only.value if self._only else None

    @property
    def text(self) -> Optional[str]:
        """The value as text."""
        return self._only.text if self._only else None

    @property
    def ttl(self) -> Optional[timedelta]:
        """How long the value stays; `None`: for ever."""
        return self._only.ttl if self._only else None

    @property
    def values(self) -> List[bytes]:
        """The values of all versions: none, one or several."""
        return [sibling.value for sibling in self.siblings if sibling.value is not None]

    @property
    def texts(self) -> List[str]:
        """The same as text."""
        return [value.decode() for value in self.values]

    @property
    def in_conflict(self) -> bool:
        """Whether there are several versions."""
        return len(self.siblings) > 1

    @property
    def _only(self) -> Optional[Sibling]:
        if self.in_conflict:
            message = f"key {self.key!r} has {len(self.siblings)} versions: see .values, and settle them with update()"
            raise KeyInConflict(message, self)
        return self.siblings[0] if self.siblings else None

    def __bool__(self) -> bool:
        return any(sibling.value is not None for sibling in self.siblings)

    def __repr__(self) -> str:
        return f"<Entry {self.key!r}: {self.values if self.in_conflict else self.value!r}>"


@dataclass(frozen=True)
class Written:
    """The receipt of a write."""

    dot: str
    """Which write it is."""
    mode: str
    """Mode of the keyspace."""
    level: str
    """The level that was reached."""
    zones: Tuple[str, ...]
    """The zones that hold it durably."""
    degraded: bool
    """Fewer safeguards held than the mode promises."""
    op_id: Optional[str]
    context: str
    """What was replaced, and the new version: for a write that replaces just that."""


_ABSENT = Entry(Key(), (), "", "", None, ())


class _TextOnDemand:
    """A dataclass field whose value is converted to text when it is read."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> str:
        if instance is None:
            raise AttributeError(self._name)  # The field has no default.
        return str(vars(instance)[self._name])

    def __set__(self, instance: object, value: object) -> None:
        vars(instance)[self._name] = value


@dataclass(frozen=True)
class Change:
    """A write or an expiry that a watch has delivered."""

    key: Key
    value: Optional[bytes]
    """The written value, or `None` for a delete or an expiry."""
    expired: bool
    """Whether the key has expired, as opposed to being deleted."""
    dot: str
    """The unique id of the write."""
    zone: str
    """The zone that accepted the write."""
    written_at: datetime
    """The time of the write, by that zone's clock."""
    transaction: Optional[str]
    """The id of the transaction that made the write, if any."""
    revision: _TextOnDemand = _TextOnDemand()  # noqa: RUF009 - a descriptor, and not a default
    """The position after this change, as text: `watch(after=change.revision)`."""
    complete: bool = True
    """False for a map or collection that is too large for one value, which is then a description."""

    @property
    def text(self) -> Optional[str]:
        """The value as text."""
        return None if self.value is None else self.value.decode()


@dataclass(frozen=True)
class StateChange(Change):
    """A change with the resulting state of its key. `value` is the key's newest value, or `None` if it has none."""

    entry: Entry = _ABSENT
    """The result of reading the key after this change or a later one, with all siblings."""
    repeated: bool = False
    """Whether the change only corrects the state, and reports no new write or expiry."""


@dataclass(frozen=True)
class Ready:
    """Marks the end of the existing entries. The following items are changes."""


@dataclass(frozen=True)
class Reset:
    """Changes were missed, or the keyspace was restored. Discard the copy: all entries are delivered again."""


Shown = Union[Entry, Ready, StateChange, Reset]
"""The items that `follow` yields."""


def entry_of(facts: Dict[str, Any]) -> Entry:
    """An entry, as the native module tells it."""
    facts["key"] = Key(facts["key"])
    facts["siblings"] = tuple(map(_sibling_of, facts["siblings"]))
    facts["staleness"] = _duration(facts.pop("staleness_ms"))
    facts["zones"] = tuple(facts["zones"])
    return Entry(**facts)


def _sibling_of(facts: Dict[str, Any]) -> Sibling:
    facts["written_at"] = _time(facts.pop("written_at_ms"))
    facts["ttl"] = _duration(facts.pop("ttl_ms"))
    facts["held_by"] = tuple(facts["held_by"])
    return Sibling(**facts)


def written_of(facts: Dict[str, Any]) -> Written:
    """A receipt, as the native module tells it."""
    facts["zones"] = tuple(facts["zones"])
    return Written(**facts)


def change_of(facts: Dict[str, Any]) -> Change:
    """Converts a change from the native module."""
    del facts["entry"], facts["repeated"]
    return Change(**_change_fields(facts))


def state_change_of(facts: Dict[str, Any]) -> StateChange:
    """Converts a change with a state from the native module."""
    facts["entry"] = entry_of(facts["entry"])
    return StateChange(**_change_fields(facts))


def _change_fields(facts: Dict[str, Any]) -> Dict[str, Any]:
    facts["key"] = Key(facts["key"])
    facts["written_at"] = _time(facts.pop("written_at_ms"))
    return facts


def shown_of(facts: Union[str, Dict[str, Any]]) -> Shown:
    """What `follow` shows, as the native module tells it."""
    if isinstance(facts, str):
        return Ready() if facts == "ready" else Reset()
    return entry_of(facts) if "siblings" in facts else state_change_of(facts)


def _time(ms: int) -> datetime:
    return _EPOCH + timedelta(milliseconds=ms)


def _duration(ms: Optional[int]) -> Optional[timedelta]:
    return None if ms is None else timedelta(milliseconds=min(ms, _LONGEST_MS))
