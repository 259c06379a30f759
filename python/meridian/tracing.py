"""Attaches a W3C `traceparent` to requests, so that `kv slowlog` can name the trace of a slow one."""

from contextlib import contextmanager
from contextvars import ContextVar
from typing import Iterator, Optional

from . import _native

_CURRENT: ContextVar[Optional[_native.Trace]] = ContextVar("meridian_trace", default=None)

# The native module calls this for each request.
current_trace = _CURRENT.get


@contextmanager
def trace(traceparent: Optional[str]) -> Iterator[None]:
    """Sends `traceparent` with the requests that this thread or asyncio task makes in the block. `None` sends none.

    Raises `InvalidArgument` if it is malformed.
    """
    token = _CURRENT.set(None if traceparent is None else _native.Trace(traceparent))
    try:
        yield
    finally:
        _CURRENT.reset(token)
