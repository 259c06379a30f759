"""A client of Meridian, a key-value store that spans availability zones.

    import meridian

    with meridian.connect("127.0.0.1:7400", zone="us-east") as kv:
        kv.put("greeting", "hello")
        print(kv.get("greeting").text)

`meridian.aio` has the same for asyncio. The manual is docs/guides/python.md of Meridian's repository.
"""

from . import _native
from .cache import Cache, CacheStats
from .client import Client, Keyspace, Session, connect
from .errors import (
    AlreadyApplied,
    AlreadyExists,
    BadValue,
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
    MomentLost,
    NotAllWritten,
    NotFound,
    OutcomeUnknown,
    OutOfBounds,
    Refused,
    TransactionConflict,
    Unavailable,
    VersionMismatch,
    ViewLost,
)
from .feeds import Follow, Scan, StateWatch, Watch
from .indexes import IndexInfo
from .keyspaces import KeyspaceInfo
from .levels import Level, ReadLevel, WriteLevel, bounded, zones
from .locks import Lock
from .parts import Part, Parts, Row
from .results import Change, Entry, Key, Ready, Reset, Shown, Sibling, StateChange, Written
from .tracing import trace
from .transactions import Transaction, View
from .updates import Put

__version__ = _native.VERSION

__all__ = [
    "AlreadyApplied",
    "AlreadyExists",
    "BadValue",
    "Cache",
    "CacheStats",
    "Change",
    "Client",
    "Compacted",
    "ConditionNotMet",
    "Corruption",
    "Entry",
    "Exhausted",
    "Follow",
    "IndexInfo",
    "InternalError",
    "InvalidArgument",
    "Key",
    "KeyInConflict",
    "Keyspace",
    "KeyspaceInfo",
    "Level",
    "LevelNotReached",
    "Lock",
    "LockHeld",
    "LockLost",
    "MeridianError",
    "MomentLost",
    "NotAllWritten",
    "NotFound",
    "OutOfBounds",
    "OutcomeUnknown",
    "Part",
    "Parts",
    "Put",
    "ReadLevel",
    "Ready",
    "Refused",
    "Reset",
    "Row",
    "Scan",
    "Session",
    "Shown",
    "Sibling",
    "StateChange",
    "StateWatch",
    "Transaction",
    "TransactionConflict",
    "Unavailable",
    "VersionMismatch",
    "View",
    "ViewLost",
    "Watch",
    "WriteLevel",
    "Written",
    "bounded",
    "connect",
    "trace",
    "zones",
]
