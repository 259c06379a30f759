"""A client of Meridian, a key-value store that spans availability zones.

    import meridian

    with meridian.connect("127.0.0.1:7400", zone="us-east") as kv:
        kv.put("greeting", "hello")
        print(kv.get("greeting").text)

`meridian.aio` has the same for asyncio. The manual is docs/python.md of Meridian's repository.
"""

from . import _native
from .client import Client, Keyspace, Session, connect
from .errors import (
    AlreadyExists,
    Compacted,
    ConditionNotMet,
    Corruption,
    Exhausted,
    InternalError,
    InvalidArgument,
    KeyInConflict,
    LevelNotReached,
    LockHeld,
    LockLost,
    MeridianError,
    NotAllWritten,
    NotFound,
    OutcomeUnknown,
    Refused,
    TransactionConflict,
    Unavailable,
    VersionMismatch,
)
from .feeds import Follow, Scan, Watch
from .levels import Level, ReadLevel, WriteLevel, bounded, zones
from .locks import Lock
from .results import Change, Entry, Key, Ready, Reset, Shown, Sibling, Written
from .transactions import Transaction, View
from .updates import Put

__version__ = _native.VERSION

__all__ = [
    "AlreadyExists",
    "Change",
    "Client",
    "Compacted",
    "ConditionNotMet",
    "Corruption",
    "Entry",
    "Exhausted",
    "Follow",
    "InternalError",
    "InvalidArgument",
    "Key",
    "KeyInConflict",
    "Keyspace",
    "Level",
    "LevelNotReached",
    "Lock",
    "LockHeld",
    "LockLost",
    "MeridianError",
    "NotAllWritten",
    "NotFound",
    "OutcomeUnknown",
    "Put",
    "ReadLevel",
    "Ready",
    "Refused",
    "Reset",
    "Scan",
    "Session",
    "Shown",
    "Sibling",
    "Transaction",
    "TransactionConflict",
    "Unavailable",
    "VersionMismatch",
    "View",
    "Watch",
    "WriteLevel",
    "Written",
    "bounded",
    "connect",
    "zones",
]
