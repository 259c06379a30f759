"""The iterators of scans, watches and `follow`."""

from __future__ import annotations

import asyncio
import time
from types import TracebackType
from typing import Any, AsyncIterator, Generic, Optional, Type, TypeVar

from .. import _native
from ..arguments import Time, millis
from ..errors import Unavailable
from ..feeds import PAUSE_S, log
from ..results import Change, Entry, Shown, StateChange, change_of, entry_of, shown_of, state_change_of
from .waiting import answered

T = TypeVar("T")
C = TypeVar("C", bound=Change)
W = TypeVar("W", bound="Changes[Any]")


class Feed(AsyncIterator[T], Generic[T]):
    """What comes piece by piece. Goes on where it was after an error, or when a task that waited was cancelled."""

    def __init__(self, feed: _native.Feed) -> None:
        self._feed = feed

    async def __anext__(self) -> T:
        while True:
            facts = self._feed.take()
            if facts is not None:
                return self._made(facts)
            if not await self._more():
                raise StopAsyncIteration

    def _made(self, facts: Any) -> T:
        raise NotImplementedError

    async def _more(self) -> bool:
        return await answered(self._feed.more(None))


class Scan(Feed[Entry]):
    """Entries in the order of their keys."""

    def _made(self, facts: Any) -> Entry:
        return entry_of(facts)


class Endless(Feed[T]):
    """A feed that ends when it is closed."""

    def close(self) -> None:
        """Ends it, also for a task that waits for what comes next."""
        self._feed.close()

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()


class Follow(Endless[Shown]):
    """Yields the existing entries, then `Ready`, and then every change. See `meridian.Follow`."""

    def _made(self, facts: Any) -> Shown:
        return shown_of(facts)

    async def __aenter__(self) -> Follow:
        return self


class Changes(Endless[C]):
    """Yields changes until it is closed, and waits out outages.

    Within an `async with` block, it has started: every later write is delivered.
    """

    @property
    def revision(self) -> Optional[str]:
        """The position after the changes returned so far, for `after=`. `None` before the watch has started.

        While the watch waits, it also advances past the changes of other keys.
        """
        revision = self._feed.revision
        return None if revision is None else str(revision)

    @property
    def lag(self) -> float:
        """The age in seconds of the oldest pending change, when the watch received its last batch."""
        return self._feed.lag

    async def next_batch(self, limit: int = 100, *, timeout: Optional[Time] = None) -> list[C]:
        """Waits for a change, and returns it with those that have already arrived, up to `limit`.

        Returns an empty list after `timeout`, and once the watch is closed.
        """
        if limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        deadline = None if timeout is None else time.monotonic() + millis(timeout, "a timeout") / 1000
        while (facts := self._feed.take()) is None:
            if not await self._more(deadline):
                return []

        changes = [self._made(facts)]
        while len(changes) < limit and self._feed.has_change:
            changes.append(self._made(self._feed.take()))
        return changes

    async def _more(self, deadline: Optional[float] = None) -> bool:
        has_warned = False
        while deadline is None or time.monotonic() < deadline:
            left_ms = None if deadline is None else max(0, round((deadline - time.monotonic()) * 1000))
            try:
                return await answered(self._feed.more(left_ms))
            except Unavailable as error:
                if not has_warned:
                    log.warning("a watch waits for its zone: %s", error)
                has_warned = True
                await asyncio.sleep(PAUSE_S)
        return False

    async def __aenter__(self: W) -> W:
        while self.revision is None and await self._more():
            pass
        return self


class Watch(Changes[Change]):
    """Yields each write once, with the value that it has written."""

    def _made(self, facts: Any) -> Change:
        return change_of(facts)


class StateWatch(Changes[StateChange]):
    """Yields the resulting state of a key after each change. A copy of them ends with the keyspace's contents."""

    def _made(self, facts: Any) -> StateChange:
        return state_change_of(facts)
