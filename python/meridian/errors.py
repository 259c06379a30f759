"""What can go wrong, as exceptions.

Each class is a sort of failure. `reason` names the failure itself, by the words of docs/reference/errors.md; `effect` says
whether the operation was done: "none", "applied", or "unknown".
"""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Dict, List, Mapping, Optional, Tuple

if TYPE_CHECKING:
    from .results import Entry

_HINTS = {
    "NOT_HOME_ZONE": 'to read this zone\'s read-only copy, pass level="eventual"; '
    "to send reads and writes to the home zone, connect with forward=True",
    "TXN_TOO_MANY_OPERATIONS": "to allow up to 4096, pass operations_max to transact or transaction",
    "KEYSPACE_NOT_FOUND": "to create the keyspace, call create_keyspace on the client",
    "MAP_TOO_LARGE": "to read it in pages, use scan_fields or scan_members",
    "CORRUPTION": "to find the node with the damage, run: kv health",
}


class MeridianError(Exception):
    """Something was not done as asked."""

    def __init__(
        self,
        message: str,
        *,
        reason: str = "",
        effect: str = "none",
        retry: bool = False,
        retry_after: Optional[timedelta] = None,
        op_id: Optional[str] = None,
        details: Optional[Mapping[str, str]] = None,
    ) -> None:
        super().__init__(message)
        self.reason = reason
        """The name of the failure, such as "NO_QUORUM"."""
        self.effect = effect
        """Whether the operation had an effect: "none", "applied" or "unknown"."""
        self.retry = retry
        """Whether the same call may succeed later. The client has tried again already, for as long as its timeout."""
        self.retry_after = retry_after
        """When to try again, if a node has said so."""
        self.op_id = op_id
        """Names the write that failed: given to the same call again, it is done once at most."""
        self.details = dict(details or {})
        """Further facts, by name."""

    @property
    def hint(self) -> Optional[str]:
        """Advice for an error that always has the same remedy. It is part of the error's text."""
        return _HINTS.get(self.reason)

    def __str__(self) -> str:
        message = super().__str__()
        message = f"{message} ({self.reason})" if self.reason else message
        return f"{message}; {self.hint}" if self.hint else message


class InvalidArgument(MeridianError, ValueError):
    """The call makes no sense, whoever is asked."""


class Compacted(InvalidArgument):
    """A watch cannot continue from its revision. Read the keys again, and start a new watch.

    The history no longer has the changes, or the keyspace was deleted or restored.
    """


class NotFound(MeridianError, LookupError):
    """No such keyspace or zone. A key that is absent is no error."""


class AlreadyExists(MeridianError):
    """There is such a keyspace already."""


class AlreadyApplied(MeridianError):
    """An earlier `transact` or `update` with this op id has taken effect, so this call has changed nothing.

    The result of the earlier call is not available. Read the keys to find out what it has done.
    """


class ConditionNotMet(MeridianError):
    """What had to hold does not."""


class VersionMismatch(ConditionNotMet):
    """The condition of a write does not hold: somebody else was there first."""


class TransactionConflict(ConditionNotMet):
    """A transaction met another one, or what it has read has changed. Nothing was done: run it again."""


class OutOfBounds(ConditionNotMet):
    """An increment would take a counter outside its `min` or `max`. Nothing was written."""

    @property
    def value(self) -> int:
        """The counter's current value."""
        return int(self.details["value"])


class LockHeld(ConditionNotMet):
    """Another holds the lock."""


class LockLost(ConditionNotMet):
    """The lock was not held until the end: another may have had it meanwhile."""


class Unavailable(MeridianError):
    """Nobody who could do it answers, or not in time."""


class OutcomeUnknown(Unavailable):
    """Nobody knows whether a write was done.

    The same call with this error's `op_id` finds out, and does it once at most.
    """


class LevelNotReached(Unavailable):
    """Fewer zones than asked for have the write in time. It stands."""


class ViewLost(Unavailable):
    """The point in time of a view, or of parts, cannot be had any more. What was read before stays true."""


class MomentLost(UserWarning):
    """Parts of `moment="preferred"` are not all of one point in time."""


class Exhausted(MeridianError):
    """Too much work, or no room."""


class Refused(MeridianError):
    """Not allowed, not here, or not offered."""


class Corruption(MeridianError):
    """Stored bytes are damaged."""


class InternalError(MeridianError):
    """Something is broken."""


class KeyInConflict(MeridianError):
    """A key has several versions, of which one was asked for: `entry` has them all."""

    def __init__(self, message: str, entry: Optional[Entry] = None) -> None:
        super().__init__(message, reason="KEY_IN_CONFLICT")
        self.entry = entry


class BadValue(MeridianError, ValueError):
    """What a key holds does not fit the columns that it is to become: `key` says which."""

    def __init__(self, message: str, key: bytes = b"") -> None:
        super().__init__(message, reason="BAD_VALUE")
        self.key = key


class NotAllWritten(MeridianError):
    """Some of many keys were not written: `errors` has them, each with its own error."""

    def __init__(self, message: str, errors: Optional[Dict[bytes, MeridianError]] = None) -> None:
        super().__init__(message, reason="NOT_ALL_WRITTEN", effect="unknown")
        self.errors = errors or {}


def check_all_written(failed: List[Tuple[bytes, MeridianError]], count: int) -> None:
    """Raises `NotAllWritten` if any of so many writes has failed."""
    if failed:
        key, error = failed[0]
        raise NotAllWritten(f"{len(failed)} of {count} keys were not written, {key!r} for one: {error}", dict(failed))


_BY_REASON = {
    "ALREADY_APPLIED": AlreadyApplied,
    "COMPACTED": Compacted,
    "VERSION_MISMATCH": VersionMismatch,
    "OUT_OF_BOUNDS": OutOfBounds,
    "CONFLICT": TransactionConflict,
    "LEASE_HELD": LockHeld,
    "LEASE_LOST": LockLost,
    "OUTCOME_UNKNOWN": OutcomeUnknown,
    "VIEW_LOST": ViewLost,
    "LEVEL_NOT_REACHED": LevelNotReached,
}

_BY_KIND = {
    "invalid": InvalidArgument,
    "not_found": NotFound,
    "exists": AlreadyExists,
    "condition": ConditionNotMet,
    "unavailable": Unavailable,
    "exhausted": Exhausted,
    "refused": Refused,
    "corruption": Corruption,
    "internal": InternalError,
}


def error_of(
    *,
    kind: str,
    reason: str,
    message: str,
    effect: str,
    retry: bool,
    retry_after_ms: Optional[int],
    op_id: Optional[str],
    details: Mapping[str, str],
) -> MeridianError:
    """Called by the native module, which raises it."""
    error = _BY_REASON.get(reason) or _BY_KIND[kind]
    return error(
        message,
        reason=reason,
        effect=effect,
        retry=retry,
        retry_after=None if retry_after_ms is None else timedelta(milliseconds=retry_after_ms),
        op_id=op_id,
        details=details,
    )
